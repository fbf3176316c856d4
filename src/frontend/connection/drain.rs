//! How the clients of a proxy that ends are let go. No protocol here has a word for "go elsewhere", so all that can be chosen is the moment.
//!
//! Connection pools check whether a connection is closed before they use it. So a connection is closed together with the reply that its
//! client waits for, or after it has been idle for a while: then a request is unlikely to be in flight.
//! Invariant: an unanswered request was not executed.

use std::time::Duration;

use super::client::Client;
use crate::frontend::{Backend, Frontend, Transaction};
use crate::protocol::internal::identity::CancelHow;

/// A connection is idle after this long without use. A younger connection may still be logging in.
const QUIET: Duration = Duration::from_millis(500);

impl<B: Backend> Frontend<B> {
    /// The clients that can be closed now with little risk of losing a request.
    pub fn clients_between_requests(&self) -> Vec<u32> {
        let is_between = |client: &Client<B>| {
            let session = &client.session;
            let is_in_transaction = session.in_multi() || session.transaction().is_some_and(Transaction::is_watching);
            let since = if client.output.is_empty() { client.progress } else { session.created() };
            client.is_answered() && client.input.is_empty() && !is_in_transaction && self.now.since(since) >= QUIET
        };
        let found = self.real_clients().filter(|(_, it)| !it.closing && (it.blocked.is_some() || is_between(it)));
        found.map(|(key, _)| key).collect()
    }

    /// Stops accepting a client's requests, and closes it once they are answered. A blocking command is ended as a timeout, not dropped,
    /// because the shard may have just served it.
    pub fn let_go(&mut self, key: u32) {
        let Some(client) = self.clients.get_mut(key as usize).filter(|client| !client.closing) else { return };
        client.closing = true;
        if client.blocked.is_some() {
            B::end_wait(self, key, CancelHow::Timeout);
        }
        self.close_if_done(key);
    }

    /// Starts closing all clients, whatever their state.
    pub fn drain(&mut self) {
        let keys: Vec<u32> = self.real_clients().map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.let_go(key));
    }
}
