//! Counters in strings: INCR and its variants.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall, integer};
use crate::keyspace::value::Text;
use crate::protocol::errors;
use crate::protocol::numbers::{LongDouble, format_float, parse_float};

pub const COMMANDS: Commands = &[
    ("incr", Write(|call| add(call, 1))),
    ("decr", Write(|call| add(call, -1))),
    ("incrby", Write(incrby)),
    ("decrby", Write(decrby)),
    ("incrbyfloat", Write(incrbyfloat)),
];

fn incrby(call: &mut WriteCall<'_>) -> CommandResult {
    let by = integer(call.args, 2)?;
    add(call, by)
}

fn decrby(call: &mut WriteCall<'_>) -> CommandResult {
    let by = integer(call.args, 2)?.checked_neg().ok_or(errors::DECREMENT_OVERFLOW)?;
    add(call, by)
}

fn add(call: &mut WriteCall<'_>, by: i64) -> CommandResult {
    let key = call.args.get(1);
    let old = match call.text(key)? {
        Some(text) => text.as_integer().ok_or(errors::NOT_AN_INTEGER)?,
        None => 0,
    };
    let sum = old.checked_add(by).ok_or(errors::INCREMENT_OVERFLOW)?;
    store(call, key, Text::integer(sum), "incrby");
    call.reply.integer(sum);
    Ok(())
}

fn incrbyfloat(call: &mut WriteCall<'_>) -> CommandResult {
    let key = call.args.get(1);
    let old = match call.text(key)? {
        Some(text) => text.parse_number(parse_float, None).ok_or(errors::NOT_A_FLOAT)?,
        None => LongDouble::ZERO,
    };
    let by = parse_float(call.args.get(2)).ok_or(errors::NOT_A_FLOAT)?;
    let sum = old.checked_add(by).ok_or(errors::INCREMENT_NOT_FINITE)?;
    let mut written = Vec::new();
    format_float(sum, &mut written);
    store(call, key, Text::plain(&written), "incrbyfloat");
    call.reply.bulk(&written);
    Ok(())
}

fn store(call: &mut WriteCall<'_>, key: &[u8], text: Text, event: &str) {
    call.keyspace.replace_text(key, text);
    call.notify(EventClass::String, event, key);
}
