//! Writes on their way through the log: each is answered when its entry is applied, or can no longer be. While a follower catches up, the
//! leader applies backpressure here.

use std::collections::VecDeque;
use std::time::Duration;

use super::backpressure::{HOLD_MAX, ShardSizes, Throttle};
use crate::consensus::{Group, LagStage, ProposeError, SnapshotPoint};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::machine::EntryOutcome;
use crate::node::memory::permits::Permit;
use crate::node::migration::Waits;
use crate::node::replica::blocked::Blocked;
use crate::node::replica::proposals::{EntryWaiter, Proposals};
use crate::node::replica::{AppliedLog, Context, Migration, Part};
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::reports::catch_up::{CatchUpReport, CatchUpSource, LaggingReplica};
use crate::topology::{LogIndex, ShardRecord, Term};

/// The most writes that may await commit in one shard. More are refused as `Busy`.
const WRITES_WAITING_MAX: usize = 200_000;
/// The longest hold during a cross-shard transaction, which needs several entries in a row and keeps its locks meanwhile.
const TRANSACTION_HOLD_MAX: Duration = Duration::from_millis(40);

struct WaitingWrite {
    index: LogIndex,
    term: Term,
    /// Its position in the pack (the batched log entry).
    part: u32,
    /// When it was proposed.
    since: Moment,
    waiting: EntryWaiter,
}

impl WaitingWrite {
    /// Answers the write if the applied entry decides it, and returns whether it does. A write can no longer commit once another entry is
    /// applied at its index, or an entry of a later term at an earlier index. If a pack cannot be decoded, all its remaining writes share
    /// that outcome.
    #[inline]
    fn settle(
        &self,
        applied: &Part<'_>,
        outcome: EntryOutcome,
        waits: &Waits,
        migration: &mut Migration,
        blocked: &mut Blocked,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        let EntryWaiter { ticket, deadline, .. } = self.waiting;
        if (self.index, self.term) != (applied.index, applied.term) {
            let is_dropped = self.index <= applied.index || self.term < applied.term;
            if is_dropped {
                cx.refuse(ticket, RefusalReason::Dropped);
            }
            return is_dropped;
        }
        if self.part != applied.number && applied.data.is_ok() {
            return false;
        }
        if cx.log.has_failed() {
            cx.refuse(ticket, RefusalReason::Unknown);
            return true;
        }
        cx.counts.writes += 1;
        cx.counts.repeated += u64::from(outcome == EntryOutcome::Repeated);
        waits.note(cx.turn.now.since(self.since));
        match outcome {
            EntryOutcome::Reply | EntryOutcome::Repeated => cx.reply(ticket, self.index),
            EntryOutcome::Waits(id) => blocked.begin_waiting(id, ticket, cx),
            EntryOutcome::Refused(reason) => cx.refuse(ticket, reason),
            EntryOutcome::NotOwner(slot) => migration.redirect_or_hold(ticket, slot, deadline, cx),
            EntryOutcome::Nothing
            | EntryOutcome::Moved
            | EntryOutcome::Mark(_)
            | EntryOutcome::Slow
            | EntryOutcome::Cold => cx.turn.answers.reply(ticket, self.index, b""),
            EntryOutcome::Panicked => cx.refuse(ticket, RefusalReason::Unknown),
        }
        true
    }
}

/// The writes that were appended to the log and have not been answered.
#[derive(Default)]
pub struct PendingWrites {
    /// In log order.
    queue: VecDeque<WaitingWrite>,
    /// Writes whose entries were truncated from this replica's log. Another replica may still have and commit them.
    displaced: Vec<WaitingWrite>,
    /// The permits of writes that have timed out, but whose entries are still in memory, each with its index.
    timed_out: Vec<(LogIndex, Permit)>,
    throttle: Throttle,
    /// The write latency that the node's clients see.
    waits: Waits,
}

impl PendingWrites {
    pub fn new(waits: Waits) -> Self {
        Self { waits, ..Self::default() }
    }

    pub fn len(&self) -> usize {
        self.queue.len() + self.displaced.len()
    }

    /// Whether the limit on pending writes is reached, counting those that are about to be proposed.
    pub fn is_full(&self, proposals: &Proposals) -> bool {
        self.queue.len() + proposals.waiting() >= WRITES_WAITING_MAX
    }

    /// The request that waits for the next part to be applied, if it is at this place.
    #[inline]
    pub fn waiter_at(&self, place: (LogIndex, u32)) -> Option<&EntryWaiter> {
        self.queue.front().filter(|write| (write.index, write.part) == place).map(|write| &write.waiting)
    }

    /// The tickets of the writes at this index and before it.
    pub fn up_to(&self, index: LogIndex) -> impl Iterator<Item = &Ticket> {
        self.queue.iter().take_while(move |write| write.index <= index).map(|write| &write.waiting.ticket)
    }

    pub const fn throttle(&self) -> &Throttle {
        &self.throttle
    }

    /// Asserts that the pending writes are in the log, which ends at `last`.
    pub fn check_invariants(&self, last: LogIndex) {
        assert!(self.queue.back().is_none_or(|write| write.index <= last), "a truncated write is displaced");
    }

    /// Appends the proposals to the log. If the group rejects them, the caller must discard them for the reason returned.
    pub fn append(&mut self, proposals: &mut Proposals, group: &mut Group, now: Moment) -> Result<(), RefusalReason> {
        let (first, term) = group.propose(proposals.take_entries()).map_err(|error| match error {
            ProposeError::NotLeader => RefusalReason::NotLeader,
            ProposeError::Full => RefusalReason::Busy,
        })?;
        debug_assert!(self.queue.back().is_none_or(|write| write.index < first), "writes are queued in log order");
        self.queue.extend(proposals.take_waiting().map(|(position, waiting)| {
            let index = LogIndex(first.0 + position.entry as u64);
            WaitingWrite { index, term, part: position.part, since: now, waiting }
        }));
        Ok(())
    }

    /// Called when the entries from `first` on were overwritten by entries of `term`. Their writes stay undecided until an entry is
    /// committed: the new leader may fail first, and in a group of five a replica that still has the old entries may be elected next.
    pub fn overwritten(&mut self, first: LogIndex, term: Term) {
        while self.queue.back().is_some_and(|w| w.index >= first && w.term != term) {
            self.displaced.extend(self.queue.pop_back());
        }
    }

    /// Answers the writes that an applied entry decides.
    #[inline]
    pub fn answer(
        &mut self,
        applied: &Part<'_>,
        outcome: EntryOutcome,
        migration: &mut Migration,
        blocked: &mut Blocked,
        cx: &mut Context<'_, '_>,
    ) {
        while self
            .queue
            .front()
            .is_some_and(|write| write.settle(applied, outcome, &self.waits, migration, blocked, cx))
        {
            self.queue.pop_front();
        }
        if !self.displaced.is_empty() {
            self.displaced.retain(|write| !write.settle(applied, outcome, &self.waits, migration, blocked, cx));
        }
    }

    /// Refuses all writes after a snapshot was installed. The outcome of those up to `point` is unknown (whole states, R12).
    pub fn refuse_after_snapshot(&mut self, point: &SnapshotPoint, cx: &mut Context<'_, '_>) {
        for write in self.take_all() {
            let mut is_dropped = write.index > point.index && write.term < point.term;
            if planted::is(Bug::DroppedBySnapshot) {
                is_dropped = true;
            }
            cx.refuse(write.waiting.ticket, if is_dropped { RefusalReason::Dropped } else { RefusalReason::Unknown });
        }
    }

    /// Refuses all writes. They may still take effect.
    pub fn abandon(&mut self, cx: &mut Context<'_, '_>) {
        cx.refuse_all(self.take_all().map(|write| write.waiting.ticket), RefusalReason::Unknown);
    }

    fn take_all(&mut self) -> impl Iterator<Item = WaitingWrite> {
        std::mem::take(&mut self.queue).into_iter().chain(std::mem::take(&mut self.displaced))
    }

    /// Refuses the writes whose deadline has passed by `grace`. They may still take effect.
    pub fn expire(&mut self, grace: Duration, cx: &mut Context<'_, '_>) {
        let mut stays = |write: &WaitingWrite| {
            let is_late = write.waiting.deadline + grace <= cx.turn.now;
            if is_late {
                cx.refuse(write.waiting.ticket, RefusalReason::Unknown);
                self.timed_out.push((write.index, write.waiting.permit.transfer()));
            }
            !is_late
        };
        self.queue.retain(&mut stays);
        self.displaced.retain(stays);
        self.timed_out.retain(|(index, _)| *index > cx.log.applied() && cx.log.is_leading());
    }

    /// Adjusts the backpressure on writers; to be called at each tick.
    pub fn pace_writers(&mut self, spool_limit_bytes: u64, log: &AppliedLog, now: Moment) {
        if planted::is(Bug::WritersNotSlowed) {
            return;
        }
        let (group, was_slowing) = (log.group(), self.throttle.is_slowing());
        let sizes = ShardSizes {
            committed: group.committed(),
            data_bytes: log.machine().price_bytes(),
            window_bytes: group.window_bytes() as u64,
            spool_limit_bytes,
        };
        self.throttle.update(group.lags(), |after, last| group.log_bytes(after, last), sizes, now);
        match (was_slowing, self.throttle.is_slowing()) {
            (false, true) => tracing::info!(shard = %log.shard(), "throttling writers until a replica catches up"),
            (true, false) => tracing::info!(shard = %log.shard(), "no longer throttling writers"),
            _ => {}
        }
    }

    /// Whether the proposals must wait, while writers are slowed.
    #[cold]
    pub fn holds_proposals(&mut self, is_in_transaction: bool, cx: &mut Context<'_, '_>) -> bool {
        if cx.proposals.is_empty() || !cx.log.group().leads() {
            self.throttle.end_hold();
            return false;
        }
        let longest = if is_in_transaction { TRANSACTION_HOLD_MAX } else { HOLD_MAX };
        let was_holding = self.throttle.is_holding();
        let holds = self.throttle.holds(cx.proposals.bytes(), cx.proposals.deadlines(), longest, cx.turn.now);
        if was_holding && !holds {
            cx.counts.writes_slowed += cx.proposals.waiting() as u64;
        }
        holds
    }

    /// The spool of this leader and the followers that depend on it; none if there is nothing to report.
    pub fn catch_up_report(&self, record: &ShardRecord, group: &Group) -> Option<CatchUpReport> {
        let lagging = group.lags().filter_map(|lag| {
            let source = match lag.stage {
                LagStage::Snapshot => CatchUpSource::Snapshot,
                LagStage::Spool => CatchUpSource::Spool,
                LagStage::NeedsSnapshot | LagStage::Window | LagStage::CaughtUp => return None,
            };
            let node = record.all_replicas().find(|replica| replica.id == lag.replica)?.node.clone();
            Some(LaggingReplica { node, source, entries_behind: lag.entries })
        });
        let usage = group.spool_usage();
        let report = CatchUpReport {
            spool_bytes: usage.bytes,
            spool_limit_bytes: usage.limit_bytes,
            writers_slowed: self.throttle.is_slowing(),
            replicas: lagging.collect(),
        };
        let is_notable = usage.bytes > 0 || report.writers_slowed || !report.replicas.is_empty();
        (group.leads_surely() && is_notable).then_some(report)
    }
}
