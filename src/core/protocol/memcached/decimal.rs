//! Numbers as memcached reads and writes them.
//!
//! memcached parses with `strtoul` and related functions: whitespace and a sign may precede the digits, and anything may follow whitespace
//! after them. A number that memcached would truncate to 32 bits is rejected here.

/// Room for the digits of any `u64`.
const DIGITS_MAX: usize = 20;

/// The digits of a number, without allocation.
#[derive(Clone, Copy, Debug)]
pub struct DecimalText {
    digits: [u8; DIGITS_MAX],
    start: usize,
}

impl DecimalText {
    #[inline]
    pub const fn of(mut number: u64) -> Self {
        let (mut digits, mut start) = ([0; DIGITS_MAX], DIGITS_MAX);
        loop {
            start -= 1;
            digits[start] = b'0' + (number % 10) as u8;
            number /= 10;
            if number == 0 {
                return Self { digits, start };
            }
        }
    }

    #[inline]
    pub fn as_bytes(&self) -> &[u8] {
        &self.digits[self.start..]
    }
}

/// Parses a number that fits a `T`.
#[inline]
pub fn parse<T: TryFrom<i128>>(word: &[u8]) -> Option<T> {
    let is_space = |byte: &u8| matches!(byte, b' ' | b'\t'..=b'\r');
    let (sign, rest) = match &word[word.iter().position(|byte| !is_space(byte))?..] {
        [b'-', rest @ ..] => (-1, rest),
        [b'+', rest @ ..] | rest => (1, rest),
    };
    let (digits, behind) = rest.split_at(rest.iter().position(|byte| !byte.is_ascii_digit()).unwrap_or(rest.len()));
    if digits.is_empty() || behind.first().is_some_and(|byte| !is_space(byte) && *byte != 0) {
        return None;
    }
    let number = digits.iter().try_fold(0_u64, |sum, digit| sum.checked_mul(10)?.checked_add((digit - b'0').into()))?;
    T::try_from(sign * i128::from(number)).ok()
}
