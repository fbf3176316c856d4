//! Backup and point-in-time restore: the snapshots and logs of all shards, in a directory or an object store (docs/internals/backup.md).
//!
//! ```text
//!   followers --entries--> tail -----> recorder --segments, manifest--> store --> replay --slots--> births --> new nodes
//!             --states---> copier ------------------------------------>
//! ```
//!
//! A *full copy* is a snapshot of each shard. A *segment* holds a few seconds of log entries from all shards. A *span* is a time range in
//! which no entry is missing. A *restore point* is a position in each log. The *manifest* lists the objects that belong to the backup.
//!
//! Invariants: only the manifest is ever overwritten; it names only objects that are stored; no object that it names is removed. So a crash
//! at any point leaves a restorable backup.
//!
//! `follow` replays a backup while it grows, for a mirror, a change feed or a standby.
//!
//! Deliberately absent: any knowledge of data types or commands.

mod archive;
mod births;
pub mod check;
mod copier;
mod dependencies;
pub mod follow;
pub mod framing;
mod key;
mod link;
mod losses;
mod manifest;
mod objects;
mod recorder;
pub mod recovery;
mod replay;
mod restore_points;
pub mod segment;
mod skip;
mod store;
#[cfg(test)]
mod tests;
pub mod times;

use crate::tools::workspace::WorkError;

pub use archive::Archive;
pub use births::send_snapshot;
pub use check::{BackupCheck, check};
pub use key::BackupKey;
pub use manifest::{Manifest, TimeSpan};
pub use recorder::{BackupOptions, Recorded, StopSignals, record};
pub use replay::{RestoreTarget, RestoredCluster, newest_unsealed_write_ms, restore};
pub use skip::{Position, SkipTarget, SkippedEntry, Skips};
pub use store::BackupStore;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The store, the cluster or the working directory is unavailable. Retry later.
    #[error("{0}")]
    Unavailable(String),
    /// An object is missing or corrupt, so whatever depends on it cannot be restored.
    #[error("{object}: {what}")]
    Damaged { object: String, what: String },
    /// The operation is not possible as requested.
    #[error("{0}")]
    Refused(String),
}

impl From<WorkError> for BackupError {
    fn from(error: WorkError) -> Self {
        Self::Unavailable(error.to_string())
    }
}

impl BackupError {
    fn damaged(object: &str, what: impl ToString) -> Self {
        Self::Damaged { object: object.to_owned(), what: what.to_string() }
    }
}
