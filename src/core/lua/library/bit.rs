//! `bit`, compatible with LuaBitOp: numbers are rounded and reduced modulo 2^32, and results are signed.

use super::Functions;
use crate::lua::machine::NativeCode::Leaf;
use crate::lua::numbers::double_bits;
use crate::lua::{Lua, LuaResult};

/// Adding this to a number leaves the rounded integer in the low bits of the sum.
const ROUNDER: f64 = (3u64 << 51) as f64;

pub const FUNCTIONS: Functions = &[
    ("tobit", Leaf(|lua| unary(lua, |bits| bits))),
    ("bnot", Leaf(|lua| unary(lua, |bits| !bits))),
    ("band", Leaf(|lua| fold(lua, |a, b| a & b))),
    ("bor", Leaf(|lua| fold(lua, |a, b| a | b))),
    ("bxor", Leaf(|lua| fold(lua, |a, b| a ^ b))),
    ("lshift", Leaf(|lua| shift(lua, i32::wrapping_shl))),
    ("rshift", Leaf(|lua| shift(lua, |bits, by| (bits as u32).wrapping_shr(by) as i32))),
    ("arshift", Leaf(|lua| shift(lua, i32::wrapping_shr))),
    ("rol", Leaf(|lua| shift(lua, i32::rotate_left))),
    ("ror", Leaf(|lua| shift(lua, i32::rotate_right))),
    ("bswap", Leaf(|lua| unary(lua, i32::swap_bytes))),
    ("tohex", Leaf(tohex)),
];

fn bits_at(lua: &mut Lua, position: usize) -> LuaResult<i32> {
    lua.number_at(position).map(|number| double_bits(number + ROUNDER) as i32)
}

fn unary(lua: &mut Lua, function: impl Fn(i32) -> i32) -> LuaResult<usize> {
    bits_at(lua, 1).and_then(|bits| lua.give(f64::from(function(bits))))
}

fn fold(lua: &mut Lua, function: impl Fn(i32, i32) -> i32) -> LuaResult<usize> {
    let mut bits = bits_at(lua, 1)?;
    for position in (2..=lua.arguments().len()).rev() {
        lua.meter.charge(1)?;
        bits = function(bits, bits_at(lua, position)?);
    }
    lua.give(f64::from(bits))
}

fn shift(lua: &mut Lua, function: impl Fn(i32, u32) -> i32) -> LuaResult<usize> {
    let (bits, by) = (bits_at(lua, 1)?, bits_at(lua, 2)?);
    lua.give(f64::from(function(bits, by as u32)))
}

fn tohex(lua: &mut Lua) -> LuaResult<usize> {
    let bits = bits_at(lua, 1)?;
    let width = if lua.arguments().len() < 2 { 8 } else { bits_at(lua, 2)? };
    let alphabet = if width < 0 { b"0123456789ABCDEF" } else { b"0123456789abcdef" };
    let digits: [u8; 8] = std::array::from_fn(|at| alphabet[(bits >> (28 - 4 * at)) as usize & 15]);
    lua.give_bytes(&digits[8 - width.unsigned_abs().min(8) as usize..])
}
