//! JSON documents, stored as text instead of as trees (docs/internals/documents.md).
//!
//! `parse` turns input into the canonical text. A [`Path`] selects [`Node`]s, which are ranges of that text, and [`Edits`] builds the next
//! text from them. All work is charged to a [`Budget`].
//!
//! The parsers are our own, because their results and errors are replicated state, which no update of a crate may change.
//!
//! Invariants: a document is valid UTF-8 and JSON, without spaces between tokens, and within the limits below. Each string has one
//! spelling, so two strings are equal if their texts are.

mod budget;
mod compare;
mod edit;
mod merge;
mod node;
mod number;
mod parse;
mod path;
mod pretty;
mod select;
mod string;
#[cfg(test)]
mod tests;

pub use budget::Budget;
pub use compare::{NumberEquality, are_equal, unordered_digest};
pub use edit::{Edits, outermost};
pub use merge::merge;
pub use node::{Kind, Node};
pub use number::Number;
pub use path::{Addition, Path};
pub use pretty::Layout;
pub use string::{quote, unescape};

pub const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// How deep arrays and objects nest in a document, and parentheses and filters in a path.
pub const DEPTH_MAX: usize = 128;

/// A document. The default one is empty, and exists only while a value is being loaded.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Json(Vec<u8>);

/// Each text is the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    #[error("ERR invalid JSON at byte {at}: {what}")]
    Syntax { at: usize, what: &'static str },
    #[error("ERR invalid JSON path at byte {at}: {what}")]
    PathSyntax { at: usize, what: &'static str },
    #[error("ERR the JSON document would nest more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("ERR the JSON document would exceed 64 MiB; split it into several keys")]
    TooLarge,
    #[error("ERR the JSON path costs too much; use fewer or more specific selectors")]
    TooCostly,
    #[error("ERR the JSON path matches too many values; select them in slices")]
    TooManyMatches,
    #[error("ERR the JSON result would be too long; select fewer values")]
    ResultTooLong,
    #[error("ERR numeric overflow: the result is not a 64-bit integer or a finite number")]
    Overflow,
}

/// The counts of an `Arc`, and the fields of a `Vec`.
const OVERHEAD_BYTES: u64 = 48;

impl Json {
    /// Returns the canonical form of any JSON text, and how deep it nests.
    pub fn parse(text: &[u8], budget: &mut Budget) -> Result<(Self, usize), JsonError> {
        parse::parse(text, budget).map(|(text, depth)| (Self(text), depth))
    }

    pub fn text(&self) -> &[u8] {
        &self.0
    }

    /// The number of levels of containers. This reads the whole text.
    pub fn depth(&self) -> usize {
        let mut bytes = self.text().iter();
        let mut is_in_string = false;
        let mut depth = 0;
        let mut deepest = 0;
        while let Some(byte) = bytes.next() {
            match byte {
                b'\\' => _ = bytes.next(),
                b'"' => is_in_string = !is_in_string,
                b'[' | b'{' if !is_in_string => depth += 1,
                b']' | b'}' if !is_in_string => depth -= 1,
                _ => {}
            }
            deepest = deepest.max(depth);
        }
        deepest
    }

    pub fn root(&self) -> Node<'_> {
        debug_assert!(!self.0.is_empty(), "no key holds an empty document");
        Node::root(&self.0)
    }

    /// The number of items in its stream.
    pub(super) const fn len(&self) -> usize {
        !self.0.is_empty() as usize
    }

    pub const fn heap_bytes(&self) -> u64 {
        OVERHEAD_BYTES + self.0.len() as u64
    }

    /// Loads the only item of its stream.
    pub(super) fn insert_item(&mut self, text: &[u8]) -> Result<(), &'static str> {
        if !self.0.is_empty() {
            return Err("a second text of a document");
        }
        self.0 = parse::copy_if_compact(text).ok_or("a document that is not compact JSON")?;
        Ok(())
    }
}
