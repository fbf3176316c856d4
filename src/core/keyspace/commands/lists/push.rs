//! LPUSH, RPUSH, LPUSHX, RPUSHX.

use super::end::notify_push;
use crate::keyspace::call::{CommandResult, Commands, Write, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{End, List};

pub const COMMANDS: Commands = &[
    ("lpush", Write(|call| push(call, End::Left))),
    ("rpush", Write(|call| push(call, End::Right))),
    ("lpushx", Write(|call| push_present(call, End::Left))),
    ("rpushx", Write(|call| push_present(call, End::Right))),
];

/// LPUSH and RPUSH.
fn push(call: &mut WriteCall<'_>, end: End) -> CommandResult {
    let args = call.args;
    let length = call.edit(args.get(1), |list: &mut List| {
        list.push_all(end, args.from(2));
        (Changed::Yes, list.len())
    })?;
    notify_push(call, args.get(1), end);
    call.reply.integer(length as i64);
    Ok(())
}

/// LPUSHX and RPUSHX.
fn push_present(call: &mut WriteCall<'_>, end: End) -> CommandResult {
    let args = call.args;
    let length = call.keyspace.edit_present(args.get(1), |list: &mut List| {
        list.push_all(end, args.from(2));
        (Changed::Yes, list.len())
    })?;
    if length.is_some() {
        notify_push(call, args.get(1), end);
    }
    call.reply.integer(length.unwrap_or(0) as i64);
    Ok(())
}
