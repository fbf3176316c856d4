//! Ongoing changes in a cluster, for `status` and `status --watch`: slot migrations, shards and nodes being removed, and leader evictions.
//! Derived from the catalog and the leaders' reports, without I/O.
//!
//! The catalog determines the total and the remaining work. The leaders of the source shards report the rate, and the reason for a stall.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::gather::Gathered;
use crate::protocol::internal::control::{MoveDirection, MovesReport, StallReport};
use crate::protocol::prose::{duration, joined, size};
use crate::topology::catalog::planned_moves::PlannedMove;
use crate::topology::compact::CollectMap;
use crate::topology::{Catalog, NodeName, ShardId, ShardName};

/// All ongoing changes except membership changes.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize)]
pub struct ClusterProgress {
    /// Slots that are still to move.
    pub slots_left: u32,
    /// Slots moved since the current rebalancing began.
    pub slots_done: u32,
    /// The migration rate in keys.
    pub keys_per_second: u64,
    /// The migration rate in bytes.
    pub bytes_per_second: u64,
    /// The estimated remaining time at this rate, if every source provides an estimate.
    pub eta_ms: Option<u64>,
    /// The migrations by source and target.
    pub moves: Vec<MoveStatus>,
    /// Shards being removed, and what they are waiting for.
    pub closing: Vec<ClosingShard>,
    /// Nodes that are no longer in the file.
    pub leaving: Vec<LeavingNode>,
    /// Nodes from which leaders are evicted.
    pub evicted: Vec<EvictedNode>,
}

/// The migration of slots from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct MoveStatus {
    pub from: ShardName,
    pub to: ShardName,
    pub slots_left: u32,
    slots_done: u32,
    keys_moved: u64,
    bytes_moved: u64,
    keys_per_second: u64,
    bytes_per_second: u64,
    pub eta_ms: Option<u64>,
    /// Batches being copied. `frozen` counts those whose requests are waiting for the last piece.
    copying: u32,
    frozen: u32,
    pub stall: Option<StallReport>,
}

/// A shard being removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct ClosingShard {
    name: ShardName,
    id: ShardId,
    slots_left: u32,
    /// Slots that it will still receive, because they were migrating to it when it was removed.
    slots_coming: u32,
}

/// A node that is no longer in the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct LeavingNode {
    name: NodeName,
    /// The shards that still have a replica on it.
    shards: Vec<ShardName>,
}

/// A node from which leaders are evicted.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct EvictedNode {
    name: NodeName,
    /// The shards that it still leads.
    leads: Vec<ShardName>,
}

impl ClusterProgress {
    pub fn of(catalog: &Catalog, gathered: &Gathered) -> Self {
        let moves = moves(catalog, gathered);
        let sum = |of: fn(&MoveStatus) -> u64| moves.iter().map(of).sum::<u64>();
        let under_way = || moves.iter().filter(|status| status.slots_left > 0);
        let etas: Option<Vec<u64>> = under_way().map(|status| status.eta_ms).collect();
        let slots_left = moves.iter().map(|status| status.slots_left).sum();
        let slots_done = match catalog.planned_moves.iter().map(PlannedMove::slot_count).sum::<u32>() {
            // The catalog has no record of a move that an old release began.
            0 => moves.iter().map(|status| status.slots_done).sum(),
            planned => planned.saturating_sub(slots_left),
        };
        Self {
            slots_left,
            slots_done,
            keys_per_second: sum(|status| status.keys_per_second),
            bytes_per_second: sum(|status| status.bytes_per_second),
            eta_ms: etas.and_then(|etas| etas.into_iter().max()),
            moves,
            closing: closing(catalog, gathered),
            leaving: leaving(catalog),
            evicted: evicted(catalog, gathered),
        }
    }

    /// Whether no slots are migrating, and no shards or nodes are being removed.
    pub const fn is_settled(&self) -> bool {
        self.slots_left == 0 && self.closing.is_empty() && self.leaving.is_empty()
    }

    /// The fraction of the slots that have moved, from 0 to 1.
    pub fn part_done(&self) -> f64 {
        let all = self.slots_left + self.slots_done;
        if all == 0 { 1.0 } else { f64::from(self.slots_done) / f64::from(all) }
    }

    /// The totals in one line, or `None` if no slots are migrating.
    pub fn summary(&self) -> Option<String> {
        if self.slots_left == 0 {
            return None;
        }
        let all = self.slots_left + self.slots_done;
        let eta = self.eta_ms.map_or_else(String::new, |eta| format!(", {} to go", duration(eta)));
        Some(format!(
            "{} of {all} slots have moved, {} keys/s, {}/s{eta}",
            self.slots_done,
            self.keys_per_second,
            size(self.bytes_per_second)
        ))
    }

    /// One line per ongoing change.
    pub fn lines(&self) -> Vec<String> {
        let moves = self.moves.iter().filter(|status| status.slots_left > 0 || status.stall.is_some());
        let closing = self.closing.iter().map(ClosingShard::text);
        let leaving = self.leaving.iter().map(|node| match &node.shards[..] {
            [] => format!("node {} is about to be removed", node.name),
            shards => format!("node {} will be removed once its replicas have left: {}", node.name, joined(shards)),
        });
        let evicted = self.evicted.iter().map(|node| match &node.leads[..] {
            [] => format!("leaders are evicted from node {}", node.name),
            shards => format!("leaders are evicted from node {}, which still leads: {}", node.name, joined(shards)),
        });
        moves.map(MoveStatus::text).chain(closing).chain(leaving).chain(evicted).collect()
    }
}

impl MoveStatus {
    fn text(&self) -> String {
        let Self { from, to, slots_left, slots_done, copying, frozen, .. } = self;
        let mut text = format!("slots {from} -> {to}: {slots_done} moved, {slots_left} left");
        if copying + frozen > 0 {
            text += &format!(", {copying} batches copying, {frozen} frozen");
        }
        if self.keys_per_second > 0 {
            text += &format!(", {} keys/s, {}/s", self.keys_per_second, size(self.bytes_per_second));
        }
        if let Some(eta) = self.eta_ms.filter(|_| *slots_left > 0) {
            text += &format!(", {} to go", duration(eta));
        }
        if let Some(stall) = &self.stall {
            text += &format!("; stalled for {}: {}", duration(stall.for_ms), stall.reason);
        }
        text
    }
}

impl ClosingShard {
    fn text(&self) -> String {
        let what = match (self.slots_left, self.slots_coming) {
            (0, 0) => {
                "is about to be removed: its replicas are deleted once the catalog has recorded all its slot moves"
                    .to_owned()
            }
            (left, 0) => format!("is removed when its {left} slots have moved"),
            (left, coming) => format!("is removed when its {left} slots, and {coming} still incoming, have moved"),
        };
        format!("shard {} (id {}) {what}", self.name, self.id)
    }
}

fn moves(catalog: &Catalog, gathered: &Gathered) -> Vec<MoveStatus> {
    let mut found = Vec::new();
    for source in catalog.data_shards() {
        let mut left: BTreeMap<ShardId, u32> = BTreeMap::new();
        for run in catalog.moves_wanted(source.id) {
            *left.entry(run.shard).or_default() += run.slot_count();
        }
        let reports = gathered.leader(source.id).map_or(&[][..], |(_, replica)| &replica.moves);
        let out = |report: &&MovesReport| report.direction == MoveDirection::Out;
        let reports: BTreeMap<ShardId, &MovesReport> =
            reports.iter().filter(out).map(|report| (report.peer, report)).collect_map();
        for target in reports.keys().chain(left.keys()).copied().collect::<BTreeSet<_>>() {
            let report = reports.get(&target);
            let slots_left = left.get(&target).copied().unwrap_or(0);
            // The catalog learns of a moved slot shortly after the leader does. Until then, count the slot as not moved.
            let reported = report.map(|report| report.slots_done + report.slots_left);
            let planned = catalog.planned_moves.iter().filter(|it| (it.from, it.to) == (source.id, target));
            let planned = planned.map(PlannedMove::slot_count).reduce(u32::saturating_add);
            let all = planned.or(reported).unwrap_or(0).max(slots_left);
            found.push(MoveStatus {
                from: source.name.clone(),
                to: report.map_or_else(|| ShardName::new(&catalog.label_of(target)), |report| report.name.clone()),
                slots_left,
                slots_done: all - slots_left,
                keys_moved: report.map_or(0, |report| report.keys_moved),
                bytes_moved: report.map_or(0, |report| report.bytes_moved),
                keys_per_second: report.map_or(0, |report| report.keys_per_second),
                bytes_per_second: report.map_or(0, |report| report.bytes_per_second),
                eta_ms: report.and_then(|report| report.eta_ms),
                copying: report.map_or(0, |report| report.copying),
                frozen: report.map_or(0, |report| report.frozen),
                stall: match report {
                    Some(report) => report.stall.clone(),
                    None => unled(gathered, source.id),
                },
            });
        }
    }
    found
}

/// Reports a stall for a source without a known leader.
fn unled(gathered: &Gathered, shard: ShardId) -> Option<StallReport> {
    let reason = || StallReport { reason: "the shard has no leader that answers".to_owned(), for_ms: 0 };
    gathered.leader(shard).is_none().then(reason)
}

fn closing(catalog: &Catalog, gathered: &Gathered) -> Vec<ClosingShard> {
    let coming = |id: ShardId| -> u32 {
        let reports = gathered.leader(id).map_or(&[][..], |(_, replica)| &replica.moves);
        reports.iter().filter(|report| report.direction == MoveDirection::In).map(|report| report.slots_left).sum()
    };
    let closing = catalog.data_shards().iter().filter(|shard| shard.closing);
    let status = closing.map(|shard| ClosingShard {
        name: shard.name.clone(),
        id: shard.id,
        slots_left: catalog.slot_count(shard.id),
        slots_coming: coming(shard.id),
    });
    status.collect()
}

fn leaving(catalog: &Catalog) -> Vec<LeavingNode> {
    let leaving = catalog.nodes.iter().filter(|(_, record)| record.leaving);
    let status = leaving.map(|(name, _)| LeavingNode {
        name: name.clone(),
        shards: catalog.replicas_on(name).map(|(shard, _)| shard.name.clone()).collect(),
    });
    status.collect()
}

fn evicted(catalog: &Catalog, gathered: &Gathered) -> Vec<EvictedNode> {
    let leads = |node: &NodeName| {
        let led = catalog.shards.iter().filter(|shard| gathered.leader(shard.id).is_some_and(|(name, _)| name == node));
        led.map(|shard| shard.name.clone()).collect()
    };
    let evicted = catalog.nodes.iter().filter(|(_, record)| record.evicted);
    evicted.map(|(name, _)| EvictedNode { name: name.clone(), leads: leads(name) }).collect()
}
