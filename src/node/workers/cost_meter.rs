//! Times the requests that can take long, so that proxies can tell which user keeps the nodes busy (docs/operations/load.md).
//!
//! A report for each short script would cost more than the script. So time accumulates, and the request that completes a batch is charged
//! for all of it. A request's chance of that is proportional to its own time, which keeps each user's total fair.

use std::time::Duration;

use crate::net::{Clock, Moment};

const REPORTED_MIN: Duration = Duration::from_micros(200);

/// Without a clock, every request takes no time.
#[derive(Default)]
pub struct CostMeter {
    clock: Option<Clock>,
    /// Always less than [`REPORTED_MIN`].
    unreported: Duration,
}

impl CostMeter {
    pub const fn new(clock: Clock) -> Self {
        Self { clock: Some(clock), unreported: Duration::ZERO }
    }

    pub fn now(&self) -> Moment {
        self.clock.as_ref().map_or_else(Moment::default, Clock::now)
    }

    /// Counts a request's time, and returns what to report for it, if anything.
    pub fn add(&mut self, took: Duration) -> Option<Duration> {
        let total_ns = (self.unreported + took).as_nanos();
        self.unreported = Duration::from_nanos((total_ns % REPORTED_MIN.as_nanos()) as u64);
        let reported = Duration::from_nanos(total_ns as u64) - self.unreported;
        (!reported.is_zero()).then_some(reported)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn each_user_is_charged_for_about_its_own_time() {
        let (mut meter, mut random) = (CostMeter::default(), Random::new(1));
        let (mut spent, mut charged) = ([Duration::ZERO; 3], [Duration::ZERO; 3]);
        for _ in 0..100_000 {
            let user = random.below(3);
            let took = Duration::from_nanos(random.below([20_000, 200_000, 5_000_000][user]) as u64);
            spent[user] += took;
            charged[user] += meter.add(took).unwrap_or_default();
        }
        for (spent, charged) in spent.into_iter().zip(charged) {
            assert!(spent.abs_diff(charged) < spent / 10, "{charged:?} for {spent:?}");
        }
    }
}
