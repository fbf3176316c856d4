//! A leader's lock wait queue, which holds client requests, transaction attempts and slot migrations.
//!
//! Client requests go first, since they take no lock. The others are served in arrival order. A waiter *claims* its slots, so that no later
//! arrival locks them. Otherwise a transaction that needs two busy slots could starve.

use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::held::HeldRequests;
use crate::keyspace::Step;
use crate::net::Moment;
use crate::protocol::internal::txn::LockName;
use crate::topology::{ReplicaId, Slot};

/// Limits on the number and total size of a shard's waiters.
const WAITING_MAX: usize = 200_000;
const WAITING_BYTES_MAX: usize = 256 << 20;

/// An attempt's lock request.
#[derive(Debug)]
pub struct LockRequest {
    pub name: LockName,
    pub asker: ReplicaId,
    /// The request is refused instead of waiting for a lock that is overdue by this much.
    pub patience: Duration,
    /// The operations to prepare as soon as the lock is granted.
    pub operations: Vec<u8>,
}

/// A waiter that needs exclusive access to slots.
#[derive(Debug)]
pub enum Claimant {
    Attempt(LockRequest),
    Move(Step<'static>),
}

/// A queued request for exclusive access.
#[derive(Debug)]
pub struct Claim {
    pub by: Claimant,
    pub slots: Vec<Slot>,
    /// When the claim expires, unless it is renewed.
    pub until: Moment,
}

/// The waiters of one shard.
#[derive(Debug, Default)]
pub struct WaitingRoom {
    pub held: HeldRequests,
    claims: BTreeMap<u64, Claim>,
    places: BTreeMap<LockName, u64>,
    last_place: u64,
    /// The slots that attempts and migrations have claimed.
    pub claimed: BTreeSet<Slot>,
}

impl WaitingRoom {
    pub fn len(&self) -> usize {
        self.held.len() + self.claims.len()
    }

    pub fn is_full(&self) -> bool {
        self.len() >= WAITING_MAX || self.held.bytes() >= WAITING_BYTES_MAX
    }

    pub fn is_claimed(&self, slot: Slot) -> bool {
        self.claimed.contains(&slot) || self.held.claims(slot)
    }

    pub fn add(&mut self, claim: Claim) {
        self.last_place += 1;
        if let Claimant::Attempt(request) = &claim.by {
            self.places.insert(request.name, self.last_place);
        }
        self.claims.insert(self.last_place, claim);
    }

    /// The claim of an attempt.
    pub fn claim_of(&mut self, name: LockName) -> Option<&mut Claim> {
        self.claims.get_mut(self.places.get(&name)?)
    }

    /// The claim of a move's `Freeze`.
    pub fn claim_of_move(&mut self, step: &Step<'static>) -> Option<&mut Claim> {
        self.claims.values_mut().find(|claim| matches!(&claim.by, Claimant::Move(waiting) if waiting == step))
    }

    pub fn withdraw(&mut self, name: LockName) -> bool {
        self.places.remove(&name).and_then(|place| self.claims.remove(&place)).is_some()
    }

    /// The queue positions of all claims, oldest first.
    pub fn places(&self) -> Vec<u64> {
        self.claims.keys().copied().collect()
    }

    pub fn at(&self, place: u64) -> &Claim {
        &self.claims[&place]
    }

    pub fn take(&mut self, place: u64) -> Claim {
        let claim = self.claims.remove(&place).expect("it is one of the places");
        if let Claimant::Attempt(request) = &claim.by {
            self.places.remove(&request.name);
        }
        claim
    }
}
