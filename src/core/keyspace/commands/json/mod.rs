//! The `JSON.` commands, with the replies of Redis 8.8. Documents and paths are in `value/json/`.
//!
//! A path that starts with `$` gets an array with an answer for each match, which is null for a match of the wrong type. A legacy path gets
//! one answer: that of the first match for a read, and of the last suitable one for a write.
//!
//! Invariant: a command computes all answers and new documents before it writes or changes anything, so an error leaves no trace.

mod answer;
mod arrays;
mod assignment;
mod cost;
mod get;
mod inspect;
mod scalars;
mod set;
#[cfg(test)]
mod tests;
mod update;

use std::sync::Arc;

pub use cost::{length_after, worst_steps};
pub use scalars::may_round_in_redis;

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{Commands, ErrorReply, WriteCall, meter};
use crate::keyspace::store::record::Record;
use crate::keyspace::value::json::{Budget, JsonError, Kind, Node};
use crate::keyspace::value::{Collection, Json, Value};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::JSON_8_8_FROM;

pub const COMMANDS: &[Commands] =
    &[arrays::COMMANDS, get::COMMANDS, inspect::COMMANDS, scalars::COMMANDS, set::COMMANDS];

const NO_KEY: &str = "ERR could not perform this operation on a key that doesn't exist";
const NO_PATH: &str = "ERR Path does not exist";
/// Redis sends this text without an error code, and clients look for either.
const OTHER_TYPE: &str = "WRONGTYPE Existing key has wrong Redis type";

impl From<JsonError> for ErrorReply {
    fn from(error: JsonError) -> Self {
        error.to_string().into()
    }
}

fn budget_for(level: Level, args: Args<'_>, document_bytes: usize) -> Budget {
    Budget::new(document_bytes, args.bytes().len(), meter::spend).holding(meter::try_hold).at_level(level)
}

fn length_of(document: Option<&Json>) -> usize {
    document.map_or(0, Json::text_len)
}

/// Counts the elements of an array or the members of an object.
fn child_count(node: Node<'_>, budget: &mut Budget) -> Result<i64, JsonError> {
    budget.pass(node)?;
    Ok(node.count() as i64)
}

/// The total size of the documents at some keys. A repeated key counts once.
fn distinct_length<'k, 'd>(documents: impl Iterator<Item = (&'k [u8], Option<&'d Json>)>) -> usize {
    let mut lengths = Vec::from_iter(documents.map(|(key, document)| (key, length_of(document))));
    lengths.sort_unstable();
    lengths.dedup();
    lengths.into_iter().map(|(_, length)| length).sum()
}

/// The path at this position. The default is the legacy root.
fn path_at(args: Args<'_>, position: usize) -> &[u8] {
    if position < args.len() { args.get(position) } else { b"." }
}

/// Redis ignores surplus arguments of most commands.
fn check_surplus(level: Level, args: Args<'_>, count: usize) -> Result<(), ErrorReply> {
    if level >= JSON_8_8_FROM { Ok(()) } else { check_at_most(args, count) }
}

fn check_at_most(args: Args<'_>, count: usize) -> Result<(), ErrorReply> {
    if args.len() <= count { Ok(()) } else { Err(wrong_arity(args)) }
}

fn wrong_arity(args: Args<'_>) -> ErrorReply {
    errors::wrong_arity(&String::from_utf8_lossy(args.name()).to_lowercase()).into()
}

/// The error for a legacy path without a match of this type, in the words of Redis.
fn no_match_of(kind: Kind) -> ErrorReply {
    let lack = match kind {
        Kind::Boolean => "not a bool",
        Kind::Number => "does not contains a number",
        Kind::String => "not a string",
        Kind::Array => "not an array",
        Kind::Object | Kind::Null => "not an object",
    };
    format!("{NO_PATH} or {lack}").into()
}

fn document_of(record: Option<&Record>) -> Result<Option<&Json>, ErrorReply> {
    record.map(|record| Json::of(&record.value).ok_or_else(|| OTHER_TYPE.into())).transpose()
}

fn wrong_kind(expected: Kind, found: Node<'_>) -> ErrorReply {
    format!("WRONGTYPE wrong type of path value - expected {} but found {}", expected.name(), found.type_name()).into()
}

/// The document at a key, which stays usable while the key is replaced.
fn shared_document(call: &WriteCall<'_>, key: &[u8]) -> Result<Option<Arc<Json>>, ErrorReply> {
    match call.find(key).map(|record| &record.value) {
        None => Ok(None),
        Some(Value::Json(document)) => Ok(Some(Arc::clone(document))),
        Some(_) => Err(OTHER_TYPE.into()),
    }
}

/// Stores a document, and raises the event. An existing key keeps its expiry.
fn store(call: &mut WriteCall<'_>, key: &[u8], document: Json, event: &str) {
    let expire_at = call.keyspace.peek(key).and_then(|record| record.expire_at());
    call.keyspace.put_document(key, document.into_value(), expire_at);
    call.notify(EventClass::Module, event, key);
}
