//! Connection commands: those that a proxy or a node's plain RESP port answers locally.
//!
//! The caller owns the connection. It parses a request, resolves it in the command table, and calls [`answer`] if the route is
//! [`Route::Connection`]. The inputs are the request, the client's [`Session`] and the [`Context`]. The outputs are the reply and a
//! [`ConnectionAction`]. All decisions are made here; the action is the part that only the caller can perform.
//!
//! Invariants: no I/O and no clock (`Context::now`); [`answer`] writes exactly one reply, or none if `CLIENT REPLY` suppresses it.
//!
//! Out of scope: commands with keys, which the shards execute, and subscriptions, which the backend holds.
//!
//! [`Route::Connection`]: crate::protocol::command::Route::Connection
//!
//! It may use `clients` and `process`. It changes only the session, and returns other side effects to the frontend.

mod acl;
mod client;
mod client_filter;
mod cluster;
mod command;
mod config;
mod connection;
#[cfg(test)]
mod golden;
mod help;
mod info;
mod replication;
mod sentinel;
mod server;
mod slow_log;
mod tracking;

pub use self::client_filter::ClientFilter;

use crate::net::clock::Moment;
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec};
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::Session;
use crate::proxy::process::{AccessControl, ClientView, ConnectionInfo, Incident, ServerState, ServerStats, Users};
use crate::topology::{Level, LogTime};

/// Information about the process, queried only by the commands that report it.
pub trait ProcessInfo {
    /// The statistics for `INFO` and `MEMORY`.
    fn server_stats(&self) -> ServerStats;

    /// Reports a reply that is not sent, because the client has turned replies off.
    fn note_muted(&self, _reply: &[u8]) {}
    /// The number of followers that are guaranteed to hold an acknowledged write: a majority minus one.
    fn replicas_acknowledging(&self) -> usize;
    fn databases(&self) -> u8;
    /// The feature level that clients may use.
    fn level(&self) -> Level;
    /// Whether the caller handles [`ConnectionAction::Messages`].
    fn has_messages(&self) -> bool {
        false
    }
    /// Checks whether there is memory for the calling client to track these key prefixes. The error is the reply.
    fn admit_prefixes(&self, _prefixes: &[&[u8]]) -> Result<(), String> {
        Ok(())
    }
    /// The known proxies that share the slots. `None` if the cluster's feature level does not support Redis Cluster clients.
    fn roster(&self) -> Option<&[RosterEntry]> {
        Some(&[])
    }
    /// Whether the catalog has the value of `notify-keyspace-events`.
    fn shares_events(&self) -> bool {
        false
    }
    /// The proxies that have recently left that roster.
    fn departed(&self) -> &[RosterEntry] {
        &[]
    }
    fn is_draining(&self) -> bool {
        false
    }
    /// Whether this is a node's own port.
    fn is_node(&self) -> bool {
        false
    }
    /// The nodes in `INFO room`.
    fn rooms(&self) -> Vec<crate::protocol::reports::room::NodeRoom> {
        Vec::new()
    }
    /// Whether it passes its readiness check.
    fn is_ready(&self) -> bool {
        true
    }
    /// All connections of the process, by id.
    fn clients(&self) -> Vec<ClientView>;
}

/// Whether a command asks for [`ProcessInfo::clients`]: for all others the caller need not gather them.
pub fn needs_views(spec: &CommandSpec, args: Args<'_>) -> bool {
    matches!(spec.name, "client|list" | "client|kill" | "client|unblock")
        || spec.name == "client|tracking" && (3..args.len()).any(|at| args.is(at, "redirect"))
}

/// Everything that is needed to answer a request, apart from its session.
pub struct Context<'a> {
    pub server_state: &'a ServerState,
    pub process_info: &'a dyn ProcessInfo,
    /// The users, as this worker knows them.
    pub users: &'a Users,
    /// The access control state that all workers share.
    pub access: &'a AccessControl,
    /// The calling connection's addresses and buffer sizes.
    pub connection_info: &'a ConnectionInfo,
    pub now: Moment,
    pub wall: LogTime,
}

/// What the caller must do after the reply is written.
#[derive(Clone, Debug, PartialEq, Eq)]
#[must_use]
pub enum ConnectionAction {
    None,
    /// Close this connection once all replies up to this one are sent.
    Close,
    /// Close the connections with these IDs. If this one is among them, close it as for [`ConnectionAction::Close`].
    Kill(Vec<u64>),
    /// Pause all clients' requests, or only their writes.
    Pause {
        until: Moment,
        writes_only: bool,
    },
    /// End the wait of the connection with this id, if it is blocked.
    Unblock {
        id: u64,
        /// Whether it gets a timeout or an error.
        how: CancelHow,
    },
    LoginFailed(Incident),
    /// Let the backend [carry out the rest](crate::proxy::features::Messages::execute).
    Messages,
    /// Put this connection into `MONITOR` mode.
    Monitor,
    Unpause,
    /// Set the counters behind [`ServerStats`] back to zero.
    ResetStatistics,
}

/// Executes a connection command, and appends its reply to `out`.
pub fn answer(
    spec: &'static CommandSpec,
    args: Args<'_>,
    session: &mut Session,
    context: &Context<'_>,
    out: &mut Vec<u8>,
) -> ConnectionAction {
    let start = out.len();
    // The command that turns replies back on gets a reply itself.
    let switches_on =
        (spec.name == "client|reply" && args.is(2, "on")) || (spec.id == CommandId::Reset && session.has_replies_off());
    let wanted = session.starts_request() || switches_on;
    let mut call = Call { spec, args, session, context, reply: ReplyWriter::new(out, false) };
    call.renew_reply();
    let action = call.dispatch();
    if !wanted {
        context.process_info.note_muted(&out[start..]);
        out.truncate(start);
    }
    // Subscriptions are confirmed whatever `CLIENT REPLY` says.
    if wanted || spec.id != CommandId::PubSub { action } else { ConnectionAction::None }
}

/// The state of one command while it executes.
pub(crate) struct Call<'a, 'b> {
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
            // Nothing to do: logs are compacted continuously.
            CommandId::BgRewriteAof => self.reply.simple("Background append only file rewriting started"),
            CommandId::BgSave | CommandId::Save => self.reply.error(crate::protocol::errors::NO_DUMP_FILE),
            CommandId::Client => return self.client(),
            CommandId::Cluster => self.cluster(),
            CommandId::Command => self.command(),
            CommandId::CommandLog => self.command_log(),
            CommandId::Config => return self.config(),
            CommandId::Debug => self.debug(),
            CommandId::Echo => self.echo(),
            CommandId::Failover | CommandId::PSync | CommandId::Sync => self.refuse_replication(),
            CommandId::Function | CommandId::Script => self.scripting(),
            CommandId::Hello => return self.hello().err().unwrap_or(ConnectionAction::None),
            CommandId::Info => self.info(),
            CommandId::JsonDebug => self.help(help::JSON_DEBUG),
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
            CommandId::XGroup => self.help(crate::protocol::help::XGROUP),
            CommandId::XInfo => self.help(crate::protocol::help::XINFO),
            CommandId::Ping => self.ping(),
            CommandId::Quit => return self.quit(),
            CommandId::ReadOnly => self.read_only(),
            CommandId::ReadWrite => self.read_write(),
            CommandId::ReplConf => self.configure_replica(),
            CommandId::ReplicaOf | CommandId::SlaveOf => self.replica_of(),
            CommandId::Reset => return self.reset(),
            CommandId::Role => self.role(),
            CommandId::Select => self.select(),
            CommandId::Sentinel => self.sentinel(),
            CommandId::Shutdown => self.reply.error(errors::SHUTDOWN_REFUSED),
            CommandId::SlowLog => self.slow_log(),
            CommandId::SwapDb => self.swap_db(),
            CommandId::Time => self.time(),
            // A queued `UNWATCH` runs at `EXEC`, when no watched keys are left.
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
            // A caller that routes by the command table sends these to the shards.
            _ => self.reply.error("ERR this command needs a shard"),
        }
        ConnectionAction::None
    }

    /// Switches the reply writer to the session's RESP version.
    fn renew_reply(&mut self) {
        self.reply.set_resp3(self.session.resp3());
    }

    /// Parses the integer at `position`. Returns `None` after writing an error reply.
    fn integer(&mut self, position: usize, error: &str) -> Option<i64> {
        let number = crate::protocol::numbers::parse_i64(self.args.get(position));
        if number.is_none() {
            self.reply.error(error);
        }
        number
    }

    /// Writes an error that quotes client input.
    fn error_quoting(&mut self, before: &str, quoted: &[u8], after: &str) {
        let mut error = Vec::new();
        crate::protocol::errors::write_quoting(&mut error, before, quoted, after);
        self.reply.raw(&error);
    }
}
