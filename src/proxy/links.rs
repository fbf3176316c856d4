//! The interface between a worker and a backend's connections to shards. It complements [`Frontend`].
//!
//! The worker knows about sockets but not about shards. A backend requests a connection with [`Action::Connect`], and gets its events
//! through this interface. A connection is identified by the index that the backend gave it. It goes to a Pontoon node or to a Redis
//! server, and a Redis server may have several.
//!
//! [`Action::Connect`]: crate::frontend::Action::Connect

use std::sync::Arc;

use super::raft::{LinkError, RaftShards};
use super::redis::RedisShards;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::connection::outbox::Outbox;
use crate::frontend::{Backend, Frontend};
use crate::topology::{Catalog, NodeName, RedisConfig, ShardsConfig};

/// A worker's upstream configuration, at startup and after each edit.
#[derive(Clone, Debug)]
pub enum Upstreams {
    /// The file's nodes, as (name, address, zone). The proxy fetches the catalog from them, and uses the addresses as a fallback.
    Seeds(Vec<(NodeName, String, Option<String>)>),
    /// A file of Redis shards.
    Redis(Arc<RedisConfig>),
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
    /// Applies the file after it was loaded or edited.
    fn follow(side: &mut Frontend<Self>, upstreams: Upstreams);
    /// Reports that a connection is established.
    fn connected(side: &mut Frontend<Self>, link: NodeIndex);
    /// Reports that a connection broke or could not be established.
    fn lost(side: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError);
    /// Reports that a [probe](crate::frontend::Action::SoundOut) found the node at this address.
    fn found_at(_side: &mut Frontend<Self>, _link: NodeIndex, _addr: &str) {}
    /// Replaces a connection without causing errors for clients.
    fn renew(_side: &mut Frontend<Self>, _link: NodeIndex) {}
    /// Passes a new load report on to the nodes, if the backend has any.
    fn tell_load(_side: &mut Frontend<Self>, _frame: Vec<u8>) {}
    /// The newest catalog, if the backend has one.
    fn catalog(_side: &Frontend<Self>) -> Option<&Catalog> {
        None
    }
    /// Handles received bytes.
    fn received(side: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]);
    /// The buffer into which the rest of a large message can be read directly.
    fn room(_side: &mut Frontend<Self>, _link: NodeIndex) -> Option<&mut Vec<u8>> {
        None
    }
    /// Handles bytes that were read into that buffer.
    fn received_in_room(_side: &mut Frontend<Self>, _link: NodeIndex) {}
    /// A connection's output buffer.
    fn output(side: &Frontend<Self>, link: NodeIndex) -> &Outbox;
    /// Records that `count` bytes were sent.
    fn sent(side: &mut Frontend<Self>, link: NodeIndex, count: usize);
    /// Whether some connection has bytes to send.
    fn has_dirty(side: &Frontend<Self>) -> bool;
    /// Takes the list of connections with bytes to send. Each appears once.
    fn dirty(side: &mut Frontend<Self>) -> Vec<NodeIndex>;
    /// Takes that list back to reuse its allocation.
    fn reuse_dirty(side: &mut Frontend<Self>, list: Vec<NodeIndex>);
}

/// Large messages arrive in small frames, so this backend needs no buffer for direct reads.
impl BackendLinks for RaftShards {
    fn follow(side: &mut Frontend<Self>, upstreams: Upstreams) {
        if let Upstreams::Seeds(nodes) = upstreams {
            side.seed_nodes(nodes);
        }
    }

    fn connected(side: &mut Frontend<Self>, link: NodeIndex) {
        side.node_connected(link);
    }

    fn lost(side: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError) {
        side.node_lost(link, reason);
    }

    fn found_at(side: &mut Frontend<Self>, link: NodeIndex, addr: &str) {
        side.node_answers(link, addr);
    }

    fn renew(side: &mut Frontend<Self>, link: NodeIndex) {
        side.renew_link(link);
    }

    fn tell_load(side: &mut Frontend<Self>, frame: Vec<u8>) {
        side.offer_load(frame);
    }

    fn catalog(side: &Frontend<Self>) -> Option<&Catalog> {
        side.catalog().map(Arc::as_ref)
    }

    #[inline]
    fn received(side: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]) {
        side.node_data(link, bytes);
    }

    #[inline]
    fn output(side: &Frontend<Self>, link: NodeIndex) -> &Outbox {
        side.node_output(link)
    }

    #[inline]
    fn sent(side: &mut Frontend<Self>, link: NodeIndex, count: usize) {
        side.node_sent(link, count);
    }

    fn has_dirty(side: &Frontend<Self>) -> bool {
        side.has_dirty_nodes()
    }

    fn dirty(side: &mut Frontend<Self>) -> Vec<NodeIndex> {
        side.dirty_nodes()
    }

    fn reuse_dirty(side: &mut Frontend<Self>, list: Vec<NodeIndex>) {
        side.reuse_dirty_nodes(list);
    }
}

/// Servers are always at the file's addresses, so the worker never has to probe one.
impl BackendLinks for RedisShards {
    fn follow(side: &mut Frontend<Self>, upstreams: Upstreams) {
        if let Upstreams::Redis(config) = upstreams {
            side.follow(&config);
        }
    }

    fn connected(side: &mut Frontend<Self>, link: NodeIndex) {
        side.node_connected(link);
    }

    fn lost(side: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError) {
        side.node_lost(link, reason);
    }

    #[inline]
    fn received(side: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]) {
        side.node_data(link, bytes);
    }

    #[inline]
    fn room(side: &mut Frontend<Self>, link: NodeIndex) -> Option<&mut Vec<u8>> {
        side.node_room(link)
    }

    #[inline]
    fn received_in_room(side: &mut Frontend<Self>, link: NodeIndex) {
        side.node_read_on(link);
    }

    #[inline]
    fn output(side: &Frontend<Self>, link: NodeIndex) -> &Outbox {
        side.node_output(link)
    }

    #[inline]
    fn sent(side: &mut Frontend<Self>, link: NodeIndex, count: usize) {
        side.node_sent(link, count);
    }

    fn has_dirty(side: &Frontend<Self>) -> bool {
        side.has_dirty_nodes()
    }

    fn dirty(side: &mut Frontend<Self>) -> Vec<NodeIndex> {
        side.dirty_nodes()
    }

    fn reuse_dirty(side: &mut Frontend<Self>, list: Vec<NodeIndex>) {
        side.reuse_dirty_nodes(list);
    }
}
