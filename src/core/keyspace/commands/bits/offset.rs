//! Parses bit offsets, and extends strings for writes at those offsets.

use crate::keyspace::call::{ErrorReply, WriteCall};
use crate::keyspace::store::limits::ValueLimits;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::RangeEditor;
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

/// Zero-pads the string at `key` to cover `bit_max`, and calls `change` with it. If no padding was needed and `change` reports no
/// modification, the key keeps its version. The result indicates which case applies.
pub fn edit_up_to<R>(
    call: &mut WriteCall<'_>,
    key: &[u8],
    bit_max: u64,
    change: impl FnOnce(&mut RangeEditor<'_>) -> (Changed, R),
) -> Result<(Changed, R), ErrorReply> {
    call.text(key)?;
    Ok(call.keyspace.edit_ranges(key, |string| {
        let has_grown = string.pad_to((bit_max >> 3) as usize + 1);
        let (changed, result) = change(string);
        let changed = if has_grown { Changed::Yes } else { changed };
        (changed, (changed, result))
    }))
}
