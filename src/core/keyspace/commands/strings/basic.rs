//! GET, SET and their variants.

use super::options::{Condition, ExpiryOption, GivenTime, SetOptions, TimeUnit};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall, text_of};
use crate::keyspace::store::record::Record;
use crate::keyspace::value::{ExpireAt, Text, Value};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;

const INVALID_KEY_COUNT: &str = "ERR invalid numkeys value";
const TOO_FEW_PAIRS: &str = "ERR wrong number of key-value pairs";

pub const COMMANDS: Commands = &[
    ("set", Write(set)),
    ("setnx", Write(setnx)),
    ("setex", Write(|call| setex(call, TimeUnit::Seconds))),
    ("psetex", Write(|call| setex(call, TimeUnit::Milliseconds))),
    ("getset", Write(getset)),
    ("delifeq", Write(delifeq)),
    ("getdel", Write(getdel)),
    ("getex", Write(getex)),
    ("mset", Write(mset)),
    ("msetnx", Write(msetnx)),
    ("msetex", Write(msetex)),
    ("get", Read(get)),
    ("mget", Read(mget)),
];

/// Writes a string, or null for `None`.
fn reply_text(reply: &mut ReplyWriter<'_>, text: Option<&Text>) {
    match text {
        Some(text) => text.with_bytes(|bytes| reply.bulk(bytes)),
        None => reply.null(),
    }
}

fn get(call: &mut ReadCall<'_>) -> CommandResult {
    let text = call.text(call.args.get(1))?;
    reply_text(&mut call.reply, text);
    Ok(())
}

fn mget(call: &mut ReadCall<'_>) -> CommandResult {
    call.keyspace.prefetch_many(call.selection.database, call.args.from(1));
    call.reply.array(call.args.len() - 1);
    for key in call.args.from(1) {
        // A key of another type counts as absent here.
        let text = call.text(key).unwrap_or_default();
        reply_text(&mut call.reply, text);
    }
    Ok(())
}

/// Replies with the key's current value. Returns whether the key exists.
fn reply_old(call: &mut WriteCall<'_>) -> Result<bool, ErrorReply> {
    let record = call.keyspace.peek(call.args.get(1));
    let text = record.map(text_of).transpose()?;
    reply_text(&mut call.reply, text);
    Ok(record.is_some())
}

fn set(call: &mut WriteCall<'_>) -> CommandResult {
    if call.args.len() > 3 {
        return set_with_options(call);
    }
    let value = call.value(2)?;
    store(call, call.args.get(1), value, None);
    call.reply.ok();
    Ok(())
}

fn set_with_options(call: &mut WriteCall<'_>) -> CommandResult {
    let options = SetOptions::of_set(call.args, call.keyspace.level())?;
    let key = call.args.get(1);
    let value = call.value(2)?;
    let expire_at = match options.expiry {
        ExpiryOption::At(given) => Some(given.resolve(call.time, "set")?),
        ExpiryOption::Keep => call.find(key).and_then(|record| record.expire_at()),
        ExpiryOption::NotGiven | ExpiryOption::Persist => None,
    };
    let differs = match options.comparison {
        Some(comparison) => !comparison.holds(call.find(key).map(text_of).transpose()?)?,
        None => false,
    };
    if options.get {
        reply_old(call)?;
    }
    let refused = match options.condition {
        _ if differs => true,
        Condition::Always => false,
        Condition::Absent => call.find(key).is_some(),
        Condition::Present => call.find(key).is_none(),
    };
    match (options.expiry, expire_at) {
        _ if refused => {}
        (ExpiryOption::At(_), Some(at)) => store_until(call, key, value, at),
        _ => store(call, key, value, expire_at),
    }
    match (options.get, refused) {
        (true, _) => {}
        (false, true) => call.reply.null(),
        (false, false) => call.reply.ok(),
    }
    Ok(())
}

fn store(call: &mut WriteCall<'_>, key: &[u8], value: Value, expire_at: Option<ExpireAt>) {
    call.keyspace.put(key, value, expire_at);
    call.notify(EventClass::String, "set", key);
}

/// Sets the key with a client's expiry. An already expired key is set and then removed, so that a client that watches the absent key
/// notices the write.
fn store_until(call: &mut WriteCall<'_>, key: &[u8], value: Value, expire_at: ExpireAt) {
    store(call, key, value, Some(expire_at));
    call.notify(EventClass::Generic, "expire", key);
    if expire_at.get() <= call.now_ms() {
        call.keyspace.remove(key);
        call.notify(EventClass::Expired, "expired", key);
    }
}

fn setnx(call: &mut WriteCall<'_>) -> CommandResult {
    let key = call.args.get(1);
    let value = call.value(2)?;
    let absent = call.find(key).is_none();
    if absent {
        store(call, key, value, None);
    }
    call.reply.integer(i64::from(absent));
    Ok(())
}

/// SETEX and PSETEX.
fn setex(call: &mut WriteCall<'_>, unit: TimeUnit) -> CommandResult {
    let value = call.value(3)?;
    let given = GivenTime { text: call.args.get(2), unit, absolute: false };
    let command = if unit == TimeUnit::Seconds { "setex" } else { "psetex" };
    let expire_at = given.resolve(call.time, command)?;
    store_until(call, call.args.get(1), value, expire_at);
    call.reply.ok();
    Ok(())
}

fn getset(call: &mut WriteCall<'_>) -> CommandResult {
    let value = call.value(2)?;
    reply_old(call)?;
    store(call, call.args.get(1), value, None);
    Ok(())
}

fn getdel(call: &mut WriteCall<'_>) -> CommandResult {
    if reply_old(call)? {
        call.delete(call.args.get(1));
    }
    Ok(())
}

/// Compare-and-delete, with which a client releases a lock only if it still holds it.
fn delifeq(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, value) = (call.args.get(1), call.args.get(2));
    let is_equal = match call.find(key) {
        Some(record) => text_of(record)?.has_bytes(value),
        None => false,
    };
    if is_equal {
        call.delete(key);
    }
    call.reply.integer(i64::from(is_equal));
    Ok(())
}

fn getex(call: &mut WriteCall<'_>) -> CommandResult {
    let options = SetOptions::of_getex(call.args)?;
    let key = call.args.get(1);
    let Some(record) = call.find(key) else {
        call.reply.null();
        return Ok(());
    };
    let had_expiry = record.expire_at().is_some();
    text_of(record)?;
    let now_ms = call.now_ms();
    let given = match options.expiry {
        ExpiryOption::At(given) => Some((given.resolve(call.time, "getex")?, given.absolute)),
        _ => None,
    };
    reply_old(call)?;
    match given {
        Some((at, true)) if at.get() <= now_ms => drop(call.delete(key)),
        Some((at, _)) => {
            call.keyspace.set_expiry(key, Some(at));
            call.notify(EventClass::Generic, "expire", key);
        }
        None if had_expiry && matches!(options.expiry, ExpiryOption::Persist) => {
            call.keyspace.set_expiry(key, None);
            call.notify(EventClass::Generic, "persist", key);
        }
        None => {}
    }
    Ok(())
}

/// Validates all values of MSET or MSETNX, before any key is set.
fn pairs(call: &WriteCall<'_>) -> Result<Vec<Value>, ErrorReply> {
    (2..call.args.len()).step_by(2).map(|position| call.value(position)).collect()
}

fn store_pairs(call: &mut WriteCall<'_>, values: Vec<Value>) {
    for (pair, value) in values.into_iter().enumerate() {
        store(call, call.args.get(1 + 2 * pair), value, None);
    }
}

fn mset(call: &mut WriteCall<'_>) -> CommandResult {
    let values = pairs(call)?;
    store_pairs(call, values);
    call.reply.ok();
    Ok(())
}

fn msetnx(call: &mut WriteCall<'_>) -> CommandResult {
    let values = pairs(call)?;
    let any: Option<&Record> = call.args.from(1).step_by(2).find_map(|key| call.keyspace.peek(key));
    let set = any.is_none();
    if set {
        store_pairs(call, values);
    }
    call.reply.integer(i64::from(set));
    Ok(())
}

fn msetex(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    let count =
        parse_i64(args.get(1)).filter(|count| (1..=i64::from(i32::MAX)).contains(count)).ok_or(INVALID_KEY_COUNT)?;
    let end = Some(2 + 2 * count as usize).filter(|end| *end <= args.len()).ok_or(TOO_FEW_PAIRS)?;
    let (options, keys) = (SetOptions::of_msetex(args, end)?, || (2..end).step_by(2).map(|at| args.get(at)));
    let given = match options.expiry {
        ExpiryOption::At(given) => Some(given.resolve(call.time, "msetex")?),
        _ => None,
    };
    let values = (3..end).step_by(2).map(|at| call.value(at)).collect::<Result<Vec<Value>, _>>()?;
    let is_allowed = options.condition == Condition::Always
        || keys().all(|key| call.keyspace.peek(key).is_some() == (options.condition == Condition::Present));
    for (key, value) in keys().zip(values).filter(|_| is_allowed) {
        match (given, options.expiry) {
            (Some(at), _) => store_until(call, key, value, at),
            (None, ExpiryOption::Keep) => {
                let kept = call.find(key).and_then(|record| record.expire_at());
                store(call, key, value, kept);
            }
            (None, _) => store(call, key, value, None),
        }
    }
    call.reply.integer(i64::from(is_allowed));
    Ok(())
}
