//! Node connections: the handshake, statuses, catalogs, and the frames that answer requests.
//!
//! The submodules own their state and cannot reach the frontend. This file passes events to them.

mod addresses;
mod catalog_sync;
mod flow;
mod frame_reader;
mod health;
mod heartbeats;
mod hub;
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
pub use self::isolation::Isolation;
pub use self::last_status::LastStatus;
pub use self::link::{Link, Links};
pub use self::memory::{MemoryPoll, rooms, total};
pub use self::registration::Registration;
pub use self::report::{LastReport, LoadForwarder};
pub use self::rest::AT_REST_AFTER;
pub use self::roster::{Departures, FRESH, WATCH_EVERY, departed, known};
pub use self::table::{Avoided, Heard, ReplicaRoute, RoutingTable, Standing};

use std::fmt::Debug;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;
use tracing::{error, info, warn};

use self::health::{Due, Health};
use self::link::Stage;
use self::report::Reporter;
use self::reverts::Verdict;
use self::table::NodeChange;
use crate::cluster::client::operator::Target;
use crate::protocol::internal::control::{Hello, PeerRole, Welcome};
use crate::protocol::internal::frame::{
    FrameError, Kind, NodeStatus, PREAMBLE, RawFrame, Refusal, ReplyHead, put_message, split_frame, split_numbered,
};
use crate::proxy::clients::{Action, Outbox, RequestKey, State};
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{COPY_BYTES_MAX, NodeIndex, ShardStats};
use crate::topology::{Catalog, CatalogError, ClusterId, Incarnation, Level, NodeName, Release, Revision};

/// The minimum rate at which an overloaded node processes a large request. It sends nothing meanwhile.
const WORK_BYTES_PER_MS: usize = 16 * 1024;
/// While a frame beyond this size is arriving, responses may be waiting behind it.
const LONG_FRAME_BYTES: usize = 4096;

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

impl RaftShards {
    fn cluster(&self) -> Option<ClusterId> {
        self.routing.cluster().or(self.catalog_fetch.chosen())
    }

    /// The incarnation that the catalog lists for a node.
    fn incarnation(&self, node: NodeIndex) -> Option<Incarnation> {
        self.catalog.as_ref()?.nodes.get(&self.routing.node(node).name)?.incarnation
    }

    pub(super) fn forward_load(&mut self) {
        self.load.send(self.catalog.as_deref(), &self.routing, &mut self.links);
    }

    /// The cluster's feature level, as far as it is known.
    pub(super) fn level(&self) -> Level {
        self.catalog.as_ref().map_or(Level::FIRST, |catalog| catalog.level)
    }

    /// Offers the cluster's feature level to clients once all connected nodes know of it, so that any leader logs at that level.
    /// The offer is never withdrawn, because a node that has just connected has not reported its revision yet.
    pub(super) fn enable_level(&mut self) {
        let Some(catalog) = self.catalog.as_ref().filter(|catalog| catalog.level > self.enabled_level) else { return };
        let open = self.links.iter().filter(|link| link.is_open());
        if open.map(|link| link.revision).min().is_some_and(|oldest| oldest >= catalog.raised) {
            self.enabled_level = catalog.level;
        }
    }

    /// Whether clients may use a feature level. `None` if that is not known yet, or if the level is about to be offered.
    pub(super) fn is_enabled(&self, level: Level) -> Option<bool> {
        let is_below = self.catalog.is_some() && self.level() < level;
        if self.enabled_level >= level { Some(true) } else { is_below.then_some(false) }
    }
}

impl Frontend<RaftShards> {
    /// Adopts a catalog if it is newer. It need not come from a node.
    pub fn learn_catalog(&mut self, catalog: &Arc<Catalog>) {
        let known = self.backend.routing.cluster();
        if known.is_some_and(|c| c != catalog.cluster) || catalog.revision <= self.backend.routing.revision() {
            return;
        }
        let changes = self.backend.routing.adopt(catalog);
        self.backend.catalog = Some(catalog.clone());
        self.backend.script_steps = catalog.script_limit();
        self.leave_older(catalog.level);
        self.count_new_shards();
        self.follow(changes);
        if known.is_none() {
            self.merge_early_statuses();
        }
        self.follow_users(catalog.version, || catalog.users());
        self.backend.recheck = true;
        self.clients.wake_postponed();
        self.actions.push(Action::CatalogLearned(catalog.clone()));
    }

    /// Disconnects nodes that do not support a feature level.
    fn leave_older(&mut self, level: Level) {
        for node in self.backend.links.nodes() {
            let link = &self.backend.links[node];
            if link.is_open() && link.level < level {
                let reason = format!("the cluster is at level {level} now, which it does not understand");
                self.give_up_link(node, &LinkError::Older(reason));
            }
        }
    }

    /// Creates counters for new shards. A shard appears in the metrics only while the catalog lists it.
    pub(super) fn count_new_shards(&mut self) {
        for (at, shard) in self.backend.routing.shards().iter().enumerate() {
            if at == self.backend.shard_stats.len() {
                self.backend.shard_stats.push(Arc::new(ShardStats::new(shard.name.clone())));
                self.backend.read_stats.push(Vec::new());
                self.backend.shown.push(false);
            }
            if shard.standing != Standing::Unconfirmed && !std::mem::replace(&mut self.backend.shown[at], true) {
                self.backend.shard_stats[at] = self.env.stats().add_shard(shard.name.clone());
            }
            self.backend.shard_stats[at].is_removed.set(u64::from(shard.standing == Standing::Retired));
        }
    }

    pub(super) fn follow(&mut self, changes: Vec<NodeChange>) {
        for change in changes {
            match change {
                NodeChange::Added(node) if node.at() == self.backend.links.nodes().len() => {
                    self.backend.links.push(Link::new(Health::new(self.env.settings().health, self.env.now())));
                    self.backend
                        .node_stats
                        .push(self.env.stats().add_node(self.backend.routing.node(node).name.clone()));
                }
                NodeChange::Added(node) => self.leave(node),
                NodeChange::Moved(node) if self.backend.links[node].is_open() => self.probe_address(node),
                NodeChange::Moved(node) | NodeChange::Removed(node) => self.part_with(node),
            }
        }
        for (stats, node) in self.backend.node_stats.iter().zip(self.backend.routing.nodes()) {
            stats.is_removed.set(u64::from(!node.listed));
        }
    }

    /// Sets the nodes of the proxy's local file, as (name, address, zone). They are the seed nodes until a catalog is known.
    pub fn seed_nodes(&mut self, nodes: impl IntoIterator<Item = (NodeName, String, Option<String>)>) {
        let nodes: Vec<_> = nodes.into_iter().collect();
        self.backend.local_addresses = nodes.iter().map(|(name, addr, _)| (name.clone(), addr.clone())).collect();
        let changes = self.backend.routing.seed(nodes);
        self.follow(changes);
    }

    /// Sets the cluster to serve, or with `None` waits for it. Without any call, the first catalog decides.
    pub fn choose_cluster(&mut self, cluster: Option<ClusterId>) {
        self.backend.catalog_fetch.choose(cluster);
        for node in Vec::from_iter(self.backend.links.open_nodes()) {
            let link = &self.backend.links[node];
            if link.cluster == cluster {
                self.compare_revisions(node, link.revision);
            } else {
                self.leave(node);
            }
        }
    }

    /// Probes a node's accepted address if it is connected at another one.
    pub(super) fn probe_address(&mut self, node: NodeIndex) {
        let (route, link) = (self.backend.routing.node(node), &mut self.backend.links[node]);
        if link.is_open() && !link.leaving && link.address.start_probe(&route.addr, self.env.now()) {
            let (name, addr) = (route.name.clone(), route.addr.clone());
            let target = Target { incarnation: self.backend.incarnation(node), ..Target::at(name, addr) };
            self.actions.push(Action::Probe(node, Box::new(target), self.backend.routing.cluster()));
        }
    }

    /// Handles a successful probe: moves the connection to `addr` if that is still the accepted address.
    pub fn node_answers(&mut self, node: NodeIndex, addr: &str) {
        let (route, link) = (self.backend.routing.node(node), &self.backend.links[node]);
        if !link.address.is_at(addr) && link.is_open() && route.addr == addr {
            info!(node = %route.name, addr, "the node answers at its new address");
            self.part_with(node);
        }
    }

    /// Reconnects to a node once its in-flight requests are answered.
    pub fn renew_link(&mut self, node: NodeIndex) {
        if self.backend.links[node].is_open() {
            self.part_with(node);
        }
    }

    /// Closes a connection, after draining its in-flight writes if there are any.
    fn part_with(&mut self, node: NodeIndex) {
        if self.in_flight_to(node).iter().any(|key| self.requests[*key].write && !self.requests[*key].is_idle()) {
            // An edit must cause no errors (docs/internals/consistency.md: quiet edits, P5), so in-flight requests finish on the old
            // connection. If there are only reads and blocked clients, they are retried instead.
            self.backend.links[node].leaving = true;
            self.backend.routing.node_mut(node).up = false;
        } else {
            self.leave(node);
        }
    }

    fn leave(&mut self, node: NodeIndex) {
        self.give_up_link(node, &LinkError::Moved);
        self.backend.links[node].health.moved(self.env.now());
        self.backend.links[node].address.reset();
    }

    /// Starts the handshake on a new node connection.
    pub fn node_connected(&mut self, node: NodeIndex) {
        let hello = Hello {
            role: PeerRole::Proxy,
            cluster: self.backend.cluster(),
            name: self.env.settings().name.clone(),
            incarnation: None,
            to: Some(self.backend.routing.node(node).name.clone()),
            release: Release::own(),
        };
        let hello = serde_json::to_vec(&hello).expect("a Hello can be written as JSON");
        let link = self.backend.links.for_output(node);
        link.reset();
        link.stage = Stage::Greeting;
        link.outbox.put(&PREAMBLE);
        link.outbox.put_with(|out| put_message(out, Kind::Hello, |out| out.extend_from_slice(&hello)));
    }

    /// Handles a node connection that broke or could not be established.
    pub fn node_lost(&mut self, node: NodeIndex, reason: &LinkError) {
        let jitter = self.backend.rng.next();
        let link = &mut self.backend.links[node];
        let was_up = link.is_open();
        self.backend.node_stats[node.at()].failures.add(1);
        self.backend.node_stats[node.at()].up.set(0);
        let name = &self.backend.routing.node(node).name;
        match reason {
            LinkError::WrongCluster { .. }
            | LinkError::WrongNode(_)
            | LinkError::Stranger(_)
            | LinkError::Goodbye(_)
            | LinkError::Older(_)
                if !link.has_logged_refusal =>
            {
                link.has_logged_refusal = true;
                error!(node = %name, %reason, "node connection not used");
            }
            _ if was_up && !matches!(reason, LinkError::Moved) => warn!(node = %name, %reason, "node connection lost"),
            _ => {}
        }
        self.backend.routing.node_mut(node).up = false;
        if was_up {
            if matches!(reason, LinkError::Silent) {
                self.give_up_deadly_reads(node);
            }
            self.recall(node);
        }
        let link = &mut self.backend.links[node];
        link.reset();
        link.health.disconnected(self.env.now(), jitter);
        self.review_arriving_reply(node);
    }

    fn give_up_link(&mut self, node: NodeIndex, reason: &LinkError) {
        self.node_lost(node, reason);
        self.actions.push(Action::Disconnect(node));
    }

    /// Handles bytes from a node. After an error the connection is closed, and the engine already treats it as lost.
    pub fn node_data(&mut self, node: NodeIndex, bytes: &[u8]) {
        if self.backend.links[node].stage == Stage::Closed {
            return;
        }
        self.backend.links[node].health.heard_anything(self.env.now());
        let mut kept = self.backend.links[node].reader.take_input();
        let parsed = if kept.is_empty() {
            self.receive_frames(node, bytes)
        } else {
            kept.extend_from_slice(bytes);
            self.receive_frames(node, &kept)
        };
        match parsed {
            Ok(parsed) => {
                let rest = if kept.is_empty() {
                    bytes[parsed..].to_vec()
                } else {
                    kept.drain(..parsed);
                    kept
                };
                let link = &mut self.backend.links[node];
                if rest.len() > LONG_FRAME_BYTES {
                    link.health.heard(self.env.now());
                }
                if !rest.is_empty() {
                    link.flow.note_received(self.env.now());
                }
                link.reader.keep_input(rest);
            }
            Err(reason) => {
                self.give_up_link(node, &reason);
                self.deliver_answers();
            }
        }
    }

    fn receive_frames(&mut self, node: NodeIndex, buffer: &[u8]) -> Result<usize, LinkError> {
        let mut parsed = 0;
        let mut has_response = false;
        if let Some(frame) = self.backend.links[node].reader.continue_fragment(buffer) {
            parsed = frame.consumed;
            has_response = true;
            self.receive_frame(node, frame)?;
            self.deliver_answers();
        }
        while let Some(frame) = split_frame(&buffer[parsed..])? {
            parsed += frame.consumed;
            has_response |= !matches!(frame.kind, Kind::Messages | Kind::Status);
            self.receive_frame(node, frame)?;
            self.deliver_answers();
        }
        if buffer.len() - parsed > LONG_FRAME_BYTES
            && let Some(frame) = self.backend.links[node].reader.begin_fragment(&buffer[parsed..])
        {
            parsed = buffer.len();
            has_response = true;
            self.receive_frame(node, frame)?;
            self.deliver_answers();
        }
        if has_response {
            self.backend.links[node].health.heard(self.env.now());
        }
        self.backend.links.confirm_to_hub(node);
        Ok(parsed)
    }

    #[inline(always)]
    fn receive_frame(&mut self, node: NodeIndex, frame: RawFrame<'_>) -> Result<(), LinkError> {
        if frame.kind.is_urgent() || (!frame.more && !self.backend.links[node].reader.is_within_message()) {
            return self.receive_message(node, frame.kind, frame.payload, None);
        }
        self.receive_fragment(node, frame)
    }

    fn receive_fragment(&mut self, node: NodeIndex, frame: RawFrame<'_>) -> Result<(), LinkError> {
        let link = &mut self.backend.links[node];
        link.flow.note_received(self.env.now());
        let assembled = link.reader.gather(frame, self.env.settings().limits.reply_bytes_max)?;
        self.review_arriving_reply(node);
        let Some(assembled) = assembled else { return Ok(()) };
        if let Some(bytes) = self.backend.links[node].reader.take_skipped() {
            self.receive_skipped_reply(node, ReplyHead::decode(&assembled)?.0, bytes);
            return Ok(());
        }
        self.receive_message(node, frame.kind, &assembled, Some(&assembled))
    }

    fn receive_message(
        &mut self,
        node: NodeIndex,
        kind: Kind,
        payload: &[u8],
        assembled: Option<&Bytes>,
    ) -> Result<(), LinkError> {
        let open = self.backend.links[node].is_open();
        match kind {
            Kind::Reply if open => {
                let (head, body) = ReplyHead::decode(payload)?;
                let large = match assembled {
                    Some(assembled) => Some(assembled.slice(payload.len() - body.len()..)),
                    None if body.len() > COPY_BYTES_MAX => Some(Bytes::copy_from_slice(body)),
                    None => None,
                };
                self.receive_reply(node, head, body, large);
            }
            Kind::Refusal if open => self.receive_refusal(node, Refusal::decode(payload)?),
            Kind::Status if open => {
                let status = NodeStatus::decode(payload)?;
                let is_current = status.revision <= self.backend.routing.revision();
                if let Some(known) = self.backend.incarnation(node).filter(|_| is_current) {
                    self.backend.links[node].address.check_again(known)?;
                }
                self.receive_status(node, &status);
            }
            Kind::Memory if open => {
                if memory::receive(node, payload, &mut self.backend.links)? {
                    self.clients.wake_postponed();
                }
            }
            Kind::Messages if open => self.receive_from_hub(node, payload)?,
            Kind::Orphan if open => self.receive_orphan_answer(payload)?,
            Kind::Clients if open => self.receive_clients_message(node, payload)?,
            Kind::Indexes if open => self.receive_index_list(payload)?,
            Kind::Reach if open => self.backend.isolation.receive(payload, self.env.now())?,
            Kind::Roster if open => {
                self.backend.links[node].roster.receive(payload, self.env.now())?;
                self.clients.wake_postponed();
            }
            Kind::Catalog if open => self.receive_catalog(node, payload)?,
            Kind::Welcome => self.receive_welcome(node, payload)?,
            Kind::Goodbye => {
                return Err(LinkError::Goodbye(String::from_utf8_lossy(payload).chars().take(300).collect()));
            }
            Kind::Status if self.backend.links[node].stage == Stage::SetAside => {
                self.backend.links[node].receive_status_aside(&NodeStatus::decode(payload)?, self.env.now())
            }
            _ if self.backend.links[node].stage == Stage::SetAside => {}
            other => return Err(LinkError::Unexpected(other)),
        }
        Ok(())
    }

    fn receive_welcome(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), LinkError> {
        let welcome: Welcome = serde_json::from_slice(payload).map_err(LinkError::Handshake)?;
        if let (Some(theirs), Some(ours)) = (welcome.cluster, self.backend.cluster())
            && theirs != ours
        {
            return Err(LinkError::WrongCluster { theirs: theirs.to_string(), ours: ours.to_string() });
        }
        if welcome.node != self.backend.routing.node(node).name {
            return Err(LinkError::WrongNode(welcome.node));
        }
        welcome.release.check(self.backend.level()).map_err(LinkError::Older)?;
        let (known, link) = (self.backend.incarnation(node), &mut self.backend.links[node]);
        link.address.check_welcome(&welcome, known)?;
        if link.stage != Stage::Greeting {
            return Err(LinkError::Unexpected(Kind::Welcome));
        }
        link.level = welcome.release.level;
        link.cluster = welcome.cluster;
        if link.history.greet(welcome.start.as_ref()) {
            warn!(node = %welcome.node, "the node is not used for now: it has restarted with less than it had applied");
            link.stage = Stage::SetAside;
            link.health.connected(self.env.now());
            return Ok(());
        }
        link.stage = Stage::Open;
        link.has_logged_refusal = false;
        link.told_indexes = 0;
        if link.health.failures() > 0 {
            info!(node = %welcome.node, failures = link.health.failures(), "node connection is back");
        }
        link.health.connected(self.env.now());
        self.backend.routing.node_mut(node).up = true;
        self.backend.node_stats[node.at()].up.set(1);
        self.backend.recheck = true;
        self.reporter().send_to(node);
        self.greet_hub(node);
        self.tick_node(node);
        Ok(())
    }

    fn receive_status(&mut self, node: NodeIndex, status: &NodeStatus) {
        let link = &mut self.backend.links[node];
        link.health.answered(status.sequence, self.env.now());
        if status.sequence > 0 {
            link.health.heard(self.env.now());
        }
        link.flow.note_status(status.sequence);
        if let Some(round_trip) = link.health.round_trip() {
            self.backend.node_stats[node.at()].round_trip_us.set(round_trip.as_micros() as u64);
        }
        link.revision = status.revision;
        self.backend.enable_level();
        self.compare_revisions(node, status.revision);
        let (link, doubts) = (&mut self.backend.links[node], self.backend.routing.doubts());
        if !link.last_status.take(status) {
            // The next heartbeat requests a full status.
            return;
        }
        if self.backend.catalog.is_some() {
            link.history.note(link.last_status.replicas_of(status));
        }
        self.backend.recheck |= link.merged_at.is_none();
        // A status omits what is unchanged. If the routing table may have diverged since the last merge, merge all of it again.
        self.backend.recheck |= if link.merged_at.replace(doubts) == Some(doubts) {
            self.backend.routing.merge_status(node, link.last_status.replicas_of(status))
        } else {
            self.backend.routing.merge_status(node, link.last_status.replicas())
        };
    }

    /// Statuses that arrive before the first catalog are about unknown shards. The next ones would come a heartbeat later.
    fn merge_early_statuses(&mut self) {
        let RaftShards { links, routing, .. } = &mut self.backend;
        for node in links.nodes() {
            let link = &mut links[node];
            link.history.note(link.last_status.replicas());
            routing.merge_status(node, link.last_status.replicas());
        }
    }

    /// Compares a node's catalog revision with ours, and fetches the catalog if it is newer.
    pub(super) fn compare_revisions(&mut self, node: NodeIndex, theirs: Revision) {
        if theirs > self.backend.routing.revision() && self.backend.catalog_fetch.start(node, self.env.now()) {
            self.ask_at_once(node);
        }
    }

    fn receive_catalog(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), LinkError> {
        let (revision, json) = split_numbered(payload)?;
        if Revision(revision) <= self.backend.routing.revision() {
            return Ok(());
        }
        let catalog = Catalog::decode(json)?;
        if let Some(ours) = self.backend.cluster().filter(|c| *c != catalog.cluster) {
            return Err(LinkError::WrongCluster { theirs: catalog.cluster.to_string(), ours: ours.to_string() });
        }
        tracing::debug!(node = %self.backend.routing.node(node).name, revision, "learned a catalog");
        self.learn_catalog(&Arc::new(catalog));
        Ok(())
    }

    pub(super) fn tick_nodes(&mut self) {
        self.backend.links.nodes().for_each(|node| self.tick_node(node));
    }

    /// Decides about a link that is set aside.
    #[cold]
    fn review_history(&mut self, node: NodeIndex) {
        let Some(catalog) = &self.backend.catalog else { return };
        match reverts::review(node, &mut self.backend.links, catalog) {
            Verdict::Open => {}
            Verdict::Rejoined => self.leave(node),
            Verdict::Reverted(shard) => self.env.process().exit.make(format!(
                "the cluster was reverted: shard {shard} continues with less than it had applied. \
                 Start the proxy again, with the shards.toml of the restored cluster"
            )),
        }
    }

    fn tick_node(&mut self, node: NodeIndex) {
        let link = &mut self.backend.links[node];
        if !link.is_open() {
            link.rest.note_use();
        }
        let has_requests =
            || !self.requests.select(|it| it.state == State::InFlight && it.backend.node == node).is_empty();
        link.health.rest(link.rest.review(self.env.now(), has_requests));
        if self.backend.links[node].stage == Stage::SetAside {
            self.review_history(node);
        }
        if self.backend.links[node].leaving && self.backend.routing.node(node).in_flight == 0 {
            self.leave(node);
        }
        if self.contact(node) == Due::GiveUp && !self.is_at_work(node) {
            self.give_up_link(node, &LinkError::Silent);
        }
    }

    fn in_flight_to(&self, node: NodeIndex) -> Vec<RequestKey> {
        self.requests.select(|f| f.state == State::InFlight && f.backend.node == node)
    }

    /// Whether an unresponsive node may just be busy with large requests.
    fn is_at_work(&self, node: NodeIndex) -> bool {
        let bytes: usize = self.in_flight_to(node).into_iter().map(|key| self.requests[key].body().len()).sum();
        self.backend.links[node].health.overdue(self.env.now())
            < Duration::from_millis((bytes / WORK_BYTES_PER_MS) as u64)
    }

    pub(super) fn reporter(&mut self) -> Reporter<'_> {
        let (settings, process, server_state) = (self.env.settings(), self.env.process(), self.env.server_state());
        let RaftShards { last_report: last, links, routing, enabled_level, .. } = &mut self.backend;
        Reporter {
            last,
            links,
            routing,
            settings,
            process,
            server_state,
            enabled_level: *enabled_level,
            now: self.env.now(),
        }
    }

    /// Reports to all nodes that this proxy is shutting down on request.
    pub(in crate::proxy) fn tell_end(&mut self) {
        self.reporter().announce_shutdown();
        self.announce_drain();
    }

    /// Reacts to nodes that are slow or out of reach.
    pub(super) fn review_nodes(&mut self) {
        let RaftShards { isolation, slow_followers, routing, links, enabled_level, .. } = &mut self.backend;
        slow_followers.scan(&self.requests, links, routing, self.env.now());
        for kind in isolation.tick(*enabled_level, routing, links, self.env.now()) {
            self.note_gap(None, *kind, Duration::ZERO);
        }
    }

    /// Replaces the load report with this frame, and sends it.
    pub fn offer_load(&mut self, frame: Vec<u8>) {
        self.backend.load.replace(frame, &mut self.backend.links);
        self.backend.forward_load();
    }

    pub const fn routing(&self) -> &RoutingTable {
        &self.backend.routing
    }

    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.backend.catalog.as_ref()
    }

    /// Whether any node connection has output to send.
    pub const fn has_dirty_nodes(&self) -> bool {
        self.backend.links.has_dirty()
    }

    /// Takes the list of nodes with output to send. Each node appears once.
    pub fn dirty_nodes(&mut self) -> Vec<NodeIndex> {
        self.backend.links.take_dirty()
    }

    /// Takes that list back to reuse its allocation.
    pub fn reuse_dirty_nodes(&mut self, list: Vec<NodeIndex>) {
        self.backend.links.reuse_dirty(list);
    }

    pub fn node_output(&self, node: NodeIndex) -> &Outbox {
        &self.backend.links[node].outbox
    }

    pub fn node_sent(&mut self, node: NodeIndex, count: usize) {
        let link = &mut self.backend.links[node];
        link.outbox.advance(count);
        if !link.outbox.is_empty() && count > 0 {
            link.flow.note_sent(self.env.now());
        }
    }
}
