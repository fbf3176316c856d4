//! A panic of the interpreter or the compiler ends the script, not the process.
//!
//! The same script would bring the same panic on every replica, and again at each start. Neither holds anything but the run, so nothing is
//! left half-changed. A panic in a command that a script calls is not caught: it may have broken the state, as without a script.

use std::cell::Cell;
use std::panic::{AssertUnwindSafe, catch_unwind, resume_unwind};

thread_local! {
    static IS_CAUGHT: Cell<bool> = const { Cell::new(false) };
}

/// Whether a panic of this thread would be caught here, so that the process may go on.
pub fn is_panic_caught() -> bool {
    IS_CAUGHT.get()
}

/// None: it panicked.
pub fn caught<R>(work: impl FnOnce() -> R) -> Option<R> {
    let before = IS_CAUGHT.replace(true);
    let result = catch_unwind(AssertUnwindSafe(work));
    match (result, IS_CAUGHT.replace(before)) {
        (Err(panic), false) => resume_unwind(panic),
        (result, _) => result.ok(),
    }
}

/// A part of such work whose panic is not caught.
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
        assert!(catch_unwind(|| caught(|| uncaught::<()>(|| panic!("of a command")))).is_err());
        assert!(!is_panic_caught());
    }
}
