//! Sends consecutive requests of one client to a coordinator as one [batch].
//!
//! Each *item* keeps its own record and its place in the reply order, but is not dispatched. A further record, the *carrier*, takes their
//! bodies along under one write ID. The coordinator commits and answers a prefix, and the other items get a new carrier or go singly.
//!
//! Invariants: the carrier or a single item is its client's only read or write in flight; the items of a carrier never change.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::Stage;
use super::atomic::resend_in_parts;
use super::reads::{begin_read_only, reads_named_keys};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Flag, Merge, Route, by_id};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::transaction::put_select;
use crate::protocol::internal::txn::batch::{self, Pace};
use crate::protocol::outage::Outage;
use crate::protocol::resp::request::Args;
use crate::protocol::script::may_have_calls;
use crate::proxy::clients::{Answer, ClientProtocol, Deadline, Request, RequestKey, State};
use crate::proxy::process::{Callee, ClientId, CommandClass, OrderLimit};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::route::KeyLocation;
use crate::proxy::routing::router::Router;
use crate::topology::Slot;

const ITEMS_MAX: usize = 256;
const BYTES_MAX: usize = 256 << 10;
/// Except at `all`, so many one-shard requests in a row may join. More are faster without locks.
const ONE_SHARD_RUN_MAX: usize = 8;
/// The range of the slot budget, and its initial value. No batch locks more declared slots than the maximum.
const SLOTS_MIN: u16 = 4;
const SLOTS_FIRST: u16 = 16;
const SLOTS_MAX: u16 = 2048;
/// So many requests go singly after a batch whose items could not run together.
const SINGLES: u8 = 32;

/// Adapts the size of a client's batches to the conflicts that they meet.
#[derive(Debug)]
pub struct BatchPacer {
    /// A request that shares no slot with the batch joins only if the batch then has at most this many.
    slot_budget: u16,
    singles: u8,
}

impl Default for BatchPacer {
    fn default() -> Self {
        Self { slot_budget: SLOTS_FIRST, singles: 0 }
    }
}

impl BatchPacer {
    fn note(&mut self, pace: Pace) {
        match pace {
            Pace::Grow => self.slot_budget = (self.slot_budget * 2).min(SLOTS_MAX),
            Pace::Shrink => self.slot_budget = (self.slot_budget / 4).max(SLOTS_MIN),
            Pace::Singly => self.singles = SINGLES,
        }
    }
}

#[derive(Debug)]
struct Item {
    key: RequestKey,
    /// Its slots, starting with the one that holds its cached reply. There may be duplicates.
    slots: Vec<Slot>,
    /// Whether it needs a coordinator even if one shard owns those slots.
    is_coordinated: bool,
    /// Whether it may also use slots that it does not name.
    may_stray: bool,
}

/// A client's accepted requests that are neither answered nor in flight on their own.
#[derive(Debug, Default)]
pub struct Batch {
    items: VecDeque<Item>,
    carrier: Option<RequestKey>,
    /// Whether the carrier has gone to the shard of a hot slot that the first item does not use.
    is_diverted: bool,
    /// Whether that has failed, so that the first item's shard coordinates from now on.
    avoids_hot_slots: bool,
    /// The latest item that was sent singly, and the extent of its failure until that is handled.
    single: Option<(Item, Option<Extent>)>,
    /// What the items add up to while the batch forms.
    slots: BTreeSet<Slot>,
    bytes: usize,
    one_shard_run: usize,
}

impl Batch {
    /// Notes that an outage has failed one of the client's requests.
    pub(super) fn note_failure(&mut self, key: RequestKey, error: &[u8]) {
        if let Some((_, extent)) = self.single.as_mut().filter(|(item, _)| item.key == key) {
            *extent = Some(Extent::of(error));
        }
    }
}

/// What else is unavailable if an item fails.
#[derive(Clone, Copy, Debug)]
enum Extent {
    Slots,
    Shards,
    /// One of its shards, which it may not have named.
    Participant,
}

impl Extent {
    fn of(error: &[u8]) -> Self {
        let is_cause = |cause: &Cause| error[1..].starts_with(cause.not_executed().as_bytes());
        let of_slots = [Cause::Locks, Cause::Shed, Cause::RoundTrips, Cause::MovingSlot];
        match is_cause(&Cause::SilentShard) {
            true => Self::Participant,
            false if of_slots.iter().any(is_cause) => Self::Slots,
            false => Self::Shards,
        }
    }
}

const fn is_transaction<B: Backend>(request: &Request<B>) -> bool {
    matches!(request.answer, Answer::Exec(_))
}

/// Whether a coordinator executes a command outside `MULTI` as its shards would.
fn can_be_item(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_route = match spec.route {
        Route::OneShard => !spec.may_wait(args) && !spec.is_sort() && spec.queue.is_none(),
        Route::Split(_) => spec.is_write() || args.len() == 2 || reads_named_keys(spec, args),
        Route::Script => true,
        Route::Connection | Route::EveryShard(_) | Route::Cursor | Route::Search => false,
    };
    has_route
        && spec.id != CommandId::Watch
        && !spec.flags.has(Flag::NoMulti)
        && spec.key_positions(args).next().is_some()
}

/// How the replies are merged, if a command is a read that can be sent in parts. It then needs no coordinator.
const fn merge_of_read(spec: &CommandSpec) -> Option<Merge> {
    match spec.route {
        Route::Split(merge) if !spec.is_write() => Some(merge),
        _ => None,
    }
}

/// Forming a batch.
impl<B: Backend> Router<B> {
    /// Key tracking and `MONITOR` need the reply of each request from its own shard.
    pub(super) fn may_batch(&self, id: ClientId) -> bool {
        let client = &self.core.clients[id];
        B::COORDINATES
            && client.protocol() == ClientProtocol::Redis
            && client.session.tracking().is_none()
            && !self.core.env.server_state().is_monitored()
    }

    /// Lets the next requests of a client that has none in flight form a batch.
    pub(super) fn open_batch(&mut self, id: ClientId) {
        let client = &mut self.core.clients[id];
        client.order.stage = if client.is_answered() { Stage::Batching } else { Stage::Comparing };
    }

    /// Whether a request may be accepted while the batch forms. If not, the batch is complete.
    pub(super) fn joins_batch(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> bool {
        let session = &self.core.clients[id].session;
        let joins = match (session.transaction().filter(|_| session.in_multi()), spec.id) {
            (Some(it), CommandId::Exec) => {
                let follows_message = it.logs_messages() && self.is_publishing(id);
                it.can_be_batched()
                    && !follows_message
                    && (!it.concerns_shard() || self.fits_batch(id, spec, args, it.bytes()))
            }
            (Some(_), CommandId::Quit | CommandId::Reset) => false,
            // It is only queued, unless it goes to the script registry.
            (Some(_), _) => spec.route != Route::Script || !spec.keys.is_empty(),
            (None, CommandId::Multi | CommandId::Select) => true,
            (None, _) => can_be_item(spec, args) && self.fits_batch(id, spec, args, args.bytes().len()),
        };
        if !joins {
            self.core.clients[id].order.stage = Stage::Comparing;
        }
        joins
    }

    fn fits_batch(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>, bytes: usize) -> bool {
        let client = &self.core.clients[id];
        let mut slots = Vec::new();
        let is_small = self.all_slots(id, spec, args, |slot| {
            slots.push(slot);
            slots.len() <= SLOTS_MAX.into()
        });
        if !is_small || bytes > BYTES_MAX || self.backend.is_any_down(slots.iter().copied()) {
            return false;
        }
        let is_split_read = merge_of_read(spec).is_some() && slots.len() > 1;
        let Some(batch) = &client.order.batch else { return !is_split_read };
        let added = slots.iter().filter(|slot| !batch.slots.contains(slot)).count();
        let budget = if added < slots.len() { SLOTS_MAX } else { client.order.pacer.slot_budget };
        let ends_run = batch.one_shard_run >= ONE_SHARD_RUN_MAX
            && client.session.order() != OrderLimit::ALL
            && (is_split_read || self.are_in_one_shard(&slots));
        // A second item always fits, or a budget that has shrunk below two items could not grow again.
        let is_within_budget = batch.slots.len() + added <= budget.into() || batch.items.len() == 1;
        batch.items.len() < ITEMS_MAX && batch.bytes + bytes <= BYTES_MAX && is_within_budget && !ends_run
    }

    fn are_in_one_shard(&self, slots: &[Slot]) -> bool {
        slots.iter().all(|slot| self.backend.owner(*slot) == self.backend.owner(slots[0]))
    }

    /// Adds an accepted request to the batch that is forming, or starts a batch with a cross-shard request if it can.
    #[inline(never)]
    pub fn enqueue_batched(&mut self, key: RequestKey, mut destination: Destination) {
        let request = &self.core.requests[key];
        let (id, body) = (request.client, request.body());
        let is_first = !self.core.clients[id].order.is_batching();
        let is_plain = !request.delivery.awaited && (!is_transaction(request) || batch::watches_nothing(body));
        let changes_registry = matches!(&request.answer, Answer::Exec(plan) if plan.changes_registry);
        if is_first && (changes_registry || body.len() > BYTES_MAX) {
            return self.enqueue_alone(key, destination);
        }
        let (Destination::Shard(location) | Destination::Coordinator(location)) = destination;
        let mut slots = Vec::from_iter(location.slot);
        request.request_body().put_slots(request.selection, &mut Vec::new(), &mut slots);
        if is_first && (slots.len() > SLOTS_MAX.into() || self.backend.is_any_down(slots.iter().copied())) {
            return self.enqueue_alone(key, destination);
        }
        if let Destination::Coordinator(coordinator) = &mut destination
            && let Some(hot) = self.hot_slots.choose(&slots)
            && let Some(location) = self.backend.locate_slot(slots[hot])
        {
            *coordinator = location;
            slots.swap(0, hot);
        }
        if is_first && !(self.may_batch(id) && is_plain) {
            return self.enqueue_alone(key, destination);
        }
        let is_cross_shard = matches!(destination, Destination::Coordinator(..));
        let needs_locks = is_cross_shard && by_id(request.command.id()).and_then(merge_of_read).is_none();
        let may_stray = may_have_calls(body) || by_id(request.command.id()).is_some_and(CommandSpec::is_sort);
        let order = &mut self.core.clients[id].order;
        order.stage = Stage::Batching;
        let batch = order.batch.get_or_insert_default();
        debug_assert!(batch.carrier.is_none(), "the items of a carrier never change");
        batch.slots.extend(&slots);
        batch.bytes += body.len();
        batch.one_shard_run = if needs_locks { 0 } else { batch.one_shard_run + 1 };
        batch.items.push_back(Item { key, slots, is_coordinated: is_cross_shard, may_stray });
        let request = &mut self.core.requests[key];
        request.state = State::Scattered;
        request.shard = location.shard;
    }
}

/// Sending a batch.
impl<B: Backend> Router<B> {
    /// Sends the remaining items of a client, unless a request is in flight.
    #[inline(never)]
    pub(super) fn continue_batch(&mut self, id: ClientId) {
        while let Some(client) = self.core.clients.get_mut(id).filter(|client| !client.awaits_answer())
            && !client.pauses_for_delivery()
            && let Some(batch) = &mut client.order.batch
        {
            debug_assert!(batch.carrier.is_none(), "a carrier is its client's only request in flight");
            if let Some((failed, Some(extent))) = batch.single.take() {
                let error = format!("-{}\r\n", Cause::EarlierFailure.not_executed());
                self.fail_alike(id, &failed, extent, error.as_bytes());
                continue;
            }
            let Some(first) = batch.items.front() else {
                client.order.batch = None;
                return;
            };
            match self.backend.locate_slot(first.slots[0]) {
                _ if client.order.stage == Stage::Aborted => self.fail_item(id, &Cause::EarlierFailure.not_executed()),
                None => self.fail_item(id, errors::NO_OWNER),
                Some(location) if batch.items.len() == 1 || client.order.pacer.singles > 0 => {
                    client.order.pacer.singles = client.order.pacer.singles.saturating_sub(1);
                    self.send_singly(id, location);
                }
                Some(location) => self.send_carrier(id, location),
            }
        }
    }

    fn pop_item(&mut self, id: ClientId) -> Option<Item> {
        self.core.clients.get_mut(id)?.order.batch.as_mut()?.items.pop_front()
    }

    /// Removes the item that gets the next reply of a carrier.
    pub fn next_item(&mut self, id: ClientId, reply_bytes: usize) -> Option<RequestKey> {
        let key = self.pop_item(id)?.key;
        self.core.note_if_slow(&self.backend, key, reply_bytes, |request| request.body().into());
        Some(key)
    }

    fn fail_item(&mut self, id: ClientId, error: &str) {
        if let Some(item) = self.pop_item(id) {
            self.answer_item(&item, format!("-{error}\r\n").as_bytes());
        }
    }

    fn answer_item(&mut self, item: &Item, reply: &[u8]) {
        self.core.note_if_slow(&self.backend, item.key, reply.len(), |request| request.body().into());
        self.core.answer_later(item.key, reply.into());
    }

    /// Routes the first item again, because its slots may have moved.
    fn send_singly(&mut self, id: ClientId, location: KeyLocation) {
        let Some(Item { key, slots, is_coordinated, may_stray }) = self.pop_item(id) else { return };
        let destination = if is_coordinated || !self.are_in_one_shard(&slots) {
            Destination::Coordinator(location)
        } else {
            Destination::Shard(KeyLocation { is_multi_slot: slots.iter().any(|slot| *slot != slots[0]), ..location })
        };
        let request = &mut self.core.requests[key];
        request.deadline.discount(self.core.env.now().since(request.accepted_at));
        let is_last = self.core.clients[id].order.batch.as_ref().is_some_and(|batch| batch.items.is_empty());
        if is_last && matches!(destination, Destination::Coordinator(..)) && begin_read_only(self, key, destination) {
            return;
        }
        if let Some(batch) = &mut self.core.clients[id].order.batch {
            batch.single = Some((Item { key, slots, is_coordinated, may_stray }, None));
        }
        let request = &mut self.core.requests[key];
        debug_assert_eq!(request.state, State::Scattered, "an item is neither in flight nor answered");
        if is_coordinated
            && !request.is_atomic_read(&self.core.clients[id].session)
            && let Some(merge) = by_id(request.command.id()).and_then(merge_of_read)
        {
            // Its parts meet none of a coordinator's limits.
            self.core.await_answer(key);
            if !resend_in_parts(self, key, merge) {
                self.core.fail_later(key, errors::NO_OWNER);
            }
            return;
        }
        request.state = State::Waiting;
        self.core.await_answer(key);
        self.enqueue_alone(key, destination);
    }

    /// Batches that share a hot slot meet at its shard, which commits them in groups. Others go to the shard of their first item.
    fn send_carrier(&mut self, id: ClientId, of_first: KeyLocation) {
        let Some(batch) = &mut self.core.clients[id].order.batch else { return };
        let slots = Vec::from_iter(batch.items.iter().flat_map(|item| &item.slots).copied());
        let hot = self.hot_slots.choose(&slots).map(|at| slots[at]).filter(|_| !batch.avoids_hot_slots);
        batch.is_diverted = hot.is_some_and(|slot| !batch.items[0].slots.contains(&slot));
        let coordinator =
            Destination::Coordinator(hot.and_then(|slot| self.backend.locate_slot(slot)).unwrap_or(of_first));
        let mut body = Vec::new();
        let mut callees: Vec<Arc<Callee>> = Vec::new();
        let Request { selection, resp3, level, .. } = self.core.requests[batch.items[0].key];
        let mut database = selection.database;
        for request in batch.items.iter().map(|item| &self.core.requests[item.key]) {
            if request.selection.database != database && !planted::is(Bug::BatchKeepsDatabase) {
                database = request.selection.database;
                put_select(&mut body, database);
            }
            batch::put_item(&mut body, is_transaction(request), request.body());
            for callee in request.callees() {
                if callees.iter().all(|known| known.sha != callee.sha) {
                    callees.push(Arc::clone(callee));
                }
            }
        }
        let deadline = Deadline::after(self.core.env.now(), self.core.env.settings().limits.timeout(body.len()));
        let key = self.core.requests.allocate(id, self.core.env.now(), deadline);
        batch.carrier = Some(key);
        let carrier = &mut self.core.requests[key];
        (carrier.selection, carrier.resp3, carrier.level) = (selection, resp3, level);
        carrier.class = CommandClass::Write;
        carrier.command = CommandId::Exec.row();
        carrier.answer = Answer::Batch(callees.into());
        carrier.fill_with(body);
        self.core.env.stats().batches.add(1);
        self.enqueue_alone(key, coordinator);
    }

    /// Handles the answer to a carrier. Returns the replies to its first items, which the caller delivers before it continues the batch.
    pub fn batch_answered<'a>(&mut self, carrier: RequestKey, answer: &'a [u8]) -> Vec<&'a [u8]> {
        let id = self.core.requests[carrier].client;
        self.core.requests.free(carrier);
        let client = &mut self.core.clients[id];
        client.end_await();
        if let Some(batch) = &mut client.order.batch {
            debug_assert_eq!(batch.carrier, Some(carrier), "a batch has one carrier at a time");
            batch.carrier = None;
            // The first item must not fail because of a shard or a slot that it does not need.
            if batch.is_diverted && matches!(Outage::of(answer, false), Some(Outage::NoEffect(_))) {
                batch.avoids_hot_slots = true;
                return Vec::new();
            }
        }
        match (batch::decode_reply(answer), Outage::of(answer, false)) {
            (Some((pace, replies)), _) => {
                client.order.pacer.note(pace);
                self.core.env.stats().batched_requests.add(replies.len() as u64);
                return replies;
            }
            (None, Some(Outage::NoEffect(_))) => {
                if let Some(first) = self.pop_item(id) {
                    self.answer_item(&first, answer);
                    self.fail_alike(id, &first, Extent::of(answer), answer);
                }
            }
            // Disks are full, and each item has its own answer to that.
            (None, None) if errors::failure_in(answer).is_some() => client.order.pacer.note(Pace::Singly),
            (None, _) if planted::is(Bug::UnknownBatchResent) => self.fail_item(id, errors::OUTCOME_UNKNOWN),
            (None, _) => {
                while let Some(item) = self.pop_item(id) {
                    let error = if self.core.requests[item.key].write {
                        errors::OUTCOME_UNKNOWN
                    } else {
                        errors::READ_TIMED_OUT
                    };
                    self.answer_item(&item, format!("-{error}\r\n").as_bytes());
                }
            }
        }
        Vec::new()
    }

    /// Fails the items that would wait for the same thing as a failed one, so that their deadlines do not add up.
    fn fail_alike(&mut self, id: ClientId, failed: &Item, extent: Extent, error: &[u8]) {
        let Some(batch) = self.core.clients.get_mut(id).and_then(|client| client.order.batch.as_mut()) else { return };
        let shards_of = |item: &Item| BTreeSet::from_iter(item.slots.iter().map(|slot| self.backend.owner(*slot)));
        let (shards, slots) = (shards_of(failed), BTreeSet::from_iter(&failed.slots));
        let (failed, others) = batch.items.drain(..).partition(|item| match extent {
            Extent::Slots => item.slots.iter().any(|slot| slots.contains(slot)),
            Extent::Participant if failed.may_stray && !item.may_stray => false,
            Extent::Shards | Extent::Participant => shards_of(item).is_superset(&shards),
        });
        batch.items = others;
        for item in &failed {
            self.answer_item(item, error);
        }
    }

    /// Withdraws the carrier of a client that is being freed.
    pub fn forget_batch(&mut self, id: ClientId) {
        if let Some(carrier) = self.core.clients[id].order.batch.take().and_then(|batch| batch.carrier) {
            self.backend.forget_request(&mut self.core, carrier);
        }
    }
}
