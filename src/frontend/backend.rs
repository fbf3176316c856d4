//! The interface between the frontend and a kind of shard: slot ownership, sending requests, and handling their answers.
//!
//! [`Frontend`] is monomorphized for each backend type. Most methods receive the frontend, which contains the backend, as `side`: a request
//! needs state from both, and may be answered immediately.

use std::fmt::Debug;

use bytes::Bytes;

use super::connection::subscriptions::Redirected;
use super::routing::request::{Request, RequestKey};
use super::routing::scatter::Cut;
use super::stats::load::slow::WaitedFor;
use super::stats::metrics::WorkerStats;
use super::{Frontend, ServerStats, Settings};
use crate::cluster_view::routing::ShardIndex;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandError, CommandSpec, Merge};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::request::Args;
use crate::topology::{Level, ShardName, Slot, Spread};

/// Whether a request was accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// Accepted: it has been answered, or will be.
    Yes,
    /// Not yet: the client is not read until the request can be accepted.
    Later,
}

/// The shards that serve a frontend's requests.
pub trait Backend: Sized + Debug + 'static {
    /// Per-client backend state.
    type Client: Debug;
    /// Per-request backend state. The default is that of a new request.
    type Request: Debug + Default;

    /// Whether a slot's unknown owner may be learned later, so that requests should wait for it.
    const HEARS_OF_OWNERS: bool;
    /// Whether watching and blocked clients are identified by their backend connection, so that such a request must wait for all earlier
    /// ones.
    const TELLS_CLIENTS_APART: bool;
    /// Whether a request with keys on several shards is split into one part per shard.
    const CUTS_REQUESTS: bool = true;
    /// Whether the commands that a script calls are checked against the caller's ACL rules.
    const CHECKS_SCRIPTS: bool = true;
    /// Whether refused requests are retried, so that a script call can first be sent without its source.
    const SENDS_AGAIN: bool = false;

    /// Creates a backend with no knowledge of the cluster.
    fn new(settings: &Settings, now: Moment) -> Self;
    /// The state for a new client.
    fn new_client(&self) -> Self::Client;

    /// The shard that owns a slot, if known.
    fn owner(&self, slot: Slot) -> Option<ShardIndex>;
    /// The shards that have slots.
    fn shards(&self) -> impl Iterator<Item = ShardIndex>;
    /// The shard for a request without keys, which any shard can serve.
    fn any_shard(&self, _spec: &CommandSpec, _args: Args<'_>) -> Option<ShardIndex> {
        self.shards().next()
    }
    /// Whether a script call without keys may need to be forwarded to another shard, and can be.
    fn forwards_calls(&self) -> bool {
        false
    }
    /// Whether a shard can coordinate a cross-shard transaction. `None` if not known yet.
    fn coordinates(&self) -> Option<bool> {
        Some(false)
    }
    /// The name of a shard.
    fn shard_name(&self, shard: ShardIndex) -> &ShardName;
    /// Which databases are spread.
    fn spread(&self) -> Spread {
        Spread::ALL
    }
    /// Whether the shards support databases other than 0. `None` if not known yet.
    fn has_databases(&self) -> Option<bool> {
        Some(false)
    }
    /// Whether the shards can currently report their key counts.
    fn can_count_keys(&self) -> bool;
    /// Looks up the command of a request.
    ///
    /// # Errors
    /// The command is unknown, or has the wrong number of arguments.
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError>;

    /// Called before a batch of one client's requests is parsed.
    fn begin_intake(_client: &mut Self::Client) {}

    /// Called after the last request of that batch.
    fn end_intake(_side: &mut Frontend<Self>, _client: u32) {}

    /// Whether a command has to wait until its client's earlier requests are answered, because it could overtake one of them.
    fn could_overtake(_side: &Frontend<Self>, _client: u32, _spec: &CommandSpec) -> bool {
        false
    }

    /// Called when a client has read some replies, or its output limit may have grown.
    fn output_sent(_side: &mut Frontend<Self>, _client: u32) {}

    /// Handles a request that failed to resolve. Returns a command to use after all, or the request's outcome.
    fn take_unresolved(
        side: &mut Frontend<Self>,
        client: u32,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Taken> {
        Err(side.refuse_unresolved(client, args, error))
    }

    /// Accepts a command with backend-specific handling: commands over all keys, cursors, and commands that may block.
    fn take(side: &mut Frontend<Self>, client: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken;

    /// Accepts a connection command, if the backend has its own handling for it.
    fn take_connection(
        _side: &mut Frontend<Self>,
        _client: u32,
        _spec: &'static CommandSpec,
        _args: Args<'_>,
    ) -> Option<Taken> {
        None
    }

    /// Adds the backend's figures to the process statistics, for `INFO` and similar commands.
    fn complete(&self, stats: ServerStats) -> ServerStats {
        stats
    }

    /// The known proxies that share the slots for Redis Cluster clients. `None` if the feature level does not support such clients.
    fn roster(&self, _now: Moment) -> Option<&[RosterEntry]> {
        Some(&[])
    }

    /// Whether this backend's servers execute a connection command, so that it cannot be queued in a transaction.
    fn is_of_servers(_spec: &CommandSpec) -> bool {
        false
    }

    /// Whether a multi-slot request must wait, because its client's earlier requests for one of the slots are in flight to another shard.
    fn must_wait_for(_side: &mut Frontend<Self>, _client: u32, _slots: impl Iterator<Item = Slot>) -> bool {
        false
    }

    /// Encodes one shard's part of a split command.
    fn fill_part(_request: &mut Request<Self>, _args: Args<'_>, _cut: &Cut, _part: usize, _merge: Merge) {
        unreachable!("nothing is cut: `CUTS_REQUESTS`");
    }

    /// Fills the request for a [transaction](crate::protocol::internal::transaction).
    fn fill_transaction(request: &mut Request<Self>, transaction: Vec<u8>);

    /// Dispatches a request to its shard. `many` means that it has keys in several slots.
    fn launch(side: &mut Frontend<Self>, request: RequestKey, many: bool);

    /// Dispatches a cross-shard command or transaction to its coordinator.
    fn launch_cross_shard(_side: &mut Frontend<Self>, _request: RequestKey) {
        unreachable!("no shard does: `coordinates`");
    }

    /// Sends `command` to every shard, as parts of the request `whole`.
    fn ask_all(_side: &mut Frontend<Self>, _whole: RequestKey, _spec: &'static CommandSpec, _command: &[u8]) {
        unreachable!("shards are not asked for their keys: `can_count_keys`");
    }

    /// All parts of a request are answered.
    fn parts_answered(side: &mut Frontend<Self>, whole: RequestKey) {
        let merged = side.merge_parts(whole, |_| true);
        side.answer_with(whole, merged.bytes);
    }

    /// Handles an answer that [the backend must process first](super::routing::request::Answer::Backend).
    fn answered(_side: &mut Frontend<Self>, _request: RequestKey, _body: &[u8], _large: Option<Bytes>) {
        unreachable!("the backend gave no request such an answer");
    }

    /// Ends the wait of a blocked client.
    fn end_wait(side: &mut Frontend<Self>, client: u32, how: CancelHow);

    /// Whether a client's last wait was granted a lease or a lock, and the reply is not sent yet.
    fn has_unsent_grant(_side: &Frontend<Self>, _client: u32) -> bool {
        false
    }

    /// Called when a client's watched keys or queued commands may have changed.
    fn session_changed(_side: &mut Frontend<Self>, _client: u32) {}

    /// Whether a client subscribes to something.
    fn is_subscriber(side: &Frontend<Self>, client: u32) -> bool {
        side.clients[client as usize].session.is_subscriber()
    }

    /// Whether these rights allow all channels that a client subscribes to.
    fn may_listen(_side: &Frontend<Self>, _client: u32, _rights: &Rights) -> bool {
        true
    }

    /// Whether the backend handles [the pub/sub effects of connection commands](Self::carry_out_messages).
    fn has_messages(&self) -> bool {
        false
    }

    /// Executes a pub/sub command, or applies a change to a client's key tracking. It appends to the reply, and may leave blanks in it to
    /// be filled in later.
    fn carry_out_messages(_side: &mut Frontend<Self>, _client: u32, _: &CommandSpec, _: Args<'_>, _out: &mut Vec<u8>) {}

    /// Whether the reply that is being written has blanks, so that it goes to [`Self::hold_reply`].
    fn has_blanks(&self) -> bool {
        false
    }

    /// Holds this reply until its blanks are filled in, then answers the request with it.
    fn hold_reply(_side: &mut Frontend<Self>, _request: RequestKey, _reply: Vec<u8>) {
        unreachable!("no blanks are left: `has_blanks`");
    }

    /// The feature level that requests from a proxy to its shards may use.
    fn offered_level(&self) -> Level {
        Level::FIRST
    }

    /// Tracks the [keys that the scripts of a request have read](crate::protocol::script::KeysRead), before the client gets the reply.
    fn track_keys_read(_side: &mut Frontend<Self>, _request: RequestKey, _keys: &[u8]) {}

    /// Passes on an invalidation that a worker has sent by [`Action::Redirect`](super::Action::Redirect).
    fn take_redirected(_side: &mut Frontend<Self>, _redirected: Redirected) {}

    /// What a slow request waited for, and at which shard. `reply_bytes` is 0 if there is no reply.
    fn waited_for(
        side: &Frontend<Self>,
        request: &Request<Self>,
        reply_bytes: usize,
    ) -> (WaitedFor, Option<ShardName>) {
        (WaitedFor::by_kind(request, reply_bytes), Some(side.backend.shard_name(request.shard).clone()))
    }

    /// Cancels a request whose answer is no longer needed.
    fn withdraw(side: &mut Frontend<Self>, request: RequestKey);

    /// Called when a client disconnects, after all of its requests are freed.
    fn client_leaves(side: &mut Frontend<Self>, client: u32);

    /// Does the work that this turn has unblocked.
    fn settle(side: &mut Frontend<Self>);
    /// Runs the backend's timers.
    fn tick(side: &mut Frontend<Self>);
    /// Fails the requests that are past their deadline. Called ten times a second.
    fn expire(side: &mut Frontend<Self>);
    /// Called at shutdown, so that the backend can notify peers that would otherwise miss this process.
    fn say_farewell(_side: &mut Frontend<Self>) {}
    /// Whether something waits on a timer, so that the next tick should come soon.
    fn is_waiting(side: &Frontend<Self>) -> bool;
    /// Whether ticks can be infrequent.
    fn is_at_rest(_side: &Frontend<Self>) -> bool {
        false
    }
    /// The number of followers that are guaranteed to hold an acknowledged write, on any shard.
    fn replicas_acknowledging(&self) -> usize {
        0
    }
    /// Publishes the backend's counters to `stats`.
    fn report(&self, stats: &WorkerStats);
}
