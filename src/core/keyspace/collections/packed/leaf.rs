//! The leaves of the packed tree: runs of items in one byte buffer.
//!
//! An item is a `PREFIX`-byte big-endian number followed by its parts, each a varint of `length << 1` and that many bytes. A part longer
//! than [`INLINE_BYTES_MAX`] is stored out of line in `large`, and its varint is `index << 1 | 1`. So copying a leaf is always cheap, and a
//! large part is never copied.
//!
//! Invariant: every element of `large` is either empty or used by exactly one part of one item.

use std::ops::Range;
use std::sync::Arc;

use super::block::{Block, NUMBER_BYTES};
use super::inner::Separator;
use super::relocate::MovePart;
use crate::keyspace::collections::cache_lines::prefetch_span;
use crate::keyspace::collections::relocation::Relocation;

/// A leaf is split before it would hold more items than this.
pub const LEAF_ITEMS_MAX: usize = 128;
/// A leaf is split before its allocation would take more bytes than this.
pub const LEAF_BYTES_MAX: usize = 2048;
/// Longer parts are stored out of line, and shared by all copies of the leaf.
pub const INLINE_BYTES_MAX: usize = 256;

/// One part of an item to insert. A large part that is already in a tree is shared rather than copied.
#[derive(Clone, Debug)]
pub enum PackedPart<'a> {
    Bytes(&'a [u8]),
    Shared(Arc<[u8]>),
}

impl<'a> From<&'a [u8]> for PackedPart<'a> {
    fn from(bytes: &'a [u8]) -> Self {
        Self::Bytes(bytes)
    }
}

impl<'a> PackedPart<'a> {
    pub const fn is_inline(bytes: &[u8]) -> bool {
        bytes.len() <= INLINE_BYTES_MAX
    }

    pub fn bytes(&self) -> &[u8] {
        match self {
            Self::Bytes(bytes) => bytes,
            Self::Shared(bytes) => bytes,
        }
    }

    /// A part that goes into several trees: large bytes are copied once, here.
    pub fn to_share(bytes: &'a [u8]) -> Self {
        if bytes.len() > INLINE_BYTES_MAX { Self::Shared(bytes.into()) } else { Self::Bytes(bytes) }
    }
}

/// A packed run of items. Clones share it until one of them changes.
#[derive(Clone, Debug)]
pub struct Leaf(Block);

/// A borrowed view of one item.
#[derive(Clone, Copy, Debug)]
pub struct PackedItem<'a, const PREFIX: usize> {
    /// It starts with the item, and may extend beyond it.
    bytes: &'a [u8],
    block: &'a Block,
}

impl<'a, const PREFIX: usize> PackedItem<'a, PREFIX> {
    /// The number before the parts.
    pub fn prefix(&self) -> u64 {
        prefix_of::<PREFIX>(self.bytes)
    }

    /// The part with this number. Reaching it requires reading the lengths of the parts before it.
    #[inline]
    pub fn part(&self, number: usize) -> &'a [u8] {
        let mut at = PREFIX;
        for _ in 0..number {
            at = self.part_at(at).1;
        }
        self.part_at(at).0
    }

    pub(super) fn separator(&self) -> Separator {
        Separator::of::<PREFIX>(self.prefix(), || self.part(0))
    }

    /// All parts.
    #[inline]
    pub fn parts<const PARTS: usize>(&self) -> [&'a [u8]; PARTS] {
        let (mut parts, mut at) = ([&[][..]; PARTS], PREFIX);
        for part in &mut parts {
            (*part, at) = self.part_at(at);
        }
        parts
    }

    /// The part with this number, to be put into another tree without a copy of a large one.
    pub fn share(&self, number: usize) -> PackedPart<'a> {
        let mut at = PREFIX;
        for _ in 0..number {
            at = self.part_at(at).1;
        }
        match read_varint(self.bytes, at).0 {
            head if head & 1 == 1 => PackedPart::Shared(self.large_at(head >> 1)),
            _ => PackedPart::Bytes(self.part_at(at).0),
        }
    }

    fn large_at(&self, place: usize) -> Arc<[u8]> {
        Arc::clone(self.block.large()[place].as_ref().expect("an item's places are filled"))
    }

    #[inline(always)]
    fn part_at(&self, at: usize) -> (&'a [u8], usize) {
        let (head, at) = read_varint(self.bytes, at);
        if head & 1 == 0 {
            let end = at + (head >> 1);
            return (&self.bytes[at..end], end);
        }
        (self.block.large()[head >> 1].as_deref().expect("an item's places are filled"), at)
    }
}

impl Leaf {
    pub(super) fn relocate(&mut self, step: &mut Relocation, move_part: MovePart<'_>) {
        self.0.relocate(step, move_part);
    }

    pub(super) fn copy_large(&mut self, part: &Arc<[u8]>) -> Option<Arc<[u8]>> {
        self.0.copy_large(part)
    }

    /// Its address, which it has in common with its unchanged clones.
    pub fn place(&self) -> usize {
        self.0.buffer().as_ptr().addr()
    }

    pub fn count_address(&self) -> usize {
        self.0.count_address()
    }

    /// The approximate memory usage, excluding large parts shared with other leaves. Uses the same formula as the tree.
    pub fn own_bytes(&self) -> u64 {
        let large = self.0.large().iter().flatten().filter(|part| Arc::strong_count(part) == 1);
        let bytes = self.0.item_bytes() as u64 + large.map(|part| part.len() as u64).sum::<u64>();
        bytes + bytes / 4 + 3 * self.len() as u64
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        self.0.footprint()
    }

    pub fn of<const PREFIX: usize>(prefix: u64, parts: &[PackedPart<'_>]) -> Self {
        let mut leaf = Self(Block::with_room(1, item_bytes::<PREFIX>(parts)));
        leaf.insert::<PREFIX>(0, prefix, parts);
        leaf
    }

    #[inline]
    pub fn len(&self) -> usize {
        self.0.len()
    }

    /// Whether it is small enough to be merged with a neighbor.
    pub fn is_sparse(&self) -> bool {
        self.len() < LEAF_ITEMS_MAX / 4 && self.0.item_bytes() < LEAF_BYTES_MAX / 4
    }

    /// Whether another leaf's items would fit well beside its own.
    pub fn has_room_for(&self, other: &Self) -> bool {
        self.len() + other.len() <= LEAF_ITEMS_MAX / 4 * 3
            && self.0.item_bytes() + other.0.item_bytes() <= LEAF_BYTES_MAX / 4 * 3
    }

    pub fn has_room<const PREFIX: usize>(&self, parts: &[PackedPart<'_>]) -> bool {
        self.len() < LEAF_ITEMS_MAX
            && self.0.used_bytes() + NUMBER_BYTES + item_bytes::<PREFIX>(parts) <= LEAF_BYTES_MAX
    }

    #[inline]
    pub fn item<const PREFIX: usize>(&self, at: usize) -> PackedItem<'_, PREFIX> {
        debug_assert!(at < self.len());
        PackedItem { bytes: &self.0.buffer()[self.0.start(at)..], block: &self.0 }
    }

    /// The last eight bytes of these items, each of which is a prefix of eight bytes and one inline part.
    #[inline]
    pub(super) fn tails(&self, items: Range<usize>) -> impl Iterator<Item = u64> {
        let (buffer, mut start) = (self.0.buffer(), self.0.start(items.start));
        self.0.ends_of(items).map(
            #[inline(always)]
            move |end| {
                let item = &buffer[std::mem::replace(&mut start, end)..end];
                let prefix = u64::from_be_bytes(*item.first_chunk().expect("it has a prefix"));
                let last = u64::from_be_bytes(*item.last_chunk().expect("it has a prefix"));
                // The length of a short part takes one byte.
                match 8 * (item.len() - size_of::<u64>() - 1) {
                    part_bits @ ..64 => prefix << part_bits | last & ((1 << part_bits) - 1),
                    _ => last,
                }
            },
        )
    }

    /// Prefetches the start of each item. It pays only if they are few.
    pub(super) fn prefetch_items(&self) {
        self.0.ends().for_each(|end| prefetch_span(self.place() + end, 1));
    }

    pub(super) fn large_parts(&self) -> &[Option<Arc<[u8]>>] {
        self.0.large()
    }

    pub(super) fn separator<const PREFIX: usize>(&self) -> Separator {
        self.item::<PREFIX>(0).separator()
    }

    /// The index of the first item at or after the wanted one, and whether it matches exactly.
    pub fn search<const PREFIX: usize>(&self, prefix: u64, part: &[u8]) -> (usize, bool) {
        let (mut low, mut high) = (0, self.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            let item = self.item::<PREFIX>(middle);
            match item.prefix().cmp(&prefix).then_with(|| item.part(0).cmp(part)) {
                std::cmp::Ordering::Less => low = middle + 1,
                std::cmp::Ordering::Equal => return (middle, true),
                std::cmp::Ordering::Greater => high = middle,
            }
        }
        (low, false)
    }

    /// Finds the wanted item by linear search, for unsorted leaves.
    #[inline]
    pub fn scan<const PREFIX: usize>(&self, prefix: u64, part: &[u8]) -> Option<usize> {
        let wanted = prefix.to_be_bytes();
        let mut start = self.0.start(0);
        for (at, end) in self.0.ends().enumerate() {
            if self.0.buffer()[start..start + PREFIX] == wanted[8 - PREFIX..] && self.item::<PREFIX>(at).part(0) == part
            {
                return Some(at);
            }
            start = end;
        }
        None
    }

    /// Like [`Self::scan`] with any prefix, for items of one inline part.
    #[inline]
    pub fn scan_part<const PREFIX: usize>(&self, part: &[u8]) -> Option<usize> {
        // Names tend to differ at their ends. An empty part ends with its length.
        let last = part.last().copied().unwrap_or(0);
        let buffer = self.0.buffer();
        self.0
            .ends()
            .enumerate()
            .position(|(at, end)| buffer[end - 1] == last && self.item::<PREFIX>(at).part(0) == part)
    }

    /// Inserts an item at `at`. The caller must have checked that it fits.
    pub fn insert<const PREFIX: usize>(&mut self, at: usize, prefix: u64, parts: &[PackedPart<'_>]) {
        self.write::<PREFIX>(at, prefix, parts, |leaf| leaf.0.insert(at, item_bytes::<PREFIX>(parts)));
    }

    /// Encodes the item at `at` into the bytes that `place` provides.
    #[inline]
    fn write<const PREFIX: usize>(
        &mut self,
        at: usize,
        prefix: u64,
        parts: &[PackedPart<'_>],
        place: impl FnOnce(&mut Self) -> &mut [u8],
    ) {
        let mut out = place(self);
        out[..PREFIX].copy_from_slice(&prefix.to_be_bytes()[8 - PREFIX..]);
        let mut from = PREFIX;
        for part in parts {
            let end = from + inline_bytes(part);
            match part {
                PackedPart::Bytes(bytes) if bytes.len() <= INLINE_BYTES_MAX => {
                    let (head, body) = out[from..end].split_at_mut(end - from - bytes.len());
                    write_varint(head, bytes.len() << 1);
                    body.copy_from_slice(bytes);
                }
                _ => {
                    let place = self.add_large(part);
                    out = self.item_mut(at);
                    write_varint(&mut out[from..end], place << 1 | 1);
                }
            }
            from = end;
        }
    }

    /// The bytes of an inline part.
    pub fn part_mut<const PREFIX: usize>(&mut self, at: usize, part: usize) -> &mut [u8] {
        let item = self.item_mut(at);
        let mut from = PREFIX;
        for _ in 0..part {
            let (head, next) = read_varint(item, from);
            from = if head & 1 == 1 { next } else { next + (head >> 1) };
        }
        let (head, start) = read_varint(item, from);
        assert!(head & 1 == 0, "only an inline part is changed in place");
        &mut item[start..start + (head >> 1)]
    }

    pub fn set_prefix<const PREFIX: usize>(&mut self, at: usize, prefix: u64) {
        self.item_mut(at)[..PREFIX].copy_from_slice(&prefix.to_be_bytes()[8 - PREFIX..]);
    }

    /// Replaces the item at `at` if that keeps the leaf's footprint. Returns false otherwise.
    #[inline]
    pub fn replace_in_place<const PREFIX: usize>(&mut self, at: usize, prefix: u64, parts: &[PackedPart<'_>]) -> bool {
        let is_inline =
            |part: &PackedPart<'_>| matches!(part, PackedPart::Bytes(bytes) if PackedPart::is_inline(bytes));
        let fits = self.0.start(at + 1) - self.0.start(at) == item_bytes::<PREFIX>(parts)
            && self.0.large().is_empty()
            && parts.iter().all(is_inline);
        if fits {
            self.write::<PREFIX>(at, prefix, parts, |leaf| leaf.item_mut(at));
        }
        fits
    }

    /// Replaces the item at `at`. Returns false, changing nothing, if the new item does not fit.
    pub fn replace<const PREFIX: usize, const PARTS: usize>(
        &mut self,
        at: usize,
        prefix: u64,
        parts: &[PackedPart<'_>],
    ) -> bool {
        let kept = self.0.used_bytes() - (self.0.start(at + 1) - self.0.start(at));
        if kept + item_bytes::<PREFIX>(parts) > LEAF_BYTES_MAX {
            return false;
        }
        self.take_out::<PREFIX, PARTS>(at..at + 1);
        self.insert::<PREFIX>(at, prefix, parts);
        self.shrink_if_half_empty::<PREFIX, PARTS>();
        true
    }

    pub fn remove_range<const PREFIX: usize, const PARTS: usize>(&mut self, range: std::ops::Range<usize>) {
        self.take_out::<PREFIX, PARTS>(range);
        self.shrink_if_half_empty::<PREFIX, PARTS>();
    }

    fn take_out<const PREFIX: usize, const PARTS: usize>(&mut self, range: std::ops::Range<usize>) {
        if !self.0.large().is_empty() {
            range.clone().for_each(|at| self.drop_large::<PREFIX, PARTS>(at));
        }
        self.0.remove(range);
    }

    #[inline]
    fn shrink_if_half_empty<const PREFIX: usize, const PARTS: usize>(&mut self) {
        if 2 * self.0.used_bytes() <= self.0.allocated_bytes() {
            self.shrink_to_fit::<PREFIX, PARTS>();
        }
    }

    /// Large parts get new places, because the last place in use determines the length of their list.
    #[inline(never)]
    fn shrink_to_fit<const PREFIX: usize, const PARTS: usize>(&mut self) {
        if self.0.large().is_empty() {
            self.0.shrink_to_fit();
        } else {
            *self = self.copy_from::<PREFIX, PARTS>(0);
        }
    }

    fn copy_from<const PREFIX: usize, const PARTS: usize>(&self, at: usize) -> Self {
        let mut copy = Self(Block::with_room(self.len() - at, self.bytes_from(at)));
        copy.append::<PREFIX, PARTS>(self, at);
        copy
    }

    /// Moves the items from `at` on into a new leaf.
    pub fn split_off<const PREFIX: usize, const PARTS: usize>(&mut self, at: usize) -> Self {
        let upper = self.copy_from::<PREFIX, PARTS>(at);
        self.take_out::<PREFIX, PARTS>(at..self.len());
        self.shrink_to_fit::<PREFIX, PARTS>();
        upper
    }

    /// Adds copies of another leaf's items, from `from` on.
    pub fn append<const PREFIX: usize, const PARTS: usize>(&mut self, other: &Self, from: usize) {
        self.0.reserve(other.len() - from, other.bytes_from(from));
        for at in from..other.len() {
            if other.0.large().is_empty() {
                let bytes = &other.0.buffer()[other.0.start(at)..other.0.start(at + 1)];
                self.0.insert(self.len(), bytes.len()).copy_from_slice(bytes);
            } else {
                let item = other.item::<PREFIX>(at);
                let parts: [PackedPart<'_>; PARTS] = std::array::from_fn(|number| item.share(number));
                self.insert::<PREFIX>(self.len(), item.prefix(), &parts);
            }
        }
    }

    /// The split point: the first item past half of the bytes, but never either end.
    pub fn middle(&self) -> usize {
        let half = self.0.start(0) + self.0.item_bytes() / 2;
        self.0.ends().take_while(|end| *end <= half).count().clamp(1, self.len() - 1)
    }

    fn bytes_from(&self, at: usize) -> usize {
        self.0.start(self.len()) - self.0.start(at)
    }

    /// The buffer from an item's start on.
    #[inline]
    fn item_mut(&mut self, at: usize) -> &mut [u8] {
        let start = self.0.start(at);
        &mut self.0.buffer_mut()[start..]
    }

    /// Stores a part out of line, and returns its place.
    fn add_large(&mut self, part: &PackedPart<'_>) -> usize {
        self.0.add_large(match part {
            PackedPart::Bytes(bytes) => Arc::from(*bytes),
            PackedPart::Shared(bytes) => Arc::clone(bytes),
        })
    }

    fn drop_large<const PREFIX: usize, const PARTS: usize>(&mut self, at: usize) {
        let mut from = self.0.start(at) + PREFIX;
        for _ in 0..PARTS {
            let (head, next) = read_varint(self.0.buffer(), from);
            from = next;
            if head & 1 == 0 {
                from += head >> 1;
                continue;
            }
            self.0.remove_large(head >> 1);
        }
    }
}

#[inline]
fn item_bytes<const PREFIX: usize>(parts: &[PackedPart<'_>]) -> usize {
    PREFIX + parts.iter().map(inline_bytes).sum::<usize>()
}

/// How many bytes a part takes in a leaf.
fn inline_bytes(part: &PackedPart<'_>) -> usize {
    match part {
        PackedPart::Bytes(bytes) if bytes.len() <= INLINE_BYTES_MAX => bytes.len() + 1 + usize::from(bytes.len() >= 64),
        _ => 2,
    }
}

fn prefix_of<const PREFIX: usize>(bytes: &[u8]) -> u64 {
    let mut number = [0; 8];
    number[8 - PREFIX..].copy_from_slice(&bytes[..PREFIX]);
    u64::from_be_bytes(number)
}

/// Numbers up to 2 * [`INLINE_BYTES_MAX`], low seven bits first. They take two bytes at most, so the search of a leaf needs no loop.
#[inline]
fn write_varint(out: &mut [u8], number: usize) {
    match out {
        [only] => *only = number as u8,
        both => both.copy_from_slice(&[number as u8 | 0x80, (number >> 7) as u8]),
    }
}

#[inline]
fn read_varint(bytes: &[u8], at: usize) -> (usize, usize) {
    match usize::from(bytes[at]) {
        low @ 0..0x80 => (low, at + 1),
        low => (low & 0x7f | usize::from(bytes[at + 1]) << 7, at + 2),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_leaf_has_no_room_beyond_its_limit() {
        for length in 0..=INLINE_BYTES_MAX {
            let (mut leaf, parts) =
                (Leaf(Block::with_room(0, 0)), [PackedPart::Bytes(&[0; INLINE_BYTES_MAX][..length])]);
            while leaf.has_room::<0>(&parts) {
                leaf.insert::<0>(leaf.len(), 0, &parts);
            }
            assert!(leaf.0.allocated_bytes() <= LEAF_BYTES_MAX, "{} for items of {length}", leaf.0.allocated_bytes());
        }
    }

    #[test]
    fn a_small_leaf_takes_little_more_than_its_items() {
        let parts = [PackedPart::Bytes(b"0123456789")];
        let mut leaf = Leaf::of::<0>(0, &parts);
        (1..5).for_each(|at| leaf.insert::<0>(at, 0, &parts));
        assert_eq!(leaf.0.allocated_bytes(), 96);
    }
}
