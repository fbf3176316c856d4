//! Lua 5.1 as Redis's scripts know it, for programs that run on every replica. `docs/internals/lua.md` is the tour.
//!
//! - **The same everywhere.** What a run returns, and the steps and memory that it takes, depend on its code, its input and its
//!   seed alone: not on the processor, on addresses, or on earlier runs.
//! - **Bounded.** All work is paid for in steps and all memory is counted. No `pcall` catches the end of either. Native
//!   recursion has a fixed depth.
//! - **No collector.** Values are numbers of places in arenas, and the next run cuts the arenas back to the libraries.
//!
//! Deliberately absent: IO, clocks, the `debug` library, loading of bytecode, and any knowledge of keys or commands.

#![forbid(unsafe_code)]

mod bytecode;
mod compiler;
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
pub use compiler::{SOURCE_BYTES_MAX, SyntaxError, compile};
pub use meter::LuaLimits;
pub use numbers::format_general;
pub use state::{Lua, LuaFailure, LuaHost};
pub use value::{LuaFunction, LuaResult, LuaString, LuaTable, LuaThread, LuaValue, Raised};

/// How deep calls through native code and levels of syntax nest, together. C Lua has the same limit.
const NESTING_MAX: usize = 200;
