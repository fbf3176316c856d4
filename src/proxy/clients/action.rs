//! What a worker's decisions ask of the shell that owns the sockets.

use std::sync::Arc;
use std::sync::atomic::AtomicBool;

use super::session::SyncWish;
use crate::cluster::client::operator::Target;
use crate::net::Moment;
use crate::protocol::internal::identity::CancelHow;
use crate::proxy::process::{ClientId, ClientRef, NodeIndex};
use crate::topology::{Catalog, ClusterId};

/// An instruction to the I/O shell.
#[derive(Clone, Debug)]
pub enum Action {
    /// Open a backend connection to this address, and report the result.
    Connect(NodeIndex, String),
    /// Like `Connect`, but if the name resolves to several addresses, start with the one at this index. Use TLS if it has a target.
    ConnectInTurn(NodeIndex, String, usize, Option<Box<crate::topology::config::TlsTarget>>),
    /// Probe this node of this cluster at this address, in addition to the existing connection, and report if it responds.
    Probe(NodeIndex, Box<Target>, Option<ClusterId>),
    /// Close this backend connection, or cancel the connect. It is already treated as lost.
    Disconnect(NodeIndex),
    /// Close this client. Its state is already freed, and its ID may have been reused.
    CloseClient(ClientRef),
    /// Resume reading from this client.
    ResumeClient(ClientId),
    /// A newer catalog was received.
    CatalogLearned(Arc<Catalog>),
    /// Collect the connections of all workers for a client, and deliver them with `Frontend::receive_views`.
    CollectViews(ClientRef),
    /// Make all workers close the clients with these serial numbers.
    Kill(Vec<u64>),
    /// Make all workers pause requests, or only writes, until this time.
    Pause(Moment, bool),
    /// Make this client's worker unblock it.
    Unblock(Unblock),
    /// Forward an invalidation to the recipient's worker, which calls `Frontend::deliver_redirected`.
    Redirect(crate::proxy::clients::subscriptions::Redirected),
    /// Pass a step of a fence to its worker, which calls `Frontend::deliver_fence_mail`.
    Fence(crate::proxy::clients::subscriptions::FenceMail),
    /// Make all workers send these lines to their monitors, with `Frontend::show_monitors`.
    ShowMonitors(Vec<u8>),
    /// Export all data as an RDB file for a client, and deliver it with `Frontend::receive_sync_news`.
    Export(ClientRef, SyncWish),
}

/// The actions that the shell has not taken yet.
#[derive(Debug, Default)]
pub struct Actions(Vec<Action>);

impl Actions {
    pub fn push(&mut self, action: Action) {
        self.0.push(action);
    }

    pub fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn take(&mut self) -> Vec<Action> {
        std::mem::take(&mut self.0)
    }

    /// The lines for monitors that are collected in this turn, if no other action has followed them. Otherwise a new batch.
    pub fn monitor_lines(&mut self) -> &mut Vec<u8> {
        if !matches!(self.0.last(), Some(Action::ShowMonitors(_))) {
            self.push(Action::ShowMonitors(Vec::new()));
        }
        let Some(Action::ShowMonitors(lines)) = self.0.last_mut() else { unreachable!("it was just added") };
        lines
    }
}

/// An attempt to end a client's wait. Each worker gets a clone, and drops it once it has done its part.
#[derive(Clone, Debug)]
pub struct Unblock {
    pub(crate) serial: u64,
    pub(crate) how: CancelHow,
    pub(crate) has_ended_wait: Arc<AtomicBool>,
}

impl Unblock {
    pub fn new(serial: u64, how: CancelHow) -> Self {
        Self { serial, how, has_ended_wait: Arc::default() }
    }

    /// Whether it has ended a wait. `None` while a worker holds a clone.
    pub fn outcome(&mut self) -> Option<bool> {
        Arc::get_mut(&mut self.has_ended_wait).map(|has_ended| *has_ended.get_mut())
    }
}
