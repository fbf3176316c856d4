//! Sends heartbeats to the nodes, and learns each shard's leader from the statuses that answer them.

use std::time::Duration;

use super::health::Due;
use super::link::Stage;
use super::{LinkError, NodeContext, Nodes};
use crate::protocol::internal::frame::{Heartbeat, NodeStatus};
use crate::proxy::clients::Action;
use crate::proxy::process::NodeIndex;

/// The minimum rate at which an overloaded node processes a large request. It sends nothing meanwhile.
const WORK_BYTES_PER_MS: usize = 16 * 1024;

impl Nodes {
    /// Sends a node its next heartbeat early. This never closes a connection, because the caller may be handling one of its requests.
    pub(super) fn ask_at_once(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        self.links[node].health.hurry(cx.env.now());
        self.contact(cx, node);
    }

    /// Lets the heartbeats of resting links share a packet with what has just been queued for all nodes.
    pub fn align_heartbeats(&mut self, cx: &mut NodeContext<'_>) {
        for node in self.links.nodes() {
            if self.links[node].health.is_between_idle_heartbeats(cx.env.now()) {
                self.ask_at_once(cx, node);
            }
        }
    }

    /// Connects or sends a heartbeat, if that is due. Returns what was due.
    fn contact(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) -> Due {
        if !self.routing.node(node).listed && !self.links[node].leaving {
            return Due::Nothing;
        }
        self.probe_address(cx, node);
        let due = self.links[node].health.due(cx.env.now());
        match due {
            Due::Nothing | Due::GiveUp => {}
            Due::Connect => {
                let route = self.routing.node(node);
                let local = self.local_addresses.get(&route.name);
                let addr = self.links[node].address.next_attempt(&route.addr, local);
                cx.actions.push(Action::Connect(node, addr));
            }
            Due::Heartbeat(sequence) => {
                let mut frame = Vec::with_capacity(40);
                let revision = self.catalog_fetch.heartbeat_revision(node, self.routing.revision());
                let link = self.links.for_output(node);
                Heartbeat { sequence, revision, known: link.last_status.version() }.put(&mut frame);
                link.flow.note_heartbeat(sequence, cx.env.now());
                link.outbox.put_urgent(&frame);
            }
        }
        due
    }

    pub fn tick(&mut self, cx: &mut NodeContext<'_>) {
        self.links.nodes().for_each(|node| self.tick_node(cx, node));
        self.enable_level();
    }

    pub fn tick_node(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex) {
        let link = &mut self.links[node];
        if !link.is_open() {
            link.rest.note_use();
        }
        let has_requests = || (cx.in_flight)(node).count > 0;
        link.health.rest(link.rest.review(cx.env.now(), has_requests));
        if self.links[node].stage == Stage::SetAside {
            self.review_history(cx, node);
        }
        if self.links[node].leaving && self.routing.node(node).in_flight == 0 {
            self.leave(cx, node);
        }
        if self.contact(cx, node) == Due::GiveUp && !self.is_at_work(cx, node) {
            self.give_up_link(cx, node, &LinkError::Silent);
        }
    }

    /// Whether an unresponsive node may just be busy with large requests.
    fn is_at_work(&self, cx: &NodeContext<'_>, node: NodeIndex) -> bool {
        let bytes = (cx.in_flight)(node).bytes;
        self.links[node].health.overdue(cx.env.now()) < Duration::from_millis((bytes / WORK_BYTES_PER_MS) as u64)
    }

    /// Merges what a node reports about its replicas into the routing table, including which of them lead.
    pub(super) fn receive_status(&mut self, cx: &mut NodeContext<'_>, node: NodeIndex, status: &NodeStatus) {
        let link = &mut self.links[node];
        link.health.answered(status.sequence, cx.env.now());
        if status.sequence > 0 {
            link.health.heard(cx.env.now());
        }
        link.flow.note_status(status.sequence);
        if let Some(round_trip) = link.health.round_trip() {
            self.node_stats[node.at()].round_trip_us.set(round_trip.as_micros() as u64);
        }
        link.revision = status.revision;
        self.enable_level();
        self.compare_revisions(cx, node, status.revision);
        let (link, doubts) = (&mut self.links[node], self.routing.doubts());
        if !link.last_status.take(status) {
            // The next heartbeat requests a full status.
            return;
        }
        if self.catalog.is_some() {
            link.history.note(link.last_status.replicas_of(status));
        }
        cx.has_news |= link.merged_at.is_none();
        // A status omits what is unchanged. If the routing table may have diverged since the last merge, merge all of it again.
        cx.has_news |= if link.merged_at.replace(doubts) == Some(doubts) {
            self.routing.merge_status(node, link.last_status.replicas_of(status))
        } else {
            self.routing.merge_status(node, link.last_status.replicas())
        };
    }

    /// Statuses that arrive before the first catalog are about unknown shards. The next ones would come a heartbeat later.
    pub(super) fn merge_early_statuses(&mut self) {
        let Self { links, routing, .. } = self;
        for node in links.nodes() {
            let link = &mut links[node];
            link.history.note(link.last_status.replicas());
            routing.merge_status(node, link.last_status.replicas());
        }
    }
}
