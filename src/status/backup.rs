//! The cluster's last backup, for `status`.

use serde::Serialize;

use super::gather::Gathered;
use crate::net::Clock;

/// The latest point in time that a backup has reported to the nodes as restorable.
#[derive(Debug, Serialize)]
pub struct BackupStatus {
    until_ms: u64,
    age_ms: u64,
}

impl BackupStatus {
    /// Returns `None` if no backup has reported to any node since that node started.
    pub fn of(gathered: &Gathered) -> Option<Self> {
        let replicas = gathered.reports().flat_map(|report| &report.replicas);
        let until_ms = replicas.filter_map(|replica| replica.activity.backup_until_ms).max()?;
        Some(Self { until_ms, age_ms: Clock::system().wall().get().saturating_sub(until_ms) })
    }

    pub fn line(&self) -> String {
        format!(
            "backup: up to {}, {} ago",
            crate::backup::times::date(self.until_ms),
            crate::protocol::prose::duration(self.age_ms)
        )
    }
}
