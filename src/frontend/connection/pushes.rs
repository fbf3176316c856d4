//! Server pushes: pub/sub messages and invalidations. They are inserted between complete replies.

use bytes::Bytes;

use crate::frontend::routing::request::State;
use crate::frontend::{Backend, Frontend};

/// A subscriber with more unread output is disconnected. This is Redis's default.
pub const UNREAD_BYTES_MAX: usize = 32 << 20;

impl<B: Backend> Frontend<B> {
    /// Like [`Self::push`], but ordered after the client's outstanding replies. It may overtake the reply to a blocking command.
    pub fn push_in_order(&mut self, key: u32, message: &[u8], shared: Option<&Bytes>) {
        let (client, limits) = (&self.clients[key as usize], &self.settings.limits);
        // A half-closed client must still receive what its unanswered requests publish.
        if client.closing && (client.is_answered() || client.blocked.is_some()) {
            return;
        }
        let room =
            if self.unread_bytes < limits.outputs_bytes_max { UNREAD_BYTES_MAX } else { limits.output_bytes_max };
        if client.output.waiting_bytes() > room || client.in_flight_bytes > 2 * limits.in_flight_bytes_max {
            if !client.closing {
                tracing::warn!(client = client.id, "client disconnected: it does not read its messages");
            }
            return self.dismiss_listener(key);
        }
        if client.is_answered() || client.blocked == Some(client.first) {
            self.push(key, message, shared);
            return;
        }
        let record = self.requests.claim(key, self.now, self.now);
        let (push, client) = (&mut self.requests[record], &mut self.clients[key as usize]);
        push.bytes.push(first_byte(message, client.session.resp3()));
        push.bytes.extend_from_slice(&message[1..]);
        (push.state, push.cost_bytes) = (State::Ready, message.len() + size_of_val(push));
        client.enlist_before_blocked(&mut self.requests, record);
    }

    /// Disconnects a client that has missed a message, at the end of this turn. It is sent nothing more until then.
    pub fn dismiss_listener(&mut self, key: u32) {
        let client = &mut self.clients[key as usize];
        if !std::mem::replace(&mut client.closing, true) {
            self.stats.listeners_dismissed.add(1);
            self.dismissed.push((key, client.id));
        }
    }

    pub(in crate::frontend) fn close_dismissed(&mut self) {
        while let Some((key, id)) = self.dismissed.pop() {
            if self.clients.get(key as usize).is_some_and(|client| client.id == id) {
                self.close_client(key);
            }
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
