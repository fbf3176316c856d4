//! The backend for shards on Pontoon's own nodes: decides what to send to each node, and handles the responses.
//!
//! A request arrives with its shard already chosen, and joins its client's queue for that shard (`queue`). It is dispatched to a node's
//! output buffer or waits (`dispatch`), and changes queues if its slot moves (`reroute`). Its reply goes to the client (`answer`).
//! `nodes` manages the node connections and the status that nodes report.
//!
//! Invariant: a write is retried under the same write ID (`write_ids`) until it is answered or its deadline passes, so its shard executes
//! it only once.

mod accept;
mod all_keys;
mod answer;
mod blocked;
mod client;
mod cross_shard_waits;
mod delay;
mod dispatch;
mod orphans;
mod outages;
mod pacing;
mod queue;
mod read_order;
mod reply_memory;
mod request;
mod reroute;
mod resplit;
mod sending;
mod slow_followers;
mod straying;
mod target;
#[cfg(test)]
mod tests;
mod write_ids;

pub use self::all_keys::AllKeys;
pub use self::request::PendingKind;

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use self::client::RaftClient;
use self::request::{RaftRequest, SplitParts};
use self::write_ids::WriteIds;
use self::write_ids::large_replies::LargeReplies;
use crate::cluster::readiness::Reach;
use crate::keyspace::is_search;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandError, CommandId, CommandSpec, Merge, Route, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{FenceMail, Redirected, RequestKey};
use crate::proxy::frontend::{Frontend, Merged};
use crate::proxy::leaders::{AT_REST_AFTER, Links, RoutingTable};
use crate::proxy::process::{
    ClientId, ClientRef, Departure, NodeIndex, NodeStats, ReadStats, ServerStats, Settings, ShardIndex, ShardStats,
    WaitedFor, WorkerStats,
};
use crate::proxy::routing::{
    Acceptance, Backend, BackendStats, CrossShard, FanOut, PubSub, ShardMap, SplitPlan, Subscribers, Supported,
    TickRate, Unsupported,
};
use crate::random::Random;
use crate::topology::gates::{
    CROSS_SHARD_FROM, DATABASES_FROM, MESSAGES_FROM, ROSTER_FROM, SCRIPTS_FROM, SEARCH_FROM, SWAP_FROM, SYNC_FROM,
};
use crate::topology::{Catalog, Level, ShardName, Slot, Spread};

/// A timeout that is due within this time gets an extra tick.
const SOON: Duration = Duration::from_millis(20);

/// One worker's frontend, with Pontoon's own nodes as its backend.
pub type RaftFrontend = Frontend<RaftShards>;
pub(crate) type Clients = crate::proxy::clients::ClientTable<RaftShards>;
pub(crate) type Request = crate::proxy::clients::Request<RaftShards>;
pub(crate) type Requests = crate::proxy::clients::Requests<RaftShards>;

/// One worker's view of the shards and nodes, and its node connections.
#[derive(Debug)]
pub struct RaftShards {
    pub(crate) rng: Random,
    pub(crate) routing: RoutingTable,
    pub(crate) catalog: Option<Arc<Catalog>>,
    /// The feature level whose commands clients may use.
    pub(crate) enabled_level: Level,
    /// The step limit of scripts that the catalog sets.
    pub(crate) script_steps: Option<u32>,
    pub(crate) other_proxies: crate::proxy::features::OtherProxies,
    /// Present while clients listen for proxies that leave.
    departures: Option<crate::proxy::leaders::Departures>,
    pub(crate) arrivals: crate::proxy::features::Arrivals,
    pub(crate) catalog_fetch: crate::proxy::leaders::CatalogFetch,
    pub(crate) last_report: crate::proxy::leaders::LastReport,
    pub(crate) load: crate::proxy::leaders::LoadForwarder,
    pub(crate) links: Links,
    pub(crate) isolation: crate::proxy::leaders::Isolation,
    pub(crate) slow_followers: slow_followers::SlowFollowers,
    pub(crate) local_addresses: crate::proxy::leaders::LocalAddresses,
    leaderless: outages::LeaderlessShards,
    pub(crate) node_stats: Vec<Arc<NodeStats>>,
    pub(crate) shard_stats: Vec<Arc<ShardStats>>,
    /// Whether each shard appears in the metrics. It does once more than its ID is known.
    pub(crate) shown: Vec<bool>,
    pub(crate) read_stats: Vec<Vec<(NodeIndex, Arc<ReadStats>)>>,
    write_ids: WriteIds,
    pub(crate) searches: crate::proxy::features::Searches,
    large_replies: LargeReplies,
    pub(crate) pubsub: Box<crate::proxy::features::PubSubState>,
    /// The last known leader node of each shard.
    leaders: Vec<Option<NodeIndex>>,
    /// Queues that wait for a node or for a backoff to end.
    retry_list: Vec<(ClientRef, ShardIndex)>,
    wait_ends: blocked::WaitEnds,
    orphan_requests: orphans::OrphanRequests,
    /// The request count at the last tick, and the time of the last activity.
    activity: (u64, Moment),
    /// Whether `settle` has work to do.
    pub(crate) recheck: bool,
}

impl ShardMap for RaftShards {
    #[inline]
    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        self.routing.owner(slot)
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        self.routing.owners()
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.routing.shard(shard).name
    }

    #[inline]
    fn spread(&self) -> Spread {
        self.catalog.as_ref().map_or(Spread::DEFAULT, |catalog| catalog.spread)
    }

    fn routing_changes(&self) -> u64 {
        self.routing.changes()
    }

    fn is_any_down(&self, slots: impl Iterator<Item = Slot>) -> bool {
        let mut shards = slots.filter_map(|slot| self.routing.owner(slot));
        self.leaderless.has_down() && shards.any(|shard| self.leaderless.is_down(shard, &self.routing))
    }

    fn is_unreadable(&self, slot: Slot) -> bool {
        self.routing.owner(slot).is_some_and(|shard| self.leaderless.is_down_for_nodes(shard, &self.routing))
    }

    fn round_trip(&self) -> std::time::Duration {
        self.links.round_trip()
    }

    fn script_steps(&self) -> Option<u32> {
        self.script_steps
    }

    fn has_databases(&self) -> Option<bool> {
        self.is_enabled(DATABASES_FROM)
    }

    fn has_standalone_databases(&self) -> bool {
        self.catalog.as_ref().is_some_and(|catalog| catalog.has_standalone_databases)
    }

    fn enabled_level(&self) -> Level {
        self.enabled_level
    }

    #[inline]
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        resolve_at(args, self.enabled_level)
    }
}

impl BackendStats for RaftShards {
    /// If there is a memory limit, also reports the bytes that count against it.
    fn complete(&self, stats: ServerStats) -> ServerStats {
        let memory = crate::proxy::leaders::total(self.catalog.as_deref(), &self.links);
        // At the first feature level, nodes are not asked.
        let accounted_bytes = (!self.level().is_first()).then_some(memory.used_bytes);
        let data_bytes = memory.store.map_or(memory.used_bytes, |store| store.data_bytes);
        ServerStats { memory, accounted_bytes, data_bytes, ..stats }
    }

    fn rooms(&self) -> Vec<crate::protocol::reports::room::NodeRoom> {
        self.catalog.as_ref().map_or_else(Vec::new, |it| crate::proxy::leaders::rooms(it, &self.routing, &self.links))
    }

    fn roster(&self, now: Moment) -> Option<&[RosterEntry]> {
        (self.enabled_level >= ROSTER_FROM).then(|| crate::proxy::leaders::known(&self.links, &self.routing, now))
    }

    fn departed(&self, now: Moment) -> &[RosterEntry] {
        crate::proxy::leaders::departed(&self.links, &self.routing, now)
    }

    fn replicas_acknowledging(&self) -> usize {
        self.catalog.as_ref().map_or(0, |catalog| self.routing.replicas_acknowledging(catalog))
    }

    fn channel_subscribers(&self, channel: &[u8]) -> Vec<ClientId> {
        self.pubsub.subscribers_of(channel)
    }

    fn reach(&self) -> Reach {
        self.isolation.reach(&self.routing)
    }

    fn report(&self, stats: &WorkerStats) {
        stats.names_open.set(self.write_ids.span() as u64);
        stats.avoided_followers.set(self.slow_followers.count() as u64);
        stats.revision.set(self.routing.revision().0);
        stats.config_version.set(self.catalog.as_ref().map_or(0, |catalog| catalog.version));
        stats.ready.set(u64::from(self.routing.is_ready()));
        for (node, stats) in self.routing.nodes().iter().zip(&self.node_stats) {
            stats.in_flight.set(u64::from(node.in_flight));
        }
    }
}

impl Backend for RaftShards {
    type Client = RaftClient;
    type Request = RaftRequest;
    type FanOut = Supported;
    type CrossShard = Supported;
    type Subscribers = Supported;
    type PubSub = Supported;
    type ExternalServers = Unsupported;

    const RETRIES: bool = true;

    fn new(settings: &Settings, now: Moment) -> Self {
        Self {
            rng: Random::new(settings.seed),
            routing: RoutingTable::new(settings.zone.clone()),
            catalog: None,
            enabled_level: Level::FIRST,
            script_steps: None,
            departures: None,
            arrivals: crate::proxy::features::Arrivals::default(),
            other_proxies: crate::proxy::features::OtherProxies::default(),
            catalog_fetch: crate::proxy::leaders::CatalogFetch::default(),
            last_report: crate::proxy::leaders::LastReport::default(),
            load: crate::proxy::leaders::LoadForwarder::default(),
            links: Links::default(),
            isolation: crate::proxy::leaders::Isolation::default(),
            slow_followers: slow_followers::SlowFollowers::default(),
            local_addresses: crate::proxy::leaders::LocalAddresses::new(),
            leaderless: outages::LeaderlessShards::default(),
            node_stats: Vec::new(),
            shard_stats: Vec::new(),
            shown: Vec::new(),
            read_stats: Vec::new(),
            write_ids: WriteIds::new(),
            searches: crate::proxy::features::Searches::default(),
            large_replies: LargeReplies::default(),
            pubsub: Box::new(crate::proxy::features::PubSubState::new(now)),
            leaders: Vec::new(),
            retry_list: Vec::new(),
            wait_ends: blocked::WaitEnds::default(),
            orphan_requests: orphans::OrphanRequests::default(),
            activity: (0, now),
            recheck: false,
        }
    }

    fn listener_bytes(&self) -> usize {
        self.pubsub.listener_bytes()
    }

    fn new_client(&self) -> RaftClient {
        RaftClient::new(self.routing.changes())
    }

    #[inline]
    fn begin_intake(client: &mut RaftClient) {
        client.intake = read_order::Intake::Parsing;
    }

    #[inline]
    fn end_intake(frontend: &mut RaftFrontend, client: ClientId) {
        frontend.end_intake(client);
    }

    /// A command that the cluster might support waits until the feature level is known.
    fn handle_unresolved(
        frontend: &mut RaftFrontend,
        client: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        if matches!(error, CommandError::UnknownCommand)
            && is_search(args)
            && frontend.backend.enabled_level >= SEARCH_FROM
        {
            return Err(frontend.refuse_known(client, &crate::protocol::search::errors::unsupported(args.name())));
        }
        let Some(spec) = resolve(args).ok().filter(|spec| frontend.backend.is_enabled(spec.level).is_none()) else {
            return Err(frontend.refuse_unresolved(client, args, error));
        };
        frontend.clients[client].session.note(spec, frontend.env.now());
        Err(match frontend.wait_for_owner(client) {
            Acceptance::Later => Acceptance::Later,
            Acceptance::Accepted => frontend.refuse_known(client, errors::NO_OWNER),
        })
    }

    fn take(frontend: &mut RaftFrontend, client: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        match spec.route {
            Route::EveryShard(merge) => frontend.handle_all_keys(client, spec, args, merge),
            Route::Search => frontend.handle_search(client, spec, args),
            Route::Cursor => frontend.handle_cursor(client, spec, args),
            _ => frontend.handle_blocking(client, spec, args),
        }
    }

    fn handle_connection(
        frontend: &mut RaftFrontend,
        client: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Acceptance> {
        match spec.id {
            CommandId::Publish | CommandId::SPublish => Some(frontend.handle_publish(client, spec, args)),
            // Wait until the feature level is known, because a client that is refused does not retry.
            CommandId::Client if args.is(1, "tracking") && args.is(2, "on") => {
                frontend.backend.is_enabled(MESSAGES_FROM).is_none().then(|| frontend.refuse_without_owner(client))
            }
            CommandId::Client if args.is(1, "maint_notifications") => {
                frontend.backend.arrivals.configure(client, args);
                None
            }
            CommandId::Client => frontend.await_other_proxies(client, spec, args),
            CommandId::Sync if frontend.backend.is_enabled(SYNC_FROM).is_none() => {
                Some(frontend.refuse_without_owner(client))
            }
            CommandId::Sync => frontend.handle_sync(client, spec),
            CommandId::SwapDb if frontend.backend.is_enabled(SWAP_FROM).is_none() => {
                Some(frontend.refuse_without_owner(client))
            }
            CommandId::Cluster if frontend.env.server_state().hides_cluster_from(&frontend.clients[client].session) => {
                None
            }
            CommandId::Cluster => frontend.await_roster(client),
            CommandId::Sentinel => frontend.await_readiness(client),
            CommandId::Config => frontend.await_memory(client, spec, args),
            CommandId::Info => frontend.await_version(client).or_else(|| frontend.await_memory(client, spec, args)),
            CommandId::Hello => {
                frontend.await_version(client).or_else(|| frontend.await_earlier_messages(client, spec))
            }
            // The proxy answers `FUNCTION FLUSH` itself only once it knows that the cluster has no functions.
            CommandId::Function if frontend.backend.is_enabled(SCRIPTS_FROM).is_none() => {
                Some(frontend.refuse_without_owner(client))
            }
            _ => frontend.await_earlier_messages(client, spec),
        }
    }

    fn must_wait_for(frontend: &mut RaftFrontend, client: ClientId, slots: impl Iterator<Item = Slot>) -> bool {
        frontend.has_misplaced_of(client, slots)
    }

    fn fill_transaction(request: &mut Request, transaction: Vec<u8>) {
        request.backend.kind = PendingKind::Transaction;
        request.fill_with(transaction);
    }

    #[inline]
    fn enqueue(frontend: &mut RaftFrontend, request: RequestKey, is_multi_slot: bool) {
        frontend.requests[request].backend.is_multi_slot = is_multi_slot;
        let session = &frontend.clients[frontend.requests[request].client].session;
        if session.listens() {
            crate::proxy::features::mark_tracked(&mut frontend.requests[request], session);
        }
        frontend.enter_queue(request);
    }

    fn gather(frontend: &mut RaftFrontend, parent: RequestKey) -> Option<Merged> {
        if frontend.continue_scan(parent) { None } else { frontend.finish_parts(parent) }
    }

    fn end_wait(frontend: &mut RaftFrontend, client: ClientId, how: CancelHow) {
        frontend.cancel_wait(client, how);
    }

    fn abandon_wait(frontend: &mut RaftFrontend, client: ClientId) {
        frontend.forget_wait_cross_shard(client);
        frontend.abandon_wait(client);
        // The wait may have been the last request that a closed queue waited for.
        let shards = Vec::from_iter(frontend.clients[client].backend.queues.iter().map(|queue| queue.shard()));
        for shard in shards {
            frontend.reopen_queue(client, shard);
        }
    }

    fn has_unsent_grant(frontend: &RaftFrontend, client: ClientId) -> bool {
        let client = &frontend.clients[client];
        client.backend.last_take.as_ref().is_some_and(|take| take.0 > client.output().sent_position())
    }

    fn waited_for(frontend: &RaftFrontend, request: &Request, reply_bytes: usize) -> (WaitedFor, Option<ShardName>) {
        let (client, routing) = (&frontend.clients[request.client], &frontend.backend.routing);
        let cause = delay::cause_of_slowness(request, reply_bytes, &client.backend, routing, frontend.env.now());
        (cause, Some(frontend.backend.shard_name(request.shard).clone()))
    }

    fn withdraw(frontend: &mut RaftFrontend, request: RequestKey) {
        frontend.withdraw_request(request);
    }

    fn client_leaves(frontend: &mut RaftFrontend, client: ClientId) {
        frontend.forget_wait_cross_shard(client);
        frontend.abandon_wait(client);
        frontend.stop_listening(client);
        frontend.backend.other_proxies.forget(client);
        frontend.backend.arrivals.forget(client);
    }

    fn departed_proxies(frontend: &mut RaftFrontend, is_wanted: bool) -> Vec<Departure> {
        let (RaftShards { departures, links, enabled_level, .. }, process) =
            (&mut frontend.backend, frontend.env.process());
        if !is_wanted || *enabled_level < ROSTER_FROM {
            *departures = None;
            return Vec::new();
        }
        let is_ready = process.not_ready().is_none();
        let departures = departures.get_or_insert_default();
        let gone = departures.watch(&process.constant.run_id, is_ready, links, frontend.env.now());
        if departures.has_asked_at(frontend.env.now()) {
            frontend.align_heartbeats();
        }
        gone
    }

    fn views_collected(frontend: &mut RaftFrontend, views: &[crate::proxy::process::ClientView]) {
        frontend.answer_forwarded(views);
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        self.recheck || self.leaderless.has_clients_to_check()
    }

    fn run_deferred(frontend: &mut RaftFrontend) {
        if std::mem::take(&mut frontend.backend.recheck) {
            frontend.follow_leaders();
            frontend.review_pubsub();
            frontend.retry_queues();
        }
        if frontend.backend.leaderless.has_clients_to_check() {
            frontend.fail_early();
        }
    }

    /// Sends heartbeats, reconnects, and ends waits that have timed out.
    fn tick(frontend: &mut RaftFrontend) {
        let requests = frontend.env.stats().requests.get();
        if frontend.requests.used() > 0 || requests != frontend.backend.activity.0 {
            frontend.backend.activity = (requests, frontend.env.now());
        }

        frontend.tick_nodes();
        frontend.backend.enable_level();
        frontend.expire_waits();
        frontend.review_pubsub();
        frontend.announce_arrivals();
        frontend.answer_settled_unblocks();
        frontend.backend.leaderless.forget_recovered(&frontend.backend.routing);
        frontend.backend.recheck |= !frontend.backend.retry_list.is_empty();
    }

    fn expire(frontend: &mut RaftFrontend) {
        let deadline = frontend.env.settings().limits.request_deadline;
        frontend.backend.leaderless.observe(&frontend.backend.routing, deadline, frontend.env.now());
        frontend.extend_deadlines();
        frontend.expire_requests();
        frontend.review_nodes();
        frontend.acknowledge_due_replies();
        let RaftShards { orphan_requests, routing, links, rng, .. } = &mut frontend.backend;
        orphan_requests.send(&frontend.requests, &frontend.clients, routing, links, rng, frontend.env.now());
        let level = frontend.backend.level();
        frontend.reporter().send_changes(level);
        frontend.backend.forward_load();
        frontend.tick_searches();
    }

    fn tick_rate(frontend: &RaftFrontend) -> TickRate {
        let links = frontend.backend.links.iter().zip(frontend.backend.routing.nodes());
        let attempts =
            links.filter(|(_, node)| node.listed).filter_map(|(link, _)| link.health.next_attempt(frontend.env.now()));
        let next_attempt = attempts.min();
        let is_waiting = !frontend.backend.retry_list.is_empty()
            || frontend.backend.other_proxies.is_unblocking()
            || frontend.next_timeout().is_some_and(|left| left < SOON)
            || next_attempt.is_some_and(|left| left < SOON);
        match is_waiting {
            true => TickRate::Fast,
            false if frontend.backend.pubsub.is_fencing() || next_attempt.is_some() => TickRate::Normal,
            false if frontend.backend.is_idle(&frontend.requests, frontend.env.now()) => TickRate::Idle,
            false => TickRate::Normal,
        }
    }
}

impl FanOut<RaftShards> for Supported {
    /// A write is split by slot, so that each slot's part has its own write ID (docs/internals/consistency.md: a number per slot, R10).
    fn fill_part(self, request: &mut Request, args: Args<'_>, plan: &SplitPlan, part: usize, merge: Merge) {
        let mut bytes = std::mem::take(&mut request.bytes);
        if request.write {
            let parts = plan.write_split(args, part, &mut bytes);
            if parts > 1 {
                request.backend.kind = PendingKind::Split(SplitParts { merge, count: parts, is_resplit: false });
            }
        } else {
            plan.write_part(args, part, &mut bytes);
        }
        request.fill_with(bytes);
    }

    fn can_count_keys(self, backend: &RaftShards) -> bool {
        backend.routing.owners().next().is_some()
    }

    fn ask_all(self, frontend: &mut RaftFrontend, parent: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        frontend.count_keys(parent, spec, command);
    }
}

impl CrossShard<RaftShards> for Supported {
    fn is_available(self, backend: &RaftShards) -> Option<bool> {
        backend.is_enabled(CROSS_SHARD_FROM)
    }

    /// A shard counts even before it owns slots.
    fn has_several_shards(self, backend: &RaftShards) -> bool {
        backend.catalog.as_ref().is_none_or(|catalog| catalog.data_shards().len() > 1)
    }

    fn uses_only(self, frontend: &mut RaftFrontend, client: ClientId, shard: ShardIndex) -> bool {
        frontend.uses_only_queue(client, shard)
    }

    fn enqueue(self, frontend: &mut RaftFrontend, request: RequestKey) {
        frontend.requests[request].make_cross_shard();
        frontend.requests[request].backend.down_participant =
            frontend.backend.down_participant(&frontend.requests[request]);
        RaftShards::enqueue(frontend, request, false);
    }
}

impl Subscribers<RaftShards> for Supported {
    fn is_subscriber(self, frontend: &RaftFrontend, client: ClientId) -> bool {
        frontend.clients[client].session.is_subscriber()
    }

    fn may_listen(self, frontend: &RaftFrontend, client: ClientId, rights: &Rights) -> bool {
        frontend.backend.pubsub.may_listen(client, rights)
    }
}

impl PubSub<RaftShards> for Supported {
    fn is_available(self, backend: &RaftShards) -> bool {
        backend.enabled_level >= MESSAGES_FROM
    }

    fn admit_prefixes(
        self,
        backend: &RaftShards,
        client: ClientId,
        prefixes: &[&[u8]],
        free_bytes: usize,
    ) -> Result<(), String> {
        backend.admit_prefixes(client, prefixes, free_bytes)
    }

    fn execute(
        self,
        frontend: &mut RaftFrontend,
        client: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) {
        frontend.execute_pubsub(client, spec, args, out);
    }

    fn publish(self, frontend: &mut RaftFrontend, request: RequestKey, command: Vec<u8>) {
        frontend.publish(request, command);
    }

    fn has_blanks(self, backend: &RaftShards) -> bool {
        backend.pubsub.has_placeholders()
    }

    fn hold_reply(self, frontend: &mut RaftFrontend, request: RequestKey, reply: Vec<u8>) {
        frontend.hold_reply(request, reply);
    }

    fn track_keys_read(self, frontend: &mut RaftFrontend, request: RequestKey, keys: &[u8]) {
        frontend.track_keys_read(request, keys);
    }

    fn receive_redirected(self, frontend: &mut RaftFrontend, redirected: Redirected) {
        frontend.receive_redirected(redirected);
    }

    fn holds_for_fence(self, frontend: &mut RaftFrontend, request: RequestKey, reply: &[u8]) -> bool {
        frontend.holds_reply(request, reply)
    }

    fn receive_fence_mail(self, frontend: &mut RaftFrontend, mail: FenceMail) {
        frontend.receive_fence_mail(mail);
    }
}

impl RaftShards {
    fn is_idle(&self, requests: &Requests, now: Moment) -> bool {
        requests.used() == 0 && now.since(self.activity.1) >= AT_REST_AFTER
    }
}
