//! What differs between two versions of a stream: its entries, and each group's consumers and pending entries.

use std::collections::BTreeMap;

use super::rows::{CONSUMER, ENTRY, GROUPS_MAX, NAME, PENDING, RELEASED, id_of};
use super::{ConsumerGroup, Stream, StreamEntry, StreamId};
use crate::keyspace::value::patch::changed_items;

const KIND_MASK: u64 = 0xff << 56;

#[derive(Debug, Default)]
pub struct StreamChanges<'a> {
    /// New entries, and those whose fields differ, in order.
    pub added: Vec<StreamEntry<'a>>,
    pub removed: Vec<StreamId>,
    /// By group number.
    groups: BTreeMap<u32, GroupChanges<'a>>,
}

#[derive(Clone, Debug, Default)]
pub struct GroupChanges<'a> {
    /// The consumers that were added or removed.
    pub consumers: Vec<&'a [u8]>,
    /// The IDs that became pending, were delivered again or were acknowledged.
    pub pending: Vec<StreamId>,
    /// The consumers that have taken over another's number, so that equal rows may mean different things.
    successors: Vec<&'a [u8]>,
}

impl<'a> StreamChanges<'a> {
    /// The IDs whose delivery has changed in any group.
    pub fn pending_ids(&self) -> impl Iterator<Item = StreamId> {
        self.groups.values().flat_map(|group| group.pending.iter().copied())
    }

    /// The changes between two groups of the same name, or `None` if they cannot be compared.
    pub fn of_group(&self, stream: &Stream, new: ConsumerGroup, base: ConsumerGroup) -> Option<GroupChanges<'a>> {
        if new.number != base.number {
            return None;
        }
        let mut changes = self.groups.get(&new.number).cloned().unwrap_or_default();
        for name in &changes.successors {
            let consumer = stream.consumer(new, name)?;
            let held = stream.pending_ids(new, Some(consumer), Stream::ALL);
            changes.pending.extend(held);
        }
        changes.pending.sort_unstable();
        changes.pending.dedup();
        Some(changes)
    }
}

impl Stream {
    pub fn changes_from<'a>(&'a self, base: &'a Self) -> StreamChanges<'a> {
        let mut changes = StreamChanges::default();
        for (before, after) in changed_items(&self.rows, &base.rows) {
            let Some(row) = after.or(before) else { continue };
            let is_in_both = before.is_some() && after.is_some();
            let number = (row.prefix() >> u32::BITS) as u32 & GROUPS_MAX;
            match row.prefix() & KIND_MASK {
                ENTRY if after.is_some() => changes.added.push(StreamEntry::of(row)),
                ENTRY => changes.removed.push(id_of(row)),
                PENDING => changes.groups.entry(number).or_default().pending.push(id_of(row)),
                CONSUMER if !is_in_both => changes.groups.entry(number).or_default().consumers.push(row.part(0)),
                NAME if is_in_both && row.prefix() as u32 != RELEASED => {
                    changes.groups.entry(number).or_default().successors.push(row.part(1));
                }
                _ => {}
            }
        }
        changes
    }

    /// The changes that create a group.
    pub fn whole_group(&self, group: ConsumerGroup) -> GroupChanges<'_> {
        GroupChanges {
            consumers: self.consumers(group).map(|(name, _)| name).collect(),
            pending: self.pending_ids(group, None, Self::ALL).collect(),
            successors: Vec::new(),
        }
    }
}
