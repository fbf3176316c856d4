//! `CLUSTER SLOTS` and related commands. The client waits while the proxy asks a node for the roster of connected proxies.
//!
//! All proxies ask the same node if they can, so that their replies agree. Without a roster a proxy lists only itself, which is always
//! correct because it serves all keys.

use std::time::Duration;

use super::link::Links;
use crate::cluster_view::routing::{NodeIndex, RoutingTable};
use crate::net::Moment;
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::internal::roster::RosterEntry;

/// How long a roster is cached, and the minimum interval between requests for it.
const FRESH: Duration = Duration::from_millis(100);
/// How long a client waits for the roster, plus a round trip.
pub const TIMEOUT: Duration = Duration::from_millis(500);
/// A roster older than this may list proxies that are gone.
const STALE: Duration = Duration::from_secs(2);

/// When a node was last asked for its roster, and its last response.
#[derive(Debug, Default)]
pub struct CachedRoster {
    requested: Option<Moment>,
    response: Option<(Moment, Vec<RosterEntry>)>,
}

impl CachedRoster {
    pub fn receive(&mut self, payload: &[u8], now: Moment) -> Result<(), FrameError> {
        self.response = Some((now, serde_json::from_slice(payload).map_err(|_| FrameError::Malformed("roster"))?));
        Ok(())
    }

    fn within(&self, age: Duration, now: Moment) -> Option<&[RosterEntry]> {
        self.response.as_ref().filter(|(at, _)| now.since(*at) < age).map(|(_, roster)| &roster[..])
    }
}

/// The node that all proxies ask about each other.
pub(super) fn source(links: &Links, routing: &RoutingTable) -> Option<NodeIndex> {
    links.open_nodes().min_by_key(|node| &routing.node(*node).name)
}

/// The roster, or an empty one if it is stale.
pub fn known<'a>(links: &'a Links, routing: &RoutingTable, now: Moment) -> &'a [RosterEntry] {
    source(links, routing).and_then(|node| links[node].roster.within(STALE, now)).unwrap_or_default()
}

/// Returns whether the roster is fresh, and requests it if not.
pub fn refresh(links: &mut Links, routing: &RoutingTable, now: Moment) -> bool {
    let Some(node) = source(links, routing) else { return false };
    let roster = &mut links[node].roster;
    let is_fresh = roster.within(FRESH, now).is_some();
    if !is_fresh && roster.requested.is_none_or(|at| now.since(at) >= FRESH) {
        roster.requested = Some(now);
        links.send(node, |out| put_message(out, Kind::Roster, |_| {}));
    }
    is_fresh
}
