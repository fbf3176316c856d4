//! Hashes keys to slots with CRC32, finds the shards that own them, and decides when a request may be sent. It may use `clients` and
//! `process`, and reaches shards only through the trait [`Backend`].
//!
//! [`Router`] checks a request (`checks`), keeps the order of its pipeline (`order`, `chain`), and sends it to one shard (`route`), to
//! several (`scatter`, `scan`), or to a coordinator (`cross_shard`). `multi` queues the commands of a transaction.

mod all_keys;
mod backend;
mod certificate;
mod chain;
mod checks;
mod cross_shard;
mod hot_slots;
mod multi;
mod order;
mod oversize;
mod redirects;
mod replies;
mod route;
mod router;
mod scan;
mod scatter;

pub use self::backend::{Backend, BackendStats, ShardMap, TickRate};
pub use self::checks::{keep_turn, must_read_first};
pub use self::cross_shard::{Destination, advise_once, count_stray};
pub use self::order::atomic::{calls_for_split, make_parent, resend_in_parts};
pub use self::order::batch::end_round;
pub use self::order::messages::{lane_of, slot_of};
pub use self::order::reads::{continue_read, hold_reply, next_reply, prefer_run};
pub use self::order::staging::{Omission, measure_for};
pub use self::order::{PipelineOrder, wants_key_counts};
pub use self::replies::Merged;
pub use self::route::{KeyLocation, queue_parts};
pub use self::router::Router;
pub use self::scan::{CursorRanges, parse_cursor};
pub use self::scatter::{PartReply, Scatter, SplitPlan, merge_replies};
