//! A client's request: a zero-copy view of an array of byte strings in a buffer.
//!
//! There are three entry points: [`RequestParser`] for untrusted client input; [`parse_array`] for bytes that were already validated
//! (a log entry, a frame); and [`write_array`] for the parts of a split request.
//! Invariant: [`Args`] has at least one argument, and every span lies inside the bytes.

mod canonical;
mod inline;
mod limits;
mod parser;
mod skipper;

pub use canonical::{
    MalformedRequest, likely_key, name_and_second_argument, parse_array, parse_first, request_of, second_argument,
    write_array,
};
pub use limits::Limits;
pub use parser::{Form, Parsed, ProtocolError, RequestParser};
pub use skipper::RequestSkipper;

/// The words of a line by the rules of inline requests; none: its quotes are unbalanced.
pub fn split_words(line: &[u8]) -> Option<Vec<Vec<u8>>> {
    inline::split(line).ok()
}

/// Where one argument lies in the bytes of its request.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Span {
    /// The first byte.
    pub start: u32,
    /// One past the last byte.
    pub end: u32,
}

/// The arguments of one request, the command's name first. Never empty.
#[derive(Clone, Copy, Debug)]
pub struct Args<'a> {
    bytes: &'a [u8],
    spans: &'a [Span],
}

impl<'a> Args<'a> {
    /// Creates a view. All `spans` must lie inside `bytes`.
    pub const fn new(bytes: &'a [u8], spans: &'a [Span]) -> Self {
        Self { bytes, spans }
    }

    /// How many there are, the command's name included.
    #[inline]
    pub const fn len(&self) -> usize {
        self.spans.len()
    }

    /// Whether there are no arguments, which is never true of a parsed request.
    pub const fn is_empty(&self) -> bool {
        self.spans.is_empty()
    }

    /// The argument at `position`. Panics if there is none.
    #[inline(always)]
    pub fn get(&self, position: usize) -> &'a [u8] {
        let span = self.spans[position];
        &self.bytes[span.start as usize..span.end as usize]
    }

    /// The command's name as the client wrote it.
    #[inline]
    pub fn name(&self) -> &'a [u8] {
        self.get(0)
    }

    /// The arguments from `position` on; none when there are fewer.
    pub fn from(&self, position: usize) -> impl ExactSizeIterator<Item = &'a [u8]> + Clone + use<'a> {
        let bytes = self.bytes;
        let spans = self.spans.get(position..).unwrap_or_default();
        spans.iter().map(move |span| &bytes[span.start as usize..span.end as usize])
    }

    /// A view of the arguments from `position` on. Its `bytes` still cover the whole request.
    pub fn tail(&self, position: usize) -> Self {
        Self { bytes: self.bytes, spans: self.spans.get(position..).unwrap_or_default() }
    }

    /// Whether the argument at `position` exists and equals `word`, ignoring case.
    pub fn is(&self, position: usize, word: &str) -> bool {
        position < self.len() && self.get(position).eq_ignore_ascii_case(word.as_bytes())
    }

    /// The bytes of the request from the end of the argument at `position` on.
    pub fn bytes_behind(&self, position: usize) -> &'a [u8] {
        &self.bytes[self.spans[position].end as usize..]
    }

    /// The request as one RESP array.
    #[inline]
    pub const fn bytes(&self) -> &'a [u8] {
        self.bytes
    }
}
