//! `CLUSTER SLOTS` and related commands. The client waits while the proxy asks a node for the roster of connected proxies.
//!
//! All proxies ask the same node if they can, so that their replies agree. Without a roster a proxy lists only itself, which is always
//! correct because it serves all keys.

use std::time::Duration;

use super::link::Stage;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::{ClientId, Frontend, Taken};
use crate::net::Moment;
use crate::protocol::internal::frame::{FrameError, Kind, put_message};
use crate::protocol::internal::roster::RosterEntry;
use crate::proxy::raft::RaftShards;
use crate::topology::Level;

/// The feature level from which Redis Cluster clients are supported.
const ROSTER_FROM: Level = Level(1);
/// How long a roster is cached, and the minimum interval between requests for it.
const FRESH: Duration = Duration::from_millis(100);
/// How long a client waits for the roster, plus a round trip.
const PATIENCE: Duration = Duration::from_millis(500);
/// A roster older than this may list proxies that are gone.
const STALE: Duration = Duration::from_secs(2);

/// When a node was last asked for its roster, and its last response.
#[derive(Debug, Default)]
pub struct ToldRoster {
    asked: Option<Moment>,
    told: Option<(Moment, Vec<RosterEntry>)>,
}

impl RaftShards {
    /// What a timeout adds for each round trip to the most distant node.
    pub(in crate::proxy::raft) fn round_trip(&self) -> Duration {
        self.links.iter().map(|link| link.health.allowance()).max().unwrap_or_default()
    }

    fn roster_node(&self) -> Option<NodeIndex> {
        let nodes = (0..self.links.len() as u32).map(NodeIndex);
        nodes
            .filter(|node| self.links[node.at()].stage == Stage::Open)
            .min_by_key(|node| &self.routing.node(*node).name)
    }

    fn roster_within(&self, age: Duration, now: Moment) -> Option<&[RosterEntry]> {
        let (at, roster) = self.links[self.roster_node()?.at()].roster.told.as_ref()?;
        (now.since(*at) < age).then_some(roster)
    }

    pub(in crate::proxy::raft) fn known_roster(&self, now: Moment) -> Option<&[RosterEntry]> {
        (self.offered >= ROSTER_FROM).then(|| self.roster_within(STALE, now).unwrap_or_default())
    }
}

impl Frontend<RaftShards> {
    /// Makes a `CLUSTER` command wait for the roster. Returns `None` if it can be answered now.
    pub(in crate::proxy::raft) fn await_roster(&mut self, id: ClientId) -> Option<Taken> {
        // Wait until the feature level is known, because a client that is refused does not retry.
        let Some(is_offered) = self.backend.offers(ROSTER_FROM) else { return Some(self.refuse_without_owner(id)) };
        let shares = is_offered && self.server_state.cluster.shared_endpoint().is_some();
        if !shares || self.backend.roster_within(FRESH, self.now).is_some() {
            return None;
        }
        let now = self.now;
        if let Some(node) = self.backend.roster_node() {
            let link = &mut self.backend.links[node.at()];
            if link.roster.asked.is_none_or(|asked| now.since(asked) >= FRESH) {
                link.roster.asked = Some(now);
                link.outbox.put_with(|out| put_message(out, Kind::Roster, |_| {}));
                self.mark_node(node);
            }
        }
        let since = *self.clients[id].waits_since.get_or_insert(now);
        (now.since(since) < PATIENCE + self.backend.round_trip()).then(|| self.clients.postpone(id))
    }

    pub(super) fn take_roster(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        let roster = serde_json::from_slice(payload).map_err(|_| FrameError::Malformed("roster"))?;
        self.backend.links[node.at()].roster.told = Some((self.now, roster));
        self.clients.wake_postponed();
        Ok(())
    }
}
