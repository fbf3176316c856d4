//! Random clusters under random edits and faults. Each round checks the spread and the working replicas. While the faults last, the planner
//! must come to rest or raise an alert. Once they have ended, all must be in place, and stay there.

use rand::rngs::StdRng;
use rand::{RngExt, SeedableRng};

use super::*;

fn missing_replicas(shard: &ShardRecord) -> usize {
    shard.settings.automatic_voters.map_or(0, |voters| voters.abs_diff(shard.replicas.len()))
}

/// Changes the tables or the nodes of the last file.
fn edit(model: &mut Model, files: &mut Vec<(String, String)>, tables: Option<String>, nodes: Option<String>) {
    let last = files.last().unwrap().clone();
    model.tables = tables.unwrap_or(last.0);
    let nodes = nodes.unwrap_or(last.1);
    model.edit(&nodes);
    files.push((model.tables.clone(), nodes));
}

/// An old pause and a shard without a leader have alerts of their own.
fn assert_rest_or_alert(model: &mut Model) {
    assert_eq!(model.pass(15), []);
    let is_paused = model.catalog.autopilot.pauses_at(model.now_ms).next().is_some();
    let lacks_leader = model.catalog.shards.iter().any(|shard| model.leader(shard).is_none());
    let report = &model.report;
    let is_at_rest =
        report.queued == 0 && report.running.is_empty() && report.waiting.iter().all(|it| it.motive.is_optional());
    assert!(is_at_rest || report.blocked().next().is_some() || is_paused || lacks_leader, "{report:?}");
}

fn run(seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let (zones, shards, replicas) =
        (random.random_range(0..=4), random.random_range(1..=10), [1, 3, 3, 5][random.random_range(0..4)]);
    let mut spec = |number: usize| {
        let zone = if zones == 0 { "" } else { ["a", "b", "c", "d"][random.random_range(0..zones)] };
        format!("{number}{zone}@h{zone}{}*{}", random.random_range(0..6), random.random_range(1..=2))
    };
    let all: Vec<String> = (1..=9).map(&mut spec).collect();
    let pinned = if seed.is_multiple_of(3) { "[[shard]]\nname = 'p'\nnodes = ['n1']\n" } else { "" };
    let tables = |replicas| format!("{}repair_after = '2m'\n{pinned}", placement(shards, replicas));
    let mut files = vec![(tables(replicas), all[..5].join(" "))];
    let mut model = Model::new(&files[0].0, &files[0].1);
    let mut late = Vec::new();
    let any_node = |random: &mut StdRng| node(random.random_range(1..=9));
    for _ in 0..30 {
        let missing = |model: &Model| Vec::from_iter(model.catalog.shards.iter().map(missing_replicas));
        match random.random_range(0..14) {
            0 | 1 => {
                let mut nodes = all.clone();
                (0..random.random_range(0..=4)).for_each(|_| drop(nodes.remove(random.random_range(1..nodes.len()))));
                edit(&mut model, &mut files, None, Some(nodes.join(" ")));
            }
            6 => edit(&mut model, &mut files, Some(tables([1, 3, 5][random.random_range(0..3)])), None),
            7 => {
                let (tables, nodes) = files[files.len().saturating_sub(2)].clone();
                edit(&mut model, &mut files, Some(tables), Some(nodes));
            }
            8 | 9 => model.full = (1..=9).filter(|_| random.random_ratio(1, 5)).map(node).collect(),
            10 => drop(model.limits.insert(any_node(&mut random), random.random_range(1..=6) * MIB)),
            11 => {
                let paused = Some(any_node(&mut random)).filter(|it| model.catalog.nodes.contains_key(it));
                model.pause(paused, [5, 60, 10_000][random.random_range(0..3)]);
            }
            12 => model.wipe(&any_node(&mut random)),
            2 | 3 => model.stop(&Vec::from_iter((1..=9).filter(|_| random.random_ratio(1, 8)))),
            4 => model.stuck = [node(random.random_range(1..=9))].into(),
            5 => model.history = History::default(),
            _ => {
                for command in std::mem::replace(&mut late, model.plan()) {
                    model.catalog.apply(&command);
                }
            }
        }
        let before = missing(&model);
        model.pass(random.random_range(0..8));
        assert!(missing(&model).iter().zip(before).all(|(now, before)| *now <= before));
    }
    model.stuck.clear();
    model.pass(90);
    assert_rest_or_alert(&mut model);
    (model.down, model.full, model.limits) = Default::default();
    model.catalog.autopilot.pauses.clear();
    model.pass(75);
    model.settle();
    assert_eq!((model.pass(30), model.waiting()), (vec![], String::new()));
    assert!(model.catalog.nodes.values().all(|node| !node.leaving));
    let layout = Layout::of(&model.catalog);
    for shard in model.catalog.shards.iter().filter(|shard| shard.settings.automatic_voters.is_some()) {
        let (voters, limits) = (layout.sites_of(&shard.replicas), layout.limits(shard.replicas.len()));
        assert!(
            voters.iter().all(|site| layout.breach(limits, &voters, Some(*site), *site) == Default::default()),
            "{shard:?}"
        );
    }
    model.catalog.validate().unwrap();
}

#[test]
fn every_cluster_ends_spread_and_at_rest() {
    let seeds = std::env::var("PONTOON_SEEDS").map_or(12, |count| count.parse().unwrap());
    let first = std::env::var("PONTOON_SEED").map_or(0, |seed| seed.parse().unwrap());
    let failed = Vec::from_iter((first..first + seeds).filter(|seed| std::panic::catch_unwind(|| run(*seed)).is_err()));
    assert!(failed.is_empty(), "seeds {failed:?}");
}
