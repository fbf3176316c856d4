//! Files that the log no longer needs. Full-size segments are kept for reuse. The rest is freed gradually, a little with each batch.
//!
//! A `.spare` file is reusable if it has the length of a segment. An `.excess` file is being freed, so its length is not durable and it
//! is never reused. A crash may undo the rename from one to the other, but it also discards any unsynced change, so the length that
//! is then found is the durable one.
//!
//! Each batch frees at least its own length, so that deletion keeps pace with writing.

use std::path::{Path, PathBuf};

use super::LogOptions;
use crate::storage::disk::{BLOCK_BYTES, Disk, DiskFile};
use crate::storage::error::StorageError;

/// Maximum number of free segments kept for reuse.
pub(super) const SPARE_SEGMENTS_MAX: usize = 2;

#[derive(Debug)]
pub(super) struct Unneeded {
    disk: Disk,
    /// The length of a reusable segment.
    segment_bytes: u64,
    /// Reusable segments.
    spares: Vec<PathBuf>,
    /// The spare to use next, and the offset up to which it is zeroed.
    next: Option<(DiskFile, u64)>,
    /// Bytes written to the log since the last zeroing step.
    written: u64,
    /// Bytes to write between two zeroing steps.
    step_bytes: u64,
    /// Whether the file system can zero a range without writing it, as far as is known.
    can_blank: bool,
    /// Files to be freed, with their lengths.
    excess: Vec<(PathBuf, u64)>,
    /// The file being freed, and its remaining length. Only one at a time, because each needs a file descriptor.
    freeing: Option<(DiskFile, u64)>,
}

impl Unneeded {
    pub(super) fn new(disk: &Disk, options: &LogOptions) -> Self {
        let segment_bytes = options.segment_bytes;
        Self {
            disk: disk.clone(),
            segment_bytes,
            spares: Vec::new(),
            next: None,
            written: 0,
            step_bytes: options.freed_bytes / 4,
            can_blank: true,
            excess: Vec::new(),
            freeing: None,
        }
    }

    /// Renames a segment to a spare. If a crash undoes the rename, opening the log repeats it.
    pub(super) fn retire(&mut self, dir: &Path, generation: u64, path: &Path) -> Result<(), StorageError> {
        let spare = dir.join(format!("{generation:016x}.spare"));
        self.disk.rename(path, &spare)?;
        self.adopt(spare)
    }

    /// Adopts an existing `.spare` or `.excess` file.
    pub(super) fn adopt(&mut self, path: PathBuf) -> Result<(), StorageError> {
        let Some(file) = self.disk.open(&path)? else { return Ok(()) };
        let length = file.len()?;
        if length == self.segment_bytes && path.extension().is_some_and(|kind| kind == "spare") {
            self.spares.push(path);
        } else {
            self.excess.push((path, length));
        }
        Ok(())
    }

    /// Takes a spare segment of this length, if there is one. Also returns whether it is all zero.
    pub(super) fn take(&mut self, length: u64) -> Result<Option<(DiskFile, bool)>, StorageError> {
        if length != self.segment_bytes {
            return Ok(None);
        }
        let next = self.next.take().map_or_else(|| self.open_spare(), |next| Ok(Some(next)))?;
        Ok(next.map(|(file, blank)| (file, blank == length)))
    }

    /// Zeroes part of the next segment, after `written` bytes of large batches went to the active one. Zeroing it all at once would stall
    /// them, and zeroing at twice the write rate finishes in time.
    pub(super) fn prepare_next(&mut self, written: u64) -> Result<(), StorageError> {
        self.written += written;
        if self.written < self.step_bytes || !self.can_blank {
            return Ok(());
        }
        let step = 2 * std::mem::take(&mut self.written);
        if self.next.is_none() {
            self.next = self.open_spare()?;
        }
        let Some((file, blank)) = self.next.as_mut().filter(|(_, blank)| *blank < self.segment_bytes) else {
            return Ok(());
        };
        let to = (*blank + step).next_multiple_of(BLOCK_BYTES as u64).min(self.segment_bytes);
        match file.blank(*blank, to) {
            Ok(true) => *blank = to,
            Ok(false) => self.can_blank = false,
            // The file may have lost reserved space, so it is no longer reusable.
            Err(error) if error.is_out_of_space() => {
                self.excess.push((file.path().to_path_buf(), self.segment_bytes));
                self.next = None;
            }
            Err(error) => return Err(error),
        }
        Ok(())
    }

    fn open_spare(&mut self) -> Result<Option<(DiskFile, u64)>, StorageError> {
        while let Some(path) = self.spares.pop() {
            if let Some(file) = self.disk.open(&path)? {
                return Ok(Some((file, 0)));
            }
        }
        Ok(None)
    }

    /// Frees up to `bytes` bytes.
    pub(super) fn free(&mut self, mut bytes: u64) -> Result<(), StorageError> {
        while bytes > 0 {
            if self.freeing.is_none() {
                self.freeing = self.next_to_free()?;
            }
            let Some((file, left)) = &mut self.freeing else { break };
            if *left > bytes {
                *left -= bytes;
                return file.shrink(*left);
            }
            bytes -= *left;
            let removed = self.disk.remove(file.path());
            self.freeing = None;
            removed?;
        }
        Ok(())
    }

    /// Frees everything, including the spares, when the disk is full. Returns whether there was anything to free.
    pub(super) fn free_all(&mut self) -> Result<bool, StorageError> {
        let had_some = self.bytes() > 0;
        self.spares.extend(self.next.take().map(|(file, _)| file.path().to_path_buf()));
        for path in std::mem::take(&mut self.spares) {
            self.excess.push((path, self.segment_bytes));
        }
        self.free(u64::MAX)?;
        Ok(had_some)
    }

    /// The total size of the files.
    pub(super) fn bytes(&self) -> u64 {
        let excess: u64 = self.excess.iter().map(|(_, length)| length).sum();
        let freeing = self.freeing.as_ref().map_or(0, |(_, left)| *left);
        self.spares() as u64 * self.segment_bytes + excess + freeing
    }

    pub(super) fn spares(&self) -> usize {
        self.spares.len() + usize::from(self.next.is_some())
    }

    fn next_to_free(&mut self) -> Result<Option<(DiskFile, u64)>, StorageError> {
        while let Some((path, length)) = self.excess.pop().or_else(|| self.surplus_spare()) {
            if let Some(mut file) = self.disk.open(&path)? {
                file.rename(&self.disk, &path.with_extension("excess"))?;
                return Ok(Some((file, length)));
            }
        }
        Ok(None)
    }

    fn surplus_spare(&mut self) -> Option<(PathBuf, u64)> {
        let spare = if self.spares() > SPARE_SEGMENTS_MAX { self.spares.pop() } else { None };
        spare.map(|path| (path, self.segment_bytes))
    }
}
