//! A list of any size, in a packed tree.
//!
//! The reported encoding is what Redis would use with `list-max-listpack-size -2`: a listpack until an insertion would exceed the limit,
//! and again once the list shrinks to half the limit. Redis converts back only if the quicklist has a single node, but its division into
//! nodes is not modelled here.
//!
//! Invariant: `listpack_bytes` is the total size that the elements would have in a listpack.

use std::ops::Range;

use super::{End, ListEncoding, end_range};
use crate::keyspace::collections::flat::{Flat, Items, Tree};
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::numbers::parse_i64;

/// Past this many bytes a list is a `quicklist`.
const LISTPACK_BYTES_MAX: u64 = 8 * 1024;
/// If the ranges to remove are on average closer together than this, the list is rebuilt.
const REMOVED_RANGES_DISTANCE: usize = 64;
/// The fixed overhead of a listpack.
const LISTPACK_FRAME_BYTES: u64 = 7;

#[derive(Clone, Debug, Default)]
pub struct ListTree {
    elements: Packed<0, 1>,
    listpack_bytes: u64,
    encoding: ListEncoding,
}

impl ListTree {
    pub fn of_flat(flat: Flat<'_, 1>) -> Self {
        let mut list = Self::default();
        flat.for_each(|[element]| list.push_as_is(End::Right, element));
        list
    }

    pub const fn len(&self) -> usize {
        self.elements.len()
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub const fn encoding(&self) -> ListEncoding {
        self.encoding
    }

    /// Restores the encoding that the list had on another replica.
    pub const fn set_encoding(&mut self, encoding: ListEncoding) {
        self.encoding = encoding;
    }

    /// Sets the encoding that Redis gives a list built in one step, as by RESTORE or SORT.
    pub const fn settle_encoding(&mut self) {
        let bytes = LISTPACK_FRAME_BYTES + self.listpack_bytes;
        self.encoding = if bytes > LISTPACK_BYTES_MAX { ListEncoding::QuickList } else { ListEncoding::ListPack };
    }

    /// The elements of a range, from either end.
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.elements.range(range).map(|item| item.part(0))
    }

    /// The items in serialization order.
    pub const fn elements(&self) -> &Packed<0, 1> {
        &self.elements
    }

    pub fn push(&mut self, end: End, element: &[u8]) {
        self.note_growth(element.len());
        self.push_as_is(end, element);
    }

    /// Pushes elements onto one end, in iteration order.
    pub fn push_all<'a>(&mut self, end: End, elements: impl Iterator<Item = &'a [u8]> + Clone) {
        self.note_growth(elements.clone().map(<[u8]>::len).sum());
        elements.for_each(|element| self.push_as_is(end, element));
    }

    fn push_as_is(&mut self, end: End, element: &[u8]) {
        self.put_in(if end == End::Left { 0 } else { self.len() }, element);
    }

    /// Inserts an element before the one at `index`.
    pub fn insert(&mut self, index: usize, element: &[u8]) {
        self.note_growth(element.len());
        self.put_in(index, element);
    }

    /// Replaces the element at `index`, which must exist.
    pub fn replace(&mut self, index: usize, element: &[u8]) {
        // Like Redis, choose the encoding as if the old element stayed.
        self.note_growth(element.len());
        self.listpack_bytes -= self.listpack_bytes_of(index..index + 1);
        self.listpack_bytes += listpack_entry_bytes(element);
        self.elements.replace(index, 0, &[element.into()]);
        self.note_shrinking();
    }

    /// Pops the element at `from` and pushes it at `to`, which may be the same end.
    pub fn turn(&mut self, from: End, to: End) {
        let moved = end_range(self.len(), from, 1);
        let Some(element) = self.range(moved.clone()).next().map(<[u8]>::to_vec) else { return };
        self.take_out(moved);
        self.push(to, &element);
        self.note_shrinking();
    }

    pub fn remove_range(&mut self, range: Range<usize>) {
        self.take_out(range);
        self.note_shrinking();
    }

    /// Removes the elements in several ranges, which must be sorted.
    pub fn remove_ranges(&mut self, ranges: &[Range<usize>]) {
        if ranges.is_empty() {
            return;
        }
        // If most leaves are affected, rebuilding is faster.
        if ranges.len() > self.len() / REMOVED_RANGES_DISTANCE {
            self.keep_others(ranges);
        } else {
            ranges.iter().rev().for_each(|range| self.take_out(range.clone()));
        }
        self.note_shrinking();
    }

    fn keep_others(&mut self, gone: &[Range<usize>]) {
        let mut kept = Self { encoding: self.encoding, ..Self::default() };
        let ends = gone.iter().map(|range| range.end);
        let starts = gone.iter().map(|range| range.start).chain([self.len()]);
        for (start, end) in std::iter::once(0).chain(ends).zip(starts) {
            for item in self.elements.range(start..end) {
                kept.listpack_bytes += listpack_entry_bytes(item.part(0));
                kept.elements.push(0, &[item.share(0)]);
            }
        }
        *self = kept;
    }

    fn take_out(&mut self, range: Range<usize>) {
        // Sum whichever is shorter: the removed part or the remaining part.
        self.listpack_bytes = if range.len() <= self.len() / 2 {
            self.listpack_bytes - self.listpack_bytes_of(range.clone())
        } else {
            self.listpack_bytes_of(0..range.start) + self.listpack_bytes_of(range.end..self.len())
        };
        self.elements.remove_range(range);
    }

    fn put_in(&mut self, index: usize, element: &[u8]) {
        self.listpack_bytes += listpack_entry_bytes(element);
        self.elements.insert(index, 0, &[element.into()]);
    }

    fn listpack_bytes_of(&self, range: Range<usize>) -> u64 {
        self.range(range).map(listpack_entry_bytes).sum()
    }

    /// Updates the encoding before elements are added. Like Redis, this counts their bytes without entry overhead.
    const fn note_growth(&mut self, added_bytes: usize) {
        if LISTPACK_FRAME_BYTES + self.listpack_bytes + added_bytes as u64 > LISTPACK_BYTES_MAX {
            self.encoding = ListEncoding::QuickList;
        }
    }

    /// Updates the encoding after a removal. It converts back only well below the limit, so that it does not flap.
    const fn note_shrinking(&mut self) {
        if LISTPACK_FRAME_BYTES + self.listpack_bytes <= LISTPACK_BYTES_MAX / 2 {
            self.encoding = ListEncoding::ListPack;
        }
    }
}

impl Tree<1> for ListTree {
    const FLAT_ITEMS_MAX: usize = 128;

    fn size_if_plain(&self) -> Option<(usize, u64)> {
        (self.encoding == ListEncoding::ListPack).then_some(self.elements.size())
    }

    fn copy_to(&self, flat: &mut Items<Self, 1>) -> bool {
        // A list that a long element keeps in its tree comes here on every change, so nothing is copied in vain.
        let are_short = self.elements.iter().all(|item| u8::try_from(item.part(0).len()).is_ok());
        are_short && self.elements.iter().all(|item| flat.try_push(item.parts()))
    }

    fn footprint(&self) -> u64 {
        self.elements.footprint()
    }

    fn defragment(&mut self, step: &mut Relocation) {
        self.elements.relocate(step);
    }
}

/// An element's size in a listpack: its header, its bytes or integer encoding, and the trailing length.
fn listpack_entry_bytes(element: &[u8]) -> u64 {
    let length = element.len() as u64;
    let number = if element.len() <= 20 { parse_i64(element) } else { None };
    let encoded = match number {
        Some(0..=127) => 1,
        Some(-4096..=4095) => 2,
        Some(-0x8000..=0x7fff) => 3,
        Some(-0x80_0000..=0x7f_ffff) => 4,
        Some(-0x8000_0000..=0x7fff_ffff) => 5,
        Some(_) => 9,
        None if length < 64 => 1 + length,
        None if length < 4096 => 2 + length,
        None => 5 + length,
    };
    let backwards = match encoded {
        0..=127 => 1,
        128..=16_382 => 2,
        16_383..=2_097_150 => 3,
        2_097_151..=268_435_454 => 4,
        _ => 5,
    };
    encoded + backwards
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn an_element_has_its_listpack_size() {
        for (element, bytes) in [
            ("0", 2),
            ("127", 2),
            ("128", 3),
            ("-1", 3),
            ("4096", 4),
            ("-32769", 5),
            ("8388608", 6),
            ("2147483648", 10),
            ("-9223372036854775808", 10),
            ("9223372036854775808", 21),
            ("01", 4),
            ("", 2),
        ] {
            assert_eq!(listpack_entry_bytes(element.as_bytes()), bytes, "{element:?}");
        }
        let lengths = [(63, 65), (64, 67), (125, 128), (126, 130), (4095, 4099), (4096, 4103), (20_000, 20_008)];
        for (length, bytes) in lengths {
            assert_eq!(listpack_entry_bytes(&vec![b'x'; length]), bytes, "{length}");
        }
    }

    #[test]
    fn the_encoding_follows_redis_there_and_back() {
        let mut list = ListTree::default();
        (0..79).for_each(|_| list.push(End::Right, &[b'x'; 100]));
        list.push(End::Left, &[b'x'; 100]);
        assert_eq!((list.listpack_bytes, list.encoding()), (80 * 103, ListEncoding::QuickList));
        list.remove_range(0..40);
        assert_eq!(list.encoding(), ListEncoding::QuickList, "4127 bytes are above half of the limit");
        list.turn(End::Left, End::Right);
        assert_eq!(list.encoding(), ListEncoding::QuickList);
        list.replace(3, b"short");
        assert_eq!((list.listpack_bytes, list.encoding()), (39 * 103 + 7, ListEncoding::ListPack));
        list.set_encoding(ListEncoding::QuickList);
        list.settle_encoding();
        assert_eq!(list.encoding(), ListEncoding::ListPack, "what is built at once is as small as it can be");
        list.push(End::Right, &[b'x'; 9000]);
        list.settle_encoding();
        assert_eq!(list.encoding(), ListEncoding::QuickList);
        list.remove_ranges(&[0..10, 20..41]);
        assert_eq!((list.len(), list.encoding()), (10, ListEncoding::ListPack));
    }
}
