//! From a parsed request to the shards that execute it.

mod all_keys;
mod backend;
mod capabilities;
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
pub use self::capabilities::{Capabilities, Capability, CrossShard, ExternalServers, FanOut, Supported, Unsupported};
pub use self::checks::{keep_turn, must_read_first};
pub use self::cross_shard::{Destination, advise_once, count_stray};
pub use self::order::messages::{lane_of, slot_of};
pub use self::order::{PipelineOrder, wants_key_counts};
pub use self::replies::Merged;
pub use self::route::KeyLocation;
pub use self::router::Router;
pub use self::scan::{CursorRanges, parse_cursor};
pub use self::scatter::{Scatter, SplitPlan};
