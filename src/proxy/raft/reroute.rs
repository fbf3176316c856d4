//! Requests follow their slots, in their order (docs/internals/consistency.md: one owner, P4; quiet edits, P5; in order, R1).
//!
//! Invariant: all unanswered requests of a client for one slot are in one queue, even when the slot moves. So a new request joins
//! the queue that has the earlier ones for its slot, though the slot has moved on: they are *misplaced* there. Nothing more of a
//! queue with misplaced requests is handed over until every handed request is back, answered or refused. Then the misplaced ones
//! go, in order, to the ends of the queues of the shards that have their slots now.
//!
//! Waiting for those that are handed over closes these interleavings: of two writes to a slot that moves the first is still on
//! its way to the old owner and may be executed there, or be refused, when the second would be at the new one; a slot
//! goes and comes back, and the first is refused by an old leader whose successor has taken the second.
//!
//! None of this costs the requests of slots that stay anything but the comparison of two numbers: how many changes the
//! table has seen, and how many when the client's queues were last looked through.

use super::read_order::Logging;
use super::request::{PendingKind, RaftRequest};
use super::{RaftShards, Request};
use crate::cluster_view::routing::{Heard, NodeIndex, ShardIndex, Standing};
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::stats::metrics::Outcome;
use crate::frontend::{Backend, Frontend};
use crate::net::Moment;
use crate::protocol::command::{Route, resolve};
use crate::protocol::errors;
use crate::protocol::internal::frame::Refusal;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::{Slot, SlotLocation};

/// Where a request belongs that waits.
enum Place {
    /// To this shard, as it is.
    Shard(ShardIndex),
    /// Its keys are of several shards by now, and it can be cut.
    Pieces,
    /// They are, and it cannot. Since it may have been executed before, the shard that has its record is asked for that.
    Record(ShardIndex),
    /// They are, and it cannot. This shard coordinates them.
    CrossShard(ShardIndex),
    /// They are, and nobody does.
    Parted,
}

impl Frontend<RaftShards> {
    /// A refusal came that says where a slot is. Returns whether the request can be handed over elsewhere at once.
    pub(super) fn learn_locations(&mut self, key: RequestKey, refusal: &Refusal) -> bool {
        let moved = refusal.moved;
        let learned = moved.is_some_and(|moved| self.merge_locations(moved));
        let request = &mut self.requests[key];
        let record = request.slot;
        if request.backend.many
            && !matches!(request.backend.kind, PendingKind::Split(_))
            && moved.is_none_or(|moved| Some(moved.slot) != record)
        {
            // The shard looked for the write's record first, and found none (a number per slot, R10). So the write was not executed, even if
            // the shard cannot say where the missing slot is.
            request.backend.maybe_taken = false;
        }
        let (shard, handed_at) = (request.shard, request.backend.handed_at);
        let is_news = |slot: Slot| {
            self.backend.routing.owner(slot).is_some_and(|owner| owner != shard)
                || self.backend.routing.changed_at(slot) > handed_at
        };
        learned || record.is_some_and(is_news) || moved.is_some_and(|moved| is_news(moved.slot))
    }

    fn merge_locations(&mut self, moved: SlotLocation) -> bool {
        let heard = self.backend.routing.merge_locations(moved);
        if heard == Heard::Known {
            return false;
        }
        self.stats.moves_learned.add(1);
        self.recheck = true;
        self.count_new_shards();
        if heard == Heard::Rumour {
            (0..self.backend.links.len() as u32).for_each(|node| self.ask_at_once(NodeIndex(node)));
        }
        true
    }

    /// Whether one of these slots has requests of the client in a queue that is not its owner's.
    pub(super) fn has_misplaced_of(&mut self, client_key: u32, mut slots: impl Iterator<Item = Slot>) -> bool {
        if !self.may_be_misplaced(client_key) {
            return false;
        }
        self.look_through(client_key);
        let misplaced = &self.clients[client_key as usize].backend.misplaced;
        slots.any(|slot| misplaced.binary_search_by_key(&slot, |(slot, _)| *slot).is_ok())
    }

    /// Whether requests of a client may be in other queues than those of their owners.
    pub(super) fn may_be_misplaced(&self, client_key: u32) -> bool {
        let client = &self.clients[client_key as usize];
        client.backend.settled_at != self.backend.routing.changes() || !client.backend.misplaced.is_empty()
    }

    /// The queue that a request for one slot joins: that with the earlier ones, or its owner's.
    pub(super) fn queue_of_slot(&mut self, client_key: u32, slot: Slot) -> Option<ShardIndex> {
        self.look_through(client_key);
        let misplaced = &self.clients[client_key as usize].backend.misplaced;
        match misplaced.binary_search_by_key(&slot, |(slot, _)| *slot) {
            Ok(at) => Some(misplaced[at].1),
            Err(_) => self.backend.routing.owner(slot),
        }
    }

    /// Finds the misplaced ones among a client's requests, if anything has changed since it was last done.
    fn look_through(&mut self, client_key: u32) {
        let changes = self.backend.routing.changes();
        let client = &mut self.clients[client_key as usize];
        if client.backend.settled_at == changes {
            return;
        }
        client.backend.settled_at = changes;
        client.backend.misplaced.clear();
        let (mut spans, mut slots) = (Vec::new(), Vec::new());
        for queue in &mut client.backend.queues {
            queue.has_misplaced = false;
            let is_retired = self.backend.routing.shard(queue.shard).standing == Standing::Retired;
            let mut next = queue.first();
            while let Some(request) = next.map(|key| &self.requests[key]) {
                next = request.backend.next_in_queue.some();
                request.find_slots(&mut spans, &mut slots);
                queue.has_misplaced |= is_retired && slots.is_empty();
                for slot in &slots {
                    let is_handed = request.state == State::Handed;
                    queue.has_misplaced |=
                        is_handed && request.backend.handed_at < self.backend.routing.changed_at(*slot);
                    if self.backend.routing.owner(*slot) != Some(queue.shard) {
                        queue.has_misplaced = true;
                        client.backend.misplaced.push((*slot, queue.shard));
                    }
                }
            }
        }
        client.backend.misplaced.sort_unstable();
        client.backend.misplaced.dedup();
        if client.backend.held > 0 {
            client.backend.settled_at = u64::MAX;
        }
    }

    /// Brings misplaced requests of a client's queue to the right queues, if none of the queue is handed over. Returns the place of
    /// the queue if something of it can be handed over now.
    pub(super) fn sort_out(&mut self, client_key: u32, at: usize) -> Option<usize> {
        self.look_through(client_key);
        let client = &mut self.clients[client_key as usize];
        if client.backend.held > 0 {
            client.backend.queues[at].bring_forward(&mut self.requests);
        }
        let (id, queue) = (client.id, &client.backend.queues[at]);
        if !queue.has_misplaced {
            return Some(at);
        }
        if queue.handed > 0 || queue.closed {
            return None;
        }
        let shard = queue.shard;
        for shard in self.sort_queue(client_key, shard) {
            let client = self.clients.get_mut(client_key as usize).filter(|c| c.id == id)?;
            let at = client.backend.queue_at(shard);
            self.dispatch(client_key, at);
        }
        let client = self.clients.get_mut(client_key as usize).filter(|c| c.id == id)?;
        Some(client.backend.queue_at(shard))
    }

    /// Empties a queue of its misplaced requests while none is handed over. Returns the queues that got something.
    fn sort_queue(&mut self, client_key: u32, shard: ShardIndex) -> Vec<ShardIndex> {
        self.hold_if_unsure(client_key, shard);
        let client = &mut self.clients[client_key as usize];
        let is_held = client.backend.held > 0;
        client.backend.misplaced.retain(|(_, queue)| *queue != shard || is_held);
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.has_misplaced = false;
        let (mut next, mut queues, mut parted, mut waits) = (queue.first(), Vec::new(), Vec::new(), Vec::new());
        while let Some(key) = next.filter(|key| !is_held || self.requests[*key].backend.holds) {
            next = self.requests[key].backend.next_in_queue.some();
            match self.place_of(key) {
                Place::Shard(to) | Place::Record(to) => self.move_to(key, to, &mut queues),
                Place::Pieces => {
                    self.unlog(key);
                    self.cut_again(key, &mut queues);
                }
                Place::CrossShard(_) if self.requests[key].backend.kind == PendingKind::Block => {
                    waits.push(self.requests.id(key))
                }
                Place::CrossShard(to) => {
                    self.unlog(key);
                    self.give_back_name(key);
                    self.requests[key].make_cross_shard();
                    self.requests[key].attach_source();
                    self.move_to(key, to, &mut queues);
                }
                Place::Parted => parted.push(self.requests.id(key)),
            }
        }
        for id in parted {
            // One answer may close the client.
            if let Some(key) = self.requests.find(id) {
                self.answer_parted(key);
            }
        }
        for id in waits {
            self.requests.find(id).into_iter().for_each(|key| self.go_on_waiting_across(key));
        }
        queues.sort_unstable();
        queues.dedup();
        queues.retain(|queue| *queue != shard);
        queues
    }

    /// If one of a queue's requests is for several shards by now, or it has to be asked whether it was executed, they go one after the other
    /// from the first on, and nothing else of their client is handed over, moved or taken: what comes later may be about any of their
    /// slots, and those go different ways.
    fn hold_if_unsure(&mut self, client_key: u32, shard: ShardIndex) {
        let client = &mut self.clients[client_key as usize];
        let at = client.backend.queue_at(shard);
        let Some(first) = client.backend.queues[at].first().filter(|_| client.backend.held == 0) else { return };
        let (mut next, mut is_unsure) = (Some(first), false);
        while let Some(key) = next {
            next = self.requests[key].backend.next_in_queue.some();
            is_unsure |= self.requests[key].backend.many
                && matches!(self.place_of(key), Place::Record(_) | Place::CrossShard(_));
        }
        if is_unsure {
            self.hold(first);
        }
    }

    /// All else of its client waits until this request is answered.
    pub(super) fn hold(&mut self, key: RequestKey) {
        self.requests[key].backend.holds = true;
        let client = &mut self.clients[self.requests[key].client as usize];
        client.backend.held += 1;
        client.awaited += 1;
        client.backend.settled_at = u64::MAX;
    }

    /// Such a request has its answer, or is many by now.
    pub(super) fn release(&mut self, key: RequestKey) {
        self.requests[key].backend.holds = false;
        let client_key = self.requests[key].client;
        let client = &mut self.clients[client_key as usize];
        client.backend.held -= 1;
        client.awaited -= 1;
        client.backend.settled_at = u64::MAX;
        for queue in client.backend.queues.iter_mut().filter(|queue| queue.waiting().is_some() && !queue.listed) {
            queue.listed = true;
            self.backend.listed.push((client_key, client.id, queue.shard));
        }
        self.recheck = true;
    }

    fn place_of(&self, key: RequestKey) -> Place {
        let request = &self.requests[key];
        let mut slots = Vec::new();
        request.find_slots(&mut Vec::new(), &mut slots);
        let Some(record) = slots.first().copied() else { return Place::Shard(self.any_place(request)) };
        let owner = |slot: Slot| self.backend.routing.owner(slot).unwrap_or(request.shard);
        let first = owner(record);
        if slots.iter().all(|slot| owner(*slot) == first) {
            Place::Shard(first)
        } else if request.backend.read.logging == Logging::Yes && request.backend.maybe_taken {
            Place::Record(first)
        } else if is_cut(request) {
            Place::Pieces
        } else if request.write && request.backend.maybe_taken {
            Place::Record(first)
        } else if self.backend.coordinates() == Some(true) && !matches!(request.answer, Answer::Watch(_)) {
            Place::CrossShard(first)
        } else {
            Place::Parted
        }
    }

    /// A request without slots stays where it is as long as there is anybody.
    fn any_place(&self, request: &Request) -> ShardIndex {
        let is_there = self.backend.routing.shard(request.shard).standing != Standing::Retired;
        if is_there { request.shard } else { self.backend.routing.owners().next().unwrap_or(request.shard) }
    }

    /// Moves a waiting request to the end of another queue.
    pub(super) fn move_to(&mut self, key: RequestKey, to: ShardIndex, queues: &mut Vec<ShardIndex>) {
        let request = &mut self.requests[key];
        let (client_key, from) = (request.client, request.shard);
        if from == to {
            return;
        }
        (request.shard, request.backend.leader_only, request.backend.has_moved) = (to, false, true);
        let client = &mut self.clients[client_key as usize];
        let at = client.backend.queue_at(from);
        client.backend.queues[at].remove(&mut self.requests, key);
        let at = client.backend.queue_at(to);
        let queue = &mut client.backend.queues[at];
        if queue.first().is_none() {
            // The request did not wait for the replies that this queue got, so they do not extend its deadline.
            queue.pace.progress = Moment::default();
        }
        queue.put(&mut self.requests, key);
        queues.push(to);
        self.stats.reroutes.add(1);
    }

    /// No shard keeps a blocked client any more whose keys are of several by now.
    fn go_on_waiting_across(&mut self, key: RequestKey) {
        let (gone, client_key) = (self.given_up_wait(key), self.requests[key].client);
        let wait = self.clients[client_key as usize].backend.wait.as_deref().copied();
        self.leave_queue(key);
        self.forget_wait(client_key);
        if self.requests[key].backend.holds {
            self.release(key);
        }
        self.requests[key].backend = RaftRequest::default();
        gone.into_iter().for_each(|gone| self.tell_gone(gone));
        self.wait_cross_shard(key, wait.and_then(|wait| wait.until), wait.and_then(|wait| wait.ending));
    }

    /// Answers a request whose keys are of several shards by now.
    fn answer_parted(&mut self, key: RequestKey) {
        self.stats.cross_slot.add(1);
        // Should it wait at one of them, it would be served for nobody.
        let gone = self.given_up_wait(key);
        let request = &self.requests[key];
        let is_transaction = request.is_transaction();
        let stats = &self.backend.shard_stats[request.shard.at()];
        stats.latencies(request.class, Outcome::Error).record(self.now.since(request.born));
        self.leave_queue(key);
        self.give_back_name(key);
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, false);
        if is_transaction {
            writer.error(&errors::exec_abort(errors::CROSS_SLOT))
        } else {
            writer.error(errors::CROSS_SLOT)
        }
        self.finish(key, &reply, None);
        gone.into_iter().for_each(|gone| self.tell_gone(gone));
    }
}

/// Whether a request is one of those that are cut by the shards of their keys.
fn is_cut(request: &Request) -> bool {
    match request.backend.kind {
        PendingKind::Split(_) => return true,
        PendingKind::Transaction => return false,
        _ => {}
    }
    let mut spans = Vec::new();
    let is_split = |args: Args<'_>| resolve(args).is_ok_and(|spec| matches!(spec.route, Route::Split(_)));
    parse_array(request.body(), &mut spans).is_ok() && is_split(Args::new(request.body(), &spans))
}
