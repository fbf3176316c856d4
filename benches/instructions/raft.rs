//! Turns of the proxy's engine over Raft shards, without sockets: what a worker does between reading and writing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon::net::Moment;
use pontoon::protocol::internal::control::Welcome;
use pontoon::protocol::internal::frame::{
    Assembler, Kind, NodeStatus, PREAMBLE, ReplicaStatus, ReplyHead, RequestHead, Role, put_message, split_frame,
};
use pontoon::protocol::internal::txn::batch::{self, Pace};
use pontoon::proxy::clients::{Action, ClientProtocol};
use pontoon::proxy::frontend::RaftFrontend;
use pontoon::proxy::process::{ClientId, NodeIndex, WorkerStats};
use pontoon::topology::{
    Catalog, ClusterId, Incarnation, Level, LogIndex, LogTime, Release, Revision, Selection, ShardsConfig, Term,
};

use crate::Meter;
use crate::cases::{OPERATIONS, Work};
use crate::proxy::{answers, bytes, pieces, session, settings, shared};

/// Nodes, and shards of which each node leads one.
const NODES: usize = 3;
/// What all replicas have applied.
const APPLIED: LogIndex = LogIndex(10);

struct Proxy {
    engine: RaftFrontend,
    stats: Arc<WorkerStats>,
    now: Moment,
    catalog: Arc<Catalog>,
    clients: Vec<ClientId>,
    /// Bytes that each client got.
    received: BTreeMap<ClientId, usize>,
}

impl Proxy {
    fn new(level: Level, protocol: ClientProtocol, clients: usize) -> Self {
        Self::with_tables(level, protocol, clients, "")
    }

    fn with_tables(level: Level, protocol: ClientProtocol, clients: usize, tables: &str) -> Self {
        let mut text = "version = 1\n".to_owned();
        for node in 0..NODES {
            text += &format!("[[node]]\nname = 'n{node}'\naddr = 'h:{}'\n", node + 1);
        }
        for shard in 0..NODES {
            text += &format!("[[shard]]\nname = 's{shard}'\nnodes = ['n0', 'n1', 'n2']\n");
        }
        text += tables;
        let config = ShardsConfig::parse(&text, "shards.toml").expect("it is valid");
        let mut catalog = Catalog::found(ClusterId(1), 1, &config, &BTreeMap::new());
        catalog.level = level;
        let catalog = Arc::new(catalog);
        let shared = shared();
        let stats = Arc::clone(&shared.stats);
        let engine = RaftFrontend::new(settings(), shared, Moment::default());
        let mut proxy =
            Self { engine, stats, now: Moment::default(), catalog, clients: Vec::new(), received: BTreeMap::new() };
        proxy.engine.learn_catalog(&proxy.catalog);
        proxy.now = proxy.now + Duration::from_millis(10);
        proxy.engine.tick(proxy.now, LogTime(1));
        proxy.turn(&Meter { is_on: false });
        assert!(proxy.engine.routing().is_ready(), "nobody leads");
        for number in 0..clients as u64 {
            let client = proxy.engine.client_opened_with(protocol, session(number + 1, proxy.now), None, None);
            proxy.clients.push(client);
        }
        proxy
    }

    /// Until nothing is left to do.
    fn turn(&mut self, meter: &Meter) {
        loop {
            let (engine, now) = (&mut self.engine, self.now);
            let (actions, nodes, clients) = meter.count(|| {
                engine.at(now);
                engine.run_deferred();
                (engine.take_actions(), engine.dirty_nodes(), engine.dirty_clients())
            });
            if actions.is_empty() && nodes.is_empty() && clients.is_empty() && !engine.has_deferred_work() {
                return;
            }
            for order in actions {
                if let Action::Connect(node, _) = order {
                    engine.node_connected(node);
                }
            }
            let mut replies = Vec::new();
            for node in &nodes {
                let frames = bytes(engine.node_output(*node));
                meter.count(|| engine.node_sent(*node, frames.len()));
                replies.push((*node, node_answers(&self.catalog, *node, &frames)));
            }
            for client in &clients {
                let length = engine.client_output(*client).map_or(0, |output| bytes(output).len());
                *self.received.entry(*client).or_default() += length;
                meter.count(|| engine.client_sent(*client, length));
            }
            meter.count(|| {
                engine.reuse_dirty_nodes(nodes);
                engine.reuse_dirty_clients(clients);
                replies.iter().for_each(|(node, reply)| engine.node_data(*node, reply));
            });
        }
    }
}

/// What a node says to what it is sent.
fn node_answers(catalog: &Catalog, node: NodeIndex, frames: &[u8]) -> Vec<u8> {
    let mut rest = frames.strip_prefix(&PREAMBLE[..]).unwrap_or(frames);
    let (mut assembler, mut out) = (Assembler::new(1 << 20), Vec::new());
    while let Ok(Some(frame)) = split_frame(rest) {
        rest = &rest[frame.consumed..];
        let Ok(Some(message)) = assembler.push(frame) else { continue };
        match message.kind {
            Kind::Hello => {
                let welcome = Welcome {
                    cluster: Some(ClusterId(1)),
                    node: catalog.nodes.keys().nth(node.at()).expect("a node").clone(),
                    incarnation: Incarnation(1),
                    keeps_leases: false,
                    start: None,
                    release: Release::own(),
                };
                let json = serde_json::to_vec(&welcome).expect("plain data");
                put_message(&mut out, Kind::Welcome, |out| out.extend_from_slice(&json));
                status(catalog, node).put(&mut out);
            }
            Kind::Request => {
                let (head, body) = RequestHead::decode(message.payload).expect("our own bytes");
                put_message(&mut out, Kind::Reply, |out| {
                    ReplyHead { id: head.id, index: APPLIED }.encode(out);
                    let items =
                        if body.starts_with(&[0; 4]) { batch::items(body, Selection::DEFAULT).len() } else { 0 };
                    if items > 0 {
                        return out.extend(batch::encode_reply(Pace::Grow, &vec![b"+OK\r\n".to_vec(); items]));
                    }
                    // A transaction starts with the number of its watched keys, and has one command here.
                    let queued = body.strip_prefix(&[0; 4]);
                    if queued.is_some() {
                        out.extend_from_slice(b"*1\r\n");
                    }
                    out.extend_from_slice(&answers(queued.unwrap_or(body)));
                });
            }
            _ => {}
        }
    }
    out
}

/// Each node leads the shard of its number.
fn status(catalog: &Catalog, node: NodeIndex) -> NodeStatus {
    let replicas = catalog.data_shards().iter().enumerate().map(|(at, shard)| ReplicaStatus {
        shard: shard.id,
        replica: shard.replicas[node.at()].id,
        role: if at == node.at() { Role::Leader } else { Role::Follower },
        readable: true,
        fresh: true,
        orphan: false,
        leases: false,
        delayed: false,
        term: Term(1),
        leader: Some(shard.replicas[at].id),
        applied: APPLIED,
        committed: APPLIED,
        log_time: LogTime(1),
    });
    let (revision, replicas) = (Revision(1), replicas.collect());
    NodeStatus { sequence: 0, revision, base: 0, version: 1, replicas, progress: Vec::new() }
}

/// `OPERATIONS` requests of so many clients, of each so many in one piece, with answers of some length.
pub fn turns(of: fn(usize) -> Vec<u8>, clients: usize, depth: usize, answer_bytes: usize) -> Work {
    work(Proxy::new(Level::OLDEST, ClientProtocol::Redis, clients), pieces(of, depth), answer_bytes)
}

/// One request of each of 64 clients, whose user is confined to a database with a quota.
pub fn tenant_turns(of: fn(usize) -> Vec<u8>, answer_bytes: usize) -> Work {
    let tables = "[[user]]\nname = 'default'\nrules = 'on nopass ~* &* +@all db=0'\n[memory]\nquota = { 0 = '1gb' }\n";
    let mut proxy = Proxy::with_tables(Level::NEWEST, ClientProtocol::Redis, 64, tables);
    proxy.engine.client_data(proxy.clients[0], b"SELECT 1\r\n");
    proxy.turn(&Meter { is_on: false });
    assert!(proxy.received[&proxy.clients[0]] > b"+OK\r\n".len(), "the user is confined");
    work(proxy, pieces(of, 1), answer_bytes)
}

/// Calls of a script that the proxy knows, one of each of 64 clients.
pub fn script_calls(load: &[u8], call: fn(usize) -> Vec<u8>) -> Work {
    let mut proxy = Proxy::new(Level::NEWEST, ClientProtocol::Redis, 64);
    proxy.engine.client_data(proxy.clients[0], load);
    proxy.turn(&Meter { is_on: false });
    work(proxy, pieces(call, 1), b"+OK\r\n".len())
}

/// Requests in memcached's protocol, one of each of 64 clients.
pub fn memcached(of: fn(usize) -> Vec<u8>, answer_bytes: usize) -> Work {
    work(Proxy::new(Level::NEWEST, ClientProtocol::Memcached, 64), pieces(of, 1), answer_bytes)
}

/// Cross-shard requests of one client, which form batches of 32.
pub fn batches(of: fn(usize) -> Vec<u8>) -> Work {
    let proxy = Proxy::new(Level::NEWEST, ClientProtocol::Redis, 1);
    let stats = Arc::clone(&proxy.stats);
    let mut work = work(proxy, pieces(of, 32), b"+OK\r\n".len());
    Box::new(move |meter| {
        let before = stats.batched_requests.get();
        work(meter);
        assert_eq!(stats.batched_requests.get() - before, OPERATIONS as u64, "each was part of a batch");
    })
}

fn work(mut proxy: Proxy, pieces: Vec<Vec<u8>>, answer_bytes: usize) -> Work {
    Box::new(move |meter| {
        proxy.received.clear();
        for round in pieces.chunks(proxy.clients.len()) {
            let (engine, keys) = (&mut proxy.engine, &proxy.clients);
            meter.count(|| keys.iter().zip(round).for_each(|(client, piece)| engine.client_data(*client, piece)));
            proxy.turn(meter);
        }
        assert_eq!(proxy.received.values().sum::<usize>(), OPERATIONS * answer_bytes, "each was answered");
    })
}
