//! Backpressure for long pipelines and large values: which requests are held back, and which get more time because they are only queued.

use std::time::Duration;

use super::queue::RequestQueue;
use super::{RaftShards, Request, Requests};
use crate::cluster::routing::ShardIndex;
use crate::frontend::Frontend;
use crate::frontend::connection::client::Client;
use crate::frontend::routing::request::{Answer, Deadline, RequestKey, State};
use crate::net::Moment;
use crate::protocol::deadlines;

/// A connection that has moved no bulk data for this long is not the reason for a delay.
const STALLED_AFTER: Duration = Duration::from_secs(1);

/// Whether a connection to a node is busy with bulk data, and how far its answers lag.
#[derive(Debug, Default)]
pub struct Flow {
    /// When a socket write was last partial.
    sent: Option<Moment>,
    /// When a socket read last ended in the middle of a message.
    received: Option<Moment>,
    /// The heartbeat that is being timed: its sequence number, and when it was sent.
    probe: Option<(u64, Moment)>,
    /// Everything that the node had answered by this time has arrived.
    caught_up: Moment,
}

impl Flow {
    /// Records a partial write.
    pub const fn note_sent(&mut self, now: Moment) {
        self.sent = Some(now);
    }

    /// Records that part of a message has arrived.
    pub const fn note_received(&mut self, now: Moment) {
        self.received = Some(now);
    }

    /// Records that a heartbeat was sent.
    pub fn note_heartbeat(&mut self, sequence: u64, now: Moment) {
        self.probe.get_or_insert((sequence, now));
    }

    /// Records the response to a heartbeat, which was queued behind all earlier replies.
    pub fn note_status(&mut self, sequence: u64) {
        if let Some((_, sent)) = self.probe.take_if(|(probe, _)| *probe <= sequence) {
            self.caught_up = sent;
        }
    }

    /// Whether the connection has a backlog of requests and is still making progress.
    pub fn is_sending(&self, now: Moment) -> bool {
        self.sent.is_some_and(|sent| now.since(sent) < STALLED_AFTER)
    }

    /// Whether a reply that the node sent by `due` may still be queued behind incoming data.
    pub fn may_bring(&self, due: Deadline, now: Moment) -> bool {
        !due.has_passed_for_good(self.caught_up, now)
            && self.received.is_some_and(|received| now.since(received) < STALLED_AFTER)
    }
}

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
    let Answer::Part(whole) = answered.answer else { return false };
    queue.first().is_some_and(|next| matches!(requests[next].answer, Answer::Part(other) if other == whole))
}

impl Frontend<RaftShards> {
    /// Restarts a request's deadline from the last progress of its queue.
    pub(super) fn extend_deadline(&mut self, key: RequestKey) {
        self.note_slow_commands(key);
        let now = self.env.now();
        let phase_timeout = self.is_of_round(key).then(|| self.phase_timeout());
        let request = &mut self.requests[key];
        let Some(queue) = self.clients[request.client].backend.queue_mut(request.shard) else { return };
        if request.state == State::Handed && request.backend.previous_in_queue.some().is_none() {
            let link = &self.backend.links[request.backend.node];
            if request.backend.position > link.outbox.sent_position() && link.flow.is_sending(now) {
                queue.progress().note_congestion(request.born, now);
            }
        }
        let timeout = phase_timeout.unwrap_or_else(|| self.env.settings().limits.patience(request.body().len()));
        request.deadline.follow(*queue.progress(), request.born, timeout);
    }

    /// Counts it as progress if the first request of a queue waits for a live replica that is busy with slow commands.
    fn note_slow_commands(&mut self, key: RequestKey) {
        let (request, routing, now) = (&self.requests[key], &self.backend.routing, self.env.now());
        let handed = Some(request.backend.node).filter(|_| request.state == State::Handed);
        // A new leader takes no requests until it has applied its predecessor's entries.
        let leader = routing.leader_node(request.shard);
        let is_awaited = |node| routing.node(node).up && (leader.is_none_or(|it| it == node) || handed == Some(node));
        let is_delayed = routing.shard(request.shard).replicas.iter().any(|it| it.delayed && is_awaited(it.node));
        if is_delayed && request.backend.previous_in_queue.some().is_none() {
            let queues = self.clients[request.client].backend.queues.iter_mut();
            let behind = queues.filter(|queue| queue.shard() == request.shard || request.backend.holds);
            behind.for_each(|queue| queue.progress().note_congestion(request.born, now));
        }
    }

    /// Whether an overdue request is a slow read that is running, or is queued behind one. A node refuses a read that has not started by
    /// its deadline, so one that a live node has not refused is on a fork. Only the answer to a later heartbeat shows that
    /// the node lives: delayed replies keep the connection to a hung node up too.
    pub(super) fn waits_for_slow_read(&self, key: RequestKey) -> bool {
        let request = &self.requests[key];
        let queue = self.clients[request.client].backend.queue(request.shard);
        queue.and_then(RequestQueue::first).map(|first| &self.requests[first]).is_some_and(|first| {
            first.state == State::Handed
                && !first.deadline.with_grace(deadlines::LONGEST).has_passed(self.env.now())
                && self.backend.routing.node(first.backend.node).up
                && self.backend.links[first.backend.node].flow.caught_up > first.born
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
