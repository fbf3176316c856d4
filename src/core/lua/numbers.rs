//! Parses, formats and casts numbers as C does on x86-64, with identical results on every CPU.

use std::io::Write;

use super::meter::price;
use super::strings::is_space;

const TWO_TO_63: f64 = 9_223_372_036_854_775_808.0;
/// The digits of numbers in this range can be computed with 128-bit arithmetic.
const ORDINARY: std::ops::Range<f64> = 1e-5..1e38;
const ORDINARY_DIGITS_MAX: usize = 17;
/// The cost of a conversion that may need big-integer arithmetic.
const LONG_CONVERSION_STEPS: usize = 600;

/// `(long) number`.
#[inline]
pub fn to_signed(number: f64) -> i64 {
    if number < TWO_TO_63 { number as i64 } else { i64::MIN }
}

/// `(unsigned long) number`.
pub fn to_unsigned(number: f64) -> u64 {
    if number >= TWO_TO_63 { to_signed(number - TWO_TO_63) as u64 ^ 1 << 63 } else { to_signed(number) as u64 }
}

/// CPUs produce different NaN bit patterns. Scripts only ever see that of `0/0` on x86-64.
pub fn double_bits(number: f64) -> u64 {
    if number.is_nan() { 0xfff8 << 48 } else { number.to_bits() }
}

pub fn single_bits(number: f64) -> u32 {
    if number.is_nan() { 0xffc0 << 16 } else { (number as f32).to_bits() }
}

pub fn has_minus(number: f64) -> bool {
    double_bits(number) >> 63 == 1
}

/// Parses a whole string as a number, allowing surrounding whitespace.
pub fn parse_number(text: &[u8]) -> Option<f64> {
    let text = skip_spaces(text);
    let (number, len) = parse_prefix(text)?;
    matches!(skip_spaces(&text[len..]), [] | [0, ..]).then_some(number)
}

pub fn skip_spaces(text: &[u8]) -> &[u8] {
    &text[count(text, 0, |byte| is_space(*byte))..]
}

pub fn parse_steps(text: &[u8]) -> usize {
    let digits = || text.iter().filter(|byte| byte.is_ascii_digit()).count();
    let is_long = text.len() > 19 && digits() > 19;
    let long = if is_long { LONG_CONVERSION_STEPS + 4 * text.len().min(800) } else { 0 };
    2 + long + 2 * text.len() / price::SCANNED_BYTES_PER_STEP
}

/// `strtod`: the number at the start of a text, and its length.
pub fn parse_prefix(text: &[u8]) -> Option<(f64, usize)> {
    let sign = usize::from(matches!(text, [b'+' | b'-', ..]));
    let rest = &text[sign..];
    let starts = |word: &[u8]| rest.get(..word.len()).is_some_and(|start| start.eq_ignore_ascii_case(word));
    let (magnitude, len) = match rest {
        [b'0', b'x' | b'X', digits @ ..] => parse_hex(digits).map_or((0.0, 1), |(number, len)| (number, len + 2)),
        [b'0'..=b'9' | b'.', ..] => {
            let mantissa = mantissa_len(rest, u8::is_ascii_digit)?;
            let len = mantissa + parse_exponent(&rest[mantissa..], b'e').1;
            (std::str::from_utf8(&rest[..len]).ok()?.parse().ok()?, len)
        }
        _ if starts(b"infinity") => (f64::INFINITY, 8),
        _ if starts(b"inf") => (f64::INFINITY, 3),
        _ if starts(b"nan") => (f64::NAN, 3),
        _ => return None,
    };
    Some((if text[0] == b'-' { -magnitude } else { magnitude }, sign + len))
}

fn count(text: &[u8], from: usize, is_wanted: impl Fn(&u8) -> bool) -> usize {
    text[from..].iter().take_while(|byte| is_wanted(byte)).count()
}

fn mantissa_len(text: &[u8], is_digit: impl Fn(&u8) -> bool + Copy) -> Option<usize> {
    let whole = count(text, 0, is_digit);
    let point = usize::from(text.get(whole) == Some(&b'.'));
    let digits = whole + count(text, whole + point, is_digit);
    (digits > 0).then_some(digits + point)
}

/// Returns the exponent and its length, or zeros if there is none.
fn parse_exponent(text: &[u8], letter: u8) -> (i64, usize) {
    if text.first().map(u8::to_ascii_lowercase) != Some(letter) {
        return (0, 0);
    }
    let start = 1 + usize::from(matches!(text.get(1), Some(b'+' | b'-')));
    let end = start + count(text, start, u8::is_ascii_digit);
    let value =
        text[start..end].iter().fold(0, |value: i64, digit| (value * 10 + i64::from(digit - b'0')).min(1 << 40));
    if end == start { (0, 0) } else { (if text[1] == b'-' { -value } else { value }, end) }
}

fn parse_hex(text: &[u8]) -> Option<(f64, usize)> {
    let len = mantissa_len(text, u8::is_ascii_hexdigit)?;
    let (mut exponent, exponent_len) = parse_exponent(&text[len..], b'p');
    let (mut mantissa, mut shift) = (0u64, 0);
    for byte in &text[..len] {
        match char::from(*byte).to_digit(16) {
            None => shift = 4,
            Some(digit) if mantissa >> 60 == 0 => {
                (mantissa, exponent) = (mantissa << 4 | u64::from(digit), exponent - shift)
            }
            // Digits that do not fit still break a rounding tie (sticky bit).
            Some(digit) => (mantissa, exponent) = (mantissa | u64::from(digit != 0), exponent + 4 - shift),
        }
    }
    Some((libm::scalbn(mantissa as f64, exponent.clamp(-5000, 5000) as i32), len + exponent_len))
}

/// The cost of `format_general` in steps.
pub fn format_steps(number: f64, precision: usize) -> usize {
    if small_integer(number.abs(), precision).is_some() || !number.is_finite() {
        2
    } else if ORDINARY.contains(&number.abs()) && precision <= ORDINARY_DIGITS_MAX {
        8
    } else {
        digits_steps(number, precision)
    }
}

/// The cost of formatting `digits` digits with the standard library, which may do a big-integer division for each.
pub fn digits_steps(number: f64, digits: usize) -> usize {
    (digits + 10) * (2 + libm::frexp(number).1.unsigned_abs() as usize / 64)
}

fn small_integer(magnitude: f64, precision: usize) -> Option<u64> {
    let integer = magnitude as i64;
    (integer as f64 == magnitude && integer < 10i64.pow(precision.min(18) as u32)).then_some(integer as u64)
}

/// C's `%.{precision}g`.
pub fn format_general(number: f64, precision: usize, out: &mut Vec<u8>) {
    if has_minus(number) {
        out.push(b'-');
    }
    match small_integer(number.abs(), precision) {
        Some(integer) => write_integer(integer, out),
        None if number.is_finite() => write_general(number.abs(), precision, false, out),
        None => out.extend_from_slice(non_finite_name(number)),
    }
}

pub fn non_finite_name(number: f64) -> &'static [u8] {
    if number.is_nan() { b"nan" } else { b"inf" }
}

pub fn write_integer(mut integer: u64, out: &mut Vec<u8>) {
    let (mut digits, mut start) = ([0; 20], 20);
    while integer > 0 || start == 20 {
        start -= 1;
        (digits[start], integer) = (b'0' + (integer % 10) as u8, integer / 10);
    }
    out.extend_from_slice(&digits[start..]);
}

/// `%g` of a finite number without a sign. `in_full` is the flag `#`.
pub fn write_general(magnitude: f64, precision: usize, in_full: bool, out: &mut Vec<u8>) {
    let (start, precision) = (out.len(), precision.max(1));
    let exponent = write_digits(magnitude, precision, out);
    let is_scientific = exponent < -4 || exponent >= precision as i32;
    if is_scientific || exponent >= 0 {
        out.insert(start + 1 + if is_scientific { 0 } else { exponent as usize }, b'.');
    } else {
        out.splice(start..start, b"0.000"[..(1 - exponent) as usize].iter().copied());
    }
    if !in_full {
        while out.pop_if(|byte| *byte == b'0').is_some() {}
        out.pop_if(|byte| *byte == b'.');
    }
    if is_scientific {
        write_exponent(exponent, out);
    }
}

/// `%e` of a finite number without a sign.
pub fn write_scientific(magnitude: f64, precision: usize, in_full: bool, out: &mut Vec<u8>) {
    let start = out.len();
    let exponent = write_digits(magnitude, precision + 1, out);
    if precision > 0 || in_full {
        out.insert(start + 1, b'.');
    }
    write_exponent(exponent, out);
}

fn write_exponent(exponent: i32, out: &mut Vec<u8>) {
    out.extend_from_slice(if exponent < 0 { b"e-" } else { b"e+" });
    if exponent.abs() < 10 {
        out.push(b'0');
    }
    write_integer(exponent.unsigned_abs().into(), out);
}

/// Writes `digits` correctly rounded digits, and returns the decimal exponent of the first.
fn write_digits(magnitude: f64, digits: usize, out: &mut Vec<u8>) -> i32 {
    if ORDINARY.contains(&magnitude) && digits <= ORDINARY_DIGITS_MAX {
        let (integer, exponent) = ordinary_digits(magnitude, digits as u32);
        write_integer(integer, out);
        return exponent;
    }
    let start = out.len();
    let _ = write!(out, "{magnitude:.*e}", digits - 1);
    if digits > 1 {
        out.remove(start + 1);
    }
    let (exponent, _) = parse_exponent(&out[start + digits..], b'e');
    out.truncate(start + digits);
    exponent as i32
}

fn ordinary_digits(magnitude: f64, digits: u32) -> (u64, i32) {
    let mantissa = u128::from(magnitude.to_bits() & ((1 << 52) - 1) | 1 << 52);
    let twos = (magnitude.to_bits() >> 52) as i32 - 1075;
    // 1233 / 4096 approximates log10(2). The estimate is either exact or one too low.
    let mut exponent = ((twos + 52) * 1233) >> 12;
    loop {
        let tens = digits as i32 - 1 - exponent;
        let scale = |twos: i32, tens: i32| 10u128.pow(tens.max(0) as u32) << twos.max(0);
        let (numerator, denominator) = (mantissa * scale(twos, tens), scale(-twos, -tens));
        let quotient = numerator / denominator;
        let twice_rest = (numerator - quotient * denominator) * 2;
        let rounded = quotient as u64 + u64::from(twice_rest + (quotient & 1) > denominator);
        if rounded < 10u64.pow(digits) {
            return (rounded, exponent);
        }
        exponent += 1;
    }
}
