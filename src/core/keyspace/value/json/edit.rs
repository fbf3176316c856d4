//! Builds the next version of a document from changes to its values.
//!
//! Invariants: the result is canonical if all inserted texts are. A change within a replaced or removed value is dropped, and a repeated
//! change is made once.

use std::ops::Range;

use super::pieces::Split;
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
    new: New,
}

/// What takes its place.
#[derive(Debug)]
enum New {
    /// A comma next to it goes too.
    Nothing,
    /// A part of `inserted`.
    Text(Range<u32>),
    /// A name with its colon, and a value.
    Member(Box<(Vec<u8>, Json)>),
}

impl New {
    fn text_len(&self) -> usize {
        match self {
            Self::Nothing => 0,
            Self::Text(range) => range.len(),
            Self::Member(member) => member.0.len() + member.1.text_len(),
        }
    }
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
        self.edits.push(Edit { old: first.start()..last.range().end, new: New::Nothing });
    }

    /// Puts another member of the same object in a member's place.
    pub(super) fn replace_member(&mut self, member: Node<'_>, label: &[u8], value: Json) {
        let new = New::Member(Box::new((label.to_vec(), value)));
        self.edits.push(Edit { old: member.start()..member.range().end, new });
    }

    /// Adds elements to an array, a member to an object, or canonical characters to a string.
    pub fn append(&mut self, node: Node<'_>, text: &[u8], budget: &mut Budget) -> Result<(), JsonError> {
        let end = node.range().end - 1;
        let needs_comma = node.kind() != Kind::String && !node.is_empty();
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
        self.edits.push(Edit { old, new: New::Text(start..self.inserted.len() as u32) });
        Ok(())
    }

    /// Returns the next version of a value that contains all the edits.
    pub fn apply(mut self, value: Node<'_>, budget: &mut Budget) -> Result<Json, JsonError> {
        budget.copy(value, self.edits.len())?;
        self.edits.sort_by_key(|edit| edit.old.start);
        self.edits.dedup_by(|later, kept| later.old.start < kept.old.end || later.old == kept.old);
        if length_max(value, &self.edits) > DOCUMENT_BYTES_MAX {
            return Err(JsonError::TooLarge);
        }
        Ok(self.edited(value, &self.edits))
    }

    fn edited(&self, value: Node<'_>, edits: &[Edit]) -> Json {
        match (value.split(), edits) {
            (_, []) => value.to_document(),
            (_, [edit]) if edit.old == value.range() => Json::of_text(self.text_of(edit).to_vec()),
            (Some(split), _) => self.edited_pieces(value, split, edits),
            (None, _) => {
                let mut out = Vec::with_capacity(length_max(value, edits));
                self.write_edited(value.flat(), value.range().start, edits, &mut out, None);
                Json::of_text(out)
            }
        }
    }

    fn text_of(&self, edit: &Edit) -> &[u8] {
        let New::Text(range) = &edit.new else { unreachable!("the edit inserts text") };
        &self.inserted[range.start as usize..range.end as usize]
    }

    /// Rewrites the pieces that edits touch, and shares the others.
    fn edited_pieces(&self, container: Node<'_>, old: &Split, mut edits: &[Edit]) -> Json {
        let mut new = Split::with_capacity(old.is_object(), old.pieces().len() + 1);
        let mut children = container.children();
        let mut start = container.range().start + 1;
        for piece in old.pieces() {
            let end = start + piece.length;
            let mut own = &edits[..edits.iter().take_while(|edit| edit.old.start <= end).count()];
            // A removal may go on in the next piece.
            edits = &edits[own.iter().take_while(|edit| edit.old.end <= end).count()..];
            if let Some(before) = own.first().filter(|edit| edit.old == (start..start)) {
                new.push_children(self.text_of(before));
                own = &own[1..];
            }
            let after = own.last().filter(|edit| edit.old == (end..end));
            match &own[..own.len() - usize::from(after.is_some())] {
                [] => new.push(piece.clone()),
                [Edit { old, new: New::Nothing }] if old.start <= start && end <= old.end => {}
                [Edit { old, new: New::Member(it) }] if *old == (start..end) => new.push_child(&it.0, it.1.clone()),
                own if piece.data.child.is_some() => {
                    let child = children.clone().next().expect("a piece has a child");
                    new.push_child(child.label(), self.edited(child, own));
                }
                own => {
                    let mut out = Vec::new();
                    self.write_edited(&piece.data.text, start, own, &mut out, Some(&mut new));
                    new.push_children(&out);
                }
            }
            if let Some(after) = after {
                new.push_children(self.text_of(after));
            }
            children.skip_piece();
            start = end + 1;
        }
        new.finish()
    }

    /// Writes the edited form of the text at `start`. A split member goes to the `container`, with all before it.
    fn write_edited(
        &self,
        text: &[u8],
        start: u32,
        edits: &[Edit],
        out: &mut Vec<u8>,
        mut container: Option<&mut Split>,
    ) {
        let within = |offset: u32| (offset.saturating_sub(start) as usize).min(text.len());
        let mut copied = 0;
        for edit in edits {
            out.extend_from_slice(&text[copied..within(edit.old.start)]);
            copied = within(edit.old.end);
            match (&edit.new, &mut container) {
                (New::Text(_), _) => out.extend_from_slice(self.text_of(edit)),
                (New::Nothing, _) if text.get(copied) == Some(&b',') => copied += 1,
                (New::Nothing, _) => drop(out.pop_if(|byte| *byte == b',')),
                (New::Member(member), Some(container)) if member.1.root().is_split() => {
                    container.push_children(&std::mem::take(out));
                    container.push_child(&member.0, member.1.clone());
                }
                (New::Member(member), _) => {
                    out.extend_from_slice(&member.0);
                    member.1.root().write_to(out);
                }
            }
        }
        out.extend_from_slice(&text[copied..]);
    }
}

/// The length of an edited value, with the commas of removed children.
fn length_max(value: Node<'_>, edits: &[Edit]) -> usize {
    edits.iter().fold(value.text_len(), |length, edit| length + edit.new.text_len() - edit.old.len())
}

/// Takes the leading nodes that start before an offset.
pub(super) fn take_before<'n, 'a>(nodes: &mut &'n [Node<'a>], offset: u32) -> &'n [Node<'a>] {
    let (taken, rest) = nodes.split_at(nodes.partition_point(|node| node.range().start < offset));
    *nodes = rest;
    taken
}
