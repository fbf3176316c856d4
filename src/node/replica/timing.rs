//! A replica's view of log time, and the tick and clock entries with which a leader advances it.

use super::leader_time::{LeaderTime, counts_elapsed, distance_to_log};
use super::{Replica, Turn};
use crate::keyspace::{Entry, Keyspace, NEWS_AHEAD_MS, QueueStep};
use crate::net::Moment;
use crate::node::machine::Machine;
use crate::protocol::wire::Wire;
use crate::topology::LogTime;

/// A leader logs a tick when its clock is this far ahead of log time, so that it can report the time to proxies.
const SILENCE_MAX_MS: u64 = 20_000;
/// The limit for a shard with queues. The next leader treats the whole idle period as an outage, and extends task leases by as much.
const SILENCE_WITH_QUEUES_MAX_MS: u64 = 2_000;

impl Replica {
    /// Creates a new leader's clock.
    pub(super) fn begin_time(&self, turn: &Turn<'_>) -> LeaderTime {
        let last = self.machine.log_time();
        match counts_elapsed(self.entry_level()) {
            true if self.has_time() => LeaderTime::of_elapsed_time(turn.now, self.heard_time(turn.now, turn.wall)),
            true => LeaderTime::until_first_slot(turn.now, last),
            false => LeaderTime::of_wall_clock(turn.now, turn.wall, last),
        }
    }

    /// Whether the shard has ever had a slot. Its first slot sets its log time, by which writes that follow a moved slot are dated.
    fn has_time(&self) -> bool {
        self.machine.keyspace().is_some_and(|keyspace| keyspace.past().next().is_some())
    }

    /// On a new leader: logs the time, so that followers learn it. The catalog has no log time.
    pub(super) fn log_first_clock(&mut self, turn: &Turn<'_>) {
        match self.leading {
            Some(leading) if leading.is_elapsed() && self.machine.keyspace().is_some_and(Keyspace::has_queues) => {
                self.propose_own(&Entry::Queue { time: self.clock(turn), step: &QueueStep::Lead {}.encoded() });
            }
            Some(leading) if leading.is_elapsed() && self.machine.keyspace().is_some() => {
                self.propose_tick(self.clock(turn));
                // The first slot may arrive at once and advance log time. An offset that was never logged would then be wrong by as much.
                if !self.has_time() {
                    self.log_distance(self.clock(turn), turn);
                }
            }
            _ => self.log_clock(turn),
        }
    }

    /// This replica's estimate of the current log time.
    fn heard_time(&self, now: Moment, wall: LogTime) -> LogTime {
        let distance_ms = self.machine.keyspace().map_or(0, Keyspace::wall_distance_ms);
        self.heard.at(now, wall, distance_ms).max(self.machine.log_time())
    }

    /// Updates the estimate of log time after entries were applied.
    pub(super) fn hear_time(&mut self, turn: &Turn<'_>) {
        if counts_elapsed(self.machine.level()) && !self.starts() {
            self.heard.hear(self.machine.log_time(), turn.now);
        }
        if let Some(leading) = self.leading.as_mut().filter(|leading| leading.is_provisional())
            && let Some(keyspace) = self.machine.keyspace().filter(|keyspace| keyspace.ownership() > 0)
        {
            leading.settle(turn.now, turn.wall, keyspace.log_time());
        }
    }

    /// The current time. On a leader it is the next entry's timestamp, so that a tick settles every expiry up to it.
    pub(super) fn clock(&self, turn: &Turn<'_>) -> LogTime {
        self.clock_at(turn.now, turn.wall)
    }

    /// Like `clock`, for callers without a `Turn`.
    pub fn clock_at(&self, now: Moment, wall: LogTime) -> LogTime {
        match self.leading {
            Some(leading) => leading.at(now, wall, self.machine.log_time()),
            None if counts_elapsed(self.machine.level()) => self.heard_time(now, wall),
            None => wall,
        }
    }

    pub(super) fn propose_tick(&mut self, time: LogTime) {
        if !std::mem::replace(&mut self.proposals.has_tick, true) {
            self.propose_own(&Entry::Tick { time });
        }
    }

    /// On a leader: logs the wall clock's offset from log time `time`, if it has changed. Later entries use the offset to convert dates.
    pub(super) fn log_distance(&mut self, time: LogTime, turn: &Turn<'_>) {
        let (Some(leading), Some(keyspace)) = (self.leading, self.machine.keyspace()) else { return };
        if !leading.is_elapsed() || self.proposals.has_distance {
            return;
        }
        if let Some(distance_ms) = distance_to_log(keyspace.wall_distance_ms(), turn.wall, time) {
            self.proposals.has_distance = true;
            self.propose_own(&Entry::Clock { time, distance_ms });
        }
    }

    /// Advances the replica's clock. A leader also removes expired data, `removals_max` items per batch.
    pub fn follow_time(&mut self, removals_max: usize, turn: &Turn<'_>) {
        self.go_on_with_time(turn);
        if counts_elapsed(self.machine.level()) && !self.starts() {
            self.heard.begin(self.machine.log_time(), turn.now);
        }
        let (Some(leading), Machine::Data(keyspace)) = (self.leading, &self.machine) else { return };
        if self.is_full() {
            return;
        }
        let time = leading.at(turn.now, turn.wall, keyspace.log_time());
        let forgets = keyspace.has_old_answers(time);
        self.log_distance(time, turn);
        self.log_clock(turn);
        self.begin_sweeping(removals_max, turn);
        if forgets {
            self.propose_tick(time);
        }
    }

    fn go_on_with_time(&mut self, turn: &Turn<'_>) {
        let (level, last) = (self.entry_level(), self.machine.log_time());
        let Some(leading) = &mut self.leading else { return };
        if counts_elapsed(level) && !leading.is_elapsed() {
            *leading = LeaderTime::of_elapsed_time(turn.now, leading.at(turn.now, turn.wall, last));
            return self.log_first_clock(turn);
        }
        leading.go_on(turn.now, turn.wall, last);
    }

    /// On a leader: logs a tick if log time has not advanced for long.
    pub(super) fn log_clock(&mut self, turn: &Turn<'_>) {
        let (Some(leading), Some(keyspace)) = (self.leading, self.machine.keyspace()) else { return };
        let time = leading.at(turn.now, turn.wall, keyspace.log_time());
        let silence_ms = if keyspace.has_queues() { SILENCE_WITH_QUEUES_MAX_MS } else { SILENCE_MAX_MS };
        if time.0 > keyspace.log_time().0 + silence_ms {
            self.propose_tick(time);
        }
    }

    /// The log time to report to senders of writes. It is the next entry's timestamp, since the shard may have been idle, but never far
    /// ahead of committed time (docs/internals/consistency.md: named writes, R9). Zero means not available yet: it is about to be logged,
    /// or will arrive with the first slot.
    pub(super) fn told_time(&self, now: Moment, wall: LogTime) -> LogTime {
        if counts_elapsed(self.entry_level()) && !self.has_time() {
            return LogTime(0);
        }
        let log_time = self.machine.log_time();
        let time = self.leading.map_or(log_time, |leading| leading.at(now, wall, log_time));
        if time.0 > log_time.0 + NEWS_AHEAD_MS { LogTime(0) } else { time }
    }
}
