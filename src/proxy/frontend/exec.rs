//! `EXEC`, and the messages that wait for their turn: the parts of a transaction or a pipeline that run connection commands.
//!
//! A queued `INFO` fetches the shards' key counts after the shard has answered, so they are from after the transaction.
//! As in Redis, a queued `CLIENT REPLY` mutes or unmutes the rest of the reply to `EXEC`.

use std::cell::Cell;
use std::convert::identity;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::protocol::command::{Category, CommandId, CommandSpec, Route};
use crate::protocol::errors;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::proxy::clients::{
    Acceptance, Answer, NO_REPLIES, Replies, ReplyPlan, RequestKey, State, Transaction, TransactionStep, next_step,
    resolve_queued,
};
use crate::proxy::commands::needs_views;
use crate::proxy::process::{ClientId, CommandClass};
use crate::proxy::routing::{Destination, KeyLocation, wants_key_counts};

impl<B: BackendFeatures> Frontend<B> {
    /// Accepts a transaction command, or queues a request in a transaction. Returns `Ok` for an ordinary request.
    pub(super) fn handle_multi(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let acceptance = match next_step(spec, &mut self.router.core.clients[id].session) {
            TransactionStep::Ordinary => return Ok(()),
            TransactionStep::Ok => self.router.write_locally(id, |reply| reply.ok()),
            TransactionStep::Error(text) => {
                let aborted = matches!(text, errors::EXEC_ABORT | errors::EXEC_UNGUARDED | errors::ONCE_WITH_LOCAL);
                self.router.core.env.stats().transactions_aborted.add(u64::from(aborted));
                self.router.write_locally(id, |reply| reply.error(text))
            }
            TransactionStep::Watch => self.router.handle_watch(id, spec, args),
            TransactionStep::Queue if spec.route == Route::Script => {
                self.scripts.handle(&mut self.router, id, spec, args)
            }
            TransactionStep::Queue if spec.id == CommandId::Once => self.router.handle_once(id, spec, args),
            TransactionStep::Queue => self.router.queue_command(id, spec, args),
            TransactionStep::Exec => self.handle_exec(id, spec).unwrap_or_else(identity),
            TransactionStep::Changed => {
                self.router.core.env.stats().transactions_aborted.add(1);
                let resp3 = self.router.core.clients[id].session.resp3();
                self.router.core.env.stats().answered_locally.add(1);
                self.router.reply_unless_muted(id, |out| ReplyWriter::new(out, resp3).null_array());
                Acceptance::Accepted
            }
        };
        self.router.account_transaction(id);
        Err(acceptance)
    }

    fn handle_exec(&mut self, id: ClientId, spec: &'static CommandSpec) -> Result<Acceptance, Acceptance> {
        let destination = self.router.locate_exec(id)?;
        let plan = self.router.core.clients[id].session.transaction().and_then(Transaction::plan);
        let has_local = plan.is_some_and(|plan| !plan.is_shards_alone());
        if plan.is_some_and(|plan| plan.any_local(needs_views)) {
            self.peers.collect_views(&mut self.router.core, id)?;
        }
        if has_local {
            self.features.ask_other_proxies(&mut self.router, &mut self.peers, id)?;
        }
        Ok(self.send_exec(id, spec, destination))
    }

    fn send_exec(&mut self, id: ClientId, spec: &'static CommandSpec, destination: Option<Destination>) -> Acceptance {
        let core = &mut self.router.core;
        let transaction = core.clients[id].session.transaction_mut();
        let is_multi_slot = matches!(destination, Some(Destination::Shard(KeyLocation { is_multi_slot: true, .. })));
        let (is_guarded, may_stray) = (transaction.watches(), transaction.scripts.may_stray);
        let logs_messages = transaction.logs_messages();
        let may_publish = logs_messages || transaction.scripts.may_publish;
        let is_of_messages = |spec: &CommandSpec, _: Args<'_>| spec.categories.has(Category::PubSub);
        let has_local = transaction.plan().is_some_and(|plan| !plan.is_shards_alone());
        let has_messages = has_local && transaction.plan().is_some_and(|plan| plan.any_local(is_of_messages));
        let slots = if is_multi_slot { transaction.slots().collect() } else { Vec::new() };
        if is_multi_slot && self.router.backend.must_wait_for(core, id, slots.into_iter()) {
            return core.clients.postpone(id);
        }
        let is_deferred = has_local && self.router.defers_exec(id);
        if has_local && !is_deferred && self.router.waits_for_deferred(id) {
            return Acceptance::Later;
        }
        let may_overtake = has_messages || logs_messages && self.router.could_message_overtake(id, destination);
        if (may_overtake || B::HAS_EXTERNAL_SERVERS && is_guarded) && self.router.core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        if self.router.waits_for_chain(id, destination, may_stray) {
            return Acceptance::Later;
        }
        let transaction = self.router.core.clients[id].session.take_transaction();
        let selection = transaction.first_selection();
        self.router.core.env.stats().transactions.add(1);
        let mut body = Vec::new();
        let mut plan = transaction.send(&mut body);
        if is_deferred {
            self.router.defer_exec(id, &mut plan);
        }
        let Some(destination) = destination else {
            if is_deferred || plan.any_local(|spec, _| spec.name == "client|unblock") {
                let parent = self.router.allocate_request(id, spec, 0);
                self.router.core.requests[parent].state = State::Scattered;
                self.router.core.requests[parent].answer = Answer::Exec(Box::new(plan));
                if !is_deferred {
                    self.router.core.await_answer(parent);
                }
                self.answer(parent, NO_REPLIES, None);
                return Acceptance::Accepted;
            }
            if plan.any_local(wants_key_counts) && self.router.backend.can_count_keys() {
                let parent = self.router.allocate_request(id, spec, 0);
                self.count_keys_for(parent, NO_REPLIES, Some(Box::new(plan)));
                return Acceptance::Accepted;
            }
            let mut reply = Vec::new();
            // Whether `EXEC` itself is muted is decided before its commands run.
            let allocated = plan.any_local(switches_replies).then(|| self.router.allocate_request(id, spec, 0));
            self.merge_locally(id, allocated, &plan, NO_REPLIES, &DatabaseKeys::default(), &mut reply);
            if allocated.is_some() || self.features.has_blanks() {
                let parent = allocated.unwrap_or_else(|| self.router.allocate_request(id, spec, 0));
                self.router.core.await_answer(parent);
                self.answer_with(parent, reply);
                return Acceptance::Accepted;
            }
            return self.router.write_locally(id, |out| out.raw(&reply));
        };
        let is_awaited = has_local && !is_deferred || B::HAS_EXTERNAL_SERVERS && is_guarded;
        let request_key = self.router.allocate_request(id, spec, body.len());
        let request = &mut self.router.core.requests[request_key];
        (request.write, request.class, request.answer) = (true, CommandClass::Write, Answer::Exec(Box::new(plan)));
        request.selection = selection;
        request.delivery.publishes = may_publish;
        B::fill_transaction(request, body);
        if may_stray {
            self.router.mark_unproven(request_key, destination);
        }
        if is_awaited {
            self.router.core.await_answer(request_key);
        }
        self.router.enqueue_to(request_key, destination);
        Acceptance::Accepted
    }

    /// Builds the `EXEC` reply from the shard's answer. `keys` holds the key counts for a queued `INFO`.
    pub(super) fn merge_locally(
        &mut self,
        id: ClientId,
        exec: Option<RequestKey>,
        plan: &ReplyPlan,
        answer: &[u8],
        keys: &DatabaseKeys,
        reply: &mut Vec<u8>,
    ) {
        let was_muted = self.router.core.clients[id].session.has_replies_off();
        let is_muted = Cell::new(was_muted);
        let mut skips_next = false;
        let execute = |request: &[u8], out: &mut Vec<u8>| {
            self.execute_queued(id, request, keys, out);
            let session = &mut self.router.core.clients[id].session;
            is_muted.set(session.has_replies_off());
            // A queued `CLIENT REPLY SKIP` concerns the command after `EXEC`.
            skips_next |= !is_muted.get() && !session.starts_request();
        };
        plan.merge(answer, &is_muted, execute, reply);
        let core = &mut self.router.core;
        if skips_next {
            core.clients[id].session.set_replies(Replies::SkipNext);
        }
        if let Some(exec) = exec.filter(|_| was_muted && !is_muted.get()) {
            core.requests[exec].delivery.muted = false;
        }
        self.peers.forget_views(core.clients[id].serial);
    }

    fn execute_queued(&mut self, id: ClientId, request: &[u8], keys: &DatabaseKeys, out: &mut Vec<u8>) {
        let mut spans = Vec::new();
        if parse_array(request, &mut spans).is_err() {
            // This is a precomputed reply, not a request.
            if !self.router.core.clients[id].session.has_replies_off() {
                out.extend_from_slice(request);
            }
            return;
        }
        let args = Args::new(request, &spans);
        match resolve_queued(args) {
            Ok(spec) => self.answer_queued(id, spec, args, keys.clone(), out),
            Err(error) => error.write(args, out),
        }
    }

    /// Handles the shard's answer to a deferred transaction.
    pub(super) fn finish_deferred_exec(&mut self, key: RequestKey, plan: &ReplyPlan, answer: &[u8]) {
        let core = &mut self.router.core;
        let id = core.requests[key].client;
        core.clients[id].order.end_deferral();
        let mut reply = core.clients.take_buffer();
        self.merge_locally(id, Some(key), plan, answer, &DatabaseKeys::default(), &mut reply);
        self.answer_with(key, reply);
    }

    /// Sends the messages of a client whose turn has come. This runs at the end of a turn, so that they go together.
    pub(super) fn send_deferred(&mut self, id: ClientId) {
        for key in self.router.due_messages(id) {
            self.router.core.env.stats().deferred_messages.add(1);
            let request = &mut self.router.core.requests[key];
            let bytes = std::mem::take(&mut request.bytes);
            request.answer = Answer::Plain;
            self.router.core.clients[id].order.end_deferral();
            self.features.messages().expect("it has accepted the message").publish(&mut self.router, key, bytes);
        }
    }
}

fn switches_replies(spec: &CommandSpec, _: Args<'_>) -> bool {
    spec.name == "client|reply"
}
