//! Connects a worker's [fences](super::fences) to its clients, its nodes and the other workers.

use std::sync::Arc;

use super::fences::{Held, timeout};
use super::{PubSub, Timing, feeds};
use crate::planted::{self, Bug};
use crate::protocol::resp::reply_scan::is_error;
use crate::proxy::clients::{Action, Answer, FenceMail, FenceStep, RequestKey, State};
use crate::proxy::forward::{Core, Router, move_grant};
use crate::proxy::leaders::Nodes;
use crate::proxy::process::{NodeIndex, WorkerStats};
use crate::proxy::routing::ShardMap;

fn has_tracking_clients(worker: &WorkerStats) -> bool {
    worker.clients_tracking.get() > 0 && !planted::is(Bug::MessagesUnfenced)
}

impl PubSub {
    /// Whether a message or a blocking reply that arrives now has to be held.
    pub(super) fn needs_fence(&self, core: &Core) -> bool {
        self.fences.holds_any() || core.env.process().workers.iter().any(|it| has_tracking_clients(it))
    }

    /// Holds a node's reply to a caching client, which must not learn of a write while its cache still has what an earlier one has
    /// changed. Returns whether it did, and will answer the request.
    #[cold]
    pub fn holds_for_cache(&mut self, router: &mut Router, key: RequestKey, node: NodeIndex, reply: &[u8]) -> bool {
        let request = &router.core.requests[key];
        let session = &router.core.clients[request.client].session;
        let caches = session.resp3() && session.tracking().is_some_and(|tracking| tracking.redirect.is_none());
        // A node sends its own invalidations first.
        let routing = &router.backend.nodes.routing;
        let has_other_leaders = || router.backend.shards().any(|shard| routing.leader_node(shard) != Some(node));
        // The reply to a blocking command is held later.
        let is_held = caches && !is_error(reply) && !matches!(request.answer, Answer::Block) && has_other_leaders();
        if !is_held || planted::is(Bug::RepliesUnfenced) {
            return false;
        }
        router.core.requests[key].state = State::Scattered;
        self.hold_behind_fence(router, Held::Reply(router.core.requests.id(key), reply.into()));
        true
    }

    /// Empties the caches of this worker's clients, because a fence has ended without some of their invalidations.
    fn flush_caches(&mut self, core: &mut Core) {
        let outdated = self.tracked.invalidate_all(true, &self.subscriptions, core.env.now());
        self.send_invalidations(core, outdated, Timing::AtOnce);
    }

    pub(super) fn hold_behind_fence(&mut self, router: &mut Router, item: Held) {
        self.fences.hold(item);
        self.advance_fences(router);
    }

    /// Delivers what may be delivered, and begins a fence for the rest.
    pub(super) fn advance_fences(&mut self, router: &mut Router) {
        let (now, timeout) = (router.core.env.now(), timeout(router.backend.nodes.links.round_trip()));
        if self.fences.give_up(timeout, now) {
            router.core.env.stats().late_fences.add(1);
            self.flush_caches(&mut router.core);
        }
        loop {
            while let Some(item) = self.fences.release() {
                self.deliver_held(router, item);
            }
            let workers = router.core.env.process().workers.iter().enumerate();
            let tracking = workers.filter(|(_, worker)| has_tracking_clients(worker)).map(|(number, _)| number);
            let Some((number, asked)) = self.fences.begin(tracking, now) else { return };
            router.core.env.stats().fences.add(1);
            asked.into_iter().for_each(|to| mail_fence(&mut router.core, to, number, FenceStep::Ask));
        }
    }

    fn deliver_held(&mut self, router: &mut Router, item: Held) {
        match item {
            Held::Notices(node, published, batch) => self.deliver_notices(router, node, published, &batch),
            Held::Reply(id, reply) => {
                if let Some(key) = router.core.requests.find(id) {
                    move_grant(&mut router.core, key, Some(reply.len()));
                    router.core.answer_later(key, reply);
                }
            }
            Held::Response(recipient, response) => self.fill(router, recipient, &response),
        }
    }

    /// Answers the fences for which all punctual nodes have sent their invalidations.
    pub(super) fn answer_fences(&mut self, router: &mut Router) {
        let links = &mut router.backend.nodes.links;
        let Some(oldest) = self.questions.oldest() else { return };
        if router.core.env.now().since(oldest.asked) >= timeout(links.round_trip()) {
            feeds::note_late_nodes(oldest.sync, links);
            router.core.env.stats().late_fences.add(1);
        }
        let synced = feeds::synced_by_punctual(links);
        let Nodes { links, routing, .. } = &router.backend.nodes;
        let leaders = router.backend.shards().filter_map(|shard| routing.leader_node(shard)).map(|node| &links[node]);
        let mut complete = leaders.filter(|link| link.is_open()).map(|link| link.hub.synced).min();
        while let Some(question) = self.questions.next_synced(synced) {
            if complete.take_if(|complete| *complete < question.sync).is_some() {
                self.flush_caches(&mut router.core);
            }
            mail_fence(&mut router.core, question.worker, question.fence, FenceStep::Answer);
        }
    }
}

fn mail_fence(core: &mut Core, to: usize, number: u64, step: FenceStep) {
    let is_own = |worker: &Arc<WorkerStats>| Arc::ptr_eq(worker, core.env.stats());
    let from = core.env.process().workers.iter().position(is_own).expect("a worker is part of its process");
    core.actions.push(Action::Fence(FenceMail { from, to, number, step }));
}
