//! Converts the CBOR (RFC 8949) in which Redis 8.8 stores a document to JSON text, which the caller validates.
//!
//! Redis writes arrays of numbers as little-endian typed arrays (RFC 8746). Their narrow floats become what Redis prints.

use super::RdbError;
use super::input::Input;
use super::read::charge;
use crate::keyspace::call::meter::ITEM_STEPS;
use crate::keyspace::value::json::{DEPTH_MAX, DOCUMENT_BYTES_MAX, FloatType, Number, quote};
use crate::topology::Level;
use crate::topology::history::JSON_8_8_FROM;

const INVALID: RdbError = RdbError::Malformed("a document with invalid CBOR");

/// The major types.
const UNSIGNED: u8 = 0;
const NEGATIVE: u8 = 1;
const BYTES: u8 = 2;
const TEXT: u8 = 3;
const ARRAY: u8 = 4;
const MAP: u8 = 5;
const TAG: u8 = 6;
const SIMPLE: u8 = 7;
/// The low bits of a head that say that a collection ends with `BREAK`.
const INDEFINITE: u8 = 31;
const BREAK: u8 = 0xff;
/// Redis's own tag for arrays of bfloat16.
const BFLOAT_ARRAY: u64 = 65536;

/// Makes a number of an element's bits and its width in bytes.
type Decoder = fn(u64, usize) -> Option<Number>;

pub fn to_json(cbor: &[u8], level: Level) -> Result<Vec<u8>, RdbError> {
    let mut converter = Converter { input: Input::new(cbor, 0, 0), out: Vec::new(), level };
    let head = converter.input.byte()?;
    converter.value(head, 0)?;
    if converter.input.is_empty() { Ok(converter.out) } else { Err(INVALID) }
}

struct Converter<'a> {
    input: Input<'a>,
    out: Vec<u8>,
    level: Level,
}

impl<'a> Converter<'a> {
    /// The number that belongs to a head.
    fn argument(&mut self, head: u8) -> Result<u64, RdbError> {
        match head & 31 {
            small @ ..24 => Ok(small.into()),
            size @ 24..28 => {
                Ok(self.input.bytes(1 << (size - 24))?.iter().fold(0, |it, byte| it << 8 | u64::from(*byte)))
            }
            _ => Err(INVALID),
        }
    }

    fn string(&mut self, head: u8, major: u8) -> Result<&'a [u8], RdbError> {
        let length = self.argument(head)?;
        if head >> 5 == major { self.input.bytes(length) } else { Err(INVALID) }
    }

    fn number(&mut self, number: Option<Number>) -> Result<(), RdbError> {
        charge(ITEM_STEPS)?;
        number.ok_or(INVALID)?.write(&mut self.out);
        self.check_length()
    }

    const fn check_length(&self) -> Result<(), RdbError> {
        if self.out.len() > DOCUMENT_BYTES_MAX { Err(RdbError::TooLarge) } else { Ok(()) }
    }

    fn value(&mut self, head: u8, depth: usize) -> Result<(), RdbError> {
        charge(1)?;
        self.check_length()?;
        match (head >> 5, head & 31) {
            (ARRAY | MAP, _) if depth < DEPTH_MAX => return self.collection(head, depth + 1),
            (TEXT, _) => {
                let text = self.string(head, TEXT)?;
                if text.len() > DOCUMENT_BYTES_MAX {
                    return Err(RdbError::TooLarge);
                }
                quote(text, &mut self.out);
            }
            (SIMPLE, 20) => self.out.extend_from_slice(b"false"),
            (SIMPLE, 21) => self.out.extend_from_slice(b"true"),
            (SIMPLE, 22) => self.out.extend_from_slice(b"null"),
            (major, low) => {
                let argument = self.argument(head)?;
                return match (major, low) {
                    (UNSIGNED, _) => self.number(Some(Number::Integer(argument.into()))),
                    (NEGATIVE, _) => self.number(Some(Number::Integer(-1 - i128::from(argument)))),
                    (TAG, _) => self.typed_array(argument),
                    (SIMPLE, 25..28) => self.number(float(argument, 1 << (low - 24))),
                    _ => Err(INVALID),
                };
            }
        }
        Ok(())
    }

    fn collection(&mut self, head: u8, depth: usize) -> Result<(), RdbError> {
        let is_map = head >> 5 == MAP;
        let count = if head & 31 == INDEFINITE { None } else { Some(self.argument(head)?) };
        self.out.push(if is_map { b'{' } else { b'[' });
        for _ in 0..count.unwrap_or(u64::MAX) {
            let mut head = self.input.byte()?;
            if head == BREAK && count.is_none() {
                break;
            }
            if is_map {
                // The JSON parser refuses a name that is not a string.
                self.value(head, depth)?;
                self.out.push(b':');
                head = self.input.byte()?;
            }
            self.value(head, depth)?;
            self.out.push(b',');
        }
        self.out.pop_if(|byte| *byte == b',');
        self.out.push(if is_map { b'}' } else { b']' });
        Ok(())
    }

    fn typed_array(&mut self, tag: u64) -> Result<(), RdbError> {
        let (width, number): (usize, Decoder) = match tag {
            64 | 68..=71 => (1 << (tag & 3), |bits, _| Some(Number::Integer(bits.into()))),
            72 | 77..=79 => (1 << (tag & 3), signed),
            84..=86 => (2 << (tag & 3), float),
            BFLOAT_ARRAY => (2, |bits, _| float(bits << 16, 4)),
            _ => return Err(INVALID),
        };
        let head = self.input.byte()?;
        let bytes = self.string(head, BYTES)?;
        if !bytes.len().is_multiple_of(width) {
            return Err(INVALID);
        }
        self.out.push(b'[');
        let narrow = match tag {
            _ if self.level < JSON_8_8_FROM => None,
            84 => Some(FloatType::F16),
            85 => Some(FloatType::F32),
            BFLOAT_ARRAY => Some(FloatType::BF16),
            _ => None,
        };
        for element in bytes.chunks(width) {
            let mut number = number(element.iter().rev().fold(0, |bits, byte| bits << 8 | u64::from(*byte)), width);
            if let Some(narrow) = narrow {
                charge(4 * ITEM_STEPS)?;
                number = number.map(|exact| Number::Float(narrow.shortest(exact.as_float())));
            }
            self.number(number)?;
            self.out.push(b',');
        }
        self.out.pop_if(|byte| *byte == b',');
        self.out.push(b']');
        Ok(())
    }
}

fn signed(bits: u64, width: usize) -> Option<Number> {
    let unused = 64 - 8 * width;
    Some(Number::Integer(((bits << unused).cast_signed() >> unused).into()))
}

/// An IEEE 754 float of two, four or eight bytes, if it is finite.
fn float(bits: u64, width: usize) -> Option<Number> {
    Number::float(match width {
        2 => {
            let fraction = (bits & 0x3ff) as f64;
            let magnitude = match (bits >> 10 & 31) as i32 {
                0 => libm::scalbn(fraction, -24),
                31 => return None,
                exponent => libm::scalbn(fraction + 1024.0, exponent - 25),
            };
            if bits >> 15 == 1 { -magnitude } else { magnitude }
        }
        4 => f32::from_bits(bits as u32).into(),
        _ => f64::from_bits(bits),
    })
}

#[cfg(test)]
mod tests {
    use super::*;

    fn converted(hex: &str) -> Result<String, RdbError> {
        let hex = hex.replace(' ', "");
        let cbor =
            Vec::from_iter((0..hex.len()).step_by(2).map(|at| u8::from_str_radix(&hex[at..at + 2], 16).unwrap()));
        to_json(&cbor, Level::NEWEST).map(|text| String::from_utf8(text).unwrap())
    }

    /// Most are from appendix A of RFC 8949.
    #[test]
    fn values_and_typed_arrays_become_json() {
        for (hex, json) in [
            ("1bffffffffffffffff", "18446744073709551615"),
            ("3903e7", "-1000"),
            ("f93e00", "1.5"),
            ("f90001", "5.960464477539063e-8"),
            ("f9c400", "-4.0"),
            ("fa47c35000", "100000.0"),
            ("fb3ff199999999999a", "1.1"),
            ("83f4f5f6", "[false,true,null]"),
            ("62225c", r#""\"\\""#),
            ("a26161016162820203", r#"{"a":1,"b":[2,3]}"#),
            ("bf61610161629f0203ffff", r#"{"a":1,"b":[2,3]}"#),
            ("8280a0", "[[],{}]"),
            ("d840 42 01ff", "[1,255]"),
            ("d848 42 01ff", "[1,-1]"),
            ("d845 44 0001ffff", "[256,65535]"),
            ("d84e 44 feffffff", "[-2]"),
            ("d84f 40", "[]"),
            ("d854 42 003e", "[1.5]"),
            ("d855 44 0000c03f", "[1.5]"),
            ("d855 44 cdcccc3d", "[0.1]"),
            ("d854 46 4842 ff7b 662e", "[3.14,65504.0,0.1]"),
            ("da00010000 42 333f", "[0.7]"),
            ("d856 48 9a9999999999f13f", "[1.1]"),
            ("da00010000 44 c03f20c0", "[1.5,-2.5]"),
        ] {
            assert_eq!(converted(hex).as_deref(), Ok(json), "{hex}");
        }
    }

    #[test]
    fn level_4_keeps_all_digits_of_a_narrow_float() {
        assert_eq!(to_json(b"\xd8\x55\x44\xcd\xcc\xcc\x3d", Level(4)).unwrap(), b"[0.10000000149011612]");
    }

    #[test]
    fn what_json_cannot_hold_is_refused() {
        let deep = "81".repeat(DEPTH_MAX + 1) + "00";
        for hex in
            ["", "f97c00", "f7", "4101", "d841 42 0001", "d845 43 000102", "0000", "9bffffffffffffffff", "81ff", &deep]
        {
            assert!(converted(hex).is_err(), "{hex}");
        }
    }
}
