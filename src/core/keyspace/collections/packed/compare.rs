//! Diffing support: finds what two versions of a collection have in common. Copies share their unmodified leaves, so most of the comparison
//! needs only pointer equality.

use std::collections::BTreeMap;

use super::Packed;
use super::leaf::Leaf;

/// The initial number of leaves per side to search for a shared one. The window grows by `WINDOW_FACTOR` after each miss.
const WINDOW_LEAVES: usize = 8;
const WINDOW_FACTOR: usize = 8;
/// The maximum window size.
const WINDOW_LEAVES_MAX: usize = WINDOW_LEAVES * WINDOW_FACTOR * WINDOW_FACTOR;

impl<const PREFIX: usize, const PARTS: usize> Packed<PREFIX, PARTS> {
    /// The length of the common run that starts at `index` here and at `other_index` in `other`. Stops early when the `visits` budget,
    /// which counts items and shared leaves, runs out.
    pub fn same_from(&self, index: usize, other: &Self, other_index: usize, visits: &mut usize) -> usize {
        let mut same = 0;
        while *visits > 0 {
            let (Some((mine, at)), Some((theirs, other_at))) =
                (self.leaf_of(index + same), other.leaf_of(other_index + same))
            else {
                break;
            };
            let count = (mine.len() - at).min(theirs.len() - other_at);
            if mine.place() == theirs.place() && at == other_at {
                *visits -= 1;
                same += count;
                continue;
            }
            let is_same = |n: &usize| {
                let (mine, theirs) = (mine.item::<PREFIX>(at + n), theirs.item::<PREFIX>(other_at + n));
                mine.prefix() == theirs.prefix() && mine.parts::<PARTS>() == theirs.parts::<PARTS>()
            };
            let equal = (0..count).take_while(is_same).count();
            *visits = visits.saturating_sub(equal + 1);
            same += equal;
            if equal < count {
                break;
            }
        }
        same
    }

    /// Finds the next leaf that both trees share, from `index` here and `other_index` in `other`, and returns its position in each. If the
    /// search window has none, returns the ends of the window, which bounds the cost for any tree size. Each leaf examined decrements
    /// `visits`.
    pub fn next_shared(&self, index: usize, other: &Self, other_index: usize, visits: &mut usize) -> (usize, usize) {
        let mut window = WINDOW_LEAVES;
        loop {
            let mut ends = (self.len().max(index), other.len().max(other_index));
            let mut mine: BTreeMap<usize, (usize, usize)> = BTreeMap::new();
            for (seen, (leaf, start, at)) in self.leaves_from(index).enumerate() {
                if seen == window {
                    ends.0 = start;
                    break;
                }
                mine.insert(leaf.place(), (start, at));
            }
            let mut seen = 0;
            let mut found = None;
            for (leaf, other_start, other_at) in other.leaves_from(other_index) {
                if seen == window {
                    ends.1 = other_start;
                    break;
                }
                seen += 1;
                if let Some((start, at)) = mine.get(&leaf.place()) {
                    // One side may already be partway through this leaf.
                    let from = other_at.max(*at);
                    found = Some((start + from - at, other_start + from - other_at));
                    break;
                }
            }
            *visits = visits.saturating_sub(mine.len() + seen);
            if found.is_some() || mine.len() < window && seen < window || window >= WINDOW_LEAVES_MAX {
                return found.unwrap_or(ends);
            }
            window = window.saturating_mul(WINDOW_FACTOR);
        }
    }

    /// The leaves from item `index` on, each with the tree index and the in-leaf offset of its first visited item.
    fn leaves_from(&self, mut index: usize) -> impl Iterator<Item = (&Leaf, usize, usize)> {
        std::iter::from_fn(move || {
            let (leaf, at) = self.leaf_of(index)?;
            let met = index;
            index += leaf.len() - at;
            Some((leaf, met, at))
        })
    }
}
