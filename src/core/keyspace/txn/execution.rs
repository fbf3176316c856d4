//! The coordinator's execution of a group of cross-shard requests, its *members*. It decides which operations each participant prepares,
//! collects the answers, and produces a reply for each member and a write set for each lock. It never accesses keys itself.
//!
//! Execution alternates between *runs* and *rounds*. A run executes the members in order. Where an answer is missing, it continues with a
//! guess (`prediction`). A round sends all operations of the run to the participants, in one batch each. The next run gets the real answers
//! as long as it issues the same operations. So the number of rounds depends on how deeply keys depend on each other, and not on the number
//! of calls or members.
//!
//! Invariants:
//! - Replies and write sets come only from runs that used no guess up to that point. A wrong guess costs time, and nothing else.
//! - Every round answers at least the first operation that had no answer.

use std::ops::Range;
use std::sync::Arc;
use std::time::Duration;

use super::member::{Interruption, Member, Run};
use super::part::AttemptPart;
use super::parts::{Halt, Parts};
use super::prediction::Experience;
use crate::keyspace::poison::command_names;
use crate::keyspace::{Keyspace, Panic, contained};
use crate::planted::{self, Bug};
use crate::protocol::internal::txn::TRAVEL_BYTES_MAX;
use crate::protocol::script::Shortage;
use crate::reclaim::Reclaim;
use crate::topology::catalog::SlotOwners;
use crate::topology::{DatabaseSet, Selection, ShardId, Slot};

/// The rest of a group is deferred once its finished members have used this much, so that they commit soon and in small entries.
const GROUP_STEPS_MAX: u64 = 4_000_000;
const GROUP_BYTES_MAX: usize = 4 << 20;
const GROUP_ROUNDS_MAX: u32 = 16;
/// The time to allow for each step and each operation of a run, with a margin for a busy machine.
const STEP_TIME: Duration = Duration::from_nanos(100);
const OPERATION_TIME: Duration = Duration::from_micros(20);
/// The time to allow for each byte of large values that a participant copies or combines.
const BYTE_TIME: Duration = Duration::from_nanos(60);
const PATIENCE_MAX: Duration = Duration::from_secs(2);
/// What a run spends on each byte of answers if it sorts, and how many bytes it copies in a step if not.
const SORTED_BYTE_STEPS: u64 = 16;
const COPIED_BYTES_PER_STEP: u64 = 8;

/// Counts the subscribers of a channel, which may be a sharded one.
pub type Subscribers<'a> = &'a dyn Fn(bool, &[u8]) -> u32;

/// One request to execute.
#[derive(Clone, Debug)]
pub struct ExecutionStart {
    /// One command, or a [transaction](crate::protocol::internal::transaction).
    pub body: Arc<[u8]>,
    pub is_transaction: bool,
    /// The client's database.
    pub selection: Selection,
    pub resp3: bool,
    /// The slots that are locked from the start. The reply is cached under the first one.
    pub slots: Vec<Slot>,
    pub seed: u64,
    /// The wall-clock time that the first script sees. Each later script sees one microsecond more.
    pub date_us: u64,
}

/// The coordinator's state while it executes a group of cross-shard requests.
#[derive(Debug)]
pub struct Execution {
    members: Vec<Member>,
    parts: Parts,
    /// The replies of the finished members, their total size, and the steps of their scripts.
    replies: Vec<Vec<u8>>,
    reply_bytes: usize,
    steps: u64,
    /// How many of them have written, and the size of their writes.
    writers: u64,
    work_bytes: usize,
    rounds: u32,
    patience: Duration,
    /// Whether an item of a batch was deferred, so that no later member may run.
    is_cut: bool,
    /// Whether a run has panicked, and any of several members may be the cause.
    needs_split: bool,
}

impl Execution {
    /// Creates one part for each shard that owns any of the initial slots. `owner` maps a slot to its shard.
    pub fn new(members: Vec<ExecutionStart>, owner: &dyn Fn(Slot) -> ShardId) -> Self {
        let declared = members.iter().flat_map(|start| start.slots.iter().copied());
        let watched = members.iter().filter_map(ExecutionStart::transaction).flat_map(|sent| sent.watched());
        let slots = declared.chain(watched.map(|(database, key, _)| database.slot(key)));
        let mut parts = Parts::new(members.first().map_or(0, |start| start.seed), slots, owner);
        let members = members.into_iter().map(|start| Member::new(start, &mut parts)).collect();
        parts.settle();
        Self {
            members,
            parts,
            replies: Vec::new(),
            reply_bytes: 0,
            steps: 0,
            writers: 0,
            work_bytes: 0,
            rounds: 0,
            patience: Duration::ZERO,
            is_cut: false,
            needs_split: false,
        }
    }

    /// Marks these members as the items of a batch, of which only a prefix commits. An item that fails or takes long is deferred even if
    /// it is first, because on its own it may need no coordinator, and meet none of these limits.
    pub fn mark_batch(&mut self, members: Range<usize>) {
        for member in &mut self.members[members] {
            member.is_batched = true;
        }
    }

    /// Lets its guesses use what earlier executions have learned, and add to it. Call it before the first run.
    pub fn draw_on(&mut self, experience: &Experience) {
        self.parts.draw_on(experience);
    }

    /// Keeps guesses from locking slots of a shard, because it may be down.
    pub fn avoid(&mut self, shard: ShardId) {
        self.parts.avoided.push(shard);
    }

    /// The parts needed so far. Each [`run`](Self::run) may add more.
    pub fn parts(&self) -> &[AttemptPart] {
        &self.parts.all
    }

    /// The size of the last run's operations, and of all answers.
    pub fn traffic_bytes(&self) -> usize {
        self.parts.bytes() + self.answer_bytes()
    }

    fn answer_bytes(&self) -> usize {
        self.parts.all.iter().map(AttemptPart::answer_bytes).sum()
    }

    /// How many of the finished members have a write set.
    pub const fn writers(&self) -> u64 {
        self.writers
    }

    /// How many runs have ended without the replies.
    pub const fn rounds(&self) -> u32 {
        self.rounds
    }

    /// The extra time to allow for a participant's response. The last run may have occupied its engine for this long.
    pub const fn patience(&self) -> Duration {
        self.patience
    }

    /// Notes that a part is locked, and takes the answers to a prefix of its [untried](AttemptPart::untried) operations.
    pub fn take_answers(&mut self, part: usize, shortage: Option<Shortage>, answers: &[u8]) {
        self.parts.take_answers(part, shortage, answers);
    }

    /// Notes the databases that have reached their allowances in a part's shard.
    pub fn note_full_databases(&mut self, part: usize, databases: DatabaseSet) {
        self.parts.all[part].full_databases = databases;
    }

    /// Drops its predictions if they take more than this. That costs only round trips.
    pub fn reclaim(&mut self, bytes_max: usize) {
        self.parts.predictions().keep_within(bytes_max);
    }

    /// The write set of a part. It is final once there are replies.
    pub fn work(&self, part: usize) -> Vec<u8> {
        self.parts.all[part].work()
    }

    /// Runs as far as the answers allow. Call it again when all parts are locked and have no untried operations.
    ///
    /// When done, it returns a reply for each member. An empty reply means that the member was deferred: it had no effect, and belongs in a
    /// later group. The first member is deferred only if it belongs to a batch.
    pub fn run(&mut self, keyspace: &Keyspace, owner: &dyn Fn(Slot) -> ShardId) -> Option<Vec<Vec<u8>>> {
        self.run_counting(keyspace, owner, &|_, _| 0)
    }

    /// Like [`Self::run`], for scripts whose messages may have subscribers.
    pub fn run_counting(
        &mut self,
        keyspace: &Keyspace,
        owner: &dyn Fn(Slot) -> ShardId,
        subscribers: Subscribers<'_>,
    ) -> Option<Vec<Vec<u8>>> {
        contained(|| self.run_members(keyspace, owner, subscribers)).unwrap_or_else(|panic| self.fail(&panic))
    }

    /// Whether the attempt must be aborted, and each member retried alone.
    pub const fn needs_split(&self) -> bool {
        self.needs_split
    }

    /// Drops all operations after a panic, so that every write set is empty. A member that is alone gets an error.
    #[cold]
    fn fail(&mut self, panic: &Panic) -> Option<Vec<Vec<u8>>> {
        self.parts = self.parts.outline();
        match &self.members[..] {
            [only] if only.is_batched => Some(vec![Vec::new()]),
            [only] => {
                panic.fail_request("the coordination of a cross-shard request", &command_names(only.body()));
                Some(vec![only.failure(&Halt::Failed.into())])
            }
            _ => {
                self.needs_split = true;
                None
            }
        }
    }

    fn run_members(
        &mut self,
        keyspace: &Keyspace,
        owner: &dyn Fn(Slot) -> ShardId,
        subscribers: Subscribers<'_>,
    ) -> Option<Vec<Vec<u8>>> {
        let unfinished = &self.members[self.replies.len()..];
        self.parts.begin_run(keyspace, unfinished.iter().map(Member::request_bytes).sum());
        let mut steps = 0;
        for index in self.replies.len()..self.members.len() {
            let may_defer = index > 0 || self.members[index].is_batched;
            if may_defer && self.parts.is_certain() && self.is_full() {
                self.members[index].roll_back(&mut self.parts);
                self.replies.resize(self.members.len(), Vec::new());
                break;
            }
            let mut run = Run { parts: &mut self.parts, keyspace, owner, subscribers, steps };
            let result = self.members[index].run(&mut run, index == 0);
            steps = run.steps;
            if self.parts.is_certain() && !matches!(result, Err(Interruption::Halt(Halt::Waits))) {
                self.finish(index, result);
            } else {
                self.parts.speculate();
            }
        }
        let is_done = self.replies.len() == self.members.len() && self.parts.are_locked();
        let [steps, operations, bytes] = [steps, self.parts.position() as u64, self.parts.large_bytes]
            .map(|it| u32::try_from(it).unwrap_or(u32::MAX));
        self.patience = (STEP_TIME * steps + OPERATION_TIME * operations + BYTE_TIME * bytes).min(PATIENCE_MAX);
        self.parts.end_run(is_done, owner);
        self.rounds += u32::from(!is_done);
        is_done.then(|| std::mem::take(&mut self.replies))
    }

    /// An estimate of the steps of the next run, apart from its scripts.
    pub fn next_steps(&self) -> u64 {
        let requests: usize = self.members[self.replies.len()..].iter().map(Member::request_bytes).sum();
        let answers = self.answer_bytes() as u64;
        requests as u64 + if self.parts.sorts { answers * SORTED_BYTE_STEPS } else { answers / COPIED_BYTES_PER_STEP }
    }

    /// Moves the next run, which must have no scripts, to a fork. Until that is [finished](ForkedRun::finish), only the shards and slots
    /// of the parts are known here.
    pub fn fork(&mut self, keyspace: &Keyspace, owners: SlotOwners) -> ForkedRun {
        let outline = Self { members: Vec::new(), parts: self.parts.outline(), replies: Vec::new(), ..*self };
        ForkedRun {
            execution: std::mem::replace(self, outline),
            keyspace: keyspace.fork_of(std::iter::empty()),
            owners,
            replies: None,
        }
    }

    const fn is_full(&self) -> bool {
        let is_large = self.reply_bytes + self.parts.bytes() > GROUP_BYTES_MAX;
        self.is_cut || is_large || self.steps > GROUP_STEPS_MAX || self.rounds >= GROUP_ROUNDS_MAX
    }

    fn finish(&mut self, index: usize, result: Result<Vec<u8>, Interruption>) {
        let member = &self.members[index];
        let reply = match result {
            Ok(reply) if index == 0 || self.reply_bytes + reply.len() <= TRAVEL_BYTES_MAX => reply,
            failed => {
                member.roll_back(&mut self.parts);
                match failed {
                    _ if member.is_batched => {
                        self.is_cut = !planted::is(Bug::BatchSkipsItem);
                        Vec::new()
                    }
                    Err(cause) if index == 0 || !matches!(cause, Interruption::Halt(_)) => member.failure(&cause),
                    // It may fit when it is first.
                    _ => Vec::new(),
                }
            }
        };
        self.parts.settle();
        self.writers += u64::from(self.parts.work_bytes() > self.work_bytes);
        self.work_bytes = self.parts.work_bytes();
        self.steps += member.steps();
        self.reply_bytes += reply.len();
        self.replies.push(reply);
    }
}

/// One run of an execution, with all that it needs on another thread.
#[derive(Debug)]
pub struct ForkedRun {
    execution: Execution,
    keyspace: Keyspace,
    /// The shard of each slot.
    owners: SlotOwners,
    replies: Option<Vec<Vec<u8>>>,
}

impl ForkedRun {
    pub fn run(&mut self) {
        self.replies = self.execution.run(&self.keyspace, &|slot| self.owners.of(slot));
        // Releasing a view may block, so it is not left to the engine (D14).
        self.keyspace.store.replace_view(None);
    }

    /// Gives back the execution, and returns the result of its [run](Execution::run).
    pub fn finish(self, execution: &mut Execution) -> Option<Vec<Vec<u8>>> {
        *execution = self.execution;
        self.replies
    }
}
