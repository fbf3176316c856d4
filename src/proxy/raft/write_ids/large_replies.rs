//! Acknowledges large replies to writes, which count against the memory limit while their shards cache them.
//!
//! Each write acknowledges the earlier ones with its `low`, but a shard may get no next write. So the proxy cancels the answered write,
//! which has no effect except that it carries the current `low` too.

use std::collections::BTreeMap;

use crate::cluster_view::routing::ShardIndex;
use crate::frontend::stats::metrics::CommandClass;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::proxy::raft::Request;
use crate::proxy::raft::blocked::Abandoned;
use crate::topology::Slot;

/// Shorter replies are not counted.
pub const LARGE_REPLY_BYTES: usize = 1 << 10;
/// A shard's replies are worth a log entry once they total this much.
const UNACKNOWLEDGED_BYTES_MAX: usize = 64 << 10;

#[derive(Debug, Default)]
pub struct LargeReplies(BTreeMap<ShardIndex, Unacknowledged>);

#[derive(Debug)]
struct Unacknowledged {
    bytes: usize,
    /// The write with the highest ID.
    newest: (Slot, Identity),
}

impl LargeReplies {
    /// Counts the reply to a request that still has its write ID. A blocking command's must stay, in case its client never reads it.
    #[inline(never)]
    pub fn add(&mut self, request: &Request, bytes: usize) {
        let Some((slot, identity)) = request.slot.zip(request.backend.identity) else { return };
        if request.class == CommandClass::Blocking || request.backend.kind.is_blocking() {
            return;
        }
        let replies = self.0.entry(request.shard).or_insert(Unacknowledged { bytes: 0, newest: (slot, identity) });
        replies.bytes += bytes;
        if identity.id.sequence > replies.newest.1.id.sequence {
            replies.newest = (slot, identity);
        }
    }

    /// Returns the cancels to send, given the lowest write ID in use.
    pub fn take_due(&mut self, low: u64) -> Vec<Abandoned> {
        let mut cancels = Vec::new();
        self.0.retain(|shard, replies| {
            let (slot, identity) = replies.newest;
            let is_due = replies.bytes >= UNACKNOWLEDGED_BYTES_MAX && identity.id.sequence < low;
            if is_due {
                cancels.push((*shard, slot, Identity { low, ..identity }, CancelHow::Gone));
            }
            !is_due
        });
        cancels
    }
}
