//! The steps of a cross-shard transaction that can be slow enough for a [fork](crate::node::forks): a participant's prepare, and a
//! coordinator's run.

use std::sync::{Arc, Weak};

use super::PATIENCE;
use crate::keyspace::{ForkedPrepare, ForkedRun};
use crate::net::Moment;
use crate::node::answers::Ticket;

/// Held by the lock or attempt that waits for a fork. Once it is dropped, for whatever reason, the fork is abandoned.
#[derive(Debug)]
pub(super) struct ForkWait(Arc<Moment>);

impl ForkWait {
    pub fn new(now: Moment) -> Self {
        Self(Arc::new(now))
    }

    pub fn is_long(&self, now: Moment) -> bool {
        now.since(*self.0) >= PATIENCE
    }
}

/// A step on a fork, before or after it has run.
#[derive(Debug)]
pub struct TxnFork {
    waiter: Weak<Moment>,
    pub(super) step: ForkedStep,
    payers: Vec<Ticket>,
}

#[derive(Debug)]
pub(super) enum ForkedStep {
    Prepare { lock: u64, prepare: Box<ForkedPrepare> },
    Run { attempt: u64, run: Box<ForkedRun> },
}

impl TxnFork {
    pub(super) fn new(step: ForkedStep, wait: &ForkWait) -> Self {
        Self { waiter: Arc::downgrade(&wait.0), step, payers: Vec::new() }
    }

    pub(super) fn paid_by(self, payers: Vec<Ticket>) -> Self {
        Self { payers, ..self }
    }

    /// The requests whose users share the charge for its time. A participant knows none.
    pub fn payers(&self) -> &[Ticket] {
        &self.payers
    }

    /// Whether its lock or attempt still exists.
    pub fn is_awaited(&self) -> bool {
        self.waiter.strong_count() > 0
    }

    pub const fn is_prepare(&self) -> bool {
        matches!(self.step, ForkedStep::Prepare { .. })
    }

    /// What a participant is about to prepare. Empty for a coordinator's run.
    pub fn operations(&self) -> &[u8] {
        if let ForkedStep::Prepare { prepare, .. } = &self.step { prepare.operations() } else { &[] }
    }

    #[must_use]
    pub fn run(mut self) -> Self {
        match &mut self.step {
            ForkedStep::Prepare { prepare, .. } => prepare.run(),
            ForkedStep::Run { run, .. } => run.run(),
        }
        self
    }
}
