//! Clients that wait for keys of several shards, as one of these shards knows them: each by a read of one key that has found nothing yet.
//!
//! A listener takes nothing and is in no log. It is told to look again when its read finds something, and then pops as anybody does. So
//! whatever becomes of it, no element is lost. For a list or a sorted set only as many are told as it has items, the oldest first; if items
//! are left at the next tick, the next ones are.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::super::answers::Ticket;
use crate::keyspace::{Keyspace, Read, ReadAt};
use crate::net::Moment;
use crate::protocol::internal::frame::RequestHead;
use crate::protocol::internal::txn::{LOOK_AGAIN, NOTHING_CAME};
use crate::protocol::resp::reply_scan::{integer, is_null};
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::{Database, LogTime, Selection, Slot};

/// How long a listener is kept. Its proxy comes again, or is gone.
const LEASE: Duration = Duration::from_secs(1);
/// Listeners that a shard may have.
const LISTENERS_MAX: usize = 200_000;
/// More reads than this are looked at with each tick, and not with each change.
const WATCHED_MAX: usize = 1024;

/// A read, and the database that it is for.
type Question = (Database, Arc<[u8]>);
/// One client at one connection.
type Client = (u32, u32, u64);

#[derive(Debug)]
struct Audience {
    selection: Selection,
    slot: Slot,
    /// Of the slot when the read was last tried.
    version: Option<u64>,
    /// Whether it found something then.
    has_found: bool,
    listeners: VecDeque<(Ticket, Moment)>,
}

/// See the module.
#[derive(Debug, Default)]
pub struct Listeners {
    audiences: BTreeMap<Question, Audience>,
    /// What each listener asks, by its client and its request.
    questions: BTreeMap<(Client, u64), Question>,
}

const fn place_of(ticket: &Ticket) -> (Client, u64) {
    ((ticket.connection, ticket.connection_generation, ticket.client), ticket.id)
}

impl Listeners {
    /// How many there are.
    #[inline]
    pub fn count(&self) -> usize {
        self.questions.len()
    }

    /// Takes a listener. It is answered by a later [`look`](Self::look). `false`: there are too many.
    pub fn add(&mut self, head: &RequestHead, slot: Slot, read: &[u8], ticket: Ticket, now: Moment) -> bool {
        if self.count() >= LISTENERS_MAX {
            return false;
        }
        let (selection, until) = (head.selection, now + LEASE.min(Duration::from_millis(head.remaining_ms.into()) / 2));
        let question = (selection.database, Arc::from(read));
        let audience = Audience { selection, slot, version: None, has_found: false, listeners: VecDeque::new() };
        let audience = self.audiences.entry(question.clone()).or_insert(audience);
        audience.listeners.push_back((ticket, until));
        self.questions.insert(place_of(&ticket), question);
        true
    }

    /// Forgets the listeners of a client, which its proxy has forgotten already.
    pub fn withdraw(&mut self, of: Ticket) {
        let (client, _) = place_of(&of);
        for place in self.questions.range((client, 0)..=(client, u64::MAX)).map(|(place, _)| *place).collect::<Vec<_>>()
        {
            let audience = self.questions.remove(&place).and_then(|question| self.audiences.get_mut(&question));
            audience.into_iter().for_each(|it| it.listeners.retain(|(ticket, _)| place_of(ticket) != place));
        }
    }

    /// Answers those whose reads find something now. With a tick, also those whose time is over.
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
                told = offered(keyspace, audience.selection, clock, read).min(audience.listeners.len());
                (audience.version, audience.has_found) = (version, told > 0);
            }
            let over = audience.listeners.iter().skip(told).take_while(|(_, until)| Some(*until) <= tick).count();
            for (number, (ticket, _)) in audience.listeners.drain(..told + over).enumerate() {
                self.questions.remove(&place_of(&ticket));
                answer(ticket, if number < told { LOOK_AGAIN } else { NOTHING_CAME });
            }
            !audience.listeners.is_empty()
        });
    }

    /// All are to look elsewhere.
    pub fn dismiss(&mut self, mut answer: impl FnMut(Ticket, &[u8])) {
        let audiences = std::mem::take(self).audiences.into_values();
        audiences.flat_map(|audience| audience.listeners).for_each(|(ticket, _)| answer(ticket, LOOK_AGAIN));
    }
}

/// Tasks come due though nothing changes.
fn is_of_tasks(read: &[u8]) -> bool {
    read.starts_with(b"*2\r\n$10\r\nTASK.READY")
}

/// For how many listeners of a read there may be something.
fn offered(keyspace: &Keyspace, selection: Selection, clock: LogTime, read: &[u8]) -> usize {
    let (mut spans, mut reply) = (Vec::new(), Vec::new());
    if parse_array(read, &mut spans).is_err() {
        return usize::MAX;
    }
    let args = Args::new(read, &spans);
    if args.is(0, "exists") && args.len() == 2 && keyspace.owns(selection.database.slot(args.get(1))).is_some() {
        return keyspace.items_of(selection.database, args.get(1)).map_or(0, |items| items.max(1) as usize);
    }
    let clock = if is_of_tasks(read) { clock } else { keyspace.log_time() };
    match keyspace.read(args, ReadAt { clock, resp3: false, selection }, &mut reply) {
        Read::Answered if is_of_tasks(read) => integer(&reply).map_or(0, |ready| ready as usize),
        Read::Answered if is_null(&reply) => 0,
        _ => usize::MAX,
    }
}
