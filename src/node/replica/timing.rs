//! A replica's share in log time: which time it is here, and what the log has to hear of it.

use super::leader_time::{LeaderTime, counts_elapsed, distance_to_log};
use super::{Replica, Turn};
use crate::keyspace::{Entry, Keyspace, NEWS_AHEAD_MS, QueueStep};
use crate::net::Moment;
use crate::node::machine::Machine;
use crate::protocol::wire::Wire;
use crate::topology::LogTime;

/// A leader whose clock is this far ahead of log time logs it, so that proxies can be told what time it is.
const SILENCE_MAX_MS: u64 = 20_000;
/// The same where there are queues: the next leader takes all of that silence for an outage, and leases are so much longer.
const SILENCE_WITH_QUEUES_MAX_MS: u64 = 2_000;

impl Replica {
    /// The clock of a leader that begins.
    pub(super) fn begin_time(&self, turn: &Turn<'_>) -> LeaderTime {
        let last = self.machine.log_time();
        match counts_elapsed(self.entry_level()) {
            true if self.has_time() => LeaderTime::of_elapsed_time(turn.now, self.heard_time(turn.now, turn.wall)),
            true => LeaderTime::until_first_slot(turn.now, last),
            false => LeaderTime::of_wall_clock(turn.now, turn.wall, last),
        }
    }

    /// A shard that never had a slot gets its time with the first: writes that follow their slots are dated by that.
    fn has_time(&self) -> bool {
        self.machine.keyspace().is_some_and(|keyspace| keyspace.past().next().is_some())
    }

    /// As a leader that begins: lets the others hear what time it is. The catalog has no time.
    pub(super) fn log_first_clock(&mut self, turn: &Turn<'_>) {
        match self.leading {
            Some(leading) if leading.is_elapsed() && self.machine.keyspace().is_some_and(Keyspace::has_queues) => {
                self.propose_own(&Entry::Queue { time: self.clock(turn), step: &QueueStep::Lead {}.encoded() });
            }
            Some(leading) if leading.is_elapsed() && self.machine.keyspace().is_some() => {
                self.propose_tick(self.clock(turn));
                // Its first slot may come at once and set log time forward. A distance that was never logged would then be off by as much.
                if !self.has_time() {
                    self.log_distance(self.clock(turn), turn);
                }
            }
            _ => self.log_clock(turn),
        }
    }

    /// Log time now, as far as it is known here.
    fn heard_time(&self, now: Moment, wall: LogTime) -> LogTime {
        let distance_ms = self.machine.keyspace().map_or(0, Keyspace::wall_distance_ms);
        self.heard.at(now, wall, distance_ms).max(self.machine.log_time())
    }

    /// Entries were applied.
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

    /// A leader's clock is what its next entry would say, so that a tick settles every expiry up to it.
    pub(super) fn clock(&self, turn: &Turn<'_>) -> LogTime {
        self.clock_at(turn.now, turn.wall)
    }

    /// The same outside of a turn.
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

    /// As leader: says in the log how far the wall clock is ahead of log time, which is `time`, if that has changed. What follows in the log
    /// has its dates told by it.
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

    /// As leader: goes on with log time, and removes what is expired, so much in one go.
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

    /// As leader: logs the time if log time has stood still for long.
    pub(super) fn log_clock(&mut self, turn: &Turn<'_>) {
        let (Some(leading), Some(keyspace)) = (self.leading, self.machine.keyspace()) else { return };
        let time = leading.at(turn.now, turn.wall, keyspace.log_time());
        let silence_ms = if keyspace.has_queues() { SILENCE_WITH_QUEUES_MAX_MS } else { SILENCE_MAX_MS };
        if time.0 > keyspace.log_time().0 + silence_ms {
            self.propose_tick(time);
        }
    }

    /// What time it is for those who send writes: what the next entry would say, since nothing may have been written for
    /// long; but never far ahead of what is committed (docs/internals/consistency.md: named writes, R9). Zero: it is about to be logged,
    /// and told then, or comes with the first slot.
    pub(super) fn told_time(&self, now: Moment, wall: LogTime) -> LogTime {
        if counts_elapsed(self.entry_level()) && !self.has_time() {
            return LogTime(0);
        }
        let log_time = self.machine.log_time();
        let time = self.leading.map_or(log_time, |leading| leading.at(now, wall, log_time));
        if time.0 > log_time.0 + NEWS_AHEAD_MS { LogTime(0) } else { time }
    }
}
