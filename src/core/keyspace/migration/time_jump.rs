//! Raises a shard's log time when it imports a slot from a shard that is ahead.

use crate::keyspace::Keyspace;
use crate::keyspace::store::slot_time::{RAISED_MS, ShardClock};
use crate::topology::LogTime;

impl Keyspace {
    /// Raises log time to that of a migration's source, so that retried writes that follow their slots do not look younger than they are
    /// (docs/internals/consistency.md: named writes, R9). Local slots are shifted so that their keys do not expire early.
    pub(in crate::keyspace) fn catch_up_with(&mut self, other: LogTime) {
        let by_ms = other.get().saturating_sub(self.log_time().get());
        let distance_ms = self.wall_distance_ms().saturating_sub_unsigned(by_ms);
        self.store.set_clock(ShardClock { time: self.log_time().max(other), distance_ms });
        if by_ms > RAISED_MS {
            let shift_ms = 0_i64.saturating_sub_unsigned(by_ms);
            self.store.shift_all(shift_ms);
            self.ledger.shift(shift_ms);
            self.moves.shift_frozen(shift_ms);
            self.reply_cache.hear_all(self.store.log_time());
            self.time_jump_ms = by_ms;
        }
    }

    /// Takes the amount by which the last import raised log time and shifted the local slots. No time has elapsed in such a jump.
    pub fn take_time_jump_ms(&mut self) -> u64 {
        std::mem::take(&mut self.time_jump_ms)
    }
}
