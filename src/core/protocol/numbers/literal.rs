//! What the 64-bit and 80-bit floats share: the syntax of `strtod`, and rounding.

/// A numeric literal: the digits before and after the point, and the exponent.
pub struct Literal<'a> {
    whole: &'a [u8],
    pub fraction: &'a [u8],
    pub exponent: i64,
}

impl<'a> Literal<'a> {
    pub fn parse(text: &'a [u8], is_digit: fn(&u8) -> bool, exponent_letter: u8) -> Option<Self> {
        let run = |text: &[u8]| text.iter().take_while(|b| is_digit(b)).count();
        let (whole, rest) = text.split_at(run(text));
        let (fraction, rest) = match rest {
            [b'.', rest @ ..] => rest.split_at(run(rest)),
            rest => (&[][..], rest),
        };
        if whole.is_empty() && fraction.is_empty() {
            return None;
        }
        let exponent = match rest {
            [] => 0,
            [letter, exponent @ ..] if letter.eq_ignore_ascii_case(&exponent_letter) => parse_exponent(exponent)?,
            _ => return None,
        };
        Some(Self { whole, fraction, exponent })
    }

    /// The digits without leading zeros.
    pub fn digits(&self) -> impl Iterator<Item = u8> + Clone + use<'a> {
        self.whole.iter().chain(self.fraction).copied().skip_while(|b| *b == b'0')
    }
}

/// Parses an exponent, saturating if it is far out of range.
fn parse_exponent(text: &[u8]) -> Option<i64> {
    let (negative, digits) = split_sign(text);
    if digits.is_empty() || !digits.iter().all(u8::is_ascii_digit) {
        return None;
    }
    const FAR: i64 = 1_000_000;
    let magnitude = digits.iter().fold(0, |number, digit| (number * 10 + i64::from(digit - b'0')).min(FAR));
    Some(if negative { -magnitude } else { magnitude })
}

/// Removes a leading sign, and returns whether it was a minus.
pub const fn split_sign(text: &[u8]) -> (bool, &[u8]) {
    match text {
        [b'-', rest @ ..] => (true, rest),
        [b'+', rest @ ..] | rest => (false, rest),
    }
}

pub fn is_infinity(word: &[u8]) -> bool {
    word.eq_ignore_ascii_case(b"inf") || word.eq_ignore_ascii_case(b"infinity")
}

/// Parses what follows `0x`. Returns the leading bits, the power of two of the last one, and the sticky bit.
pub fn parse_hexadecimal(text: &[u8]) -> Option<(u128, i64, bool)> {
    const DIGITS_MAX: usize = 30;
    let literal = Literal::parse(text, u8::is_ascii_hexdigit, b'p')?;
    let value = |digit: u8| char::from(digit).to_digit(16).map_or(0, u128::from);
    let kept = literal.digits().take(DIGITS_MAX).fold(0, |bits, digit| bits << 4 | value(digit));
    let mut dropped = literal.digits().skip(DIGITS_MAX);
    let power = literal.exponent - literal.fraction.len() as i64 * 4 + dropped.clone().count() as i64 * 4;
    Some((kept, power, dropped.any(|digit| digit != b'0')))
}

/// Drops the `drop` lowest bits, at least one, and rounds to the nearest, ties to even. `more` is the sticky bit.
pub fn round_off(bits: u128, drop: u32, more: bool) -> u128 {
    let kept = bits.checked_shr(drop).unwrap_or(0);
    let dropped = bits - kept.checked_shl(drop).unwrap_or(0);
    let half = 1_u128.checked_shl(drop - 1).unwrap_or(u128::MAX);
    kept + u128::from(dropped > half || dropped == half && (more || kept & 1 == 1))
}
