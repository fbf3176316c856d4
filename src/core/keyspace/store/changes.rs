//! [`Changes`]: the log index at which each key was last changed, or a later one. Checked reads ask for it (docs/internals/order.md).
//!
//! It is not replicated, and takes no memory until the first checked read. Keys share buckets by their hash, so an error only ever makes a
//! key look changed.
//!
//! Invariant: no key has changed after both `start` and the indexes in its own bucket and in that of its slot.

use super::record::HashPosition;
use crate::topology::{LogIndex, Slot};

const BUCKETS_PER_SLOT: usize = 8;
const BUCKETS_MIN: usize = 1024;

#[derive(Debug, Default)]
pub struct Changes {
    /// The index of the entry that is being applied, or was last.
    index: LogIndex,
    table: Option<Box<Table>>,
}

/// Its indexes count from `start`.
#[derive(Debug)]
struct Table {
    start: LogIndex,
    latest: u32,
    /// The latest change of a whole slot.
    latest_of_slot: u32,
    /// Their number is a power of two.
    buckets: Box<[u32]>,
}

impl Table {
    #[inline]
    fn bucket(&self, hash: usize) -> usize {
        hash & (self.buckets.len() - 1)
    }
}

impl Changes {
    #[inline]
    pub const fn begin_entry(&mut self, index: LogIndex) {
        self.index = index;
    }

    /// Begins to record, unless it does already. The state is at `applied`, and has this many slots.
    #[inline]
    pub fn record(&mut self, applied: LogIndex, slots: usize) {
        let count = (slots * BUCKETS_PER_SLOT).max(BUCKETS_MIN);
        if self.table.as_ref().is_none_or(|table| table.buckets.len() < count) {
            self.index = self.index.max(applied);
            let buckets = vec![0; count.next_power_of_two()].into();
            self.table = Some(Box::new(Table { start: self.index, latest: 0, latest_of_slot: 0, buckets }));
        }
    }

    #[inline]
    pub fn note_key(&mut self, position: HashPosition) {
        if self.table.is_some() {
            self.note(position.0 as usize, false);
        }
    }

    #[inline]
    pub fn note_slot(&mut self, slot: Slot) {
        if self.table.is_some() {
            self.note(slot.index(), true);
        }
    }

    fn note(&mut self, hash: usize, is_of_slot: bool) {
        let Some(table) = &mut self.table else { return };
        let Some(offset) = self.index.0.checked_sub(table.start.0).and_then(|it| u32::try_from(it).ok()) else {
            self.table = None;
            return;
        };
        table.buckets[table.bucket(hash)] = offset;
        table.latest = offset;
        if is_of_slot {
            table.latest_of_slot = offset;
        }
    }

    /// Whether no key at all has changed after this index.
    #[inline]
    pub fn has_none_since(&self, since: LogIndex) -> bool {
        self.table.as_ref().is_some_and(|table| table.start.0 + u64::from(table.latest) <= since.0)
    }

    /// Whether a key is known not to have changed after this index.
    #[inline]
    pub fn is_unchanged(&self, position: HashPosition, slot: impl FnOnce() -> Slot, since: LogIndex) -> bool {
        let Some(table) = &self.table else { return false };
        let is_old = |offset: u32| table.start.0 + u64::from(offset) <= since.0;
        is_old(table.buckets[table.bucket(position.0 as usize)])
            && (is_old(table.latest_of_slot) || is_old(table.buckets[table.bucket(slot().index())]))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn nothing_is_known_from_before_the_start_or_after_the_offsets_have_run_out() {
        let (key, slot) = (HashPosition(5), || Slot::new(9).unwrap());
        let mut changes = Changes::default();
        assert!(!changes.is_unchanged(key, slot, LogIndex(10)));
        changes.record(LogIndex(10), 1);
        assert_eq!([9, 10].map(|since| changes.is_unchanged(key, slot, LogIndex(since))), [false, true]);
        changes.begin_entry(LogIndex(1 << 40));
        changes.note_key(key);
        assert!(!changes.is_unchanged(key, slot, LogIndex(11)) && !changes.has_none_since(LogIndex(11)));
    }
}
