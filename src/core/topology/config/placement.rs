//! The keys of `shards.toml` that leave replicas to the cluster: `[placement]`, a node's `capacity`, and a shard's `replicas`.

use serde::{Deserialize, Serialize};

use super::memory::parse_disk_bytes;
use super::parse::{Keys, Reader, Section, shown};
use super::{NODE_WEIGHT_MAX, NodeConfig, REPLICAS_MAX, REPLICAS_SAFE, SHARDS_MAX, ShardsConfig};
use crate::topology::flag_values::duration;
use crate::topology::history::MEASURED_SLOTS_FROM;

pub(super) const REPAIR_AFTER_MS_DEFAULT: u64 = 600_000;
const REPAIR_AFTER_MS_MIN: u64 = 60_000;
/// From this many replicas on, an automatic catalog has as many.
const CATALOG_VOTERS_LARGE: usize = 5;

const SHARD_BYTES_DEFAULT: u64 = 4 << 30;

const PLACEMENT_KEYS: Keys = Keys {
    first: &["shards", "replicas", "repair_after"],
    later: &[("slots", MEASURED_SLOTS_FROM), ("max_shards", MEASURED_SLOTS_FROM), ("shard_size", MEASURED_SLOTS_FROM)],
};

/// What slots are balanced by.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "lowercase")]
pub enum SlotBalance {
    #[default]
    Count,
    /// By size and load.
    Measured,
}

impl SlotBalance {
    #[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
    const fn is_count(&self) -> bool {
        matches!(self, Self::Count)
    }
}

/// `[placement]`.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PlacementConfig {
    /// The number of shards, including those with a table.
    pub shards: usize,
    /// The voters of each automatic shard.
    pub replicas: usize,
    /// How long a node may be silent before its replicas are rebuilt. `None` means never.
    pub repair_after_ms: Option<u64>,
    #[serde(default, skip_serializing_if = "SlotBalance::is_count")]
    pub slots: SlotBalance,
    /// The cluster may add shards up to this number, which is at least `shards`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub max_shards: Option<usize>,
    /// `shard_size`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub shard_bytes: Option<u64>,
}

impl PlacementConfig {
    pub const fn is_measured(&self) -> bool {
        !self.slots.is_count()
    }

    /// The nearest number of shards between `shards` and `max_shards`.
    pub fn allowed_count(&self, shards: usize) -> usize {
        shards.clamp(self.shards, self.max_shards.unwrap_or(self.shards))
    }

    /// The mean size above which a shard is added.
    pub fn shard_bytes_max(&self) -> u64 {
        self.shard_bytes.unwrap_or(SHARD_BYTES_DEFAULT)
    }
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
        let slots = self.slot_balance(&section);
        let max_shards = self.max_shards(&section, shards, slots);
        let shard_bytes = self.shard_bytes(&section);
        Some(PlacementConfig {
            shards: shards?,
            replicas: replicas?,
            repair_after_ms,
            slots: slots?,
            max_shards,
            shard_bytes,
        })
    }

    fn slot_balance(&mut self, section: &Section<'_>) -> Option<SlotBalance> {
        let Some(value) = section.get("slots") else { return Some(SlotBalance::Count) };
        let word = self.word(value, "slots")?;
        match word.text {
            "count" => Some(SlotBalance::Count),
            "measured" => Some(SlotBalance::Measured),
            other => {
                self.broken(word.start, format!("`slots` is `count` or `measured`, not `{}`", shown(other)));
                None
            }
        }
    }

    /// `shards` and `slots` are `None` if they are invalid, which has been reported already.
    fn max_shards(
        &mut self,
        section: &Section<'_>,
        shards: Option<usize>,
        slots: Option<SlotBalance>,
    ) -> Option<usize> {
        let value = section.get("max_shards")?;
        let most = self.integer(value, "max_shards", 1..=SHARDS_MAX as u64)? as usize;
        let rule = match shards {
            _ if slots == Some(SlotBalance::Count) => "`max_shards` needs `slots = \"measured\"`: add that".to_owned(),
            Some(shards) if most < shards => format!("`max_shards` is at least `shards`: raise it to {shards}"),
            _ => return Some(most),
        };
        self.broken(value.span().start, rule);
        None
    }

    fn shard_bytes(&mut self, section: &Section<'_>) -> Option<u64> {
        let value = section.get("shard_size")?;
        let bytes = match value.get_ref().is_integer() {
            true => Some(self.integer(value, "shard_size", 1..=i64::MAX as u64)?),
            false => value.get_ref().as_str().and_then(parse_disk_bytes).filter(|bytes| *bytes > 0),
        };
        let rule = match bytes {
            None => "`shard_size` is a number of bytes above 0, like 1000000, \"500mb\" or \"4gb\"",
            Some(_) if section.get("max_shards").is_none() => {
                "`shard_size` needs `max_shards`: add it, or delete the key"
            }
            Some(_) => return bytes,
        };
        self.broken(value.span().start, rule);
        None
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
