//! Checks whether the cluster's data allows an edit: every node's limit must hold what it gets, and no lost shard can move slots.
//!
//! `pontoon plan` and `pontoon reshard` run these checks for their preview, and the catalog's leader runs them before it proposes a file.

mod capacity;
mod layout;
mod lost;
mod memory;
#[cfg(test)]
mod tests;

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

pub use self::capacity::{Arrival, Bound, NodeCapacity, Overflow};
pub use self::layout::{OldSlot, restored_layout};
pub use self::lost::is_lost;
use super::operator::{Operator, Target};
use crate::cluster::scheduler::autopilot;
use crate::net::concurrently;
use crate::protocol::internal::control::{
    ControlReply, ControlRequest, Hindrance, NodeReport, ReplicaReport, SlotUsage,
};
use crate::protocol::internal::frame::Role;
use crate::topology::config::{CATALOG_NAME, Risk};
use crate::topology::placement::FirstMembers;
use crate::topology::{Catalog, NodeName, ShardId, ShardName, ShardsConfig};

/// How long a node may take to report. Without its report, sizes are estimated.
const RESPONSE_TIMEOUT: Duration = Duration::from_secs(1);

/// Per-slot usage, by shard.
pub type SlotUsages = BTreeMap<ShardId, Vec<SlotUsage>>;

/// The result of the checks.
#[derive(Clone, Debug, Default, PartialEq, Eq)]
pub struct Feasibility {
    /// Why the edit can never finish.
    pub refusal: Option<String>,
    /// The nodes that lack memory. The edit waits for them.
    pub hindrances: Vec<Hindrance>,
    /// The nodes that lack memory but do not block the edit, because they evict keys or the file confirms it. Also the moves
    /// that will wait or evict although their result fits.
    pub warnings: Vec<String>,
}

/// An edit, with the catalog before and after its acceptance.
#[derive(Clone, Copy)]
pub struct Transition<'a> {
    pub file: &'a ShardsConfig,
    pub before: &'a Catalog,
    pub after: &'a Catalog,
}

impl Transition<'_> {
    /// Whether the edit moves data or changes a limit. Even removing the memory limit can lower a node's, to what its cgroup allows.
    pub fn needs_check(self) -> bool {
        let Self { before, after, .. } = self;
        let [old_limit, new_limit] =
            [before, after].map(|it| (it.memory.config.limit_bytes, it.memory.config.disk_bytes));
        before.targets != after.targets || before.data_shards() != after.data_shards() || old_limit != new_limit
    }

    /// Asks the nodes that the edit adds for their reports, which `reports` lack.
    pub async fn complete(self, operator: &Operator, reports: &mut Vec<NodeReport>) {
        let mut automatic = self.after.data_shards().iter().filter(|shard| shard.settings.automatic_voters.is_some());
        let adds_automatic_shard = automatic.any(|shard| self.before.shard(shard.id).is_none());
        let is_new = |name: &NodeName| {
            !self.before.nodes.contains_key(name)
                && (adds_automatic_shard || self.after.replicas_on(name).any(|(shard, _)| shard.id != ShardId::CATALOG))
                && reports.iter().all(|report| report.node != *name)
        };
        let new: Vec<Target> = Target::of_config(self.file).into_iter().filter(|it| is_new(&it.node)).collect();
        reports.extend(ask_reports(operator, &new).await);
    }

    /// Places the edit's new automatic shards where they fit best, wherever `after` has them. Returns their members, and the catalog
    /// with those. The `silent` nodes are the last resort.
    pub fn placed(self, reports: &[NodeReport], silent: &BTreeSet<NodeName>) -> Option<(FirstMembers, Catalog)> {
        let members = autopilot::first_members((self.before, self.after), self.file, reports, silent);
        let after = self.before.after_placing(self.file, &members)?;
        Some((members, after))
    }

    /// Asks the shards that give slots away for the sizes of their slots, unless no node has a limit.
    pub async fn usage(self, operator: &Operator, targets: &[Target], reports: &[NodeReport]) -> SlotUsages {
        let is_limited = reports.iter().any(|report| report.memory_limit_bytes > 0);
        if !is_limited && self.after.memory.config.limit_bytes == 0 {
            return SlotUsages::new();
        }
        let shards = self.before.data_shards().iter().map(|shard| shard.id);
        let sources: BTreeSet<ShardId> = shards.filter(|id| !self.after.moves_wanted(*id).is_empty()).collect();
        let ask = |shard: ShardId| {
            let (node, _) = best_replica(reports, shard)?;
            let (target, operator) = (targets.iter().find(|it| it.node == *node)?.clone(), operator.clone());
            Some(async move {
                let request = ControlRequest::SlotUsage { shard };
                match target.within(RESPONSE_TIMEOUT, operator.ask(&target, &request)).await {
                    Ok(ControlReply::SlotUsage(slots)) => Some((shard, slots)),
                    _ => None,
                }
            })
        };
        concurrently(sources.into_iter().filter_map(ask).collect()).await.into_iter().flatten().collect()
    }

    pub fn judge(self, reports: &[NodeReport], usage: &SlotUsages) -> Feasibility {
        let Self { file, before, after } = self;
        let mut found = Feasibility { refusal: lost::refusal(before, after, reports), ..Feasibility::default() };
        let is_confirmed = file.confirms(Risk::OverLimit, before.version);
        for excess in memory::excesses(before, after, reports, usage) {
            if is_confirmed || excess.is_evicted {
                found.warnings.push(excess.to_string());
                continue;
            }
            let reason = format!(
                "{excess}: add nodes, raise the limit or delete keys first. To proceed anyway, pass `--force` to \
                 `pontoon reshard`, or add the line `{}` below `version`",
                Risk::OverLimit.line(file.version)
            );
            found.hindrances.push(Hindrance { shard: ShardName::new(CATALOG_NAME), node: Some(excess.node), reason });
        }
        if !is_confirmed && found == Feasibility::default() {
            found.warnings = memory::crowded_moves(after, reports, usage);
        }
        found
    }
}

/// The reports of those nodes that answer in time.
async fn ask_reports(operator: &Operator, targets: &[Target]) -> Vec<NodeReport> {
    reports_in(operator.ask_all_within(targets, &ControlRequest::Status, RESPONSE_TIMEOUT).await)
}

/// The reports among the answers to [`ControlRequest::Status`].
pub fn reports_in<E>(answers: Vec<Result<ControlReply, E>>) -> Vec<NodeReport> {
    let report = |answer| match answer {
        Ok(ControlReply::Status(report)) => Some(*report),
        _ => None,
    };
    answers.into_iter().filter_map(report).collect()
}

fn replicas(reports: &[NodeReport], shard: ShardId) -> impl Iterator<Item = (&NodeName, &ReplicaReport)> {
    let all = reports.iter().flat_map(|report| report.replicas.iter().map(|replica| (&report.node, replica)));
    all.filter(move |(_, replica)| replica.shard == shard)
}

/// The replica that knows the most: the leader, or else the one that has applied the most.
fn best_replica(reports: &[NodeReport], shard: ShardId) -> Option<(&NodeName, &ReplicaReport)> {
    replicas(reports, shard).max_by_key(|(_, replica)| (replica.role == Role::Leader, replica.applied))
}
