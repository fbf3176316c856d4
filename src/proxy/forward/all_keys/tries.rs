//! [`Tries`]: the steps of a checked read over all keys, without I/O (docs/internals/order.md).
//!
//! Invariant: the only result is that of a try in which every shard had all its slots, and none flagged its reply.

use std::time::Duration;

use crate::net::Moment;
use crate::protocol::internal::lull::LullRequest;

/// After so many flagged tries, or one that was slow, each further try needs a lull.
const PLAIN_TRIES_MAX: u32 = 2;
const SLOW_TRY: Duration = Duration::from_millis(50);
/// The length of the first lull, unless this many round trips take longer. Each further one is twice as long, up to the limit.
const LULL_MIN: Duration = Duration::from_millis(50);
const LULL_ROUND_TRIPS: u32 = 10;
const LULL_DOUBLED_MAX: Duration = Duration::from_secs(1);
const LULLS_MAX: u32 = 5;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Step {
    /// Send the read with the known indexes.
    Try,
    /// Send it with index zero, so that the shards only report their indexes.
    Fetch,
    /// Locate the missing slots.
    Probe,
    Lull(LullRequest),
    /// The last replies are the result.
    Done,
    /// Transactions have left no chance.
    Fail,
}

/// What the replies to a step say. None of them is an error.
#[derive(Clone, Copy, Debug)]
pub struct Replies {
    pub is_flagged: bool,
    pub lacks_slots: bool,
    /// The time that a lull has left.
    pub left: Duration,
}

#[derive(Debug)]
pub struct Tries {
    step: Step,
    step_began: Moment,
    flagged: u32,
    lulls: u32,
    /// When its latest lull ends.
    lull_until: Moment,
}

impl Tries {
    pub fn new(now: Moment) -> Self {
        Self { step: Step::Try, step_began: now, flagged: 0, lulls: 0, lull_until: now }
    }

    pub const fn step(&self) -> Step {
        self.step
    }

    pub fn is_in_lull(&self, now: Moment) -> bool {
        now < self.lull_until
    }

    pub fn advance(&mut self, replies: Replies, now: Moment, round_trip: Duration) -> Step {
        if self.step == Step::Try {
            let is_slow = now.since(self.step_began) > SLOW_TRY + round_trip * 2;
            self.flagged += if is_slow { PLAIN_TRIES_MAX } else { 1 };
        }
        self.step = match self.step {
            Step::Try | Step::Fetch if replies.lacks_slots => Step::Probe,
            Step::Try if !replies.is_flagged => Step::Done,
            Step::Try | Step::Probe => self.retry(now, round_trip),
            Step::Fetch => Step::Try,
            Step::Lull(LullRequest::Begin(_)) => {
                self.lull_until = now + replies.left;
                Step::Lull(LullRequest::Hold(replies.left))
            }
            Step::Lull(_) => Step::Fetch,
            Step::Done | Step::Fail => unreachable!("nothing is sent after the end"),
        };
        self.step_began = now;
        self.step
    }

    fn retry(&mut self, now: Moment, round_trip: Duration) -> Step {
        if self.is_in_lull(now) {
            return Step::Fetch;
        }
        if self.flagged < PLAIN_TRIES_MAX {
            return Step::Try;
        }
        if self.lulls == LULLS_MAX {
            return Step::Fail;
        }
        let first = LULL_MIN.max(round_trip * LULL_ROUND_TRIPS);
        let length = (first * (1 << self.lulls)).min(LULL_DOUBLED_MAX).max(first);
        self.lulls += 1;
        Step::Lull(LullRequest::Begin(length))
    }
}
