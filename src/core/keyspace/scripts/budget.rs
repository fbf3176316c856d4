//! The step budget of one entry or read.
//!
//! From feature level 2 on, loading code does not count against the step limit, so a large library leaves its functions the whole limit.
//! But a replica that has not cached the code must still finish in time. So loading and running together may take at most
//! [`SCRIPT_STEPS_MAX`], and loading is counted whether or not this replica has to do it. Under [`StepLimit::OnFork`],
//! only the loading has that limit, because it is not moved to a fork.

use std::collections::BTreeSet;

use super::ScriptStop;
use crate::keyspace::apply::bounds::RequestCost;
use crate::keyspace::apply::bounds::memory::HeldChanges;
use crate::keyspace::tier::WorkingSet;
use crate::protocol::script::{CallHead, Sha};
use crate::topology::Level;
use crate::topology::config::{SCRIPT_STEPS_MAX, SCRIPT_STEPS_ON_FORK};
use crate::topology::history::HEAVY_SCRIPTS_FROM;

/// The steps that the scripts of a request may run for.
#[derive(Clone, Copy, Debug)]
pub(super) enum StepLimit {
    /// So many, which could also run in place without causing an election.
    InPlace(u64),
    /// The default in one shard.
    OnFork,
}

impl StepLimit {
    pub(super) fn in_one_shard(head: &CallHead<'_>, level: Level) -> Self {
        if head.steps_limit.is_none() && level >= HEAVY_SCRIPTS_FROM {
            Self::OnFork
        } else {
            Self::InPlace(head.steps_max())
        }
    }
}

#[derive(Debug, Default)]
pub struct Budget {
    /// The steps that count against the limit.
    spent: u64,
    /// The steps of compiling sources and of running the bodies of libraries.
    loading: u64,
    /// The part of `spent` that has paid for messages.
    publishing: u64,
    /// The sources whose compilation the transaction has been charged for.
    compiled: BTreeSet<Sha>,
    /// The library of the last call, which every replica still has loaded.
    library: Option<Sha>,
    pub(super) working_set: WorkingSet,
    pub cost: RequestCost,
    pub changes: HeldChanges,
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

    /// Has the entry repeated on a fork. This replaces any other stop, which may stem from a command that was cut short.
    pub const fn miss(&mut self) {
        self.stop = Some(ScriptStop::Missed);
    }

    /// The steps that remain for running under this limit.
    pub(super) fn left(&self, limit: StepLimit) -> u64 {
        match limit {
            StepLimit::InPlace(steps) => steps.saturating_sub(self.spent).min(self.left_for_loading(limit)),
            StepLimit::OnFork => SCRIPT_STEPS_ON_FORK.saturating_sub(self.spent),
        }
    }

    pub(super) const fn left_for_loading(&self, limit: StepLimit) -> u64 {
        let running = if matches!(limit, StepLimit::OnFork) { 0 } else { self.spent };
        SCRIPT_STEPS_MAX.saturating_sub(running + self.loading)
    }

    /// Notes the price of a message. Returns whether the request may publish it: a fork allows more steps, but not more messages.
    pub(super) const fn admits_message(&mut self, steps: u64) -> bool {
        self.publishing += steps;
        self.publishing <= SCRIPT_STEPS_MAX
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
