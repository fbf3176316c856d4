//! Applies the log entries of a slot migration.

use crate::keyspace::Keyspace;
use crate::keyspace::entry::Step;
use crate::planted::{self, Bug};

impl Keyspace {
    pub(in super::super) fn apply_step(&mut self, step: &Step<'_>) {
        let owned = self.owned().clone();
        let Self { moves, store, reply_cache, garbage, .. } = self;
        match step {
            Step::ExportStart { to, revision, slots } => moves.start_export(*to, *revision, slots, store),
            Step::ExportRound { number, round } => drop(moves.next_round(*number, *round, garbage)),
            Step::Freeze { number, round } => self.freeze_export(*number, *round),
            Step::ExportEnd { number, how } => self.end_export(*number, *how),
            Step::ImportStart { id, slots } => moves.start_import(*id, slots, store, garbage),
            Step::ImportPiece { id, sequence, cursor, body } => {
                moves.import_piece((*id, *sequence), cursor, body, store, reply_cache, garbage);
            }
            Step::ImportFinish { id, sequence, log_time, seals, body } => {
                self.finish_import(*id, *sequence, *log_time, seals, body);
                if !planted::is(Bug::ImportUnmarked) {
                    self.last_transactions.note_everything();
                }
            }
            Step::ImportRefuse { slots } => moves.refuse_imports(slots, garbage),
            Step::Closing => moves.close(garbage),
        }
        self.indexes.mark_moved(&owned, self.store.owned());
    }
}
