//! Errors in log entries and snapshots. Each one stops the replica, because continuing would make it diverge from the others.

use crate::topology::Slot;

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum EntryError {
    /// Written by a newer version of the program: upgrade this replica.
    #[error("log entry of format version {0}, which this version of pontoon does not know")]
    Version(u8),
    /// A kind of entry that this version does not know.
    #[error("log entry of unknown kind {0}")]
    Kind(u8),
    /// The entry is truncated, or a field is out of range.
    #[error("malformed log entry: {0}")]
    Malformed(&'static str),
}

#[derive(Clone, Debug, PartialEq, Eq, thiserror::Error)]
pub enum SnapshotError {
    /// Written by a newer version of the program: upgrade this replica.
    #[error("snapshot of format version {0}, which this version of pontoon does not know")]
    Version(u16),
    /// The bytes are corrupt, or are not a Pontoon snapshot.
    #[error("damaged snapshot: {what} at byte {offset}")]
    Damaged {
        /// What is wrong.
        what: &'static str,
        /// Where the bad record begins.
        offset: u64,
    },
    /// A slot's header is inconsistent with its records.
    #[error("damaged snapshot: slot {slot}: {what}")]
    Slot {
        slot: Slot,
        /// What is wrong.
        what: &'static str,
    },
    /// The stream ends before its end record.
    #[error("the snapshot is cut short after {0} bytes")]
    Incomplete(u64),
}
