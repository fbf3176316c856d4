//! What a worker needs of a backend besides [`Frontend`]: its connections to shards.
//!
//! The worker knows sockets and nothing of shards. A backend asks for a connection by [`Action::Connect`], and is told here what becomes of
//! it. A connection is called by the place that the backend gave it: one leads to a Pontoon node, or to a Redis server, of which there may
//! be several.
//!
//! [`Action::Connect`]: crate::frontend::Action::Connect

use std::sync::Arc;

use super::raft::{LinkError, RaftShards};
use super::redis::RedisShards;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::connection::outbox::Outbox;
use crate::frontend::{Backend, Frontend};
use crate::topology::{Catalog, NodeName, RedisConfig, ShardsConfig};

/// Where a worker begins, and what it follows later.
#[derive(Clone, Debug)]
pub enum Upstreams {
    /// The nodes of the file: name, address, zone. The catalog is learned from them, and they are sought there.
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

/// A backend that reaches its shards over connections which a worker opens for it.
pub trait BackendLinks: Backend {
    /// The file was read, or edited.
    fn follow(side: &mut Frontend<Self>, upstreams: Upstreams);
    /// A connection stands.
    fn connected(side: &mut Frontend<Self>, link: NodeIndex);
    /// A connection broke, or could not be made.
    fn lost(side: &mut Frontend<Self>, link: NodeIndex, reason: &LinkError);
    /// The node that was to be [sounded out](crate::frontend::Action::SoundOut) is at this address.
    fn found_at(_side: &mut Frontend<Self>, _link: NodeIndex, _addr: &str) {}
    /// A connection is to be made anew, without an error for any client.
    fn renew(_side: &mut Frontend<Self>, _link: NodeIndex) {}
    /// There is a new report of the process's load, for nodes where there are such.
    fn tell_load(_side: &mut Frontend<Self>, _frame: Vec<u8>) {}
    /// The newest catalog, where there is one.
    fn catalog(_side: &Frontend<Self>) -> Option<&Catalog> {
        None
    }
    /// Bytes came.
    fn received(side: &mut Frontend<Self>, link: NodeIndex, bytes: &[u8]);
    /// Where more of a large message is to be read.
    fn room(_side: &mut Frontend<Self>, _link: NodeIndex) -> Option<&mut Vec<u8>> {
        None
    }
    /// Bytes were read there.
    fn received_in_room(_side: &mut Frontend<Self>, _link: NodeIndex) {}
    /// What is to be sent.
    fn output(side: &Frontend<Self>, link: NodeIndex) -> &Outbox;
    /// So many bytes were sent.
    fn sent(side: &mut Frontend<Self>, link: NodeIndex, count: usize);
    /// Whether some connection has bytes to send.
    fn has_dirty(side: &Frontend<Self>) -> bool;
    /// Connections with bytes to send, each once.
    fn dirty(side: &mut Frontend<Self>) -> Vec<NodeIndex>;
    /// Gives that list back, for its memory.
    fn reuse_dirty(side: &mut Frontend<Self>, list: Vec<NodeIndex>);
}

/// What is large comes in frames that are not, so there is no room to read on in.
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

/// Servers are where the file has them, so none is sounded out.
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
