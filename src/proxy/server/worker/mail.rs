//! The channel for messages to a worker from the rest of its process. Sending wakes the worker's event loop.

use std::sync::{Arc, mpsc};

use crate::net::Moment;
use crate::net::readiness::Bell;
use crate::proxy::clients::{FenceMail, Redirected, Unblock};
use crate::proxy::process::{ClientRef, ClientView, NodeIndex};
use crate::proxy::server::links::Upstreams;

#[derive(Debug)]
pub enum Mail {
    /// The initial or updated upstream configuration.
    Upstreams(Upstreams),
    /// Send your connection list to the worker with this number, for its client .
    ListViews(usize, ClientRef),
    /// Another worker's connection list, for a client.
    Views(ClientRef, Vec<ClientView>),
    /// The result of a DNS lookup.
    Resolved(String, std::io::Result<Vec<std::net::SocketAddr>>),
    /// This node answers at this address.
    Answers(NodeIndex, String),
    /// This node accepts a newer secret than the link from this attempt uses.
    Renew(NodeIndex, u64),
    /// Close the clients with these serial numbers.
    Kill(Vec<u64>),
    /// Pause all requests, or only writes, until this time.
    Pause(Moment, bool),
    /// Unblock the client with this serial number.
    Unblock(Unblock),
    /// Deliver this redirected invalidation to a client.
    Redirected(Redirected),
    /// A step of a fence.
    Fence(FenceMail),
    /// Send these lines to the clients that run `MONITOR`.
    ShowMonitors(bytes::Bytes),
    /// Forward this to a client that runs `SYNC`.
    Sync(super::sync::SyncRoute, crate::proxy::frontend::SyncNews),
    /// Send this load report frame to the nodes.
    Load(Vec<u8>),
    /// Shut down gracefully: stop accepting, answer outstanding requests, and close.
    Drain,
    /// Stop immediately.
    Stop,
}

/// The sending end of a worker's channel.
#[derive(Clone, Debug)]
pub struct MailSender {
    letters: mpsc::Sender<Mail>,
    bell: Arc<Bell>,
}

/// The receiving end of a worker's channel.
#[derive(Debug)]
pub struct Inbox {
    pub(super) letters: mpsc::Receiver<Mail>,
    pub(super) bell: Arc<Bell>,
}

/// Creates the channel for a worker. Fails if no file descriptor is available.
pub fn mailbox() -> std::io::Result<(MailSender, Inbox)> {
    let (sender, receiver) = mpsc::channel();
    let bell = Arc::new(Bell::new()?);
    Ok((MailSender { letters: sender, bell: bell.clone() }, Inbox { letters: receiver, bell }))
}

impl MailSender {
    /// Sends a message. Returns whether the worker is still running.
    pub fn send(&self, letter: Mail) -> bool {
        let posted = self.letters.send(letter).is_ok();
        self.bell.ring();
        posted
    }
}
