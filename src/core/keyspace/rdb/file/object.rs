//! Converts one RDB object into a payload for RESTORE. Most objects are copied verbatim, which only requires finding their end. The formats
//! added since Redis 7.4 are transcoded: a hash with expiries to Valkey's format, and a stream to that of Redis 7.2.

use std::borrow::Cow;
use std::io::Read;

use super::super::element::Element;
use super::super::listpack::Listpack;
use super::super::write::{write_length, write_raw};
use super::super::{
    NO_EXPIRY, RdbError, SCORE_NONE, VERSION_OF_REDIS_7_2, VERSION_OF_VALKEY_9, form, modules, open, seal, version_of,
};
use super::source::RdbBytes;
use super::{RdbFault, Untaken, opcode};

const ID_BYTES: u64 = 16;
const TIME_BYTES: u64 = 8;

/// Type bytes that are never passed to RESTORE. The first two Redis hash formats come from release candidates.
mod foreign {
    pub const MODULE_BEFORE_4_0: u8 = 6;
    pub const HASH_WITH_DATES: u8 = 22;
    pub const HASH_LISTPACK_WITH_DATES: u8 = 23;
    pub const HASH_FROM_EARLIEST: u8 = 24;
    pub const HASH_LISTPACK_FROM_EARLIEST: u8 = 25;
    pub const STREAM_WITH_PRODUCERS: u8 = 26;
    pub const STREAM_WITH_RELEASED: u8 = 27;
    pub const ARRAY: u8 = 28;
}

/// Which server wrote the file. Type bytes from 22 up differ between Redis and Valkey.
#[derive(Clone, Copy, Debug)]
pub struct RdbOrigin {
    pub version: u16,
}

/// The layout of an object.
#[derive(Clone, Copy, Debug)]
pub enum ObjectLayout {
    String,
    /// An item count, followed by items that each have this many lengths, strings and raw bytes, in that order.
    Items(u64, u64, u64),
    TextScores,
    Stream,
    RedisHash,
    RedisHashListpack,
    Module,
    OldModule,
    Array,
}

impl RdbOrigin {
    pub const fn is_valkey_9(self) -> bool {
        self.version >= VERSION_OF_VALKEY_9
    }

    pub const fn is_after_redis_7_2(self) -> bool {
        self.version > VERSION_OF_REDIS_7_2 && self.version < VERSION_OF_VALKEY_9
    }

    pub const fn anatomy(self, form: u8) -> Result<ObjectLayout, RdbFault> {
        Ok(match form {
            form::STRING
            | form::HASH_ZIPMAP..=form::HASH_ZIPLIST
            | form::HASH_LISTPACK
            | form::SORTED_SET_LISTPACK
            | form::SET_LISTPACK => ObjectLayout::String,
            form::LIST | form::SET | form::LIST_QUICKLIST => ObjectLayout::Items(0, 1, 0),
            form::LIST_QUICKLIST_2 => ObjectLayout::Items(1, 1, 0),
            form::HASH => ObjectLayout::Items(0, 2, 0),
            form::SORTED_SET => ObjectLayout::Items(0, 1, 8),
            form::SORTED_SET_TEXT => ObjectLayout::TextScores,
            form::STREAM | form::STREAM_2 | form::STREAM_3 => ObjectLayout::Stream,
            form::MODULE => ObjectLayout::Module,
            foreign::MODULE_BEFORE_4_0 => ObjectLayout::OldModule,
            form::HASH_WITH_EXPIRIES if self.is_valkey_9() => ObjectLayout::Items(0, 2, TIME_BYTES),
            _ if !self.is_after_redis_7_2() => return Err(RdbFault::UnknownForm(form)),
            foreign::HASH_WITH_DATES | foreign::HASH_FROM_EARLIEST => ObjectLayout::RedisHash,
            foreign::HASH_LISTPACK_WITH_DATES | foreign::HASH_LISTPACK_FROM_EARLIEST => ObjectLayout::RedisHashListpack,
            foreign::STREAM_WITH_PRODUCERS | foreign::STREAM_WITH_RELEASED => ObjectLayout::Stream,
            foreign::ARRAY => ObjectLayout::Array,
            _ => return Err(RdbFault::UnknownForm(form)),
        })
    }
}

/// Transcodes a `DUMP` payload from Redis 7.4, Valkey 9.2 or later into the formats that Pontoon decodes. Other payloads are returned unchanged.
///
/// # Errors
/// The payload is corrupt, or its type is unknown.
pub fn translate(dumped: &[u8]) -> Result<Cow<'_, [u8]>, Untaken> {
    let origin = version_of(dumped).map(|version| RdbOrigin { version });
    let is_foreign = |origin: &RdbOrigin| origin.is_after_redis_7_2() || origin.version > VERSION_OF_VALKEY_9;
    let Some(origin) = origin.filter(is_foreign) else { return Ok(dumped.into()) };
    let mut source = RdbBytes::new(open(dumped).map_err(Untaken::NoValue)?);
    let mut read = || {
        let mut form = source.byte()?;
        if form == opcode::KEY_META_OR_SLOT_IMPORT && origin.is_after_redis_7_2() {
            pass_key_meta(&mut source)?;
            form = source.byte()?;
        }
        payload(&mut source, form, origin.anatomy(form)?, origin, &mut |_| ())
    };
    let malformed = |what| Err(Untaken::NoValue(RdbError::Malformed(what)));
    match read() {
        Ok(payload) if source.get_ref().is_empty() => payload.map(Cow::Owned),
        Ok(_) => malformed("trailing bytes"),
        Err(RdbFault::Malformed(what)) => malformed(what),
        Err(RdbFault::CutShort) => malformed("cut short"),
        Err(_) => malformed("an object of unknown form"),
    }
}

/// Reads an object to its end, whether or not it can be imported.
pub fn payload<R: Read>(
    source: &mut RdbBytes<R>,
    form: u8,
    anatomy: ObjectLayout,
    origin: RdbOrigin,
    note: &mut dyn FnMut(&str),
) -> Result<Result<Vec<u8>, Untaken>, RdbFault> {
    let written = match anatomy {
        ObjectLayout::Module => return module(source, origin),
        ObjectLayout::OldModule => return Err(RdbFault::OldModule(module_name(source.length()?))),
        ObjectLayout::Array => return pass_array(source).map(|()| Err(Untaken::Array)),
        ObjectLayout::RedisHash | ObjectLayout::RedisHashListpack => form::HASH_WITH_EXPIRIES,
        ObjectLayout::Stream => form.min(form::STREAM_3),
        ObjectLayout::String | ObjectLayout::Items(..) | ObjectLayout::TextScores => form,
    };
    source.kept = Some(Vec::with_capacity(128));
    source.keep(|kept| kept.push(written));
    match anatomy {
        ObjectLayout::Items(lengths, strings, bytes) => each(source, |source| {
            source.pass_lengths(lengths)?;
            source.pass_strings(strings)?;
            source.pass(bytes)
        }),
        ObjectLayout::TextScores => each(source, |source| {
            source.pass_strings(1)?;
            let length = source.byte()?;
            source.pass(if length < SCORE_NONE { length.into() } else { 0 })
        }),
        ObjectLayout::Stream => stream(source, form, note),
        ObjectLayout::RedisHash => redis_hash(source, form),
        ObjectLayout::RedisHashListpack => redis_hash_listpack(source, form),
        _ => source.pass_strings(1),
    }?;
    let Some(mut payload) = source.kept.take() else { return Ok(Err(Untaken::TooLarge)) };
    let expires = written == form::HASH_WITH_EXPIRIES;
    seal(&mut payload, if expires { VERSION_OF_VALKEY_9 } else { origin.version.min(VERSION_OF_REDIS_7_2) });
    Ok(Ok(payload))
}

/// Copies the object of a module type that Pontoon implements, and skips any other.
fn module<R: Read>(source: &mut RdbBytes<R>, origin: RdbOrigin) -> Result<Result<Vec<u8>, Untaken>, RdbFault> {
    let id = source.length()?;
    source.kept = modules::is_known(id).then(|| vec![form::MODULE]);
    source.keep(|kept| write_length(kept, id));
    pass_module_values(source)?;
    Ok(match source.kept.take() {
        Some(mut payload) if modules::is_supported(&payload[1..]) => {
            seal(&mut payload, origin.version.min(VERSION_OF_REDIS_7_2));
            Ok(payload)
        }
        None if modules::is_known(id) => Err(Untaken::TooLarge),
        _ => Err(Untaken::Module(module_name(id))),
    })
}

/// Reads a count and that many items. Each item takes at least one byte, so a corrupt count fails when the input ends.
fn each<R: Read>(
    source: &mut RdbBytes<R>,
    mut item: impl FnMut(&mut RdbBytes<R>) -> Result<(), RdbFault>,
) -> Result<(), RdbFault> {
    (0..source.length()?).try_for_each(|_| item(source))
}

/// Encodes a field's expiry in Valkey's format. In Redis, zero means no expiry.
fn valkey_expiry(ms: u64) -> [u8; 8] {
    (if ms == 0 { NO_EXPIRY } else { i64::try_from(ms).unwrap_or(i64::MAX) }).to_le_bytes()
}

/// Each field is preceded by its expiry. In the newer format, that is relative to the millisecond before the earliest expiry.
fn redis_hash<R: Read>(source: &mut RdbBytes<R>, form: u8) -> Result<(), RdbFault> {
    let earliest =
        if form == foreign::HASH_FROM_EARLIEST { u64::from_le_bytes(source.aside(RdbBytes::chunk)?) } else { 1 };
    each(source, |source| {
        let ms =
            source.aside(RdbBytes::length)?.checked_sub(1).map_or(0, |later| earliest.saturating_add(later).max(1));
        source.pass_strings(2)?;
        source.keep(|kept| kept.extend_from_slice(&valkey_expiry(ms)));
        Ok(())
    })
}

/// The listpack holds triples of name, value and expiry.
fn redis_hash_listpack<R: Read>(source: &mut RdbBytes<R>, form: u8) -> Result<(), RdbFault> {
    if form == foreign::HASH_LISTPACK_FROM_EARLIEST {
        source.aside(|source| source.pass(TIME_BYTES))?;
    }
    let packed = source.string()?;
    let count = Listpack::new(&packed)?.try_fold(0, |count, element| element.map(|_| count + 1))?;
    if count % 3 != 0 {
        return Err(RdbFault::Malformed("a field without an expiry"));
    }
    source.keep(|kept| write_length(kept, count / 3));
    for (at, element) in Listpack::new(&packed)?.enumerate() {
        match element? {
            string if at % 3 < 2 => source.keep(|kept| string.with_bytes(|bytes| write_raw(kept, bytes))),
            Element::Integer(ms @ 0..) => source.keep(|kept| kept.extend_from_slice(&valkey_expiry(ms.unsigned_abs()))),
            _ => return Err(RdbFault::Malformed("an invalid expiry")),
        }
    }
    Ok(())
}

fn stream<R: Read>(source: &mut RdbBytes<R>, form: u8, note: &mut dyn FnMut(&str)) -> Result<(), RdbFault> {
    each(source, |source| source.pass_strings(2))?;
    // Its length and last id; later also the first id, the highest that was deleted, and how many were added.
    source.pass_lengths(if form >= form::STREAM_2 { 8 } else { 3 })?;
    each(source, |source| group(source, form))?;
    if form < foreign::STREAM_WITH_PRODUCERS {
        return Ok(());
    }
    source.aside(|source| {
        source.pass_lengths(2)?;
        each(source, |source| {
            note("the producer state of streams (XADD with IDMP) is left out");
            source.pass_strings(1)?;
            each(source, |source| source.pass_strings(1).and_then(|()| source.pass_lengths(2)))
        })?;
        source.pass_lengths(2)
    })
}

fn group<R: Read>(source: &mut RdbBytes<R>, form: u8) -> Result<(), RdbFault> {
    source.pass_strings(1)?;
    source.pass_lengths(if form >= form::STREAM_2 { 3 } else { 2 })?;
    each(source, |source| source.pass(ID_BYTES + TIME_BYTES).and_then(|()| source.pass_lengths(1)))?;
    let (count_at, consumers) = (source.kept.as_ref().map_or(0, Vec::len), source.aside(RdbBytes::length)?);
    for _ in 0..consumers {
        source.pass_strings(1)?;
        source.pass(if form >= form::STREAM_3 { 2 * TIME_BYTES } else { TIME_BYTES })?;
        each(source, |source| source.pass(ID_BYTES))?;
    }
    // Pending entries released by XNACK have no consumer. Redis shows them under an empty name, so assign them to a consumer of that name.
    let released = if form >= foreign::STREAM_WITH_RELEASED { source.aside(RdbBytes::length)? } else { 0 };
    source.keep(|kept| {
        let mut count = Vec::new();
        write_length(&mut count, consumers.saturating_add(u64::from(released > 0)));
        kept.splice(count_at..count_at, count);
        if released > 0 {
            write_raw(kept, b"");
            // Last seen at time zero, and never active.
            kept.extend([0, u64::MAX].into_iter().flat_map(u64::to_le_bytes));
            write_length(kept, released);
        }
    });
    source.pass(released.saturating_mul(ID_BYTES))
}

/// Skips a module's auxiliary record. Returns the name of its type, unless it holds nothing but counts of zero, as
/// those of an unused search module do.
pub fn pass_module_aux<R: Read>(source: &mut RdbBytes<R>) -> Result<Option<String>, RdbFault> {
    let id = source.length()?;
    let mut has_data = false;
    // The first number says whether the record comes before or after the keys.
    let mut is_first = true;
    loop {
        match source.length()? {
            0 => return Ok(has_data.then(|| module_name(id))),
            1 | 2 => has_data |= source.length()? != 0 && !is_first,
            kind => {
                pass_module_value(source, kind)?;
                has_data = true;
            }
        }
        is_first = false;
    }
}

/// Each value is preceded by its kind: signed or unsigned integer, float, double or string.
fn pass_module_values<R: Read>(source: &mut RdbBytes<R>) -> Result<(), RdbFault> {
    loop {
        match source.length()? {
            0 => return Ok(()),
            kind => pass_module_value(source, kind)?,
        }
    }
}

fn pass_module_value<R: Read>(source: &mut RdbBytes<R>, kind: u64) -> Result<(), RdbFault> {
    match kind {
        1 | 2 => source.pass_lengths(1),
        3 => source.pass(4),
        4 => source.pass(8),
        5 => source.pass_strings(1),
        _ => Err(RdbFault::Malformed("a module's value of unknown kind")),
    }
}

/// A module ID is nine 6-bit characters, followed by a 10-bit version.
fn module_name(id: u64) -> String {
    (0..9).map(|at| char::from(modules::NAME_LETTERS[(id >> (58 - 6 * at)) as usize % 64])).collect()
}

/// Skips the metadata that modules attached to a key. Each record starts with a four-byte identifier.
pub fn pass_key_meta<R: Read>(source: &mut RdbBytes<R>) -> Result<(), RdbFault> {
    each(source, |source| source.pass(4).and_then(|()| pass_module_values(source)))
}

/// Skips an array: a count, an optional cursor, and each element after its index and kind (string, integer, double or short string).
fn pass_array<R: Read>(source: &mut RdbBytes<R>) -> Result<(), RdbFault> {
    let (count, has_cursor) = (source.length()?, source.length()? != 0);
    source.pass_lengths(has_cursor.into())?;
    (0..count).try_for_each(|_| match (source.length()?, source.length()?).1 {
        0 | 3 => source.pass_strings(1),
        1 | 2 => source.pass(8),
        _ => Err(RdbFault::Malformed("an array's element of unknown kind")),
    })
}
