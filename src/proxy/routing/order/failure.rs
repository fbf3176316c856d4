//! What a client sees of an outage: the error or a closed connection, and the fate of the requests that waited for the failed one.
//!
//! At order limit `all`, a failed write ends its pipeline, or `SET archive` could fail while `DEL original` runs. After a failed read,
//! the pipeline continues in order.

use super::{Stage, needs_shard, only_reads, reaches_shard};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{Category, CommandId, CommandSpec, blocking_timeout, by_id, command_of};
use crate::protocol::errors::{self, Cause};
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::outage::{Outage, OutageErrors};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, ClientProtocol, PortRole, Request, RequestKey, State};
use crate::proxy::process::{ClientId, CommandClass, INTERNAL_CLIENT, OrderLimit, ShardIndex};
use crate::proxy::routing::backend::Backend;
use crate::proxy::routing::router::Router;

/// Memcached's `get` and its like. libmemcached takes an error line for a miss, and its caller may then overwrite the value.
const RETRIEVALS: [CommandId; 4] =
    [CommandId::named("mc.get"), CommandId::named("mc.gets"), CommandId::named("mc.gat"), CommandId::named("mc.gats")];

/// Lets a connection that is about to close do so without waiting for this request's deadline.
fn expire_if_unsent<B: Backend>(request: &mut Request<B>, now: Moment) {
    if matches!(request.state, State::Waiting | State::Refused) && request.class != CommandClass::Blocking {
        request.deadline.expire(now);
    }
}

/// Whether later requests may run although this command has failed. Monitoring tools send these during an outage too.
fn has_no_effect(spec: &CommandSpec) -> bool {
    only_reads(spec) || spec.id == CommandId::Info || matches!(spec.name, "client|list" | "config|get")
}

/// Whether nothing has arrived behind a request, although its client has had the time to send it.
fn is_last_of_pipeline<B: Backend>(router: &Router<B>, request: &Request<B>) -> bool {
    let (client, env) = (&router.core.clients[request.client], &router.core.env);
    // A node gives up shortly before the proxy would.
    let has_waited = env.now().since(request.accepted_at) >= env.settings().limits.request_deadline / 2;
    has_waited && request.next.some().is_none() && client.input().is_empty() && client.wants_input()
}

/// The outage that a request's error reports, if any.
pub(super) fn outage_of<'a, B: Backend>(request: &Request<B>, error: &'a [u8]) -> Option<Outage<'a>> {
    let is_script = by_id(request.command.id()).is_some_and(|spec| spec.categories.has(Category::Scripting));
    Outage::of(error, is_script)
}

/// The shard that has failed a request, unless the request needed others too.
fn only_shard_of<B: Backend>(router: &Router<B>, request: &Request<B>) -> Option<ShardIndex> {
    let is_elsewhere = |slot| router.backend.owner(slot) != Some(request.shard);
    let spans_shards = router.core.clients[request.client].session.order() == OrderLimit::ALL
        && command_of(request.body(), &mut Vec::new())
            .is_some_and(|(spec, args)| spec.slots(args, request.selection).any(is_elsewhere));
    (request.state != State::Scattered && !request.may_stray && !spans_shards).then_some(request.shard)
}

/// Whether a request can have no effect and no reply without this shard.
fn is_doomed<B: Backend>(
    router: &Router<B>,
    id: ClientId,
    spec: &CommandSpec,
    args: Args<'_>,
    shard: ShardIndex,
) -> bool {
    if B::COORDINATES && router.core.clients[id].session.order() == OrderLimit::ALL {
        needs_shard(router, id, spec, args, shard)
    } else {
        router.uses_only_shard(id, spec, args, shard)
    }
}

impl<B: Backend> Router<B> {
    /// Inspects the error that a request is about to get. Returns the reply to send instead, if any.
    #[cold]
    pub fn review_error(&mut self, key: RequestKey, error: &[u8]) -> Option<Vec<u8>> {
        let id = self.core.requests[key].client;
        if self.core.clients[id].session.role() == PortRole::Replica
            && let Some(location) = error[1..].strip_prefix(errors::READ_ONLY_SCRIPT.as_bytes())
        {
            let mut spans = Vec::new();
            let call = command_of(self.core.requests[key].body(), &mut spans);
            return Some(match call.and_then(|(spec, args)| self.redirect_to_master(id, spec, args)) {
                Some(moved) => format!("-{moved}\r\n").into(),
                None => [b"-", errors::READ_ONLY_PORT.as_bytes(), location].concat(),
            });
        }
        let outage = self.note_error(key, error);
        let request = &self.core.requests[key];
        let is_blocking = request.class == CommandClass::Blocking
            && command_of(request.body(), &mut Vec::new()).is_some_and(|(spec, args)| spec.may_wait(args));
        let (command, is_muted) = (request.command.id(), request.delivery.muted);
        let reply = if is_muted && self.close_instead_of_error(id, error, outage.is_some()) {
            Some(Vec::new())
        } else {
            self.as_restarting_server(id, command, outage?, is_blocking)
        };
        if reply.as_ref().is_some_and(Vec::is_empty) {
            // The client would take a later reply for this one.
            let mut next = Some(key);
            while let Some(request) = next.map(|key| &mut self.core.requests[key]) {
                request.delivery.muted = true;
                expire_if_unsent(request, self.core.env.now());
                next = request.next.some();
            }
        }
        if self.core.clients[id].order.is_aborted() {
            self.fail_messages_behind(key);
        }
        reply
    }

    /// The same for an error that the proxy has produced without sending the request.
    #[cold]
    pub fn review_local_error(&mut self, id: ClientId, error: &[u8]) -> Option<Vec<u8>> {
        let outage = Outage::of(error, false)?;
        let session = &self.core.clients[id].session;
        let (command, spec) = (session.last_command(), session.last_spec());
        self.note_failure(id, None, !spec.is_some_and(has_no_effect));
        self.as_restarting_server(id, command, outage, false)
    }

    /// Closes a client that wants no reply to a request that has failed, so that it does not count on the effect. Returns whether it did.
    /// Errors that Redis or memcached would drop too, because the request itself is at fault, are dropped.
    #[cold]
    pub fn close_instead_of_error(&mut self, id: ClientId, error: &[u8], is_outage: bool) -> bool {
        let client = &self.core.clients[id];
        let is_failure =
            is_outage || client.protocol() == ClientProtocol::Memcached && !error.starts_with(b"-CLIENT_ERROR");
        let closes = id != INTERNAL_CLIENT && is_failure;
        if closes {
            let is_counted = client.is_closing() || client.order.is_aborted();
            self.core.env.stats().outage_disconnects.add(u64::from(is_outage && !is_counted));
            self.core.clients.close_after_replies(id);
        }
        closes
    }

    /// Notes the error of a request or of a part, if an outage has caused it.
    #[cold]
    pub fn note_error<'a>(&mut self, key: RequestKey, error: &'a [u8]) -> Option<Outage<'a>> {
        let request = &self.core.requests[key];
        let whole = &self.core.requests[self.core.parent_of(key)];
        let outage = outage_of(whole, error)?;
        let id = request.client;
        let ends_pipeline = !by_id(whole.command.id()).is_some_and(has_no_effect) && !is_last_of_pipeline(self, whole);
        let shard = only_shard_of(self, request);
        if let Some(batch) = &mut self.core.clients[id].order.batch {
            batch.note_failure(key, error);
        }
        self.note_failure(id, shard, ends_pipeline);
        Some(outage)
    }

    fn note_failure(&mut self, id: ClientId, shard: Option<ShardIndex>, ends_pipeline: bool) {
        let client = &mut self.core.clients[id];
        let keeps_order = client.session.order() == OrderLimit::ALL;
        if keeps_order && ends_pipeline && !planted::is(Bug::PipelineOutlivesFailure) {
            return self.abort_pipeline(id);
        }
        if let Some(run) = &mut client.order.run {
            run.failed_shard = shard.or(run.failed_shard);
        }
        // No request may overtake a run, whose reads can be sent again.
        if keeps_order || client.order.has_run() {
            if shard.is_some() {
                (client.order.failed_shard, client.order.released_bytes) = (shard, client.input().len());
            }
            return;
        }
        if client.waits_for_order() {
            client.order.stage = Stage::Released;
            client.order.failed_shard = shard;
        }
    }

    /// Refuses a client's buffered requests, and then closes it. The part of its pipeline that is still unread must not run after a gap.
    fn abort_pipeline(&mut self, id: ClientId) {
        if std::mem::replace(&mut self.core.clients[id].order.stage, Stage::Aborted) != Stage::Aborted {
            self.core.env.stats().outage_disconnects.add(1);
            // Accepted requests are not sent or retried either, so they need not wait for their deadlines.
            let mut next = self.core.clients[id].oldest();
            while let Some(request) = next.map(|key| &mut self.core.requests[key]) {
                expire_if_unsent(request, self.core.env.now());
                next = request.next.some();
            }
        }
        self.core.clients.revisit(id, self.core.env.stats());
    }

    /// What a restarting server would send, if the client is to get that. It is empty if the connection closes instead. Job queues exit
    /// when a blocking command gets an error that they do not know, so those commands get no other.
    fn as_restarting_server(
        &mut self,
        id: ClientId,
        command: CommandId,
        outage: Outage<'_>,
        is_blocking: bool,
    ) -> Option<Vec<u8>> {
        let client = &self.core.clients[id];
        if client.protocol() == ClientProtocol::Memcached && RETRIEVALS.contains(&command) {
            self.core.env.stats().outage_disconnects.add(u64::from(!client.is_closing() && !client.order.is_aborted()));
            self.core.clients.close_after_replies(id);
            return Some(Vec::new());
        }
        let is_wanted = is_blocking || self.core.env.settings().outage_errors == OutageErrors::Redis;
        if !is_wanted || self.core.clients[id].protocol() != ClientProtocol::Redis {
            return None;
        }
        if let Outage::NoEffect(reason) = outage {
            return Some([b"-LOADING", reason].concat());
        }
        self.abort_pipeline(id);
        self.core.clients.close_after_replies(id);
        Some(Vec::new())
    }

    /// Decides about a request that was buffered behind a failed one. Unless the pipeline is aborted, healthy shards keep serving, and
    /// the deadlines of requests for the failed shard do not add up.
    #[cold]
    pub(super) fn refuse_after_failure(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        let client = &self.core.clients[id];
        if client.order.is_aborted() && spec.may_wait(args) {
            self.core.clients.close_after_replies(id);
            return Err(Acceptance::Accepted);
        }
        let may_fail = reaches_shard(spec, client.session.in_multi())
            && spec.id != CommandId::Watch
            && !spec.may_wait(args)
            && !spec.id.may_run_orphaned();
        // Weaker reads need no leader.
        let is_strong = client.session.reads() == ReadLevel::Strong && client.session.fallback().is_none();
        let needs_leader = spec.is_write() || spec.id == CommandId::Exec || is_strong;
        let must_fail = |shard| may_fail && needs_leader && is_doomed(self, id, spec, args, shard);
        let is_refused = client.order.is_aborted() || client.order.failed_shard.is_some_and(must_fail);
        if is_refused { Err(self.refuse(id, spec, &Cause::EarlierFailure.not_executed())) } else { Ok(()) }
    }

    /// Postpones or refuses a request while the proxy knows too little about the cluster to send it.
    #[cold]
    pub fn handle_unrouted(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        self.block_unrouted(id, spec, args).unwrap_or_else(|| self.refuse_without_owner(id))
    }

    /// Keeps a blocking command waiting, up to its own timeout. Returns `None` for other requests.
    pub fn block_unrouted(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Option<Acceptance> {
        let client = &mut self.core.clients[id];
        if !B::RETRIES
            || !spec.may_wait(args)
            || client.session.in_multi()
            || client.protocol() != ClientProtocol::Redis
        {
            return None;
        }
        let timeout = blocking_timeout(spec, args).ok()?;
        let waited = self.core.env.now().since(client.wait_start(self.core.env.now()));
        if timeout.is_none_or(|timeout| waited < timeout) {
            client.is_blocked_unrouted = true;
            return Some(self.core.clients.postpone(id));
        }
        client.stop_waiting();
        let resp3 = client.session.resp3();
        self.reply_unless_muted(id, |out| {
            let mut reply = ReplyWriter::new(out, resp3);
            if spec.times_out_empty() { reply.array(0) } else { reply.null_array() }
        });
        Some(Acceptance::Accepted)
    }
}
