//! Commands on hashes. Replies and the order of their checks are those of Redis 7.2, and of Valkey 9.1 where fields have
//! expiries, which Redis 7.2 does not know.
//!
//! Invariant: no command sees a field that is expired at its time. Some of them are removed before a write begins
//! ([`Keyspace::remove_if_expired`](crate::keyspace::store::Keyspace)), the others are still there, so every command says when it
//! lives.

mod basic;
mod counter;
mod expire;
mod options;
mod random;
#[cfg(test)]
mod tests;
mod timed;
mod whole;

use crate::keyspace::apply::call::{Commands, ErrorReply, ReadCall, WriteCall};
use crate::keyspace::apply::events::EventClass;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::Hash;

/// The commands of every file here.
pub const COMMANDS: &[Commands] =
    &[basic::COMMANDS, counter::COMMANDS, expire::COMMANDS, random::COMMANDS, timed::COMMANDS, whole::COMMANDS];

/// The hash of a command that reads.
fn hash_of<'a>(call: &ReadCall<'a>) -> Result<Option<&'a Hash>, ErrorReply> {
    call.collection(call.args.get(1))
}

/// Raises the event of fields whose expiry was set to this time, or taken away.
fn notify_expiry(call: &mut WriteCall<'_>, at_ms: Option<u64>) {
    let event = match at_ms {
        Some(at_ms) if at_ms <= call.now_ms() => "hexpired",
        Some(_) => "hexpire",
        None => "hpersist",
    };
    call.notify_removal(EventClass::Hash, event, call.args.get(1));
}

const fn changed(anything: bool) -> Changed {
    if anything { Changed::Yes } else { Changed::No }
}
