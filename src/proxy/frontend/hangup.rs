//! Ends a connection that its client has closed, or that has failed.
//!
//! Redis executes all requests that it has read. So accepted writes and messages survive the disconnect, as do requests that
//! only wait for their client's earlier ones. A blocking command ends at once, and nothing behind it runs.

use super::Frontend;
use super::backend_features::BackendFeatures;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, by_id};
use crate::protocol::internal::identity::CancelHow;
use crate::proxy::clients::{Action, Answer, Client, Hangup, Request, Requests};
use crate::proxy::process::ClientId;
use crate::proxy::routing::Backend;

impl<B: Backend> Client<B> {
    fn is_held_up(&self) -> bool {
        self.blocked.is_some() || self.is_blocked_unrouted || self.is_paused
    }

    fn has_waiting_requests(&self) -> bool {
        let is_buffered = self.stalled && !self.closing && !self.input.is_empty();
        // A client with all its answers is about to be resumed.
        let is_waiting = is_buffered && (self.draining || self.awaits_answer() || self.is_answered());
        (is_waiting || self.expects_tasks() || self.order.has_batch() || self.order.has_deferred())
            && !self.is_held_up()
    }

    /// Whether the proxy may still have to send, retry or complete a write or a message.
    fn has_unfinished_effects(&self, requests: &Requests<B>) -> bool {
        let has_effect = |request: &Request<B>| match &request.answer {
            Answer::Block => false,
            Answer::Deferred => true,
            Answer::Exec(plan) => request.write || !plan.is_shards_alone(),
            _ => request.write || by_id(request.command.id()).is_some_and(CommandSpec::publishes),
        };
        self.records(requests).any(|request| !request.is_done_or_placeholder() && has_effect(request))
    }
}

impl<B: BackendFeatures> Frontend<B> {
    /// Whether a client may be kept after its socket. A node's own port frees both together.
    fn outlives_socket() -> bool {
        !B::IS_NODE && !planted::is(Bug::WaitingRequestsDropped)
    }

    /// Handles EOF from a client. Its requests are still answered, but a blocked client gets no more replies, as in Redis.
    pub fn client_ended(&mut self, id: ClientId) {
        match self.router.core.clients.get_mut(id) {
            Some(client) if client.stalled && client.has_waiting_requests() && Self::outlives_socket() => {
                client.hangup = Some(Hangup::Ended);
            }
            _ => self.end_input(id),
        }
    }

    /// Handles a failed client connection.
    pub fn client_broke(&mut self, id: ClientId) {
        if self.router.core.clients.get(id).is_some() && !self.finish_without_client(id) {
            self.forget_client(id);
        }
    }

    /// Lets a client's requests finish without anyone to read their replies. Returns `false` if none needs to.
    fn finish_without_client(&mut self, id: ClientId) -> bool {
        let core = &mut self.router.core;
        let client = &core.clients[id];
        let takes_more = client.has_waiting_requests() && !self.router.backend.has_unsent_grant(core, id);
        if !Self::outlives_socket() || !takes_more && !client.has_unfinished_effects(&core.requests) {
            return false;
        }
        if !takes_more || client.closing {
            self.drop_input(id);
        }
        let core = &mut self.router.core;
        core.clients[id].hangup = Some(Hangup::Broken);
        core.clients.revisit(id, core.env.stats());
        self.router.backend.abandon_wait(core, id);
        self.deliver_answers();
        true
    }

    /// Drops the blocking request of a client that has gone, and all requests that are not accepted yet.
    fn drop_input(&mut self, id: ClientId) {
        let client = &mut self.router.core.clients[id];
        client.closing = false;
        client.is_blocked_unrouted = false;
        client.input.clear();
        if let Some(blocked) = client.blocked {
            client.unlist(&mut self.router.core.requests, blocked);
            self.forget_with_parts(blocked);
        }
        self.router.core.clients.end_waits(id, self.router.core.env.stats());
    }

    /// Accepts no more requests from a client, and closes it once the others are answered.
    pub(super) fn end_input(&mut self, id: ClientId) {
        let Some(client) = self.router.core.clients.get(id) else { return };
        // A lease or lock that was granted in this turn is released.
        let waits = client.blocked.is_some() || self.router.backend.has_unsent_grant(&self.router.core, id);
        if waits && !client.codec.times_out_on_eof() || client.hangup == Some(Hangup::Broken) {
            return self.close_when_finished(id);
        }
        // For a blocking command that is being tried as a read.
        self.router.core.clients[id].omits_timeout |= !waits;
        self.close_when_answered(id);
    }

    fn close_when_finished(&mut self, id: ClientId) {
        // The socket must not get a reply whose grant is being given back.
        let client = self.router.core.clients.reference(id);
        self.client_broke(id);
        self.router.core.actions.push(Action::CloseClient(client));
    }

    /// Like `end_input`, but a blocking command ends as if it had timed out.
    pub(super) fn close_when_answered(&mut self, id: ClientId) {
        let client = &mut self.router.core.clients[id];
        client.closing = true;
        if client.blocked.is_some() {
            self.router.backend.end_wait(&mut self.router.core, id, CancelHow::Timeout);
            self.deliver_answers();
        }
        self.close_if_done(id);
    }

    /// Closes a resumed client that has hung up, or whose pipeline is aborted, unless more of its requests wait.
    #[cold]
    pub(super) fn continue_closing(&mut self, id: ClientId) {
        let client = &mut self.router.core.clients[id];
        let is_over = client.blocked.is_some() || client.is_blocked_unrouted || client.closing;
        match client.hangup {
            Some(Hangup::Broken) if !client.stalled && client.is_answered() => self.close_client(id),
            Some(Hangup::Broken) if is_over => self.close_when_finished(id),
            Some(Hangup::Broken) => {
                client.output.clear();
                client.draining |= !client.stalled;
                self.router.core.clients.stall(id, self.router.core.env.stats());
                // No socket event will come for it.
                self.router.core.clients.postpone(id);
            }
            _ if client.stalled && !is_over => {}
            Some(Hangup::Ended) => self.end_input(id),
            None => self.close_when_answered(id),
        }
    }
}
