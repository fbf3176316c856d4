//! `cjson.decode`. Like Lua CJSON, it accepts more than JSON: any bytes in strings, and any number that `strtod` parses.
//!
//! A string without escapes shares the bytes of the document.

use super::arguments::NATIVE_VALUES_MAX;
use super::json::JsonSettings;
use crate::lua::meter::price;
use crate::lua::{Lua, LuaResult, LuaString, LuaTable, LuaValue, Raised, numbers};

#[derive(Clone, Copy)]
enum Token {
    Scalar(LuaValue),
    Sign(u8),
    End,
    Invalid(&'static str),
}

struct Decoder<'a> {
    lua: &'a mut Lua,
    settings: JsonSettings,
    document: LuaString,
    at: usize,
    /// The offset of the last token, or of the error in it.
    token_at: usize,
    /// The tables that are still open, each with the key for its next value (a number, in an array).
    open: Vec<(LuaTable, LuaValue)>,
}

pub fn decode(lua: &mut Lua) -> LuaResult<usize> {
    let (settings, document) = (JsonSettings::of_call(lua)?, lua.string_at(1)?);
    if matches!(lua.bytes(document), [0, _, ..] | [_, 0, ..]) {
        return Err(lua.error("JSON parser does not support UTF-16 or UTF-32"));
    }
    lua.meter.charge(document.len() / price::SCANNED_BYTES_PER_STEP)?;
    let value = Decoder { lua, settings, document, at: 0, token_at: 0, open: Vec::new() }.document()?;
    lua.give(value)
}

impl Decoder<'_> {
    fn document(&mut self) -> LuaResult<LuaValue> {
        let mut value = self.descend()?;
        while let Some((table, key)) = self.open.pop() {
            self.lua.set(table, key, value)?;
            let next_key = match (key, self.token()?) {
                (LuaValue::Number(_), Token::Sign(b']')) | (LuaValue::String(_), Token::Sign(b'}')) => {
                    value = table.into();
                    continue;
                }
                (LuaValue::Number(index), Token::Sign(b',')) => LuaValue::Number(index + 1.0),
                (_, Token::Sign(b',')) => self.token().and_then(|token| self.key(token))?,
                (LuaValue::Number(_), other) => return Err(self.unexpected("comma or array end", other)),
                (_, other) => return Err(self.unexpected("comma or object end", other)),
            };
            self.open.push((table, next_key));
            value = self.descend()?;
        }
        match self.token()? {
            Token::End => Ok(value),
            other => Err(self.unexpected("the end", other)),
        }
    }

    /// Opens nested tables until it reaches a complete value.
    fn descend(&mut self) -> LuaResult<LuaValue> {
        let mut token = self.token()?;
        loop {
            let bracket = match token {
                Token::Scalar(value) => return Ok(value),
                Token::Sign(bracket @ (b'[' | b'{')) => bracket,
                other => return Err(self.unexpected("value", other)),
            };
            let depth = self.open.len() + 1;
            if depth > self.settings.decode_depth.min(NATIVE_VALUES_MAX) {
                return Err(self
                    .lua
                    .error(format!("Found too many nested data structures ({depth}) at character {}", self.at)));
            }
            let (table, key) = (self.lua.table(0, 0)?, LuaValue::Number(1.0));
            if bracket == b'[' && self.settings.marks_arrays == 1 {
                self.lua.tables[table.0 as usize].metatable = self.lua.library.json_array;
            }
            let (key, first) = match (bracket, self.token()?) {
                (b'[', Token::Sign(b']')) | (b'{', Token::Sign(b'}')) => return Ok(table.into()),
                (b'[', first) => (key, first),
                (_, name) => (self.key(name)?, self.token()?),
            };
            self.open.push((table, key));
            token = first;
        }
    }

    /// Parses an object key and the colon after it.
    fn key(&mut self, token: Token) -> LuaResult<LuaValue> {
        let Token::Scalar(key @ LuaValue::String(_)) = token else {
            return Err(self.unexpected("object key string", token));
        };
        match self.token()? {
            Token::Sign(b':') => Ok(key),
            other => Err(self.unexpected("colon", other)),
        }
    }

    fn rest(&self) -> &[u8] {
        &self.lua.bytes(self.document)[self.at..]
    }

    fn token(&mut self) -> LuaResult<Token> {
        self.lua.meter.charge(1)?;
        self.at += self.rest().iter().take_while(|byte| matches!(byte, b' ' | b'\t' | b'\n' | b'\r')).count();
        self.token_at = self.at;
        let (token, len) = match self.rest() {
            [] | [0, ..] => (Token::End, 0),
            [sign @ (b'{' | b'}' | b'[' | b']' | b',' | b':'), ..] => (Token::Sign(*sign), 1),
            [b'"', ..] => return self.string(),
            [b't', b'r', b'u', b'e', ..] => (Token::Scalar(true.into()), 4),
            [b'f', b'a', b'l', b's', b'e', ..] => (Token::Scalar(false.into()), 5),
            [b'n', b'u', b'l', b'l', ..] => (Token::Scalar(LuaValue::Null), 4),
            text => self.number(text),
        };
        self.at += len;
        Ok(token)
    }

    fn number(&self, text: &[u8]) -> (Token, usize) {
        let is_lenient = self.settings.decode_invalid == 1;
        let is_beyond_json = match text.strip_prefix(b"-").unwrap_or(text) {
            [b'+', ..] | [b'0', b'x' | b'X' | b'0'..=b'9', ..] => true,
            [a, b, c, ..] => matches!(&[a | 32, b | 32, c | 32], b"inf" | b"nan"),
            _ => false,
        };
        if !(matches!(text[0], b'-' | b'0'..=b'9') || is_lenient && is_beyond_json) {
            return (Token::Invalid("invalid token"), 0);
        }
        let Some((number, len)) = (is_lenient || !is_beyond_json).then(|| numbers::parse_prefix(text)).flatten() else {
            return (Token::Invalid("invalid number"), 0);
        };
        self.lua.meter.spend(numbers::parse_steps(&text[..len]));
        (Token::Scalar(number.into()), len)
    }

    /// Skips the literal (unescaped) bytes of a string, and returns their range.
    fn plain(&mut self) -> std::ops::Range<usize> {
        let start = self.at;
        self.at += self.rest().iter().take_while(|byte| !matches!(byte, b'"' | b'\\' | 0)).count();
        start..self.at
    }

    fn string(&mut self) -> LuaResult<Token> {
        self.at += 1;
        let mut plain = self.plain();
        if self.rest().starts_with(b"\"") {
            self.at += 1;
            return Ok(Token::Scalar(self.lua.substring(self.document, plain)));
        }
        let mut out = self.lua.builder();
        let mistake = loop {
            self.lua.append_part(&mut out, self.document, plain)?;
            let (character, len) = match self.rest() {
                [b'"', ..] => {
                    self.at += 1;
                    return Ok(Token::Scalar(self.lua.build(out)?.into()));
                }
                [b'\\', byte @ (b'"' | b'\\' | b'/'), ..] => (char::from(*byte), 2),
                [b'\\', b'b', ..] => ('\x08', 2),
                [b'\\', b't', ..] => ('\t', 2),
                [b'\\', b'n', ..] => ('\n', 2),
                [b'\\', b'f', ..] => ('\x0c', 2),
                [b'\\', b'r', ..] => ('\r', 2),
                text @ [b'\\', b'u', ..] => {
                    match char::decode_utf16(text.as_chunks::<6>().0.iter().map_while(|escape| code_unit(escape)))
                        .next()
                    {
                        Some(Ok(character)) => (character, 6 * character.len_utf16()),
                        _ => break "invalid unicode escape code",
                    }
                }
                [b'\\', ..] => break "invalid escape code",
                _ => break "unexpected end of string",
            };
            out.bytes.extend_from_slice(character.encode_utf8(&mut [0; 4]).as_bytes());
            self.at += len;
            plain = self.plain();
        };
        self.token_at = self.at;
        Ok(Token::Invalid(mistake))
    }

    fn unexpected(&mut self, expected: &str, token: Token) -> Raised {
        let found = match token {
            Token::Scalar(LuaValue::String(_)) => "T_STRING",
            Token::Scalar(LuaValue::Number(_)) => "T_NUMBER",
            Token::Scalar(LuaValue::Boolean(_)) => "T_BOOLEAN",
            Token::Scalar(_) => "T_NULL",
            Token::Sign(b'{') => "T_OBJ_BEGIN",
            Token::Sign(b'}') => "T_OBJ_END",
            Token::Sign(b'[') => "T_ARR_BEGIN",
            Token::Sign(b']') => "T_ARR_END",
            Token::Sign(b':') => "T_COLON",
            Token::Sign(_) => "T_COMMA",
            Token::End => "T_END",
            Token::Invalid(why) => why,
        };
        self.lua.error(format!("Expected {expected} but found {found} at character {}", self.token_at + 1))
    }
}

/// Parses a `\uXXXX` escape.
fn code_unit(escape: &[u8]) -> Option<u16> {
    escape
        .strip_prefix(b"\\u")?
        .iter()
        .try_fold(0, |unit, digit| Some(unit << 4 | char::from(*digit).to_digit(16)? as u16))
}
