//! `CLIENT UNBLOCK`. A shard may serve a wait just before its cancellation arrives, so the reply waits for the outcome.
//!
//! Invariant: of all requests that try to end one wait, at most one replies 1, and none if the wait got an element.

use std::collections::{BTreeMap, VecDeque};
use std::fmt::Debug;
use std::sync::atomic::Ordering::Relaxed;

use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::txn::is_nothing;
use crate::protocol::outage::Outage;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Action, ReplyPlan, RequestKey, State, Unblock};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Acceptance, Backend};

/// An `EXEC` whose shard has answered, and whose reply waits for the outcomes of its queued attempts.
#[derive(Debug)]
struct HeldExec {
    /// The request with the shard's answer, until it is released.
    request: Option<(RequestKey, Vec<u8>)>,
    attempts: VecDeque<Unblock>,
    deadline: Moment,
}

/// The attempts that concern a worker's clients.
#[derive(Debug, Default)]
pub struct Unblocks {
    /// By the client that waits for the outcome, with its deadline.
    sent: BTreeMap<ClientId, (Unblock, Moment)>,
    /// By the blocked client, in the order of their arrival. Only the first can end the wait.
    received: BTreeMap<ClientId, Vec<Unblock>>,
    execs: BTreeMap<ClientId, HeldExec>,
}

impl Unblocks {
    pub fn forget(&mut self, id: ClientId) {
        self.sent.remove(&id);
        self.received.remove(&id);
        self.execs.remove(&id);
    }

    #[inline]
    pub fn holds_execs(&self) -> bool {
        !self.execs.is_empty()
    }

    /// Notes the reply that has ended a client's wait. Returns whether that settles an attempt.
    pub fn note_outcome(&mut self, id: ClientId, reply: &[u8]) -> bool {
        let Some(attempts) = self.received.remove(&id) else { return false };
        let first = &attempts[0];
        let is_cancelled =
            if first.how == CancelHow::Unblocked { reply.starts_with(b"-UNBLOCKED") } else { is_nothing(reply) };
        let is_abandoned = reply.starts_with(b"-") && Outage::of(reply, false).is_some();
        first.has_ended_wait.store(is_cancelled || is_abandoned, Relaxed);
        true
    }
}

impl<B: Backend> Frontend<B> {
    /// Begins to end the wait of a client, if it belongs to this worker and is blocked.
    pub fn unblock(&mut self, unblock: Unblock) {
        let blocked = self.clients.select(|client| client.serial == unblock.serial && client.blocked().is_some());
        let Some(&id) = blocked.first() else { return };
        let how = unblock.how;
        let attempts = self.unblocks.received.entry(id).or_default();
        // Their senders have given up.
        attempts.retain_mut(|attempt| attempt.outcome().is_none());
        attempts.push(unblock);
        B::end_wait(self, id, how);
        self.deliver_answers();
    }

    /// Handles a `CLIENT UNBLOCK` for a blocked client of this process. Returns `None` for any other request.
    pub(crate) fn handle_unblock(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Acceptance> {
        let (serial, how) = self.local_unblock(spec, args)?;
        // An earlier request may have been refused while it waited.
        let sent = self.unblocks.sent.remove(&id).filter(|(unblock, _)| unblock.serial == serial);
        let (mut unblock, deadline) = match sent {
            Some(sent) => sent,
            None => {
                let views = self.peer_views.merged(&self.clients, id, args, self.env.now());
                views.iter().find(|view| view.id == serial && view.is_blocked)?;
                let unblock = Unblock::new(serial, how);
                self.guard.audit_command(&self.clients[id], spec);
                self.actions.push(Action::Unblock(unblock.clone()));
                (unblock, self.env.now() + self.env.settings().limits.request_deadline)
            }
        };
        if self.env.now() >= deadline {
            self.forget_views(id);
            return Some(self.refuse_known(id, errors::UNBLOCK_TIMEOUT));
        }
        let Some(has_ended) = unblock.outcome() else {
            self.unblocks.sent.insert(id, (unblock, deadline));
            return Some(self.clients.postpone(id));
        };
        self.forget_views(id);
        self.env.stats().answered_locally.add(1);
        self.reply_unless_muted(id, |out| ReplyWriter::new(out, false).integer(has_ended.into()));
        Some(Acceptance::Accepted)
    }

    /// Starts the attempts of an executed transaction. Returns whether its reply must wait for them.
    pub(crate) fn holds_exec(&mut self, key: RequestKey, plan: &ReplyPlan, answer: &[u8]) -> bool {
        let id = self.requests[key].client;
        if self.unblocks.execs.contains_key(&id) {
            return false;
        }
        let wanted = plan.filter_map_local(|spec, args| self.local_unblock(spec, args));
        let attempts: VecDeque<_> = wanted.map(|(serial, how)| Unblock::new(serial, how)).collect();
        if attempts.is_empty() {
            return false;
        }
        attempts.iter().for_each(|attempt| self.actions.push(Action::Unblock(attempt.clone())));
        self.requests[key].state = State::Scattered;
        let deadline = self.env.now() + self.env.settings().limits.request_deadline;
        self.unblocks.execs.insert(id, HeldExec { request: Some((key, answer.to_vec())), attempts, deadline });
        true
    }

    /// Continues with the transactions whose attempts have all ended or timed out.
    #[cold]
    pub(crate) fn release_execs(&mut self) {
        let now = self.env.now();
        let release = |held: &mut HeldExec| {
            let is_due = now >= held.deadline || held.attempts.iter_mut().all(|attempt| attempt.outcome().is_some());
            held.request.take_if(|_| is_due)
        };
        while let Some((key, answer)) = self.unblocks.execs.values_mut().find_map(release) {
            self.answer_later(key, answer);
        }
    }

    /// Writes the outcome of a queued request, if [`Self::holds_exec`] has started it. Returns whether it has.
    pub(crate) fn answer_queued_unblock(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some((serial, _)) = self.local_unblock(spec, args) else { return false };
        let Some(held) = self.unblocks.execs.get_mut(&id).filter(|held| held.attempts[0].serial == serial) else {
            return false;
        };
        let outcome = held.attempts.pop_front().and_then(|mut attempt| attempt.outcome());
        if held.attempts.is_empty() {
            self.unblocks.execs.remove(&id);
        }
        self.guard.audit_command(&self.clients[id], spec);
        match outcome {
            _ if self.clients[id].session.has_replies_off() => {}
            Some(has_ended) => ReplyWriter::new(out, false).integer(has_ended.into()),
            None => ReplyWriter::new(out, false).error(errors::UNBLOCK_TIMEOUT),
        }
        true
    }
}
