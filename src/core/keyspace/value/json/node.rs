//! The values within a canonical text. Finding a child scans the children before it, or those of one run in a split container.

use std::borrow::Cow;
use std::ops::Range;

use super::pieces::{Piece, SPLIT_BYTES, Split, print_of, visit_part};
use super::{Body, Json, Number, string};
use crate::planted::{self, Bug};

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Kind {
    Null,
    Boolean,
    Number,
    String,
    Array,
    Object,
}

impl Kind {
    pub const fn name(self) -> &'static str {
        match self {
            Self::Null => "null",
            Self::Boolean => "boolean",
            Self::Number => "number",
            Self::String => "string",
            Self::Array => "array",
            Self::Object => "object",
        }
    }
}

/// One value, and its place in its document.
#[derive(Clone, Copy, Debug)]
pub struct Node<'a> {
    /// In an object, this starts with the member's name and colon. A split value has no more here.
    whole: &'a [u8],
    split: Option<&'a Split>,
    /// The offset of `whole` in the document.
    start: u32,
    /// The offset of the value in `whole`.
    value_at: u32,
    /// How many arrays and objects contain it.
    depth: u8,
    is_element: bool,
}

impl<'a> Node<'a> {
    pub(super) const fn root(text: &'a [u8]) -> Self {
        Self { whole: text, split: None, start: 0, value_at: 0, depth: 0, is_element: false }
    }

    pub(super) const fn split_root(split: &'a Split) -> Self {
        Self { split: Some(split), ..Self::root(b"") }
    }

    /// The same value, as if it were in the place of `other`.
    pub const fn in_place_of(self, other: Node<'_>) -> Self {
        Self { depth: other.depth, is_element: other.is_element, ..self }
    }

    pub(super) const fn split(self) -> Option<&'a Split> {
        self.split
    }

    pub const fn is_split(self) -> bool {
        self.split.is_some()
    }

    /// The text of a value that is not split, such as any scalar.
    #[inline]
    pub fn flat(self) -> &'a [u8] {
        debug_assert!(!self.is_split());
        &self.whole[self.value_at as usize..]
    }

    /// This copies a split value, so call it only where the whole value is charged for or sent.
    #[inline]
    pub fn text(self) -> Cow<'a, [u8]> {
        if self.is_split() { self.parts().concat().into() } else { self.flat().into() }
    }

    #[inline]
    pub fn text_len(self) -> usize {
        self.split.map_or(self.whole.len() - self.value_at as usize, Split::text_len)
    }

    pub fn has_text_of(self, other: Node<'_>) -> bool {
        self.text_len() == other.text_len() && self.text() == other.text()
    }

    /// Passes on its text after the first `skip` bytes, in parts, while `take` returns true. Returns whether it did.
    pub fn visit(self, mut skip: usize, take: &mut dyn FnMut(&'a [u8]) -> bool) -> bool {
        match self.split {
            Some(split) => split.visit(&mut skip, take),
            None => visit_part(self.flat(), &mut skip, take),
        }
    }

    pub fn parts(self) -> Vec<&'a [u8]> {
        let mut parts = Vec::new();
        self.visit(0, &mut |part| {
            parts.push(part);
            true
        });
        parts
    }

    #[inline]
    pub fn write_to(self, out: &mut Vec<u8>) {
        if !self.is_split() {
            return out.extend_from_slice(self.flat());
        }
        out.reserve(self.text_len());
        self.parts().into_iter().for_each(|part| out.extend_from_slice(part));
    }

    /// A document of this value, which shares its pieces.
    pub(super) fn to_document(self) -> Json {
        Json(self.split.map_or_else(|| Body::Text(self.flat().to_vec()), |split| Body::Split(Box::new(split.clone()))))
    }

    /// Whether it is in an array.
    pub const fn is_element(self) -> bool {
        self.is_element
    }

    /// Whether a string, array or object has nothing in it.
    pub fn is_empty(self) -> bool {
        self.text_len() == 2
    }

    /// A member's name as it is spelled between its quotes. It is empty for other values.
    #[inline]
    pub fn name(self) -> &'a [u8] {
        if self.value_at == 0 { b"" } else { &self.whole[1..self.value_at as usize - 2] }
    }

    /// A member's quoted name and colon.
    pub(super) fn label(self) -> &'a [u8] {
        &self.whole[..self.value_at as usize]
    }

    /// What is between the quotes of a string, or the brackets of a container that is not split.
    pub fn inside(self) -> &'a [u8] {
        &self.whole[self.value_at as usize + 1..self.whole.len() - 1]
    }

    /// The place of its text in the document.
    #[inline]
    pub fn range(self) -> Range<u32> {
        let start = self.start + self.value_at;
        start..start + self.text_len() as u32
    }

    /// Where it starts in the document, with its name.
    pub(super) const fn start(self) -> u32 {
        self.start
    }

    pub const fn depth(self) -> usize {
        self.depth as usize
    }

    #[inline]
    pub fn kind(self) -> Kind {
        if let Some(split) = self.split {
            return if split.is_object() { Kind::Object } else { Kind::Array };
        }
        match self.flat()[0] {
            b'n' => Kind::Null,
            b't' | b'f' => Kind::Boolean,
            b'"' => Kind::String,
            b'[' => Kind::Array,
            b'{' => Kind::Object,
            _ => Kind::Number,
        }
    }

    pub fn is_container(self) -> bool {
        matches!(self.kind(), Kind::Array | Kind::Object)
    }

    /// The name that `JSON.TYPE` returns.
    pub fn type_name(self) -> &'static str {
        if let Some(Number::Integer(_)) = self.number() { "integer" } else { self.kind().name() }
    }

    pub fn number(self) -> Option<Number> {
        if self.kind() == Kind::Number { Number::of_token(self.flat()) } else { None }
    }

    /// The elements of an array, or the members of an object. Other values have none.
    #[inline]
    pub fn children(self) -> Children<'a> {
        Children {
            rest: if self.is_container() && !self.is_split() { self.inside() } else { b"" },
            pieces: self.split.map_or(&[], Split::pieces),
            start: self.range().start + 1,
            index: 0,
            has_names: self.kind() == Kind::Object,
            depth: self.depth + 1,
        }
    }

    pub fn count(self) -> usize {
        self.split.map_or_else(|| self.children().skip_in_run(u32::MAX) as usize, Split::count)
    }

    /// An upper bound on the length of each child.
    pub fn child_bytes_max(self) -> usize {
        let lengths = self.split.into_iter().flat_map(Split::pieces).map(|piece| piece.length as usize);
        lengths.fold(SPLIT_BYTES, usize::max)
    }

    /// The container that a value below this one is directly in.
    pub fn parent_of(mut self, inner: Self) -> Self {
        while self.depth + 1 < inner.depth {
            self = self.children().containing(inner.start).1;
        }
        self
    }

    /// The last member of the object that has `member`. This must be the root of a document that is not split.
    pub(super) fn last_sibling_of(self, mut member: Self) -> Self {
        debug_assert!(self.start == 0 && !member.is_element);
        while let [b',', rest @ ..] = &self.flat()[member.range().end as usize..] {
            let value_at = string::end_of(rest, 0) + 1;
            let whole = &rest[..end_of_value(rest, value_at)];
            member = Self { whole, start: member.range().end + 1, value_at: value_at as u32, ..member };
        }
        member
    }

    /// Finds a member of an object. For a split one, also counts the members before it whose names have the same print.
    #[inline]
    pub(super) fn member(self, name: &[u8]) -> (Option<Self>, usize) {
        let mut members = self.children();
        if !self.is_split() {
            return (members.find(|member| member.name() == name), 0);
        }
        let print = print_of(name);
        let mut collisions = 0;
        while let Some(piece) = members.pieces.first() {
            collisions += usize::from(planted::is(Bug::JsonChargePerRun));
            if !piece.data.prints.contains(&print) {
                members.skip_piece();
                continue;
            }
            // A member on its own may have a name of any length, which must not be scanned.
            let has_name = |text: &[u8]| text[1..].strip_prefix(name).is_some_and(|rest| rest.starts_with(b"\""));
            if piece.count == 1 && !has_name(&piece.data.text) {
                collisions += 1;
                members.skip_piece();
                continue;
            }
            for (_, member) in piece.data.prints.iter().zip(&mut members).filter(|(other, _)| **other == print) {
                if member.name() == name {
                    return (Some(member), collisions);
                }
                collisions += 1;
            }
        }
        (None, collisions)
    }
}

#[derive(Clone, Debug)]
pub struct Children<'a> {
    /// What is left of the current run.
    rest: &'a [u8],
    pieces: &'a [Piece],
    start: u32,
    /// The index of the next child.
    index: u32,
    has_names: bool,
    depth: u8,
}

impl<'a> Children<'a> {
    /// Skips the next piece unread, between two runs.
    pub(super) fn skip_piece(&mut self) {
        debug_assert!(self.rest.is_empty());
        let piece = self.pieces.split_off_first().expect("a piece is left");
        self.start += piece.length + 1;
        self.index += piece.count;
    }

    /// Skips up to so many children of the current run, and returns how many it had. This is faster than visiting them.
    fn skip_in_run(&mut self, count_max: u32) -> u32 {
        let mut at = 0;
        let mut count = 0;
        while count < count_max && at < self.rest.len() {
            at = end_of_value(self.rest, at) + 1;
            count += 1;
        }
        self.rest = self.rest.get(at..).unwrap_or_default();
        self.start += at as u32;
        self.index += count;
        count
    }

    /// Advances to the child that contains an offset of the document, and returns it with its index.
    pub(super) fn containing(&mut self, offset: u32) -> (usize, Node<'a>) {
        loop {
            while self.rest.is_empty() && self.pieces.first().is_some_and(|it| self.start + it.length <= offset) {
                self.skip_piece();
            }
            let child = self.next().expect("a child contains the offset");
            if offset < self.start {
                return (self.index as usize - 1, child);
            }
        }
    }
}

impl<'a> Iterator for Children<'a> {
    type Item = Node<'a>;

    #[inline]
    fn next(&mut self) -> Option<Node<'a>> {
        let mut alone = None;
        if self.rest.is_empty() {
            let piece = self.pieces.split_off_first()?;
            self.rest = &piece.data.text;
            alone = Some(piece).filter(|piece| piece.count == 1);
        }
        let value_at = if self.has_names { string::end_of(self.rest, 0) + 1 } else { 0 };
        let end = if alone.is_some() { self.rest.len() } else { end_of_value(self.rest, value_at) };
        let split = alone.and_then(|piece| piece.data.child.as_ref());
        let node = Node {
            whole: &self.rest[..end],
            split,
            start: self.start,
            value_at: value_at as u32,
            depth: self.depth,
            is_element: !self.has_names,
        };
        self.rest = self.rest.get(end + 1..).unwrap_or_default();
        self.start += alone.map_or(end as u32, |piece| piece.length) + 1;
        self.index += 1;
        Some(node)
    }

    fn nth(&mut self, skipped: usize) -> Option<Node<'a>> {
        let wanted = u32::try_from(skipped).ok()?.checked_add(self.index)?;
        loop {
            self.skip_in_run(wanted - self.index);
            while self.rest.is_empty() && self.pieces.first().is_some_and(|it| self.index + it.count <= wanted) {
                self.skip_piece();
            }
            let child = self.next()?;
            if self.index > wanted {
                return Some(child);
            }
        }
    }
}

/// The end of the value that starts at `at`, in a list of values with commas between them.
#[inline]
fn end_of_value(text: &[u8], mut at: usize) -> usize {
    let mut open = 0_usize;
    while let Some(byte) = text.get(at) {
        match byte {
            b'"' => at = string::end_of(text, at) - 1,
            b'[' | b'{' => open += 1,
            b',' | b']' | b'}' if open == 0 => break,
            b']' | b'}' => open -= 1,
            _ => {}
        }
        at += 1;
    }
    at
}
