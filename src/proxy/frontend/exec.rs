//! `EXEC`, and the messages that wait for their turn: the parts of a transaction or a pipeline that run connection commands.
//!
//! A queued `INFO` fetches the shards' key counts after the shard has answered, so they are from after the transaction.
//! As in Redis, a queued `CLIENT REPLY` mutes or unmutes the rest of the reply to `EXEC`.

use std::cell::Cell;
use std::convert::identity;
use std::sync::Arc;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use super::exec_rules::{ExecRules, LocalAnswer};
use crate::protocol::command::{CommandId, CommandSpec, Route};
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
use crate::proxy::routing::{Destination, KeyLocation};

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
        let transaction = self.router.core.clients[id].session.transaction().expect("`EXEC` follows `MULTI`");
        let rules = ExecRules::of(transaction, || self.router.defers_exec(id), B::HAS_EXTERNAL_SERVERS);
        self.await_exec_turn(id, &rules, destination)?;
        Ok(self.send_exec(id, spec, &rules, destination))
    }

    /// Makes an `EXEC` wait for the earlier requests of its client that it could overtake.
    fn await_exec_turn(
        &mut self,
        id: ClientId,
        rules: &ExecRules,
        destination: Option<Destination>,
    ) -> Result<(), Acceptance> {
        let router = &mut self.router;
        if let Some(Destination::Shard(KeyLocation { is_multi_slot: true, .. })) = destination {
            let slots: Vec<_> = router.core.clients[id].session.transaction_mut().slots().collect();
            if router.backend.must_wait_for(&mut router.core, id, slots.into_iter()) {
                return Err(router.core.clients.postpone(id));
            }
        }
        if rules.runs_commands_now && router.waits_for_deferred(id) {
            return Err(Acceptance::Later);
        }
        let may_overtake =
            rules.follows_all_replies || rules.logs_messages && router.could_message_overtake(id, destination);
        if may_overtake && router.core.clients.wait_for_replies(id)
            || router.waits_for_chain(id, destination, rules.may_stray)
        {
            return Err(Acceptance::Later);
        }
        Ok(())
    }

    fn send_exec(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        rules: &ExecRules,
        destination: Option<Destination>,
    ) -> Acceptance {
        let transaction = self.router.core.clients[id].session.take_transaction();
        let selection = transaction.first_selection();
        self.router.core.env.stats().transactions.add(1);
        let mut body = Vec::new();
        let mut plan = transaction.send(&mut body);
        if rules.is_deferred {
            self.router.defer_exec(id, &mut plan);
        }
        let Some(destination) = destination else { return self.answer_exec_locally(id, spec, rules, plan) };
        let request_key = self.router.allocate_request(id, spec, body.len());
        let request = &mut self.router.core.requests[request_key];
        (request.write, request.class, request.answer) = (true, CommandClass::Write, Answer::Exec(Box::new(plan)));
        request.selection = selection;
        request.delivery.publishes = rules.may_publish;
        B::fill_transaction(request, body);
        if rules.may_stray {
            self.router.mark_unproven(request_key, destination);
        }
        if rules.is_awaited {
            self.router.core.await_answer(request_key);
        }
        self.router.enqueue_to(request_key, destination);
        Acceptance::Accepted
    }

    fn answer_exec_locally(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        rules: &ExecRules,
        plan: ReplyPlan,
    ) -> Acceptance {
        match rules.local_answer(&plan, || self.router.backend.can_count_keys()) {
            LocalAnswer::InTurn => {
                let parent = self.router.allocate_request(id, spec, 0);
                self.router.core.requests[parent].state = State::Scattered;
                self.router.core.requests[parent].answer = Answer::Exec(Box::new(plan));
                if !rules.is_deferred {
                    self.router.core.await_answer(parent);
                }
                self.answer(parent, NO_REPLIES, None);
            }
            LocalAnswer::WithKeyCounts => {
                let parent = self.router.allocate_request(id, spec, 0);
                self.count_keys_for(parent, NO_REPLIES, Some(Box::new(plan)));
            }
            LocalAnswer::AtOnce => {
                let mut reply = Vec::new();
                // Whether `EXEC` itself is muted is decided before its commands run.
                let allocated = plan.any_local(switches_replies).then(|| self.router.allocate_request(id, spec, 0));
                self.merge_locally(id, allocated, &plan, NO_REPLIES, &DatabaseKeys::default(), &mut reply);
                if allocated.is_none() && !self.features.has_blanks() {
                    return self.router.write_locally(id, |out| out.raw(&reply));
                }
                let parent = allocated.unwrap_or_else(|| self.router.allocate_request(id, spec, 0));
                self.router.core.await_answer(parent);
                self.answer_with(parent, reply);
            }
        }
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
        let stats = Arc::clone(self.router.core.env.stats());
        plan.count_shard_errors(answer, &stats.command_stats);
        let mut commands = plan.local_commands();
        let execute = |request: &[u8], out: &mut Vec<u8>| {
            stats.command_stats.watch(out, |out| self.execute_queued(id, request, keys, out));
            if let Some(command) = commands.next() {
                stats.command_stats.executed_locally(command);
            }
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
