//! The backend for shards on Pontoon's own nodes: decides what to send to each node, and handles the responses.
//!
//! A request arrives with its shard already chosen, and joins its client's queue for that shard (`queue`). It is dispatched to a node's
//! output buffer or waits (`dispatch`), and changes queues if its slot moves (`reroute`). Its reply goes to the client (`answer`).
//! `nodes` manages the node connections and the status that nodes report.
//!
//! Invariant: a write is retried under the same write ID (`write_ids`) until it is answered or its deadline passes, so its shard executes
//! it only once.

mod answer;
mod blocked;
mod client;
mod covering;
mod cross_shard_waits;
mod delay;
mod dispatch;
mod nodes;
mod orphans;
mod pacing;
mod pubsub;
mod queue;
mod read_order;
mod recut;
mod request;
mod reroute;
mod take;
#[cfg(test)]
mod tests;
mod write_ids;

use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use crate::cluster_view::health::Health;
use crate::cluster_view::routing::{NodeIndex, RoutingTable, ShardIndex};
use crate::frontend::connection::subscriptions::Redirected;
use crate::frontend::routing::request::RequestKey;
use crate::frontend::routing::scatter::Cut;
use crate::frontend::stats::load::slow::WaitedFor;
use crate::frontend::stats::metrics::{NodeStats, ReadStats, ShardStats, WorkerStats};
use crate::frontend::{Backend, Frontend, ServerStats, Settings, Taken};
use crate::keyspace::Random;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandError, CommandId, CommandSpec, Merge, Route, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::pubsub::MESSAGES_FROM;
use crate::protocol::internal::roster::RosterEntry;
use crate::protocol::internal::txn::ACROSS_FROM;
use crate::protocol::resp::request::Args;
use crate::topology::{Catalog, DATABASES_FROM, Level, ShardName, Slot, Spread};
use client::RaftClient;
pub use nodes::LinkError;
use nodes::link::Link;
use request::{PendingKind, RaftRequest, SplitParts};
use write_ids::WriteIds;

/// The time without requests after which the worker is idle and sends heartbeats less often.
const AT_REST_AFTER: Duration = Duration::from_secs(5);
/// A timeout that is due within this time gets an extra tick.
const SOON: Duration = Duration::from_millis(20);

/// One worker's frontend, with Pontoon's own nodes as its backend.
pub type RaftFrontend = Frontend<RaftShards>;
type Request = crate::frontend::routing::request::Request<RaftShards>;
type Requests = crate::frontend::routing::request::Requests<RaftShards>;

/// One worker's view of the shards and nodes, and its node connections.
#[derive(Debug)]
pub struct RaftShards {
    rng: Random,
    routing: RoutingTable,
    catalog: Option<(Arc<Catalog>, Vec<u8>)>,
    /// The feature level whose commands clients may use.
    offered: Level,
    catalog_sync: nodes::catalog_sync::CatalogSync,
    told: nodes::report::LastReport,
    links: Vec<Link>,
    /// The node addresses in the proxy's local file.
    filed: nodes::addresses::Filed,
    node_stats: Vec<Arc<NodeStats>>,
    shard_stats: Vec<Arc<ShardStats>>,
    /// Whether each shard appears in the metrics. It does once more than its ID is known.
    shown: Vec<bool>,
    read_stats: Vec<Vec<(NodeIndex, Arc<ReadStats>)>>,
    names: WriteIds,
    messages: Box<pubsub::Messages>,
    /// The last known leader node of each shard.
    leaders: Vec<Option<NodeIndex>>,
    dirty_nodes: Vec<NodeIndex>,
    /// Queues that wait for a node or for a backoff to end, as (client key, client ID, shard).
    listed: Vec<(u32, u64, ShardIndex)>,
    wait_ends: blocked::WaitEnds,
    orphan_questions: orphans::OrphanRequests,
    /// The request count at the last tick, and the time of the last activity.
    asked: (u64, Moment),
}

impl Backend for RaftShards {
    type Client = RaftClient;
    type Request = RaftRequest;

    const HEARS_OF_OWNERS: bool = true;
    const TELLS_CLIENTS_APART: bool = false;
    const SENDS_AGAIN: bool = true;

    fn new(settings: &Settings, now: Moment) -> Self {
        Self {
            rng: Random::new(settings.seed),
            routing: RoutingTable::new(settings.zone.clone()),
            catalog: None,
            offered: Level::FIRST,
            catalog_sync: nodes::catalog_sync::CatalogSync::default(),
            told: nodes::report::LastReport::default(),
            links: Vec::new(),
            filed: nodes::addresses::Filed::new(),
            node_stats: Vec::new(),
            shard_stats: Vec::new(),
            shown: Vec::new(),
            read_stats: Vec::new(),
            names: WriteIds::new(),
            messages: Box::new(pubsub::Messages::new(now)),
            leaders: Vec::new(),
            dirty_nodes: Vec::new(),
            listed: Vec::new(),
            wait_ends: blocked::WaitEnds::default(),
            orphan_questions: orphans::OrphanRequests::new(),
            asked: (0, now),
        }
    }

    fn new_client(&self) -> RaftClient {
        RaftClient::new(self.routing.changes())
    }

    #[inline]
    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        self.routing.owner(slot)
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        self.routing.owners()
    }

    /// A shard counts even before it owns slots.
    fn forwards_calls(&self) -> bool {
        self.catalog.as_ref().is_none_or(|(catalog, _)| catalog.data_shards().len() > 1)
    }

    fn coordinates(&self) -> Option<bool> {
        self.offers(ACROSS_FROM)
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.routing.shard(shard).name
    }

    fn can_count_keys(&self) -> bool {
        self.routing.owners().next().is_some()
    }

    #[inline]
    fn spread(&self) -> Spread {
        self.catalog.as_ref().map_or(Spread::DEFAULT, |(catalog, _)| catalog.spread)
    }

    fn has_databases(&self) -> Option<bool> {
        self.offers(DATABASES_FROM)
    }

    #[inline]
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        resolve_at(args, self.offered)
    }

    #[inline]
    fn begin_intake(client: &mut RaftClient) {
        client.intake = read_order::Intake::Parsing;
    }

    #[inline]
    fn end_intake(side: &mut RaftFrontend, client: u32) {
        side.end_intake(client);
    }

    /// A command that the cluster might support waits until the feature level is known.
    fn take_unresolved(
        side: &mut RaftFrontend,
        client: u32,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Taken> {
        if !resolve(args).is_ok_and(|spec| side.backend.offers(spec.level).is_none()) {
            return Err(side.refuse_unresolved(client, args, error));
        }
        Err(match side.wait_for_owner(client) {
            Taken::Later => Taken::Later,
            Taken::Yes => side.refuse_known(client, errors::NO_OWNER),
        })
    }

    fn take(side: &mut RaftFrontend, client: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        match spec.route {
            Route::EveryShard(merge) => side.take_covering(client, spec, args, merge),
            Route::Cursor => side.take_cursor(client, spec, args),
            _ => side.take_blocking(client, spec, args),
        }
    }

    fn take_connection(
        side: &mut RaftFrontend,
        client: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Taken> {
        match spec.id {
            CommandId::Publish | CommandId::SPublish => Some(side.take_publish(client, spec, args)),
            // Wait until the feature level is known, because a client that is refused does not retry.
            CommandId::Client if args.is(1, "tracking") && args.is(2, "on") => {
                side.backend.offers(MESSAGES_FROM).is_none().then(|| side.refuse_without_owner(client))
            }
            CommandId::Sync if side.backend.offers(Level(1)).is_none() => Some(side.refuse_without_owner(client)),
            CommandId::Sync => side.take_sync(client, spec),
            CommandId::Cluster => side.await_roster(client),
            CommandId::Config | CommandId::Info => side.await_memory(client, spec, args),
            // The proxy answers `FUNCTION FLUSH` itself only once it knows that the cluster has no functions.
            CommandId::Function if side.backend.offers(Level(1)).is_none() => Some(side.refuse_without_owner(client)),
            _ => side.await_earlier_messages(client, spec),
        }
    }

    /// If there is a memory limit, also reports the bytes that count against it.
    fn complete(&self, stats: ServerStats) -> ServerStats {
        let memory = self.memory();
        ServerStats { memory, accounted_bytes: (memory.limit_bytes() > 0).then_some(memory.used_bytes), ..stats }
    }

    fn roster(&self, now: Moment) -> Option<&[RosterEntry]> {
        self.known_roster(now)
    }

    fn must_wait_for(side: &mut RaftFrontend, client: u32, slots: impl Iterator<Item = Slot>) -> bool {
        side.has_misplaced_of(client, slots)
    }

    /// A write is split by slot, so that each slot's part has its own write ID (docs/internals/consistency.md: a number per slot, R10).
    fn fill_part(request: &mut Request, args: Args<'_>, cut: &Cut, part: usize, merge: Merge) {
        let mut bytes = std::mem::take(&mut request.bytes);
        if request.write {
            let parts = cut.write_split(args, part, &mut bytes);
            if parts > 1 {
                request.backend.kind = PendingKind::Split(SplitParts { merge, count: parts, recut: false });
            }
        } else {
            cut.write_part(args, part, &mut bytes);
        }
        request.fill_with(bytes);
    }

    fn fill_transaction(request: &mut Request, transaction: Vec<u8>) {
        request.backend.kind = PendingKind::Transaction;
        request.fill_with(transaction);
    }

    #[inline]
    fn launch(side: &mut RaftFrontend, request: RequestKey, many: bool) {
        side.requests[request].backend.many = many;
        if side.clients[side.requests[request].client as usize].session.listens() {
            side.mark_tracked(request);
        }
        side.enter_queue(request);
    }

    fn launch_cross_shard(side: &mut RaftFrontend, request: RequestKey) {
        side.requests[request].make_cross_shard();
        Self::launch(side, request, false);
    }

    fn ask_all(side: &mut RaftFrontend, whole: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        side.count_keys(whole, spec, command);
    }

    fn parts_answered(side: &mut RaftFrontend, whole: RequestKey) {
        if !side.asks_on(whole) {
            side.finish_parts(whole);
        }
    }

    fn answered(side: &mut RaftFrontend, request: RequestKey, body: &[u8], large: Option<Bytes>) {
        match side.requests[request].backend.kind {
            PendingKind::Cancel { .. } => side.finish_cancel(request),
            _ => side.stage_answered(request, large.as_deref().unwrap_or(body)),
        }
    }

    fn end_wait(side: &mut RaftFrontend, client: u32, how: CancelHow) {
        side.cancel_wait(client, how);
    }

    fn has_unsent_grant(side: &RaftFrontend, client: u32) -> bool {
        let client = &side.clients[client as usize];
        client.backend.last_take.as_ref().is_some_and(|take| take.0 > client.output.sent_position())
    }

    fn may_listen(side: &RaftFrontend, client: u32, rights: &Rights) -> bool {
        side.has_rights_to_topics(client, rights)
    }

    fn has_messages(&self) -> bool {
        self.offered >= MESSAGES_FROM
    }

    fn carry_out_messages(side: &mut RaftFrontend, client: u32, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        side.carry_out_messages(client, spec, args, out);
    }

    fn has_blanks(&self) -> bool {
        self.messages.has_blanks()
    }

    fn hold_reply(side: &mut RaftFrontend, request: RequestKey, reply: Vec<u8>) {
        side.hold_reply(request, reply);
    }

    fn offered_level(&self) -> Level {
        self.offered
    }

    fn track_keys_read(side: &mut RaftFrontend, request: RequestKey, keys: &[u8]) {
        side.track_keys_read(request, keys);
    }

    fn take_redirected(side: &mut RaftFrontend, redirected: Redirected) {
        side.take_redirected(redirected);
    }

    fn waited_for(side: &RaftFrontend, request: &Request, reply_bytes: usize) -> (WaitedFor, Option<ShardName>) {
        (side.cause_of_slowness(request, reply_bytes), Some(side.backend.shard_name(request.shard).clone()))
    }

    fn withdraw(side: &mut RaftFrontend, request: RequestKey) {
        side.forget_place(request);
    }

    fn client_leaves(side: &mut RaftFrontend, client: u32) {
        side.forget_wait_cross_shard(client);
        side.abandon_wait(client);
        side.stop_listening(client);
    }

    fn settle(side: &mut RaftFrontend) {
        if std::mem::take(&mut side.recheck) {
            side.follow_leaders();
            side.review_messages();
            side.go_on_with_queues();
        }
    }

    /// Sends heartbeats, reconnects, and ends waits that have timed out.
    fn tick(side: &mut RaftFrontend) {
        let requests = side.stats.requests.get();
        if side.requests.used() > 0 || requests != side.backend.asked.0 {
            side.backend.asked = (requests, side.now);
        }
        let rests = Self::is_at_rest(side);
        side.backend.links.iter_mut().for_each(|link| link.health.rest(rests));
        side.tick_nodes();
        side.backend.offer_level();
        side.expire_waits();
        side.review_messages();
        side.recheck |= !side.backend.listed.is_empty();
    }

    fn expire(side: &mut RaftFrontend) {
        side.extend_deadlines();
        side.expire_requests();
        side.ask_orphans();
        side.tell_trouble();
        side.tell_load();
    }

    fn say_farewell(side: &mut RaftFrontend) {
        side.tell_end();
    }

    fn is_waiting(side: &RaftFrontend) -> bool {
        !side.backend.listed.is_empty()
            || side.next_timeout().is_some_and(|left| left < SOON)
            || side.backend.links.iter().any(|link| !link.health.is_up())
    }

    fn is_at_rest(side: &RaftFrontend) -> bool {
        side.requests.used() == 0 && side.now.since(side.backend.asked.1) >= AT_REST_AFTER
    }

    fn replicas_acknowledging(&self) -> usize {
        self.catalog.as_ref().map_or(0, |(catalog, _)| self.routing.replicas_acknowledging(catalog))
    }

    fn report(&self, stats: &WorkerStats) {
        stats.names_open.set(self.names.span() as u64);
        stats.revision.set(self.routing.revision().0);
        stats.config_version.set(self.catalog.as_ref().map_or(0, |(catalog, _)| catalog.version));
        stats.ready.set(u64::from(self.routing.is_ready()));
        for (node, stats) in self.routing.nodes().iter().zip(&self.node_stats) {
            stats.in_flight.set(u64::from(node.in_flight));
        }
    }
}

impl Frontend<RaftShards> {
    /// The worker's routing table.
    pub const fn routing(&self) -> &RoutingTable {
        &self.backend.routing
    }

    /// The newest known catalog.
    pub fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.backend.catalog.as_ref().map(|(catalog, _)| catalog)
    }

    /// Whether any node connection has output to send.
    pub fn has_dirty_nodes(&self) -> bool {
        !self.backend.dirty_nodes.is_empty()
    }

    /// Takes the list of nodes with output to send. Each node appears once.
    pub fn dirty_nodes(&mut self) -> Vec<NodeIndex> {
        let list = std::mem::take(&mut self.backend.dirty_nodes);
        list.iter().for_each(|node| self.backend.links[node.at()].dirty = false);
        list
    }

    /// Takes that list back to reuse its allocation.
    pub fn reuse_dirty_nodes(&mut self, mut list: Vec<NodeIndex>) {
        if self.backend.dirty_nodes.is_empty() {
            list.clear();
            self.backend.dirty_nodes = list;
        }
    }

    fn new_link(&mut self, node: NodeIndex) {
        let it = &mut self.backend;
        debug_assert_eq!(node.at(), it.links.len());
        it.links.push(Link::new(Health::new(self.settings.health, self.now)));
        it.node_stats.push(self.stats.add_node(it.routing.node(node).name.clone()));
    }
}
