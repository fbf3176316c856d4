//! Sends writes to the leader and reads to any replica: the backend for shards on Pontoon's own nodes. It may use `leaders` and the
//! folders below it.
//!
//! A request arrives with its shard already chosen, and joins its client's queue for that shard (`queue`). It is sent (`sending`) to the
//! node that `target` chooses, or waits. It is retried after a refusal (`dispatch`), and changes queues if its slot moves (`reroute`).
//! `answer` prepares its reply for the frontend. The requests of `rounds` bypass the queues.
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
pub mod rounds;
mod sending;
mod slow_followers;
mod straying;
mod stream_tries;
mod target;
#[cfg(test)]
mod tests;
mod write_ids;

pub use self::accept::split_if_refused;
pub use self::all_keys::{AllKeys, checks_all_keys};
pub use self::blocked::move_grant;
pub use self::request::PendingKind;
pub use self::stream_tries::block_if_empty;
pub use self::write_ids::large_replies::LARGE_REPLY_BYTES;

use std::time::Duration;

use self::client::RaftClient;
use self::queue::RequestQueue;
use self::request::{RaftRequest, SplitParts, mark_tracked};
use self::write_ids::WriteIds;
use self::write_ids::large_replies::LargeReplies;
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandSpec, Merge, resolve_at};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{BackendState, Outbox, RequestKey, State};
use crate::proxy::leaders::{AT_REST_AFTER, Connections, InFlight, LinkError, NodeContext, Nodes, memory, roster};
use crate::proxy::process::{
    ClientId, ClientRef, NodeIndex, OrderLimit, ServerStats, Settings, ShardIndex, WaitedFor, WorkerStats,
};
use crate::proxy::routing::{Backend, BackendStats, ShardMap, SplitPlan, TickRate};
use crate::random::Random;
use crate::topology::gates::ORDERED_BY_DEFAULT_FROM;
use crate::topology::{Level, LogIndex, ShardName, Slot, Spread};

/// A timeout that is due within this time gets an extra tick.
const SOON: Duration = Duration::from_millis(20);

pub(crate) type Core = crate::proxy::clients::Core<RaftShards>;
pub(crate) type Router = crate::proxy::routing::Router<RaftShards>;

pub(crate) type Clients = crate::proxy::clients::ClientTable<RaftShards>;
pub(crate) type Request = crate::proxy::clients::Request<RaftShards>;
pub(crate) type Requests = crate::proxy::clients::Requests<RaftShards>;

/// One worker's requests to Pontoon's nodes.
#[derive(Debug)]
pub struct RaftShards {
    pub(in crate::proxy) nodes: Nodes,
    pub(in crate::proxy) rng: Random,
    slow_followers: slow_followers::SlowFollowers,
    leaderless: outages::LeaderlessShards,
    write_ids: WriteIds,
    large_replies: LargeReplies,
    rounds: rounds::Rounds,
    /// The last known leader node of each shard.
    leaders: Vec<Option<NodeIndex>>,
    /// Queues that wait for a node or for a backoff to end.
    retry_list: Vec<(ClientRef, ShardIndex)>,
    wait_ends: blocked::WaitEnds,
    orphan_requests: orphans::OrphanRequests,
    /// The request count at the last tick, and the time of the last activity.
    activity: (u64, Moment),
    /// Whether leaders may have changed, or queues have to be retried in this turn.
    recheck: bool,
}

impl ShardMap for RaftShards {
    #[inline]
    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        self.nodes.routing.owner(slot)
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        self.nodes.routing.owners()
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.nodes.routing.shard(shard).name
    }

    #[inline]
    fn spread(&self) -> Spread {
        self.nodes.catalog.as_ref().map_or(Spread::DEFAULT, |catalog| catalog.spread)
    }

    #[inline]
    fn applied(&self, shard: ShardIndex) -> LogIndex {
        self.nodes.routing.applied(shard)
    }

    fn is_any_down(&self, slots: impl Iterator<Item = Slot>) -> bool {
        let mut shards = slots.filter_map(|slot| self.nodes.routing.owner(slot));
        self.leaderless.has_down() && shards.any(|shard| self.leaderless.is_down(shard, &self.nodes.routing))
    }

    fn is_unreadable(&self, slot: Slot) -> bool {
        self.nodes
            .routing
            .owner(slot)
            .is_some_and(|shard| self.leaderless.is_down_for_nodes(shard, &self.nodes.routing))
    }

    /// A shard counts even before it owns slots.
    fn forwards_calls(&self) -> bool {
        self.nodes.catalog.as_ref().is_none_or(|catalog| catalog.data_shards().len() > 1)
    }

    fn can_count_keys(&self) -> bool {
        self.nodes.routing.owners().next().is_some()
    }

    fn round_trip(&self) -> std::time::Duration {
        self.nodes.links.round_trip()
    }

    fn script_steps(&self) -> Option<u32> {
        self.nodes.script_steps()
    }

    fn has_databases(&self) -> Option<bool> {
        self.nodes.catalog.is_some().then_some(true)
    }

    fn enabled_level(&self) -> Level {
        self.nodes.enabled_level()
    }

    fn default_order(&self) -> OrderLimit {
        let is_upgrading = self.nodes.catalog.as_ref().is_some_and(|catalog| catalog.level < ORDERED_BY_DEFAULT_FROM);
        if is_upgrading { OrderLimit::SHORT } else { OrderLimit::ALL }
    }

    #[inline]
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        // Before the first catalog, all but the basic commands wait in `handle_unresolved`.
        resolve_at(args, if self.nodes.catalog.is_some() { self.nodes.enabled_level() } else { Level::FIRST })
    }
}

impl BackendStats for RaftShards {
    /// If there is a memory limit, also reports the bytes that count against it.
    fn complete(&self, stats: ServerStats) -> ServerStats {
        let memory = memory::total(self.nodes.catalog.as_deref(), &self.nodes.links);
        // Before the first catalog, nodes are not asked.
        let accounted_bytes = self.nodes.catalog.is_some().then_some(memory.used_bytes);
        let data_bytes = memory.store.map_or(memory.used_bytes, |store| store.data_bytes);
        ServerStats { memory, accounted_bytes, data_bytes, ..stats }
    }

    fn rooms(&self) -> Vec<crate::protocol::reports::room::NodeRoom> {
        let Nodes { catalog, routing, links, .. } = &self.nodes;
        catalog.as_ref().map_or_else(Vec::new, |catalog| memory::rooms(catalog, routing, links))
    }

    fn roster(&self, now: Moment) -> Option<&[RosterEntry]> {
        self.nodes.catalog.is_some().then(|| roster::known(&self.nodes.links, &self.nodes.routing, now))
    }

    fn departed(&self, now: Moment) -> &[RosterEntry] {
        roster::departed(&self.nodes.links, &self.nodes.routing, now)
    }

    fn replicas_acknowledging(&self) -> usize {
        self.nodes.catalog.as_ref().map_or(0, |catalog| self.nodes.routing.replicas_acknowledging(catalog))
    }

    fn reach(&self) -> Reach {
        self.nodes.reach()
    }

    fn report(&self, stats: &WorkerStats) {
        stats.names_open.set(self.write_ids.span() as u64);
        stats.avoided_followers.set(self.slow_followers.count() as u64);
        self.nodes.report(stats);
    }
}

impl BackendState for RaftShards {
    type Client = RaftClient;
    type Request = RaftRequest;

    fn waited_for(&self, core: &Core, request: &Request, reply_bytes: usize) -> (WaitedFor, Option<ShardName>) {
        let (client, routing) = (&core.clients[request.client], &self.nodes.routing);
        let cause = delay::cause_of_slowness(request, reply_bytes, &client.backend, routing, core.env.now());
        (cause, Some(self.shard_name(request.shard).clone()))
    }
}

impl Backend for RaftShards {
    const COORDINATES: bool = true;
    const RETRIES: bool = true;
    const HAS_MESSAGES: bool = true;

    fn new(settings: &Settings, now: Moment) -> Self {
        Self {
            nodes: Nodes::new(settings.zone.clone()),
            rng: Random::new(settings.seed),
            slow_followers: slow_followers::SlowFollowers::default(),
            leaderless: outages::LeaderlessShards::default(),
            write_ids: WriteIds::new(),
            large_replies: LargeReplies::default(),
            rounds: rounds::Rounds::default(),
            leaders: Vec::new(),
            retry_list: Vec::new(),
            wait_ends: blocked::WaitEnds::default(),
            orphan_requests: orphans::OrphanRequests::default(),
            activity: (0, now),
            recheck: false,
        }
    }

    fn node_of(request: &mut Request) -> Option<&mut NodeIndex> {
        Some(&mut request.backend.node)
    }

    fn new_client(&self) -> RaftClient {
        RaftClient::new(self.nodes.routing.changes())
    }

    #[inline]
    fn begin_intake(client: &mut RaftClient) {
        client.intake = read_order::Intake::Parsing;
    }

    #[inline]
    fn end_intake(&mut self, core: &mut Core, client: ClientId) {
        self.finish_intake(core, client);
    }

    fn must_wait_for(&mut self, core: &mut Core, client: ClientId, slots: impl Iterator<Item = Slot>) -> bool {
        self.has_misplaced_of(core, client, slots)
    }

    fn fill_transaction(request: &mut Request, transaction: Vec<u8>) {
        request.backend.kind = PendingKind::Transaction;
        request.fill_with(transaction);
    }

    #[inline]
    fn enqueue(&mut self, core: &mut Core, request: RequestKey, is_multi_slot: bool) {
        core.requests[request].backend.is_multi_slot = is_multi_slot;
        let session = &core.clients[core.requests[request].client].session;
        if session.listens() {
            mark_tracked(&mut core.requests[request], session);
        }
        self.enter_queue(core, request);
    }

    /// A write is split by slot, so that each slot's part has its own write ID (docs/internals/consistency.md: a number per slot, R10).
    fn fill_part(request: &mut Request, args: Args<'_>, plan: &SplitPlan, part: usize, merge: Merge) {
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

    #[inline]
    fn check_read(request: &mut Request, shard: ShardIndex, since: LogIndex) {
        request.backend.read.since = Some((shard, since));
    }

    fn uses_only(&mut self, core: &mut Core, client: ClientId, shard: ShardIndex) -> bool {
        let is_allowed = |queue: &RequestQueue| queue.shard() == shard || queue.first().is_none();
        !self.has_misplaced(core, client) && core.clients[client].backend.queues.iter().all(is_allowed)
    }

    fn enqueue_cross_shard(&mut self, core: &mut Core, key: RequestKey) {
        let request = &mut core.requests[key];
        request.make_cross_shard();
        request.backend.down_participant = self.down_participant(request);
        self.enqueue(core, key, false);
    }

    fn join_round(&mut self, client: ClientRef) {
        self.rounds.join(client);
    }

    fn end_wait(&mut self, core: &mut Core, client: ClientId, how: CancelHow) {
        self.cancel_wait(core, client, how);
    }

    fn abandon_wait(&mut self, core: &mut Core, client: ClientId) {
        self.drop_waits(core, client);
        // The wait may have been the last request that a closed queue waited for.
        let shards = Vec::from_iter(core.clients[client].backend.queues.iter().map(|queue| queue.shard()));
        for shard in shards {
            self.reopen_queue(core, client, shard);
        }
    }

    fn has_unsent_grant(&self, core: &Core, client: ClientId) -> bool {
        let client = &core.clients[client];
        client.backend.last_take.as_ref().is_some_and(|take| take.0 > client.output().sent_position())
    }

    fn withdraw(&mut self, core: &mut Core, request: RequestKey) {
        self.withdraw_request(core, request);
    }

    fn client_leaves(&mut self, core: &mut Core, client: ClientId) {
        self.drop_waits(core, client);
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        self.recheck || self.rounds.has_news() || self.leaderless.has_clients_to_check()
    }

    fn run_deferred(&mut self, core: &mut Core) {
        if std::mem::take(&mut self.recheck) {
            self.follow_leaders(core);

            self.retry_queues(core);
        }
        if self.leaderless.has_clients_to_check() {
            self.fail_early(core);
        }
    }

    /// Sends heartbeats, reconnects, and ends waits that have timed out.
    fn tick(&mut self, core: &mut Core) {
        let requests = core.env.stats().requests.get();
        if core.requests.used() > 0 || requests != self.activity.0 {
            self.activity = (requests, core.env.now());
        }

        self.with_nodes(core, |nodes, cx| nodes.tick(cx));

        self.expire_waits(core);

        self.leaderless.forget_recovered(&self.nodes.routing);
        self.recheck |= !self.retry_list.is_empty();
    }

    fn expire(&mut self, core: &mut Core) {
        let deadline = core.env.settings().limits.request_deadline;
        self.leaderless.observe(&self.nodes.routing, deadline, core.env.now());
        self.extend_deadlines(core);
        self.expire_requests(core);
        let Nodes { links, routing, .. } = &mut self.nodes;
        self.slow_followers.scan(&core.requests, links, routing, core.env.now());
        self.acknowledge_due_replies(core);
        let Self { orphan_requests, nodes: Nodes { routing, links, .. }, rng, .. } = self;
        orphan_requests.send(&core.requests, &core.clients, routing, links, rng, core.env.now());
        self.nodes.send_reports(&core.env);
    }

    fn tick_rate(&self, core: &Core) -> TickRate {
        let links = self.nodes.links.iter().zip(self.nodes.routing.nodes());
        let attempts =
            links.filter(|(_, node)| node.listed).filter_map(|(link, _)| link.health.next_attempt(core.env.now()));
        let next_attempt = attempts.min();
        let is_waiting = !self.retry_list.is_empty()
            || self.next_timeout(core).is_some_and(|left| left < SOON)
            || next_attempt.is_some_and(|left| left < SOON);
        match is_waiting {
            true => TickRate::Fast,
            false if next_attempt.is_some() => TickRate::Normal,
            false if self.is_idle(&core.requests, core.env.now()) => TickRate::Idle,
            false => TickRate::Normal,
        }
    }
}

impl RaftShards {
    fn is_idle(&self, requests: &Requests, now: Moment) -> bool {
        requests.used() == 0 && now.since(self.activity.1) >= AT_REST_AFTER
    }

    /// Whether this turn may have changed nodes or leaders.
    pub const fn has_news(&self) -> bool {
        self.recheck
    }

    /// Passes an event to the nodes' state, and then recalls the requests of the connections that it has ended.
    pub fn with_nodes<T>(&mut self, core: &mut Core, event: impl FnOnce(&mut Nodes, &mut NodeContext<'_>) -> T) -> T {
        let in_flight = |node| {
            let keys = core.requests.select(|it| it.state == State::InFlight && it.backend.node == node);
            let requests = keys.iter().map(|key| &core.requests[*key]);
            InFlight {
                count: keys.len(),
                bytes: requests.clone().map(|it| it.body().len()).sum(),
                has_writes: requests.clone().any(|it| it.write && !it.is_idle()),
            }
        };
        let mut cx = NodeContext {
            env: &core.env,
            actions: &mut core.actions,
            rng: &mut self.rng,
            in_flight: &in_flight,
            lost: Vec::new(),
            has_news: false,
        };
        let result = event(&mut self.nodes, &mut cx);
        self.recheck |= cx.has_news;
        for link in cx.lost {
            self.recall(core, link);
        }
        result
    }
}

impl Connections for RaftShards {
    fn connected(&mut self, core: &mut Core, link: NodeIndex) {
        self.with_nodes(core, |nodes, cx| nodes.node_connected(cx, link));
    }

    fn lost(&mut self, core: &mut Core, link: NodeIndex, reason: &LinkError) {
        self.with_nodes(core, |nodes, cx| nodes.node_lost(cx, link, reason));
    }

    fn renew(&mut self, core: &mut Core, link: NodeIndex) {
        self.with_nodes(core, |nodes, cx| nodes.renew_link(cx, link));
    }

    #[inline]
    fn output(&self, link: NodeIndex) -> &Outbox {
        &self.nodes.links[link].outbox
    }

    #[inline]
    fn sent(&mut self, link: NodeIndex, count: usize, now: Moment) {
        let link = &mut self.nodes.links[link];
        link.outbox.advance(count);
        if !link.outbox.is_empty() && count > 0 {
            link.flow.note_sent(now);
        }
    }

    fn has_dirty(&self) -> bool {
        self.nodes.links.has_dirty()
    }

    fn take_dirty(&mut self) -> Vec<NodeIndex> {
        self.nodes.links.take_dirty()
    }

    fn reuse_dirty(&mut self, list: Vec<NodeIndex>) {
        self.nodes.links.reuse_dirty(list);
    }
}
