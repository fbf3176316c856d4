//! Delivers replies to clients in request order, after merging the parts of split requests.
//!
//! Invariant: each request is answered once, through [`Frontend::answer`]. A shard's reply goes there directly, and an answer that is made
//! below the frontend goes through the list of `Core::answer_later`.

use std::fmt::Debug;
use std::sync::Arc;

use bytes::Bytes;

use super::Frontend;
use crate::protocol::command::{CommandSpec, by_id};
use crate::protocol::internal::txn::{NEEDS_LOCKS, is_nothing};
use crate::protocol::outage::Outage;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::script::{split_keys_read, split_trace};
use crate::proxy::clients::{Answer, ClientProtocol, Deadline, Request, RequestKey, State};
use crate::proxy::features::show_trace;
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, CommandClass};
use crate::proxy::routing::{
    Acceptance, Backend, Capabilities, Capability, PartReply, PubSub, Scatter, merge_replies, wants_key_counts,
};

/// The merged replies to all parts of a request.
#[derive(Debug)]
pub struct Merged {
    /// The split request.
    pub scatter: Box<Scatter>,
    pub bytes: Vec<u8>,
    /// For `INFO`, whose reply the frontend has yet to write: the shards' key counts.
    pub keys: DatabaseKeys,
    /// How many replies it is made of.
    pub replies: usize,
    /// Whether one of them was an error.
    pub is_failed: bool,
}

impl<B: Backend> Frontend<B> {
    /// Handles the answer to a request. The request must no longer be in any queue.
    #[inline]
    pub fn answer(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        debug_assert!(!matches!(self.requests[key].state, State::Free | State::Ready), "a request is answered once");
        match self.requests[key].answer {
            Answer::Plain if self.requests[key].delivery.awaited => self.conclude(key, body, large),
            Answer::Plain => self.deliver(key, body, large),
            Answer::Part(parent) => {
                if is_error(body) && !self.requests[parent].scatter_mut().tolerates_errors() {
                    self.note_error(key, body);
                }
                self.requests[key].keep_reply(body, large);
                let scatter = self.requests[parent].scatter_mut();
                scatter.missing -= 1;
                match (scatter.missing, scatter.is_of_round) {
                    (0, false) => self.parts_answered(parent),
                    (0, true) => self.round_answered(parent),
                    _ => {}
                }
            }
            _ => self.answer_specially(key, body, large),
        }
    }

    /// Delivers the answers that were made below the frontend.
    #[inline]
    pub fn deliver_answers(&mut self) {
        if self.has_answers() {
            self.deliver_listed();
        }
    }

    #[inline(never)]
    fn deliver_listed(&mut self) {
        while let Some((id, request, reply)) = self.next_answer() {
            match request {
                Some(key) if reply.len() > COPY_BYTES_MAX => {
                    let large = Bytes::from(reply);
                    self.answer(key, &large, Some(large.clone()));
                }
                Some(key) => {
                    self.answer(key, &reply, None);
                    self.clients.recycle(reply);
                }
                None => {}
            }
            if self.clients[id].order.resumes_after_delivery() {
                self.continue_pipeline(id);
            }
        }
    }

    /// AnswerList a request whose parts are all answered, unless it has further steps.
    fn parts_answered(&mut self, parent: RequestKey) {
        let Some(Merged { scatter, mut bytes, keys, .. }) = B::gather(self, parent) else { return };
        if scatter.info {
            self.finish_info(parent, scatter.queued_in.as_deref(), keys, &mut bytes);
        }
        self.answer_with(parent, bytes);
    }

    /// Distributes the answer to a batch among its items, and sends those that remain.
    fn unpack_batch(&mut self, carrier: RequestKey, answer: &[u8]) {
        let id = self.requests[carrier].client;
        for reply in self.batch_answered(carrier, answer) {
            let Some(item) = self.next_item(id, reply.len()) else { break };
            self.answer(item, reply, None);
        }
        self.continue_pipeline(id);
    }

    /// Handles an answer that needs more processing than delivery to the client.
    fn answer_specially(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let client_id = self.requests[key].client;
        let answer = large.as_deref().unwrap_or(body);
        if let Some(cross_shard) = B::CrossShard::SUPPORT.filter(|_| answer == NEEDS_LOCKS) {
            return self.send_under_locks(cross_shard, key);
        }
        if matches!(self.requests[key].answer, Answer::Script(_) | Answer::Exec(_))
            && let Some((keys, rest)) = split_keys_read(answer)
        {
            if let Some(pubsub) = B::PubSub::SUPPORT {
                pubsub.track_keys_read(self, key, keys);
            }
            return self.answer_specially(key, rest, large.as_ref().map(|large| large.slice_ref(rest)));
        }
        let mut reply = Vec::new();
        match std::mem::replace(&mut self.requests[key].answer, Answer::Plain) {
            Answer::Watch(keys) => reply = self.watched(key, &keys, answer),
            Answer::Exec(plan) => {
                let is_aborted = is_null(answer) || answer.starts_with(b"-EXECABORT ");
                self.env.stats().transactions_aborted.add(u64::from(is_aborted));
                if plan.changes_registry {
                    self.env.server_state().scripts.note_change();
                }
                if plan.is_shards_alone() {
                    return self.conclude(key, body, large);
                }
                if plan.is_deferred {
                    return self.deferred_exec_answered(key, plan, body, large);
                }
                if !is_aborted && !is_error(answer) && self.holds_exec(key, &plan, answer) {
                    self.requests[key].answer = Answer::Exec(plan);
                    return;
                }
                if !is_aborted
                    && plan.any_local(wants_key_counts)
                    && let Some(fan_out) = self.backend.key_counter()
                {
                    return self.count_keys_for(fan_out, key, answer, Some(plan));
                }
                self.merge_locally(client_id, Some(key), &plan, answer, &DatabaseKeys::default(), &mut reply);
            }
            Answer::Script(kind) => {
                if let Some((trace, rest)) = split_trace(answer) {
                    show_trace(trace, self.env.wall(), &mut self.actions);
                    self.requests[key].answer = Answer::Script(kind);
                    return self.answer_specially(key, rest, large.as_ref().map(|large| large.slice_ref(rest)));
                }
                if self.script_answered(key, kind, answer) {
                    self.conclude(key, body, large);
                }
                return;
            }
            Answer::Block => {
                self.clients.unblock(client_id, self.env.stats());
                if self.unblocks.note_outcome(client_id, answer) {
                    self.clients.wake_postponed();
                }
                self.requests[key].delivery.muted |= self.clients[client_id].omits_timeout && is_nothing(answer);
                if B::PubSub::SUPPORT.is_some_and(|pubsub| pubsub.holds_for_fence(self, key, answer)) {
                    return;
                }
                let is_empty =
                    is_null(answer) && by_id(self.requests[key].command.id()).is_some_and(CommandSpec::times_out_empty);
                return self.conclude(key, if is_empty { b"*0\r\n" } else { body }, large);
            }
            Answer::Batch(_) => return self.unpack_batch(key, answer),
            Answer::Deferred(_) => unreachable!("no shard has a request that waits for its turn"),
            Answer::Backend => unreachable!("the backend keeps its own answers"),
            Answer::Plain | Answer::Part(_) | Answer::Scatter(_) => return self.conclude(key, body, large),
        }
        self.answer_with(key, reply);
    }

    /// Records the key versions that a `WATCH` fetched. Returns the reply for the client.
    fn watched(&mut self, key: RequestKey, keys: &[Box<[u8]>], versions: &[u8]) -> Vec<u8> {
        let (client_id, database, mut reply) =
            (self.requests[key].client, self.requests[key].selection.database, Vec::new());
        self.clients[client_id].session.transaction_mut().watched_at(database, keys, versions, &mut reply);
        self.account_transaction(client_id);
        reply
    }

    /// Answers a request with a reply that the proxy built.
    pub fn answer_with(&mut self, key: RequestKey, reply: Vec<u8>) {
        if let Some(pubsub) = self.backend.with_blanks() {
            return pubsub.hold_reply(self, key, reply);
        }
        if reply.len() > COPY_BYTES_MAX {
            return self.conclude(key, &[], Some(Bytes::from(reply)));
        }
        self.conclude(key, &reply, None);
        self.clients.recycle(reply);
    }

    /// Stops accepting a client's requests until this one is answered.
    pub fn await_answer(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        if !std::mem::replace(&mut request.delivery.awaited, true) {
            self.clients[request.client].begin_await();
        }
    }

    /// Delivers an answer, and resumes the client if it was waiting for it.
    fn conclude(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &mut self.requests[key];
        let (client_id, was_awaited) = (request.client, std::mem::take(&mut request.delivery.awaited));
        if !was_awaited {
            return self.deliver(key, body, large);
        }
        self.clients[client_id].end_await();
        self.deliver(key, body, large);
        self.continue_pipeline(client_id);
    }

    /// Records an answer's statistics, translates it to the client's protocol, and delivers it in order.
    #[inline]
    fn deliver(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &self.requests[key];
        // Time spent blocked does not count as latency.
        let took = (request.class != CommandClass::Blocking).then(|| self.env.now().since(request.accepted_at));
        let (id, command) = (request.client, request.command);
        let reply = large.as_deref().unwrap_or(body);
        if request.delivery.changes_attached_tasks {
            self.update_attached_tasks(key, reply);
        }
        if is_error(reply)
            && let Some(instead) = self.review_error(key, reply)
        {
            self.env.stats().command_stats.answered(command, took, reply);
            return self.pass_on_text(key, instead);
        }
        match self.clients[id].protocol() {
            ClientProtocol::Redis => {}
            ClientProtocol::Memcached => return self.deliver_to_memcached(key, took, reply),
            ClientProtocol::Beanstalk => return self.deliver_to_beanstalk(key, took, reply),
        }
        self.env.stats().command_stats.answered(command, took, reply);
        self.pass_on(key, body, large);
    }

    /// Writes a reply in its final encoding to the output, or stores it until all earlier replies are written.
    #[inline]
    pub(crate) fn pass_on(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        if let Some(id) = self.clients.deliver(&mut self.requests, key, body, large, self.env.now()) {
            self.consider_resuming(id);
        }
    }

    /// Like `pass_on`, for a translated reply in a pooled buffer.
    pub(crate) fn pass_on_text(&mut self, key: RequestKey, text: Vec<u8>) {
        if text.len() > COPY_BYTES_MAX {
            return self.pass_on(key, &[], Some(Bytes::from(text)));
        }
        self.pass_on(key, &text, None);
        self.clients.recycle(text);
    }

    /// Merges the replies once all parts of a request are answered. Only the parts for which `counts` is true are included.
    pub fn merge_parts(&mut self, parent: RequestKey, counts: impl Fn(&Request<B>) -> bool) -> Merged {
        let answer = std::mem::replace(&mut self.requests[parent].answer, Answer::Plain);
        let Answer::Scatter(scatter) = answer else { unreachable!("only a request in parts has parts") };
        debug_assert_eq!(scatter.missing, 0, "parts are merged once all are answered");
        let mut merged = Merged {
            scatter,
            bytes: self.clients.take_buffer(),
            keys: DatabaseKeys::default(),
            replies: 0,
            is_failed: false,
        };
        let parts = merged.scatter.parts.iter().map(|part| &self.requests[*part]).filter(|part| counts(part));
        if merged.scatter.info {
            merged.keys = parts.map(|part| DatabaseKeys::of_info(part.body())).sum();
        } else {
            let reply = parts.map(|part| PartReply { shard: self.backend.shard_name(part.shard), bytes: part.body() });
            let replies: Vec<PartReply<'_>> = reply.collect();
            merged.replies = replies.len();
            merged.is_failed = match replies[..] {
                [only] => {
                    merged.bytes.extend_from_slice(only.bytes);
                    is_error(only.bytes)
                }
                _ => merge_replies(&merged.scatter, &replies, &mut merged.bytes),
            };
        }
        merged.scatter.parts.iter().for_each(|part| self.requests.free(*part));
        if !merged.scatter.watched.is_empty() {
            merged.bytes = self.watched(parent, &merged.scatter.watched, &merged.bytes);
        }
        merged
    }

    /// Answers a request that needs no shard, preserving the reply order.
    pub fn reply_locally(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) {
        let stats = Arc::clone(self.env.stats());
        let client = &self.clients[id];
        let (protocol, command) = (client.protocol(), client.session.last_command());
        let mut failure = Vec::new();
        self.put_locally(id, |out| {
            let start = out.len();
            stats.command_stats.watch(out, write);
            if is_error(&out[start..]) && Outage::of(&out[start..], false).is_some() {
                failure = out.split_off(start);
            } else {
                protocol.translate_local(command, out, start);
            }
        });
        if !failure.is_empty() {
            let mut reply = self.review_local_error(id, &failure).unwrap_or(failure);
            protocol.translate_local(command, &mut reply, 0);
            self.put_locally(id, |out| out.append(&mut reply));
        }
    }

    /// Like `reply_locally`, for bytes that are already in the client's protocol.
    pub(crate) fn put_locally(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) {
        if self.clients[id].is_answered() {
            self.clients.output(id, self.env.now()).put_with(write);
            return self.clients.mark_dirty(id);
        }
        let request_key = self.requests.allocate(id, self.env.now(), Deadline::unused());
        let request = &mut self.requests[request_key];
        write(&mut request.bytes);
        request.state = State::Ready;
        self.clients[id].enlist(&mut self.requests, request_key);
    }

    /// Like [`Self::reply_locally`], unless the client has turned replies off.
    pub fn reply_unless_muted(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) {
        if self.clients[id].session.starts_request() {
            return self.reply_locally(id, write);
        }
        // A failure affects the pipeline even if the client is not told.
        let mut reply = self.clients.take_buffer();
        write(&mut reply);
        self.review_local_error(id, &reply);
        self.clients.recycle(reply);
    }

    /// Like [`Self::fail_locally`], for callers that report the request as accepted.
    pub fn reject(&mut self, id: ClientId, text: &str) -> Acceptance {
        self.fail_locally(id, text);
        Acceptance::Accepted
    }

    /// Answers a request with an error, unless the client has turned replies off.
    pub fn fail_locally(&mut self, id: ClientId, text: &str) {
        self.reply_unless_muted(id, |out| ReplyWriter::new(out, false).error(text));
    }

    /// Raises the output limit of clients that are not reading their replies, and disconnects those that never do.
    pub(crate) fn watch_readers(&mut self) {
        let readers = self.backpressure.scan_readers(&self.clients, self.env.now());
        for id in readers.full {
            B::output_sent(self, id);
            self.consider_resuming(id);
        }
        for id in readers.late {
            let client = &self.clients[id];
            let (serial, bytes) = (client.serial, client.output.waiting_bytes());
            tracing::warn!(client = serial, unread_bytes = bytes, "client disconnected: it does not read its replies");
            self.close_client(id);
        }
    }
}
