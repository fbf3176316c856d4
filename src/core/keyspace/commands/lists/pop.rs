//! LPOP, RPOP, LMPOP, and the functions that they share with their blocking variants.

use super::super::arguments::{count_from, multi_pop};
use super::end::notify_pop;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Write, WriteCall, meter};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{End, List};
use crate::protocol::errors;

use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: Commands = &[
    ("lpop", Write(|call| pop(call, End::Left))),
    ("rpop", Write(|call| pop(call, End::Right))),
    ("lmpop", Write(lmpop)),
];

/// Pops one element, and writes it after the output of `before`. Returns `false`, and writes nothing, if the list does not exist.
pub fn pop_one(
    call: &mut WriteCall<'_>,
    key: &[u8],
    end: End,
    before: impl FnOnce(&mut ReplyWriter<'_>),
) -> Result<bool, ErrorReply> {
    let popped = call.keyspace.edit_present(key, |list: &mut List| {
        before(&mut call.reply);
        call.reply.bulk(list.at_end(end).expect("no list is empty"));
        list.remove_at_end(end, 1);
        (Changed::Yes, ())
    })?;
    if popped.is_some() {
        notify_pop(call, key, end);
    }
    Ok(popped.is_some())
}

/// Parses the arguments from the key count at `numkeys_at`, pops from the first list that exists, and writes its key and the elements.
/// Returns `false`, and writes nothing, if none exists.
pub fn pop_many(call: &mut WriteCall<'_>, numkeys_at: usize) -> Result<bool, ErrorReply> {
    let (keys, end, count) = multi_pop(call.args, numkeys_at, [("left", End::Left), ("right", End::Right)])?;
    for key in keys {
        let popped = call.keyspace.edit_present(key, |list: &mut List| {
            call.reply.array(2);
            call.reply.bulk(key);
            pop_range(list, end, count, &mut call.reply);
            (Changed::Yes, ())
        })?;
        if popped.is_some() {
            notify_pop(call, key, end);
            return Ok(true);
        }
    }
    Ok(false)
}

/// Pops at most `count` elements, and writes them as an array.
fn pop_range(list: &mut List, end: End, count: usize, reply: &mut ReplyWriter<'_>) {
    let range = list.end_range(end, count);
    if !meter::spend(2 * range.len()) {
        return;
    }
    reply.array(range.len());
    match end {
        End::Left => list.range(range.clone()).for_each(|element| reply.bulk(element)),
        End::Right => list.range(range.clone()).rev().for_each(|element| reply.bulk(element)),
    }
    list.remove_range(range);
}

/// LPOP and RPOP.
fn pop(call: &mut WriteCall<'_>, end: End) -> CommandResult {
    let key = call.args.get(1);
    if call.args.len() == 2 {
        if !pop_one(call, key, end, |_| {})? {
            call.reply.null();
        }
        return Ok(());
    }
    if call.args.len() > 3 {
        return Err(errors::wrong_arity(if end == End::Left { "lpop" } else { "rpop" }).into());
    }
    let count = count_from(call.args.get(2), 0, errors::NOT_POSITIVE)?;
    if count == 0 {
        match call.collection::<List>(key)? {
            Some(_) => call.reply.array(0),
            None => call.reply.null_array(),
        }
        return Ok(());
    }
    let popped = call.keyspace.edit_present(key, |list: &mut List| {
        pop_range(list, end, count, &mut call.reply);
        (Changed::Yes, ())
    })?;
    match popped {
        Some(()) => notify_pop(call, key, end),
        None => call.reply.null_array(),
    }
    Ok(())
}

fn lmpop(call: &mut WriteCall<'_>) -> CommandResult {
    if !pop_many(call, 1)? {
        call.reply.null_array();
    }
    Ok(())
}
