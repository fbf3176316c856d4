//! Connections to the nodes that share a shard with this one: one ordered stream to each carries the messages of all
//! groups.
//!
//! A broken link is reconnected immediately. If the connection is refused, the node is down, so the followers of its leaders need
//! not wait for their election timeout (`Engine::peer_lost`).
//!
//! When a node's address or the secret changes, a working link is kept until its replacement is established.

use std::collections::HashMap;
use std::io;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use tokio::sync::Notify;
use tokio_util::task::AbortOnDropHandle;

use super::connection_task::{ConnectionTask, Transfer};
use super::dial::{self, Reached};
use super::link_table::LinkTable;
use super::{SharedNode, handshake};
use crate::cluster::client::operator::Target;
use crate::net::spawn_local;
use crate::net::tls::Stream;
use crate::node::workers::{Dialect, Engines, LinkState, Outlet};
use crate::protocol::internal::control::PeerRole;
use crate::topology::{Level, NodeName};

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
    up: Option<(Arc<Outlet>, Arc<Stream>)>,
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
            self.links.insert(node, Link { addr, moved, up: None, _task });
        }
    }

    /// Closes the links to peers that do not support this feature level.
    pub fn leave_older(&self, level: Level, engines: &Engines) {
        let up = self.links.values().filter_map(|link| link.up.as_ref());
        for (outlet, stream) in up.filter(|(outlet, _)| outlet.level < level) {
            engines.close(outlet);
            handshake::shut_down(stream);
        }
    }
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
        let task = up(shared, node, &reached);
        let next = tokio::select! {
            _ = task => return,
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

/// Gives the link to the engines. Returns its task, which ends when the link breaks.
fn up(shared: &SharedNode, node: &NodeName, reached: &Reached) -> AbortOnDropHandle<Option<Transfer>> {
    let borrowed = &mut *shared.borrow_mut();
    let (engines, stream) = (borrowed.engines().clone(), Arc::clone(&reached.stream));
    let outlet = engines.open(Dialect::Control, reached.welcome.release.level);
    if let Some(link) = borrowed.links.links.get_mut(node) {
        link.up = Some((Arc::clone(&outlet), Arc::clone(&stream)));
    }
    // The feature level may have been raised since the handshake.
    borrowed.links.leave_older(borrowed.cluster_level().demanded(), &engines);
    let state = LinkState::Up { outlet: Arc::clone(&outlet), keeps_leases: reached.welcome.keeps_leases };
    borrowed.supervisor.link_changed(node, &state);
    AbortOnDropHandle::new(
        borrowed.threads.spawn(ConnectionTask::new(stream, engines, outlet).run(borrowed.threads.yields())),
    )
}

fn down(shared: &SharedNode, node: &NodeName, refused: bool) {
    let borrowed = &mut *shared.borrow_mut();
    if let Some(link) = borrowed.links.links.get_mut(node) {
        link.up = None;
    }
    borrowed.supervisor.link_changed(node, &LinkState::Down { refused });
}
