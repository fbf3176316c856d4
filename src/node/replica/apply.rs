//! The apply loop: it applies committed entries and snapshots to the log's state machine, and passes their outcomes to the other parts.

use super::{Context, Replica, Turn};
use crate::consensus::{Committed, SnapshotPoint};
use crate::keyspace::{Entry, EntryError, Keyspace, PREFETCHED_ENTRIES, unpack};
use crate::node::audit;
use crate::node::machine::{EntryOutcome, Machine, Marked};
use crate::node::migration::failpoints;
use crate::protocol::command::{Route, resolve};
use crate::protocol::internal::control::ControlReply;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::reports::verification::{MarkId, MarkPlace};
use crate::protocol::resp::request::Span;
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

impl Replica {
    /// Applies the backlog and then `committed`, as far as the script budget allows, and sends the replies. Leaves `committed` empty.
    pub fn apply(&mut self, committed: &mut Vec<Committed>, turn: &mut Turn<'_>) {
        self.log.begin_applying(turn);
        let run = self.log.backlog_mut().begin_run(committed);
        let deferred =
            self.apply_parts(committed[..run.entries].iter().flat_map(Part::all_of).skip(run.parts_applied), turn);
        self.log.backlog_mut().end_run(&run, deferred, committed);
        self.log.end_applying(self.reads.is_starting(), turn);
        self.share.note_evicted(&mut self.log, &mut self.counts);
    }

    /// Returns the log index and number of the first part that was deferred.
    fn apply_parts<'a>(
        &mut self,
        mut parts: impl Iterator<Item = Part<'a>>,
        turn: &mut Turn<'_>,
    ) -> Option<(LogIndex, u32)> {
        let mut ahead = Vec::with_capacity(PREFETCHED_ENTRIES);
        loop {
            ahead.extend(parts.by_ref().take(PREFETCHED_ENTRIES));
            match ahead.len() {
                0 => return None,
                1 => {}
                _ => self.log.machine().prefetch(ahead.iter().filter_map(|part| part.data.as_ref().ok().copied())),
            }
            for part in ahead.drain(..) {
                let before = LogIndex(part.index.0.saturating_sub(1));
                let follows_read =
                    part.number == 0 && !self.reads.answer_up_to(before, &mut self.migration, context!(self, turn));
                if follows_read || !self.log.backlog().may_run_scripts() && has_scripts(&part, turn.spans) {
                    return Some((part.index, part.number));
                }
                self.apply_part(&part, turn);
            }
        }
    }

    fn apply_part(&mut self, part: &Part<'_>, turn: &mut Turn<'_>) {
        turn.scratch.clear();
        self.log.take_read_nothing();
        let outcome = match &part.data {
            Ok(data) => {
                self.snapshots.count_entry(data.len());
                self.pulse.count_write();
                self.apply_entry(data, part, turn)
            }
            Err(error) => {
                self.log.fail(format!("index {}: {error}", part.index));
                EntryOutcome::Nothing
            }
        };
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
            outcome => outcome,
        };
        if let Some(step) = Entry::cross_shard_step(data) {
            self.txn.applied(step, outcome == EntryOutcome::Reply, |ticket, reply| {
                self.counts.writes += 1;
                turn.answers.reply(ticket, part.index, reply);
            });
        }
        failpoints::applied(self.log.group(), data, outcome);
        if let Some(before) = audited {
            before.tell(self.log.machine(), (self.shard(), self.id()), part.index);
        }
        outcome
    }

    /// Takes a snapshot right after a mark. A starting replica skips this, since it replays marks that are no longer of interest.
    fn marked_at(&mut self, id: MarkId, part: &Part<'_>, turn: &mut Turn<'_>) -> EntryOutcome {
        if let Some(keyspace) = self.log.keyspace()
            && !self.reads.is_starting()
        {
            self.snapshots.keep_marked(Marked { id, index: part.index, state: keyspace.freeze() });
        }
        let place = ControlReply::Marked(MarkPlace { index: part.index, term: part.term });
        serde_json::to_writer(&mut *turn.scratch, &place).expect("numbers always serialize");
        EntryOutcome::Reply
    }

    /// Installs the staged snapshot at `point`, and returns the old state.
    pub fn install_snapshot(&mut self, point: &SnapshotPoint, turn: &mut Turn<'_>) -> Option<Machine> {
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
