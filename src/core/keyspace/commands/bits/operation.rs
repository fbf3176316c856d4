//! BITOP.

use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Word, Write, WriteCall, meter};
use crate::keyspace::value::{INTEGER_TEXT_BYTES_MAX, Text, Value};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

pub const COMMANDS: Commands = &[("bitop", Write(bitop))];

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Operator {
    And,
    Or,
    Xor,
    Not,
    /// The bits of the first source that no other has.
    Diff,
    /// The bits of the others that the first lacks.
    Diff1,
    /// The bits of the first that any other has.
    AndOr,
    /// The bits that exactly one source has.
    One,
}

impl Operator {
    fn parse(args: Args<'_>, level: Level) -> Result<Self, ErrorReply> {
        let word = Word::of(args.get(1));
        let operator = match word.as_slice() {
            b"AND" => Self::And,
            b"OR" => Self::Or,
            b"XOR" => Self::Xor,
            b"NOT" if args.len() == 4 => Self::Not,
            b"NOT" => return Err(errors::BITOP_NOT.into()),
            _ if level < REDIS_8_FROM => return Err(errors::SYNTAX.into()),
            b"DIFF" => Self::Diff,
            b"DIFF1" => Self::Diff1,
            b"ANDOR" => Self::AndOr,
            b"ONE" => Self::One,
            _ => return Err(errors::SYNTAX.into()),
        };
        if operator.sets_first_apart() && args.len() < 5 {
            let name = word.as_slice().escape_ascii();
            return Err(format!("ERR BITOP {name} must be called with at least two source keys.").into());
        }
        Ok(operator)
    }

    const fn sets_first_apart(self) -> bool {
        matches!(self, Self::Diff | Self::Diff1 | Self::AndOr)
    }

    /// Each operation gets its own loop, which processes many bytes at a time. The work for a source is bounded by its own length.
    fn apply(self, sources: &[Option<&Text>], length: usize) -> Vec<u8> {
        let mut result = vec![0; length];
        let mut repeated = vec![0; if self == Self::One { length } else { 0 }];
        let turned = usize::from(self.sets_first_apart());
        // The result is zero from here on, because a shorter source has cleared the rest.
        let mut kept = length;
        for at in (turned..sources.len()).chain(0..turned) {
            let mut digits = [0; INTEGER_TEXT_BYTES_MAX];
            let bytes = sources[at].map_or(&[][..], |text| text.bytes(&mut digits));
            if matches!((self, at), (Self::And, 1..) | (Self::AndOr | Self::Diff, 0)) {
                kept = kept.min(bytes.len());
            }
            match (self, at) {
                (Self::Not, _) => fold(&mut result, bytes, |_, b| !b),
                (Self::And, 1..) | (Self::AndOr, 0) => fold(&mut result, bytes, |a, b| a & b),
                (Self::Xor, _) => fold(&mut result, bytes, |a, b| a ^ b),
                (Self::Diff, 0) => fold(&mut result, bytes, |others, first| first & !others),
                (Self::Diff1, 0) => fold(&mut result, bytes, |others, first| others & !first),
                _ => {
                    repeated.iter_mut().zip(&result).zip(bytes).for_each(|((repeated, a), b)| *repeated |= a & b);
                    fold(&mut result, bytes, |a, b| a | b);
                }
            }
        }
        result[kept..].fill(0);
        result.iter_mut().zip(repeated).for_each(|(byte, repeated)| *byte &= !repeated);
        result
    }
}

fn bitop(call: &mut WriteCall<'_>) -> CommandResult {
    let (args, operator) = (call.args, Operator::parse(call.args, call.keyspace.level())?);
    let mut sources = Vec::with_capacity(args.len() - 3);
    for key in args.from(3) {
        sources.push(call.text(key)?);
    }
    let length_max = sources.iter().flatten().map(|text| text.len()).max().unwrap_or(0);
    meter::charge((sources.len() + 2) * meter::of_bytes(length_max))?;
    let result = (length_max > 0).then(|| Value::String(Text::raw(operator.apply(&sources, length_max))));
    call.store_result(EventClass::String, "set", args.get(2), result);
    call.reply.integer(length_max as i64);
    Ok(())
}

/// Combines each byte of `result` with the corresponding one of `bytes`, as far as there is one.
#[inline]
fn fold(result: &mut [u8], bytes: &[u8], combine: impl Fn(u8, u8) -> u8) {
    result.iter_mut().zip(bytes).for_each(|(byte, other)| *byte = combine(*byte, *other));
}
