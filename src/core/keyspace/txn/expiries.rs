//! Makes the keys of a cross-shard transaction expire as if it ran at one time.
//!
//! Each lock has a time of its own. If a key is alive at its lock's time, but expired at the time of another lock, the transaction could
//! see only one of two keys that expire together. So participants report their times, and the coordinator retries such an attempt.

use crate::keyspace::Keyspace;
use crate::keyspace::store::full_key::FullKey;
use crate::protocol::command::command_of;
use crate::protocol::internal::txn::Operation;
use crate::protocol::resp::request::Span;
use crate::protocol::wire::{Wire, wire_struct};
use crate::topology::{Database, LogTime};

/// Later expiries are not reported. Locks are rarely this far apart, and a retry could not make up for clocks that are.
const HORIZON_MS: u64 = 250;

wire_struct! {
    /// The wall-clock times of one lock, or of several.
    pub struct LockTimes {
        /// The latest time of a lock.
        pub locked_ms: u64,
        /// The earliest expiry of a named key or of one of its fields, among those that were alive.
        pub expiry_ms: u64,
    }
}

impl LockTimes {
    pub const NONE: Self = Self { locked_ms: 0, expiry_ms: u64::MAX };

    #[must_use]
    pub fn and(self, other: Self) -> Self {
        Self { locked_ms: self.locked_ms.max(other.locked_ms), expiry_ms: self.expiry_ms.min(other.expiry_ms) }
    }

    /// Whether one lock has seen a key that had expired by the time of another.
    pub const fn straddle_an_expiry(self) -> bool {
        self.expiry_ms <= self.locked_ms
    }

    /// Notes the keys of an operation that was just prepared on `scratch`, which is a copy of slots of `state`.
    pub(super) fn note(
        &mut self,
        operation: Operation<'_>,
        state: &Keyspace,
        scratch: &Keyspace,
        spans: &mut Vec<Span>,
    ) {
        let clock = scratch.log_time();
        self.locked_ms = scratch.time_of(None, clock).date_ms();
        if !state.is_due(LogTime(clock.get() + HORIZON_MS)) {
            return;
        }
        let mut note_key = |database: Database, key: &[u8]| {
            let key = FullKey::new(database, key);
            let now_ms = scratch.time_of(Some(key), clock).now_ms;
            // A key that was cold is resident only in the copy.
            let Some(record) = state.resident(key).or_else(|| scratch.resident(key)) else { return };
            let expiries = record.due().into_iter().chain(record.expire_at());
            let left_ms =
                expiries.filter_map(|at| at.get().checked_sub(now_ms)).find(|it| (1..=HORIZON_MS).contains(it));
            if let Some(left_ms) = left_ms {
                self.expiry_ms = self.expiry_ms.min(self.locked_ms + left_ms);
            }
        };
        match operation {
            Operation::Version { database, key } | Operation::Lend { database, key, .. } => note_key(database, key),
            Operation::Command { selection, request, .. }
            | Operation::Probe { selection, request, .. }
            | Operation::Host { selection, request, .. } => {
                let Some((spec, args)) = command_of(request, spans) else { return };
                for position in spec.key_positions(args) {
                    note_key(selection.database, args.get(position));
                }
            }
            _ => {}
        }
    }
}
