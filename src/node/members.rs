//! Raft membership changes: a leader reconciles its group's members with the catalog, one safe step at a time
//! (docs/internals/membership.md).
//!
//! `consensus::next_step` chooses the step. This module decides whether the local copy of the catalog is recent enough to act on.

use crate::consensus::{Group, LagStage, MemberChange, Members, MembershipStep, Standstill};
use crate::topology::{Catalog, ReplicaId, ReplicaRecord, ShardId, ShardRecord};

/// Takes the next step towards the catalog's membership, if this replica leads and no change is in progress.
pub fn reconcile((shard, id): (ShardId, ReplicaId), group: &mut Group, catalog: &Catalog) {
    if !group.leads() {
        return;
    }
    let Some(record) = catalog.shard(shard) else { return };
    group.settle_members();
    if record.leaving.is_empty() && record.replica(id).is_some() && has_exactly(group.members(), &record.replicas) {
        return;
    }
    let wanted: Vec<_> = record.replicas.iter().map(|replica| replica.id).collect();
    let step = group.next_step(&wanted);
    // Regardless of the catalog, leave joint consensus, and transfer leadership away from a leader that is not a voter.
    let is_due_anyway = match step {
        Some(MembershipStep::Change(MemberChange::LeaveJoint)) => true,
        Some(MembershipStep::Transfer(_)) => !group.members().voters.contains(&id),
        _ => false,
    };
    // This copy of the catalog is older than the membership. Its target may have been abandoned since, and the replicas that it
    // lists may have been destroyed.
    if is_older_than_members(group, catalog) && !is_due_anyway {
        return;
    }
    match step {
        None if may_be_brought_in(group, record) => confirm_members((shard, id), group, catalog),
        None => {}
        // Promote only a caught-up learner: a lag of a few entries may be gigabytes, and commits would wait for them.
        Some(MembershipStep::Change(MemberChange::AddVoter(add) | MemberChange::Exchange { add, .. }))
            if group.lags().any(|lag| lag.replica == add && lag.stage != LagStage::CaughtUp) => {}
        Some(MembershipStep::Transfer(to)) => {
            tracing::info!(shard = %record.name, replica = %to, "transferring leadership because the current leader is being removed");
            group.transfer(to);
        }
        Some(MembershipStep::Change(change)) => match group.propose_members(change, catalog.revision) {
            Ok(index) => tracing::info!(shard = %record.name, %index, "members: {change}"),
            Err(error) => tracing::debug!(shard = %record.name, "members: {change}: {error}"),
        },
    }
}

/// Whether these replicas are the voters, and there are no other members.
fn has_exactly(members: &Members, replicas: &[ReplicaRecord]) -> bool {
    members.all().count() == replicas.len() && replicas.iter().all(|replica| members.voters.contains(&replica.id))
}

/// Compares revisions. Earlier releases recorded none with a change, so a member that `catalog` does not know counts too.
fn is_older_than_members(group: &Group, catalog: &Catalog) -> bool {
    let members = group.members();
    catalog.revision < members.revision || members.all().any(|id| id >= catalog.next_replica)
}

/// Whether a leader with a stale catalog could still add a departing replica that is not a member.
pub fn may_be_brought_in(group: &Group, record: &ShardRecord) -> bool {
    let members = group.members();
    let is_out = |replica: &ReplicaRecord| !members.contains(replica.id);
    members.revision < record.leaving_since && record.leaving.iter().any(is_out)
}

/// Records the catalog revision in the membership. A replica that was removed before it joined causes no change that would do so.
fn confirm_members((shard, id): (ShardId, ReplicaId), group: &mut Group, catalog: &Catalog) {
    let members = group.members();
    // `Confirm` is a no-op only for a current voter. During joint consensus there is another step to take first.
    let is_plain = members.voters.contains(&id) && members.voters_outgoing.is_empty();
    if !is_plain || !group.leads_surely() {
        return;
    }
    match group.propose_members(MemberChange::Confirm(id), catalog.revision) {
        Ok(index) => tracing::info!(%shard, %index, "members: confirmed by {}", catalog.revision),
        Err(error) => tracing::debug!(%shard, "members: not confirmed: {error}"),
    }
}

/// Describes the membership change that this leader is making or waiting for. `None` if the members match the catalog.
pub fn describe_change(shard: ShardId, group: &Group, catalog: &Catalog) -> Option<String> {
    let record = catalog.shard(shard)?;
    let wanted: Vec<_> = record.replicas.iter().map(|replica| replica.id).collect();
    let words: Vec<String> = group.left_to_do(&wanted).iter().map(|left| words(left, record)).collect();
    (!words.is_empty()).then(|| words.join("; "))
}

fn words(left: &Standstill, record: &ShardRecord) -> String {
    let name = |id: &ReplicaId| match record.all_replicas().find(|replica| replica.id == *id) {
        Some(replica) => format!("replica {id} on {}", replica.node),
        None => format!("replica {id}, whose disk is gone,"),
    };
    match left {
        Standstill::Untold => "waiting for a majority to confirm the membership".to_owned(),
        Standstill::Joint => "a membership change is being committed".to_owned(),
        Standstill::Comes(id) => format!("{} is about to be added", name(id)),
        Standstill::Silent(id) => format!("{} does not answer, and the change waits for it", name(id)),
        Standstill::Empty(id) => format!("{} is receiving a snapshot", name(id)),
        Standstill::Learns { replica, matched, committed } => {
            format!("{} is catching up: it has {matched} of {committed} entries", name(replica))
        }
        Standstill::Damaged(id) => {
            format!("{} is damaged or has stopped, and the change waits for its repair", name(id))
        }
        Standstill::Leaves(id) => format!("{} is about to leave", name(id)),
        Standstill::Missed(id) => {
            format!("{} does not answer, and without it there would be no majority after the next step", name(id))
        }
    }
}
