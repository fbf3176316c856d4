//! `math`. Functions that IEEE 754 does not specify exactly come from the `libm` crate, never from the system, to keep them deterministic.

use super::Functions;
use crate::lua::machine::NativeCode::Leaf;
use crate::lua::meter::price;
use crate::lua::{Lua, LuaResult};

const RADIANS_PER_DEGREE: f64 = std::f64::consts::PI / 180.0;

pub const FUNCTIONS: Functions = &[
    ("abs", Leaf(|lua| exact(lua, f64::abs))),
    ("acos", Leaf(|lua| transcendental(lua, libm::acos))),
    ("asin", Leaf(|lua| transcendental(lua, libm::asin))),
    ("atan2", Leaf(|lua| of_two(lua, libm::atan2))),
    ("atan", Leaf(|lua| transcendental(lua, libm::atan))),
    ("ceil", Leaf(|lua| exact(lua, f64::ceil))),
    ("cosh", Leaf(|lua| transcendental(lua, libm::cosh))),
    ("cos", Leaf(|lua| transcendental(lua, libm::cos))),
    ("deg", Leaf(|lua| exact(lua, |radians| radians / RADIANS_PER_DEGREE))),
    ("exp", Leaf(|lua| transcendental(lua, libm::exp))),
    ("floor", Leaf(|lua| exact(lua, f64::floor))),
    ("fmod", Leaf(|lua| of_two(lua, libm::fmod))),
    ("frexp", Leaf(frexp)),
    ("ldexp", Leaf(ldexp)),
    ("log10", Leaf(|lua| transcendental(lua, libm::log10))),
    ("log", Leaf(|lua| transcendental(lua, libm::log))),
    ("max", Leaf(|lua| extreme(lua, |number, best| number > best))),
    ("min", Leaf(|lua| extreme(lua, |number, best| number < best))),
    ("modf", Leaf(modf)),
    ("pow", Leaf(|lua| of_two(lua, libm::pow))),
    ("rad", Leaf(|lua| exact(lua, |degrees| degrees * RADIANS_PER_DEGREE))),
    ("random", Leaf(random)),
    ("randomseed", Leaf(randomseed)),
    ("sinh", Leaf(|lua| transcendental(lua, libm::sinh))),
    ("sin", Leaf(|lua| transcendental(lua, libm::sin))),
    ("sqrt", Leaf(|lua| exact(lua, f64::sqrt))),
    ("tanh", Leaf(|lua| transcendental(lua, libm::tanh))),
    ("tan", Leaf(|lua| transcendental(lua, libm::tan))),
];

/// POSIX's `lrand48`, which Redis gives its scripts.
#[derive(Default)]
pub struct Rand48(u64);

impl Rand48 {
    pub fn new(seed: i32) -> Self {
        Self(u64::from(seed as u32) << 16 | 0x330e)
    }

    /// The next random number, at least 0 and less than 1.
    fn fraction(&mut self) -> f64 {
        self.0 = self.0.wrapping_mul(0x5_deec_e66d).wrapping_add(11) & ((1 << 48) - 1);
        f64::from((self.0 >> 17) as i32 % i32::MAX) / f64::from(i32::MAX)
    }
}

fn exact(lua: &mut Lua, function: impl Fn(f64) -> f64) -> LuaResult<usize> {
    lua.number_at(1).and_then(|number| lua.give(function(number)))
}

fn transcendental(lua: &mut Lua, function: fn(f64) -> f64) -> LuaResult<usize> {
    lua.meter.spend(price::TRANSCENDENTAL);
    exact(lua, function)
}

fn of_two(lua: &mut Lua, function: fn(f64, f64) -> f64) -> LuaResult<usize> {
    // C leaves the order of the argument checks unspecified. Builds for x86-64 check the last argument first.
    let second = lua.number_at(2)?;
    lua.meter.spend(price::TRANSCENDENTAL);
    exact(lua, |first| function(first, second))
}

fn frexp(lua: &mut Lua) -> LuaResult<usize> {
    let (fraction, exponent) = libm::frexp(lua.number_at(1)?);
    lua.give_all(&[fraction.into(), f64::from(exponent).into()])
}

fn ldexp(lua: &mut Lua) -> LuaResult<usize> {
    let exponent = lua.int_at(2)?;
    exact(lua, |fraction| libm::ldexp(fraction, exponent as i32))
}

fn modf(lua: &mut Lua) -> LuaResult<usize> {
    let (fraction, whole) = libm::modf(lua.number_at(1)?);
    lua.give_all(&[whole.into(), fraction.into()])
}

fn extreme(lua: &mut Lua, beats: impl Fn(f64, f64) -> bool) -> LuaResult<usize> {
    let mut best = lua.number_at(1)?;
    for position in 2..=lua.arguments().len() {
        lua.meter.charge(1)?;
        let number = lua.number_at(position)?;
        if beats(number, best) {
            best = number;
        }
    }
    lua.give(best)
}

fn random(lua: &mut Lua) -> LuaResult<usize> {
    let (fraction, count) = (lua.library.random.fraction(), lua.arguments().len());
    let (low, high) = match count {
        0 => return lua.give(fraction),
        1 => (1, lua.int_at(1)?),
        2 => (lua.int_at(1)?, lua.int_at(2)?),
        _ => return Err(lua.error("wrong number of arguments")),
    };
    lua.require(low <= high, count, "interval is empty")?;
    lua.give((fraction * f64::from((high - low + 1) as i32)).floor() + low as f64)
}

fn randomseed(lua: &mut Lua) -> LuaResult<usize> {
    lua.library.random = Rand48::new(lua.int_at(1)? as i32);
    Ok(0)
}
