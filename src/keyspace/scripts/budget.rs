//! The step budget of one entry or read.
//!
//! From feature level 2 on, loading code does not count against the step limit, so a large library leaves its functions the whole limit.
//! But a replica that has not cached the code must still finish in time. So loading and running together may take at most
//! [`SCRIPT_STEPS_MAX`], and loading is counted whether or not this replica has to do it.

use std::collections::BTreeSet;

use super::ScriptStop;
use crate::keyspace::apply::bounds::RequestCost;
use crate::keyspace::stored::WorkingSet;
use crate::protocol::script::Sha;
use crate::topology::config::SCRIPT_STEPS_MAX;

#[derive(Debug, Default)]
pub struct Budget {
    /// The steps that count against the limit.
    spent: u64,
    /// The steps of compiling sources and of running the bodies of libraries.
    loading: u64,
    /// The sources whose compilation the transaction has been charged for.
    compiled: BTreeSet<Sha>,
    /// The library of the last call, which every replica still has loaded.
    library: Option<Sha>,
    pub(super) working_set: WorkingSet,
    pub cost: RequestCost,
    pub(super) stop: Option<ScriptStop>,
}

impl Budget {
    /// Whether a script of this entry was stopped, so that the rest of the entry can be skipped.
    pub const fn is_stopped(&self) -> bool {
        self.stop.is_some()
    }

    /// Stops the entry, unless it has been stopped for another reason.
    pub fn halt(&mut self, stop: ScriptStop) {
        self.stop.get_or_insert(stop);
    }

    /// The steps that remain for running under this limit.
    pub(super) fn left(&self, limit: u64) -> u64 {
        limit.saturating_sub(self.spent).min(self.left_for_loading())
    }

    pub(super) const fn left_for_loading(&self) -> u64 {
        SCRIPT_STEPS_MAX.saturating_sub(self.spent + self.loading)
    }

    pub(super) const fn spend(&mut self, steps: u64) {
        self.spent += steps;
    }

    pub(super) const fn spend_on_loading(&mut self, steps: u64) {
        self.loading += steps;
    }

    /// Notes that a transaction uses a source. Returns whether it is the first use.
    pub(super) fn note_source(&mut self, sha: Sha) -> bool {
        self.compiled.insert(sha)
    }

    /// Notes a call of a library's function. Returns whether the previous one was of another library.
    pub(super) fn note_library(&mut self, sha: Sha) -> bool {
        self.library.replace(sha) != Some(sha)
    }
}
