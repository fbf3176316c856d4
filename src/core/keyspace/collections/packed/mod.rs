//! The packed tree, on which all collection types are built.
//!
//! It is a persistent (copy-on-write), counted B+ tree of small byte records. A clone shares all nodes, and a write copies only the shared
//! nodes on its path, a few kilobytes. So a collection of millions of items is frozen without a pause. Each child stores its item count, so
//! rank queries in both directions take logarithmic time. Items are packed into leaves (`leaf`), so small values cost little more than
//! their bytes.
//!
//! A tree is a sequence: the caller chooses each item's position ([`Packed::insert`]). A tree kept sorted, by prefix and then by the bytes
//! of the first part, is also a map ([`Packed::search`], [`Packed::put`]).
//!
//! `PREFIX` is the size in bytes (0 to 8) of the number that precedes each item's parts. `PARTS` is the number of parts per item.
//!
//! Invariants: only the root may be empty; all leaves have the same depth; counts and `bytes` are sums over the items. A tree's shape
//! depends on its history, so nothing that replicas compare may depend on the shape.

mod block;
mod compare;
mod inner;
mod iter;
mod leaf;
mod overwrite;
mod relocate;
#[cfg(test)]
mod tests;
mod together;
mod unshared;

use std::ops::Range;
use std::sync::Arc;

use inner::{Child, Children, Separator};
pub use iter::Iter;
use leaf::{LEAF_BYTES_MAX, Leaf};
pub use leaf::{PackedItem, PackedPart};
pub use together::TOGETHER_MAX;

use super::cache_lines::prefetch_span;

/// An inner node is split before it would have more children than this.
const CHILDREN_MAX: usize = 64;
/// The approximate fixed overhead of a tree.
const TREE_BYTES: u64 = 160;

/// A counted, copy-on-write sequence of packed items.
#[derive(Clone, Debug)]
pub struct Packed<const PREFIX: usize, const PARTS: usize> {
    root: Option<Node>,
    len: usize,
    bytes: u64,
}

impl<const PREFIX: usize, const PARTS: usize> Default for Packed<PREFIX, PARTS> {
    fn default() -> Self {
        Self { root: None, len: 0, bytes: 0 }
    }
}

#[derive(Clone, Debug)]
enum Node {
    Leaf(Leaf),
    Inner(Arc<Children>),
}

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    pub const fn len(&self) -> usize {
        self.len
    }

    pub const fn is_empty(&self) -> bool {
        self.len == 0
    }

    /// What the allocator holds for its nodes. That depends on the tree's shape.
    #[inline]
    pub fn footprint(&self) -> u64 {
        self.root.as_ref().map_or(0, Node::footprint)
    }

    /// The approximate memory usage. It depends only on the items, not on the tree's shape.
    pub const fn heap_bytes(&self) -> u64 {
        self.heap_bytes_with(0)
    }

    /// The same for a tree whose items are each longer by `more_bytes`.
    pub const fn heap_bytes_with(&self, more_bytes: u64) -> u64 {
        price(self.bytes + more_bytes * self.len as u64, self.len)
    }

    /// The [`Self::heap_bytes`] of a tree of `len` items whose parts have so many bytes together.
    #[inline]
    pub const fn price_of(len: usize, part_bytes: usize) -> u64 {
        price((part_bytes + len * (PREFIX + PARTS)) as u64, len)
    }

    /// The number of its items, and their accounted size.
    pub const fn size(&self) -> (usize, u64) {
        (self.len, self.bytes)
    }

    #[inline]
    pub fn get(&self, index: usize) -> Option<PackedItem<'_, PREFIX>> {
        let (leaf, at) = self.leaf_of(index)?;
        Some(leaf.item(at))
    }

    pub fn last(&self) -> Option<PackedItem<'_, PREFIX>> {
        self.get(self.len.checked_sub(1)?)
    }

    /// In a sorted tree, the index of the wanted item, or else its insertion point.
    pub fn search(&self, prefix: u64, part: &[u8]) -> Result<usize, usize> {
        self.descend::<false>(prefix, part)
    }

    /// The same for a tree that is much larger than the CPU's caches. It spends more instructions, so that its cache misses overlap.
    pub fn search_uncached(&self, prefix: u64, part: &[u8]) -> Result<usize, usize> {
        self.descend::<true>(prefix, part)
    }

    #[inline]
    fn descend<const PREFETCHES: bool>(&self, prefix: u64, part: &[u8]) -> Result<usize, usize> {
        let Some(mut node) = self.root.as_ref() else { return Err(0) };
        let mut before = 0;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    if PREFETCHES {
                        prefetch_span(leaf.place(), LEAF_BYTES_MAX);
                    }
                    let (at, found) = leaf.search::<PREFIX>(prefix, part);
                    return if found { Ok(before + at) } else { Err(before + at) };
                }
                Node::Inner(children) => {
                    if PREFETCHES {
                        prefetch_span(children.as_ptr().addr(), size_of_val(&children[..]));
                    }
                    let child = children.child_of::<PREFIX>(prefix, part);
                    before += children[..child].iter().map(|c| c.count).sum::<usize>();
                    node = &children[child].node;
                }
            }
        }
    }

    /// In a sorted tree, the wanted item.
    pub fn find(&self, prefix: u64, part: &[u8]) -> Option<PackedItem<'_, PREFIX>> {
        let mut node = self.root.as_ref()?;
        loop {
            match node {
                Node::Leaf(leaf) => {
                    let (at, found) = leaf.search::<PREFIX>(prefix, part);
                    return found.then(|| leaf.item(at));
                }
                Node::Inner(children) => node = &children[children.child_of::<PREFIX>(prefix, part)].node,
            }
        }
    }

    /// Finds the wanted item and its index by linear search, for small unsorted trees.
    pub fn scan(&self, prefix: u64, part: &[u8]) -> Option<(usize, PackedItem<'_, PREFIX>)> {
        self.root.as_ref()?.scan(&|leaf| leaf.scan::<PREFIX>(prefix, part))
    }

    /// The same whatever the item's prefix. Each item must be one inline part.
    pub fn scan_part(&self, part: &[u8]) -> Option<(usize, PackedItem<'_, PREFIX>)> {
        debug_assert!(PARTS == 1);
        self.root.as_ref()?.scan(&|leaf| leaf.scan_part::<PREFIX>(part))
    }

    /// A tree of the same items in another order.
    pub fn sorted_by_key<'a, K: Ord>(&'a self, key: impl Fn(&PackedItem<'a, PREFIX>) -> K) -> Self {
        let (mut items, mut sorted) = (self.iter().collect::<Vec<_>>(), Self::default());
        items.sort_by_cached_key(key);
        items.iter().for_each(|item| sorted.push(item.prefix(), &std::array::from_fn(|part| item.share(part))));
        sorted
    }

    /// Inserts an item at `index`, which must be at most the length.
    pub fn insert(&mut self, index: usize, prefix: u64, parts: &[PackedPart<'_>; PARTS]) {
        assert!(index <= self.len, "an item is put between others or at an end");
        self.len += 1;
        self.bytes += item_bytes::<PREFIX>(parts.iter().map(part_length));
        let Some(root) = &mut self.root else {
            self.root = Some(Node::Leaf(Leaf::of::<PREFIX>(prefix, parts)));
            return;
        };
        if let Some(sibling) = insert_into::<PREFIX, PARTS>(root, self.len - 1, index, prefix, parts) {
            let low = root.separator::<PREFIX>();
            let first = Child { low, count: self.len - sibling.count, node: root.clone() };
            *root = Node::Inner(Arc::new(Children::new(vec![first, sibling])));
        }
    }

    pub fn push(&mut self, prefix: u64, parts: &[PackedPart<'_>; PARTS]) {
        self.insert(self.len, prefix, parts);
    }

    /// In a sorted tree, inserts an item or replaces its equal. Returns whether it is new.
    pub fn put(&mut self, prefix: u64, parts: &[PackedPart<'_>; PARTS]) -> bool {
        match self.search(prefix, parts[0].bytes()) {
            Ok(index) => {
                self.replace(index, prefix, parts);
                false
            }
            Err(index) => {
                self.insert(index, prefix, parts);
                true
            }
        }
    }

    pub fn replace(&mut self, index: usize, prefix: u64, parts: &[PackedPart<'_>; PARTS]) {
        let old = self.get(index).expect("an item that is there is replaced");
        let old_bytes = bytes_of::<PREFIX, PARTS>(&old);
        // A different start could violate the separators of inner nodes.
        if old.separator() == Separator::of::<PREFIX>(prefix, || parts[0].bytes()) {
            let new_bytes = item_bytes::<PREFIX>(parts.iter().map(part_length));
            // This changes no footprint, so the sums of the inner nodes stay.
            if new_bytes == old_bytes {
                let (leaf, at) = self.leaf_mut(index);
                if leaf.replace_in_place::<PREFIX>(at, prefix, parts) {
                    return;
                }
            }
            let root = self.root.as_mut().expect("a tree with items has a root");
            if replace_in::<PREFIX, PARTS>(root, self.len, index, prefix, parts) {
                self.bytes = self.bytes - old_bytes + new_bytes;
                return;
            }
        }
        self.remove(index);
        self.insert(index, prefix, parts);
    }

    pub fn remove(&mut self, index: usize) {
        self.remove_range(index..index + 1);
    }

    /// In a sorted tree, removes the wanted item. Returns whether it existed.
    pub fn remove_found(&mut self, prefix: u64, part: &[u8]) -> bool {
        let found = self.search(prefix, part);
        found.map(|index| self.remove(index)).is_ok()
    }

    /// Removes a range of items, which must be within bounds.
    pub fn remove_range(&mut self, range: Range<usize>) {
        assert!(range.end <= self.len, "only items that are there are taken out");
        if range.is_empty() {
            return;
        }
        if range.len() == self.len {
            *self = Self::default();
            return;
        }
        let bytes_in = |range| -> u64 { self.range(range).map(|item| bytes_of::<PREFIX, PARTS>(&item)).sum() };
        // Sum whichever is smaller: the removed items or the remaining ones.
        self.bytes = if range.len() <= self.len / 2 {
            self.bytes - bytes_in(range.clone())
        } else {
            bytes_in(0..range.start) + bytes_in(range.end..self.len)
        };
        let root = self.root.as_mut().expect("a tree with items has a root");
        remove_from::<PREFIX, PARTS>(root, self.len, range.clone());
        self.len -= range.len();
        while let Node::Inner(children) = root
            && children.len() == 1
        {
            *root = children[0].node.clone();
        }
    }

    pub fn iter_from(&self, index: usize) -> Iter<'_, PREFIX, PARTS> {
        Iter::new(self, index..self.len)
    }

    /// The items of a range, from either end.
    pub fn range(&self, range: Range<usize>) -> Iter<'_, PREFIX, PARTS> {
        Iter::new(self, range.start..range.end.min(self.len))
    }

    pub fn iter(&self) -> Iter<'_, PREFIX, PARTS> {
        self.iter_from(0)
    }

    /// The leaf that contains item `index`, and the item's offset in it.
    fn leaf_of(&self, index: usize) -> Option<(&Leaf, usize)> {
        if index >= self.len {
            return None;
        }
        let mut node = self.root.as_ref()?;
        let (mut count, mut rest) = (self.len, index);
        loop {
            match node {
                Node::Leaf(leaf) => return Some((leaf, rest)),
                Node::Inner(children) => {
                    let child = &children[child_at(children, count, &mut rest)];
                    (node, count) = (&child.node, child.count);
                }
            }
        }
    }
}

impl Node {
    #[inline]
    fn footprint(&self) -> u64 {
        match self {
            Self::Leaf(leaf) => leaf.footprint(),
            Self::Inner(children) => children.footprint(),
        }
    }

    fn scan<const PREFIX: usize>(
        &self,
        find: &impl Fn(&Leaf) -> Option<usize>,
    ) -> Option<(usize, PackedItem<'_, PREFIX>)> {
        match self {
            Self::Leaf(leaf) => find(leaf).map(|at| (at, leaf.item(at))),
            Self::Inner(children) => {
                let mut before = 0;
                for child in children.iter() {
                    if let Some((at, item)) = child.node.scan(find) {
                        return Some((before + at, item));
                    }
                    before += child.count;
                }
                None
            }
        }
    }

    fn first_leaf(&self) -> &Leaf {
        let mut node = self;
        loop {
            match node {
                Self::Leaf(leaf) => return leaf,
                Self::Inner(children) => node = &children[0].node,
            }
        }
    }

    fn separator<const PREFIX: usize>(&self) -> Separator {
        self.first_leaf().separator::<PREFIX>()
    }
}

/// The child that contains item `rest` of `count`. Updates `rest` to the index within that child. The search starts from the nearer end, so
/// that queue operations do not walk all children.
fn child_at(children: &[Child], count: usize, rest: &mut usize) -> usize {
    if *rest <= count / 2 {
        let mut child = 0;
        while *rest >= children[child].count {
            *rest -= children[child].count;
            child += 1;
        }
        return child;
    }
    let (mut child, mut after) = (children.len() - 1, count - *rest);
    while after > children[child].count {
        after -= children[child].count;
        child -= 1;
    }
    *rest = children[child].count - after;
    child
}

/// Like [`child_at`], for inserting at index `rest`. An item between two children goes to the end of the first.
fn child_to_put(children: &[Child], count: usize, rest: &mut usize) -> usize {
    match rest.checked_sub(1) {
        None => 0,
        Some(before) => {
            *rest = before;
            let child = child_at(children, count, rest);
            *rest += 1;
            child
        }
    }
}

/// Inserts an item into a subtree. If the node splits, returns its new right sibling.
fn insert_into<const PREFIX: usize, const PARTS: usize>(
    node: &mut Node,
    count: usize,
    index: usize,
    prefix: u64,
    parts: &[PackedPart<'_>; PARTS],
) -> Option<Child> {
    match node {
        Node::Leaf(leaf) => {
            if leaf.has_room::<PREFIX>(parts) {
                leaf.insert::<PREFIX>(index, prefix, parts);
                return None;
            }
            // At either end, start a new leaf instead of splitting, so that queues and sorted loads fill their leaves.
            let new = |leaf: Leaf| Child { low: leaf.separator::<PREFIX>(), count: leaf.len(), node: Node::Leaf(leaf) };
            if index == leaf.len() {
                return Some(new(Leaf::of::<PREFIX>(prefix, parts)));
            }
            if index == 0 {
                let single = Leaf::of::<PREFIX>(prefix, parts);
                let full = std::mem::replace(leaf, single);
                return Some(Child { low: full.separator::<PREFIX>(), count: full.len(), node: Node::Leaf(full) });
            }
            let middle = leaf.middle();
            let mut upper = leaf.split_off::<PREFIX, PARTS>(middle);
            match index.checked_sub(middle) {
                Some(index) if index > 0 => upper.insert::<PREFIX>(index, prefix, parts),
                _ => leaf.insert::<PREFIX>(index, prefix, parts),
            }
            Some(new(upper))
        }
        Node::Inner(children) => {
            let children = Arc::make_mut(children);
            let mut rest = index;
            let at = child_to_put(children, count, &mut rest);
            let sibling = children.edit(at, |child| {
                if rest == 0 {
                    child.low = Separator::of::<PREFIX>(prefix, || parts[0].bytes());
                }
                let sibling = insert_into::<PREFIX, PARTS>(&mut child.node, child.count, rest, prefix, parts);
                child.count = child.count + 1 - sibling.as_ref().map_or(0, |sibling| sibling.count);
                sibling
            });
            if let Some(sibling) = sibling {
                children.insert(at + 1, sibling);
            }
            (children.len() > CHILDREN_MAX).then(|| {
                let at = if index == 0 {
                    1
                } else if at + 2 == children.len() {
                    children.len() - 1
                } else {
                    children.len() / 2
                };
                let upper = children.split_off(at);
                let (low, count) = (upper[0].low, upper.iter().map(|c| c.count).sum());
                Child { low, count, node: Node::Inner(Arc::new(upper)) }
            })
        }
    }
}

/// Replaces an item of a subtree of `count` items. Returns false, changing nothing, if the new item does not fit its leaf.
fn replace_in<const PREFIX: usize, const PARTS: usize>(
    node: &mut Node,
    count: usize,
    mut index: usize,
    prefix: u64,
    parts: &[PackedPart<'_>; PARTS],
) -> bool {
    let children = match node {
        Node::Leaf(leaf) => return leaf.replace::<PREFIX, PARTS>(index, prefix, parts),
        Node::Inner(children) => Arc::make_mut(children),
    };
    let at = child_at(children, count, &mut index);
    children.edit(at, |child| replace_in::<PREFIX, PARTS>(&mut child.node, child.count, index, prefix, parts))
}

/// Removes a range from a subtree of `count` items. At least one item must remain.
fn remove_from<const PREFIX: usize, const PARTS: usize>(node: &mut Node, count: usize, range: Range<usize>) {
    let children = match node {
        Node::Leaf(leaf) => return leaf.remove_range::<PREFIX, PARTS>(range),
        Node::Inner(children) => Arc::make_mut(children),
    };
    let (mut start, mut left) = (range.start, range.len());
    let first = child_at(children, count, &mut start);
    let (mut at, mut emptied) = (first, 0..0);
    while left > 0 {
        let here = left.min(children[at].count - start);
        left -= here;
        if here == children[at].count {
            emptied = if emptied.is_empty() { at..at + 1 } else { emptied.start..at + 1 };
        } else {
            children.edit(at, |child| {
                remove_from::<PREFIX, PARTS>(&mut child.node, child.count, start..start + here);
                child.count -= here;
                if PREFIX > 0 && start == 0 {
                    // A stale separator would send searches past items later appended to the previous child.
                    child.low = child.node.separator::<PREFIX>();
                }
            });
        }
        at += 1;
        start = 0;
    }
    at -= emptied.len();
    if !emptied.is_empty() {
        children.remove(emptied);
    }
    // Try to merge at both ends of the removed range.
    for at in [at, first + 1, first] {
        join_with_previous::<PREFIX, PARTS>(children, at);
    }
}

/// Merges a child into its left sibling if one of them is sparse and both fit comfortably in one node.
fn join_with_previous<const PREFIX: usize, const PARTS: usize>(children: &mut Children, at: usize) {
    if at == 0 || at >= children.len() {
        return;
    }
    let should_join = match (&children[at - 1].node, &children[at].node) {
        (Node::Leaf(a), Node::Leaf(b)) => (a.is_sparse() || b.is_sparse()) && a.has_room_for(b),
        (Node::Inner(a), Node::Inner(b)) => {
            a.len().min(b.len()) < CHILDREN_MAX / 4 && a.len() + b.len() <= CHILDREN_MAX / 4 * 3
        }
        _ => false,
    };
    if !should_join {
        return;
    }
    let right = children[at].clone();
    children.edit(at - 1, |left| {
        left.count += right.count;
        match (&mut left.node, &right.node) {
            (Node::Leaf(a), Node::Leaf(b)) => a.append::<PREFIX, PARTS>(b, 0),
            (Node::Inner(a), Node::Inner(b)) => Arc::make_mut(a).append(b),
            _ => unreachable!("all leaves have the same depth"),
        }
    });
    children.remove(at..at + 1);
}

const fn price(bytes: u64, len: usize) -> u64 {
    TREE_BYTES + bytes + bytes / 4 + 3 * len as u64
}

fn part_length(part: &PackedPart<'_>) -> usize {
    part.bytes().len()
}

/// The accounted size of an item.
fn item_bytes<const PREFIX: usize>(lengths: impl Iterator<Item = usize>) -> u64 {
    PREFIX as u64 + lengths.map(|length| length as u64 + 1).sum::<u64>()
}

fn bytes_of<const PREFIX: usize, const PARTS: usize>(item: &PackedItem<'_, PREFIX>) -> u64 {
    item_bytes::<PREFIX>(item.parts::<PARTS>().iter().map(|part| part.len()))
}
