//! Converts the time that entries took to apply into CPU time. Waiting for a CPU does not make their replay longer, and a node that
//! lacks CPU has the least to spare for snapshots.
//!
//! Reading a thread's CPU time takes a system call, so that is done around one apply in each tick.

use std::time::Duration;

use crate::net::Clock;

/// Earlier samples lose half of their weight whenever this much time has been sampled.
const WINDOW: Duration = Duration::from_millis(200);
const WHOLE: u32 = 64;
/// A sample that includes a stall of the whole machine must not suspend the bound on replay time.
const SHARE_MIN: u32 = WHOLE / 8;

#[derive(Debug, Default)]
pub struct CpuShare {
    is_due: bool,
    /// The thread's CPU time at the start of the current sample.
    began: Option<Duration>,
    elapsed: Duration,
    used: Duration,
    /// The part of [`WHOLE`] that the thread spends waiting.
    waiting: u32,
}

impl CpuShare {
    pub const fn tick(&mut self) {
        self.is_due = true;
    }

    #[inline]
    pub fn begin(&mut self, clock: &Clock) {
        if self.is_due {
            self.is_due = false;
            self.began = clock.thread_time();
        }
    }

    /// The CPU time of the apply that has just taken `elapsed`, on the thread that called [`Self::begin`].
    #[inline]
    pub fn end(&mut self, clock: &Clock, elapsed: Duration) -> Duration {
        if let Some(began) = self.began.take() {
            self.add_sample(elapsed, clock.thread_time().unwrap_or_default().saturating_sub(began));
        }
        if self.waiting == 0 { elapsed } else { elapsed * (WHOLE - self.waiting) / WHOLE }
    }

    fn add_sample(&mut self, elapsed: Duration, used: Duration) {
        self.elapsed += elapsed;
        self.used += used.min(elapsed);
        while self.elapsed > WINDOW {
            self.elapsed /= 2;
            self.used /= 2;
        }
        let waited = self.elapsed.saturating_sub(self.used);
        let waiting = waited.as_nanos() * u128::from(WHOLE) / self.elapsed.as_nanos().max(1);
        self.waiting = (waiting as u32).min(WHOLE - SHARE_MIN);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn time_spent_waiting_for_a_cpu_does_not_count() {
        let ms = Duration::from_millis;
        let mut share = CpuShare::default();
        for (elapsed, used, counted) in [(8, 2, 16), (8, 8, 64), (8000, 0, 8)] {
            (0..200).for_each(|_| share.add_sample(ms(elapsed), ms(used)));
            assert!(share.end(&Clock::system(), ms(64)).abs_diff(ms(counted)) <= ms(1), "{share:?}");
        }
    }
}
