//! Replies from nodes: updates the request's queue, and builds the reply for the client.

use std::borrow::Cow;

use bytes::Bytes;

use super::read_order::Logging;
use super::request::PendingKind;
use super::{RaftShards, Request};
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::stats::metrics::{CommandClass, Outcome};
use crate::frontend::{ClientId, Frontend};
use crate::planted::{self, Bug};
use crate::protocol::command::{ASK_AGAIN, Merge};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::{ReadLevel, ReplyHead};
use crate::protocol::internal::{coverage, split};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;

impl Frontend<RaftShards> {
    pub(super) fn take_reply(&mut self, node: NodeIndex, head: ReplyHead, body: &[u8], large: Option<Bytes>) {
        let Some(key) = self.requests.find(head.id).filter(|k| self.is_handed_to(*k, node)) else { return };
        if self.requests[key].backend.kind == PendingKind::Block
            && let Some(request) = body.strip_prefix(ASK_AGAIN)
        {
            return self.ask_again(key, node, request);
        }
        self.came_back(key);
        if self.requeue_if_void(key, body) {
            return;
        }
        if self.clients[self.requests[key].client].session.listens() {
            self.track(key, node, head);
        }
        let request = &self.requests[key];
        if request.class == CommandClass::Blocking && request.backend.kind == PendingKind::Transaction {
            self.note_grant(key, body);
        }
        self.release_write_id(key);
        let request = &self.requests[key];
        let (client_id, shard) = (request.client, request.shard);
        let kind = request.backend.kind;
        let merged = match kind {
            PendingKind::Cover if self.note_covered(key, body).is_none() => Some(unexpected_reply()),
            PendingKind::Split(parts) => Some(merge_split(body, parts.merge)),
            _ => None,
        };
        let (body, large) = match &merged {
            Some(merged) => (&merged[..], None),
            None if matches!(kind, PendingKind::Cover) => without_slots(body, large),
            None => (body, large),
        };
        let outcome = if is_error(body) {
            self.backend.shard_stats[shard.at()].failed.add(errors::failure_in(body).is_some().into());
            Outcome::Error
        } else {
            Outcome::Ok
        };
        self.backend.routing.merge_applied(shard, node, head.index);
        self.count_answer(key, outcome);
        self.note_if_slow(key, body.len(), original_request);
        let client = &mut self.clients[client_id];
        if self.requests[key].backend.holds {
            client.backend.queues.iter_mut().for_each(|queue| queue.pace.progress = self.now);
        }
        let at = client.backend.queue_at(shard);
        let queue = &mut client.backend.queues[at];
        queue.remove(&mut self.requests, key);
        queue.floor = queue.floor.max(head.index);
        queue.pace.progress = self.now;
        let request = &self.requests[key];
        if request.write || request.backend.read.strong {
            queue.confirmed_at = queue.confirmed_at.max(request.backend.handed_at);
            queue.doubts_floor = false;
        }
        let go_on = queue.handed == 0 && (queue.closed || queue.waiting().is_some());
        if !queue.closed {
            queue.pace.refusals = 0;
        }
        self.finish(key, body, large);
        if go_on {
            self.reopen_queue(client_id, shard);
        }
    }

    /// Delivers the reply to a request that has already left its queue.
    pub(super) fn finish(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &self.requests[key];
        let (client, is_wait) = (request.client, matches!(request.backend.kind, PendingKind::Block));
        let (holds, is_cross_shard) =
            (request.backend.holds, matches!(request.backend.kind, PendingKind::CrossShard { .. }));
        if is_wait || is_cross_shard {
            self.doubt_floors(client);
        }
        if holds {
            self.release(key);
        }
        if is_wait {
            self.forget_wait(client);
            self.note_grant(key, body);
        }
        self.answer(key, body, large);
    }

    /// Makes a client's next read of each shard `strong`. The client has written to shards whose log indexes it does not know, or has
    /// popped an element that reveals other clients' writes, and its reads must see those writes.
    pub(super) fn doubt_floors(&mut self, client_id: ClientId) {
        let client = &mut self.clients[client_id].backend;
        client.doubts_floors = true;
        if planted::is(Bug::FirstReadsWeak) {
            client.doubts_floors = false;
        }
        client.queues.iter_mut().for_each(|queue| queue.doubts_floor = client.doubts_floors);
    }

    /// Counts a reply in the metrics of its shard and, for a read, of the node that served it.
    pub(super) fn count_answer(&mut self, key: RequestKey, outcome: Outcome) {
        let request = &self.requests[key];
        let shard = &self.backend.shard_stats[request.shard.at()];
        shard.latencies(request.class, outcome).record(self.now.since(request.born));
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
        let stats = self.stats.add_reads(names.0, names.1);
        stats.reads.add(1);
        it.read_stats[shard].push((node, stats));
    }
}

/// Reconstructs a request as its client sent it.
pub fn original_request(request: &Request) -> Cow<'_, [u8]> {
    match request.backend.kind {
        PendingKind::Split(_) => {
            let mut joined = Vec::new();
            split::join(request.body(), &mut Vec::new(), &mut joined);
            joined.into()
        }
        PendingKind::Cover => without_slots(request.body(), None).0.into(),
        _ => request.body().into(),
    }
}

fn unexpected_reply() -> Vec<u8> {
    let mut reply = Vec::new();
    ReplyWriter::new(&mut reply, false).error(errors::UNEXPECTED_REPLY);
    reply
}

/// Strips the covered slots from the front of a reply.
fn without_slots(body: &[u8], large: Option<Bytes>) -> (&[u8], Option<Bytes>) {
    let start = coverage::split(body).map_or(0, |(_, reply)| body.len() - reply.len());
    (&body[start..], large.map(|large| large.slice(start..)))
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
    let text = match outcome {
        Outcome::Error if request.is_transaction() => return errors::exec_abort(errors::DISK_FULL).into(),
        Outcome::Error => errors::DISK_FULL,
        // A cross-shard read goes through the log, so it is flagged as a write.
        _ if request.write && request.class == CommandClass::Read && !is_logged => {
            return cause.read_timed_out().into();
        }
        Outcome::Unknown if !is_logged => errors::OUTCOME_UNKNOWN,
        _ if request.write && !is_logged => return cause.not_executed().into(),
        _ if has_leader || request.state == State::Handed => return cause.read_timed_out().into(),
        _ if request.level == ReadLevel::Any && !is_logged => errors::NOT_FRESH,
        _ => errors::NO_LEADER_TO_READ,
    };
    text.into()
}
