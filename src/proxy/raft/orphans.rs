//! Task queue requests whose shard has no leader. The proxy also sends them to a replica, in case the task queue may run without a quorum.
//!
//! The request keeps waiting for a leader meanwhile. The replica's reply is used only if the request is still waiting when it arrives.

use std::collections::BTreeMap;
use std::time::Duration;

use super::RaftShards;
use super::request::PendingKind;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::stats::metrics::Outcome;
use crate::frontend::{Frontend, ShardMap};
use crate::net::Moment;
use crate::protocol::command::{CommandId, resolve};
use crate::protocol::internal::frame::{FrameError, Kind, put_numbered, split_numbered};
use crate::protocol::internal::orphan::OrphanRequest;
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;

/// The retry intervals after an empty reply, and after no reply.
const ASK_AGAIN: Duration = Duration::from_millis(50);
const ASK_ANEW: Duration = Duration::from_secs(1);
/// Larger requests only wait for a leader.
const REQUEST_BYTES_MAX: usize = 192 << 10;

/// The earliest retry time of each request that was sent to a replica, by request ID.
pub type OrphanRequests = BTreeMap<u64, Moment>;

impl Frontend<RaftShards> {
    /// Sends all task queue requests that wait for a leader to a replica.
    pub(super) fn ask_orphans(&mut self) {
        self.backend.orphan_requests.retain(|_, again| *again > self.now);
        let routing = &self.backend.routing;
        if self.requests.used() == 0 || self.backend.shards().all(|shard| routing.leader_node(shard).is_some()) {
            return;
        }
        let is_of_queues = |id| matches!(id, CommandId::TaskTake | CommandId::TaskRelease | CommandId::TaskGet);
        self.requests.select(|it| is_of_queues(it.command.id())).into_iter().for_each(|key| self.ask_orphan(key));
    }

    /// Sends one request to a replica, if it waits for a leader.
    fn ask_orphan(&mut self, key: RequestKey) {
        let id = self.requests.id(key);
        let Some(node) = self.orphan_for(key).filter(|_| !self.backend.orphan_requests.contains_key(&id)) else {
            return;
        };
        let request = &self.requests[key];
        let question =
            OrphanRequest { database: request.selection.database, resp3: request.resp3, request: request.body() }
                .encoded();
        self.backend.links[node.at()].outbox.put_with(|out| put_numbered(out, Kind::Orphan, id, &question));
        self.backend.orphan_requests.insert(id, self.now + ASK_ANEW);
        self.mark_node(node);
    }

    /// Chooses the reachable replica with the lowest ID, so that all proxies on one side of a partition use the same one. If several of the
    /// request's shards have no leader, picks one at random.
    fn orphan_for(&mut self, key: RequestKey) -> Option<NodeIndex> {
        let (is_waiting, request, mut spans) = (self.waits_for_leader(key), &self.requests[key], Vec::new());
        parse_array(request.body(), &mut spans)
            .ok()
            .filter(|()| is_waiting && request.body().len() <= REQUEST_BYTES_MAX)?;
        let (args, routing) = (Args::new(request.body(), &spans), &self.backend.routing);
        let shards = resolve(args).ok()?.slots(args, request.selection).filter_map(|slot| routing.owner(slot));
        let replicas =
            |shard| routing.shard(shard).replicas.iter().filter(|it| routing.node(it.node).up).min_by_key(|it| it.id);
        let nodes: Vec<NodeIndex> = shards
            .filter(|shard| routing.leader_node(*shard).is_none())
            .filter_map(|shard| Some(replicas(shard)?.node))
            .collect();
        (!nodes.is_empty()).then(|| nodes[self.backend.rng.below(nodes.len())])
    }

    fn waits_for_leader(&self, key: RequestKey) -> bool {
        let request = &self.requests[key];
        match &self.clients[request.client].backend.wait_cross_shard {
            Some(wait) => wait.may_be_answered(key),
            None => {
                // A leader that has lost its quorum keeps its proposals until it learns their outcome.
                let is_stuck =
                    request.state == State::Handed && self.backend.routing.leader_node(request.shard).is_none();
                (request.state == State::Waiting || is_stuck)
                    && matches!(request.backend.kind, PendingKind::Command | PendingKind::Block)
            }
        }
    }

    /// Handles a replica's reply.
    pub(super) fn take_orphan_answer(&mut self, payload: &[u8]) -> Result<(), FrameError> {
        let (id, reply) = split_numbered(payload)?;
        self.backend.orphan_requests.insert(id, self.now + ASK_AGAIN);
        let Some(key) = self.requests.find(id).filter(|key| !reply.is_empty() && self.waits_for_leader(*key)) else {
            return Ok(());
        };
        let (client, shard) = (self.requests[key].client, self.requests[key].shard);
        if self.clients[client].backend.wait_cross_shard.is_some() {
            self.end_wait_cross_shard(client, reply);
            return Ok(());
        }
        if self.requests[key].state == State::Handed {
            self.came_back(key);
        }
        let gone = self.given_up_wait(key);
        self.leave_queue(key);
        self.count_answer(key, Outcome::Ok);
        self.release_write_id(key);
        self.finish(key, reply, None);
        self.reopen_queue(client, shard);
        gone.into_iter().for_each(|gone| self.tell_gone(gone));
        Ok(())
    }
}
