//! Routes cross-shard requests to their two-phase commit coordinator (docs/internals/transactions.md).
//!
//! Invariant: such a request is its client's only request in flight. Otherwise it could overtake an earlier request to a participant, or be
//! overtaken by a later one.

use super::request::{Answer, RequestKey, State};
use super::route::Place;
use super::scatter::Scatter;
use crate::frontend::Frontend;
use crate::frontend::backend::{Backend, Taken};
use crate::frontend::scripts::ScriptAnswer;
use crate::frontend::transaction::Misplaced;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, Merge};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::resp::request::{Args, write_array};
use crate::topology::Slot;

/// The shard that answers a request.
#[derive(Clone, Copy, Debug)]
pub enum Destination {
    /// The shard that owns all of its keys.
    Shard(Place),
    /// The shard of its first key, which coordinates the shards of the other keys.
    Coordinator(Place),
}

impl<B: Backend> Frontend<B> {
    /// Routes an incoming request. `Err` means that it was refused or postponed.
    #[inline]
    pub fn find_destination(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) -> Result<Destination, Taken> {
        let selection = self.selection(key);
        match self.place(spec, args, selection) {
            Err(Misplaced::SeveralShards) if self.backend.coordinates() != Some(false) => {
                let first = spec.slots(args, selection).next();
                match self.find_coordinator(key, first) {
                    Ok(Some(place)) => Ok(Destination::Coordinator(place)),
                    Ok(None) => Err(self.refuse_without_owner(key)),
                    Err(later) => Err(later),
                }
            }
            placed => self.accept_place(key, spec, args, placed).map(Destination::Shard),
        }
    }

    /// The coordinator of a transaction whose outcome record belongs to this slot, or `None` if it is not known.
    ///
    /// # Errors
    /// Earlier requests of its client have to be answered first.
    #[cold]
    pub(in crate::frontend) fn find_coordinator(
        &mut self,
        key: u32,
        record: Option<Slot>,
    ) -> Result<Option<Place>, Taken> {
        if !planted::is(Bug::TxnOvertakes) && self.must_drain(key) {
            return Err(Taken::Later);
        }
        let shard =
            record.and_then(|slot| self.backend.owner(slot)).filter(|_| self.backend.coordinates() == Some(true));
        Ok(shard.map(|shard| Place { shard, slot: record, many: false }))
    }

    /// Dispatches a command or a transaction.
    #[inline]
    pub fn launch_to(&mut self, key: RequestKey, destination: Destination) {
        match destination {
            Destination::Shard(place) => self.launch(key, place),
            Destination::Coordinator(place) => {
                let request = &mut self.requests[key];
                (request.shard, request.slot) = (place.shard, place.slot);
                request.attach_source();
                self.await_answer(key);
                B::launch_cross_shard(self, key);
            }
        }
    }

    /// Retries a script under locks. It had no effect, because it accessed undeclared keys that its shard could not serve. It fails instead
    /// if other requests of its client may have overtaken it.
    #[cold]
    pub(in crate::frontend) fn send_under_locks(&mut self, key: RequestKey) {
        let request = &self.requests[key];
        if let Answer::Script(ScriptAnswer::Call(callee)) = &request.answer
            && callee.note_straying()
        {
            tracing::info!(script = %callee.name(), "a script uses keys that it does not declare; with a {{hash tag}} it would be quicker");
        }
        self.stats.straying_calls.add(1);
        let (client, is_transaction) =
            (&self.clients[request.client as usize], matches!(request.answer, Answer::Exec(_)));
        let mut earlier = std::iter::successors(client.first.some(), |it| self.requests[*it].next.some());
        let is_alone = client.last == key && earlier.find(|it| !self.is_done_or_placeholder(*it)) == Some(key);
        let slot = request.slot.or_else(|| Slot::all().next());
        let shard = slot.and_then(|slot| self.backend.owner(slot)).filter(|_| is_alone);
        let Some(shard) = shard else {
            let text = errors::NON_LOCAL_KEY;
            let text = if is_transaction { &errors::exec_abort(text) } else { text };
            return self.answer(key, format!("-{text}\r\n").as_bytes(), None);
        };
        self.requests.change_id(key);
        let request = &mut self.requests[key];
        (request.state, request.backend) = (State::Waiting, B::Request::default());
        self.launch_to(key, Destination::Coordinator(Place { shard, slot, many: false }));
    }

    /// Fetches key versions with one request per slot, so that each request can follow its slot through a migration.
    pub(in crate::frontend) fn watch_by_slot(&mut self, key: u32, spec: &CommandSpec, args: Args<'_>) -> Taken {
        let database = self.selection(key).database;
        let mut slots: Vec<Slot> = args.from(1).map(|watched| database.slot(watched)).collect();
        let of_keys = slots.clone();
        slots.sort_unstable();
        slots.dedup();
        let Some(shards) = slots.iter().map(|slot| self.backend.owner(*slot)).collect::<Option<Vec<_>>>() else {
            return self.watch_without_owner(key);
        };
        let part_of_key: Vec<u16> = of_keys.iter().map(|slot| slots.partition_point(|it| it < slot) as u16).collect();
        let mut words = vec![vec![args.name()]; slots.len()];
        args.from(1).zip(&part_of_key).for_each(|(watched, part)| words[usize::from(*part)].push(watched));
        let watched = args.from(1).map(Box::from).collect();
        let scatter = Scatter { part_of_key, watched, ..Scatter::new(Merge::Interleave, false) };
        let whole = self.claim_scatter(key, spec, args.bytes().len(), scatter);
        self.await_answer(whole);
        let parts: Vec<RequestKey> = slots.iter().map(|_| self.claim_part(key, spec, whole)).collect();
        for (((part, words), slot), shard) in parts.into_iter().zip(words).zip(slots).zip(shards) {
            let request = &mut self.requests[part];
            write_array(&mut request.bytes, words.into_iter());
            if request.level == ReadLevel::Any {
                request.level = ReadLevel::Session;
            }
            self.launch(part, Place { shard, slot: Some(slot), many: false });
        }
        Taken::Yes
    }
}
