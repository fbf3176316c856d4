//! Runs with data on disk: which seeds have it, the nodes' tiny memory limits, and the faults of their stores.
//!
//! These runs draw from the seed's generator, and the others must not: planted bugs are caught by particular seeds.

pub mod stores;

use pontoon::keyspace::{Keyspace, Read, ReadAt};
use pontoon::node::replica::Replica;
use pontoon::node::tier::{Pool, ReplicaStore, TierDone, TierJob};
use pontoon::protocol::resp::request::Args;
use pontoon::topology::ShardId;
use pontoon::topology::config::MemoryConfig;

use self::stores::Caller;
use crate::faults::{self, Fault};
use crate::node::Happening;
use crate::world::{Due, World};

/// The settings in the file. The nodes' own limits are lower.
const LIMIT_BYTES: u64 = 1 << 20;
const DISK_BYTES: u64 = 1 << 30;
const OWN_LIMITS_BYTES: [u64; 5] = [1, 2_000, 8_000, 30_000, 200_000];
/// No value may grow beyond the slack, so it has room for the workload's lists and streams.
const SLACKS_BYTES: [u64; 2] = [24 << 10, 96 << 10];

/// A run's state for data on disk.
#[derive(Default)]
pub struct Tiering {
    /// Whether the run has `disk`, or will get it.
    pub is_on: bool,
    /// Whether reads from a store may have failed.
    pub has_failed_reads: bool,
    is_tight: bool,
    /// The stores that were made to report damage: each with its shard, node and the life of that node, and its number.
    damaged: Vec<(ShardId, usize, u64, u64)>,
    pub counts: TierCounts,
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct TierCounts {
    pub fetches: u64,
    pub checkpoints: u64,
    /// Damaged replicas that a transfer has replaced.
    pub rebuilt: u64,
}

impl TierCounts {
    pub fn add(&mut self, other: Self) {
        self.fetches += other.fetches;
        self.checkpoints += other.checkpoints;
        self.rebuilt += other.rebuilt;
    }
}

/// Executes a read for a check, on cold keys too.
pub fn read(keyspace: &Keyspace, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Read {
    if keyspace.has_cold_keys() {
        keyspace.fork().read_blocking(args, at, out).expect("the simulation's own reads never fail")
    } else {
        keyspace.read(args, at, out)
    }
}

pub fn store_of(replica: &Replica) -> Option<&ReplicaStore> {
    replica.keyspace().and_then(ReplicaStore::of).map(|store| &**store)
}

impl World {
    /// Gives the nodes different limits, and sets `disk` now or later in a run of this length. Call it before the nodes start.
    pub fn plan_disk(&mut self, run_us: u64) {
        self.tiering.is_on = true;
        self.limits.slack_bytes = SLACKS_BYTES[self.random.below(SLACKS_BYTES.len())];
        let mut limits = OWN_LIMITS_BYTES[..self.members.len()].to_vec();
        for member in &mut self.members {
            member.memory_bytes = limits.swap_remove(self.random.below(limits.len()));
            member.stores.choose_page_cache();
        }
        let delay_us = if self.random.per_mille(300) { self.random.within(500_000, run_us * 2 / 3) } else { 0 };
        if delay_us == 0 {
            self.set_disk();
        }
        self.schedule(delay_us.max(500_000), Due::NextStoreFault);
    }

    /// The operator finishes the upgrade, and adds `disk` to the file.
    pub fn set_disk(&mut self) {
        self.raise_level();
        self.limit_disk(DISK_BYTES);
    }

    fn limit_disk(&mut self, disk_bytes: u64) {
        let (limit_bytes, policy) = (LIMIT_BYTES.min(disk_bytes), self.catalog.memory.config.policy);
        self.propose(|draft| {
            draft.memory = Some(MemoryConfig { limit_bytes, disk_bytes, policy, ..MemoryConfig::default() })
        });
    }

    /// Lowers `disk`, which is then the limit on data.
    pub fn tighten_disk(&mut self, disk_bytes: u64) {
        self.tiering.is_tight = true;
        self.limit_disk(disk_bytes);
    }

    pub fn widen_disk(&mut self) {
        if std::mem::take(&mut self.tiering.is_tight) {
            self.limit_disk(DISK_BYTES);
        }
    }

    /// Injects a fault into a node's stores and schedules the next one. The first call may have to set `disk`.
    pub fn strike_stores(&mut self) {
        let (next_us, node) = (self.random.within(300_000, 3_000_000), self.random.below(self.members.len()));
        self.schedule(next_us, Due::NextStoreFault);
        if !self.catalog.memory.config.has_disk() {
            return self.set_disk();
        }
        let (name, lasts_us) = (["store shortage", "slow fetches", "store damage"][self.random.below(3)], next_us / 2);
        self.count(name);
        self.tell(|| format!("fault: {name}, node {node}"));
        match name {
            "store shortage" => {
                self.tiering.has_failed_reads = true;
                self.members[node].stores.run_short(self.random.within(20, 500));
            }
            "slow fetches" => {
                let most_us = [20_000, 300_000, 3_000_000][self.random.below(3)];
                self.members[node].fetch_extra_us = self.random.within(1_000, most_us);
                self.stalled_until_us = self.stalled_until_us.max(self.now_us + lasts_us + most_us);
            }
            _ => return self.damage_store(node),
        }
        self.schedule(lasts_us, Due::Undo(Fault::BadStores { node }));
    }

    /// Damages one of a node's replicas, unless its shard has no other replica or already has a damaged one.
    fn damage_store(&mut self, node: usize) {
        let shards = self.shards();
        let shard = shards[self.random.below(shards.len())];
        let replica_on = |node: usize| self.members[node].running.as_ref()?.replica(shard);
        let is_damaged = |&(of, node, life, number): &(ShardId, usize, u64, u64)| {
            let is_current = replica_on(node).and_then(store_of).is_some_and(|store| store.number() == number);
            of == shard && self.members[node].life == life && is_current
        };
        let Some(replica) = replica_on(node).filter(|replica| replica.group().members().voters.len() > 1) else {
            return;
        };
        let (id, number) = (replica.id(), store_of(replica).map(ReplicaStore::number));
        if let Some(number) = number.filter(|_| !self.tiering.damaged.iter().any(is_damaged)) {
            self.tell(|| format!("node {node}: the store of shard {shard} is damaged"));
            self.members[node].stores.damage(&format!("{}-{number}", shard.0));
            self.tiering.damaged.push((shard, node, self.members[node].life, number));
            self.tiering.has_failed_reads = true;
            self.invariants.spools.may_get_snapshots(shard, id);
        }
    }

    /// An edit may have removed all healthy replicas of a shard. A restart ends the injected damage, in place of a restore.
    pub fn restart_if_beyond_repair(&mut self, node: usize) {
        let is_new = |node: usize, shard| {
            let replica = self.members[node].running.as_ref().and_then(|running| running.replica(shard));
            replica.is_some_and(|replica| replica.applied().0 == 0)
        };
        let has_only_copy = |shard| self.homes(shard).into_iter().filter(|home| !is_new(*home, shard)).eq([node]);
        let is_beyond_repair = |replica: &Replica| {
            replica.log().health().is_damaged() && has_only_copy(replica.shard()) && replica.group().leads()
        };
        if self.members[node].running.as_ref().is_some_and(|running| running.replicas().any(is_beyond_repair)) {
            faults::down(self, node, false);
        }
    }

    pub fn start_tier_job(&mut self, node: usize, job: TierJob) {
        let (member, counts) = (&self.members[node], &mut self.tiering.counts);
        let took_us = match job.pool() {
            Pool::Fetches => {
                counts.fetches += 1;
                member.fetch_extra_us
            }
            Pool::Checkpoints => {
                counts.checkpoints += 1;
                self.random.within(500, 60_000 + member.sync_extra_us)
            }
            Pool::Compactions => self.random.within(100, 100_000),
            Pool::Other => 0,
        };
        // Either the result is late, or what the job sees.
        let before_us = self.random.within(0, took_us);
        let delay_us = before_us + self.fork_delay();
        self.send_to(node, delay_us, Happening::TierJobRuns { job: Box::new(job), then_us: took_us - before_us });
    }

    pub fn run_tier_job(&mut self, node: usize, job: TierJob, then_us: u64) {
        let (now, _) = self.node_now(node);
        let (done, delay_us) = (Caller::Job.runs(|| job.run(|| now)), then_us + self.fork_delay());
        self.send_to(node, delay_us, Happening::TierJobEnds(Box::new(done)));
    }

    pub fn end_tier_job(&mut self, node: usize, done: TierDone) {
        self.running(node).engines().post(done.shard(), move |it| it.engine.tier_done(done, it.now));
    }
}
