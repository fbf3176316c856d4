//! The backend for shards that are groups of Redis servers: decides which server gets a request, and handles the replies.
//!
//! It may use `leaders` and the folders below it. It is the alternative to [`forward`](crate::proxy::forward), which
//! talks to Pontoon's own nodes, and it is simpler: writes have no write ID to retry
//! with, slots do not migrate, and a request is forwarded with the bytes that its client sent.
//!
//! A request is appended to the output buffer of its shard's connection (`route`). Replies come back in FIFO order (`link`, `replies`). One
//! pass finds the end of each, and it goes to the client unchanged.
//!
//! Each worker has one connection per server, shared by all clients, and opens a second when a RESP3 client needs it. So no reply has to be
//! translated. A client that watches keys or blocks gets a dedicated connection (`own`). A client switches
//! between the RESP2 and the RESP3 connection only after its earlier requests are answered.
//!
//! A group's leader is discovered from its servers and sentinels (`group`, `roles`).
//!
//! Invariants: a write that a server may have received is never retried. A request that a server refused without executing it waits for a
//! leader until its deadline, and is never executed after a later request of its client.

mod accept;
mod advertised;
mod databases;
mod feeds;
mod group;
mod layout;
mod learned;
mod link;
mod moved;
mod own;
mod pubsub;
mod read_order;
mod refusal;
mod replies;
mod request;
mod route;
mod select;
mod subscriptions;
#[cfg(test)]
mod tests;
mod undeclared;
mod waits;

pub use self::group::roles::{Choice, NamedServer, Seen, ServerRole, choose, run_of_info};
pub use self::link::Stage;
pub use self::refusal::refuses_connection;

use self::databases::Databases;
use self::group::{Server, Shard};
use self::learned::LearnedCommands;
use self::link::{AnswerTo, Link, Links};
use self::request::{RedisClient, RedisRequest};
use self::subscriptions::Subscriptions;
use self::undeclared::SeenScripts;
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandError, CommandId, CommandSpec, Flag, resolve_with_foreign};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Answer, BackendState, Outbox, RequestKey};
use crate::proxy::leaders::{Connections, LinkError};
use crate::proxy::process::{ClientId, ClientRef, NodeIndex, Settings, ShardIndex, WaitedFor, WorkerStats};
use crate::proxy::routing::{Backend, BackendStats, ShardMap, TickRate};
use crate::random::Random;
use crate::topology::{SLOT_COUNT, ShardName, Slot};

const NO_LINK: usize = usize::MAX;
const NO_OWNER: u16 = u16::MAX;

type Core = crate::proxy::clients::Core<RedisShards>;
type Router = crate::proxy::routing::Router<RedisShards>;
type Client = crate::proxy::clients::Client<RedisShards>;
type Clients = crate::proxy::clients::ClientTable<RedisShards>;
type Request = crate::proxy::clients::Request<RedisShards>;
type Requests = crate::proxy::clients::Requests<RedisShards>;

/// One worker's view of the groups and servers, and its connections to them.
#[derive(Debug)]
pub struct RedisShards {
    rng: Random,
    /// The shard of each slot.
    owners: Vec<u16>,
    /// The shards that have slots, in the order of the file.
    order: Vec<usize>,
    shards: Vec<Shard>,
    servers: Vec<Server>,
    pub(in crate::proxy) links: Links,
    learned: LearnedCommands,
    scripts: SeenScripts,
    /// When the current version of the file was applied.
    followed: Moment,
    /// RESP3 clients that need a server without RESP3 support.
    unserved_resp3: Vec<ClientRef>,
    subscriptions: Subscriptions,
    databases: Databases,
    /// Whether any client ever had `has_special_routing` set. Most proxies can skip that check.
    had_special_routing: bool,
    /// Whether a read was ever meant for a replica. Until then no write has to wait for one.
    had_replica_reads: bool,
    next_sequence: u64,
    no_output: Outbox,
    /// Whether the groups have to be reviewed in this turn.
    recheck: bool,
}

impl ShardMap for RedisShards {
    #[inline]
    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        match self.owners[slot.index()] {
            NO_OWNER => None,
            shard => Some(ShardIndex(shard.into())),
        }
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        self.order.iter().map(|shard| ShardIndex(*shard as u32))
    }

    /// Subscribers receive a message from any group, so `PUBLISH` is spread over the groups by channel.
    fn any_shard(&self, spec: &CommandSpec, args: Args<'_>) -> Option<ShardIndex> {
        if spec.name == "publish" { self.owner(Slot::of_key(args.get(1))) } else { self.shards().next() }
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.shards[shard.at()].config.name
    }

    fn can_count_keys(&self) -> bool {
        self.is_ready()
    }

    #[inline]
    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        match resolve_with_foreign(args) {
            Ok(spec) if spec.flags.has(Flag::MovableKeys) => self.with_known_keys(spec, args),
            resolved => resolved,
        }
    }
}

impl BackendStats for RedisShards {
    fn reach(&self) -> Reach {
        self.reach_of_groups()
    }

    fn report(&self, _: &WorkerStats) {
        let requests = |link: &Link| link.due.iter().filter(|e| matches!(e.due, AnswerTo::Request(_))).count() as u64;
        // A server appears again for each database other than 0.
        self.servers.iter().for_each(|server| server.stats.in_flight.set(0));
        for server in &self.servers {
            let lanes = server.lanes.iter().filter_map(|lane| self.links.get(*lane));
            let open = lanes.filter(|link| link.stage == Stage::Open);
            server.stats.in_flight.add(open.map(requests).sum());
        }
    }
}

impl BackendState for RedisShards {
    type Client = RedisClient;
    type Request = RedisRequest;

    fn waited_for(&self, _: &Core, request: &Request, reply_bytes: usize) -> (WaitedFor, Option<ShardName>) {
        (WaitedFor::by_kind(request, reply_bytes), Some(self.shard_name(request.shard).clone()))
    }
}

impl Backend for RedisShards {
    const HAS_EXTERNAL_SERVERS: bool = true;

    fn new(settings: &Settings, _: Moment) -> Self {
        Self {
            rng: Random::new(settings.seed),
            owners: vec![NO_OWNER; SLOT_COUNT],
            order: Vec::new(),
            shards: Vec::new(),
            servers: Vec::new(),
            links: Links::default(),
            learned: LearnedCommands::default(),
            scripts: SeenScripts::default(),
            followed: Moment::default(),
            unserved_resp3: Vec::new(),
            subscriptions: Subscriptions::default(),
            databases: Databases::default(),
            had_special_routing: false,
            had_replica_reads: false,
            next_sequence: 0,
            no_output: Outbox::default(),
            recheck: false,
        }
    }

    fn listener_bytes(&self) -> usize {
        self.subscriptions.memory_bytes()
    }

    fn is_subscriber(client: &RedisClient) -> bool {
        client.topics.is_some()
    }

    fn may_listen(&self, core: &Core, client: ClientId, rights: &Rights) -> bool {
        self.subscriptions.are_allowed(client, &core.clients[client], &core.requests, rights)
    }

    /// A replica could get a write from its leader before it answers an earlier read.
    #[inline]
    fn could_overtake(&self, core: &Core, client: ClientId, spec: &CommandSpec) -> bool {
        self.had_replica_reads
            && (spec.is_write() || spec.id == CommandId::Exec)
            && core.requests.find(core.clients[client].backend.last_replica_read).is_some()
    }

    fn session_changed(&mut self, core: &mut Core, client: ClientId) {
        self.release_own_if_unused(core, client);
        self.update_special_routing(core, client);
    }

    fn new_client(&self) -> RedisClient {
        RedisClient::default()
    }

    fn fill_transaction(request: &mut Request, transaction: Vec<u8>) {
        accept::fill_transaction(request, &transaction);
    }

    #[inline]
    fn enqueue(&mut self, core: &mut Core, key: RequestKey, _many: bool) {
        let request = &mut core.requests[key];
        request.backend.sequence = self.next_sequence;
        self.next_sequence += 1;
        match request.answer {
            Answer::Watch(_) | Answer::Block => (request.backend.own, request.level) = (true, ReadLevel::Strong),
            Answer::Exec(_) => core.clients[request.client].backend.watching = false,
            _ => {}
        }
        if request.fallback.is_some() {
            self.prepare_fallback(core, key);
        }
        let request = &core.requests[key];
        let client = request.client;
        let is_ordered = if request.write { self.had_replica_reads } else { request.level == ReadLevel::Any };
        if is_ordered {
            self.keep_read_order(core, key);
        }
        if self.had_special_routing && core.clients[client].backend.has_special_routing {
            return self.enqueue_specially(core, key);
        }
        self.dispatch(core, key);
    }

    fn end_wait(&mut self, core: &mut Core, client: ClientId, how: CancelHow) {
        self.end_own_wait(core, client, how);
    }

    fn withdraw(&mut self, core: &mut Core, request: RequestKey) {
        self.withdraw_request(core, request);
    }

    fn client_leaves(&mut self, core: &mut Core, client: ClientId) {
        self.leave_own(core, client);
        self.unsubscribe_all(core, client);
        self.leave_database(core, client);
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        self.recheck
    }

    fn run_deferred(&mut self, core: &mut Core) {
        // The I/O shell closes them with the next batch of actions, before it reads from them again.
        self.links.remove_closed();
        if std::mem::take(&mut self.recheck) {
            (0..self.shards.len()).for_each(|shard| self.review(core, shard));
            core.env.stats().ready.set(u64::from(self.is_ready()));
        }
        self.close_resp3_clients(core);
    }

    /// Polls the servers and reconnects.
    fn tick(&mut self, core: &mut Core) {
        self.tick_servers(core);
        self.tick_feeds(core);
        self.forget_databases(core);
        self.recheck |= core.backpressure.waiting().0 > 0;
    }

    fn expire(&mut self, core: &mut Core) {
        self.recheck = true;
        self.expire_requests(core);
    }

    fn tick_rate(&self, core: &Core) -> TickRate {
        if core.backpressure.waiting().0 > 0 { TickRate::Fast } else { TickRate::Normal }
    }
}

impl Connections for RedisShards {
    fn connected(&mut self, core: &mut Core, link: NodeIndex) {
        self.node_connected(core, link);
    }

    fn lost(&mut self, core: &mut Core, link: NodeIndex, reason: &LinkError) {
        self.node_lost(core, link, reason);
    }

    fn renew(&mut self, core: &mut Core, link: NodeIndex) {
        self.renew_link(core, link.at());
    }

    #[inline]
    fn output(&self, link: NodeIndex) -> &Outbox {
        self.links.get(link.at()).map_or(&self.no_output, |link| &link.outbox)
    }

    #[inline]
    fn sent(&mut self, link: NodeIndex, count: usize, _: Moment) {
        if let Some(link) = self.links.get_mut(link.at()) {
            link.outbox.advance(count);
        }
    }

    fn has_dirty(&self) -> bool {
        self.links.has_dirty()
    }

    fn take_dirty(&mut self) -> Vec<NodeIndex> {
        self.links.take_dirty()
    }

    fn reuse_dirty(&mut self, list: Vec<NodeIndex>) {
        self.links.reuse_dirty(list);
    }
}
