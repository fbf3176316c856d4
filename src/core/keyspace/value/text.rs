//! Strings, stored as an integer, a few inline bytes, a small box or, above [`BOXED_BYTES_MAX`], a shared buffer. A shared string is
//! modified in place while nothing else references it, so that APPEND, SETRANGE and SETBIT stay cheap on large values.
//!
//! If memcached clients have set flags or marks on a string, those follow its bytes ([`Notes`]). Such strings have their own
//! representations, so other strings pay nothing for this.
//!
//! Invariant: the representation depends only on the content, the notes and `raw`, so that replicas and restored snapshots agree. The
//! exception is an [`Overlay`], which exists only while a transaction is prepared.

use std::borrow::Cow;
use std::io::Write;
use std::ops::Range;
use std::sync::Arc;

use super::overlay::{Overlay, RangeEditor};
use super::short_bytes::ShortBytes;
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::cache_lines::{prefetch, prefetch_shared};
use crate::keyspace::collections::relocation::Relocation;
use crate::protocol::numbers::parse_i64;

/// The longest string stored inline.
const INLINE_BYTES_MAX: usize = 13;
/// The longest string that is accounted as part of its record. Replicas compare their totals, so this must be equal in all releases.
const UNCOUNTED_BYTES_MAX: usize = 21;
/// The longest string kept in a box of its own; longer ones are shared.
const BOXED_BYTES_MAX: usize = 1024;
/// The longest string that `OBJECT ENCODING` calls `embstr`.
const EMBSTR_BYTES_MAX: usize = 44;
/// The sizes of the pieces in which an overlay is searched.
const PIECE_BYTES_MIN: usize = 64;
const PIECE_BYTES_MAX: usize = 64 << 10;
/// The buffer size for the text of any `i64`.
pub const INTEGER_TEXT_BYTES_MAX: usize = 20;

/// A byte string in one of several representations.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Text(Form);

#[derive(Clone, Debug, PartialEq, Eq)]
enum Form {
    Integer(i64),
    Inline { raw: bool, len: u8, bytes: [u8; INLINE_BYTES_MAX] },
    Boxed { raw: bool, bytes: ShortBytes },
    Shared(Arc<Vec<u8>>),
    NotedBoxed(ShortBytes),
    NotedShared(Arc<Vec<u8>>),
    Overlaid(Arc<Overlay>),
}

/// The memcached metadata of a string (feature level 1). Empty by default.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct Notes {
    /// An opaque client value, which usually describes how the bytes are encoded.
    pub flags: u32,
    /// Whether the string was invalidated. It is still served until a client sets it again.
    pub is_stale: bool,
    /// Whether a client has already been told to refresh it.
    pub is_won: bool,
}

impl Notes {
    /// The encoded size: the flags in little endian, and one byte of marks.
    const BYTES: usize = 5;

    fn to_bytes(self) -> [u8; Self::BYTES] {
        let [a, b, c, d] = self.flags.to_le_bytes();
        [a, b, c, d, u8::from(self.is_stale) | u8::from(self.is_won) << 1]
    }

    /// Decodes the notes at the end of `stream`, if they are valid.
    fn behind(stream: &[u8]) -> Option<Self> {
        let &[a, b, c, d, marks] = stream.last_chunk()?;
        let notes = Self { flags: u32::from_le_bytes([a, b, c, d]), is_stale: marks & 1 != 0, is_won: marks & 2 != 0 };
        (marks < 4 && notes != Self::default()).then_some(notes)
    }
}

/// Strips the trailing notes from a string's stream.
fn before_notes(stream: &[u8]) -> &[u8] {
    &stream[..stream.len() - Notes::BYTES]
}

/// Keeps a long string within the size class of its length. A vector doubles when it grows, and no limit would foresee that: one request
/// that appends a byte to every string would double the data. Size classes grow geometrically too, so appending stays cheap.
#[inline]
fn fit(bytes: &mut Vec<u8>) {
    bytes.shrink_to(allocation::size_class(bytes.len()));
}

fn shared(mut bytes: Vec<u8>) -> Arc<Vec<u8>> {
    fit(&mut bytes);
    Arc::new(bytes)
}

/// A string's encoding, as `OBJECT ENCODING` reports it.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Encoding {
    /// A number.
    Int,
    /// Short, and never changed in place.
    Embstr,
    /// Any other.
    Raw,
}

impl Encoding {
    /// The name that `OBJECT ENCODING` returns.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Int => "int",
            Self::Embstr => "embstr",
            Self::Raw => "raw",
        }
    }
}

impl Text {
    /// A string set by a client. It is stored as an integer if it parses as one.
    pub fn encode(bytes: &[u8]) -> Self {
        match parse_i64(bytes) {
            Some(number) => Self::integer(number),
            None => Self::plain(bytes),
        }
    }

    pub const fn integer(number: i64) -> Self {
        Self(Form::Integer(number))
    }

    /// A string that is stored as bytes, even if it parses as an integer.
    #[inline]
    pub fn plain(bytes: &[u8]) -> Self {
        Self::form(bytes, false)
    }

    /// A string that a command built or changed.
    pub fn raw(bytes: Vec<u8>) -> Self {
        if bytes.len() > BOXED_BYTES_MAX { Self(Form::Shared(shared(bytes))) } else { Self::form(&bytes, true) }
    }

    /// Like `raw`, for borrowed bytes.
    pub fn raw_copy(bytes: &[u8]) -> Self {
        Self::form(bytes, true)
    }

    /// A string with notes. With empty notes, this is the same as `encode`.
    pub fn noted(bytes: &[u8], notes: Notes) -> Self {
        if notes == Notes::default() {
            return Self::encode(bytes);
        }
        let length = bytes.len() + Notes::BYTES;
        if length > BOXED_BYTES_MAX {
            return Self::of_noted([bytes, &notes.to_bytes()].concat());
        }
        Self(Form::NotedBoxed(ShortBytes::joined(bytes, &notes.to_bytes())))
    }

    /// Decodes the [stream](Self::with_stream) of a string with notes. Returns `None` if it does not end with valid notes.
    pub fn of_noted_stream(stream: Vec<u8>) -> Option<Self> {
        Notes::behind(&stream).map(|_| Self::of_noted(stream))
    }

    fn of_noted(stream: Vec<u8>) -> Self {
        if stream.len() > BOXED_BYTES_MAX {
            return Self(Form::NotedShared(shared(stream)));
        }
        Self(Form::NotedBoxed(ShortBytes::new(&stream)))
    }

    #[inline]
    pub fn notes(&self) -> Notes {
        self.noted_stream().and_then(Notes::behind).unwrap_or_default()
    }

    /// Whether it has flags that are not 0.
    #[inline]
    pub fn has_flags(&self) -> bool {
        self.notes().flags != 0
    }

    /// Whether it has flags or marks.
    #[inline]
    pub const fn has_notes(&self) -> bool {
        matches!(self.0, Form::NotedBoxed(_) | Form::NotedShared(_))
    }

    pub fn with_notes(self, notes: Notes) -> Self {
        if self.notes() == notes { self } else { self.with_bytes(|bytes| Self::noted(bytes, notes)) }
    }

    /// Calls `read` with the serialized form for snapshots and migrations: the bytes, followed by any notes.
    pub fn with_stream<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        match self.noted_stream() {
            Some(stream) => read(stream),
            None => self.with_bytes(read),
        }
    }

    /// A string without notes whose bytes are the stream of this one.
    pub fn into_stream(self) -> Self {
        match self.0 {
            Form::NotedBoxed(stream) => Self::raw_copy(&stream),
            Form::NotedShared(stream) => Self(Form::Shared(stream)),
            _ => self,
        }
    }

    #[inline]
    fn noted_stream(&self) -> Option<&[u8]> {
        match &self.0 {
            Form::NotedBoxed(stream) => Some(stream),
            Form::NotedShared(stream) => Some(stream),
            _ => None,
        }
    }

    #[inline(always)]
    fn form(bytes: &[u8], raw: bool) -> Self {
        if bytes.len() <= INLINE_BYTES_MAX {
            let mut inline = [0; INLINE_BYTES_MAX];
            inline[..bytes.len()].copy_from_slice(bytes);
            return Self(Form::Inline { raw, len: bytes.len() as u8, bytes: inline });
        }
        if bytes.len() <= BOXED_BYTES_MAX {
            // Above the embstr limit `raw` has no effect, so normalize it: each content has one representation.
            return Self(Form::Boxed { raw: raw && bytes.len() <= EMBSTR_BYTES_MAX, bytes: ShortBytes::new(bytes) });
        }
        Self(Form::Shared(Arc::new(bytes.to_vec())))
    }

    /// The bytes; a number is written into `digits`.
    pub fn bytes<'a>(&'a self, digits: &'a mut [u8; INTEGER_TEXT_BYTES_MAX]) -> &'a [u8] {
        match &self.0 {
            Form::Integer(number) => {
                let mut rest = &mut digits[..];
                write!(rest, "{number}").expect("the digits of an i64 fit");
                let unused = rest.len();
                &digits[..INTEGER_TEXT_BYTES_MAX - unused]
            }
            Form::Inline { len, bytes, .. } => &bytes[..usize::from(*len)],
            Form::Boxed { bytes, .. } => bytes,
            Form::Shared(bytes) => bytes,
            Form::NotedBoxed(stream) => before_notes(stream),
            Form::NotedShared(stream) => before_notes(stream),
            Form::Overlaid(overlay) => overlay.whole(),
        }
    }

    /// The bytes. For an integer, this allocates.
    pub fn as_bytes(&self) -> Cow<'_, [u8]> {
        match &self.0 {
            Form::Integer(number) => Cow::Owned(number.to_string().into_bytes()),
            Form::Inline { len, bytes, .. } => Cow::Borrowed(&bytes[..usize::from(*len)]),
            Form::Boxed { bytes, .. } => Cow::Borrowed(bytes),
            Form::Shared(bytes) => Cow::Borrowed(bytes),
            Form::NotedBoxed(stream) => Cow::Borrowed(before_notes(stream)),
            Form::NotedShared(stream) => Cow::Borrowed(before_notes(stream)),
            Form::Overlaid(overlay) => Cow::Borrowed(overlay.whole()),
        }
    }

    pub fn with_bytes<R>(&self, read: impl FnOnce(&[u8]) -> R) -> R {
        read(self.bytes(&mut [0; INTEGER_TEXT_BYTES_MAX]))
    }

    /// Calls `read` with the part of `range` that exists.
    pub fn with_range<R>(&self, range: Range<usize>, read: impl FnOnce(&[u8]) -> R) -> R {
        let within = |length: usize| range.start.min(length)..range.end.min(length);
        match &self.0 {
            Form::Overlaid(overlay) => read(&overlay.read(within(overlay.len()))),
            _ => self.with_bytes(|bytes| read(&bytes[within(bytes.len())])),
        }
    }

    /// Calls `read` with consecutive pieces of `range`, which must exist, and with the offset of each, until it returns a result. Only an
    /// overlay has more than one piece. They start small, so that a search that ends early copies little.
    pub fn find_in_range<R>(&self, range: Range<usize>, mut read: impl FnMut(usize, &[u8]) -> Option<R>) -> Option<R> {
        let Form::Overlaid(overlay) = &self.0 else {
            return self.with_bytes(|bytes| read(range.start, &bytes[range]));
        };
        let mut start = range.start;
        while start < range.end {
            let length = (start - range.start).clamp(PIECE_BYTES_MIN, PIECE_BYTES_MAX);
            let end = range.end.min(start + length);
            if let Some(result) = read(start, &overlay.read(start..end)) {
                return Some(result);
            }
            start = end;
        }
        None
    }

    /// Whether it has exactly these bytes.
    pub fn has_bytes(&self, other: &[u8]) -> bool {
        self.len() == other.len() && self.with_bytes(|bytes| bytes == other)
    }

    /// Calls `parse` with the bytes, unless there are far too many for a number.
    pub fn parse_number<N>(&self, parse: impl FnOnce(&[u8]) -> N, too_long: N) -> N {
        match &self.0 {
            Form::Overlaid(overlay) if overlay.len() > PIECE_BYTES_MAX => too_long,
            _ => self.with_bytes(parse),
        }
    }

    /// Prefetches the string's heap memory into the CPU cache.
    pub fn prefetch(&self) {
        match &self.0 {
            Form::Boxed { bytes, .. } | Form::NotedBoxed(bytes) => prefetch(&**bytes),
            Form::Shared(bytes) | Form::NotedShared(bytes) => prefetch_shared(&**bytes),
            Form::Integer(_) | Form::Inline { .. } | Form::Overlaid(_) => {}
        }
    }

    pub fn len(&self) -> usize {
        if let Form::Overlaid(overlay) = &self.0 { overlay.len() } else { self.with_bytes(<[u8]>::len) }
    }

    /// The string parsed as an integer.
    pub fn as_integer(&self) -> Option<i64> {
        match &self.0 {
            Form::Integer(number) => Some(*number),
            _ => self.parse_number(parse_i64, None),
        }
    }

    /// The number, if it is kept as one.
    pub const fn stored_integer(&self) -> Option<i64> {
        match &self.0 {
            Form::Integer(number) => Some(*number),
            _ => None,
        }
    }

    /// Changes the bytes in place; from then on the string is `raw`. Its notes stay.
    pub fn edit<R>(&mut self, change: impl FnOnce(&mut Vec<u8>) -> R) -> R {
        if let Form::Shared(shared) = &mut self.0 {
            let bytes = Arc::make_mut(shared);
            let result = change(bytes);
            fit(bytes);
            return result;
        }
        let notes = self.notes();
        let mut bytes = self.take_bytes();
        let result = change(&mut bytes);
        *self = Self::built(bytes, notes);
        result
    }

    /// Like [`Self::edit`], for a few ranges. With `may_overlay`, a long string that is shared gets an overlay instead of being copied.
    pub fn edit_ranges<R>(&mut self, may_overlay: bool, change: impl FnOnce(&mut RangeEditor<'_>) -> R) -> R {
        // The copy has been made after all. Discarding it would have the next read make it again.
        if let Form::Overlaid(overlay) = &mut self.0
            && let Some(whole) = Arc::get_mut(overlay).and_then(Overlay::take_whole)
        {
            self.0 = Form::Shared(Arc::new(whole));
        }
        if let Form::Shared(bytes) = &self.0
            && may_overlay
            && Arc::strong_count(bytes) > 1
        {
            self.0 = Form::Overlaid(Arc::new(Overlay::new(Arc::clone(bytes))));
        }
        match &mut self.0 {
            Form::Overlaid(overlay) => change(&mut RangeEditor::Overlaid(Arc::make_mut(overlay))),
            _ => self.edit(|bytes| change(&mut RangeEditor::InPlace(bytes))),
        }
    }

    /// Takes the bytes. A long string with notes is not copied unless it is shared.
    fn take_bytes(&mut self) -> Vec<u8> {
        let Form::NotedShared(stream) = &mut self.0 else { return self.with_bytes(<[u8]>::to_vec) };
        let mut bytes = std::mem::take(Arc::make_mut(stream));
        bytes.truncate(bytes.len() - Notes::BYTES);
        bytes
    }

    fn built(mut bytes: Vec<u8>, notes: Notes) -> Self {
        if notes == Notes::default() {
            return Self::raw(bytes);
        }
        bytes.extend_from_slice(&notes.to_bytes());
        Self::of_noted(bytes)
    }

    /// The encoding that `OBJECT ENCODING` reports.
    pub fn encoding(&self) -> Encoding {
        match &self.0 {
            Form::Integer(_) => Encoding::Int,
            Form::Inline { raw: false, .. } => Encoding::Embstr,
            Form::Boxed { raw: false, bytes } if bytes.len() <= EMBSTR_BYTES_MAX => Encoding::Embstr,
            _ => Encoding::Raw,
        }
    }

    /// Approximate heap usage.
    #[inline(always)]
    pub fn heap_bytes(&self) -> usize {
        match &self.0 {
            Form::Integer(_) | Form::Inline { .. } => 0,
            Form::Boxed { bytes, .. } if bytes.len() <= UNCOUNTED_BYTES_MAX => 0,
            Form::Boxed { bytes, .. } | Form::NotedBoxed(bytes) => bytes.len() + 8,
            Form::Shared(bytes) | Form::NotedShared(bytes) => bytes.len() + 64,
            Form::Overlaid(overlay) => overlay.len() + 64,
        }
    }

    #[inline(always)]
    pub fn footprint(&self) -> u64 {
        match &self.0 {
            Form::Integer(_) | Form::Inline { .. } => 0,
            Form::Boxed { bytes, .. } | Form::NotedBoxed(bytes) => allocation::of_slice(bytes),
            Form::Shared(bytes) | Form::NotedShared(bytes) => {
                allocation::of_arc::<Vec<u8>>() + allocation::of_vector(bytes)
            }
            Form::Overlaid(_) => self.heap_bytes() as u64,
        }
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        match &mut self.0 {
            Form::Boxed { bytes, .. } | Form::NotedBoxed(bytes) => {
                if step.wants(&**bytes) {
                    *bytes = bytes.clone();
                }
            }
            Form::Shared(bytes) | Form::NotedShared(bytes) => {
                if let Some(bytes) = step.unshared(bytes) {
                    step.vector(bytes);
                }
            }
            Form::Integer(_) | Form::Inline { .. } | Form::Overlaid(_) => {}
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn encodings_follow_redis() {
        for (bytes, encoding) in [
            (&b"12"[..], Encoding::Int),
            (b"-9223372036854775808", Encoding::Int),
            (b"9223372036854775808", Encoding::Embstr),
            (b"012", Encoding::Embstr),
            (b"", Encoding::Embstr),
            (&[b'x'; 44], Encoding::Embstr),
            (&[b'x'; 45], Encoding::Raw),
            (&[b'x'; 5000], Encoding::Raw),
        ] {
            let text = Text::encode(bytes);
            assert_eq!(text.encoding(), encoding, "{}", bytes.escape_ascii());
            text.with_bytes(|back| assert_eq!(back, bytes));
            assert_eq!(text.len(), bytes.len());
        }
    }

    #[test]
    fn an_edit_makes_a_string_raw_whatever_its_form() {
        for length in [1, 12, 13, 14, 21, 22, 44, 45, 1023, 1024, 5000] {
            let mut text = Text::encode(&vec![b'x'; length]);
            text.edit(|bytes| bytes.push(b'y'));
            assert_eq!((text.encoding(), text.len()), (Encoding::Raw, length + 1));
            assert_eq!(text, Text::raw([vec![b'x'; length], vec![b'y']].concat()));
        }
        let mut number = Text::integer(12);
        number.edit(|bytes| bytes.push(b'3'));
        assert_eq!((number.encoding(), number.as_integer()), (Encoding::Raw, Some(123)));
    }

    #[test]
    fn a_string_that_grows_stays_in_the_size_class_of_one_that_was_set() {
        let class_of =
            |text: Text| allocation::size_class((text.footprint() - allocation::of_arc::<Vec<u8>>()) as usize);
        let notes = Notes { flags: 1, ..Notes::default() };
        for length in [1020, 1024, 7100, 14_336, 1_000_000] {
            for notes in [Notes::default(), notes] {
                let mut text = Text::noted(&vec![b'x'; length], notes);
                text.edit(|bytes| bytes.push(b'y'));
                let set = Text::noted(&vec![b'x'; length + 1], notes);
                if length < 32 << 10 {
                    assert_eq!(text.footprint(), set.footprint(), "{length}");
                } else {
                    assert_eq!(class_of(text), class_of(set), "{length}");
                }
            }
        }
    }

    #[test]
    fn notes_are_no_part_of_the_bytes_and_outlive_edits() {
        let notes = Notes { flags: 0xdead_beef, is_stale: false, is_won: true };
        for length in [0, 1, 13, 1018, 1019, 1020, 1024, 5000] {
            let bytes = vec![b'x'; length];
            let mut text = Text::noted(&bytes, notes);
            let before = text.clone();
            text.edit(|bytes| bytes.push(b'y'));
            assert_eq!((&*before.as_bytes(), before.len(), before.notes()), (&bytes[..], length, notes));
            assert_eq!(text, Text::noted(&[&bytes[..], b"y"].concat(), notes));
            assert_eq!(text.with_stream(|stream| Text::of_noted_stream(stream.to_vec())), Some(text));
            assert_eq!(before.with_notes(Notes::default()), Text::encode(&bytes));
        }
        assert_eq!(Text::noted(b"12", notes).as_integer(), Some(12));
    }

    #[test]
    fn copies_outlive_the_string_and_count_as_in_the_first_release() {
        for (length, counted) in [(0, 0), (13, 0), (14, 0), (21, 0), (22, 30), (1024, 1032), (1025, 1089)] {
            let bytes: Vec<u8> = (0..length).map(|at| at as u8).collect();
            let text = Text::plain(&bytes);
            let copy = text.clone();
            drop(text);
            assert_eq!((&*copy.as_bytes(), copy.heap_bytes()), (&bytes[..], counted));
        }
    }
}
