//! The flat form of a small collection, and the choice between that and a tree.
//!
//! A flat collection is one unshared box without a header, of the smallest size class that fits. The parts of its items grow from the start
//! of the box, and their one-byte lengths from its end. It is copied whole with its record, so snapshots and undo need not know about it.
//!
//! Invariant: the form depends on a value's history, so no reply, stream or price may depend on it.

use std::ops::Range;

use super::allocation::size_class;
use super::compact::Compact;
use super::relocation::Relocation;

/// The largest box.
pub const FLAT_BYTES_MAX: usize = 1024;

/// The general form of a collection whose flat items have `PARTS` parts.
pub trait Tree<const PARTS: usize>: Clone + Default {
    /// Flat items are searched linearly, so their number is limited too.
    const FLAT_ITEMS_MAX: usize;

    /// The number of its items and their size in the tree, or `None` if it has state that the flat form lacks.
    fn size_if_plain(&self) -> Option<(usize, u64)>;
    /// Appends its items to a flat collection. Returns `false` if they do not fit.
    fn copy_to(&self, flat: &mut Items<Self, PARTS>) -> bool;
    /// What the allocator holds for its nodes.
    fn footprint(&self) -> u64;
    fn defragment(&mut self, step: &mut Relocation);
}

/// Flat items, and an iterator over them.
#[derive(Clone, Copy, Debug)]
pub struct Flat<'a, const PARTS: usize> {
    bytes: &'a [u8],
    /// The lengths of each item's parts. The first item is last.
    lengths: &'a [[u8; PARTS]],
}

impl<'a, const PARTS: usize> Flat<'a, PARTS> {
    /// `lengths` are those of the items in `bytes`, in reverse order.
    pub const fn new(bytes: &'a [u8], lengths: &'a [[u8; PARTS]]) -> Self {
        Self { bytes, lengths }
    }

    /// The size of all parts.
    pub const fn part_bytes(&self) -> usize {
        self.bytes.len()
    }

    /// The size of the first parts.
    pub fn name_bytes(&self) -> usize {
        self.lengths.iter().map(|lengths| usize::from(lengths[0])).sum()
    }

    /// The items of a range, as far as they exist.
    #[inline]
    pub fn range(self, range: Range<usize>) -> Self {
        let end = range.end.min(self.len());
        let start = range.start.min(end);
        let lengths = &self.lengths[self.len() - end..self.len() - start];
        Self { bytes: &self.bytes[self.offset_of(start)..self.offset_of(end)], lengths }
    }

    #[inline]
    pub fn get(self, index: usize) -> Option<[&'a [u8]; PARTS]> {
        self.range(index..self.len()).next()
    }

    /// The item whose first part is `name`, and its index.
    #[inline]
    pub fn named(self, name: &[u8]) -> Option<(usize, [&'a [u8]; PARTS])> {
        let length = u8::try_from(name.len()).ok()?;
        // Names often differ only in a number at their end.
        let last = name.last();
        let mut start = 0;
        for (index, lengths) in self.lengths.iter().rev().enumerate() {
            if lengths[0] == length {
                let found = &self.bytes[start..start + name.len()];
                if found.last() == last && found == name {
                    return Some((index, split(&self.bytes[start..], lengths)));
                }
            }
            start += total(lengths);
        }
        None
    }

    /// Where the parts of an item start. It adds up the lengths on the shorter side.
    #[inline]
    fn offset_of(&self, index: usize) -> usize {
        let (after, before) = self.lengths.split_at(self.len() - index);
        if before.len() <= after.len() {
            total(before.as_flattened())
        } else {
            self.bytes.len() - total(after.as_flattened())
        }
    }
}

#[inline]
fn total(lengths: &[u8]) -> usize {
    lengths.iter().map(|length| usize::from(*length)).sum()
}

/// The parts at the start of `bytes`.
#[inline]
fn split<'a, const PARTS: usize>(mut bytes: &'a [u8], lengths: &[u8; PARTS]) -> [&'a [u8]; PARTS] {
    let mut parts = [&[][..]; PARTS];
    for (part, length) in parts.iter_mut().zip(lengths) {
        (*part, bytes) = bytes.split_at(usize::from(*length));
    }
    parts
}

impl<'a, const PARTS: usize> Iterator for Flat<'a, PARTS> {
    type Item = [&'a [u8]; PARTS];

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        let lengths = self.lengths.split_off_last()?;
        Some(split(self.bytes.split_off(..total(lengths))?, lengths))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.lengths.len(), Some(self.lengths.len()))
    }
}

impl<const PARTS: usize> DoubleEndedIterator for Flat<'_, PARTS> {
    #[inline]
    fn next_back(&mut self) -> Option<Self::Item> {
        let lengths = self.lengths.split_off_first()?;
        Some(split(self.bytes.split_off(self.bytes.len() - total(lengths)..)?, lengths))
    }
}

impl<const PARTS: usize> ExactSizeIterator for Flat<'_, PARTS> {}

/// The form that a collection has at present.
#[derive(Debug)]
pub enum Form<'a, T, const PARTS: usize> {
    Flat(Flat<'a, PARTS>),
    Tree(&'a T),
}

/// The items of a collection, in either form. The default is flat and empty.
#[repr(C, packed)]
pub struct Items<T, const PARTS: usize> {
    body: Compact<T>,
    /// For the flat form: the size of all parts, and the number of items.
    part_bytes: u16,
    count: u8,
}

impl<T: Tree<PARTS>, const PARTS: usize> Items<T, PARTS> {
    pub fn of_tree(tree: T) -> Self {
        Self { body: Compact::of_shared(tree), part_bytes: 0, count: 0 }
    }

    #[inline]
    pub fn form(&self) -> Form<'_, T, PARTS> {
        if let Some(tree) = self.tree() {
            return Form::Tree(tree);
        }
        let all = self.body.bytes().unwrap_or_default();
        let (lengths, _) = all[all.len() - usize::from(self.count) * PARTS..].as_chunks();
        Form::Flat(Flat { bytes: &all[..usize::from(self.part_bytes)], lengths })
    }

    #[inline]
    pub fn flat(&self) -> Option<Flat<'_, PARTS>> {
        if let Form::Flat(flat) = self.form() { Some(flat) } else { None }
    }

    #[inline]
    pub const fn tree(&self) -> Option<&T> {
        self.body.shared()
    }

    /// Appends a flat item. Returns `false`, and changes nothing, if this is a tree or the item does not fit.
    #[must_use]
    #[inline]
    pub fn try_push(&mut self, item: [&[u8]; PARTS]) -> bool {
        self.try_insert(self.count.into(), item)
    }

    /// Like [`Self::try_push`], before the item at `index`.
    #[must_use]
    #[inline]
    pub fn try_insert(&mut self, index: usize, item: [&[u8]; PARTS]) -> bool {
        self.splice(index..index, Some(item))
    }

    /// Like [`Self::try_push`], in place of the item at `index`.
    #[must_use]
    #[inline]
    pub fn try_replace(&mut self, index: usize, item: [&[u8]; PARTS]) -> bool {
        self.splice(index..index + 1, Some(item))
    }

    /// Removes flat items.
    pub fn remove(&mut self, range: Range<usize>) {
        assert!(self.splice(range, None), "the items are flat");
    }

    fn splice(&mut self, range: Range<usize>, item: Option<[&[u8]; PARTS]>) -> bool {
        let Some(flat) = self.flat() else { return false };
        let parts = item.as_ref().map_or(&[][..], |parts| parts);
        let start = flat.offset_of(range.start);
        let end = start + total(flat.lengths[flat.len() - range.end..flat.len() - range.start].as_flattened());
        let new_end = start + parts.iter().map(|part| part.len()).sum::<usize>();
        let old_bytes = flat.part_bytes();
        let old_count = flat.len();
        let part_bytes = old_bytes - end + new_end;
        let count = old_count - range.len() + usize::from(item.is_some());
        let needed_bytes = part_bytes + count * PARTS;
        if needed_bytes > FLAT_BYTES_MAX
            || count > T::FLAT_ITEMS_MAX
            || parts.iter().any(|it| it.len() > u8::MAX.into())
        {
            return false;
        }
        let capacity = size_class(needed_bytes);
        if capacity > self.capacity() {
            self.reallocate(capacity);
        }
        let all = self.body.bytes_mut().expect("it is flat");
        // Where the lengths of the items before `index` start.
        let box_bytes = all.len();
        let lengths_before = |index: usize| box_bytes - index * PARTS;
        let later_lengths = lengths_before(old_count)..lengths_before(range.end);
        let moves_lengths = count != old_count && !later_lengths.is_empty();
        // Whichever side shrinks goes first, so that the other cannot overwrite it.
        if moves_lengths && count < old_count {
            all.copy_within(later_lengths.clone(), lengths_before(count));
        }
        if new_end != end && end < old_bytes {
            all.copy_within(end..old_bytes, new_end);
        }
        if moves_lengths && count > old_count {
            all.copy_within(later_lengths, lengths_before(count));
        }
        let mut at = start;
        for (number, part) in parts.iter().enumerate() {
            all[at..at + part.len()].copy_from_slice(part);
            all[lengths_before(range.start + 1) + number] = part.len() as u8;
            at += part.len();
        }
        self.part_bytes = part_bytes as u16;
        self.count = u8::try_from(count).expect("flat items are few");
        if capacity < box_bytes {
            self.reallocate(capacity);
        }
        true
    }

    #[inline]
    fn capacity(&self) -> usize {
        self.body.bytes().map_or(0, <[u8]>::len)
    }

    fn reallocate(&mut self, capacity: usize) {
        let flat = self.flat().expect("it is flat");
        let mut moved = Vec::with_capacity(capacity);
        moved.extend_from_slice(flat.bytes);
        moved.resize(capacity - flat.len() * PARTS, 0);
        moved.extend_from_slice(flat.lengths.as_flattened());
        self.body = Compact::of_bytes(moved.into_boxed_slice());
    }

    /// Applies a change to the tree, which `build` makes first if the items are flat. They are flat again afterwards if they fit. A value
    /// that was a tree must fit twice, so that it does not keep changing its form.
    #[inline]
    pub fn edit_tree<R>(&mut self, build: impl FnOnce(Flat<'_, PARTS>) -> T, change: impl FnOnce(&mut T) -> R) -> R {
        let was_flat = self.tree().is_none();
        if was_flat {
            self.unflatten(build);
        }
        let tree = self.body.make_mut().expect("it is a tree");
        let result = change(tree);
        let (items_max, bytes_max) =
            if was_flat { (T::FLAT_ITEMS_MAX, u64::MAX) } else { (T::FLAT_ITEMS_MAX / 2, FLAT_BYTES_MAX as u64 / 2) };
        if tree.size_if_plain().is_some_and(|(items, bytes)| items <= items_max && bytes <= bytes_max) {
            self.flatten();
        }
        result
    }

    #[inline(never)]
    fn unflatten(&mut self, build: impl FnOnce(Flat<'_, PARTS>) -> T) {
        *self = Self::of_tree(build(self.flat().expect("it is flat")));
    }

    #[inline(never)]
    fn flatten(&mut self) {
        let mut flat = Self::default();
        if self.tree().is_some_and(|tree| tree.copy_to(&mut flat)) {
            *self = flat;
        }
    }

    /// What the allocator holds for it.
    #[inline]
    pub fn footprint(&self) -> u64 {
        self.tree().map_or(self.capacity() as u64, |tree| size_class(size_of::<(usize, T)>()) as u64 + tree.footprint())
    }

    /// The box of flat items, for prefetching.
    pub const fn flat_bytes(&self) -> Option<&[u8]> {
        self.body.bytes()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        if let Some(tree) = step.compact(&mut self.body) {
            tree.defragment(step);
        }
    }
}

impl<T, const PARTS: usize> Default for Items<T, PARTS> {
    fn default() -> Self {
        Self { body: Compact::default(), part_bytes: 0, count: 0 }
    }
}

impl<T, const PARTS: usize> Clone for Items<T, PARTS> {
    fn clone(&self) -> Self {
        Self { body: self.body.clone(), part_bytes: self.part_bytes, count: self.count }
    }
}

impl<T: Tree<PARTS> + std::fmt::Debug, const PARTS: usize> std::fmt::Debug for Items<T, PARTS> {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        self.form().fmt(f)
    }
}
