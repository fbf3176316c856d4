//! A Lua 5.1 interpreter, compatible with Redis scripting, for programs that run on every replica. See `docs/internals/lua.md`.
//!
//! - **Deterministic.** A run's result, and the steps and memory that it uses, depend only on its code, input and seed: not on the CPU,
//!   memory addresses or earlier runs.
//! - **Bounded.** All work is metered in steps, and all memory is counted. `pcall` cannot catch the exhaustion of either. Native
//!   recursion has a fixed maximum depth.
//! - **Arenas.** Values are indexes into arenas, and the next run truncates the arenas to just the libraries. Within a long run, the
//!   `collector` frees garbage.
//!
//! Deliberately omitted: I/O, clocks, the `debug` library, loading of bytecode, and any knowledge of keys or commands.

#![forbid(unsafe_code)]

mod arena;
mod byte_arena;
mod bytecode;
mod checkpoint;
mod collector;
mod compiler;
mod flow;
mod library;
mod machine;
mod meter;
mod numbers;
mod state;
mod strings;
mod table;
#[cfg(test)]
mod tests;
mod value;

pub use bytecode::Bytecode;
pub use compiler::{SOURCE_BYTES_MAX, SyntaxError, compile, string_constants};
pub use flow::{CallArgument, HostCall, host_calls};
pub use meter::LuaLimits;
pub use numbers::format_general;
pub use state::{Lua, LuaFailure, LuaHost};
pub use value::{LuaFunction, LuaResult, LuaString, LuaTable, LuaThread, LuaValue, Raised};

/// The combined nesting limit for calls through native code and syntax levels. C Lua has the same limit.
const NESTING_MAX: usize = 200;
