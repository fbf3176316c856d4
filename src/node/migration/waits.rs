//! Write latency feedback for migration throttling: compares an engine's latency during a migration with its baseline without one.
//!
//! A migration's cost to clients depends on the machine: load that goes unnoticed on fast or idle CPUs causes queueing on others. So
//! instead of measuring the machine, a source counts how many writes are slower than the baseline's 99th percentile (p99).

use std::sync::Arc;
use std::time::Duration;

use crate::node::memory::Counter;

/// Histogram buckets per power of two, which gives a precision of one eighth.
const BUCKETS_PER_DOUBLING: usize = 1 << BUCKET_BITS;
const BUCKET_BITS: usize = 3;
/// The last bucket holds everything above 14 s.
const BUCKETS: usize = 24 * BUCKETS_PER_DOUBLING;
/// At this many baseline samples all counts are halved, so that old samples decay.
const CALM_MAX: u64 = 4_000;
/// The fewest baseline samples that give a meaningful p99.
const CALM_MIN: u64 = 500;
/// A write is slow if at most one baseline write in this many took as long.
const SLOW_ONE_IN: u64 = 100;
/// The percentage of writes that may be slow during a migration. Most are only slightly slow. A lower value prolongs a move, and barely
/// improves the p99 of the `reshard` benchmark.
const SLOW_HUNDREDTHS: u64 = 12;
/// The initial weight of a sample, which decays by an eighth with each tick.
const WEIGHT: u64 = 64;
/// The least total weight of recent samples that is meaningful.
const LATE_MIN: u64 = 16 * WEIGHT;

/// An engine's write latency statistics. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Waits(Arc<Statistics>);

#[derive(Debug)]
struct Statistics {
    /// The baseline histogram, collected while no slots move.
    calm: [Counter; BUCKETS],
    calm_count: Counter,
    /// During a migration, the first bucket of slow writes; `BUCKETS` if there is no baseline. Zero while no slots move.
    slow_from: Counter,
    /// The total weight of recent writes, and of the slow ones among them.
    all: Counter,
    slow: Counter,
}

impl Default for Statistics {
    fn default() -> Self {
        let [calm_count, slow_from, all, slow] = Default::default();
        Self { calm: std::array::from_fn(|_| Counter::default()), calm_count, slow_from, all, slow }
    }
}

impl Waits {
    /// Records a write's latency.
    pub fn note(&self, wait: Duration) {
        let (Statistics { calm, calm_count, slow_from, all, slow }, bucket) = (&*self.0, bucket_of(wait));
        if slow_from.get() > 0 {
            all.add(WEIGHT);
            slow.add(if bucket as u64 >= slow_from.get() { WEIGHT } else { 0 });
            return;
        }
        calm[bucket].add(1);
        if calm_count.add(1) >= CALM_MAX {
            calm.iter().for_each(|count| count.set(count.get() / 2));
            calm_count.set(calm.iter().map(Counter::get).sum());
        }
    }

    /// Called at each tick, with whether slots are moving. Returns whether too many recent writes were slow during the migration.
    pub fn tick(&self, moves: bool) -> bool {
        let Statistics { slow_from, all, slow, .. } = &*self.0;
        if moves != (slow_from.get() > 0) {
            all.set(0);
            slow.set(0);
            slow_from.set(if moves { self.0.first_slow_bucket() as u64 } else { 0 });
        }
        let are_slow = all.get() >= LATE_MIN && slow.get() > all.get() / 100 * SLOW_HUNDREDTHS;
        [all, slow].iter().for_each(|weight| weight.set(weight.get() - weight.get() / 8));
        are_slow
    }
}

impl Statistics {
    /// The bucket after that of the baseline's p99.
    fn first_slow_bucket(&self) -> usize {
        if self.calm_count.get() < CALM_MIN {
            return BUCKETS;
        }
        let mut left = self.calm_count.get() / SLOW_ONE_IN;
        let has_it = |bucket: &usize| {
            let count = self.calm[*bucket].get();
            let has_it = count > left;
            left = left.saturating_sub(count);
            has_it
        };
        (0..BUCKETS).rev().find(has_it).map_or(BUCKETS, |bucket| bucket + 1)
    }
}

/// The bucket for a latency: its power of two in microseconds, and the eighth within that.
fn bucket_of(wait: Duration) -> usize {
    let us = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX).max(BUCKETS_PER_DOUBLING as u64);
    let doubling = us.ilog2() as usize;
    let eighth = (us >> (doubling - BUCKET_BITS)) as usize % BUCKETS_PER_DOUBLING;
    (doubling * BUCKETS_PER_DOUBLING + eighth).min(BUCKETS - 1)
}

#[cfg(test)]
mod tests {
    use super::*;

    fn ms(ms: u64) -> Duration {
        Duration::from_millis(ms)
    }

    /// Ticks with so many writes each, `slow` of which take 50 ms and the others 1; returns at how many of them too many were slow.
    fn slow_ticks(waits: &Waits, ticks: usize, writes: usize, slow: usize) -> usize {
        waits.tick(true);
        let tick = |_: &usize| {
            (0..writes).for_each(|write| waits.note(ms(if write < slow { 50 } else { 1 })));
            waits.tick(true)
        };
        (0..ticks).filter(tick).count()
    }

    #[test]
    fn buckets_are_ordered_and_at_most_an_eighth_wide() {
        let bucket = |us: u64| bucket_of(Duration::from_micros(us));
        for us in (8..10_000).chain([1 << 20, (1 << 23) - 1]) {
            assert!(bucket(us) <= bucket(us + 1) && bucket(us) < bucket(us + us.div_ceil(8)), "{us} us");
        }
        assert_eq!((bucket_of(Duration::ZERO), bucket_of(Duration::MAX)), (24, BUCKETS - 1));
    }

    #[test]
    fn more_slow_writes_than_before_are_noticed_and_no_more_when_they_are_quick_again() {
        let waits = Waits::default();
        (0..2_000).for_each(|write| waits.note(ms(1 + write % 10)));
        assert!(!waits.tick(false));
        assert_eq!(slow_ticks(&waits, 100, 50, 5), 0, "one in ten is not too many");
        assert!(slow_ticks(&waits, 100, 50, 25) > 90);
        assert!(slow_ticks(&waits, 100, 50, 0) < 12);
    }

    #[test]
    fn what_was_slow_before_is_not_the_fault_of_a_move() {
        let waits = Waits::default();
        (0..2_000).for_each(|write| waits.note(ms(if write % 20 == 0 { 60 } else { 1 })));
        assert_eq!(slow_ticks(&waits, 100, 50, 25), 0);
    }

    #[test]
    fn few_writes_say_nothing() {
        let (unknown, rare) = (Waits::default(), Waits::default());
        (0..400).for_each(|_| unknown.note(ms(1)));
        assert_eq!(slow_ticks(&unknown, 100, 50, 50), 0, "nobody knows what is slow");
        (0..2_000).for_each(|_| rare.note(ms(1)));
        assert_eq!(slow_ticks(&rare, 100, 1, 1), 0, "one in a tick");
    }

    #[test]
    fn old_waits_count_less_and_less() {
        let waits = Waits::default();
        (0..20_000).for_each(|_| waits.note(ms(100)));
        (0..200_000).for_each(|_| waits.note(ms(1)));
        assert!(slow_ticks(&waits, 20, 50, 50) > 10, "50 ms are slow where 100 were not, long ago");
    }
}
