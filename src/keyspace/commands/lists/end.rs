//! The words for the ends of a list, and the events that name them.

use crate::keyspace::apply::call::{ErrorReply, WriteCall};
use crate::keyspace::apply::events::EventClass;
use crate::keyspace::value::End;
use crate::protocol::errors;

/// The end that an argument names.
pub fn end_of(word: &[u8]) -> Result<End, ErrorReply> {
    if word.eq_ignore_ascii_case(b"left") {
        Ok(End::Left)
    } else if word.eq_ignore_ascii_case(b"right") {
        Ok(End::Right)
    } else {
        Err(errors::SYNTAX.into())
    }
}

/// Raises the event of elements that were added at an end.
pub fn notify_push(call: &mut WriteCall<'_>, key: &[u8], end: End) {
    call.notify(EventClass::List, if end == End::Left { "lpush" } else { "rpush" }, key);
}

/// Raises the events of elements that were taken from an end.
pub fn notify_pop(call: &mut WriteCall<'_>, key: &[u8], end: End) {
    call.notify_removal(EventClass::List, if end == End::Left { "lpop" } else { "rpop" }, key);
}
