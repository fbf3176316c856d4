//! A shard loses two of its three disks at each step of a move or a transaction, and is recovered in place.
//!
//! The recovery may refuse. Otherwise nothing is lost but what it has announced, and nothing at all if the leader's disk survives.

use std::collections::BTreeMap;

use pontoon::keyspace::Keyspace;
use pontoon::node::migration::failpoints;
use pontoon::node::replica::Replica;
use pontoon::node::shell::data_dir::BirthWriter;
use pontoon::protocol::internal::txn::{TxnBody, TxnMessage};
use pontoon::protocol::wire::Wire;
use pontoon::tools::backup::Skips;
use pontoon::tools::backup::recovery::{Decision, Salvage, Salvaged, check_moves};
use pontoon::tools::workspace::{WorkError, WorkOptions, Workspace};
use pontoon::topology::catalog::recovery::RecoveryRun;
use pontoon::topology::{CatalogCommand, CatalogOutcome, Epoch, LogIndex, LogTime, ReplicaId, ShardId, Slot};

use super::handoff::{self, Blow, POINTS, Trap};
use super::story::Story;
use crate::edits::used_slots;
use crate::member::Member;
use crate::random::Random;
use crate::replies::{self, Answer};
use crate::setting::Setting;
use crate::streams::StreamId;
use crate::test_size::sampled_or;
use crate::world::World;
use crate::{step, workload};

const SHARDS: [ShardId; 2] = [ShardId(1), ShardId(2)];
/// The recovery begins so long after the loss, while proxies still retry.
const OUTAGE_US: u64 = 1_500_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Loss {
    shard: ShardId,
    spares_leader: bool,
}

impl Loss {
    fn all() -> impl Iterator<Item = Self> {
        SHARDS.into_iter().flat_map(|shard| [true, false].map(|spares_leader| Self { shard, spares_leader }))
    }

    pub fn strike(self, world: &mut World) {
        let mut nodes = world.homes(self.shard);
        // The survivor comes first: the leader, or else the follower with the shortest log.
        nodes.sort_by_key(|node| {
            replica(world, *node, self.shard).map(|it| (it.group().leads(), it.group().last_index()))
        });
        if self.spares_leader {
            nodes.reverse();
        }
        for node in nodes.into_iter().skip(1) {
            world.end(node, true);
            world.members[node] = Member { life: world.members[node].life, ..Member::new(node, world.random.next()) };
        }
    }
}

fn replica(world: &World, node: usize, shard: ShardId) -> Option<&Replica> {
    world.members[node].running.as_ref()?.replica(shard)
}

fn wall(world: &World) -> LogTime {
    world.members[0].clock.wall(world.now_us)
}

/// A client that increments its keys together, in one transaction after another.
struct Counter {
    stream: StreamId,
    keys: Vec<String>,
    sent: usize,
    replies_due: usize,
    acknowledged_ms: Vec<u64>,
}

struct Run {
    story: Story,
    counters: Vec<Counter>,
}

impl Run {
    /// Each client has a key in each of its shards, and the first shard coordinates.
    fn start(seed: u64, clients: &[&[ShardId]]) -> Self {
        let mut story = Story::start(World::new(Random::new(seed), &Setting::of_separate_shards()));
        let catalog = story.world.catalog.clone();
        let counter = |(number, shards): (usize, &&[ShardId])| {
            let key = |shard: &ShardId| {
                let tags = workload::tags().filter(|(_, tag)| catalog.owner(Slot::of_key(tag.as_bytes())).id == *shard);
                let tags = Vec::from_iter(tags);
                format!("{{{}}}{number}", tags[number % tags.len()].1)
            };
            let keys = shards.iter().map(key).collect();
            Counter { stream: story.connect(), keys, sent: 0, replies_due: 0, acknowledged_ms: Vec::new() }
        };
        Self { counters: clients.iter().enumerate().map(counter).collect(), story }
    }

    /// Runs for `span_us`, or until `is_over`, which it returns. No client sends more than `sent_max` transactions in all.
    fn work(&mut self, sent_max: usize, span_us: u64, mut is_over: impl FnMut(&World) -> bool) -> bool {
        let Self { story, counters } = self;
        let until_us = story.world.now_us + span_us;
        while story.world.now_us < until_us {
            if is_over(&story.world) {
                return true;
            }
            step(&mut story.world, &mut story.clients, None);
            for counter in &mut *counters {
                let input = story.clients.scripted.get_mut(&counter.stream).expect("it is connected");
                while let Some((answer, length)) = replies::parse(input) {
                    input.drain(..length);
                    counter.replies_due -= 1;
                    if counter.replies_due == 0 && matches!(answer, Answer::Value(_)) {
                        counter.acknowledged_ms.push(wall(&story.world).get());
                    }
                }
                if counter.replies_due == 0 && counter.sent < sent_max {
                    story.send(counter.stream, "MULTI");
                    counter.keys.iter().for_each(|key| story.send(counter.stream, &format!("INCR {key}")));
                    story.send(counter.stream, "EXEC");
                    counter.sent += 1;
                    counter.replies_due = counter.keys.len() + 2;
                }
            }
        }
        false
    }

    /// Returns what kind of recovery it was.
    fn recover_and_check(mut self, loss: Loss) -> &'static str {
        self.work(0, OUTAGE_US, |_| false);
        if self.story.world.catalog.shard(loss.shard).is_none() {
            return "retired";
        }
        let Some(salvaged) = salvage(&self.story.world, loss.shard) else { return "refused" };
        salvaged.decisions.iter().for_each(|decision| deliver(&mut self.story, decision));
        replace(&mut self.story.world, loss.shard, &salvaged);
        self.work(0, self.story.world.deadline_us, |_| false);
        self.story.until("the moves end", |it| it.world.unsettled().is_empty());
        let complete_ms = salvaged.shards[&loss.shard].complete_ms.expect("there is a survivor");
        let reader = self.story.connect();
        for Counter { keys, sent, acknowledged_ms, .. } in &self.counters {
            let is_hit = |key: &String| salvaged.slots.iter().any(|it| it.slot == Slot::of_key(key.as_bytes()));
            let may_lose = !loss.spares_leader && keys.iter().any(is_hit);
            let promised = acknowledged_ms.iter().filter(|at_ms| !may_lose || **at_ms < complete_ms).count();
            let read = |key| self.story.ask(reader, &format!("INCRBY {key} 0")).number().expect("a counter") as usize;
            let values = Vec::from_iter(keys.iter().map(read));
            let is_right = |value| (promised..=*sent).contains(value) && (may_lose || *value == values[0]);
            assert!(values.iter().all(is_right), "{keys:?} are {values:?}; promised {promised}, sent {sent}");
        }
        self.story.end();
        match (salvaged.decisions.len(), salvaged.aborted.len()) {
            (1.., _) => "finished a transaction",
            (_, 1..) => "aborted a transaction",
            _ => "plain",
        }
    }
}

/// Reads the cluster as the command does. Returns `None` where that refuses, or needs `--empty`.
fn salvage(world: &World, lost: ShardId) -> Option<Salvaged> {
    let mut salvage = Salvage::default();
    for shard in world.shards().into_iter().filter(|shard| *shard != lost) {
        let leader = replica(world, world.leader(shard).expect("it is healthy"), shard).unwrap();
        let summary = leader.keyspace().unwrap().summary(&[lost]);
        check_moves(&world.catalog, &[lost], shard, &summary).ok()?;
        salvage.add_summary(shard, &summary);
    }
    let survivor = world.homes(lost).into_iter().find_map(|node| replica(world, node, lost)).unwrap();
    let mut workspace = Workspace::new(&WorkOptions { parent: std::env::temp_dir(), memory_bytes: u64::MAX });
    let pieces = survivor.keyspace().unwrap().freeze().pieces(1 << 20).map(Ok::<_, WorkError>);
    let entry = |index| Some(survivor.group().logged_entry(LogIndex(index))?.data.to_vec());
    let tail = Vec::from_iter((survivor.applied().0 + 1..).map_while(entry));
    let state = (workspace.load(pieces).unwrap().unwrap(), survivor.applied());
    let skips = &mut Skips::default();
    salvage.add_survivor(lost, state, &tail, &mut workspace, skips).unwrap();
    let (mut salvaged, used) =
        (salvage.finish(&world.catalog, &[lost], wall(world).get(), skips).unwrap(), used_slots());
    salvaged.slots.retain(|it| used.contains(&it.slot));
    salvaged.slots.iter().all(|it| it.epoch() > Epoch(0)).then_some(salvaged)
}

fn deliver(story: &mut Story, decision: &Decision) {
    let Decision { participant: to, coordinator: from, lock, ref work } = *decision;
    let message = TxnMessage { to, from, replica: ReplicaId(0), body: TxnBody::Finish { lock, work } }.encoded();
    let node = story.world.leader(to).unwrap();
    story
        .world
        .running(node)
        .engines()
        .post(to, move |it| it.engine.peer_cross_shard(&message, it.now, it.wall, it.answers));
    story.until("the decision is applied", |it| {
        let ledger = replica(&it.world, node, to).unwrap().keyspace().unwrap().ledger();
        !ledger.locks().contains_key(&lock) && !ledger.rounds().parts().contains_key(&lock)
    });
}

fn replace(world: &mut World, lost: ShardId, salvaged: &Salvaged) {
    let (run, shard) = (RecoveryRun(1), world.catalog.next_shard);
    let (steps, after) = world.catalog.plan_recovery(run, &[lost]);
    for step in steps {
        assert!(matches!(world.decide(&CatalogCommand::Recover { step }), CatalogOutcome::Accepted { .. }));
    }
    let slots = salvaged.slots.iter().map(|it| (it.clone(), after.range_of(it.slot).epoch)).collect();
    let state = Keyspace::of_lost_slots(after.seed, after.level, slots, wall(world));
    for node in world.homes(shard) {
        let member = &mut world.members[node];
        let is_new = member.running.is_none();
        if is_new {
            member.start(&world.catalog, world.limits, &mut world.random).unwrap();
        }
        let births = member.running.as_ref().unwrap().home.births(run.tag());
        let mut writer = BirthWriter::new(&births, shard, false).unwrap();
        state.freeze().pieces(1 << 20).for_each(|piece| writer.push(&piece).unwrap());
        writer.finish().unwrap();
        if is_new {
            member.end();
            member.disk.crash();
            world.start(node);
        }
    }
}

/// Returns the kinds of recovery that there were.
fn lose_a_shard_at_every_step(order_limit: &str) -> Vec<&'static str> {
    let mut outcomes = BTreeMap::<_, u32>::new();
    let stride = sampled_or(2, 1);
    for (number, loss) in Loss::all().enumerate() {
        // A step is an entry that one of the six replicas logs or applies. In a sample, the two losses of a shard take turns.
        for steps in (0..).skip(number % stride).step_by(stride) {
            let mut run = Run::start(1, &[&SHARDS]);
            run.story.ask(run.counters[0].stream, &format!("CLIENT ORDER {order_limit}"));
            run.work(1, 200_000, |_| false);
            let progress = |world: &World| -> u64 {
                let replicas = world.members.iter().flat_map(|it| &it.running).flat_map(|it| it.replicas());
                replicas.map(|it| it.group().last_index().0 + it.applied().0).sum()
            };
            let before = progress(&run.story.world);
            if !run.work(2, 200_000, |world| progress(world) >= before + steps) {
                break;
            }
            println!("{loss:?} after {steps} steps");
            loss.strike(&mut run.story.world);
            *outcomes.entry(run.recover_and_check(loss)).or_default() += 1;
        }
    }
    println!("{outcomes:?}");
    outcomes.into_keys().collect()
}

#[test]
fn a_shard_is_lost_at_every_step_of_a_transaction() {
    assert_eq!(lose_a_shard_at_every_step("4"), ["aborted a transaction", "finished a transaction", "plain"]);
}

#[test]
fn a_shard_is_lost_at_every_step_of_a_round() {
    let outcomes = lose_a_shard_at_every_step("all");
    assert!(outcomes.contains(&"aborted a transaction") && outcomes.contains(&"plain"), "{outcomes:?}");
}

#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds have failpoints")]
fn a_shard_is_lost_at_every_point_of_a_move() {
    failpoints::arm();
    let ([a, b], mut outcomes) = (SHARDS, BTreeMap::<_, u32>::new());
    // A sample has one of the four losses at each point, in rotation.
    let stride = sampled_or(4, 1);
    for (point, edit) in POINTS {
        for (number, loss) in (0..).zip(Loss::all()).skip(point as usize % stride).step_by(stride) {
            let attempt = |seed: u64| {
                println!("{loss:?} at {point:?}, seed {seed}");
                let mut run = Run::start(seed, &[&[a], &[b], &[a, b], &[b, a], &[a]]);
                run.work(usize::MAX, 100_000, |_| false);
                run.story.world.trap =
                    Some(Trap::armed(point, Blow::Disks(loss), run.story.world.random.per_mille(500)));
                handoff::tell(&mut run.story.world, &mut run.story.clients, edit);
                let has_struck = |world: &World| world.trap.as_ref().is_some_and(Trap::has_struck);
                run.work(300, 4_000_000, has_struck).then(|| run.recover_and_check(loss))
            };
            let outcome = (1000 * point as u64 + 100 * number..).take(50).find_map(attempt);
            *outcomes.entry(outcome.unwrap_or_else(|| panic!("{point:?} is never reached"))).or_default() += 1;
        }
    }
    println!("{outcomes:?}");
    let runs: u32 = outcomes.values().sum();
    assert!((1..runs / 2).contains(&outcomes["refused"]), "most losses can be recovered in place");
}
