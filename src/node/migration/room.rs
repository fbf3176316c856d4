//! The room that a node has promised to batches of slots on their way to its replicas.
//!
//! Invariant: a batch is admitted only if it fits the free memory together with all others. Until it has arrived, its
//! copy counts only here, so it neither refuses a write nor evicts a key.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::net::{Moment, lock};
use crate::node::limits::memory::Memory;
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::{FREE_COPY_BYTES, RoomAnswer};
use crate::topology::ShardId;

/// A promise ends if the source has not renewed it for this long.
const PROMISE_LASTS: Duration = Duration::from_secs(5);
/// Moves leave 1/N of the limit free, for the writes in flight.
const SPARE_ONE_IN: u64 = 64;

/// What a source asks of one node of its target.
#[derive(Clone, Copy, Debug)]
pub struct RoomRequest {
    pub from: ShardId,
    pub to: ShardId,
    /// The size of the batches in flight.
    pub held_bytes: u64,
    pub more_bytes: u64,
    /// Whether the node has a replica of the source too, and so gains nothing in the end.
    pub is_local: bool,
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct MoveRoom(Arc<Mutex<BTreeMap<(ShardId, ShardId), Promise>>>);

#[derive(Clone, Copy, Debug)]
struct Promise {
    bytes: u64,
    until: Moment,
}

impl MoveRoom {
    /// Replaces the promise to a source.
    pub fn reserve(&self, request: RoomRequest, memory: &Memory, now: Moment) -> RoomAnswer {
        let RoomRequest { from, to, held_bytes, more_bytes, is_local } = request;
        let limit_bytes = memory.limit_bytes();
        if limit_bytes == 0 {
            return RoomAnswer::NoLimit;
        }
        let mut promises = lock(&self.0);
        promises.retain(|pair, promise| *pair != (from, to) && now < promise.until);
        if planted::is(Bug::MoveRoomPerShard) {
            promises.clear();
        }
        let wanted_bytes = held_bytes.saturating_add(more_bytes);
        let total_bytes = promises.values().map(|promise| promise.bytes).fold(wanted_bytes, u64::saturating_add);
        // A batch in flight is given up only if its arrival would take the node past the limit itself.
        let is_renewal = more_bytes == 0;
        let spare_bytes = if is_renewal { 0 } else { limit_bytes / SPARE_ONE_IN };
        let free_bytes = (limit_bytes - spare_bytes).saturating_sub(memory.used_bytes());
        let fits = total_bytes <= free_bytes || is_local && (is_renewal || total_bytes <= FREE_COPY_BYTES);
        let bytes = if fits { wanted_bytes } else { held_bytes };
        promises.insert((from, to), Promise { bytes, until: now + PROMISE_LASTS });
        if fits { RoomAnswer::Reserved } else { RoomAnswer::NoRoom }
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn moves_share_the_free_memory_and_a_full_node_still_copies_small_batches_locally() {
        let memory = Memory::new(64 << 20);
        memory.account(0, 43 << 20);
        let room = MoveRoom::default();
        let fits = |from, [held, more]: [u64; 2], is_local, second| {
            let [held_bytes, more_bytes] = [held << 20, more << 20];
            let request = RoomRequest { from: ShardId(from), to: ShardId(9), held_bytes, more_bytes, is_local };
            room.reserve(request, &memory, Moment::at(Duration::from_secs(second))) == RoomAnswer::Reserved
        };
        assert!(!fits(1, [0, 21], true, 0) && fits(1, [0, 12], true, 0));
        assert!(fits(1, [0, 12], true, 0), "a repeated request counts once");
        assert!(!fits(2, [0, 9], false, 0) && fits(2, [0, 8], false, 0));
        assert!(!fits(2, [8, 12], false, 4) && fits(2, [8, 12], false, 5), "the first source has fallen silent");
        memory.account(43 << 20, 65 << 20);
        assert!(!fits(2, [0, 1], false, 5) && fits(2, [2, 2], true, 5) && !fits(1, [0, 2], true, 5));
        assert!(!fits(2, [20, 0], false, 5) && fits(2, [20, 0], true, 5), "clients have used the promised room");
    }
}
