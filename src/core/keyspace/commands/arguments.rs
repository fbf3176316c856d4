//! Arguments that commands of several types have in common.

use std::ops::Range;

use crate::keyspace::call::{ErrorReply, integer};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;

/// Parses a count of at least `least`, or returns `error`.
pub fn count_from(text: &[u8], least: i64, error: &'static str) -> Result<usize, ErrorReply> {
    parse_i64(text).filter(|&count| count >= least).map(|count| count as usize).ok_or_else(|| error.into())
}

/// The inclusive range from `start` to `end`, clamped to `length`. Negative values count from the end.
pub fn index_range(start: i64, end: i64, length: usize) -> Range<usize> {
    let length = length as i64;
    let from_front = |at: i64| if at < 0 { at.saturating_add(length) } else { at };
    let (start, end) = (from_front(start).max(0), from_front(end).min(length - 1));
    if start > end { 0..0 } else { start as usize..end as usize + 1 }
}

/// Parses `count [option]` of HRANDFIELD and ZRANDMEMBER. Returns the count, and whether the option is given.
pub fn sample_count(args: Args<'_>, option: &str) -> Result<(i64, bool), ErrorReply> {
    let (count, has_option) = (integer(args, 2)?, args.len() > 3);
    if count == i64::MIN {
        return Err(errors::COUNT_OUT_OF_RANGE.into());
    }
    if args.len() > 4 || has_option && !args.is(3, option) {
        return Err(errors::SYNTAX.into());
    }
    if has_option && count.unsigned_abs() > i64::MAX as u64 / 2 {
        return Err(errors::OUT_OF_RANGE.into());
    }
    Ok((count, has_option))
}

/// Parses `numkeys key... end [COUNT count]` of LMPOP, ZMPOP and their blocking variants. `ends` has the keyword of each end.
pub fn multi_pop<'a, E: Copy>(
    args: Args<'a>,
    numkeys_at: usize,
    ends: [(&str, E); 2],
) -> Result<(impl Iterator<Item = &'a [u8]> + use<'a, E>, E, usize), ErrorReply> {
    let keys = count_from(args.get(numkeys_at), 1, "ERR numkeys should be greater than 0")?;
    let end_at = keys.saturating_add(numkeys_at + 1);
    let (_, end) = ends.into_iter().find(|(word, _)| args.is(end_at, word)).ok_or(errors::SYNTAX)?;
    let mut count = 1;
    if end_at + 1 < args.len() {
        if !args.is(end_at + 1, "count") || end_at + 2 == args.len() {
            return Err(errors::SYNTAX.into());
        }
        count = count_from(args.get(end_at + 2), 1, "ERR count should be greater than 0")?;
        if end_at + 3 < args.len() {
            return Err(errors::SYNTAX.into());
        }
    }
    Ok((args.from(numkeys_at + 1).take(keys), end, count))
}
