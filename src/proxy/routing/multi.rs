//! `MULTI`, `EXEC` and `WATCH` (docs/internals/proxy.md). A transaction is buffered in the client's session, and sent as one request to its
//! shard, or to the coordinator of its shards.
//!
//! Two answers affect the client's later requests, which are therefore not accepted until the answer arrives. One is the answer to `WATCH`:
//! later reads must not be older than the watched versions (floors, R3). The other is the answer to an `EXEC` that includes connection
//! commands, which are executed only if the shard executed its part, unless they can be [deferred](crate::proxy::routing::order::messages).

use super::backend::{Backend, ShardMap};
use super::cross_shard::Destination;
use super::route::KeyLocation;
use super::router::Router;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::errors;
use crate::protocol::internal::transaction::selected;
use crate::protocol::once::Once;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Answer, Misplaced, Session, Transaction};
use crate::proxy::process::{ClientId, ShardIndex};
use crate::topology::gates::LOGGED_MESSAGES_FROM;
use crate::topology::{Selection, Slot};

impl<B: Backend> Router<B> {
    /// Updates the worker's total of transaction bytes with this client's current size.
    pub fn account_transaction(&mut self, id: ClientId) {
        self.core.transactions.update(&mut self.core.clients[id], self.core.env.stats());
        self.backend.session_changed(&mut self.core, id);
    }

    /// The error to return if adding requests or keys of these lengths to a client's transaction would exceed a limit.
    fn transaction_refusal(&self, id: ClientId, lengths: impl IntoIterator<Item = usize>) -> Option<String> {
        self.core.transactions.refusal(&self.core.clients[id], lengths, &self.core.env.settings().limits)
    }

    pub fn write_locally(&mut self, id: ClientId, say: impl FnOnce(&mut ReplyWriter<'_>)) -> Acceptance {
        self.core.env.stats().answered_locally.add(1);
        self.reply_unless_muted(id, |out| say(&mut ReplyWriter::new(out, false)));
        Acceptance::Accepted
    }

    pub fn handle_watch(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let selection = self.selection(id);
        let slots = spec.slots(args, selection);
        let first = selection.database.slot(args.get(1));
        let placed = shard_with(&mut self.core.clients[id].session, &self.backend, slots.clone());
        let shard = match placed {
            Err(Misplaced::SeveralShards) if !B::COORDINATES => return self.fail_watch(id, errors::CROSS_SLOT),
            Ok(_) | Err(Misplaced::SeveralShards) => self.backend.owner(first),
            Err(Misplaced::NoOwner) => None,
        };
        let Some(shard) = shard else { return self.watch_without_owner(id) };
        let added = args.from(1).map(<[u8]>::len);
        if let Some(error) = self.transaction_refusal(id, added) {
            return self.fail_watch(id, &error);
        }
        let is_multi_slot = slots.clone().any(|slot| slot != first);
        if is_multi_slot && B::COORDINATES && self.backend.forwards_calls() {
            return self.watch_by_slot(id, spec, args);
        }
        if is_multi_slot && self.backend.must_wait_for(&mut self.core, id, slots) {
            return self.core.clients.postpone(id);
        }
        if B::HAS_EXTERNAL_SERVERS && self.core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        let request_key = self.prepare(id, spec, args.bytes(), None);
        let request = &mut self.core.requests[request_key];
        request.answer = Answer::Watch(args.from(1).map(Box::from).collect());
        request.require_session();
        self.core.await_answer(request_key);
        self.enqueue(request_key, KeyLocation { shard, slot: Some(first), is_multi_slot });
        Acceptance::Accepted
    }

    pub(super) fn watch_without_owner(&mut self, id: ClientId) -> Acceptance {
        let acceptance = self.wait_for_owner(id);
        if acceptance == Acceptance::Accepted { self.fail_watch(id, errors::NO_OWNER) } else { acceptance }
    }

    fn fail_watch(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.core.env.stats().cross_slot.add(u64::from(error == errors::CROSS_SLOT));
        self.core.clients[id].session.transaction_mut().watch_failed();
        self.write_locally(id, |reply| reply.error(error))
    }

    /// The database selection for a client's next request, including any `SELECT` queued in its transaction.
    pub fn next_selection(&self, id: ClientId) -> Selection {
        let queued = self.core.clients[id].session.transaction().and_then(Transaction::selection);
        queued.unwrap_or_else(|| self.selection(id))
    }

    pub fn queue_command(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        let before = self.next_selection(id);
        let chosen = selected(args, before).filter(|_| self.backend.has_databases() == Some(true));
        if chosen == Some(before) {
            return self.queue_reply(id, b"+OK\r\n");
        }
        let selection = chosen.unwrap_or(before);
        let is_of_all = spec.is_beyond_locks(selection.database) && !self.coordinates_all_keys();
        // Redis servers execute these connection commands themselves.
        let is_of_servers = B::HAS_EXTERNAL_SERVERS
            && matches!(spec.id, CommandId::Function | CommandId::Module | CommandId::Select | CommandId::SwapDb);
        if is_of_all && self.backend.shards().nth(1).is_some() || is_of_servers {
            return self.refuse_queued(id, &errors::every_shard_in_multi(spec.name));
        }
        let placed = shard_with(&mut self.core.clients[id].session, &self.backend, spec.slots(args, selection));
        match placed {
            Ok(_) if !self.selects_too_early(spec, args) => {}
            Err(Misplaced::SeveralShards) if B::COORDINATES => {}
            Err(Misplaced::SeveralShards) => return self.refuse_queued(id, errors::CROSS_SLOT),
            _ => {
                let acceptance = self.wait_for_owner(id);
                return if acceptance == Acceptance::Accepted {
                    self.refuse_queued(id, errors::NO_OWNER)
                } else {
                    acceptance
                };
            }
        }
        if let Some(error) = self.transaction_refusal(id, [args.bytes().len()]) {
            return self.refuse_queued(id, &error);
        }
        let transaction = self.core.clients[id].session.transaction_mut();
        transaction.may_log_messages = B::HAS_MESSAGES && self.backend.enabled_level() >= LOGGED_MESSAGES_FROM;
        transaction.queue(spec, args, selection);
        self.write_locally(id, |reply| reply.simple("QUEUED"))
    }

    pub fn handle_once(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        if Once::of(args).is_none() {
            return self.refuse_queued(id, errors::ONCE_TIME);
        }
        let acceptance = self.queue_command(id, spec, args);
        self.core.env.stats().once_transactions.add(u64::from(acceptance == Acceptance::Accepted));
        acceptance
    }

    /// Queues a request whose reply is known already.
    pub fn queue_reply(&mut self, id: ClientId, reply: &[u8]) -> Acceptance {
        if let Some(error) = self.transaction_refusal(id, [reply.len()]) {
            return self.refuse_queued(id, &error);
        }
        self.core.clients[id].session.transaction_mut().queue_reply(reply);
        self.write_locally(id, |reply| reply.simple("QUEUED"))
    }

    fn refuse_queued(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.core.env.stats().cross_slot.add(u64::from(error == errors::CROSS_SLOT));
        self.core.clients[id].session.break_transaction();
        self.write_locally(id, |reply| reply.error(error))
    }

    /// Routes the transaction again, because slot ownership may have changed since its requests were queued. It has no destination if it
    /// concerns no shard.
    pub fn locate_exec(&mut self, id: ClientId) -> Result<Option<Destination>, Acceptance> {
        let coordinates_all_keys = self.coordinates_all_keys();
        let (backend, transaction) = (&self.backend, self.core.clients[id].session.transaction_mut());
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
        let transaction = self.core.clients[id].session.transaction_mut();
        let (slot, is_multi_slot) = (transaction.first_slot(), transaction.slots().nth(1).is_some());
        let destination = match shard {
            Ok(shard) => Ok(shard.map(|shard| Destination::Shard(KeyLocation { shard, slot, is_multi_slot }))),
            Err(Misplaced::SeveralShards) if B::COORDINATES => {
                self.find_coordinator(id, slot.or_else(|| Slot::all().next()))?.map(Some).ok_or(Misplaced::NoOwner)
            }
            Err(misplaced) => Err(misplaced),
        };
        destination.map_err(|misplaced| match misplaced {
            Misplaced::SeveralShards => {
                self.core.env.stats().cross_slot.add(1);
                self.abort(id, errors::CROSS_SLOT)
            }
            Misplaced::NoOwner => match self.wait_for_owner(id) {
                Acceptance::Later => Acceptance::Later,
                Acceptance::Accepted => self.abort(id, errors::NO_OWNER),
            },
        })
    }

    pub fn abort(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.core.clients[id].session.drop_transaction();
        self.core.env.stats().transactions_aborted.add(1);
        self.write_locally(id, |reply| reply.error(&errors::exec_abort(error)))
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
