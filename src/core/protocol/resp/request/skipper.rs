//! Finds the end of a request without keeping it, so that a connection survives one that is too long for the memory.

use super::canonical::length_line;

/// Longer than any canonical line with a length.
const LINE_BYTES_MAX: usize = 16;

/// The position in an array that is being skipped.
#[derive(Debug, Default)]
pub struct RequestSkipper {
    /// `None` before the first line.
    arguments_left: Option<u32>,
    /// What remains of the current argument.
    bytes_left: usize,
}

impl RequestSkipper {
    pub fn is_done(&self) -> bool {
        self.arguments_left == Some(0) && self.bytes_left == 0
    }

    /// Skips the next piece. Returns its length, which is zero if more input is needed, or `None` if the request is not canonical.
    pub fn skip(&mut self, input: &[u8]) -> Option<usize> {
        debug_assert!(!self.is_done(), "the next request is not skipped");
        if self.bytes_left > 0 {
            let skipped = self.bytes_left.min(input.len());
            self.bytes_left -= skipped;
            return Some(skipped);
        }
        if input.len() < LINE_BYTES_MAX && !input.contains(&b'\n') {
            return Some(0);
        }
        let kind = if self.arguments_left.is_some() { b'$' } else { b'*' };
        let (number, end) = length_line(input, 0, kind).ok()?;
        match &mut self.arguments_left {
            Some(left) => {
                *left -= 1;
                self.bytes_left = number + 2;
            }
            None => self.arguments_left = Some(u32::try_from(number).ok()?),
        }
        Some(end)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::resp::request::request_of;

    #[test]
    fn it_ends_with_its_request_however_that_is_cut() {
        let request = request_of(&[b"SET", b"", &b"*1\r\n$1\r\n".repeat(200), b"x"]);
        let input = request.repeat(2);
        for piece_bytes in 1..40 {
            let mut skipper = RequestSkipper::default();
            let mut taken = 0;
            let mut arrived = 0;
            while !skipper.is_done() {
                match skipper.skip(&input[taken..arrived]).unwrap() {
                    0 => arrived += piece_bytes,
                    skipped => taken += skipped,
                }
            }
            assert_eq!(taken, request.len());
        }
    }

    #[test]
    fn other_input_is_refused() {
        for input in ["PING\r\n", "*x\r\n", "*11111111111111111111111111"] {
            assert_eq!(RequestSkipper::default().skip(input.as_bytes()), None);
        }
    }
}
