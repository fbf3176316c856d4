//! The register-based virtual machine: the data structures for functions, calls and coroutines, and the interpreter.
//!
//! A call from Lua to Lua uses no native stack. Native code that calls back into Lua does, and counts towards `NESTING_MAX`.
//! An error leaves the frames in place, and the code that catches it unwinds them.

mod calls;
mod errors;
mod execute;
mod operators;
mod straight;

use std::sync::Arc;

use super::meter::size;
use super::state::cut_back;
use super::{Bytecode, Lua, LuaFunction, LuaHost, LuaResult, LuaTable, LuaThread, LuaValue};
pub use errors::CallLevel;
pub use operators::{METAMETHOD_NAMES, Metamethod};

/// Bytecode, with its constants loaded as values of this run.
pub struct LoadedChunk {
    pub code: Arc<Bytecode>,
    pub constants: Vec<LuaValue>,
    /// Its accounted size, apart from its strings.
    pub paid_bytes: usize,
}

#[derive(Clone, Copy)]
pub enum Callable {
    Closure(LuaClosure),
    Native { code: NativeCode, state: NativeState },
}

/// What a native function was created with.
#[derive(Clone, Copy)]
pub enum NativeState {
    /// Its meaning depends on the function.
    Number(u32),
    Thread(LuaThread),
    /// The index of a `gmatch`.
    Search(u32),
}

#[derive(Clone, Copy)]
pub struct LuaClosure {
    pub chunk: u32,
    pub prototype: u32,
    /// The index of its first entry in `captures`.
    pub captures: u32,
    pub environment: Option<LuaTable>,
}

/// A library function pushes its results, and returns their count.
#[derive(Clone, Copy)]
pub enum NativeCode {
    Leaf(fn(&mut Lua) -> LuaResult<usize>),
    /// May call other functions.
    Calling(fn(&mut Lua, &mut dyn LuaHost) -> LuaResult<usize>),
    Host(u16),
}

#[derive(Clone, Copy)]
pub enum Upvalue {
    /// The variable is still in scope.
    Open {
        thread: LuaThread,
        slot: u32,
    },
    Closed(LuaValue),
}

/// A call that has not returned.
#[derive(Clone, Copy, Default)]
pub struct CallFrame {
    pub function: LuaFunction,
    /// The stack slot of the function, where its results will go.
    slot: usize,
    /// The registers of a closure, or the arguments of native code. The values of `...` lie just below.
    base: usize,
    end: usize,
    /// The next instruction.
    pc: usize,
    results_wanted: u16,
    /// How many frames this one has replaced through tail calls.
    tail_calls: u32,
}

#[derive(Default)]
pub struct Coroutine {
    /// 0 for the main coroutine.
    pub id: LuaThread,
    pub status: CoroutineStatus,
    /// Never shrinks during a run.
    pub stack: Vec<LuaValue>,
    /// The end of what native code has pushed, or of a list of values whose length the compiler did not know.
    pub top: usize,
    /// The innermost call, or a placeholder if there is none.
    pub frame: CallFrame,
    /// The enclosing frames, starting with the placeholder. So the length equals the number of active calls.
    pub callers: Vec<CallFrame>,
    frames_paid: usize,
    /// Slots and their upvalues. Invariant: in ascending order.
    open_upvalues: Vec<(u32, u32)>,
    /// The native depth at which it was resumed. It can yield only from there.
    pub depth: usize,
    /// The environment for the chunks that it loads.
    pub environment: Option<LuaTable>,
}

#[derive(Clone, Copy, Default, PartialEq)]
pub enum CoroutineStatus {
    /// It is running, or has resumed another coroutine.
    #[default]
    Active,
    Suspended,
    Dead,
}

impl Coroutine {
    pub fn new(id: LuaThread, function: LuaValue, environment: Option<LuaTable>) -> Self {
        Self { id, status: CoroutineStatus::Suspended, stack: vec![function], top: 1, environment, ..Self::default() }
    }

    /// All values that it refers to. A call does not clear its registers, so the whole stack counts.
    pub fn references(&self) -> impl Iterator<Item = LuaValue> {
        let functions = self.callers.iter().chain([&self.frame]).map(|frame| frame.function.into());
        self.stack.iter().copied().chain(functions).chain(self.environment.map(LuaValue::Table))
    }

    pub fn open_upvalues(&self) -> impl Iterator<Item = u32> {
        self.open_upvalues.iter().map(|(_, upvalue)| *upvalue)
    }

    /// Frees the contents of an unreachable coroutine, and returns their accounted size. Its first value counts as part of it.
    pub fn clear(&mut self) -> usize {
        let Self { stack, frames_paid, .. } = std::mem::take(self);
        stack.len().saturating_sub(1) * size::VALUE + frames_paid * size::FRAME
    }

    /// Resets it to be the main coroutine of a new run.
    pub fn reset(&mut self) {
        let Self { mut stack, mut callers, mut open_upvalues, .. } = std::mem::take(self);
        cut_back(&mut stack, 0);
        cut_back(&mut callers, 0);
        cut_back(&mut open_upvalues, 0);
        (self.stack, self.callers, self.open_upvalues) = (stack, callers, open_upvalues);
    }
}
