//! `MULTI`, `EXEC` and `WATCH` (docs/internals/proxy.md). A transaction is buffered in the client's session, and sent as one request to its
//! shard, or to the coordinator of its shards.
//!
//! Two answers affect the client's later requests, which are therefore not accepted until the answer arrives. One is the answer to `WATCH`:
//! later reads must not be older than the watched versions (floors, R3). The other is the answer to an `EXEC` that includes connection
//! commands, which are executed only if the shard executed its part.

use super::{Misplaced, ReplyPlan, TransactionStep, next_step};
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::backend::{Backend, Taken};
use crate::frontend::routing::cross_shard::Destination;
use crate::frontend::routing::request::Answer;
use crate::frontend::routing::route::Place;
use crate::frontend::stats::metrics::CommandClass;
use crate::frontend::{Action, Frontend, Transaction, needs_views};
use crate::protocol::command::{Category, CommandSpec, Route, resolve, resolve_with_foreign};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::transaction::selected;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, parse_array};
use crate::topology::{Selection, Slot};

/// The shard's reply to an empty transaction.
const NO_REPLIES: &[u8] = b"*0\r\n";

impl<B: Backend> Frontend<B> {
    /// Accepts a transaction command, or queues a request in a transaction. Returns `None` for an ordinary request.
    pub(in crate::frontend) fn take_of_transaction(
        &mut self,
        key: u32,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Option<Taken> {
        let taken = match next_step(spec, &mut self.clients[key as usize].session) {
            TransactionStep::Ordinary => return None,
            TransactionStep::Ok => self.say_here(key, |reply| reply.ok()),
            TransactionStep::Error(text) => {
                let aborted = matches!(text, errors::EXEC_ABORT | errors::EXEC_UNGUARDED);
                self.stats.transactions_aborted.add(u64::from(aborted));
                self.say_here(key, |reply| reply.error(text))
            }
            TransactionStep::Watch => self.take_watch(key, spec, args),
            TransactionStep::Queue if spec.route == Route::Script => self.take_of_scripts(key, spec, args),
            TransactionStep::Queue => self.take_queued(key, spec, args),
            TransactionStep::Exec => self.take_exec(key, spec),
            TransactionStep::Changed => {
                self.stats.transactions_aborted.add(1);
                let resp3 = self.clients[key as usize].session.resp3();
                self.stats.answered_here.add(1);
                self.complain_here(key, |out| ReplyWriter::new(out, resp3).null_array());
                Taken::Yes
            }
        };
        self.weigh_transaction(key);
        Some(taken)
    }

    /// Updates the worker's total of transaction bytes with this client's current size.
    pub(in crate::frontend) fn weigh_transaction(&mut self, key: u32) {
        let client = &mut self.clients[key as usize];
        let bytes = client.session.transaction().map_or(0, Transaction::bytes);
        let before = std::mem::replace(&mut client.transaction_bytes, bytes);
        self.transaction_bytes = self.transaction_bytes - before + bytes;
        B::session_changed(self, key);
    }

    fn say_here(&mut self, key: u32, say: impl FnOnce(&mut ReplyWriter<'_>)) -> Taken {
        self.stats.answered_here.add(1);
        self.complain_here(key, |out| say(&mut ReplyWriter::new(out, false)));
        Taken::Yes
    }

    fn take_watch(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        let selection = self.selection(key);
        let slots = spec.slots(args, selection);
        let first = selection.database.slot(args.get(1));
        let shard = match (self.shard_with(key, slots.clone()), self.backend.coordinates()) {
            (Err(Misplaced::SeveralShards), Some(false)) => return self.fail_watch(key, errors::CROSS_SLOT),
            (Ok(_), _) | (Err(Misplaced::SeveralShards), Some(true)) => self.backend.owner(first),
            (Err(_), _) => None,
        };
        let Some(shard) = shard else { return self.watch_without_owner(key) };
        let added = args.from(1).map(|watched| Transaction::default().bytes_with(watched.len())).sum();
        if let Some(error) = self.too_much(key, added) {
            return self.fail_watch(key, &error);
        }
        let many = slots.clone().any(|slot| slot != first);
        if many && self.backend.coordinates() == Some(true) && self.backend.forwards_calls() {
            return self.watch_by_slot(key, spec, args);
        }
        if many && B::must_wait_for(self, key, slots) {
            return self.postpone(key);
        }
        if B::TELLS_CLIENTS_APART && self.must_drain(key) {
            return Taken::Later;
        }
        let request_key = self.prepare(key, spec, args.bytes(), None);
        let request = &mut self.requests[request_key];
        request.answer = Answer::Watch(args.from(1).map(Box::from).collect());
        if request.level == ReadLevel::Any {
            request.level = ReadLevel::Session;
        }
        self.await_answer(request_key);
        self.launch(request_key, Place { shard, slot: Some(first), many });
        Taken::Yes
    }

    pub(in crate::frontend) fn watch_without_owner(&mut self, key: u32) -> Taken {
        let taken = self.wait_for_owner(key);
        if taken == Taken::Yes { self.fail_watch(key, errors::NO_OWNER) } else { taken }
    }

    fn fail_watch(&mut self, key: u32, error: &str) -> Taken {
        self.stats.cross_slot.add(u64::from(error == errors::CROSS_SLOT));
        self.clients[key as usize].session.transaction_mut().watch_failed();
        self.say_here(key, |reply| reply.error(error))
    }

    /// The single shard that owns these slots and all slots of the client's transaction.
    fn shard_with(&mut self, key: u32, slots: impl Iterator<Item = Slot>) -> Result<Option<ShardIndex>, Misplaced> {
        let (backend, client) = (&self.backend, &mut self.clients[key as usize]);
        client.session.transaction_mut().shard_with(slots, |slot| backend.owner(slot))
    }

    /// The error to return if adding `bytes` would exceed a transaction size limit.
    fn too_much(&self, key: u32, bytes: usize) -> Option<String> {
        let limits = &self.settings.limits;
        if self.clients[key as usize].transaction_bytes + bytes > limits.transaction_bytes_max {
            return Some(errors::too_large("the transaction", limits.transaction_bytes_max));
        }
        let full = self.transaction_bytes + bytes > limits.transactions_bytes_max;
        full.then(|| errors::TRANSACTIONS_FULL.to_owned())
    }

    /// The database selection for a client's next request, including any `SELECT` queued in its transaction.
    pub(in crate::frontend) fn next_selection(&self, key: u32) -> Selection {
        let queued = self.clients[key as usize].session.transaction().and_then(Transaction::selection);
        queued.unwrap_or_else(|| self.selection(key))
    }

    pub(in crate::frontend) fn take_queued(&mut self, key: u32, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        let before = self.next_selection(key);
        let selection = selected(args, before).filter(|_| self.backend.has_databases() == Some(true)).unwrap_or(before);
        let is_of_all = spec.is_beyond_locks(selection.database);
        if is_of_all && self.backend.shards().nth(1).is_some() || B::is_of_servers(spec) {
            return self.refuse_queued(key, &errors::every_shard_in_multi(spec.name));
        }
        match (self.shard_with(key, spec.slots(args, selection)), self.backend.coordinates()) {
            (Ok(_), _) if !self.selects_too_early(spec, args) => {}
            (Err(Misplaced::SeveralShards), Some(true)) => {}
            (Err(Misplaced::SeveralShards), Some(false)) => return self.refuse_queued(key, errors::CROSS_SLOT),
            _ => {
                let taken = self.wait_for_owner(key);
                return if taken == Taken::Yes { self.refuse_queued(key, errors::NO_OWNER) } else { taken };
            }
        }
        let added = Transaction::default().bytes_with(args.bytes().len());
        if let Some(error) = self.too_much(key, added) {
            return self.refuse_queued(key, &error);
        }
        self.clients[key as usize].session.transaction_mut().queue(spec, args, selection);
        self.say_here(key, |reply| reply.simple("QUEUED"))
    }

    /// Queues a request whose reply is known already.
    pub(in crate::frontend) fn queue_reply(&mut self, key: u32, reply: &[u8]) -> Taken {
        if let Some(error) = self.too_much(key, Transaction::default().bytes_with(reply.len())) {
            return self.refuse_queued(key, &error);
        }
        self.clients[key as usize].session.transaction_mut().queue_reply(reply);
        self.say_here(key, |reply| reply.simple("QUEUED"))
    }

    fn refuse_queued(&mut self, key: u32, error: &str) -> Taken {
        self.stats.cross_slot.add(u64::from(error == errors::CROSS_SLOT));
        self.clients[key as usize].session.break_transaction();
        self.say_here(key, |reply| reply.error(error))
    }

    /// Routes the transaction again, because slot ownership may have changed since its requests were queued.
    fn take_exec(&mut self, key: u32, spec: &'static CommandSpec) -> Taken {
        let placed = self.shard_with(key, std::iter::empty());
        let concerns_shard = self.clients[key as usize].session.transaction_mut().concerns_shard();
        let shard = match placed {
            Ok(None) if concerns_shard => self.backend.shards().next().ok_or(Misplaced::NoOwner).map(Some),
            placed => placed,
        };
        let transaction = self.clients[key as usize].session.transaction_mut();
        let (slot, many) = (transaction.first_slot(), transaction.slots().nth(1).is_some());
        let destination = match shard {
            Ok(shard) => Ok(shard.map(|shard| Destination::Shard(Place { shard, slot, many }))),
            Err(Misplaced::SeveralShards) if self.backend.coordinates() != Some(false) => {
                let Ok(place) = self.find_coordinator(key, slot) else { return Taken::Later };
                place.map(|place| Some(Destination::Coordinator(place))).ok_or(Misplaced::NoOwner)
            }
            Err(misplaced) => Err(misplaced),
        };
        match destination {
            Ok(_) if self.must_ask_for_views(key) => Taken::Later,
            Ok(destination) => self.send_exec(key, spec, destination),
            Err(Misplaced::SeveralShards) => {
                self.stats.cross_slot.add(1);
                self.abort(key, errors::CROSS_SLOT)
            }
            Err(Misplaced::NoOwner) => match self.wait_for_owner(key) {
                Taken::Later => Taken::Later,
                Taken::Yes => self.abort(key, errors::NO_OWNER),
            },
        }
    }

    fn abort(&mut self, key: u32, error: &str) -> Taken {
        self.clients[key as usize].session.drop_transaction();
        self.stats.transactions_aborted.add(1);
        self.say_here(key, |reply| reply.error(&errors::exec_abort(error)))
    }

    fn send_exec(&mut self, key: u32, spec: &'static CommandSpec, destination: Option<Destination>) -> Taken {
        let transaction = self.clients[key as usize].session.transaction_mut();
        let many = matches!(destination, Some(Destination::Shard(Place { many: true, .. })));
        let (is_guarded, goes_alone) = (transaction.watches(), transaction.scripts.goes_alone);
        let is_of_messages = |spec: &CommandSpec, _: Args<'_>| spec.categories.has(Category::PubSub);
        let has_messages = transaction.plan().is_some_and(|plan| plan.any_here(is_of_messages));
        let slots = if many { transaction.slots().collect() } else { Vec::new() };
        if many && B::must_wait_for(self, key, slots.into_iter()) {
            return self.postpone(key);
        }
        if (has_messages || goes_alone || B::TELLS_CLIENTS_APART && is_guarded) && self.must_drain(key) {
            return Taken::Later;
        }
        let transaction = self.clients[key as usize].session.take_transaction();
        let selection = transaction.first_selection();
        self.stats.transactions.add(1);
        let mut body = Vec::new();
        let plan = transaction.send(&mut body);
        let Some(destination) = destination else {
            if plan.any_here(|spec, args| self.wants_keys(spec, args)) {
                let whole = self.claim_whole(key, spec, 0);
                self.count_keys_for(whole, NO_REPLIES, Some(Box::new(plan)));
                return Taken::Yes;
            }
            let mut reply = Vec::new();
            self.merge_here(key, &plan, NO_REPLIES, &DatabaseKeys::default(), &mut reply);
            if self.backend.has_blanks() {
                let whole = self.claim_whole(key, spec, 0);
                self.await_answer(whole);
                self.answer_with(whole, reply);
                return Taken::Yes;
            }
            return self.say_here(key, |out| out.raw(&reply));
        };
        let is_awaited = !plan.is_shards_alone() || goes_alone || B::TELLS_CLIENTS_APART && is_guarded;
        let request_key = self.claim_whole(key, spec, body.len());
        let request = &mut self.requests[request_key];
        (request.write, request.class, request.answer) = (true, CommandClass::Write, Answer::Exec(Box::new(plan)));
        request.selection = selection;
        B::fill_transaction(request, body);
        if is_awaited {
            self.await_answer(request_key);
        }
        self.launch_to(request_key, destination);
        Taken::Yes
    }

    /// If a queued command lists all connections and the other workers' lists are missing, requests them and returns `true`.
    fn must_ask_for_views(&mut self, key: u32) -> bool {
        let client = &self.clients[key as usize];
        let plan = client.session.transaction().and_then(Transaction::plan);
        let wanted = plan.is_some_and(|plan| plan.any_here(needs_views));
        let must = wanted && self.settings.workers > 1 && !self.has_views(key);
        if must {
            self.actions.push(Action::CollectViews(key, client.id));
        }
        must
    }

    /// Builds the `EXEC` reply from the shard's answer. `keys` holds the key counts for a queued `INFO`.
    pub(in crate::frontend) fn merge_here(
        &mut self,
        key: u32,
        plan: &ReplyPlan,
        answer: &[u8],
        keys: &DatabaseKeys,
        reply: &mut Vec<u8>,
    ) {
        plan.merge(answer, |request, out| self.carry_out_here(key, request, keys, out), reply);
        self.forget_views(key);
    }

    fn carry_out_here(&mut self, key: u32, request: &[u8], keys: &DatabaseKeys, out: &mut Vec<u8>) {
        let mut spans = Vec::new();
        if parse_array(request, &mut spans).is_err() {
            // This is a precomputed reply, not a request.
            return out.extend_from_slice(request);
        }
        let args = Args::new(request, &spans);
        match resolve(args).or_else(|_| resolve_with_foreign(args)) {
            Ok(spec) => self.answer_queued(key, spec, args, keys.clone(), out),
            Err(error) => error.write(args, out),
        }
    }
}
