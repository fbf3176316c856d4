//! Glob patterns as Redis matches them (`stringmatchlen`), oddities included.
//!
//! `*`, `?`, `[abc]`, `[^a-c]`, `\` before any byte. An unclosed class ends with the pattern, a reversed range is turned
//! around, and only `*` and the empty pattern match the empty text. The cost is bounded by pattern length times text length, because only
//! the most recent star is backtracked, which is sufficient for globs.
//!
//! That can still take minutes, so client patterns are limited: a command that can fail uses a [`Matcher`], and a pattern that is stored
//! for later is checked with [`longest_retried_bytes`].

use std::cell::Cell;

use crate::topology::Level;
use crate::topology::history::GLOB_BOUNDED_FROM;

/// The steps that a [`Matcher`] starts with. One step compares one byte of the pattern.
const STEPS_AT_START: u64 = 1_000_000;
/// The steps that it gains for each byte of text, so that ordinary patterns pass however much text there is.
const STEPS_PER_BYTE: u64 = 256;
const TOO_COSTLY: &str = "ERR the pattern takes too long to match: shorten the parts that follow a '*'";

/// Redis matches stars recursively, and a pattern with more than this many matches nothing.
const STARS_MAX: usize = 1000;

thread_local! {
    /// The remaining budget of pattern bytes to compare, inside [`metered`].
    static ALLOWANCE: Cell<Option<u64>> = const { Cell::new(None) };
}

/// Runs `work` with a budget of pattern bytes to compare, and returns the amount used. Nothing matches once the budget is spent. This is
/// for commands in scripts, whose patterns could otherwise keep all replicas busy for minutes.
pub fn metered<R>(allowance: u64, work: impl FnOnce() -> R) -> (R, u64) {
    ALLOWANCE.set(Some(allowance));
    let result = work();
    (result, allowance - ALLOWANCE.take().unwrap_or(0))
}

/// Ends a [`metered`] section that has panicked.
pub fn stop_metering() {
    ALLOWANCE.set(None);
}

pub fn matches(pattern: &[u8], text: &[u8]) -> bool {
    let Some(mut left) = ALLOWANCE.get() else { return matches_with::<false>(pattern, text, |_, _| true) };
    let found = matches_with::<false>(pattern, text, |rest, is_at_end| {
        let bytes = if is_at_end || rest.starts_with(b"[") { rest.len() } else { 1 };
        left = left.saturating_sub(bytes as u64);
        left > 0
    });
    ALLOWANCE.set(Some(left));
    found
}

/// As [`matches()`], where ASCII letters match in either case.
pub fn matches_nocase(pattern: &[u8], text: &[u8]) -> bool {
    matches_with::<true>(pattern, text, |_, _| true)
}

/// Matches one pattern against the texts of one command, within a limit on the work.
#[derive(Debug)]
pub struct Matcher<'a> {
    /// None matches everything.
    pattern: Option<&'a [u8]>,
    ignores_case: bool,
    /// Zero once the limit is reached.
    steps_left: Cell<u64>,
}

impl<'a> Matcher<'a> {
    /// For matching outside of apply.
    pub const fn new(pattern: &'a [u8]) -> Self {
        Self { pattern: Some(pattern), ignores_case: false, steps_left: Cell::new(STEPS_AT_START) }
    }

    /// For a shard at this feature level.
    pub fn at_level(pattern: Option<&'a [u8]>, level: Level) -> Self {
        let steps = if level >= GLOB_BOUNDED_FROM { STEPS_AT_START } else { u64::MAX };
        Self { pattern, ignores_case: false, steps_left: Cell::new(steps) }
    }

    #[must_use]
    pub const fn ignoring_case(mut self) -> Self {
        self.ignores_case = true;
        self
    }

    /// Whether the pattern matches all of `text`. Past the limit nothing matches, and [`Self::finish`] fails.
    pub fn matches(&self, text: &[u8]) -> bool {
        let Some(pattern) = self.pattern else { return true };
        if !self.ignores_case && ALLOWANCE.get().is_some() {
            // A script's own budget is charged instead.
            return matches(pattern, text);
        }
        if self.steps_left.get() == 0 {
            return false;
        }
        let mut left = self.steps_left.get().saturating_add(STEPS_PER_BYTE * (text.len() as u64 + 1));
        let pay = |rest: &[u8], is_at_end: bool| {
            let bytes = match rest {
                _ if is_at_end => rest.iter().take_while(|byte| **byte == b'*').count(),
                [b'[', ..] => element_bytes(rest),
                _ => 1,
            };
            left = left.saturating_sub(bytes as u64);
            left > 0
        };
        let found = match self.ignores_case {
            true => matches_with::<true>(pattern, text, pay),
            false => matches_with::<false>(pattern, text, pay),
        };
        self.steps_left.set(left);
        found
    }

    /// Fails with the error for the client if the limit was reached, since results may then be wrong.
    pub const fn finish(&self) -> Result<(), &'static str> {
        if self.steps_left.get() == 0 { Err(TOO_COSTLY) } else { Ok(()) }
    }
}

/// The length of the longest part between a star and the next star or the end. Matching takes at most that many steps for each byte of
/// text, in addition to one pass over the pattern.
pub fn longest_retried_bytes(mut pattern: &[u8]) -> usize {
    let (mut longest, mut part) = (0, None);
    while let [first, ..] = pattern {
        let bytes = element_bytes(pattern);
        part = if *first == b'*' { Some(0) } else { part.map(|part| part + bytes) };
        longest = longest.max(part.unwrap_or(0));
        pattern = &pattern[bytes..];
    }
    longest
}

/// The length of the first element of a pattern.
fn element_bytes(pattern: &[u8]) -> usize {
    match pattern {
        [b'[', class @ ..] => pattern.len() - match_class::<false>(class, 0).1.len(),
        [b'\\', _, ..] => 2,
        _ => 1,
    }
}

/// Whether `wide` matches every text that `narrow` matches. It compares them element by element, so it may miss an inclusion, but never
/// invents one.
pub fn includes(wide: &[u8], narrow: &[u8]) -> bool {
    let (mut rest, mut unread) = (wide, narrow);
    // What follows the last star, and the elements that it was last tried on.
    let mut retry: Option<(&[u8], &[u8])> = None;
    while !unread.is_empty() {
        if let [b'*', after @ ..] = rest {
            rest = after;
            retry = Some((after, unread));
        } else if let Some(after) = includes_first(rest, unread) {
            rest = after;
            unread = &unread[element_bytes(unread)..];
        } else {
            let Some((after, tried)) = retry else { return false };
            rest = after;
            unread = &tried[element_bytes(tried)..];
            retry = Some((after, unread));
        }
    }
    // Of the patterns of stars, only a single one matches the empty text.
    rest.iter().all(|byte| *byte == b'*') && (matches(wide, b"") || !matches(narrow, b""))
}

/// Returns the rest of `wide` if its first element, which is not a star, matches whatever the first of `narrow` does.
fn includes_first<'a>(wide: &'a [u8], narrow: &[u8]) -> Option<&'a [u8]> {
    if wide.is_empty() {
        return None;
    }
    let (own, after) = wide.split_at(element_bytes(wide));
    match &narrow[..element_bytes(narrow)] {
        [b'*'] => None,
        element @ [b'?' | b'[', ..] => (own == b"?" || own == element).then_some(after),
        [.., literal] => match_one::<false>(wide, *literal),
        [] => None,
    }
}

/// Calls `pay` before each step with the rest of the pattern and whether the text is exhausted. `pay` can abort the match.
fn matches_with<const NOCASE: bool>(pattern: &[u8], text: &[u8], mut pay: impl FnMut(&[u8], bool) -> bool) -> bool {
    if text.is_empty() {
        return pattern.is_empty() || pattern == b"*";
    }
    let (mut rest, mut unread) = (pattern, text);
    let mut stars = 0;
    // What follows the last star, and the text that it was last tried on.
    let mut retry: Option<(&[u8], &[u8])> = None;
    loop {
        if !pay(rest, unread.is_empty()) {
            return false;
        }
        if unread.is_empty() {
            return rest.iter().all(|byte| *byte == b'*');
        }
        if let [b'*', after @ ..] = rest {
            if after.is_empty() {
                return true;
            }
            // Consecutive stars count as one.
            stars += usize::from(after[0] != b'*');
            if stars > STARS_MAX {
                return false;
            }
            retry = Some((after, unread));
            rest = after;
            continue;
        }
        if let Some(after) = match_one::<NOCASE>(rest, unread[0]) {
            (rest, unread) = (after, &unread[1..]);
            continue;
        }
        let Some((after, tried)) = retry else { return false };
        (rest, unread) = (after, &tried[1..]);
        retry = Some((after, unread));
    }
}

/// Returns the rest of the pattern if its first element matches the byte.
fn match_one<const NOCASE: bool>(pattern: &[u8], byte: u8) -> Option<&[u8]> {
    let (literal, after) = match pattern {
        [] => return None,
        [b'?', after @ ..] => return Some(after),
        [b'[', class @ ..] => {
            let (found, after) = match_class::<NOCASE>(class, byte);
            return found.then_some(after);
        }
        [b'\\', escaped, after @ ..] => (escaped, after),
        [literal, after @ ..] => (literal, after),
    };
    (fold::<NOCASE>(*literal) == fold::<NOCASE>(byte)).then_some(after)
}

/// Matches a character class, starting after its opening bracket. Also returns the rest of the pattern.
fn match_class<const NOCASE: bool>(class: &[u8], byte: u8) -> (bool, &[u8]) {
    let (negated, mut rest) = match class {
        [b'^', rest @ ..] => (true, rest),
        rest => (false, rest),
    };
    let mut found = false;
    loop {
        rest = match rest {
            [] => break,
            [b'\\', escaped, after @ ..] => {
                // Escaped bytes keep their case, as in Redis.
                found |= *escaped == byte;
                after
            }
            [b']', after @ ..] => {
                rest = after;
                break;
            }
            [low, b'-', high, after @ ..] => {
                let (low, high) = if low <= high { (*low, *high) } else { (*high, *low) };
                found |= (fold::<NOCASE>(low)..=fold::<NOCASE>(high)).contains(&fold::<NOCASE>(byte));
                after
            }
            [literal, after @ ..] => {
                found |= fold::<NOCASE>(*literal) == fold::<NOCASE>(byte);
                after
            }
        };
    }
    (found != negated, rest)
}

fn fold<const NOCASE: bool>(byte: u8) -> u8 {
    if NOCASE { byte.to_ascii_lowercase() } else { byte }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::*;

    #[test]
    fn a_pattern_of_too_many_stars_matches_nothing() {
        let text = [b'a'; 5000];
        assert!(matches(&b"*?".repeat(STARS_MAX), &text));
        assert!(!matches(&b"*?".repeat(STARS_MAX + 1), &text));
        assert!(matches(&b"*".repeat(STARS_MAX * 2), &text));
    }

    #[test]
    fn patterns_match_as_in_redis() {
        for (pattern, text, expected) in [
            ("", "", true),
            ("", "a", false),
            ("*", "", true),
            ("**", "", false),
            ("*", "anything", true),
            ("**a**", "bab", true),
            ("h?llo", "hello", true),
            ("h?llo", "hllo", false),
            ("?", "", false),
            ("h*llo", "heeeello", true),
            ("h[ae]llo", "hallo", true),
            ("h[ae]llo", "hillo", false),
            ("h[^e]llo", "hallo", true),
            ("h[^e]llo", "hello", false),
            ("h[a-c]llo", "hbllo", true),
            ("h[c-a]llo", "hbllo", true),
            ("[a-", "a", true),
            ("[a-", "-", true),
            ("[a", "a", true),
            ("[^a", "b", true),
            ("[]", "a", false),
            ("[]a]", "a]", false),
            ("[^]", "a", true),
            ("[\\]]", "]", true),
            ("[\\a-z]", "-", true),
            ("a\\*b", "a*b", true),
            ("a\\*b", "axb", false),
            ("a\\", "a\\", true),
            ("a[", "a", false),
            ("a[", "a[", false),
            ("[^", "a", true),
            ("a*b*c", "aXbYcZc", true),
            ("a*b*c", "aXbYcZ", false),
            ("*a*a*a*b", "aaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaaa", false),
            ("foo", "FOO", false),
        ] {
            assert_eq!(matches(pattern.as_bytes(), text.as_bytes()), expected, "{pattern:?} on {text:?}");
        }
        assert!(matches_nocase(b"F[A-C]o*", b"fbOO"));
        assert!(!matches_nocase(b"F[A-C]o*", b"fdOO"));
    }

    #[test]
    fn a_wildcard_anywhere_includes_narrower_patterns() {
        for narrow in ["shop:sessions:*", "a?:sessions:[0-9]*", "*:*:sessions:x", "\\*:sessions:"] {
            assert!(includes(b"*:sessions:*", narrow.as_bytes()), "{narrow}");
        }
        for narrow in ["shop:*", "*", "shop:session?:*", "shop:sessions*"] {
            assert!(!includes(b"*:sessions:*", narrow.as_bytes()), "{narrow}");
        }
    }

    #[test]
    fn an_abusive_pattern_ends() {
        let pattern = "a*".repeat(500) + "b";
        assert!(!matches(pattern.as_bytes(), "a".repeat(50_000).as_bytes()));
    }

    #[test]
    fn a_matcher_fails_on_a_costly_pattern_and_passes_any_amount_of_ordinary_text() {
        let (costly, text) = (format!("*{}b", "a".repeat(5_000)), vec![b'a'; 60_000]);
        let matcher = Matcher::new(costly.as_bytes());
        assert!(matcher.matches(&costly.as_bytes()[1..]) && matcher.finish().is_ok());
        assert!(!matcher.matches(&text));
        assert_eq!(matcher.finish(), Err(TOO_COSTLY));

        let matcher = Matcher::new(b"*[a-c][a-c]x");
        matcher.steps_left.set(1);
        assert!(!matcher.matches(&text) && matcher.matches(b"abx") && matcher.finish().is_ok());
        assert_eq!(Matcher::at_level(Some(b"*"), Level(1)).steps_left.get(), u64::MAX);
    }

    #[test]
    fn only_real_stars_begin_a_retried_part() {
        for (pattern, bytes) in
            [("prefix", 0), ("prefix*", 0), ("a*bcd*ef", 3), ("*a[*]b", 5), ("*a\\*b", 4), ("*[ab", 3)]
        {
            assert_eq!(longest_retried_bytes(pattern.as_bytes()), bytes, "{pattern}");
        }
    }

    proptest! {
        #[test]
        fn no_bytes_make_it_panic(pattern in "[ab*?\\[\\]^\\\\-]{0,12}", text in "[ab\\]^-]{0,12}") {
            let (pattern, text) = (pattern.as_bytes(), text.as_bytes());
            prop_assert_eq!(Matcher::new(pattern).matches(text), matches(pattern, text));
            prop_assert!(longest_retried_bytes(pattern) <= pattern.len());
        }

        #[test]
        fn an_included_pattern_matches_no_other_text(wide in "[ab*?\\[\\]\\\\]{0,5}", narrow in "[ab*?\\[\\]\\\\]{0,5}") {
            let [wide, narrow] = [wide.as_bytes(), narrow.as_bytes()];
            prop_assert!(includes(wide, wide));
            let texts = (0..4).flat_map(|len| (0..5_usize.pow(len)).map(move |number| {
                Vec::from_iter((0..len).map(|at| b"ab*[\\"[number / 5_usize.pow(at) % 5]))
            }));
            for text in texts.filter(|text| includes(wide, narrow) && matches(narrow, text)) {
                prop_assert!(matches(wide, &text), "{}", text.escape_ascii());
            }
        }

        #[test]
        fn an_escaped_text_matches_itself_alone(text in prop::collection::vec(any::<u8>(), 0..20), other in prop::collection::vec(any::<u8>(), 0..20)) {
            let pattern: Vec<u8> = text.iter().flat_map(|b| [b'\\', *b]).collect();
            prop_assert!(matches(&pattern, &text));
            prop_assert_eq!(matches(&pattern, &other), text == other);
        }
    }
}
