//! A string as memcached's clients see it, and the changes that classic and meta commands share.

use crate::keyspace::KeyWriter;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::keys::OtherType;
use crate::keyspace::call::{ErrorReply, WriteCall, text_of};
use crate::keyspace::store::record::Record;
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{ExpireAt, Notes, Text, Value, ValueType};
use crate::protocol::memcached::decimal::{self, DecimalText};
use crate::protocol::memcached::{DURATION_SECONDS_MAX, lines};
use crate::topology::{Database, SLOT_COUNT};

/// Later dates are clamped to this one, about thirty thousand years from now.
const DATE_SECONDS_MAX: i64 = 1 << 40;

/// A key that holds a string.
#[derive(Clone, Copy, Debug)]
pub struct CachedString<'a> {
    pub record: &'a Record,
    pub text: &'a Text,
}

impl<'a> CachedString<'a> {
    /// The record as an item, or `None` if it is not a string.
    pub fn of(record: &'a Record) -> Option<Self> {
        text_of(record).ok().map(|text| Self { record, text })
    }

    /// Looks up an item for modification. Fails if the key has another type.
    pub fn find(call: &'a WriteCall<'_>, key: &[u8]) -> Result<Option<Self>, ErrorReply> {
        call.find(key).map(|record| Ok(Self { record, text: text_of(record)? })).transpose()
    }

    /// The item's CAS token.
    pub fn token(self, database: Database) -> u64 {
        token_of(self.record, database)
    }
}

fn token_of(record: &Record, database: Database) -> u64 {
    record.version << SLOT_COUNT.ilog2() | u64::from(database.slot(record.key()).number())
}

/// Like [`CachedString::find`], for a change that does not need the value, which may be on disk.
pub fn find_head<'a>(call: &'a WriteCall<'_>, key: &[u8]) -> Result<Option<&'a Record>, ErrorReply> {
    match call.find(key) {
        Some(record) if record.value.value_type() != ValueType::String => Err(OtherType.into()),
        record => Ok(record),
    }
}

/// Converts a memcached expiry, given now, to an expiry time.
pub fn expire_at(expiry: i64, time: SlotTime) -> Option<ExpireAt> {
    let at = match expiry {
        0 => return None,
        ..0 => 0,
        _ => time.origin_ms(expiry > DURATION_SECONDS_MAX).saturating_add(expiry.min(DATE_SECONDS_MAX) * 1000),
    };
    ExpireAt::new(at.max(1).cast_unsigned())
}

/// Parses a number. The memcached parser has already validated it, unless a Redis client sent the command.
pub fn number<T: TryFrom<i128>>(word: &[u8]) -> Result<T, ErrorReply> {
    decimal::parse(word).ok_or_else(|| lines::BAD_LINE.into())
}

/// A value to store, with its conditions.
#[derive(Clone, Copy, Debug)]
pub struct Storing<'a> {
    /// The mode letter of `ms`: `S` set, `E` add, `R` replace, `A` append, `P` prepend.
    pub mode: u8,
    pub flags: u32,
    /// The expiry, as the client gave it.
    pub expiry: i64,
    /// The CAS token that the key must have.
    pub token: Option<u64>,
    /// Whether an older token is accepted, in which case the value is marked stale.
    pub may_be_stale: bool,
    pub data: &'a [u8],
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOutcome {
    Stored,
    /// The mode's condition was not met.
    NotStored,
    /// The key has a different CAS token.
    Exists,
    /// A CAS token was given, but the key does not exist.
    NotFound,
}

impl Storing<'_> {
    /// Stores the value. The key may already be expired afterwards: see [`end`].
    pub fn store(self, call: &mut WriteCall<'_>, key: &[u8]) -> Result<StoreOutcome, ErrorReply> {
        call.check_length(self.data.len() as u64).map_err(|_| lines::TOO_LARGE)?;
        let (old, database) = (find_head(call, key)?, call.keyspace.selection().database);
        let mut notes = Notes { flags: self.flags, ..Notes::default() };
        let mut expire_at = expire_at(self.expiry, call.time);
        match (self.mode, old, self.token) {
            (b'S', _, None) | (b'E', None, _) | (b'R', Some(_), None) => {}
            (b'S' | b'R', None, Some(_)) => return Ok(StoreOutcome::NotFound),
            (b'S' | b'R', Some(old), Some(token)) if token == token_of(old, database) => {}
            (b'S' | b'R', Some(old), Some(token))
                if self.may_be_stale && (1..token_of(old, database)).contains(&token) =>
            {
                (notes.is_stale, notes.is_won, expire_at) = (true, text_of(old)?.notes().is_won, old.expire_at());
            }
            (b'S' | b'R', Some(_), Some(_)) => return Ok(StoreOutcome::Exists),
            (b'A' | b'P', Some(old), Some(token @ 1..)) if token != token_of(old, database) => {
                return Ok(StoreOutcome::Exists);
            }
            (b'A' | b'P', Some(old), _)
                if call.check_length((text_of(old)?.len() + self.data.len()) as u64).is_ok() =>
            {
                self.join(call, key);
                return Ok(StoreOutcome::Stored);
            }
            _ => return Ok(StoreOutcome::NotStored),
        }
        call.keyspace.put(key, Value::String(Text::noted(self.data, notes)), expire_at);
        call.notify(EventClass::String, "set", key);
        if expire_at.is_some() {
            call.notify(EventClass::Generic, "expire", key);
        }
        Ok(StoreOutcome::Stored)
    }

    /// Appends or prepends. Flags and expiry are kept, and marks are cleared.
    fn join(self, call: &mut WriteCall<'_>, key: &[u8]) {
        call.keyspace.edit_text(key, |text| {
            text.edit(|bytes| {
                let at = if self.mode == b'A' { bytes.len() } else { 0 };
                bytes.splice(at..at, self.data.iter().copied());
            });
            let notes = Notes { flags: text.notes().flags, ..Notes::default() };
            *text = std::mem::replace(text, Text::integer(0)).with_notes(notes);
        });
        call.notify(EventClass::String, "append", key);
    }
}

/// The result of incrementing a string, which wraps around, or decrementing it, which stops at 0.
pub fn counted(text: &Text, is_up: bool, delta: u64) -> Result<u64, ErrorReply> {
    let old: u64 = text.with_bytes(decimal::parse).ok_or(lines::NOT_A_NUMBER)?;
    Ok(if is_up { old.wrapping_add(delta) } else { old.saturating_sub(delta) })
}

/// Sets a counter. An existing one keeps its expiry and its notes.
pub fn set_counter(call: &mut WriteCall<'_>, key: &[u8], number: u64) {
    call.keyspace.replace_text(key, Text::encode(DecimalText::of(number).as_bytes()));
    call.notify(EventClass::String, "incrby", key);
}

/// Sets the expiry of an existing key without changing its CAS token. The key may already be expired afterwards: see [`end`].
pub fn touch(call: &mut WriteCall<'_>, key: &[u8], expire_at: Option<ExpireAt>) {
    if call.keyspace.peek(key).is_some_and(|record| record.expire_at() != expire_at) {
        call.keyspace.keeping_version(key, |keyspace| _ = keyspace.set_expiry(key, expire_at));
        call.notify(EventClass::Generic, if expire_at.is_some() { "expire" } else { "persist" }, key);
    }
}

/// Changes an item's marks, and gives it a new CAS token.
pub fn mark(keyspace: &mut KeyWriter<'_>, key: &[u8], change: impl FnOnce(&mut Notes)) {
    let Some(item) = keyspace.peek(key).and_then(CachedString::of) else { return };
    let mut notes = item.text.notes();
    change(&mut notes);
    // Do not edit in place: slot migration assumes that two states of a value with the same version are equal.
    keyspace.put(key, Value::String(item.text.clone().with_notes(notes)), item.record.expire_at());
}

/// Finishes a command that may have set an expiry in the past, by removing the key if so. The reply still reports the key.
pub fn end(call: &mut WriteCall<'_>, key: &[u8]) {
    call.keyspace.remove_if_expired(key);
}
