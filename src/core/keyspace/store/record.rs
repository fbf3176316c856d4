//! The record of one key: its value and metadata.
//!
//! Records take most of a node's memory, so they are compact: a 16-byte handle in the slot's ordered map, and a 64-byte body that stores
//! keys of up to 22 bytes inline. The body is copy-on-write. Writes during a snapshot soon copy every chunk of records, but that costs only
//! 16 bytes for each key that they do not modify.

use std::cmp::Ordering;
use std::ops::{Deref, DerefMut};

use triomphe::Arc;
use xxhash_rust::xxh3::xxh3_64_with_seed;

use crate::keyspace::collections::allocation;
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_shared};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::store::last_access::LastAccess;
use crate::keyspace::value::{Collection, ExpireAt, Hash, Value};
use crate::planted::{self, Bug};
use crate::topology::Database;

/// The longest key stored inline.
const INLINE_BYTES_MAX: usize = 22;
/// The accounted size of a record. Replicas compare their totals, so it must be the same in all releases.
const COUNTED_BYTES: usize = 72;
/// What an entry of a table's records or of its expiry index takes, with its share of the chunk's spare capacity.
const ENTRY_BYTES: u64 = 19;
/// A body with its reference count.
const BODY_BYTES: u64 = allocation::size_class(size_of::<usize>() + size_of::<RecordBody>()) as u64;

#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Key(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    Inline { len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Boxed(Box<[u8]>),
}

impl Key {
    pub fn new(key: &[u8]) -> Self {
        if key.len() > INLINE_BYTES_MAX {
            return Self(Form::Boxed(key.into()));
        }
        let mut bytes = [0; INLINE_BYTES_MAX];
        bytes[..key.len()].copy_from_slice(key);
        Self(Form::Inline { len: key.len() as u8, bytes })
    }

    pub fn as_bytes(&self) -> &[u8] {
        match &self.0 {
            Form::Inline { len, bytes } => &bytes[..usize::from(*len)],
            Form::Boxed(bytes) => bytes,
        }
    }

    #[inline]
    fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Inline { .. } => 0,
            Form::Boxed(bytes) => bytes.len() + 8,
        }
    }

    #[inline]
    fn footprint(&self) -> u64 {
        match &self.0 {
            Form::Inline { .. } => 0,
            Form::Boxed(bytes) => allocation::of_slice(bytes),
        }
    }
}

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
    body: Arc<RecordBody>,
}

/// What copies of a [`Record`] share.
#[derive(Clone, Debug)]
pub struct RecordBody {
    /// The slot's version at the last write.
    pub version: u64,
    pub expire_at: Option<ExpireAt>,
    pub key: Key,
    pub value: Value,
}

impl Deref for Record {
    type Target = RecordBody;

    fn deref(&self) -> &RecordBody {
        &self.body
    }
}

impl DerefMut for Record {
    /// A body that is shared is copied first.
    #[inline]
    fn deref_mut(&mut self) -> &mut RecordBody {
        Arc::make_mut(&mut self.body)
    }
}

impl Record {
    /// Prefetches the bodies of records into the CPU cache, and then their keys and strings.
    pub fn prefetch_all<'a>(records: impl Iterator<Item = &'a Self> + Clone) {
        records.clone().for_each(Self::prefetch_body);
        for record in records {
            if let Form::Boxed(key) = &record.key.0 {
                prefetch(&**key);
            }
            if let Value::String(text) = &record.value {
                text.prefetch();
            }
        }
    }

    pub fn prefetch_body(&self) {
        prefetch_shared(&*self.body);
    }

    pub fn new(position: HashPosition, key: &[u8], value: Value, expire_at: Option<ExpireAt>, version: u64) -> Self {
        let body = Arc::new(RecordBody { version, expire_at, key: Key::new(key), value });
        Self { position, accessed: LastAccess::default(), body }
    }

    /// Moves it out of sparse pages, unless it is shared. Nothing that can be read of it changes (M17).
    pub fn defragment(&mut self, step: &mut Relocation) {
        if self.body.is_unique() && step.wants(&*self.body) {
            self.body = Arc::new(RecordBody::clone(&self.body));
        }
        let Some(body) = Arc::get_mut(&mut self.body) else { return };
        if planted::is(Bug::RelocationChangesVersion) {
            body.version += 1;
        }
        if let Form::Boxed(key) = &mut body.key.0
            && step.wants(&**key)
        {
            *key = Box::from(&**key);
        }
        body.value.defragment(step);
    }

    pub fn into_value(self) -> Value {
        Arc::unwrap_or_clone(self.body).value
    }

    /// Compares this record with a search key.
    pub fn order(&self, position: HashPosition, key: &[u8]) -> Ordering {
        self.position.cmp(&position).then_with(|| self.key.as_bytes().cmp(key))
    }

    /// Whether it is gone at `now_ms`: expired, or a hash whose fields all are.
    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expire_at.is_some_and(|at| at.get() <= now_ms) || self.value.is_gone(now_ms)
    }

    /// The earliest expiry of the key or any of its fields.
    pub fn due(&self) -> Option<ExpireAt> {
        match (self.expire_at, self.value.next_field_expiry()) {
            (Some(key), Some(field)) => Some(key.min(field)),
            (key, field) => key.or(field),
        }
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
        let key = self.expire_at.is_some_and(|at| at.get() > after_ms && at.get() <= until_ms);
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
        ENTRY_BYTES + BODY_BYTES + u64::from(is_in_expiry_index) * ENTRY_BYTES + self.key.footprint()
    }

    /// Its price without its value.
    #[inline(always)]
    pub(super) fn own_price(&self) -> u64 {
        (COUNTED_BYTES + self.key.heap_bytes()) as u64
    }

    /// The footprint of records that are not in memory: their price, and what it is known to leave out.
    pub const fn estimate_footprints(price: u64, keys: u64, expiring_keys: u64) -> u64 {
        price + keys * (ENTRY_BYTES + BODY_BYTES - COUNTED_BYTES as u64) + expiring_keys * ENTRY_BYTES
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
    let expire_at = record.expire_at.map_or(0, |at| at.get());
    let known = [record.version, expire_at, u64::from(record.value.stream_form()), record.value.stream_size()];
    let seed =
        known.iter().zip(ODD).fold(0_u64, |seed, (number, odd)| (seed ^ number.wrapping_add(1)).wrapping_mul(odd));
    xxh3_64_with_seed(record.key.as_bytes(), seed ^ u64::from(database.byte()))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::value::Text;

    #[test]
    fn a_record_takes_16_bytes_and_its_body_one_cache_line() {
        assert_eq!((size_of::<Record>(), size_of::<usize>() + size_of::<RecordBody>()), (16, 64));
    }

    #[test]
    fn copies_share_their_body_until_one_is_changed() {
        let mut record = Record::new(HashPosition(1), b"k", Value::String(Text::plain(&[b'v'; 100])), None, 1);
        let frozen = record.clone();
        assert!(Arc::ptr_eq(&record.body, &frozen.body));
        record.value = Value::String(Text::integer(1));
        assert_eq!((frozen.bytes(), record.bytes()), (180, 72));
    }

    #[test]
    fn keys_of_all_lengths_come_back() {
        for length in [0, 1, 21, 22, 23, 24, 300] {
            let bytes = vec![b'k'; length];
            assert_eq!(Key::new(&bytes).as_bytes(), bytes);
        }
    }
}
