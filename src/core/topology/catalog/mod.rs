//! The catalog: the cluster's replicated metadata (docs/internals/membership.md). It is the state machine of shard 0, and every process
//! routes by a read-only copy of it.
//!
//! Invariants, checked on every deserialization: `slots` and `targets` each cover all slots once, in order; every referenced owner, node
//! and ID exists; every ID is below the next one to be allocated; a node holds at most one replica of a shard.
//!
//! `founding` creates the catalog. `decision` applies changes, which come from files (`acceptance`), shard leaders (`reports`), nodes
//! (`registration`) and the planners (`autopilot`, `slots`).

mod acceptance;
pub mod autopilot;
pub mod backups;
pub mod decision;
pub mod events;
mod founding;
mod links;
pub mod memory;
pub mod planned_moves;
pub mod recovery;
mod registration;
mod reports;
mod slot_owners;
pub mod slots;

use std::collections::{BTreeMap, BTreeSet};
use std::fmt;

use serde::{Deserialize, Deserializer, Serialize, Serializer};

use super::assignment::TargetRange;
use super::config::{
    AccessConfig, BalanceConfig, CATALOG_NAME, NodeConfig, ShardSettings, ShardsConfig, UserList, check_name,
};
use super::{
    ClusterId, DatabaseSet, Epoch, HostPort, Incarnation, Level, LogIndex, NodeName, ReplicaId, Revision, SLOT_COUNT,
    ShardId, ShardName, Slot, Spread,
};
use autopilot::AutopilotRecord;
use backups::{BackupRecord, RefusedBackup};
use events::EventsRecord;
use memory::MemoryRecord;
use recovery::RecoveryRun;
pub use slot_owners::SlotOwners;

/// A node as the catalog knows it.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct NodeRecord {
    /// `host:port`.
    pub addr: String,
    /// The zone, for placement and nearest reads.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub zone: Option<String>,
    /// The machine that it runs on, if the file specifies one.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub host: Option<String>,
    /// Its weight in leader balancing. Zero means that it should lead nothing.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub weight: u32,
    /// Its share of the replicas. Zero means that it gets no automatic ones.
    #[serde(default = "one", skip_serializing_if = "is_one")]
    pub capacity: u32,
    /// The only incarnation that may act under this name. `None` until the node first registers.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub incarnation: Option<Incarnation>,
    /// The node was removed from the file. Its record and address are kept until it has no replicas.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub leaving: bool,
    /// Leaders move off this node, and it is elected only if necessary.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub evicted: bool,
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_one(weight: &u32) -> bool {
    *weight == 1
}

#[expect(clippy::trivially_copy_pass_by_ref, reason = "serde passes a reference")]
const fn is_never(revision: &Revision) -> bool {
    revision.0 == 0
}

const fn one() -> u32 {
    1
}

impl NodeRecord {
    /// The record for a node in the file, without an incarnation.
    pub fn of(node: &NodeConfig) -> Self {
        Self {
            addr: node.addr.to_string(),
            zone: node.zone.clone(),
            host: node.host.clone(),
            weight: node.weight,
            capacity: node.capacity,
            incarnation: None,
            leaving: false,
            evicted: false,
        }
    }

    /// The machine that it runs on: the configured host, or else the host of its address.
    pub fn host(&self) -> String {
        let host = self.host.clone();
        host.or_else(|| self.addr.parse().ok().map(|addr: HostPort| addr.host())).unwrap_or_else(|| self.addr.clone())
    }
}

/// A replica as allocated by the catalog.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ReplicaRecord {
    /// Its ID in the Raft group, which is never reused.
    pub id: ReplicaId,
    pub node: NodeName,
}

/// A run of slots of one owner.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotRange {
    pub first: u16,
    /// The last slot, included.
    pub last: u16,
    pub owner: ShardId,
    pub epoch: Epoch,
}

/// A shard, or (with id 0 and name `catalog`) the catalog itself.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardRecord {
    /// The ID of its Raft group, which is never reused.
    pub id: ShardId,
    /// Its label in `shards.toml`.
    pub name: ShardName,
    /// Its other settings from the file.
    #[serde(flatten)]
    pub settings: ShardSettings,
    /// The desired replicas.
    pub replicas: Vec<ReplicaRecord>,
    /// The initial membership of the Raft group, which never changes.
    pub birth: Vec<ReplicaRecord>,
    /// The slots that the group is bootstrapped with.
    pub birth_slots: Vec<SlotRange>,
    /// The shard was removed from the file. It gives its slots away, and its record is deleted when it has none. Another shard may reuse
    /// its name in the meantime.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub closing: bool,
    /// Removed replicas that may still be members of the group.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub leaving: Vec<ReplicaRecord>,
    /// The revision at which the latest replica started leaving. Membership reports based on older revisions cannot confirm the removal.
    #[serde(default)]
    pub leaving_since: Revision,
    /// The position of the shard's log at which its members were last reported.
    #[serde(default)]
    pub members_at: LogIndex,
    /// Set if it replaces a lost shard: the recovery whose snapshot it is bootstrapped from.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub seeded: Option<RecoveryRun>,
}

/// The cluster's replicated metadata. Serialized as JSON in the catalog's log, its snapshots, and on the wire.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(remote = "Self")]
pub struct Catalog {
    pub cluster: ClusterId,
    /// Raised by every change of the catalog.
    pub revision: Revision,
    /// The version of the accepted `shards.toml`.
    pub version: u64,
    /// The accepted `shards.toml`, as it was proposed.
    pub config_text: String,
    /// The seed of key hashes (SCAN positions).
    pub seed: u64,
    pub nodes: BTreeMap<NodeName, NodeRecord>,
    /// Shards, the catalog's own group first, then by id.
    pub shards: Vec<ShardRecord>,
    /// The highest known owner and epoch of all slots, in order and without gaps.
    pub slots: Vec<SlotRange>,
    /// The target owner of each slot, in order and without gaps. Computed from the weights when they were accepted.
    #[serde(default)]
    pub targets: Vec<TargetRange>,
    /// The moves to those targets when they were set, in the order of their slots.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub planned_moves: Vec<planned_moves::PlannedMove>,
    pub next_shard: ShardId,
    pub next_replica: ReplicaId,
    /// Incarnations that are permanently fenced off, because their disks were replaced or their nodes removed.
    #[serde(default, skip_serializing_if = "BTreeSet::is_empty")]
    pub retired: BTreeSet<Incarnation>,
    /// The security requirements for connections.
    #[serde(default, skip_serializing_if = "AccessConfig::is_open")]
    pub access: AccessConfig,
    /// Whether links need the secret on loopback too, because a user has a password.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub guards_loopback: bool,
    #[serde(default)]
    pub balance: BalanceConfig,
    #[serde(default, skip_serializing_if = "Spread::is_default")]
    pub spread: Spread,
    /// The databases that are about to change between spread and whole. While there are any, all writes are paused.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub respreading: Option<DatabaseSet>,
    /// The step limit of scripts, unless it is the default.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub script_steps: Option<u32>,
    /// The cluster's feature level. All processes support it, and it determines what may be logged, sent and stored. It is below
    /// [the one served](Level::served) until the leader has raised the catalog of an old release.
    #[serde(default, skip_serializing_if = "Level::is_first")]
    pub level: Level,
    /// The revision at which the feature level was last raised.
    #[serde(default, skip_serializing_if = "is_never")]
    pub raised: Revision,
    #[serde(default, skip_serializing_if = "MemoryRecord::is_unset")]
    pub memory: MemoryRecord,
    #[serde(default, skip_serializing_if = "EventsRecord::is_unset")]
    pub events: EventsRecord,
    /// Only proxies of 0.9.0 read this. It tells them to refuse `CLUSTER INFO` outside database 0.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_standalone_databases: bool,
    /// The cluster whose backup this one was restored from. Its first shards are bootstrapped from the snapshots of `pontoon restore`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub restored_from: Option<ClusterId>,
    /// The continuous backups and the newest one-off backup, by destination.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub backups: Vec<BackupRecord>,
    /// The backups that this cluster may take over only with `--force`, newest first.
    #[serde(default, skip_serializing_if = "Vec::is_empty")]
    pub refused_backups: Vec<RefusedBackup>,
    /// The recovery that may upload snapshots, until it has replaced its shards.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub recovery: Option<RecoveryRun>,
    #[serde(default, skip_serializing_if = "AutopilotRecord::is_unused")]
    pub autopilot: AutopilotRecord,
}

impl Serialize for Catalog {
    fn serialize<S: Serializer>(&self, serializer: S) -> Result<S::Ok, S::Error> {
        Self::serialize(self, serializer)
    }
}

impl<'de> Deserialize<'de> for Catalog {
    fn deserialize<D: Deserializer<'de>>(deserializer: D) -> Result<Self, D::Error> {
        let mut catalog = Self::deserialize(deserializer)?;
        if catalog.targets.is_empty() {
            // The catalog was written by a release without slot migration.
            catalog.targets = catalog.slots.iter().map(SlotRange::as_target).collect();
        }
        catalog.validate().map_err(serde::de::Error::custom)?;
        Ok(catalog)
    }
}

/// A catalog could not be decoded: the JSON is invalid, has the wrong shape, or breaks an invariant.
#[derive(Debug, thiserror::Error)]
#[error("not a catalog: {0}")]
pub struct CatalogError(#[from] serde_json::Error);

impl ShardRecord {
    pub fn replica(&self, id: ReplicaId) -> Option<&ReplicaRecord> {
        self.replicas.iter().find(|r| r.id == id)
    }

    /// The replicas that may be members of the group: the desired ones, then the leaving ones.
    pub fn all_replicas(&self) -> impl Iterator<Item = &ReplicaRecord> {
        self.replicas.iter().chain(&self.leaving)
    }

    /// The replica's unique index among the shard's replicas.
    pub fn place(&self, id: ReplicaId) -> usize {
        self.all_replicas().position(|r| r.id == id).unwrap_or(self.replicas.len() + self.leaving.len())
    }

    /// The desired replica on this node.
    pub fn replica_on(&self, node: &NodeName) -> Option<&ReplicaRecord> {
        self.replicas.iter().find(|r| r.node == *node)
    }

    /// The replica on this node, even if it is leaving.
    pub fn any_replica_on(&self, node: &NodeName) -> Option<&ReplicaRecord> {
        self.all_replicas().find(|r| r.node == *node)
    }
}

impl SlotRange {
    pub const fn slot_count(&self) -> u32 {
        self.last as u32 - self.first as u32 + 1
    }

    /// A target range that keeps these slots with their current owner.
    pub const fn as_target(&self) -> TargetRange {
        TargetRange { first: self.first, last: self.last, shard: self.owner }
    }

    /// Its slots in order.
    pub fn slots(&self) -> impl Iterator<Item = Slot> + use<> {
        (self.first..=self.last).filter_map(Slot::new)
    }
}

impl Catalog {
    pub fn catalog_shard(&self) -> &ShardRecord {
        &self.shards[0]
    }

    /// All groups but the catalog's.
    pub fn data_shards(&self) -> &[ShardRecord] {
        &self.shards[1..]
    }

    pub fn shard(&self, id: ShardId) -> Option<&ShardRecord> {
        // Shards are in order of their IDs, which are consecutive until one is retired.
        let usual = self.shards.get(id.0 as usize).filter(|shard| shard.id == id);
        usual.or_else(|| Some(&self.shards[self.shards.binary_search_by_key(&id, |shard| shard.id).ok()?]))
    }

    /// A shard's display name, or its ID if the shard is unknown.
    pub fn label_of(&self, id: ShardId) -> String {
        self.shard(id).map_or_else(|| id.to_string(), |shard| shard.name.to_string())
    }

    /// The shard with this name, ignoring closing shards.
    pub fn shard_named(&self, name: &ShardName) -> Option<&ShardRecord> {
        self.shards.iter().find(|s| s.name == *name && !s.closing)
    }

    pub fn range_of(&self, slot: Slot) -> &SlotRange {
        &self.slots[self.slots.partition_point(|range| range.last < slot.number())]
    }

    pub fn owner(&self, slot: Slot) -> &ShardRecord {
        self.shard(self.range_of(slot).owner).expect("owners exist")
    }

    pub fn target(&self, slot: Slot) -> ShardId {
        self.targets[self.targets.partition_point(|range| range.last < slot.number())].shard
    }

    /// The ranges that this shard owns, according to this copy, and must give away, in order and with their target owners.
    pub fn moves_wanted(&self, shard: ShardId) -> Vec<TargetRange> {
        let mut moves: Vec<TargetRange> = Vec::new();
        for owned in self.slots.iter().filter(|range| range.owner == shard) {
            let from = self.targets.partition_point(|target| target.last < owned.first);
            let wanted = self.targets[from..].iter().take_while(|target| target.first <= owned.last);
            for target in wanted.filter(|target| target.shard != shard) {
                let (first, last) = (target.first.max(owned.first), target.last.min(owned.last));
                match moves.last_mut() {
                    Some(run) if run.shard == target.shard && run.last + 1 == first => run.last = last,
                    _ => moves.push(TargetRange { first, last, shard: target.shard }),
                }
            }
        }
        moves
    }

    pub fn target_count(&self, shard: ShardId) -> u32 {
        self.targets.iter().filter(|range| range.shard == shard).map(TargetRange::slot_count).sum()
    }

    pub fn slot_count(&self, shard: ShardId) -> u32 {
        self.slots.iter().filter(|range| range.owner == shard).map(SlotRange::slot_count).sum()
    }

    pub fn addr(&self, node: &NodeName) -> Option<&str> {
        self.nodes.get(node).map(|record| record.addr.as_str())
    }

    /// The replicas on this node with their shards, including leaving replicas.
    pub fn replicas_on(&self, node: &NodeName) -> impl Iterator<Item = (&ShardRecord, &ReplicaRecord)> {
        self.shards.iter().filter_map(move |shard| shard.any_replica_on(node).map(|replica| (shard, replica)))
    }

    /// Whether another revision differs only in the owners of slots.
    pub fn is_same_but_for_slots(&self, other: &Self) -> bool {
        let Self {
            cluster,
            version,
            config_text,
            seed,
            nodes,
            shards,
            targets,
            next_shard,
            next_replica,
            retired,
            access,
            guards_loopback,
            balance,
            spread,
            respreading,
            script_steps,
            level,
            raised,
            memory,
            events,
            backups,
            refused_backups,
            recovery,
            autopilot,
            restored_from: _,
            has_standalone_databases: _,
            slots: _,
            planned_moves: _,
            revision: _,
        } = self;
        (cluster, version, config_text, seed, nodes, balance)
            == (&other.cluster, &other.version, &other.config_text, &other.seed, &other.nodes, &other.balance)
            && (shards, targets, retired) == (&other.shards, &other.targets, &other.retired)
            && (next_shard, next_replica, memory) == (&other.next_shard, &other.next_replica, &other.memory)
            && (spread, level, raised, access) == (&other.spread, &other.level, &other.raised, &other.access)
            && (script_steps, backups, recovery) == (&other.script_steps, &other.backups, &other.recovery)
            && *refused_backups == other.refused_backups
            && *guards_loopback == other.guards_loopback
            && *respreading == other.respreading
            && *events == other.events
            && *autopilot == other.autopilot
    }

    /// The JSON of the catalog's log, snapshots and copies.
    pub fn encode(&self) -> Vec<u8> {
        serde_json::to_vec(self).expect("names and numbers are JSON")
    }

    /// Decodes and validates the output of [`encode`](Self::encode).
    pub fn decode(bytes: &[u8]) -> Result<Self, CatalogError> {
        Ok(serde_json::from_slice(bytes)?)
    }

    /// Checks the invariants and describes the first violation.
    ///
    /// The accepted text need not be valid any more: a later release may have other rules.
    pub fn validate(&self) -> Result<(), String> {
        if self.level > Level::NEWEST {
            let (theirs, mine) = (self.level, Level::NEWEST);
            return Err(format!(
                "the cluster is at level {theirs}, and this release understands {mine}: run a newer one"
            ));
        }
        self.validate_nodes()?;
        self.validate_shards()?;
        self.validate_slots()?;
        self.validate_targets()?;
        match self.accepted() {
            Some(config) if config.version != self.version => {
                damaged(format!("version {} with the text of version {}", self.version, config.version))
            }
            _ => Ok(()),
        }
    }

    /// Whether no key may be evicted yet. The cluster has counted prices so far, and its nodes, which count footprints, may be over their
    /// limits through no fault of its clients.
    pub fn pauses_eviction(&self) -> bool {
        self.level < super::history::FOOTPRINTS_FROM && !crate::planted::is(crate::planted::Bug::EvictsBeforeRaise)
    }

    /// Parses the accepted `shards.toml`. Returns `None` if it is invalid under this release's rules.
    pub fn accepted(&self) -> Option<ShardsConfig> {
        ShardsConfig::parse(&self.config_text, "shards.toml").ok()
    }

    /// The accepted users, or `None` if the file may define users that this release cannot parse.
    pub fn users(&self) -> Option<UserList> {
        self.accepted().map(|config| config.users).or_else(|| self.level.is_first().then(UserList::default))
    }

    fn validate_nodes(&self) -> Result<(), String> {
        for (name, record) in &self.nodes {
            if let Err(rule) = check_name(name.as_str()) {
                return damaged(format!("node {name:?}: {rule}"));
            }
            if let Err(reason) = record.addr.parse::<HostPort>() {
                return damaged(format!("node {name}: {reason}"));
            }
            if record.incarnation.is_some_and(|incarnation| self.retired.contains(&incarnation)) {
                return damaged(format!("node {name} has an incarnation that was retired"));
            }
        }
        Ok(())
    }

    fn validate_shards(&self) -> Result<(), String> {
        let (mut names, mut replicas) = (BTreeSet::new(), BTreeSet::new());
        let mut next = ShardId::CATALOG;
        if self.shards.first().is_none_or(|s| s.id != ShardId::CATALOG || s.name.as_str() != CATALOG_NAME) {
            return damaged("the catalog's own group is missing");
        }
        if self.shards[0].closing {
            return damaged("the catalog's own group is closing");
        }
        for shard in &self.shards {
            let (id, name) = (shard.id, &shard.name);
            if id < next || id >= self.next_shard {
                return damaged(format!("shard {id} is out of order or was never allocated"));
            }
            next = id.next();
            if check_name(name.as_str()).is_err() || !(shard.closing || names.insert(name)) {
                return damaged(format!("shard {id} has the name {name:?}"));
            }
            if shard.replicas.is_empty() || shard.birth.is_empty() {
                return damaged(format!("shard {id} has no replicas"));
            }
            self.validate_replicas(shard, &mut replicas)?;
            let born_elsewhere = |range: &SlotRange| range.owner != id || range.first > range.last || !in_space(range);
            if shard.birth_slots.iter().any(born_elsewhere) {
                return damaged(format!("shard {id} was bootstrapped with slots that are not its own"));
            }
        }
        Ok(())
    }

    fn validate_replicas(&self, shard: &ShardRecord, seen: &mut BTreeSet<ReplicaId>) -> Result<(), String> {
        let given_out = |replica: &ReplicaRecord| replica.id.0 > 0 && replica.id < self.next_replica;
        let mut nodes = BTreeSet::new();
        for replica in shard.all_replicas() {
            if !given_out(replica) || !seen.insert(replica.id) {
                return damaged(format!(
                    "replica {} of shard {} is a duplicate or was never allocated",
                    replica.id, shard.id
                ));
            }
            if !self.nodes.contains_key(&replica.node) || !nodes.insert(&replica.node) {
                return damaged(format!("replica {} of shard {} is on node {:?}", replica.id, shard.id, replica.node));
            }
        }
        match shard.birth.iter().find(|replica| !given_out(replica)) {
            Some(replica) => {
                damaged(format!("initial replica {} of shard {} was never allocated", replica.id, shard.id))
            }
            None => Ok(()),
        }
    }

    fn validate_slots(&self) -> Result<(), String> {
        let mut next = 0;
        for range in &self.slots {
            if usize::from(range.first) != next || range.last < range.first || !in_space(range) {
                return damaged(format!("slots {} to {} do not follow {next}", range.first, range.last));
            }
            next = usize::from(range.last) + 1;
            if range.owner == ShardId::CATALOG || self.shard(range.owner).is_none() {
                return damaged(format!("slot {} belongs to shard {}, which does not exist", range.first, range.owner));
            }
            if range.epoch.0 == 0 {
                return damaged(format!("slot {} has epoch {}, which was never allocated", range.first, range.epoch));
            }
        }
        if next == SLOT_COUNT { Ok(()) } else { damaged(format!("the slots end at {next}")) }
    }

    fn validate_targets(&self) -> Result<(), String> {
        let mut next = 0;
        for range in &self.targets {
            if usize::from(range.first) != next || range.last < range.first || usize::from(range.last) >= SLOT_COUNT {
                return damaged(format!("targets {} to {} do not follow {next}", range.first, range.last));
            }
            next = usize::from(range.last) + 1;
            let takes = |shard: &ShardRecord| !shard.closing && shard.id != ShardId::CATALOG;
            if !self.shard(range.shard).is_some_and(takes) {
                return damaged(format!(
                    "slot {} is assigned to shard {}, which accepts no slots",
                    range.first, range.shard
                ));
            }
        }
        if next == SLOT_COUNT { Ok(()) } else { damaged(format!("the targets end at {next}")) }
    }
}

fn in_space(range: &SlotRange) -> bool {
    usize::from(range.last) < SLOT_COUNT
}

fn damaged<T>(what: impl fmt::Display) -> Result<T, String> {
    Err(format!("damaged: {what}"))
}
