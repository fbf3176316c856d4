//! Lets the owner of a thread pause a request that holds much memory (docs/internals/memory.md, M9).
//!
//! A hook returns nothing, so it cannot change a result. It may panic with [`SHORTAGE`], and then the request has no result.

use std::cell::Cell;

/// The message of a hook's panic.
pub const SHORTAGE: &str = "the request needs more memory than the node has left; give the node more memory";
/// Less memory than this need not be announced.
pub const STEP_BYTES: usize = 1 << 20;

thread_local! {
    static HOOK: Cell<Option<fn(usize)>> = const { Cell::new(None) };
}

/// Sets or removes this thread's hook, which gets the number of bytes that are about to be filled.
pub fn set(hook: Option<fn(usize)>) {
    HOOK.set(hook);
}

/// Announces that a request will fill `bytes` more.
#[inline]
pub fn announce(bytes: usize) {
    if let Some(hook) = HOOK.get() {
        hook(bytes);
    }
}

/// Lets the hook see what the earlier commands of a script or transaction have allocated.
#[inline]
pub fn before_command() {
    announce(0);
}

/// Announces that `bytes` will be appended to a buffer. One that must grow for them is in memory twice while it moves.
#[inline]
pub fn before_append(buffer: &Vec<u8>, bytes: usize) {
    let end = buffer.len() + bytes;
    if end >= STEP_BYTES {
        let moved_bytes = if end > buffer.capacity() { buffer.len() } else { 0 };
        announce(bytes.max(moved_bytes));
    }
}

/// Announces a reply that has been measured, and reserves space so that its buffer need not move while it is written.
pub fn reserve_reply(buffer: &mut Vec<u8>, bytes: usize) {
    before_append(buffer, bytes);
    // A writer reserves a little more than it writes.
    buffer.reserve(bytes + STEP_BYTES);
}

/// Announces that a reply will be copied.
#[inline]
pub fn before_copy(reply: &[u8]) {
    if reply.len() >= STEP_BYTES {
        announce(reply.len());
    }
}
