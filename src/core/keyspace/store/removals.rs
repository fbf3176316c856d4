//! Versions of absent keys in a whole (single-slot) database, for `WATCH`.
//!
//! An absent key has the version of the last removal from its slot. In a whole database that would be the last removal of any key, so a
//! transaction that watches an absent key would rarely succeed. Therefore its keys are hashed into as many buckets as there are slots.
//!
//! Snapshots keep the buckets. A migration or a flush discards them, and all fall back to the slot's last removal, which is never too old.

use super::record::HashPosition;
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::store::fields::Fields;
use crate::topology::SLOT_COUNT;

/// The version of the last removal in each bucket of keys.
#[derive(Clone, Debug)]
pub struct LastRemovals {
    /// The version of buckets that are not listed.
    floor: u64,
    buckets: ChunkMap<(u16, u64)>,
}

impl LastRemovals {
    /// Starts with all buckets at `floor`, the version of the last removal so far.
    pub fn new(floor: u64) -> Self {
        Self { floor, buckets: ChunkMap::default() }
    }

    /// The version of an absent key.
    pub fn version(&self, position: HashPosition) -> u64 {
        let bucket = bucket_of(position);
        self.buckets.find(|(other, _)| other.cmp(&bucket)).map_or(self.floor, |(_, version)| *version)
    }

    /// Records the removal of a key.
    pub fn note(&mut self, position: HashPosition, version: u64) {
        self.set(bucket_of(position), version);
    }

    /// Whether the bucket of a key has a version of its own.
    pub fn lists(&self, position: HashPosition) -> bool {
        self.buckets.find(|(other, _)| other.cmp(&bucket_of(position))).is_some()
    }

    /// Returns the bucket of a key to the floor.
    pub fn forget(&mut self, position: HashPosition) {
        self.buckets.remove(|(other, _)| other.cmp(&bucket_of(position)));
    }

    /// Appends `u64 floor`, then `u16 bucket | u64 version` for each.
    pub fn put(&self, out: &mut Vec<u8>) {
        out.extend_from_slice(&self.floor.to_le_bytes());
        for (bucket, version) in self.buckets.iter() {
            out.extend_from_slice(&bucket.to_le_bytes());
            out.extend_from_slice(&version.to_le_bytes());
        }
    }

    /// Reads what [`put`](Self::put) wrote.
    pub fn read(bytes: &[u8]) -> Result<Self, &'static str> {
        let mut fields = Fields(bytes);
        let mut removals = Self::new(fields.get()?);
        while !fields.0.is_empty() {
            removals.set(fields.get()?, fields.get()?);
        }
        Ok(removals)
    }

    fn set(&mut self, bucket: u16, version: u64) {
        self.buckets.insert((bucket, version), |(other, _)| other.cmp(&bucket));
    }
}

const fn bucket_of(position: HashPosition) -> u16 {
    (position.0 % SLOT_COUNT as u32) as u16
}
