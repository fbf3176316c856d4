//! Dispatch and retry: which replica gets a queued request, when the request waits, and when it fails.

use std::collections::HashSet;
use std::time::Duration;

use super::answer::{failure_text, original_request};
use super::queue::RequestQueue;
use super::read_order::{Intake, Logging};
use super::request::{PendingKind, SplitParts};
use super::{RaftShards, Request, delay};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::frame::{Refusal, RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::Named;
use crate::proxy::clients::{RequestKey, State};
use crate::proxy::frontend::Frontend;
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::{ClientId, NodeIndex, Outcome, ShardIndex, WaitedFor};
use crate::topology::Epoch;

/// Nodes enforce deadlines themselves. The proxy times a request out only after this grace period plus a round trip.
const ANSWER_GRACE: Duration = Duration::from_millis(250);
/// A slow read fails once this many nodes have stopped responding while they had it.
pub const NODES_LOST_MAX: u8 = 2;

impl Frontend<RaftShards> {
    /// Dispatches as many requests from a client's queue as possible.
    pub(super) fn dispatch(&mut self, client_id: ClientId, at: usize) {
        let client = &self.clients[client_id];
        if client.backend.checked_at == self.backend.routing.changes() && !client.backend.queues[at].has_misplaced() {
            return self.send_queued(client_id, at);
        }
        if let Some(at) = self.reroute(client_id, at) {
            self.send_queued(client_id, at);
        }
    }

    /// Tells the node that has this `Listen` request to drop all of that client's `Listen` requests. The response is ignored.
    pub(super) fn stop_listening_at(&mut self, listener: RequestKey) {
        let request = &self.requests[listener];
        let (node, client) = (request.backend.node, &mut self.clients[request.client]);
        let at = client.backend.queue_at(request.shard);
        let head =
            head(0, client.serial, request, None, &client.backend.queues[at], &self.backend.routing, self.env.now());
        self.backend.links.for_output(node).put_request(&head, &[], None);
    }

    /// Retries every queue that waits for a node or for a backoff to end.
    pub(super) fn retry_queues(&mut self) {
        for (listed, shard) in std::mem::take(&mut self.backend.retry_list) {
            let Some(client) = self.clients.find(listed) else { continue };
            let at = client.backend.queue_at(shard);
            client.backend.queues[at].unlist();
            self.backend.leaderless.check_later(listed);
            match client.backend.stuck_wait(at, &self.requests) {
                Some(wait) => self.recall_from(vec![wait], |_| true),
                None => self.dispatch(listed.id, at),
            }
        }
    }

    /// Handles a node's refusal: schedules a retry, or fails the request.
    pub(crate) fn receive_refusal(&mut self, node: NodeIndex, refusal: Refusal) {
        let Some(key) = self.requests.find(refusal.id).filter(|k| self.is_in_flight_to(*k, node)) else { return };
        self.end_in_flight(key);
        self.env.stats().retries(refusal.reason).add(1);
        let request = &mut self.requests[key];
        request.backend.refused = Some(refusal.reason);
        let (client_id, shard, write) = (request.client, request.shard, request.write);
        request.backend.outcome_unknown |= write && refusal.reason == RefusalReason::Unknown;
        if refusal.reason == RefusalReason::Behind {
            self.backend.slow_followers.note_behind(request, &mut self.backend.routing, self.env.now());
        }
        let mut goes_on = false;
        match refusal.reason {
            RefusalReason::NotOwner => {
                goes_on = self.learn_locations(key, &refusal);
                // This replica may not know about the move yet, but the leader does.
                self.requests[key].backend.leader_only |= !goes_on;
            }
            RefusalReason::NoSource => {
                request.attach_source();
                goes_on = true;
            }
            RefusalReason::NotLeader => self.backend.routing.merge_hint(shard, node, refusal.leader),
            RefusalReason::Behind
            | RefusalReason::ExpiryUnsettled
            | RefusalReason::Loading
            | RefusalReason::NoReplica => {
                request.backend.leader_only = true;
            }
            _ => {}
        }
        let client = &mut self.clients[client_id];
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.refuse(&mut self.requests, key);
        let request = &self.requests[key];
        let is_full = matches!(refusal.reason, RefusalReason::DiskFull | RefusalReason::TooLong)
            && !request.backend.outcome_unknown;
        if refusal.reason == RefusalReason::Backpressure {
            queue.progress().note_congestion(request.accepted_at, self.env.now());
        }
        if refusal.reason != RefusalReason::Superseded && !goes_on && !is_full {
            queue.back_off(refusal.reason, write, self.env.now());
        }
        // If the node is still the leader, it was only too slow to commit.
        let is_slow = refusal.reason == RefusalReason::Unknown && self.backend.routing.leader_node(shard) == Some(node);
        if let Some(waited_for) = if is_slow { Some(WaitedFor::BusyShard) } else { delay::of_refusal(refusal.reason) } {
            queue.note_delay(waited_for, self.requests[key].accepted_at, queue.resumes_at(self.env.now()));
        }
        // Another attempt would need as many round trips, and hold its locks for as long again.
        let is_hopeless = refusal.reason == RefusalReason::RoundTrips;
        let is_late = is_hopeless || refusal.reason.is_timeout() && !self.has_time_left(key);
        let request = &self.requests[key];
        let outcome = match refusal.reason {
            reason if request.backend.kind.is_blocking() => {
                self.note_refused_wait(key, reason).then_some(Outcome::Unknown)
            }
            reason if request.backend.outcome_unknown && (is_late || reason == RefusalReason::Forgotten) => {
                Some(Outcome::Unknown)
            }
            _ if is_late => Some(Outcome::TimedOut),
            // Reads keep working while disks are full.
            RefusalReason::DiskFull if is_full && request.backend.read.logging == Logging::Yes => {
                self.unlog(key);
                None
            }
            _ if is_full => Some(Outcome::Error),
            // Whether it can get a new write ID is decided once all requests dispatched with it have come back.
            _ => None,
        };
        if let Some(outcome) = outcome {
            self.give_up(key, outcome);
        }
        self.reopen_queue(client_id, shard);
        if write && matches!(refusal.reason, RefusalReason::Busy | RefusalReason::Backpressure) {
            self.acknowledge_replies_of(shard);
        }
    }

    /// Extends the deadlines of all queued requests.
    pub(super) fn extend_deadlines(&mut self) {
        let timeout = self.env.settings().limits.request_deadline;
        let is_soon = |request: &Request| request.deadline.remaining(self.env.now()) < timeout;
        let is_queued = |request: &Request| matches!(request.state, State::Waiting | State::Refused | State::InFlight);
        for key in self.requests.select(|request| is_soon(request) && is_queued(request)) {
            self.extend_deadline(key);
        }
    }

    /// Whether a request that timed out on its node has had its deadline extended since.
    fn has_time_left(&mut self, key: RequestKey) -> bool {
        self.extend_deadline(key);
        self.requests[key].deadline.outlasts_refusal(self.env.now())
    }

    /// Handles a node that stopped responding. A slow read may be the cause, so a read that has met two silences is not sent again.
    pub(crate) fn give_up_deadly_reads(&mut self, node: NodeIndex) {
        let sent = self.backend.links[node].outbox.sent_position();
        let suspects = self.requests.select(|f| {
            f.state == State::InFlight && f.backend.node == node && f.backend.position <= sent && f.may_take_long()
        });
        let mut deadly = Vec::new();
        for key in suspects {
            self.requests[key].backend.read.nodes_lost += 1;
            deadly
                .extend((self.requests[key].backend.read.nodes_lost == NODES_LOST_MAX).then(|| self.requests.id(key)));
        }
        for id in deadly {
            let Some(key) = self.requests.find(id) else { continue };
            let (client_id, shard) = (self.requests[key].client, self.requests[key].shard);
            self.end_in_flight(key);
            self.give_up(key, Outcome::TimedOut);
            self.reopen_queue(client_id, shard);
        }
    }

    /// Requeues a node's requests, in order, after its connection was lost. Writes are retried under the same write ID.
    pub(crate) fn recall(&mut self, node: NodeIndex) {
        let sent = self.backend.links[node].outbox.sent_position();
        self.recall_those(|f| f.backend.node == node, |f| f.backend.position <= sent);
        self.backend.routing.node_mut(node).in_flight = 0;
    }

    /// Recalls leader-only requests from nodes that lost leadership. A deposed leader may not notice for a long time: it can be partitioned
    /// from its shard and still reach this proxy.
    pub(super) fn follow_leaders(&mut self) {
        let mut deposed = Vec::new();
        for (at, shard) in self.backend.routing.shards().iter().enumerate() {
            if self.backend.leaders.len() <= at {
                self.backend.leaders.push(None);
            }
            let leader = shard.leader.and_then(|leader| shard.replica(leader)).map(|replica| replica.node);
            let before = self.backend.leaders[at];
            if leader.is_none() || before == leader {
                continue;
            }
            self.backend.leaders[at] = leader;
            deposed.extend(before.map(|before| (ShardIndex(at as u32), before)));
        }
        while let Some((shard, node)) = deposed.pop() {
            // Requests that are still in the output buffer will be sent too.
            self.recall_those(|f| f.shard == shard && f.backend.node == node && f.needs_leader(), |_| true);
        }
    }

    /// Recalls the dispatched requests that match `which`; `taken` tells which may have been executed. Those behind them in their queues
    /// are recalled too, or a later read could return older data than an earlier one (docs/internals/consistency.md: in order, R1).
    pub(super) fn recall_those(&mut self, which: impl Fn(&Request) -> bool, taken: impl Fn(&Request) -> bool) {
        self.recall_from(self.requests.select(|f| f.state == State::InFlight && which(f)), taken);
    }

    pub(super) fn recall_from(&mut self, firsts: Vec<RequestKey>, taken: impl Fn(&Request) -> bool) {
        let mut queues: Vec<(ClientId, ShardIndex)> = Vec::new();
        let (mut recalled, mut known) = (Vec::new(), HashSet::new());
        for first in firsts {
            let mut next = Some(first);
            while let Some(key) = next.filter(|key| self.requests[*key].state != State::Waiting) {
                // Everything behind a visited request has been visited too.
                if !known.insert(key.0) {
                    break;
                }
                next = self.requests[key].backend.next_in_queue.some();
                recalled.push(key);
            }
        }
        for key in recalled {
            // It has already come back.
            if self.requests[key].state != State::InFlight {
                continue;
            }
            self.end_in_flight(key);
            self.requests.change_id(key);
            let request = &mut self.requests[key];
            let (client_id, shard) = (request.client, request.shard);
            request.backend.outcome_unknown |= request.write && taken(request);
            let client = &mut self.clients[client_id];
            let at = client.backend.queue_at(shard);
            client.backend.queues[at].refuse(&mut self.requests, key);
            let request = &self.requests[key];
            let is_up = self.backend.routing.node(request.backend.node).up;
            let waited_for = if is_up { WaitedFor::Leader } else { WaitedFor::SilentNode };
            client.backend.queues[at].note_delay(waited_for, request.accepted_at, self.env.now());
            queues.push((client_id, shard));
        }
        queues.sort_unstable();
        queues.dedup();
        queues.into_iter().for_each(|(client_id, shard)| self.reopen_queue(client_id, shard));
    }

    /// Reopens a closed queue once all its dispatched requests have come back, and dispatches the unanswered ones again.
    pub(super) fn reopen_queue(&mut self, client_id: ClientId, shard: ShardIndex) {
        self.reassign_forgotten(client_id, shard);
        // One of the replies may have closed the client.
        let Some(client) = self.clients.get_mut(client_id) else { return };
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.end_round();
        if queue.may_reopen() {
            client.backend.generation += 1;
            let mut bytes = 0;
            let mut next = queue.first();
            while let Some(key) = next.filter(|k| self.requests[*k].state == State::Refused) {
                bytes += self.requests[key].cost_bytes;
                next = self.requests[key].backend.next_in_queue.some();
            }
            let refused = queue.reopen(&mut self.requests, client.backend.generation);
            self.backpressure.add(&mut client.backlog, refused, bytes);
        } else if client.backend.stuck_wait(at, &self.requests).is_some() {
            // It is recalled at the next retry, unless its own refusal arrives first.
            self.retry_later(client_id, at);
        }
        self.dispatch(client_id, at);
    }

    /// Gives a new write ID to writes that were never executed, but whose ID the shard refused as too old. If a later write of the client
    /// may have been executed, a retry would reorder the two (docs/internals/consistency.md: in order, R1), so the write fails as not
    /// executed instead.
    fn reassign_forgotten(&mut self, client_id: ClientId, shard: ShardIndex) {
        let Some(client) = self.clients.get_mut(client_id) else { return };
        let at = client.backend.queue_at(shard);
        let queue = &client.backend.queues[at];
        if !queue.may_reopen() {
            return;
        }
        let (mut forgotten, mut given_up, mut next) = (Vec::new(), Vec::new(), queue.first());
        while let Some(key) = next.filter(|key| self.requests[*key].state == State::Refused) {
            let request = &self.requests[key];
            next = request.backend.next_in_queue.some();
            if request.backend.outcome_unknown && request.write {
                given_up.append(&mut forgotten);
            } else if request.backend.refused == Some(RefusalReason::Forgotten) && !request.backend.kind.is_blocking() {
                forgotten.push(key);
            }
        }
        forgotten.into_iter().for_each(|key| self.release_write_id(key));
        let given_up: Vec<u64> = given_up.into_iter().map(|key| self.requests.id(key)).collect();
        for id in given_up {
            // Any reply may close the client.
            if let Some(key) = self.requests.find(id) {
                self.give_up(key, Outcome::TimedOut);
            }
        }
    }

    /// Removes a request from its queue and answers it with an error.
    pub(super) fn give_up(&mut self, key: RequestKey, outcome: Outcome) {
        let request = &self.requests[key];
        let has_leader = self.backend.routing.leader_node(request.shard).is_some();
        let client = &self.clients[request.client];
        let cause = delay::cause_of_failure(request, &client.backend, &self.backend.routing, self.env.now());
        let text = failure_text(outcome, request, has_leader, cause);
        self.backend.shard_stats[request.shard.at()].failed.add(1);
        self.note_if_slow(key, 0, original_request);
        self.leave_queue(key);
        let reply = self.reply_of_failed_read_wait(key).unwrap_or_else(|| format!("-{text}\r\n").into());
        self.count_answer(key, outcome);
        self.backend.large_replies.note_abandoned(&self.requests[key]);
        self.release_write_id(key);
        self.finish_with(key, reply);
    }

    /// Releases the write ID of a write that will not be retried under it.
    pub(super) fn release_write_id(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        let kind = request.backend.kind;
        let Some(identity) = request.backend.identity.take_if(|_| !kind.is_blocking()) else { return };
        if !matches!(kind, PendingKind::Split(SplitParts { is_resplit: true, .. })) {
            return self.backend.write_ids.give_back(identity.id.sequence, kind.names());
        }
        for ordinal in request.renumber() {
            self.backend.write_ids.give_back(identity.id.sequence + u64::from(ordinal), 1);
        }
    }

    /// Removes a request from its queue, in any state.
    pub(super) fn leave_queue(&mut self, key: RequestKey) {
        let request = &self.requests[key];
        let (client_id, shard, state, cost) = (request.client, request.shard, request.state, request.cost_bytes);
        let client = &mut self.clients[client_id];
        if state == State::Waiting {
            self.backpressure.remove(&mut client.backlog, cost);
        }
        let at = client.backend.queue_at(shard);
        client.backend.queues[at].remove(&mut self.requests, key);
    }

    pub(super) fn expire_requests(&mut self) {
        let (now, grace) = (self.env.now(), ANSWER_GRACE + self.backend.links.round_trip());
        let overdue = self.requests.select(|f| match f.state {
            State::Waiting | State::Refused => f.deadline.has_passed(now),
            State::InFlight => f.deadline.with_grace(grace).has_passed(now),
            State::Free | State::Scattered | State::Answered | State::Ready => false,
        });
        let overdue: Vec<u64> = overdue.into_iter().map(|key| self.requests.id(key)).collect();
        for id in overdue {
            // A cancel request is freed together with its wait, and both expire at the same time.
            let is_lost = |key: &RequestKey| !self.is_coming(*key) && !self.waits_for_slow_read(*key);
            let Some(key) = self.requests.find(id).filter(is_lost) else { continue };
            let request = &self.requests[key];
            // Failing an earlier request reopens its queue, which may split this one. Its parts then expire on their own.
            if request.state == State::Scattered {
                continue;
            }
            let (client_id, shard) = (request.client, request.shard);
            let in_flight = request.state == State::InFlight;
            // A dispatched request that is still in the output buffer will be sent too.
            let mut taken = in_flight
                || request.backend.outcome_unknown
                || request.backend.kind.is_blocking() && request.backend.attempts > 0;
            if planted::is(Bug::UnknownCalledNotSent) {
                taken = false;
            }
            let outcome = if taken && request.write { Outcome::Unknown } else { Outcome::TimedOut };
            if in_flight {
                self.end_in_flight(key);
            }
            let gone = self.given_up_wait(key);
            self.give_up(key, outcome);
            self.reopen_queue(client_id, shard);
            gone.into_iter().for_each(|gone| self.tell_gone(gone));
        }
    }

    /// Whether the reply to an overdue request is on its way, or may be queued behind other replies that are.
    fn is_coming(&self, key: RequestKey) -> bool {
        let request = &self.requests[key];
        if request.state != State::InFlight {
            return false;
        }
        let (link, due) = (&self.backend.links[request.backend.node], request.deadline.with_grace(ANSWER_GRACE));
        let is_arriving = |(id, bytes)| {
            id == self.requests.id(key) && !due.with_grace(deadlines::for_bytes(bytes)).has_passed(self.env.now())
        };
        link.flow.may_bring(due, self.env.now()) || link.reader.arriving_reply().is_some_and(is_arriving)
    }

    pub(super) fn is_in_flight_to(&self, key: RequestKey, node: NodeIndex) -> bool {
        let request = &self.requests[key];
        request.state == State::InFlight && request.backend.node == node
    }

    /// Updates the node's in-flight count when a dispatched request comes back.
    pub(super) fn end_in_flight(&mut self, key: RequestKey) {
        let request = &self.requests[key];
        if !request.is_idle() {
            self.backend.routing.note_back(request.shard, request.backend.node);
        }
    }

    /// All requests that a client has sent so far are parsed, or have to wait.
    #[inline]
    pub(super) fn end_intake(&mut self, client_id: ClientId) {
        let client = &mut self.clients[client_id];
        self.backend.leaderless.check_later(client.reference(client_id));
        if std::mem::replace(&mut client.backend.intake, Intake::Idle) == Intake::ReadWaits {
            self.dispatch_all(client_id);
        }
    }

    #[inline(never)]
    fn dispatch_all(&mut self, client_id: ClientId) {
        // Queues may be added meanwhile.
        let mut at = 0;
        while let Some(queue) = self.clients.get(client_id).and_then(|it| it.backend.queues.get(at)) {
            if queue.waiting().is_some() {
                self.dispatch(client_id, at);
            }
            at += 1;
        }
    }

    /// Makes a logged read a plain one again. It is not at a node, and is answered or was not executed.
    pub(super) fn unlog(&mut self, key: RequestKey) {
        if self.requests[key].backend.read.logging == Logging::Yes {
            self.release_write_id(key);
            let request = &mut self.requests[key];
            (request.write, request.backend.read.logging, request.backend.outcome_unknown) =
                (false, Logging::No, false);
        }
    }

    /// Whether the client has no unanswered requests for other shards.
    pub(super) fn uses_only_queue(&mut self, client_id: ClientId, shard: ShardIndex) -> bool {
        !self.has_misplaced(client_id)
            && self.clients[client_id]
                .backend
                .queues
                .iter()
                .all(|queue| queue.shard() == shard || queue.first().is_none())
    }
}

/// Out of line, it would copy the write ID several times.
#[inline(always)]
pub(super) fn head(
    id: u64,
    client: u64,
    request: &Request,
    named: Option<Named>,
    queue: &RequestQueue,
    routing: &RoutingTable,
    now: Moment,
) -> RequestHead {
    RequestHead {
        id,
        shard: routing.shard(queue.shard()).id,
        client,
        generation: queue.generation(),
        resp3: request.resp3,
        selection: request.selection,
        level: request.sent_level(),
        slot: request.slot,
        epoch: request.slot.map_or(Epoch(0), |s| routing.epoch(s)),
        remaining_ms: u32::try_from(request.deadline.remaining(now).as_millis()).unwrap_or(u32::MAX),
        floor: queue.floor(),
        kind: request.kind(named),
    }
}
