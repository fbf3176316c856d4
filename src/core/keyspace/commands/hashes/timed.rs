//! HSETEX, HGETEX and HGETDEL: set or read fields, and also change their expiry or delete them.

use super::super::strings::{Condition, ExpiryOption};
use super::options::{FieldList, TimedOptions, deadline, fields_from};
use super::{edit_fields, notify_expiry};
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{ExpireAt, FieldExpiry, Hash};
use crate::protocol::errors;
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands = &[("hgetex", Write(hgetex)), ("hsetex", Write(hsetex)), ("hgetdel", Write(hgetdel))];

fn hsetex(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms, key) = (call.args, call.now_ms(), call.args.get(1));
    let list = FieldList::find(args, (2, 2), TimedOptions::WORDS, call.keyspace.level());
    let options = TimedOptions::parse(args, &list, true)?;
    let fields = list.positions(args, 2)?;
    call.check_lengths(fields.start)?;
    let hash = call.collection::<Hash>(key)?;
    if !agrees(options.key, hash.is_some()) {
        call.reply.integer(0);
        return Ok(());
    }
    let at = match options.expiry {
        ExpiryOption::At(given) => Some(deadline(given, call.time, "hsetex")?),
        _ => None,
    };
    let names = || fields.clone().step_by(2).map(|position| args.get(position));
    let is_there = |name: &[u8]| hash.is_some_and(|hash| hash.live(name, now_ms).is_some());
    if !names().all(|name| agrees(options.fields, is_there(name))) {
        call.reply.integer(0);
        return Ok(());
    }
    let order = call.item_order();
    let expiry = match options.expiry {
        ExpiryOption::Keep => FieldExpiry::Kept,
        _ => FieldExpiry::Is(at.and_then(ExpireAt::new)),
    };
    call.keyspace.edit_collection(key, |hash: &mut Hash| {
        if at.is_some_and(|at| at <= now_ms) {
            // Fields that would expire immediately are not set, and their old values are removed.
            let removed = names().filter(|name| hash.remove(name)).count();
            return (Changed::when(removed > 0), ());
        }
        for position in fields.clone().step_by(2) {
            hash.set(args.get(position), args.get(position + 1), expiry, now_ms, order);
        }
        (Changed::Yes, ())
    });
    call.notify(EventClass::Hash, "hset", key);
    if at.is_some() {
        call.notify(EventClass::Hash, "hexpire", key);
    }
    if at.is_some_and(|at| at <= now_ms) {
        notify_expiry(call, at);
    }
    call.reply.integer(1);
    Ok(())
}

fn agrees(condition: Condition, is_there: bool) -> bool {
    match condition {
        Condition::Always => true,
        Condition::Absent => !is_there,
        Condition::Present => is_there,
    }
}

fn hgetex(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms, key) = (call.args, call.now_ms(), call.args.get(1));
    let list = FieldList::find(args, (2, 1), TimedOptions::WORDS, call.keyspace.level());
    let options = TimedOptions::parse(args, &list, false)?;
    let fields = list.positions(args, 1)?;
    call.collection::<Hash>(key)?;
    let at = match options.expiry {
        ExpiryOption::At(given) => Some(deadline(given, call.time, "hgetex")?),
        _ => None,
    };
    let persist = matches!(options.expiry, ExpiryOption::Persist);
    let any = edit_fields(call, fields, |hash, name, reply| {
        reply_field(reply, hash, name, now_ms).is_some_and(|had_expiry| match at {
            Some(at) if at <= now_ms => hash.remove(name),
            Some(at) => hash.set_expiry(name, ExpireAt::new(at)),
            None => persist && had_expiry && hash.set_expiry(name, None),
        })
    });
    if any {
        notify_expiry(call, at);
    }
    Ok(())
}

fn hgetdel(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, now_ms, key) = (call.args, call.now_ms(), call.args.get(1));
    if !args.is(2, "fields") {
        return Err(errors::SYNTAX.into());
    }
    let first = fields_from(args, Some(2), 1)?;
    call.collection::<Hash>(key)?;
    if edit_fields(call, first..args.len(), |hash, name, reply| {
        reply_field(reply, hash, name, now_ms).is_some() && hash.remove(name)
    }) {
        call.notify_removal(EventClass::Hash, "hdel", key);
    }
    Ok(())
}

/// Replies with a field's value. Returns whether it has an expiry, or `None` if it is absent.
fn reply_field(reply: &mut ReplyWriter<'_>, hash: &Hash, name: &[u8], now_ms: u64) -> Option<bool> {
    let field = hash.live(name, now_ms);
    reply.bulk_or_null(field.map(|field| field.value));
    field.map(|field| field.expire_at.is_some())
}
