//! Backpressure for long pipelines and large values: which requests are held back, and which get more time because they are only queued.

use super::queue::RequestQueue;
use super::{RaftShards, Request, Requests};
use crate::protocol::deadlines;
use crate::proxy::clients::{Answer, Client, RequestKey, State};
use crate::proxy::forward::Core;
use crate::proxy::process::{NodeIndex, ShardIndex};

/// For a client whose window is overfull, whether its next request for a shard is among the oldest ones. Replies are sent in order, so
/// only those are worth dispatching.
pub fn is_in_window(client: &Client<RaftShards>, shard: ShardIndex, requests: &Requests) -> bool {
    let oldest = std::iter::successors(client.oldest(), |key| requests[*key].next.some());
    oldest.take(client.window.depth() as usize).any(|key| waits_for(requests, key, shard))
}

/// Whether a queue continues with another part of the request that `answered` belongs to. A request's own replies do
/// not restart its deadline.
#[inline]
pub fn is_followed_by_own_part(answered: &Request, queue: &RequestQueue, requests: &Requests) -> bool {
    let Answer::Part(parent) = answered.answer else { return false };
    queue.first().is_some_and(|next| matches!(requests[next].answer, Answer::Part(other) if other == parent))
}

impl RaftShards {
    /// Restarts a request's deadline from the last progress of its queue.
    pub(super) fn extend_deadline(&mut self, core: &mut Core, key: RequestKey) {
        self.note_slow_commands(core, key);
        let now = core.env.now();
        let request = &mut core.requests[key];
        let Some(queue) = core.clients[request.client].backend.queue_mut(request.shard) else { return };
        if request.state == State::InFlight && request.backend.previous_in_queue.some().is_none() {
            let link = &self.nodes.links[request.backend.node];
            if request.backend.position > link.outbox.sent_position() && link.flow.is_sending(now) {
                queue.progress().note_congestion(request.accepted_at, now);
            }
        }
        let timeout = core.env.settings().limits.timeout(request.body().len());
        request.deadline.follow(*queue.progress(), request.accepted_at, timeout);
    }

    /// Whether a live replica is busy with slow commands that a request to this shard, which may be at a node, has to wait for.
    pub(super) fn is_delayed(&self, shard: ShardIndex, in_flight: Option<NodeIndex>) -> bool {
        let routing = &self.nodes.routing;
        // A new leader takes no requests until it has applied its predecessor's entries.
        let leader = routing.leader_node(shard);
        let is_awaited =
            |node| routing.node(node).up && (leader.is_none_or(|it| it == node) || in_flight == Some(node));
        routing.shard(shard).replicas.iter().any(|it| it.delayed && is_awaited(it.node))
    }

    /// Counts it as progress if the first request of a queue waits for a live replica that is busy with slow commands.
    fn note_slow_commands(&mut self, core: &mut Core, key: RequestKey) {
        let (request, now) = (&core.requests[key], core.env.now());
        let in_flight = (request.state == State::InFlight).then_some(request.backend.node);
        if self.is_delayed(request.shard, in_flight) && request.backend.previous_in_queue.some().is_none() {
            let queues = core.clients[request.client].backend.queues.iter_mut();
            let behind = queues.filter(|queue| queue.shard() == request.shard || request.backend.holds);
            behind.for_each(|queue| queue.progress().note_congestion(request.accepted_at, now));
        }
    }

    /// Whether an overdue request is a slow read that is running, or is queued behind one. A node refuses a read that has not started by
    /// its deadline, so one that a live node has not refused is on a fork. Only the answer to a later heartbeat shows that
    /// the node lives: delayed replies keep the connection to a hung node up too.
    pub(super) fn waits_for_slow_read(&self, core: &Core, key: RequestKey) -> bool {
        let request = &core.requests[key];
        let queue = core.clients[request.client].backend.queue(request.shard);
        queue.and_then(RequestQueue::first).map(|first| &core.requests[first]).is_some_and(|first| {
            first.state == State::InFlight
                && !first.deadline.with_grace(deadlines::LONGEST).has_passed(core.env.now())
                && self.nodes.routing.node(first.backend.node).up
                && self.nodes.links[first.backend.node].flow.caught_up > first.accepted_at
                && first.may_take_long()
        })
    }
}

/// Whether a request, or a part of it, is still to be sent to a shard.
fn waits_for(requests: &Requests, key: RequestKey, shard: ShardIndex) -> bool {
    match &requests[key] {
        Request { answer: Answer::Scatter(scatter), .. } => {
            scatter.parts.iter().any(|part| waits_for(requests, *part, shard))
        }
        request => request.state == State::Waiting && request.shard == shard,
    }
}
