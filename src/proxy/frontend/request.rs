//! How a request is admitted and dispatched. Every request of every protocol passes [`Frontend::handle_request`], from top to bottom.
//!
//! Each phase returns `Ok` if the request goes on. Otherwise it has either answered the request (`Accepted`), or left it in its client's
//! input (`Later`), from where it is offered again and passes all phases again.

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::protocol::command::{CommandError, CommandGroup, CommandId, CommandSpec, Route};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, PortRole, count_sample, is_secret, log_slow};
use crate::proxy::commands::needs_views;
use crate::proxy::features::{close_unready_sentinel, is_discovery, show_request};
use crate::proxy::process::ClientId;
use crate::proxy::routing::wants_key_counts;

impl<B: BackendFeatures> Frontend<B> {
    #[inline]
    pub(super) fn handle_request(&mut self, id: ClientId, args: Args<'_>, large: Option<Bytes>) -> Acceptance {
        let is_checked = self.router.core.clients[id].session.is_checked();
        self.router.core.env.stats().command_stats.begin_request();
        let spec = match self.router.backend.resolve(args).or_else(|error| self.resolve_unknown(id, args, error)) {
            Ok(spec) => spec,
            Err(acceptance) => return acceptance,
        };
        if let Err(acceptance) = self.admit(id, spec, args, is_checked) {
            self.router.core.env.stats().command_stats.turned_away(spec.row());
            return acceptance;
        }
        let acceptance = self.dispatch(id, spec, args, large);
        if acceptance == Acceptance::Accepted {
            self.record(id, spec, args, is_checked);
        }
        self.deliver_answers();
        acceptance
    }

    /// Decides whether a request may run now. Most connections are not `is_checked`: they have logged in with all rights.
    #[inline(always)]
    fn admit(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        is_checked: bool,
    ) -> Result<(), Acceptance> {
        if is_checked {
            self.serve_sentinel_port(id, spec, args)?;
            self.router.authorize(id, spec, args)?;
            self.router.check_subscriber(id, spec)?;
        }
        self.router.check_size(id, spec, args)?;
        self.router.check_pause(id, spec)?;
        self.router.keep_order(id, spec, args)?;
        self.router.check_overtaking(id, spec)?;
        self.router.check_unproven(id, spec, args)
    }

    /// Passes an admitted request to the part that executes it.
    #[inline(always)]
    fn dispatch(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        let session = &mut self.router.core.clients[id].session;
        session.note(spec, self.router.core.env.now());
        let is_transactional = spec.group == CommandGroup::Transactions || session.transaction().is_some();
        match spec.queue {
            Some(handling) => {
                let acceptance = self.handle_task(id, spec, handling, args, large);
                self.router.core.clients[id].session.label_queued(spec.row());
                acceptance
            }
            None if is_transactional && let Err(acceptance) = self.handle_multi(id, spec, args) => {
                self.router.core.clients[id].session.label_queued(spec.row());
                acceptance
            }
            None => self.handle_ordinary(id, spec, args, large),
        }
    }

    /// Dispatches a request that is not queued in a transaction. `GET` and `SET` take the second arm.
    #[inline(always)]
    pub(super) fn handle_ordinary(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        large: Option<Bytes>,
    ) -> Acceptance {
        match spec.route {
            Route::OneShard if spec.is_sort() => self.router.handle_sort(id, spec, args, large),
            Route::OneShard if !spec.may_wait(args) => self.router.send_to_shard(id, spec, args, large),
            Route::Split(merge) => self.router.split(id, spec, args, merge, large),
            Route::Script => self.scripts.handle(&mut self.router, id, spec, args),
            Route::Connection => self.handle_connection(id, spec, args),
            _ if spec.is_about_home(self.router.selection(id).database) => {
                self.router.send_to_shard(id, spec, args, large)
            }
            Route::OneShard | Route::EveryShard(_) | Route::Cursor | Route::Search => {
                self.features.handle(&mut self.router, id, spec, args)
            }
        }
    }

    /// Counts an accepted request, and shows it to monitors.
    #[inline(always)]
    fn record(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>, is_checked: bool) {
        let stats = self.router.core.env.stats();
        let number = stats.requests.get() + 1;
        stats.requests.set(number);
        stats.command_stats.called(spec.row());
        if self.sampler.is_due(number) {
            self.inspect_request(id, spec, args);
        }
        let core = &mut self.router.core;
        if core.env.server_state().is_monitored() {
            show_request(&core.clients[id], spec, args, core.env.wall(), &mut core.actions);
        }
        if is_checked && spec.id != CommandId::Client {
            core.clients[id].session.end_caching();
        }
    }

    /// Inspects an accepted request that is a sample, or that was held for a long time.
    #[cold]
    fn inspect_request(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) {
        let core = &mut self.router.core;
        if let Some(hold) = core.holds.take_overdue().filter(|_| !is_secret(spec, args)) {
            log_slow(&core.clients[id], args, core.env.now().since(hold.since), (hold.waits_for, None), &core.env);
        }
        if self.sampler.is_sample(self.router.core.env.stats().requests.get()) {
            count_sample(self.router.core.env.stats(), self.router.next_selection(id).database, spec, args);
        }
    }

    /// Handles a request that is not in the command table. The backend may know its command after all.
    #[cold]
    fn resolve_unknown(
        &mut self,
        id: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        close_unready_sentinel(&mut self.router.core, id)?;
        // Never query a server about a command on behalf of an unauthenticated client.
        if self.router.core.guard.lacks_login(&self.router.core.clients[id].session)
            && !is_discovery(&self.router.core, id, args)
        {
            return Err(self.router.refuse_unresolved(id, args, error));
        }
        self.features.handle_unresolved(&mut self.router, id, args, error)
    }

    /// Answers or refuses a request if it has arrived on the Sentinel port.
    fn serve_sentinel_port(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        if self.router.core.clients[id].session.role() != PortRole::Sentinel {
            return Ok(());
        }
        close_unready_sentinel(&mut self.router.core, id)?;
        self.router.check_subscriber(id, spec)?;
        if spec.id == CommandId::Sentinel {
            self.features.admit_connection(&mut self.router, &mut self.peers, id, spec, args)?;
        }
        self.sentinel.handle(&mut self.router, id, spec, args)?;
        self.answer_locally(id, spec, args);
        Err(Acceptance::Accepted)
    }

    /// Handles a command that needs no shard of its own.
    fn handle_connection(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        if let Err(acceptance) = self.admit_connection(id, spec, args) {
            return acceptance;
        }
        self.router.core.env.stats().answered_locally.add(1);
        if wants_key_counts(spec, args) && self.router.backend.can_count_keys() {
            let parent = self.router.allocate_request(id, spec, args.bytes().len());
            self.count_keys_for(parent, args.bytes(), None);
        } else {
            self.answer_locally(id, spec, args);
        }
        Acceptance::Accepted
    }

    /// Decides whether the frontend answers such a command now.
    fn admit_connection(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        self.router.keep_connection_order(id, spec, args)?;
        if needs_views(spec, args) {
            self.peers.collect_views(&mut self.router.core, id)?;
        }
        self.router.check_select(id, spec, args)?;
        self.features.admit_connection(&mut self.router, &mut self.peers, id, spec, args)?;
        self.peers.handle_unblock(&mut self.router, id, spec, args)
    }
}
