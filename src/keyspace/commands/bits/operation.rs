//! BITOP.

use crate::keyspace::apply::call::{CommandResult, Commands, Word, Write, WriteCall};
use crate::keyspace::apply::events::EventClass;
use crate::keyspace::commands::meter;
use crate::keyspace::value::{INTEGER_TEXT_BYTES_MAX, Text, Value};
use crate::protocol::errors;

pub const COMMANDS: Commands = &[("bitop", Write(bitop))];

fn bitop(call: &mut WriteCall<'_>) -> CommandResult {
    let args = call.args;
    // Each operation gets its own loop, which processes many bytes at a time.
    let combine: fn(&mut [u8], &[u8]) = match Word::of(args.get(1)).as_slice() {
        b"AND" => |result, bytes| fold(result, bytes, |a, b| a & b),
        b"OR" => |result, bytes| fold(result, bytes, |a, b| a | b),
        b"XOR" => |result, bytes| fold(result, bytes, |a, b| a ^ b),
        b"NOT" if args.len() == 4 => |_, _| {},
        b"NOT" => return Err(errors::BITOP_NOT.into()),
        _ => return Err(errors::SYNTAX.into()),
    };
    let negate = args.get(1).eq_ignore_ascii_case(b"not");
    let mut sources = Vec::with_capacity(args.len() - 3);
    for key in args.from(3) {
        sources.push(call.text(key)?);
    }
    let length_max = sources.iter().flatten().map(|text| text.len()).max().unwrap_or(0);
    meter::charge((sources.len() + 2) * meter::of_bytes(length_max))?;
    let mut result = vec![0; length_max];
    for (at, source) in sources.into_iter().enumerate() {
        let mut digits = [0; INTEGER_TEXT_BYTES_MAX];
        let bytes = source.map_or(&[][..], |text| text.bytes(&mut digits));
        if at == 0 {
            result[..bytes.len()].copy_from_slice(bytes);
        } else {
            combine(&mut result, bytes);
        }
    }
    if negate {
        result.iter_mut().for_each(|byte| *byte = !*byte);
    }
    let result = (length_max > 0).then(|| Value::String(Text::raw(result)));
    call.store_result(EventClass::String, "set", args.get(2), result);
    call.reply.integer(length_max as i64);
    Ok(())
}

/// Combines each byte of `result` with the corresponding one of `bytes`, or with zero past its end.
#[inline]
fn fold(result: &mut [u8], bytes: &[u8], combine: impl Fn(u8, u8) -> u8) {
    let (inside, beyond) = result.split_at_mut(bytes.len());
    inside.iter_mut().zip(bytes).for_each(|(byte, other)| *byte = combine(*byte, *other));
    beyond.iter_mut().for_each(|byte| *byte = combine(*byte, 0));
}
