//! Errors of the log, the snapshots and the data directory. They name the file, and the offset if there is one.
//!
//! Errors are `Clone`, because a poisoned log returns the same error from every later call.

use std::io;
use std::path::{Path, PathBuf};
use std::sync::Arc;

/// A storage failure. Retry it only if the variant documents that as safe.
#[derive(Clone, Debug, thiserror::Error)]
pub enum StorageError {
    /// An operating system error. Stop the replica: a failed write or sync of the log is fatal.
    #[error("{}: cannot {action}{}: {source}", path.display(), at(*offset))]
    Io {
        /// The failed operation, as a verb: "write", "sync".
        action: &'static str,
        path: PathBuf,
        /// The offset of the operation, if it has one.
        offset: Option<u64>,
        source: Arc<io::Error>,
    },
    /// Corruption: the bytes on disk differ from those written. Refuse to start, so that an operator investigates.
    #[error("{}: damaged at byte {offset}: {what}", path.display())]
    Damaged {
        path: PathBuf,
        /// The first byte that is known to be wrong, or the start of the checked block around it.
        offset: u64,
        /// Which check failed.
        what: String,
    },
    /// A required file is missing. Refuse to start, so that an operator investigates.
    #[error("{}: missing, but {evidence}", path.display())]
    Missing {
        path: PathBuf,
        /// The evidence that it existed.
        evidence: String,
    },
    /// Another process holds the lock: nothing was changed.
    #[error("{}: in use by another process", path.display())]
    InUse { path: PathBuf },
    /// The directory holds something else, or another node's data: nothing was changed.
    #[error("{}: {why}", path.display())]
    Foreign {
        path: PathBuf,
        /// What was found instead.
        why: String,
    },
    /// The file was written by another release: nothing was changed.
    #[error("{}: format version {found}, this release reads version {known}", path.display())]
    Version {
        path: PathBuf,
        /// The version that the file names.
        found: u32,
        /// The version that this release reads.
        known: u32,
    },
    /// A caller violated the contract, for example with a gap in a group's log or an oversized batch.
    #[error("group {group}: {what}")]
    Refused {
        group: u64,
        /// Which rule the call breaks.
        what: String,
    },
}

impl StorageError {
    pub(super) fn damaged(path: &Path, offset: u64, what: impl Into<String>) -> Self {
        Self::Damaged { path: path.to_path_buf(), offset, what: what.into() }
    }

    pub fn is_out_of_space(&self) -> bool {
        let full = [io::ErrorKind::StorageFull, io::ErrorKind::QuotaExceeded];
        matches!(self, Self::Io { source, .. } if full.contains(&source.kind()))
    }

    /// Whether something has run out that may come back: disk space, file descriptors, or compaction's lead.
    pub fn is_shortage(&self) -> bool {
        let passes = |source: &io::Error| {
            source.kind() == io::ErrorKind::WouldBlock || matches!(source.raw_os_error(), Some(ENFILE | EMFILE))
        };
        self.is_out_of_space() || matches!(self, Self::Io { source, .. } if passes(source))
    }

    /// Whether a path leads nowhere, because a file or a directory was deleted or moved. NFS reports a stale handle for that.
    pub fn is_gone(&self) -> bool {
        let gone = [io::ErrorKind::NotFound, io::ErrorKind::NotADirectory, io::ErrorKind::StaleNetworkFileHandle];
        matches!(self, Self::Io { source, .. } if gone.contains(&source.kind()))
    }

    /// Whether a node should put the work off instead of exiting. If its files are gone, its memory may hold the last copy.
    pub fn may_pass(&self) -> bool {
        self.is_shortage() || self.is_gone()
    }

    /// Whether data that was written cannot be read back.
    pub fn is_damage(&self) -> bool {
        match self {
            Self::Io { source, .. } => source.raw_os_error() == Some(EIO),
            other => matches!(other, Self::Damaged { .. } | Self::Missing { .. }),
        }
    }

    /// Advice for the operator. Empty if the error message needs none.
    pub fn advice(&self) -> &'static str {
        match self {
            Self::Io { .. } if self.is_out_of_space() => "; free up disk space, then restart the node",
            Self::Io { source, .. } if source.raw_os_error() == Some(EIO) => {
                "; restart the node if the disk is healthy; otherwise start it with an empty directory, and its \
                 replicas are rebuilt from the others. Keep the old disk: it may hold the only copy of a shard"
            }
            Self::Damaged { .. } | Self::Missing { .. } => {
                "; nothing was changed; start the node with an empty directory, and its replicas are rebuilt from the \
                 others. Move the old directory aside instead of deleting it: it may hold the only copy of a shard"
            }
            _ => "",
        }
    }

    pub(super) fn refused(group: u64, what: impl Into<String>) -> Self {
        Self::Refused { group, what: what.into() }
    }
}

/// The errno of a failing disk, for which the standard library has no `ErrorKind`.
const EIO: i32 = 5;
/// The system or the process has no file descriptor left.
const ENFILE: i32 = 23;
const EMFILE: i32 = 24;

fn at(offset: Option<u64>) -> String {
    offset.map(|offset| format!(" at byte {offset}")).unwrap_or_default()
}
