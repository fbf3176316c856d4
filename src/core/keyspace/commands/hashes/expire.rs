//! Field expiry: HEXPIRE, HTTL, HPERSIST and their variants.

use super::super::keys::{Conditions, ttl_reply};
use super::super::strings::{GivenTime, TimeUnit};
use super::options::{FIELD_COUNT, FieldList, deadline, fields_from};
use super::{edit_fields, hash_of, notify_expiry};
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use crate::keyspace::value::{ExpireAt, Hash};
use crate::protocol::errors;

pub const COMMANDS: Commands = &[
    ("hexpire", Write(|call| hexpire(call, "hexpire", TimeUnit::Seconds, false))),
    ("hpexpire", Write(|call| hexpire(call, "hpexpire", TimeUnit::Milliseconds, false))),
    ("hexpireat", Write(|call| hexpire(call, "hexpireat", TimeUnit::Seconds, true))),
    ("hpexpireat", Write(|call| hexpire(call, "hpexpireat", TimeUnit::Milliseconds, true))),
    ("hpersist", Write(hpersist)),
    ("httl", Read(|call| httl(call, TimeUnit::Seconds, false))),
    ("hpttl", Read(|call| httl(call, TimeUnit::Milliseconds, false))),
    ("hexpiretime", Read(|call| httl(call, TimeUnit::Seconds, true))),
    ("hpexpiretime", Read(|call| httl(call, TimeUnit::Milliseconds, true))),
];

// The per-field reply codes.
const ABSENT: i64 = -2;
const WITHOUT_EXPIRY: i64 = -1;
const REFUSED: i64 = 0;
const DONE: i64 = 1;
const REMOVED: i64 = 2;

/// HEXPIRE, HPEXPIRE, HEXPIREAT and HPEXPIREAT.
fn hexpire(call: &mut WriteCall<'_>, name: &str, unit: TimeUnit, absolute: bool) -> CommandResult {
    let (args, now_ms) = (call.args, call.now_ms());
    let list = FieldList::find(args, (3, 1), &["nx", "xx", "gt", "lt"], call.keyspace.level());
    let conditions = Conditions::parse(list.options(args, 3).into_iter().flatten().map(|at| args.get(at)))?;
    let fields = list.positions(args, 1)?;
    let at = deadline(GivenTime { text: args.get(2), unit, absolute }, call.time, name)?;
    call.collection::<Hash>(args.get(1))?;
    let any = edit_fields(call, fields, |hash, field, reply| {
        let answer = expire_field(hash, field, at, conditions, now_ms);
        reply.integer(answer);
        answer > 0
    });
    if any {
        notify_expiry(call, Some(at));
    }
    Ok(())
}

fn expire_field(hash: &mut Hash, name: &[u8], at: u64, conditions: Conditions, now_ms: u64) -> i64 {
    let Some(field) = hash.live(name, now_ms) else { return ABSENT };
    if !conditions.allow(field.expire_at, at as i64) {
        return REFUSED;
    }
    match ExpireAt::new(at).filter(|at| at.get() > now_ms) {
        Some(at) => hash.set_expiry(name, Some(at)),
        None => {
            hash.remove(name);
            return REMOVED;
        }
    };
    DONE
}

fn hpersist(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms) = (call.args, call.now_ms());
    if !args.is(2, "fields") {
        return Err(errors::SYNTAX.into());
    }
    let first = fields_from(args, Some(2), 1)?;
    call.collection::<Hash>(args.get(1))?;
    let any = edit_fields(call, first..args.len(), |hash, name, reply| {
        let answer = match hash.live(name, now_ms).map(|field| field.expire_at) {
            None => ABSENT,
            Some(None) => WITHOUT_EXPIRY,
            Some(Some(_)) => DONE,
        };
        reply.integer(answer);
        answer == DONE && hash.set_expiry(name, None)
    });
    if any {
        notify_expiry(call, None);
    }
    Ok(())
}

/// HTTL, HPTTL, HEXPIRETIME and HPEXPIRETIME.
fn httl(call: &mut ReadCall<'_>, unit: TimeUnit, absolute: bool) -> CommandResult {
    if !call.args.is(2, "fields") {
        return Err(errors::SYNTAX.into());
    }
    // These commands report a wrong field count as a syntax error.
    let first = fields_from(call.args, Some(2), 1).map_err(|error| match error == FIELD_COUNT.into() {
        true => errors::SYNTAX.into(),
        false => error,
    })?;
    let hash = hash_of(call)?;
    call.reply.array(call.args.len() - first);
    for name in call.args.from(first) {
        let expiry = hash.and_then(|hash| hash.live(name, call.now_ms())).map(|field| field.expire_at);
        call.reply.integer(ttl_reply(expiry, call.time, unit, absolute));
    }
    Ok(())
}
