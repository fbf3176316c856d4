//! `cmsgpack`: MessagePack without the bin and ext types, as in Redis. Unpacked strings share the bytes of the input.

use std::ops::Range;

use super::Functions;
use super::arguments::StringBuilder;
use crate::lua::machine::NativeCode::Leaf;
use crate::lua::meter::{MemoryArea, price};
use crate::lua::numbers::{double_bits, single_bits, to_signed};
use crate::lua::{Lua, LuaResult, LuaString, LuaTable, LuaValue};

/// Tables nested deeper than this are packed as nil, which terminates cycles.
const PACKED_DEPTH_MAX: usize = 16;

pub const FUNCTIONS: Functions = &[
    ("pack", Leaf(pack)),
    ("unpack", Leaf(|lua| unpack(lua, 0, None))),
    ("unpack_one", Leaf(|lua| lua.optional(2, Lua::long_at).and_then(|offset| unpack(lua, 1, offset)))),
    ("unpack_limit", Leaf(unpack_limit)),
];

fn pack(lua: &mut Lua) -> LuaResult<usize> {
    let count = lua.arguments().len();
    lua.require(count > 0, 0, "MessagePack pack needs input.")?;
    lua.require(lua.has_room(count), 0, "Too many arguments for MessagePack pack.")?;
    let mut out = lua.builder();
    (1..=count).try_for_each(|position| pack_value(lua, lua.argument(position), 0, &mut out))?;
    lua.give_built(out)
}

fn pack_value(lua: &mut Lua, value: LuaValue, depth: usize, out: &mut StringBuilder) -> LuaResult<()> {
    match value {
        LuaValue::Boolean(truth) => out.bytes.push(0xc2 + u8::from(truth)),
        LuaValue::Number(number) => pack_number(number, &mut out.bytes),
        LuaValue::String(string) => {
            let (tag, bytes) = match string.len {
                0..32 => (0xa0 | string.len as u8, 0),
                32..=0xff => (0xd9, 1),
                0x100..=0xffff => (0xda, 2),
                _ => (0xdb, 4),
            };
            write_tagged(tag, string.len.into(), bytes, &mut out.bytes);
            lua.meter.touch(MemoryArea::Text(string.start));
            lua.append(out, string)?;
        }
        LuaValue::Table(table) if depth < PACKED_DEPTH_MAX => pack_table(lua, table, depth + 1, out)?,
        _ => out.bytes.push(0xc0),
    }
    lua.pay(out, 0)
}

fn pack_table(lua: &mut Lua, table: LuaTable, depth: usize, out: &mut StringBuilder) -> LuaResult<()> {
    if let Some((len, _)) = lua.count_indexes(table)?.filter(|(count, greatest)| count == greatest) {
        write_count(0x90, 0xdc, len, &mut out.bytes);
        return (1..=len as i64).try_for_each(|index| pack_value(lua, lua.element(table, index)?, depth, out));
    }
    let (mut position, mut count) = (0, 0);
    while lua.advance(table, &mut position)?.is_some() {
        count += 1;
    }
    write_count(0x80, 0xde, count, &mut out.bytes);
    position = 0;
    while let Some((key, value)) = lua.advance(table, &mut position)? {
        pack_value(lua, key, depth, out)?;
        pack_value(lua, value, depth, out)?;
    }
    Ok(())
}

fn pack_number(number: f64, out: &mut Vec<u8>) {
    let integer = to_signed(number);
    if integer as f64 == number {
        let (tag, bytes) = match integer {
            -32..0x80 => (integer as u8, 0),
            0x80..=0xff => (0xcc, 1),
            0x100..=0xffff => (0xcd, 2),
            0x1_0000..=0xffff_ffff => (0xce, 4),
            0x1_0000_0000.. => (0xcf, 8),
            -0x80..-32 => (0xd0, 1),
            -0x8000..-0x80 => (0xd1, 2),
            -0x8000_0000..-0x8000 => (0xd2, 4),
            _ => (0xd3, 8),
        };
        write_tagged(tag, integer as u64, bytes, out);
    } else if f64::from(number as f32) == number {
        write_tagged(0xca, single_bits(number).into(), 4, out);
    } else {
        write_tagged(0xcb, double_bits(number), 8, out);
    }
}

fn write_count(short_tag: u8, long_tag: u8, count: usize, out: &mut Vec<u8>) {
    match count {
        0..16 => out.push(short_tag | count as u8),
        16..=0xffff => write_tagged(long_tag, count as u64, 2, out),
        _ => write_tagged(long_tag + 1, count as u64, 4, out),
    }
}

fn write_tagged(tag: u8, value: u64, bytes: usize, out: &mut Vec<u8>) {
    out.push(tag);
    out.extend_from_slice(&value.to_be_bytes()[8 - bytes..]);
}

fn unpack_limit(lua: &mut Lua) -> LuaResult<usize> {
    let (limit, offset) = (lua.long_at(2)?, lua.optional(3, Lua::long_at)?);
    unpack(lua, limit, offset)
}

/// Without a limit or offset, returns all values. Otherwise the first result is the offset of the remaining input, or -1 at the end.
fn unpack(lua: &mut Lua, limit: i64, offset: Option<i64>) -> LuaResult<usize> {
    let (input, offset) = (lua.string_at(1)?, offset.unwrap_or(0));
    let (len, shown) = (input.len(), offset as i32);
    if offset < 0 || limit < 0 {
        return Err(lua.error(format!("Invalid request to unpack with offset of {shown} and limit of {len}.")));
    } else if offset as usize > len {
        return Err(lua.error(format!("Start offset {shown} greater than input length {len}.")));
    }
    let (wants_all, first) = (limit == 0 && offset == 0, lua.thread.top);
    if !wants_all {
        lua.push(-1.0)?;
    }
    lua.meter.spend(price::ALLOCATION);
    let (mut unpacker, mut count) = (Unpacker { lua, input, at: offset as usize, open: Vec::new() }, 0);
    while unpacker.at < len && (wants_all || count < limit) {
        unpacker.value().and_then(|value| unpacker.lua.push(value))?;
        count += 1;
    }
    if unpacker.at < len {
        unpacker.lua.thread.stack[first] = LuaValue::Number(unpacker.at as f64);
    }
    Ok(lua.thread.top - first)
}

struct Unpacker<'a> {
    lua: &'a mut Lua,
    input: LuaString,
    at: usize,
    open: Vec<OpenTable>,
}

struct OpenTable {
    table: LuaTable,
    is_map: bool,
    len: u64,
    filled: u64,
    /// The key of a map entry whose value is being read.
    key: Option<LuaValue>,
}

impl Unpacker<'_> {
    fn value(&mut self) -> LuaResult<LuaValue> {
        let mut complete = None;
        loop {
            let Some(value) = complete.take() else {
                complete = self.element()?;
                continue;
            };
            let Some(open) = self.open.last_mut() else { return Ok(value) };
            if open.is_map && open.key.is_none() {
                open.key = Some(value);
                continue;
            }
            open.filled += 1;
            self.lua.set(open.table, open.key.take().unwrap_or(LuaValue::Number(open.filled as f64)), value)?;
            complete = self.open.pop_if(|open| open.filled == open.len).map(|open| open.table.into());
        }
    }

    /// Reads one element. Returns `None` if it opens a table.
    fn element(&mut self) -> LuaResult<Option<LuaValue>> {
        self.lua.meter.charge(2)?;
        let tag = self.integer(1)? as u8;
        self.lua.require_room(
            2 * self.open.len() + 1,
            "too many return values at once; use unpack_one or unpack_limit instead.",
        )?;
        Ok(Some(match tag {
            0..0x80 | 0xe0.. => f64::from(tag as i8).into(),
            0x80..0xa0 => return self.table(tag < 0x90, (tag & 15).into()),
            0xa0..0xc0 => self.string((tag & 31).into())?,
            0xc0 => LuaValue::Nil,
            0xc2 | 0xc3 => (tag == 0xc3).into(),
            0xca => f64::from(f32::from_bits(self.integer(4)? as u32)).into(),
            0xcb => f64::from_bits(self.integer(8)?).into(),
            // Redis reads unsigned integers from 2^63 up as negative.
            0xcc..=0xcf => (self.integer(1 << (tag - 0xcc))? as i64 as f64).into(),
            0xd0..=0xd3 => {
                let bytes = 1 << (tag - 0xd0);
                let unused_bits = 64 - 8 * bytes;
                (((self.integer(bytes)? << unused_bits) as i64 >> unused_bits) as f64).into()
            }
            0xd9..=0xdb => self.integer(1 << (tag - 0xd9)).and_then(|len| self.string(len))?,
            0xdc..=0xdf => return self.integer(2 << (tag & 1)).and_then(|len| self.table(tag >= 0xde, len)),
            _ => return Err(self.lua.error("Bad data format in input.")),
        }))
    }

    fn table(&mut self, is_map: bool, len: u64) -> LuaResult<Option<LuaValue>> {
        let table = self.lua.table(0, 0)?;
        if len > 0 {
            self.open.push(OpenTable { table, is_map, len, filled: 0, key: None });
        }
        Ok((len == 0).then_some(table.into()))
    }

    fn take(&mut self, len: usize) -> LuaResult<Range<usize>> {
        if len > self.input.len() - self.at {
            return Err(self.lua.error("Missing bytes in input."));
        }
        self.at += len;
        Ok(self.at - len..self.at)
    }

    fn integer(&mut self, bytes: usize) -> LuaResult<u64> {
        let range = self.take(bytes)?;
        Ok(self.lua.bytes(self.input)[range].iter().fold(0, |value, byte| value << 8 | u64::from(*byte)))
    }

    fn string(&mut self, len: u64) -> LuaResult<LuaValue> {
        self.take(len as usize).map(|range| self.lua.substring(self.input, range))
    }
}
