//! Per-replica eviction: the replica's eviction target (its "debt"), and the `Evict` entries that a leader logs to meet it.
//!
//! A leader logs one round of victims at a time, and the next only after that is applied. So no key is chosen twice, and none is evicted
//! for bytes that are about to be freed anyway.

use std::collections::VecDeque;

use super::Replica;
use crate::keyspace::{Entry, Random};
use crate::net::Moment;
use crate::topology::{LogIndex, LogTime};

/// Keys per round, in addition to those that offset new keys. Choosing them takes about a millisecond.
const ROUND_KEYS_MIN: u64 = 1024;
/// The most keys per round, however many are new.
const ROUND_KEYS_MAX: u64 = 32 << 10;
/// A shard counts as stalled after this many ticks with an eviction target but no round.
const STALLED_TICKS: u32 = 40;
/// The number of rounds remembered. Eviction requests from a follower that lags further are ignored.
const ROUNDS_KEPT: usize = 256;

/// A replica's share of its node's memory, and its eviction target.
#[derive(Debug, Default)]
pub struct MemoryShare {
    /// The memory attributed to this replica's state.
    pub accounted_bytes: u64,
    /// The eviction target: bytes to free for this node.
    pub debt_bytes: u64,
    /// On a leader: bytes to free for a follower's node.
    asked_bytes: u64,
    /// Ticks spent with an eviction target but no round.
    waited_ticks: u32,
    /// The last round is applied once this index is.
    until: LogIndex,
    /// The number of evictable keys left after the last round.
    keys_left: u64,
    /// For each recent round: the index by which it was applied, and the bytes that it freed.
    rounds: VecDeque<(LogIndex, u64)>,
}

impl MemoryShare {
    /// Whether eviction makes no progress, for example because the shard has no leader.
    pub const fn is_stalled(&self) -> bool {
        self.waited_ticks >= STALLED_TICKS
    }

    /// Advances the stall timer by one tick.
    pub const fn tick(&mut self) {
        self.waited_ticks = if self.debt_bytes == 0 { 0 } else { self.waited_ticks.saturating_add(1) };
    }
}

/// An eviction target, which a follower sends to its leader.
#[derive(Clone, Copy, Debug)]
pub struct Debt {
    /// The bytes to free.
    pub bytes: u64,
    /// The data size that the target was computed from, so that bytes freed since then are deducted.
    pub held_bytes: u64,
    /// The applied index at that time.
    pub index: LogIndex,
}

impl Replica {
    /// Applies the node's eviction policy to the keyspace.
    pub fn follow_policy(&mut self) {
        self.machine.keyspace_mut().into_iter().for_each(|keyspace| keyspace.set_policy(self.memory.policy()));
    }

    /// This replica's eviction target.
    pub fn debt(&self) -> Debt {
        Debt { bytes: self.share.debt_bytes, held_bytes: self.machine.usage().bytes, index: self.state_index }
    }

    /// On a leader: adopts a follower's eviction target.
    pub fn take_debt(&mut self, debt: Debt) {
        let since = self.share.rounds.iter().rev().take_while(|(index, _)| *index > debt.index);
        if self.leading.is_some() && since.clone().count() < ROUNDS_KEPT {
            let evicted = since.map(|(_, bytes)| bytes).sum();
            let freed = debt.held_bytes.saturating_sub(self.machine.usage().bytes).max(evicted);
            self.share.asked_bytes = self.share.asked_bytes.max(debt.bytes.saturating_sub(freed));
        }
    }

    /// Accounts for the eviction rounds that were applied.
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

    /// On a leader: proposes a round if there is an eviction target and the previous round is applied. Returns whether it did.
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
