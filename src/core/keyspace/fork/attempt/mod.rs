//! Attempts: requests that run in place under the undo log, and move to a fork if they turn out to be slow (docs/internals/threads.md).
//!
//! Invariants:
//! - A command is judged by the state that it finds, and is stopped at the request's allowance (C11).
//! - A stopped attempt leaves neither a trace nor a reply (C12).

#[cfg(test)]
mod tests;

use crate::keyspace::context::Undoable;
use crate::keyspace::cost::worst_case;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::{Applied, Apply, Keyspace, Store};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Cost, Route};
use crate::protocol::resp::request::Args;
use crate::topology::Database;

/// The work of one request so far.
#[derive(Debug, Default)]
pub(in crate::keyspace) struct Attempt {
    /// For each command, the larger of its estimate and its measurement.
    steps: u64,
    /// Whether a value may have a second name or be in the undo log, so that changing it in place copies it.
    has_shared_values: bool,
}

impl Attempt {
    /// Whether an attempt judges this command. Scripts judge their own commands.
    pub fn judges(spec: &CommandSpec, args: Args<'_>) -> bool {
        !spec.has_constant_cost(args) && spec.route != Route::Script
    }

    /// Runs a command through `run`, or stops the entry for a fork. On a fork, it only calls `run`.
    pub fn run<'a>(
        &mut self,
        apply: &mut Apply<'a>,
        (database, spec, args): (Database, &CommandSpec, Args<'_>),
        run: impl FnOnce(&mut Apply<'a>),
    ) {
        if !Self::judges(spec, args) || apply.steps_in_place().is_none() {
            return run(apply);
        }
        assert!(apply.entry.journal.is_open(), "an attempt can be erased");
        let mut estimate = self.estimate(apply, database, spec, args);
        if planted::is(Bug::EstimatedBeforeRequest) {
            estimate = 0;
        }
        if let Some(work) = &apply.work {
            work.add_steps(database, args, estimate);
        }
        let turn = apply.scripts.work.get();
        if estimate >= turn.slow_steps() || turn.is_exhausted_by(self.steps.saturating_add(estimate)) {
            return apply.entry.budget.miss();
        }
        match turn.measure(self.steps, || run(apply)) {
            Some(measured) => self.steps = self.steps.saturating_add(measured.max(estimate)),
            None => apply.entry.budget.miss(),
        }
    }

    fn estimate(&mut self, store: &Store, database: Database, spec: &CommandSpec, args: Args<'_>) -> u64 {
        let mut steps = worst_case::of_command(store, database, spec, args);
        if self.has_shared_values
            && spec.cost() == Cost::Edits
            && let Some(record) = store.resident(FullKey::new(database, args.get(1)))
        {
            steps += worst_case::of_bytes(record.value.heap_bytes());
        }
        self.has_shared_values |= spec.cost() == Cost::Renames || spec.id == CommandId::SwapDb;
        steps
    }

    /// Counts the request toward the turn.
    pub fn end(self, keyspace: &Keyspace) {
        keyspace.scripts.work.update(|turn| turn.after(self.steps));
    }
}

impl Apply<'_> {
    /// Whether the entry is a write or a commit whose estimate asks for an attempt.
    #[inline]
    pub(in crate::keyspace) fn wants_attempt(&self) -> bool {
        self.scripts.work.get().wants_attempt()
    }

    /// Runs write sets under the undo log. Returns [`Applied::Missed`] if it was erased.
    pub(in crate::keyspace) fn attempt(
        &mut self,
        out: &mut Vec<u8>,
        run: impl FnOnce(&mut Self, &mut Attempt, &mut Vec<u8>),
    ) -> Applied {
        self.with_undo(Undoable::default(), out, |apply, out| {
            let mut attempt = Attempt::default();
            run(apply, &mut attempt, out);
            attempt.end(apply);
        })
    }
}
