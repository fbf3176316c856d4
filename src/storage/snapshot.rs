//! Snapshot files: one per group, which replaces a prefix of the group's log.
//!
//! A file consists of a header (the group and the log position), the caller's description, the pieces in the order in which
//! they were pushed, and an end marker that counts them. Everything is checksummed. The file gets its final name only when it is
//! complete and durable, and only then are the group's older snapshots removed. So the newest file is the snapshot. Corruption
//! in it is an error, never a reason to fall back to an older one, because the log before it is gone.
//!
//! An obsolete file is renamed first, and its content is then freed gradually: see [`Disk::remove_piecemeal`].
//!
//! Out of scope: the meaning of pieces, compression, partial reads.

use std::collections::{BTreeMap, BTreeSet};
use std::path::{Path, PathBuf};

use bytes::Bytes;
use crc32fast::Hasher;

use super::disk::{Disk, DiskFile};
use super::error::StorageError;
use super::log::LogPosition;

/// The version that this release writes and reads.
const FORMAT_VERSION: u32 = 1;
const MAGIC: [u8; 8] = *b"PONTSNP\n";
const HEADER_BYTES: usize = 48;
const BLOCK_HEADER_BYTES: usize = 16;
/// A piece or a description may not be longer than this.
pub const PIECE_LIMIT_BYTES: usize = 1 << 30;
/// Small pieces are buffered up to this size before they are written.
const BUFFER_BYTES: usize = 1 << 20;
/// Bytes between two syncs. This keeps the final sync short, and limits how long the log's syncs are delayed.
const SYNC_BYTES: u64 = 2 << 20;

/// The suffix of a snapshot that is being removed.
const OLD: &str = ".old";

const DESCRIPTION: u32 = 1;
const PIECE: u32 = 2;
const END: u32 = 3;

/// Creates the directory if needed, and removes what a crash left: unfinished snapshots, obsolete ones, and all but the newest
/// of each group. Call this once, before writing any snapshot.
pub fn open_directory(disk: &Disk, dir: &Path) -> Result<(), StorageError> {
    disk.create_dir(dir)?;
    for name in disk.list_dir(dir)?.unwrap_or_default() {
        if name.ends_with(".tmp") || name.ends_with(OLD) {
            disk.remove(&dir.join(name))?;
        }
    }
    // A killed process may have left directory entries that only this sync makes durable.
    disk.sync_dir(dir)?;
    for group in groups(disk, dir)? {
        let indexes = indexes_of(disk, dir, group)?;
        let replaced = indexes.split_last().map_or(&[][..], |(_, replaced)| replaced);
        replaced.iter().try_for_each(|index| disk.remove(&dir.join(name_of(group, *index))))?;
    }
    Ok(())
}

/// Removes all snapshots of a destroyed group. Large files are removed slowly.
pub fn remove_all(disk: &Disk, dir: &Path, group: u64) -> Result<(), StorageError> {
    remove_below(disk, dir, group, None)
}

/// The older snapshots that a new one has replaced. If they are not removed now, they are removed after the next snapshot.
#[must_use]
#[derive(Debug)]
pub struct Replaced {
    disk: Disk,
    dir: PathBuf,
    group: u64,
    below: u64,
}

impl Replaced {
    /// Removes them. Large files are removed slowly.
    pub fn remove(self) -> Result<(), StorageError> {
        remove_below(&self.disk, &self.dir, self.group, Some(self.below))
    }
}

/// Writes one snapshot. If it is dropped before [`SnapshotWriter::finish`], it leaves no file.
#[derive(Debug)]
pub struct SnapshotWriter {
    disk: Disk,
    dir: PathBuf,
    group: u64,
    index: u64,
    file: DiskFile,
    buffer: Vec<u8>,
    written: u64,
    synced: u64,
    blocks: u64,
    leaves: u64,
    finished: bool,
}

impl SnapshotWriter {
    /// Starts a group's snapshot at a log position. Only one writer may exist per group and index.
    pub fn create(
        disk: &Disk,
        dir: &Path,
        group: u64,
        index: u64,
        term: u64,
        description: &[u8],
    ) -> Result<Self, StorageError> {
        let path = dir.join(format!("{}.tmp", name_of(group, index)));
        let mut writer = Self {
            disk: disk.clone(),
            dir: dir.to_path_buf(),
            group,
            index,
            file: disk.create(&path)?,
            buffer: encode_header(group, index, term).to_vec(),
            written: 0,
            synced: 0,
            blocks: 0,
            leaves: 0,
            finished: false,
        };
        writer.block(DESCRIPTION, description)?;
        Ok(writer)
    }

    /// Leaves this many bytes of the disk free for others. The check runs after each sync, and fails with a disk-full error, so the
    /// snapshot overshoots by at most what it writes between two syncs.
    pub const fn leave_free(&mut self, bytes: u64) {
        self.leaves = bytes;
    }

    /// Adds a piece; the reader gets the same pieces in the same order.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), StorageError> {
        self.block(PIECE, piece)
    }

    /// Makes the snapshot durable under its name. Returns its length in bytes, and what it replaces.
    pub fn finish(mut self) -> Result<(u64, Replaced), StorageError> {
        self.block(END, &[])?;
        self.flush()?;
        self.file.sync_from(self.synced)?;
        self.file.rename(&self.disk, &self.dir.join(name_of(self.group, self.index)))?;
        self.finished = true;
        self.disk.sync_dir(&self.dir)?;
        let (disk, dir) = (self.disk.clone(), self.dir.clone());
        Ok((self.written, Replaced { disk, dir, group: self.group, below: self.index }))
    }

    fn block(&mut self, kind: u32, content: &[u8]) -> Result<(), StorageError> {
        if content.len() > PIECE_LIMIT_BYTES {
            let what = format!("a piece of {} bytes, more than {PIECE_LIMIT_BYTES}", content.len());
            return Err(StorageError::refused(self.group, what));
        }
        self.buffer.extend_from_slice(&encode_block(kind, self.blocks, content));
        self.blocks += 1;
        if self.buffer.len() + content.len() <= BUFFER_BYTES {
            self.buffer.extend_from_slice(content);
            return Ok(());
        }
        self.flush()?;
        self.file.write_at(self.written, content)?;
        self.written += content.len() as u64;
        if self.written - self.synced >= SYNC_BYTES {
            self.file.sync_from(self.synced)?;
            self.synced = self.written;
            self.disk.leave_free(&self.dir, self.leaves)?;
        }
        Ok(())
    }

    fn flush(&mut self) -> Result<(), StorageError> {
        self.file.write_at(self.written, &self.buffer)?;
        self.written += self.buffer.len() as u64;
        self.buffer.clear();
        Ok(())
    }
}

impl Drop for SnapshotWriter {
    fn drop(&mut self) {
        if !self.finished {
            // If this fails, the file is removed when the directory is next opened.
            let _ = self.disk.remove_piecemeal(self.file.path());
        }
    }
}

/// Reads one snapshot, which must not be removed in the meantime.
#[derive(Debug)]
pub struct SnapshotReader {
    file: DiskFile,
    length: u64,
    position: LogPosition,
    description: Bytes,
    offset: u64,
    blocks: u64,
    ended: bool,
}

impl SnapshotReader {
    /// Opens the newest snapshot of a group; `None` where there is none.
    pub fn open_newest(disk: &Disk, dir: &Path, group: u64) -> Result<Option<Self>, StorageError> {
        let indexes = indexes_of(disk, dir, group)?;
        let Some(index) = indexes.last() else { return Ok(None) };
        match disk.open(&dir.join(name_of(group, *index)))? {
            Some(file) => Self::open(file, group, *index).map(Some),
            None => Ok(None),
        }
    }

    /// The last position of the log that the snapshot covers.
    pub fn position(&self) -> LogPosition {
        self.position
    }

    /// The description that the writer was given.
    pub fn description(&self) -> &Bytes {
        &self.description
    }

    pub fn path(&self) -> &Path {
        self.file.path()
    }

    pub fn file_bytes(&self) -> u64 {
        self.length
    }

    /// The next piece; `None` after the last one. A snapshot that ends early is damaged.
    pub fn next_piece(&mut self) -> Result<Option<Bytes>, StorageError> {
        if self.ended {
            return Ok(None);
        }
        let (kind, content) = self.block()?;
        match kind {
            PIECE => Ok(Some(content)),
            END if self.offset == self.length => {
                self.ended = true;
                Ok(None)
            }
            _ => Err(self.damaged("a block of an unexpected kind")),
        }
    }

    fn open(file: DiskFile, group: u64, index: u64) -> Result<Self, StorageError> {
        let mut header = [0; HEADER_BYTES];
        file.read_at(0, &mut header)?;
        let term = decode_header(&header, file.path(), group, index)?;
        let (length, position) = (file.len()?, LogPosition { index, term });
        let (description, offset) = (Bytes::new(), HEADER_BYTES as u64);
        let mut reader = Self { file, length, position, description, offset, blocks: 0, ended: false };
        match reader.block()? {
            (DESCRIPTION, description) => reader.description = description,
            _ => return Err(reader.damaged("no description")),
        }
        Ok(reader)
    }

    fn block(&mut self) -> Result<(u32, Bytes), StorageError> {
        let mut header = [0; BLOCK_HEADER_BYTES];
        self.file.read_at(self.offset, &mut header)?;
        let [kind, len, ..] = numbers(&header);
        let start = self.offset + BLOCK_HEADER_BYTES as u64;
        // A corrupt length may be arbitrarily large, so bound the allocation by the file size.
        if u64::from(len) > self.length.saturating_sub(start) {
            return Err(self.damaged("a block longer than the file"));
        }
        let mut content = vec![0; len as usize];
        self.file.read_at(start, &mut content)?;
        if header != encode_block(kind, self.blocks, &content) {
            return Err(self.damaged("the checksum of a block"));
        }
        self.offset = start + u64::from(len);
        self.blocks += 1;
        Ok((kind, content.into()))
    }

    fn damaged(&self, what: &str) -> StorageError {
        StorageError::damaged(self.file.path(), self.offset, what)
    }
}

impl Iterator for SnapshotReader {
    type Item = Result<Bytes, StorageError>;

    fn next(&mut self) -> Option<Self::Item> {
        let piece = self.next_piece().transpose();
        self.ended |= matches!(piece, Some(Err(_)));
        piece
    }
}

fn name_of(group: u64, index: u64) -> String {
    format!("{group:016x}-{index:016x}.snapshot")
}

/// The names of a group's snapshots, as a shell would match them.
pub fn name_pattern(group: u64) -> String {
    format!("{group:016x}-*.snapshot")
}

/// The group and index of a snapshot's name.
fn parse_name(name: &str) -> Option<(u64, u64)> {
    let (group, index) = name.strip_suffix(".snapshot")?.split_once('-')?;
    Some((u64::from_str_radix(group, 16).ok()?, u64::from_str_radix(index, 16).ok()?))
}

/// The groups that have snapshots.
pub fn groups(disk: &Disk, dir: &Path) -> Result<BTreeSet<u64>, StorageError> {
    let names = disk.list_dir(dir)?.unwrap_or_default();
    Ok(names.iter().filter_map(|name| parse_name(name)).map(|(group, _)| group).collect())
}

/// The length of each group's newest snapshot.
pub fn sizes(disk: &Disk, dir: &Path) -> Result<BTreeMap<u64, u64>, StorageError> {
    let names = disk.list_dir(dir)?.unwrap_or_default();
    let mut sizes = BTreeMap::new();
    for (group, index) in names.iter().filter_map(|name| parse_name(name)).collect::<BTreeSet<_>>() {
        if let Some(file) = disk.open(&dir.join(name_of(group, index)))? {
            sizes.insert(group, file.len()?);
        }
    }
    Ok(sizes)
}

/// The space that is taken twice because snapshots are being replaced, and that returns when they are finished. An unfinished snapshot
/// counts only up to the length of the one that it replaces.
pub fn duplicate_bytes(disk: &Disk, dir: &Path) -> Result<u64, StorageError> {
    let mut groups = BTreeMap::<u64, Vec<(u64, String)>>::new();
    for name in disk.list_dir(dir)?.unwrap_or_default() {
        if let Some((group, index)) = parse_name(name.trim_end_matches(".tmp").trim_end_matches(OLD)) {
            groups.entry(group).or_default().push((index, name));
        }
    }
    let length = |name: &str| {
        // Another thread may have advanced the file to one of its later names.
        let finished = name.trim_end_matches(".tmp");
        for name in [name, finished, &format!("{finished}{OLD}")] {
            if let Some(file) = disk.open(&dir.join(name))? {
                return file.len();
            }
        }
        Ok(0)
    };
    let mut total = 0;
    for mut files in groups.into_values().filter(|files| files.len() > 1) {
        files.sort_unstable();
        let (_, newest) = files.pop().expect("there are several");
        let older_bytes = files.iter().map(|(_, name)| length(name)).sum::<Result<u64, _>>()?;
        total += if newest.ends_with(".tmp") { older_bytes.min(length(&newest)?) } else { older_bytes };
    }
    Ok(total)
}

/// The indexes of a group's snapshots, in ascending order.
fn indexes_of(disk: &Disk, dir: &Path, group: u64) -> Result<Vec<u64>, StorageError> {
    let names = disk.list_dir(dir)?.unwrap_or_default();
    let of_group = names.iter().filter_map(|name| parse_name(name)).filter(|(of, _)| *of == group);
    let mut indexes: Vec<u64> = of_group.map(|(_, index)| index).collect();
    indexes.sort_unstable();
    Ok(indexes)
}

/// Removes a group's snapshots below an index, or all of them, and the remains of interrupted removals. The files are durably renamed
/// first, so that a partly freed file is never mistaken for a corrupt snapshot.
fn remove_below(disk: &Disk, dir: &Path, group: u64, below: Option<u64>) -> Result<(), StorageError> {
    for index in indexes_of(disk, dir, group)? {
        if below.is_none_or(|below| index < below) {
            let name = name_of(group, index);
            // A concurrent removal may already have renamed the file, and may also be freeing it.
            disk.rename_if_there(&dir.join(&name), &dir.join(name + OLD))?;
        }
    }
    // List before the sync: a file that a concurrent removal renames after it may get its old name back in a crash.
    let names = disk.list_dir(dir)?.unwrap_or_default();
    disk.sync_dir(dir)?;
    let is_left = |name: &String| name.strip_suffix(OLD).and_then(parse_name).is_some_and(|(of, _)| of == group);
    names.iter().filter(|name| is_left(name)).try_for_each(|name| disk.remove_piecemeal(&dir.join(name)))
}

fn encode_header(group: u64, index: u64, term: u64) -> [u8; HEADER_BYTES] {
    let mut header = [0; HEADER_BYTES];
    header[..8].copy_from_slice(&MAGIC);
    header[8..12].copy_from_slice(&FORMAT_VERSION.to_le_bytes());
    for (place, number) in [(16, group), (24, index), (32, term)] {
        header[place..place + 8].copy_from_slice(&number.to_le_bytes());
    }
    let checksum = header_checksum(&header);
    header[12..16].copy_from_slice(&checksum.to_le_bytes());
    header
}

/// The term in the header of a snapshot of this group and index.
fn decode_header(header: &[u8; HEADER_BYTES], path: &Path, group: u64, index: u64) -> Result<u64, StorageError> {
    let [.., version, checksum] = numbers(header.first_chunk().expect("shorter than the header"));
    if header[..8] != MAGIC || checksum != header_checksum(header) {
        return Err(StorageError::damaged(path, 0, "the header of the snapshot"));
    }
    if version != FORMAT_VERSION {
        return Err(StorageError::Version { path: path.to_path_buf(), found: version, known: FORMAT_VERSION });
    }
    let term = u64::from_le_bytes(header[32..40].try_into().expect("eight bytes"));
    if *header != encode_header(group, index, term) {
        return Err(StorageError::damaged(path, 16, "the header of another snapshot"));
    }
    Ok(term)
}

fn header_checksum(header: &[u8; HEADER_BYTES]) -> u32 {
    let mut hasher = Hasher::new();
    hasher.update(&header[..12]);
    hasher.update(&header[16..]);
    hasher.finalize()
}

/// The header of a block: kind, length, checksum over both, the block's number and the content.
fn encode_block(kind: u32, number: u64, content: &[u8]) -> [u8; BLOCK_HEADER_BYTES] {
    let len = u32::try_from(content.len()).expect("within the limit of a piece");
    let mut hasher = Hasher::new();
    hasher.update(&kind.to_le_bytes());
    hasher.update(&len.to_le_bytes());
    hasher.update(&number.to_le_bytes());
    hasher.update(content);
    let mut header = [0; BLOCK_HEADER_BYTES];
    for (place, number) in [(0, kind), (4, len), (8, hasher.finalize())] {
        header[place..place + 4].copy_from_slice(&number.to_le_bytes());
    }
    header
}

fn numbers(bytes: &[u8; 16]) -> [u32; 4] {
    let at = |place: usize| u32::from_le_bytes(bytes[place..place + 4].try_into().expect("four bytes"));
    [at(0), at(4), at(8), at(12)]
}

#[cfg(test)]
mod tests {
    use std::thread;

    use super::*;
    use crate::storage::disk::FREED_BYTES;
    use crate::storage::simulated::SimulatedDisk;

    const DIR: &str = "/snapshots";
    const GROUP: u64 = 0xab;

    fn write(disk: &Disk, index: u64, pieces: &[Vec<u8>]) -> Result<u64, StorageError> {
        let mut writer = SnapshotWriter::create(disk, Path::new(DIR), GROUP, index, 3, b"description")?;
        for piece in pieces {
            writer.push(piece)?;
        }
        let (bytes, replaced) = writer.finish()?;
        replaced.remove()?;
        Ok(bytes)
    }

    /// Index and pieces of the newest snapshot.
    fn read(disk: &Disk) -> Result<Option<(u64, Vec<Bytes>)>, StorageError> {
        let Some(reader) = SnapshotReader::open_newest(disk, Path::new(DIR), GROUP)? else { return Ok(None) };
        assert_eq!((reader.position().term, &reader.description()[..]), (3, &b"description"[..]));
        let index = reader.position().index;
        Ok(Some((index, reader.collect::<Result<_, _>>()?)))
    }

    fn names(disk: &Disk) -> Vec<String> {
        disk.list_dir(Path::new(DIR)).unwrap().unwrap()
    }

    fn pieces_of(fill: u8) -> Vec<Vec<u8>> {
        [0, 1, 700, 3000].map(|len| vec![fill; len]).to_vec()
    }

    #[test]
    fn pieces_come_back_as_they_were_pushed() {
        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        open_directory(&disk, Path::new(DIR)).unwrap();
        assert!(read(&disk).unwrap().is_none());
        let pieces = [vec![], vec![1; BUFFER_BYTES + 1], vec![2; 10], vec![3; BUFFER_BYTES - 100], vec![4; 200]];
        let len = write(&disk, 9, &pieces).unwrap();
        machine.crash();
        let disk = machine.disk();
        assert_eq!(read(&disk).unwrap(), Some((9, pieces.iter().map(|piece| piece.clone().into()).collect())));
        let reader = SnapshotReader::open_newest(&disk, Path::new(DIR), GROUP).unwrap().unwrap();
        assert_eq!(reader.file_bytes(), len);
        assert!(SnapshotReader::open_newest(&disk, Path::new(DIR), GROUP + 1).unwrap().is_none());
    }

    #[test]
    fn a_crash_at_any_step_leaves_the_old_snapshot_or_the_new_whole() {
        let mut seen = [0, 0];
        for seed in 0..600 {
            let machine = SimulatedDisk::new(seed);
            let disk = machine.disk();
            open_directory(&disk, Path::new(DIR)).unwrap();
            write(&disk, 10, &pieces_of(1)).unwrap();
            machine.stop(1 + seed % 8);
            let outcome = write(&disk, 11, &pieces_of(2));
            machine.crash();
            open_directory(&disk, Path::new(DIR)).unwrap();
            let (index, pieces) = read(&disk).unwrap().unwrap();
            assert!(index == 11 || (index == 10 && outcome.is_err()), "seed {seed}: {index} {outcome:?}");
            assert_eq!(pieces, pieces_of(u8::try_from(index).unwrap() - 9), "seed {seed}");
            seen[usize::try_from(index).unwrap() - 10] += 1;
            assert_eq!(names(&disk), [name_of(GROUP, index)], "seed {seed}");
            write(&disk, 12, &pieces_of(3)).unwrap();
            assert_eq!(names(&disk).len(), 1, "seed {seed}");
        }
        assert!(seen[0] > 50 && seen[1] > 50, "{seen:?}");
    }

    #[test]
    fn large_snapshots_go_in_pieces_and_no_crash_leaves_half_of_one_under_its_name() {
        let large = |fill| [vec![fill; 3 * FREED_BYTES as usize]];
        for stops_at in 1.. {
            let machine = SimulatedDisk::new(stops_at);
            let disk = machine.disk();
            open_directory(&disk, Path::new(DIR)).unwrap();
            write(&disk, 1, &large(1)).unwrap();
            machine.stop(stops_at);
            let replaced = write(&disk, 2, &large(2)).is_ok();
            let removed = replaced && remove_all(&disk, Path::new(DIR), GROUP).is_ok();
            machine.crash();
            open_directory(&disk, Path::new(DIR)).unwrap();
            assert!(names(&disk).iter().all(|name| name.ends_with(".snapshot")), "{:?}", names(&disk));
            match read(&disk).unwrap() {
                Some((2, pieces)) => assert_eq!(pieces, large(2)),
                found => assert!(
                    (found.is_none() && replaced)
                        || (found == Some((1, large(1).map(Bytes::from).to_vec())) && !replaced)
                ),
            }
            if removed {
                return assert!(stops_at > 10 && names(&disk).is_empty());
            }
        }
    }

    #[test]
    fn every_flip_and_every_cut_is_damage_with_its_place() {
        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        open_directory(&disk, Path::new(DIR)).unwrap();
        let len = write(&disk, 1, &pieces_of(7)).unwrap();
        let path = Path::new(DIR).join(name_of(GROUP, 1));
        let content = disk.open(&path).unwrap().unwrap().read_all().unwrap();
        let named = |error: StorageError, at: u64| match error {
            StorageError::Damaged { path: named, offset, .. } => assert!(named == path && offset <= at, "{at}"),
            error => panic!("byte {at}: {error}"),
        };
        for offset in 0..len {
            let machine = machine.fork();
            machine.flip(&path, offset, 1 << (offset % 8));
            // A block is read as a whole: the place named is its start, or 16 for a header that is another's.
            named(read(&machine.disk()).unwrap_err(), offset.max(16));
            let cut = &content[..usize::try_from(offset).unwrap()];
            machine.disk().create(&path).unwrap().write_at(0, cut).unwrap();
            named(read(&machine.disk()).unwrap_err(), offset);
        }
        // What follows the end mark is damage too.
        machine.disk().open(&path).unwrap().unwrap().write_at(len, b"x").unwrap();
        named(read(&disk).unwrap_err(), len);
    }

    #[test]
    fn an_unfinished_snapshot_leaves_nothing_and_one_that_is_not_needed_neither() {
        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        open_directory(&disk, Path::new(DIR)).unwrap();
        let mut writer = SnapshotWriter::create(&disk, Path::new(DIR), GROUP, 1, 1, b"").unwrap();
        writer.push(b"piece").unwrap();
        drop(writer);
        assert!(names(&disk).is_empty());

        write(&disk, 1, &pieces_of(1)).unwrap();
        write(&disk, 2, &pieces_of(2)).unwrap();
        assert_eq!(names(&disk), [name_of(GROUP, 2)]);
        remove_all(&disk, Path::new(DIR), GROUP).unwrap();
        assert!(read(&disk).unwrap().is_none());
    }

    #[test]
    fn a_snapshot_that_would_take_what_is_left_to_others_finds_no_room() {
        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        open_directory(&disk, Path::new(DIR)).unwrap();
        machine.limit_bytes(Some(10 * SYNC_BYTES));
        let pieces_until_full = |leaves| {
            let mut writer = SnapshotWriter::create(&disk, Path::new(DIR), GROUP, 1, 3, b"").unwrap();
            writer.leave_free(leaves);
            let piece = vec![1; SYNC_BYTES as usize];
            let (count, error) = (0..).find_map(|count| Some((count, writer.push(&piece).err()?))).unwrap();
            assert!(error.is_out_of_space(), "{error}");
            count
        };
        assert_eq!([0, 5 * SYNC_BYTES].map(pieces_until_full), [9, 4]);
        assert!(names(&disk).is_empty());
    }

    #[test]
    fn removals_of_one_groups_snapshots_at_the_same_time_all_succeed() {
        for seed in 0..200 {
            let machine = SimulatedDisk::new(seed);
            let disk = machine.disk();
            open_directory(&disk, Path::new(DIR)).unwrap();
            for index in 1..10 {
                let writer = SnapshotWriter::create(&disk, Path::new(DIR), GROUP, index, 3, b"").unwrap();
                let (_, _left_there) = writer.finish().unwrap();
            }
            thread::scope(|scope| {
                let removals = [(); 3].map(|()| scope.spawn(|| remove_all(&disk, Path::new(DIR), GROUP)));
                for removal in removals {
                    removal.join().unwrap().unwrap();
                }
            });
            assert!(names(&disk).is_empty(), "{:?}", names(&disk));
        }
    }

    #[test]
    fn what_a_removal_has_left_goes_with_the_next_of_its_group() {
        let disk = SimulatedDisk::new(1).disk();
        let path = |name: String| Path::new(DIR).join(name);
        open_directory(&disk, Path::new(DIR)).unwrap();
        write(&disk, 1, &pieces_of(1)).unwrap();
        disk.rename(&path(name_of(GROUP, 1)), &path(name_of(GROUP, 1) + OLD)).unwrap();
        disk.create(&path(name_of(GROUP + 1, 1) + OLD)).unwrap();
        write(&disk, 2, &pieces_of(2)).unwrap();
        assert_eq!(names(&disk), [name_of(GROUP, 2), name_of(GROUP + 1, 1) + OLD]);
        remove_all(&disk, Path::new(DIR), GROUP + 1).unwrap();
        assert_eq!(names(&disk), [name_of(GROUP, 2)]);
    }

    #[test]
    fn a_failed_sync_is_an_error_and_the_old_snapshot_stays() {
        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        open_directory(&disk, Path::new(DIR)).unwrap();
        write(&disk, 1, &pieces_of(1)).unwrap();
        machine.fail_sync(1);
        let error = write(&disk, 2, &pieces_of(2)).unwrap_err().to_string();
        assert!(error.contains("0000000000000002.snapshot.tmp: cannot sync at byte 0"), "{error}");
        machine.limit_bytes(Some(5_000));
        let error = write(&disk, 2, &pieces_of(2)).unwrap_err().to_string();
        assert!(error.contains("0000000000000002.snapshot.tmp: cannot write at byte 0: No space left"), "{error}");
        assert_eq!(read(&disk).unwrap().unwrap().0, 1);
        assert_eq!(names(&disk).len(), 1);
    }

    #[test]
    fn only_the_space_that_a_snapshot_gives_back_is_duplicate() {
        let machine = SimulatedDisk::new(1);
        let disk = machine.disk();
        let dir = Path::new(DIR);
        open_directory(&disk, dir).unwrap();
        let duplicate_mib = || duplicate_bytes(&disk, dir).unwrap() >> 20;
        write(&disk, 1, &[vec![0; 3 << 20]]).unwrap();
        let mut first_of_its_group = SnapshotWriter::create(&disk, dir, GROUP + 1, 1, 3, b"").unwrap();
        first_of_its_group.push(&vec![0; 2 << 20]).unwrap();
        assert_eq!(duplicate_mib(), 0);
        let mut writer = SnapshotWriter::create(&disk, dir, GROUP, 2, 3, b"").unwrap();
        for expected in [2, 3] {
            writer.push(&vec![0; 2 << 20]).unwrap();
            assert_eq!(duplicate_mib(), expected);
        }
        let (_, replaced) = writer.finish().unwrap();
        assert_eq!(duplicate_mib(), 3);
        replaced.remove().unwrap();
        assert_eq!(duplicate_mib(), 0);
    }
}
