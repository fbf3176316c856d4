//! Acknowledges large replies to writes, which count against the memory limit while their shards cache them.
//!
//! Each write acknowledges the earlier ones with its `low`, but a shard may get no next write. So the proxy cancels the answered write,
//! which has no effect except that it carries the current `low` too.

use std::collections::BTreeMap;
use std::time::Duration;

use crate::cluster_view::routing::{RoutingTable, ShardIndex};
use crate::frontend::stats::metrics::CommandClass;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::proxy::raft::Request;
use crate::proxy::raft::blocked::Abandoned;
use crate::topology::Slot;

/// Shorter replies are not counted.
pub const LARGE_REPLY_BYTES: usize = 1 << 10;
/// A shard's replies are worth a log entry once they total this much.
const UNACKNOWLEDGED_BYTES_MAX: usize = 64 << 10;
/// Well below the time that a proxy has to stop, because it waits for its cancels.
pub const ACKNOWLEDGMENT_TIMEOUT: Duration = Duration::from_secs(2);

#[derive(Debug, Default)]
pub struct LargeReplies(BTreeMap<ShardIndex, Unacknowledged>);

#[derive(Debug)]
struct Unacknowledged {
    bytes: usize,
    /// The write with the highest ID.
    newest: (Slot, Identity),
    /// Whether a write was given up, whose reply may still come.
    has_abandoned: bool,
}

/// Requests must still have their write IDs.
impl LargeReplies {
    #[inline(never)]
    pub fn add(&mut self, request: &Request, bytes: usize) {
        if let Some(replies) = self.include(request) {
            replies.bytes += bytes;
        }
    }

    pub fn note_abandoned(&mut self, request: &Request) {
        if let Some(replies) = self.include(request) {
            replies.has_abandoned = true;
        }
    }

    /// Counts a reply that no request waits for. It may be that of any abandoned write.
    #[cold]
    pub fn add_late(&mut self, bytes: usize) {
        if bytes >= LARGE_REPLY_BYTES {
            self.0.values_mut().filter(|replies| replies.has_abandoned).for_each(|replies| replies.bytes += bytes);
        }
    }

    /// A blocking command's reply must stay, in case its client never reads it.
    fn include(&mut self, request: &Request) -> Option<&mut Unacknowledged> {
        let newest = request.slot.zip(request.backend.identity)?;
        if request.class == CommandClass::Blocking || request.backend.kind.is_blocking() {
            return None;
        }
        let replies = self.0.entry(request.shard).or_insert(Unacknowledged { bytes: 0, newest, has_abandoned: false });
        replies.newest = std::cmp::max_by_key(replies.newest, newest, |(_, identity)| identity.id.sequence);
        Some(replies)
    }

    /// Returns the cancels to send, given the lowest write ID in use.
    pub fn take_due(&mut self, low: u64, routing: &RoutingTable) -> Vec<Abandoned> {
        let mut cancels = Vec::new();
        self.0.retain(|shard, replies| {
            let (slot, identity) = replies.newest;
            let is_due = replies.bytes >= UNACKNOWLEDGED_BYTES_MAX
                && identity.id.sequence < low
                && routing.owner(slot).and_then(|owner| routing.leader_node(owner)).is_some();
            if is_due {
                cancels.push((*shard, slot, Identity { low, ..identity }, CancelHow::Gone));
            }
            !is_due
        });
        cancels
    }
}
