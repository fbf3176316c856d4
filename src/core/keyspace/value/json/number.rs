//! JSON numbers: exact integers from `i64::MIN` to `u64::MAX`, and finite floats.
//!
//! The crate `ryu`, which prints floats, is pinned, because its output is replicated state.

use std::cmp::Ordering;
use std::io::Write;
use std::ops::RangeInclusive;

use super::JsonError;

const INTEGERS: RangeInclusive<i128> = i64::MIN as i128..=u64::MAX as i128;
/// Every integer of so many digits is in range.
const INTEGER_DIGITS_MAX: usize = 18;
/// A decimal of so many digits is the shortest spelling of its nearest float.
const FLOAT_DIGITS_MAX: usize = 15;

#[derive(Clone, Copy, Debug, PartialEq)]
pub enum Number {
    Integer(i128),
    Float(f64),
}

/// The number at the start of a text.
#[derive(Clone, Copy, Debug)]
pub struct Token {
    pub length: usize,
    /// If this is false, it may still be canonical.
    pub is_canonical: bool,
}

/// Returns `None` if the text does not start with a valid number.
#[inline]
pub fn token(text: &[u8]) -> Option<Token> {
    let digits_at = |at: usize| {
        let count = text[at..].iter().take_while(|byte| byte.is_ascii_digit()).count();
        (count > 0).then(|| &text[at..at + count])
    };
    let sign = usize::from(text.first() == Some(&b'-'));
    let whole = digits_at(sign).filter(|digits| digits[0] != b'0' || digits.len() == 1)?;
    let mut length = sign + whole.len();
    let mut is_canonical = whole.len() <= INTEGER_DIGITS_MAX && &text[..length] != b"-0";
    if text.get(length) == Some(&b'.') {
        let fraction = digits_at(length + 1)?;
        length += 1 + fraction.len();
        // Smaller floats are printed with an exponent.
        let is_tiny = whole == b"0" && fraction.starts_with(b"00000");
        let has_spare_zero = fraction.len() > 1 && fraction.ends_with(b"0");
        is_canonical = whole.len() + fraction.len() <= FLOAT_DIGITS_MAX && !is_tiny && !has_spare_zero;
    }
    if matches!(text.get(length), Some(b'e' | b'E')) {
        length += 1 + usize::from(matches!(text.get(length + 1), Some(b'+' | b'-')));
        length += digits_at(length)?.len();
        is_canonical = false;
    }
    Some(Token { length, is_canonical })
}

impl Number {
    /// Parses a valid token. Returns `None` if it is too large for a float.
    pub fn of_token(token: &[u8]) -> Option<Self> {
        let text = str::from_utf8(token).ok()?;
        match text.parse() {
            Ok(integer) if INTEGERS.contains(&integer) && text != "-0" => Some(Self::Integer(integer)),
            _ => text.parse().ok().and_then(Self::float),
        }
    }

    pub fn float(number: f64) -> Option<Self> {
        number.is_finite().then_some(Self::Float(number))
    }

    pub const fn as_float(self) -> f64 {
        match self {
            Self::Integer(integer) => integer as f64,
            Self::Float(float) => float,
        }
    }

    /// The number that Redis computes and compares with: a float, if it is an integer above `i64::MAX`.
    #[must_use]
    pub fn signed(self) -> Self {
        if matches!(self, Self::Integer(integer) if integer > i64::MAX.into()) {
            Self::Float(self.as_float())
        } else {
            self
        }
    }

    /// Compares exact values, even if an integer has no equal float.
    pub fn order(self, other: Self) -> Ordering {
        let whole = |number| match number {
            Self::Integer(integer) => integer,
            Self::Float(float) => float as i128,
        };
        let rounded = self.as_float().partial_cmp(&other.as_float()).expect("numbers are finite");
        rounded.then_with(|| whole(self).cmp(&whole(other)))
    }

    /// Appends the canonical text. That of a float always has a point or an exponent.
    pub fn write(self, out: &mut Vec<u8>) {
        match self {
            Self::Integer(integer) => write!(out, "{integer}").expect("a Vec takes all bytes"),
            Self::Float(float) => out.extend_from_slice(ryu::Buffer::new().format_finite(float).as_bytes()),
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub enum Operation {
    Add,
    Multiply,
    Power,
}

impl Operation {
    /// The result is an exact integer if both numbers are integers.
    pub fn of(self, one: Number, other: Number) -> Result<Number, JsonError> {
        if let (Number::Integer(one), Number::Integer(other)) = (one, other) {
            let result = match self {
                Self::Add => one.checked_add(other),
                Self::Multiply => one.checked_mul(other),
                Self::Power => u32::try_from(other).ok().and_then(|exponent| one.checked_pow(exponent)),
            };
            return result.filter(|result| INTEGERS.contains(result)).map(Number::Integer).ok_or(JsonError::Overflow);
        }
        let result = match self {
            Self::Add => one.as_float() + other.as_float(),
            Self::Multiply => one.as_float() * other.as_float(),
            // The system's `pow` may differ between replicas.
            Self::Power => libm::pow(one.as_float(), other.as_float()),
        };
        Number::float(result).ok_or(JsonError::NotANumber)
    }

    /// Like [`Self::of`], with signed integers only, as Redis computes outside of arrays.
    pub fn of_signed(self, one: Number, other: Number) -> Result<Number, JsonError> {
        let result = self.of(one.signed(), other.signed())?;
        if result == result.signed() { Ok(result) } else { Err(JsonError::Overflow) }
    }
}
