//! Lets the owner of a thread pause a request that holds much memory (docs/internals/memory.md, M9).
//!
//! A hook returns nothing, so it cannot change a result.

use std::cell::Cell;

/// Where a request calls the hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// Before a command of a script or transaction. Only here may the hook panic.
    BeforeCommand,
    /// Before a script allocates so many bytes: for the arguments of a call, and about once per MiB in Lua.
    Allocation(usize),
}

thread_local! {
    static HOOK: Cell<Option<fn(Occasion)>> = const { Cell::new(None) };
}

/// Sets or removes this thread's hook.
pub fn set(hook: Option<fn(Occasion)>) {
    HOOK.set(hook);
}

#[inline]
pub fn call(occasion: Occasion) {
    if let Some(hook) = HOOK.get() {
        hook(occasion);
    }
}
