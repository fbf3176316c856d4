//! Turns of the proxy's engine over groups of Redis servers, without sockets: what a worker does between reading and writing.

use std::collections::BTreeMap;
use std::sync::Arc;
use std::time::Duration;

use pontoon::net::Moment;
use pontoon::proxy::clients::Action;
use pontoon::proxy::frontend::RedisFrontend;
use pontoon::proxy::process::{ClientId, NodeIndex};
use pontoon::topology::{LogTime, ShardsFile};

use crate::Meter;
use crate::cases::{OPERATIONS, Work};
use crate::proxy::{answers, bytes, pieces, session, settings, shared};

const GROUPS: usize = 3;
/// Until the proxy knows who leads its groups.
const TICKS_MAX: usize = 1_000;

struct Proxy {
    engine: RedisFrontend,
    now: Moment,
    clients: Vec<ClientId>,
    /// Bytes that each client got.
    received: BTreeMap<ClientId, usize>,
}

impl Proxy {
    fn new(clients: usize, users: &str) -> Self {
        let (engine, now) = (RedisFrontend::new(settings(), shared(), Moment::default()), Moment::default());
        let mut proxy = Self { engine, now, clients: Vec::new(), received: BTreeMap::new() };
        let mut text = "version = 1\n".to_owned();
        for group in 0..GROUPS {
            text += &format!("[[shard]]\nname = 'r{group}'\nkind = 'redis'\nservers = ['h:{}']\n", group + 1);
        }
        text += users;
        let Ok(ShardsFile::Groups(config)) = ShardsFile::parse(&text, "shards.toml") else { panic!("{text}") };
        proxy.engine.follow(&Arc::new(config));
        let off = Meter { is_on: false };
        let is_ready = |proxy: &mut Self| {
            proxy.now = proxy.now + Duration::from_millis(10);
            proxy.engine.tick(proxy.now, LogTime(1));
            proxy.turn(&off);
            proxy.engine.is_ready()
        };
        assert!((0..TICKS_MAX).any(|_| is_ready(&mut proxy)), "nobody leads");
        for number in 0..clients as u64 {
            let client = proxy.engine.client_opened(session(number + 1, proxy.now), None, None);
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
                if let Action::ConnectInTurn(node, ..) = order {
                    engine.node_connected(node);
                }
            }
            let replies: Vec<(NodeIndex, Vec<u8>)> = nodes
                .iter()
                .map(|node| {
                    let requests = bytes(engine.node_output(*node));
                    meter.count(|| engine.node_sent(*node, requests.len()));
                    (*node, answers(&requests))
                })
                .collect();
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

/// `OPERATIONS` requests of so many clients, of each so many in one piece, with answers of some length.
pub fn turns(of: fn(usize) -> Vec<u8>, clients: usize, depth: usize, answer_bytes: usize) -> Work {
    turns_of(Proxy::new(clients, ""), of, depth, answer_bytes)
}

/// The same for one client with 32 requests in one piece, whose user has these rules.
pub fn turns_under(rules: &str, of: fn(usize) -> Vec<u8>, answer_bytes: usize) -> Work {
    turns_of(Proxy::new(1, &format!("[[user]]\nname = 'default'\nrules = 'on nopass {rules}'\n")), of, 32, answer_bytes)
}

fn turns_of(mut proxy: Proxy, of: fn(usize) -> Vec<u8>, depth: usize, answer_bytes: usize) -> Work {
    let clients = proxy.clients.len();
    let pieces = pieces(of, depth);
    Box::new(move |meter| {
        proxy.received.clear();
        for round in pieces.chunks(clients) {
            let (engine, keys) = (&mut proxy.engine, &proxy.clients);
            meter.count(|| keys.iter().zip(round).for_each(|(client, piece)| engine.client_data(*client, piece)));
            proxy.turn(meter);
        }
        assert_eq!(proxy.received.values().sum::<usize>(), OPERATIONS * answer_bytes, "each was answered");
    })
}
