//! What the loss of a zone or host would stop.

use super::*;

fn stopped(model: &Model, facts: &Facts) -> String {
    let words =
        |loss: Loss| loss.stops.iter().map(|shard| format!("{} {}: {shard}", loss.kind, loss.name)).collect::<Vec<_>>();
    Vec::from_iter(super::super::losses(&model.catalog, facts).into_iter().flat_map(words)).join(", ")
}

fn pinned() -> Model {
    let tables = "catalog.nodes = ['n1', 'n3', 'n4']\n[[shard]]\nname = 'x'\nnodes = ['n1', 'n2', 'n3']\n";
    Model::new(tables, "1a 2a 3b 4c")
}

#[test]
fn only_voters_that_work_count() {
    let mut model = pinned();
    assert_eq!(stopped(&model, &model.facts()), "zone a: x");
    model.stop(&[2]);
    assert_eq!(stopped(&model, &model.facts()), "zone a: x, zone b: x, host m1: x, host m3: x");
    model.stop(&[1, 2]);
    assert!(!stopped(&model, &model.facts()).contains('x'), "it has stopped already");
}

#[test]
fn a_joint_change_needs_both_majorities() {
    let mut model = pinned();
    let old = model.voters_of(&model.catalog.shards[1]);
    model.tables = model.tables.replace("'n2', 'n3'", "'n4', 'n3'");
    model.edit("1a 2a 3b 4c");
    let new = Vec::from_iter(model.catalog.shards[1].replicas.iter().map(|it| it.id));
    let mut facts = model.facts();
    facts.groups[super::super::facts::GroupIndex::from(1)].able.extend(&new);
    facts.groups[super::super::facts::GroupIndex::from(1)].quorums = vec![new.clone(), old];
    assert_eq!(stopped(&model, &facts), "zone a: x");
    facts.groups[super::super::facts::GroupIndex::from(1)].quorums = vec![new];
    assert_eq!(stopped(&model, &facts), "");
}

#[test]
fn a_loss_names_the_shards_that_would_find_no_room() {
    let mut model = Model::new(&placement(4, 3), "1 2 3 4");
    for (limit, without_room) in [(4, 3), (5, 0)] {
        model.limit_bytes = limit * MIB;
        assert!(
            super::super::losses(&model.catalog, &model.facts()).iter().all(|it| it.without_room.len() == without_room)
        );
    }
}
