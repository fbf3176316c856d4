//! The room that a node has promised to batches of slots on their way to its replicas.
//!
//! Invariant: a batch is admitted only if it fits the free memory together with all others. Until it has arrived, its
//! copy counts only here, so it neither refuses a write nor evicts a key.
//!
//! A full cache never has free memory. So as a last resort, evictable keys count as room for the moves of an edit. Such a copy counts
//! as data while it arrives, and so evicts the keys whose place it takes.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::net::{Moment, lock};
use crate::node::limits::memory::Memory;
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::{FREE_COPY_BYTES, RoomAnswer, filled_bytes_max};
use crate::topology::ShardId;

/// A promise ends if the source has not renewed it for this long.
const PROMISE_LASTS: Duration = Duration::from_secs(5);
/// A move evicts only after it has been refused for this long, and no slots have left the node meanwhile.
const EVICT_AFTER: Duration = Duration::from_secs(3);
/// Slots that are leaving may be stuck, so they delay that only for this long.
const EVICT_AFTER_MAX: Duration = Duration::from_secs(20);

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
    /// Whether the next batch is of an edit.
    pub may_evict: bool,
    /// How much of `held_bytes` has arrived.
    pub arrived_bytes: u64,
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct MoveRoom(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    promises: BTreeMap<(ShardId, ShardId), Promise>,
    /// When slots were last seen leaving for other nodes.
    freeing_at: Moment,
}

#[derive(Clone, Copy, Debug, Default)]
struct Promise {
    bytes: u64,
    until: Moment,
    refused_since: Option<Moment>,
    evicts: bool,
}

impl MoveRoom {
    pub fn note_freeing(&self, now: Moment) {
        lock(&self.0).freeing_at = now;
    }

    /// Whether a move to this shard counts on eviction.
    pub fn evicts_for(&self, shard: ShardId) -> bool {
        lock(&self.0).promises.iter().any(|((_, to), promise)| *to == shard && promise.evicts)
    }

    /// Replaces the promise to a source.
    pub fn reserve(&self, request: RoomRequest, memory: &Memory, now: Moment) -> RoomAnswer {
        let RoomRequest { from, to, held_bytes, more_bytes, is_local, may_evict, arrived_bytes } = request;
        let limit_bytes = memory.limit_bytes();
        if limit_bytes == 0 {
            return RoomAnswer::NoLimit;
        }
        let State { promises, freeing_at } = &mut *lock(&self.0);
        promises.retain(|_, promise| now < promise.until);
        // Such copies are part of the used memory already.
        let is_counted = promises.iter().any(|(pair, promise)| pair.1 == to && promise.evicts);
        let held_bytes = held_bytes.saturating_sub(if is_counted { arrived_bytes } else { 0 });
        let mut promise = promises.remove(&(from, to)).unwrap_or_default();
        if planted::is(Bug::MoveRoomPerShard) {
            promises.clear();
        }
        let wanted_bytes = held_bytes.saturating_add(more_bytes);
        let total_bytes = promises.values().map(|promise| promise.bytes).fold(wanted_bytes, u64::saturating_add);
        // A batch in flight is given up only if its arrival would take the node past the limit itself.
        let is_renewal = more_bytes == 0;
        let was_evicting = promise.evicts;
        if !is_renewal {
            let has_waited = promise.refused_since.is_some_and(|since| {
                now.since(since.max(*freeing_at)) >= EVICT_AFTER || now.since(since) >= EVICT_AFTER_MAX
            });
            // A local copy may fit once the others have ended.
            let is_stuck = has_waited && (!is_local || total_bytes == more_bytes) && memory.evictable_bytes() > 0;
            promise.evicts = may_evict && (promise.evicts || is_stuck) || planted::is(Bug::MoveEvictsEarly);
        }
        let evictable_bytes = if promise.evicts { memory.evictable_bytes() } else { 0 };
        let bytes_max = if is_renewal { limit_bytes } else { filled_bytes_max(limit_bytes) };
        let free_bytes = bytes_max.saturating_sub(memory.used_bytes().saturating_sub(evictable_bytes));
        let fits = total_bytes <= free_bytes || is_local && (is_renewal || total_bytes <= FREE_COPY_BYTES);
        if !is_renewal {
            promise.refused_since = promise.refused_since.or(Some(now)).filter(|_| !fits);
        }
        promise.evicts &= fits || was_evicting;
        promise.bytes = if fits { wanted_bytes } else { held_bytes };
        promise.until = now + PROMISE_LASTS;
        promises.insert((from, to), promise);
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
            let request = RoomRequest {
                from: ShardId(from),
                to: ShardId(9),
                held_bytes,
                more_bytes,
                is_local,
                may_evict: false,
                arrived_bytes: 0,
            };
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

    #[test]
    fn only_an_edit_evicts_and_only_if_no_room_is_being_freed() {
        use crate::node::limits::weight::Weight;
        use crate::topology::config::{EvictionPolicy, MemoryConfig};
        use crate::topology::{Level, MemoryRecord, Revision};
        let memory = Memory::default();
        let config = MemoryConfig { limit_bytes: 6400, policy: EvictionPolicy::VolatileLru, ..MemoryConfig::default() };
        memory.configure(MemoryRecord { config, ..MemoryRecord::default() }, (Revision(1), Level::NEWEST));
        memory.account(0, 6400);
        memory.reweigh(&Weight::default(), &Weight { data_bytes: 6400, evictable_bytes: 1100, ..Weight::default() });
        let at = |second| Moment::at(Duration::from_secs(second));
        let first_grant = |may_evict, more_bytes, frees_until: u64| {
            let room = MoveRoom::default();
            let request = RoomRequest {
                from: ShardId(1),
                to: ShardId(2),
                held_bytes: 0,
                more_bytes,
                is_local: false,
                may_evict,
                arrived_bytes: 0,
            };
            (0..20).find(|second| {
                room.note_freeing(at(frees_until.min(*second)));
                room.reserve(request, &memory, at(*second)) == RoomAnswer::Reserved
            })
        };
        assert_eq!(first_grant(true, 1000, 0), Some(3));
        assert_eq!(first_grant(true, 1000, 10), Some(13));
        assert_eq!(first_grant(true, 1001, 0), None);
        assert_eq!(first_grant(false, 1000, 0), None);
    }
}
