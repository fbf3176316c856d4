//! Migration rate limiting: the node's adaptive token bucket, flow control windows, and throttling of writes that outpace a copy.

use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::PIECE_BYTES;
use crate::net::{Moment, lock};

/// The burst size is the rate per second divided by this.
const BURST_SHARE: u64 = 100;
/// The minimum burst size, without which a low rate would never let a piece through.
const BURST_BYTES_MIN: u64 = 32 * 1024;

/// A node whose ticks are later than this has no CPU time to spare. Clients are waiting, so migrations back off.
const LATE_MAX: Duration = Duration::from_millis(8);
/// The full configured rate, in parts.
const PARTS: u64 = 1024;
/// The minimum rate however late the node is, so that a migration always finishes.
const PARTS_MIN: u64 = PARTS / 32;
/// The minimum rate when clients see high latency but ticks are on time, since the cause may be something else.
const PARTS_WAITED_FOR_MIN: u64 = PARTS / 16;
/// The initial rate of a migration. It rises while nobody suffers: a rate that starts too high stalls clients until it has backed off.
const PARTS_AT_FIRST: u64 = PARTS / 16;
/// The additive increase for each tick that is on time.
const PARTS_BACK: u64 = PARTS / 64;

/// The bucket counts as idle after this long without an attempt to send.
const USED_FOR: Duration = Duration::from_secs(1);

/// The token bucket that all migrations of a node share. Its rate drops while the node is overloaded. Clones share the same state.
#[derive(Clone, Debug)]
pub struct Bucket(Arc<Mutex<Level>>);

#[derive(Clone, Copy, Debug)]
struct Level {
    bytes_per_second: u64,
    /// The current fraction of that rate.
    parts: u64,
    /// The available tokens. Negative after a large piece.
    bytes: i64,
    at: Moment,
    /// Whether a target or an engine reported overload since the last tick.
    gives_way: bool,
    /// Whether an engine reported since the last tick that too many of its clients see high latency.
    clients_wait: bool,
    /// Whether the bucket has limited a sender since the last tick.
    limits: bool,
    /// The time of the last send, or attempt to send.
    used: Option<Moment>,
}

impl Bucket {
    /// Creates a full bucket.
    pub fn new(bytes_per_second: u64) -> Self {
        let (bytes, at) = (burst(bytes_per_second), Moment::default());
        let level = Level {
            bytes_per_second,
            parts: PARTS_AT_FIRST,
            bytes,
            at,
            gives_way: false,
            clients_wait: false,
            limits: false,
            used: None,
        };
        Self(Arc::new(Mutex::new(level)))
    }

    /// Whether more may be sent now.
    pub fn has(&self, now: Moment) -> bool {
        let mut level = lock(&self.0);
        let rate = level.rate();
        let earned = bytes_in(rate, now.since(level.at));
        if earned > 0 {
            level.bytes = level.bytes.saturating_add(earned).min(burst(rate));
            level.at = now;
        }
        if level.bytes <= 0 {
            (level.limits, level.used) = (true, Some(now));
        }
        level.bytes > 0
    }

    /// The current rate in bytes per second.
    pub fn rate(&self) -> u64 {
        lock(&self.0).rate()
    }

    /// Whether there was a recent send, or attempt to send.
    pub fn is_used(&self, now: Moment) -> bool {
        lock(&self.0).is_used(now)
    }

    /// Lowers the rate at the next tick, because a target is overloaded.
    pub fn give_way(&self) {
        lock(&self.0).gives_way = true;
    }

    /// Records how `late` an engine's tick is, and whether too many of its clients see high latency.
    pub fn report(&self, late: Duration, clients_wait: bool) {
        let mut level = lock(&self.0);
        level.gives_way |= late > LATE_MAX;
        level.clients_wait |= clients_wait;
    }

    /// Adapts the rate to the reports since the last tick. The rate rises only while it limits a sender. Otherwise the next sender would
    /// start with a burst at full speed.
    pub fn tick(&self, now: Moment) {
        let mut level = lock(&self.0);
        let limits = std::mem::take(&mut level.limits);
        let (gives_way, clients_wait) = (std::mem::take(&mut level.gives_way), std::mem::take(&mut level.clients_wait));
        level.parts = if !level.is_used(now) {
            PARTS_AT_FIRST
        } else if gives_way {
            (level.parts - level.parts / 4).max(PARTS_MIN)
        } else if clients_wait {
            (level.parts - level.parts / 8).max(PARTS_WAITED_FOR_MIN.min(level.parts))
        } else if limits {
            (level.parts + PARTS_BACK).min(PARTS)
        } else {
            level.parts
        };
    }

    /// Charges the bytes that were sent.
    pub fn take(&self, bytes: usize, now: Moment) {
        let mut level = lock(&self.0);
        level.used = Some(now);
        level.bytes = level.bytes.saturating_sub(i64::try_from(bytes).unwrap_or(i64::MAX));
    }
}

impl Level {
    fn is_used(&self, now: Moment) -> bool {
        self.used.is_some_and(|used| now.since(used) < USED_FOR)
    }

    fn rate(&self) -> u64 {
        let rate = u128::from(self.bytes_per_second) * u128::from(self.parts) / u128::from(PARTS);
        u64::try_from(rate).unwrap_or(u64::MAX)
    }
}

fn burst(bytes_per_second: u64) -> i64 {
    i64::try_from((bytes_per_second / BURST_SHARE).max(BURST_BYTES_MIN)).unwrap_or(i64::MAX)
}

fn bytes_in(bytes_per_second: u64, time: Duration) -> i64 {
    let bytes = u128::from(bytes_per_second) * time.as_micros() / 1_000_000;
    i64::try_from(bytes).unwrap_or(i64::MAX)
}

/// The sampling window. Samples older than twice this are discarded.
const OF_LATE: Duration = Duration::from_secs(60);

/// A windowed minimum of recent latencies.
#[derive(Clone, Copy, Debug, Default)]
pub struct Quickest {
    /// The minimum of the current window, that of the previous one, and the current window's start.
    known: Option<(Duration, Duration, Moment)>,
}

impl Quickest {
    /// Adds a sample, and returns the minimum.
    pub fn note(&mut self, took: Duration, now: Moment) -> Duration {
        let (least, before, since) = self.known.unwrap_or((took, took, now));
        let known = if now.since(since) > OF_LATE { (took, least, now) } else { (least.min(took), before, since) };
        self.known = Some(known);
        known.0.min(known.1)
    }

    /// The minimum, or zero without samples.
    pub fn least(&self) -> Duration {
        self.known.map_or(Duration::ZERO, |(least, before, _)| least.min(before))
    }
}

/// The minimum window of unapplied bytes in a target's log: three pieces, so that one is written while others arrive. A batch of that
/// size is small enough to be written inline by the log task.
const IN_LOG_BYTES_MIN: usize = 2 * PIECE_BYTES + PIECE_BYTES / 4;
/// The minimum window of bytes that one attempt may have in flight to its target.
const ON_WAY_BYTES_MIN: usize = 6 * PIECE_BYTES;
/// Windows grow by the bandwidth-delay product at this bandwidth. Otherwise latency would limit the throughput.
const LONG_WAY_BYTES_PER_SECOND: u128 = 16 << 20;
/// The maximum window, since clients' entries queue behind it.
const LONG_WAY_BYTES_MAX: usize = 1 << 20;

/// The window of proposed but unapplied pieces on a target, given the minimum time to apply one. Anything more would only queue, in
/// batches that client writes also wait for.
pub fn in_log_bytes_max(quickest: Duration) -> usize {
    with_long_way(IN_LOG_BYTES_MIN, quickest)
}

/// The window of unacknowledged bytes per attempt, given the minimum time to acknowledge a piece. Anything more would queue at the target
/// and make it look overloaded.
pub fn on_way_bytes_max(quickest: Duration) -> usize {
    with_long_way(ON_WAY_BYTES_MIN, quickest)
}

fn with_long_way(least: usize, quickest: Duration) -> usize {
    let more = LONG_WAY_BYTES_PER_SECOND * quickest.as_micros() / 1_000_000;
    usize::try_from(more).map_or(LONG_WAY_BYTES_MAX, |more| (least + more).min(LONG_WAY_BYTES_MAX))
}

/// After this many rounds, a copy that is not converging throttles the writes to its slots.
const ROUNDS_FREE: u32 = 2;
/// A round converges if it leaves at most this many quarters of the previous round's bytes.
const SHRINKS_TO_QUARTERS: u64 = 3;
/// Each round that does not converge halves the write rate. After this many, writes are blocked until the copy ends.
const HALVINGS_MAX: u32 = 8;

/// Tracks whether a copy's rounds converge, and throttles writes if they do not.
#[derive(Debug, Default)]
pub struct Rounds {
    count: u32,
    before: u64,
    began: Option<Moment>,
    /// The number of rounds that did not converge.
    stubborn: u32,
    /// The cost of one write, for which the whole key is resent.
    write_bytes: u64,
    bytes_per_second: u64,
    bytes: i64,
    at: Moment,
}

impl Rounds {
    /// Records the end of a round, and how much changed during it.
    pub fn ended(&mut self, changed_bytes: u64, changed_keys: u64, now: Moment) {
        let took = self.began.map_or(Duration::from_secs(1), |began| now.since(began)).max(Duration::from_millis(1));
        if self.count >= ROUNDS_FREE && changed_bytes * 4 > self.before * SHRINKS_TO_QUARTERS {
            self.stubborn += 1;
            let speed = u128::from(self.before.max(1)) * 1_000_000 / took.as_micros();
            let speed = u64::try_from(speed).unwrap_or(u64::MAX);
            self.bytes_per_second = if self.stubborn > HALVINGS_MAX { 0 } else { speed >> self.stubborn };
            self.write_bytes = changed_bytes / changed_keys.max(1);
        }
        (self.count, self.before, self.began) = (self.count + 1, changed_bytes, Some(now));
    }

    /// Whether writes are being throttled.
    pub const fn slows(&self) -> bool {
        self.stubborn > 0
    }

    /// Whether a write of this size may be accepted now.
    pub fn admit(&mut self, bytes: usize, now: Moment) -> bool {
        if !self.slows() {
            return true;
        }
        let earned = bytes_in(self.bytes_per_second, now.since(self.at));
        if earned > 0 {
            self.bytes =
                self.bytes.saturating_add(earned).min(bytes_in(self.bytes_per_second, Duration::from_millis(50)));
            self.at = now;
        }
        if self.bytes <= 0 {
            return false;
        }
        let cost = self.write_bytes.max(bytes as u64);
        self.bytes = self.bytes.saturating_sub(i64::try_from(cost).unwrap_or(i64::MAX));
        true
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    /// Sends pieces of 32 KiB for a second as fast as it may, with ticks; returns how many.
    fn a_second(bucket: &Bucket, from_ms: u64, late: Duration, clients_wait: bool) -> usize {
        let at_each_ms = |ms: u64| {
            if ms.is_multiple_of(25) {
                bucket.report(late, clients_wait);
                bucket.tick(at(ms));
            }
            let sends = |_: &usize| {
                let has = bucket.has(at(ms));
                if has {
                    bucket.take(32 * 1024, at(ms));
                }
                has
            };
            (0..8).take_while(sends).count()
        };
        (from_ms..from_ms + 1000).map(at_each_ms).sum()
    }

    const IN_TIME: Duration = Duration::from_millis(1);

    #[test]
    fn a_bucket_gives_its_rate_and_a_burst_after_a_pause() {
        let bucket = Bucket::new(10 << 20);
        assert!((100..140).contains(&a_second(&bucket, 0, IN_TIME, false)), "it begins slowly");
        a_second(&bucket, 1000, IN_TIME, false);
        let second = a_second(&bucket, 2000, IN_TIME, false);
        assert!((320 - 2..=320 + 2).contains(&second), "a second's bytes: {second}");
        let after_a_pause = a_second(&bucket, 3500, IN_TIME, false);
        assert!((320 + 2..=320 + 8).contains(&after_a_pause), "and the burst: {after_a_pause}");
        bucket.take(100 << 20, at(4500));
        assert!(!bucket.has(at(13_500)) && bucket.has(at(15_500)), "what was too much is paid for");
        bucket.tick(at(14_400));
        assert_eq!(bucket.rate(), 10 << 20, "somebody wanted to send less than a second ago");
        bucket.tick(at(16_600));
        assert_eq!(bucket.rate(), (10 << 20) / 16, "the next move begins like the first");
    }

    #[test]
    fn the_slowest_rate_lets_something_through_in_the_end() {
        let bucket = Bucket::new(100);
        bucket.take(256 * 1024 + 50, at(0));
        assert!(!bucket.has(at(0)) && bucket.has(at(2_000_000_000)));
    }

    #[test]
    fn a_node_that_is_late_sends_less_but_never_nothing_and_recovers() {
        let bucket = Bucket::new(32 << 20);
        let (free, late) = (1024, Duration::from_millis(20));
        a_second(&bucket, 0, late, false);
        let busy = a_second(&bucket, 1000, late, false);
        assert!(busy > 10 && busy * 20 < free, "{busy} of {free}");
        a_second(&bucket, 2000, IN_TIME, false);
        a_second(&bucket, 3000, IN_TIME, false);
        assert!(a_second(&bucket, 4000, IN_TIME, false) * 10 > free * 9);
        for _ in 0..100 {
            bucket.give_way();
            bucket.tick(at(5000));
        }
        assert_eq!(bucket.rate(), 1 << 20, "others that are late");
    }

    #[test]
    fn clients_that_wait_slow_a_move_down_to_a_sixteenth() {
        let bucket = Bucket::new(32 << 20);
        a_second(&bucket, 0, IN_TIME, false);
        let free = a_second(&bucket, 1000, IN_TIME, false);
        a_second(&bucket, 2000, IN_TIME, true);
        let slowed = a_second(&bucket, 3000, IN_TIME, true);
        assert!((free / 20..free / 12).contains(&slowed), "{slowed} of {free}");
        for _ in 0..100 {
            bucket.report(Duration::from_millis(20), true);
            bucket.tick(at(4000));
        }
        let rate = bucket.rate();
        bucket.report(IN_TIME, true);
        bucket.tick(at(4000));
        assert_eq!(
            (rate, bucket.rate()),
            (1 << 20, 1 << 20),
            "a node that is late has gone lower, and does not gain by them"
        );
    }

    #[test]
    fn a_rate_that_holds_nobody_up_does_not_grow() {
        let bucket = Bucket::new(32 << 20);
        a_second(&bucket, 0, IN_TIME, false);
        bucket.report(IN_TIME, true);
        bucket.tick(at(1000));
        let rate = bucket.rate();
        for now in (1500..4000).step_by(25).map(at) {
            assert!(bucket.has(now));
            bucket.take(1024, now);
            bucket.tick(now);
        }
        assert_eq!(bucket.rate(), rate);
        assert!(rate > 9 << 20 && bucket.is_used(at(4900)) && !bucket.is_used(at(5000)));
    }

    #[test]
    fn a_log_holds_few_pieces_and_a_way_some_and_more_only_where_each_takes_long() {
        let ms = Duration::from_millis;
        let three_pieces = 2 * PIECE_BYTES + 1..3 * PIECE_BYTES;
        assert!(three_pieces.contains(&in_log_bytes_max(Duration::ZERO)));
        assert!(in_log_bytes_max(ms(1)) < 4 * PIECE_BYTES, "a quick disk");
        assert!((6 * PIECE_BYTES..8 * PIECE_BYTES).contains(&on_way_bytes_max(ms(1))));
        for long in [in_log_bytes_max(ms(50)), on_way_bytes_max(ms(50))] {
            assert!((512 << 10..1 << 20).contains(&long), "far away: {long}");
        }
        assert_eq!((in_log_bytes_max(Duration::MAX), on_way_bytes_max(Duration::MAX)), (1 << 20, 1 << 20));
    }

    #[test]
    fn writers_that_outrun_a_copy_get_less_with_every_round_that_leaves_as_much() {
        let mut rounds = Rounds::default();
        for round in 0..3 {
            assert!(rounds.admit(100, at(round * 100)), "round {round}");
            rounds.ended(1 << 20, 1 << 13, at(round * 100));
        }
        assert!(rounds.slows());
        let mut taken = Vec::new();
        for round in 3..14 {
            taken.push((0..100).map(|ms| at(round * 100 + ms)).filter(|now| rounds.admit(100, *now)).count());
            rounds.ended(1 << 20, 1 << 13, at((round + 1) * 100));
        }
        assert!(taken.windows(2).all(|pair| pair[1] <= pair[0]), "{taken:?}");
        assert!(taken[0] > 50 && *taken.last().unwrap() == 0, "{taken:?}");
    }

    #[test]
    fn a_copy_that_shrinks_slows_nobody() {
        let mut rounds = Rounds::default();
        for round in 0..20 {
            rounds.ended((1 << 30) >> round, 100, at(round * 100));
        }
        assert!(!rounds.slows());
    }
}
