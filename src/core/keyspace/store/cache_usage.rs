//! How much of a tiered shard's data is in memory, and how much of that is not on disk yet.

use std::ops::{AddAssign, SubAssign};

/// Sums over tables. All sizes are counted bytes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct CacheUsage {
    pub cold_keys: u64,
    /// The cold keys, and the values that resident heads stand for.
    pub disk_only_bytes: u64,
    pub resident_bytes: u64,
    /// The part of the resident bytes that is in queues. The two sizes below leave them out.
    pub queue_bytes: u64,
    /// What the next checkpoint will write.
    pub dirty_addresses: u64,
    pub dirty_bytes: u64,
    /// What the running checkpoint writes.
    pub writing_bytes: u64,
}

impl CacheUsage {
    /// Roughly what could be dropped from memory now.
    pub const fn clean_bytes(&self) -> u64 {
        self.resident_bytes.saturating_sub(self.queue_bytes + self.dirty_bytes + self.writing_bytes)
    }

    fn combine(&mut self, other: Self, operation: fn(&mut u64, u64)) {
        operation(&mut self.cold_keys, other.cold_keys);
        operation(&mut self.disk_only_bytes, other.disk_only_bytes);
        operation(&mut self.resident_bytes, other.resident_bytes);
        operation(&mut self.queue_bytes, other.queue_bytes);
        operation(&mut self.dirty_addresses, other.dirty_addresses);
        operation(&mut self.dirty_bytes, other.dirty_bytes);
        operation(&mut self.writing_bytes, other.writing_bytes);
    }
}

impl AddAssign for CacheUsage {
    fn add_assign(&mut self, other: Self) {
        self.combine(other, u64::add_assign);
    }
}

impl SubAssign for CacheUsage {
    fn sub_assign(&mut self, other: Self) {
        self.combine(other, u64::sub_assign);
    }
}
