//! The apply loop, and the backlog of committed entries that builds up when scripts exhaust their [time](ScriptPace) budget.
//!
//! Only a script is deferred, along with everything behind it in its shard's log. The Raft group counts these entries as applied, although
//! the state machine has not applied them.
//!
//! Invariants, while there is a backlog:
//! - No read is executed speculatively, and a snapshot waits for an entry boundary: the state may be in the middle of a pack (a batched
//!   entry).
//! - A new leader accepts no request before it has applied all entries of earlier terms.
//! - No more scripts are proposed.

use std::cell::Cell;

use super::{Part, Replica, Turn};
use crate::consensus::{Committed, SnapshotPoint};
use crate::keyspace::{Entry, PREFETCHED_ENTRIES};
use crate::node::engine::script_pace::ScriptPace;
use crate::protocol::command::{Route, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::resp::request::Span;
use crate::topology::{LogIndex, Term};

/// A follower whose backlog is larger accepts no more entries.
const BYTES_MAX: usize = 64 << 20;

/// Committed entries that have not been applied yet.
#[derive(Debug, Default)]
pub struct Backlog {
    /// The node's shared time budget for scripts.
    pub pace: ScriptPace,
    entries: Vec<Committed>,
    /// How many parts of the first entry have been applied.
    parts_applied: usize,
    bytes: usize,
    /// The term of the last fully applied entry, if any.
    applied_term: Option<Term>,
    /// Whether apply stops at the end of the current entry, for a snapshot.
    pauses: bool,
    /// The script steps of this replica that have been charged to the node's budget.
    told_steps: Cell<u64>,
    ran_at: Cell<u64>,
}

impl Backlog {
    /// Whether all committed entries have been applied.
    pub const fn is_empty(&self) -> bool {
        self.entries.is_empty()
    }

    /// Whether the backlog is too large to accept more entries.
    pub const fn is_full(&self) -> bool {
        self.bytes > BYTES_MAX
    }

    /// Whether a pack is partly applied.
    pub const fn is_within_entry(&self) -> bool {
        self.parts_applied > 0
    }

    /// Applies nothing beyond the current entry until [`Self::resume`]. Under constant load a backlog may never become empty.
    pub const fn pause_after_entry(&mut self) {
        self.pauses = true;
    }

    /// Ends the pause. Returns whether there was one.
    pub const fn resume(&mut self) -> bool {
        std::mem::replace(&mut self.pauses, false)
    }

    /// The index and term of the first entry that is not fully applied.
    pub(super) fn first(&self) -> Option<(LogIndex, Term)> {
        self.entries.first().map(|entry| (entry.index, entry.term))
    }

    /// Orders the node's replicas by when they last ran a script. Higher is more recent.
    pub const fn ran_at(&self) -> u64 {
        self.ran_at.get()
    }

    /// Drops the backlog after a snapshot that includes it was installed.
    pub(super) fn clear(&mut self) {
        *self = Self { pace: self.pace.clone(), ..Self::default() };
    }
}

impl Replica {
    /// Applies the backlog and then `committed`, as far as the script budget allows, and sends the replies. Leaves `committed` empty.
    pub fn apply(&mut self, committed: &mut Vec<Committed>, turn: &mut Turn<'_>) {
        self.resume_feed(turn);
        let had_backlog = !self.backlog.is_empty();
        if had_backlog {
            self.backlog.bytes += bytes_of(committed);
            self.backlog.entries.append(committed);
            std::mem::swap(&mut self.backlog.entries, committed);
        }
        let parts_applied = std::mem::take(&mut self.backlog.parts_applied);
        let end = if self.backlog.pauses { usize::from(parts_applied > 0) } else { committed.len() };
        let stop = self.apply_parts(committed[..end].iter().flat_map(Part::all_of).skip(parts_applied), turn);
        let backlog = &mut self.backlog;
        if let Some((index, part)) = stop.or_else(|| committed.get(end).map(|entry| (entry.index, 0))) {
            let (done, left) = committed.split_at(committed.partition_point(|entry| entry.index < index));
            backlog.bytes = if had_backlog { backlog.bytes - bytes_of(done) } else { bytes_of(left) };
            backlog.applied_term = done.last().map(|entry| entry.term).or(backlog.applied_term);
            committed.drain(..done.len());
            (backlog.entries, backlog.parts_applied) = (std::mem::take(committed), part as usize);
        } else if let Some(last) = committed.last() {
            (backlog.bytes, backlog.applied_term) = (0, Some(last.term));
        }
        committed.clear();
        self.advance_feed(turn);
        self.hear_time(turn);
        self.note_evicted();
    }

    /// The log position of the current state. `None` in the middle of a pack, or while a membership change is in the backlog.
    pub fn state_point(&self) -> Option<SnapshotPoint> {
        if self.backlog.is_empty() {
            return Some(self.point());
        }
        let (index, term) = (self.applied(), self.backlog.applied_term?);
        let is_known = !self.backlog.is_within_entry() && self.group.members_changed_at() <= index;
        is_known.then(|| SnapshotPoint { index, term, members: self.group.members().clone() })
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
                _ => self.machine.prefetch(ahead.iter().filter_map(|part| part.data.as_ref().ok().copied())),
            }
            for part in ahead.drain(..) {
                let follows_read =
                    part.number == 0 && !self.answer_reads_at(LogIndex(part.index.0.saturating_sub(1)), turn);
                if follows_read || !self.backlog.pace.has_room() && has_scripts(&part, turn.spans) {
                    return Some((part.index, part.number));
                }
                self.apply_part(&part, turn);
                self.tell_steps();
            }
        }
    }

    /// Charges the script steps since the last call to the node's budget.
    #[inline]
    pub(super) fn tell_steps(&self) {
        let steps = self.machine.keyspace().map_or(0, |keyspace| keyspace.script_counts().steps);
        if steps > self.backlog.told_steps.get() {
            self.backlog.ran_at.set(self.backlog.pace.spend(steps - self.backlog.told_steps.replace(steps)));
        }
    }
}

fn bytes_of(entries: &[Committed]) -> usize {
    entries.iter().map(|entry| entry.data.len()).sum()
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
