//! Searches a tree that is much larger than the CPU's caches. It spends more instructions, so that its cache misses overlap.

use super::leaf::LEAF_BYTES_MAX;
use super::{Child, Node, Packed};
use crate::keyspace::collections::cache_lines::prefetch_span;

/// How many first items of children are loaded at once.
const PIVOTS: usize = 8;

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    /// Like [`Self::search`].
    pub fn search_uncached(&self, prefix: u64, part: &[u8]) -> Result<usize, usize> {
        let Some(mut node) = self.root.as_ref() else { return Err(0) };
        let mut before = 0;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    prefetch_span(leaf.place(), LEAF_BYTES_MAX);
                    let (at, found) = leaf.search::<PREFIX>(prefix, part);
                    return if found { Ok(before + at) } else { Err(before + at) };
                }
                Node::Inner(children) => {
                    prefetch_span(children.as_ptr().addr(), size_of_val(&children[..]));
                    let child = child_by_pivots::<PREFIX>(children, prefix, part);
                    before += children[..child].iter().map(|child| child.count).sum::<usize>();
                    node = &children[child].node;
                }
            }
        }
    }
}

/// The last child whose first item is not behind the wanted one, or else the first child.
fn child_by_pivots<const PREFIX: usize>(children: &[Child], prefix: u64, part: &[u8]) -> usize {
    let mut first = children.partition_point(|child| child.low < prefix);
    let mut end = children.partition_point(|child| child.low <= prefix);
    while first < end {
        let stride = (end - first).div_ceil(PIVOTS);
        let pivots: [_; PIVOTS] = std::array::from_fn(|number| {
            let at = (first + number * stride).min(end - 1);
            let leaf = children[at].node.first_leaf();
            prefetch_span(leaf.place(), 1);
            (at, leaf)
        });
        let passed = pivots.partition_point(|(_, leaf)| {
            let item = leaf.item::<PREFIX>(0);
            (item.prefix(), item.part(0)) <= (prefix, part)
        });
        first = pivots[..passed].last().map_or(first, |(at, _)| at + 1);
        end = pivots.get(passed).map_or(end, |(at, _)| *at);
    }
    first.saturating_sub(1)
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn it_finds_what_the_plain_search_finds() {
        let item = |number: u64| (number / 9000, format!("{number:040}").into_bytes());
        let mut tree = Packed::<8, 1>::default();
        for (prefix, part) in (1..20_000).step_by(2).map(item) {
            tree.put(prefix, &[part[..].into()]);
        }
        for (prefix, part) in (0..=20_000).map(item) {
            assert_eq!(tree.search_uncached(prefix, &part), tree.search(prefix, &part));
        }
    }
}
