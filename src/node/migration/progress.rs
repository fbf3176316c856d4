//! Migration progress and stall reports for operators, per pair of shards, counted from the start of the current rebalancing.

use std::time::Duration;

use crate::keyspace::DataSize;
use crate::net::Moment;
use crate::protocol::internal::control::StallReport;

/// The interval between two throughput samples.
const SAMPLE: Duration = Duration::from_millis(500);

/// What has moved in one direction between two shards.
#[derive(Debug, Default)]
pub struct TransferStats {
    /// When the current rebalancing began, if there is one.
    began: Option<Moment>,
    pub slots: u32,
    /// Keys of slots that have moved.
    pub keys: u64,
    /// Bytes sent or received.
    pub bytes: u64,
    speed: Speed,
}

/// Bytes and keys per second, smoothed.
#[derive(Clone, Copy, Debug, Default)]
struct Speed {
    at: Option<Moment>,
    bytes: u64,
    keys: u64,
    bytes_per_second: u64,
    keys_per_second: u64,
}

impl TransferStats {
    /// Starts a rebalancing, unless one is running, and resets the counts of the previous one.
    pub fn begin(&mut self, now: Moment) {
        if self.began.is_none() {
            *self = Self { began: Some(now), ..Self::default() };
            self.speed.at = Some(now);
        }
    }

    /// Ends the rebalancing, and returns its duration.
    pub fn end(&mut self, now: Moment) -> Option<Duration> {
        self.speed = Speed::default();
        self.began.take().map(|began| now.since(began))
    }

    pub const fn is_running(&self) -> bool {
        self.began.is_some()
    }

    /// Counts slots that have moved, and their keys.
    pub fn moved(&mut self, slots: usize, size: DataSize) {
        self.slots += slots as u32;
        self.keys += size.keys;
    }

    /// Samples the throughput, if a sample is due.
    pub fn sample(&mut self, now: Moment) {
        let Some(at) = self.speed.at else {
            self.speed.at = Some(now);
            return;
        };
        let passed = now.since(at);
        if passed < SAMPLE {
            return;
        }
        let rate = |count: u64| (u128::from(count) * 1_000_000 / passed.as_micros()) as u64;
        let smooth = |before: u64, rate: u64| if before == 0 { rate } else { (before + rate) / 2 };
        let speed = self.speed;
        self.speed = Speed {
            at: Some(now),
            bytes: self.bytes,
            keys: self.keys,
            bytes_per_second: smooth(speed.bytes_per_second, rate(self.bytes.saturating_sub(speed.bytes))),
            keys_per_second: smooth(speed.keys_per_second, rate(self.keys.saturating_sub(speed.keys))),
        };
    }

    pub const fn bytes_per_second(&self) -> u64 {
        self.speed.bytes_per_second
    }

    pub const fn keys_per_second(&self) -> u64 {
        self.speed.keys_per_second
    }

    /// Estimates the time for the remaining slots from the average speed so far.
    pub fn eta(&self, slots_left: u32, now: Moment) -> Option<Duration> {
        let took = now.since(self.began?);
        (self.slots > 0).then(|| took * slots_left / self.slots)
    }
}

/// Why a migration is stalled, and since when.
#[derive(Clone, Debug, Default)]
pub struct Stall {
    reason: Option<(&'static str, Moment)>,
    told: Option<Moment>,
}

/// How long a stall must last before it is reported.
const STALL_REPORT_DELAY: Duration = Duration::from_secs(2);
/// The interval between two warnings about the same stall.
const TELL_AGAIN: Duration = Duration::from_secs(30);

impl Stall {
    /// Records the reason and start of a stall, or `None` if there is progress. Returns whether a warning is due.
    pub fn note(&mut self, reason: Option<(&'static str, Moment)>, now: Moment) -> bool {
        self.reason = reason.filter(|(_, since)| now.since(*since) >= STALL_REPORT_DELAY);
        match (self.reason, self.told) {
            (None, _) => {
                self.told = None;
                false
            }
            (Some(_), Some(told)) if now.since(told) < TELL_AGAIN => false,
            (Some(_), _) => {
                self.told = Some(now);
                true
            }
        }
    }

    /// The current stall, if there is one.
    pub fn report(&self, now: Moment) -> Option<StallReport> {
        self.reason.map(|(reason, since)| StallReport {
            reason: reason.to_owned(),
            for_ms: u64::try_from(now.since(since).as_millis()).unwrap_or(u64::MAX),
        })
    }

    pub fn reason(&self) -> Option<&'static str> {
        self.reason.map(|(reason, _)| reason)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn at(ms: u64) -> Moment {
        Moment::at(Duration::from_millis(ms))
    }

    #[test]
    fn the_rest_is_foreseen_by_what_was_done() {
        let mut stats = TransferStats::default();
        stats.begin(at(1000));
        assert_eq!(stats.eta(30, at(2000)), None);
        for second in 1..=4 {
            stats.moved(10, DataSize { keys: 500, bytes: 0 });
            stats.bytes += 1000;
            stats.sample(at(1000 + second * 1000));
        }
        assert_eq!(stats.eta(20, at(5000)), Some(Duration::from_secs(2)));
        assert_eq!((stats.bytes_per_second(), stats.keys_per_second()), (1000, 500));
        assert_eq!(stats.end(at(6000)), Some(Duration::from_secs(5)));
        stats.begin(at(9000));
        assert_eq!((stats.slots, stats.keys, stats.bytes), (0, 0, 0));
    }

    #[test]
    fn a_stall_is_warned_of_once_in_a_while() {
        let mut stall = Stall::default();
        let since = Some(("no leader", at(0)));
        let warned = (0..60).filter(|second| stall.note(since, at(second * 1000))).count();
        assert_eq!(warned, 2);
        assert_eq!(stall.report(at(61_000)).map(|s| s.for_ms), Some(61_000));
        assert!(!stall.note(None, at(62_000)) && stall.report(at(62_000)).is_none());
    }
}
