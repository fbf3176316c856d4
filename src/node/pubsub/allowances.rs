//! Tells each proxy worker how much of the node's memory its subscriptions may take (docs/internals/containers.md).
//!
//! The workers enforce that, because a node that refused a subscription would lose its messages.

use std::collections::BTreeMap;

use super::Outlets;
use crate::protocol::internal::pubsub::FromHub;

/// Allowances change in such steps, so that few are sent. Each worker has at least one.
const STEP_BYTES: usize = 64 << 10;

#[derive(Default)]
struct Worker {
    topic_bytes: usize,
    sent_bytes: Option<usize>,
}

#[derive(Default)]
pub struct Allowances {
    limit_bytes: Option<usize>,
    workers: BTreeMap<u32, Worker>,
}

impl Allowances {
    pub const fn limit(&mut self, bytes: Option<usize>) {
        self.limit_bytes = bytes;
    }

    pub fn count(&mut self, key: u32, bytes: usize, is_added: bool) {
        let worker = self.workers.entry(key).or_default();
        worker.topic_bytes = if is_added { worker.topic_bytes + bytes } else { worker.topic_bytes - bytes };
    }

    pub fn forget(&mut self, key: u32) {
        self.workers.remove(&key);
    }

    /// Sends a worker its allowance if that has changed.
    pub fn send(&mut self, key: u32, used_bytes: usize, out: &mut dyn Outlets) {
        let bytes = self.allowance_of(key, used_bytes);
        let worker = self.workers.entry(key).or_default();
        if std::mem::replace(&mut worker.sent_bytes, bytes) != bytes {
            out.send(key, FromHub::Allowance { bytes: bytes.map_or(u64::MAX, |bytes| bytes as u64) });
        }
    }

    /// What a worker has, plus its part of what is free, because all workers may subscribe at once. One may always join, so that part is
    /// at most half.
    fn allowance_of(&mut self, key: u32, used_bytes: usize) -> Option<usize> {
        let own_steps = self.workers.entry(key).or_default().topic_bytes.div_ceil(STEP_BYTES);
        let half_steps = self.limit_bytes?.saturating_sub(used_bytes) / 2 / STEP_BYTES;
        let free_steps = (2 * half_steps).div_ceil(self.workers.len().max(2));
        Some((own_steps + free_steps).max(1) * STEP_BYTES)
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn workers_that_subscribe_at_once_share_what_is_free() {
        const LIMIT_BYTES: usize = 20 << 20;
        for workers in [1, 2, 16, 100] {
            let mut allowances = Allowances::default();
            allowances.limit(Some(LIMIT_BYTES));
            (0..workers).for_each(|key| allowances.count(key, 0, true));
            let total: usize = (0..workers).map(|key| allowances.allowance_of(key, 0).unwrap()).sum();
            assert!(
                (LIMIT_BYTES / 2..=LIMIT_BYTES + workers as usize * STEP_BYTES).contains(&total),
                "{workers}: {total}"
            );
        }
    }
}
