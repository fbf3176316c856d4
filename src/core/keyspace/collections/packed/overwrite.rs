//! In-place updates of an item, which move nothing within its leaf.

use std::sync::Arc;

use super::leaf::Leaf;
use super::{Node, Packed, child_at};

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    /// Overwrites an inline part with bytes of the same length. It must not be the first, by which the tree may be sorted.
    pub fn overwrite(&mut self, index: usize, part: usize, bytes: &[u8]) {
        debug_assert!(part > 0);
        let (leaf, at) = self.leaf_mut(index);
        leaf.part_mut::<PREFIX>(at, part).copy_from_slice(bytes);
    }

    /// In a sorted tree, an inline part of the wanted item. It must not be the first, by which the tree is sorted.
    pub fn find_mut(&mut self, prefix: u64, first: &[u8], part: usize) -> Option<&mut [u8]> {
        debug_assert!(part > 0);
        let mut node = self.root.as_mut()?;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (at, found) = leaf.search::<PREFIX>(prefix, first);
                    return found.then(|| leaf.part_mut::<PREFIX>(at, part));
                }
                Node::Inner(children) => {
                    let child = children.child_of::<PREFIX>(prefix, first);
                    node = Arc::make_mut(children).node_mut(child);
                }
            }
        }
    }

    /// In a sorted tree, changes an item's prefix if it stays between its two neighbors in the same leaf. Returns false, changing nothing,
    /// if the item might have to move.
    pub fn change_prefix(&mut self, index: usize, prefix: u64) -> bool {
        let Some((leaf, at)) = self.leaf_of(index) else { return false };
        if at == 0 || at + 1 == leaf.len() {
            return false;
        }
        let part = leaf.item::<PREFIX>(at).part(0);
        let other = |at: usize| {
            let item = leaf.item::<PREFIX>(at);
            item.prefix().cmp(&prefix).then_with(|| item.part(0).cmp(part))
        };
        let stays = other(at - 1).is_lt() && other(at + 1).is_gt();
        if stays {
            let (leaf, at) = self.leaf_mut(index);
            leaf.set_prefix::<PREFIX>(at, prefix);
        }
        stays
    }

    /// The leaf that contains item `index`, mutably, and the item's offset in it.
    pub(super) fn leaf_mut(&mut self, index: usize) -> (&mut Leaf, usize) {
        let mut node = self.root.as_mut().expect("a tree with items has a root");
        let (mut count, mut rest) = (self.len, index);
        loop {
            match node {
                Node::Leaf(leaf) => return (leaf, rest),
                Node::Inner(children) => {
                    let children = Arc::make_mut(children);
                    let at = child_at(children, count, &mut rest);
                    count = children[at].count;
                    node = children.node_mut(at);
                }
            }
        }
    }
}
