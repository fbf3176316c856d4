//! What the catalog accepts from a planner, and what it does with a file that has `[placement]`.

use super::*;
use crate::topology::catalog::autopilot::Premise;
use crate::topology::placement::Avoidance;

fn growing() -> (Model, CatalogCommand) {
    let mut model = Model::new(&placement(4, 3), "1 2 3");
    model.edit("1 2 3 4");
    let command = model.plan().remove(0);
    (model, command)
}

#[track_caller]
fn is_refused(model: &mut Model, command: &CatalogCommand) {
    let before = model.catalog.clone();
    assert!(matches!(model.catalog.apply(command), CatalogOutcome::Refused { .. }));
    assert_eq!(model.catalog, before);
}

fn names(model: &Model, closing: bool) -> String {
    let shards = model.catalog.data_shards().iter().filter(|shard| shard.closing == closing);
    Vec::from_iter(shards.map(|shard| shard.name.as_str())).join(" ")
}

#[test]
fn a_late_decision_is_refused() {
    let (mut model, command) = growing();
    model.edit("1 2 3 4 5");
    is_refused(&mut model, &command);

    let (mut model, command) = growing();
    model.apply(&command);
    is_refused(&mut model, &command);
    assert_eq!(Catalog::decode(&model.catalog.encode()).unwrap(), model.catalog);
}

#[test]
fn a_decision_is_refused_during_a_pause() {
    for paused in [None, Some(node(4))] {
        let (mut model, command) = growing();
        model.pause(paused, 5);
        is_refused(&mut model, &command);
        model.pause(None, 0);
        model.apply(&command);
    }
}

#[test]
fn no_decision_just_removes_a_voter() {
    let (mut model, CatalogCommand::Place { premise, decision }) = growing() else { unreachable!() };
    is_refused(&mut model, &CatalogCommand::Place { premise, decision: Decision { to: None, ..decision } });
}

#[test]
fn no_decision_touches_a_pinned_shard() {
    let (mut model, CatalogCommand::Place { decision, .. }) = growing() else { unreachable!() };
    model.tables += &format!("[[shard]]\nname = '{}'\nnodes = ['n1', 'n2', 'n3']\n", decision.shard);
    model.edit("1 2 3 4");
    let premise = Premise::of(&model.catalog, model.catalog.shard_named(&decision.shard).unwrap());
    is_refused(&mut model, &CatalogCommand::Place { premise, decision });
}

#[test]
fn converting_keeps_names_slots_and_replicas() {
    let shard = |(name, first): (&str, usize)| {
        format!(
            "[[shard]]\nname = '{name}'\nweight = 2\nnodes = {:?}\n",
            [0, 1, 2].map(|at| format!("n{}", (first + at) % 4 + 1))
        )
    };
    let mut model = Model::new(&["a", "b", "c", "d"].into_iter().zip(0..).map(shard).collect::<String>(), "1 2 3 4");
    let before = model.catalog.clone();
    model.tables = placement(4, 3);
    model.edit("1 2 3 4");
    assert_eq!((model.pass(60), names(&model, false)), (vec![], "a b c d".to_owned()));
    assert_eq!(model.catalog.targets, before.targets);
    assert!(model.catalog.shards.iter().zip(&before.shards).all(|(new, old)| new.replicas == old.replicas));
}

#[test]
fn fewer_shards_close_those_whose_tables_go_and_then_the_newest() {
    let mut model = Model::new(&(placement(3, 1) + "[[shard]]\nname = 's2'\n"), "1 2");
    assert_eq!(names(&model, false), "s2 s1 s3");
    for (shards, open, closing) in [(2, "s1 s3", "s2"), (1, "s1", "s2 s3"), (3, "s1 s4 s5", "s2 s3")] {
        model.tables = placement(shards, 1);
        model.edit("1 2");
        assert_eq!((names(&model, false).as_str(), names(&model, true).as_str()), (open, closing));
        model.catalog.validate().unwrap();
    }
}

#[test]
fn new_shards_avoid_silent_nodes_and_need_first_members() {
    let mut model = Model::new(&placement(1, 3), "1 2 3 4");
    let file = parsed(2, &placement(9, 3), "1 2 3 4").unwrap();
    let avoidance = |name: &NodeName, _| if *name == node(2) { Avoidance::Silent } else { Avoidance::None };
    let members = model.catalog.first_members(&file, avoidance);
    assert!(members.len() == 8 && members.values().all(|nodes| nodes.len() == 3 && !nodes.contains(&node(2))));
    let (text, origin, level) = (file.text.to_string(), "f".to_owned(), Level::NEWEST);
    let bare = CatalogCommand::ProposeConfig { text, origin, level, first_members: BTreeMap::new(), drained_at: None };
    assert!(matches!(model.catalog.apply(&bare), CatalogOutcome::Unready { .. }));
}

#[test]
fn a_file_must_keep_a_node_through_which_the_new_ones_can_join() {
    let mut model = Model::new(&placement(1, 3), "1 2 3");
    let proposal = model.catalog.proposal(&*parsed(2, &model.tables, "4 5 6").unwrap().text, "f");
    is_refused(&mut model, &proposal);
    model.edit("3 4 5");
}
