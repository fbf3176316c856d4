//! Eviction within one shard: access tracking, victim selection, and the log entry that removes the victims.
//!
//! Only the removal is replicated. The leader chooses victims from local information (the policy, access times, randomness),
//! and logs each with its version. Apply removes a victim only if it still has that version (docs/internals/consistency.md:
//! pure apply, R6), so a key that was written or lost its expiry in the meantime survives.
//!
//! The node decides when and how much to evict (`node/engine/eviction.rs`).

mod read_table;
mod reads;
mod sampling;
#[cfg(test)]
mod tests;

use std::cell::{Cell, OnceCell, RefCell};

use super::entry::Victim;
use super::store::address::{ADDRESS_BYTES, Address};
use super::store::full_key::FullKey;
use super::store::holdings::Holding;
use super::store::record::Record;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::store::key::Key;
use crate::keyspace::{Apply, Keyspace, Store};
use crate::planted::{self, Bug};
use crate::topology::{Database, EvictionPolicy};

use crate::keyspace::store::last_access::Stamp;
pub use read_table::ReadTable;
pub use reads::ReadReports;
pub use sampling::{SAMPLES_MIN, SAMPLES_PER_VICTIM, SampledKey};

/// A replica's local eviction state. Not replicated.
#[derive(Debug, Default)]
pub struct Eviction {
    policy: EvictionPolicy,
    /// When the state was loaded. This stands in for the last access of keys not used since.
    loaded: Stamp,
    /// The latest time at which a key may have been read without getting a stamp here.
    unstamped_read: Cell<Stamp>,
    /// Whether `unstamped_read` accounts for the time before this replica last joined its peers.
    has_joined: Cell<bool>,
    /// Set in a tiered shard, once its policy has needed it.
    cold_reads: Option<ReadTable>,
    /// Set once another replica has reported reads. A tiered shard uses `cold_reads` instead.
    early_reads: OnceCell<ReadTable>,
    /// Reads not yet reported to the other replicas.
    reads: RefCell<Vec<u8>>,
    /// Set in a scratch keyspace. Its reads look like logged ones, but no other replica sees them.
    is_scratch: bool,
    sampler: RefCell<sampling::Sampler>,
    /// What eviction removed since the last `take_evicted`, or `None` if no eviction entry was applied.
    evicted: Option<Holding>,
}

impl Eviction {
    /// The state for a fork, which stamps accesses alike and evicts nothing.
    pub fn fork(&self) -> Self {
        Self {
            policy: self.policy,
            loaded: self.loaded,
            unstamped_read: self.unstamped_read.clone(),
            cold_reads: self.cold_reads.clone(),
            ..Self::default()
        }
    }

    /// The policy of this replica's node. No reply of apply may depend on it.
    pub const fn policy(&self) -> EvictionPolicy {
        self.policy
    }

    /// When a key was last used, and how often.
    pub fn stamp_of(&self, record: &Record) -> Stamp {
        record.accessed.get().or(self.loaded)
    }

    /// The same, including the reads from when its record was not in memory.
    fn stamp_with_table(&self, address: Address, record: &Record, now_ms: u64) -> Stamp {
        let own = self.stamp_of(record);
        let rank = |it: &Stamp| (self.policy.is_lfu().then(|| it.frequency(now_ms)), u64::MAX - it.idle_ms(now_ms));
        let table = self.cold_reads.as_ref().or_else(|| self.early_reads.get());
        table.and_then(|reads| reads.get(address)).filter(|read| rank(read) > rank(&own)).unwrap_or(own)
    }
}

impl Store {
    /// The resident records at an address; none if the slot is not served here.
    pub(super) fn records_at(&self, Address { slot, database, position }: Address) -> impl Iterator<Item = &Record> {
        let table = self.slot(slot).and_then(|data| data.table(database));
        table.into_iter().flat_map(move |table| table.records_at(position))
    }
}

impl Keyspace {
    /// Sets the eviction policy. It must also be called after a state is loaded.
    pub fn set_policy(&mut self, policy: EvictionPolicy) {
        self.eviction.loaded = self.eviction.loaded.or(Stamp::at(self.log_time().get()));
        if std::mem::replace(&mut self.eviction.policy, policy) != policy {
            self.eviction.sampler.take();
            self.eviction.reads.take();
        }
    }

    /// Starts to use the node's table, if the policy ranks keys by their use.
    pub fn remember_cold_reads(&mut self, table: impl FnOnce() -> ReadTable) {
        if self.eviction.policy.is_lru() || self.eviction.policy.is_lfu() {
            self.eviction.cold_reads.get_or_insert_with(table);
        }
    }

    /// Starts to keep the reported reads of keys that this replica does not have yet.
    pub fn remember_early_reads(&self, table: impl FnOnce() -> ReadTable) {
        if self.eviction.cold_reads.is_none() {
            self.eviction.early_reads.get_or_init(table);
        }
    }

    /// The keys that the policy may evict, and their bytes if they are of average size.
    pub fn evictable(&self) -> Holding {
        let (policy, spared) = (self.eviction.policy, self.sizing().spared);
        let candidates = |all: u64, expiring: u64| match policy {
            EvictionPolicy::Noeviction => 0,
            policy if policy.is_volatile() => expiring,
            _ => all,
        };
        if spared.is_empty() {
            let (usage, hidden) = (self.usage(), self.keys_of(Database::HIDDEN));
            let keys = candidates(usage.keys - hidden.all, usage.expires - hidden.expiring);
            return Holding { keys, bytes: keys * self.counted_bytes().div_ceil(usage.keys.max(1)) };
        }
        // One long queue in a spared database would distort an average over all keys.
        let mut evictable = Holding::default();
        for database in Database::all().filter(|it| spared.complement().contains(*it)) {
            let counts = self.keys_of(database);
            let keys = candidates(counts.all, counts.expiring);
            evictable.keys += keys;
            evictable.bytes += keys * self.counted_bytes_in(database).div_ceil(counts.all.max(1));
        }
        evictable
    }

    /// What eviction removed since the last call, or `None` if no eviction entry was applied.
    pub const fn take_evicted(&mut self) -> Option<Holding> {
        self.eviction.evicted.take()
    }
}

impl Apply<'_> {
    /// Removes the victims that are unchanged since they were chosen.
    pub(super) fn apply_evict(&mut self, victims: &[u8]) {
        let (before, now_ms) = (self.usage(), self.log_time().get());
        let bytes_before = self.counted_bytes();
        for Victim { address, version } in Victim::decode_all(victims).flatten() {
            if self.ledger.closes(address.slot) {
                continue;
            }
            let mut chosen = self.records_at(address).find(|record| record.version == version);
            if planted::is(Bug::RewrittenEvicted) {
                chosen = self.records_at(address).next();
            }
            let Some(record) = chosen else { continue };
            if planted::is(Bug::VictimSparedLocally) && self.eviction.stamp_of(record).idle_ms(now_ms) == 0 {
                continue;
            }
            let key = Key::new(record.key());
            self.keys().within(address.database).remove(key.as_bytes());
            self.state.recorder.event(EventClass::Evicted, "evicted", FullKey::new(address.database, key.as_bytes()));
        }
        let after = self.usage();
        let freed_bytes = bytes_before - self.counted_bytes();
        let evicted = self.state.eviction.evicted.get_or_insert_default();
        evicted.keys += before.keys - after.keys;
        evicted.bytes += freed_bytes;
        self.state.eviction.sampler.get_mut().note_evicted(before.keys - after.keys);
    }
}
