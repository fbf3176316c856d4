//! Backpressure for long pipelines and large values: which requests are held back, and which get more time because they are only queued.
//!
//! A deadline limits how long a request waits for its shard. It restarts whenever the request's queue makes progress, so a long pipeline
//! takes as long as it needs, while all requests for a shard that is down still fail together.

use std::time::Duration;

use super::nodes::link::Links;
use super::queue::RequestQueue;
use super::{RaftShards, Request, Requests};
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::Frontend;
use crate::frontend::connection::client::Client;
use crate::frontend::limits::WorkerLimits;
use crate::frontend::limits::window::SlowStart;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::net::Moment;
use crate::protocol::deadlines;

/// A connection that has moved no bulk data for this long is not the reason for a delay.
const STALLED_AFTER: Duration = Duration::from_secs(1);

#[derive(Debug, Default)]
pub struct QueuePace {
    /// When it last got a reply, or was seen to wait for something other than its shard.
    pub progress: Moment,
    /// Refusals since the last reply.
    pub refusals: u32,
    /// For requests that a node cannot refuse once it knows how large their replies are.
    pub slow_start: SlowStart,
}

impl QueuePace {
    /// Counts a wait behind other clients' data as progress, for a limited time after the first request arrived at `born`.
    pub fn note_congestion(&mut self, born: Moment, now: Moment) {
        if now < born + deadlines::LONGEST {
            self.progress = now;
        }
    }
}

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
    pub fn may_bring(&self, due: Moment, now: Moment) -> bool {
        self.caught_up < due
            && now < due + deadlines::LONGEST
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

/// Restarts a request's deadline from the last progress of its queue.
pub fn extend_deadline(
    request: &mut Request,
    queues: &mut [RequestQueue],
    links: &Links,
    limits: &WorkerLimits,
    now: Moment,
) {
    let Ok(at) = queues.binary_search_by_key(&request.shard, |queue| queue.shard) else { return };
    let pace = &mut queues[at].pace;
    if request.state == State::Handed && request.backend.previous_in_queue.some().is_none() {
        let link = &links[request.backend.node];
        if request.backend.position > link.outbox.sent_position() && link.flow.is_sending(now) {
            pace.note_congestion(request.born, now);
        }
    }
    let deadline = pace.progress + limits.patience(request.body().len());
    if pace.progress > request.born && deadline > request.deadline {
        (request.deadline, request.backend.is_extended) = (deadline, true);
    }
}

impl Frontend<RaftShards> {
    /// Counts it as progress if the first request of a queue waits for a live replica that is busy with slow commands.
    pub(super) fn note_slow_commands(&mut self, key: RequestKey) {
        let (request, routing, now) = (&self.requests[key], &self.backend.routing, self.env.now());
        let handed = Some(request.backend.node).filter(|_| request.state == State::Handed);
        // A new leader takes no requests until it has applied its predecessor's entries.
        let leader = routing.leader_node(request.shard);
        let is_awaited = |node| routing.node(node).up && (leader.is_none_or(|it| it == node) || handed == Some(node));
        let is_delayed = routing.shard(request.shard).replicas.iter().any(|it| it.delayed && is_awaited(it.node));
        if is_delayed && request.backend.previous_in_queue.some().is_none() {
            let queues = self.clients[request.client].backend.queues.iter_mut();
            let behind = queues.filter(|queue| queue.shard == request.shard || request.backend.holds);
            behind.for_each(|queue| queue.pace.note_congestion(request.born, now));
        }
    }

    /// Whether an overdue request is a slow read that is running, or is queued behind one. A node refuses a read that has not started by
    /// its deadline, so one that a live node has not refused is on a fork.
    pub(super) fn waits_for_slow_read(&self, key: RequestKey) -> bool {
        let request = &self.requests[key];
        let queue = self.clients[request.client].backend.queues.iter().find(|queue| queue.shard == request.shard);
        queue.and_then(RequestQueue::first).map(|first| &self.requests[first]).is_some_and(|first| {
            first.state == State::Handed
                && self.env.now() < first.deadline + deadlines::LONGEST
                && self.backend.routing.node(first.backend.node).up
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
