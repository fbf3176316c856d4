//! The `string` table, and its functions that need neither patterns nor formats. Only ASCII letters count as letters.

use std::ops::Range;

use super::{Functions, format, search};
use crate::lua::machine::NativeCode::{Calling, Leaf};
use crate::lua::meter::MemoryArea;
use crate::lua::{Lua, LuaResult, LuaString, LuaValue};

pub const FUNCTIONS: Functions = &[
    ("byte", Leaf(byte)),
    ("char", Leaf(char)),
    ("dump", Leaf(dump)),
    ("find", Leaf(search::find)),
    ("format", Leaf(format::format)),
    ("gmatch", Leaf(search::gmatch)),
    ("gsub", Calling(search::gsub)),
    ("len", Leaf(|lua| lua.string_at(1).and_then(|string| lua.give(f64::from(string.len))))),
    ("lower", Leaf(|lua| changed(lua, <[u8]>::make_ascii_lowercase))),
    ("match", Leaf(search::first_match)),
    ("rep", Leaf(rep)),
    ("reverse", Leaf(|lua| changed(lua, <[u8]>::reverse))),
    ("sub", Leaf(sub)),
    ("upper", Leaf(|lua| changed(lua, <[u8]>::make_ascii_uppercase))),
];

/// The bytes from `first` to `last`, which count from 1, or from the end if they are negative.
pub fn span(string: LuaString, first: i64, last: i64) -> Range<usize> {
    let len = i64::from(string.len);
    let absolute = |position: i64| if position < 0 { position + len + 1 } else { position };
    let start = (absolute(first) - 1).clamp(0, len);
    start as usize..absolute(last).clamp(start, len) as usize
}

fn byte(lua: &mut Lua) -> LuaResult<usize> {
    let (string, first) = (lua.string_at(1)?, lua.optional(2, Lua::long_at)?.unwrap_or(1));
    let span = span(string, first, lua.optional(3, Lua::long_at)?.unwrap_or(first));
    lua.require_room(span.len(), "string slice too long")?;
    lua.meter.touch(MemoryArea::Text(string.start + span.start as u32));
    lua.meter.spend(span.len());
    span.clone().try_for_each(|at| lua.push(f64::from(lua.bytes(string)[at])))?;
    Ok(span.len())
}

fn char(lua: &mut Lua) -> LuaResult<usize> {
    let mut out = lua.builder();
    for position in 1..=lua.arguments().len() {
        lua.meter.charge(1)?;
        let code = lua.int_at(position)?;
        out.bytes.push(u8::try_from(code).map_err(|_| lua.bad_argument(position, "invalid value"))?);
    }
    lua.give_built(out)
}

fn changed(lua: &mut Lua, change: fn(&mut [u8])) -> LuaResult<usize> {
    let (string, mut out) = (lua.string_at(1)?, lua.builder());
    lua.append(&mut out, string)?;
    change(&mut out.bytes);
    lua.give_built(out)
}

/// Returns only the signature of C Lua's bytecode. Redis never loads a dump, so the rest would be useless.
fn dump(lua: &mut Lua) -> LuaResult<usize> {
    match lua.function_at(1)? {
        LuaValue::Function(function) if lua.closure(function).is_some() => lua.give_bytes(b"\x1bLuaQ"),
        _ => Err(lua.error("unable to dump given function")),
    }
}

fn rep(lua: &mut Lua) -> LuaResult<usize> {
    let (string, times) = (lua.string_at(1)?, lua.int_at(2)?.max(0));
    lua.strings.repeat(string, times as usize, &mut lua.meter).and_then(|repeated| lua.give(repeated))
}

fn sub(lua: &mut Lua) -> LuaResult<usize> {
    let (string, first, last) = (lua.string_at(1)?, lua.long_at(2)?, lua.optional(3, Lua::long_at)?.unwrap_or(-1));
    lua.give(lua.substring(string, span(string, first, last)))
}
