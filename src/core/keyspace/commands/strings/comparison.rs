//! Tests of a string's value or digest: DIGEST, DELEX, and the conditions that SET shares with it.

use xxhash_rust::xxh3::xxh3_64;

use crate::keyspace::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, meter, text_of,
};
use crate::keyspace::value::Text;

pub const COMMANDS: Commands = &[("digest", Read(digest)), ("delex", Write(delex))];

const DIGEST_DIGITS: usize = 16;
const DIGEST_LENGTH: &str = "ERR must be exactly 16 hexadecimal characters";
const DELEX_ARITY: &str = "ERR wrong number of arguments for 'delex' command";
const DELEX_TYPE: &str = "ERR Key should be of string type if conditions are specified";
const DELEX_CONDITION: &str = "ERR Invalid condition. Use IFEQ, IFNE, IFDEQ, or IFDNE";

/// `IFEQ`, `IFNE`, `IFDEQ` or `IFDNE`, with its argument.
#[derive(Clone, Copy, Debug)]
pub struct Comparison<'a> {
    is_of_digest: bool,
    wants_equal: bool,
    given: &'a [u8],
}

impl<'a> Comparison<'a> {
    /// `word` is in upper case.
    pub const fn of(word: &[u8], given: &'a [u8]) -> Option<Self> {
        let (is_of_digest, wants_equal) = match word {
            b"IFEQ" => (false, true),
            b"IFNE" => (false, false),
            b"IFDEQ" => (true, true),
            b"IFDNE" => (true, false),
            _ => return None,
        };
        Some(Self { is_of_digest, wants_equal, given })
    }

    pub const fn is_like(self, other: Self) -> bool {
        self.is_of_digest == other.is_of_digest && self.wants_equal == other.wants_equal
    }

    /// An absent key equals nothing.
    pub fn holds(self, text: Option<&Text>) -> Result<bool, ErrorReply> {
        let is_equal = match text {
            None => false,
            Some(_) if self.is_of_digest && self.given.len() != DIGEST_DIGITS => return Err(DIGEST_LENGTH.into()),
            Some(text) if self.is_of_digest => digest_of(text)?.as_bytes().eq_ignore_ascii_case(self.given),
            Some(text) => text.has_bytes(self.given),
        };
        Ok(is_equal == self.wants_equal)
    }
}

fn digest_of(text: &Text) -> Result<String, ErrorReply> {
    meter::charge(meter::of_bytes(text.len()))?;
    Ok(format!("{:016x}", text.with_bytes(xxh3_64)))
}

fn digest(call: &mut ReadCall<'_>) -> CommandResult {
    match call.text(call.args.get(1))?.map(digest_of).transpose()? {
        Some(digest) => call.reply.bulk(digest.as_bytes()),
        None => call.reply.null(),
    }
    Ok(())
}

fn delex(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, key) = (call.args, call.args.get(1));
    let deletes = match (args.len(), call.find(key)) {
        (2, found) => found.is_some(),
        (4, None) => false,
        (4, Some(record)) => {
            let text = text_of(record).map_err(|_| DELEX_TYPE)?;
            Comparison::of(Word::of(args.get(2)).as_slice(), args.get(3)).ok_or(DELEX_CONDITION)?.holds(Some(text))?
        }
        _ => return Err(DELEX_ARITY.into()),
    };
    if deletes {
        call.delete(key);
    }
    call.reply.integer(i64::from(deletes));
    Ok(())
}
