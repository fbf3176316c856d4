//! The results that a node keeps for queues without a majority: in memory, and each as a document in `orphans/` of its data directory.
//!
//! They lie outside of any replica's files, which go when the cluster gives the replica up.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::protocol::internal::orphan::OrphanResult;
use crate::storage::document::{read_document, write_document};
use crate::storage::{Disk, StorageError};
use crate::topology::Database;

const FOLDER: &str = "orphans";
/// What all of them may take in memory. Beyond that a `RELEASE` waits for a leader.
const BYTES_MAX: usize = 64 << 20;
const RESULT_BYTES: usize = 256;

/// Queue, task, deadline.
type Place = (Database, Vec<u8>, Vec<u8>, u64);

/// See the module.
#[derive(Debug)]
pub struct OrphanResults {
    pub files: ResultFiles,
    /// Each with whether it was handed out in its turn.
    kept: BTreeMap<Place, (OrphanResult, bool)>,
    bytes: usize,
}

/// Their documents, for other threads.
#[derive(Clone, Debug)]
pub struct ResultFiles {
    disk: Disk,
    folder: PathBuf,
}

impl OrphanResults {
    /// Those that a data directory has.
    pub fn open(disk: &Disk, data: &Path) -> Result<Self, StorageError> {
        let files = ResultFiles { disk: disk.clone(), folder: data.join(FOLDER) };
        let mut results = Self { files: files.clone(), kept: BTreeMap::new(), bytes: 0 };
        // One with an ending was cut off while it was written, and never answered.
        for name in disk.list_dir(&files.folder)?.unwrap_or_default().iter().filter(|name| !name.contains('.')) {
            read_document(disk, &files.folder.join(name))?.into_iter().for_each(|result| results.keep(result));
        }
        Ok(results)
    }

    pub fn all(&self) -> impl ExactSizeIterator<Item = &OrphanResult> {
        self.kept.values().map(|(result, _)| result)
    }

    pub fn has(&self, result: &OrphanResult) -> bool {
        self.kept.contains_key(&place_of(result))
    }

    pub const fn has_room(&self) -> bool {
        self.bytes < BYTES_MAX
    }

    /// One that is on disk.
    pub fn keep(&mut self, result: OrphanResult) {
        self.forget(&result);
        self.bytes += bytes_of(&result);
        self.kept.insert(place_of(&result), (result, false));
    }

    pub fn forget(&mut self, result: &OrphanResult) {
        self.bytes -= self.kept.remove(&place_of(result)).map_or(0, |(kept, _)| bytes_of(&kept));
    }

    /// A task of the replica's copy, or the latest that was made of it.
    pub fn latest(&self, task: OrphanResult) -> OrphanResult {
        let (first, last) = (place_of(&task), (task.database, task.key.clone(), task.id.clone(), u64::MAX));
        let later = self.kept.range(first..=last).rev().map(|(_, (result, _))| result);
        later.into_iter().find(|result| result.number == task.number).cloned().unwrap_or(task)
    }

    /// Hands out results of a queue that run out in their turn, each once.
    pub fn take_due(&mut self, (database, key): (Database, &[u8]), horizon_ms: u64, count: usize) -> Vec<OrphanResult> {
        let of_queue = self.kept.range_mut((database, key.to_vec(), Vec::new(), 0)..);
        let of_queue =
            of_queue.map(|(_, kept)| kept).take_while(|(it, _)| (it.database, &it.key[..]) == (database, key));
        let due = of_queue.filter(|(result, is_handed)| !is_handed && result.deadline_ms <= horizon_ms).take(count);
        let hand_out = |(result, is_handed): &mut (OrphanResult, bool)| {
            *is_handed = true;
            result.clone()
        };
        due.map(hand_out).collect()
    }
}

impl ResultFiles {
    pub fn write(&self, result: &OrphanResult) -> Result<(), StorageError> {
        self.disk.create_dir(&self.folder)?;
        write_document(&self.disk, &self.path_of(result), result)
    }

    /// One that comes back after a crash is offered once more, and changes nothing.
    pub fn remove(&self, result: &OrphanResult) -> Result<(), StorageError> {
        self.disk.remove(&self.path_of(result))
    }

    fn path_of(&self, result: &OrphanResult) -> PathBuf {
        let place = serde_json::to_vec(&place_of(result)).expect("numbers are JSON");
        self.folder.join(format!("{:032x}", xxhash_rust::xxh3::xxh3_128(&place)))
    }
}

fn place_of(result: &OrphanResult) -> Place {
    (result.database, result.key.clone(), result.id.clone(), result.deadline_ms)
}

const fn bytes_of(result: &OrphanResult) -> usize {
    RESULT_BYTES + 2 * (result.key.len() + result.id.len()) + result.data.len()
}
