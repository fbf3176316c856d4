//! Sends the requests of one client's queue for one shard, in order, up to the first that must wait.
//!
//! Each passes the same steps: the client's state, whether a read is logged, the choice of a node, pacing, and encoding.

use super::blocked::sender_of_abandoned;
use super::dispatch::{head, level_of, target};
use super::read_order::{Intake, Logging};
use super::straying::Turn;
use super::{RaftShards, pacing};
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::stats::load::slow::WaitedFor;
use crate::frontend::{ClientId, ClientRef, Frontend, NOBODY};
use crate::protocol::internal::frame::ReadLevel;

/// The first unsent request of a queue.
#[derive(Clone, Copy)]
struct Next {
    client: ClientId,
    /// The position of the queue among its client's.
    at: usize,
    key: RequestKey,
}

impl Frontend<RaftShards> {
    pub(super) fn send_queued(&mut self, client: ClientId, at: usize) {
        loop {
            let queue = &self.clients[client].backend.queues[at];
            let Some(key) = queue.waiting().filter(|_| !queue.closed) else { return };
            let next = Next { client, at, key };
            if self.is_held_by_client(next) || !self.decide_read_logging(next) {
                return;
            }
            let Some((node, level)) = self.choose_node(next) else { return };
            if self.requests[key].write && self.is_write_paced(next, node) {
                return;
            }
            let after = match self.clients[client].backend.queues[at].turn_of(&self.requests, key, self.backend.offered)
            {
                Turn::Free => None,
                Turn::After(sequence) => Some(sequence),
                Turn::Later => return,
            };
            self.encode(next, node, level, after);
        }
    }

    /// Whether the request waits for its client's other queues, or for its client to read.
    #[inline(always)]
    fn is_held_by_client(&mut self, Next { client: id, at, key }: Next) -> bool {
        let client = &self.clients[id];
        client.backend.held > 0 && !self.requests[key].backend.holds
            || client.order.is_aborted() && !self.requests[key].backend.kind.is_blocking()
            || client.window.is_overfull() && self.waits_for_window(id, at, key)
    }

    /// Decides whether a read behind writes goes into the log. Returns `false` if that depends on requests that are still being parsed.
    #[inline(always)]
    fn decide_read_logging(&mut self, Next { client, at, key }: Next) -> bool {
        let (client, request) = (&mut self.clients[client], &self.requests[key]);
        if request.write
            || !client.backend.queues[at].follows_writes()
            || request.backend.read.logging != Logging::Undecided
        {
            return true;
        }
        if client.backend.intake != Intake::Idle {
            client.backend.intake = Intake::ReadWaits;
            return false;
        }
        let is_ordered = client.is_ordered(&self.requests);
        let logged = client.backend.queues[at].decide_logging(&mut self.requests, client.window.depth(), is_ordered);
        self.env.stats().logged_reads.add(logged);
        true
    }

    /// The node that can take the request now, and the read level to ask it for.
    #[inline(always)]
    fn choose_node(&mut self, next: Next) -> Option<(NodeIndex, ReadLevel)> {
        let (queue, request) = (&self.clients[next.client].backend.queues[next.at], &self.requests[next.key]);
        let level = level_of(&self.backend.routing, queue, request);
        let target = if queue.not_before > self.env.now() {
            None
        } else {
            target(&self.backend.routing, queue, request, level, &mut self.backend.rng)
        };
        let has_room = |node: &NodeIndex| {
            self.backend.links[*node].outbox.waiting_bytes() < self.env.settings().limits.link_bytes_max
        };
        let Some(node) = target.filter(has_room) else {
            self.wait_for_node(next, target);
            return None;
        };
        // All requests in flight are at one node, which keeps their order.
        (queue.handed == 0 || node == queue.node).then_some((node, level))
    }

    /// Notes why the queue waits, and makes sure that it is retried. `full` is the node to send to, if there is one but its link is full.
    #[cold]
    fn wait_for_node(&mut self, Next { client: id, at, key }: Next, full: Option<NodeIndex>) {
        let (client, request, now) = (&mut self.clients[id], &self.requests[key], self.env.now());
        let queue = &mut client.backend.queues[at];
        // A backoff is attributed to the refusal that caused it.
        if queue.not_before <= now {
            queue.note_delay(if full.is_some() { WaitedFor::FullLink } else { WaitedFor::Leader }, request.born, now);
        }
        if full.is_some_and(|node| self.backend.links[node].flow.is_sending(now)) {
            queue.pace.note_congestion(request.born, now);
        }
        // The last reply in flight resumes the queue. But the reply to a blocking request may itself wait for this cancel.
        if (queue.handed == 0 || request.backend.kind.is_blocking()) && !queue.listed {
            queue.listed = true;
            self.backend.listed.push((ClientRef { id, serial: client.serial }, queue.shard));
        }
    }

    /// Whether a write waits for replies: to earlier reads that it could overtake, or during slow start.
    #[inline(always)]
    fn is_write_paced(&mut self, Next { client, at, key }: Next, node: NodeIndex) -> bool {
        let client = &mut self.clients[client];
        let follows_reads = client.backend.queues[at].has_reads_behind_writes();
        let is_ordered = follows_reads && client.is_ordered(&self.requests);
        let (queue, request) = (&mut client.backend.queues[at], &self.requests[key]);
        let may_have_large_reply = || request.backend.read.logging == Logging::Yes || request.has_unbounded_reply();
        queue.delays_writes(self.backend.links[node].level)
            || follows_reads && queue.has_conflicting_read(&self.requests, is_ordered)
            || queue.pace.slow_start.holds(queue.handed, may_have_large_reply)
    }

    /// Gives a write its ID, and appends the request to the node's output. `after` is the write that it must not overtake.
    #[inline(always)]
    fn encode(
        &mut self,
        Next { client: client_id, at, key }: Next,
        node: NodeIndex,
        level: ReadLevel,
        after: Option<u64>,
    ) {
        let client = &mut self.clients[client_id];
        let queue = &mut client.backend.queues[at];
        if after.is_some() {
            self.requests[key].backend.is_guarded = true;
        }
        queue.hand(&mut self.requests, key, node, level);
        let id = self.requests.id(key);
        let request = &mut self.requests[key];
        request.backend.handed_at = self.backend.routing.changes();
        if request.backend.read.after_writes || request.backend.read.logging == Logging::Yes {
            request.attach_source_early(self.backend.offered);
        }
        self.backpressure.remove(&mut client.backlog, request.cost_bytes);
        let log_time = self.backend.routing.shard(queue.shard).log_time;
        let named = request.name(self.env.settings().session, &mut self.backend.write_ids, log_time, after);
        let sender = if client_id == NOBODY { sender_of_abandoned(request, client.serial) } else { client.serial };
        let head = head(id, sender, request, named, queue, &self.backend.routing, self.env.now());
        request.backend.refused = None;
        let link = self.backend.links.for_output(node);
        link.put_request(&head, &request.bytes, request.large.as_ref());
        request.backend.position = link.outbox.position();
        self.backend.routing.node_mut(node).in_flight += u32::from(!request.is_idle());
    }

    /// Backpressure: whether the queue's next request must wait for its client's replies to drain. Its deadline is paused meanwhile.
    #[cold]
    fn waits_for_window(&mut self, client_id: ClientId, at: usize, key: RequestKey) -> bool {
        let request = &self.requests[key];
        // Earlier requests may be waiting for one of these.
        let is_exempt = request.backend.holds || request.backend.kind.is_blocking();
        let client = &self.clients[client_id];
        if is_exempt
            || self.backpressure.has_output_room(client, self.env.now())
                && (matches!(request.answer, Answer::Batch(_))
                    || pacing::is_in_window(client, request.shard, &self.requests))
        {
            return false;
        }
        let client = &mut self.clients[client_id];
        let queue = &mut client.backend.queues[at];
        if queue.handed == 0 {
            queue.pace.progress = self.env.now();
            if !std::mem::replace(&mut queue.listed, true) {
                self.backend.listed.push((ClientRef { id: client_id, serial: client.serial }, queue.shard));
            }
        }
        true
    }
}
