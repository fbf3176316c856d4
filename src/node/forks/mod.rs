//! Slow commands, which run on copy-on-write forks of a keyspace on other threads (docs/internals/threads.md).
//!
//! ```text
//!   replica --- ForkJob ---> shell: ForkJob::run, on a blocking thread --- ForkDone ---> Engine::fork_done
//! ```
//!
//! Each replica limits its own jobs: one write, one build of a search index, one that links vectors, and a configured
//! number each of reads and of steps of cross-shard transactions. Those have a lane of their own, since they hold locks while they wait.

mod queue;
mod reads;

use std::time::Duration;

use bytes::Bytes;

pub(super) use queue::ForkQueue;
pub(super) use reads::{BehindSlowRead, ForkedRead, ForkedSearch, ReadResult, SlowReads, parse_read};

use super::machine::{EntryOutcome, Machine, MachineError};
use super::memory::fork_pool::{ForkPool, Tenancy};
use super::txn::TxnFork;
use crate::keyspace::{Build, Built, Keyspace, LinkJob, Linked, Panic, unpack};
use crate::net::Moment;
use crate::topology::{LogIndex, ShardId};

/// Limits the slow reads of all replicas together, which would otherwise crowd out the engines: `KEYS` starts one per shard.
const READS_PER_THREAD: usize = 8;

/// The size of the pool for slow reads on a node with `threads` workers.
pub fn read_threads(threads: usize) -> usize {
    READS_PER_THREAD * threads.max(2)
}

/// The size of the pool for searches.
pub fn search_threads(threads: usize) -> usize {
    read_threads(threads) / 2
}

/// Work to do on another thread.
pub struct ForkJob {
    shard: ShardId,
    /// Identifies the replica, among all that this process has had for the shard.
    owner: u64,
    task: Task,
    pool: ForkPool,
}

enum Task {
    Read(Box<ForkedRead>),
    Write(ForkedWrite),
    Retry(ForkedRetry),
    Build(Box<Build>),
    Link(LinkJob),
    Txn(TxnFork),
}

/// The result of a [`ForkJob`].
pub struct ForkDone {
    shard: ShardId,
    owner: u64,
    outcome: Outcome,
    tenancy: Option<Tenancy>,
    took: Duration,
}

pub(super) enum Outcome {
    Read(ReadResult),
    Write(Box<WriteResult>),
    Retry(RetryResult),
    Build(Box<Built>),
    Link(Linked),
    Txn(TxnFork),
}

/// A log entry, and a fork of the state before it.
pub(super) struct ForkedWrite {
    /// The entry's log index, and its position in the pack.
    pub place: (LogIndex, u32),
    pub since: Moment,
    pub entry: Bytes,
    pub state: Box<Keyspace>,
}

/// The state after a [`ForkedWrite`].
pub(super) struct WriteResult {
    pub place: (LogIndex, u32),
    pub since: Moment,
    pub state: Machine,
    pub outcome: Result<EntryOutcome, MachineError>,
    pub reply: Vec<u8>,
}

/// A poison entry with all its parts, and a fork of the state before it. The fork is discarded whatever the outcome.
pub(super) struct ForkedRetry {
    pub index: LogIndex,
    pub entry: Bytes,
    pub state: Machine,
}

pub(super) struct RetryResult {
    pub index: LogIndex,
    /// The part that has panicked, if any.
    pub panic: Option<(u32, Panic)>,
}

impl ForkJob {
    pub const fn shard(&self) -> ShardId {
        self.shard
    }

    pub const fn is_read(&self) -> bool {
        matches!(self.task, Task::Read(_))
    }

    pub const fn is_search(&self) -> bool {
        matches!(&self.task, Task::Read(read) if read.search.is_some())
    }

    pub const fn is_build(&self) -> bool {
        matches!(self.task, Task::Build(_))
    }

    pub const fn is_link(&self) -> bool {
        matches!(self.task, Task::Link(_))
    }

    /// Whether it applies a log entry, which the shard's later entries wait for.
    pub const fn is_write(&self) -> bool {
        matches!(self.task, Task::Write(_))
    }

    /// Whether it retries a poison entry, and so may never end.
    pub const fn is_retry(&self) -> bool {
        matches!(self.task, Task::Retry(_))
    }

    /// Does the work, which may take seconds, and frees what is no longer needed.
    pub fn run(self) -> ForkDone {
        let (outcome, tenancy) = self.pool.run(self.is_write().then_some(self.shard), || match self.task {
            Task::Read(read) => Outcome::Read(read.run()),
            Task::Write(write) => Outcome::Write(Box::new(write.run())),
            Task::Retry(retry) => Outcome::Retry(retry.run()),
            Task::Build(build) => Outcome::Build(Box::new(build.run())),
            // A low priority alone would let it finish its time slice while a request waits.
            Task::Link(job) => Outcome::Link(job.run(std::thread::yield_now)),
            Task::Txn(fork) => Outcome::Txn(fork.run()),
        });
        ForkDone { shard: self.shard, owner: self.owner, outcome, tenancy, took: Duration::ZERO }
    }
}

impl ForkDone {
    /// Notes how long the job ran.
    #[must_use]
    pub fn timed(self, took: Duration) -> Self {
        Self { took, ..self }
    }

    pub(super) const fn outcome_and_time(&self) -> (&Outcome, Duration) {
        (&self.outcome, self.took)
    }

    pub(super) const fn take_tenancy(&mut self) -> Option<Tenancy> {
        self.tenancy.take()
    }

    pub const fn shard(&self) -> ShardId {
        self.shard
    }
}

impl ForkedWrite {
    fn run(self) -> WriteResult {
        let (mut state, mut reply) = (Machine::Data(self.state), Vec::new());
        let outcome = state.apply(&self.entry, &mut reply);
        if matches!(outcome, Err(MachineError::Panic(_))) {
            std::mem::replace(&mut state, Machine::Empty).discard();
        } else if let Machine::Data(keyspace) = &mut state {
            drop(keyspace.take_garbage());
        }
        WriteResult { place: self.place, since: self.since, state, outcome, reply }
    }
}

impl ForkedRetry {
    /// Any other error than a panic ends the retry as a success. The replica meets it again, and handles it as usual.
    fn run(self) -> RetryResult {
        let Self { index, entry, mut state } = self;
        let mut parts = (0..).zip(unpack(&entry).map_while(Result::ok));
        let failed = parts.find_map(|(number, part)| Some((number, state.apply(part, &mut Vec::new()).err()?)));
        state.discard();
        let panic = if let Some((number, MachineError::Panic(panic))) = failed { Some((number, panic)) } else { None };
        RetryResult { index, panic }
    }
}
