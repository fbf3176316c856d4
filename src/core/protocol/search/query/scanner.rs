//! Reads the tokens of a query or an expression.

use crate::protocol::search::errors::{self, SearchResult};
use crate::protocol::search::text::{is_word_byte, starts_with_escape};

#[derive(Clone, Copy, Debug)]
pub struct Scanner<'a> {
    text: &'a [u8],
    offset: usize,
}

pub fn syntax_error(offset: usize, near: &[u8]) -> String {
    format!("Syntax error at offset {offset} near {}", errors::shown(near))
}

impl<'a> Scanner<'a> {
    pub const fn new(text: &'a [u8]) -> Self {
        Self { text, offset: 0 }
    }

    pub const fn offset(&self) -> usize {
        self.offset
    }

    pub fn rest(&self) -> &'a [u8] {
        &self.text[self.offset..]
    }

    pub fn peek(&self) -> Option<u8> {
        self.rest().first().copied()
    }

    pub fn take(&mut self, length: usize) -> &'a [u8] {
        let taken = &self.rest()[..length];
        self.offset += length;
        taken
    }

    /// Returns whether there was any white space.
    pub fn skip_spaces(&mut self) -> bool {
        !self.take(self.rest().len() - self.rest().trim_ascii_start().len()).is_empty()
    }

    /// Takes a token if it follows immediately.
    pub fn accept_adjacent(&mut self, token: &str) -> bool {
        let is_next = self.rest().get(..token.len()).is_some_and(|it| it.eq_ignore_ascii_case(token.as_bytes()));
        if is_next {
            self.offset += token.len();
        }
        is_next
    }

    pub fn accept(&mut self, token: &str) -> bool {
        self.accept_all(&[token])
    }

    /// Takes these tokens and the spaces before them, or nothing.
    pub fn accept_all(&mut self, tokens: &[&str]) -> bool {
        let mut ahead = *self;
        for token in tokens {
            ahead.skip_spaces();
            if !ahead.accept_adjacent(token) {
                return false;
            }
        }
        *self = ahead;
        true
    }

    pub fn expect(&mut self, token: &str) -> SearchResult {
        if self.accept(token) { Ok(()) } else { Err(self.error()) }
    }

    /// The error for an unexpected next token.
    pub fn error(&self) -> String {
        let near = self.rest().trim_ascii_start().split(u8::is_ascii_whitespace).next().filter(|it| !it.is_empty());
        syntax_error(self.offset, near.unwrap_or(b"the end"))
    }

    fn name_length(&self) -> usize {
        let rest = self.rest();
        let mut length = 0;
        loop {
            match &rest[length..] {
                [byte, ..] if is_word_byte(*byte) => length += 1,
                rest if starts_with_escape(rest) => length += 2,
                _ => return length,
            }
        }
    }

    /// The length of a decimal number, or zero.
    pub fn number_length(&self) -> usize {
        let rest = self.rest();
        let after_digits = |start: usize| {
            let count = rest[start..].iter().take_while(|byte| byte.is_ascii_digit()).count();
            (count > 0).then_some(start + count)
        };
        let Some(mut end) = after_digits(usize::from(rest.starts_with(b"-"))) else { return 0 };
        if rest.get(end) == Some(&b'.') {
            end = after_digits(end + 1).unwrap_or(end);
        }
        match rest[end..] {
            [b'e' | b'E', b'-' | b'+', ..] => after_digits(end + 2).unwrap_or(end),
            [b'e' | b'E', ..] => after_digits(end + 1).unwrap_or(end),
            _ => end,
        }
    }

    /// Takes the name of a field, a parameter or an option, still escaped.
    pub fn name(&mut self) -> SearchResult<&'a [u8]> {
        match self.name_length() {
            0 => Err(self.error()),
            length => Ok(self.take(length)),
        }
    }

    /// Takes a word, still escaped. A number is one word, with its sign and its point.
    pub fn word(&mut self) -> Option<&'a [u8]> {
        Some(self.take(self.name_length().max(self.number_length()))).filter(|word| !word.is_empty())
    }

    /// Takes a quoted text, and returns what is inside, still escaped.
    pub fn quoted(&mut self, quote: u8) -> Option<&'a [u8]> {
        let inside = self.rest().strip_prefix(&[quote])?;
        let mut length = 0;
        while *inside.get(length)? != quote {
            length += 1 + usize::from(inside[length] == b'\\');
        }
        self.offset += length + 2;
        Some(&inside[..length])
    }
}
