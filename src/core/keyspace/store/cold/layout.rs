//! The keys and values of the store. Keys are big endian, so that they sort in snapshot order. Values are little endian.
//!
//! A table's keys begin with `u16 slot | u8 database | u64 generation`.
//!
//! | rest of the key | value |
//! | --- | --- |
//! | `0`, `u32 position` | for each key at that address: [`KeyHead`], `u32 last access`, `u8 is large`, then the value's stream, or `u64 counted bytes`, `u64 next field expiry`, `u64 last field expiry` and its [`Parts`] |
//! | `0`, `u32 position`, `u64 checkpoint`, `u32 number` | a part of a large value's stream. No such key is written twice |
//! | `1`, `u64 due time`, `u32 position` | nothing: the expiry index, with the earliest due time of each address |
//! | `2`, `u32 position` | nothing: the addresses that are loaded at startup |
//!
//! The key [`ROOT`] sorts last. It holds `u8 format`, the [`Parts`] of the root, and the node's own bytes. The root is a snapshot that
//! has a [`TableSummary`] in place of each table's keys.

use crate::keyspace::store::address::TableId;
use crate::keyspace::store::cold::ReadError;
use crate::keyspace::store::fields::{Fault, Fields, KeyHead, put_numbers};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::holdings::{Holding, Holdings};
use crate::keyspace::store::last_access::Stamp;
use crate::keyspace::store::record::{HashPosition, Record};
use crate::keyspace::store::table::TableSummary;
use crate::keyspace::value::{ExpireAt, Head, StreamPlace, Value, ValueBuilder, ValueType};
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{Database, Slot};

pub const ROOT: &[u8] = &[0xff];
const FORMAT: u8 = 1;

/// The ranges of a table's keys.
#[derive(Clone, Copy, Debug)]
pub enum Section {
    Addresses = 0,
    Expiries = 1,
    Preloaded = 2,
}

impl TableId {
    /// The table that a key of the store belongs to. `None` for the root.
    pub fn of_key(key: &[u8]) -> Option<Self> {
        let &[high, low, database, generation @ ..] = key.first_chunk::<11>()?;
        let (slot, database) = (Slot::new(u16::from_be_bytes([high, low]))?, Database::from_byte(database)?);
        Some(Self { slot, database, generation: u64::from_be_bytes(generation) })
    }

    pub fn key(self, section: Section, position: HashPosition) -> Vec<u8> {
        self.key_of(section as u8, &position.0.to_be_bytes())
    }

    pub fn expiry_key(self, due: ExpireAt, position: HashPosition) -> Vec<u8> {
        self.key_of(Section::Expiries as u8, &[&due.get().to_be_bytes()[..], &position.0.to_be_bytes()].concat())
    }

    /// The exclusive upper bound of a section.
    pub fn end_of(self, section: Section) -> Vec<u8> {
        self.key_of(section as u8 + 1, &[])
    }

    fn key_of(self, section: u8, rest: &[u8]) -> Vec<u8> {
        let slot = self.slot.number().to_be_bytes();
        [&slot[..], &[self.database.byte()], &self.generation.to_be_bytes(), &[section], rest].concat()
    }
}

/// The position at the end of a key, unless that is the key of a part.
pub fn position_in(key: &[u8]) -> HashPosition {
    HashPosition(key.last_chunk().map_or(0, |bytes| u32::from_be_bytes(*bytes)))
}

/// The due time in a key of the expiry index.
pub fn due_in(key: &[u8]) -> Option<ExpireAt> {
    ExpireAt::new(u64::from_be_bytes(*key.split_last_chunk::<4>()?.0.last_chunk()?))
}

pub fn damaged(key: &[u8]) -> impl Fn(Fault) -> ReadError {
    move |what| ReadError::Damaged { what, key: key.to_vec() }
}

wire_struct! {
    /// Where the stream of a large value or of the root is.
    pub struct Parts {
        pub checkpoint: u64,
        pub first: u32,
        pub count: u32,
    }
}

impl Parts {
    /// The keys of the parts that belong to the key `owner`.
    pub fn keys(self, owner: &[u8]) -> impl Iterator<Item = Vec<u8>> {
        let numbers = self.first..self.first.saturating_add(self.count);
        numbers.map(move |number| [owner, &self.checkpoint.to_be_bytes(), &number.to_be_bytes()].concat())
    }
}

/// A key as it is stored at its address. If it has parts, its value is a head.
#[derive(Debug)]
pub struct StoredKey {
    pub record: Record,
    pub parts: Option<Parts>,
}

/// Appends a key to the value of its address. A large value must have `parts`.
pub fn put_key(out: &mut Vec<u8>, database: Database, record: &Record, parts: Option<Parts>) {
    let key = FullKey::new(database, record.key());
    KeyHead::new(key, record.version, record.expire_at(), &record.value).put(out);
    record.accessed.get().0.put(out);
    parts.is_some().put(out);
    let Some(parts) = parts else {
        record.value.write_stream(StreamPlace::default(), usize::MAX / 2, out);
        return;
    };
    let Head { heap_bytes, next_field_expiry, gone_at, .. } = Head::of(&record.value);
    put_numbers(out, &[heap_bytes, next_field_expiry.map_or(0, ExpireAt::get), gone_at.map_or(0, ExpireAt::get)]);
    parts.put(out);
}

/// Decodes the entry of an address.
pub fn read_keys(key: &[u8], value: &[u8]) -> Result<Vec<StoredKey>, ReadError> {
    let mut fields = Fields(value);
    let keys = std::iter::from_fn(|| (!fields.0.is_empty()).then(|| read_key(position_in(key), &mut fields)));
    keys.collect::<Result<_, _>>().map_err(damaged(key))
}

fn read_key(position: HashPosition, fields: &mut Fields<'_>) -> Result<StoredKey, Fault> {
    let KeyHead { form, version, expire_at, key, size } = KeyHead::read(fields)?;
    let (stamp, is_large) = (Stamp(fields.get()?), fields.get::<bool>()?);
    let (value, parts) = if is_large {
        let heap_bytes = fields.get()?;
        let (next_field_expiry, gone_at) = (ExpireAt::new(fields.get()?), ExpireAt::new(fields.get()?));
        let head = Some(Head { form, size, heap_bytes, next_field_expiry, gone_at }).filter(Head::has_type);
        (Value::Head(Box::new(head.ok_or("a value of unknown form")?)), Some(fields.get()?))
    } else if let Some((value, rest)) = Value::from_short_stream(form, size, fields.0) {
        fields.0 = rest;
        (value?, None)
    } else {
        let mut builder = ValueBuilder::new(form, size)?;
        fields.0 = builder.push(fields.0)?;
        (builder.finish()?, None)
    };
    let record = Record::new(position, key.bytes, value, expire_at, version);
    record.accessed.set(stamp);
    Ok(StoredKey { record, parts })
}

/// The value of [`ROOT`].
pub fn root_value(parts: Parts, of_node: &[u8]) -> Vec<u8> {
    [&[FORMAT][..], &parts.encoded(), of_node].concat()
}

/// The inverse of `root_value`.
pub fn read_root(value: Option<&[u8]>) -> Result<(Parts, &[u8]), Fault> {
    let mut fields = Fields(value.ok_or("a missing root")?);
    if fields.array()? != [FORMAT] {
        return Err("a format that this release does not know");
    }
    Ok((fields.get()?, fields.rest()))
}

impl TableSummary {
    /// Appends `u8 database | u64 generation | u64 expiring | u64 digest | u64 due time or 0 | u8 has preloaded`, then
    /// `u8 type | u64 keys | u64 bytes` for each type that has keys.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.id.database.put(out);
        put_numbers(out, &[self.id.generation, self.expiring, self.digest, self.due.map_or(0, ExpireAt::get)]);
        self.has_preloaded.put(out);
        for (value_type, Holding { keys, bytes }) in self.held.iter().filter(|(_, holding)| holding.keys > 0) {
            out.push(value_type as u8);
            put_numbers(out, &[keys, bytes]);
        }
    }

    /// Reads what [`put`](Self::put) wrote, to the end of `fields`.
    pub fn read(slot: Slot, fields: &mut Fields<'_>) -> Result<Self, Fault> {
        let id = TableId { slot, database: fields.get()?, generation: fields.get()? };
        let (expiring, digest, due) = (fields.get()?, fields.get()?, ExpireAt::new(fields.get()?));
        let (has_preloaded, mut held) = (fields.get()?, Holdings::default());
        while !fields.0.is_empty() {
            let value_type = *ValueType::ALL.get(usize::from(fields.get::<u8>()?)).ok_or("a value of unknown type")?;
            held.set(value_type, Holding { keys: fields.get()?, bytes: fields.get()? });
        }
        Ok(Self { id, held, expiring, digest, due, has_preloaded })
    }
}
