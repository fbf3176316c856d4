//! The options of SORT.
//!
//! Invariant: a shard accepts only patterns for which it owns every key: they share the sorted key's slot, or the shard has all slots.

use crate::keyspace::call::{ErrorReply, Word, integer};
use crate::protocol::command::SortPattern;
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, Level, Slot};

#[derive(Debug, Default)]
pub struct SortOptions<'a> {
    /// The database of all keys.
    pub database: Database,
    pub descending: bool,
    /// By bytes, not by number.
    pub alpha: bool,
    /// Do not sort, and keep the key's own order.
    pub unsorted: bool,
    /// By other keys.
    pub by: Option<SortPattern<'a>>,
    /// What to return for each element. If empty, the element itself.
    pub get: Vec<Get<'a>>,
    /// The argument position of the destination key.
    pub store: Option<usize>,
    /// The offset and the count.
    pub limit: Option<(i64, i64)>,
}

impl<'a> SortOptions<'a> {
    /// Parses the arguments. Only SORT may store, not SORT_RO. `has_all_slots` tells whether keys of every slot can be read.
    pub fn parse(
        args: Args<'a>,
        level: Level,
        has_all_slots: bool,
        database: Database,
        may_store: bool,
    ) -> Result<Self, ErrorReply> {
        let slot = Slot::of_key(args.get(1));
        let has_all_keys = database.is_whole() || !level.is_first() && has_all_slots;
        let may_leave = |pattern: &SortPattern<'_>| !has_all_keys && pattern.slot() != Some(slot);
        let (mut options, mut at) = (Self { database, ..Self::default() }, 2);
        while at < args.len() {
            let left = args.len() - at - 1;
            match Word::of(args.get(at)).as_slice() {
                b"ASC" => options.descending = false,
                b"DESC" => options.descending = true,
                b"ALPHA" => options.alpha = true,
                b"LIMIT" if left >= 2 => {
                    options.limit = Some((integer(args, at + 1)?, integer(args, at + 2)?));
                    at += 2;
                }
                b"STORE" if left >= 1 && may_store => {
                    options.store = Some(at + 1);
                    at += 1;
                }
                b"BY" if left >= 1 => {
                    at += 1;
                    match SortPattern::parse(args.get(at)) {
                        Some(pattern) if may_leave(&pattern) => return Err(errors::SORT_BY_SLOTS.into()),
                        Some(pattern) => options.by = Some(pattern),
                        // As in Redis, one constant pattern disables sorting, regardless of other options.
                        None => options.unsorted = true,
                    }
                }
                b"GET" if left >= 1 => {
                    at += 1;
                    let get = Get::parse(args.get(at));
                    if let Get::Of(pattern) = &get
                        && may_leave(pattern)
                    {
                        return Err(errors::SORT_GET_SLOTS.into());
                    }
                    options.get.push(get);
                }
                _ => return Err(errors::SYNTAX.into()),
            }
            at += 1;
        }
        Ok(options)
    }

    pub fn get_patterns(&self) -> impl Iterator<Item = &SortPattern<'a>> {
        self.get.iter().filter_map(|get| if let Get::Of(pattern) = get { Some(pattern) } else { None })
    }

    /// The range that LIMIT selects from `count` elements.
    pub fn range(&self, count: usize) -> std::ops::Range<usize> {
        let Some((start, wanted)) = self.limit else { return 0..count };
        let start = usize::try_from(start).unwrap_or(0).min(count);
        let wanted = usize::try_from(wanted).unwrap_or(count);
        start..start.saturating_add(wanted).min(count)
    }
}

/// What to return for an element.
#[derive(Debug)]
pub enum Get<'a> {
    Element,
    /// The value of another key.
    Of(SortPattern<'a>),
    /// A constant pattern, for which Redis returns nothing.
    Nothing,
}

impl<'a> Get<'a> {
    fn parse(text: &'a [u8]) -> Self {
        // Redis compares it as a C string.
        match text {
            [b'#'] | [b'#', 0, ..] => Self::Element,
            _ => SortPattern::parse(text).map_or(Self::Nothing, Self::Of),
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_limit_is_clamped_to_the_length() {
        let range = |start, count| SortOptions { limit: Some((start, count)), ..SortOptions::default() }.range(5);
        assert_eq!(SortOptions::default().range(5), 0..5);
        assert_eq!((range(1, 2), range(-3, 2), range(3, 100)), (1..3, 0..2, 3..5));
        assert_eq!((range(2, -1), range(5, 1), range(9, -1), range(2, 0)), (2..5, 5..5, 5..5, 2..2));
        assert_eq!(range(i64::MAX, i64::MAX), 5..5);
    }
}
