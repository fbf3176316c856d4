//! How much of a node's time scripts may take, so that no run of long ones keeps its leaders from sending heartbeats.
//!
//! All replicas of a node share a number of steps for each tick. A script that has begun runs to its end; the next one waits for the next
//! tick. If that tick comes late, scripts rest until heartbeats have left.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::TICK;

/// Steps between two ticks after which no script begins: 80 ms at worst, and thousands of usual scripts.
const TICK_STEPS: u64 = 4_000_000;
/// A heartbeat is due with every other tick.
const REST_TICKS: u8 = 2;

/// See the module. Clones share it.
#[derive(Clone, Debug, Default)]
pub struct ScriptPace(Rc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Steps of all scripts so far.
    steps: Cell<u64>,
    /// The same at the tick from which they count.
    counted_from: Cell<u64>,
    rest_ticks: Cell<Option<u8>>,
}

impl ScriptPace {
    /// Whether a script may begin now.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.0.steps.get() - self.0.counted_from.get() < TICK_STEPS
    }

    /// Scripts took these steps. Returns those of all scripts so far, which tell who ran last.
    pub fn spend(&self, steps: u64) -> u64 {
        self.0.steps.set(self.0.steps.get() + steps);
        self.0.steps.get()
    }

    /// The steps of all scripts so far.
    #[inline]
    pub fn steps(&self) -> u64 {
        self.0.steps.get()
    }

    /// The least time that the steps after the first `steps` take at this pace.
    #[inline]
    pub fn time_since(&self, steps: u64) -> Duration {
        match self.steps() - steps {
            0 => Duration::ZERO,
            spent => Duration::from_nanos(spent.saturating_mul(TICK.as_nanos() as u64) / TICK_STEPS),
        }
    }

    /// A tick comes, so much later than it was due.
    pub fn tick(&self, late: Duration) {
        let rest = if self.has_room() || late < TICK { 0 } else { REST_TICKS };
        let left = self.0.rest_ticks.get().unwrap_or(rest).checked_sub(1);
        self.0.rest_ticks.set(left);
        if left.is_none() {
            self.0.counted_from.set(self.0.steps.get());
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn scripts_rest_only_when_they_have_made_a_tick_late() {
        let pace = ScriptPace::default();
        let after = |steps, late: Duration| {
            pace.spend(steps);
            pace.tick(late);
            pace.has_room()
        };
        assert!(after(TICK_STEPS - 1, TICK * 9) && after(TICK_STEPS, TICK / 2));
        assert_eq!([after(TICK_STEPS, TICK), after(0, TICK), after(0, TICK)], [false, false, true]);
    }
}
