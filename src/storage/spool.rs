//! The files of spools: committed log entries that no longer fit in memory and that a follower or a backup still needs.
//!
//! Each block is one file, `u32 CRC-32 of name and content | content`, written once and removed whole. Nothing is synced, because nothing
//! depends on a spool: a lost or corrupt block only costs a snapshot transfer. All blocks are removed at startup.

use std::path::PathBuf;

use bytes::Bytes;

use super::{Disk, StorageError};

const CHECKSUM_BYTES: usize = 4;

/// The directory of a node's spools. It is created with the first block.
#[derive(Clone, Debug)]
pub struct SpoolDir {
    disk: Disk,
    dir: PathBuf,
}

impl SpoolDir {
    pub fn new(disk: &Disk, dir: PathBuf) -> Self {
        Self { disk: disk.clone(), dir }
    }

    /// Removes what an earlier process left.
    pub fn clear(&self) -> Result<(), StorageError> {
        let names = self.disk.list_dir(&self.dir)?.unwrap_or_default();
        names.iter().try_for_each(|name| self.disk.remove(&self.path(name)))
    }

    pub fn path(&self, name: &str) -> PathBuf {
        self.dir.join(name)
    }

    /// Writes a block, unless that would leave less than `keep_free` bytes on the disk. A failure leaves no file.
    pub fn write(&self, name: &str, content: &[u8], keep_free: u64) -> Result<(), StorageError> {
        self.disk.create_dir(&self.dir)?;
        self.disk.leave_free(&self.dir, keep_free.saturating_add(content.len() as u64))?;
        let file = self.disk.create(&self.path(name))?;
        let written = file.write_at(0, &checksum(name, content));
        let written = written.and_then(|()| file.write_at(CHECKSUM_BYTES as u64, content));
        // If the removal fails too, the next start repeats it.
        written.inspect_err(|_| drop(self.remove(name)))
    }

    pub fn read(&self, name: &str) -> Result<Bytes, StorageError> {
        let path = self.path(name);
        let Some(file) = self.disk.open(&path)? else {
            return Err(StorageError::Missing { path, evidence: "this process wrote it".to_owned() });
        };
        let bytes = Bytes::from(file.read_all()?);
        match bytes.split_first_chunk() {
            Some((sum, content)) if *sum == checksum(name, content) => Ok(bytes.slice(CHECKSUM_BYTES..)),
            _ => Err(StorageError::damaged(&path, 0, "the checksum of the block is wrong")),
        }
    }

    /// Removes a block, if it exists.
    pub fn remove(&self, name: &str) -> Result<(), StorageError> {
        self.disk.remove_piecemeal(&self.path(name))
    }
}

/// Includes the name, so that one block is never mistaken for another.
fn checksum(name: &str, content: &[u8]) -> [u8; CHECKSUM_BYTES] {
    let mut hasher = crc32fast::Hasher::new();
    hasher.update(name.as_bytes());
    hasher.update(content);
    hasher.finalize().to_le_bytes()
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::storage::SimulatedDisk;

    fn spool(disk: &SimulatedDisk) -> SpoolDir {
        SpoolDir::new(&disk.disk(), "/spool".into())
    }

    #[test]
    fn a_block_that_is_damaged_cut_renamed_or_missing_is_an_error() {
        let disk = SimulatedDisk::new(1);
        let spool = spool(&disk);
        spool.write("a", b"entries", 0).unwrap();
        for offset in 0..11 {
            disk.flip(&spool.path("a"), offset, 4);
            assert!(matches!(spool.read("a"), Err(StorageError::Damaged { .. })), "{offset}");
            disk.flip(&spool.path("a"), offset, 4);
        }
        assert_eq!(spool.read("a").unwrap(), b"entries"[..]);
        disk.disk().rename(&spool.path("a"), &spool.path("b")).unwrap();
        assert!(matches!(spool.read("a"), Err(StorageError::Missing { .. })));
        assert!(matches!(spool.read("b"), Err(StorageError::Damaged { .. })));
        spool.write("c", b"entries", 0).unwrap();
        for length in (0..11).rev() {
            disk.disk().open(&spool.path("c")).unwrap().unwrap().shrink(length).unwrap();
            assert!(matches!(spool.read("c"), Err(StorageError::Damaged { .. })), "{length}");
        }
    }

    #[test]
    fn a_failed_write_and_a_start_leave_nothing() {
        let disk = SimulatedDisk::new(1);
        let spool = spool(&disk);
        spool.clear().unwrap();
        disk.limit_bytes(Some(100));
        assert!(spool.write("a", &[0; 50], 60).unwrap_err().is_out_of_space());
        disk.fail_write(2);
        spool.write("a", &[0; 50], 0).unwrap_err();
        assert_eq!(disk.used_bytes(), 0);
        disk.repair();
        spool.write("a", &[0; 50], 0).unwrap();
        spool.clear().unwrap();
        assert_eq!(disk.used_bytes(), 0);
    }
}
