//! Builds the next version of a document from changes to its values.
//!
//! Invariants: the result is canonical if all inserted texts are. A change within a replaced or removed value is dropped, and a repeated
//! change is made once.

use std::ops::Range;

use super::{Budget, DOCUMENT_BYTES_MAX, Json, JsonError, Kind, Node};

/// Leaves out the matches that repeat or lie within another.
pub fn outermost(mut nodes: Vec<Node<'_>>) -> Vec<Node<'_>> {
    nodes.sort_unstable_by_key(|node| node.range().start);
    nodes.dedup_by(|later, kept| later.range().start < kept.range().end);
    nodes
}

#[derive(Debug, Default)]
pub struct Edits {
    edits: Vec<Edit>,
    inserted: Vec<u8>,
}

#[derive(Debug)]
struct Edit {
    /// The part of the document that goes.
    old: Range<u32>,
    /// The part of `inserted` that takes its place. `None` also removes a comma next to it.
    new: Option<Range<u32>>,
}

impl Edits {
    pub const fn is_empty(&self) -> bool {
        self.edits.is_empty()
    }

    pub fn replace(&mut self, node: Node<'_>, text: &[u8], budget: &mut Budget) -> Result<(), JsonError> {
        self.splice(node.range(), &[text], budget)
    }

    /// Removes the children of one array or object from `first` to `last`.
    pub fn remove(&mut self, first: Node<'_>, last: Node<'_>) {
        debug_assert!(first.depth() > 0 && first.depth() == last.depth() && first.start() <= last.start());
        self.edits.push(Edit { old: first.start()..last.range().end, new: None });
    }

    /// Adds elements to an array, a member to an object, or canonical characters to a string.
    pub fn append(&mut self, node: Node<'_>, text: &[u8], budget: &mut Budget) -> Result<(), JsonError> {
        let end = node.range().end - 1;
        let needs_comma = node.kind() != Kind::String && !node.inside().is_empty();
        self.splice(end..end, &[if needs_comma { b"," } else { b"" }, text], budget)
    }

    /// Adds elements before an element.
    pub fn insert_before(&mut self, element: Node<'_>, text: &[u8], budget: &mut Budget) -> Result<(), JsonError> {
        self.splice(element.start()..element.start(), &[text, b","], budget)
    }

    fn splice(&mut self, old: Range<u32>, parts: &[&[u8]], budget: &mut Budget) -> Result<(), JsonError> {
        let start = self.inserted.len() as u32;
        budget.insert(parts.iter().map(|part| part.len()).sum())?;
        parts.iter().for_each(|part| self.inserted.extend_from_slice(part));
        self.edits.push(Edit { old, new: Some(start..self.inserted.len() as u32) });
        Ok(())
    }

    /// `document` is the one that the nodes came from.
    pub fn apply(mut self, document: &Json, budget: &mut Budget) -> Result<Json, JsonError> {
        let text = document.text();
        budget.copy(text.len())?;
        self.edits.sort_by_key(|edit| edit.old.start);
        self.edits.dedup_by(|later, kept| later.old.start < kept.old.end || later.old == kept.old);
        let removed: usize = self.edits.iter().map(|edit| edit.old.len()).sum();
        let inserted: usize = self.edits.iter().filter_map(|edit| Some(edit.new.as_ref()?.len())).sum();
        let length_max = text.len() + inserted - removed;
        if length_max > DOCUMENT_BYTES_MAX {
            return Err(JsonError::TooLarge);
        }
        let mut out = Vec::with_capacity(length_max);
        let mut copied = 0;
        for Edit { old, new } in self.edits {
            out.extend_from_slice(&text[copied..old.start as usize]);
            copied = old.end as usize;
            match new {
                Some(new) => out.extend_from_slice(&self.inserted[new.start as usize..new.end as usize]),
                None if text[copied] == b',' => copied += 1,
                None => drop(out.pop_if(|byte| *byte == b',')),
            }
        }
        out.extend_from_slice(&text[copied..]);
        out.shrink_to_fit();
        Ok(Json(out))
    }
}
