//! Warns if the nodes, the shards or the keys do not suit the setting `disk`.

use crate::cli::status::gather::Gathered;
use crate::cluster::client::feasibility::Transition;
use crate::cluster::client::operator::Operator;
use crate::node::tier::{Budget, SLACK_BYTES};
use crate::protocol::internal::control::{ControlReply, ControlRequest, NodeReport};
use crate::protocol::prose::{named, size};
use crate::topology::{Catalog, NodeName, ShardRecord};

/// A full compaction or a transfer handles a whole shard, so a shard should stay below 1/N of `disk`, and below this size.
const SHARD_ONE_IN: u64 = 8;
const SHARD_BYTES_MAX: u64 = 64 << 30;
/// Up to this size both are quick, whatever the shard's share.
const SHARD_BYTES_SMALL: u64 = 4 << 30;

/// The warnings for the catalog that an edit would result in.
pub fn warnings(catalog: &Catalog, reports: &[NodeReport]) -> Vec<String> {
    if !catalog.memory.config.has_disk() {
        return Vec::new();
    }
    small_storage(catalog, reports).into_iter().chain(large_shards(catalog)).collect()
}

/// The slots that a node will hold.
fn slots_on(catalog: &Catalog, node: &NodeName) -> u32 {
    let shards = catalog.data_shards().iter().filter(|shard| shard.replica_on(node).is_some());
    shards.map(|shard| catalog.target_count(shard.id)).sum()
}

fn small_storage(catalog: &Catalog, reports: &[NodeReport]) -> Option<String> {
    let wanted = catalog.memory.config.disk_bytes.saturating_mul(2);
    let small = reports.iter().filter(|report| slots_on(catalog, &report.node) > 0).filter_map(|report| {
        // Snapshots are about as large as their data.
        let own = report.store.map_or(report.memory_bytes, |store| store.file_bytes);
        let storage = report.disk.free_bytes?.saturating_add(own);
        (storage < wanted).then(|| format!("{} has {}", report.node, size(storage)))
    });
    Some(format!(
        "a node needs storage of twice `disk`, {}, but {}: its disk may fill up first",
        size(wanted),
        named(small)?
    ))
}

fn large_shards(catalog: &Catalog) -> Option<String> {
    let disk = catalog.memory.config.disk_bytes;
    let advised = (disk / SHARD_ONE_IN).clamp(SHARD_BYTES_SMALL, SHARD_BYTES_MAX);
    // If data spreads evenly over the slots, it stops growing when the node with the most slots is full.
    let slot_bytes = disk / u64::from(catalog.nodes.keys().map(|node| slots_on(catalog, node)).max()?.max(1));
    let bytes = |shard: &ShardRecord| slot_bytes * u64::from(catalog.target_count(shard.id));
    // Slots do not divide exactly.
    let large = || catalog.data_shards().iter().filter(|shard| bytes(shard) > advised + advised / 16);
    Some(format!(
        "shards could grow to {} ({}), which makes compaction and rebuilds slow: add shards until each stays below {}",
        size(large().map(bytes).max()?),
        named(large().map(|shard| &shard.name))?,
        size(advised)
    ))
}

/// Names the big keys that are too large to grow after an edit that sets `disk` or lowers `limit`.
pub async fn full_keys(operator: &Operator, gathered: &Gathered, transition: Transition<'_>) -> Vec<String> {
    let bytes_max = |catalog: &Catalog| {
        let config = catalog.memory.config;
        let limits =
            gathered.reports().map(|report| report.own_limits.unwrap_or_default().limit_bytes(config.limit_bytes));
        limits
            .min()
            .filter(|_| config.has_disk())
            .map_or(u64::MAX, |limit| Budget::working_set_bytes(limit, SLACK_BYTES))
    };
    let most = bytes_max(transition.after);
    if most >= bytes_max(transition.before) {
        return Vec::new();
    }
    let mut warnings = Vec::new();
    for answer in operator.ask_all(&gathered.targets(), &ControlRequest::Measures).await {
        let Ok(ControlReply::Measures(measures)) = answer else { continue };
        warnings.extend(measures.big_keys.iter().filter(|it| it.bytes >= most).map(|it| {
            format!(
                "{} `{}` in database {} has {}, and could not grow: the working set limit would be {}. Split it, or \
                 set `limit` to more than four times its size",
                it.kind,
                it.key,
                it.database,
                size(it.bytes),
                size(most)
            )
        }));
    }
    warnings
}

#[cfg(test)]
mod tests {
    use serde_json::json;

    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    /// The warnings for one node that holds 1 GiB.
    fn warned(disk: &str, shards: usize, free_gib: u64) -> Vec<String> {
        let mut text = format!("version = 1\n[memory]\nlimit = '1gb'\n{disk}\n[[node]]\nname = 'n1'\naddr = 'h:1'\n");
        text.extend((0..shards).map(|number| format!("[[shard]]\nname = 's{number}'\nnodes = ['n1']\n")));
        let catalog = Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(&text, "f").unwrap(), &Default::default());
        let report = json!({
            "node": "n1", "revision": 1, "version": 1, "replicas": [], "memory_bytes": 1 << 30, "disk_free_bytes": free_gib << 30,
        });
        warnings(&catalog, &[serde_json::from_value(report).unwrap()])
    }

    #[test]
    fn small_storage_and_large_shards_get_a_warning_and_small_clusters_do_not() {
        for (disk, shards, free_gib) in [("", 1, 0), ("disk = '4gb'", 1, 7), ("disk = '400gb'", 8, 799)] {
            assert_eq!(warned(disk, shards, free_gib), [""; 0], "{disk}");
        }
        for (disk, shards, free_gib, expected) in [
            ("disk = '4gb'", 1, 6, "twice `disk`, 8.0 GiB, but n1 has 7.0 GiB"),
            ("disk = '400gb'", 2, 800, "could grow to 200.0 GiB (s0, s1)"),
            ("disk = '1tb'", 8, 2048, "until each stays below 64.0 GiB"),
        ] {
            let found = warned(disk, shards, free_gib);
            assert!(matches!(&found[..], [one] if one.contains(expected)), "{found:?}");
        }
    }
}
