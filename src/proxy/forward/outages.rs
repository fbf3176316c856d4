//! Tells an outage of a shard from an ordinary change of leader.
//!
//! After a short grace period, reads after `READONLY` may be stale. After a whole deadline, the shard is *down*. Replies are sent in order,
//! so each request for it would hold up all callers of a shared connection for another deadline. It therefore fails as soon as another
//! request waits behind it. A lone request still waits, so that clients that retry at once do not spin.
//!
//! Invariant: a request that fails early has had no effect, and no reachable replica could have answered it.

use std::collections::BTreeMap;
use std::time::Duration;

use super::accept::is_flush;
use super::read_order::Logging;
use super::request::PendingKind;
use super::{Core, RaftShards, Request};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::ReadLevel;
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::leaders::{ReplicaRoute, RoutingTable};
use crate::proxy::process::{ClientId, ClientRef, CommandClass, INTERNAL_CLIENT, Outcome, ShardIndex};
use crate::topology::Slot;

/// A transfer of leadership, or the failover after a crash, takes less time.
const GRACE: Duration = Duration::from_millis(200);

/// The shards without a reachable leader.
#[derive(Debug, Default)]
pub struct LeaderlessShards {
    /// When each was first found so.
    since: BTreeMap<ShardIndex, Moment>,
    /// Those that are down, sorted.
    down: Vec<ShardIndex>,
    /// The clients whose waiting requests have to be checked in this turn.
    held_up: Vec<ClientRef>,
}

impl LeaderlessShards {
    #[inline(never)]
    pub fn is_in_outage(&mut self, shard: ShardIndex, routing: &RoutingTable, now: Moment) -> bool {
        routing.leader_node(shard).is_none() && now.since(*self.since.entry(shard).or_insert(now)) >= GRACE
    }

    /// Looks at all shards, whether or not they have requests.
    pub fn observe(&mut self, routing: &RoutingTable, deadline: Duration, now: Moment) {
        self.forget_recovered(routing);
        for shard in routing.owners().filter(|shard| routing.leader_node(*shard).is_none()) {
            self.since.entry(shard).or_insert(now);
        }
        let lasting = self.since.iter().filter(|(_, since)| now.since(**since) >= deadline).map(|(shard, _)| *shard);
        // Deadlines are extended while a new leader applies its predecessor's slow commands.
        self.down = lasting.filter(|shard| !reachable_replicas(*shard, routing).any(|it| it.delayed)).collect();
    }

    pub fn forget_recovered(&mut self, routing: &RoutingTable) {
        self.since.retain(|shard, _| shard.at() < routing.shards().len() && routing.leader_node(*shard).is_none());
        self.down.retain(|shard| self.since.contains_key(shard));
    }

    #[inline]
    pub const fn has_down(&self) -> bool {
        !self.down.is_empty()
    }

    #[inline(never)]
    pub fn is_down(&self, shard: ShardIndex, routing: &RoutingTable) -> bool {
        self.down.binary_search(&shard).is_ok() && routing.leader_node(shard).is_none()
    }

    /// Whether a shard is down, and no replica knows a leader that only this proxy cannot reach.
    #[inline(never)]
    pub fn is_down_for_nodes(&self, shard: ShardIndex, routing: &RoutingTable) -> bool {
        self.is_down(shard, routing) && reachable_replicas(shard, routing).all(|it| it.follows.is_none())
    }

    /// Has a client checked at the end of the turn, because it may have requests behind one for a shard that is down.
    #[inline]
    pub fn check_later(&mut self, client: ClientRef) {
        if self.has_down() && client.id != INTERNAL_CLIENT {
            self.held_up.push(client);
        }
    }

    #[inline]
    pub const fn has_clients_to_check(&self) -> bool {
        !self.held_up.is_empty()
    }
}

fn reachable_replicas(shard: ShardIndex, routing: &RoutingTable) -> impl Iterator<Item = &ReplicaRoute> {
    routing.shard(shard).replicas.iter().filter(|replica| routing.node(replica.node).up)
}

impl Request {
    fn is_read(&self) -> bool {
        !self.write || self.class == CommandClass::Read || self.backend.read.logging == Logging::Yes
    }

    /// Whether it has had no effect, needs a leader, and is not meant to wait.
    fn may_fail_early(&self) -> bool {
        let is_blocking = self.class == CommandClass::Blocking
            || self.backend.kind.is_blocking()
            || self.backend.kind == PendingKind::Listen;
        let is_weak_read = self.is_read() && (self.level != ReadLevel::Strong || self.fallback.is_some());
        let is_internal = matches!(self.answer, Answer::Batch(_) | Answer::Backend);
        let may_have_effect = self.backend.outcome_unknown && !planted::is(Bug::SentWriteFailsEarly);
        !is_blocking && !is_weak_read && !is_internal && !may_have_effect && !self.command.id().may_run_orphaned()
    }
}

impl RaftShards {
    /// A participant of a new cross-shard request that is down. The request then waits here, because at its coordinator it could no
    /// longer fail early.
    pub(super) fn down_participant(&self, request: &Request) -> Option<ShardIndex> {
        if !self.leaderless.has_down() || !request.may_fail_early() {
            return None;
        }
        let mut slots = if is_flush(request.command.id()) { Slot::all().collect() } else { Vec::new() };
        request.parsed_body().put_slots(request.selection, &mut Vec::new(), &mut slots);
        let mut shards = slots.into_iter().filter_map(|slot| self.nodes.routing.owner(slot));
        shards.find(|shard| self.leaderless.is_down_for_nodes(*shard, &self.nodes.routing))
    }

    /// If this proxy reaches no replica of the participant, the coordinator still may. A lone request is then sent after a short wait.
    #[inline]
    pub(super) fn awaits_participant(&self, request: &Request, now: Moment) -> bool {
        request.backend.down_participant.is_some_and(|shard| {
            let is_confirmed = reachable_replicas(shard, &self.nodes.routing).next().is_some();
            self.leaderless.is_down_for_nodes(shard, &self.nodes.routing)
                && (is_confirmed || now.since(request.accepted_at) < GRACE)
        })
    }

    fn is_unservable(&self, request: &Request, now: Moment) -> bool {
        // A follower may still reach the leader.
        let has_reader =
            || !request.needs_leader() && !self.leaderless.is_down_for_nodes(request.shard, &self.nodes.routing);
        self.leaderless.is_down(request.shard, &self.nodes.routing) && !has_reader()
            || self.awaits_participant(request, now)
    }

    /// Fails the requests for shards that are down, where they hold up others.
    #[cold]
    pub(super) fn fail_early(&mut self, core: &mut Core) {
        for client in std::mem::take(&mut self.leaderless.held_up) {
            while core.clients.find(client).is_some()
                && let Some(key) = self.next_to_fail(core, client.id)
            {
                let shard = core.requests[key].shard;
                core.env.stats().early_failures.add(1);
                self.give_up(core, key, Outcome::TimedOut);
                self.reopen_queue(core, client.id, shard);
            }
            // Their delivery may send further requests.
            if core.clients.find(client).is_some_and(|client| client.has_listed_answers()) {
                self.leaderless.check_later(client);
            }
        }
    }

    /// Only the first waiting request of a queue counts. If that has to wait, so do the replies behind it.
    fn next_to_fail(&self, core: &Core, id: ClientId) -> Option<RequestKey> {
        let client = &core.clients[id];
        if client.backlog.is_empty() {
            return None;
        }
        client.backend.queues.iter().filter_map(|queue| queue.waiting()).find(|key| {
            let request = &core.requests[*key];
            self.is_unservable(request, core.env.now()) && request.may_fail_early() && holds_up_another(core, *key)
        })
    }
}

fn holds_up_another(core: &Core, key: RequestKey) -> bool {
    let request = &core.requests[key];
    let parent = core.parent_of(key);
    let is_push = |it: &Request| it.state == State::Ready && it.body().starts_with(b">");
    let mut behind = core.requests.chain_from(core.requests[parent].next.some());
    !core.clients[request.client].input().is_empty() || behind.any(|key| !is_push(&core.requests[key]))
}
