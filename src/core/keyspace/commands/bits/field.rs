//! BITFIELD and BITFIELD_RO: integers of 1 to 64 bits anywhere in a string.

use super::offset;
use crate::keyspace::call::events::EventClass;
use crate::keyspace::call::{
    CommandResult, Commands, ErrorReply, Read, ReadCall, Word, Write, WriteCall, integer, text_of,
};
use crate::keyspace::store::limits::ValueLimits;
use crate::keyspace::store::slot_data::Changed;
use crate::keyspace::value::Text;
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::history::BITFIELD_BOUNDED_FROM;

pub const COMMANDS: Commands = &[("bitfield", Write(bitfield)), ("bitfield_ro", Read(bitfield_ro))];

/// A field's offset, width and signedness.
#[derive(Clone, Copy, Debug)]
struct Field {
    signed: bool,
    bits: u32,
    offset: u64,
}

/// What happens to a number that does not fit its field.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum Overflow {
    Wrap,
    Saturate,
    Fail,
}

#[derive(Clone, Copy, Debug)]
enum Action {
    Get,
    Set(i64, Overflow),
    IncrementBy(i64, Overflow),
}

type Step = (Field, Action);

fn bitfield(call: &mut WriteCall<'_>) -> CommandResult {
    let steps = parse(call.args, call.keyspace.limits())?;
    let key = call.args.get(1);
    let Some(bit_max) = last_written_bit(&steps) else {
        let text = call.keyspace.peek(key).map(text_of).transpose()?;
        return read_steps(&mut call.reply, &steps, text);
    };
    if call.keyspace.level() >= BITFIELD_BOUNDED_FROM {
        call.check_length(bit_max / 8 + 1)?;
    }
    let (changed, results) = offset::edit_up_to(call, key, bit_max, |string| {
        let mut changed = Changed::No;
        let step = |&(field, action): &Step| {
            string.edit(field.bytes(), |bytes| {
                let before = field.read(bytes);
                let result = execute(bytes, field, action);
                if field.read(bytes) != before {
                    changed = Changed::Yes;
                }
                result
            })
        };
        let results: Vec<_> = steps.iter().map(step).collect();
        (changed, results)
    })?;
    // Redis raises no event if the string grew but all writes failed.
    let wrote = |((_, action), result): (&Step, &Option<i64>)| !matches!(action, Action::Get) && result.is_some();
    if changed == Changed::Yes && steps.iter().zip(&results).any(wrote) {
        call.notify(EventClass::String, "setbit", key);
    }
    call.reply.array(results.len());
    for result in results {
        match result {
            Some(number) => call.reply.integer(number),
            None => call.reply.null(),
        }
    }
    Ok(())
}

/// The length to which BITFIELD extends a shorter string, or `None` if the command is invalid or only reads.
pub fn reach_of_bitfield(args: Args<'_>, limits: ValueLimits) -> Option<u64> {
    last_written_bit(&parse(args, limits).ok()?).map(|bit| (bit >> 3) + 1)
}

/// The bytes that BITFIELD may change.
pub fn bytes_of_bitfield(args: Args<'_>, limits: ValueLimits) -> Vec<std::ops::Range<u64>> {
    let fields = parse(args, limits).unwrap_or_default().into_iter().map(|(field, _)| field);
    fields.map(Field::bytes).map(|bytes| bytes.start as u64..bytes.end as u64).collect()
}

fn last_written_bit(steps: &[Step]) -> Option<u64> {
    let written = steps.iter().filter(|(_, action)| !matches!(action, Action::Get));
    written.map(|(field, _)| field.offset + u64::from(field.bits) - 1).max()
}

fn bitfield_ro(call: &mut ReadCall<'_>) -> CommandResult {
    let steps = parse(call.args, call.keyspace.limits())?;
    if steps.iter().any(|(_, action)| !matches!(action, Action::Get)) {
        return Err(errors::BITFIELD_READ_ONLY.into());
    }
    let text = call.text(call.args.get(1))?;
    read_steps(&mut call.reply, &steps, text)
}

fn read_steps(reply: &mut ReplyWriter<'_>, steps: &[Step], text: Option<&Text>) -> CommandResult {
    reply.array(steps.len());
    for (field, _) in steps {
        let number = text.map_or(0, |text| text.with_range(field.bytes(), |bytes| field.read(bytes)));
        reply.integer(number as i64);
    }
    Ok(())
}

fn parse(args: Args<'_>, limits: ValueLimits) -> Result<Vec<Step>, ErrorReply> {
    let (mut steps, mut overflow, mut position) = (Vec::new(), Overflow::Wrap, 2);
    while position < args.len() {
        let rest = args.len() - position - 1;
        let word = Word::of(args.get(position));
        match word.as_slice() {
            b"GET" if rest >= 2 => {
                steps.push((Field::parse(args, position + 1, limits)?, Action::Get));
                position += 3;
            }
            word @ (b"SET" | b"INCRBY") if rest >= 3 => {
                let field = Field::parse(args, position + 1, limits)?;
                let number = integer(args, position + 3)?;
                let action = if word == b"SET" { Action::Set } else { Action::IncrementBy };
                steps.push((field, action(number, overflow)));
                position += 4;
            }
            b"OVERFLOW" if rest >= 1 => {
                overflow = match Word::of(args.get(position + 1)).as_slice() {
                    b"WRAP" => Overflow::Wrap,
                    b"SAT" => Overflow::Saturate,
                    b"FAIL" => Overflow::Fail,
                    _ => return Err(errors::BITFIELD_OVERFLOW.into()),
                };
                position += 2;
            }
            _ => return Err(errors::SYNTAX.into()),
        }
    }
    Ok(steps)
}

/// Executes one operation. `bytes` are those of the field. Returns `None`, and writes nothing, if the result does not fit.
fn execute(bytes: &mut [u8], field: Field, action: Action) -> Option<i64> {
    let old = field.read(bytes);
    let (wanted, overflow) = match action {
        Action::Get => return Some(old as i64),
        Action::Set(number, Overflow::Saturate) if field.counts_as_above(number) => {
            (field.range().1, Overflow::Saturate)
        }
        // An unsigned field reinterprets a negative number as unsigned.
        Action::Set(number, overflow) if field.signed => (i128::from(number), overflow),
        Action::Set(number, overflow) => (i128::from(number as u64), overflow),
        Action::IncrementBy(number, overflow) => (old + i128::from(number), overflow),
    };
    let new = field.fit(wanted, overflow)?;
    field.write(bytes, new as u64);
    Some(if matches!(action, Action::Set(..)) { old as i64 } else { new as i64 })
}

impl Field {
    fn parse(args: Args<'_>, position: usize, limits: ValueLimits) -> Result<Self, ErrorReply> {
        let (signed, bits_max, digits) = match args.get(position) {
            [b'i', digits @ ..] => (true, 64, digits),
            [b'u', digits @ ..] => (false, 63, digits),
            _ => return Err(errors::BITFIELD_TYPE.into()),
        };
        let bits = parse_i64(digits).filter(|bits| (1..=bits_max).contains(bits)).ok_or(errors::BITFIELD_TYPE)? as u32;
        let offset = offset::parse(args.get(position + 1), Some(bits), limits)?;
        Ok(Self { signed, bits, offset })
    }

    /// The least and the greatest number that fits.
    fn range(self) -> (i128, i128) {
        if self.signed { (-(1 << (self.bits - 1)), (1 << (self.bits - 1)) - 1) } else { (0, (1 << self.bits) - 1) }
    }

    /// Whether Redis treats a SET value as too large. It computes the distance to the maximum in 64 bits, so very negative values overflow
    /// and count as too large as well.
    fn counts_as_above(self, number: i64) -> bool {
        self.signed && self.bits < 64 && (self.range().1 as i64).wrapping_sub(number) < 0
    }

    fn fit(self, wanted: i128, overflow: Overflow) -> Option<i128> {
        let (least, greatest) = self.range();
        if (least..=greatest).contains(&wanted) {
            return Some(wanted);
        }
        match overflow {
            Overflow::Fail => None,
            Overflow::Saturate => Some(wanted.clamp(least, greatest)),
            Overflow::Wrap => Some(self.number_of(wanted as u64)),
        }
    }

    /// Interprets the low bits of `word` as the field's value.
    fn number_of(self, word: u64) -> i128 {
        let unused = 64 - self.bits;
        if self.signed { i128::from((word << unused) as i64 >> unused) } else { i128::from(word << unused >> unused) }
    }

    /// The bytes of the string that hold the field.
    fn bytes(self) -> std::ops::Range<usize> {
        (self.offset >> 3) as usize..(self.offset + u64::from(self.bits)).div_ceil(8) as usize
    }

    /// The field's bits within [its bytes](Self::bytes).
    fn places(self) -> std::ops::Range<u64> {
        self.offset & 7..(self.offset & 7) + u64::from(self.bits)
    }

    /// Reads the field from its bytes. Missing ones are zero.
    fn read(self, bytes: &[u8]) -> i128 {
        let mut word = 0;
        for at in self.places() {
            let byte = bytes.get((at >> 3) as usize).copied().unwrap_or(0);
            word = word << 1 | u64::from(byte >> (7 - (at & 7)) & 1);
        }
        self.number_of(word)
    }

    fn write(self, bytes: &mut [u8], word: u64) {
        for (place, at) in self.places().enumerate() {
            let bit = (word >> (self.bits as usize - 1 - place) & 1) as u8;
            let shift = 7 - (at & 7);
            let byte = &mut bytes[(at >> 3) as usize];
            *byte = *byte & !(1 << shift) | bit << shift;
        }
    }
}
