//! The connections to Redis servers. Each has its buffers, and a FIFO queue of expected replies.
//!
//! Invariant: each incoming reply belongs to the front of `due`. Once the connection breaks, no more replies are matched.

use std::collections::VecDeque;
use std::ops::{Index, IndexMut};

use slab::Slab;

use crate::net::Moment;
use crate::protocol::resp::reply_scan::ReplyScan;
use crate::protocol::resp::request::write_array;
use crate::proxy::clients::{Outbox, RequestKey};
use crate::proxy::process::{ClientId, NodeIndex};

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Stage {
    #[default]
    Opening,
    /// Connected, with the handshake in progress.
    Handshake,
    /// Requests may be sent.
    Open,
    /// Abandoned. The socket is closed with the next batch of actions.
    Closed,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Use {
    /// Shared by the requests of all clients.
    #[default]
    Shared,
    /// Dedicated to one client, or idle if `None`.
    Own(Option<ClientId>),
    /// Subscriptions: it receives pub/sub messages, and carries no client requests.
    Feed,
    /// Polling a sentinel.
    Sentinel,
    /// Probing which server currently answers at an address.
    Probe,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum AnswerTo {
    /// The request with this ID, unless it has been abandoned.
    Request(u64),
    Auth,
    Hello,
    Select,
    Id,
    /// `ROLE`, or the equivalent sentinel query, and when it was sent.
    Role(Moment),
    /// `INFO`, which gives the server's run ID.
    Identity,
    /// `INFO`, of which only the run ID and the replication ID are used.
    Run,
    /// `SENTINEL MASTER`: what a sentinel knows about the leader.
    Watched,
    /// `COMMAND INFO`, with the number of the lookup.
    Layout(u32),
    /// A liveness `PING`, and when it was sent.
    Alive(Moment),
    /// A command whose reply is ignored.
    Nothing,
}

#[derive(Clone, Copy, Debug)]
pub struct Expected {
    pub due: AnswerTo,
    /// The number of replies still to come.
    pub replies: u32,
    /// Where its request ends in the output stream.
    pub end: u64,
}

#[derive(Debug, Default)]
pub struct Link {
    pub server: usize,
    pub usage: Use,
    pub resp3: bool,
    pub stage: Stage,
    pub outbox: Outbox,
    /// The expected replies, in order.
    pub due: VecDeque<Expected>,
    /// The bytes of an incomplete reply.
    pub input: Vec<u8>,
    /// How far that reply has been scanned.
    pub scan: ReplyScan,
    /// Whether it is on the list of connections with bytes to send.
    dirty: bool,
    /// Whether it accepts no new requests until all are answered, because its server may have lost leadership.
    pub draining: bool,
    /// Whether it closes once all requests are answered, because its server was removed from the file.
    pub leaving: bool,
    /// When it is closed even if replies are outstanding.
    pub leaves_by: Option<Moment>,
    /// The error that stopped a transaction from being queued, if its code shows that a retry is safe.
    pub queue_error: Option<Vec<u8>>,
    /// Whether the `ROLE` check before a transaction showed that the server is no longer the leader.
    pub demoted: bool,
    /// The server's `CLIENT ID` for this connection.
    pub remote_id: i64,
    /// The server's unique run ID.
    pub run: Option<String>,
    /// The server's replication ID, which its leader and all other replicas of that leader share.
    pub history: Option<String>,
    /// Whether it goes to the last address of a name that no longer resolves.
    pub has_stale_address: bool,
    /// Requests to send once it is open.
    pub pending: Vec<RequestKey>,
    pub began: Moment,
    /// When data was last received.
    pub heard: Moment,
}

impl Link {
    pub fn new(server: usize, usage: Use, resp3: bool, now: Moment) -> Self {
        Self { server, usage, resp3, began: now, heard: now, ..Self::default() }
    }

    /// Appends a request to the output, and expects its replies.
    #[inline]
    pub fn put(&mut self, bytes: &[u8], due: AnswerTo, replies: u32) {
        self.outbox.put(bytes);
        self.due.push_back(Expected { due, replies, end: self.outbox.position() });
    }

    /// Like [`Self::put`], for one of the proxy's own commands.
    pub fn put_command(&mut self, words: &[impl AsRef<[u8]>], due: AnswerTo) {
        let mut request = Vec::new();
        write_array(&mut request, words.iter().map(AsRef::as_ref));
        self.put(&request, due, 1);
    }

    /// Whether it accepts new requests.
    pub fn is_usable(&self) -> bool {
        self.stage == Stage::Open && !self.draining && !self.leaving
    }
}

/// A worker's connections, and which of them have output to send.
#[derive(Debug, Default)]
pub struct Links {
    slab: Slab<Link>,
    dirty: Vec<NodeIndex>,
    /// Connections whose keys must not be reused until the I/O shell has closed them.
    closed: Vec<usize>,
}

impl Links {
    pub fn insert(&mut self, link: Link) -> usize {
        self.slab.insert(link)
    }

    #[inline]
    pub fn get(&self, key: usize) -> Option<&Link> {
        self.slab.get(key)
    }

    #[inline]
    pub fn get_mut(&mut self, key: usize) -> Option<&mut Link> {
        self.slab.get_mut(key)
    }

    pub fn any(&self, matches: impl Fn(&Link) -> bool) -> bool {
        self.slab.iter().any(|(_, link)| matches(link))
    }

    pub fn select(&self, matches: impl Fn(&Link) -> bool) -> Vec<usize> {
        self.slab.iter().filter(|(_, link)| matches(link)).map(|(key, _)| key).collect()
    }

    /// A connection that is about to get output, which the shell sends at the end of the turn.
    #[inline]
    pub fn writer(&mut self, key: usize) -> &mut Link {
        let link = &mut self.slab[key];
        if !link.dirty {
            link.dirty = true;
            self.dirty.push(NodeIndex(key as u32));
        }
        link
    }

    pub const fn has_dirty(&self) -> bool {
        !self.dirty.is_empty()
    }

    /// Takes the list of connections with output to send. Each appears once.
    pub fn take_dirty(&mut self) -> Vec<NodeIndex> {
        let mut list = std::mem::take(&mut self.dirty);
        list.retain(|link| self.get_mut(link.at()).is_some_and(|link| std::mem::take(&mut link.dirty)));
        list
    }

    /// Takes that list back to reuse its allocation.
    pub fn reuse_dirty(&mut self, mut list: Vec<NodeIndex>) {
        if self.dirty.is_empty() {
            list.clear();
            self.dirty = list;
        }
    }

    /// Frees a connection whose socket is closed.
    pub fn remove(&mut self, key: usize) {
        self.slab.remove(key);
    }

    /// Frees a connection at the next [`Self::remove_closed`].
    pub fn remove_later(&mut self, key: usize) {
        self.closed.push(key);
    }

    pub fn remove_closed(&mut self) {
        for key in std::mem::take(&mut self.closed) {
            self.slab.remove(key);
        }
    }
}

impl Index<usize> for Links {
    type Output = Link;

    #[inline]
    fn index(&self, key: usize) -> &Link {
        &self.slab[key]
    }
}

impl IndexMut<usize> for Links {
    #[inline]
    fn index_mut(&mut self, key: usize) -> &mut Link {
        &mut self.slab[key]
    }
}
