//! Writing RESP2 and RESP3 replies into a buffer.

use crate::memory_hook;
use crate::protocol::numbers::format_double;

/// The type byte, the longest number, and CRLF.
const LINE_BYTES_MAX: usize = 1 + 20 + 2;

/// Appends RESP values in the client's version of the protocol.
#[derive(Debug)]
pub struct ReplyWriter<'a> {
    out: &'a mut Vec<u8>,
    resp3: bool,
    /// Where the reply starts, and where it must end.
    start: usize,
    most: usize,
    /// The size of what did not fit, and the size from which that makes the reply too long.
    omitted: usize,
    spare: usize,
    omits_framing: bool,
}

impl<'a> ReplyWriter<'a> {
    /// Writes to the end of `out`.
    pub const fn new(out: &'a mut Vec<u8>, resp3: bool) -> Self {
        Self::within(out, resp3, usize::MAX)
    }

    /// Appends to `out`, up to a total length of `most`. The caller must finish with [`Self::end`].
    pub const fn within(out: &'a mut Vec<u8>, resp3: bool, most: usize) -> Self {
        Self::counting(out, resp3, most, 0)
    }

    /// Like [`Self::within`], but the reply is too long only `spare` bytes later. Strings in between are counted without being copied, so
    /// a reply with [omissions](Self::omitted_bytes) is of no use except to learn its size.
    pub const fn counting(out: &'a mut Vec<u8>, resp3: bool, most: usize, spare: usize) -> Self {
        let start = out.len();
        Self { out, resp3, start, most, omitted: 0, spare, omits_framing: false }
    }

    /// Sets whether the numbers and array heads between omitted strings are only counted too. A reply then becomes too long earlier, so a
    /// log entry must not use this.
    #[must_use]
    pub const fn omitting_framing(self, omits_framing: bool) -> Self {
        Self { omits_framing, ..self }
    }

    /// The size of what was left out.
    pub const fn omitted_bytes(&self) -> usize {
        self.omitted
    }

    #[cold]
    fn omit(&mut self, length: usize) {
        if self.omits_framing {
            let end = self.most.max(self.start);
            self.omitted += self.out.len().saturating_sub(end);
            self.out.truncate(end);
        }
        // Two line ends and the type, besides the digits of the length, which is not zero.
        self.omitted += length + length.ilog10() as usize + 6;
    }

    #[inline]
    fn reserve(&mut self, bytes: usize) {
        if bytes > self.out.capacity() - self.out.len() {
            self.grow(bytes);
        }
    }

    #[cold]
    fn grow(&mut self, bytes: usize) {
        memory_hook::before_append(self.out, bytes);
        self.out.reserve(bytes);
    }

    /// Finishes a reply, replacing it with `error` if it became too long.
    #[inline]
    pub fn end(&mut self, error: &str) {
        if self.is_too_long() {
            self.out.truncate(self.start);
            self.out.shrink_to(self.start * 2);
            self.error(error);
        }
    }

    /// Whether the reply has become too long, so that the caller can stop writing.
    pub const fn is_too_long(&self) -> bool {
        self.omitted > self.spare
    }

    /// Where the next value begins.
    pub const fn position(&self) -> usize {
        self.out.len()
    }

    /// Writes something at an earlier position: the head of an array whose length is known only now.
    pub fn insert(&mut self, position: usize, write: impl FnOnce(&mut Self)) {
        let end = self.out.len();
        write(self);
        // After an omission, only the size matters, and the position may be gone.
        if self.omitted == 0 {
            let added = self.out.len() - end;
            self.out[position..].rotate_right(added);
        }
    }

    /// Whether the client speaks RESP3.
    pub const fn resp3(&self) -> bool {
        self.resp3
    }

    pub const fn set_resp3(&mut self, resp3: bool) {
        self.resp3 = resp3;
    }

    /// `+text`. `text` has no line break.
    pub fn simple(&mut self, text: &str) {
        self.line(b'+', text.as_bytes());
    }

    pub fn ok(&mut self) {
        self.out.extend_from_slice(b"+OK\r\n");
    }

    /// `-text`, the error code first. Line breaks become spaces.
    pub fn error(&mut self, text: &str) {
        let start = self.out.len() + 1;
        self.line(b'-', text.as_bytes());
        let end = self.out.len() - 2;
        self.out[start..end].iter_mut().filter(|b| matches!(b, b'\r' | b'\n')).for_each(|b| *b = b' ');
    }

    /// `:number`.
    pub fn integer(&mut self, number: i64) {
        if !self.is_too_long() {
            self.number(b':', number);
        }
    }

    /// A floating point number; a byte string in RESP2.
    pub fn double(&mut self, number: f64) {
        if self.is_too_long() {
            return;
        }
        if self.resp3 {
            self.out.push(b',');
            format_double(number, self.out);
        } else {
            // Its length has one digit or two.
            let start = self.out.len();
            self.out.extend_from_slice(b"$00\r\n");
            format_double(number, self.out);
            let length = self.out.len() - start - 5;
            self.out[start + 1] = b'0' + (length / 10) as u8;
            self.out[start + 2] = b'0' + (length % 10) as u8;
            if length < 10 {
                self.out.remove(start + 1);
            }
        }
        self.out.extend_from_slice(b"\r\n");
    }

    /// `$length` and the bytes.
    pub fn bulk(&mut self, bytes: &[u8]) {
        if bytes.len() > self.most.saturating_sub(self.out.len()) {
            // Only bulk strings make replies long. The rest of this reply will be discarded.
            return self.omit(bytes.len());
        }
        self.reserve(LINE_BYTES_MAX + bytes.len() + 2);
        self.number(b'$', bytes.len() as i64);
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Like `bulk`, for a string given in parts.
    #[inline]
    pub fn bulk_of(&mut self, parts: &[&[u8]]) {
        let length = parts.iter().map(|part| part.len()).sum();
        if length > self.most.saturating_sub(self.out.len()) {
            return self.omit(length);
        }
        self.reserve(LINE_BYTES_MAX + length + 2);
        self.bulk_head(length);
        parts.iter().for_each(|part| self.out.extend_from_slice(part));
        self.out.extend_from_slice(b"\r\n");
    }

    /// `$length` alone; the bytes and the end of their line follow.
    pub fn bulk_head(&mut self, length: usize) {
        self.number(b'$', length as i64);
    }

    /// The null of a missing byte string.
    pub fn null(&mut self) {
        self.out.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"$-1\r\n" });
    }

    #[inline]
    pub fn bulk_or_null(&mut self, bytes: Option<&[u8]>) {
        match bytes {
            Some(bytes) => self.bulk(bytes),
            None => self.null(),
        }
    }

    /// The null of a missing array.
    pub fn null_array(&mut self) {
        self.out.extend_from_slice(if self.resp3 { b"_\r\n" } else { b"*-1\r\n" });
    }

    /// The head of an array; `length` values follow.
    pub fn array(&mut self, length: usize) {
        self.number(b'*', length as i64);
    }

    /// The head of a map; `pairs` times two values follow.
    pub fn map(&mut self, pairs: usize) {
        if self.resp3 { self.number(b'%', pairs as i64) } else { self.number(b'*', pairs as i64 * 2) }
    }

    /// The head of a set; `length` values follow.
    pub fn set(&mut self, length: usize) {
        self.number(if self.resp3 { b'~' } else { b'*' }, length as i64);
    }

    /// The head of an out-of-band message; `length` values follow.
    pub fn push(&mut self, length: usize) {
        self.number(if self.resp3 { b'>' } else { b'*' }, length as i64);
    }

    /// A boolean; 1 or 0 in RESP2.
    pub fn boolean(&mut self, value: bool) {
        match (self.resp3, value) {
            (true, true) => self.out.extend_from_slice(b"#t\r\n"),
            (true, false) => self.out.extend_from_slice(b"#f\r\n"),
            (false, _) => self.integer(i64::from(value)),
        }
    }

    /// A text meant for people; `format` is `txt` or `mkd`. A byte string in RESP2.
    pub fn verbatim(&mut self, format: &str, bytes: &[u8]) {
        if !self.resp3 {
            return self.bulk(bytes);
        }
        self.number(b'=', bytes.len() as i64 + 4);
        self.out.extend_from_slice(format.as_bytes());
        self.out.push(b':');
        self.out.extend_from_slice(bytes);
        self.out.extend_from_slice(b"\r\n");
    }

    /// A value that is RESP already.
    pub fn raw(&mut self, resp: &[u8]) {
        self.out.extend_from_slice(resp);
    }

    /// A double that is already formatted.
    pub fn written_double(&mut self, text: &[u8]) {
        if self.resp3 { self.line(b',', text) } else { self.bulk(text) }
    }

    fn line(&mut self, kind: u8, text: &[u8]) {
        self.out.push(kind);
        self.out.extend_from_slice(text);
        self.out.extend_from_slice(b"\r\n");
    }

    /// Most lengths and counts are short, and a line of known length is appended without a call.
    #[inline(always)]
    pub(super) fn number(&mut self, kind: u8, number: i64) {
        let digit = |unit: u16| b'0' + (number as u16 / unit % 10) as u8;
        match number {
            0..10 => self.out.extend_from_slice(&[kind, digit(1), b'\r', b'\n']),
            10..100 => self.out.extend_from_slice(&[kind, digit(10), digit(1), b'\r', b'\n']),
            100..1000 => self.out.extend_from_slice(&[kind, digit(100), digit(10), digit(1), b'\r', b'\n']),
            1000..10_000 => {
                self.out.extend_from_slice(&[kind, digit(1000), digit(100), digit(10), digit(1), b'\r', b'\n'])
            }
            _ => self.long_number(kind, number),
        }
    }

    #[inline(never)]
    fn long_number(&mut self, kind: u8, number: i64) {
        // Digits are produced from the right.
        let mut line = [0; LINE_BYTES_MAX];
        line[LINE_BYTES_MAX - 2..].copy_from_slice(b"\r\n");
        let (mut start, mut rest) = (LINE_BYTES_MAX - 2, number.unsigned_abs());
        loop {
            start -= 1;
            line[start] = b'0' + (rest % 10) as u8;
            rest /= 10;
            if rest == 0 {
                break;
            }
        }
        if number < 0 {
            start -= 1;
            line[start] = b'-';
        }
        start -= 1;
        line[start] = kind;
        self.out.extend_from_slice(&line[start..]);
    }
}

#[cfg(test)]
mod tests {

    use super::*;

    #[test]
    fn an_error_stands_for_a_reply_that_became_too_long() {
        for (bytes, expected) in
            [(&b"12345"[..], &b"+OK\r\n*2\r\n$1\r\nx\r\n$5\r\n12345\r\n"[..]), (b"1234567", b"+OK\r\n-ERR no\r\n")]
        {
            let mut out = b"+OK\r\n".to_vec();
            let mut reply = ReplyWriter::within(&mut out, false, 22);
            reply.array(2);
            reply.bulk(b"x");
            reply.bulk(bytes);
            reply.end("ERR no");
            assert_eq!(out, expected);
        }
    }

    #[test]
    fn numbers_of_all_lengths() {
        for number in [0, 9, 10, -1, 12_345, i64::MAX, i64::MIN] {
            let mut out = Vec::new();
            ReplyWriter::new(&mut out, false).integer(number);
            assert_eq!(out, format!(":{number}\r\n").into_bytes());
        }
    }

    #[test]
    fn each_value_in_both_versions() {
        let written = |resp3| {
            let mut out = Vec::new();
            let mut reply = ReplyWriter::new(&mut out, resp3);
            reply.map(1);
            reply.bulk(b"k");
            reply.boolean(true);
            reply.double(1.5);
            reply.double(-1e-300);
            reply.null();
            reply.null_array();
            reply.integer(-12);
            reply.verbatim("txt", b"hi");
            reply.error("ERR a\r\nb");
            String::from_utf8(out).unwrap()
        };
        assert_eq!(
            written(false),
            "*2\r\n$1\r\nk\r\n:1\r\n$3\r\n1.5\r\n$7\r\n-1e-300\r\n$-1\r\n*-1\r\n:-12\r\n$2\r\nhi\r\n-ERR a  b\r\n"
        );
        assert_eq!(
            written(true),
            "%1\r\n$1\r\nk\r\n#t\r\n,1.5\r\n,-1e-300\r\n_\r\n_\r\n:-12\r\n=6\r\ntxt:hi\r\n-ERR a  b\r\n"
        );
    }

    #[test]
    fn a_reply_is_measured_without_keeping_its_framing() {
        let write = |reply: &mut ReplyWriter<'_>| {
            for number in 0..1000 {
                reply.integer(number);
                let start = reply.position();
                reply.bulk(b"x");
                reply.insert(start, |reply| reply.array(1));
            }
        };
        let mut whole = Vec::new();
        write(&mut ReplyWriter::new(&mut whole, false));
        let mut out = Vec::new();
        let mut reply = ReplyWriter::counting(&mut out, false, 100, usize::MAX).omitting_framing(true);
        write(&mut reply);
        assert_eq!(reply.position() + reply.omitted_bytes(), whole.len());
        assert!(out.capacity() < 300, "{}", out.capacity());
    }
}
