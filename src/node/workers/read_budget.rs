//! Limits the time that one turn of an engine spends on reads. An engine sends nothing during a turn, so a long pipeline of expensive reads
//! would make it look dead to proxies and to its peers.

use std::time::Duration;

use crate::net::{Clock, Moment};

/// Once the reads of a turn have taken this long, further expensive reads are refused and must be retried.
const TURN_MAX: Duration = Duration::from_millis(50);
/// The reads between two clock checks count as expensive if they took this long.
const EXPENSIVE_MIN: Duration = Duration::from_millis(1);
/// Maximum number of reads between two clock checks.
const INTERVAL_MAX: u32 = 16;
/// A refusal is cheap, so the read after it gets a chance. After this many in a turn, none does.
const REFUSALS_MAX: u32 = 8;

/// The time budget for the reads of one turn. Without a clock it admits every read.
#[derive(Default)]
pub struct ReadBudget {
    clock: Option<Clock>,
    /// Reads to admit before the next clock check.
    unchecked: u32,
    interval: u32,
    refusals: u32,
    /// The first and the latest clock check of this turn.
    looks: Option<(Moment, Moment)>,
}

impl ReadBudget {
    pub fn new(clock: Clock) -> Self {
        Self { clock: Some(clock), ..Self::default() }
    }

    /// Resets the budget at the end of a turn.
    pub const fn renew(&mut self) {
        (self.unchecked, self.interval, self.looks) = (1, 0, None);
        self.refusals = 0;
    }

    /// Whether the next read is executed in this turn.
    #[inline]
    pub fn admits(&mut self) -> bool {
        if self.unchecked == 0 {
            return self.check();
        }
        self.unchecked -= 1;
        true
    }

    #[inline(never)]
    fn check(&mut self) -> bool {
        if self.refusals == REFUSALS_MAX {
            return false;
        }
        let now = self.clock.as_ref().map_or_else(Moment::default, Clock::now);
        let (first, latest) = self.looks.unwrap_or((now, now));
        self.looks = Some((first, now));
        let is_spent = now.since(first) >= TURN_MAX && now.since(latest) >= EXPENSIVE_MIN;
        let is_cheap = now.since(latest) < EXPENSIVE_MIN;
        self.unchecked = if is_cheap { self.interval } else { 0 };
        self.interval = if is_cheap { (self.interval * 4 + 3).min(INTERVAL_MAX) } else { 0 };
        self.refusals += u32::from(is_spent);
        !is_spent
    }
}

#[cfg(test)]
mod tests {
    use std::sync::Arc;
    use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

    use super::*;
    use crate::net::clock::TimeSource;
    use crate::topology::LogTime;

    #[derive(Default)]
    struct Microseconds(AtomicU64);

    impl TimeSource for Microseconds {
        fn now(&self) -> Moment {
            Moment::at(Duration::from_micros(self.0.load(Relaxed)))
        }

        fn wall(&self) -> LogTime {
            LogTime(0)
        }
    }

    #[test]
    fn expensive_reads_are_cut_off_and_cheap_ones_behind_them_are_not() {
        let time = Arc::new(Microseconds::default());
        let mut budget = ReadBudget::new(Clock::of(time.clone()));
        let admitted = |budget: &mut ReadBudget, cost_us| {
            (0..1000).take_while(|_| budget.admits()).inspect(|_| _ = time.0.fetch_add(cost_us, Relaxed)).count()
        };
        for _ in 0..2 {
            budget.renew();
            assert_eq!(admitted(&mut budget, 10_000), 6);
            assert_eq!(admitted(&mut budget, 2), 1000);
            let of_many_clients: usize = (0..100).map(|_| admitted(&mut budget, 10_000)).sum();
            assert!(of_many_clients <= 30, "{of_many_clients}");
        }
    }
}
