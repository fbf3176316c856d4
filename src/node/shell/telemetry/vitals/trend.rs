//! Forecasts when free space will run out at the current rate. No I/O.
//!
//! Snapshots and expiry make free space fluctuate. So the forecast takes the maximum of each third of the history, and reports a trend only
//! if that fell twice. A single step is not a trend.

use std::collections::VecDeque;
use std::time::Duration;

use crate::net::Moment;

const SAMPLE_PERIOD: Duration = Duration::from_secs(10);
/// Three minutes, and an hour.
const SAMPLES_MIN: usize = 18;
const SAMPLES_MAX: usize = 360;
/// The forecast looks ahead this many times the length of the history: a day after an hour.
const REACH: u32 = 24;

/// The free space of one resource over the last hour.
#[derive(Debug, Default)]
pub struct Trend {
    oldest_first: VecDeque<(Moment, u64)>,
    used_up_in: Option<Duration>,
}

impl Trend {
    /// Records the free bytes. `None` means that there is no limit.
    pub fn follow(&mut self, room_bytes: Option<u64>, now: Moment) {
        let Some(room_bytes) = room_bytes else { return *self = Self::default() };
        if self.oldest_first.back().is_some_and(|(at, _)| now.since(*at) < SAMPLE_PERIOD) {
            return;
        }
        if self.oldest_first.len() == SAMPLES_MAX {
            self.oldest_first.pop_front();
        }
        self.oldest_first.push_back((now, room_bytes));
        self.used_up_in = self.foresee(room_bytes, now);
    }

    /// The time until no space is left, if that is within the forecast's range.
    pub const fn used_up_in(&self) -> Option<Duration> {
        self.used_up_in
    }

    fn foresee(&self, room_bytes: u64, now: Moment) -> Option<Duration> {
        let count = Some(self.oldest_first.len()).filter(|count| *count >= SAMPLES_MIN)?;
        let most = |third: usize| {
            self.oldest_first.range(third * count / 3..(third + 1) * count / 3).map(|(_, room)| *room).max()
        };
        let fall = most(0)?.checked_sub(most(1)?)?.min(most(1)?.checked_sub(most(2)?)?);
        let past = now.since(self.oldest_first.front()?.0);
        let left = Duration::try_from_secs_f64(room_bytes as f64 / fall as f64 * past.as_secs_f64() / 3.0).ok()?;
        (left <= past * REACH).then_some(left)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    /// After so many minutes in which the room was like this, by the second: the hours that are left.
    fn hours_left(minutes: u64, room: impl Fn(u64) -> u64) -> Option<u64> {
        let mut trend = Trend::default();
        for second in 0..minutes * 60 {
            trend.follow(Some(room(second)), Moment::at(Duration::from_secs(second)));
        }
        trend.used_up_in().map(|left| (left.as_secs() + 1800) / 3600)
    }

    #[test]
    fn a_steady_fall_is_foreseen_as_far_as_the_past_allows() {
        let in_12_hours = |second| (12 * 3600 - second) * 1000;
        assert_eq!(hours_left(120, in_12_hours), Some(10));
        assert_eq!(hours_left(120, |second| in_12_hours(second) - second % 100 * 10_000), Some(10));
        assert_eq!(hours_left(10, in_12_hours), None);
        assert_eq!(hours_left(4, |second| 3600 - second), Some(1));
        assert_eq!(hours_left(120, |second| 40 * 3600 - second), None);
    }

    #[test]
    fn rest_one_step_and_room_that_comes_back_are_no_trend() {
        assert_eq!(hours_left(60, |_| 0), None);
        assert_eq!(hours_left(60, |second| if second < 1500 { 1000 } else { 10 }), None);
        assert_eq!(hours_left(60, |second| 1000 - second % 600), None);
        assert_eq!(hours_left(60, |second| if second < 3500 { 3600 - second } else { 50_000 }), None);
    }
}
