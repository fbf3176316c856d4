//! The node's one admission check (docs/internals/containers.md). Whatever is about to take much memory first gets a [`Permit`] for it, and
//! keeps that until the memory is free again.
//!
//! Invariants:
//! - Permits total at most the memory that is free below the mark for *short*, or one unit if that is more. The exceptions are one permit
//!   of any size in each [`Lane`], which is granted while the lane is nearly empty (M18), and the passing lane.
//! - The oldest refused claim is granted next, as long as it is repeated. So no legal request starves (M19).
//!
//! Permits do not count as used memory, or a large request would make the node short and refuse itself. A request
//! returns its permit when it is applied, answered or discarded, not when its client times out.
//!
//! The plan is a budget, not a proof. These can exceed it, and the gauge reacts only after they have taken their
//! memory:
//! - The oversized permits and the passing lane. Another request's fork may already be using the working memory.
//! - A fork on a node that is far above the mark for short, because a write within the reserved working memory
//!   continues after a wait, whatever is free.
//! - Entries from other nodes' leaders, which take no permit. Only offers limit them.
//! - What a removal copies from a frozen copy of a shard with `disk`, and what a removal by range copies from a
//!   snapshot or fork.
//! - The memory of the kernel and of other processes, which grows between readings.

use std::collections::VecDeque;
use std::sync::atomic::AtomicBool;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::{Arc, Mutex};
use std::time::Duration;

use crate::net::{Moment, lock};
use crate::node::memory::ledger::{Hold, Ledger, Mark, Purpose};
use crate::planted::{self, Bug};

/// How often a request is in a node's memory at once: as it arrives, in a queue, in the log, and in what it stores or returns.
pub const COPIES: u64 = 4;
/// A request that spans shards is also in its prepares and in their write sets.
pub const CROSS_SHARD_COPIES: u64 = 6;

/// A lane that holds at most 1/N of a unit is nearly empty. That is also the size of the passing lane.
const NEARLY_EMPTY_ONE_IN: u64 = 4;
/// A claim loses its place unless it is repeated within this time, plus the time to send its bytes again.
pub(super) const CLAIM_TIME: Duration = Duration::from_millis(300);
const RESENT_BYTES_PER_MS: u64 = 64 << 10;
/// Further claimants get a place when they ask again.
pub(super) const CLAIMANTS_MAX: usize = 256;

/// Each lane has its own queue, because a request keeps its permit while it waits for those of its fetches and prepares.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Lane {
    Requests,
    Fetches,
    Prepares,
    /// Slow reads over all keys.
    Scans,
    /// Small claims that their own lane refuses, so that a large request that is stuck does not stop them. It has no queue.
    Passing,
}

impl Lane {
    const ALL: [Self; 5] = [Self::Requests, Self::Fetches, Self::Prepares, Self::Scans, Self::Passing];

    const fn purpose(self) -> Purpose {
        match self {
            Self::Requests => Purpose::Request,
            Self::Fetches => Purpose::Fetch,
            Self::Prepares => Purpose::Prepare,
            Self::Scans => Purpose::Scan,
            Self::Passing => Purpose::Passing,
        }
    }
}

#[derive(Clone, Copy, Debug)]
pub struct Claim {
    pub lane: Lane,
    /// Identifies a client or a replica. Its claims never wait for each other, because it may have to repeat an earlier one first.
    pub owner: u64,
    pub bytes: u64,
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct Permits(Arc<Shared>);

#[derive(Debug, Default)]
struct Shared {
    ledger: Ledger,
    lanes: [LaneState; Lane::ALL.len()],
}

#[derive(Debug, Default)]
struct LaneState {
    /// Whether `claimants` has any, for reading without the lock.
    is_contended: AtomicBool,
    /// The oldest first.
    claimants: Mutex<VecDeque<Claimant>>,
}

#[derive(Debug)]
struct Claimant {
    owner: u64,
    bytes: u64,
    expires: Moment,
}

/// Counts memory as taken until it is dropped. The default counts nothing.
#[derive(Default)]
pub struct Permit(std::cell::Cell<Option<Hold>>);

impl Permit {
    /// Moves the permit to whatever keeps its request.
    #[inline]
    #[must_use]
    pub fn transfer(&self) -> Self {
        Self(self.0.take().into())
    }
}

impl std::fmt::Debug for Permit {
    fn fmt(&self, f: &mut std::fmt::Formatter<'_>) -> std::fmt::Result {
        f.write_str("Permit")
    }
}

impl Permits {
    pub(in crate::node::memory) fn ledger(&self) -> &Ledger {
        &self.0.ledger
    }

    pub fn held_bytes(&self) -> u64 {
        Lane::ALL.iter().map(|lane| self.ledger().held_bytes(lane.purpose())).sum()
    }

    /// Whether a lane would be nearly empty without so many bytes of its permits.
    pub fn is_nearly_empty_without(&self, lane: Lane, bytes: u64) -> bool {
        self.ledger().held_bytes(lane.purpose()).saturating_sub(bytes) <= self.nearly_empty_bytes()
    }

    fn nearly_empty_bytes(&self) -> u64 {
        self.ledger().unit_bytes() / NEARLY_EMPTY_ONE_IN
    }

    /// Whether any claim is waiting in this lane.
    pub fn is_contended(&self, lane: Lane, now: Moment) -> bool {
        let lane = &self.0.lanes[lane as usize];
        lane.is_contended.load(Relaxed) && lock(&lane.claimants).iter().any(|claimant| claimant.expires > now)
    }

    /// Grants a claim, or gives it a place in the queue, which it keeps as long as it is repeated.
    pub fn claim(&self, claim: Claim, now: Moment) -> Option<Permit> {
        self.take_if_free(claim.lane, claim.bytes).or_else(|| self.claim_in_turn(claim, now))
    }

    /// Grants a permit only if it fits and no claim is waiting.
    pub fn take_if_free(&self, lane: Lane, bytes: u64) -> Option<Permit> {
        if self.admits_all() {
            return Some(Permit::default());
        }
        if self.0.lanes[lane as usize].is_contended.load(Relaxed) {
            return None;
        }
        let room_bytes = self.room_bytes(lane);
        self.take_if(lane, bytes, |held_bytes| held_bytes + bytes <= room_bytes)
    }

    /// Grants a permit to the oldest claim, or to one that leaves `reserved_bytes` for the oldest. The caller keeps the queue.
    pub fn take_behind(&self, lane: Lane, bytes: u64, mut reserved_bytes: Option<u64>) -> Option<Permit> {
        if self.admits_all() {
            return Some(Permit::default());
        }
        if planted::is(Bug::OldestClaimOvertaken) {
            reserved_bytes = None;
        }
        let room_bytes = self.room_bytes(lane);
        let nearly_empty_bytes = self.nearly_empty_bytes();
        let permit = self.take_if(lane, bytes, |held_bytes| match reserved_bytes {
            None => held_bytes + bytes <= room_bytes || held_bytes <= nearly_empty_bytes,
            Some(reserved_bytes) => held_bytes + bytes <= room_bytes.saturating_sub(reserved_bytes),
        });
        permit.or_else(|| self.take_if(Lane::Passing, bytes, |held_bytes| held_bytes + bytes <= nearly_empty_bytes))
    }

    fn admits_all(&self) -> bool {
        self.ledger().unit_bytes() == 0 || planted::is(Bug::PermitsIgnored)
    }

    /// Grants a permit whatever is free, to what cannot wait.
    pub fn force(&self, lane: Lane, bytes: u64) -> Permit {
        self.take_if(lane, bytes, |_| true).expect("nothing refuses it")
    }

    #[cold]
    fn claim_in_turn(&self, Claim { lane, owner, bytes }: Claim, now: Moment) -> Option<Permit> {
        let state = &self.0.lanes[lane as usize];
        let mut claimants = lock(&state.claimants);
        claimants.retain(|claimant| claimant.expires > now);
        let reserved_bytes = claimants.front().filter(|oldest| oldest.owner != owner).map(|oldest| oldest.bytes);
        let permit = self.take_behind(lane, bytes, reserved_bytes);
        let place = claimants.iter().position(|claimant| claimant.owner == owner);
        let expires = now + CLAIM_TIME + Duration::from_millis(bytes / RESENT_BYTES_PER_MS);
        match (&permit, place) {
            // A smaller request may only be an earlier one of the same pipeline.
            (Some(_), Some(place)) if bytes >= claimants[place].bytes => drop(claimants.remove(place)),
            (None, Some(place)) => claimants[place] = Claimant { owner, bytes, expires },
            (None, None) if claimants.len() < CLAIMANTS_MAX => claimants.push_back(Claimant { owner, bytes, expires }),
            _ => {}
        }
        state.is_contended.store(!claimants.is_empty(), Relaxed);
        permit
    }

    /// What the permits of a lane may total. The floor lets a short node serve reads and removals.
    fn room_bytes(&self, lane: Lane) -> u64 {
        self.ledger().room_bytes(lane.purpose(), Mark::Short).max(0).cast_unsigned().max(self.ledger().unit_bytes())
    }

    fn take_if(&self, lane: Lane, bytes: u64, allows: impl Fn(u64) -> bool) -> Option<Permit> {
        Some(Permit(Some(self.ledger().hold_if(lane.purpose(), bytes, allows).ok()?).into()))
    }
}

#[cfg(test)]
pub(super) mod tests {
    use super::*;
    use crate::net::gauge::Anchor;
    use crate::protocol::reports::memory::{CgroupShare, OwnLimits};
    use crate::random::Random;

    const MIB: u64 = 1 << 20;

    /// The permits of a container of 256 MiB, whose unit is 10.4 MiB, with so much free below the mark for short.
    pub fn with_free_mib(free_mib: u64) -> Permits {
        let plan = OwnLimits::new(0, Some(CgroupShare::new(256 * MIB, 1))).plan(0).unwrap();
        let permits = Permits::default();
        permits.ledger().follow(Some(plan));
        permits.ledger().record(plan.tight_bytes() - free_mib * MIB, Anchor::default());
        permits
    }

    fn claim(permits: &Permits, owner: u64, mib: u64, ms: u64) -> Option<Permit> {
        let now = Moment::at(Duration::from_millis(ms));
        permits.claim(Claim { lane: Lane::Requests, owner, bytes: mib * MIB }, now)
    }

    #[test]
    fn m18_permits_share_the_free_memory_and_only_one_exceeds_it() {
        let permits = with_free_mib(40);
        let held = [1, 2].map(|owner| claim(&permits, owner, 20, 0).unwrap());
        assert!(claim(&permits, 3, 60, 0).is_none());
        drop(held);
        let _oversized = claim(&permits, 3, 60, 0).unwrap();
        assert!(claim(&permits, 4, 3, 0).is_none());
        assert_eq!(permits.held_bytes(), 60 * MIB);
    }

    #[test]
    fn small_claims_pass_a_stuck_request_within_a_quarter_of_a_unit() {
        let permits = with_free_mib(40);
        let stuck = claim(&permits, 1, 36, 0).unwrap();
        assert!(claim(&permits, 2, 36, 0).is_none());
        let _passing = [3, 4].map(|owner| claim(&permits, owner, 1, 0).unwrap());
        assert!(claim(&permits, 5, 1, 0).is_none());
        drop(stuck);
        assert!(claim(&permits, 2, 36, 0).is_some(), "they do not keep the oldest claim waiting");
    }

    #[test]
    fn m19_a_refused_claim_keeps_its_place_only_while_it_is_repeated() {
        let permits = with_free_mib(40);
        let first = claim(&permits, 1, 20, 0).unwrap();
        assert!(claim(&permits, 2, 30, 0).is_none());
        assert!(claim(&permits, 3, 5, 1).is_none(), "it would take what the older one waits for");
        assert!(claim(&permits, 3, 5, 2000).is_some());
        drop(first);
        assert!(claim(&permits, 2, 30, 2000).is_some());
        assert!(!permits.is_contended(Lane::Requests, Moment::default()));
    }

    #[test]
    fn m19_no_claim_starves_whatever_the_sizes() {
        const OWNERS: u64 = 20;
        for seed in 0..50 {
            let mut random = Random::new(seed);
            let permits = with_free_mib(random.next() % 60);
            let sizes = Vec::from_iter((0..OWNERS).map(|_| 1 << (random.next() % 7)));
            let mut granted_at = [0; OWNERS as usize];
            for round in 1..200 {
                // Everyone asks in each round, and keeps a permit until its end.
                let mut held = Vec::new();
                for owner in 0..OWNERS {
                    if let Some(permit) = claim(&permits, owner, sizes[owner as usize], round) {
                        granted_at[owner as usize] = round;
                        held.push(permit);
                    }
                }
                assert!(granted_at.iter().all(|at| round - at <= OWNERS), "seed {seed}: {granted_at:?}");
                // The largest claim, what a nearly empty lane holds, and the passing lane.
                assert!(permits.held_bytes() <= (64 + 2 + 2) * MIB, "seed {seed}");
            }
        }
    }

    #[test]
    fn a_node_without_a_plan_refuses_nothing() {
        let permits = Permits::default();
        let held = [1, 2].map(|owner| claim(&permits, owner, 1 << 20, 0));
        assert!(held.iter().all(Option::is_some));
    }
}
