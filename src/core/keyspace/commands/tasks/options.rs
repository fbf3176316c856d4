//! Arguments that several queue commands share.

use crate::keyspace::call::clocks::QueueClock;
use crate::keyspace::call::{ErrorReply, integer};
use crate::keyspace::value::{DATE_MAX_MS, Task};
use crate::protocol::resp::request::Args;

pub const LANE_WITH_DEADLINE: &str = "ERR a task in a lane cannot have a deadline";

/// When a task should run.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum When {
    /// Not before this many milliseconds from now.
    Delay(u64),
    /// Not before this date.
    At(u64),
    /// By this date.
    Deadline(u64),
}

impl When {
    /// Parses the option `word`, whose value is at `position`. Returns `None` for any other option.
    pub fn parse(word: &[u8], args: Args<'_>, position: usize) -> Result<Option<Self>, ErrorReply> {
        let when = match word {
            b"DELAY" => Self::Delay,
            b"AT" => Self::At,
            b"DEADLINE" => Self::Deadline,
            _ => return Ok(None),
        };
        Ok(Some(when(milliseconds(args, position, 0)?)))
    }

    /// Replaces the task's time with this one.
    pub fn set(self, task: &mut Task, clock: QueueClock) {
        (task.due_ms, task.delay_end_ms, task.has_deadline) = match self {
            Self::Delay(ms) => ((clock.date_ms + ms).min(DATE_MAX_MS), clock.elapsed_ms + ms, false),
            Self::At(date_ms) => (date_ms, 0, false),
            Self::Deadline(date_ms) => (date_ms, 0, true),
        };
    }
}

/// Parses the argument at `position` as a duration or date of at least `least` milliseconds.
pub fn milliseconds(args: Args<'_>, position: usize, least: u64) -> Result<u64, ErrorReply> {
    within(args, position, least, DATE_MAX_MS)
}

/// Parses the argument at `position` as a number in `least..=most`.
pub fn within(args: Args<'_>, position: usize, least: u64, most: u64) -> Result<u64, ErrorReply> {
    let number = u64::try_from(integer(args, position)?).ok().filter(|number| (least..=most).contains(number));
    number
        .ok_or_else(|| format!("ERR argument {position} is out of range: it must be between {least} and {most}").into())
}
