//! Hash commands. Replies and the order of validation match Redis 7.2, or Valkey 9.1 for field expiry, which Redis 7.2 lacks.
//!
//! Invariant: no command sees a field that has expired at the command's time. Only some expired fields are removed before a write
//! (`KeyWriter::remove_if_expired`), so every command passes its current time to the hash.
//!
//! Unlike in Valkey 9.1, a key may be named `fields`, and `HSCAN` cursors follow Redis.

mod basic;
mod counter;
mod expire;
mod options;
mod random;
#[cfg(test)]
mod tests;
mod timed;
mod whole;

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{Commands, ErrorReply, ReadCall, WriteCall};
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::Hash;
use crate::protocol::resp::reply::ReplyWriter;

pub const COMMANDS: &[Commands] =
    &[basic::COMMANDS, counter::COMMANDS, expire::COMMANDS, random::COMMANDS, timed::COMMANDS, whole::COMMANDS];

/// The hash at the key of a read command.
fn hash_of<'a>(call: &ReadCall<'a>) -> Result<Option<&'a Hash>, ErrorReply> {
    call.collection(call.args.get(1))
}

/// Raises the keyspace event for fields whose expiry was set to `at_ms`, or removed.
fn notify_expiry(call: &mut WriteCall<'_>, at_ms: Option<u64>) {
    let event = match at_ms {
        Some(at_ms) if at_ms <= call.now_ms() => "hexpired",
        Some(_) => "hexpire",
        None => "hpersist",
    };
    call.notify_removal(EventClass::Hash, event, call.args.get(1));
}

/// Calls `edit` for the field at each of these positions. It writes one element of the reply, and returns whether it changed the hash.
/// Returns whether any call did. The caller must have checked the key's type.
fn edit_fields(
    call: &mut WriteCall<'_>,
    fields: std::ops::Range<usize>,
    mut edit: impl FnMut(&mut Hash, &[u8], &mut ReplyWriter<'_>) -> bool,
) -> bool {
    let WriteCall { keyspace, args, reply, .. } = call;
    reply.array(fields.len());
    keyspace.edit_collection(args.get(1), |hash: &mut Hash| {
        let any = fields.clone().filter(|at| edit(hash, args.get(*at), reply)).count() > 0;
        (Changed::when(any), any)
    })
}
