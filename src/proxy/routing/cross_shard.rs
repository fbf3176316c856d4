//! Routes cross-shard requests to their two-phase commit coordinator (docs/internals/transactions.md).
//!
//! Invariant: such a request is its client's only request in flight. Otherwise it could overtake an earlier request to a participant, or be
//! overtaken by a later one.

use std::sync::atomic::AtomicU64;
use std::sync::atomic::Ordering::Relaxed;

use super::backend::Backend;
use super::order::reads::{add_to_run, prefer_run};
use super::route::KeyLocation;
use super::router::Router;
use super::scatter::Scatter;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Merge, Route};
use crate::protocol::errors;
use crate::protocol::reports::transactions::CROSS_SHARD_CURES;
use crate::protocol::resp::request::{Args, write_array};
use crate::proxy::clients::{Acceptance, Answer, Core, Misplaced, RequestKey, ScriptAnswer};
use crate::proxy::process::{Callee, ClientId};
use crate::topology::Slot;

/// The shard that answers a request.
#[derive(Clone, Copy, Debug)]
pub enum Destination {
    /// The shard that owns all of its keys.
    Shard(KeyLocation),
    /// The shard of its first key or of a hot one, which coordinates the shards of the other keys.
    Coordinator(KeyLocation),
}

/// Logs why a script needs a cross-shard transaction, and the cures, unless that has been done.
pub fn advise_once(callee: &Callee, cause: &str) {
    /// An application that generates its scripts would otherwise get a line for each call.
    const SCRIPTS_MAX: u64 = 100;
    static ADVISED: AtomicU64 = AtomicU64::new(0);
    if callee.needs_advice() && ADVISED.fetch_add(1, Relaxed) < SCRIPTS_MAX {
        tracing::info!(script = %callee.name(), "a script {cause}, which costs several times the CPU time: {CROSS_SHARD_CURES}");
    }
}

impl<B: Backend> Router<B> {
    /// Routes an incoming request. `Err` means that it was refused or postponed.
    #[inline(always)]
    pub fn find_destination(
        &mut self,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Result<Destination, Acceptance> {
        let selection = self.selection(id);
        match self.backend.locate(spec, args, selection) {
            Err(Misplaced::SeveralShards) if B::COORDINATES => {
                if spec.route == Route::OneShard && spec.reads_named_keys(args) {
                    prefer_run(self, id)?;
                }
                let first = spec.slots(args, selection).next();
                self.find_coordinator(id, first)?.ok_or_else(|| self.handle_unrouted(id, spec, args))
            }
            placed => self.accept_location(id, spec, args, placed).map(Destination::Shard),
        }
    }

    /// The coordinator of a transaction whose outcome record belongs to this slot, or `None` if it is not known.
    ///
    /// # Errors
    /// Earlier requests of its client have to be answered first.
    #[cold]
    pub fn find_coordinator(&mut self, id: ClientId, record: Option<Slot>) -> Result<Option<Destination>, Acceptance> {
        let location = record.and_then(|slot| self.backend.locate_slot(slot));
        let coordinator = location.map(Destination::Coordinator);
        if self.core.clients[id].order.is_batching() || planted::is(Bug::TxnOvertakes) {
            return Ok(coordinator);
        }
        if self.core.clients.wait_for_replies(id) { Err(Acceptance::Later) } else { Ok(coordinator) }
    }

    /// Dispatches a command or a transaction that is being accepted, on its own or in a batch.
    #[inline(always)]
    pub fn enqueue_to(&mut self, key: RequestKey, destination: Destination) {
        let is_batching = B::COORDINATES && self.core.clients[self.core.requests[key].client].order.is_batching();
        match destination {
            Destination::Shard(location) if !is_batching => self.enqueue(key, location),
            _ if self.core.clients[self.core.requests[key].client].order.is_reading() => {
                add_to_run(self, key, destination)
            }
            _ => self.enqueue_batched(key, destination),
        }
    }

    pub fn enqueue_alone(&mut self, key: RequestKey, destination: Destination) {
        match destination {
            Destination::Shard(location) => self.enqueue(key, location),
            Destination::Coordinator(location) => {
                let request = &mut self.core.requests[key];
                (request.shard, request.slot) = (location.shard, location.slot);
                self.core.await_answer(key);
                self.backend.enqueue_cross_shard(&mut self.core, key);
            }
        }
    }

    /// Reruns a call that strayed although it was not expected to. It fails instead if other requests of its client may have overtaken it.
    #[cold]
    pub fn send_under_locks(&mut self, key: RequestKey) {
        count_stray(&self.core, key);
        let request = &self.core.requests[key];
        let (client, is_transaction) = (&self.core.clients[request.client], matches!(request.answer, Answer::Exec(_)));
        let mut earlier = std::iter::successors(client.oldest(), |it| self.core.requests[*it].next.some());
        let is_alone = client.newest() == Some(key)
            && earlier.find(|it| !self.core.requests[*it].is_done_or_placeholder()) == Some(key);
        let slot = request.slot.or_else(|| Slot::all().next());
        let Some(location) = slot.and_then(|slot| self.backend.locate_slot(slot)).filter(|_| is_alone) else {
            let text = errors::NON_LOCAL_KEY;
            let text = if is_transaction { &errors::exec_abort(text) } else { text };
            return self.core.fail_later(key, text);
        };
        self.core.requests.restart(key);
        self.enqueue_alone(key, Destination::Coordinator(location));
    }

    /// Fetches key versions with one request per slot, so that each request can follow its slot through a migration.
    pub(super) fn watch_by_slot(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        let database = self.selection(id).database;
        let mut slots: Vec<Slot> = args.from(1).map(|watched| database.slot(watched)).collect();
        let of_keys = slots.clone();
        slots.sort_unstable();
        slots.dedup();
        let Some(locations) = slots.iter().map(|slot| self.backend.locate_slot(*slot)).collect() else {
            return self.watch_without_owner(id);
        };
        let part_of_key: Vec<u16> = of_keys.iter().map(|slot| slots.partition_point(|it| it < slot) as u16).collect();
        let mut words = vec![vec![args.name()]; slots.len()];
        args.from(1).zip(&part_of_key).for_each(|(watched, part)| words[usize::from(*part)].push(watched));
        let watched = args.from(1).map(Box::from).collect();
        let scatter = Scatter { part_of_key, watched, ..Scatter::new(Merge::Interleave, false) };
        let parent = self.allocate_parent(id, spec, args.bytes().len(), scatter);
        self.core.await_answer(parent);
        self.scatter(parent, spec, locations, |at, part| {
            write_array(&mut part.bytes, words[at].iter().copied());
            part.require_session();
        });
        Acceptance::Accepted
    }
}

/// Counts a call that had no effect, because it accessed undeclared keys that its shard could not serve.
pub fn count_stray<B: Backend>(core: &Core<B>, key: RequestKey) {
    if let Answer::Script(ScriptAnswer::Call(callee)) = &core.requests[key].answer {
        callee.note_straying();
        advise_once(callee, "uses keys that it does not declare, and that are in other shards");
    }
    core.env.stats().straying_calls.add(1);
}
