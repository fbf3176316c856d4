//! The requests that wait for cold keys, before anything else has looked at them.
//!
//! The client's later requests to the shard join their [queue](crate::node::parking) (D8), and their keys are fetched meanwhile.

use std::collections::VecDeque;

use crate::keyspace::Address;
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::parking::{ClientKey, ClientQueue, ParkedRequest, ParkedRequests, Reason};
use crate::planted::{self, Bug};
use crate::protocol::errors::SizeLimit;

/// This many requests of a client have their keys fetched at the same time.
const WINDOW: usize = 64;

/// Why a client's requests are parked: the first one needs keys from disk.
#[derive(Default)]
pub struct ColdKeys {
    /// How many of the requests have had their fetches started.
    prefetched: usize,
    /// The fetches that the first request waits for.
    awaited: usize,
}

impl Reason for ColdKeys {
    /// The addresses that the request has pinned.
    type Attachment = Vec<Address>;
}

impl ClientQueue<ColdKeys> {
    /// The first request, whose fetches the caller starts.
    pub fn first_to_fetch(&mut self) -> Option<(&ParkedRequest, &mut Vec<Address>)> {
        self.reason.prefetched = self.reason.prefetched.max(1);
        self.get_mut(0)
    }

    /// The next request whose fetches may start.
    pub fn next_to_prefetch(&mut self) -> Option<(&ParkedRequest, &mut Vec<Address>)> {
        let position = Some(self.reason.prefetched).filter(|position| *position < self.len().min(WINDOW))?;
        self.reason.prefetched += 1;
        self.get_mut(position)
    }

    pub const fn await_fetches(&mut self, count: usize) {
        self.reason.awaited = count;
    }

    pub const fn is_awaiting_fetches(&self) -> bool {
        self.reason.awaited > 0
    }

    /// Removes the first request, whose keys have arrived.
    pub fn pop_fetched(&mut self) -> Option<(ParkedRequest, Vec<Address>)> {
        self.reason.prefetched = self.reason.prefetched.saturating_sub(1);
        self.pop()
    }
}

/// One replica's requests that wait for cold keys.
#[derive(Default)]
pub struct Parking {
    parked: ParkedRequests<ColdKeys>,
    /// The clients whose queues have something to do.
    ready: VecDeque<ClientKey>,
    /// Admitted writes that must be rejected for the size of their values, with their deadlines.
    oversized: Vec<(Ticket, SizeLimit, Moment)>,
    hits: u64,
    misses: u64,
}

impl Parking {
    #[inline]
    pub fn has_queue(&self, ticket: &Ticket) -> bool {
        self.parked.has_queue(ticket) && !planted::is(Bug::ParkedRequestOvertaken)
    }

    /// Returns `false` if the client's queue is full.
    pub fn park(&mut self, request: ParkedRequest) -> bool {
        let client = ClientKey::of(&request.ticket);
        let Some(position) = self.parked.park(request, Vec::new(), ColdKeys::default) else { return false };
        if position < WINDOW && self.ready.back() != Some(&client) {
            self.ready.push_back(client);
        }
        true
    }

    /// Called when a fetch that a client's first request waits for has ended.
    pub fn fetched(&mut self, client: ClientKey) {
        let Some(wait) = self.parked.reason_mut(client) else { return };
        wait.awaited = wait.awaited.saturating_sub(1);
        self.ready.extend((wait.awaited == 0).then_some(client));
    }

    /// Takes out a queue that has something to do. [Put it back](Self::put_back).
    pub fn take_ready(&mut self) -> Option<(ClientKey, ClientQueue<ColdKeys>)> {
        std::iter::from_fn(|| self.ready.pop_front()).find_map(|client| Some((client, self.parked.remove(client)?)))
    }

    pub fn put_back(&mut self, client: ClientKey, queue: ClientQueue<ColdKeys>) {
        if !queue.is_empty() {
            self.parked.insert(client, queue);
        }
    }

    /// Removes the queues whose first request matches.
    pub fn remove(&mut self, matches: impl Fn(&ParkedRequest) -> bool) -> Vec<ClientQueue<ColdKeys>> {
        self.parked.remove_where(|queue| queue.first().is_some_and(|(first, _)| matches(first)))
    }

    pub fn note_oversized(&mut self, ticket: Ticket, limit: SizeLimit, deadline: Moment) {
        self.oversized.push((ticket, limit, deadline));
    }

    #[inline]
    pub fn take_oversized(&mut self, ticket: &Ticket) -> Option<SizeLimit> {
        self.oversized.extract_if(.., |(other, ..)| other == ticket).last().map(|(_, limit, _)| limit)
    }

    /// Forgets the oversized writes that were refused for another reason.
    pub fn expire_oversized(&mut self, now: Moment) {
        self.oversized.retain(|(.., deadline)| now < *deadline);
    }

    pub const fn count(&mut self, is_hit: bool) {
        if is_hit { self.hits += 1 } else { self.misses += 1 }
    }

    /// The hits and the misses.
    pub const fn counts(&self) -> (u64, u64) {
        (self.hits, self.misses)
    }

    #[inline]
    pub fn is_empty(&self) -> bool {
        self.parked.is_empty()
    }

    pub const fn len(&self) -> usize {
        self.parked.request_count()
    }
}
