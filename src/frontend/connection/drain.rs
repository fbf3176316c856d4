//! How the clients of a proxy that ends are let go. No protocol here has a word for "go elsewhere", so all that can be chosen is the moment.
//!
//! Pools look whether a connection is closed before they use it. So it is closed with the reply that its client waits for, or when it has been
//! idle for a while: then no request is likely to be on its way. Invariant: a request that is not answered was not executed.

use std::time::Duration;

use super::client::Client;
use crate::frontend::{Backend, Frontend, Transaction};
use crate::protocol::internal::identity::CancelHow;

/// A connection that was not used for so long is idle. A younger one may be in the middle of its login.
const QUIET: Duration = Duration::from_millis(500);

impl<B: Backend> Frontend<B> {
    /// The clients for whom this is a good moment to be let go.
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

    /// Takes nothing more of a client, and closes it when it is answered. A wait ends as if its time were over: the shard may have served it
    /// just now.
    pub fn let_go(&mut self, key: u32) {
        let Some(client) = self.clients.get_mut(key as usize).filter(|client| !client.closing) else { return };
        client.closing = true;
        if client.blocked.is_some() {
            B::end_wait(self, key, CancelHow::Timeout);
        }
        self.close_if_done(key);
    }

    /// Lets all go, whatever they are in the middle of.
    pub fn drain(&mut self) {
        let keys: Vec<u32> = self.real_clients().map(|(key, _)| key).collect();
        keys.into_iter().for_each(|key| self.let_go(key));
    }
}
