//! The internal wire protocol between Pontoon's processes: framing, and the payloads of each mechanism.

pub mod backup;
pub mod clients;
pub mod control;
pub mod coverage;
pub mod export;
pub mod frame;
pub mod hosted;
pub mod identity;
pub mod key_locks;
pub mod lull;
pub mod migration;
pub mod node_start;
pub mod offer;
pub mod orphan;
pub mod pubsub;
pub mod request_body;
pub mod request_kind;
pub mod roster;
pub mod round;
pub mod split;
pub mod term_check;
pub mod transaction;
pub mod txn;
