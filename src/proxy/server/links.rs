//! The interface between a worker and a backend's connections to shards. It complements [`Frontend`].
//!
//! The worker knows about sockets but not about shards. A backend requests a connection with [`Action::Connect`], and gets its events
//! through this interface. A connection is identified by the index that the backend gave it. It goes to a Pontoon node or to a Redis
//! server, and a Redis server may have several.
//!
//! [`Action::Connect`]: crate::proxy::frontend::Action::Connect

use std::sync::Arc;

use crate::net::resolver::Fallback;
use crate::proxy::clients::Outbox;
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::NodeIndex;
use crate::proxy::redis::RedisShards;
use crate::proxy::routing::Backend;
use crate::topology::{Catalog, ClusterId, GroupsConfig, NodeName, ShardsConfig};

/// A worker's upstream configuration, at startup and after each edit.
#[derive(Clone, Debug)]
pub enum Upstreams {
    /// The file's nodes, as (name, address, zone). The proxy fetches the catalog from them, and uses the addresses as a fallback.
    Seeds(Vec<(NodeName, String, Option<String>)>),
    /// The cluster to serve, or `None` while it is being chosen.
    Cluster(Option<ClusterId>),
    Redis(Arc<GroupsConfig>),
}

impl Upstreams {
    /// The nodes of a cluster's file.
    pub fn of_nodes(config: &ShardsConfig) -> Self {
        let nodes = config.nodes.iter().map(|n| (n.name.clone(), n.addr.to_string(), n.zone.clone()));
        Self::Seeds(nodes.collect())
    }
}

/// A backend that reaches its shards over connections that a worker opens for it.
pub trait BackendLinks: Backend {
    /// When the last address of a name is used although its lookup has failed.
    const FALLBACK: Fallback;

    /// Applies the file after it was loaded or edited.
    fn follow(frontend: &mut Frontend<Self>, upstreams: Upstreams);
    fn connected(frontend: &mut Frontend<Self>, link: NodeIndex);
    /// Reports that a connection broke or could not be established.
    fn lost(frontend: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError);
    /// Reports that a [probe](crate::proxy::frontend::Action::Probe) found the node at this address.
    fn found_at(_frontend: &mut Frontend<Self>, _link: NodeIndex, _addr: &str) {}
    /// Replaces a connection without causing errors for clients.
    fn renew(frontend: &mut Frontend<Self>, link: NodeIndex);
    /// Passes a new load report on to the nodes, if the backend has any.
    fn tell_load(_frontend: &mut Frontend<Self>, _frame: Vec<u8>) {}
    /// Called at shutdown, so that the backend can notify peers that would otherwise miss this process.
    fn announce_shutdown(_frontend: &mut Frontend<Self>) {}

    /// The newest catalog, if the backend has one.
    fn catalog(_frontend: &Frontend<Self>) -> Option<&Catalog> {
        None
    }
    fn received(frontend: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]);
    /// The buffer into which the rest of a large message can be read directly.
    fn room(_frontend: &mut Frontend<Self>, _link: NodeIndex) -> Option<&mut Vec<u8>> {
        None
    }
    /// Handles bytes that were read into that buffer.
    fn received_in_room(_frontend: &mut Frontend<Self>, _link: NodeIndex) {}
    fn output(frontend: &Frontend<Self>, link: NodeIndex) -> &Outbox;
    fn sent(frontend: &mut Frontend<Self>, link: NodeIndex, count: usize);
    /// Whether some connection has bytes to send.
    fn has_dirty(frontend: &Frontend<Self>) -> bool;
    /// Takes the list of connections with bytes to send. Each appears once.
    fn dirty(frontend: &mut Frontend<Self>) -> Vec<NodeIndex>;
    /// Takes that list back to reuse its allocation.
    fn reuse_dirty(frontend: &mut Frontend<Self>, list: Vec<NodeIndex>);
}

/// Large messages arrive in small frames, so this backend needs no buffer for direct reads.
impl BackendLinks for RaftShards {
    const FALLBACK: Fallback = Fallback::Always;

    fn follow(frontend: &mut Frontend<Self>, upstreams: Upstreams) {
        match upstreams {
            Upstreams::Seeds(nodes) => frontend.seed_nodes(nodes),
            Upstreams::Cluster(cluster) => frontend.choose_cluster(cluster),
            Upstreams::Redis(_) => {}
        }
    }

    fn connected(frontend: &mut Frontend<Self>, link: NodeIndex) {
        frontend.node_connected(link);
    }

    fn lost(frontend: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError) {
        frontend.node_lost(link, reason);
    }

    fn found_at(frontend: &mut Frontend<Self>, link: NodeIndex, addr: &str) {
        frontend.node_answers(link, addr);
    }

    fn renew(frontend: &mut Frontend<Self>, link: NodeIndex) {
        frontend.renew_link(link);
    }

    fn tell_load(frontend: &mut Frontend<Self>, frame: Vec<u8>) {
        frontend.offer_load(frame);
    }

    fn announce_shutdown(frontend: &mut Frontend<Self>) {
        frontend.tell_end();
    }

    fn catalog(frontend: &Frontend<Self>) -> Option<&Catalog> {
        frontend.catalog().map(Arc::as_ref)
    }

    #[inline]
    fn received(frontend: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]) {
        frontend.node_data(link, bytes);
        frontend.note_input(bytes.len());
    }

    #[inline]
    fn output(frontend: &Frontend<Self>, link: NodeIndex) -> &Outbox {
        frontend.node_output(link)
    }

    #[inline]
    fn sent(frontend: &mut Frontend<Self>, link: NodeIndex, count: usize) {
        frontend.node_sent(link, count);
    }

    fn has_dirty(frontend: &Frontend<Self>) -> bool {
        frontend.has_dirty_nodes()
    }

    fn dirty(frontend: &mut Frontend<Self>) -> Vec<NodeIndex> {
        frontend.dirty_nodes()
    }

    fn reuse_dirty(frontend: &mut Frontend<Self>, list: Vec<NodeIndex>) {
        frontend.reuse_dirty_nodes(list);
    }
}

/// Servers are always at the file's addresses, so the worker never has to probe one.
impl BackendLinks for RedisShards {
    const FALLBACK: Fallback = Fallback::WhileNameExists;

    fn follow(frontend: &mut Frontend<Self>, upstreams: Upstreams) {
        if let Upstreams::Redis(config) = upstreams {
            frontend.follow(&config);
        }
    }

    fn connected(frontend: &mut Frontend<Self>, link: NodeIndex) {
        frontend.node_connected(link);
    }

    fn lost(frontend: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError) {
        frontend.node_lost(link, reason);
    }

    fn renew(frontend: &mut Frontend<Self>, link: NodeIndex) {
        frontend.renew_link(link.at());
    }

    #[inline]
    fn received(frontend: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]) {
        frontend.node_data(link, bytes);
        frontend.note_input(bytes.len());
    }

    #[inline]
    fn room(frontend: &mut Frontend<Self>, link: NodeIndex) -> Option<&mut Vec<u8>> {
        frontend.node_room(link)
    }

    #[inline]
    fn received_in_room(frontend: &mut Frontend<Self>, link: NodeIndex) {
        frontend.node_read_on(link);
    }

    #[inline]
    fn output(frontend: &Frontend<Self>, link: NodeIndex) -> &Outbox {
        frontend.node_output(link)
    }

    #[inline]
    fn sent(frontend: &mut Frontend<Self>, link: NodeIndex, count: usize) {
        frontend.node_sent(link, count);
    }

    fn has_dirty(frontend: &Frontend<Self>) -> bool {
        frontend.has_dirty_nodes()
    }

    fn dirty(frontend: &mut Frontend<Self>) -> Vec<NodeIndex> {
        frontend.dirty_nodes()
    }

    fn reuse_dirty(frontend: &mut Frontend<Self>, list: Vec<NodeIndex>) {
        frontend.reuse_dirty_nodes(list);
    }
}
