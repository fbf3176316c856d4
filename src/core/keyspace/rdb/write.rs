//! Encodes values as RDB objects with footers.

use super::super::value::{ExpireAt, Hash, SortedSet, Value};
use super::output::Output;
use super::{
    NO_EXPIRY, VERSION_OF_REDIS_4_0, VERSION_OF_REDIS_7_0, VERSION_OF_VALKEY_9, form, length, modules, seal, stream,
};
use crate::keyspace::store::slot_time::SlotTime;
use crate::protocol::numbers::parse_i64;

/// The DUMP payload of a value, without expired fields. The value must not be a queue.
pub fn dump(value: &Value, time: SlotTime) -> Vec<u8> {
    let mut out = Vec::with_capacity(value.heap_bytes() + 64);
    write_object(&mut out, None, value, time);
    let version = match out[0] {
        form::HASH_WITH_EXPIRIES => VERSION_OF_VALKEY_9,
        form::STREAM_2 => VERSION_OF_REDIS_7_0,
        _ => VERSION_OF_REDIS_4_0,
    };
    seal(&mut out, version);
    out
}

/// Like [`dump`], but a hash is in the format that every server reads.
pub fn dump_without_field_expiries(value: &Value, time: SlotTime) -> Vec<u8> {
    let Value::Hash(hash) = value else { return dump(value, time) };
    let mut out = Vec::new();
    write_hash(&mut out, None, hash, time, None);
    seal(&mut out, VERSION_OF_REDIS_4_0);
    out
}

pub fn dump_string(bytes: &[u8]) -> Vec<u8> {
    let mut out = Vec::with_capacity(bytes.len() + 32);
    out.push(form::STRING);
    write_raw(&mut out, bytes);
    seal(&mut out, VERSION_OF_REDIS_4_0);
    out
}

/// Starts an object. In a file, its key comes between its type byte and its content.
pub(super) fn write_form(out: &mut impl Output, form: u8, key: Option<&[u8]>) {
    out.put(&[form]);
    if let Some(key) = key {
        write_string(out, key);
    }
}

pub(super) fn write_object(out: &mut impl Output, key: Option<&[u8]>, value: &Value, time: SlotTime) {
    match value {
        Value::String(text) => {
            write_form(out, form::STRING, key);
            text.with_bytes(|bytes| write_string(out, bytes));
        }
        Value::List(list) => {
            write_form(out, form::LIST, key);
            write_strings(out, list.iter());
        }
        Value::Set(set) => {
            write_form(out, form::SET, key);
            write_strings(out, set.texts().iter());
        }
        Value::SortedSet(set) => {
            write_form(out, form::SORTED_SET, key);
            write_sorted_set(out, set);
        }
        Value::Hash(hash) => {
            let expire = hash.iter().any(|field| field.expire_at.is_some() && !field.is_expired(time.now_ms));
            write_hash(out, key, hash, time, expire.then_some(&|at| time.date_of(at)));
        }
        Value::Stream(it) => {
            write_form(out, form::STREAM_2, key);
            stream::write(out, it);
        }
        Value::Json(document) => {
            write_form(out, form::MODULE, key);
            modules::write_document(out, document);
        }
        Value::Bloom(filter) => {
            write_form(out, form::MODULE, key);
            modules::write_filter(out, filter);
        }
        Value::Queue(_) => unreachable!("a queue has no form, and callers leave it out"),
        Value::Head(_) => crate::keyspace::value::Head::not_fetched(),
    }
}

/// With `date_of`, the hash has its field expiries, in Valkey's format.
pub(super) fn write_hash(
    out: &mut impl Output,
    key: Option<&[u8]>,
    hash: &Hash,
    time: SlotTime,
    date_of: Option<&dyn Fn(ExpireAt) -> u64>,
) {
    write_form(out, if date_of.is_some() { form::HASH_WITH_EXPIRIES } else { form::HASH }, key);
    write_length(out, hash.live_len(time.now_ms) as u64);
    for field in hash.iter().filter(|field| !field.is_expired(time.now_ms)) {
        write_string(out, field.name);
        write_string(out, field.value);
        if let Some(date_of) = date_of {
            let ms = field.expire_at.map_or(NO_EXPIRY, |at| i64::try_from(date_of(at)).unwrap_or(i64::MAX));
            out.put(&ms.to_le_bytes());
        }
    }
}

fn write_sorted_set(out: &mut impl Output, set: &SortedSet) {
    write_length(out, set.len() as u64);
    // Write in descending order, as Redis does, because inserting at the front of its skip list is fastest.
    for (member, score) in set.iter().rev() {
        write_string(out, member);
        out.put(&score.to_le_bytes());
    }
}

fn write_strings<'a>(out: &mut impl Output, strings: impl ExactSizeIterator<Item = &'a [u8]>) {
    write_length(out, strings.len() as u64);
    strings.for_each(|string| write_string(out, string));
}

pub(super) fn write_string(out: &mut impl Output, bytes: &[u8]) {
    match parse_i64(bytes).and_then(|number| i32::try_from(number).ok()) {
        Some(number) => write_number(out, number),
        None => write_raw(out, bytes),
    }
}

pub(super) fn write_raw(out: &mut impl Output, bytes: &[u8]) {
    write_length(out, bytes.len() as u64);
    out.put(bytes);
}

fn write_number(out: &mut impl Output, number: i32) {
    if let Ok(number) = i8::try_from(number) {
        out.put(&[length::ENCODED_I8]);
        out.put(&number.to_le_bytes());
    } else if let Ok(number) = i16::try_from(number) {
        out.put(&[length::ENCODED_I16]);
        out.put(&number.to_le_bytes());
    } else {
        out.put(&[length::ENCODED_I32]);
        out.put(&number.to_le_bytes());
    }
}

pub(super) fn write_length(out: &mut impl Output, number: u64) {
    if number < 1 << length::SHORT_BITS {
        out.put(&[number as u8]);
    } else if number < 1 << (length::SHORT_BITS + 8) {
        out.put(&(number as u16 | 1 << (length::SHORT_BITS + 8)).to_be_bytes());
    } else if let Ok(number) = u32::try_from(number) {
        out.put(&[length::BITS_32]);
        out.put(&number.to_be_bytes());
    } else {
        out.put(&[length::BITS_64]);
        out.put(&number.to_be_bytes());
    }
}
