//! Catalog distribution: which node the proxy fetches the newest catalog from, and which nodes it pushes the catalog to.
//!
//! Each node reports its catalog revision in its status, and all nodes learn of a new one quickly. A large cluster's catalog is big, so the
//! proxy fetches it from only one node. Heartbeats request nothing until a status shows a newer revision. The proxy then asks that node,
//! and no other for a while. Nodes fetch from the catalog's members themselves, so the proxy pushes only to a node that has lagged for
//! long.

use std::time::Duration;

use crate::cluster_view::routing::NodeIndex;
use crate::frontend::Frontend;
use crate::net::Moment;
use crate::protocol::internal::frame::{Kind, NodeStatus, put_numbered};
use crate::proxy::raft::RaftShards;
use crate::topology::Revision;

/// The minimum interval between fetches. Meanwhile refusals report moved slots, but only a catalog describes new shards.
const ASK_AGAIN: Duration = Duration::from_millis(200);
/// How long a node may stay at an old revision before it is sent the new one, and the jitter that keeps all proxies from sending it.
const STANDS_STILL: Duration = Duration::from_secs(2);
const CHANCE_MS: u64 = 4_000;
/// The highest possible revision. A heartbeat with it requests no catalog.
const NOTHING_WANTED: Revision = Revision(u64::MAX);

/// The state of catalog fetching.
#[derive(Debug, Default)]
pub struct CatalogSync {
    asked: Option<Moment>,
    /// The node whose next heartbeat requests the catalog.
    asks: Option<NodeIndex>,
}

impl Frontend<RaftShards> {
    /// The catalog revision to put in the next heartbeat to a node.
    pub(super) fn revision_to_tell(&mut self, node: NodeIndex) -> Revision {
        match self.backend.catalog_sync.asks.take_if(|asks| *asks == node) {
            Some(_) => self.backend.routing.revision(),
            None => NOTHING_WANTED,
        }
    }

    /// Compares a node's catalog revision with ours, and fetches or pushes the catalog if needed.
    pub(in crate::proxy::raft) fn compare_revisions(&mut self, node: NodeIndex, status: &NodeStatus) {
        if status.revision > self.backend.routing.revision() {
            if self.backend.catalog_sync.asked.is_none_or(|asked| self.now.since(asked) >= ASK_AGAIN) {
                self.backend.catalog_sync = CatalogSync { asked: Some(self.now), asks: Some(node) };
                self.ask_at_once(node);
            }
            return;
        }
        let patience = STANDS_STILL + Duration::from_millis(self.settings.seed % CHANCE_MS);
        let (now, link) = (self.now, &mut self.backend.links[node.at()]);
        if status.revision == self.backend.routing.revision() {
            link.stands_at = None;
            return;
        }
        if link.stands_at.is_none_or(|(revision, _)| revision != status.revision) {
            link.stands_at = Some((status.revision, now));
        }
        let stands_still = link.stands_at.is_some_and(|(_, since)| now.since(since) >= patience);
        if let Some((catalog, json)) = &self.backend.catalog
            && stands_still
            && status.revision < catalog.revision
            && link.offered < catalog.revision
        {
            link.offered = catalog.revision;
            link.outbox.put_with(|out| put_numbered(out, Kind::Catalog, catalog.revision.0, json));
            self.mark_node(node);
        }
    }
}
