//! What the parts of a replica work with: the turn's inputs, the request at hand, and the [`Context`] through which they act.

use std::collections::BTreeMap;
use std::time::Duration;

use super::log::AppliedLog;
use super::proposals::Proposals;
use crate::keyspace::Entry;
use crate::net::Moment;
use crate::node::answers::{Answers, Ticket};
use crate::node::memory::permits::Permit;
use crate::node::parking::ParkedRequest;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::reports::verification::Verdict;
use crate::protocol::resp::request::Span;
use crate::topology::{Catalog, LogIndex, LogTime, SlotLocation};

/// What a replica borrows for one turn of its engine.
pub struct Turn<'a> {
    /// The monotonic clock.
    pub now: Moment,
    pub wall: LogTime,
    pub answers: &'a mut dyn Answers,
    /// A reusable buffer for replies.
    pub scratch: &'a mut Vec<u8>,
    /// A reusable buffer for parsed request arguments.
    pub spans: &'a mut Vec<Span>,
    /// Random bits for the next entry.
    pub seed: u64,
}

/// The inputs of one timer tick.
pub struct Tick<'a> {
    pub catalog: Option<&'a Catalog>,
    /// The spool size by which writers are paced.
    pub spool_bytes: u64,
    /// Whether the nodes of all voters have leader leases enabled.
    pub leases: bool,
    /// Whether to check for timeouts and expired keys.
    pub checks: bool,
    /// How many expired items one batch may remove.
    pub removals_max: usize,
    /// Whether to measure the replica's staleness.
    pub probes: bool,
    /// Whether the cluster keeps data on disk.
    pub has_disk: bool,
    /// If the node is short of memory: how much more data it may hold.
    pub data_room: Option<u64>,
    /// The time limit for one entry.
    pub apply_time_max: Duration,
}

/// The reusable buffers of a [`Turn`].
#[derive(Default)]
pub struct TurnBuffers {
    pub scratch: Vec<u8>,
    pub spans: Vec<Span>,
}

impl TurnBuffers {
    /// Frees what a large request has left.
    pub fn shrink(&mut self) {
        const KEPT_BYTES_MAX: usize = 256 << 10;
        if self.scratch.capacity() + self.spans.capacity() * size_of::<Span>() > KEPT_BYTES_MAX {
            *self = Self::default();
        }
    }

    /// Starts a turn without random bits.
    pub fn turn<'a>(&'a mut self, now: Moment, wall: LogTime, answers: &'a mut dyn Answers) -> Turn<'a> {
        Turn { now, wall, answers, scratch: &mut self.scratch, spans: &mut self.spans, seed: 0 }
    }
}

/// A request from a proxy or a client.
pub struct Incoming<'a> {
    pub head: &'a RequestHead,
    pub body: &'a [u8],
    pub ticket: Ticket,
    pub deadline: Moment,
    /// Whatever keeps the request beyond this call takes the permit with it.
    pub permit: &'a Permit,
}

impl Incoming<'_> {
    /// A copy that can wait. `seed` is that of the turn.
    pub fn to_parked(&self, seed: u64) -> ParkedRequest {
        ParkedRequest {
            head: *self.head,
            body: self.body.into(),
            ticket: self.ticket,
            deadline: self.deadline,
            seed,
            permit: self.permit.transfer(),
        }
    }
}

/// Lets a part read the log and its state, propose entries, answer requests and count events. It can change neither the Raft group nor the
/// state machine, and any other part that it needs is a parameter of its own.
pub struct Context<'a, 't> {
    pub log: &'a AppliedLog,
    pub proposals: &'a mut Proposals,
    pub counts: &'a mut ReplicaCounts,
    pub turn: &'a mut Turn<'t>,
}

impl Context<'_, '_> {
    /// The current time. On a leader it is the next entry's timestamp, so that a tick settles every expiry up to it.
    #[inline]
    pub fn clock(&self) -> LogTime {
        self.log.clock_at(self.turn.now, self.turn.wall)
    }

    /// Proposes an entry that no request waits for.
    pub fn propose(&mut self, entry: &Entry<'_>) {
        self.proposals.push_entry(entry, self.log.entry_level(), None);
    }

    /// Proposes a tick entry, unless this batch has one.
    pub fn propose_tick(&mut self, time: LogTime) {
        self.proposals.push_tick(time, self.log.entry_level());
    }

    /// Sends the reply to the request that was just executed, which is in the turn's buffer.
    #[inline(always)]
    pub fn reply(&mut self, ticket: Ticket, index: LogIndex) {
        if self.log.take_read_nothing() {
            self.turn.answers.read_nothing(ticket);
        }
        self.turn.answers.reply(ticket, index, self.turn.scratch);
    }

    pub fn refuse(&mut self, ticket: Ticket, reason: RefusalReason) {
        self.counts.refusals += 1;
        self.counts.disk_full += u64::from(reason == RefusalReason::DiskFull);
        self.turn.answers.refuse(ticket, reason, self.log.group().leader());
    }

    pub fn refuse_all(&mut self, tickets: impl IntoIterator<Item = Ticket>, reason: RefusalReason) {
        tickets.into_iter().for_each(|ticket| self.refuse(ticket, reason));
    }

    pub fn redirect(&mut self, ticket: Ticket, location: Option<SlotLocation>) {
        self.counts.refusals += 1;
        self.turn.answers.redirect(ticket, location);
    }
}

/// Counts of requests by outcome, and of other events.
#[derive(Debug, Default)]
pub struct ReplicaCounts {
    /// The time that its engine has spent applying entries.
    pub apply_time: Duration,
    pub snapshots_written: u64,
    /// Snapshots that failed for lack of disk space.
    pub snapshots_failed: u64,
    /// Snapshots that other replicas have received from this one.
    pub snapshots_sent: u64,
    /// Writes that were held back so that a follower could catch up.
    pub writes_slowed: u64,
    /// Times that script execution was found to have diverged from the leader's.
    pub divergences: u64,
    /// Times that its store was found to be damaged.
    pub damages: u64,
    /// Times that an entry has panicked, or exceeded the time limit on a fork.
    pub poison_entries: u64,
    pub reads: u64,
    pub writes: u64,
    /// Reads, and prepares of cross-shard transactions, that ran on forks.
    pub slow_reads: u64,
    /// Entries that this replica applied on forks.
    pub slow_writes: u64,
    /// Of the writes, retries that had already been executed.
    pub repeated: u64,
    pub refusals: u64,
    /// Reads at read level `any` that were served from a state of unknown staleness, because there was no leader.
    pub orphan_reads: u64,
    /// Tasks that were handed out without a leader.
    pub orphan_tasks: u64,
    /// Results of such tasks that this replica logged as leader.
    pub orphan_results: u64,
    /// `strong` reads that were served under the leader lease.
    pub lease_reads: u64,
    /// Writes answered with an error because the node's memory was full.
    pub out_of_memory: u64,
    /// Keys evicted while this replica led.
    pub evicted: u64,
    /// Writes refused for a later retry because eviction was behind.
    pub eviction_waits: u64,
    /// Times that this leader resumed writes after the shard had outgrown its ceiling.
    pub write_pauses: u64,
    /// Writes refused because the shard's disks were nearly full.
    pub disk_full: u64,
    /// Comparisons with the other replicas.
    pub verifications: u64,
    /// The result of the last comparison.
    pub last_verdict: Option<Verdict>,
    /// Leadership transfers started by this replica, by reason.
    pub transfers: TransferCounts,
}

/// The reason for a leadership transfer.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub enum TransferReason {
    /// The balancer requested it, to spread leaders evenly.
    Balance,
    /// An operator wants leaders to leave the node.
    Eviction,
    /// The node's clock is wrong.
    Clock,
    /// The node's disk hangs or is nearly full.
    Disk,
    /// The node is shutting down.
    Stop,
    /// The replica's scripts ran differently than the previous leader's.
    Divergence,
    /// The balancer has found that the node cannot serve well.
    Suspect,
}

impl TransferReason {
    /// Its label in metrics.
    pub const fn name(self) -> &'static str {
        match self {
            Self::Balance => "balance",
            Self::Eviction => "eviction",
            Self::Clock => "clock",
            Self::Disk => "disk",
            Self::Stop => "stop",
            Self::Divergence => "divergence",
            Self::Suspect => "suspect",
        }
    }
}

/// The number of leadership transfers since startup, by reason.
pub type TransferCounts = BTreeMap<TransferReason, u64>;
