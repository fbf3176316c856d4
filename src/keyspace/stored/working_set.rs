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

/// Whether values of this total size exceed the limit.
pub fn exceeds_working_set(bytes: u64, largest_bytes: u64, limit_bytes: u64) -> bool {
    bytes > limit_bytes.max(largest_bytes + BESIDE_LARGEST_BYTES)
}

/// The large values that have been used so far.
#[derive(Clone, Debug, Default)]
pub struct WorkingSet {
    used: BTreeSet<Address>,
    bytes: u64,
    largest_bytes: u64,
}

impl WorkingSet {
    /// Adds the result of [`Keyspace::sizes`], and returns whether everything still fits.
    pub fn admits(&mut self, keyspace: &Keyspace, sizes: Needs) -> bool {
        for (address, bytes) in sizes.listed.into_iter().flatten() {
            if self.used.insert(address) {
                (self.bytes, self.largest_bytes) = (self.bytes + bytes, self.largest_bytes.max(bytes));
            }
        }
        !exceeds_working_set(self.bytes + sizes.database_bytes, self.largest_bytes, keyspace.working_set_bytes())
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
