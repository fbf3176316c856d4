//! Applies an accepted `shards.toml` to the catalog.
//!
//! Removal is never immediate. A removed shard is *closing* until it owns no slots, a replica is *leaving* until its group is known to
//! have dropped it, and a node keeps its record and address until it has no replicas. `reports` completes each of these. A later file may
//! restore a leaving replica or node, which then keeps its identity. A closing shard never returns: its name is free at once for a new one.
//!
//! A leaving replica still serves requests. A removed node can restart while it has replicas, at the address in its
//! stored catalog, because draining may wait long for room and its shards still need its vote.

use std::collections::BTreeSet;

use super::planned_moves::MoveKind;
use crate::planted::{self, Bug};
use crate::topology::assignment::assign_keeping;
use crate::topology::compact::CompactSort;
use crate::topology::config::Risk;
use crate::topology::config::SCRIPT_STEPS_DEFAULT;
use crate::topology::history::DATABASES_FROM;
use crate::topology::placement::FirstMembers;
use crate::topology::{
    Catalog, Database, NodeName, NodeRecord, ReplicaRecord, ShardConfig, ShardId, ShardName, ShardSettings,
    ShardsConfig, Slot,
};

impl Catalog {
    pub(super) fn accept(&mut self, wanted: &ShardsConfig, shards: &[ShardConfig]) {
        let is_forced = wanted.confirms(Risk::OverLimit, self.version);
        let kind = if is_forced { MoveKind::Forced } else { MoveKind::Edit };
        self.plan_moves(kind, |catalog| catalog.adopt_file(wanted, shards));
    }

    fn adopt_file(&mut self, wanted: &ShardsConfig, shards: &[ShardConfig]) {
        self.revision = self.revision.next();
        self.version = wanted.version;
        self.config_text = wanted.text.to_string();
        self.accept_access(wanted);
        self.balance = wanted.balance.clone();
        let was_measured = self.measured_placement().is_some();
        self.autopilot.placement = wanted.placement;
        let ends_measuring = was_measured && self.measured_placement().is_none();
        if ends_measuring {
            self.autopilot.bulks.clear();
        }
        self.spread = wanted.spread;
        self.respreading = None;
        self.script_steps = wanted.script_steps;
        self.accept_nodes(wanted);
        self.accept_memory(wanted.memory);
        let shares = self.shares();
        self.accept_shards(shards);
        self.shards[0].settings.automatic_voters = wanted.automatic_catalog();
        self.set_replicas(ShardId::CATALOG, &self.catalog_nodes(wanted));
        // Keep the current targets, and so any moves in progress, unless the weights changed.
        if self.shares() != shares || ends_measuring {
            self.divide_again(&shares);
        }
        self.drop_empty_nodes();
    }

    /// Computes the targets for the present weights. `before` has the earlier ones.
    fn divide_again(&mut self, before: &[(ShardId, u32)]) {
        let is_measured = self.measured_placement().is_some() && !planted::is(Bug::EditResetsSlots);
        let shares = if is_measured { self.measured_shares(before) } else { self.shares() };
        self.targets = assign_keeping(&self.slots, &shares, &self.homes());
    }

    /// The step limit of scripts, if the accepted file sets one. Catalogs do not store [`SCRIPT_STEPS_DEFAULT`], so this may parse the file.
    pub fn script_limit(&self) -> Option<u32> {
        let sets_default =
            || self.config_text.contains("steps") && self.accepted().is_some_and(|it| it.sets_script_steps);
        self.script_steps.or_else(|| sets_default().then_some(SCRIPT_STEPS_DEFAULT as u32))
    }

    /// The home slots of whole databases. Each may hold more data than all other slots together, so it must not move by chance.
    fn homes(&self) -> Vec<Slot> {
        self.spread.databases().filter(|_| self.level >= DATABASES_FROM).filter_map(Database::home).collect()
    }

    /// The shards that slots are divided over, with their weights.
    pub(super) fn shares(&self) -> Vec<(ShardId, u32)> {
        self.data_shards()
            .iter()
            .filter(|shard| !shard.closing)
            .map(|shard| (shard.id, shard.settings.weight))
            .collect()
    }

    fn accept_nodes(&mut self, wanted: &ShardsConfig) {
        for (name, record) in &mut self.nodes {
            record.leaving = wanted.node(name).is_none();
        }
        for node in &wanted.nodes {
            let known = self.nodes.get(&node.name);
            let (incarnation, evicted) = known.map_or((None, false), |record| (record.incarnation, record.evicted));
            let record = NodeRecord { incarnation, evicted, ..NodeRecord::of(node) };
            self.nodes.insert(node.name.clone(), record);
        }
    }

    /// All shards of a file: those with a table, and as many others as `[placement]` asks for. Automatic ones have no nodes here.
    pub(in crate::topology) fn wanted_shards(&self, wanted: &ShardsConfig) -> Vec<ShardConfig> {
        let Some(placement) = wanted.placement else { return wanted.shards.clone() };
        let (before, open) = (self.accepted(), self.data_shards().iter().filter(|shard| !shard.closing));
        let mut others: Vec<&ShardName> = open.map(|it| &it.name).filter(|it| wanted.shard(it).is_none()).collect();
        // The last ones close first: those whose tables this edit deletes, and before them the newest.
        others.compact_sort_by_key(|name| before.as_ref().is_some_and(|before| before.shard(name).is_some()));
        let settings = ShardSettings { weight: 1, automatic_voters: Some(placement.replicas) };
        // The shards that the cluster has added stay.
        let count = placement.allowed_count(wanted.shards.len() + others.len());
        let others = others.into_iter().cloned().chain(self.fresh_shard_names(&wanted.shards));
        let others = others.map(|name| ShardConfig { name, nodes: Vec::new(), settings: settings.clone() });
        wanted.shards.iter().cloned().chain(others).take(count).collect()
    }

    /// The names that neither a shard nor one of these tables has.
    pub fn fresh_shard_names<'a>(&'a self, tables: &'a [ShardConfig]) -> impl Iterator<Item = ShardName> + 'a {
        let taken: BTreeSet<&ShardName> =
            self.shards.iter().map(|it| &it.name).chain(tables.iter().map(|it| &it.name)).collect();
        (1..).map(|number| ShardName::new(&format!("s{number}"))).filter(move |name| !taken.contains(name))
    }

    /// All shards of a file with their nodes. An automatic shard keeps those that it has. `None` if a new one has no valid first members.
    pub(super) fn placed_shards(&self, wanted: &ShardsConfig, first: &FirstMembers) -> Option<Vec<ShardConfig>> {
        let place = |shard: ShardConfig| {
            let nodes = match (shard.settings.automatic_voters, self.shard_named(&shard.name)) {
                (None, _) => return Some(shard),
                (Some(_), Some(known)) => known.replicas.iter().map(|replica| replica.node.clone()).collect(),
                (Some(voters), None) => {
                    let nodes = first.get(&shard.name).filter(|nodes| nodes.len() == voters)?;
                    let valid: BTreeSet<_> = nodes.iter().filter(|node| wanted.node(node).is_some()).collect();
                    (valid.len() == voters).then(|| nodes.clone())?
                }
            };
            Some(ShardConfig { nodes, ..shard })
        };
        self.wanted_shards(wanted).into_iter().map(place).collect()
    }

    fn accept_shards(&mut self, wanted: &[ShardConfig]) {
        for shard in self.shards.iter_mut().filter(|shard| shard.id != ShardId::CATALOG) {
            shard.closing |= wanted.iter().all(|other| other.name != shard.name);
        }
        for ShardConfig { name, nodes, settings } in wanted {
            match self.shards.iter_mut().find(|shard| shard.name == *name && !shard.closing) {
                Some(shard) => {
                    shard.settings = settings.clone();
                    let id = shard.id;
                    self.set_replicas(id, nodes);
                }
                None => self.add_shard(name.clone(), settings.clone(), nodes),
            }
        }
    }

    /// The nodes that should host the catalog: those that the file lists for it. If it lists none, the current members that are still in
    /// the file, topped up with the file's first nodes. With `[placement]`, the current members stay until the planner moves them.
    pub fn catalog_nodes(&self, wanted: &ShardsConfig) -> Vec<NodeName> {
        if let Some(named) = &wanted.catalog_nodes {
            return named.clone();
        }
        let count = wanted.catalog_members().len();
        let present = self.catalog_shard().replicas.iter().map(|replica| &replica.node);
        if wanted.placement.is_some() {
            return present.cloned().collect();
        }
        let kept: Vec<_> = present.filter(|node| wanted.node(node).is_some()).collect();
        let others = wanted.nodes.iter().map(|node| &node.name).filter(|node| !kept.contains(node));
        kept.iter().copied().chain(others).take(count).cloned().collect()
    }

    /// Places a replica on each of the nodes, reusing an existing one if possible. All other replicas are marked as leaving.
    pub(super) fn set_replicas(&mut self, shard: ShardId, nodes: &[NodeName]) {
        let Some(at) = self.shards.iter().position(|s| s.id == shard) else { return };
        let wanted = nodes.iter().map(|node| match self.shards[at].any_replica_on(node).cloned() {
            Some(replica) => replica,
            None => self.new_replica(node),
        });
        let wanted: Vec<ReplicaRecord> = wanted.collect();
        let record = &mut self.shards[at];
        let is_wanted = |replica: &ReplicaRecord| wanted.contains(replica);
        if record.replicas.iter().any(|replica| !is_wanted(replica)) {
            record.leaving_since = self.revision;
        }
        record.leaving = record.all_replicas().filter(|replica| !is_wanted(replica)).cloned().collect();
        record.replicas = wanted;
    }

    /// Drops removed nodes that have no replicas left, and retires their incarnations so that a reused name cannot revive the old data.
    pub(super) fn drop_empty_nodes(&mut self) {
        let in_use: BTreeSet<&NodeName> =
            self.shards.iter().flat_map(|shard| shard.all_replicas()).map(|replica| &replica.node).collect();
        let gone = self.nodes.extract_if(.., |name, record| record.leaving && !in_use.contains(name));
        self.retired.extend(gone.filter_map(|(_, record)| record.incarnation));
        self.autopilot.pauses.retain(|pause| pause.node.iter().all(|node| self.nodes.contains_key(node)));
    }
}
