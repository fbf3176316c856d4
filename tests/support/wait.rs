//! Waiting for conditions. No test sleeps and hopes: it polls, and fails with what it saw last.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering};
use std::time::{Duration, Instant};

/// How long a cluster may take for anything that it does automatically.
pub const PATIENCE: Duration = Duration::from_secs(30);
/// How long bulk work may take on a busy machine, such as a move of thousands of slots.
pub const BULK_PATIENCE: Duration = Duration::from_secs(150);
/// The pause between two polls grows with the wait and with the cost of a poll, because many polls start a process.
const PAUSE_MIN: Duration = Duration::from_millis(20);
const PAUSE_MAX: Duration = Duration::from_millis(200);

/// Polls until `look` succeeds.
#[track_caller]
pub fn until<T>(what: &str, look: impl FnMut() -> Result<T, String>) -> T {
    match until_within(PATIENCE, what, look) {
        Ok(found) => found,
        Err(error) => panic!("{error}"),
    }
}

/// Like [`until`], for the end of bulk work.
#[track_caller]
pub fn until_bulk<T>(what: &str, look: impl FnMut() -> Result<T, String>) -> T {
    match until_within(BULK_PATIENCE, what, look) {
        Ok(found) => found,
        Err(error) => panic!("{error}"),
    }
}

/// Waits until a counter that other threads raise exceeds `bound`.
#[track_caller]
pub fn await_above(what: &str, counter: &AtomicU64, bound: u64) {
    until(what, || {
        let count = counter.load(Ordering::Relaxed);
        if count > bound { Ok(()) } else { Err(format!("{count}, which is not above {bound}")) }
    });
}

/// Polls until a condition holds.
#[track_caller]
pub fn until_true(what: &str, mut condition: impl FnMut() -> bool) {
    until(what, || condition().then_some(()).ok_or_else(|| "false".to_owned()));
}

/// Polls until a text contains all of these parts, and returns it.
#[track_caller]
pub fn await_text(wanted: &[&str], mut text: impl FnMut() -> String) -> String {
    until(&format!("{wanted:?}"), || {
        let text = text();
        if wanted.iter().all(|part| text.contains(part)) { Ok(text) } else { Err(text) }
    })
}

/// Polls until `look` succeeds, or returns an error after `patience`.
pub fn until_within<T>(
    patience: Duration,
    what: &str,
    mut look: impl FnMut() -> Result<T, String>,
) -> Result<T, String> {
    let began = Instant::now();
    loop {
        let asked = Instant::now();
        match look() {
            Ok(found) => return Ok(found),
            Err(seen) if began.elapsed() > patience => {
                return Err(format!("{what}: not after {patience:?}; last: {seen}"));
            }
            Err(_) => std::thread::sleep((began.elapsed() / 10).max(2 * asked.elapsed()).clamp(PAUSE_MIN, PAUSE_MAX)),
        }
    }
}

/// Stops threads when dropped, even on a panic, because their scope waits for them.
pub struct Stop<'a>(pub &'a AtomicBool);

impl Drop for Stop<'_> {
    fn drop(&mut self) {
        self.0.store(true, Ordering::Relaxed);
    }
}
