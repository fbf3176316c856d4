//! The frontend among nodes that do as the story says: no socket, no clock, every byte through the real frames.

mod batches;
mod blocked;
mod catalog_sync;
mod cross_shard;
mod deadlines;
mod failures;
mod feeds;
mod load;
mod memory;
mod moves;
mod node_addresses;
mod order;
mod outages;
mod pipelines;
mod retries;
mod reverts;
mod scans;
mod server_state;
mod sources;
mod stories;
mod straying;
mod swaps;
mod transactions;
mod wandering;

use std::collections::BTreeMap;
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use crate::net::{Clock, Moment};
use crate::protocol::internal::control::Welcome;
use crate::protocol::internal::frame::{
    Assembler, Heartbeat, Kind, NodeStatus, PREAMBLE, ReadLevel, Refusal, RefusalReason, ReplicaStatus, ReplyHead,
    RequestHead, Role, put_message, split_frame, split_numbered,
};
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::pubsub::ToHub;
use crate::protocol::internal::request_kind::{ReadKind, RequestKind, WriteKind};
use crate::protocol::outage::OutageErrors;
use crate::protocol::resp::request::Limits;
use crate::proxy::clients::{Action, Outbox, SLICES_MAX, Session};
use crate::proxy::frontend::RaftFrontend;
use crate::proxy::leaders::LinkError;
use crate::proxy::leaders::table::tests::FILE;
use crate::proxy::process::{
    ClientId, HealthTimes, NodeIndex, OrderLimit, Process, ServerState, ServerStats, Settings, Shared, WorkerLimits,
    WorkerStats,
};
use crate::topology::{
    Catalog, ClusterId, Incarnation, LogIndex, LogTime, NodeName, Release, ReplicaId, Revision, SessionId, ShardId,
    ShardsConfig, Slot, Term,
};

/// A request as a node got it.
#[derive(Clone, Debug)]
struct Got {
    head: RequestHead,
    body: Vec<u8>,
}

impl Got {
    fn write(&self) -> Option<&WriteKind> {
        if let RequestKind::Write(kind) = &self.head.kind { Some(kind) } else { None }
    }

    fn is_write(&self) -> bool {
        self.head.kind.is_write()
    }

    fn identity(&self) -> Option<Identity> {
        match &self.head.kind {
            RequestKind::CrossShard(kind) => Some(kind.named.identity),
            _ => Some(self.write()?.named()?.identity),
        }
    }

    fn is_cross_shard(&self) -> bool {
        matches!(self.head.kind, RequestKind::CrossShard(_))
    }

    fn is_retried(&self) -> bool {
        self.write().is_some_and(WriteKind::is_retried)
    }

    fn is_split(&self) -> bool {
        matches!(self.write(), Some(WriteKind::Split(_)))
    }

    fn is_transaction(&self) -> bool {
        matches!(self.write(), Some(WriteKind::Transaction(_)))
    }

    fn blocks(&self) -> bool {
        matches!(self.write(), Some(WriteKind::Block(_)))
    }

    /// Why a wait ends, if it is the end of one.
    fn cancels(&self) -> Option<CancelHow> {
        if let Some(WriteKind::Cancel { how, .. }) = self.write() { Some(*how) } else { None }
    }

    fn covers(&self) -> bool {
        matches!(
            self.head.kind,
            RequestKind::Read(ReadKind { covers: true, .. }) | RequestKind::Write(WriteKind::Cover(_))
        )
    }

    fn follows_writes(&self) -> bool {
        matches!(self.head.kind, RequestKind::Read(ReadKind { after_writes: true, .. }))
    }
}

#[derive(Debug, Default)]
struct FakeNode {
    connected: bool,
    input: Vec<u8>,
    got: Vec<Got>,
    /// The lane and sequence number of each message that it has not relayed yet.
    messages: Vec<(u8, u64)>,
    /// The last index of its relay feed that the proxy has confirmed.
    confirmed: u64,
    heartbeats: u64,
    /// The revisions with which it was asked for a newer catalog.
    asked: Vec<Revision>,
    /// Those of the catalogs that it was given.
    given: Vec<Revision>,
    /// What the proxy said last of itself.
    report: Option<crate::protocol::internal::control::ProxyReport>,
    /// How many reports of the load it has got.
    loads: usize,
    start: Option<crate::protocol::internal::node_start::NodeStart>,
}

struct World {
    frontend: RaftFrontend,
    now: Moment,
    nodes: Vec<FakeNode>,
    outputs: BTreeMap<ClientId, Vec<u8>>,
    closed: Vec<ClientId>,
    resumed: Vec<ClientId>,
    catalog: Arc<Catalog>,
    leaders: [(usize, u64); 2],
    next_client: u64,
    /// Whether followers say that they know no leader, so that `strong` reads are the leaders' alone.
    lone_leaders: bool,
    /// How many bytes a socket takes per turn.
    write_bytes_max: usize,
    /// Whether nodes answer at other addresses than those that they are connected at, and which of these were asked.
    answers_elsewhere: bool,
    sounded: Vec<String>,
}

impl World {
    fn with(limits: WorkerLimits) -> Self {
        Self::with_errors(limits, OutageErrors::default())
    }

    fn with_errors(limits: WorkerLimits, outage_errors: OutageErrors) -> Self {
        let config = ShardsConfig::parse(FILE, "test").unwrap();
        let founded = Catalog::found(ClusterId(7), 1, &config, &BTreeMap::new());
        let catalog = Arc::new(Catalog { level: crate::topology::Level::OLDEST, ..founded });
        let settings = Settings {
            limits,
            request_limits: Limits::default(),
            order: Some(OrderLimit::OFF),
            outage_errors,
            health: HealthTimes::default(),
            zone: None,
            name: "test".to_owned(),
            workers: 1,
            seed: 42,
            session: SessionId(1 << 64),
        };
        let frontend = RaftFrontend::new(settings, shared(), Moment::default());
        let mut world = Self {
            frontend,
            now: Moment::default(),
            nodes: (0..3).map(|_| FakeNode::default()).collect(),
            outputs: BTreeMap::new(),
            closed: Vec::new(),
            resumed: Vec::new(),
            catalog,
            leaders: [(0, 1), (1, 1)],
            next_client: 1,
            lone_leaders: false,
            write_bytes_max: usize::MAX,
            answers_elsewhere: true,
            sounded: Vec::new(),
        };
        world.frontend.learn_catalog(&world.catalog.clone());
        world.tick(1);
        (0..3).for_each(|node| world.push_status(node));
        world.turn();
        world
    }

    /// The proxy forgets what it heard of the shards' leaders.
    fn stranger(&mut self) {
        let frontend = RaftFrontend::new(self.frontend.core().env.settings().clone(), shared(), self.now);
        *self = Self { frontend, nodes: (0..3).map(|_| FakeNode::default()).collect(), ..Self::new() };
        self.frontend.learn_catalog(&self.catalog.clone());
        self.tick(1);
    }

    /// All nodes up; node 0 leads shard 1, node 1 leads shard 2.
    fn new() -> Self {
        Self::with(WorkerLimits::default())
    }

    /// The same with time enough for a node to be gone and come back.
    fn patient() -> Self {
        Self::with(WorkerLimits { request_deadline: Duration::from_secs(10), ..WorkerLimits::default() })
    }

    fn tick(&mut self, ms: u64) {
        self.now = self.now + Duration::from_millis(ms);
        self.frontend.tick(self.now, LogTime(1));
        self.turn();
    }

    /// Lets time pass until a client has been sent something, while the nodes send nothing but their status.
    fn await_reply(&mut self, client: ClientId) -> String {
        for _ in 0..30 {
            self.tick(100);
            Vec::from_iter((0..3).filter(|node| self.nodes[*node].connected))
                .into_iter()
                .for_each(|node| self.push_status(node));
            let reply = self.read(client);
            if !reply.is_empty() {
                return reply;
            }
        }
        panic!("no reply")
    }

    fn turn(&mut self) {
        loop {
            self.frontend.run_deferred();
            let nodes = self.frontend.dirty_nodes();
            let clients = self.frontend.dirty_clients();
            let actions = self.frontend.take_actions();
            if nodes.is_empty() && clients.is_empty() && actions.is_empty() && !self.frontend.has_deferred_work() {
                return;
            }
            nodes.into_iter().for_each(|node| self.send_to_node(node));
            clients.into_iter().for_each(|client| self.send_to_client(client));
            actions.into_iter().for_each(|order| self.carry_out(order));
        }
    }

    fn carry_out(&mut self, order: Action) {
        match order {
            Action::Connect(node, _) if self.nodes[node.at()].connected => self.frontend.node_connected(node),
            Action::Connect(..) | Action::ConnectInTurn(..) => {}
            Action::Probe(node, target, _) => {
                if self.answers_elsewhere {
                    self.frontend.node_answers(node, &target.addr);
                }
                self.sounded.push(target.addr);
            }
            Action::Disconnect(node) => self.nodes[node.at()].input.clear(),
            Action::CloseClient(client) => self.closed.push(client.id),
            Action::ResumeClient(client) => self.resumed.push(client),
            Action::CollectViews(client) => self.frontend.receive_views(client, Vec::new()),
            Action::Kill(ids) => self.frontend.kill(&ids),
            Action::Unblock(unblock) => self.frontend.unblock(unblock),
            Action::Pause(until, writes_only) => self.frontend.pause(until, writes_only),
            Action::ShowMonitors(_) | Action::Export(..) => unreachable!("no client monitors, or asks for a file"),
            Action::Fence(mail) => self.frontend.deliver_fence_mail(mail),
            Action::Redirect(_) => panic!("no client redirects invalidations"),
            Action::CatalogLearned(_) => self.nodes.iter_mut().for_each(|n| n.connected = true),
        }
    }

    fn send_to_node(&mut self, node: NodeIndex) {
        let bytes = take(self.frontend.node_output(node), self.write_bytes_max);
        self.frontend.node_sent(node, bytes.len());
        self.nodes[node.at()].input.extend(bytes);
        self.read_node(node.at());
    }

    /// Sends a node all of its output, which a single turn does not do for a large request.
    fn flush_link(&mut self, node: u32) {
        while !self.frontend.node_output(NodeIndex(node)).is_empty() {
            self.send_to_node(NodeIndex(node));
        }
    }

    fn read_node(&mut self, node: usize) {
        let mut input = std::mem::take(&mut self.nodes[node].input);
        if input.starts_with(&PREAMBLE) {
            input.drain(..PREAMBLE.len());
        }
        let mut assembler = Assembler::new(1 << 30);
        let (mut parsed, mut whole) = (0, 0);
        while let Some(frame) = split_frame(&input[parsed..]).unwrap() {
            parsed += frame.consumed;
            let Some(message) = assembler.push(frame).unwrap() else { continue };
            whole = parsed;
            match message.kind {
                Kind::Hello => {
                    let name = NodeName::new(&format!("n{}", node + 1));
                    let (cluster, incarnation) = (Some(ClusterId(7)), Incarnation(1));
                    let welcome = Welcome {
                        cluster,
                        node: name,
                        incarnation,
                        keeps_leases: false,
                        start: self.nodes[node].start.clone(),
                        release: Release::own(),
                    };
                    let json = serde_json::to_vec(&welcome).unwrap();
                    self.feed(node, |out| put_message(out, Kind::Welcome, |out| out.extend(json)));
                }
                Kind::Request => {
                    let (head, body) = RequestHead::decode(message.payload).unwrap();
                    self.nodes[node].got.push(Got { head, body: body.to_vec() });
                }
                Kind::Heartbeat => {
                    let heartbeat = Heartbeat::decode(message.payload).unwrap();
                    self.nodes[node].heartbeats = heartbeat.sequence;
                    self.nodes[node]
                        .asked
                        .extend(Some(heartbeat.revision).filter(|last_status| *last_status != Revision(u64::MAX)));
                }
                Kind::Proxy => self.nodes[node].report = Some(serde_json::from_slice(message.payload).unwrap()),
                Kind::Messages if let Ok(ToHub::Relay { lane, sequence, .. }) = ToHub::decode(message.payload) => {
                    self.nodes[node].messages.push((lane, sequence));
                }
                Kind::Messages if let Ok(ToHub::Confirm { index }) = ToHub::decode(message.payload) => {
                    self.nodes[node].confirmed = index;
                }
                Kind::Indexes => {}
                Kind::Load => self.nodes[node].loads += 1,
                Kind::Catalog => {
                    let (revision, _) = split_numbered(message.payload).unwrap();
                    self.nodes[node].given.push(Revision(revision));
                }
                // Of rosters and listeners.
                _ => {}
            }
        }
        input.drain(..whole);
        self.nodes[node].input = input;
    }

    fn feed(&mut self, node: usize, write: impl FnOnce(&mut Vec<u8>)) {
        let mut bytes = Vec::new();
        write(&mut bytes);
        self.frontend.at(self.now);
        // These nodes respond to no heartbeat, so that tests decide when a status arrives.
        self.frontend.with_nodes(|nodes, _| nodes.links[NodeIndex(node as u32)].health.heard(self.now));
        self.frontend.node_data(NodeIndex(node as u32), &bytes);
    }

    /// The node says how its replicas are: those of the leaders lead, all have applied the same.
    fn status(&self, node: usize, applied: u64) -> NodeStatus {
        let replicas = (0..2).map(|shard| {
            let (leader, term) = self.leaders[shard];
            let id = |node: usize| ReplicaId(4 + shard as u64 * 3 + node as u64);
            ReplicaStatus {
                shard: ShardId(shard as u64 + 1),
                replica: id(node),
                role: if leader == node { Role::Leader } else { Role::Follower },
                readable: true,
                fresh: true,
                orphan: false,
                leases: false,
                delayed: false,
                term: Term(term),
                leader: (leader == node || !self.lone_leaders).then(|| id(leader)),
                applied: LogIndex(applied),
                committed: LogIndex(applied),
                log_time: LogTime(1 + self.now.since(Moment::default()).as_millis() as u64),
            }
        });
        let (base, version, progress) = (0, 1, Vec::new());
        NodeStatus { sequence: 0, revision: Revision(1), base, version, replicas: replicas.collect(), progress }
    }

    fn push_status(&mut self, node: usize) {
        let status = self.status(node, 10);
        self.feed(node, |out| status.put(out));
    }

    /// Another node leads a shard from now on, and says so.
    fn elect(&mut self, shard: usize, node: usize) {
        self.leaders[shard] = (node, self.leaders[shard].1 + 1);
        self.push_status(node);
        self.turn();
    }

    fn client(&mut self) -> ClientId {
        let id = self.next_client;
        self.next_client += 1;
        let key = self.frontend.client_opened(Session::new(id, ReadLevel::Session, self.now), None, None);
        self.outputs.insert(key, Vec::new());
        key
    }

    fn level(&mut self, client: ClientId, level: ReadLevel) {
        self.send(client, &["CLIENT", "READS", level.name()]);
        let output = self.outputs.get_mut(&client).unwrap();
        if output.ends_with(b"+OK\r\n") {
            output.truncate(output.len() - 5);
        }
    }

    /// From now on the client's reads go to the leaders.
    fn read_at_leaders(&mut self, client: ClientId) {
        self.lone_leaders = true;
        (0..3).for_each(|node| self.push_status(node));
        self.level(client, ReadLevel::Strong);
    }

    fn send(&mut self, client: ClientId, words: &[&str]) {
        let mut bytes = Vec::new();
        crate::protocol::resp::request::write_array(&mut bytes, words.iter().map(|w| w.as_bytes()));
        self.send_raw(client, &bytes);
    }

    fn send_raw(&mut self, client: ClientId, bytes: &[u8]) {
        self.frontend.at(self.now);
        self.frontend.client_data(client, bytes);
        self.turn();
    }

    fn send_to_client(&mut self, client: ClientId) {
        let Some(output) = self.frontend.client_output(client) else { return };
        let bytes = take(output, self.write_bytes_max);
        if bytes.is_empty() && !output.is_empty() {
            return;
        }
        self.frontend.client_sent(client, bytes.len());
        self.outputs.entry(client).or_default().extend(bytes);
    }

    fn read(&mut self, client: ClientId) -> String {
        String::from_utf8(std::mem::take(self.outputs.get_mut(&client).unwrap())).unwrap()
    }

    /// Takes the oldest request that a node got.
    fn take(&mut self, node: usize) -> Got {
        assert!(!self.nodes[node].got.is_empty(), "node {node} got no request");
        self.nodes[node].got.remove(0)
    }

    /// The node that got a request, where only one did.
    fn only(&self) -> usize {
        let with: Vec<_> = (0..3).filter(|n| !self.nodes[*n].got.is_empty()).collect();
        assert_eq!(with.len(), 1, "nodes with requests: {with:?}");
        with[0]
    }

    fn reply(&mut self, node: usize, got: &Got, index: u64, reply: &str) {
        let head = ReplyHead { id: got.head.id, index: LogIndex(index) };
        self.feed(node, |out| {
            put_message(out, Kind::Reply, |out| {
                head.encode(out);
                out.extend(reply.as_bytes());
            });
        });
        self.turn();
    }

    fn refuse(&mut self, node: usize, got: &Got, reason: RefusalReason, leader: Option<ReplicaId>) {
        self.feed(node, |out| Refusal { id: got.head.id, reason, leader, moved: None }.put(out));
        self.turn();
    }

    /// The connection to a node breaks, and cannot be made again.
    fn cut(&mut self, node: usize) {
        self.nodes[node] = FakeNode::default();
        self.frontend.at(self.now);
        self.frontend.node_lost(NodeIndex(node as u32), &LinkError::Socket("cut".into()));
        self.turn();
    }

    fn reconnect(&mut self, node: usize) {
        self.nodes[node].connected = true;
        for _ in 0..30 {
            self.tick(100);
        }
        self.push_status(node);
        self.turn();
    }

    fn nothing_left(&self) {
        assert_eq!(self.frontend.core().requests.used(), 0);
        assert_eq!(self.frontend.core().backpressure.waiting(), (0, 0));
        assert!(self.frontend.backend().nodes.routing.nodes().iter().all(|n| n.in_flight == 0));
    }
}

fn shared() -> Shared {
    let stats = Arc::new(WorkerStats::default());
    let process = Arc::new(Process::new(vec![stats.clone()], ServerStats::default(), Clock::system()));
    Shared { stats, process, server_state: Arc::new(ServerState::default()) }
}

/// A key of the shard with this number, 0 or 1.
fn key_of(shard: usize, number: usize) -> String {
    (0..)
        .map(|i| format!("k{number}.{i}"))
        .find(|k| (Slot::of_key(k.as_bytes()).index() >= 8192) == (shard == 1))
        .unwrap()
}

fn take(outbox: &Outbox, bytes_max: usize) -> Vec<u8> {
    let mut slices = [IoSlice::new(&[]); SLICES_MAX];
    let count = outbox.slices(&mut slices);
    slices[..count].iter().flat_map(|s| s.iter().copied()).take(bytes_max).collect()
}
