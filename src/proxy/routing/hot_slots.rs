//! Finds the slots that many cross-shard requests share, so that those requests go to one coordinator. It commits
//! them in groups, whereas several coordinators would compete for the same locks.
//!
//! Invariant: a slot's count is the number of recent requests that list it.

use std::cmp::Reverse;
use std::collections::VecDeque;

use crate::topology::{SLOT_COUNT, Slot};

/// The number of recent requests.
const WINDOW: usize = 64;
/// Only this many slots of a request are counted.
const COUNTED_MAX: usize = 64;
/// A slot is hot if so many recent requests use it.
const HOT_MIN: u8 = 8;

/// The slots of one worker's recent cross-shard requests.
#[derive(Debug, Default)]
pub struct HotSlots {
    recent: VecDeque<Vec<Slot>>,
    /// By slot. Empty until the first request.
    counts: Vec<u8>,
}

impl HotSlots {
    /// Counts a request, and returns the position of its hottest slot, if any is hot. Ties go to the lowest slot, so
    /// that all proxies agree.
    pub fn choose(&mut self, slots: &[Slot]) -> Option<usize> {
        self.counts.resize(SLOT_COUNT, 0);
        let is_full = self.recent.len() == WINDOW;
        let mut counted = self.recent.pop_front_if(|_| is_full).unwrap_or_default();
        counted.drain(..).for_each(|slot| self.counts[slot.index()] -= 1);
        counted.extend(slots.iter().take(COUNTED_MAX));
        counted.sort_unstable();
        counted.dedup();
        counted.iter().for_each(|slot| self.counts[slot.index()] += 1);
        self.recent.push_back(counted);
        let count = |at: &usize| self.counts[slots[*at].index()];
        (0..slots.len()).filter(|at| count(at) >= HOT_MIN).max_by_key(|at| (count(at), Reverse(slots[*at])))
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn choose(hot: &mut HotSlots, numbers: &[u16]) -> Option<u16> {
        let slots = Vec::from_iter(numbers.iter().filter_map(|number| Slot::new(*number)));
        hot.choose(&slots).map(|at| numbers[at])
    }

    #[test]
    fn a_slot_is_hot_while_eight_of_the_last_requests_use_it() {
        let mut hot = HotSlots::default();
        for new in 100..107 {
            assert_eq!(choose(&mut hot, &[new, 9, 9, 5]), None);
        }
        assert_eq!(choose(&mut hot, &[1, 9, 5]), Some(5));
        assert_eq!(choose(&mut hot, &[2, 9]), Some(9));
        assert_eq!(choose(&mut hot, &[5, 9]), Some(9));
        for new in 200..264 {
            assert_eq!(choose(&mut hot, &[new]), None);
        }
        assert_eq!(choose(&mut hot, &[5, 9]), None);
    }
}
