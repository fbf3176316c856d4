//! A replica with data on disk, whose jobs a test holds back: the rules D6, D9 and D11, and tier work between slow writes.

use std::cell::Cell;
use std::path::Path;

use super::forks::with_threshold;
use super::*;
use crate::keyspace::SLOW_STEPS;
use crate::node::actions::Job;
use crate::node::memory::permits::{Lane, Permits};
use crate::node::tier::{Pool, ReplicaFiles, ReplicaStore, TierStats};
use crate::protocol::reports::memory::CgroupShare;
use crate::storage::snapshot::Replaced;
use crate::storage::store::model::ModelStore;
use crate::storage::{Disk, SimulatedDisk, SnapshotWriter, StorageError};
use crate::topology::{MemoryRecord, Revision};

const LEADER: usize = 0;
const FOLLOWER: usize = 1;

struct Files {
    disk: Disk,
    store: Arc<ReplicaStore>,
}

impl ReplicaFiles for Files {
    fn create_store(&self, _: ShardId) -> Result<Arc<ReplicaStore>, StorageError> {
        Ok(Arc::clone(&self.store))
    }

    fn publish(
        &self,
        _: (ShardId, ReplicaId),
        point: &SnapshotPoint,
        _: &ReplicaStore,
    ) -> Result<Replaced, StorageError> {
        let dir = Path::new("/snapshots");
        self.disk.create_dir(dir)?;
        Ok(SnapshotWriter::create(&self.disk, dir, SHARD.0, point.index.0, point.term.0, b"")?.finish()?.1)
    }

    fn remove_unused_stores(&self, _: ShardId) {}
}

/// A tiered shard in which only `node` has a store. The other replicas keep everything in memory.
struct Story {
    trio: Trio,
    node: usize,
    store: Arc<ReplicaStore>,
    /// The node's jobs that have not run.
    jobs: Vec<Job>,
    /// How long each job seems to take.
    job_time: Duration,
}

fn is_fetch(job: &Job) -> bool {
    matches!(job, Job::Tier(job) if job.pool() == Pool::Fetches)
}

fn is_fork(job: &Job) -> bool {
    matches!(job, Job::Fork(_))
}

impl Story {
    /// The last checkpoint has the only key, `k`.
    fn new(node: usize, slow_steps: u64, value: &str) -> Self {
        let (mut trio, mut memory) = (with_threshold(slow_steps), MemoryRecord::default());
        (memory.config.limit_bytes, memory.config.disk_bytes) = (1 << 30, 1 << 30);
        trio.engines.iter().for_each(|engine| _ = engine.memory().configure(memory, Revision(9)));
        trio.stalled_forks.insert(node);
        let store = ReplicaStore::new(1, "/store".into(), Arc::new(ModelStore::default()));
        let mut story = Self { trio, node, store: Arc::clone(&store), jobs: Vec::new(), job_time: Duration::ZERO };
        story.replica().tier_mut().set_files(Arc::new(Files { disk: SimulatedDisk::new(1).disk(), store }));
        story.trio.ticks(8);
        story.run_all();
        story.write(&[&["SET", "k", value]]);
        story.run_all();
        story.ask_for_checkpoint();
        story.run_all();
        assert_eq!(story.stored(), (story.replica().applied(), 1));
        story
    }

    fn replica(&mut self) -> &mut Replica {
        self.trio.engines[self.node].replica_mut(SHARD).unwrap()
    }

    fn stats(&mut self) -> TierStats {
        self.replica().tier_stats().unwrap()
    }

    /// The log index and the number of keys from which a restart would begin.
    fn stored(&self) -> (LogIndex, u64) {
        let (keyspace, point) = self.store.open().unwrap();
        (point.index, keyspace.usage().keys)
    }

    fn drop_records(&mut self) {
        let keyspace = self.replica().log.keyspace_mut().unwrap();
        keyspace.disk_mut().drop_all_records();
        assert_eq!(self.stats().cache.cold_keys, 1);
    }

    /// Commits one pack for a client of its own.
    fn write(&mut self, requests: &[&[&str]]) {
        for words in requests {
            self.trio.ask(LEADER, words, |head| (head.kind, head.client) = (WRITE, 2));
        }
        self.trio.ticks(4);
    }

    fn ask_for_checkpoint(&mut self) {
        self.trio.engines[self.node].snapshot(SHARD);
        self.trio.exchange();
    }

    /// Runs the oldest job that matches. Returns whether there was one.
    fn run_one(&mut self, matches: impl Fn(&Job) -> bool) -> bool {
        self.trio.exchange();
        let (now, wall) = (self.trio.now(), self.trio.wall());
        let engine = &mut self.trio.engines[self.node];
        let job_of = |action| if let EngineAction::Job(job) = action { Some(job) } else { None };
        self.jobs.extend(engine.take_actions().into_iter().filter_map(job_of));
        let Some(at) = self.jobs.iter().position(matches) else { return false };
        match self.jobs.remove(at) {
            Job::Fork(job) => engine.fork_done(job.run(), now, wall, &mut self.trio.told),
            Job::Tier(job) => {
                let clock = Cell::new(now);
                engine.tier_done(job.run(|| clock.replace(now + self.job_time)), now);
            }
            Job::Free(_) | Job::Discard(_) => {}
        }
        self.trio.exchange();
        true
    }

    fn run_all(&mut self) {
        while self.run_one(|_| true) {}
    }
}

#[test]
fn d6_a_fetch_is_discarded_if_a_snapshot_has_replaced_its_keyspace() {
    // The same history gives the tables of both states the same generation.
    let [mut story, other] = ["old", "new"].map(|value| Story::new(LEADER, SLOW_STEPS, value));
    story.drop_records();
    let parked = story.trio.read(LEADER, ReadLevel::Session);
    story.trio.exchange();
    story.trio.install(LEADER, other.store.open().unwrap().0);
    assert_eq!(story.trio.refusal(parked), Some(RefusalReason::Loading));
    let read = story.trio.ask(LEADER, &["GET", "k"], |head| head.client = 3);
    assert!(story.run_one(is_fetch));
    assert_eq!(story.trio.reply(read), None);
    story.run_all();
    assert_eq!(story.trio.reply(read), Some("$3\r\nnew\r\n"));
}

impl Story {
    /// Two keys have large values, which are only on disk. The node has no free memory, so it fetches one at a time.
    fn with_large_values(node: usize) -> Self {
        let value = "v".repeat(1 << 20);
        let mut story = Self::new(node, SLOW_STEPS, &value);
        story.write(&[&["RENAME", "k", "{k}1"], &["SET", "{k}2", &value]]);
        story.run_all();
        story.ask_for_checkpoint();
        story.run_all();
        let keyspace = story.replica().log.keyspace_mut().unwrap();
        keyspace.disk_mut().drop_all_records();
        let memory = story.trio.engines[node].memory();
        memory.share_cgroup(Some(CgroupShare::new(64 << 20, 1)));
        memory.use_up();
        story
    }

    fn permits(&self) -> Permits {
        self.trio.engines[self.node].memory().permits().clone()
    }

    fn run_for_ticks(&mut self, ticks: usize) {
        for _ in 0..ticks {
            self.trio.ticks(1);
            self.run_all();
        }
    }
}

#[test]
fn m23_a_large_fetch_waits_for_its_permit_and_a_read_of_two_values_finishes() {
    let mut story = Story::with_large_values(LEADER);
    let of_other_shard = story.permits().force(Lane::Fetches, 3 << 20);
    let read = story.trio.ask(LEADER, &["LCS", "{k}1", "{k}2", "NOSUCHOPTION"], |head| head.client = 3);
    story.run_for_ticks(4);
    assert_eq!(story.trio.reply(read), None);
    drop(of_other_shard);
    story.run_for_ticks(4);
    assert!(story.trio.reply(read).is_some());
    assert_eq!(story.permits().held_bytes(), 0);
}

#[test]
fn m23_apply_takes_a_checkpoint_between_two_large_values_unless_they_share_a_pack() {
    let [first, second]: [&[&str]; 2] = [&["SETRANGE", "{k}1", "0", "x"], &["SETRANGE", "{k}2", "0", "x"]];
    for (packs, is_stored) in [(&[&[first][..], &[second]][..], true), (&[&[first, second][..]], false)] {
        let mut story = Story::with_large_values(FOLLOWER);
        let before = story.stored().0;
        for pack in packs {
            story.write(pack);
        }
        story.run_for_ticks(8);
        assert_eq!(story.replica().applied(), story.replica().group().committed());
        assert_eq!(story.stored().0 > before, is_stored, "{packs:?}");
    }
}

#[test]
fn fetches_share_a_job_only_while_they_are_quick() {
    // Too large for inline fetches.
    let value = "v".repeat(20_000);
    let (mut story, keys) = (Story::new(LEADER, SLOW_STEPS, &value), ["k", "l", "m"]);
    story.write(&[&["SET", "l", &value], &["SET", "m", &value]]);
    story.run_all();
    story.ask_for_checkpoint();
    story.run_all();
    let jobs = [0, 0, 1, 1].map(|ms| {
        story.job_time = Duration::from_millis(ms);
        let keyspace = story.replica().log.keyspace_mut().unwrap();
        keyspace.disk_mut().drop_all_records();
        for (client, key) in (3..).zip(keys) {
            story.trio.ask(LEADER, &["GET", key], |head| head.client = client);
        }
        std::iter::repeat_with(|| story.run_one(is_fetch)).take_while(|has_run| *has_run).count()
    });
    assert_eq!(jobs[1..], [1, 1, 3]);
}

#[test]
fn a_quick_job_allows_a_limited_number_of_inline_fetches() {
    let mut story = Story::new(LEADER, SLOW_STEPS, "v");
    let mut needs_job = |job_ms| {
        story.job_time = Duration::from_millis(job_ms);
        story.drop_records();
        let read = story.trio.read(LEADER, ReadLevel::Session);
        let has_job = story.run_one(is_fetch);
        assert_eq!(story.trio.reply(read), Some("$1\r\nv\r\n"));
        has_job
    };
    assert_eq!([1, 1, 0].map(&mut needs_job), [true; 3]);
    assert_eq!((0..1000).position(|_| needs_job(1)), Some(256));
    let TierStats { fetches, misses, .. } = story.stats();
    assert_eq!((misses, fetches.fetches, fetches.inline), (260, 260, 256));
}

#[test]
fn inline_fetches_are_limited_by_bytes_and_by_time() {
    let mut story = Story::new(LEADER, SLOW_STEPS, &"v".repeat(15_000));
    story.job_time = Duration::from_micros(30);
    let needs_job = |story: &mut Story| {
        story.drop_records();
        story.trio.read(LEADER, ReadLevel::Session);
        story.run_one(is_fetch)
    };
    assert!(needs_job(&mut story));
    let inline = (0..1000).position(|_| needs_job(&mut story)).unwrap();
    assert!((64..=70).contains(&inline), "{inline}");
    assert!(!needs_job(&mut story));
    story.trio.ticks(200);
    assert!(needs_job(&mut story));
    let counts = story.stats().fetches;
    assert_eq!(counts.time / counts.fetches as u32, story.job_time);
}

#[test]
fn a_write_fetches_inline_on_the_leader_and_on_a_follower() {
    for node in [LEADER, FOLLOWER] {
        let mut story = Story::new(node, SLOW_STEPS, "1");
        for needs_job in [true, false] {
            story.drop_records();
            story.write(&[&["INCR", "k"]]);
            assert_eq!(story.run_one(is_fetch), needs_job);
            story.ask_for_checkpoint();
            story.run_all();
        }
        let read = story.trio.read(node, ReadLevel::Session);
        story.trio.exchange();
        assert_eq!(story.trio.reply(read), Some("$1\r\n3\r\n"));
    }
}

#[test]
fn d9_the_log_is_truncated_only_after_the_checkpoint_is_durable() {
    let mut story = Story::new(LEADER, SLOW_STEPS, "1");
    story.write(&[&["INCR", "k"]]);
    story.trio.hanging.insert(LEADER, None);
    story.ask_for_checkpoint();
    assert!(story.replica().tier().is_checkpointing());
    assert!(story.trio.hanging[&LEADER].is_none(), "the log is written while the checkpoint runs");
    story.run_all();
    let (point, mut truncation) = (story.store.open().unwrap().1, WriteBatch::new());
    truncation.compact(SHARD.0, point.index.0, point.term.0);
    assert_eq!(point.index, story.replica().applied());
    assert_eq!(format!("{:?}", story.trio.hanging[&LEADER]), format!("{:?}", Some(truncation)));
}

#[test]
fn d11_a_checkpoint_waits_for_the_end_of_a_pack() {
    let mut story = Story::new(FOLLOWER, SLOW_STEPS, "1");
    let before = story.stored();
    story.drop_records();
    story.write(&[&["INCR", "a"]]);
    story.write(&[&["INCR", "b"], &["INCR", "k"]]);
    let pack = story.trio.replica(LEADER).applied();
    story.write(&[&["INCR", "c"]]);
    assert!(story.replica().log().backlog().is_within_entry());
    story.ask_for_checkpoint();
    while story.run_one(|job| !is_fetch(job)) {}
    assert_eq!(story.stored(), before, "half a pack is stored");
    story.run_all();
    assert_eq!(story.stored(), (pack, 3));
    assert_eq!(story.replica().applied(), story.trio.replica(LEADER).applied());
}

#[test]
fn no_checkpoint_begins_while_a_snapshot_is_staged() {
    for is_staged in [false, true] {
        let mut story = Story::new(FOLLOWER, SLOW_STEPS, "1");
        story.write(&[&["INCR", "k"]]);
        if is_staged {
            story.replica().snapshots_mut().stage(LogIndex(100), Machine::Data(Keyspace::new(1).into()), 0);
        }
        story.ask_for_checkpoint();
        assert_eq!(story.replica().tier().is_checkpointing(), !is_staged);
    }
}

#[test]
fn fetches_are_installed_between_writes_on_forks() {
    let mut story = Story::new(LEADER, 0, "1");
    story.drop_records();
    let read = story.trio.read(LEADER, ReadLevel::Session);
    story.write(&[&["INCR", "n"][..]; 3]);
    assert!(story.run_one(is_fetch));
    assert_eq!(story.stats().parked, 1);
    assert!(story.run_one(is_fork) && story.replica().log().backlog().is_on_fork());
    assert_eq!((story.stats().parked, story.stats().cache.cold_keys), (0, 0));
    story.run_all();
    assert_eq!(story.trio.reply(read), Some("$1\r\n1\r\n"));
}

#[test]
fn records_are_dropped_between_writes_on_forks() {
    let mut story = Story::new(LEADER, 0, "1");
    story.write(&[&["INCR", "n"][..]; 3]);
    story.trio.engines[LEADER].memory().limit(1);
    story.trio.ticks(4);
    assert_eq!(story.stats().cache.cold_keys, 0);
    assert!(story.run_one(is_fork) && story.replica().log().backlog().is_on_fork());
    assert_eq!(story.stats().cache.cold_keys, 1);
}

#[test]
#[cfg(debug_assertions)]
fn x1_a_checkpoint_that_outlives_a_panic_does_not_keep_the_repair_out() {
    let mut story = Story::new(LEADER, SLOW_STEPS, "old");
    story.write(&[&["SET", "other", "1"]]);
    story.ask_for_checkpoint();
    crate::keyspace::failpoint::fail_next_entry(true);
    story.write(&[&["SET", "k", "new"]]);
    assert!(story.replica().log().health().has_lost_state());
    story.run_all();
    assert_eq!(story.stored().1, 2, "the checkpoint has the state before the panic");
    story.trio.ticks(120);
    story.trio.carry_states(FOLLOWER);
    assert!(story.replica().log().health().is_readable() && story.replica().poison_report().is_none());
}

#[test]
fn damaged_replicas_elect_a_leader_although_they_still_wait_for_a_snapshot() {
    let Story { mut trio, .. } = Story::new(FOLLOWER, SLOW_STEPS, "old");
    let survivors = [1, 2];
    let now = trio.now();
    for node in survivors {
        trio.engines[node].replica_mut(SHARD).unwrap().log.note_damage(now);
    }
    trio.write(LEADER, "new");
    trio.exchange();
    // They request snapshots, which never arrive.
    trio.ticks(8);
    for node in survivors {
        assert!(!trio.replica(node).log().backlog().is_empty());
        assert!(trio.replica(node).group().has_requested(trio.replica(node).group().committed()));
        trio.separate(LEADER, node);
    }

    trio.ticks(10_000 / TICK.as_millis() as usize);
    let [leader] = trio.leaders()[..] else { panic!("no survivor leads") };
    let read = trio.read(leader, ReadLevel::Strong);
    trio.ticks(4);
    assert_eq!(trio.reply(read), Some("$3\r\nnew\r\n"));
}
