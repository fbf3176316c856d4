//! What many shards cost: the same load on 1, 3, 64 and 512 shards of three nodes.
//!
//! `cargo bench --bench cluster -- shards` fails if a ratio of this build misses its floor. The nodes have their default
//! threads, and no process is pinned. In each of `ROUNDS` (3), every cluster is new and runs alone. `RELEASE` names an earlier build to
//! measure too: a path, or a commit.

use std::process::ExitCode;
use std::time::Duration;

use crate::one_redis::{KEYS, rate_on};
use crate::support::cluster::{Cluster, baseline, binary};
use crate::support::table::{Table, Target, alternate};

const SHARDS: [usize; 4] = [1, 3, 64, 512];
/// A node sleeps after five seconds without work.
const UNTIL_ASLEEP: Duration = Duration::from_secs(7);
const IDLE_SPAN: Duration = Duration::from_secs(3);

#[derive(Clone, Copy)]
enum Load {
    Sets,
    PipelinedSets,
    Gets,
    PipelinedGets,
}

impl Load {
    const ALL: [Self; 4] = [Self::Sets, Self::PipelinedSets, Self::Gets, Self::PipelinedGets];

    const fn name(self) -> &'static str {
        match self {
            Self::Sets => "durable SETs/s, pipeline 1",
            Self::PipelinedSets => "durable SETs/s, pipeline 32",
            Self::Gets => "strong GETs/s, pipeline 1",
            Self::PipelinedGets => "strong GETs/s, pipeline 32",
        }
    }

    fn rate(self, port: u16) -> f64 {
        let (command, depth, requests) = match self {
            Self::Sets => ("set", 1, 40_000),
            Self::PipelinedSets => ("set", 32, 300_000),
            Self::Gets => ("get", 1, 80_000),
            Self::PipelinedGets => ("get", 32, 700_000),
        };
        rate_on(None, port, command, depth, requests, KEYS)
    }
}

/// One cluster's figures.
#[derive(Clone, Copy)]
struct Figures {
    /// By load, for those that were measured.
    rates: [f64; Load::ALL.len()],
    /// The CPU time of one node, in percent of a CPU.
    idle_percent: f64,
}

fn measure(program: &str, shards: usize) -> Figures {
    let dir = tempfile::tempdir().expect("a directory");
    let names: Vec<String> = (0..shards).map(|number| format!("s{number}")).collect();
    let names: Vec<&str> = names.iter().map(String::as_str).collect();
    let cluster = Cluster::start(program.to_owned(), dir.path(), &names, 3, ["", ""], &[]);
    cluster.await_all_healthy();
    cluster.await_even_leaders();
    // Nearly every key exists after this.
    Load::PipelinedSets.rate(cluster.proxy_port);
    let mut rates = [0.0; Load::ALL.len()];
    for load in loads_of(shards) {
        rates[*load as usize] = load.rate(cluster.proxy_port);
    }
    let idle_percent = if shards > 3 { idle_percent(&cluster) } else { 0.0 };
    Figures { rates, idle_percent }
}

fn idle_percent(cluster: &Cluster) -> f64 {
    let used = || cluster.nodes.iter().map(|node| node.exact_cpu()).sum::<Duration>();
    std::thread::sleep(UNTIL_ASLEEP);
    let before = used();
    std::thread::sleep(IDLE_SPAN);
    100.0 * used().saturating_sub(before).div_duration_f64(IDLE_SPAN) / cluster.nodes.len() as f64
}

/// The figures of one program in one round, in the order of `SHARDS`.
type Round = [Figures; SHARDS.len()];

fn loads_of(shards: usize) -> &'static [Load] {
    if shards < 512 { &Load::ALL } else { &[Load::PipelinedSets, Load::PipelinedGets] }
}

fn add_round(table: &mut Table, round: &Round) {
    let [one, three, many, most] = round;
    for load in Load::ALL {
        // It shows the cost of having leaders on all nodes.
        let rates = [three.rates[load as usize], one.rates[load as usize]];
        table.add(&format!("{}, 3 shards to 1", load.name()), Target { goal: 1.0, floor: 0.0 }, rates);
    }
    let targets = [(0.9, 0.7), (0.9, 0.75), (0.9, 0.65), (0.9, 0.75)];
    for (load, (goal, floor)) in Load::ALL.into_iter().zip(targets) {
        let rates = [many.rates[load as usize], one.rates[load as usize]];
        table.add(&format!("{}, 64 shards to 1", load.name()), Target { goal, floor }, rates);
    }
    for (load, floor) in [(Load::PipelinedSets, 0.33), (Load::PipelinedGets, 0.4)] {
        let rates = [most.rates[load as usize], one.rates[load as usize]];
        table.add(&format!("{}, 512 shards to 1", load.name()), Target { goal: 0.6, floor }, rates);
    }
    let idle = [most.idle_percent, many.idle_percent];
    table.add("CPU of an idle node (%), 512 shards to 64", Target { goal: 3.0, floor: 8.0 }, idle);
}

/// Measures this build and the release. They take turns for each number of shards, so that the two figures of a ratio are close in time.
fn compare_round(table: &mut Table, round: usize, release: &str) -> [Round; 2] {
    let programs = [&binary(), release];
    let pairs = SHARDS.map(|shards| {
        let [now, before] = alternate(round, &programs, |program| measure(program, shards));
        for load in loads_of(shards) {
            let name = format!("{}, to the release, shards: {shards}", load.name());
            let rates = [now.rates[*load as usize], before.rates[*load as usize]];
            table.add(&name, Target { goal: 1.0, floor: 0.95 }, rates);
        }
        [now, before]
    });
    [pairs.map(|[now, _]| now), pairs.map(|[_, before]| before)]
}

pub fn main() -> ExitCode {
    let release = std::env::var_os("RELEASE").map(|_| baseline("RELEASE", "0.5.0"));
    let mut table = Table::new(std::env::var("ROUNDS").map_or(3, |text| text.parse().expect("a number")));
    let mut of_release = table.continuation();
    for round in 0..table.rounds() {
        if let Some(release) = &release {
            let [now, before] = compare_round(&mut table, round, release);
            add_round(&mut table, &now);
            add_round(&mut of_release, &before);
        } else {
            add_round(&mut table, &SHARDS.map(|shards| measure(&binary(), shards)));
        }
    }
    table.print_rows();
    if release.is_some() {
        println!("| **the release** | | | | | | |");
        of_release.print_rows();
    }
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
