//! Answers a cross-shard transaction that only reads with one round, without locks or log entries.
//!
//! If every read is validated, all show the writes up to one time. A transaction that was decided before that time has
//! locked or changed each of its keys, so none is seen in part. Otherwise the transaction goes to its coordinator.

use super::{KEYS_MAX, READS_MAX};
use crate::protocol::command::{CommandSpec, command_of};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::transaction::{self, next_request};
use crate::protocol::resp::reply::ReplyWriter;
use crate::proxy::clients::{Answer, RequestKey, State};
use crate::proxy::process::ClientId;
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::cross_shard::Destination;
use crate::proxy::routing::router::Router;
use crate::topology::Slot;

impl<B: Backend> Router<B> {
    /// Starts a round for the only item of a batch, and returns `true`, if it is a transaction that one can answer.
    /// `record` is the slot that selects its coordinator.
    pub fn begin_read_only(&mut self, exec: RequestKey, record: Slot) -> bool {
        let id = self.core.requests[exec].client;
        let Some(reads) = self.reads_of(exec) else { return false };
        if !self.core.clients[id].order.reads.locking.allows() {
            return false;
        }
        self.core.clients[id].order.batch = None;
        self.core.requests[exec].slot = Some(record);
        for (spec, body) in reads {
            let read = self.allocate_like(exec, spec);
            self.core.requests[read].fill_with(body);
            self.add_to_run(read);
        }
        self.run_of(id).exec = Some(exec);
        self.open_round(id);
        true
    }

    /// The commands of a transaction, if their replies depend only on the versions of their keys.
    fn reads_of(&self, exec: RequestKey) -> Option<Vec<(&'static CommandSpec, Vec<u8>)>> {
        let request = &self.core.requests[exec];
        let is_possible = matches!(&request.answer, Answer::Exec(plan) if plan.is_shards_alone())
            && request.level == ReadLevel::Strong;
        if !is_possible {
            return None;
        }
        let mut spans = Vec::new();
        let encoded = transaction::split(request.body(), &mut spans).ok()?;
        debug_assert!(encoded.watched().next().is_none(), "an item of a batch watches nothing");
        let mut rest = encoded.requests();
        let mut reads = Vec::new();
        let mut keys = 0;
        while let Some(body) = next_request(&mut rest, &mut spans) {
            let (spec, args) = command_of(body, &mut spans)?;
            keys += spec.key_positions(args).count();
            let fits = reads.len() < READS_MAX && keys <= KEYS_MAX;
            // Time stands still in a transaction.
            let depends_on_time = spec.name.ends_with("ttl");
            if !fits || depends_on_time || !self.is_read_for_run(request.selection, spec, args) {
                return None;
            }
            reads.push((spec, body.to_vec()));
        }
        Some(reads).filter(|reads| !reads.is_empty())
    }

    /// Answers a transaction whose round has ended with `valid` reads, or sends it to its coordinator.
    pub(super) fn end_read_only(&mut self, id: ClientId, exec: RequestKey, valid: usize) {
        let run = self.core.clients[id].order.reads.run.take().expect("the client has a run");
        let mut is_answered = valid == run.reads.len();
        let mut reply = self.core.clients.take_buffer();
        ReplyWriter::new(&mut reply, false).array(valid);
        for read in &run.reads {
            if is_answered {
                let merged = self.merge_parts(read.request, |_| true);
                // Only the coordinator knows whether an error ends the whole transaction.
                is_answered = !merged.is_failed;
                reply.extend_from_slice(&merged.bytes);
                self.core.clients.recycle(merged.bytes);
            } else {
                self.drop_replies(read.request);
            }
            self.core.requests.free(read.request);
        }
        self.core.clients[id].end_await();
        self.core.await_answer(exec);
        if is_answered {
            self.core.env.stats().validated_reads.add(valid as u64);
            self.core.note_if_slow(&self.backend, exec, reply.len(), |request| request.body().into());
            self.core.requests[exec].answer = Answer::Plain;
            return self.core.answer_later(exec, reply);
        }
        self.core.clients.recycle(reply);
        self.core.clients[id].order.reads.locking.start();
        let location = self.core.requests[exec].slot.and_then(|slot| self.backend.locate_slot(slot));
        let Some(location) = location else {
            return self.fail_read(exec, errors::NO_OWNER);
        };
        // Slow reads may have extended the round.
        let timeout_min = 2 * self.core.phase_timeout();
        self.core.requests[exec].deadline.allow(self.core.env.now(), timeout_min);
        self.core.requests[exec].state = State::Waiting;
        self.enqueue_alone(exec, Destination::Coordinator(location));
    }
}
