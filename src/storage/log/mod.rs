//! The write-ahead log (WAL). All Raft groups of a node share one segmented log, so that one write and one sync serve every
//! group that has records waiting (group commit).
//!
//! # Terms
//! A *batch* is the data of one [`SegmentLog::write`], and is atomic across a crash. It consists of *records*: a group's log
//! entries, its state, and notes of what is no longer needed. A *segment* is a preallocated file of batches. Its *generation*
//! counts all segments ever created, so stale bytes in a recycled file are never mistaken for new ones. A *checkpoint* is the
//! first batch of every segment, and repeats each group's latest state and compaction point. So a segment is needed only for
//! its entries, and the oldest one is free once all of them are compacted or replaced.
//!
//! A long entry may be written in *pieces*, in several batches and segments. It exists from the record that *joins* them, and needs
//! all their segments. Recovery drops pieces that were never joined.
//!
//! Segments are freed oldest first, when a new one is created. An idle group pins the segment of its oldest entry and all later
//! ones. [`SegmentLog::pinned_by`] reports such groups, and a snapshot followed by a compaction releases the segments.
//!
//! # What recovery may truncate
//! Batches are numbered consecutively across segments, and each carries the highest number that was durable when it was
//! written. A segment gets its final name only when its header, its checkpoint and everything before it are durable.
//! The space of a batch, and the unit after it, are zero on disk before it is written (see `segment.rs`). Hence:
//!
//! 1. A crash can only affect batches that were written after the last completed sync. All of them are at the end of the
//!    newest segment, and no batch records any of them as durable.
//! 2. After a power failure, each sector of an affected batch holds either the new data or zeros. After a process crash,
//!    the batch may also end at any byte, followed by zeros. A header lies within one sector. The last byte of a header,
//!    and of a batch, is never written as zero.
//! 3. So recovery stops at the first invalid batch N. It truncates there only if N is in the newest segment, is not its
//!    checkpoint, is torn (its header is zero or ends in zero, or its header is valid and one of its sectors or its last
//!    byte is zero), and no later header records N as synced. Any other invalid byte is corruption: it is reported with
//!    file and offset, and the log does not open.
//! 4. The truncated tail is durably erased before anything is written. Otherwise a lost batch could reappear after a new
//!    batch of the same number and length. The retained tail is rewritten and synced, because it may have been only in the
//!    page cache if the previous process was killed or its sync failed.
//!
//! One kind of corruption is indistinguishable from a torn write: the very last batch with a whole sector, or its end, turned
//! to zeros (or corrupted elsewhere while a sector of its content is zeros). The group's other replicas cover that case.
//! A missing segment is detected by a gap in the generations, at the oldest end by the newest header's `oldest` field, and at
//! the newest end by the seal in its predecessor.
//!
//! # If the directory is gone
//! The active segment stays writable, but the next one cannot be created. If the active one was moved, the write fails and may be
//! repeated once it is back. If it was deleted, nothing can ever be recovered from this log, so batches that do not fit are discarded.
//! Either way the process lives on, and [`LiveSegments`] tells it to stop accepting writes.
//!
//! A failed write or sync is fatal, because the operating system may have dropped the dirty pages. The log returns the same
//! error from every later call, and the process must exit. Out of scope: threads, and reading back the entries of this run (the
//! layer above holds them in memory, and rewrites them if they pin a segment for long).

mod batch;
mod format;
mod ledger;
mod live;
mod read;
mod recover;
mod segment;
#[cfg(test)]
mod tests;
mod unloaded;
mod unneeded;

use std::collections::BTreeMap;
use std::path::{Path, PathBuf};

pub use batch::WriteBatch;
pub use ledger::LogPosition;
pub use live::LiveSegments;
pub use recover::{Recovered, RecoveredEntry, RecoveredGroup, TornWrite};
pub use unloaded::{EntryReader, UnloadedEntries};

use self::format::{BATCH_LIMIT_BYTES, SegmentHeader};
use self::ledger::Ledger;
use self::recover::Files;
use self::segment::{Segment, batch_bytes, large_batch_bytes, length_for, segment_path};
use self::unneeded::Unneeded;
use super::disk::{Disk, DiskFile, FREED_BYTES};
use super::error::StorageError;

/// On a nearly full disk, the segment length is divided by this.
const SHORT_PARTS: u64 = 8;

/// The layout of a log. Existing segments keep the layout that they were created with.
#[derive(Clone, Debug)]
pub struct LogOptions {
    /// The length of a segment file. A batch that is longer gets a longer segment for itself.
    pub segment_bytes: u64,
    /// How much space is zeroed ahead of the batches.
    pub zero_ahead_bytes: u64,
    /// Unneeded bytes to free with each batch, or the batch's length if that is larger.
    pub freed_bytes: u64,
    /// A random number, so that a client's value cannot imitate the header of a batch.
    pub salt: u64,
    /// How many threads read the log when it is opened.
    pub recovery_threads: usize,
    /// If the live segments are longer than this together, recovery leaves all entries on disk, and returns their positions.
    pub loaded_bytes_max: u64,
}

impl Default for LogOptions {
    fn default() -> Self {
        Self {
            segment_bytes: 64 << 20,
            zero_ahead_bytes: 1 << 20,
            freed_bytes: FREED_BYTES,
            salt: 0,
            recovery_threads: 1,
            loaded_bytes_max: u64::MAX,
        }
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LogUsage {
    /// All files of the log together.
    pub disk_bytes: u64,
    /// Segments that may hold needed entries, including the active one.
    pub live_segments: usize,
    /// Segments awaiting reuse.
    pub spare_segments: usize,
    /// Bytes written to the active segment.
    pub active_bytes: u64,
}

/// The log of one node. One thread at a time uses it; batches can be filled elsewhere.
#[derive(Debug)]
pub struct SegmentLog {
    disk: Disk,
    dir: PathBuf,
    options: LogOptions,
    active: Segment,
    ledger: Ledger,
    /// The number of the last batch that was written.
    sequence: u64,
    /// The number of the last batch that is durable.
    synced: u64,
    /// The lengths of the live segments by generation; the active one included.
    lengths: BTreeMap<u64, u64>,
    live: LiveSegments,
    unneeded: Unneeded,
    poison: Option<StorageError>,
}

impl SegmentLog {
    /// Opens the log in a directory, or creates it. All recovered data is durable when this returns.
    pub fn open(disk: &Disk, dir: &Path, options: LogOptions) -> Result<(Self, Recovered), StorageError> {
        disk.create_dir(dir)?;
        let files = Files::list(disk, dir)?;
        if files.segments.is_empty() {
            return Self::create(disk, dir, &files, options);
        }
        // The directory entries may not be durable yet.
        disk.sync_dir(dir)?;
        let opened = recover::recover(disk, dir, &files, &options)?;
        let oldest = *opened.lengths.keys().next().expect("the active segment");
        let mut log = Self {
            disk: disk.clone(),
            dir: dir.to_path_buf(),
            live: LiveSegments::new(disk, dir, oldest, opened.segment.generation())?,
            unneeded: Unneeded::new(disk, &options),
            options,
            active: opened.segment,
            ledger: opened.ledger,
            sequence: opened.last_sequence,
            synced: opened.last_sequence,
            lengths: opened.lengths,
            poison: None,
        };
        log.adopt_unneeded(&files, oldest)?;
        Ok((log, opened.recovered))
    }

    /// Appends a batch. It is durable when [`Self::sync`] has returned. If the directory [is gone](StorageError::is_gone), the
    /// call may be repeated with the same batch. After any other error the log is poisoned: every later call fails with that error.
    pub fn write(&mut self, batch: &mut WriteBatch) -> Result<(), StorageError> {
        self.unless_poisoned(|log| log.write_batch(batch))
    }

    /// Makes all written batches durable. After an error the log is poisoned.
    pub fn sync(&mut self) -> Result<(), StorageError> {
        self.unless_poisoned(Self::sync_batches)
    }

    /// Whether a batch fits in the active segment. Creating the next segment takes longer than a write.
    pub fn has_room_for(&self, batch: &WriteBatch) -> bool {
        self.active.has_room(batch_bytes(batch))
    }

    pub fn live_segments(&self) -> u64 {
        self.lengths.len() as u64
    }

    pub const fn live(&self) -> &LiveSegments {
        &self.live
    }

    /// The usual length of a segment.
    pub const fn segment_bytes(&self) -> u64 {
        self.options.segment_bytes
    }

    pub fn usage(&self) -> LogUsage {
        let live: u64 = self.lengths.values().sum();
        LogUsage {
            disk_bytes: live + self.unneeded.bytes(),
            live_segments: self.lengths.len(),
            spare_segments: self.unneeded.spares(),
            active_bytes: self.active.end(),
        }
    }

    /// The groups whose entries pin the oldest needed segment. Empty while at most `needed_max` segments are needed. After a durable
    /// snapshot and a compaction of each group, the segment is freed when the next one is created.
    pub fn pinned_by(&self, needed_max: u64) -> Vec<u64> {
        // Called after each batch, so avoid scanning all groups when the limit cannot be exceeded.
        if self.lengths.len() as u64 <= needed_max {
            return Vec::new();
        }
        match self.ledger.oldest_needed() {
            Some((generation, groups)) if generation + needed_max <= self.active.generation() => groups,
            _ => Vec::new(),
        }
    }

    fn create(disk: &Disk, dir: &Path, files: &Files, options: LogOptions) -> Result<(Self, Recovered), StorageError> {
        if let Some(unneeded) = files.unneeded.first() {
            let evidence = format!("{} was one", unneeded.display());
            return Err(StorageError::Missing { path: dir.join("*.log"), evidence });
        }
        let header = SegmentHeader { generation: 1, length: options.segment_bytes, oldest: 1, salt: options.salt };
        let file = new_file(disk, dir, header.length)?;
        let mut nothing = WriteBatch::new();
        let active = Segment::create(disk, dir, file, header, (&mut nothing, 1), options.zero_ahead_bytes)?;
        let log = Self {
            disk: disk.clone(),
            dir: dir.to_path_buf(),
            live: LiveSegments::new(disk, dir, header.oldest, header.generation)?,
            unneeded: Unneeded::new(disk, &options),
            options,
            active,
            ledger: Ledger::default(),
            sequence: 1,
            synced: 1,
            lengths: [(1, header.length)].into(),
            poison: None,
        };
        Ok((log, Recovered { fresh: true, ..Recovered::default() }))
    }

    /// Handles files left by a crash: segments older than the oldest needed one, spares, and partly created segments.
    fn adopt_unneeded(&mut self, files: &Files, oldest: u64) -> Result<(), StorageError> {
        for path in &files.temporary {
            self.disk.remove(path)?;
        }
        for path in &files.unneeded {
            self.unneeded.adopt(path.clone())?;
        }
        for (generation, path) in files.segments.range(..oldest) {
            self.unneeded.retire(&self.dir, *generation, path)?;
        }
        Ok(())
    }

    fn unless_poisoned(&mut self, act: impl FnOnce(&mut Self) -> Result<(), StorageError>) -> Result<(), StorageError> {
        if let Some(error) = &self.poison {
            return Err(error.clone());
        }
        let outcome = act(self);
        self.poison = outcome.as_ref().err().filter(|error| !error.is_gone()).cloned();
        outcome
    }

    fn write_batch(&mut self, batch: &mut WriteBatch) -> Result<(), StorageError> {
        if batch.is_empty() {
            return Ok(());
        }
        if batch.is_past_limit() {
            let what = format!("a batch of {} bytes, more than {BATCH_LIMIT_BYTES}", batch.len());
            let first = batch.records().next().map_or(0, |record| record.group());
            return Err(StorageError::refused(first, what));
        }
        let is_lost = !self.has_room_for(batch) && self.active.is_deleted() && self.live.check_in_place().is_err();
        if !self.has_room_for(batch) && !is_lost {
            self.start_segment(batch_bytes(batch))?;
        }
        for record in batch.records() {
            self.ledger.apply(record, self.active.generation())?;
        }
        if is_lost {
            return Ok(());
        }
        unless_gone(self.unneeded.free(batch_bytes(batch).max(self.options.freed_bytes)))?;
        if batch_bytes(batch) >= large_batch_bytes(self.options.zero_ahead_bytes) {
            unless_gone(self.unneeded.prepare_next(batch_bytes(batch)))?;
        }
        self.sequence += 1;
        self.active.append(batch, self.sequence, self.synced)?;
        if batch.makes_room() { unless_gone(self.make_room()) } else { Ok(()) }
    }

    /// Frees unneeded space now. Normally that happens gradually, after the next segment is created.
    fn make_room(&mut self) -> Result<(), StorageError> {
        let oldest = self.ledger.oldest_kept().unwrap_or(self.active.generation());
        let unneeded: u64 = self.lengths.range(..oldest).map(|(_, length)| length).sum();
        if unneeded > 2 * self.short_bytes() {
            self.start_segment(0)?;
        }
        self.unneeded.free_all().map(drop)
    }

    fn sync_batches(&mut self) -> Result<(), StorageError> {
        if self.synced < self.sequence {
            self.active.sync()?;
            self.synced = self.sequence;
        }
        Ok(())
    }

    /// Creates the next segment, with space for a batch of this length, and retires the segments that are no longer needed.
    fn start_segment(&mut self, batch_bytes_next: u64) -> Result<(), StorageError> {
        self.live.check_in_place()?;
        self.sync_batches()?;
        let mut checkpoint = WriteBatch::new();
        self.ledger.checkpoint(&mut checkpoint);
        let generation = self.active.generation() + 1;
        let oldest = self.ledger.oldest_kept().unwrap_or(generation);
        let (file, length) = self.file_of(length_for(batch_bytes(&checkpoint) + batch_bytes_next))?;
        let header = SegmentHeader { generation, length, oldest, salt: self.options.salt };
        let ahead = self.options.zero_ahead_bytes;
        let next = Segment::create(&self.disk, &self.dir, file, header, (&mut checkpoint, self.sequence + 1), ahead);
        let next = next.and_then(|next| self.live.advance(oldest, generation).map(|()| next));
        // The new segment may have its final name already, so a retry must replace it before anything else is written.
        let next = next.inspect_err(|_| self.active.close())?;
        std::mem::replace(&mut self.active, next).seal(self.sequence)?;
        self.sequence += 1;
        self.synced = self.sequence;
        self.lengths.insert(generation, length);
        let needed = self.lengths.split_off(&oldest);
        for generation in std::mem::replace(&mut self.lengths, needed).into_keys() {
            unless_gone(self.unneeded.retire(&self.dir, generation, &segment_path(&self.dir, generation)))?;
        }
        Ok(())
    }

    /// Returns a file for a segment of at least `needed` bytes, whether it is all zero, and its length.
    fn file_of(&mut self, needed: u64) -> Result<((DiskFile, bool), u64), StorageError> {
        let length = self.options.segment_bytes.max(needed);
        if let Some(file) = self.unneeded.take(length)? {
            return Ok((file, length));
        }
        // An oversized segment is always a new file, so free at least the extra space.
        self.unneeded.free(length - self.options.segment_bytes)?;
        if self.disk.free_bytes(&self.dir).is_none_or(|free| free >= 2 * length) {
            match new_file(&self.disk, &self.dir, length) {
                // A quota that the free space does not reflect.
                Err(error) if error.is_out_of_space() => {}
                made => return Ok((made?, length)),
            }
        }
        // Use the last free space in short segments, to leave some for a snapshot, which releases old segments.
        self.unneeded.free_all()?;
        let too_little = self.disk.free_bytes(&self.dir).filter(|free| *free < self.short_bytes());
        let length = too_little.map_or(self.short_bytes(), |free| length_for(free / 2)).max(needed);
        Ok((new_file(&self.disk, &self.dir, length)?, length))
    }

    /// The length of a segment on a disk that is nearly full.
    fn short_bytes(&self) -> u64 {
        length_for(self.options.segment_bytes / SHORT_PARTS)
    }
}

/// Ignores that a file is gone, for work that only frees space.
fn unless_gone(result: Result<(), StorageError>) -> Result<(), StorageError> {
    result.or_else(|error| if error.is_gone() { Ok(()) } else { Err(error) })
}

/// Creates a file, and returns whether it is zero on disk. Reserved space is, but holes may expose stale data.
fn new_file(disk: &Disk, dir: &Path, length: u64) -> Result<(DiskFile, bool), StorageError> {
    let file = disk.create(&dir.join("segment.tmp"))?;
    let is_blank = file.allocate(length)?;
    Ok((file, is_blank))
}
