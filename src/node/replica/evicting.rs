//! Per-replica eviction: the replica's eviction target, and the `Evict` entries that a leader logs to meet it.
//!
//! A leader logs one round of victims at a time, and the next only after that is applied. So no key is chosen twice, and none is evicted
//! for bytes that are about to be freed anyway.

use std::collections::VecDeque;

use super::proposals::Proposals;
use super::{AppliedLog, ReplicaCounts};
use crate::keyspace::{Entry, Victim};
use crate::net::Moment;
use crate::node::memory::NodeMemory;
use crate::node::tier::Search;
use crate::random::Random;
use crate::topology::{LogIndex, LogTime};

/// Keys per round, in addition to those that offset new keys. Choosing them takes about a millisecond.
const ROUND_KEYS_MIN: u64 = 1024;
/// The most keys per round, however many are new.
const ROUND_KEYS_MAX: u64 = 32 << 10;
/// A shard counts as stalled after this many ticks with an eviction target but no round.
const STALLED_TICKS: u32 = 40;
/// While a write is on a fork, no round can be applied, and a tick counts this many times.
const FORKED_TICK_WEIGHT: u32 = 10;
/// The number of rounds remembered. Eviction requests from a follower that lags further are ignored.
const ROUNDS_KEPT: usize = 256;

/// An eviction target, which a follower sends to its leader.
#[derive(Clone, Copy, Debug)]
pub struct EvictionTarget {
    /// The bytes to free.
    pub bytes: u64,
    /// The price of the data that the target was computed from, so that bytes freed since then are deducted.
    pub held_bytes: u64,
    /// The applied index at that time.
    pub index: LogIndex,
}

/// A replica's share of its node's memory, and its eviction target.
#[derive(Default)]
pub struct MemoryShare {
    memory: NodeMemory,
    accounted_bytes: u64,
    /// The part of that in search indexes.
    index_bytes: u64,
    /// Whether arriving slots count as data, because keys are evicted for them.
    counts_imports: bool,
    target_bytes: u64,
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
    pub(super) fn new(memory: NodeMemory) -> Self {
        Self { memory, ..Self::default() }
    }

    /// The memory attributed to this replica's state.
    pub const fn accounted_bytes(&self) -> u64 {
        self.accounted_bytes
    }

    pub const fn count_imports(&mut self, counts: bool) {
        self.counts_imports = counts;
    }

    pub(super) const fn counts_imports(&self) -> bool {
        self.counts_imports
    }

    /// Updates the node's memory accounting with the state's current size.
    pub(super) fn account(&mut self, data_bytes: u64, index_bytes: u64) {
        if index_bytes != self.index_bytes {
            self.memory.account_indexes(std::mem::replace(&mut self.index_bytes, index_bytes), index_bytes);
        }
        let bytes = data_bytes + index_bytes;
        self.memory.account(std::mem::replace(&mut self.accounted_bytes, bytes), bytes);
    }

    /// The eviction target: bytes to free for this node.
    pub const fn target_bytes(&self) -> u64 {
        self.target_bytes
    }

    pub const fn raise_target(&mut self, bytes: u64) {
        self.target_bytes += bytes;
    }

    /// Limits the eviction target to `bytes_max`, and returns it.
    pub fn cap_target(&mut self, bytes_max: u64) -> u64 {
        self.target_bytes = self.target_bytes.min(bytes_max);
        self.target_bytes
    }

    /// Whether eviction makes no progress, for example because the shard has no leader.
    pub const fn is_stalled(&self) -> bool {
        self.waited_ticks >= STALLED_TICKS
    }

    /// Advances the stall timer by one tick.
    pub const fn tick(&mut self) {
        self.waited_ticks = if self.target_bytes == 0 { 0 } else { self.waited_ticks.saturating_add(1) };
    }

    /// Hastens the stall timer while a write is on a fork, so that writes to other shards do not wait for this one's evictions.
    pub(super) const fn tick_beside_fork(&mut self) {
        if self.target_bytes > 0 {
            self.waited_ticks = self.waited_ticks.saturating_add(FORKED_TICK_WEIGHT - 1);
        }
    }

    /// The eviction target to send to the leader.
    pub fn target(&self, log: &AppliedLog) -> EvictionTarget {
        EvictionTarget { bytes: self.target_bytes, held_bytes: log.machine().usage().bytes, index: log.state_index() }
    }

    /// On a leader: adopts a follower's eviction target.
    pub(super) fn adopt_target(&mut self, target: EvictionTarget, log: &AppliedLog) {
        let since = self.rounds.iter().rev().take_while(|(index, _)| *index > target.index);
        if log.is_leading() && since.clone().count() < ROUNDS_KEPT {
            let evicted = since.map(|(_, bytes)| bytes).sum();
            let freed = target.held_bytes.saturating_sub(log.machine().usage().bytes).max(evicted);
            self.asked_bytes = self.asked_bytes.max(target.bytes.saturating_sub(freed));
        }
    }

    /// On a leader: adopts the size at which a follower's node can receive the shard. The follower repeats it at each tick.
    pub(super) fn adopt_size_max(&mut self, bytes_max: u64, log: &AppliedLog) {
        if log.is_leading() {
            self.asked_bytes = self.accounted_bytes.saturating_sub(bytes_max).max(self.asked_bytes);
        }
    }

    /// Only leaders count, so that the sum over all nodes has each key once.
    pub(super) fn note_expired(&self, log: &mut AppliedLog) {
        let keys = log.keyspace_mut().map_or(0, |keyspace| keyspace.take_expired_count());
        if keys > 0 && log.is_leading() {
            self.memory.count_expired(keys);
        }
    }

    /// Accounts for the eviction rounds that were applied.
    pub(super) fn note_evicted(&mut self, log: &mut AppliedLog, counts: &mut ReplicaCounts) {
        let Some(evicted) = log.keyspace_mut().and_then(|keyspace| keyspace.take_evicted()) else { return };
        self.target_bytes = self.target_bytes.saturating_sub(evicted.bytes);
        self.asked_bytes = self.asked_bytes.saturating_sub(evicted.bytes);
        self.waited_ticks = 0;
        if self.rounds.len() == ROUNDS_KEPT {
            self.rounds.pop_front();
        }
        self.rounds.push_back((log.state_index(), evicted.bytes));
        if log.is_leading() {
            counts.evicted += evicted.keys;
            self.memory.count_evicted(evicted.keys);
        }
    }

    /// On a leader: proposes a round if there is an eviction target and the previous round is applied. Returns whether it did, or has
    /// begun to look for victims on disk.
    pub(super) fn evict(
        &mut self,
        log: &AppliedLog,
        proposals: &mut Proposals,
        is_throttled: bool,
        (now, wall): (Moment, LogTime),
        (random, on_disk): (&mut Random, &mut Search<(u64, u64), Vec<Victim>>),
    ) -> bool {
        if !log.accepts_proposals() {
            self.asked_bytes = 0;
            return false;
        }
        let bytes = self.target_bytes.max(self.asked_bytes);
        // The group may have refused the last round, or it may be among proposals that are held back.
        let logged = if is_throttled { self.until } else { log.group().last_index() };
        if bytes == 0 {
            on_disk.take();
        }
        if bytes == 0 || log.state_index() < self.until.min(logged) {
            return false;
        }
        let Some(keyspace) = log.keyspace() else { return false };
        let (time, keys) = (log.clock_at(now, wall), keyspace.evictable().keys);
        let keys_max = (ROUND_KEYS_MIN + keys.saturating_sub(self.keys_left)).min(ROUND_KEYS_MAX);
        let chosen = match on_disk.take() {
            Some(chosen) => chosen,
            None if keyspace.has_cold_keys() => return !log.health().is_damaged() && on_disk.want((bytes, keys_max)),
            None => keyspace.choose_victims(bytes, keys_max, time, random),
        };
        (self.asked_bytes, self.keys_left) = (0, keys.saturating_sub(chosen.len() as u64));
        if chosen.is_empty() {
            return false;
        }
        let mut victims = Vec::new();
        chosen.iter().for_each(|victim| victim.encode(&mut victims));
        proposals.push_entry(&Entry::Evict { time, victims: &victims }, log.entry_level(), None);
        self.until = LogIndex(log.group().last_index().0 + proposals.seal() as u64);
        true
    }
}
