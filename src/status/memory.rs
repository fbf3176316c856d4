//! The memory limit and eviction section of `status`.

use serde::Serialize;

use super::gather::Gathered;
use crate::topology::config::MemoryConfig;

/// `memory` of `pontoon status --json`.
#[derive(Debug, Serialize)]
pub struct MemoryStatus {
    #[serde(flatten)]
    config: MemoryConfig,
    /// Whether `CONFIG SET` has overridden the accepted file's setting.
    set_by_client: bool,
    /// The total over the responding nodes, since each one started.
    evicted_keys: u64,
    /// Whether any node has a limit.
    #[serde(skip)]
    is_limited: bool,
}

impl MemoryStatus {
    pub fn of(gathered: &Gathered) -> Self {
        let record = gathered.catalog.as_ref().map(|catalog| catalog.memory).unwrap_or_default();
        Self {
            config: record.config,
            set_by_client: record.config != record.filed,
            evicted_keys: gathered.reports().map(|report| report.evicted_keys).sum(),
            is_limited: gathered.reports().any(|report| report.memory_limit_bytes > 0),
        }
    }

    /// A human-readable line, or `None` if all settings are at their defaults.
    pub fn line(&self) -> Option<String> {
        let origin = if self.set_by_client { " (by CONFIG SET, not as in shards.toml)" } else { "" };
        let idle = if self.config.policy.evicts() && !self.is_limited { "; no node has a limit" } else { "" };
        (self.set_by_client || self.config != MemoryConfig::default())
            .then(|| format!("memory: {}{origin}; {} keys evicted{idle}", self.config, self.evicted_keys))
    }
}
