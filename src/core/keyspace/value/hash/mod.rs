//! Hashes, with optional per-field expiry. A small one is [flat](crate::keyspace::collections::flat).
//!
//! An expired field stays until it is removed. So every read passes the current time, and skips expired fields
//! ([`Hash::live`], [`Hash::live_len`]).
//!
//! Invariant: a flat hash is a `listpack` without expiring fields, and is in insertion order unless it is empty.
//!
//! Counting the expired fields takes one search, however many there are. Sweeps remove them in steps, and a write first
//! removes a few from its own key. A read waits for a tick only if a field of its hash expires between log time and the
//! reader's clock.

mod tree;

use std::borrow::Cow;

use either::Either::{Left, Right};

use super::ItemOrder;
use crate::keyspace::collections::flat::{Form, Items};
use crate::keyspace::collections::packed::{Packed, PackedItem};
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::ExpireAt;
pub(super) use tree::HashTree;
use tree::{LISTPACK_ENTRIES_MAX, LISTPACK_VALUE_BYTES_MAX, due};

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
    #[inline]
    fn of(item: PackedItem<'a, 4>) -> Self {
        let [name, value, expiry] = item.parts();
        let expire_at = expiry.try_into().ok().and_then(|bytes| ExpireAt::new(u64::from_be_bytes(bytes)));
        Self { name, value, expire_at }
    }

    #[inline]
    const fn of_flat([name, value]: [&'a [u8]; 2]) -> Self {
        Self { name, value, expire_at: None }
    }

    pub fn is_expired(&self, now_ms: u64) -> bool {
        self.expire_at.is_some_and(|at| at.get() <= now_ms)
    }
}

#[derive(Clone, Debug, Default)]
pub struct Hash {
    fields: Items<HashTree, 2>,
    /// The order while it is flat. A tree has its own.
    flat_order: ItemOrder,
}

impl Hash {
    /// An empty hash that uses `order` while it is small.
    pub fn new(order: ItemOrder) -> Self {
        Self { fields: Items::default(), flat_order: order }
    }

    pub fn order(&self) -> ItemOrder {
        self.fields.tree().map_or(self.flat_order, HashTree::order)
    }

    /// The number of fields, including expired ones that have not been removed yet.
    #[inline]
    pub fn len(&self) -> usize {
        match self.fields.form() {
            Form::Flat(flat) => flat.len(),
            Form::Tree(tree) => tree.len(),
        }
    }

    /// How many fields there are at `now_ms`.
    pub fn live_len(&self, now_ms: u64) -> usize {
        self.len() - self.expired_len(now_ms)
    }

    /// How many fields are expired at `now_ms` and not removed yet.
    pub fn expired_len(&self, now_ms: u64) -> usize {
        self.expiries().map_or(0, |expiries| due(expiries, now_ms))
    }

    /// Its part of a record's price.
    #[inline]
    pub fn heap_bytes(&self) -> u64 {
        match self.fields.form() {
            Form::Flat(flat) => Packed::<4, 3>::price_of(flat.len(), flat.part_bytes()),
            Form::Tree(tree) => tree.heap_bytes(),
        }
    }

    /// The memory that is not shared with `other`, an earlier or later version of this hash.
    pub fn unshared_bytes(&self, other: &Self) -> u64 {
        let trees = self.fields.tree().zip(other.fields.tree());
        trees.map_or_else(|| self.heap_bytes(), |(own, other)| own.unshared_bytes(other))
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> HashEncoding {
        self.fields.tree().map_or(HashEncoding::ListPack, HashTree::encoding)
    }

    /// Restores the encoding that the hash had on another replica.
    pub(super) fn set_encoding(&mut self, encoding: HashEncoding) {
        if encoding != self.encoding() {
            self.edit(|tree| tree.set_encoding(encoding));
        }
    }

    /// The field with this name, unless it is expired at `now_ms`.
    #[inline]
    pub fn live(&self, name: &[u8], now_ms: u64) -> Option<Field<'_>> {
        self.get(name).filter(|field| !field.is_expired(now_ms))
    }

    /// The field with this name, expired or not.
    pub fn get(&self, name: &[u8]) -> Option<Field<'_>> {
        match self.fields.form() {
            Form::Flat(flat) => flat.named(name).map(|(_, parts)| Field::of_flat(parts)),
            Form::Tree(tree) => tree.get(name),
        }
    }

    /// The fields that were added or changed since `base`, and the names of those that were removed. Both must be in hash order.
    pub fn changes_from<'a>(&'a self, base: &'a Self) -> (Vec<Field<'a>>, Vec<&'a [u8]>) {
        let [own, base] = [self, base].map(|hash| hash.fields.tree().expect("fields in hash order are not flat"));
        let (mut written, mut removed) = (Vec::new(), Vec::new());
        for change in super::patch::changed_items(own.fields(), base.fields()) {
            match change {
                (_, Some(after)) => written.push(Field::of(after)),
                (before, None) => removed.extend(before.map(|item| item.part(0))),
            }
        }
        (written, removed)
    }

    /// The field at `index`, expired or not.
    pub fn nth(&self, index: usize) -> Option<Field<'_>> {
        match self.fields.form() {
            Form::Flat(flat) => flat.get(index).map(Field::of_flat),
            Form::Tree(tree) => tree.fields().get(index).map(Field::of),
        }
    }

    /// The fields that have not expired at `now_ms`, in storage order.
    pub fn iter_live(&self, now_ms: u64) -> impl Iterator<Item = Field<'_>> {
        self.iter().filter(move |field| !field.is_expired(now_ms))
    }

    /// All fields in storage order, expired or not.
    #[inline]
    pub fn iter(&self) -> impl DoubleEndedIterator<Item = Field<'_>> + ExactSizeIterator {
        match self.fields.form() {
            Form::Flat(flat) => Left(flat.map(Field::of_flat)),
            Form::Tree(tree) => Right(tree.iter()),
        }
    }

    /// For a `hashtable`: the fields at or after `position`, each with its [position](super::element_position).
    pub fn iter_from_position(&self, position: u64) -> impl Iterator<Item = (u64, Field<'_>)> {
        let fields = self.fields.tree().expect("a hashtable is not flat").fields();
        let (Ok(index) | Err(index)) = fields.search(position, b"");
        fields.iter_from(index).map(|item| (item.prefix(), Field::of(item)))
    }

    /// The items of its stream, without the first `skipped` ones.
    pub(super) fn stream_from(&self, skipped: usize) -> impl Iterator<Item = [&[u8]; 3]> {
        match self.fields.form() {
            Form::Flat(flat) => Left(flat.range(skipped..flat.len()).map(|[name, value]| [name, value, b""])),
            Form::Tree(tree) => Right(tree.fields().iter_from(skipped).map(|item| item.parts())),
        }
    }

    /// The items in serialization order. A flat hash builds them.
    pub(super) fn tree(&self) -> Cow<'_, Packed<4, 3>> {
        match self.fields.form() {
            Form::Flat(flat) => Cow::Owned(HashTree::of_flat(flat, self.flat_order).fields().clone()),
            Form::Tree(tree) => Cow::Borrowed(tree.fields()),
        }
    }

    /// Sets a field and its expiry. Returns whether the field is new.
    pub fn put(&mut self, name: &[u8], value: &[u8], expire_at: Option<ExpireAt>) -> bool {
        self.set(name, value, FieldExpiry::Is(expire_at), 0, self.order())
    }

    /// Sets a field. Returns whether it is new, or had expired at `now_ms`. `order` comes from the shard's feature level.
    pub fn set(&mut self, name: &[u8], value: &[u8], expiry: FieldExpiry, now_ms: u64, order: ItemOrder) -> bool {
        if let Some(flat) = self.fields.flat()
            && order == ItemOrder::Inserted
            && name.len().max(value.len()) <= LISTPACK_VALUE_BYTES_MAX
            && !matches!(expiry, FieldExpiry::Is(Some(_)))
        {
            let found = flat.named(name).map(|(index, _)| index);
            let fits = match found {
                Some(index) => self.fields.try_replace(index, [name, value]),
                None => self.fields.try_push([name, value]),
            };
            if fits {
                self.flat_order = order;
                return found.is_none();
            }
        }
        self.edit(|tree| tree.set(name, value, expiry, now_ms, order))
    }

    /// Sets or clears a field's expiry. Returns `false` if the field does not exist.
    pub fn set_expiry(&mut self, name: &[u8], expire_at: Option<ExpireAt>) -> bool {
        self.edit(|tree| tree.set_expiry(name, expire_at))
    }

    /// Shifts all field expiries by `by_ms`.
    pub fn shift_expiries(&mut self, by_ms: i64) {
        if self.expiries().is_some() {
            self.edit(|tree| tree.shift_expiries(by_ms));
        }
    }

    /// Converts to a `hashtable` if a command is about to set too many fields at once, even if some are duplicates.
    pub fn expect_fields(&mut self, count: usize) {
        if count > LISTPACK_ENTRIES_MAX {
            self.edit(HashTree::make_table);
        }
    }

    /// Removes a field. Returns whether it existed.
    pub fn remove(&mut self, name: &[u8]) -> bool {
        let Some(flat) = self.fields.flat() else { return self.edit(|tree| tree.remove(name)) };
        let Some((index, _)) = flat.named(name) else { return false };
        self.fields.remove(index..index + 1);
        true
    }

    /// Removes a field unless it has expired at `now_ms`. Returns whether it was removed.
    pub fn remove_live(&mut self, name: &[u8], now_ms: u64) -> bool {
        self.live(name, now_ms).is_some() && self.remove(name)
    }

    /// Removes at most `fields_max` fields that have expired at `now_ms`, oldest first. Returns the count.
    pub fn remove_expired(&mut self, now_ms: u64, fields_max: usize) -> usize {
        if self.expiries().is_none() { 0 } else { self.edit(|tree| tree.remove_expired(now_ms, fields_max)) }
    }

    /// When the first field expires.
    #[inline]
    pub fn next_expiry(&self) -> Option<ExpireAt> {
        self.expiries()?.get(0).and_then(|item| ExpireAt::new(item.prefix()))
    }

    /// Whether all fields are expired at `now_ms`.
    pub fn is_gone(&self, now_ms: u64) -> bool {
        self.expiries().is_some_and(|expiries| {
            expiries.len() == self.len() && expiries.last().is_some_and(|item| item.prefix() <= now_ms)
        })
    }

    /// When the last field expires, if all of them do.
    pub fn gone_at(&self) -> Option<ExpireAt> {
        let expiries = self.expiries().filter(|expiries| expiries.len() == self.len())?;
        ExpireAt::new(expiries.last()?.prefix())
    }

    /// The earliest expiry of a field that is not expired at `now_ms`.
    pub fn next_expiry_after(&self, now_ms: u64) -> Option<ExpireAt> {
        let expiries = self.expiries()?;
        ExpireAt::new(expiries.get(due(expiries, now_ms))?.prefix())
    }

    /// Whether a field expires after `after_ms` and at or before `until_ms`.
    pub fn expires_between(&self, after_ms: u64, until_ms: u64) -> bool {
        self.next_expiry_after(after_ms).is_some_and(|at| at.get() <= until_ms)
    }

    #[inline]
    fn expiries(&self) -> Option<&Packed<8, 1>> {
        self.fields.tree()?.expiries()
    }

    #[inline]
    fn edit<R>(&mut self, change: impl FnOnce(&mut HashTree) -> R) -> R {
        // Only a tree in insertion order becomes flat again.
        let order = std::mem::replace(&mut self.flat_order, ItemOrder::Inserted);
        self.fields.edit_tree(|flat| HashTree::of_flat(flat, order), change)
    }

    #[inline]
    pub fn footprint(&self) -> u64 {
        self.fields.footprint()
    }

    pub(super) const fn flat_bytes(&self) -> Option<&[u8]> {
        self.fields.flat_bytes()
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        self.fields.defragment(step);
    }
}
