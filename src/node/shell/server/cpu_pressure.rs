//! Detects CPU pressure from this thread's run queue wait time, as reported by the operating system.
//!
//! Under CPU pressure, a thread that blocks on the disk lets others run. Without it, the thread leaves its CPU idle.

use std::time::Duration;

use crate::net::Moment;

/// CPUs are scarce if a thread waits for one for at least `1 / SHORT_PART` of the time.
const SHORT_PART: u32 = 8;
/// The minimum sampling interval. Shorter ones are too noisy.
const LOOK: Duration = Duration::from_millis(20);

/// Samples of a thread's run queue wait time.
#[derive(Debug, Default)]
pub struct CpuPressure {
    seen: Option<(Moment, Duration)>,
    is_short: bool,
}

impl CpuPressure {
    /// Records the thread's total wait time up to `now`.
    pub fn look(&mut self, now: Moment, waited: Option<Duration>) {
        // If the system no longer reports wait times, discard the earlier verdict.
        let Some(waited) = waited else { return *self = Self::default() };
        let Some((then, before)) = self.seen else { return self.seen = Some((now, waited)) };
        let passed = now.since(then);
        if passed >= LOOK {
            self.is_short = waited.saturating_sub(before) * SHORT_PART >= passed;
            self.seen = Some((now, waited));
        }
    }

    /// Whether CPUs are scarce.
    pub const fn is_short(&self) -> bool {
        self.is_short
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn processors_are_short_while_a_good_part_of_the_time_is_waiting() {
        let mut cpu_pressure = CpuPressure::default();
        let mut look = |at_ms, waited_ms| {
            cpu_pressure.look(Moment::at(Duration::from_millis(at_ms)), Some(Duration::from_millis(waited_ms)));
            cpu_pressure.is_short()
        };
        assert!(!look(1000, 900), "what was before the first look");
        assert!(!look(1025, 902));
        assert!(look(1050, 906), "6 of 25 ms");
        assert!(look(1060, 906), "too soon to say");
        assert!(!look(1100, 906));
    }

    #[test]
    fn a_system_that_stops_telling_leaves_no_shortage_behind() {
        let mut cpu_pressure = CpuPressure::default();
        let at = |ms| Moment::at(Duration::from_millis(ms));
        cpu_pressure.look(at(0), Some(Duration::ZERO));
        cpu_pressure.look(at(20), Some(LOOK));
        assert!(cpu_pressure.is_short());
        cpu_pressure.look(at(40), None);
        assert!(!cpu_pressure.is_short());
        cpu_pressure.look(at(60), Some(LOOK * 2));
        assert!(!cpu_pressure.is_short(), "the first look of two");
    }
}
