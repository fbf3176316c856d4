//! The row formats in a stream's tree. The top byte of an item's prefix is its kind. Numbers in the second part are little endian.
//!
//! | kind | rest of the prefix | first part | second part |
//! | --- | --- | --- | --- |
//! | head | | | last id, greatest deleted id, entries added |
//! | head | 1 to 4 | [the producers' messages](super::producers) | |
//! | group | | name | number and flags, last delivered id, entries read |
//! | consumer | group | name | number, when seen, when active |
//! | name | group, consumer | | the consumer's name |
//! | pending | group | id | consumer, when delivered, how often |
//! | owned | group, consumer | id | |
//! | owned | group, [`CLAIM_INDEX`] | [`ClaimKey`] | |
//! | entry | upper seven bytes of the id's time | rest of the id | [fields and values](super::fields) |
//!
//! Groups and consumers are numbered from 1, so that a long name is stored only twice, not with every pending entry. Group numbers also
//! have `name` rows, as if they were the consumers of a group 0.
//!
//! Consumer 0 owns the pending entries that `XNACK` has released. Their time of delivery is their number in the order of releases, and the
//! `name` row of consumer 0 holds the last such number.

use super::{EntryFields, StreamId};
use crate::keyspace::collections::packed::PackedItem;

pub(super) type StreamRow<'a> = PackedItem<'a, 8>;

const KIND_SHIFT: u32 = 56;
pub(super) const HEAD: u64 = 0;
pub(super) const PRODUCERS: u64 = 1;
pub(super) const MESSAGE: u64 = 2;
pub(super) const BY_PRODUCER: u64 = 3;
pub(super) const BY_AGE: u64 = 4;
pub(super) const GROUP: u64 = 1 << KIND_SHIFT;
pub(super) const CONSUMER: u64 = 2 << KIND_SHIFT;
pub(super) const NAME: u64 = 3 << KIND_SHIFT;
pub(super) const PENDING: u64 = 4 << KIND_SHIFT;
pub(super) const OWNED: u64 = 5 << KIND_SHIFT;
pub(super) const ENTRY: u64 = 6 << KIND_SHIFT;
/// A group's number has 24 bits.
pub(super) const GROUPS_MAX: u32 = (1 << 24) - 1;
/// The consumer that owns released entries.
pub(super) const RELEASED: u32 = 0;
/// The consumer number under which the [claim index](super::claim_index) is stored.
pub(super) const CLAIM_INDEX: u32 = u32::MAX;
/// A flag in the word that holds a group's number.
const HAS_CLAIM_INDEX: u64 = 1 << 32;
/// Marks an unknown number.
const NONE: u64 = u64::MAX;

/// A stream's metadata.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct StreamHead {
    /// The last ID. No existing entry has a greater one, and a new entry must.
    pub last: StreamId,
    /// The greatest id that `XDEL` has deleted.
    pub deleted: StreamId,
    /// How many entries were ever added.
    pub added: u64,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct ConsumerGroup {
    pub(super) number: u32,
    pub(super) has_claim_index: bool,
    /// The last id that was delivered.
    pub last: StreamId,
    /// How many entries were added up to `last`, if known.
    pub read: Option<u64>,
}

/// A consumer. Times are wall-clock milliseconds.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Consumer {
    pub(super) number: u32,
    /// When it last asked for entries.
    pub seen_ms: u64,
    /// When it last received an entry.
    pub active_ms: Option<u64>,
}

/// An entry that was delivered and is not acknowledged.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct LastDelivery {
    pub(super) consumer: u32,
    pub(super) at_ms: u64,
    pub count: u64,
}

impl StreamHead {
    #[inline]
    pub(super) fn encode(self) -> [u8; 40] {
        encode([self.last.ms, self.last.sequence, self.deleted.ms, self.deleted.sequence, self.added])
    }

    #[inline]
    pub(super) fn decode(row: StreamRow<'_>) -> Self {
        let [ms, sequence, deleted_ms, deleted_sequence, added] = decode(row);
        let deleted = StreamId { ms: deleted_ms, sequence: deleted_sequence };
        Self { last: StreamId { ms, sequence }, deleted, added }
    }
}

impl ConsumerGroup {
    pub(super) fn encode(self) -> [u8; 32] {
        let flags = if self.has_claim_index { HAS_CLAIM_INDEX } else { 0 };
        encode([u64::from(self.number) | flags, self.last.ms, self.last.sequence, self.read.unwrap_or(NONE)])
    }

    pub(super) fn decode(row: StreamRow<'_>) -> Self {
        let [number, ms, sequence, read] = decode(row);
        let has_claim_index = number & HAS_CLAIM_INDEX != 0;
        Self { number: number as u32 & GROUPS_MAX, has_claim_index, last: StreamId { ms, sequence }, read: known(read) }
    }

    pub const fn has_claim_index(self) -> bool {
        self.has_claim_index
    }

    /// The prefix of the group's rows of one kind. The prefixes of its consumers follow it.
    pub(super) const fn prefix(self, kind: u64) -> u64 {
        kind | (self.number as u64) << u32::BITS
    }
}

impl Consumer {
    pub(super) fn encode(self) -> [u8; 24] {
        encode([self.number.into(), self.seen_ms, self.active_ms.unwrap_or(NONE)])
    }

    pub(super) fn decode(row: StreamRow<'_>) -> Self {
        let [number, seen_ms, active_ms] = decode(row);
        Self { number: number as u32, seen_ms, active_ms: known(active_ms) }
    }
}

impl LastDelivery {
    pub const fn to(consumer: Consumer, at_ms: u64, count: u64) -> Self {
        Self { consumer: consumer.number, at_ms, count }
    }

    /// Whether `XNACK` has taken the entry from its consumer.
    pub const fn is_released(self) -> bool {
        self.consumer == RELEASED
    }

    /// The wall-clock time of the delivery, or zero for a released entry.
    pub const fn date_ms(self) -> u64 {
        if self.is_released() { 0 } else { self.at_ms }
    }

    /// Whether the delivery was at least `idle_ms_min` ago, or the entry is released.
    pub fn is_idle(self, idle_ms_min: i64, now_ms: u64) -> bool {
        self.is_released() || i128::from(now_ms.saturating_sub(self.at_ms)) >= idle_ms_min.into()
    }

    pub(super) fn encode(self) -> [u8; 24] {
        encode([self.consumer.into(), self.at_ms, self.count])
    }

    pub(super) fn decode(row: StreamRow<'_>) -> Self {
        let [consumer, at_ms, count] = decode(row);
        Self { consumer: consumer as u32, at_ms, count }
    }
}

/// A short order-preserving encoding of an ID: the time, the sequence's length, and the sequence without leading zero bytes.
#[derive(Clone, Copy, Debug)]
pub(super) struct IdKey {
    bytes: [u8; 17],
    length: usize,
}

impl IdKey {
    #[inline]
    pub fn of(StreamId { ms, sequence }: StreamId) -> Self {
        let (mut bytes, digits) = ([0; 17], 8 - sequence.leading_zeros() / 8);
        bytes[..8].copy_from_slice(&ms.to_be_bytes());
        bytes[8] = digits as u8;
        bytes[9..].copy_from_slice(&sequence.unbounded_shl(64 - 8 * digits).to_be_bytes());
        Self { bytes, length: if digits == 0 { 8 } else { 9 + digits as usize } }
    }

    /// The whole encoding, used as the first part of rows that refer to the ID.
    pub fn whole(&self) -> &[u8] {
        &self.bytes[..self.length]
    }

    /// The prefix and the first part of its entry.
    #[inline]
    pub fn of_entry(&self) -> (u64, &[u8]) {
        (ENTRY | big_endian(&self.bytes[..7]), &self.bytes[7..self.length])
    }
}

/// Sorts released entries first, in the order of their releases, and then the others from the longest idle on: whether the entry has
/// an owner, its time of delivery and its ID, all big endian.
pub(super) struct ClaimKey([u8; 25]);

impl ClaimKey {
    pub fn of(id: StreamId, delivery: LastDelivery) -> Self {
        let mut bytes = [u8::from(!delivery.is_released()); 25];
        bytes[1..].copy_from_slice([delivery.at_ms, id.ms, id.sequence].map(u64::to_be_bytes).as_flattened());
        Self(bytes)
    }

    pub const fn bytes(&self) -> &[u8] {
        &self.0
    }

    /// `None` if the bytes are no such key.
    pub fn id(bytes: &[u8]) -> Option<StreamId> {
        let key = Self(bytes.try_into().ok()?);
        Some(StreamId { ms: big_endian(&key.0[9..17]), sequence: big_endian(&key.0[17..]) })
    }
}

/// The ID that a row refers to.
#[inline]
pub(super) fn id_of(row: StreamRow<'_>) -> StreamId {
    id_at(row.prefix(), row.part(0))
}

#[inline]
fn id_at(prefix: u64, part: &[u8]) -> StreamId {
    let (upper, time_bytes) = if prefix >= ENTRY { (prefix << 8, 1) } else { (0, 8) };
    let (time, sequence) = part.split_at(time_bytes.min(part.len()));
    StreamId { ms: upper | big_endian(time), sequence: big_endian(sequence.get(1..).unwrap_or_default()) }
}

/// Whether an item is well-formed for its kind.
pub(super) fn is_valid(prefix: u64, first: &[u8], second: &[u8]) -> bool {
    let key = || IdKey::of(id_at(prefix, first));
    match prefix >> KIND_SHIFT << KIND_SHIFT {
        HEAD => matches!(
            (prefix, first.len(), second.len()),
            (HEAD | PRODUCERS, 0, 40) | (MESSAGE, 32, 24) | (BY_PRODUCER, 24, 16) | (BY_AGE, 8, 32)
        ),
        GROUP => prefix == GROUP && second.len() == 32,
        CONSUMER => prefix as u32 == 0 && second.len() == 24,
        NAME => first.is_empty(),
        PENDING => prefix as u32 == 0 && key().whole() == first && second.len() == 24,
        OWNED if prefix as u32 == CLAIM_INDEX => ClaimKey::id(first).is_some() && second.is_empty(),
        OWNED => key().whole() == first && second.is_empty(),
        ENTRY => key().of_entry().1 == first && EntryFields::is_valid(second),
        _ => false,
    }
}

#[inline]
fn big_endian(bytes: &[u8]) -> u64 {
    bytes.iter().fold(0, |number, byte| number << 8 | u64::from(*byte))
}

fn known(number: u64) -> Option<u64> {
    (number != NONE).then_some(number)
}

#[inline]
pub(super) fn encode<const NUMBERS: usize, const BYTES: usize>(numbers: [u64; NUMBERS]) -> [u8; BYTES] {
    let bytes = numbers.map(u64::to_le_bytes);
    bytes.as_flattened().try_into().expect("eight bytes for each number")
}

#[inline]
pub(super) fn decode<const NUMBERS: usize>(row: StreamRow<'_>) -> [u64; NUMBERS] {
    let (numbers, _) = row.part(1).as_chunks();
    std::array::from_fn(|at| u64::from_le_bytes(numbers[at]))
}
