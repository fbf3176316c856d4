//! Logs a client in as the user that its certificate names, if `tls-auth-clients-user` asks for that.

use super::backend::Backend;
use super::router::Router;
use crate::protocol::errors;
use crate::proxy::process::{ClientId, Credential, Incident, Seat};

impl<B: Backend> Router<B> {
    /// An unknown or disabled user leaves the connection without a login.
    pub fn log_in_by_certificate(&mut self, id: ClientId, name: &str) {
        if !self.core.guard.has_users() {
            return;
        }
        let Some(user) = self.core.guard.users().admit(name.as_bytes(), Credential::Certificate) else {
            let incident = Incident::new("tls-cert", "toplevel", b"", name.as_bytes());
            return self.core.guard.record(&self.core.clients[id], incident, &self.core.env);
        };
        // At its user's limit, the connection must not continue with the rights of `default`.
        let Some(seat) = Seat::take(user, Credential::Certificate, None) else {
            self.fail_locally(id, errors::TOO_MANY_CLIENTS);
            return self.core.clients.close_after_replies(id);
        };
        self.core.clients[id].session.set_seat(Some(seat));
        self.core.env.stats().certificate_logins.add(1);
    }
}
