//! BITCOUNT and BITPOS.

use std::ops::Range;

use crate::keyspace::call::{CommandResult, Commands, ErrorReply, Read, ReadCall, Word, integer, meter};
use crate::keyspace::collections::vectors::with_wide_vectors;
use crate::keyspace::value::Text;
use crate::protocol::errors;
use crate::protocol::resp::request::Args;

pub const COMMANDS: Commands = &[("bitcount", Read(bitcount)), ("bitpos", Read(bitpos))];

/// Whether the argument at `position` is BIT. The default is BYTE.
fn counts_bits(args: Args<'_>, position: usize) -> Result<bool, ErrorReply> {
    if position >= args.len() {
        return Ok(false);
    }
    match Word::of(args.get(position)).as_slice() {
        b"BIT" => Ok(true),
        b"BYTE" => Ok(false),
        _ => Err(errors::SYNTAX.into()),
    }
}

/// The bit range from `start` to `end` inclusive, where negative values count from the end. The unit is 8 bits or 1.
fn bit_range(start: i64, end: i64, unit_bits: i64, length_bits: i64) -> Range<u64> {
    let total = length_bits / unit_bits;
    let from_front = |at: i64| if at < 0 { total.saturating_add(at).max(0) } else { at };
    let (start, end) = (from_front(start), from_front(end).min(total - 1));
    if start > end { 0..0 } else { (start * unit_bits) as u64..((end + 1) * unit_bits) as u64 }
}

fn count_ones(bytes: &[u8], range: &Range<u64>) -> u64 {
    let whole = range.start.div_ceil(8)..range.end / 8;
    if whole.start > whole.end {
        return range.clone().filter(|&at| bit(bytes, at)).count() as u64;
    }
    let edges = (range.start..whole.start * 8).chain(whole.end * 8..range.end);
    let ones = edges.filter(|&at| bit(bytes, at)).count() as u64;
    let (words, rest) = bytes[whole.start as usize..whole.end as usize].as_chunks::<8>();
    let in_words: u64 = with_wide_vectors(
        #[inline(always)]
        || words.iter().map(|word| u64::from(u64::from_ne_bytes(*word).count_ones())).sum(),
    );
    ones + in_words + rest.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>()
}

/// The first bit in a range that has the value `wanted`.
fn find_bit(bytes: &[u8], range: &Range<u64>, wanted: bool) -> Option<u64> {
    let skipped = if wanted { 0 } else { 0xff };
    let mut at = range.start;
    while at < range.end {
        if at.is_multiple_of(8) {
            let rest = &bytes[(at / 8) as usize..range.end.div_ceil(8) as usize];
            let in_words = 8 * rest.as_chunks::<8>().0.iter().take_while(|&&word| word == [skipped; 8]).count();
            meter::spend(meter::of_bytes(in_words));
            at += (in_words + rest[in_words..].iter().take_while(|&&byte| byte == skipped).count()) as u64 * 8;
            if at >= range.end {
                return None;
            }
        }
        if bit(bytes, at) == wanted {
            return Some(at);
        }
        at += 1;
    }
    None
}

/// Like [`Text::find_in_range`], for a range of bits. `read` gets the bit offset of each piece, and the part of the range within it.
fn find_in_bits<R>(
    text: &Text,
    range: &Range<u64>,
    mut read: impl FnMut(u64, &[u8], Range<u64>) -> Option<R>,
) -> Option<R> {
    text.find_in_range((range.start / 8) as usize..range.end.div_ceil(8) as usize, |start, bytes| {
        let offset = start as u64 * 8;
        read(offset, bytes, range.start.saturating_sub(offset)..(range.end - offset).min(bytes.len() as u64 * 8))
    })
}

fn bit(bytes: &[u8], at: u64) -> bool {
    bytes[(at >> 3) as usize] >> (7 - (at & 7)) & 1 == 1
}

fn bitcount(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let Some(text) = call.text(args.get(1))? else {
        call.reply.integer(0);
        return Ok(());
    };
    let length_bits = text.len() as i64 * 8;
    let range = match args.len() {
        2 => 0..length_bits as u64,
        4 | 5 => {
            let (start, end) = (integer(args, 2)?, integer(args, 3)?);
            if start < 0 && end < 0 && start > end {
                call.reply.integer(0);
                return Ok(());
            }
            let unit_bits = if counts_bits(args, 4)? { 1 } else { 8 };
            bit_range(start, end, unit_bits, length_bits)
        }
        _ => return Err(errors::SYNTAX.into()),
    };
    meter::charge(meter::of_bytes(((range.end - range.start) / 8) as usize))?;
    let mut ones = 0;
    find_in_bits(text, &range, |_, bytes, bits| {
        ones += count_ones(bytes, &bits);
        None::<()>
    });
    call.reply.integer(ones as i64);
    Ok(())
}

fn bitpos(call: &mut ReadCall<'_>) -> CommandResult {
    let args = call.args;
    let wanted = match integer(args, 2)? {
        0 => false,
        1 => true,
        _ => return Err(errors::BIT_ARGUMENT.into()),
    };
    let Some(text) = call.text(args.get(1))? else {
        call.reply.integer(if wanted { -1 } else { 0 });
        return Ok(());
    };
    let length_bits = text.len() as i64 * 8;
    let range = match args.len() {
        3 => 0..length_bits as u64,
        4..=6 => {
            let start = integer(args, 3)?;
            let unit_bits = if counts_bits(args, 5)? { 1 } else { 8 };
            let end = if args.len() > 4 { integer(args, 4)? } else { i64::MAX };
            bit_range(start, end, unit_bits, length_bits)
        }
        _ => return Err(errors::SYNTAX.into()),
    };
    let found = find_in_bits(text, &range, |offset, bytes, bits| Some(offset + find_bit(bytes, &bits, wanted)?));
    // A string counts as padded with zeros, unless the client specified an end.
    let beyond = !wanted && args.len() <= 4 && !range.is_empty();
    let position = found.map_or(if beyond { range.end as i64 } else { -1 }, |at| at as i64);
    call.reply.integer(position);
    Ok(())
}
