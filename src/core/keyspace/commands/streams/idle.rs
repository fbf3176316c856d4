//! The pending entries that `XREADGROUP CLAIM` takes: released ones, and those that have been idle for long enough.

use super::groups::Visit;
use crate::keyspace::value::{ConsumerGroup, Stream, StreamId};

/// The first `count` IDs to claim, in order. Entries that were deleted are passed over, now and in later claims.
pub fn claimable(visit: &mut Visit<'_>, idle_ms: u64, count: usize) -> Vec<StreamId> {
    visit.stream.index_claims(&mut visit.group);
    let mut chosen = Vec::new();
    let mut deleted = Vec::new();
    for (id, delivery) in visit.stream.claim_queue(visit.group) {
        if chosen.len() == count || !delivery.is_idle(idle_ms as i64, visit.now_ms) {
            break;
        }
        match visit.stream.entry(id) {
            Some(_) => chosen.push(id),
            None => deleted.push((id, delivery)),
        }
    }
    for (id, delivery) in deleted {
        visit.stream.remove_from_claim_index(visit.group, id, delivery);
    }
    chosen
}

/// The time until a claim may find one of today's pending entries.
pub fn next_claim_in_ms(stream: &Stream, group: ConsumerGroup, idle_ms: u64, now_ms: u64) -> Option<u64> {
    if !group.has_claim_index() {
        // The stream was replaced under a waiting client, whose next attempt builds the index.
        return Some(0);
    }
    let (_, delivery) = stream.claim_queue(group).next()?;
    Some(if delivery.is_released() { 0 } else { idle_ms.saturating_sub(now_ms.saturating_sub(delivery.date_ms())) })
}
