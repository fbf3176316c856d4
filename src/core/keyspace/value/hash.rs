//! Hashes: fields and values in an [`ItemOrder`], with an index of the expiring fields by expiry time.
//!
//! An expired field stays until it is removed. So every read passes the current time, and skips expired fields
//! ([`Hash::live`], [`Hash::live_len`]).
//!
//! Invariants: `expiries` has exactly one item for each field that has an expiry; only a `listpack` is in insertion order, and none of
//! its fields expires.

use super::{ItemOrder, element_position};
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::packed::{Packed, PackedItem, PackedPart};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::{ExpireAt, shifted};

/// Larger hashes are not a `listpack` (Redis's `hash-max-listpack-entries`).
const LISTPACK_ENTRIES_MAX: usize = 512;
/// Hashes with longer fields or values are not a `listpack` (Redis's `hash-max-listpack-value`).
const LISTPACK_VALUE_BYTES_MAX: usize = 64;

/// A hash's encoding, as `OBJECT ENCODING` reports it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
#[repr(u8)]
pub enum HashEncoding {
    #[default]
    ListPack = 0,
    HashTable = 1,
}

impl HashEncoding {
    /// The name that `OBJECT ENCODING` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::ListPack => "listpack",
            Self::HashTable => "hashtable",
        }
    }
}

/// A Redis hash, with optional per-field expiry.
#[derive(Clone, Debug, Default)]
pub struct Hash {
    /// Field, value, and expiry (eight big-endian bytes, or empty).
    fields: Packed<4, 3>,
    /// Expiry, and the field's position as four big-endian bytes. Fields that share both get one item each.
    /// Boxed, because few hashes have expiring fields.
    expiries: Option<Box<Packed<8, 1>>>,
    encoding: HashEncoding,
    order: ItemOrder,
}

/// The expiry to give a field that is being set.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FieldExpiry {
    /// This expiry, or none.
    Is(Option<ExpireAt>),
    /// Its existing expiry.
    Kept,
}

/// A borrowed view of one field of a hash.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Field<'a> {
    pub name: &'a [u8],
    pub value: &'a [u8],
    pub expire_at: Option<ExpireAt>,
}

impl<'a> Field<'a> {
    fn of(item: PackedItem<'a, 4>) -> Self {
        let [name, value, expiry] = item.parts();
        let expire_at = expiry.try_into().ok().and_then(|bytes| ExpireAt::new(u64::from_be_bytes(bytes)));
        Self { name, value, expire_at }
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expire_at.is_some_and(|at| at.get() <= now_ms)
    }
}

impl Hash {
    /// An empty hash that uses `order` while it is small.
    pub fn new(order: ItemOrder) -> Self {
        Self { order, ..Self::default() }
    }

    pub const fn order(&self) -> ItemOrder {
        self.order
    }

    /// The number of fields, including expired ones that have not been removed yet.
    pub const fn len(&self) -> usize {
        self.fields.len()
    }

    /// How many fields there are at `now_ms`.
    pub fn live_len(&self, now_ms: u64) -> usize {
        self.len() - self.expired_len(now_ms)
    }

    /// How many fields are expired at `now_ms` and not removed yet.
    pub fn expired_len(&self, now_ms: u64) -> usize {
        self.expiries.as_ref().map_or(0, |expiries| due(expiries, now_ms))
    }

    /// Approximate memory usage.
    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        self.fields.heap_bytes() + self.expiries.as_ref().map_or(0, |expiries| expiries.heap_bytes())
    }

    /// The memory that is not shared with `other`, an earlier or later version of this hash.
    pub fn unshared_bytes(&self, other: &Self) -> u64 {
        let expiries = match (&self.expiries, &other.expiries) {
            (Some(mine), Some(theirs)) => mine.unshared_bytes(theirs),
            (mine, _) => mine.as_ref().map_or(0, |expiries| expiries.heap_bytes()),
        };
        self.fields.unshared_bytes(&other.fields) + expiries
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub const fn encoding(&self) -> HashEncoding {
        self.encoding
    }

    /// Restores the encoding that the hash had on another replica.
    pub(super) const fn set_encoding(&mut self, encoding: HashEncoding) {
        self.encoding = encoding;
    }

    /// The field with this name, unless it is expired at `now_ms`.
    pub fn live(&self, name: &[u8], now_ms: u64) -> Option<Field<'_>> {
        self.get(name).filter(|field| !field.is_expired(now_ms))
    }

    /// The field with this name, expired or not.
    pub fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        self.order.find(&self.fields, name).map(Field::of)
    }

    /// The fields that were added or changed since `base`, and the names of those that were removed. Both must be in hash order.
    pub fn changes_from<'a>(&'a self, base: &'a Self) -> (Vec<Field<'a>>, Vec<&'a [u8]>) {
        let (mut written, mut removed) = (Vec::new(), Vec::new());
        for change in super::patch::changed_items(self.tree(), base.tree()) {
            match change {
                (_, Some(after)) => written.push(Field::of(after)),
                (before, None) => removed.extend(before.map(|item| item.part(0))),
            }
        }
        (written, removed)
    }

    /// The field at `index`, expired or not.
    pub fn nth(&self, index: usize) -> Option<Field<'_>> {
        self.fields.get(index).map(Field::of)
    }

    /// The fields that have not expired at `now_ms`, in storage order.
    pub fn iter_live(&self, now_ms: u64) -> impl Iterator<Item = Field<'_>> {
        self.iter().filter(move |field| !field.is_expired(now_ms))
    }

    /// All fields in storage order, expired or not.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Field<'_>> + ExactSizeIterator {
        self.fields.iter().map(Field::of)
    }

    /// For a `hashtable`: the fields at or after `position`, each with its position (see [`element_position`]).
    pub fn iter_from_position(&self, position: u64) -> impl Iterator<Item = (u64, Field<'_>)> {
        let (Ok(index) | Err(index)) = self.fields.search(position, b"");
        self.fields.iter_from(index).map(|item| (item.prefix(), Field::of(item)))
    }

    /// The items in serialization order.
    pub(super) const fn tree(&self) -> &Packed<4, 3> {
        &self.fields
    }

    /// Sets a field and its expiry. Returns whether the field is new.
    pub fn put(&mut self, name: &[u8], value: &[u8], expire_at: Option<ExpireAt>) -> bool {
        self.set(name, value, FieldExpiry::Is(expire_at), 0, self.order)
    }

    /// Sets a field. Returns whether it is new, or had expired at `now_ms`. `order` comes from the shard's feature level.
    pub fn set(&mut self, name: &[u8], value: &[u8], expiry: FieldExpiry, now_ms: u64, order: ItemOrder) -> bool {
        if (self.encoding, order) == (HashEncoding::ListPack, ItemOrder::Inserted) && self.expiries.is_none() {
            self.order = order;
        }
        if name.len().max(value.len()) > LISTPACK_VALUE_BYTES_MAX {
            self.make_table();
        }
        self.place(name, value.into(), expiry, now_ms)
    }

    /// Sets or clears a field's expiry. Returns `false` if the field does not exist.
    pub fn set_expiry(&mut self, name: &[u8], expire_at: Option<ExpireAt>) -> bool {
        let Some(item) = self.order.find(&self.fields, name) else { return false };
        let small;
        let value = match item.share(1) {
            PackedPart::Bytes(bytes) => {
                small = bytes.to_vec();
                PackedPart::Bytes(&small)
            }
            PackedPart::Shared(bytes) => PackedPart::Shared(bytes),
        };
        self.place(name, value, FieldExpiry::Is(expire_at), 0);
        true
    }

    /// Shifts all field expiries by `by_ms`.
    pub fn shift_expiries(&mut self, by_ms: i64) {
        let expiring = self.iter().filter_map(|field| Some((field.name.to_vec(), field.expire_at?)));
        for (name, at) in expiring.collect::<Vec<_>>() {
            self.set_expiry(&name, Some(shifted(at, by_ms)));
        }
    }

    /// Converts to a `hashtable` if a command is about to set too many fields at once, even if some are duplicates.
    pub fn expect_fields(&mut self, count: usize) {
        if count > LISTPACK_ENTRIES_MAX {
            self.make_table();
        }
    }

    fn make_table(&mut self) {
        self.encoding = HashEncoding::HashTable;
        self.order.make_hashed(&mut self.fields);
    }

    fn place(&mut self, name: &[u8], value: PackedPart<'_>, expiry: FieldExpiry, now_ms: u64) -> bool {
        let position = element_position(name);
        let found = self.order.search(&self.fields, position, name);
        let old = found.ok().and_then(|index| self.fields.get(index)).and_then(|item| Field::of(item).expire_at);
        let is_new = found.is_err() || old.is_some_and(|at| at.get() <= now_ms);
        let expire_at = match expiry {
            FieldExpiry::Is(expire_at) => expire_at,
            FieldExpiry::Kept => old.filter(|_| !is_new),
        };
        let bytes = expire_at.map(|at| at.get().to_be_bytes());
        let parts = [name.into(), value, bytes.as_ref().map_or(&[][..], |bytes| &bytes[..]).into()];
        match found {
            Ok(index) => self.fields.replace(index, position, &parts),
            Err(index) => self.fields.insert(index, position, &parts),
        }
        if old != expire_at {
            old.into_iter().for_each(|at| self.forget_expiry(at, position));
            expire_at.into_iter().for_each(|at| self.note_expiry(at, position));
        }
        if self.len() > LISTPACK_ENTRIES_MAX || expire_at.is_some() {
            self.make_table();
        }
        is_new
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let position = element_position(name);
        let Ok(index) = self.order.search(&self.fields, position, name) else { return false };
        let expiry = self.fields.get(index).and_then(|item| Field::of(item).expire_at);
        expiry.into_iter().for_each(|at| self.forget_expiry(at, position));
        self.fields.remove(index);
        true
    }

    /// Removes a field unless it has expired at `now_ms`. Returns whether it was removed.
    pub fn remove_live(&mut self, name: &[u8], now_ms: u64) -> bool {
        self.live(name, now_ms).is_some() && self.remove(name)
    }

    /// When the first field expires.
    #[inline]
    pub fn next_expiry(&self) -> Option<ExpireAt> {
        self.expiries.as_ref()?.get(0).and_then(|item| ExpireAt::new(item.prefix()))
    }

    /// Whether all fields are expired at `now_ms`.
    pub fn is_gone(&self, now_ms: u64) -> bool {
        self.expiries.as_ref().is_some_and(|expiries| {
            expiries.len() == self.len() && expiries.last().is_some_and(|item| item.prefix() <= now_ms)
        })
    }

    /// When the last field expires, if all of them do.
    pub fn gone_at(&self) -> Option<ExpireAt> {
        let expiries = self.expiries.as_ref().filter(|expiries| expiries.len() == self.len())?;
        ExpireAt::new(expiries.last()?.prefix())
    }

    /// The earliest expiry of a field that is not expired at `now_ms`.
    pub fn next_expiry_after(&self, now_ms: u64) -> Option<ExpireAt> {
        let expiries = self.expiries.as_ref()?;
        ExpireAt::new(expiries.get(due(expiries, now_ms))?.prefix())
    }

    /// Whether a field expires after `after_ms` and at or before `until_ms`.
    pub fn expires_between(&self, after_ms: u64, until_ms: u64) -> bool {
        self.next_expiry_after(after_ms).is_some_and(|at| at.get() <= until_ms)
    }

    /// Removes at most `fields_max` fields that have expired at `now_ms`, oldest first. Returns the count.
    pub fn remove_expired(&mut self, now_ms: u64, fields_max: usize) -> usize {
        let Some(expiries) = &mut self.expiries else { return 0 };
        let count = due(expiries, now_ms).min(fields_max);
        for item in expiries.range(0..count) {
            let place = item.part(0).try_into().map_or(0, u32::from_be_bytes).into();
            let index = index_of_expiry(&self.fields, place, item.prefix());
            self.fields.remove(index.expect("a field has the expiry that is noted"));
        }
        expiries.remove_range(0..count);
        if expiries.is_empty() {
            self.expiries = None;
        }
        count
    }

    fn note_expiry(&mut self, at: ExpireAt, position: u64) {
        let expiries = self.expiries.get_or_insert_default();
        let place = (position as u32).to_be_bytes();
        let (Ok(index) | Err(index)) = expiries.search(at.get(), &place);
        expiries.insert(index, at.get(), &[place[..].into()]);
    }

    fn forget_expiry(&mut self, at: ExpireAt, position: u64) {
        if let Some(expiries) = &mut self.expiries {
            expiries.remove_found(at.get(), &(position as u32).to_be_bytes());
            if expiries.is_empty() {
                self.expiries = None;
            }
        }
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        let expiries = self.expiries.as_ref().map_or(0, |it| allocation::of_box::<Packed<8, 1>>() + it.footprint());
        self.fields.footprint() + expiries
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.fields.relocate(step);
        if let Some(expiries) = &mut self.expiries {
            expiries.relocate(step);
        }
    }
}

/// How many of the expiries are at or before `now_ms`.
fn due(expiries: &Packed<8, 1>, now_ms: u64) -> usize {
    // Saturation is harmless: Redis's times are signed, so no expiry reaches `u64::MAX`.
    let (Ok(index) | Err(index)) = expiries.search(now_ms.saturating_add(1), b"");
    index
}

/// The index of the first field with this position and expiry.
fn index_of_expiry(fields: &Packed<4, 3>, position: u64, expire_at: u64) -> Option<usize> {
    let (Ok(first) | Err(first)) = fields.search(position, b"");
    let peers = fields.iter_from(first).take_while(|item| item.prefix() == position);
    let wanted = |item: PackedItem<'_, 4>| Field::of(item).expire_at.is_some_and(|at| at.get() == expire_at);
    peers.map(wanted).position(|found| found).map(|behind| first + behind)
}
