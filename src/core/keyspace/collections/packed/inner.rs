//! The inner nodes of the packed tree: their children, and the separators between them.

use std::ops::{Deref, DerefMut};

use super::Node;
use crate::keyspace::collections::cache_lines::prefetch_span;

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

#[derive(Debug, Default)]
pub(super) struct Children(pub Vec<Child>);

impl Children {
    /// Copying or dropping a node changes the reference count of each child. Atomic operations would miss the cache one after another.
    fn prefetch_counts(&self) {
        for child in &self.0 {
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
        Self(self.0.clone())
    }
}

impl Drop for Children {
    fn drop(&mut self) {
        self.prefetch_counts();
    }
}

impl Deref for Children {
    type Target = Vec<Child>;

    fn deref(&self) -> &Self::Target {
        &self.0
    }
}

impl DerefMut for Children {
    fn deref_mut(&mut self) -> &mut Self::Target {
        &mut self.0
    }
}
