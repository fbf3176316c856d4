//! Durable storage of logs and snapshots as opaque bytes. After a crash, either the same bytes come back, or an error names
//! the corrupt file and offset. Higher layers (consensus, keyspace, node) give the bytes their meaning.
//!
//! - [`disk`]: the file system abstraction, and [`simulated`]: a disk that loses unsynced data;
//! - [`log`]: one write-ahead log per node, shared by all its Raft groups, so that one sync serves them all;
//! - [`snapshot`]: one file per group, which replaces a prefix of its log;
//! - [`spool`]: log entries for followers that are far behind, never synced;
//! - [`store`]: an ordered map that may be larger than memory;
//! - [`identity`]: the data directory, its owner, and the facts that must be known first;
//! - [`document`]: small JSON documents, replaced atomically;
//! - [`parallel`]: spreads the reading at startup over threads;
//! - [`reserve`]: space for writes that must succeed on a full disk;
//! - [`whole_file`]: an operator's file, written atomically; [`replacement`] edits one, [`small_file`] reads one, and
//!   [`text_file`] decodes passwords and keys.
//!
//! Invariants: nothing is reported as durable before its sync has returned. A failed write or sync of the log is fatal.
//! Corruption is reported, never repaired by guessing. Out of scope: background threads, compression, encryption.

pub mod disk;
pub mod document;
pub mod error;
pub mod identity;
pub mod log;
pub mod parallel;
pub mod replacement;
pub mod reserve;
pub mod simulated;
pub mod small_file;
pub mod snapshot;
pub mod spool;
pub mod store;
pub mod text_file;
pub mod whole_file;

pub use disk::{Disk, DiskFile, DiskLock};
pub use error::StorageError;
pub use identity::{DataDir, DirectoryIdentity};
pub use log::{
    EntryReader, LiveSegments, LogOptions, LogUsage, Recovered, RecoveredEntry, RecoveredGroup, SegmentLog,
    UnloadedEntries, WriteBatch,
};
pub use reserve::Reserve;
pub use simulated::SimulatedDisk;
pub use snapshot::{SnapshotReader, SnapshotWriter};
pub use spool::SpoolDir;
pub use whole_file::WholeFile;
