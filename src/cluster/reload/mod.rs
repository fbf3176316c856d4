//! Hot reload of `shards.toml`. The `watcher` notices an edit, and `config_file` reads it.
//!
//! For Raft shards, `proposal` offers the new version to the catalog, which tells all processes, unless the copy's `baseline` shows that
//! it is stale. For groups of Redis or Tarantool servers, `follow` applies it to this process, and `accepted`
//! saves it for the next start.

pub mod accepted;
pub mod baseline;
pub mod config_file;
pub mod follow;
pub mod proposal;
pub mod watcher;
