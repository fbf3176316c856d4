//! The CPU budgets for scripts, which keep a run of long scripts from delaying heartbeats.
//!
//! All replicas of an engine share a number of script steps per tick. A running script always finishes. Once the budget is spent, the next
//! script waits for the next tick. If that tick is late, scripts pause until heartbeats have been sent.
//!
//! A node with several threads has a second budget. Without it, scripts in many engines would occupy all threads.

use std::sync::Arc;
use std::sync::atomic::{AtomicI64, Ordering};
use std::time::Duration;

use crate::node::TICK;
use crate::node::memory::Counter;

/// The budget per tick, after which no script starts. It allows thousands of typical scripts, and takes 80 ms at worst.
const TICK_STEPS: u64 = 4_000_000;
/// A heartbeat is due with every other tick.
const REST_TICKS: u64 = 2;

/// The script budget of a whole node. Clones share the same state. With the default value it is unlimited.
#[derive(Clone, Debug, Default)]
pub struct NodeScriptPace(Option<Arc<NodeBudget>>);

#[derive(Debug)]
struct NodeBudget {
    full_steps: i64,
    left_steps: AtomicI64,
    rest_ticks: Counter,
}

impl NodeScriptPace {
    pub fn new(threads: usize) -> Self {
        let full_steps = (threads as u64 * TICK_STEPS).cast_signed();
        let budget = NodeBudget { full_steps, left_steps: full_steps.into(), rest_ticks: Counter::default() };
        Self((threads > 1).then(|| Arc::new(budget)))
    }

    /// Refills the budget at a tick. While tasks are waiting for a thread, it instead shrinks to one engine's budget. If that is spent,
    /// scripts pause until the waiting engines have sent their heartbeats.
    pub fn tick(&self, tasks_wait: bool) {
        let Some(budget) = &self.0 else { return };
        if tasks_wait {
            budget.left_steps.fetch_min(TICK_STEPS.cast_signed(), Ordering::Relaxed);
            budget.rest_ticks.set(REST_TICKS);
        } else if budget.rest_ticks.get() > 0 && !self.has_room() {
            budget.rest_ticks.set(budget.rest_ticks.get() - 1);
        } else {
            budget.rest_ticks.set(0);
            budget.left_steps.store(budget.full_steps, Ordering::Relaxed);
        }
    }

    #[inline]
    fn has_room(&self) -> bool {
        self.0.as_ref().is_none_or(|budget| budget.left_steps.load(Ordering::Relaxed) > 0)
    }

    /// A long script counts as one engine's budget, so that a single engine cannot stop the scripts of the others.
    fn spend(&self, steps: u64) {
        if let Some(budget) = &self.0 {
            budget.left_steps.fetch_sub(steps.min(TICK_STEPS).cast_signed(), Ordering::Relaxed);
        }
    }
}

/// The script budget of an engine. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct ScriptPace(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    node: NodeScriptPace,
    /// Steps of all scripts so far.
    steps: Counter,
    /// The value of `steps` when the budget was last refilled.
    counted_from: Counter,
    /// During a pause, the ticks until the budget is refilled.
    rest_ticks: Counter,
}

impl ScriptPace {
    pub fn new(node: NodeScriptPace) -> Self {
        Self(Arc::new(Shared { node, ..Shared::default() }))
    }

    /// Whether a script may begin now.
    #[inline]
    pub fn has_room(&self) -> bool {
        self.has_own_room() && self.0.node.has_room()
    }

    #[inline]
    fn has_own_room(&self) -> bool {
        self.0.steps.get() - self.0.counted_from.get() < TICK_STEPS
    }

    /// Charges steps to the budget. Returns the running total, which orders replicas by when they last ran a script.
    pub fn spend(&self, steps: u64) -> u64 {
        self.0.node.spend(steps);
        self.0.steps.add(steps)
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
        let rest = if self.has_own_room() || late < TICK { 0 } else { REST_TICKS };
        let left = self.0.rest_ticks.get().checked_sub(1).unwrap_or(rest);
        self.0.rest_ticks.set(left);
        if left == 0 {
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

    #[test]
    fn scripts_of_all_engines_rest_only_when_tasks_wait_for_a_thread() {
        let node = NodeScriptPace::new(2);
        let [busy, other] = [(); 2].map(|()| ScriptPace::new(node.clone()));
        busy.spend(9 * TICK_STEPS);
        assert!(other.has_room(), "one engine cannot spend the node's budget");
        node.tick(false);
        node.tick(true);
        assert!(other.has_room());
        busy.spend(TICK_STEPS);
        let after = |tasks_wait| {
            node.tick(tasks_wait);
            other.has_room()
        };
        assert_eq!([after(true), after(false), after(false), after(false)], [false, false, false, true]);
    }
}
