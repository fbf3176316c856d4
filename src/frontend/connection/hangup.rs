//! Ends a connection that its client has closed, or that has failed.
//!
//! Redis executes all requests that it has read. So requests that only wait for their client's earlier ones survive the disconnect.

use super::client::Client;
use crate::frontend::capabilities::Capability;
use crate::frontend::{Backend, ClientId, Frontend};
use crate::planted::{self, Bug};
use crate::protocol::internal::identity::CancelHow;

/// A disconnect that takes effect once the buffered requests are accepted.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum Hangup {
    /// The input has ended. The client may still read.
    Ended,
    /// The socket is gone.
    Broken,
}

impl<B: Backend> Client<B> {
    /// Whether a reply may still bring it attached tasks.
    pub fn expects_tasks(&self) -> bool {
        self.attached_tasks.as_ref().is_some_and(|tasks| tasks.expects_more())
    }

    fn has_waiting_requests(&self) -> bool {
        let is_buffered = self.stalled && !self.closing && !self.input.is_empty();
        // A client with all its answers is about to be resumed.
        let is_waiting = is_buffered && (self.draining || self.awaits_answer() || self.is_answered());
        // A node's own port frees a client together with its socket.
        B::FanOut::SUPPORT.is_some()
            && (is_waiting || self.expects_tasks() || self.order.has_batch() || self.order.has_deferred())
            && self.blocked.is_none()
            && !self.is_blocked_unrouted
            && !self.is_paused
            && !planted::is(Bug::WaitingRequestsDropped)
    }
}

impl<B: Backend> Frontend<B> {
    /// Handles EOF from a client. Its requests are still answered, but a blocked client is closed immediately, as in Redis.
    pub fn client_ended(&mut self, id: ClientId) {
        match self.clients.get_mut(id) {
            Some(client) if client.stalled && client.has_waiting_requests() => client.hangup = Some(Hangup::Ended),
            _ => self.end_input(id),
        }
    }

    /// Handles a failed client connection.
    pub fn client_broke(&mut self, id: ClientId) {
        let Some(client) = self.clients.get(id) else { return };
        if !client.has_waiting_requests() || B::has_unsent_grant(self, id) {
            return self.forget_client(id);
        }
        let client = &mut self.clients[id];
        client.hangup = Some(Hangup::Broken);
        if std::mem::take(&mut client.closing) {
            client.input.clear();
        }
        self.clients.revisit(id, &self.env.stats);
    }

    /// Accepts no more requests from a client, and closes it once the others are answered.
    pub(in crate::frontend) fn end_input(&mut self, id: ClientId) {
        let Some(client) = self.clients.get(id) else { return };
        // A lease or lock that was granted in this turn is released.
        let waits = client.blocked.is_some() || B::has_unsent_grant(self, id);
        if waits && !client.codec.times_out_on_eof() || client.hangup == Some(Hangup::Broken) {
            return self.close_client(id);
        }
        self.close_when_answered(id);
    }

    /// The same, but a blocking command ends as if it had timed out.
    pub(super) fn close_when_answered(&mut self, id: ClientId) {
        let client = &mut self.clients[id];
        client.closing = true;
        if client.blocked.is_some() {
            B::end_wait(self, id, CancelHow::Timeout);
        }
        self.close_if_done(id);
    }

    /// Closes a resumed client that has hung up, or whose pipeline is aborted, unless more of its requests wait.
    #[cold]
    pub(super) fn continue_closing(&mut self, id: ClientId) {
        let client = &mut self.clients[id];
        let is_over = client.blocked.is_some() || client.is_blocked_unrouted || client.closing;
        match client.hangup {
            Some(Hangup::Broken) if is_over || !client.stalled && client.is_answered() => self.close_client(id),
            Some(Hangup::Broken) => {
                client.output.clear();
                client.draining |= !client.stalled;
                self.clients.stall(id, &self.env.stats);
                // No socket event will come for it.
                self.clients.postpone(id);
            }
            _ if client.stalled && !is_over => {}
            Some(Hangup::Ended) => self.end_input(id),
            None => self.close_when_answered(id),
        }
    }
}
