//! A key's access recency and frequency for LRU and LFU, in 32 bits. They are local to each replica, and not in snapshots or digests.
//!
//! | bit 31 | the rest |
//! | --- | --- |
//! | 0 | log time in steps of 8 ms; all zero: not known |
//! | 1 | 23 bits of log time in seconds, then an 8-bit counter; only LFU policies make this form |
//!
//! Either form yields both an idle time and a frequency, so a policy change needs no scan. The times wrap after 198 and 97 days, so a key
//! idle for longer looks more recent, as in Redis. The counter is Redis's, with its defaults: logarithmic, and decremented once per idle
//! minute.

use std::sync::atomic::{AtomicU32, Ordering::Relaxed};

const COUNTED: u32 = 1 << 31;
const STEP_MS: u64 = 8;
const STEPS: u64 = 1 << 31;
const SECONDS: u64 = 1 << 23;
/// A stamp up to this far in the future is attributed to clock skew rather than wraparound.
const AHEAD_MS_MAX: u64 = 24 * 3600 * 1000;
/// The longest representable idle time.
const IDLE_MS_MAX: u64 = STEPS * STEP_MS - 2 * AHEAD_MS_MAX;
/// The initial counter. It is above decayed counters, so that a new key is not evicted before it can be used.
const FREQUENCY_NEW: u8 = 5;
/// `lfu-log-factor`.
const LOG_FACTOR: u64 = 10;
/// `lfu-decay-time`.
const DECAY_MS: u64 = 60_000;

/// Holds a record's [`Stamp`]. It is atomic because reads update it, even while a frozen copy shares the record.
#[derive(Debug, Default)]
pub struct LastAccess(AtomicU32);

/// A packed last-access time, with an optional LFU counter.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Stamp(pub u32);

impl LastAccess {
    pub fn get(&self) -> Stamp {
        Stamp(self.0.load(Relaxed))
    }

    pub fn set(&self, stamp: Stamp) {
        self.0.store(stamp.0, Relaxed);
    }

    /// Updates the access time but not the frequency, because one command may touch its key many times.
    #[inline]
    pub fn touch(&self, now_ms: u64) {
        let stamp = self.get();
        self.set(if stamp.is_counted() { stamp.renewed(now_ms) } else { Stamp::at(now_ms) });
    }
}

impl Clone for LastAccess {
    fn clone(&self) -> Self {
        Self(AtomicU32::new(self.get().0))
    }
}

impl Stamp {
    pub const fn at(time_ms: u64) -> Self {
        Self((time_ms / STEP_MS % STEPS) as u32)
    }

    pub fn idle_for(idle_ms: u64, now_ms: u64) -> Self {
        Self::at(now_ms.saturating_sub(idle_ms.min(IDLE_MS_MAX)))
    }

    /// The stamp of an access at `time_ms` that left this LFU counter.
    pub const fn counted(time_ms: u64, frequency: u8) -> Self {
        Self(COUNTED | ((time_ms / 1000 % SECONDS) as u32) << 8 | frequency as u32)
    }

    /// This stamp, or `other` if this one is unknown.
    pub const fn or(self, other: Self) -> Self {
        if self.0 == 0 { other } else { self }
    }

    /// Whether two uncounted stamps fall into one interval of a length that is a power of two.
    #[inline]
    pub const fn shares_interval<const MS: u64>(self, other: Self) -> bool {
        (self.0 ^ other.0) < (MS / STEP_MS) as u32
    }

    /// The time since the last access.
    pub fn idle_ms(self, now_ms: u64) -> u64 {
        let since = |then: u32, step_ms: u64, steps: u64| {
            let idle_ms = (now_ms / step_ms).wrapping_sub(u64::from(then)) % steps * step_ms;
            if idle_ms > steps * step_ms - AHEAD_MS_MAX { 0 } else { idle_ms }
        };
        if self.is_counted() { since(self.0 >> 8, 1000, SECONDS) } else { since(self.0, STEP_MS, STEPS) }
    }

    /// The LFU counter, after decay.
    pub fn frequency(self, now_ms: u64) -> u8 {
        let minutes = now_ms / DECAY_MS - now_ms.saturating_sub(self.idle_ms(now_ms)) / DECAY_MS;
        let counter = if self.is_counted() { self.0 as u8 } else { FREQUENCY_NEW };
        u64::from(counter).saturating_sub(minutes) as u8
    }

    /// The stamp after one more access. The higher the counter, the less likely it is to rise.
    pub fn count(self, now_ms: u64, random: u64) -> Self {
        let frequency = self.frequency(now_ms);
        let rises = random.is_multiple_of(u64::from(frequency.saturating_sub(FREQUENCY_NEW)) * LOG_FACTOR + 1);
        Self::counted(now_ms, frequency.saturating_add(u8::from(rises)))
    }

    #[cold]
    fn renewed(self, now_ms: u64) -> Self {
        Self::counted(now_ms, self.frequency(now_ms))
    }

    /// The counter, if this form has one.
    pub const fn counter(self) -> Option<u8> {
        if self.is_counted() { Some(self.0 as u8) } else { None }
    }

    const fn is_counted(self) -> bool {
        self.0 & COUNTED != 0
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    const NOW_MS: u64 = 1_800_000_000_000;

    #[test]
    fn idle_time_survives_wraparound_and_clock_skew() {
        for then_ms in [NOW_MS, STEPS * STEP_MS * 100 - 1000, SECONDS * 1000 * 200 - 1000] {
            for stamp in [Stamp::at(then_ms), Stamp::counted(then_ms, 9)] {
                assert_eq!([stamp.idle_ms(then_ms + 5000), stamp.idle_ms(then_ms - 5000)], [5000, 0]);
            }
        }
        assert_eq!(Stamp::idle_for(u64::MAX, NOW_MS).idle_ms(NOW_MS), IDLE_MS_MAX);
    }

    /// redis.conf has a table: 10 after 100 hits, 18 after 1000, 142 after 100,000, 255 after a million.
    #[test]
    fn the_counter_grows_as_that_of_redis_and_loses_one_a_minute() {
        let mut random = Random::new(1);
        for (hits, expected) in
            [(0, 5..=5), (100, 8..=13), (1000, 15..=24), (100_000, 130..=160), (1_000_000, 255..=255)]
        {
            let stamp = (0..hits).fold(Stamp::at(NOW_MS), |stamp, _| stamp.count(NOW_MS, random.next()));
            let frequency = stamp.frequency(NOW_MS);
            assert!(expected.contains(&frequency), "{frequency} after {hits}");
            assert_eq!(stamp.frequency(NOW_MS + 3 * DECAY_MS), frequency - 3);
            assert_eq!(stamp.frequency(NOW_MS + 300 * DECAY_MS), 0);
        }
    }
}
