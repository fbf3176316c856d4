//! The cluster's topology as validated types: IDs, slots, `shards.toml` and the catalog. No I/O and no clock.

pub mod address;
pub mod assignment;
pub mod balance;
pub mod catalog;
pub mod compact;
pub mod config;
mod database;
mod database_map;
pub mod flag_values;
pub mod gates;
pub mod history;
pub mod ids;
pub mod level;
mod moving;
pub mod password;
pub mod placement;
pub mod plan;
pub mod rules;
pub mod slot;

pub use address::HostPort;
pub use assignment::{TargetRange, assign};
pub use catalog::decision::{CatalogCommand, CatalogOutcome};
pub use catalog::events::{EventsChange, EventsRecord};
pub use catalog::memory::{MemoryChange, MemoryRecord};
pub use catalog::{Catalog, CatalogError, NodeRecord, ReplicaRecord, ShardRecord, SlotRange};
pub use config::{
    ConfigError, EvictionPolicy, GroupConfig, GroupsConfig, NodeConfig, ShardConfig, ShardSettings, ShardsConfig,
    ShardsFile,
};
pub use database::{DATABASE_NUMBERS, Database, DatabaseSet, Selection, Spread};
pub use database_map::{DatabaseMap, DatabasePair, TargetDatabase};
pub use ids::{
    ClusterId, Epoch, Incarnation, LogIndex, LogTime, NodeName, ReplicaId, Revision, SessionId, ShardId, ShardName,
    Term, WriteId,
};
pub use level::{Level, Release};
pub use moving::{MoveId, SlotEpoch, SlotLocation};
pub use slot::{SLOT_COUNT, Slot, hash_tag};
