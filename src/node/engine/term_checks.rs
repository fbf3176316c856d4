//! Sends the term checks of an engine's leaders, and responds to those of other nodes. All that are for one node in a turn share a frame.

use super::{Engine, Replica};
use crate::net::Moment;
use crate::node::answers::Answers;
use crate::protocol::internal::term_check::TermCheck;
use crate::protocol::wire::Wire;
use crate::topology::LogTime;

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
                self.run_queue.push(replica);
            }
        }
    }

    #[inline]
    pub(super) fn send_term_checks(&mut self, replica: &mut Replica) {
        let (shard, from) = (replica.shard(), replica.id());
        replica.group_mut().take_term_checks(|to, term, round| {
            self.peers.add_term_check(TermCheck { shard, from, to, term, round, is_response: false });
        });
    }
}
