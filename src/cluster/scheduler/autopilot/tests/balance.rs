//! Growing, shrinking, spreading and room.

use super::*;

fn numbered(count: usize, zones: usize) -> String {
    let zone = |number: usize| if zones == 0 { "" } else { ["a", "b", "c", "d"][number % zones] };
    Vec::from_iter((1..=count).map(|number| format!("{number}{}", zone(number)))).join(" ")
}

#[test]
fn a_new_cluster_is_even_and_spread_and_moves_nothing() {
    for (nodes, counts) in
        [("1 2 3", vec![12; 3]), ("1a 2a 3b 4b 5c 6c", vec![6; 6]), ("1a 2b 3c*2 4c", vec![12, 12, 8, 4])]
    {
        let mut model = Model::new(&placement(12, 3), nodes);
        assert_eq!((model.pass(30), model.counts()), (vec![], counts), "{nodes}");
    }
}

#[test]
fn growing_and_shrinking_move_little_more_than_they_must() {
    let (mut moved, mut needed) = (0, 0);
    for (shards, few, many, zones) in
        [(12, 3, 6, 0), (12, 3, 6, 3), (12, 3, 4, 0), (12, 5, 6, 0), (30, 9, 10, 0), (40, 7, 8, 4), (24, 6, 9, 3)]
    {
        let mut model = Model::new(&placement(shards, 3), &numbered(few, zones));
        model.settle();
        for count in [many, few] {
            let held = |model: &Model| -> BTreeMap<NodeName, u32> {
                model.catalog.nodes.keys().cloned().zip(model.counts()).collect()
            };
            let before = held(&model);
            model.edit(&numbered(count, zones));
            let (moves, after) = (model.settle().len() as u32, held(&model));
            let least: u32 =
                after.iter().map(|(name, count)| count.saturating_sub(before.get(name).copied().unwrap_or(0))).sum();
            assert!(
                moves * 4 <= least * 5,
                "{moves} moves instead of {least}: {shards} shards, {count} nodes, {zones} zones"
            );
            let is_even = after.values().max().unwrap() - after.values().min().unwrap() <= 1;
            assert!(after.len() == count && (is_even || zones > 0 && count % zones != 0), "{after:?}");
            (moved, needed) = (moved + moves, needed + least);
        }
    }
    println!("{moved} replicas moved, and at least {needed} had to");
}

#[test]
fn the_share_of_a_node_that_has_yet_to_start_is_kept_for_it() {
    let mut model = Model::new(&placement(12, 3), "1 2 3");
    model.stop(&[5, 6]);
    model.edit("1 2 3 4 5 6");
    let early = model.settle().len();
    assert!((1..=6).contains(&early), "{early}");
    assert!(model.waiting().contains("n5 has not started"), "{}", model.waiting());
    model.stop(&[]);
    assert_eq!((early + model.settle().len(), model.counts()), (18, vec![6; 6]));
}

#[test]
fn a_dry_run_predicts_the_moves() {
    let mut model = Model::new(&placement(12, 3), "1a 2b 3c");
    let before = model.catalog.clone();
    let facts = model.facts();
    model.edit("1a 2b 3c 4a 5b 6c");
    let forecast = Forecast::of(&before, &model.catalog, &facts);
    assert_eq!((forecast.moves.len(), forecast.bytes), (model.settle().len(), 18 * MIB));
    assert_eq!(Vec::from_iter(forecast.replicas.into_values()), model.counts());
    assert!(forecast.losses.iter().all(|loss| loss.stops.is_empty()));
}

#[test]
fn voters_that_share_a_zone_or_host_are_spread_and_pinned_ones_stay() {
    let shard = |name: &str, nodes: &str| format!("[[shard]]\nname = '{name}'\nnodes = [{nodes}]\n");
    for nodes in ["1a 2a 3b 4c", "1@h 2@h 3 4"] {
        let crowded = "'n1', 'n2', 'n3'";
        let mut model =
            Model::new(&format!("catalog.nodes = [{crowded}]\n{}{}", shard("a", crowded), shard("b", crowded)), nodes);
        model.tables = placement(2, 3) + &shard("b", crowded);
        model.edit(nodes);
        let moves = model.pass(10);
        let spread = Vec::from_iter(moves.iter().filter(|it| it.motive == Motive::Spread).map(|it| it.shard.as_str()));
        assert_eq!(spread, ["catalog", "a"], "{moves:?}");
        assert!(moves.iter().all(|it| it.shard.as_str() != "b" && it.to == Some(node(4))), "{moves:?}");
    }
}

#[test]
fn every_shard_gets_a_voter_in_a_leader_zone() {
    let nodes = "1a 2b 3c 4d 5e";
    let mut model = Model::new(&placement(10, 3), nodes);
    model.tables += "[balance]\nleader_zones = ['e']\n";
    model.edit(nodes);
    model.settle();
    assert_eq!(model.counts(), [5, 5, 5, 5, 10]);
}

#[test]
fn the_number_of_replicas_follows_the_file() {
    let nodes = "1a 2a 3b 4b 5c 6c";
    let mut model = Model::new(&placement(6, 1), nodes);
    for (replicas, catalog_voters) in [(5, 5), (3, 3)] {
        model.tables = placement(6, replicas);
        model.edit(nodes);
        assert!(motives(&model.settle()).contains(&Motive::Resize));
        assert_eq!(
            (model.counts(), model.catalog.shards[0].replicas.len()),
            (vec![replicas as u32; 6], catalog_voters)
        );
    }
}

#[test]
fn no_move_fills_a_node() {
    let mut model = Model::new(&placement(8, 1), "1 2 3 4");
    model.limit_bytes = 4 * MIB;
    model.edit("1 2");
    assert_eq!(model.settle().len(), 2, "each of the two can take one more");
    assert!(model.waiting().contains("no node has room for 1.0 MiB"), "{}", model.waiting());
    model.limit_bytes = 5 * MIB;
    assert_eq!((model.settle().len(), model.counts()), (2, vec![4, 4]));
}

#[test]
fn a_cache_is_drained_even_if_keys_are_evicted() {
    let mut model = Model::new(&(placement(8, 1) + "[memory]\npolicy = 'allkeys-lru'\n"), "1 2 3 4");
    model.limit_bytes = 2 * MIB;
    assert_eq!(model.pass(5), []);
    model.edit("1 2 3");
    assert_eq!(model.settle().len(), 2);
}

#[test]
fn a_copy_in_progress_counts_against_its_targets_room() {
    let mut model = Model::new(&placement(6, 1), "1 2");
    model.limit_bytes = 5 * MIB;
    model.stuck.insert(node(2));
    model.edit("2");
    model.pass(2);
    assert_eq!((model.report.running.len(), model.report.queued), (1, 0), "{:?}", model.report);
}

#[test]
fn a_node_that_is_nearly_full_gives_data_away_once() {
    let mut model = Model::new(&placement(6, 1), "1 2 3");
    let first = node(1);
    let large = model.catalog.replicas_on(&first).map(|(shard, _)| shard.id).filter(|id| id.0 > 0);
    model.sizes = large.map(|id| (id, 46 * MIB)).collect();
    model.limit_bytes = 100 * MIB;
    let moves = model.settle();
    assert_eq!((moves[0].motive, &moves[0].from), (Motive::Relieve, &Some(node(1))));
    assert_eq!((model.pass(120), model.counts()), (vec![], vec![2; 3]));
}

#[test]
fn balancing_waits_for_an_upgrade_a_pause_or_its_setting() {
    for hold in 0..3 {
        let mut model = Model::new(&placement(4, 3), "1 2 3");
        match hold {
            0 => model.releases_differ = true,
            1 => model.pause(None, 30),
            _ => model.tables += "[balance]\nauto = false\n",
        }
        model.edit("1 2 3 4 5");
        assert_eq!(model.pass(29), [], "{hold}");
        model.edit("2 3 4 5");
        assert_eq!(model.settle()[0].motive, Motive::Drain);
        (model.releases_differ, model.tables) = (false, placement(4, 3));
        model.edit("2 3 4 5");
        model.pass(10);
        assert_eq!(model.counts(), [3; 4]);
    }
}
