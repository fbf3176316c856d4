//! The memory that long replies take (docs/internals/containers.md): on nodes until they are acknowledged, and here
//! until their clients have read them. A proxy never stops reading from a node, so it drops a reply that does not fit,
//! and asks for it again when its [queue](crate::proxy::process::limits::reply_queue) has reserved the memory.

use super::RaftShards;
use super::write_ids::large_replies::ACKNOWLEDGMENT_TIMEOUT;
use crate::protocol::errors;
use crate::protocol::internal::frame::RefusalReason;
use crate::proxy::clients::RequestKey;
use crate::proxy::forward::Core;
use crate::proxy::process::{CommandClass, NodeIndex, ReplyRoom, ShardIndex};

impl RaftShards {
    pub(super) fn acknowledge_due_replies(&mut self, core: &mut Core) {
        let low = self.write_ids.low();
        for cancel in self.large_replies.take_due(low, &self.nodes.routing) {
            self.send_own_cancel(core, cancel, ACKNOWLEDGMENT_TIMEOUT);
        }
    }

    /// Called when a shard has refused a write, perhaps because of its cached replies.
    pub(super) fn acknowledge_replies_of(&mut self, core: &mut Core, shard: ShardIndex) {
        for cancel in self.large_replies.take_all_of(shard, self.write_ids.low()) {
            self.send_own_cancel(core, cancel, ACKNOWLEDGMENT_TIMEOUT);
        }
    }

    /// Counts the partly received messages, and stops keeping this node's reply if it outgrows the memory.
    pub fn review_arriving_reply(&mut self, core: &mut Core, node: NodeIndex) {
        let arriving_bytes = self.nodes.links.iter().map(|link| link.reader.gathered_bytes()).sum();
        core.memory.set_arriving(arriving_bytes);
        let link = &mut self.nodes.links[node];
        if link.reader.arriving_reply().is_some() && !core.memory.may_gather(link.reader.gathered_bytes()) {
            link.reader.skip_reply();
        }
    }

    /// Sends a request again whose reply was dropped, or returns the error that replaces the reply.
    #[cold]
    pub fn miss_reply(
        &mut self,
        core: &mut Core,
        key: RequestKey,
        bytes: usize,
        room: ReplyRoom,
    ) -> Option<&'static str> {
        let request = &core.requests[key];
        if room != ReplyRoom::Later {
            core.env.stats().memory_refusals.add(1);
            self.large_replies.add(request, bytes);
            let is_write = request.write && request.class != CommandClass::Read;
            return Some(if is_write { errors::REPLY_DROPPED } else { errors::PROXY_MEMORY });
        }
        core.env.stats().retries(RefusalReason::Backpressure).add(1);
        if let Some(queue) = core.clients[request.client].backend.queue_mut(request.shard) {
            queue.progress().note_congestion(request.accepted_at, core.env.now());
            if request.backend.holds {
                queue.back_off(RefusalReason::Backpressure, true, core.env.now());
            }
        }
        self.recall_from(core, vec![key], |_| true);
        None
    }
}
