//! Sorting and collecting that compile to little code, for use off the data path.
//!
//! The standard library compiles a whole merge sort for each comparison, and another for each `collect` into a `BTreeMap`.

use std::cmp::Ordering;
use std::collections::BTreeMap;

/// Stable sorts that all share one copy of the algorithm. They cost an allocation, and an indirect call for each comparison.
pub trait CompactSort<T> {
    fn compact_sort_by(&mut self, compare: impl FnMut(&T, &T) -> Ordering);

    fn compact_sort_by_key<K: Ord>(&mut self, mut key: impl FnMut(&T) -> K) {
        self.compact_sort_by(|one, other| key(one).cmp(&key(other)));
    }
}

impl<T> CompactSort<T> for [T] {
    fn compact_sort_by(&mut self, mut compare: impl FnMut(&T, &T) -> Ordering) {
        let swaps = sorting_swaps(self.len(), &mut |one, other| compare(&self[one], &self[other]));
        for (place, from) in swaps.into_iter().enumerate() {
            self.swap(place, from);
        }
    }
}

/// For each place in turn, the place to swap it with.
#[inline(never)]
fn sorting_swaps(len: usize, compare: &mut dyn FnMut(usize, usize) -> Ordering) -> Vec<usize> {
    let mut swaps = Vec::from_iter(0..len);
    swaps.sort_by(|one, other| compare(*one, *other));
    for place in 0..len {
        // Earlier swaps may have moved the item on.
        while swaps[place] < place {
            swaps[place] = swaps[swaps[place]];
        }
    }
    swaps
}

/// Like `BTreeMap::from_iter`, but inserts one entry at a time.
pub fn map_of<K: Ord, V>(entries: impl IntoIterator<Item = (K, V)>) -> BTreeMap<K, V> {
    let mut map = BTreeMap::new();
    map.extend(entries);
    map
}

/// [`map_of`] at the end of a chain.
pub trait CollectMap<K: Ord, V>: Iterator<Item = (K, V)> + Sized {
    fn collect_map(self) -> BTreeMap<K, V> {
        map_of(self)
    }
}

impl<K: Ord, V, I: Iterator<Item = (K, V)>> CollectMap<K, V> for I {}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn results_equal_those_of_the_standard_library() {
        let mut random = Random::new(1);
        for len in 0..200 {
            let mut items = Vec::from_iter((0..len).map(|number| (random.next() % 20, number)));
            assert_eq!(map_of(items.clone()), BTreeMap::from_iter(items.clone()));
            let mut expected = items.clone();
            expected.sort_by_key(|item| item.0);
            items.compact_sort_by_key(|item| item.0);
            assert_eq!(items, expected);
        }
    }
}
