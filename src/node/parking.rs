//! The queue for requests that a replica cannot run yet.
//!
//! A client's requests to a shard run in the order in which it sent them (docs/internals/consistency.md: in order, R1). So once one of them
//! is parked, its client's later requests are parked behind it. A request passes three gates in turn, and each parks for its own
//! [`Reason`]:
//!
//! | gate | the first request waits for | module |
//! | --- | --- | --- |
//! | 1 | its cold keys to be fetched | `tier/parking.rs` |
//! | 2 | its client's slow read, which runs on a fork | `forks/reads.rs` |
//! | 3 | a slot that a transaction has locked | `txn/held.rs` |
//!
//! Each gate releases a client's requests in order, so those at a later gate are always the older ones.

use std::collections::{BTreeMap, VecDeque};

use super::answers::Ticket;
use super::memory::permits::Permit;
use crate::net::Moment;
use crate::protocol::deadlines;
use crate::protocol::internal::frame::RequestHead;

/// Limits on the number and the total size of one client's requests at one gate.
const REQUESTS_MAX: usize = 200_000;
const BYTES_MAX: usize = 256 << 20;

/// Identifies one ordered sequence of requests: those of one client, on one connection, since its proxy last started them over.
#[derive(Clone, Copy, Debug, PartialEq, Eq, PartialOrd, Ord)]
pub struct ClientKey {
    connection: u32,
    connection_generation: u32,
    client: u64,
    generation: u32,
}

impl ClientKey {
    pub const MIN: Self = Self { connection: 0, connection_generation: 0, client: 0, generation: 0 };
    pub const MAX: Self =
        Self { connection: u32::MAX, connection_generation: u32::MAX, client: u64::MAX, generation: u32::MAX };

    pub const fn of(ticket: &Ticket) -> Self {
        let &Ticket { connection, connection_generation, client, generation, .. } = ticket;
        Self { connection, connection_generation, client, generation }
    }

    /// A number that stays the same when the client's requests start over. Two clients rarely share one.
    pub const fn permit_owner(self) -> u64 {
        self.client ^ (self.connection_generation as u64).rotate_right(20)
    }
}

#[derive(Debug)]
pub struct ParkedRequest {
    pub head: RequestHead,
    pub body: Vec<u8>,
    pub ticket: Ticket,
    pub deadline: Moment,
    /// The random bits of the turn in which it arrived.
    pub seed: u64,
    pub permit: Permit,
}

impl ParkedRequest {
    /// The request as it continues.
    pub fn renewed(self, now: Moment) -> Self {
        Self { deadline: renewed_deadline(self.ticket, self.deadline, now), ..self }
    }
}

/// A deadline does not limit the wait behind the same client's requests. A proxy extends it and retries, which the node's own port cannot.
pub fn renewed_deadline(ticket: Ticket, deadline: Moment, now: Moment) -> Moment {
    if ticket.is_of_proxy() { deadline } else { deadline.max(now + deadlines::SHORT) }
}

/// What a client's requests wait for, with the state of that wait.
pub trait Reason {
    /// What the gate keeps with each request.
    type Attachment: std::fmt::Debug;
}

/// One client's parked requests, oldest first.
#[derive(Debug)]
pub struct ClientQueue<R: Reason> {
    pub reason: R,
    requests: VecDeque<(ParkedRequest, R::Attachment)>,
    bytes: usize,
}

impl<R: Reason> ClientQueue<R> {
    pub const fn new(reason: R) -> Self {
        Self { reason, requests: VecDeque::new(), bytes: 0 }
    }

    pub fn len(&self) -> usize {
        self.requests.len()
    }

    pub fn is_empty(&self) -> bool {
        self.requests.is_empty()
    }

    pub fn first(&self) -> Option<&(ParkedRequest, R::Attachment)> {
        self.requests.front()
    }

    pub fn get_mut(&mut self, position: usize) -> Option<(&ParkedRequest, &mut R::Attachment)> {
        self.requests.get_mut(position).map(|(request, attachment)| (&*request, attachment))
    }

    pub fn pop(&mut self) -> Option<(ParkedRequest, R::Attachment)> {
        let first = self.requests.pop_front()?;
        self.bytes -= first.0.body.len();
        Some(first)
    }

    pub fn tickets(&self) -> impl Iterator<Item = Ticket> {
        self.requests.iter().map(|(request, _)| request.ticket)
    }
}

/// The requests that wait at one gate of a replica.
#[derive(Debug)]
pub struct ParkedRequests<R: Reason> {
    queues: BTreeMap<ClientKey, ClientQueue<R>>,
    count: usize,
    bytes: usize,
}

impl<R: Reason> Default for ParkedRequests<R> {
    fn default() -> Self {
        Self { queues: BTreeMap::new(), count: 0, bytes: 0 }
    }
}

impl<R: Reason> ParkedRequests<R> {
    /// Whether no client has a queue.
    #[inline]
    pub fn is_empty(&self) -> bool {
        self.queues.is_empty()
    }

    pub fn client_count(&self) -> usize {
        self.queues.len()
    }

    pub const fn request_count(&self) -> usize {
        self.count
    }

    pub const fn bytes(&self) -> usize {
        self.bytes
    }

    /// Whether this request's client has a queue, which the request must join.
    #[inline]
    pub fn has_queue(&self, ticket: &Ticket) -> bool {
        !self.is_empty() && self.queues.contains_key(&ClientKey::of(ticket))
    }

    /// The key of a queue that this request's client has in another generation.
    pub fn other_generation(&self, ticket: &Ticket) -> Option<ClientKey> {
        let own = ClientKey::of(ticket);
        let generations = ClientKey { generation: 0, ..own }..=ClientKey { generation: u32::MAX, ..own };
        self.queues.range(generations).map(|(client, _)| *client).find(|client| *client != own)
    }

    pub fn get(&self, client: ClientKey) -> Option<&ClientQueue<R>> {
        self.queues.get(&client)
    }

    pub fn reason_mut(&mut self, client: ClientKey) -> Option<&mut R> {
        self.queues.get_mut(&client).map(|queue| &mut queue.reason)
    }

    pub fn iter(&self) -> impl Iterator<Item = (ClientKey, &ClientQueue<R>)> {
        self.queues.iter().map(|(client, queue)| (*client, queue))
    }

    /// Appends a request to its client's queue, or starts one that waits for `reason`. Returns its position, or `None` if the queue is full.
    pub fn park(
        &mut self,
        request: ParkedRequest,
        attachment: R::Attachment,
        reason: impl FnOnce() -> R,
    ) -> Option<usize> {
        let queue = self.queues.entry(ClientKey::of(&request.ticket)).or_insert_with(|| ClientQueue::new(reason()));
        let position = Some(queue.len()).filter(|length| *length < REQUESTS_MAX && queue.bytes < BYTES_MAX)?;
        self.count += 1;
        self.bytes += request.body.len();
        queue.bytes += request.body.len();
        queue.requests.push_back((request, attachment));
        Some(position)
    }

    /// Takes a client's queue out, so that its requests can be released.
    pub fn remove(&mut self, client: ClientKey) -> Option<ClientQueue<R>> {
        let queue = self.queues.remove(&client)?;
        self.count -= queue.len();
        self.bytes -= queue.bytes;
        debug_assert!(!self.is_empty() || (self.count, self.bytes) == (0, 0), "the totals are those of the queues");
        Some(queue)
    }

    /// Removes the queues that match.
    pub fn remove_where(&mut self, matches: impl Fn(&ClientQueue<R>) -> bool) -> Vec<ClientQueue<R>> {
        let clients = Vec::from_iter(self.iter().filter(|(_, queue)| matches(queue)).map(|(client, _)| client));
        clients.into_iter().filter_map(|client| self.remove(client)).collect()
    }

    /// Adds a client's queue, or puts it back. Requests that the client has parked meanwhile stay behind it, and now wait for its reason.
    pub fn insert(&mut self, client: ClientKey, mut queue: ClientQueue<R>) {
        debug_assert!(queue.tickets().take(1).all(|ticket| ClientKey::of(&ticket) == client), "a queue has one client");
        if let Some(mut later) = self.remove(client) {
            queue.requests.append(&mut later.requests);
            queue.bytes += later.bytes;
        }
        self.count += queue.len();
        self.bytes += queue.bytes;
        self.queues.insert(client, queue);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::protocol::internal::frame::REQUEST_HEAD_BYTES;
    use crate::topology::ShardId;

    impl Reason for u8 {
        type Attachment = ();
    }

    fn request(client: u64, generation: u32, id: u64) -> ParkedRequest {
        let ticket = Ticket { connection: 1, connection_generation: 1, id, client, generation, shard: ShardId(1) };
        let (head, _) = RequestHead::decode(&[0; REQUEST_HEAD_BYTES]).unwrap();
        ParkedRequest {
            head,
            body: vec![0; 10],
            ticket,
            deadline: Moment::default(),
            seed: 0,
            permit: Permit::default(),
        }
    }

    #[test]
    fn a_queue_that_is_put_back_stays_ahead_of_what_came_meanwhile() {
        let mut parked = ParkedRequests::default();
        let client = ClientKey::of(&request(7, 0, 0).ticket);
        assert_eq!([1, 2].map(|id| parked.park(request(7, 0, id), (), || 1)), [Some(0), Some(1)]);
        let mut queue = parked.remove(client).unwrap();
        assert_eq!(queue.pop().unwrap().0.ticket.id, 1);
        parked.park(request(7, 0, 3), (), || 2);
        parked.insert(client, queue);
        let queue = parked.get(client).unwrap();
        assert_eq!((Vec::from_iter(queue.tickets().map(|ticket| ticket.id)), queue.reason), (vec![2, 3], 1));
        assert_eq!((parked.request_count(), parked.bytes()), (2, 20));
    }

    #[test]
    fn each_client_and_generation_has_its_own_queue_and_limit() {
        let mut parked = ParkedRequests::default();
        let accepted = (0..).take_while(|id| parked.park(request(7, 0, *id), (), || 0).is_some()).count();
        assert_eq!(accepted, REQUESTS_MAX);
        assert_eq!(parked.park(request(8, 0, 0), (), || 0), Some(0));
        let [first, second] = [0, 1].map(|generation| request(7, generation, 0).ticket);
        assert!(parked.has_queue(&first) && !parked.has_queue(&second));
        assert_eq!([first, second].map(|it| parked.other_generation(&it)), [None, Some(ClientKey::of(&first))]);
    }
}
