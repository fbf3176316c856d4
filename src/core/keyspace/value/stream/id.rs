//! Stream entry IDs: ordering, parsing and formatting.

use crate::protocol::numbers::parse_i64;

/// The digits of two numbers, and the dash.
const TEXT_BYTES_MAX: usize = 41;
/// Longer text is not a valid ID, even if it only has leading zeros.
const PARSED_BYTES_MAX: usize = 127;

#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, PartialOrd, Ord)]
pub struct StreamId {
    /// Usually the time at which it was added.
    pub ms: u64,
    /// Distinguishes entries with the same `ms`.
    pub sequence: u64,
}

impl StreamId {
    /// The smallest ID, which no entry can have.
    pub const MIN: Self = Self { ms: 0, sequence: 0 };
    pub const MAX: Self = Self { ms: u64::MAX, sequence: u64::MAX };

    pub fn next(self) -> Option<Self> {
        self.number().checked_add(1).map(Self::of_number)
    }

    pub fn previous(self) -> Option<Self> {
        self.number().checked_sub(1).map(Self::of_number)
    }

    /// An order-preserving byte encoding.
    pub const fn to_bytes(self) -> [u8; 16] {
        self.number().to_be_bytes()
    }

    pub const fn from_bytes(bytes: [u8; 16]) -> Self {
        Self::of_number(u128::from_be_bytes(bytes))
    }

    /// Parses `ms-sequence` or just `ms`. The `sequence` function parses the text after the dash, if there is one.
    pub fn parse_parts<S>(text: &[u8], sequence: impl FnOnce(&[u8]) -> Option<S>) -> Option<(u64, Option<S>)> {
        if text.len() > PARSED_BYTES_MAX {
            return None;
        }
        let text = &text[..memchr::memchr(0, text).unwrap_or(text.len())];
        match memchr::memchr(b'-', text) {
            Some(dash) => Some((Self::parse_part(&text[..dash])?, Some(sequence(&text[dash + 1..])?))),
            None => Some((Self::parse_part(text)?, None)),
        }
    }

    /// Parses `ms-sequence`, or just `ms` with `missing` as the sequence.
    pub fn parse(text: &[u8], missing: u64) -> Option<Self> {
        Self::parse_parts(text, Self::parse_part).map(|(ms, given)| Self { ms, sequence: given.unwrap_or(missing) })
    }

    /// Parses one number of an ID. For anything but a plain integer, Redis uses `strtoull`, which accepts leading spaces, signs and zeros.
    pub fn parse_part(text: &[u8]) -> Option<u64> {
        if let Some(number) = parse_i64(text) {
            return u64::try_from(number).ok();
        }
        let start = text.iter().position(|byte| !matches!(byte, b' ' | b'\t'..=b'\r'))?;
        let (is_negative, digits) = match &text[start..] {
            [sign @ (b'+' | b'-'), digits @ ..] => (*sign == b'-', digits),
            digits => (false, digits),
        };
        let add = |sum: u64, digit: &u8| sum.checked_mul(10)?.checked_add(char::from(*digit).to_digit(10)?.into());
        let number = digits.iter().try_fold(0, add).filter(|_| !digits.is_empty())?;
        Some(if is_negative { number.wrapping_neg() } else { number })
    }

    /// Calls `read` with its text.
    pub fn with_text<R>(self, read: impl FnOnce(&[u8]) -> R) -> R {
        let (mut text, mut start) = ([b'-'; TEXT_BYTES_MAX], TEXT_BYTES_MAX + 1);
        for mut rest in [self.sequence, self.ms] {
            start -= 1;
            loop {
                start -= 1;
                text[start] = b'0' + (rest % 10) as u8;
                rest /= 10;
                if rest == 0 {
                    break;
                }
            }
        }
        read(&text[start..])
    }

    const fn number(self) -> u128 {
        (self.ms as u128) << 64 | self.sequence as u128
    }

    const fn of_number(number: u128) -> Self {
        Self { ms: (number >> 64) as u64, sequence: number as u64 }
    }
}
