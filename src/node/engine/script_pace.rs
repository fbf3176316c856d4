//! The node's CPU budget for scripts, which keeps a run of long scripts from delaying its leaders' heartbeats.
//!
//! All replicas of a node share a number of script steps per tick. A running script always finishes. Once the budget is spent, the next
//! script waits for the next tick. If that tick is late, scripts pause until heartbeats have been sent.

use std::cell::Cell;
use std::rc::Rc;
use std::time::Duration;

use super::TICK;

/// The budget per tick, after which no script starts. It allows thousands of typical scripts, and takes 80 ms at worst.
const TICK_STEPS: u64 = 4_000_000;
/// A heartbeat is due with every other tick.
const REST_TICKS: u8 = 2;

/// The script budget of a node. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct ScriptPace(Rc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    /// Steps of all scripts so far.
    steps: Cell<u64>,
    /// The value of `steps` when the budget was last refilled.
    counted_from: Cell<u64>,
    rest_ticks: Cell<Option<u8>>,
}

impl ScriptPace {
    /// Whether a script may begin now.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.0.steps.get() - self.0.counted_from.get() < TICK_STEPS
    }

    /// Charges steps to the budget. Returns the running total, which orders replicas by when they last ran a script.
    pub fn spend(&self, steps: u64) -> u64 {
        self.0.steps.set(self.0.steps.get() + steps);
        self.0.steps.get()
    }

    #[inline]
    pub fn steps(&self) -> u64 {
        self.0.steps.get()
    }

    /// The minimum time that the budget allows for the steps executed since the total was `steps`.
    #[inline]
    pub fn time_since(&self, steps: u64) -> Duration {
        match self.steps() - steps {
            0 => Duration::ZERO,
            spent => Duration::from_nanos(spent.saturating_mul(TICK.as_nanos() as u64) / TICK_STEPS),
        }
    }

    /// Refills the budget at a tick, or pauses scripts if the budget is spent and the tick is `late`.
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
