//! Holds the text of a long array or object in shared pieces, so that a small change copies and scans little.
//!
//! Invariants: a container is split exactly if its text exceeds [`SPLIT_BYTES`]. Two neighbouring runs never fit into
//! one. The borders of runs depend on history, so no reply, charge, digest or stored byte may depend on them.
//!
//! A packed tree would not do: it cannot nest, and would double the size of an array of digits.

use std::sync::Arc;

use super::{Body, Json, string};
use crate::keyspace::collections::allocation;
use crate::keyspace::collections::relocation::Relocation;
use crate::keyspace::value::element_position;

pub const SPLIT_BYTES: usize = 8 << 10;

#[derive(Clone, Debug, Default)]
pub struct Split {
    is_object: bool,
    /// The length of the pieces, each with the comma or bracket after it.
    filled: usize,
    count: usize,
    /// The sum of the pieces' footprints.
    piece_bytes: u64,
    pieces: Vec<Piece>,
}

/// One split child, or a *run* of other children. A run has at most [`SPLIT_BYTES`], unless it is a single child.
#[derive(Clone, Debug)]
pub struct Piece {
    pub length: u32,
    pub count: u32,
    footprint: u64,
    pub data: Arc<PieceData>,
}

#[derive(Debug, Default)]
pub struct PieceData {
    /// A run's children with commas between them, or the name and colon of a split child.
    pub text: Box<[u8]>,
    /// In an object, the [print](print_of) of each name.
    pub prints: Box<[u16]>,
    pub child: Option<Split>,
}

pub fn print_of(name: &[u8]) -> u16 {
    element_position(name) as u16
}

/// The print of the member that a text starts with.
fn print_of_member(text: &[u8]) -> u16 {
    print_of(&text[1..string::end_of(text, 0) - 1])
}

impl Piece {
    fn new(count: usize, data: PieceData) -> Self {
        let length = data.text.len() + data.child.as_ref().map_or(0, Split::text_len);
        let own_bytes = allocation::of_slice(&data.text) + allocation::of_slice(&data.prints);
        let footprint = allocation::of_arc::<PieceData>() + own_bytes + data.child.as_ref().map_or(0, Split::footprint);
        Self { length: length as u32, count: count as u32, footprint, data: Arc::new(data) }
    }

    fn defragment(&mut self, step: &mut Relocation) {
        let Some(data) = step.unshared(&mut self.data) else { return };
        step.slice(&mut data.text);
        step.slice(&mut data.prints);
        if let Some(child) = &mut data.child {
            child.defragment(step);
        }
    }
}

impl Split {
    pub fn with_capacity(is_object: bool, pieces: usize) -> Self {
        Self { is_object, filled: 0, count: 0, piece_bytes: 0, pieces: Vec::with_capacity(pieces) }
    }

    /// Splits the children of a container, which have commas between them.
    pub fn of_children(text: &[u8], is_object: bool) -> Self {
        Splitter { text, outer: Vec::new(), open: Open::new(0, is_object), names: Vec::new(), child: None }.run()
    }

    pub const fn is_object(&self) -> bool {
        self.is_object
    }

    pub fn text_len(&self) -> usize {
        1 + self.filled.max(1)
    }

    pub const fn count(&self) -> usize {
        self.count
    }

    pub const fn footprint(&self) -> u64 {
        allocation::of_vector(&self.pieces) + self.piece_bytes
    }

    pub fn defragment(&mut self, step: &mut Relocation) {
        step.vector(&mut self.pieces);
        for piece in &mut self.pieces {
            step.items(piece.length as usize, |step| piece.defragment(step));
        }
    }

    pub fn pieces(&self) -> &[Piece] {
        &self.pieces
    }

    #[inline]
    pub fn push(&mut self, mut piece: Piece) {
        self.filled += piece.length as usize + 1;
        self.count += piece.count as usize;
        if let Some(last) = self.pieces.pop_if(|last| (last.length + 1 + piece.length) as usize <= SPLIT_BYTES) {
            debug_assert!(last.data.child.is_none() && piece.data.child.is_none(), "a split child is longer");
            self.piece_bytes -= last.footprint;
            let text = [&last.data.text[..], b",", &piece.data.text].concat().into();
            let prints = [&last.data.prints[..], &piece.data.prints].concat().into();
            piece = Piece::new((last.count + piece.count) as usize, PieceData { text, prints, child: None });
        }
        self.piece_bytes += piece.footprint;
        self.pieces.push(piece);
    }

    /// Adds any number of children. A comma at either end is ignored.
    pub fn push_children(&mut self, text: &[u8]) {
        let text = text.strip_prefix(b",").unwrap_or(text);
        for piece in Self::of_children(text.strip_suffix(b",").unwrap_or(text), self.is_object).pieces {
            self.push(piece);
        }
    }

    /// Adds one child. `label` is its name and colon, in an object.
    pub fn push_child(&mut self, label: &[u8], value: Json) {
        let prints = self.is_object.then(|| print_of_member(label)).into_iter().collect();
        let data = match value.0 {
            Body::Text(text) => PieceData { text: [label, &text].concat().into(), prints, child: None },
            Body::Split(child) => PieceData { text: label.into(), prints, child: Some(*child) },
        };
        self.push(Piece::new(1, data));
    }

    /// A container that has become short is joined.
    pub fn finish(self) -> Json {
        let value = Json(Body::Split(Box::new(self)));
        if value.text_len() > SPLIT_BYTES { value } else { Json(Body::Text(value.text().into_owned())) }
    }

    /// Passes on its text after the first `skip` bytes, in parts, while `take` returns true. Returns whether it did.
    pub fn visit<'a>(&'a self, skip: &mut usize, take: &mut dyn FnMut(&'a [u8]) -> bool) -> bool {
        let brackets: &[u8] = if self.is_object { b"{}" } else { b"[]" };
        visit_part(&brackets[..1], skip, take)
            && self.pieces.iter().enumerate().all(|(at, piece)| {
                let comma: &[u8] = if at == 0 { b"" } else { b"," };
                if let Some(left) = skip.checked_sub(comma.len() + piece.length as usize) {
                    *skip = left;
                    return true;
                }
                visit_part(comma, skip, take)
                    && visit_part(&piece.data.text, skip, take)
                    && piece.data.child.as_ref().is_none_or(|child| child.visit(skip, take))
            })
            && visit_part(&brackets[1..], skip, take)
    }
}

pub fn visit_part<'a>(part: &'a [u8], skip: &mut usize, take: &mut dyn FnMut(&'a [u8]) -> bool) -> bool {
    let skipped = part.len().min(*skip);
    *skip -= skipped;
    skipped == part.len() || take(&part[skipped..])
}

/// Splits a text in one pass. Finding each child's end first would scan it again at every level.
struct Splitter<'a> {
    text: &'a [u8],
    outer: Vec<Open>,
    open: Open,
    /// Where the members start that are in the unfinished runs of all open objects.
    names: Vec<usize>,
    /// The split container that has just ended.
    child: Option<Split>,
}

/// A container whose end is not known yet. It allocates nothing while it is short.
struct Open {
    split: Split,
    run_start: usize,
    run_count: usize,
    child_start: usize,
}

impl Open {
    fn new(start: usize, is_object: bool) -> Self {
        Self { split: Split::with_capacity(is_object, 0), run_start: start, run_count: 0, child_start: start }
    }
}

impl Splitter<'_> {
    fn run(mut self) -> Split {
        let mut at = 0;
        while let Some(&byte) = self.text.get(at) {
            match byte {
                b'"' => at = string::end_of(self.text, at) - 1,
                b'[' | b'{' => self.outer.push(std::mem::replace(&mut self.open, Open::new(at + 1, byte == b'{'))),
                b',' => self.end_child(at),
                b']' | b'}' => self.close(at),
                _ => {}
            }
            at += 1;
        }
        if at > 0 {
            self.end_child(at);
            self.end_run();
        }
        self.open.split
    }

    #[inline]
    fn end_child(&mut self, end: usize) {
        let start = self.open.child_start;
        if end - self.open.run_start > SPLIT_BYTES {
            self.end_run();
            if let Some(child) = self.child.take() {
                self.open.split.push_child(&self.text[start..end - child.text_len()], child.finish());
                self.open.run_start = end + 1;
                self.open.child_start = end + 1;
                return;
            }
        }
        if self.open.split.is_object {
            self.names.push(start);
        }
        self.open.run_count += 1;
        self.open.child_start = end + 1;
    }

    /// Where the innermost run's members are in `names`.
    fn first_name(&self) -> usize {
        self.names.len() - if self.open.split.is_object { self.open.run_count } else { 0 }
    }

    fn end_run(&mut self) {
        if self.open.run_count == 0 {
            return;
        }
        let prints = self.names.drain(self.first_name()..).map(|at| print_of_member(&self.text[at..])).collect();
        let open = &mut self.open;
        let text = self.text[open.run_start..open.child_start - 1].into();
        open.split.push(Piece::new(std::mem::take(&mut open.run_count), PieceData { text, prints, child: None }));
        open.run_start = open.child_start;
    }

    #[inline]
    fn close(&mut self, at: usize) {
        let outer = self.outer.pop().expect("the text is valid");
        if self.open.split.filled + at - self.open.run_start + 2 <= SPLIT_BYTES {
            self.names.truncate(self.first_name());
            self.open = outer;
            return;
        }
        self.end_child(at);
        self.end_run();
        self.open.split.pieces.shrink_to_fit();
        self.child = Some(std::mem::replace(&mut self.open, outer).split);
    }
}
