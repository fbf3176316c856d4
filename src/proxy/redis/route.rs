//! Routes a request to its shard's lane, to a replica, to its client's dedicated connection, or into a wait queue.
//!
//! Invariant: a client's requests for a shard's leader are sent on its lanes in arrival order. Waiting (*parked*) requests are in one queue
//! per shard, and nothing else is sent on a lane while that queue is non-empty.

use crate::proxy::redis::Core;
use std::borrow::Cow;

use super::group::Server;
use super::link::{AnswerTo, Expected, Link, Stage, Use};
use super::request::{OWN, QUEUES};
use super::{NO_LINK, RedisShards, Request, Requests};
use crate::protocol::deadlines;
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::proxy::clients::{Actions, Answer, RequestKey, State};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{ClientId, Env, Outcome};

/// The maximum number of idle dedicated connections per server and protocol version.
const IDLE_LINKS_MAX: usize = 16;

impl RedisShards {
    /// The error text for a request that waited until its deadline.
    pub(super) fn not_sent(&self, request: &Request) -> String {
        let shard = &self.shards[request.shard.at()];
        let describe = |server: &Server, reason: Option<&str>| Some(format!("{}: {}", server.addr, reason?));
        let Some(leader) = shard.leader.map(|leader| &self.servers[leader]) else {
            let servers = shard.servers.iter().map(|server| &self.servers[*server]);
            let troubles = servers.filter_map(|server| describe(server, server.trouble.as_deref()));
            return errors::not_sent(&troubles.collect::<Vec<_>>().join(", "));
        };
        errors::not_sent(&describe(leader, leader.backoffs[usize::from(request.resp3)].reason()).unwrap_or_default())
    }

    /// Opens a connection for this protocol version, if there is none.
    fn want_lane(&mut self, server: usize, resp3: bool, env: &Env, actions: &mut Actions) {
        let it = &self.servers[server];
        if !self.servers[server].may_open(resp3, env.now()) {
            return;
        }
        if resp3 && it.supports_resp3() && it.lanes[1] == NO_LINK && self.lane_of(server, false).is_some() {
            self.open_lane(server, true, env, actions);
        }
    }

    /// Whether this read overtook an earlier, refused write of its client. If so, it is retried behind that write.
    pub(super) fn is_stale(&self, key: RequestKey, requests: &Requests) -> bool {
        let request = &requests[key];
        let ahead = |other: &RequestKey| {
            let other = &requests[*other];
            other.client == request.client && other.backend.refused && other.backend.sequence < request.backend.sequence
        };
        let is_of_leader = !request.write && !request.is_for_any() && !request.backend.own;
        is_of_leader && self.shards[request.shard.at()].parked.iter().flatten().any(ahead)
    }

    /// Whether an overdue request is only queued behind earlier ones that its server is still answering, or its own reply is arriving at
    /// the minimum rate for large replies.
    fn is_coming(&self, key: RequestKey, requests: &Requests, env: &Env) -> bool {
        let request = &requests[key];
        let link = match request.state {
            State::InFlight => self.links.get(request.backend.link),
            _ => self.backlogged_lane(key, requests, env),
        };
        link.is_some_and(|link| {
            let is_next = link.due.front().is_some_and(|next| next.due == AnswerTo::Request(request.id(key)));
            let restarted = link.heard + env.settings().limits.timeout(request.body().len());
            link.heard > request.accepted_at && env.now() < restarted
                || is_next && !request.deadline.with_grace(deadlines::for_bytes(link.input.len())).has_passed(env.now())
        })
    }

    /// The leader connection that a parked request waits for, if it has a backlog of unsent requests.
    fn backlogged_lane(&self, key: RequestKey, requests: &Requests, env: &Env) -> Option<&Link> {
        let request = &requests[key];
        let lane = self.shards[request.shard.at()].lanes[usize::from(request.resp3)];
        let is_backlogged = |link: &&Link| link.outbox.waiting_bytes() > env.settings().limits.link_bytes_max / 2;
        self.links.get(lane).filter(|_| !request.backend.own).filter(is_backlogged)
    }

    /// Sends a request, or parks it.
    #[inline]
    pub(super) fn dispatch(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        let shard = &self.shards[request.shard.at()];
        if request.is_for_any() && !shard.replicas.is_empty() {
            return self.dispatch_to_replica(core, key);
        }
        if request.backend.own {
            return self.dispatch_own(core, key);
        }
        let lane = shard.lanes[usize::from(request.resp3)];
        if lane == NO_LINK || !shard.parked[request.queue()].is_empty() {
            return self.park(core, key);
        }
        if self.links[lane].outbox.waiting_bytes() > core.env.settings().limits.link_bytes_max {
            return self.park(core, key);
        }
        self.send_on(core, lane, key);
    }

    /// Appends a request to a connection's output.
    #[inline]
    pub(super) fn send_on(&mut self, core: &mut Core, lane: usize, key: RequestKey) {
        let request = &mut core.requests[key];
        request.state = State::InFlight;
        request.backend.link = lane;
        let link = self.links.writer(lane);
        match &request.large {
            Some(large) => link.outbox.put_shared(large.clone()),
            None => link.outbox.put(&request.bytes),
        }
        let due = AnswerTo::Request(request.id(key));
        link.due.push_back(Expected { due, replies: request.backend.replies, end: link.outbox.position() });
    }

    fn dispatch_to_replica(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        let resp3 = request.resp3;
        let replicas = &self.shards[request.shard.at()].replicas;
        let server = replicas[(self.rng.next() % replicas.len() as u64) as usize];
        match self.lane_of(server, resp3) {
            Some(lane) => self.send_on(core, lane, key),
            None => {
                self.want_lane(server, resp3, &core.env, &mut core.actions);
                core.requests[key].require_level(ReadLevel::Strong);
                self.dispatch(core, key);
            }
        }
    }

    /// Queues a request until its shard's leader is available.
    fn park(&mut self, core: &mut Core, key: RequestKey) {
        let request = &mut core.requests[key];
        request.state = State::Waiting;
        let (shard, resp3, client, cost) = (request.shard.at(), request.resp3, request.client, request.body().len());
        self.shards[shard].parked[request.queue()].push(key);
        core.backpressure.add(&mut core.clients[client].backlog, 1, cost);
        if let Some(leader) = self.shards[shard].leader {
            // A request that only waits for buffer space is retried on the next tick.
            self.want_lane(leader, resp3, &core.env, &mut core.actions);
            if resp3 && !self.servers[leader].supports_resp3() {
                self.unserved_resp3.push(core.clients.reference(client));
            }
        }
    }

    /// Removes a parked request from its queue.
    pub(super) fn withdraw_parked(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        self.shards[request.shard.at()].parked[request.queue()].retain(|other| *other != key);
        unpark(core, key);
    }

    /// Dispatches a shard's parked requests in arrival order, once all listed answers are delivered. Those of an aborted pipeline fail.
    pub(super) fn release_parked(&mut self, core: &mut Core, shard: usize) {
        if core.has_answers() {
            self.recheck = true;
            return;
        }
        for queue in 0..QUEUES {
            let mut parked = std::mem::take(&mut self.shards[shard].parked[queue]);
            parked.sort_unstable_by_key(|key| core.requests[*key].backend.sequence);
            let mut parked = parked.into_iter();
            for key in parked.by_ref() {
                unpark(core, key);
                let request = &core.requests[key];
                if core.clients[request.client].order.is_aborted() && !matches!(request.answer, Answer::Block) {
                    self.fail(core, key, Outcome::TimedOut, &Cause::EarlierFailure.not_executed());
                    continue;
                }
                self.dispatch(core, key);
                // Requests on dedicated connections do not wait for each other.
                if queue != OWN && !self.shards[shard].parked[queue].is_empty() {
                    break;
                }
            }
            // If one was parked again, the rest queue behind it.
            self.shards[shard].parked[queue].extend(parked);
        }
    }

    /// Handles the requests of a lost connection. Reads are retried. Writes that the server may have received fail with an unknown outcome.
    pub(super) fn recover_lost(&mut self, core: &mut Core, key: usize) {
        let link = &mut self.links[key];
        let (due, pending) = (std::mem::take(&mut link.due), std::mem::take(&mut link.pending));
        let (sent, usage, server) = (link.outbox.sent_position(), link.usage, link.server);
        link.outbox.clear();
        link.input = Vec::new();
        if let Use::Own(Some(client)) = usage {
            lose_own(core, client, key);
        }
        if usage == Use::Feed {
            self.subscriptions.feeds.remove(key);
        }
        self.give_up_overtaken(core, due.iter(), sent);
        for expected in due {
            if let AnswerTo::Layout(number) = expected.due {
                self.learned.cancel(number, &mut core.clients);
            }
            let AnswerTo::Request(id) = expected.due else { continue };
            let Some(key) = core.requests.find(id) else { continue };
            let request = &core.requests[key];
            let may_be_done = request.write && expected.end <= sent;
            if may_be_done || request.is_guarded() {
                self.give_up(core, key, if may_be_done { Outcome::Unknown } else { Outcome::TimedOut });
            } else {
                self.repeat(core, key, server);
            }
        }
        for request in pending {
            self.park(core, request);
        }
    }

    /// Retries a read, or a request that was certainly not executed.
    pub(super) fn repeat(&mut self, core: &mut Core, key: RequestKey, server: usize) {
        core.env.stats().repeats.add(1);
        if core.requests[key].is_for_any() {
            self.mark_unfit(server, &core.env);
            let shard = core.requests[key].shard.at();
            self.shards[shard].replicas.retain(|it| *it != server);
            return self.dispatch(core, key);
        }
        self.park(core, key);
        self.recheck = true;
    }

    /// Parks a refused request ahead of all later ones, which the server may refuse too.
    pub(super) fn park_refused(&mut self, core: &mut Core, key: RequestKey) {
        let client = core.requests[key].client;
        self.park(core, key);
        core.requests[key].backend.refused = true;
        core.clients[client].backend.refused += 1;
    }

    /// Fails a client's refused requests that came before an executed one, because a retry would execute them out of order.
    pub(super) fn fail_overtaken(&mut self, core: &mut Core, client: ClientId, shard: usize, sequence: u64) {
        let parked = self.shards[shard].parked.iter().flatten().copied();
        let overtaken = parked.filter(|key| {
            let request = &core.requests[*key];
            request.client == client && request.backend.refused && request.backend.sequence < sequence
        });
        for key in overtaken.collect::<Vec<_>>() {
            self.withdraw_parked(core, key);
            self.fail(core, key, Outcome::TimedOut, &Cause::Overtaken.not_executed());
        }
    }

    /// Fails a request that has left its queue. A reply that arrives later is ignored.
    pub(super) fn give_up(&mut self, core: &mut Core, key: RequestKey, outcome: Outcome) {
        let request = &core.requests[key];
        let in_flight = request.state == State::InFlight;
        let text = match outcome {
            Outcome::Unknown => errors::OUTCOME_UNKNOWN.into(),
            _ if in_flight && !request.write => errors::READ_TIMED_OUT.into(),
            _ if self.backlogged_lane(key, &core.requests, &core.env).is_some() => {
                Cause::FullLink.not_executed().into()
            }
            _ => Cow::from(self.not_sent(request)),
        };
        self.fail(core, key, outcome, &text);
    }

    pub(super) fn fail(&mut self, core: &mut Core, key: RequestKey, outcome: Outcome, text: &str) {
        self.count_answer(core, key, outcome, 0);
        self.finish_with(core, key, format!("-{text}\r\n").into());
    }

    pub(super) fn expire_requests(&mut self, core: &mut Core) {
        let overdue = core.requests.select(|request| {
            let waits = matches!(request.state, State::Waiting | State::InFlight);
            let blocks = request.state == State::InFlight && matches!(request.answer, Answer::Block);
            waits && !blocks && request.deadline.has_passed(core.env.now())
        });
        let overdue: Vec<u64> = overdue.into_iter().map(|key| core.requests.id(key)).collect();
        for id in overdue {
            let Some(key) = core.requests.find(id).filter(|key| !self.is_coming(*key, &core.requests, &core.env))
            else {
                continue;
            };
            let request = &core.requests[key];
            let (own, client) = (request.backend.own, request.client);
            // A blocking command waits for a server as long as it would wait for an element.
            if let Some(is_over) = super::waits::is_over(request, &core.env) {
                if is_over {
                    self.end_own_wait(core, client, CancelHow::Timeout);
                }
                continue;
            }
            let outcome = match request.state {
                State::InFlight if request.write => Outcome::Unknown,
                _ => Outcome::TimedOut,
            };
            if request.state == State::Waiting {
                self.withdraw_anywhere(core, key);
            }
            self.give_up(core, key, outcome);
            if own && let Some(link) = core.clients.get(client).and_then(|client| client.backend.own) {
                self.give_up_link(core, link, &LinkError::Silent);
            }
        }
    }

    /// Removes an abandoned request from its queue.
    pub(super) fn withdraw_request(&mut self, core: &mut Core, key: RequestKey) {
        if core.requests[key].state == State::Waiting {
            self.withdraw_anywhere(core, key);
        }
    }

    /// Removes a waiting request from its shard's queue, or from the pending list of its dedicated connection.
    pub(super) fn withdraw_anywhere(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        let own = core.clients[request.client].backend.own.filter(|_| request.backend.own);
        match own.and_then(|own| self.links.get_mut(own)) {
            Some(link) if link.pending.contains(&key) => link.pending.retain(|other| *other != key),
            _ => self.withdraw_parked(core, key),
        }
    }

    /// Sends a request on its client's dedicated connection, which is opened if needed.
    fn dispatch_own(&mut self, core: &mut Core, key: RequestKey) {
        let request = &core.requests[key];
        let (shard, client, resp3) = (request.shard.at(), request.client, request.resp3);
        let can_serve = |leader: &usize| {
            self.lane_of(*leader, false).is_some() && (!resp3 || self.servers[*leader].supports_resp3())
        };
        let Some(leader) = self.shards[shard].leader.filter(can_serve) else { return self.park(core, key) };
        if matches!(request.answer, Answer::Exec(_)) {
            return self.dispatch_guarded(core, key, leader);
        }
        let own = core.clients[client].backend.own.filter(|own| {
            self.links.get(*own).is_some_and(|link| link.server == leader && link.stage != Stage::Closed)
        });
        let own = match own {
            Some(own) => own,
            None => {
                // Keys that were watched on another connection are no longer guarded.
                if let Some(other) = core.clients[client].backend.own {
                    self.give_up_link(core, other, &LinkError::Moved);
                }
                let idle = self.servers[leader].idle[usize::from(resp3)].pop();
                if idle.is_none() && !self.servers[leader].may_open(resp3, core.env.now()) {
                    return self.park(core, key);
                }
                let own = idle.unwrap_or_else(|| {
                    self.open_link(leader, Use::Own(Some(client)), resp3, &core.env, &mut core.actions)
                });
                self.links[own].usage = Use::Own(Some(client));
                core.clients[client].backend.own = Some(own);
                own
            }
        };
        if self.links[own].stage == Stage::Open {
            self.send_on(core, own, key);
        } else {
            self.links[own].pending.push(key);
        }
    }

    /// Sends a transaction on the connection that watches its keys. Fails it if that connection does not go to the current leader.
    fn dispatch_guarded(&mut self, core: &mut Core, key: RequestKey, leader: usize) {
        let own = core.clients[core.requests[key].client].backend.own;
        match own.and_then(|own| self.links.get(own)) {
            Some(link) if link.server == leader && link.stage == Stage::Open => {
                self.send_on(core, own.unwrap_or(NO_LINK), key)
            }
            _ => {
                self.finish_with(core, key, format!("-{}\r\n", errors::EXEC_UNGUARDED).into());
                if let Some(own) = own {
                    self.give_up_link(core, own, &LinkError::Moved);
                }
            }
        }
    }

    /// Returns a client's dedicated connection to the idle pool, or closes it.
    pub(super) fn release_own(&mut self, core: &mut Core, client: ClientId) {
        let client = &mut core.clients[client];
        let Some(own) = client.backend.own.take() else { return };
        let watched = std::mem::take(&mut client.backend.watching);
        let Some(link) = self.links.get_mut(own) else { return };
        let idle = &mut self.servers[link.server].idle[usize::from(link.resp3)];
        if link.is_usable() && link.due.is_empty() && idle.len() < IDLE_LINKS_MAX {
            link.usage = Use::Own(None);
            idle.push(own);
            if watched {
                self.links.writer(own).put_command(&["UNWATCH"], AnswerTo::Nothing);
            }
        } else {
            self.give_up_link(core, own, &LinkError::Moved);
        }
    }

    /// Closes the dedicated connections and feeds of a server that lost leadership.
    pub(super) fn close_own_links(&mut self, core: &mut Core, server: Option<usize>) {
        let Some(server) = server else { return };
        let is_of_clients = |usage| matches!(usage, Use::Own(_) | Use::Feed);
        for key in self.links.select(|link| link.server == server && is_of_clients(link.usage)) {
            self.leave_own_link(core, key);
        }
    }
}

/// Updates the counters for a request that has left its wait queue.
pub(super) fn unpark(core: &mut Core, key: RequestKey) {
    let request = &mut core.requests[key];
    let (client, cost) = (request.client, request.body().len());
    let client = &mut core.clients[client];
    client.backend.refused -= u32::from(std::mem::take(&mut request.backend.refused));
    core.backpressure.remove(&mut client.backlog, cost);
}

/// Handles the loss of a dedicated connection: the client's watched keys are no longer guarded.
fn lose_own(core: &mut Core, id: ClientId, link: usize) {
    let Some(client) = core.clients.get_mut(id).filter(|client| client.backend.own == Some(link)) else {
        return;
    };
    client.backend.own = None;
    if std::mem::take(&mut client.backend.watching) {
        client.session.transaction_mut().watch_failed();
    }
}
