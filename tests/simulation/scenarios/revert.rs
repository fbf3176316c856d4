//! All disks are reverted to snapshots that were taken at once or seconds apart, while the proxies stay up.
//!
//! Writes from before the first snapshot and from after the revert must stay. Every replica ends sealed or equal to its leader, and
//! every proxy exits once. The other runs check that neither happens without a revert.

use pontoon::storage::simulated::SimulatedDisk;
use pontoon::topology::Level;

use super::story::Story;
use crate::checkers::history::Reply;
use crate::invariants::{self, Invariants};
use crate::random::Random;
use crate::replies::{self, Answer};
use crate::setting::Setting;
use crate::test_size::sampled_or;
use crate::tiering::stores::Stores;
use crate::world::World;
use crate::{faults, step, workload};

const NODES: usize = 3;
const REPLY_WAIT_US: u64 = 300_000;

struct Run {
    story: Story,
    sent: usize,
    /// The keys that must exist. Each has its name as its value.
    acknowledged: Vec<String>,
}

impl Run {
    fn start(seed: u64) -> Self {
        let mut world = World::new(Random::new(seed), &Setting::of_two_shards_at(NODES, Level::NEWEST));
        if seed % 4 == 3 {
            world.members.iter_mut().for_each(|member| member.memory_bytes = 1);
            world.set_disk();
        }
        Self { story: Story::start(world), sent: 0, acknowledged: Vec::new() }
    }

    /// Sends a request over a new connection. Returns `None` after an error or a timeout.
    fn ask(&mut self, line: &str) -> Option<Reply> {
        let story = &mut self.story;
        let stream = story.connect();
        story.send(stream, "CLIENT READS strong");
        story.send(stream, line);
        let second_reply = |story: &Story| {
            let input = story.clients.scripted.get(&stream)?;
            replies::parse(&input[replies::parse(input)?.1..])
        };
        let until_us = story.world.now_us + REPLY_WAIT_US;
        while second_reply(story).is_none() && story.world.now_us < until_us {
            step(&mut story.world, &mut story.clients, None);
        }
        story.world.close_end(stream, 0);
        match second_reply(story)?.0 {
            Answer::Value(reply) => Some(reply),
            Answer::Error(_) => None,
        }
    }

    /// Returns whether the read was answered.
    fn check(&mut self, key: &str) -> bool {
        self.ask(&format!("GET {key}"))
            .inspect(|value| assert_eq!(*value, Reply::text(key), "a write is lost"))
            .is_some()
    }

    /// Writes to all slots in turn, and reads the latest write, for a random time within these bounds.
    fn work(&mut self, low_us: u64, high_us: u64) {
        let until_us = self.story.world.now_us + self.story.world.random.within(low_us, high_us);
        let tags = Vec::from_iter(workload::tags());
        while self.story.world.now_us < until_us {
            self.sent += 1;
            let key = format!("{{{}}}{}", tags[self.sent % tags.len()].1, self.sent);
            if self.ask(&format!("SET {key} {key}")).is_some() {
                self.acknowledged.push(key);
            }
            if let Some(key) = self.acknowledged.last().cloned() {
                self.check(&key);
            }
        }
    }

    fn shuffled_nodes(&mut self) -> Vec<usize> {
        let mut nodes = Vec::from_iter(0..NODES);
        nodes.sort_by_cached_key(|_| self.story.world.random.next());
        nodes
    }

    fn take_snapshots(&mut self) -> Vec<(usize, SimulatedDisk, Stores)> {
        let are_apart = self.story.world.random.per_mille(800);
        let mut snapshots = Vec::new();
        for node in self.shuffled_nodes() {
            let world = &mut self.story.world;
            let disk = world.members[node].disk.fork();
            disk.crash();
            let stores = world.members[node].stores.fork(disk.disk(), world.random.next());
            snapshots.push((node, disk, stores));
            if are_apart {
                (0..world.random.below(3)).for_each(|_| faults::transfer(world));
                self.work(0, 2_000_000);
            }
        }
        snapshots
    }

    fn revert(&mut self, snapshots: Vec<(usize, SimulatedDisk, Stores)>) {
        let world = &mut self.story.world;
        for (node, disk, stores) in snapshots {
            world.end(node, true);
            world.members[node].disk = disk;
            world.members[node].stores = stores;
        }
        world.was_reverted = true;
        world.invariants = Invariants::default();
        for node in self.shuffled_nodes() {
            self.story.world.start(node);
            self.work(0, 4_000_000);
        }
    }
}

/// Whether all nodes are up, and each replica is sealed or has its leader's state.
fn have_converged(world: &World) -> bool {
    world.shards().into_iter().all(|shard| {
        let replica = |node: usize| world.members[node].running.as_ref()?.replica(shard);
        let Some(leader) = world.leader(shard).and_then(replica) else { return false };
        world.homes(shard).into_iter().all(|node| {
            replica(node).is_some_and(|it| {
                it.log().quarantine().has_other_history()
                    || it.applied() == leader.applied()
                        && invariants::whole(it.machine()) == invariants::whole(leader.machine())
            })
        })
    })
}

#[test]
fn a_reverted_cluster_keeps_one_history_and_every_later_write() {
    let mut sealed = 0;
    for seed in 0..sampled_or(20, 300) {
        println!("seed {seed}");
        let mut run = Run::start(seed);
        run.work(200_000, 500_000);
        let in_all_snapshots = run.acknowledged.len();
        let snapshots = run.take_snapshots();
        run.work(1_500_000, 2_000_000);
        run.acknowledged.truncate(in_all_snapshots);
        run.revert(snapshots);
        run.story.until("the proxies exit", |it| it.world.proxies.iter().all(|proxy| proxy.life > 0));
        for _ in 0..3 {
            faults::transfer(&mut run.story.world);
            run.work(300_000, 600_000);
        }
        run.story.until("the replicas converge", |it| have_converged(&it.world));
        for key in run.acknowledged.clone() {
            assert!((0..30).any(|_| run.check(&key)), "{key} cannot be read");
        }
        assert!(run.story.world.proxies.iter().all(|proxy| proxy.life == 1), "a proxy has exited again");
        sealed += run.story.world.faults.get("sealed replicas").unwrap_or(&0);
    }
    assert!(sealed > 0, "no seed had two histories");
}
