//! Catalog distribution: which node the proxy fetches the newest catalog from, and which nodes it pushes the catalog to.
//!
//! Each node reports its catalog revision in its status, and all nodes learn of a new one quickly. A large cluster's catalog is big, so the
//! proxy fetches it from only one node. Heartbeats request nothing until a status shows a newer revision. The proxy then asks that node,
//! and no other for a while. Nodes fetch from the catalog's members themselves, so the proxy pushes only to a node that has lagged for
//! long.

use std::time::Duration;

use crate::cluster_view::routing::NodeIndex;
use crate::net::Moment;
use crate::topology::Revision;

/// The minimum interval between fetches. Meanwhile refusals report moved slots, but only a catalog describes new shards.
const FETCH_INTERVAL: Duration = Duration::from_millis(200);
/// How long a node may stay at an old revision before it is sent the new one, and the jitter that keeps all proxies from sending it.
const PUSH_AFTER: Duration = Duration::from_secs(2);
const JITTER_MS: u64 = 4_000;
/// The highest possible revision. A heartbeat with it requests no catalog.
const NOTHING_WANTED: Revision = Revision(u64::MAX);

#[derive(Debug, Default)]
pub struct CatalogFetch {
    started: Option<Moment>,
    /// The node whose next heartbeat requests the catalog.
    from: Option<NodeIndex>,
}

impl CatalogFetch {
    /// Starts a fetch from a node that has a newer catalog, unless one has just started. Returns whether it did.
    pub fn start(&mut self, node: NodeIndex, now: Moment) -> bool {
        let is_due = self.started.is_none_or(|started| now.since(started) >= FETCH_INTERVAL);
        if is_due {
            *self = Self { started: Some(now), from: Some(node) };
        }
        is_due
    }

    /// The catalog revision to put in the next heartbeat to a node.
    pub fn heartbeat_revision(&mut self, node: NodeIndex, ours: Revision) -> Revision {
        self.from.take_if(|from| *from == node).map_or(NOTHING_WANTED, |_| ours)
    }
}

/// The state of catalog pushes over one connection.
#[derive(Debug, Default)]
pub struct CatalogPush {
    pushed: Revision,
    /// The outdated revision that the node has, and since when.
    stalled: Option<(Revision, Moment)>,
}

impl CatalogPush {
    /// Records a node's revision, which is not newer than ours. Returns whether the node must be sent the catalog now.
    pub fn start(&mut self, theirs: Revision, ours: Revision, seed: u64, now: Moment) -> bool {
        let since = self.stalled.filter(|(revision, _)| *revision == theirs).map_or(now, |(_, since)| since);
        self.stalled = (theirs != ours).then_some((theirs, since));
        let has_stalled = theirs != ours && now.since(since) >= PUSH_AFTER + Duration::from_millis(seed % JITTER_MS);
        has_stalled && std::mem::replace(&mut self.pushed, ours) < ours
    }
}
