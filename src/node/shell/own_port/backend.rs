//! The backend that connects the frontend for plain RESP clients to this node's replicas.
//!
//! A request waits in its client's [`SendQueue`] until [`Clients::send_requests`] passes it to its engine. The port is one more
//! connection to the engines, so responses come back as frames.

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use super::send_queue::{Follows, SendQueue};
use super::waits::{OwnWaits, named};
use crate::net::Moment;
use crate::node::supervisor::Supervisor;
use crate::node::workers::Batches;
use crate::protocol::command::{ASK_AGAIN, CommandError, CommandGroup, CommandId, CommandSpec, Route, resolve_at};
use crate::protocol::deadlines;
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::{FrameError, Kind, Refusal, RefusalReason, ReplyHead, RequestHead};
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::request_kind::{ReadKind, RequestKind, WriteKind};
use crate::protocol::numbers::parse_i64;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::reports::memory::{CacheLimit, MachineShare, MemoryReport, OwnLimits};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Recourse, Request, RequestKey, State};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{
    COPY_BYTES_MAX, ClientId, ClientRef, ReplyRoom, ServerStats, Settings, ShardIndex, WaitedFor, WorkerStats,
};
use crate::proxy::routing::{Acceptance, Backend, BackendStats, KeyLocation, ShardMap, TickRate, Unsupported};
use crate::topology::gates::DATABASES_FROM;
use crate::topology::{Catalog, Epoch, Level, LogIndex, ShardId, ShardName, Slot, Spread, WriteId};

/// The ID of an internal request, which no client sent.
pub(super) const NO_REQUEST: u64 = u64::MAX;

/// The plain RESP clients of a node.
pub type Clients = Frontend<OwnReplicas>;

/// The node state that its clients' requests need.
#[derive(Debug, Default)]
pub struct OwnReplicas {
    /// A `ShardIndex` is a position in this catalog.
    catalog: Option<Arc<Catalog>>,
    /// The step limit of scripts that it sets.
    script_steps: Option<u32>,
    pub(super) level: Level,
    own_limits: OwnLimits,
    /// Clients with requests that may be ready to send.
    due: Vec<ClientId>,
    /// Clients that are waiting for the node's statistics to be collected.
    awaiting_facts: Vec<ClientRef>,
    facts: Option<NodeFacts>,
    pub(super) waits: OwnWaits,
    /// Whether `settle` has work to do.
    recheck: bool,
}

/// Node-wide statistics for `INFO` and `WAIT`.
#[derive(Debug)]
pub struct NodeFacts {
    pub uptime: Duration,
    /// Connections of all kinds.
    pub connections: u64,
    pub data_bytes: u64,
    pub memory: MemoryReport,
    /// Keys of all replicas.
    pub keys: DatabaseKeys,
    /// The number of followers that are guaranteed to hold an acknowledged write, over the shards that the node leads.
    pub replicas_acknowledging: usize,
}

#[derive(Debug, Default)]
pub struct OwnRequest {
    /// The shard's ID, which is stable across catalog revisions.
    pub(super) shard: ShardId,
    transaction: bool,
    follows: Follows,
    /// Its write ID, if it is a blocking request.
    pub(super) wait: Option<WriteId>,
}

impl ShardMap for OwnReplicas {
    fn owner(&self, slot: Slot) -> Option<ShardIndex> {
        let catalog = self.catalog.as_ref()?;
        let owner = catalog.range_of(slot).owner;
        catalog.shards.iter().position(|shard| shard.id == owner).map(|at| ShardIndex(at as u32))
    }

    fn shards(&self) -> impl Iterator<Item = ShardIndex> {
        let count = self.catalog.as_ref().map_or(0, |catalog| catalog.data_shards().len());
        // The catalog's own group is the first.
        (1..=count as u32).map(ShardIndex)
    }

    fn shard_name(&self, shard: ShardIndex) -> &ShardName {
        &self.catalog.as_ref().expect("a shard is known").shards[shard.at()].name
    }

    fn spread(&self) -> Spread {
        self.catalog.as_ref().map_or(Spread::DEFAULT, |catalog| catalog.spread)
    }

    fn script_steps(&self) -> Option<u32> {
        self.script_steps
    }

    fn has_databases(&self) -> Option<bool> {
        Some(self.level >= DATABASES_FROM)
    }

    fn command_level(&self) -> Level {
        self.level
    }

    fn resolve(&self, args: Args<'_>) -> Result<&'static CommandSpec, CommandError> {
        resolve_at(args, self.level)
    }
}

impl BackendStats for OwnReplicas {
    fn complete(&self, stats: ServerStats) -> ServerStats {
        let Some(facts) = &self.facts else {
            let config = self.catalog.as_ref().map(|catalog| catalog.memory.config).unwrap_or_default();
            let cgroup = self.own_limits.deciding_share(0);
            let machine = self.own_limits.unconfigured_machine(0).filter(|it| it.cache_limit == CacheLimit::InForce);
            let cache_limit_bytes = machine.map_or(0, MachineShare::cache_limit_bytes);
            let memory = MemoryReport { config, cgroup, cache_limit_bytes, ..MemoryReport::default() };
            return ServerStats { memory, ..stats };
        };
        ServerStats {
            uptime: facts.uptime,
            clients: facts.connections,
            data_bytes: facts.data_bytes,
            accounted_bytes: Some(facts.memory.used_bytes),
            own_used_bytes: Some(facts.memory.used_bytes).filter(|bytes| *bytes > 0),
            memory: facts.memory,
            keys: facts.keys.clone(),
            ..stats
        }
    }

    fn replicas_acknowledging(&self) -> usize {
        self.facts.as_ref().map_or(0, |facts| facts.replicas_acknowledging)
    }

    fn report(&self, stats: &WorkerStats) {
        stats.revision.set(self.catalog.as_ref().map_or(0, |catalog| catalog.revision.0));
    }
}

impl Backend for OwnReplicas {
    type Client = SendQueue;
    type Request = OwnRequest;
    type FanOut = Unsupported;
    type CrossShard = Unsupported;
    type Subscribers = Unsupported;
    type PubSub = Unsupported;
    type ExternalServers = Unsupported;

    fn new(_: &Settings, _: Moment) -> Self {
        Self::default()
    }

    fn new_client(&self) -> SendQueue {
        SendQueue::default()
    }

    fn take(frontend: &mut Clients, client: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let location = match spec.route {
            Route::Cursor => frontend.backend.place_of_cursor(args),
            Route::Search => Err(crate::protocol::search::errors::NEEDS_PROXY),
            Route::EveryShard(_) => frontend.backend.only_shard(),
            _ if spec.group == CommandGroup::Stream => return frontend.handle_stream_read(client, spec, args),
            _ => Err(errors::BLOCKING_NEEDS_A_PROXY),
        };
        match location {
            Ok(location) => {
                let request = frontend.prepare(client, spec, args.bytes(), None);
                frontend.enqueue(request, location);
            }
            Err(error) => frontend.fail_locally(client, error),
        }
        Acceptance::Accepted
    }

    /// A node-wide command runs after all earlier requests are answered. Statistics are collected only on demand, for `INFO` and the like.
    fn handle_connection(
        frontend: &mut Clients,
        client: ClientId,
        spec: &'static CommandSpec,
        _: Args<'_>,
    ) -> Option<Acceptance> {
        let tells = matches!(spec.id, CommandId::Info | CommandId::LastSave | CommandId::Memory | CommandId::Wait)
            || spec.name == "config|resetstat";
        if (tells || spec.id == CommandId::Config) && frontend.clients.wait_for_replies(client) {
            return Some(Acceptance::Later);
        }
        if !tells || frontend.backend.facts.is_some() {
            return None;
        }
        frontend.backend.awaiting_facts.push(frontend.clients.reference(client));
        Some(Acceptance::Later)
    }

    fn fill_transaction(request: &mut Request<Self>, transaction: Vec<u8>) {
        request.fill_with(transaction);
        request.backend.transaction = true;
    }

    fn enqueue(frontend: &mut Clients, key: RequestKey, _many: bool) {
        let request = &mut frontend.requests[key];
        let catalog = frontend.backend.catalog.as_ref().expect("its shard is known");
        request.backend.shard = catalog.shards[request.shard.at()].id;
        let (client, write) = (request.client, request.write);
        if frontend.clients[client].backend.enter(key, write) {
            frontend.backend.due.push(client);
        }
    }

    fn end_wait(frontend: &mut Clients, client: ClientId, how: CancelHow) {
        frontend.clients[client].blocked().into_iter().for_each(|key| frontend.end_wait_now(key, how));
    }

    fn waited_for(frontend: &Clients, request: &Request<Self>, reply_bytes: usize) -> (WaitedFor, Option<ShardName>) {
        let shard = frontend.backend.catalog.as_ref().and_then(|catalog| catalog.shard(request.backend.shard));
        (WaitedFor::by_kind(request, reply_bytes), shard.map(|shard| shard.name.clone()))
    }

    /// A late reply is ignored.
    fn withdraw(frontend: &mut Clients, key: RequestKey) {
        frontend.abandon_wait(key);
    }

    fn client_leaves(_: &mut Clients, _: ClientId) {}

    fn output_sent(frontend: &mut Clients, client: ClientId) {
        if frontend.clients[client].backend.resume() {
            frontend.backend.due.push(client);
            frontend.backend.recheck = true;
        }
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        self.recheck
    }

    fn run_deferred(frontend: &mut Clients) {
        frontend.backend.recheck = false;
    }

    fn tick(frontend: &mut Clients) {
        frontend.find_due_waits();
    }

    /// Nothing to do, because replicas enforce the deadlines.
    fn expire(_: &mut Clients) {}

    fn tick_rate(_: &Clients) -> TickRate {
        TickRate::Normal
    }
}

impl OwnReplicas {
    fn place_of_cursor(&self, args: Args<'_>) -> Result<KeyLocation, &'static str> {
        let cursor = parse_i64(args.get(1)).unwrap_or(0);
        let slot = Slot::of_cursor(cursor as u64).ok_or(errors::INVALID_CURSOR)?;
        self.locate_slot(slot).ok_or(errors::NO_OWNER)
    }

    fn only_shard(&self) -> Result<KeyLocation, &'static str> {
        let mut shards = self.shards();
        match (shards.next(), shards.next()) {
            (Some(shard), None) => Ok(KeyLocation { shard, slot: None, is_multi_slot: false }),
            (None, _) => Err(errors::NO_OWNER),
            _ => Err(errors::EVERY_SHARD_NEEDS_A_PROXY),
        }
    }
}

/// A request that is ready for a replica.
#[derive(Debug)]
pub struct Sent {
    pub head: RequestHead,
    /// The request whose body it has. A cancellation has none.
    body_of: Option<RequestKey>,
}

impl Clients {
    /// Updates the time, feature level and catalog. Call this before processing input.
    pub fn keep_up(&mut self, supervisor: &Supervisor, now: Moment) {
        let plan = supervisor.memory().plan();
        self.env
            .process()
            .client_memory
            .limit(plan.map(|plan| plan.own_port_bytes(supervisor.memory_used_bytes()) as usize));
        self.at(now);
        let backend = &mut self.backend;
        backend.level = supervisor.level();
        backend.own_limits = supervisor.memory().own_limits();
        if backend.catalog.as_ref().map(|known| known.revision) != supervisor.catalog().map(|catalog| catalog.revision)
        {
            backend.catalog = supervisor.catalog().cloned();
            backend.script_steps = supervisor.catalog().and_then(|catalog| catalog.script_limit());
            if let Some(catalog) = supervisor.catalog() {
                self.follow_users(catalog.version, || catalog.users());
            }
        }
    }

    /// Takes the clients that wait for the node's statistics, which must be collected after this call.
    pub fn take_awaiting_facts(&mut self) -> Vec<ClientRef> {
        std::mem::take(&mut self.backend.awaiting_facts)
    }

    /// Resumes those clients.
    pub fn facts_collected(&mut self, clients: Vec<ClientRef>, facts: NodeFacts) {
        // Others that are ready now need newer statistics.
        self.run_deferred();
        self.backend.facts = Some(facts);
        self.clients.wake_all(clients);
        self.run_deferred();
        self.backend.facts = None;
    }

    /// Adds the requests that may be sent to `batches`. Returns whether there were any.
    pub fn send_requests(&mut self, batches: &mut Batches) -> bool {
        let mut any = false;
        while let Some(Sent { head, body_of }) = self.next_request() {
            let (request, RequestHead { id, shard, .. }) = (body_of.map(|key| &self.requests[key]), head);
            if let Some(callees) =
                request.map(Request::callees).filter(|callees| !callees.is_empty()).map(<[_]>::to_vec)
            {
                batches.call(shard, move |it| {
                    let Some(keyspace) = it.engine.replica(shard).and_then(|replica| replica.keyspace()) else {
                        return;
                    };
                    let pins = callees.iter().map(|callee| keyspace.pin_source(callee.sha, Arc::clone(&callee.source)));
                    it.answers.pin_sources(id, pins.collect());
                });
            }
            let body = request.map_or(&[][..], Request::body);
            batches.request(shard, head.encoded_bytes() + body.len(), |out| {
                head.encode(out);
                out.extend_from_slice(body);
            });
            any = true;
        }
        for (shard, id) in self.backend.waits.take_abandoned() {
            batches.call(shard, move |it| it.answers.abandon_wait(id));
            any = true;
        }
        any
    }

    /// The next request that may be sent to a replica.
    pub fn next_request(&mut self) -> Option<Sent> {
        while let Some(client) = self.backend.due.last().copied() {
            if let Some(sent) = self.next_of(client) {
                return Some(sent);
            }
            self.backend.due.pop();
        }
        if let Some(head) = self.backend.waits.next_receipt() {
            return Some(Sent { head, body_of: None });
        }
        let (key, cancel) = self.next_cancel()?;
        // It names its client, so that it cannot overtake a request that is parked behind a slow read.
        let serial = self.clients[self.requests[key].client].serial;
        // The cancellation's own reply is discarded, and the blocked request is answered instead.
        Some(Sent { head: self.head(key, NO_REQUEST, RequestKind::Write(cancel), serial), body_of: None })
    }

    fn next_of(&mut self, client_id: ClientId) -> Option<Sent> {
        // The client may have gone.
        let client = self.clients.get(client_id)?;
        let is_unbounded = self.requests[client.backend.front()?].has_unbounded_reply();
        let has_output_room = self.backpressure.has_output_room(client, self.env.now());
        let client = &mut self.clients[client_id];
        if client.backend.pauses(is_unbounded, &client.window, has_output_room) {
            return None;
        }
        let ((key, follows), serial) = (client.backend.next()?, client.serial);
        if is_unbounded {
            client.backend.count_unbounded(true);
        }
        Some(self.send(key, follows, serial))
    }

    fn send(&mut self, key: RequestKey, follows: Follows, serial: u64) -> Sent {
        let id = self.requests.id(key);
        let request = &mut self.requests[key];
        request.state = State::InFlight;
        request.backend.follows = follows;
        // Nothing is retried here, so only blocking requests need a write ID.
        let kind = match (request.write, request.backend.transaction) {
            _ if let Some(name) = request.backend.wait => RequestKind::Write(WriteKind::Block(named(name))),
            (_, true) => RequestKind::Write(WriteKind::Transaction(None)),
            (true, false) => RequestKind::Write(WriteKind::Command(None)),
            (false, false) => RequestKind::Read(ReadKind { after_writes: follows == Follows::Writes, covers: false }),
        };
        Sent { head: self.head(key, id, kind, serial), body_of: Some(key) }
    }

    /// A head that is addressed to the shard of the request `key`.
    pub(super) fn head(&self, key: RequestKey, id: u64, kind: RequestKind, client: u64) -> RequestHead {
        let request = &self.requests[key];
        let shard = request.backend.shard;
        RequestHead {
            id,
            shard,
            client,
            generation: 0,
            resp3: request.resp3,
            selection: request.selection,
            level: request.level,
            slot: request.slot,
            epoch: Epoch(0),
            remaining_ms: deadlines::with_bytes(deadlines::SHORT, request.body().len()).as_millis() as u32,
            floor: self.clients[request.client].backend.floor(shard),
            kind,
        }
    }

    /// Handles an engine's response. Fails if it is malformed.
    pub fn receive_response(&mut self, kind: Kind, payload: &[u8]) -> Result<(), FrameError> {
        if kind == Kind::Refusal {
            let refusal = Refusal::decode(payload)?;
            self.requests.find(refusal.id).into_iter().for_each(|key| self.refused(key, &refusal));
        } else {
            let (ReplyHead { id, index }, reply) = ReplyHead::decode(payload)?;
            self.requests.find(id).into_iter().for_each(|key| self.replied(key, index, reply));
        }
        Ok(())
    }

    fn replied(&mut self, key: RequestKey, index: LogIndex, reply: &[u8]) {
        let request = &self.requests[key];
        self.clients[request.client].backend.saw(request.backend.shard, index);
        // The shard lacked the memory to serve all its readers at once, and nothing is retried here.
        if request.backend.wait.is_some() && reply.starts_with(ASK_AGAIN) {
            return self.finish(key, format!("-{}\r\n", errors::OVERLOADED).as_bytes());
        }
        self.acknowledge(key, reply);
        if reply.len() > COPY_BYTES_MAX && self.room_for_reply(key, reply.len(), Recourse::None) != ReplyRoom::Now {
            return self.finish(key, format!("-{}\r\n", errors::REPLY_DROPPED).as_bytes());
        }
        self.finish(key, reply);
    }

    fn refused(&mut self, key: RequestKey, &Refusal { reason, leader, .. }: &Refusal) {
        let request = &self.requests[key];
        let leader = self
            .backend
            .catalog
            .as_ref()
            .and_then(|catalog| catalog.addr(&catalog.shard(request.backend.shard)?.replica(leader?)?.node));
        let cause = Cause::of_refusal(reason).unwrap_or(Cause::Slow);
        let text = match (reason, leader) {
            (
                RefusalReason::NotLeader
                | RefusalReason::NotOwner
                | RefusalReason::NoReplica
                | RefusalReason::Behind
                | RefusalReason::ExpiryUnsettled,
                Some(addr),
            ) => errors::moved(request.slot.map_or(0, Slot::number), addr),
            (RefusalReason::Unknown, _) => errors::OUTCOME_UNKNOWN.to_owned(),
            (RefusalReason::Busy | RefusalReason::Backpressure, _) => errors::OVERLOADED.to_owned(),
            (RefusalReason::TooLong, _) => errors::WORKING_MEMORY.to_owned(),
            (RefusalReason::DiskFull, _) => errors::DISK_FULL.to_owned(),
            _ if request.write => cause.not_executed(),
            _ => cause.read_timed_out(),
        };
        let mut error = Vec::new();
        crate::protocol::resp::reply::ReplyWriter::new(&mut error, false).error(&text);
        self.finish(key, &error);
    }

    fn finish(&mut self, key: RequestKey, reply: &[u8]) {
        self.forget_ending(key);
        let request = &self.requests[key];
        let (client, follows) = (request.client, request.backend.follows);
        let queue = &mut self.clients[client].backend;
        if request.has_unbounded_reply() {
            queue.count_unbounded(false);
        }
        if queue.answered(follows) {
            self.backend.due.push(client);
        }
        self.note_if_slow(key, reply.len(), |request| request.body().into());
        // In a buffer of its own, a long reply is freed as soon as it is sent.
        let large = (reply.len() > COPY_BYTES_MAX).then(|| bytes::Bytes::copy_from_slice(reply));
        self.answer(key, reply, large);
        self.note_input(reply.len());
    }
}
