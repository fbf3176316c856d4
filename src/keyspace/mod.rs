//! The state machine of a data shard: log entries in, replies out.
//!
//! A [`Keyspace`] holds the slots that its shard owns. A slot is one handle: a table of records for each
//! database, and its version counter. [`Keyspace::apply`] takes one log entry at a time and reads nothing but the
//! entry and the state (docs/internals/consistency.md: pure apply, R6), so all replicas, and a replica that went on from a snapshot, are
//! equal byte for byte; [`Keyspace::digest`] tells whether they are. [`Keyspace::read`] answers what changes nothing. [`Keyspace::freeze`]
//! takes a copy in no time, which another thread turns into a snapshot while apply goes on.
//!
//! Time is log time, or that of a slot which came from a shard with another (`slot_time`). A key is gone when its expiry is at or before it, removed or not;
//! removal is left to the next write of the key and to [`Entry::Sweep`]. Where a reader's clock is ahead of log time
//! and the difference would show, the read is [`Read::Unsettled`].
//!
//! Ownership is judged where an entry is applied (judged at apply, R5): a request with a key of a slot that is not owned changes nothing.
//!
//! From the ground up: `chunk_map` (ordered copy-on-write map), `packed` (counted copy-on-write tree) < `value`, `record` < `table` < `slot_data` < `store`
//! ([`Keyspace`] and its primitives) < `strings`, `bits`, `keys`, `blocking` (commands) < `dispatch` < `apply`; `snapshot` and `digest` beside.
//!
//! Deliberately absent: clocks, files and sockets, and memory limits, which are judged before anything is proposed.

mod aof;
mod apply;
mod blocking;
mod collections;
mod commands;
mod error;
mod eviction;
mod migration;
mod random;
pub mod rdb;
mod scripts;
mod snapshot;
mod store;
#[cfg(test)]
mod tests;
mod txn;
mod value;

pub use aof::{AofReplay, ReplayedKey, TooManyDatabases};
pub use apply::entry::{Entry, level_of, put_rejected};
pub use apply::events::Recording;
pub use apply::exactly_once::record_slot;
pub use apply::pack::{Pack, unpack};
pub use apply::prefetch::PREFETCHED_ENTRIES;
pub use apply::reach::Reach;
pub use apply::reply_cache::{CachedAnswer, NEWS_AHEAD_MS, Reply, ReplyCacheUsage};
pub use apply::{Applied, Read, ReadAt};
pub use blocking::{DETACHING_FROM, Served, WaiterLink};
pub use commands::hyperloglog::test_hyperloglog;
pub use commands::tasks::{OrphanCursor, OrphanQueue, QueueAttention, QueueStep};
pub use error::{EntryError, SnapshotError};
pub use eviction::{SAMPLES_MIN, SAMPLES_PER_VICTIM, SampledKey, Victim};
pub use migration::{
    BadCursor, DataSize, Export, ExportEndHow, ExportPhase, ExportReader, Import, Next, Past, Piece, Step,
};
pub use random::Random;
pub use scripts::{ScriptCounts, SourceKind, is_panic_caught};
pub use snapshot::restore::{RestoredSlot, VERSIONS_SKIPPED};
pub use snapshot::{Frozen, Loader, PIECE_BYTES_MAX, PIECE_BYTES_MIN, Pieces};
pub use store::full_key::{FullKey, OwnedKey};
pub use store::holdings::{Holding, Holdings};
pub use store::limits::ValueLimits;
pub use store::slot_set::SlotSet;
pub use store::slot_time::SlotTime;
pub use store::totals::Usage;
pub use store::{Garbage, Keyspace};
pub use txn::{AttemptPart, Execution, ExecutionStart, LockLedger, Prepared, ScratchKeyspace, SlotLock};
pub use value::ValueType;
