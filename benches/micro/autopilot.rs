//! One round of automatic placement for 1,000 shards on 100 nodes in four zones, from the nodes' reports to the decisions.

use std::collections::BTreeMap;
use std::hint::black_box;

use criterion::Criterion;
use pontoon::cluster::scheduler::autopilot::{Facts, Round, losses};
use pontoon::protocol::internal::control::NodeReport;
use pontoon::topology::{Catalog, ClusterId, Level, NodeName, ReplicaRecord, ShardRecord, ShardsConfig};
use serde_json::json;

fn file(version: u64, nodes: usize) -> ShardsConfig {
    let node = |n: usize| format!("[[node]]\nname = 'n{n}'\naddr = '10.0.0.{n}:7001'\nzone = 'z{}'\n", n % 4);
    let text = format!(
        "version = {version}\n[placement]\nshards = 1000\nreplicas = 3\n{}",
        String::from_iter((0..nodes).map(node))
    );
    ShardsConfig::parse(&text, "shards.toml").expect("it is valid")
}

fn report(catalog: &Catalog, node: &NodeName) -> NodeReport {
    let replica = |(shard, replica): (&ShardRecord, &ReplicaRecord)| {
        json!({
            "shard": shard.id, "name": shard.name, "replica": replica.id, "term": 1, "applied": 9, "committed": 9, "keys": 1,
            "role": if shard.replicas[0] == *replica { "leader" } else { "follower" }, "bytes": 1 << 30, "slots": 16,
            "readable": true, "voters": Vec::from_iter(shard.replicas.iter().map(|it| it.id)),
        })
    };
    let replicas = Vec::from_iter(catalog.replicas_on(node).map(replica));
    serde_json::from_value(json!({"node": node, "revision": 1, "version": 1, "replicas": replicas}))
        .expect("it is a report")
}

pub fn rounds(criterion: &mut Criterion) {
    for (name, before, after) in
        [("at rest", 100, 100), ("growing from 4 nodes", 4, 100), ("shrinking to 50 nodes", 100, 50)]
    {
        let catalog = Catalog::found(ClusterId(1), 0, &file(1, before), &BTreeMap::new());
        let catalog = Catalog { level: Level::NEWEST, ..catalog }.after(&file(2, after)).expect("it is accepted");
        let reports = Vec::from_iter(catalog.nodes.keys().map(|node| report(&catalog, node)));
        let round = || Round::of(black_box(&catalog), &Facts::of(&catalog, &reports), 0);
        assert!(before == after || !round().commands.is_empty());
        criterion.bench_function(&format!("a round, {name}"), |bencher| bencher.iter(round));
        if before == after {
            let facts = Facts::of(&catalog, &reports);
            criterion.bench_function("what each loss would stop", |bencher| {
                bencher.iter(|| losses(black_box(&catalog), &facts))
            });
        }
    }
}
