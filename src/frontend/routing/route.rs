//! Request routing: finds the shards of a parsed request, allocates its record, and passes it to the backend.
//!
//! Every client request passes through `Frontend::take_request` once, before any part of it is executed.

use bytes::Bytes;

use super::request::{Answer, RequestKey, State};
use super::scatter::{Cut, Scatter};
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::backend::{Backend, Taken};
use crate::frontend::stats::metrics::CommandClass;
use crate::frontend::transaction::Misplaced;
use crate::frontend::{Action, Frontend, needs_views, transaction};
use crate::protocol::command::{CommandError, CommandGroup, CommandId, CommandSpec, Merge, Route, resolve};
use crate::protocol::errors;
use crate::protocol::resp::request::{Args, Span, parse_array};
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

/// Parses a request that the proxy or a shard has encoded.
pub(in crate::frontend) fn command_of<'a>(
    bytes: &'a [u8],
    spans: &'a mut Vec<Span>,
) -> Option<(&'static CommandSpec, Args<'a>)> {
    parse_array(bytes, spans).ok()?;
    let args = Args::new(bytes, spans);
    Some((resolve(args).ok()?, args))
}

impl<B: Backend> Frontend<B> {
    #[inline]
    pub(in crate::frontend) fn take_request(&mut self, key: u32, args: Args<'_>, large: Option<Bytes>) -> Taken {
        let spec = match self.backend.resolve(args) {
            Ok(spec) => spec,
            // Never query a server about a command on behalf of an unauthenticated client.
            Err(error) if self.lacks_login(key) => return self.refuse_unresolved(key, args, error),
            Err(error) => match B::take_unresolved(self, key, args, error) {
                Ok(spec) => spec,
                Err(taken) => return taken,
            },
        };
        let is_checked = self.clients[key as usize].session.is_checked();
        if is_checked
            && let Some(taken) = self.intercept(key, spec, args).or_else(|| self.intercept_subscriber(key, spec))
        {
            return taken;
        }
        if self.is_paused(key, spec) {
            return self.postpone(key);
        }
        if B::could_overtake(self, key, spec) && self.must_drain(key) {
            return Taken::Later;
        }
        let session = &mut self.clients[key as usize].session;
        session.note(spec, self.now);
        let is_transactional = spec.group == CommandGroup::Transactions || session.transaction().is_some();
        let is_of_tasks = spec.group == CommandGroup::Task;
        let taken =
            match (is_transactional && !is_of_tasks).then(|| self.take_of_transaction(key, spec, args)).flatten() {
                Some(taken) => taken,
                None if is_of_tasks => self.take_of_queues(key, spec, args, large),
                None => self.take_ordinary(key, spec, args, large),
            };
        if taken == Taken::Yes {
            let number = self.stats.requests.get() + 1;
            self.stats.requests.set(number);
            if number >= self.sampler.look_at {
                self.look_at_request(key, spec, args);
            }
            self.stats.command_stats.called(spec.row());
            if self.is_monitored() {
                self.show_request(key, spec, args);
            }
            if is_checked && spec.id != CommandId::Client {
                self.clients[key as usize].session.end_caching();
            }
        }
        taken
    }

    /// Refuses most commands from a RESP2 subscriber, which could not distinguish their replies from messages.
    #[inline]
    fn intercept_subscriber(&mut self, key: u32, spec: &CommandSpec) -> Option<Taken> {
        let is_refused = self.clients[key as usize].session.only_listens()
            && !matches!(spec.id, CommandId::Ping | CommandId::Quit | CommandId::Reset)
            && !spec.name.ends_with("subscribe");
        is_refused.then(|| self.refuse_known(key, &errors::only_listens(spec.name)))
    }

    /// Replies with an error to a request whose command could not be resolved.
    #[cold]
    pub fn refuse_unresolved(&mut self, key: u32, args: Args<'_>, error: CommandError) -> Taken {
        self.stats.command_stats.rejected(error);
        let mut reply = Vec::new();
        transaction::complain(error, args, &mut self.clients[key as usize].session, &mut reply);
        self.complain_here(key, |out| out.extend_from_slice(&reply));
        self.weigh_transaction(key);
        Taken::Yes
    }

    /// Refuses a known command before any other check, and makes an open transaction abort.
    pub fn refuse_known(&mut self, key: u32, error: &str) -> Taken {
        self.clients[key as usize].session.break_transaction();
        self.error_here(key, error);
        self.weigh_transaction(key);
        Taken::Yes
    }

    #[inline]
    pub(in crate::frontend) fn take_ordinary(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Taken {
        match spec.route {
            Route::OneShard if !spec.may_wait(args) => self.take_one_shard(key, spec, args, large),
            Route::Split(merge) if B::CUTS_REQUESTS => self.take_split(key, spec, args, merge, large),
            Route::Split(_) => self.take_one_shard(key, spec, args, large),
            Route::Script => self.take_of_scripts(key, spec, args),
            Route::Connection => self.take_connection(key, spec, args),
            _ if spec.is_about_home(self.selection(key).database) => self.take_one_shard(key, spec, args, large),
            Route::OneShard | Route::EveryShard(_) | Route::Cursor => B::take(self, key, spec, args),
        }
    }

    fn take_connection(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        if needs_views(spec, args) && self.settings.workers > 1 && !self.has_views(key) {
            let id = self.clients[key as usize].id;
            self.actions.push(Action::CollectViews(key, id));
            return Taken::Later;
        }
        if self.selects_too_early(spec, args) {
            let taken = self.refuse_without_owner(key);
            // Requests pipelined after the failed `SELECT` must not run in the wrong database.
            if taken == Taken::Yes {
                self.end_client(key);
            }
            return taken;
        }
        if let Some(taken) = B::take_connection(self, key, spec, args) {
            return taken;
        }
        self.stats.answered_here.add(1);
        if self.wants_keys(spec, args) {
            self.take_info(key, spec, args)
        } else {
            self.answer_here(key, spec, args)
        }
        Taken::Yes
    }

    /// A client's database selection.
    #[inline]
    pub fn selection(&self, key: u32) -> Selection {
        self.backend.spread().selection(self.clients[key as usize].session.database())
    }

    /// Whether a request selects a database before it is known whether databases are supported. A refusal would make the client give up.
    pub(in crate::frontend) fn selects_too_early(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        spec.id == CommandId::Select && !args.is(1, "0") && self.backend.has_databases().is_none()
    }

    /// Retries a client's request at the next tick.
    pub fn postpone(&mut self, key: u32) -> Taken {
        self.postponed.push((key, self.clients[key as usize].id));
        Taken::Later
    }

    /// Whether a request has to wait until all before it are answered.
    pub fn must_drain(&mut self, key: u32) -> bool {
        let client = &mut self.clients[key as usize];
        client.draining = !client.is_answered();
        client.draining
    }

    /// The shard that owns all keys of a request.
    ///
    /// # Errors
    /// The keys span several shards, or a slot's owner is unknown.
    #[inline]
    pub fn place(&self, spec: &CommandSpec, args: Args<'_>, selection: Selection) -> Result<Place, Misplaced> {
        let mut found: Option<Place> = None;
        for slot in spec.slots(args, selection) {
            let shard = self.backend.owner(slot).ok_or(Misplaced::NoOwner)?;
            match &mut found {
                None => found = Some(Place { shard, slot: Some(slot), many: false }),
                Some(place) if place.shard == shard => place.many |= place.slot != Some(slot),
                Some(_) => return Err(Misplaced::SeveralShards),
            }
        }
        // A command without keys that one shard answers may go to any.
        let any = || self.backend.any_shard(spec, args).map(|shard| Place { shard, slot: None, many: false });
        found.or_else(any).ok_or(Misplaced::NoOwner)
    }

    /// Like `place`, for an incoming request. `Err` means that it was refused or postponed.
    #[inline]
    pub fn find_place(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) -> Result<Place, Taken> {
        self.accept_place(key, spec, args, self.place(spec, args, self.selection(key)))
    }

    #[inline]
    pub(super) fn accept_place(
        &mut self,
        key: u32,
        spec: &CommandSpec,
        args: Args<'_>,
        placed: Result<Place, Misplaced>,
    ) -> Result<Place, Taken> {
        match placed {
            Ok(place) if place.many && B::must_wait_for(self, key, spec.slots(args, self.selection(key))) => {
                Err(self.postpone(key))
            }
            Ok(place) => Ok(place),
            Err(Misplaced::NoOwner) => Err(self.refuse_without_owner(key)),
            Err(Misplaced::SeveralShards) => Err(self.refuse_cross_slot(key)),
        }
    }

    #[inline]
    pub fn take_one_shard(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>, large: Option<Bytes>) -> Taken {
        match self.find_destination(key, spec, args) {
            Ok(destination) => {
                let request = self.prepare(key, spec, args.bytes(), large);
                self.launch_to(request, destination);
                Taken::Yes
            }
            Err(taken) => taken,
        }
    }

    fn take_split(
        &mut self,
        key: u32,
        spec: &CommandSpec,
        args: Args<'_>,
        merge: Merge,
        large: Option<Bytes>,
    ) -> Taken {
        if args.len() <= 1 + spec.key_step() {
            return self.take_one_shard(key, spec, args, large);
        }
        if merge == Merge::Concatenate {
            return self.take_by_key(key, spec, args);
        }
        let database = self.selection(key).database;
        let Some(cut) = Cut::new(args, spec.key_step(), database, |slot| self.backend.owner(slot)) else {
            return self.refuse_without_owner(key);
        };
        let many = !cut.is_of_one_slot();
        if many && B::must_wait_for(self, key, cut.slots().iter().copied()) {
            return self.postpone(key);
        }
        if let [place] = cut.parts[..] {
            let request = self.claim_whole(key, spec, args.bytes().len());
            if many && spec.is_write() {
                B::fill_part(&mut self.requests[request], args, &cut, 0, merge);
            } else {
                self.requests[request].fill(args.bytes(), large);
            }
            self.launch(request, place);
            return Taken::Yes;
        }
        let whole = self.claim_scatter(key, spec, args.bytes().len(), Scatter::new(merge, spec.is_write()));
        for index in 0..cut.parts.len() {
            let part = self.claim_part(key, spec, whole);
            B::fill_part(&mut self.requests[part], args, &cut, index, merge);
        }
        self.requests[whole].scatter_mut().part_of_key = cut.part_of_key;
        for (index, place) in cut.parts.into_iter().enumerate() {
            let part = self.requests[whole].scatter_mut().parts[index];
            self.launch(part, place);
        }
        Taken::Yes
    }

    /// Allocates and fills the record of an unsplit request, and appends it to its client's reply order.
    #[inline]
    pub fn prepare(&mut self, key: u32, spec: &CommandSpec, bytes: &[u8], large: Option<Bytes>) -> RequestKey {
        let request = self.claim_whole(key, spec, bytes.len());
        self.requests[request].fill(bytes, large);
        request
    }

    /// Allocates an empty record for a request of `cost_bytes` bytes, and appends it to its client's reply order.
    #[inline]
    pub fn claim_whole(&mut self, key: u32, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let request_key = self.claim(key, spec, cost_bytes);
        let client = &mut self.clients[key as usize];
        let request = &mut self.requests[request_key];
        request.delivery.muted = !client.session.starts_request();
        request.cost_bytes = cost_bytes;
        client.enlist(&mut self.requests, request_key);
        request_key
    }

    /// Allocates a record. `cost_bytes` is what it adds to its client's in-flight bytes.
    #[inline]
    pub(in crate::frontend) fn claim(&mut self, key: u32, spec: &CommandSpec, cost_bytes: usize) -> RequestKey {
        let client = &self.clients[key as usize];
        let came = client.waits_since.unwrap_or(self.now);
        let patience = self.settings.limits.patience(client.in_flight_bytes + cost_bytes);
        let request_key = self.requests.claim(key, self.now, came + patience);
        let request = &mut self.requests[request_key];
        request.write = spec.is_write();
        request.class = if request.write { CommandClass::Write } else { CommandClass::Read };
        request.command = spec.row();
        request.resp3 = client.session.resp3();
        request.selection = self.backend.spread().selection(client.session.database());
        request.level = client.session.reads_now();
        request_key
    }

    /// Allocates the parent record of a request that is split across shards.
    pub fn claim_scatter(&mut self, key: u32, spec: &CommandSpec, cost_bytes: usize, scatter: Scatter) -> RequestKey {
        let whole = self.claim_whole(key, spec, cost_bytes);
        let request = &mut self.requests[whole];
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        whole
    }

    /// Allocates the record for one part of `whole`.
    pub fn claim_part(&mut self, key: u32, spec: &CommandSpec, whole: RequestKey) -> RequestKey {
        let part = self.claim(key, spec, 0);
        let request = &mut self.requests[part];
        (request.answer, request.class) = (Answer::Part(whole), CommandClass::Multi);
        self.requests[whole].scatter_mut().add(part);
        part
    }

    /// Dispatches a request to its shard.
    #[inline]
    pub fn launch(&mut self, key: RequestKey, place: Place) {
        let request = &mut self.requests[key];
        (request.shard, request.slot) = (place.shard, place.slot);
        B::launch(self, key, place.many);
    }

    /// Handles an unknown slot owner: the request waits for a limited time if the backend may still learn the owner, and otherwise fails.
    pub fn refuse_without_owner(&mut self, key: u32) -> Taken {
        let taken = self.wait_for_owner(key);
        if taken == Taken::Yes {
            self.error_here(key, errors::NO_OWNER);
        }
        taken
    }

    /// Postpones a request whose slot owner is unknown. Returns `Taken::Yes` once it should wait no longer.
    pub fn wait_for_owner(&mut self, key: u32) -> Taken {
        let since = *self.clients[key as usize].waits_since.get_or_insert(self.now);
        if B::HEARS_OF_OWNERS && self.now.since(since) < self.settings.limits.request_deadline {
            return self.postpone(key);
        }
        Taken::Yes
    }

    /// Refuses a request whose keys span several shards.
    pub fn refuse_cross_slot(&mut self, key: u32) -> Taken {
        self.stats.cross_slot.add(1);
        self.error_here(key, errors::CROSS_SLOT);
        Taken::Yes
    }
}
