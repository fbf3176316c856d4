//! A group's pending entries in the order in which `XREADGROUP CLAIM` takes them: released ones first, then from the longest idle on.
//!
//! The first `CLAIM` builds the index, so other groups pay nothing for it. Its rows are the `owned` rows of a reserved consumer.
//!
//! Invariant: in an indexed group, every pending ID whose entry exists has one row. A claim drops the rows of deleted entries.

use super::rows::{CLAIM_INDEX, ClaimKey, OWNED};
use super::{ConsumerGroup, LastDelivery, Stream, StreamId};

impl Stream {
    /// Builds the index unless the group has one. The caller stores the group.
    pub fn index_claims(&mut self, group: &mut ConsumerGroup) {
        if !group.has_claim_index {
            group.has_claim_index = true;
            for (id, delivery) in Vec::from_iter(self.deliveries(*group)) {
                self.add_to_claim_index(*group, id, delivery);
            }
        }
    }

    /// The pending entries of an indexed group, in the order of claims. Some may have been deleted.
    pub fn claim_queue(&self, group: ConsumerGroup) -> impl Iterator<Item = (StreamId, LastDelivery)> {
        let ids = self.rows_of(prefix(group)).filter_map(|row| ClaimKey::id(row.part(0)));
        ids.filter_map(move |id| Some((id, self.delivery(group, id)?)))
    }

    /// An upper bound on the rows that the next claim adds or drops before it delivers anything.
    pub fn claim_index_backlog(&self, group: ConsumerGroup) -> usize {
        if !group.has_claim_index {
            return self.pending_count(group, None);
        }
        let first_sure = self.first_id().max(self.head().deleted.next().unwrap_or(StreamId::MAX));
        let existing = self.pending_ids(group, None, first_sure..=StreamId::MAX).len().min(self.length());
        self.rows_of(prefix(group)).len().saturating_sub(existing)
    }

    #[inline]
    pub(super) fn add_to_claim_index(&mut self, group: ConsumerGroup, id: StreamId, delivery: LastDelivery) {
        if group.has_claim_index {
            self.set_row(prefix(group), ClaimKey::of(id, delivery).bytes(), &[]);
        }
    }

    #[inline]
    pub fn remove_from_claim_index(&mut self, group: ConsumerGroup, id: StreamId, delivery: LastDelivery) {
        if group.has_claim_index {
            self.rows.remove_found(prefix(group), ClaimKey::of(id, delivery).bytes());
        }
    }
}

const fn prefix(group: ConsumerGroup) -> u64 {
    group.prefix(OWNED) | CLAIM_INDEX as u64
}
