//! Plain RESP on a node's port, for inspecting one node and for clients that want no proxy. Redirects are returned to the client,
//! nothing is retried, and each request addresses one shard.
//!
//! The client-facing code is [`Frontend`], as in a proxy. `backend` connects it to this node's replicas, without I/O. `send_queue` keeps
//! each client's requests in order, `waits` handles blocking stream reads, and `sockets` does the I/O. None of this is allocated
//! until the first such client connects.

mod backend;
mod send_queue;
mod sockets;
#[cfg(test)]
mod tests;
mod waits;

use std::sync::Arc;

pub use backend::{Clients, NodeFacts};
pub use sockets::OwnPort;

use crate::net::{Allocator, Clock};
use crate::protocol::outage::OutageErrors;
use crate::protocol::resp::request::Limits;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{
    AccessControl, ClientMemory, HealthTimes, OrderLimit, Process, ServerState, ServerStats, Settings, Shared,
    WorkerLimits, WorkerStats, client_id_base,
};
use crate::topology::SessionId;

/// Unanswered requests above which a client is no longer read.
const PIPELINE_DEPTH_MAX: u32 = 16_384;
/// Unread reply bytes above which a client is no longer read.
const OUTPUT_BYTES_MAX: usize = 64 << 20;

fn new_clients(
    server_state: Arc<ServerState>,
    access: AccessControl,
    clock: &Clock,
    session: SessionId,
    constant: ServerStats,
) -> Clients {
    let stats = Arc::new(WorkerStats::default());
    let constant = ServerStats {
        version: env!("CARGO_PKG_VERSION").to_owned(),
        process: "node".to_owned(),
        process_id: std::process::id(),
        system_bytes: crate::net::cgroup::machine_memory_bytes(),
        executable: std::env::current_exe().map(|path| path.display().to_string()).unwrap_or_default(),
        clients_max: crate::net::descriptors::limit().unwrap_or(u32::MAX.into()),
        ..constant
    };
    let mut process = Process::new(vec![Arc::clone(&stats)], constant, clock.clone());
    process.access = access;
    // These clients can keep the main thread from its ticks, at which the node would return free pages.
    process.client_memory = Arc::new(ClientMemory::new(None, |_| Allocator::purge()));
    process.client_id_base = client_id_base((session.0 >> 64) as u64, 1);
    let process = Arc::new(process);
    let limits = WorkerLimits {
        pipeline_depth_max: PIPELINE_DEPTH_MAX,
        output_bytes_max: OUTPUT_BYTES_MAX,
        output_bytes_hard_max: OUTPUT_BYTES_MAX,
        ..WorkerLimits::default()
    };
    let settings = Settings {
        limits,
        request_limits: Limits::default(),
        order: Some(OrderLimit::OFF),
        outage_errors: OutageErrors::default(),
        health: HealthTimes::default(),
        zone: None,
        name: String::new(),
        workers: 1,
        seed: 0,
        session,
    };
    let mut clients = Frontend::new(settings, Shared { stats, process, server_state }, clock.now());
    clients.tick(clock.now(), clock.wall());
    clients
}
