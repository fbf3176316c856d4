//! The leaves of the packed tree: runs of items in one byte buffer.
//!
//! An item is a `PREFIX`-byte big-endian number followed by its parts, each a varint of `length << 1` and that many bytes. A part longer
//! than [`INLINE_BYTES_MAX`] is stored out of line in `large`, and its varint is `index << 1 | 1`. So copying a leaf is always cheap, and a
//! large part is never copied.
//!
//! Invariant: every element of `large` is either empty or used by exactly one part of one item.

use std::sync::Arc;

use crate::keyspace::collections::relocation::Relocation;

/// A leaf is split before it would hold more items than this.
pub const LEAF_ITEMS_MAX: usize = 128;
/// A leaf is split before its items would take more bytes than this.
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
    /// A part that goes into several trees: large bytes are copied once, here.
    pub fn to_share(bytes: &'a [u8]) -> Self {
        if bytes.len() > INLINE_BYTES_MAX { Self::Shared(bytes.into()) } else { Self::Bytes(bytes) }
    }
}

/// A packed run of items.
#[derive(Clone, Debug, Default)]
pub struct Leaf {
    bytes: Vec<u8>,
    /// Where each item ends.
    ends: Vec<u16>,
    large: Vec<Option<Arc<[u8]>>>,
}

/// A borrowed view of one item.
#[derive(Clone, Copy, Debug)]
pub struct PackedItem<'a, const PREFIX: usize> {
    bytes: &'a [u8],
    large: &'a [Option<Arc<[u8]>>],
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
        Arc::clone(self.large[place].as_ref().expect("an item's places are filled"))
    }

    #[inline(always)]
    fn part_at(&self, at: usize) -> (&'a [u8], usize) {
        let (head, at) = read_varint(self.bytes, at);
        if head & 1 == 0 {
            let end = at + (head >> 1);
            return (&self.bytes[at..end], end);
        }
        (self.large[head >> 1].as_deref().expect("an item's places are filled"), at)
    }
}

impl Leaf {
    pub fn relocate(&mut self, step: &mut Relocation) {
        step.vector(&mut self.bytes);
        step.vector(&mut self.ends);
        step.vector(&mut self.large);
        for part in self.large.iter_mut().flatten() {
            if Arc::strong_count(part) == 1 && step.wants(&**part) {
                *part = Arc::from(&**part);
            }
        }
    }

    /// The approximate memory usage, excluding large parts shared with other leaves. Uses the same formula as the tree.
    pub fn own_bytes(&self) -> u64 {
        let large = self.large.iter().flatten().filter(|part| Arc::strong_count(part) == 1);
        let bytes = self.bytes.len() as u64 + large.map(|part| part.len() as u64).sum::<u64>();
        bytes + bytes / 4 + 3 * self.len() as u64
    }

    pub fn of<const PREFIX: usize>(prefix: u64, parts: &[PackedPart<'_>]) -> Self {
        let mut leaf = Self::default();
        leaf.insert::<PREFIX>(0, prefix, parts);
        leaf
    }

    #[inline]
    pub const fn len(&self) -> usize {
        self.ends.len()
    }

    /// Whether it is small enough to be merged with a neighbor.
    pub const fn is_sparse(&self) -> bool {
        self.ends.len() < LEAF_ITEMS_MAX / 4 && self.bytes.len() < LEAF_BYTES_MAX / 4
    }

    /// Whether another leaf's items would fit well beside its own.
    pub const fn has_room_for(&self, other: &Self) -> bool {
        self.len() + other.len() <= LEAF_ITEMS_MAX / 4 * 3
            && self.bytes.len() + other.bytes.len() <= LEAF_BYTES_MAX / 4 * 3
    }

    pub fn has_room(&self, parts: &[PackedPart<'_>]) -> bool {
        let bytes: usize = parts.iter().map(inline_bytes).sum();
        self.len() < LEAF_ITEMS_MAX && self.bytes.len() + bytes < LEAF_BYTES_MAX
    }

    #[inline]
    pub fn item<const PREFIX: usize>(&self, at: usize) -> PackedItem<'_, PREFIX> {
        PackedItem { bytes: &self.bytes[self.start(at)..usize::from(self.ends[at])], large: &self.large }
    }

    pub fn first_prefix<const PREFIX: usize>(&self) -> u64 {
        prefix_of::<PREFIX>(&self.bytes)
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
        let (wanted, mut start) = (prefix.to_be_bytes(), 0);
        for (at, &end) in self.ends.iter().enumerate() {
            if self.bytes[start..start + PREFIX] == wanted[8 - PREFIX..] && self.item::<PREFIX>(at).part(0) == part {
                return Some(at);
            }
            start = usize::from(end);
        }
        None
    }

    /// Inserts an item at `at`. The caller must have checked that it fits.
    pub fn insert<const PREFIX: usize>(&mut self, at: usize, prefix: u64, parts: &[PackedPart<'_>]) {
        let start = self.start(at);
        let before = self.bytes.len();
        make_room(&mut self.bytes, PREFIX + parts.iter().map(inline_bytes).sum::<usize>());
        self.bytes.extend_from_slice(&prefix.to_be_bytes()[8 - PREFIX..]);
        for part in parts {
            self.write_part(part);
        }
        let added = self.bytes.len() - before;
        // The item was written at the end, so rotate it into position.
        self.bytes[start..].rotate_right(added);
        make_room(&mut self.ends, 1);
        self.ends.insert(at, (start + added) as u16);
        self.ends[at + 1..].iter_mut().for_each(|end| *end += added as u16);
    }

    /// The bytes of an inline part.
    pub fn part_mut<const PREFIX: usize>(&mut self, at: usize, part: usize) -> &mut [u8] {
        let mut from = self.start(at) + PREFIX;
        for _ in 0..part {
            let (head, next) = read_varint(&self.bytes, from);
            from = if head & 1 == 1 { next } else { next + (head >> 1) };
        }
        let (head, start) = read_varint(&self.bytes, from);
        assert!(head & 1 == 0, "only an inline part is changed in place");
        &mut self.bytes[start..start + (head >> 1)]
    }

    pub fn set_prefix<const PREFIX: usize>(&mut self, at: usize, prefix: u64) {
        let start = self.start(at);
        self.bytes[start..start + PREFIX].copy_from_slice(&prefix.to_be_bytes()[8 - PREFIX..]);
    }

    /// Replaces the item at `at`. Returns false, changing nothing, if the new item does not fit.
    pub fn replace<const PREFIX: usize, const PARTS: usize>(
        &mut self,
        at: usize,
        prefix: u64,
        parts: &[PackedPart<'_>],
    ) -> bool {
        let kept = self.bytes.len() - (usize::from(self.ends[at]) - self.start(at));
        if kept + PREFIX + parts.iter().map(inline_bytes).sum::<usize>() >= LEAF_BYTES_MAX {
            return false;
        }
        self.remove_range::<PREFIX, PARTS>(at..at + 1);
        self.insert::<PREFIX>(at, prefix, parts);
        true
    }

    pub fn remove_range<const PREFIX: usize, const PARTS: usize>(&mut self, range: std::ops::Range<usize>) {
        range.clone().for_each(|at| self.drop_large::<PREFIX, PARTS>(at));
        let (start, end) = (self.start(range.start), self.start(range.end));
        self.bytes.drain(start..end);
        self.ends.drain(range.clone());
        self.ends[range.start..].iter_mut().for_each(|other| *other -= (end - start) as u16);
    }

    /// Moves the items from `at` on into a new leaf.
    pub fn split_off<const PREFIX: usize, const PARTS: usize>(&mut self, at: usize) -> Self {
        let mut upper = Self::default();
        upper.append::<PREFIX, PARTS>(self, at);
        (at..self.len()).for_each(|at| self.drop_large::<PREFIX, PARTS>(at));
        self.bytes.truncate(self.start(at));
        self.bytes.shrink_to_fit();
        self.ends.truncate(at);
        self.ends.shrink_to_fit();
        upper
    }

    /// Adds copies of another leaf's items, from `from` on.
    pub fn append<const PREFIX: usize, const PARTS: usize>(&mut self, other: &Self, from: usize) {
        let (start, shift) = (other.start(from), self.bytes.len());
        if other.large.is_empty() {
            self.bytes.reserve_exact(other.bytes.len() - start);
            self.ends.reserve_exact(other.len() - from);
            self.bytes.extend_from_slice(&other.bytes[start..]);
            self.ends.extend(other.ends[from..].iter().map(|&end| (usize::from(end) - start + shift) as u16));
            return;
        }
        for at in from..other.len() {
            let item = other.item::<PREFIX>(at);
            let parts: [PackedPart<'_>; PARTS] = std::array::from_fn(|number| item.share(number));
            self.insert::<PREFIX>(self.len(), item.prefix(), &parts);
        }
    }

    /// The split point: the first item past half of the bytes, but never either end.
    pub fn middle(&self) -> usize {
        let half = self.bytes.len() / 2;
        self.ends.partition_point(|&end| usize::from(end) <= half).clamp(1, self.len() - 1)
    }

    #[inline]
    fn start(&self, at: usize) -> usize {
        at.checked_sub(1).map_or(0, |before| usize::from(self.ends[before]))
    }

    fn write_part(&mut self, part: &PackedPart<'_>) {
        match part {
            PackedPart::Bytes(bytes) if bytes.len() <= INLINE_BYTES_MAX => {
                write_varint(&mut self.bytes, bytes.len() << 1);
                self.bytes.extend_from_slice(bytes);
            }
            PackedPart::Bytes(bytes) => self.write_large((*bytes).into()),
            PackedPart::Shared(bytes) => self.write_large(Arc::clone(bytes)),
        }
    }

    fn write_large(&mut self, bytes: Arc<[u8]>) {
        let place = self.large.iter().position(Option::is_none).unwrap_or(self.large.len());
        if place == self.large.len() {
            self.large.push(None);
        }
        self.large[place] = Some(bytes);
        write_varint(&mut self.bytes, place << 1 | 1);
    }

    fn drop_large<const PREFIX: usize, const PARTS: usize>(&mut self, at: usize) {
        if self.large.is_empty() {
            return;
        }
        let mut from = self.start(at) + PREFIX;
        for _ in 0..PARTS {
            let (head, next) = read_varint(&self.bytes, from);
            from = if head & 1 == 1 {
                self.large[head >> 1] = None;
                next
            } else {
                next + (head >> 1)
            };
        }
        while self.large.pop_if(|place| place.is_none()).is_some() {}
    }
}

/// How many bytes a part takes in a leaf, at most.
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
fn write_varint(out: &mut Vec<u8>, number: usize) {
    if number < 0x80 {
        out.push(number as u8);
    } else {
        out.extend_from_slice(&[number as u8 | 0x80, (number >> 7) as u8]);
    }
}

#[inline]
fn read_varint(bytes: &[u8], at: usize) -> (usize, usize) {
    match usize::from(bytes[at]) {
        low @ 0..0x80 => (low, at + 1),
        low => (low & 0x7f | usize::from(bytes[at + 1]) << 7, at + 2),
    }
}

/// Grows by an eighth rather than doubling, because these vectors hold most of a node's memory. Growth stops at the size of a full leaf,
/// beyond which the allocator would use a quarter more.
fn make_room<T>(items: &mut Vec<T>, more: usize) {
    if items.capacity() - items.len() < more {
        let left = (LEAF_BYTES_MAX / size_of::<T>()).saturating_sub(items.len());
        items.reserve_exact(more.max(left.min(items.len() / 8)));
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_full_leaf_has_no_room_beyond_its_limit() {
        for length in 0..=INLINE_BYTES_MAX {
            let (mut leaf, parts) = (Leaf::default(), [PackedPart::Bytes(&[0; INLINE_BYTES_MAX][..length])]);
            while leaf.has_room(&parts) {
                leaf.insert::<0>(leaf.len(), 0, &parts);
            }
            assert!(leaf.bytes.capacity() <= LEAF_BYTES_MAX, "{} for items of {length}", leaf.bytes.capacity());
        }
    }
}
