//! The LEFT and RIGHT keywords, and the keyspace events for each end of a list.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{ErrorReply, WriteCall};
use crate::keyspace::value::End;
use crate::protocol::errors;

/// Parses LEFT or RIGHT.
pub fn end_of(word: &[u8]) -> Result<End, ErrorReply> {
    if word.eq_ignore_ascii_case(b"left") {
        Ok(End::Left)
    } else if word.eq_ignore_ascii_case(b"right") {
        Ok(End::Right)
    } else {
        Err(errors::SYNTAX.into())
    }
}

pub fn notify_push(call: &mut WriteCall<'_>, key: &[u8], end: End) {
    call.notify(EventClass::List, if end == End::Left { "lpush" } else { "rpush" }, key);
}

pub fn notify_pop(call: &mut WriteCall<'_>, key: &[u8], end: End) {
    call.notify_removal(EventClass::List, if end == End::Left { "lpop" } else { "rpop" }, key);
}
