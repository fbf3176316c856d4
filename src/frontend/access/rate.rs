//! A rate limit that threads share without a lock: the generic cell rate algorithm.
//!
//! Nobody is refused. Each takes the next free turn and waits for it, so that a deep pipeline cannot starve other connections.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::net::Moment;

/// So much of the rate may be used at once. More than the time between two ticks, or the rate would not be reached.
const BURST: Duration = Duration::from_millis(200);

/// When the next turn would be without a burst, in nanoseconds of the clock.
#[derive(Debug, Default)]
pub struct RateLimiter(AtomicU64);

impl RateLimiter {
    /// Takes a turn, and says when it is; none: now.
    pub fn reserve(&self, per_second: u64, now: Moment) -> Option<Moment> {
        let (now_ns, step_ns) = (now.since(Moment::default()).as_nanos() as u64, 1_000_000_000 / per_second);
        let (Ok(due_ns) | Err(due_ns)) =
            self.0.fetch_update(Relaxed, Relaxed, |due_ns| Some(due_ns.max(now_ns) + step_ns));
        Some(Moment::at(Duration::from_nanos(due_ns).saturating_sub(BURST))).filter(|turn| *turn > now)
    }
}
