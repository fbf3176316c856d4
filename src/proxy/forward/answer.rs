//! Replies from nodes: updates the request's queue, and builds the reply for the client.

use std::borrow::Cow;

use super::dispatch::{is_in_flight_to, leave_queue};
use super::orphans::waits_for_leader;
use super::read_order::Logging;
use super::request::PendingKind;
use super::straying::Verdict;
use super::write_ids::large_replies::LARGE_REPLY_BYTES;
use super::{Core, RaftShards, Request, all_keys};
use crate::planted::{self, Bug};
use crate::protocol::command::{ASK_AGAIN, Merge, Route, by_id, command_of};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::{FrameError, ReadLevel, RefusalReason, split_numbered};
use crate::protocol::internal::{coverage, split};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::request_of;
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::process::{ClientId, CommandClass, NodeIndex, Outcome};
use crate::proxy::routing::count_stray;
use crate::topology::{LogIndex, Slot};

impl RaftShards {
    /// The request that a node's reply of this size belongs to, unless it no longer waits for that node.
    #[inline]
    pub fn find_in_flight(&mut self, core: &mut Core, node: NodeIndex, id: u64, bytes: usize) -> Option<RequestKey> {
        let found = core.requests.find(id).filter(|key| is_in_flight_to(core, *key, node));
        if found.is_none() {
            self.large_replies.add_late(bytes);
        }
        found
    }

    /// Whether a reply answers its request. If not, the request is sent again.
    #[inline]
    pub fn accept_reply(&mut self, core: &mut Core, key: RequestKey, node: NodeIndex, body: &[u8]) -> bool {
        if core.requests[key].backend.kind == PendingKind::Block
            && let Some(request) = body.strip_prefix(ASK_AGAIN)
        {
            self.ask_again(core, key, node, request);
            return false;
        }
        self.end_in_flight(core, key);
        !(core.requests[key].is_in_chain() && self.requeue_if_void(core, key, body))
    }

    /// Returns the reply in the form that the client expects. If it is borrowed, it is the end of `body`.
    #[inline]
    pub fn unwrap_reply<'a>(&mut self, core: &mut Core, key: RequestKey, body: &'a [u8]) -> Cow<'a, [u8]> {
        let request = &core.requests[key];
        if request.class == CommandClass::Blocking && request.backend.kind == PendingKind::Transaction {
            self.note_grant(core, key, body);
        }
        if body.len() >= LARGE_REPLY_BYTES {
            self.large_replies.add(&core.requests[key], body.len());
        }
        let kind = core.requests[key].backend.kind;
        match kind {
            PendingKind::AllKeys if all_keys::note_covered(&mut core.requests, key, body).is_some() => {
                without_slots(body).into()
            }
            // An error for a panic or for lack of memory replaces the whole reply, with its slots.
            PendingKind::AllKeys if !is_error(body) => unexpected_reply().into(),
            PendingKind::Split(parts) => merge_split(body, parts.merge).into(),
            _ => body.into(),
        }
    }

    /// Counts a reply that was read at the log index `index`, and removes its request from its queue. Returns whether
    /// that queue may be able to send again.
    #[inline]
    pub fn complete_request(
        &mut self,
        core: &mut Core,
        key: RequestKey,
        node: NodeIndex,
        index: LogIndex,
        body: &[u8],
    ) -> bool {
        self.release_write_id(core, key);
        let (client_id, shard) = (core.requests[key].client, core.requests[key].shard);
        let outcome = if is_error(body) {
            self.nodes.stats_of(shard).failed.add(errors::failure_in(body).is_some().into());
            Outcome::Error
        } else {
            Outcome::Ok
        };
        self.nodes.routing.merge_applied(shard, node, index);
        self.count_answer(core, key, outcome);
        core.note_if_slow(self, key, body.len(), original_request);
        let client = &mut core.clients[client_id];
        // Any other hold is on another part of the same request.
        if core.requests[key].backend.holds && client.backend.held == 1 {
            client.backend.queues.iter_mut().for_each(|queue| queue.progress().note_reply(core.env.now()));
        }
        let at = client.backend.queue_at(shard);
        client.backend.queues[at].note_reply(&mut core.requests, key, index, core.env.now())
    }

    /// Ends a request that has left its queue. Returns whether the frontend must deliver the reply, which is not so for
    /// the backend's own requests.
    #[inline(always)]
    pub fn finish(&mut self, core: &mut Core, key: RequestKey, body: &[u8]) -> bool {
        let request = &core.requests[key];
        let (client, is_wait) = (request.client, matches!(request.backend.kind, PendingKind::Block));
        let (holds, is_cross_shard) =
            (request.backend.holds, matches!(request.backend.kind, PendingKind::CrossShard { .. }));
        if is_wait || is_cross_shard {
            require_strong_reads(core, client);
        }
        if holds {
            self.release(core, key);
        }
        if is_wait {
            self.forget_wait(core, client);
            self.note_grant(core, key, body);
        }
        match (&core.requests[key].answer, core.requests[key].backend.kind) {
            (Answer::Backend, PendingKind::Cancel { .. }) => self.finish_cancel(core, key),
            (Answer::Backend, _) => self.stage_answered(core, key, body),
            _ => return true,
        }
        false
    }

    /// Like [`Self::finish`], for a reply that the backend has made itself.
    pub(super) fn finish_with(&mut self, core: &mut Core, key: RequestKey, reply: Vec<u8>) {
        if self.finish(core, key, &reply) {
            core.answer_later(key, reply);
        }
    }

    /// Counts a reply in the metrics of its shard and, for a read, of the node that served it.
    pub(super) fn count_answer(&mut self, core: &mut Core, key: RequestKey, outcome: Outcome) {
        let request = &core.requests[key];
        let shard = self.nodes.stats_of(request.shard);
        shard.latencies(request.class, outcome).record(core.env.now().since(request.accepted_at));
        let is_read = !request.write || request.backend.read.logging == Logging::Yes;
        if is_read && matches!(outcome, Outcome::Ok | Outcome::Error) {
            self.nodes.count_read(request.shard, request.backend.node, &core.env);
        }
    }

    /// Handles a replica's reply to a task queue request whose shard has no leader.
    pub fn receive_orphan_answer(&mut self, core: &mut Core, payload: &[u8]) -> Result<(), FrameError> {
        let (id, reply) = split_numbered(payload)?;
        self.orphan_requests.note_reply(id, core.env.now());
        let waits = |key: &RequestKey| waits_for_leader(*key, &core.requests, &core.clients, &self.nodes.routing);
        let Some(key) = core.requests.find(id).filter(|key| !reply.is_empty() && waits(key)) else {
            return Ok(());
        };
        let (client, shard) = (core.requests[key].client, core.requests[key].shard);
        if core.clients[client].backend.wait_cross_shard.is_some() {
            self.end_wait_cross_shard(core, client, reply);
            return Ok(());
        }
        if core.requests[key].state == State::InFlight {
            self.end_in_flight(core, key);
        }
        let gone = self.given_up_wait(core, key);
        leave_queue(core, key);
        self.count_answer(core, key, Outcome::Ok);
        self.release_write_id(core, key);
        self.finish_with(core, key, reply.into());
        self.reopen_queue(core, client, shard);
        gone.into_iter().for_each(|gone| self.tell_gone(core, gone));
        Ok(())
    }

    /// Whether the reply to a request in a chain is void, so that the request was requeued and will be sent again.
    #[inline(never)]
    fn requeue_if_void(&mut self, core: &mut Core, key: RequestKey, reply: &[u8]) -> bool {
        let (client_id, shard) = (core.requests[key].client, core.requests[key].shard);
        let client = &mut core.clients[client_id].backend;
        let at = client.queue_at(shard);
        let verdict = client.queues[at].judge_reply(&mut core.requests, key, reply, core.env.now());
        if verdict == Verdict::Valid {
            return false;
        }
        // The reply is cached, so no attempt under this write ID can take effect.
        self.release_write_id(core, key);
        let request = &mut core.requests[key];
        (request.backend.outcome_unknown, request.backend.is_guarded) = (false, false);
        if verdict == Verdict::Strayed {
            self.prepare_rerun(core, key);
        } else {
            core.env.stats().repeated_behind_strays.add(1);
        }
        self.reopen_queue(core, client_id, shard);
        true
    }

    /// Turns a call that has strayed into a cross-shard transaction, at its position in the queue.
    fn prepare_rerun(&mut self, core: &mut Core, key: RequestKey) {
        count_stray(core, key);
        self.unlog(core, key);
        let request = &mut core.requests[key];
        request.make_cross_shard();
        if request.slot.is_none() {
            request.slot = Slot::all().next();
            core.clients[request.client].backend.checked_at = u64::MAX;
        }
    }
}

/// Reconstructs a request as its client sent it.
pub fn original_request(request: &Request) -> Cow<'_, [u8]> {
    if let Some(request) = without_additions(request) {
        return request.into();
    }
    match request.backend.kind {
        PendingKind::Split(_) => {
            let mut joined = Vec::new();
            split::join(request.body(), &mut Vec::new(), &mut joined);
            joined.into()
        }
        PendingKind::AllKeys => without_slots(request.body()).into(),
        // No client has sent it, so the slow log gets nothing.
        PendingKind::Lull => Cow::default(),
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

/// The client's own request, if this is a part of a search command.
fn without_additions(part: &Request) -> Option<Vec<u8>> {
    by_id(part.command.id()).filter(|spec| spec.route == Route::Search)?;
    let body =
        if part.backend.kind == PendingKind::AllKeys { coverage::split(part.body()).ok()?.1 } else { part.body() };
    let mut spans = Vec::new();
    let (_, args) = command_of(body, &mut spans)?;
    Some(request_of(&Vec::from_iter(args.from(0).take(args.len() - 1))))
}

/// Makes a client's next read of each shard `strong`. The client has written to shards whose log indexes it does not know, or has
/// popped an element that reveals other clients' writes, and its reads must see those writes.
pub(super) fn require_strong_reads(core: &mut Core, client_id: ClientId) {
    let client = &mut core.clients[client_id].backend;
    client.needs_strong_reads = true;
    if planted::is(Bug::FirstReadsWeak) {
        client.needs_strong_reads = false;
    }
    client.queues.iter_mut().for_each(|queue| queue.require_strong_read(client.needs_strong_reads));
}
