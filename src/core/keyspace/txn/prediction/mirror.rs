//! A scratch keyspace at the coordinator, in which operations run on [copies](super::copies) of their keys.
//!
//! It lives for one run and is lazy: a copy is loaded when an operation needs it, and the run's writes are repeated only when a prediction
//! is due.

use super::super::commands::SHORT_BYTES_MAX;
use super::super::part::AttemptPart;
use super::super::spare::{STEPS_MAX, SpareKeyspace};
use super::copies::Copies;
use super::{ByHash, Subject, Touch};
use crate::keyspace::store::StoreHeader;
use crate::keyspace::store::full_key::FullKey;
use crate::protocol::internal::txn::Operation;
use crate::protocol::wire::Wire;

/// The mirror makes no further predictions once its values have grown to this size.
const BYTES_MAX: u64 = 128 << 20;
/// It makes no further predictions once it has spent this many steps in all runs, each of which repeats the earlier writes.
const TOTAL_STEPS_MAX: u64 = 60_000_000;

#[derive(Debug, Default)]
pub(super) struct Mirror {
    header: Option<StoreHeader>,
    keyspace: Option<SpareKeyspace>,
    loaded: ByHash<()>,
    /// How many of the run's touches it reflects.
    applied: usize,
    spent_steps: u64,
}

impl Mirror {
    pub const fn set_header(&mut self, header: StoreHeader) {
        self.header = Some(header);
    }

    pub fn clear(&mut self) {
        if let Some(keyspace) = self.keyspace.take() {
            keyspace.recycle();
        }
        self.loaded.clear();
        self.applied = 0;
    }

    /// Called when the run has taken back all but this many touches.
    pub fn back_to(&mut self, touches: usize) {
        if self.applied > touches {
            self.clear();
        }
    }

    /// Runs the operation of the last touches after the writes of the others. Appends its answer and returns its cost in steps.
    pub fn predict(
        &mut self,
        operation: Operation<'_>,
        touches: &[Touch],
        parts: &[AttemptPart],
        copies: &Copies,
        out: &mut Vec<u8>,
    ) -> Option<u32> {
        let (mut earlier, start) = (touches[self.applied..].chunk_by(|a, b| a.asked == b.asked), out.len());
        self.applied = touches.len();
        earlier.next_back();
        for touches in earlier.filter(|it| it[0].is_write && it.iter().any(|touch| copies.has(touch.key))) {
            let asked = touches[0].asked;
            self.run(Operation::decoded(parts[asked.part].encoded(asked.index))?, copies, out);
            out.truncate(start);
        }
        self.run(operation, copies, out)
    }

    /// Appends the answer that an operation gets without loading its keys, and changes nothing.
    pub fn probe(&mut self, operation: Operation<'_>, subject: &Subject<'_>, out: &mut Vec<u8>) -> Option<u32> {
        let operation = match operation {
            Operation::Command { selection, resp3, request, .. } => Operation::Probe { selection, resp3, request },
            other => other,
        };
        self.with_slots(subject)?.prepare(operation, out)
    }

    fn run(&mut self, operation: Operation<'_>, copies: &Copies, out: &mut Vec<u8>) -> Option<u32> {
        let put_bytes = if let Operation::Put { value, .. } = operation { value.len() as u64 } else { 0 };
        if put_bytes > SHORT_BYTES_MAX.into() || self.spent_steps > TOTAL_STEPS_MAX {
            return None;
        }
        let mut spans = Vec::new();
        let subject = Subject::of(operation, None, &mut spans);
        self.with_slots(&subject)?;
        let keyspace = self.keyspace.as_mut()?;
        for &(database, key, _) in &subject.keys {
            let hash = copies.hash(FullKey::new(database, key));
            if self.loaded.insert(hash, ()).is_none()
                && let Some(value) = copies.value(hash)
            {
                keyspace.with_keys(database, |keys| keys.put_lent(key, value));
            }
        }
        let steps = keyspace.prepare(operation, out);
        self.spent_steps += put_bytes + u64::from(steps.unwrap_or(STEPS_MAX));
        steps
    }

    /// The keyspace, owning the slots of these keys.
    fn with_slots(&mut self, subject: &Subject<'_>) -> Option<&mut SpareKeyspace> {
        let header = self.header?;
        let keyspace = self.keyspace.get_or_insert_with(|| SpareKeyspace::new(header));
        for (database, key, _) in subject.keys.iter() {
            keyspace.own(database.slot(key));
        }
        (keyspace.usage().bytes < BYTES_MAX.min(keyspace.ceiling().work.traveling_bytes() as u64)).then_some(keyspace)
    }
}
