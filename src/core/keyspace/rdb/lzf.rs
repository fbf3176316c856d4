//! LZF decompression: literal runs and back-references.

use crate::keyspace::call::meter;

/// A control byte below this is the length of a literal run, minus one.
const LITERALS_END: u8 = 1 << 5;
/// This value in a back-reference's three length bits means that the length continues in the next byte.
const LONG: usize = 7;
/// Added to a back-reference's encoded length, which is at least one.
const REFERENCE_BYTES_MIN: usize = 2;
/// The size of the longest command, and the most that it can expand to.
const COMMAND_BYTES: usize = 3;
const COMMAND_EXPANDED_BYTES_MAX: usize = LONG + u8::MAX as usize + REFERENCE_BYTES_MIN;

/// Decompresses exactly `length` bytes. Returns `None` if the input is invalid or expands to another length.
pub fn expand(compressed: &[u8], length: usize) -> Option<Vec<u8>> {
    // Never allocate more than the input can expand to, whatever length it claims.
    let possible = (compressed.len() / COMMAND_BYTES + 1).saturating_mul(COMMAND_EXPANDED_BYTES_MAX);
    if length > possible || !meter::spend(compressed.len() / 4 + length / 16) || !meter::try_hold(2 * length) {
        return None;
    }
    let mut out = Vec::with_capacity(length);
    let mut input = compressed.iter();
    while let Some(&command) = input.next() {
        if command < LITERALS_END {
            let (run, rest) = input.as_slice().split_at_checked(usize::from(command) + 1)?;
            out.extend_from_slice(run);
            input = rest.iter();
        } else {
            let mut count = usize::from(command >> 5);
            if count == LONG {
                count += usize::from(*input.next()?);
            }
            let back = (usize::from(command & 0x1f) << 8 | usize::from(*input.next()?)) + 1;
            copy_back(&mut out, back, count + REFERENCE_BYTES_MIN, length)?;
        }
        if out.len() > length {
            return None;
        }
    }
    (out.len() == length).then_some(out)
}

/// Appends `count` bytes, starting `back` bytes before the end. The source may overlap the bytes being written.
fn copy_back(out: &mut Vec<u8>, back: usize, count: usize, length: usize) -> Option<()> {
    let start = out.len().checked_sub(back)?;
    if out.len() + count > length {
        return None;
    }
    if back >= count {
        out.extend_from_within(start..start + count);
    } else {
        (start..start + count).for_each(|at| out.push(out[at]));
    }
    Some(())
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn runs_and_references_are_expanded() {
        assert_eq!(expand(b"\x02abc", 3).unwrap(), b"abc");
        assert_eq!(expand(b"\x02abc\x20\x02", 6).unwrap(), b"abcabc");
        assert_eq!(expand(b"\x00a\xe0\x0a\x00", 20).unwrap(), [b'a'; 20]);
        assert_eq!(expand(b"", 0).unwrap(), b"");
    }

    #[test]
    fn input_that_does_not_match_its_length_is_rejected() {
        for (bytes, length) in [
            (&b"\x02ab"[..], 3),
            (b"\x02abc", 4),
            (b"\x02abc", 2),
            (b"\x02abc\x20", 6),
            (b"\x02abc\x20\x03", 6),
            (b"\x02abc\xe0\x01", 13),
            (b"\x02abc\x20\x02", 5),
            (b"", 1),
            (b"\x00a", usize::MAX),
        ] {
            assert_eq!(expand(bytes, length), None, "{}", bytes.escape_ascii());
        }
    }
}
