//! The state machine of a data shard: log entries in, replies out.
//!
//! A [`Keyspace`] holds the slots that its shard owns. Each slot is one handle to a table of records per database and a version counter.
//! [`Keyspace::apply`] is deterministic: it takes one log entry at a time and reads only that entry and the state
//! (docs/internals/consistency.md: pure apply, R6). So all replicas, including one that started from a snapshot, are byte-for-byte equal,
//! which [`Keyspace::digest`] verifies. [`Keyspace::read`] serves read-only commands. [`Keyspace::freeze`] takes a cheap copy-on-write
//! copy, which another thread serializes into a snapshot while apply continues. [`Keyspace::fork`] takes one that executes
//! a slow command there.
//!
//! The clock is log time, plus an offset for a slot that came from a shard with a different log time (`slot_time`). A key is logically
//! absent once that clock reaches its expiry. It is physically removed by the next write to it or by [`Entry::Sweep`]. If a reader's clock
//! is ahead of log time and the difference would change the reply, the read returns [`Read::Unsettled`].
//!
//! Slot ownership is checked at apply time (judged at apply, R5): a request with a key in a slot that is not owned changes nothing.
//!
//! Layers, from the top. A module imports only those below it, apart from the exceptions in `tests/architecture.rs`.
//!
//! | modules | role |
//! | --- | --- |
//! | `aof`, `cut`, `rdb` | replay a Redis AOF, compare two states of a cluster, read and write Redis's formats |
//! | `snapshot` | serializes and loads the whole state |
//! | `apply` | dispatches log entries and reads |
//! | `txn`, `scripts` | two-phase commit, and Lua |
//! | `tier`, `fork` | keys on disk, and slow commands on another thread |
//! | `search`, `migration`, `eviction`, `blocking` | indexes, slot moves, victim selection, and blocked clients |
//! | `poison`, `cost` | limit the damage of a bug in a command, and price commands |
//! | `context`, `outcome` | what applying an entry may change, and what it returns |
//! | `entry`, `reply_cache` | the format of log entries, and the replies that make writes safe to retry |
//! | `state` | the parts of a [`Keyspace`]. It alone may import any module. |
//! | `commands`, `call` | the commands, and what each receives |
//! | `store`, `value`, `collections` | slots, tables and records, data types, and copy-on-write containers |
//!
//! This module has no clocks, files or sockets. It does not know the memory limit either: the leader checks that before it proposes,
//! and logs a [`Ceiling`] for the growth that it cannot foresee.

mod aof;
mod apply;
mod blocking;
mod call;
mod collections;
mod commands;
mod context;
mod cost;
mod cut;
mod entry;
mod error;
mod eviction;
mod fork;
mod migration;
mod outcome;
mod poison;
pub mod rdb;
mod reply_cache;
mod scripts;
mod search;
mod snapshot;
mod state;
mod store;
#[cfg(test)]
mod tests;
mod tier;
mod txn;
mod value;

pub use aof::{AofError, AofReplay, ForeignEffect, ReplayedKey};
pub use apply::checked_read::{begin_entry, is_unchanged_since, record_changes, shows_no_transaction_since};
pub use apply::covering::slots_to_read;
pub use apply::exactly_once::record_slot;
pub use apply::prefetch::PREFETCHED_ENTRIES;
pub use apply::queue_duties::QueueAttention;
pub use apply::reach::Reach;
pub use apply::rounds::{is_fenced, needs_review, review_part};
pub use apply::transaction::repeats_once;
pub use blocking::{Served, waiter_bytes_max};
pub use call::changed_keys::ChangedKeys;
pub use call::events::Recording;
pub use collections::cache_lines::prefetch_whole;
pub use collections::relocation::Relocation;
pub use commands::hyperloglog::test_hyperloglog;
pub use commands::streams::{ImportedAdd, imported_add};
pub use commands::tasks::{OrphanCursor, OrphanQueue, QueueStep};
pub use context::ReadAt;
pub use cut::{Batch, BatchError, Cut, Difference, LackingKeys, LineFormat, ReplicaTarget};
pub use entry::pack::{Pack, unpack};
pub use entry::{Entry, ExportEndHow, Step, Victim, WaiterLink, level_of, put_rejected};
pub use error::{EntryError, SnapshotError};
pub use eviction::{ReadReports, ReadTable, SAMPLES_MIN, SAMPLES_PER_VICTIM, SampledKey};
pub use fork::{SLOW_STEPS, SlotWork, SlowLimit};
pub use migration::{BadCursor, DataSize, Export, ExportPhase, ExportReader, Import, Next, Past, Piece};
pub use outcome::{Applied, Read};
pub use poison::{Panic, SkipEffect, contained, failpoint, note_contained_panic, request_panics};
pub use reply_cache::{CachedAnswer, NEWS_AHEAD_MS, Reply, ReplyCacheUsage};
pub use scripts::{SCRIPT_LOG_TARGET, ScriptCounts, SourceKind, SourcePin, is_panic_caught, uncaught};
pub use search::{
    Build, BuildLimits, Built, Definitions, GraphThresholds, Indexes, LinkJob, Linked, SearchStop, check_paths,
    is_search,
};
pub use snapshot::restore::{RestoredSlot, VERSIONS_SKIPPED};
pub use snapshot::{Frozen, Loader, PIECE_BYTES_MAX, PIECE_BYTES_MIN, Pieces};
pub use state::Keyspace;
pub use store::Store;
pub use store::address::Address;
pub use store::cache_usage::CacheUsage;
pub use store::ceiling::Ceiling;
pub use store::cold::layout::{read_keys, read_root};
pub use store::cold::{Depth, ReadError, StoredEntry, View};
pub use store::defragment::DefragmentCursor;
pub use store::full_key::{FullKey, OwnedKey};
pub use store::garbage::Garbage;
pub use store::holdings::{Holding, Holdings};
pub use store::limits::ValueLimits;
pub use store::sizing::LocalSizing;
pub use store::slot_set::SlotSet;
pub use store::slot_time::{RAISED_MS, SlotTime};
pub use store::totals::Usage;
pub use tier::{
    BlockingError, Change, Checkpoint, Commit, DiskView, DueKeys, Fetch, Fetched, Generations, Need, Needs, Opened,
};
pub use txn::{
    AttemptPart, AwaitedKeys, Execution, ExecutionStart, Experience, ForkedPrepare, ForkedRun, LockLedger, LockTimes,
    OpenLock, Prepared, RoundLedger, ScratchKeyspace, SlotLock,
};
pub use value::ValueType;

use call::keys::KeyWriter;
use context::Apply;
