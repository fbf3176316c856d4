//! Document IDs: a key's slot and hash position, as one number. Two keys may share an ID.

use std::ops::Range;
use std::sync::atomic::Ordering::Relaxed;

use crate::keyspace::store::Store;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::table::{Table, at_or_after};
use crate::topology::{Database, LogTime, Slot};

pub type DocId = u64;
pub const DOC_ID_BYTES: usize = 6;

pub const fn doc_id_of(slot: Slot, position: HashPosition) -> DocId {
    (slot.index() as u64) << u32::BITS | position.0 as u64
}

pub const fn slot_of(doc_id: DocId) -> Slot {
    Slot::new((doc_id >> u32::BITS) as u16).expect("a document ID is in a slot")
}

pub const fn position_of(doc_id: DocId) -> HashPosition {
    HashPosition(doc_id as u32)
}

pub const fn doc_ids_in(slot: Slot) -> Range<DocId> {
    doc_id_of(slot, HashPosition(0))..doc_id_of(slot, HashPosition(u32::MAX)) + 1
}

pub const fn only(doc_id: DocId) -> Range<DocId> {
    doc_id..doc_id + 1
}

/// Whether a range stands for a slot or the rest of one, rather than for a key.
pub const fn is_wide(range: &Range<DocId>) -> bool {
    range.end - range.start > 1
}

impl Store {
    pub(super) fn doc_id_of_key(&self, key: &[u8]) -> DocId {
        doc_id_of(Slot::of_key(key), HashPosition::of_key(key, self.seed()))
    }

    pub(super) fn searched_table(&self, slot: Slot) -> Option<&Table> {
        self.slot(slot)?.table(Database::FIRST).filter(|table| table.sums().keys > 0)
    }

    /// The slots that have keys in database 0.
    pub(super) fn searched_slots(&self) -> impl Iterator<Item = Slot> {
        self.occupied().iter().filter(|slot| self.searched_table(*slot).is_some())
    }

    /// The records in a range within one slot, expired or not.
    pub(super) fn records_in(&self, range: Range<DocId>) -> impl Iterator<Item = (DocId, &Record)> {
        let Range { start, end } = range;
        let slot = slot_of(start);
        let records = self
            .searched_table(slot)
            .into_iter()
            .flat_map(move |table| table.records().range_from(at_or_after(position_of(start))));
        records
            .map(move |record| (doc_id_of(slot, record.position), record))
            .take_while(move |(doc_id, _)| *doc_id < end)
    }

    /// Runs a search for which keys expire by the clock of its read, which may be ahead of log time.
    pub(in crate::keyspace) fn searching_at(&self, clock: LogTime, search: impl FnOnce()) {
        self.search_clock.store(clock.get(), Relaxed);
        search();
        self.search_clock.store(0, Relaxed);
    }

    pub(super) fn search_clock(&self) -> LogTime {
        LogTime(self.search_clock.load(Relaxed)).max(self.log_time())
    }

    /// The time up to which a search takes keys and fields as expired.
    pub(super) fn search_time_ms(&self, slot: Slot) -> u64 {
        self.slot(slot).map_or(0, |data| data.expired_until_ms(Database::FIRST, self.search_clock()))
    }
}
