//! The node's use of memory and disk, as it is reported.
//!
//! The node's admission control compares the size of the data with `disk`. Operators and their tools expect "memory" to mean memory, so
//! reports show the resident data under that name, and the size of the data in addition.

use super::Supervisor;
use crate::protocol::reports::memory::MemoryReport;
use crate::protocol::reports::store::{ReadCounts, StoreReport};

impl Supervisor {
    /// What counts against the memory limit.
    pub fn memory_used_bytes(&self) -> u64 {
        let memory = self.memory();
        if memory.has_disk() { self.resources().budget.resident_bytes() } else { memory.used_bytes() }
    }

    /// The node's report for `INFO` and `CONFIG`.
    pub fn memory_report(&self) -> MemoryReport {
        let (used_bytes, store) = (self.memory_used_bytes(), self.store_totals());
        MemoryReport { used_bytes, store, ..self.memory().report() }
    }

    /// The present state of all stores, with the counts since startup. `None` without `disk`.
    pub fn store_totals(&self) -> Option<StoreReport> {
        let memory = Some(self.memory()).filter(|memory| memory.has_disk())?;
        let mut report = StoreReport {
            data_bytes: memory.used_bytes(),
            data_limit_bytes: memory.limit_bytes(),
            resident_bytes: self.memory_used_bytes(),
            ..StoreReport::default()
        };
        for tier in self.views().replicas().filter_map(|replica| replica.tier) {
            let (fetches, fetch_us) = (tier.fetches.fetches, tier.fetches.time.as_micros() as u64);
            let counts = ReadCounts { hits: tier.hits, misses: tier.misses, fetches, fetch_us };
            report.counts = report.counts.combine(counts, u64::saturating_add);
            report.file_bytes += tier.store.bytes;
            report.runs = report.runs.max(tier.store.runs as u64);
            report.filter_bytes += tier.store.filter_bytes;
            report.cache_bytes = report.cache_bytes.max(tier.store.cache_bytes);
            report.is_behind |= tier.is_behind;
        }
        Some(report)
    }
}
