//! Keeps a client's order when a pipelined script call strays, and has to be rerun under locks (docs/internals/scripts.md: pipelines).
//!
//! The call and the requests behind it are in one queue (`proxy/routing/chain.rs`), and are sent without waiting for the call:
//! - Each write behind it is *guarded* by the write before it. The shard skips it unless that one has taken effect.
//! - The reply to a read is discarded if it arrives before an unproven or guarded request ahead of it has left the queue.
//!
//! A stray or a skip closes the queue like a refusal. It then starts again in order, and the call goes to its coordinator alone.

use super::request::PendingKind;
use super::{Request, Requests};
use crate::planted::{self, Bug};
use crate::protocol::internal::txn::{NEEDS_LOCKS, SKIPPED, had_no_effect};
use crate::proxy::clients::{Answer, RequestKey, ScriptAnswer};

/// A queue's *chained* requests: unproven calls, and writes that have been sent with a guard under their current write IDs.
#[derive(Debug)]
pub struct Chain {
    /// How many are in flight.
    in_flight: u32,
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

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Verdict {
    Valid,
    /// The request was skipped or answered too early, and must be sent again.
    Void,
    /// The call must be rerun under locks.
    Strayed,
}

impl Chain {
    pub const fn new() -> Self {
        Self { in_flight: 0, depth: u32::MAX, is_broken: false }
    }

    #[inline]
    pub fn note_sent(&mut self, request: &mut Request) {
        request.backend.read.behind_chain = !request.write && self.in_flight > 0;
        self.in_flight += u32::from(request.is_chained());
    }

    #[inline]
    pub fn note_back(&mut self, request: &Request) {
        self.in_flight -= u32::from(request.is_chained());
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

    /// Whether its reply may be void.
    #[inline]
    pub(super) const fn is_in_chain(&self) -> bool {
        self.is_chained() || self.backend.read.behind_chain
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

impl Chain {
    /// Decides about the next request of a queue that has `in_flight` requests.
    #[inline]
    pub fn turn_of(&self, requests: &Requests, key: RequestKey, in_flight: u32) -> Turn {
        if self.in_flight == 0 && !requests[key].may_stray {
            Turn::Free
        } else {
            self.turn_in_chain(requests, key, in_flight)
        }
    }

    #[inline(never)]
    fn turn_in_chain(&self, requests: &Requests, key: RequestKey, in_flight: u32) -> Turn {
        let request = &requests[key];
        let Some(previous) = ahead_of(requests, key).next() else { return Turn::Free };
        if request.is_rerun() || previous.is_rerun() || in_flight >= self.depth {
            return Turn::Later;
        }
        if !request.write {
            return Turn::Free;
        }
        let Some(write) = ahead_of(requests, key).find(|it| it.write).filter(|it| it.is_chained()) else {
            return Turn::Free;
        };
        let can_guard = write.has_one_record() && request.has_one_record();
        write.backend.identity.filter(|_| can_guard).map_or(Turn::Later, |it| Turn::After(it.id.sequence))
    }

    /// Checks the reply to a request in a chain. After a void one, the queue must close.
    pub fn judge_reply(&mut self, requests: &Requests, key: RequestKey, reply: &[u8]) -> Verdict {
        let request = &requests[key];
        let mut is_early = !request.write && ahead_of(requests, key).any(|it| self.is_broken || it.is_chained());
        if planted::is(Bug::ReadPassesStray) {
            is_early = false;
        }
        let has_strayed = !is_early && request.may_stray && reply == NEEDS_LOCKS;
        if !is_early && !has_strayed && reply != SKIPPED {
            if !request.is_rerun() && !had_no_effect(reply) {
                self.depth = self.depth.saturating_add(1);
                if let Answer::Script(ScriptAnswer::Call(callee)) = &request.answer {
                    callee.note_staying();
                }
            }
            return Verdict::Valid;
        }
        self.is_broken = true;
        self.depth = 1;
        if has_strayed { Verdict::Strayed } else { Verdict::Void }
    }
}
