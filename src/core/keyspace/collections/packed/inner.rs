//! The inner nodes of the packed tree: their children, and the separators between them.

use std::ops::{Deref, Range};

use super::Node;
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::cache_lines::prefetch_span;
use crate::keyspace::collections::relocation::Relocation;

/// The start of an item, which sorts as items do, except that different items may have the same start.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub(super) struct Separator {
    prefix: u64,
    /// The first bytes of the first part, padded with zeros. Zero in trees whose prefixes rarely tie.
    part: u64,
}

impl Separator {
    /// Prefixes of eight bytes are scores, times or the starts of terms, which many items may share. Shorter ones are hashes.
    const fn has_part<const PREFIX: usize>() -> bool {
        PREFIX == size_of::<u64>()
    }

    #[inline]
    pub fn of<'a, const PREFIX: usize>(prefix: u64, first_part: impl FnOnce() -> &'a [u8]) -> Self {
        if !Self::has_part::<PREFIX>() {
            return Self { prefix, part: 0 };
        }
        let bytes = first_part();
        let part = match bytes.first_chunk() {
            Some(start) => u64::from_be_bytes(*start),
            None => bytes.iter().rfold(0, |rest, byte| u64::from(*byte) << 56 | rest >> 8),
        };
        Self { prefix, part }
    }
}

#[derive(Clone, Debug)]
pub(super) struct Child {
    /// In a sorted tree, at most the start of this child's first item, and at least that of the preceding item.
    pub low: Separator,
    pub count: usize,
    pub node: Node,
}

/// The children of an inner node. Whatever changes the footprint of a child must go through these methods, which keep the sum.
#[derive(Debug, Default)]
pub(super) struct Children {
    list: Vec<Child>,
    /// The sum of the children's footprints.
    bytes_below: u64,
}

impl Children {
    pub fn new(list: Vec<Child>) -> Self {
        Self { bytes_below: footprint_of(&list), list }
    }

    /// What the allocator holds for this node and all below it.
    pub fn footprint(&self) -> u64 {
        allocation::of_arc::<Self>() + allocation::of_vector(&self.list) + self.bytes_below
    }

    #[inline]
    pub fn edit<R>(&mut self, at: usize, change: impl FnOnce(&mut Child) -> R) -> R {
        let child = &mut self.list[at];
        let before = child.node.footprint();
        let result = change(child);
        self.bytes_below = self.bytes_below - before + child.node.footprint();
        result
    }

    /// For changes that keep the child's footprint.
    #[inline]
    pub fn node_mut(&mut self, at: usize) -> &mut Node {
        &mut self.list[at].node
    }

    pub fn insert(&mut self, at: usize, child: Child) {
        self.bytes_below += child.node.footprint();
        self.list.insert(at, child);
    }

    pub fn append(&mut self, other: &Self) {
        self.bytes_below += other.bytes_below;
        self.list.extend_from_slice(&other.list);
    }

    pub fn remove(&mut self, range: Range<usize>) {
        self.bytes_below -= footprint_of(&self.list[range.clone()]);
        self.list.drain(range);
        // A size class adds up to a quarter, so the list never takes more than four times what it needs.
        if 3 * self.list.len() <= self.list.capacity() {
            self.list.shrink_to(2 * self.list.len());
        }
    }

    pub fn split_off(&mut self, at: usize) -> Self {
        let upper = Self::new(self.list.split_off(at));
        self.bytes_below -= upper.bytes_below;
        self.list.shrink_to_fit();
        upper
    }

    pub fn relocate_list(&mut self, step: &mut Relocation) {
        step.vector(&mut self.list);
    }

    /// Copying or dropping a node changes the reference count of each child. Atomic operations would miss the cache one after another.
    fn prefetch_counts(&self) {
        for child in &self.list {
            if let Node::Leaf(leaf) = &child.node {
                prefetch_span(leaf.count_address(), 1);
            }
        }
    }

    /// The child that has the wanted item, if any has.
    pub fn child_of<const PREFIX: usize>(&self, prefix: u64, part: &[u8]) -> usize {
        let mut first = self.partition_point(|child| child.low.prefix < prefix);
        if self.get(first).is_none_or(|child| child.low.prefix > prefix) {
            return first.saturating_sub(1);
        }
        let wanted = Separator::of::<PREFIX>(prefix, || part);
        let mut end = self.len();
        while first < end {
            let middle = usize::midpoint(first, end);
            let child = &self[middle];
            let order = child.low.cmp(&wanted).then_with(|| {
                let item = child.node.first_leaf().item::<PREFIX>(0);
                (item.prefix(), item.part(0)).cmp(&(prefix, part))
            });
            if order.is_le() {
                first = middle + 1;
            } else {
                end = middle;
            }
        }
        first.saturating_sub(1)
    }
}

impl Clone for Children {
    fn clone(&self) -> Self {
        self.prefetch_counts();
        Self { list: allocation::clone_with_capacity(&self.list), bytes_below: self.bytes_below }
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        self.prefetch_counts();
    }
}

impl Deref for Children {
    type Target = [Child];

    fn deref(&self) -> &Self::Target {
        &self.list
    }
}

fn footprint_of(children: &[Child]) -> u64 {
    children.iter().map(|child| child.node.footprint()).sum()
}
