//! Lists: sequences of elements, accessible from both ends and by index. A small one is [flat](crate::keyspace::collections::flat).
//!
//! Invariant: a flat list is a `listpack`, and far below the size at which that changes.

mod tree;

use std::borrow::Cow;
use std::ops::Range;

use either::Either::{Left, Right};

use crate::keyspace::collections::flat::{FLAT_BYTES_MAX, Form, Items};
use crate::keyspace::collections::packed::Packed;
use crate::keyspace::collections::relocation::Relocation;
pub(super) use tree::ListTree;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum End {
    /// The head.
    Left,
    /// The tail.
    Right,
}

/// A list's encoding, as `OBJECT ENCODING` reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum ListEncoding {
    #[default]
    ListPack = 0,
    QuickList = 1,
}

impl ListEncoding {
    /// The name that `OBJECT ENCODING` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ListPack => "listpack",
            Self::QuickList => "quicklist",
        }
    }
}

#[derive(Clone, Debug, Default)]
pub struct List(Items<ListTree, 1>);

impl List {
    #[inline]
    pub fn len(&self) -> usize {
        match self.0.form() {
            Form::Flat(flat) => flat.len(),
            Form::Tree(tree) => tree.len(),
        }
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// Its part of a record's price.
    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        match self.0.form() {
            Form::Flat(flat) => Packed::<0, 1>::price_of(flat.len(), flat.part_bytes()),
            Form::Tree(tree) => tree.elements().heap_bytes(),
        }
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> ListEncoding {
        self.0.tree().map_or(ListEncoding::ListPack, ListTree::encoding)
    }

    /// Restores the encoding that the list had on another replica.
    pub(super) fn set_encoding(&mut self, encoding: ListEncoding) {
        if encoding != self.encoding() {
            self.edit(|tree| tree.set_encoding(encoding));
        }
    }

    /// Sets the encoding that Redis gives a list built in one step, as by RESTORE or SORT.
    pub fn settle_encoding(&mut self) {
        if self.0.tree().is_some() {
            self.edit(ListTree::settle_encoding);
        }
    }

    #[inline]
    pub fn get(&self, index: usize) -> Option<&[u8]> {
        match self.0.form() {
            Form::Flat(flat) => flat.get(index).map(|[element]| element),
            Form::Tree(tree) => tree.elements().get(index).map(|item| item.part(0)),
        }
    }

    #[inline]
    pub fn at_end(&self, end: End) -> Option<&[u8]> {
        self.get(if end == End::Left { 0 } else { self.len().checked_sub(1)? })
    }

    /// The elements of a range, from either end.
    #[inline]
    pub fn range(&self, range: Range<usize>) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        match self.0.form() {
            Form::Flat(flat) => Left(flat.range(range).map(|[element]| element)),
            Form::Tree(tree) => Right(tree.range(range)),
        }
    }

    pub fn iter(&self) -> impl DoubleEndedIterator<Item = &[u8]> + ExactSizeIterator {
        self.range(0..self.len())
    }

    /// The items in serialization order. A flat list builds them.
    pub(super) fn tree(&self) -> Cow<'_, Packed<0, 1>> {
        match self.0.form() {
            Form::Flat(flat) => Cow::Owned(ListTree::of_flat(flat).elements().clone()),
            Form::Tree(tree) => Cow::Borrowed(tree.elements()),
        }
    }

    pub fn push(&mut self, end: End, element: &[u8]) {
        self.push_all(end, std::iter::once(element));
    }

    /// Pushes elements onto one end, in iteration order.
    pub fn push_all<'a>(&mut self, end: End, mut elements: impl Iterator<Item = &'a [u8]> + Clone) {
        // The encoding depends on the size of all elements together, but these are too few to change it.
        if self.0.tree().is_none() && elements.clone().map(<[u8]>::len).sum::<usize>() <= FLAT_BYTES_MAX {
            let Some(refused) = elements.find(|element| !self.try_push_flat(end, element)) else { return };
            self.edit(|tree| tree.push(end, refused));
        }
        self.edit(|tree| tree.push_all(end, elements));
    }

    fn try_push_flat(&mut self, end: End, element: &[u8]) -> bool {
        if end == End::Left { self.0.try_insert(0, [element]) } else { self.0.try_push([element]) }
    }

    /// Inserts an element before the one at `index`.
    pub fn insert(&mut self, index: usize, element: &[u8]) {
        if !self.0.try_insert(index, [element]) {
            self.edit(|tree| tree.insert(index, element));
        }
    }

    /// Replaces the element at `index`, which must exist.
    pub fn replace(&mut self, index: usize, element: &[u8]) {
        if !self.0.try_replace(index, [element]) {
            self.edit(|tree| tree.replace(index, element));
        }
    }

    /// Pops the element at `from` and pushes it at `to`, which may be the same end.
    pub fn turn(&mut self, from: End, to: End) {
        if self.0.tree().is_some() {
            self.edit(|tree| tree.turn(from, to));
        } else if let Some(element) = self.at_end(from).map(<[u8]>::to_vec) {
            self.remove_at_end(from, 1);
            self.push(to, &element);
        }
    }

    pub fn remove_range(&mut self, range: Range<usize>) {
        if self.0.tree().is_some() {
            self.edit(|tree| tree.remove_range(range));
        } else if !range.is_empty() {
            self.0.remove(range);
        }
    }

    /// Removes the elements in several ranges, which must be sorted.
    pub fn remove_ranges(&mut self, ranges: &[Range<usize>]) {
        if self.0.tree().is_some() {
            self.edit(|tree| tree.remove_ranges(ranges));
        } else {
            ranges.iter().rev().for_each(|range| self.remove_range(range.clone()));
        }
    }

    /// Removes at most `count` elements from one end.
    pub fn remove_at_end(&mut self, end: End, count: usize) {
        self.remove_range(self.end_range(end, count));
    }

    /// The index range of at most `count` elements at one end.
    pub fn end_range(&self, end: End, count: usize) -> Range<usize> {
        end_range(self.len(), end, count)
    }

    /// The addresses of the nodes of its tree.
    #[cfg(test)]
    pub fn nodes(&self) -> std::collections::BTreeSet<usize> {
        self.tree().nodes()
    }

    #[inline]
    fn edit(&mut self, change: impl FnOnce(&mut ListTree)) {
        self.0.edit_tree(ListTree::of_flat, change);
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        self.0.footprint()
    }

    pub(super) const fn flat_bytes(&self) -> Option<&[u8]> {
        self.0.flat_bytes()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.0.defragment(step);
    }
}

fn end_range(len: usize, end: End, count: usize) -> Range<usize> {
    let count = count.min(len);
    if end == End::Left { 0..count } else { len - count..len }
}
