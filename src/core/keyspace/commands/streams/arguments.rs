//! Parses stream IDs and ID ranges, and builds the errors that quote a client's arguments.

use std::ops::RangeInclusive;

use crate::keyspace::call::ErrorReply;
use crate::keyspace::value::{ConsumerGroup, Stream, StreamId};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

pub const INVALID_ID: &str = "ERR Invalid stream ID specified as stream command argument";
const INVALID_START: &str = "ERR invalid start ID for the interval";
const INVALID_END: &str = "ERR invalid end ID for the interval";

/// Parses an ID. The sequence defaults to 0.
pub fn id(text: &[u8]) -> Result<StreamId, &'static str> {
    StreamId::parse(text, 0).ok_or(INVALID_ID)
}

/// Parses all arguments from `position` as IDs. Fails if any is invalid.
pub fn ids(args: Args<'_>, position: usize) -> Result<impl Iterator<Item = StreamId>, &'static str> {
    args.from(position).try_for_each(|text| id(text).map(drop))?;
    Ok(args.from(position).flat_map(id))
}

/// An id, or `-` for the least, or `+` for the greatest.
pub fn bound(text: &[u8], missing: u64) -> Result<StreamId, &'static str> {
    match text {
        b"-" => Ok(StreamId::MIN),
        b"+" => Ok(StreamId::MAX),
        _ => StreamId::parse(text, missing).ok_or(INVALID_ID),
    }
}

/// The first id of a range; `(` excludes the one that is given.
pub fn start(text: &[u8]) -> Result<StreamId, &'static str> {
    match text {
        [b'(', excluded @ ..] => id(excluded)?.next().ok_or(INVALID_START),
        _ => bound(text, 0),
    }
}

pub fn range(from: &[u8], to: &[u8]) -> Result<RangeInclusive<StreamId>, &'static str> {
    let start = start(from)?;
    let end = match to {
        [b'(', excluded @ ..] => StreamId::parse(excluded, u64::MAX).ok_or(INVALID_ID)?.previous().ok_or(INVALID_END),
        _ => bound(to, u64::MAX),
    };
    Ok(start..=end?)
}

/// Parses an integer, with a custom error.
pub fn integer_or(args: Args<'_>, position: usize, error: &'static str) -> Result<i64, &'static str> {
    parse_i64(args.get(position)).ok_or(error)
}

/// Converts to a count, treating negative values as zero.
pub fn count_of(number: i64) -> usize {
    usize::try_from(number).unwrap_or(0)
}

/// The stream and the group that the first two arguments name.
pub fn group_of<'a>(stream: Option<&'a Stream>, args: Args<'_>) -> Result<(&'a Stream, ConsumerGroup), ErrorReply> {
    let found = stream.and_then(|stream| Some((stream, stream.group(args.get(2))?)));
    found.ok_or_else(|| no_key_or_group(args.get(1), args.get(2), ""))
}

pub fn no_key_or_group(key: &[u8], group: &[u8], ending: &str) -> ErrorReply {
    let names = [c_string(key), b"' or consumer group '", c_string(group), b"'", ending.as_bytes()];
    ErrorReply::Quoting("NOGROUP No such key '", names.concat())
}

/// The NOGROUP error for a subcommand, whose key and group follow its name.
pub fn no_group(args: Args<'_>) -> ErrorReply {
    let names = [c_string(args.get(3)), b"' for key name '", c_string(args.get(2)), b"'"];
    ErrorReply::Quoting("NOGROUP No such consumer group '", names.concat())
}

pub fn unknown_option(before: &'static str, option: &[u8]) -> ErrorReply {
    ErrorReply::Quoting(before, [c_string(option), b"'"].concat())
}

pub fn subcommand_syntax(args: Args<'_>) -> ErrorReply {
    let mut line = Vec::new();
    errors::write_subcommand_syntax(&mut line, args);
    ErrorReply::Quoting("", line[1..line.len() - 2].to_vec())
}

fn c_string(bytes: &[u8]) -> &[u8] {
    errors::c_string(bytes, usize::MAX)
}
