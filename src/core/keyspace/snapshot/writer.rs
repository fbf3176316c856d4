//! Serializes a frozen keyspace lazily, one piece at a time.

use std::sync::Arc;

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::super::value::StreamPlace;
use super::{
    FORMAT_FIRST, FORMAT_LEVELS, Frozen, KIND_BLOCKED, KIND_END, KIND_HEADER, KIND_KEYS, KIND_LEDGER, KIND_MOVES,
    KIND_SCRIPTS, KIND_SLOT, KIND_TABLE, KIND_VALUE, MAGIC, RECORD_HEAD_BYTES,
};
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_shared};
use crate::keyspace::store::StoreHeader;
use crate::keyspace::store::cold::{Depth, ReadError, Reader};
use crate::keyspace::store::fields::KeyHead;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::slot_data::SlotData;
use crate::keyspace::store::table::Table;
use crate::protocol::wire::Wire;
use crate::topology::history::CEILINGS_FROM;
use crate::topology::{Database, SLOT_COUNT, Slot};

/// How many records are brought into the CPU cache together.
const PREFETCHED_RECORDS: usize = 32;

/// The pieces of a snapshot. Each is one or more whole records of the stream. If a cold key cannot be read, they end before the
/// end record, so that no loader accepts them.
#[derive(Debug)]
pub struct Pieces {
    frozen: Frozen,
    piece_bytes: usize,
    checksum: u64,
    at: Place,
    is_root: bool,
    source: Option<Source>,
}

/// The slot whose keys are being written.
#[derive(Debug)]
struct Source {
    data: Arc<SlotData>,
    reader: Reader,
    /// The current chunk of a table that is partly on disk. Empty for any other table, whose own chunks are used.
    fetched: Vec<Record>,
}

/// What to write next.
#[derive(Clone, Copy, Debug)]
enum Place {
    Header,
    /// Blocked clients.
    Blocked,
    Moves,
    Scripts,
    /// Locks and decisions.
    Ledger,
    /// The header of the first slot at or after this one.
    Slot(usize),
    /// A key's record or, if a stream position is given, the rest of its value.
    Record(RecordPlace, Option<StreamPlace>),
    End,
    Done,
}

/// Where a record is.
#[derive(Clone, Copy, Debug)]
struct RecordPlace {
    slot: usize,
    database: Database,
    chunk: usize,
    item: usize,
}

impl Pieces {
    pub(super) const fn new(frozen: Frozen, piece_bytes: usize, is_root: bool) -> Self {
        Self { frozen, piece_bytes, checksum: 0, at: Place::Header, is_root, source: None }
    }

    /// Tells why the pieces have ended early, if they have.
    pub fn check_reads(&self) -> Result<(), ReadError> {
        self.frozen.check_reads()
    }

    /// Appends the next record of the stream.
    fn step(&mut self, piece: &mut Vec<u8>) {
        match self.at {
            Place::Header => self.header(piece),
            Place::Blocked => {
                self.items(piece, KIND_BLOCKED, Place::Moves, |it, room, out| it.blocked.write(room, out))
            }
            Place::Moves => self.items(piece, KIND_MOVES, Place::Scripts, |it, room, out| it.moves.write(room, out)),
            Place::Scripts => {
                self.items(piece, KIND_SCRIPTS, Place::Ledger, |it, room, out| it.scripts.write(room, out))
            }
            Place::Ledger => self.items(piece, KIND_LEDGER, Place::Slot(0), |it, room, out| it.ledger.write(room, out)),
            Place::Slot(from) => self.slot(piece, from),
            Place::Record(place, value) => {
                let mut source = self.source.take().expect("records follow the header of their slot");
                let room = self.piece_bytes.saturating_sub(piece.len());
                match value {
                    Some(from) => self.value_rest(piece, &mut source, place, from, room),
                    None => self.keys(piece, &mut source, place, room),
                }
                self.source = Some(source);
            }
            Place::End => {
                let keys = self.frozen.usage.keys;
                self.record(piece, KIND_END, |out| keys.put(out));
                self.at = Place::Done;
            }
            Place::Done => {}
        }
    }

    fn header(&mut self, piece: &mut Vec<u8>) {
        if !self.is_root {
            self.frozen.release_clean_records();
        }
        let StoreHeader { seed, clock, level, limits, working_set_bytes, gate } = self.frozen.header;
        let slots = self.frozen.slots.iter().flatten().count() as u32;
        let format = if level.is_first() { FORMAT_FIRST } else { FORMAT_LEVELS };
        self.record(piece, KIND_HEADER, |out| {
            out.extend_from_slice(&MAGIC);
            format.put(out);
            seed.put(out);
            clock.time.put(out);
            limits.key_bytes_max.put(out);
            limits.value_bytes_max.put(out);
            slots.put(out);
            if format == FORMAT_LEVELS {
                out.push(level.0);
                clock.distance_ms.put(out);
                if level >= CEILINGS_FROM {
                    gate.put(level, out);
                }
                working_set_bytes.iter().for_each(|bytes| bytes.put(out));
            }
        });
        self.at = Place::Blocked;
    }

    /// Writes one record of an item stream, or advances to `next` when `write` has nothing left.
    fn items(
        &mut self,
        piece: &mut Vec<u8>,
        kind: u8,
        next: Place,
        write: fn(&mut Frozen, usize, &mut Vec<u8>) -> bool,
    ) {
        let mut bytes = Vec::new();
        if write(&mut self.frozen, self.piece_bytes.saturating_sub(piece.len()), &mut bytes) {
            self.record(piece, kind, |out| out.extend_from_slice(&bytes));
        } else {
            self.at = next;
        }
    }

    fn slot(&mut self, piece: &mut Vec<u8>, from: usize) {
        // Release each slot once it is serialized, so that later writes to it need not copy.
        self.source = None;
        if let Some(written) = from.checked_sub(1) {
            self.frozen.slots[written] = None;
        }
        let Some(slot) = (from..self.frozen.slots.len()).find(|&slot| self.frozen.slots[slot].is_some()) else {
            self.at = Place::End;
            return;
        };
        let data = self.frozen.slots[slot].clone().expect("found a line above");
        prefetch_slots(&self.frozen.slots[slot + 1..]);
        let is_first = self.frozen.header.level.is_first();
        let aside = slot.checked_sub(SLOT_COUNT).and_then(|at| self.frozen.aside.get(at)).copied();
        self.record(piece, KIND_SLOT, |out| {
            out.extend_from_slice(&aside.map_or(slot as u16, Slot::number).to_le_bytes());
            data.epoch.put(out);
            data.version().put(out);
            data.last_removal_version().put(out);
            data.keys().put(out);
            out.push(
                u8::from(aside.is_some())
                    | u8::from(data.lease_lag_ms != 0) << 1
                    | u8::from(data.recent_removals.is_some()) << 2,
            );
            if !is_first {
                data.shift_ms.put(out);
                out.extend_from_slice(&data.holds.to_le_bytes());
            }
            if data.lease_lag_ms != 0 {
                data.lease_lag_ms.put(out);
            }
            if let Some(recent) = &data.recent_removals {
                recent.put(out);
            }
            data.removals.iter().for_each(|removals| removals.put(out));
        });
        if self.is_root {
            for summary in data.tables().filter_map(|(_, table)| table.summary()) {
                self.record(piece, KIND_TABLE, |out| summary.put(out));
            }
            self.at = Place::Slot(slot + 1);
            return;
        }
        let source = self.source.insert(Source { data, reader: self.frozen.reader.clone(), fetched: Vec::new() });
        self.at = source.first_after(slot, None);
    }

    /// Writes as many keys as fit, and at least one. The last value may be left unfinished.
    fn keys(&mut self, piece: &mut Vec<u8>, source: &mut Source, mut place: RecordPlace, room: usize) {
        let mut next = Place::Done;
        self.record(piece, KIND_KEYS, |out| {
            let start = out.len();
            loop {
                if place.item.is_multiple_of(PREFETCHED_RECORDS) {
                    Record::prefetch_all(source.chunk(place)[place.item..].iter().take(PREFETCHED_RECORDS));
                }
                let room = room.saturating_sub(out.len() - start);
                let rest = write_key(out, place.database, source.record(place), room);
                next = source.next(place, rest);
                match next {
                    Place::Record(after, None) if out.len() - start < room => place = after,
                    _ => return,
                }
            }
        });
        self.at = next;
    }

    fn value_rest(
        &mut self,
        piece: &mut Vec<u8>,
        source: &mut Source,
        place: RecordPlace,
        from: StreamPlace,
        room: usize,
    ) {
        let mut rest = None;
        self.record(piece, KIND_VALUE, |out| rest = source.record(place).value.write_stream(from, room, out));
        self.at = source.next(place, rest);
    }

    /// Appends one record whose payload `fill` writes, and its checksum.
    fn record(&mut self, piece: &mut Vec<u8>, kind: u8, fill: impl FnOnce(&mut Vec<u8>)) {
        let start = piece.len();
        piece.extend_from_slice(&[kind, 0, 0, 0, 0]);
        fill(piece);
        let length = (piece.len() - start - RECORD_HEAD_BYTES) as u32;
        piece[start + 1..start + RECORD_HEAD_BYTES].copy_from_slice(&length.to_le_bytes());
        self.checksum = xxh3_64_with_seed(&piece[start..], self.checksum);
        piece.extend_from_slice(&self.checksum.to_le_bytes());
    }
}

impl Iterator for Pieces {
    type Item = Vec<u8>;

    fn next(&mut self) -> Option<Vec<u8>> {
        let mut piece = Vec::new();
        while piece.len() < self.piece_bytes && !matches!(self.at, Place::Done) {
            self.step(&mut piece);
        }
        (!piece.is_empty() && self.check_reads().is_ok()).then_some(piece)
    }
}

impl Source {
    fn table(&self, place: RecordPlace) -> &Table {
        self.data.table(place.database).expect("only tables that are there get places")
    }

    fn chunk(&self, place: RecordPlace) -> &[Record] {
        if self.fetched.is_empty() { &self.table(place).records().chunks()[place.chunk] } else { &self.fetched }
    }

    fn record(&self, place: RecordPlace) -> &Record {
        &self.chunk(place)[place.item]
    }

    /// What follows: the `rest` of this record's value, the next record, or the next slot.
    fn next(&mut self, place: RecordPlace, rest: Option<StreamPlace>) -> Place {
        if rest.is_some() {
            return Place::Record(place, rest);
        }
        if place.item + 1 < self.chunk(place).len() {
            return Place::Record(RecordPlace { item: place.item + 1, ..place }, None);
        }
        let has_more = match self.fetched.last().map(|last| last.position.next()) {
            Some(next) => next.is_some_and(|from| self.fetch(place, from)),
            None => place.chunk + 1 < self.table(place).records().chunks().len(),
        };
        if has_more {
            return Place::Record(RecordPlace { chunk: place.chunk + 1, item: 0, ..place }, None);
        }
        self.first_after(place.slot, Some(place.database))
    }

    /// The slot's first record after the database `written`, or else the next slot.
    fn first_after(&mut self, slot: usize, written: Option<Database>) -> Place {
        self.fetched.clear();
        let next = self.data.tables().map(|(database, _)| database).find(|database| Some(*database) > written);
        let Some(place) = next.map(|database| RecordPlace { slot, database, chunk: 0, item: 0 }) else {
            return Place::Slot(slot + 1);
        };
        let has_records = self.table(place).has_all_values() || self.fetch(place, HashPosition(0));
        if has_records { Place::Record(place, None) } else { Place::Done }
    }

    /// Reads the next chunk, and returns whether there was one.
    fn fetch(&mut self, place: RecordPlace, from: HashPosition) -> bool {
        self.fetched = self.reader.chunk(self.table(place), from, Depth::Value);
        !self.fetched.is_empty()
    }
}

/// Prefetches one more step of the way to each coming slot's first records. In a slot of few keys, that way has most of the cache misses.
fn prefetch_slots(coming: &[Option<Arc<SlotData>>]) {
    let data = |distance: usize| coming.get(distance)?.as_deref();
    let chunks = |distance| Some(data(distance)?.table(Database::FIRST)?.records().chunks());
    let chunk = |distance| Some(&**chunks(distance)?.first()?);
    data(4).into_iter().for_each(prefetch_shared);
    chunks(3).into_iter().for_each(prefetch);
    chunk(2).into_iter().for_each(prefetch);
    chunk(1).into_iter().for_each(|records| prefetch(&records[..]));
    chunk(0).into_iter().flatten().take(PREFETCHED_RECORDS).for_each(Record::prefetch_body);
}

/// Writes a key and as much of its value as fits in `room`, at least one byte. Returns where to resume if the value is unfinished.
fn write_key(out: &mut Vec<u8>, database: Database, record: &Record, room: usize) -> Option<StreamPlace> {
    let start = out.len();
    KeyHead::new(FullKey::new(database, record.key()), record.version, record.expire_at(), &record.value).put(out);
    let room = room.saturating_sub(out.len() - start);
    record.value.write_stream(StreamPlace::default(), room, out)
}
