//! The batch of entries that arrived since the last turn and are about to be proposed.
//!
//! Requests that arrive together share one log entry: see [`Pack`]. A read that follows writes is positioned between two log entries, so
//! the requests before and after it never share a pack.

use bytes::Bytes;

use super::writing::ceiling::LoggedCeiling;
use super::writing::scripts::LoggedSources;
use crate::keyspace::{Entry, Pack};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::memory::InFlight;
use crate::node::memory::permits::Permit;
use crate::topology::{Level, LogTime};

/// A larger request gets its own log entry, which saves copying it.
const PACKED_BYTES_MAX: usize = 4 << 10;
/// A pack is sealed above this size, because messages and disk writes can be split only between log entries.
const PACK_BYTES_MAX: usize = 64 << 10;

/// A request that waits for its entry to be applied.
#[derive(Debug)]
pub struct EntryWaiter {
    pub ticket: Ticket,
    pub deadline: Moment,
    /// Whether its user is charged for the time that applying it takes.
    pub is_timed: bool,
    /// Counts the entry as used memory while the request waits.
    pub _in_flight: Option<InFlight>,
    pub permit: Permit,
}

impl EntryWaiter {
    /// A waiter whose entry does not count as used memory.
    pub fn new(ticket: Ticket, deadline: Moment) -> Self {
        Self { ticket, deadline, is_timed: false, _in_flight: None, permit: Permit::default() }
    }
}

/// An entry's position in the batch.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Position {
    /// The offset of its log entry in the batch.
    pub entry: usize,
    /// Its offset within that log entry's pack.
    pub part: u32,
}

/// The entries to propose, in arrival order.
#[derive(Debug, Default)]
pub struct Proposals {
    sealed: Vec<Bytes>,
    pack: Pack,
    waiting: Vec<(Position, EntryWaiter)>,
    /// Whether the batch contains a tick entry.
    has_tick: bool,
    /// Whether the batch contains an entry with the wall clock's offset.
    has_offset: bool,
    sources: LoggedSources,
    ceiling: LoggedCeiling,
    /// The batch's last entry that must be logged even if the batch is rejected.
    required: Option<Bytes>,
    /// Such an entry of an earlier batch. It waits outside the batch, or the engine would retry it without a pause.
    rejected: Option<Bytes>,
}

impl Proposals {
    pub const fn logged_sources(&self) -> &LoggedSources {
        &self.sources
    }

    /// Adds an unpacked log entry, with the requests that wait for it.
    pub fn push(&mut self, entry: impl Into<Bytes>, waiting: impl IntoIterator<Item = EntryWaiter>) {
        let position = Position { entry: self.seal(), part: 0 };
        self.sealed.push(entry.into());
        self.waiting.extend(waiting.into_iter().map(|waiting| (position, waiting)));
    }

    /// Encodes a small entry and adds it unpacked.
    pub fn push_entry(&mut self, entry: &Entry<'_>, level: Level, waiting: Option<EntryWaiter>) {
        let mut data = Vec::with_capacity(32);
        entry.encode(level, &mut data);
        self.push(data, waiting);
    }

    /// Adds an entry that is retried ahead of later batches if this one is rejected.
    pub fn push_required(&mut self, entry: &Entry<'_>, level: Level) {
        self.push_entry(entry, level, None);
        self.required = self.sealed.last().cloned();
    }

    /// Offers the required entry of a rejected batch to `append`, which returns whether the log took it.
    #[inline]
    pub fn retry_rejected(&mut self, append: impl FnOnce(Bytes) -> bool) {
        self.rejected.take_if(|entry| append(entry.clone()));
    }

    /// Adds a tick entry, unless the batch has one.
    pub fn push_tick(&mut self, time: LogTime, level: Level) {
        if !std::mem::replace(&mut self.has_tick, true) {
            self.push_entry(&Entry::Tick { time }, level, None);
        }
    }

    /// Adds an entry with the wall clock's offset, unless the batch has one.
    pub fn push_offset(&mut self, time: LogTime, distance_ms: i64, level: Level) {
        if !std::mem::replace(&mut self.has_offset, true) {
            self.push_entry(&Entry::Clock { time, distance_ms }, level, None);
        }
    }

    /// Adds an entry with a payload of `payload_bytes`, packed if that is small. `waiting` is called with the entry's length in bytes.
    #[inline]
    pub fn add(
        &mut self,
        entry: &Entry<'_>,
        payload_bytes: usize,
        level: Level,
        waiting: impl FnOnce(usize) -> Option<EntryWaiter>,
    ) {
        if payload_bytes <= PACKED_BYTES_MAX {
            return self.pack(entry, level, waiting);
        }
        let mut data = Vec::with_capacity(payload_bytes + 64);
        entry.encode(level, &mut data);
        let waiting = waiting(data.len());
        self.push(data, waiting);
    }

    /// Adds an entry to the current pack. `waiting` is called with its length in bytes.
    pub fn pack(&mut self, entry: &Entry<'_>, level: Level, waiting: impl FnOnce(usize) -> Option<EntryWaiter>) {
        let position = Position { entry: self.sealed.len(), part: self.pack.entries() };
        let bytes = self.pack.push(entry, level);
        self.waiting.extend(waiting(bytes).map(|waiting| (position, waiting)));
        if self.pack.bytes() > PACK_BYTES_MAX {
            self.seal();
        }
    }

    /// Closes the current pack, so that later entries go into a new one. Returns the number of log entries so far.
    pub fn seal(&mut self) -> usize {
        self.sealed.extend(self.pack.take());
        self.sealed.len()
    }

    pub fn is_empty(&self) -> bool {
        self.sealed.is_empty() && self.pack.entries() == 0
    }

    pub fn waiting(&self) -> usize {
        self.waiting.len()
    }

    /// Their deadlines, in order of arrival.
    pub fn deadlines(&self) -> impl ExactSizeIterator<Item = Moment> + '_ {
        self.waiting.iter().map(|(_, waiter)| waiter.deadline)
    }

    /// The size of all entries.
    pub fn bytes(&self) -> u64 {
        (self.sealed.iter().map(Bytes::len).sum::<usize>() + self.pack.bytes()) as u64
    }

    /// The script sources in this batch and in earlier ones.
    pub const fn sources(&mut self) -> &mut LoggedSources {
        &mut self.sources
    }

    /// The ceiling in this batch or an earlier one.
    pub const fn ceiling(&mut self) -> &mut LoggedCeiling {
        &mut self.ceiling
    }

    /// Takes the log entries. Follow it with [`Self::take_waiting`] if they were appended to the log, and [`Self::reject`] if not.
    pub fn take_entries(&mut self) -> Vec<Bytes> {
        self.seal();
        (self.has_tick, self.has_offset) = (false, false);
        self.ceiling.end_batch();
        std::mem::take(&mut self.sealed)
    }

    /// Takes the requests that wait for those entries.
    pub fn take_waiting(&mut self) -> impl Iterator<Item = (Position, EntryWaiter)> {
        self.required = None;
        self.rejected = None;
        self.waiting.drain(..)
    }

    /// Like [`Self::discard`], but keeps a required entry.
    pub fn reject(&mut self) -> Vec<Ticket> {
        let required = self.required.take().or(self.rejected.take());
        let tickets = self.discard();
        self.rejected = required;
        tickets
    }

    /// Drops the batch, whose writes definitely take no effect. Returns their tickets.
    pub fn discard(&mut self) -> Vec<Ticket> {
        self.take_entries();
        self.sources = LoggedSources::default();
        self.ceiling.forget();
        self.take_waiting().map(|(_, waiting)| waiting.ticket).collect()
    }
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::keyspace::unpack;
    use crate::topology::ShardId;

    fn tick(time: u64) -> Entry<'static> {
        Entry::Tick { time: LogTime(time) }
    }

    fn encoded(time: u64) -> Vec<u8> {
        let mut bytes = Vec::new();
        tick(time).encode(Level::FIRST, &mut bytes);
        bytes
    }

    fn waiting(id: u64) -> Option<EntryWaiter> {
        let (connection, connection_generation, client, generation, shard) = (0, 0, 0, 0, ShardId(1));
        let ticket = Ticket { connection, connection_generation, id, client, generation, shard };
        Some(EntryWaiter::new(ticket, Moment::at(Duration::ZERO)))
    }

    #[test]
    fn each_waiter_has_the_position_of_its_entry() {
        let mut proposals = Proposals::default();
        assert!(proposals.is_empty());
        for id in 0..40 {
            match id % 10 {
                3 => proposals.push(encoded(id), waiting(id)),
                7 => drop(proposals.seal()),
                _ => proposals.pack(&tick(id), Level::FIRST, |_| waiting(id).filter(|_| id % 10 != 5)),
            }
        }
        assert!(!proposals.is_empty());
        assert_eq!(proposals.waiting(), 32);
        let entries = proposals.take_entries();
        assert_eq!(entries.len(), 13);
        for (position, waiting) in proposals.take_waiting() {
            let found = unpack(&entries[position.entry]).nth(position.part as usize).unwrap();
            assert_eq!(found.unwrap(), encoded(waiting.ticket.id));
        }
        assert!(proposals.is_empty() && proposals.take_entries().is_empty());
    }

    #[test]
    fn what_follows_a_seal_is_in_another_entry_of_the_log() {
        let mut proposals = Proposals::default();
        assert_eq!(proposals.seal(), 0);
        (0..3).for_each(|id| proposals.pack(&tick(id), Level::FIRST, |_| None));
        assert_eq!((proposals.seal(), proposals.seal()), (1, 1));
        (0..3).for_each(|id| proposals.pack(&tick(id), Level::FIRST, |_| None));
        assert_eq!(proposals.take_entries().len(), 2);
    }

    #[test]
    fn packs_are_limited_in_size() {
        let mut proposals = Proposals::default();
        let each = encoded(0).len();
        let count = 3 * PACK_BYTES_MAX / each;
        (0..count).for_each(|_| proposals.pack(&tick(0), Level::FIRST, |_| None));
        let entries = proposals.take_entries();
        assert!(entries.len() > 3 && entries.iter().all(|entry| entry.len() < PACK_BYTES_MAX + 2 * each));
    }
}
