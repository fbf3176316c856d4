//! Clusters whose hosts are far apart. Some runs with faults have such a layout. The runs here have no faults but those that they name,
//! and demand more: every request succeeds, leaders stay, and edits and failovers end within a known number of round trips.
//!
//! `PONTOON_ROUND_TRIP_MS=200` gives that round trip to every run with faults.

use pontoon::topology::{Level, ShardId, Term};

use crate::checkers::history::Outcome;
use crate::clients::Clients;
use crate::faults::{self, Fault};
use crate::random::{Random, mixed};
use crate::setting::Setting;
use crate::streams::Host;
use crate::world::World;
use crate::{judge, number_from, step};

const SECOND_US: u64 = 1_000_000;

/// Which hosts are far from each other. Clients are always next to their proxy.
#[derive(Clone, Copy, Debug, Default)]
enum Layout {
    /// Each node has a site of its own, and each proxy shares the site of a node.
    #[default]
    Sites,
    /// Every node and every proxy has a site of its own.
    AllApart,
    /// The nodes share a site, and the proxies share another.
    ProxiesApart,
    /// The first node has a site of its own.
    OneApart,
}

const LAYOUTS: [Layout; 4] = [Layout::Sites, Layout::AllApart, Layout::ProxiesApart, Layout::OneApart];

/// The delay between hosts, in addition to the random network delay.
#[derive(Clone, Copy, Debug, Default)]
pub struct Distance {
    layout: Layout,
    pub round_trip_us: u64,
}

impl Distance {
    /// The distance for a run with faults. The seed chooses which links are long.
    pub fn of_seed(seed: u64, round_trip_ms: u64) -> Self {
        Self { layout: LAYOUTS[mixed(seed) as usize % LAYOUTS.len()], round_trip_us: round_trip_ms * 1000 }
    }

    pub fn one_way_us(self, from: Host, to: Host) -> u64 {
        let is_far = match (self.layout, from, to) {
            (_, Host::Client(_), _) | (_, _, Host::Client(_)) => false,
            (Layout::Sites, Host::Node(one) | Host::Proxy(one), Host::Node(other) | Host::Proxy(other)) => one != other,
            (Layout::AllApart, ..) => true,
            (Layout::ProxiesApart, ..) => !matches!((from, to), (Host::Node(_), Host::Node(_))),
            (Layout::OneApart, ..) => from == Host::Node(0) || to == Host::Node(0),
        };
        if is_far { self.round_trip_us / 2 } else { 0 }
    }
}

struct FarCluster {
    world: World,
    clients: Clients,
    /// Earlier operations are not checked, because the cluster was starting.
    first_judged: usize,
}

impl FarCluster {
    /// Shards of three replicas on four nodes or more, with clients that use keys of several shards, publishers and consumers.
    fn start(seed: u64, distance: Distance) -> Self {
        let mut random = Random::new(seed);
        let is_wanted = |it: &Setting| it.catalog.level == Level::NEWEST && it.nodes > 3 && it.shards[0].len() == 3;
        let mut setting = std::iter::repeat_with(|| Setting::of(&mut random)).find(is_wanted).expect("it never ends");
        // A few keys take all transactions here, and each holds its locks for several round trips.
        setting.deadline_us = 10 * SECOND_US;
        setting.limits.leases_per_mille = if seed % 3 == 1 { 1000 } else { 0 };
        setting.limits.delays_tasks = false;
        let mut world = World::new(random, &setting);
        world.distance = distance;
        (0..setting.nodes).for_each(|node| world.start(node));
        (0..setting.proxies).for_each(|proxy| world.start_proxy(proxy));
        let mut clients = loop {
            let clients = Clients::new(&mut world, 4, 100_000);
            if clients.keys.all.iter().any(|key| key.is_apart) {
                break clients;
            }
        };
        clients.listeners.start(&mut world);
        clients.consumers.start(&mut world);
        let mut cluster = Self { world, clients, first_judged: 0 };
        cluster.run_for(3 * SECOND_US);
        cluster.first_judged = cluster.clients.operations.len();
        cluster
    }

    fn run_for(&mut self, time_us: u64) {
        let end_us = self.world.now_us + time_us;
        while self.world.now_us < end_us {
            step(&mut self.world, &mut self.clients, None);
        }
    }

    /// Runs until something has happened, which may take a fixed time and some round trips.
    fn await_within(&mut self, what: &str, (fixed_ms, round_trips): (u64, u64), is_done: impl Fn(&World) -> bool) {
        let (distance, began_us) = (self.world.distance, self.world.now_us);
        let limit_us = fixed_ms * 1000 + round_trips * distance.round_trip_us;
        while !is_done(&self.world) {
            let left = || self.world.unsettled();
            assert!(self.world.now_us < began_us + limit_us, "{distance:?}: {what} takes too long: {:?}", left());
            self.run_for(10_000);
        }
        println!("{distance:?}: {what} takes {} ms of {}", (self.world.now_us - began_us) / 1000, limit_us / 1000);
    }

    fn terms(&self) -> Vec<Term> {
        let nodes = self.world.members.iter().flat_map(|member| &member.running);
        nodes.flat_map(|running| running.replicas()).map(|replica| replica.group().term()).collect()
    }

    fn move_slots(&mut self) {
        let before = self.terms();
        for weights in [[1, 0, 0], [1, 1, 1]] {
            self.world.propose(|draft| draft.weigh(&weights));
            self.await_within("a move", (2_000, 30), |world| world.unsettled().is_empty());
        }
        assert_eq!(self.terms(), before, "{:?}: leaders changed without a fault", self.world.distance);
    }

    /// An edit puts another node in the place of the one that leads the first shard.
    fn replace_leader(&mut self, shard: ShardId) {
        let (leader, homes) = (self.world.leader(shard).expect("a leader"), self.world.homes(shard));
        let spare = (0..self.world.members.len()).find(|node| !homes.contains(node)).expect("a fourth node");
        self.world.propose(|draft| draft.replace(0, leader, spare));
        self.await_within("a replacement", (2_500, 20), |world| {
            let nodes = world.members.iter().flat_map(|member| &member.running);
            let mut replicas = nodes.filter_map(|running| running.replica(shard));
            assert!(replicas.all(|replica| replica.group().members().voters.len() <= 3), "there are four voters");
            world.unsettled().is_empty()
        });
    }

    fn fail_over(&mut self, shard: ShardId, hangs: bool) {
        let leader = self.world.leader(shard).expect("a leader");
        let is_replaced = |world: &World| world.leader(shard).is_some_and(|next| next != leader);
        if hangs {
            self.world.members[leader].paused = true;
            self.await_within("the failover from a leader that hangs", (1_000, 4), is_replaced);
            faults::undo(&mut self.world, Fault::Paused { node: leader });
        } else {
            self.world.end(leader, false);
            // Followers that keep leases do not begin an election early.
            let fixed_ms = if self.world.limits.leases_per_mille > 0 { 1_000 } else { 300 };
            self.await_within("the failover from a leader that was killed", (fixed_ms, 4), is_replaced);
            faults::undo(&mut self.world, Fault::Down { node: leader });
        }
        self.run_for(2 * SECOND_US);
    }

    fn end(mut self) {
        let report = judge(&mut self.world, &mut self.clients);
        let judged = &self.clients.operations[self.first_judged..];
        let has_failed = |it: &&crate::clients::Operation| !matches!(it.outcome, Some(Outcome::Done(_)));
        let (distance, failed) = (self.world.distance, Vec::from_iter(judged.iter().filter(has_failed)));
        assert!(failed.is_empty(), "{distance:?}: {failed:#?}");
        assert!(judged.len() > 30 && report.coordinated > 0, "{distance:?}: {report:?}");
        assert!(report.delivered > 0 && report.consumed > 0, "{distance:?}: {report:?}");
    }
}

fn moves_failovers_and_a_replacement(round_trip_us: u64, first_seed: u64, layouts: &[Layout]) {
    for (seed, &layout) in (first_seed + number_from("PONTOON_SEED").unwrap_or(0)..).zip(layouts) {
        println!("seed {seed}");
        let mut cluster = FarCluster::start(seed, Distance { layout, round_trip_us });
        cluster.move_slots();
        let shard = cluster.world.shards()[0];
        [false, true].into_iter().for_each(|hangs| cluster.fail_over(shard, hangs));
        cluster.replace_leader(shard);
        cluster.end();
    }
}

#[test]
fn all_works_with_round_trips_of_40_ms() {
    moves_failovers_and_a_replacement(40_000, 0, &[Layout::Sites, Layout::AllApart]);
}

#[test]
fn all_works_with_round_trips_of_200_ms() {
    moves_failovers_and_a_replacement(200_000, 4, &LAYOUTS);
}
