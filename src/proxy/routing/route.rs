//! Finds the shards that own the keys of a request, allocates its record, and passes it to the backend.

use bytes::Bytes;

use super::backend::Backend;
use super::order::atomic::{keeps_whole, prefer_check};
use super::router::Router;
use super::scatter::{Scatter, SplitPlan};
use crate::protocol::command::{CommandId, CommandSpec, Merge, command_of};
use crate::protocol::errors;
use crate::protocol::queue_parts::{PartRequests, to_parts};
use crate::protocol::resp::request::{Args, write_array};
use crate::proxy::clients::{Acceptance, Answer, Deadline, Misplaced, Request, RequestKey, State};
use crate::proxy::process::{ClientId, CommandClass, Env, INTERNAL_CLIENT, ShardIndex};
use crate::topology::{Selection, Slot};

/// The most keys in one `gat`. This is more than fit in its request line.
const TOUCHED_KEYS_MAX: usize = 8192;

/// Where a request goes.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLocation {
    /// The shard that owns all of its keys.
    pub shard: ShardIndex,
    /// The slot of the first key. `None` if it has no keys, so that any shard may answer.
    pub slot: Option<Slot>,
    /// Whether its keys are in more than one slot.
    pub is_multi_slot: bool,
}

/// Dispatches the parts of a split command.
pub(super) fn send_parts<B: Backend>(
    router: &mut Router<B>,
    parent: RequestKey,
    spec: &CommandSpec,
    args: Args<'_>,
    plan: SplitPlan,
) {
    let merge = router.core.requests[parent].scatter_mut().merge;
    for index in 0..plan.parts.len() {
        let part = router.allocate_part(parent, spec);
        B::fill_part(&mut router.core.requests[part], args, &plan, index, merge);
    }
    router.core.requests[parent].scatter_mut().part_of_key = plan.part_of_key;
    for (index, location) in plan.parts.into_iter().enumerate() {
        let part = router.core.requests[parent].scatter_mut().parts[index];
        router.enqueue(part, location);
    }
}

/// Rewrites a request to a partitioned queue. A random choice of a part stays the same until the next request is accepted.
pub fn queue_parts(env: &Env, args: Args<'_>) -> Result<Option<PartRequests>, &'static str> {
    to_parts(args, || {
        xxhash_rust::xxh3::xxh3_64_with_seed(&env.stats().requests.get().to_le_bytes(), env.settings().seed)
    })
}

impl<B: Backend> Router<B> {
    #[inline]
    pub fn selection(&self, id: ClientId) -> Selection {
        self.core.clients[id].session.selection(self.backend.spread())
    }

    /// Whether a request selects a database before it is known whether databases are supported. A refusal would make the client give up.
    pub(super) fn selects_too_early(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        spec.id == CommandId::Select && !args.is(1, "0") && self.backend.has_databases().is_none()
    }

    /// Postpones such a `SELECT`, and fails it at its deadline.
    pub fn check_select(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        if !self.selects_too_early(spec, args) {
            return Ok(());
        }
        let acceptance = self.refuse_without_owner(id);
        // Requests pipelined after the failed `SELECT` must not run in the wrong database.
        if acceptance == Acceptance::Accepted {
            self.core.clients.close_after_replies(id);
        }
        Err(acceptance)
    }

    /// Like [`ShardMap::locate`](super::backend::ShardMap::locate), for an incoming request. `Err` means that it was refused or postponed.
    #[inline]
    pub fn find_location(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<KeyLocation, Acceptance> {
        self.accept_location(id, spec, args, self.backend.locate(spec, args, self.selection(id)))
    }

    #[inline]
    pub(super) fn accept_location(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        placed: Result<KeyLocation, Misplaced>,
    ) -> Result<KeyLocation, Acceptance> {
        match placed {
            Ok(location) if location.is_multi_slot => {
                let slots = spec.slots(args, self.selection(id));
                if self.backend.must_wait_for(&mut self.core, id, slots) {
                    Err(self.core.clients.postpone(id))
                } else {
                    Ok(location)
                }
            }
            Ok(location) => Ok(location),
            Err(Misplaced::NoOwner) => Err(self.handle_unrouted(id, spec, args)),
            Err(Misplaced::SeveralShards) => Err(self.refuse_cross_slot(id)),
        }
    }

    #[inline]
    pub fn send_to_shard(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        match self.find_destination(id, spec, args) {
            Ok(destination) => {
                let request = self.prepare(id, spec, args.bytes(), large);
                self.enqueue_to(request, destination);
                Acceptance::Accepted
            }
            Err(acceptance) => acceptance,
        }
    }

    pub fn split(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        merge: Merge,
        large: Option<Bytes>,
    ) -> Acceptance {
        let is_split =
            args.len() > 1 + spec.key_step() + spec.trailing_arguments() && !self.core.clients[id].order.is_batching();
        if B::IS_NODE || !is_split {
            return self.send_to_shard(id, spec, args, large);
        }
        if merge == Merge::Concatenate {
            return self.split_by_key(id, spec, args);
        }
        if keeps_whole(self, id, spec, args) {
            return prefer_check(self, id, spec, args)
                .err()
                .unwrap_or_else(|| self.send_to_shard(id, spec, args, large));
        }
        let database = self.selection(id).database;
        let Some(plan) = SplitPlan::new(spec, args, database, |slot| self.backend.owner(slot)) else {
            return self.refuse_without_owner(id);
        };
        let is_multi_slot = !plan.is_of_one_slot();
        if is_multi_slot && self.backend.must_wait_for(&mut self.core, id, plan.slots().iter().copied()) {
            return self.core.clients.postpone(id);
        }
        if let [location] = plan.parts[..] {
            let request = self.allocate_request(id, spec, args.bytes().len());
            if is_multi_slot && spec.is_write() {
                B::fill_part(&mut self.core.requests[request], args, &plan, 0, merge);
            } else {
                self.core.requests[request].fill(args.bytes(), large);
            }
            self.enqueue(request, location);
            return Acceptance::Accepted;
        }
        let parent = self.allocate_parent(id, spec, args.bytes().len(), Scatter::new(merge, spec.is_write()));
        send_parts(self, parent, spec, args, plan);
        Acceptance::Accepted
    }

    /// Accepts a multi-key `gat`. Each key is a separate write, so that the values stay in order even if their slots move.
    #[cold]
    fn split_by_key(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        if args.len().is_multiple_of(2) || args.len() / 2 > TOUCHED_KEYS_MAX {
            return self.refuse_known(id, &errors::wrong_arity(spec.name));
        }
        let Some(locations) = spec.slots(args, self.selection(id)).map(|slot| self.backend.locate_slot(slot)).collect()
        else {
            return self.refuse_without_owner(id);
        };
        let parent = self.allocate_parent(id, spec, args.bytes().len(), Scatter::new(Merge::Concatenate, true));
        self.scatter(parent, spec, locations, |at, part| {
            write_array(&mut part.bytes, [args.name(), args.get(2 * at + 1), args.get(2 * at + 2)].into_iter());
        });
        Acceptance::Accepted
    }

    /// Allocates and fills the record of an unsplit request, and appends it to its client's reply order.
    #[inline(always)]
    pub fn prepare(&mut self, id: ClientId, spec: &CommandSpec, bytes: &[u8], large: Option<Bytes>) -> RequestKey {
        let request = self.allocate_request(id, spec, bytes.len());
        self.core.requests[request].fill(bytes, large);
        request
    }

    /// Allocates an empty record for a request of `cost_bytes` bytes, and appends it to its client's reply order.
    #[inline(always)]
    pub fn allocate_request(&mut self, id: ClientId, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let request_key = self.allocate(id, spec, cost_bytes);
        let client = &mut self.core.clients[id];
        let request = &mut self.core.requests[request_key];
        request.delivery.muted = !client.session.starts_request();
        request.cost_bytes = cost_bytes;
        client.enlist(&mut self.core.requests, request_key);
        request_key
    }

    /// Allocates a record. `cost_bytes` is what it adds to its client's in-flight bytes.
    #[inline]
    pub fn allocate(&mut self, id: ClientId, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let client = &self.core.clients[id];
        let arrived = client.waits_since().unwrap_or(self.core.env.now());
        let timeout = self.core.env.settings().limits.timeout(client.in_flight_bytes() + cost_bytes);
        let request_key = self.core.requests.allocate(id, self.core.env.now(), Deadline::after(arrived, timeout));
        let request = &mut self.core.requests[request_key];
        request.write = spec.is_write();
        request.class = if request.write { CommandClass::Write } else { CommandClass::Read };
        request.command = spec.row();
        request.resp3 = client.session.resp3();
        request.selection = client.session.selection(self.backend.spread());
        request.level = client.session.reads_now();
        request.fallback = client.session.fallback();
        request_key
    }

    /// Allocates a record that does some of the work of `origin`, and gives it the same settings. Those of the connection may have
    /// changed since `origin` was accepted.
    pub(super) fn allocate_like(&mut self, origin: RequestKey, spec: &CommandSpec) -> RequestKey {
        let Request { client, selection, resp3, level, fallback, .. } = self.core.requests[origin];
        let request_key = self.allocate(client, spec, 0);
        let request = &mut self.core.requests[request_key];
        request.selection = selection;
        request.resp3 = resp3;
        request.level = level;
        request.fallback = fallback;
        request_key
    }

    /// Allocates the parent record of a request that is split across shards.
    pub fn allocate_parent(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        cost_bytes: usize,
        scatter: Scatter,
    ) -> RequestKey {
        let parent = self.allocate_request(id, spec, cost_bytes);
        let request = &mut self.core.requests[parent];
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        parent
    }

    /// Allocates the record for one part of `parent`.
    pub fn allocate_part(&mut self, parent: RequestKey, spec: &CommandSpec) -> RequestKey {
        let part = self.allocate_like(parent, spec);
        let request = &mut self.core.requests[part];
        (request.answer, request.class) = (Answer::Part(parent), CommandClass::Multi);
        self.core.requests[parent].scatter_mut().add(part);
        part
    }

    /// Dispatches one part of `parent` to each location. `fill` gets a part's index, and writes its request.
    pub fn scatter(
        &mut self,
        parent: RequestKey,
        spec: &CommandSpec,
        locations: Vec<KeyLocation>,
        mut fill: impl FnMut(usize, &mut Request<B>),
    ) {
        // Allocate all parts first, because one may be answered immediately.
        let parts: Vec<RequestKey> = locations.iter().map(|_| self.allocate_part(parent, spec)).collect();
        for (at, (part, location)) in parts.into_iter().zip(locations).enumerate() {
            fill(at, &mut self.core.requests[part]);
            self.enqueue(part, location);
        }
    }

    /// Sends a command to every shard that has slots, as the parts of `parent`.
    pub fn ask_shards(&mut self, parent: RequestKey, spec: &CommandSpec, command: &[u8]) {
        let locations = self.backend.shards().map(|shard| KeyLocation { shard, slot: None, is_multi_slot: false });
        self.scatter(parent, spec, locations.collect(), |_, part| part.fill(command, None));
    }

    /// Dispatches a request to its shard.
    #[inline]
    pub fn enqueue(&mut self, key: RequestKey, location: KeyLocation) {
        let request = &mut self.core.requests[key];
        (request.shard, request.slot) = (location.shard, location.slot);
        request.is_multi_slot = location.is_multi_slot;
        self.backend.enqueue(&mut self.core, key, location.is_multi_slot);
    }

    /// Sends a command that belongs to no client, and whose reply is dropped. It is not sent if its owner is unknown.
    pub fn send_internal(&mut self, database: u8, command: &[u8]) {
        let mut spans = Vec::new();
        let (spec, args) = command_of(command, &mut spans).expect("it is a command");
        let selection = self.backend.spread().selection(database);
        if let Ok(location) = self.backend.locate(spec, args, selection) {
            self.core.clients[INTERNAL_CLIENT].session.skip_next_reply(true);
            let request = self.prepare(INTERNAL_CLIENT, spec, command, None);
            self.core.requests[request].selection = selection;
            self.enqueue(request, location);
        }
    }

    /// Handles an unknown slot owner: the request waits for a limited time if the backend may still learn the owner, and otherwise fails.
    pub fn refuse_without_owner(&mut self, id: ClientId) -> Acceptance {
        let acceptance = self.wait_for_owner(id);
        if acceptance == Acceptance::Accepted {
            self.fail_locally(id, errors::NO_OWNER);
        }
        acceptance
    }

    /// Postpones a request whose slot owner is unknown. Returns `Acceptance::Accepted` once it should wait no longer.
    pub fn wait_for_owner(&mut self, id: ClientId) -> Acceptance {
        let since = self.core.clients[id].wait_start(self.core.env.now());
        if B::RETRIES && self.core.env.now().since(since) < self.core.env.settings().limits.request_deadline {
            return self.core.clients.postpone(id);
        }
        Acceptance::Accepted
    }
}
