//! Encodes an entry's fields and values: the number of strings, and then each string with a length prefix. Numbers are 7-bit varints.

use std::sync::Arc;

use crate::keyspace::collections::packed::PackedPart;

/// Encodings up to this size are built on the stack. A leaf does not store longer parts inline.
const SHORT_BYTES_MAX: usize = 256;

/// Iterates over an entry's alternating fields and values.
#[derive(Clone, Copy, Debug)]
pub struct EntryFields<'a> {
    left: usize,
    rest: &'a [u8],
}

impl<'a> EntryFields<'a> {
    /// The bytes must be [valid](Self::is_valid).
    pub(super) fn new(mut rest: &'a [u8]) -> Self {
        Self { left: take_number(&mut rest).unwrap_or(0), rest }
    }

    /// Whether `bytes` encodes pairs of strings and nothing else.
    pub(super) fn is_valid(bytes: &'a [u8]) -> bool {
        let mut fields = Self::new(bytes);
        let count = fields.left;
        count.is_multiple_of(2) && !bytes.is_empty() && fields.by_ref().count() == count && fields.rest.is_empty()
    }

    /// The encoded size of the remaining strings.
    pub const fn bytes(&self) -> usize {
        self.rest.len()
    }
}

impl<'a> Iterator for EntryFields<'a> {
    type Item = &'a [u8];

    #[inline]
    fn next(&mut self) -> Option<&'a [u8]> {
        self.left = self.left.checked_sub(1)?;
        let length = take_number(&mut self.rest)?;
        self.rest.split_off(..length)
    }

    fn size_hint(&self) -> (usize, Option<usize>) {
        (self.left, Some(self.left))
    }
}

impl ExactSizeIterator for EntryFields<'_> {}

/// Calls `store` with the encoding of `strings`. Only a long encoding allocates, and only once.
#[inline]
pub(super) fn with_packed<'a, R>(
    strings: impl ExactSizeIterator<Item = &'a [u8]> + Clone,
    store: impl FnOnce(PackedPart<'_>) -> R,
) -> R {
    let each = strings.clone().map(|string| number_bytes(string.len()) + string.len());
    let length = number_bytes(strings.len()) + each.sum::<usize>();
    if length <= SHORT_BYTES_MAX {
        let mut short = [0; SHORT_BYTES_MAX];
        pack(strings, &mut short);
        return store(PackedPart::Bytes(&short[..length]));
    }
    let mut long: Arc<[u8]> = std::iter::repeat_n(0, length).collect();
    pack(strings, Arc::get_mut(&mut long).expect("it was just made"));
    store(PackedPart::Shared(long))
}

fn pack<'a>(strings: impl ExactSizeIterator<Item = &'a [u8]>, out: &mut [u8]) {
    let mut at = put_number(out, 0, strings.len());
    for string in strings {
        at = put_number(out, at, string.len());
        out[at..at + string.len()].copy_from_slice(string);
        at += string.len();
    }
}

const fn number_bytes(number: usize) -> usize {
    (number | 1).ilog2() as usize / 7 + 1
}

/// Writes a varint at `at`, and returns the offset after it.
const fn put_number(out: &mut [u8], mut at: usize, mut number: usize) -> usize {
    while number >= 0x80 {
        out[at] = number as u8 | 0x80;
        (at, number) = (at + 1, number >> 7);
    }
    out[at] = number as u8;
    at + 1
}

#[inline]
fn take_number(rest: &mut &[u8]) -> Option<usize> {
    let mut number = 0;
    for shift in (0..u32::BITS).step_by(7) {
        let byte = *rest.split_off_first()?;
        number |= usize::from(byte & 0x7f) << shift;
        if byte < 0x80 {
            return Some(number);
        }
    }
    None
}
