//! `CLIENT UNBLOCK`. A shard may serve a wait just before its cancellation arrives, so the reply waits for the outcome.
//!
//! Invariant: of all requests that try to end one wait, at most one replies 1, and none if the wait got an element.

use std::collections::VecDeque;
use std::sync::atomic::Ordering::Relaxed;

use super::{Peers, local_unblock};
use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::internal::txn::is_nothing;
use crate::protocol::outage::Outage;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Action, Core, ReplyPlan, RequestKey, State, Unblock};
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Backend, Router};

/// An `EXEC` whose shard has answered, and whose reply waits for the outcomes of its queued attempts.
#[derive(Debug)]
pub(super) struct HeldExec {
    /// The request with the shard's answer, until it is released.
    request: Option<(RequestKey, Vec<u8>)>,
    attempts: VecDeque<Unblock>,
    deadline: Moment,
}

impl Peers {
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

    /// Begins to end the wait of a client, if it belongs to this worker and is blocked.
    pub fn unblock<B: Backend>(&mut self, router: &mut Router<B>, unblock: Unblock) {
        let blocked =
            router.core.clients.select(|client| client.serial == unblock.serial && client.blocked().is_some());
        let Some(&id) = blocked.first() else { return };
        let how = unblock.how;
        let attempts = self.received.entry(id).or_default();
        // Their senders have given up.
        attempts.retain_mut(|attempt| attempt.outcome().is_none());
        attempts.push(unblock);
        router.backend.end_wait(&mut router.core, id, how);
    }

    /// Handles a `CLIENT UNBLOCK` for a blocked client of this process. Returns `Ok` for any other request.
    pub fn handle_unblock<B: Backend>(
        &mut self,
        router: &mut Router<B>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let core = &mut router.core;
        let Some((serial, how)) = local_unblock(core, spec, args) else { return Ok(()) };
        // An earlier request may have been refused while it waited.
        let sent = self.sent.remove(&id).filter(|(unblock, _)| unblock.serial == serial);
        let (mut unblock, deadline) = match sent {
            Some(sent) => sent,
            None => {
                if !self.all_views(core, id, args).iter().any(|view| view.id == serial && view.is_blocked) {
                    return Ok(());
                }
                let unblock = Unblock::new(serial, how);
                core.guard.audit_command(&core.clients[id], spec);
                core.actions.push(Action::Unblock(unblock.clone()));
                (unblock, core.env.now() + core.env.settings().limits.request_deadline)
            }
        };
        if router.core.env.now() >= deadline {
            self.forget_views(router.core.clients[id].serial);
            return Err(router.refuse_known(id, errors::UNBLOCK_TIMEOUT));
        }
        let Some(has_ended) = unblock.outcome() else {
            self.sent.insert(id, (unblock, deadline));
            return Err(router.core.clients.postpone(id));
        };
        self.forget_views(router.core.clients[id].serial);
        router.core.env.stats().answered_locally.add(1);
        router.reply_unless_muted(id, |out| ReplyWriter::new(out, false).integer(has_ended.into()));
        Err(Acceptance::Accepted)
    }

    /// Starts the attempts of an executed transaction. Returns whether its reply must wait for them.
    pub fn holds_exec<B: Backend>(
        &mut self,
        core: &mut Core<B>,
        key: RequestKey,
        plan: &ReplyPlan,
        answer: &[u8],
    ) -> bool {
        let id = core.requests[key].client;
        if self.execs.contains_key(&id) {
            return false;
        }
        let wanted = plan.filter_map_local(|spec, args| local_unblock(core, spec, args));
        let attempts: VecDeque<_> = wanted.map(|(serial, how)| Unblock::new(serial, how)).collect();
        if attempts.is_empty() {
            return false;
        }
        attempts.iter().for_each(|attempt| core.actions.push(Action::Unblock(attempt.clone())));
        core.requests[key].state = State::Scattered;
        let deadline = core.env.now() + core.env.settings().limits.request_deadline;
        self.execs.insert(id, HeldExec { request: Some((key, answer.to_vec())), attempts, deadline });
        true
    }

    /// Continues with the transactions whose attempts have all ended or timed out.
    #[cold]
    pub fn release_execs<B: Backend>(&mut self, core: &mut Core<B>) {
        let now = core.env.now();
        let release = |held: &mut HeldExec| {
            let is_due = now >= held.deadline || held.attempts.iter_mut().all(|attempt| attempt.outcome().is_some());
            held.request.take_if(|_| is_due)
        };
        while let Some((key, answer)) = self.execs.values_mut().find_map(release) {
            core.answer_later(key, answer);
        }
    }

    /// Writes the outcome of a queued request, if [`Self::holds_exec`] has started it. Returns whether it has.
    pub fn answer_queued_unblock<B: Backend>(
        &mut self,
        core: &mut Core<B>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) -> bool {
        let Some((serial, _)) = local_unblock(core, spec, args) else { return false };
        let Some(held) = self.execs.get_mut(&id).filter(|held| held.attempts[0].serial == serial) else {
            return false;
        };
        let outcome = held.attempts.pop_front().and_then(|mut attempt| attempt.outcome());
        if held.attempts.is_empty() {
            self.execs.remove(&id);
        }
        core.guard.audit_command(&core.clients[id], spec);
        match outcome {
            _ if core.clients[id].session.has_replies_off() => {}
            Some(has_ended) => ReplyWriter::new(out, false).integer(has_ended.into()),
            None => ReplyWriter::new(out, false).error(errors::UNBLOCK_TIMEOUT),
        }
        true
    }
}
