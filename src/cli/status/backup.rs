//! The cluster's backups, for `status`.

use serde::Serialize;

use super::gather::Gathered;
use crate::net::Clock;
use crate::protocol::prose::{date, duration};
use crate::protocol::reports::backups::{BackupState, BackupSummary};

/// The latest point in time that any backup can restore.
#[derive(Debug, Serialize)]
pub struct BackupStatus {
    until_ms: u64,
    age_ms: u64,
}

impl BackupStatus {
    /// Returns `None` if nothing can be restored.
    pub fn of(backups: &[BackupSummary]) -> Option<Self> {
        BackupSummary::latest_ms(backups).map(Self::until)
    }

    fn until(until_ms: u64) -> Self {
        Self { until_ms, age_ms: Clock::system().wall().get().saturating_sub(until_ms) }
    }

    pub fn line(&self) -> String {
        format!("backup: up to {}, {} ago", date(self.until_ms), duration(self.age_ms))
    }
}

/// Every backup that the cluster knows. Nothing is known while no node answers.
pub fn all(gathered: &Gathered) -> Vec<BackupSummary> {
    let reports = Vec::from_iter(gathered.reports().flat_map(|report| report.backups.iter().cloned()));
    let catalog = gathered.catalog.as_ref().filter(|_| !gathered.is_silent());
    catalog.map_or_else(Vec::new, |catalog| BackupSummary::all(catalog, &reports))
}

/// One line for each backup, or one that says that there is none.
pub fn lines(backups: &[BackupSummary]) -> Vec<String> {
    let line = |backup: &BackupSummary| {
        let until = backup.until_ms.map(|until_ms| BackupStatus::until(until_ms).line());
        let until = until.unwrap_or_else(|| "backup: nothing to restore".to_owned());
        let state = match backup.health.state {
            BackupState::OneOff => "one-off",
            BackupState::Starting => "taking its first full copy",
            BackupState::Running => "continuous",
            BackupState::Lagging => "lagging",
            BackupState::Failing => "failing",
            BackupState::Unrestorable => "waiting for a new full copy",
            BackupState::Stopped => "stopped",
        };
        format!("{until}, in {} ({state})", backup.destination)
    };
    if backups.is_empty() { vec!["backup: none".to_owned()] } else { backups.iter().map(line).collect() }
}

pub fn refusal_line(destination: &str) -> String {
    format!(
        "backup: {destination} is refused, because another cluster with this ID was writing there; unless this cluster \
         is the clone, run `pontoon backup --force`"
    )
}
