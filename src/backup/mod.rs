//! Backups: the states and logs of all shards in a directory or an object store, and new shards from them (docs/internals/backup.md).
//!
//! ```text
//!   followers --entries--> tail -----> recorder --segments, manifest--> store --> replay --slots--> births --> new nodes
//!             --states---> copier ------------------------------------>
//! ```
//!
//! A *full copy* is a state of each shard. A *segment* has the entries of all shards that came in some seconds. A *span* is a time for which
//! no entry is missing. A *checkpoint* is a position in each log. The *manifest* names what belongs to the backup.
//!
//! Invariants: no object but the manifest is ever written twice; the manifest names only what is stored, and nothing is removed that it names.
//! So a crash at any moment leaves a backup that can be restored.
//!
//! Deliberately absent: compression and encryption, which stores and file systems do; any knowledge of types or commands.

mod births;
pub mod check;
mod checkpoints;
mod copier;
mod dependencies;
mod link;
mod manifest;
mod objects;
mod recorder;
mod replay;
mod segment;
mod store;
mod tail;
#[cfg(test)]
mod tests;
pub mod times;

pub use births::send_state;
pub use check::{BackupCheck, check};
pub use manifest::{Manifest, TimeSpan};
pub use recorder::{BackupOptions, Recorded, record};
pub use replay::{RestoredCluster, restore};
pub use store::Store;

/// Why a backup cannot be made or read.
#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum BackupError {
    /// The store or the cluster does not answer as it should: try again later.
    #[error("{0}")]
    Unavailable(String),
    /// An object is missing, or is not what was written: what needs it cannot be restored.
    #[error("{object}: {what}")]
    Damaged {
        /// Its name.
        object: String,
        /// What is wrong with it.
        what: String,
    },
    /// It cannot be done as it was asked for.
    #[error("{0}")]
    Refused(String),
}

impl BackupError {
    fn damaged(object: &str, what: impl ToString) -> Self {
        Self::Damaged { object: object.to_owned(), what: what.to_string() }
    }
}
