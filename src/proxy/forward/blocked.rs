//! Clients that wait for the reply to a blocking command.
//!
//! A blocking request has its own write ID, so it can be retried after any node or connection failure: its shard executes it once, and
//! always returns the same reply. Only that reply ends the wait. The client's timeout and `CLIENT UNBLOCK` are sent to the shard as cancel
//! requests, directly behind the blocking request. The client then gets the shard's reply to the blocking request: nil, or the element
//! that was popped before the cancel (docs/internals/consistency.md: honest deadlines, R11).
//!
//! If the client has disconnected, the cancel request is sent on behalf of [`INTERNAL_CLIENT`].
//!
//! Invariant: a client has at most one blocking request, and is blocked until that is answered.

use std::collections::BTreeSet;
use std::time::Duration;

use super::answer::require_strong_reads;
use super::client::RaftClient;
use super::cross_shard_waits::{CrossShardWait, Next};
use super::dispatch::leave_queue;
use super::queue::REFUSAL_PAUSE_MIN;
use super::request::PendingKind;
use super::{Core, RaftShards, Request, Requests};
use crate::net::Moment;
use crate::protocol::command::{CommandId, by_id};
use crate::protocol::errors;
use crate::protocol::internal::frame::{Refusal, RefusalReason};
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::txn::is_nothing;
use crate::protocol::resp::reply::ReplyWriter;
use crate::proxy::clients::{Answer, Deadline, RequestKey, State};
use crate::proxy::leaders::RoutingTable;
use crate::proxy::process::{ClientId, ClientRef, CommandClass, INTERNAL_CLIENT, NodeIndex, Outcome, ShardIndex};
use crate::proxy::routing::Backend;
use crate::topology::{LogTime, Selection, SessionId, Slot, WriteId};

/// How long to retry the cancel for a disconnected client: as long as the shard might accept the write ID as new.
const GONE_TIMEOUT: Duration = Duration::from_secs(120);

/// Pending timeouts and cancellations of waits.
#[derive(Debug, Default)]
pub struct WaitEnds {
    /// The timeouts, earliest first.
    pub timeouts: BTreeSet<(Moment, ClientRef)>,
    /// Waits of closing clients whose cancel requests have not been queued yet.
    pub abandoned: Vec<Abandoned>,
}

/// A blocked client's wait.
#[derive(Clone, Copy, Debug)]
pub struct Wait {
    pub request: RequestKey,
    /// The cancel request, once there is one.
    pub cancel: Option<RequestKey>,
    /// Why the wait is being cancelled, if it is.
    pub ending: Option<CancelHow>,
    /// When it times out.
    pub until: Option<Moment>,
}

/// The wait of a disconnected client: its shard, slot and write ID, and how to cancel it.
pub type Abandoned = (ShardIndex, Slot, Identity, CancelHow);

/// The client that a node is told a request of [`INTERNAL_CLIENT`] comes from. Nodes keep each client's requests in
/// order, and the cancel of one closed client must not wait behind that of another, whose slot may be locked or frozen.
#[cold]
pub fn sender_of_abandoned(request: &Request, internal: u64) -> u64 {
    match (request.backend.kind, request.backend.identity) {
        (PendingKind::Cancel { .. }, Some(identity)) => identity.id.session.0 as u64 | 1 << 63,
        _ => internal,
    }
}

/// The reply to a blocking command that ends without having taken anything.
pub fn unserved_reply(request: &Request, how: CancelHow) -> Vec<u8> {
    let mut reply = Vec::new();
    let mut writer = ReplyWriter::new(&mut reply, request.resp3);
    if how == CancelHow::Unblocked {
        writer.error(errors::UNBLOCKED)
    } else {
        writer.null_array()
    }
    reply
}

impl RaftClient {
    /// The blocking request, if it alone keeps the queue `at` closed. Its node may hold it forever, so the refused requests, such as its
    /// own cancel, can be retried only if it is recalled.
    #[inline]
    pub(super) fn stuck_wait(&self, at: usize, requests: &Requests) -> Option<RequestKey> {
        let queue = Some(&self.queues[at]).filter(|queue| queue.is_closed() && queue.in_flight() == 1)?;
        let key = self.wait.as_ref()?.request;
        (requests[key].state == State::InFlight && requests[key].shard == queue.shard()).then_some(key)
    }
}

impl RaftShards {
    /// Blocks a client on a request that has not been dispatched yet.
    pub(super) fn wait_for(&mut self, core: &mut Core, request_key: RequestKey, until: Option<Moment>) {
        core.block(request_key);
        let client_id = core.requests[request_key].client;
        let id = next_write_id(core, client_id);
        let request = &mut core.requests[request_key];
        // Even `XREAD` waits through the log.
        (request.write, request.backend.kind) = (true, PendingKind::Block);
        request.backend.identity = Some(Identity { id, low: id.sequence, born: LogTime(0) });
        request.deadline.suspend(core.env.now());
        let client = &mut core.clients[client_id];
        client.backend.wait = Some(Box::new(Wait { request: request_key, cancel: None, ending: None, until }));
        if let Some(until) = until {
            self.wait_ends.timeouts.insert((until, client.reference(client_id)));
        }
    }

    /// Handles the refusal of a blocking request, which is back in its queue. Returns whether the request must fail.
    pub(super) fn note_refused_wait(
        &mut self,
        core: &mut Core,
        request_key: RequestKey,
        reason: RefusalReason,
    ) -> bool {
        let request = &core.requests[request_key];
        if request.backend.kind != PendingKind::Block {
            return false;
        }
        // A proxy that has stalled first has to notice which of its clients closed meanwhile.
        let client = &mut core.clients[request.client].backend;
        let at = client.queue_at(request.shard);
        client.queues[at].pause_until(core.env.now() + REFUSAL_PAUSE_MIN);
        match reason {
            // Only a request that was sent before may have been executed.
            RefusalReason::Forgotten if request.backend.attempts > 1 => return true,
            RefusalReason::Forgotten | RefusalReason::Cancelled => {}
            _ => return false,
        }
        let (client_id, low) = (request.client, request.backend.identity.map_or(0, |identity| identity.low));
        let id = next_write_id(core, client_id);
        let request = &mut core.requests[request_key];
        request.backend.identity = Some(Identity { id, low: low.max(id.sequence), born: LogTime(0) });
        request.backend.attempts = 0;
        let identity = request.backend.identity;
        if let Some(cancel) = core.clients[client_id].backend.wait.as_ref().and_then(|wait| wait.cancel)
            && core.requests[cancel].state != State::InFlight
        {
            core.requests[cancel].backend.identity = identity;
        }
        // The cancel for its old write ID came back first, so cancel it again under the new one.
        if let Some(wait) = core.clients[client_id].backend.wait.as_ref().filter(|wait| wait.cancel.is_none())
            && let Some(how) = wait.ending
        {
            self.cancel_wait(core, client_id, how);
        }
        false
    }

    /// Handles a wait that ended without a reply. It continues as `request`, under a new write ID.
    #[cold]
    pub(super) fn ask_again(&mut self, core: &mut Core, request_key: RequestKey, node: NodeIndex, request: &[u8]) {
        core.requests[request_key].fill_with(request.to_vec());
        let id = core.requests.id(request_key);
        self.receive_refusal(core, node, Refusal { id, reason: RefusalReason::Cancelled, leader: None, moved: None });
    }

    /// Cancels the waits that have timed out.
    pub(super) fn expire_waits(&mut self, core: &mut Core) {
        while let Some((_, client)) = self.wait_ends.timeouts.first().copied().filter(|(at, ..)| *at <= core.env.now())
        {
            self.wait_ends.timeouts.pop_first();
            if core.clients.find(client).is_some() {
                self.cancel_wait(core, client.id, CancelHow::Timeout);
            }
        }
    }

    pub(super) fn next_timeout(&self, core: &Core) -> Option<Duration> {
        self.wait_ends.timeouts.first().map(|(at, ..)| at.since(core.env.now()))
    }

    /// Asks the shard to cancel a client's wait. The shard's reply to the blocking request then goes to the client.
    pub(super) fn cancel_wait(&mut self, core: &mut Core, id: ClientId, how: CancelHow) {
        let Some(wait) = core.clients[id].backend.wait.as_deref().copied() else {
            // A take that is not sent yet may now fail as early as any other request.
            for part in core.clients[id].backend.wait_cross_shard.iter().flat_map(|wait| wait.parts()) {
                let part = &mut core.requests[part];
                if part.state == State::Waiting && !part.backend.outcome_unknown {
                    part.deadline.shorten(core.env.now(), core.env.settings().limits.request_deadline);
                }
            }
            return self.update_wait(core, id, |wait, parent, _| wait.cancel(how, parent));
        };
        if wait.cancel.is_some() {
            return;
        }
        let waiting = &core.requests[wait.request];
        let (shard, slot, identity) = (waiting.shard, waiting.slot, waiting.backend.identity);
        if waiting.backend.attempts == 0 {
            // It was never sent to a shard.
            let reply = unserved_reply(waiting, how);
            leave_queue(core, wait.request);
            self.count_answer(core, wait.request, Outcome::Ok);
            return self.finish_with(core, wait.request, reply);
        }
        core.requests[wait.request].deadline.restart(core.env.now(), core.env.settings().limits.request_deadline);
        // A blocking request always has a key, and gets its write ID before dispatch.
        let (Some(slot), Some(identity)) = (slot, identity) else { return };
        let cancel = allocate_cancel(core, id, (shard, slot, identity, how));
        core.requests[cancel].resp3 = core.requests[wait.request].resp3;
        if let Some(wait) = core.clients[id].backend.wait.as_mut() {
            (wait.cancel, wait.ending) = (Some(cancel), Some(how));
        }
        self.enqueue(core, cancel, false);
        let client = &mut core.clients[id].backend;
        let at = client.queue_at(shard);
        if self.nodes.routing.owner(slot) != Some(shard) || client.queues[at].has_misplaced() {
            // The cancel is stuck behind the misplaced request, so recall that. The old owner would refuse it, unless it is unhealthy or
            // has regained the slot. The new owner has all of the old owner's state for the wait.
            let is_wait = |it: &Request| it.backend.kind == PendingKind::Block && it.backend.identity == Some(identity);
            self.recall_those(core, is_wait, |_| true);
        }
    }

    /// Handles the reply to a cancel request. If the wait has a new write ID by now, cancels it again.
    pub(super) fn finish_cancel(&mut self, core: &mut Core, cancel: RequestKey) {
        // Compare only the ID, because each request has its own first-sent time.
        let name = |identity: Option<Identity>| identity.map(|identity| identity.id);
        let (id, asked) = (core.requests[cancel].client, name(core.requests[cancel].backend.identity));
        let how = match core.requests[cancel].backend.kind {
            PendingKind::Cancel { how, .. } => how,
            _ => CancelHow::Gone,
        };
        free_cancel(core, cancel);
        let Some(wait) = core.clients[id].backend.wait.as_mut().filter(|w| w.cancel == Some(cancel)) else {
            return;
        };
        wait.cancel = None;
        if name(core.requests[wait.request].backend.identity) != asked {
            self.cancel_wait(core, id, how);
        }
    }

    /// Drops a wait's timeout and unsent cancel request, once the blocking request is answered or its client closes.
    pub(super) fn forget_wait(&mut self, core: &mut Core, id: ClientId) {
        let client = &mut core.clients[id];
        let Some(wait) = client.backend.wait.take() else { return };
        if let Some(until) = wait.until {
            self.wait_ends.timeouts.remove(&(until, client.reference(id)));
        }
        if let Some(cancel) = wait.cancel.filter(|cancel| core.requests[*cancel].state != State::InFlight) {
            leave_queue(core, cancel);
            free_cancel(core, cancel);
        }
    }

    /// Drops a closing client's wait and cancel requests, and notifies the shard.
    pub(super) fn drop_waits(&mut self, core: &mut Core, id: ClientId) {
        self.forget_wait_cross_shard(core, id);
        self.forget_wait(core, id);
        if core.clients[id].backend.cancels > 0 {
            let is_cancel = |kind| matches!(kind, PendingKind::Cancel { .. });
            let cancels = core.requests.select(|it| it.client == id && is_cancel(it.backend.kind));
            cancels.into_iter().for_each(|cancel| self.forget_request(core, cancel));
        }
        let client = &mut core.clients[id];
        let unread = client.backend.last_take.take().filter(|take| take.0 > client.output().sent_position());
        self.wait_ends.abandoned.extend(unread.map(|take| take.1));
        let abandoned = std::mem::take(&mut self.wait_ends.abandoned);
        abandoned.into_iter().for_each(|gone| self.tell_gone(core, gone));
    }

    /// Tells a shard that no client waits for this request any more.
    pub(super) fn tell_gone(&mut self, core: &mut Core, abandoned: Abandoned) {
        self.send_own_cancel(core, abandoned, GONE_TIMEOUT);
    }

    /// Sends a cancel that belongs to no client.
    pub(super) fn send_own_cancel(
        &mut self,
        core: &mut Core,
        (shard, slot, identity, how): Abandoned,
        timeout: Duration,
    ) {
        let shard = self.nodes.routing.owner(slot).unwrap_or(shard);
        let cancel = allocate_cancel(core, INTERNAL_CLIENT, (shard, slot, identity, how));
        core.requests[cancel].deadline.restart(core.env.now(), timeout);
        self.enqueue(core, cancel, false);
    }

    /// Notes the leases or the lock that a reply grants, to give them back if its client closes before it is sent. Call
    /// it while the request still has its write ID.
    pub(super) fn note_grant(&mut self, core: &mut Core, key: RequestKey, body: &[u8]) {
        let is_transaction = core.requests[key].backend.kind == PendingKind::Transaction;
        let reply = body.strip_prefix(b"*1\r\n").filter(|_| is_transaction).unwrap_or(body);
        let is_grant = reply.starts_with(b":") || reply.starts_with(b"*") && !is_nothing(reply);
        let take = self.given_up_wait(core, key).filter(|wait| wait.3 == CancelHow::Unread && is_grant);
        let client = &mut core.clients[core.requests[key].client];
        client.backend.last_take = take.map(|take| Box::new((client.output().position() + reply.len() as u64, take)));
    }

    /// The cancel to send when a request is abandoned. Without it, the shard would pop elements that no client receives.
    pub(super) fn given_up_wait(&self, core: &Core, key: RequestKey) -> Option<Abandoned> {
        let request = &core.requests[key];
        let takes = matches!(request.command.id(), CommandId::TaskTake | CommandId::BsReserve | CommandId::GroupJoin);
        // A client that waits for several shards takes its tasks by a transaction.
        let is_take_cross_shard =
            request.backend.kind == PendingKind::Transaction && request.class == CommandClass::Blocking;
        let waits = (request.backend.kind == PendingKind::Block || takes && is_take_cross_shard)
            && request.backend.attempts > 0;
        let how = if takes { CancelHow::Unread } else { CancelHow::Gone };
        Some((request.shard, request.slot?, request.backend.identity.filter(|_| waits)?, how))
    }

    /// Starts a cross-shard wait for a request that is in no queue.
    pub(super) fn wait_cross_shard(
        &mut self,
        core: &mut Core,
        parent: RequestKey,
        until: Option<Moment>,
        ending: Option<CancelHow>,
    ) {
        let (request, mut wait) = (&mut core.requests[parent], CrossShardWait::new(parent, until, ending));
        request.state = State::Scattered;
        let (id, next) = (request.client, wait.start(request, &self.nodes.routing));
        core.clients[id].backend.wait_cross_shard = Some(Box::new(wait));
        self.wait_ends.timeouts.extend(until.map(|until| (until, core.clients.reference(id))));
        self.continue_wait(core, id, next);
    }

    /// Passes an event to a client's cross-shard wait, if it has one.
    fn update_wait<'a>(
        &mut self,
        core: &mut Core,
        id: ClientId,
        event: impl FnOnce(&mut CrossShardWait, &mut Request, &RoutingTable) -> Option<Next<'a>>,
    ) {
        let Some(wait) = &mut core.clients[id].backend.wait_cross_shard else { return };
        let parent = &mut core.requests[wait.request()];
        if let Some(next) = event(wait, parent, &self.nodes.routing) {
            self.continue_wait(core, id, next);
        }
    }

    fn continue_wait(&mut self, core: &mut Core, id: ClientId, next: Next<'_>) {
        match next {
            Next::Send(parts) => {
                for part in parts {
                    let Some(wait) = &mut core.clients[id].backend.wait_cross_shard else { return };
                    let timeout = core.env.settings().limits.request_deadline;
                    let key = wait.allocate(part, &mut core.requests, &self.nodes.routing, timeout, core.env.now());
                    self.enter_queue(core, key);
                }
            }
            Next::Restart => {
                self.withdraw_stage(core, id);
                self.update_wait(core, id, |wait, parent, routing| Some(wait.check_keys(parent, routing)));
            }
            Next::Reply(reply) => self.end_wait_cross_shard(core, id, &reply),
        }
    }

    /// Handles the reply to a request of a cross-shard wait.
    pub(super) fn stage_answered(&mut self, core: &mut Core, part: RequestKey, answer: &[u8]) {
        let id = core.requests[part].client;
        core.requests.free(part);
        self.update_wait(core, id, |wait, parent, routing| wait.answered(part, answer, parent, routing));
    }

    pub(super) fn end_wait_cross_shard(&mut self, core: &mut Core, id: ClientId, reply: &[u8]) {
        let Some(parent) = self.forget_wait_cross_shard(core, id) else { return };
        require_strong_reads(core, id);
        core.answer_later(parent, reply.into());
    }

    /// Drops a client's cross-shard wait, if it has one, and returns its original request.
    fn forget_wait_cross_shard(&mut self, core: &mut Core, id: ClientId) -> Option<RequestKey> {
        self.withdraw_stage(core, id);
        let (wait, client) = (core.clients[id].backend.wait_cross_shard.take()?, core.clients.reference(id));
        wait.until().into_iter().for_each(|until| _ = self.wait_ends.timeouts.remove(&(until, client)));
        Some(wait.request())
    }

    fn withdraw_stage(&mut self, core: &mut Core, id: ClientId) {
        let Some(wait) = &mut core.clients[id].backend.wait_cross_shard else { return };
        let mut shards = Vec::new();
        for part in wait.take_parts() {
            let request = &core.requests[part];
            if !shards.contains(&request.shard) {
                shards.push(request.shard);
                // Otherwise the node could wake this stale listener instead of a live one.
                if request.backend.kind == PendingKind::Listen && request.state == State::InFlight {
                    self.stop_listening_at(core, part);
                }
            }
            self.forget_request(core, part);
        }
        shards.into_iter().for_each(|shard| self.reopen_queue(core, id, shard));
    }
}

/// The write ID for a client's next blocking command. Each client is its own session, so that a long wait does not stop shards from
/// dropping the cached replies of other clients.
fn next_write_id(core: &mut Core, id: ClientId) -> WriteId {
    let client = &mut core.clients[id];
    client.backend.sequence += 1;
    let session = SessionId(core.env.settings().session.0.wrapping_add(client.serial.into()));
    WriteId { session, sequence: client.backend.sequence }
}

/// The reply to a blocking read whose cancellation was not confirmed in time. Unlike a pop, it cannot have taken anything.
pub(super) fn reply_of_failed_read_wait(core: &Core, key: RequestKey) -> Option<Vec<u8>> {
    let request = &core.requests[key];
    let how = core.clients[request.client].backend.wait.as_ref().filter(|wait| wait.request == key)?.ending?;
    (!by_id(request.command.id())?.is_write()).then(|| unserved_reply(request, how))
}

fn allocate_cancel(core: &mut Core, id: ClientId, (shard, slot, identity, how): Abandoned) -> RequestKey {
    core.clients[id].backend.cancels += 1;
    let deadline = Deadline::after(core.env.now(), core.env.settings().limits.request_deadline);
    let request_key = core.requests.allocate(id, core.env.now(), deadline);
    let request = &mut core.requests[request_key];
    (request.shard, request.slot) = (shard, Some(slot));
    request.answer = Answer::Backend;
    (request.write, request.selection) = (true, Selection::DEFAULT);
    request.backend.kind = PendingKind::Cancel { slot, how };
    request.backend.identity = Some(identity);
    request.class = CommandClass::Blocking;
    request_key
}

fn free_cancel(core: &mut Core, cancel: RequestKey) {
    core.clients[core.requests[cancel].client].backend.cancels -= 1;
    core.requests.free(cancel);
}

/// Notes that the reply with a grant is held back (`None`), or is written now with this length. Pushes may have overtaken it.
pub fn move_grant(core: &mut Core, key: RequestKey, length: Option<usize>) {
    let client = &mut core.clients[core.requests[key].client];
    let position = client.output().position();
    if let Some(take) = client.backend.last_take.as_mut().filter(|take| take.0 > position) {
        take.0 = length.map_or(u64::MAX, |length| position + length as u64);
    }
}
