//! The backend that connects the frontend for plain RESP clients to this node's replicas.
//!
//! A request waits in its client's [`SendQueue`] until [`OwnReplicas::send_requests`] passes it to its engine. The port is one more
//! connection to the engines, so responses come back as frames.

use std::borrow::Cow;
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
use crate::proxy::clients::{Acceptance, BackendState, Core, Recourse, Request, RequestKey, State};
use crate::proxy::features::Peers;
use crate::proxy::frontend::{BackendFeatures, FeatureSet, Frontend};
use crate::proxy::process::{
    COPY_BYTES_MAX, ClientId, ClientRef, ReplyRoom, ServerStats, Settings, ShardIndex, WaitedFor, WorkerStats,
};
use crate::proxy::routing::{Backend, BackendStats, KeyLocation, Router, ShardMap, TickRate};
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
    /// Whether requests may be sent in this turn.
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
        Some(true)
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

impl BackendState for OwnReplicas {
    type Client = SendQueue;
    type Request = OwnRequest;

    fn waited_for(
        &self,
        _: &Core<Self>,
        request: &Request<Self>,
        reply_bytes: usize,
    ) -> (WaitedFor, Option<ShardName>) {
        let shard = self.catalog.as_ref().and_then(|catalog| catalog.shard(request.backend.shard));
        (WaitedFor::by_kind(request, reply_bytes), shard.map(|shard| shard.name.clone()))
    }
}

impl Backend for OwnReplicas {
    const IS_NODE: bool = true;

    fn new(_: &Settings, _: Moment) -> Self {
        Self::default()
    }

    fn new_client(&self) -> SendQueue {
        SendQueue::default()
    }

    fn fill_transaction(request: &mut Request<Self>, transaction: Vec<u8>) {
        request.fill_with(transaction);
        request.backend.transaction = true;
    }

    fn enqueue(&mut self, core: &mut Core<Self>, key: RequestKey, _many: bool) {
        let request = &mut core.requests[key];
        let catalog = self.catalog.as_ref().expect("its shard is known");
        request.backend.shard = catalog.shards[request.shard.at()].id;
        let (client, write) = (request.client, request.write);
        if core.clients[client].backend.enter(key, write) {
            self.due.push(client);
        }
    }

    fn end_wait(&mut self, core: &mut Core<Self>, client: ClientId, how: CancelHow) {
        core.clients[client].blocked().into_iter().for_each(|key| self.end_wait_now(core, key, how));
    }

    /// A late reply is ignored.
    fn withdraw(&mut self, core: &mut Core<Self>, key: RequestKey) {
        self.give_up_wait(core, key);
    }

    fn output_sent(&mut self, core: &mut Core<Self>, client: ClientId) {
        if core.clients[client].backend.resume() {
            self.due.push(client);
            self.recheck = true;
        }
    }

    #[inline]
    fn has_deferred_work(&self) -> bool {
        self.recheck
    }

    fn run_deferred(&mut self, _: &mut Core<Self>) {
        self.recheck = false;
    }

    fn tick(&mut self, core: &mut Core<Self>) {
        self.find_due_waits(core);
    }

    fn tick_rate(&self, _: &Core<Self>) -> TickRate {
        TickRate::Normal
    }
}

impl BackendFeatures for OwnReplicas {
    type Features = ();
}

impl FeatureSet<OwnReplicas> for () {
    fn new(_: Moment) {}

    fn handle(
        &mut self,
        router: &mut Router<OwnReplicas>,
        client: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        let location = match spec.route {
            Route::Cursor => router.backend.place_of_cursor(args),
            Route::Search => Err(crate::protocol::search::errors::NEEDS_PROXY),
            Route::EveryShard(_) => router.backend.only_shard(),
            _ if spec.group == CommandGroup::Stream => return router.handle_stream_read(client, spec, args),
            _ => Err(errors::BLOCKING_NEEDS_A_PROXY),
        };
        match location {
            Ok(location) => {
                let request = router.prepare(client, spec, args.bytes(), None);
                router.enqueue(request, location);
            }
            Err(error) => router.fail_locally(client, error),
        }
        Acceptance::Accepted
    }

    /// A node-wide command runs after all earlier requests are answered. Statistics are collected only on demand, for `INFO` and the like.
    fn admit_connection(
        &mut self,
        router: &mut Router<OwnReplicas>,
        _: &mut Peers,
        client: ClientId,
        spec: &'static CommandSpec,
        _: Args<'_>,
    ) -> Result<(), Acceptance> {
        let tells = matches!(spec.id, CommandId::Info | CommandId::LastSave | CommandId::Memory | CommandId::Wait)
            || spec.name == "config|resetstat";
        if (tells || spec.id == CommandId::Config) && router.core.clients.wait_for_replies(client) {
            return Err(Acceptance::Later);
        }
        if !tells || router.backend.facts.is_some() {
            return Ok(());
        }
        router.backend.awaiting_facts.push(router.core.clients.reference(client));
        Err(Acceptance::Later)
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

    /// Returns the node's catalog if it has changed.
    fn follow<'a>(&mut self, core: &mut Core<Self>, supervisor: &'a Supervisor) -> Option<&'a Arc<Catalog>> {
        self.level = supervisor.level();
        self.own_limits = supervisor.memory().own_limits();
        if self.catalog.as_ref().map(|known| known.revision) == supervisor.catalog().map(|catalog| catalog.revision) {
            return None;
        }
        if let Some((old, new)) = self.catalog.as_ref().zip(supervisor.catalog()) {
            core.clients.close_active_in(old.spread.difference(new.spread));
        }
        self.catalog = supervisor.catalog().cloned();
        self.script_steps = supervisor.catalog().and_then(|catalog| catalog.script_limit());
        supervisor.catalog()
    }

    /// Adds the requests that may be sent to `batches`. Returns whether there were any.
    pub(super) fn send_requests(&mut self, core: &mut Core<Self>, batches: &mut Batches) -> bool {
        let mut any = false;
        while let Some(Sent { head, body_of }) = self.next_request(core) {
            let (request, RequestHead { id, shard, .. }) = (body_of.map(|key| &core.requests[key]), head);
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
        for (shard, id) in self.waits.take_abandoned() {
            batches.call(shard, move |it| it.answers.abandon_wait(id));
            any = true;
        }
        any
    }

    /// The next request that may be sent to a replica.
    pub(super) fn next_request(&mut self, core: &mut Core<Self>) -> Option<Sent> {
        // The replicas would refuse writes, and this port cannot retry.
        if self.catalog.as_ref().is_some_and(|catalog| catalog.respreading.is_some()) {
            return None;
        }
        while let Some(client) = self.due.last().copied() {
            if let Some(sent) = next_of(core, client) {
                return Some(sent);
            }
            self.due.pop();
        }
        if let Some(head) = self.waits.next_receipt() {
            return Some(Sent { head, body_of: None });
        }
        let (key, cancel) = self.next_cancel(core)?;
        // It names its client, so that it cannot overtake a request that is parked behind a slow read.
        let serial = core.clients[core.requests[key].client].serial;
        // The cancellation's own reply is discarded, and the blocked request is answered instead.
        Some(Sent { head: head(core, key, NO_REQUEST, RequestKind::Write(cancel), serial), body_of: None })
    }

    /// Ends the request that a response belongs to, and returns it with the reply for its client.
    fn receive<'a>(
        &mut self,
        core: &mut Core<Self>,
        kind: Kind,
        payload: &'a [u8],
    ) -> Result<Option<Response<'a>>, FrameError> {
        let answer = if kind == Kind::Refusal {
            let refusal = Refusal::decode(payload)?;
            core.requests.find(refusal.id).map(|key| (key, self.refused(core, key, &refusal).into()))
        } else {
            let (ReplyHead { id, index }, reply) = ReplyHead::decode(payload)?;
            core.requests.find(id).map(|key| (key, self.replied(core, key, index, reply)))
        };
        Ok(answer.inspect(|(key, reply)| self.finish(core, *key, reply)))
    }

    fn replied<'a>(
        &mut self,
        core: &mut Core<Self>,
        key: RequestKey,
        index: LogIndex,
        reply: &'a [u8],
    ) -> Cow<'a, [u8]> {
        let request = &core.requests[key];
        core.clients[request.client].backend.saw(request.backend.shard, index);
        // The shard lacked the memory to serve all its readers at once, and nothing is retried here.
        if request.backend.wait.is_some() && reply.starts_with(ASK_AGAIN) {
            return Cow::Owned(format!("-{}\r\n", errors::OVERLOADED).into());
        }
        self.acknowledge(core, key, reply);
        if reply.len() > COPY_BYTES_MAX && core.room_for_reply(key, reply.len(), Recourse::None) != ReplyRoom::Now {
            return Cow::Owned(format!("-{}\r\n", errors::REPLY_DROPPED).into());
        }
        reply.into()
    }

    fn refused(&self, core: &Core<Self>, key: RequestKey, &Refusal { reason, leader, .. }: &Refusal) -> Vec<u8> {
        let request = &core.requests[key];
        let leader = self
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
        error
    }

    fn finish(&mut self, core: &mut Core<Self>, key: RequestKey, reply: &[u8]) {
        self.forget_ending(core, key);
        let request = &core.requests[key];
        let (client, follows) = (request.client, request.backend.follows);
        let queue = &mut core.clients[client].backend;
        if request.has_unbounded_reply() {
            queue.count_unbounded(false);
        }
        if queue.answered(follows) {
            self.due.push(client);
        }
        core.note_if_slow(self, key, reply.len(), |request| request.body().into());
    }
}

/// A request that has ended, and the reply for its client.
type Response<'a> = (RequestKey, Cow<'a, [u8]>);

/// A request that is ready for a replica.
#[derive(Debug)]
pub struct Sent {
    pub head: RequestHead,
    /// The request whose body it has. A cancellation has none.
    body_of: Option<RequestKey>,
}

impl Frontend<OwnReplicas> {
    /// Updates the time, feature level and catalog. Call this before processing input.
    pub(super) fn keep_up(&mut self, supervisor: &Supervisor, now: Moment) {
        let plan = supervisor.memory().plan();
        let limit_bytes = plan.map(|plan| plan.own_port_bytes(supervisor.memory_used_bytes()) as usize);
        self.core().env.process().client_memory.limit(limit_bytes);
        self.at(now);
        if let Some(catalog) = self.with_backend(|backend, core| backend.follow(core, supervisor)) {
            self.follow_users(catalog.version, catalog.level, || catalog.users());
        }
    }

    /// Takes the clients that wait for the node's statistics, which must be collected after this call.
    pub(super) fn take_awaiting_facts(&mut self) -> Vec<ClientRef> {
        self.with_backend(|backend, _| std::mem::take(&mut backend.awaiting_facts))
    }

    /// Resumes those clients.
    pub(super) fn facts_collected(&mut self, clients: Vec<ClientRef>, facts: NodeFacts) {
        // Others that are ready now need newer statistics.
        self.run_deferred();
        self.with_backend(|backend, core| {
            backend.facts = Some(facts);
            core.clients.wake_all(clients);
        });
        self.run_deferred();
        self.with_backend(|backend, _| backend.facts = None);
    }

    /// Handles an engine's response. Fails if it is malformed.
    pub(super) fn receive_response(&mut self, kind: Kind, payload: &[u8]) -> Result<(), FrameError> {
        if let Some((key, reply)) = self.with_backend(|backend, core| backend.receive(core, kind, payload))? {
            self.receive_answer(key, &reply);
        }
        Ok(())
    }
}

fn next_of(core: &mut Core<OwnReplicas>, client_id: ClientId) -> Option<Sent> {
    // The client may have gone.
    let client = core.clients.get(client_id)?;
    let is_unbounded = core.requests[client.backend.front()?].has_unbounded_reply();
    let has_output_room = core.backpressure.has_output_room(client, core.env.now());
    let client = &mut core.clients[client_id];
    if client.backend.pauses(is_unbounded, &client.window, has_output_room) {
        return None;
    }
    let ((key, follows), serial) = (client.backend.next()?, client.serial);
    if is_unbounded {
        client.backend.count_unbounded(true);
    }
    Some(send(core, key, follows, serial))
}

fn send(core: &mut Core<OwnReplicas>, key: RequestKey, follows: Follows, serial: u64) -> Sent {
    let id = core.requests.id(key);
    let request = &mut core.requests[key];
    request.state = State::InFlight;
    request.backend.follows = follows;
    // Nothing is retried here, so only blocking requests need a write ID.
    let kind = match (request.write, request.backend.transaction) {
        _ if let Some(name) = request.backend.wait => RequestKind::Write(WriteKind::Block(named(name))),
        (_, true) => RequestKind::Write(WriteKind::Transaction(None)),
        (true, false) => RequestKind::Write(WriteKind::Command(None)),
        (false, false) => {
            RequestKind::Read(ReadKind { after_writes: follows == Follows::Writes, covers: false, is_checked: false })
        }
    };
    Sent { head: head(core, key, id, kind, serial), body_of: Some(key) }
}

/// A head that is addressed to the shard of the request `key`.
pub(super) fn head(core: &Core<OwnReplicas>, key: RequestKey, id: u64, kind: RequestKind, client: u64) -> RequestHead {
    let request = &core.requests[key];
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
        floor: core.clients[request.client].backend.floor(shard),
        kind,
    }
}
