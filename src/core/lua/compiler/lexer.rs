//! The lexer. Names and strings are interned as symbols, so equal ones have the same number.

use std::borrow::Cow;
use std::collections::HashMap;
use std::ops::Range;

use super::{SyntaxError, SyntaxResult};
use crate::lua::bytecode::short_name;
use crate::lua::numbers::parse_number;
use crate::lua::strings::{before_nul, is_space};

macro_rules! tokens {
    ($($name:ident $text:literal)*) => {
        #[derive(Clone, Copy, PartialEq)]
        pub enum LuaToken {
            Name(u32),
            String(u32),
            Number(f64),
            Char(u8),
            $($name),*
        }

        impl LuaToken {
            fn spelled(text: &[u8]) -> Option<Self> {
                match text {
                    $($text => Some(Self::$name),)*
                    _ => None,
                }
            }

            /// The token's text, or `None` for tokens without a fixed spelling.
            pub fn spelling(self) -> Option<Vec<u8>> {
                match self {
                    $(Self::$name => Some($text.to_vec()),)*
                    Self::Char(byte) if byte.is_ascii_control() => Some(format!("char({byte})").into_bytes()),
                    Self::Char(byte) => Some(vec![byte]),
                    _ => None,
                }
            }
        }
    };
}

tokens! {
    And b"and" Break b"break" Do b"do" Else b"else" Elseif b"elseif" End b"end" False b"false" For b"for"
    Function b"function" If b"if" In b"in" Local b"local" Nil b"nil" Not b"not" Or b"or" Repeat b"repeat"
    Return b"return" Then b"then" True b"true" Until b"until" While b"while"
    Concat b".." Dots b"..." Equal b"==" GreaterEqual b">=" LessEqual b"<=" NotEqual b"~=" Eof b"<eof>"
}

#[derive(Default)]
pub struct LuaLexer<'a> {
    rest: &'a [u8],
    chunk_name: &'a [u8],
    pub line: u32,
    /// The last name, number or string, as errors quote it.
    text: Vec<u8>,
    numbers_of_symbols: HashMap<Cow<'a, [u8]>, u32>,
    /// Ranges of `spellings`.
    pub symbols: Vec<Range<u32>>,
    pub spellings: Vec<u8>,
}

/// The distinct string constants of a source, up to its first lexical error.
pub fn string_constants(source: &[u8]) -> impl Iterator<Item = Box<[u8]>> {
    let mut lexer = LuaLexer::new(source, b"");
    let mut seen = std::collections::BTreeSet::new();
    std::iter::from_fn(move || {
        loop {
            match lexer.token().ok()? {
                LuaToken::Eof => return None,
                LuaToken::String(symbol) if seen.insert(symbol) => {
                    let Range { start, end } = lexer.symbols[symbol as usize];
                    return Some(lexer.spellings[start as usize..end as usize].into());
                }
                _ => {}
            }
        }
    })
}

impl<'a> LuaLexer<'a> {
    pub fn new(source: &'a [u8], chunk_name: &'a [u8]) -> Self {
        Self { rest: source, chunk_name, line: 1, ..Self::default() }
    }

    pub fn symbol(&mut self, text: Cow<'a, [u8]>) -> u32 {
        *self.numbers_of_symbols.entry(text).or_insert_with_key(|text| {
            let start = self.spellings.len() as u32;
            self.spellings.extend_from_slice(text);
            self.symbols.push(start..self.spellings.len() as u32);
            self.symbols.len() as u32 - 1
        })
    }

    pub fn error(&self, message: &str) -> SyntaxError {
        SyntaxError([short_name(self.chunk_name, 80), format!(":{}: {message}", self.line).into_bytes()].concat())
    }

    pub fn error_near(&self, message: &str, token: LuaToken) -> SyntaxError {
        let mut error = self.error(message);
        if token != LuaToken::Char(0) {
            let spelling = token.spelling();
            error.0.extend([b" near '", spelling.as_deref().unwrap_or(before_nul(&self.text)), b"'"].concat());
        }
        error
    }

    fn error_in_text(&self, message: &str) -> SyntaxError {
        self.error_near(message, LuaToken::String(0))
    }

    pub fn token(&mut self) -> SyntaxResult<LuaToken> {
        loop {
            self.text.clear();
            let len = match self.rest {
                [] => return Ok(LuaToken::Eof),
                [b'\n' | b'\r', ..] => {
                    self.newline();
                    continue;
                }
                [byte, rest @ ..] if is_space(*byte) => {
                    self.rest = rest;
                    continue;
                }
                [b'-', b'-', rest @ ..] => {
                    self.rest = rest;
                    self.comment()?;
                    continue;
                }
                [b'[', b'[' | b'=', ..] => return self.long_string(),
                [quote @ (b'"' | b'\''), ..] => return self.quoted_string(*quote),
                [b'0'..=b'9', ..] | [b'.', b'0'..=b'9', ..] => return self.number(),
                [b'a'..=b'z' | b'A'..=b'Z' | b'_', ..] => {
                    let word = self.take_while(is_of_name);
                    return Ok(LuaToken::spelled(word).unwrap_or_else(|| LuaToken::Name(self.symbol(word.into()))));
                }
                [b'.', b'.', b'.', ..] => 3,
                [b'.', b'.', ..] | [b'=' | b'<' | b'>' | b'~', b'=', ..] => 2,
                _ => 1,
            };
            let (sign, rest) = self.rest.split_at(len);
            self.rest = rest;
            return Ok(LuaToken::spelled(sign).unwrap_or(LuaToken::Char(sign[0])));
        }
    }

    fn take(&mut self, len: usize) -> &'a [u8] {
        let (taken, rest) = self.rest.split_at(len);
        self.text.extend_from_slice(taken);
        self.rest = rest;
        taken
    }

    fn take_while(&mut self, is_wanted: impl Fn(u8) -> bool) -> &'a [u8] {
        self.take(self.rest.iter().take_while(|byte| is_wanted(**byte)).count())
    }

    /// Skips a line break, if one comes next.
    fn newline(&mut self) -> bool {
        let ([b'\n', b'\r', rest @ ..] | [b'\r', b'\n', rest @ ..] | [b'\n' | b'\r', rest @ ..]) = self.rest else {
            return false;
        };
        self.rest = rest;
        self.line += 1;
        true
    }

    fn comment(&mut self) -> SyntaxResult<()> {
        if self.rest.starts_with(b"[")
            && let Some(level) = self.bracket()
        {
            return self.long_text(level, "unfinished long comment");
        }
        self.rest = &self.rest[memchr::memchr2(b'\n', b'\r', self.rest).unwrap_or(self.rest.len())..];
        Ok(())
    }

    fn number(&mut self) -> SyntaxResult<LuaToken> {
        self.take_while(|byte| byte.is_ascii_digit() || byte == b'.');
        if let [b'e' | b'E', b'+' | b'-', ..] = self.rest {
            self.take(2);
        }
        self.take_while(is_of_name);
        parse_number(&self.text).map(LuaToken::Number).ok_or_else(|| self.error_in_text("malformed number"))
    }

    /// Consumes a bracket and any `=` signs after it. Returns their count if the same bracket follows.
    fn bracket(&mut self) -> Option<usize> {
        let bracket = self.take(1);
        let level = self.take_while(|byte| byte == b'=').len();
        self.rest.starts_with(bracket).then_some(level)
    }

    fn long_string(&mut self) -> SyntaxResult<LuaToken> {
        let level = self.bracket().ok_or_else(|| self.error_in_text("invalid long string delimiter"))?;
        self.long_text(level, "unfinished long string")?;
        Ok(self.string_within(level + 2))
    }

    /// Lua 5.1 rejects `[[` within `[[...]]`. Redis has accepted it since its fix for CVE-2025-46819.
    fn long_text(&mut self, level: usize, unfinished: &str) -> SyntaxResult<()> {
        self.take(1);
        self.newline();
        loop {
            self.take_while(|byte| !matches!(byte, b']' | b'\n' | b'\r'));
            if self.rest.is_empty() {
                return Err(self.error_near(unfinished, LuaToken::Eof));
            } else if self.newline() {
                self.text.push(b'\n');
            } else if self.bracket() == Some(level) {
                self.take(1);
                return Ok(());
            }
        }
    }

    fn quoted_string(&mut self, quote: u8) -> SyntaxResult<LuaToken> {
        self.take(1);
        loop {
            self.take_while(|byte| byte != quote && !matches!(byte, b'\\' | b'\n' | b'\r'));
            match self.rest {
                [] | [b'\\'] => return Err(self.error_near("unfinished string", LuaToken::Eof)),
                [b'\n' | b'\r', ..] => return Err(self.error_in_text("unfinished string")),
                [b'\\', rest @ ..] => {
                    self.rest = rest;
                    let byte = self.escape()?;
                    self.text.push(byte);
                }
                _ => {
                    self.take(1);
                    return Ok(self.string_within(1));
                }
            }
        }
    }

    fn escape(&mut self) -> SyntaxResult<u8> {
        if self.newline() {
            return Ok(b'\n');
        }
        let digits = self.rest.iter().take(3).take_while(|byte| byte.is_ascii_digit()).count();
        let (escape, rest) = self.rest.split_at(digits.max(1));
        self.rest = rest;
        if digits == 0 {
            return Ok(b"abtnvfr".iter().position(|letter| *letter == escape[0]).map_or(escape[0], |at| 7 + at as u8));
        }
        let value = escape.iter().fold(0, |value, digit| value * 10 + u32::from(digit - b'0'));
        u8::try_from(value).map_err(|_| self.error_in_text("escape sequence too large"))
    }

    fn string_within(&mut self, delimiter_len: usize) -> LuaToken {
        let contents = self.text[delimiter_len..self.text.len() - delimiter_len].to_vec();
        LuaToken::String(self.symbol(contents.into()))
    }
}

fn is_of_name(byte: u8) -> bool {
    byte.is_ascii_alphanumeric() || byte == b'_'
}
