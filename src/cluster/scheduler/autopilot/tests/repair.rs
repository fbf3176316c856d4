//! Dead nodes, and the faults that must not look like one.

use super::*;

const SIX: &str = "1a 2a 3b 4b 5c 6c";

#[test]
fn a_dead_nodes_replicas_are_rebuilt_in_its_zone_and_it_is_refilled_when_it_returns() {
    let mut model = Model::new(&placement(12, 3), SIX);
    let dead = model.catalog.shards[0].replicas[0].node.clone();
    model.down.insert(dead.clone());
    assert_eq!(model.pass(10), []);
    let moves = model.pass(20);
    assert_eq!((moves[0].shard.as_str(), motives(&moves)), ("catalog", [Motive::Repair].into()));
    assert!(moves[0].reason.starts_with(&format!("{dead} has been silent for 10 min; ")), "{moves:?}");
    assert_eq!(moves.iter().map(|it| it.bytes).sum::<u64>(), 6 * MIB, "just what the dead node had");
    assert!(
        moves.iter().all(|it| model.catalog.nodes[it.to.as_ref().unwrap()].zone == model.catalog.nodes[&dead].zone)
    );

    model.stop(&[]);
    assert_eq!(model.pass(4), []);
    assert_eq!((model.pass(20).len(), model.counts()), (6, vec![6; 6]));
}

#[test]
fn losing_one_of_three_zones_moves_nothing() {
    // In the second, the lost zone has too few hosts to look like a partition.
    for (nodes, lost) in [(SIX, &[5, 6][..]), ("1a 2a 3b 4b 5c", &[5])] {
        let mut model = Model::new(&placement(12, 3), nodes);
        model.stop(lost);
        assert_eq!(model.pass(60), [], "{nodes}");
        assert!(model.report.blocked().count() > 0);
        model.stop(&[]);
        assert_eq!(model.pass(60), [], "{nodes}");
    }
}

#[test]
fn many_silent_hosts_look_like_a_partition_until_the_file_drops_them() {
    let mut model = Model::new(&placement(7, 5), "1 2 3 4 5 6 7");
    model.stop(&[6, 7]);
    assert_eq!(of_data(model.pass(60)), []);
    assert!(model.waiting().contains("2 of 7 hosts are silent"), "{}", model.waiting());
    model.edit("1 2 3 4 5 6");
    model.pass(60);
    assert_eq!(model.counts(), [7, 7, 7, 7, 7, 0]);
}

#[test]
fn restarts_move_nothing() {
    let mut model = Model::new(&placement(12, 3), SIX);
    for number in 1..=6 {
        model.stop(&[number]);
        assert_eq!(model.pass(3), []);
    }
    // After a power cut, the planner restarts while the nodes come back one by one.
    model.history = History::default();
    for first_down in 1..=6 {
        model.stop(&Vec::from_iter(first_down..=6));
        assert_eq!(model.pass(1), []);
    }
    model.stop(&[]);
    assert_eq!(model.pass(30), []);
}

#[test]
fn a_node_that_flaps_is_replaced_and_gets_nothing_back() {
    let mut model = Model::new(&placement(4, 3), "1 2 3 4");
    for _ in 0..20 {
        for down in [&[4][..], &[]] {
            model.stop(down);
            assert!(model.pass(2).iter().all(|it| it.from == Some(node(4))));
        }
    }
    assert_eq!(model.counts(), [4, 4, 4, 0]);
}

#[test]
fn repair_waits_for_a_pause_of_its_node_or_of_all_and_may_be_turned_off() {
    for paused in [Some(node(4)), None] {
        let mut model = Model::new(&placement(4, 3), "1 2 3 4");
        model.pause(paused, 60);
        model.stop(&[4]);
        assert_eq!(model.pass(59), []);
        assert!(model.waiting().contains("is paused") && model.report.blocked().count() == 0);
        assert_eq!(of_data(model.pass(10)).len(), 3);
    }
    let mut model = Model::new(&(placement(4, 3) + "repair_after = 'never'\n"), "1 2 3 4");
    model.stop(&[4]);
    assert_eq!(model.pass(120), []);
}

#[test]
fn a_shard_without_a_leader_is_left_alone() {
    let mut model = Model::new(&placement(4, 1), "1 2 3 4");
    model.stop(&[4]);
    assert_eq!(of_data(model.pass(30)), []);
    assert!(model.waiting().contains("it has no leader"), "{}", model.waiting());
}

#[test]
fn a_stalled_move_is_undone_and_its_target_rests() {
    let mut model = Model::new(&placement(4, 3), "1 2 3");
    model.stuck.insert(node(4));
    model.edit("1 2 3 4");
    assert_eq!(Vec::from_iter(model.pass(60).iter().map(|it| it.motive)), [Motive::Balance, Motive::Undo]);
    model.stuck.clear();
    assert_eq!((model.pass(30).len(), model.counts()), (3, vec![3; 4]));
}

#[test]
fn a_stalled_repair_gets_another_target() {
    let mut model = Model::new(&("catalog.nodes = ['n1']\n".to_owned() + &placement(1, 3)), "1 2 3 4 5");
    model.down.insert(model.catalog.shards[1].replicas.iter().find(|it| it.node != node(1)).unwrap().node.clone());
    let first = loop {
        model.round();
        if let Some(decision) = model.decisions.pop() {
            break decision;
        }
    };
    model.stuck.extend(first.to.clone());
    let [retry] = <[Decision; 1]>::try_from(model.pass(30)).unwrap();
    assert_eq!((retry.motive, retry.from), (Motive::Retry, first.to));
    assert!(model.catalog.shards[1].leaving.is_empty());
}

#[test]
fn a_repair_undoes_a_move_that_is_still_copying() {
    let mut model = Model::new(&(placement(3, 3) + "repair_after = '1m'\n"), "1 2 3");
    model.stuck.insert(node(4));
    model.edit("1 2 3 4");
    let [balance] = <[Decision; 1]>::try_from(model.pass(1)).unwrap();
    model.down.extend((1..=3).map(node).find(|it| Some(it) != balance.from.as_ref()));
    let undo = model.pass(2).into_iter().find(|it| it.shard == balance.shard).unwrap();
    assert_eq!((undo.motive, undo.to), (Motive::Undo, balance.from));
    model.stuck.clear();
    model.settle();
    assert_eq!(model.counts().iter().filter(|count| **count == 3).count(), 3);
}

/// One shard on three nodes. The third is being drained to the fourth, and that copy does not advance.
fn draining(third: &str) -> Model {
    let mut model = Model::new(&format!("catalog.nodes = ['n1']\n{}repair_after = '1m'\n", placement(1, 3)), "1 2 3");
    model.stuck.insert(node(4));
    model.edit(&format!("1 2 {third} 4"));
    assert_eq!(model.pass(1).len(), 1);
    model
}

#[test]
fn a_move_to_a_removed_node_does_not_hold_up_a_repair() {
    let mut model = draining("");
    model.stop(&[2, 4]);
    model.pass(2);
    model.edit("1 2 5 6");
    model.pass(10);
    assert_eq!(model.counts(), [1, 0, 1, 1], "{:?}", model.report);
}

#[test]
fn a_repair_behind_a_copy_without_a_target_is_reported() {
    let mut model = draining("");
    model.stop(&[2, 4]);
    model.pass(5);
    assert!(model.report.blocked().count() > 0 && model.report.queued == 0, "{:?}", model.report);
}

#[test]
fn a_move_to_a_removed_node_falls_back_to_its_source_however_full_that_is() {
    for is_paused in [false, true] {
        let mut model = draining("3*0");
        model.limit_bytes = MIB;
        if is_paused {
            model.pause(None, 60);
        }
        model.edit("1 2 3");
        model.pass(5);
        assert_eq!(model.counts(), [1, 1, 1], "{:?}", model.report);
    }
}

#[test]
fn a_move_to_a_paused_node_is_undone_for_a_repair() {
    let mut model = Model::new(&format!("catalog.nodes = ['n1']\n{}repair_after = '1m'\n", placement(2, 3)), "1 2 3");
    model.stuck.insert(node(4));
    model.edit("1 2 3 4");
    let [balance] = <[Decision; 1]>::try_from(model.pass(1)).unwrap();
    model.pause(Some(node(4)), 60);
    model.down.extend((2..=3).map(node).find(|it| Some(it) != balance.from.as_ref()));
    assert_eq!(motives(&model.pass(3)), [Motive::Undo].into());
}

#[test]
fn a_stalled_spread_move_is_not_repeated_at_once() {
    let mut model = Model::new(&format!("catalog.nodes = ['n1']\n{}", placement(1, 3)), "1a 2a 3b");
    model.stuck.insert(node(4));
    model.edit("1a 2a 3b 4c");
    assert_eq!(Vec::from_iter(model.pass(60).iter().map(|it| it.motive)), [Motive::Spread, Motive::Undo]);
}

#[test]
fn a_drain_waits_ten_minutes_at_most_for_a_node_that_never_starts() {
    let mut model = Model::new(&(placement(4, 3) + "repair_after = '9h'\n"), "1 2 3 4");
    model.stop(&[5]);
    model.edit("1 2 3 5");
    model.pass(20);
    assert_eq!(model.counts(), [4, 4, 4, 0]);
}

#[test]
fn a_lost_shard_is_not_mistaken_for_a_partition() {
    let mut model = Model::new(&format!("catalog.nodes = ['n1']\n{}", placement(1, 3)), "1 2 3");
    model.stop(&[2, 3]);
    model.pass(15);
    assert!(model.waiting().contains("it has no leader") && !model.waiting().contains("remove"), "{}", model.waiting());
    model.edit("1 4 5");
    model.pass(1);
    assert!(model.waiting().contains("back in the file"), "{}", model.waiting());
}
