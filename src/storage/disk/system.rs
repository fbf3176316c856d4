//! The real file system. This is the only place that uses `std::fs` for a node's data.

use std::fs::{self, DirBuilder, File, OpenOptions, TryLockError};
use std::io;
use std::os::unix::fs::{DirBuilderExt, FileExt, MetadataExt, OpenOptionsExt};
use std::path::Path;
use std::sync::OnceLock;

use super::{FileBirth, FileId, Volume, VolumeFile, calls};

pub struct System;

const DIRECTORY_MODE: u32 = 0o700;
const FILE_MODE: u32 = 0o600;

static TMPFS_ROOM: OnceLock<fn() -> Option<u64>> = OnceLock::new();

/// Makes every tmpfs report no more free space than `room_bytes` returns, because its files take the process's memory.
pub fn limit_tmpfs(room_bytes: fn() -> Option<u64>) {
    TMPFS_ROOM.get_or_init(|| room_bytes);
}

impl Volume for System {
    fn create_dir(&self, path: &Path) -> io::Result<()> {
        DirBuilder::new().mode(DIRECTORY_MODE).create(path)
    }

    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>> {
        fs::read_dir(path)?.map(|entry| Ok(entry?.file_name().to_string_lossy().into_owned())).collect()
    }

    fn create(&self, path: &Path) -> io::Result<Box<dyn VolumeFile>> {
        let mut options = OpenOptions::new();
        let file = options.read(true).write(true).create(true).truncate(true).mode(FILE_MODE).open(path)?;
        Ok(Box::new(file))
    }

    fn open(&self, path: &Path) -> io::Result<Box<dyn VolumeFile>> {
        Ok(Box::new(OpenOptions::new().read(true).write(true).open(path)?))
    }

    fn rename(&self, from: &Path, to: &Path) -> io::Result<()> {
        fs::rename(from, to)
    }

    fn remove(&self, path: &Path) -> io::Result<()> {
        fs::remove_file(path)
    }

    fn sync_dir(&self, path: &Path) -> io::Result<()> {
        File::open(path)?.sync_all()
    }

    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>> {
        let mut options = OpenOptions::new();
        let file = options.write(true).create(true).truncate(false).mode(FILE_MODE).open(path)?;
        match file.try_lock() {
            Ok(()) => Ok(Box::new(file)),
            Err(TryLockError::WouldBlock) => Err(io::ErrorKind::WouldBlock.into()),
            Err(TryLockError::Error(error)) => Err(error),
        }
    }

    fn free_bytes(&self, path: &Path) -> io::Result<u64> {
        let about = rustix::fs::statvfs(path)?;
        // The kernel would kill the process long before such a file system is full.
        let memory_bytes =
            if self.is_in_memory(path) { TMPFS_ROOM.get().and_then(|room_bytes| room_bytes()) } else { None };
        Ok((about.f_bavail * about.f_frsize).min(memory_bytes.unwrap_or(u64::MAX)))
    }

    fn identify(&self, path: &Path) -> io::Result<FileId> {
        let about = fs::metadata(path)?;
        Ok(FileId { device: about.dev(), inode: about.ino() })
    }

    fn birth(&self, path: &Path) -> io::Result<FileBirth> {
        let about = fs::metadata(path)?;
        let born = about.created().ok().and_then(|time| time.duration_since(std::time::UNIX_EPOCH).ok());
        Ok(FileBirth { inode: about.ino(), born_ns: born.map(|born| born.as_nanos() as u64) })
    }

    #[cfg(target_os = "linux")]
    fn is_in_memory(&self, path: &Path) -> bool {
        const TMPFS_MAGIC: u32 = 0x0102_1994;
        // The directory may not exist yet.
        let existing = path.ancestors().map(|dir| if dir.as_os_str().is_empty() { Path::new(".") } else { dir });
        let about = existing.map(rustix::fs::statfs).find_map(Result::ok);
        about.is_some_and(|about| about.f_type as u32 == TMPFS_MAGIC)
    }
}

impl VolumeFile for File {
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize> {
        let mut filled = 0;
        while filled < buffer.len() {
            match FileExt::read_at(self, &mut buffer[filled..], offset + filled as u64) {
                Ok(0) => break,
                Ok(read) => filled += read,
                Err(error) if error.kind() == io::ErrorKind::Interrupted => {}
                Err(error) => return Err(error),
            }
        }
        Ok(filled)
    }

    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()> {
        self.write_all_at(bytes, offset)
    }

    fn sync(&self) -> io::Result<()> {
        self.sync_data()
    }

    fn bypass_cache(&self) -> io::Result<bool> {
        calls::bypass_cache(self)
    }

    fn len(&self) -> io::Result<u64> {
        Ok(self.metadata()?.len())
    }

    fn shrink(&self, len: u64) -> io::Result<()> {
        if VolumeFile::len(self)? > len { self.set_len(len) } else { Ok(()) }
    }

    fn allocate(&self, len: u64) -> io::Result<bool> {
        let is_reserved = calls::reserve(self, len)?;
        // Without preallocation, a full disk is detected only by a write.
        if !is_reserved {
            self.set_len(len)?;
        }
        Ok(is_reserved)
    }

    fn blank(&self, from: u64, to: u64) -> io::Result<bool> {
        calls::blank(self, from, to)
    }

    fn is_deleted(&self) -> bool {
        self.metadata().map_or_else(|error| error.kind() == io::ErrorKind::StaleNetworkFileHandle, |it| it.nlink() == 0)
    }
}
