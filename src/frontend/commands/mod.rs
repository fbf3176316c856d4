//! Commands of the connection: what a proxy and a node's plain RESP port answer by themselves.
//!
//! The caller has the connection. It parses a request, resolves it in the command table and, when its route is
//! [`Route::Connection`], calls [`answer`]: the request, the client's [`Session`] and the [`Context`] go in; the reply and a
//! [`ConnectionAction`] come out. Everything is decided here; the action is what only the caller can carry out.
//!
//! Invariants: no IO and no clock (`Context::now`); [`answer`] writes exactly one reply, or none where `CLIENT REPLY` says so.
//!
//! Deliberately absent: commands with keys (the shards'), and who listens to what (the backend's).
//!
//! [`Route::Connection`]: crate::protocol::command::Route::Connection

mod acl;
mod behind;
mod client;
mod client_filter;
mod cluster;
mod command;
mod config;
mod connection;
mod help;
mod info;
pub(super) mod local;
mod memory_request;
mod parameter_kind;
mod parameters;
mod replication;
mod server;
mod slow_log;
mod tracking;

#[cfg(test)]
mod golden;

use std::sync::atomic::{AtomicU64, AtomicUsize};

use arc_swap::ArcSwapOption;

use super::access::audit::Incident;
use super::access::{AccessControl, Users};
use super::routing::masters::ClusterPresence;
use super::{ClientView, ConnectionInfo, ServerStats, Session};
use crate::net::clock::Moment;
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::{REDIS_VERSION, errors};
use crate::topology::LogTime;

pub use behind::Behind;
pub use client_filter::ClientFilter;
pub use memory_request::MemoryRequest;
pub use parameters::Parameters;
pub use slow_log::{SlowLog, SlowRequest};

/// What all connections of a process share, between threads too.
#[derive(Debug, Default)]
pub struct ServerState {
    /// What `CONFIG` reads and sets.
    pub parameters: Parameters,
    /// The keys that nodes had evicted at the last `CONFIG RESETSTAT`.
    pub evicted_before: AtomicU64,
    /// The second of the last `SAVE` or `BGSAVE`.
    pub saved_at: AtomicU64,
    /// How many connections have said `MONITOR`.
    pub monitors: AtomicUsize,
    /// How many are being sent an RDB file.
    pub exports: AtomicUsize,
    /// What clients of Redis Cluster are told.
    pub cluster: ClusterPresence,
    /// What `SLOWLOG` reads.
    pub slow_log: SlowLog,
    /// What `INFO hotkeys` reads.
    pub hot_keys: arc_swap::ArcSwap<Vec<crate::protocol::reports::measures::HotKey>>,
    /// What `EVALSHA` finds without asking a shard.
    pub scripts: super::scripts::ScriptCache,
    /// The servers behind, where those are not Pontoon's own.
    pub behind: ArcSwapOption<Behind>,
}

impl ServerState {
    /// What the servers behind say of a parameter that is theirs; the outer none: it is this process's own.
    fn parameter_behind(&self, name: &str) -> Option<Option<String>> {
        let behind = self.behind.load();
        behind.as_ref().filter(|_| !Behind::OWN.contains(&name)).map(|behind| behind.parameter(name))
    }
}

/// What a process knows about itself. Asked only by the commands that report it.
pub trait ProcessInfo {
    /// The numbers of `INFO` and `MEMORY`.
    fn server_stats(&self) -> ServerStats;
    /// On how many replicas besides its leader an answered write is at least: a majority less one.
    fn replicas_acknowledging(&self) -> usize;
    /// How many databases a client may select.
    fn databases(&self) -> u8;
    /// Whether somebody carries out [`ConnectionAction::Messages`].
    fn has_messages(&self) -> bool {
        false
    }
    /// The proxies that share the slots, as far as is known. None: the cluster's level has no clients of Redis Cluster.
    fn roster(&self) -> Option<&[RosterEntry]> {
        Some(&[])
    }
    /// All connections of the process, by id.
    fn clients(&self) -> Vec<ClientView>;
}

/// Whether a command asks for [`ProcessInfo::clients`]: for all others the caller need not gather them.
pub fn needs_views(spec: &CommandSpec, args: Args<'_>) -> bool {
    matches!(spec.name, "client|list" | "client|kill" | "client|unblock")
        || spec.name == "client|tracking" && (3..args.len()).any(|at| args.is(at, "redirect"))
}

/// What a request is answered by, besides the session that it belongs to.
pub struct Context<'a> {
    /// What the connections of the process share.
    pub server_state: &'a ServerState,
    /// Who knows the rest of the process.
    pub process_info: &'a dyn ProcessInfo,
    /// The users, as this worker knows them.
    pub users: &'a Users,
    /// What all workers share about them.
    pub access: &'a AccessControl,
    /// The client's end of the connection.
    pub connection_info: &'a ConnectionInfo,
    /// The monotonic clock.
    pub now: Moment,
    /// The wall clock.
    pub wall: LogTime,
}

impl std::fmt::Debug for Context<'_> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_struct("Context")
            .field("connection_info", self.connection_info)
            .field("now", &self.now)
            .finish_non_exhaustive()
    }
}

/// What the caller is to do when the reply is written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum ConnectionAction {
    /// Nothing.
    None,
    /// Close this connection once everything before and this reply is sent.
    Close,
    /// Close the connections with these ids; this one, if it is among them, as with [`ConnectionAction::Close`].
    Kill(Vec<u64>),
    /// Take no requests from any client until then; only reads if `writes_only`.
    Pause {
        /// When to go on.
        until: Moment,
        /// Whether reads go on meanwhile.
        writes_only: bool,
    },
    /// End the wait of the connection with this id, if it is blocked.
    Unblock {
        /// The connection.
        id: u64,
        /// What it gets.
        how: CancelHow,
    },
    /// Take note of a login that failed.
    LoginFailed(Incident),
    /// Let the backend [carry out the rest](super::Backend::carry_out_messages).
    Messages,
    /// Show this connection the requests of all.
    Monitor,
    /// End a pause.
    Unpause,
    /// Set the counters behind [`ServerStats`] back to zero.
    ResetStatistics,
}

/// Answers a request whose route is the connection, into `out`.
pub fn answer(
    spec: &'static CommandSpec,
    args: Args<'_>,
    session: &mut Session,
    context: &Context<'_>,
    out: &mut Vec<u8>,
) -> ConnectionAction {
    let start = out.len();
    // Replies that were off come on with the reply to what switches them on.
    let switches_on =
        (spec.name == "client|reply" && args.is(2, "on")) || (spec.id == CommandId::Reset && session.has_replies_off());
    let wanted = session.starts_request() || switches_on;
    let mut call = Call { spec, args, session, context, reply: ReplyWriter::new(out, false) };
    call.renew_reply();
    let action = call.dispatch();
    if !wanted {
        out.truncate(start);
    }
    // Subscriptions are confirmed whatever `CLIENT REPLY` says.
    if wanted || spec.id != CommandId::PubSub { action } else { ConnectionAction::None }
}

/// One request on its way through a command.
struct Call<'a, 'b> {
    spec: &'static CommandSpec,
    args: Args<'a>,
    session: &'b mut Session,
    context: &'b Context<'b>,
    reply: ReplyWriter<'b>,
}

impl Call<'_, '_> {
    fn dispatch(&mut self) -> ConnectionAction {
        match self.spec.id {
            CommandId::Acl => self.acl(),
            CommandId::Asking => self.asking(),
            CommandId::Auth => return self.auth(),
            // Logs are compacted all the time.
            CommandId::BgRewriteAof => self.reply.simple("Background append only file rewriting started"),
            CommandId::BgSave => self.background_save(),
            CommandId::Client => return self.client(),
            CommandId::Cluster => self.cluster(),
            CommandId::Command => self.command(),
            CommandId::Config => return self.config(),
            CommandId::Debug => self.debug(),
            CommandId::Echo => self.echo(),
            CommandId::Failover | CommandId::PSync | CommandId::Sync => self.refuse_replication(),
            CommandId::Function | CommandId::Script => self.scripting(),
            CommandId::Hello => return self.hello().err().unwrap_or(ConnectionAction::None),
            CommandId::Info => self.info(),
            CommandId::LastSave => self.last_save(),
            CommandId::Latency => self.latency(),
            CommandId::Lolwut => self.lolwut(),
            CommandId::Memory => self.memory(),
            CommandId::Migrate => self.migrate(),
            CommandId::Module => self.module(),
            CommandId::Monitor => return self.monitor(),
            CommandId::Object => self.help(help::OBJECT),
            CommandId::PfSelfTest => match crate::keyspace::test_hyperloglog() {
                Ok(()) => self.reply.ok(),
                Err(error) => self.reply.error(&error),
            },
            CommandId::XGroup => self.help(help::XGROUP),
            CommandId::XInfo => self.help(help::XINFO),
            CommandId::Ping => self.ping(),
            CommandId::Quit => return self.quit(),
            CommandId::ReadOnly => self.read_only(),
            CommandId::ReadWrite => self.read_write(),
            CommandId::ReplConf => self.configure_replica(),
            CommandId::ReplicaOf | CommandId::SlaveOf => self.replica_of(),
            CommandId::Reset => return self.reset(),
            CommandId::Role => self.role(),
            CommandId::Save => self.save(),
            CommandId::Select => self.select(),
            CommandId::Shutdown => self.reply.error(errors::SHUTDOWN_REFUSED),
            CommandId::SlowLog => self.slow_log(),
            CommandId::SwapDb => self.swap_db(),
            CommandId::Time => self.time(),
            // Queued, it comes when there is nothing left to forget.
            CommandId::Unwatch => self.reply.ok(),
            CommandId::Wait => self.wait(),
            CommandId::WaitAof => self.wait_for_disks(),
            CommandId::PubSub if self.args.is(1, "help") => self.help(help::PUBSUB),
            CommandId::PubSub if self.spec.name.ends_with("channels") && self.args.len() > 3 => {
                self.subcommand_syntax()
            }
            _ if self.spec.group == CommandGroup::PubSub => match self.context.process_info.has_messages() {
                true => return ConnectionAction::Messages,
                false => self.reply.error(errors::MESSAGES_NEED_A_PROXY),
            },
            // Whoever routes by the table sends these to the shards.
            _ => self.reply.error("ERR this command needs a shard"),
        }
        ConnectionAction::None
    }

    /// Lets the reply follow the session's version of the protocol.
    fn renew_reply(&mut self) {
        self.reply.set_resp3(self.session.resp3());
    }

    /// The integer at `position`; `None` when the client was told what is wrong.
    fn integer(&mut self, position: usize, error: &str) -> Option<i64> {
        let number = crate::protocol::numbers::parse_i64(self.args.get(position));
        if number.is_none() {
            self.reply.error(error);
        }
        number
    }

    /// An error that quotes the client.
    fn error_quoting(&mut self, before: &str, quoted: &[u8], after: &str) {
        let mut error = Vec::new();
        crate::protocol::errors::write_quoting(&mut error, before, quoted, after);
        self.reply.raw(&error);
    }
}
