//! The memory generator: a node lives within its memory, whatever its clients send or store, and whatever happens to its cluster
//! (docs/internals/testing.md).
//!
//! Three to six nodes run in real memory cgroups, which they may take for plain machines. A seed draws their settings and a few steps of
//! up to three concurrent [loads](Load), and most runs end with a restart of all nodes.
//!
//! Any reply to a load is right, including an error. A run fails if the kernel kills a process, a replica stops, an acknowledged write is
//! lost, the replicas differ, a node cannot restart, or a cluster with free memory refuses an ordinary request. It also fails if a cache
//! refuses writes for over 5 s, lowers its own limit, or cannot finish a repair or an edit.
//!
//! `PONTOON_SEED` and `PONTOON_RUNS` select the seeds. `PONTOON_LOADS` selects the loads to draw from: `all`, or names with commas between
//! them. The default is all.

#[allow(dead_code, reason = "the growth test uses the rest")]
#[path = "../../model/growth/cases.rs"]
mod cases;
mod client;
mod commands;
mod data;
mod layout;
mod ledger;
mod loads;
mod scenario;
mod search;
mod sessions;
#[path = "../../model/growth/shapes.rs"]
mod shapes;
#[allow(dead_code, reason = "the growth test uses the rest")]
#[path = "../../model/growth/shard.rs"]
mod shard;
mod site;
mod sums;

use std::time::Instant;

use pontoon::random::Random;

use self::client::Client;
use self::ledger::{Acknowledged, Ledger};
use self::loads::Load;
use self::scenario::Scenario;
use self::site::Site;
use crate::support::setting;

/// Why a run has failed.
type Verdict = Result<(), String>;

fn chosen_loads() -> Vec<Load> {
    let named = |name: &str| {
        let found = Load::ALL.into_iter().find(|load| format!("{load:?}") == name);
        found.unwrap_or_else(|| panic!("PONTOON_LOADS: `{name}` is not one of {:?}", Load::ALL))
    };
    match std::env::var("PONTOON_LOADS").as_deref() {
        Ok("all") | Err(_) => Load::ALL.to_vec(),
        Ok(names) => names.split(',').map(named).collect(),
    }
}

fn run_step(site: &mut Site, loads: &[Load], random: &mut Random) -> Verdict {
    for load in loads {
        load.begin(site, random)?;
    }
    std::thread::scope(|scope| {
        let site = &*site;
        let running = Vec::from_iter(loads.iter().map(|load| {
            let mut random = Random::new(random.next());
            scope.spawn(move || load.run(site, &mut random))
        }));
        running.into_iter().try_for_each(|thread| thread.join().unwrap())
    })?;
    site.end_step()
}

fn run(site: &mut Site, scenario: &Scenario, random: &mut Random) -> Verdict {
    let ledger = Ledger::start(site.address());
    for step in &scenario.steps {
        let began = Instant::now();
        let outcome = run_step(site, step, random);
        let outcome = outcome.and_then(|()| if scenario.evicts_any_key() { ledger.check_refusals() } else { Ok(()) });
        site.judge(outcome).map_err(|reason| format!("{step:?}: {reason}"))?;
        println!("  {step:?} took {} s; the peak so far is {} MiB", began.elapsed().as_secs(), site.peak_bytes() >> 20);
    }
    let acknowledged = ledger.stop();
    // A restart would hide a node that does not recover by itself, and a flush would leave the restart nothing to load.
    if random.below(3) == 0 {
        return finish(site, scenario, &acknowledged);
    }
    let outcome = site.restart_all();
    site.judge(outcome).map_err(|reason| format!("the restart: {reason}"))?;
    println!("  the restart had a peak of {} MiB", site.peak_bytes() >> 20);
    finish(site, scenario, &acknowledged)
}

fn finish(site: &mut Site, scenario: &Scenario, acknowledged: &Acknowledged) -> Verdict {
    let outcome = acknowledged.check(site.address(), scenario.evicts_any_key()).and_then(|()| site.verify());
    site.judge(outcome).map_err(|reason| format!("the final checks: {reason}"))?;
    let outcome = site.flush();
    site.judge(outcome).map_err(|reason| format!("the flush: {reason}"))
}

#[test]
#[ignore = "needs writable cgroups, and minutes: tests/long-runs memory"]
fn nodes_live_within_their_containers() {
    let first: u64 = setting("PONTOON_SEED").unwrap_or(1);
    let loads = chosen_loads();

    let mut failed = Vec::new();
    for seed in first..first + setting("PONTOON_RUNS").unwrap_or(1) {
        let mut random = Random::new(seed);
        let scenario = Scenario::draw(&mut random, &loads);
        println!("seed {seed}: {scenario:?}");
        let mut site = Site::start(&scenario);
        if let Err(reason) = run(&mut site, &scenario, &mut random) {
            let names = Vec::from_iter(loads.iter().map(|load| format!("{load:?}"))).join(",");
            println!("seed {seed} failed: PONTOON_SEED={seed} PONTOON_LOADS={names}\n  {reason}\n{}", site.log_ends());
            failed.push(seed);
        }
    }
    assert!(failed.is_empty(), "these seeds failed: {failed:?}");
}

#[test]
#[ignore = "needs writable cgroups: tests/long-runs memory"]
fn a_large_request_borrows_the_memory_of_an_empty_node() {
    const HOLDER: &[u8] = b"local all = {} for i = 1, 200 do all[i] = ('x'):rep(2 ^ 20) end \
        return redis.call('INCRBY', KEYS[1], #all)";
    let scenario = Scenario {
        container_mib: 1024,
        is_plain_machine: false,
        nodes: 3,
        shards: 2,
        threads: 2,
        policy: "noeviction",
        has_disk: false,
        steps: Vec::new(),
    };
    let mut site = Site::start(&scenario);
    let mut client = Client::connect(site.address()).unwrap();
    assert_eq!(client.ask(&[b"SET", b"large", &vec![b'v'; 64 << 20]]).unwrap(), "+OK");
    assert_eq!(client.ask(&[b"EVAL", HOLDER, b"1", b"held"]).unwrap(), ":200");
    let restarted = site.restart_all();
    site.judge(restarted).unwrap();
    assert_eq!(client.ask(&[b"GET", b"large"]).unwrap(), "$67108864");
    assert_eq!(client.ask(&[b"INCR", b"held"]).unwrap(), ":201");
}
