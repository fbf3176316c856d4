//! The iterators over a packed tree.

use std::ops::Range;

use super::inner::Child;
use super::leaf::{LEAF_BYTES_MAX, Leaf, PackedItem};
use super::{Node, Packed, child_at};
use crate::keyspace::collections::cache_lines::prefetch_span;

/// The items of a range (see [`Packed::range`]).
#[derive(Clone, Debug)]
pub struct Iter<'a, const PREFIX: usize, const PARTS: usize> {
    tree: &'a Packed<PREFIX, PARTS>,
    range: Range<usize>,
    front: Option<(&'a Leaf, usize)>,
    back: Option<(&'a Leaf, usize)>,
}

impl<'a, const PREFIX: usize, const PARTS: usize> Iter<'a, PREFIX, PARTS> {
    pub(super) const fn new(tree: &'a Packed<PREFIX, PARTS>, range: Range<usize>) -> Self {
        Self { tree, range, front: None, back: None }
    }
}

impl<'a, const PREFIX: usize, const PARTS: usize> Iterator for Iter<'a, PREFIX, PARTS> {
    type Item = PackedItem<'a, PREFIX>;

    #[inline]
    fn next(&mut self) -> Option<Self::Item> {
        if self.range.is_empty() {
            return None;
        }
        let (leaf, at) = match self.front {
            Some((leaf, at)) if at < leaf.len() => (leaf, at),
            _ => self.tree.leaf_of(self.range.start)?,
        };
        self.range.start += 1;
        self.front = Some((leaf, at + 1));
        Some(leaf.item(at))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.range.len(), Some(self.range.len()))
    }

    fn nth(&mut self, count: usize) -> Option<Self::Item> {
        if count > 0 {
            self.range.start = self.range.start.saturating_add(count).min(self.range.end);
            self.front = None;
        }
        self.next()
    }
}

impl<const PREFIX: usize, const PARTS: usize> DoubleEndedIterator for Iter<'_, PREFIX, PARTS> {
    fn next_back(&mut self) -> Option<Self::Item> {
        if self.range.is_empty() {
            return None;
        }
        let (leaf, at) = match self.back {
            Some((leaf, at)) if at > 0 => (leaf, at - 1),
            _ => self.tree.leaf_of(self.range.end - 1)?,
        };
        self.range.end -= 1;
        self.back = Some((leaf, at));
        Some(leaf.item(at))
    }
}

impl<const PREFIX: usize, const PARTS: usize> ExactSizeIterator for Iter<'_, PREFIX, PARTS> {}

/// The items of a range that may be long and uncached. From its second leaf on, it prefetches the next.
#[derive(Clone, Debug)]
pub struct ReadAhead<'a, const PREFIX: usize, const PARTS: usize> {
    tree: &'a Packed<PREFIX, PARTS>,
    leaf: Option<&'a Leaf>,
    /// The leaves behind it in the same inner node.
    siblings: &'a [Child],
    /// What remains in that leaf, and in the tree after it.
    items: Range<usize>,
    rest: Range<usize>,
}

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    pub fn read_ahead(&self, range: Range<usize>) -> ReadAhead<'_, PREFIX, PARTS> {
        debug_assert!(range.end <= self.len());
        ReadAhead { tree: self, leaf: None, siblings: &[], items: 0..0, rest: range }
    }
}

impl Packed<8, 1> {
    /// The last eight bytes of each item of a range, as a big-endian number, one leaf at a time. All parts must be inline.
    #[inline]
    pub fn tails(&self, range: Range<usize>) -> impl Iterator<Item = impl Iterator<Item = u64>> {
        let mut rest = self.read_ahead(range);
        std::iter::from_fn(move || Some(rest.next_leaf()?.tails(rest.items.clone())))
    }
}

impl<'a, const PREFIX: usize, const PARTS: usize> ReadAhead<'a, PREFIX, PARTS> {
    #[inline(never)]
    fn next_leaf(&mut self) -> Option<&'a Leaf> {
        let mut at = self.rest.clone().next()?;
        let (mut node, mut count) = (self.tree.root.as_ref()?, self.tree.len);
        if let Some(next) = self.siblings.split_off_first() {
            (node, at) = (&next.node, 0);
        }
        let leaf = loop {
            match node {
                Node::Leaf(leaf) => break leaf,
                Node::Inner(children) => {
                    let child = child_at(children, count, &mut at);
                    (node, count) = (&children[child].node, children[child].count);
                    self.siblings = &children[child + 1..];
                }
            }
        };
        self.items = at..leaf.len().min(at + self.rest.len());
        self.rest.start += self.items.len();
        if self.leaf.replace(leaf).is_some() {
            prefetch_span(leaf.large_parts().as_ptr().addr(), size_of_val(leaf.large_parts()));
            if let Some(Child { node: Node::Leaf(next), .. }) = self.siblings.first() {
                prefetch_span(next.count_address(), LEAF_BYTES_MAX);
            }
        }
        Some(leaf)
    }
}

impl<'a, const PREFIX: usize, const PARTS: usize> Iterator for ReadAhead<'a, PREFIX, PARTS> {
    type Item = PackedItem<'a, PREFIX>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        if self.items.is_empty() {
            self.next_leaf()?;
        }
        Some(self.leaf?.item(self.items.next()?))
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        let count = self.items.len() + self.rest.len();
        (count, Some(count))
    }
}

impl<const PREFIX: usize, const PARTS: usize> ExactSizeIterator for ReadAhead<'_, PREFIX, PARTS> {}
