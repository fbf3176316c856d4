//! Faults at each step of a handoff. At every point of `failpoints`, a run crashes the source's leader, the target's
//! leader, both, or the proxies, or partitions the two leaders. Each fault is injected both before and after the step's
//! output leaves the process. That makes eight faults, of which `cargo test` injects two at each point, in rotation.
//!
//! A combination counts only if the run reached its failpoint. The usual checks (`judge`) then apply.

use std::collections::BTreeMap;

use pontoon::node::migration::failpoints::{self, Point};
use pontoon::topology::ShardId;

use crate::clients::Clients;
use crate::faults::Fault;
use crate::random::Random;
use crate::setting::{Limits, Setting};
use crate::streams::Host;
use crate::test_size::sampled_or;
use crate::world::{Block, Due, World};
use crate::{judge, step};

/// When slots begin to move, and how long their point may take to come.
const EDIT_US: u64 = 1_500_000;
const REACHED_WITHIN_US: u64 = 4_000_000;
/// How long the run continues after the fault.
const AFTERMATH_US: u64 = 2_500_000;
/// Seeds that are tried until a point is reached.
const TRIES: u64 = 100;

const SOURCE: ShardId = ShardId(1);
const TARGET: ShardId = ShardId(2);

/// The fault to inject.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Blow {
    SourceLeader,
    TargetLeader,
    Both,
    Proxies,
    Cut,
    Disks(super::lost_shard::Loss),
}

const BLOWS: [Blow; 5] = [Blow::SourceLeader, Blow::TargetLeader, Blow::Both, Blow::Proxies, Blow::Cut];

/// What makes slots move.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Story {
    /// All slots of the first shard are to be at the second.
    Move,
    /// Like `Move`, but the edit is reverted during the copy.
    Back,
    /// Like `Back`, but the target does not learn of it.
    BackUnheard,
    /// While they are copied their target is removed.
    TargetRemoved,
    /// The target is removed after the slots are frozen, before it learns of the freeze.
    TargetRemovedUnheard,
    /// The first shard is removed.
    SourceRemoved,
}

pub const POINTS: [(Point, Story); 22] = [
    (Point::ExportStartLogged, Story::Move),
    (Point::StartSent, Story::Move),
    (Point::ImportStartLogged, Story::Move),
    (Point::PieceSent, Story::Move),
    (Point::PieceLogged, Story::Move),
    (Point::RoundLogged, Story::Move),
    (Point::FreezeProposed, Story::Move),
    (Point::FreezeLogged, Story::Move),
    (Point::FinishSent, Story::Move),
    (Point::FinishProposed, Story::Move),
    (Point::FinishLogged, Story::Move),
    (Point::TakenHeard, Story::Move),
    (Point::GoneProposed, Story::Move),
    (Point::GoneLogged, Story::Move),
    (Point::UndoProposed, Story::BackUnheard),
    (Point::UndoLogged, Story::BackUnheard),
    (Point::RefuseSent, Story::BackUnheard),
    (Point::RefuseLogged, Story::Back),
    (Point::ClosingLogged, Story::TargetRemoved),
    (Point::RefusedHeard, Story::TargetRemovedUnheard),
    (Point::UndoRefusedLogged, Story::TargetRemovedUnheard),
    (Point::RetireReported, Story::SourceRemoved),
];

/// The failpoint that a run waits for.
pub struct Trap {
    point: Point,
    blow: Blow,
    /// Whether the fault comes after the step's output has left the process.
    late: bool,
    /// The failpoints reached, each with the last node to reach it.
    reached: BTreeMap<Point, usize>,
    /// Whether it was reached in the current turn.
    sprung: bool,
    armed: bool,
    struck_us: Option<u64>,
}

impl Trap {
    pub fn armed(point: Point, blow: Blow, late: bool) -> Self {
        failpoints::take();
        Self { point, blow, late, reached: BTreeMap::new(), sprung: false, armed: true, struck_us: None }
    }

    pub const fn has_struck(&self) -> bool {
        self.struck_us.is_some()
    }

    pub const fn is_sprung(&self) -> bool {
        self.sprung
    }
}

impl World {
    /// Handles the failpoints of a node's turn. `left` is whether its output has been sent.
    pub fn pass_points(&mut self, node: usize, left: bool) {
        let Some(trap) = self.trap.as_mut() else { return };
        for point in failpoints::take() {
            trap.reached.insert(point, node);
            trap.sprung |= trap.armed && trap.struck_us.is_none() && point == trap.point;
        }
        if trap.sprung && trap.late == left {
            trap.sprung = false;
            trap.struck_us = Some(self.now_us);
            let blow = trap.blow;
            self.strike_at(node, blow);
        }
    }

    fn strike_at(&mut self, node: usize, blow: Blow) {
        // The node that reached the failpoint leads one of the two shards, but may have lost leadership by the time the
        // other is looked up.
        let (source, target) = (self.leader(SOURCE).unwrap_or(node), self.leader(TARGET).unwrap_or(node));
        self.tell(|| format!("struck at node {node}: {blow:?}, source's leader {source}, target's {target}"));
        match blow {
            Blow::SourceLeader => self.crash(source),
            Blow::TargetLeader => self.crash(target),
            Blow::Both => [source, target].into_iter().for_each(|node| self.crash(node)),
            Blow::Disks(loss) => loss.strike(self),
            Blow::Proxies => {
                for proxy in 0..self.proxies.len() {
                    self.end_proxy(proxy);
                    let back = self.random.within(10_000, 1_000_000);
                    self.schedule(back, Due::Undo(Fault::ProxyDown { proxy }));
                }
            }
            Blow::Cut => {
                // If one node leads both shards, partition it from a follower.
                let other = if source == target { (source + 1) % self.members.len() } else { target };
                self.cut_apart(source, other);
            }
        }
    }

    fn crash(&mut self, node: usize) {
        if self.members[node].running.is_some() {
            let power = self.random.per_mille(500);
            self.end(node, power);
            // Often no other leader has been elected by then.
            let back = self.random.within(50_000, 1_500_000);
            self.schedule(back, Due::Undo(Fault::Down { node }));
        }
    }

    fn cut_leaders_apart(&mut self) {
        if let (Some(source), Some(target)) = (self.leader(SOURCE), self.leader(TARGET)) {
            self.cut_apart(source, target);
        }
    }

    fn cut_apart(&mut self, one: usize, other: usize) {
        let block = if self.random.per_mille(500) { Block::Lose } else { Block::Hold };
        self.part(Host::Node(one), Host::Node(other), block);
        self.part(Host::Node(other), Host::Node(one), block);
        self.partitions += 1;
        let long = self.random.within(300_000, 2_000_000);
        self.schedule(long, Due::Undo(Fault::Parted { number: self.partitions }));
    }
}

/// One run. Returns whether its point was reached.
fn run(seed: u64, point: Point, story: Story, blow: Blow, late: bool) -> bool {
    let mut random = Random::new(seed);
    let mut setting = Setting::of_two_shards(3 + (seed % 3) as usize);
    setting.limits = Limits { leases_per_mille: random.within(0, 1) * 1000, ..setting.limits };
    let mut world = World::new(random, &setting);
    world.trap = Some(Trap { armed: false, ..Trap::armed(point, blow, late) });
    (0..setting.nodes).for_each(|node| world.start(node));
    (0..setting.proxies).for_each(|proxy| world.start_proxy(proxy));
    let mut clients = Clients::new(&mut world, setting.clients, setting.think_max_us);
    while world.now_us < EDIT_US {
        step(&mut world, &mut clients, None);
    }
    trap(&mut world).armed = true;
    trap(&mut world).reached.clear();
    tell(&mut world, &mut clients, story);
    let over = world.now_us + REACHED_WITHIN_US;
    while trap(&mut world).struck_us.is_none() && world.now_us < over {
        step(&mut world, &mut clients, None);
    }
    let Some(struck_us) = trap(&mut world).struck_us else { return false };
    while world.now_us < struck_us + AFTERMATH_US {
        step(&mut world, &mut clients, None);
    }
    judge(&mut world, &mut clients);
    true
}

fn trap(world: &mut World) -> &mut Trap {
    world.trap.as_mut().expect("set for the whole run")
}

/// Plays the scenario. Its failpoint may be reached before it ends.
pub fn tell(world: &mut World, clients: &mut Clients, story: Story) {
    match story {
        Story::Move | Story::Back | Story::BackUnheard | Story::TargetRemoved | Story::TargetRemovedUnheard => {
            world.propose(|draft| draft.weigh(&[0, 1]));
        }
        Story::SourceRemoved => world.propose(|draft| draft.remove("s0")),
    }
    match story {
        Story::Move | Story::SourceRemoved => {}
        Story::Back => {
            await_point(world, clients, Point::PieceSent);
            world.propose(|draft| draft.weigh(&[1, 0]));
        }
        Story::BackUnheard => {
            await_point(world, clients, Point::PieceSent);
            world.cut_leaders_apart();
            world.propose(|draft| draft.weigh(&[1, 0]));
        }
        Story::TargetRemoved => {
            await_point(world, clients, Point::PieceSent);
            world.propose(|draft| draft.remove("s1"));
        }
        Story::TargetRemovedUnheard => {
            await_point(world, clients, Point::FreezeProposed);
            world.cut_leaders_apart();
            world.propose(|draft| draft.remove("s1"));
        }
    }
}

fn await_point(world: &mut World, clients: &mut Clients, point: Point) {
    let over = world.now_us + REACHED_WITHIN_US;
    while !trap(world).reached.contains_key(&point) && trap(world).struck_us.is_none() && world.now_us < over {
        step(world, clients, None);
    }
}

/// The faults, each with the number of its blow, and whether it comes after the step's output was sent.
fn faults() -> impl Iterator<Item = (u64, Blow, bool)> {
    (0..).zip(BLOWS).flat_map(|(number, blow)| {
        // Whether the output was sent matters only if the fault kills a leader.
        let both_leaders_live = matches!(blow, Blow::Proxies | Blow::Cut);
        [false, true].into_iter().skip(usize::from(both_leaders_live)).map(move |late| (number, blow, late))
    })
}

/// Injects one in `stride` faults at one failpoint. Returns how many runs they needed to reach it.
fn at_point(point: Point, story: Story, stride: usize) -> u64 {
    let mut seeds = 0;
    for (number, blow, late) in faults().skip(point as usize % stride).step_by(stride) {
        let first = 1_000 * (point as u64 + 1) + 100 * number + 50 * u64::from(late);
        let mut tries = first..first + TRIES;
        let told = |seed| eprintln!("{point:?}, {blow:?}, late {late}, seed {seed}");
        let reached = tries.find(|seed| {
            seeds += 1;
            let result = std::panic::catch_unwind(|| run(*seed, point, story, blow, late));
            result.unwrap_or_else(|broken| {
                told(*seed);
                std::panic::resume_unwind(broken)
            })
        });
        assert!(reached.is_some(), "{point:?} is never reached, to be struck by {blow:?}");
    }
    assert!(seeds > 0, "{point:?} has got no fault");
    seeds
}

/// `PONTOON_POINT=FreezeLogged`: that one alone, with all faults.
#[test]
#[cfg_attr(not(debug_assertions), ignore = "only debug builds have failpoints")]
fn handoff_survives_every_blow_at_every_point() {
    let only = std::env::var("PONTOON_POINT").ok();
    let points: Vec<_> = POINTS
        .into_iter()
        .filter(|(point, _)| only.as_ref().is_none_or(|only| *only == format!("{point:?}")))
        .collect();
    assert!(!points.is_empty(), "no such point");
    let stride = if only.is_some() { 1 } else { sampled_or(4, 1) };
    let next = std::sync::atomic::AtomicUsize::new(0);
    let work = || {
        failpoints::arm();
        while let Some((point, story)) = points.get(next.fetch_add(1, std::sync::atomic::Ordering::Relaxed)) {
            let seeds = at_point(*point, *story, stride);
            println!("{point:?}: reached in {seeds} runs");
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
}
