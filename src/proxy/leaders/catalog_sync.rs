//! Catalog distribution: which node the proxy fetches the newest catalog from.
//!
//! Each node reports its catalog revision in its status, and all nodes learn of a new one quickly. A large cluster's catalog is big, so the
//! proxy fetches it from only one node. Heartbeats request nothing until a status shows a newer revision. The proxy then asks that node,
//! and no other for a while. It never sends a catalog, because its own may be from before a revert.

use std::time::Duration;

use crate::net::Moment;
use crate::proxy::process::NodeIndex;
use crate::topology::{ClusterId, Revision};

/// The minimum interval between fetches. Meanwhile refusals report moved slots, but only a catalog describes new shards.
const FETCH_INTERVAL: Duration = Duration::from_millis(200);

/// The highest possible revision. A heartbeat with it requests no catalog.
const NOTHING_WANTED: Revision = Revision(u64::MAX);

#[derive(Debug, Default)]
pub struct CatalogFetch {
    started: Option<Moment>,
    /// The node whose next heartbeat requests the catalog.
    from: Option<NodeIndex>,
    /// Whether the cluster is still being chosen. Nothing is fetched until then.
    awaits_choice: bool,
    chosen: Option<ClusterId>,
}

impl CatalogFetch {
    pub const fn choose(&mut self, cluster: Option<ClusterId>) {
        self.awaits_choice = cluster.is_none();
        self.chosen = cluster;
    }

    pub const fn chosen(&self) -> Option<ClusterId> {
        self.chosen
    }

    /// Starts a fetch from a node that has a newer catalog, unless one has just started. Returns whether it did.
    pub fn start(&mut self, node: NodeIndex, now: Moment) -> bool {
        let is_due = !self.awaits_choice && self.started.is_none_or(|started| now.since(started) >= FETCH_INTERVAL);
        if is_due {
            self.started = Some(now);
            self.from = Some(node);
        }
        is_due
    }

    /// The catalog revision to put in the next heartbeat to a node.
    pub fn heartbeat_revision(&mut self, node: NodeIndex, ours: Revision) -> Revision {
        self.from.take_if(|from| *from == node).map_or(NOTHING_WANTED, |_| ours)
    }
}
