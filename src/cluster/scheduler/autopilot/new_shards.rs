//! Chooses the first members of the shards that an edit adds, by the same rules of fitness and room as any move.

use std::collections::BTreeSet;

use super::facts::{Facts, GroupIndex};
use super::planner::Planner;
use crate::protocol::internal::control::NodeReport;
use crate::topology::placement::{Avoidance, FirstMembers, Layout};
use crate::topology::{Catalog, NodeName, ShardsConfig};

/// `trial` is the catalog after the edit, wherever it has put the new shards. The `silent` nodes are the last resort.
pub fn first_members(
    (before, trial): (&Catalog, &Catalog),
    file: &ShardsConfig,
    reports: &[NodeReport],
    silent: &BTreeSet<NodeName>,
) -> FirstMembers {
    let mut facts = Facts::as_planned(before, reports).after_edit(before, trial);
    facts.add_new_nodes(trial, reports);
    let now_ms = reports.iter().filter_map(|report| report.clock.date_ms).max();
    choose((before, trial), file, (&facts, now_ms), silent)
}

pub(super) fn choose(
    (before, trial): (&Catalog, &Catalog),
    file: &ShardsConfig,
    (facts, now_ms): (&Facts, Option<u64>),
    silent: &BTreeSet<NodeName>,
) -> FirstMembers {
    let mut planner = Planner::new(trial, facts, now_ms);
    let is_new = |group: &GroupIndex| {
        let shard = planner.shard(*group);
        shard.settings.automatic_voters.is_some() && before.shard(shard.id).is_none()
    };
    let new = Vec::from_iter(facts.groups.keys().filter(is_new));
    new.iter().for_each(|group| planner.clear(*group));
    let shard_bytes = new.iter().map(|group| facts.groups[*group].bytes).max().unwrap_or(0);
    let layout = Layout::of(trial);
    before.first_members(file, |node, shards| match layout.site(node) {
        Some(site) if !silent.contains(node) => planner.avoidance(site, shard_bytes * u64::from(shards)),
        _ => Avoidance::Silent,
    })
}
