//! The balancer, against a cluster that obeys it.

use super::*;
use crate::protocol::internal::control::{LeaderReport, LeadersReport};
use crate::protocol::reports::health::HealthReport;
use crate::topology::{ClusterId, ShardsConfig};

const NODES: [&str; 3] = ["n1", "n2", "n3"];

/// A cluster that does what it is told a moment later.
struct World {
    catalog: Catalog,
    /// The leader and term of each shard.
    leaders: Vec<(usize, u64)>,
    dead: Vec<usize>,
    behind: Vec<usize>,
    full_disks: Vec<usize>,
    wrong_clocks: Vec<usize>,
    health: [HealthReport; 3],
    held: Option<String>,
    spreader: Spreader,
    now_ms: u64,
    /// The node that declines leadership transfers.
    declines: Option<usize>,
    transfers: Vec<String>,
}

impl World {
    fn new(shards: usize, balance: &str) -> Self {
        let nodes = NODES.map(|n| format!("[[node]]\nname = \"{n}\"\naddr = \"{n}:1\"\n")).concat();
        let shard = |n| format!("[[shard]]\nname = \"s{n}\"\nnodes = {NODES:?}\n");
        let text = format!("version = 1\n{nodes}{}{balance}", (0..shards).map(shard).collect::<String>());
        let config = ShardsConfig::parse(&text, "f").unwrap();
        let catalog = Catalog::found(ClusterId(1), 2, &config, &BTreeMap::new());
        Self {
            catalog,
            leaders: vec![(0, 6); shards],
            dead: Vec::new(),
            behind: Vec::new(),
            full_disks: Vec::new(),
            wrong_clocks: Vec::new(),
            health: Default::default(),
            held: None,
            spreader: Spreader::default(),
            now_ms: 0,
            declines: None,
            transfers: Vec::new(),
        }
    }

    fn seen(&self) -> Leaders {
        let id = |shard: usize, node: usize| self.catalog.data_shards()[shard].all_replicas().nth(node).unwrap().id;
        let mut reports: BTreeMap<NodeName, LeadersReport> = BTreeMap::new();
        for (node, name) in NODES.iter().enumerate().filter(|(node, _)| !self.dead.contains(node)) {
            let mine = self.leaders.iter().enumerate().filter(|(_, (leader, _))| *leader == node);
            let leading = mine.map(|(shard, (_, term))| LeaderReport {
                shard: self.catalog.data_shards()[shard].id,
                replica: id(shard, node),
                term: Term(*term),
                successors: Some(
                    (0..3)
                        .filter(|n| *n != node && !self.dead.contains(n) && !self.behind.contains(n))
                        .map(|n| id(shard, n))
                        .collect(),
                ),
                held: self.held.clone(),
                is_needed_for_majority: !self.dead.is_empty(),
                writes_per_second: 100 * (shard as u64 % 2),
            });
            reports.insert(
                NodeName::new(name),
                LeadersReport {
                    leading: leading.collect(),
                    health: Some(self.health[node].clone()),
                    disk_is_full: self.full_disks.contains(&node),
                    clock_is_far: self.wrong_clocks.contains(&node),
                    ..LeadersReport::default()
                },
            );
        }
        Leaders::of(&self.catalog, &reports)
    }

    /// Polls every 250 ms for this long.
    fn pass(&mut self, ms: u64) {
        for _ in 0..ms / 250 {
            self.now_ms += 250;
            let leaders = self.seen();
            for action in self.spreader.look(&self.catalog, &leaders, self.now()) {
                let shard = self.catalog.data_shards().iter().position(|shard| shard.id == action.shard).unwrap();
                let to = NODES.iter().position(|n| *n == action.to.as_str()).unwrap();
                assert_eq!(
                    (NODES[self.leaders[shard].0], self.leaders[shard].1),
                    (action.from.as_str(), action.term.0)
                );
                assert!(!self.dead.contains(&to) && !self.behind.contains(&to));
                self.transfers.push(format!("s{shard} {}-{}", action.from, action.to));
                if self.declines != Some(to) {
                    self.leaders[shard] = (to, self.leaders[shard].1 + 1);
                }
            }
        }
    }

    fn now(&self) -> Moment {
        Moment::at(Duration::from_millis(self.now_ms))
    }

    fn counts(&self) -> [usize; 3] {
        [0, 1, 2].map(|node| self.leaders.iter().filter(|(leader, _)| *leader == node).count())
    }

    /// A node dies, and the next one is elected everywhere.
    fn kill(&mut self, node: usize) {
        self.dead.push(node);
        let next = (0..3).find(|n| !self.dead.contains(n)).unwrap();
        self.leaders.iter_mut().filter(|(leader, _)| *leader == node).for_each(|led| *led = (next, led.1 + 1));
    }
}

#[test]
fn thirty_leaders_on_one_host_are_spread_by_twenty_transfers_after_a_calm_while() {
    let mut world = World::new(30, "");
    world.pass(2_000);
    assert_eq!(world.transfers, [] as [&str; 0], "not yet calm for long enough");
    world.pass(6_000);
    assert_eq!((world.transfers.len(), world.counts()), (20, [10, 10, 10]));
    world.pass(60_000);
    assert_eq!(world.transfers.len(), 20);
    assert_eq!(world.spreader.stats(), BalanceStats { done: 20, ..BalanceStats::default() });
}

#[test]
fn a_node_dies_and_comes_back_ten_times_and_each_time_the_fewest_change_hands() {
    let mut world = World::new(30, "");
    world.pass(10_000);
    world.transfers.clear();
    for round in 0..10 {
        let node = round % 3;
        world.kill(node);
        let excess = world.counts().iter().map(|count| count.saturating_sub(15)).sum::<usize>();
        world.pass(10_000);
        assert_eq!(world.transfers.len(), excess, "round {round}: {:?}", world.transfers);
        world.transfers.clear();
        world.dead.clear();
        world.behind.push(node);
        world.pass(20_000);
        assert_eq!(world.transfers, [] as [&str; 0], "it is catching up");
        world.behind.clear();
        world.pass(10_000);
        assert_eq!((world.transfers.len(), world.counts()), (10, [10, 10, 10]), "round {round}");
        world.transfers.clear();
    }
}

#[test]
fn a_node_that_flaps_gets_nothing() {
    let mut world = World::new(30, "");
    for _ in 0..20 {
        world.dead = vec![2];
        world.pass(1_000);
        world.dead.clear();
        world.pass(1_000);
    }
    assert_eq!(world.transfers, [] as [&str; 0]);
}

#[test]
fn who_does_not_take_it_is_left_alone_for_longer_and_longer() {
    let mut world = World::new(3, "");
    world.declines = Some(2);
    world.pass(300_000);
    let tried = world.transfers.iter().filter(|transfer| transfer.ends_with("n3")).count();
    assert!((3..=12).contains(&tried), "{:?}", world.transfers);
    assert_eq!(world.counts(), [2, 1, 0]);
    world.declines = None;
    world.pass(700_000);
    assert_eq!(world.counts(), [1, 1, 1]);
}

#[test]
fn after_a_refusal_it_is_calm_first_and_another_takes_it() {
    let mut world = World::new(2, "");
    world.pass(2_000);
    let leaders = world.seen();
    let actions = world.spreader.look(&world.catalog, &leaders, Moment::at(Duration::from_millis(2_250)));
    assert_eq!(actions.len(), 1);
    assert_eq!(actions[0].reason, "host n1 leads 2 shards, and its share is 1; host n2 is below its share");
    world.now_ms = 2_250;
    world.spreader.refused(actions[0].shard, world.now());
    world.pass(1_750);
    assert_eq!(world.transfers, [] as [&str; 0]);
    world.pass(1_000);
    assert_eq!(world.transfers, ["s0 n1-n3"]);
}

#[test]
fn by_writes_the_wish_must_last() {
    // Every second shard is written to.
    let mut world = World::new(4, "[balance]\nweigh = \"writes\"\n");
    world.pass(10_000);
    assert_eq!(world.transfers, [] as [&str; 0]);
    world.pass(3_000);
    assert!(!world.transfers.is_empty());
    let busy: Vec<usize> = [1, 3].map(|shard: usize| world.leaders[shard].0).to_vec();
    assert_ne!(busy[0], busy[1]);
    let made = world.transfers.len();
    world.pass(60_000);
    assert_eq!(world.transfers.len(), made);
}

#[test]
fn a_suspect_is_drained_evenly_although_its_shards_are_busy() {
    let mut world = World::new(30, "");
    world.held = Some("its slots are moving".to_owned());
    world.health[0].disk.count = 3;
    world.pass(2_000);
    assert_eq!(world.counts(), [30, 0, 0]);
    world.pass(750);
    assert_eq!((world.counts(), world.spreader.stats().drained), ([0, 15, 15], 30));
}

#[test]
fn a_slow_disk_keeps_its_leaders_while_every_majority_includes_it() {
    let mut world = World::new(3, "");
    world.dead.push(1);
    world.health[0].disk.count = 3;
    world.pass(10_000);
    assert_eq!(world.counts(), [3, 0, 0]);
    // A voter that is still catching up can vote.
    world.dead.clear();
    world.behind.push(1);
    world.pass(1_000);
    assert_eq!(world.counts(), [0, 0, 3]);
}

#[test]
fn health_outranks_the_leader_zones() {
    let mut world = World::new(3, "");
    world.catalog.nodes.iter_mut().for_each(|(name, node)| node.zone = Some(name.to_string()));
    world.catalog.balance.leader_zones = ["n1", "n2"].map(str::to_owned).into();
    world.behind.push(1);
    world.health[0].ticks.count = 3;
    world.pass(3_000);
    assert_eq!(world.counts(), [0, 0, 3]);
}

#[test]
fn a_cause_that_comes_and_goes_gets_few_returns() {
    let mut world = World::new(30, "");
    let mut returns = 0;
    for _ in 0..30 {
        for strikes in [3, 0] {
            world.health[0].disk.count = strikes;
            world.pass(10_000);
        }
        returns += usize::from(world.counts()[0] > 0);
    }
    assert!((1..=5).contains(&returns), "{returns}");
    world.pass(610_000);
    assert_eq!(world.counts(), [10, 10, 10]);
}

#[test]
fn the_node_that_recovers_last_from_a_common_slowness_keeps_its_leaders() {
    let mut world = World::new(1, "");
    for counts in [[9, 9, 9], [9, 0, 0], [0, 0, 0]] {
        world.health.iter_mut().zip(counts).for_each(|(health, count)| health.disk.count = count);
        world.pass(20_000);
    }
    assert_eq!(world.transfers, [""; 0]);
}

#[test]
fn a_suspect_hands_over_the_catalog_once_a_minute() {
    let mut world = World::new(1, "");
    world.health[0].disk.count = 3;
    let leaders = world.seen();
    let mut handover = CatalogHandover::default();
    let hands_over = |second: &u64| {
        handover
            .look(&leaders.nodes[0], &[&leaders.nodes[2]], &leaders, Moment::at(Duration::from_secs(*second)))
            .is_some()
    };
    assert_eq!(Vec::from_iter((0..100).filter(hands_over)), [2, 62]);
}

#[test]
fn a_sick_node_gets_no_leaders_back_when_another_slows_down() {
    let mut world = World::new(6, "");
    world.health[0].ticks.count = 50;
    world.pass(100_000);
    world.health[1].disk.count = 3;
    world.pass(20_000);
    assert_eq!(world.counts(), [0, 0, 6]);
}

/// The suspect n1 leads the only shard, whose replica on n3 is leaving.
fn world_with_leaving_replica(behind: Vec<usize>) -> World {
    let mut world = World::new(1, "");
    let shard = world.catalog.shards.last_mut().unwrap();
    shard.leaving.extend(shard.replicas.pop());
    world.behind = behind;
    world.health[0].disk.count = 3;
    world
}

#[test]
fn a_drain_uses_a_node_that_is_being_removed_but_not_an_evicted_one() {
    for (is_evicted, counts) in [(false, [0, 0, 1]), (true, [1, 0, 0])] {
        let mut world = world_with_leaving_replica(vec![1]);
        let node = world.catalog.nodes.get_mut(&NodeName::new("n3")).unwrap();
        node.leaving = true;
        node.evicted = is_evicted;
        world.pass(3_000);
        assert_eq!(world.counts(), counts);
    }
}

#[test]
fn a_drain_avoids_a_leaving_node_with_a_full_disk_or_a_wrong_clock() {
    for (full_disks, wrong_clocks) in [(vec![2], Vec::new()), (Vec::new(), vec![2])] {
        let mut world = World { full_disks, wrong_clocks, ..world_with_leaving_replica(vec![1]) };
        world.catalog.nodes.get_mut(&NodeName::new("n3")).unwrap().leaving = true;
        world.pass(3_000);
        assert_eq!(world.counts(), [1, 0, 0]);
    }
}

#[test]
fn a_refused_drain_to_a_leaving_replica_is_retried_at_once() {
    let mut world = world_with_leaving_replica(vec![1]);
    world.declines = Some(2);
    world.pass(2_500);
    world.spreader.drain.refused(world.catalog.data_shards()[0].id);
    world.pass(250);
    assert_eq!(world.transfers, ["s0 n1-n3"; 2]);
}

#[test]
fn a_leaving_replica_is_the_last_resort_of_a_drain() {
    let mut world = world_with_leaving_replica(Vec::new());
    world.pass(3_000);
    assert_eq!(world.transfers, ["s0 n1-n2"]);
    let mut world = world_with_leaving_replica(vec![1]);
    world.pass(3_000);
    assert_eq!(world.transfers, ["s0 n1-n3"]);
    world.leaders[0] = (0, 8);
    world.pass(55_000);
    assert_eq!(world.transfers.len(), 1, "it has passed the leadership back");
    world.pass(10_000);
    assert_eq!(world.transfers, ["s0 n1-n3"; 2]);
}
