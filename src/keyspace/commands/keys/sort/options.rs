//! The options of SORT, and the patterns that name other keys.
//!
//! Invariant: the shard that owns the sorted key owns every key that a pattern can form: they share a slot, or the shard has all slots.

use crate::keyspace::apply::call::{ErrorReply, Word, integer};
use crate::protocol::errors;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, Level, Slot, hash_tag};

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
    pub by: Option<Pattern<'a>>,
    /// What to return for each element. If empty, the element itself.
    pub get: Vec<Get<'a>>,
    /// The argument position of the destination key.
    pub store: Option<usize>,
    limit: Option<(i64, i64)>,
}

impl<'a> SortOptions<'a> {
    /// Parses the arguments. Only SORT may store, not SORT_RO. `has_all_slots` tells whether this shard serves every slot.
    pub fn parse(
        args: Args<'a>,
        level: Level,
        has_all_slots: bool,
        database: Database,
        may_store: bool,
    ) -> Result<Self, ErrorReply> {
        let slot = Slot::of_key(args.get(1));
        let has_all_keys = database.is_whole() || !level.is_first() && has_all_slots;
        let may_leave = |pattern: &Pattern<'_>| !has_all_keys && pattern.slot() != Some(slot);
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
                    match Pattern::parse(args.get(at)) {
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
    Of(Pattern<'a>),
    /// A constant pattern, for which Redis returns nothing.
    Nothing,
}

impl<'a> Get<'a> {
    fn parse(text: &'a [u8]) -> Self {
        match until_zero(text) {
            b"#" => Self::Element,
            _ => Pattern::parse(text).map_or(Self::Nothing, Self::Of),
        }
    }
}

/// A key name with a placeholder for the element, and optionally a hash field.
#[derive(Debug)]
pub struct Pattern<'a> {
    before: &'a [u8],
    after: &'a [u8],
    /// The field to read from the hash at that key.
    pub field: Option<&'a [u8]>,
}

impl<'a> Pattern<'a> {
    /// Returns `None` if there is no `*` placeholder.
    fn parse(text: &'a [u8]) -> Option<Self> {
        let visible = until_zero(text);
        let star = memchr::memchr(b'*', visible)?;
        let (before, rest) = (&text[..star], &text[star + 1..]);
        let arrow = visible[star + 1..].windows(2).position(|pair| pair == b"->");
        // A trailing `->` is part of the key name.
        match arrow.filter(|arrow| star + 1 + arrow + 2 < visible.len()) {
            Some(arrow) => Some(Self { before, after: &rest[..arrow], field: Some(&rest[arrow + 2..]) }),
            None => Some(Self { before, after: rest, field: None }),
        }
    }

    /// The slot of all keys that the pattern can form, if its hash tag does not depend on the element.
    fn slot(&self) -> Option<Slot> {
        (hash_tag(self.before).len() < self.before.len()).then(|| Slot::of_key(self.before))
    }

    /// Builds the key for `element` in the buffer `room`.
    pub fn key<'k>(&self, element: &[u8], room: &'k mut Vec<u8>) -> &'k [u8] {
        room.clear();
        [self.before, element, self.after].into_iter().for_each(|part| room.extend_from_slice(part));
        room
    }
}

/// Truncates at the first zero byte, like a C string.
fn until_zero(text: &[u8]) -> &[u8] {
    &text[..memchr::memchr(0, text).unwrap_or(text.len())]
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn patterns_name_a_key_and_maybe_a_field() {
        let parts = |text: &'static str| {
            let pattern = Pattern::parse(text.as_bytes())?;
            let key = String::from_utf8(pattern.key(b"E", &mut Vec::new()).to_vec()).unwrap();
            Some((key, pattern.field.map(|field| String::from_utf8(field.to_vec()).unwrap())))
        };
        let of = |key: &str, field: Option<&str>| Some((key.to_owned(), field.map(str::to_owned)));
        assert_eq!(parts("w_*"), of("w_E", None));
        assert_eq!(parts("*"), of("E", None));
        assert_eq!(parts("a*b*c"), of("aEb*c", None));
        assert_eq!(parts("h_*->f"), of("h_E", Some("f")));
        assert_eq!(parts("h_*x->f->g"), of("h_Ex", Some("f->g")));
        assert_eq!(parts("h_*->"), of("h_E->", None));
        assert_eq!(parts("h->*"), of("h->E", None));
        assert_eq!(parts("constant"), None);
        assert_eq!(parts("zero\0*"), None);
    }

    #[test]
    fn a_pattern_has_a_slot_if_a_tag_is_closed_before_the_element() {
        let slot = |text: &str| Pattern::parse(text.as_bytes()).unwrap().slot();
        let tagged = Some(Slot::of_key(b"t"));
        for (text, expected) in [
            ("{t}w_*", tagged),
            ("a{t}*->f", tagged),
            ("{t}{*}", tagged),
            ("w_*", None),
            ("*{t}", None),
            ("{*}", None),
            ("{t*}", None),
            ("{}{t}*", None),
            ("t*", None),
        ] {
            assert_eq!(slot(text), expected, "{text}");
        }
    }

    #[test]
    fn a_limit_is_clamped_to_the_length() {
        let range = |start, count| SortOptions { limit: Some((start, count)), ..SortOptions::default() }.range(5);
        assert_eq!(SortOptions::default().range(5), 0..5);
        assert_eq!((range(1, 2), range(-3, 2), range(3, 100)), (1..3, 0..2, 3..5));
        assert_eq!((range(2, -1), range(5, 1), range(9, -1), range(2, 0)), (2..5, 5..5, 5..5, 2..2));
        assert_eq!(range(i64::MAX, i64::MAX), 5..5);
    }
}
