//! The permits for the prepares of transactions that other nodes coordinate (docs/internals/containers.md). On the coordinator's node,
//! the request's own permit covers them.
//!
//! A prepare never waits for its permit, because its transaction holds locks. It is refused, and the coordinator releases everything and
//! retries. The queue keeps the coordinator's place meanwhile.
//!
//! Invariant: an attempt that is alone in the lane gets all that it asks for (M19). It may have several parts on this node, which would
//! otherwise refuse each other at every retry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::permits::{Claim, Lane, Permit, Permits};
use crate::net::{Moment, lock};
use crate::protocol::internal::txn::LockName;
use crate::topology::{ShardId, Term};

type AttemptId = (ShardId, Term, u64);

/// What each attempt holds. Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct PreparePermits(Arc<Mutex<BTreeMap<AttemptId, u64>>>);

/// Counts memory as taken by an attempt until it is dropped.
#[derive(Debug)]
pub struct PreparePermit {
    _permit: Permit,
    holders: PreparePermits,
    attempt: AttemptId,
    bytes: u64,
}

impl PreparePermits {
    pub fn claim(&self, permits: &Permits, name: LockName, bytes: u64, now: Moment) -> Option<PreparePermit> {
        let attempt = (name.coordinator, name.term, name.attempt);
        let mut holders = lock(&self.0);
        let is_alone = holders.get(&attempt).is_some_and(|held| permits.is_nearly_empty_without(Lane::Prepares, *held));
        let permit = if is_alone {
            permits.force(Lane::Prepares, bytes)
        } else {
            // A retry has a new name but the same size. The coordinator's smaller transactions must not use up its place.
            let owner = name.coordinator.get() << 6 | u64::from(bytes.max(1).ilog2());
            permits.claim(Claim { lane: Lane::Prepares, owner, bytes }, now)?
        };
        *holders.entry(attempt).or_default() += bytes;
        Some(PreparePermit { _permit: permit, holders: self.clone(), attempt, bytes })
    }
}

impl Drop for PreparePermit {
    fn drop(&mut self) {
        let mut holders = lock(&self.holders.0);
        let held = holders.get_mut(&self.attempt).expect("an attempt is listed while it has a permit");
        *held -= self.bytes;
        if *held == 0 {
            holders.remove(&self.attempt);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::net::gauge::Anchor;
    use crate::protocol::reports::memory::{CgroupShare, OwnLimits};

    #[test]
    fn m19_two_coordinators_with_several_large_parts_each_take_turns() {
        let plan = OwnLimits::new(0, Some(CgroupShare::new(256 << 20, 1))).plan(0).unwrap();
        let permits = Permits::default();
        permits.follow(Some(plan));
        permits.gauge().record(plan.tight_bytes(), Anchor::default());
        let holders = PreparePermits::default();
        let claim = |coordinator, attempt, part| {
            let name = LockName { coordinator: ShardId(coordinator), term: Term(1), attempt, part };
            holders.claim(&permits, name, 20 << 20, Moment::default())
        };
        let first = claim(1, 1, 0).unwrap();
        assert!(claim(2, 1, 0).is_none());
        let second = claim(1, 1, 1).expect("it is alone");
        drop((first, second));
        assert!(claim(1, 2, 0).is_none(), "the other coordinator has waited longer");
        let smaller = LockName { coordinator: ShardId(2), term: Term(1), attempt: 9, part: 0 };
        assert!(holders.claim(&permits, smaller, 4 << 20, Moment::default()).is_none(), "it has a place of its own");
        drop([0, 1].map(|part| claim(2, 2, part).unwrap()));
        assert_eq!((permits.held_bytes(), lock(&holders.0).len()), (0, 0));
    }
}
