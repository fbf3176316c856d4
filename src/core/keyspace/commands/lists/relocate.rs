//! Moves an element between list ends: LMOVE, RPOPLPUSH, and the function that they share with BLMOVE and BRPOPLPUSH.

use super::end::{end_of, notify_pop, notify_push};
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{End, List};

pub const COMMANDS: Commands = &[("lmove", Write(lmove)), ("rpoplpush", Write(rpoplpush))];

/// Moves one element and writes it. Returns `false`, and writes nothing, if the source does not exist.
pub fn move_one(
    call: &mut WriteCall<'_>,
    (source, from): (&[u8], End),
    (destination, to): (&[u8], End),
) -> Result<bool, ErrorReply> {
    let Some(list) = call.collection::<List>(source)? else { return Ok(false) };
    let element = list.at_end(from).expect("no list is empty").to_vec();
    if source == destination {
        call.keyspace.edit_present(source, |list: &mut List| (Changed::Yes, list.turn(from, to)))?;
    } else {
        call.edit(destination, |list: &mut List| (Changed::Yes, list.push(to, &element)))?;
        call.keyspace.edit_present(source, |list: &mut List| (Changed::Yes, list.remove_at_end(from, 1)))?;
    }
    notify_push(call, destination, to);
    notify_pop(call, source, from);
    call.reply.bulk(&element);
    Ok(true)
}

fn lmove(call: &mut WriteCall<'_>) -> CommandResult {
    let (from, to) = (end_of(call.args.get(3))?, end_of(call.args.get(4))?);
    relocate(call, from, to)
}

fn rpoplpush(call: &mut WriteCall<'_>) -> CommandResult {
    relocate(call, End::Right, End::Left)
}

fn relocate(call: &mut WriteCall<'_>, from: End, to: End) -> CommandResult {
    let (source, destination) = (call.args.get(1), call.args.get(2));
    if !move_one(call, (source, from), (destination, to))? {
        call.reply.null();
    }
    Ok(())
}
