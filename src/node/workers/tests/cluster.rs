//! In-memory nodes with real supervisors, workers, routers and group commit. Each shard has an engine of its own on every node.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;
use std::time::Duration;

use super::super::{Dialect, Engines, GroupCommit, LinkState, Outlet, Router, Worker};
use crate::consensus::{Group, GroupOptions, HardState, LogEntry, Restored, SnapshotPoint};
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::node::TICK;
use crate::node::actions::NodeAction;
use crate::node::engine::Engine;
use crate::node::machine::Machine;
use crate::node::options::EngineOptions;
use crate::node::replica::Replica;
use crate::node::supervisor::{Duty, Supervisor};
use crate::protocol::internal::frame::{
    Assembler, Kind, ReadLevel, Refusal, RefusalReason, ReplyHead, RequestHead, put_message, split_frame,
};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::pubsub::{FromHub, NoticeKind};
use crate::protocol::internal::request_kind::{Named, ReadKind, RequestKind, WriteKind};
use crate::protocol::resp::request::write_array;
use crate::topology::{
    Catalog, ClusterId, Epoch, Level, LogIndex, LogTime, NodeName, ReplicaId, Selection, SessionId, ShardId,
    ShardsConfig, Slot, WriteId,
};

pub const A: ShardId = ShardId(1);
pub const B: ShardId = ShardId(2);
pub const WRITE: RequestKind = RequestKind::Write(WriteKind::Command(None));

/// What a replica finds in its log when it starts.
pub type Stored = (HardState, Vec<LogEntry>);

/// A frame that a node has sent to a proxy.
#[derive(Clone, Debug, PartialEq, Eq)]
pub enum Heard {
    Reply(u64, String),
    Refusal(u64, RefusalReason),
    Notices,
    FeedEnd,
    Gap(NoticeKind),
    Goodbye(String),
}

/// A proxy's connection.
pub struct Proxy {
    pub outlet: Arc<Outlet>,
    pub router: Router,
    /// The frames that arrive with the next read.
    pub input: Vec<u8>,
    pub heard: Vec<Heard>,
}

impl Proxy {
    pub fn connect(engines: &Engines) -> Self {
        let outlet = engines.open(Dialect::Proxy, Level::NEWEST);
        let router = Router::new(engines.clone(), Arc::clone(&outlet), Moment::default());
        Self { outlet, router, input: Vec::new(), heard: Vec::new() }
    }

    /// Adds a request to the input.
    pub fn put(&mut self, payload: &[u8]) {
        put_message(&mut self.input, Kind::Request, |out| out.extend_from_slice(payload));
    }

    /// Lets the node read all input at once.
    pub fn send(&mut self, (now, wall): (Moment, LogTime)) {
        let input = std::mem::take(&mut self.input);
        assert_eq!(self.router.route(&input, now, wall).unwrap().consumed, input.len());
    }

    /// Reads all output. Returns everything heard so far.
    pub fn receive(&mut self) -> &[Heard] {
        self.heard.extend(hear(&self.outlet));
        &self.heard
    }
}

/// Takes all output of a connection.
pub fn take_output(outlet: &Outlet) -> Vec<u8> {
    let (mut all, mut buffer, mut has_more) = (Vec::new(), Vec::new(), true);
    while has_more {
        has_more = outlet.take(&mut buffer);
        all.append(&mut buffer);
    }
    outlet.sent(all.len());
    all
}

fn messages(mut bytes: &[u8]) -> Vec<(Kind, Vec<u8>)> {
    let (mut assembler, mut messages) = (Assembler::new(usize::MAX), Vec::new());
    while let Some(frame) = split_frame(bytes).unwrap() {
        bytes = &bytes[frame.consumed..];
        messages.extend(assembler.push(frame).unwrap().map(|message| (message.kind, message.payload.to_vec())));
    }
    assert!(bytes.is_empty(), "output ends with a whole frame");
    messages
}

/// Takes and decodes all output of a client's connection.
pub fn hear(outlet: &Outlet) -> Vec<Heard> {
    let decode = |(kind, payload): (Kind, Vec<u8>)| match kind {
        Kind::Reply => {
            let (head, reply) = ReplyHead::decode(&payload).unwrap();
            Heard::Reply(head.id, String::from_utf8_lossy(reply).into_owned())
        }
        Kind::Refusal => Refusal::decode(&payload).map(|it| Heard::Refusal(it.id, it.reason)).unwrap(),
        Kind::Goodbye => Heard::Goodbye(String::from_utf8(payload).unwrap()),
        _ => match FromHub::decode(&payload).unwrap() {
            FromHub::Batch { notices: [], .. } => Heard::FeedEnd,
            FromHub::Batch { .. } => Heard::Notices,
            FromHub::Gap { kind, .. } => Heard::Gap(kind),
            other => panic!("unexpected: {other:?}"),
        },
    };
    messages(&take_output(outlet)).into_iter().map(decode).collect()
}

/// A write ID that was first sent at `born`.
pub const fn named(born: LogTime) -> Named {
    let id = WriteId { session: SessionId(1), sequence: 1 };
    Named { identity: Identity { id, low: 1, born }, retried: false, after: None }
}

pub struct Node {
    pub supervisor: Supervisor,
    pub commit: GroupCommit,
    /// The connection that [`Cluster::ask`] uses.
    pub proxy: Proxy,
    /// What the supervisor has left to the shell.
    pub actions: Vec<NodeAction>,
    /// How far the wall clock is off.
    pub off_ms: i64,
    /// Whether the next batch is never synced.
    pub disk_hangs: bool,
    is_syncing: bool,
    workers: Vec<Worker>,
    stalled: Option<usize>,
}

impl Node {
    pub const fn engines(&self) -> &Engines {
        self.supervisor.engines()
    }

    pub fn worker(&mut self, shard: ShardId) -> &mut Worker {
        let index = self.engines().index_of(shard);
        &mut self.workers[index - 1]
    }

    pub fn engine(&mut self, shard: ShardId) -> &mut Engine {
        self.worker(shard).engine_mut()
    }

    /// Gives a shard's engine no turns, as if it were in a long one.
    pub fn stall(&mut self, shard: ShardId) {
        self.stalled = Some(self.engines().index_of(shard));
    }

    pub const fn resume(&mut self) {
        self.stalled = None;
    }

    fn time(&self, (now, wall): (Moment, LogTime)) -> (Moment, LogTime) {
        (now, LogTime(wall.0.saturating_add_signed(self.off_ms)))
    }

    /// Runs each task once, if it has been woken. Returns whether any has.
    pub fn step(&mut self, time: (Moment, LogTime)) -> bool {
        let (time, engines) = (self.time(time), self.engines().clone());
        if !self.proxy.input.is_empty() {
            self.proxy.send(time);
        }
        let mut has_run = engines.inbox(Engines::CATALOG).has_mail();
        self.supervisor.run_catalog(|| time).for_each(|job| job.run(&engines, Moment::default));
        for worker in &mut self.workers {
            if engines.inbox(worker.index()).has_mail() && self.stalled != Some(worker.index()) {
                worker.turn(|| time);
                worker.take_jobs().for_each(|job| job.run(&engines, Moment::default));
                worker.read_ahead(|| time);
                has_run = true;
            }
        }
        if !self.is_syncing
            && let Some(merged) = self.commit.next_batch()
        {
            (self.is_syncing, has_run) = (self.disk_hangs, true);
            if !self.disk_hangs {
                self.commit.written(merged.batch, Vec::new());
            }
        }
        has_run |= engines.main().has_mail();
        self.supervisor.receive();
        while let Some(duty) = self.supervisor.next_duty(time.0, time.1) {
            if let Duty::Action(action) = duty {
                self.actions.push(*action);
            }
        }
        self.proxy.receive();
        has_run
    }
}

/// One direction between two nodes.
pub struct Link {
    pub outlet: Arc<Outlet>,
    router: Router,
    /// What has arrived, of which the receiver has routed the first `routed` bytes.
    carried: Vec<u8>,
    routed: usize,
}

pub struct Cluster {
    pub nodes: Vec<Node>,
    pub catalog: Arc<Catalog>,
    pub links: BTreeMap<(usize, usize), Link>,
    /// The links that lose everything.
    pub cut: BTreeSet<(usize, usize)>,
    options: EngineOptions,
    now_ms: u64,
    last_id: u64,
}

fn name(node: usize) -> NodeName {
    NodeName::new(&format!("n{}", node + 1))
}

/// A replica of a new shard. The first of its `voters` is the first to campaign.
pub fn new_replica(catalog: &Catalog, (shard, id): (ShardId, ReplicaId), voters: &[ReplicaId], log: Stored) -> Replica {
    let options = GroupOptions {
        heartbeat_ticks: 2,
        lease_ticks: 18,
        election_ticks: 24 + 4 * voters.iter().position(|voter| *voter == id).unwrap(),
        append_bytes_max: 1 << 20,
        appends_in_flight_max: 256,
        uncommitted_bytes_max: 64 << 20,
        committed_bytes_max: 1 << 20,
        quiet_ticks: 0,
        keeps_leases: false,
        boot_nonce: id.0 + 1000 * log.0.term.0,
    };
    let restored = Restored { start: SnapshotPoint::birth(voters.iter().copied()), hard_state: log.0, entries: log.1 };
    let mut keyspace = Keyspace::new(1);
    for range in &catalog.shard(shard).unwrap().birth_slots {
        range.slots().for_each(|slot| keyspace.own(slot, range.epoch));
    }
    Replica::new(shard, id, Group::restore(id, options, restored).unwrap(), Machine::Data(keyspace.into()), 0)
}

impl Cluster {
    /// Every node has every shard. The first node leads the first shard, the second node the second, and so on.
    pub fn new(nodes: usize, shards: usize, options: EngineOptions) -> Self {
        let mut text = "version = 1\n".to_owned();
        (1..=nodes).for_each(|n| text += &format!("[[node]]\nname = 'n{n}'\naddr = 'h:{n}'\n"));
        let names: Vec<String> = (0..nodes).map(|node| name(node).to_string()).collect();
        (1..=shards).for_each(|n| text += &format!("[[shard]]\nname = 's{n:02}'\nnodes = {names:?}\n"));
        let config = ShardsConfig::parse(&text, "test").unwrap();
        let catalog =
            Arc::new(Catalog { level: Level::OLDEST, ..Catalog::found(ClusterId(7), 1, &config, &BTreeMap::new()) });
        let (links, cut) = Default::default();
        let mut cluster = Self { nodes: Vec::new(), catalog, links, cut, options, now_ms: 10_000, last_id: 0 };
        cluster.nodes = (0..nodes).map(|node| cluster.start(node, &Stored::default())).collect();
        for (from, to) in (0..nodes).flat_map(|from| (0..nodes).map(move |to| (from, to))).filter(|(a, b)| a != b) {
            cluster.connect(from, to);
        }
        cluster.ticks(60);
        (0..shards).for_each(|at| assert_eq!(cluster.leaders(ShardId(at as u64 + 1)), [at % nodes]));
        cluster
    }

    /// Three nodes with one shard.
    pub fn trio() -> Self {
        Self::new(3, 1, EngineOptions::default())
    }

    fn start(&self, node: usize, log: &Stored) -> Node {
        let shards = self.catalog.data_shards();
        let seed = self.now_ms + node as u64;
        let (mut supervisor, workers) = Supervisor::new(name(node), self.options, shards.len(), seed);
        supervisor.adopt_catalog(Arc::clone(&self.catalog));
        for (at, record) in shards.iter().enumerate() {
            let id_on = |node| record.replica_on(&name(node)).unwrap().id;
            let count = record.birth.len();
            let voters: Vec<ReplicaId> = (0..count).map(|place| id_on((at + place) % count)).collect();
            supervisor.add_replica(new_replica(&self.catalog, (record.id, id_on(node)), &voters, log.clone()));
        }
        let (commit, proxy) = (GroupCommit::new(supervisor.engines().clone()), Proxy::connect(supervisor.engines()));
        let (actions, off_ms, disk_hangs, is_syncing, stalled) = Default::default();
        Node { supervisor, commit, proxy, actions, off_ms, disk_hangs, is_syncing, workers, stalled }
    }

    /// Restarts a node with this log for each of its replicas, and reconnects it.
    pub fn restart(&mut self, node: usize, log: Stored) {
        self.links.retain(|(from, _), _| *from != node);
        self.nodes[node] = self.start(node, &log);
        for other in (0..self.nodes.len()).filter(|other| *other != node) {
            self.connect(node, other);
            self.connect(other, node);
        }
    }

    /// Establishes a link, or replaces it.
    pub fn connect(&mut self, from: usize, to: usize) {
        self.disconnect(from, to);
        let [outlet, accepted] =
            [from, to].map(|node| self.nodes[node].engines().open(Dialect::Control, Level::NEWEST));
        let router = Router::new(self.nodes[to].engines().clone(), accepted, self.time().0);
        let state = LinkState::Up { outlet: Arc::clone(&outlet), keeps_leases: false };
        self.nodes[from].supervisor.link_changed(&name(to), &state);
        self.links.insert((from, to), Link { outlet, router, carried: Vec::new(), routed: 0 });
    }

    pub fn disconnect(&mut self, from: usize, to: usize) {
        if let Some(link) = self.links.remove(&(from, to)) {
            self.nodes[from].engines().close(&link.outlet);
            self.nodes[from].supervisor.link_changed(&name(to), &LinkState::Down { refused: false });
        }
    }

    /// Loses all traffic between two nodes, without their noticing.
    pub fn separate(&mut self, one: usize, other: usize) {
        self.cut.extend([(one, other), (other, one)]);
    }

    /// The messages that have arrived over the current link.
    pub fn carried(&self, from: usize, to: usize) -> Vec<(Kind, Vec<u8>)> {
        messages(&self.links[&(from, to)].carried)
    }

    pub fn adopt_level(&mut self, level: Level) {
        self.nodes.iter_mut().for_each(|node| node.supervisor.adopt_level(level));
        self.exchange();
    }

    /// Gives all nodes the next revision of the catalog.
    pub fn edit_catalog(&mut self, edit: impl FnOnce(&mut Catalog)) {
        let catalog = Arc::make_mut(&mut self.catalog);
        catalog.revision = catalog.revision.next();
        edit(catalog);
        self.nodes.iter_mut().for_each(|node| node.supervisor.adopt_catalog(Arc::clone(&self.catalog)));
        self.exchange();
    }

    pub fn time(&self) -> (Moment, LogTime) {
        (Moment::at(Duration::from_millis(self.now_ms)), self.wall())
    }

    pub const fn wall(&self) -> LogTime {
        LogTime(1_000_000 + self.now_ms)
    }

    pub fn replica(&self, node: usize, shard: ShardId) -> &Replica {
        self.nodes[node].workers.iter().find_map(|worker| worker.engine().replica(shard)).unwrap()
    }

    pub fn leaders(&self, shard: ShardId) -> Vec<usize> {
        let leads = |worker: &Worker| worker.engine().replica(shard).is_some_and(|it| it.group().leads_surely());
        (0..self.nodes.len()).filter(|node| self.nodes[*node].workers.iter().any(leads)).collect()
    }

    /// Runs one turn of a shard's engine.
    pub fn turn(&mut self, node: usize, shard: ShardId) {
        let time = self.time();
        self.nodes[node].worker(shard).turn(|| time);
    }

    /// Runs all tasks, and carries their messages, until none has work.
    pub fn exchange(&mut self) {
        let time = self.time();
        let mut has_run = true;
        while std::mem::take(&mut has_run) {
            self.nodes.iter_mut().for_each(|node| has_run |= node.step(time));
            for ((from, to), link) in &mut self.links {
                let output = take_output(&link.outlet);
                if !self.cut.contains(&(*from, *to)) {
                    link.carried.extend_from_slice(&output);
                }
                if link.routed < link.carried.len() && link.router.wants_input() {
                    let (now, wall) = self.nodes[*to].time(time);
                    link.routed += link.router.route(&link.carried[link.routed..], now, wall).unwrap().consumed;
                    has_run = true;
                }
            }
        }
    }

    pub fn ticks(&mut self, count: usize) {
        for _ in 0..count {
            self.now_ms += TICK.as_millis() as u64;
            let time = self.time();
            for node in &mut self.nodes {
                let (now, wall) = node.time(time);
                node.supervisor.tick(1, false, now, wall);
            }
            self.exchange();
        }
    }

    /// A key that starts out in this shard. So do all keys that begin with it.
    pub fn key_of(&self, shard: ShardId) -> String {
        let mut keys = (100..).map(|number| format!("{{{number}}}"));
        keys.find(|key| self.catalog.range_of(Slot::of_key(key.as_bytes())).owner == shard).unwrap()
    }

    /// The ID and the payload of a read of the key in `words[1]`, from a client of its own, unless `set` changes that.
    pub fn request(&mut self, words: &[&str], set: impl FnOnce(&mut RequestHead)) -> (u64, Vec<u8>) {
        self.last_id += 1;
        let slot = Slot::of_key(words[1].as_bytes());
        let mut head = RequestHead {
            id: self.last_id,
            shard: self.catalog.range_of(slot).owner,
            client: self.last_id,
            generation: 0,
            selection: Selection::DEFAULT,
            resp3: false,
            level: ReadLevel::Session,
            slot: Some(slot),
            epoch: Epoch(0),
            remaining_ms: 10_000,
            floor: LogIndex(0),
            kind: RequestKind::Read(ReadKind::default()),
        };
        set(&mut head);
        let mut payload = Vec::new();
        head.encode(&mut payload);
        write_array(&mut payload, words.iter().map(|word| word.as_bytes()));
        (head.id, payload)
    }

    /// Adds a request to the next read of a node's proxy connection.
    pub fn ask(&mut self, node: usize, words: &[&str], set: impl FnOnce(&mut RequestHead)) -> u64 {
        let (id, payload) = self.request(words, set);
        self.nodes[node].proxy.put(&payload);
        id
    }

    pub fn write(&mut self, node: usize, words: &[&str]) -> u64 {
        self.ask(node, words, |head| head.kind = WRITE)
    }

    /// Lets a node read its proxy connection, without running its engines.
    pub fn read_socket(&mut self, node: usize) {
        let time = self.time();
        self.nodes[node].proxy.send(time);
    }

    fn heard(&self) -> impl Iterator<Item = &Heard> {
        self.nodes.iter().flat_map(|node| &node.proxy.heard)
    }

    pub fn reply(&self, id: u64) -> Option<&str> {
        self.heard().find_map(|heard| match heard {
            Heard::Reply(to, reply) if *to == id => Some(reply.as_str()),
            _ => None,
        })
    }

    pub fn refusal(&self, id: u64) -> Option<RefusalReason> {
        self.heard().find_map(|heard| match heard {
            Heard::Refusal(to, reason) if *to == id => Some(*reason),
            _ => None,
        })
    }
}
