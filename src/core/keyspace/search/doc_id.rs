//! Where a document is: its slot and its position, as one number. Two keys may share a place.

use std::ops::Range;

use crate::keyspace::store::Store;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::table::{Table, at_or_after};
use crate::topology::{Database, Slot};

pub type Place = u64;
pub const PLACE_BYTES: usize = 6;

pub const fn place_of(slot: Slot, position: HashPosition) -> Place {
    (slot.index() as u64) << u32::BITS | position.0 as u64
}

pub const fn slot_of(place: Place) -> Slot {
    Slot::new((place >> u32::BITS) as u16).expect("a place is in a slot")
}

pub const fn position_of(place: Place) -> HashPosition {
    HashPosition(place as u32)
}

pub const fn places_in(slot: Slot) -> Range<Place> {
    place_of(slot, HashPosition(0))..place_of(slot, HashPosition(u32::MAX)) + 1
}

pub const fn only(place: Place) -> Range<Place> {
    place..place + 1
}

/// Whether a range stands for a slot or the rest of one, rather than for a key.
pub const fn is_wide(range: &Range<Place>) -> bool {
    range.end - range.start > 1
}

impl Store {
    pub(super) fn searched_table(&self, slot: Slot) -> Option<&Table> {
        self.slot(slot)?.table(Database::FIRST).filter(|table| table.sums().keys > 0)
    }

    /// The slots that have keys in database 0.
    pub(super) fn searched_slots(&self) -> impl Iterator<Item = Slot> {
        self.occupied().iter().filter(|slot| self.searched_table(*slot).is_some())
    }

    /// The records in a range within one slot, expired or not.
    pub(super) fn records_in(&self, range: Range<Place>) -> impl Iterator<Item = (Place, &Record)> {
        let Range { start, end } = range;
        let slot = slot_of(start);
        let records = self
            .searched_table(slot)
            .into_iter()
            .flat_map(move |table| table.records().range_from(at_or_after(position_of(start))));
        records.map(move |record| (place_of(slot, record.position), record)).take_while(move |(place, _)| *place < end)
    }

    /// The time up to which a search takes keys and fields as expired. It is log time, so all replicas agree (R8).
    pub(super) fn search_time_ms(&self, slot: Slot) -> u64 {
        self.slot(slot).map_or(0, |data| data.expired_until_ms(Database::FIRST, self.log_time()))
    }
}
