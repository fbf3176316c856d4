//! Connects to nodes, and sends them heartbeats.

use super::health::Due;
use crate::protocol::internal::frame::Heartbeat;
use crate::proxy::clients::Action;
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::NodeIndex;

impl Frontend<RaftShards> {
    /// Sends a node its next heartbeat early. This never closes a connection, because the caller may be handling one of its requests.
    pub(crate) fn ask_at_once(&mut self, node: NodeIndex) {
        self.backend.links[node].health.hurry(self.env.now());
        self.contact(node);
    }

    /// Lets the heartbeats of resting links share a packet with what has just been queued for all nodes.
    pub(crate) fn align_heartbeats(&mut self) {
        for node in self.backend.links.nodes() {
            if self.backend.links[node].health.is_between_idle_heartbeats(self.env.now()) {
                self.ask_at_once(node);
            }
        }
    }

    /// Connects or sends a heartbeat, if that is due. Returns what was due.
    pub(super) fn contact(&mut self, node: NodeIndex) -> Due {
        if !self.backend.routing.node(node).listed && !self.backend.links[node].leaving {
            return Due::Nothing;
        }
        self.probe_address(node);
        let due = self.backend.links[node].health.due(self.env.now());
        match due {
            Due::Nothing | Due::GiveUp => {}
            Due::Connect => {
                let route = self.backend.routing.node(node);
                let local = self.backend.local_addresses.get(&route.name);
                let addr = self.backend.links[node].address.next_attempt(&route.addr, local);
                self.actions.push(Action::Connect(node, addr));
            }
            Due::Heartbeat(sequence) => {
                let mut frame = Vec::with_capacity(40);
                let revision = self.backend.catalog_fetch.heartbeat_revision(node, self.backend.routing.revision());
                let link = self.backend.links.for_output(node);
                Heartbeat { sequence, revision, known: link.last_status.version() }.put(&mut frame);
                link.flow.note_heartbeat(sequence, self.env.now());
                link.outbox.put_urgent(&frame);
            }
        }
        due
    }
}
