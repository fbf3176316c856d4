//! The replies that the proxy makes itself: those that need no shard, and the merged replies of a split request.

use std::sync::Arc;

use super::backend::Backend;
use super::router::Router;
use super::scatter::{PartReply, Scatter, merge_commands, merge_replies};
use crate::protocol::command::CommandError;
use crate::protocol::errors;
use crate::protocol::outage::Outage;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Answer, Request, RequestKey, complain};
use crate::proxy::process::ClientId;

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

impl<B: Backend> Router<B> {
    /// Merges the replies once all parts of a request are answered. Only the parts for which `counts` is true are included.
    pub fn merge_parts(&mut self, parent: RequestKey, counts: impl Fn(&Request<B>) -> bool) -> Merged {
        let answer = std::mem::replace(&mut self.core.requests[parent].answer, Answer::Plain);
        let Answer::Scatter(scatter) = answer else { unreachable!("only a request in parts has parts") };
        debug_assert_eq!(scatter.missing, 0, "parts are merged once all are answered");
        let mut merged = Merged {
            scatter,
            bytes: self.core.clients.take_buffer(),
            keys: DatabaseKeys::default(),
            replies: 0,
            is_failed: false,
        };
        let parts = merged.scatter.parts.iter().map(|part| &self.core.requests[*part]).filter(|part| counts(part));
        if merged.scatter.info {
            merged.keys = parts.map(|part| DatabaseKeys::of_info(part.body())).sum();
        } else {
            let reply = parts.map(|part| PartReply { shard: self.backend.shard_name(part.shard), bytes: part.body() });
            let replies: Vec<PartReply<'_>> = reply.collect();
            merged.replies = replies.len();
            merged.is_failed = match replies[..] {
                _ if !merged.scatter.commands.is_empty() => {
                    merge_commands(&merged.scatter.commands, &replies, &mut merged.bytes)
                }
                [only] => {
                    merged.bytes.extend_from_slice(only.bytes);
                    is_error(only.bytes)
                }
                _ => merge_replies(&merged.scatter, &replies, &mut merged.bytes),
            };
        }
        merged.scatter.parts.iter().for_each(|part| self.core.requests.free(*part));
        if !merged.scatter.watched.is_empty() {
            merged.bytes = self.watched(parent, &merged.scatter.watched, &merged.bytes);
        }
        merged
    }

    /// Records the key versions that a `WATCH` fetched. Returns the reply for the client.
    pub fn watched(&mut self, key: RequestKey, keys: &[Box<[u8]>], versions: &[u8]) -> Vec<u8> {
        let (client_id, database, mut reply) =
            (self.core.requests[key].client, self.core.requests[key].selection.database, Vec::new());
        self.core.clients[client_id].session.transaction_mut().watched_at(database, keys, versions, &mut reply);
        self.account_transaction(client_id);
        reply
    }

    /// Answers a request that needs no shard, preserving the reply order.
    pub fn reply_locally(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) {
        let stats = Arc::clone(self.core.env.stats());
        let client = &self.core.clients[id];
        let (protocol, command) = (client.protocol(), client.session.last_command());
        let mut failure = Vec::new();
        self.core.put_locally(id, |out| {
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
            self.core.put_locally(id, |out| out.append(&mut reply));
        }
    }

    /// Like [`Self::reply_locally`], unless the client has turned replies off.
    pub fn reply_unless_muted(&mut self, id: ClientId, write: impl FnOnce(&mut Vec<u8>)) {
        if self.core.clients[id].session.starts_request() {
            return self.reply_locally(id, write);
        }
        // A failure affects the pipeline even if the client is not told.
        let mut reply = self.core.clients.take_buffer();
        self.core.env.stats().command_stats.watch(&mut reply, write);
        self.review_local_error(id, &reply);
        if is_error(&reply) {
            self.close_instead_of_error(id, &reply, Outage::of(&reply, false).is_some());
        }
        self.core.clients.recycle(reply);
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

    /// Replies with an error to a request whose command could not be resolved.
    #[cold]
    pub fn refuse_unresolved(&mut self, id: ClientId, args: Args<'_>, error: CommandError) -> Acceptance {
        self.core.env.stats().command_stats.rejected(error);
        let mut reply = Vec::new();
        complain(error, args, &mut self.core.clients[id].session, &mut reply);
        self.reply_unless_muted(id, |out| out.extend_from_slice(&reply));
        self.account_transaction(id);
        Acceptance::Accepted
    }

    /// Refuses a known command before any other check, and makes an open transaction abort.
    pub fn refuse_known(&mut self, id: ClientId, error: &str) -> Acceptance {
        self.core.clients[id].session.break_transaction();
        self.fail_locally(id, error);
        self.account_transaction(id);
        Acceptance::Accepted
    }

    /// Refuses a request whose keys span several shards.
    pub fn refuse_cross_slot(&mut self, id: ClientId) -> Acceptance {
        self.core.env.stats().cross_slot.add(1);
        self.reject(id, errors::CROSS_SLOT)
    }
}
