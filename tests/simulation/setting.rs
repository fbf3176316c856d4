//! The parameters that a seed selects up front: the numbers of nodes, shards, proxies and clients, and their limits.

use std::sync::Arc;

use pontoon::node::options::EngineOptions;
use pontoon::node::tier::SLACK_BYTES;
use pontoon::node::workers::Engines;
use pontoon::topology::{Catalog, ClusterId, Incarnation, Level, ShardsConfig, SlotRange};

use super::edits::{Draft, used_slots};
use super::number_from;
use super::random::Random;
use super::workloads::cross_shard;

/// The incarnation of every data directory. The simulation never replaces a directory.
pub const INCARNATION: Incarnation = Incarnation(1);
/// With a threshold of up to this many steps, some of the workload's commands are forked and others are not.
const FEW_STEPS_MAX: u64 = 500;
/// Many entries of the workloads are longer, and are then logged in pieces.
const SHORT_PIECE_BYTES: usize = 128;

/// How the nodes of a run behave: small limits, so that what is rare happens often.
#[derive(Clone, Copy)]
pub struct Limits {
    /// The probability, in thousandths, that a starting node uses leases.
    pub leases_per_mille: u64,
    pub snapshot_entries: u64,
    pub window_bytes: usize,
    pub spool_bytes: u64,
    /// The probability, in thousandths, that a spool read finds damaged files.
    pub spool_damage_per_mille: u64,
    /// The size of the log pieces on the nodes that do not use the usual one.
    pub short_piece_bytes: usize,
    /// How much longer than usual a snapshot takes to arrive.
    pub transfer_us: u64,
    /// Whether tasks and forks may have to wait for a thread.
    pub delays_tasks: bool,
    /// See [`EngineOptions::slack_bytes`].
    pub slack_bytes: u64,
}

/// How one process divides its work. Every start picks again.
pub struct Concurrency {
    pub data_engines: usize,
    pub threads: usize,
    pub snapshots_at_once: usize,
    pub slow_steps: u64,
    /// See [`EngineOptions::log_piece_bytes`].
    pub log_piece_bytes: usize,
    /// The probability, in thousandths, that a woken task is delayed.
    pub delays_per_mille: u64,
}

impl Concurrency {
    pub fn of(random: &mut Random, limits: Limits) -> Self {
        let data_engines = [1, 2, 3, Engines::count_for(2)][random.below(4)];
        let data_engines = number_from("PONTOON_ENGINES").map_or(data_engines, |count| count as usize);
        let usual_steps = EngineOptions::default().slow_steps;
        let slow_steps = [0, random.within(1, FEW_STEPS_MAX), usual_steps, usual_steps, usual_steps][random.below(5)];
        // Nodes that take short commands for slow ones also take short entries for long ones.
        let is_usual = slow_steps == usual_steps;
        Self {
            data_engines,
            log_piece_bytes: if is_usual { EngineOptions::default().log_piece_bytes } else { limits.short_piece_bytes },
            threads: if data_engines == 1 { 1 } else { [2, 8][random.below(2)] },
            snapshots_at_once: random.within(1, 2) as usize,
            slow_steps: number_from("PONTOON_SLOW_STEPS").unwrap_or(slow_steps),
            delays_per_mille: if limits.delays_tasks { [30, 150, 400][random.below(3)] } else { 0 },
        }
    }
}

pub struct Setting {
    pub catalog: Arc<Catalog>,
    /// The nodes of each shard at first.
    pub shards: Vec<Vec<usize>>,
    pub nodes: usize,
    pub proxies: usize,
    pub clients: usize,
    pub limits: Limits,
    /// A proxy's request deadline.
    pub deadline_us: u64,
    /// A client waits this long at most between two requests.
    pub think_max_us: u64,
    /// Every leader gives its leadership away this often.
    pub transfer_every_us: Option<u64>,
    /// Whether log time counts elapsed time from the start. If so, expiries are checked even though clocks are set.
    pub counts_elapsed: bool,
    /// Whether the shards own all slots. Otherwise they own only those of the workload, which is much quicker.
    pub has_all_slots: bool,
}

impl Setting {
    pub fn of(random: &mut Random) -> Self {
        let nodes = random.within(3, 5) as usize;
        let shards = if random.per_mille(300) { 3 } else { 2 };
        let replicas = if nodes == 5 && random.per_mille(300) { 5 } else { 3 };
        // Like a cluster created by this release. The others may have their feature level raised during the run.
        let level = if random.per_mille(600) || cross_shard::is_everywhere() { Level::NEWEST } else { Level::OLDEST };
        let counts_elapsed = random.per_mille(350);
        let shards: Vec<Vec<usize>> =
            (0..shards).map(|shard| (0..replicas).map(|i| (shard + i) % nodes).collect()).collect();
        Self {
            catalog: catalog(nodes, &shards, level),
            shards,
            nodes,
            proxies: [1, 2, 2, 3, 3][random.below(5)],
            clients: random.within(4, 9) as usize,
            limits: Limits {
                leases_per_mille: [0, 0, 1000, 1000, 700][random.below(5)],
                snapshot_entries: random.within(10, 400),
                window_bytes: random.within(300, 20_000) as usize,
                spool_bytes: [0, 4_000, 20_000, 200_000][random.below(4)],
                spool_damage_per_mille: [0, 0, 30][random.below(3)],
                short_piece_bytes: SHORT_PIECE_BYTES,
                transfer_us: [0, 0, 400_000][random.below(3)],
                delays_tasks: true,
                slack_bytes: SLACK_BYTES,
            },
            deadline_us: [1_500_000, 3_000_000, 10_000_000][random.below(3)],
            think_max_us: random.within(10_000, 80_000),
            transfer_every_us: random.per_mille(150).then_some(2_000_000),
            counts_elapsed,
            has_all_slots: false,
        }
    }
}

impl Setting {
    /// Two shards on three nodes each, led from different ones, and some clients: for runs that are about one thing.
    pub fn of_two_shards(nodes: usize) -> Self {
        Self::of_two_shards_at(nodes, Level::OLDEST)
    }

    /// The same at any feature level.
    pub fn of_two_shards_at(nodes: usize, level: Level) -> Self {
        let shards: Vec<Vec<usize>> = (0..2).map(|shard| (0..3).map(|i| (shard + i) % nodes).collect()).collect();
        Self {
            catalog: catalog(nodes, &shards, level),
            shards,
            nodes,
            proxies: 2,
            clients: 5,
            limits: Limits {
                leases_per_mille: 0,
                snapshot_entries: 60,
                window_bytes: 4_000,
                spool_bytes: 8_000,
                spool_damage_per_mille: 0,
                short_piece_bytes: SHORT_PIECE_BYTES,
                transfer_us: 0,
                delays_tasks: true,
                slack_bytes: SLACK_BYTES,
            },
            deadline_us: 3_000_000,
            think_max_us: 15_000,
            transfer_every_us: None,
            counts_elapsed: false,
            has_all_slots: false,
        }
    }

    /// Two shards that share no node.
    pub fn of_separate_shards() -> Self {
        Self::of_shards(6, vec![vec![0, 1, 2], vec![3, 4, 5]])
    }

    pub fn of_shards(nodes: usize, shards: Vec<Vec<usize>>) -> Self {
        Self { catalog: catalog(nodes, &shards, Level::NEWEST), shards, ..Self::of_two_shards_at(nodes, Level::NEWEST) }
    }

    /// Two shards that own all slots, for commands that lock them all.
    pub fn of_all_slots() -> Self {
        let setting = Self::of_two_shards_at(3, Level::NEWEST);
        let catalog = Arc::new(founded(setting.nodes, &setting.shards, Level::NEWEST));
        // One lock entry is larger than the usual limits.
        let limits = Limits { snapshot_entries: 400, window_bytes: 200_000, spool_bytes: 400_000, ..setting.limits };
        Self { catalog, limits, has_all_slots: true, ..setting }
    }
}

fn founded(nodes: usize, shards: &[Vec<usize>], level: Level) -> Catalog {
    let config = ShardsConfig::parse(&Draft::new(shards).text(nodes), "shards.toml").expect("a valid file");
    let incarnations = config.nodes.iter().map(|node| (node.name.clone(), INCARNATION)).collect();
    let mut catalog = Catalog::found(ClusterId(7), 42, &config, &incarnations);
    catalog.level = level;
    catalog
}

/// Shards on neighbouring nodes, which own no more slots than the workload needs.
fn catalog(nodes: usize, shards: &[Vec<usize>], level: Level) -> Arc<Catalog> {
    let mut catalog = founded(nodes, shards, level);
    let slots = used_slots();
    let owners: Vec<_> = slots.iter().map(|slot| catalog.owner(*slot).id).collect();
    for shard in &mut catalog.shards[1..] {
        let epoch = shard.birth_slots[0].epoch;
        let own = slots.iter().zip(&owners).filter(|(_, owner)| **owner == shard.id);
        shard.birth_slots = own
            .map(|(slot, _)| SlotRange { first: slot.number(), last: slot.number(), owner: shard.id, epoch })
            .collect();
    }
    Arc::new(catalog)
}
