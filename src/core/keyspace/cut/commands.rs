//! The commands that take a Redis replica from one cut to the next: one transaction, with element commands where they are shorter.
//!
//! Invariants: no command fails, because a replica would ignore that and continue; and no key is empty in between, or it would lose its
//! expiry.

use super::{Difference, KeyChange, lists, streams};
use crate::keyspace::rdb::loadable::{field_date, suits_modules};
use crate::keyspace::rdb::{dump_libraries, dump_without_field_expiries};
use crate::keyspace::store::cold::ReadError;
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{ExpireAt, Field, Hash, Value, changed_ranges};
use crate::protocol::internal::export::{ExportCounts, ExportDialect, LoadedModules};
use crate::protocol::numbers::format_double;
use crate::protocol::resp::request::write_array;

/// A shorter string is always sent whole.
const RANGES_FROM_BYTES: usize = 64 << 10;
/// Element commands may be this much longer than a value before it is sent whole instead.
const SPARE_BYTES: usize = 4096;
const DATE_MS_MAX: u64 = i64::MAX.unsigned_abs();
/// The most elements in one command. It is even, so that pairs stay together.
const ELEMENTS_MAX: usize = 4096;

/// What the commands must suit.
#[derive(Clone, Copy, Debug)]
pub struct ReplicaTarget<'a> {
    pub dialect: ExportDialect,
    pub modules: LoadedModules,
    /// A random string that no list contains. It marks elements for `LINSERT` and `LREM`, which take no index.
    pub marker: &'a [u8],
    pub batch_bytes_max: usize,
}

/// The commands for one difference.
#[derive(Debug, Default)]
pub struct Batch {
    /// One `MULTI` with its own `SELECT`s, or nothing if the cuts are equal.
    pub commands: Vec<u8>,
    pub lacking: LackingKeys,
}

/// How many keys a replica lacks in whole or in part, or how that number changes.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct LackingKeys {
    pub module_keys: i64,
    pub field_expiries: i64,
    pub flags: i64,
}

impl LackingKeys {
    pub const fn of(counts: &ExportCounts) -> Self {
        Self {
            module_keys: counts.module_keys_left_out.cast_signed(),
            field_expiries: counts.without_field_expiries.cast_signed(),
            flags: counts.without_flags.cast_signed(),
        }
    }

    /// Adds `step` for whatever the target does not get of this record. Returns whether it gets the record at all.
    fn count(&mut self, record: &Record, target: ReplicaTarget<'_>, step: i64) -> bool {
        let is_sent = suits_modules(record, target.modules);
        match &record.value {
            _ if !is_sent => self.module_keys += step,
            Value::Hash(hash) if target.dialect == ExportDialect::Plain && hash.next_expiry().is_some() => {
                self.field_expiries += step;
            }
            Value::String(text) if text.has_flags() => self.flags += step,
            _ => {}
        }
        is_sent
    }
}

impl std::ops::AddAssign for LackingKeys {
    fn add_assign(&mut self, other: Self) {
        self.module_keys += other.module_keys;
        self.field_expiries += other.field_expiries;
        self.flags += other.flags;
    }
}

#[derive(Debug, thiserror::Error)]
pub enum BatchError {
    #[error("the batch is too large")]
    TooLarge,
    #[error(transparent)]
    Read(#[from] ReadError),
}

/// Writes the commands for one key.
pub(super) struct KeyCommands<'a> {
    out: &'a mut Vec<u8>,
    pub key: &'a [u8],
    pub target: ReplicaTarget<'a>,
    time: SlotTime,
}

impl Difference<'_> {
    /// Blocks if keys are cold.
    pub fn batch(&self, target: ReplicaTarget<'_>) -> Result<Batch, BatchError> {
        let mut lacking = LackingKeys::default();
        let (mut out, mut selected) = (Vec::new(), None);
        put(&mut out, &[b"MULTI"]);
        let empty_bytes = out.len();
        if self.changes_libraries() {
            let libraries = self.after.libraries_for(target.dialect).loadable;
            put(&mut out, &[b"FUNCTION", b"RESTORE", &dump_libraries(libraries.into_iter()), b"FLUSH"]);
        }
        self.visit(&|_, _| true, &mut |change| {
            let before = change.before.filter(|record| lacking.count(record, target, -1));
            let after = change.after.filter(|record| lacking.count(record, target, 1));
            let change = &KeyChange { before, after, ..*change };
            if change.before.is_none() && change.after.is_none() {
                return Ok(());
            }
            if selected.replace(change.database) != Some(change.database) {
                put(&mut out, &[b"SELECT", change.database.to_string().as_bytes()]);
            }
            KeyCommands { out: &mut out, key: change.key, target, time: change.time }.change(change);
            if out.len() > target.batch_bytes_max { Err(BatchError::TooLarge) } else { Ok(()) }
        })?;
        if out.len() == empty_bytes {
            return Ok(Batch { commands: Vec::new(), lacking });
        }
        put(&mut out, &[b"EXEC"]);
        Ok(Batch { commands: out, lacking })
    }
}

fn put(out: &mut Vec<u8>, words: &[&[u8]]) {
    write_array(out, words.iter().copied());
}

impl KeyCommands<'_> {
    /// Writes a command as it is.
    pub fn put(&mut self, words: &[&[u8]]) {
        put(self.out, words);
    }

    /// Writes as many commands that start with `head` as the elements need.
    pub fn put_all(&mut self, head: &[&[u8]], elements: &[impl AsRef<[u8]>]) {
        for chunk in elements.chunks(ELEMENTS_MAX) {
            self.put(&Vec::from_iter(head.iter().copied().chain(chunk.iter().map(AsRef::as_ref))));
        }
    }

    fn date(&self, at: ExpireAt) -> Vec<u8> {
        self.time.date_of(at).clamp(1, DATE_MS_MAX).to_string().into_bytes()
    }

    fn change(&mut self, change: &KeyChange<'_>) {
        let Some(after) = change.after else { return self.put(&[b"UNLINK", self.key]) };
        let start = self.out.len();
        let is_edited = change.before.is_some_and(|before| self.edit(&after.value, &before.value).is_some());
        if !is_edited || self.out.len() - start > after.value.heap_bytes() + SPARE_BYTES {
            self.out.truncate(start);
            return self.replace(after);
        }
        match after.expire_at() {
            same if same == change.before.and_then(|before| before.expire_at()) => {}
            Some(at) => self.put(&[b"PEXPIREAT", self.key, &self.date(at)]),
            None => self.put(&[b"PERSIST", self.key]),
        }
    }

    fn replace(&mut self, record: &Record) {
        let date = record.expire_at().map(|at| self.date(at));
        if let Value::String(text) = &record.value {
            return text.with_bytes(|bytes| match &date {
                Some(date) => self.put(&[b"SET", self.key, bytes, b"PXAT", date]),
                None => self.put(&[b"SET", self.key, bytes]),
            });
        }
        // Redis and Valkey encode field expiries differently, but have the same command.
        let payload = dump_without_field_expiries(&record.value, self.time);
        self.put(&[b"RESTORE", self.key, date.as_deref().unwrap_or(b"0"), &payload, b"REPLACE", b"ABSTTL"]);
        if let Value::Hash(hash) = &record.value
            && hash.next_expiry().is_some()
        {
            self.expire_fields(hash.iter());
        }
    }

    /// Writes element commands. Returns `None` if there are none for this change.
    fn edit(&mut self, new: &Value, base: &Value) -> Option<()> {
        match (new, base) {
            (Value::String(_) | Value::Json(_) | Value::Bloom(_), _) if new.has_same_contents(base) => {}
            (Value::String(new), Value::String(base)) if (RANGES_FROM_BYTES..=new.len()).contains(&base.len()) => {
                new.with_bytes(|new| {
                    for range in base.with_bytes(|base| changed_ranges(new, base)) {
                        self.put(&[b"SETRANGE", self.key, range.start.to_string().as_bytes(), &new[range]]);
                    }
                });
            }
            _ if !new.has_patch_from(base) => return None,
            (Value::List(new), Value::List(base)) => lists::edit(self, new, base)?,
            (Value::Stream(new), Value::Stream(base)) => streams::edit(self, new, base)?,
            (Value::Hash(new), Value::Hash(base)) => self.edit_hash(new, base),
            (Value::Set(set), _) => {
                let (added, removed): (Vec<_>, Vec<_>) =
                    new.changed_names(base).into_iter().partition(|it| set.contains(it));
                self.put_all(&[b"SADD", self.key], &added);
                self.put_all(&[b"SREM", self.key], &removed);
            }
            (Value::SortedSet(set), _) => {
                let (mut added, mut removed) = (Vec::new(), Vec::new());
                for member in new.changed_names(base) {
                    let Some(score) = set.score(&member) else {
                        removed.push(member);
                        continue;
                    };
                    let mut text = Vec::new();
                    format_double(score, &mut text);
                    added.extend([text, member.to_vec()]);
                }
                self.put_all(&[b"ZADD", self.key], &added);
                self.put_all(&[b"ZREM", self.key], &removed);
            }
            _ => return None,
        }
        Some(())
    }

    /// `HSET` also clears a field's expiry. A Redis 8.8 replica would ignore `HPERSIST` of a field whose time has passed.
    fn edit_hash(&mut self, new: &Hash, base: &Hash) {
        let (fields, removed) = new.changes_from(base);
        self.put_all(&[b"HSET", self.key], &Vec::from_iter(fields.iter().flat_map(|field| [field.name, field.value])));
        self.expire_fields(fields.into_iter());
        self.put_all(&[b"HDEL", self.key], &removed);
    }

    fn expire_fields<'f>(&mut self, fields: impl Iterator<Item = Field<'f>>) {
        if self.target.dialect == ExportDialect::Plain {
            return;
        }
        let mut expiring = Vec::from_iter(fields.filter_map(|field| Some((field.expire_at?, field.name))));
        expiring.sort_unstable();
        for together in expiring.chunk_by(|one, other| one.0 == other.0).flat_map(|all| all.chunks(ELEMENTS_MAX)) {
            let date = field_date(together[0].0, self.time, self.target.dialect).to_string();
            let count = together.len().to_string();
            let names = Vec::from_iter(together.iter().map(|(_, name)| *name));
            self.put_all(&[b"HPEXPIREAT", self.key, date.as_bytes(), b"FIELDS", count.as_bytes()], &names);
        }
    }
}
