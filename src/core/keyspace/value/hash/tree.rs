//! A hash of any size: fields and values in an [`ItemOrder`], with an index of the expiring fields by expiry time.
//!
//! Invariants: `expiries` has exactly one item for each field that has an expiry; only a `listpack` is in insertion order, and none of
//! its fields expires.

use super::{Field, FieldExpiry, HashEncoding};
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::flat::{Flat, Items, Tree};
use crate::keyspace::collections::packed::{Packed, PackedItem, PackedPart};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::{ExpireAt, ItemOrder, element_position, shifted};

/// Larger hashes are not a `listpack` (Redis's `hash-max-listpack-entries`).
pub const LISTPACK_ENTRIES_MAX: usize = 512;
/// Hashes with longer fields or values are not a `listpack` (Redis's `hash-max-listpack-value`).
pub const LISTPACK_VALUE_BYTES_MAX: usize = 64;

#[derive(Clone, Debug, Default)]
pub struct HashTree {
    /// Field, value, and expiry (eight big-endian bytes, or empty).
    fields: Packed<4, 3>,
    /// Expiry, and the field's position as four big-endian bytes. Fields that share both get one item each.
    /// Boxed, because few hashes have expiring fields.
    expiries: Option<Box<Packed<8, 1>>>,
    encoding: HashEncoding,
    order: ItemOrder,
}

impl HashTree {
    /// A `listpack` of these fields, which must be in `order`.
    pub fn of_flat(flat: Flat<'_, 2>, order: ItemOrder) -> Self {
        let mut fields = Packed::default();
        flat.for_each(|[name, value]| fields.push(element_position(name), &[name, value, b""].map(PackedPart::from)));
        Self { fields, order, ..Self::default() }
    }

    pub const fn order(&self) -> ItemOrder {
        self.order
    }

    /// The number of fields, including expired ones that have not been removed yet.
    pub const fn len(&self) -> usize {
        self.fields.len()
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
    pub const fn set_encoding(&mut self, encoding: HashEncoding) {
        self.encoding = encoding;
    }

    /// The field with this name, expired or not.
    pub fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        self.order.find(&self.fields, name).map(Field::of)
    }

    /// All fields in storage order, expired or not.
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Field<'_>> + ExactSizeIterator {
        self.fields.iter().map(Field::of)
    }

    /// The items in serialization order.
    pub const fn fields(&self) -> &Packed<4, 3> {
        &self.fields
    }

    #[inline]
    pub fn expiries(&self) -> Option<&Packed<8, 1>> {
        self.expiries.as_deref()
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

    pub fn make_table(&mut self) {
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
}

impl Tree<2> for HashTree {
    const FLAT_ITEMS_MAX: usize = 64;

    fn size_if_plain(&self) -> Option<(usize, u64)> {
        (self.order == ItemOrder::Inserted).then_some(self.fields.size())
    }

    fn copy_to(&self, flat: &mut Items<Self, 2>) -> bool {
        self.iter().all(|field| flat.try_push([field.name, field.value]))
    }

    #[inline]
    fn footprint(&self) -> u64 {
        let expiries = self.expiries.as_ref().map_or(0, |it| allocation::of_box::<Packed<8, 1>>() + it.footprint());
        self.fields.footprint() + expiries
    }

    fn defragment(&mut self, step: &mut Relocation) {
        self.fields.relocate(step);
        if let Some(expiries) = &mut self.expiries {
            expiries.relocate(step);
        }
    }
}

/// How many of the expiries are at or before `now_ms`.
pub fn due(expiries: &Packed<8, 1>, now_ms: u64) -> usize {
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
