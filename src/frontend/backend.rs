//! What a kind of shards brings to the side that faces clients: who owns a slot, how requests are sent, what becomes of their answers.
//!
//! A backend is a type, and [`Frontend`] is compiled for each. Most calls get the whole of both as `side`: what a request needs is on the one
//! and the other, and an answer may come at once.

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

/// Whether a request was taken.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Taken {
    /// It was, and is answered or will be.
    Yes,
    /// Not yet: its client is not read until it can be.
    Later,
}

/// The shards behind the clients.
pub trait Backend: Sized + Debug + 'static {
    /// What it keeps of a client.
    type Client: Debug;
    /// What it keeps of a request; by default as of one that just came.
    type Request: Debug + Default;

    /// Whether the owner of a slot may be heard of later, so that requests wait for that.
    const HEARS_OF_OWNERS: bool;
    /// Whether it tells clients that watch or wait apart by their connections, so that all before such a request has to be answered first.
    const TELLS_CLIENTS_APART: bool;
    /// Whether a request with keys of several shards is cut, and the parts sent to each.
    const CUTS_REQUESTS: bool = true;
    /// Whether what a script calls is held to the rules of its caller.
    const CHECKS_SCRIPTS: bool = true;
    /// Whether it sends a request again that was refused, so that a call may go without its source at first.
    const SENDS_AGAIN: bool = false;

    /// One that knows nothing yet.
    fn new(settings: &Settings, now: Moment) -> Self;
    /// What it keeps of a client that just came.
    fn new_client(&self) -> Self::Client;

    /// The shard of a slot, as far as is known.
    fn owner(&self, slot: Slot) -> Option<ShardIndex>;
    /// The shards that have slots.
    fn shards(&self) -> impl Iterator<Item = ShardIndex>;
    /// The shard for a request that names no keys, so that any will do.
    fn any_shard(&self, _spec: &CommandSpec, _args: Args<'_>) -> Option<ShardIndex> {
        self.shards().next()
    }
    /// Whether a call without keys may have to be sent on to another shard, and can be.
    fn forwards_calls(&self) -> bool {
        false
    }
    /// Whether a shard can coordinate a request whose keys are of several; none: that is not known yet.
    fn coordinates(&self) -> Option<bool> {
        Some(false)
    }
    /// What a shard is called.
    fn shard_name(&self, shard: ShardIndex) -> &ShardName;
    /// Which databases are spread.
    fn spread(&self) -> Spread {
        Spread::ALL
    }
    /// Whether a request can name another database than number 0 to its shard; none: that is not known yet.
    fn has_databases(&self) -> Option<bool> {
        Some(false)
    }
    /// Whether the shards can say now how many keys they have.
    fn can_count_keys(&self) -> bool;
    /// The command that a request is for.
    ///
    /// # Errors
    /// None is known, or it has the wrong number of arguments.
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError>;

    /// The requests that a client has sent are about to be parsed, one after the other.
    fn begin_intake(_client: &mut Self::Client) {}

    /// No more of them follow for now.
    fn end_intake(_side: &mut Frontend<Self>, _client: u32) {}

    /// Whether a command has to wait until its client's earlier requests are answered, because it could overtake one of them.
    fn could_overtake(_side: &Frontend<Self>, _client: u32, _spec: &CommandSpec) -> bool {
        false
    }

    /// A client has read some of its replies, or may have been given more room for them.
    fn output_sent(_side: &mut Frontend<Self>, _client: u32) {}

    /// A request that could not be resolved: its command after all, or what became of it.
    fn take_unresolved(
        side: &mut Frontend<Self>,
        client: u32,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Taken> {
        Err(side.refuse_unresolved(client, args, error))
    }

    /// Takes a request whose command each backend treats in its own way: those over all keys, cursors, and those that may block.
    fn take(side: &mut Frontend<Self>, client: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken;

    /// Takes a command of the connection, if it treats that in its own way too.
    fn take_connection(
        _side: &mut Frontend<Self>,
        _client: u32,
        _spec: &'static CommandSpec,
        _args: Args<'_>,
    ) -> Option<Taken> {
        None
    }

    /// Puts what it knows into the numbers of the process, for `INFO` and its like.
    fn complete(&self, stats: ServerStats) -> ServerStats {
        stats
    }

    /// The proxies that share the slots for clients of Redis Cluster, as far as is known. None: the cluster's level has no such clients.
    fn roster(&self, _now: Moment) -> Option<&[RosterEntry]> {
        Some(&[])
    }

    /// Whether a command of the connection is one that servers carry out here, so that it cannot be queued.
    fn is_of_servers(_spec: &CommandSpec) -> bool {
        false
    }

    /// Whether a request over several slots has to wait, since earlier ones of its client for one of them are on their way elsewhere.
    fn must_wait_for(_side: &mut Frontend<Self>, _client: u32, _slots: impl Iterator<Item = Slot>) -> bool {
        false
    }

    /// Fills the request for one shard's part of a command that is cut.
    fn fill_part(_request: &mut Request<Self>, _args: Args<'_>, _cut: &Cut, _part: usize, _merge: Merge) {
        unreachable!("nothing is cut: `CUTS_REQUESTS`");
    }

    /// Fills the request for a [transaction](crate::protocol::internal::transaction).
    fn fill_transaction(request: &mut Request<Self>, transaction: Vec<u8>);

    /// Sends a request on its way to its shard. `many`: it has keys of several slots.
    fn launch(side: &mut Frontend<Self>, request: RequestKey, many: bool);

    /// Sends a command or a transaction on its way to the shard that coordinates it.
    fn launch_cross_shard(_side: &mut Frontend<Self>, _request: RequestKey) {
        unreachable!("no shard does: `coordinates`");
    }

    /// Lets every shard answer `command`; `whole` is the request whose parts those are.
    fn ask_all(_side: &mut Frontend<Self>, _whole: RequestKey, _spec: &'static CommandSpec, _command: &[u8]) {
        unreachable!("shards are not asked for their keys: `can_count_keys`");
    }

    /// All parts of a request are answered.
    fn parts_answered(side: &mut Frontend<Self>, whole: RequestKey) {
        let merged = side.merge_parts(whole, |_| true);
        side.answer_with(whole, merged.bytes);
    }

    /// A request has an answer that [it has to look at first](super::routing::request::Answer::Backend).
    fn answered(_side: &mut Frontend<Self>, _request: RequestKey, _body: &[u8], _large: Option<Bytes>) {
        unreachable!("the backend gave no request such an answer");
    }

    /// Ends the wait of a blocked client.
    fn end_wait(side: &mut Frontend<Self>, client: u32, how: CancelHow);

    /// Whether a client's last wait was granted a lease or a lock, and the reply is not sent yet.
    fn has_unsent_grant(_side: &Frontend<Self>, _client: u32) -> bool {
        false
    }

    /// What a client watches or queued may have changed.
    fn session_changed(_side: &mut Frontend<Self>, _client: u32) {}

    /// Whether a client subscribes to something.
    fn is_subscriber(side: &Frontend<Self>, client: u32) -> bool {
        side.clients[client as usize].session.is_subscriber()
    }

    /// Whether these rights allow all channels that a client listens to.
    fn may_listen(_side: &Frontend<Self>, _client: u32, _rights: &Rights) -> bool {
        true
    }

    /// Whether it takes [what commands of the connection mean for messages](Self::carry_out_messages).
    fn has_messages(&self) -> bool {
        false
    }

    /// Carries out a command about messages, or follows one that has changed what a client tracks. It appends to the reply, and may
    /// leave blanks in it.
    fn carry_out_messages(_side: &mut Frontend<Self>, _client: u32, _: &CommandSpec, _: Args<'_>, _out: &mut Vec<u8>) {}

    /// Whether the reply that is being written has blanks, so that it goes to [`Self::hold_reply`].
    fn has_blanks(&self) -> bool {
        false
    }

    /// Answers a request by this reply when its blanks are filled.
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

    /// What a slow request waited for whose reply has so many bytes, 0 if there is none, and at which shard.
    fn waited_for(
        side: &Frontend<Self>,
        request: &Request<Self>,
        reply_bytes: usize,
    ) -> (WaitedFor, Option<ShardName>) {
        (WaitedFor::by_kind(request, reply_bytes), Some(side.backend.shard_name(request.shard).clone()))
    }

    /// Nobody waits for the answer to a request any more.
    fn withdraw(side: &mut Frontend<Self>, request: RequestKey);

    /// A client goes away. None of its requests is left.
    fn client_leaves(side: &mut Frontend<Self>, client: u32);

    /// Catches up on what became possible in this turn.
    fn settle(side: &mut Frontend<Self>);
    /// Does what is due by the clock.
    fn tick(side: &mut Frontend<Self>);
    /// Gives up requests that waited for too long; called ten times a second.
    fn expire(side: &mut Frontend<Self>);
    /// The process ends, and may say so to those who would miss it.
    fn say_farewell(_side: &mut Frontend<Self>) {}
    /// Whether something waits for a moment, so that ticks should come soon.
    fn is_waiting(side: &Frontend<Self>) -> bool;
    /// Whether ticks may be rare.
    fn is_at_rest(_side: &Frontend<Self>) -> bool {
        false
    }
    /// On how many replicas besides its leader an answered write is at least, whichever shard took it.
    fn replicas_acknowledging(&self) -> usize {
        0
    }
    /// Writes down what it counts.
    fn report(&self, stats: &WorkerStats);
}
