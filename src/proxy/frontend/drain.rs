//! Closes the clients of a proxy that shuts down. No protocol here can redirect a client, so the proxy can only choose when to close it.
//!
//! Connection pools check whether a connection is closed before they use it. So a connection is closed together with the reply that its
//! client waits for, or after it has been idle for a while: then a request is unlikely to be in flight.
//! Invariant: an unanswered request was not executed.

use std::time::Duration;

use super::Frontend;
use super::backend_features::BackendFeatures;
use crate::net::Moment;
use crate::protocol::command::{blocking_timeout, command_of};
use crate::protocol::outage::OutageErrors;
use crate::proxy::clients::{ClientProtocol, ClientTable};
use crate::proxy::process::ClientId;
use crate::proxy::routing::Backend;

/// A connection is idle after this long without use. A younger connection may still be logging in.
const QUIET: Duration = Duration::from_millis(500);

impl<B: Backend> ClientTable<B> {
    /// The clients that can be closed now with little risk of losing a request.
    pub fn between_requests(&self, now: Moment) -> Vec<ClientId> {
        self.select(|it| !it.closing && (it.blocked.is_some() || it.is_between_requests(now, QUIET)))
    }
}

impl<B: BackendFeatures> Frontend<B> {
    /// Stops accepting a client's requests, and closes it once they are answered. A blocking command is cancelled, not dropped,
    /// because the shard may have just served it.
    pub fn close_gracefully(&mut self, id: ClientId) {
        if self.router.core.clients.get(id).is_some_and(|client| !client.closing) {
            self.router.core.clients[id].omits_timeout = self.expects_no_timeout(id);
            self.close_when_answered(id);
        }
    }

    /// Whether a client waits, and would be surprised by nil. When Redis stops, it closes the connection instead.
    fn expects_no_timeout(&self, id: ClientId) -> bool {
        let core = &self.router.core;
        let client = &core.clients[id];
        // A blocking command that is being tried as a read is its client's only request.
        let waiting = client.blocked.or_else(|| client.oldest());
        let Some(key) = waiting.filter(|_| client.protocol() == ClientProtocol::Redis) else { return false };
        let is_like_redis = core.env.settings().outage_errors == OutageErrors::Redis;
        command_of(core.requests[key].body(), &mut Vec::new()).is_some_and(|(spec, args)| {
            spec.may_wait(args) && (is_like_redis || blocking_timeout(spec, args) == Ok(None))
        })
    }

    /// Starts closing all clients, whatever their state.
    pub fn drain(&mut self) {
        self.router.core.clients.select(|_| true).into_iter().for_each(|id| self.close_gracefully(id));
    }
}
