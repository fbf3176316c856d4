//! Lagging followers. Every run checks that no follower is sent a snapshot while the entries that it lacks fit in the
//! spool. Dedicated runs check that a catch-up finishes even when the writers are faster, and that it causes no write
//! to fail.

use std::collections::BTreeMap;
use std::path::Path;

use pontoon::consensus::{LagStage, SpoolTask};
use pontoon::node::replica::Replica;
use pontoon::node::spool::SpoolJob;
use pontoon::node::workers::Dialect;
use pontoon::protocol::internal::frame::{ReadLevel, RequestHead};
use pontoon::protocol::internal::request_kind::{RequestKind, WriteKind};
use pontoon::topology::{Epoch, Level, LogIndex, ReplicaId, Selection, ShardId, Slot, Term};

use crate::checkers::history::Outcome;
use crate::clients::Clients;
use crate::random::Random;
use crate::setting::{Limits, Setting};
use crate::workload::{command, tags};
use crate::world::World;
use crate::{judge, step};

/// What an entry takes in a spool besides its data.
const ENTRY_OVERHEAD_BYTES: u64 = 16;

/// Checks the spool rule against the sizes of committed entries, not against what the spools report.
#[derive(Default)]
pub struct SpoolRule {
    logs: BTreeMap<ShardId, Log>,
    /// By node and replica, for the life of the process.
    keepers: BTreeMap<(usize, ReplicaId), Keeper>,
}

#[derive(Default)]
struct Log {
    sizes: BTreeMap<u64, u64>,
    largest: u64,
    applied: u64,
    term: Term,
    followers: BTreeMap<ReplicaId, Follower>,
}

struct Keeper {
    seen: u64,
    /// It cannot have entries up to here: it started, installed a snapshot or lost its spool later.
    origin: u64,
    failures: u64,
    was_at_first_level: bool,
}

#[derive(Default)]
struct Follower {
    /// The last committed entry that it acknowledged to any leader.
    has: u64,
    /// A leader legitimately discarded the entries up to here, and may have told its followers.
    given_up: u64,
}

impl Log {
    /// Whether all entries after this one surely fit, although the first block also holds earlier ones.
    fn fits_after(&self, index: u64, limits: Limits) -> bool {
        let mut room = limits.spool_bytes.checked_sub(self.largest + 2 * limits.window_bytes as u64);
        (index + 1..=self.applied).all(|index| {
            room = room.zip(self.sizes.get(&index)).and_then(|(room, size)| room.checked_sub(*size));
            room.is_some()
        })
    }
}

impl SpoolRule {
    pub fn started(&mut self, node: usize) {
        self.keepers.retain(|(of, _), _| *of != node);
    }

    pub fn installed(&mut self, node: usize, replica: ReplicaId, index: LogIndex) {
        self.keepers.entry((node, replica)).and_modify(|keeper| keeper.origin = keeper.origin.max(index.0));
    }

    /// Exempts a replica whose store is damaged, or whose state a panic has destroyed.
    pub fn may_get_snapshots(&mut self, shard: ShardId, replica: ReplicaId) {
        self.logs.entry(shard).or_default().followers.entry(replica).or_default().given_up = u64::MAX;
    }

    /// Looks at a replica after its turn.
    pub fn observe(&mut self, node: usize, now_us: u64, replica: &Replica, limits: Limits) {
        let (shard, group) = (replica.shard(), replica.group());
        if replica.log().quarantine().is_stopped() {
            self.may_get_snapshots(shard, replica.id());
        }
        let (log, applied, usage) = (self.logs.entry(shard).or_default(), group.applied().index.0, group.spool_usage());
        if replica.log().health().has_lost_state() && !replica.log().health().has_damaged_store() {
            // It has freed its state for a snapshot. If entries overtake that one, it needs another.
            let follower = log.followers.entry(replica.id()).or_default();
            follower.given_up = follower.given_up.max(group.last_index().0 + 1);
        }
        let first = Keeper { seen: applied, origin: applied, failures: 0, was_at_first_level: false };
        let keeper = self.keepers.entry((node, replica.id())).or_insert(first);
        for index in std::mem::replace(&mut keeper.seen, applied) + 1..=applied {
            let Some(entry) = group.committed_entry(LogIndex(index)) else { continue };
            // A change of members shows no data.
            let size = entry.data.len().max(40) as u64 + ENTRY_OVERHEAD_BYTES;
            log.sizes.insert(index, size);
            log.largest = log.largest.max(size);
        }
        log.applied = log.applied.max(applied);
        keeper.was_at_first_level |= replica.log().level() == Level::FIRST;
        let has_failed = std::mem::replace(&mut keeper.failures, usage.failures) < usage.failures;
        if has_failed || keeper.was_at_first_level && usage.limit_bytes == 0 {
            keeper.origin = applied;
        }
        let matched = group.matched();
        if matched.is_empty() {
            return;
        }
        log.term = log.term.max(group.term());
        // Nothing is kept for a replica that was removed, although an edit may bring it back.
        for (_, removed) in log.followers.iter_mut().filter(|(id, _)| matched.iter().all(|(it, ..)| it != *id)) {
            removed.given_up = removed.given_up.max(applied);
        }
        for (id, matched, _) in matched {
            let follower = log.followers.entry(id).or_default();
            follower.has = follower.has.max(matched.min(group.committed()).0);
        }
        for lag in group.lags().filter(|lag| matches!(lag.stage, LagStage::NeedsSnapshot | LagStage::Snapshot)) {
            let mut follower = log.followers.remove(&lag.replica).unwrap_or_default();
            let is_owed = follower.has >= keeper.origin.max(follower.given_up).max(1) && group.term() == log.term;
            assert!(
                !(is_owed && log.fits_after(follower.has, limits)),
                "node {node} at {now_us} us: replica {} of shard {shard} has the log up to {} of {applied}, the rest fits the spool, \
                 and it gets a snapshot: {lag:?}, {usage:?}, the leader has kept it from {}",
                lag.replica,
                follower.has,
                keeper.origin,
            );
            let is_kept = lag.stage == LagStage::Snapshot && lag.position.0 >= keeper.origin;
            follower.given_up = follower.given_up.max(if is_kept { lag.position.0 } else { applied });
            log.followers.insert(lag.replica, follower);
        }
    }
}

impl World {
    /// Runs a spool's file I/O on the node's disk, which occasionally has a corrupt block. Returns any error.
    pub fn run_spool_job(&mut self, node: usize, job: SpoolJob) -> Option<String> {
        let member = &mut self.members[node];
        let running = member.running.as_mut()?;
        if matches!(job.task, SpoolTask::Read(_)) && self.random.per_mille(self.limits.spool_damage_per_mille) {
            let (disk, dir) = (member.disk.disk(), Path::new("/data/spool"));
            let prefix = format!("{}-{}-", job.shard, job.replica);
            let names = disk.list_dir(dir).ok().flatten().unwrap_or_default();
            for path in names.iter().filter(|name| name.starts_with(&prefix)).map(|name| dir.join(name)) {
                let length = disk.open(&path).ok().flatten().and_then(|file| file.len().ok()).unwrap_or(0);
                if length > 0 {
                    member.disk.flip(&path, self.random.within(0, length - 1), 1);
                }
            }
        }
        let done = job.run(&running.home.spools());
        let error = done.error.as_ref().map(ToString::to_string);
        running.engines().post(done.shard, |it| it.engine.spool_job_done(done));
        error
    }
}

/// A cluster without faults, its usual clients, and a bulk writer that keeps one shard busy.
struct Story {
    world: World,
    clients: Clients,
    shard: ShardId,
    /// The key of the bulk writer.
    key: String,
    value_bytes: usize,
}

impl Story {
    fn new(seed: u64, transfer_us: u64) -> Self {
        println!("seed {seed}");
        let mut setting = Setting::of_two_shards_at(3, Level::NEWEST);
        setting.limits = Limits {
            snapshot_entries: 2_000,
            window_bytes: 16_000,
            spool_bytes: 600_000,
            // The bulk writer would be slow if each of its entries took many syncs.
            short_piece_bytes: 16_000,
            transfer_us,
            ..setting.limits
        };
        let mut world = World::new(Random::new(seed), &setting);
        (0..setting.nodes).for_each(|node| world.start(node));
        (0..setting.proxies).for_each(|proxy| world.start_proxy(proxy));
        let clients = Clients::new(&mut world, 4, 30_000);
        let key = format!("{{{}}}bulk", tags().next().expect("a tag").1);
        let shard = world.catalog.owner(Slot::of_key(key.as_bytes())).id;
        let mut story = Self { world, clients, shard, key, value_bytes: 3_000 };
        story.until("both shards have leaders", 5, |story| story.world.now_us > 1_500_000);
        story
    }

    fn until(&mut self, what: &str, seconds: u64, is_so: impl Fn(&Self) -> bool) {
        let deadline_us = self.world.now_us + seconds * 1_000_000;
        while !is_so(self) {
            assert!(
                self.world.now_us < deadline_us,
                "not within {seconds} s: {what}: {:#?}",
                crate::standing(&self.world)
            );
            (0..20).for_each(|_| step(&mut self.world, &mut self.clients, None));
            self.write_bulk();
        }
    }

    /// Gives the leader the next large write, once it has answered all others.
    fn write_bulk(&mut self) {
        let (shard, slot) = (self.shard, Slot::of_key(self.key.as_bytes()));
        let Some(node) = self.world.leader(shard).filter(|node| self.replica(*node).waiting().0 == 0) else { return };
        let head = RequestHead {
            id: 0,
            shard,
            client: 0,
            generation: 0,
            selection: Selection::DEFAULT,
            resp3: false,
            level: ReadLevel::Session,
            slot: Some(slot),
            epoch: Epoch(1),
            remaining_ms: 3_000,
            floor: LogIndex(0),
            kind: RequestKind::Write(WriteKind::Command(None)),
        };
        let body = command(&["SET", &self.key, &"x".repeat(self.value_bytes)]);
        let (now, wall) = self.world.node_now(node);
        let running = self.world.running(node);
        let (engines, index) = (running.engines().clone(), running.engines().index_of(shard));
        let scope = running.worker_mut(index).scope(now, wall);
        // No task reads this connection's output.
        let ticket = scope.answers.ticket(&engines.open(Dialect::Proxy, Level::NEWEST), 0, shard);
        scope.engine.request(&head, &body, ticket, now, wall, scope.answers);
        engines.inbox(index).wake();
        self.world.run_tasks(node);
    }

    fn replica(&self, node: usize) -> &Replica {
        self.world.members[node].running.as_ref().and_then(|it| it.replica(self.shard)).expect("it runs")
    }

    fn leader(&self) -> Option<&Replica> {
        self.world.leader(self.shard).map(|node| self.replica(node))
    }

    fn leader_sees(&self, follower: ReplicaId, stage: LagStage) -> bool {
        let sees = |leader: &Replica| leader.group().lags().any(|lag| (lag.replica, lag.stage) == (follower, stage));
        self.leader().is_some_and(sees)
    }

    fn has_caught_up(&self, node: usize) -> bool {
        self.leader().is_some_and(|leader| self.replica(node).applied().0 + 20 > leader.applied().0)
    }

    /// Ends the process of a node that leads nothing.
    fn stop_follower(&mut self) -> (usize, ReplicaId) {
        let leads = |node: &usize| self.world.shards().iter().any(|shard| self.world.leader(*shard) == Some(*node));
        let node = (0..3).find(|node| !leads(node)).expect("two shards, three nodes");
        let id = self.replica(node).id();
        self.world.end(node, false);
        (node, id)
    }

    fn spool_files(&self) -> usize {
        let files = self.world.members.iter().map(|it| it.disk.disk().list_dir(Path::new("/data/spool")).unwrap());
        files.flatten().flatten().count()
    }
}

#[test]
fn a_follower_that_was_away_gets_its_entries_from_the_next_leader() {
    for seed in 0..2 {
        let mut story = Story::new(seed, 0);
        let (away, _) = story.stop_follower();
        story.until("the spool grows", 10, |it| it.leader().is_some_and(|it| it.group().spool_usage().bytes > 150_000));
        let first = story.world.leader(story.shard).expect("just seen");
        let next = 3 - first - away;
        story.world.transfer(story.shard, first, next);
        story.until("the other one leads", 5, |it| it.world.leader(it.shard) == Some(next));
        story.world.start(away);
        story.until("it catches up", 10, |it| it.has_caught_up(away));
        assert!(story.replica(next).group().spool_usage().read_bytes > 150_000);
        assert_eq!([first, next].map(|node| story.replica(node).counts().snapshots_sent), [0, 0]);
        story.until("all spools are removed", 10, |it| it.spool_files() == 0);
        judge(&mut story.world, &mut story.clients);
    }
}

#[test]
fn a_catch_up_ends_although_the_writers_would_fill_the_spool_during_the_transfer() {
    for seed in 0..2 {
        let mut story = Story { value_bytes: 4_000, ..Story::new(seed, 3_000_000) };
        let (away, id) = story.stop_follower();
        let began_us = story.world.now_us;
        story.until("the spool overflows", 10, |it| {
            assert!(it.leader().is_none_or(|it| !it.is_throttled()), "a dead member slows the writers");
            it.leader_sees(id, LagStage::NeedsSnapshot)
        });
        assert!(story.world.now_us - began_us < 2_000_000, "the writers are too slow for this test");
        story.until("nothing is spooled for it", 5, |it| {
            it.leader().is_some_and(|it| it.group().spool_usage().bytes == 0)
        });
        let earlier = story.clients.operations.len();
        story.world.start(away);
        story.until("it catches up", 10, |it| it.has_caught_up(away));
        let counts = story.leader().expect("just seen").counts();
        assert!(counts.snapshots_sent == 1 && counts.writes_slowed > 0, "{counts:?}");
        let failed = story.clients.operations[earlier..].iter().find(|operation| {
            matches!(operation.outcome, Some(Outcome::Unknown | Outcome::NotApplied)) && operation.action.is_write()
        });
        assert!(failed.is_none(), "{failed:?}");
        story.until("the writers are free", 3, |it| it.leader().is_some_and(|it| !it.is_throttled()));
        judge(&mut story.world, &mut story.clients);
    }
}

#[test]
fn entries_that_travel_in_pieces_arrive_although_their_links_break() {
    let mut story = Story::new(0, 0);
    for follower in [1, 2] {
        let usual_bytes = std::mem::replace(&mut story.value_bytes, 1_200_000);
        let leader = story.world.leader(story.shard).expect("nothing has failed");
        let is_long = |it: &Story| {
            let group = it.replica(leader).group();
            group.entries_after(group.applied().index).any(|entry| entry.data.len() > it.value_bytes)
        };
        story.until("a long entry is on its way", 5, is_long);
        story.world.reconnect(leader, (leader + follower) % 3);
        story.value_bytes = usual_bytes;
        let (written, until_us) = (story.replica(leader).group().last_index(), story.world.now_us + 500_000);
        story.until("all replicas apply it", 5, |it| {
            it.world.now_us > until_us && (0..3).all(|node| it.replica(node).applied() >= written)
        });
    }
    judge(&mut story.world, &mut story.clients);
}
