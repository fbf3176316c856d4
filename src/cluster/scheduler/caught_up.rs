//! The one meaning of "caught up", for every statement that a shard can do without another of its replicas.
//!
//! It is measured in time, because a few entries of any size may be more than a sick follower can ever take.

use super::suspects::Suspects;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::ReplicaReport;
use crate::topology::ReplicaRecord;

/// Nodes report at slightly different times, so a replica may seem to have this many entries left to apply.
const UNAPPLIED_ENTRIES_MAX: u64 = 1_000;

/// Whether a replica has what `leader` committed a moment ago, and could form a majority with any other. `report` is its own, if its node
/// has answered.
pub fn is_caught_up(
    replica: &ReplicaRecord,
    report: Option<&ReplicaReport>,
    leader: &ReplicaReport,
    suspects: &Suspects,
) -> bool {
    if suspects.is_cut(&replica.node) && !planted::is(Bug::CutVoterCounts) {
        return false;
    }
    let in_step = leader.activity.in_step.as_ref().filter(|_| !planted::is(Bug::CaughtUpByEntries));
    let has_log = replica.id == leader.replica || in_step.is_none_or(|ids| ids.contains(&replica.id));
    let has_applied = |it: &ReplicaReport| {
        it.failed.is_none() && it.applied.0 > 0 && it.applied.0 + UNAPPLIED_ENTRIES_MAX >= leader.committed.0
    };
    has_log && report.is_none_or(has_applied)
}
