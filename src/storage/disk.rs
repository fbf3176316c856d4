//! The file system abstraction. Storage gets its files from a [`Disk`], so the same code runs on a real file system and on a
//! simulated one that loses unsynced data ([`super::simulated`]).
//!
//! It offers only what the log, snapshots and the data directory need. The contract of a [`Volume`]: content is durable after
//! the file's `sync`, and a create, rename or remove is durable after `sync_dir` of its directory. Before that, a crash may
//! keep any part of it. Out of scope: appending, seeking, memory maps.

#[cfg(not(target_os = "linux"))]
mod elsewhere;
#[cfg(target_os = "linux")]
mod linux;
#[allow(clippy::disallowed_methods, reason = "this is the seam")]
mod system;

use std::ops::{Deref, DerefMut};
use std::path::{Path, PathBuf};
use std::sync::Arc;
use std::time::Duration;
use std::{fmt, io, thread};

use super::error::StorageError;
use super::parallel;
#[cfg(not(target_os = "linux"))]
use elsewhere as calls;
#[cfg(target_os = "linux")]
use linux as calls;
use system::System;

pub use calls::{is_mounted, keep_room, read_cached};

/// A file system. Its methods return plain operating system errors, and [`Disk`] adds the paths.
pub trait Volume: Send + Sync {
    /// Creates one directory, readable only by its owner. Fails with `AlreadyExists` if the name is taken.
    fn create_dir(&self, path: &Path) -> io::Result<()>;
    /// The names in a directory.
    fn list_dir(&self, path: &Path) -> io::Result<Vec<String>>;
    /// Creates or truncates a file.
    fn create(&self, path: &Path) -> io::Result<Box<dyn VolumeFile>>;
    /// Opens a file for reading and writing.
    fn open(&self, path: &Path) -> io::Result<Box<dyn VolumeFile>>;
    /// Renames a file within its directory, replacing any existing file.
    fn rename(&self, from: &Path, to: &Path) -> io::Result<()>;
    /// Unlinks a file.
    fn remove(&self, path: &Path) -> io::Result<()>;
    /// Makes the names in a directory durable.
    fn sync_dir(&self, path: &Path) -> io::Result<()>;
    /// Locks a file exclusively, creating it if needed. Fails with `WouldBlock` if it is already locked.
    fn lock(&self, path: &Path) -> io::Result<Box<dyn Send + Sync>>;
    /// The free bytes that the directory's file system reports.
    fn free_bytes(&self, path: &Path) -> io::Result<u64>;
    /// Which file a path names. The default suits a file system that nothing else changes.
    fn identify(&self, _path: &Path) -> io::Result<FileId> {
        Ok(FileId::default())
    }
    /// What tells a file from its copies. The default suits a file system on which nothing is copied.
    fn birth(&self, _path: &Path) -> io::Result<FileBirth> {
        Ok(FileBirth::default())
    }
    /// Whether the directory's files are kept in memory, as in a tmpfs.
    fn is_in_memory(&self, _path: &Path) -> bool {
        false
    }
}

/// Identifies a file across restarts and mounts, which the device number would not. A copy has another inode or birth time.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, serde::Serialize, serde::Deserialize)]
pub struct FileBirth {
    inode: u64,
    /// Unix nanoseconds, unless the file system has no birth times.
    born_ns: Option<u64>,
}

/// An open file of a [`Volume`].
#[allow(clippy::len_without_is_empty, reason = "nobody asks whether a file is empty")]
pub trait VolumeFile: Send + Sync {
    /// Fills the buffer. Returns fewer bytes only at the end of the file.
    fn read_at(&self, offset: u64, buffer: &mut [u8]) -> io::Result<usize>;
    /// Writes all bytes.
    fn write_at(&self, offset: u64, bytes: &[u8]) -> io::Result<()>;
    /// Makes content and length durable (fdatasync).
    fn sync(&self) -> io::Result<()>;
    /// Switches to direct I/O. Returns `false`, and changes nothing, if that is unsupported. After `true`, only whole blocks
    /// ([`BLOCK_BYTES`]) may be written, at block-aligned offsets, from a [`BlockBuffer`] or equally aligned memory.
    fn bypass_cache(&self) -> io::Result<bool>;
    fn len(&self) -> io::Result<u64>;
    /// Preallocates `len` bytes and sets the length, so that writes within it cannot run out of space. New space reads as zero.
    /// Returns `false` if the file system cannot preallocate, and only the length was set.
    fn allocate(&self, len: u64) -> io::Result<bool>;
    /// Zeroes the bytes from `from` to `to` without writing them, on a file system that tracks unwritten extents. Otherwise returns
    /// `false` and changes nothing. After an out-of-space error, the range may have lost its preallocation.
    fn blank(&self, from: u64, to: u64) -> io::Result<bool>;
    /// Truncates to this length. A shorter file is left unchanged.
    fn shrink(&self, len: u64) -> io::Result<()>;
    /// Whether no name is left for the file, so that it ends with this process.
    fn is_deleted(&self) -> bool {
        false
    }
}

/// What tells a file from any other, for as long as it is open.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct FileId {
    device: u64,
    inode: u64,
}

/// Bytes of a file to free at once. Some file systems discard freed space immediately (ext4 with `discard`), and no sync completes
/// until the disk has processed that: 25 to 60 ms for 130 MB.
pub const FREED_BYTES: u64 = 1 << 20;
/// The pause between two such pieces, in which others can use the disk.
const FREEING_PAUSE: Duration = Duration::from_millis(2);

/// The part of a whole file that one thread reads at a time.
const READ_PART_BYTES: usize = 4 << 20;

/// The block size for direct I/O. No disk in use has larger sectors.
pub const BLOCK_BYTES: usize = 4096;

/// A block-aligned buffer of whole blocks.
#[derive(Debug)]
pub struct BlockBuffer {
    memory: Box<[u8]>,
    start: usize,
}

impl BlockBuffer {
    /// A zeroed buffer of this many blocks.
    pub fn new(blocks: usize) -> Self {
        let memory = vec![0; (blocks + 1) * BLOCK_BYTES].into_boxed_slice();
        let start = memory.as_ptr().align_offset(BLOCK_BYTES);
        Self { memory, start }
    }
}

impl Deref for BlockBuffer {
    type Target = [u8];

    fn deref(&self) -> &[u8] {
        &self.memory[self.start..][..self.memory.len() - BLOCK_BYTES]
    }
}

impl DerefMut for BlockBuffer {
    fn deref_mut(&mut self) -> &mut [u8] {
        let len = self.memory.len() - BLOCK_BYTES;
        &mut self.memory[self.start..][..len]
    }
}

/// A handle to a file system. Cheap to clone.
#[derive(Clone)]
pub struct Disk(Arc<dyn Volume>);

/// An exclusive lock, released on drop or when the process exits.
pub struct DiskLock {
    _held: Box<dyn Send + Sync>,
}

/// An open file and its path.
pub struct DiskFile {
    path: PathBuf,
    file: Box<dyn VolumeFile>,
}

impl Disk {
    pub fn system() -> Self {
        Self(Arc::new(System))
    }

    /// Wraps another file system implementation.
    pub fn of(volume: Arc<dyn Volume>) -> Self {
        Self(volume)
    }

    /// Durably creates a directory and its parents, unless it exists.
    pub fn create_dir(&self, path: &Path) -> Result<(), StorageError> {
        match self.0.create_dir(path) {
            Ok(()) => self.sync_dir(parent(path)),
            Err(error) if error.kind() == io::ErrorKind::AlreadyExists => Ok(()),
            Err(error) if error.kind() == io::ErrorKind::NotFound && parent(path) != path => {
                self.create_dir(parent(path))?;
                self.0.create_dir(path).map_err(failed("create the directory", path))?;
                self.sync_dir(parent(path))
            }
            Err(error) => Err(failed("create the directory", path)(error)),
        }
    }

    /// The names in a directory, sorted, without those that file systems and file servers add. `None` if there is no such directory.
    pub fn list_dir(&self, path: &Path) -> Result<Option<Vec<String>>, StorageError> {
        match self.0.list_dir(path) {
            Ok(mut names) => {
                names.retain(|name| !is_hidden(name));
                names.sort_unstable();
                Ok(Some(names))
            }
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("list the directory", path)(error)),
        }
    }

    /// Creates or truncates a file.
    pub fn create(&self, path: &Path) -> Result<DiskFile, StorageError> {
        let file = self.0.create(path).map_err(failed("create the file", path))?;
        Ok(DiskFile { path: path.to_path_buf(), file })
    }

    /// Opens a file for reading and writing. `None` if it does not exist.
    pub fn open(&self, path: &Path) -> Result<Option<DiskFile>, StorageError> {
        match self.0.open(path) {
            Ok(file) => Ok(Some(DiskFile { path: path.to_path_buf(), file })),
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(None),
            Err(error) => Err(failed("open the file", path)(error)),
        }
    }

    /// Renames a file within its directory, replacing any existing file.
    pub fn rename(&self, from: &Path, to: &Path) -> Result<(), StorageError> {
        self.0.rename(from, to).map_err(failed("rename the file", from))
    }

    /// Like [`Disk::rename`], but a missing file is not an error. Returns whether it existed.
    pub fn rename_if_there(&self, from: &Path, to: &Path) -> Result<bool, StorageError> {
        match self.0.rename(from, to) {
            Err(error) if error.kind() == io::ErrorKind::NotFound => Ok(false),
            renamed => renamed.map(|()| true).map_err(failed("rename the file", from)),
        }
    }

    /// Creates or replaces a file, durably and atomically: a crash leaves either the old content or the new. Only for
    /// directories that Pontoon owns; an operator's files need a [`WholeFile`](super::WholeFile).
    pub fn replace(&self, path: &Path, content: &[u8]) -> Result<(), StorageError> {
        self.replace_with(path, |_| content)
    }

    /// Like [`Self::replace`], with content that depends on the new file, whose temporary path it gets.
    pub fn replace_with<T: AsRef<[u8]>>(
        &self,
        path: &Path,
        content: impl FnOnce(&Path) -> T,
    ) -> Result<(), StorageError> {
        let file = self.create(&temporary_path(path))?;
        file.write_at(0, content(file.path()).as_ref())?;
        file.sync()?;
        self.rename(file.path(), path)?;
        self.sync_dir(parent(path))
    }

    pub fn remove(&self, path: &Path) -> Result<(), StorageError> {
        self.0.remove(path).map_err(failed("remove the file", path))
    }

    /// Removes a possibly large file in pieces of [`FREED_BYTES`], so that other syncs are not delayed for long. Takes about
    /// 3 ms per piece. A missing file is not an error.
    pub fn remove_piecemeal(&self, path: &Path) -> Result<(), StorageError> {
        let Some(file) = self.open(path)? else { return Ok(()) };
        let mut left = file.len()?;
        while left > FREED_BYTES {
            left -= FREED_BYTES;
            file.shrink(left)?;
            thread::sleep(FREEING_PAUSE);
        }
        match self.0.remove(path) {
            Err(error) if error.kind() != io::ErrorKind::NotFound => Err(failed("remove the file", path)(error)),
            _ => Ok(()),
        }
    }

    /// Makes the names in a directory durable.
    pub fn sync_dir(&self, path: &Path) -> Result<(), StorageError> {
        self.0.sync_dir(path).map_err(failed("sync the directory", path))
    }

    /// The free bytes of the directory's file system. `None` if it does not report them.
    pub fn free_bytes(&self, dir: &Path) -> Option<u64> {
        self.0.free_bytes(dir).ok()
    }

    /// Which file or directory a path names.
    pub fn identify(&self, path: &Path) -> Result<FileId, StorageError> {
        self.0.identify(path).map_err(failed("find the file", path))
    }

    /// Whether it is certain that nothing has this path. Any other error leaves that unknown.
    pub fn lacks(&self, path: &Path) -> bool {
        self.identify(path).is_err_and(|error| error.is_gone())
    }

    pub fn birth(&self, path: &Path) -> Option<FileBirth> {
        self.0.birth(path).ok()
    }

    /// Sets the function that tells how much of the process's memory a tmpfs may still take.
    pub fn limit_tmpfs(room_bytes: fn() -> Option<u64>) {
        system::limit_tmpfs(room_bytes);
    }

    /// Whether the directory's files take memory, and are lost when the machine restarts.
    pub fn is_in_memory(&self, dir: &Path) -> bool {
        self.0.is_in_memory(dir)
    }

    /// Fails with a disk-full error if fewer than `bytes` are free. Succeeds if the free space is unknown.
    pub fn leave_free(&self, dir: &Path, bytes: u64) -> Result<(), StorageError> {
        if self.free_bytes(dir).is_some_and(|free| free < bytes) {
            let full = io::Error::from_raw_os_error(libc::ENOSPC);
            return Err(failed("keep space for the log in", dir)(full));
        }
        Ok(())
    }

    /// Locks a file exclusively, creating it if needed.
    pub fn lock(&self, path: &Path) -> Result<DiskLock, StorageError> {
        match self.0.lock(path) {
            Ok(held) => Ok(DiskLock { _held: held }),
            Err(error) if error.kind() == io::ErrorKind::WouldBlock => {
                Err(StorageError::InUse { path: path.to_path_buf() })
            }
            Err(error) => Err(failed("lock the file", path)(error)),
        }
    }
}

impl fmt::Debug for Disk {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("Disk")
    }
}

impl fmt::Debug for DiskLock {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        f.write_str("DiskLock")
    }
}

impl fmt::Debug for DiskFile {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        write!(f, "DiskFile({})", self.path.display())
    }
}

impl DiskFile {
    /// The name under which the file was opened, or the one given since by [`DiskFile::rename`].
    pub fn path(&self) -> &Path {
        &self.path
    }

    /// Renames the file within its directory, replacing any existing file.
    pub fn rename(&mut self, disk: &Disk, to: &Path) -> Result<(), StorageError> {
        disk.rename(&self.path, to)?;
        self.path = to.to_path_buf();
        Ok(())
    }

    #[allow(clippy::len_without_is_empty, reason = "nobody asks whether a file is empty")]
    pub fn len(&self) -> Result<u64, StorageError> {
        self.file.len().map_err(failed("measure the file", &self.path))
    }

    /// Whether no name is left for the file, so that it ends with this process.
    pub fn is_deleted(&self) -> bool {
        self.file.is_deleted()
    }

    /// Fills the buffer from this offset. An early end of file counts as corruption.
    pub fn read_at(&self, offset: u64, buffer: &mut [u8]) -> Result<(), StorageError> {
        let read = self.file.read_at(offset, buffer).map_err(|error| self.failed_at("read", offset, error))?;
        if read < buffer.len() {
            return Err(StorageError::damaged(&self.path, offset + read as u64, "the file ends here"));
        }
        Ok(())
    }

    pub fn read_all(&self) -> Result<Vec<u8>, StorageError> {
        self.read_all_over(Vec::new(), 1)
    }

    /// Reads the whole content into a reused buffer, because allocating memory takes longer than filling it.
    pub fn read_all_over(&self, mut content: Vec<u8>, threads: usize) -> Result<Vec<u8>, StorageError> {
        let len = usize::try_from(self.len()?).unwrap_or(usize::MAX);
        if content.len() != len {
            content = vec![0; len];
        }
        let read = |(number, part): (usize, &mut [u8])| self.read_at((number * READ_PART_BYTES) as u64, part);
        parallel::map(threads, content.chunks_mut(READ_PART_BYTES).enumerate(), read)
            .into_iter()
            .collect::<Result<(), _>>()?;
        Ok(content)
    }

    /// Writes all bytes from this offset on.
    pub fn write_at(&self, offset: u64, bytes: &[u8]) -> Result<(), StorageError> {
        self.file.write_at(offset, bytes).map_err(|error| self.failed_at("write", offset, error))
    }

    /// Makes content and length durable. `from` is the start of the unsynced data, for the error message.
    pub fn sync_from(&self, from: u64) -> Result<(), StorageError> {
        self.file.sync().map_err(|error| self.failed_at("sync", from, error))
    }

    /// Makes content and length of a new file durable.
    pub fn sync(&self) -> Result<(), StorageError> {
        self.sync_from(0)
    }

    /// Switches to direct I/O if possible, after which writes must be whole blocks: see [`VolumeFile::bypass_cache`].
    /// A write and its sync then take a fifth less time, and a quarter less CPU time.
    pub fn bypass_cache(&self) -> Result<bool, StorageError> {
        self.file.bypass_cache().map_err(failed("enable direct I/O for the file", &self.path))
    }

    /// Preallocates `len` bytes and sets the length. Returns `false` if only the length was set.
    pub fn allocate(&self, len: u64) -> Result<bool, StorageError> {
        self.file.allocate(len).map_err(failed("reserve space for the file", &self.path))
    }

    /// Zeroes a range without writing it. Returns `false` if that is unsupported: see [`VolumeFile::blank`].
    pub fn blank(&self, from: u64, to: u64) -> Result<bool, StorageError> {
        self.file.blank(from, to).map_err(|error| self.failed_at("zero the space", from, error))
    }

    /// Truncates to this length. A shorter file is left unchanged.
    pub fn shrink(&self, len: u64) -> Result<(), StorageError> {
        self.file.shrink(len).map_err(|error| self.failed_at("free the space", len, error))
    }

    fn failed_at(&self, action: &'static str, offset: u64, source: io::Error) -> StorageError {
        StorageError::Io { action, path: self.path.clone(), offset: Some(offset), source: Arc::new(source) }
    }
}

/// The temporary name of a file while [`Disk::replace`] writes it.
pub(super) fn temporary_path(path: &Path) -> PathBuf {
    let mut name = path.as_os_str().to_owned();
    name.push(".tmp");
    name.into()
}

/// Whether a name is one that a file system, a file server or a desktop adds, such as `.snapshot`, `.zfs`, `.nfs0001` or `@eaDir`. No name
/// of ours is.
fn is_hidden(name: &str) -> bool {
    const NAMES: [&str; 7] = [
        "lost+found",
        "~snapshot",
        "$RECYCLE.BIN",
        "System Volume Information",
        "Network Trash Folder",
        "Thumbs.db",
        "desktop.ini",
    ];
    name.starts_with(['.', '@', '#']) || NAMES.iter().any(|known| known.eq_ignore_ascii_case(name))
}

pub(super) fn parent(path: &Path) -> &Path {
    match path.parent() {
        Some(parent) if parent.as_os_str().is_empty() => Path::new("."),
        Some(parent) => parent,
        None => path,
    }
}

pub(super) fn failed<'a>(action: &'static str, path: &'a Path) -> impl FnOnce(io::Error) -> StorageError + 'a {
    move |source| StorageError::Io { action, path: path.to_path_buf(), offset: None, source: Arc::new(source) }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_real_disk_keeps_its_contract() {
        let temporary = tempfile::tempdir().unwrap();
        let disk = Disk::system();
        let dir = temporary.path().join("a/b");
        assert_eq!(disk.list_dir(&dir).unwrap(), None);
        disk.create_dir(&dir).unwrap();
        disk.create_dir(&dir).unwrap();

        let mut file = disk.create(&dir.join("x")).unwrap();
        file.allocate(8192).unwrap();
        file.write_at(4096, b"pontoon").unwrap();
        file.sync().unwrap();
        file.rename(&disk, &dir.join("y")).unwrap();
        disk.sync_dir(&dir).unwrap();
        assert_eq!(disk.list_dir(&dir).unwrap(), Some(vec!["y".to_owned()]));
        assert!(disk.open(&dir.join("x")).unwrap().is_none());

        disk.leave_free(&dir, 1).unwrap();
        assert!(disk.leave_free(&dir, u64::MAX).unwrap_err().is_out_of_space());

        let content = disk.open(&dir.join("y")).unwrap().unwrap().read_all().unwrap();
        assert_eq!((content.len(), &content[4096..4103]), (8192, &b"pontoon"[..]));
        let error = file.read_at(8190, &mut [0; 4]).unwrap_err();
        assert!(error.to_string().contains("y: damaged at byte 8192"), "{error}");
    }

    #[test]
    fn what_is_written_past_the_cache_is_read_through_it() {
        let temporary = tempfile::tempdir().unwrap();
        let (disk, path) = (Disk::system(), temporary.path().join("x"));
        let file = disk.create(&path).unwrap();
        file.allocate(4 * BLOCK_BYTES as u64).unwrap();
        file.write_at(0, &[1; 4 * BLOCK_BYTES]).unwrap();
        let bypasses = file.bypass_cache().unwrap();
        let mut blocks = BlockBuffer::new(2);
        blocks.fill(2);
        assert_eq!((blocks.len(), blocks.as_ptr().addr() % BLOCK_BYTES), (2 * BLOCK_BYTES, 0));
        file.write_at(BLOCK_BYTES as u64, &blocks).unwrap();
        file.sync().unwrap();
        let content = disk.open(&path).unwrap().unwrap().read_all().unwrap();
        let firsts: Vec<u8> = content.iter().step_by(BLOCK_BYTES).copied().collect();
        assert_eq!(firsts, [1, 2, 2, 1]);
        let is_blank = file.blank(BLOCK_BYTES as u64, 2 * BLOCK_BYTES as u64).unwrap();
        let content = disk.open(&path).unwrap().unwrap().read_all().unwrap();
        let firsts: Vec<u8> = content.iter().step_by(BLOCK_BYTES).copied().collect();
        assert_eq!(firsts, [1, if is_blank { 0 } else { 2 }, 2, 1]);
        // What half a block says depends on the file system; that it is told apart does not.
        assert!(!bypasses || file.write_at(1, &blocks[..100]).is_err());
    }

    #[test]
    fn a_file_of_any_size_can_be_removed_a_little_at_a_time() {
        let temporary = tempfile::tempdir().unwrap();
        let (disk, path) = (Disk::system(), temporary.path().join("x"));
        disk.remove_piecemeal(&path).unwrap();
        for len in [0, 1, FREED_BYTES, 3 * FREED_BYTES + 1] {
            disk.create(&path).unwrap().write_at(0, &vec![7; usize::try_from(len).unwrap()]).unwrap();
            disk.remove_piecemeal(&path).unwrap();
            assert!(disk.open(&path).unwrap().is_none(), "{len}");
        }
        let file = disk.create(&path).unwrap();
        file.write_at(0, b"pontoon").unwrap();
        file.shrink(9).unwrap();
        file.shrink(4).unwrap();
        assert_eq!(file.read_all().unwrap(), b"pont");
    }

    #[test]
    fn a_lock_has_one_holder() {
        let temporary = tempfile::tempdir().unwrap();
        let path = temporary.path().join("LOCK");
        let held = Disk::system().lock(&path).unwrap();
        assert!(matches!(Disk::system().lock(&path), Err(StorageError::InUse { .. })));
        drop(held);
        Disk::system().lock(&path).unwrap();
    }
}
