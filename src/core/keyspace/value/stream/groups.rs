//! A stream's consumer groups, their consumers, and their pending entries lists.
//!
//! Invariants: every group and consumer has a `name` row under its number; an ID is `pending` in a group if and only if it is `owned` there
//! by the consumer that its delivery names.

use std::ops::{Range, RangeInclusive};

use super::rows::{CLAIM_INDEX, CONSUMER, GROUP, GROUPS_MAX, IdKey, NAME, OWNED, PENDING, RELEASED, id_of};
use super::{Consumer, ConsumerGroup, LastDelivery, Stream, StreamId};
use crate::keyspace::collections::packed::Iter;

/// The size of one group's prefix range, for each kind of row.
const GROUP_PREFIXES: u64 = 1 << u32::BITS;

impl Stream {
    /// The groups with their names, sorted by name.
    pub fn groups(&self) -> impl ExactSizeIterator<Item = (&[u8], ConsumerGroup)> {
        self.rows_of(GROUP).map(|row| (row.part(0), ConsumerGroup::decode(row)))
    }

    pub fn group(&self, name: &[u8]) -> Option<ConsumerGroup> {
        self.rows.find(GROUP, name).map(ConsumerGroup::decode)
    }

    /// Adds a group, whose name must be new. Returns `None` if there are too many groups.
    pub fn add_group(&mut self, name: &[u8], last: StreamId, read: Option<u64>) -> Option<ConsumerGroup> {
        let number = self.take_number(NAME, GROUPS_MAX, &[])?;
        let group = ConsumerGroup { number, has_claim_index: false, last, read };
        self.set_group(name, group);
        Some(group)
    }

    /// Stores a group's progress.
    pub fn set_group(&mut self, name: &[u8], group: ConsumerGroup) {
        self.set_row(GROUP, name, &group.encode());
    }

    /// Lowers each group's count of read entries to the number that the stream was given.
    pub fn limit_read_counts(&mut self) {
        let added = self.head().added;
        let excessive = self.groups().filter(|(_, group)| group.read > Some(added));
        for (name, group) in Vec::from_iter(excessive.map(|(name, group)| (name.to_vec(), group))) {
            self.set_group(&name, ConsumerGroup { read: Some(added), ..group });
        }
    }

    /// Removes a group with its consumers and pending entries. Returns whether it existed.
    pub fn remove_group(&mut self, name: &[u8]) -> bool {
        let Some(group) = self.group(name) else { return false };
        for prefix in [CONSUMER, NAME, PENDING, OWNED].map(|kind| group.prefix(kind)) {
            self.rows.remove_range(self.ranks(prefix..prefix + GROUP_PREFIXES));
        }
        self.rows.remove_found(NAME | u64::from(group.number), &[]);
        self.rows.remove_found(GROUP, name)
    }

    /// The consumers of a group with their names, sorted by name.
    pub fn consumers(&self, group: ConsumerGroup) -> impl ExactSizeIterator<Item = (&[u8], Consumer)> {
        self.rows_of(group.prefix(CONSUMER)).map(|row| (row.part(0), Consumer::decode(row)))
    }

    pub fn consumer(&self, group: ConsumerGroup, name: &[u8]) -> Option<Consumer> {
        self.rows.find(group.prefix(CONSUMER), name).map(Consumer::decode)
    }

    /// Adds a consumer, whose name must be new, as last seen at `seen_ms`.
    pub fn add_consumer(&mut self, group: ConsumerGroup, name: &[u8], seen_ms: u64) -> Consumer {
        let number =
            self.take_number(group.prefix(NAME), CLAIM_INDEX - 1, name).expect("no memory holds so many consumers");
        let consumer = Consumer { number, seen_ms, active_ms: None };
        self.set_consumer(group, name, consumer);
        consumer
    }

    /// Stores the times of a consumer.
    pub fn set_consumer(&mut self, group: ConsumerGroup, name: &[u8], consumer: Consumer) {
        self.set_row(group.prefix(CONSUMER), name, &consumer.encode());
    }

    /// Removes a consumer and its pending entries. Returns how many were pending.
    pub fn remove_consumer(&mut self, group: ConsumerGroup, name: &[u8]) -> Option<usize> {
        let consumer = self.consumer(group, name)?;
        let ids: Vec<StreamId> = self.pending_ids(group, Some(consumer), Self::ALL).collect();
        for id in &ids {
            self.acknowledge(group, *id);
        }
        self.rows.remove_found(group.prefix(NAME) | u64::from(consumer.number), &[]);
        self.rows.remove_found(group.prefix(CONSUMER), name);
        Some(ids.len())
    }

    /// The IDs in a range that are pending in a group, or for one of its consumers.
    pub fn pending_ids(
        &self,
        group: ConsumerGroup,
        consumer: Option<Consumer>,
        ids: RangeInclusive<StreamId>,
    ) -> impl DoubleEndedIterator<Item = StreamId> + ExactSizeIterator {
        let prefix = consumer.map_or(group.prefix(PENDING), |consumer| owned(group, consumer.number));
        let rank = |id| self.rank(prefix, IdKey::of(id).whole());
        let (start, end) = (rank(*ids.start()), ids.end().next().map_or_else(|| self.rank(prefix + 1, &[]), rank));
        self.rows.range(start..end.max(start)).map(id_of)
    }

    /// Like `pending_ids`, with the last delivery of each ID.
    pub fn pending(
        &self,
        group: ConsumerGroup,
        consumer: Option<Consumer>,
        ids: RangeInclusive<StreamId>,
    ) -> impl Iterator<Item = (StreamId, LastDelivery)> {
        self.pending_ids(group, consumer, ids).filter_map(move |id| Some((id, self.delivery(group, id)?)))
    }

    /// All pending entries of a group. Unlike [`Self::pending`], this needs no search for each.
    pub(super) fn deliveries(&self, group: ConsumerGroup) -> impl ExactSizeIterator<Item = (StreamId, LastDelivery)> {
        self.rows_of(group.prefix(PENDING)).map(|row| (id_of(row), LastDelivery::decode(row)))
    }

    /// The pending IDs that no consumer owns.
    pub fn released(&self, group: ConsumerGroup) -> impl ExactSizeIterator<Item = StreamId> {
        self.rows_of(owned(group, RELEASED)).map(id_of)
    }

    /// How many times an entry of the group was released.
    pub fn releases(&self, group: ConsumerGroup) -> u64 {
        let row = self.rows.find(group.prefix(NAME), &[]);
        row.and_then(|row| row.part(1).try_into().ok()).map_or(0, u64::from_le_bytes)
    }

    /// Makes an ID pending without a consumer, behind those that were released before.
    pub fn release(&mut self, group: ConsumerGroup, id: StreamId, count: u64) {
        let number = self.releases(group).wrapping_add(1);
        self.rows.remove_found(group.prefix(NAME), &[]);
        self.set_row(group.prefix(NAME), &[], &number.to_le_bytes());
        self.deliver(group, id, LastDelivery { consumer: RELEASED, at_ms: number, count });
    }

    /// How many ids are pending in a group, or for one of its consumers.
    pub fn pending_count(&self, group: ConsumerGroup, consumer: Option<Consumer>) -> usize {
        self.pending_ids(group, consumer, Self::ALL).len()
    }

    /// The delivery of an id that is pending.
    pub fn delivery(&self, group: ConsumerGroup, id: StreamId) -> Option<LastDelivery> {
        self.rows.find(group.prefix(PENDING), IdKey::of(id).whole()).map(LastDelivery::decode)
    }

    /// The name of the consumer that received a delivery. It is empty for a released entry.
    pub fn recipient(&self, group: ConsumerGroup, delivery: LastDelivery) -> &[u8] {
        if delivery.is_released() {
            return &[];
        }
        self.rows.find(group.prefix(NAME) | u64::from(delivery.consumer), &[]).map_or(&[], |row| row.part(1))
    }

    /// Records a delivery and makes the ID pending, replacing any previous owner.
    pub fn deliver(&mut self, group: ConsumerGroup, id: StreamId, delivery: LastDelivery) {
        let (key, prefix) = (IdKey::of(id), group.prefix(PENDING));
        let before = match self.rows.search(prefix, key.whole()) {
            Ok(rank) => {
                let before = self.rows.get(rank).map(LastDelivery::decode);
                self.rows.overwrite(rank, 1, &delivery.encode());
                before
            }
            Err(rank) => {
                self.rows.insert(rank, prefix, &[key.whole().into(), delivery.encode()[..].into()]);
                None
            }
        };
        if let Some(before) = before {
            self.remove_from_claim_index(group, id, before);
        }
        self.add_to_claim_index(group, id, delivery);
        let before = before.map(|before| before.consumer);
        if before != Some(delivery.consumer) {
            if let Some(consumer) = before {
                self.rows.remove_found(owned(group, consumer), key.whole());
            }
            self.set_row(owned(group, delivery.consumer), key.whole(), &[]);
        }
    }

    /// Removes an ID from the pending entries. Returns whether it was pending.
    pub fn acknowledge(&mut self, group: ConsumerGroup, id: StreamId) -> bool {
        let Some(delivery) = self.delivery(group, id) else { return false };
        let key = IdKey::of(id);
        self.remove_from_claim_index(group, id, delivery);
        self.rows.remove_found(owned(group, delivery.consumer), key.whole());
        self.rows.remove_found(group.prefix(PENDING), key.whole())
    }

    /// Allocates the lowest free number under a prefix, and adds its `name` row. Numbers are reused, so churn never exhausts them.
    fn take_number(&mut self, prefix: u64, most: u32, name: &[u8]) -> Option<u32> {
        let ranks = self.ranks(prefix + 1..prefix + GROUP_PREFIXES);
        // Before the first gap, each number is its index plus one.
        let (mut low, mut high) = (0, ranks.len());
        while low < high {
            let middle = usize::midpoint(low, high);
            match self.rows.get(ranks.start + middle)?.prefix() - prefix == middle as u64 + 1 {
                true => low = middle + 1,
                false => high = middle,
            }
        }
        let number = u32::try_from(low + 1).ok().filter(|number| *number <= most)?;
        self.set_row(prefix | u64::from(number), &[], name);
        Some(number)
    }

    fn ranks(&self, prefixes: Range<u64>) -> Range<usize> {
        self.rank(prefixes.start, &[])..self.rank(prefixes.end, &[])
    }

    pub(super) fn rows_of(&self, prefix: u64) -> Iter<'_, 8, 2> {
        self.rows.range(self.ranks(prefix..prefix + 1))
    }
}

const fn owned(group: ConsumerGroup, consumer: u32) -> u64 {
    group.prefix(OWNED) | consumer as u64
}
