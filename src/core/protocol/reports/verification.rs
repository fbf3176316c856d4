//! Consistency checks between replicas: the digests that they report, and the verdict of the comparison.
//!
//! A mark is an entry in a shard's log. Every replica takes a snapshot when it applies the mark and reports digests of it, so that
//! replicas can be compared without transferring their data.

use serde::{Deserialize, Serialize};

use crate::topology::{LogIndex, LogTime, Slot, Term};

/// Identifies a mark. The requester chooses it at random.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Hash, Serialize, Deserialize)]
#[serde(transparent)]
pub struct MarkId(pub u64);

/// A mark's position in its shard's log.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct MarkPlace {
    pub index: LogIndex,
    /// The term of the leader that logged it.
    pub term: Term,
}

/// A replica's response about a mark.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum MarkDigests {
    /// The replica has not reached the mark, or is still computing the digests. Retry.
    Pending {
        /// The last position that it applied.
        applied: LogIndex,
        /// A counter that changes while its node reads cold keys, for this mark or for one ahead of it.
        #[serde(default)]
        reads: u64,
    },
    /// The replica is past the mark and has no digests for it: it installed a later snapshot, was still starting, or has discarded the
    /// result. A new mark is needed.
    Passed,
    Ready(Box<StateDigest>),
}

/// The digests of a replica's state at one position.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct StateDigest {
    pub index: LogIndex,
    /// The shard's clock.
    pub log_time: LogTime,
    /// The seed of key hashes.
    pub seed: u64,
    /// The longest key that apply takes.
    pub key_bytes_max: u32,
    /// The longest value that apply takes.
    pub value_bytes_max: u32,
    /// A digest of which slots are owned, and under which epochs.
    pub ownership: u64,
    /// Keys, those expired and not yet removed included.
    pub keys: u64,
    /// Memory of keys and values, as the keyspace counts it.
    pub bytes: u64,
    /// Keys with an expiry.
    pub expiring: u64,
    /// A digest of the blocked clients and the reply cache.
    #[serde(default)]
    pub remembered: u64,
    /// The digests of the owned slots, in order.
    pub slots: Vec<SlotDigest>,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotDigest {
    pub slot: Slot,
    pub digest: u64,
}

/// One page of a slot's key digests.
#[derive(Clone, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
pub struct SlotKeys {
    /// The slot's version counter.
    pub version: u64,
    /// The version that every absent key of it has.
    pub last_removal_version: u64,
    /// Keys in hash order.
    pub keys: Vec<KeyDigest>,
    /// The offset of the next page, or `None` on the last page.
    pub next: Option<u64>,
}

/// The digest and metadata of one key.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct KeyDigest {
    /// The key, escaped to printable ASCII and followed by its database unless that is the first.
    pub key: String,
    /// Its type, as `TYPE` returns it.
    pub kind: String,
    pub version: u64,
    /// When it expires; zero: never.
    pub expire_at: u64,
    pub digest: u64,
}

/// The result of comparing the replicas of one shard.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum Verdict {
    Identical,
    Different,
    /// The reachable replicas are identical, but some could not be queried.
    Incomplete,
}
