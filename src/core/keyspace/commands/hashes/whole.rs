//! HLEN, HGETALL, HKEYS, HVALS and HSCAN: all fields of a hash.

use super::super::element_scan::{ScanOptions, begin_page, scan_cursor};
use super::hash_of;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall};
use crate::keyspace::value::{Field, HashEncoding};
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands = &[
    ("hlen", Read(hlen)),
    ("hgetall", Read(hgetall)),
    ("hkeys", Read(hkeys)),
    ("hvals", Read(hvals)),
    ("hscan", Read(hscan)),
];

fn hlen(call: &mut ReadCall<'_>) -> CommandResult {
    let hash = hash_of(call)?;
    call.reply.integer(hash.map_or(0, |hash| hash.live_len(call.time.now_ms) as i64));
    Ok(())
}

fn hgetall(call: &mut ReadCall<'_>) -> CommandResult {
    reply_fields(call, ReplyWriter::map, |reply, field| {
        reply.bulk(field.name);
        reply.bulk(field.value);
    })
}

fn hkeys(call: &mut ReadCall<'_>) -> CommandResult {
    reply_fields(call, ReplyWriter::array, |reply, field| reply.bulk(field.name))
}

fn hvals(call: &mut ReadCall<'_>) -> CommandResult {
    reply_fields(call, ReplyWriter::array, |reply, field| reply.bulk(field.value))
}

fn reply_fields<'a>(
    call: &mut ReadCall<'a>,
    head: impl FnOnce(&mut ReplyWriter<'a>, usize),
    each: impl Fn(&mut ReplyWriter<'a>, Field<'_>),
) -> CommandResult {
    let Some(hash) = hash_of(call)? else {
        head(&mut call.reply, 0);
        return Ok(());
    };
    head(&mut call.reply, hash.live_len(call.time.now_ms));
    hash.iter_live(call.time.now_ms).for_each(|field| each(&mut call.reply, field));
    Ok(())
}

fn hscan(call: &mut ReadCall<'_>) -> CommandResult {
    let cursor = scan_cursor(call.args)?;
    let Some(hash) = hash_of(call)? else {
        begin_page(&mut call.reply, 0, 0);
        return Ok(());
    };
    let options = ScanOptions::parse(call.args, call.keyspace.level())?;
    let (found, next) = if hash.encoding() == HashEncoding::HashTable {
        options.walk(hash.iter_from_position(cursor), false, |field| field.name)?
    } else {
        options.walk(hash.iter().map(|field| (0, field)), true, |field| field.name)?
    };

    let found = || found.iter().filter(|field| !field.is_expired(call.time.now_ms));
    let count = found().count();
    begin_page(&mut call.reply, next, if options.no_values { count } else { count * 2 });
    for field in found() {
        call.reply.bulk(field.name);
        if !options.no_values {
            call.reply.bulk(field.value);
        }
    }
    Ok(())
}
