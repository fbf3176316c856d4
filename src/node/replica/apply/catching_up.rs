//! Keeps a replica that catches up from filling its node: it [waits for memory](crate::node::memory::ReplayTurn), or takes a snapshot
//! instead of the log.

use super::Part;
use crate::keyspace::Entry;
use crate::net::Moment;
use crate::node::memory::{CatchUpGrowth, Replayer};
use crate::node::replica::{Replica, Turn};
use crate::protocol::command::{Flag, Route, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::resp::request::Span;
use crate::topology::LogIndex;

/// A follower counts as catching up once it has so many committed entries to apply.
const BEHIND_ENTRIES_MIN: u64 = 16;

/// Whether a replica replays after a start, or has fallen far behind. The keys of a tiered shard go to disk.
#[inline]
pub(in crate::node) fn catches_up(replica: &Replica) -> bool {
    let group = replica.group();
    // During a run, `applied` already counts all of its entries.
    let is_far_behind = || !group.leads() && group.known_commit().0 >= replica.log.state_index().0 + BEHIND_ENTRIES_MIN;
    (replica.reads.is_starting() || replica.snapshots.turn.is_engaged() || is_far_behind())
        && replica.keyspace().is_some_and(|keyspace| !keyspace.is_tiered())
}

#[inline(never)]
pub(super) fn has_memory_for(replica: &mut Replica, part: &Part<'_>, turn: &mut Turn<'_>) -> bool {
    let data_bytes = replica.log.machine().bytes() + replica.index_bytes();
    let uncounted_bytes = data_bytes.saturating_sub(replica.share.accounted_bytes());
    let memory = replica.admission.memory();
    if memory.is_short() {
        let data_room = memory.admissible_bytes().unwrap_or(0).saturating_sub(uncounted_bytes);
        watch_growth(replica, data_bytes, Some(data_room), turn.now);
    }
    let awaits_snapshot = replica.snapshots.growth.awaits_snapshot(turn.now);
    let replayer = Replayer { leads: replica.group().leads(), awaits_snapshot, data_bytes, uncounted_bytes };
    replica.snapshots.turn.admits(replica.admission.memory(), replayer, || may_add_data(part, turn.spans), turn.now)
}

fn watch_growth(replica: &mut Replica, data_bytes: u64, data_room: Option<u64>, now: Moment) {
    if replica.group().leads() {
        replica.snapshots.growth = CatchUpGrowth::default();
        return;
    }
    // The node has reserved no room for the slots that arrived while it was away.
    let aside_bytes = replica.migration.aside_bytes(replica.log.machine());
    let is_at_risk = replica.keyspace().is_some() && data_room.is_some_and(|bytes| aside_bytes >= bytes);
    if replica.snapshots.growth.observe(data_bytes + aside_bytes, is_at_risk, now) {
        tracing::info!(shard = %replica.shard(), "the replica requests a snapshot, because its node lacks the memory to replay the log");
    }
}

impl Replica {
    /// Requests a snapshot once the entries that the replica has missed would take its node further beyond its limit (M28).
    /// `data_room` is what the node may still add, if it is short of memory.
    pub(in crate::node::replica) fn limit_catch_up(&mut self, data_room: Option<u64>, now: Moment) {
        let is_behind = self.group().lacks_committed() || !self.log.backlog().is_empty() && catches_up(self);
        if self.snapshots.turn.is_engaged() {
            self.snapshots.turn.tick(is_behind, self.log.backlog().is_on_fork(), self.share.accounted_bytes(), now);
        }
        let has_requested = self.group().has_requested(LogIndex(u64::MAX));
        if !is_behind && !has_requested {
            self.snapshots.growth = CatchUpGrowth::default();
            return;
        }
        watch_growth(self, self.share.accounted_bytes(), data_room, now);
        if has_requested {
            self.snapshots.growth.note_requested(now);
        }
        if self.snapshots.growth.is_excessive() {
            self.log.group_mut().request_snapshot();
        }
    }
}

fn may_add_data(part: &Part<'_>, spans: &mut Vec<Span>) -> bool {
    let body = match part.data.clone().and_then(Entry::decode) {
        Ok(Entry::Write { request, .. }) => RequestBody::Command(request),
        Ok(Entry::Exec { body, .. }) => RequestBody::Transaction(body),
        Ok(Entry::Tick { .. } | Entry::Ceiling { .. } | Entry::Resume { .. } | Entry::Reject { .. }) => return false,
        Ok(Entry::Sweep { .. } | Entry::Evict { .. }) | Err(_) => return false,
        Ok(_) => return true,
    };
    body.any_command(spans, |args| {
        resolve(args).is_ok_and(|spec| spec.flags.has(Flag::DenyOom) || spec.route == Route::Script)
    })
}
