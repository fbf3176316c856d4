//! Client requests that wait for a locked slot.
//!
//! Each client has a *line*: once a request waits, so do its client's later ones (docs/internals/consistency.md: in order, R1). A line is
//! parked under the slot that blocks its first request. It is looked at again only when that slot opens or its timer fires, so waiting
//! costs no CPU.
//!
//! Invariant: every line is either parked or in `woken`, and no line is empty.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet, VecDeque};

use super::super::answers::Ticket;
use super::{PATIENCE, TxnAction, TxnActions};
use crate::net::Moment;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::topology::Slot;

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

/// Identifies one client on one connection.
type LineId = (u32, u32, u64);

const fn line_of(ticket: &Ticket) -> LineId {
    (ticket.connection, ticket.connection_generation, ticket.client)
}

/// What the first request of a line waits for.
#[derive(Clone, Copy, Debug)]
struct Parking {
    slot: Slot,
    /// Its deadline, or the time at which the lock counts as stuck.
    until: Moment,
    /// Whether it claims its slots.
    claims: bool,
}

#[derive(Debug, Default)]
struct Line {
    requests: VecDeque<HeldRequest>,
    parking: Option<Parking>,
}

/// The held requests of one shard.
#[derive(Debug, Default)]
pub struct HeldRequests {
    lines: BTreeMap<LineId, Line>,
    count: usize,
    bytes: usize,
    by_slot: BTreeSet<(Slot, LineId)>,
    timers: BTreeSet<(Moment, LineId)>,
    /// The lines that may be able to proceed.
    woken: BTreeSet<LineId>,
    /// How many lines claim each slot.
    claimed: BTreeMap<Slot, u32>,
}

impl HeldRequests {
    pub const fn len(&self) -> usize {
        self.count
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether a request needs this slot next, so that no new lock may take it.
    pub fn claims(&self, slot: Slot) -> bool {
        self.claimed.contains_key(&slot)
    }

    /// Whether this client has queued requests. Those of an earlier generation are refused and dropped, since the proxy resends them.
    pub fn has_line(&mut self, ticket: Ticket, actions: &mut TxnActions) -> bool {
        let id = line_of(&ticket);
        let first = self.lines.get(&id).and_then(|line| line.requests.front());
        let Some(generation) = first.map(|held| held.ticket.generation) else { return false };
        if generation != ticket.generation {
            self.unpark(id);
            self.woken.remove(&id);
            for held in self.lines.remove(&id).unwrap_or_default().requests {
                (self.count, self.bytes) = (self.count - 1, self.bytes - held.body.len());
                actions.refuse(held.ticket, RefusalReason::Superseded);
            }
        }
        generation == ticket.generation
    }

    pub fn hold(&mut self, held: HeldRequest) {
        (self.count, self.bytes) = (self.count + 1, self.bytes + held.body.len());
        let id = line_of(&held.ticket);
        let line = self.lines.entry(id).or_default();
        if line.requests.is_empty() {
            self.woken.insert(id);
        }
        line.requests.push_back(held);
    }

    /// Called when a slot is no longer blocked.
    pub fn note_open(&mut self, slot: Slot) {
        let parked = self.by_slot.range((slot, (0, 0, 0))..=(slot, (u32::MAX, u32::MAX, u64::MAX)));
        self.woken.extend(parked.map(|(_, id)| *id));
    }

    /// Resumes each woken line up to its first request that must wait. `closed` has the blocked slots, and when each should be released.
    pub fn resume(&mut self, closed: &BTreeMap<Slot, Moment>, now: Moment, actions: &mut TxnActions) {
        self.woken.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, id)| *id));
        while let Some(id) = self.woken.pop_first() {
            self.unpark(id);
            let Some(line) = self.lines.get_mut(&id) else { continue };
            let blocked =
                line.requests.iter().enumerate().find_map(|(at, held)| Some((at, parking(held, closed, now)?)));
            let free = blocked.map_or(line.requests.len(), |(at, _)| at);
            if free > 0 {
                let resumed: Vec<HeldRequest> = line.requests.drain(..free).collect();
                self.count -= free;
                self.bytes -= resumed.iter().map(|held| held.body.len()).sum::<usize>();
                actions.0.push(TxnAction::Resume(resumed));
            }
            let Some((_, parking)) = blocked else {
                self.lines.remove(&id);
                continue;
            };
            line.parking = Some(parking);
            self.by_slot.insert((parking.slot, id));
            self.timers.insert((parking.until, id));
            for slot in line.requests[0].slots.iter().filter(|_| parking.claims) {
                *self.claimed.entry(*slot).or_default() += 1;
            }
        }
    }

    fn unpark(&mut self, id: LineId) {
        let Some(line) = self.lines.get_mut(&id) else { return };
        let Some(parking) = line.parking.take() else { return };
        self.by_slot.remove(&(parking.slot, id));
        self.timers.remove(&(parking.until, id));
        for slot in line.requests[0].slots.iter().filter(|_| parking.claims) {
            match self.claimed.entry(*slot) {
                Entry::Occupied(mut claims) if *claims.get() > 1 => *claims.get_mut() -= 1,
                Entry::Occupied(claims) => drop(claims.remove()),
                Entry::Vacant(_) => {}
            }
        }
    }

    /// Refuses all requests, to be retried at the new leader.
    pub fn refuse_all(self, actions: &mut TxnActions) {
        let requests = self.lines.into_values().flat_map(|line| line.requests);
        requests.for_each(|held| actions.refuse(held.ticket, RefusalReason::NotLeader));
    }
}

/// What a request waits for: its slot that has been blocked longest. `None` if it can proceed, or is past its deadline.
fn parking(held: &HeldRequest, closed: &BTreeMap<Slot, Moment>, now: Moment) -> Option<Parking> {
    let blocked = held.slots.iter().filter_map(|slot| Some((*closed.get(slot)?, *slot)));
    let (due, slot) = blocked.min().filter(|_| now < held.deadline)?;
    // A request that waits for a stuck lock claims no slots, so that the stall does not spread.
    let claims = now < due + PATIENCE;
    Some(Parking { slot, until: if claims { held.deadline.min(due + PATIENCE) } else { held.deadline }, claims })
}
