//! The protocol of `pontoon backup`, `restore` and `recover`, on a dedicated connection ([`Kind::Backup`](super::frame::Kind::Backup)).
//!
//! Each request has one response, and only one request is in flight. The client therefore sets the pace (backpressure), and nothing queues
//! up at the node. When the connection closes, the node drops the snapshot or partial file that it kept for it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::reports::backups::BackupHealth;
use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::{ClusterId, Epoch, LogIndex, Release, ShardId, Slot, Term};

/// The approximate number of log or snapshot bytes in one response.
pub const ANSWERED_BYTES: usize = 1 << 20;
/// The maximum number of snapshot bytes in one request, which must fit one frame.
pub const SENT_BYTES_MAX: usize = 192 << 10;

wire_struct! {
    /// Identifies a log entry. Index and term together denote the same entry on every replica.
    #[derive(Serialize, Deserialize)]
    pub struct EntryId {
        pub index: LogIndex,
        pub term: Term,
    }
}

wire_enum! {
    pub enum BackupRequest<'a> {
        /// Reads the applied entries `after` the given one (`None`: after the replica's current position), skipping the first `skip` bytes.
        /// From now on, the replica retains entries for this `backup`.
        Log { backup: u64, shard: ShardId, after: Option<EntryId>, skip: u64 } = 0,
        /// Takes a snapshot, if the replica has applied entry `at_least`.
        State { shard: ShardId, at_least: LogIndex } = 1,
        /// Reads the next chunk of the snapshot.
        Next = 2,
        /// Starts the upload of the snapshot from which a shard of a restored cluster is bootstrapped.
        Birth { cluster: ClusterId, shard: ShardId } = 3,
        /// The next chunk of the upload.
        Put { bytes: &'a [u8] } = 4,
        /// Ends the upload and gives its CRC-32. The node responds once the snapshot is on disk.
        End { checksum: u32 } = 5,
        /// Like `Birth`, for a tiered shard. The node stores its keys as they arrive, and sizes its cache by the cluster's memory limit.
        TieredBirth { cluster: ClusterId, shard: ShardId, limit_bytes: u64 } = 6,
        /// Reads one entry, committed or not, skipping its first `skip` bytes. Past the end of the log, it only asks where that is.
        Tail { shard: ShardId, index: LogIndex, skip: u64 } = 7,
        /// Takes a [`ShardSummary`], whose JSON is then read with `Next`. `lost` is a sequence of shard IDs.
        Summary { shard: ShardId, lost: &'a [u8] } = 8,
        /// The next chunk of a write set that a lost coordinator has committed. After the last one, the shard's leader logs it.
        Finish { shard: ShardId, coordinator: ShardId, lock: u64, is_last: bool, work: &'a [u8] } = 9,
        /// Cuts a replica off from its group for good. The node responds once that is on disk.
        Seal { shard: ShardId } = 10,
    }
}

wire_enum! {
    pub enum BackupAnswer<'a> {
        /// This node cannot serve the request, or not at present.
        Refused { reason: &'a [u8] } = 0,
        /// The replica no longer has the requested entries.
        Forgotten = 1,
        /// Entries up to `last`, each a [byte string](Wire). They complete everything that was acknowledged `age` ago, if that is known.
        /// `is_drained`: the shard has given away all its slots and will never receive any again.
        Entries { last: EntryId, age: Option<Duration>, is_drained: bool, bytes: &'a [u8] } = 2,
        /// Part of a long entry. Repeat the request and skip these bytes.
        Unfinished { bytes: &'a [u8] } = 3,
        /// The snapshot was taken after this entry. The shard has given no slots to a shard with an ID above `newest_target`.
        Frozen { index: LogIndex, newest_target: ShardId } = 4,
        /// A chunk of the snapshot. An empty chunk marks the end.
        Piece { bytes: &'a [u8] } = 5,
        Done = 6,
        /// The end of the log, and a chunk of the requested entry.
        Logged { last: EntryId, has_more: bool, bytes: &'a [u8] } = 7,
        /// The summary reflects everything that was acknowledged `age` ago, if that is known.
        Summarized { age: Option<Duration> } = 8,
    }
}

/// The progress that a backup periodically reports to all nodes.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    pub backup: u64,
    /// The last stored entry of each shard whose later entries the backup still needs.
    pub stored: Vec<(ShardId, LogIndex)>,
    /// The backup needs nothing more from unlisted shards with an ID below this one.
    pub next_shard: ShardId,
    /// The latest restorable point in time, in Unix milliseconds.
    pub until_ms: Option<u64>,
    pub health: BackupHealth,
    /// Why it could not start again with its `shards.toml`.
    #[serde(default, skip_serializing_if = "Option::is_none")]
    pub file_trouble: Option<String>,
    pub release: Release,
}

/// A position in the log of each shard.
pub type LogPositions = BTreeMap<ShardId, LogIndex>;

/// What a healthy shard has to do with the lost ones.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct ShardSummary {
    /// The lost shards that it has an import from, or a frozen export to.
    pub moves: Vec<ShardId>,
    /// The highest epoch under which it has owned each slot.
    pub taken: Vec<(Slot, Epoch)>,
    /// The slots that it has given to a lost shard.
    pub given: Vec<(Slot, ShardId, Epoch)>,
    /// The locks that lost coordinators hold in it.
    pub locks: Vec<OrphanedLock>,
    /// The write sets that it has committed for lost participants: the shard, the lock and the write set.
    pub decisions: Vec<(ShardId, u64, Vec<u8>)>,
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct OrphanedLock {
    pub number: u64,
    pub coordinator: ShardId,
    pub slots: Vec<Slot>,
}
