//! `MULTI`, `EXEC` and `WATCH` (docs/internals/proxy.md). A transaction is buffered in the client's session, and sent as one request to its
//! shard, or to the coordinator of its shards.
//!
//! Two answers affect the client's later requests, which are therefore not accepted until the answer arrives. One is the answer to `WATCH`:
//! later reads must not be older than the watched versions (floors, R3). The other is the answer to an `EXEC` that includes connection
//! commands, which are executed only if the shard executed its part, unless they can be [deferred](crate::proxy::routing::order::messages).

use std::cell::Cell;

use super::backend::{Acceptance, Backend, ShardMap};
use super::capabilities::{Capabilities, Capability, ExternalServers};
use super::cross_shard::Destination;
use super::order::wants_key_counts;
use super::route::KeyLocation;
use crate::protocol::command::{Category, CommandId, CommandSpec, Route};
use crate::protocol::errors;
use crate::protocol::internal::transaction::selected;
use crate::protocol::once::Once;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::proxy::clients::{
    Answer, Misplaced, NO_REPLIES, Replies, ReplyPlan, RequestKey, Session, State, Transaction, TransactionStep,
    next_step, resolve_queued,
};
use crate::proxy::commands::needs_views;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, CommandClass, ShardIndex};
use crate::topology::{Selection, Slot};

impl<B: Backend> Frontend<B> {
    /// Accepts a transaction command, or queues a request in a transaction. Returns `None` for an ordinary request.
    pub(crate) fn handle_multi(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Acceptance> {
        let acceptance = match next_step(spec, &mut self.clients[id].session) {
            TransactionStep::Ordinary => return None,
            TransactionStep::Ok => self.write_locally(id, |reply| reply.ok()),
            TransactionStep::Error(text) => {
                let aborted = matches!(text, errors::EXEC_ABORT | errors::EXEC_UNGUARDED | errors::ONCE_WITH_LOCAL);
                self.env.stats().transactions_aborted.add(u64::from(aborted));
                self.write_locally(id, |reply| reply.error(text))
            }
            TransactionStep::Watch => self.handle_watch(id, spec, args),
            TransactionStep::Queue if spec.route == Route::Script => self.handle_script(id, spec, args),
            TransactionStep::Queue if spec.id == CommandId::Once => self.handle_once(id, spec, args),
            TransactionStep::Queue => self.queue_command(id, spec, args),
            TransactionStep::Exec => self.handle_exec(id, spec),
            TransactionStep::Changed => {
                self.env.stats().transactions_aborted.add(1);
                let resp3 = self.clients[id].session.resp3();
                self.env.stats().answered_locally.add(1);
                self.reply_unless_muted(id, |out| ReplyWriter::new(out, resp3).null_array());
                Acceptance::Accepted
            }
        };
        self.account_transaction(id);
        Some(acceptance)
    }

    /// Updates the worker's total of transaction bytes with this client's current size.
    pub(crate) fn account_transaction(&mut self, id: ClientId) {
        self.transactions.update(&mut self.clients[id]);
        if let Some(servers) = B::ExternalServers::SUPPORT {
            servers.session_changed(self, id);
        }
    }

    fn write_locally(&mut self, id: ClientId, say: impl FnOnce(&mut ReplyWriter<'_>)) -> Acceptance {
        self.env.stats().answered_locally.add(1);
        self.reply_unless_muted(id, |out| say(&mut ReplyWriter::new(out, false)));
        Acceptance::Accepted
    }

    fn handle_watch(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let selection = self.selection(id);
        let slots = spec.slots(args, selection);
        let first = selection.database.slot(args.get(1));
        let shard =
            match (shard_with(&mut self.clients[id].session, &self.backend, slots.clone()), self.backend.coordinates())
            {
                (Err(Misplaced::SeveralShards), Some(false)) => return self.fail_watch(id, errors::CROSS_SLOT),
                (Ok(_), _) | (Err(Misplaced::SeveralShards), Some(true)) => self.backend.owner(first),
                (Err(_), _) => None,
            };
        let Some(shard) = shard else { return self.watch_without_owner(id) };
        let added = args.from(1).map(<[u8]>::len);
        if let Some(error) = self.transactions.refusal(&self.clients[id], added, &self.env.settings().limits) {
            return self.fail_watch(id, &error);
        }
        let is_multi_slot = slots.clone().any(|slot| slot != first);
        if is_multi_slot && self.backend.coordinates() == Some(true) && self.backend.forwards_calls() {
            return self.watch_by_slot(id, spec, args);
        }
        if is_multi_slot && B::must_wait_for(self, id, slots) {
            return self.clients.postpone(id);
        }
        if B::HAS_EXTERNAL_SERVERS && self.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        let request_key = self.prepare(id, spec, args.bytes(), None);
        let request = &mut self.requests[request_key];
        request.answer = Answer::Watch(args.from(1).map(Box::from).collect());
        request.require_session();
        self.await_answer(request_key);
        self.enqueue(request_key, KeyLocation { shard, slot: Some(first), is_multi_slot });
        Acceptance::Accepted
    }

    pub(crate) fn watch_without_owner(&mut self, id: ClientId) -> Acceptance {
        let acceptance = self.wait_for_owner(id);
        if acceptance == Acceptance::Accepted { self.fail_watch(id, errors::NO_OWNER) } else { acceptance }
    }

    fn fail_watch(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.env.stats().cross_slot.add(u64::from(error == errors::CROSS_SLOT));
        self.clients[id].session.transaction_mut().watch_failed();
        self.write_locally(id, |reply| reply.error(error))
    }

    /// The database selection for a client's next request, including any `SELECT` queued in its transaction.
    pub(crate) fn next_selection(&self, id: ClientId) -> Selection {
        let queued = self.clients[id].session.transaction().and_then(Transaction::selection);
        queued.unwrap_or_else(|| self.selection(id))
    }

    pub(crate) fn queue_command(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let before = self.next_selection(id);
        let chosen = selected(args, before).filter(|_| self.backend.has_databases() == Some(true));
        if chosen == Some(before) {
            return self.queue_reply(id, b"+OK\r\n");
        }
        let selection = chosen.unwrap_or(before);
        let is_of_all = spec.is_beyond_locks(selection.database) && !self.coordinates_all_keys();
        let is_of_servers = B::ExternalServers::SUPPORT.is_some_and(|it| it.executes(spec));
        if is_of_all && self.backend.shards().nth(1).is_some() || is_of_servers {
            return self.refuse_queued(id, &errors::every_shard_in_multi(spec.name));
        }
        match (
            shard_with(&mut self.clients[id].session, &self.backend, spec.slots(args, selection)),
            self.backend.coordinates(),
        ) {
            (Ok(_), _) if !self.selects_too_early(spec, args) => {}
            (Err(Misplaced::SeveralShards), Some(true)) => {}
            (Err(Misplaced::SeveralShards), Some(false)) => return self.refuse_queued(id, errors::CROSS_SLOT),
            _ => {
                let acceptance = self.wait_for_owner(id);
                return if acceptance == Acceptance::Accepted {
                    self.refuse_queued(id, errors::NO_OWNER)
                } else {
                    acceptance
                };
            }
        }
        if let Some(error) =
            self.transactions.refusal(&self.clients[id], [args.bytes().len()], &self.env.settings().limits)
        {
            return self.refuse_queued(id, &error);
        }
        self.clients[id].session.transaction_mut().queue(spec, args, selection);
        self.write_locally(id, |reply| reply.simple("QUEUED"))
    }

    fn handle_once(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        if Once::of(args).is_none() {
            return self.refuse_queued(id, errors::ONCE_TIME);
        }
        let acceptance = self.queue_command(id, spec, args);
        self.env.stats().once_transactions.add(u64::from(acceptance == Acceptance::Accepted));
        acceptance
    }

    /// Queues a request whose reply is known already.
    pub(crate) fn queue_reply(&mut self, id: ClientId, reply: &[u8]) -> Acceptance {
        if let Some(error) = self.transactions.refusal(&self.clients[id], [reply.len()], &self.env.settings().limits) {
            return self.refuse_queued(id, &error);
        }
        self.clients[id].session.transaction_mut().queue_reply(reply);
        self.write_locally(id, |reply| reply.simple("QUEUED"))
    }

    fn refuse_queued(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.env.stats().cross_slot.add(u64::from(error == errors::CROSS_SLOT));
        self.clients[id].session.break_transaction();
        self.write_locally(id, |reply| reply.error(error))
    }

    /// Routes the transaction again, because slot ownership may have changed since its requests were queued.
    fn handle_exec(&mut self, id: ClientId, spec: &'static CommandSpec) -> Acceptance {
        let coordinates_all_keys = self.coordinates_all_keys();
        let (backend, transaction) = (&self.backend, self.clients[id].session.transaction_mut());
        let placed = if transaction.may_reach_others && coordinates_all_keys {
            Err(Misplaced::SeveralShards)
        } else {
            transaction.shard_with(transaction.slots(), |slot| backend.owner(slot))
        };
        let concerns_shard = transaction.concerns_shard();
        let shard = match placed {
            Ok(None) if concerns_shard => self.backend.shards().next().ok_or(Misplaced::NoOwner).map(Some),
            placed => placed,
        };
        let transaction = self.clients[id].session.transaction_mut();
        let (slot, is_multi_slot) = (transaction.first_slot(), transaction.slots().nth(1).is_some());
        let destination = match shard {
            Ok(shard) => Ok(shard.map(|shard| Destination::Shard(KeyLocation { shard, slot, is_multi_slot }))),
            Err(Misplaced::SeveralShards) if self.backend.coordinates() != Some(false) => {
                let Ok(coordinator) = self.find_coordinator(id, slot.or_else(|| Slot::all().next())) else {
                    return Acceptance::Later;
                };
                coordinator.map(Some).ok_or(Misplaced::NoOwner)
            }
            Err(misplaced) => Err(misplaced),
        };
        match destination {
            Ok(_) if self.exec_awaits_views(id) => Acceptance::Later,
            Ok(destination) => self.send_exec(id, spec, destination),
            Err(Misplaced::SeveralShards) => {
                self.env.stats().cross_slot.add(1);
                self.abort(id, errors::CROSS_SLOT)
            }
            Err(Misplaced::NoOwner) => match self.wait_for_owner(id) {
                Acceptance::Later => Acceptance::Later,
                Acceptance::Accepted => self.abort(id, errors::NO_OWNER),
            },
        }
    }

    fn abort(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.clients[id].session.drop_transaction();
        self.env.stats().transactions_aborted.add(1);
        self.write_locally(id, |reply| reply.error(&errors::exec_abort(error)))
    }

    fn send_exec(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        destination: Option<Destination<B::CrossShard>>,
    ) -> Acceptance {
        let transaction = self.clients[id].session.transaction_mut();
        let is_multi_slot = matches!(destination, Some(Destination::Shard(KeyLocation { is_multi_slot: true, .. })));
        let (is_guarded, may_stray) = (transaction.watches(), transaction.scripts.may_stray);
        let is_of_messages = |spec: &CommandSpec, _: Args<'_>| spec.categories.has(Category::PubSub);
        let has_local = transaction.plan().is_some_and(|plan| !plan.is_shards_alone());
        let has_messages = has_local && transaction.plan().is_some_and(|plan| plan.any_local(is_of_messages));
        let slots = if is_multi_slot { transaction.slots().collect() } else { Vec::new() };
        if is_multi_slot && B::must_wait_for(self, id, slots.into_iter()) {
            return self.clients.postpone(id);
        }
        let Some(is_deferred) = (if has_local { self.defers_exec(id) } else { Some(false) }) else {
            return Acceptance::Later;
        };
        if (has_messages && !is_deferred || B::HAS_EXTERNAL_SERVERS && is_guarded) && self.clients.wait_for_replies(id)
        {
            return Acceptance::Later;
        }
        if self.waits_for_chain(id, destination, may_stray) {
            return Acceptance::Later;
        }
        let transaction = self.clients[id].session.take_transaction();
        let selection = transaction.first_selection();
        self.env.stats().transactions.add(1);
        let mut body = Vec::new();
        let mut plan = transaction.send(&mut body);
        if is_deferred {
            self.defer_exec(id, &mut plan);
        }
        let Some(destination) = destination else {
            if is_deferred || plan.any_local(|spec, _| spec.name == "client|unblock") {
                let parent = self.allocate_request(id, spec, 0);
                self.requests[parent].state = State::Scattered;
                self.requests[parent].answer = Answer::Exec(Box::new(plan));
                if !is_deferred {
                    self.await_answer(parent);
                }
                self.answer(parent, NO_REPLIES, None);
                return Acceptance::Accepted;
            }
            if plan.any_local(wants_key_counts)
                && let Some(fan_out) = self.backend.key_counter()
            {
                let parent = self.allocate_request(id, spec, 0);
                self.count_keys_for(fan_out, parent, NO_REPLIES, Some(Box::new(plan)));
                return Acceptance::Accepted;
            }
            let mut reply = Vec::new();
            // Whether `EXEC` itself is muted is decided before its commands run.
            let allocated = plan.any_local(switches_replies).then(|| self.allocate_request(id, spec, 0));
            self.merge_locally(id, allocated, &plan, NO_REPLIES, &DatabaseKeys::default(), &mut reply);
            if allocated.is_some() || self.backend.with_blanks().is_some() {
                let parent = allocated.unwrap_or_else(|| self.allocate_request(id, spec, 0));
                self.await_answer(parent);
                self.answer_with(parent, reply);
                return Acceptance::Accepted;
            }
            return self.write_locally(id, |out| out.raw(&reply));
        };
        let is_awaited = has_local && !is_deferred || B::HAS_EXTERNAL_SERVERS && is_guarded;
        let request_key = self.allocate_request(id, spec, body.len());
        let request = &mut self.requests[request_key];
        (request.write, request.class, request.answer) = (true, CommandClass::Write, Answer::Exec(Box::new(plan)));
        request.selection = selection;
        B::fill_transaction(request, body);
        if may_stray {
            self.mark_unproven(request_key, destination);
        }
        if is_awaited {
            self.await_answer(request_key);
        }
        self.enqueue_to(request_key, destination);
        Acceptance::Accepted
    }

    /// If a queued command lists all connections and the other workers' lists are missing, requests them and returns `true`.
    fn exec_awaits_views(&mut self, id: ClientId) -> bool {
        let plan = self.clients[id].session.transaction().and_then(Transaction::plan);
        plan.is_some_and(|plan| plan.any_local(needs_views))
            && self.peer_views.must_collect(self.clients.reference(id), &self.env, &mut self.actions)
    }

    /// Builds the `EXEC` reply from the shard's answer. `keys` holds the key counts for a queued `INFO`.
    pub(crate) fn merge_locally(
        &mut self,
        id: ClientId,
        exec: Option<RequestKey>,
        plan: &ReplyPlan,
        answer: &[u8],
        keys: &DatabaseKeys,
        reply: &mut Vec<u8>,
    ) {
        let was_muted = self.clients[id].session.has_replies_off();
        let is_muted = Cell::new(was_muted);
        let mut skips_next = false;
        let execute = |request: &[u8], out: &mut Vec<u8>| {
            self.execute_queued(id, request, keys, out);
            let session = &mut self.clients[id].session;
            is_muted.set(session.has_replies_off());
            // A queued `CLIENT REPLY SKIP` concerns the command after `EXEC`.
            skips_next |= !is_muted.get() && !session.starts_request();
        };
        plan.merge(answer, &is_muted, execute, reply);
        if skips_next {
            self.clients[id].session.set_replies(Replies::SkipNext);
        }
        if let Some(exec) = exec.filter(|_| was_muted && !is_muted.get()) {
            self.requests[exec].delivery.muted = false;
        }
        self.peer_views.forget(self.clients[id].serial);
    }

    fn execute_queued(&mut self, id: ClientId, request: &[u8], keys: &DatabaseKeys, out: &mut Vec<u8>) {
        let mut spans = Vec::new();
        if parse_array(request, &mut spans).is_err() {
            // This is a precomputed reply, not a request.
            if !self.clients[id].session.has_replies_off() {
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
}

/// The single shard that owns these slots and the first slot of the session's transaction.
fn shard_with(
    session: &mut Session,
    shards: &impl ShardMap,
    slots: impl Iterator<Item = Slot>,
) -> Result<Option<ShardIndex>, Misplaced> {
    session.transaction_mut().shard_with(slots, |slot| shards.owner(slot))
}

fn switches_replies(spec: &CommandSpec, _: Args<'_>) -> bool {
    spec.name == "client|reply"
}
