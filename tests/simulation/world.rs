//! The simulated world: its hosts, and one event queue in virtual time whose order depends only on the seed.

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

use pontoon::topology::{Catalog, ShardId};

use super::clock::Clocks;
use super::edits::Draft;
use super::faults::Fault;
use super::invariants::Invariants;
use super::member::Member;
use super::node::Happening;
use super::node::tasks::TaskCounts;
use super::proxy::{Proxy, ProxyHappening};
use super::random::{Random, mixed};
use super::scenarios::distance::Distance;
use super::scenarios::gray::links::BadLinks;
use super::scenarios::voter::Voter;
use super::setting::{Limits, Setting};
use super::streams::{Host, Parcel, Stream, StreamId};
use super::tiering::Tiering;

/// A scheduled event.
#[allow(clippy::large_enum_variant, reason = "nearly all are of the large kind")]
pub enum Due {
    AtNode {
        node: usize,
        life: u64,
        happening: Happening,
    },
    AtProxy {
        proxy: usize,
        life: u64,
        happening: ProxyHappening,
    },
    Parcel {
        stream: StreamId,
        end: usize,
        parcel: Parcel,
    },
    Thaw {
        stream: StreamId,
        end: usize,
    },
    Client {
        client: usize,
    },
    /// A client checks whether the request that it sent at this time, on this connection, has been answered.
    Patience {
        operation: u64,
    },
    NextFault,
    NextStoreFault,
    Transfers,
    Plan,
    Undo(Fault),
}

/// What a link does with what it carries.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Block {
    Lose,
    Hold,
}

/// One direction between two nodes: frames in order, each of which arrives or not.
#[derive(Default)]
pub struct Link {
    /// Incremented when the connection breaks or is replaced, which drops the frames in flight.
    pub epoch: u64,
    pub last_arrival_us: u64,
    pub held: Vec<(u64, Vec<u8>)>,
}

/// The network conditions.
#[derive(Clone, Copy)]
pub struct Weather {
    pub delay_min_us: u64,
    pub delay_max_us: u64,
    pub loss_per_mille: u64,
}

pub const FAIR: Weather = Weather { delay_min_us: 100, delay_max_us: 2_000, loss_per_mille: 0 };

pub struct World {
    pub now_us: u64,
    pub random: Random,
    pub catalog: Arc<Catalog>,
    pub draft: Draft,
    pub autopilot: super::autopilot::Autopilot,
    pub has_all_slots: bool,
    pub limits: Limits,
    pub deadline_us: u64,
    pub members: Vec<Member>,
    pub proxies: Vec<Proxy>,
    /// When a node last read bytes from each life of a proxy.
    pub proxies_heard: BTreeMap<(usize, u64), u64>,
    /// The life of the proxy that opened each connection to a node.
    pub proxy_streams: BTreeMap<StreamId, (usize, u64)>,
    /// The connections whose input a proxy has accepted while it knew only one shard.
    pub read_with_one_shard: BTreeSet<StreamId>,
    pub links: Vec<Vec<Link>>,
    pub streams: BTreeMap<StreamId, Stream>,
    pub next_stream: StreamId,
    /// Directions in which nothing comes through.
    pub blocks: BTreeMap<(Host, Host), Block>,
    /// The nodes that receive no new catalog revisions.
    pub deaf: BTreeSet<usize>,
    /// The node that loses power when it votes.
    pub voter: Option<Voter>,
    /// Whether all disks were reverted. Only then may a replica be sealed, or a proxy exit.
    pub was_reverted: bool,
    /// How many partitions there were.
    pub partitions: u64,
    /// When the last stall of an engine or of forks ends.
    pub stalled_until_us: u64,
    /// When a replica last had its deadlines suspended because of forks.
    pub delayed_us: Option<u64>,
    /// For each proxy, the last deadline of a pop that it has retried for a cross-shard wait.
    pub pops_retried_until_us: BTreeMap<usize, u64>,
    pub weather: Weather,
    pub distance: Distance,
    pub bad_links: BadLinks,
    pub invariants: Invariants,
    /// When the machines' clocks began to disagree.
    pub clocks: Clocks,
    /// The number of faults injected, by kind.
    pub faults: BTreeMap<&'static str, u64>,
    /// A running hash of all that happened.
    pub trace: u64,
    pub task_counts: TaskCounts,
    pub tiering: Tiering,
    /// Whether to print every event, for debugging one seed.
    pub tells: bool,
    /// The last status printed for each replica.
    pub told: BTreeMap<(usize, ShardId), String>,
    /// The fault to inject, and the handoff failpoint that triggers it.
    pub trap: Option<super::scenarios::handoff::Trap>,
    queue: BTreeMap<(u64, u64), Due>,
    scheduled: u64,
}

impl World {
    pub fn new(random: Random, setting: &Setting) -> Self {
        let count = setting.nodes;
        let mut random = random;
        let members = (0..count).map(|n| Member::new(n, random.next())).collect();
        let links = (0..count).map(|_| (0..count).map(|_| Link::default()).collect()).collect();
        Self {
            now_us: 0,
            random,
            catalog: Arc::clone(&setting.catalog),
            autopilot: Default::default(),
            draft: Draft::new(&setting.shards),
            has_all_slots: setting.has_all_slots,
            limits: setting.limits,
            deadline_us: setting.deadline_us,
            members,
            proxies: (0..setting.proxies).map(|_| Proxy::new()).collect(),
            proxies_heard: BTreeMap::new(),
            proxy_streams: BTreeMap::new(),
            read_with_one_shard: BTreeSet::new(),
            links,
            streams: BTreeMap::new(),
            next_stream: 0,
            blocks: BTreeMap::new(),
            deaf: BTreeSet::new(),
            voter: None,
            was_reverted: false,
            partitions: 0,
            stalled_until_us: 0,
            delayed_us: None,
            pops_retried_until_us: BTreeMap::new(),
            weather: FAIR,
            distance: Distance::default(),
            bad_links: BadLinks::default(),
            invariants: Invariants::default(),
            clocks: Clocks { true_until_us: u64::MAX, inexact_us: 0, set_during_start: false },
            faults: BTreeMap::new(),
            trace: 0,
            task_counts: TaskCounts::default(),
            tiering: Tiering::default(),
            tells: std::env::var_os("PONTOON_TELL").is_some(),
            told: BTreeMap::new(),
            trap: None,
            queue: BTreeMap::new(),
            scheduled: 0,
        }
    }

    pub fn schedule(&mut self, delay_us: u64, due: Due) {
        self.scheduled += 1;
        self.queue.insert((self.now_us + delay_us, self.scheduled), due);
    }

    /// Advances to the next event and returns it.
    pub fn next(&mut self) -> Due {
        let ((at, number), due) = self.queue.pop_first().expect("ticks never end");
        self.now_us = at;
        self.note(at ^ number.rotate_left(32));
        due
    }

    pub fn tell(&self, what: impl FnOnce() -> String) {
        if self.tells {
            println!("{:>9} {}", self.now_us, what());
        }
    }

    pub fn note(&mut self, what: u64) {
        self.trace = mixed(self.trace.rotate_left(5) ^ what);
    }

    pub fn send_to(&mut self, node: usize, delay_us: u64, happening: Happening) {
        let life = self.members[node].life;
        self.schedule(delay_us, Due::AtNode { node, life, happening });
    }

    pub fn delay(&mut self) -> u64 {
        let Weather { delay_min_us, delay_max_us, .. } = self.weather;
        // One in fifty waits much longer.
        let stretch = if self.random.per_mille(20) { 10 } else { 1 };
        self.random.within(delay_min_us, delay_max_us) * stretch
    }

    /// The data shards.
    pub fn shards(&self) -> Vec<ShardId> {
        self.catalog.data_shards().iter().map(|shard| shard.id).collect()
    }

    /// Whether this host is completely silent, and does not even send resets.
    pub fn is_off(&self, host: Host) -> bool {
        matches!(host, Host::Node(node) if self.members[node].off)
    }

    /// Nothing comes through from one host to another.
    pub fn part(&mut self, from: Host, to: Host, block: Block) {
        if from != to {
            self.blocks.insert((from, to), block);
        }
    }

    /// Heals all partitions.
    pub fn join_all(&mut self) {
        for (from, to) in std::mem::take(&mut self.blocks).into_keys() {
            if let (Host::Node(from), Host::Node(to)) = (from, to) {
                self.let_go(from, to);
            }
            self.release(from, to);
        }
    }

    /// The shard's leader with the highest term.
    pub fn leader(&self, shard: ShardId) -> Option<usize> {
        let replicas =
            self.members.iter().enumerate().filter_map(|(n, m)| Some((n, m.running.as_ref()?.replica(shard)?)));
        let leaders = replicas.filter(|(_, replica)| replica.group().leads_surely());
        leaders.max_by_key(|(_, replica)| replica.group().term()).map(|(node, _)| node)
    }

    /// The nodes that have replicas of a shard.
    pub fn homes(&self, shard: ShardId) -> Vec<usize> {
        let Some(record) = self.catalog.shard(shard) else { return Vec::new() };
        (0..self.members.len()).filter(|n| record.replica_on(&self.members[*n].name).is_some()).collect()
    }

    /// The nodes that this node may have to connect to.
    pub fn neighbours(&self, node: usize) -> BTreeSet<usize> {
        (0..self.members.len()).filter(|other| *other != node).collect()
    }

    pub fn count(&mut self, fault: &'static str) {
        *self.faults.entry(fault).or_default() += 1;
    }
}
