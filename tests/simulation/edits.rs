//! Edits of the running cluster: shards are added, removed and reweighted, and their members change. Slots, replicas
//! and leaders follow.
//!
//! The catalog is a single value here and never fails. Any node that can reach another node can send it commands, and
//! its revisions propagate with delays. Nodes apply revisions and send reports as the I/O shell does
//! (`node::shell::control::catalog`).

use std::sync::Arc;

use pontoon::node::reports;
use pontoon::node::shell::data_dir::NodeDataError;
use pontoon::topology::config::MemoryConfig;
use pontoon::topology::{
    Catalog, CatalogCommand, CatalogOutcome, DatabaseSet, Epoch, Level, LogIndex, ReplicaId, ShardId, Slot, SlotRange,
};

use super::node::scheduler::Task;
use super::random::Random;
use super::streams::Host;
use super::workload;
use super::world::World;

/// More shards than this at a time only slow a run down.
const SHARDS_MAX: usize = 4;
/// The average number of ticks between a node's polls of the catalog.
const FOLLOW_TICKS: usize = 6;

/// The configuration that the operator wants.
pub struct Draft {
    version: u64,
    names: u64,
    /// Only runs with `disk` or a quota have this in the file.
    pub memory: Option<MemoryConfig>,
    /// Set if the file has `[placement]`. The nodes of a shard other than `s1` then give only its number of replicas.
    pub capacities: Option<Vec<u64>>,
    /// Whether `[placement]` has `slots = "measured"`.
    pub is_measured: bool,
    /// The node whose zone should have the leaders.
    pub leader_zone: Option<usize>,
    pub spread: DatabaseSet,
    shards: Vec<Wanted>,
    /// The shard that an edit changed and its previous nodes, for reverting the edit.
    regretted: Option<(String, Vec<usize>)>,
}

struct Wanted {
    name: String,
    nodes: Vec<usize>,
    weight: u64,
}

impl Draft {
    /// The initial configuration.
    pub fn new(shards: &[Vec<usize>]) -> Self {
        let wanted = |(number, nodes): (usize, &Vec<usize>)| Wanted {
            name: format!("s{number}"),
            nodes: nodes.clone(),
            weight: 1,
        };
        let shards: Vec<Wanted> = shards.iter().enumerate().map(wanted).collect();
        Self {
            version: 1,
            names: shards.len() as u64,
            memory: None,
            capacities: None,
            is_measured: false,
            leader_zone: None,
            spread: DatabaseSet(workload::SPREAD.0),
            shards,
            regretted: None,
        }
    }

    /// The file.
    pub fn text(&self, nodes: usize) -> String {
        let mut text = format!("version = {}\n", self.version);
        for number in 1..=nodes {
            // With every third edit one of the nodes moves.
            let port = 7000 + (self.version as usize / 3 + number) / nodes;
            text += &format!("[[node]]\nname = \"n{number}\"\naddr = \"n{number}:{port}\"\nzone = \"n{number}\"\n");
            text.extend(self.capacities.iter().map(|all| format!("capacity = {}\n", all[number - 1])));
        }
        let eligible = self.capacities.as_ref().map(|all| all.iter().filter(|capacity| **capacity > 0).count());
        if eligible.is_some() {
            let shards = self.shards.len();
            text += &format!("[placement]\nshards = {shards}\nreplicas = 3\nrepair_after = \"1m\"\n");
            text.extend(self.is_measured.then_some("slots = \"measured\"\n"));
            // The catalog's group is not simulated.
            text += "[catalog]\nnodes = [\"n1\", \"n2\", \"n3\"]\n";
        }
        for Wanted { name, nodes, weight } in &self.shards {
            let nodes: Vec<String> = nodes.iter().map(|node| format!("n{}", node + 1)).collect();
            let placed = match eligible.filter(|_| name != "s1") {
                Some(eligible) => format!("replicas = {}", nodes.len().min(eligible)),
                None => format!("nodes = {nodes:?}"),
            };
            text += &format!("[[shard]]\nname = \"{name}\"\n{placed}\nweight = {weight}\n");
        }
        text.extend(self.leader_zone.map(|node| format!("[balance]\nleader_zones = [\"n{}\"]\n", node + 1)));
        text += &format!("[databases]\nspread = [{}]\n", self.spread);
        if let Some(MemoryConfig { limit_bytes, disk_bytes, policy, evict, quotas }) = self.memory {
            text += &format!("[memory]\nlimit = '{limit_bytes}b'\npolicy = \"{}\"\n", policy.name());
            text.extend((disk_bytes > 0).then(|| format!("disk = {disk_bytes}\n")));
            text.extend(evict.map(|databases| format!("evict = [{databases}]\n")));
            text.extend(quotas.iter().map(|(number, bytes)| format!("quota.{number} = '{bytes}b'\n")));
        }
        text
    }

    /// The shards get these weights, in order.
    pub fn weigh(&mut self, weights: &[u64]) {
        self.shards.iter_mut().zip(weights).for_each(|(shard, weight)| shard.weight = *weight);
    }

    /// Replaces one node of the shard at this index with another.
    pub fn replace(&mut self, shard: usize, old: usize, new: usize) {
        self.shards[shard].nodes.iter_mut().filter(|node| **node == old).for_each(|node| *node = new);
    }

    /// Removes a shard.
    pub fn remove(&mut self, name: &str) {
        self.shards.retain(|shard| shard.name != name);
        self.shards.iter_mut().for_each(|shard| shard.weight = shard.weight.max(1));
    }

    fn change(&mut self, random: &mut Random, nodes: usize, what: Edit) {
        let some = |random: &mut Random| some_nodes(random, nodes);
        let at = random.below(self.shards.len());
        if let (Some(capacities), Edit::Members | Edit::Regretted) = (&mut self.capacities, what) {
            capacities.iter_mut().for_each(|capacity| *capacity = random.within(1, 3));
            capacities[random.below(nodes)] = 0;
        }
        match what {
            Edit::Weights => self.shards.iter_mut().for_each(|shard| shard.weight = random.within(0, 3)),
            Edit::Shards if self.shards.len() > 1 && (self.shards.len() >= SHARDS_MAX || random.per_mille(500)) => {
                drop(self.shards.remove(at));
            }
            Edit::Shards => {
                // Occasionally reuse a name.
                let number = if random.per_mille(300) { random.within(0, self.names) } else { self.names };
                self.names += 1;
                let name = format!("s{number}");
                if self.shards.iter().all(|shard| shard.name != name) {
                    self.shards.push(Wanted { name, nodes: some(random), weight: random.within(1, 3) });
                }
            }
            Edit::Members => self.shards[at].nodes = some(random),
            Edit::Regretted => {
                let shard = &mut self.shards[at];
                let before = std::mem::replace(&mut shard.nodes, some(random));
                self.regretted = Some((shard.name.clone(), before));
            }
            Edit::TakenBack => {
                let (name, nodes) = self.regretted.take().unwrap_or_default();
                self.shards.iter_mut().filter(|shard| shard.name == name).for_each(|shard| shard.nodes = nodes.clone());
            }
        }
        if self.shards.iter().all(|shard| shard.weight == 0) {
            self.shards[0].weight = 1;
        }
        self.version += 1;
    }
}

/// What is edited.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Edit {
    Weights,
    Shards,
    Members,
    /// A change of members that is soon reverted.
    Regretted,
    /// Reverts that change.
    TakenBack,
}

fn some_nodes(random: &mut Random, nodes: usize) -> Vec<usize> {
    let count = [1, 3, 3, 3, nodes.min(5)][random.below(5)];
    let mut all: Vec<usize> = (0..nodes).collect();
    (0..count).map(|_| all.swap_remove(random.below(all.len()))).collect()
}

impl World {
    /// The operator edits the file.
    pub fn edit(&mut self, what: Edit) {
        if self.draft.is_measured {
            self.propose_slot_moves();
        }
        self.draft.change(&mut self.random, self.members.len(), what);
        self.hand_in();
    }

    /// The operator changes just this.
    pub fn propose(&mut self, change: impl FnOnce(&mut Draft)) {
        change(&mut self.draft);
        self.draft.version += 1;
        self.hand_in();
    }

    /// Finishes an upgrade. Nodes learn of it one by one, so for a while leaders use either feature level.
    pub fn raise_level(&mut self) {
        self.decide(&CatalogCommand::Raise { level: Level::NEWEST, version: self.catalog.version });
    }

    fn hand_in(&mut self) {
        let nodes = self.members.len();
        let text = self.draft.text(nodes);
        self.tell(|| format!("edited: {text}"));
        let outcome = self.decide(&self.catalog.proposal(text, "simulation"));
        assert!(matches!(outcome, CatalogOutcome::Accepted { .. }), "{outcome:?}");
        if self.draft.is_measured {
            self.propose_slot_moves();
        }
    }

    /// Applies a command to the catalog.
    pub fn decide(&mut self, command: &CatalogCommand) -> CatalogOutcome {
        let mut catalog = Catalog::clone(&self.catalog);
        let outcome = catalog.apply(command);
        if matches!(outcome, CatalogOutcome::Accepted { .. }) {
            if !self.has_all_slots {
                hand_over_unused(&mut catalog);
            }
            catalog.validate().expect("a catalog that keeps its invariants");
            self.tell(|| format!("catalog {}: {command:?}", catalog.revision));
            self.catalog = Arc::new(catalog);
        }
        outcome
    }

    /// Whether a node can exchange messages with the catalog.
    fn reaches_catalog(&self, node: usize) -> bool {
        let hears = |other: usize| {
            let (here, there) = (Host::Node(node), Host::Node(other));
            self.members[other].running.is_some()
                && !self.blocks.contains_key(&(here, there))
                && !self.blocks.contains_key(&(there, here))
        };
        self.neighbours(node).into_iter().any(hears)
    }

    /// Occasionally syncs a node with the catalog. An error comes from the node's disk.
    pub fn follow_catalog(&mut self, node: usize) -> Result<(), String> {
        if self.random.below(FOLLOW_TICKS) > 0 || !self.reaches_catalog(node) {
            return Ok(());
        }
        self.hear_catalog(node)
    }

    /// Gives a node an edit as soon as it is accepted.
    pub fn hear_at_once(&mut self, node: usize) {
        if !self.reaches_catalog(node) {
            return;
        }
        match self.hear_catalog(node) {
            Ok(()) => self.running(node).scheduler.wake(Task::Main),
            Err(error) => self.died(node, &error),
        }
        self.run_tasks(node);
    }

    /// Gives a node the newest revision, if it can reach the catalog, and sends its reports.
    fn hear_catalog(&mut self, node: usize) -> Result<(), String> {
        let world = Arc::clone(&self.catalog);
        let is_deaf = self.deaf.contains(&node);
        let running = self.members[node].running.as_mut().expect("it follows");
        if world.revision > running.supervisor.revision() && !is_deaf {
            running.supervisor.adopt_catalog(world);
        }
        self.act(node)?;
        self.link_up(node);
        for command in self.reports(node) {
            let before = Arc::clone(&self.catalog);
            self.decide(&command);
            if let CatalogCommand::RecordMembers { shard, index, .. } = command {
                self.note_dropped(&before, shard, index);
            }
        }
        Ok(())
    }

    /// Records the replicas that a membership report removed from the catalog. They are destroyed from now on.
    fn note_dropped(&mut self, before: &Catalog, shard: ShardId, at: LogIndex) {
        let all = |catalog: &Catalog| -> Vec<ReplicaId> {
            catalog
                .shard(shard)
                .into_iter()
                .flat_map(|record| record.all_replicas())
                .map(|replica| replica.id)
                .collect()
        };
        let kept = all(&self.catalog);
        all(before).into_iter().filter(|id| !kept.contains(id)).for_each(|id| self.invariants.dropped(shard, id, at));
    }

    /// Does what the node's copy of the catalog asks for.
    pub fn act(&mut self, node: usize) -> Result<(), String> {
        let member = &mut self.members[node];
        let running = member.running.as_mut().expect("it acts");
        let Some(catalog) = running.supervisor.catalog().cloned() else { return Ok(()) };
        if running.supervisor.memory().has_disk() {
            running.supervisor.memory().limit(member.memory_bytes);
        }
        let is_kept = running.home.keep_catalog(&catalog).map_err(|e| e.to_string())?;
        if running.home.level() != running.supervisor.level() {
            running.supervisor.adopt_level(running.home.level());
        }
        if !is_kept {
            return Ok(());
        }
        let listed = |shard, id| catalog.shard(shard).is_some_and(|record| record.all_replicas().any(|r| r.id == id));
        for (shard, id) in running.supervisor.replica_ids().filter(|(shard, id)| !listed(*shard, *id)) {
            if running.removals.insert(shard) {
                running.supervisor.remove_replica(shard, id);
            }
        }
        for (shard, record) in catalog.replicas_on(&member.name).filter(|(shard, _)| shard.id != ShardId::CATALOG) {
            if running.supervisor.replica_id(shard.id).is_some() || running.removals.contains(&shard.id) {
                continue;
            }
            let born_here = shard.birth.iter().any(|birth| birth.id == record.id);
            let made = if born_here {
                running.home.give_birth(&catalog, shard, record.id)
            } else {
                running.home.newcomer(shard, record.id)
            };
            let mut replica = match made {
                Ok(replica) => replica,
                Err(NodeDataError::OtherReplica { .. }) => {
                    running.destroy_leftover(shard.id);
                    continue;
                }
                Err(NodeDataError::Storage(error)) if error.is_out_of_space() => continue,
                Err(error) => return Err(error.to_string()),
            };
            if shard.birth[0].id == record.id {
                replica.group_mut().campaign();
            }
            running.supervisor.add_replica(replica);
        }
        Ok(())
    }

    /// A node's reports to the catalog about the shards that it leads.
    fn reports(&self, node: usize) -> Vec<CatalogCommand> {
        let engines = self.members[node].running.as_ref().expect("it follows").data_engines();
        let engines = engines.filter_map(|engine| Some((engine, engine.catalog()?)));
        engines.flat_map(|(engine, catalog)| engine.replicas().flat_map(|it| reports::due(it, catalog))).collect()
    }

    /// The differences between the newest file and the cluster's state.
    pub fn unsettled(&self) -> Vec<String> {
        let mut left = Vec::new();
        for shard in self.catalog.data_shards() {
            if shard.closing {
                left.push(format!("shard {} is closing", shard.id));
            }
            left.extend(shard.leaving.iter().map(|r| format!("replica {} leaves shard {}", r.id, shard.id)));
        }
        for slot in used_slots() {
            let (owner, target) = (self.catalog.owner(slot).id, self.catalog.target(slot));
            // The shard may have advanced without the catalog knowing.
            let keyspace =
                self.leader(owner).and_then(|node| self.members[node].running.as_ref()?.replica(owner)?.keyspace());
            if owner != target || keyspace.and_then(|keyspace| keyspace.owns(slot)).is_none() {
                left.push(format!("slot {slot} is at {owner} and not at {target}"));
            }
        }
        left
    }
}

/// The slots of the workload.
pub fn used_slots() -> Vec<Slot> {
    let mut slots: Vec<Slot> = workload::tags().map(|(_, tag)| Slot::of_key(tag.as_bytes())).collect();
    slots.extend(workload::SPREAD.selection(1).database.home());
    slots.push(super::workloads::cross_shard::script_slot());
    slots.sort_unstable();
    slots.dedup();
    slots
}

/// Slots without workload keys are in no shard's state, so their moves complete immediately.
fn hand_over_unused(catalog: &mut Catalog) {
    let used = used_slots();
    let mut slots: Vec<SlotRange> = Vec::new();
    for slot in Slot::all() {
        let known = *catalog.range_of(slot);
        let (owner, epoch) = if used.binary_search(&slot).is_ok() {
            (known.owner, known.epoch)
        } else {
            (catalog.target(slot), Epoch(1))
        };
        match slots.last_mut().filter(|last| (last.owner, last.epoch) == (owner, epoch)) {
            Some(last) => last.last = slot.number(),
            None => slots.push(SlotRange { first: slot.number(), last: slot.number(), owner, epoch }),
        }
    }
    catalog.slots = slots;
}
