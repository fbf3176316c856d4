//! Request routing: finds the shards of a parsed request, allocates its record, and passes it to the backend.
//!
//! Every client request passes through `Frontend::take_request` once, before any part of it is executed.

use std::time::Duration;

use bytes::Bytes;

use super::backend::{Backend, Taken};
use super::capabilities::{Capabilities, Capability, ExternalServers, FanOut};
use super::order::wants_key_counts;
use super::oversize;
use super::scatter::{Cut, Scatter};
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
pub struct Place {
    /// The shard that owns all of its keys.
    pub shard: ShardIndex,
    /// The slot of the first key. `None` if it has no keys, so that any shard may answer.
    pub slot: Option<Slot>,
    /// Whether its keys are in more than one slot.
    pub many: bool,
}

impl<B: Backend> Frontend<B> {
    #[inline]
    pub(crate) fn take_request(&mut self, id: ClientId, args: Args<'_>, large: Option<Bytes>) -> Taken {
        let spec = match self.backend.resolve(args) {
            Ok(spec) => spec,
            Err(_) if let Some(taken) = self.close_unready_sentinel(id) => return taken,
            // Never query a server about a command on behalf of an unauthenticated client.
            Err(error) if self.guard.lacks_login(&self.clients[id].session) && !self.is_discovery(id, args) => {
                return self.refuse_unresolved(id, args, error);
            }
            Err(error) => match B::take_unresolved(self, id, args, error) {
                Ok(spec) => spec,
                Err(taken) => return taken,
            },
        };
        let is_checked = self.clients[id].session.is_checked();
        if is_checked
            && let Some(taken) = self.intercept(id, spec, args).or_else(|| self.intercept_subscriber(id, spec))
        {
            return taken;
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
            && let Some(taken) = self.keep_order(id, spec, args)
        {
            return taken;
        }
        if B::ExternalServers::SUPPORT.is_some_and(|it| it.could_overtake(self, id, spec))
            && self.clients.must_drain(id)
        {
            return Taken::Later;
        }
        if self.clients[id].has_unproven() && self.waits_behind_unproven(id, spec, args) {
            return Taken::Later;
        }
        let session = &mut self.clients[id].session;
        session.note(spec, self.env.now());
        let is_transactional = spec.group == CommandGroup::Transactions || session.transaction().is_some();
        let taken = if let Some(handling) = spec.queue {
            self.take_queue_command(id, spec, handling, args, large)
        } else if is_transactional && let Some(taken) = self.take_transactional(id, spec, args) {
            taken
        } else {
            self.take_ordinary(id, spec, args, large)
        };
        if taken == Taken::Yes {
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
        taken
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
    pub(crate) fn intercept_subscriber(&mut self, id: ClientId, spec: &CommandSpec) -> Option<Taken> {
        let is_refused = self.clients[id].session.only_listens()
            && !matches!(spec.id, CommandId::Ping | CommandId::Quit | CommandId::Reset)
            && !spec.name.ends_with("subscribe");
        is_refused.then(|| self.refuse_known(id, &errors::only_listens(spec.name)))
    }

    /// Replies with an error to a request whose command could not be resolved.
    #[cold]
    pub fn refuse_unresolved(&mut self, id: ClientId, args: Args<'_>, error: CommandError) -> Taken {
        self.env.stats().command_stats.rejected(error);
        let mut reply = Vec::new();
        transaction::complain(error, args, &mut self.clients[id].session, &mut reply);
        self.reply_unless_muted(id, |out| out.extend_from_slice(&reply));
        self.account_transaction(id);
        Taken::Yes
    }

    /// Refuses a known command before any other check, and makes an open transaction abort.
    pub fn refuse_known(&mut self, id: ClientId, error: &str) -> Taken {
        self.clients[id].session.break_transaction();
        self.error_here(id, error);
        self.account_transaction(id);
        Taken::Yes
    }

    #[inline(always)]
    pub(crate) fn take_ordinary(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Taken {
        match spec.route {
            Route::OneShard if spec.is_sort() => self.take_sort(id, spec, args, large),
            Route::OneShard if !spec.may_wait(args) => self.take_one_shard(id, spec, args, large),
            Route::Split(merge) => self.take_split(id, spec, args, merge, large),
            Route::Script => self.take_scripting(id, spec, args),
            Route::Connection => self.take_connection(id, spec, args),
            _ if spec.is_about_home(self.selection(id).database) => self.take_one_shard(id, spec, args, large),
            Route::OneShard | Route::EveryShard(_) | Route::Cursor | Route::Search => B::take(self, id, spec, args),
        }
    }

    fn take_connection(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        if self.waits_to_change_order(id, spec, args) {
            return Taken::Later;
        }
        if needs_views(spec, args)
            && self.peer_views.must_collect(self.clients.reference(id), &self.env, &mut self.actions)
        {
            return Taken::Later;
        }
        if self.selects_too_early(spec, args) {
            let taken = self.refuse_without_owner(id);
            // Requests pipelined after the failed `SELECT` must not run in the wrong database.
            if taken == Taken::Yes {
                self.clients.close_after_replies(id);
            }
            return taken;
        }
        if let Some(taken) = B::take_connection(self, id, spec, args).or_else(|| self.take_unblock(id, spec, args)) {
            return taken;
        }
        self.env.stats().answered_here.add(1);
        if wants_key_counts(spec, args)
            && let Some(fan_out) = self.backend.key_counter()
        {
            let whole = self.claim_whole(id, spec, args.bytes().len());
            self.count_keys_for(fan_out, whole, args.bytes(), None);
        } else {
            self.answer_here(id, spec, args);
        }
        Taken::Yes
    }

    #[inline]
    pub fn selection(&self, id: ClientId) -> Selection {
        self.backend.spread().selection(self.clients[id].session.database())
    }

    /// Whether a request selects a database before it is known whether databases are supported. A refusal would make the client give up.
    pub(crate) fn selects_too_early(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        spec.id == CommandId::Select && !args.is(1, "0") && self.backend.has_databases().is_none()
    }

    /// Like [`ShardMap::place`](crate::proxy::routing::backend::ShardMap::place), for an incoming request. `Err` means that it was refused or postponed.
    #[inline]
    pub fn find_place(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Result<Place, Taken> {
        self.accept_place(id, spec, args, self.backend.place(spec, args, self.selection(id)))
    }

    #[inline]
    pub(super) fn accept_place(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        placed: Result<Place, Misplaced>,
    ) -> Result<Place, Taken> {
        match placed {
            Ok(place) if place.many && B::must_wait_for(self, id, spec.slots(args, self.selection(id))) => {
                Err(self.clients.postpone(id))
            }
            Ok(place) => Ok(place),
            Err(Misplaced::NoOwner) => Err(self.take_unrouted(id, spec, args)),
            Err(Misplaced::SeveralShards) => Err(self.refuse_cross_slot(id)),
        }
    }

    #[inline]
    pub fn take_one_shard(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>, large: Option<Bytes>) -> Taken {
        match self.find_destination(id, spec, args) {
            Ok(destination) => {
                let request = self.prepare(id, spec, args.bytes(), large);
                self.launch_to(request, destination);
                Taken::Yes
            }
            Err(taken) => taken,
        }
    }

    fn take_split(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        merge: Merge,
        large: Option<Bytes>,
    ) -> Taken {
        let is_split =
            args.len() > 1 + spec.key_step() + spec.trailing_arguments() && !self.clients[id].order.is_batching();
        let Some(fan_out) = B::FanOut::SUPPORT.filter(|_| is_split) else {
            return self.take_one_shard(id, spec, args, large);
        };
        if merge == Merge::Concatenate {
            return self.take_by_key(id, spec, args);
        }
        let database = self.selection(id).database;
        let Some(cut) = Cut::new(spec, args, database, |slot| self.backend.owner(slot)) else {
            return self.refuse_without_owner(id);
        };
        let many = !cut.is_of_one_slot();
        if many && B::must_wait_for(self, id, cut.slots().iter().copied()) {
            return self.clients.postpone(id);
        }
        if let [place] = cut.parts[..] {
            let request = self.claim_whole(id, spec, args.bytes().len());
            if many && spec.is_write() {
                fan_out.fill_part(&mut self.requests[request], args, &cut, 0, merge);
            } else {
                self.requests[request].fill(args.bytes(), large);
            }
            self.launch(request, place);
            return Taken::Yes;
        }
        let whole = self.claim_scatter(id, spec, args.bytes().len(), Scatter::new(merge, spec.is_write()));
        for index in 0..cut.parts.len() {
            let part = self.claim_part(whole, spec);
            fan_out.fill_part(&mut self.requests[part], args, &cut, index, merge);
        }
        self.requests[whole].scatter_mut().part_of_key = cut.part_of_key;
        for (index, place) in cut.parts.into_iter().enumerate() {
            let part = self.requests[whole].scatter_mut().parts[index];
            self.launch(part, place);
        }
        Taken::Yes
    }

    /// Allocates and fills the record of an unsplit request, and appends it to its client's reply order.
    #[inline(always)]
    pub fn prepare(&mut self, id: ClientId, spec: &CommandSpec, bytes: &[u8], large: Option<Bytes>) -> RequestKey {
        let request = self.claim_whole(id, spec, bytes.len());
        self.requests[request].fill(bytes, large);
        request
    }

    /// Allocates an empty record for a request of `cost_bytes` bytes, and appends it to its client's reply order.
    #[inline(always)]
    pub fn claim_whole(&mut self, id: ClientId, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let request_key = self.claim(id, spec, cost_bytes);
        let client = &mut self.clients[id];
        let request = &mut self.requests[request_key];
        request.delivery.muted = !client.session.starts_request();
        request.cost_bytes = cost_bytes;
        client.enlist(&mut self.requests, request_key);
        request_key
    }

    /// Allocates a record. `cost_bytes` is what it adds to its client's in-flight bytes.
    #[inline]
    pub(crate) fn claim(&mut self, id: ClientId, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let client = &self.clients[id];
        let arrived = client.waits_since().unwrap_or(self.env.now());
        let timeout = self.env.settings().limits.patience(client.in_flight_bytes() + cost_bytes);
        let request_key = self.requests.claim(id, self.env.now(), Deadline::after(arrived, timeout));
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
    pub(crate) fn claim_for(&mut self, origin: RequestKey, spec: &CommandSpec) -> RequestKey {
        let Request { client, selection, resp3, level, fallback, .. } = self.requests[origin];
        let request_key = self.claim(client, spec, 0);
        let request = &mut self.requests[request_key];
        request.selection = selection;
        request.resp3 = resp3;
        request.level = level;
        request.fallback = fallback;
        request_key
    }

    /// Allocates the parent record of a request that is split across shards.
    pub fn claim_scatter(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        cost_bytes: usize,
        scatter: Scatter,
    ) -> RequestKey {
        let whole = self.claim_whole(id, spec, cost_bytes);
        let request = &mut self.requests[whole];
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        whole
    }

    /// Allocates the record for one part of `whole`.
    pub fn claim_part(&mut self, whole: RequestKey, spec: &CommandSpec) -> RequestKey {
        let part = self.claim_for(whole, spec);
        let request = &mut self.requests[part];
        (request.answer, request.class) = (Answer::Part(whole), CommandClass::Multi);
        self.requests[whole].scatter_mut().add(part);
        part
    }

    /// Dispatches one part of `whole` to each place. `fill` gets a part's index, and writes its request.
    pub fn scatter(
        &mut self,
        whole: RequestKey,
        spec: &CommandSpec,
        places: Vec<Place>,
        mut fill: impl FnMut(usize, &mut Request<B>),
    ) {
        // Allocate all parts first, because one may be answered immediately.
        let parts: Vec<RequestKey> = places.iter().map(|_| self.claim_part(whole, spec)).collect();
        for (at, (part, place)) in parts.into_iter().zip(places).enumerate() {
            fill(at, &mut self.requests[part]);
            self.launch(part, place);
        }
    }

    /// Dispatches a request to its shard.
    #[inline]
    pub fn launch(&mut self, key: RequestKey, place: Place) {
        let request = &mut self.requests[key];
        (request.shard, request.slot) = (place.shard, place.slot);
        request.has_many_slots = place.many;
        B::launch(self, key, place.many);
    }

    /// Handles an unknown slot owner: the request waits for a limited time if the backend may still learn the owner, and otherwise fails.
    pub fn refuse_without_owner(&mut self, id: ClientId) -> Taken {
        let taken = self.wait_for_owner(id);
        if taken == Taken::Yes {
            self.error_here(id, errors::NO_OWNER);
        }
        taken
    }

    /// Postpones a client's request, unless it has already waited for `timeout`.
    pub fn postpone_within(&mut self, id: ClientId, timeout: Duration) -> Option<Taken> {
        let since = self.clients[id].wait_start(self.env.now());
        (self.env.now().since(since) < timeout).then(|| self.clients.postpone(id))
    }

    /// Postpones a request whose slot owner is unknown. Returns `Taken::Yes` once it should wait no longer.
    pub fn wait_for_owner(&mut self, id: ClientId) -> Taken {
        let since = self.clients[id].wait_start(self.env.now());
        if B::RETRIES && self.env.now().since(since) < self.env.settings().limits.request_deadline {
            return self.clients.postpone(id);
        }
        Taken::Yes
    }

    /// Refuses a request whose keys span several shards.
    pub fn refuse_cross_slot(&mut self, id: ClientId) -> Taken {
        self.env.stats().cross_slot.add(1);
        self.reject(id, errors::CROSS_SLOT)
    }
}
