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

mod across;
mod apply;
mod big_keys;
mod bits;
mod blocking;
mod call;
mod chunk_map;
mod covering;
#[cfg(test)]
mod database_tests;
mod digest;
mod dispatch;
mod element_scan;
mod entry;
mod error;
mod events;
mod eviction;
mod exactly_once;
mod full_key;
mod geo;
mod groups;
mod hashes;
#[cfg(test)]
mod histories;
mod holdings;
mod hyperloglog;
mod item_stream;
mod keys;
mod limits;
mod lists;
mod memcached;
mod moves;
mod pack;
mod packed;
mod prefetch;
mod random;
pub mod rdb;
mod reach;
mod record;
mod removals;
mod replay;
mod reply_cache;
mod restore;
mod scripts;
mod sets;
mod slot_data;
mod slot_set;
mod slot_time;
mod snapshot;
mod sorted_sets;
mod store;
mod streams;
mod strings;
mod table;
mod tasks;
#[cfg(test)]
mod tests;
mod totals;
mod transaction;
mod undo;
mod value;
mod watch;

pub use across::{AttemptPart, Execution, ExecutionStart, LockLedger, SlotLock, Trial, Workbench};
pub use apply::{Applied, Read, ReadAt};
pub use blocking::{DETACHING_FROM, Served, WaiterLink};
pub use entry::{Entry, level_of, put_rejected};
pub use error::{EntryError, SnapshotError};
pub use events::Recording;
pub use eviction::{SAMPLES_MIN, SAMPLES_PER_VICTIM, SampledKey, Victim};
pub use exactly_once::record_slot;
pub use full_key::{FullKey, OwnedKey};
pub use holdings::{Holding, Holdings};
pub use hyperloglog::test_hyperloglog;
pub use limits::ValueLimits;
pub use moves::{
    BadCursor, DataSize, Export, ExportEndHow, ExportPhase, ExportReader, Import, Next, Past, Piece, Step,
};
pub use pack::{Pack, unpack};
pub use prefetch::PREFETCHED_ENTRIES;
pub use random::Random;
pub use reach::Reach;
pub use replay::{AofReplay, ReplayedKey, TooManyDatabases};
pub use reply_cache::{CachedAnswer, NEWS_AHEAD_MS, Reply, ReplyCacheUsage};
pub use restore::{RestoredSlot, VERSIONS_SKIPPED};
pub use scripts::{ScriptCounts, SourceKind, is_panic_caught};
pub use slot_set::SlotSet;
pub use slot_time::SlotTime;
pub use snapshot::{Frozen, Loader, PIECE_BYTES_MAX, PIECE_BYTES_MIN, Pieces};
pub use store::{Garbage, Keyspace};
pub use tasks::{OrphanCursor, OrphanQueue, QueueAttention, QueueStep};
pub use totals::Usage;
pub use value::ValueType;
