//! Finds several items at once, one level at a time, so that their cache misses overlap.

use super::leaf::LEAF_BYTES_MAX;
use super::{Node, Packed, PackedItem};
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_span};

/// The most searches that advance together.
pub const TOGETHER_MAX: usize = 16;

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    /// In a sorted tree of large items whose first parts are empty, passes each wanted item that exists to `found`, with its position
    /// among the `prefixes`.
    pub fn find_together(&self, prefixes: &[u64], mut found: impl FnMut(usize, PackedItem<'_, PREFIX>)) {
        let Some(root) = &self.root else { return };
        let nodes = &mut [root; TOGETHER_MAX][..prefixes.len()];
        while let Some(Node::Inner(_)) = nodes.first() {
            for (node, prefix) in nodes.iter_mut().zip(prefixes) {
                let Node::Inner(children) = *node else { unreachable!("all leaves have the same depth") };
                *node = &children[children.child_of::<PREFIX>(*prefix, b"")].node;
                match *node {
                    Node::Inner(below) => prefetch(&**below),
                    // The count is at its start, and the offsets are at its end.
                    Node::Leaf(leaf) => {
                        [0, LEAF_BYTES_MAX - 1].iter().for_each(|at| prefetch_span(leaf.count_address() + at, 1))
                    }
                }
            }
        }
        let leaves = || nodes.iter().filter_map(|node| if let Node::Leaf(leaf) = node { Some(leaf) } else { None });
        leaves().for_each(|leaf| leaf.prefetch_items());
        for (at, (leaf, prefix)) in leaves().zip(prefixes).enumerate() {
            if let (index, true) = leaf.search::<PREFIX>(*prefix, b"") {
                found(at, leaf.item(index));
            }
        }
    }
}
