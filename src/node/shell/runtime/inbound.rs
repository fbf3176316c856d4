//! Accepted connections from proxies, nodes and operators: their start, their end, and their frames that need only the runtime.

use std::sync::Arc;
use std::time::Duration;

use super::connection_task::{ConnectionTask, Transfer};
use super::{Node, SharedNode, handshake, load_reports, proxy_link, roster};
use crate::net::Moment;
use crate::net::tls::Stream;
use crate::node::workers::ConnectionId;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::{FrameError, Heartbeat, Kind, split_numbered};
use crate::topology::NodeName;

impl Node {
    pub fn handle_frame(&mut self, key: ConnectionId, kind: Kind, payload: &[u8]) -> Result<(), FrameError> {
        let (now, wall) = (self.clock.now(), self.clock.wall());
        match kind {
            Kind::Heartbeat => {
                let heartbeat = Heartbeat::decode(payload)?;
                proxy_link::handle_heartbeat(&self.supervisor, &mut self.connections, key, heartbeat, now);
            }
            Kind::Proxy => proxy_link::handle_report(&mut self.connections, key, payload)?,
            Kind::Load => load_reports::store(&mut self.connections, key, payload, now)?,
            Kind::Roster => roster::tell(&mut self.connections, key, payload, now),
            Kind::Reach => roster::tell_reach(&self.connections, key, now),
            Kind::Clients => roster::forward(&self.connections, key, payload, now)?,
            Kind::Memory => {
                proxy_link::handle_memory_request(&mut self.supervisor, &self.connections, key, payload, now, wall)?
            }
            Kind::Catalog if planted::is(Bug::PushedCatalogAdopted) => self.handle_catalog(split_numbered(payload)?.1),
            _ => return Err(FrameError::Malformed("out-of-place")),
        }
        Ok(())
    }

    pub fn connection_closed(&mut self, key: ConnectionId) {
        self.connections.remove(key);
    }

    /// Sends the replicas' status to the proxies, if it has changed.
    pub fn announce_status(&mut self, now: Moment) {
        if self.supervisor.take_status_change() {
            proxy_link::push_status(&self.supervisor, &mut self.connections, now);
        }
    }

    /// Whether a peer that should send heartbeats has been silent for longer than this.
    pub fn has_silent_peer(&self, silence_max: Duration, now: Moment) -> bool {
        let heard = self.connections.nodes_heard();
        let is_silent = |peer: &NodeName| {
            let last = self.supervisor.catalog().and_then(|catalog| heard.get(&catalog.nodes.get(peer)?.incarnation?));
            last.is_none_or(|last| now.since(*last) > silence_max)
        };
        self.supervisor.heartbeat_peers().any(is_silent)
    }
}

/// Runs the handshake, and then gives the connection a task of its own. Returns the connection if it turns into a bulk transfer.
pub async fn serve_link(shared: &SharedNode, stream: Stream) -> std::io::Result<Option<(Arc<Stream>, Transfer)>> {
    let stream = Arc::new(stream.map_socket(|socket| shared.borrow().threads.adopt(socket))?);
    let handshake::Accepted { dialect, level, incarnation, rest } = handshake::accept(shared, &stream).await?;
    let task = {
        let node = &mut *shared.borrow_mut();
        let (outlet, from) = (node.engines().open(dialect, level), stream.socket().peer_addr().ok());
        let task = ConnectionTask::new(Arc::clone(&stream), node.engines().clone(), Arc::clone(&outlet));
        let task = task.with_input(rest, node.clock.clone());
        node.connections.insert(outlet, from.map(|address| address.ip()), incarnation);
        if level < node.cluster_level().demanded() {
            // The feature level was raised after the handshake.
            node.part_with_older();
        }
        node.threads.spawn(task.run(node.threads.yields()))
    };
    Ok(task.await?.map(|transfer| (stream, transfer)))
}
