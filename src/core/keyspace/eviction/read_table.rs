//! The last reads of keys whose records cannot hold them, so that they do not look unused.
//!
//! - **Cold reads**, in one table per node. In a tiered shard, a record's own stamp reaches the disk only with a change.
//! - **Early reads**, in one table per engine. Another replica's report may arrive before the write that creates the key is applied.
//!
//! A table has a fixed size, and forgets the oldest reads first. A race or a collision only misjudges one key.

use std::sync::Arc;
use std::sync::atomic::{AtomicU64, Ordering::Relaxed};

use super::Address;
use crate::keyspace::store::last_access::Stamp;

/// An address may be in any entry of its bucket.
const BUCKET_ENTRIES: usize = 8;

/// Each entry has a fingerprint of an address in its upper half, and a `Stamp`. Clones share the table.
#[derive(Clone)]
pub struct ReadTable(Arc<[[AtomicU64; BUCKET_ENTRIES]]>);

impl ReadTable {
    pub fn new(bytes: u64) -> Self {
        let buckets = bytes as usize / size_of::<[u64; BUCKET_ENTRIES]>();
        Self(std::iter::repeat_with(Default::default).take(buckets.max(1)).collect())
    }

    fn bucket(&self, Address { slot, database, position }: Address) -> (&[AtomicU64], u64) {
        let number = u64::from(position.0) << 32 | u64::from(slot.number()) << 8 | u64::from(database.number());
        let hash = xxhash_rust::xxh3::xxh3_64(&number.to_le_bytes());
        (&self.0[hash as u32 as usize % self.0.len()], hash >> 32 | 1)
    }

    pub(super) fn get(&self, address: Address) -> Option<Stamp> {
        let (bucket, fingerprint) = self.bucket(address);
        bucket
            .iter()
            .map(|entry| entry.load(Relaxed))
            .find(|entry| entry >> 32 == fingerprint)
            .map(|it| Stamp(it as u32))
    }

    pub(super) fn set(&self, address: Address, stamp: Stamp, now_ms: u64) {
        let (bucket, fingerprint) = self.bucket(address);
        let rank = |entry: u64| (entry >> 32 == fingerprint, entry == 0, Stamp(entry as u32).idle_ms(now_ms));
        let replaced = bucket.iter().max_by_key(|entry| rank(entry.load(Relaxed))).expect("a bucket has entries");
        replaced.store(fingerprint << 32 | u64::from(stamp.0), Relaxed);
    }
}

impl std::fmt::Debug for ReadTable {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        write!(f, "{} buckets of reads", self.0.len())
    }
}
