//! Requests in their one canonical form: a RESP array of byte strings, every line ended by CR LF, nothing after it.
//!
//! This is what proxies send to nodes and what the log keeps. [`parse_array`] is strict, so that equal requests have
//! equal bytes.

use super::Span;
use crate::protocol::resp::reply::ReplyWriter;

/// The input is not exactly one canonical request.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
#[error("not a request: byte {at} is not what a RESP array of byte strings has there")]
pub struct MalformedRequest {
    /// Where reading stopped.
    pub at: usize,
}

/// Parses exactly one canonical request that fills `bytes`, and fills `spans` with the positions of its arguments.
pub fn parse_array(bytes: &[u8], spans: &mut Vec<Span>) -> Result<(), MalformedRequest> {
    let end = parse_first(bytes, spans)?;
    if end == bytes.len() { Ok(()) } else { Err(MalformedRequest { at: end }) }
}

/// Parses the first canonical request in `bytes`, fills `spans` with the positions of its arguments, and returns its end.
pub fn parse_first(bytes: &[u8], spans: &mut Vec<Span>) -> Result<usize, MalformedRequest> {
    spans.clear();
    if u32::try_from(bytes.len()).is_err() {
        return Err(MalformedRequest { at: u32::MAX as usize });
    }
    let (count, mut at) = length_line(bytes, 0, b'*')?;
    if count == 0 {
        return Err(MalformedRequest { at: 0 });
    }
    for _ in 0..count {
        let (length, start) = length_line(bytes, at, b'$')?;
        let end = start.saturating_add(length);
        if bytes.get(end..).and_then(|rest| rest.get(..2)) != Some(b"\r\n") {
            return Err(MalformedRequest { at: end.min(bytes.len()) });
        }
        spans.push(Span { start: start as u32, end: end as u32 });
        at = end + 2;
    }
    Ok(at)
}

/// Peeks at the first key, without validating the rest of the request. It is nearly always the second argument, or a script's fourth.
pub fn likely_key(bytes: &[u8]) -> Option<&[u8]> {
    let (_, mut at) = length_line(bytes, 0, b'*').ok()?;
    let (name_bytes, name_at) = length_line(bytes, at, b'$').ok()?;
    at = name_at + name_bytes + 2;
    if name_bytes >= 7 && bytes[name_at..].starts_with(b"EVALSHA") {
        for _ in 0..2 {
            let (length, start) = length_line(bytes, at, b'$').ok()?;
            at = start + length + 2;
        }
    }
    let (length, start) = length_line(bytes, at, b'$').ok()?;
    bytes.get(start..)?.get(..length)
}

/// Peeks at the second argument, which is nearly always the key, without validating the rest of the request.
pub fn second_argument(bytes: &[u8]) -> Option<&[u8]> {
    name_and_second_argument(bytes).map(|(_, second)| second)
}

/// Like `second_argument`, but also returns the command's name.
#[inline]
pub fn name_and_second_argument(bytes: &[u8]) -> Option<(&[u8], &[u8])> {
    let (_, at) = length_line(bytes, 0, b'*').ok()?;
    let (length, start) = length_line(bytes, at, b'$').ok()?;
    let end = start.checked_add(length)?;
    let name = bytes.get(start..end)?;
    let (length, start) = length_line(bytes, end + 2, b'$').ok()?;
    Some((name, bytes.get(start..)?.get(..length)?))
}

/// Appends the canonical form of a request to `out`.
pub fn write_array<'a>(out: &mut Vec<u8>, args: impl ExactSizeIterator<Item = &'a [u8]>) {
    ReplyWriter::new(out, false).array(args.len());
    for arg in args {
        ReplyWriter::new(out, false).number(b'$', arg.len() as i64);
        out.extend_from_slice(arg);
        out.extend_from_slice(b"\r\n");
    }
}

/// The canonical form of a request of these words.
pub fn request_of(words: &[&[u8]]) -> Vec<u8> {
    // Reserve space for the length lines too, so that a long value is copied only once.
    let mut request = Vec::with_capacity(words.iter().map(|word| word.len() + 16).sum::<usize>() + 16);
    write_array(&mut request, words.iter().copied());
    request
}

/// The number in the line that `kind` opens at `at`, and where the next line starts.
#[inline(always)]
pub(super) fn length_line(bytes: &[u8], at: usize, kind: u8) -> Result<(usize, usize), MalformedRequest> {
    if let Some(line) = short_length_line(bytes, at, kind) {
        return Ok(line);
    }
    // Unpacked, so that the fast path's result stays in registers.
    let (number, next) = any_length_line(bytes, at, kind)?;
    Ok((number, next))
}

#[inline(always)]
fn short_length_line(bytes: &[u8], at: usize, kind: u8) -> Option<(usize, usize)> {
    let value = |digit: &u8| usize::from(digit - b'0');
    // Fast path for up to three digits: nearly all lengths are short, and every process parses several per request.
    let line = bytes.get(at..)?.first_chunk::<6>().filter(|line| line[0] == kind)?;
    let ends_at = |end: usize| line[end..end + 2] == *b"\r\n";
    match line {
        [_, ones @ b'0'..=b'9', ..] if ends_at(2) => Some((value(ones), at + 4)),
        [_, tens @ b'1'..=b'9', ones @ b'0'..=b'9', ..] if ends_at(3) => Some((value(tens) * 10 + value(ones), at + 5)),
        [_, hundreds @ b'1'..=b'9', tens @ b'0'..=b'9', ones @ b'0'..=b'9', ..] if ends_at(4) => {
            Some((value(hundreds) * 100 + value(tens) * 10 + value(ones), at + 6))
        }
        _ => None,
    }
}

#[cold]
fn any_length_line(bytes: &[u8], at: usize, kind: u8) -> Result<(usize, usize), MalformedRequest> {
    const DIGITS_MAX: usize = 10;
    if bytes.get(at) != Some(&kind) {
        return Err(MalformedRequest { at });
    }
    let (first, mut end, mut number) = (at + 1, at + 1, 0);
    while let Some(digit) = bytes.get(end).map(|byte| byte.wrapping_sub(b'0')).filter(|digit| *digit <= 9) {
        if end - first == DIGITS_MAX {
            return Err(MalformedRequest { at: end });
        }
        number = number * 10 + usize::from(digit);
        end += 1;
    }
    let leading_zero = end - first > 1 && bytes[first] == b'0';
    match bytes.get(end..end + 2) {
        Some(b"\r\n") if end > first && !leading_zero => Ok((number, end + 2)),
        _ => Err(MalformedRequest { at: end }),
    }
}

#[cfg(test)]
mod tests {
    use proptest::prelude::*;

    use super::super::Args;
    use super::*;

    #[test]
    fn only_the_canonical_form_is_read() {
        let mut spans = Vec::new();
        assert_eq!(parse_array(b"*2\r\n$3\r\nGET\r\n$0\r\n\r\n", &mut spans), Ok(()));
        assert_eq!(spans, [Span { start: 8, end: 11 }, Span { start: 17, end: 17 }]);
        for bad in [
            "",
            "*",
            "*0\r\n",
            "*-1\r\n",
            "*1\r\n",
            "*1\r\n$1\r\na",
            "*1\r\n$1\r\na\r\nx",
            "*01\r\n$1\r\na\r\n",
            "*1\r\n$01\r\na\r\n",
            "*1\r\n$1\r\nab\r\n",
            "*1\n$1\na\n",
            "*1\r\n:1\r\n",
            "*1\r\n$-1\r\n",
            "*1\r\n$99999999999\r\na\r\n",
            "*9999999999\r\n$1\r\na\r\n",
            "PING\r\n",
        ] {
            assert!(parse_array(bad.as_bytes(), &mut spans).is_err(), "{bad:?}");
        }
    }

    #[test]
    fn short_lines_are_read_as_all_others() {
        const SIGNS: &[u8] = b"$*019/:\r\n";
        for number in 0..SIGNS.len().pow(5) {
            let line = [0, 1, 2, 3, 4].map(|place| SIGNS[number / SIGNS.len().pow(place) % SIGNS.len()]);
            for (end, at) in [(3, 0), (4, 0), (5, 0), (5, 1), (5, 6)] {
                assert_eq!(length_line(&line[..end], at, b'$'), any_length_line(&line[..end], at, b'$'), "{line:?}");
            }
        }
    }

    proptest! {
        #[test]
        fn what_is_written_is_read(args in prop::collection::vec(prop::collection::vec(any::<u8>(), 0..40), 1..20)) {
            let (mut out, mut spans) = (Vec::new(), Vec::new());
            write_array(&mut out, args.iter().map(Vec::as_slice));
            parse_array(&out, &mut spans).unwrap();
            prop_assert!(Args::new(&out, &spans).from(0).eq(args.iter().map(Vec::as_slice)));
        }

        #[test]
        fn no_bytes_make_it_panic(bytes in prop::collection::vec(prop::sample::select(b"*$0129-\r\nax".to_vec()), 0..60)) {
            let _ = parse_array(&bytes, &mut Vec::new());
        }
    }
}
