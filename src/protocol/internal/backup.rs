//! What `pontoon backup` and `pontoon restore` ask of a node, on a connection of its own ([`Kind::Backup`](super::frame::Kind::Backup)).
//!
//! Each question has one answer, and the next is asked after that. So the asking end sets the pace, and nothing piles up at the node. What a
//! node keeps for a connection, a frozen state or half a file, ends with it.

use std::collections::BTreeMap;
use std::time::Duration;

use serde::{Deserialize, Serialize};

use crate::protocol::wire::{Wire, wire_enum, wire_struct};
use crate::topology::{ClusterId, Level, LogIndex, ShardId, Term};

/// The level from which on there are backups.
pub const BACKUPS_FROM: Level = Level(1);
/// Bytes of a log or of a state in one answer, about.
pub const ANSWERED_BYTES: usize = 1 << 20;
/// Bytes of a state in one question at most: it is one frame.
pub const SENT_BYTES_MAX: usize = 192 << 10;

wire_struct! {
    /// An entry of a log. With its term it is the same on every replica.
    #[derive(Serialize, Deserialize)]
    pub struct EntryId {
        /// Its position.
        pub index: LogIndex,
        /// Its term.
        pub term: Term,
    }
}

wire_enum! {
    /// A question.
    pub enum BackupRequest<'a> {
        /// The applied entries `after` one, without the first `skip` bytes; none: from where the replica is now. They are kept for this
        /// `backup` from now on.
        Log { backup: u64, shard: ShardId, after: Option<EntryId>, skip: u64 } = 0,
        /// Freeze the state, if it has the entry `at_least`.
        State { shard: ShardId, at_least: LogIndex } = 1,
        /// The next bytes of that state.
        Next = 2,
        /// The state follows that a shard of a restored cluster is to be born with.
        Birth { cluster: ClusterId, shard: ShardId } = 3,
        /// The next bytes of it.
        Put { bytes: &'a [u8] } = 4,
        /// That was all, and had this CRC-32. Answered when it is on disk.
        End { checksum: u32 } = 5,
    }
}

wire_enum! {
    /// An answer.
    pub enum BackupAnswer<'a> {
        /// Not here, or not now, and why.
        Refused { reason: &'a [u8] } = 0,
        /// The replica does not have the entries that were asked for any more.
        Forgotten = 1,
        /// Entries up to `last`, each a [byte string](Wire). With them all is there that was acknowledged `age` ago, if that is known.
        /// `is_drained`: the shard has given all away, and never takes anything again.
        Entries { last: EntryId, age: Option<Duration>, is_drained: bool, bytes: &'a [u8] } = 2,
        /// Bytes of a long entry: ask again, and skip them.
        Unfinished { bytes: &'a [u8] } = 3,
        /// The state is frozen after this entry. It has given slots to no shard with a higher id than `newest_target`.
        Frozen { index: LogIndex, newest_target: ShardId } = 4,
        /// Bytes of the state; none: that was all.
        Piece { bytes: &'a [u8] } = 5,
        /// It was done.
        Done = 6,
    }
}

/// What a backup tells all nodes now and then.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct BackupProgress {
    /// Which backup.
    pub backup: u64,
    /// The last entry that is stored, of each shard whose later entries it wants.
    pub stored: Vec<(ShardId, LogIndex)>,
    /// Of the other shards with lower ids than this it wants nothing more.
    pub next_shard: ShardId,
    /// The last moment that can be restored, in milliseconds since 1970.
    pub until_ms: Option<u64>,
}

/// A position in the log of each shard.
pub type LogPositions = BTreeMap<ShardId, LogIndex>;
