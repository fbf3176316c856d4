//! Describes a worker's requests to its [`ReplyQueue`](crate::proxy::process::limits::reply_queue::ReplyQueue).

use std::collections::BTreeMap;

use super::core::{BackendState, Core};
use super::request::{Answer, Request, RequestKey};
use crate::proxy::process::{Arrival, Mark, QueuePosition, ReplyKind, ReplyRoom};

/// What can be done about a reply that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recourse {
    Retry,
    /// It has to be retried, because it was dropped while it arrived.
    Lost,
    None,
}

impl<B: BackendState> Core<B> {
    /// Whether a request's reply would be sent at once.
    fn is_sent_next(&self, key: RequestKey) -> bool {
        let client = &self.clients[self.requests[key].client];
        client.is_next(key) && client.output.is_empty()
    }

    /// Whether a later round of an earlier search may be queued behind it. Asking for it again would hold that up for ever.
    fn precedes_search(&self, key: RequestKey) -> bool {
        let client = &self.clients[self.requests[key].client];
        !client.is_next(key) && client.output.is_empty() && client.is_searching(&self.requests)
    }

    /// The client's request that this one is, or is a part of.
    pub fn parent_of(&self, key: RequestKey) -> RequestKey {
        if let Answer::Part(parent) = self.requests[key].answer { parent } else { key }
    }

    fn queue_position(&self, parent: RequestKey) -> QueuePosition {
        QueuePosition { accepted_at: self.requests[parent].accepted_at, key: parent.0 }
    }

    /// Whether a reply that has arrived may be kept. If it may later, its request is queued.
    pub fn room_for_reply(&mut self, key: RequestKey, bytes: usize, recourse: Recourse) -> ReplyRoom {
        let is_lost = recourse == Recourse::Lost;
        let request = &self.requests[key];
        // A blocked client has been served, and may not be served again.
        let fits = if self.clients[request.client].blocked == Some(key) {
            bytes <= self.memory.bytes_at(Mark::Message)
        } else {
            self.memory.fits(bytes, Mark::Tight)
        };
        if fits && !is_lost {
            return ReplyRoom::Now;
        }
        let parent = self.parent_of(key);
        let (kept_bytes, missing) = match &self.requests[parent].answer {
            Answer::Scatter(scatter) if parent != key => (self.received_bytes(parent), scatter.missing as usize),
            _ => (0, 1),
        };
        let kind = if recourse == Recourse::None || self.precedes_search(parent) {
            ReplyKind::Impatient
        } else if request.write {
            ReplyKind::Write
        } else {
            ReplyKind::Read
        };
        let is_deliverable = self.is_sent_next(parent);
        let position = self.queue_position(parent);
        self.memory.judge_reply(Arrival { position, kind, bytes, kept_bytes, missing, is_deliverable, is_lost })
    }

    /// Whether a request is queued until there is memory for its reply.
    #[cold]
    pub fn awaits_reply_room(&self, key: RequestKey) -> bool {
        self.memory.replies().holds(self.queue_position(self.parent_of(key)))
    }

    pub fn review_reply_queue(&mut self) {
        if self.memory.replies().is_empty() {
            return;
        }
        let mut states = BTreeMap::new();
        for position in self.memory.replies().positions() {
            let key = RequestKey(position.key);
            let request = &self.requests[key];
            let is_pending = request.accepted_at == position.accepted_at && request.is_pending();
            if is_pending && self.clients.get(request.client).is_some() {
                // A search or an earlier checked read may wait behind it, so it needs a turn as if it were next.
                let client = &self.clients[request.client];
                let precedes_read = client.order.has_retried_reads() && client.output.is_empty();
                states.insert(position, self.is_sent_next(key) || self.precedes_search(key) || precedes_read);
            }
        }
        self.memory.review_replies(self.env.now(), |position| states.get(&position).copied());
    }

    /// The size of a request or of its reply, with its parts.
    pub fn received_bytes(&self, key: RequestKey) -> usize {
        let request = &self.requests[key];
        let parts = if let Answer::Scatter(scatter) = &request.answer { &scatter.parts[..] } else { &[] };
        size_of::<Request<B>>()
            + request.body().len()
            + parts.iter().map(|part| self.received_bytes(*part)).sum::<usize>()
    }
}
