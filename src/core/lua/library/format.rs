//! `string.format`, with the conversions of C's `printf`.

use std::io::Write;

use super::arguments::StringBuilder;
use crate::lua::strings::before_nul;
use crate::lua::{Lua, LuaResult, numbers};

const CONVERSION_STEPS: usize = 4;
/// C Lua copies strings of at least this length verbatim, including zero bytes. Shorter ones go through `printf`.
const VERBATIM_BYTES_MIN: usize = 100;

#[derive(Default)]
struct Conversion {
    is_left_aligned: bool,
    pads_with_zeros: bool,
    is_alternate: bool,
    /// The prefix for a non-negative number.
    plus: &'static [u8],
    width: usize,
    precision: Option<usize>,
    letter: u8,
}

pub fn format(lua: &mut Lua) -> LuaResult<usize> {
    let (template, mut out) = (lua.string_at(1)?, lua.builder());
    let (mut at, mut position) = (0, 1);
    while let Some(plain) = memchr::memchr(b'%', &lua.bytes(template)[at..]) {
        lua.append_part(&mut out, template, at..at + plain)?;
        at += plain + 1;
        if lua.bytes(template).get(at) == Some(&b'%') {
            out.bytes.push(b'%');
            at += 1;
            continue;
        }
        position += 1;
        lua.require(position <= lua.arguments().len(), position, "no value")?;
        let conversion = Conversion::parse(lua.bytes(template), &mut at).map_err(|text| lua.error(text))?;
        conversion.write(lua, position, &mut out)?;
    }
    lua.append_part(&mut out, template, at..template.len())?;
    lua.give_built(out)
}

impl Conversion {
    fn parse(text: &[u8], at: &mut usize) -> Result<Self, &'static str> {
        let (mut conversion, start) = (Self::default(), *at);
        let byte = |at: usize| text.get(at).copied().unwrap_or(0);
        loop {
            match byte(*at) {
                _ if *at - start > 5 => return Err("invalid format (repeated flags)"),
                b'-' => conversion.is_left_aligned = true,
                b'0' => conversion.pads_with_zeros = true,
                b'#' => conversion.is_alternate = true,
                b'+' => conversion.plus = b"+",
                b' ' => conversion.plus = conversion.plus.max(b" "),
                _ => break,
            }
            *at += 1;
        }
        let two_digits = |at: &mut usize| {
            let digits = text[*at..].iter().take(2).take_while(|byte| byte.is_ascii_digit());
            digits.inspect(|_| *at += 1).fold(0, |value, digit| value * 10 + usize::from(digit - b'0'))
        };
        conversion.width = two_digits(at);
        if byte(*at) == b'.' {
            *at += 1;
            conversion.precision = Some(two_digits(at));
        }
        conversion.letter = byte(*at);
        *at += 1;
        if conversion.letter.is_ascii_digit() {
            Err("invalid format (width or precision too long)")
        } else {
            Ok(conversion)
        }
    }

    fn write(&self, lua: &mut Lua, position: usize, out: &mut StringBuilder) -> LuaResult<()> {
        lua.meter.spend(CONVERSION_STEPS);
        let start = out.bytes.len();
        // Where to insert zero padding, if this conversion allows it.
        let mut zeros_at = None;
        match self.letter {
            b'd' | b'i' | b'o' | b'u' | b'x' | b'X' => {
                zeros_at = self.write_integer(lua.number_at(position)?, &mut out.bytes)
            }
            b'e' | b'E' | b'f' | b'g' | b'G' => {
                let number = lua.number_at(position)?;
                zeros_at = self.write_float(number, &mut out.bytes);
                lua.meter
                    .spend(numbers::digits_steps(number, (out.bytes.len() - start).max(self.precision.unwrap_or(6))));
            }
            b'c' => out.bytes.push(i32::try_from(lua.long_at(position)?).unwrap_or(0) as u8),
            b'q' => return write_quoted(lua, position, out),
            b's' => {
                let string = lua.string_at(position)?;
                if self.precision.is_none() && string.len() >= VERBATIM_BYTES_MIN {
                    return lua.append(out, string);
                }
                let len = string.len().min(self.precision.unwrap_or(usize::MAX));
                out.bytes.extend_from_slice(before_nul(&lua.bytes(string)[..len]));
            }
            other => return Err(lua.error([b"invalid option '%", before_nul(&[other]), b"' to 'format'"].concat())),
        }
        let out = &mut out.bytes;
        let missing = self.width.saturating_sub(out.len() - start);
        match zeros_at {
            _ if self.is_left_aligned => pad(out, out.len(), b' ', missing),
            Some(at) if self.pads_with_zeros => pad(out, at, b'0', missing),
            _ => pad(out, start, b' ', missing),
        }
        if self.letter.is_ascii_uppercase() {
            out[start..].make_ascii_uppercase();
        } else if self.letter == b'c' {
            out.truncate(start + before_nul(&out[start..]).len());
        }
        Ok(())
    }

    fn write_integer(&self, number: f64, out: &mut Vec<u8>) -> Option<usize> {
        let (signed, unsigned) = (numbers::to_signed(number), numbers::to_unsigned(number));
        let (prefix, magnitude): (&[u8], _) = match self.letter {
            b'd' | b'i' => (if signed < 0 { b"-" } else { self.plus }, signed.unsigned_abs()),
            b'x' | b'X' if self.is_alternate && unsigned != 0 => (b"0x", unsigned),
            _ => (b"", unsigned),
        };
        out.extend_from_slice(prefix);
        let start = out.len();
        match self.letter {
            _ if magnitude == 0 => {}
            b'o' => _ = write!(out, "{magnitude:o}"),
            b'x' | b'X' => _ = write!(out, "{magnitude:x}"),
            _ => numbers::write_integer(magnitude, out),
        }
        let zeros = self.precision.unwrap_or(1).saturating_sub(out.len() - start);
        pad(out, start, b'0', zeros.max(usize::from(self.is_alternate && self.letter == b'o')));
        self.precision.is_none().then_some(start)
    }

    fn write_float(&self, number: f64, out: &mut Vec<u8>) -> Option<usize> {
        out.extend_from_slice(if numbers::has_minus(number) { b"-" } else { self.plus });
        let (start, magnitude, precision) = (out.len(), number.abs(), self.precision.unwrap_or(6));
        match self.letter {
            _ if !number.is_finite() => out.extend_from_slice(numbers::non_finite_name(number)),
            b'e' | b'E' => numbers::write_scientific(magnitude, precision, self.is_alternate, out),
            b'g' | b'G' => numbers::write_general(magnitude, precision, self.is_alternate, out),
            _ => {
                _ = write!(out, "{magnitude:.precision$}{}", if self.is_alternate && precision == 0 { "." } else { "" })
            }
        }
        number.is_finite().then_some(start)
    }
}

fn pad(out: &mut Vec<u8>, at: usize, filler: u8, count: usize) {
    if count > 0 {
        out.splice(at..at, std::iter::repeat_n(filler, count));
    }
}

fn write_quoted(lua: &mut Lua, position: usize, out: &mut StringBuilder) -> LuaResult<()> {
    let string = lua.string_at(position)?;
    lua.append_quoted(out, string, |byte, out| match byte {
        b'"' | b'\\' | b'\n' => out.extend_from_slice(&[b'\\', byte]),
        b'\r' => out.extend_from_slice(b"\\r"),
        0 => out.extend_from_slice(b"\\000"),
        _ => out.push(byte),
    })
}
