//! Request routing: finds the shards of a parsed request, allocates its record, and passes it to the backend.
//!
//! Every client request passes through `Frontend::handle_request` once, before any part of it is executed.

use std::fmt::Debug;
use std::time::Duration;

use bytes::Bytes;

use super::backend::{Acceptance, Backend};
use super::capabilities::{Capabilities, Capability, ExternalServers, FanOut};
use super::order::wants_key_counts;
use super::oversize;
use super::scatter::{Scatter, SplitPlan};
use crate::protocol::command::{CommandError, CommandGroup, CommandId, CommandSpec, Merge, Route};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{
    Answer, Deadline, Misplaced, Request, RequestKey, State, count_sample, is_secret, log_slow, transaction,
};
use crate::proxy::commands::needs_views;
use crate::proxy::features::show_request;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, CommandClass, ShardIndex};
use crate::topology::{Selection, Slot};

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

impl<B: Backend> Frontend<B> {
    #[inline]
    pub(crate) fn handle_request(&mut self, id: ClientId, args: Args<'_>, large: Option<Bytes>) -> Acceptance {
        let spec = match self.backend.resolve(args) {
            Ok(spec) => spec,
            Err(_) if let Some(acceptance) = self.close_unready_sentinel(id) => return acceptance,
            // Never query a server about a command on behalf of an unauthenticated client.
            Err(error) if self.guard.lacks_login(&self.clients[id].session) && !self.is_discovery(id, args) => {
                return self.refuse_unresolved(id, args, error);
            }
            Err(error) => match B::handle_unresolved(self, id, args, error) {
                Ok(spec) => spec,
                Err(acceptance) => return acceptance,
            },
        };
        let is_checked = self.clients[id].session.is_checked();
        if is_checked
            && let Some(acceptance) = self.intercept(id, spec, args).or_else(|| self.intercept_subscriber(id, spec))
        {
            return acceptance;
        }
        if args.bytes().len() > oversize::CHECKED_BYTES_MIN {
            let checks_values = !B::HAS_EXTERNAL_SERVERS && self.clients[id].session.transaction().is_none();
            if let Some(error) = oversize::refusal(spec, args, checks_values) {
                return self.refuse_known(id, &error);
            }
        }
        if self.pause.holds_request(self.env.now(), spec, || &self.clients[id].session) {
            return self.clients.hold_for_pause(id, self.env.stats());
        }
        if self.clients[id].needs_ordering()
            && let Some(acceptance) = self.keep_order(id, spec, args)
        {
            return acceptance;
        }
        if B::ExternalServers::SUPPORT.is_some_and(|it| it.could_overtake(self, id, spec))
            && self.clients.wait_for_replies(id)
        {
            return Acceptance::Later;
        }
        if self.clients[id].has_unproven() && self.waits_behind_unproven(id, spec, args) {
            return Acceptance::Later;
        }
        let session = &mut self.clients[id].session;
        session.note(spec, self.env.now());
        let is_transactional = spec.group == CommandGroup::Transactions || session.transaction().is_some();
        let acceptance = if let Some(handling) = spec.queue {
            self.handle_task(id, spec, handling, args, large)
        } else if is_transactional && let Some(acceptance) = self.handle_multi(id, spec, args) {
            acceptance
        } else {
            self.handle_ordinary(id, spec, args, large)
        };
        if acceptance == Acceptance::Accepted {
            let number = self.env.stats().requests.get() + 1;
            self.env.stats().requests.set(number);
            if self.sampler.is_due(number) {
                self.inspect_request(id, spec, args);
            }
            self.env.stats().command_stats.called(spec.row());
            if self.env.server_state().is_monitored() {
                show_request(&self.clients[id], spec, args, self.env.wall(), &mut self.actions);
            }
            if is_checked && spec.id != CommandId::Client {
                self.clients[id].session.end_caching();
            }
        }
        self.deliver_answers();
        acceptance
    }

    /// Inspects an accepted request that is a sample, or that was held for a long time.
    #[cold]
    fn inspect_request(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) {
        if let Some(hold) = self.holds.take_overdue().filter(|_| !is_secret(spec, args)) {
            log_slow(&self.clients[id], args, self.env.now().since(hold.since), (hold.waits_for, None), &self.env);
        }
        if self.sampler.is_sample(self.env.stats().requests.get()) {
            count_sample(self.env.stats(), self.next_selection(id).database, spec, args);
        }
    }

    /// Refuses most commands from a RESP2 subscriber, which could not distinguish their replies from messages.
    #[inline]
    pub(crate) fn intercept_subscriber(&mut self, id: ClientId, spec: &CommandSpec) -> Option<Acceptance> {
        let is_refused = self.clients[id].session.only_listens()
            && !matches!(spec.id, CommandId::Ping | CommandId::Quit | CommandId::Reset)
            && !spec.name.ends_with("subscribe");
        is_refused.then(|| self.refuse_known(id, &errors::only_listens(spec.name)))
    }

    /// Replies with an error to a request whose command could not be resolved.
    #[cold]
    pub fn refuse_unresolved(&mut self, id: ClientId, args: Args<'_>, error: CommandError) -> Acceptance {
        self.env.stats().command_stats.rejected(error);
        let mut reply = Vec::new();
        transaction::complain(error, args, &mut self.clients[id].session, &mut reply);
        self.reply_unless_muted(id, |out| out.extend_from_slice(&reply));
        self.account_transaction(id);
        Acceptance::Accepted
    }

    /// Refuses a known command before any other check, and makes an open transaction abort.
    pub fn refuse_known(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.clients[id].session.break_transaction();
        self.fail_locally(id, error);
        self.account_transaction(id);
        Acceptance::Accepted
    }

    #[inline(always)]
    pub(crate) fn handle_ordinary(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        match spec.route {
            Route::OneShard if spec.is_sort() => self.handle_sort(id, spec, args, large),
            Route::OneShard if !spec.may_wait(args) => self.send_to_shard(id, spec, args, large),
            Route::Split(merge) => self.split(id, spec, args, merge, large),
            Route::Script => self.handle_script(id, spec, args),
            Route::Connection => self.handle_connection(id, spec, args),
            _ if spec.is_about_home(self.selection(id).database) => self.send_to_shard(id, spec, args, large),
            Route::OneShard | Route::EveryShard(_) | Route::Cursor | Route::Search => B::take(self, id, spec, args),
        }
    }

    fn handle_connection(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        if self.waits_to_change_order(id, spec, args) {
            return Acceptance::Later;
        }
        if needs_views(spec, args)
            && self.peer_views.must_collect(self.clients.reference(id), &self.env, &mut self.actions)
        {
            return Acceptance::Later;
        }
        if self.selects_too_early(spec, args) {
            let acceptance = self.refuse_without_owner(id);
            // Requests pipelined after the failed `SELECT` must not run in the wrong database.
            if acceptance == Acceptance::Accepted {
                self.clients.close_after_replies(id);
            }
            return acceptance;
        }
        if let Some(acceptance) =
            B::handle_connection(self, id, spec, args).or_else(|| self.handle_unblock(id, spec, args))
        {
            return acceptance;
        }
        self.env.stats().answered_locally.add(1);
        if wants_key_counts(spec, args)
            && let Some(fan_out) = self.backend.key_counter()
        {
            let parent = self.allocate_request(id, spec, args.bytes().len());
            self.count_keys_for(fan_out, parent, args.bytes(), None);
        } else {
            self.answer_locally(id, spec, args);
        }
        Acceptance::Accepted
    }

    #[inline]
    pub fn selection(&self, id: ClientId) -> Selection {
        self.backend.spread().selection(self.clients[id].session.database())
    }

    /// Whether a request selects a database before it is known whether databases are supported. A refusal would make the client give up.
    pub(crate) fn selects_too_early(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        spec.id == CommandId::Select && !args.is(1, "0") && self.backend.has_databases().is_none()
    }

    /// Like [`ShardMap::location`](crate::proxy::routing::backend::ShardMap::place), for an incoming request. `Err` means that it was refused or postponed.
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
            Ok(location)
                if location.is_multi_slot && B::must_wait_for(self, id, spec.slots(args, self.selection(id))) =>
            {
                Err(self.clients.postpone(id))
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

    fn split(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        merge: Merge,
        large: Option<Bytes>,
    ) -> Acceptance {
        let is_split =
            args.len() > 1 + spec.key_step() + spec.trailing_arguments() && !self.clients[id].order.is_batching();
        let Some(fan_out) = B::FanOut::SUPPORT.filter(|_| is_split) else {
            return self.send_to_shard(id, spec, args, large);
        };
        if merge == Merge::Concatenate {
            return self.split_by_key(id, spec, args);
        }
        let database = self.selection(id).database;
        let Some(plan) = SplitPlan::new(spec, args, database, |slot| self.backend.owner(slot)) else {
            return self.refuse_without_owner(id);
        };
        let is_multi_slot = !plan.is_of_one_slot();
        if is_multi_slot && B::must_wait_for(self, id, plan.slots().iter().copied()) {
            return self.clients.postpone(id);
        }
        if let [location] = plan.parts[..] {
            let request = self.allocate_request(id, spec, args.bytes().len());
            if is_multi_slot && spec.is_write() {
                fan_out.fill_part(&mut self.requests[request], args, &plan, 0, merge);
            } else {
                self.requests[request].fill(args.bytes(), large);
            }
            self.enqueue(request, location);
            return Acceptance::Accepted;
        }
        let parent = self.allocate_parent(id, spec, args.bytes().len(), Scatter::new(merge, spec.is_write()));
        for index in 0..plan.parts.len() {
            let part = self.allocate_part(parent, spec);
            fan_out.fill_part(&mut self.requests[part], args, &plan, index, merge);
        }
        self.requests[parent].scatter_mut().part_of_key = plan.part_of_key;
        for (index, location) in plan.parts.into_iter().enumerate() {
            let part = self.requests[parent].scatter_mut().parts[index];
            self.enqueue(part, location);
        }
        Acceptance::Accepted
    }

    /// Allocates and fills the record of an unsplit request, and appends it to its client's reply order.
    #[inline(always)]
    pub fn prepare(&mut self, id: ClientId, spec: &CommandSpec, bytes: &[u8], large: Option<Bytes>) -> RequestKey {
        let request = self.allocate_request(id, spec, bytes.len());
        self.requests[request].fill(bytes, large);
        request
    }

    /// Allocates an empty record for a request of `cost_bytes` bytes, and appends it to its client's reply order.
    #[inline(always)]
    pub fn allocate_request(&mut self, id: ClientId, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let request_key = self.allocate(id, spec, cost_bytes);
        let client = &mut self.clients[id];
        let request = &mut self.requests[request_key];
        request.delivery.muted = !client.session.starts_request();
        request.cost_bytes = cost_bytes;
        client.enlist(&mut self.requests, request_key);
        request_key
    }

    /// Allocates a record. `cost_bytes` is what it adds to its client's in-flight bytes.
    #[inline]
    pub(crate) fn allocate(&mut self, id: ClientId, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let client = &self.clients[id];
        let arrived = client.waits_since().unwrap_or(self.env.now());
        let timeout = self.env.settings().limits.timeout(client.in_flight_bytes() + cost_bytes);
        let request_key = self.requests.allocate(id, self.env.now(), Deadline::after(arrived, timeout));
        let request = &mut self.requests[request_key];
        request.write = spec.is_write();
        request.class = if request.write { CommandClass::Write } else { CommandClass::Read };
        request.command = spec.row();
        request.resp3 = client.session.resp3();
        request.selection = self.backend.spread().selection(client.session.database());
        request.level = client.session.reads_now();
        request.fallback = client.session.fallback();
        request_key
    }

    /// Allocates a record that does some of the work of `origin`, and gives it the same settings. Those of the connection may have
    /// changed since `origin` was accepted.
    pub(crate) fn allocate_like(&mut self, origin: RequestKey, spec: &CommandSpec) -> RequestKey {
        let Request { client, selection, resp3, level, fallback, .. } = self.requests[origin];
        let request_key = self.allocate(client, spec, 0);
        let request = &mut self.requests[request_key];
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
        let request = &mut self.requests[parent];
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        parent
    }

    /// Allocates the record for one part of `whole`.
    pub fn allocate_part(&mut self, parent: RequestKey, spec: &CommandSpec) -> RequestKey {
        let part = self.allocate_like(parent, spec);
        let request = &mut self.requests[part];
        (request.answer, request.class) = (Answer::Part(parent), CommandClass::Multi);
        self.requests[parent].scatter_mut().add(part);
        part
    }

    /// Dispatches one part of `whole` to each place. `fill` gets a part's index, and writes its request.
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
            fill(at, &mut self.requests[part]);
            self.enqueue(part, location);
        }
    }

    /// Dispatches a request to its shard.
    #[inline]
    pub fn enqueue(&mut self, key: RequestKey, location: KeyLocation) {
        let request = &mut self.requests[key];
        (request.shard, request.slot) = (location.shard, location.slot);
        request.is_multi_slot = location.is_multi_slot;
        B::enqueue(self, key, location.is_multi_slot);
    }

    /// Handles an unknown slot owner: the request waits for a limited time if the backend may still learn the owner, and otherwise fails.
    pub fn refuse_without_owner(&mut self, id: ClientId) -> Acceptance {
        let acceptance = self.wait_for_owner(id);
        if acceptance == Acceptance::Accepted {
            self.fail_locally(id, errors::NO_OWNER);
        }
        acceptance
    }

    /// Postpones a client's request, unless it has already waited for `timeout`.
    pub fn postpone_within(&mut self, id: ClientId, timeout: Duration) -> Option<Acceptance> {
        let since = self.clients[id].wait_start(self.env.now());
        (self.env.now().since(since) < timeout).then(|| self.clients.postpone(id))
    }

    /// Postpones a request whose slot owner is unknown. Returns `Acceptance::Accepted` once it should wait no longer.
    pub fn wait_for_owner(&mut self, id: ClientId) -> Acceptance {
        let since = self.clients[id].wait_start(self.env.now());
        if B::RETRIES && self.env.now().since(since) < self.env.settings().limits.request_deadline {
            return self.clients.postpone(id);
        }
        Acceptance::Accepted
    }

    /// Refuses a request whose keys span several shards.
    pub fn refuse_cross_slot(&mut self, id: ClientId) -> Acceptance {
        self.env.stats().cross_slot.add(1);
        self.reject(id, errors::CROSS_SLOT)
    }
}
