//! Measures a large cluster's idle traffic, and how fast an edit propagates: 1,000 shards of three replicas on 30
//! nodes, and 100 single-worker proxies. The real engines run in virtual time, over links with 5 ms of latency.
//!
//! `cargo test --release --test model -- spread --ignored --nocapture` prints a table. Deliberately absent: the catalog's
//! own group; three nodes know the edit at once, and the others ask them as `node::shell::control::catalog` does, four times a second.

use std::collections::BTreeMap;
use std::fmt::Write as _;
use std::io::IoSlice;
use std::sync::Arc;
use std::time::Duration;

use pontoon::consensus::{Group, GroupOptions, HardState, Restored, SnapshotPoint};
use pontoon::keyspace::Keyspace;
use pontoon::net::{Clock, Moment};
use pontoon::node::machine::Machine;
use pontoon::node::options::EngineOptions;
use pontoon::node::replica::Replica;
use pontoon::node::shell::runtime::connections::Connections;
use pontoon::node::shell::runtime::proxy_link;
use pontoon::node::supervisor::Supervisor;
use pontoon::node::workers::{Dialect, GroupCommit, LinkState, Outlet, Router, Worker};
use pontoon::protocol::internal::control::Welcome;
use pontoon::protocol::internal::frame::{
    Assembler, Heartbeat, Kind, PREAMBLE, put_message, split_frame, split_numbered,
};
use pontoon::protocol::outage::OutageErrors;
use pontoon::protocol::resp::request::Limits;
use pontoon::proxy::clients::{Action, SLICES_MAX};
use pontoon::proxy::frontend::RaftFrontend as Proxy;
use pontoon::proxy::process::{
    HealthTimes, NodeIndex, Process, ServerState, ServerStats, Settings, Shared, WorkerLimits, WorkerStats,
};
use pontoon::topology::{
    Catalog, ClusterId, Incarnation, Level, LogTime, NodeName, Release, ReplicaId, Revision, SessionId, ShardId,
    ShardsConfig, SlotRange,
};

const NODES: usize = 30;
const SHARDS: usize = 1_000;
const PROXIES: usize = 100;
const STEP_MS: u64 = 5;
/// After that all is led and known.
const WARM_MS: u64 = 3_000;
const MEASURED_MS: u64 = 2_000;

fn file(version: u64) -> ShardsConfig {
    let mut text = format!("version = {version}\n");
    for node in 0..NODES {
        writeln!(text, "[[node]]\nname = \"n{node:02}\"\naddr = \"10.0.0.{node}:7001\"").unwrap();
    }
    for shard in 0..SHARDS {
        let nodes: Vec<String> = (0..3).map(|i| format!("n{:02}", (shard + i * 7) % NODES)).collect();
        writeln!(text, "[[shard]]\nname = \"s{shard}\"\nnodes = {nodes:?}").unwrap();
    }
    ShardsConfig::parse(&text, "shards.toml").unwrap()
}

fn name(node: usize) -> NodeName {
    NodeName::new(&format!("n{node:02}"))
}

/// Messages and bytes, by what they are and who sends them.
#[derive(Default)]
struct Traffic(BTreeMap<(&'static str, &'static str), (u64, u64)>);

impl Traffic {
    fn note(&mut self, from: &'static str, kind: Kind, bytes: usize) {
        let what = match kind {
            Kind::Raft => "Raft",
            Kind::Clock => "clocks",
            Kind::Heartbeat => "heartbeats",
            Kind::Status => "statuses",
            Kind::Catalog => "catalogs",
            _ => "others",
        };
        let sum = self.0.entry((from, what)).or_default();
        *sum = (sum.0 + 1, sum.1 + bytes as u64);
    }

    fn print(&self, ms: u64) {
        for ((from, what), (messages, bytes)) in &self.0 {
            let (messages, bytes) = (messages * 1000 / ms, bytes * 1000 / ms);
            println!("| {from} | {what} | {messages} | {bytes} |");
        }
    }
}

struct Node {
    supervisor: Supervisor,
    worker: Worker,
    commit: GroupCommit,
    /// The links to other nodes. One router takes what all of them send, since their frames arrive whole.
    links: Vec<(usize, Arc<Outlet>)>,
    router: Router,
    connections: Connections,
    /// Of the proxies, and of the nodes that ask for catalogs.
    outlets: Vec<Arc<Outlet>>,
}

impl Node {
    /// Runs the engines and the log until they have nothing to do.
    fn run(&mut self, now: Moment, wall: LogTime) {
        self.supervisor.run_catalog(|| (now, wall)).for_each(drop);
        while self.supervisor.engines().inbox(self.worker.index()).has_mail() {
            self.worker.turn(|| (now, wall));
            self.worker.take_jobs().for_each(drop);
            if let Some(merged) = self.commit.next_batch() {
                self.commit.written(merged.batch, Vec::new());
            }
        }
        self.supervisor.receive();
        while self.supervisor.next_duty(now, wall).is_some() {}
    }

    /// Answers a heartbeat on one of its connections.
    fn handle_heartbeat(&mut self, outlet: usize, heartbeat: Heartbeat, now: Moment) {
        proxy_link::handle_heartbeat(&self.supervisor, &mut self.connections, self.outlets[outlet].id, heartbeat, now);
    }
}

fn take_output(outlet: &Outlet) -> Vec<u8> {
    let (mut all, mut buffer, mut has_more) = (Vec::new(), Vec::new(), true);
    while has_more {
        has_more = outlet.take(&mut buffer);
        all.append(&mut buffer);
    }
    outlet.sent(all.len());
    all
}

struct World {
    now_ms: u64,
    nodes: Vec<Node>,
    proxies: Vec<Proxy>,
    /// The revisions that they know.
    known: Vec<Revision>,
    traffic: Traffic,
    /// What arrives at the next step: at proxies from nodes, and at nodes from proxies.
    to_proxies: Vec<(usize, usize, Vec<u8>)>,
    to_nodes: Vec<(usize, usize, Vec<u8>)>,
}

impl World {
    fn new(catalog: &Arc<Catalog>) -> Self {
        let nodes = (0..NODES).map(|node| new_node(node, catalog)).collect();
        let proxies = (0..PROXIES).map(|proxy| new_proxy(proxy, catalog)).collect();
        let (to_proxies, to_nodes) = (Vec::new(), Vec::new());
        let known = vec![Revision(0); PROXIES];
        Self { now_ms: 10_000, nodes, proxies, known, traffic: Traffic::default(), to_proxies, to_nodes }
    }

    fn now(&self) -> (Moment, LogTime) {
        (Moment::at(Duration::from_millis(self.now_ms)), LogTime(1_000_000 + self.now_ms))
    }

    fn step(&mut self) {
        self.now_ms += STEP_MS;
        let (now, wall) = self.now();
        self.nodes_act(now, wall);
        self.nodes_ask(now);
        self.proxies_act(now, wall);
    }

    fn nodes_act(&mut self, now: Moment, wall: LogTime) {
        let mut carried = Vec::new();
        for (from, node) in self.nodes.iter_mut().enumerate() {
            if (self.now_ms + from as u64 * STEP_MS).is_multiple_of(25) {
                node.supervisor.tick(1, false, now, wall);
            }
            node.run(now, wall);
            carried.extend(node.links.iter().map(|(to, link)| (*to, take_output(link))));
        }
        for (to, frames) in carried {
            let mut rest = frames.as_slice();
            while let Some(frame) = split_frame(rest).unwrap() {
                self.traffic.note("nodes to nodes", frame.kind, frame.consumed);
                rest = &rest[frame.consumed..];
            }
            assert_eq!(self.nodes[to].router.route(&frames, now, wall).unwrap().consumed, frames.len());
        }
    }

    /// Nodes that are no members of the catalog ask one that is.
    fn nodes_ask(&mut self, now: Moment) {
        for node in 3..NODES {
            if !(self.now_ms + node as u64 * 35).is_multiple_of(250) {
                continue;
            }
            let mut asked = Vec::new();
            let heartbeat = Heartbeat { sequence: 1, revision: self.nodes[node].supervisor.revision(), known: 0 };
            heartbeat.put(&mut asked);
            self.traffic.note("nodes to nodes", Kind::Heartbeat, asked.len());
            let member = &mut self.nodes[node % 3];
            member.handle_heartbeat(PROXIES + node, heartbeat, now);
            let answer = take_output(&member.outlets[PROXIES + node]);
            let (mut assembler, mut rest) = (Assembler::new(64 << 20), answer.as_slice());
            while let Some(frame) = split_frame(rest).unwrap() {
                self.traffic.note("nodes to nodes", frame.kind, frame.consumed);
                rest = &rest[frame.consumed..];
                if let Some(message) = assembler.push(frame).unwrap().filter(|m| m.kind == Kind::Catalog) {
                    let (_, json) = split_numbered(message.payload).unwrap();
                    self.nodes[node].supervisor.adopt_catalog(Catalog::decode(json).unwrap().into());
                }
            }
        }
    }

    fn proxies_act(&mut self, now: Moment, wall: LogTime) {
        for (proxy, node, bytes) in std::mem::take(&mut self.to_proxies) {
            self.proxies[proxy].at(now);
            self.proxies[proxy].node_data(NodeIndex(node as u32), &bytes);
        }
        for (proxy, node, bytes) in std::mem::take(&mut self.to_nodes) {
            self.node_hears(proxy, node, &bytes, now);
        }
        for proxy in 0..PROXIES {
            let engine = &mut self.proxies[proxy];
            engine.at(now);
            if (self.now_ms + proxy as u64 * STEP_MS).is_multiple_of(20) {
                engine.tick(now, wall);
            }
            engine.run_deferred();
            for order in engine.take_actions() {
                match order {
                    Action::Connect(node, _) => engine.node_connected(node),
                    Action::CatalogLearned(catalog) => self.known[proxy] = catalog.revision,
                    _ => {}
                }
            }
            for node in engine.dirty_nodes() {
                let mut slices = [IoSlice::new(&[]); SLICES_MAX];
                let mut bytes = Vec::new();
                loop {
                    let count = engine.node_output(node).slices(&mut slices);
                    let some: Vec<u8> = slices[..count].iter().flat_map(|s| s.iter().copied()).collect();
                    if some.is_empty() {
                        break;
                    }
                    slices = [IoSlice::new(&[]); SLICES_MAX];
                    engine.node_sent(node, some.len());
                    bytes.extend(some);
                }
                self.to_nodes.push((proxy, node.at(), bytes));
            }
        }
    }

    fn node_hears(&mut self, proxy: usize, at: usize, bytes: &[u8], now: Moment) {
        let node = &mut self.nodes[at];
        let mut rest = bytes.strip_prefix(PREAMBLE.as_slice()).unwrap_or(bytes);
        let mut assembler = Assembler::new(64 << 20);
        while let Some(frame) = split_frame(rest).unwrap() {
            self.traffic.note("proxies to nodes", frame.kind, frame.consumed);
            rest = &rest[frame.consumed..];
            let Some(message) = assembler.push(frame).unwrap() else { continue };
            match message.kind {
                Kind::Hello => {
                    let welcome = Welcome {
                        cluster: Some(ClusterId(7)),
                        node: name(at),
                        incarnation: Incarnation(1),
                        keeps_leases: false,
                        start: None,
                        release: Release::own(),
                    };
                    let json = serde_json::to_vec(&welcome).unwrap();
                    node.outlets[proxy].send(|out| put_message(out, Kind::Welcome, |out| out.extend(json)));
                }
                Kind::Heartbeat => node.handle_heartbeat(proxy, Heartbeat::decode(message.payload).unwrap(), now),
                Kind::Catalog => {
                    let (_, json) = split_numbered(message.payload).unwrap();
                    node.supervisor.adopt_catalog(Catalog::decode(json).unwrap().into());
                }
                _ => {}
            }
        }
        let out = take_output(&node.outlets[proxy]);
        let mut rest = out.as_slice();
        while let Some(frame) = split_frame(rest).unwrap() {
            self.traffic.note("nodes to proxies", frame.kind, frame.consumed);
            rest = &rest[frame.consumed..];
        }
        if !out.is_empty() {
            self.to_proxies.push((proxy, at, out));
        }
    }

    fn pass(&mut self, ms: u64) {
        (0..ms / STEP_MS).for_each(|_| self.step());
    }
}

fn new_node(node: usize, catalog: &Arc<Catalog>) -> Node {
    let (mut supervisor, mut workers) = Supervisor::new(name(node), EngineOptions::default(), 1, 7 + node as u64);
    supervisor.adopt_catalog(Arc::clone(catalog));
    for (shard, record) in catalog.replicas_on(&name(node)).filter(|(shard, _)| shard.id != ShardId::CATALOG) {
        let place = shard.place(record.id);
        let options = GroupOptions {
            heartbeat_ticks: 2,
            lease_ticks: 18,
            election_ticks: 24 + 4 * place,
            append_bytes_max: 1 << 20,
            appends_in_flight_max: 256,
            uncommitted_bytes_max: 64 << 20,
            committed_bytes_max: 1 << 20,
            quiet_ticks: 0,
            keeps_leases: false,
            boot_nonce: node as u64 + 1,
        };
        let start = SnapshotPoint::birth(shard.birth.iter().map(|replica| -> ReplicaId { replica.id }));
        let restored = Restored { start, hard_state: HardState::default(), entries: Vec::new() };
        let mut group = Group::restore(record.id, options, restored).unwrap();
        if shard.birth[0].id == record.id {
            group.campaign();
        }
        let mut keyspace = Keyspace::new(1);
        shard
            .birth_slots
            .iter()
            .flat_map(SlotRange::slots)
            .for_each(|slot| keyspace.own(slot, shard.birth_slots[0].epoch));
        supervisor.add_replica(Replica::new(shard.id, record.id, group, Machine::Data(keyspace.into()), 0));
    }
    let (engines, mut links) = (supervisor.engines().clone(), Vec::new());
    for peer in supervisor.peer_names().cloned().collect::<Vec<_>>() {
        let outlet = engines.open(Dialect::Control, Level::NEWEST);
        links.push((peer.as_str()[1..].parse().unwrap(), Arc::clone(&outlet)));
        supervisor.link_changed(&peer, &LinkState::Up { outlet, keeps_leases: false });
    }
    let router = Router::new(engines.clone(), engines.open(Dialect::Control, Level::NEWEST), Moment::default());
    let dialects = [vec![Dialect::Proxy; PROXIES], vec![Dialect::Control; NODES]].concat();
    let outlets: Vec<_> = dialects.into_iter().map(|dialect| engines.open(dialect, Level::NEWEST)).collect();
    let mut connections = Connections::default();
    outlets.iter().for_each(|outlet| connections.insert(Arc::clone(outlet), None, None));
    Node {
        supervisor,
        worker: workers.remove(0),
        commit: GroupCommit::new(engines),
        links,
        router,
        connections,
        outlets,
    }
}

fn new_proxy(proxy: usize, catalog: &Catalog) -> Proxy {
    let settings = Settings {
        limits: WorkerLimits::default(),
        request_limits: Limits::default(),
        order: None,
        outage_errors: OutageErrors::default(),
        health: HealthTimes::default(),
        zone: None,
        name: format!("p{proxy}"),
        workers: 1,
        seed: 1_000_003 * proxy as u64,
        session: SessionId(proxy as u128 + 1),
    };
    let stats = Arc::new(WorkerStats::default());
    let process = Arc::new(Process::new(vec![stats.clone()], ServerStats::default(), Clock::system()));
    let now = Moment::at(Duration::from_millis(10_000 + proxy as u64));
    let mut engine =
        Proxy::new(settings, Shared { stats, process, server_state: Arc::new(ServerState::default()) }, now);
    engine.seed_nodes(catalog.nodes.keys().map(|node| (node.clone(), catalog.addr(node).unwrap().to_owned(), None)));
    engine
}

#[test]
#[ignore = "a measurement, for an optimized build"]
fn spread() {
    let incarnations = (0..NODES).map(|node| (name(node), Incarnation(1))).collect();
    let mut catalog = Catalog::found(ClusterId(7), 42, &file(1), &incarnations);
    println!("the catalog: {} bytes", catalog.encode().len());
    let mut world = World::new(&Arc::new(catalog.clone()));
    world.pass(WARM_MS);
    let led = world
        .nodes
        .iter()
        .flat_map(|node| node.worker.engine().replicas())
        .filter(|r| r.group().leads_surely())
        .count();
    assert_eq!(led, SHARDS);
    assert!(world.known.iter().all(|known| *known == catalog.revision), "not all proxies know the catalog");
    world.traffic = Traffic::default();
    world.pass(MEASURED_MS);
    println!("| who | what | messages/s | bytes/s |\n| --- | --- | --- | --- |");
    world.traffic.print(MEASURED_MS);
    world.traffic = Traffic::default();
    catalog.revision = catalog.revision.next();
    let (edit, began) = (Arc::new(catalog), world.now_ms);
    (0..3).for_each(|member| world.nodes[member].supervisor.adopt_catalog(Arc::clone(&edit)));
    let (mut nodes_ms, mut proxies_ms) = (None, None);
    while (nodes_ms.is_none() || proxies_ms.is_none()) && world.now_ms < began + 20_000 {
        world.step();
        let knows = |revision: Revision| revision == edit.revision;
        let passed = Some(world.now_ms - began);
        if nodes_ms.is_none() && world.nodes.iter().all(|node| knows(node.supervisor.revision())) {
            nodes_ms = passed;
        }
        if proxies_ms.is_none() && world.known.iter().all(|known| knows(*known)) {
            proxies_ms = passed;
        }
    }
    world.pass(5_000);
    println!("an edit is known to all nodes after {nodes_ms:?} ms, to all proxies after {proxies_ms:?} ms");
    for ((from, what), (messages, bytes)) in world.traffic.0.iter().filter(|((_, what), _)| *what == "catalogs") {
        println!("{what} for it, {from}: {messages} frames, {bytes} bytes");
    }
    assert!(nodes_ms.is_some() && proxies_ms.is_some());
}
