//! A compact encoding for numbers and strings that are mostly zero or empty: a varint presence bitmap, followed by the present values.

use crate::protocol::wire::{put_varint, take_varint};

/// Appends the encoded numbers and strings to `out`.
pub fn put<const NUMBERS: usize, const STRINGS: usize>(
    out: &mut Vec<u8>,
    numbers: [u64; NUMBERS],
    strings: [&[u8]; STRINGS],
) {
    let all = || numbers.into_iter().chain(strings.iter().map(|string| string.len() as u64));
    put_varint(out, all().enumerate().fold(0, |bits, (at, number)| bits | u64::from(number != 0) << at));
    all().filter(|number| *number != 0).for_each(|number| put_varint(out, number));
    strings.iter().for_each(|string| out.extend_from_slice(string));
}

/// Decodes the output of [`put`], which must fill all of `bytes`.
pub fn take<const NUMBERS: usize, const STRINGS: usize>(
    mut bytes: &[u8],
) -> Option<([u64; NUMBERS], [&[u8]; STRINGS])> {
    let bits = take_varint(&mut bytes).filter(|bits| bits >> (NUMBERS + STRINGS) == 0)?;
    let (mut numbers, mut lengths, mut strings) = ([0; NUMBERS], [0; STRINGS], [&[][..]; STRINGS]);
    for (_, number) in numbers.iter_mut().chain(&mut lengths).enumerate().filter(|(at, _)| bits >> at & 1 == 1) {
        *number = take_varint(&mut bytes)?;
    }
    for (string, length) in strings.iter_mut().zip(lengths) {
        (*string, bytes) = bytes.split_at_checked(usize::try_from(length).ok()?)?;
    }
    bytes.is_empty().then_some((numbers, strings))
}
