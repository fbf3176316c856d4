//! Sends the requests of one client's queue for one shard, in order, up to the first that must wait.
//!
//! Each passes the same steps: the client's state, whether a read is logged, the choice of a node, pacing, and encoding.

use super::blocked::sender_of_abandoned;
use super::dispatch::head;
use super::queue::RequestQueue;
use super::read_order::{Intake, Logging};
use super::straying::Turn;
use super::target::target;
use super::{RaftShards, Requests, pacing};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{LONG_REQUEST_BYTES, ReadLevel};
use crate::proxy::clients::{Answer, RequestKey};
use crate::proxy::forward::Core;
use crate::proxy::process::{ClientId, ClientRef, Env, INTERNAL_CLIENT, NodeIndex, WaitedFor};

/// One queue, with the parts of the worker that sending changes.
struct Sender<'a> {
    queue: &'a mut RequestQueue,
    client: ClientRef,
    requests: &'a mut Requests,
    shards: &'a mut RaftShards,
    env: &'a Env,
}

impl RaftShards {
    pub(super) fn send_queued(&mut self, core: &mut Core, id: ClientId, at: usize) {
        let mut client = &mut core.clients[id];
        loop {
            let queue = &client.backend.queues[at];
            let Some(key) = queue.waiting().filter(|_| !queue.is_closed()) else { return };
            if !core.memory.replies().is_empty() {
                if self.waits_for_reply_room(core, id, at, key) {
                    return;
                }
                client = &mut core.clients[id];
            }
            let queue = &client.backend.queues[at];
            let request = &core.requests[key];
            let needs_decision =
                !request.write && queue.follows_writes() && request.backend.read.logging == Logging::Undecided;
            let may_be_held = client.backend.held > 0 || client.has_listed_answers() || client.order.is_aborted();
            if may_be_held || client.is_paced() || needs_decision {
                if self.is_held_by_client(core, id, at, key) || needs_decision && !decide_read_logging(core, id, at) {
                    return;
                }
                client = &mut core.clients[id];
            }
            // Only now, because a logged read has become a write.
            let follows_reads = core.requests[key].write && client.backend.queues[at].has_reads_behind_writes();
            let is_ordered = follows_reads.then(|| client.is_ordered(&core.requests));
            let mut sender = Sender {
                queue: &mut client.backend.queues[at],
                client: ClientRef { id, serial: client.serial },
                requests: &mut core.requests,
                shards: self,
                env: &core.env,
            };
            let Some(cost_bytes) = sender.try_send(key, is_ordered) else { return };
            core.backpressure.remove(&mut client.backlog, cost_bytes);
        }
    }

    /// Whether the request waits for its client's listed answers or other queues, or for its client to read.
    fn is_held_by_client(&mut self, core: &mut Core, id: ClientId, at: usize, key: RequestKey) -> bool {
        if core.clients[id].has_listed_answers() && !planted::is(Bug::SentBeforeFailure) {
            self.retry_later(core, id, at);
            self.recheck = true;
            return true;
        }
        let client = &core.clients[id];
        client.backend.held > 0 && !core.requests[key].backend.holds
            || client.order.is_aborted() && !core.requests[key].backend.kind.is_blocking()
            || client.is_paced() && self.waits_for_window(core, id, at, key)
    }

    /// Puts a queue on the retry list, unless it is there.
    pub(super) fn retry_later(&mut self, core: &mut Core, id: ClientId, at: usize) {
        let client = core.clients.reference(id);
        let queue = &mut core.clients[id].backend.queues[at];
        if queue.list() {
            self.retry_list.push((client, queue.shard()));
        }
    }

    /// Whether the request waits until there is memory for its reply. Its queue is then retried at each tick.
    #[cold]
    fn waits_for_reply_room(&mut self, core: &mut Core, id: ClientId, at: usize, key: RequestKey) -> bool {
        // Earlier requests may be waiting for one that holds its client's other queues.
        if core.requests[key].backend.holds || !core.awaits_reply_room(key) {
            return false;
        }
        let queue = &mut core.clients[id].backend.queues[at];
        queue.progress().note_congestion(core.requests[key].accepted_at, core.env.now());
        self.retry_later(core, id, at);
        true
    }

    /// Backpressure: whether the queue's next request must wait for its client's replies to drain. Its deadline is paused meanwhile.
    #[cold]
    fn waits_for_window(&mut self, core: &mut Core, client_id: ClientId, at: usize, key: RequestKey) -> bool {
        let request = &core.requests[key];
        // Earlier requests may be waiting for one of these.
        let is_exempt = request.backend.holds || request.backend.kind.is_blocking();
        // Its shard keeps its reply only for a short time.
        let is_exempt = is_exempt || request.backend.outcome_unknown && core.memory.is_limited();
        let client = &core.clients[client_id];
        if is_exempt
            || core.backpressure.has_output_room(client, core.env.now())
                && (matches!(request.answer, Answer::Batch(_))
                    || pacing::is_in_window(client, request.shard, &core.requests))
        {
            return false;
        }
        let queue = &mut core.clients[client_id].backend.queues[at];
        if queue.in_flight() == 0 {
            queue.progress().note_pacing(core.env.now());
            self.retry_later(core, client_id, at);
        }
        true
    }
}

impl Sender<'_> {
    /// Sends a request unless it has to wait, and returns what it counted for in its client's backlog. For a write that follows reads in
    /// flight, `is_ordered` says whether its client's pipeline is ordered.
    #[inline(always)]
    fn try_send(&mut self, key: RequestKey, is_ordered: Option<bool>) -> Option<usize> {
        if let Some(level) = self.requests[key].fallback {
            self.consider_fallback(key, level);
        }
        let request = &self.requests[key];
        let level = self.queue.level_for(request, &self.shards.nodes.routing);
        let target =
            if self.queue.is_backing_off(self.env.now()) || self.shards.awaits_participant(request, self.env.now()) {
                None
            } else {
                target(&self.shards.nodes.routing, self.queue, request, level, &mut self.shards.rng)
            };
        let Some(node) = target.filter(|node| self.has_room(*node)) else {
            self.wait_for_node(key, target);
            return None;
        };
        // All requests in flight are at one node, which keeps their order.
        if self.queue.node().is_some_and(|other| other != node) || request.write && self.is_write_paced(key, is_ordered)
        {
            return None;
        }
        let after = match self.queue.turn_of(self.requests, key) {
            Turn::Free => None,
            Turn::After(sequence) => Some(sequence),
            Turn::Later => return None,
        };
        if after.is_some() {
            self.requests[key].backend.is_guarded = true;
        }
        Some(self.encode(key, node, level, after))
    }

    /// Lowers the level of a read whose shard has no reachable leader, if a replica can then answer it at once.
    #[inline(always)]
    fn consider_fallback(&mut self, key: RequestKey, level: ReadLevel) {
        let routing = &self.shards.nodes.routing;
        let shard = self.queue.shard();
        let now = self.env.now();
        let is_due = !self.requests[key].write && !self.queue.follows_writes() && !self.queue.is_backing_off(now);
        if is_due
            && self.shards.leaderless.is_in_outage(shard, routing, now)
            && routing
                .reader(shard, level, self.queue.floor(), self.shards.rng.next())
                .is_some_and(|node| self.has_room(node))
        {
            self.requests[key].require_level(level);
            self.env.stats().fallback_reads.add(1);
        }
    }

    #[inline(always)]
    fn has_room(&self, node: NodeIndex) -> bool {
        self.shards.nodes.links[node].outbox.waiting_bytes() < self.env.settings().limits.link_bytes_max
    }

    /// Notes why the queue waits, and makes sure that it is retried. `full` is the node to send to, if there is one but its link is full.
    #[inline(always)]
    fn wait_for_node(&mut self, key: RequestKey, full: Option<NodeIndex>) {
        let (queue, request, now) = (&mut *self.queue, &self.requests[key], self.env.now());
        // A backoff is attributed to the refusal that caused it.
        if !queue.is_backing_off(now) {
            queue.note_delay(
                if full.is_some() { WaitedFor::FullLink } else { WaitedFor::Leader },
                request.accepted_at,
                now,
            );
        }
        if full.is_some_and(|node| self.shards.nodes.links[node].flow.is_sending(now)) {
            queue.progress().note_congestion(request.accepted_at, now);
        }
        // The last reply in flight resumes the queue. But the reply to a blocking request may itself wait for this cancel.
        if (queue.in_flight() == 0 || request.backend.kind.is_blocking()) && queue.list() {
            self.shards.retry_list.push((self.client, queue.shard()));
        }
    }

    /// Whether a write waits for replies: to earlier reads that it could overtake, or during slow start.
    #[inline(always)]
    fn is_write_paced(&mut self, key: RequestKey, is_ordered: Option<bool>) -> bool {
        let (queue, requests) = (&mut *self.queue, &*self.requests);
        let may_have_large_reply =
            || requests[key].backend.read.logging == Logging::Yes || requests[key].has_unbounded_reply();
        queue.delays_writes()
            || is_ordered.is_some_and(|is_ordered| queue.has_conflicting_read(requests, is_ordered))
            || queue.waits_for_slow_start(may_have_large_reply)
            || queue.waits_for_resends(|| requests[key].body().len() >= LONG_REQUEST_BYTES)
    }

    /// Gives a write its ID, and appends the request to the node's output. `after` is the write that it must not overtake.
    #[inline(always)]
    fn encode(&mut self, key: RequestKey, node: NodeIndex, level: ReadLevel, after: Option<u64>) -> usize {
        let (queue, client) = (&mut *self.queue, self.client);
        queue.mark_sent(self.requests, key, node, level);
        let id = self.requests.id(key);
        let request = &mut self.requests[key];
        request.backend.sent_at = self.shards.nodes.routing.changes();
        let cost_bytes = request.cost_bytes;
        let log_time = self.shards.nodes.routing.shard(queue.shard()).log_time;
        let named = request.name(self.env.settings().session, &mut self.shards.write_ids, log_time, after);
        let sender =
            if client.id == INTERNAL_CLIENT { sender_of_abandoned(request, client.serial) } else { client.serial };
        let head = head(id, sender, request, named, queue, &self.shards.nodes.routing, self.env.now());
        request.backend.refused = None;
        let link = self.shards.nodes.links.for_output(node);
        link.put_request(&head, &request.bytes, request.large.as_ref());
        request.backend.position = link.outbox.position();
        if !request.is_idle() {
            self.shards.nodes.routing.note_sent(request.shard, node);
        }
        cost_bytes
    }
}

/// Decides whether a read behind writes goes into the log. Returns `false` if that depends on requests that are still being parsed.
fn decide_read_logging(core: &mut Core, id: ClientId, at: usize) -> bool {
    let client = &mut core.clients[id];
    if client.backend.intake != Intake::Idle {
        client.backend.intake = Intake::ReadWaits;
        return false;
    }
    let is_ordered = client.is_ordered(&core.requests);
    let logged = client.backend.queues[at].decide_logging(&mut core.requests, client.window.depth(), is_ordered);
    core.env.stats().logged_reads.add(logged);
    true
}
