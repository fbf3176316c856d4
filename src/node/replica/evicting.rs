//! A replica's part in eviction: what it owes to its node's memory, and as leader the entries that pay for it.
//!
//! A leader logs one round of victims, and the next when that is applied: so no key is chosen twice, and none for bytes that are about to be
//! free anyway.

use std::collections::VecDeque;

use super::Replica;
use crate::keyspace::{Entry, Random};
use crate::net::Moment;
use crate::topology::{LogIndex, LogTime};

/// Keys of a round, beside those that make up for new ones: a millisecond to choose them.
const ROUND_KEYS_MIN: u64 = 1024;
/// Keys of a round at most, however many are new.
const ROUND_KEYS_MAX: u64 = 32 << 10;
/// Ticks that a debt may wait for a round before its shard counts as stalled.
const STALLED_TICKS: u32 = 40;
/// Rounds that are remembered. A follower that is further behind is not listened to.
const ROUNDS_KEPT: usize = 256;

/// What a replica has of its node's memory, and has to give back.
#[derive(Debug, Default)]
pub struct MemoryShare {
    /// What the state accounts for.
    pub accounted_bytes: u64,
    /// What it is to free for this node.
    pub debt_bytes: u64,
    /// As leader: what it is to free for the node of a follower.
    asked_bytes: u64,
    /// For how long there has been a debt and no round.
    waited_ticks: u32,
    /// The last round is applied when this is.
    until: LogIndex,
    /// The candidates that the last round left.
    keys_left: u64,
    /// By which index the last rounds were applied, and what they freed.
    rounds: VecDeque<(LogIndex, u64)>,
}

impl MemoryShare {
    /// Whether the shard does not pay, as when it has no leader.
    pub const fn is_stalled(&self) -> bool {
        self.waited_ticks >= STALLED_TICKS
    }

    /// Lets a tick pass.
    pub const fn tick(&mut self) {
        self.waited_ticks = if self.debt_bytes == 0 { 0 } else { self.waited_ticks.saturating_add(1) };
    }
}

/// What a follower asks its leader to free.
#[derive(Clone, Copy, Debug)]
pub struct Debt {
    /// So much.
    pub bytes: u64,
    /// Of a state that holds so much: what was freed since is not freed again.
    pub held_bytes: u64,
    /// The index of that state.
    pub index: LogIndex,
}

impl Replica {
    /// Lets the state go by the node's policy.
    pub fn follow_policy(&mut self) {
        self.machine.keyspace_mut().into_iter().for_each(|keyspace| keyspace.set_policy(self.memory.policy()));
    }

    /// What it owes to this node.
    pub fn debt(&self) -> Debt {
        Debt { bytes: self.share.debt_bytes, held_bytes: self.machine.usage().bytes, index: self.state_index }
    }

    /// As leader: takes on what a follower owes.
    pub fn take_debt(&mut self, debt: Debt) {
        let since = self.share.rounds.iter().rev().take_while(|(index, _)| *index > debt.index);
        if self.leading.is_some() && since.clone().count() < ROUNDS_KEPT {
            let evicted = since.map(|(_, bytes)| bytes).sum();
            let freed = debt.held_bytes.saturating_sub(self.machine.usage().bytes).max(evicted);
            self.share.asked_bytes = self.share.asked_bytes.max(debt.bytes.saturating_sub(freed));
        }
    }

    /// Takes note of the rounds that were applied.
    pub(super) fn note_evicted(&mut self) {
        let Some(evicted) = self.machine.keyspace_mut().and_then(|keyspace| keyspace.take_evicted()) else { return };
        let share = &mut self.share;
        share.debt_bytes = share.debt_bytes.saturating_sub(evicted.bytes);
        share.asked_bytes = share.asked_bytes.saturating_sub(evicted.bytes);
        share.waited_ticks = 0;
        if share.rounds.len() == ROUNDS_KEPT {
            share.rounds.pop_front();
        }
        share.rounds.push_back((self.state_index, evicted.bytes));
        if self.leading.is_some() {
            self.counts.evicted += evicted.keys;
            self.memory.count_evicted(evicted.keys);
        }
    }

    /// As leader: logs a round, if something is owed and the last one is applied. Returns whether it did.
    pub fn evict(&mut self, now: Moment, wall: LogTime, random: &mut Random) -> bool {
        let Some(leading) = self.leading.filter(|_| self.group.leads()) else {
            self.share.asked_bytes = 0;
            return false;
        };
        let bytes = self.share.debt_bytes.max(self.share.asked_bytes);
        // The group may have refused the last round.
        // The last round may be among proposals that are held back.
        let logged = if self.throttle.is_holding() { self.share.until } else { self.group.last_index() };
        if bytes == 0 || self.state_index < self.share.until.min(logged) {
            return false;
        }
        let Some(keyspace) = self.machine.keyspace() else { return false };
        let (time, keys) = (leading.at(now, wall, keyspace.log_time()), keyspace.evictable().keys);
        let keys_max = (ROUND_KEYS_MIN + keys.saturating_sub(self.share.keys_left)).min(ROUND_KEYS_MAX);
        let chosen = keyspace.choose_victims(bytes, keys_max, time, random);
        (self.share.asked_bytes, self.share.keys_left) = (0, keys.saturating_sub(chosen.len() as u64));
        if chosen.is_empty() {
            return false;
        }
        let mut victims = Vec::new();
        chosen.iter().for_each(|victim| victim.encode(&mut victims));
        self.propose_own(&Entry::Evict { time, victims: &victims });
        self.share.until = LogIndex(self.group.last_index().0 + self.proposals.seal() as u64);
        true
    }
}
