//! The protocol between an exporter and a node, which turns a cluster's data into an RDB file.
//!
//! All requests of one export carry the ID of its marks. A chunk of the file follows the JSON of its response.

use serde::{Deserialize, Serialize};

use crate::topology::{Database, DatabaseMap, ShardId, Slot, Spread, TargetDatabase, Term};

/// The servers that must be able to load the file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportDialect {
    /// The most portable format: Redis 4.0 and later, or 7.0 if there are streams or functions. It omits hash field expiries.
    #[default]
    Plain,
    /// Redis 7.4 and later.
    Redis74,
    /// Valkey 9 and later.
    Valkey9,
}

/// The module types that a server can load. Keys of the others are left out, because one of them would make it refuse the whole file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct LoadedModules {
    pub json: bool,
    pub bloom: bool,
}

impl LoadedModules {
    pub const NONE: Self = Self { json: false, bloom: false };
    pub const ALL: Self = Self { json: true, bloom: true };
}

/// What goes into a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPlan {
    pub dialect: ExportDialect,
    #[serde(default)]
    pub modules: LoadedModules,
    /// Which databases clients see.
    pub spread: Spread,
    /// Whether to export only function libraries.
    pub functions_only: bool,
    /// Whether to write nothing, and count only what depends on the dialect. Release 0.9.0 ignores this, and writes everything.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub is_probe: bool,
    /// If set, the file has only these databases, under their targets' numbers, and no functions.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub databases: Option<DatabaseMap>,
}

impl ExportPlan {
    /// The number that a database has in the file, unless it is left out.
    pub fn number_of(&self, database: Database) -> Option<u32> {
        let number = self.spread.shows(database).then_some(database.number().into())?;
        self.databases.map_or(Some(number), |map| map.target(number).map(TargetDatabase::number))
    }
}

/// One step of an export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportRequest {
    /// Quiesces the shard for at most a second: it starts no cross-shard transaction and freezes no slot. Answered with
    /// [`ExportAnswer::Still`] when none is in progress, otherwise with [`ExportAnswer::Pending`].
    StandStill(ShardId),
    /// The same, but work that waits for these leaderless shards does not count.
    StandStillWithout(ShardId, Vec<ShardId>),
    /// Resumes both. Answered with [`ExportAnswer::Still`] if the shard stayed quiesced until now.
    GoOn(ShardId),
    /// Retains the snapshots at these marks for another minute, for these shards only.
    Keep(Vec<ShardId>),
    /// Starts or restarts reading a shard's snapshot. Answered with [`ExportAnswer::Contents`].
    Begin(ShardId, ExportPlan),
    /// Send the next piece. Answered with [`ExportAnswer::Piece`], [`ExportAnswer::Pending`] or [`ExportAnswer::End`].
    Next(ShardId),
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportAnswer {
    /// Not ready. Retry.
    Pending,
    /// The leader of this term confirms that no cross-shard operation is in progress.
    Still(Term),
    Kept,
    /// A summary of the snapshot.
    Contents(ExportContents),
    /// Bytes of the file follow.
    Piece,
    /// The end of the data.
    End(ExportCounts),
}

/// What the exporter must know about a snapshot before it writes the first byte of the file.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportContents {
    /// The slots that it serves.
    pub slots: Vec<Slot>,
    /// Its keys, those that have just expired included.
    pub keys: u64,
    /// Whether it has streams or functions, which came with the format of Redis 7.0.
    pub needs_redis_7: bool,
    /// The module types that it has keys of.
    #[serde(default)]
    pub module_types: LoadedModules,
}

/// Counts of what the file contains and omits.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportCounts {
    pub keys: u64,
    pub libraries: u64,
    /// Hashes exported without their field expiries.
    pub without_field_expiries: u64,
    /// Strings exported without their memcached flags.
    pub without_flags: u64,
    /// Queues and groups, which are not exported.
    pub queues_left_out: u64,
    /// JSON documents and Bloom filters that the target cannot load.
    #[serde(default)]
    pub module_keys_left_out: u64,
    /// Function libraries that the target cannot load.
    #[serde(default)]
    pub libraries_left_out: u64,
    /// Search indexes, which no export has.
    #[serde(default)]
    pub indexes_left_out: u64,
}

impl ExportCounts {
    /// Each kind of data that is left out, with its count.
    pub fn omissions(&self) -> impl Iterator<Item = (Omission, u64)> {
        let counts = [
            (Omission::Libraries, self.libraries_left_out),
            (Omission::FieldExpiries, self.without_field_expiries),
            (Omission::Indexes, self.indexes_left_out),
            (Omission::Flags, self.without_flags),
            (Omission::Queues, self.queues_left_out),
            (Omission::ModuleKeys, self.module_keys_left_out),
        ];
        counts.into_iter().filter(|(_, count)| *count > 0)
    }
}

/// A kind of data that a Redis server may not get.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Omission {
    Libraries,
    FieldExpiries,
    Indexes,
    Flags,
    Queues,
    ModuleKeys,
}

impl Omission {
    pub const fn label(self) -> &'static str {
        match self {
            Self::Libraries => "libraries that were left out",
            Self::FieldExpiries => "hashes whose fields lost their expiry",
            Self::Indexes => "search indexes that were left out",
            Self::Flags => "strings that lost memcached's flags",
            Self::Queues => "queues and groups that were left out",
            Self::ModuleKeys => "JSON documents and Bloom filters that were left out",
        }
    }
}

impl std::ops::AddAssign for ExportCounts {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.libraries += other.libraries;
        self.without_field_expiries += other.without_field_expiries;
        self.without_flags += other.without_flags;
        self.queues_left_out += other.queues_left_out;
        self.module_keys_left_out += other.module_keys_left_out;
        self.libraries_left_out += other.libraries_left_out;
        self.indexes_left_out += other.indexes_left_out;
    }
}
