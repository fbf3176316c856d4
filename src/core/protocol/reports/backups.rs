//! The health of a cluster's backups. The catalog says which backups exist, and their processes report to every node how they are doing.
//! `status` and a node's metrics combine the two in the same way.

use serde::{Deserialize, Serialize};

use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, Level, Release};

/// A continuous backup reports every second. After this much silence it counts as stopped, which leaves time for a restart.
pub const SILENT_MS_MAX: u64 = 15_000;
/// A backup of the previous release that is silent for this long is taken to have ended.
pub const OUTDATED_SILENT_MS: u64 = 5_000;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupState {
    /// It is not expected to keep running.
    OneOff,
    /// It is taking its first full copy.
    Starting,
    Running,
    /// Its latest restore point is too old.
    Lagging,
    /// It is retrying after an error, usually of its destination.
    Failing,
    /// Nothing that it stores can be restored until it has a new full copy.
    Unrestorable,
    /// It does not report.
    Stopped,
}

impl BackupState {
    pub const fn is_problem(self) -> bool {
        !matches!(self, Self::OneOff | Self::Starting | Self::Running)
    }
}

/// A backup's own assessment.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupHealth {
    pub state: BackupState,
    /// The cause of a problem, if it is known.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub reason: Option<String>,
}

/// The last report that a node has received from a backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupReport {
    pub id: u64,
    pub ago_ms: u64,
    pub until_ms: Option<u64>,
    pub health: BackupHealth,
    /// Why it could not start again with its `shards.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_trouble: Option<String>,
    #[serde(default)]
    pub release: Release,
}

impl BackupReport {
    /// The newest report of each backup that still runs the previous release.
    pub fn outdated<'a>(reports: impl IntoIterator<Item = &'a Self>) -> Vec<&'a Self> {
        let mut newest = Vec::from_iter(reports);
        newest.compact_sort_by_key(|report| (report.id, report.ago_ms));
        newest.dedup_by_key(|report| report.id);
        newest.retain(|report| report.release.level < Level::NEWEST && report.ago_ms < OUTDATED_SILENT_MS);
        newest
    }
}

/// What is known about one backup.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct BackupSummary {
    pub destination: String,
    #[serde(flatten)]
    pub health: BackupHealth,
    /// Its latest restore point, in Unix milliseconds.
    pub until_ms: Option<u64>,
    /// The age of its last report, if it has reported since the nodes started.
    pub silent_ms: Option<u64>,
    /// Why it could not start again with its `shards.toml`.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub file_trouble: Option<String>,
}

impl BackupSummary {
    /// Summarizes every backup, given the reports of one node or of many.
    pub fn all(catalog: &Catalog, reports: &[BackupReport]) -> Vec<Self> {
        let newest = |id| reports.iter().filter(|report| report.id == id).min_by_key(|report| report.ago_ms);
        // A backup without a record was retired.
        let recorded = catalog.backups.iter().map(|record| {
            let report = newest(record.id).filter(|report| report.health.state != BackupState::OneOff);
            let health = match report {
                _ if !record.is_continuous => BackupHealth { state: BackupState::OneOff, reason: None },
                Some(report) if report.ago_ms <= SILENT_MS_MAX => report.health.clone(),
                last => {
                    BackupHealth { state: BackupState::Stopped, reason: last.and_then(|it| it.health.reason.clone()) }
                }
            };
            Self {
                destination: record.destination.clone(),
                health,
                until_ms: report.map_or(record.until_ms, |report| report.until_ms),
                silent_ms: report.map(|report| report.ago_ms),
                file_trouble: report.and_then(|report| report.file_trouble.clone()),
            }
        });
        recorded.collect()
    }

    /// The latest restore point of any of them.
    pub fn latest_ms(all: &[Self]) -> Option<u64> {
        all.iter().filter_map(|backup| backup.until_ms).max()
    }
}

#[cfg(test)]
mod tests {
    use super::BackupState::{Failing, OneOff, Running, Stopped};
    use super::*;
    use crate::topology::catalog::backups::BackupRecord;
    use crate::topology::{ClusterId, ShardsConfig};

    #[test]
    fn the_newest_report_counts_and_silence_is_a_problem_only_for_a_continuous_backup() {
        let text = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let mut catalog =
            Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(text, "f").unwrap(), &Default::default());
        let report = |state, ago_ms, until_ms| BackupReport {
            id: 1,
            ago_ms,
            until_ms,
            health: BackupHealth { state, reason: None },
            file_trouble: None,
            release: Release::own(),
        };
        let seen = |catalog: &Catalog, reports: &[BackupReport]| {
            Vec::from_iter(BackupSummary::all(catalog, reports).iter().map(|it| (it.health.state, it.until_ms)))
        };
        let (alive, old) = ([report(Running, 0, Some(9))], [report(Running, SILENT_MS_MAX + 1, Some(9))]);
        catalog.level = Level::NEWEST;
        assert_eq!(seen(&catalog, &old), [], "retired");

        catalog.backups =
            vec![BackupRecord { id: 1, destination: "/a".into(), is_continuous: true, until_ms: Some(5) }];
        assert_eq!(seen(&catalog, &alive), [(Running, Some(9))]);
        assert_eq!(seen(&catalog, &old), [(Stopped, Some(9))]);
        assert_eq!(seen(&catalog, &[]), [(Stopped, Some(5))], "all nodes have restarted");
        assert_eq!(seen(&catalog, &[report(OneOff, 0, None)]), [(Stopped, Some(5))]);
        assert_eq!(seen(&catalog, &[old[0].clone(), report(Failing, 10, None)]), [(Failing, None)]);
        catalog.backups[0].is_continuous = false;
        assert_eq!(seen(&catalog, &[]), [(OneOff, Some(5))]);
    }

    #[test]
    fn a_backup_is_outdated_until_it_ends_or_is_upgraded() {
        let (health, release) =
            (BackupHealth { state: Running, reason: None }, Release { level: Level::OLDEST, ..Release::own() });
        let old = |id, ago_ms| BackupReport {
            id,
            ago_ms,
            until_ms: None,
            health: health.clone(),
            file_trouble: None,
            release: release.clone(),
        };
        let upgraded = BackupReport { release: Release::own(), ..old(2, 10) };
        let reports = [old(1, 60_000), old(2, 900), old(3, OUTDATED_SILENT_MS), old(1, 900), upgraded, old(1, 800)];
        assert_eq!(BackupReport::outdated(&reports), [&old(1, 800)]);
    }
}
