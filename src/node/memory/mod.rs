//! Decides about a node's memory (docs/internals/memory.md and containers.md). It knows no replica, engine, socket or clock.
//!
//! [`NodeMemory`] is the handle for the whole node, and [`ShardMemory`] gives the verdict on a shard's writes. Only this folder reads the
//! gauge, the marks of the plan, and the flags of an offer.

mod arrivals;
mod counter;
mod data;
mod ledger;
mod pools;
mod pressure;
mod queues;
mod shard;
#[cfg(test)]
mod tests;

pub use self::arrivals::catch_up_growth::CatchUpGrowth;
pub use self::arrivals::slots::{MoveRoom, RoomRequest};
pub use self::arrivals::snapshot::{ArrivalMark, SnapshotNeed, SnapshotRoom};
pub use self::counter::Counter;
pub use self::data::weight::Weight;
pub use self::data::{Headroom, InFlight, NodeMemory};
pub use self::ledger::Purpose;
pub use self::pools::{fork_pool, traffic};
pub use self::pressure::offers::Offers;
pub use self::pressure::{process, reclaiming};
pub use self::queues::replay_turn::{ReplayTurn, Replayer};
pub use self::queues::{permits, prepare_permits};
pub use self::shard::demand::{Demand, adds_to, key_overhead_bytes, rejected_parts, request_adds};
pub use self::shard::prepared_growth::PreparedGrowth;
pub use self::shard::raised_grant::RaisedGrant;
pub use self::shard::reply_wait::ReplyWait;
pub use self::shard::{Delay, ShardMemory, Verdict};
