//! The segments that the log needs, for other threads that check whether they are still on disk.

use std::io::ErrorKind;
use std::ops::Range;
use std::path::{Path, PathBuf};
use std::sync::Arc;

use arc_swap::ArcSwap;

use super::segment::segment_path;
use crate::storage::disk::{Disk, FileId, failed};
use crate::storage::error::StorageError;

/// Clones share the same state.
#[derive(Clone, Debug)]
pub struct LiveSegments {
    disk: Disk,
    dir: PathBuf,
    known: Arc<ArcSwap<Known>>,
}

#[derive(Debug, Default)]
struct Known {
    /// The generations of the sealed segments. The active one follows them.
    sealed: Range<u64>,
    active: FileId,
}

impl LiveSegments {
    pub(super) fn new(disk: &Disk, dir: &Path, oldest: u64, active: u64) -> Result<Self, StorageError> {
        let live = Self { disk: disk.clone(), dir: dir.to_path_buf(), known: Arc::default() };
        live.advance(oldest, active)?;
        Ok(live)
    }

    /// Records a new active segment. Call this before retiring those below `oldest`.
    pub(super) fn advance(&self, oldest: u64, active: u64) -> Result<(), StorageError> {
        assert!(oldest <= active, "the active segment is live");
        let file = self.disk.identify(&segment_path(&self.dir, active))?;
        self.known.store(Arc::new(Known { sealed: oldest..active, active: file }));
        Ok(())
    }

    /// Fails if the active segment's path names no file, or another one. The directory is then not the one that was opened, so nothing
    /// may be added to it.
    pub fn check_in_place(&self) -> Result<(), StorageError> {
        self.displaced().map_or(Ok(()), |path| Err(failed("find the open log at", &path)(ErrorKind::NotFound.into())))
    }

    /// A live segment that is missing or replaced. A segment that is being retired may appear so once.
    pub fn missing(&self) -> Option<PathBuf> {
        let sealed = self.known.load().sealed.clone();
        let mut paths = sealed.map(|generation| segment_path(&self.dir, generation));
        self.displaced().or_else(|| paths.find(|path| self.disk.lacks(path)))
    }

    fn displaced(&self) -> Option<PathBuf> {
        let known = self.known.load_full();
        let path = segment_path(&self.dir, known.sealed.end);
        let is_displaced =
            self.disk.identify(&path).map_or_else(|error| error.is_gone(), |found| found != known.active);
        // Once it is sealed, the segment may be retired at any time.
        (is_displaced && Arc::ptr_eq(&known, &self.known.load())).then_some(path)
    }
}
