//! Chooses the replica for a request: the leader for a write, and any replica that is current enough for a read.

use super::Request;
use super::queue::RequestQueue;
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::NodeIndex;
use crate::random::Random;
use crate::topology::LogTime;

/// Chooses the node for a queue's next request, if one is available.
#[inline(always)]
pub(super) fn target(
    routing: &RoutingTable,
    queue: &RequestQueue,
    request: &Request,
    level: ReadLevel,
    rng: &mut Random,
) -> Option<NodeIndex> {
    if request.write && routing.shard(queue.shard()).log_time == LogTime(0) {
        // Without a log time the write has no first-sent time, and the shard would treat it as a very late retry.
        return None;
    }
    if request.write || queue.has_writes_in_flight() {
        return routing.leader_node(queue.shard());
    }
    if request.backend.leader_only {
        let leader = routing.leader_node(queue.shard());
        // Without a leader, another replica may have caught up, or may be acceptable anyway.
        if leader.is_some() || level != ReadLevel::Any {
            return leader;
        }
    }
    match queue.node() {
        None => routing.reader(queue.shard(), level, queue.floor(), rng.next()),
        // The queue drains first. A client that always has a read in flight would otherwise never leave.
        Some(node) if routing.avoids(queue.shard(), node, level) => routing.leader_node(queue.shard()),
        // Stay on the node that has the queue's requests. It answers them in order, which keeps reads monotonic.
        Some(node) => routing.node(node).up.then_some(node),
    }
}
