//! Writes one segment: appends batches into space that has already been durably zeroed.
//!
//! Invariant: before a batch is written, its space and the unit after it are zero on disk (or the segment ends there).
//! So after a power failure, each sector of a batch holds either the new data or zeros, never stale bytes of a recycled
//! file, and the last batch is followed by zeros. Recovery relies on this to distinguish a torn write from a flipped bit.
//!
//! A new file is already zero. A recycled file is zeroed in advance if the file system can do that without writing (`unneeded`).
//! Otherwise zeros are written ahead of the batches in pieces, and become durable with a batch's sync, so they need no extra sync.
//! Small batches always get zeros written ahead: that turns reserved space into written space, so that syncs need not touch the file
//! system's journal.
//!
//! The log is not read until the next start, so writes use direct I/O, in whole blocks. The block in which the last batch ends is
//! rewritten with the next batch, with the same bytes in its first sectors. The final block is padded with the zeros that are already
//! there.
//!
//! Rewriting that block is safe because sector writes are atomic. The simulated disk rejects a write that changes its
//! synced part.

use std::path::{Path, PathBuf};

use super::batch::WriteBatch;
use super::format::{BatchHeader, BatchKind, SegmentHeader, UNIT_BYTES, padded};
use crate::storage::disk::{BLOCK_BYTES, BlockBuffer, Disk, DiskFile};
use crate::storage::error::StorageError;

const UNIT: u64 = UNIT_BYTES as u64;
const BLOCK: u64 = BLOCK_BYTES as u64;
/// Maximum number of blocks per write.
const BLOCKS_MAX: usize = 64;
/// Maximum number of zero bytes per write.
const ZEROS_BYTES: usize = 32 * BLOCK_BYTES;
static ZEROS: Zeros = Zeros([0; ZEROS_BYTES]);
/// The zeros ahead of the log are written in this many pieces. Each piece is synced together with a batch, which has to wait for it, so
/// pieces are small.
const ZERO_PIECES: u64 = 8;

/// Aligned like a [`BlockBuffer`].
#[repr(align(4096))]
struct Zeros([u8; ZEROS_BYTES]);

/// The active segment.
#[derive(Debug)]
pub(super) struct Segment {
    file: DiskFile,
    header: SegmentHeader,
    /// The offset of the next batch.
    end: u64,
    /// Zeros have been written from `end` up to this offset.
    zeroed: u64,
    /// The file is durably zero from `end` up to this offset.
    blank: u64,
    /// Written data is durable up to this offset.
    durable: u64,
    zero_ahead_bytes: u64,
    is_closed: bool,
    /// The write buffer. It starts with the file's content from the last block boundary up to `end`.
    blocks: BlockBuffer,
}

pub(super) fn segment_path(dir: &Path, generation: u64) -> PathBuf {
    dir.join(format!("{generation:016x}.log"))
}

/// The length that a segment needs for these batches (lengths with header and padding), in whole blocks.
pub(super) fn length_for(batches_bytes: u64) -> u64 {
    (UNIT + batches_bytes + UNIT).next_multiple_of(BLOCK)
}

/// The size from which a batch is large, meaning that zeroing ahead of it costs more than it saves.
pub(super) const fn large_batch_bytes(zero_ahead_bytes: u64) -> u64 {
    zero_ahead_bytes / ZERO_PIECES
}

/// The bytes that a batch with these records takes.
pub(super) fn batch_bytes(batch: &WriteBatch) -> u64 {
    UNIT + padded(batch.len() as u64)
}

impl Segment {
    /// Turns a file with a temporary name into a segment. It is durably renamed only once its header and checkpoint are durable, so
    /// any segment that recovery finds is intact up to there. `is_blank` says whether the file is all zero.
    pub(super) fn create(
        disk: &Disk,
        dir: &Path,
        (file, is_blank): (DiskFile, bool),
        header: SegmentHeader,
        checkpoint: (&mut WriteBatch, u64),
        zero_ahead_bytes: u64,
    ) -> Result<Self, StorageError> {
        let blocks = BlockBuffer::new(BLOCKS_MAX);
        let mut segment =
            Self { file, header, end: 0, zeroed: 0, blank: 0, durable: 0, zero_ahead_bytes, is_closed: false, blocks };
        segment.bypass_cache()?;
        let (batch, sequence) = checkpoint;
        // Overwrite recycled content first, then write the header. Nothing depends on the file before it is renamed.
        segment.zero_to(length_for(batch_bytes(batch)) + zero_ahead_bytes)?;
        segment.write_behind(&header.encode())?;
        segment.put(batch, BatchKind::Checkpoint, sequence, sequence - 1)?;
        segment.sync()?;
        if is_blank {
            segment.blank = header.length;
        }
        segment.file.rename(disk, &segment_path(dir, header.generation))?;
        disk.sync_dir(dir)?;
        Ok(segment)
    }

    /// Resumes a segment that recovery found to end at `end`, with only zeros on disk up to `zeroed`.
    pub(super) fn resume(
        file: DiskFile,
        header: SegmentHeader,
        end: u64,
        zeroed: u64,
        zero_ahead_bytes: u64,
    ) -> Result<Self, StorageError> {
        let mut blocks = BlockBuffer::new(BLOCKS_MAX);
        file.read_at(end - end % BLOCK, &mut blocks[..in_block(end)])?;
        let segment =
            Self { file, header, end, zeroed, blank: zeroed, durable: end, zero_ahead_bytes, is_closed: false, blocks };
        segment.bypass_cache()?;
        Ok(segment)
    }

    pub(super) fn generation(&self) -> u64 {
        self.header.generation
    }

    pub(super) fn end(&self) -> u64 {
        self.end
    }

    /// Whether a batch of this length fits, and the seal after it.
    pub(super) fn has_room(&self, batch_bytes: u64) -> bool {
        !self.is_closed && self.end + batch_bytes + UNIT <= self.header.length
    }

    /// Leaves no room for further batches.
    pub(super) const fn close(&mut self) {
        self.is_closed = true;
    }

    pub(super) fn is_deleted(&self) -> bool {
        self.file.is_deleted()
    }

    /// Appends a batch. The caller has checked that it fits.
    pub(super) fn append(&mut self, batch: &mut WriteBatch, sequence: u64, synced: u64) -> Result<(), StorageError> {
        let needed = self.end + batch_bytes(batch) + UNIT;
        if needed > self.blank {
            self.zero_to(needed + self.zero_ahead_bytes)?;
            self.sync()?;
        }
        self.put(batch, BatchKind::Records, sequence, synced)?;
        self.zero_ahead(batch_bytes(batch))
    }

    /// Writes more zeros ahead if few are left. In a file that is already zero, this only turns reserved space into written space. That
    /// pays off in small pieces, but not after a large batch, whose space would be written twice.
    fn zero_ahead(&mut self, written: u64) -> Result<(), StorageError> {
        let (piece, ahead) = (large_batch_bytes(self.zero_ahead_bytes), self.end + self.zero_ahead_bytes);
        if self.blank < self.header.length {
            return if self.zeroed + piece <= ahead { self.zero_to(ahead) } else { Ok(()) };
        }
        self.zeroed = self.zeroed.max(self.up_to_block(self.end));
        if written < piece && self.zeroed + piece <= ahead { self.zero_to(self.zeroed + piece) } else { Ok(()) }
    }

    /// Makes all that was written durable.
    pub(super) fn sync(&mut self) -> Result<(), StorageError> {
        self.file.sync_from(self.durable)?;
        (self.durable, self.blank) = (self.end, self.blank.max(self.zeroed));
        Ok(())
    }

    /// Durably records that the next segment exists, so that recovery detects its loss.
    pub(super) fn seal(mut self, last_sequence: u64) -> Result<(), StorageError> {
        let header = self.batch_header(BatchKind::Seal, last_sequence, last_sequence);
        self.write_behind(&header.encode(self.header.salt))?;
        self.sync()
    }

    fn put(&mut self, batch: &mut WriteBatch, kind: BatchKind, sequence: u64, synced: u64) -> Result<(), StorageError> {
        let header = self.batch_header(kind, sequence, synced);
        batch.framed(header, self.header.salt, |bytes| self.write_behind(bytes))
    }

    /// Appends bytes into space that is already zeroed.
    fn write_behind(&mut self, mut bytes: &[u8]) -> Result<(), StorageError> {
        while !bytes.is_empty() {
            let held = in_block(self.end);
            let begin = self.end - held as u64;
            let (now, later) = bytes.split_at(bytes.len().min(self.blocks.len() - held));
            let filled = held + now.len();
            self.blocks[held..filled].copy_from_slice(now);
            let whole = self.up_to_block(begin + filled as u64) - begin;
            let whole = usize::try_from(whole).expect("at most the length of the buffer");
            self.blocks[filled..whole].fill(0);
            self.file.write_at(begin, &self.blocks[..whole])?;
            self.end += now.len() as u64;
            self.blocks.copy_within(filled - in_block(self.end)..filled, 0);
            bytes = later;
        }
        Ok(())
    }

    /// Rounds `offset` up to a block boundary, capped at the end of the file. Only a file from an older release ends within a block.
    fn up_to_block(&self, offset: u64) -> u64 {
        offset.next_multiple_of(BLOCK).min(self.header.length)
    }

    fn bypass_cache(&self) -> Result<(), StorageError> {
        if self.header.length.is_multiple_of(BLOCK) {
            self.file.bypass_cache()?;
        }
        Ok(())
    }

    fn batch_header(&self, kind: BatchKind, sequence: u64, synced: u64) -> BatchHeader {
        let (generation, offset) = (self.header.generation, self.end);
        BatchHeader { kind, generation, offset, sequence, synced, body_bytes: 0, body_checksum: 0 }
    }

    fn zero_to(&mut self, to: u64) -> Result<(), StorageError> {
        let to = self.up_to_block(to);
        write_zeros(&self.file, self.zeroed, to)?;
        self.zeroed = self.zeroed.max(to);
        Ok(())
    }
}

/// The position of an offset within its block.
fn in_block(offset: u64) -> usize {
    usize::try_from(offset % BLOCK).expect("less than a block")
}

pub(super) fn write_zeros(file: &DiskFile, mut from: u64, to: u64) -> Result<(), StorageError> {
    while from < to {
        let piece = (to - from).min(ZEROS_BYTES as u64);
        file.write_at(from, &ZEROS.0[..usize::try_from(piece).expect("at most the length of the zeros")])?;
        from += piece;
    }
    Ok(())
}
