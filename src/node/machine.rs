//! The replicated state machine of a Raft group: a data shard's keyspace, or the catalog.

use std::sync::Arc;

use crate::cluster::AUDIT;
use crate::keyspace::{
    Applied, BlockingError, Entry, Frozen, Keyspace, Loader, Panic, ReadError, SlowLimit, Usage, contained, failpoint,
    level_of,
};
use crate::protocol::internal::control::{ControlReply, DatabaseReport};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::reports::autopilot::decision_text;
use crate::protocol::reports::poison::EntrySummary;
use crate::protocol::reports::verification::MarkId;
use crate::topology::{Catalog, CatalogCommand, CatalogOutcome, Level, LogIndex, LogTime, ShardId, Slot, WriteId};

/// The size of one snapshot chunk.
const PIECE_BYTES: usize = 128 * 1024;

/// The state that a group's log entries are applied to.
pub enum Machine {
    /// A new replica that has not received a snapshot yet, or one that has lost its state.
    Empty,
    Data(Box<Keyspace>),
    /// Shard 0.
    Catalog(Arc<Catalog>),
}

/// The result of applying an entry.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum EntryOutcome {
    /// The reply was written.
    Reply,
    /// The write is a duplicate. Its cached reply was written.
    Repeated,
    /// The client blocks. A later entry produces the reply, under this write ID.
    Waits(WriteId),
    /// Nothing was changed.
    Refused(RefusalReason),
    /// This slot is not served here; nothing was changed.
    NotOwner(Slot),
    /// A slot migration step, which has no client to reply to.
    Moved,
    /// There is no client to reply to.
    Nothing,
    /// The current state is to be compared with that of the other replicas.
    Mark(MarkId),
    /// Nothing was changed: the entry is to be applied on a fork.
    Slow,
    /// Nothing was changed: the entry needs keys from disk.
    Cold,
    /// It has panicked, and the state must be discarded.
    Panicked,
}

/// A snapshot that cannot be read, or an entry that cannot be applied. The replica must stop.
#[derive(Debug, thiserror::Error)]
pub enum MachineError {
    /// An entry is corrupt, or has a format that this release does not know.
    #[error("an entry cannot be decoded: {0}")]
    Entry(String),
    /// A snapshot that cannot be read.
    #[error("a snapshot cannot be read: {0}")]
    Snapshot(String),
    /// A cold key could not be read. The state is incomplete, and must be discarded.
    #[error(transparent)]
    Read(#[from] ReadError),
    /// The state is half changed, and must be discarded.
    #[error(transparent)]
    Panic(#[from] Panic),
}

impl Machine {
    /// Applies one entry; the reply is appended to `out`. Blocks if it needs cold keys.
    ///
    /// # Errors
    /// The entry cannot be decoded, a cold key cannot be read, or the entry has panicked.
    pub fn apply(&mut self, data: &[u8], out: &mut Vec<u8>) -> Result<EntryOutcome, MachineError> {
        self.apply_contained(data, None, out)
    }

    /// Like [`Self::apply`], but never blocks, and returns [`EntryOutcome::Slow`] for an entry that reaches the limit.
    ///
    /// # Errors
    /// The entry cannot be decoded, or has panicked.
    pub fn apply_unless_slow(
        &mut self,
        data: &[u8],
        limit: &SlowLimit,
        out: &mut Vec<u8>,
    ) -> Result<EntryOutcome, MachineError> {
        self.apply_contained(data, Some(limit), out)
    }

    #[inline(always)]
    fn apply_contained(
        &mut self,
        data: &[u8],
        limit: Option<&SlowLimit>,
        out: &mut Vec<u8>,
    ) -> Result<EntryOutcome, MachineError> {
        contained(|| {
            let outcome = self.apply_within(data, limit, out);
            failpoint::pass_entry();
            outcome
        })?
    }

    #[inline(always)]
    fn apply_within(
        &mut self,
        data: &[u8],
        limit: Option<&SlowLimit>,
        out: &mut Vec<u8>,
    ) -> Result<EntryOutcome, MachineError> {
        let unreadable = |e: &dyn std::fmt::Display| MachineError::Entry(e.to_string());
        match self {
            Self::Empty => Err(MachineError::Entry("there is no state to apply it to".to_owned())),
            Self::Data(keyspace) => {
                let entry = Entry::decode(data).map_err(|e| unreadable(&e))?;
                if let Some(limit) = limit
                    && !keyspace.pauses(&entry)
                {
                    if keyspace.disk().may_lack()
                        && let Some(outcome) = lack_of(keyspace, &entry)
                    {
                        return Ok(outcome);
                    }
                    if keyspace.is_slow(&entry, limit) {
                        return Ok(EntryOutcome::Slow);
                    }
                }
                keyspace.rise(level_of(data[0]).map_err(|e| unreadable(&e))?);
                let is_step = matches!(entry, Entry::Move { .. });
                let applied = match limit {
                    Some(limit) => keyspace.apply_in_place(&entry, limit, out).map_err(|e| unreadable(&e))?,
                    None => keyspace.apply_blocking(&entry, out).map_err(|error| match error {
                        BlockingError::Entry(error) => unreadable(&error),
                        BlockingError::Read(error) => error.into(),
                    })?,
                };
                match applied {
                    Applied::Reply => Ok(EntryOutcome::Reply),
                    Applied::Repeated => Ok(EntryOutcome::Repeated),
                    Applied::NotOwner(slot) => Ok(EntryOutcome::NotOwner(slot)),
                    Applied::Nothing if is_step => Ok(EntryOutcome::Moved),
                    Applied::Nothing => Ok(EntryOutcome::Nothing),
                    Applied::Mark(id) => Ok(EntryOutcome::Mark(id)),
                    Applied::Waits(id) => Ok(EntryOutcome::Waits(id)),
                    Applied::Forgotten => Ok(EntryOutcome::Refused(RefusalReason::Forgotten)),
                    Applied::Cancelled => Ok(EntryOutcome::Refused(RefusalReason::Cancelled)),
                    Applied::Paused => Ok(EntryOutcome::Refused(RefusalReason::Busy)),
                    Applied::Missed => Ok(EntryOutcome::Slow),
                }
            }
            Self::Catalog(catalog) => {
                let command: CatalogCommand = serde_json::from_slice(data).map_err(|e| unreadable(&e))?;
                let outcome = Arc::make_mut(catalog).apply(&command);
                match (&command, &outcome) {
                    (CatalogCommand::ProposeConfig { origin, .. }, CatalogOutcome::Accepted { version }) => {
                        tracing::info!(target: AUDIT, version, origin, "edit accepted");
                    }
                    (CatalogCommand::Place { decision, .. }, CatalogOutcome::Accepted { .. }) => {
                        tracing::info!(target: AUDIT, "autopilot: {}", decision_text(decision));
                    }
                    (CatalogCommand::Rebalance { decisions, .. }, CatalogOutcome::Accepted { .. }) => {
                        for decision in decisions {
                            tracing::info!(target: AUDIT, "autopilot: {}", decision_text(decision));
                        }
                    }
                    _ => {}
                }
                serde_json::to_writer(out, &ControlReply::Decided(outcome)).map_err(|e| unreadable(&e))?;
                Ok(EntryOutcome::Reply)
            }
        }
    }

    /// A copy-on-write copy that entries can be applied to.
    pub fn fork(&self) -> Self {
        match self {
            Self::Empty => Self::Empty,
            Self::Data(keyspace) => Self::Data(Box::new(keyspace.fork())),
            Self::Catalog(catalog) => Self::Catalog(Arc::clone(catalog)),
        }
    }

    /// Frees a state. After a panic, even that may panic.
    pub fn discard(self) {
        if let Err(panic) = contained(|| drop(self)) {
            tracing::warn!("a discarded state could not be freed: {panic:#}");
        }
    }

    /// Prefetches into the CPU cache the data that these entries are about to change.
    pub fn prefetch<'a>(&self, entries: impl Iterator<Item = &'a [u8]>) {
        if let Self::Data(keyspace) = self {
            // If this panics, so does the entry, and that is where it is reported.
            drop(contained(|| keyspace.prefetch(entries)));
        }
    }

    pub const fn keyspace(&self) -> Option<&Keyspace> {
        match self {
            Self::Data(keyspace) => Some(keyspace),
            Self::Empty | Self::Catalog(_) => None,
        }
    }

    /// What the served data counts against the memory limit.
    pub fn counted_bytes(&self) -> u64 {
        self.keyspace().map_or(0, |keyspace| keyspace.counted_bytes())
    }

    /// The same, with the cached replies that count as data, and the staged parts of rounds.
    pub fn bytes(&self) -> u64 {
        let staged_bytes = self.keyspace().map_or(0, |keyspace| keyspace.ledger().rounds().part_bytes());
        self.counted_bytes() + self.reply_bytes() + staged_bytes as u64
    }

    /// The same by price, which is also the estimate of a snapshot's size on disk.
    pub fn price_bytes(&self) -> u64 {
        self.usage().bytes + self.reply_bytes()
    }

    fn reply_bytes(&self) -> u64 {
        self.keyspace().map_or(0, |keyspace| keyspace.reply_cache_usage().data_bytes())
    }

    /// The size of the data that is held but not served. Visits every migrating slot.
    pub fn aside_bytes(&self) -> u64 {
        self.keyspace().map_or(0, Keyspace::aside_bytes)
    }

    /// The feature level at which the log was last applied. The catalog stores its own.
    pub fn level(&self) -> Level {
        match self {
            Self::Data(keyspace) => keyspace.level(),
            Self::Catalog(catalog) => catalog.level,
            Self::Empty => Level::FIRST,
        }
    }

    /// The shard's log time. Zero for the catalog, which has none.
    pub fn log_time(&self) -> LogTime {
        self.keyspace().map_or(LogTime(0), |keyspace| keyspace.log_time())
    }

    /// The amount of data. Zero for the catalog.
    pub fn usage(&self) -> Usage {
        self.keyspace().map(|keyspace| keyspace.usage()).unwrap_or_default()
    }

    /// The databases that have keys.
    pub fn databases(&self) -> Vec<DatabaseReport> {
        self.keyspace().map(Keyspace::databases).unwrap_or_default()
    }

    /// How many slots it owns.
    pub fn slots(&self) -> u32 {
        self.keyspace().map_or(0, |keyspace| Slot::all().filter(|slot| keyspace.owns(*slot).is_some()).count() as u32)
    }

    /// Whether there is any state.
    pub const fn is_readable(&self) -> bool {
        !matches!(self, Self::Empty)
    }

    /// Takes a copy-on-write snapshot, which another thread can write while this state changes. `None` if there is no state.
    pub fn freeze(&self) -> Option<FrozenMachine> {
        match self {
            Self::Empty => None,
            Self::Data(keyspace) => Some(FrozenMachine::Data(Box::new(keyspace.freeze()))),
            Self::Catalog(catalog) => Some(FrozenMachine::Catalog(Arc::clone(catalog))),
        }
    }
}

/// Describes one part of an entry of a shard's log. `None` if it cannot be decoded.
pub fn summarize(shard: ShardId, data: &[u8]) -> Option<EntrySummary> {
    if shard == ShardId::CATALOG {
        return Some(EntrySummary { kind: "catalog change".to_owned(), commands: Vec::new(), is_skippable: false });
    }
    contained(|| Entry::decode(data).ok().map(|entry| entry.summary())).ok()?
}

/// What has to happen before an entry can be applied, if anything.
#[inline(never)]
fn lack_of(keyspace: &mut Keyspace, entry: &Entry<'_>) -> Option<EntryOutcome> {
    let needs = keyspace.disk_mut().needs(entry);
    if needs.missing.is_empty() { needs.blocks.then_some(EntryOutcome::Slow) } else { Some(EntryOutcome::Cold) }
}

/// An in-memory snapshot at one log index, readable from another thread.
pub enum FrozenMachine {
    Data(Box<Frozen>),
    Catalog(Arc<Catalog>),
}

impl FrozenMachine {
    /// Serializes the snapshot in chunks of bounded size.
    pub fn pieces(self) -> Box<dyn Iterator<Item = Vec<u8>> + Send> {
        match self {
            Self::Data(frozen) => Box::new(frozen.pieces(PIECE_BYTES)),
            Self::Catalog(catalog) => {
                let json = serde_json::to_vec(&*catalog).expect("a catalog is plain data");
                let pieces: Vec<Vec<u8>> = json.chunks(PIECE_BYTES).map(<[u8]>::to_vec).collect();
                Box::new(pieces.into_iter())
            }
        }
    }
}

/// Rebuilds a state machine from snapshot chunks.
pub enum MachineLoader {
    Data(Box<Loader>),
    /// Collects the catalog's JSON.
    Catalog(Vec<u8>),
}

impl MachineLoader {
    pub fn new(shard: ShardId) -> Self {
        if shard == ShardId::CATALOG { Self::Catalog(Vec::new()) } else { Self::Data(Box::new(Loader::new())) }
    }

    /// Adds the next chunk. Fails if the chunks are corrupt or have an unknown format.
    pub fn push(&mut self, piece: &[u8]) -> Result<(), MachineError> {
        match self {
            Self::Data(loader) => loader.push(piece).map_err(|e| MachineError::Snapshot(e.to_string())),
            Self::Catalog(json) => {
                json.extend_from_slice(piece);
                Ok(())
            }
        }
    }

    /// Returns the loaded state machine. Fails if chunks are corrupt or missing.
    pub fn finish(self) -> Result<Machine, MachineError> {
        match self {
            Self::Data(loader) => {
                let keyspace = loader.finish().map_err(|e| MachineError::Snapshot(e.to_string()))?;
                Ok(Machine::Data(Box::new(keyspace)))
            }
            Self::Catalog(json) => {
                let catalog = Catalog::decode(&json).map_err(|e| MachineError::Snapshot(e.to_string()))?;
                Ok(Machine::Catalog(Arc::new(catalog)))
            }
        }
    }
}

/// A snapshot taken right after a mark was applied.
#[derive(Debug)]
pub struct Marked {
    pub id: MarkId,
    pub index: LogIndex,
    /// The keyspace at that index.
    pub state: Frozen,
}
