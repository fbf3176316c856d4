//! Lua pattern matching by backtracking. That can take exponential time, so every attempt costs a step.
//!
//! A pattern is parsed during matching. As in C Lua, an error in it is reported only if the match reaches it.

use std::ops::Range;

use crate::lua::meter::{StepMeter, price};
use crate::lua::strings::is_space;

const CAPTURES_MAX: usize = 32;
/// The maximum backtracking depth of captures and repetitions. Lua 5.2 has the same limit, and 5.1 overflows its stack.
const DEPTH_MAX: usize = 200;

/// The error is the message to raise.
type Attempt<T> = Result<T, &'static str>;

#[derive(Clone, Copy, Default)]
pub enum PatternCapture {
    #[default]
    Unused,
    Open(u32),
    Position(u32),
    Text(u32, u32),
}

#[derive(Default)]
pub struct PatternMatch {
    pub whole: Range<usize>,
    pub captures: [PatternCapture; CAPTURES_MAX],
    pub count: usize,
}

pub struct PatternMatcher<'a> {
    pub subject: &'a [u8],
    pub meter: &'a StepMeter,
    pub found: &'a mut PatternMatch,
}

impl PatternMatcher<'_> {
    /// Looks for the first match that begins at one of `starts`.
    pub fn search(&mut self, pattern: &[u8], starts: Range<usize>) -> Attempt<bool> {
        for start in starts {
            self.found.count = 0;
            if let Some(end) = self.rest(start, pattern, 0)? {
                self.found.whole = start..end;
                return Ok(true);
            }
        }
        Ok(false)
    }

    /// Charges steps. The error message is never shown, because the run is aborted.
    #[inline]
    fn charge(&self, steps: usize) -> Attempt<()> {
        self.meter.charge(steps).map_err(|_| "no steps left")
    }

    /// Matches all of `pattern` at `at`, and returns the end of the match.
    fn rest(&mut self, mut at: usize, mut pattern: &[u8], depth: usize) -> Attempt<Option<usize>> {
        if depth > DEPTH_MAX {
            return Err("pattern too complex");
        }
        loop {
            self.charge(1)?;
            let (end, after) = match pattern {
                [] => return Ok(Some(at)),
                [b'$'] => return Ok((at == self.subject.len()).then_some(at)),
                [b'(', b')', after @ ..] => return self.open(PatternCapture::Position(at as u32), at, after, depth),
                [b'(', after @ ..] => return self.open(PatternCapture::Open(at as u32), at, after, depth),
                [b')', after @ ..] => return self.close(at, after, depth),
                [b'%', kind @ (b'b' | b'f' | b'0'..=b'9'), after @ ..] => self.special(*kind, at, after)?,
                _ => {
                    let (class, after) = self.split_class(pattern)?;
                    match (self.has(class, at), after) {
                        (false, [b'?' | b'*' | b'-', after @ ..]) => (Some(at), after),
                        (false, _) => return Ok(None),
                        (true, [b'?', after @ ..]) => match self.rest(at + 1, after, depth + 1)? {
                            None => (Some(at), after),
                            end => return Ok(end),
                        },
                        (true, [b'*', after @ ..]) => return self.longest(class, at, after, depth),
                        (true, [b'+', after @ ..]) => return self.longest(class, at + 1, after, depth),
                        (true, [b'-', after @ ..]) => return self.shortest(class, at, after, depth),
                        (true, _) => (Some(at + 1), after),
                    }
                }
            };
            let Some(end) = end else { return Ok(None) };
            (at, pattern) = (end, after);
        }
    }

    fn longest(&mut self, class: &[u8], at: usize, after: &[u8], depth: usize) -> Attempt<Option<usize>> {
        let mut end = if class == b"." { self.subject.len() } else { at };
        while self.has(class, end) {
            self.charge(1)?;
            end += 1;
        }
        loop {
            match self.rest(end, after, depth + 1)? {
                None if end > at => end -= 1,
                found => return Ok(found),
            }
        }
    }

    fn shortest(&mut self, class: &[u8], mut at: usize, after: &[u8], depth: usize) -> Attempt<Option<usize>> {
        loop {
            match self.rest(at, after, depth + 1)? {
                None if self.has(class, at) => at += 1,
                found => return Ok(found),
            }
        }
    }

    fn open(&mut self, capture: PatternCapture, at: usize, after: &[u8], depth: usize) -> Attempt<Option<usize>> {
        *self.found.captures.get_mut(self.found.count).ok_or("too many captures")? = capture;
        self.found.count += 1;
        let end = self.rest(at, after, depth + 1)?;
        self.found.count -= usize::from(end.is_none());
        Ok(end)
    }

    fn close(&mut self, at: usize, after: &[u8], depth: usize) -> Attempt<Option<usize>> {
        for index in (0..self.found.count).rev() {
            if let PatternCapture::Open(start) = self.found.captures[index] {
                self.found.captures[index] = PatternCapture::Text(start, at as u32);
                let end = self.rest(at, after, depth + 1)?;
                if end.is_none() {
                    self.found.captures[index] = PatternCapture::Open(start);
                }
                return Ok(end);
            }
        }
        Err("invalid pattern capture")
    }

    /// Matches `%b`, `%f` or a back-reference. Returns the end of the match in the subject, and the rest of the pattern.
    fn special<'p>(&self, kind: u8, at: usize, pattern: &'p [u8]) -> Attempt<(Option<usize>, &'p [u8])> {
        match (kind, pattern) {
            (b'b', [open, close, after @ ..]) => Ok((self.balanced(at, *open, *close), after)),
            (b'b', _) => Err("unbalanced pattern"),
            (b'f', [b'[', ..]) => {
                let (set, after) = self.split_class(pattern)?;
                let has = |at: usize| self.is_in(set, self.subject.get(at).copied().unwrap_or(0));
                Ok(((!has(at.wrapping_sub(1)) && has(at)).then_some(at), after))
            }
            (b'f', _) => Err("missing '[' after '%f' in pattern"),
            _ => match self.found.captures[..self.found.count].get(usize::from(kind.wrapping_sub(b'1'))) {
                Some(&PatternCapture::Text(start, end)) => {
                    let text = &self.subject[start as usize..end as usize];
                    self.charge(text.len() / price::BULK_BYTES_PER_STEP)?;
                    Ok((self.subject[at..].starts_with(text).then_some(at + text.len()), pattern))
                }
                Some(PatternCapture::Position(_)) => Ok((None, pattern)),
                _ => Err("invalid capture index"),
            },
        }
    }

    fn balanced(&self, at: usize, open: u8, close: u8) -> Option<usize> {
        let (inner, mut level) = (self.subject[at..].strip_prefix(&[open])?, 1);
        let len = inner.iter().position(|byte| {
            level += if *byte == close { -1 } else { i32::from(*byte == open) };
            level == 0
        });
        self.meter.spend(len.unwrap_or(inner.len()) / price::SCANNED_BYTES_PER_STEP);
        len.map(|len| at + len + 2)
    }

    /// Splits off the leading single-byte class of a pattern: `a`, `.`, `%d` or `[set]`.
    #[inline]
    fn split_class<'p>(&self, pattern: &'p [u8]) -> Attempt<(&'p [u8], &'p [u8])> {
        match pattern {
            [b'%', ..] => pattern.split_at_checked(2).ok_or("malformed pattern (ends with '%')"),
            [b'[', rest @ ..] => {
                let mut end = 1 + usize::from(rest.starts_with(b"^"));
                while let Some(byte) = pattern.get(end) {
                    end += 1 + usize::from(*byte == b'%');
                    if pattern.get(end) == Some(&b']') {
                        break;
                    }
                }
                self.meter.spend(end / price::VALUES_PER_STEP);
                pattern.split_at_checked(end + 1).ok_or("malformed pattern (missing ']')")
            }
            _ => Ok(pattern.split_at(1)),
        }
    }

    #[inline]
    fn has(&self, class: &[u8], at: usize) -> bool {
        self.subject.get(at).is_some_and(|byte| self.is_in(class, *byte))
    }

    #[inline]
    fn is_in(&self, class: &[u8], byte: u8) -> bool {
        match class {
            [only] => *only == b'.' || *only == byte,
            [b'%', letter] => is_in_named(*letter, byte),
            _ => {
                self.meter.spend(class.len() / price::VALUES_PER_STEP);
                let is_negated = class[1] == b'^';
                is_in_set(&class[1 + usize::from(is_negated)..], byte) != is_negated
            }
        }
    }
}

/// `set` includes its closing bracket.
fn is_in_set(mut set: &[u8], byte: u8) -> bool {
    loop {
        let (is_in, len) = match *set {
            [] | [_] => return false,
            [b'%', letter, ..] => (is_in_named(letter, byte), 2),
            [low, b'-', high, _, ..] => ((low..=high).contains(&byte), 3),
            [only, ..] => (only == byte, 1),
        };
        if is_in {
            return true;
        }
        set = &set[len..];
    }
}

fn is_in_named(letter: u8, byte: u8) -> bool {
    let is_in = match letter.to_ascii_lowercase() {
        b'a' => byte.is_ascii_alphabetic(),
        b'c' => byte.is_ascii_control(),
        b'd' => byte.is_ascii_digit(),
        b'l' => byte.is_ascii_lowercase(),
        b'p' => byte.is_ascii_punctuation(),
        b's' => is_space(byte),
        b'u' => byte.is_ascii_uppercase(),
        b'w' => byte.is_ascii_alphanumeric(),
        b'x' => byte.is_ascii_hexdigit(),
        b'z' => byte == 0,
        _ => return letter == byte,
    };
    is_in == letter.is_ascii_lowercase()
}
