//! Keys on disk (docs/internals/disk.md): what a replica with more data than memory stores, fetches and drops.
//!
//! Commands run only on records in memory. [`DiskView::needs`] lists what a request lacks, and the node fetches
//! that first. Residency is local to a replica: no reply, price or replicated state depends on it (D3).
//!
//! `store::cold` defines what is stored, and reads it. Here, `needs` finds what to fetch, `cache`
//! installs, pins and drops records, and `blocking` runs on a fork what cannot be fetched in advance. `checkpoint` writes the changes and
//! opens a stored state, and `ingest` stores a snapshot as it arrives. `expiry` finds expired keys that are cold, and `scrub` finds damage.
//! `working_set` limits what scripts fetch.
//!
//! A shard is tiered once it has applied `Entry::Tier`, which each leader logs when it learns the setting, and again
//! when `limit` changes. A replica's first checkpoint writes everything into a new store. A table without a generation
//! is entirely resident and tracks no changes. So a flush, a swap or an import just makes a new table, and compaction
//! drops the old generation once no root lists it.
//!
//! # Other work in a tiered shard
//! - For eviction, the leader samples stored heads, which have the access time at their last checkpoint.
//! - The source of a slot move reads its pieces on a fork. Staged tables are checkpointed and dropped like any other.
//!   Tables keep their digests, so sealing reads nothing.
//! - Transfers, `pontoon verify`, backups and exports read a frozen state that has released its clean records, through
//!   its view. Their formats do not change.
//! - `RANDOMKEY` returns the first key from a random position on.
//!
//! # Rejected alternatives
//! - Checkpoints without `disk` would add risk and compaction work, only for a faster start. Snapshots are needed
//!   anyway, for the catalog and for transfers.
//! - With one store per node, a bad block would stop compaction for all shards. With one per replica, installing,
//!   removing or rebuilding a replica is a directory operation.
//! - With an index of all keys in memory, as in Bitcask, memory and startup time would grow with the keys.
//! - A stored key per element would be slow for hot values, and change the commands and collections.
//! - An open store's directory cannot be renamed, so a snapshot file without pieces names the store. Bootstrap,
//!   transfer, removal and the detection of lost data then work as they do for snapshots.
//! - Fetching all heads in a first round would double the latency, so only very large values take two rounds.

mod blocking;
mod cache;
mod checkpoint;
mod disk_view;
mod expiry;
mod growth;
pub(super) mod ingest;
mod needs;
mod scrub;
mod working_set;

pub use blocking::BlockingError;
pub use cache::{Fetch, Fetched, Tiering};
pub use checkpoint::{Change, Checkpoint, Commit, Generations, Opened};
pub use disk_view::DiskView;
pub use expiry::DueKeys;
pub use needs::{Need, Needs};
pub use working_set::WorkingSet;
