//! Poison entries: log entries that a replica could not apply, because of a bug or lack of memory
//! (docs/internals/poison.md).
//!
//! Invariant: nothing here holds a key or a value, so all of it may be logged and exported as metrics.

use std::fmt;

use serde::{Deserialize, Serialize};

use crate::topology::{LogIndex, ReplicaId, ShardId};

pub const OTHER_HISTORY: &str = "its history differs from the other replicas', as after a revert to disk snapshots";

/// One part of a log entry. An entry that is not a pack has only part 0.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord, Serialize, Deserialize)]
pub struct EntryPlace {
    pub index: LogIndex,
    pub part: u32,
}

impl EntryPlace {
    /// How operators name it, for example in `--skip`. It has the shard's ID, because a recovered shard keeps its name.
    pub fn label(self, shard: ShardId) -> String {
        format!("{shard}:{}.{}", self.index, self.part)
    }
}

/// How an attempt to apply an entry has failed.
#[derive(Clone, Copy, Debug, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum ApplyFailure {
    Panic,
    /// It has exceeded the time limit. It may loop, or only be slow.
    Timeout,
}

/// What a part of an entry does.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct EntrySummary {
    pub kind: String,
    /// The names of its first few distinct commands.
    pub commands: Vec<String>,
    /// Whether an operator can skip it.
    pub is_skippable: bool,
}

impl EntrySummary {
    /// Its commands, or its kind if it has none.
    pub fn subject(&self) -> String {
        if self.commands.is_empty() { self.kind.clone() } else { self.commands.join(", ") }
    }
}

impl fmt::Display for EntrySummary {
    fn fmt(&self, f: &mut fmt::Formatter<'_>) -> fmt::Result {
        if self.commands.is_empty() { f.write_str(&self.kind) } else { write!(f, "{}: {}", self.kind, self.subject()) }
    }
}

#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoisonEntry {
    #[serde(flatten)]
    pub place: EntryPlace,
    pub failure: ApplyFailure,
    /// Whether it first failed while the replica was starting. An earlier process may then have applied it.
    pub was_starting: bool,
    /// The watchdog cannot read the entry, so this may be missing until the replica has reached it again.
    pub summary: Option<EntrySummary>,
}

impl PoisonEntry {
    /// Like `entry 3:1207.0 (write: SET) caused a panic`.
    pub fn text(&self, shard: ShardId) -> String {
        let summary = self.summary.as_ref().map(|summary| format!(" ({summary})")).unwrap_or_default();
        let failure = match self.failure {
            ApplyFailure::Panic => "caused a panic",
            ApplyFailure::Timeout => "did not finish in time",
        };
        format!("entry {}{summary} {failure}", self.place.label(shard))
    }
}

/// What a replica keeps on disk about a poison entry.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoisonRecord {
    pub replica: ReplicaId,
    pub entry: Option<PoisonEntry>,
    /// The indexes of entries that it has got past, in order. A replay applies them on forks.
    #[serde(default)]
    pub earlier: Vec<LogIndex>,
    /// Whether the replica is cut off from its group for good.
    pub is_sealed: bool,
    /// Whether that is because its history is not its group's. Otherwise `pontoon recover --in-place` has sealed it.
    #[serde(default, skip_serializing_if = "std::ops::Not::not")]
    pub has_other_history: bool,
}

/// How far a replica is with its poison entry.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq, Serialize, Deserialize)]
#[serde(rename_all = "snake_case")]
pub enum PoisonStage {
    /// It has none.
    #[default]
    Clear,
    /// It has restarted, and has not reached the entry yet.
    Ahead,
    /// The first attempt has exceeded the time limit on a fork, and continues there.
    Overdue,
    /// It has stopped before the entry, and tries it on a copy of its state.
    Retrying,
    /// It has stopped, and waits for a snapshot, a restart or an operator.
    Failed,
    /// The retry has succeeded, and it applies the entry.
    Passed,
}

/// A replica that has a poison entry, or is sealed.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct PoisonReport {
    pub entry: Option<PoisonEntry>,
    pub stage: PoisonStage,
    pub is_sealed: bool,
    #[serde(default)]
    pub has_other_history: bool,
    /// Whether a recovery can start from its state. If not, its node must be restarted first.
    pub has_state: bool,
}

impl PoisonReport {
    /// The entry that keeps the replica from applying its log now.
    pub fn blocking_entry(&self) -> Option<&PoisonEntry> {
        let is_blocked = matches!(self.stage, PoisonStage::Overdue | PoisonStage::Retrying | PoisonStage::Failed);
        self.entry.as_ref().filter(|_| is_blocked || self.is_sealed)
    }

    /// Why the replica does not apply its log, unless it does.
    pub fn reason(&self, shard: ShardId) -> Option<String> {
        const SEALED: &str = "`pontoon recover --in-place` has sealed it";
        if self.has_other_history {
            return Some(OTHER_HISTORY.to_owned());
        }
        let Some(entry) = self.blocking_entry() else { return self.is_sealed.then(|| SEALED.to_owned()) };
        let text = entry.text(shard);
        Some(match self.stage {
            _ if self.is_sealed => format!("{text}, and {SEALED}"),
            PoisonStage::Overdue => format!("{text}, and is still running"),
            PoisonStage::Retrying => format!("{text}, and is being retried"),
            _ => text,
        })
    }
}

/// The requests that a panic has failed, since the process started.
#[derive(Clone, Debug, PartialEq, Eq, Serialize, Deserialize)]
pub struct RequestPanics {
    pub count: u64,
    /// The command of the latest one.
    pub command: String,
}
