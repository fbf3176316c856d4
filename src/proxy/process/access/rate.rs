//! A lock-free rate limiter that threads share, using the generic cell rate algorithm (GCRA).
//!
//! Requests are delayed, never refused. Each reserves the next free time, so that a deep pipeline cannot starve other connections.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;
use std::time::Duration;

use crate::net::Moment;

/// The burst allowance. It must exceed the tick interval, or the full rate could not be reached.
const BURST: Duration = Duration::from_millis(200);

/// The theoretical arrival time of the next request, in nanoseconds on the monotonic clock.
#[derive(Debug, Default)]
pub struct RateLimiter(AtomicU64);

impl RateLimiter {
    /// Reserves a time for one request. Returns `None` if it may run now.
    pub fn reserve(&self, per_second: u64, now: Moment) -> Option<Moment> {
        let (now_ns, step_ns) = (now.since(Moment::default()).as_nanos() as u64, 1_000_000_000 / per_second);
        let (Ok(due_ns) | Err(due_ns)) =
            self.0.try_update(Relaxed, Relaxed, |due_ns| Some(due_ns.max(now_ns) + step_ns));
        Some(Moment::at(Duration::from_nanos(due_ns).saturating_sub(BURST))).filter(|turn| *turn > now)
    }
}

/// Throttles connections whose logins fail too often. Other connections are not affected.
#[derive(Debug, Default)]
pub struct FailedLogins(RateLimiter);

impl FailedLogins {
    const PER_SECOND: u64 = 2_000;
    /// Connections that close instead of waiting would otherwise push the reservations far into the future.
    const DELAY_MAX: Duration = Duration::from_secs(1);

    /// Counts a failed login. Returns the time until which its connection must wait, if it must.
    pub fn count(&self, now: Moment) -> Option<Moment> {
        self.0.reserve(Self::PER_SECOND, now).map(|turn| turn.min(now + Self::DELAY_MAX))
    }
}
