//! Delivers replies to clients in request order, after merging the parts of split requests.
//!
//! Invariant: each request is answered once, through [`Frontend::answer`]. A shard's reply goes there directly, and an answer that is made
//! below the frontend goes through the list of `Core::answer_later`.

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use crate::protocol::command::{CommandSpec, by_id};
use crate::protocol::internal::txn::{NEEDS_LOCKS, is_nothing};
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::script::{split_keys_read, split_trace};
use crate::proxy::clients::{Answer, ClientProtocol, RequestKey, ScriptAnswer, State};
use crate::proxy::features::show_trace;
use crate::proxy::process::{COPY_BYTES_MAX, CommandClass};
use crate::proxy::routing::{Merged, hold_reply, next_reply, wants_key_counts};

/// Passes a reply to its client's run, and delivers the replies that the run releases.
#[inline(never)]
fn deliver_checked<B: BackendFeatures>(frontend: &mut Frontend<B>, key: RequestKey, body: &[u8], large: Option<Bytes>) {
    let id = frontend.router.core.requests[key].client;
    hold_reply(&mut frontend.router, key, body, large);
    let mut short = frontend.router.core.clients.take_buffer();
    while let Some((key, long)) = next_reply(&mut frontend.router, id, &mut short) {
        frontend.deliver(key, long.clone().as_deref().unwrap_or(&short), long);
    }
    frontend.router.core.clients.recycle(short);
}

impl<B: BackendFeatures> Frontend<B> {
    /// Handles the answer to a request. The request must no longer be in any queue.
    #[inline]
    pub(super) fn answer(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        debug_assert!(
            !matches!(self.router.core.requests[key].state, State::Free | State::Ready),
            "a request is answered once"
        );
        match self.router.core.requests[key].answer {
            Answer::Plain if self.router.core.requests[key].delivery.awaited => {
                if !self.features.takes_back(&mut self.router, key, large.as_deref().unwrap_or(body)) {
                    self.conclude(key, body, large);
                }
            }
            Answer::Plain => self.deliver(key, body, large),
            Answer::Part(parent) => {
                if is_error(body) && !self.router.core.requests[parent].scatter_mut().tolerates_errors() {
                    self.router.note_error(key, body);
                }
                let part = &mut self.router.core.requests[key];
                part.keep_reply(body, large);
                let is_unchanged = part.delivery.is_unchanged;
                let whole = &mut self.router.core.requests[parent];
                whole.delivery.is_unchanged &= is_unchanged;
                whole.scatter_mut().missing -= 1;
                if whole.scatter_mut().missing == 0 {
                    self.parts_answered(parent);
                }
            }
            _ => self.answer_specially(key, body, large),
        }
    }

    /// Delivers a shard's reply, for a backend whose shell parses the replies itself.
    pub(crate) fn receive_answer(&mut self, key: RequestKey, reply: &[u8]) {
        // In a buffer of its own, a long reply is freed as soon as it is sent.
        let large = (reply.len() > COPY_BYTES_MAX).then(|| Bytes::copy_from_slice(reply));
        self.answer(key, reply, large);
        self.deliver_answers();
        self.note_input(reply.len());
    }

    /// Delivers the answers that were made below the frontend.
    #[inline]
    pub(super) fn deliver_answers(&mut self) {
        if self.router.core.has_answers() {
            self.deliver_listed();
        }
    }

    #[inline(never)]
    fn deliver_listed(&mut self) {
        while let Some((id, request, reply)) = self.router.core.next_answer() {
            match request {
                Some(key) if reply.len() > COPY_BYTES_MAX => {
                    let large = Bytes::from(reply);
                    self.answer(key, &large, Some(large.clone()));
                }
                Some(key) => {
                    self.answer(key, &reply, None);
                    self.router.core.clients.recycle(reply);
                }
                None => {}
            }
            if self.router.core.clients[id].order.resumes_after_delivery() {
                self.router.continue_pipeline(id);
            }
        }
    }

    /// Answers a request whose parts are all answered, unless it has further steps.
    fn parts_answered(&mut self, parent: RequestKey) {
        let Some(Merged { scatter, mut bytes, keys, .. }) = self.features.gather(&mut self.router, parent) else {
            return;
        };
        if scatter.info {
            self.finish_info(parent, scatter.queued_in.as_deref(), keys, &mut bytes);
        }
        self.answer_with(parent, bytes);
    }

    /// Distributes the answer to a batch among its items, and sends those that remain.
    fn unpack_batch(&mut self, carrier: RequestKey, answer: &[u8]) {
        let id = self.router.core.requests[carrier].client;
        let node = B::node_of(&mut self.router.core.requests[carrier]).copied();
        for reply in self.router.batch_answered(carrier, answer) {
            let Some(item) = self.router.next_item(id, reply.len()) else { break };
            if let Some((of_item, node)) = B::node_of(&mut self.router.core.requests[item]).zip(node) {
                *of_item = node;
            }
            self.answer(item, reply, None);
        }
        self.router.continue_pipeline(id);
    }

    /// Handles an answer that needs more processing than delivery to the client.
    fn answer_specially(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let client_id = self.router.core.requests[key].client;
        let answer = large.as_deref().unwrap_or(body);
        if B::COORDINATES && answer == NEEDS_LOCKS {
            return self.router.send_under_locks(key);
        }
        if matches!(self.router.core.requests[key].answer, Answer::Script(_) | Answer::Exec(_))
            && let Some((keys, rest)) = split_keys_read(answer)
        {
            if let Some(messages) = self.features.messages() {
                messages.track_keys_read(&mut self.router, key, keys);
            }
            return self.answer_specially(key, rest, large.as_ref().map(|large| large.slice_ref(rest)));
        }
        let mut reply = Vec::new();
        match std::mem::replace(&mut self.router.core.requests[key].answer, Answer::Plain) {
            Answer::Watch(keys) => reply = self.router.watched(key, &keys, answer),
            Answer::Exec(mut plan) => {
                if std::mem::take(&mut plan.changes_registry) {
                    self.router.core.env.server_state().scripts.note_change();
                    if !is_error(answer) && self.features.announce_registry(&mut self.router, key, answer) {
                        self.router.core.requests[key].answer = Answer::Exec(plan);
                        return;
                    }
                }
                if self.awaits_subscribers(key, answer) {
                    self.router.core.requests[key].answer = Answer::Exec(plan);
                    return;
                }
                let is_aborted = is_null(answer) || answer.starts_with(b"-EXECABORT ");
                self.router.core.env.stats().transactions_aborted.add(u64::from(is_aborted));
                if plan.is_shards_alone() {
                    plan.count_shard_errors(answer, &self.router.core.env.stats().command_stats);
                    return self.conclude(key, body, large);
                }
                if plan.is_deferred {
                    return self.finish_deferred_exec(key, &plan, answer);
                }
                if !is_aborted && !is_error(answer) && self.peers.holds_exec(&mut self.router.core, key, &plan, answer)
                {
                    self.router.core.requests[key].answer = Answer::Exec(plan);
                    return;
                }
                if !is_aborted && plan.any_local(wants_key_counts) && self.router.backend.can_count_keys() {
                    return self.count_keys_for(key, answer, Some(plan));
                }
                self.merge_locally(client_id, Some(key), &plan, answer, &DatabaseKeys::default(), &mut reply);
            }
            Answer::Script(kind) => {
                if let Some((trace, rest)) = split_trace(answer) {
                    show_trace(trace, self.router.core.env.wall(), &mut self.router.core.actions);
                    self.router.core.requests[key].answer = Answer::Script(kind);
                    return self.answer_specially(key, rest, large.as_ref().map(|large| large.slice_ref(rest)));
                }
                let is_change = matches!(kind, ScriptAnswer::Changed | ScriptAnswer::Flushed) && !is_error(answer);
                if self.scripts.on_answer(&mut self.router, key, kind, answer)
                    && !(is_change && self.features.announce_registry(&mut self.router, key, answer))
                    && !self.awaits_subscribers(key, answer)
                {
                    self.conclude(key, body, large);
                }
                return;
            }
            Answer::Block => {
                self.router.core.clients.unblock(client_id, self.router.core.env.stats());
                if self.peers.note_outcome(client_id, answer) {
                    self.router.core.clients.wake_postponed();
                }
                self.router.core.requests[key].delivery.muted |=
                    self.router.core.clients[client_id].omits_timeout && is_nothing(answer);
                if self.features.messages().is_some_and(|it| it.holds_reply(&mut self.router, key, answer)) {
                    return;
                }
                let is_empty = is_null(answer)
                    && by_id(self.router.core.requests[key].command.id()).is_some_and(CommandSpec::times_out_empty);
                return self.conclude(key, if is_empty { b"*0\r\n" } else { body }, large);
            }
            Answer::Batch(_) => return self.unpack_batch(key, answer),
            Answer::Failed(error) => return self.conclude(key, if is_error(answer) { answer } else { &error }, None),
            Answer::Deferred => unreachable!("no shard has a request that waits for its turn"),
            Answer::Backend => unreachable!("the backend keeps its own answers"),
            Answer::Plain | Answer::Part(_) | Answer::Scatter(_) => return self.conclude(key, body, large),
        }
        self.answer_with(key, reply);
    }

    /// Holds the reply to a request that may have published, as that of `PUBLISH` is held. Returns whether it did.
    fn awaits_subscribers(&mut self, key: RequestKey, reply: &[u8]) -> bool {
        std::mem::take(&mut self.router.core.requests[key].delivery.publishes)
            && !is_error(reply)
            && self.features.messages().is_some_and(|it| it.awaits_subscribers(&mut self.router, key, reply))
    }

    /// Answers a request with a reply that the proxy built.
    pub(super) fn answer_with(&mut self, key: RequestKey, reply: Vec<u8>) {
        if let Some(messages) = self.features.messages().filter(|it| it.has_blanks()) {
            return messages.hold_reply(&mut self.router, key, reply);
        }
        if reply.len() > COPY_BYTES_MAX {
            return self.conclude(key, &[], Some(Bytes::from(reply)));
        }
        self.conclude(key, &reply, None);
        self.router.core.clients.recycle(reply);
    }

    /// Delivers an answer, and resumes the client if it was waiting for it.
    fn conclude(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &mut self.router.core.requests[key];
        let (client_id, was_awaited) = (request.client, std::mem::take(&mut request.delivery.awaited));
        if !was_awaited {
            return self.deliver(key, body, large);
        }
        self.router.core.clients[client_id].end_await();
        self.deliver(key, body, large);
        self.router.continue_pipeline(client_id);
    }

    /// Records an answer's statistics, translates it to the client's protocol, and delivers it in order.
    #[inline]
    fn deliver(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let core = &mut self.router.core;
        let request = &core.requests[key];
        if B::COORDINATES && request.delivery.read_number.is_some() {
            return deliver_checked(self, key, body, large);
        }
        // Time spent blocked does not count as latency.
        let took = (request.class != CommandClass::Blocking).then(|| core.env.now().since(request.accepted_at));
        let (id, command) = (request.client, request.command);
        let reply = large.as_deref().unwrap_or(body);
        if request.delivery.changes_attached_tasks {
            self.tasks.on_reply(core, key, reply);
        }
        if is_error(reply) {
            if self.router.core.clients[id].protocol() == ClientProtocol::Memcached && self.delete_replaced(key, reply)
            {
                return;
            }
            if let Some(instead) = self.router.review_error(key, reply) {
                self.router.core.env.stats().command_stats.answered(command, took, reply);
                return self.router.core.pass_on_text(key, instead);
            }
        }
        match self.router.core.clients[id].protocol() {
            ClientProtocol::Redis => {}
            ClientProtocol::Memcached => return self.deliver_to_memcached(key, took, reply),
            ClientProtocol::Beanstalk => return self.beanstalk.translate(&mut self.router.core, key, took, reply),
        }
        self.router.core.env.stats().command_stats.answered(command, took, reply);
        self.router.core.pass_on(key, body, large);
    }

    /// Raises the output limit of clients that are not reading their replies, and disconnects those that never do.
    pub(super) fn watch_readers(&mut self) {
        let core = &mut self.router.core;
        let readers = core.backpressure.scan_readers(&core.clients, core.env.now());
        for id in readers.full {
            self.router.backend.output_sent(core, id);
            core.consider_resuming(id);
        }
        for id in readers.late {
            let client = &self.router.core.clients[id];
            let (serial, bytes) = (client.serial, client.output.waiting_bytes());
            tracing::warn!(client = serial, unread_bytes = bytes, "client disconnected: it does not read its replies");
            self.close_client(id);
        }
    }
}
