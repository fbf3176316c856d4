//! The record of one key: its value and metadata.
//!
//! Records take most of a node's memory, so they are compact: a 16-byte handle in the slot's ordered map, and one allocation
//! (`record_body`), which is copy-on-write. Writes during a snapshot soon copy every chunk of records, but that costs only 16 bytes for
//! each key that they do not modify.

use std::cmp::Ordering;
use std::ops::{Deref, DerefMut};

use xxhash_rust::xxh3::xxh3_64_with_seed;

use super::record_body::{RecordBody, SharedBody};
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_line};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::store::last_access::LastAccess;
use crate::keyspace::value::{Collection, ExpireAt, Hash, Text, Value, earlier};
use crate::planted::{self, Bug};
use crate::topology::Database;

/// The accounted size of a record with a key of up to `COUNTED_KEY_BYTES`. Replicas compare their totals, so both must be the same in all
/// releases.
const COUNTED_BYTES: usize = 72;
const COUNTED_KEY_BYTES: usize = 22;
/// What an entry of a table's records or of its expiry index takes, with its share of the chunk's spare capacity.
const ENTRY_BYTES: u64 = 19;
/// The allocation of a record with such a key and an expiry.
const USUAL_BODY_BYTES: u64 = 64;

/// A key's position in its slot's hash order; the low half of a `SCAN` cursor.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct HashPosition(pub u32);

impl HashPosition {
    /// The position of `key` under the catalog's seed.
    #[inline]
    pub fn of_key(key: &[u8], seed: u64) -> Self {
        Self((xxh3_64_with_seed(key, seed) >> 32) as u32)
    }

    pub fn next(self) -> Option<Self> {
        self.0.checked_add(1).map(Self)
    }
}

/// A key with its value and metadata.
#[derive(Clone, Debug)]
pub struct Record {
    /// The primary sort key within the slot. Ties are broken by the key's bytes.
    pub position: HashPosition,
    /// When it was last accessed. Local to this node.
    pub accessed: LastAccess,
    shared: SharedBody,
}

impl Deref for Record {
    type Target = RecordBody;

    #[inline]
    fn deref(&self) -> &RecordBody {
        self.shared.body()
    }
}

impl DerefMut for Record {
    /// A body that is shared is copied first.
    #[inline]
    fn deref_mut(&mut self) -> &mut RecordBody {
        self.shared.body_mut()
    }
}

impl Record {
    /// Prefetches the bodies of records into the CPU cache, and then their long keys and small values.
    pub fn prefetch_all<'a>(records: impl Iterator<Item = &'a Self> + Clone) {
        records.clone().for_each(Self::prefetch_body);
        for record in records {
            if record.key().len() > COUNTED_KEY_BYTES {
                prefetch(record.key());
            }
            record.value.prefetch();
        }
    }

    pub fn prefetch_body(&self) {
        prefetch_line(self.shared.address());
        prefetch_line(self.shared.address().wrapping_add(USUAL_BODY_BYTES as usize - 1));
    }

    #[inline]
    pub fn new(position: HashPosition, key: &[u8], value: Value, expire_at: Option<ExpireAt>, version: u64) -> Self {
        let shared = SharedBody::new(key, expire_at, RecordBody { version, value });
        Self { position, accessed: LastAccess::default(), shared }
    }

    #[inline]
    pub const fn key(&self) -> &[u8] {
        self.shared.key()
    }

    #[inline]
    pub const fn expire_at(&self) -> Option<ExpireAt> {
        self.shared.expire_at()
    }

    #[inline]
    pub fn set_expiry(&mut self, expire_at: Option<ExpireAt>) {
        match (self.expire_at(), expire_at) {
            (None, None) => {}
            (Some(_), Some(at)) => self.shared.replace_expiry(at),
            _ => self.reallocate(expire_at),
        }
    }

    #[inline(never)]
    fn reallocate(&mut self, expire_at: Option<ExpireAt>) {
        let body = RecordBody { version: self.version, value: self.take_value() };
        self.shared = SharedBody::new(self.key(), expire_at, body);
    }

    /// Moves it out of sparse pages, unless it is shared. Nothing that can be read of it changes (M17).
    pub fn defragment(&mut self, step: &mut Relocation) {
        if !self.shared.is_unique() {
            return;
        }
        if step.wants_allocation(self.shared.address(), self.shared.bytes()) {
            self.reallocate(self.expire_at());
        }
        if planted::is(Bug::RelocationChangesVersion) {
            self.version += 1;
        }
        self.value.defragment(step);
    }

    pub fn into_value(mut self) -> Value {
        self.take_value()
    }

    /// The value of a record that is about to be dropped or replaced.
    fn take_value(&mut self) -> Value {
        if !self.shared.is_unique() {
            return self.value.clone();
        }
        std::mem::replace(&mut self.value, Value::String(Text::integer(0)))
    }

    /// Compares this record with a search key.
    pub fn order(&self, position: HashPosition, key: &[u8]) -> Ordering {
        self.position.cmp(&position).then_with(|| self.key().cmp(key))
    }

    /// Whether it is gone at `now_ms`: expired, or a hash whose fields all are.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expire_at().is_some_and(|at| at.get() <= now_ms) || self.value.is_gone(now_ms)
    }

    /// The earliest expiry of the key or any of its fields.
    pub fn due(&self) -> Option<ExpireAt> {
        earlier(self.expire_at(), self.value.next_field_expiry())
    }

    /// The number of removals due at `now_ms`: one for the whole key, or one per expired field.
    pub fn count_expired(&self, now_ms: u64) -> usize {
        match Hash::of(&self.value) {
            Some(hash) if !self.is_expired(now_ms) => hash.expired_len(now_ms),
            _ => 1,
        }
    }

    /// Whether the key or any of its fields is expired at `now_ms`.
    pub fn is_due(&self, now_ms: u64) -> bool {
        self.due().is_some_and(|at| at.get() <= now_ms)
    }

    /// Whether it, or a field of it, expires after `after_ms` and at or before `until_ms`.
    pub fn expires_between(&self, after_ms: u64, until_ms: u64) -> bool {
        let key = self.expire_at().is_some_and(|at| at.get() > after_ms && at.get() <= until_ms);
        key || self.value.field_expires_between(after_ms, until_ms)
    }

    /// Notes an access.
    pub fn touch(&self, now_ms: u64) {
        self.accessed.touch(now_ms);
    }

    /// What the allocator holds for it. Replicas may differ in this (`store::sizing`).
    pub fn footprint(&self) -> u64 {
        self.own_footprint(self.due().is_some()) + self.value.footprint()
    }

    /// Its footprint without its value.
    #[inline(always)]
    pub(super) fn own_footprint(&self, is_in_expiry_index: bool) -> u64 {
        (1 + u64::from(is_in_expiry_index)) * ENTRY_BYTES + allocation::size_class(self.shared.bytes()) as u64
    }

    /// Its price without its value.
    #[inline(always)]
    pub(super) fn own_price(&self) -> u64 {
        let key_bytes = self.key().len();
        (COUNTED_BYTES + if key_bytes > COUNTED_KEY_BYTES { key_bytes + 8 } else { 0 }) as u64
    }

    /// The footprint of records that are not in memory: their price, and what it is known to leave out.
    pub const fn estimate_footprints(price: u64, keys: u64, expiring_keys: u64) -> u64 {
        price + keys * (ENTRY_BYTES + USUAL_BODY_BYTES - COUNTED_BYTES as u64) + expiring_keys * ENTRY_BYTES
    }

    /// Its *price*: an estimate of its memory that is equal on every replica and in every release.
    #[inline]
    pub fn bytes(&self) -> u64 {
        self.own_price() + self.value.heap_bytes() as u64
    }
}

/// Hashes a record's key and metadata. The value's bytes are not needed, because a slot never reuses a version, so neither end has to read
/// values. Their integrity is covered by the checksums of the log and of network frames.
pub fn record_digest(database: Database, record: &Record) -> u64 {
    const ODD: [u64; 4] = [0x9e37_79b9_7f4a_7c15, 0xbf58_476d_1ce4_e5b9, 0x94d0_49bb_1331_11eb, 0xd6e8_feb8_6659_fd93];
    let expire_at = record.expire_at().map_or(0, |at| at.get());
    let known = [record.version, expire_at, u64::from(record.value.stream_form()), record.value.stream_size()];
    let seed =
        known.iter().zip(ODD).fold(0_u64, |seed, (number, odd)| (seed ^ number.wrapping_add(1)).wrapping_mul(odd));
    xxh3_64_with_seed(record.key(), seed ^ u64::from(database.byte()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::random::Random;

    #[test]
    fn a_record_takes_16_bytes_and_32_in_addition_to_its_key() {
        let record = Record::new(HashPosition(1), b"key", Value::String(Text::integer(1)), None, 1);
        assert_eq!((size_of::<Record>(), record.shared.bytes()), (16, 35));
    }

    #[test]
    fn copies_share_their_body_until_one_is_changed() {
        let mut record = Record::new(HashPosition(1), b"k", Value::String(Text::plain(&[b'v'; 100])), None, 1);
        let frozen = record.clone();
        assert_eq!(record.shared.address(), frozen.shared.address());
        record.value = Value::String(Text::integer(1));
        assert_eq!((frozen.bytes(), record.bytes()), (180, 72));
    }

    #[test]
    fn records_behave_like_plain_values_however_they_are_shared() {
        let text = |bytes: &[u8]| Value::String(Text::plain(bytes));
        let mut random = Random::new(1);
        let mut records = Vec::new();
        for step in 0..10_000 {
            let bytes = vec![step as u8; random.below(60)];
            let expire_at = ExpireAt::new(step * random.below(2) as u64);
            if records.len() < 4 {
                let record = Record::new(HashPosition(1), &bytes, text(b""), expire_at, u64::MAX - step);
                records.push((record, (bytes, Vec::new(), expire_at, u64::MAX - step)));
                continue;
            }
            let [at, other] = [(); 2].map(|()| random.below(records.len()));
            let (record, (_, value, expiry, _)) = &mut records[at];
            match random.below(5) {
                0 => {
                    record.value = text(&bytes);
                    *value = bytes;
                }
                1 => {
                    record.set_expiry(expire_at);
                    *expiry = expire_at;
                }
                2 => record.defragment(&mut Relocation::new(|_| true, usize::MAX, 100)),
                3 => records[at] = records[other].clone(),
                _ => {
                    let (record, (_, value, ..)) = records.swap_remove(at);
                    assert!(record.into_value().has_same_contents(&text(&value)));
                }
            }
            for (record, (key, value, expire_at, version)) in &records {
                assert_eq!((record.key(), record.expire_at(), record.version), (&key[..], *expire_at, *version));
                assert!(record.value.has_same_contents(&text(value)));
            }
        }
    }
}
