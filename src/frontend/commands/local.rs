//! Runs the connection and process [`commands`](crate::frontend::commands), which need no shard, and applies their side effects: killing
//! clients, pausing, and collecting client lists from other workers.

use std::net::SocketAddr;
use std::time::Duration;

use super::{ConnectionAction, Context, ProcessInfo, answer, needs_views};
use crate::frontend::capabilities::{Capabilities, Capability, FanOut, PubSub};
use crate::frontend::connection::client::Client;
use crate::frontend::connection::pause::ClientPause;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::routing::route::command_of;
use crate::frontend::routing::scatter::Scatter;
use crate::frontend::stats::load::slow::WaitedFor;
use crate::frontend::stats::process::Process;
use crate::frontend::transaction::ReplyPlan;
use crate::frontend::{
    Action, Backend, ClientId, ClientRef, ClientView, ConnectionInfo, Frontend, ServerStats, Transaction, slow_from,
};
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec, Merge, lookup};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, write_array};
use crate::topology::{DATABASE_NUMBERS, LogTime};

/// The process information that the commands can query.
struct Asked<'a, B> {
    process: &'a Process,
    backend: &'a B,
    now: Moment,
    keys: DatabaseKeys,
    /// All connections, where the request is about them.
    clients: Vec<ClientView>,
}

impl<B: Backend> ProcessInfo for Asked<'_, B> {
    fn server_stats(&self) -> ServerStats {
        self.backend.complete(ServerStats { keys: self.keys.clone(), ..self.process.server_stats() })
    }

    fn replicas_acknowledging(&self) -> usize {
        self.backend.replicas_acknowledging()
    }

    fn databases(&self) -> u8 {
        if self.backend.has_databases() == Some(true) { DATABASE_NUMBERS } else { 1 }
    }

    fn has_messages(&self) -> bool {
        B::PubSub::SUPPORT.is_some_and(|it| it.is_available(self.backend))
    }

    fn roster(&self) -> Option<&[RosterEntry]> {
        self.backend.roster(self.now)
    }

    fn clients(&self) -> Vec<ClientView> {
        self.clients.clone()
    }
}

impl<B: Backend> Frontend<B> {
    /// The connections of this worker.
    pub fn views(&self) -> Vec<ClientView> {
        self.clients.connected().map(|(_, client)| client.session.view(&connection_info(client), self.now)).collect()
    }

    /// Delivers the other workers' connection lists to the client that requested them.
    pub fn take_views(&mut self, client: ClientRef, views: Vec<ClientView>) {
        if self.clients.find(client).is_some() {
            self.peer_views.insert(client.serial, views);
            self.clients.wake(client);
        }
    }

    /// If the other workers' connection lists are missing for a client, requests them and returns `true`.
    pub(in crate::frontend) fn must_collect_views(&mut self, id: ClientId) -> bool {
        let client = self.clients.reference(id);
        let is_missing = self.settings.workers > 1 && self.peer_views.get(client.serial).is_none();
        if is_missing {
            self.actions.push(Action::CollectViews(client));
        }
        is_missing
    }

    /// This worker's connections and any collected from other workers, with an up-to-date entry for the caller.
    fn all_views(&self, id: ClientId, args: Args<'_>) -> Vec<ClientView> {
        let client = &self.clients[id];
        let mut clients = self.views();
        clients.retain(|view| view.id != client.serial);
        clients.push(client.session.view(&asking(client, args), self.now));
        clients.extend_from_slice(self.peer_views.get(client.serial).unwrap_or_default());
        clients.sort_unstable_by_key(|view| view.id);
        clients
    }

    /// Answers a connection command.
    pub(in crate::frontend) fn answer_here(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) {
        let mut reply = self.clients.take_buffer();
        let action = self.ask_here(id, spec, args, DatabaseKeys::default(), &mut reply);
        self.peer_views.forget(self.clients[id].serial);
        if self.backend.with_blanks().is_some() {
            let request = self.claim(id, spec, 0);
            self.clients[id].enlist(&mut self.requests, request);
            // A read after `CLIENT TRACKING` must not be answered before the nodes have started to record changes.
            if spec.id == CommandId::Client {
                self.await_answer(request);
            }
            self.answer_with(request, reply);
        } else {
            self.reply_here(id, |out| out.extend_from_slice(&reply));
            self.clients.recycle(reply);
        }
        self.carry_out(id, action);
        self.account_transaction(id);
    }

    /// Answers a connection command that was queued in a transaction.
    pub(in crate::frontend) fn answer_queued(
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
        let action = self.ask_here(id, spec, args, keys, out);
        self.carry_out(id, action);
    }

    fn ask_here(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        self.audit_command(id, spec);
        let clients = if needs_views(spec, args) { self.all_views(id, args) } else { Vec::new() };
        let action = self.carry_out_for(id, spec, args, (clients, keys), out);
        if action == ConnectionAction::Messages
            && let Some(pubsub) = B::PubSub::SUPPORT
        {
            pubsub.execute(self, id, spec, args, out);
        }
        // The command may have changed the threshold. Its own duration is below the clock's resolution.
        self.slow_from = slow_from(&self.server_state);
        if self.slow_from == Some(Duration::ZERO) && !is_secret(spec, args) {
            self.keep_slow(id, args, Duration::ZERO, (WaitedFor::Proxy, None));
        }
        action
    }

    fn carry_out_for(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        (clients, keys): (Vec<ClientView>, DatabaseKeys),
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        let wall = self.wall();
        let process_info = Asked { process: &self.process, backend: &self.backend, now: self.now, keys, clients };
        let client = &mut self.clients[id];
        let connection_info = asking(client, args);
        let context = Context {
            server_state: &self.server_state,
            process_info: &process_info,
            users: self.guard.users(),
            access: &self.process.access,
            connection_info: &connection_info,
            now: self.now,
            wall,
        };
        answer(spec, args, &mut client.session, &context, out)
    }

    pub(in crate::frontend) fn wall(&self) -> LogTime {
        let (then, read) = self.wall;
        LogTime(then.0.saturating_add(self.now.since(read).as_millis() as u64))
    }

    fn carry_out(&mut self, id: ClientId, action: ConnectionAction) {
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
            ConnectionAction::Unblock { id: serial, how } => self.actions.push(Action::Unblock(serial, how)),
            ConnectionAction::LoginFailed(incident) => self.login_failed(id, incident),
            ConnectionAction::Monitor => self.monitors.add(id, &mut self.clients, &self.server_state),
            ConnectionAction::Unpause => self.actions.push(Action::Pause(self.now, false)),
            ConnectionAction::ResetStatistics => self.process.reset_statistics(),
        }
    }

    /// Closes the clients with these serial numbers, except those that are already closing.
    pub fn kill(&mut self, serials: &[u64]) {
        let killed = self.clients.select(|client| serials.contains(&client.serial) && !client.closing);
        killed.into_iter().for_each(|id| self.close_client(id));
    }

    /// Pauses all requests, or only writes, until `until`.
    pub const fn pause(&mut self, until: Moment, writes_only: bool) {
        self.pause = ClientPause::new(until, writes_only);
    }

    /// Whether a request has to wait for the end of a pause.
    #[inline]
    pub(in crate::frontend) fn is_paused(&self, id: ClientId, spec: &CommandSpec) -> bool {
        self.pause.holds(self.now, || {
            let transaction = self.clients[id].session.transaction();
            spec.is_write()
                || spec.publishes()
                || spec.id == CommandId::Exec && transaction.is_some_and(Transaction::writes)
        })
    }

    /// `CLIENT UNBLOCK`: unblocks the client with this serial number, if it belongs to this worker.
    pub fn unblock(&mut self, serial: u64, how: CancelHow) {
        for id in self.clients.select(|client| client.serial == serial && client.blocked.is_some()) {
            B::end_wait(self, id, how);
        }
    }

    /// Fetches the shards' key counts for a request. `bytes` is the `INFO` request, or the shard's reply to the transaction that contains
    /// it.
    pub(in crate::frontend) fn count_keys_for(
        &mut self,
        fan_out: B::FanOut,
        whole: RequestKey,
        bytes: &[u8],
        queued_in: Option<Box<ReplyPlan>>,
    ) {
        let info = lookup(b"info").expect("INFO is a command");
        let scatter = Scatter { info: true, queued_in, ..Scatter::new(Merge::Sum, false) };
        let request = &mut self.requests[whole];
        request.keep_reply(bytes, None);
        (request.state, request.answer) = (State::Scattered, Answer::Scatter(Box::new(scatter)));
        self.await_answer(whole);
        let mut command = Vec::new();
        write_array(&mut command, [&b"INFO"[..], b"keyspace"].into_iter());
        fan_out.ask_all(self, whole, info, &command);
    }

    /// Writes the reply, with the key counts that the shards could provide.
    pub(in crate::frontend) fn finish_info(
        &mut self,
        whole: RequestKey,
        queued_in: Option<&ReplyPlan>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) {
        let key = self.requests[whole].client;
        let request = std::mem::take(&mut self.requests[whole].bytes);
        if let Some(plan) = queued_in {
            return self.merge_here(key, plan, &request, &keys, out);
        }
        if let Some((spec, args)) = command_of(&request, &mut Vec::new()) {
            let action = self.carry_out_for(key, spec, args, (Vec::new(), keys), out);
            self.carry_out(key, action);
        }
    }
}

/// Whether a request is an `INFO` that includes the shards' key counts.
pub(in crate::frontend) fn wants_key_counts(spec: &CommandSpec, args: Args<'_>) -> bool {
    let has_keys = |at| ["keyspace", "default", "all", "everything"].iter().any(|section| args.is(at, section));
    spec.id == CommandId::Info && (args.len() == 1 || (1..args.len()).any(has_keys))
}

/// Whether a request may contain a password, and so must stay out of the slow log.
pub(in crate::frontend) fn is_secret(spec: &CommandSpec, args: Args<'_>) -> bool {
    let secrets = ["requirepass", "masterauth"];
    match spec.id {
        CommandId::Auth | CommandId::Hello | CommandId::Migrate => true,
        CommandId::Acl => matches!(spec.own_name(), "setuser" | "dryrun"),
        CommandId::Config => (2..args.len()).any(|at| secrets.iter().any(|secret| args.is(at, secret))),
        _ => false,
    }
}

/// The connection info of the calling client. Only the current request counts as its input.
fn asking<B: Backend>(client: &Client<B>, args: Args<'_>) -> ConnectionInfo {
    ConnectionInfo { input_bytes: args.bytes().len(), ..connection_info(client) }
}

/// A client's connection info.
pub(in crate::frontend) fn connection_info<B: Backend>(client: &Client<B>) -> ConnectionInfo {
    ConnectionInfo {
        address: text(client.address),
        local_address: text(client.local_address),
        descriptor: 0,
        input_bytes: client.input.len(),
        output_bytes: client.output.waiting_bytes(),
        is_blocked: client.blocked.is_some(),
    }
}

pub(in crate::frontend) fn text(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "unknown:0".to_owned(), |address| address.to_string())
}
