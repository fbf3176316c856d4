//! A dry run of a `shards.toml`: computes from the catalog alone what accepting it would change. The CLI queries the nodes and adds the
//! cost in keys, bytes and time.
//!
//! Invariant: a plan matches what the catalog would do, because it is derived from a copy of the catalog that accepted the file.

use std::collections::{BTreeMap, BTreeSet};

use serde::Serialize;

use super::config::{CATALOG_NAME, MemoryConfig};
use super::{
    Catalog, CatalogOutcome, NodeName, NodeRecord, ReplicaRecord, ShardId, ShardName, ShardRecord, ShardsConfig,
};

#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Plan {
    /// The accepted version.
    pub accepted: u64,
    /// The version of the file.
    pub version: u64,
    /// The catalog's verdict. Unless it is `Accepted` or `Same`, the rest of the plan is empty.
    pub outcome: CatalogOutcome,
    /// The slots that would move, by source and target, including those already moving.
    pub moves: Vec<PlannedMove>,
    /// The groups that would change, the catalog's own included.
    pub shards: Vec<PlannedShard>,
    /// The nodes that would be added, changed or removed.
    pub nodes: Vec<PlannedNode>,
    /// The shards whose slots would be split across several shards.
    pub parting: Vec<Parting>,
    /// The memory limit and eviction policy, if they would change.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub memory: Option<MemoryConfig>,
}

/// Slots that would move from one shard to another.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedMove {
    pub from: ShardName,
    pub from_id: ShardId,
    pub to: ShardName,
    /// The target. For a new shard, this is the ID that it would get now.
    pub to_id: ShardId,
    pub slots: u32,
    /// The slots as runs: first and last.
    pub runs: Vec<(u16, u16)>,
}

/// What becomes of a shard or node.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "lowercase")]
pub enum Fate {
    /// It is new.
    Comes,
    /// It stays, and something about it changes.
    Changes,
    /// It is removed once it is no longer needed.
    Goes,
}

/// Who chooses the nodes of a group.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize)]
#[serde(rename_all = "snake_case")]
pub enum Placed {
    ByHand,
    Automatically { replicas: usize },
}

/// A group that would change.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedShard {
    pub name: ShardName,
    pub id: ShardId,
    pub fate: Fate,
    /// The slots that it owns.
    pub slots_before: u32,
    /// The target number of slots.
    pub slots_after: u32,
    /// The current weight, or `None` for a new shard.
    pub weight_before: Option<u32>,
    pub weight_after: u32,
    /// How it would be placed, if that changes.
    #[serde(skip_serializing_if = "Option::is_none")]
    pub placed: Option<Placed>,
    /// The nodes of its replicas after the change.
    pub nodes: Vec<NodeName>,
    /// The nodes that gain a replica.
    pub replicas_added: Vec<NodeName>,
    /// The nodes that lose a replica.
    pub replicas_removed: Vec<NodeName>,
}

/// A node that would be added, changed or removed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct PlannedNode {
    pub name: NodeName,
    pub fate: Fate,
    pub addr: String,
    pub replicas_added: usize,
    pub replicas_removed: usize,
}

/// A shard whose slots would be split across several shards. Multi-key commands over slots that become separated stop working.
#[derive(Clone, Debug, PartialEq, Eq, Serialize)]
pub struct Parting {
    /// The shard that has all of them now.
    pub shard: ShardName,
    /// The number of its slots that each shard would own.
    pub parts: Vec<(ShardName, u32)>,
}

impl Plan {
    pub fn of(catalog: &Catalog, file: &ShardsConfig) -> Self {
        Self::of_outcome(catalog, file, accepting(catalog, file))
    }

    /// Like [`Self::of`], if `placed` is the catalog with the members that the new automatic shards would really get.
    pub fn as_placed(catalog: &Catalog, file: &ShardsConfig, placed: Option<&Catalog>) -> Self {
        let (after, outcome) = accepting(catalog, file);
        Self::of_outcome(catalog, file, (placed.cloned().unwrap_or(after), outcome))
    }

    fn of_outcome(catalog: &Catalog, file: &ShardsConfig, (after, outcome): (Catalog, CatalogOutcome)) -> Self {
        let mut plan = Self {
            accepted: catalog.version,
            version: file.version,
            outcome,
            moves: Vec::new(),
            shards: Vec::new(),
            nodes: Vec::new(),
            parting: Vec::new(),
            memory: None,
        };
        if plan.is_possible() {
            plan.moves = moves(&after);
            plan.shards = shards(catalog, &after);
            plan.nodes = nodes(catalog, &after, &plan.shards);
            plan.parting = partings(&after);
            plan.memory = Some(after.memory.config).filter(|config| *config != catalog.memory.config);
        }
        plan
    }

    /// Whether the catalog would accept the file, or already has.
    pub const fn is_possible(&self) -> bool {
        matches!(self.outcome, CatalogOutcome::Accepted { .. } | CatalogOutcome::Same { .. })
    }

    pub fn slots(&self) -> u32 {
        self.moves.iter().map(|planned| planned.slots).sum()
    }

    pub fn is_empty(&self) -> bool {
        self.moves.is_empty() && self.shards.is_empty() && self.nodes.is_empty() && self.memory.is_none()
    }
}

/// Proposes the file to a copy of the catalog, and returns the copy and the outcome.
pub fn accepting(catalog: &Catalog, file: &ShardsConfig) -> (Catalog, CatalogOutcome) {
    let mut after = catalog.clone();
    if let Some(reason) = catalog.unconfirmed_opening(file) {
        return (after, CatalogOutcome::Refused { version: catalog.version, reason });
    }
    let first_members = catalog.first_members_by_count(file);
    let outcome = after.apply_as_checked(&file.text, "plan", &first_members);
    (after, outcome)
}

/// Calls `each` with the runs of slots of one owner and one target.
pub fn runs(catalog: &Catalog, mut each: impl FnMut(ShardId, ShardId, (u16, u16))) {
    let mut targets = catalog.targets.iter().peekable();
    for owned in &catalog.slots {
        while let Some(target) = targets.peek() {
            let run = (owned.first.max(target.first), owned.last.min(target.last));
            if run.0 <= run.1 {
                each(owned.owner, target.shard, run);
            }
            if target.last > owned.last {
                break;
            }
            targets.next();
        }
    }
}

fn count((first, last): (u16, u16)) -> u32 {
    u32::from(last) - u32::from(first) + 1
}

fn name(catalog: &Catalog, shard: ShardId) -> ShardName {
    ShardName::new(&catalog.label_of(shard))
}

fn moves(after: &Catalog) -> Vec<PlannedMove> {
    let mut found: BTreeMap<(ShardId, ShardId), Vec<(u16, u16)>> = BTreeMap::new();
    runs(after, |from, to, run| {
        if from == to {
            return;
        }
        let known = found.entry((from, to)).or_default();
        match known.last_mut() {
            Some(last) if last.1 + 1 == run.0 => last.1 = run.1,
            _ => known.push(run),
        }
    });
    let planned = |((from_id, to_id), runs): ((ShardId, ShardId), Vec<(u16, u16)>)| PlannedMove {
        from: name(after, from_id),
        from_id,
        to: name(after, to_id),
        to_id,
        slots: runs.iter().map(|run| count(*run)).sum(),
        runs,
    };
    found.into_iter().map(planned).collect()
}

fn partings(after: &Catalog) -> Vec<Parting> {
    let mut parts: BTreeMap<ShardId, BTreeMap<ShardId, u32>> = BTreeMap::new();
    runs(after, |from, to, run| *parts.entry(from).or_default().entry(to).or_default() += count(run));
    let parting = |(shard, parts): (ShardId, BTreeMap<ShardId, u32>)| Parting {
        shard: name(after, shard),
        parts: parts.into_iter().map(|(to, slots)| (name(after, to), slots)).collect(),
    };
    parts.into_iter().filter(|(_, parts)| parts.len() > 1).map(parting).collect()
}

fn slot_counts<T>(ranges: &[T], count: impl Fn(&T) -> (ShardId, u32)) -> BTreeMap<ShardId, u32> {
    let mut counts = BTreeMap::new();
    for (shard, slots) in ranges.iter().map(count) {
        *counts.entry(shard).or_default() += slots;
    }
    counts
}

fn shards(before: &Catalog, after: &Catalog) -> Vec<PlannedShard> {
    let owned = slot_counts(&before.slots, |range| (range.owner, range.slot_count()));
    let wanted = slot_counts(&after.targets, |range| (range.shard, range.slot_count()));
    let planned = |shard: &ShardRecord| {
        let known = before.shard(shard.id);
        let slots = |counts: &BTreeMap<ShardId, u32>| counts.get(&shard.id).copied().unwrap_or(0);
        let (came, left) = (added(known, shard), removed(known, shard));
        let fate = match known {
            None => Fate::Comes,
            Some(known) if shard.closing && !known.closing => Fate::Goes,
            Some(_) => Fate::Changes,
        };
        let same = known.is_some_and(|known| known.settings == shard.settings && known.closing == shard.closing)
            && slots(&owned) == slots(&wanted)
            && came.is_empty()
            && left.is_empty();
        let planned = PlannedShard {
            name: shard.name.clone(),
            id: shard.id,
            fate,
            slots_before: slots(&owned),
            slots_after: slots(&wanted),
            weight_before: known.map(|known| known.settings.weight),
            weight_after: shard.settings.weight,
            placed: known.filter(|known| known.settings.automatic_voters != shard.settings.automatic_voters).map(
                |_| {
                    shard
                        .settings
                        .automatic_voters
                        .map_or(Placed::ByHand, |replicas| Placed::Automatically { replicas })
                },
            ),
            nodes: nodes_of(&shard.replicas).into_iter().cloned().collect(),
            replicas_added: came,
            replicas_removed: left,
        };
        (!same).then_some(planned)
    };
    after.shards.iter().filter_map(planned).collect()
}

fn nodes_of(replicas: &[ReplicaRecord]) -> Vec<&NodeName> {
    replicas.iter().map(|replica| &replica.node).collect()
}

/// The nodes that gain a replica, including leaving replicas that are restored.
fn added(before: Option<&ShardRecord>, after: &ShardRecord) -> Vec<NodeName> {
    let there = before.map_or_else(Vec::new, |before| nodes_of(&before.replicas));
    nodes_of(&after.replicas).into_iter().filter(|node| !there.contains(node)).cloned().collect()
}

fn removed(before: Option<&ShardRecord>, after: &ShardRecord) -> Vec<NodeName> {
    let there = before.map_or_else(Vec::new, |before| nodes_of(&before.replicas));
    if after.closing && before.is_some_and(|before| !before.closing) {
        return there.into_iter().cloned().collect();
    }
    let stay = nodes_of(&after.replicas);
    there.into_iter().filter(|node| !stay.contains(node)).cloned().collect()
}

/// The fields of a node that a file can change.
fn place(record: &NodeRecord) -> (&str, Option<&String>, Option<&String>, [u32; 2]) {
    let NodeRecord { addr, zone, host, weight, capacity, incarnation: _, leaving: _, evicted: _ } = record;
    (addr, zone.as_ref(), host.as_ref(), [*weight, *capacity])
}

fn nodes(before: &Catalog, after: &Catalog, shards: &[PlannedShard]) -> Vec<PlannedNode> {
    let names: BTreeSet<&NodeName> = before.nodes.keys().chain(after.nodes.keys()).collect();
    let planned = |name: &NodeName| {
        let (was, is) = (before.nodes.get(name), after.nodes.get(name));
        let stays = is.filter(|record| !record.leaving);
        let fate = match (was.filter(|record| !record.leaving), stays) {
            (None, Some(_)) => Fate::Comes,
            (Some(_), None) => Fate::Goes,
            (Some(was), Some(is)) if place(was) != place(is) => Fate::Changes,
            _ => return None,
        };
        Some(PlannedNode {
            name: name.clone(),
            fate,
            addr: is.or(was).map_or_else(String::new, |record| record.addr.clone()),
            replicas_added: shards.iter().filter(|shard| shard.replicas_added.contains(name)).count(),
            replicas_removed: shards.iter().filter(|shard| shard.replicas_removed.contains(name)).count(),
        })
    };
    names.into_iter().filter_map(planned).collect()
}

impl PlannedShard {
    pub fn is_catalog(&self) -> bool {
        self.name.as_str() == CATALOG_NAME
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::ClusterId;

    fn file(version: u64, nodes: &[&str], shards: &[(&str, u32, &[&str])]) -> ShardsConfig {
        use std::fmt::Write;
        let mut text = format!("version = {version}\n");
        for node in nodes {
            writeln!(text, "[[node]]\nname = \"{node}\"\naddr = \"{node}:1\"").unwrap();
        }
        for (name, weight, nodes) in shards {
            writeln!(text, "[[shard]]\nname = \"{name}\"\nweight = {weight}\nnodes = {nodes:?}").unwrap();
        }
        ShardsConfig::parse(&text, "f").unwrap()
    }

    const NODES: [&str; 4] = ["n1", "n2", "n3", "n4"];
    const THREE: &[&str] = &["n1", "n2", "n3"];

    fn cluster() -> Catalog {
        Catalog::found(ClusterId(1), 2, &file(1, &NODES, &[("a", 1, THREE), ("b", 1, THREE)]), &BTreeMap::new())
    }

    #[test]
    fn a_shard_more_takes_slots_of_all_others() {
        let more = file(2, &NODES, &[("a", 1, THREE), ("b", 1, THREE), ("c", 2, &["n4"])]);
        let plan = Plan::of(&cluster(), &more);
        assert_eq!(plan.outcome, CatalogOutcome::Accepted { version: 2 });
        let moves: Vec<_> = plan.moves.iter().map(|m| (m.from.as_str(), m.to.as_str(), m.runs.len())).collect();
        assert_eq!(moves, [("a", "c", 1), ("b", "c", 1)]);
        assert!(plan.slots().abs_diff(8192) <= 1);
        let c = plan.shards.iter().find(|shard| shard.name.as_str() == "c").unwrap();
        assert_eq!((c.fate, c.slots_before, c.slots_after), (Fate::Comes, 0, plan.slots()));
        assert_eq!(c.replicas_added, [NodeName::new("n4")]);
        let parts: Vec<_> = plan.parting.iter().map(|parting| (parting.shard.as_str(), parting.parts.len())).collect();
        assert_eq!(parts, [("a", 2), ("b", 2)]);
        assert_eq!(plan.nodes, []);
    }

    #[test]
    fn a_shard_less_and_a_node_less_are_named_with_what_they_hold() {
        let less = file(2, &["n1", "n2", "n4"], &[("a", 1, &["n1", "n2", "n4"])]);
        let plan = Plan::of(&cluster(), &less);
        let b = plan.shards.iter().find(|shard| shard.name.as_str() == "b").unwrap();
        assert_eq!((b.fate, b.slots_before, b.slots_after), (Fate::Goes, 8192, 0));
        assert_eq!((plan.slots(), plan.parting.len()), (8192, 0), "all of b goes to a");
        let a = plan.shards.iter().find(|shard| shard.name.as_str() == "a").unwrap();
        assert_eq!(
            (&a.replicas_added[..], &a.replicas_removed[..]),
            (&["n4"].map(NodeName::new)[..], &["n3"].map(NodeName::new)[..])
        );
        let n3 = &plan.nodes[0];
        assert_eq!((n3.name.as_str(), n3.fate, n3.replicas_removed), ("n3", Fate::Goes, 3), "a, b and the catalog");
        assert!(plan.shards[0].is_catalog());
    }

    #[test]
    fn what_changes_nothing_is_empty_and_what_is_refused_says_why() {
        let same = file(1, &NODES, &[("a", 1, THREE), ("b", 1, THREE)]);
        let plan = Plan::of(&cluster(), &same);
        assert!(plan.is_possible() && plan.is_empty(), "{plan:?}");
        let other = file(1, &NODES, &[("a", 1, THREE)]);
        let plan = Plan::of(&cluster(), &other);
        assert!(matches!(plan.outcome, CatalogOutcome::Conflict { .. }) && plan.is_empty(), "{plan:?}");
    }

    #[test]
    fn an_edit_of_a_shard_is_a_change_even_if_no_slot_moves() {
        let heavier = file(2, &NODES, &[("a", 2, THREE), ("b", 2, THREE)]);
        let plan = Plan::of(&cluster(), &heavier);
        let changed: Vec<_> = plan.shards.iter().map(|shard| (shard.name.as_str(), shard.fate)).collect();
        assert_eq!((changed, plan.slots()), (vec![("a", Fate::Changes), ("b", Fate::Changes)], 0));
    }

    #[test]
    fn slots_that_are_on_their_way_are_planned_still() {
        let mut catalog = cluster();
        let more = file(2, &NODES, &[("a", 1, THREE), ("b", 1, THREE), ("c", 1, THREE)]);
        let first = Plan::of(&catalog, &more);
        catalog.apply(&catalog.proposal(more.text.to_string(), "f"));
        let again = Plan::of(&catalog, &more);
        assert_eq!((again.outcome, again.moves), (CatalogOutcome::Same { version: 2 }, first.moves));
    }
}
