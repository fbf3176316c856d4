//! The backend for shards that are groups of Redis servers: decides which server gets a request, and handles the replies.
//!
//! It is the alternative to [`raft`](crate::proxy::forward), which talks to Pontoon's own nodes, and it is simpler: writes have no write ID to retry
//! with, slots do not migrate, and a request is forwarded with the bytes that its client sent.
//!
//! A request is appended to the output buffer of its shard's connection (`route`). Replies come back in FIFO order (`link`, `replies`). One
//! pass finds the end of each, and it goes to the client unchanged.
//!
//! Each worker has one connection per server, shared by all clients, and opens a second when a RESP3 client needs it. So no reply has to be
//! translated. A client that watches keys or blocks gets a dedicated connection (`own`).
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
pub use self::refusal::refuses_connection;

use std::fmt::Debug;

use self::databases::Databases;
use self::group::{Server, Shard};
use self::learned::LearnedCommands;
use self::link::{AnswerTo, Link, Links, Stage};
use self::request::{RedisClient, RedisRequest};
use self::subscriptions::Subscriptions;
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandError, CommandId, CommandSpec, Flag, Merge, resolve_with_foreign};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Answer, Outbox, RequestKey};
use crate::proxy::frontend::{Frontend, Merged};
use crate::proxy::process::{ClientId, ClientRef, Settings, ShardIndex, WorkerStats};
use crate::proxy::routing::{
    Acceptance, Backend, BackendStats, ExternalServers, FanOut, ShardMap, SplitPlan, Subscribers, Supported, TickRate,
    Unsupported,
};
use crate::random::Random;
use crate::topology::{SLOT_COUNT, ShardName, Slot};

const NO_LINK: usize = usize::MAX;
const NO_OWNER: u16 = u16::MAX;

/// One worker's frontend, with groups of Redis servers as its backend.
pub type RedisFrontend = Frontend<RedisShards>;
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
    links: Links,
    learned: LearnedCommands,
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
    /// Whether `settle` has to review the groups.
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

impl Backend for RedisShards {
    type Client = RedisClient;
    type Request = RedisRequest;
    type FanOut = Supported;
    type CrossShard = Unsupported;
    type Subscribers = Supported;
    type PubSub = Unsupported;
    type ExternalServers = Supported;

    fn new(settings: &Settings, _: Moment) -> Self {
        Self {
            rng: Random::new(settings.seed),
            owners: vec![NO_OWNER; SLOT_COUNT],
            order: Vec::new(),
            shards: Vec::new(),
            servers: Vec::new(),
            links: Links::default(),
            learned: LearnedCommands::default(),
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

    fn new_client(&self) -> RedisClient {
        RedisClient::default()
    }

    fn handle_unresolved(
        frontend: &mut RedisFrontend,
        client: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        frontend.handle_unknown(client, args, error)
    }

    fn take(frontend: &mut RedisFrontend, client: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        frontend.handle_special(client, spec, args)
    }

    fn handle_connection(
        frontend: &mut RedisFrontend,
        client: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Acceptance> {
        frontend.handle_for_servers(client, spec, args)
    }

    fn fill_transaction(request: &mut Request, transaction: Vec<u8>) {
        accept::fill_transaction(request, &transaction);
    }

    #[inline]
    fn enqueue(frontend: &mut RedisFrontend, key: RequestKey, _many: bool) {
        let request = &mut frontend.requests[key];
        request.backend.sequence = frontend.backend.next_sequence;
        frontend.backend.next_sequence += 1;
        match request.answer {
            Answer::Watch(_) | Answer::Block => (request.backend.own, request.level) = (true, ReadLevel::Strong),
            Answer::Exec(_) => frontend.clients[request.client].backend.watching = false,
            _ => {}
        }
        if request.fallback.is_some() {
            frontend.prepare_fallback(key);
        }
        let request = &frontend.requests[key];
        let client = request.client;
        let is_ordered =
            if request.write { frontend.backend.had_replica_reads } else { request.level == ReadLevel::Any };
        if is_ordered {
            frontend.keep_read_order(key);
        }
        if frontend.backend.had_special_routing && frontend.clients[client].backend.has_special_routing {
            return frontend.enqueue_specially(key);
        }
        frontend.dispatch(key);
    }

    fn gather(frontend: &mut RedisFrontend, parent: RequestKey) -> Option<Merged> {
        (!frontend.continue_scan(parent)).then(|| frontend.merge_parts(parent, |_| true))
    }

    fn end_wait(frontend: &mut RedisFrontend, client: ClientId, how: CancelHow) {
        frontend.end_own_wait(client, how);
    }

    fn withdraw(frontend: &mut RedisFrontend, request: RequestKey) {
        frontend.withdraw_request(request);
    }

    fn client_leaves(frontend: &mut RedisFrontend, client: ClientId) {
        frontend.leave_own(client);
        frontend.unsubscribe_all(client);
        frontend.leave_database(client);
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        self.recheck
    }

    fn run_deferred(frontend: &mut RedisFrontend) {
        // The I/O shell closes them with the next batch of actions, before it reads from them again.
        frontend.backend.links.remove_closed();
        if std::mem::take(&mut frontend.backend.recheck) {
            (0..frontend.backend.shards.len()).for_each(|shard| frontend.review(shard));
            frontend.env.stats().ready.set(u64::from(frontend.is_ready()));
        }
        frontend.close_resp3_clients();
    }

    /// Polls the servers and reconnects.
    fn tick(frontend: &mut RedisFrontend) {
        frontend.tick_servers();
        frontend.tick_feeds();
        frontend.forget_databases();
        frontend.backend.recheck |= frontend.backpressure.waiting().0 > 0;
    }

    fn expire(frontend: &mut RedisFrontend) {
        frontend.backend.recheck = true;
        frontend.expire_requests();
    }

    fn tick_rate(frontend: &RedisFrontend) -> TickRate {
        if frontend.backpressure.waiting().0 > 0 { TickRate::Fast } else { TickRate::Normal }
    }
}

impl FanOut<RedisShards> for Supported {
    fn fill_part(self, request: &mut Request, args: Args<'_>, plan: &SplitPlan, part: usize, _: Merge) {
        let mut bytes = std::mem::take(&mut request.bytes);
        plan.write_part(args, part, &mut bytes);
        request.fill_with(bytes);
    }

    fn can_count_keys(self, backend: &RedisShards) -> bool {
        backend.is_ready()
    }

    fn ask_all(self, frontend: &mut RedisFrontend, parent: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        frontend.ask_shards(parent, spec, command);
        frontend.hurry_parts(parent);
    }
}

impl Subscribers<RedisShards> for Supported {
    fn is_subscriber(self, frontend: &RedisFrontend, client: ClientId) -> bool {
        frontend.clients[client].backend.topics.is_some()
    }

    fn may_listen(self, frontend: &RedisFrontend, client: ClientId, rights: &Rights) -> bool {
        frontend.backend.subscriptions.are_allowed(client, &frontend.clients[client], &frontend.requests, rights)
    }
}

impl ExternalServers<RedisShards> for Supported {
    /// Commands about functions, modules and databases.
    #[inline]
    fn executes(self, spec: &CommandSpec) -> bool {
        matches!(spec.id, CommandId::Function | CommandId::Module | CommandId::Select | CommandId::SwapDb)
    }

    /// A replica could get a write from its leader before it answers an earlier read.
    #[inline]
    fn could_overtake(self, frontend: &RedisFrontend, client: ClientId, spec: &CommandSpec) -> bool {
        frontend.backend.had_replica_reads
            && (spec.is_write() || spec.id == CommandId::Exec)
            && frontend.requests.find(frontend.clients[client].backend.last_replica_read).is_some()
    }

    fn session_changed(self, frontend: &mut RedisFrontend, client: ClientId) {
        frontend.release_own_if_unused(client);
        frontend.update_special_routing(client);
    }
}
