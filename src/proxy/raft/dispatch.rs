//! From a queue to a node: which replica a request is handed to, when it waits, when it is given up.

use std::collections::HashSet;
use std::time::Duration;

use super::answer::{as_it_came, failure_text};
use super::blocked::sender_of_abandoned;
use super::queue::RequestQueue;
use super::read_order::{Intake, Logging};
use super::request::{PendingKind, SplitParts};
use super::{RaftShards, Request, delay};
use crate::cluster_view::routing::{NodeIndex, RoutingTable, ShardIndex};
use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::stats::load::slow::WaitedFor;
use crate::frontend::stats::metrics::Outcome;
use crate::frontend::{Frontend, NOBODY};
use crate::keyspace::Random;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::deadlines;
use crate::protocol::internal::frame::{ReadLevel, Refusal, RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::Named;
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::{Epoch, LogTime};

/// A node answers by the deadline itself; past this much more, and a round trip, the proxy answers in its place.
const ANSWER_GRACE: Duration = Duration::from_millis(250);
/// So many nodes may be lost with a read that takes long.
pub const NODES_LOST_MAX: u8 = 2;
/// The first pause after a refusal that a new target does not cure; doubled by each further one.
pub const REFUSAL_PAUSE_MIN: Duration = Duration::from_millis(1);
/// The longest pause between two tries.
const REFUSAL_PAUSE_MAX: Duration = Duration::from_millis(32);

impl Frontend<RaftShards> {
    /// Hands over what can be handed over of a client's queue.
    pub(super) fn dispatch(&mut self, client_key: u32, at: usize) {
        let client = &self.clients[client_key as usize];
        if client.backend.settled_at == self.backend.routing.changes() && !client.backend.queues[at].has_misplaced {
            return self.hand_over(client_key, at);
        }
        if let Some(at) = self.sort_out(client_key, at) {
            self.hand_over(client_key, at);
        }
    }

    fn hand_over(&mut self, client_key: u32, at: usize) {
        let mut client = &mut self.clients[client_key as usize];
        let mut queue = &mut client.backend.queues[at];
        while let Some(key) = queue.waiting().filter(|_| !queue.closed) {
            if client.backend.held > 0 && !self.requests[key].backend.holds {
                return;
            }
            if client.window.is_overfull() {
                if self.waits_for_window(client_key, at, key) {
                    return;
                }
                client = &mut self.clients[client_key as usize];
                queue = &mut client.backend.queues[at];
            }
            let mut request = &self.requests[key];
            if !request.write && queue.follows_writes() && request.backend.read.logging == Logging::Undecided {
                if client.backend.intake != Intake::Idle {
                    client.backend.intake = Intake::ReadWaits;
                    return;
                }
                let logged = queue.decide_logging(&mut self.requests, client.window.depth());
                self.stats.logged_reads.add(logged);
                request = &self.requests[key];
            }
            let level = level_of(&self.backend.routing, queue, request);
            let target = if queue.not_before > self.now {
                None
            } else {
                target(&self.backend.routing, queue, request, level, &mut self.backend.rng)
            };
            let has_room =
                |n: &NodeIndex| self.backend.links[n.at()].outbox.waiting_bytes() < self.settings.limits.link_bytes_max;
            let Some(node) = target.filter(has_room) else {
                // A pause belongs to the refusal before it.
                if queue.not_before <= self.now {
                    let waited_for = if target.is_some() { WaitedFor::FullLink } else { WaitedFor::Leader };
                    queue.note_delay(waited_for, request.born, self.now);
                }
                if target.is_some_and(|node| self.backend.links[node.at()].flow.is_sending(self.now)) {
                    queue.pace.note_congestion(request.born, self.now);
                }
                if queue.handed == 0 && !queue.listed {
                    queue.listed = true;
                    self.backend.listed.push((client_key, client.id, queue.shard));
                }
                return;
            };
            if queue.handed > 0 && node != queue.node {
                return;
            }
            if request.write
                && (queue.delays_writes(self.backend.links[node.at()].level)
                    || queue.has_conflicting_read(&self.requests)
                    || queue.pace.slow_start.holds(queue.handed, || {
                        request.backend.read.logging == Logging::Yes || request.has_unbounded_reply()
                    }))
            {
                return;
            }
            queue.hand(&mut self.requests, key, node, level);
            self.requests[key].backend.handed_at = self.backend.routing.changes();
            client.waiting -= 1;
            self.waiting -= 1;
            self.waiting_bytes -= self.requests[key].cost_bytes;
            let log_time = self.backend.routing.shard(queue.shard).log_time;
            let id = self.requests.id(key);
            let request = &mut self.requests[key];
            let named = request.name(self.settings.session, &mut self.backend.names, log_time);
            let sender = if client_key == NOBODY { sender_of_abandoned(request, client.id) } else { client.id };
            let head = head(id, sender, request, named, queue, &self.backend.routing, self.now);
            request.backend.refused = None;
            let link = &mut self.backend.links[node.at()];
            link.put_request(&head, &request.bytes, request.large.as_ref());
            request.backend.position = link.outbox.position();
            self.backend.routing.node_mut(node).in_flight += u32::from(!request.is_idle());
            if !link.dirty {
                link.dirty = true;
                self.backend.dirty_nodes.push(node);
            }
        }
    }

    /// Whether the next request of a queue waits for its client's replies to drain. Its deadline does not run meanwhile.
    #[cold]
    fn waits_for_window(&mut self, client_key: u32, at: usize, key: RequestKey) -> bool {
        let request = &self.requests[key];
        // Earlier requests may be waiting for one of these.
        let is_exempt = request.backend.holds || request.backend.kind.is_blocking();
        if is_exempt || !self.is_beyond_window(client_key, request.shard) {
            return false;
        }
        let client = &mut self.clients[client_key as usize];
        let queue = &mut client.backend.queues[at];
        if queue.handed == 0 {
            queue.pace.progress = self.now;
            if !std::mem::replace(&mut queue.listed, true) {
                self.backend.listed.push((client_key, client.id, queue.shard));
            }
        }
        true
    }

    /// Tells the node that has a listener that none of its client listens there any more. Nobody waits for the answer.
    pub(super) fn stop_listening_at(&mut self, listener: RequestKey) {
        let request = &self.requests[listener];
        let (node, client) = (request.backend.node, &mut self.clients[request.client as usize]);
        let at = client.backend.queue_at(request.shard);
        let head = head(0, client.id, request, None, &client.backend.queues[at], &self.backend.routing, self.now);
        self.backend.links[node.at()].put_request(&head, &[], None);
        self.mark_node(node);
    }

    /// Looks at every queue that waits for a node or a moment.
    pub(super) fn go_on_with_queues(&mut self) {
        for (client_key, id, shard) in std::mem::take(&mut self.backend.listed) {
            let Some(client) = self.clients.get_mut(client_key as usize).filter(|c| c.id == id) else { continue };
            let at = client.backend.queue_at(shard);
            client.backend.queues[at].listed = false;
            self.dispatch(client_key, at);
        }
    }

    /// A node did not execute a request.
    pub(super) fn take_refusal(&mut self, node: NodeIndex, refusal: Refusal) {
        let Some(key) = self.requests.find(refusal.id).filter(|k| self.is_handed_to(*k, node)) else { return };
        self.came_back(key);
        self.stats.retries(refusal.reason).add(1);
        let request = &mut self.requests[key];
        request.backend.refused = Some(refusal.reason);
        let (client_key, shard, write) = (request.client, request.shard, request.write);
        request.backend.maybe_taken |= write && refusal.reason == RefusalReason::Unknown;
        let mut goes_on = false;
        match refusal.reason {
            RefusalReason::NotOwner => {
                goes_on = self.learn_locations(key, &refusal);
                // One that has not heard of it yet: the leader has.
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
        let client = &mut self.clients[client_key as usize];
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.refuse(&mut self.requests, key);
        let request = &self.requests[key];
        let is_full = refusal.reason == RefusalReason::DiskFull && !request.backend.maybe_taken;
        if refusal.reason == RefusalReason::Backpressure {
            queue.pace.note_congestion(request.born, self.now);
        }
        if refusal.reason != RefusalReason::Superseded && !goes_on && !is_full {
            queue.pace.refusals += 1;
            let pause = pause_after(refusal.reason, queue.pace.refusals, write);
            queue.not_before = queue.not_before.max(self.now + pause);
        }
        // A leader that is still in office has only been too slow to commit.
        let is_slow = refusal.reason == RefusalReason::Unknown && self.backend.routing.leader_node(shard) == Some(node);
        if let Some(waited_for) = if is_slow { Some(WaitedFor::BusyShard) } else { delay::of_refusal(refusal.reason) } {
            queue.note_delay(waited_for, self.requests[key].born, queue.not_before.max(self.now));
        }
        let is_late = refusal.reason.is_timeout() && !self.has_time_left(key);
        let request = &self.requests[key];
        let outcome = match refusal.reason {
            reason if request.backend.kind.is_blocking() => {
                self.take_refused_name(key, reason).then_some(Outcome::Unknown)
            }
            reason if request.backend.maybe_taken && (is_late || reason == RefusalReason::Forgotten) => {
                Some(Outcome::Unknown)
            }
            _ if is_late => Some(Outcome::TimedOut),
            // Reads go on while disks are full.
            RefusalReason::DiskFull if is_full && request.backend.read.logging == Logging::Yes => {
                self.unlog(key);
                None
            }
            RefusalReason::DiskFull if is_full => Some(Outcome::Error),
            // Another name will do, or none: that is seen when all that was handed over with it is back.
            _ => None,
        };
        if let Some(outcome) = outcome {
            self.give_up(key, outcome);
        }
        self.reopen_queue(client_key, shard);
    }

    /// Whether a request that timed out at its node has a later deadline by now.
    fn has_time_left(&mut self, key: RequestKey) -> bool {
        self.extend_deadline(key);
        let request = &mut self.requests[key];
        std::mem::take(&mut request.backend.is_extended) && self.now < request.deadline
    }

    /// A node fell silent. A read may keep it busy: one that two nodes fell silent over is not asked of a third.
    pub(super) fn give_up_deadly_reads(&mut self, node: NodeIndex) {
        let sent = self.backend.links[node.at()].outbox.sent_position();
        let suspects = self.requests.select(|f| {
            f.state == State::Handed && f.backend.node == node && f.backend.position <= sent && f.may_take_long()
        });
        let mut deadly = Vec::new();
        for key in suspects {
            self.requests[key].backend.read.nodes_lost += 1;
            deadly
                .extend((self.requests[key].backend.read.nodes_lost == NODES_LOST_MAX).then(|| self.requests.id(key)));
        }
        for id in deadly {
            let Some(key) = self.requests.find(id) else { continue };
            let (client_key, shard) = (self.requests[key].client, self.requests[key].shard);
            self.came_back(key);
            self.give_up(key, Outcome::TimedOut);
            self.reopen_queue(client_key, shard);
        }
    }

    /// The connection to a node is gone: what it had waits again, in order. Writes are asked for again by name.
    pub(super) fn recall(&mut self, node: NodeIndex) {
        let sent = self.backend.links[node.at()].outbox.sent_position();
        self.recall_those(|f| f.backend.node == node, |f| f.backend.position <= sent);
        self.backend.routing.node_mut(node).in_flight = 0;
    }

    /// Recalls what only a leader can answer from nodes that lead no more. They may know nothing about it for long: a leader
    /// that is cut off from its shard is not cut off from us.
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
            // What has not left yet will leave.
            self.recall_those(|f| f.shard == shard && f.backend.node == node && f.needs_leader(), |_| true);
        }
    }

    /// Takes back requests that were handed over, of which some may have been taken, and with them those behind them in their
    /// queues: answered before them, a later read would show its client less than an earlier one (docs/internals/consistency.md: in order, R1).
    pub(super) fn recall_those(&mut self, which: impl Fn(&Request) -> bool, taken: impl Fn(&Request) -> bool) {
        let mut queues: Vec<(u32, ShardIndex)> = Vec::new();
        let (mut recalled, mut known) = (Vec::new(), HashSet::new());
        for first in self.requests.select(|f| f.state == State::Handed && which(f)) {
            let mut next = Some(first);
            while let Some(key) = next.filter(|key| self.requests[*key].state != State::Waiting) {
                // All behind one that is known are known.
                if !known.insert(key.0) {
                    break;
                }
                next = self.requests[key].backend.next_in_queue.some();
                recalled.push(key);
            }
        }
        for key in recalled {
            // Back already.
            if self.requests[key].state != State::Handed {
                continue;
            }
            self.came_back(key);
            self.requests.change_id(key);
            let request = &mut self.requests[key];
            let (client_key, shard) = (request.client, request.shard);
            request.backend.maybe_taken |= request.write && taken(request);
            let client = &mut self.clients[client_key as usize];
            let at = client.backend.queue_at(shard);
            client.backend.queues[at].refuse(&mut self.requests, key);
            let request = &self.requests[key];
            let is_up = self.backend.routing.node(request.backend.node).up;
            let waited_for = if is_up { WaitedFor::Leader } else { WaitedFor::SilentNode };
            client.backend.queues[at].note_delay(waited_for, request.born, self.now);
            queues.push((client_key, shard));
        }
        queues.sort_unstable();
        queues.dedup();
        queues.into_iter().for_each(|(client_key, shard)| self.reopen_queue(client_key, shard));
    }

    /// If every request of a closed queue came back, what is left of it is handed over again.
    pub(super) fn reopen_queue(&mut self, client_key: u32, shard: ShardIndex) {
        self.rename_forgotten(client_key, shard);
        // A client that was closed by one of its answers is gone.
        let Some(client) = self.clients.get_mut(client_key as usize) else { return };
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        if queue.handed == 0 {
            queue.pace.slow_start.end_round();
        }
        if queue.closed && queue.handed == 0 {
            client.backend.generation += 1;
            let mut bytes = 0;
            let mut next = queue.first();
            while let Some(key) = next.filter(|k| self.requests[*k].state == State::Refused) {
                bytes += self.requests[key].cost_bytes;
                next = self.requests[key].backend.next_in_queue.some();
            }
            let refused = queue.reopen(&mut self.requests, client.backend.generation);
            client.waiting += refused as u32;
            self.waiting += refused;
            self.waiting_bytes += bytes;
        }
        self.dispatch(client_key, at);
    }

    /// What was never taken, and of whose name the shard is sure that it was long ago, gets another name. Not if a later write
    /// of the client may have been taken, which it would then follow (docs/internals/consistency.md: in order, R1): that nothing was
    /// changed is all that can be said.
    fn rename_forgotten(&mut self, client_key: u32, shard: ShardIndex) {
        let Some(client) = self.clients.get_mut(client_key as usize) else { return };
        let at = client.backend.queue_at(shard);
        let queue = &client.backend.queues[at];
        if !queue.closed || queue.handed > 0 {
            return;
        }
        let (mut forgotten, mut given_up, mut next) = (Vec::new(), Vec::new(), queue.first());
        while let Some(key) = next.filter(|key| self.requests[*key].state == State::Refused) {
            let request = &self.requests[key];
            next = request.backend.next_in_queue.some();
            if request.backend.maybe_taken && request.write {
                given_up.append(&mut forgotten);
            } else if request.backend.refused == Some(RefusalReason::Forgotten) && !request.backend.kind.is_blocking() {
                forgotten.push(key);
            }
        }
        forgotten.into_iter().for_each(|key| self.give_back_name(key));
        let given_up: Vec<u64> = given_up.into_iter().map(|key| self.requests.id(key)).collect();
        for id in given_up {
            // One answer may close the client.
            if let Some(key) = self.requests.find(id) {
                self.give_up(key, Outcome::TimedOut);
            }
        }
    }

    /// Takes a request out of its queue and answers it with an error.
    pub(super) fn give_up(&mut self, key: RequestKey, outcome: Outcome) {
        let request = &self.requests[key];
        let has_leader = self.backend.routing.leader_node(request.shard).is_some();
        let text = failure_text(outcome, request, has_leader, self.cause_of_failure(request));
        self.backend.shard_stats[request.shard.at()].failed.add(1);
        self.note_if_slow(key, 0, as_it_came);
        self.leave_queue(key);
        let mut reply = Vec::new();
        ReplyWriter::new(&mut reply, false).error(&text);
        self.count_answer(key, outcome);
        self.give_back_name(key);
        self.finish(key, &reply, None);
    }

    /// Nobody asks for a write under its name again.
    pub(super) fn give_back_name(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        let kind = request.backend.kind;
        let Some(identity) = request.backend.identity.take_if(|_| !kind.is_blocking()) else { return };
        if !matches!(kind, PendingKind::Split(SplitParts { recut: true, .. })) {
            return self.backend.names.give_back(identity.id.sequence, kind.names());
        }
        for ordinal in request.renumber() {
            self.backend.names.give_back(identity.id.sequence + u64::from(ordinal), 1);
        }
    }

    /// Takes a request out of its queue, whatever its state.
    pub(super) fn leave_queue(&mut self, key: RequestKey) {
        let request = &self.requests[key];
        let (client_key, shard, state, cost) = (request.client, request.shard, request.state, request.cost_bytes);
        let client = &mut self.clients[client_key as usize];
        if state == State::Waiting {
            client.waiting -= 1;
            self.waiting -= 1;
            self.waiting_bytes -= cost;
        }
        let at = client.backend.queue_at(shard);
        client.backend.queues[at].remove(&mut self.requests, key);
    }

    /// Answers what is overdue.
    pub(super) fn expire_requests(&mut self) {
        let (now, grace) = (self.now, ANSWER_GRACE + self.backend.round_trip());
        let overdue = self.requests.select(|f| match f.state {
            State::Waiting | State::Refused => now >= f.deadline,
            State::Handed => now >= f.deadline + grace,
            State::Free | State::Scattered | State::Ready => false,
        });
        let overdue: Vec<u64> = overdue.into_iter().map(|key| self.requests.id(key)).collect();
        for id in overdue {
            // The request that ends a wait goes with the wait, and both are overdue at once.
            let Some(key) = self.requests.find(id).filter(|key| !self.is_coming(*key)) else { continue };
            let request = &self.requests[key];
            let (client_key, shard) = (request.client, request.shard);
            let handed = request.state == State::Handed;
            // What was handed over and has not left yet will leave.
            let taken = handed
                || request.backend.maybe_taken
                || request.backend.kind.is_blocking() && request.backend.hands > 0;
            let taken = taken && !planted::is(Bug::UnknownCalledNotSent);
            let outcome = if taken && request.write { Outcome::Unknown } else { Outcome::TimedOut };
            if handed {
                self.came_back(key);
            }
            let gone = self.given_up_wait(key);
            self.give_up(key, outcome);
            self.reopen_queue(client_key, shard);
            gone.into_iter().for_each(|gone| self.tell_gone(gone));
        }
    }

    /// Whether the reply to an overdue request is on its way, or may be queued behind other replies that are.
    fn is_coming(&self, key: RequestKey) -> bool {
        let request = &self.requests[key];
        if request.state != State::Handed {
            return false;
        }
        let (link, due) = (&self.backend.links[request.backend.node.at()], request.deadline + ANSWER_GRACE);
        let is_arriving = |(id, bytes)| id == self.requests.id(key) && self.now < due + deadlines::for_bytes(bytes);
        link.flow.may_bring(due, self.now) || link.coming().is_some_and(is_arriving)
    }

    pub(super) fn is_handed_to(&self, key: RequestKey, node: NodeIndex) -> bool {
        let request = &self.requests[key];
        request.state == State::Handed && request.backend.node == node
    }

    /// A handed request is at its node no more.
    pub(super) fn came_back(&mut self, key: RequestKey) {
        let request = &self.requests[key];
        let node = self.backend.routing.node_mut(request.backend.node);
        node.in_flight = node.in_flight.saturating_sub(u32::from(!request.is_idle()));
    }
}

/// The node that the next request of a queue goes to, if there is one now.
fn target(
    routing: &RoutingTable,
    queue: &RequestQueue,
    request: &Request,
    level: ReadLevel,
    rng: &mut Random,
) -> Option<NodeIndex> {
    if request.write && routing.shard(queue.shard).log_time == LogTime(0) {
        // Nobody could say when it was born, and the shard would take it for a very late one.
        return None;
    }
    if request.write || queue.handed_writes > 0 {
        return routing.leader_node(queue.shard);
    }
    if request.backend.leader_only {
        let leader = routing.leader_node(queue.shard);
        // Without a leader another one may be fresh again, or be read all the same.
        if leader.is_some() || level != ReadLevel::Any {
            return leader;
        }
    }
    if queue.handed == 0 {
        return routing.reader(queue.shard, level, queue.floor, rng.next());
    }
    // The node that has the queue's requests answers them in order, so it never takes the client back in time.
    Some(queue.node).filter(|n| routing.node(*n).up)
}

/// The level that a read needs. The floor says nothing of a slot that came to the shard later: the client may have seen it
/// elsewhere, under an ownership that this shard's slower replicas have not heard of.
fn level_of(routing: &RoutingTable, queue: &RequestQueue, request: &Request) -> ReadLevel {
    let came_since = |slot| routing.changed_at(slot) > queue.confirmed_at;
    let is_sure = queue.confirmed_at >= routing.shard(queue.shard).gained_at
        || !request.backend.many && !request.slot.is_none_or(came_since);
    if request.level == ReadLevel::Session && (!is_sure || queue.doubts_floor) {
        ReadLevel::Strong
    } else {
        request.level
    }
}

fn head(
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
        shard: routing.shard(queue.shard).id,
        client,
        generation: queue.generation,
        resp3: request.resp3,
        selection: request.selection,
        level: if request.backend.read.strong { ReadLevel::Strong } else { request.level },
        slot: request.slot,
        epoch: request.slot.map_or(Epoch(0), |s| routing.epoch(s)),
        remaining_ms: u32::try_from(request.deadline.since(now).as_millis()).unwrap_or(u32::MAX),
        floor: queue.floor,
        kind: request.kind(named),
    }
}

/// How long to wait before the queue goes on: not at all where another replica is asked.
fn pause_after(reason: RefusalReason, refusals: u32, write: bool) -> Duration {
    let cured_elsewhere = matches!(
        reason,
        RefusalReason::NotLeader | RefusalReason::Behind | RefusalReason::ExpiryUnsettled | RefusalReason::Dropped
    );
    if refusals == 1 && (cured_elsewhere || (!write && reason != RefusalReason::NotOwner)) {
        return Duration::ZERO;
    }
    REFUSAL_PAUSE_MIN.saturating_mul(1 << refusals.min(8)).min(REFUSAL_PAUSE_MAX)
}
