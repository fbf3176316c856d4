//! Runs the connection and process [`commands`](crate::frontend::commands), which need no shard, and applies their side effects: killing
//! clients, pausing, and collecting client lists from other workers.

use std::net::SocketAddr;
use std::time::Duration;

use super::{ConnectionAction, Context, ProcessInfo, answer, needs_views};
use crate::frontend::backend::Backend;
use crate::frontend::connection::client::Client;
use crate::frontend::connection::pause::ClientPause;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::routing::scatter::Scatter;
use crate::frontend::stats::load::slow::WaitedFor;
use crate::frontend::stats::process::Process;
use crate::frontend::transaction::ReplyPlan;
use crate::frontend::{Action, ClientView, ConnectionInfo, Frontend, ServerStats, Transaction, slow_from};
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec, Merge, lookup, resolve};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array, write_array};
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
        self.backend.has_messages()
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
        self.real_clients().map(|(_, client)| client.session.view(&connection_info(client), self.now)).collect()
    }

    /// Delivers the other workers' connection lists to the client that requested them.
    pub fn take_views(&mut self, key: u32, id: u64, views: Vec<ClientView>) {
        if self.clients.get(key as usize).is_some_and(|client| client.id == id) {
            self.views_for.retain(|(asked, _)| *asked != id);
            self.views_for.push((id, views));
            self.resumable.push((key, id));
        }
    }

    /// Whether the connection lists that a client requested have arrived.
    pub(in crate::frontend) fn has_views(&self, key: u32) -> bool {
        let id = self.clients[key as usize].id;
        self.views_for.iter().any(|(asked, _)| *asked == id)
    }

    /// This worker's connections and any collected from other workers, with an up-to-date entry for the caller.
    fn all_views(&self, key: u32, args: Args<'_>) -> Vec<ClientView> {
        let client = &self.clients[key as usize];
        let mut clients = self.views();
        clients.retain(|view| view.id != client.id);
        clients.push(client.session.view(&asking(client, args), self.now));
        let others = self.views_for.iter().filter(|(asked, _)| *asked == client.id);
        clients.extend(others.flat_map(|(_, views)| views.iter().cloned()));
        clients.sort_unstable_by_key(|client| client.id);
        clients
    }

    /// Discards the other workers' connection lists, which are stale after one use.
    pub(in crate::frontend) fn forget_views(&mut self, key: u32) {
        let id = self.clients[key as usize].id;
        self.views_for.retain(|(asked, _)| *asked != id);
    }

    /// Answers a connection command.
    pub(in crate::frontend) fn answer_here(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) {
        let mut reply = self.pooled_buffer();
        let action = self.ask_here(key, spec, args, DatabaseKeys::default(), &mut reply);
        self.forget_views(key);
        if self.backend.has_blanks() {
            let request = self.claim(key, spec, 0);
            self.clients[key as usize].enlist(&mut self.requests, request);
            // A read after `CLIENT TRACKING` must not be answered before the nodes have started to record changes.
            if spec.id == CommandId::Client {
                self.await_answer(request);
            }
            self.answer_with(request, reply);
        } else {
            self.reply_here(key, |out| out.extend_from_slice(&reply));
            self.pool_buffer(reply);
        }
        self.carry_out(key, action);
        self.weigh_transaction(key);
    }

    /// Answers a connection command that was queued in a transaction.
    pub(in crate::frontend) fn answer_queued(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) {
        if spec.id == CommandId::Monitor {
            return ReplyWriter::new(out, false).error("ERR MONITOR isn't allowed for DENY BLOCKING client");
        }
        let action = self.ask_here(key, spec, args, keys, out);
        self.carry_out(key, action);
    }

    fn ask_here(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
        keys: DatabaseKeys,
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        self.audit_command(key, spec);
        let clients = if needs_views(spec, args) { self.all_views(key, args) } else { Vec::new() };
        let action = self.carry_out_for(key, spec, args, (clients, keys), out);
        if action == ConnectionAction::Messages {
            B::carry_out_messages(self, key, spec, args, out);
        }
        // The command may have changed the threshold. Its own duration is below the clock's resolution.
        self.slow_from = slow_from(&self.server_state);
        if self.slow_from == Some(Duration::ZERO) && !is_secret(spec, args) {
            self.keep_slow(key, args, Duration::ZERO, (WaitedFor::Proxy, None));
        }
        action
    }

    fn carry_out_for(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
        (clients, keys): (Vec<ClientView>, DatabaseKeys),
        out: &mut Vec<u8>,
    ) -> ConnectionAction {
        let wall = self.wall();
        let process_info = Asked { process: &self.process, backend: &self.backend, now: self.now, keys, clients };
        let client = &mut self.clients[key as usize];
        let connection_info = asking(client, args);
        let context = Context {
            server_state: &self.server_state,
            process_info: &process_info,
            users: &self.guard.users,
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

    fn carry_out(&mut self, key: u32, action: ConnectionAction) {
        match action {
            ConnectionAction::None | ConnectionAction::Messages => {}
            ConnectionAction::Close => self.end_client(key),
            ConnectionAction::Kill(ids) => {
                if ids.contains(&self.clients[key as usize].id) {
                    self.end_client(key);
                }
                self.actions.push(Action::Kill(ids));
            }
            ConnectionAction::Pause { until, writes_only } => self.actions.push(Action::Pause(until, writes_only)),
            ConnectionAction::Unblock { id, how } => self.actions.push(Action::Unblock(id, how)),
            ConnectionAction::LoginFailed(incident) => self.login_failed(key, incident),
            ConnectionAction::Monitor => self.add_monitor(key),
            ConnectionAction::Unpause => self.actions.push(Action::Pause(self.now, false)),
            ConnectionAction::ResetStatistics => self.process.reset_statistics(),
        }
    }

    /// Closes a client once all replies up to the current one are sent.
    pub(in crate::frontend) fn end_client(&mut self, key: u32) {
        self.clients[key as usize].closing = true;
        self.mark_client(key);
    }

    /// Closes the clients with these IDs, except those that are already closing.
    pub fn kill(&mut self, ids: &[u64]) {
        let killed = self.real_clients().filter(|(_, client)| ids.contains(&client.id) && !client.closing);
        let killed: Vec<u32> = killed.map(|(key, _)| key).collect();
        killed.into_iter().for_each(|key| self.close_client(key));
    }

    /// Pauses all requests, or only writes, until `until`.
    pub const fn pause(&mut self, until: Moment, writes_only: bool) {
        self.pause = ClientPause::new(until, writes_only);
    }

    /// Whether a request has to wait for the end of a pause.
    #[inline]
    pub(in crate::frontend) fn is_paused(&self, key: u32, spec: &CommandSpec) -> bool {
        self.pause.holds(self.now, || {
            let transaction = self.clients[key as usize].session.transaction();
            spec.is_write()
                || spec.publishes()
                || spec.id == CommandId::Exec && transaction.is_some_and(Transaction::writes)
        })
    }

    /// `CLIENT UNBLOCK`: unblocks the client with this ID, if it belongs to this worker.
    pub fn unblock(&mut self, id: u64, how: CancelHow) {
        let found = self.clients.iter().find(|(_, client)| client.id == id && client.blocked.is_some());
        if let Some(key) = found.map(|(key, _)| key as u32) {
            B::end_wait(self, key, how);
        }
    }

    /// Whether a request is an `INFO` that needs key counts from the shards.
    pub(in crate::frontend) fn wants_keys(&self, spec: &CommandSpec, args: Args<'_>) -> bool {
        let sections = ["keyspace", "default", "all", "everything"];
        let wanted = args.len() == 1 || (1..args.len()).any(|at| sections.iter().any(|section| args.is(at, section)));
        spec.id == CommandId::Info && wanted && self.backend.can_count_keys()
    }

    /// Starts an `INFO` by fetching the shards' key counts. [`Self::finish_info`] writes the reply.
    pub(in crate::frontend) fn take_info(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) {
        let whole = self.claim_whole(key, spec, args.bytes().len());
        self.count_keys_for(whole, args.bytes(), None);
    }

    /// Fetches the shards' key counts for a request. `bytes` is the `INFO` request, or the shard's reply to the transaction that contains
    /// it.
    pub(in crate::frontend) fn count_keys_for(
        &mut self,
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
        B::ask_all(self, whole, info, &command);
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
        let mut spans = Vec::new();
        if parse_array(&request, &mut spans).is_ok()
            && let Ok(spec) = resolve(Args::new(&request, &spans))
        {
            let action = self.carry_out_for(key, spec, Args::new(&request, &spans), (Vec::new(), keys), out);
            self.carry_out(key, action);
        }
    }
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
