//! Closes the clients of a proxy that shuts down. No protocol here can redirect a client, so the proxy can only choose when to close it.
//!
//! Connection pools check whether a connection is closed before they use it. So a connection is closed together with the reply that its
//! client waits for, or after it has been idle for a while: then a request is unlikely to be in flight.
//! Invariant: an unanswered request was not executed.

use std::time::Duration;

use super::table::ClientTable;
use crate::frontend::{Backend, ClientId, Frontend};
use crate::net::Moment;

/// A connection is idle after this long without use. A younger connection may still be logging in.
const QUIET: Duration = Duration::from_millis(500);

impl<B: Backend> ClientTable<B> {
    /// The clients that can be closed now with little risk of losing a request.
    pub fn between_requests(&self, now: Moment) -> Vec<ClientId> {
        self.select(|it| !it.closing && (it.blocked.is_some() || it.is_between_requests(now, QUIET)))
    }
}

impl<B: Backend> Frontend<B> {
    /// Stops accepting a client's requests, and closes it once they are answered. A blocking command is ended as a timeout, not dropped,
    /// because the shard may have just served it.
    pub fn close_gracefully(&mut self, id: ClientId) {
        if self.clients.get(id).is_some_and(|client| !client.closing) {
            self.close_when_answered(id);
        }
    }

    /// Starts closing all clients, whatever their state.
    pub fn drain(&mut self) {
        self.clients.select(|_| true).into_iter().for_each(|id| self.close_gracefully(id));
    }
}
