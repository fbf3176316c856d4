//! Decides which of a replica's forks get a thread, and collects what must be freed on another one.

use std::collections::VecDeque;

use super::{ForkDone, ForkJob, ForkedRetry, ForkedWrite, Outcome, SlowReads, Task};
use crate::keyspace::{Build, Garbage, LinkJob};
use crate::node::memory::fork_pool::ForkPool;
use crate::node::txn::TxnFork;
use crate::topology::ShardId;

/// The forks of one replica that have not started, apart from its reads.
#[derive(Default)]
pub struct ForkQueue {
    owner: u64,
    /// The most reads that run at a time, and the most steps of transactions.
    threads: usize,
    /// A write or a retry.
    entry: Option<Task>,
    /// Bounded by the shard's locks and attempts.
    txns: VecDeque<TxnFork>,
    running_txns: usize,
    build: Option<Box<Build>>,
    /// Whether a build waits or runs.
    has_build: bool,
    /// The same for a job that links vectors.
    link: Option<LinkJob>,
    has_link: bool,
    garbage: Garbage,
}

impl ForkQueue {
    /// `owner` should be random, so that a replica does not accept the results of its predecessor.
    pub fn new(owner: u64, threads: usize) -> Self {
        Self { owner, threads, ..Self::default() }
    }

    pub(in crate::node) fn add_write(&mut self, write: ForkedWrite) {
        self.add_entry(Task::Write(write));
    }

    pub(in crate::node) fn add_retry(&mut self, retry: ForkedRetry) {
        self.add_entry(Task::Retry(retry));
    }

    fn add_entry(&mut self, task: Task) {
        // A snapshot may have been installed since the previous one was made.
        if let Some(stale) = self.entry.replace(task) {
            self.garbage.add(stale);
        }
    }

    pub fn add_txn(&mut self, fork: TxnFork) {
        let abandoned = self.txns.iter().take_while(|fork| !fork.is_awaited()).count();
        self.txns.drain(..abandoned).for_each(|fork| self.garbage.add(fork));
        self.txns.push_back(fork);
    }

    pub fn add_build(&mut self, build: Build) {
        debug_assert!(!self.has_build, "a replica runs one build at a time");
        self.build = Some(Box::new(build));
        self.has_build = true;
    }

    pub const fn has_build(&self) -> bool {
        self.has_build
    }

    pub fn add_link(&mut self, job: LinkJob) {
        debug_assert!(!self.has_link, "a graph has one writer");
        self.link = Some(job);
        self.has_link = true;
    }

    pub const fn has_link(&self) -> bool {
        self.has_link
    }

    pub const fn garbage(&mut self) -> &mut Garbage {
        &mut self.garbage
    }

    /// Has a value freed on another thread.
    pub fn discard(&mut self, value: impl Send + 'static) {
        self.garbage.add(value);
    }

    /// Whether anything waits to be started or freed.
    #[inline]
    pub fn has_work(&self, reads: &SlowReads) -> bool {
        self.entry.is_some()
            || self.build.is_some()
            || self.link.is_some()
            || !self.txns.is_empty()
            || !self.garbage.is_empty()
            || reads.has_work()
    }

    /// Passes the jobs that may start now to `run`. Returns what must be freed on another thread.
    #[cold]
    pub fn start(
        &mut self,
        shard: ShardId,
        reads: &mut SlowReads,
        pool: &ForkPool,
        mut run: impl FnMut(ForkJob),
    ) -> Option<Garbage> {
        let owner = self.owner;
        let mut start = |task| run(ForkJob { shard, owner, task, pool: pool.clone() });
        if let Some(task) = self.entry.take() {
            start(task);
        }
        if let Some(build) = self.build.take() {
            start(Task::Build(build));
        }
        if let Some(job) = self.link.take() {
            start(Task::Link(job));
        }
        while let Some(read) = reads.start(&mut self.garbage) {
            start(Task::Read(read));
        }
        while self.running_txns < self.threads
            && let Some(fork) = self.txns.pop_front()
        {
            if fork.is_awaited() {
                self.running_txns += 1;
                start(Task::Txn(fork));
            } else {
                self.garbage.add(fork);
            }
        }
        (!self.garbage.is_empty()).then(|| std::mem::take(&mut self.garbage))
    }

    /// Unwraps a result, unless it belongs to an earlier replica (C10).
    pub(in crate::node) fn finish(&mut self, done: ForkDone) -> Option<Outcome> {
        if done.owner != self.owner {
            self.garbage.add(done);
            return None;
        }
        self.running_txns -= usize::from(matches!(done.outcome, Outcome::Txn(_)));
        self.has_build &= !matches!(done.outcome, Outcome::Build(_));
        self.has_link &= !matches!(done.outcome, Outcome::Link(_));
        Some(done.outcome)
    }
}
