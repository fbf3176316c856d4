//! A streaming reader for a whole RDB from a file or socket. It yields items one by one, each key with a payload for RESTORE. It accepts
//! any `Read`, which should be buffered because only a few bytes are requested at a time.
//!
//! It knows the types of Redis's versions 1 to 15 (Valkey shares those up to 11), and of Valkey's version 80. A new version usually only adds
//! a type, so later ones are read too, until an unknown type or opcode appears.
//!
//! Invariants: nothing after the checksum is read, because commands may follow; memory use is bounded by the bytes received, not by claimed
//! lengths; the items are valid only if the iteration ends without an error.
//!
//! Deliberately omitted: validation of an object's contents, which RESTORE does; a key's idle time and access frequency.

mod error;
mod object;
mod source;

#[cfg(test)]
mod samples;
#[cfg(test)]
mod tests;

use std::collections::{BTreeSet, VecDeque};
use std::io::Read;

pub use error::{RdbFault, RdbFileError, Untaken};
use object::RdbOrigin;
pub use object::translate;
use source::RdbBytes;

use super::{NO_EXPIRY, VERSION_OF_VALKEY_9};

/// `REDIS0011` or `VALKEY080`.
const HEAD_BYTES: usize = 9;
const FIRST_VERSION_WITH_CHECKSUM: u16 = 5;
/// How much of a key name an error includes.
const NAME_BYTES_MAX: usize = 200;
/// The maximum number of distinct notes about skipped content.
const NOTES_MAX: usize = 100;

/// The opcodes that appear between keys.
pub(super) mod opcode {
    /// Used only by Redis Enterprise.
    pub const IDLE_IN_MEMORY: u8 = 107;
    /// Redis: module metadata for the next key. Valkey: slots that the server is importing.
    pub const KEY_META_OR_SLOT_IMPORT: u8 = 243;
    pub const SLOT_INFO: u8 = 244;
    pub const FUNCTION: u8 = 245;
    pub const FUNCTION_BEFORE_7_0: u8 = 246;
    pub const MODULE_AUX: u8 = 247;
    pub const IDLE: u8 = 248;
    pub const FREQUENCY: u8 = 249;
    pub const AUX: u8 = 250;
    pub const RESIZE: u8 = 251;
    pub const EXPIRY_MS: u8 = 252;
    pub const EXPIRY_SECONDS: u8 = 253;
    pub const SELECT: u8 = 254;
    pub const END: u8 = 255;
}

/// A key with its value.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct RdbKey {
    pub database: u32,
    pub name: Vec<u8>,
    /// Unix time, at least 1; it may have passed.
    pub expire_at_ms: Option<u64>,
    /// The payload for RESTORE.
    pub payload: Vec<u8>,
}

#[derive(Clone, Debug, PartialEq, Eq)]
pub enum RdbItem {
    Key(RdbKey),
    /// A key that cannot be imported.
    Untaken {
        database: u32,
        name: Vec<u8>,
        reason: Untaken,
    },
    /// The source of a library, for `FUNCTION LOAD`.
    Library(Vec<u8>),
    /// Server metadata, such as `redis-ver` or `repl-stream-db`. Before Redis 7, this includes scripts, under `lua`.
    Aux {
        name: Vec<u8>,
        value: Vec<u8>,
    },
    /// A message for the operator about skipped content other than keys. Each message appears only once.
    Note(String),
}

/// Iterates over the items of an RDB, and stops after an error.
#[derive(Debug)]
pub struct RdbReader<R> {
    source: RdbBytes<R>,
    /// Set once the header has been read.
    origin: Option<RdbOrigin>,
    database: u32,
    /// A prefix of the last key name that was read, and whether its value is still being read.
    last_key: Option<Vec<u8>>,
    inside_key: bool,
    notes: Notes,
    ended: bool,
}

#[derive(Debug, Default)]
struct Notes {
    all: BTreeSet<String>,
    untold: VecDeque<String>,
}

impl Notes {
    fn add(&mut self, note: &str) {
        if self.all.len() < NOTES_MAX && !self.all.contains(note) {
            self.all.insert(note.to_owned());
            self.untold.push_back(note.to_owned());
        }
    }
}

/// Whether `bytes` looks like the start of an RDB. Six bytes are enough.
pub fn begins_as_rdb(bytes: &[u8]) -> bool {
    bytes.starts_with(b"REDIS0") || bytes.starts_with(b"VALKEY")
}

impl<R: Read> RdbReader<R> {
    /// Creates a reader without reading anything yet.
    pub fn new(read: R) -> Self {
        let (source, notes) = (RdbBytes::new(read), Notes::default());
        Self { source, origin: None, database: 0, last_key: None, inside_key: false, notes, ended: false }
    }

    pub const fn bytes_read(&self) -> u64 {
        self.source.position()
    }

    pub const fn get_ref(&self) -> &R {
        self.source.get_ref()
    }

    /// Returns the underlying reader. After the last item, it is positioned at the first byte after the RDB.
    pub fn into_inner(self) -> R {
        self.source.into_inner()
    }

    /// Reads one opcode, or one whole key.
    fn step(&mut self) -> Result<Option<RdbItem>, RdbFault> {
        let Some(origin) = self.origin else {
            self.origin = Some(origin_of(self.source.chunk()?)?);
            return Ok(None);
        };
        let source = &mut self.source;
        match source.byte()? {
            opcode::AUX => return Ok(Some(RdbItem::Aux { name: source.string()?, value: source.string()? })),
            opcode::FUNCTION => return Ok(Some(RdbItem::Library(source.string()?))),
            opcode::FUNCTION_BEFORE_7_0 => return Ok(Some(RdbItem::Library(self.old_library()?))),
            opcode::SELECT => {
                let number = u32::try_from(source.length()?);
                self.database = number.map_err(|_| RdbFault::Malformed("the number of a database is too high"))?;
            }
            opcode::RESIZE => source.pass_lengths(2)?,
            opcode::SLOT_INFO => source.pass_lengths(3)?,
            opcode::KEY_META_OR_SLOT_IMPORT if origin.is_valkey_9() => self.slot_import()?,
            opcode::MODULE_AUX => match object::pass_module_aux(source)?.as_deref() {
                Some("ft_index0") => self.notes.add(crate::protocol::search::INDEXES_NOT_COPIED),
                Some(name) => self.notes.add(&format!("the auxiliary data of module type {name} is left out")),
                None => {}
            },
            opcode::END => self.end(origin)?,
            first => return self.key(first, origin).map(Some),
        }
        Ok(None)
    }

    /// Reads a key, including the metadata that precedes its type byte.
    fn key(&mut self, mut next: u8, origin: RdbOrigin) -> Result<RdbItem, RdbFault> {
        let (source, database, mut expiry) = (&mut self.source, self.database, NO_EXPIRY);
        loop {
            match next {
                opcode::EXPIRY_MS => expiry = i64::from_le_bytes(source.chunk()?),
                opcode::EXPIRY_SECONDS => expiry = i64::from(i32::from_le_bytes(source.chunk()?)) * 1000,
                opcode::IDLE | opcode::IDLE_IN_MEMORY => source.pass_lengths(1)?,
                opcode::FREQUENCY => source.pass(1)?,
                opcode::KEY_META_OR_SLOT_IMPORT if origin.is_after_redis_7_2() => {
                    object::pass_key_meta(source)?;
                    self.notes.add("module metadata on keys is left out; the keys are imported");
                }
                _ => break,
            }
            next = source.byte()?;
        }
        let anatomy = origin.anatomy(next)?;
        let name = source.string()?;
        let told = self.last_key.get_or_insert_default();
        told.clear();
        told.extend_from_slice(&name[..name.len().min(NAME_BYTES_MAX)]);
        self.inside_key = true;
        let payload = object::payload(source, next, anatomy, origin, &mut |note| self.notes.add(note))?;
        self.inside_key = false;
        // Zero is not a valid expiry, and 1 ms is just as expired.
        let expire_at_ms = (expiry != NO_EXPIRY).then(|| expiry.max(1).unsigned_abs());
        Ok(match payload {
            Ok(payload) => RdbItem::Key(RdbKey { database, name, expire_at_ms, payload }),
            Err(reason) => RdbItem::Untaken { database, name, reason },
        })
    }

    /// Reads a library in the format of the Redis 7.0 release candidates: name, engine, optional description, source.
    fn old_library(&mut self) -> Result<Vec<u8>, RdbFault> {
        let (name, engine) = (self.source.string()?, self.source.string()?);
        let described = self.source.length()? != 0;
        self.source.pass_strings(described.into())?;
        Ok([&b"#!"[..], &engine, b" name=", &name, b"\n", &self.source.string()?].concat())
    }

    /// Skips a slot import record: a job name and its slot ranges.
    fn slot_import(&mut self) -> Result<(), RdbFault> {
        self.source.pass_strings(1)?;
        let ranges = self.source.length()?;
        self.source.pass_lengths(ranges.saturating_mul(2))?;
        self.notes.add("slots were moving to this server: their keys are taken from the server that they were leaving");
        Ok(())
    }

    fn end(&mut self, origin: RdbOrigin) -> Result<(), RdbFault> {
        if origin.version >= FIRST_VERSION_WITH_CHECKSUM {
            let (computed, stated) = (self.source.checksum(), u64::from_le_bytes(self.source.chunk()?));
            // A server with `rdbchecksum no` writes zero.
            if stated != 0 && stated != computed {
                return Err(RdbFault::Checksum);
            }
        }
        self.ended = true;
        Ok(())
    }
}

impl<R: Read> Iterator for RdbReader<R> {
    type Item = Result<RdbItem, RdbFileError>;

    fn next(&mut self) -> Option<Self::Item> {
        while !self.ended {
            if let Some(note) = self.notes.untold.pop_front() {
                return Some(Ok(RdbItem::Note(note)));
            }
            match self.step() {
                Ok(None) => {}
                Ok(Some(item)) => return Some(Ok(item)),
                Err(fault) => {
                    self.ended = true;
                    let (at, last_key, inside_key) = (self.bytes_read(), self.last_key.take(), self.inside_key);
                    return Some(Err(RdbFileError { fault, at, last_key, inside_key }));
                }
            }
        }
        None
    }
}

fn origin_of(head: [u8; HEAD_BYTES]) -> Result<RdbOrigin, RdbFault> {
    let (digits, known) = match head.strip_prefix(b"REDIS") {
        Some(digits) => (digits, 1..=VERSION_OF_VALKEY_9 - 1),
        None => (head.strip_prefix(b"VALKEY").ok_or(RdbFault::NoRdb)?, VERSION_OF_VALKEY_9..=u16::MAX),
    };
    if !digits.iter().all(u8::is_ascii_digit) {
        return Err(RdbFault::NoRdb);
    }
    let version = digits.iter().fold(0, |number, digit| number * 10 + u16::from(digit - b'0'));
    if known.contains(&version) { Ok(RdbOrigin { version }) } else { Err(RdbFault::Version(version)) }
}
