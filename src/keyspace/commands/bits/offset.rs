//! Parses bit offsets, and extends strings for writes at those offsets.

use crate::keyspace::apply::call::{ErrorReply, WriteCall};
use crate::keyspace::store::limits::ValueLimits;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::{Text, Value};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;

/// Parses a bit offset. For commands with fields, a leading `#` multiplies it by `field_bits`.
pub fn parse(text: &[u8], field_bits: Option<u32>, limits: ValueLimits) -> Result<u64, ErrorReply> {
    let offset = match (text, field_bits) {
        ([b'#', number @ ..], Some(bits)) => parse_i64(number).map(|number| number.wrapping_mul(i64::from(bits))),
        _ => parse_i64(text),
    };
    let offset = offset.and_then(|offset| u64::try_from(offset).ok());
    offset.filter(|offset| offset >> 3 < u64::from(limits.value_bytes_max)).ok_or_else(|| errors::BIT_OFFSET.into())
}

/// Zero-pads the string at `key` to cover `bit_max`, and calls `change` with its bytes. If no padding was needed and `change` reports no
/// modification, the key keeps its version. The result indicates which case applies.
pub fn edit_up_to<R>(
    call: &mut WriteCall<'_>,
    key: &[u8],
    bit_max: u64,
    change: impl FnOnce(&mut [u8]) -> (Changed, R),
) -> Result<(Changed, R), ErrorReply> {
    let length = (bit_max >> 3) as usize + 1;
    let padded = |bytes: &mut Vec<u8>| {
        let grown = bytes.len() < length;
        bytes.resize(bytes.len().max(length), 0);
        let (changed, result) = change(bytes);
        let changed = if grown { Changed::Yes } else { changed };
        (changed, (changed, result))
    };
    if call.text(key)?.is_none() {
        let mut bytes = Vec::new();
        let (_, result) = padded(&mut bytes);
        call.keyspace.put(key, Value::String(Text::raw(bytes)), None);
        return Ok(result);
    }
    let edited = call.keyspace.edit(key, |value| {
        let Value::String(text) = value else { unreachable!("the type was checked a few lines above") };
        text.edit(padded)
    });
    Ok(edited.expect("the key was there a few lines above"))
}
