//! Log time: the shard's clock, with which a leader stamps its entries (docs/internals/consistency.md: log time, R8). It never goes back.
//!
//! Log time counts elapsed time. A leader advances it by its monotonic clock, whatever its wall clock does. The next leader continues from
//! the last timestamp that it saw in the log, plus the time since ([`HeardTime`]), or from its voters' estimates ([`VotedTime`]). The wall
//! clock is used only when none of them knows how much time has passed, because all have restarted. So log time can be offset from the wall
//! clock, after a wrong wall clock is corrected. The leader then logs the offset ([`distance_to_log`]), so that dates can be told from
//! durations, and slews log time by 1% until the two agree again.
//!
//! A state of the first feature [level](Level) may have a stale log time, so no estimate rests on it.
//!
//! An imported slot can make log time jump. Every replica shifts its clock by as much, so one that applies the import
//! late loses no time. Expiries are stored in log time. Correcting one that was set under a wrong clock would need a
//! flag on every key and field, and a second expiry index.

mod votes;

use std::time::Duration;

use crate::net::Moment;
use crate::topology::history::ELAPSED_TIME_FROM;
use crate::topology::{Level, LogTime};
pub use votes::VotedTime;

/// The maximum slew rate: log time deviates from the monotonic clock by at most one part in this many.
const BEND_PARTS: u32 = 100;
/// An observed timestamp is kept for at least this long, and for at most twice as long while newer ones arrive.
const HEARD_SPAN: Duration = Duration::from_secs(10);
/// Clocks with a smaller offset count as agreeing, unless an offset is already logged.
const AGREEING_MS: u64 = 1000;
/// The maximum age of a state's log time while the shard has a leader, which never goes longer without logging an entry.
const STATE_AGE_MAX_MS: u64 = 25_000;
/// The precision of the logged offset, while there is one.
const DISTANCE_STEP_MS: u64 = 500;
/// The maximum age of the timestamp of a shard's first slot when it is applied. A wall clock further ahead disagrees with the source.
const TRANSIT_MAX_MS: u64 = 500;

/// Whether log time counts elapsed time at this feature level.
pub fn counts_elapsed(level: Level) -> bool {
    level >= ELAPSED_TIME_FROM
}

/// A leader's source of log time, for the duration of its leadership.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTime {
    since: Moment,
    anchor: Duration,
    is_provisional: bool,
}

impl LeaderTime {
    /// Starts a clock that counts elapsed time, from log time `time` at `now`.
    pub const fn of_elapsed_time(now: Moment, time: LogTime) -> Self {
        Self { since: now, anchor: Duration::from_millis(time.0), is_provisional: false }
    }

    /// Starts a provisional clock for a shard that never had a slot. Its first slot sets log time; see [`settle`](Self::settle).
    pub const fn until_first_slot(now: Moment, time: LogTime) -> Self {
        Self { is_provisional: true, ..Self::of_elapsed_time(now, time) }
    }

    /// Whether the shard's first slot is still to come.
    pub const fn is_provisional(&self) -> bool {
        self.is_provisional
    }

    /// Called when the first slot has set log time to `last`, the time at which its source sent it. The wall clock supplies the time spent
    /// in transit and in the log. Without that, every key would expire late.
    pub fn settle(&mut self, now: Moment, wall: LogTime, last: LogTime) {
        let agrees = (last.0..last.0 + TRANSIT_MAX_MS).contains(&wall.0);
        *self = Self::of_elapsed_time(now, self.at(now, wall, if agrees { wall } else { last }));
    }

    /// Follows a jump of log time.
    pub fn shift(&mut self, by_ms: u64) {
        self.anchor += Duration::from_millis(by_ms);
    }

    /// The time for an entry proposed now.
    pub fn at(&self, now: Moment, wall: LogTime, last: LogTime) -> LogTime {
        log_time(self.bent(now, wall)).max(last)
    }

    /// Re-anchors the clock at `now`, so that the slew limit applies per second, no matter when the wall clock jumped.
    pub fn go_on(&mut self, now: Moment, wall: LogTime, last: LogTime) {
        self.anchor = self.bent(now, wall).max(Duration::from_millis(last.0));
        self.since = now;
    }

    /// Elapsed time, slewed towards the wall clock.
    fn bent(&self, now: Moment, wall: LogTime) -> Duration {
        let elapsed = now.since(self.since);
        let bend = elapsed / BEND_PARTS;
        Duration::from_millis(wall.0).clamp(self.anchor + elapsed - bend, self.anchor + elapsed + bend)
    }
}

/// A follower's estimate of log time: a timestamp from the log, plus the monotonic time since it arrived. A delayed entry makes the
/// estimate too low, so the highest recent estimate is used.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeardTime {
    best: Option<Heard>,
    before: Option<Heard>,
    begun: Moment,
    /// Whether the estimate comes from the state's log time alone, with no entry seen since.
    is_of_state: bool,
}

#[derive(Clone, Copy, Debug)]
struct Heard {
    at: Moment,
    time: LogTime,
}

impl Heard {
    fn at(&self, now: Moment) -> LogTime {
        log_time(Duration::from_millis(self.time.0) + now.since(self.at))
    }
}

impl HeardTime {
    /// Seeds an empty estimate with the log time of a state that was up to date a moment ago.
    pub fn begin(&mut self, time: LogTime, now: Moment) {
        if self.best.is_none() {
            (self.best, self.begun, self.is_of_state) = (Some(Heard { at: now, time }), now, true);
        }
    }

    /// Records a timestamp from the log. Do not pass entries from before the replica started, whose age is unknown.
    pub fn hear(&mut self, time: LogTime, now: Moment) {
        let heard = Heard { at: now, time };
        self.is_of_state = false;
        match self.best {
            Some(best) if now.since(self.begun) < HEARD_SPAN => {
                if time > best.at(now) {
                    self.best = Some(heard);
                }
            }
            _ => (self.before, self.best, self.begun) = (self.best, Some(heard), now),
        }
    }

    /// Follows a jump of log time.
    pub fn shift(&mut self, by_ms: u64) {
        self.best.iter_mut().chain(&mut self.before).for_each(|heard| heard.time.0 += by_ms);
    }

    /// The current log time, if an entry has arrived since the replica started.
    pub fn known(&self, now: Moment) -> Option<LogTime> {
        self.highest(now).filter(|_| !self.is_of_state)
    }

    fn highest(&self, now: Moment) -> Option<LogTime> {
        self.best.into_iter().chain(self.before).map(|heard| heard.at(now)).max()
    }

    /// The current log time. If no entry has arrived since the replica started, this is the wall clock minus the last logged offset
    /// `distance_ms`, provided that the result is plausible for the state. Otherwise the wall clock is ignored: those of two nodes may be
    /// seconds apart, and every leader change would advance log time by that much.
    pub fn at(&self, now: Moment, wall: LogTime, distance_ms: i64) -> LogTime {
        let by_wall = LogTime(wall.0.saturating_add_signed(distance_ms.saturating_neg()));
        let fits = |state: &LogTime| by_wall.0 + AGREEING_MS > state.0 && by_wall.0 < state.0 + STATE_AGE_MAX_MS;
        self.highest(now).filter(|heard| !self.is_of_state || !fits(heard)).unwrap_or(by_wall)
    }
}

/// The wall clock's offset from log time, if it differs enough from the logged offset `known_ms` to need a new entry.
pub fn distance_to_log(known_ms: i64, wall: LogTime, time: LogTime) -> Option<i64> {
    let distance_ms = wall.0.cast_signed().saturating_sub(time.0.cast_signed());
    let agreeing_ms = if known_ms == 0 { AGREEING_MS } else { DISTANCE_STEP_MS / 2 };
    let wanted_ms = if distance_ms.unsigned_abs() < agreeing_ms { 0 } else { distance_ms };
    let is_other = wanted_ms.abs_diff(known_ms) >= DISTANCE_STEP_MS || wanted_ms == 0 && known_ms != 0;
    is_other.then_some(wanted_ms)
}

fn log_time(time: Duration) -> LogTime {
    LogTime(u64::try_from(time.as_millis()).unwrap_or(u64::MAX))
}

#[cfg(test)]
mod tests;
