//! The memory for a snapshot that a replica is offered (docs/internals/containers.md). The leader repeats a declined offer every second.
//!
//! A snapshot that does not fit waits. In a cache, it also gets a share of the node's limit: the node's other replicas evict down to the
//! rest, and the leader down to that share.
//!
//! Invariant (M26): a snapshot is accepted only if it fits the memory that is really free. Its promise lasts in full until it has arrived,
//! although the gauge sees its first part before that. This can only delay another transfer.
//!
//! Invariant: a transfer that ran out of memory is not repeated until more is free than it had, or a growing pause has passed.

use std::time::Duration;

use super::cache_share::CacheShare;
use crate::net::Moment;
use crate::node::memory::NodeMemory;
use crate::node::memory::ledger::{Hold, Mark, Purpose};
use crate::planted::{self, Bug};

/// A wait ends if no offer has come for this long.
const WAIT_LASTS: Duration = Duration::from_secs(5);
/// The pause after a transfer has run out of memory, which doubles each time.
const PAUSE_MIN: Duration = Duration::from_secs(10);
const PAUSE_MAX: Duration = Duration::from_secs(600);

/// The used memory that an arriving snapshot must not pass. The default is none.
#[derive(Clone, Copy, Debug, Default)]
pub struct ArrivalMark(Option<Mark>);

impl ArrivalMark {
    /// A replica that can free its outdated state does so unless the snapshot fits below this.
    pub const OF_SECOND_COPY: Self = Self(Some(Mark::Reclaiming));

    /// A voter would hold the data anyway, had it not fallen behind. The other replicas of a full shard are short too.
    pub const fn of_replica(is_voter: bool) -> Self {
        Self(Some(if is_voter { Mark::Critical } else { Mark::Short }))
    }

    pub fn is_passed(self, memory: &NodeMemory) -> bool {
        self.0.is_some_and(|mark| memory.ledger().is_above(mark))
    }

    /// What all arriving snapshots may total.
    pub fn room_bytes(self, memory: &NodeMemory) -> i64 {
        self.0.map_or(i64::MAX, |mark| memory.ledger().room_bytes(Purpose::Snapshot, mark))
    }

    pub fn has_room_for(self, bytes: u64, memory: &NodeMemory) -> bool {
        self.room_bytes(memory).saturating_sub_unsigned(bytes) >= memory.held_bytes(Purpose::Snapshot).cast_signed()
    }
}

/// What an offered snapshot needs, and what the node has.
#[derive(Clone, Copy, Debug)]
pub struct SnapshotNeed {
    /// Its footprint, or the best guess.
    pub bytes: u64,
    /// Whether the leader has announced that size, and so can evict down to another.
    pub is_announced: bool,
    /// The node's memory below the mark that the snapshot must not pass.
    pub free_bytes: i64,
    /// The data of the node's other replicas.
    pub other_bytes: u64,
}

#[derive(Debug, Default)]
pub struct SnapshotRoom {
    stage: Stage,
    share: Option<CacheShare>,
    failure: Option<Failure>,
}

#[derive(Debug, Default)]
enum Stage {
    #[default]
    Idle,
    Waiting {
        missing_bytes: u64,
        until: Moment,
    },
    Arriving {
        /// How much more was free than it announced.
        spare_bytes: u64,
        _promise: Hold,
    },
}

/// The last transfer that ran out of memory.
#[derive(Clone, Copy, Debug)]
struct Failure {
    /// What the next one must find free beyond its announced size.
    extra_bytes: u64,
    at: Moment,
    pause: Duration,
}

impl SnapshotRoom {
    /// Reserves the memory for a snapshot, or returns how much is missing.
    pub fn reserve(&mut self, need: SnapshotNeed, memory: &NodeMemory, now: Moment) -> Result<(), u64> {
        let failure = self.failure.filter(|it| now.since(it.at) < it.pause);
        let free_bytes = need.free_bytes.saturating_sub_unsigned(failure.map_or(0, |it| it.extra_bytes));
        let missing = |held_bytes: u64| held_bytes.saturating_add(need.bytes).saturating_add_signed(-free_bytes);
        let fits = |held_bytes| missing(held_bytes) == 0 || planted::is(Bug::ArrivalUnreserved);
        match memory.ledger().hold_if(Purpose::Snapshot, need.bytes, fits).map_err(missing) {
            Ok(promise) => {
                let spare_bytes = u64::try_from(need.free_bytes.saturating_sub_unsigned(need.bytes)).unwrap_or(0);
                self.stage = Stage::Arriving { spare_bytes, _promise: promise };
                Ok(())
            }
            Err(missing_bytes) => {
                if need.is_announced && self.share.is_none() {
                    self.share = CacheShare::set_aside(memory, need.bytes, need.other_bytes);
                }
                self.stage = Stage::Waiting { missing_bytes, until: now + WAIT_LASTS };
                Err(missing_bytes)
            }
        }
    }

    /// Called when a transfer is ended because memory ran out. The next one needs `margin_bytes` more than this one had.
    pub fn ran_out(&mut self, margin_bytes: u64, now: Moment) {
        let Stage::Arriving { spare_bytes, .. } = self.stage else { return };
        let pause = self.failure.map_or(PAUSE_MIN, |it| PAUSE_MAX.min(2 * it.pause));
        self.failure = Some(Failure { extra_bytes: spare_bytes + margin_bytes, at: now, pause });
        self.stage = Stage::Waiting { missing_bytes: margin_bytes, until: now + WAIT_LASTS };
    }

    /// Called when a transfer has failed for any reason.
    pub fn transfer_failed(&mut self) {
        if matches!(self.stage, Stage::Arriving { .. }) {
            *self = Self { failure: self.failure, ..Self::default() };
        }
    }

    pub fn arrived(&mut self) {
        *self = Self::default();
    }

    pub fn tick(&mut self, now: Moment) {
        if matches!(self.stage, Stage::Waiting { until, .. } if now >= until) {
            *self = Self { failure: self.failure, ..Self::default() };
        }
    }

    /// How much memory a waiting snapshot lacks.
    pub const fn missing_bytes(&self) -> Option<u64> {
        if let Stage::Waiting { missing_bytes, .. } = self.stage { Some(missing_bytes) } else { None }
    }

    /// The size that the leader must keep the shard within.
    pub fn share_bytes(&self) -> Option<u64> {
        self.share.as_ref().map(CacheShare::bytes)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::topology::{EvictionPolicy, MemoryRecord, Revision};

    const fn need(bytes: u64, free_bytes: i64) -> SnapshotNeed {
        SnapshotNeed { bytes, is_announced: true, free_bytes, other_bytes: 900 }
    }

    fn at(second: u64) -> Moment {
        Moment::at(Duration::from_secs(second))
    }

    #[test]
    fn m26_snapshots_share_the_free_memory() {
        let memory = NodeMemory::new(1000);
        let [mut first, mut second] = [(); 2].map(|()| SnapshotRoom::default());
        assert_eq!(first.reserve(need(600, 1000), &memory, at(0)), Ok(()));
        assert_eq!(second.reserve(need(600, 1000), &memory, at(0)), Err(200));
        assert_eq!((second.missing_bytes(), second.share_bytes(), memory.limit_bytes()), (Some(200), None, 1000));
        first.transfer_failed();
        assert_eq!(second.reserve(need(0, -5), &memory, at(1)), Err(5), "a short node takes nothing");
        assert_eq!(second.reserve(need(600, 1000), &memory, at(1)), Ok(()));
        second.arrived();
        assert_eq!(memory.held_bytes(Purpose::Snapshot), 0);
    }

    #[test]
    fn a_full_cache_divides_its_limit_until_the_snapshot_has_arrived_or_is_no_longer_offered() {
        let memory = NodeMemory::new(1000);
        let mut cache = MemoryRecord::default();
        cache.config.policy = EvictionPolicy::AllkeysLru;
        memory.configure(cache, Revision(1));
        let mut room = SnapshotRoom::default();
        assert_eq!(room.reserve(need(600, 500), &memory, at(0)), Err(100));
        assert_eq!(room.reserve(need(550, 500), &memory, at(1)), Err(50));
        assert_eq!((room.share_bytes(), memory.limit_bytes()), (Some(400), 600));
        room.tick(at(6));
        assert_eq!((room.missing_bytes(), room.share_bytes(), memory.limit_bytes()), (None, None, 1000));
        assert_eq!(room.reserve(need(600, 500), &memory, at(7)), Err(100));
        assert_eq!(room.reserve(need(500, 500), &memory, at(8)), Ok(()));
        room.tick(at(60));
        assert_eq!(memory.limit_bytes(), 600);
        room.arrived();
        assert_eq!(memory.limit_bytes(), 1000);
    }

    #[test]
    fn a_volatile_cache_makes_room_only_if_enough_of_its_keys_expire() {
        use crate::node::memory::Weight;
        for (evictable_bytes, share_bytes) in [(300, Some(400)), (299, None)] {
            let (memory, mut cache, mut room) =
                (NodeMemory::new(1000), MemoryRecord::default(), SnapshotRoom::default());
            cache.config.policy = EvictionPolicy::VolatileLru;
            memory.configure(cache, Revision(1));
            memory.reweigh(&Weight::default(), &Weight { data_bytes: 900, evictable_bytes, ..Weight::default() });
            assert_eq!((room.reserve(need(600, 500), &memory, at(0)), room.share_bytes()), (Err(100), share_bytes));
        }
    }

    #[test]
    fn a_transfer_that_ran_out_of_memory_is_repeated_ever_more_rarely_unless_more_is_free() {
        let memory = NodeMemory::default();
        let mut room = SnapshotRoom::default();
        let mut attempts = Vec::new();
        for second in 0..100 {
            if room.reserve(need(0, 500), &memory, at(second)).is_ok() {
                attempts.push(second);
                room.ran_out(10, at(second));
                room.transfer_failed();
            }
            assert_eq!(room.missing_bytes(), Some(10));
        }
        assert_eq!(attempts, [0, 10, 30, 70]);
        assert_eq!(room.reserve(need(0, 510), &memory, at(100)), Ok(()));
    }
}
