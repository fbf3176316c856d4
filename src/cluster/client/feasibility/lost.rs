//! Finds edits that can never finish because a shard is lost. No I/O.

use super::{best_replica, replicas};
use crate::protocol::internal::control::NodeReport;
use crate::protocol::internal::frame::Role;
use crate::topology::{Catalog, ReplicaId, ShardRecord};

const ADVICE: &str = "The other shards keep serving. To get all slots back, run `pontoon recover --in-place` \
    (docs/alerts/shard-lost.md)";

/// Why the edit is refused, if it empties a lost shard, or empties another shard into a lost one.
pub fn refusal(before: &Catalog, after: &Catalog, reports: &[NodeReport]) -> Option<String> {
    let lost = |id| before.shard(id).filter(|shard| is_lost(shard, reports));
    let is_emptied = |shard: &&ShardRecord| {
        let closes = !shard.closing && after.shard(shard.id).is_some_and(|it| it.closing);
        after.target_count(shard.id) == 0 && (closes || before.target_count(shard.id) > 0)
    };
    before.data_shards().iter().filter(is_emptied).find_map(|shard| {
        let (name, moves) = (&shard.name, after.moves_wanted(shard.id));
        if !moves.is_empty() && is_lost(shard, reports) {
            return Some(format!(
                "shard `{name}` is lost, so its slots can never move: leave it in the file as it is. {ADVICE}"
            ));
        }
        let target = &moves.iter().find_map(|range| lost(range.shard))?.name;
        Some(format!(
            "slots of shard `{name}` would go to shard `{target}`, which is lost and can never take them. {ADVICE}"
        ))
    })
}

/// Whether the cluster has given up the disks of so many voters that the rest can never elect a leader.
pub fn is_lost(shard: &ShardRecord, reports: &[NodeReport]) -> bool {
    // A replica that has not responded may know of a newer membership.
    let has_reported = |id: ReplicaId| replicas(reports, shard.id).any(|(_, replica)| replica.replica == id);
    let Some((_, best)) = best_replica(reports, shard.id) else { return false };
    if best.role == Role::Leader || !shard.all_replicas().all(|replica| has_reported(replica.id)) {
        return false;
    }
    let first = || shard.birth.iter().map(|replica| replica.id).collect();
    let voters: Vec<ReplicaId> =
        if best.applied.get() == 0 || best.voters.is_empty() { first() } else { best.voters.clone() };
    shard.all_replicas().filter(|replica| voters.contains(&replica.id)).count() <= voters.len() / 2
}
