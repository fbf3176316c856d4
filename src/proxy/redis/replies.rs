//! Parses server replies, matches them to requests, and handles refusals.

use bytes::Bytes;

use super::advertised::{CachedInfo, Resp3, advertise};
use super::group::first_line;
use super::group::roles::{ServerRole, run_of_info};
use super::link::{AnswerTo, Link, Stage, Use};
use super::refusal::{ServerRefusal, refuses_connection};
use super::waits::prepare_retry;
use super::{RedisFrontend, RedisShards};
use crate::protocol::errors;
use crate::protocol::internal::frame::{ReadLevel, RefusalReason};
use crate::protocol::prose::login_refusal;
use crate::protocol::resp::reply_scan::{integer, is_error};
use crate::proxy::clients::{KEPT_BYTES_MAX, Outbox, RequestKey, room_behind};
use crate::proxy::frontend::Frontend;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{COPY_BYTES_MAX, NodeIndex, Outcome};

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
}

impl Frontend<RedisShards> {
    pub fn node_data(&mut self, node: NodeIndex, bytes: &[u8]) {
        let key = node.at();
        let Some(link) = self.backend.links.get_mut(key) else { return };
        if matches!(link.stage, Stage::Opening | Stage::Closed) {
            return;
        }
        link.heard = self.env.now();
        if link.input.is_empty() {
            match self.receive_replies(key, bytes, None) {
                Ok(parsed) => self.keep_rest(key, &bytes[parsed..]),
                Err(reason) => self.give_up_link(key, &reason),
            }
            return;
        }
        link.input.extend_from_slice(bytes);
        self.parse_kept_if_due(key);
    }

    /// The buffer into which the rest of a large reply can be read directly.
    #[inline]
    pub fn node_room(&mut self, node: NodeIndex) -> Option<&mut Vec<u8>> {
        let link = self.backend.links.get_mut(node.at())?;
        room_behind(&mut link.input, link.scan.bytes_min())
    }

    /// Handles bytes that were read into that buffer.
    pub fn node_read_on(&mut self, node: NodeIndex) {
        if let Some(link) = self.backend.links.get_mut(node.at()) {
            link.heard = self.env.now();
            self.parse_kept_if_due(node.at());
        }
    }

    fn parse_kept_if_due(&mut self, key: usize) {
        let Some(link) = self.backend.links.get_mut(key) else { return };
        if link.input.len() >= link.scan.bytes_min() {
            let input = std::mem::take(&mut link.input);
            self.parse_kept(key, input);
        }
        let kept = self.backend.links.get(key).map_or(0, |link| link.input.len());
        if kept > self.env.settings().limits.reply_bytes_max {
            self.give_up_link(key, &LinkError::Socket("a reply is too long".to_owned()));
        }
    }

    /// Processes buffered input, which starts with a reply that was incomplete.
    fn parse_kept(&mut self, key: usize, mut input: Vec<u8>) {
        if input.len() <= KEPT_BYTES_MAX {
            let parsed = self.receive_replies(key, &input, None);
            match parsed {
                Ok(parsed) => {
                    input.drain(..parsed);
                    match self.backend.links.get_mut(key) {
                        Some(link) if !input.is_empty() => link.input = input,
                        _ => self.clients.recycle(input),
                    }
                }
                Err(reason) => self.give_up_link(key, &reason),
            }
            return;
        }
        // Large replies are shared, not copied.
        let input = Bytes::from(input);
        match self.receive_replies(key, &input, Some(&input)) {
            // There is no other reference to the bytes, so this does not copy.
            Ok(0) => {
                if let Some(link) = self.backend.links.get_mut(key) {
                    link.input = Vec::from(input);
                }
            }
            Ok(parsed) => {
                let rest = input.slice(parsed..);
                drop(input);
                self.keep_rest(key, &rest);
            }
            Err(reason) => self.give_up_link(key, &reason),
        }
    }

    fn keep_rest(&mut self, key: usize, rest: &[u8]) {
        if rest.is_empty() {
            return;
        }
        let mut buffer = self.clients.take_buffer();
        if let Some(link) = self.backend.links.get_mut(key) {
            // Reserve the announced size, but only in proportion to the bytes actually received.
            let wanted = link.scan.bytes_min().min(rest.len().saturating_mul(16)).max(rest.len());
            buffer.reserve(wanted);
            buffer.extend_from_slice(rest);
            link.input = buffer;
        }
    }

    fn receive_replies(&mut self, key: usize, buffer: &[u8], shared: Option<&Bytes>) -> Result<usize, LinkError> {
        let mut parsed = 0;
        while parsed < buffer.len() {
            let Some(link) = self.backend.links.get_mut(key).filter(|link| link.stage != Stage::Closed) else {
                return Ok(buffer.len());
            };
            let rest = &buffer[parsed..];
            let end = link.scan.end(rest).map_err(|bad| LinkError::Socket(bad.to_string()))?;
            let Some(end) = end else { break };
            // Ignore push messages, which this connection did not ask for.
            if rest[0] != b'>' {
                let large = shared.filter(|_| end > COPY_BYTES_MAX).map(|shared| shared.slice(parsed..parsed + end));
                if let Some(request) = self.receive_reply(key, &rest[..end], large.as_ref())? {
                    self.answer(request, &rest[..end], large);
                }
                self.deliver_answers();
            }
            parsed += end;
        }
        Ok(parsed)
    }

    /// Handles a complete reply. Returns the request that the frontend must answer with it, if any.
    #[inline(always)]
    fn receive_reply(
        &mut self,
        key: usize,
        body: &[u8],
        large: Option<&Bytes>,
    ) -> Result<Option<RequestKey>, LinkError> {
        let link = &mut self.backend.links[key];
        let Some(expected) = link.due.front_mut() else { return self.receive_message(key, body, large).map(|()| None) };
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
            answered = self.requests.find(id).filter(|&request| match &transaction_refused {
                _ if demoted => self.receive_error(request, key, ServerRefusal::READ_ONLY, body),
                Some(error) => self.receive_error(request, key, error, body),
                None if body[0] == b'-' => self.receive_error(request, key, body, body),
                None => self.receive_answer(request, key, body),
            });
        } else {
            self.receive_own_answer(key, due, body)?;
        }
        if let Some(link) =
            self.backend.links.get_mut(key).filter(|link| (link.draining || link.leaving) && link.due.is_empty())
        {
            link.draining = false;
            self.backend.recheck = true;
            if link.leaving {
                self.give_up_link(key, &LinkError::Moved);
            }
        }
        Ok(answered)
    }

    /// Handles the reply to a command that the proxy itself sent.
    fn receive_own_answer(&mut self, key: usize, due: AnswerTo, body: &[u8]) -> Result<(), LinkError> {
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
                self.learn_resp3(key, Resp3::Refused(first_line(body)));
                self.backend.recheck = true;
                return Err(LinkError::Moved);
            }
            AnswerTo::Hello => self.learn_resp3(key, Resp3::Supported),
            AnswerTo::Select if is_error(body) => {
                if !refuses_connection(body) && ServerRefusal::of(body).is_none() {
                    let pool = self.backend.servers[self.backend.links[key].server].shard;
                    self.refuse_database(pool, first_line(body));
                }
                return Err(LinkError::Goodbye(first_line(body)));
            }
            AnswerTo::Select => return Ok(()),
            // An old or restrictive server may reject this command, which is fine unless it refuses the whole connection.
            AnswerTo::Id if refuses_connection(body) => {
                return Err(LinkError::Goodbye(first_line(body)));
            }
            AnswerTo::Id => self.backend.links[key].remote_id = integer(body).unwrap_or(0),
            AnswerTo::Role(asked) => self.receive_role(key, asked, body)?,
            AnswerTo::Identity | AnswerTo::Run | AnswerTo::Watched if refuses_connection(body) => {
                return Err(LinkError::Goodbye(first_line(body)));
            }
            AnswerTo::Run => {
                self.backend.links[key].run = run_of_info(body);
                return Ok(());
            }
            AnswerTo::Identity => {
                // A busy server refuses `INFO`, but is still the same.
                if let Some(run) = run_of_info(body) {
                    self.backend.links[key].run = Some(run);
                }
                self.backend.servers[self.backend.links[key].server].info = CachedInfo::of_reply(body, self.env.now());
                advertise(&self.backend.servers, self.env.server_state());
                return Ok(());
            }
            AnswerTo::Watched => {
                let server = self.backend.links[key].server;
                self.backend.servers[server].watched = body.to_vec();
                return Ok(());
            }
            AnswerTo::Layout(number) => {
                // A busy server may know the command, but cannot answer now.
                if ServerRefusal::of(body).is_some() {
                    self.backend.mark_unfit(self.backend.links[key].server, &self.env);
                    self.backend.learned.cancel(number, &mut self.clients);
                } else {
                    self.backend.learned.receive_reply(number, body, &mut self.clients, self.env.now());
                }
                return Ok(());
            }
        }
        let link = &mut self.backend.links[key];
        let is_handshake_done = !link
            .due
            .iter()
            .any(|e| matches!(e.due, AnswerTo::Auth | AnswerTo::Hello | AnswerTo::Id | AnswerTo::Role(_)));
        if link.stage == Stage::Handshake && is_handshake_done {
            link.stage = Stage::Open;
            self.backend.recheck = true;
            let (server, resp3) = (link.server, link.resp3);
            let pending = std::mem::take(&mut link.pending);
            if self.backend.servers[server].lanes[0] != key {
                self.backend.servers[server].backoffs[usize::from(resp3)].opened();
            }
            for request in pending {
                self.send_on(key, request);
            }
            if self.backend.links[key].usage == Use::Feed {
                self.begin_feed(key);
            }
            if is_unwanted(&self.backend.links[key], self) {
                self.give_up_link(key, &LinkError::Moved);
            }
        }
        Ok(())
    }

    /// Records a server's reply to `HELLO 3` on this connection.
    fn learn_resp3(&mut self, key: usize, resp3: Resp3) {
        self.backend.servers[self.backend.links[key].server].resp3 = resp3;
        // These include the clients that wait for this result.
        self.clients.wake_postponed();
    }

    /// Handles an error reply about the request or the server. `error` is the error to classify, and `body` is the reply for the client.
    /// Returns whether the frontend must deliver that.
    fn receive_error(&mut self, key: RequestKey, link: usize, error: &[u8], body: &[u8]) -> bool {
        let Some(refusal) = ServerRefusal::of(error) else {
            if self.is_for_leader_after_all(key, link, error) {
                self.dispatch(key);
                return false;
            }
            return self.receive_answer(key, link, body);
        };
        let (server, request) = (self.backend.links[link].server, &self.requests[key]);
        let is_beside_leader = request.is_for_any() && self.backend.shards[request.shard.at()].leader != Some(server);
        if refusal == ServerRefusal::Busy && !is_beside_leader {
            return self.receive_answer(key, link, body);
        }
        self.receive_refusal(key, link, refusal, is_beside_leader, body);
        false
    }

    /// Retries a request that a server has not executed, or fails it if that is not safe.
    fn receive_refusal(
        &mut self,
        key: RequestKey,
        link: usize,
        refusal: ServerRefusal,
        is_beside_leader: bool,
        body: &[u8],
    ) {
        let server = self.backend.links[link].server;
        let shard = self.requests[key].shard.at();
        let reason =
            if refusal == ServerRefusal::NotLeader { RefusalReason::NotLeader } else { RefusalReason::Loading };
        self.env.stats().retries(reason).add(1);
        if refusal == ServerRefusal::Cluster {
            let error = self.backend.cluster_node_error(server);
            return self.replace_answer(key, link, error);
        }
        if is_beside_leader && refusal != ServerRefusal::NotLeader {
            return self.repeat(key, server);
        }
        if self.backend.shards[shard].leader == Some(server) {
            self.backend.doubt(shard, &self.env);
            self.backend.servers[server].role = None;
        }
        if refusal == ServerRefusal::WaitEnded {
            self.give_up_link(link, &LinkError::Moved);
            return match prepare_retry(&mut self.requests[key], body, &self.env) {
                Ok(()) => self.park_refused(key),
                Err(reply) => self.finish_with(key, reply),
            };
        }
        // Only this server has the `WATCH` state, and it is no longer the leader.
        if self.requests[key].is_guarded() {
            self.replace_answer(key, link, format!("-{}\r\n", errors::EXEC_UNGUARDED));
            return self.give_up_link(link, &LinkError::Moved);
        }
        if let Some(link) = self.backend.links.get_mut(link).filter(|link| link.usage == Use::Shared) {
            link.draining = true;
        }
        self.park_refused(key);
    }

    /// Whether a replica lacks a script or function that its leader may have. Replicas get those late, or never.
    fn is_for_leader_after_all(&mut self, key: RequestKey, link: usize, error: &[u8]) -> bool {
        let is_unknown = error.starts_with(b"-NOSCRIPT ") || error.starts_with(b"-ERR Function not found");
        let request = &mut self.requests[key];
        let leader = self.backend.shards[request.shard.at()].leader;
        let is_of_replica = is_unknown && request.is_for_any() && leader != Some(self.backend.links[link].server);
        if is_of_replica {
            request.require_level(ReadLevel::Strong);
        }
        is_of_replica
    }

    fn replace_answer(&mut self, key: RequestKey, link: usize, error: String) {
        if self.receive_answer(key, link, error.as_bytes()) {
            self.answer_later(key, error.into());
        }
    }

    /// Counts the reply to a request. Returns whether the frontend must deliver it as it is.
    #[inline]
    fn receive_answer(&mut self, key: RequestKey, link: usize, body: &[u8]) -> bool {
        if self.clients[self.requests[key].client].backend.refused > 0 && self.backend.is_stale(key, &self.requests) {
            self.park_refused(key);
            return false;
        }
        let outcome = if is_error(body) { Outcome::Error } else { Outcome::Ok };
        self.count_answer(key, outcome, body.len());
        let request = &self.requests[key];
        let (shard, client, sequence) = (request.shard.at(), request.client, request.backend.sequence);
        if !request.write {
            self.backend.count_read(shard, self.backend.links[link].server, &self.env);
        }
        if self.clients[client].backend.refused > 0 {
            self.fail_overtaken(client, shard, sequence);
        }
        // `PUBSUB` is routed like a write.
        if body[0] == b'*'
            && self.requests[key].write
            && let Some(corrected) = self.recount_subscribers(key, body)
        {
            self.finish_with(key, corrected);
            return false;
        }
        !self.requests[key].backend.own || self.finish_own(key, body)
    }

    #[inline]
    pub(super) fn count_answer(&mut self, key: RequestKey, outcome: Outcome, reply_bytes: usize) {
        let request = &self.requests[key];
        let stats = &self.backend.shards[request.shard.at()].stats;
        stats.latencies(request.class, outcome).record(self.env.now().since(request.accepted_at));
        self.note_if_slow(key, reply_bytes, |request| request.body().into());
    }

    pub const fn has_dirty_nodes(&self) -> bool {
        self.backend.links.has_dirty()
    }

    pub fn dirty_nodes(&mut self) -> Vec<NodeIndex> {
        self.backend.links.take_dirty()
    }

    pub fn reuse_dirty_nodes(&mut self, list: Vec<NodeIndex>) {
        self.backend.links.reuse_dirty(list);
    }

    pub fn node_output(&self, node: NodeIndex) -> &Outbox {
        self.backend.links.get(node.at()).map_or(&self.backend.no_output, |link| &link.outbox)
    }

    pub fn node_sent(&mut self, node: NodeIndex, count: usize) {
        if let Some(link) = self.backend.links.get_mut(node.at()) {
            link.outbox.advance(count);
        }
    }
}

/// Whether the client for which a connection was opened no longer needs it.
fn is_unwanted(link: &Link, frontend: &RedisFrontend) -> bool {
    matches!(link.usage, Use::Own(Some(client)) if frontend.clients.get(client).is_none_or(|it| it.backend.own.is_none()))
}
