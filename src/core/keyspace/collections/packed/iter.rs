//! A double-ended iterator over a packed tree.

use std::ops::Range;

use super::Node;
use super::Packed;
use super::leaf::LEAF_BYTES_MAX;
use super::leaf::{Leaf, PackedItem};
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

/// The items of one leaf.
pub struct LeafItems<'a, const PREFIX: usize> {
    leaf: &'a Leaf,
    items: Range<usize>,
    /// The addresses of the next leaf that remain to be prefetched. All at once, they would stall the CPU.
    ahead: Range<usize>,
}

impl<'a, const PREFIX: usize> Iterator for LeafItems<'a, PREFIX> {
    type Item = PackedItem<'a, PREFIX>;

    #[inline(always)]
    fn next(&mut self) -> Option<Self::Item> {
        const AHEAD_BYTES: usize = 192;
        if !self.ahead.is_empty() {
            prefetch_span(self.ahead.start, AHEAD_BYTES);
            self.ahead.start += AHEAD_BYTES;
        }
        self.items.next().map(|at| self.leaf.item(at))
    }
}

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    /// Visits all leaves in order, and prefetches each next one. For a large tree, that is faster than iterating.
    pub fn visit_leaves(&self, visit: &mut dyn FnMut(LeafItems<'_, PREFIX>)) {
        if let Some(root) = &self.root {
            root.visit_leaves(None, visit);
        }
    }
}

impl Node {
    fn visit_leaves<const PREFIX: usize>(&self, next: Option<&Self>, visit: &mut dyn FnMut(LeafItems<'_, PREFIX>)) {
        match self {
            Self::Leaf(leaf) => {
                let ahead =
                    next.map(|node| node.first_leaf().place()).map_or(0..0, |start| start..start + LEAF_BYTES_MAX);
                visit(LeafItems { leaf, items: 0..leaf.len(), ahead });
            }
            Self::Inner(children) => {
                for (at, child) in children.iter().enumerate() {
                    child.node.visit_leaves(children.get(at + 1).map(|next| &next.node), visit);
                }
            }
        }
    }
}
