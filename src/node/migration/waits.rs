//! Write latency feedback for migration throttling: compares a node's latency during a migration with its baseline without one.
//!
//! A migration's cost to clients depends on the machine: load that goes unnoticed on fast or idle CPUs causes queueing on others. So
//! instead of measuring the machine, a source counts how many writes are slower than the baseline's 99th percentile (p99).

use std::cell::RefCell;
use std::rc::Rc;
use std::time::Duration;

/// Histogram buckets per power of two, which gives a precision of one eighth.
const BUCKETS_PER_DOUBLING: usize = 1 << BUCKET_BITS;
const BUCKET_BITS: usize = 3;
/// The last bucket holds everything above 14 s.
const BUCKETS: usize = 24 * BUCKETS_PER_DOUBLING;
/// At this many baseline samples all counts are halved, so that old samples decay.
const CALM_MAX: u32 = 4_000;
/// The fewest baseline samples that give a meaningful p99.
const CALM_MIN: u32 = 500;
/// A write is slow if at most one baseline write in this many took as long.
const SLOW_ONE_IN: u32 = 100;
/// The percentage of writes that may be slow during a migration. Most are only slightly slow: the measured p99 about doubles. With 20,
/// the p99 was the same and the migration took a third longer. With 45, the p99 was up to 2.9 times the baseline.
const SLOW_HUNDREDTHS: u32 = 35;
/// The initial weight of a sample, which decays by an eighth with each tick.
const WEIGHT: u32 = 64;
/// The least total weight of recent samples that is meaningful.
const LATE_MIN: u32 = 16 * WEIGHT;

/// A node's write latency statistics. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Waits(Rc<RefCell<Level>>);

#[derive(Debug)]
struct Level {
    /// The baseline histogram, collected while no slots move.
    calm: [u32; BUCKETS],
    calm_count: u32,
    moves: bool,
    /// During a migration, the latency above which a write is slow, if there is a baseline.
    slow_from: Option<Duration>,
    /// The total weight of recent writes, and of the slow ones among them.
    all: u32,
    slow: u32,
}

impl Default for Level {
    fn default() -> Self {
        Self { calm: [0; BUCKETS], calm_count: 0, moves: false, slow_from: None, all: 0, slow: 0 }
    }
}

impl Waits {
    /// Records a write's latency.
    pub fn note(&self, wait: Duration) {
        let mut level = self.0.borrow_mut();
        if level.moves {
            level.all = level.all.saturating_add(WEIGHT);
            if level.slow_from.is_some_and(|slow| wait > slow) {
                level.slow = level.slow.saturating_add(WEIGHT);
            }
            return;
        }
        level.calm[bucket_of(wait)] += 1;
        level.calm_count += 1;
        if level.calm_count >= CALM_MAX {
            level.calm.iter_mut().for_each(|count| *count /= 2);
            level.calm_count = level.calm.iter().sum();
        }
    }

    /// Called at each tick, with whether slots are moving. Returns whether too many recent writes were slow during the migration.
    pub fn tick(&self, moves: bool) -> bool {
        let mut level = self.0.borrow_mut();
        if moves != level.moves {
            (level.moves, level.all, level.slow) = (moves, 0, 0);
            level.slow_from = level.slow_when_calm();
        }
        let are_slow = level.all >= LATE_MIN && level.slow > level.all / 100 * SLOW_HUNDREDTHS;
        level.all -= level.all / 8;
        level.slow -= level.slow / 8;
        are_slow
    }
}

impl Level {
    fn slow_when_calm(&self) -> Option<Duration> {
        if self.calm_count < CALM_MIN {
            return None;
        }
        let mut left = self.calm_count / SLOW_ONE_IN;
        let has_it = |bucket: &usize| {
            let count = self.calm[*bucket];
            let has_it = count > left;
            left = left.saturating_sub(count);
            has_it
        };
        (0..BUCKETS).rev().find(has_it).map(longest_in)
    }
}

/// The bucket for a latency: its power of two in microseconds, and the eighth within that.
fn bucket_of(wait: Duration) -> usize {
    let us = u64::try_from(wait.as_micros()).unwrap_or(u64::MAX).max(BUCKETS_PER_DOUBLING as u64);
    let doubling = us.ilog2() as usize;
    let eighth = (us >> (doubling - BUCKET_BITS)) as usize % BUCKETS_PER_DOUBLING;
    (doubling * BUCKETS_PER_DOUBLING + eighth).min(BUCKETS - 1)
}

/// A bucket's exclusive upper bound.
fn longest_in(bucket: usize) -> Duration {
    let (doubling, eighth) = (bucket / BUCKETS_PER_DOUBLING, bucket % BUCKETS_PER_DOUBLING);
    Duration::from_micros(((BUCKETS_PER_DOUBLING + eighth + 1) as u64) << doubling >> BUCKET_BITS)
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
    fn a_bucket_has_what_is_shorter_than_its_end_and_no_more_than_an_eighth_shorter() {
        for us in (8..10_000).chain([1 << 20, (1 << 23) - 1]) {
            let (wait, end) = (Duration::from_micros(us), longest_in(bucket_of(Duration::from_micros(us))));
            assert!(wait < end && end.mul_f64(0.888) <= wait + Duration::from_micros(1), "{us} us: {end:?}");
        }
        assert_eq!((bucket_of(Duration::ZERO), bucket_of(Duration::MAX)), (24, BUCKETS - 1));
    }

    #[test]
    fn more_slow_writes_than_before_are_noticed_and_no_more_when_they_are_quick_again() {
        let waits = Waits::default();
        (0..2_000).for_each(|write| waits.note(ms(1 + write % 10)));
        assert!(!waits.tick(false));
        assert_eq!(slow_ticks(&waits, 100, 50, 15), 0, "three in ten are not too many");
        assert!(slow_ticks(&waits, 100, 50, 25) > 90);
        assert!(slow_ticks(&waits, 100, 50, 0) < 10);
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
