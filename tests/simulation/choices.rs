//! Which workloads and conditions a run with faults has. The seed decides, and a variable overrides it.
//!
//! The first seeds follow a fixed pattern, because `cargo test` and `tests/planted-bugs` rely on what they cover. From [`DRAWN_FROM`] on,
//! each choice is drawn independently, so that all pairs meet, and half of the seeds run all workloads at once.

use std::env;

use crate::number_from;
use crate::random::{Random, mixed};

const DRAWN_FROM: u64 = 400;
/// So many of a hundred seeds keep data on disk. They take about three times as long as others.
const SEEDS_WITH_DISK: u64 = 6;
/// The variables that change what a seed does.
const VARIABLES: [&str; 9] = [
    "PONTOON_TASK_WORKERS",
    "PONTOON_LISTENERS",
    "PONTOON_CONSUMERS",
    "PONTOON_PIPELINES",
    "PONTOON_APART",
    "PONTOON_DISK",
    "PONTOON_ROUND_TRIP_MS",
    "PONTOON_ENGINES",
    "PONTOON_SLOW_STEPS",
];

/// A choice is void if the run's feature level, size or eviction policy rules it out.
#[derive(Clone, Copy, Debug)]
pub struct Choices {
    /// Tasks and groups with their workers.
    pub has_workers: bool,
    /// Publishers and subscribers.
    pub has_listeners: bool,
    /// A stream with producers and consumers.
    pub has_consumers: bool,
    /// Pipelines whose order is checked.
    pub has_pipelines: bool,
    /// Clients that retry with `ONCE`.
    pub has_payers: bool,
    pub has_searchers: bool,
    pub has_autopilot: bool,
    pub has_disk: bool,
    /// In a cache, the number of its volatile eviction policy.
    pub cache_policy: Option<usize>,
    pub round_trip_ms: u64,
}

impl Choices {
    pub fn of(seed: u64) -> Self {
        let mut choices = if seed < DRAWN_FROM { Self::by_pattern(seed) } else { Self::drawn(seed) };
        let is_set = |variable| env::var_os(variable).is_some();
        choices.has_workers |= is_set("PONTOON_TASK_WORKERS");
        choices.has_listeners |= is_set("PONTOON_LISTENERS");
        choices.has_consumers |= is_set("PONTOON_CONSUMERS");
        choices.has_pipelines |= is_set("PONTOON_PIPELINES");
        choices.has_disk = number_from("PONTOON_DISK").map_or(choices.has_disk, |is_on| is_on > 0);
        choices.round_trip_ms = number_from("PONTOON_ROUND_TRIP_MS").unwrap_or(choices.round_trip_ms);
        choices
    }

    fn by_pattern(seed: u64) -> Self {
        Self {
            has_workers: seed % 6 == 3,
            has_listeners: seed % 3 == 1,
            has_consumers: seed % 3 == 2,
            has_pipelines: seed.is_multiple_of(3),
            has_payers: seed % 5 < 3,
            has_searchers: seed % 2 == 1,
            has_autopilot: seed % 5 < 2,
            has_disk: seed >= 100 && seed % 100 < SEEDS_WITH_DISK,
            cache_policy: seed.is_multiple_of(4).then_some((seed / 4 % 4) as usize),
            round_trip_ms: round_trip_ms(seed % 16),
        }
    }

    fn drawn(seed: u64) -> Self {
        // Not the run's own sequence, whose first numbers choose its setting.
        let mut random = Random::new(mixed(!seed));
        let has_all = random.per_mille(500);
        Self {
            has_workers: random.per_mille(333) || has_all,
            has_listeners: random.per_mille(333) || has_all,
            has_consumers: random.per_mille(333) || has_all,
            has_pipelines: random.per_mille(333) || has_all,
            has_payers: random.per_mille(600) || has_all,
            has_autopilot: random.per_mille(400),
            has_disk: random.per_mille(10 * SEEDS_WITH_DISK),
            cache_policy: random.per_mille(250).then(|| random.below(4)),
            round_trip_ms: round_trip_ms(random.within(0, 15)),
            has_searchers: random.per_mille(333) || has_all,
        }
    }
}

/// Two of sixteen lots give long links.
fn round_trip_ms(lot: u64) -> u64 {
    match lot {
        5 => 40,
        13 => 200,
        _ => 0,
    }
}

/// The command that repeats a run.
pub fn command_to_repeat(seed: u64, seconds: u64) -> String {
    let assignments = VARIABLES.iter().filter_map(|name| Some(format!(" {name}={}", env::var(name).ok()?)));
    let assignments = String::from_iter(assignments);
    format!("PONTOON_SEED={seed} PONTOON_SIMULATE_S={seconds}{assignments} cargo test --test simulation a_cluster")
}

#[test]
fn drawn_seeds_combine_every_pair_of_choices_in_every_way() {
    let flags = |it: Choices| {
        let workloads =
            [it.has_workers, it.has_listeners, it.has_consumers, it.has_pipelines, it.has_payers, it.has_searchers];
        let conditions = [it.has_autopilot, it.has_disk, it.cache_policy.is_some(), it.round_trip_ms > 0];
        [&workloads[..], &conditions].concat()
    };
    let runs = Vec::from_iter((DRAWN_FROM..DRAWN_FROM + 1000).map(|seed| flags(Choices::drawn(seed))));
    for first in 0..runs[0].len() {
        for second in 0..first {
            let ways = std::collections::BTreeSet::from_iter(runs.iter().map(|run| (run[first], run[second])));
            assert_eq!(ways.len(), 4, "choices {first} and {second}");
        }
    }
    let with_all_workloads = runs.iter().filter(|run| !run[..6].contains(&false)).count();
    assert!((450..=550).contains(&with_all_workloads), "{with_all_workloads}");
}
