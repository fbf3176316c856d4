//! Divides a backup's slots among the shards of a new cluster, so that they fit its nodes. No I/O.

use std::cmp::Reverse;
use std::collections::BTreeMap;

use super::NodeCapacity;
use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, NodeName, SLOT_COUNT, ShardId, ShardRecord};

/// Slots are divided by size in about this many runs, which keeps the slot map small.
const RUNS: usize = 1024;
/// Up to this part of its limit, a node is as good a choice as an empty one.
const ROOMY_UP_TO: f64 = 0.8;

/// A slot in the old cluster.
#[derive(Clone, Copy, Debug)]
pub struct OldSlot {
    pub bytes: u64,
    pub shard: Option<ShardId>,
}

/// Slots that stay together.
type Group = Vec<usize>;

/// The owner of each slot: the first layout that fits, or else the one that comes closest.
///
/// A cluster that balances by count gets only layouts with its counts, because its next edit would undo any other.
pub fn restored_layout(catalog: &Catalog, slots: &[OldSlot], nodes: &BTreeMap<NodeName, NodeCapacity>) -> Vec<ShardId> {
    assert_eq!(slots.len(), SLOT_COUNT);
    let shards = Vec::from_iter(catalog.data_shards().iter().filter(|shard| shard.settings.weight > 0));
    let divider = Divider { shards, slots, nodes };
    let old_shards = divider.old_shards();
    let mut layouts = Vec::new();
    if old_shards.len() == divider.shards.len() {
        layouts.push(owners(old_shards.iter().zip(divider.shards.iter().map(|shard| shard.id))));
        // The new shards may be on other nodes than the old ones.
        layouts.push(divider.place(old_shards, 1));
    }
    if catalog.measured_placement().is_some() {
        layouts.extend([catalog.targets_by_slot(), divider.place(divider.runs(), usize::MAX)]);
    } else {
        let count = |layout: &[ShardId], id| layout.iter().filter(|owner| **owner == id).count() as u32;
        let has_count = |layout: &[ShardId], id| count(layout, id).abs_diff(catalog.target_count(id)) <= 1;
        layouts.retain(|layout| divider.shards.iter().all(|shard| has_count(layout, shard.id)));
        layouts.insert(0, catalog.targets_by_slot());
    }
    let excess = |layout: &[ShardId]| divider.fullest_node(layout).max(1.0);
    layouts.into_iter().min_by(|a, b| excess(a).total_cmp(&excess(b))).expect("one layout is by count")
}

fn owners<'a>(groups: impl Iterator<Item = (&'a Group, ShardId)>) -> Vec<ShardId> {
    let mut owners = vec![ShardId::CATALOG; SLOT_COUNT];
    for (group, shard) in groups {
        group.iter().for_each(|slot| owners[*slot] = shard);
    }
    assert!(!owners.contains(&ShardId::CATALOG), "every slot is in a group");
    owners
}

struct Divider<'a> {
    shards: Vec<&'a ShardRecord>,
    slots: &'a [OldSlot],
    nodes: &'a BTreeMap<NodeName, NodeCapacity>,
}

impl Divider<'_> {
    /// The slots of each old shard. A slot whose shard is unknown joins its predecessor.
    fn old_shards(&self) -> Vec<Group> {
        let mut groups: BTreeMap<Option<ShardId>, Group> = BTreeMap::new();
        let mut shard = self.slots.iter().find_map(|slot| slot.shard);
        for (number, slot) in self.slots.iter().enumerate() {
            shard = slot.shard.or(shard);
            groups.entry(shard).or_default().push(number);
        }
        groups.into_values().collect()
    }

    /// Short runs of small slots. A large slot is alone.
    fn runs(&self) -> Vec<Group> {
        let bytes_max = 2 * self.slots.iter().map(|slot| slot.bytes).sum::<u64>() / RUNS as u64;
        let mut runs: Vec<Group> = Vec::new();
        for (number, slot) in self.slots.iter().enumerate() {
            let takes = |run: &Group| run.len() < SLOT_COUNT / RUNS && self.bytes_of(run) + slot.bytes <= bytes_max;
            match runs.last_mut().filter(|run| takes(run)) {
                Some(run) => run.push(number),
                None => runs.push(vec![number]),
            }
        }
        runs
    }

    fn bytes_of(&self, group: &Group) -> u64 {
        group.iter().map(|slot| self.slots[*slot].bytes).sum()
    }

    /// Gives each group, largest first, to the smallest shard whose nodes have room, or else the most room.
    fn place(&self, mut groups: Vec<Group>, per_shard_max: usize) -> Vec<ShardId> {
        groups.compact_sort_by_key(|group| Reverse(self.bytes_of(group)));
        let mut on_nodes: BTreeMap<&NodeName, u64> = BTreeMap::new();
        let mut sizes = vec![0; self.shards.len()];
        let mut counts = vec![0; self.shards.len()];
        let mut choose = |group: &Group| {
            let bytes = self.bytes_of(group);
            let rank = |at: usize| {
                let weight = f64::from(self.shards[at].settings.weight);
                if bytes == 0 {
                    return [0.0, counts[at] as f64 / weight];
                }
                let nodes = self.shards[at].replicas.iter().map(|replica| &replica.node);
                let fills = nodes.map(|node| self.fill(node, on_nodes.get(node).unwrap_or(&0) + bytes));
                [fills.fold(ROOMY_UP_TO, f64::max), (sizes[at] + bytes) as f64 / weight]
            };
            let open = (0..self.shards.len()).filter(|at| counts[*at] < per_shard_max);
            // Numbers that are not negative are ordered like their bits.
            let at = open.min_by_key(|at| rank(*at).map(f64::to_bits)).expect("a shard is left");
            sizes[at] += bytes;
            counts[at] += 1;
            for replica in &self.shards[at].replicas {
                *on_nodes.entry(&replica.node).or_default() += bytes;
            }
            self.shards[at].id
        };
        owners(groups.iter().map(|group| (group, choose(group))))
    }

    /// The part of its limit that this much data takes on a node.
    fn fill(&self, node: &NodeName, bytes: u64) -> f64 {
        let limit_bytes = self.nodes.get(node).map_or(0, NodeCapacity::limit_bytes);
        if limit_bytes == 0 { 0.0 } else { bytes as f64 / limit_bytes as f64 }
    }

    fn fullest_node(&self, layout: &[ShardId]) -> f64 {
        let mut sizes: BTreeMap<ShardId, u64> = BTreeMap::new();
        for (owner, slot) in layout.iter().zip(self.slots) {
            *sizes.entry(*owner).or_default() += slot.bytes;
        }
        let shards_on = |node| self.shards.iter().filter(move |shard| shard.replica_on(node).is_some());
        let fill = |node| self.fill(node, shards_on(node).filter_map(|shard| sizes.get(&shard.id)).sum());
        self.nodes.keys().map(fill).fold(0.0, f64::max)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{ClusterId, ShardsConfig};

    /// The sizes of two nodes with a limit of 100, after restoring these large slots with their old shards.
    fn restored(mode: &str, shards: usize, large: &[(u64, u64)]) -> Vec<u64> {
        let nodes = "[[node]]\nname = 'a'\naddr = 'a:1'\n[[node]]\nname = 'b'\naddr = 'b:1'\n";
        let text = format!("version = 1\n[placement]\nshards = {shards}\nreplicas = 1\nslots = '{mode}'\n{nodes}");
        let mut catalog = Catalog::found(ClusterId(1), 0, &ShardsConfig::parse(&text, "f").unwrap(), &BTreeMap::new());
        let empty = (0..SLOT_COUNT as u64).map(|slot| (0, 1 + slot % 2)).skip(large.len());
        let old = |(bytes, shard)| OldSlot { bytes, shard: Some(ShardId(shard)) };
        let slots = Vec::from_iter(large.iter().copied().chain(empty).map(old));
        let nodes = catalog.nodes.keys().map(|name| (name.clone(), NodeCapacity::of_limit(100))).collect();
        let layout = restored_layout(&catalog, &slots, &nodes);
        catalog.found_with_owners(&layout);
        catalog.validate().unwrap();
        let is_on = |id, node| catalog.shard(id).unwrap().replica_on(node).is_some();
        let size = |node| layout.iter().zip(&slots).filter(|it| is_on(*it.0, node)).map(|it| it.1.bytes).sum();
        catalog.nodes.keys().map(size).collect()
    }

    #[test]
    fn a_restore_keeps_the_old_layout_or_divides_by_size() {
        let tight = [(48, 1), (48, 1), (32, 2), (32, 2), (32, 2)];
        assert_eq!(restored("measured", 2, &tight), [96, 96], "no greedy division finds this one");
        assert_eq!(restored("measured", 6, &[(60, 1), (60, 2)]), [60, 60]);
        assert_eq!(restored("measured", 2, &[(60, 1), (60, 1)]), [60, 60]);
        assert_eq!(restored("count", 2, &[(60, 1), (60, 2)]), [60, 60], "a reshard has left other ranges");
        assert!(restored("count", 2, &[(6, 1), (6, 2)]).contains(&12));
    }
}
