//! `shards.toml` as validated types: the desired state of a cluster (docs/internals/membership.md), or the groups of other servers that
//! serve as shards ([`GroupsConfig`]).
//!
//! Invariant: a [`ShardsConfig`] has passed every check that needs only the file. Checks against the cluster's current state (versions,
//! permitted changes) are made by the catalog when it applies a proposal.

mod access;
mod balance;
mod confirmation;
mod databases;
pub mod edit;
mod edit_placement;
pub mod edit_users;
mod error;
mod groups;
pub mod hosts;
mod invisible;
mod memory;
pub mod nearest;
mod parse;
mod placement;
mod reduction;
mod room;
mod scripts;
mod shard;
mod tables;
mod tarantool;
mod undo;
mod user;

use std::collections::{BTreeMap, BTreeSet};
use std::sync::Arc;

pub use access::{AccessConfig, ClientPolicy, LinkPolicy};
pub use balance::BalanceConfig;
pub use confirmation::{Confirmations, Risk, unconfirmed_opening};
pub use error::{ConfigError, LineColumn};
pub use groups::{
    GroupConfig, GroupKind, GroupsConfig, Login, Remapped, SERVERS_MAX, Secret, Sentinels, ServerTls, SlotRun,
    TlsTarget, listed,
};
pub use memory::{EvictionPolicy, MemoryConfig, Quotas, parse_bytes};
pub use nearest::nearest;
pub use placement::PlacementConfig;
pub use scripts::{SCRIPT_STEPS_DEFAULT, SCRIPT_STEPS_MAX, SCRIPT_STEPS_ON_FORK};
pub use shard::ShardSettings;
pub use tables::ChangedSetting;
pub use tarantool::{CallRoute, INFO_PROCEDURE, TarantoolConfig};
pub use user::{DEFAULT_USER, UserConfig, UserList};

use super::{HostPort, Level, NodeName, ShardName, Spread};
use crate::topology::compact::CollectMap;

pub const FILE_BYTES_MAX: usize = 1024 * 1024;
pub const NAME_BYTES_MAX: usize = 64;
pub const NODES_MAX: usize = 1024;
pub const SHARDS_MAX: usize = 1024;
/// The maximum number of replicas of a shard or of the catalog.
pub const REPLICAS_MAX: usize = 9;
/// The fewest replicas that survive a failure.
pub const REPLICAS_SAFE: usize = 3;
pub const WEIGHT_MAX: u32 = 1_000_000;
pub const NODE_WEIGHT_MAX: u32 = 1_000;
/// The reserved name of the catalog's own group.
pub const CATALOG_NAME: &str = "catalog";
const CATALOG_NODES_DEFAULT: usize = 3;
/// The cure for an edit of an outdated copy. Raising that copy's version instead would undo every edit that it lacks.
pub const REDO_ON_ACCEPTED: &str =
    "get the accepted file with `pontoon reshard show --output FILE`, and repeat your edit on it";
/// The same for an edit by hand, where the operator also sets the version.
pub const REDO_AND_RAISE: &str = "get the accepted file with `pontoon reshard show --output FILE`, repeat your edit on it, and raise `version` there";

/// A valid `shards.toml` of either kind.
#[derive(Clone, Debug)]
#[expect(clippy::large_enum_variant, reason = "a process has only a few files")]
pub enum ShardsFile {
    /// Shards on Pontoon's own nodes.
    Cluster(ShardsConfig),
    /// Shards that are groups of Redis or Tarantool servers.
    Groups(GroupsConfig),
}

impl ShardsFile {
    /// Parses a file's text. Fails with the first validation error in file order.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigError> {
        match Self::parse_known(text, file)? {
            Self::Cluster(ShardsConfig { beyond: Some(error), .. }) => Err(error),
            parsed => Ok(parsed),
        }
    }

    /// Parses a cluster's file that may be written for a later release, tolerating unknown keys.
    ///
    /// # Errors
    /// As for [`parse`](Self::parse), except that an unknown key is an error only if it looks like a misspelled required key.
    pub fn parse_known(text: &str, file: &str) -> Result<Self, ConfigError> {
        let parse = |text: &str| parse::parse_known(text, file);
        parse(text).map_err(|error| invisible::explain(error, text, |plain| parse(plain).err()))
    }

    /// Like [`parse`](Self::parse), but also fails if the file is too large or not UTF-8.
    pub fn parse_bytes(bytes: &[u8], file: &str) -> Result<Self, ConfigError> {
        Self::parse(text_of(bytes, file)?, file)
    }
}

/// Fails if the file is too large or not UTF-8.
pub fn text_of<'a>(bytes: &'a [u8], file: &str) -> Result<&'a str, ConfigError> {
    if bytes.len() > FILE_BYTES_MAX {
        return Err(ConfigError::too_large(file));
    }
    std::str::from_utf8(bytes).map_err(|error| {
        let valid = String::from_utf8_lossy(&bytes[..error.valid_up_to()]);
        ConfigError::at(file, LineColumn::of(&valid, valid.len()), "the file is not UTF-8 text".to_owned())
    })
}

impl ShardsFile {
    pub const fn version(&self) -> u64 {
        match self {
            Self::Cluster(config) => config.version,
            Self::Groups(config) => config.version,
        }
    }

    /// The security requirements for connections.
    pub const fn access(&self) -> AccessConfig {
        match self {
            Self::Cluster(config) => config.access,
            Self::Groups(config) => config.access,
        }
    }

    pub fn text(&self) -> &str {
        match self {
            Self::Cluster(config) => &config.text,
            Self::Groups(config) => &config.text,
        }
    }

    /// Fails if the file describes groups of servers. The error points to its `kind` key.
    pub fn cluster(self, file: &str) -> Result<ShardsConfig, ConfigError> {
        match self {
            Self::Cluster(config) => Ok(config),
            Self::Groups(groups) => Err(ConfigError::at(
                file,
                groups.kind_place,
                format!(
                    "the shards of this file are groups of {} servers, which proxies use directly: there are no \
                     nodes, nothing is created, and no data is moved",
                    groups.kind
                ),
            )),
        }
    }

    /// The `[tarantool]` table, which a file has if its shards are Tarantool groups.
    pub const fn tarantool(&self) -> Option<&Arc<TarantoolConfig>> {
        match self {
            Self::Groups(GroupsConfig { kind: GroupKind::Tarantool(table), .. }) => Some(table),
            _ => None,
        }
    }
}

impl From<ShardsConfig> for ShardsFile {
    fn from(config: ShardsConfig) -> Self {
        Self::Cluster(config)
    }
}

/// A valid `shards.toml` of a cluster of nodes.
#[derive(Clone, Debug)]
pub struct ShardsConfig {
    pub text: Arc<str>,
    /// Raised with every edit; at least 1.
    pub version: u64,
    /// The version that the edit was made from, where the file says so; lower than `version`.
    pub base: Option<u64>,
    pub confirmations: Confirmations,
    /// The nodes in the order of the file; at least one, names and addresses unique.
    pub nodes: Vec<NodeConfig>,
    /// The shards that have a table, in the order of the file; names unique. Without `placement` these are all: at least one, and one
    /// weight not 0.
    pub shards: Vec<ShardConfig>,
    pub placement: Option<PlacementConfig>,
    pub users: UserList,
    /// The nodes of the catalog, where the file names them.
    pub catalog_nodes: Option<Vec<NodeName>>,
    /// The security requirements for connections.
    pub access: AccessConfig,
    pub memory: MemoryConfig,
    /// Whether `limit` in `[memory]` is written with a unit.
    pub limit_has_unit: bool,
    pub balance: BalanceConfig,
    pub spread: Spread,
    /// The step limit of scripts, unless it is [`SCRIPT_STEPS_DEFAULT`].
    pub script_steps: Option<u32>,
    /// Whether the file sets a step limit, even that one.
    pub sets_script_steps: bool,
    /// The feature level that a cluster needs to accept the file: that of its newest key.
    pub level: Level,
    /// The first key that this release does not know. Such a file may still [be read](ShardsFile::parse_known) for its addresses, and is
    /// never proposed.
    pub beyond: Option<ConfigError>,
}

/// A `[[node]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct NodeConfig {
    pub name: NodeName,
    pub addr: HostPort,
    pub zone: Option<String>,
    /// The machine that it runs on. Defaults to the host of its address.
    pub host: Option<String>,
    /// Its weight in leader balancing. Zero means that it should lead nothing.
    pub weight: u32,
    /// Its share of the replicas. Zero means that it gets no automatic ones.
    pub capacity: u32,
}

/// A `[[shard]]`.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct ShardConfig {
    /// Its label.
    pub name: ShardName,
    /// The nodes of its replicas; all known, each once. Empty if the cluster places them.
    pub nodes: Vec<NodeName>,
    pub settings: ShardSettings,
}

impl ShardConfig {
    /// Whether both describe the same shard, ignoring the order of nodes.
    fn same_meaning(&self, other: &Self) -> bool {
        let Self { name, nodes, settings } = self;
        (name, as_set(nodes), settings) == (&other.name, as_set(&other.nodes), &other.settings)
    }
}

impl ShardsConfig {
    /// Fails with the first validation error in file order, or if the file describes Redis shards.
    pub fn parse(text: &str, file: &str) -> Result<Self, ConfigError> {
        ShardsFile::parse(text, file)?.cluster(file)
    }

    pub fn node(&self, name: &NodeName) -> Option<&NodeConfig> {
        self.nodes.iter().find(|n| n.name == *name)
    }

    pub fn shard(&self, name: &ShardName) -> Option<&ShardConfig> {
        self.shards.iter().find(|s| s.name == *name)
    }

    /// The nodes that hold the catalog: those that the file names, or its first three nodes (one, where there are fewer).
    pub fn catalog_members(&self) -> Vec<NodeName> {
        if let Some(named) = &self.catalog_nodes {
            return named.clone();
        }
        let count = if self.nodes.len() < CATALOG_NODES_DEFAULT { 1 } else { CATALOG_NODES_DEFAULT };
        self.nodes.iter().take(count).map(|n| n.name.clone()).collect()
    }

    /// Describes the first semantic difference.
    pub fn difference(&self, other: &Self) -> Option<String> {
        let ours: BTreeMap<_, _> = self.nodes.iter().map(|n| (&n.name, n)).collect_map();
        let theirs: BTreeMap<_, _> = other.nodes.iter().map(|n| (&n.name, n)).collect_map();
        if let Some(name) = first_difference(&ours, &theirs, |a, b| a == b) {
            return Some(format!("node `{name}` differs"));
        }
        let ours: BTreeMap<_, _> = self.shards.iter().map(|s| (&s.name, s)).collect_map();
        let theirs: BTreeMap<_, _> = other.shards.iter().map(|s| (&s.name, s)).collect_map();
        if let Some(name) = first_difference(&ours, &theirs, |a, b| a.same_meaning(b)) {
            return Some(format!("shard `{name}` differs"));
        }
        if let Some(name) = self.users.difference(&other.users) {
            return Some(format!("user `{name}` differs"));
        }
        let tables = [
            ("access", self.access != other.access),
            ("memory", self.memory != other.memory),
            ("placement", self.placement != other.placement),
            ("balance", self.balance != other.balance),
            ("databases", self.spread != other.spread),
            ("scripts", self.script_steps != other.script_steps),
        ];
        if let Some((table, _)) = tables.into_iter().find(|(_, differs)| *differs) {
            return Some(format!("[{table}] differs"));
        }
        let named =
            |config: &Self| config.catalog_nodes.as_deref().map(as_set).map(|s| s.into_iter().cloned().collect());
        let (a, b): (Option<BTreeSet<NodeName>>, _) = (named(self), named(other));
        let are_listed = self.automatic_catalog().or(other.automatic_catalog()).is_none();
        let same_catalog = a == b || are_listed && as_set(&self.catalog_members()) == as_set(&other.catalog_members());
        (!same_catalog).then(|| "the nodes of the catalog differ".to_owned())
    }
}

/// Validates the name of a node, shard or zone. The error is the rule that it breaks.
pub fn check_name(name: &str) -> Result<(), &'static str> {
    let known = |b: u8| b.is_ascii_alphanumeric() || matches!(b, b'_' | b'.' | b'-');
    match name.len() {
        0 => Err("a name may not be empty"),
        length if length > NAME_BYTES_MAX => Err("a name has at most 64 characters"),
        _ if !name.bytes().all(known) => Err("a name has only the characters A-Z a-z 0-9 `_` `.` `-`"),
        _ => Ok(()),
    }
}

fn as_set(names: &[NodeName]) -> BTreeSet<&NodeName> {
    names.iter().collect()
}

fn first_difference<'a, K: Ord, V>(
    ours: &BTreeMap<&'a K, V>,
    theirs: &BTreeMap<&'a K, V>,
    same: impl Fn(&V, &V) -> bool,
) -> Option<&'a K> {
    let changed = ours.iter().find(|(name, a)| theirs.get(*name).is_none_or(|b| !same(a, b)));
    changed.map(|(name, _)| *name).or_else(|| theirs.keys().find(|name| !ours.contains_key(*name)).copied())
}
