//! The temporary file to which a node writes a frozen copy when it needs the memory (docs/internals/containers.md).

use std::fs::File;
use std::io;
use std::os::unix::fs::FileExt;
use std::path::PathBuf;

use crate::node::shell::runtime::Node;
use crate::storage::Disk;

/// Unwritten pages count against a container and cannot be dropped, so the file is synced whenever it has grown by this much.
const UNSYNCED_BYTES_MAX: u64 = 4 << 20;

/// Where the file goes.
pub struct SpillPlace {
    pub disk: Disk,
    pub dir: PathBuf,
    /// The free space that it must leave.
    pub kept_bytes: u64,
}

impl SpillPlace {
    pub fn of(node: &Node) -> Self {
        let (disk, dir) = node.data().scratch_place();
        // A file in a tmpfs would free no memory.
        let kept_bytes =
            if node.data().is_in_memory() { u64::MAX } else { 2 * node.supervisor().disks().wanted_bytes() };
        Self { disk, dir, kept_bytes }
    }
}

/// It has no name, so a crash leaves nothing behind.
pub struct SpillFile {
    file: File,
    place: SpillPlace,
    length: u64,
    synced_bytes: u64,
}

impl SpillFile {
    pub fn create(place: SpillPlace) -> io::Result<Self> {
        Ok(Self { file: tempfile::tempfile_in(&place.dir)?, place, length: 0, synced_bytes: 0 })
    }

    pub const fn length(&self) -> u64 {
        self.length
    }

    /// After an error, the earlier bytes can still be read.
    pub fn append(&mut self, bytes: &[u8]) -> io::Result<()> {
        self.place.disk.leave_free(&self.place.dir, self.place.kept_bytes).map_err(io::Error::other)?;
        self.file.write_all_at(bytes, self.length)?;
        if self.length - self.synced_bytes >= UNSYNCED_BYTES_MAX {
            self.file.sync_data()?;
            self.synced_bytes = self.length;
        }
        self.length += bytes.len() as u64;
        Ok(())
    }

    pub fn read(&self, offset: u64, length: usize) -> io::Result<Vec<u8>> {
        let mut bytes = vec![0; length];
        self.file.read_exact_at(&mut bytes, offset).map(|()| bytes)
    }
}
