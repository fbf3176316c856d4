//! A node's load report for operators: the load of its proxies and of its own port, and the big keys of its shards.

use std::cmp::Reverse;

use super::Telemetry;
use super::survey::Survey;
use crate::node::shell::runtime::load_reports;
use crate::node::workers::Scope;
use crate::protocol::reports::measures::{BigKey, MeasuresReport};
use crate::topology::compact::CompactSort;

/// Maximum big keys reported per shard.
const BIG_KEYS_OF_SHARD_MAX: usize = 64;
/// Maximum big keys reported in total.
const BIG_KEYS_MAX: usize = 1024;

impl Telemetry {
    pub async fn measures(&self) -> MeasuresReport {
        let survey = Survey::of(&self.node, big_keys).await;
        let node = self.node.borrow();
        let mut loads = load_reports::current(node.connections(), node.now());
        loads.extend(self.own_port.load());
        MeasuresReport { loads, big_keys: biggest(survey.answers.into_iter().flatten().collect()) }
    }
}

fn big_keys(Scope { engine, .. }: Scope<'_>) -> Vec<BigKey> {
    let mut keys = Vec::new();
    for replica in engine.replicas().filter(|replica| replica.group().leads() || replica.group().leader().is_none()) {
        let Some(keyspace) = replica.keyspace() else { continue };
        keys.extend(keyspace.big_keys(replica.shard(), BIG_KEYS_OF_SHARD_MAX));
    }
    biggest(keys)
}

fn biggest(mut keys: Vec<BigKey>) -> Vec<BigKey> {
    keys.compact_sort_by_key(|key| Reverse(key.bytes));
    keys.truncate(BIG_KEYS_MAX);
    keys
}
