//! Pub/sub and key tracking as connection commands, which the frontend parses and pub/sub completes.

use super::fences::{Held, Question};
use super::placeholders::{Recipient, Step};
use super::{PubSub, Timing, push_invalidation};
use crate::planted::{self, Bug};
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::internal::pubsub::{TopicKind, check_channel};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{
    Action, ClientProtocol, FenceMail, FenceStep, Invalidation, Redirected, RequestKey, State,
};
use crate::proxy::forward::{RaftShards, Router, move_grant};
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Backend, slot_of};
use crate::topology::gates::LOGGED_MESSAGES_FROM;

/// What the frontend asks of pub/sub, whatever its backend is.
pub trait Messages<B: Backend> {
    /// Executes a pub/sub command, or applies a change to a client's key tracking. It appends to the reply, and may leave blanks in it.
    fn execute(
        &mut self,
        router: &mut crate::proxy::routing::Router<B>,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    );
    /// Sends the `PUBLISH` or `SPUBLISH` of a request, and answers that when it has arrived.
    fn publish(&mut self, router: &mut crate::proxy::routing::Router<B>, request: RequestKey, command: Vec<u8>);
    /// Whether the reply that is being written has blanks.
    fn has_blanks(&self) -> bool;
    /// Holds the reply that was just written until its blanks are filled in, and then answers the request with it.
    fn hold_reply(&mut self, router: &mut crate::proxy::routing::Router<B>, request: RequestKey, bytes: Vec<u8>);
    /// Holds the reply to a blocking command if it must not overtake invalidations. Returns whether it did, and will answer the request.
    fn holds_reply(&mut self, router: &mut crate::proxy::routing::Router<B>, key: RequestKey, reply: &[u8]) -> bool;
    /// Holds the reply to a request that may have published through the log. Returns whether it did, and will answer the request.
    fn awaits_subscribers(
        &mut self,
        router: &mut crate::proxy::routing::Router<B>,
        key: RequestKey,
        reply: &[u8],
    ) -> bool;
    /// Tracks the [keys that the scripts of a request have read](crate::protocol::script::KeysRead), before the client gets the reply.
    fn track_keys_read(&mut self, router: &mut crate::proxy::routing::Router<B>, key: RequestKey, list: &[u8]);
    /// Handles an invalidation that a worker has sent by [`Action::Redirect`].
    fn receive_redirected(&mut self, router: &mut crate::proxy::routing::Router<B>, redirected: Redirected);
    /// Handles what a worker has sent by [`Action::Fence`].
    fn receive_fence_mail(&mut self, router: &mut crate::proxy::routing::Router<B>, mail: FenceMail);
    /// Checks whether there is memory for a caching client's new key prefixes. The error is the reply.
    fn admit_prefixes(&self, backend: &B, id: ClientId, prefixes: &[&[u8]], free_bytes: usize) -> Result<(), String>;
    /// Whether these rights allow all channels that a client subscribes to.
    fn may_listen(&self, id: ClientId, rights: &Rights) -> bool;
    /// The clients that have subscribed to a channel by its name.
    fn subscribers_of(&self, channel: &[u8]) -> Vec<ClientId>;
    /// The memory of the subscriptions and tracked keys.
    fn listener_bytes(&self) -> usize;
}

impl Messages<RaftShards> for PubSub {
    fn execute(&mut self, router: &mut Router, id: ClientId, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        self.join_hubs(router);
        self.follow_parameters(router);
        if spec.publishes()
            && let Err(error) = check_channel(args.get(1))
        {
            return ReplyWriter::new(out, false).error(&error);
        }
        let step = if spec.publishes() || spec.id == CommandId::PubSub {
            let is_muted = router.core.clients[id].session.has_replies_off();
            Step::Relay { slot: slot_of(spec, args), request: args.bytes().to_vec(), is_muted }
        } else {
            match spec.id {
                CommandId::Reset => self.stop_listening(router, id),
                CommandId::Client => self.follow_tracking(router, id),
                _ if self.must_defer_change(&router.core.clients[id].session, spec, out) => {
                    self.placeholders.leave(out.len(), Step::Sync);
                    self.placeholders.leave(out.len(), Step::Change(args.bytes().to_vec()));
                }
                _ => self.change_topics(router, id, spec, args, out),
            }
            Step::Sync
        };
        self.placeholders.leave(out.len(), step);
    }

    fn publish(&mut self, router: &mut Router, request: RequestKey, command: Vec<u8>) {
        self.join_hubs(router);
        let recipient = Recipient::Request(router.core.requests.id(request));
        self.relay(router, router.core.requests[request].slot, command, recipient);
    }

    fn hold_reply(&mut self, router: &mut Router, request: RequestKey, bytes: Vec<u8>) {
        router.core.requests[request].state = State::Scattered;
        let held = self.placeholders.hold(router.core.requests.id(request), bytes);
        self.advance_reply(router, held);
    }

    #[cold]
    fn track_keys_read(&mut self, router: &mut Router, key: RequestKey, list: &[u8]) {
        let core = &mut router.core;
        let (request, id) = (&core.requests[key], core.requests[key].client);
        let outdated = self.tracked.track_listed(core.requests.id(key), request, list, &core.clients);
        self.send_invalidations(core, outdated.map(|news| (id, news)), Timing::BehindReplies);
    }

    fn receive_redirected(&mut self, router: &mut Router, Redirected { to, from, news }: Redirected) {
        let core = &mut router.core;
        match (self.tracked.redirect_target(to, &core.clients), news) {
            (None, Invalidation::Undeliverable) => {}
            (None, _) => {
                let news = Invalidation::Undeliverable;
                core.actions.push(Action::Redirect(Redirected { to: from, from: to, news }));
            }
            (Some(id), news @ Invalidation::Undeliverable) => {
                let session = &mut core.clients[id].session;
                let Some(tracking) = session.tracking_mut().filter(|it| it.redirect == Some(from)) else { return };
                tracking.is_broken = true;
                push_invalidation(core, id, &news, Timing::BehindReplies);
            }
            (Some(id), news) => push_invalidation(core, id, &news, Timing::BehindReplies),
        }
    }

    fn holds_reply(&mut self, router: &mut Router, key: RequestKey, reply: &[u8]) -> bool {
        let is_resp = router.core.clients[router.core.requests[key].client].protocol() == ClientProtocol::Redis;
        let holds = self.needs_fence(&router.core) && is_resp && !is_null(reply) && !is_error(reply);
        if holds {
            router.core.requests[key].state = State::Scattered;
            move_grant(&mut router.core, key, None);
            self.hold_behind_fence(router, Held::Reply(router.core.requests.id(key), reply.into()));
        }
        holds
    }

    fn awaits_subscribers(&mut self, router: &mut Router, key: RequestKey, reply: &[u8]) -> bool {
        let has_receipts =
            router.backend.nodes.enabled_level() >= LOGGED_MESSAGES_FROM && !planted::is(Bug::PublisherOutrunsMessage);
        if !has_receipts {
            return false;
        }
        self.join_hubs(router);
        let core = &mut router.core;
        let request = &mut core.requests[key];
        request.state = State::Scattered;
        let node = request.backend.node;
        // The next items may go to another node, whose messages could overtake these.
        if core.clients[request.client].order.has_batch() {
            core.await_answer(key);
        }
        self.receipts.hold(
            node,
            (core.requests.id(key), reply.into()),
            &mut router.backend.nodes.links,
            core.env.now(),
        );
        true
    }

    fn receive_fence_mail(&mut self, router: &mut Router, FenceMail { from, number, step, .. }: FenceMail) {
        if step == FenceStep::Answer {
            self.fences.note_answer(from, number);
            return self.advance_fences(router);
        }
        let asked = router.core.env.now();
        let links = &mut router.backend.nodes.links;
        let sync = self.questions.sync_of_turn(asked).unwrap_or_else(|| self.feeds.send_sync(links));
        self.questions.add(Question { worker: from, fence: number, sync, asked });
        self.answer_fences(router);
    }

    fn admit_prefixes(
        &self,
        backend: &RaftShards,
        id: ClientId,
        prefixes: &[&[u8]],
        free_bytes: usize,
    ) -> Result<(), String> {
        self.subscriptions.admit(id, TopicKind::Prefix, prefixes.iter().copied(), &backend.nodes.links, free_bytes)
    }

    fn has_blanks(&self) -> bool {
        self.placeholders.are_open()
    }

    fn subscribers_of(&self, channel: &[u8]) -> Vec<ClientId> {
        let clients = self.subscriptions.topics().listeners(TopicKind::Channel, channel);
        clients.into_iter().flat_map(|clients| clients.keys().copied()).collect()
    }

    fn may_listen(&self, id: ClientId, rights: &Rights) -> bool {
        self.subscriptions.are_allowed(id, rights)
    }

    fn listener_bytes(&self) -> usize {
        self.subscriptions.memory_bytes() + self.tracked.bytes()
    }
}
