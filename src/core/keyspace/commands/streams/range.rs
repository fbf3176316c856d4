//! XLEN, XRANGE, XREVRANGE.

use super::arguments::{self, count_of};
use super::replies::write_entries;
use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, integer};
use crate::keyspace::value::Stream;
use crate::protocol::errors;

pub const COMMANDS: Commands =
    &[("xlen", Read(xlen)), ("xrange", Read(|call| range(call, false))), ("xrevrange", Read(|call| range(call, true)))];

fn xlen(call: &mut ReadCall<'_>) -> CommandResult {
    let length = call.collection(call.args.get(1))?.map_or(0, Stream::length);
    call.reply.integer(length as i64);
    Ok(())
}

fn range(call: &mut ReadCall<'_>, is_reversed: bool) -> CommandResult {
    let (args, mut count) = (call.args, usize::MAX);
    let (from, to) = if is_reversed { (3, 2) } else { (2, 3) };
    let ids = arguments::range(args.get(from), args.get(to))?;
    for at in (4..args.len()).step_by(2) {
        if !args.is(at, "count") || at + 1 == args.len() {
            return Err(errors::SYNTAX.into());
        }
        count = count_of(integer(args, at + 1)?);
    }
    match call.collection::<Stream>(args.get(1))? {
        None => call.reply.array(0),
        Some(_) if count == 0 => call.reply.null_array(),
        Some(stream) if is_reversed => write_entries(&mut call.reply, stream.entries(ids).rev().take(count)),
        Some(stream) => write_entries(&mut call.reply, stream.entries(ids).take(count)),
    }
    Ok(())
}
