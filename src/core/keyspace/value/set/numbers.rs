//! An `intset` as binary numbers of 2, 4 or 8 bytes, in one box. A large box is shared between copies, so that a clone stays cheap.
//!
//! Invariants: the numbers are in the hash order of their digits, which is the order of a set's stream and of `SPOP`'s ranks; the box has
//! the smallest size class that fits.

use std::cmp::Ordering;

use super::INTSET_ENTRIES_MAX;
use crate::keyspace::collections::allocation::size_class;
use crate::keyspace::collections::compact::Compact;
use crate::keyspace::collections::flat::FLAT_BYTES_MAX;
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::element_position;

/// The bits of `shape` that hold the count.
const COUNT_BITS: u32 = 12;

#[derive(Default)]
#[repr(C, packed)]
pub struct Numbers {
    /// Little endian.
    body: Compact<Box<[u8]>>,
    /// The count, and above it the size of a number in bytes.
    shape: u16,
    /// The size of all their digits, on which the price depends.
    text_bytes: u16,
}

impl Numbers {
    #[inline]
    pub const fn len(&self) -> usize {
        (self.shape & ((1 << COUNT_BITS) - 1)) as usize
    }

    /// The price of a tree with the same members.
    #[inline]
    pub const fn heap_bytes(&self) -> u64 {
        Packed::<4, 1>::price_of(self.len(), self.text_bytes())
    }

    pub const fn text_bytes(&self) -> usize {
        self.text_bytes as usize
    }

    /// The whole box.
    #[inline]
    pub fn allocated(&self) -> &[u8] {
        self.body.bytes().or_else(|| self.body.shared().map(Box::as_ref)).unwrap_or_default()
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        let handle_bytes = self.body.shared().map_or(0, |_| size_class(size_of::<(usize, Box<[u8]>)>()));
        (self.allocated().len() + handle_bytes) as u64
    }

    #[inline]
    pub fn get(&self, index: usize) -> i64 {
        assert!(index < self.len(), "the number exists");
        let bytes = self.allocated();
        match self.width() {
            2 => i16::from_le_bytes(bytes.as_chunks().0[index]).into(),
            4 => i32::from_le_bytes(bytes.as_chunks().0[index]).into(),
            _ => i64::from_le_bytes(bytes.as_chunks().0[index]),
        }
    }

    pub fn iter(&self) -> impl ExactSizeIterator<Item = i64> {
        (0..self.len()).map(|index| self.get(index))
    }

    /// Comparing all numbers takes less time than hashing the few that a search would visit.
    pub fn rank(&self, number: i64) -> Option<usize> {
        let bytes = &self.allocated()[..self.len() * self.width()];
        match self.width() {
            2 => position(bytes, i16::try_from(number).ok()?.to_le_bytes()),
            4 => position(bytes, i32::try_from(number).ok()?.to_le_bytes()),
            _ => position(bytes, number.to_le_bytes()),
        }
    }

    /// Adds a number with these digits, for which there must be room. Returns whether it is new.
    pub fn insert(&mut self, number: i64, digits: &[u8]) -> bool {
        let Err(index) = self.search(digits) else { return false };
        self.insert_at(index, number, digits.len());
        true
    }

    /// Appends a number that follows all others in hash order. Returns `false` if it does not.
    pub fn push_if_last(&mut self, number: i64, digits: &[u8]) -> bool {
        let wanted = (element_position(digits), digits);
        let is_last = self.len().checked_sub(1).is_none_or(|last| self.compare(last, wanted).1.is_lt());
        if is_last {
            self.insert_at(self.len(), number, digits.len());
        }
        is_last
    }

    pub fn remove(&mut self, index: usize) {
        let text_bytes = self.text_bytes() - itoa::Buffer::new().format(self.get(index)).len();
        let len = self.len();
        let width = self.width();
        self.bytes_mut().copy_within((index + 1) * width..len * width, index * width);
        self.set_shape(len - 1, width, text_bytes);
        self.fit(len - 1, width);
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        if let Some(shared) = step.compact(&mut self.body).filter(|shared| step.wants(&shared[..])) {
            *shared = shared[..].into();
        }
    }

    /// The index of a number, or where it belongs. Positions are spread evenly, so interpolation needs only three or four probes.
    fn search(&self, digits: &[u8]) -> Result<usize, usize> {
        let wanted = element_position(digits);
        let mut indexes = 0..self.len();
        let mut positions = 0..=u64::from(u32::MAX);
        while !indexes.is_empty() {
            let span = positions.end() - positions.start() + 1;
            let index = indexes.start + ((wanted - positions.start()) * indexes.len() as u64 / span) as usize;
            match self.compare(index, (wanted, digits)) {
                (_, Ordering::Equal) => return Ok(index),
                (found, Ordering::Less) => {
                    indexes.start = index + 1;
                    positions = found..=*positions.end();
                }
                (found, Ordering::Greater) => {
                    indexes.end = index;
                    positions = *positions.start()..=found;
                }
            }
        }
        Err(indexes.start)
    }

    /// The position of a number, and how the number compares with a position and its digits.
    #[inline]
    fn compare(&self, index: usize, wanted: (u64, &[u8])) -> (u64, Ordering) {
        let mut buffer = itoa::Buffer::new();
        let digits = buffer.format(self.get(index)).as_bytes();
        let position = element_position(digits);
        (position, (position, digits).cmp(&wanted))
    }

    fn insert_at(&mut self, index: usize, number: i64, digit_count: usize) {
        let len = self.len();
        assert!(len < INTSET_ENTRIES_MAX, "an intset is small");
        let width = width_of(number).max(self.width());
        self.fit(len + 1, width);
        let bytes = self.bytes_mut();
        bytes.copy_within(index * width..len * width, (index + 1) * width);
        bytes[index * width..][..width].copy_from_slice(&number.to_le_bytes()[..width]);
        self.set_shape(len + 1, width, self.text_bytes() + digit_count);
    }

    /// Moves the numbers into a box for `len` of this width, unless they are in one.
    #[inline]
    fn fit(&mut self, len: usize, width: usize) {
        let capacity = size_class(len * width);
        if capacity != self.allocated().len() || width != self.width() {
            self.reallocate(capacity, width);
        }
    }

    fn reallocate(&mut self, capacity: usize, width: usize) {
        let mut moved = Vec::with_capacity(capacity);
        if width == self.width() {
            moved.extend_from_slice(&self.allocated()[..self.len() * width]);
        } else {
            self.iter().for_each(|number| moved.extend_from_slice(&number.to_le_bytes()[..width]));
        }
        moved.resize(capacity, 0);
        let moved = moved.into_boxed_slice();
        self.body = if capacity > FLAT_BYTES_MAX { Compact::of_shared(moved) } else { Compact::of_bytes(moved) };
        self.set_shape(self.len(), width, self.text_bytes());
    }

    /// Zero until it has had a number.
    #[inline]
    const fn width(&self) -> usize {
        (self.shape >> COUNT_BITS) as usize
    }

    const fn set_shape(&mut self, len: usize, width: usize, text_bytes: usize) {
        self.shape = (width << COUNT_BITS | len) as u16;
        self.text_bytes = text_bytes as u16;
    }

    fn bytes_mut(&mut self) -> &mut [u8] {
        if self.body.shared().is_some() {
            return self.body.make_mut().expect("it is shared");
        }
        self.body.bytes_mut().unwrap_or_default()
    }
}

impl Clone for Numbers {
    fn clone(&self) -> Self {
        Self { body: self.body.clone(), shape: self.shape, text_bytes: self.text_bytes }
    }
}

impl std::fmt::Debug for Numbers {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.debug_list().entries(self.iter()).finish()
    }
}

fn width_of(number: i64) -> usize {
    match (i16::try_from(number), i32::try_from(number)) {
        (Ok(_), _) => 2,
        (_, Ok(_)) => 4,
        _ => 8,
    }
}

/// The index of a number. Whole blocks are compared without a branch, which lets the compiler use vector instructions.
#[inline]
fn position<const WIDTH: usize>(bytes: &[u8], wanted: [u8; WIDTH]) -> Option<usize> {
    const BLOCK: usize = 16;
    let (numbers, _) = bytes.as_chunks::<WIDTH>();
    let (blocks, _) = numbers.as_chunks::<BLOCK>();
    let lacks_it =
        |block: &&[[u8; WIDTH]; BLOCK]| !block.iter().fold(false, |found, number| found | (*number == wanted));
    let skipped = BLOCK * blocks.iter().take_while(lacks_it).count();
    numbers[skipped..].iter().position(|number| *number == wanted).map(|index| skipped + index)
}
