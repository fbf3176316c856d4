//! The memory that a node has promised to snapshots on their way to it (docs/internals/containers.md).
//!
//! Invariant (M26): a snapshot or a batch of slots is accepted only if it fits the memory that is really free, together with all others.
//! A snapshot's promise lasts in full until it has arrived, although the gauge sees its first part before that. This can only delay
//! another transfer.

use std::sync::{Arc, Mutex};

use super::memory::Memory;
use crate::net::lock;
use crate::planted::{self, Bug};

/// The sum of the promises. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Intake(Arc<Mutex<u64>>);

/// Keeps memory for one snapshot, until it is dropped.
#[derive(Debug)]
pub struct IntakePromise {
    intake: Intake,
    bytes: u64,
}

impl Intake {
    pub fn promised_bytes(&self) -> u64 {
        *lock(&self.0)
    }

    /// Promises `bytes` out of `free_bytes`, or returns how many are missing.
    pub fn promise(&self, bytes: u64, free_bytes: i64) -> Result<IntakePromise, u64> {
        let mut promised = lock(&self.0);
        let missing_bytes = promised.saturating_add(bytes).saturating_add_signed(-free_bytes);
        if missing_bytes > 0 && !planted::is(Bug::ArrivalUnreserved) {
            return Err(missing_bytes);
        }
        *promised += bytes;
        Ok(IntakePromise { intake: self.clone(), bytes })
    }
}

impl Drop for IntakePromise {
    fn drop(&mut self) {
        *lock(&self.intake.0) -= self.bytes;
    }
}

/// The part of a full cache's limit that an arriving replica or a copy of slots will get. The other replicas evict down to the rest, until this is dropped.
#[derive(Debug)]
pub struct CacheShare {
    memory: Memory,
    bytes: u64,
}

impl CacheShare {
    /// Divides the limit in proportion to the sizes. `None` unless the limit is too low for both, and eviction can make the room.
    pub fn set_aside(memory: &Memory, arriving_bytes: u64, other_bytes: u64) -> Option<Self> {
        let limit_bytes = memory.divisible_bytes();
        let all_bytes = arriving_bytes.saturating_add(other_bytes);
        if !memory.evicts() || limit_bytes == 0 || all_bytes <= limit_bytes {
            return None;
        }
        let bytes = (u128::from(limit_bytes) * u128::from(arriving_bytes) / u128::from(all_bytes)) as u64;
        let unevictable_bytes = other_bytes.saturating_sub(memory.evictable_bytes());
        (memory.is_cache() || unevictable_bytes <= limit_bytes - bytes).then(|| Self::of(memory, bytes))
    }

    /// Lowers the limit by so much.
    pub fn of(memory: &Memory, bytes: u64) -> Self {
        memory.set_aside(bytes.cast_signed());
        Self { memory: memory.clone(), bytes }
    }

    pub const fn bytes(&self) -> u64 {
        self.bytes
    }
}

impl Drop for CacheShare {
    fn drop(&mut self) {
        self.memory.set_aside(-self.bytes.cast_signed());
    }
}
