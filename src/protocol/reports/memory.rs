//! A proxy's memory requests to nodes, for `INFO` and `CONFIG`: the JSON of
//! [`Kind::Memory`](crate::protocol::internal::frame::Kind::Memory).
//!
//! A request is `null` or a [change](crate::topology::MemoryChange), which only the catalog's leader acts on. Nodes respond immediately,
//! so the sender of a change repeats it until the responses reflect it.

use serde::{Deserialize, Serialize};

use crate::topology::Revision;
use crate::topology::config::MemoryConfig;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct MemoryReport {
    /// What counts against the limit.
    pub used_bytes: u64,
    /// The node's own limit (`--max-memory`); zero: none.
    pub own_limit_bytes: u64,
    /// The cluster's limit and policy, as currently applied by the node.
    pub config: MemoryConfig,
    /// The revision of the catalog with which those changed last.
    pub changed: Revision,
    /// Keys that its leaders evicted since it started.
    pub evicted_keys: u64,
}

impl MemoryReport {
    /// The effective limit, or zero for no limit.
    pub fn limit_bytes(&self) -> u64 {
        lower_limit(self.own_limit_bytes, self.config.limit_bytes)
    }

    /// Combines two nodes' reports: the higher usage, the lower limit, the newer settings and the sum of evictions.
    #[must_use]
    pub fn merge(self, other: Self) -> Self {
        Self {
            used_bytes: self.used_bytes.max(other.used_bytes),
            own_limit_bytes: lower_limit(self.own_limit_bytes, other.own_limit_bytes),
            evicted_keys: self.evicted_keys.saturating_add(other.evicted_keys),
            ..if other.changed > self.changed { other } else { self }
        }
    }
}

/// The lower of two limits, where zero is none.
pub fn lower_limit(one: u64, other: u64) -> u64 {
    if one == 0 || other == 0 { one.max(other) } else { one.min(other) }
}
