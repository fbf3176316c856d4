//! Runs the connection and process [`commands`](crate::proxy::commands), which need no shard, and applies their side effects: killing
//! clients, pausing, and collecting client lists from other workers.

use std::time::Duration;

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::cluster::AUDIT;
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec, Merge, command_of, lookup};
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, request_of};
use crate::proxy::clients::{
    Action, Answer, ClientPause, FenceMail, Redirected, ReplyPlan, RequestKey, State, Unblock, is_secret, log_large,
    log_slow,
};
use crate::proxy::commands::{ConnectionAction, Context, ProcessInfo, answer, needs_views};
use crate::proxy::features::{Messages, caller_info};
use crate::proxy::process::{
    ClientId, ClientRef, ClientView, INTERNAL_CLIENT, Process, ServerStats, WaitedFor, WorkerMemory, WorkerStats,
};
use crate::proxy::routing::{Backend, Scatter};
use crate::topology::config::UserList;
use crate::topology::gates::SHARED_EVENTS_FROM;
use crate::topology::{DATABASE_NUMBERS, Level};

/// The process information that the commands can query.
struct ProcessView<'a, B: Backend> {
    process: &'a Process,
    stats: &'a WorkerStats,
    backend: &'a B,
    messages: Option<&'a dyn Messages<B>>,
    memory: &'a WorkerMemory,
    caller: ClientId,
    now: Moment,
    keys: DatabaseKeys,
    /// All connections, where the request is about them.
    clients: Vec<ClientView>,
}

impl<B: Backend> ProcessInfo for ProcessView<'_, B> {
    fn server_stats(&self) -> ServerStats {
        let stats = self.backend.complete(ServerStats { keys: self.keys.clone(), ..self.process.server_stats() });
        ServerStats { accounted_bytes_peak: self.process.note_accounted(stats.accounted_bytes.unwrap_or(0)), ..stats }
    }

    fn note_muted(&self, reply: &[u8]) {
        self.stats.command_stats.note_local(reply);
    }

    fn replicas_acknowledging(&self) -> usize {
        self.backend.replicas_acknowledging()
    }

    fn databases(&self) -> u8 {
        if self.backend.has_databases() == Some(true) { DATABASE_NUMBERS } else { 1 }
    }

    fn level(&self) -> Level {
        self.backend.command_level()
    }

    fn shares_events(&self) -> bool {
        B::HAS_MESSAGES && self.backend.enabled_level() >= SHARED_EVENTS_FROM
    }

    fn has_messages(&self) -> bool {
        B::HAS_MESSAGES
    }

    fn admit_prefixes(&self, prefixes: &[&[u8]]) -> Result<(), String> {
        let free_bytes = self.memory.subscription_room_bytes();
        self.messages.map_or(Ok(()), |it| it.admit_prefixes(self.backend, self.caller, prefixes, free_bytes))
    }

    fn roster(&self) -> Option<&[RosterEntry]> {
        self.backend.roster(self.now)
    }

    fn departed(&self) -> &[RosterEntry] {
        self.backend.departed(self.now)
    }

    fn is_draining(&self) -> bool {
        self.process.is_draining()
    }

    fn is_node(&self) -> bool {
        B::IS_NODE
    }

    fn rooms(&self) -> Vec<crate::protocol::reports::room::NodeRoom> {
        self.backend.rooms()
    }

    fn is_ready(&self) -> bool {
        self.process.not_ready().is_none()
    }

    fn clients(&self) -> Vec<ClientView> {
        self.clients.clone()
    }
}

impl<B: BackendFeatures> Frontend<B> {
    /// Delivers the other workers' connection lists to the client that requested them.
    pub fn receive_views(&mut self, client: ClientRef, mut views: Vec<ClientView>) {
        if client.id == INTERNAL_CLIENT {
            views.extend(self.router.core.clients.views(self.router.core.env.now()));
            self.features.views_collected(&mut self.router, &views);
        } else if self.router.core.clients.find(client).is_some() {
            self.peers.set_views(client.serial, views);
            self.router.core.clients.wake(client);
        }
    }

    /// Answers a connection command.
    pub(super) fn answer_locally(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) {
        let mut reply = self.router.core.clients.take_buffer();
        let action = self.execute_locally(id, spec, args, DatabaseKeys::default(), &mut reply);
        self.peers.forget_views(self.router.core.clients[id].serial);
        if self.features.has_blanks() {
            let request = self.router.allocate(id, spec, 0);
            self.router.core.clients[id].enlist(&mut self.router.core.requests, request);
            // A read after `CLIENT TRACKING` must not be answered before the nodes have started to record changes.
            if spec.id == CommandId::Client {
                self.router.core.await_answer(request);
            }
            self.answer_with(request, reply);
        } else {
            self.router.reply_locally(id, |out| out.extend_from_slice(&reply));
            self.router.core.clients.recycle(reply);
        }
        self.apply_action(id, action);
        self.router.account_transaction(id);
    }

    /// Answers a connection command that was queued in a transaction.
    pub(super) fn answer_queued(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) {
        if spec.id == CommandId::Monitor {
            return ReplyWriter::new(out, false).error("ERR MONITOR isn't allowed for DENY BLOCKING client");
        }
        if self.peers.answer_queued_unblock(&mut self.router.core, id, spec, args, out) {
            return;
        }
        let action = self.execute_locally(id, spec, args, keys, out);
        self.apply_action(id, action);
        self.features.tell_other_proxies(&mut self.router, spec, args);
    }

    fn execute_locally(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        let core = &mut self.router.core;
        core.guard.audit_command(&core.clients[id], spec);
        let clients = if needs_views(spec, args) { self.peers.all_views(core, id, args) } else { Vec::new() };
        let start = out.len();
        let action = self.execute_command(id, spec, args, (clients, keys), out);
        if action == ConnectionAction::Messages
            && let Some(messages) = self.features.messages()
        {
            messages.execute(&mut self.router, id, spec, args, out);
        }
        let core = &mut self.router.core;
        // The command may have changed the threshold. Its own duration is below the clock's resolution.
        core.env.refresh(core.env.now());
        if core.env.slow_from() == Some(Duration::ZERO) && !is_secret(spec, args) {
            log_slow(&core.clients[id], args, Duration::ZERO, (WaitedFor::Proxy, None), &core.env);
        }
        let bytes = [args.bytes().len(), out.len().saturating_sub(start)];
        if bytes[0].max(bytes[1]) >= core.env.large_from() && !is_secret(spec, args) {
            log_large(&core.clients[id], args, bytes, &core.env);
        }
        action
    }

    fn execute_command(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        (clients, keys): (Vec<ClientView>, DatabaseKeys),
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        let core = &mut self.router.core;
        let wall = core.env.wall();
        let process_info = ProcessView {
            process: core.env.process(),
            stats: core.env.stats(),
            backend: &self.router.backend,
            messages: self.features.messages().map(|it| &*it),
            memory: &core.memory,
            caller: id,
            now: core.env.now(),
            keys,
            clients,
        };
        let client = &mut core.clients[id];
        let connection_info = caller_info(client, args);
        let context = Context {
            server_state: core.env.server_state(),
            process_info: &process_info,
            users: core.guard.users(),
            access: &core.env.process().access,
            connection_info: &connection_info,
            now: core.env.now(),
            wall,
        };
        answer(spec, args, &mut client.session, &context, out)
    }

    fn apply_action(&mut self, id: ClientId, action: ConnectionAction) {
        let core = &mut self.router.core;
        if matches!(core.clients[id].session.last_command(), CommandId::Auth | CommandId::Hello) {
            core.note_visitor(id);
        }
        match action {
            ConnectionAction::None | ConnectionAction::Messages => {}
            ConnectionAction::Close => core.clients.close_after_replies(id),
            ConnectionAction::Kill(ids) => {
                if ids.contains(&core.clients[id].serial) {
                    core.clients.close_after_replies(id);
                }
                core.actions.push(Action::Kill(ids));
            }
            ConnectionAction::Pause { until, writes_only } => core.actions.push(Action::Pause(until, writes_only)),
            ConnectionAction::Unblock { id: serial, how } => {
                core.actions.push(Action::Unblock(Unblock::new(serial, how)))
            }
            ConnectionAction::LoginFailed(incident) => {
                core.guard.login_failed(id, &core.clients[id], incident, &core.env)
            }
            ConnectionAction::Monitor => self.monitors.add(id, &mut core.clients, core.env.server_state()),
            ConnectionAction::Unpause => core.actions.push(Action::Pause(core.env.now(), false)),
            ConnectionAction::ResetStatistics => core.env.process().reset_statistics(),
        }
    }

    /// Closes the clients with these serial numbers, except those that are already closing.
    pub fn kill(&mut self, serials: &[u64]) {
        let killed = self.router.core.clients.select(|client| serials.contains(&client.serial) && !client.is_closing());
        killed.into_iter().for_each(|id| self.close_client(id));
    }

    /// Pauses all requests, or only writes, until `until`.
    pub const fn pause(&mut self, until: Moment, writes_only: bool) {
        self.router.core.pause = ClientPause::new(until, writes_only);
    }

    /// Fetches the shards' key counts for a request. `bytes` is the `INFO` request, or the shard's reply to the transaction that contains
    /// it.
    pub(super) fn count_keys_for(&mut self, parent: RequestKey, bytes: &[u8], queued_in: Option<Box<ReplyPlan>>) {
        let info = lookup(b"info").expect("INFO is a command");
        let scatter = Scatter { info: true, queued_in, ..Scatter::new(Merge::Sum, false) };
        let request = &mut self.router.core.requests[parent];
        request.keep_reply(bytes, None);
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        self.router.core.await_answer(parent);
        self.features.count_keys(&mut self.router, parent, info, &request_of(&[b"INFO", b"keyspace"]));
    }

    /// Writes the reply, with the key counts that the shards could provide.
    pub(super) fn finish_info(
        &mut self,
        parent: RequestKey,
        queued_in: Option<&ReplyPlan>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) {
        let key = self.router.core.requests[parent].client;
        let request = std::mem::take(&mut self.router.core.requests[parent].bytes);
        if let Some(plan) = queued_in {
            return self.merge_locally(key, Some(parent), plan, &request, &keys, out);
        }
        if let Some((spec, args)) = command_of(&request, &mut Vec::new()) {
            let action = self.execute_command(key, spec, args, (Vec::new(), keys), out);
            self.apply_action(key, action);
        }
    }

    /// Gives this worker's monitors what a worker has posted by [`Action::ShowMonitors`](crate::proxy::frontend::Action::ShowMonitors).
    pub fn show_monitors(&mut self, lines: &Bytes) {
        let core = &mut self.router.core;
        let monitors = self.monitors.prune(&mut core.clients, core.env.server_state()).to_vec();
        monitors.into_iter().for_each(|monitor| core.push_in_order(monitor.id, lines, None));
    }

    /// Passes on an invalidation that a worker has sent by [`Action::Redirect`].
    pub fn deliver_redirected(&mut self, redirected: Redirected) {
        if let Some(messages) = self.features.messages() {
            messages.receive_redirected(&mut self.router, redirected);
        }
    }

    /// Passes on what a worker has sent by [`Action::Fence`].
    pub fn deliver_fence_mail(&mut self, mail: FenceMail) {
        if let Some(messages) = self.features.messages() {
            messages.receive_fence_mail(&mut self.router, mail);
            self.deliver_answers();
        }
    }

    /// Begins to end the wait of a client, if it belongs to this worker and is blocked.
    pub fn unblock(&mut self, unblock: Unblock) {
        self.peers.unblock(&mut self.router, unblock);
        self.deliver_answers();
    }

    /// Switches to the users of this file version. `read` returns them, or `None` if they cannot be parsed.
    pub fn follow_users(&mut self, version: u64, level: Level, read: impl FnOnce() -> Option<UserList>) {
        let core = &mut self.router.core;
        if !core.guard.adopt(version, level, &core.env.process().access, read, &mut core.clients) {
            return;
        }
        let mut ousted = core.clients.select(|_| true);
        let messages = self.features.messages().map(|it| &*it);
        ousted.retain(|&id| !self.router.reseat(id, |rights| messages.is_none_or(|it| it.may_listen(id, rights))));
        if !ousted.is_empty() {
            tracing::info!(target: AUDIT, version, connections = ousted.len(), "connections closed because the user configuration no longer allows them");
        }
        ousted.into_iter().for_each(|id| self.end_input(id));
    }
}
