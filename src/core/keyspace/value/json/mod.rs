//! JSON documents, stored as text instead of as trees (docs/internals/documents.md).
//!
//! `parse` turns input into the canonical text. A [`Path`] selects [`Node`]s, which are ranges of that text, and [`Edits`] builds the next
//! text from them. A long text is held in `pieces`. All work is charged to a [`Budget`].
//!
//! The parsers are our own, because their results and errors are replicated state, which no update of a crate may change.
//!
//! Invariants: a document is valid UTF-8 and JSON, without spaces between tokens, and within the limits below. Each string has one
//! spelling, so two strings are equal if their texts are.

mod budget;
mod compare;
mod edit;
mod merge;
mod narrow;
mod node;
mod number;
mod parse;
mod path;
mod pieces;
mod pretty;
mod relocate;
mod removal;
mod select;
mod string;
#[cfg(test)]
mod tests;

use std::borrow::Cow;

pub use budget::Budget;
pub use compare::{NumberEquality, are_equal, unordered_digest};
pub use edit::{Edits, outermost};
pub use merge::{merge, merge_all};
pub use narrow::FloatType;
pub use node::{Kind, Node};
pub use number::{Number, Operation};
pub use path::{Addition, Path};
pub use pretty::Layout;
pub use relocate::relocate;
pub use removal::remove_all;
pub use string::{quote, unescape};

use crate::keyspace::collections::allocation;
use crate::keyspace::collections::relocation::Relocation;
use crate::planted::{self, Bug};

pub const DOCUMENT_BYTES_MAX: usize = 64 << 20;
/// How deep arrays and objects nest in a document, and parentheses and filters in a path.
pub const DEPTH_MAX: usize = 128;

/// A document. The default one is empty, and exists only while a value is being loaded.
#[derive(Clone, Debug)]
pub struct Json(Body);

#[derive(Clone, Debug)]
enum Body {
    Text(Vec<u8>),
    Split(Box<pieces::Split>),
}

impl Default for Json {
    fn default() -> Self {
        Self(Body::Text(Vec::new()))
    }
}

impl PartialEq for Json {
    fn eq(&self, other: &Self) -> bool {
        if planted::is(Bug::JsonEqualByPieces) {
            return self.root().parts() == other.root().parts();
        }
        std::ptr::eq(self, other) || self.root().has_text_of(other.root())
    }
}

impl Eq for Json {}

/// Each text is the error reply.
#[derive(Clone, Copy, Debug, PartialEq, Eq, thiserror::Error)]
pub enum JsonError {
    #[error("ERR invalid JSON at byte {at}: {what}")]
    Syntax { at: usize, what: &'static str },
    #[error("ERR invalid JSON path at byte {at}: {what}")]
    PathSyntax { at: usize, what: &'static str },
    #[error("ERR the JSON document would nest more than {DEPTH_MAX} levels deep")]
    TooDeep,
    #[error("ERR recursion limit exceeded: a JSON document nests at most 127 levels deep")]
    RecursionLimit,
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
    #[error("ERR result is not a number")]
    NotANumber,
    #[error("ERR value out of range for {0:?}")]
    OutOfRange(FloatType),
}

/// The counts of an `Arc`, and the fields of a `Vec`.
const OVERHEAD_BYTES: u64 = 48;

impl Json {
    /// Returns the canonical form of any JSON text, and how deep it nests.
    pub fn parse(text: &[u8], budget: &mut Budget) -> Result<(Self, usize), JsonError> {
        parse::parse(text, budget).map(|(text, depth)| (Self::of_text(text), depth))
    }

    /// Takes a canonical text.
    fn of_text(mut text: Vec<u8>) -> Self {
        if text.len() > pieces::SPLIT_BYTES && matches!(text[0], b'[' | b'{') {
            return pieces::Split::of_children(&text[1..text.len() - 1], text[0] == b'{').finish();
        }
        text.shrink_to_fit();
        Self(Body::Text(text))
    }

    /// This copies a long document.
    pub fn text(&self) -> Cow<'_, [u8]> {
        self.root().text()
    }

    pub fn text_len(&self) -> usize {
        self.root().text_len()
    }

    /// The number of levels of containers. This reads the whole text.
    pub fn depth(&self) -> usize {
        let mut bytes = self.root().parts().into_iter().flatten();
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
        match &self.0 {
            Body::Text(text) => Node::root(text),
            Body::Split(split) => Node::split_root(split),
        }
    }

    /// The number of items in its stream.
    pub(super) fn len(&self) -> usize {
        usize::from(self.text_len() > 0)
    }

    pub fn heap_bytes(&self) -> u64 {
        OVERHEAD_BYTES + self.text_len() as u64
    }

    /// Loads the only item of its stream.
    pub(super) fn insert_item(&mut self, text: &[u8]) -> Result<(), &'static str> {
        if self.text_len() > 0 {
            return Err("a second text of a document");
        }
        *self = Self::of_text(parse::copy_if_compact(text).ok_or("a document that is not compact JSON")?);
        Ok(())
    }

    pub fn footprint(&self) -> u64 {
        match &self.0 {
            Body::Text(text) => allocation::of_vector(text),
            Body::Split(split) => allocation::of_box::<pieces::Split>() + split.footprint(),
        }
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        match &mut self.0 {
            Body::Text(text) => step.vector(text),
            Body::Split(split) => {
                step.boxed(split);
                split.defragment(step);
            }
        }
    }
}
