//! The single allocation of a leaf: a reference count, its out-of-line parts, and a buffer.
//!
//! The buffer starts with the number of items, followed by the items. Their end offsets grow downward from its end, and the free space
//! lies between. Numbers take two bytes. Most keys have one small leaf, so separate allocations would double their memory.
//!
//! Invariant: a block that is shared never changes. Each method that writes makes a copy first, if necessary. The copy has the same
//! footprint, and so has a relocated block, so only the methods that add or remove items change that.

use std::ops::Range;
use std::ptr::NonNull;
use std::sync::Arc;

use triomphe::ThinArc;

use super::relocate::MovePart;
use crate::keyspace::collections::allocation::{self, size_class};
use crate::keyspace::collections::relocation::Relocation;

/// The size of the count, and of each offset.
pub const NUMBER_BYTES: usize = 2;
/// The reference count, the pointer to the large parts, and the buffer's length.
const HEADER_BYTES: usize = 3 * size_of::<usize>();
/// A leaf stays well below this, even with the item for which it was split.
static ZEROS: [u8; 4096] = [0; 4096];

#[derive(Debug, Default)]
struct LargeParts {
    places: Vec<Option<Arc<[u8]>>>,
    /// What the allocator holds for the parts themselves.
    part_bytes: u64,
}

impl Clone for LargeParts {
    fn clone(&self) -> Self {
        Self { places: allocation::clone_with_capacity(&self.places), part_bytes: self.part_bytes }
    }
}

impl LargeParts {
    fn footprint(&self) -> u64 {
        allocation::of_box::<Self>() + allocation::of_vector(&self.places) + self.part_bytes
    }
}

#[derive(Clone, Debug)]
pub struct Block(ThinArc<Option<Box<LargeParts>>, u8>);

impl Block {
    /// The address of its reference count.
    pub fn count_address(&self) -> usize {
        self.0.heap_ptr().addr()
    }

    /// An empty block with room for `count` items of `bytes` in total.
    pub fn with_room(count: usize, bytes: usize) -> Self {
        Self::of_size(size_class(HEADER_BYTES + NUMBER_BYTES * (1 + count) + bytes))
    }

    fn of_size(allocated: usize) -> Self {
        Self(ThinArc::from_header_and_slice(None, &ZEROS[..allocated - HEADER_BYTES]))
    }

    #[inline]
    pub fn buffer(&self) -> &[u8] {
        &self.0.slice
    }

    #[inline]
    pub fn large(&self) -> &[Option<Arc<[u8]>>] {
        self.0.header.header.as_ref().map_or(&[], |parts| &parts.places)
    }

    #[inline]
    pub fn len(&self) -> usize {
        number_at(self.buffer(), 0)
    }

    /// Where an item starts in the buffer. For the length, that is the end of the last item.
    #[inline]
    pub fn start(&self, at: usize) -> usize {
        if at == 0 { NUMBER_BYTES } else { number_at(self.buffer(), self.buffer().len() - NUMBER_BYTES * at) }
    }

    /// Where each item ends.
    #[inline]
    pub fn ends(&self) -> impl Iterator<Item = usize> {
        self.buffer().as_rchunks().1.iter().rev().take(self.len()).map(|end| usize::from(u16::from_ne_bytes(*end)))
    }

    /// Where each of these items ends.
    #[inline]
    pub fn ends_of(&self, items: std::ops::Range<usize>) -> impl Iterator<Item = usize> {
        let ends = self.buffer().as_rchunks().1;
        ends[ends.len() - items.end..ends.len() - items.start].iter().rev().map(|end| u16::from_ne_bytes(*end).into())
    }

    pub fn item_bytes(&self) -> usize {
        self.start(self.len()) - NUMBER_BYTES
    }

    /// How much of the allocation is in use.
    pub fn used_bytes(&self) -> usize {
        HEADER_BYTES + self.start(self.len()) + NUMBER_BYTES * self.len()
    }

    pub fn allocated_bytes(&self) -> usize {
        HEADER_BYTES + self.buffer().len()
    }

    #[inline]
    pub fn buffer_mut(&mut self) -> &mut [u8] {
        self.reserve(0, 0);
        self.own_buffer()
    }

    /// What the allocator holds for it and its large parts.
    #[inline]
    pub fn footprint(&self) -> u64 {
        self.allocated_bytes() as u64 + self.0.header.header.as_ref().map_or(0, |parts| parts.footprint())
    }

    /// Stores a part out of line, and returns its place.
    pub fn add_large(&mut self, part: Arc<[u8]>) -> usize {
        self.reserve(0, 0);
        self.with_own_header(|header| {
            let LargeParts { places, part_bytes } = &mut **header.get_or_insert_default();
            *part_bytes += allocation::of_shared_bytes(part.len());
            let place = places.iter().position(Option::is_none).unwrap_or(places.len());
            if place == places.len() {
                places.push(None);
            }
            places[place] = Some(part);
            place
        })
    }

    pub fn remove_large(&mut self, place: usize) {
        self.reserve(0, 0);
        self.with_own_header(|header| {
            let LargeParts { places, part_bytes } = &mut **header.as_mut().expect("an item's places are filled");
            *part_bytes -= places[place].take().map_or(0, |part| allocation::of_shared_bytes(part.len()));
            while places.pop_if(|place| place.is_none()).is_some() {}
            header.take_if(|parts| parts.places.is_empty());
        });
    }

    /// Makes room for a new item at `at`, and returns its bytes.
    #[inline]
    pub fn insert(&mut self, at: usize, bytes: usize) -> &mut [u8] {
        self.reserve(1, bytes);
        let len = self.len();
        let later = self.start(at)..self.start(len);
        let start = later.start;
        let buffer = self.own_buffer();
        let own_end = buffer.len() - NUMBER_BYTES * (at + 1);
        if at < len {
            buffer.copy_within(later, start + bytes);
            let lowest = buffer.len() - NUMBER_BYTES * (len + 1);
            buffer.copy_within(lowest + NUMBER_BYTES..own_end + NUMBER_BYTES, lowest);
            shift(&mut buffer[lowest..own_end], bytes as u16);
        }
        set_number(buffer, own_end, start + bytes);
        set_number(buffer, 0, len + 1);
        &mut buffer[start..start + bytes]
    }

    pub fn remove(&mut self, items: Range<usize>) {
        let len = self.len();
        let start = self.start(items.start);
        let later = self.start(items.end)..self.start(len);
        let buffer = self.buffer_mut();
        let ends = buffer.len() - NUMBER_BYTES * len..buffer.len() - NUMBER_BYTES * items.end;
        shift(&mut buffer[ends.clone()], ((later.start - start) as u16).wrapping_neg());
        buffer.copy_within(ends.clone(), ends.start + NUMBER_BYTES * items.len());
        buffer.copy_within(later, start);
        set_number(buffer, 0, len - items.len());
    }

    /// Makes it unshared, with room for `count` more items of `bytes` in total.
    #[inline]
    pub fn reserve(&mut self, count: usize, bytes: usize) {
        if count > 0 && self.used_bytes() + NUMBER_BYTES * count + bytes > self.allocated_bytes() {
            self.move_to(size_class(self.used_bytes() + NUMBER_BYTES * count + bytes));
        } else if self.is_shared() {
            self.move_to(self.allocated_bytes());
        }
    }

    /// Moves it to the smallest allocation that holds its items.
    pub fn shrink_to_fit(&mut self) {
        self.move_to(size_class(self.used_bytes()));
    }

    #[inline(never)]
    fn move_to(&mut self, allocated: usize) {
        let mut moved = Self::of_size(allocated);
        let items = &self.buffer()[..self.start(self.len())];
        let ends = &self.buffer()[self.buffer().len() - NUMBER_BYTES * self.len()..];
        let buffer = moved.own_buffer();
        let ends_at = buffer.len() - ends.len();
        buffer[..items.len()].copy_from_slice(items);
        buffer[ends_at..].copy_from_slice(ends);
        let large = if self.is_shared() { self.0.header.header.clone() } else { self.with_own_header(Option::take) };
        moved.with_own_header(|header| *header = large);
        *self = moved;
    }

    pub fn relocate(&mut self, step: &mut Relocation, move_part: MovePart<'_>) {
        if self.is_shared() {
            return;
        }
        if step.wants(self.buffer()) {
            self.move_to(self.allocated_bytes());
        }
        self.with_own_header(|header| {
            let Some(parts) = header else { return };
            step.boxed(parts);
            step.vector(&mut parts.places);
            parts.places.iter_mut().flatten().for_each(|part| move_part(step, part));
        });
    }

    /// Replaces this large part with a new copy, and returns that. Does nothing if the block is shared.
    pub fn copy_large(&mut self, part: &Arc<[u8]>) -> Option<Arc<[u8]>> {
        if self.is_shared() {
            return None;
        }
        self.with_own_header(|header| {
            let own = header.as_mut()?.places.iter_mut().flatten().find(|own| Arc::ptr_eq(own, part))?;
            *own = Arc::from(&**part);
            Some(Arc::clone(own))
        })
    }

    #[inline]
    fn is_shared(&self) -> bool {
        !self.0.with_arc(triomphe::Arc::is_unique)
    }

    #[inline]
    fn own_buffer(&mut self) -> &mut [u8] {
        let mut buffer =
            self.0.with_arc_mut(|arc| NonNull::from(triomphe::Arc::get_mut(arc).expect("unshared").slice_mut()));
        // SAFETY: `get_mut` has proved that this is the only handle, and it stays borrowed for as long as the result.
        unsafe { buffer.as_mut() }
    }

    fn with_own_header<R>(&mut self, edit: impl FnOnce(&mut Option<Box<LargeParts>>) -> R) -> R {
        self.0.with_arc_mut(|arc| edit(triomphe::Arc::get_mut(arc).expect("unshared").header_mut()))
    }
}

#[inline]
fn number_at(buffer: &[u8], at: usize) -> usize {
    usize::from(u16::from_ne_bytes(buffer[at..at + NUMBER_BYTES].try_into().expect("two bytes")))
}

#[inline]
fn set_number(buffer: &mut [u8], at: usize, number: usize) {
    buffer[at..at + NUMBER_BYTES].copy_from_slice(&(number as u16).to_ne_bytes());
}

fn shift(offsets: &mut [u8], by: u16) {
    for offset in offsets.as_chunks_mut().0 {
        *offset = u16::from_ne_bytes(*offset).wrapping_add(by).to_ne_bytes();
    }
}
