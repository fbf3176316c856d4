//! Active expiry: log entries remove expired keys as fast as they expire, without stalling any replica's engine.
//!
//! A leader logs one batch, and the next once it has applied that one, so no replica has more than two to apply at once. The
//! work per 100 ms is bounded, to leave CPU time for requests.

use super::Context;
use crate::keyspace::{Address, Entry};
use crate::node::tier::Search;
use crate::topology::LogIndex;

/// Roughly how many keys and fields all shards of a node together remove per batch. That takes half a millisecond.
pub const REMOVALS_MAX: usize = 256;
/// The most batches per shard between two periodic expiry checks.
const BATCHES_MAX: u32 = 64;

/// A leader's progress in removing expired keys.
#[derive(Clone, Copy, Debug, Default)]
pub struct Sweeping {
    /// Batches left until the next periodic check.
    batches: u32,
    /// Keys and fields per batch.
    removals_max: usize,
    /// Whether the pending proposals include a batch.
    is_proposed: bool,
    /// The last batch is applied once this index is.
    until: LogIndex,
}

impl Sweeping {
    /// Called when the proposals were appended to the log, whose last index is now `last`.
    pub const fn proposed(&mut self, last: LogIndex) {
        if self.is_proposed {
            (self.is_proposed, self.until) = (false, last);
        }
    }

    /// Whether it logs no batch before the next periodic check.
    pub const fn is_idle(&self) -> bool {
        self.batches == 0
    }

    /// On a leader: refills the batch budget and starts removing expired data.
    pub fn begin(&mut self, removals_max: usize, on_disk: &mut Search<usize, Vec<Address>>, cx: &mut Context<'_, '_>) {
        (self.batches, self.removals_max) = (BATCHES_MAX, removals_max);
        self.resume(on_disk, cx);
    }

    /// On a leader: logs the next batch, if the previous one is applied and expired data remains.
    pub fn resume(&mut self, on_disk: &mut Search<usize, Vec<Address>>, cx: &mut Context<'_, '_>) {
        if self.batches == 0 || self.is_proposed || cx.log.state_index() < self.until {
            return;
        }
        let Some(keyspace) = cx.log.led_keyspace() else { return };
        let (time, level) = (cx.clock(), cx.log.entry_level());
        if keyspace.is_tiered() {
            let is_due = keyspace.next_expiry().is_some_and(|at| at <= time) && !cx.log.health().is_damaged();
            let Some(due) = on_disk.take().or_else(|| (!is_due).then(Vec::new)) else {
                on_disk.want(self.removals_max);
                return;
            };
            let mut addresses = Vec::new();
            due.iter().for_each(|address| address.encode(&mut addresses));
            if self.count_batch(!due.is_empty()) {
                cx.proposals.pack(&Entry::Expire { time, addresses: &addresses }, level, |_| None);
            }
            return;
        }
        let due = keyspace.due_sweeps(time, self.removals_max);
        self.count_batch(!due.is_empty());
        for (slot, keys_max) in due {
            cx.proposals.pack(&Entry::Sweep { time, slot, keys_max }, level, |_| None);
        }
    }

    const fn count_batch(&mut self, has_any: bool) -> bool {
        (self.batches, self.is_proposed) = (if has_any { self.batches - 1 } else { 0 }, has_any);
        has_any
    }
}
