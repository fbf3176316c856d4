//! Decides when a worker waits for its turn before each round. Rounds that lock the same hot keys cut each other short, so they get
//! more done one after the other.

use std::time::Duration;

use super::round::Sent;
use crate::net::Moment;
use crate::proxy::process::ShardIndex;

/// Contention is judged after so many conflicts. It is high if they have let fewer than so many requests each pass.
const CONFLICTS_MIN: usize = 8;
const REQUESTS_PER_CONFLICT_MIN: usize = 4;
/// How long a worker then takes turns. Meanwhile it meets no conflicts, and so cannot tell whether it still has to.
const TAKING_TURNS: Duration = Duration::from_secs(1);

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub enum Turn {
    #[default]
    None,
    /// The leader of this shard has been asked.
    Asked(ShardIndex, Sent),
    /// It has answered, or the worker has stopped waiting.
    Begun(ShardIndex),
}

#[derive(Debug, Default)]
pub struct Contention {
    conflicts: usize,
    chosen: usize,
    until: Moment,
}

impl Contention {
    /// Notes how many requests a verdict has chosen, and how many clients it has cut short at a conflict.
    pub fn note(&mut self, chosen: usize, conflicts: usize, now: Moment) {
        self.conflicts += conflicts;
        self.chosen += chosen;
        let is_high = self.chosen < REQUESTS_PER_CONFLICT_MIN * self.conflicts.max(CONFLICTS_MIN);
        if is_high && self.conflicts >= CONFLICTS_MIN {
            self.until = now + TAKING_TURNS;
        }
        if !is_high || self.conflicts >= CONFLICTS_MIN {
            (self.conflicts, self.chosen) = (0, 0);
        }
    }

    pub fn is_high(&self, now: Moment) -> bool {
        now < self.until
    }
}
