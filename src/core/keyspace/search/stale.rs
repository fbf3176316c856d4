//! A set of IDs whose rows may be out of date. It is cheap to copy, and of bounded size.

use std::collections::BTreeMap;
use std::ops::Range;
use std::sync::Arc;

use super::doc_id::{DocId, doc_id_of, doc_ids_in, is_wide, only, position_of, slot_of};
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::store::record::HashPosition;
use crate::topology::Slot;

/// What a key takes, in a chunk that may be half empty.
const KEY_BYTES: usize = 16;
/// Beyond this, a key marks its whole slot. Tests reach the limit with a few keys.
const KEYS_MAX: usize = if cfg!(test) { 12 } else { (4 << 20) / KEY_BYTES };

#[derive(Clone, Debug, Default)]
pub struct StaleSet {
    keys: ChunkMap<DocId>,
    /// Each slot is stale from a position on, because a large one takes several builds.
    slots: Arc<BTreeMap<Slot, HashPosition>>,
    /// Keys and slots are taken in rotation, so that busy ones cannot starve the others.
    next_key: DocId,
    last_slot: DocId,
}

fn rest_of(slot: Slot, from: HashPosition) -> Range<DocId> {
    doc_id_of(slot, from)..doc_ids_in(slot).end
}

impl StaleSet {
    /// Adds a range within one slot. It may add more.
    pub fn mark(&mut self, range: Range<DocId>) {
        let slot = slot_of(range.start);
        let position = position_of(range.start);
        if self.slots.get(&slot).is_some_and(|from| *from <= position) {
            return;
        }
        if is_wide(&range) || self.keys.len() >= KEYS_MAX {
            Arc::make_mut(&mut self.slots).insert(slot, position);
        } else {
            self.keys.insert(range.start, |it| it.cmp(&range.start));
        }
    }

    /// Removes a range within one slot. It may remove less.
    pub fn unmark(&mut self, range: Range<DocId>) {
        for doc_id in
            Vec::from_iter(self.keys.range_from(|it| it.cmp(&range.start)).copied().take_while(|it| *it < range.end))
        {
            self.keys.remove(|it| it.cmp(&doc_id));
        }
        let slot = slot_of(range.start);
        if range.end == doc_ids_in(slot).end
            && self.slots.get(&slot).is_some_and(|from| *from >= position_of(range.start))
        {
            Arc::make_mut(&mut self.slots).remove(&slot);
        }
    }

    pub fn mark_all(&mut self, other: &Self) {
        other.ranges().for_each(|range| self.mark(range));
    }

    /// They may overlap.
    pub fn ranges(&self) -> impl Iterator<Item = Range<DocId>> {
        self.keys.iter().map(|doc_id| only(*doc_id)).chain(self.slots.iter().map(|(slot, from)| rest_of(*slot, *from)))
    }

    pub const fn key_count(&self) -> usize {
        self.keys.len()
    }

    pub fn slot_count(&self) -> usize {
        self.slots.len()
    }

    pub fn is_empty(&self) -> bool {
        self.key_count() + self.slot_count() == 0
    }

    pub const fn bytes(&self) -> u64 {
        (self.keys.len() * KEY_BYTES) as u64
    }

    pub fn take_key(&mut self) -> Option<Range<DocId>> {
        let doc_id = *self.keys.range_from(|it| it.cmp(&self.next_key)).next().or(self.keys.first())?;
        self.keys.remove(|it| it.cmp(&doc_id));
        self.next_key = doc_id + 1;
        Some(only(doc_id))
    }

    pub fn take_slot(&mut self) -> Option<Range<DocId>> {
        let last = slot_of(self.last_slot);
        let (&slot, &from) =
            self.slots.range(last..).find(|(slot, _)| **slot != last).or(self.slots.first_key_value())?;
        Arc::make_mut(&mut self.slots).remove(&slot);
        self.last_slot = doc_id_of(slot, from);
        Some(rest_of(slot, from))
    }
}
