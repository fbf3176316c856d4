//! Client requests that wait for a locked slot or key.
//!
//! A client's [queue](crate::node::parking) is listed under the slot that blocks its first request. It is checked again only when that
//! slot or one of its keys opens, or its timer fires, so waiting costs no CPU.
//!
//! Invariant: every queue is either listed or in `woken`, and no queue is empty.

use std::collections::btree_map::Entry;
use std::collections::{BTreeMap, BTreeSet};

use super::rounds::Obstacles;
use super::{PATIENCE, TxnAction, TxnActions};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::parking::{ClientKey, ClientQueue, ParkedRequest, ParkedRequests, Reason};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::key_locks::KeyLock;
use crate::topology::Slot;

/// Why a client's requests are parked: the first one needs a locked slot. `None` until that slot has been determined.
#[derive(Debug)]
struct LockedSlot(Option<SlotWait>);

impl Reason for LockedSlot {
    /// What the request accesses.
    type Attachment = Vec<KeyLock>;
}

#[derive(Clone, Copy, Debug)]
struct SlotWait {
    slot: Slot,
    /// The request's deadline, or the time at which the lock counts as stuck.
    until: Moment,
    /// Whether the request claims its slots.
    claims: bool,
}

/// The held requests of one shard.
#[derive(Debug, Default)]
pub struct HeldRequests {
    parked: ParkedRequests<LockedSlot>,
    by_slot: BTreeSet<(Slot, ClientKey)>,
    timers: BTreeSet<(Moment, ClientKey)>,
    /// The clients that may be able to proceed.
    woken: BTreeSet<ClientKey>,
    /// How many clients claim each slot.
    claimed: BTreeMap<Slot, u32>,
}

impl HeldRequests {
    pub const fn len(&self) -> usize {
        self.parked.request_count()
    }

    pub const fn bytes(&self) -> usize {
        self.parked.bytes()
    }

    /// Whether a request needs this slot next, so that no new lock may take it.
    pub fn claims(&self, slot: Slot) -> bool {
        self.claimed.contains_key(&slot)
    }

    /// Whether this client has queued requests. Those of another generation are refused and dropped, since the proxy resends them.
    pub fn has_queue(&mut self, ticket: Ticket, actions: &mut TxnActions) -> bool {
        if let Some(superseded) = self.parked.other_generation(&ticket).and_then(|client| self.remove(client)) {
            superseded.tickets().for_each(|ticket| actions.refuse(ticket, RefusalReason::Superseded));
        }
        self.parked.has_queue(&ticket)
    }

    /// Returns `false` if the client's queue is full.
    pub fn hold(&mut self, request: ParkedRequest, accesses: Vec<KeyLock>) -> bool {
        let client = ClientKey::of(&request.ticket);
        let position = self.parked.park(request, accesses, || LockedSlot(None));
        if position == Some(0) {
            self.woken.insert(client);
        }
        position.is_some()
    }

    /// Called when a slot, or one of its keys, is no longer blocked.
    pub fn note_open(&mut self, slot: Slot) {
        let listed = self.by_slot.range((slot, ClientKey::MIN)..=(slot, ClientKey::MAX));
        self.woken.extend(listed.map(|(_, client)| *client));
    }

    /// Resumes each woken client up to its first request that must wait.
    pub fn resume(&mut self, obstacles: Obstacles<'_>, now: Moment, actions: &mut TxnActions) {
        self.woken.extend(self.timers.iter().take_while(|(at, _)| *at <= now).map(|(_, client)| *client));
        while let Some(client) = self.woken.pop_first() {
            let Some(mut queue) = self.remove(client) else { continue };
            let mut resumed = Vec::new();
            while let Some((request, accesses)) = queue.first() {
                if let Some(wait) = slot_wait(request, accesses, obstacles, now) {
                    self.insert(client, queue, wait);
                    break;
                }
                resumed.extend(queue.pop().map(|(request, _)| request));
            }
            if !resumed.is_empty() {
                actions.0.push(TxnAction::Resume(resumed));
            }
        }
        debug_assert_eq!(self.by_slot.len(), self.parked.client_count(), "every queue is listed under a slot");
        debug_assert_eq!(self.timers.len(), self.parked.client_count(), "every queue has a timer");
        debug_assert!(!self.parked.is_empty() || self.claimed.is_empty(), "only a queue claims slots");
    }

    fn insert(&mut self, client: ClientKey, mut queue: ClientQueue<LockedSlot>, wait: SlotWait) {
        queue.reason = LockedSlot(Some(wait));
        self.by_slot.insert((wait.slot, client));
        self.timers.insert((wait.until, client));
        claimed_slots(&queue).for_each(|slot| *self.claimed.entry(slot).or_default() += 1);
        self.parked.insert(client, queue);
    }

    fn remove(&mut self, client: ClientKey) -> Option<ClientQueue<LockedSlot>> {
        let queue = self.parked.remove(client)?;
        self.woken.remove(&client);
        if let LockedSlot(Some(wait)) = queue.reason {
            self.by_slot.remove(&(wait.slot, client));
            self.timers.remove(&(wait.until, client));
        }
        for slot in claimed_slots(&queue) {
            match self.claimed.entry(slot) {
                Entry::Occupied(mut claims) if *claims.get() > 1 => *claims.get_mut() -= 1,
                Entry::Occupied(claims) => drop(claims.remove()),
                Entry::Vacant(_) => {}
            }
        }
        Some(queue)
    }

    /// Refuses all requests, to be retried at the new leader.
    pub fn refuse_all(self, actions: &mut TxnActions) {
        let tickets = self.parked.iter().flat_map(|(_, queue)| queue.tickets());
        tickets.for_each(|ticket| actions.refuse(ticket, RefusalReason::NotLeader));
    }
}

fn claimed_slots(queue: &ClientQueue<LockedSlot>) -> impl Iterator<Item = Slot> {
    let first = queue.first().filter(|_| queue.reason.0.is_some_and(|wait| wait.claims));
    first.into_iter().flat_map(|(_, accesses)| accesses.iter().map(|access| access.slot()))
}

/// What a request waits for: its slot that has been blocked longest. `None` if it can proceed, or is past its deadline.
fn slot_wait(request: &ParkedRequest, accesses: &[KeyLock], obstacles: Obstacles<'_>, now: Moment) -> Option<SlotWait> {
    let blocked = accesses.iter().filter_map(|access| Some((obstacles.due(*access, now)?, access.slot())));
    let (due, slot) = blocked.min().filter(|_| now < request.deadline)?;
    // A request that waits for a stuck lock claims no slots, so that the stall does not spread.
    let claims = now < due + PATIENCE;
    Some(SlotWait { slot, until: if claims { request.deadline.min(due + PATIENCE) } else { request.deadline }, claims })
}
