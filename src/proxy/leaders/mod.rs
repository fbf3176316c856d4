//! Tracks each shard's leader through heartbeats, and keeps the connections to the nodes. It may use `routing` and the folders below it.
//!
//! [`Nodes`] handles the handshake and the catalog here, and heartbeats and statuses in `heartbeats`. What it learns goes into the routing
//! table (`table`). It knows no request: its context says what is in flight, and takes the connections that were lost.

mod addresses;
mod catalog_sync;
mod connections;
mod flow;
mod frame_reader;
mod health;
mod heartbeats;
mod hub;
mod input;
mod isolation;
mod last_status;
mod link;
pub mod memory;
mod registration;
mod report;
mod rest;
mod reverts;
pub mod roster;
pub mod table;

pub use self::addresses::LocalAddresses;
pub use self::catalog_sync::CatalogFetch;
pub use self::connections::Connections;
pub use self::input::{Assembled, InputCursor};
pub use self::isolation::Isolation;
pub use self::last_status::LastStatus;
pub use self::link::{Link, Links, Stage};
pub use self::memory::MemoryPoll;
pub use self::registration::Registration;
pub use self::report::{LastReport, LoadForwarder};
pub use self::rest::AT_REST_AFTER;
pub use self::roster::{Departures, FRESH, WATCH_EVERY, known};
pub use self::table::{Avoided, Heard, ReplicaRoute, RoutingTable, Standing};

use std::sync::Arc;

use tracing::{error, info, warn};

use self::health::Health;
use self::reverts::Verdict;
use self::table::NodeChange;
use crate::cluster::client::operator::Target;
use crate::cluster::readiness::Reach;
use crate::net::Moment;
use crate::protocol::internal::control::{Hello, PeerRole, Welcome};
use crate::protocol::internal::frame::{FrameError, Kind, NodeStatus, PREAMBLE, put_message, split_numbered};
use crate::protocol::internal::pubsub::NoticeKind;
use crate::proxy::clients::{Action, Actions};
use crate::proxy::process::{Env, NodeIndex, NodeStats, ReadStats, ShardIndex, ShardStats, WorkerStats};
use crate::random::Random;
use crate::topology::{
    Catalog, CatalogError, ClusterId, Incarnation, Level, NodeName, Release, Revision, SlotLocation,
};

#[derive(Debug, thiserror::Error)]
pub enum LinkError {
    /// The node sent an invalid frame.
    #[error(transparent)]
    Frame(#[from] FrameError),
    /// The node sent an unreadable catalog.
    #[error(transparent)]
    Catalog(#[from] CatalogError),
    /// The node's handshake is malformed.
    #[error("malformed handshake: {0}")]
    Handshake(serde_json::Error),
    /// The node closed the connection with this reason.
    #[error("refused: {0}")]
    Goodbye(String),
    #[error("it belongs to cluster {theirs}, this proxy to {ours}")]
    WrongCluster { theirs: String, ours: String },
    /// Another node answered at the address.
    #[error("node {0} answered at its address")]
    WrongNode(NodeName),
    /// The peer has the node's name, but another data directory.
    #[error("{0}")]
    Stranger(&'static str),
    /// The node does not support the cluster's feature level.
    #[error("{0}")]
    Older(String),
    /// A frame that a node may not send to a proxy, or not yet.
    #[error("unexpected {0:?} frame")]
    Unexpected(Kind),
    /// The node did not respond for too long.
    #[error("no sign of life")]
    Silent,
    /// The connection broke or could not be made.
    #[error("{0}")]
    Socket(String),
    /// The catalog has a new address for the node, or no longer lists it.
    #[error("its address changed or it was removed")]
    Moved,
}

/// One worker's view of the nodes and shards, and its connections to the nodes.
#[derive(Debug)]
pub struct Nodes {
    pub(in crate::proxy) routing: RoutingTable,
    pub(in crate::proxy) links: Links,
    pub(in crate::proxy) catalog: Option<Arc<Catalog>>,
    /// The feature level whose commands clients may use.
    enabled_level: Level,
    /// The step limit of scripts that the catalog sets.
    script_steps: Option<u32>,
    catalog_fetch: CatalogFetch,
    last_report: LastReport,
    load: LoadForwarder,
    isolation: Isolation,
    local_addresses: LocalAddresses,
    node_stats: Vec<Arc<NodeStats>>,
    shard_stats: Vec<ShardCounters>,
}

#[derive(Debug)]
struct ShardCounters {
    requests: Arc<ShardStats>,
    reads: Vec<(NodeIndex, Arc<ReadStats>)>,
    /// Whether the shard appears in the metrics. It does once more than its ID is known.
    is_shown: bool,
}

/// What [`Nodes`] needs from its backend for one event, and what the backend has to handle afterward.
pub struct NodeContext<'a> {
    pub env: &'a Env,
    pub actions: &'a mut Actions,
    pub rng: &'a mut Random,
    pub in_flight: &'a dyn Fn(NodeIndex) -> InFlight,
    pub lost: Vec<LostLink>,
    /// Whether a leader, an owner or the set of reachable nodes may have changed.
    pub has_news: bool,
}

/// The requests that a node has not answered.
#[derive(Clone, Copy, Debug)]
pub struct InFlight {
    pub count: usize,
    pub bytes: usize,
    /// Blocked clients do not count as writes.
    pub has_writes: bool,
}

/// An open connection that has ended.
#[derive(Clone, Copy, Debug)]
pub struct LostLink {
    pub node: NodeIndex,
    /// The position up to which its output was sent.
    pub sent: u64,
    pub was_silent: bool,
}

impl Nodes {
    pub fn new(zone: Option<String>) -> Self {
        Self {
            routing: RoutingTable::new(zone),
            links: Links::default(),
            catalog: None,
            enabled_level: Level::OLDEST,
            script_steps: None,
            catalog_fetch: CatalogFetch::default(),
            last_report: LastReport::default(),
            load: LoadForwarder::default(),
            isolation: Isolation::default(),
            local_addresses: LocalAddresses::new(),
            node_stats: Vec::new(),
            shard_stats: Vec::new(),
        }
    }

    #[inline]
    pub const fn enabled_level(&self) -> Level {
        self.enabled_level
    }

    pub const fn script_steps(&self) -> Option<u32> {
        self.script_steps
    }

    pub fn reach(&self) -> Reach {
        self.isolation.reach(&self.routing)
    }

    /// Returns the kinds of notification that clients may have missed, because nodes are out of reach.
    pub fn review_isolation(&mut self, now: Moment) -> &'static [NoticeKind] {
        self.isolation.tick(&self.routing, &mut self.links, now)
    }

    #[inline]
    pub fn stats_of(&self, shard: ShardIndex) -> &ShardStats {
        &self.shard_stats[shard.at()].requests
    }

    /// Counts a read for the node that served it.
    #[inline]
    pub fn count_read(&mut self, shard: ShardIndex, node: NodeIndex, env: &Env) {
        let reads = &mut self.shard_stats[shard.at()].reads;
        if let Some((_, stats)) = reads.iter().find(|(known, _)| *known == node) {
            return stats.reads.add(1);
        }
        let stats = env.stats().add_reads(self.routing.shard(shard).name.clone(), self.routing.node(node).name.clone());
        stats.reads.add(1);
        reads.push((node, stats));
    }

    pub fn report(&self, stats: &WorkerStats) {
        stats.revision.set(self.routing.revision().0);
        stats.config_version.set(self.catalog.as_ref().map_or(0, |catalog| catalog.version));
        stats.ready.set(u64::from(self.routing.is_ready()));
        for (node, stats) in self.routing.nodes().iter().zip(&self.node_stats) {
            stats.in_flight.set(u64::from(node.in_flight));
        }
    }

    fn cluster(&self) -> Option<ClusterId> {
        self.routing.cluster().or(self.catalog_fetch.chosen())
    }

    /// The incarnation that the catalog lists for a node.
    fn incarnation(&self, node: NodeIndex) -> Option<Incarnation> {
        self.catalog.as_ref()?.nodes.get(&self.routing.node(node).name)?.incarnation
    }

    /// The feature level of the catalog, or the oldest that is served if there is none yet.
    pub fn level(&self) -> Level {
        self.catalog.as_ref().map_or(Level::OLDEST, |catalog| catalog.level)
    }

    /// Enables the cluster's feature level for clients once all connected nodes know of it, so that any leader logs at that level.
    /// It is never lowered again, because a node that has just connected has not reported its revision yet.
    fn enable_level(&mut self) {
        let Some(catalog) = self.catalog.as_ref().filter(|catalog| catalog.level > self.enabled_level) else { return };
        let open = self.links.iter().filter(|link| link.is_open());
        if open.map(|link| link.revision).min().is_some_and(|oldest| oldest >= catalog.raised) {
            self.enabled_level = catalog.level;
        }
    }

    /// Whether clients may use a feature level. `None` before the first catalog, or if the level is about to be enabled.
    pub fn is_enabled(&self, level: Level) -> Option<bool> {
        let is_below = self.catalog.as_ref()?.level < level;
        if self.enabled_level >= level { Some(true) } else { is_below.then_some(false) }
    }

    /// Adopts a catalog if it is newer, and returns whether it is.
    pub fn adopt_catalog(&mut self, cx: &mut NodeContext<'_>, catalog: &Arc<Catalog>) -> bool {
        let known = self.routing.cluster();
        if known.is_some_and(|c| c != catalog.cluster) || catalog.revision <= self.routing.revision() {
            return false;
        }
        let changes = self.routing.adopt(catalog);
        self.catalog = Some(catalog.clone());
        self.script_steps = catalog.script_limit();
        self.leave_older(cx, catalog.level.demanded());
        self.count_new_shards(cx);
        self.follow(cx, changes);
        if known.is_none() {
            self.merge_early_statuses();
        }
        cx.has_news = true;
        cx.actions.push(Action::CatalogLearned(catalog.clone()));
        true
    }

    /// Disconnects nodes that do not support a feature level.
    fn leave_older(&mut self, cx: &mut NodeContext<'_>, level: Level) {
        for node in self.links.nodes() {
            let link = &self.links[node];
            if link.is_open() && link.level < level {
                let reason = format!("the cluster needs level {level} now, which it does not understand");
                self.give_up_link(cx, node, &LinkError::Older(reason));
            }
        }
    }

    /// Creates counters for new shards. A shard appears in the metrics only while the catalog lists it.
    fn count_new_shards(&mut self, cx: &mut NodeContext<'_>) {
        for (at, shard) in self.routing.shards().iter().enumerate() {
            if at == self.shard_stats.len() {
                let requests = Arc::new(ShardStats::new(shard.name.clone()));
                self.shard_stats.push(ShardCounters { requests, reads: Vec::new(), is_shown: false });
            }
            let counters = &mut self.shard_stats[at];
            if shard.standing != Standing::Unconfirmed && !std::mem::replace(&mut counters.is_shown, true) {
                counters.requests = cx.env.stats().add_shard(shard.name.clone());
            }
            counters.requests.is_removed.set(u64::from(shard.standing == Standing::Retired));
        }
    }

    fn follow(&mut self, cx: &mut NodeContext<'_>, changes: Vec<NodeChange>) {
        for change in changes {
            match change {
                NodeChange::Added(node) if node.at() == self.links.nodes().len() => {
                    self.links.push(Link::new(Health::new(cx.env.settings().health, cx.env.now())));
                    self.node_stats.push(cx.env.stats().add_node(self.routing.node(node).name.clone()));
                }
                NodeChange::Added(node) => self.leave(cx, node),
                NodeChange::Moved(node) if self.links[node].is_open() => self.probe_address(cx, node),
                NodeChange::Moved(node) | NodeChange::Removed(node) => self.part_with(cx, node),
            }
        }
        for (stats, node) in self.node_stats.iter().zip(self.routing.nodes()) {
            stats.is_removed.set(u64::from(!node.listed));
        }
    }

    /// Sets the nodes of the proxy's local file, as (name, address, zone). They are the seed nodes until a catalog is known.
    pub fn seed_nodes(
        &mut self,
        cx: &mut NodeContext<'_>,
        nodes: impl IntoIterator<Item = (NodeName, String, Option<String>)>,
    ) {
        let nodes: Vec<_> = nodes.into_iter().collect();
        self.local_addresses = nodes.iter().map(|(name, addr, _)| (name.clone(), addr.clone())).collect();
        let changes = self.routing.seed(nodes);
        self.follow(cx, changes);
    }

    /// Sets the cluster to serve, or with `None` waits for it. Without any call, the first catalog decides.
    pub fn choose_cluster(&mut self, cx: &mut NodeContext<'_>, cluster: Option<ClusterId>) {
        self.catalog_fetch.choose(cluster);
        for node in Vec::from_iter(self.links.open_nodes()) {
            let link = &self.links[node];
            if link.cluster == cluster {
                self.compare_revisions(cx, node, link.revision);
            } else {
                self.leave(cx, node);
            }
        }
    }

    /// Probes a node's accepted address if it is connected at another one.
    fn probe_address(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        let (route, link) = (self.routing.node(node), &mut self.links[node]);
        if link.is_open() && !link.leaving && link.address.start_probe(&route.addr, cx.env.now()) {
            let (name, addr) = (route.name.clone(), route.addr.clone());
            let target = Target { incarnation: self.incarnation(node), ..Target::at(name, addr) };
            cx.actions.push(Action::Probe(node, Box::new(target), self.routing.cluster()));
        }
    }

    /// Handles a successful probe: moves the connection to `addr` if that is still the accepted address.
    pub fn node_answers(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex, addr: &str) {
        let (route, link) = (self.routing.node(node), &self.links[node]);
        if !link.address.is_at(addr) && link.is_open() && route.addr == addr {
            info!(node = %route.name, addr, "the node answers at its new address");
            self.part_with(cx, node);
        }
    }

    /// Reconnects to a node once its in-flight requests are answered.
    pub fn renew_link(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        if self.links[node].is_open() {
            self.part_with(cx, node);
        }
    }

    /// Closes a connection, after draining its in-flight writes if there are any.
    fn part_with(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        if self.links[node].is_open() && (cx.in_flight)(node).has_writes {
            // An edit must cause no errors (docs/internals/consistency.md: quiet edits, P5), so in-flight requests finish on the old
            // connection. If there are only reads and blocked clients, they are retried instead.
            self.links[node].leaving = true;
            self.routing.node_mut(node).up = false;
        } else {
            self.leave(cx, node);
        }
    }

    fn leave(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        self.give_up_link(cx, node, &LinkError::Moved);
        self.links[node].health.moved(cx.env.now());
        self.links[node].address.reset();
    }

    /// Starts the handshake on a new node connection.
    pub fn node_connected(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        let hello = Hello {
            role: PeerRole::Proxy,
            cluster: self.cluster(),
            name: cx.env.settings().name.clone(),
            incarnation: None,
            to: Some(self.routing.node(node).name.clone()),
            release: Release::own(),
        };
        let hello = serde_json::to_vec(&hello).expect("a Hello can be written as JSON");
        let link = self.links.for_output(node);
        link.reset();
        link.stage = Stage::Greeting;
        link.outbox.put(&PREAMBLE);
        link.outbox.put_with(|out| put_message(out, Kind::Hello, |out| out.extend_from_slice(&hello)));
    }

    /// Handles a node connection that broke or could not be established.
    pub fn node_lost(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex, reason: &LinkError) {
        let jitter = cx.rng.next();
        let link = &mut self.links[node];
        let was_up = link.is_open();
        self.node_stats[node.at()].failures.add(1);
        self.node_stats[node.at()].up.set(0);
        let name = &self.routing.node(node).name;
        match reason {
            LinkError::WrongCluster { .. } | LinkError::WrongNode(_) | LinkError::Goodbye(_) | LinkError::Older(_)
                if !link.has_logged_refusal =>
            {
                link.has_logged_refusal = true;
                error!(node = %name, %reason, "node connection not used");
            }
            // A node that has got a new disk answers like this until the cluster has registered that.
            LinkError::Stranger(_) if !link.has_logged_refusal => {
                link.has_logged_refusal = true;
                warn!(node = %name, %reason, "node connection not used");
            }
            _ if was_up && !matches!(reason, LinkError::Moved) => warn!(node = %name, %reason, "node connection lost"),
            _ => {}
        }
        self.routing.node_mut(node).up = false;
        if was_up {
            let was_silent = matches!(reason, LinkError::Silent);
            cx.lost.push(LostLink { node, sent: link.outbox.sent_position(), was_silent });
        }
        link.reset();
        link.health.disconnected(cx.env.now(), jitter);
    }

    pub fn give_up_link(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex, reason: &LinkError) {
        self.node_lost(cx, node, reason);
        cx.actions.push(Action::Disconnect(node));
    }

    /// Handles a frame that concerns the node and not a request. Returns whether a client may be waiting for it.
    pub fn receive_control(
        &mut self,
        cx: &mut NodeContext<'_>,
        node: NodeIndex,
        kind: Kind,
        payload: &[u8],
    ) -> Result<bool, LinkError> {
        let link = &mut self.links[node];
        match (kind, link.stage) {
            (Kind::Status, Stage::Open) => {
                let status = NodeStatus::decode(payload)?;
                let is_current = status.revision <= self.routing.revision();
                if let Some(known) = self.incarnation(node).filter(|_| is_current) {
                    self.links[node].address.check_again(known)?;
                }
                self.receive_status(cx, node, &status);
            }
            (Kind::Memory, Stage::Open) => return Ok(memory::receive(node, payload, &mut self.links)?),
            (Kind::Roster, Stage::Open) => link.roster.receive(payload, cx.env.now())?,
            (Kind::Reach, Stage::Open) => self.isolation.receive(payload, cx.env.now())?,
            (Kind::Goodbye, _) => {
                return Err(LinkError::Goodbye(String::from_utf8_lossy(payload).chars().take(300).collect()));
            }
            (Kind::Status, Stage::SetAside) => link.receive_status_aside(&NodeStatus::decode(payload)?, cx.env.now()),
            (_, Stage::SetAside) => {}
            (other, _) => return Err(LinkError::Unexpected(other)),
        }
        Ok(kind == Kind::Roster && self.links[node].is_open())
    }

    /// Ends the handshake. Returns whether the connection is open for requests.
    pub fn receive_welcome(
        &mut self,
        cx: &mut NodeContext<'_>,
        node: NodeIndex,
        payload: &[u8],
    ) -> Result<bool, LinkError> {
        let welcome: Welcome = serde_json::from_slice(payload).map_err(LinkError::Handshake)?;
        if let (Some(theirs), Some(ours)) = (welcome.cluster, self.cluster())
            && theirs != ours
        {
            return Err(LinkError::WrongCluster { theirs: theirs.to_string(), ours: ours.to_string() });
        }
        if welcome.node != self.routing.node(node).name {
            return Err(LinkError::WrongNode(welcome.node));
        }
        welcome.release.check(self.level()).map_err(LinkError::Older)?;
        let (known, link) = (self.incarnation(node), &mut self.links[node]);
        link.address.check_welcome(&welcome, known)?;
        if link.stage != Stage::Greeting {
            return Err(LinkError::Unexpected(Kind::Welcome));
        }
        link.level = welcome.release.level;
        link.cluster = welcome.cluster;
        if link.history.greet(welcome.start.as_ref()) {
            warn!(node = %welcome.node, "the node is not used for now: it has restarted with less than it had applied");
            link.stage = Stage::SetAside;
            link.health.connected(cx.env.now());
            return Ok(false);
        }
        link.stage = Stage::Open;
        link.has_logged_refusal = false;
        link.told_indexes = 0;
        if link.health.failures() > 0 {
            info!(node = %welcome.node, failures = link.health.failures(), "node connection is back");
        }
        link.health.connected(cx.env.now());
        self.routing.node_mut(node).up = true;
        self.node_stats[node.at()].up.set(1);
        cx.has_news = true;
        self.reporter(cx.env).send_to(node);
        Ok(true)
    }

    /// Compares a node's catalog revision with ours, and fetches the catalog if it is newer.
    pub fn compare_revisions(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex, theirs: Revision) {
        if theirs > self.routing.revision() && self.catalog_fetch.start(node, cx.env.now()) {
            self.ask_at_once(cx, node);
        }
    }

    /// Decodes a catalog, unless it is known already.
    pub fn receive_catalog(&self, node: NodeIndex, payload: &[u8]) -> Result<Option<Catalog>, LinkError> {
        let (revision, json) = split_numbered(payload)?;
        if Revision(revision) <= self.routing.revision() {
            return Ok(None);
        }
        let catalog = Catalog::decode(json)?;
        if let Some(ours) = self.cluster().filter(|c| *c != catalog.cluster) {
            return Err(LinkError::WrongCluster { theirs: catalog.cluster.to_string(), ours: ours.to_string() });
        }
        tracing::debug!(node = %self.routing.node(node).name, revision, "learned a catalog");
        Ok(Some(catalog))
    }

    /// Decides about a link that is set aside.
    #[cold]
    fn review_history(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        let Some(catalog) = &self.catalog else { return };
        match reverts::review(node, &mut self.links, catalog) {
            Verdict::Open => {}
            Verdict::Rejoined => self.leave(cx, node),
            Verdict::Reverted(shard) => cx.env.process().exit.make(format!(
                "the cluster was reverted: shard {shard} continues with less than it had applied. \
                 Start the proxy again, with the shards.toml of the restored cluster"
            )),
        }
    }

    /// Learns where a slot is from a refusal. Returns whether that is news.
    pub fn merge_locations(&mut self, cx: &mut NodeContext<'_>, moved: SlotLocation) -> bool {
        let heard = self.routing.merge_locations(moved);
        if heard == Heard::Known {
            return false;
        }
        cx.env.stats().moves_learned.add(1);
        cx.has_news = true;
        self.count_new_shards(cx);
        if heard == Heard::Rumour {
            self.links.nodes().for_each(|node| self.ask_at_once(cx, node));
        }
        true
    }
}
