//! The cluster's backups, for `status`.

use serde::Serialize;

use super::gather::Gathered;
use crate::net::Clock;
use crate::protocol::prose::{date, duration};
use crate::protocol::reports::backups::{BackupState, BackupSummary};
use crate::topology::gates::BACKUP_RECORDS_FROM;

/// The latest point in time that any backup can restore.
#[derive(Debug, Serialize)]
pub struct BackupStatus {
    until_ms: u64,
    age_ms: u64,
}

impl BackupStatus {
    /// Returns `None` if nothing can be restored.
    pub fn of(gathered: &Gathered, backups: &[BackupSummary]) -> Option<Self> {
        // Nodes of release 0.2.0 report only this time.
        let may_be_older = gathered.catalog.as_ref().is_some_and(|catalog| catalog.level < BACKUP_RECORDS_FROM);
        let replicas = gathered.reports().flat_map(|report| &report.replicas).filter(|_| may_be_older);
        let of_replicas = replicas.filter_map(|replica| replica.activity.backup_until_ms).max();
        BackupSummary::latest_ms(backups).max(of_replicas).map(Self::until)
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
pub fn lines(backups: &[BackupSummary], latest: Option<&BackupStatus>) -> Vec<String> {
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
        match &backup.destination {
            Some(destination) => format!("{until}, in {destination} ({state})"),
            None => until,
        }
    };
    match (backups, latest) {
        ([], None) => vec!["backup: none".to_owned()],
        ([], Some(latest)) => vec![latest.line()],
        _ => backups.iter().map(line).collect(),
    }
}

pub fn refusal_line(destination: &str) -> String {
    format!(
        "backup: {destination} is refused, because another cluster with this ID was writing there; unless this cluster \
         is the clone, run `pontoon backup --force`"
    )
}
