//! The slots and redirects that this proxy shows to Redis Cluster clients.

use std::ops::RangeInclusive;

use super::backend::Backend;
use super::router::Router;
use crate::protocol::command::CommandSpec;
use crate::protocol::resp::request::Args;
use crate::proxy::process::{ClientId, ClusterMap};
use crate::topology::slot::redis_cluster_slot;

impl<B: Backend> Router<B> {
    /// The slots for which a cluster client sends its requests to this proxy.
    pub fn own_cluster_slots(&self, id: ClientId) -> Option<RangeInclusive<usize>> {
        self.cluster_map_for(id)?.own_ports().slots.clone()
    }

    /// The error that sends a cluster client's write from the replica port to its master's data port. As in Redis, a write without keys
    /// is not redirected.
    pub(super) fn redirect_to_master(&self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Option<String> {
        let session = &self.core.clients[id].session;
        if !session.is_read_only() || !self.core.env.server_state().cluster.is_enabled() {
            return None;
        }
        let slot = redis_cluster_slot(args.get(spec.key_positions(args).next()?));
        let address = self.cluster_map_for(id)?.own().master.address();
        self.core.env.stats().replica_redirects.add(1);
        Some(format!("MOVED {slot} {address}"))
    }

    fn cluster_map_for(&self, id: ClientId) -> Option<ClusterMap> {
        let roster = self.backend.roster(self.core.env.now())?;
        let process = self.core.env.process();
        let state = self.core.env.server_state();
        let local = self.core.clients[id].local_ip();
        let own =
            state.own_machine.entry(&state.cluster, &process.constant.run_id, process.is_draining(), local, roster);
        Some(ClusterMap::new(&state.cluster, &own, local, roster, &[]))
    }
}
