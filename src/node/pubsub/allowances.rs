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

    /// Sends a worker its allowance if that has changed. It gets half of what is free, because others may subscribe meanwhile.
    pub fn send(&mut self, key: u32, used_bytes: usize, out: &mut dyn Outlets) {
        let worker = self.workers.entry(key).or_default();
        let free_steps = self.limit_bytes.map(|limit| limit.saturating_sub(used_bytes) / 2 / STEP_BYTES);
        let bytes = free_steps.map(|free| (worker.topic_bytes.div_ceil(STEP_BYTES) + free).max(1) * STEP_BYTES);
        if std::mem::replace(&mut worker.sent_bytes, bytes) != bytes {
            out.send(key, FromHub::Allowance { bytes: bytes.map_or(u64::MAX, |bytes| bytes as u64) });
        }
    }
}
