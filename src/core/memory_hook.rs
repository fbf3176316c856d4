//! Lets the owner of a thread pause a request that holds much memory (docs/internals/memory.md, M9).
//!
//! A hook returns nothing, so it cannot change a result. It may panic with [`SHORTAGE`], and then the request has no result.

use std::cell::Cell;

/// The message of a hook's panic.
pub const SHORTAGE: &str = "the request needs more memory than the node has left; give the node more memory";
/// Less memory than this need not be announced.
pub const STEP_BYTES: usize = 1 << 20;

/// Where a request calls the hook.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Occasion {
    /// Before a command of a script or transaction.
    BeforeCommand,
    /// Before a request fills so many bytes: for the arguments of a call, for a reply, and about once per MiB in Lua.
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

/// Announces that `bytes` will be appended to a buffer. One that must grow for them is in memory twice while it moves.
#[inline]
pub fn before_append(buffer: &Vec<u8>, bytes: usize) {
    let end = buffer.len() + bytes;
    if end >= STEP_BYTES {
        let moved_bytes = if end > buffer.capacity() { buffer.len() } else { 0 };
        call(Occasion::Allocation(bytes.max(moved_bytes)));
    }
}

/// Announces that a reply will be copied.
#[inline]
pub fn before_copy(reply: &[u8]) {
    if reply.len() >= STEP_BYTES {
        call(Occasion::Allocation(reply.len()));
    }
}
