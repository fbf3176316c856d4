//! Reads the arguments of a request in turn. Each error names the option that was being read.

use super::errors::{self, SearchResult};
use crate::protocol::numbers::{parse_double, parse_i64};

/// No keyword is longer.
const KEYWORD_BYTES_MAX: usize = 32;

#[derive(Clone, Copy, Debug)]
pub struct Arguments<'a>(pub &'a [&'a [u8]]);

/// An argument in upper case, to be matched against keywords.
pub fn keyword(word: &[u8]) -> Vec<u8> {
    word[..word.len().min(KEYWORD_BYTES_MAX)].to_ascii_uppercase()
}

pub fn count_of(word: &[u8], option: &str) -> SearchResult<usize> {
    let count = parse_i64(word).and_then(|number| usize::try_from(number).ok());
    count.ok_or_else(|| errors::bad_argument(option, "an integer that is not negative"))
}

pub fn amount_of(word: &[u8], option: &str) -> SearchResult<f64> {
    let amount = parse_double(word).filter(|number| number.is_finite() && *number >= 0.0);
    amount.ok_or_else(|| errors::bad_argument(option, "a number that is not negative"))
}

impl<'a> Arguments<'a> {
    pub fn pop(&mut self) -> Option<&'a [u8]> {
        self.0.split_off_first().copied()
    }

    pub fn is(self, position: usize, word: &str) -> bool {
        self.0.get(position).is_some_and(|it| it.eq_ignore_ascii_case(word.as_bytes()))
    }

    /// Takes the next argument if it is this keyword.
    pub fn accept(&mut self, word: &str) -> bool {
        self.is(0, word) && self.pop().is_some()
    }

    pub fn value(&mut self, option: &str) -> SearchResult<&'a [u8]> {
        self.pop().ok_or_else(|| errors::bad_argument(option, "another argument"))
    }

    pub fn count(&mut self, option: &str) -> SearchResult<usize> {
        count_of(self.value(option)?, option)
    }

    pub fn amount(&mut self, option: &str) -> SearchResult<f64> {
        amount_of(self.value(option)?, option)
    }

    /// Takes a count, and that many arguments.
    pub fn list(&mut self, option: &str) -> SearchResult<Self> {
        let count = self.count(option)?;
        self.0
            .split_off(..count)
            .map(Self)
            .ok_or_else(|| errors::bad_argument(option, format_args!("{count} arguments")))
    }

    /// Takes an optional `AS name`.
    pub fn alias(&mut self) -> SearchResult<Option<&'a [u8]>> {
        if self.accept("AS") { self.value("AS").map(Some) } else { Ok(None) }
    }

    /// Takes an optional `ASC` or `DESC`. Returns whether it was `DESC`.
    pub fn direction(&mut self) -> bool {
        !self.accept("ASC") && self.accept("DESC")
    }

    /// Takes one of the named choices.
    pub fn choice<T: Copy>(&mut self, option: &str, choices: &[(&str, T)]) -> SearchResult<T> {
        let word = self.value(option)?;
        let found = choices.iter().find(|(name, _)| word.eq_ignore_ascii_case(name.as_bytes()));
        found.map(|(_, choice)| *choice).ok_or_else(|| errors::unsupported_value(option, word))
    }
}

pub fn name_of<T: PartialEq>(choice: &T, choices: &[(&'static str, T)]) -> &'static str {
    choices.iter().find(|(_, it)| it == choice).expect("every choice has a name").0
}
