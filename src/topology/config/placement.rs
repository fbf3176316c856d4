//! The keys of `shards.toml` that leave replicas to the cluster: `[placement]`, a node's `capacity`, and a shard's `replicas`.

use serde::{Deserialize, Serialize};

use super::parse::{Keys, Reader, Section, shown};
use super::{NODE_WEIGHT_MAX, NodeConfig, REPLICAS_MAX, REPLICAS_SAFE, SHARDS_MAX, ShardsConfig};
use crate::topology::flag_values::duration;

pub(super) const REPAIR_AFTER_MS_DEFAULT: u64 = 600_000;
const REPAIR_AFTER_MS_MIN: u64 = 60_000;
/// From this many replicas on, an automatic catalog has as many.
const CATALOG_VOTERS_LARGE: usize = 5;

const PLACEMENT_KEYS: Keys = Keys::of_first_release(&["shards", "replicas", "repair_after"]);

/// `[placement]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementConfig {
    /// The number of shards, including those with a table.
    pub shards: usize,
    /// The voters of each automatic shard.
    pub replicas: usize,
    /// How long a node may be silent before its replicas are rebuilt. `None` means never.
    pub repair_after_ms: Option<u64>,
}

impl ShardsConfig {
    pub fn shard_count(&self) -> usize {
        self.placement.map_or(self.shards.len(), |placement| placement.shards)
    }

    /// The number of the catalog's voters, if the cluster places them.
    pub fn automatic_catalog(&self) -> Option<usize> {
        let placement = self.placement.filter(|_| self.catalog_nodes.is_none())?;
        Some(match eligible(&self.nodes).count() {
            _ if placement.replicas >= CATALOG_VOTERS_LARGE => CATALOG_VOTERS_LARGE,
            REPLICAS_SAFE.. => REPLICAS_SAFE,
            _ => 1,
        })
    }
}

fn eligible(nodes: &[NodeConfig]) -> impl Iterator<Item = &NodeConfig> {
    nodes.iter().filter(|node| node.capacity > 0)
}

/// The nodes of the file, if all of them are valid. Otherwise counting them would only add a misleading error.
pub(super) type ValidNodes<'a> = Option<&'a [NodeConfig]>;

impl Reader<'_> {
    pub(super) fn placement(&mut self, root: &Section<'_>, nodes: ValidNodes<'_>) -> Option<PlacementConfig> {
        let section = self.table(root, "placement", "[placement]", PLACEMENT_KEYS)?;
        let tables = root.get("shard").and_then(|value| value.get_ref().as_array()).map_or(0, |tables| tables.len());
        let shards = self.required(&section, "shards").and_then(|value| {
            let shards = self.integer(value, "shards", 1..=SHARDS_MAX as u64)? as usize;
            if shards < tables {
                let rule = format!("`shards` includes the {tables} [[shard]] tables: raise it, or delete a table");
                self.broken(value.span().start, rule);
            }
            Some(shards)
        });
        let replicas = self.required(&section, "replicas").and_then(|_| self.replica_count(&section, nodes));
        let repair_after_ms = self.repair_after_ms(&section);
        Some(PlacementConfig { shards: shards?, replicas: replicas?, repair_after_ms })
    }

    pub(super) fn replica_count(&mut self, section: &Section<'_>, nodes: ValidNodes<'_>) -> Option<usize> {
        let value = section.get("replicas")?;
        let replicas = self.integer(value, "replicas", 1..=REPLICAS_MAX as u64)? as usize;
        if let Some(count) = nodes.map(|nodes| eligible(nodes).count()).filter(|count| *count < replicas) {
            let rule = format!(
                "`replicas = {replicas}` needs as many nodes with a `capacity` above 0, and the file has {count}: add a \
                 [[node]], or lower `replicas`"
            );
            self.broken(value.span().start, rule);
        }
        Some(replicas)
    }

    fn repair_after_ms(&mut self, section: &Section<'_>) -> Option<u64> {
        let Some(value) = section.get("repair_after") else { return Some(REPAIR_AFTER_MS_DEFAULT) };
        let word = self.word(value, "repair_after").filter(|word| word.text != "never")?;
        let ms = duration(word.text).ok().map(|time| time.as_millis() as u64).filter(|ms| *ms >= REPAIR_AFTER_MS_MIN);
        if ms.is_none() {
            let rule = "`repair_after` is `never`, or at least a minute, like `90s`, `10m` or `2h`";
            self.broken(word.start, format!("{rule}, not `{}`", shown(word.text)));
        }
        ms
    }

    pub(super) fn capacity(&mut self, root: &Section<'_>, node: &Section<'_>) -> u32 {
        self.needs_placement(root, node, "capacity");
        let capacity = node.get("capacity");
        let capacity = capacity.and_then(|value| self.integer(value, "capacity", 0..=u64::from(NODE_WEIGHT_MAX)));
        capacity.map_or(1, |capacity| capacity as u32)
    }

    pub(super) fn needs_placement(&mut self, root: &Section<'_>, section: &Section<'_>, key: &str) {
        if let (Some(value), None) = (section.get(key), root.get("placement")) {
            self.broken(value.span().start, format!("`{key}` needs a [placement] table: add one, or delete the key"));
        }
    }

    /// A node without a zone could share one with any other, so no spread could be promised.
    pub(super) fn check_zones(&mut self, root: &Section<'_>, nodes: &[Section<'_>]) {
        let has_zone = |node: &&Section<'_>| node.get("zone").is_some();
        if root.get("placement").is_some()
            && nodes.iter().any(|node| has_zone(&node))
            && let Some(node) = nodes.iter().find(|node| !has_zone(node))
        {
            self.broken(node.start, "with [placement], all nodes have a `zone` or none has: give this one its zone");
        }
    }
}
