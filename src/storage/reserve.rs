//! Disk space reserved for the copy of the catalog, which must be writable even on a full disk. When the cluster takes replicas off this
//! node, they can be deleted to free space only after the copy is written.

use std::path::{Path, PathBuf};

use super::disk::Disk;
use super::error::StorageError;

/// A catalog of a thousand shards needs half of this.
const RESERVE_BYTES: u64 = 2 << 20;
const RESERVE_FILE: &str = "reserve";

/// A placeholder file that only occupies space.
#[derive(Debug)]
pub struct Reserve {
    disk: Disk,
    path: PathBuf,
    is_held: bool,
}

impl Reserve {
    /// The reserve of this directory. Its file may already exist.
    pub fn of(disk: &Disk, dir: &Path) -> Self {
        Self { disk: disk.clone(), path: dir.join(RESERVE_FILE), is_held: false }
    }

    /// Reserves the space, if enough is free.
    pub fn hold(&mut self) -> Result<(), StorageError> {
        if self.is_held {
            return Ok(());
        }
        let held = match self.disk.open(&self.path)? {
            Some(file) => file.len()?,
            None => 0,
        };
        if held < RESERVE_BYTES {
            let reserved = self.disk.create(&self.path).and_then(|file| file.allocate(RESERVE_BYTES));
            match reserved {
                Err(error) if error.is_out_of_space() => return self.disk.remove_piecemeal(&self.path),
                reserved => reserved?,
            };
        }
        self.is_held = true;
        Ok(())
    }

    /// Releases the space. Returns whether any was held.
    pub fn give_up(&mut self) -> Result<bool, StorageError> {
        let was_held = std::mem::take(&mut self.is_held);
        if was_held {
            // An operator who needed space may already have removed the file.
            self.disk.remove_piecemeal(&self.path)?;
        }
        Ok(was_held)
    }
}
