//! Term checks, with which leaders confirm their leadership for ReadIndex. One frame carries those of many groups.
//!
//! `consensus/group/term_checks.rs` has the rules.

use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{ReplicaId, ShardId, Term};

wire_struct! {
    /// A leader's request to a voter, or the voter's response that it is still in the leader's term.
    pub struct TermCheck {
        pub shard: ShardId,
        pub from: ReplicaId,
        pub to: ReplicaId,
        pub term: Term,
        /// Counts the leader's rounds of checks.
        pub round: u64,
        pub is_response: bool,
    }
}

impl TermCheck {
    /// The size of its encoding, which starts with the shard.
    pub const BYTES: usize = 5 * size_of::<u64>() + 1;

    pub const fn response(self) -> Self {
        Self { from: self.to, to: self.from, is_response: true, ..self }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn a_check_has_a_fixed_size_and_starts_with_its_shard() {
        let (from, to) = (ReplicaId(1), ReplicaId(2));
        let check = TermCheck { shard: ShardId(9), from, to, term: Term(3), round: 4, is_response: false };
        let bytes = check.response().encoded();
        assert_eq!((bytes.len(), &bytes[..8]), (TermCheck::BYTES, &9_u64.to_le_bytes()[..]));
        assert_eq!(TermCheck::decoded(&bytes), Some(TermCheck { from: to, to: from, is_response: true, ..check }));
    }
}
