//! What a leader does about cached replies that hold up its writes, because no proxy acknowledges them (docs/internals/memory.md).
//!
//! Such a reply may be the only copy of a popped job. So the leader *excuses* it: it raises the ceiling's limit on replies by its size.
//! That is replicated like any ceiling, and needs no state for each reply.
//!
//! Invariant (M21): where the members have plans, a reply is dropped only while one of them is critical.

use std::time::Duration;

use crate::keyspace::Ceiling;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::offer::Offer;
use crate::topology::gates::KEPT_REPLIES_FROM;
use crate::topology::{Level, WriteId};

/// A proxy that acknowledges nothing for this long may be dead.
const WAIT_MAX: Duration = Duration::from_secs(2);

/// The long replies in a shard's reply cache.
#[derive(Clone, Copy, Debug)]
pub struct UnacknowledgedReplies {
    pub bytes: u64,
    /// The oldest, if they exceed the ceiling.
    pub oldest_excess: Option<WriteId>,
}

#[derive(Debug, Default)]
pub struct ReplyWait {
    /// While there are too many replies: the oldest, and since when it has been so.
    oldest: Option<(WriteId, Moment)>,
    excused_bytes: u64,
}

impl ReplyWait {
    /// By how much the ceiling exceeds the members' offer.
    pub const fn excused_bytes(&self) -> u64 {
        self.excused_bytes
    }

    /// Follows the replies. Returns whether it is time to drop some.
    pub fn review(&mut self, replies: UnacknowledgedReplies, offer: Offer, level: Level, now: Moment) -> bool {
        // Without a plan, a node never becomes critical, so nothing else would bound the replies.
        let may_excuse = offer.work.is_set() && !offer.is_critical && !planted::is(Bug::RepliesNeverExcused);
        let are_needed = replies.bytes > offer.reply_bytes / 2;
        self.excused_bytes = if may_excuse && are_needed { self.excused_bytes.min(replies.bytes) } else { 0 };
        if self.oldest.map(|(id, _)| id) != replies.oldest_excess {
            self.oldest = replies.oldest_excess.map(|id| (id, now));
        }
        if self.oldest.take_if(|(_, since)| now.since(*since) >= WAIT_MAX).is_none() {
            return false;
        }
        let is_expressible = level >= KEPT_REPLIES_FROM
            || offer.reply_bytes.saturating_add(replies.bytes) <= Ceiling::OFFERED_REPLY_BYTES_MAX;
        if may_excuse && is_expressible {
            self.excused_bytes = replies.bytes;
            return false;
        }
        true
    }
}
