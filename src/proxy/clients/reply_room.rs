//! Describes a worker's requests to its [`ReplyQueue`](crate::proxy::process::limits::reply_queue::ReplyQueue).

use std::collections::BTreeMap;

use super::request::{Answer, RequestKey, State};
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{Arrival, Mark, Place, ReplyKind, ReplyRoom};
use crate::proxy::routing::Backend;

/// What can be done about a reply that does not fit.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Recourse {
    Retry,
    /// It has to be retried, because it was dropped while it arrived.
    Lost,
    None,
}

impl<B: Backend> Frontend<B> {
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
    fn whole_of(&self, key: RequestKey) -> RequestKey {
        if let Answer::Part(whole) = self.requests[key].answer { whole } else { key }
    }

    fn place_in_queue(&self, whole: RequestKey) -> Place {
        Place { born: self.requests[whole].born, key: whole.0 }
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
        let whole = self.whole_of(key);
        let (kept_bytes, missing) = match &self.requests[whole].answer {
            Answer::Scatter(scatter) if whole != key => (self.received_bytes(whole), scatter.missing as usize),
            _ => (0, 1),
        };
        let kind = if recourse == Recourse::None || self.precedes_search(whole) {
            ReplyKind::Impatient
        } else if request.write {
            ReplyKind::Write
        } else {
            ReplyKind::Read
        };
        let is_deliverable = self.is_sent_next(whole);
        let place = self.place_in_queue(whole);
        self.memory.judge_reply(Arrival { place, kind, bytes, kept_bytes, missing, is_deliverable, is_lost })
    }

    /// Whether a request is queued until there is memory for its reply.
    #[cold]
    pub fn awaits_reply_room(&self, key: RequestKey) -> bool {
        self.memory.replies().holds(self.place_in_queue(self.whole_of(key)))
    }

    pub(crate) fn review_reply_queue(&mut self) {
        if self.memory.replies().is_empty() {
            return;
        }
        let mut states = BTreeMap::new();
        for place in self.memory.replies().places() {
            let key = RequestKey(place.key);
            let request = &self.requests[key];
            let is_pending = request.born == place.born && !matches!(request.state, State::Ready | State::Free);
            if is_pending && self.clients.get(request.client).is_some() {
                // A search may wait behind it, so it needs a turn as if it were next.
                states.insert(place, self.is_sent_next(key) || self.precedes_search(key));
            }
        }
        self.memory.review_replies(self.env.now(), |place| states.get(&place).copied());
    }
}
