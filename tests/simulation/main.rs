//! Deterministic simulation of a whole cluster under faults. The real node and proxy engines, consensus, log, snapshots
//! and recovery run in one thread, in virtual time, on simulated disks, clocks and connections.
//!
//! All chance comes from one seed, so a failure is reproduced by its seed:
//! `PONTOON_SEED=17 cargo test --test simulation a_cluster`. `PONTOON_SEEDS=5000` runs that many, from `PONTOON_SEED` or
//! zero on, on all cores; `PONTOON_SIMULATE_S=60` lets things go wrong for so many virtual seconds, `PONTOON_FIRST_FAILURE=1`
//! ends with the first seed that fails, `PONTOON_LISTENERS=1` gives every seed publishers and subscribers,
//! `PONTOON_CONSUMERS=1` a stream with producers and consumers, `PONTOON_APART=1` keys with parts in several shards,
//! `PONTOON_TASK_WORKERS=1` tasks and groups with their workers, `PONTOON_ROUND_TRIP_MS=200` long links between hosts.
//! `PONTOON_PIPELINES=1` adds the pipelines whose order is checked.
//! `PONTOON_DISK=1` keeps data on disk in every seed, and `PONTOON_DISK=0` in none.
//! `PONTOON_ENGINES=61` and `PONTOON_SLOW_STEPS=0` fix every node's number of engines and its threshold for forks.
//! Deliberately absent: real sockets and threads, the catalog's own group, wiped disks.
//!
//! Stores are models that delay, fail and find damage, and panic if an engine blocks on them.

mod autopilot;
#[path = "../model/checkers/mod.rs"]
mod checkers;
mod choices;
mod clients;
mod clock;
mod edits;
mod faults;
mod history;
mod invariants;
mod member;
mod node;
mod proxy;
mod random;
mod replies;
mod scenarios;
mod setting;
mod streams;
mod telling;
#[path = "../../src/core/test_size.rs"]
mod test_size;
mod tiering;
#[path = "../model/workers.rs"]
mod workers;
mod workload;
mod workloads;
mod world;

use std::collections::BTreeMap;
use std::env;
use std::ops::Range;
use std::panic::catch_unwind;
use std::sync::Mutex;
use std::sync::atomic::{AtomicUsize, Ordering};

use pontoon::keyspace::{Read, ReadAt};
use pontoon::protocol::resp::request::{Args, parse_array};

use self::checkers::history::{Outcome, Reply};
use self::choices::Choices;
use self::clients::Clients;
use self::faults::Plan;
use self::node::tasks::TaskCounts;
use self::random::Random;
use self::replies::Answer;
use self::setting::Setting;
use self::tiering::TierCounts;
use self::workload::{ACCOUNTS, Key, Kind, command};
use self::world::{Due, World};

/// How many seconds faults last, and how long a healed cluster may take until every key accepts writes again.
const FAULTS_S: u64 = 10;
const HEALED_WITHIN_US: u64 = 10_000_000;
/// Where hosts are far apart, the transactions that queued up for a key meanwhile take this many round trips more.
const HEALED_WITHIN_ROUND_TRIPS: u64 = 50;
/// How long the replicas may take to be at one index when nobody writes any more.
const AGREE_WITHIN_US: u64 = 30_000_000;
/// The seeds of an exhaustive run. The last six keep data on disk.
const SEEDS: u64 = 106;
/// The seeds that `cargo test` runs. The single ones are caches, because only some of those evict anything.
const SAMPLED_SEEDS: [Range<u64>; 7] = [0..41, 44..45, 48..49, 52..53, 56..57, 60..61, 100..SEEDS];
/// A long run reports progress after this many seeds.
const PROGRESS_SEEDS: usize = 500;

/// The results of a run.
#[derive(Debug, Default, PartialEq, Eq)]
struct Report {
    trace: u64,
    written: usize,
    read: usize,
    refused: usize,
    unknown: usize,
    terms_led: usize,
    snapshots: u64,
    states_sent: u64,
    states_installed: u64,
    compared: u64,
    /// Times that a slot got another owner, or came back.
    slots_moved: usize,
    evicted: u64,
    /// Times that writes were paused for a ceiling, as far as the running replicas have counted them.
    write_pauses: u64,
    /// Requests over several shards.
    coordinated: u64,
    /// Those of them that shared a decision.
    grouped: u64,
    delivered: usize,
    /// Entries that readers of a stream have got.
    consumed: usize,
    /// Tasks that workers completed, and leases that they renewed.
    worked: usize,
    /// Jobs that blocked clients have got.
    awaited: usize,
    /// Increments whose order across shards was checked.
    ordered: usize,
    tasks: TaskCounts,
    tier: TierCounts,
    faults: BTreeMap<&'static str, u64>,
}

/// Injects faults for `seconds`, then heals the cluster and checks it.
fn run(seed: u64, seconds: u64) -> Report {
    let choices = Choices::of(seed);
    let mut random = Random::new(seed);
    let mut setting = Setting::of(&mut random);
    if let Some(policy) = choices.cache_policy {
        workloads::eviction::make_cache(policy, &mut setting);
    }
    let plan = Plan::of(&mut random, &setting);
    let mut world = World::new(random, &setting);
    world.distance = scenarios::distance::Distance::of_seed(seed, choices.round_trip_ms);
    if choices.has_disk {
        world.plan_disk(seconds * 1_000_000);
    }
    if setting.nodes > 3 && choices.has_autopilot {
        world.start_autopilot();
    }
    (0..setting.nodes).for_each(|node| world.start(node));
    (0..setting.proxies).for_each(|proxy| world.start_proxy(proxy));
    // Workers replace a client, so that their runs take no longer.
    let mut clients =
        Clients::new(&mut world, setting.clients - usize::from(choices.has_workers), setting.think_max_us);
    if choices.has_workers {
        clients.staff.start(&mut world);
    }
    if choices.has_listeners {
        clients.listeners.start(&mut world);
    }
    if choices.has_consumers {
        clients.consumers.start(&mut world);
    }
    clients.takers.start(&mut world);
    if choices.has_pipelines {
        workloads::pipelines::Pipelines::start(&mut world);
    }
    // An evicted record lets a retry run again.
    if !setting.catalog.memory.config.policy.evicts() && choices.has_payers {
        clients.payers.start(&mut world);
    }
    if !choices.has_disk && choices.has_searchers {
        clients.searchers.start(&mut world);
    }
    world.schedule(500_000, Due::NextFault);
    if let Some(every_us) = setting.transfer_every_us {
        world.schedule(every_us, Due::Transfers);
    }
    while world.now_us < seconds * 1_000_000 {
        step(&mut world, &mut clients, Some((&plan, &setting)));
    }
    judge(&mut world, &mut clients)
}

/// Heals all faults, waits for the cluster to settle, and runs the checks.
fn judge(world: &mut World, clients: &mut Clients) -> Report {
    faults::heal(world);
    let healed_us = world.now_us;
    clients.want_all(healed_us);
    while !clients.still_wanted().is_empty() {
        let wanted = clients.still_wanted();
        assert!(
            world.now_us < healed_us + HEALED_WITHIN_US + HEALED_WITHIN_ROUND_TRIPS * world.distance.round_trip_us,
            "no write to {wanted:?} succeeds though all is healed: {:#?}",
            standing(world)
        );
        step(world, clients, None);
    }
    clients.stopped = true;
    let stopped_us = world.now_us;
    while !(clients.listeners.are_served(world, stopped_us) && clients.consumers.are_served(world, stopped_us)) {
        (0..500).for_each(|_| step(world, clients, None));
    }
    while !clients.takers.are_served(world, stopped_us) {
        (0..500).for_each(|_| step(world, clients, None));
    }
    clients.listeners.check_order(world);
    while !clients.staff.have_closed(world, stopped_us) {
        (0..500).for_each(|_| step(world, clients, None));
    }
    clients.staff.stopped = true;
    while !(clients.idle()
        && clients.pipelines.is_idle()
        && clients.searchers.is_idle()
        && world.unsettled().is_empty()
        && workloads::cross_shard::is_over(world)
        && agreed(world))
    {
        assert!(
            world.now_us < healed_us + HEALED_WITHIN_US + AGREE_WITHIN_US,
            "the replicas do not come together, or a client waits for ever: {:#?}, {:#?}",
            standing(world),
            world.unsettled()
        );
        step(world, clients, None);
    }
    compare_states(world);
    let finals: Vec<Reply> = clients.keys.all.iter().map(|key| look(world, key)).collect();
    history::check(&clients.operations, &clients.keys.all, (world.now_us + 1, &finals), world.clocks);
    clients.consumers.check(|key, words| ask(world, key, words));
    clients.staff.check(world, |words| ask_in(world, 0, words));
    clients.pipelines.check(|words| ask_in(world, 0, words));
    clients.searchers.check(world.now_us + 1, |words| ask_in(world, 0, words));
    clients.payers.check(|words| ask_in(world, 0, words));
    let report = report(world, clients);
    if world.catalog.memory.config.policy.evicts() {
        workloads::eviction::squeeze(world, clients);
    }
    report
}

fn step(world: &mut World, clients: &mut Clients, wrong: Option<(&Plan, &Setting)>) {
    match (world.next(), wrong) {
        (Due::AtNode { node, life, happening }, _) => world.deliver(node, life, happening),
        (Due::AtProxy { proxy, life, happening }, _) => world.proxy_takes(proxy, life, happening),
        (Due::Parcel { stream, end, parcel }, _) => {
            if let Some((client, stream, parcel)) = world.carry(stream, end, parcel) {
                clients.hear(world, client, stream, parcel);
            }
        }
        (Due::Thaw { stream, end }, _) => {
            for (client, stream, parcel) in world.thaw(stream, end) {
                clients.hear(world, client, stream, parcel);
            }
        }
        (Due::Client { client }, _) => clients.act(world, client),
        (Due::Patience { operation }, _) => clients.look_after(world, operation),
        (Due::NextFault, Some((plan, _))) => faults::strike(world, clients, plan),
        (Due::Transfers, Some((_, setting))) => {
            faults::transfer(world);
            world.schedule(setting.transfer_every_us.unwrap_or(u64::MAX / 2), Due::Transfers);
        }
        (Due::NextStoreFault, Some(_)) => world.strike_stores(),
        (Due::Plan, Some(_)) => world.plan_replicas(),
        (Due::NextFault | Due::NextStoreFault | Due::Transfers | Due::Plan, None) => {}
        (Due::Undo(fault), _) => faults::undo(world, fault),
    }
}

/// Whether all replicas are up and undamaged, and have applied the whole log.
fn agreed(world: &World) -> bool {
    world.shards().into_iter().all(|shard| {
        let mut ends = world.homes(shard).into_iter().map(|node| {
            let replica = world.members[node].running.as_ref()?.replica(shard)?;
            let is_done = replica.applied() == replica.group().last_index() && replica.log().backlog().is_empty();
            (is_done && !replica.log().health().is_damaged()).then(|| replica.applied())
        });
        let first = ends.next().flatten();
        first.is_some() && ends.all(|end| end == first)
    })
}

/// Checks that all replicas of a shard are identical, byte for byte.
fn compare_states(world: &World) {
    for shard in world.shards() {
        let states = world.homes(shard).into_iter().map(|node| {
            let running = world.members[node].running.as_ref().expect("all are up");
            (node, invariants::whole(running.replica(shard).expect("its home").machine()))
        });
        let states: Vec<_> = states.collect();
        for (node, state) in &states {
            let (first, expected) = &states[0];
            assert!(state == expected, "shard {shard}: the states of nodes {first} and {node} differ in the end");
        }
    }
}

/// Each replica's status, for failure messages.
fn standing(world: &World) -> Vec<String> {
    let mut lines = Vec::new();
    for (node, member) in world.members.iter().enumerate() {
        let Some(running) = &member.running else {
            lines.push(format!("node {node} is down"));
            continue;
        };
        for replica in running.replicas() {
            let group = replica.group();
            let (applied, committed, last) = (replica.applied(), group.committed(), group.last_index());
            let (term, leader, matched, waiting) = (group.term(), group.leader(), group.matched(), replica.waiting());
            lines.push(format!(
                "node {node}, shard {}, replica {} applied {applied} of {committed} of {last}, term {term}, follows \
                 {leader:?}, matched {matched:?}, waiting {waiting:?}",
                replica.shard(),
                replica.id()
            ));
            lines.extend(replica.tier_stats().map(|stats| format!("    {stats:?}")));
        }
    }
    lines
}

/// What the replicas hold under a key; they are the same.
fn look(world: &World, key: &Key) -> Reply {
    let name = key.name.as_str();
    let list = |name: &str| ask(world, key, &["LRANGE", name, "0", "-1"]);
    match key.kind {
        _ if key.is_apart => workloads::cross_shard::look(key, &|words| ask(world, key, words)),
        Kind::Register | Kind::Counter | Kind::Split | Kind::Fleeting => ask(world, key, &["GET", name]),
        Kind::List | Kind::Queue => list(name),
        Kind::Set => ask(world, key, &["SMEMBERS", name]),
        Kind::Bank => {
            let balances = (0..ACCOUNTS).map(|number| ask(world, key, &["GET", &format!("{name}:{number}")]));
            Reply::List(vec![Reply::List(balances.collect()), list(&format!("{name}:log"))])
        }
    }
}

fn ask(world: &World, key: &Key, words: &[&str]) -> Reply {
    ask_in(world, key.database, words)
}

fn ask_in(world: &World, database: u8, words: &[&str]) -> Reply {
    let selection = world.catalog.spread.selection(database);
    let shard = world.catalog.owner(selection.database.slot(words[1].as_bytes())).id;
    let node = world.leader(shard).unwrap_or_else(|| world.homes(shard)[0]);
    let replica = world.members[node].running.as_ref().and_then(|running| running.replica(shard));
    let replica = replica.expect("all are up");
    let (keyspace, (now, wall)) = (replica.keyspace().expect("a data shard"), world.node_now(node));
    let (body, mut spans, mut out) = (command(words), Vec::new(), Vec::new());
    parse_array(&body, &mut spans).expect("a request");
    let clock = replica.status(now, wall).log_time;
    let read = tiering::read(keyspace, Args::new(&body, &spans), ReadAt::new(clock, selection), &mut out);
    if read == Read::Unsettled {
        // The key has expired, but log time has not reached its expiry yet.
        return Reply::Nil;
    }
    match replies::parse(&out) {
        Some((Answer::Value(reply), _)) => reply,
        other => panic!("{words:?} is answered by {other:?}"),
    }
}

fn report(world: &World, clients: &Clients) -> Report {
    let count = |write: bool, of: &dyn Fn(&Outcome) -> bool| {
        let fits = |o: &&clients::Operation| o.action.is_write() == write && o.outcome.as_ref().is_some_and(of);
        clients.operations.iter().filter(fits).count()
    };
    let is_done = |outcome: &Outcome| matches!(outcome, Outcome::Done(_));
    let (coordinated, grouped) = workloads::cross_shard::decided(world);
    let running = world.members.iter().filter_map(|member| member.running.as_ref());
    let pauses = running.flat_map(|it| it.replicas()).map(|replica| replica.counts().write_pauses);
    Report {
        trace: world.trace,
        written: count(true, &is_done),
        read: count(false, &is_done),
        refused: count(true, &|o| *o == Outcome::NotApplied),
        unknown: count(true, &|o| *o == Outcome::Unknown),
        terms_led: world.invariants.terms_led(),
        snapshots: world.invariants.snapshots,
        states_sent: world.invariants.states_sent,
        states_installed: world.invariants.states_installed,
        compared: world.invariants.compared,
        slots_moved: world.invariants.ownerships - edits::used_slots().len(),
        coordinated,
        grouped,
        evicted: workloads::eviction::evicted_keys(world),
        write_pauses: pauses.chain(world.members.iter().map(|member| member.pauses_before)).sum(),
        delivered: clients.listeners.delivered,
        consumed: clients.consumers.received(),
        worked: clients.staff.done(),
        awaited: clients.takers.taken(),
        ordered: clients.pipelines.ordered(),
        tasks: world.task_counts,
        tier: world.tiering.counts,
        faults: world.faults.clone(),
    }
}

impl Report {
    fn add(&mut self, other: Self) {
        self.written += other.written;
        self.read += other.read;
        self.refused += other.refused;
        self.unknown += other.unknown;
        self.terms_led += other.terms_led;
        self.snapshots += other.snapshots;
        self.states_sent += other.states_sent;
        self.states_installed += other.states_installed;
        self.compared += other.compared;
        self.slots_moved += other.slots_moved;
        self.evicted += other.evicted;
        self.write_pauses += other.write_pauses;
        self.coordinated += other.coordinated;
        self.grouped += other.grouped;
        self.delivered += other.delivered;
        self.consumed += other.consumed;
        self.worked += other.worked;
        self.awaited += other.awaited;
        self.ordered += other.ordered;
        self.tasks.add(other.tasks);
        self.tier.add(other.tier);
        other.faults.into_iter().for_each(|(kind, count)| *self.faults.entry(kind).or_default() += count);
    }
}

fn number_from(variable: &str) -> Option<u64> {
    env::var(variable).ok().map(|text| text.parse().unwrap_or_else(|_| panic!("{variable} must be a number")))
}

/// Runs many seeds on all cores. Returns their results and the seeds that failed.
fn run_all(seeds: &[u64], seconds: u64) -> (Report, Vec<u64>) {
    let count = seeds.len();
    let next = AtomicUsize::new(0);
    let one_is_enough = env::var_os("PONTOON_FIRST_FAILURE").is_some();
    let total = Mutex::new((Report::default(), Vec::new()));
    let work = || {
        loop {
            let place = next.fetch_add(1, Ordering::Relaxed);
            let Some(&seed) = seeds.get(place) else { return };
            let result = catch_unwind(|| run(seed, seconds));
            let mut total = total.lock().expect("nobody panics with it");
            if (place + 1).is_multiple_of(PROGRESS_SEEDS) {
                println!("{} of {count} seeds, {} failed", place + 1, total.1.len());
            }
            match result {
                Ok(report) if count < 10 => println!("seed {seed}: {report:?}"),
                Ok(report) => total.0.add(report),
                Err(_) => {
                    let command = choices::command_to_repeat(seed, seconds);
                    eprintln!("seed {seed} failed: {command}\n{:?}", Choices::of(seed));
                    total.1.push(seed);
                    if one_is_enough {
                        next.store(count, Ordering::Relaxed);
                    }
                }
            }
        }
    };
    let cores = std::thread::available_parallelism().map_or(1, std::num::NonZero::get);
    std::thread::scope(|scope| (0..cores).for_each(|_| drop(scope.spawn(work))));
    total.into_inner().expect("nobody panics with it")
}

/// The seeds that `PONTOON_SEED` and `PONTOON_SEEDS` select, if either is set.
fn selected_seeds() -> Option<Vec<u64>> {
    let first = number_from("PONTOON_SEED");
    let count = number_from("PONTOON_SEEDS").or(first.map(|_| 1))?;
    Some((first.unwrap_or(0)..).take(count as usize).collect())
}

#[test]
fn a_cluster_keeps_its_promises_under_faults() {
    let selected = selected_seeds();
    let is_representative = selected.as_ref().is_none_or(|seeds| seeds.len() as u64 >= SEEDS);
    // The slowest come first, so that all cores finish together.
    let sampled = SAMPLED_SEEDS.into_iter().rev().flatten().collect();
    let seeds = selected.unwrap_or(test_size::sampled_or(sampled, (0..SEEDS).collect()));
    let count = seeds.len() as u64;
    let seconds = number_from("PONTOON_SIMULATE_S").unwrap_or(FAULTS_S);
    let (total, failed) = run_all(&seeds, seconds);
    println!("{count} seeds, {seconds} s each: {total:#?}");
    assert!(failed.is_empty(), "{} of {count} seeds failed: {failed:?}", failed.len());
    if is_representative {
        // A simulation in which little happens proves little.
        assert!(total.delivered as u64 > 50 * count && total.consumed as u64 > 10 * count, "{total:?}");
        assert!(total.written as u64 > 300 * count && total.unknown > 0 && total.refused > 0, "{total:?}");
        assert!(total.coordinated > 2 * count && total.worked as u64 > count, "{total:?}");
        assert!(total.ordered as u64 > 10 * count && total.write_pauses > count / 4, "{total:?}");
        assert!(total.awaited as u64 > 5 * count && total.grouped > count, "{total:?}");
        assert!(total.terms_led as u64 > 5 * count && total.states_installed > 0, "{total:?}");
        assert!(total.slots_moved as u64 > 5 * count && total.evicted > count, "{total:?}");
        let TaskCounts { forked_reads, forked_writes, engine_stalls, merged_batches } = total.tasks;
        assert!(forked_reads > 10 * count && forked_writes > 10 * count, "{total:?}");
        assert!(engine_stalls > count / 4 && merged_batches > 10 * count, "{total:?}");
        let with_disk = seeds.iter().filter(|seed| Choices::of(**seed).has_disk).count() as u64;
        let TierCounts { fetches, checkpoints, rebuilt } = total.tier;
        assert!(fetches >= 200 * with_disk && checkpoints >= 50 * with_disk, "{total:?}");
        assert!(rebuilt >= with_disk / 20, "{total:?}");
    }
}

#[test]
fn a_seed_decides_all_that_happens() {
    for seed in [3, SEEDS - 1] {
        assert_eq!(run(seed, 5), run(seed, 5), "seed {seed}");
    }
}
