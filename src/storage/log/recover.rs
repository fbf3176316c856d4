//! Crash recovery of the log: checks that all required segments exist, replays them, and decides whether to truncate the tail.
//!
//! The module docs of [`super`] explain when truncation is safe. Any other corruption is an error that names the file and
//! offset.

use std::collections::{BTreeMap, VecDeque};
use std::path::{Path, PathBuf};

use bytes::Bytes;

use super::LogOptions;
use super::format::{LogRecord, SegmentHeader, UNIT_BYTES};
use super::ledger::{Ledger, LogPosition};
use super::read::{SegmentContent, SegmentExtent, Stop, check_header};
use super::segment::{Segment, segment_path, write_zeros};
use super::unloaded::{EntryReader, Extent, UnloadedEntries};
use crate::planted::{self, Bug};
use crate::storage::disk::{BLOCK_BYTES, Disk, DiskFile};
use crate::storage::error::StorageError;
use crate::storage::parallel;

/// The most records whose payloads are copied together, and the parts into which that work is divided.
const COPIED_RECORDS_MAX: usize = 32 * 1024;
const COPY_PARTS: usize = 16;

/// What the log held when it was opened.
#[derive(Debug, Default)]
pub struct Recovered {
    /// Whether the log was just created. If the node knows of groups that had a log, the log was lost.
    pub fresh: bool,
    /// The groups that were not forgotten.
    pub groups: BTreeMap<u64, RecoveredGroup>,
    /// The torn write that was truncated, if any. For the operator's information.
    pub cut: Option<TornWrite>,
    /// Present if the entries were left on disk.
    pub reader: Option<EntryReader>,
}

/// What the log held of one group.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct RecoveredGroup {
    /// The latest state.
    pub state: Option<Bytes>,
    /// The position after which the entries begin.
    pub compacted: LogPosition,
    /// The entries, without gaps.
    pub entries: Vec<RecoveredEntry>,
    /// Their positions instead, if the log is [too long](LogOptions::loaded_bytes_max) to load.
    pub unloaded: UnloadedEntries,
}

/// One entry of a group's log.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RecoveredEntry {
    pub index: u64,
    pub term: u64,
    pub kind: u8,
    pub payload: Bytes,
}

/// A write that a crash interrupted, and that was never reported as durable.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct TornWrite {
    pub path: PathBuf,
    /// Where the log now ends.
    pub offset: u64,
}

/// The files of a log's directory.
#[derive(Debug, Default)]
pub(super) struct Files {
    /// By generation.
    pub segments: BTreeMap<u64, PathBuf>,
    /// Files that were segments.
    pub unneeded: Vec<PathBuf>,
    pub temporary: Vec<PathBuf>,
}

/// The result of opening an existing log.
pub(super) struct Opened {
    pub segment: Segment,
    pub ledger: Ledger,
    pub last_sequence: u64,
    /// The lengths of the live segments by generation.
    pub lengths: BTreeMap<u64, u64>,
    pub recovered: Recovered,
}

impl Files {
    pub(super) fn list(disk: &Disk, dir: &Path) -> Result<Self, StorageError> {
        let mut files = Self::default();
        for name in disk.list_dir(dir)?.unwrap_or_default() {
            let path = dir.join(&name);
            match name.split_once('.') {
                Some((number, "log")) if number.len() == 16 => match u64::from_str_radix(number, 16) {
                    Ok(generation) => drop(files.segments.insert(generation, path)),
                    Err(_) => continue,
                },
                Some((_, "spare" | "excess")) => files.unneeded.push(path),
                Some((_, "tmp")) => files.temporary.push(path),
                _ => {}
            }
        }
        Ok(files)
    }
}

/// Reads the segments, of which there is at least one, and prepares the newest for appending.
pub(super) fn recover(disk: &Disk, dir: &Path, files: &Files, options: &LogOptions) -> Result<Opened, StorageError> {
    let (&newest, newest_path) = files.segments.last_key_value().expect("the caller has seen a segment");
    let oldest = read_header(disk, newest_path, newest)?.oldest;
    let mut live_bytes = 0;
    for (generation, path) in files.segments.range(oldest..) {
        live_bytes += open_segment(disk, path, *generation)?.len()?;
    }
    let loads = live_bytes <= options.loaded_bytes_max;
    let mut replay = Replay { threads: options.recovery_threads, loads, oldest, ..Replay::default() };
    let mut lengths = BTreeMap::new();
    let mut before: Option<Ended> = None;
    let mut buffer = Vec::new();
    for generation in oldest..newest {
        let ended = read_closed(disk, dir, generation, before, &mut replay, &mut buffer)?;
        lengths.insert(generation, ended.header.length);
        before = Some(ended);
    }

    let file = open_segment(disk, newest_path, newest)?;
    let segment = SegmentContent::check(newest_path, newest, file.read_all_over(buffer, replay.threads)?)?;
    let extent = replay.read(&segment)?;
    if let Some(before) = &before {
        before.must_precede(&extent)?;
    }
    let remains_end = judge_tail(&segment, &extent)?;
    let (groups, ledger) = replay.finish(&segment_path(dir, oldest))?;
    // No file has been modified up to this point.
    if let Some(before) = before {
        before.seal()?;
    }
    let zeroed = settle_tail(&file, &segment, &extent, remains_end, options.zero_ahead_bytes)?;
    let is_cut = remains_end > extent.end as u64 || extent.stop == Stop::Torn;
    let cut = is_cut.then(|| TornWrite { path: newest_path.clone(), offset: extent.end as u64 });
    lengths.insert(newest, segment.header.length);
    let reader = (!loads).then(|| EntryReader::new(disk.clone(), dir.to_path_buf(), oldest));
    Ok(Opened {
        segment: Segment::resume(file, segment.header, extent.end as u64, zeroed, options.zero_ahead_bytes)?,
        ledger,
        last_sequence: extent.last_sequence,
        lengths,
        recovered: Recovered { fresh: false, groups, cut, reader },
    })
}

/// A segment that has a successor.
struct Ended {
    file: DiskFile,
    header: SegmentHeader,
    extent: SegmentExtent,
}

/// Reads a segment other than the newest. It was fully synced before its successor was created, so it must not be truncated.
fn read_closed(
    disk: &Disk,
    dir: &Path,
    generation: u64,
    before: Option<Ended>,
    replay: &mut Replay,
    buffer: &mut Vec<u8>,
) -> Result<Ended, StorageError> {
    let path = segment_path(dir, generation);
    let file = open_segment(disk, &path, generation)?;
    let segment =
        SegmentContent::check(&path, generation, file.read_all_over(std::mem::take(buffer), replay.threads)?)?;
    let extent = replay.read(&segment)?;
    *buffer = segment.content;
    if let Some(before) = before {
        before.must_precede(&extent)?;
    }
    match extent.stop {
        // Without a seal, the sequence numbers show whether a batch is missing, or a crash came before or during sealing.
        Stop::Sealed | Stop::Blank | Stop::Torn => Ok(Ended { file, header: segment.header, extent }),
        Stop::Damaged(what) => Err(StorageError::damaged(&path, extent.end as u64, what)),
    }
}

impl Ended {
    fn must_precede(&self, next: &SegmentExtent) -> Result<(), StorageError> {
        if next.first_sequence == self.extent.last_sequence + 1 {
            return Ok(());
        }
        let (last, next) = (self.extent.last_sequence, next.first_sequence);
        let what = format!("the batches end with number {last}, and the next segment begins with {next}");
        Err(StorageError::damaged(self.file.path(), self.extent.end as u64, what))
    }

    /// A crash may have come between making the next segment and sealing this one.
    fn seal(self) -> Result<(), StorageError> {
        if self.extent.stop == Stop::Sealed {
            return Ok(());
        }
        let end = self.extent.end as u64;
        Segment::resume(self.file, self.header, end, self.header.length, 0)?.seal(self.extent.last_sequence)
    }
}

/// Checks what follows the last valid batch of the newest segment. Returns an error for corruption, or else the end of the
/// remains that must be erased.
fn judge_tail(segment: &SegmentContent<'_>, extent: &SegmentExtent) -> Result<u64, StorageError> {
    let (path, end) = (segment.path, extent.end as u64);
    if planted::is(Bug::DamageCut) && matches!(extent.stop, Stop::Damaged(_)) {
        return Ok(segment.content.len() as u64);
    }
    match extent.stop {
        Stop::Blank | Stop::Torn => {}
        Stop::Damaged(what) => return Err(StorageError::damaged(path, end, what)),
        Stop::Sealed => {
            let evidence = format!("{} records at byte {end} that it was created", path.display());
            let next = segment_path(path.parent().unwrap_or(path), segment.header.generation + 1);
            return Err(StorageError::Missing { path: next, evidence });
        }
    }
    let mut remains_end = end;
    for (offset, header) in segment.headers_from(extent.end) {
        if header.synced > extent.last_sequence {
            let what = format!("no valid batch, though a later one at byte {offset} records that it was synced");
            return Err(StorageError::damaged(path, end, what));
        }
        remains_end = (offset + UNIT_BYTES) as u64;
    }
    Ok(remains_end)
}

/// Makes the newest segment's retained tail and its truncation durable. Returns the offset up to which it is zeroed.
fn settle_tail(
    file: &DiskFile,
    segment: &SegmentContent<'_>,
    extent: &SegmentExtent,
    remains_end: u64,
    zero_ahead_bytes: u64,
) -> Result<u64, StorageError> {
    // A valid batch may be only in the page cache, if its process was killed or its sync failed. Rewriting it marks the pages
    // dirty again, so that the sync really writes them.
    file.write_at(extent.uncertain_from as u64, &segment.content[extent.uncertain_from..extent.end])?;
    let end = extent.end as u64;
    let zeroed =
        remains_end.max(end + zero_ahead_bytes).next_multiple_of(BLOCK_BYTES as u64).min(segment.header.length);
    write_zeros(file, end, zeroed)?;
    file.sync()?;
    Ok(zeroed)
}

pub(super) fn open_segment(disk: &Disk, path: &Path, generation: u64) -> Result<DiskFile, StorageError> {
    disk.open(path)?.ok_or_else(|| StorageError::Missing {
        path: path.to_path_buf(),
        evidence: format!("the log continues after segment {generation:016x}"),
    })
}

fn read_header(disk: &Disk, path: &Path, generation: u64) -> Result<SegmentHeader, StorageError> {
    let file = open_segment(disk, path, generation)?;
    let mut unit = [0; UNIT_BYTES];
    file.read_at(0, &mut unit)?;
    check_header(path, generation, &unit, file.len()?)
}

/// The state of all groups, built by replaying records in order.
#[derive(Default)]
struct Replay {
    threads: usize,
    /// Whether it copies the payloads of entries, or only notes their positions.
    loads: bool,
    /// The generation of the oldest live segment.
    oldest: u64,
    groups: BTreeMap<u64, ReplayedGroup>,
    /// The payloads of long entries so far, by group and number, each with the generation of its first piece.
    pieces: BTreeMap<(u64, u64), (u64, Vec<u8>)>,
    /// The same for positions, each with the length so far.
    unloaded_pieces: BTreeMap<(u64, u64), (u64, Vec<Extent>)>,
}

/// During replay there may be gaps that later records close, because replaced or compacted entries may have been in segments
/// that are gone. No gap may remain at the end.
#[derive(Default)]
struct ReplayedGroup {
    state: Option<Bytes>,
    compacted: LogPosition,
    /// With the generation of the segment that holds it.
    entries: VecDeque<(u64, RecoveredEntry)>,
    unloaded: UnloadedEntries,
}

impl ReplayedGroup {
    /// Discards the entries from `index` on.
    fn truncate(&mut self, index: u64) {
        while self.entries.back().is_some_and(|(_, last)| last.index >= index) {
            self.entries.pop_back();
        }
    }
}

/// Stands for the segment of an entry whose first pieces are gone. Generations start at 1.
const PIECES_MISSING: u64 = 0;

impl Replay {
    fn read(&mut self, segment: &SegmentContent<'_>) -> Result<SegmentExtent, StorageError> {
        if !self.loads {
            return segment.read(|record| self.note_position(record, segment));
        }
        let (mut records, generation) = (Vec::new(), segment.header.generation);
        let extent = segment.read(|record| {
            records.push(record);
            if records.len() == COPIED_RECORDS_MAX {
                self.take_all(&records, generation);
                records.clear();
            }
        })?;
        self.take_all(&records, generation);
        Ok(extent)
    }

    fn note_position(&mut self, record: LogRecord<'_>, segment: &SegmentContent<'_>) {
        let generation = segment.header.generation;
        let extent_of = |payload: &[u8]| Extent::new(generation - self.oldest, segment.offset_of(payload), payload);
        match record {
            LogRecord::Entry { group, index, term, kind, payload } => {
                self.groups.entry(group).or_default().unloaded.push((index, term, kind), extent_of(payload));
            }
            LogRecord::Piece { group, number, offset: 0, payload } => {
                self.unloaded_pieces.insert((group, number), (payload.len() as u64, vec![extent_of(payload)]));
            }
            LogRecord::Piece { group, number, offset, payload } => {
                let so_far = self.unloaded_pieces.get_mut(&(group, number));
                if let Some((bytes, extents)) = so_far.filter(|(bytes, _)| *bytes == offset) {
                    *bytes += payload.len() as u64;
                    extents.push(extent_of(payload));
                }
            }
            LogRecord::Join { group, index, term, kind, number, bytes } => {
                let pieces = self.unloaded_pieces.remove(&(group, number)).filter(|(length, _)| *length == bytes);
                let extents = pieces.map_or_else(Vec::new, |(_, extents)| extents);
                self.groups.entry(group).or_default().unloaded.push_long((index, term, kind), extents);
            }
            LogRecord::State { state, .. } => self.take(record, Bytes::copy_from_slice(state), generation),
            LogRecord::Compact { .. } | LogRecord::Reset { .. } | LogRecord::Forget { .. } => {
                self.take(record, Bytes::new(), generation);
            }
        }
    }

    /// Copying the payloads into new memory takes much of the recovery's time, so all threads share that.
    fn take_all(&mut self, records: &[LogRecord<'_>], generation: u64) {
        let copy = |record: &LogRecord<'_>| match record {
            LogRecord::Entry { payload, .. } | LogRecord::State { state: payload, .. } => {
                Bytes::copy_from_slice(payload)
            }
            LogRecord::Compact { .. } | LogRecord::Reset { .. } | LogRecord::Forget { .. } => Bytes::new(),
            LogRecord::Piece { .. } | LogRecord::Join { .. } => Bytes::new(),
        };
        let parts = records.chunks(records.len().div_ceil(COPY_PARTS).max(1));
        let payloads = parallel::map(self.threads, parts, |part| part.iter().map(copy).collect::<Vec<_>>());
        for (record, payload) in records.iter().zip(payloads.into_iter().flatten()) {
            self.take(*record, payload, generation);
        }
    }

    fn take(&mut self, record: LogRecord<'_>, payload: Bytes, generation: u64) {
        match record {
            LogRecord::Entry { group, index, term, kind, .. } => {
                let group = self.groups.entry(group).or_default();
                group.truncate(index);
                group.entries.push_back((generation, RecoveredEntry { index, term, kind, payload }));
            }
            LogRecord::Piece { group, number, offset: 0, payload } => {
                self.pieces.insert((group, number), (generation, payload.to_vec()));
            }
            LogRecord::Piece { group, number, offset, payload } => {
                let so_far = self.pieces.get_mut(&(group, number)).map(|(_, so_far)| so_far);
                if let Some(so_far) = so_far.filter(|so_far| so_far.len() as u64 == offset) {
                    so_far.extend_from_slice(payload);
                }
            }
            LogRecord::Join { group, index, term, kind, number, bytes } => {
                let pieces = self.pieces.remove(&(group, number)).filter(|(_, payload)| payload.len() as u64 == bytes);
                let (first, mut payload) = pieces.unwrap_or((PIECES_MISSING, Vec::new()));
                payload.shrink_to_fit();
                self.take(LogRecord::Entry { group, index, term, kind, payload: &[] }, payload.into(), first);
            }
            LogRecord::State { group, .. } => {
                self.groups.entry(group).or_default().state = Some(payload);
            }
            LogRecord::Compact { group, index, term } => {
                let group = self.groups.entry(group).or_default();
                if index > group.compacted.index {
                    group.compacted = LogPosition { index, term };
                }
                while group.entries.front().is_some_and(|(_, first)| first.index <= index) {
                    group.entries.pop_front();
                }
                group.unloaded.drop_up_to(index);
            }
            LogRecord::Reset { group, index, term } => {
                let group = self.groups.entry(group).or_default();
                group.entries.clear();
                group.unloaded = UnloadedEntries::default();
                group.compacted = LogPosition { index, term };
            }
            LogRecord::Forget { group } => {
                self.groups.remove(&group);
            }
        }
    }

    fn finish(self, oldest: &Path) -> Result<(BTreeMap<u64, RecoveredGroup>, Ledger), StorageError> {
        let mut ledger = Ledger::default();
        let mut groups = BTreeMap::new();
        for (id, group) in self.groups {
            let needs_earlier = |what| {
                StorageError::damaged(oldest, 0, format!("group {id}: {what}: a segment before this one is needed"))
            };
            let places = || {
                let generation_of = |segment: Option<u64>| segment.map_or(PIECES_MISSING, |it| self.oldest + it);
                let unloaded = group.unloaded.segments().map(move |(index, segment)| (index, generation_of(segment)));
                group.entries.iter().map(|(generation, entry)| (entry.index, *generation)).chain(unloaded)
            };
            if let Some((index, _)) = places().find(|(_, generation)| *generation == PIECES_MISSING) {
                return Err(needs_earlier(format!("entry {index} lacks its first pieces")));
            }
            ledger.restore(id, group.state.as_deref(), group.compacted, places()).map_err(needs_earlier)?;
            let ReplayedGroup { state, compacted, entries, unloaded } = group;
            let entries = entries.into_iter().map(|(_, entry)| entry).collect();
            groups.insert(id, RecoveredGroup { state, compacted, entries, unloaded });
        }
        Ok((groups, ledger))
    }
}
