//! A group's `entries-read` and `lag`. As in Redis, they are known only where no deleted entry makes the count uncertain.

use crate::keyspace::value::{ConsumerGroup, Stream, StreamHead, StreamId};

/// The properties of a stream from which the counts are computed.
#[derive(Clone, Copy, Debug)]
pub struct StreamExtent {
    head: StreamHead,
    first: StreamId,
    length: u64,
}

impl StreamExtent {
    pub fn of(stream: &Stream) -> Self {
        Self { head: stream.head(), first: stream.first_id(), length: stream.length() as u64 }
    }

    /// Updates a group for the delivery of its next entry, `id`.
    pub fn advance(&self, group: &mut ConsumerGroup, id: StreamId) {
        // Entries that the group never received may have been trimmed.
        group.read = match self.counted(*group).filter(|_| group.last >= self.first) {
            Some(read) => Some(read.wrapping_add(1)),
            None if self.head.added == 0 => group.read,
            None => self.entries_up_to(id),
        };
        group.last = id;
    }

    /// How many entries the group has yet to receive.
    pub fn lag(&self, group: ConsumerGroup) -> Option<u64> {
        if self.head.added == 0 || self.length == 0 {
            return Some(0);
        }
        if group.last < self.first && self.head.deleted < self.first {
            return Some(self.length);
        }
        let read = self.counted(group).or_else(|| self.entries_up_to(group.last))?;
        // A stream from an earlier release may have a count that is too high.
        self.head.added.checked_sub(read)
    }

    /// The group's own count, unless an entry ahead of it was deleted.
    fn counted(&self, group: ConsumerGroup) -> Option<u64> {
        group.read.filter(|_| self.head.deleted == StreamId::MIN || self.head.deleted < group.last)
    }

    fn entries_up_to(&self, id: StreamId) -> Option<u64> {
        let StreamHead { last, deleted, added } = self.head;
        let is_whole = deleted == StreamId::MIN || deleted < self.first;
        match () {
            () if added == 0 || self.length == 0 && id <= last => Some(added),
            () if id != StreamId::MIN && id < deleted => None,
            () if id >= last => (id == last).then_some(added),
            () if is_whole && id <= self.first => {
                Some(added.wrapping_sub(self.length).wrapping_add(u64::from(id == self.first)))
            }
            () => None,
        }
    }
}

/// How many entries were added to a stream up to `id`, if that can be determined.
pub fn entries_up_to(stream: &Stream, id: StreamId) -> Option<u64> {
    StreamExtent::of(stream).entries_up_to(id)
}
