//! Connections to the nodes that share a shard with this one: one ordered stream to each carries the messages of all
//! groups.
//!
//! A broken link is reconnected immediately. If the connection is refused, the node is down, so the followers of its leaders need
//! not wait for their election timeout ([`Engine::peer_lost`]).
//!
//! When a node's address or the secret changes, a working link is kept until its replacement is established.

use std::collections::HashMap;
use std::io;
use std::rc::Rc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio::task::spawn_local;
use tokio_util::task::AbortOnDropHandle;

use super::connections::Outlet;
use super::dial::{self, Reached};
use super::security::LinkTable;
use super::{SharedNode, handshake};
use crate::admin_client::operator::Target;
use crate::node::engine::Engine;
use crate::protocol::internal::control::PeerRole;
use crate::topology::{Level, NodeName};

/// Bytes of long messages to buffer on a connection before other traffic gets a turn.
const LONG_AHEAD_BYTES: usize = 512 << 10;
/// The initial reconnect backoff, doubled after each failure.
const BACKOFF_MIN: Duration = Duration::from_millis(10);
/// Consecutive failures before an unreachable node is logged: about half a second.
const FAILURES_TOLD: u32 = 6;
/// The maximum reconnect backoff.
const BACKOFF_MAX: Duration = Duration::from_millis(500);
/// The retry interval for a node's accepted address while it is linked at another.
const MOVED_RETRY: Duration = Duration::from_secs(2);
/// The retry interval for offering the secret to a node that rejected it.
const RENEW_RETRY: Duration = Duration::from_secs(1);

#[derive(Default)]
pub struct Links {
    links: HashMap<NodeName, Link>,
    /// All links, including inbound ones, with the secret that each has proven.
    pub table: LinkTable,
}

struct Link {
    /// The node's accepted address.
    addr: String,
    /// Notified when the address changes.
    moved: Rc<Notify>,
    level: Level,
    outlet: Option<Outlet>,
    /// Keeps the link connected.
    _task: AbortOnDropHandle<()>,
}

impl Links {
    /// Reconciles the links with the wanted peers and addresses. Messages to a node without a link are dropped.
    pub fn fit(&mut self, wanted: Vec<Target>, shared: &SharedNode) {
        self.links.retain(|node, _| wanted.iter().any(|target| target.node == *node));
        for Target { node, addr, .. } in wanted {
            if let Some(link) = self.links.get_mut(&node) {
                if link.addr != addr {
                    link.addr = addr;
                    link.moved.notify_one();
                }
                continue;
            }
            let moved = Rc::new(Notify::new());
            let _task = AbortOnDropHandle::new(spawn_local(keep(Rc::clone(shared), node.clone(), Rc::clone(&moved))));
            self.links.insert(node, Link { addr, moved, level: Level::FIRST, outlet: None, _task });
        }
    }

    /// Closes the links to peers that do not support this feature level.
    pub fn leave_older(&mut self, level: Level) {
        for outlet in self.links.values().filter(|link| link.level < level).filter_map(|link| link.outlet.as_ref()) {
            handshake::shut_down(&outlet.stream);
        }
    }

    /// Sends what the engine has for each peer.
    pub fn flush(&mut self, engine: &mut Engine, shared: &SharedNode) {
        for (node, outbox) in engine.peers_mut().filter(|(_, o)| !o.frames.is_empty() || !o.long.is_empty()) {
            let Some(outlet) = self.links.get_mut(node).and_then(|link| link.outlet.as_mut()) else { continue };
            if outlet.waits {
                continue;
            }
            if outlet.out.is_empty() {
                std::mem::swap(&mut outlet.out, &mut outbox.frames);
            } else {
                outlet.out.append(&mut outbox.frames);
            }
            while outlet.unsent_bytes() < LONG_AHEAD_BYTES && outbox.long.take_piece(&mut outlet.out) {}
            flush_link(node, outlet, !outbox.long.is_empty(), shared);
        }
    }
}

/// With `is_more`, schedules another turn for when the socket is writable and other tasks have run.
fn flush_link(node: &NodeName, outlet: &mut Outlet, is_more: bool, shared: &SharedNode) {
    // The reading task sees any error, and reconnects.
    if outlet.waits || outlet.flush().unwrap_or(true) && !is_more {
        return;
    }
    outlet.waits = true;
    let (shared, stream, node) = (Rc::clone(shared), Rc::clone(&outlet.stream), node.clone());
    spawn_local(async move {
        let _ = stream.writable().await;
        let borrowed = &mut *shared.borrow_mut();
        let outlet = borrowed.links.links.get_mut(&node).and_then(|link| link.outlet.as_mut());
        if let Some(outlet) = outlet.filter(|o| Rc::ptr_eq(&o.stream, &stream)) {
            outlet.waits = false;
            flush_link(&node, outlet, false, &shared);
            borrowed.wake.notify_one();
        }
    });
}

/// Keeps the link to one node connected, forever.
async fn keep(shared: SharedNode, node: NodeName, moved: Rc<Notify>) {
    let mut backoff = BACKOFF_MIN;
    let mut failures = 0;
    loop {
        match reach(&shared, &node).await {
            Ok(reached) => {
                backoff = BACKOFF_MIN;
                if failures >= FAILURES_TOLD {
                    tracing::info!(%node, addr = reached.addr, "connected again");
                }
                failures = 0;
                stay(&shared, &node, reached, &moved).await;
                down(&shared, &node, false);
                continue;
            }
            Err(error) => {
                let refused = error.kind() == io::ErrorKind::ConnectionRefused;
                down(&shared, &node, refused);
                failures += 1;
                if failures == FAILURES_TOLD {
                    tracing::info!(%node, "no connection: {error}");
                }
            }
        }
        tokio::time::sleep(backoff).await;
        backoff = (backoff * 2).min(BACKOFF_MAX);
    }
}

async fn reach(shared: &SharedNode, node: &NodeName) -> io::Result<Reached> {
    let target = shared.borrow().target(node).ok_or_else(|| io::Error::other("the cluster has no such node"))?;
    dial::connect(shared, &target, PeerRole::Node).await
}

/// Uses a link until it breaks. If the node's address changes, the new link is established before this one is closed.
async fn stay(shared: &SharedNode, node: &NodeName, mut reached: Reached, moved: &Notify) {
    loop {
        up(shared, node, &reached);
        let next = tokio::select! {
            () = handshake::closed(&reached.stream) => return,
            next = moves(shared, node, &reached.addr, moved) => {
                tracing::info!(%node, from = reached.addr, to = next.addr, "the node answers at its new address");
                next
            }
            next = renewed(shared, node, &reached) => next,
        };
        handshake::shut_down(&reached.stream);
        // Unsent messages are lost, as when a link breaks.
        down(shared, node, false);
        reached = next;
    }
}

/// Completes when the link's address is outdated and the node responds at its accepted address.
async fn moves(shared: &SharedNode, node: &NodeName, addr: &str, moved: &Notify) -> Reached {
    loop {
        let target = shared.borrow().target(node).filter(|target| target.addr != addr);
        let Some(target) = target else {
            moved.notified().await;
            continue;
        };
        match dial::connect_at(shared, &target, &target.addr, PeerRole::Node).await {
            Ok(reached) => return reached,
            Err(error) => {
                tracing::debug!(%node, addr = target.addr, "the node does not respond at its accepted address: {error}")
            }
        }
        tokio::time::sleep(MOVED_RETRY).await;
    }
}

/// Completes when the link has an outdated secret, or none, and the node has authenticated with the current one.
async fn renewed(shared: &SharedNode, node: &NodeName, link: &Reached) -> Reached {
    let keyring = shared.borrow().keyring().clone();
    loop {
        let key = keyring.until(|credentials| credentials.renewal(link.stream.key()).cloned()).await;
        let target = shared.borrow().target(node);
        if let Some(target) = target
            && let Ok(next) = dial::connect_with(shared, &target, &link.addr, PeerRole::Node, Some(&key)).await
        {
            tracing::info!(%node, secret = %key.fingerprint, "the link is secured");
            return next;
        }
        tokio::time::sleep(RENEW_RETRY).await;
    }
}

fn up(shared: &SharedNode, node: &NodeName, reached: &Reached) {
    let borrowed = &mut *shared.borrow_mut();
    if let Some(link) = borrowed.links.links.get_mut(node) {
        link.outlet = Some(Outlet::new(Rc::clone(&reached.stream)));
        link.level = reached.welcome.release.level;
        borrowed.engine.peer_connected(node);
        borrowed.engine.peer_understands(node, reached.welcome.release.level);
        borrowed.engine.peer_keeps_leases(node, reached.welcome.keeps_leases);
    }
    borrowed.wake.notify_one();
}

fn down(shared: &SharedNode, node: &NodeName, refused: bool) {
    let borrowed = &mut *shared.borrow_mut();
    if let Some(link) = borrowed.links.links.get_mut(node) {
        link.outlet = None;
    }
    borrowed.engine.peer_lost(node, refused);
    borrowed.wake.notify_one();
}
