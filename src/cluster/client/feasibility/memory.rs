//! Projects the size of each node's data under an edit, and compares it with the memory limit, or with `disk` if that is set. No I/O.
//!
//! Only what the edit makes worse counts. A node that is over its limit already, or will be when earlier moves finish, must not block the
//! edit that relieves it, or one that does not concern it.

use std::collections::BTreeMap;
use std::fmt;

use super::{Arrival, Bound, NodeCapacity, SlotUsages, best_replica};
use crate::protocol::internal::control::NodeReport;
use crate::protocol::internal::migration::{FREE_COPY_BYTES, filled_bytes_max};
use crate::protocol::prose::size;
use crate::protocol::reports::memory::{OwnLimits, lower_limit};
use crate::topology::compact::CollectMap;
use crate::topology::plan::runs;
use crate::topology::{Catalog, NodeName, ShardId};

/// A node that would exceed its limit.
#[derive(Debug)]
pub struct Excess {
    pub node: NodeName,
    bytes: u64,
    limit_bytes: u64,
    bound: Bound,
    /// Whether it exceeds the limit only until its old replicas have left.
    is_transient: bool,
    /// Whether the operator has asked for eviction to resolve this.
    pub is_evicted: bool,
}

impl fmt::Display for Excess {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        let (node, bytes, limit) = (&self.node, size(self.bytes), size(self.limit_bytes));
        let when = if self.is_transient { " until its old replicas have left" } else { "" };
        let effect = if self.is_evicted { "keys would be evicted" } else { "writes would fail with OOM" };
        let bound = match self.bound {
            Bound::Disk => "its `disk` limit is",
            Bound::Container => "its memory holds at most",
            Bound::FileLimit | Bound::MaxMemory | Bound::Derived => "its memory limit is",
        };
        write!(f, "node `{node}` would hold {bytes}{when}, and {bound} {limit}, so {effect}")
    }
}

pub fn excesses(before: &Catalog, after: &Catalog, reports: &[NodeReport], usage: &SlotUsages) -> Vec<Excess> {
    let present = |shard: ShardId| best_replica(reports, shard).map_or(0, |(_, replica)| replica.bytes);
    let [old_sizes, new_sizes] = [before, after].map(|catalog| final_sizes(catalog, present, usage));
    let limit_of = |node: &NodeName| {
        own_limits(reports.iter().find(|report| report.node == *node)).data_limit_bytes(before.memory.config)
    };
    let shards_on = |catalog: &Catalog, node: &NodeName| {
        Vec::from_iter(catalog.data_shards().iter().filter(|it| it.replica_on(node).is_some()).map(|it| it.id))
    };
    // A node that takes exactly the shards of an equal one is no fuller than that one was.
    let is_successor = |node: &NodeName| {
        let is_predecessor = |old: &NodeName| {
            shards_on(after, old).is_empty()
                && shards_on(before, old) == shards_on(after, node)
                && lower_limit(limit_of(old), limit_of(node)) == limit_of(old)
        };
        shards_on(before, node).is_empty() && old_sizes == new_sizes && before.nodes.keys().any(is_predecessor)
    };
    let excess = |node: &NodeName| {
        let own = own_limits(reports.iter().find(|report| report.node == *node));
        let [old_limit, limit_bytes] = [before, after].map(|catalog| own.data_limit_bytes(catalog.memory.config));
        let [old, new] = [(before, &old_sizes), (after, &new_sizes)].map(|(catalog, sizes)| {
            let shards = catalog.data_shards().iter().filter(|shard| shard.replica_on(node).is_some());
            shards.map(|shard| sizes[&shard.id]).sum::<i64>().max(0).unsigned_abs()
        });
        let now: u64 = before.replicas_on(node).map(|(shard, _)| present(shard.id)).sum();
        // A replica leaves only after its successor has joined, so nodes that swap replicas hold both for a while.
        let is_copied = |id| present(id) > 0 && before.shard(id).is_some_and(|it| it.any_replica_on(node).is_none());
        let gets_copy = after.replicas_on(node).any(|(shard, _)| is_copied(shard.id));
        let leaving = after.replicas_on(node).filter(|(shard, _)| gets_copy && shard.replica_on(node).is_none());
        let peak = new + leaving.map(|(shard, _)| present(shard.id)).sum::<u64>();
        let (grows, is_lowered) = (peak > old.max(now), lower_limit(old_limit, limit_bytes) != old_limit);
        let overflow =
            NodeCapacity::new(own, after.memory.config).overflow(peak, Arrival::Edit { gains_data: grows })?;
        let is_transient = new <= overflow.limit_bytes;
        (grows && !is_successor(node) || is_lowered).then(|| Excess {
            node: node.clone(),
            bytes: if is_transient { peak } else { new },
            limit_bytes: overflow.limit_bytes,
            bound: overflow.bound,
            is_transient,
            is_evicted: overflow.is_tolerated,
        })
    };
    after.nodes.keys().filter_map(excess).collect()
}

/// Describes the moves that will wait for room or evict keys, although their result fits.
pub fn crowded_moves(after: &Catalog, reports: &[NodeReport], usage: &SlotUsages) -> Vec<String> {
    let config = after.memory.config;
    let evicts = config.policy.evicts() && !after.pauses_eviction();
    let effect = match evicts {
        true if config.policy.is_volatile() => "the move will evict keys, or wait if too few have an expiry",
        true if !config.evicts_all_keys() => {
            "the move will evict keys, or wait if the databases in `evict` have too few"
        }
        true => "the move will evict keys",
        false => "the move will wait until you raise the limit or delete keys",
    };
    let present = |shard: ShardId| best_replica(reports, shard).map_or(0, |(_, replica)| replica.bytes);
    let sizes = final_sizes(after, present, usage);
    let mut lines = Vec::new();
    let mut is_any_full = false;
    for node in after.nodes.keys() {
        let limit_bytes = own_limits(reports.iter().find(|it| it.node == *node)).data_limit_bytes(config);
        if limit_bytes == 0 {
            continue;
        }
        let shards =
            Vec::from_iter(after.data_shards().iter().filter(|it| it.replica_on(node).is_some()).map(|it| it.id));
        let now: u64 = shards.iter().map(|shard| present(*shard)).sum();
        let end = shards.iter().map(|shard| sizes[shard]).sum::<i64>().max(0).unsigned_abs();
        is_any_full |= now > limit_bytes - limit_bytes / 10;
        // A slot that moves between two shards of the node is there twice.
        let slots = shards.iter().flat_map(|from| usage.get(from).into_iter().flatten().map(move |it| (from, it)));
        let local = slots.filter(|(from, it)| {
            it.bytes > FREE_COPY_BYTES && after.target(it.slot) != **from && shards.contains(&after.target(it.slot))
        });
        match local.map(|(_, it)| it).max_by_key(|it| it.bytes) {
            Some(largest) if end + largest.bytes > filled_bytes_max(limit_bytes) => lines.push(format!(
                "node `{node}` has no room for a second copy of slot {}, which has {}: {effect}",
                largest.slot,
                size(largest.bytes)
            )),
            _ if !evicts && end > now.max(filled_bytes_max(limit_bytes)) => {
                lines.push(format!("node `{node}` would be nearly full, at {}: {effect}", size(end)))
            }
            _ => {}
        }
    }
    if evicts && is_any_full && lines.is_empty() && !usage.is_empty() {
        lines.push(format!("the cache is full: where clients use up the room first, {effect}"));
    }
    lines
}

/// The size of each shard once all slots are at their targets. Reports of different times can make one slightly negative, which must be
/// kept so that slots which stay on a node cancel out.
fn final_sizes(catalog: &Catalog, present: impl Fn(ShardId) -> u64, usage: &SlotUsages) -> BTreeMap<ShardId, i64> {
    let present: BTreeMap<ShardId, u64> = catalog.data_shards().iter().map(|it| (it.id, present(it.id))).collect_map();
    let mut sizes: BTreeMap<ShardId, i64> = present.iter().map(|(id, bytes)| (*id, *bytes as i64)).collect_map();
    runs(catalog, |from, to, (first, last)| {
        if from == to {
            return;
        }
        let bytes = match usage.get(&from) {
            Some(slots) => {
                slots.iter().filter(|it| (first..=last).contains(&it.slot.number())).map(|it| it.bytes).sum()
            }
            None => present[&from] * u64::from(last - first + 1) / u64::from(catalog.slot_count(from).max(1)),
        };
        *sizes.entry(from).or_default() -= bytes as i64;
        *sizes.entry(to).or_default() += bytes as i64;
    });
    sizes
}

fn own_limits(report: Option<&NodeReport>) -> OwnLimits {
    report.and_then(|report| report.own_limits).unwrap_or_default()
}
