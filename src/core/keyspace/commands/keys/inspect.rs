//! Commands that inspect or delete keys: EXISTS, TOUCH, TYPE, OBJECT, MEMORY USAGE, DEL, UNLINK.

use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Word, Write, WriteCall, integer};
use crate::keyspace::store::record::Record;
use crate::keyspace::value::Value;
use crate::protocol::errors;
use crate::topology::gates::IDLE_TIMES_FROM;

pub const COMMANDS: Commands = &[
    ("del", Write(del)),
    ("unlink", Write(del)),
    ("exists", Read(|call| exists(call, false))),
    ("touch", Read(|call| exists(call, true))),
    ("type", Read(type_of)),
    ("object", Read(object)),
    ("memory", Read(memory)),
];

/// Redis shares one object for each of these integers among all keys.
const SHARED_INTEGERS: std::ops::Range<i64> = 0..10_000;
/// The reference count that Redis reports for a shared object.
const SHARED_REFCOUNT: i64 = i32::MAX as i64;

const OBJECT_HELP: &[&str] = &[
    "OBJECT <subcommand> [<arg> [value] [opt] ...]. Subcommands are:",
    "ENCODING <key>",
    "    Return the kind of internal representation used in order to store the value",
    "    associated with a <key>.",
    "FREQ <key>",
    "    Return the access frequency index of the <key>. The returned integer is",
    "    proportional to the logarithm of the recent access frequency of the key.",
    "IDLETIME <key>",
    "    Return the idle time of the <key>, that is the approximated number of",
    "    seconds elapsed since the last access to the key.",
    "REFCOUNT <key>",
    "    Return the number of references of the value associated with the specified",
    "    <key>.",
    "HELP",
    "    Print this help.",
];

/// DEL and UNLINK. Both free large values on another thread.
fn del(call: &mut WriteCall<'_>) -> CommandResult {
    let removed = call.args.from(1).filter(|key| call.delete(key)).count();
    call.reply.integer(removed as i64);
    Ok(())
}

/// EXISTS and TOUCH.
fn exists(call: &mut ReadCall<'_>, touch: bool) -> CommandResult {
    let find = |key: &&[u8]| if touch { call.find(key).is_some() } else { call.peek(key).is_some() };
    let found = call.args.from(1).filter(find).count();
    call.reply.integer(found as i64);
    Ok(())
}

fn type_of(call: &mut ReadCall<'_>) -> CommandResult {
    let name = call.peek(call.args.get(1)).map_or("none", |record| record.value.type_name());
    call.reply.simple(name);
    Ok(())
}

fn object(call: &mut ReadCall<'_>) -> CommandResult {
    let answer: fn(&mut ReadCall<'_>, &Record) -> CommandResult = match Word::of(call.args.get(1)).as_slice() {
        b"ENCODING" => encoding,
        b"REFCOUNT" => refcount,
        b"IDLETIME" => idletime,
        b"FREQ" => freq,
        _ => {
            call.reply.array(OBJECT_HELP.len());
            OBJECT_HELP.iter().for_each(|line| call.reply.simple(line));
            return Ok(());
        }
    };
    match call.peek(call.args.get(2)) {
        Some(record) => answer(call, record),
        None => {
            call.reply.null();
            Ok(())
        }
    }
}

fn encoding(call: &mut ReadCall<'_>, record: &Record) -> CommandResult {
    call.reply.bulk(record.value.encoding_name().as_bytes());
    Ok(())
}

fn refcount(call: &mut ReadCall<'_>, record: &Record) -> CommandResult {
    let number = if let Value::String(text) = &record.value { text.stored_integer() } else { None };
    let shared = number.is_some_and(|number| SHARED_INTEGERS.contains(&number));
    call.reply.integer(if shared { SHARED_REFCOUNT } else { 1 });
    Ok(())
}

fn idletime(call: &mut ReadCall<'_>, record: &Record) -> CommandResult {
    // The last access time and the policy differ between replicas, so a logged read must not depend on them.
    let idle_ms = match call.logged {
        Some(_) if call.caller.is_script && call.keyspace.level() >= IDLE_TIMES_FROM => {
            return Err(errors::LOGGED_IDLE_TIME.into());
        }
        Some(_) => 0,
        None if call.keyspace.eviction.policy().is_lfu() => return Err(errors::NO_IDLE_TIME.into()),
        None => call.keyspace.eviction.idle_ms_min(record, call.clock.get()),
    };
    call.reply.integer((idle_ms / 1000) as i64);
    Ok(())
}

fn freq(call: &mut ReadCall<'_>, record: &Record) -> CommandResult {
    if call.logged.is_some() || !call.keyspace.eviction.policy().is_lfu() {
        return Err(errors::NO_LFU.into());
    }
    call.reply.integer(i64::from(call.keyspace.eviction.stamp_of(record).frequency(call.clock.get())));
    Ok(())
}

/// MEMORY USAGE; the rest of MEMORY is not about keys.
fn memory(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    if !args.is(1, "usage") {
        return Err("ERR this subcommand is not about keys".into());
    }
    let mut position = 3;
    while position < args.len() {
        if !args.is(position, "samples") || position + 1 == args.len() {
            return Err(errors::SYNTAX.into());
        }
        if integer(args, position + 1)? < 0 {
            return Err(errors::SYNTAX.into());
        }
        position += 2;
    }
    match call.peek(args.get(2)) {
        Some(record) => call.reply.integer(record.bytes() as i64),
        None => call.reply.null(),
    }
    Ok(())
}
