//! Slots that cross-shard transactions have locked, for `status`.

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::internal::control::LockReport;
use crate::protocol::prose::count_of;
use crate::topology::{Catalog, ShardName, Slot};

/// Locks of this age are reported. A lock normally lasts a millisecond or two, or a second during a failover.
const REMARKABLE_MS: u64 = 1000;

/// The locks that one coordinator has in a shard.
#[derive(Debug, Serialize)]
pub struct LockStatus {
    coordinator: ShardName,
    coordinator_has_leader: bool,
    slots: Vec<Slot>,
    oldest_ms: u64,
}

impl LockStatus {
    pub fn of(report: &LockReport, gathered: &Gathered, catalog: &Catalog) -> Self {
        Self {
            coordinator: ShardName::new(&catalog.label_of(report.coordinator)),
            coordinator_has_leader: gathered.leader(report.coordinator).is_some(),
            slots: report.slots.clone(),
            oldest_ms: report.oldest_ms,
        }
    }

    /// A warning if the locks are old.
    pub fn remark(&self, shard: &ShardName) -> Option<String> {
        let Self { coordinator, slots, oldest_ms, .. } = self;
        let why = if self.coordinator_has_leader { "whose leader has not ended them" } else { "which has no leader" };
        let (slots, seconds) = (count_of(slots.len(), "slot"), oldest_ms / 1000);
        (*oldest_ms >= REMARKABLE_MS).then(|| {
            format!("shard {shard}: {slots} locked for {seconds} s by transactions of shard {coordinator}, {why}")
        })
    }
}
