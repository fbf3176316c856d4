//! Entries that recovery has left on disk, because the log is too long for memory. Only their positions are kept, at 16 bytes each.
//!
//! A segment is reused only after its entries are compacted or replaced, so the position of an entry that is still needed stays valid.
//! Each position has a checksum all the same, because the payload is read some time after its batch was checked.

use std::collections::VecDeque;
use std::ops::RangeInclusive;
use std::path::PathBuf;

use bytes::Bytes;

use super::recover::{RecoveredEntry, open_segment};
use super::segment::segment_path;
use crate::storage::disk::{Disk, DiskFile};
use crate::storage::error::StorageError;

/// Payloads that are this close are read with one system call, up to a total of `SPAN_BYTES_MAX`.
const GAP_BYTES_MAX: u64 = 1 << 10;
const SPAN_BYTES_MAX: u64 = 1 << 20;

/// Where a payload, or a piece of a long one, is.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub(super) struct Extent {
    /// Counted from the oldest live segment at the time of the recovery.
    segment: u32,
    offset: u32,
    bytes: u32,
    checksum: u32,
}

impl Extent {
    pub(super) fn new(segment: u64, offset: usize, payload: &[u8]) -> Self {
        Self {
            segment: u32::try_from(segment).expect("no log has that many segments"),
            offset: u32::try_from(offset).expect("a segment has 4 GiB at most"),
            bytes: u32::try_from(payload.len()).expect("within the limit of a batch"),
            checksum: crc32fast::hash(payload),
        }
    }

    const fn end(self) -> u64 {
        self.offset as u64 + self.bytes as u64
    }
}

/// Consecutive entries of one term and kind, or one long entry.
#[derive(Clone, Debug, PartialEq, Eq)]
struct Run {
    first: u64,
    term: u64,
    kind: u8,
    /// Whether the extents are the pieces of one entry.
    is_long: bool,
    extents: VecDeque<Extent>,
}

impl Run {
    fn last(&self) -> u64 {
        if self.is_long { self.first } else { self.first + self.extents.len() as u64 - 1 }
    }

    fn extents_of(&self, index: u64) -> impl Iterator<Item = &Extent> {
        let place = (index - self.first) as usize;
        self.extents.range(if self.is_long { 0..self.extents.len() } else { place..place + 1 })
    }
}

/// The positions of one group's entries, in order. No run is empty.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct UnloadedEntries {
    runs: VecDeque<Run>,
}

impl UnloadedEntries {
    pub fn is_empty(&self) -> bool {
        self.runs.is_empty()
    }

    /// The first and the last index, unless there are no entries.
    pub fn indexes(&self) -> Option<RangeInclusive<u64>> {
        Some(self.runs.front()?.first..=self.runs.back()?.last())
    }

    pub fn term(&self, index: u64) -> Option<u64> {
        self.run_of(index).map(|run| run.term)
    }

    /// The indexes of the entries whose kind is not zero.
    pub fn special(&self) -> impl Iterator<Item = u64> {
        self.runs.iter().filter(|run| run.kind != 0).flat_map(|run| run.first..=run.last())
    }

    /// The memory that an entry takes once it is loaded.
    pub fn loaded_bytes(&self, index: u64) -> u64 {
        const OVERHEAD_BYTES: u64 = 128;
        let extents = self.run_of(index).into_iter().flat_map(|run| run.extents_of(index));
        OVERHEAD_BYTES + extents.map(|extent| u64::from(extent.bytes)).sum::<u64>()
    }

    /// Forgets the entries up to `index`.
    pub fn drop_up_to(&mut self, index: u64) {
        while self.runs.pop_front_if(|run| run.last() <= index).is_some() {}
        if let Some(run) = self.runs.front_mut().filter(|run| run.first <= index) {
            run.extents.drain(..=(index - run.first) as usize);
            run.first = index + 1;
        }
    }

    /// Forgets the entries from `index` on.
    pub fn truncate(&mut self, index: u64) {
        while self.runs.pop_back_if(|run| run.first >= index).is_some() {}
        if let Some(run) = self.runs.back_mut().filter(|run| run.last() >= index) {
            run.extents.truncate((index - run.first) as usize);
        }
    }

    /// Adds an entry, which replaces those from its index on.
    pub(super) fn push(&mut self, (index, term, kind): (u64, u64, u8), extent: Extent) {
        self.truncate(index);
        let continues = |run: &&mut Run| !run.is_long && (run.last() + 1, run.term, run.kind) == (index, term, kind);
        match self.runs.back_mut().filter(continues) {
            Some(run) => run.extents.push_back(extent),
            None => self.runs.push_back(Run { first: index, term, kind, is_long: false, extents: [extent].into() }),
        }
    }

    /// The same for a long entry. It has no pieces if they are gone.
    pub(super) fn push_long(&mut self, (index, term, kind): (u64, u64, u8), pieces: Vec<Extent>) {
        self.truncate(index);
        self.runs.push_back(Run { first: index, term, kind, is_long: true, extents: pieces.into() });
    }

    /// Each index, with the segment in which its entry begins. That is `None` if the first pieces are gone.
    pub(super) fn segments(&self) -> impl Iterator<Item = (u64, Option<u64>)> {
        self.runs.iter().flat_map(|run| {
            let segment_of = |index| run.extents_of(index).next().map(|extent| u64::from(extent.segment));
            (run.first..=run.last()).map(move |index| (index, segment_of(index)))
        })
    }

    fn run_of(&self, index: u64) -> Option<&Run> {
        self.runs.get(self.runs.partition_point(|run| run.last() < index)).filter(|run| run.first <= index)
    }
}

/// Reads the entries that one recovery has left on disk. It may be used on any thread, while the log is written.
#[derive(Clone, Debug)]
pub struct EntryReader {
    disk: Disk,
    dir: PathBuf,
    /// The generation from which the extents count.
    oldest: u64,
}

impl EntryReader {
    pub(super) const fn new(disk: Disk, dir: PathBuf, oldest: u64) -> Self {
        Self { disk, dir, oldest }
    }

    /// Reads these entries, all of which must exist.
    pub fn read(
        &self,
        entries: &UnloadedEntries,
        indexes: RangeInclusive<u64>,
    ) -> Result<Vec<RecoveredEntry>, StorageError> {
        let run_of = |index| entries.run_of(index).expect("the caller knows which entries there are");
        let extents = Vec::from_iter(indexes.clone().flat_map(|index| run_of(index).extents_of(index).copied()));
        let mut spans = Spans { reader: self, extents: &extents, file: None, start: 0, content: Vec::new(), held: 0 };
        let load = |index| {
            let run = run_of(index);
            let mut payload = Vec::with_capacity(run.extents_of(index).map(|extent| extent.bytes as usize).sum());
            for _ in run.extents_of(index) {
                payload.extend_from_slice(spans.take_next()?);
            }
            Ok(RecoveredEntry { index, term: run.term, kind: run.kind, payload: Bytes::from(payload) })
        };
        indexes.map(load).collect()
    }
}

/// Reads extents in order, several neighbours at a time.
struct Spans<'a> {
    reader: &'a EntryReader,
    /// Those that have not been taken.
    extents: &'a [Extent],
    /// The segment that was read last.
    file: Option<(u32, DiskFile)>,
    /// The offset of `content` in that segment.
    start: u32,
    content: Vec<u8>,
    /// How many of the extents `content` has.
    held: usize,
}

impl Spans<'_> {
    fn take_next(&mut self) -> Result<&[u8], StorageError> {
        if self.held == 0 {
            self.read_span()?;
        }
        let extent = *self.extents.split_off_first().expect("each extent is taken once");
        self.held -= 1;
        let payload = &self.content[(extent.offset - self.start) as usize..][..extent.bytes as usize];
        if crc32fast::hash(payload) != extent.checksum {
            let path = self.file.as_ref().expect("it was read").1.path();
            return Err(StorageError::damaged(path, u64::from(extent.offset), "the checksum of an entry"));
        }
        Ok(payload)
    }

    fn read_span(&mut self) -> Result<(), StorageError> {
        let first = self.extents[0];
        let is_near = |pair: &&[Extent]| {
            let follows = (pair[0].end()..=pair[0].end() + GAP_BYTES_MAX).contains(&u64::from(pair[1].offset));
            pair[1].segment == first.segment && follows && pair[1].end() - u64::from(first.offset) <= SPAN_BYTES_MAX
        };
        self.held = 1 + self.extents.windows(2).take_while(is_near).count();
        self.start = first.offset;
        self.content.resize((self.extents[self.held - 1].end() - u64::from(first.offset)) as usize, 0);
        let file = match &self.file {
            Some((segment, file)) if *segment == first.segment => file,
            _ => {
                let generation = self.reader.oldest + u64::from(first.segment);
                let file = open_segment(&self.reader.disk, &segment_path(&self.reader.dir, generation), generation)?;
                &self.file.insert((first.segment, file)).1
            }
        };
        file.read_at(u64::from(first.offset), &mut self.content)
    }
}
