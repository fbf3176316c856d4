//! Recognizes a data directory that was copied, and so may lack writes that its node has acknowledged.
//!
//! A file in the directory holds its own inode and birth time. A copy keeps the content, but not those. The file is replaced at each start,
//! so that restoring older files in place shows too. A volume that is mounted elsewhere keeps both, and so does a snapshot of the block
//! device, which only the other nodes can recognize.

use crate::storage::disk::FileBirth;
use crate::storage::{DataDir, StorageError};
use crate::topology::gates::DIRECTORY_ORIGINS_FROM;

/// An operator confirms a copy by deleting this file.
const ORIGIN_DOCUMENT: &str = "origin";

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) enum DirectoryOrigin {
    Unrecorded,
    Original,
    /// Its replicas have not all caught up since it was copied.
    Copy,
}

impl DirectoryOrigin {
    pub fn of(dir: &DataDir) -> Result<Self, StorageError> {
        Ok(match dir.read_document::<Option<FileBirth>>(ORIGIN_DOCUMENT)? {
            None => Self::Unrecorded,
            Some(recorded) if recorded == dir.birth(ORIGIN_DOCUMENT) => {
                // On a full disk, the old file stays valid.
                let _ = dir.write_birth(ORIGIN_DOCUMENT);
                Self::Original
            }
            Some(_) => {
                tracing::warn!(
                    "{0} is a copy, and may lack acknowledged writes, so its replicas vote only once they have caught up or have heard \
                     from all other replicas. If it is the newest copy and other nodes are lost, delete {0}/{ORIGIN_DOCUMENT} and \
                     restart the node",
                    dir.path().display()
                );
                Self::Copy
            }
        })
    }

    pub fn record_if_new(&mut self, dir: &DataDir) -> Result<(), StorageError> {
        let may_record = dir.identity().level >= DIRECTORY_ORIGINS_FROM;
        if *self == Self::Unrecorded && may_record { self.record(dir) } else { Ok(()) }
    }

    pub fn record(&mut self, dir: &DataDir) -> Result<(), StorageError> {
        dir.write_birth(ORIGIN_DOCUMENT)?;
        *self = Self::Original;
        Ok(())
    }
}
