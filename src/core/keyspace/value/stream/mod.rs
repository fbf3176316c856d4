//! Redis streams: entries ordered by ID, and their consumer groups.
//!
//! Everything is stored in one sorted packed tree (`rows`), so snapshots, migrations, patches and digests treat a stream like any other
//! collection. The head is the first item, so a stream without entries is not an empty collection. Entries sort last, so new ones fill
//! their leaves. No counts are stored redundantly: a length is a difference of ranks.
//!
//! Invariant: every item is well-formed for its kind. `groups` keeps the rows consistent with each other; inconsistent rows cause no panic.

mod changes;
mod claim_index;
mod fields;
mod groups;
mod id;
mod producers;
mod rows;

use std::ops::{Range, RangeInclusive};

pub use changes::GroupChanges;
pub use fields::EntryFields;
pub use id::StreamId;
pub use producers::{Message, Producers};
pub use rows::{Consumer, ConsumerGroup, LastDelivery, StreamHead};
use rows::{ENTRY, HEAD, IdKey, StreamRow, id_of};

use crate::keyspace::collections::packed::{Packed, PackedPart};
use crate::keyspace::collections::relocation::Relocation;

/// A Redis stream with its consumer groups.
#[derive(Clone, Debug)]
pub struct Stream {
    rows: Packed<8, 2>,
}

/// A borrowed view of one entry.
#[derive(Clone, Copy, Debug)]
pub struct StreamEntry<'a> {
    pub id: StreamId,
    /// Its fields and values.
    pub fields: EntryFields<'a>,
}

impl<'a> StreamEntry<'a> {
    fn of(row: StreamRow<'a>) -> Self {
        Self { id: id_of(row), fields: EntryFields::new(row.part(1)) }
    }
}

impl Default for Stream {
    fn default() -> Self {
        let mut stream = Self::without_items();
        stream.set_head(StreamHead::default());
        stream
    }
}

impl Stream {
    pub const ALL: RangeInclusive<StreamId> = StreamId::MIN..=StreamId::MAX;

    /// How many items it has, of all kinds.
    pub const fn len(&self) -> usize {
        self.rows.len()
    }

    /// Approximate memory usage.
    pub const fn heap_bytes(&self) -> u64 {
        self.rows.heap_bytes()
    }

    /// The stream's metadata.
    #[inline]
    pub fn head(&self) -> StreamHead {
        self.head_row().map(StreamHead::decode).unwrap_or_default()
    }

    /// Sets the metadata. Its last ID must be at least that of the last entry.
    #[inline]
    pub fn set_head(&mut self, head: StreamHead) {
        match self.head_row() {
            Some(_) => self.rows.overwrite(0, 1, &head.encode()),
            None => self.rows.insert(0, HEAD, &[PackedPart::Bytes(&[]), PackedPart::Bytes(&head.encode())]),
        }
    }

    pub fn length(&self) -> usize {
        self.rows.len() - self.rank(ENTRY, &[])
    }

    pub fn entries(
        &self,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamEntry<'_>> + ExactSizeIterator {
        let start = self.rank_of_entry(*ids.start());
        let end = ids.end().next().map_or(self.rows.len(), |after| self.rank_of_entry(after));
        self.rows.range(start..end.max(start)).map(StreamEntry::of)
    }

    /// The entries with greater ids than this one.
    pub fn entries_after(&self, id: StreamId) -> impl ExactSizeIterator<Item = StreamEntry<'_>> {
        self.rows.iter_from(id.next().map_or(self.rows.len(), |next| self.rank_of_entry(next))).map(StreamEntry::of)
    }

    pub fn entry(&self, id: StreamId) -> Option<StreamEntry<'_>> {
        let key = IdKey::of(id);
        let (prefix, part) = key.of_entry();
        self.rows.find(prefix, part).map(StreamEntry::of)
    }

    /// The first of the last `count` entries. `count` must not exceed the length.
    pub fn first_of_last(&self, count: usize) -> Option<StreamEntry<'_>> {
        let row = self.rows.get(self.rows.len().checked_sub(count)?)?;
        (row.prefix() >= ENTRY).then(|| StreamEntry::of(row))
    }

    /// The ID of the first entry, or the smallest ID if there are no entries.
    pub fn first_id(&self) -> StreamId {
        self.first_of_last(self.length()).map_or(StreamId::MIN, |entry| entry.id)
    }

    /// Appends an entry, whose ID must be greater than all others. The caller updates the head.
    #[inline]
    pub fn push<'a>(&mut self, id: StreamId, strings: impl ExactSizeIterator<Item = &'a [u8]> + Clone) {
        let key = IdKey::of(id);
        let (prefix, part) = key.of_entry();
        fields::with_packed(strings, |fields| self.rows.push(prefix, &[PackedPart::Bytes(part), fields]));
    }

    /// Deletes an entry, and returns whether it existed. It remains in any pending entries lists.
    pub fn delete(&mut self, id: StreamId) -> bool {
        let key = IdKey::of(id);
        let (prefix, part) = key.of_entry();
        let was_there = self.rows.remove_found(prefix, part);
        if was_there {
            let head = self.head();
            self.set_head(StreamHead { deleted: head.deleted.max(id), ..head });
        }
        was_there
    }

    /// Removes the first `count` entries. `count` must not exceed the length.
    pub fn trim(&mut self, count: usize) {
        let start = self.rank(ENTRY, &[]);
        self.rows.remove_range(start..start + count);
    }

    /// A stream without even a head, as the starting point for rebuilding one from items.
    pub(super) fn without_items() -> Self {
        Self { rows: Packed::default() }
    }

    pub(super) const fn tree(&self) -> &Packed<8, 2> {
        &self.rows
    }

    /// Inserts a serialized item, whose first part is its prefix.
    ///
    /// # Errors
    /// The item is not a valid stream row, or does not belong at index `at`.
    pub(super) fn insert_item(&mut self, at: usize, [prefix, first, second]: [&[u8]; 3]) -> Result<(), &'static str> {
        let prefix = prefix.try_into().map(u64::from_be_bytes).ok();
        let prefix = prefix.filter(|it| rows::is_valid(*it, first, second)).ok_or("an invalid stream item")?;
        let order = |at: usize| self.rows.get(at).map(|row| (row.prefix(), row.part(0)).cmp(&(prefix, first)));
        let follows = at.checked_sub(1).is_none_or(|before| order(before).is_some_and(|order| order.is_lt()));
        if !follows || order(at).is_some_and(|order| order.is_le()) {
            return Err("items of a stream that are out of order");
        }
        self.rows.insert(at, prefix, &[first.into(), second.into()]);
        Ok(())
    }

    pub(super) fn remove_items(&mut self, range: Range<usize>) {
        self.rows.remove_range(range);
    }

    #[inline]
    fn head_row(&self) -> Option<StreamRow<'_>> {
        self.rows.get(0).filter(|row| row.prefix() == HEAD)
    }

    /// Inserts or overwrites a row. An existing row's second part must have the same length.
    fn set_row(&mut self, prefix: u64, first: &[u8], second: &[u8]) {
        match self.rows.search(prefix, first) {
            Ok(rank) => self.rows.overwrite(rank, 1, second),
            Err(rank) => self.rows.insert(rank, prefix, &[first.into(), second.into()]),
        }
    }

    /// How many items sort before this one, whether or not it exists.
    fn rank(&self, prefix: u64, part: &[u8]) -> usize {
        let (Ok(rank) | Err(rank)) = self.rows.search(prefix, part);
        rank
    }

    fn rank_of_entry(&self, id: StreamId) -> usize {
        let key = IdKey::of(id);
        let (prefix, part) = key.of_entry();
        self.rank(prefix, part)
    }

    pub fn footprint(&self) -> u64 {
        self.rows.footprint()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.rows.relocate(step);
    }
}
