//! The settings of a `[[shard]]` other than its name and nodes.
//!
//! The file and the catalog share this type. It is compared, copied and stored as a whole, so a new key cannot be forgotten anywhere.

use serde::{Deserialize, Serialize};

use super::parse::Keys;

pub(super) const SHARD_KEYS: Keys = Keys::of_first_release(&["name", "nodes", "weight", "kind"]);

/// The settings of a shard. They are flattened into its catalog record, so a new field needs `serde(default)` and must be omitted when it
/// has the default value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSettings {
    /// Its share of the slots.
    pub weight: u32,
}

impl ShardSettings {
    /// Those of the catalog's own group, which owns no slots.
    pub const CATALOG: Self = Self { weight: 0 };
}
