//! A leader's lock wait queue, which holds client requests, transaction attempts and slot migrations.
//!
//! Client requests go first, since they take no lock. The others are served in arrival order. A waiter *claims* its slots, so that no later
//! arrival locks them. Otherwise a transaction that needs two busy slots could starve.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::super::answers::Ticket;
use super::{TxnAction, TxnActions};
use crate::keyspace::Step;
use crate::net::Moment;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::txn::LockName;
use crate::topology::{ReplicaId, Slot};

/// Limits on the number and total size of a shard's waiters.
const WAITING_MAX: usize = 200_000;
const WAITING_BYTES_MAX: usize = 256 << 20;

/// A client request that waits for a lock.
#[derive(Debug)]
pub struct HeldRequest {
    pub head: RequestHead,
    pub body: Vec<u8>,
    pub ticket: Ticket,
    pub deadline: Moment,
    /// The slots that it accesses.
    pub slots: Vec<Slot>,
}

/// An attempt's lock request.
#[derive(Debug)]
pub struct LockWish {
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
    Attempt(LockWish),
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

/// Identifies one client on one connection.
type Line = (u32, u32, u64);

const fn line_of(ticket: &Ticket) -> Line {
    (ticket.connection, ticket.connection_generation, ticket.client)
}

/// The waiters of one shard.
#[derive(Debug, Default)]
pub struct WaitingRoom {
    /// A queue per client: once a request waits, so do its client's later ones (docs/internals/consistency.md: in order, R1).
    lines: BTreeMap<Line, VecDeque<HeldRequest>>,
    held: usize,
    held_bytes: usize,
    claims: BTreeMap<u64, Claim>,
    places: BTreeMap<LockName, u64>,
    last_place: u64,
    /// The slots that waiters have claimed.
    pub claimed: BTreeSet<Slot>,
}

impl WaitingRoom {
    pub fn len(&self) -> usize {
        self.held + self.claims.len()
    }

    pub fn is_full(&self) -> bool {
        self.len() >= WAITING_MAX || self.held_bytes >= WAITING_BYTES_MAX
    }

    /// Whether this client has queued requests. Those of an earlier generation are refused and dropped, since the proxy resends them.
    pub fn has_line(&mut self, ticket: Ticket, actions: &mut TxnActions) -> bool {
        let first = self.lines.get(&line_of(&ticket)).and_then(VecDeque::front);
        let Some(generation) = first.map(|held| held.ticket.generation) else { return false };
        if generation != ticket.generation {
            let line = self.lines.remove(&line_of(&ticket)).unwrap_or_default();
            for held in line {
                (self.held, self.held_bytes) = (self.held - 1, self.held_bytes - held.body.len());
                actions.refuse(held.ticket, RefusalReason::Superseded);
            }
        }
        generation == ticket.generation
    }

    pub fn hold(&mut self, held: HeldRequest) {
        (self.held, self.held_bytes) = (self.held + 1, self.held_bytes + held.body.len());
        self.lines.entry(line_of(&held.ticket)).or_default().push_back(held);
    }

    /// Resumes each client's queue up to its first request that `must_wait`.
    pub fn resume_lines(&mut self, mut must_wait: impl FnMut(&HeldRequest) -> bool, actions: &mut TxnActions) {
        self.lines.retain(|_, line| {
            let free = line.iter().position(&mut must_wait).unwrap_or(line.len());
            if free > 0 {
                let resumed: Vec<HeldRequest> = line.drain(..free).collect();
                self.held -= free;
                self.held_bytes -= resumed.iter().map(|held| held.body.len()).sum::<usize>();
                actions.0.push(TxnAction::Resume(resumed));
            }
            !line.is_empty()
        });
    }

    pub fn add(&mut self, claim: Claim) {
        self.last_place += 1;
        if let Claimant::Attempt(wish) = &claim.by {
            self.places.insert(wish.name, self.last_place);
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
        if let Claimant::Attempt(wish) = &claim.by {
            self.places.remove(&wish.name);
        }
        claim
    }

    /// Refuses all queued requests, to be retried at the new leader.
    pub fn refuse_all(self, actions: &mut TxnActions) {
        self.lines.into_values().flatten().for_each(|held| actions.refuse(held.ticket, RefusalReason::NotLeader));
    }
}
