//! Dirty-key tracking for a migrating slot: the keys changed since a log position, and the earlier state of the large ones.
//!
//! The set contains every key that was or might have been set, modified or removed. A false positive is only resent; a missed key loses
//! data.
//!
//! When a large value is modified in place, its state at that position is kept as its [`Base`]. The target has this base or is receiving
//! it, so the next round sends only a patch (a delta). Collections are copy-on-write, so their base costs only as much as has changed
//! since. A string's base is a full copy. A replaced value has no base and is sent whole.
//!
//! The memory of bases counts only toward the node's local limit, because the amount of sharing differs between replicas. Each in-place
//! edit is charged the most that it can have copied. When these estimates reach an eighth of the value, the real size is measured.
//!
//! The set itself is copy-on-write, so freezing the state is cheap.

use std::cmp::Ordering;
use std::sync::Arc;

use super::super::value::Value;
use crate::keyspace::collections::chunk_map::ChunkMap;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::key::Key;
use crate::keyspace::store::record::Record;
use crate::keyspace::value::ExpireAt;
use crate::topology::Database;

/// Smaller values are always sent whole.
const BASE_VALUE_BYTES_MIN: usize = if cfg!(test) { 256 } else { 64 * 1024 };
/// The most that editing one item of a collection usually copies: the leaf and its ancestors.
const EDIT_COPIES_BYTES: u64 = 6 * 1024;
/// A base is remeasured when the estimated growth exceeds its size divided by this.
const MEASURED_PART: u64 = 8;
/// The maximum total size of one slot's bases. Further values get no base.
const BASES_BYTES_MAX: u64 = 512 << 20;

/// A key that changed.
#[derive(Clone, Debug)]
pub struct Change {
    database: Database,
    key: Key,
    /// Its earlier value, or `None` if it must be sent whole.
    pub base: Option<Arc<Base>>,
    /// The estimated size of a patch from the base.
    pub patch_bytes: u64,
    /// The memory that the base does not share with the current value.
    held: Held,
}

impl Change {
    fn of(key: FullKey<'_>) -> Self {
        Self { database: key.database, key: Key::new(key.bytes), base: None, patch_bytes: 0, held: Held::default() }
    }

    pub fn key(&self) -> FullKey<'_> {
        FullKey::new(self.database, self.key.as_bytes())
    }
}

/// The unshared memory of a base.
#[derive(Clone, Copy, Debug, Default)]
struct Held {
    /// The last measurement.
    measured: u64,
    /// An upper estimate of the growth since then.
    added: u64,
}

impl Held {
    const fn bytes(self) -> u64 {
        self.measured + self.added
    }
}

/// The earlier state of a large value, against which a patch is computed.
#[derive(Clone, Debug)]
pub struct Base {
    pub version: u64,
    pub expire_at: Option<ExpireAt>,
    pub value: Value,
}

/// The dirty keys of one slot in one round.
#[derive(Clone, Debug, Default)]
pub struct Changes {
    /// A bitmask of the databases that were flushed before these keys changed.
    pub resets: u64,
    changes: ChunkMap<Change>,
    base_bytes: u64,
    held_bytes: u64,
}

impl Changes {
    /// Marks a key as replaced or removed. Returns its obsolete base, if any, for the caller to free.
    pub fn note_replaced(&mut self, key: FullKey<'_>) -> Option<Value> {
        let order = |other: &Change| other.key().cmp(&key);
        match self.changes.find(order) {
            Some(Change { base: None, .. }) => None,
            Some(_) => {
                let change = self.changes.find_mut(order)?;
                let (base, held) = (change.base.take()?, std::mem::take(&mut change.held));
                self.base_bytes -= base.value.heap_bytes() as u64;
                self.held_bytes -= held.bytes();
                Some(Arc::unwrap_or_clone(base).value)
            }
            None => {
                self.changes.insert(Change::of(key), order);
                None
            }
        }
    }

    /// Marks a key that is about to be modified in place, and keeps its current value as the base if it is large.
    pub fn note_edited(&mut self, database: Database, record: &Record, working_set_bytes: u64) {
        let key = FullKey::new(database, record.key());
        if self.find(key).is_some() {
            return;
        }
        let bytes = record.value.heap_bytes();
        let is_small = bytes < BASE_VALUE_BYTES_MIN || record.value.is_in_insertion_order();
        // Bases are always in memory. A tiered shard has room for few, but the first may be of any size.
        let most = if self.base_bytes == 0 { BASES_BYTES_MAX } else { BASES_BYTES_MAX.min(working_set_bytes / 4) };
        if is_small || self.base_bytes + bytes as u64 > most {
            self.note_replaced(key);
            return;
        }
        let (version, expire_at, value) = (record.version, record.expire_at(), record.value.clone());
        // A string is copied in full on modification, so its base shares nothing.
        let held = if matches!(value, Value::String(_)) { bytes as u64 } else { 0 };
        self.insert_base(key, Base { version, expire_at, value }, 0, held);
    }

    /// Adds a key with a base loaded from a snapshot. Such a base shares no memory with the current value.
    pub fn put_base(&mut self, key: FullKey<'_>, base: Base, patch_bytes: u64) {
        let held = base.value.heap_bytes() as u64;
        self.insert_base(key, base, patch_bytes, held);
    }

    fn insert_base(&mut self, key: FullKey<'_>, base: Base, patch_bytes: u64, held_bytes: u64) {
        self.base_bytes += base.value.heap_bytes() as u64;
        self.held_bytes += held_bytes;
        let held = Held { measured: held_bytes, added: 0 };
        let change = Change { base: Some(Arc::new(base)), patch_bytes, held, ..Change::of(key) };
        self.changes.insert(change, |other| other.key().cmp(&key));
    }

    /// Adds `bytes` to a key's estimated patch size. `now` is its current value.
    pub fn note_patch(&mut self, key: FullKey<'_>, bytes: u64, now: &Value) {
        let order = |other: &Change| other.key().cmp(&key);
        if self.changes.find(order).is_some_and(|change| change.base.is_some())
            && let Some(change) = self.changes.find_mut(order)
            && let Some(base) = &change.base
        {
            change.patch_bytes += bytes;
            let (before, whole) = (change.held.bytes(), base.value.heap_bytes() as u64);
            if before < whole {
                change.held.added = (change.held.added + EDIT_COPIES_BYTES + bytes).min(whole - change.held.measured);
                if change.held.added > whole / MEASURED_PART {
                    let measured = base.value.unshared_bytes(now).min(whole);
                    change.held = Held { measured, added: 0 };
                }
            }
            self.held_bytes = self.held_bytes - before + change.held.bytes();
        }
    }

    /// Records a flush of a database. Returns the previous set, for the caller to free.
    pub fn reset(&mut self, database: Database) -> Self {
        let before = std::mem::replace(self, Self { resets: self.resets | 1 << database.byte(), ..Self::default() });
        let below = before.changes.iter().take_while(|change| change.database < database);
        let above = before.changes.range_from(|change| change.database.cmp(&database).then(Ordering::Less));
        for change in below.chain(above) {
            self.base_bytes += change.base.as_ref().map_or(0, |base| base.value.heap_bytes() as u64);
            self.held_bytes += change.held.bytes();
            self.changes.push_last(change.clone());
        }
        before
    }

    /// The databases that were [reset](Self::reset).
    pub fn reset_databases(&self) -> impl Iterator<Item = Database> {
        Database::all().filter(|database| self.resets >> database.byte() & 1 == 1)
    }

    /// The approximate memory that the bases do not share with the current values.
    pub const fn held_bytes(&self) -> u64 {
        self.held_bytes
    }

    pub fn find(&self, key: FullKey<'_>) -> Option<&Change> {
        self.changes.find(|other| other.key().cmp(&key))
    }

    /// The changes in the order of their keys, from the first after `after` on.
    pub fn after(&self, after: Option<FullKey<'_>>) -> impl Iterator<Item = &Change> {
        // Treat an equal key as smaller, so that the range starts after it.
        self.changes.range_from(move |other| Some(other.key()).cmp(&after).then(Ordering::Less))
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::value::{Collection, Set, Text};
    use super::*;
    use crate::keyspace::store::record::HashPosition;

    #[test]
    fn keys_are_there_once_and_in_order() {
        let mut changes = Changes::default();
        for number in (0..1000).rev().chain(0..1000) {
            changes.note_replaced(FullKey::first(format!("{number:04}").as_bytes()));
        }
        assert_eq!(changes.changes.len(), 1000);
        let keys_after = |after| changes.after(after).map(|change| change.key.as_bytes());
        let keys: Vec<&[u8]> = keys_after(None).collect();
        assert!(keys.len() == 1000 && keys.is_sorted());
        assert_eq!(keys_after(Some(FullKey::first(b"0998"))).collect::<Vec<_>>(), [b"0999"]);
        assert_eq!(keys_after(Some(FullKey::first(b"0500x"))).next(), Some(&b"0501"[..]));
        let other = FullKey::new(Database::HIDDEN, b"0001");
        changes.note_replaced(other);
        changes.reset(Database::FIRST);
        assert!(changes.reset_databases().eq([Database::FIRST]) && changes.after(None).map(Change::key).eq([other]));
    }

    #[test]
    fn the_base_is_the_value_before_the_first_change_until_the_key_is_replaced() {
        let record = |version, byte| {
            let value = Value::String(Text::raw(vec![byte; 5000]));
            Record::new(HashPosition(1), b"k", value, None, version)
        };
        let mut changes = Changes::default();
        changes.note_edited(Database::FIRST, &record(7, b'a'), u64::MAX);
        changes.note_edited(Database::FIRST, &record(8, b'b'), u64::MAX);
        let now = record(8, b'b');
        changes.note_patch(FullKey::first(b"k"), 100, &now.value);
        changes.note_patch(FullKey::first(b"other"), 100, &now.value);
        let change = changes.find(FullKey::first(b"k")).unwrap();
        assert_eq!((change.base.as_ref().unwrap().version, change.patch_bytes), (7, 100));
        assert!(changes.base_bytes >= 5000 && changes.held_bytes() == changes.base_bytes, "a copy of a string");
        assert!(changes.note_replaced(FullKey::first(b"k")).is_some());
        changes.note_edited(Database::FIRST, &record(9, b'c'), u64::MAX);
        assert!(
            changes.find(FullKey::first(b"k")).unwrap().base.is_none()
                && changes.base_bytes == 0
                && changes.changes.len() == 1
        );
        assert_eq!(changes.held_bytes(), 0);
        changes.note_edited(
            Database::FIRST,
            &Record::new(HashPosition(1), b"small", Value::String(Text::plain(b"v")), None, 1),
            u64::MAX,
        );
        assert!(changes.find(FullKey::first(b"small")).unwrap().base.is_none());
    }

    #[test]
    fn a_base_of_a_collection_costs_what_changed_since() {
        let mut set = Set::default();
        for n in 0..50_000 {
            set.insert(format!("member {n:020}").as_bytes());
        }
        let mut value = Value::Set(set);
        let whole = value.heap_bytes() as u64;
        let mut changes = Changes::default();
        changes.note_edited(Database::FIRST, &Record::new(HashPosition(1), b"k", value.clone(), None, 7), u64::MAX);
        let mut edit = |changes: &mut Changes, n: u64| {
            Set::of_mut(&mut value).unwrap().insert(format!("new {n}").as_bytes());
            changes.note_patch(FullKey::first(b"k"), 50, &value);
        };
        (0..10).for_each(|n| edit(&mut changes, n));
        assert!((1..100_000).contains(&changes.held_bytes()), "{} of {whole}", changes.held_bytes());
        // The estimate is never too low, and at most an eighth above the measurement.
        (10..1000).for_each(|n| edit(&mut changes, n));
        let base = changes.find(FullKey::first(b"k")).unwrap().base.clone().unwrap();
        let held = base.value.unshared_bytes(&value);
        assert!((held..=held + whole / 8 + 10_000).contains(&changes.held_bytes()), "{}, {held}", changes.held_bytes());
        assert!(held > whole / 20 && changes.base_bytes == whole);
        // As it comes from a snapshot it shares nothing.
        let base = Base { version: 7, expire_at: None, value: base.value.clone() };
        changes.put_base(FullKey::first(b"other"), base, 0);
        assert!(changes.held_bytes() >= whole + held);
        assert!(
            changes.note_replaced(FullKey::first(b"k")).is_some()
                && changes.note_replaced(FullKey::first(b"other")).is_some()
        );
        assert_eq!((changes.held_bytes(), changes.base_bytes), (0, 0));
    }
}
