//! The pending entries that `XREADGROUP CLAIM` takes: released ones, and those that have been idle for long enough.
//!
//! Pending entries are ordered by ID and have no index by time, so both functions read all of a group's.

use std::collections::BinaryHeap;

use crate::keyspace::value::{ConsumerGroup, Stream, StreamId};

/// The first `count` IDs to claim, in order. Entries that were deleted are passed over.
pub fn claimable(stream: &Stream, group: ConsumerGroup, idle_ms: u64, now_ms: u64, count: usize) -> Vec<StreamId> {
    let mut chosen = BinaryHeap::new();
    for (id, delivery) in stream.deliveries(group).filter(|(_, it)| it.is_idle(idle_ms as i64, now_ms)) {
        let candidate = (delivery.claim_order(), id);
        let is_wanted = chosen.len() < count || chosen.peek().is_some_and(|last| candidate < *last);
        if is_wanted && stream.entry(id).is_some() {
            chosen.push(candidate);
            if chosen.len() > count {
                chosen.pop();
            }
        }
    }
    chosen.into_sorted_vec().into_iter().map(|(_, id)| id).collect()
}

/// The time until the first of today's pending entries can be claimed.
pub fn next_claim_in_ms(stream: &Stream, group: ConsumerGroup, idle_ms: u64, now_ms: u64) -> Option<u64> {
    let delivery = stream.delivery(group, *claimable(stream, group, 0, now_ms, 1).first()?)?;
    Some(if delivery.is_released() { 0 } else { idle_ms.saturating_sub(now_ms.saturating_sub(delivery.date_ms())) })
}
