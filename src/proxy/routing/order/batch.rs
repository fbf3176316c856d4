//! Sends consecutive requests of one client together: in [rounds](super::staging), or else to a coordinator as one [batch].
//!
//! Each *item* keeps its own record and its place in the reply order, but is not dispatched. For a coordinator, a further record, the
//! *carrier*, takes their bodies along under one write ID. A round or a coordinator answers a prefix, and the other items are sent again.
//!
//! Invariants: a round, the carrier or a single item has its client's only reads and writes in flight; the items of a carrier never change.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;

use super::Stage;
use super::atomic::resend_in_parts;
use super::reads::begin_read_only;
use super::staging::{Omission, Sequel, Staging, WINDOW_MAX, may_stage};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Flag, Merge, Route, by_id};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::transaction::put_select;
use crate::protocol::internal::txn::batch::{self, Pace};
use crate::protocol::outage::Outage;
use crate::protocol::resp::request::Args;
use crate::protocol::script::may_have_calls;
use crate::proxy::clients::{Answer, ClientProtocol, Deadline, Request, RequestKey, Requests, State};
use crate::proxy::process::{Callee, ClientId, CommandClass, OrderLimit};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::hot_slots::HotSlots;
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
    /// The most requests for one round.
    pub(super) window: usize,
}

impl Default for BatchPacer {
    fn default() -> Self {
        Self { slot_budget: SLOTS_FIRST, singles: 0, window: WINDOW_MAX }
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
    /// Its slots, starting with the one that holds its cached reply. There may be duplicates. Empty as long as only rounds need it.
    slots: Vec<Slot>,
    /// Whether it needs a coordinator even if one shard owns those slots.
    is_coordinated: bool,
    /// Whether it may also use slots that it does not name.
    may_stray: bool,
}

/// What the items of a carrier add up to.
#[derive(Debug, Default)]
struct Load {
    items: usize,
    slots: BTreeSet<Slot>,
    bytes: usize,
}

impl Load {
    fn has_room_for(&self, slots: &[Slot], bytes: usize, slot_budget: u16) -> bool {
        let added = slots.iter().filter(|slot| !self.slots.contains(slot)).count();
        let budget = if added < slots.len() { SLOTS_MAX } else { slot_budget };
        // A second item always fits, or a budget that has shrunk below two items could not grow again.
        let is_within_budget = self.slots.len() + added <= budget.into() || self.items == 1;
        self.items < ITEMS_MAX && self.bytes + bytes <= BYTES_MAX && is_within_budget
    }

    fn add(&mut self, slots: &[Slot], bytes: usize) {
        self.items += 1;
        self.slots.extend(slots);
        self.bytes += bytes;
    }
}

/// A client's accepted requests that are neither answered nor in flight on their own.
#[derive(Debug, Default)]
pub struct Batch {
    items: VecDeque<Item>,
    /// Set while its items go into rounds.
    staging: Option<Staging>,
    /// Whether it was formed for rounds, so that a carrier may not have room for all its items.
    is_long: bool,
    /// The carrier, and the number of its items.
    carrier: Option<(RequestKey, usize)>,
    /// Whether the carrier has gone to the shard of a hot slot that the first item does not use.
    is_diverted: bool,
    /// Whether that has failed, so that the first item's shard coordinates from now on.
    avoids_hot_slots: bool,
    /// The latest item that was sent singly, and the extent of its failure until that is handled.
    single: Option<(Item, Option<Extent>)>,
    /// What the items add up to while the batch forms.
    load: Load,
    one_shard_run: usize,
}

impl Batch {
    pub(super) const fn staging_mut(&mut self) -> Option<&mut Staging> {
        self.staging.as_mut()
    }

    pub(super) fn keys(&self) -> impl Iterator<Item = RequestKey> {
        self.items.iter().map(|item| item.key)
    }

    /// How many items the next carrier takes. One goes without a carrier.
    fn carried<B: Backend>(&self, requests: &Requests<B>, pacer: &BatchPacer) -> usize {
        let mut load = Load::default();
        let fits = |item: &&Item| {
            let bytes = requests[item.key].body().len();
            let fits = load.items == 0 || load.has_room_for(&item.slots, bytes, pacer.slot_budget);
            load.add(&item.slots, bytes);
            fits
        };
        match self.is_long {
            _ if pacer.singles > 0 => 1,
            true => self.items.iter().take_while(fits).count(),
            false => self.items.len(),
        }
    }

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
pub(super) fn can_be_item(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_route = match spec.route {
        // The proxy follows a worker's commands, or splits them by part.
        Route::OneShard if spec.queue.is_some() => spec.id == CommandId::TaskPut,
        Route::OneShard => !spec.may_wait(args) && !spec.is_sort(),
        Route::Split(_) => spec.is_write() || args.len() == 2 || spec.reads_named_keys(args),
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

fn slots_of<B: Backend>(request: &Request<B>) -> Vec<Slot> {
    let mut slots = Vec::from_iter(request.slot);
    request.request_body().put_slots(request.selection, &mut Vec::new(), &mut slots);
    slots
}

fn may_stray<B: Backend>(request: &Request<B>) -> bool {
    may_have_calls(request.body()) || by_id(request.command.id()).is_some_and(CommandSpec::is_sort)
}

/// Moves the hottest slot of a cross-shard request to the front, so that such requests meet at one coordinator. Returns its location.
fn prefer_hot_slot<B: Backend>(hot_slots: &mut HotSlots, backend: &B, slots: &mut [Slot]) -> Option<KeyLocation> {
    let hot = hot_slots.choose(slots)?;
    backend.locate_slot(slots[hot]).inspect(|_| slots.swap(0, hot))
}

/// Finds the slots of the items that were accepted for rounds, before any goes another way.
fn complete_items<B: Backend>(Router { core, backend, hot_slots }: &mut Router<B>, id: ClientId) {
    let items = core.clients[id].order.batch.iter_mut().flat_map(|batch| batch.items.iter_mut().rev());
    for item in items.take_while(|item| item.slots.is_empty()) {
        let request = &core.requests[item.key];
        (item.slots, item.may_stray) = (slots_of(request), may_stray(request));
        if item.is_coordinated {
            prefer_hot_slot(hot_slots, backend, &mut item.slots);
        }
    }
}

/// Continues a client's batch after a round, of whose requests so many have been answered.
pub fn end_round<B: Backend>(router: &mut Router<B>, id: ClientId, answered: usize, omission: Option<Omission>) {
    let order = &mut router.core.clients[id].order;
    let batch = order.batch.as_mut().expect("a batch lasts as long as its round");
    let staging = batch.staging.as_mut().expect("it was offered");
    match staging.end_round(&mut order.pacer.window, answered, omission) {
        Sequel::Round => {}
        Sequel::Detour => order.pacer.singles = 1,
        Sequel::Coordinator => batch.staging = None,
    }
    router.continue_pipeline(id);
}

/// Offers a client's batch to the next round, or starts a checked read with it. Returns `false` if it goes another way.
fn offer<B: Backend>(router: &mut Router<B>, id: ClientId) -> bool {
    let order = &router.core.clients[id].order;
    let Some(Batch { items, staging: Some(staging), .. }) = order.batch.as_deref() else { return false };
    let Item { key, is_coordinated, .. } = items[0];
    if staging.is_offered {
        return true;
    }
    if order.is_aborted() || order.pacer.singles > 0 || items.len() == 1 && !is_coordinated {
        return false;
    }
    let Request { shard, slot, .. } = router.core.requests[key];
    let coordinator = Destination::Coordinator(KeyLocation { shard, slot, is_multi_slot: false });
    if items.len() == 1 && begin_read_only(router, key, coordinator) {
        return true;
    }
    let client = &mut router.core.clients[id];
    client.order.batch.iter_mut().flat_map(|batch| &mut batch.staging).for_each(|it| it.is_offered = true);
    router.backend.join_round(client.reference(id));
    true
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
        if let Some(Batch { load, is_long: true, .. }) = client.order.batch.as_deref() {
            let mut count = 0;
            let is_plain = |slot| {
                count += 1;
                count <= SLOTS_MAX && !self.backend.is_any_down(std::iter::once(slot))
            };
            return load.items < WINDOW_MAX
                && load.bytes + bytes <= BYTES_MAX
                && self.all_slots(id, spec, args, is_plain);
        }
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
        let ends_run = batch.one_shard_run >= ONE_SHARD_RUN_MAX
            && client.session.order() != OrderLimit::ALL
            && (is_split_read || self.are_in_one_shard(&slots));
        batch.load.has_room_for(&slots, bytes, client.order.pacer.slot_budget) && !ends_run
    }

    fn are_in_one_shard(&self, slots: &[Slot]) -> bool {
        slots.iter().all(|slot| self.backend.owner(*slot) == self.backend.owner(slots[0]))
    }

    /// Adds an accepted request to the batch that is forming, or starts a batch with a cross-shard request if it can.
    #[inline(never)]
    pub fn enqueue_batched(&mut self, key: RequestKey, mut destination: Destination) {
        let (Destination::Shard(location) | Destination::Coordinator(location)) = destination;
        let is_cross_shard = matches!(destination, Destination::Coordinator(..));
        let request = &mut self.core.requests[key];
        (request.shard, request.slot) = (location.shard, location.slot);
        let (id, bytes) = (request.client, request.body().len());
        let order = &mut self.core.clients[id].order;
        if order.is_batching()
            && let Some(batch) = order.batch.as_mut().filter(|batch| batch.is_long)
        {
            request.state = State::Scattered;
            batch.load.add(&[], bytes);
            let item = Item { key, slots: Vec::new(), is_coordinated: is_cross_shard, may_stray: false };
            return batch.items.push_back(item);
        }
        let is_first = !order.is_batching();
        let is_plain =
            !request.delivery.awaited && (!is_transaction(request) || batch::watches_nothing(request.body()));
        let changes_registry = matches!(&request.answer, Answer::Exec(plan) if plan.changes_registry);
        if is_first && (changes_registry || bytes > BYTES_MAX) {
            return self.enqueue_alone(key, destination);
        }
        let (mut slots, may_stray) = (slots_of(request), may_stray(request));
        if is_first && (slots.len() > SLOTS_MAX.into() || self.backend.is_any_down(slots.iter().copied())) {
            return self.enqueue_alone(key, destination);
        }
        if let Destination::Coordinator(coordinator) = &mut destination {
            *coordinator = prefer_hot_slot(&mut self.hot_slots, &self.backend, &mut slots).unwrap_or(location);
        }
        if is_first && !(self.may_batch(id) && is_plain) {
            return self.enqueue_alone(key, destination);
        }
        let is_long = !may_stray && may_stage(self, id);
        let request = &mut self.core.requests[key];
        request.state = State::Scattered;
        let needs_locks = is_cross_shard && by_id(request.command.id()).and_then(merge_of_read).is_none();
        let order = &mut self.core.clients[id].order;
        order.stage = Stage::Batching;
        let new = || Box::new(Batch { is_long, staging: is_long.then(Staging::default), ..Batch::default() });
        let batch = order.batch.get_or_insert_with(new);
        debug_assert!(batch.carrier.is_none(), "the items of a carrier never change");
        batch.load.add(if batch.is_long { &[] } else { &slots }, bytes);
        batch.one_shard_run = if needs_locks { 0 } else { batch.one_shard_run + 1 };
        batch.items.push_back(Item { key, slots, is_coordinated: is_cross_shard, may_stray });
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
            if batch.items.is_empty() {
                client.order.batch = None;
                return;
            }
            if offer(self, id) {
                return;
            }
            complete_items(self, id);
            let order = &mut self.core.clients[id].order;
            let Some(batch) = &order.batch else { return };
            let count = batch.carried(&self.core.requests, &order.pacer);
            match self.backend.locate_slot(batch.items[0].slots[0]) {
                _ if order.stage == Stage::Aborted => self.fail_item(id, &Cause::EarlierFailure.not_executed()),
                None => self.fail_item(id, errors::NO_OWNER),
                Some(location) if count == 1 => {
                    order.pacer.singles = order.pacer.singles.saturating_sub(1);
                    self.send_singly(id, location);
                }
                Some(location) => self.send_carrier(id, count, location),
            }
        }
    }

    fn pop_item(&mut self, id: ClientId) -> Option<Item> {
        self.core.clients.get_mut(id)?.order.batch.as_mut()?.items.pop_front()
    }

    /// Removes the item that gets the next reply of a round or a carrier.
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
    fn send_carrier(&mut self, id: ClientId, count: usize, of_first: KeyLocation) {
        let Some(batch) = &mut self.core.clients[id].order.batch else { return };
        let slots = Vec::from_iter(batch.items.iter().take(count).flat_map(|item| &item.slots).copied());
        let hot = self.hot_slots.choose(&slots).map(|at| slots[at]).filter(|_| !batch.avoids_hot_slots);
        batch.is_diverted = hot.is_some_and(|slot| !batch.items[0].slots.contains(&slot));
        let coordinator =
            Destination::Coordinator(hot.and_then(|slot| self.backend.locate_slot(slot)).unwrap_or(of_first));
        let mut body = Vec::new();
        let mut callees: Vec<Arc<Callee>> = Vec::new();
        let Request { selection, resp3, level, .. } = self.core.requests[batch.items[0].key];
        let mut database = selection.database;
        for request in batch.keys().take(count).map(|key| &self.core.requests[key]) {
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
        batch.carrier = Some((key, count));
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
        let mut count = 0;
        if let Some(batch) = &mut client.order.batch {
            debug_assert_eq!(batch.carrier.map(|(key, _)| key), Some(carrier), "a batch has one carrier at a time");
            count = batch.carrier.take().map_or(0, |(_, count)| count);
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
                for item in Vec::from_iter((0..count).map_while(|_| self.pop_item(id))) {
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
        if let Some((carrier, _)) = self.core.clients[id].order.batch.take().and_then(|batch| batch.carrier) {
            self.backend.forget_request(&mut self.core, carrier);
        }
    }
}
