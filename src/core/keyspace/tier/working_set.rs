//! Limits the values that a script or a cross-shard transaction uses. It names its keys only as it runs, and all of them stay in memory
//! until it ends.
//!
//! Sizes are in the heads and the limit is replicated, so every replica stops a script at the same command (D3).

use std::collections::BTreeSet;

use super::Needs;
use crate::keyspace::Keyspace;
use crate::keyspace::store::address::Address;

/// A value of any size may be used together with this much of others.
const BESIDE_LARGEST_BYTES: u64 = 1 << 20;
/// Commands that only take or count elements may use this many times as much, so that workers can drain several full lists.
const FRUGAL_FACTOR: u64 = 3;

impl Needs {
    pub fn exceeds_working_set(&self, limit_bytes: u64) -> bool {
        exceeds((self.value_bytes, self.largest_bytes), limit_bytes, self.is_bulky)
    }
}

fn exceeds((bytes, largest_bytes): (u64, u64), limit_bytes: u64, is_bulky: bool) -> bool {
    bytes / if is_bulky { 1 } else { FRUGAL_FACTOR } > limit_bytes.max(largest_bytes + BESIDE_LARGEST_BYTES)
}

/// The large values that have been used so far.
#[derive(Clone, Debug, Default)]
pub struct WorkingSet {
    used: BTreeSet<Address>,
    bytes: u64,
    largest_bytes: u64,
    is_bulky: bool,
}

impl WorkingSet {
    /// Adds the result of [`Keyspace::sizes`], and returns whether everything still fits.
    pub fn admits(&mut self, keyspace: &Keyspace, sizes: Needs) -> bool {
        for (address, bytes) in sizes.listed.into_iter().flatten() {
            if self.used.insert(address) {
                (self.bytes, self.largest_bytes) = (self.bytes + bytes, self.largest_bytes.max(bytes));
            }
        }
        self.is_bulky |= sizes.is_bulky;
        !exceeds((self.bytes + sizes.database_bytes, self.largest_bytes), keyspace.working_set_bytes(), self.is_bulky)
    }
}

impl Keyspace {
    /// Whether the shard is tiered, and has more data than one request may use.
    #[inline]
    pub fn may_exceed_working_set(&self) -> bool {
        self.is_tiered() && self.usage().bytes > self.working_set_bytes()
    }

    /// The sizes of the values that `add` names. `None` unless all their heads are in memory.
    pub(in crate::keyspace) fn sizes(&self, add: impl Fn(&mut Needs, &Self)) -> Option<Needs> {
        let mut needs = Needs::default();
        needs.add_sizes(|needs| add(needs, self));
        needs.is_ready().then_some(needs)
    }

    /// Like [`Self::sizes`], after fetching the heads. Blocks only if this keyspace may.
    pub(in crate::keyspace) fn fetch_sizes(&mut self, add: impl Fn(&mut Needs, &Self)) -> Option<Needs> {
        self.sizes(&add).or_else(|| {
            self.fetch_all(|it| it.gather(|needs, it| needs.add_sizes(|needs| add(needs, it))));
            self.sizes(&add)
        })
    }
}
