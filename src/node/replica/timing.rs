//! A replica's view of log time, and the tick and clock entries with which a leader advances it.

use super::leader_time::{HeardTime, LeaderTime, VotedTime, counts_elapsed, distance_to_log};
use super::{Context, Turn};
use crate::consensus::{Group, VoterTime};
use crate::keyspace::{Entry, Keyspace, NEWS_AHEAD_MS, QueueStep};
use crate::net::Moment;
use crate::node::machine::Machine;
use crate::protocol::wire::Wire;
use crate::topology::{LogTime, Term};

/// A leader logs a tick when its clock is this far ahead of log time, so that it can report the time to proxies.
const SILENCE_MAX_MS: u64 = 20_000;
/// The limit for a shard with queues. The next leader treats the whole idle period as an outage, and extends task leases by as much.
const SILENCE_WITH_QUEUES_MAX_MS: u64 = 2_000;

/// A replica's source of log time.
#[derive(Debug, Default)]
pub struct ShardClock {
    leader: Option<LeaderTime>,
    /// The estimate of log time from the entries applied.
    heard: HeardTime,
    voted: VotedTime,
    /// The term of the last entries applied.
    term: Term,
    /// Whether the shard had no slot yet in that term. Each leader of such a shard has a provisional clock of its own.
    is_provisional: bool,
    /// The clock's reading after the last jump. An entry with no later timestamp may have been proposed before the jump.
    jumped_to: LogTime,
}

impl ShardClock {
    /// The leader's clock, while this replica acts as leader.
    pub const fn leader(&self) -> Option<&LeaderTime> {
        self.leader.as_ref()
    }

    /// Starts or stops the leader's clock.
    pub fn set_leading(&mut self, leads: bool, machine: &Machine, turn: &Turn<'_>) {
        let (now, wall, last) = (turn.now, turn.wall, machine.log_time());
        self.leader = leads.then(|| {
            if !has_time(machine) {
                return LeaderTime::until_first_slot(now, last);
            }
            let (own, is_known) = (self.estimate(machine, now, wall), self.heard.known(now).is_some());
            LeaderTime::of_elapsed_time(now, self.voted.correct(own, is_known, last, now))
        });
    }

    #[inline]
    pub fn at(&self, machine: &Machine, now: Moment, wall: LogTime) -> LogTime {
        match &self.leader {
            Some(leader) => leader.at(now, wall, machine.log_time()),
            None if counts_elapsed(machine.level()) => self.estimate(machine, now, wall),
            None => wall,
        }
    }

    fn estimate(&self, machine: &Machine, now: Moment, wall: LogTime) -> LogTime {
        let distance_ms = machine.keyspace().map_or(0, Keyspace::wall_distance_ms);
        self.heard.at(now, wall, distance_ms).max(machine.log_time())
    }

    /// Notes that the state is up to date with a live leader's. Its log time is then recent, so a wall clock far from it is wrong.
    pub fn note_recent(&mut self, machine: &Machine, now: Moment) {
        // A provisional clock starts at zero. In any other shard, zero means that no time has been logged.
        if counts_elapsed(machine.level()) && (machine.log_time() > LogTime(0) || self.is_provisional) {
            self.heard.begin(machine.log_time(), now);
        }
    }

    /// Called in every turn. Takes the estimates from the votes received, and provides this replica's own for the votes that it casts.
    #[inline]
    pub fn follow_election(&mut self, group: &mut Group, machine: &Machine, now: Moment) {
        let estimate = if group.leader().is_none() { self.heard.known(now) } else { None };
        let vote = group.exchange_times(estimate.map(|estimate| VoterTime { estimate, applied: machine.log_time() }));
        self.voted.observe(group.term(), vote, now);
    }

    /// Called after a migration step of `term`. If an import made log time jump, the clocks jump by as much. Otherwise they would continue
    /// from the import's log time, and lose the time that has passed since it was proposed.
    #[cold]
    pub fn follow_jump(&mut self, machine: &mut Machine, term: Term, turn: &Turn<'_>) {
        let Machine::Data(keyspace) = machine else { return };
        let (by_ms, time) = (keyspace.take_time_jump_ms(), keyspace.log_time());
        if by_ms == 0 || self.jumped_to > LogTime(0) && time.0 - by_ms <= self.jumped_to.0 {
            return;
        }
        if std::mem::take(&mut self.is_provisional) && term != self.term {
            self.heard = HeardTime::default();
        }
        self.heard.shift(by_ms);
        self.leader.iter_mut().for_each(|leader| leader.shift(by_ms));
        let leaders = self.leader.map(|leader| leader.at(turn.now, turn.wall, time));
        self.jumped_to = leaders.or_else(|| self.heard.known(turn.now)).unwrap_or(time).max(time);
    }

    /// Updates the estimate of log time after entries were applied, the last of them of `term`.
    pub fn observe(&mut self, machine: &Machine, term: Term, is_starting: bool, turn: &Turn<'_>) {
        if term != self.term {
            (self.term, self.is_provisional) = (term, !has_time(machine));
            if self.is_provisional {
                self.heard = HeardTime::default();
            }
        }
        if counts_elapsed(machine.level()) && !is_starting {
            self.heard.hear(machine.log_time(), turn.now);
        }
    }

    /// Sets a leader's provisional clock if the first slot has arrived. Returns whether it did.
    pub fn settle(&mut self, machine: &Machine, turn: &Turn<'_>) -> bool {
        let Some(leader) = self.leader.as_mut().filter(|leader| leader.is_provisional()) else { return false };
        let Some(keyspace) = machine.keyspace().filter(|keyspace| keyspace.ownership() > 0) else { return false };
        leader.settle(turn.now, turn.wall, keyspace.log_time());
        true
    }

    /// Called periodically.
    pub fn advance(&mut self, machine: &Machine, is_starting: bool, turn: &Turn<'_>) {
        if !is_starting {
            self.note_recent(machine, turn.now);
        }
        if let Some(leader) = &mut self.leader {
            leader.go_on(turn.now, turn.wall, machine.log_time());
        }
    }

    /// The log time to report to senders of writes. It is the next entry's timestamp, since the shard may have been idle, but never far
    /// ahead of committed time (docs/internals/consistency.md: named writes, R9). Zero means not available yet: it is about to be logged,
    /// or will arrive with the first slot.
    pub fn reported(&self, machine: &Machine, now: Moment, wall: LogTime) -> LogTime {
        if !has_time(machine) {
            return LogTime(0);
        }
        let log_time = machine.log_time();
        let time = self.leader.map_or(log_time, |leader| leader.at(now, wall, log_time));
        if time.0 > log_time.0 + NEWS_AHEAD_MS { LogTime(0) } else { time }
    }
}

/// Whether the shard has ever had a slot. Its first slot sets its log time, by which writes that follow a moved slot are dated.
fn has_time(machine: &Machine) -> bool {
    machine.keyspace().is_some_and(Keyspace::has_had_slots)
}

/// On a new leader: logs the time, so that followers learn it. The catalog has no log time.
pub fn log_first_time(cx: &mut Context<'_, '_>) {
    let Some(keyspace) = cx.log.led_keyspace() else { return };
    let time = cx.clock();
    if keyspace.has_queues() || !keyspace.ledger().locks().is_empty() {
        // The write set of a lock may create the first queue.
        log_lease_pause(cx);
    } else {
        cx.propose_tick(time);
        // The first slot may arrive at once and advance log time. An offset that was never logged would then be wrong by as much.
        if !has_time(cx.log.machine()) {
            log_offset(time, cx);
        }
    }
}

/// On a leader: logs the time in an entry that excludes the interval since the previous one from lease time.
#[cold]
pub fn log_lease_pause(cx: &mut Context<'_, '_>) {
    let time = cx.clock();
    cx.proposals.push_required(&Entry::Queue { time, step: &QueueStep::Lead {}.encoded() }, cx.log.entry_level());
}

/// On a leader: logs the wall clock's offset from log time `time`, if it has changed. Later entries use the offset to convert dates.
#[inline]
pub fn log_offset(time: LogTime, cx: &mut Context<'_, '_>) {
    if let Some(keyspace) = cx.log.led_keyspace()
        && let Some(distance_ms) = distance_to_log(keyspace.wall_distance_ms(), cx.turn.wall, time)
    {
        cx.proposals.push_offset(time, distance_ms, cx.log.entry_level());
    }
}

/// On a leader: logs a tick if log time has not advanced for long, or if reads still wait for its first entry.
pub fn tick_if_idle(keyspace: &Keyspace, time: LogTime, cx: &mut Context<'_, '_>) {
    let silence_ms = if keyspace.has_queues() { SILENCE_WITH_QUEUES_MAX_MS } else { SILENCE_MAX_MS };
    if time.0 > keyspace.log_time().0 + silence_ms
        || cx.log.is_unraised() && cx.log.group().committed() == cx.log.group().last_index()
    {
        cx.propose_tick(time);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Step;
    use crate::topology::{Epoch, Slot, SlotEpoch};

    #[test]
    fn a_shard_that_has_only_refused_slots_reports_no_log_time() {
        for (has_slot, expected) in [(false, LogTime(0)), (true, LogTime(700))] {
            let mut keyspace = Keyspace::new(7);
            let step = Step::ImportRefuse { slots: vec![SlotEpoch { slot: Slot::of_key(b"a"), epoch: Epoch(2) }] };
            keyspace.apply(&Entry::Move { time: LogTime(700), step }, &mut Vec::new()).unwrap();
            if has_slot {
                keyspace.own(Slot::of_key(b"b"), Epoch(1));
            }
            let machine = Machine::Data(Box::new(keyspace));
            let wall = LogTime(1_700_000_000_000);
            assert_eq!(ShardClock::default().reported(&machine, Moment::default(), wall), expected);
        }
    }
}
