//! The pieces of an export whose keys are on disk. Another thread reads them, a batch at a time.
//!
//! A piece that was read a moment ago is like one that was delayed on its way. It is used only if the export and the reader are as they
//! were then.

use std::collections::VecDeque;

use crate::keyspace::{Export, ExportReader, Piece};
use crate::node::migration::MoveAction;

/// Consecutive pieces, each with the reader after it.
pub type ExportPieces = Vec<(Piece, ExportReader)>;

/// All that determines which piece of an export comes next.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ExportPosition {
    pub export: Export,
    pub shift_ms: i64,
    pub reader: ExportReader,
}

#[derive(Debug, Default)]
pub struct ReadAhead {
    /// Where the pieces begin.
    position: Option<ExportPosition>,
    pieces: VecDeque<(Piece, ExportReader)>,
    is_reading: bool,
}

impl ReadAhead {
    /// The piece at `position`, and the reader after it. If it has not been read yet, it is asked for.
    pub fn next(&mut self, position: ExportPosition, actions: &mut Vec<MoveAction>) -> Option<(Piece, ExportReader)> {
        if self.position.as_ref() != Some(&position) {
            *self = Self::default();
        }
        let (next, known) = (self.pieces.pop_front(), self.position.insert(position));
        match &next {
            Some((_, after)) => known.reader = after.clone(),
            None if !std::mem::replace(&mut self.is_reading, true) => {
                actions.push(MoveAction::Read(Box::new(known.clone())))
            }
            None => {}
        }
        next
    }

    pub fn take(&mut self, position: &ExportPosition, pieces: ExportPieces) {
        if self.position.as_ref() == Some(position) && std::mem::take(&mut self.is_reading) {
            self.pieces = pieces.into();
        }
    }
}
