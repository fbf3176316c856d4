//! The records of poison entries: one small document per replica that has one (docs/internals/poison.md).
//!
//! Invariant: a seal stays until its replica is destroyed, whichever of the main thread and the watchdog writes last.

use std::collections::BTreeSet;
use std::path::PathBuf;
use std::sync::{Arc, Mutex};

use crate::net::lock;
use crate::planted::{self, Bug};
use crate::protocol::reports::poison::PoisonRecord;
use crate::storage::document::{read_document, write_document};
use crate::storage::{Disk, StorageError};
use crate::topology::{ReplicaId, ShardId};

/// A record lists at most this many earlier entries.
const EARLIER_MAX: usize = 1024;

/// A handle for any thread.
#[derive(Clone)]
pub struct PoisonFiles {
    disk: Disk,
    dir: PathBuf,
    writing: Arc<Mutex<()>>,
}

impl PoisonFiles {
    pub(super) fn new(disk: Disk, dir: PathBuf) -> Self {
        Self { disk, dir, writing: Arc::default() }
    }

    fn path(&self, shard: ShardId) -> PathBuf {
        self.dir.join(format!("poison-{shard}"))
    }

    /// The record of this replica. One that an earlier replica of the shard has left does not count.
    pub(super) fn read(&self, shard: ShardId, replica: ReplicaId) -> Result<Option<PoisonRecord>, StorageError> {
        let record: Option<PoisonRecord> = read_document(&self.disk, &self.path(shard))?;
        Ok(record.filter(|record| record.replica == replica))
    }

    /// Stores a record durably. The entry of the stored record, if it is another, is added to the earlier ones: the next start may replay it.
    pub fn save(&self, shard: ShardId, record: &PoisonRecord) -> Result<(), StorageError> {
        let _writing = lock(&self.writing);
        if planted::is(Bug::SealForgotten) && record.is_sealed {
            return Ok(());
        }
        let stored = self.read(shard, record.replica)?;
        if !record.is_sealed && stored.as_ref().is_some_and(|stored| stored.is_sealed) {
            return Ok(());
        }
        let index_of = |record: &PoisonRecord| record.entry.as_ref().map(|entry| entry.place.index);
        let mut earlier = BTreeSet::new();
        if let Some(stored) = stored {
            earlier.extend(index_of(&stored));
            earlier.extend(stored.earlier);
        }
        earlier.retain(|index| Some(*index) != index_of(record));
        let excess = earlier.len().saturating_sub(EARLIER_MAX);
        let record = PoisonRecord { earlier: earlier.into_iter().skip(excess).collect(), ..record.clone() };
        write_document(&self.disk, &self.path(shard), &record)
    }

    pub(super) fn remove(&self, shard: ShardId) -> Result<(), StorageError> {
        let path = self.path(shard);
        if self.disk.open(&path)?.is_some() {
            self.disk.remove(&path)?;
            self.disk.sync_dir(&self.dir)?;
        }
        Ok(())
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::poison::{ApplyFailure, EntryPlace, PoisonEntry};
    use crate::storage::simulated::SimulatedDisk;
    use crate::topology::LogIndex;

    #[test]
    fn a_seal_outlasts_a_crash_and_a_late_record_but_not_its_replica() {
        let machine = SimulatedDisk::new(1);
        let files = PoisonFiles::new(machine.disk(), "/".into());
        let (shard, replica) = (ShardId(1), ReplicaId(4));
        let sealed =
            PoisonRecord { replica, entry: None, earlier: Vec::new(), is_sealed: true, has_other_history: false };
        files.save(shard, &sealed).unwrap();
        files.save(shard, &PoisonRecord { is_sealed: false, ..sealed.clone() }).unwrap();
        machine.crash();
        assert_eq!(files.read(shard, replica).unwrap(), Some(sealed));
        assert_eq!(files.read(shard, ReplicaId(5)).unwrap(), None);
        files.remove(shard).unwrap();
        assert_eq!(files.read(shard, replica).unwrap(), None);
    }

    #[test]
    fn a_record_keeps_the_entries_that_it_has_replaced() {
        let files = PoisonFiles::new(SimulatedDisk::new(1).disk(), "/".into());
        let (shard, replica) = (ShardId(1), ReplicaId(4));
        let entry = |index| PoisonEntry {
            place: EntryPlace { index: LogIndex(index), part: 0 },
            failure: ApplyFailure::Timeout,
            was_starting: false,
            summary: None,
        };
        for index in [Some(5), None, Some(7), Some(9), Some(9)] {
            let record = PoisonRecord {
                replica,
                entry: index.map(entry),
                earlier: Vec::new(),
                is_sealed: false,
                has_other_history: false,
            };
            files.save(shard, &record).unwrap();
        }
        let stored = files.read(shard, replica).unwrap().unwrap();
        assert_eq!((stored.entry, stored.earlier), (Some(entry(9)), vec![LogIndex(5), LogIndex(7)]));
    }
}
