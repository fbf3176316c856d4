//! Parts of strings: APPEND, STRLEN, GETRANGE, SETRANGE.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall, integer};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::Text;
use crate::protocol::errors;

pub const COMMANDS: Commands = &[
    ("append", Write(append)),
    ("setrange", Write(setrange)),
    ("strlen", Read(strlen)),
    ("getrange", Read(getrange)),
    ("substr", Read(getrange)),
];

fn strlen(call: &mut ReadCall<'_>) -> CommandResult {
    let length = call.text(call.args.get(1))?.map_or(0, Text::len);
    call.reply.integer(length as i64);
    Ok(())
}

fn append(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, tail) = (call.args.get(1), call.args.get(2));
    let length = match call.text(key)?.map(Text::len) {
        None => {
            let value = call.value(2)?;
            call.keyspace.put(key, value, None);
            tail.len()
        }
        Some(length) => {
            call.check_length(length as u64 + tail.len() as u64)?;
            call.keyspace.edit_ranges(key, |string| (Changed::Yes, string.write(length, tail)));
            length + tail.len()
        }
    };
    call.notify(EventClass::String, "append", key);
    call.reply.integer(length as i64);
    Ok(())
}

fn getrange(call: &mut ReadCall<'_>) -> CommandResult {
    let (start, end) = (integer(call.args, 2)?, integer(call.args, 3)?);
    let Some(text) = call.text(call.args.get(1))? else {
        call.reply.bulk(b"");
        return Ok(());
    };
    let range = if start < 0 && end < 0 && start > end { 0..0 } else { clamp(start, end, text.len()) };
    text.with_range(range, |bytes| call.reply.bulk(bytes));
    Ok(())
}

/// The inclusive range from `start` to `end`, clamped to `length`. Negative values count from the end.
fn clamp(start: i64, end: i64, length: usize) -> std::ops::Range<usize> {
    let length = length as i64;
    let from_front = |at: i64| if at < 0 { (length.saturating_add(at)).max(0) } else { at };
    let (start, end) = (from_front(start), from_front(end).min(length - 1));
    if start > end || length == 0 { 0..0 } else { start as usize..end as usize + 1 }
}

fn setrange(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, patch) = (call.args.get(1), call.args.get(3));
    let offset = u64::try_from(integer(call.args, 2)?).map_err(|_| errors::OFFSET_OUT_OF_RANGE)?;
    let length = call.text(key)?.map(Text::len);
    if patch.is_empty() {
        call.reply.integer(length.unwrap_or(0) as i64);
        return Ok(());
    }
    call.check_length(offset.saturating_add(patch.len() as u64))?;
    let length = call.keyspace.edit_ranges(key, |string| {
        string.write(offset as usize, patch);
        (Changed::Yes, string.length())
    });
    call.notify(EventClass::String, "setrange", key);
    call.reply.integer(length as i64);
    Ok(())
}
