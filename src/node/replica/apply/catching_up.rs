//! Keeps a replica that catches up from filling its node: it [waits for memory](crate::node::limits::replay_turn), or takes a snapshot
//! instead of the log.

use super::Part;
use crate::keyspace::Entry;
use crate::net::Moment;
use crate::node::memory::CatchUpGrowth;
use crate::node::memory::Replayer;
use crate::node::replica::{Replica, Turn};
use crate::protocol::command::{Flag, Route, resolve};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::resp::request::Span;
use crate::topology::LogIndex;

/// A follower counts as catching up once it has so many committed entries to apply.
const BEHIND_ENTRIES_MIN: u64 = 16;

/// Whether a replica replays after a start, or has fallen far behind. The keys of a tiered shard go to disk.
#[inline]
pub(super) fn catches_up(replica: &Replica) -> bool {
    let group = replica.group();
    let is_far_behind = || !group.leads() && group.known_commit().0 >= replica.applied().0 + BEHIND_ENTRIES_MIN;
    (replica.reads.is_starting() || replica.snapshots.turn.is_engaged() || is_far_behind())
        && replica.keyspace().is_some_and(|keyspace| !keyspace.is_tiered())
}

#[inline(never)]
pub(super) fn has_memory_for(replica: &mut Replica, part: &Part<'_>, turn: &mut Turn<'_>) -> bool {
    let data_bytes = replica.log.machine().bytes() + replica.index_bytes();
    let uncounted_bytes = data_bytes.saturating_sub(replica.share.accounted_bytes());
    let replayer = Replayer { leads: replica.group().leads(), data_bytes, uncounted_bytes };
    replica.snapshots.turn.admits(replica.admission.memory(), replayer, || may_add_data(part, turn.spans), turn.now)
}

impl Replica {
    /// Requests a snapshot once the entries that the replica has missed would take its node further beyond its limit (M28).
    /// `data_room` is what the node may still add, if it is short of memory.
    pub(in crate::node::replica) fn limit_catch_up(&mut self, data_room: Option<u64>, now: Moment) {
        if self.snapshots.turn.is_engaged() {
            let is_behind = self.group().lacks_committed() || !self.log.backlog().is_empty();
            self.snapshots.turn.tick(is_behind, self.log.backlog().is_on_fork(), self.share.accounted_bytes(), now);
        }
        if !self.group().lacks_committed() && !self.group().has_requested(LogIndex(u64::MAX)) {
            self.snapshots.growth = CatchUpGrowth::default();
            return;
        }
        // The node has reserved no room for the slots that arrived while it was away.
        let aside_bytes = self.migration.aside_bytes(self.log.machine());
        let is_at_risk = self.keyspace().is_some() && data_room.is_some_and(|bytes| aside_bytes >= bytes);
        if self.snapshots.growth.observe(self.share.accounted_bytes() + aside_bytes, is_at_risk) {
            tracing::info!(shard = %self.shard(), "the replica requests a snapshot, because its node lacks the memory to replay the log");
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
