//! Matches a server's replies to requests, and handles refusals.

use bytes::Bytes;

use super::advertised::{CachedInfo, Resp3, advertise};
use super::group::first_line;
use super::group::roles::{ServerRole, history_of_info, run_of_info};
use super::link::{AnswerTo, Stage, Use};
use super::pubsub::recount_subscribers;
use super::read_order::list_answer;
use super::refusal::{ServerRefusal, refuses_connection};
use super::waits::prepare_retry;
use super::{Core, RedisShards};
use crate::protocol::errors;
use crate::protocol::internal::frame::{ReadLevel, RefusalReason};
use crate::protocol::prose::login_refusal;
use crate::protocol::resp::reply_scan::{integer, is_error};
use crate::proxy::clients::RequestKey;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::Outcome;

impl RedisShards {
    fn cluster_node_error(&mut self, server: usize) -> String {
        let addr = &self.servers[server].addr;
        let shard = &self.shards[self.servers[server].shard].config.name;
        let text = format!(
            "ERR server {addr} of shard {shard} is a node of a Redis Cluster, which a file of Redis shards cannot name"
        );
        if self.servers[server].trouble.as_ref() != Some(&text) {
            tracing::error!("{text}");
            self.servers[server].trouble = Some(text.clone());
        }
        format!("-{text}\r\n")
    }

    /// Handles a complete reply. Returns the request that the frontend must answer with it, if any.
    #[inline(always)]
    pub fn receive_reply(
        &mut self,
        core: &mut Core,
        key: usize,
        body: &[u8],
        large: Option<&Bytes>,
    ) -> Result<Option<RequestKey>, LinkError> {
        let link = &mut self.links[key];
        let Some(expected) = link.due.front_mut() else {
            return self.receive_message(core, key, body, large).map(|()| None);
        };
        if expected.replies > 1 {
            expected.replies -= 1;
            if link.queue_error.is_none() && ServerRefusal::of(body).is_some() {
                link.queue_error = Some(body.to_vec());
            }
            // Queued commands never return an array, so this can only be the reply to the `ROLE` before `MULTI`.
            link.demoted |= matches!(ServerRole::parse(body), Some(ServerRole::Replica { .. }));
            return Ok(None);
        }
        let due = expected.due;
        link.due.pop_front();
        let mut answered = None;
        if let AnswerTo::Request(id) = due {
            let (queue_error, demoted) = (link.queue_error.take(), std::mem::take(&mut link.demoted));
            let transaction_refused = queue_error.filter(|_| body.starts_with(b"-EXECABORT"));
            answered = core.requests.find(id).filter(|&request| match &transaction_refused {
                _ if demoted => self.receive_error(core, request, key, ServerRefusal::READ_ONLY, body),
                Some(error) => self.receive_error(core, request, key, error, body),
                None if body[0] == b'-' => self.receive_error(core, request, key, body, body),
                None => self.receive_answer(core, request, key, body),
            });
        } else {
            self.receive_own_answer(core, key, due, body)?;
        }
        if let Some(link) =
            self.links.get_mut(key).filter(|link| (link.draining || link.leaving) && link.due.is_empty())
        {
            link.draining = false;
            self.recheck = true;
            if link.leaving {
                self.give_up_link(core, key, &LinkError::Moved);
            }
        }
        Ok(answered)
    }

    /// Handles the reply to a command that the proxy itself sent.
    fn receive_own_answer(&mut self, core: &mut Core, key: usize, due: AnswerTo, body: &[u8]) -> Result<(), LinkError> {
        match due {
            AnswerTo::Request(..) | AnswerTo::Alive(_) | AnswerTo::Nothing => return Ok(()),
            AnswerTo::Auth if is_error(body) => {
                return Err(LinkError::Goodbye(login_refusal(&first_line(body)).to_owned()));
            }
            AnswerTo::Auth => return Ok(()),
            AnswerTo::Hello if is_error(body) => {
                // Servers without `HELLO` each use their own error text.
                if refuses_connection(body) || ServerRefusal::of(body).is_some() {
                    return Err(LinkError::Goodbye(first_line(body)));
                }
                self.learn_resp3(core, key, Resp3::Refused(first_line(body)));
                self.recheck = true;
                return Err(LinkError::Moved);
            }
            AnswerTo::Hello => self.learn_resp3(core, key, Resp3::Supported),
            AnswerTo::Select if is_error(body) => {
                if !refuses_connection(body) && ServerRefusal::of(body).is_none() {
                    let pool = self.servers[self.links[key].server].shard;
                    self.refuse_database(core, pool, first_line(body));
                }
                return Err(LinkError::Goodbye(first_line(body)));
            }
            AnswerTo::Select => return Ok(()),
            // An old or restrictive server may reject this command, which is fine unless it refuses the whole connection.
            AnswerTo::Id if refuses_connection(body) => {
                return Err(LinkError::Goodbye(first_line(body)));
            }
            AnswerTo::Id => self.links[key].remote_id = integer(body).unwrap_or(0),
            AnswerTo::Role(asked) => self.receive_role(core, key, asked, body)?,
            AnswerTo::Identity | AnswerTo::Run | AnswerTo::Watched if refuses_connection(body) => {
                return Err(LinkError::Goodbye(first_line(body)));
            }
            AnswerTo::Run => {
                self.links[key].run = run_of_info(body);
                self.links[key].history = history_of_info(body);
                return Ok(());
            }
            AnswerTo::Identity => {
                // A busy server refuses `INFO`, but is still the same.
                if let Some(run) = run_of_info(body) {
                    self.links[key].run = Some(run);
                    self.links[key].history = history_of_info(body);
                }
                self.servers[self.links[key].server].info = CachedInfo::of_reply(body, core.env.now());
                advertise(&self.servers, core.env.server_state());
                return Ok(());
            }
            AnswerTo::Watched => {
                let server = self.links[key].server;
                self.servers[server].watched = body.to_vec();
                return Ok(());
            }
            AnswerTo::Layout(number) => {
                // A busy server may know the command, but cannot answer now.
                if ServerRefusal::of(body).is_some() {
                    self.mark_unfit(self.links[key].server, &core.env);
                    self.learned.cancel(number, &mut core.clients);
                } else {
                    self.learned.receive_reply(number, body, &mut core.clients, core.env.now());
                }
                return Ok(());
            }
        }
        let link = &mut self.links[key];
        let is_handshake_done = !link
            .due
            .iter()
            .any(|e| matches!(e.due, AnswerTo::Auth | AnswerTo::Hello | AnswerTo::Id | AnswerTo::Role(_)));
        if link.stage == Stage::Handshake && is_handshake_done {
            link.stage = Stage::Open;
            self.recheck = true;
            let (server, resp3) = (link.server, link.resp3);
            let pending = std::mem::take(&mut link.pending);
            if self.servers[server].lanes[0] != key {
                self.servers[server].backoffs[usize::from(resp3)].opened();
            }
            for request in pending {
                self.send_on(core, key, request);
            }
            if self.links[key].usage == Use::Feed {
                self.begin_feed(core, key);
            }
            // The client for which it was opened may no longer need it.
            if matches!(self.links[key].usage, Use::Own(Some(client)) if core.clients.get(client).is_none_or(|it| it.backend.own.is_none()))
            {
                self.give_up_link(core, key, &LinkError::Moved);
            }
        }
        Ok(())
    }

    /// Records a server's reply to `HELLO 3` on this connection.
    fn learn_resp3(&mut self, core: &mut Core, key: usize, resp3: Resp3) {
        self.servers[self.links[key].server].resp3 = resp3;
        // These include the clients that wait for this result.
        core.clients.wake_postponed();
    }

    /// Handles an error reply about the request or the server. `error` is the error to classify, and `body` is the reply for the client.
    /// Returns whether the frontend must deliver that.
    fn receive_error(&mut self, core: &mut Core, key: RequestKey, link: usize, error: &[u8], body: &[u8]) -> bool {
        let Some(refusal) = ServerRefusal::of(error) else {
            if self.is_for_leader_after_all(core, key, link, error) {
                self.dispatch(core, key);
                return false;
            }
            return self.receive_answer(core, key, link, body);
        };
        let (server, request) = (self.links[link].server, &core.requests[key]);
        let is_beside_leader = request.is_for_any() && self.shards[request.shard.at()].leader != Some(server);
        if refusal == ServerRefusal::Busy && !is_beside_leader {
            return self.receive_answer(core, key, link, body);
        }
        self.receive_refusal(core, key, link, refusal, is_beside_leader, body);
        false
    }

    /// Retries a request that a server has not executed, or fails it if that is not safe.
    fn receive_refusal(
        &mut self,
        core: &mut Core,
        key: RequestKey,
        link: usize,
        refusal: ServerRefusal,
        is_beside_leader: bool,
        body: &[u8],
    ) {
        let server = self.links[link].server;
        let shard = core.requests[key].shard.at();
        let reason =
            if refusal == ServerRefusal::NotLeader { RefusalReason::NotLeader } else { RefusalReason::Loading };
        core.env.stats().retries(reason).add(1);
        if refusal == ServerRefusal::Cluster {
            let error = self.cluster_node_error(server);
            return self.replace_answer(core, key, link, error);
        }
        if is_beside_leader && refusal != ServerRefusal::NotLeader {
            return self.repeat(core, key, server);
        }
        if self.shards[shard].leader == Some(server) {
            self.doubt(shard, &core.env);
            self.servers[server].role = None;
        }
        if refusal == ServerRefusal::WaitEnded {
            self.give_up_link(core, link, &LinkError::Moved);
            return match prepare_retry(&mut core.requests[key], body, &core.env) {
                Ok(()) => self.park_refused(core, key),
                Err(reply) => self.finish_with(core, key, reply),
            };
        }
        // Only this server has the `WATCH` state, and it is no longer the leader.
        if core.requests[key].is_guarded() {
            self.replace_answer(core, key, link, format!("-{}\r\n", errors::EXEC_UNGUARDED));
            return self.give_up_link(core, link, &LinkError::Moved);
        }
        if let Some(link) = self.links.get_mut(link).filter(|link| link.usage == Use::Shared) {
            link.draining = true;
        }
        self.park_refused(core, key);
    }

    /// Whether a replica lacks a script or function that its leader may have. Replicas get those late, or never.
    fn is_for_leader_after_all(&mut self, core: &mut Core, key: RequestKey, link: usize, error: &[u8]) -> bool {
        let is_unknown = error.starts_with(b"-NOSCRIPT ") || error.starts_with(b"-ERR Function not found");
        let request = &mut core.requests[key];
        let leader = self.shards[request.shard.at()].leader;
        let is_of_replica = is_unknown && request.is_for_any() && leader != Some(self.links[link].server);
        if is_of_replica {
            request.require_level(ReadLevel::Strong);
        }
        is_of_replica
    }

    fn replace_answer(&mut self, core: &mut Core, key: RequestKey, link: usize, error: String) {
        if self.receive_answer(core, key, link, error.as_bytes()) {
            list_answer(core, key, error.into());
        }
    }

    /// Counts the reply to a request. Returns whether the frontend must deliver it as it is.
    #[inline]
    fn receive_answer(&mut self, core: &mut Core, key: RequestKey, link: usize, body: &[u8]) -> bool {
        if core.clients[core.requests[key].client].backend.refused > 0 && self.is_stale(key, &core.requests) {
            self.park_refused(core, key);
            return false;
        }
        let outcome = if is_error(body) { Outcome::Error } else { Outcome::Ok };
        self.count_answer(core, key, outcome, body.len());
        let request = &core.requests[key];
        let (shard, client, sequence) = (request.shard.at(), request.client, request.backend.sequence);
        if !request.write {
            self.count_read(shard, self.links[link].server, &core.env);
        }
        if core.clients[client].backend.refused > 0 {
            self.fail_overtaken(core, client, shard, sequence);
        }
        // `PUBSUB` is routed like a write.
        if body[0] == b'*'
            && core.requests[key].write
            && let Some(corrected) = recount_subscribers(core, key, body)
        {
            self.finish_with(core, key, corrected);
            return false;
        }
        !core.requests[key].backend.own || self.finish_own(core, key, body)
    }

    #[inline]
    pub(super) fn count_answer(&mut self, core: &mut Core, key: RequestKey, outcome: Outcome, reply_bytes: usize) {
        let request = &core.requests[key];
        let stats = &self.shards[request.shard.at()].stats;
        stats.latencies(request.class, outcome).record(core.env.now().since(request.accepted_at));
        core.note_if_slow(self, key, reply_bytes, |request| request.body().into());
    }
}
