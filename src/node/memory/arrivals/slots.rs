//! The room that a node has promised to batches of slots on their way to its replicas.
//!
//! Invariant: a batch is admitted only if it fits together with all others, both below the limit on data and in the memory that is
//! really free (M26). Until it has arrived, its copy counts only here, so it neither refuses a write nor evicts a key.
//!
//! A full cache never has free memory. So as a last resort, evictable keys count as room for the moves of an edit. Such a copy counts
//! as data while it arrives, and so evicts the keys whose place it takes. Under an `allkeys` policy, every copy from another node does so at once.
//!
//! A copy within a cache's node adds nothing in the end, so it needs only free memory. If that is too little, the cache lowers its limit step by
//! step, which shrinks the batch too.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use super::cache_share::CacheShare;
use crate::net::{Moment, lock};
use crate::node::memory::NodeMemory;
use crate::node::memory::ledger::{Hold, Mark, Purpose};
use crate::planted::{self, Bug};
use crate::protocol::internal::migration::{FREE_COPY_BYTES, ReserveKind, RoomAnswer, filled_bytes_max};
use crate::topology::ShardId;

/// A promise ends if the source has not renewed it for this long.
const PROMISE_LASTS: Duration = Duration::from_secs(5);
/// A move evicts only after it has been refused for this long, and no slots have left the node meanwhile.
const EVICT_AFTER: Duration = Duration::from_secs(3);
/// Slots that are leaving may be stuck, so they delay that only for this long.
const EVICT_AFTER_MAX: Duration = Duration::from_secs(20);

/// A step that lowers a cache's limit takes at least 1/N of it.
const STEP_ONE_IN: u64 = 32;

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
    pub kind: ReserveKind,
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
    /// When a cache last lowered its limit for a copy.
    stepped_at: Moment,
}

#[derive(Debug, Default)]
struct Promise {
    bytes: u64,
    /// The part of that which has not arrived, so that the gauge does not show it.
    awaited: Option<Hold>,
    until: Moment,
    refused_since: Option<Moment>,
    evicts: bool,
    /// The steps by which a cache has lowered its limit  for a local copy.
    steps: Vec<CacheShare>,
}

/// Lowers a cache's limit for a local copy. Each evicted byte of the batch counts twice. `None` if eviction would not help, or the last
/// step is still taking effect.
fn make_room(missing_bytes: u64, memory: &NodeMemory) -> Option<CacheShare> {
    let (limit_bytes, used_bytes) = (memory.divisible_bytes(), memory.used_bytes());
    let step_bytes = limit_bytes / STEP_ONE_IN;
    let is_transient = memory.frozen_copies().any() || memory.held_bytes(Purpose::Snapshot) > 0;
    let is_evicting = used_bytes > memory.limit_bytes().saturating_add(step_bytes);
    let bytes = limit_bytes.saturating_sub(used_bytes) + missing_bytes / 2 + step_bytes;
    (limit_bytes > 0 && !is_transient && !is_evicting).then(|| CacheShare::of(memory, bytes))
}

impl MoveRoom {
    pub fn note_freeing(&self, now: Moment) {
        lock(&self.0).freeing_at = now;
    }

    /// Ends the promises that were not renewed, which gives a cache its whole limit back.
    pub fn expire(&self, now: Moment) {
        lock(&self.0).promises.retain(|_, promise| now < promise.until);
    }

    /// Whether a move to this shard counts on eviction.
    pub fn evicts_for(&self, shard: ShardId) -> bool {
        lock(&self.0).promises.iter().any(|((_, to), promise)| *to == shard && promise.evicts)
    }

    /// Replaces the promise to a source.
    pub fn reserve(&self, request: RoomRequest, memory: &NodeMemory, now: Moment) -> RoomAnswer {
        let RoomRequest { from, to, held_bytes, more_bytes, is_local, kind, arrived_bytes } = request;
        let limit_bytes = if memory.is_cache() { 0 } else { memory.limit_bytes() };
        // The keys of a tiered shard go to disk.
        let plan = memory.plan().filter(|_| !memory.has_disk() && !planted::is(Bug::ArrivalUnreserved));
        if limit_bytes == 0 && plan.is_none() {
            return RoomAnswer::NoLimit;
        }
        let State { promises, freeing_at, stepped_at } = &mut *lock(&self.0);
        promises.retain(|_, promise| now < promise.until);
        let unarrived_bytes = held_bytes.saturating_sub(arrived_bytes);
        // Such copies are part of the used memory already.
        let is_counted = promises.iter().any(|(pair, promise)| pair.1 == to && promise.evicts);
        let held_bytes = held_bytes.saturating_sub(if is_counted { arrived_bytes } else { 0 });
        let mut promise = Promise { awaited: None, ..promises.remove(&(from, to)).unwrap_or_default() };
        if planted::is(Bug::MoveRoomPerShard) {
            promises.clear();
        }
        let wanted_bytes = held_bytes.saturating_add(more_bytes);
        let total_bytes = promises.values().map(|promise| promise.bytes).fold(wanted_bytes, u64::saturating_add);
        // A batch in flight is given up only if its arrival would take the node past the limit itself.
        let is_renewal = more_bytes == 0;
        let was_evicting = promise.evicts;
        if memory.is_cache() {
            promise.evicts = !is_local;
        } else if !is_renewal {
            let has_waited = promise.refused_since.is_some_and(|since| {
                now.since(since.max(*freeing_at)) >= EVICT_AFTER || now.since(since) >= EVICT_AFTER_MAX
            });
            // A local copy may fit once the others have ended.
            let is_stuck = has_waited && (!is_local || total_bytes == more_bytes) && memory.evictable_bytes() > 0;
            promise.evicts =
                kind == ReserveKind::Evicting && (promise.evicts || is_stuck) || planted::is(Bug::MoveEvictsEarly);
        }
        let evictable_bytes = if promise.evicts { memory.evictable_bytes() } else { 0 };
        let bytes_max = if is_renewal { limit_bytes } else { filled_bytes_max(limit_bytes) };
        let free_bytes = bytes_max.saturating_sub(memory.used_bytes().saturating_sub(evictable_bytes));
        let is_small_copy = is_local && total_bytes <= FREE_COPY_BYTES;
        let fits_limit = limit_bytes == 0
            || kind == ReserveKind::Forced
            || total_bytes <= free_bytes
            || is_local && is_renewal
            || is_small_copy;
        let awaited_bytes = unarrived_bytes.saturating_add(more_bytes);
        let missing_bytes = plan.map_or(0, |_| {
            let mark = if is_small_copy { Mark::Critical } else { Mark::Short };
            let promised_bytes = memory.held_bytes(Purpose::Slots).saturating_add(awaited_bytes);
            // Evicted keys count as room only while the memory that they free really shows. The batch keeps its own keys alive.
            let freed_bytes = evictable_bytes.saturating_sub(if is_local { wanted_bytes } else { 0 });
            let room_bytes = memory.ledger().room_bytes(Purpose::Slots, mark);
            promised_bytes.saturating_sub(freed_bytes).saturating_sub_signed(room_bytes)
        });
        let fits = fits_limit && (missing_bytes == 0 || awaited_bytes == 0);
        if !is_renewal {
            promise.refused_since = promise.refused_since.or(Some(now)).filter(|_| !fits);
            // The batches in flight free their memory by themselves.
            let is_due = promise.refused_since.is_some_and(|since| now.since(since.max(*stepped_at)) >= EVICT_AFTER);
            if is_due && is_local && total_bytes == more_bytes && memory.is_cache() {
                promise.steps.extend(make_room(missing_bytes, memory));
                *stepped_at = now;
            }
        }
        promise.evicts &= fits || was_evicting;
        promise.bytes = if fits { wanted_bytes } else { held_bytes };
        let awaited_bytes = if fits { awaited_bytes } else { unarrived_bytes };
        promise.awaited = plan.map(|_| memory.ledger().hold(Purpose::Slots, awaited_bytes));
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
        let memory = NodeMemory::new(64 << 20);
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
                kind: ReserveKind::Ordinary,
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
    fn m26_a_node_without_a_limit_takes_only_slots_that_fit_its_memory() {
        let memory = NodeMemory::default();
        memory.share_machine(1000 << 20);
        let room = MoveRoom::default();
        let fits = |from, [held, arrived, more]: [u64; 3], used_mib: u64| {
            memory.ledger().record(used_mib << 20, crate::net::gauge::Anchor::default());
            let [held_bytes, arrived_bytes, more_bytes] = [held, arrived, more].map(|mib| mib << 20);
            let request = RoomRequest {
                from: ShardId(from),
                to: ShardId(9),
                held_bytes,
                more_bytes,
                is_local: false,
                kind: ReserveKind::Ordinary,
                arrived_bytes,
            };
            room.reserve(request, &memory, Moment::default()) == RoomAnswer::Reserved
        };
        assert!(!fits(1, [0, 0, 151], 700) && fits(1, [0, 0, 100], 700), "it is short above 850 MiB");
        assert!(!fits(2, [0, 0, 51], 700));
        assert!(fits(1, [100, 60, 0], 760) && fits(2, [0, 0, 49], 760), "what has arrived counts once");
        assert!(!fits(1, [100, 90, 0], 851), "a batch ends when the node becomes short");
        assert!(fits(1, [100, 100, 0], 851), "unless all of it has arrived");
    }

    #[test]
    fn only_an_edit_evicts_and_only_if_no_room_is_being_freed() {
        use crate::node::memory::Weight;
        use crate::topology::config::{EvictionPolicy, MemoryConfig};
        use crate::topology::{MemoryRecord, Revision};
        let memory = NodeMemory::default();
        let config = MemoryConfig { limit_bytes: 6400, policy: EvictionPolicy::VolatileLru, ..MemoryConfig::default() };
        memory.configure(MemoryRecord { config, ..MemoryRecord::default() }, Revision(1));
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
                kind: if may_evict { ReserveKind::Evicting } else { ReserveKind::Ordinary },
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

    #[test]
    fn m26_a_forced_move_and_that_of_a_cache_ignore_the_limit_but_not_the_memory() {
        use crate::node::memory::Weight;
        use crate::topology::config::{EvictionPolicy, MemoryConfig};
        use crate::topology::{MemoryRecord, Revision};
        let largest_mib = |policy, is_forced, is_local| {
            let memory = NodeMemory::default();
            memory.share_machine(1000 << 20);
            let config = MemoryConfig { limit_bytes: 600 << 20, policy, ..MemoryConfig::default() };
            memory.configure(MemoryRecord { config, ..MemoryRecord::default() }, Revision(1));
            memory.account(0, 600 << 20);
            let weight = Weight { data_bytes: 600 << 20, evictable_bytes: 600 << 20, ..Weight::default() };
            memory.reweigh(&Weight::default(), &weight);
            let used_bytes = memory.plan().unwrap().tight_bytes() - (100 << 20);
            memory.ledger().record(used_bytes, crate::net::gauge::Anchor::default());
            (1..100).map(|step| 10 * step).rfind(|mib| {
                let request = RoomRequest {
                    from: ShardId(1),
                    to: ShardId(2),
                    held_bytes: 0,
                    more_bytes: (mib << 20) - 1000_u64,
                    is_local,
                    kind: if is_forced { ReserveKind::Forced } else { ReserveKind::Ordinary },
                    arrived_bytes: 0,
                };
                MoveRoom::default().reserve(request, &memory, Moment::default()) == RoomAnswer::Reserved
            })
        };
        assert_eq!(largest_mib(EvictionPolicy::Noeviction, false, false), None);
        assert_eq!(largest_mib(EvictionPolicy::Noeviction, true, false), Some(100));
        assert_eq!(largest_mib(EvictionPolicy::AllkeysLru, false, false), Some(700));
        assert_eq!(largest_mib(EvictionPolicy::AllkeysLru, false, true), Some(100));
    }

    #[test]
    fn a_cache_evicts_for_a_local_copy_only_until_that_fits_its_free_memory() {
        use crate::topology::config::{EvictionPolicy, MemoryConfig};
        use crate::topology::{MemoryRecord, Revision};
        let (memory, room) = (NodeMemory::default(), MoveRoom::default());
        memory.share_machine(1000 << 20);
        let config = MemoryConfig { limit_bytes: 600 << 20, policy: EvictionPolicy::AllkeysLru, ..Default::default() };
        memory.configure(MemoryRecord { config, ..MemoryRecord::default() }, Revision(1));
        let at = |second| Moment::at(Duration::from_secs(second));
        // The batch is all the data, and the node is short above 850 MiB.
        let granted_at = (0..20).find(|second| {
            let more_bytes = memory.limit_bytes();
            memory.account(memory.used_bytes(), more_bytes);
            memory.ledger().record(more_bytes + (50 << 20), crate::net::gauge::Anchor::default());
            let (from, to, kind) = (ShardId(1), ShardId(2), ReserveKind::Evicting);
            let request = RoomRequest { from, to, held_bytes: 0, more_bytes, is_local: true, kind, arrived_bytes: 0 };
            room.reserve(request, &memory, at(*second)) == RoomAnswer::Reserved
        });
        assert_eq!((granted_at, memory.limit_bytes() >> 20, room.evicts_for(ShardId(2))), (Some(4), 381, false));
        room.expire(at(9));
        assert_eq!(memory.limit_bytes(), 600 << 20);

        memory.limit(4000 << 20);
        memory.configure(
            MemoryRecord { config: MemoryConfig { limit_bytes: 0, ..config }, ..Default::default() },
            Revision(2),
        );
        let step = make_room(0, &memory);
        assert_eq!(memory.limit_bytes() >> 20, 361, "a limit beyond the plan does not make the step larger");
        drop(step);
        let _copy = memory.frozen_copies().counter().upgrade();
        assert!(make_room(0, &memory).is_none());
    }
}
