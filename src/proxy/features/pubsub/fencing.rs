//! Connects a worker's [fences](super::fences) to its clients, its nodes and the other workers.

use std::sync::Arc;

use super::feeds;
use super::fences::{Held, Question, timeout};
use crate::planted::{self, Bug};
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::proxy::clients::{Action, ClientProtocol, FenceMail, FenceStep, RequestKey, State};
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::WorkerStats;

fn has_tracking_clients(worker: &WorkerStats) -> bool {
    let [tracking_clients, ..] = &worker.listeners;
    tracking_clients.get() > 0 && !planted::is(Bug::MessagesUnfenced)
}

impl Frontend<RaftShards> {
    /// Whether a message or a blocking reply that arrives now has to be held.
    pub(super) fn needs_fence(&self) -> bool {
        self.backend.pubsub.fences.holds_any() || self.env.process().workers.iter().any(|it| has_tracking_clients(it))
    }

    pub(super) fn hold_behind_fence(&mut self, item: Held) {
        self.backend.pubsub.fences.hold(item);
        self.advance_fences();
    }

    /// Holds the reply to a blocking command if it may reveal a write. Returns whether it did.
    pub(crate) fn holds_reply(&mut self, key: RequestKey, reply: &[u8]) -> bool {
        let is_resp = self.clients[self.requests[key].client].protocol() == ClientProtocol::Redis;
        let holds = self.needs_fence() && is_resp && !is_null(reply) && !is_error(reply);
        if holds {
            self.requests[key].state = State::Scattered;
            self.move_grant(key, None);
            self.hold_behind_fence(Held::Reply(self.requests.id(key), reply.into()));
        }
        holds
    }

    /// Delivers what may be delivered, and begins a fence for the rest.
    pub(super) fn advance_fences(&mut self) {
        let (now, timeout) = (self.env.now(), timeout(self.backend.links.round_trip()));
        if self.backend.pubsub.fences.give_up(timeout, now) {
            self.env.stats().late_fences.add(1);
        }
        loop {
            while let Some(item) = self.backend.pubsub.fences.release() {
                self.deliver_held(item);
            }
            let workers = self.env.process().workers.iter().enumerate();
            let tracking = workers.filter(|(_, worker)| has_tracking_clients(worker)).map(|(number, _)| number);
            let Some((number, asked)) = self.backend.pubsub.fences.begin(tracking, now) else { return };
            self.env.stats().fences.add(1);
            asked.into_iter().for_each(|to| self.mail_fence(to, number, FenceStep::Ask));
        }
    }

    fn deliver_held(&mut self, item: Held) {
        match item {
            Held::Notices(node, published, batch) => self.deliver_notices(node, published, &batch),
            Held::Reply(id, reply) => {
                if let Some(key) = self.requests.find(id) {
                    self.move_grant(key, Some(reply.len()));
                    self.answer_later(key, reply);
                }
            }
            Held::Response(recipient, response) => self.fill(recipient, &response),
        }
    }

    fn mail_fence(&mut self, to: usize, number: u64, step: FenceStep) {
        let is_own = |worker: &Arc<WorkerStats>| Arc::ptr_eq(worker, self.env.stats());
        let from = self.env.process().workers.iter().position(is_own).expect("a worker is part of its process");
        self.actions.push(Action::Fence(FenceMail { from, to, number, step }));
    }

    /// Handles what a worker has sent by [`Action::Fence`].
    pub(crate) fn receive_fence_mail(&mut self, FenceMail { from, number, step, .. }: FenceMail) {
        if step == FenceStep::Answer {
            self.backend.pubsub.fences.note_answer(from, number);
            return self.advance_fences();
        }
        let (RaftShards { pubsub, links, .. }, asked) = (&mut self.backend, self.env.now());
        let sync = pubsub.questions.sync_of_turn(asked).unwrap_or_else(|| pubsub.feeds.send_sync(links));
        pubsub.questions.add(Question { worker: from, fence: number, sync, asked });
        self.answer_fences();
    }

    /// Answers the fences for which all punctual nodes have sent their invalidations.
    pub(super) fn answer_fences(&mut self) {
        let RaftShards { pubsub, links, .. } = &mut self.backend;
        let Some(oldest) = pubsub.questions.oldest() else { return };
        if self.env.now().since(oldest.asked) >= timeout(links.round_trip()) {
            feeds::note_late_nodes(oldest.sync, links);
            self.env.stats().late_fences.add(1);
        }
        let synced = feeds::synced_by_punctual(links);
        while let Some(question) = self.backend.pubsub.questions.next_synced(synced) {
            self.mail_fence(question.worker, question.fence, FenceStep::Answer);
        }
    }
}
