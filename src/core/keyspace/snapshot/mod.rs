//! Snapshots: serializes a frozen keyspace as a stream of bounded pieces, and loads it back.
//!
//! The stream is a chain of records, little endian: `u8 kind | u32 payload length | payload | u64 checksum`. Each checksum is seeded with
//! the previous one, so a record that is modified, omitted, duplicated or reordered is detected.
//!
//! | record | payload |
//! | --- | --- |
//! | header | magic, `u16 format version`, `u64 seed`, `u64 log time`, `u32 key limit`, `u32 value limit`, `u32 slots`; from version 6 on `u8 level`, `i64 distance of the wall clock`, from feature level 4 on the ceiling (whose fields depend on that level) and `u8` 1 if writes are paused, from level 5 on the request that waits for a grant, and `u64 working set limit` if the shard is tiered |
//! | slot | `u16 slot`, `u64 epoch`, `u64 version`, `u64 last removal version`, `u64 keys`, `u8` 1 if it is not served, plus 2 if its lease time lags, plus 4 if it has `recent_removals`; from version 6 on `i64 shift`, `u32 held databases`, `u32 holder`, perhaps `i64 lag`, perhaps `recent_removals`, and to the end what is known of `removals`, if anything |
//! | keys | keys of the slot, by database and then in hash order: `u8 form`, `u64 version`, `u64 expiry or 0`, key (`full_key`), `u64 value size`, value (`value::codec`) |
//! | value | the continuation of the previous record's unfinished value |
//! | blocked | bytes of the stream of blocked clients and cached replies (`blocking::codec`); before the first slot |
//! | moves | bytes of the stream of migration state (`migration::codec`); before the first slot |
//! | scripts | bytes of the stream of `scripts::state`; from version 6 on |
//! | ledger | bytes of the stream of locks and decisions (`txn::codec`); from version 6 on |
//! | table | only in the root of a checkpoint, in place of keys and values: the summary of one table (`store::cold::layout`) |
//! | end | `u64 keys of all slots` |
//!
//! Served slots come first, in order. The data of in-transit slots ("aside") follows, in the order of the migration state. A slot is
//! complete when it has its announced number of keys. Only the last value of a record may be unfinished.
//!
//! Invariants: allocation is proportional to the bytes received, never to a claimed length; corrupt input gives an error, never a panic.

mod digest;
mod loader;
pub(super) mod restore;
mod writer;

use std::sync::Arc;

use super::Ceiling;
use super::blocking::BlockedPieces;
use super::migration::{Aside, MovesPieces};
use super::scripts::ScriptItems;
use super::store::StoreHeader;
use super::store::ceiling::WriteGate;
use super::store::item_stream::ItemPieces;
use super::store::slot_data::SlotData;
use super::store::totals::Usage;
use super::txn::LedgerItems;
use crate::keyspace::Keyspace;
use crate::keyspace::reply_cache::ReplyCache;
use crate::keyspace::store::cold::{ReadError, Reader};
use crate::planted::{self, Bug};
use crate::protocol::work_limit::WorkLimit;
use crate::topology::{LogTime, SLOT_COUNT, Slot};

pub use loader::Loader;
pub use writer::Pieces;

/// The format version for a state at the first feature level.
const FORMAT_FIRST: u16 = 5;
/// The format version for higher feature levels. The header then includes the feature level.
const FORMAT_LEVELS: u16 = 6;
/// The lower bound on the requested piece size. Only the last piece may be shorter.
pub const PIECE_BYTES_MIN: usize = 1024;
/// The upper bound on the requested piece size. A piece may exceed it by one key.
pub const PIECE_BYTES_MAX: usize = 1024 * 1024;

const MAGIC: [u8; 8] = *b"PONTOONK";
const KIND_HEADER: u8 = 1;
const KIND_SLOT: u8 = 2;
const KIND_KEYS: u8 = 3;
const KIND_VALUE: u8 = 4;
const KIND_END: u8 = 5;
const KIND_BLOCKED: u8 = 6;
const KIND_MOVES: u8 = 7;
const KIND_SCRIPTS: u8 = 8;
const KIND_LEDGER: u8 = 9;
const KIND_TABLE: u8 = 10;
/// `u8 kind | u32 payload length`.
const RECORD_HEAD_BYTES: usize = 5;
const CHECKSUM_BYTES: usize = 8;
/// The maximum payload size: enough for a piece, a key of maximum length, and their framing.
const PAYLOAD_BYTES_MAX: usize = 2 * PIECE_BYTES_MAX;

/// A copy-on-write view of a keyspace at one log position. Its only cost is that later writes copy what they modify.
#[derive(Clone, Debug)]
pub struct Frozen {
    pub(super) header: StoreHeader,
    pub(super) usage: Usage,
    /// The served slots by number, followed by the data of in-transit slots.
    slots: Vec<Option<Arc<SlotData>>>,
    aside: Vec<Slot>,
    blocked: Box<BlockedPieces>,
    moves: Box<MovesPieces>,
    pub(super) scripts: Box<ItemPieces<ScriptItems>>,
    pub(super) ledger: Box<ItemPieces<LedgerItems>>,
    /// Reads the cold keys, and blocks to do so.
    pub(super) reader: Reader,
    /// Counts it among its node's frozen copies.
    _counted: Option<Arc<()>>,
}

impl Keyspace {
    /// Takes a point-in-time copy. This takes a few hundred microseconds, regardless of the amount of data.
    pub fn freeze(&self) -> Frozen {
        let mut reply_cache = self.reply_cache.freeze();
        if planted::is(Bug::RepliesNotInSnapshots) {
            reply_cache = ReplyCache::default().freeze();
        }
        let mut slots = self.slots().to_vec();
        let (aside, data): (Vec<Aside>, Vec<_>) = self.moves.aside().into_iter().unzip();
        slots.extend(data);
        let mut header = self.header();
        if planted::is(Bug::CeilingNotInSnapshots) {
            header.gate = WriteGate::OPEN;
        }
        if planted::is(Bug::WorkLimitNotInSnapshots) {
            header.gate.set_ceiling(Ceiling { work: WorkLimit::NONE, ..header.gate.ceiling() });
        }
        Frozen {
            header,
            usage: self.usage(),
            slots,
            aside: aside.into_iter().map(Aside::slot).collect(),
            blocked: Box::new(self.blocking.freeze(reply_cache)),
            moves: Box::new(self.moves.clone().pieces()),
            scripts: Box::new(self.scripts.state.freeze()),
            ledger: Box::new(self.ledger.freeze()),
            reader: Reader::new(self.view()),
            _counted: if self.is_tiered() { None } else { self.sizing().frozen_copies.upgrade() },
        }
    }
}

impl Frozen {
    /// The log time at which it was taken.
    pub const fn log_time(&self) -> LogTime {
        self.header.clock.time
    }

    pub(super) fn blocked(&self) -> BlockedPieces {
        (*self.blocked).clone()
    }

    pub(super) fn moves(&self) -> MovesPieces {
        (*self.moves).clone()
    }

    /// The data of in-transit slots, in order.
    pub(super) fn aside(&self) -> impl Iterator<Item = &SlotData> {
        self.slots[SLOT_COUNT..].iter().flatten().map(|data| &**data)
    }

    pub(super) fn slot(&self, slot: Slot) -> Option<&SlotData> {
        self.slots[slot.index()].as_deref()
    }

    /// The data of the served slots, then that of the slots in transit.
    pub(super) fn held_data(&self) -> impl Iterator<Item = &SlotData> {
        self.slots.iter().flatten().map(|data| &**data)
    }

    /// Releases the records that are also on disk. Otherwise a long reader would keep all that the cache drops meanwhile.
    pub fn release_clean_records(&mut self) {
        for data in self.slots.iter_mut().flatten().filter(|_| self.reader.may_block()) {
            let stored = data.tables().filter_map(|(database, table)| Some((database, table.without_clean_records()?)));
            for (database, table) in Vec::from_iter(stored) {
                *Arc::make_mut(data).table_mut(database) = table;
            }
        }
    }

    /// Suspends expiry in every database, so that an export has all keys and fields that have not been removed.
    pub(super) fn hold_expiry(&mut self) {
        self.slots.iter_mut().flatten().for_each(|data| Arc::make_mut(data).holds.databases = u32::MAX);
    }

    /// Whether some keys may have to be read from disk.
    pub const fn is_on_disk(&self) -> bool {
        self.reader.may_block()
    }

    /// Fails if a cold key could not be read, by this state or a clone. Digests and exports made from it are then incomplete.
    pub fn check_reads(&self) -> Result<(), ReadError> {
        self.reader.check()
    }

    /// A counter that rises while this state or a clone reads cold keys.
    pub fn reads(&self) -> u64 {
        self.reader.reads()
    }

    /// Ends any digest or export of this state or a clone at its next cold key.
    pub fn cancel_reads(&self) {
        self.reader.cancel();
    }

    /// Lazily serializes the snapshot in pieces of about `piece_bytes` each. Blocks if keys are cold.
    pub fn pieces(self, piece_bytes: usize) -> Pieces {
        Pieces::new(self, piece_bytes.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX), false)
    }

    /// Serializes the root of a checkpoint that has just begun.
    pub(super) fn root(self) -> Pieces {
        Pieces::new(self, PIECE_BYTES_MAX, true)
    }
}

#[cfg(test)]
mod tests {
    use super::super::tests::{apply, read, whole};
    use super::*;

    fn pieces_of(keyspace: &Keyspace, piece_bytes: usize) -> Vec<Vec<u8>> {
        keyspace.freeze().pieces(piece_bytes).collect()
    }

    fn load<'a>(pieces: impl IntoIterator<Item = &'a [u8]>) -> Result<Keyspace, super::super::SnapshotError> {
        let mut loader = Loader::new();
        for piece in pieces {
            loader.push(piece)?;
        }
        loader.finish()
    }

    /// Keys of all forms, some of them sharing a slot, some expired and not removed, some large.
    fn example() -> Keyspace {
        let mut keyspace = whole();
        for number in 0..300 {
            apply(&mut keyspace, 1000, &format!("SET {{t}}{number} {} PX {}", "v".repeat(number), number + 1));
            apply(&mut keyspace, 1000, &format!("SET n{number} {number}"));
        }
        apply(&mut keyspace, 1100, &format!("SET {{t}}large {}", "x".repeat(5000)));
        apply(&mut keyspace, 1100, "APPEND n7 5");
        apply(&mut keyspace, 1100, "SET empty  EX 1");
        apply(&mut keyspace, 1100, "DEL n1");
        keyspace
    }

    #[test]
    fn a_loaded_snapshot_is_the_state_that_was_frozen() {
        for piece_bytes in [0, 3000, usize::MAX] {
            let mut keyspace = example();
            let pieces = pieces_of(&keyspace, piece_bytes);
            assert!(pieces.iter().all(|piece| piece.len() <= piece_bytes.clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX) * 2));
            let mut loaded = load(pieces.iter().map(Vec::as_slice)).unwrap();
            assert_eq!(loaded.digest(), keyspace.digest());
            assert_eq!((loaded.usage(), loaded.log_time()), (keyspace.usage(), keyspace.log_time()));
            assert_eq!(loaded.next_expiry(), keyspace.next_expiry());
            for keyspace in [&mut keyspace, &mut loaded] {
                apply(keyspace, 1200, "INCR n7");
            }
            assert_eq!(loaded.digest(), keyspace.digest());
        }
    }

    #[test]
    fn bytes_may_be_cut_anywhere() {
        let keyspace = example();
        let stream = pieces_of(&keyspace, 3000).concat();
        for cut in [1, 7, 1000] {
            let loaded = load(stream.chunks(cut)).unwrap();
            assert_eq!(loaded.digest(), keyspace.digest(), "{cut}");
        }
    }

    #[test]
    fn a_frozen_state_does_not_change() {
        let mut keyspace = example();
        let (frozen, digest) = (keyspace.freeze(), keyspace.digest());
        for number in 0..300 {
            apply(&mut keyspace, 1200, &format!("APPEND {{t}}{number} more"));
            apply(&mut keyspace, 1200, &format!("DEL n{number}"));
        }
        apply(&mut keyspace, 1200, "APPEND {t}large more");
        apply(&mut keyspace, 1200, "FLUSHALL");
        assert_eq!(read(&keyspace, 1200, "DBSIZE"), ":0\r\n");
        let pieces: Vec<Vec<u8>> = frozen.pieces(4096).collect();
        assert_eq!(load(pieces.iter().map(Vec::as_slice)).unwrap().digest(), digest);
    }

    #[test]
    fn every_damaged_byte_is_found() {
        let mut keyspace = Keyspace::new(1);
        for key in [&b"a"[..], b"b"] {
            keyspace.own(Slot::of_key(key), crate::topology::Epoch(2));
        }
        apply(&mut keyspace, 5, "SET a 1 EX 9");
        apply(&mut keyspace, 5, "SET b text");
        let stream = pieces_of(&keyspace, 0).concat();
        assert!(load([stream.as_slice()]).is_ok());
        for at in 0..stream.len() {
            for flip in [1, 0x80, 0xff] {
                let mut damaged = stream.clone();
                damaged[at] ^= flip;
                assert!(load([damaged.as_slice()]).is_err(), "byte {at} with {flip:#x}");
            }
            assert!(load([&stream[..at]]).is_err(), "cut after {at}");
        }
        assert!(load([stream.as_slice(), b"x"]).is_err());
    }

    #[test]
    fn records_cannot_be_left_out_or_swapped() {
        let pieces = pieces_of(&example(), 0);
        let slices: Vec<&[u8]> = pieces.iter().map(Vec::as_slice).collect();
        assert!(slices.len() > 10);
        for at in (0..slices.len() - 1).step_by(slices.len() / 10) {
            let mut missing = slices.clone();
            missing.remove(at);
            assert!(load(missing).is_err(), "without piece {at}");
            let mut swapped = slices.clone();
            swapped.swap(at, at + 1);
            assert!(load(swapped).is_err(), "pieces {at} and the next swapped");
        }
    }
}
