//! HSET, HGET and other commands on individual fields.

use super::hash_of;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{FieldExpiry, Hash};
use crate::protocol::errors;

pub const COMMANDS: Commands = &[
    ("hset", Write(hset)),
    ("hmset", Write(hmset)),
    ("hsetnx", Write(hsetnx)),
    ("hdel", Write(hdel)),
    ("hget", Read(hget)),
    ("hmget", Read(hmget)),
    ("hexists", Read(hexists)),
    ("hstrlen", Read(hstrlen)),
];

/// Sets the field-value pairs in the arguments. Returns how many fields are new.
fn set_pairs(call: &mut WriteCall<'_>, name: &str) -> Result<usize, ErrorReply> {
    let (args, now_ms, order) = (call.args, call.now_ms(), call.item_order());
    if args.len() % 2 == 1 {
        return Err(errors::wrong_arity(name).into());
    }
    call.check_lengths(2)?;
    let new = call.edit(args.get(1), |hash: &mut Hash| {
        hash.expect_fields((args.len() - 2) / 2);
        let mut new = 0;
        for at in (2..args.len()).step_by(2) {
            new += usize::from(hash.set(args.get(at), args.get(at + 1), FieldExpiry::Is(None), now_ms, order));
        }
        (Changed::Yes, new)
    })?;
    call.notify(EventClass::Hash, "hset", args.get(1));
    Ok(new)
}

fn hset(call: &mut WriteCall<'_>) -> CommandResult {
    let new = set_pairs(call, "hset")?;
    call.reply.integer(new as i64);
    Ok(())
}

fn hmset(call: &mut WriteCall<'_>) -> CommandResult {
    set_pairs(call, "hmset")?;
    call.reply.ok();
    Ok(())
}

fn hsetnx(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms, order) = (call.args, call.now_ms(), call.item_order());
    call.check_lengths(2)?;
    let set = call.edit(args.get(1), |hash: &mut Hash| {
        let absent = hash.live(args.get(2), now_ms).is_none();
        if absent {
            hash.set(args.get(2), args.get(3), FieldExpiry::Is(None), now_ms, order);
        }
        (Changed::when(absent), absent)
    })?;
    if set {
        call.notify(EventClass::Hash, "hset", args.get(1));
    }
    call.reply.integer(i64::from(set));
    Ok(())
}

fn hdel(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms) = (call.args, call.now_ms());
    let removed = call.edit(args.get(1), |hash: &mut Hash| {
        let removed = args.from(2).filter(|name| hash.remove_live(name, now_ms)).count();
        (Changed::when(removed > 0), removed)
    })?;
    if removed > 0 {
        call.notify_removal(EventClass::Hash, "hdel", args.get(1));
    }
    call.reply.integer(removed as i64);
    Ok(())
}

fn hget(call: &mut ReadCall<'_>) -> CommandResult {
    let hash = hash_of(call)?;
    call.reply.bulk_or_null(hash.and_then(|hash| hash.live(call.args.get(2), call.now_ms())).map(|field| field.value));
    Ok(())
}

fn hmget(call: &mut ReadCall<'_>) -> CommandResult {
    let hash = hash_of(call)?;
    call.reply.array(call.args.len() - 2);
    for name in call.args.from(2) {
        call.reply.bulk_or_null(hash.and_then(|hash| hash.live(name, call.now_ms())).map(|field| field.value));
    }
    Ok(())
}

fn hexists(call: &mut ReadCall<'_>) -> CommandResult {
    let hash = hash_of(call)?;
    let exists = hash.is_some_and(|hash| hash.live(call.args.get(2), call.now_ms()).is_some());
    call.reply.integer(i64::from(exists));
    Ok(())
}

fn hstrlen(call: &mut ReadCall<'_>) -> CommandResult {
    let hash = hash_of(call)?;
    let field = hash.and_then(|hash| hash.live(call.args.get(2), call.now_ms()));
    call.reply.integer(field.map_or(0, |field| field.value.len() as i64));
    Ok(())
}
