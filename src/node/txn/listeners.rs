//! Clients that block on keys of several shards. Each shard knows such a client as a listener: a single-key read that has found nothing
//! yet.
//!
//! A listener consumes nothing and is not logged. When its read finds something, it is woken and pops like any other client. So no element
//! is lost, whatever happens to the listener. A list or sorted set wakes only as many listeners as it has items, oldest first. If items
//! remain at the next tick, the next listeners are woken.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::super::answers::{Client, Ticket};
use crate::keyspace::{Keyspace, Read, ReadAt, contained};
use crate::net::Moment;
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::internal::txn::{LOOK_AGAIN, NOTHING_CAME};
use crate::protocol::resp::reply_scan::{integer, is_null};
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::{Database, LogTime, Selection, Slot};

/// How long a listener is kept. By then its proxy has renewed it or is gone.
const LEASE: Duration = Duration::from_secs(1);
/// The most listeners per shard.
const LISTENERS_MAX: usize = 200_000;
/// With more distinct reads than this, they are checked at each tick instead of after each change.
const WATCHED_MAX: usize = 1024;

/// A read, and the database that it is for.
type Query = (Database, Arc<[u8]>);

#[derive(Debug)]
struct Audience {
    selection: Selection,
    slot: Slot,
    /// The slot's version when the read last ran.
    version: Option<u64>,
    /// Whether it found something then.
    has_found: bool,
    listeners: VecDeque<(Ticket, Moment)>,
}

/// A shard's listeners, grouped by the read that they wait on.
#[derive(Debug, Default)]
pub struct Listeners {
    audiences: BTreeMap<Query, Audience>,
    /// Each listener's read, by client and request ID.
    queries: BTreeMap<(Client, u64), Query>,
}

const fn place_of(ticket: &Ticket) -> (Client, u64) {
    (ticket.sender(), ticket.id)
}

impl Listeners {
    #[inline]
    pub fn count(&self) -> usize {
        self.queries.len()
    }

    /// Registers a listener, which a later [`look`](Self::look) answers. Returns `false` if there are too many.
    pub fn add(&mut self, head: &RequestHead, slot: Slot, read: &[u8], ticket: Ticket, now: Moment) -> bool {
        if self.count() >= LISTENERS_MAX {
            return false;
        }
        let (selection, until) = (head.selection, now + LEASE.min(Duration::from_millis(head.remaining_ms.into()) / 2));
        let query = (selection.database, Arc::from(read));
        let audience = Audience { selection, slot, version: None, has_found: false, listeners: VecDeque::new() };
        let audience = self.audiences.entry(query.clone()).or_insert(audience);
        audience.listeners.push_back((ticket, until));
        self.queries.insert(place_of(&ticket), query);
        true
    }

    /// Removes a client's listeners without a reply. Its proxy has already dropped them.
    pub fn withdraw(&mut self, of: Ticket) {
        let (client, _) = place_of(&of);
        for place in self.queries.range((client, 0)..=(client, u64::MAX)).map(|(place, _)| *place).collect::<Vec<_>>() {
            let audience = self.queries.remove(&place).and_then(|query| self.audiences.get_mut(&query));
            audience.into_iter().for_each(|it| it.listeners.retain(|(ticket, _)| place_of(ticket) != place));
        }
    }

    /// Wakes the listeners whose reads now find something. At a tick, also answers those that have expired.
    pub fn look(
        &mut self,
        keyspace: &Keyspace,
        (tick, clock): (Option<Moment>, LogTime),
        mut answer: impl FnMut(Ticket, &[u8]),
    ) {
        if tick.is_none() && self.audiences.len() > WATCHED_MAX {
            return;
        }
        self.audiences.retain(|(_, read), audience| {
            let version = keyspace.slot_version(audience.slot);
            let mut told = 0;
            if version.is_none()
                || version != audience.version
                || tick.is_some() && (audience.has_found || is_of_tasks(read))
            {
                // After a panic they all look again, and get the error from their own request.
                let offered = contained(|| offered(keyspace, audience.selection, clock, read)).unwrap_or(usize::MAX);
                told = offered.min(audience.listeners.len());
                (audience.version, audience.has_found) = (version, told > 0);
            }
            let over = audience.listeners.iter().skip(told).take_while(|(_, until)| Some(*until) <= tick).count();
            for (number, (ticket, _)) in audience.listeners.drain(..told + over).enumerate() {
                self.queries.remove(&place_of(&ticket));
                answer(ticket, if number < told { LOOK_AGAIN } else { NOTHING_CAME });
            }
            !audience.listeners.is_empty()
        });
    }

    /// Wakes all listeners, so that they retry elsewhere.
    pub fn dismiss(&mut self, mut answer: impl FnMut(Ticket, &[u8])) {
        let audiences = std::mem::take(self).audiences.into_values();
        audiences.flat_map(|audience| audience.listeners).for_each(|(ticket, _)| answer(ticket, LOOK_AGAIN));
    }
}

/// Whether the read polls for tasks, which can become due without any write.
fn is_of_tasks(read: &[u8]) -> bool {
    read.starts_with(b"*2\r\n$10\r\nTASK.READY")
}

/// How many listeners of this read could be served now.
fn offered(keyspace: &Keyspace, selection: Selection, clock: LogTime, read: &[u8]) -> usize {
    let (mut spans, mut reply) = (Vec::new(), Vec::new());
    if parse_array(read, &mut spans).is_err() {
        return usize::MAX;
    }
    let args = Args::new(read, &spans);
    // The next attempt fetches the key.
    if keyspace.disk().is_cold_read(args, selection) {
        return usize::MAX;
    }
    if args.is(0, "exists") && args.len() == 2 && keyspace.owns(selection.database.slot(args.get(1))).is_some() {
        return keyspace.items_of(selection.database, args.get(1)).map_or(0, |items| items.max(1) as usize);
    }
    let clock = if is_of_tasks(read) { clock } else { keyspace.log_time() };
    match keyspace.read(args, ReadAt::new(clock, selection), &mut reply) {
        Read::Answered if is_of_tasks(read) => integer(&reply).map_or(0, |ready| ready as usize),
        Read::Answered if is_null(&reply) => 0,
        _ => usize::MAX,
    }
}
