//! HSCAN, SSCAN and ZSCAN: iteration over the elements of one collection in hash order.
//!
//! The cursor is the position at which to resume ([`element_position`](crate::keyspace::value::element_position)), and stays valid across
//! insertions and removals. All elements with one position are returned together, so an element that exists throughout the scan is returned
//! exactly once. As in Redis, a collection with a compact encoding is returned in one reply.

use super::keys::scan_number;
use crate::keyspace::call::{ErrorReply, Word, integer, meter};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::protocol::{errors, glob};
use crate::topology::Level;
use crate::topology::history::REDIS_8_FROM;

const COUNT_DEFAULT: u64 = 10;

/// Parses the cursor. Redis validates it before it looks up the key.
pub fn scan_cursor(args: Args<'_>) -> Result<u64, ErrorReply> {
    scan_number(args.get(2)).ok_or_else(|| errors::INVALID_CURSOR.into())
}

/// Writes a reply up to its `count` elements.
pub fn begin_page(reply: &mut ReplyWriter<'_>, cursor: u64, count: usize) {
    reply.array(2);
    reply.bulk(cursor.to_string().as_bytes());
    reply.array(count);
}

/// The options after the cursor, also those of SCAN. Redis validates them only after it has found the key.
#[derive(Clone, Copy, Debug)]
pub struct ScanOptions<'a> {
    pub count: u64,
    pub pattern: Option<&'a [u8]>,
    level: Level,
    /// NOVALUES of HSCAN, or NOSCORES of ZSCAN.
    pub no_values: bool,
    /// TYPE, which only SCAN accepts.
    pub type_name: Option<&'a [u8]>,
}

impl<'a> ScanOptions<'a> {
    /// Parses the options for a shard at the given feature level.
    pub fn parse(args: Args<'a>, level: Level) -> Result<Self, ErrorReply> {
        let mut options = Self { count: COUNT_DEFAULT, pattern: None, level, no_values: false, type_name: None };
        let is_of_keys = args.is(0, "scan");
        let mut position = if is_of_keys { 2 } else { 3 };
        while position < args.len() {
            let has_value = position + 1 < args.len();
            match Word::of(args.get(position)).as_slice() {
                b"COUNT" if has_value => {
                    let count = integer(args, position + 1)?;
                    options.count = u64::try_from(count).ok().filter(|&count| count > 0).ok_or(errors::SYNTAX)?;
                }
                b"MATCH" if has_value => options.pattern = Some(args.get(position + 1)),
                b"TYPE" if has_value && is_of_keys => options.type_name = Some(args.get(position + 1)),
                word if word == b"NOVALUES" && args.is(0, "hscan")
                    || word == b"NOSCORES" && args.is(0, "zscan") && level >= REDIS_8_FROM =>
                {
                    options.no_values = true;
                    position -= 1;
                }
                _ => return Err(errors::SYNTAX.into()),
            }
            position += 2;
        }
        Ok(options)
    }

    /// Visits about COUNT of the positioned `elements`, or all of them. Returns the matches, and the next cursor (0 at the end).
    pub fn walk<T>(
        &self,
        elements: impl Iterator<Item = (u64, T)>,
        all: bool,
        name: impl Fn(&T) -> &[u8],
    ) -> Result<(Vec<T>, u64), ErrorReply> {
        let matcher = glob::Matcher::at_level(self.pattern, self.level);
        let (mut found, mut visited, mut last, mut next) = (Vec::new(), 0, None, 0);
        for (position, element) in elements {
            if !all && visited >= self.count && last != Some(position) {
                next = position;
                break;
            }
            meter::charge(meter::ITEM_STEPS)?;
            (visited, last) = (visited + 1, Some(position));
            if matcher.matches(name(&element)) {
                found.push(element);
            }
        }
        matcher.finish()?;
        Ok((found, next))
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::{parse_array, write_array};

    fn walk(words: &[&[u8]], elements: &[(u64, &'static str)]) -> (Vec<&'static str>, u64) {
        let (mut bytes, mut spans) = (Vec::new(), Vec::new());
        write_array(&mut bytes, words.iter().copied());
        parse_array(&bytes, &mut spans).unwrap();
        let options = ScanOptions::parse(Args::new(&bytes, &spans), Level::NEWEST).unwrap();
        options.walk(elements.iter().copied(), false, |name| name.as_bytes()).unwrap()
    }

    #[test]
    fn elements_of_one_position_stay_together() {
        let elements = [(1, "a"), (5, "b"), (5, "c"), (5, "d"), (9, "e")];
        assert_eq!(walk(&[b"HSCAN", b"k", b"0", b"COUNT", b"2"], &elements), (vec!["a", "b", "c", "d"], 9));
        assert_eq!(walk(&[b"SSCAN", b"k", b"9", b"count", b"2"], &elements[4..]), (vec!["e"], 0));
        assert_eq!(walk(&[b"SSCAN", b"k", b"9", b"MATCH", b"[bc]"], &elements), (vec!["b", "c"], 0));
    }
}
