//! A two-level ordered copy-on-write map, which stores the records of every slot.
//!
//! It is a directory (`Vec`) of shared chunks, each a sorted `Vec` of at most [`CHUNK_ITEMS_MAX`] items. A clone copies only the directory,
//! at one reference count per chunk, so a slot of a million keys is frozen without a pause. The first write to a shared chunk copies only
//! that chunk.
//!
//! Each item contains its own key. Every call takes a comparator, `order(item) -> item cmp wanted`, as `binary_search_by` does, so an item
//! can pack its key and value in any way.
//!
//! Invariants: no chunk is empty; items ascend strictly by the caller's order, which must stay the same for the life of the map; `len` is
//! the sum of the chunks' lengths.

use std::cmp::Ordering;
use std::sync::Arc;

use super::cache_lines::{prefetch, prefetch_shared};
use super::relocation::Relocation;

/// A chunk is split in two before it would hold more items than this.
pub const CHUNK_ITEMS_MAX: usize = 128;
/// A chunk smaller than this is merged with a neighbor if possible.
const CHUNK_ITEMS_SPARSE: usize = CHUNK_ITEMS_MAX / 4;

/// An ordered copy-on-write map.
#[derive(Debug)]
pub struct ChunkMap<T> {
    chunks: Vec<Arc<Vec<T>>>,
    len: usize,
}

impl<T> Clone for ChunkMap<T> {
    fn clone(&self) -> Self {
        Self { chunks: self.chunks.clone(), len: self.len }
    }
}

impl<T> Default for ChunkMap<T> {
    fn default() -> Self {
        Self { chunks: Vec::new(), len: 0 }
    }
}

impl<T> ChunkMap<T> {
    pub const fn len(&self) -> usize {
        self.len
    }

    /// The chunks in order, for callers that keep their own cursor.
    pub fn chunks(&self) -> &[Arc<Vec<T>>] {
        &self.chunks
    }

    pub fn find(&self, order: impl Fn(&T) -> Ordering) -> Option<&T> {
        let chunk = self.chunks.get(self.chunk_of(&order)?)?;
        chunk.binary_search_by(order).ok().map(|at| &chunk[at])
    }

    /// Moves a chunk out of a sparse page. Returns its items, whose order must not change, or none if it is shared.
    pub fn relocate_chunk(&mut self, number: usize, step: &mut Relocation) -> &mut [T] {
        let Some(items) = self.chunks.get_mut(number).and_then(|chunk| step.unshared(chunk)) else { return &mut [] };
        step.vector(items);
        items
    }

    /// The least item.
    pub fn first(&self) -> Option<&T> {
        self.chunks.first()?.first()
    }

    /// The greatest item.
    pub fn last(&self) -> Option<&T> {
        self.chunks.last()?.last()
    }

    /// The item with `rank` items below it. Costs a step per chunk.
    pub fn nth(&self, mut rank: usize) -> Option<&T> {
        for chunk in &self.chunks {
            match chunk.get(rank) {
                Some(item) => return Some(item),
                None => rank -= chunk.len(),
            }
        }
        None
    }

    pub fn iter(&self) -> impl Iterator<Item = &T> {
        self.chunks.iter().flat_map(|chunk| chunk.iter())
    }

    /// Iterates in ascending order from the first item that is not less than the wanted one.
    pub fn range_from(&self, order: impl Fn(&T) -> Ordering) -> impl Iterator<Item = &T> {
        let chunk = self.chunk_of(&order).unwrap_or(0);
        let skip = self.chunks.get(chunk).map_or(0, |items| items.partition_point(|item| order(item).is_lt()));
        self.chunks[chunk..].iter().flat_map(|chunk| chunk.iter()).skip(skip)
    }

    /// Runs many binary searches in lockstep, each in its own map, so that their cache misses overlap. Each finds the last item whose `key`
    /// is at most the wanted one, or else the first item.
    pub fn search_together<'a, K: Copy + Ord>(
        searches: impl ExactSizeIterator<Item = (&'a Self, K)>,
        key: impl Fn(&T) -> K,
    ) -> impl Iterator<Item = (&'a T, K)> + Clone
    where
        T: 'a,
    {
        let mut chunks: Vec<_> = searches.map(|(map, wanted)| (&map.chunks[..], wanted)).collect();
        chunks.iter().for_each(|(chunks, _)| prefetch(*chunks));
        chunks
            .iter()
            .filter_map(|(chunks, _)| chunks.get(chunks.len() / 2))
            .for_each(|middle| prefetch_shared(&**middle));
        narrow(&mut chunks, |chunk| key(&chunk[0]));
        let mut items: Vec<_> =
            chunks.into_iter().filter_map(|(chunks, wanted)| Some((&chunks.first()?[..], wanted))).collect();
        items.iter().for_each(|(items, _)| prefetch(*items));
        narrow(&mut items, key);
        items.into_iter().map(|(items, wanted)| (&items[0], wanted))
    }

    /// The chunk that holds the wanted item if any does; none when it would be before all chunks.
    #[inline]
    fn chunk_of(&self, order: &impl Fn(&T) -> Ordering) -> Option<usize> {
        // Most slots have one chunk, so skip the comparison with its first item.
        if self.chunks.len() == 1 {
            return Some(0);
        }
        self.chunks.partition_point(|chunk| order(&chunk[0]).is_le()).checked_sub(1)
    }
}

impl<T: Clone> ChunkMap<T> {
    /// The wanted item, mutably. The caller must not change its sort key.
    pub fn find_mut(&mut self, order: impl Fn(&T) -> Ordering) -> Option<&mut T> {
        let chunk = self.chunk_of(&order)?;
        let at = self.chunks[chunk].binary_search_by(order).ok()?;
        Some(&mut Arc::make_mut(&mut self.chunks[chunk])[at])
    }

    /// Inserts `item` at the position given by `order`, and returns the item that it replaces.
    pub fn insert(&mut self, item: T, order: impl Fn(&T) -> Ordering) -> Option<T> {
        self.insert_by(item, |other, _| order(other))
    }

    /// The same for an item that holds its own key. `order` gets the new item as its second argument.
    pub fn insert_by(&mut self, item: T, order: impl Fn(&T, &T) -> Ordering) -> Option<T> {
        if self.chunks.is_empty() {
            self.push_last(item);
            return None;
        }
        let order = |other: &T| order(other, &item);
        let chunk = self.chunk_of(&order).unwrap_or(0);
        match self.chunks[chunk].binary_search_by(order) {
            Ok(at) => Some(std::mem::replace(&mut Arc::make_mut(&mut self.chunks[chunk])[at], item)),
            Err(at) => {
                self.insert_at(chunk, at, item);
                None
            }
        }
    }

    /// Appends an item greater than all others, filling chunks completely. This is for bulk loading; call [`fit`](Self::fit) afterwards.
    pub fn push_last(&mut self, item: T) {
        match self.chunks.last_mut() {
            Some(chunk) if chunk.len() < CHUNK_ITEMS_MAX => push(Arc::make_mut(chunk), item),
            _ => self.chunks.push(Arc::new(vec![item])),
        }
        self.len += 1;
    }

    /// Releases the last chunk's spare capacity after a bulk load.
    pub fn fit(&mut self) {
        // A shared chunk belongs to a frozen copy, and shrinking it would copy it.
        let Some(items) = self.chunks.last_mut().and_then(Arc::get_mut) else { return };
        if items.capacity() - items.len() > items.len() / 8 {
            items.shrink_to_fit();
        }
    }

    pub fn remove(&mut self, order: impl Fn(&T) -> Ordering) -> Option<T> {
        let chunk = self.chunk_of(&order)?;
        let at = self.chunks[chunk].binary_search_by(order).ok()?;
        let items = Arc::make_mut(&mut self.chunks[chunk]);
        let item = items.remove(at);
        self.len -= 1;
        if items.is_empty() {
            self.chunks.remove(chunk);
            return Some(item);
        }
        release_room(items);
        if items.len() < CHUNK_ITEMS_SPARSE {
            self.join_with_next(chunk.saturating_sub(1));
            self.join_with_next(chunk);
        }
        Some(item)
    }

    fn insert_at(&mut self, chunk: usize, at: usize, item: T) {
        let items = Arc::make_mut(&mut self.chunks[chunk]);
        self.len += 1;
        if items.len() < CHUNK_ITEMS_MAX {
            make_room(items);
            return items.insert(at, item);
        }
        let mut upper: Vec<T> = items.drain(CHUNK_ITEMS_MAX / 2..).collect();
        let (half, at) = match at.checked_sub(items.len()) {
            Some(at) => (&mut upper, at),
            None => (&mut *items, at),
        };
        make_room(half);
        half.insert(at, item);
        items.shrink_to_fit();
        self.chunks.insert(chunk + 1, Arc::new(upper));
    }

    /// Merges a chunk with its right neighbor if together they fill at most half a chunk.
    fn join_with_next(&mut self, chunk: usize) {
        let (Some(left), Some(right)) = (self.chunks.get(chunk), self.chunks.get(chunk + 1)) else { return };
        if left.len() + right.len() > CHUNK_ITEMS_MAX / 2 {
            return;
        }
        let right = self.chunks.remove(chunk + 1);
        let left = Arc::make_mut(&mut self.chunks[chunk]);
        left.reserve_exact(right.len());
        match Arc::try_unwrap(right) {
            Ok(items) => left.extend(items),
            Err(shared) => left.extend(shared.iter().cloned()),
        }
    }
}

/// Halves the ranges in turn until none has more than one item: the last one whose `key` is at most the wanted one, or else the first.
fn narrow<T, K: Copy + Ord>(ranges: &mut [(&[T], K)], key: impl Fn(&T) -> K) {
    let longest = ranges.iter().map(|(range, _)| range.len()).max().unwrap_or(0);
    for _ in 0..longest.next_power_of_two().ilog2() {
        for (range, wanted) in ranges.iter_mut().filter(|(range, _)| !range.is_empty()) {
            let upper = &range[range.len() / 2..];
            // Branchless: a branch would be mispredicted half the time, which would stall the other searches.
            *range = std::hint::select_unpredictable(key(&upper[0]) <= *wanted, upper, &range[..upper.len()]);
        }
    }
}

/// Grows to the allocator's next size class, of which there are four per doubling, because these vectors hold much of a node's memory.
fn make_room<T>(items: &mut Vec<T>) {
    if items.len() == items.capacity() {
        let step = capacity_step(items.len());
        items.reserve_exact(step - items.len() % step);
    }
}

/// Shrinks once two steps are free, so that a length that varies a little moves nothing.
fn release_room<T>(items: &mut Vec<T>) {
    let step = capacity_step(items.len());
    if items.capacity() - items.len() >= 2 * step {
        items.shrink_to((items.len() + 1).next_multiple_of(step));
    }
}

fn capacity_step(len: usize) -> usize {
    ((len + 1).next_power_of_two() / 8).max(4)
}

/// Grows by doubling, because more items will follow and each growth copies the chunk.
fn push<T>(items: &mut Vec<T>, item: T) {
    if items.len() == items.capacity() {
        items.reserve_exact(items.len().max(7).min(CHUNK_ITEMS_MAX - items.len()));
    }
    items.push(item);
}

#[cfg(test)]
mod tests {
    use std::collections::BTreeMap;

    use proptest::prelude::*;

    use super::*;

    type Pairs = ChunkMap<(u16, u32)>;

    fn check(map: &Pairs, model: &BTreeMap<u16, u32>) {
        assert_eq!(map.len(), model.len());
        assert!(map.iter().copied().eq(model.iter().map(|(&k, &v)| (k, v))));
        assert!(map.chunks().iter().all(|chunk| !chunk.is_empty() && chunk.len() <= CHUNK_ITEMS_MAX));
        assert_eq!(map.first().map(|p| p.0), model.keys().next().copied());
        assert_eq!(map.last().map(|p| p.0), model.keys().next_back().copied());
    }

    #[derive(Clone, Debug)]
    enum Step {
        Insert(u16, u32),
        Remove(u16),
        Change(u16, u32),
        Freeze,
        RemoveRange(u16, u16),
        InsertRange(u16, u16),
    }

    fn steps() -> impl Strategy<Value = Vec<Step>> {
        let key = 0..2000_u16;
        let step = prop_oneof![
            6 => (key.clone(), any::<u32>()).prop_map(|(k, v)| Step::Insert(k, v)),
            4 => key.clone().prop_map(Step::Remove),
            2 => (key.clone(), any::<u32>()).prop_map(|(k, v)| Step::Change(k, v)),
            1 => Just(Step::Freeze),
            1 => (key.clone(), 0..400_u16).prop_map(|(k, n)| Step::RemoveRange(k, n)),
            1 => (key, 0..400_u16).prop_map(|(k, n)| Step::InsertRange(k, n)),
        ];
        proptest::collection::vec(step, 0..120)
    }

    fn insert(map: &mut Pairs, model: &mut BTreeMap<u16, u32>, key: u16, value: u32) {
        let old = map.insert((key, value), |item| item.0.cmp(&key));
        assert_eq!(old.map(|item| item.1), model.insert(key, value));
    }

    fn remove(map: &mut Pairs, model: &mut BTreeMap<u16, u32>, key: u16) {
        assert_eq!(map.remove(|item| item.0.cmp(&key)).map(|item| item.1), model.remove(&key));
    }

    proptest! {
        #[test]
        fn behaves_as_a_btree_and_frozen_copies_never_change(steps in steps(), probe in 0..2100_u16) {
            let (mut map, mut model) = (Pairs::default(), BTreeMap::new());
            let mut frozen = Vec::new();
            for step in steps {
                match step {
                    Step::Insert(key, value) => insert(&mut map, &mut model, key, value),
                    Step::Remove(key) => remove(&mut map, &mut model, key),
                    Step::Change(key, value) => {
                        let found = map.find_mut(|item| item.0.cmp(&key)).map(|item| item.1 = value);
                        prop_assert_eq!(found, model.get_mut(&key).map(|old| *old = value));
                    }
                    Step::Freeze => frozen.push((map.clone(), model.clone())),
                    Step::RemoveRange(key, n) => (key..key + n).for_each(|k| remove(&mut map, &mut model, k)),
                    Step::InsertRange(key, n) => (key..key + n).for_each(|k| insert(&mut map, &mut model, k, 7)),
                }
            }
            check(&map, &model);
            prop_assert_eq!(map.find(|item| item.0.cmp(&probe)).map(|item| item.1), model.get(&probe).copied());
            let tail: Vec<u16> = map.range_from(|item| item.0.cmp(&probe)).map(|item| item.0).collect();
            prop_assert_eq!(tail, model.range(probe..).map(|(&k, _)| k).collect::<Vec<_>>());
            let rank = usize::from(probe);
            prop_assert_eq!(map.nth(rank).map(|item| item.0), model.keys().nth(rank).copied());
            let found = Pairs::search_together(frozen.iter().map(|(map, _)| (map, probe)), |item| item.0);
            let nearest = frozen.iter().filter_map(|(_, model)| model.range(..=probe).next_back().or(model.first_key_value()));
            prop_assert!(found.map(|(item, _)| item.0).eq(nearest.map(|(&key, _)| key)));
            for (map, model) in frozen {
                check(&map, &model);
            }
        }
    }

    #[test]
    fn loading_in_order_fills_chunks() {
        let mut map = Pairs::default();
        (0..1000).for_each(|key| map.push_last((key, 0)));
        assert_eq!(map.chunks().len(), 1000_usize.div_ceil(CHUNK_ITEMS_MAX));
        assert_eq!(map.find(|item| item.0.cmp(&999)), Some(&(999, 0)));
    }

    #[test]
    fn pushed_items_end_up_without_spare_capacity() {
        for count in [1, 9, 61, 64, 65, 70, 128, 129, 200] {
            let mut map = Pairs::default();
            (0..count).for_each(|key| map.push_last((key, 0)));
            let frozen = map.clone();
            map.fit();
            check(&map, &(0..count).map(|key| (key, 0)).collect());
            drop(frozen);
            map.fit();
            let room: usize = map.chunks().iter().map(|chunk| chunk.capacity()).sum();
            assert!(room <= usize::from(count) + usize::from(count) / 8, "{room} for {count}");
        }
    }
}
