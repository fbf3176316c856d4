//! Judges the stores of a node with `disk` by their recent totals. No I/O.

use std::collections::VecDeque;
use std::time::Duration;

use crate::net::Moment;
use crate::protocol::reports::store::StoreReport;

/// The time over which [`RecentStores`] judges.
const WINDOW: Duration = Duration::from_secs(10);
/// A node whose requests mostly miss is thrashing if this many fetches are in progress on average. Cold reads that the disk keeps up with
/// are no problem.
const THRASHING_FETCHES: u32 = 4;

/// A sliding window of the supervisor's totals.
#[derive(Debug, Default)]
pub struct RecentStores {
    oldest_first: VecDeque<(Moment, StoreReport)>,
}

impl RecentStores {
    pub fn follow(&mut self, totals: StoreReport, now: Moment) {
        self.oldest_first.push_back((now, totals));
        while self.oldest_first.get(1).is_some_and(|(at, _)| now.since(*at) >= WINDOW) {
            self.oldest_first.pop_front();
        }
    }

    /// Puts the counts and the problems of the window into `totals`.
    pub fn complete(&self, totals: StoreReport) -> StoreReport {
        let ends = [self.oldest_first.front(), self.oldest_first.back()];
        let [(began, first), (ended, last)] = ends.map(|end| end.copied().unwrap_or_default());
        let (span, counts) = (ended.since(began).max(WINDOW), last.counts.combine(first.counts, u64::saturating_sub));
        let steps = self.oldest_first.iter().zip(self.oldest_first.iter().skip(1));
        let behind: Duration = steps.filter(|(_, to)| to.1.is_behind).map(|(from, to)| to.0.since(from.0)).sum();
        let is_disk_busy = Duration::from_micros(counts.fetch_us) >= span * THRASHING_FETCHES;
        let is_thrashing = counts.misses > counts.hits && is_disk_busy;
        StoreReport { counts, is_thrashing, is_behind: behind > span / 2, ..totals }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::reports::store::ReadCounts;

    /// Follows a node that has these counts in each second, and is behind or not.
    fn follow(recent: &mut RecentStores, seconds: u64, each: ReadCounts, is_behind: bool) -> StoreReport {
        for _ in 0..seconds {
            let (at, last) = recent.oldest_first.back().copied().unwrap_or_default();
            let counts = last.counts.combine(each, u64::saturating_add);
            recent.follow(StoreReport { counts, is_behind, ..last }, at + Duration::from_secs(1));
        }
        recent.complete(StoreReport::default())
    }

    #[test]
    fn a_node_thrashes_only_if_most_requests_miss_and_the_disk_is_busy() {
        let mut recent = RecentStores::default();
        for (hits, fetch_us, is_thrashing) in [(0, 100_000, false), (0, 5_000_000, true), (9000, 5_000_000, false)] {
            let report = follow(&mut recent, 20, ReadCounts { hits, misses: 1000, fetches: 1000, fetch_us }, false);
            assert_eq!(report.is_thrashing, is_thrashing, "{report:?}");
            assert_eq!((report.counts.misses, report.counts.mean_fetch_us()), (10_000, Some(fetch_us / 1000)));
        }
        assert_eq!(recent.complete(StoreReport::default()).counts.hit_percent(), Some(90));
    }

    #[test]
    fn a_short_wait_for_a_checkpoint_is_no_problem() {
        let mut recent = RecentStores::default();
        for (seconds, is_behind, expected) in [(3, true, false), (5, true, true), (2, false, true), (5, false, false)] {
            assert_eq!(follow(&mut recent, seconds, ReadCounts::default(), is_behind).is_behind, expected);
        }
    }
}
