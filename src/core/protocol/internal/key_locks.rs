//! The locks that [rounds](super::round) take on keys, and the accesses that other requests compare with them.
//!
//! A lock stands for its key by a hash, so two keys may conflict needlessly. The hash is in log entries and snapshots.

use std::collections::HashMap;
use std::collections::hash_map::Entry;
use std::hash::{BuildHasherDefault, Hasher};

use xxhash_rust::xxh3::xxh3_64;

use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Route};
use crate::protocol::resp::request::Args;
use crate::protocol::wire::Wire;
use crate::topology::{Database, Selection, Slot};

const SLOT_SHIFT: u32 = 48;
const WRITES: u64 = 1;
/// Set in the hash of every key. The two values below stand in place of a hash.
const ONE_KEY: u64 = 2;
const ALL_KEYS: u64 = 0;
const NO_KEY: u64 = 4;
/// An empty table keeps room for so many entries.
const KEPT_ENTRIES_MAX: usize = 8192;

/// An access to one key, or to all keys of a slot: `u16 slot | 47 bits of a hash | whether it writes`.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct KeyLock(u64);

impl KeyLock {
    #[inline]
    pub fn of_key(database: Database, key: &[u8], writes: bool) -> Self {
        Self::new(database.slot(key), (xxh3_64(key) >> (u64::BITS - SLOT_SHIFT) | ONE_KEY) & !WRITES, writes)
    }

    pub const fn of_slot(slot: Slot, writes: bool) -> Self {
        Self::new(slot, ALL_KEYS, writes)
    }

    /// An access that only a lock on the whole slot can delay.
    pub const fn of_no_key(slot: Slot) -> Self {
        Self::new(slot, NO_KEY, false)
    }

    const fn new(slot: Slot, hash: u64, writes: bool) -> Self {
        Self((slot.number() as u64) << SLOT_SHIFT | hash | writes as u64)
    }

    #[inline]
    pub fn slot(self) -> Slot {
        Slot::new((self.0 >> SLOT_SHIFT) as u16).expect("a lock has a valid slot")
    }

    pub const fn writes(self) -> bool {
        self.0 & WRITES != 0
    }

    /// What is accessed, whether it is read or written.
    pub const fn target(self) -> u64 {
        self.0 & !WRITES
    }

    const fn slot_target(self) -> u64 {
        self.0 >> SLOT_SHIFT << SLOT_SHIFT
    }

    /// Whether this lock on a key delays an access.
    pub const fn blocks(self, access: Self) -> bool {
        (self.target() == access.target() || self.slot_target() == access.target())
            && (self.writes() || access.writes())
    }

    /// Finds the first access of a command that satisfies `is_it`.
    #[inline]
    pub fn find(
        (spec, args): (&CommandSpec, Args<'_>),
        selection: Selection,
        writes: bool,
        is_it: impl FnMut(&Self) -> bool,
    ) -> Option<Self> {
        if names_all_keys(spec, selection.database) {
            spec.key_positions(args).map(|at| Self::of_key(selection.database, args.get(at), writes)).find(is_it)
        } else {
            spec.slots(args, selection).map(|slot| Self::of_slot(slot, writes)).find(is_it)
        }
    }
}

/// Whether a command uses only the keys that it names, and those in its own database.
#[inline]
pub fn names_all_keys(spec: &CommandSpec, database: Database) -> bool {
    !matches!(spec.id, CommandId::Copy | CommandId::Move | CommandId::SwapDb)
        && !matches!(spec.route, Route::Connection | Route::Script | Route::Search)
        && !spec.is_sort()
        && !spec.is_about_home(database)
        && spec.queue.is_none()
}

impl Wire<'_> for KeyLock {
    fn put(&self, out: &mut Vec<u8>) {
        self.0.put(out);
    }

    #[inline]
    fn take(rest: &mut &[u8]) -> Option<Self> {
        u64::take(rest).filter(|bits| Slot::new((bits >> SLOT_SHIFT) as u16).is_some()).map(Self)
    }
}

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
struct Holders {
    all: u32,
    writers: u32,
}

/// Spreads the bits of a target, of which only the slot may be set.
#[derive(Debug, Default)]
pub struct TargetHasher(u64);

impl Hasher for TargetHasher {
    fn finish(&self) -> u64 {
        self.0
    }

    fn write(&mut self, _: &[u8]) {
        unreachable!("a target is one number");
    }

    fn write_u64(&mut self, target: u64) {
        self.0 = (target >> 2 ^ target >> SLOT_SHIFT).wrapping_mul(0x9e37_79b9_7f4a_7c15);
    }
}

/// A map from [targets](KeyLock::target).
pub type ByTarget<T> = HashMap<u64, T, BuildHasherDefault<TargetHasher>>;

/// The key locks of one shard. Each is counted for its key and for its slot.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct KeyLocks(ByTarget<Holders>);

impl KeyLocks {
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    /// Whether an access has to wait. Only reads share a key.
    #[inline]
    pub fn blocks(&self, access: KeyLock) -> bool {
        let blocks = |holders: &Holders| holders.writers > 0 || access.writes() && !planted::is(Bug::ReadLocksIgnored);
        self.0.get(&access.target()).is_some_and(blocks)
    }

    /// Whether any key of a slot is locked.
    pub fn has_slot(&self, slot: Slot) -> bool {
        self.0.contains_key(&KeyLock::of_slot(slot, false).target())
    }

    pub fn add(&mut self, locks: impl Iterator<Item = KeyLock>) {
        for lock in locks {
            for target in [lock.target(), lock.slot_target()] {
                let holders = self.0.entry(target).or_default();
                holders.all += 1;
                holders.writers += u32::from(lock.writes());
            }
        }
    }

    pub fn remove(&mut self, locks: impl Iterator<Item = KeyLock>) {
        for lock in locks {
            for target in [lock.target(), lock.slot_target()] {
                let Entry::Occupied(mut holders) = self.0.entry(target) else { unreachable!("the lock is held") };
                if holders.get().all == 1 {
                    holders.remove();
                } else {
                    holders.get_mut().all -= 1;
                    holders.get_mut().writers -= u32::from(lock.writes());
                }
            }
        }
    }

    /// Releases all locks, which is faster than one by one.
    pub fn clear(&mut self) {
        self.0.clear();
        self.0.shrink_to(KEPT_ENTRIES_MAX);
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    fn key(name: &str, writes: bool) -> KeyLock {
        KeyLock::of_key(Database::FIRST, name.as_bytes(), writes)
    }

    #[test]
    fn only_reads_share_a_key_and_a_slot_counts_as_all_its_keys() {
        let slot = Slot::of_key(b"a");
        let accesses = [
            key("{a}1", false),
            key("{a}1", true),
            key("{a}2", true),
            KeyLock::of_slot(slot, false),
            KeyLock::of_slot(slot, true),
            KeyLock::of_no_key(slot),
            KeyLock::of_slot(Slot::of_key(b"b"), true),
        ];
        for (held, blocked) in [
            (key("{a}1", false), [false, true, false, false, true, false, false]),
            (key("{a}1", true), [true, true, false, true, true, false, false]),
        ] {
            let mut locks = KeyLocks::default();
            locks.add([held, key("{a}1", false)].into_iter());
            assert_eq!(accesses.map(|access| locks.blocks(access)), blocked);
            assert_eq!(accesses.map(|access| held.blocks(access)), blocked);
            locks.remove([held].into_iter());
            assert!(locks.has_slot(slot) && !locks.blocks(key("{a}1", false)));
            locks.remove([key("{a}1", false)].into_iter());
            assert!(locks.is_empty());
        }
    }

    #[test]
    fn the_hash_of_a_key_is_part_of_the_log_format() {
        assert_eq!(key("balance", true).0, 0x1ffe_25a0_5a25_3e3f);
    }
}
