//! [`Run`]: which of a client's checked reads are delivered, and which are sent again. It sends nothing itself.
//!
//! The reads of one *try* are sent together. An unflagged reply shows the state at the time when its read was accepted, so such replies are
//! in order. A flagged one may show a later state, and the reads behind it need a new try.
//!
//! Invariant: only the first `trying` reads are in flight or held for delivery, apart from stale and failed ones.

use std::collections::VecDeque;

use bytes::Bytes;

use crate::planted::{self, Bug};
use crate::proxy::clients::{Answer, RequestKey};
use crate::proxy::process::ShardIndex;
use crate::topology::{LogIndex, Slot};

/// A further try has twice as many reads as the previous one has answered, or this many.
const TRY_MIN: usize = 8;
/// After so many flagged tries, a read that must not be delivered in parts goes to a coordinator.
const FLAGGED_TRIES_MAX: u8 = 2;

/// What a reply is worth.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Outcome {
    Unchanged,
    Flagged,
    /// An outage has failed the read. The error shows no state, so it is final.
    Failed,
    /// Only a coordinator can give the reply.
    Unusable,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Progress {
    Sent,
    /// It was sent in an earlier try, so its reply will be dropped.
    Stale,
    /// It waits for a try.
    Idle,
    Held(Outcome),
}

#[derive(Debug)]
pub struct Read {
    pub key: RequestKey,
    /// Its slot, if it has only one.
    pub slot: Option<Slot>,
    /// Whether it is atomic, and was sent in parts.
    pub needs_proof: bool,
    /// A short reply is held in its record, behind this many bytes of the request.
    pub request_bytes: usize,
    pub long_reply: Option<Bytes>,
    /// For a transaction or a script call, how its coordinator's answer would be handled.
    pub coordinated: Option<Box<Answer>>,
    progress: Progress,
    /// Its position in the order of sending.
    sent: u64,
    flagged_tries: u8,
}

/// What a run needs next.
#[derive(Debug)]
pub enum Step {
    Wait,
    Deliver(Read),
    /// A [new try](Run::begin_try).
    Retry,
    /// The first read goes to a coordinator.
    Coordinate,
}

/// A client's checked reads that are not delivered yet.
#[derive(Debug, Default)]
pub struct Run {
    reads: VecDeque<Read>,
    /// The number of the first read. Numbers wrap around.
    first: u16,
    trying: usize,
    /// The reads that the current try has answered.
    delivered: usize,
    sent: u64,
    /// Whether the first read has run behind a flagged one in its slot, so that its reply counts as flagged too.
    follows_flagged: bool,
    /// The indexes of the shards when the latest further try began.
    indexes: Vec<(ShardIndex, LogIndex)>,
    /// The shard at which an outage has failed one of the reads. Those that wait for a try fail too, so that deadlines do not add up.
    pub failed_shard: Option<ShardIndex>,
}

impl Run {
    pub fn is_empty(&self) -> bool {
        self.reads.is_empty()
    }

    pub fn len(&self) -> usize {
        self.reads.len()
    }

    /// Whether a new read can join the current try.
    #[inline]
    pub fn is_open(&self) -> bool {
        self.trying == self.reads.len() && self.reads.len() < u16::MAX.into()
    }

    /// Adds a read that is about to be sent, and returns its number.
    #[inline]
    pub fn add(&mut self, key: RequestKey, slot: Option<Slot>, request_bytes: usize) -> u16 {
        debug_assert!(self.is_open(), "a read does not overtake those that wait for a try");
        self.sent += 1;
        self.trying += 1;
        self.failed_shard = None;
        self.reads.push_back(Read {
            key,
            slot,
            needs_proof: false,
            request_bytes,
            long_reply: None,
            coordinated: None,
            progress: Progress::Sent,
            sent: self.sent,
            flagged_tries: 0,
        });
        self.first.wrapping_add(self.reads.len() as u16 - 1)
    }

    #[inline]
    pub fn read(&mut self, number: u16) -> &mut Read {
        &mut self.reads[number.wrapping_sub(self.first).into()]
    }

    pub const fn first_number(&self) -> u16 {
        self.first
    }

    /// Notes a reply, and returns whether it has to be held. If not, the read may be [due](Self::take_if_due) again.
    #[inline]
    pub fn note_reply(&mut self, number: u16, outcome: Outcome) -> bool {
        let read = self.read(number);
        debug_assert!(matches!(read.progress, Progress::Sent | Progress::Stale), "a read is answered once in a try");
        let counts = read.progress == Progress::Sent || outcome == Outcome::Failed;
        read.progress = if counts { Progress::Held(outcome) } else { Progress::Idle };
        counts
    }

    /// Whether a read has to be sent for the current try. It then counts as sent.
    pub fn take_if_due(&mut self, number: u16) -> bool {
        let at = usize::from(number.wrapping_sub(self.first));
        let is_due = at < self.trying && self.reads[at].progress == Progress::Idle;
        if is_due {
            self.sent += 1;
            (self.reads[at].progress, self.reads[at].sent) = (Progress::Sent, self.sent);
        }
        is_due
    }

    #[inline]
    pub fn next_step(&mut self) -> Step {
        let Some(read) = self.reads.front_mut() else { return Step::Wait };
        if self.trying == 0 {
            return Step::Retry;
        }
        let Progress::Held(outcome) = read.progress else { return Step::Wait };
        let is_flagged = outcome == Outcome::Flagged && !planted::is(Bug::ReadsUnvalidated);
        if outcome == Outcome::Unusable || is_flagged && read.needs_proof && !planted::is(Bug::ChangedMgetDelivered) {
            read.flagged_tries += 1;
            return if is_flagged && read.flagged_tries < FLAGGED_TRIES_MAX { Step::Retry } else { Step::Coordinate };
        }
        let read = self.reads.pop_front().expect("it is the first");
        (self.first, self.trying, self.delivered) = (self.first.wrapping_add(1), self.trying - 1, self.delivered + 1);
        if std::mem::take(&mut self.follows_flagged) || is_flagged {
            // The reads of one slot run in the order in which they were sent.
            let runs_behind = |next: &Read| {
                read.slot.is_some()
                    && next.slot == read.slot
                    && next.sent > read.sent
                    && next.progress != Progress::Stale
            };
            self.follows_flagged = self.trying > 0 && self.reads.front().is_some_and(runs_behind);
            if !self.follows_flagged {
                self.trying = 0;
            }
        }
        Step::Deliver(read)
    }

    pub const fn has_retried(&self) -> bool {
        !self.indexes.is_empty()
    }

    /// The size of the next try.
    pub fn next_count(&self) -> usize {
        TRY_MIN.max(2 * self.delivered)
    }

    /// Discards all replies, also those that are on their way, and begins a try with up to `count` reads. `indexes` are those of the
    /// shards now. Returns the reads whose replies were held.
    pub fn begin_try(&mut self, count: usize, indexes: Vec<(ShardIndex, LogIndex)>) -> Vec<(RequestKey, usize)> {
        (self.trying, self.delivered, self.follows_flagged) = (count.min(self.reads.len()), 0, false);
        self.indexes = indexes;
        let mut dropped = Vec::new();
        for read in &mut self.reads {
            match read.progress {
                Progress::Sent => read.progress = Progress::Stale,
                Progress::Stale | Progress::Idle | Progress::Held(Outcome::Failed) => {}
                Progress::Held(_) => {
                    (read.progress, read.long_reply) = (Progress::Idle, None);
                    dropped.push((read.key, read.request_bytes));
                }
            }
        }
        dropped
    }

    /// A shard's index when the latest further try began.
    pub fn index_of(&self, shard: ShardIndex) -> LogIndex {
        self.indexes.iter().find(|(of, _)| *of == shard).map_or(LogIndex(0), |(_, index)| *index)
    }

    /// The size of the replies that are held outside their records.
    pub fn held_bytes(&self) -> usize {
        self.reads.iter().filter_map(|read| read.long_reply.as_ref()).map(Bytes::len).sum()
    }
}
