//! `cjson` settings and `cjson.encode`. Settings last only for one run. In Redis they persist, and affect other scripts' results.

use std::ops::RangeInclusive;

use Setting::{Integer, Switch};

use super::arguments::{NATIVE_VALUES_MAX, StringBuilder};
use super::{Functions, json_decode};
use crate::lua::machine::Metamethod;
use crate::lua::machine::NativeCode::Leaf;
use crate::lua::meter::{price, size};
use crate::lua::{Lua, LuaResult, LuaTable, LuaValue, Raised, numbers};

const INT_MAX: usize = i32::MAX as usize;
const OFF_ON: &[&str] = &["off", "on"];

const FUNCTIONS: Functions = &[
    ("encode", Leaf(encode)),
    ("decode", Leaf(json_decode::decode)),
    ("encode_sparse_array", Leaf(encode_sparse_array)),
    ("encode_max_depth", Leaf(|lua| configure(lua, &[Integer(|all| &mut all.encode_depth, 1..=INT_MAX)]))),
    ("decode_max_depth", Leaf(|lua| configure(lua, &[Integer(|all| &mut all.decode_depth, 1..=INT_MAX)]))),
    ("encode_number_precision", Leaf(|lua| configure(lua, &[Integer(|all| &mut all.precision, 1..=14)]))),
    ("encode_keep_buffer", Leaf(|lua| configure(lua, &[Switch(|all| &mut all.keep_buffer, OFF_ON)]))),
    (
        "encode_invalid_numbers",
        Leaf(|lua| configure(lua, &[Switch(|all| &mut all.encode_invalid, &["off", "on", "null"])])),
    ),
    ("decode_invalid_numbers", Leaf(|lua| configure(lua, &[Switch(|all| &mut all.decode_invalid, OFF_ON)]))),
    ("new", Leaf(|lua| instance(lua).and_then(|table| lua.give(table)))),
];

const ARRAY_FUNCTIONS: Functions =
    &[("decode_array_with_array_mt", Leaf(|lua| configure(lua, &[Switch(|all| &mut all.marks_arrays, OFF_ON)])))];
/// A table is encoded as an array if its metatable has this field.
const ARRAY_MARK: &str = "__is_cjson_array";
/// The longest chain of `__index` tables in which that field is searched.
const INHERITANCE_MAX: usize = 100;

/// A switch is stored as the index of its keyword: 0 for off, 1 for on.
#[derive(Clone, Copy)]
pub struct JsonSettings {
    sparse_as_object: usize,
    sparse_ratio: usize,
    sparse_safe: usize,
    encode_depth: usize,
    pub decode_depth: usize,
    precision: usize,
    /// Has no effect that a script can observe.
    keep_buffer: usize,
    encode_invalid: usize,
    pub decode_invalid: usize,
    pub marks_arrays: usize,
}

impl JsonSettings {
    pub const DEFAULT: Self = Self {
        sparse_as_object: 0,
        sparse_ratio: 2,
        sparse_safe: 10,
        encode_depth: 1000,
        decode_depth: 1000,
        precision: 14,
        keep_buffer: 1,
        encode_invalid: 0,
        decode_invalid: 1,
        marks_arrays: 0,
    };

    /// The settings for the current call of `encode` or `decode`.
    pub fn of_call(lua: &mut Lua) -> LuaResult<Self> {
        lua.require(lua.arguments().len() == 1, 1, "expected 1 argument")?;
        lua.meter.spend(price::ALLOCATION);
        Ok(lua.library.json[lua.native_state()])
    }
}

enum Setting {
    Integer(fn(&mut JsonSettings) -> &mut usize, RangeInclusive<usize>),
    Switch(fn(&mut JsonSettings) -> &mut usize, &'static [&'static str]),
}

/// Creates an instance of the library with its own settings.
pub fn instance(lua: &mut Lua) -> LuaResult<LuaTable> {
    lua.meter.allocate(size::TABLE)?;
    let table = lua.table(0, 0)?;
    lua.add_functions(table, FUNCTIONS, lua.library.json.len())?;
    if lua.library.json_array.is_some() {
        lua.add_functions(table, ARRAY_FUNCTIONS, lua.library.json.len())?;
    }
    lua.library.json.push(JsonSettings::DEFAULT);
    lua.set_field(table, "null", LuaValue::Null)?;
    lua.add_texts(table, &[("_NAME", "cjson"), ("_VERSION", "2.1.0")]).map(|()| table)
}

impl Lua {
    /// Lets cjson mark tables as arrays by a metatable, so that an empty array survives decoding and encoding. Call it before sealing.
    pub fn add_json_arrays(&mut self) -> LuaResult<()> {
        let metatable = self.table(0, 1)?;
        self.set_field(metatable, ARRAY_MARK, true.into())?;
        self.library.json_array = Some(metatable);
        let LuaValue::Table(json) = self.field(self.globals(), "cjson") else { unreachable!("cjson is installed") };
        self.add_functions(json, ARRAY_FUNCTIONS, 0)
    }

    fn is_json_array(&self, table: LuaTable) -> LuaResult<bool> {
        let mut next = self.library.json_array.and(self.contents(table).metatable);
        for _ in 0..INHERITANCE_MAX {
            let Some(class) = next else { break };
            self.meter.charge(price::ALLOCATION)?;
            match self.field(class, ARRAY_MARK) {
                LuaValue::Nil => {}
                mark => return Ok(!matches!(mark, LuaValue::Boolean(false))),
            }
            let parent = self.metamethod(class.into(), Metamethod::Index);
            next = if let LuaValue::Table(parent) = parent { Some(parent) } else { None };
        }
        Ok(false)
    }
}

fn encode_sparse_array(lua: &mut Lua) -> LuaResult<usize> {
    let (ratio, safe) =
        (Integer(|all| &mut all.sparse_ratio, 0..=INT_MAX), Integer(|all| &mut all.sparse_safe, 0..=INT_MAX));
    configure(lua, &[Switch(|all| &mut all.sparse_as_object, OFF_ON), ratio, safe])
}

/// Updates the settings that have an argument, and returns all their values.
fn configure(lua: &mut Lua, settings: &[Setting]) -> LuaResult<usize> {
    lua.require(lua.arguments().len() <= settings.len(), settings.len() + 1, "found too many arguments")?;
    let instance = lua.native_state();
    for (position, setting) in (1..).zip(settings) {
        let (Integer(field, _) | Switch(field, _)) = setting;
        let value = match (setting, lua.argument(position)) {
            (_, LuaValue::Nil) => *field(&mut lua.library.json[instance]),
            (Switch(..), LuaValue::Boolean(is_on)) => is_on.into(),
            (Switch(_, words), _) => lua.choice_at(position, words)?,
            (Integer(_, range), _) => {
                Some(lua.int_at(position)? as usize).filter(|value| range.contains(value)).ok_or_else(|| {
                    lua.bad_argument(1, format!("expected integer between {} and {}", range.start(), range.end()))
                })?
            }
        };
        *field(&mut lua.library.json[instance]) = value;
        match setting {
            Integer(..) => lua.give(value as f64),
            Switch(..) if value < 2 => lua.give(value == 1),
            Switch(_, words) => lua.give_bytes(words[value].as_bytes()),
        }?;
    }
    Ok(settings.len())
}

fn encode(lua: &mut Lua) -> LuaResult<usize> {
    let (settings, mut next) = (JsonSettings::of_call(lua)?, Some(lua.argument(1)));
    let mut encoder = Encoder { out: lua.builder(), lua, settings, open: Vec::new() };
    while let Some(value) = next {
        encoder.value(value)?;
        next = encoder.next_value()?;
    }
    encoder.lua.give_built(encoder.out)
}

struct Encoder<'a> {
    lua: &'a mut Lua,
    settings: JsonSettings,
    out: StringBuilder,
    open: Vec<OpenTable>,
}

struct OpenTable {
    table: LuaTable,
    /// `None` for an object.
    array_len: Option<usize>,
    position: usize,
}

impl Encoder<'_> {
    /// Writes a value. For a table, writes only the opening bracket.
    fn value(&mut self, value: LuaValue) -> LuaResult<()> {
        self.lua.pay(&mut self.out, 0)?;
        let text: &[u8] = match value {
            LuaValue::Nil | LuaValue::Null => b"null",
            LuaValue::Boolean(true) => b"true",
            LuaValue::Boolean(false) => b"false",
            LuaValue::String(string) => return self.lua.append_quoted(&mut self.out, string, escape),
            LuaValue::Number(number) => match self.settings.encode_invalid {
                0 if !number.is_finite() => return Err(self.refuse(value, "must not be NaN or Inf")),
                1 if number.is_nan() => b"nan",
                2 if !number.is_finite() => b"null",
                _ => {
                    numbers::format_general(number, self.settings.precision, &mut self.out.bytes);
                    return self.lua.meter.charge(numbers::format_steps(number, self.settings.precision));
                }
            },
            LuaValue::Table(table) => {
                if self.open.len() >= self.settings.encode_depth.min(NATIVE_VALUES_MAX) {
                    return Err(self
                        .lua
                        .error(format!("Cannot serialise, excessive nesting ({})", self.open.len() + 1)));
                }
                let array_len = self.array_len(table)?;
                self.open.push(OpenTable { table, array_len, position: 0 });
                if array_len.is_some() { b"[" } else { b"{" }
            }
            _ => return Err(self.refuse(value, "type not supported")),
        };
        self.out.bytes.extend_from_slice(text);
        Ok(())
    }

    /// Writes everything that precedes the next value: closing brackets, a comma, a key.
    fn next_value(&mut self) -> LuaResult<Option<LuaValue>> {
        while let Some(OpenTable { table, array_len, position }) = self.open.last_mut() {
            let is_first = *position == 0;
            let member = match *array_len {
                Some(len) if *position == len => None,
                Some(_) => {
                    *position += 1;
                    Some((LuaValue::Nil, self.lua.element(*table, *position as i64)?))
                }
                None => self.lua.advance(*table, position)?,
            };
            let Some((key, value)) = member else {
                self.out.bytes.push(if array_len.is_some() { b']' } else { b'}' });
                self.open.pop();
                continue;
            };
            if !is_first {
                self.out.bytes.push(b',');
            }
            return self.key(key).map(|()| Some(value));
        }
        Ok(None)
    }

    fn key(&mut self, key: LuaValue) -> LuaResult<()> {
        let quote = match key {
            LuaValue::Nil => return Ok(()),
            LuaValue::Number(_) => Some(b'"'),
            LuaValue::String(_) => None,
            _ => return Err(self.refuse(key, "table key must be a number or string")),
        };
        self.out.bytes.extend(quote);
        self.value(key)?;
        self.out.bytes.extend(quote);
        self.out.bytes.push(b':');
        Ok(())
    }

    fn array_len(&mut self, table: LuaTable) -> LuaResult<Option<usize>> {
        if self.lua.is_json_array(table)? {
            return Ok(Some(self.lua.length(table)));
        }
        let Some((count, greatest)) = self.lua.count_indexes(table)? else { return Ok(None) };
        let JsonSettings { sparse_as_object, sparse_ratio, sparse_safe, .. } = self.settings;
        let is_sparse = sparse_ratio > 0 && greatest > count * sparse_ratio && greatest > sparse_safe;
        if is_sparse && sparse_as_object == 0 {
            return Err(self.refuse(table.into(), "excessively sparse array"));
        }
        Ok((count > 0 && !is_sparse).then_some(greatest))
    }

    fn refuse(&mut self, value: LuaValue, why: &str) -> Raised {
        self.lua.error(format!("Cannot serialise {}: {why}", value.type_name()))
    }
}

#[inline]
fn escape(byte: u8, out: &mut Vec<u8>) {
    let hex = |digit: u8| b"0123456789abcdef"[usize::from(digit)];
    match byte {
        b'"' | b'\\' | b'/' => out.extend_from_slice(&[b'\\', byte]),
        8 | 9 | 10 | 12 | 13 => out.extend_from_slice(&[b'\\', b"btnvfr"[usize::from(byte - 8)]]),
        0..32 | 127 => out.extend_from_slice(&[b'\\', b'u', b'0', b'0', hex(byte >> 4), hex(byte & 15)]),
        _ => out.push(byte),
    }
}
