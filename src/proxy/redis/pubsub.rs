//! Pub/sub on the request path: passes clients' commands to `subscriptions`, keeps the `feeds` open, and delivers their messages.

use bytes::Bytes;

use super::feeds::{message_parts, parse_message};
use super::group::first_line;
use super::link::Use;
use super::subscriptions::SubscriptionKind;
use super::{Core, RedisShards, Router};
use crate::net::Moment;
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::internal::pubsub::event_subject;
use crate::protocol::internal::transaction::next_request;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::reply_scan::{elements, integer, is_error};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Actions, RequestKey, State, UNREAD_BYTES_MAX};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{ClientId, Env};
use crate::proxy::routing::{Backend, ShardMap};
use crate::topology::Slot;

/// Whether a subscriber may receive a message that could be a server's event, and so name a key.
fn may_receive(core: &Core, client: ClientId, channel: &[u8], body: &[u8]) -> bool {
    // The events about fields have several formats, so only a user of all keys gets them.
    if channel.starts_with(b"__subkey") {
        return core.clients[client].session.seat().is_some_and(|seat| seat.user.rights.allows_prefix(b""));
    }
    event_subject(channel, body).is_none_or(|(database, key)| core.may_hear_of(client, database, key))
}

impl RedisShards {
    /// Opens the missing feeds. Returns the groups that currently refuse connections.
    fn open_feeds(&mut self, env: &Env, actions: &mut Actions) -> Vec<usize> {
        let mut refused = Vec::new();
        for shard in self.order.clone() {
            let Some(leader) = self.responsive_leader(shard) else { continue };
            for rank in self.subscriptions.feeds.missing(shard, self.subscriptions.used_ranks()) {
                if self.servers[leader].may_open(false, env.now()) {
                    let link = self.open_link(leader, Use::Feed, false, env, actions);
                    self.subscriptions.feeds.add(shard, rank, link, env.now());
                } else if rank == 0 {
                    refused.push(shard);
                } else if self.subscriptions.feeds.has_confirmed(shard, 0, 0) == Some(true) {
                    self.subscriptions.refuse_rank(rank);
                }
            }
        }
        refused
    }

    fn responsive_leader(&self, shard: usize) -> Option<usize> {
        self.connected_leader(shard).filter(|leader| !self.servers[*leader].silent)
    }

    /// Whether `only` one group, or every group that can be published to, has confirmed the oldest request for it. A group without a
    /// leader is waited for only briefly.
    fn is_confirmed(&self, only: Option<usize>, since: Moment, env: &Env) -> bool {
        let is_recent = self.is_discovering(env) || env.now().since(since) < env.settings().health.connect_max;
        let mut is_confirmed = false;
        for shard in self.order.iter().filter(|shard| only.is_none_or(|only| only == **shard)) {
            match self.subscriptions.has_confirmed_oldest(only, *shard) {
                Some(true) => is_confirmed = true,
                None if !is_recent && self.responsive_leader(*shard).is_none() => {}
                _ => return false,
            }
        }
        is_confirmed
    }

    /// Answers the subscribe requests that all reachable groups have confirmed.
    fn answer_subscribers(&mut self, core: &mut Core) {
        for shard in self.subscriptions.awaited_groups() {
            while let Some(request) = self.subscriptions.oldest(shard, &core.requests)
                && request.is_none_or(|request| self.is_confirmed(shard, core.requests[request].accepted_at, &core.env))
            {
                if let Some(request) = request {
                    let id = core.requests[request].client;
                    let reply = self.subscriptions.confirm_oldest(shard, id, &mut core.clients[id], &core.env);
                    self.update_special_routing(core, id);
                    core.answer_later(request, reply);
                }
                self.subscriptions.remove_oldest(shard, &mut self.links, &core.env);
            }
        }
    }

    fn expire_subscribers(&mut self, core: &mut Core) {
        for shard in self.subscriptions.awaited_groups() {
            while let Some(Some(request)) = self.subscriptions.oldest(shard, &core.requests)
                && core.requests[request].deadline.has_passed(core.env.now())
            {
                core.fail_later(request, &self.not_sent(&core.requests[request]));
                // This removes the entry, whose request ID is no longer valid.
                self.answer_subscribers(core);
            }
        }
    }

    /// Ends all of a client's subscriptions.
    pub(super) fn unsubscribe_all(&mut self, core: &mut Core, id: ClientId) {
        self.subscriptions.leave(id, &mut core.clients[id], &mut self.links, &core.env);
    }

    /// Disconnects the current and pending subscribers of sharded channels that moved to another group, so that they resubscribe there.
    pub(super) fn end_moved_subscriptions(&mut self, core: &mut Core) {
        let clients = self.subscriptions.subscribers_of_moved(self, &core.requests);
        for client in clients {
            core.clients.close_at_once(client);
        }
    }

    /// Sends all subscriptions on a newly opened feed.
    pub(super) fn begin_feed(&mut self, core: &mut Core, link: usize) {
        if let Some((shard, 0)) = self.subscriptions.feeds.place_of(link) {
            self.end_gaps(core, shard);
        }
        self.subscriptions.resubscribe(link, &mut self.links, core.env.now());
        self.answer_subscribers(core);
    }

    /// Disconnects the subscribers of a group whose feed was down, because they may have missed messages.
    fn end_gaps(&mut self, core: &mut Core, shard: usize) {
        let mut subscribers = self.subscriptions.subscribers_in(shard);
        subscribers.retain(|client| core.clients.close_at_once(*client));
        if !subscribers.is_empty() {
            let (shard, clients) = (&self.shards[shard].config.name, subscribers.len());
            tracing::warn!(%shard, clients, "messages may have been missed: disconnecting subscribers so that they resubscribe");
        }
        core.env.stats().listeners_dismissed.add(subscribers.len() as u64);
    }

    /// Handles input that is not the reply to a request.
    pub(super) fn receive_message(
        &mut self,
        core: &mut Core,
        link: usize,
        body: &[u8],
        shared: Option<&Bytes>,
    ) -> Result<(), LinkError> {
        if self.links[link].usage != Use::Feed {
            // An unsolicited error is the server's reason for closing the connection.
            let reason = if is_error(body) { first_line(body) } else { "it answered what nobody asked".to_owned() };
            return Err(LinkError::Socket(reason));
        }
        let Some((kind, name)) = parse_message(body) else {
            self.subscriptions.receive_confirmation(link, body)?;
            self.answer_subscribers(core);
            return Ok(());
        };
        if !matches!(self.subscriptions.feeds.place_of(link), Some((_, 0))) {
            return Ok(());
        }
        // Messages may still be in flight after the last unsubscribe.
        let Some(subscribers) = self.subscriptions.subscribers(kind, name) else { return Ok(()) };
        let parts = message_parts(body).filter(|(channel, _)| core.guard.has_users() && channel.starts_with(b"__"));
        for &client in subscribers {
            if parts.is_some_and(|(channel, body)| !may_receive(core, client, channel, body)) {
                continue;
            }
            core.env.stats().messages.add(1);
            if core.clients.push(client, body, shared, core.env.now()) > UNREAD_BYTES_MAX {
                tracing::warn!(
                    client = core.clients[client].serial,
                    "client disconnected: it does not read its messages"
                );
                core.clients.dismiss(client, core.env.stats());
            }
        }
        Ok(())
    }

    /// Periodic work: opens, pings and closes feeds, and times out subscribe requests.
    pub(super) fn tick_feeds(&mut self, core: &mut Core) {
        core.env.stats().subscriptions.set(self.subscriptions.topic_count() as u64);
        if self.subscriptions.topic_count() > 0 {
            self.open_feeds(&core.env, &mut core.actions).into_iter().for_each(|shard| self.end_gaps(core, shard));
            self.answer_subscribers(core);
            self.expire_subscribers(core);
        }
        let ranks = self.subscriptions.used_ranks();
        for (link, reason) in self.subscriptions.feeds.tick(ranks, &mut self.links, &self.servers, &core.env) {
            self.give_up_link(core, link, &reason);
        }
    }

    /// Refuses a data command from a RESP2 subscriber.
    pub(super) fn refuse_subscriber(&mut self, core: &mut Core, key: RequestKey) {
        let (mut rest, mut spans) = (core.requests[key].body(), Vec::new());
        let name = next_request(&mut rest, &mut spans).map(|request| Args::new(request, &spans).name());
        let name = String::from_utf8_lossy(name.unwrap_or_default()).to_lowercase();
        let error = format!("-{}\r\n", errors::only_listens(&name));
        self.finish_with(core, key, error.into());
    }
}

impl Router {
    /// Accepts `SUBSCRIBE` and related commands. Earlier requests are answered first, so that no message precedes the confirmation.
    pub(super) fn handle_subscription(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        if self.core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        let kind = match spec.name.as_bytes()[0] {
            b'p' => SubscriptionKind::Pattern,
            b's' if spec.name != "subscribe" => SubscriptionKind::Sharded,
            _ => SubscriptionKind::Channel,
        };
        if spec.name == kind.words()[0] {
            return self.subscribe(id, kind, spec, args);
        }
        if let Err(later) = self.await_earlier_messages(id) {
            return later;
        }
        let (backend, env) = (&mut self.backend, &self.core.env);
        let reply =
            backend.subscriptions.unsubscribe(id, &mut self.core.clients[id], kind, args, &mut backend.links, env);
        self.backend.update_special_routing(&mut self.core, id);
        self.core.env.stats().answered_locally.add(1);
        self.reply_unless_muted(id, |out| out.extend_from_slice(&reply));
        Acceptance::Accepted
    }

    /// Delays an unsubscribe until the messages that the client published have arrived. They come on the feeds, which replies can overtake.
    pub(super) fn await_earlier_messages(&mut self, id: ClientId) -> Result<(), Acceptance> {
        let client = &self.core.clients[id];
        if client.backend.topics.is_none() || !client.session.resp3() {
            return Ok(());
        }
        self.core.clients.await_replies(id)?;
        let own = self.core.clients[id].backend.topics.as_mut().expect("it is a subscriber");
        let is_passed =
            own.pass_barrier(&mut self.backend.subscriptions.feeds, &mut self.backend.links, self.core.env.now());
        if is_passed { Ok(()) } else { Err(self.core.clients.postpone(id)) }
    }

    fn subscribe(
        &mut self,
        id: ClientId,
        kind: SubscriptionKind,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        let Some(any) = self.backend.shards().next() else { return self.refuse_without_owner(id) };
        let mut owners = args.from(1).map(|name| self.backend.owner(Slot::of_key(name)).unwrap_or(any));
        let (first, is_sharded) = (owners.next().unwrap_or(any), kind == SubscriptionKind::Sharded);
        if is_sharded && owners.any(|owner| owner != first) {
            return self.refuse_cross_slot(id);
        }
        self.core.memory.set_listener_bytes(self.backend.listener_bytes());
        if let Err(error) = self.backend.subscriptions.admit(id, kind, args, self.core.memory.subscription_room_bytes())
        {
            return self.reject(id, &error);
        }
        let request = self.allocate_request(id, spec, args.bytes().len());
        (self.core.requests[request].state, self.core.requests[request].shard) = (State::Scattered, first);
        // Later commands may behave differently once the client is a subscriber.
        self.core.await_answer(request);
        let (request, shard) = (self.core.requests.id(request), is_sharded.then(|| first.at()));
        self.backend.subscriptions.request(request, kind, args, shard, &mut self.backend.links, &self.core.env);
        self.backend.open_feeds(&self.core.env, &mut self.core.actions);
        self.backend.answer_subscribers(&mut self.core);
        Acceptance::Accepted
    }

    /// Answers `PING` from a RESP2 subscriber.
    pub(super) fn ping_subscriber(&mut self, id: ClientId, args: Args<'_>) -> Result<(), Acceptance> {
        if !self.core.clients[id].is_resp2_subscriber() || args.len() > 2 {
            return Ok(());
        }
        self.core.env.stats().answered_locally.add(1);
        self.reply_unless_muted(id, |out| {
            let mut reply = ReplyWriter::new(out, false);
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(if args.len() > 1 { args.get(1) } else { b"" });
        });
        Err(Acceptance::Accepted)
    }
}

/// Corrects a server's reply to `PUBSUB NUMSUB` or `SHARDNUMSUB`, which counts shared subscriptions once, or to `PUBSUB CHANNELS`,
/// which may name keys. `None` if it needs no change.
#[inline(never)]
pub(super) fn recount_subscribers(core: &Core, key: RequestKey, reply: &[u8]) -> Option<Vec<u8>> {
    const NAME: &[u8] = b"\n$6\r\npubsub\r";
    let mut request = core.requests[key].body();
    request[memchr::memchr(b'\n', request)?..].get(..NAME.len()).filter(|name| name.eq_ignore_ascii_case(NAME))?;
    let mut spans = Vec::new();
    let args = Args::new(next_request(&mut request, &mut spans)?, &spans);
    if args.is(1, "channels") {
        return core.hide_key_channels(core.requests[key].client, reply);
    }
    let is_sharded = args.is(1, "shardnumsub");
    let pairs = elements(reply);
    if !is_sharded && !args.is(1, "numsub") || pairs.len() != 2 * (args.len() - 2) {
        return None;
    }
    let mut corrected = Vec::new();
    let mut writer = ReplyWriter::new(&mut corrected, false);
    writer.array(pairs.len());
    for (channel, pair) in args.from(2).zip(pairs.chunks(2)) {
        let hidden = core.env.process().hidden_subscribers.of(is_sharded, channel);
        writer.bulk(channel);
        writer.integer(integer(pair[1])?.saturating_add_unsigned(hidden));
    }
    Some(corrected)
}
