//! The settings of a `[[shard]]` other than its name and nodes.
//!
//! The file and the catalog share this type. It is compared, copied and stored as a whole, so a new key cannot be forgotten anywhere.

use serde::{Deserialize, Serialize};

use super::parse::Keys;
use crate::topology::history::PLACEMENT_FROM;

pub(super) const SHARD_KEYS: Keys =
    Keys { first: &["name", "nodes", "weight", "kind"], later: &[("replicas", PLACEMENT_FROM)] };

/// The settings of a shard. They are flattened into its catalog record, so a new field needs `serde(default)` and must be omitted when it
/// has the default value.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSettings {
    /// Its share of the slots.
    pub weight: u32,
    /// Its number of voters, if the cluster places them.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub automatic_voters: Option<usize>,
}

impl ShardSettings {
    /// Those of a shard that is placed by hand.
    pub const fn of_weight(weight: u32) -> Self {
        Self { weight, automatic_voters: None }
    }
}
