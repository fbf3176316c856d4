//! Background work that must not slow down requests. It runs on its own low-priority thread, and is throttled so that it leaves
//! disk bandwidth for the log.
//!
//! A node that is short of memory ignores the rate limit for snapshots.

use std::thread;
use std::time::Duration;

use tokio::sync::oneshot;

use crate::net::scheduling::yield_to_others;
use crate::net::{Clock, Moment};

/// The rate limit for writing snapshots, so that the log's syncs are not delayed for long.
const DISK_BYTES_PER_SECOND: u64 = 64 << 20;

/// Runs work on a low-priority thread. The receiver fails if the work panics.
pub fn spawn<T: Send + 'static>(name: &str, work: impl FnOnce() -> T + Send + 'static) -> oneshot::Receiver<T> {
    let (done, receiver) = oneshot::channel();
    let thread = thread::Builder::new().name(name.to_owned()).spawn(move || {
        yield_to_others();
        // The receiver may have been dropped.
        drop(done.send(work()));
    });
    thread.expect("the operating system starts a thread");
    receiver
}

/// A rate limiter for background disk writes.
pub struct Pace {
    clock: Clock,
    began: Moment,
    bytes: u64,
}

impl Pace {
    pub fn new(clock: Clock) -> Self {
        Self { began: clock.now(), clock, bytes: 0 }
    }

    /// Sleeps until `bytes` more may be written.
    pub fn wait_for(&mut self, bytes: usize) {
        self.bytes += bytes as u64;
        let due = Duration::from_micros(self.bytes.saturating_mul(1_000_000) / DISK_BYTES_PER_SECOND);
        let ahead = due.saturating_sub(self.clock.now().since(self.began));
        if ahead > Duration::from_millis(1) {
            thread::sleep(ahead);
        }
    }
}
