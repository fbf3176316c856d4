//! Random clusters under random edits and faults. Each round checks the spread, and at the end all must be in place, and stay there.

use rand::rngs::StdRng;
use rand::{Rng, SeedableRng};

use super::*;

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
    let mut model =
        Model::new(&format!("{}repair_after = '2m'\n{pinned}", placement(shards, replicas)), &all[..5].join(" "));
    let mut late = Vec::new();
    for _ in 0..25 {
        match random.random_range(0..7) {
            0 | 1 => {
                let mut nodes = all.clone();
                (0..random.random_range(0..=4)).for_each(|_| drop(nodes.remove(random.random_range(1..nodes.len()))));
                model.edit(&nodes.join(" "));
            }
            2 | 3 => model.stop(&Vec::from_iter((1..=9).filter(|_| random.random_ratio(1, 8)))),
            4 => model.stuck = [node(random.random_range(1..=9))].into(),
            5 => model.history = History::default(),
            _ => {
                for command in std::mem::replace(&mut late, model.plan()) {
                    model.catalog.apply(&command);
                }
            }
        }
        model.pass(random.random_range(0..8));
        let is_whole =
            |shard: &ShardRecord| shard.settings.automatic_voters.is_none_or(|it| shard.replicas.len() == it);
        assert!(model.catalog.shards.iter().all(is_whole));
    }
    (model.down, model.stuck) = Default::default();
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
    for seed in 0..seeds {
        assert!(std::panic::catch_unwind(|| run(seed)).is_ok(), "seed {seed}");
    }
}
