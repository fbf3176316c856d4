//! The interface between the router and a kind of shard.
//!
//! [`ShardMap`] says where keys are, [`BackendStats`] reports on the backend, and [`Backend`] executes requests. The defaults describe the
//! simplest backend. A backend borrows the [`Core`], and never delivers an answer itself.

use super::route::KeyLocation;
use super::scatter::SplitPlan;
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandError, CommandSpec, Merge};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{BackendState, Core, Misplaced, Request, RequestKey};
use crate::proxy::process::{
    ClientId, ClientRef, NodeIndex, OrderLimit, ServerStats, Settings, ShardIndex, WorkerStats,
};
use crate::topology::{Level, LogIndex, Selection, ShardName, Slot, Spread};

/// How often a worker needs a tick, from the most to the least frequent.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TickRate {
    /// Something waits on a short timer.
    Fast,
    Normal,
    /// No request has arrived for a while, so ticks can be infrequent.
    Idle,
}

/// What a backend knows about its shards: which slots they own, and which commands they support.
pub trait ShardMap {
    /// The shard that owns a slot, if known.
    fn owner(&self, slot: Slot) -> Option<ShardIndex>;

    fn shards(&self) -> impl Iterator<Item = ShardIndex>;

    /// The shard for a request without keys, which any shard can serve.
    fn any_shard(&self, _spec: &CommandSpec, _args: Args<'_>) -> Option<ShardIndex> {
        self.shards().next()
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName;

    fn spread(&self) -> Spread {
        Spread::ALL
    }

    /// The highest log index that a shard is known to have applied.
    fn applied(&self, _shard: ShardIndex) -> LogIndex {
        LogIndex(0)
    }

    /// Whether the shard of any of these slots has had no leader for a whole deadline. A request for it should hold up no others.
    fn is_any_down(&self, _slots: impl Iterator<Item = Slot>) -> bool {
        false
    }

    /// Whether that holds for this slot's shard, and none of its followers could answer a read either.
    fn is_unreadable(&self, _slot: Slot) -> bool {
        false
    }

    /// Whether a script call without keys may need to be forwarded to another shard, and can be.
    fn forwards_calls(&self) -> bool {
        false
    }

    /// Whether the shards can report their key counts now.
    fn can_count_keys(&self) -> bool {
        false
    }

    /// The round-trip time to the most distant node, or zero if all are near.
    fn round_trip(&self) -> std::time::Duration {
        std::time::Duration::ZERO
    }

    /// The step limit of scripts, unless it is the default.
    fn script_steps(&self) -> Option<u32> {
        None
    }

    /// Whether the shards support databases other than 0. `None` until it is known which of them are spread.
    fn has_databases(&self) -> Option<bool> {
        Some(false)
    }

    /// The feature level whose commands clients may use.
    fn command_level(&self) -> Level {
        self.enabled_level()
    }

    /// The feature level that requests from a proxy to its shards may use. Only Pontoon's nodes have one above the first.
    fn enabled_level(&self) -> Level {
        Level::FIRST
    }

    /// The order limit of a proxy without `--order`.
    fn default_order(&self) -> OrderLimit {
        OrderLimit::ALL
    }

    /// Looks up the command of a request. Fails if it is unknown or has the wrong number of arguments.
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError>;

    /// Where a request for one slot goes, if its owner is known.
    fn locate_slot(&self, slot: Slot) -> Option<KeyLocation> {
        Some(KeyLocation { shard: self.owner(slot)?, slot: Some(slot), is_multi_slot: false })
    }

    /// The shard that owns all keys of a request.
    /// Fails if the keys span several shards, or a slot's owner is unknown.
    #[inline]
    fn locate(&self, spec: &CommandSpec, args: Args<'_>, selection: Selection) -> Result<KeyLocation, Misplaced> {
        let mut found: Option<KeyLocation> = None;
        for slot in spec.slots(args, selection) {
            let shard = self.owner(slot).ok_or(Misplaced::NoOwner)?;
            match &mut found {
                None => found = Some(KeyLocation { shard, slot: Some(slot), is_multi_slot: false }),
                Some(location) if location.shard == shard => location.is_multi_slot |= location.slot != Some(slot),
                Some(_) => return Err(Misplaced::SeveralShards),
            }
        }
        // A command without keys that one shard answers may go to any.
        let any = || self.any_shard(spec, args).map(|shard| KeyLocation { shard, slot: None, is_multi_slot: false });
        found.or_else(any).ok_or(Misplaced::NoOwner)
    }
}

/// What a backend contributes to `INFO`, `WAIT`, `CLUSTER` and the metrics.
pub trait BackendStats {
    /// The nodes in `INFO room`.
    fn rooms(&self) -> Vec<crate::protocol::reports::room::NodeRoom> {
        Vec::new()
    }

    /// Adds the backend's figures to the process statistics.
    fn complete(&self, stats: ServerStats) -> ServerStats {
        stats
    }

    /// The known proxies that share the slots for Redis Cluster clients. `None` if the feature level does not support such clients.
    fn roster(&self, _now: Moment) -> Option<&[RosterEntry]> {
        Some(&[])
    }

    /// The proxies that have recently left that roster.
    fn departed(&self, _now: Moment) -> &[RosterEntry] {
        &[]
    }

    /// The number of followers that are guaranteed to hold an acknowledged write, on any shard.
    fn replicas_acknowledging(&self) -> usize {
        0
    }

    /// How much of the cluster it can reach now.
    fn reach(&self) -> Reach {
        Reach::All
    }

    /// Publishes the backend's counters to `stats`.
    fn report(&self, stats: &WorkerStats);
}

/// The shards that serve a frontend's requests.
pub trait Backend: BackendState + ShardMap + BackendStats {
    /// Whether it serves a node's own port. All keys of a request must then be on one shard, and a client is freed with its socket.
    const IS_NODE: bool = false;
    /// Whether its shards can coordinate cross-shard transactions, by two-phase commit.
    const COORDINATES: bool = false;
    /// Whether its shards are Redis servers. They do not check a script's commands against Pontoon's ACL rules. They
    /// also tie watches to a connection, so a request that involves watched keys must wait for all earlier ones.
    const HAS_EXTERNAL_SERVERS: bool = false;

    /// Whether requests wait for an unknown slot owner, and are retried if refused.
    const RETRIES: bool = false;
    /// Whether `PUBLISH` is a connection command, which the frontend sends when its turn comes.
    const HAS_MESSAGES: bool = false;

    fn new(settings: &Settings, now: Moment) -> Self;

    fn new_client(&self) -> Self::Client;

    /// The memory of the subscriptions that the backend holds itself.
    fn listener_bytes(&self) -> usize {
        0
    }

    /// Whether a client has such subscriptions.
    fn is_subscriber(_client: &Self::Client) -> bool {
        false
    }

    /// Whether these rights allow all of them.
    fn may_listen(&self, _core: &Core<Self>, _client: ClientId, _rights: &Rights) -> bool {
        true
    }

    /// Called before a batch of one client's requests is parsed.
    fn begin_intake(_client: &mut Self::Client) {}

    /// Called after the last request of that batch.
    fn end_intake(&mut self, _core: &mut Core<Self>, _client: ClientId) {}

    /// Whether a multi-slot request must wait, because its client's earlier requests for one of the slots are in flight to another shard.
    fn must_wait_for(&mut self, _core: &mut Core<Self>, _client: ClientId, _slots: impl Iterator<Item = Slot>) -> bool {
        false
    }

    /// Whether a command has to wait until its client's earlier requests are answered, because it could overtake one of them.
    fn could_overtake(&self, _core: &Core<Self>, _client: ClientId, _spec: &CommandSpec) -> bool {
        false
    }

    /// Whether all unanswered requests of a client are for this shard, as far as a script that strays depends on that.
    fn uses_only(&mut self, _core: &mut Core<Self>, _client: ClientId, _shard: ShardIndex) -> bool {
        true
    }

    /// Called when a client's watched keys or queued commands may have changed.
    fn session_changed(&mut self, _core: &mut Core<Self>, _client: ClientId) {}

    /// Encodes one shard's part of a split command.
    fn fill_part(request: &mut Request<Self>, args: Args<'_>, plan: &SplitPlan, part: usize, _merge: Merge) {
        let mut bytes = std::mem::take(&mut request.bytes);
        plan.write_part(args, part, &mut bytes);
        request.fill_with(bytes);
    }

    /// Makes a read ask its shard whether its keys are unchanged since a log index.
    fn check_read(_request: &mut Request<Self>, _shard: ShardIndex, _since: LogIndex) {}

    /// Fills the request for a [transaction](crate::protocol::internal::transaction).
    fn fill_transaction(request: &mut Request<Self>, transaction: Vec<u8>) {
        request.fill_with(transaction);
    }

    /// The node that has answered a request, if the backend keeps that.
    fn node_of(_: &mut Request<Self>) -> Option<&mut NodeIndex> {
        None
    }

    /// Dispatches a request to its shard.
    fn enqueue(&mut self, core: &mut Core<Self>, request: RequestKey, is_multi_slot: bool);

    /// Dispatches a cross-shard command or transaction to its coordinator.
    fn enqueue_cross_shard(&mut self, _core: &mut Core<Self>, _request: RequestKey) {
        unreachable!("only a backend that coordinates is given such a request");
    }

    /// Puts what a client [offers](super::PipelineOrder::offered) into a round, and later calls [`end_round`](super::end_round).
    fn join_round(&mut self, _client: ClientRef) {
        unreachable!("only a backend that coordinates has rounds");
    }

    /// Cancels a request whose answer is no longer needed.
    fn withdraw(&mut self, core: &mut Core<Self>, request: RequestKey);

    /// Cancels such a request, and frees its record.
    fn forget_request(&mut self, core: &mut Core<Self>, request: RequestKey) {
        self.withdraw(core, request);
        core.requests.free(request);
    }

    /// Ends the wait of a blocked client.
    fn end_wait(&mut self, core: &mut Core<Self>, client: ClientId, how: CancelHow);

    /// Tells the shards that a client has gone from its withdrawn wait, and gives back what it was granted but not sent.
    fn abandon_wait(&mut self, _core: &mut Core<Self>, _client: ClientId) {}

    /// Whether a client's last wait was granted a lease or a lock, and the reply is not sent yet.
    fn has_unsent_grant(&self, _core: &Core<Self>, _client: ClientId) -> bool {
        false
    }

    /// Called when a client has read some replies, or its output limit may have grown.
    fn output_sent(&mut self, _core: &mut Core<Self>, _client: ClientId) {}

    /// Called when a client disconnects, after all of its requests are freed.
    fn client_leaves(&mut self, _core: &mut Core<Self>, _client: ClientId) {}

    /// Whether [`Self::run_deferred`] has work to do.
    fn has_deferred_work(&self) -> bool {
        false
    }

    /// Does the work that this turn has unblocked.
    fn run_deferred(&mut self, _core: &mut Core<Self>) {}

    fn tick(&mut self, _core: &mut Core<Self>) {}

    /// Fails the requests that are past their deadline. Called ten times a second, and needed unless the shards enforce it.
    fn expire(&mut self, _core: &mut Core<Self>) {}

    fn tick_rate(&self, core: &Core<Self>) -> TickRate;
}
