//! `struct`: packs and unpacks C binary layouts. "Native" always means x86-64, whatever the CPU.

use super::Functions;
use crate::lua::machine::NativeCode::Leaf;
use crate::lua::meter::price;
use crate::lua::numbers::{double_bits, single_bits, to_unsigned};
use crate::lua::{Lua, LuaResult, LuaString, LuaValue, Raised};

const INTEGER_BYTES_MAX: usize = 32;

pub const FUNCTIONS: Functions = &[("pack", Leaf(pack)), ("unpack", Leaf(unpack)), ("size", Leaf(size))];

/// The parser state of a format string.
struct Layout {
    format: LuaString,
    at: usize,
    is_big_endian: bool,
    alignment: usize,
}

struct Field {
    letter: u8,
    /// Padding bytes before the field.
    padding: usize,
    size: usize,
}

fn is_number(letter: u8) -> bool {
    matches!(letter, b'b' | b'B' | b'h' | b'H' | b'i' | b'I' | b'l' | b'L' | b'T' | b'f' | b'd')
}

impl Layout {
    fn of_call(lua: &mut Lua) -> LuaResult<Self> {
        Ok(Self { format: lua.c_string_at(1)?, at: 0, is_big_endian: false, alignment: 1 })
    }

    /// The field that comes after `offset` bytes of data.
    fn next(&mut self, lua: &mut Lua, offset: usize) -> LuaResult<Option<Field>> {
        lua.meter.charge(2)?;
        let Some(&letter) = lua.bytes(self.format).get(self.at) else { return Ok(None) };
        self.at += 1;
        let size = match letter {
            b'b' | b'B' | b'x' => 1,
            b'h' | b'H' => 2,
            b'f' => 4,
            b'l' | b'L' | b'T' | b'd' => 8,
            b'i' | b'I' => self.number(lua, 4)?,
            b'c' => return Ok(Some(Field { letter, padding: 0, size: self.number(lua, 1)? })),
            _ => 0,
        };
        if size > INTEGER_BYTES_MAX {
            return Err(lua.error(format!("integral size {size} is larger than limit of {INTEGER_BYTES_MAX}")));
        }
        let mask = size.clamp(1, self.alignment) - 1;
        Ok(Some(Field { letter, padding: (mask + 1 - (offset & mask)) & mask, size }))
    }

    fn number(&mut self, lua: &mut Lua, default: usize) -> LuaResult<usize> {
        let mut number = None;
        while let Some(digit @ b'0'..=b'9') = lua.bytes(self.format).get(self.at) {
            lua.meter.charge(1)?;
            number = Some(number.unwrap_or(0) * 10 + usize::from(digit - b'0'));
            if number > Some(i32::MAX as usize) {
                return Err(lua.error("integral size overflow"));
            }
            self.at += 1;
        }
        Ok(number.unwrap_or(default))
    }

    /// Handles a format character that consumes no data.
    fn control(&mut self, lua: &mut Lua, letter: u8) -> LuaResult<()> {
        match letter {
            b' ' => {}
            b'<' | b'>' => self.is_big_endian = letter == b'>',
            b'!' => match self.number(lua, 8)? {
                alignment if alignment.is_power_of_two() => self.alignment = alignment,
                other => return Err(lua.error(format!("alignment {other} is not a power of 2"))),
            },
            _ => return Err(lua.bad_argument(1, [b"invalid format option '", &[letter][..], b"'"].concat())),
        }
        Ok(())
    }

    fn write_number(&self, letter: u8, number: f64, place: &mut [u8]) {
        let bits = match letter {
            b'f' => single_bits(number).into(),
            b'd' => double_bits(number),
            _ => to_unsigned(number),
        };
        place.iter_mut().zip(bits.to_le_bytes()).for_each(|(place, byte)| *place = byte);
        if self.is_big_endian {
            place.reverse();
        }
    }

    fn read_number(&self, letter: u8, bytes: &[u8]) -> f64 {
        let add = |bits: u64, byte: &u8| bits << 8 | u64::from(*byte);
        let bits = if self.is_big_endian { bytes.iter().fold(0, add) } else { bytes.iter().rfold(0, add) };
        let sign = u64::MAX.wrapping_shl((8 * bytes.len() as u32).wrapping_sub(1));
        match letter {
            b'f' => f32::from_bits(bits as u32).into(),
            b'd' => f64::from_bits(bits),
            _ if letter.is_ascii_lowercase() && bits & sign != 0 => (bits | sign) as i64 as f64,
            _ => bits as f64,
        }
    }
}

/// In Redis, a nil follows the arguments of `pack`, so the error reports a missing argument as nil.
fn missing(lua: &mut Lua, position: usize, expected: &str) -> Raised {
    lua.bad_argument(position, format!("{expected} expected, got {}", lua.argument(position).type_name()))
}

fn pack(lua: &mut Lua) -> LuaResult<usize> {
    let (mut layout, mut out, mut position) = (Layout::of_call(lua)?, lua.builder(), 1);
    while let Some(Field { letter, padding, size }) = layout.next(lua, out.bytes.len())? {
        match letter {
            b'x' => out.bytes.push(0),
            b'c' | b's' => {
                position += 1;
                let string = lua.to_text(lua.argument(position))?.ok_or_else(|| missing(lua, position, "string"))?;
                lua.require(string.len() >= size, position + 1, "string too short")?;
                lua.append_part(&mut out, string, 0..if size == 0 { string.len() } else { size })?;
                out.bytes.extend((letter == b's').then_some(0));
            }
            _ if is_number(letter) => {
                position += 1;
                let number = lua.to_number(lua.argument(position)).ok_or_else(|| missing(lua, position, "number"))?;
                let start = out.bytes.len() + padding;
                out.bytes.resize(start + size, 0);
                layout.write_number(letter, number, &mut out.bytes[start..]);
            }
            _ => layout.control(lua, letter)?,
        }
        lua.pay(&mut out, 0)?;
    }
    lua.give_built(out)
}

fn unpack(lua: &mut Lua) -> LuaResult<usize> {
    let (mut layout, data, first) = (Layout::of_call(lua)?, lua.string_at(2)?, lua.thread.top);
    let start = lua.optional(3, Lua::long_at)?.unwrap_or(1) as usize;
    lua.require(start > 0, 3, "offset must be 1 or greater")?;
    let mut at = start - 1;
    let require_data =
        |lua: &mut Lua, at: usize, size| lua.require(at.saturating_add(size) <= data.len(), 2, "data string too short");
    while let Some(Field { letter, padding, mut size }) = layout.next(lua, at)? {
        at = at.saturating_add(padding);
        require_data(lua, at, size)?;
        lua.require_room(2, "too many results")?;
        match letter {
            b'x' => {}
            b'c' => {
                if size == 0 {
                    let previous =
                        lua.thread.stack[first..lua.thread.top].last().and_then(|value| lua.to_number(*value));
                    size =
                        to_unsigned(previous.ok_or_else(|| lua.error("format 'c0' needs a previous size"))?) as usize;
                    lua.thread.top -= 1;
                    require_data(lua, at, size)?;
                }
                lua.push(lua.substring(data, at..at + size))?;
            }
            b's' => {
                let len = memchr::memchr(0, &lua.bytes(data)[at..]);
                lua.meter.spend(len.unwrap_or(data.len()) / price::BULK_BYTES_PER_STEP);
                size = len.ok_or_else(|| lua.error("unfinished string in data"))? + 1;
                lua.push(lua.substring(data, at..at + size - 1))?;
            }
            _ if is_number(letter) => lua.push(layout.read_number(letter, &lua.bytes(data)[at..at + size]))?,
            _ => layout.control(lua, letter)?,
        }
        at += size;
    }
    lua.push(LuaValue::Number((at + 1) as i64 as f64))?;
    Ok(lua.thread.top - first)
}

fn size(lua: &mut Lua) -> LuaResult<usize> {
    let (mut layout, mut total) = (Layout::of_call(lua)?, 0);
    while let Some(Field { letter, padding, size }) = layout.next(lua, total)? {
        lua.require(letter != b's', 1, "option 's' has no fixed size")?;
        lua.require(letter != b'c' || size > 0, 1, "option 'c0' has no fixed size")?;
        if !letter.is_ascii_alphanumeric() {
            layout.control(lua, letter)?;
        }
        total += padding + size;
    }
    lua.give(total as f64)
}
