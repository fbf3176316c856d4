//! A node's accepted connections: the output buffer and protocol of each.
//!
//! Replies are appended to the connection's buffer, which is sent with one write per socket and turn. For backpressure, a connection
//! with a long buffer is not read until it drains ([`Outlet::is_clogged`]). Only [flush](Outlet::flush) depends on the socket type,
//! so the simulation can use its own sockets.

mod read_budget;

use std::collections::{BTreeMap, HashMap};
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use slab::Slab;

pub use self::read_budget::ReadBudget;
use super::resp::Clients;
use super::status_deltas::StatusDeltas;
use crate::net::Moment;
use crate::net::tls::Stream;
use crate::node::answers::{Answers, Ticket};
use crate::node::pubsub::{Hub, Outlets};
use crate::planted::{self, Bug};
use crate::protocol::internal::control::{ControlReply, ProxyReport};
use crate::protocol::internal::frame::{Kind, Refusal, RefusalReason, ReplyHead, put_message, put_numbered};
use crate::protocol::internal::pubsub::{FeedPosition, FromHub};
use crate::topology::{Catalog, Incarnation, Level, LogIndex, NodeName, ReplicaId, Revision, ShardId, SlotLocation};

/// Unsent bytes above which a connection is no longer read.
const OUTLET_BYTES_MAX: usize = 64 << 20;
/// Unsent bytes above which a proxy's reads are refused. Its heartbeats and writes are still read.
const READ_REPLIES_BYTES_MAX: usize = 16 << 20;
/// The minimum time for which a refusal is remembered.
const REFUSED_KEPT: Duration = Duration::from_secs(60);
/// A proxy that is silent this long is not serving its clients, as heartbeats come ten times a second. A node is considered dead.
const SILENT_MAX: Duration = Duration::from_secs(5);
/// A proxy that was silent for this long may hang, and its waiters are detached. With blocked clients it sends a heartbeat every 100 ms.
const STALLED_AFTER: Duration = Duration::from_millis(350);
/// A buffer that grew beyond this is freed once it is empty.
const KEEP_BYTES_MAX: usize = 1 << 20;

/// A socket and its output buffer.
#[derive(Debug)]
pub struct Outlet<S = Rc<Stream>> {
    pub stream: S,
    /// The output buffer. The first [`written`](Self::flush) bytes have been sent.
    pub out: Vec<u8>,
    written: usize,
    /// Whether a task is waiting for the socket to become writable.
    pub waits: bool,
}

impl<S> Outlet<S> {
    pub const fn new(stream: S) -> Self {
        Self { stream, out: Vec::new(), written: 0, waits: false }
    }

    pub const fn unsent_bytes(&self) -> usize {
        self.out.len() - self.written
    }

    /// Whether so much is unsent that the connection should not be read.
    pub const fn is_clogged(&self) -> bool {
        self.unsent_bytes() > OUTLET_BYTES_MAX
    }
}

impl Outlet {
    /// Writes as much as the socket accepts. Returns `true` if everything was sent.
    ///
    /// # Errors
    /// The connection is broken. The buffered output is discarded.
    pub fn flush(&mut self) -> io::Result<bool> {
        let sent = self.send();
        if sent.is_err() {
            (self.out, self.written) = (Vec::new(), 0);
        }
        sent
    }

    fn send(&mut self) -> io::Result<bool> {
        while self.written < self.out.len() {
            match self.stream.try_write(&self.out[self.written..]) {
                Ok(0) => return Err(io::ErrorKind::WriteZero.into()),
                Ok(sent) => self.written += sent,
                Err(e) if e.kind() == io::ErrorKind::WouldBlock => {
                    // Drop the sent prefix, or a buffer that never empties would grow forever.
                    if self.written >= self.unsent_bytes().max(READ_REPLIES_BYTES_MAX) {
                        self.out.drain(..std::mem::take(&mut self.written));
                    }
                    return Ok(false);
                }
                Err(e) if e.kind() == io::ErrorKind::Interrupted => {}
                Err(e) => return Err(e),
            }
        }
        self.written = 0;
        if self.out.capacity() > KEEP_BYTES_MAX {
            self.out = Vec::new();
        } else {
            self.out.clear();
        }
        Ok(true)
    }
}

/// The highest refused generation of each (client, shard) of a proxy (docs/internals/consistency.md: in order, R1). It is kept as long as
/// frames of that generation may be in flight: a proxy gives up on a request long before it expires.
#[derive(Default)]
pub struct Refused {
    young: HashMap<(u64, ShardId), u32>,
    old: HashMap<(u64, ShardId), u32>,
    aged: Moment,
    /// When the last frame arrived from the proxy.
    heard: Moment,
}

impl Refused {
    /// Records that a frame of this generation was refused.
    pub fn note(&mut self, client: u64, shard: ShardId, generation: u32) {
        let highest = self.young.entry((client, shard)).or_insert(generation);
        *highest = generation.max(*highest);
    }

    /// Whether a frame of this generation may be accepted.
    pub fn admits(&mut self, client: u64, shard: ShardId, generation: u32) -> bool {
        if planted::is(Bug::RefusalsForgotten) {
            return true;
        }
        if self.young.is_empty() && self.old.is_empty() {
            return true;
        }
        let key = (client, shard);
        match self.young.get(&key).max(self.old.get(&key)) {
            None => true,
            Some(refused) if generation <= *refused => false,
            Some(_) => {
                self.young.remove(&key);
                self.old.remove(&key);
                true
            }
        }
    }

    /// Whether a frame of this generation, or of a later one, was refused.
    pub fn is_refused(&self, client: u64, shard: ShardId, generation: u32) -> bool {
        if planted::is(Bug::RefusalsForgotten) {
            return false;
        }
        let of = |known: &HashMap<(u64, ShardId), u32>| known.get(&(client, shard)).is_some_and(|g| generation <= *g);
        let knows = !(self.young.is_empty() && self.old.is_empty());
        knows && (of(&self.young) || of(&self.old))
    }

    /// Records that the proxy is alive.
    pub const fn hear(&mut self, now: Moment) {
        self.heard = now;
    }

    /// Expires old refusals, so that entries of clients that never return do not accumulate.
    pub fn age(&mut self, now: Moment) {
        if now.since(self.aged) >= REFUSED_KEPT {
            self.aged = now;
            self.old = std::mem::take(&mut self.young);
        }
    }
}

pub enum Dialect {
    /// A proxy's requests and heartbeats.
    Proxy(Refused),
    /// A node's messages, or an operator's requests.
    Control,
}

impl Dialect {
    /// Whether the peer is a proxy that has been silent for too long.
    pub fn is_silent_proxy(&self, now: Moment) -> bool {
        matches!(self, Self::Proxy(proxy) if now.since(proxy.heard) > SILENT_MAX)
    }
}

/// An accepted connection.
pub struct Connection<S = Rc<Stream>> {
    generation: u32,
    pub outlet: Outlet<S>,
    pub dialect: Dialect,
    /// Whether it is to be closed once everything is written.
    pub closing: bool,
    /// The revision of the catalog that was sent over it.
    pub told: Revision,
    /// The version of the replicas' status that was last sent over it.
    pub board_told: u64,
    /// The peer's report, if it is a proxy.
    pub proxy: Option<ProxyReport>,
    /// The proxy's latest load report.
    pub(in crate::node) load: Option<crate::node::telemetry::measures::ToldLoad>,
    pub level: Level,
    /// The part of a long message that has arrived so far.
    pub long: Vec<u8>,
    /// If the peer is a node: its incarnation, and when its last message arrived.
    pub directory: Option<(Incarnation, Moment)>,
    dirty: bool,
}

/// All accepted connections.
pub struct Connections<S = Rc<Stream>> {
    slab: Slab<Connection<S>>,
    generation: u32,
    closed: u64,
    dirty: Vec<usize>,
    /// Plain RESP clients. Created when the first one connects.
    pub clients: Option<Box<Clients>>,
    /// The replica statuses that are reported to proxies.
    pub status_deltas: StatusDeltas,
    hub: Hub,
    /// The time that is left for reads in this turn.
    pub read_budget: ReadBudget,
    /// For redirects.
    pub catalog: Option<Arc<Catalog>>,
    /// The last catalog that was sent, encoded.
    encoded: Option<(Revision, Arc<[u8]>)>,
}

impl<S> Default for Connections<S> {
    fn default() -> Self {
        Self {
            slab: Slab::new(),
            generation: 0,
            closed: 0,
            dirty: Vec::new(),
            clients: None,
            status_deltas: StatusDeltas::default(),
            hub: Hub::default(),
            read_budget: ReadBudget::default(),
            catalog: None,
            encoded: None,
        }
    }
}

impl<S> Connections<S> {
    pub fn insert(&mut self, stream: S, dialect: Dialect) -> usize {
        self.generation = self.generation.wrapping_add(1);
        let generation = self.generation;
        self.slab.insert(Connection {
            generation,
            outlet: Outlet::new(stream),
            dialect,
            closing: false,
            told: Revision(0),
            board_told: 0,
            proxy: None,
            load: None,
            level: Level::NEWEST,
            long: Vec::new(),
            directory: None,
            dirty: false,
        })
    }

    /// The encoded catalog and its revision. It is encoded once for all connections.
    pub fn encoded(&mut self, catalog: &Catalog) -> (Revision, Arc<[u8]>) {
        match &self.encoded {
            Some((revision, json)) if *revision == catalog.revision => (*revision, Arc::clone(json)),
            _ => self.encoded.insert((catalog.revision, catalog.encode().into())).clone(),
        }
    }

    pub fn remove(&mut self, key: usize) {
        self.slab.try_remove(key);
        self.closed += 1;
        self.hub.leave(key as u32);
    }

    /// Runs `work` on the pub/sub hub, with access to the connections.
    pub fn with_hub<R>(&mut self, work: impl FnOnce(&mut Hub, &mut dyn Outlets) -> R) -> R {
        work(&mut self.hub, &mut HubOutlets { slab: &mut self.slab, dirty: &mut self.dirty })
    }

    pub fn get(&mut self, key: usize) -> Option<&mut Connection<S>> {
        self.slab.get_mut(key)
    }

    pub fn peek(&self, key: usize) -> Option<&Connection<S>> {
        self.slab.get(key)
    }

    /// The connection with this key, marked to be flushed at the end of the turn.
    pub fn get_dirty(&mut self, key: usize) -> Option<&mut Connection<S>> {
        let connection = self.slab.get_mut(key)?;
        if !connection.dirty {
            connection.dirty = true;
            self.dirty.push(key);
        }
        Some(connection)
    }

    /// How many connections were written to since [`Self::take_dirty`].
    pub fn dirty_count(&self) -> usize {
        self.dirty.len() + self.clients.as_ref().map_or(0, |clients| clients.dirty_count())
    }

    /// The connections that were written to since the last call.
    pub fn take_dirty(&mut self) -> Vec<usize> {
        self.read_budget.renew();
        for key in &self.dirty {
            if let Some(connection) = self.slab.get_mut(*key) {
                connection.dirty = false;
            }
        }
        std::mem::take(&mut self.dirty)
    }

    /// The keys of all proxy connections.
    pub fn proxies(&self) -> Vec<usize> {
        self.slab.iter().filter(|(_, c)| matches!(c.dialect, Dialect::Proxy(_))).map(|(key, _)| key).collect()
    }

    /// The keys of the connections whose peer does not support this feature level.
    pub fn older_than(&self, level: Level) -> Vec<usize> {
        self.slab.iter().filter(|(_, connection)| connection.level < level).map(|(key, _)| key).collect()
    }

    /// Records that the node on this connection is alive.
    pub fn hear(&mut self, key: usize, now: Moment) {
        if let Some((_, heard)) = self.slab.get_mut(key).and_then(|connection| connection.directory.as_mut()) {
            *heard = now;
        }
    }

    /// Whether a node with this incarnation is connected. A live node sends something at least once a second.
    pub fn hears(&self, incarnation: Incarnation, now: Moment) -> bool {
        let is_it = |(theirs, heard): (Incarnation, Moment)| theirs == incarnation && now.since(heard) <= SILENT_MAX;
        self.slab.iter().any(|(_, connection)| connection.directory.is_some_and(is_it))
    }

    /// One report per proxy process, with the key of one of its connections.
    pub fn proxy_reports(&self) -> Vec<(usize, &ProxyReport)> {
        let mut found: Vec<(usize, &ProxyReport)> =
            self.slab.iter().filter_map(|(key, connection)| Some((key, connection.proxy.as_ref()?))).collect();
        found.sort_by(|(_, a), (_, b)| (&a.name, &a.run_id).cmp(&(&b.name, &b.run_id)));
        found.dedup_by(|(_, later), (_, first)| later.run_id == first.run_id);
        found
    }

    /// When the last message arrived from each connected node, by incarnation.
    pub fn nodes_heard(&self) -> BTreeMap<Incarnation, Moment> {
        let mut heard = BTreeMap::new();
        for (incarnation, at) in self.slab.iter().filter_map(|(_, connection)| connection.directory) {
            heard.entry(incarnation).and_modify(|last| *last = at.max(*last)).or_insert(at);
        }
        heard
    }

    /// The report of each proxy connection, and when its last frame arrived.
    pub fn proxies_heard(&self) -> impl Iterator<Item = (&ProxyReport, Moment)> {
        self.slab.iter().filter_map(|(_, connection)| match &connection.dialect {
            Dialect::Proxy(refused) => Some((connection.proxy.as_ref()?, refused.heard)),
            Dialect::Control => None,
        })
    }

    /// The number of connections, including plain RESP clients.
    pub fn len(&self) -> usize {
        self.slab.len() + self.clients.as_ref().map_or(0, |clients| clients.client_count())
    }

    pub fn is_empty(&self) -> bool {
        self.len() == 0
    }

    /// The ticket for a request on the connection `key`.
    pub fn ticket(&self, key: usize, id: u64, client: u64, generation: u32, shard: ShardId) -> Ticket {
        let connection_generation = self.slab.get(key).map_or(0, |c| c.generation);
        Ticket { connection: key as u32, connection_generation, id, client, generation, shard }
    }

    fn holder(&mut self, ticket: Ticket) -> Option<&mut Connection<S>> {
        let key = ticket.connection as usize;
        if self.slab.get(key)?.generation != ticket.connection_generation {
            return None;
        }
        self.get_dirty(key)
    }

    fn leader_of(&self, replica: Option<ReplicaId>) -> Option<(NodeName, String)> {
        let catalog = self.catalog.as_ref()?;
        let node = &catalog.shards.iter().find_map(|s| s.replica(replica?))?.node;
        Some((node.clone(), catalog.addr(node)?.to_owned()))
    }
}

/// The pub/sub hub's view of the connections.
struct HubOutlets<'a, S> {
    slab: &'a mut Slab<Connection<S>>,
    dirty: &'a mut Vec<usize>,
}

impl<S> Outlets for HubOutlets<'_, S> {
    fn send(&mut self, key: u32, frame: FromHub<'_>) {
        let Some(connection) = self.slab.get_mut(key as usize) else { return };
        frame.frame(&mut connection.outlet.out);
        if !std::mem::replace(&mut connection.dirty, true) {
            // Flush first, so that subscribers are notified of a write before its client gets the reply.
            self.dirty.insert(0, key as usize);
        }
    }

    fn is_clogged(&self, key: u32) -> bool {
        self.slab.get(key as usize).is_some_and(|connection| connection.outlet.is_clogged())
    }
}

impl<S> Answers for Connections<S> {
    fn hub(&mut self) -> Option<&mut Hub> {
        Some(&mut self.hub)
    }

    fn tell(&mut self, shard: ShardId, position: FeedPosition, batch: &[u8], now: Moment) {
        self.with_hub(|hub, out| hub.tell(shard, position, batch, now, out));
    }

    /// Older proxies and plain RESP clients are never refused, because they could not retry a read in order.
    fn takes_read(&mut self, ticket: Ticket) -> bool {
        let Some(connection) = self.slab.get(ticket.connection as usize) else { return true };
        connection.outlet.unsent_bytes() <= READ_REPLIES_BYTES_MAX && self.read_budget.admits()
            || connection.level < RefusalReason::BACKPRESSURE_FROM
    }

    fn read_nothing(&mut self, ticket: Ticket) {
        if self.hub.tracks_reads(ticket.connection)
            && let Some(connection) = self.holder(ticket)
        {
            FromHub::ReadNothing { request: ticket.id }.frame(&mut connection.outlet.out);
        }
    }

    fn reply(&mut self, ticket: Ticket, index: LogIndex, reply: &[u8]) {
        let Some(connection) = self.holder(ticket) else {
            if let Some(clients) = &mut self.clients {
                clients.replied(ticket, index, reply);
            }
            return;
        };
        match &mut connection.dialect {
            // A request that followed a refused one was not executed in its client's order. The proxy retries it, and a
            // write then gets this reply (docs/internals/consistency.md: in order, R1).
            Dialect::Proxy(refused) if refused.is_refused(ticket.client, ticket.shard, ticket.generation) => {
                let reason = RefusalReason::Unknown;
                Refusal { id: ticket.id, reason, leader: None, moved: None }.put(&mut connection.outlet.out);
            }
            Dialect::Proxy(_) => put_message(&mut connection.outlet.out, Kind::Reply, |out| {
                ReplyHead { id: ticket.id, index }.encode(out);
                out.extend_from_slice(reply);
            }),
            Dialect::Control => put_numbered(&mut connection.outlet.out, Kind::ControlReply, ticket.id, reply),
        }
    }

    fn refuse(&mut self, ticket: Ticket, reason: RefusalReason, leader: Option<ReplicaId>) {
        let home = self.leader_of(leader);
        let Some(connection) = self.holder(ticket) else {
            if let Some(clients) = &mut self.clients {
                clients.refused(ticket, reason, home.map(|(_, addr)| addr));
            }
            return;
        };
        let out = &mut connection.outlet.out;
        match &mut connection.dialect {
            Dialect::Proxy(refused) => {
                refused.note(ticket.client, ticket.shard, ticket.generation);
                Refusal { id: ticket.id, reason: reason.known_at(connection.level), leader, moved: None }.put(out);
            }
            Dialect::Control => {
                let reply = match reason {
                    RefusalReason::NotLeader | RefusalReason::NoReplica => {
                        ControlReply::NotLeader { leader: home.map(|(node, _)| node) }
                    }
                    other => ControlReply::Error(format!("no decision: {}", other.name())),
                };
                let json = serde_json::to_vec(&reply).expect("an answer is plain data");
                put_numbered(out, Kind::ControlReply, ticket.id, &json);
            }
        }
    }

    fn redirect(&mut self, ticket: Ticket, moved: Option<SlotLocation>) {
        let reason = RefusalReason::NotOwner;
        match self.holder(ticket) {
            Some(Connection { dialect: Dialect::Proxy(refused), outlet, .. }) => {
                refused.note(ticket.client, ticket.shard, ticket.generation);
                Refusal { id: ticket.id, reason, leader: None, moved }.put(&mut outlet.out);
            }
            _ => self.refuse(ticket, reason, None),
        }
    }

    fn hold_line(&mut self, ticket: Ticket) {
        if let Some(Connection { dialect: Dialect::Proxy(refused), .. }) = self.holder(ticket) {
            refused.note(ticket.client, ticket.shard, ticket.generation);
        }
    }

    fn is_refused(&self, ticket: Ticket) -> bool {
        match self.slab.get(ticket.connection as usize).filter(|it| it.generation == ticket.connection_generation) {
            Some(Connection { dialect: Dialect::Proxy(refused), .. }) => {
                refused.is_refused(ticket.client, ticket.shard, ticket.generation)
            }
            Some(_) => false,
            None => !self.clients.as_ref().is_some_and(|clients| clients.awaits(ticket)),
        }
    }

    fn is_awaited(&self, ticket: Ticket, now: Moment) -> bool {
        let Some(connection) = self.slab.get(ticket.connection as usize) else {
            return self.clients.as_ref().is_some_and(|clients| clients.awaits(ticket));
        };
        let mut is_stalled =
            matches!(&connection.dialect, Dialect::Proxy(proxy) if now.since(proxy.heard) > STALLED_AFTER);
        if planted::is(Bug::SilentProxyServed) {
            is_stalled = false;
        }
        connection.generation == ticket.connection_generation && !connection.closing && !is_stalled
    }

    fn closed_connections(&self) -> u64 {
        self.closed + self.clients.as_ref().map_or(0, |clients| clients.abandoned_waits())
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[tokio::test]
    async fn nothing_waits_for_who_has_gone() {
        let listener = tokio::net::TcpListener::bind("127.0.0.1:0").await.expect("a port is free");
        let reader = std::net::TcpStream::connect(listener.local_addr().expect("it listens")).expect("it accepts");
        let (stream, _) = listener.accept().await.expect("somebody connected");
        let mut outlet = Outlet::new(Rc::new(Stream::from(stream)));
        outlet.out = vec![0; OUTLET_BYTES_MAX * 2];
        assert!(!outlet.flush().expect("it is there") && outlet.is_clogged());
        drop(reader);
        while outlet.flush().is_ok() {
            outlet.stream.writable().await.expect("the socket can be asked");
        }
        assert!(!outlet.is_clogged(), "who waits for room would wait for ever");
    }

    #[test]
    fn reads_are_refused_while_many_replies_wait_unless_the_proxy_could_not_retry_them() {
        let mut connections: Connections<()> = Connections::default();
        let key = connections.insert((), Dialect::Proxy(Refused::default()));
        let ticket = connections.ticket(key, 1, 7, 0, ShardId(1));
        assert!(connections.takes_read(ticket));
        connections.reply(ticket, LogIndex(1), &vec![0; READ_REPLIES_BYTES_MAX]);
        assert!(!connections.takes_read(ticket));
        connections.get(key).unwrap().level = Level(1);
        assert!(connections.takes_read(ticket));
    }

    #[test]
    fn r1_an_answer_to_what_came_after_a_refused_request_is_refused_too() {
        let mut connections: Connections<()> = Connections::default();
        let key = connections.insert((), Dialect::Proxy(Refused::default()));
        let kinds = |connections: &mut Connections<()>| {
            let out = std::mem::take(&mut connections.get(key).unwrap().outlet.out);
            crate::protocol::internal::frame::split_frame(&out).unwrap().unwrap().kind
        };
        let shard = ShardId(1);
        let ticket = |connections: &Connections<()>, id, client, generation| {
            connections.ticket(key, id, client, generation, shard)
        };
        let (write, read) = (ticket(&connections, 1, 7, 0), ticket(&connections, 2, 7, 0));
        connections.refuse(write, RefusalReason::NotOwner, None);
        assert_eq!(kinds(&mut connections), Kind::Refusal);
        connections.reply(read, LogIndex(9), b"$-1\r\n");
        assert_eq!(kinds(&mut connections), Kind::Refusal, "it does not see the write that came before it");
        for (client, generation) in [(7, 1), (8, 0)] {
            let other = ticket(&connections, 3, client, generation);
            connections.reply(other, LogIndex(9), b"$-1\r\n");
            assert_eq!(kinds(&mut connections), Kind::Reply);
        }
    }

    #[test]
    fn a_refused_generation_stays_refused_whatever_an_earlier_one_says_later() {
        let (mut refused, shard) = (Refused::default(), ShardId(1));
        assert!(refused.admits(7, shard, 1));
        refused.note(7, shard, 2);
        refused.note(7, shard, 1);
        assert!(!refused.admits(7, shard, 2) && refused.admits(8, shard, 0) && refused.admits(7, ShardId(2), 0));
        let at = |seconds| Moment::at(Duration::from_secs(seconds));
        refused.age(at(60));
        assert!(!refused.admits(7, shard, 2), "its frames may still be on their way");
        refused.age(at(61));
        assert!(!refused.admits(7, shard, 2));
        assert!(refused.admits(7, shard, 3) && refused.admits(7, shard, 2), "the next generation ends it");
        refused.note(7, shard, 3);
        refused.age(at(120));
        refused.age(at(180));
        assert!(refused.young.is_empty() && refused.old.is_empty());
    }
}
