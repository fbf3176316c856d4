//! Task queue requests whose shard has no leader. The proxy also sends them to a replica, in case the task queue may run without a quorum.
//!
//! The request keeps waiting for a leader meanwhile. The replica's reply is used only if the request is still waiting when it arrives.

use std::collections::BTreeMap;
use std::time::Duration;

use super::request::PendingKind;
use super::{Clients, Request, Requests};
use crate::net::Moment;
use crate::protocol::command::resolve;
use crate::protocol::internal::frame::{Kind, put_numbered};
use crate::protocol::internal::orphan::OrphanRequest;
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::proxy::clients::{RequestKey, State};
use crate::proxy::leaders::{Links, RoutingTable};
use crate::proxy::process::NodeIndex;
use crate::random::Random;

/// The retry intervals after an empty reply, and after no reply.
const RETRY_AFTER_REPLY: Duration = Duration::from_millis(50);
const RETRY_AFTER_SILENCE: Duration = Duration::from_secs(1);
/// Larger requests only wait for a leader.
const REQUEST_BYTES_MAX: usize = 192 << 10;

/// The earliest retry time of each request that was sent to a replica, by request ID.
#[derive(Debug, Default)]
pub struct OrphanRequests(BTreeMap<u64, Moment>);

impl OrphanRequests {
    /// Sends all task queue requests that wait for a leader to a replica.
    pub fn send(
        &mut self,
        requests: &Requests,
        clients: &Clients,
        routing: &RoutingTable,
        links: &mut Links,
        rng: &mut Random,
        now: Moment,
    ) {
        self.0.retain(|_, again| *again > now);
        if requests.used() == 0 || routing.owners().all(|shard| routing.leader_node(shard).is_some()) {
            return;
        }
        let all = requests.select(|it| it.command.id().may_run_orphaned());
        for key in all.into_iter().filter(|key| waits_for_leader(*key, requests, clients, routing)) {
            let (id, request) = (requests.id(key), &requests[key]);
            let Some(node) = replica_for(request, routing, rng).filter(|_| !self.0.contains_key(&id)) else { continue };
            let (database, resp3) = (request.selection.database, request.resp3);
            let payload = OrphanRequest { database, resp3, request: request.body() }.encoded();
            links.send(node, |out| put_numbered(out, Kind::Orphan, id, &payload));
            self.0.insert(id, now + RETRY_AFTER_SILENCE);
        }
    }

    pub fn note_reply(&mut self, id: u64, now: Moment) {
        self.0.insert(id, now + RETRY_AFTER_REPLY);
    }
}

/// Chooses the reachable replica with the lowest ID, so that all proxies on one side of a partition use the same one. If several of the
/// request's shards have no leader, picks one at random.
fn replica_for(request: &Request, routing: &RoutingTable, rng: &mut Random) -> Option<NodeIndex> {
    let mut spans = Vec::new();
    parse_array(request.body(), &mut spans).ok().filter(|()| request.body().len() <= REQUEST_BYTES_MAX)?;
    let args = Args::new(request.body(), &spans);
    let shards = resolve(args).ok()?.slots(args, request.selection).filter_map(|slot| routing.owner(slot));
    let replicas =
        |shard| routing.shard(shard).replicas.iter().filter(|it| routing.node(it.node).up).min_by_key(|it| it.id);
    let nodes: Vec<NodeIndex> = shards
        .filter(|shard| routing.leader_node(*shard).is_none())
        .filter_map(|shard| Some(replicas(shard)?.node))
        .collect();
    (!nodes.is_empty()).then(|| nodes[rng.below(nodes.len())])
}

pub fn waits_for_leader(key: RequestKey, requests: &Requests, clients: &Clients, routing: &RoutingTable) -> bool {
    let request = &requests[key];
    match &clients[request.client].backend.wait_cross_shard {
        Some(wait) => wait.may_be_answered(key),
        None => {
            // A leader that has lost its quorum keeps its proposals until it learns their outcome.
            let is_stuck = request.state == State::InFlight && routing.leader_node(request.shard).is_none();
            (request.state == State::Waiting || is_stuck)
                && matches!(request.backend.kind, PendingKind::Command | PendingKind::Block)
        }
    }
}
