//! A task's metadata, and its encoding.
//!
//! The encoding (*notes*) begins with six bytes: three bits of state, a continuation bit, and 44 bits of due date. A job that is simply
//! waiting, or a record with a deadline, needs nothing else. Other fields use the [compact encoding](super::notes).

use xxhash_rust::xxh3::xxh3_64;

use super::super::element_position;
use super::notes;
use super::order::{TaskLine, TaskSpot};
use crate::protocol::numbers::parse_i64;

pub const DEFAULT_PRIORITY: u32 = 1024;
/// The last date that a task can be due at, in the year 2527.
pub const DATE_MAX_MS: u64 = (1 << DATE_BITS) - 1;
/// The longest name of a task or a lane.
pub const NAME_BYTES_MAX: usize = 200;

const DATE_BITS: u32 = 44;
const HEAD_BYTES: usize = 6;
/// The width of numbers, times and lane hashes in sort keys.
pub(super) const SORTED_BITS: u32 = 60;
const SORTED_MAX: u64 = (1 << SORTED_BITS) - 1;

/// Identifies a task within its queue.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum TaskId {
    /// A job's number, written with a leading colon.
    Number(u64),
    /// A name, which is not empty and does not begin with a colon.
    Name(Box<[u8]>),
}

impl TaskId {
    /// Parses an ID from a client. Returns `None` if no task can have it.
    pub fn parse(text: &[u8]) -> Option<Self> {
        match text.strip_prefix(b":") {
            Some(digits) => u64::try_from(parse_i64(digits)?).ok().map(Self::Number),
            None => (1..=NAME_BYTES_MAX).contains(&text.len()).then(|| Self::Name(text.into())),
        }
    }

    /// The ID as clients see it.
    pub fn text(&self) -> Vec<u8> {
        match self {
            Self::Number(number) => format!(":{number}").into_bytes(),
            Self::Name(name) => name.to_vec(),
        }
    }

    /// The position in the packed tree. Jobs are positioned in arrival order, so they fill their leaves.
    pub(super) fn position(&self) -> u32 {
        match self {
            Self::Number(number) => *number as u32,
            Self::Name(name) => element_position(name) as u32,
        }
    }

    /// Calls `read` with the bytes that distinguish IDs at the same position. For a number: a colon and its upper half, or nothing.
    pub(super) fn with_part<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self {
            Self::Name(name) => read(name),
            Self::Number(number) => match (number >> u32::BITS) as u32 {
                0 => read(&[]),
                upper => {
                    let [a, b, c, d] = upper.to_be_bytes();
                    let (mut part, zeros) = ([0, a, b, c, d], upper.leading_zeros() as usize / 8);
                    part[zeros] = b':';
                    read(&part[zeros..])
                }
            },
        }
    }

    fn of_part(position: u32, part: &[u8]) -> Option<Self> {
        let id = match part {
            [] => Self::Number(position.into()),
            [b':', upper @ ..] => {
                let upper = upper.iter().fold(0_u32, |number, byte| number << 8 | u32::from(*byte));
                Self::Number(u64::from(upper) << u32::BITS | u64::from(position))
            }
            name => Self::Name(name.into()),
        };
        (id.position() == position && id.with_part(|own| own == part)).then_some(id)
    }
}

/// A task's stage in its life cycle.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum TaskState {
    /// It can be taken.
    Ready,
    /// It is eligible, but another task of its lane is ready or taken.
    Held,
    /// It can be taken when its deadline is near.
    Deadline,
    /// It waits for its date.
    Later,
    /// It waits for the end of a delay or a pause.
    Delayed,
    /// It is leased to a worker.
    Taken,
    /// It has used up its attempts.
    Failed,
    /// The leader must compute its next run time.
    Unplanned,
}

impl TaskState {
    const ALL: [Self; 8] = [
        Self::Ready,
        Self::Held,
        Self::Deadline,
        Self::Later,
        Self::Delayed,
        Self::Taken,
        Self::Failed,
        Self::Unplanned,
    ];
}

/// A task without its data. Zero and empty fields mean "not set".
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Task {
    pub id: TaskId,
    pub state: TaskState,
    /// The date at which it becomes due, or its deadline.
    pub due_ms: u64,
    /// Whether `due_ms` is a deadline.
    pub has_deadline: bool,
    /// Whether it was replaced by a `PUT` while taken. Its token can then only free it.
    pub is_replaced: bool,
    /// Its place in the order of arrival. A named task with a deadline has one only where `ORPHAN` needs it.
    pub number: u64,
    /// Lower values are taken first.
    pub priority: u32,
    /// How often it was taken since it was put or released.
    pub tries: u32,
    /// The fencing token of the last worker that took it, while the token is valid.
    pub token: u64,
    /// Its lease duration, unless the worker specifies one.
    pub lease_ms: u64,
    /// When its lease ends, by lease time.
    pub lease_end_ms: u64,
    /// When its delay ends, by the queue's elapsed time.
    pub delay_end_ms: u64,
    /// The number of the change by which it failed, or became unplanned.
    pub since: u64,
    /// While `is_replaced`: the hash of the lane in which it was taken.
    pub taken_in: u64,
    pub lane: Vec<u8>,
    /// The interval between runs.
    pub every_ms: u64,
    /// The cron expression that schedules its runs.
    pub cron: Vec<u8>,
    /// The time zone of the cron expression.
    pub zone: Vec<u8>,
    /// Opaque data for another protocol or kind of queue.
    pub extra: Vec<u8>,
}

impl Task {
    /// A task that is ready since `due_ms`, with defaults for everything else.
    pub const fn new(id: TaskId, number: u64, due_ms: u64) -> Self {
        Self {
            id,
            state: TaskState::Ready,
            due_ms,
            has_deadline: false,
            is_replaced: false,
            number,
            priority: DEFAULT_PRIORITY,
            tries: 0,
            token: 0,
            lease_ms: 0,
            lease_end_ms: 0,
            delay_end_ms: 0,
            since: 0,
            taken_in: 0,
            lane: Vec::new(),
            every_ms: 0,
            cron: Vec::new(),
            zone: Vec::new(),
            extra: Vec::new(),
        }
    }

    /// Whether it is rescheduled on completion.
    pub const fn has_schedule(&self) -> bool {
        self.every_ms > 0 || !self.cron.is_empty()
    }

    /// The hash of its lane, or zero if it has none. Lanes with the same hash are treated as one.
    pub fn lane_hash(&self) -> u64 {
        if self.lane.is_empty() { 0 } else { (xxh3_64(&self.lane) & SORTED_MAX).max(1) }
    }

    /// The hash of the lane in which this task prevents others from being ready or taken, or zero.
    pub fn occupied_lane(&self) -> u64 {
        match self.state {
            TaskState::Taken if self.is_replaced => self.taken_in,
            TaskState::Taken | TaskState::Ready => self.lane_hash(),
            _ => 0,
        }
    }

    /// Its entries in the queue's index.
    pub(super) fn spots(&self) -> impl Iterator<Item = TaskSpot> + use<> {
        let pair = |first: u64, second: u64| u128::from(first) << SORTED_BITS | u128::from(second.min(SORTED_MAX));
        let (line, key) = match self.state {
            TaskState::Ready if matches!(self.id, TaskId::Number(_)) => {
                (TaskLine::Jobs, pair(self.priority.into(), self.number) >> u32::BITS)
            }
            TaskState::Ready => (TaskLine::Named, pair(self.priority.into(), self.number)),
            TaskState::Held => (TaskLine::Held, u128::from(self.lane_hash()) << u64::BITS | u128::from(self.number)),
            TaskState::Deadline => (TaskLine::Deadlines, pair(0, self.due_ms)),
            TaskState::Later => (TaskLine::Dates, pair(0, self.due_ms)),
            TaskState::Delayed => (TaskLine::Delays, pair(0, self.delay_end_ms)),
            TaskState::Taken => (TaskLine::Leases, pair(0, self.lease_end_ms)),
            TaskState::Failed => (TaskLine::Failed, pair(0, self.since)),
            TaskState::Unplanned => (TaskLine::Unplanned, pair(0, self.since)),
        };
        let (position, lane) = (self.id.position(), self.occupied_lane() & SORTED_MAX);
        let occupies = (lane != 0).then_some(TaskSpot { line: TaskLine::Occupied, key: lane.into(), position });
        std::iter::once(TaskSpot { line, key, position }).chain(occupies)
    }

    pub(super) fn encode(&self) -> Vec<u8> {
        let is_named = matches!(self.id, TaskId::Name(_));
        let marks =
            u64::from(self.has_deadline && self.state != TaskState::Deadline) | u64::from(self.is_replaced) << 1;
        let numbers = [
            if is_named { self.number } else { 0 },
            (self.priority ^ DEFAULT_PRIORITY).into(),
            self.tries.into(),
            self.token,
            self.lease_end_ms,
            self.delay_end_ms,
            marks,
            self.lease_ms,
            self.since,
            self.taken_in,
            self.every_ms,
        ];
        let strings = [&self.lane[..], &self.cron, &self.zone, &self.extra];
        let has_more = numbers != [0; 11] || strings.iter().any(|string| !string.is_empty());
        let head = ((self.state as u64) << 1 | u64::from(has_more)) << DATE_BITS | self.due_ms.min(DATE_MAX_MS);
        let mut out = Vec::with_capacity(32);
        out.extend_from_slice(&head.to_le_bytes()[..HEAD_BYTES]);
        if has_more {
            notes::put(&mut out, numbers, strings);
        }
        out
    }

    pub(super) fn decode(position: u32, id: &[u8], notes: &[u8]) -> Option<Self> {
        let (id, (&[a, b, c, d, e, f], more)) = (TaskId::of_part(position, id)?, notes.split_first_chunk()?);
        let head = u64::from_le_bytes([a, b, c, d, e, f, 0, 0]);
        let state = TaskState::ALL[(head >> (DATE_BITS + 1)) as usize];
        let (numbers, [lane, cron, zone, extra]) = notes::take(if head >> DATE_BITS & 1 == 1 { more } else { &[0] })?;
        let [number, priority, tries, token, lease_end_ms, delay_end_ms, marks, lease_ms, since, taken_in, every_ms] =
            numbers;
        Some(Self {
            number: if let TaskId::Number(own) = id { own } else { number },
            id,
            state,
            due_ms: head & DATE_MAX_MS,
            has_deadline: marks & 1 != 0 || state == TaskState::Deadline,
            is_replaced: marks & 2 != 0,
            priority: u32::try_from(priority).ok()? ^ DEFAULT_PRIORITY,
            tries: tries.try_into().ok()?,
            token,
            lease_ms,
            lease_end_ms,
            delay_end_ms,
            since,
            taken_in,
            lane: lane.into(),
            every_ms,
            cron: cron.into(),
            zone: zone.into(),
            extra: extra.into(),
        })
    }
}
