//! Sends the term checks of an engine's leaders, and responds to those of other nodes. All that are for one node in a turn share a frame.
//!
//! A leader that only has `strong` reads to confirm and answer does so here, without a full run.

use super::{Engine, Replica};
use crate::keyspace::Keyspace;
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::planted::{self, Bug};
use crate::protocol::internal::term_check::TermCheck;
use crate::protocol::wire::Wire;
use crate::topology::LogTime;

/// The reads of so many shards are prefetched together.
const PREFETCHED_SHARDS: usize = 16;

impl Engine {
    /// Handles term checks from another node.
    pub fn peer_term_checks(&mut self, payload: &[u8], now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        for check in TermCheck::all_in(payload) {
            let is_recipient = |replica: &&mut Replica| replica.id() == check.to && replica.failure().is_none();
            let Some(replica) = self.replicas.get_mut(&check.shard).filter(is_recipient) else { continue };
            if !check.is_response {
                if replica.group().passes_term_check(check.term) {
                    self.peers.add_term_check(check.response());
                }
            } else if let Some(answer) = replica.group_mut().note_term_check(check.from, check.term, check.round) {
                replica.confirmed(answer.context, answer.index, &mut self.buffers.turn(now, wall, answers));
                // A leader with only `strong` reads skips its full run, because with many shards each run starts from a
                // cold cache. Holding term checks or proposals until earlier ones are answered gains under 10%.
                if !(replica.reads().only_await_responses() || planted::is(Bug::ShortRunDropsWork)) {
                    self.run_queue.push(replica);
                }
            }
        }
    }

    /// Starts the ReadIndex requests of leaders that have no other work, which spares them a full run.
    #[inline]
    pub(super) fn run_readers(&mut self, now: Moment) {
        while let Some(shard) = self.run_queue.pop_reader() {
            let Some(mut replica) = self.replicas.lend(shard) else { continue };
            let is_requested = replica.request_read_index(self.conditions.is_crowded, now);
            if self.send_term_checks(&mut replica) {
                self.run_queue.note_read_ahead(shard);
            } else if is_requested {
                self.run_queue.push(&mut replica);
            }
            self.replicas.take_back(replica);
        }
    }

    /// Whether any replica has a use for [`Self::read_ahead`].
    pub const fn may_read_ahead(&self) -> bool {
        self.run_queue.may_read_ahead()
    }

    /// Speculatively executes the reads that wait for a ReadIndex response. Call it after the requests have been sent.
    pub fn read_ahead(&mut self, now: Moment, wall: LogTime, answers: &mut dyn Answers) {
        let mut turn = self.buffers.turn(now, wall, answers);
        for shards in self.run_queue.drain_read_ahead().as_slice().chunks(PREFETCHED_SHARDS) {
            if shards.len() > 1 {
                let replicas = shards.iter().filter_map(|shard| self.replicas.get(shard));
                Keyspace::prefetch_sparse_reads(replicas.filter_map(|it| Some((it.keyspace()?, it.reads().ahead()))));
            }
            for shard in shards {
                self.replicas.get_mut(shard).into_iter().for_each(|replica| replica.read_ahead(&mut turn));
            }
        }
    }

    /// Returns whether there were any.
    #[inline]
    pub(super) fn send_term_checks(&mut self, replica: &mut Replica) -> bool {
        let mut has_sent = false;
        let (shard, from) = (replica.shard(), replica.id());
        replica.group_mut().take_term_checks(|to, term, round| {
            self.peers.add_term_check(TermCheck { shard, from, to, term, round, is_response: false });
            has_sent = true;
        });
        has_sent
    }
}
