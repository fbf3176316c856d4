//! Who waits at a leader for slots to be free: requests of clients, attempts, and moves.
//!
//! Requests go first, since they take no lock. The others go in the order in which they came. Who waits *claims* its slots, so that nobody
//! who came later locks them: else one who needs two busy slots would never find both free.

use std::collections::{BTreeMap, BTreeSet, VecDeque};
use std::time::Duration;

use super::super::answers::Ticket;
use super::{TxnAction, TxnActions};
use crate::keyspace::Step;
use crate::net::Moment;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::txn::LockName;
use crate::topology::{ReplicaId, Slot};

/// How many may wait in one shard, and with how many bytes.
const WAITING_MAX: usize = 200_000;
const WAITING_BYTES_MAX: usize = 256 << 20;

/// A client's request that waits.
#[derive(Debug)]
pub struct HeldRequest {
    /// As it came.
    pub head: RequestHead,
    /// As it came.
    pub body: Vec<u8>,
    /// Who is answered.
    pub ticket: Ticket,
    /// Until when.
    pub deadline: Moment,
    /// What it is about.
    pub slots: Vec<Slot>,
}

/// An attempt's wish for a lock.
#[derive(Debug)]
pub struct LockWish {
    pub name: LockName,
    pub asker: ReplicaId,
    /// It does not wait for a lock of this age.
    pub patience: Duration,
    /// What is to be tried at once.
    pub operations: Vec<u8>,
}

/// Who wants slots for itself.
#[derive(Debug)]
pub enum Claimant {
    Attempt(LockWish),
    Move(Step<'static>),
}

/// One of those, and what it waits for.
#[derive(Debug)]
pub struct Claim {
    pub by: Claimant,
    pub slots: Vec<Slot>,
    /// It is dropped then, unless it is repeated.
    pub until: Moment,
}

/// One client at one connection.
type Line = (u32, u32, u64);

const fn line_of(ticket: &Ticket) -> Line {
    (ticket.connection, ticket.connection_generation, ticket.client)
}

/// See the module.
#[derive(Debug, Default)]
pub struct WaitingRoom {
    /// Behind one that waits, all requests of its client do (docs/internals/consistency.md: in order, R1).
    lines: BTreeMap<Line, VecDeque<HeldRequest>>,
    held: usize,
    held_bytes: usize,
    claims: BTreeMap<u64, Claim>,
    places: BTreeMap<LockName, u64>,
    last_place: u64,
    /// The slots that somebody has claimed.
    pub claimed: BTreeSet<Slot>,
}

impl WaitingRoom {
    pub fn len(&self) -> usize {
        self.held + self.claims.len()
    }

    pub fn is_full(&self) -> bool {
        self.len() >= WAITING_MAX || self.held_bytes >= WAITING_BYTES_MAX
    }

    /// Whether requests of this client wait. Those of an earlier generation are sent again, and wait no longer.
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

    /// Lets each line go on up to its first request that `must_wait`.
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

    /// The places of all claims, the oldest first.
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

    /// Another leader has to be asked.
    pub fn refuse_all(self, actions: &mut TxnActions) {
        self.lines.into_values().flatten().for_each(|held| actions.refuse(held.ticket, RefusalReason::NotLeader));
    }
}
