//! The permits for the operations and answers of cross-shard transactions (docs/internals/containers.md).
//!
//! A prepare never waits for its permit, because its transaction holds locks. It is refused, and the coordinator releases everything and
//! retries. Meanwhile, the request's *turn* keeps its place on all nodes that it needs.
//!
//! Invariants (M19):
//! - All nodes order the turns alike, and other attempts leave room for the oldest. So the oldest of the cluster gets all its permits.
//! - An attempt that is alone in the lane gets all that it asks for, unless another has the oldest turn. It may have several parts on this
//!   node, which would otherwise refuse each other at every retry.

use std::collections::BTreeMap;
use std::sync::{Arc, Mutex};

use super::permits::{CLAIM_TIME, CLAIMANTS_MAX, COPIES, Lane, Permit, Permits};
use crate::net::{Moment, lock};
use crate::protocol::internal::txn::{LockName, Seniority};
use crate::topology::{ShardId, Term};

type AttemptId = (ShardId, Term, u64);

const fn attempt_of(name: LockName) -> AttemptId {
    (name.coordinator, name.term, name.attempt)
}

/// Clones share the same state.
#[derive(Clone, Debug, Default)]
pub struct PreparePermits(Arc<Mutex<State>>);

#[derive(Debug, Default)]
struct State {
    held_bytes: BTreeMap<AttemptId, u64>,
    turns: BTreeMap<Seniority, AnnouncedTurn>,
}

#[derive(Debug)]
struct AnnouncedTurn {
    /// The latest attempt of its request.
    attempt: AttemptId,
    bytes: u64,
    expires: Moment,
}

/// Counts memory as taken by an attempt until it is dropped.
#[derive(Debug)]
pub struct PreparePermit {
    _permit: Permit,
    holders: PreparePermits,
    attempt: AttemptId,
    bytes: u64,
}

impl State {
    /// What an attempt must leave for the oldest turn. `None` if there is no turn, or the oldest is its own.
    fn reserved_against(&mut self, attempt: AttemptId, now: Moment) -> Option<u64> {
        let oldest = self.turns.values().find(|turn| turn.expires > now)?;
        (oldest.attempt != attempt).then_some(oldest.bytes)
    }
}

impl PreparePermits {
    /// Claims the permit for operations or answers of this size.
    pub fn claim(&self, permits: &Permits, name: LockName, operation_bytes: u64, now: Moment) -> Option<PreparePermit> {
        let attempt = attempt_of(name);
        let bytes = COPIES * operation_bytes;
        let mut state = lock(&self.0);
        let reserved_bytes = state.reserved_against(attempt, now);
        let held_bytes = state.held_bytes.get(&attempt);
        let is_alone = held_bytes.is_some_and(|held| permits.is_nearly_empty_without(Lane::Prepares, *held));
        let permit = if is_alone && reserved_bytes.is_none() {
            permits.force(Lane::Prepares, bytes)
        } else {
            permits.take_behind(Lane::Prepares, bytes, reserved_bytes)?
        };
        *state.held_bytes.entry(attempt).or_default() += bytes;
        Some(PreparePermit { _permit: permit, holders: self.clone(), attempt, bytes })
    }

    /// Starts or renews the turn of a request, which will claim permits for operations and answers of this size.
    pub fn note_turn(&self, name: LockName, seniority: Seniority, operation_bytes: u64, now: Moment) {
        let turns = &mut lock(&self.0).turns;
        turns.retain(|_, turn| turn.expires > now);
        let bytes = COPIES.saturating_mul(operation_bytes);
        // The announcement of an earlier attempt may arrive late.
        let attempt = turns.get(&seniority).map_or(attempt_of(name), |known| known.attempt.max(attempt_of(name)));
        turns.insert(seniority, AnnouncedTurn { attempt, bytes, expires: now + CLAIM_TIME });
        if turns.len() > CLAIMANTS_MAX {
            turns.pop_last();
        }
    }

    pub fn end_turn(&self, seniority: Seniority) {
        lock(&self.0).turns.remove(&seniority);
    }
}

impl Drop for PreparePermit {
    fn drop(&mut self) {
        let held_bytes = &mut lock(&self.holders.0).held_bytes;
        let held = held_bytes.get_mut(&self.attempt).expect("an attempt is listed while it has a permit");
        *held -= self.bytes;
        if *held == 0 {
            held_bytes.remove(&self.attempt);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::super::permits::tests::with_free_mib;
    use super::*;
    use crate::random::Random;

    const MIB: u64 = 1 << 20;

    const fn name(coordinator: u64, attempt: u64, part: u32) -> LockName {
        LockName { coordinator: ShardId(coordinator), term: Term(1), attempt, part }
    }

    const fn seniority(since_ms: u64, coordinator: u64) -> Seniority {
        Seniority { since_ms, coordinator: ShardId(coordinator), arrival: 1 }
    }

    #[test]
    fn m19_others_pass_a_turn_only_if_they_leave_room_or_it_has_expired() {
        let permits = with_free_mib(40);
        let holders = PreparePermits::default();
        let start = Moment::default();
        let is_granted = |mib, now| holders.claim(&permits, name(2, 1, 0), mib * MIB, now).is_some();
        holders.note_turn(name(1, 1, 0), seniority(0, 1), 5 * MIB, start);
        assert!(is_granted(5, start));
        assert!(!is_granted(6, start));
        assert!(is_granted(6, start + CLAIM_TIME));
    }

    #[test]
    fn m19_no_attempt_starves_however_the_nodes_order_its_prepares() {
        const COORDINATORS: u64 = 8;
        const NODES: usize = 3;
        let now = Moment::default();
        for seed in 0..50 {
            let mut random = Random::new(seed);
            let nodes = [(); NODES].map(|()| (with_free_mib(random.next() % 60), PreparePermits::default()));
            let mibs = Vec::from_iter((0..COORDINATORS).map(|_| 1 << (random.next() % 5)));
            // The round in which each coordinator's current request began.
            let mut since = [1; COORDINATORS as usize];
            for round in 1..100 {
                let mut held = Vec::new();
                let mut is_refused = [false; COORDINATORS as usize];
                for (permits, holders) in &nodes {
                    for at in (0..COORDINATORS).filter(|at| since[*at as usize] < round) {
                        let bytes = 2 * mibs[at as usize] * MIB;
                        holders.note_turn(name(at, round, 0), seniority(since[at as usize], at), bytes, now);
                    }
                    let mut prepares = Vec::from_iter((0..COORDINATORS).flat_map(|at| [(at, 0), (at, 1)]));
                    prepares.sort_by_cached_key(|_| random.next());
                    for (at, part) in prepares {
                        let bytes = mibs[at as usize] * MIB;
                        let permit = holders.claim(permits, name(at, round, part), bytes, now);
                        is_refused[at as usize] |= permit.is_none();
                        held.push(permit);
                    }
                }
                for at in (0..COORDINATORS).filter(|at| !is_refused[*at as usize]) {
                    for (_, holders) in &nodes {
                        holders.end_turn(seniority(since[at as usize], at));
                    }
                    since[at as usize] = round + 1;
                }
                assert!(since.iter().all(|since| round <= since + COORDINATORS), "seed {seed}: {since:?}");
            }
        }
    }
}
