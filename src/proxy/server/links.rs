//! The parts of the interface between a worker and its backend that differ between backends. [`Connections`] has the rest.

use std::sync::Arc;

use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::{BackendFeatures, Frontend};
use crate::proxy::leaders::Connections;
use crate::proxy::process::NodeIndex;
use crate::proxy::redis::RedisShards;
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
pub trait BackendLinks: BackendFeatures + Connections {
    /// Reports that a connection goes to the last address of a name that no longer resolves. A node's handshake always proves who it is.
    fn address_is_stale(_frontend: &mut Frontend<Self>, _link: NodeIndex) {}

    /// Applies the file after it was loaded or edited.
    fn follow(frontend: &mut Frontend<Self>, upstreams: Upstreams);
    /// Reports that a [probe](crate::proxy::frontend::Action::Probe) found the node at this address.
    fn found_at(_frontend: &mut Frontend<Self>, _link: NodeIndex, _addr: &str) {}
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
}

/// Large messages arrive in small frames, so this backend needs no buffer for direct reads.
impl BackendLinks for RaftShards {
    fn follow(frontend: &mut Frontend<Self>, upstreams: Upstreams) {
        match upstreams {
            Upstreams::Seeds(nodes) => frontend.seed_nodes(nodes),
            Upstreams::Cluster(cluster) => frontend.with_nodes(|nodes, cx| nodes.choose_cluster(cx, cluster)),
            Upstreams::Redis(_) => {}
        }
    }

    fn found_at(frontend: &mut Frontend<Self>, link: NodeIndex, addr: &str) {
        frontend.node_answers(link, addr);
    }

    fn tell_load(frontend: &mut Frontend<Self>, frame: Vec<u8>) {
        frontend.with_nodes(|nodes, _| nodes.offer_load(frame));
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
}

/// Servers are always at the file's addresses, so the worker never has to probe one.
impl BackendLinks for RedisShards {
    fn address_is_stale(frontend: &mut Frontend<Self>, link: NodeIndex) {
        frontend.with_backend(|backend, _| backend.note_stale_address(link));
    }

    fn follow(frontend: &mut Frontend<Self>, upstreams: Upstreams) {
        if let Upstreams::Redis(config) = upstreams {
            frontend.follow(&config);
        }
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
}
