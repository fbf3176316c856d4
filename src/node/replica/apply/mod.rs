//! The apply loop: it applies committed entries and snapshots to the log's state machine, and passes their outcomes to the other parts.

pub(super) mod backlog;
pub(super) mod catching_up;
mod poison;
pub(super) mod quarantine;
pub(super) mod replay;
pub(super) mod stops;

use super::{Context, Replica, Turn, timing};
use crate::consensus::{Committed, SnapshotPoint};
use crate::keyspace::{Entry, EntryError, Keyspace, PREFETCHED_ENTRIES, unpack};
use crate::node::answers::Timing;
use crate::node::audit;
use crate::node::forks::{ForkedWrite, WriteResult};
use crate::node::machine::{EntryOutcome, Machine, MachineError, Marked};
use crate::node::migration::failpoints;
use crate::planted::{self, Bug};
use crate::protocol::command::{Route, resolve};
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::txn::TxnStep;
use crate::protocol::reports::verification::{MarkId, MarkPlace};
use crate::protocol::resp::request::Span;
use crate::protocol::wire::Wire;
use crate::topology::{LogIndex, Term};

/// One entry of a pack, which is a Raft log entry that batches several.
pub struct Part<'a> {
    pub index: LogIndex,
    pub term: Term,
    pub number: u32,
    pub data: Result<&'a [u8], EntryError>,
}

impl<'a> Part<'a> {
    fn all_of(entry: &'a Committed) -> impl Iterator<Item = Self> {
        let (index, term) = (entry.index, entry.term);
        unpack(&entry.data).zip(0..).map(move |(data, number)| Self { index, term, number, data })
    }
}

/// The part before which a run of the apply loop has stopped.
struct Stop {
    place: (LogIndex, u32),
    cause: Cause,
}

#[derive(Clone, Copy, PartialEq, Eq)]
enum Cause {
    /// The part waits for the script budget, for a read, for memory, or for the next turn.
    Waits,
    /// It needs a fork.
    Slow,
    /// It needs keys from disk.
    Cold,
    /// It has panicked.
    Panicked,
}

impl Replica {
    /// Applies the backlog and then `committed`, as far as the script budget and forks allow, and sends the replies. Leaves `committed`
    /// empty.
    pub fn apply(&mut self, committed: &mut Vec<Committed>, turn: &mut Turn<'_>) {
        if self.log.health().has_lost_state() {
            // A snapshot will cover these entries. The first one marks how far the state got, and more would fill the backlog.
            committed.truncate(usize::from(self.log.backlog().first().is_none()));
            return self.log.backlog_mut().append(committed);
        }
        if self.log.backlog().is_on_fork() {
            return self.log.backlog_mut().append(committed);
        }
        if self.is_tiered() && self.tier_holds_apply() {
            self.log.backlog_mut().append(committed);
            return self.log.backlog_mut().note_cold(turn.now);
        }
        let mut last = self.stops.first();
        if self.log.quarantine().limits_apply() {
            if self.holds_for_poison(committed, turn) {
                return;
            }
            last = last.into_iter().chain(self.log.quarantine().last_safe_index()).min();
        }
        self.log.begin_applying(turn);
        let run = self.log.backlog_mut().begin_run(committed, last);
        self.watch.begin_run(self.shard(), self.id(), self.reads.is_starting());
        let stop =
            self.apply_parts(committed[..run.entries].iter().flat_map(Part::all_of).skip(run.parts_applied), turn);
        self.watch.end_run();
        self.log.backlog_mut().end_run(&run, stop.as_ref().map(|stop| stop.place), committed);
        self.log.continue_replay();
        if let Some(panic) = self.log.take_panic() {
            return self.stop_after_panic(&panic, turn);
        }
        self.end_applying(turn);
        self.share.note_expired(&mut self.log);
        self.share.note_evicted(&mut self.log, &mut self.counts);
        let cause = stop.map(|stop| stop.cause);
        let is_behind_scripts = match cause {
            Some(Cause::Waits) => !self.log.backlog().may_run_scripts(),
            // Long scripts alternate between a fork and a spent budget.
            Some(Cause::Slow) => self.log.backlog().is_behind_scripts(),
            Some(Cause::Cold | Cause::Panicked) | None => false,
        };
        self.log.backlog_mut().set_behind_scripts(is_behind_scripts);
        match cause {
            Some(Cause::Slow) => self.fork_next(turn),
            Some(Cause::Cold) => {
                self.log.backlog_mut().note_cold(turn.now);
                self.fetch_for_backlog();
            }
            Some(Cause::Waits | Cause::Panicked) | None => {}
        }
    }

    /// Has the first part of the backlog applied on a fork.
    #[cold]
    fn fork_next(&mut self, turn: &Turn<'_>) {
        if let Some(state) = self.log.keyspace().map(|keyspace| Box::new(keyspace.fork()))
            && let Some((place, entry)) = self.log.backlog_mut().begin_fork()
        {
            self.forks.add_write(ForkedWrite { place, since: turn.now, entry, state });
        }
    }

    /// Replaces the state with a fork that has applied the first part of the backlog, and answers that part. The next turn applies the
    /// rest. `write` is left with the old state.
    pub(super) fn finish_forked(&mut self, write: &mut WriteResult, turn: &mut Turn<'_>) {
        if !self.log.backlog_mut().end_fork(write.place) || self.log.quarantine().is_sealed() {
            return;
        }
        match &write.outcome {
            Err(MachineError::Read(_)) => return self.tier.pause_apply(),
            Err(MachineError::Panic(panic)) => return self.stop_after_panic(panic, turn),
            _ => {}
        }
        self.follow_policy();
        self.log.begin_applying(turn);
        self.counts.slow_writes += 1;
        self.snapshots.count_time(turn.now.since(write.since));
        let outcome = write.outcome.as_ref().copied().unwrap_or_else(|error| {
            self.log.fail(format!("index {}: {error}", write.place.0));
            EntryOutcome::Nothing
        });
        let mut entries = Vec::new();
        let mut run = self.log.backlog_mut().begin_run(&mut entries, None);
        run.entries = entries.len();
        let next = {
            let mut parts = entries.iter().flat_map(Part::all_of).skip(run.parts_applied);
            if let Some(part) = parts.next() {
                let data = part.data.as_ref().map_or(&[][..], |data| *data);
                let audited = audit::before(self.log.machine(), data);
                if let (Some(keyspace), Machine::Data(fork)) = (self.log.keyspace_mut(), &mut write.state) {
                    crate::keyspace::begin_entry(keyspace, part.index);
                    keyspace.adopt(fork);
                    keyspace.drop_unrecorded();
                }
                // An import with cold keys ends on a fork.
                if outcome == EntryOutcome::Moved {
                    self.log.follow_time_jump(part.term, turn);
                }
                std::mem::swap(turn.scratch, &mut write.reply);
                self.note_applied(data, &part, outcome, audited, turn);
                self.conclude(&part, outcome, turn);
                std::mem::swap(turn.scratch, &mut write.reply);
            }
            parts.next().map(|part| (part.index, part.number))
        };
        self.log.backlog_mut().end_run(&run, next, &mut entries);
        self.log.continue_replay();
        self.end_applying(turn);
        // Requests may arrive before the next turn, and must find the memory that this entry has taken.
        self.account();
    }

    fn end_applying(&mut self, turn: &mut Turn<'_>) {
        self.log.end_applying(self.reads.is_starting(), turn);
        // The clock may jump, which must not shorten leases, including those in imports that are not applied yet.
        if self.log.settle_clock(turn) {
            if planted::is(Bug::FirstSlotShortensLeases) {
                return;
            }
            timing::log_lease_pause(context!(self, turn));
        }
    }

    fn apply_parts<'a>(&mut self, mut parts: impl Iterator<Item = Part<'a>>, turn: &mut Turn<'_>) -> Option<Stop> {
        let (mut ahead, catches_up) = (Vec::with_capacity(PREFETCHED_ENTRIES), catching_up::catches_up(self));
        loop {
            ahead.extend(parts.by_ref().take(PREFETCHED_ENTRIES));
            match ahead.len() {
                0 => return None,
                1 => {}
                _ => self.log.machine().prefetch(ahead.iter().filter_map(|part| part.data.as_ref().ok().copied())),
            }
            for part in ahead.drain(..) {
                let follows_read = part.number == 0 && !self.answer_before(part.index, turn);
                if follows_read
                    || self.log.backlog().steps().ends_turn()
                    || !self.log.backlog().may_run_scripts() && has_scripts(&part, turn.spans)
                    || catches_up && !catching_up::has_memory_for(self, &part, turn)
                {
                    return Some(Stop { place: (part.index, part.number), cause: Cause::Waits });
                }
                if let Some(cause) = self.apply_part(&part, turn) {
                    return Some(Stop { place: (part.index, part.number), cause });
                }
            }
        }
    }

    /// Answers the reads that precede an entry. Returns `false` if the entry must wait for one. It waits for a slow read only if it has
    /// a write of the same client, and only while the read has no thread and may still be refused (C9).
    fn answer_before(&mut self, index: LogIndex, turn: &mut Turn<'_>) -> bool {
        let before = LogIndex(index.0.saturating_sub(1));
        self.reads.answer_up_to(before, &mut self.migration, context!(self, turn))
            && (!self.reads.slow().has_queue() || !self.writes.up_to(index).any(|it| self.reads.slow().is_queued(it)))
    }

    /// Returns why the part cannot be applied here and now, if so. It then has no effect, unless it has panicked.
    fn apply_part(&mut self, part: &Part<'_>, turn: &mut Turn<'_>) -> Option<Cause> {
        self.watch.begin_part(part.index, part.number);
        turn.scratch.clear();
        self.log.take_read_nothing();
        let timed = self.writes.waiter_at((part.index, part.number)).filter(|waiter| waiter.is_timed);
        let timing = timed.map(|waiter| Timing::begin(waiter.ticket, turn.answers));
        let outcome = match &part.data {
            Ok(data) => self.apply_entry(data, part, turn),
            Err(error) => {
                self.log.fail(format!("index {}: {error}", part.index));
                EntryOutcome::Nothing
            }
        };
        if let Some(timing) = timing {
            timing.end(turn.answers);
        }
        match outcome {
            EntryOutcome::Slow => return Some(Cause::Slow),
            EntryOutcome::Cold => return Some(Cause::Cold),
            EntryOutcome::Panicked => return Some(Cause::Panicked),
            _ => self.conclude(part, outcome, turn),
        }
        None
    }

    /// Passes on the outcome of a part that has been applied. Its reply is in the turn's buffer.
    #[inline(always)]
    fn conclude(&mut self, part: &Part<'_>, outcome: EntryOutcome, turn: &mut Turn<'_>) {
        if let Ok(data) = &part.data {
            self.snapshots.count_entry(data.len());
            self.pulse.count_write();
        }
        self.writes.answer(part, outcome, &mut self.migration, &mut self.blocked, context!(self, turn));
        if let EntryOutcome::Waits(id) = outcome
            && self.log.is_leading()
        {
            self.blocked.without_ticket(id, turn.now);
        }
        for served in self.log.keyspace_mut().map(Keyspace::take_served).unwrap_or_default() {
            self.blocked.answer_served(served, part.index, context!(self, turn));
        }
        self.log.publish(part, turn);
        if outcome == EntryOutcome::Moved {
            self.slots_changed(turn);
        }
        for (id, slot) in self.log.keyspace_mut().map(Keyspace::take_parted).unwrap_or_default() {
            self.blocked.answer_parted(id, self.migration.location(slot, &self.log), context!(self, turn));
        }
        self.log.finish_entry(part.index);
    }

    fn apply_entry(&mut self, data: &[u8], part: &Part<'_>, turn: &mut Turn<'_>) -> EntryOutcome {
        if data.is_empty() || self.log.has_failed() {
            return EntryOutcome::Nothing;
        }
        let audited = audit::before(self.log.machine(), data);
        let outcome = match self.log.apply(data, part, &mut self.counts, turn) {
            EntryOutcome::Mark(id) => self.marked_at(id, part, turn),
            outcome @ (EntryOutcome::Slow | EntryOutcome::Cold | EntryOutcome::Panicked) => return outcome,
            outcome => outcome,
        };
        self.note_applied(data, part, outcome, audited, turn);
        outcome
    }

    #[inline(always)]
    fn note_applied(
        &mut self,
        data: &[u8],
        part: &Part<'_>,
        outcome: EntryOutcome,
        audited: Option<audit::Before>,
        turn: &mut Turn<'_>,
    ) {
        self.note_cross_shard(data, part, outcome, turn);
        failpoints::applied(self.log.group(), data, outcome);
        if let Some(before) = audited {
            before.tell(self.log.machine(), (self.shard(), self.id()), part.index);
        }
    }

    #[inline]
    fn note_cross_shard(&mut self, data: &[u8], part: &Part<'_>, outcome: EntryOutcome, turn: &mut Turn<'_>) {
        if let Some(step) = Entry::cross_shard_step(data) {
            self.txn.applied(step, outcome == EntryOutcome::Reply, |ticket, reply| {
                self.counts.writes += 1;
                turn.answers.reply(ticket, part.index, reply);
            });
            // The request with the verdict counts as one write when it is answered.
            if outcome == EntryOutcome::Reply
                && self.log.is_leading()
                && let Some(TxnStep::Run { chosen, .. }) = TxnStep::decoded(step)
            {
                self.counts.writes +=
                    chosen.iter().map(|byte| u64::from(byte.count_ones())).sum::<u64>().saturating_sub(1);
            }
        }
    }

    /// Takes a snapshot right after a mark. A starting replica skips this, since it replays marks that are no longer of interest. So
    /// does one that catches up on a short node, where the copy would stop all replays (M31).
    fn marked_at(&mut self, id: MarkId, part: &Part<'_>, turn: &mut Turn<'_>) -> EntryOutcome {
        if let Some(keyspace) = self.log.keyspace()
            && !self.reads.is_starting()
            && !(self.admission.memory().is_short() && catching_up::catches_up(self))
        {
            self.snapshots.keep_marked(Marked { id, index: part.index, state: keyspace.freeze() });
        }
        let place = ControlReply::Marked(MarkPlace { index: part.index, term: part.term });
        serde_json::to_writer(&mut *turn.scratch, &place).expect("numbers always serialize");
        EntryOutcome::Reply
    }

    /// Whether it can do without its state, because a snapshot at `index` is arriving. A replica whose log ends before that committed
    /// index can, since it could not be elected anyway. So can one that lacks the memory to apply its log (M32).
    /// A replica that is rebuilt after a divergence has a current log, and so needs room for two copies. So does one
    /// with a poison entry.
    pub fn can_release_state(&self, index: LogIndex) -> bool {
        let is_plain = self.keyspace().is_some() && !self.is_tiered() && !self.log.quarantine().is_active();
        let cannot_replay = self.snapshots.growth.is_excessive() && self.group().has_requested(index);
        let is_outdated = index > self.group().last_index() || cannot_replay;
        is_plain && is_outdated && !self.group().leads() && self.log.state_index() > LogIndex(0)
    }

    /// Gives up the state if it can. Its files stay, so a restart brings the state back.
    pub fn release_state(&mut self, index: LogIndex, turn: &mut Turn<'_>) -> Option<Machine> {
        if !self.can_release_state(index) || self.log.backlog().is_on_fork() {
            return None;
        }
        if !self.log.backlog().is_empty() {
            self.log.backlog_mut().cut();
        }
        let state = self.log.release_state();
        self.abandon(RefusalReason::Loading, turn);
        self.slots_changed(turn);
        Some(state)
    }

    /// Installs the staged snapshot at `point`, and returns the old state.
    pub fn install_snapshot(&mut self, point: &SnapshotPoint, turn: &mut Turn<'_>) -> Option<Machine> {
        self.refuse_parked(|_| true, RefusalReason::Loading, turn);
        self.tier.reset();
        let old = self.log.install(point.index, self.snapshots.install(point.index));
        self.follow_policy();
        self.writes.refuse_after_snapshot(point, context!(self, turn));
        // The snapshot includes whatever happened to blocked clients, so they must retry (whole states, R12).
        self.blocked.refuse_all(context!(self, turn));
        self.slots_changed(turn);
        old
    }

    /// Called when a migration step was applied or a snapshot was installed.
    fn slots_changed(&mut self, turn: &mut Turn<'_>) {
        if self.migration.refresh(&self.log) && self.log.is_leading() {
            // Clients that are blocked on keys of the new slots must now be tracked here.
            self.blocked.inherit(&self.log, turn.now);
        }
        self.migration.release_decided(context!(self, turn));
    }
}

#[cold]
fn has_scripts(part: &Part<'_>, spans: &mut Vec<Span>) -> bool {
    let body = match part.data.clone().and_then(Entry::decode) {
        Ok(Entry::Write { request, .. }) => RequestBody::Command(request),
        Ok(Entry::Exec { body, .. }) => RequestBody::Transaction(body),
        _ => return false,
    };
    body.any_command(spans, |args| resolve(args).is_ok_and(|spec| spec.route == Route::Script))
}
