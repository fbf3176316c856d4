//! Runs the connection and process [`commands`](crate::proxy::commands), which need no shard, and applies their side effects: killing
//! clients, pausing, and collecting client lists from other workers.

use std::time::Duration;

use super::Frontend;
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec, Merge, command_of, lookup};
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, request_of};
use crate::proxy::clients::{
    Action, Answer, ClientPause, ReplyPlan, RequestKey, State, Unblock, is_secret, log_large, log_slow,
};
use crate::proxy::commands::{ConnectionAction, Context, ProcessInfo, answer, needs_views};
use crate::proxy::features::caller_info;
use crate::proxy::process::{
    ClientId, ClientRef, ClientView, INTERNAL_CLIENT, Process, ServerStats, WaitedFor, WorkerMemory,
};
use crate::proxy::routing::{Backend, Capabilities, Capability, FanOut, PubSub, Scatter};
use crate::topology::{DATABASE_NUMBERS, Level};

/// The process information that the commands can query.
struct ProcessView<'a, B> {
    process: &'a Process,
    backend: &'a B,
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

    fn replicas_acknowledging(&self) -> usize {
        self.backend.replicas_acknowledging()
    }

    fn databases(&self) -> u8 {
        if self.backend.has_databases() == Some(true) { DATABASE_NUMBERS } else { 1 }
    }

    fn level(&self) -> Level {
        self.backend.command_level()
    }

    fn has_standalone_databases(&self) -> bool {
        self.backend.has_standalone_databases()
    }

    fn has_messages(&self) -> bool {
        B::PubSub::SUPPORT.is_some_and(|it| it.is_available(self.backend))
    }

    fn admit_prefixes(&self, prefixes: &[&[u8]]) -> Result<(), String> {
        let free_bytes = self.memory.subscription_room_bytes();
        B::PubSub::SUPPORT.map_or(Ok(()), |it| it.admit_prefixes(self.backend, self.caller, prefixes, free_bytes))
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
        B::FanOut::SUPPORT.is_none()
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

impl<B: Backend> Frontend<B> {
    /// Delivers the other workers' connection lists to the client that requested them.
    pub fn receive_views(&mut self, client: ClientRef, mut views: Vec<ClientView>) {
        if client.id == INTERNAL_CLIENT {
            views.extend(self.clients.views(self.env.now()));
            B::views_collected(self, &views);
        } else if self.clients.find(client).is_some() {
            self.peer_views.insert(client.serial, views);
            self.clients.wake(client);
        }
    }

    /// Answers a connection command.
    pub(crate) fn answer_locally(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) {
        let mut reply = self.clients.take_buffer();
        let action = self.execute_locally(id, spec, args, DatabaseKeys::default(), &mut reply);
        self.peer_views.forget(self.clients[id].serial);
        if self.backend.with_blanks().is_some() {
            let request = self.allocate(id, spec, 0);
            self.clients[id].enlist(&mut self.requests, request);
            // A read after `CLIENT TRACKING` must not be answered before the nodes have started to record changes.
            if spec.id == CommandId::Client {
                self.await_answer(request);
            }
            self.answer_with(request, reply);
        } else {
            self.reply_locally(id, |out| out.extend_from_slice(&reply));
            self.clients.recycle(reply);
        }
        self.apply_action(id, action);
        self.account_transaction(id);
    }

    /// Answers a connection command that was queued in a transaction.
    pub(crate) fn answer_queued(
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
        if self.answer_queued_unblock(id, spec, args, out) {
            return;
        }
        let action = self.execute_locally(id, spec, args, keys, out);
        self.apply_action(id, action);
    }

    fn execute_locally(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        self.guard.audit_command(&self.clients[id], spec);
        let clients = if needs_views(spec, args) {
            self.peer_views.merged(&self.clients, id, args, self.env.now())
        } else {
            Vec::new()
        };
        let start = out.len();
        let action = self.execute_command(id, spec, args, (clients, keys), out);
        if action == ConnectionAction::Messages
            && let Some(pubsub) = B::PubSub::SUPPORT
        {
            pubsub.execute(self, id, spec, args, out);
        }
        // The command may have changed the threshold. Its own duration is below the clock's resolution.
        self.env.refresh(self.env.now());
        if self.env.slow_from() == Some(Duration::ZERO) && !is_secret(spec, args) {
            log_slow(&self.clients[id], args, Duration::ZERO, (WaitedFor::Proxy, None), &self.env);
        }
        let bytes = [args.bytes().len(), out.len().saturating_sub(start)];
        if bytes[0].max(bytes[1]) >= self.env.large_from() && !is_secret(spec, args) {
            log_large(&self.clients[id], args, bytes, &self.env);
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
        let wall = self.env.wall();
        let process_info = ProcessView {
            process: self.env.process(),
            backend: &self.backend,
            memory: &self.memory,
            caller: id,
            now: self.env.now(),
            keys,
            clients,
        };
        let client = &mut self.clients[id];
        let connection_info = caller_info(client, args);
        let context = Context {
            server_state: self.env.server_state(),
            process_info: &process_info,
            users: self.guard.users(),
            access: &self.env.process().access,
            connection_info: &connection_info,
            now: self.env.now(),
            wall,
        };
        answer(spec, args, &mut client.session, &context, out)
    }

    fn apply_action(&mut self, id: ClientId, action: ConnectionAction) {
        match action {
            ConnectionAction::None | ConnectionAction::Messages => {}
            ConnectionAction::Close => self.clients.close_after_replies(id),
            ConnectionAction::Kill(ids) => {
                if ids.contains(&self.clients[id].serial) {
                    self.clients.close_after_replies(id);
                }
                self.actions.push(Action::Kill(ids));
            }
            ConnectionAction::Pause { until, writes_only } => self.actions.push(Action::Pause(until, writes_only)),
            ConnectionAction::Unblock { id: serial, how } => {
                self.actions.push(Action::Unblock(Unblock::new(serial, how)))
            }
            ConnectionAction::LoginFailed(incident) => {
                self.guard.login_failed(id, &self.clients[id], incident, &self.env)
            }
            ConnectionAction::Monitor => self.monitors.add(id, &mut self.clients, self.env.server_state()),
            ConnectionAction::Unpause => self.actions.push(Action::Pause(self.env.now(), false)),
            ConnectionAction::ResetStatistics => self.env.process().reset_statistics(),
        }
    }

    /// Closes the clients with these serial numbers, except those that are already closing.
    pub fn kill(&mut self, serials: &[u64]) {
        let killed = self.clients.select(|client| serials.contains(&client.serial) && !client.is_closing());
        killed.into_iter().for_each(|id| self.close_client(id));
    }

    /// Pauses all requests, or only writes, until `until`.
    pub const fn pause(&mut self, until: Moment, writes_only: bool) {
        self.pause = ClientPause::new(until, writes_only);
    }

    /// Fetches the shards' key counts for a request. `bytes` is the `INFO` request, or the shard's reply to the transaction that contains
    /// it.
    pub(crate) fn count_keys_for(
        &mut self,
        fan_out: B::FanOut,
        parent: RequestKey,
        bytes: &[u8],
        queued_in: Option<Box<ReplyPlan>>,
    ) {
        let info = lookup(b"info").expect("INFO is a command");
        let scatter = Scatter { info: true, queued_in, ..Scatter::new(Merge::Sum, false) };
        let request = &mut self.requests[parent];
        request.keep_reply(bytes, None);
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        self.await_answer(parent);
        fan_out.ask_all(self, parent, info, &request_of(&[b"INFO", b"keyspace"]));
    }

    /// Writes the reply, with the key counts that the shards could provide.
    pub(crate) fn finish_info(
        &mut self,
        parent: RequestKey,
        queued_in: Option<&ReplyPlan>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) {
        let key = self.requests[parent].client;
        let request = std::mem::take(&mut self.requests[parent].bytes);
        if let Some(plan) = queued_in {
            return self.merge_locally(key, Some(parent), plan, &request, &keys, out);
        }
        if let Some((spec, args)) = command_of(&request, &mut Vec::new()) {
            let action = self.execute_command(key, spec, args, (Vec::new(), keys), out);
            self.apply_action(key, action);
        }
    }
}
