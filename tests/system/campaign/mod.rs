//! The black-box campaign: real processes on hosts of their own, real faults, and checkers over all that clients saw.
//!
//! By default it runs a selection, one run for each class of faults. `PONTOON_RUNS=200` runs more, `PONTOON_SEED=17` repeats one, and
//! `PONTOON_KEEP=DIRECTORY` keeps the files of runs that broke a promise. `PONTOON_DISK=1` keeps the data on disk.
//! See `docs/internals/testing.md`.
//!
//! A run has three to five nodes, two shards and two proxies. Sixteen clients read and write, also in mixed pipelines,
//! while blocked clients and the simulation's workers run concurrently. In two of three runs an operator edits the
//! cluster: in one, slots are moving whenever a fault begins, and in the other, members change. Runs that neither edit
//! the cluster nor lose a spool use a tiny log window, and demand that followers catch up without a snapshot. A run
//! ends when everything is where the last file wants it, and `verify` agrees.
//!
//! The gate runs seed 2 (membership changes) and, with data on disk, seed 4 (slot moves). The first 87 seeds have every
//! brief fault in a quiet cluster, during moves, and during membership changes. In the long runs, each node has a
//! memory cgroup of 512 MiB (`PONTOON_CONTAINER_MIB`), and a kill by the kernel fails the run.

mod abilities;
mod audit;
mod clients;
mod clocks;
mod cluster;
mod delay;
mod edits;
mod faults;
mod figures;
mod run;
mod staff;
mod takers;

use std::path::{Path, PathBuf};
use std::time::Duration;

use crate::support::setting;
use crate::{network, releases};
use faults::Fault;
use run::{Plan, Report};

/// Seeds of the selection: each stands for a class of faults, by its first fault (see [`faults::ALL`]).
const SELECTION: std::ops::Range<u64> = 0..8;

#[test]
fn promises_hold_under_faults() {
    let seed = setting::<u64>("PONTOON_SEED");
    let seeds: Vec<u64> = match (setting::<u64>("PONTOON_RUNS"), seed) {
        (None, None) => SELECTION.collect(),
        (runs, seed) => (seed.unwrap_or(0)..).take(runs.unwrap_or(1) as usize).collect(),
    };
    // While there is a network to build it with.
    let old = seeds.iter().any(|seed| Plan::of(*seed).is_upgrade).then(releases::latest);
    network::enter();
    let mut all: Vec<Report> = Vec::new();
    for (i, seed) in seeds.iter().enumerate() {
        let dir = tempfile::tempdir().unwrap();
        let report = run::run(&Plan::of(*seed), old.as_deref(), dir.path());
        println!("{}/{} {report}", i + 1, seeds.len());
        if !report.broken.is_empty() {
            keep(dir.path(), *seed);
        }
        all.push(report);
    }
    let sum = |count: fn(&Report) -> usize| all.iter().map(count).sum::<usize>();
    let (operations, unknown) = (sum(Report::operations), sum(|r| r.unknown));
    println!(
        "{} runs, {} faults, {operations} operations: {} ok, {} not applied, {unknown} unknown ({:.2} %); \
         {} violations; longest gap {:.2?}",
        all.len(),
        sum(|r| r.told.len()),
        sum(|r| r.done),
        sum(|r| r.not_applied),
        100.0 * unknown as f64 / operations.max(1) as f64,
        sum(|r| r.broken.len()),
        all.iter().map(|r| r.longest_gap).max().unwrap_or_default(),
    );
    let broken: Vec<String> = all.iter().filter(|r| !r.broken.is_empty()).map(ToString::to_string).collect();
    assert!(broken.is_empty(), "promises were broken:\n{}", broken.join("\n"));
    assert!(seeds.len() < SELECTION.count() || sum(|r| r.worked) > 10 * seeds.len(), "workers did next to nothing");
    assert!(seeds.len() < SELECTION.count() || sum(|r| r.awaited) > 10 * seeds.len(), "blocked clients got few jobs");
}

#[test]
fn the_selection_has_a_run_that_forbids_snapshots() {
    assert!(SELECTION.map(Plan::of).any(|plan| plan.forbids_snapshots()));
}

#[test]
#[ignore = "a measurement, for an optimized build and an idle machine"]
fn failover() {
    network::enter();
    let trials = setting::<u64>("PONTOON_TRIALS").unwrap_or(20) as usize;
    println!("| the leader | median | max | trials |");
    println!("| --- | --- | --- | --- |");
    for (what, fault) in [
        ("is killed (kill -9)", Fault::KillLeader),
        ("hangs (SIGSTOP)", Fault::StopLeader { ms: 0 }),
        ("is cut off from its peers", Fault::IsolateFromPeers),
        ("is cut off from all", Fault::IsolateFromAll),
    ] {
        let dir = tempfile::tempdir().unwrap();
        let took = figures::failover(dir.path(), fault, trials).unwrap_or_else(|broken| panic!("{what}: {broken}"));
        println!("{}", figures::line(what, took));
    }
}

/// Copies what a run left where somebody can look at it.
fn keep(dir: &Path, seed: u64) {
    if let Some(place) = std::env::var_os("PONTOON_KEEP") {
        let place = PathBuf::from(place).join(format!("seed{seed}"));
        std::fs::create_dir_all(&place).unwrap();
        let done = std::process::Command::new("cp").arg("-a").arg(dir.join(".")).arg(&place).status();
        println!("kept in {}: {done:?}", place.display());
    }
}

#[test]
fn a_long_cut_is_forgotten_soon_after_it_ends() {
    // By then TCP waits another eleven seconds until it tries again.
    const CUT: Duration = Duration::from_secs(14);
    network::enter();
    let dir = tempfile::tempdir().unwrap();
    let took = figures::healing(dir.path(), CUT).unwrap();
    assert!(took < Duration::from_secs(5), "no writes for {took:?} after a cut of {CUT:?}");
}

#[test]
fn when_all_clocks_are_set_durations_count_elapsed_time_and_dates_the_clocks() {
    network::enter();
    let dir = tempfile::tempdir().unwrap();
    clocks::set_together(dir.path()).unwrap();
}
