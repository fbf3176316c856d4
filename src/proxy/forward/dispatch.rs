//! Dispatch and retry: which replica gets a queued request, when the request waits, and when it fails.

use std::collections::HashSet;
use std::time::Duration;

use super::answer::{failure_text, original_request};
use super::blocked::reply_of_failed_read_wait;
use super::queue::RequestQueue;
use super::read_order::{Intake, Logging};
use super::request::{PendingKind, SplitParts};
use super::{Core, RaftShards, Request, delay, rounds};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::frame::{Refusal, RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::Named;
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::leaders::{LostLink, RoutingTable};
use crate::proxy::process::{ClientId, NodeIndex, Outcome, ShardIndex, WaitedFor};
use crate::topology::Epoch;

/// Nodes enforce deadlines themselves. The proxy times a request out only after this grace period plus a round trip.
const ANSWER_GRACE: Duration = Duration::from_millis(250);
/// A slow read fails once this many nodes have stopped responding while they had it.
pub const NODES_LOST_MAX: u8 = 2;

impl RaftShards {
    /// Dispatches as many requests from a client's queue as possible.
    #[inline]
    pub(super) fn dispatch(&mut self, core: &mut Core, client_id: ClientId, at: usize) {
        let client = &core.clients[client_id];
        if client.backend.checked_at == self.nodes.routing.changes() && !client.backend.queues[at].has_misplaced() {
            return self.send_queued(core, client_id, at);
        }
        if let Some(at) = self.reroute(core, client_id, at) {
            self.send_queued(core, client_id, at);
        }
    }

    /// Tells the node that has this `Listen` request to drop all of that client's `Listen` requests. The response is ignored.
    pub(super) fn stop_listening_at(&mut self, core: &mut Core, listener: RequestKey) {
        let request = &core.requests[listener];
        let (node, client) = (request.backend.node, &mut core.clients[request.client]);
        let at = client.backend.queue_at(request.shard);
        let head =
            head(0, client.serial, request, None, &client.backend.queues[at], &self.nodes.routing, core.env.now());
        self.nodes.links.for_output(node).put_request(&head, &[], None);
    }

    /// Retries every queue that waits for a node or for a backoff to end.
    pub(super) fn retry_queues(&mut self, core: &mut Core) {
        for (listed, shard) in std::mem::take(&mut self.retry_list) {
            let Some(client) = core.clients.find(listed) else { continue };
            let at = client.backend.queue_at(shard);
            client.backend.queues[at].unlist();
            self.leaderless.check_later(listed);
            match client.backend.stuck_wait(at, &core.requests) {
                Some(wait) => self.recall_from(core, vec![wait], |_| true),
                None => self.dispatch(core, listed.id, at),
            }
        }
    }

    /// Handles a node's refusal: schedules a retry, or fails the request.
    pub fn receive_refusal(&mut self, core: &mut Core, node: NodeIndex, refusal: Refusal) {
        let Some(key) = core.requests.find(refusal.id).filter(|k| is_in_flight_to(core, *k, node)) else {
            return rounds::receive_refusal(self, core, node, &refusal);
        };
        self.end_in_flight(core, key);
        core.env.stats().retries(refusal.reason).add(1);
        let request = &mut core.requests[key];
        request.backend.refused = Some(refusal.reason);
        let (client_id, shard, write) = (request.client, request.shard, request.write);
        request.backend.outcome_unknown |= write && refusal.reason == RefusalReason::Unknown;
        if refusal.reason == RefusalReason::Behind {
            self.slow_followers.note_behind(request, &mut self.nodes.routing, core.env.now());
        }
        let mut goes_on = false;
        match refusal.reason {
            RefusalReason::NotOwner => {
                goes_on = self.learn_locations(core, key, &refusal);
                // This replica may not know about the move yet, but the leader does.
                core.requests[key].backend.leader_only |= !goes_on;
            }
            RefusalReason::NoSource => {
                request.attach_source();
                goes_on = true;
            }
            RefusalReason::NotLeader => self.nodes.routing.merge_hint(shard, node, refusal.leader),
            RefusalReason::Behind
            | RefusalReason::ExpiryUnsettled
            | RefusalReason::Loading
            | RefusalReason::NoReplica => {
                request.backend.leader_only = true;
            }
            _ => {}
        }
        let client = &mut core.clients[client_id];
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.refuse(&mut core.requests, key);
        let request = &core.requests[key];
        let is_full = matches!(refusal.reason, RefusalReason::DiskFull | RefusalReason::TooLong)
            && !request.backend.outcome_unknown;
        if refusal.reason == RefusalReason::Backpressure {
            queue.progress().note_congestion(request.accepted_at, core.env.now());
        }
        if refusal.reason != RefusalReason::Superseded && !goes_on && !is_full {
            queue.back_off(refusal.reason, write, core.env.now());
        }
        // If the node is still the leader, it was only too slow to commit.
        let is_slow = refusal.reason == RefusalReason::Unknown && self.nodes.routing.leader_node(shard) == Some(node);
        if let Some(waited_for) = if is_slow { Some(WaitedFor::BusyShard) } else { delay::of_refusal(refusal.reason) } {
            queue.note_delay(waited_for, core.requests[key].accepted_at, queue.resumes_at(core.env.now()));
        }
        // Another attempt would need as many round trips, and hold its locks for as long again.
        let is_hopeless = refusal.reason == RefusalReason::RoundTrips;
        let is_late = is_hopeless || refusal.reason.is_timeout() && !self.has_time_left(core, key);
        let request = &core.requests[key];
        let outcome = match refusal.reason {
            reason if request.backend.kind.is_blocking() => {
                self.note_refused_wait(core, key, reason).then_some(Outcome::Unknown)
            }
            reason if request.backend.outcome_unknown && (is_late || reason == RefusalReason::Forgotten) => {
                Some(Outcome::Unknown)
            }
            _ if is_late => Some(Outcome::TimedOut),
            // Reads keep working while disks are full.
            RefusalReason::DiskFull if is_full && request.backend.read.logging == Logging::Yes => {
                self.unlog(core, key);
                None
            }
            _ if is_full => Some(Outcome::Error),
            // Whether it can get a new write ID is decided once all requests dispatched with it have come back.
            _ => None,
        };
        if let Some(outcome) = outcome {
            self.give_up(core, key, outcome);
        }
        self.reopen_queue(core, client_id, shard);
        if write && matches!(refusal.reason, RefusalReason::Busy | RefusalReason::Backpressure) {
            self.acknowledge_replies_of(core, shard);
        }
    }

    /// Extends the deadlines of all queued requests.
    pub(super) fn extend_deadlines(&mut self, core: &mut Core) {
        let timeout = core.env.settings().limits.request_deadline;
        let is_soon = |request: &Request| request.deadline.remaining(core.env.now()) < timeout;
        let is_queued = |request: &Request| matches!(request.state, State::Waiting | State::Refused | State::InFlight);
        for key in core.requests.select(|request| is_soon(request) && is_queued(request)) {
            self.extend_deadline(core, key);
        }
    }

    /// Whether a request that timed out on its node has had its deadline extended since.
    fn has_time_left(&mut self, core: &mut Core, key: RequestKey) -> bool {
        self.extend_deadline(core, key);
        core.requests[key].deadline.outlasts_refusal(core.env.now())
    }

    /// Handles a node that stopped responding. A slow read may be the cause, so a read that has met two silences is not sent again.
    fn give_up_deadly_reads(&mut self, core: &mut Core, node: NodeIndex, sent: u64) {
        let suspects = core.requests.select(|f| {
            f.state == State::InFlight && f.backend.node == node && f.backend.position <= sent && f.may_take_long()
        });
        let mut deadly = Vec::new();
        for key in suspects {
            core.requests[key].backend.read.nodes_lost += 1;
            deadly
                .extend((core.requests[key].backend.read.nodes_lost == NODES_LOST_MAX).then(|| core.requests.id(key)));
        }
        for id in deadly {
            let Some(key) = core.requests.find(id) else { continue };
            let (client_id, shard) = (core.requests[key].client, core.requests[key].shard);
            self.end_in_flight(core, key);
            self.give_up(core, key, Outcome::TimedOut);
            self.reopen_queue(core, client_id, shard);
        }
    }

    /// Requeues a node's requests, in order, after its connection was lost. Writes are retried under the same write ID.
    pub(super) fn recall(&mut self, core: &mut Core, LostLink { node, sent, was_silent }: LostLink) {
        if was_silent {
            self.give_up_deadly_reads(core, node, sent);
        }
        self.rounds.note_lost(node);
        self.recall_those(core, |f| f.backend.node == node, |f| f.backend.position <= sent);
        self.nodes.routing.node_mut(node).in_flight = 0;
        self.review_arriving_reply(core, node);
    }

    /// Recalls leader-only requests from nodes that lost leadership. A deposed leader may not notice for a long time: it can be partitioned
    /// from its shard and still reach this proxy.
    pub(super) fn follow_leaders(&mut self, core: &mut Core) {
        let mut deposed = Vec::new();
        for (at, shard) in self.nodes.routing.shards().iter().enumerate() {
            if self.leaders.len() <= at {
                self.leaders.push(None);
            }
            let leader = shard.leader.and_then(|leader| shard.replica(leader)).map(|replica| replica.node);
            let before = self.leaders[at];
            if leader.is_none() || before == leader {
                continue;
            }
            self.leaders[at] = leader;
            deposed.extend(before.map(|before| (ShardIndex(at as u32), before)));
        }
        while let Some((shard, node)) = deposed.pop() {
            // Requests that are still in the output buffer will be sent too.
            self.recall_those(core, |f| f.shard == shard && f.backend.node == node && f.needs_leader(), |_| true);
        }
    }

    /// Recalls the dispatched requests that match `which`; `taken` tells which may have been executed. Those behind them in their queues
    /// are recalled too, or a later read could return older data than an earlier one (docs/internals/consistency.md: in order, R1).
    pub(super) fn recall_those(
        &mut self,
        core: &mut Core,
        which: impl Fn(&Request) -> bool,
        taken: impl Fn(&Request) -> bool,
    ) {
        self.recall_from(core, core.requests.select(|f| f.state == State::InFlight && which(f)), taken);
    }

    pub(super) fn recall_from(&mut self, core: &mut Core, firsts: Vec<RequestKey>, taken: impl Fn(&Request) -> bool) {
        let mut queues: Vec<(ClientId, ShardIndex)> = Vec::new();
        let (mut recalled, mut known) = (Vec::new(), HashSet::new());
        for first in firsts {
            let mut next = Some(first);
            while let Some(key) = next.filter(|key| core.requests[*key].state != State::Waiting) {
                // Everything behind a visited request has been visited too.
                if !known.insert(key.0) {
                    break;
                }
                next = core.requests[key].backend.next_in_queue.some();
                recalled.push(key);
            }
        }
        for key in recalled {
            // It has already come back.
            if core.requests[key].state != State::InFlight {
                continue;
            }
            self.end_in_flight(core, key);
            core.requests.change_id(key);
            let request = &mut core.requests[key];
            let (client_id, shard) = (request.client, request.shard);
            request.backend.outcome_unknown |= request.write && taken(request);
            let client = &mut core.clients[client_id];
            let at = client.backend.queue_at(shard);
            client.backend.queues[at].refuse(&mut core.requests, key);
            let request = &core.requests[key];
            let is_up = self.nodes.routing.node(request.backend.node).up;
            let waited_for = if is_up { WaitedFor::Leader } else { WaitedFor::SilentNode };
            client.backend.queues[at].note_delay(waited_for, request.accepted_at, core.env.now());
            queues.push((client_id, shard));
        }
        queues.sort_unstable();
        queues.dedup();
        queues.into_iter().for_each(|(client_id, shard)| self.reopen_queue(core, client_id, shard));
    }

    /// Reopens a closed queue once all its dispatched requests have come back, and dispatches the unanswered ones again.
    pub fn reopen_queue(&mut self, core: &mut Core, client_id: ClientId, shard: ShardIndex) {
        self.reassign_forgotten(core, client_id, shard);
        // One of the replies may have closed the client.
        let Some(client) = core.clients.get_mut(client_id) else { return };
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.end_round();
        if queue.may_reopen() {
            client.backend.generation += 1;
            let mut bytes = 0;
            let mut next = queue.first();
            while let Some(key) = next.filter(|k| core.requests[*k].state == State::Refused) {
                bytes += core.requests[key].cost_bytes;
                next = core.requests[key].backend.next_in_queue.some();
            }
            let refused = queue.reopen(&mut core.requests, client.backend.generation);
            core.backpressure.add(&mut client.backlog, refused, bytes);
        } else if client.backend.stuck_wait(at, &core.requests).is_some() {
            // It is recalled at the next retry, unless its own refusal arrives first.
            self.retry_later(core, client_id, at);
        }
        self.dispatch(core, client_id, at);
    }

    /// Gives a new write ID to writes that were never executed, but whose ID the shard refused as too old. If a later write of the client
    /// may have been executed, a retry would reorder the two (docs/internals/consistency.md: in order, R1), so the write fails as not
    /// executed instead.
    fn reassign_forgotten(&mut self, core: &mut Core, client_id: ClientId, shard: ShardIndex) {
        let Some(client) = core.clients.get_mut(client_id) else { return };
        let at = client.backend.queue_at(shard);
        let queue = &client.backend.queues[at];
        if !queue.may_reopen() {
            return;
        }
        let (mut forgotten, mut given_up, mut next) = (Vec::new(), Vec::new(), queue.first());
        while let Some(key) = next.filter(|key| core.requests[*key].state == State::Refused) {
            let request = &core.requests[key];
            next = request.backend.next_in_queue.some();
            if request.backend.outcome_unknown && request.write {
                given_up.append(&mut forgotten);
            } else if request.backend.refused == Some(RefusalReason::Forgotten) && !request.backend.kind.is_blocking() {
                forgotten.push(key);
            }
        }
        forgotten.into_iter().for_each(|key| self.release_write_id(core, key));
        let given_up: Vec<u64> = given_up.into_iter().map(|key| core.requests.id(key)).collect();
        for id in given_up {
            // Any reply may close the client.
            if let Some(key) = core.requests.find(id) {
                self.give_up(core, key, Outcome::TimedOut);
            }
        }
    }

    /// Removes a request from its queue and answers it with an error.
    pub(super) fn give_up(&mut self, core: &mut Core, key: RequestKey, outcome: Outcome) {
        let request = &core.requests[key];
        let has_leader = self.nodes.routing.leader_node(request.shard).is_some();
        let client = &core.clients[request.client];
        let cause = delay::cause_of_failure(request, &client.backend, &self.nodes.routing, core.env.now());
        let text = failure_text(outcome, request, has_leader, cause);
        self.nodes.stats_of(request.shard).failed.add(1);
        core.note_if_slow(self, key, 0, original_request);
        leave_queue(core, key);
        let reply = reply_of_failed_read_wait(core, key).unwrap_or_else(|| format!("-{text}\r\n").into());
        self.count_answer(core, key, outcome);
        self.large_replies.note_abandoned(&core.requests[key]);
        self.release_write_id(core, key);
        self.finish_with(core, key, reply);
    }

    /// Releases the write ID of a write that will not be retried under it.
    pub(super) fn release_write_id(&mut self, core: &mut Core, key: RequestKey) {
        let request = &mut core.requests[key];
        let kind = request.backend.kind;
        let Some(identity) = request.backend.identity.take_if(|_| !kind.is_blocking()) else { return };
        if !matches!(kind, PendingKind::Split(SplitParts { is_resplit: true, .. })) {
            return self.write_ids.give_back(identity.id.sequence, kind.names());
        }
        for ordinal in request.renumber() {
            self.write_ids.give_back(identity.id.sequence + u64::from(ordinal), 1);
        }
    }

    pub(super) fn expire_requests(&mut self, core: &mut Core) {
        let (now, grace) = (core.env.now(), ANSWER_GRACE + self.nodes.links.round_trip());
        let overdue = core.requests.select(|f| match f.state {
            State::Waiting | State::Refused => f.deadline.has_passed(now),
            State::InFlight => f.deadline.with_grace(grace).has_passed(now),
            State::Free | State::Scattered | State::Answered | State::Ready => false,
        });
        let overdue: Vec<u64> = overdue.into_iter().map(|key| core.requests.id(key)).collect();
        for id in overdue {
            // A cancel request is freed together with its wait, and both expire at the same time.
            let is_lost = |key: &RequestKey| !self.is_coming(core, *key) && !self.waits_for_slow_read(core, *key);
            let Some(key) = core.requests.find(id).filter(is_lost) else { continue };
            let request = &core.requests[key];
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
                self.end_in_flight(core, key);
            }
            let gone = self.given_up_wait(core, key);
            self.give_up(core, key, outcome);
            self.reopen_queue(core, client_id, shard);
            gone.into_iter().for_each(|gone| self.tell_gone(core, gone));
        }
    }

    /// Whether the reply to an overdue request is on its way, or may be queued behind other replies that are.
    /// A heartbeat response queues behind all earlier replies, so it shows when the connection has caught up.
    fn is_coming(&self, core: &Core, key: RequestKey) -> bool {
        let request = &core.requests[key];
        if request.state != State::InFlight {
            return false;
        }
        let (link, due) = (&self.nodes.links[request.backend.node], request.deadline.with_grace(ANSWER_GRACE));
        let is_arriving = |(id, bytes)| {
            id == core.requests.id(key) && !due.with_grace(deadlines::for_bytes(bytes)).has_passed(core.env.now())
        };
        link.flow.may_bring(due, core.env.now()) || link.reader.arriving_reply().is_some_and(is_arriving)
    }

    /// Updates the node's in-flight count when a dispatched request comes back.
    #[inline]
    pub(super) fn end_in_flight(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        if !request.is_idle() {
            self.nodes.routing.note_back(request.shard, request.backend.node);
        }
    }

    /// All requests that a client has sent so far are parsed, or have to wait.
    #[inline]
    pub(super) fn finish_intake(&mut self, core: &mut Core, client_id: ClientId) {
        let client = &mut core.clients[client_id];
        self.leaderless.check_later(client.reference(client_id));
        if std::mem::replace(&mut client.backend.intake, Intake::Idle) == Intake::ReadWaits {
            self.dispatch_all(core, client_id);
        }
    }

    #[inline(never)]
    fn dispatch_all(&mut self, core: &mut Core, client_id: ClientId) {
        // Queues may be added meanwhile.
        let mut at = 0;
        while let Some(queue) = core.clients.get(client_id).and_then(|it| it.backend.queues.get(at)) {
            if queue.waiting().is_some() {
                self.dispatch(core, client_id, at);
            }
            at += 1;
        }
    }

    /// Makes a logged read a plain one again. It is not at a node, and is answered or was not executed.
    pub(super) fn unlog(&mut self, core: &mut Core, key: RequestKey) {
        if core.requests[key].backend.read.logging == Logging::Yes {
            self.release_write_id(core, key);
            let request = &mut core.requests[key];
            (request.write, request.backend.read.logging, request.backend.outcome_unknown) =
                (false, Logging::No, false);
        }
    }

    /// Appends a request to its queue, and dispatches it if possible.
    #[inline(always)]
    pub(super) fn enter_queue(&mut self, core: &mut Core, request_key: RequestKey) {
        let client_id = core.requests[request_key].client;
        if self.may_be_misplaced(core, client_id)
            && let Some(slot) = core.requests[request_key].slot
            && let Some(shard) = self.queue_of_slot(core, client_id, slot)
        {
            core.requests[request_key].shard = shard;
        }
        let request = &mut core.requests[request_key];
        if matches!(request.answer, Answer::Part(_)) {
            request.cost_bytes = request.body().len();
        }
        let (shard, cost_bytes) = (request.shard, request.cost_bytes);
        let client = &mut core.clients[client_id];
        core.backpressure.add(&mut client.backlog, 1, cost_bytes);
        let at = client.backend.queue_at(shard);
        client.backend.queues[at].append(&mut core.requests, request_key);
        self.dispatch(core, client_id, at);
    }

    /// Removes an abandoned request from its queue.
    pub(super) fn withdraw_request(&mut self, core: &mut Core, key: RequestKey) {
        let abandoned = self.given_up_wait(core, key);
        self.wait_ends.abandoned.extend(abandoned);
        match core.requests[key].state {
            State::InFlight => {
                self.end_in_flight(core, key);
                leave_queue(core, key);
            }
            State::Waiting | State::Refused => leave_queue(core, key),
            State::Scattered | State::Answered | State::Ready | State::Free => {}
        }
        self.large_replies.note_abandoned(&core.requests[key]);
        // It will not be retried, whatever its outcome.
        self.release_write_id(core, key);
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
        floor: match request.since() {
            Some(_) if planted::is(Bug::IndexLearnedLate) => routing.applied(queue.shard()),
            since => since.unwrap_or_else(|| queue.floor()),
        },
        kind: request.kind(named),
    }
}

/// Removes a request from its queue, in any state.
pub(super) fn leave_queue(core: &mut Core, key: RequestKey) {
    let request = &core.requests[key];
    let (client_id, shard, state, cost) = (request.client, request.shard, request.state, request.cost_bytes);
    let client = &mut core.clients[client_id];
    if state == State::Waiting {
        core.backpressure.remove(&mut client.backlog, cost);
    }
    let at = client.backend.queue_at(shard);
    client.backend.queues[at].remove(&mut core.requests, key);
}

pub(super) fn is_in_flight_to(core: &Core, key: RequestKey, node: NodeIndex) -> bool {
    let request = &core.requests[key];
    request.state == State::InFlight && request.backend.node == node
}
