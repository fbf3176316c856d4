//! Stores task results for queues that have no majority: in memory, and as one document each in the folder `orphans` of the data directory.
//!
//! They are separate from the replicas' files, which are deleted when the cluster removes a replica.

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

use crate::protocol::internal::orphan::OrphanResult;
use crate::storage::document::{read_document, write_document};
use crate::storage::{Disk, StorageError};
use crate::topology::Database;

const FOLDER: &str = "orphans";
/// The memory limit for all results. Beyond it, a `RELEASE` waits for a leader.
const BYTES_MAX: usize = 64 << 20;
const RESULT_BYTES: usize = 256;

/// The key of a result: database, queue, task and deadline.
type Place = (Database, Vec<u8>, Vec<u8>, u64);

/// The task results that this node holds until their shard has merged them.
#[derive(Debug)]
pub struct OrphanResults {
    pub files: ResultFiles,
    /// Each result, with whether its task has been handed out again for the new deadline.
    kept: BTreeMap<Place, (OrphanResult, bool)>,
    bytes: usize,
}

/// A handle to the results' files, for other threads.
#[derive(Clone, Debug)]
pub struct ResultFiles {
    disk: Disk,
    folder: PathBuf,
}

impl OrphanResults {
    pub fn open(disk: &Disk, data: &Path) -> Result<Self, StorageError> {
        let files = ResultFiles { disk: disk.clone(), folder: data.join(FOLDER) };
        let mut results = Self { files: files.clone(), kept: BTreeMap::new(), bytes: 0 };
        // A file with an extension is an interrupted write, which was never acknowledged.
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

    /// Adds a result that is already on disk.
    pub fn keep(&mut self, result: OrphanResult) {
        self.forget(&result);
        self.bytes += bytes_of(&result);
        self.kept.insert(place_of(&result), (result, false));
    }

    pub fn forget(&mut self, result: &OrphanResult) {
        self.bytes -= self.kept.remove(&place_of(result)).map_or(0, |(kept, _)| bytes_of(&kept));
    }

    /// The latest result for a task from the replica's copy, or the task itself if there is none.
    pub fn latest(&self, task: OrphanResult) -> OrphanResult {
        let (first, last) = (place_of(&task), (task.database, task.key.clone(), task.id.clone(), u64::MAX));
        let later = self.kept.range(first..=last).rev().map(|(_, (result, _))| result);
        later.into_iter().find(|result| result.number == task.number).cloned().unwrap_or(task)
    }

    /// Hands out a queue's results whose own deadlines are now due, each once.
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

    /// Not synced: a result that reappears after a crash is offered again, which has no effect.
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
