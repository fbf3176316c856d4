//! The keys of automatic placement, and the edits of `pontoon reshard`.

use super::*;
use crate::topology::ShardName;
use crate::topology::config::edit::{Edit, edited};

#[test]
fn a_file_that_cannot_be_satisfied_is_refused_with_the_reason() {
    let pinned = "[[shard]]\nname = 'a'\nnodes = ['n1']\n";
    for (tables, nodes, error) in [
        (
            placement(2, 3),
            "1 2",
            "f:4:12: `replicas = 3` needs as many nodes with a `capacity` above 0, and the file has 2",
        ),
        (placement(2, 3), "1 2 3*0", "and the file has 2"),
        (placement(2, 1) + "[[shard]]\nname = 'a'\nreplicas = 2\n", "1", "`replicas = 2` needs as many nodes"),
        (placement(2, 1), "1a 2", "all nodes have a `zone` or none has"),
        (placement(1, 1) + pinned + "[[shard]]\nname = 'b'\n", "1", "`shards` includes the 2 [[shard]] tables"),
        (placement(1, 1) + pinned + "replicas = 1\n", "1", "`nodes` already gives the number of `replicas`"),
        (placement(1, 1) + pinned + "weight = 0\n", "1", "every shard has weight 0"),
        (placement(1, 1) + "repair_after = '59s'\n", "1", "`repair_after` is `never`, or at least a minute"),
        (placement(1, 1) + "repair_after = 600\n", "1", "`repair_after` is a string"),
        (placement(0, 1), "1", "`shards` is an integer from 1 to 1024"),
        ("[placement]\nshards = 1\n".to_owned(), "1", "[placement] has no `replicas`"),
        (placement(1, 1) + "[balance]\nleader_zones = ['b']\n", "1a 2b*0", "zone `b` has no node whose"),
        (pinned.to_owned(), "1*2", "`capacity` needs a [placement] table"),
        ("[[shard]]\nname = 'a'\n".to_owned(), "1", "[[shard]] has no `nodes`"),
    ] {
        let found = parsed(1, &tables, nodes).unwrap_err();
        assert!(found.contains(error), "{found}");
    }
    assert_eq!(parsed(1, &(placement(2, 1) + pinned + "weight = 0\n"), "1").unwrap().level, Level(3));
}

fn make(model: &mut Model, edit: &Edit) -> Result<String, String> {
    let (file, version) = (model.catalog.accepted().unwrap(), model.catalog.version);
    let text = edited(&file, Some(&model.catalog), edit, version + 1, version).map_err(|error| error.to_string())?;
    model.apply(&model.catalog.proposal(text.clone(), "f"));
    Ok(text)
}

#[test]
fn pinning_and_unpinning_move_nothing() {
    let nodes = "1 2 3 4";
    let mut model = Model::new(&(placement(4, 3) + "[[shard]]\nname = 'wide'\nreplicas = 4\n"), nodes);
    let replicas = |model: &Model| Vec::from_iter(model.catalog.shards.iter().map(|shard| shard.replicas.clone()));
    let (before, one) = (replicas(&model), vec![ShardName::new("s2")]);
    for (edit, automatic) in
        [(Edit::Pin(one.clone()), 4), (Edit::Pin(vec![]), 0), (Edit::Unpin(one), 1), (Edit::Unpin(vec![]), 5)]
    {
        let text = make(&mut model, &edit).unwrap();
        let count = model.catalog.shards.iter().filter(|shard| shard.settings.automatic_voters.is_some()).count();
        assert_eq!(
            (count, text.contains("[placement]"), replicas(&model)),
            (automatic, automatic > 0, before.clone()),
            "{text}"
        );
    }
    let text = &model.catalog.config_text;
    assert!(text.starts_with("version = 5\n\n[placement]\nshards = 4\nreplicas = 3\n"), "{text}");
    assert!(text.matches("[[shard]]").count() == 1 && text.contains("replicas = 4"), "{text}");
}

#[test]
fn shards_without_a_table_can_be_edited() {
    let mut model = Model::new(&placement(3, 1), "1 2");
    let name = ShardName::new;

    assert!(make(&mut model, &Edit::SetWeight(name("s9"), 0)).unwrap_err().contains("there is no shard `s9`"));
    let settings = crate::topology::ShardSettings::of_weight(1);
    for edit in [
        Edit::RemoveShard(name("s3")),
        Edit::SetWeight(name("s1"), 0),
        Edit::RemoveShard(name("s1")),
        Edit::AddShard(crate::topology::ShardConfig { name: name("c"), nodes: Vec::new(), settings }),
        Edit::SetReplicas(2),
    ] {
        make(&mut model, &edit).unwrap();
    }
    let open = model.catalog.data_shards().iter().filter(|shard| !shard.closing);
    let open = Vec::from_iter(open.map(|shard| (shard.name.as_str(), shard.settings.automatic_voters)));
    assert_eq!(open, [("s2", Some(2)), ("c", Some(2))]);
}

#[test]
fn pinning_and_unpinning_keep_the_settings() {
    for (setting, nodes) in [("repair_after = 'never'\n", "1 2 3"), ("", "1 2 3*2 4*0")] {
        let mut model = Model::new(&(placement(2, 3) + setting), nodes);
        let settings = |model: &Model| (model.catalog.autopilot.placement, model.catalog.nodes.clone());
        let before = settings(&model);
        make(&mut model, &Edit::Pin(vec![])).unwrap();
        assert!(model.catalog.shards.iter().all(|shard| shard.settings.automatic_voters.is_none()));
        make(&mut model, &Edit::Unpin(vec![])).unwrap();
        assert!(model.catalog.shards.iter().all(|shard| shard.settings.automatic_voters == Some(3)));
        assert_eq!(settings(&model), before);
    }
}
