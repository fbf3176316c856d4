//! Logs a client in as the user that its certificate names, if `tls-auth-clients-user` asks for that.

use super::backend::Backend;
use crate::protocol::errors;
use crate::proxy::clients::PortRole;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, Credential, Incident, Seat, UsersSource};

impl<B: Backend> Frontend<B> {
    /// Called after a client's TLS handshake, before any of its input. `common_name` returns the name in its verified certificate.
    pub fn client_certified(&mut self, id: ClientId, common_name: impl FnOnce() -> Option<String>) {
        let Some(client) = self.clients.get_mut(id) else { return };
        if client.session.role() == PortRole::Sentinel || !self.env.server_state().parameters.logs_in_by_certificate() {
            return;
        }
        let Some(name) = common_name() else { return };
        if matches!(self.guard.users().source, UsersSource::Awaited { .. }) {
            client.session.labels_mut().certified_name = Some(name);
        } else {
            self.log_in_by_certificate(id, &name);
        }
    }

    /// An unknown or disabled user leaves the connection without a login.
    pub(super) fn log_in_by_certificate(&mut self, id: ClientId, name: &str) {
        if !self.guard.has_users() {
            return;
        }
        let Some(user) = self.guard.users().admit(name.as_bytes(), Credential::Certificate) else {
            let incident = Incident::new("tls-cert", "toplevel", b"", name.as_bytes());
            return self.guard.record(&self.clients[id], incident, &self.env);
        };
        // At its user's limit, the connection must not continue with the rights of `default`.
        let Some(seat) = Seat::take(user, Credential::Certificate, None) else {
            self.fail_locally(id, errors::TOO_MANY_CLIENTS);
            return self.clients.close_after_replies(id);
        };
        self.clients[id].session.set_seat(Some(seat));
        self.env.stats().certificate_logins.add(1);
    }
}
