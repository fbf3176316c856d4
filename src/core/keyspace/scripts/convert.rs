//! Conversion between RESP and Lua values by Redis's rules: `redis.call` arguments and replies, and a script's result or error.

use crate::lua::{Lua, LuaResult, LuaTable, LuaValue};
use crate::memory_hook;
use crate::protocol::numbers::{format_double, parse_double, parse_i64};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Span;
use crate::protocol::script::{ScriptError, c_text, write_line};

use crate::keyspace::call::meter::as_u64::ITEM_STEPS;
use crate::keyspace::cost::prices;

/// The maximum nesting depth of a reply. Tables can be cyclic.
const DEPTH_MAX: usize = 200;
/// The most that the framing of one value adds to a reply.
const FRAMING_BYTES: usize = 32;
/// The cost of determining a table's reply type.
const TABLE_STEPS: u64 = 12;
/// The cost of formatting a number.
const NUMBER_STEPS: u64 = 12;

/// The total length of the strings among the host function's arguments.
pub fn argument_bytes(lua: &Lua) -> usize {
    lua.arguments().iter().map(|argument| if let LuaValue::String(string) = argument { string.len() } else { 0 }).sum()
}

/// Copies the host function's arguments into `bytes` and `spans`. Returns false if one is neither a string nor a number.
pub fn take_arguments(lua: &Lua, bytes: &mut Vec<u8>, spans: &mut Vec<Span>) -> LuaResult<bool> {
    bytes.clear();
    spans.clear();
    for argument in lua.arguments() {
        let start = bytes.len() as u32;
        match *argument {
            LuaValue::String(string) => {
                lua.charge(1 + prices::of_stored_bytes(string.len() as u64))?;
                memory_hook::before_append(bytes, string.len());
                bytes.extend_from_slice(lua.bytes(string));
            }
            LuaValue::Number(number) => {
                lua.charge(NUMBER_STEPS)?;
                // Adding zero drops the sign of a zero.
                format_double(number + 0.0, bytes);
            }
            _ => return Ok(false),
        }
        spans.push(Span { start, end: bytes.len() as u32 });
    }
    Ok(true)
}

/// An array of strings, as `KEYS` is.
pub fn strings<'a>(lua: &mut Lua, items: impl ExactSizeIterator<Item = &'a [u8]>) -> LuaResult<LuaValue> {
    let table = lua.table(items.len(), 0)?;
    for (at, item) in items.enumerate() {
        let string = lua.string(item)?;
        lua.set_item(table, at + 1, string)?;
    }
    Ok(table.into())
}

/// `{name = value}`.
pub fn tagged(lua: &mut Lua, name: &str, value: LuaValue) -> LuaResult<LuaTable> {
    let table = lua.table(0, 1)?;
    lua.set_field(table, name, value)?;
    Ok(table)
}

/// `{err = text}`. The first word is the error code. A one-word text gets the code `ERR`.
pub fn error_table(lua: &mut Lua, text: &[u8]) -> LuaResult<LuaTable> {
    let text = c_text(text);
    let (code, message) = match memchr::memchr(b' ', text) {
        Some(space) => (&text[..space], &text[space + 1..]),
        None => (&b"ERR"[..], text),
    };
    let start = message.iter().take_while(|byte| is_line_break(byte)).count();
    let text = lua.string(&[code, b" ", without_line_end(&message[start..])].concat())?;
    tagged(lua, "err", text)
}

const fn is_line_break(byte: &u8) -> bool {
    matches!(byte, b'\r' | b'\n')
}

fn without_line_end(text: &[u8]) -> &[u8] {
    &text[..text.len() - text.iter().rev().take_while(|byte| is_line_break(byte)).count()]
}

/// Converts the first RESP value of a command's reply, and advances `reply`.
pub fn value_of_reply(lua: &mut Lua, reply: &mut &[u8]) -> LuaResult<LuaValue> {
    lua.charge(ITEM_STEPS)?;
    let end = reply.iter().position(|byte| *byte == b'\r').expect("commands write whole replies");
    let (kind, line) = (reply[0], &reply[1..end]);
    *reply = &reply[end + 2..];
    let number = parse_i64(line).unwrap_or(0);
    let (name, value) = match (kind, usize::try_from(number)) {
        (b':', _) => return Ok((number as f64).into()),
        (b'#', _) => return Ok((line == b"t").into()),
        (b'_', _) => return Ok(LuaValue::Nil),
        (b'+', _) => ("ok", lua.string(line)?),
        (b',', _) => ("double", parse_double(line).unwrap_or(f64::NAN).into()),
        (b'-', _) => {
            let error = error_table(lua, line)?;
            lua.set_field(error, "ignore_error_stats_update", true.into())?;
            return Ok(error.into());
        }
        (_, Err(_)) => return Ok(false.into()),
        (b'$' | b'=', Ok(length)) => {
            let bytes = &reply[..length];
            *reply = &reply[length + 2..];
            if kind == b'$' {
                return lua.string(bytes);
            }
            let (format, string) = (lua.string(&bytes[..3])?, lua.string(&bytes[4..])?);
            let verbatim = tagged(lua, "string", string)?;
            lua.set_field(verbatim, "format", format)?;
            ("verbatim_string", verbatim.into())
        }
        (b'%' | b'~', Ok(count)) => {
            let table = lua.table(0, 0)?;
            for _ in 0..count {
                let key = value_of_reply(lua, reply)?;
                let value = if kind == b'%' { value_of_reply(lua, reply)? } else { true.into() };
                lua.set(table, key, value)?;
            }
            (if kind == b'%' { "map" } else { "set" }, table.into())
        }
        (_, Ok(count)) => {
            let table = lua.table(count, 0)?;
            for index in 1..=count {
                let item = value_of_reply(lua, reply)?;
                lua.set_item(table, index, item)?;
            }
            return Ok(table.into());
        }
    };
    Ok(tagged(lua, name, value)?.into())
}

/// The error for a value that a script raised.
pub fn error_of(lua: &mut Lua, raised: LuaValue) -> LuaResult<ScriptError> {
    let (before, text) = match raised {
        LuaValue::Table(table) => ("", lua.to_text(lua.field(table, "err"))?),
        value => ("ERR ", Some(lua.display(value)?)),
    };
    let Some(text) = text else { return Ok("ERR unknown error".into()) };
    lua.charge(prices::of_stored_bytes(text.len() as u64))?;
    Ok(ScriptError::quoting(before, lua.bytes(text), ""))
}

/// Writes a script's result as RESP. Each value and byte is charged, because shared tables can expand little memory into a huge reply.
pub struct ResultWriter<'a> {
    pub lua: &'a mut Lua,
    pub out: &'a mut Vec<u8>,
    /// Once `out` is longer, the script runs out of steps.
    pub end: usize,
    /// If `out` would get longer, the script is stopped for lack of working memory.
    pub memory_end: usize,
    pub resp3: bool,
    /// Whether the script selected RESP3 with `redis.setresp(3)`.
    pub has_booleans: bool,
}

impl ResultWriter<'_> {
    /// Appends a value at nesting depth `depth`.
    pub fn value(&mut self, value: LuaValue, depth: usize) -> LuaResult<()> {
        self.lua.charge(if self.out.len() > self.end { self.lua.steps_left() + 1 } else { ITEM_STEPS })?;
        let length = if let LuaValue::String(string) = value { string.len() } else { 0 };
        if self.out.len() + length > self.memory_end {
            return Err(self.lua.stop());
        }
        let string = if depth == DEPTH_MAX { None } else { text(self.lua, value)? };
        memory_hook::before_append(self.out, string.map_or(0, <[u8]>::len) + FRAMING_BYTES);
        let mut reply = ReplyWriter::new(self.out, self.resp3);
        match value {
            _ if depth == DEPTH_MAX => reply.error("ERR reached lua stack limit"),
            LuaValue::String(_) => reply.bulk(string.unwrap_or_default()),
            LuaValue::Boolean(value) if self.has_booleans => reply.boolean(value),
            LuaValue::Boolean(true) => reply.integer(1),
            // An out-of-range number becomes `i64::MIN`, as in Redis on x86.
            LuaValue::Number(number) => reply.integer(if number < i64::MAX as f64 { number as i64 } else { i64::MIN }),
            LuaValue::Table(table) => {
                self.lua.charge(TABLE_STEPS)?;
                if !self.scalar(table)? {
                    self.collection(table, depth + 1)?;
                }
            }
            _ => reply.null(),
        }
        Ok(())
    }

    /// Appends a table that represents a scalar reply. Returns false for any other table.
    fn scalar(&mut self, table: LuaTable) -> LuaResult<bool> {
        let (lua, out) = (&*self.lua, &mut *self.out);
        if let Some(error) = announced_text(lua, lua.field(table, "err"), out)? {
            write_line(b'-', without_line_end(c_text(error)), out);
        } else if let Some(status) = announced_text(lua, lua.field(table, "ok"), out)? {
            write_line(b'+', c_text(status), out);
        } else if let LuaValue::Number(number) = lua.field(table, "double") {
            lua.charge(NUMBER_STEPS)?;
            ReplyWriter::new(out, self.resp3).double(number);
        } else if let Some(digits) = announced_text(lua, lua.field(table, "big_number"), out)? {
            let mut line = Vec::new();
            write_line(b'(', digits, &mut line);
            let mut reply = ReplyWriter::new(out, false);
            if self.resp3 { reply.raw(&line) } else { reply.bulk(&line[1..=digits.len()]) }
        } else if let LuaValue::Table(verbatim) = lua.field(table, "verbatim_string")
            && let Some(format) = text(lua, lua.field(verbatim, "format"))?
            && let Some(string) = announced_text(lua, lua.field(verbatim, "string"), out)?
        {
            let letter = |at| c_text(format).get(at).copied().filter(u8::is_ascii).map_or(' ', char::from);
            ReplyWriter::new(out, self.resp3).verbatim(&(0..3).map(letter).collect::<String>(), string);
        } else {
            return Ok(false);
        }
        Ok(true)
    }

    fn collection(&mut self, table: LuaTable, depth: usize) -> LuaResult<()> {
        if let LuaValue::Table(map) = self.lua.field(table, "map") {
            return self.pairs(map, true, depth);
        }
        if let LuaValue::Table(set) = self.lua.field(table, "set") {
            return self.pairs(set, false, depth);
        }
        let count = (1..).take_while(|index| !self.lua.item(table, *index).is_nil()).count();
        self.lua.charge(count as u64)?;
        ReplyWriter::new(self.out, self.resp3).array(count);
        (1..=count).try_for_each(|index| self.value(self.lua.item(table, index), depth))
    }

    fn pairs(&mut self, table: LuaTable, with_values: bool, depth: usize) -> LuaResult<()> {
        let (mut count, mut last) = (0, LuaValue::Nil);
        while let Some((key, _)) = self.lua.next(table, last)? {
            self.lua.charge(ITEM_STEPS)?;
            (count, last) = (count + 1, key);
        }
        let mut reply = ReplyWriter::new(self.out, self.resp3);
        if with_values {
            reply.map(count)
        } else {
            reply.set(count)
        }
        last = LuaValue::Nil;
        while let Some((key, value)) = self.lua.next(table, last)? {
            self.value(key, depth)?;
            if with_values {
                self.value(value, depth)?;
            }
            last = key;
        }
        Ok(())
    }
}

/// Like [`text`], for a string that will be appended to `out`.
fn announced_text<'a>(lua: &'a Lua, value: LuaValue, out: &Vec<u8>) -> LuaResult<Option<&'a [u8]>> {
    Ok(text(lua, value)?.inspect(|bytes| memory_hook::before_append(out, bytes.len() + FRAMING_BYTES)))
}

/// The bytes of a string value. Charges steps for their length.
pub fn text(lua: &Lua, value: LuaValue) -> LuaResult<Option<&[u8]>> {
    let LuaValue::String(string) = value else { return Ok(None) };
    lua.charge(prices::of_stored_bytes(string.len() as u64))?;
    Ok(Some(lua.bytes(string)))
}
