//! The table of a worker's clients, with the lists of those that need attention, and the pool of their buffers.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut};

use bytes::Bytes;
use slab::Slab;

use super::client::Client;
use super::core::BackendState;
use super::outbox::{KEPT_BYTES_MAX, Outbox};
use super::pushes::first_byte;
use super::request::{Answer, RequestKey, Requests, State};
use crate::net::Moment;
use crate::proxy::process::{ClientId, ClientRef, ClientView, Counter, INTERNAL_CLIENT, WorkerStats};
use crate::topology::DatabaseSet;

/// The maximum number of empty buffers kept for reuse.
const POOLED_BUFFERS_MAX: usize = 1024;

#[derive(Debug)]
pub struct ClientTable<B: BackendState> {
    slab: Slab<Client<B>>,
    buffers: Vec<Vec<u8>>,
    /// Clients that have replies to send, or are to be closed.
    dirty: Vec<ClientId>,
    /// Clients whose input can be resumed.
    resumable: Vec<ClientRef>,
    /// Clients to retry at the next tick.
    postponed: Vec<ClientRef>,
    /// Clients to disconnect at the end of the turn.
    dismissed: VecDeque<ClientRef>,
    /// Clients whose deferred messages are due.
    publishers: Vec<ClientRef>,
}

impl<B: BackendState> ClientTable<B> {
    /// Creates a table that holds only [`INTERNAL_CLIENT`].
    pub(crate) fn new(internal: Client<B>) -> Self {
        let (buffers, dirty, resumable, postponed, dismissed, publishers) = Default::default();
        Self {
            slab: Slab::from_iter([(INTERNAL_CLIENT.index(), internal)]),
            buffers,
            dirty,
            resumable,
            postponed,
            dismissed,
            publishers,
        }
    }

    pub(crate) fn insert(&mut self, client: Client<B>) -> ClientId {
        ClientId(self.slab.insert(client) as u32)
    }

    pub(crate) fn remove(&mut self, id: ClientId) {
        self.slab.remove(id.index());
    }

    pub fn count(&self) -> usize {
        self.slab.len() - 1
    }

    /// The client that has this ID now.
    #[inline]
    pub fn get(&self, id: ClientId) -> Option<&Client<B>> {
        self.slab.get(id.index())
    }

    #[inline]
    pub fn get_mut(&mut self, id: ClientId) -> Option<&mut Client<B>> {
        self.slab.get_mut(id.index())
    }

    /// A lasting reference to a connected client.
    #[inline]
    pub fn reference(&self, id: ClientId) -> ClientRef {
        self[id].reference(id)
    }

    /// The client, unless it has disconnected.
    #[inline]
    pub fn find(&mut self, client: ClientRef) -> Option<&mut Client<B>> {
        self.get_mut(client.id).filter(|it| it.serial == client.serial)
    }

    /// All clients, including [`INTERNAL_CLIENT`].
    pub fn iter(&self) -> impl Iterator<Item = (ClientId, &Client<B>)> + Clone {
        self.slab.iter().map(|(index, client)| (ClientId(index as u32), client))
    }

    /// The clients that have a socket.
    pub fn connected(&self) -> impl Iterator<Item = (ClientId, &Client<B>)> {
        self.iter().filter(|(id, _)| *id != INTERNAL_CLIENT)
    }

    pub fn select(&self, matches: impl Fn(&Client<B>) -> bool) -> Vec<ClientId> {
        self.connected().filter(|(_, client)| matches(client)).map(|(id, _)| id).collect()
    }

    /// The `CLIENT LIST` entries of this worker.
    pub fn views(&self, now: Moment) -> Vec<ClientView> {
        self.connected().map(|(_, client)| client.view(now)).collect()
    }

    /// An empty buffer, from the pool if possible.
    pub fn take_buffer(&mut self) -> Vec<u8> {
        self.buffers.pop().unwrap_or_default()
    }

    pub fn recycle(&mut self, mut buffer: Vec<u8>) {
        if (1..=KEPT_BYTES_MAX).contains(&buffer.capacity()) && self.buffers.len() < POOLED_BUFFERS_MAX {
            buffer.clear();
            self.buffers.push(buffer);
        }
    }
}

/// Stalling and resuming input.
impl<B: BackendState> ClientTable<B> {
    /// Buffers input that cannot be processed yet.
    pub(crate) fn keep_input(&mut self, id: ClientId, rest: &[u8]) {
        let client = self.slab.get_mut(id.index()).filter(|client| !client.closing && !rest.is_empty());
        let Some(client) = client else { return };
        if client.input.is_empty() {
            client.input = self.buffers.pop().unwrap_or_default();
        }
        client.input.extend_from_slice(rest);
    }

    /// Makes a client's next request wait until all before it are answered. Returns whether there are any.
    pub fn wait_for_replies(&mut self, id: ClientId) -> bool {
        let client = &mut self[id];
        client.draining = !client.is_answered();
        client.draining
    }

    /// Like [`Self::wait_for_replies`], as a check that postpones the request.
    pub fn await_replies(&mut self, id: ClientId) -> Result<(), Acceptance> {
        if self.wait_for_replies(id) { Err(Acceptance::Later) } else { Ok(()) }
    }

    /// Retries a client's request at the next tick.
    pub fn postpone(&mut self, id: ClientId) -> Acceptance {
        self.postponed.push(self.reference(id));
        Acceptance::Later
    }

    pub(crate) const fn has_postponed(&self) -> bool {
        !self.postponed.is_empty()
    }

    /// Retries all postponed requests in this turn, because what they wait for may have happened.
    pub fn wake_postponed(&mut self) {
        self.resumable.append(&mut self.postponed);
    }

    /// Retries the postponed requests, each once: a client that stalls for two reasons would otherwise double its entries at every tick.
    pub(crate) fn tick(&mut self) {
        self.postponed.sort_unstable();
        self.postponed.dedup();
        self.wake_postponed();
    }

    /// Resumes a stalled client in this turn.
    pub fn wake(&mut self, client: ClientRef) {
        self.resumable.push(client);
    }

    pub fn wake_all(&mut self, clients: impl IntoIterator<Item = ClientRef>) {
        self.resumable.extend(clients);
    }

    pub(crate) fn has_due_clients(&self) -> bool {
        !self.resumable.is_empty() || !self.publishers.is_empty() || !self.dismissed.is_empty()
    }

    /// Ends the stall of the next client that was woken, and returns it.
    #[inline]
    pub(crate) fn next_resumed(&mut self, stats: &WorkerStats) -> Option<ClientId> {
        loop {
            let woken = self.resumable.pop()?;
            if self.find(woken).is_some_and(|client| std::mem::take(&mut client.stalled)) {
                decrement(&stats.stalled);
                self.end_pause(woken.id, stats);
                return Some(woken.id);
            }
        }
    }

    /// Stops reading from a client until it is woken.
    pub(crate) fn stall(&mut self, id: ClientId, stats: &WorkerStats) {
        let client = &mut self.slab[id.index()];
        stats.stalled.add(u64::from(!std::mem::replace(&mut client.stalled, true)));
        // The limit on waiting requests is shared, so this client's own answers may not clear it. Retry at the next tick.
        if !client.backlog.is_empty() {
            self.postponed.push(client.reference(id));
        }
    }

    /// Postpones a client's request because of `CLIENT PAUSE`. Unlike other stalled clients, it counts as blocked, as in Redis.
    #[cold]
    pub(crate) fn hold_for_pause(&mut self, id: ClientId, stats: &WorkerStats) -> Acceptance {
        stats.paused.add(u64::from(!std::mem::replace(&mut self[id].is_paused, true)));
        self.postpone(id)
    }

    /// Resumes a blocked client that has its answer, as after a stall: buffered input is parsed first, then its socket is read again.
    pub(crate) fn unblock(&mut self, id: ClientId, stats: &WorkerStats) {
        self.end_waits(id, stats);
        self.revisit(id, stats);
    }

    /// Stops reading from a client until it is resumed, later in this turn.
    pub(crate) fn revisit(&mut self, id: ClientId, stats: &WorkerStats) {
        stats.stalled.add(u64::from(!std::mem::replace(&mut self[id].stalled, true)));
        self.wake(self.reference(id));
    }

    /// Marks a client as neither blocked nor stalled.
    pub(crate) fn end_waits(&mut self, id: ClientId, stats: &WorkerStats) {
        let client = &mut self[id];
        if client.blocked.take().is_some() {
            decrement(&stats.clients_blocked);
        }
        if std::mem::take(&mut client.stalled) {
            decrement(&stats.stalled);
        }
        self.end_pause(id, stats);
    }

    fn end_pause(&mut self, id: ClientId, stats: &WorkerStats) {
        if std::mem::take(&mut self[id].is_paused) {
            decrement(&stats.paused);
        }
    }
}

/// Output and closing.
impl<B: BackendState> ClientTable<B> {
    /// The client's output, with a buffer.
    #[inline]
    pub(crate) fn output(&mut self, id: ClientId, now: Moment) -> &mut Outbox {
        self.slab[id.index()].ready_output(now, &mut self.buffers)
    }

    /// Writes a reply to its client's output, followed by the later replies that were waiting for it, and returns the client. If earlier
    /// replies are missing, it only stores the reply.
    #[inline]
    pub(crate) fn deliver(
        &mut self,
        requests: &mut Requests<B>,
        key: RequestKey,
        body: &[u8],
        large: Option<Bytes>,
        now: Moment,
    ) -> Option<ClientId> {
        let request = &mut requests[key];
        let id = request.client;
        let client = &mut self.slab[id.index()];
        client.window.note_reply(large.as_ref().map_or(body.len(), Bytes::len));
        if !client.is_next(key) {
            request.keep_reply(body, large);
            return None;
        }
        if !request.delivery.muted {
            put_reply(client.ready_output(now, &mut self.buffers), body, large);
        }
        client.remove_first(requests);
        requests.free(key);
        self.deliver_ready(requests, id, now);
        Some(id)
    }

    /// Lets the pushes behind a client's only request overtake it.
    #[cold]
    pub(crate) fn let_pushes_pass(&mut self, requests: &mut Requests<B>, key: RequestKey, now: Moment) {
        let id = requests[key].client;
        self[id].unlist(requests, key);
        self.deliver_ready(requests, id, now);
        debug_assert!(self[id].oldest().is_none(), "it was the only request");
        requests[key].next = RequestKey::NONE;
        self[id].enlist(requests, key);
    }

    #[inline(always)]
    fn deliver_ready(&mut self, requests: &mut Requests<B>, id: ClientId, now: Moment) {
        let client = &mut self.slab[id.index()];
        while let Some(key) = client.oldest().filter(|key| requests[*key].state == State::Ready) {
            let request = &mut requests[key];
            if !request.delivery.muted {
                put_reply(client.ready_output(now, &mut self.buffers), &request.bytes, request.large.take());
            }
            client.remove_first(requests);
            requests.free(key);
        }
        let is_deferred = |key| matches!(requests[key].answer, Answer::Deferred);
        if client.order.has_deferred() && client.oldest().is_some_and(is_deferred) {
            self.note_publisher(id);
        }
        self.mark_dirty(id);
    }

    /// Notes that a client's oldest request is a deferred one.
    #[cold]
    pub(crate) fn note_publisher(&mut self, id: ClientId) {
        self.publishers.push(self.reference(id));
    }

    /// The next such client that is still connected.
    #[inline]
    pub(crate) fn next_publisher(&mut self) -> Option<ClientId> {
        loop {
            let publisher = self.publishers.pop()?;
            if self.find(publisher).is_some() {
                return Some(publisher.id);
            }
        }
    }

    /// Sends a client an unsolicited message between two replies. `message` is a RESP2 array, which becomes a push in RESP3. For a large
    /// message, `shared` holds the same bytes. Returns the number of bytes that the client has not read.
    pub fn push(&mut self, id: ClientId, message: &[u8], shared: Option<&Bytes>, now: Moment) -> usize {
        let client = &self[id];
        if client.closing {
            return 0;
        }
        let kind = first_byte(message, client.session.resp3());
        let output = self.output(id, now);
        output.put(&[kind]);
        match shared {
            Some(shared) => output.put_shared(shared.slice(1..)),
            None => output.put(&message[1..]),
        }
        let unread = output.waiting_bytes();
        self.mark_dirty(id);
        unread
    }

    /// Notes that a client has replies to send, or is to be closed.
    #[inline]
    pub(crate) fn mark_dirty(&mut self, id: ClientId) {
        let client = &mut self[id];
        if !client.dirty && (!client.output.is_empty() || client.closing) {
            client.dirty = true;
            self.dirty.push(id);
        }
    }

    pub(crate) const fn dirty_count(&self) -> usize {
        self.dirty.len()
    }

    pub(crate) fn take_dirty(&mut self) -> Vec<ClientId> {
        let mut list = std::mem::take(&mut self.dirty);
        list.retain(|id| self.get_mut(*id).is_some_and(|client| std::mem::take(&mut client.dirty)));
        list
    }

    pub(crate) fn reuse_dirty(&mut self, mut list: Vec<ClientId>) {
        if self.dirty.is_empty() {
            list.clear();
            self.dirty = list;
        }
    }

    /// Closes a client once all replies up to the current one are sent.
    pub(crate) fn close_after_replies(&mut self, id: ClientId) {
        self[id].closing = true;
        self.mark_dirty(id);
    }

    /// Disconnects a client that has missed a message, at the end of this turn. It is sent nothing more until then.
    pub fn dismiss(&mut self, id: ClientId, stats: &WorkerStats) {
        if !self[id].closing {
            stats.listeners_dismissed.add(1);
            self.close_at_once(id);
        }
    }

    /// Closes a client at the end of this turn, whatever it has left to send. Returns `false` if that was decided before.
    pub(crate) fn close_at_once(&mut self, id: ClientId) -> bool {
        let is_new = !std::mem::replace(&mut self[id].is_dismissed, true);
        if is_new {
            self[id].closing = true;
            self.dismissed.push_back(self.reference(id));
        }
        is_new
    }

    /// Closes the clients that have begun anything in these databases, which have changed between spread and whole. Their requests,
    /// watches and tracked keys refer to the databases as they were.
    pub(crate) fn close_active_in(&mut self, changed: DatabaseSet) {
        let is_active = |client: &Client<B>| {
            let session = &client.session;
            let has_begun = !client.is_answered() || session.in_multi() || session.tracking().is_some();
            has_begun && changed.has(session.database())
                || session.transaction().is_some_and(|it| it.watches_in(changed))
        };
        if !changed.is_empty() {
            for id in self.select(is_active) {
                self.close_at_once(id);
            }
        }
    }

    /// The next dismissed client that is still connected.
    #[inline]
    pub(crate) fn next_dismissed(&mut self) -> Option<ClientId> {
        loop {
            let dismissed = self.dismissed.pop_front()?;
            if self.find(dismissed).is_some() {
                return Some(dismissed.id);
            }
        }
    }
}

impl<B: BackendState> Index<ClientId> for ClientTable<B> {
    type Output = Client<B>;

    #[inline]
    fn index(&self, id: ClientId) -> &Client<B> {
        &self.slab[id.index()]
    }
}

impl<B: BackendState> IndexMut<ClientId> for ClientTable<B> {
    #[inline]
    fn index_mut(&mut self, id: ClientId) -> &mut Client<B> {
        &mut self.slab[id.index()]
    }
}

#[inline]
fn put_reply(output: &mut Outbox, body: &[u8], large: Option<Bytes>) {
    match large {
        Some(large) => output.put_shared(large),
        None => output.put(body),
    }
}

fn decrement(gauge: &Counter) {
    gauge.set(gauge.get() - 1);
}

/// Whether a request was accepted. A check that returns it as an error has ended or postponed the request.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Acceptance {
    /// Accepted: it has been answered, or will be.
    Accepted,
    /// Not yet: the client is not read until the request can be accepted.
    Later,
}
