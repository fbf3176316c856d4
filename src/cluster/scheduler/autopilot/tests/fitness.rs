//! Nodes that respond but are unfit: full disks, small limits and pauses. And nodes that replace others at the limit.

use super::*;

#[test]
fn the_replicas_behind_a_full_disk_are_rebuilt() {
    let mut model = Model::new(&placement(4, 3), "1 2 3 4");
    model.full.insert(node(4));
    assert_eq!(model.pass(9), []);
    let moves = model.pass(20);
    assert!(moves[0].reason.starts_with("n4 has had a full disk for 10 min"), "{moves:?}");
    assert_eq!(model.counts(), [4, 4, 4, 0]);
}

#[test]
fn full_disks_everywhere_move_nothing_and_raise_the_alert() {
    let mut model = Model::new(&placement(4, 3), "1 2 3 4");
    model.full = (1..=4).map(node).collect();
    assert_eq!(model.pass(30), []);
    assert!(model.report.blocked().any(|it| it.reason.ends_with("has a full disk")), "{}", model.waiting());
}

#[test]
fn fewer_replicas_keep_those_that_work() {
    let mut model = Model::new(&placement(4, 5), "1 2 3 4 5");
    model.full = [node(2), node(4)].into();
    model.tables = placement(4, 3);
    model.edit("1 2 3 4 5");
    model.pass(5);
    assert_eq!(model.counts(), [4, 0, 4, 0, 4]);
}

#[test]
fn a_node_at_its_limit_is_replaced_by_an_equal_one_whatever_the_policy() {
    for policy in ["noeviction", "volatile-lru", "allkeys-lru"] {
        for (before, after, down) in [
            ("1 2 3", "1 3 4", &[][..]),
            ("1 2 3", "1 3 4", &[2]),
            ("1 2 3", "1 2 3 4", &[2]),
            ("1 2 3", "1 4 5", &[]),
            ("1 2 3", "1*0 4 5 6", &[]),
        ] {
            let mut model = Model::new(&format!("{}[memory]\npolicy = '{policy}'\n", placement(6, 3)), before);
            model.limit_bytes = 6 * MIB - 1000;
            model.stop(down);
            model.edit(after);
            for _ in 0..40 {
                model.history = if down.is_empty() { History::default() } else { model.history };
                model.pass(1);
            }
            let mut counts = model.counts();
            counts.retain(|count| *count > 0);
            assert_eq!(counts, [6; 3], "{policy}, {after}: {}", model.waiting());
            assert!(model.catalog.replicas_on(&node(2)).next().is_none());
        }
    }
}

#[test]
fn a_smaller_node_and_a_shrinking_cluster_keep_their_headroom_and_raise_the_alert() {
    let mut model = Model::new(&placement(6, 3), "1 2 3");
    model.limit_bytes = 8 * MIB;
    model.limits.insert(node(4), 6 * MIB);
    model.edit("1 3 4");
    model.pass(30);
    assert_eq!(model.counts(), [6, 2, 6, 4]);
    assert!(model.report.blocked().any(|it| it.text().contains("no node has room")), "{}", model.waiting());

    let mut model = Model::new(&placement(12, 3), "1 2 3");
    model.limit_bytes = 13 * MIB;
    model.edit("1 2 3 4");
    model.settle();
    model.edit("2 3 4");
    model.pass(30);
    assert_eq!(model.counts(), [6, 10, 10, 10]);
    assert!(model.report.blocked().next().is_some());
}

#[test]
fn a_node_that_got_its_replicas_by_balancing_succeeds_no_other_but_an_empty_one_does() {
    let mut model = Model::new(&placement(10, 1), "1");
    model.limit_bytes = 10 * MIB;
    model.edit("1 2");
    model.settle();
    model.edit("2");
    model.pass(30);
    assert_eq!(model.counts(), [2, 8], "{}", model.waiting());

    let mut model = Model::new(&placement(10, 1), "1 9*0");
    model.limit_bytes = 10 * MIB;
    model.edit("2 9*0");
    model.pass(30);
    assert_eq!(model.counts(), [10, 0], "{}", model.waiting());
}

#[test]
fn a_move_whose_copies_keep_stalling_raises_the_alert() {
    let mut model = Model::new(&format!("catalog.nodes = ['n1']\n{}", placement(1, 3)), "1 2 3");
    model.stuck = [node(4), node(5)].into();
    model.edit("1 2 4 5");
    model.pass(25);
    assert!(model.report.blocked().next().is_some(), "{:?}", model.report);
}

#[test]
fn a_new_shard_avoids_small_full_and_paused_nodes() {
    for fault in 0..4 {
        let mut model = Model::new(&(placement(2, 3) + "[balance]\nauto = false\n"), "1 2 3");
        model.edit("1 2 3 4");
        model.settle();
        match fault {
            0 => drop(model.limits.insert(node(4), MIB / 2)),
            1 => drop(model.full.insert(node(4))),
            2 => model.pause(Some(node(4)), 10),
            _ => {}
        }
        let file = parsed(9, &placement(3, 3), "1 2 3 4").unwrap();
        let catalogs = (&model.catalog, &model.catalog.after(&file).unwrap());
        let facts = model.facts().after_edit(catalogs.0, catalogs.1);
        let members = super::super::new_shards::choose(catalogs, &file, (&facts, Some(model.now_ms)), &BTreeSet::new());
        assert_eq!(members.values().flatten().any(|it| *it == node(4)), fault == 3, "{fault}: {members:?}");
    }
}

#[test]
fn a_full_cache_is_repaired_under_a_volatile_policy_too() {
    for (policy, replicas_left) in [("noeviction", 3), ("volatile-lru", 0)] {
        let mut model = Model::new(&format!("{}[memory]\npolicy = '{policy}'\n", placement(4, 3)), "1 2 3 4");
        model.limit_bytes = 3 * MIB;
        model.stop(&[2]);
        model.pass(60);
        assert_eq!(
            model.catalog.replicas_on(&node(2)).filter(|(it, _)| it.id != ShardId::CATALOG).count(),
            replicas_left
        );
    }
}
