//! A string as memcached's clients see it, and the changes that classic and meta commands share.

use crate::keyspace::apply::call::{ErrorReply, WriteCall, text_of};
use crate::keyspace::apply::events::EventClass;
use crate::keyspace::store::Keyspace;
use crate::keyspace::store::record::{ExpireAt, Record};
use crate::keyspace::store::slot_time::SlotTime;
use crate::keyspace::value::{Notes, Text, Value};
use crate::protocol::memcached::decimal::{self, DecimalText};
use crate::protocol::memcached::{DURATION_SECONDS_MAX, lines};
use crate::topology::{Database, SLOT_COUNT};

/// Later dates are taken for this one, in some thirty thousand years.
const DATE_SECONDS_MAX: i64 = 1 << 40;

/// A key that holds a string.
#[derive(Clone, Copy, Debug)]
pub struct CachedString<'a> {
    /// The key.
    pub record: &'a Record,
    /// Its string.
    pub text: &'a Text,
}

impl<'a> CachedString<'a> {
    /// The item that a record is, unless it has another type.
    pub fn of(record: &'a Record) -> Option<Self> {
        text_of(record).ok().map(|text| Self { record, text })
    }

    /// The item that is to be changed.
    ///
    /// # Errors
    /// The key has another type.
    pub fn find(call: &'a WriteCall<'_>, key: &[u8]) -> Result<Option<Self>, ErrorReply> {
        call.find(key).map(|record| Ok(Self { record, text: text_of(record)? })).transpose()
    }

    /// Its token.
    pub fn token(self, database: Database) -> u64 {
        self.record.version << SLOT_COUNT.ilog2() | u64::from(database.slot(self.record.key.as_bytes()).number())
    }
}

/// When a key expires that is given this expiry now.
pub fn expire_at(expiry: i64, time: SlotTime) -> Option<ExpireAt> {
    let at = match expiry {
        0 => return None,
        ..0 => 0,
        _ => time.origin_ms(expiry > DURATION_SECONDS_MAX).saturating_add(expiry.min(DATE_SECONDS_MAX) * 1000),
    };
    ExpireAt::new(at.max(1).cast_unsigned())
}

/// A number that the parser has passed already, unless a client of Redis sent the command.
pub fn number<T: TryFrom<i128>>(word: &[u8]) -> Result<T, ErrorReply> {
    decimal::parse(word).ok_or_else(|| lines::BAD_LINE.into())
}

/// A value that is to be stored, and on which conditions.
#[derive(Clone, Copy, Debug)]
pub struct Storing<'a> {
    /// The letter that `ms` has for it: `S` set, `E` add, `R` replace, `A` append, `P` prepend.
    pub mode: u8,
    /// The client's flags.
    pub flags: u32,
    /// The expiry, as the client gave it.
    pub expiry: i64,
    /// The token that the key must have.
    pub token: Option<u64>,
    /// Whether an older token will do, and makes the value stale.
    pub may_be_stale: bool,
    /// The bytes.
    pub data: &'a [u8],
}

/// What became of it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum StoreOutcome {
    /// It was stored.
    Stored,
    /// Its mode forbade that.
    NotStored,
    /// The key has another token.
    Exists,
    /// There is no key to have its token.
    NotFound,
}

impl Storing<'_> {
    /// Stores it. The key may be expired then: see [`end`].
    pub fn store(self, call: &mut WriteCall<'_>, key: &[u8]) -> Result<StoreOutcome, ErrorReply> {
        call.check_length(self.data.len() as u64).map_err(|_| lines::TOO_LARGE)?;
        let (old, database) = (CachedString::find(call, key)?, call.keyspace.selection.database);
        let mut notes = Notes { flags: self.flags, ..Notes::default() };
        let mut expire_at = expire_at(self.expiry, call.time);
        match (self.mode, old, self.token) {
            (b'S', _, None) | (b'E', None, _) | (b'R', Some(_), None) => {}
            (b'S' | b'R', None, Some(_)) => return Ok(StoreOutcome::NotFound),
            (b'S' | b'R', Some(old), Some(token)) if token == old.token(database) => {}
            (b'S' | b'R', Some(old), Some(token)) if self.may_be_stale && (1..old.token(database)).contains(&token) => {
                (notes.is_stale, notes.is_won, expire_at) = (true, old.text.notes().is_won, old.record.expire_at);
            }
            (b'S' | b'R', Some(_), Some(_)) => return Ok(StoreOutcome::Exists),
            (b'A' | b'P', Some(old), Some(token @ 1..)) if token != old.token(database) => {
                return Ok(StoreOutcome::Exists);
            }
            (b'A' | b'P', Some(old), _) if call.check_length((old.text.len() + self.data.len()) as u64).is_ok() => {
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

    /// Appends or prepends. Flags and expiry stay, marks go.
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

/// What a string comes to if it is counted up, which wraps, or down, which ends at 0.
pub fn counted(text: &Text, is_up: bool, delta: u64) -> Result<u64, ErrorReply> {
    let old: u64 = text.with_bytes(decimal::parse).ok_or(lines::NOT_A_NUMBER)?;
    Ok(if is_up { old.wrapping_add(delta) } else { old.saturating_sub(delta) })
}

/// Sets a counter. One that is there keeps its expiry and its notes.
pub fn set_counter(call: &mut WriteCall<'_>, key: &[u8], number: u64) {
    call.keyspace.replace_text(key, Text::encode(DecimalText::of(number).as_bytes()));
    call.notify(EventClass::String, "incrby", key);
}

/// Gives a key that is there an expiry, and leaves its token. It may be expired then: see [`end`].
pub fn touch(call: &mut WriteCall<'_>, key: &[u8], expire_at: Option<ExpireAt>) {
    if call.keyspace.peek(key).is_some_and(|record| record.expire_at != expire_at) {
        call.keyspace.keeping_version(key, |keyspace| _ = keyspace.set_expiry(key, expire_at));
        call.notify(EventClass::Generic, if expire_at.is_some() { "expire" } else { "persist" }, key);
    }
}

/// Gives an item other marks, and a new token.
pub fn mark(keyspace: &mut Keyspace, key: &[u8], change: impl FnOnce(&mut Notes)) {
    let Some(item) = keyspace.peek(key).and_then(CachedString::of) else { return };
    let mut notes = item.text.notes();
    change(&mut notes);
    // Not in place: a slot that moves takes two states of a value with the same version for the same.
    keyspace.put(key, Value::String(item.text.clone().with_notes(notes)), item.record.expire_at);
}

/// Ends a command that may have given its key an expiry in the past. Its reply tells of the key all the same.
pub fn end(call: &mut WriteCall<'_>, key: &[u8]) {
    call.keyspace.remove_if_expired(key);
}
