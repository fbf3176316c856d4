//! How large a shard may grow before its leader has to look at the node's memory again (docs/internals/memory.md).
//!
//! Apply cannot read the memory limit (docs/internals/consistency.md: pure apply, R6), so the leader translates it into sizes of the
//! shard's data, which are equal on all replicas, and logs those.

use crate::protocol::wire::{Wire, wire_struct};

wire_struct! {
    /// The payload of [`Entry::Ceiling`](crate::keyspace::Entry::Ceiling). Both numbers refer to [`Usage::bytes`](super::totals::Usage).
    pub struct Ceiling {
        /// A write that finds the shard larger than this pauses all writes that a proxy can retry.
        pub pause_bytes: u64,
        /// Above this size, the leader's node is full.
        pub full_bytes: u64,
    }
}

impl Ceiling {
    /// For a node without a memory limit.
    pub const NONE: Self = Self { pause_bytes: u64::MAX, full_bytes: u64::MAX };
}
