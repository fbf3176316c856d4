//! Delivers replies to clients in request order, after merging the parts of split requests.
//!
//! Invariant: each request is answered once, through [`Frontend::answer`], wherever the answer comes from.

use std::sync::Arc;

use bytes::Bytes;

use super::outbox::{COPY_BYTES_MAX, Outbox};
use crate::frontend::backend::Backend;
use crate::frontend::routing::request::{Answer, Request, RequestKey, State};
use crate::frontend::routing::scatter::{PartReply, Scatter, merge_replies};
use crate::frontend::stats::metrics::CommandClass;
use crate::frontend::{ClientProtocol, Frontend};
use crate::protocol::beanstalk;
use crate::protocol::command::CommandId;
use crate::protocol::internal::txn::NEEDS_LOCKS;
use crate::protocol::memcached::translate;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{is_error, is_null};
use crate::protocol::script::{split_keys_read, split_trace};

/// The merged replies to all parts of a request.
#[derive(Debug)]
pub struct Merged {
    /// The split request.
    pub scatter: Box<Scatter>,
    /// The reply for the client.
    pub bytes: Vec<u8>,
    /// How many replies it is made of.
    pub replies: usize,
    /// Whether one of them was an error.
    pub is_failed: bool,
}

impl<B: Backend> Frontend<B> {
    /// Handles the answer to a request. The request must no longer be in any queue.
    #[inline]
    pub fn answer(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        match self.requests[key].answer {
            Answer::Plain if self.requests[key].delivery.awaited => self.conclude(key, body, large),
            Answer::Plain => self.deliver(key, body, large),
            Answer::Part(whole) => {
                self.requests[key].keep_reply(body, large);
                let scatter = self.requests[whole].scatter_mut();
                scatter.missing -= 1;
                if scatter.missing == 0 {
                    B::parts_answered(self, whole);
                }
            }
            _ => self.answer_specially(key, body, large),
        }
    }

    /// Handles an answer that needs more processing than delivery to the client.
    fn answer_specially(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let client_key = self.requests[key].client;
        let answer = large.as_deref().unwrap_or(body);
        if answer == NEEDS_LOCKS {
            return self.send_under_locks(key);
        }
        if matches!(self.requests[key].answer, Answer::Script(_) | Answer::Exec(_))
            && let Some((keys, rest)) = split_keys_read(answer)
        {
            B::track_keys_read(self, key, keys);
            return self.answer_specially(key, rest, large.as_ref().map(|large| large.slice_ref(rest)));
        }
        let mut reply = Vec::new();
        match std::mem::replace(&mut self.requests[key].answer, Answer::Plain) {
            Answer::Watch(keys) => reply = self.watched(key, &keys, answer),
            Answer::Exec(plan) => {
                let is_aborted = is_null(answer) || answer.starts_with(b"-EXECABORT ");
                self.stats.transactions_aborted.add(u64::from(is_aborted));
                if plan.changes_registry {
                    self.server_state.scripts.note_change();
                }
                if plan.is_shards_alone() {
                    return self.conclude(key, body, large);
                }
                if !is_aborted && plan.any_here(|spec, args| self.wants_keys(spec, args)) {
                    return self.count_keys_for(key, answer, Some(plan));
                }
                self.merge_here(client_key, &plan, answer, &DatabaseKeys::default(), &mut reply);
            }
            Answer::Script(kind) => {
                if let Some((trace, rest)) = split_trace(answer) {
                    self.show_trace(trace);
                    self.requests[key].answer = Answer::Script(kind);
                    return self.answer_specially(key, rest, large.as_ref().map(|large| large.slice_ref(rest)));
                }
                if self.script_answered(key, kind, answer) {
                    self.conclude(key, body, large);
                }
                return;
            }
            Answer::Block => {
                self.unblock_client(client_key);
                // Task workers iterate over the result, so return an empty array instead of null.
                let is_empty = self.requests[key].command.id() == CommandId::TaskTake && is_null(answer);
                return self.conclude(key, if is_empty { b"*0\r\n" } else { body }, large);
            }
            Answer::Backend => return B::answered(self, key, body, large),
            Answer::Plain | Answer::Part(_) | Answer::Scatter(_) => return self.conclude(key, body, large),
        }
        self.answer_with(key, reply);
    }

    /// Records the key versions that a `WATCH` fetched. Returns the reply for the client.
    fn watched(&mut self, key: RequestKey, keys: &[Box<[u8]>], versions: &[u8]) -> Vec<u8> {
        let (client_key, database, mut reply) =
            (self.requests[key].client, self.requests[key].selection.database, Vec::new());
        self.clients[client_key as usize].session.transaction_mut().watched_at(database, keys, versions, &mut reply);
        self.weigh_transaction(client_key);
        reply
    }

    /// Answers a request with a reply that the proxy built.
    pub fn answer_with(&mut self, key: RequestKey, reply: Vec<u8>) {
        if self.backend.has_blanks() {
            return B::hold_reply(self, key, reply);
        }
        if reply.len() > COPY_BYTES_MAX {
            return self.conclude(key, &[], Some(Bytes::from(reply)));
        }
        self.conclude(key, &reply, None);
        self.pool_buffer(reply);
    }

    /// Stops accepting a client's requests until this one is answered.
    pub fn await_answer(&mut self, key: RequestKey) {
        let request = &mut self.requests[key];
        if !std::mem::replace(&mut request.delivery.awaited, true) {
            self.clients[request.client as usize].awaited += 1;
        }
    }

    /// Delivers an answer, and resumes the client if it was waiting for it.
    fn conclude(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &mut self.requests[key];
        let (client_key, was_awaited) = (request.client, std::mem::take(&mut request.delivery.awaited));
        self.clients[client_key as usize].awaited -= u32::from(was_awaited);
        self.deliver(key, body, large);
        if was_awaited {
            self.consider_resuming(client_key);
        }
    }

    /// Records an answer's statistics, translates it to the client's protocol, and delivers it in order.
    #[inline]
    fn deliver(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &self.requests[key];
        // Time spent blocked does not count as latency.
        let took = (request.class != CommandClass::Blocking).then(|| self.now.since(request.born));
        let reply = large.as_deref().unwrap_or(body);
        match self.clients[request.client as usize].session.protocol() {
            ClientProtocol::Redis => {}
            ClientProtocol::Memcached => return self.deliver_to_memcached(key, took, reply),
            ClientProtocol::Beanstalk => return self.deliver_to_beanstalk(key, took, reply),
        }
        self.stats.command_stats.answered(request.command, took, reply);
        self.pass_on(key, body, large);
    }

    /// Writes a reply in its final encoding to the output, or stores it until all earlier replies are written.
    #[inline]
    pub(in crate::frontend) fn pass_on(&mut self, key: RequestKey, body: &[u8], large: Option<Bytes>) {
        let request = &mut self.requests[key];
        let client_key = request.client;
        let client = &mut self.clients[client_key as usize];
        client.window.note_reply(large.as_ref().map_or(body.len(), Bytes::len));
        if client.first != key {
            return request.keep_reply(body, large);
        }
        if !request.delivery.muted {
            put_reply(client.ready_output(self.now, &mut self.buffers), body, large);
        }
        client.dismiss_first(&self.requests);
        self.requests.free(key);
        self.pass_ready(client_key);
    }

    /// Like `pass_on`, for a translated reply in a pooled buffer.
    pub(in crate::frontend) fn pass_on_text(&mut self, key: RequestKey, text: Vec<u8>) {
        if text.len() > COPY_BYTES_MAX {
            return self.pass_on(key, &[], Some(Bytes::from(text)));
        }
        self.pass_on(key, &text, None);
        self.pool_buffer(text);
    }

    /// Sends the replies that are ready and first in order.
    fn pass_ready(&mut self, client_key: u32) {
        loop {
            let first = self.clients[client_key as usize].first;
            let Some(key) = first.some().filter(|key| self.requests[*key].state == State::Ready) else { break };
            let request = &mut self.requests[key];
            let (bytes, large) = (std::mem::take(&mut request.bytes), request.large.take());
            if !request.delivery.muted {
                put_reply(self.output(client_key), &bytes, large);
            }
            self.requests[key].bytes = bytes;
            self.dismiss_first(client_key);
        }
        self.mark_client(client_key);
        self.consider_resuming(client_key);
    }

    #[inline]
    fn dismiss_first(&mut self, client_key: u32) {
        let client = &mut self.clients[client_key as usize];
        let key = client.first;
        client.dismiss_first(&self.requests);
        self.requests.free(key);
    }

    /// Merges the replies once all parts of a request are answered. Only the parts for which `counts` is true are included.
    pub fn merge_parts(&mut self, whole: RequestKey, counts: impl Fn(&Request<B>) -> bool) -> Merged {
        let answer = std::mem::replace(&mut self.requests[whole].answer, Answer::Plain);
        let Answer::Scatter(scatter) = answer else { unreachable!("only a request in parts has parts") };
        let mut merged = Merged { scatter, bytes: self.pooled_buffer(), replies: 0, is_failed: false };
        let parts = merged.scatter.parts.iter().map(|part| &self.requests[*part]).filter(|part| counts(part));
        if merged.scatter.info {
            let keys = parts.map(|part| DatabaseKeys::of_info(part.body())).sum();
            self.finish_info(whole, merged.scatter.queued_in.as_deref(), keys, &mut merged.bytes);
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
            merged.bytes = self.watched(whole, &merged.scatter.watched, &merged.bytes);
        }
        merged
    }

    /// Answers a request that needs no shard, preserving the reply order.
    pub fn reply_here(&mut self, key: u32, write: impl FnOnce(&mut Vec<u8>)) {
        let stats = Arc::clone(&self.stats);
        let session = &self.clients[key as usize].session;
        let (protocol, command) = (session.protocol(), session.last_command());
        self.put_here(key, |out| {
            let start = out.len();
            stats.command_stats.watch(out, write);
            match protocol {
                ClientProtocol::Redis => {}
                ClientProtocol::Memcached => drop(translate(command, &out.split_off(start), out)),
                // Only errors come this way.
                ClientProtocol::Beanstalk => {
                    let word = beanstalk::reply::error_word(out.split_off(start).get(1..).unwrap_or_default());
                    beanstalk::reply::line(out, word);
                }
            }
        });
    }

    /// Like `reply_here`, for bytes that are already in the client's protocol.
    pub(in crate::frontend) fn put_here(&mut self, key: u32, write: impl FnOnce(&mut Vec<u8>)) {
        if self.clients[key as usize].is_answered() {
            self.output(key).put_with(write);
            return self.mark_client(key);
        }
        let request_key = self.requests.claim(key, self.now, self.now);
        let request = &mut self.requests[request_key];
        write(&mut request.bytes);
        request.state = State::Ready;
        self.clients[key as usize].enlist(&mut self.requests, request_key);
    }

    /// Sends a client an unsolicited message between two replies. `message` is a RESP2 array, which becomes a push in RESP3. For a large
    /// message, `shared` holds the same bytes. Returns the number of bytes that the client has not read.
    pub fn push(&mut self, client_key: u32, message: &[u8], shared: Option<&Bytes>) -> usize {
        let client = &self.clients[client_key as usize];
        if client.closing {
            return 0;
        }
        let kind = super::pushes::first_byte(message, client.session.resp3());
        let output = self.output(client_key);
        output.put(&[kind]);
        match shared {
            Some(shared) => output.put_shared(shared.slice(1..)),
            None => output.put(&message[1..]),
        }
        let unread = output.waiting_bytes();
        self.mark_client(client_key);
        unread
    }

    /// Like [`Self::reply_here`], unless the client has turned replies off.
    pub fn complain_here(&mut self, key: u32, write: impl FnOnce(&mut Vec<u8>)) {
        if self.clients[key as usize].session.starts_request() {
            self.reply_here(key, write);
        }
    }

    /// Answers a request with an error, unless the client has turned replies off.
    pub fn error_here(&mut self, key: u32, text: &str) {
        self.complain_here(key, |out| ReplyWriter::new(out, false).error(text));
    }

    /// The client's output, with a buffer.
    #[inline]
    pub(in crate::frontend) fn output(&mut self, client_key: u32) -> &mut Outbox {
        self.clients[client_key as usize].ready_output(self.now, &mut self.buffers)
    }

    /// Notes that a client has replies to send, or is to be closed.
    #[inline]
    pub(in crate::frontend) fn mark_client(&mut self, client_key: u32) {
        let client = &mut self.clients[client_key as usize];
        if !client.dirty && (!client.output.is_empty() || client.closing) {
            client.dirty = true;
            self.dirty_clients.push(client_key);
        }
    }

    /// Raises the output limit of clients that are not reading their replies, and disconnects those that never do.
    pub(in crate::frontend) fn watch_readers(&mut self) {
        let unread =
            self.clients.iter().map(|(key, c)| (key as u32, c.output.waiting_bytes(), self.now.since(c.progress)));
        let readers = self.settings.limits.look_at_readers(unread);
        self.unread_bytes = readers.unread_bytes;
        for key in readers.full {
            B::output_sent(self, key);
            self.consider_resuming(key);
        }
        for key in readers.late {
            let client = &self.clients[key as usize];
            let (id, bytes) = (client.id, client.output.waiting_bytes());
            tracing::warn!(client = id, unread_bytes = bytes, "client disconnected: it does not read its replies");
            self.close_client(key);
        }
    }
}

#[inline]
fn put_reply(output: &mut Outbox, body: &[u8], large: Option<Bytes>) {
    match large {
        Some(large) => output.put_shared(large),
        None => output.put(body),
    }
}
