//! Server pushes: pub/sub messages and invalidations. They are inserted between complete replies.

use bytes::Bytes;

use super::core::{BackendState, Core};
use super::request::deadline::Deadline;
use super::request::{Answer, State};
use crate::proxy::process::ClientId;

/// A subscriber with more unread output is disconnected. This is Redis's default.
pub const UNREAD_BYTES_MAX: usize = 32 << 20;

impl<B: BackendState> Core<B> {
    /// Like [`ClientTable::push`](super::table::ClientTable::push), but ordered after the client's outstanding replies.
    /// It may overtake the reply to a blocking command.
    pub fn push_in_order(&mut self, id: ClientId, message: &[u8], shared: Option<&Bytes>) {
        let client = &self.clients[id];
        // A half-closed client must still receive what its unanswered requests publish.
        if client.closing && (client.is_answered() || client.blocked.is_some()) {
            return;
        }
        if self.backpressure.is_flooded(client) {
            if !client.closing {
                tracing::warn!(client = client.serial, "client disconnected: it does not read its messages");
            }
            return self.clients.dismiss(id, self.env.stats());
        }
        // The next input is followed by a measurement if these copies make one due.
        self.memory.add_input(if shared.is_some() && client.is_answered() { 0 } else { message.len() });
        if client.is_answered() || client.blocked == client.oldest() {
            self.clients.push(id, message, shared, self.env.now());
            return;
        }
        let record = self.requests.allocate(id, self.env.now(), Deadline::unused());
        let (push, client) = (&mut self.requests[record], &mut self.clients[id]);
        push.bytes.push(first_byte(message, client.session.resp3()));
        push.bytes.extend_from_slice(&message[1..]);
        (push.state, push.cost_bytes) = (State::Ready, message.len() + size_of_val(push));
        client.enlist_before_blocked(&mut self.requests, record);
    }

    /// Sends an invalidation without waiting for the client's outstanding replies, which may belong to other callers. It is repeated behind
    /// them if one may have arrived already, with the old value.
    pub fn push_ahead(&mut self, id: ClientId, message: &[u8]) {
        let client = &self.clients[id];
        let oldest = client.oldest().filter(|key| client.blocked != Some(*key)).map(|key| &self.requests[key]);
        // A client that has pipelined `HELLO 3` expects no push before its reply.
        let Some(oldest) = oldest.filter(|oldest| oldest.resp3 && !self.backpressure.is_flooded(client)) else {
            return self.push_in_order(id, message, None);
        };
        let is_split_write = oldest.write && matches!(oldest.answer, Answer::Scatter(_));
        let has_no_value = client.newest() == client.oldest() && (oldest.state != State::Scattered || is_split_write);
        self.clients.push(id, message, None, self.env.now());
        if !has_no_value {
            self.push_in_order(id, message, None);
        }
    }
}

/// The type byte of a message: an array becomes a push in RESP3, and `MONITOR` lines are unchanged.
pub(super) fn first_byte(message: &[u8], resp3: bool) -> u8 {
    match message[0] {
        b'+' => b'+',
        _ if resp3 => b'>',
        _ => b'*',
    }
}
