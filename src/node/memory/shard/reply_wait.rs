//! What a leader does about cached replies that hold up its writes, because no proxy acknowledges them (docs/internals/containers.md).
//!
//! Such a reply may be the only copy of a popped job. So the leader *excuses* it: it raises the ceiling's limit on replies by its size.
//! That is replicated like any ceiling, and needs no state for each reply.
//!
//! Invariant (M21): where the members have plans, a reply is dropped only while one of them is critical.

use std::time::Duration;

use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::offer::Offer;
use crate::topology::WriteId;

/// A proxy that acknowledges nothing for this long may be dead.
const WAIT_MAX: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct ReplyWait {
    /// While there are too many replies: the oldest, and since when it has been so.
    oldest: Option<(WriteId, Moment)>,
    /// `None` until this leader has taken over what the last one excused.
    excused_bytes: Option<u64>,
}

impl ReplyWait {
    /// The limit on replies that the ceiling should have.
    pub fn reply_bytes(&mut self, keyspace: &Keyspace, offer: Offer) -> u64 {
        offer.reply_bytes.saturating_add(*self.excused(keyspace, offer))
    }

    /// Whether the ceiling exceeds the members' offer.
    pub fn excuses_any(&self) -> bool {
        self.excused_bytes.is_some_and(|bytes| bytes > 0)
    }

    fn excused(&mut self, keyspace: &Keyspace, offer: Offer) -> &mut u64 {
        self.excused_bytes.get_or_insert_with(|| {
            let logged = keyspace.ceiling();
            let raised_bytes =
                if logged.limits_replies() { logged.reply_bytes.saturating_sub(offer.reply_bytes) } else { 0 };
            raised_bytes.min(keyspace.reply_cache_usage().transient_bytes)
        })
    }

    /// Follows the replies. Returns whether it is time to drop some.
    pub fn review(&mut self, keyspace: &Keyspace, offer: Offer, now: Moment) -> bool {
        // Without a plan, a node never becomes critical, so nothing else would bound the replies.
        let may_excuse = offer.work.is_set() && !offer.is_critical && !planted::is(Bug::RepliesNeverExcused);
        let bytes = keyspace.reply_cache_usage().transient_bytes;
        let excused_bytes = self.excused(keyspace, offer);
        *excused_bytes = if may_excuse && bytes > offer.reply_bytes / 2 { bytes.min(*excused_bytes) } else { 0 };
        let oldest = keyspace.oldest_excess_reply();
        if self.oldest.map(|(id, _)| id) != oldest {
            self.oldest = oldest.map(|id| (id, now));
        }
        if self.oldest.take_if(|(_, since)| now.since(*since) >= WAIT_MAX).is_none() {
            return false;
        }
        if may_excuse {
            self.excused_bytes = Some(bytes);
            return false;
        }
        true
    }
}
