//! What an exporter and a node say to each other: the questions by which a cluster's data becomes an RDB file.
//!
//! All questions of one export carry the id of its marks. A piece of the file travels behind the JSON of its answer.

use serde::{Deserialize, Serialize};

use crate::topology::{ShardId, Slot, Spread, Term};

/// Which servers are to load a file.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportDialect {
    /// As many as can: all since Redis 4.0, or since 7.0 if there are streams or functions. Fields of hashes do not expire in it.
    #[default]
    Plain,
    /// Redis 7.4 and later.
    Redis74,
    /// Valkey 9 and later.
    Valkey9,
}

/// What goes into a file.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportPlan {
    /// Who is to load it.
    pub dialect: ExportDialect,
    /// Which databases clients see.
    pub spread: Spread,
    /// Whether it has nothing but libraries of functions.
    pub functions_only: bool,
}

/// A question about one export.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportRequest {
    /// Begin no transaction over shards and freeze no slot of this shard, for a second at most. Answered with [`ExportAnswer::Still`]
    /// when none is under way, else with [`ExportAnswer::Pending`].
    StandStill(ShardId),
    /// Go on with both. Answered with [`ExportAnswer::Still`] if the shard has stood still until now.
    GoOn(ShardId),
    /// Of the states at these marks keep those of these shards, for another minute.
    Keep(Vec<ShardId>),
    /// Begin to read the state of a shard, or begin again. Answered with [`ExportAnswer::Contents`].
    Begin(ShardId, ExportPlan),
    /// Send the next piece. Answered with [`ExportAnswer::Piece`], [`ExportAnswer::Pending`] or [`ExportAnswer::End`].
    Next(ShardId),
}

/// The answer to an [`ExportRequest`].
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ExportAnswer {
    /// Ask again.
    Pending,
    /// Nothing spans shards, says the leader of this term.
    Still(Term),
    /// It is done.
    Kept,
    /// What the state has.
    Contents(ExportContents),
    /// Bytes of the file follow.
    Piece,
    /// That was all.
    End(ExportCounts),
}

/// What has to be known of a state before the first byte of a file is written.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportContents {
    /// The slots that it serves.
    pub slots: Vec<Slot>,
    /// Its keys, those that have just expired included.
    pub keys: u64,
    /// Whether it has streams or functions, which came with the format of Redis 7.0.
    pub needs_redis_7: bool,
}

/// What a file has, and what it lacks.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ExportCounts {
    /// Keys.
    pub keys: u64,
    /// Libraries of functions.
    pub libraries: u64,
    /// Hashes whose fields are in it without their expiries.
    pub without_field_expiries: u64,
    /// Strings that are in it without memcached's flags.
    pub without_flags: u64,
    /// Queues and groups, which are not in it.
    pub queues_left_out: u64,
}

impl std::ops::AddAssign for ExportCounts {
    fn add_assign(&mut self, other: Self) {
        self.keys += other.keys;
        self.libraries += other.libraries;
        self.without_field_expiries += other.without_field_expiries;
        self.without_flags += other.without_flags;
        self.queues_left_out += other.queues_left_out;
    }
}
