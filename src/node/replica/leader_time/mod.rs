//! What a leader stamps its entries with: log time, the clock of a shard (docs/internals/consistency.md: log time, R8). It never goes back.
//!
//! It counts elapsed time: a leader goes on by its monotonic clock, whatever happens to its wall clock, and who leads next by how long
//! ago it heard the time from the log ([`HeardTime`]). Only where no replica knows how much time has gone by, since all of them started
//! anew, the wall clock tells it. So log time may come to lie apart from the wall clock, when that was wrong and is set right. Then the
//! leader logs how far ([`distance_to_log`]), so that dates can be told from durations, and log time goes a hundredth faster or slower
//! until the two agree again.
//!
//! Below the [level](Level) at which that came, log time is the leader's wall clock, held to elapsed time and one second more.

use std::time::Duration;

use crate::net::Moment;
use crate::topology::{Level, LogTime};

/// The level from which on log time counts elapsed time.
const ELAPSED_FROM: Level = Level(1);
/// Below it: how far the leader's clock may run ahead of elapsed monotonic time.
const AHEAD_MAX: Duration = Duration::from_secs(1);
/// Log time is faster or slower than the monotonic clock by one part of so many at most.
const BEND_PARTS: u32 = 100;
/// What was heard counts for so long at least, and for twice as long at most where more is heard.
const HEARD_SPAN: Duration = Duration::from_secs(10);
/// Clocks that are less apart are taken to agree, unless they were known not to.
const AGREEING_MS: u64 = 1000;
/// What a state says may be so old, as long as somebody leads: a leader does not keep silent for longer.
const STATE_AGE_MAX_MS: u64 = 25_000;
/// How exactly the distance is known while there is one.
const DISTANCE_STEP_MS: u64 = 500;
/// How old the time of a shard's first slot may be when it is applied. A wall clock that is further ahead disagrees with the slot's source.
const TRANSIT_MAX_MS: u64 = 500;

/// Whether log time counts elapsed time at this level.
pub fn counts_elapsed(level: Level) -> bool {
    level >= ELAPSED_FROM
}

/// A leader's clock for as long as it leads.
#[derive(Clone, Copy, Debug)]
pub struct LeaderTime {
    since: Moment,
    anchor: Duration,
    is_elapsed: bool,
    is_provisional: bool,
}

impl LeaderTime {
    /// Starts to lead at `now`, by the clock of the first release.
    pub fn of_wall_clock(now: Moment, wall: LogTime, last: LogTime) -> Self {
        Self { since: now, anchor: Duration::from_millis(wall.max(last).0), is_elapsed: false, is_provisional: false }
    }

    /// Starts to lead at `now`, when log time is `time`.
    pub const fn of_elapsed_time(now: Moment, time: LogTime) -> Self {
        Self { since: now, anchor: Duration::from_millis(time.0), is_elapsed: true, is_provisional: false }
    }

    /// The same for a shard that never had a slot. Its first slot sets log time; see [`settle`](Self::settle).
    pub const fn until_first_slot(now: Moment, time: LogTime) -> Self {
        Self { is_provisional: true, ..Self::of_elapsed_time(now, time) }
    }

    /// Whether the shard's first slot is still to come.
    pub const fn is_provisional(&self) -> bool {
        self.is_provisional
    }

    /// The first slot has set log time to `last`, the time at which its source sent it. The wall clock adds the time in transit and in the
    /// log, by which every key would expire late otherwise.
    pub fn settle(&mut self, now: Moment, wall: LogTime, last: LogTime) {
        let agrees = (last.0..last.0 + TRANSIT_MAX_MS).contains(&wall.0);
        *self = Self::of_elapsed_time(now, self.at(now, wall, if agrees { wall } else { last }));
    }

    /// Whether it counts elapsed time.
    pub const fn is_elapsed(&self) -> bool {
        self.is_elapsed
    }

    /// The time for an entry proposed now.
    pub fn at(&self, now: Moment, wall: LogTime, last: LogTime) -> LogTime {
        let time = if self.is_elapsed {
            self.bent(now, wall)
        } else {
            let limit = self.anchor + now.since(self.since) + AHEAD_MAX;
            Duration::from_millis(wall.0).min(limit)
        };
        log_time(time).max(last)
    }

    /// Goes on from here: the wall clock is followed by so little a second, whenever it jumped.
    pub fn go_on(&mut self, now: Moment, wall: LogTime, last: LogTime) {
        if self.is_elapsed {
            (self.anchor, self.since) = (self.bent(now, wall).max(Duration::from_millis(last.0)), now);
        }
    }

    /// Elapsed time, bent towards the wall clock.
    fn bent(&self, now: Moment, wall: LogTime) -> Duration {
        let elapsed = now.since(self.since);
        let bend = elapsed / BEND_PARTS;
        Duration::from_millis(wall.0).clamp(self.anchor + elapsed - bend, self.anchor + elapsed + bend)
    }
}

/// What a replica knows of log time without leading: what the log said, and how long ago by its own monotonic clock. An entry may come
/// late, which makes it look as if less time had gone by: the best of the last ones counts.
#[derive(Clone, Copy, Debug, Default)]
pub struct HeardTime {
    best: Option<Heard>,
    before: Option<Heard>,
    begun: Moment,
    /// Whether it is all from a state, and no entry came since.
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
    /// Nothing was heard, and this is the state's time, which has all that was committed a moment ago.
    pub fn begin(&mut self, time: LogTime, now: Moment) {
        if self.best.is_none() && time > LogTime(0) {
            (self.best, self.begun, self.is_of_state) = (Some(Heard { at: now, time }), now, true);
        }
    }

    /// The log says what time it is. Not what it said before the replica started: nobody knows how long ago that was.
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

    /// Log time now. Where the log has said nothing since the replica started, the wall clock tells it, which was `distance_ms` ahead of it
    /// when the log last said so, if that fits the state. Otherwise no wall clock has a say: those of two nodes may be seconds apart, and
    /// each change of leaders would set log time forward by that.
    pub fn at(&self, now: Moment, wall: LogTime, distance_ms: i64) -> LogTime {
        let by_wall = LogTime(wall.0.saturating_add_signed(distance_ms.saturating_neg()));
        let fits = |state: &LogTime| by_wall.0 + AGREEING_MS > state.0 && by_wall.0 < state.0 + STATE_AGE_MAX_MS;
        let heard = self.best.into_iter().chain(self.before).map(|heard| heard.at(now)).max();
        heard.filter(|heard| !self.is_of_state || !fits(heard)).unwrap_or(by_wall)
    }
}

/// How far the wall clock is ahead of log time, if the log is to say so: it says `known_ms`.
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
