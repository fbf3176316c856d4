//! The feasibility of edits, judged from made-up reports of three nodes.

use serde_json::json;

use super::*;
use crate::protocol::reports::memory::{CgroupShare, OwnLimits};
use crate::topology::{CatalogCommand, ClusterId, Incarnation, Level, LogIndex, Slot};

/// Shards as `NAME:NODES:WEIGHT`, where each digit of `NODES` is one of three nodes.
fn file(version: u64, head: &str, shards: &str) -> ShardsConfig {
    let nodes = (1..=3).map(|n| format!("[[node]]\nname = 'n{n}'\naddr = 'h{n}:1'\n"));
    let shards = shards.split(' ').map(|shard| {
        let parts: Vec<&str> = shard.split(':').chain(["1"]).collect();
        let nodes: Vec<String> = parts[1].chars().map(|n| format!("n{n}")).collect();
        format!("[[shard]]\nname = '{}'\nnodes = {nodes:?}\nweight = {}\n", parts[0], parts[2])
    });
    let tables: String = nodes.chain(shards).collect();
    ShardsConfig::parse(&format!("version = {version}\n{head}\n{tables}"), "f").unwrap()
}

fn founded(head: &str, shards: &str) -> Catalog {
    let incarnations = (1..=3).map(|n| (NodeName::new(&format!("n{n}")), Incarnation(n))).collect();
    Catalog { level: Level::NEWEST, ..Catalog::found(ClusterId(1), 0, &file(1, head, shards), &incarnations) }
}

/// Every shard has a leader and 750 bytes, and every node has this limit of its own.
fn reports(catalog: &Catalog, set_bytes: u64) -> Vec<NodeReport> {
    let report = |node: &NodeName| {
        let replicas = catalog.replicas_on(node).filter(|(shard, _)| shard.id != ShardId::CATALOG);
        let replicas = replicas.map(|(shard, replica)| {
            json!({
                "shard": shard.id, "name": shard.name, "replica": replica.id, "role": Role::Leader, "term": 1, "applied": 9,
                "committed": 9, "keys": 1, "bytes": 750, "slots": 1, "readable": true,
                "voters": shard.birth.iter().map(|it| it.id).collect::<Vec<_>>(),
            })
        });
        let report = json!({"node": node, "revision": 1, "version": 1, "replicas": replicas.collect::<Vec<_>>()});
        let own_limits = Some(OwnLimits::new(set_bytes, None));
        NodeReport { own_limits, ..serde_json::from_value(report).unwrap() }
    };
    catalog.nodes.keys().map(report).collect()
}

fn judge(before: &Catalog, file: &ShardsConfig, reports: &[NodeReport], usage: &SlotUsages) -> Feasibility {
    let transition = Transition { file, before, after: &before.after(file).unwrap() };
    if transition.needs_check() { transition.judge(reports, usage) } else { Feasibility::default() }
}

#[test]
fn an_edit_waits_if_it_takes_a_node_past_its_limit() {
    let catalog = founded("", "a:1 b:2");
    for (head, shards, blocked, warned) in [
        ("", "a:1", "n1", 0),
        ("", "a:1:9 b:2", "n1", 0),
        ("", "a:1 b:2:0", "n1", 0),
        ("", "a:12 b:2", "n2", 0),
        ("", "a:2 b:2", "n2", 0),
        ("", "a:2 b:1", "n1 n2", 0),
        ("", "a:1 b:2 c:1:2", "n1", 0),
        ("memory.limit = '700b'", "a:1 b:2", "n1 n2", 0),
        ("memory.policy = 'volatile-lru'", "a:1", "n1", 0),
        ("confirm_over_limit = 1", "a:1", "n1", 0),
        ("confirm_over_limit = 2", "a:1", "", 1),
        ("memory.policy = 'allkeys-lru'", "a:1", "", 1),
        ("memory = { limit = '700b', policy = 'volatile-lru' }", "a:1 b:2", "", 2),
        ("memory.limit = '700b'", "a:1 b:2 c:3", "", 0),
        ("", "a:13 b:2", "", 0),
        ("", "a:1:5 b:2:4", "", 0),
    ] {
        let found = judge(&catalog, &file(2, head, shards), &reports(&catalog, 1000), &SlotUsages::new());
        let nodes: Vec<&str> = found.hindrances.iter().flat_map(|it| &it.node).map(NodeName::as_str).collect();
        assert_eq!((nodes.join(" ").as_str(), found.warnings.len()), (blocked, warned), "{head} {shards}: {found:?}");
    }
}

#[test]
fn only_what_the_edit_makes_worse_counts() {
    let passes = |catalog: &Catalog, head: &str, shards: &str, own: u64| {
        judge(catalog, &file(3, head, shards), &reports(catalog, own), &SlotUsages::new()) == Feasibility::default()
    };
    let full = founded("", "a:1 b:1");
    assert!(passes(&full, "", "a:1", 1000), "the slots stay on their node");
    assert!(passes(&full, "", "a:1:5 b:1:5 c:2", 1000), "it relieves the node, if not enough");
    let moving = founded("", "a:1 b:2").after(&file(2, "", "a:1 b:2:0")).unwrap();
    assert!(passes(&moving, "", "a:1 b:2", 1000), "it undoes a forced move");
    let limited = founded("memory.limit = '1000b'", "a:1 b:2");
    assert!(passes(&limited, "memory.limit = '2000b'", "a:1", 0));
    assert!(!passes(&limited, "memory.limit = '2000b'", "a:1", 1200), "the nodes' own limit still applies");
}

#[test]
fn with_disk_the_data_is_compared_with_that_and_not_with_the_memory_limit() {
    let memory = |disk: u64| format!("memory = {{ limit = '75b', disk = {disk} }}");
    let catalog = founded(&memory(1500), "a:1 b:2");
    for (disk, shards, blocked) in [(1500, "a:1", 0), (1400, "a:1", 1), (800, "a:1 b:2", 0), (700, "a:1 b:2", 2)] {
        let found = judge(&catalog, &file(2, &memory(disk), shards), &reports(&catalog, 50), &SlotUsages::new());
        assert_eq!(found.hindrances.len(), blocked, "{disk} {shards}: {found:?}");
        assert!(found.hindrances.iter().all(|it| it.reason.contains("its `disk` limit is")), "{found:?}");
    }
    let before = founded("memory.limit = '1000b'", "a:1 b:2");
    let found = judge(&before, &file(2, &memory(800), "a:1 b:2"), &reports(&before, 0), &SlotUsages::new());
    assert_eq!(found, Feasibility::default(), "the edit that sets `disk` may lower `limit` below the data");
}

#[test]
fn removing_the_limit_leaves_the_one_of_the_cgroup() {
    let catalog = founded("memory.limit = '1000b'", "a:1");
    let mut reports = reports(&catalog, 0);
    reports[0].own_limits = Some(OwnLimits::new(0, Some(CgroupShare::new(2000, 1))));
    assert_eq!(judge(&catalog, &file(2, "", "a:1"), &reports, &SlotUsages::new()).hindrances.len(), 1);
}

#[test]
fn large_slots_count_with_their_size() {
    let (catalog, edit) = (founded("", "a:1 b:2"), file(2, "", "a:1:5 b:2:4"));
    let source = catalog.data_shards()[1].id;
    let slot = Slot::new(catalog.after(&edit).unwrap().moves_wanted(source)[0].first).unwrap();
    let usage = SlotUsages::from([(source, vec![SlotUsage { slot, keys: 1, bytes: 700 }])]);
    assert_eq!(judge(&catalog, &edit, &reports(&catalog, 1000), &usage).hindrances.len(), 1);
}

#[test]
fn a_lost_shard_can_neither_be_emptied_nor_take_over_another() {
    for (lost_disks, is_lost) in [(0, false), (1, false), (2, true), (3, true)] {
        let mut catalog = founded("", "a:3 b:123");
        for n in 1..=lost_disks {
            let name = NodeName::new(&format!("n{n}"));
            catalog.apply(&CatalogCommand::ReplaceNode { name, old: Incarnation(n), new: Incarnation(10 + n) });
        }
        let mut reports = reports(&catalog, 0);
        for (n, report) in (1..).zip(&mut reports) {
            for replica in report.replicas.iter_mut().filter(|replica| replica.name.as_str() == "b") {
                replica.role = Role::Follower;
                if n <= lost_disks {
                    (replica.applied, replica.voters) = (LogIndex(0), Vec::new());
                }
            }
        }
        let refusal =
            |shards, reports: &[NodeReport]| judge(&catalog, &file(2, "", shards), reports, &SlotUsages::new()).refusal;
        for shards in ["a:3", "a:3 b:123:0", "b:123"] {
            assert_eq!(refusal(shards, &reports).is_some(), is_lost, "{lost_disks} disks, {shards}");
            assert_eq!(refusal(shards, &reports[..2]), None, "the silent node may have the data");
        }
        assert_eq!(refusal("a:31 b:123", &reports), None, "other shards can still be repaired");
    }
}

#[test]
fn a_node_above_its_limit_can_be_replaced_by_an_equal_one() {
    let catalog = founded("", "a:1 b:1");
    let mut reports = reports(&catalog, 1400);
    let blocked =
        |reports: &[NodeReport]| judge(&catalog, &file(2, "", "a:2 b:2"), reports, &SlotUsages::new()).hindrances.len();
    assert_eq!(blocked(&reports), 0);
    reports[1].own_limits = Some(OwnLimits::new(1300, None));
    assert_eq!(blocked(&reports), 1);
}
