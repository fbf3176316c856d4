//! The `BY` and `GET` patterns of `SORT`, which name keys that are not among its arguments.

use super::{CommandId, CommandSpec};
use crate::protocol::resp::request::Args;
use crate::topology::{Database, Slot, hash_tag};

/// A key name with a placeholder for the element, and optionally a hash field.
#[derive(Debug)]
pub struct SortPattern<'a> {
    before: &'a [u8],
    after: &'a [u8],
    /// The field to read from the hash at that key.
    pub field: Option<&'a [u8]>,
}

impl<'a> SortPattern<'a> {
    /// Returns `None` if there is no `*` placeholder.
    pub fn parse(text: &'a [u8]) -> Option<Self> {
        // Redis searches the pattern as a C string.
        let visible = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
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
    pub fn slot(&self) -> Option<Slot> {
        (hash_tag(self.before).len() < self.before.len()).then(|| Slot::of_key(self.before))
    }

    /// Builds the key for `element` in the buffer `room`.
    pub fn key<'k>(&self, element: &[u8], room: &'k mut Vec<u8>) -> &'k [u8] {
        room.clear();
        [self.before, element, self.after].into_iter().for_each(|part| room.extend_from_slice(part));
        room
    }
}

impl CommandSpec {
    #[inline]
    pub const fn is_sort(&self) -> bool {
        matches!(self.id, CommandId::Sort | CommandId::Sort_Ro)
    }

    /// Whether a request is a `SORT` with a pattern that may name keys outside the slot of the sorted key.
    pub fn reads_other_slots(&self, args: Args<'_>, database: Database) -> bool {
        if !self.is_sort() || database.is_whole() {
            return false;
        }
        let (slot, mut at) = (Slot::of_key(args.get(1)), 2);
        while at + 1 < args.len() {
            let has_pattern = args.is(at, "by") || args.is(at, "get");
            if has_pattern && SortPattern::parse(args.get(at + 1)).is_some_and(|it| it.slot() != Some(slot)) {
                return true;
            }
            at += if has_pattern || args.is(at, "store") { 2 } else { 1 };
        }
        false
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::command::resolve;
    use crate::protocol::resp::request::{parse_array, request_of};

    #[test]
    fn patterns_name_a_key_and_maybe_a_field() {
        let parts = |text: &'static str| {
            let pattern = SortPattern::parse(text.as_bytes())?;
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
        let slot = |text: &str| SortPattern::parse(text.as_bytes()).unwrap().slot();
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
    fn only_patterns_count_as_other_slots() {
        for (line, expected) in [
            ("SORT l BY w_*", true),
            ("SORT_RO {t}l BY {t}* LIMIT 0 1 GET # get {u}*", true),
            ("SORT {t}l BY {t}* GET {t}*->f", false),
            ("SORT l BY nosort GET # STORE *", false),
            ("SORT l STORE by *", false),
            ("SORT l BY", false),
            ("MSET l by by *", false),
        ] {
            let (request, mut spans) = (request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes))), Vec::new());
            parse_array(&request, &mut spans).unwrap();
            let args = Args::new(&request, &spans);
            assert_eq!(resolve(args).unwrap().reads_other_slots(args, Database::FIRST), expected, "{line}");
        }
    }
}
