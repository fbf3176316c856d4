//! A replica's handling of poison entries: it stops at one, retries it after a restart, and reports it. [`Quarantine`] has the state.
//!
//! [`Quarantine`]: super::quarantine::Quarantine

use std::time::Duration;

use crate::consensus::Committed;
use crate::keyspace::Panic;
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job, NodeAction};
use crate::node::forks::{ForkedRetry, RetryResult};
use crate::node::replica::{Replica, Turn};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::reports::poison::{EntryPlace, PoisonRecord, PoisonReport, PoisonStage};
use crate::topology::ShardId;

impl Replica {
    /// Stops after a panic in the first part of the backlog, and discards the state. The replica keeps its log and its vote.
    #[cold]
    pub(super) fn stop_after_panic(&mut self, panic: &Panic, turn: &mut Turn<'_>) {
        let place = self.log.backlog().next_place().expect("the part stays in the backlog");
        self.note_panic(place, panic);
        self.log.discard_state();
        self.stop_serving(turn);
        self.slots_changed(turn);
    }

    fn note_panic(&mut self, place: EntryPlace, panic: &Panic) {
        let (summary, is_starting) = (self.log.summarize_part(place.part), self.reads.is_starting());
        self.log.quarantine_mut().note_panic(place, summary, is_starting);
        self.counts.poison_entries += 1;
        tracing::error!(shard = %self.shard(), replica = %self.id(), "replica stopped: {}: {panic:#}", self.poison_text());
    }

    fn poison_text(&self) -> String {
        self.log.quarantine().entry().map(|entry| entry.text(self.shard())).unwrap_or_default()
    }

    /// Gives up leadership without a transfer, which would need a state to catch the successor up.
    fn stop_serving(&mut self, turn: &mut Turn<'_>) {
        self.log.group_mut().step_down();
        self.abandon(RefusalReason::Loading, turn);
        self.follow_leadership(turn);
    }

    /// Takes the place of the apply loop where that must not run. Returns whether it did.
    #[cold]
    pub(super) fn holds_for_poison(&mut self, committed: &mut Vec<Committed>, turn: &mut Turn<'_>) -> bool {
        self.log.backlog_mut().append(committed);
        let quarantine = self.log.quarantine();
        if quarantine.is_stopped() || quarantine.is_sealed() {
            return true;
        }
        let (applied, can_fork) = (self.applied(), self.shard() != ShardId::CATALOG);
        let earlier = self.log.quarantine_mut().next_earlier(applied, can_fork);
        let Some((next, _)) = self.log.backlog().first() else { return false };
        let quarantine = self.log.quarantine();
        match quarantine.stage() {
            _ if earlier == Some(next) => self.fork_next(turn),
            _ if !quarantine.is_at(next) => return false,
            PoisonStage::Ahead => self.begin_retry(turn),
            // The bug may be in the code that runs only in place, such as the estimate of the entry's work.
            PoisonStage::Passed if self.keyspace().is_some() => self.fork_next(turn),
            _ => return false,
        }
        true
    }

    /// Tries the whole entry on a copy. The state stays before it, where it can be written to disk and read by a recovery.
    fn begin_retry(&mut self, turn: &mut Turn<'_>) {
        let part = self.log.quarantine().entry().map_or(0, |entry| entry.place.part);
        let summary = self.log.summarize_part(part);
        self.log.quarantine_mut().begin_retry(summary);
        tracing::warn!(shard = %self.shard(), replica = %self.id(), "retrying on a copy: {}", self.poison_text());
        self.stop_serving(turn);
        let Committed { index, data, .. } = self.log.backlog().first_entry().expect("it has been reached").clone();
        self.forks.add_retry(ForkedRetry { index, entry: data, state: self.log.machine().fork() });
    }

    pub(in crate::node::replica) fn finish_retry(&mut self, RetryResult { index, panic }: RetryResult) {
        // A snapshot may have been installed meanwhile.
        if !self.log.quarantine().is_at(index) {
            return;
        }
        match panic {
            Some((part, panic)) => self.note_panic(EntryPlace { index, part }, &panic),
            // It no longer has the entries that follow.
            None if self.log.backlog().is_cut() => {}
            None => {
                self.log.quarantine_mut().pass();
                self.log.group_mut().withdraw_snapshot_request();
            }
        }
    }

    /// Times the entry that is on a fork. The watchdog times those that run in place.
    pub(in crate::node::replica) fn tick_quarantine(&mut self, limit: Duration, now: Moment) {
        // With a full backlog it would miss a new leader's first entry, without which it cannot request a snapshot.
        if self.log.quarantine().stage() == PoisonStage::Failed && self.log.backlog().is_full() {
            self.log.backlog_mut().cut();
        }
        let on_fork = self.log.backlog().next_place().filter(|_| self.log.backlog().is_on_fork());
        if on_fork.is_some() && self.admission.memory().fork_pool().holds_up(self.shard()) {
            self.log.quarantine_mut().skip_time(now);
        }
        let Some(place) = self.log.quarantine_mut().tick(on_fork, limit, now) else { return };
        let (summary, is_starting) = (self.log.summarize_part(place.part), self.reads.is_starting());
        let what = summary.as_ref().map(ToString::to_string).unwrap_or_default();
        self.log.quarantine_mut().note_timeout(place, summary, is_starting);
        self.counts.poison_entries += 1;
        tracing::error!(
            shard = %self.shard(), replica = %self.id(),
            "entry {} ({what}) has been running for {} s, and may never end", place.label(self.shard()), limit.as_secs()
        );
    }

    /// Appends the work that follows from a change of the quarantine. Call it after applying entries or installing a snapshot.
    #[inline]
    pub(in crate::node) fn follow_quarantine(&mut self, actions: &mut Vec<EngineAction>, now: Moment) {
        if self.log.quarantine().is_active() || self.log.quarantine().is_unsaved() {
            self.update_quarantine(actions, now);
        }
    }

    #[cold]
    fn update_quarantine(&mut self, actions: &mut Vec<EngineAction>, now: Moment) {
        let (shard, id, applied) = (self.shard(), self.id(), self.applied());
        if let Some(state) = self.log.take_discarded() {
            self.abandon_tier(actions, now);
            actions.extend([Job::Discard(state).into(), EngineAction::StatusChanged]);
        }
        if let Some(entry) = self.log.quarantine_mut().note_applied(applied) {
            tracing::info!(%shard, replica = %id, "the replica has got past entry {}", entry.place.label(shard));
            actions.push(EngineAction::StatusChanged);
        }
        if self.log.quarantine().is_unsaved() {
            let record = self.log.quarantine_mut().take_record(id);
            actions.push(NodeAction::SavePoison { shard, record }.into());
        }
    }

    /// Cuts the replica off from its group for good, because a recovery is about to replace the shard. Returns the record to store.
    pub fn seal(&mut self) -> PoisonRecord {
        let id = self.id();
        self.log.seal();
        self.log.quarantine_mut().take_record(id)
    }

    /// Like `seal`, for a replica whose history is not its group's. Returns `None` if a seal is not possible, or not enough: a node
    /// has already acted on its catalog.
    pub(in crate::node) fn seal_other_history(&mut self) -> Option<PoisonRecord> {
        if self.shard() == ShardId::CATALOG {
            return None;
        }
        self.log.quarantine_mut().note_other_history();
        Some(self.seal())
    }

    /// What operators are told about its poison entry or its seal.
    pub fn poison_report(&self) -> Option<PoisonReport> {
        let quarantine = Some(self.log.quarantine()).filter(|quarantine| quarantine.is_active())?;
        Some(PoisonReport {
            entry: quarantine.entry().cloned(),
            stage: quarantine.stage(),
            is_sealed: quarantine.is_sealed(),
            has_other_history: quarantine.has_other_history(),
            has_state: self.log.intact_state().is_ok() && !self.log.backlog().is_within_entry(),
        })
    }
}
