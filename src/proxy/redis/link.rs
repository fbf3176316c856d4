//! One connection to a Redis server: its buffers, and the FIFO queue of expected replies.
//!
//! Invariant: each incoming reply belongs to the front of `due`. Once the connection breaks, no more replies are matched.

use std::collections::VecDeque;

use crate::frontend::ClientId;
use crate::frontend::connection::outbox::Outbox;
use crate::frontend::routing::request::RequestKey;
use crate::net::Moment;
use crate::protocol::resp::reply_scan::ReplyScan;

#[derive(Clone, Copy, Debug, PartialEq, Eq, Default)]
pub enum Stage {
    #[default]
    Opening,
    /// Connected, with the handshake in progress.
    Greeting,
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
    Scout,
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
    pub dirty: bool,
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

    /// Whether it accepts new requests.
    pub fn is_usable(&self) -> bool {
        self.stage == Stage::Open && !self.draining && !self.leaving
    }
}
