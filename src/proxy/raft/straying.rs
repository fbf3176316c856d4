//! Keeps a client's order when a pipelined script call strays, and has to be rerun under locks (docs/internals/scripts.md: pipelines).
//!
//! The call and the requests behind it are in one queue (`frontend/routing/chain.rs`), and are sent without waiting for the call:
//! - Each write behind it is *guarded* by the write before it. The shard skips it unless that one has taken effect.
//! - The reply to a read is discarded if it arrives before an unproven or guarded request ahead of it has left the queue.
//!
//! A stray or a skip closes the queue like a refusal. It then starts again in order, and the call goes to its coordinator alone. Without
//! guards, below feature level 2, a write waits for the call's reply instead.

use super::queue::RequestQueue;
use super::request::PendingKind;
use super::{RaftShards, Request, Requests};
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::scripts::ScriptAnswer;
use crate::frontend::{ClientId, Frontend};
use crate::planted::{self, Bug};
use crate::protocol::internal::txn::{GUARDS_FROM, NEEDS_LOCKS, SKIPPED, had_no_effect};
use crate::topology::{Level, Slot};

/// A queue's *chained* requests: unproven calls, and writes that have been sent with a guard under their current write IDs.
#[derive(Debug)]
pub struct Chain {
    /// How many are in flight.
    handed: u32,
    /// The limit on requests in flight with them. It restarts from one after a stray, because all requests behind a stray are sent twice.
    depth: u32,
    /// Whether the queue was closed because one of them had no effect.
    is_broken: bool,
}

/// How the next request of a queue may be sent.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Turn {
    Free,
    /// Guarded by the write with this sequence number.
    After(u64),
    Later,
}

impl Chain {
    pub const fn new() -> Self {
        Self { handed: 0, depth: u32::MAX, is_broken: false }
    }

    #[inline]
    pub fn note_handed(&mut self, request: &mut Request) {
        request.backend.read.behind_chain = !request.write && self.handed > 0;
        self.handed += u32::from(request.is_chained());
    }

    #[inline]
    pub fn note_back(&mut self, request: &Request) {
        self.handed -= u32::from(request.is_chained());
    }

    pub const fn note_reopened(&mut self) {
        self.is_broken = false;
    }
}

impl Request {
    #[inline]
    const fn is_chained(&self) -> bool {
        self.may_stray || self.backend.is_guarded
    }

    const fn is_rerun(&self) -> bool {
        self.may_stray && matches!(self.backend.kind, PendingKind::CrossShard { .. })
    }

    /// Whether its shard keeps one reply for it, under a write ID of the worker.
    const fn has_one_record(&self) -> bool {
        matches!(self.backend.kind, PendingKind::Command | PendingKind::Transaction) && self.slot.is_some()
    }
}

/// The requests ahead of this one in its queue, nearest first.
fn ahead_of(requests: &Requests, key: RequestKey) -> impl Iterator<Item = &Request> {
    let previous = |request: &Request| request.backend.previous_in_queue.some().map(|key| &requests[key]);
    std::iter::successors(previous(&requests[key]), move |request| previous(request))
}

impl RequestQueue {
    /// Decides about the next request. A write must already have been checked against the reads in flight, which include any plain read
    /// that is unproven.
    #[inline]
    pub fn turn_of(&self, requests: &Requests, key: RequestKey, level: Level) -> Turn {
        if self.chain.handed == 0 && !requests[key].may_stray {
            Turn::Free
        } else {
            self.turn_in_chain(requests, key, level)
        }
    }

    #[inline(never)]
    fn turn_in_chain(&self, requests: &Requests, key: RequestKey, level: Level) -> Turn {
        let request = &requests[key];
        let Some(previous) = ahead_of(requests, key).next() else { return Turn::Free };
        if request.is_rerun() || previous.is_rerun() || self.handed >= self.chain.depth {
            return Turn::Later;
        }
        if !request.write {
            return Turn::Free;
        }
        let Some(write) = ahead_of(requests, key).find(|it| it.write).filter(|it| it.is_chained()) else {
            return Turn::Free;
        };
        let can_guard = level >= GUARDS_FROM && write.has_one_record() && request.has_one_record();
        write.backend.identity.filter(|_| can_guard).map_or(Turn::Later, |it| Turn::After(it.id.sequence))
    }
}

impl Frontend<RaftShards> {
    /// Whether the client has no unanswered requests for other shards.
    pub(super) fn uses_only_queue(&mut self, client_id: ClientId, shard: ShardIndex) -> bool {
        !self.has_misplaced(client_id)
            && self.clients[client_id]
                .backend
                .queues
                .iter()
                .all(|queue| queue.shard == shard || queue.first().is_none())
    }

    /// Whether a reply is void, so that its request was requeued and will be sent again.
    #[inline]
    pub(super) fn requeue_if_void(&mut self, key: RequestKey, reply: &[u8]) -> bool {
        let request = &self.requests[key];
        (request.is_chained() || request.backend.read.behind_chain) && self.judge_reply(key, reply)
    }

    #[inline(never)]
    fn judge_reply(&mut self, key: RequestKey, reply: &[u8]) -> bool {
        let request = &self.requests[key];
        let (client_id, shard) = (request.client, request.shard);
        let client = &mut self.clients[client_id].backend;
        let at = client.queue_at(shard);
        let queue = &mut client.queues[at];
        let mut is_early =
            !request.write && ahead_of(&self.requests, key).any(|it| queue.chain.is_broken || it.is_chained());
        if planted::is(Bug::ReadPassesStray) {
            is_early = false;
        }
        let has_strayed = !is_early && request.may_stray && reply == NEEDS_LOCKS;
        if !is_early && !has_strayed && reply != SKIPPED {
            if !request.is_rerun() && !had_no_effect(reply) {
                queue.chain.depth = queue.chain.depth.saturating_add(1);
                if let Answer::Script(ScriptAnswer::Call(callee)) = &request.answer {
                    callee.note_staying();
                }
            }
            return false;
        }
        queue.refuse(&mut self.requests, key);
        (queue.chain.is_broken, queue.chain.depth, queue.pace.progress) = (true, 1, self.now);
        // The reply is cached, so no attempt under this write ID can take effect.
        self.release_write_id(key);
        let request = &mut self.requests[key];
        (request.backend.maybe_taken, request.backend.is_guarded) = (false, false);
        if has_strayed {
            self.prepare_rerun(key);
        } else {
            self.stats.repeated_behind_strays.add(1);
        }
        self.reopen_queue(client_id, shard);
        true
    }

    /// Turns a call that has strayed into a cross-shard transaction, at its position in the queue.
    fn prepare_rerun(&mut self, key: RequestKey) {
        self.count_stray(key);
        self.unlog(key);
        let request = &mut self.requests[key];
        request.make_cross_shard();
        request.attach_source();
        if request.slot.is_none() {
            request.slot = Slot::all().next();
            self.clients[request.client].backend.settled_at = u64::MAX;
        }
    }
}
