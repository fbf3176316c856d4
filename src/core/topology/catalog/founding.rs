//! Bootstrapping: builds the first catalog from a `shards.toml`, for `pontoon init`.

use std::collections::{BTreeMap, BTreeSet};

use super::autopilot::AutopilotRecord;
use super::memory::MemoryRecord;
use crate::topology::assignment::apportion;
use crate::topology::config::CATALOG_NAME;
use crate::topology::{
    Catalog, ClusterId, Epoch, Incarnation, LogIndex, NodeName, NodeRecord, ReplicaId, ReplicaRecord, Revision,
    SLOT_COUNT, ShardConfig, ShardId, ShardName, ShardRecord, ShardSettings, ShardsConfig, SlotRange,
};

/// The initial ownership epoch of all slots.
const FIRST_EPOCH: Epoch = Epoch(1);

impl Catalog {
    /// Builds the catalog of a new cluster. Allocates IDs and divides the slots by weight, in file order.
    ///
    /// The catalog's own group starts with one voter, so that a single node can bootstrap it; its other members join later. Every other
    /// shard starts with all of its replicas.
    ///
    /// The cluster starts at the feature level that the file needs, which excludes any process that would ignore one of its keys.
    pub fn found(
        cluster: ClusterId,
        seed: u64,
        config: &ShardsConfig,
        incarnations: &BTreeMap<NodeName, Incarnation>,
    ) -> Self {
        let mut catalog = Self {
            cluster,
            revision: Revision(1),
            version: config.version,
            config_text: config.text.to_string(),
            seed,
            nodes: BTreeMap::new(),
            shards: Vec::new(),
            slots: Vec::new(),
            targets: Vec::new(),
            next_shard: ShardId::CATALOG,
            next_replica: ReplicaId(1),
            retired: BTreeSet::new(),
            access: config.access,
            guards_loopback: false,
            events: super::EventsRecord::default(),
            balance: config.balance.clone(),
            spread: config.spread,
            respreading: None,
            script_steps: config.script_steps,
            level: config.level,
            raised: Revision(0),
            memory: MemoryRecord::of_file(config.memory, Revision(0)),
            has_standalone_databases: false,
            restored_from: None,
            backups: Vec::new(),
            refused_backups: Vec::new(),
            recovery: None,
            planned_moves: Vec::new(),
            autopilot: AutopilotRecord { placement: config.placement, ..AutopilotRecord::default() },
        };
        for node in &config.nodes {
            let incarnation = incarnations.get(&node.name).copied();
            catalog.nodes.insert(node.name.clone(), NodeRecord { incarnation, ..NodeRecord::of(node) });
        }
        let settings = ShardSettings { weight: 0, automatic_voters: config.automatic_catalog() };
        catalog.add_shard(ShardName::new(CATALOG_NAME), settings, &config.first_catalog_members());
        catalog.shards[0].birth.truncate(1);
        let shards = catalog.placed_shards(config, &catalog.first_members_by_count(config));
        for ShardConfig { name, nodes, settings } in shards.expect("a valid file has nodes for all replicas") {
            catalog.add_shard(name, settings, &nodes);
        }
        catalog.divide_slots();
        catalog
    }

    /// Like [`found`](Self::found), for the data of a cluster that had grown to this many shards. It keeps them as far as `max_shards`
    /// allows.
    pub fn found_grown(
        cluster: ClusterId,
        seed: u64,
        config: &ShardsConfig,
        incarnations: &BTreeMap<NodeName, Incarnation>,
        shards: usize,
    ) -> Self {
        let mut grown = config.clone();
        if let Some(placement) = &mut grown.placement {
            placement.shards = placement.allowed_count(shards);
        }
        let mut catalog = Self::found(cluster, seed, &grown, incarnations);
        catalog.autopilot.placement = config.placement;
        catalog
    }

    /// Adds a shard without slots: a fresh id, and a fresh replica on each of the nodes.
    pub(in crate::topology) fn add_shard(&mut self, name: ShardName, settings: ShardSettings, nodes: &[NodeName]) {
        let replicas: Vec<_> = nodes.iter().map(|node| self.new_replica(node)).collect();
        self.shards.push(ShardRecord {
            id: self.next_shard,
            name,
            settings,
            birth: replicas.clone(),
            replicas,
            birth_slots: Vec::new(),
            closing: false,
            leaving: Vec::new(),
            leaving_since: Revision(0),
            members_at: LogIndex(0),
            seeded: None,
        });
        self.next_shard = self.next_shard.next();
    }

    /// A replica with an id that was never used.
    pub(super) fn new_replica(&mut self, node: &NodeName) -> ReplicaRecord {
        let id = self.next_replica;
        self.next_replica = id.next();
        ReplicaRecord { id, node: node.clone() }
    }

    fn divide_slots(&mut self) {
        let weights: Vec<u32> = self.shards.iter().map(|s| s.settings.weight).collect();
        let counts = self.shards.iter().zip(apportion(SLOT_COUNT as u32, &weights));
        let owners = Vec::from_iter(counts.flat_map(|(shard, count)| std::iter::repeat_n(shard.id, count as usize)));
        self.found_with_owners(&owners);
    }

    /// Sets the first owner of each slot, in a cluster that does not exist yet.
    pub fn found_with_owners(&mut self, owners: &[ShardId]) {
        self.slots.clear();
        let mut first = 0;
        for run in owners.chunk_by(|one, next| one == next) {
            let end = first + run.len() as u16;
            self.slots.push(SlotRange { first, last: end - 1, owner: run[0], epoch: FIRST_EPOCH });
            first = end;
        }
        self.targets = self.slots.iter().map(|range| range.as_target()).collect();
        for shard in &mut self.shards {
            shard.birth_slots = self.slots.iter().filter(|range| range.owner == shard.id).copied().collect();
        }
    }
}
