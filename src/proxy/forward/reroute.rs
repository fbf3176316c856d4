//! Reroutes requests when their slots move, in order (docs/internals/consistency.md: one owner, P4; quiet edits, P5; in order, R1).
//!
//! Invariant: all of a client's unanswered requests for one slot are in one queue, even when the slot moves. A new request therefore joins
//! the queue that holds the earlier ones for its slot, even if the slot has left that shard. Such requests are *misplaced*. A queue with
//! misplaced requests dispatches nothing until every in-flight request has been answered or refused. The misplaced requests are then
//! appended, in order, to the queues of their slots' current owners.
//!
//! Waiting for the in-flight requests prevents two interleavings of two writes to a moving slot. In one, the second write reaches the new
//! owner while the first is still on its way to the old owner, which may execute or refuse it. In the other, the slot leaves and returns,
//! and an old leader refuses the first write after its successor has accepted the second.
//!
//! Requests for slots that do not move pay only for one comparison: the routing table's change count against its value when the client's
//! queues were last searched.

use super::dispatch::leave_queue;
use super::read_order::Logging;
use super::request::{PendingKind, RaftRequest};
use super::{Core, RaftShards, Request};
use crate::protocol::command::{CommandId, Route, resolve};
use crate::protocol::errors;
use crate::protocol::internal::frame::Refusal;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::proxy::clients::{Answer, RequestKey, Session, State};
use crate::proxy::leaders::Standing;
use crate::proxy::process::{ClientId, Outcome, ShardIndex};
use crate::topology::Slot;

/// Where a waiting request must go.
enum Reroute {
    /// To this shard, unchanged.
    Shard(ShardIndex),
    /// Its keys now span several shards, and it can be split.
    Pieces,
    /// It spans shards and cannot be split. It may already have been executed, so it first goes to the shard that holds its record.
    Record(ShardIndex),
    /// It spans shards and cannot be split. This shard coordinates it as a cross-shard transaction.
    CrossShard(ShardIndex),
    /// It spans shards, and no shard can coordinate it.
    Parted,
}

/// Whether a command can still be split if its coordinator cannot execute it. Its parts would follow the requests behind it, which only a
/// run of reads puts right.
fn may_be_split_later(core: &Core, key: RequestKey) -> bool {
    let (request, client) = (&core.requests[key], &core.clients[core.requests[key].client]);
    matches!(request.answer, Answer::Plain)
        && client.session.is_atomic(true)
        && (client.newest() == Some(key) || request.delivery.read_number.is_some())
}

impl RaftShards {
    /// Learns a slot's location from a refusal. Returns whether the request can be retried elsewhere immediately.
    pub(super) fn learn_locations(&mut self, core: &mut Core, key: RequestKey, refusal: &Refusal) -> bool {
        let moved = refusal.moved;
        let learned = moved.is_some_and(|moved| self.with_nodes(core, |nodes, cx| nodes.merge_locations(cx, moved)));
        let request = &mut core.requests[key];
        let record = request.slot;
        if request.backend.is_multi_slot
            && !matches!(request.backend.kind, PendingKind::Split(_))
            && moved.is_none_or(|moved| Some(moved.slot) != record)
        {
            // The shard looked for the write's record first, and found none (a number per slot, R10). So the write was
            // not executed, even if the shard cannot say where the missing slot is.
            request.backend.outcome_unknown = false;
        }
        let (shard, sent_at) = (request.shard, request.backend.sent_at);
        let is_news = |slot: Slot| {
            self.nodes.routing.owner(slot).is_some_and(|owner| owner != shard)
                || self.nodes.routing.changed_at(slot) > sent_at
        };
        learned || record.is_some_and(is_news) || moved.is_some_and(|moved| is_news(moved.slot))
    }

    /// Whether the client has misplaced requests for any of these slots.
    pub(super) fn has_misplaced_of(
        &mut self,
        core: &mut Core,
        client_id: ClientId,
        mut slots: impl Iterator<Item = Slot>,
    ) -> bool {
        if !self.may_be_misplaced(core, client_id) {
            return false;
        }
        self.find_misplaced(core, client_id);
        let misplaced = &core.clients[client_id].backend.misplaced;
        slots.any(|slot| misplaced.binary_search_by_key(&slot, |(slot, _)| *slot).is_ok())
    }

    pub fn has_misplaced(&mut self, core: &mut Core, client_id: ClientId) -> bool {
        self.find_misplaced(core, client_id);
        !core.clients[client_id].backend.misplaced.is_empty()
    }

    /// Whether the client may have misplaced requests.
    #[inline]
    pub(super) fn may_be_misplaced(&self, core: &Core, client_id: ClientId) -> bool {
        let client = &core.clients[client_id];
        client.backend.checked_at != self.nodes.routing.changes() || !client.backend.misplaced.is_empty()
    }

    /// The queue for a single-slot request: the one that holds earlier requests for the slot, or else the owner's.
    pub(super) fn queue_of_slot(&mut self, core: &mut Core, client_id: ClientId, slot: Slot) -> Option<ShardIndex> {
        self.find_misplaced(core, client_id);
        let misplaced = &core.clients[client_id].backend.misplaced;
        match misplaced.binary_search_by_key(&slot, |(slot, _)| *slot) {
            Ok(at) => Some(misplaced[at].1),
            Err(_) => self.nodes.routing.owner(slot),
        }
    }

    /// Finds a client's misplaced requests, if the routing table has changed since the last search.
    fn find_misplaced(&mut self, core: &mut Core, client_id: ClientId) {
        let changes = self.nodes.routing.changes();
        let client = &mut core.clients[client_id];
        if client.backend.checked_at == changes {
            return;
        }
        client.backend.checked_at = changes;
        client.backend.misplaced.clear();
        let (mut spans, mut slots) = (Vec::new(), Vec::new());
        for queue in &mut client.backend.queues {
            let mut has_misplaced = false;
            let is_retired = self.nodes.routing.shard(queue.shard()).standing == Standing::Retired;
            let mut next = queue.first();
            while let Some(request) = next.map(|key| &core.requests[key]) {
                next = request.backend.next_in_queue.some();
                request.find_slots(&mut spans, &mut slots);
                has_misplaced |= is_retired && slots.is_empty();
                for slot in &slots {
                    let is_in_flight = request.state == State::InFlight;
                    has_misplaced |= is_in_flight && request.backend.sent_at < self.nodes.routing.changed_at(*slot);
                    if self.nodes.routing.owner(*slot) != Some(queue.shard()) {
                        has_misplaced = true;
                        client.backend.misplaced.push((*slot, queue.shard()));
                    }
                }
            }
            queue.set_misplaced(has_misplaced);
        }
        client.backend.misplaced.sort_unstable();
        client.backend.misplaced.dedup();
        if client.backend.held > 0 {
            client.backend.checked_at = u64::MAX;
        }
    }

    /// Reroutes a queue's misplaced requests, if it has nothing in flight. Returns the queue's index if it can dispatch now.
    pub(super) fn reroute(&mut self, core: &mut Core, client_id: ClientId, at: usize) -> Option<usize> {
        self.find_misplaced(core, client_id);
        let client = &mut core.clients[client_id];
        if client.backend.held > 0 {
            client.backend.queues[at].bring_forward(&mut core.requests);
        }
        let (reference, queue) = (client.reference(client_id), &client.backend.queues[at]);
        if !queue.has_misplaced() {
            return Some(at);
        }
        if queue.in_flight() > 0 || queue.is_closed() {
            return None;
        }
        let shard = queue.shard();
        for shard in self.reroute_queue(core, client_id, shard) {
            let client = core.clients.find(reference)?;
            let at = client.backend.queue_at(shard);
            self.dispatch(core, client_id, at);
        }
        let client = core.clients.find(reference)?;
        Some(client.backend.queue_at(shard))
    }

    /// Moves the misplaced requests out of a queue that has nothing in flight. Returns the queues that received any.
    fn reroute_queue(&mut self, core: &mut Core, client_id: ClientId, shard: ShardIndex) -> Vec<ShardIndex> {
        self.hold_if_unsure(core, client_id, shard);
        let client = &mut core.clients[client_id];
        let is_held = client.backend.held > 0;
        client.backend.misplaced.retain(|(_, queue)| *queue != shard || is_held);
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        debug_assert_eq!(queue.in_flight(), 0, "requests are rerouted only when none of their queue is in flight");
        queue.set_misplaced(false);
        let (mut next, mut queues, mut parted, mut waits) = (queue.first(), Vec::new(), Vec::new(), Vec::new());
        while let Some(key) = next.filter(|key| !is_held || core.requests[*key].backend.holds) {
            next = core.requests[key].backend.next_in_queue.some();
            match self.reroute_of(core, key) {
                Reroute::Shard(to) | Reroute::Record(to) => move_to(core, key, to, &mut queues),
                Reroute::Pieces => {
                    self.unlog(core, key);
                    self.split_again(core, key, &mut queues);
                }
                Reroute::CrossShard(_) if core.requests[key].backend.kind == PendingKind::Block => {
                    waits.push(core.requests.id(key))
                }
                Reroute::CrossShard(to) => {
                    self.unlog(core, key);
                    self.release_write_id(core, key);
                    core.requests[key].make_cross_shard();
                    if may_be_split_later(core, key) {
                        core.await_answer(key);
                    }
                    move_to(core, key, to, &mut queues);
                }
                Reroute::Parted => parted.push(core.requests.id(key)),
            }
        }
        for id in parted {
            // Any reply may close the client.
            if let Some(key) = core.requests.find(id) {
                self.answer_parted(core, key);
            }
        }
        for id in waits {
            core.requests.find(id).into_iter().for_each(|key| self.go_on_waiting_across(core, key));
        }
        queues.sort_unstable();
        queues.dedup();
        queues.retain(|queue| *queue != shard);
        queues
    }

    /// Serializes a queue if one of its requests now spans shards, or must first be checked for an earlier execution. The requests then run
    /// one at a time from the first, and nothing else of the client is dispatched, rerouted or accepted. Later requests may touch any of
    /// their slots, and those slots now have different owners. The same applies if a queue with a script call that may stray is divided.
    fn hold_if_unsure(&mut self, core: &mut Core, client_id: ClientId, shard: ShardIndex) {
        let client = &mut core.clients[client_id];
        let at = client.backend.queue_at(shard);
        let Some(first) = client.backend.queues[at].first().filter(|_| client.backend.held == 0) else { return };
        let keys = || std::iter::successors(Some(first), |key| core.requests[*key].backend.next_in_queue.some());
        let is_unsure = keys().any(|key| {
            core.requests[key].backend.is_multi_slot
                && matches!(self.reroute_of(core, key), Reroute::Record(_) | Reroute::CrossShard(_))
        });
        let is_divided = || match self.reroute_of(core, first) {
            Reroute::Shard(to) => {
                keys().any(|key| !matches!(self.reroute_of(core, key), Reroute::Shard(other) if other == to))
            }
            _ => true,
        };
        if is_unsure || keys().any(|key| core.requests[key].may_stray) && is_divided() {
            hold(core, first);
        }
    }

    /// Ends the hold of a request that was answered or split.
    pub(super) fn release(&mut self, core: &mut Core, key: RequestKey) {
        debug_assert!(core.requests[key].backend.holds, "only a request that holds its client releases it");
        core.requests[key].backend.holds = false;
        let client_id = core.requests[key].client;
        let client = &mut core.clients[client_id];
        client.backend.held -= 1;
        client.end_await();
        client.backend.checked_at = u64::MAX;
        for at in 0..client.backend.queues.len() {
            if core.clients[client_id].backend.queues[at].waiting().is_some() {
                self.retry_later(core, client_id, at);
            }
        }
        self.recheck = true;
    }

    fn reroute_of(&self, core: &Core, key: RequestKey) -> Reroute {
        let request = &core.requests[key];
        let mut slots = Vec::new();
        request.find_slots(&mut Vec::new(), &mut slots);
        let Some(record) = slots.first().copied() else { return Reroute::Shard(self.any_shard_for(request)) };
        let owner = |slot: Slot| self.nodes.routing.owner(slot).unwrap_or(request.shard);
        let first = owner(record);
        if slots.iter().all(|slot| owner(*slot) == first) {
            Reroute::Shard(first)
        } else if request.backend.read.logging == Logging::Yes && request.backend.outcome_unknown {
            Reroute::Record(first)
        } else if can_split(request, &core.clients[request.client].session) {
            Reroute::Pieces
        } else if request.write && request.backend.outcome_unknown {
            Reroute::Record(first)
        } else if request.command.id() != CommandId::Watch {
            Reroute::CrossShard(first)
        } else {
            Reroute::Parted
        }
    }

    /// A request without slots stays on its shard, unless that shard is retired.
    fn any_shard_for(&self, request: &Request) -> ShardIndex {
        let is_there = self.nodes.routing.shard(request.shard).standing != Standing::Retired;
        if is_there { request.shard } else { self.nodes.routing.owners().next().unwrap_or(request.shard) }
    }

    /// Converts a blocked client's wait into a cross-shard wait, because its keys now span several shards.
    fn go_on_waiting_across(&mut self, core: &mut Core, key: RequestKey) {
        let (gone, client_id) = (self.given_up_wait(core, key), core.requests[key].client);
        let wait = core.clients[client_id].backend.wait.as_deref().copied();
        leave_queue(core, key);
        self.forget_wait(core, client_id);
        if core.requests[key].backend.holds {
            self.release(core, key);
        }
        core.requests[key].backend = RaftRequest::default();
        gone.into_iter().for_each(|gone| self.tell_gone(core, gone));
        self.wait_cross_shard(core, key, wait.and_then(|wait| wait.until), wait.and_then(|wait| wait.ending));
    }

    /// Fails a request whose keys now span several shards.
    fn answer_parted(&mut self, core: &mut Core, key: RequestKey) {
        core.env.stats().cross_slot.add(1);
        // If it still waited on one of them, it would pop an element that no client receives.
        let gone = self.given_up_wait(core, key);
        let request = &core.requests[key];
        let is_transaction = request.is_transaction();
        let stats = self.nodes.stats_of(request.shard);
        stats.latencies(request.class, Outcome::Error).record(core.env.now().since(request.accepted_at));
        leave_queue(core, key);
        self.release_write_id(core, key);
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, false);
        if is_transaction {
            writer.error(&errors::exec_abort(errors::CROSS_SLOT))
        } else {
            writer.error(errors::CROSS_SLOT)
        }
        self.finish_with(core, key, reply);
        gone.into_iter().for_each(|gone| self.tell_gone(core, gone));
    }
}

/// Whether a request can be split by the shards of its keys. A write that was sent whole has only one write ID, and stays atomic.
fn can_split(request: &Request, session: &Session) -> bool {
    match request.backend.kind {
        PendingKind::Split(_) => return true,
        PendingKind::Transaction => return false,
        _ if request.is_atomic_read(session) => return false,
        _ => {}
    }
    let mut spans = Vec::new();
    let is_split =
        |args: Args<'_>| resolve(args).is_ok_and(|spec| matches!(spec.route, Route::Split(_)) && !spec.is_write());
    parse_array(request.body(), &mut spans).is_ok() && is_split(Args::new(request.body(), &spans))
}

/// Makes all other requests of the client wait until this one is answered.
pub(super) fn hold(core: &mut Core, key: RequestKey) {
    core.requests[key].backend.holds = true;
    let client = &mut core.clients[core.requests[key].client];
    client.backend.held += 1;
    client.begin_await();
    client.backend.checked_at = u64::MAX;
}

/// Moves a waiting request to the end of another queue.
pub(super) fn move_to(core: &mut Core, key: RequestKey, to: ShardIndex, queues: &mut Vec<ShardIndex>) {
    let request = &mut core.requests[key];
    let (client_id, from) = (request.client, request.shard);
    if from == to {
        return;
    }
    debug_assert_ne!(request.state, State::InFlight, "a request in flight stays in its queue");
    (request.shard, request.backend.leader_only, request.backend.has_moved) = (to, false, true);
    let client = &mut core.clients[client_id];
    let at = client.backend.queue_at(from);
    client.backend.queues[at].remove(&mut core.requests, key);
    let at = client.backend.queue_at(to);
    client.backend.queues[at].put_rerouted(&mut core.requests, key);
    queues.push(to);
    core.env.stats().reroutes.add(1);
}
