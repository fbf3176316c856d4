//! memcached's classic commands: `get`, `set` and their variants.

use super::item::{self, CachedString, StoreOutcome, Storing, number};
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use crate::protocol::memcached::decimal::DecimalText;
use crate::protocol::memcached::lines;
use crate::protocol::resp::reply::ReplyWriter;
use crate::topology::Database;

pub const COMMANDS: Commands = &[
    ("mc.get", Read(|call| get(call, false))),
    ("mc.gets", Read(|call| get(call, true))),
    ("mc.gat", Write(|call| get_and_touch(call, false))),
    ("mc.gats", Write(|call| get_and_touch(call, true))),
    ("mc.store", Write(store)),
    ("mc.delete", Write(delete)),
    ("mc.touch", Write(touch)),
    ("mc.incr", Write(|call| count(call, true))),
    ("mc.decr", Write(|call| count(call, false))),
];

/// Writes `VALUE ...` and the data, or null for a miss. If `database` is given, the line includes the CAS token.
fn reply_value(reply: &mut ReplyWriter<'_>, item: Option<CachedString<'_>>, database: Option<Database>) {
    let Some(item) = item else { return reply.null() };
    let (key, flags) = (item.record.key(), DecimalText::of(item.text.notes().flags.into()));
    let token = database.map(|database| DecimalText::of(item.token(database)));
    let (space, token) = token.as_ref().map_or((&b""[..], &b""[..]), |token| (b" ", token.as_bytes()));
    item.text.with_bytes(|data| {
        let length = DecimalText::of(data.len() as u64);
        let (flags, length) = (flags.as_bytes(), length.as_bytes());
        reply.bulk_of(&[b"VALUE ", key, b" ", flags, b" ", length, space, token, b"\r\n", data, b"\r\n"]);
    });
}

/// `MC.GET key ...`
fn get(call: &mut ReadCall<'_>, tells_token: bool) -> CommandResult {
    call.reply.array(call.args.len() - 1);
    for key in call.args.from(1) {
        let item = call.find(key).and_then(CachedString::of);
        reply_value(&mut call.reply, item, tells_token.then_some(call.selection.database));
    }
    Ok(())
}

/// `MC.GAT key expiry ...`
fn get_and_touch(call: &mut WriteCall<'_>, tells_token: bool) -> CommandResult {
    let args = call.args;
    if args.len().is_multiple_of(2) {
        return Err(lines::BAD_LINE.into());
    }
    args.from(2).step_by(2).try_for_each(|expiry| number::<i64>(expiry).map(drop))?;
    call.reply.array(args.len() / 2);
    for (key, expiry) in args.from(1).step_by(2).zip(args.from(2).step_by(2)) {
        let is_there = matches!(CachedString::find(call, key), Ok(Some(_)));
        let (keyspace, database) = (&call.keyspace, call.keyspace.selection().database);
        reply_value(&mut call.reply, keyspace.peek(key).and_then(CachedString::of), tells_token.then_some(database));
        if is_there {
            let time = keyspace.time_of(Some(keyspace.selected(key)), keyspace.log_time());
            item::touch(call, key, item::expire_at(number(expiry)?, time));
            item::end(call, key);
        }
    }
    Ok(())
}

/// `MC.STORE key mode flags expiry data [token]`
fn store(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    let (&[mode], ..=7) = (args.get(2), args.len()) else { return Err(lines::BAD_LINE.into()) };
    let (flags, expiry, token) =
        (number(args.get(3))?, number(args.get(4))?, args.from(6).next().map(number).transpose()?);
    let outcome = Storing { mode, flags, expiry, token, may_be_stale: false, data: args.get(5) }.store(call, key)?;
    item::end(call, key);
    call.reply.simple(match outcome {
        StoreOutcome::Stored => "STORED",
        StoreOutcome::NotStored => "NOT_STORED",
        StoreOutcome::Exists => "EXISTS",
        StoreOutcome::NotFound => "NOT_FOUND",
    });
    Ok(())
}

/// `MC.DELETE key`
fn delete(call: &mut WriteCall<'_>) -> CommandResult {
    let key = call.args.get(1);
    let is_deleted = item::find_head(call, key)?.is_some() && call.delete(key);
    call.reply.simple(if is_deleted { "DELETED" } else { "NOT_FOUND" });
    Ok(())
}

/// `MC.TOUCH key expiry`
fn touch(call: &mut WriteCall<'_>) -> CommandResult {
    let (key, expire_at) = (call.args.get(1), item::expire_at(number(call.args.get(2))?, call.time));
    let is_there = CachedString::find(call, key)?.is_some();
    item::touch(call, key, expire_at);
    item::end(call, key);
    call.reply.simple(if is_there { "TOUCHED" } else { "NOT_FOUND" });
    Ok(())
}

/// `MC.INCR key delta` and `MC.DECR key delta`
fn count(call: &mut WriteCall<'_>, is_up: bool) -> CommandResult {
    let (key, delta) = (call.args.get(1), number(call.args.get(2))?);
    let Some(old) = CachedString::find(call, key)? else {
        call.reply.simple("NOT_FOUND");
        return Ok(());
    };
    let sum = item::counted(old.text, is_up, delta)?;
    item::set_counter(call, key, sum);
    call.reply.bulk_of(&[DecimalText::of(sum).as_bytes(), b"\r\n"]);
    Ok(())
}
