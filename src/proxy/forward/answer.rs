//! Replies from nodes: updates the request's queue, and builds the reply for the client.

use std::borrow::Cow;

use bytes::Bytes;

use super::orphans::waits_for_leader;
use super::read_order::Logging;
use super::request::PendingKind;
use super::straying::Verdict;
use super::write_ids::large_replies::LARGE_REPLY_BYTES;
use super::{RaftShards, Request, all_keys};
use crate::planted::{self, Bug};
use crate::protocol::command::{ASK_AGAIN, CommandId, Merge};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::{FrameError, ReadLevel, RefusalReason, ReplyHead, split_numbered};
use crate::protocol::internal::{coverage, split};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::search;
use crate::proxy::clients::{Answer, Recourse, RequestKey, State};
use crate::proxy::frontend::{Frontend, Merged};
use crate::proxy::process::{ClientId, CommandClass, NodeIndex, Outcome, ReplyRoom};
use crate::topology::{LogIndex, Slot};

impl Frontend<RaftShards> {
    pub(crate) fn receive_reply(&mut self, node: NodeIndex, head: ReplyHead, body: &[u8], large: Option<Bytes>) {
        let Some(key) = self.find_in_flight(node, head.id, body.len()) else { return };
        if body.len() >= LARGE_REPLY_BYTES {
            let room = self.room_for(key, body.len(), Recourse::Retry);
            if room != ReplyRoom::Now {
                return self.drop_reply(key, head, body.len(), room);
            }
        }
        if !self.accept_reply(key, node, body) {
            return;
        }
        let request = &self.requests[key];
        let (client, shard) = (request.client, request.shard);
        let is_too_large = request.backend.kind == PendingKind::AllKeys
            && !self.backend.searches.admit_part(&request.answer, body.len());
        if self.clients[client].session.listens() {
            self.track(key, node, head);
        }
        let reply = if is_too_large {
            Cow::Owned(format!("-{}\r\n", search::errors::TOO_LARGE).into())
        } else {
            self.unwrap_reply(key, body)
        };
        let large =
            large.filter(|_| matches!(reply, Cow::Borrowed(_))).map(|large| large.slice(body.len() - reply.len()..));
        let may_send = self.complete_request(key, node, head.index, &reply);
        if self.finish(key, &reply) {
            self.answer(key, &reply, large);
        }
        if may_send {
            self.reopen_queue(client, shard);
        }
    }

    /// Handles a reply for which there was no memory. Its request is sent again, or gets an error.
    #[cold]
    fn drop_reply(&mut self, key: RequestKey, head: ReplyHead, bytes: usize, room: ReplyRoom) {
        let node = self.requests[key].backend.node;
        if let Some(error) = self.miss_reply(key, bytes, room) {
            self.receive_reply(node, head, format!("-{error}\r\n").as_bytes(), None);
        }
    }

    /// Handles the end of a reply that was not kept.
    pub(crate) fn receive_skipped_reply(&mut self, node: NodeIndex, head: ReplyHead, bytes: usize) {
        if let Some(key) = self.find_in_flight(node, head.id, bytes) {
            let room = self.room_for(key, bytes, Recourse::Lost);
            self.drop_reply(key, head, bytes, room);
        }
    }

    /// The request that a node's reply of this size belongs to, unless it no longer waits for that node.
    #[inline]
    pub fn find_in_flight(&mut self, node: NodeIndex, id: u64, bytes: usize) -> Option<RequestKey> {
        let found = self.requests.find(id).filter(|key| self.is_in_flight_to(*key, node));
        if found.is_none() {
            self.backend.large_replies.add_late(bytes);
        }
        found
    }

    /// Whether a reply answers its request. If not, the request is sent again.
    #[inline]
    pub fn accept_reply(&mut self, key: RequestKey, node: NodeIndex, body: &[u8]) -> bool {
        if self.requests[key].backend.kind == PendingKind::Block
            && let Some(request) = body.strip_prefix(ASK_AGAIN)
        {
            self.ask_again(key, node, request);
            return false;
        }
        self.end_in_flight(key);
        !(self.requests[key].is_in_chain() && self.requeue_if_void(key, body))
    }

    /// Returns the reply in the form that the client expects. If it is borrowed, it is the end of `body`.
    #[inline]
    pub fn unwrap_reply<'a>(&mut self, key: RequestKey, body: &'a [u8]) -> Cow<'a, [u8]> {
        let request = &self.requests[key];
        if request.class == CommandClass::Blocking && request.backend.kind == PendingKind::Transaction {
            self.note_grant(key, body);
        }
        if body.len() >= LARGE_REPLY_BYTES {
            self.backend.large_replies.add(&self.requests[key], body.len());
        }
        let kind = self.requests[key].backend.kind;
        match kind {
            PendingKind::AllKeys if all_keys::note_covered(&mut self.requests, key, body).is_some() => {
                without_slots(body).into()
            }
            // An error for a panic or for lack of memory replaces the whole reply, with its slots.
            PendingKind::AllKeys if !is_error(body) => unexpected_reply().into(),
            PendingKind::Split(parts) => merge_split(body, parts.merge).into(),
            _ => body.into(),
        }
    }

    /// Counts a reply that was read at the log index `index`, and removes its request from its queue. Returns whether that queue may be able to send again.
    #[inline]
    pub fn complete_request(&mut self, key: RequestKey, node: NodeIndex, index: LogIndex, body: &[u8]) -> bool {
        self.release_write_id(key);
        let (client_id, shard) = (self.requests[key].client, self.requests[key].shard);
        let outcome = if is_error(body) {
            self.backend.shard_stats[shard.at()].failed.add(errors::failure_in(body).is_some().into());
            Outcome::Error
        } else {
            Outcome::Ok
        };
        self.backend.routing.merge_applied(shard, node, index);
        self.count_answer(key, outcome);
        self.note_if_slow(key, body.len(), original_request);
        let client = &mut self.clients[client_id];
        // Any other hold is on another part of the same request.
        if self.requests[key].backend.holds && client.backend.held == 1 {
            client.backend.queues.iter_mut().for_each(|queue| queue.progress().note_reply(self.env.now()));
        }
        let at = client.backend.queue_at(shard);
        client.backend.queues[at].note_reply(&mut self.requests, key, index, self.env.now())
    }

    /// Ends a request that has left its queue. Returns whether the frontend must deliver the reply, which is not so for the backend's own requests.
    #[inline]
    pub fn finish(&mut self, key: RequestKey, body: &[u8]) -> bool {
        let request = &self.requests[key];
        let (client, is_wait) = (request.client, matches!(request.backend.kind, PendingKind::Block));
        let (holds, is_cross_shard) =
            (request.backend.holds, matches!(request.backend.kind, PendingKind::CrossShard { .. }));
        if is_wait || is_cross_shard {
            self.require_strong_reads(client);
        }
        if holds {
            self.release(key);
        }
        if is_wait {
            self.forget_wait(client);
            self.note_grant(key, body);
        }
        match (&self.requests[key].answer, self.requests[key].backend.kind) {
            (Answer::Backend, PendingKind::Cancel { .. }) => self.finish_cancel(key),
            (Answer::Backend, _) => self.stage_answered(key, body),
            _ => return true,
        }
        false
    }

    /// Like [`Self::finish`], for a reply that the backend has made itself.
    pub(super) fn finish_with(&mut self, key: RequestKey, reply: Vec<u8>) {
        if self.finish(key, &reply) {
            self.answer_later(key, reply);
        }
    }

    /// Makes a client's next read of each shard `strong`. The client has written to shards whose log indexes it does not know, or has
    /// popped an element that reveals other clients' writes, and its reads must see those writes.
    pub(super) fn require_strong_reads(&mut self, client_id: ClientId) {
        let client = &mut self.clients[client_id].backend;
        client.needs_strong_reads = true;
        if planted::is(Bug::FirstReadsWeak) {
            client.needs_strong_reads = false;
        }
        client.queues.iter_mut().for_each(|queue| queue.require_strong_read(client.needs_strong_reads));
    }

    /// Counts a reply in the metrics of its shard and, for a read, of the node that served it.
    pub(super) fn count_answer(&mut self, key: RequestKey, outcome: Outcome) {
        let request = &self.requests[key];
        let shard = &self.backend.shard_stats[request.shard.at()];
        shard.latencies(request.class, outcome).record(self.env.now().since(request.accepted_at));
        let is_read = !request.write || request.backend.read.logging == Logging::Yes;
        if is_read && matches!(outcome, Outcome::Ok | Outcome::Error) {
            self.count_read(request.shard.at(), request.backend.node);
        }
    }

    fn count_read(&mut self, shard: usize, node: NodeIndex) {
        let it = &mut self.backend;
        if let Some((_, stats)) = it.read_stats[shard].iter().find(|(n, _)| *n == node) {
            return stats.reads.add(1);
        }
        let names = (it.routing.shards()[shard].name.clone(), it.routing.node(node).name.clone());
        let stats = self.env.stats().add_reads(names.0, names.1);
        stats.reads.add(1);
        it.read_stats[shard].push((node, stats));
    }

    /// Continues a request whose parts are all answered, or merges their replies.
    pub(super) fn finish_parts(&mut self, parent: RequestKey) -> Option<Merged> {
        if all_keys::needs_another_round(&self.requests, parent, self.env.now()) {
            self.enqueue_round(parent);
            if self.requests[parent].scatter_mut().missing > 0 {
                return None;
            }
        }
        let left = self.requests[parent].backend.all_keys.as_ref().map_or(0, |all_keys| all_keys.slots_left());
        if let Some(run) = self.backend.searches.end_step(parent) {
            self.continue_search(parent, run, left);
            return None;
        }
        if matches!(self.requests[parent].command.id(), CommandId::FlushAll | CommandId::FlushDb) {
            self.env.server_state().indexes.poll_soon();
        }
        let mut merged = self.merge_parts(parent, |part| !part.backend.probe || is_error(part.body()));
        all_keys::report_uncovered(&mut merged, left);
        Some(merged)
    }

    /// Handles a replica's reply to a task queue request whose shard has no leader.
    pub(crate) fn receive_orphan_answer(&mut self, payload: &[u8]) -> Result<(), FrameError> {
        let (id, reply) = split_numbered(payload)?;
        self.backend.orphan_requests.note_reply(id, self.env.now());
        let waits = |key: &RequestKey| waits_for_leader(*key, &self.requests, &self.clients, &self.backend.routing);
        let Some(key) = self.requests.find(id).filter(|key| !reply.is_empty() && waits(key)) else {
            return Ok(());
        };
        let (client, shard) = (self.requests[key].client, self.requests[key].shard);
        if self.clients[client].backend.wait_cross_shard.is_some() {
            self.end_wait_cross_shard(client, reply);
            return Ok(());
        }
        if self.requests[key].state == State::InFlight {
            self.end_in_flight(key);
        }
        let gone = self.given_up_wait(key);
        self.leave_queue(key);
        self.count_answer(key, Outcome::Ok);
        self.release_write_id(key);
        self.finish_with(key, reply.into());
        self.reopen_queue(client, shard);
        gone.into_iter().for_each(|gone| self.tell_gone(gone));
        Ok(())
    }

    /// Whether the reply to a request in a chain is void, so that the request was requeued and will be sent again.
    #[inline(never)]
    fn requeue_if_void(&mut self, key: RequestKey, reply: &[u8]) -> bool {
        let (client_id, shard) = (self.requests[key].client, self.requests[key].shard);
        let client = &mut self.clients[client_id].backend;
        let at = client.queue_at(shard);
        let verdict = client.queues[at].judge_reply(&mut self.requests, key, reply, self.env.now());
        if verdict == Verdict::Valid {
            return false;
        }
        // The reply is cached, so no attempt under this write ID can take effect.
        self.release_write_id(key);
        let request = &mut self.requests[key];
        (request.backend.outcome_unknown, request.backend.is_guarded) = (false, false);
        if verdict == Verdict::Strayed {
            self.prepare_rerun(key);
        } else {
            self.env.stats().repeated_behind_strays.add(1);
        }
        self.reopen_queue(client_id, shard);
        true
    }

    /// Turns a call that has strayed into a cross-shard transaction, at its position in the queue.
    fn prepare_rerun(&mut self, key: RequestKey) {
        self.count_stray(key);
        self.unlog(key);
        let request = &mut self.requests[key];
        request.make_cross_shard();
        request.attach_source_early(self.backend.enabled_level);
        if request.slot.is_none() {
            request.slot = Slot::all().next();
            self.clients[request.client].backend.checked_at = u64::MAX;
        }
    }
}

/// Reconstructs a request as its client sent it.
pub fn original_request(request: &Request) -> Cow<'_, [u8]> {
    if let Some(request) = crate::proxy::features::without_additions(request) {
        return request.into();
    }
    match request.backend.kind {
        PendingKind::Split(_) => {
            let mut joined = Vec::new();
            split::join(request.body(), &mut Vec::new(), &mut joined);
            joined.into()
        }
        PendingKind::AllKeys => without_slots(request.body()).into(),
        _ => request.body().into(),
    }
}

fn unexpected_reply() -> Vec<u8> {
    let mut reply = Vec::new();
    ReplyWriter::new(&mut reply, false).error(errors::UNEXPECTED_REPLY);
    reply
}

/// Strips the covered slots from the front of a reply.
fn without_slots(body: &[u8]) -> &[u8] {
    coverage::split(body).map_or(body, |(_, reply)| reply)
}

/// Merges the replies to the parts of a split command.
fn merge_split(replies: &[u8], merge: Merge) -> Vec<u8> {
    let mut merged = Vec::new();
    if split::merge(replies, merge, &mut merged).is_err() {
        merged = unexpected_reply();
    }
    merged
}

/// The error text for a request that has failed.
pub fn failure_text(outcome: Outcome, request: &Request, has_leader: bool, cause: Cause) -> Cow<'static, str> {
    let is_logged = request.backend.read.logging == Logging::Yes;
    let shortage = if request.backend.refused == Some(RefusalReason::TooLong) {
        errors::WORKING_MEMORY
    } else {
        errors::DISK_FULL
    };
    let text = match outcome {
        Outcome::Error if request.is_transaction() => return errors::exec_abort(shortage).into(),
        Outcome::Error => shortage,
        // A cross-shard read goes through the log, so it is flagged as a write.
        _ if request.write && request.class == CommandClass::Read && !is_logged => {
            return cause.read_timed_out().into();
        }
        Outcome::Unknown if !is_logged => errors::OUTCOME_UNKNOWN,
        _ if request.write && !is_logged => return cause.not_executed().into(),
        _ if has_leader || request.state == State::InFlight => return cause.read_timed_out().into(),
        _ if request.level == ReadLevel::Any && !is_logged => errors::NOT_FRESH,
        _ => errors::NO_LEADER_TO_READ,
    };
    text.into()
}
