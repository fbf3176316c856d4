//! `SUBSCRIBE` and related commands, and the delivery of messages to clients.
//!
//! A subscription starts when its request is accepted. Messages queue behind the client's outstanding replies, so none arrives before the
//! confirmation.

use std::collections::BTreeSet;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::barriers::UNSUBSCRIBES;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::connection::outbox::COPY_BYTES_MAX;
use crate::frontend::connection::subscription_quota::Subscription;
use crate::frontend::connection::subscriptions::write_change;
use crate::frontend::{ClientId, Frontend};
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::command::CommandSpec;
use crate::protocol::internal::pubsub::{Notice, NoticeKind, ToHub, TopicKind, event_messages, notices};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::raft::RaftShards;

/// The prefix of keyspace event channels. Subscriptions that spell it out get events even without `notify-keyspace-events`.
const EVENTS_START: &[u8] = b"__key";
const ALL_EVENTS: &str = "AKE";

/// A message, and the conditions for receiving it.
#[derive(Clone, Copy)]
struct Delivery<'a> {
    is_sharded: bool,
    channel: &'a [u8],
    body: &'a [u8],
    /// Clients that subscribed after this time do not receive it.
    published: Moment,
    /// Only patterns with this prefix match it.
    patterns_start: &'a [u8],
}

impl Frontend<RaftShards> {
    /// Adds or removes the subscriptions that a request names, or removes all of its kind. Writes a confirmation for each.
    pub(super) fn change_subscriptions(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        let kind = match spec.name {
            "subscribe" | "unsubscribe" => TopicKind::Channel,
            "psubscribe" | "punsubscribe" => TopicKind::Pattern,
            _ => TopicKind::Sharded,
        };
        let (listens, messages) = (!UNSUBSCRIBES.contains(&spec.id), &self.backend.messages);
        let new = args.from(1).filter(|name| listens && !messages.topics.has(kind, name, id)).map(|name| {
            let is_shared = messages.topics.listeners(kind, name).is_some();
            Subscription { name, is_pattern: kind == TopicKind::Pattern, is_shared }
        });
        if let Err(error) = messages.quota.admit(id, new) {
            return ReplyWriter::new(out, false).error(&error);
        }
        let all = if args.len() == 1 { self.backend.messages.topics.names_of(kind, id) } else { Vec::new() };
        let nothing = (args.len() == 1 && all.is_empty()).then_some(None);
        let mut reply = ReplyWriter::new(out, self.clients[id].session.resp3());
        for name in args.from(1).chain(all.iter().map(Arc::as_ref)).map(Some).chain(nothing) {
            name.into_iter().for_each(|name| self.set_topic(id, kind, name, listens));
            let counts @ [channels, patterns, sharded] =
                TopicKind::SUBSCRIBED.map(|kind| self.backend.messages.topics.count_of(kind, id));
            write_change(
                &mut reply,
                spec.name,
                name,
                if kind == TopicKind::Sharded { sharded } else { channels + patterns },
            );
            self.clients[id].session.listen(|listening| listening.counts = counts);
        }
        self.review_events(id);
    }

    /// Subscribes a client to a topic or unsubscribes it, and tells all nodes if that is a change.
    pub(super) fn set_topic(&mut self, id: ClientId, kind: TopicKind, name: &[u8], listens: bool) {
        let topics = &mut self.backend.messages.topics;
        match (topics.has(kind, name, id), listens) {
            (false, true) => topics.insert(kind, name, id, self.now),
            (true, false) => topics.remove(kind, name, id),
            _ => return,
        }
        let clients = topics.listeners(kind, name).map_or(0, |clients| clients.len() as u32);
        if TopicKind::SUBSCRIBED.contains(&kind) {
            let (is_pattern, is_shared) = (kind == TopicKind::Pattern, clients > u32::from(listens));
            self.backend.messages.quota.count(id, Subscription { name, is_pattern, is_shared }, listens);
        }
        self.tell_hubs(ToHub::Topic { kind, name, clients });
        self.count_listeners();
    }

    pub(super) fn end_topics(&mut self, id: ClientId, kind: TopicKind) {
        self.backend.messages.topics.names_of(kind, id).iter().for_each(|name| self.set_topic(id, kind, name, false));
    }

    /// Makes nodes record keyspace events while this client may need them.
    pub(super) fn review_events(&mut self, id: ClientId) {
        let topics = &self.backend.messages.topics;
        let wants = topics.has_name_starting(TopicKind::Channel, EVENTS_START, id)
            || topics.has_name_starting(TopicKind::Pattern, self.event_filter().1, id);
        self.set_topic(id, TopicKind::Events, b"", wants);
    }

    /// The event classes to deliver, and the prefix that patterns need to receive them.
    fn event_filter(&self) -> (&str, &'static [u8]) {
        match self.backend.messages.event_letters.as_str() {
            "" => (ALL_EVENTS, EVENTS_START),
            letters => (letters, b""),
        }
    }

    /// Ends all of a client's subscriptions and tracking.
    pub(in crate::proxy::raft) fn stop_listening(&mut self, id: ClientId) {
        if self.clients[id].session.listens() {
            self.backend.messages.barriers.remove(id);
            self.clients[id].session.listen(|listening| *listening = Default::default());
            TopicKind::ALL.into_iter().for_each(|kind| self.end_topics(id, kind));
            self.follow_tracking(id);
        }
    }

    pub(in crate::proxy::raft) fn has_rights_to_topics(&self, id: ClientId, rights: &Rights) -> bool {
        TopicKind::SUBSCRIBED.into_iter().all(|kind| {
            let names = self.backend.messages.topics.names_of(kind, id);
            names.iter().all(|name| rights.allows_channel(name, kind == TopicKind::Pattern))
        })
    }

    /// Delivers the messages and events of a batch.
    pub(super) fn deliver_messages(&mut self, node: NodeIndex, batch: &[u8], age: Duration) {
        let (mut scratch, published) = (self.clients.take_buffer(), self.latest_moment_of(age));
        for notice in notices(batch) {
            match notice {
                Notice::Message { is_sharded, channel, body } => {
                    self.deliver_message(Delivery { is_sharded, channel, body, published, patterns_start: b"" });
                }
                Notice::Event { class, database, name, key } if class.is_among(self.event_filter().0) => {
                    event_messages((database, name, key), &mut scratch, |letter, channel, body| {
                        let (letters, patterns_start) = self.event_filter();
                        if letters.contains(letter) {
                            self.deliver_message(Delivery {
                                is_sharded: false,
                                channel,
                                body,
                                published,
                                patterns_start,
                            });
                        }
                    });
                }
                Notice::EventsLost => self.take_gap(node, NoticeKind::Events, age),
                _ => {}
            }
        }
        self.clients.recycle(scratch);
    }

    fn deliver_message(&mut self, Delivery { is_sharded, channel, body, published, patterns_start }: Delivery<'_>) {
        let topics = std::mem::take(&mut self.backend.messages.topics);
        let mut bytes = self.clients.take_buffer();
        for (pattern, clients) in topics.matching(is_sharded, channel) {
            let word: &[u8] = match pattern {
                Some(pattern) if !pattern.starts_with(patterns_start) => continue,
                Some(_) => b"pmessage",
                None if is_sharded => b"smessage",
                None => b"message",
            };
            bytes.clear();
            let mut writer = ReplyWriter::new(&mut bytes, false);
            writer.array(3 + usize::from(pattern.is_some()));
            [word].into_iter().chain(pattern).chain([channel, body]).for_each(|part| writer.bulk(part));
            let shared = (bytes.len() > COPY_BYTES_MAX).then(|| Bytes::from(std::mem::take(&mut bytes)));
            for (id, _) in clients.iter().filter(|(_, since)| **since <= published) {
                self.push_in_order(*id, shared.as_deref().unwrap_or(&bytes), shared.as_ref());
                self.stats.messages.add(1);
            }
        }
        self.clients.recycle(bytes);
        self.backend.messages.topics = topics;
    }

    /// Handles lost notifications. Affected subscribers are disconnected, as if a Redis server had gone down, and client caches are
    /// flushed.
    pub(super) fn take_gap(&mut self, node: NodeIndex, lost: NoticeKind, age: Duration) {
        let kinds: &[TopicKind] = match lost {
            NoticeKind::Messages => &TopicKind::SUBSCRIBED,
            NoticeKind::Events => &[TopicKind::Events],
            NoticeKind::Changes => &[TopicKind::Reads, TopicKind::Prefix],
        };
        let all =
            kinds.iter().flat_map(|kind| self.backend.messages.topics.all(*kind)).flat_map(|(_, clients)| clients);
        let ids: BTreeSet<ClientId> =
            all.filter(|(_, since)| **since <= self.latest_moment_of(age)).map(|(id, _)| *id).collect();
        if ids.is_empty() {
            return;
        }
        let node = &self.backend.routing.node(node).name;
        tracing::warn!(%node, ?lost, clients = ids.len(), "subscribers missed more messages than nodes retain");
        self.stats.message_gaps.add(1);
        match lost {
            NoticeKind::Changes => self.invalidate_all(),
            _ => ids.into_iter().for_each(|id| self.clients.dismiss(id, &self.stats)),
        }
    }
}
