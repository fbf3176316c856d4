//! The backups that the catalog records. The record outlives the backup's process and every node, so a backup that stops is missed until
//! an operator retires it.

use serde::{Deserialize, Serialize};

use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, CatalogOutcome};

/// The most continuous backups of one cluster. Of the one-off backups, only the newest is recorded.
pub const BACKUPS_MAX: usize = 16;
const DESTINATION_BYTES_MAX: usize = 4096;

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupRecord {
    /// The ID in its manifest.
    pub id: u64,
    /// Its URL, or the absolute path of its directory.
    pub destination: String,
    /// Whether it is expected to keep running.
    pub is_continuous: bool,
    /// Its latest restore point when it was recorded, in Unix milliseconds. A running backup reports newer ones to the nodes directly.
    pub until_ms: Option<u64>,
}

/// A backup that another cluster with this ID was writing. One of the two clusters is a clone.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RefusedBackup {
    /// The ID in its manifest.
    pub id: u64,
    pub destination: String,
}

impl RefusedBackup {
    /// A destination can be spelled in several ways, and gets a new ID if it is emptied.
    pub fn is_same(&self, other: &Self) -> bool {
        self.id == other.id || self.destination == other.destination
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum BackupChange {
    /// Adds or updates a backup.
    Record {
        record: BackupRecord,
        /// Whether it supersedes other backups with its destination, as after the destination was emptied. A process sets this only once,
        /// because two machines may use the same path, and would otherwise displace each other for ever.
        supersedes: bool,
    },
    /// Forgets the backups with this destination.
    Retire { destination: String },
    /// Records or lifts a refusal.
    Refuse { backup: RefusedBackup, is_refused: bool },
}

impl Catalog {
    pub(super) fn apply_backup(&mut self, change: &BackupChange) -> CatalogOutcome {
        match self.backups_after(change) {
            Err(reason) => self.refused(reason),
            Ok((backups, refused)) if backups == self.backups && refused == self.refused_backups => {
                CatalogOutcome::Same { version: self.version }
            }
            Ok((backups, refused)) => {
                self.refused_backups = refused;
                self.backups = backups;
                self.changed()
            }
        }
    }

    fn backups_after(&self, change: &BackupChange) -> Result<(Vec<BackupRecord>, Vec<RefusedBackup>), String> {
        let mut refused = self.refused_backups.clone();
        let mut backups = self.backups.clone();
        match change {
            BackupChange::Retire { destination } => backups.retain(|it| it.destination != *destination),
            BackupChange::Record { record: BackupRecord { destination, .. }, .. }
            | BackupChange::Refuse { backup: RefusedBackup { destination, .. }, .. }
                if destination.len() > DESTINATION_BYTES_MAX =>
            {
                return Err(format!("a destination has at most {DESTINATION_BYTES_MAX} bytes"));
            }
            BackupChange::Refuse { backup, is_refused } => {
                refused.retain(|it| !it.is_same(backup));
                if *is_refused {
                    refused.insert(0, backup.clone());
                    refused.truncate(BACKUPS_MAX);
                }
            }
            BackupChange::Record { record, supersedes } => {
                let is_same = |it: &BackupRecord| {
                    it.id == record.id || *supersedes && record.is_continuous && it.destination == record.destination
                };
                // A one-off run does not excuse the continuous backup that has stopped in the same destination.
                let is_continuous = record.is_continuous || backups.iter().any(|it| is_same(it) && it.is_continuous);
                backups.retain(|it| !is_same(it) && (is_continuous || it.is_continuous));
                backups.push(BackupRecord { is_continuous, ..record.clone() });
                backups.compact_sort_by(|a, b| (&a.destination, a.id).cmp(&(&b.destination, b.id)));
            }
        }
        if backups.iter().filter(|it| it.is_continuous).count() > BACKUPS_MAX {
            return Err(format!("there are {BACKUPS_MAX} continuous backups already: `--retire` one of them"));
        }
        Ok((backups, refused))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    #[test]
    fn a_continuous_backup_stays_until_it_is_retired_or_superseded() {
        let text = "version = 1\n[[node]]\nname = 'n1'\naddr = 'h:1'\n[[shard]]\nname = 'a'\nnodes = ['n1']\n";
        let mut catalog =
            Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(text, "f").unwrap(), &Default::default());
        assert!(!String::from_utf8(catalog.encode()).unwrap().contains("backups"));
        let record = |id, destination: &str, is_continuous, supersedes| BackupChange::Record {
            record: BackupRecord { id, destination: destination.to_owned(), is_continuous, until_ms: None },
            supersedes,
        };
        for (change, expected) in [
            (record(1, "/a", false, true), &[(1, false)][..]),
            (record(2, "/b", true, true), &[(1, false), (2, true)]),
            (record(3, "/c", false, true), &[(2, true), (3, false)]),
            (record(2, "/b", false, true), &[(2, true), (3, false)]),
            (record(4, "/b", true, true), &[(4, true), (3, false)]),
            (record(2, "/b", true, false), &[(2, true), (4, true), (3, false)]),
            (BackupChange::Retire { destination: "/b".to_owned() }, &[(3, false)]),
        ] {
            catalog.apply_backup(&change);
            assert_eq!(Vec::from_iter(catalog.backups.iter().map(|it| (it.id, it.is_continuous))), expected);
            assert_eq!(catalog.apply_backup(&change), CatalogOutcome::Same { version: 1 });
        }
        let mut add = |id| catalog.apply_backup(&record(id, "/d", true, false));
        assert!((10..10 + BACKUPS_MAX as u64).all(|id| matches!(add(id), CatalogOutcome::Accepted { .. })));
        assert!(matches!(add(99), CatalogOutcome::Refused { .. }));
    }
}
