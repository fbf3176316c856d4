//! Fault injection: which faults occur, when, and for how long.

use std::collections::BTreeMap;

use pontoon::cluster::scheduler::leaders::Leaders;
use pontoon::keyspace::failpoint;
use pontoon::node::memory::process::MemoryReading;
use pontoon::topology::balance::{Placement, Weigh};

use super::clients::Clients;
use super::edits::Edit;
use super::node::scheduler::Task;
use super::random::Random;
use super::setting::Setting;
use super::streams::Host;
use super::world::{Block, Due, FAIR, Weather, World};

/// Something that was broken and will be repaired.
#[derive(Clone, Copy, Debug)]
pub enum Fault {
    /// A replica that has panicked may still be stopped.
    Poisoned {
        node: usize,
    },
    Down {
        node: usize,
    },
    Paused {
        node: usize,
    },
    Stalled {
        node: usize,
        task: Task,
    },
    SlowDisk {
        node: usize,
    },
    FullDisk {
        node: usize,
    },
    TightMemory {
        node: usize,
    },
    TightDisk,
    /// Its stores are slow, or short of something.
    BadStores {
        node: usize,
    },
    /// A node that loses power once its messages have arrived.
    Falls {
        node: usize,
    },
    ProxyDown {
        proxy: usize,
    },
    ProxyPaused {
        proxy: usize,
    },
    /// To be killed.
    ProxyHangs {
        proxy: usize,
    },
    /// A partition, to be healed unless a later one has replaced it.
    Parted {
        number: u64,
    },
    BadWeather,
    Deaf {
        node: usize,
    },
    /// An edit that is taken back.
    Regretted,
    LedTooLong,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Kind {
    PowerCut,
    Kill,
    PowerCutOfAll,
    VoterBetween,
    Pause,
    EngineStall,
    MainStall,
    ForkStall,
    Partition,
    Minority,
    SlowDisk,
    BadWeather,
    ClockStep,
    ClocksSet,
    ClockRate,
    TornWrite,
    FullDisk,
    FailedWrite,
    FailedSync,
    TightMemory,
    Outgrown,
    Panic,
    ProxyKill,
    ProxyPause,
    ProxyHangsAndDies,
    MachineDies,
    BrokenLink,
    LateBytes,
    ClientGone,
    Reconnect,
    Snapshot,
    Transfer,
    Spread,
    Members,
    Regretted,
    Weights,
    Shards,
    Level,
}

/// The error of log time after the clocks were set: their offset is known to within half a second, and log time slews
/// towards them at 1%.
const SET_CLOCKS_INEXACT_US: u64 = 1_500_000;
/// The maximum number of concurrent leadership transfers, as in the real balancer.
const GIVING_WAY_MAX: usize = 2;

/// Each kind of fault, with its name and its weight in a mixed run.
const KINDS: [(Kind, &str, usize); 38] = [
    (Kind::PowerCut, "power cut", 3),
    (Kind::Kill, "kill", 2),
    (Kind::PowerCutOfAll, "power cut of all", 1),
    (Kind::VoterBetween, "voter between candidates", 2),
    (Kind::Pause, "pause", 3),
    (Kind::EngineStall, "engine stall", 3),
    (Kind::MainStall, "main thread stall", 2),
    (Kind::ForkStall, "fork stall", 1),
    (Kind::Partition, "partition", 3),
    (Kind::Minority, "minority with clients", 9),
    (Kind::SlowDisk, "slow disk", 2),
    (Kind::BadWeather, "bad weather", 1),
    (Kind::ClockStep, "clock step", 2),
    (Kind::ClocksSet, "all clocks set", 0),
    (Kind::ClockRate, "clock rate", 1),
    (Kind::TornWrite, "torn write", 2),
    (Kind::FullDisk, "full disk", 1),
    (Kind::FailedWrite, "failed write", 1),
    (Kind::FailedSync, "failed sync", 1),
    (Kind::TightMemory, "tight memory", 1),
    (Kind::Outgrown, "shards outgrow their ceilings", 4),
    (Kind::Panic, "panic in apply", 2),
    (Kind::ProxyKill, "proxy kill", 2),
    (Kind::ProxyPause, "proxy pause", 2),
    (Kind::ProxyHangsAndDies, "proxy hangs and dies", 2),
    (Kind::MachineDies, "node and proxy die", 2),
    (Kind::BrokenLink, "broken link", 3),
    (Kind::LateBytes, "late bytes", 3),
    (Kind::ClientGone, "client gone", 2),
    (Kind::Reconnect, "reconnect of peers", 1),
    (Kind::Snapshot, "snapshot", 1),
    (Kind::Transfer, "leader transfer", 2),
    (Kind::Spread, "leaders spread", 2),
    (Kind::Members, "members edited", 3),
    (Kind::Regretted, "members edited and back", 3),
    (Kind::Weights, "weights edited", 4),
    (Kind::Shards, "shards edited", 3),
    (Kind::Level, "level raised", 2),
];

/// The faults that a run may inject. Some runs focus on one kind, and most mix all kinds.
#[derive(Clone, Debug)]
pub struct Plan {
    pause_min_us: u64,
    pause_max_us: u64,
    chances: Vec<usize>,
}

impl Plan {
    /// Sets all clocks repeatedly and kills no process, because a restarted process has only its wall clock to measure
    /// elapsed time.
    fn of_clocks(random: &mut Random) -> Vec<usize> {
        let chance = |(kind, _, chance)| match kind {
            Kind::ClocksSet => 6 + random.below(20),
            Kind::PowerCut | Kind::Kill | Kind::PowerCutOfAll | Kind::TornWrite | Kind::FullDisk => 0,
            Kind::MachineDies | Kind::Panic => 0,
            Kind::VoterBetween | Kind::FailedWrite | Kind::FailedSync | Kind::ClockStep | Kind::ClockRate => 0,
            _ => chance,
        };
        KINDS.into_iter().map(chance).collect()
    }

    pub fn of(random: &mut Random, setting: &Setting) -> Self {
        let mut chances: Vec<usize> = KINDS.iter().map(|(.., chance)| *chance).collect();
        if random.per_mille(400) {
            // Repeating one kind of fault finds bugs that a mixture hides.
            let only = random.below(chances.len());
            // Clocks are set only where no process ends.
            chances[only] = if KINDS[only].0 == Kind::ClocksSet { 0 } else { 60 };
        }
        if random.per_mille(500) {
            // While all clocks agree, it is known when a key expires.
            for (chance, (kind, ..)) in chances.iter_mut().zip(KINDS) {
                if matches!(kind, Kind::ClockStep | Kind::ClockRate) {
                    *chance = 0;
                }
            }
        }
        if setting.catalog.memory.config.policy.evicts() {
            chances[KINDS.iter().position(|(kind, ..)| *kind == Kind::TightMemory).expect("a kind")] = 30;
        }
        if setting.counts_elapsed {
            chances = Self::of_clocks(random);
        }
        let (pause_min_us, pause_max_us) = if random.per_mille(500) { (20_000, 300_000) } else { (100_000, 1_500_000) };
        Self { pause_min_us, pause_max_us, chances }
    }

    /// The same without the edits that move slots.
    pub fn without_resharding(mut self) -> Self {
        let edits =
            self.chances.iter_mut().zip(KINDS).filter(|(_, (kind, ..))| matches!(kind, Kind::Weights | Kind::Shards));
        edits.for_each(|(chance, _)| *chance = 0);
        self
    }
}

/// Injects a fault and schedules the next one.
pub fn strike(world: &mut World, clients: &mut Clients, plan: &Plan) {
    let next = world.random.within(plan.pause_min_us, plan.pause_max_us);
    world.schedule(next, Due::NextFault);
    let mut draw = world.random.below(plan.chances.iter().sum());
    let found = plan.chances.iter().position(|chance| {
        let hit = draw < *chance;
        draw = draw.saturating_sub(*chance);
        hit
    });
    let (kind, name, _) = KINDS[found.expect("the draw is below the sum")];
    world.count(name);
    let node = victim(world);
    world.tell(|| format!("fault: {name}, node {node}"));
    match kind {
        Kind::PowerCut => down(world, node, true),
        Kind::Kill => down(world, node, false),
        Kind::PowerCutOfAll => (0..world.members.len()).for_each(|node| down(world, node, true)),
        Kind::VoterBetween => world.stand_between(),
        Kind::Pause => pause(world, node),
        Kind::EngineStall => stall_engine(world, node),
        Kind::MainStall => stall(world, node, Task::Main),
        Kind::ForkStall => stall(world, node, Task::Forks),
        Kind::Partition => part(world, node),
        Kind::Minority => cut_off(world),
        Kind::SlowDisk => slow_disk(world, node),
        Kind::BadWeather => bad_weather(world),
        Kind::ClockStep => step_clock(world, node),
        Kind::ClocksSet => set_clocks(world),
        Kind::ClockRate => bend_clock(world, node),
        Kind::TornWrite | Kind::FullDisk | Kind::FailedWrite | Kind::FailedSync => spoil_disk(world, node, kind),
        Kind::TightMemory => tighten_memory(world, node),
        Kind::ProxyKill | Kind::MachineDies => {
            let proxy = world.random.below(world.proxies.len());
            kill_proxy(world, proxy);
            if kind == Kind::MachineDies {
                down(world, node, true);
            }
        }
        Kind::ProxyPause => pause_proxy(world, |proxy| Fault::ProxyPaused { proxy }),
        Kind::ProxyHangsAndDies => pause_proxy(world, |proxy| Fault::ProxyHangs { proxy }),
        Kind::BrokenLink | Kind::LateBytes => {
            let proxy = world.random.below(world.proxies.len());
            world.break_streams(Host::Proxy(proxy), Host::Node(node), kind == Kind::LateBytes);
        }
        Kind::ClientGone => {
            let client = world.random.below(clients.count());
            clients.leave(world, client);
        }
        Kind::Reconnect => {
            let other = world.random.below(world.members.len());
            if other != node {
                world.reconnect(node, other);
            }
        }
        Kind::Snapshot => {
            let shards = world.shards();
            let shard = shards[world.random.below(shards.len())];
            world.snapshot(node, shard);
        }
        Kind::Outgrown => world.shards().into_iter().for_each(|shard| world.lower_ceiling(shard)),
        Kind::Panic => failpoint::fail_next_entry(true),
        Kind::Transfer => transfer(world),
        Kind::Spread => spread(world),
        Kind::Members => world.edit(Edit::Members),
        Kind::Regretted => regret(world),
        Kind::Weights => world.edit(Edit::Weights),
        Kind::Shards => world.edit(Edit::Shards),
        Kind::Level => world.raise_level(),
    }
}

/// Repairs what one fault broke.
pub fn undo(world: &mut World, fault: Fault) {
    world.tell(|| format!("undone: {fault:?}"));
    match fault {
        Fault::Down { node } if world.members[node].running.is_none() => world.start(node),
        Fault::Down { .. } => {}
        Fault::Poisoned { node } if world.has_stopped_replica(node) => down(world, node, false),
        Fault::Poisoned { .. } => {}
        Fault::Falls { node } => world.lose_power_shortly(node),
        Fault::Paused { node } => world.resume(node),
        Fault::Stalled { node, task } => world.end_stall(node, task),
        Fault::SlowDisk { node } => world.members[node].sync_extra_us = 0,
        Fault::FullDisk { node } => world.members[node].disk.limit_bytes(None),
        Fault::TightMemory { node } => {
            let memory = world.members[node].running.as_ref().map(|running| running.supervisor.memory());
            memory.into_iter().for_each(|memory| memory.share_machine(0));
            memory.filter(|memory| !memory.has_disk()).into_iter().for_each(|memory| memory.limit(0));
        }
        Fault::TightDisk => world.widen_disk(),
        Fault::BadStores { node } => {
            world.members[node].stores.run_short(0);
            world.members[node].fetch_extra_us = 0;
        }
        Fault::ProxyDown { proxy } if world.proxies[proxy].running.is_none() => world.start_proxy(proxy),
        Fault::ProxyDown { .. } => {}
        Fault::ProxyPaused { proxy } => world.resume_proxy(proxy),
        Fault::ProxyHangs { proxy } if world.proxies[proxy].paused => kill_proxy(world, proxy),
        Fault::ProxyHangs { .. } => {}
        Fault::BadWeather => world.weather = FAIR,
        Fault::Deaf { node } => drop(world.deaf.remove(&node)),
        Fault::Regretted => world.edit(Edit::TakenBack),
        Fault::LedTooLong => transfer(world),
        Fault::Parted { number } if number == world.partitions => world.join_all(),
        Fault::Parted { .. } => {}
    }
}

/// Repairs everything.
pub fn heal(world: &mut World) {
    failpoint::fail_next_entry(false);
    world.voter = None;
    world.join_all();
    undo(world, Fault::BadWeather);
    undo(world, Fault::TightDisk);
    for node in 0..world.members.len() {
        world.members[node].disk.repair();
        // A shard whose one wanted replica is on a node with a wrong clock would not follow the file until this.
        world.members[node].clock.wall_offset_ms = 0;
        undo(world, Fault::SlowDisk { node });
        undo(world, Fault::FullDisk { node });
        undo(world, Fault::BadStores { node });
        undo(world, Fault::Deaf { node });
        undo(world, Fault::Paused { node });
        for task in world.members[node].running.as_ref().map_or_else(Vec::new, |it| it.scheduler.stalled()) {
            undo(world, Fault::Stalled { node, task });
        }
        undo(world, Fault::TightMemory { node });
        undo(world, Fault::Down { node });
        // The operator comes at random, but must not come after the run's deadline.
        if world.has_stopped_replica(node) {
            world.schedule(3_000_000, Due::Undo(Fault::Poisoned { node }));
        }
    }
    for proxy in 0..world.proxies.len() {
        undo(world, Fault::ProxyPaused { proxy });
        undo(world, Fault::ProxyDown { proxy });
    }
}

/// Picks a node, usually a leader.
fn victim(world: &mut World) -> usize {
    let shards = world.shards();
    let shard = shards[world.random.below(shards.len())];
    let leader = world.leader(shard).filter(|_| world.random.per_mille(600));
    leader.unwrap_or_else(|| world.random.below(world.members.len()))
}

/// Schedules the end of a fault.
fn until(world: &mut World, low_us: u64, high_us: u64, fault: Fault) {
    let long = world.random.within(low_us, high_us);
    world.schedule(long, Due::Undo(fault));
}

pub fn down(world: &mut World, node: usize, power: bool) {
    if world.members[node].running.is_some() {
        world.end(node, power);
        until(world, 50_000, 2_000_000, Fault::Down { node });
    }
}

fn pause(world: &mut World, node: usize) {
    world.members[node].paused = world.members[node].running.is_some();
    let most = if world.random.per_mille(200) { 5_000_000 } else { 2_000_000 };
    until(world, 100_000, most, Fault::Paused { node });
}

/// Stalls the engine that one of the shards belongs to, whether or not that has a replica on this node.
fn stall_engine(world: &mut World, node: usize) {
    let shards = world.shards();
    let shard = shards[world.random.below(shards.len())];
    if let Some(running) = &world.members[node].running {
        stall(world, node, Task::Engine(running.engines().index_of(shard)));
    }
}

/// One task does not run for a while, and all others continue.
fn stall(world: &mut World, node: usize, task: Task) {
    let Some(running) = world.members[node].running.as_mut() else { return };
    running.scheduler.stall(task);
    world.tell(|| format!("node {node}: {task:?} stalls"));
    let most = [30_000, 500_000, 3_000_000][world.random.below(3)];
    let long = world.random.within(1_000, most);
    world.schedule(long, Due::Undo(Fault::Stalled { node, task }));
    if task != Task::Main {
        world.stalled_until_us = world.stalled_until_us.max(world.now_us + long);
    }
}

/// Partitions the nodes and proxies into two sides.
fn part(world: &mut World, node: usize) {
    let nodes: Vec<Host> = (0..world.members.len()).map(Host::Node).collect();
    let proxies = (0..world.proxies.len()).map(Host::Proxy);
    let hosts: Vec<Host> = nodes.iter().copied().chain(proxies).collect();
    let block = if world.random.per_mille(500) { Block::Lose } else { Block::Hold };
    let one = Host::Node(node);
    let other = nodes[world.random.below(nodes.len())];
    let proxy = Host::Proxy(world.random.below(world.proxies.len()));
    // If the proxies are partitioned too, clients on the minority side reach no other nodes.
    let with_proxies = world.random.per_mille(500);
    let shape = world.random.below(6);
    for from in &hosts {
        for to in &hosts {
            let side = |host: &Host, side: &[Host]| side.contains(host);
            let crosses = |sides: &[Host]| side(from, sides) != side(to, sides);
            let concerns_proxy = [from, to].iter().any(|host| matches!(host, Host::Proxy(_)));
            let parted = match shape {
                0 => crosses(&[one]) && (with_proxies || !concerns_proxy),
                1 => *from == one && (with_proxies || !concerns_proxy),
                2 => *to == one && (with_proxies || !concerns_proxy),
                // Two nodes and a proxy that can reach only each other.
                3 => crosses(&[one, other, proxy]),
                // One link alone: the others still bridge it.
                4 => [*from, *to] == [one, other] || [*from, *to] == [other, one],
                // A proxy and one node.
                _ => [*from, *to] == [one, proxy] || (with_proxies && [*from, *to] == [proxy, one]),
            };
            if parted {
                world.part(*from, *to, block);
            }
        }
    }
    let most = if world.random.per_mille(100) { 8_000_000 } else { 2_500_000 };
    world.partitions += 1;
    until(world, 50_000, most, Fault::Parted { number: world.partitions });
}

/// Isolates a leader and one proxy's clients until another leader is elected.
fn cut_off(world: &mut World) {
    let shards = world.shards();
    let shard = shards[world.random.below(shards.len())];
    let Some(leader) = world.leader(shard) else { return };
    let inside = [Host::Node(leader), Host::Proxy(world.random.below(world.proxies.len()))];
    let nodes = (0..world.members.len()).map(Host::Node);
    let hosts: Vec<Host> = nodes.chain((0..world.proxies.len()).map(Host::Proxy)).collect();
    let block = if world.random.per_mille(500) { Block::Lose } else { Block::Hold };
    for outside in hosts.into_iter().filter(|host| !inside.contains(host)) {
        for host in inside {
            world.part(host, outside, block);
            world.part(outside, host, block);
        }
    }
    world.partitions += 1;
    until(world, 800_000, 2_500_000, Fault::Parted { number: world.partitions });
}

fn slow_disk(world: &mut World, node: usize) {
    world.members[node].sync_extra_us = world.random.within(2_000, 500_000);
    until(world, 200_000, 3_000_000, Fault::SlowDisk { node });
}

fn bad_weather(world: &mut World) {
    let delay_max_us = world.random.within(2_000, 60_000);
    let loss_per_mille = world.random.within(0, 200);
    world.weather = Weather { delay_min_us: 100, delay_max_us, loss_per_mille };
    until(world, 200_000, 2_000_000, Fault::BadWeather);
}

fn step_clock(world: &mut World, node: usize) {
    let step_ms = world.random.within(0, 120_000) as i64 - 60_000;
    world.members[node].clock.wall_offset_ms += step_ms;
    world.clocks.true_until_us = world.clocks.true_until_us.min(world.now_us);
}

/// Steps all clocks together, from a wrong time to the right one or the reverse.
fn set_clocks(world: &mut World) {
    let step_ms = world.random.within(0, 7_200_000) as i64 - 3_600_000;
    world.members.iter_mut().for_each(|member| member.clock.wall_offset_ms += step_ms);
    world.clocks.inexact_us = SET_CLOCKS_INEXACT_US;
    let mut replicas = world.members.iter().flat_map(|member| &member.running).flat_map(|it| it.replicas());
    world.clocks.set_during_start |= replicas.any(|replica| replica.reads().is_starting());
}

/// A machine's clock runs a few percent too fast or too slow, from now on.
fn bend_clock(world: &mut World, node: usize) {
    let rate = world.random.within(950, 1_050);
    let now_us = world.now_us;
    world.members[node].clock.run_at(now_us, rate);
    let proxy = world.random.below(world.proxies.len());
    world.proxies[proxy].clock.run_at(now_us, rate);
    world.clocks.true_until_us = world.clocks.true_until_us.min(now_us);
}

/// Makes a future disk operation fail.
fn spoil_disk(world: &mut World, node: usize, kind: Kind) {
    if world.members[node].running.is_none() {
        return;
    }
    let nth = world.random.within(1, 25);
    let disk = &world.members[node].disk;
    match kind {
        // The power fails during the operation.
        Kind::TornWrite => disk.stop(nth),
        Kind::FailedWrite => disk.fail_write(nth),
        Kind::FailedSync => disk.fail_sync(nth),
        _ => {
            disk.limit_bytes(Some(disk.used_bytes() + nth * 1000));
            until(world, 100_000, 3_000_000, Fault::FullDisk { node });
        }
    }
}

/// Gives a node a small machine, and a reading by which it is short or critical.
fn fill_machine(world: &mut World, node: usize) {
    const MACHINE_BYTES: u64 = 256 << 20;
    let percent = [87, 95][world.random.below(2)];
    if let Some(running) = &mut world.members[node].running {
        running.supervisor.memory().share_machine(MACHINE_BYTES);
        running
            .supervisor
            .memory_has(MemoryReading { resident_bytes: MACHINE_BYTES / 100 * percent, ..MemoryReading::default() });
        until(world, 100_000, 4_000_000, Fault::TightMemory { node });
    }
}

fn tighten_memory(world: &mut World, node: usize) {
    // A short node takes no writes, so a cache would evict less.
    if !world.catalog.memory.config.policy.evicts() && world.random.below(2) == 0 {
        return fill_machine(world, node);
    }
    if let Some(running) = &world.members[node].running {
        let memory = running.supervisor.memory();
        let limit_bytes = memory.used_bytes() + 200;
        if world.catalog.memory.config.has_disk() {
            world.tighten_disk(limit_bytes);
            return until(world, 100_000, 3_000_000, Fault::TightDisk);
        }
        memory.limit(limit_bytes);
        until(world, 100_000, 3_000_000, Fault::TightMemory { node });
    }
}

fn kill_proxy(world: &mut World, proxy: usize) {
    if world.proxies[proxy].running.is_some() {
        world.end_proxy(proxy);
        until(world, 10_000, 1_500_000, Fault::ProxyDown { proxy });
    }
}

fn pause_proxy(world: &mut World, then: fn(usize) -> Fault) {
    let proxy = world.random.below(world.proxies.len());
    world.proxies[proxy].paused = world.proxies[proxy].running.is_some();
    until(world, 100_000, 3_000_000, then(proxy));
}

/// Edits the members and reverts the edit shortly afterwards. Some nodes see only the edit and some see neither
/// version, and leaders may change in between.
fn regret(world: &mut World) {
    world.edit(Edit::Regretted);
    for node in 0..world.members.len() {
        if world.members[node].is_responsive() && world.random.per_mille(600) {
            world.hear_at_once(node);
        }
        if world.random.per_mille(600) {
            world.deaf.insert(node);
            until(world, 200_000, 3_000_000, Fault::Deaf { node });
        }
    }
    let most = if world.random.per_mille(700) { 10_000 } else { 300_000 };
    until(world, 0, most, Fault::Regretted);
    until(world, 300_000, 1_500_000, Fault::LedTooLong);
}

/// The leader of a shard gives its leadership to another replica.
pub fn transfer(world: &mut World) {
    for shard in world.shards() {
        let homes = world.homes(shard);
        let target = homes[world.random.below(homes.len())];
        if let Some(leader) = world.leader(shard).filter(|leader| *leader != target) {
            world.transfer(shard, leader, target);
        }
    }
}

/// Transfers leaderships until they are balanced over the hosts, as the catalog's leader does
/// (`node::shell::control::balance`) but with shorter waits. The plan is stale on arrival: leaders may have changed, and
/// targets may have fallen behind.
fn spread(world: &mut World) {
    let told = world.members.iter().filter(|member| member.is_responsive());
    let told = told.filter_map(|member| {
        Some((member.name.clone(), member.running.as_ref()?.leaders_report(member.clock.now(world.now_us))))
    });
    let told: BTreeMap<_, _> = told.collect();
    let catalog = std::sync::Arc::clone(&world.catalog);
    let leaders = Leaders::of(&catalog, &told);
    let planned = Placement::of(&leaders.situation, Weigh::Leaders).transfers;
    for transfer in planned.into_iter().take(GIVING_WAY_MAX) {
        let from = world.members.iter().position(|member| member.name == leaders.nodes[transfer.from]);
        if let (Some(from), Some((to, leader))) = (from, leaders.place(&catalog, transfer.shard, transfer.to)) {
            world.give_way(from, leader.shard, to, leader.term, false);
        }
    }
}
