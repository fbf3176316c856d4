//! How much work a replica may do in place, in one request and in one turn of its engine.
//!
//! Once a turn has had enough nearly slow entries, the rest wait for the next one, which follows at once. That costs
//! less than a fork, and lets heartbeats through.

use crate::keyspace::call::meter;
use crate::planted::{self, Bug};

/// The allowance of a request or a turn, in multiples of the threshold for slow commands.
const ALLOWANCE_THRESHOLDS: u64 = 5;
/// Work is notable if it takes at least one in this many of the threshold's steps.
const NOTABLE_ONE_IN: u64 = 100;

/// A threshold for slow commands, and the work that has been done below it in this turn.
#[derive(Clone, Copy, Debug)]
pub(in crate::keyspace) struct TurnWork {
    slow_steps: u64,
    spent: u64,
    /// Whether the estimate of the next entry asks for an [attempt](super::Attempt).
    wants_attempt: bool,
}

impl Default for TurnWork {
    /// Nothing is slow, as on a fork.
    fn default() -> Self {
        Self::new(u64::MAX)
    }
}

impl TurnWork {
    pub const fn new(slow_steps: u64) -> Self {
        Self { slow_steps, spent: 0, wants_attempt: false }
    }

    pub const fn slow_steps(self) -> u64 {
        self.slow_steps
    }

    /// The steps for which one request may occupy the engine.
    pub const fn allowance(self) -> u64 {
        self.slow_steps.saturating_mul(ALLOWANCE_THRESHOLDS)
    }

    /// Whether so many steps count toward the turn, and are worth measuring.
    pub const fn is_notable(self, steps: u64) -> bool {
        steps >= self.slow_steps / NOTABLE_ONE_IN
    }

    /// Whether the turn has no room for these steps.
    pub const fn is_exhausted_by(self, steps: u64) -> bool {
        self.is_notable(steps) && self.spent.saturating_add(steps) >= self.allowance()
    }

    /// Whether the next write might need a fork only because of the earlier ones. Its estimate and its attempt may both count.
    pub const fn is_nearly_exhausted(self) -> bool {
        self.spent > 0 && self.spent > self.slow_steps.saturating_mul(ALLOWANCE_THRESHOLDS - 2)
    }

    pub const fn needs_fork(self, steps: u64) -> bool {
        steps >= self.slow_steps || self.is_exhausted_by(steps)
    }

    #[must_use]
    pub const fn after(self, steps: u64) -> Self {
        if self.is_notable(steps) { Self { spent: self.spent.saturating_add(steps), ..self } } else { self }
    }

    pub const fn wants_attempt(self) -> bool {
        self.wants_attempt
    }

    #[must_use]
    pub const fn with_attempt(self, wants_attempt: bool) -> Self {
        Self { wants_attempt, ..self }
    }

    /// Runs a command of a request that has `used` some of its allowance, and returns the steps that it reports. `None` means that it was
    /// cut short, so its reply and its changes must be discarded.
    pub fn measure(self, used: u64, command: impl FnOnce()) -> Option<u64> {
        let mut left = self.allowance().saturating_sub(used);
        if planted::is(Bug::AllowanceIgnored) {
            left = u64::MAX;
        }
        let ((), steps) = meter::metered(left, command);
        (steps <= left).then_some(steps)
    }
}
