//! The values within a canonical text. Nothing is indexed, so finding a child scans the children before it.

use std::ops::Range;

use super::{Number, string};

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
    /// In an object, this starts with the member's name and colon.
    whole: &'a [u8],
    /// The offset of `whole` in the document.
    start: u32,
    /// The offset of the value in `whole`.
    value_at: u32,
    /// How many arrays and objects contain it.
    depth: u8,
}

impl<'a> Node<'a> {
    pub(super) const fn root(text: &'a [u8]) -> Self {
        Self { whole: text, start: 0, value_at: 0, depth: 0 }
    }

    #[inline]
    pub fn text(self) -> &'a [u8] {
        &self.whole[self.value_at as usize..]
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

    /// What is between the quotes of a string, or the brackets of an array or object.
    pub fn inside(self) -> &'a [u8] {
        &self.whole[self.value_at as usize + 1..self.whole.len() - 1]
    }

    /// The place of its text in the document.
    pub(super) const fn range(self) -> Range<u32> {
        self.start + self.value_at..self.start + self.whole.len() as u32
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
        match self.text()[0] {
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
        if self.kind() == Kind::Number { Number::of_token(self.text()) } else { None }
    }

    /// The elements of an array, or the members of an object. Other values have none.
    #[inline]
    pub fn children(self) -> Children<'a> {
        let rest = if self.is_container() { self.inside() } else { b"" };
        Children { rest, start: self.range().start + 1, has_names: self.kind() == Kind::Object, depth: self.depth + 1 }
    }
}

#[derive(Clone, Debug)]
pub struct Children<'a> {
    rest: &'a [u8],
    start: u32,
    has_names: bool,
    depth: u8,
}

impl<'a> Iterator for Children<'a> {
    type Item = Node<'a>;

    #[inline]
    fn next(&mut self) -> Option<Node<'a>> {
        if self.rest.is_empty() {
            return None;
        }
        let value_at = if self.has_names { string::end_of(self.rest, 0) + 1 } else { 0 };
        let end = end_of_value(self.rest, value_at);
        let node = Node { whole: &self.rest[..end], start: self.start, value_at: value_at as u32, depth: self.depth };
        self.rest = self.rest.get(end + 1..).unwrap_or_default();
        self.start += end as u32 + 1;
        Some(node)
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
            b']' | b'}' => open -= 1,
            b',' if open == 0 => break,
            _ => {}
        }
        at += 1;
    }
    at
}
