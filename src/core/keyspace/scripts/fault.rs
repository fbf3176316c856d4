//! Panic isolation: a panic in the interpreter or the compiler aborts only the script.
//!
//! Otherwise the same script would stop every replica. Both hold only per-run state, so nothing is left inconsistent. A panic in a
//! command that a script calls may have corrupted the keyspace, so it is left to [`contained`](crate::keyspace::contained).

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic on this thread would be caught, so that the process can continue.
pub fn is_panic_caught() -> bool {
    IS_CAUGHT.get()
}

/// Runs `work`, and returns `None` if it panicked.
pub fn caught<R>(work: impl FnOnce() -> R) -> Option<R> {
    let before = IS_CAUGHT.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    match result {
        // The flag stays cleared, so that an outer call passes the panic on too.
        Err(panic) if !IS_CAUGHT.get() => resume_unwind(panic),
        result => {
            IS_CAUGHT.set(before);
            result.ok()
        }
    }
}

/// Runs a section within `caught` whose panics must propagate.
pub fn uncaught<R>(work: impl FnOnce() -> R) -> R {
    let before = IS_CAUGHT.replace(false);
    let result = work();
    IS_CAUGHT.set(before);
    result
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_panic_is_caught_unless_it_comes_from_a_command() {
        assert_eq!(caught(|| (uncaught(is_panic_caught), is_panic_caught())), Some((false, true)));
        assert_eq!(caught::<()>(|| panic!("of the interpreter")), None);
        assert!(catch_unwind(|| caught(|| caught(|| uncaught::<()>(|| panic!("of a command"))))).is_err());
        assert!(!is_panic_caught());
    }
}
