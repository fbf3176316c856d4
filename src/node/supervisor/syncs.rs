//! Detects a slow disk from the sync times of the log's recent batches. No I/O.

use std::collections::VecDeque;
use std::time::Duration;

use crate::net::Moment;

/// A disk is slow when its syncs take longer than this on average, or one takes as long as [`HANGS`].
const SLOW: Duration = Duration::from_millis(100);
const HANGS: Duration = Duration::from_secs(1);
/// The time over which the average is taken.
const WINDOW: Duration = Duration::from_millis(1500);
/// How long a disk still counts as slow afterwards, because writes may be infrequent.
const KEPT: Duration = Duration::from_secs(2);

/// The number and total time of all batches since startup.
pub type SyncTotals = (u64, Duration);

/// A sliding window of sync times.
#[derive(Debug, Default)]
pub struct RecentSyncs {
    oldest_first: VecDeque<(Moment, SyncTotals)>,
    slow: Option<(Moment, Duration)>,
    /// The mean of the last window that had any sync, and the time of the sync in flight.
    mean: Duration,
    under_way: Duration,
}

impl RecentSyncs {
    /// Records the totals, and how long the current batch has been in flight. Returns the sync time if that shows the disk to be slow.
    pub fn follow(&mut self, totals: SyncTotals, under_way: Duration, now: Moment) -> Option<Duration> {
        self.oldest_first.push_back((now, totals));
        while self.oldest_first.get(1).is_some_and(|(at, _)| now.since(*at) >= WINDOW) {
            self.oldest_first.pop_front();
        }
        let (_, before) = self.oldest_first[0];
        let (count, sum) = (totals.0.saturating_sub(before.0), totals.1.saturating_sub(before.1));
        let mean = sum / u32::try_from(count).unwrap_or(u32::MAX).max(1);
        self.mean = if count > 0 { mean } else { self.mean };
        self.under_way = under_way;
        // One slow sync alone is a hiccup.
        if mean > SLOW && count > 1 || mean.max(under_way) >= HANGS {
            self.slow = Some((now, mean.max(under_way)));
        }
        self.slow = self.slow.filter(|(at, _)| now.since(*at) < KEPT);
        self.slow.filter(|(at, _)| *at == now).map(|(_, took)| took)
    }

    /// How long the next sync will probably take.
    pub fn expected(&self) -> Duration {
        self.mean.max(self.under_way)
    }

    /// The sync time, if the disk is slow.
    pub fn slow(&self) -> Option<Duration> {
        self.slow.map(|(_, took)| took)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_disk_is_slow_by_several_syncs_or_one_that_hangs() {
        let (mut syncs, ms) = (RecentSyncs::default(), Duration::from_millis);
        let mut look = |now, count, sum, under_way| {
            syncs.follow((count, ms(sum)), ms(under_way), Moment::at(ms(now)));
            syncs.slow().map(|took| took.as_millis())
        };
        assert_eq!(look(0, 50_000, 5_000, 0), None);
        assert_eq!(look(500, 50_001, 5_300, 0), None, "a hiccup");
        assert_eq!(look(1000, 50_002, 5_500, 0), Some(250));
        assert_eq!(look(2600, 50_002, 5_500, 0), Some(250), "nothing was written");
        assert_eq!(look(3100, 51_000, 5_600, 900), None);
        assert_eq!(look(3300, 51_000, 5_600, 1100), Some(1100));
    }
}
