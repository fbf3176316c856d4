//! `SUBSCRIBE` and related commands, and the delivery of messages to clients.
//!
//! A subscription starts when its request is accepted. Messages queue behind the client's outstanding replies, so none arrives before the
//! confirmation.

use std::collections::BTreeSet;
use std::sync::Arc;

use bytes::Bytes;

use super::barriers::UNSUBSCRIBES;
use super::broadcast::HubBroadcast;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::access::Rights;
use crate::protocol::command::CommandSpec;
use crate::protocol::internal::pubsub::{Notice, NoticeKind, ToHub, TopicKind, Topics, event_messages, notices};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{
    DEFAULT_EVENTS, Session, Subscription, SubscriptionQuota, SubscriptionRoom, TrackingMode, write_change,
};
use crate::proxy::leaders::Links;
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, Env};

/// A message of moderate size is shared too if its copies would take much memory.
const SHARED_BYTES_MIN: usize = 1 << 10;
const COPIES_BYTES_MAX: usize = 256 << 10;

/// The prefix of keyspace event channels. Subscriptions that spell it out get events even without `notify-keyspace-events`.
const EVENTS_START: &[u8] = b"__key";

/// The topics of a worker's clients.
#[derive(Debug, Default)]
pub struct Subscriptions {
    /// Each subscription, with its start time.
    topics: Topics<Moment, ClientId>,
    quota: SubscriptionQuota,
    /// The value of `notify-keyspace-events`.
    event_classes: String,
}

/// Changes one client's topics, and sends each change to all nodes.
pub struct Subscriber<'a> {
    all: &'a mut Subscriptions,
    id: ClientId,
    hubs: HubBroadcast<'a>,
    env: &'a Env,
}

impl Subscriber<'_> {
    /// Adds or removes the subscriptions that a request names, or removes all of its kind. Writes a confirmation for each.
    pub fn change(
        &mut self,
        session: &mut Session,
        spec: &CommandSpec,
        args: Args<'_>,
        free_bytes: usize,
        out: &mut Vec<u8>,
    ) {
        let kind = match spec.name {
            "subscribe" | "unsubscribe" => TopicKind::Channel,
            "psubscribe" | "punsubscribe" => TopicKind::Pattern,
            _ => TopicKind::Sharded,
        };
        let (listens, id, topics) = (!UNSUBSCRIBES.contains(&spec.id), self.id, &self.all.topics);
        if listens && let Err(error) = self.all.admit(id, kind, args.from(1), self.hubs.links(), free_bytes) {
            return ReplyWriter::new(out, false).error(&error);
        }
        let all = if args.len() == 1 { topics.names_of(kind, id) } else { Vec::new() };
        let nothing = (args.len() == 1 && all.is_empty()).then_some(None);
        let mut reply = ReplyWriter::new(out, session.resp3());
        for name in args.from(1).chain(all.iter().map(Arc::as_ref)).map(Some).chain(nothing) {
            name.into_iter().for_each(|name| self.set_topic(kind, name, listens));
            let counts @ [channels, patterns, sharded] =
                TopicKind::SUBSCRIBED.map(|kind| self.all.topics.count_of(kind, id));
            write_change(
                &mut reply,
                spec.name,
                name,
                if kind == TopicKind::Sharded { sharded } else { channels + patterns },
            );
            session.listen(|listening| listening.counts = counts);
        }
        self.review_events();
    }

    /// Subscribes a client to a topic or unsubscribes it, and notifies all nodes if that is a change.
    fn set_topic(&mut self, kind: TopicKind, name: &[u8], listens: bool) {
        let (id, topics) = (self.id, &mut self.all.topics);
        match (topics.has(kind, name, id), listens) {
            (false, true) => topics.insert(kind, name, id, self.env.now()),
            (true, false) => topics.remove(kind, name, id),
            _ => return,
        }
        let clients = topics.listeners(kind, name).map_or(0, |clients| clients.len() as u32);
        if kind.has_names() {
            let is_shared = clients > u32::from(listens);
            self.all.quota.count(id, Subscription { name, kind, is_shared }, listens, &self.env.process().topic_counts);
        }
        self.hubs.send(ToHub::Topic { kind, name, clients });
    }

    pub fn end_topics(&mut self, kind: TopicKind) {
        for name in self.all.topics.names_of(kind, self.id) {
            self.set_topic(kind, &name, false);
        }
    }

    /// Makes nodes record keyspace events while this client may need them.
    pub fn review_events(&mut self) {
        let (id, topics) = (self.id, &self.all.topics);
        let wants = topics.has_name_starting(TopicKind::Channel, EVENTS_START, id)
            || topics.has_name_starting(TopicKind::Pattern, self.all.event_filter().1, id);
        self.set_topic(TopicKind::Events, b"", wants);
    }

    /// Updates the topics to match the client's tracking options.
    pub fn follow_tracking(&mut self, session: &Session) {
        match session.tracking() {
            Some(it) => it.prefixes.iter().for_each(|prefix| self.set_topic(TopicKind::Prefix, prefix, true)),
            None => self.end_topics(TopicKind::Prefix),
        }
        self.set_topic(TopicKind::Reads, b"", session.tracking().is_some_and(|it| it.mode != TrackingMode::Broadcast));
    }
}

impl Subscriptions {
    pub const fn topics(&self) -> &Topics<Moment, ClientId> {
        &self.topics
    }

    pub const fn memory_bytes(&self) -> usize {
        self.quota.memory_bytes()
    }

    /// Checks whether the proxy and all nodes have room for a client's subscriptions. The error is the reply.
    pub fn admit<'a>(
        &self,
        id: ClientId,
        kind: TopicKind,
        names: impl Iterator<Item = &'a [u8]>,
        links: &Links,
        free_bytes: usize,
    ) -> Result<(), String> {
        let new = names.filter(|name| !self.topics.has(kind, name, id));
        let new = new.map(|name| Subscription { name, kind, is_shared: self.topics.listeners(kind, name).is_some() });
        let node_bytes = links
            .iter()
            .filter(|link| link.is_open())
            .filter_map(|link| link.hub.allowance_bytes)
            .filter(|_| !planted::is(Bug::TopicsExceedNode))
            .min()
            .unwrap_or(usize::MAX);
        self.quota.admit(id, new, SubscriptionRoom { free_bytes, node_bytes })
    }

    pub const fn of<'a>(&'a mut self, id: ClientId, links: &'a mut Links, env: &'a Env) -> Subscriber<'a> {
        Subscriber { all: self, id, hubs: HubBroadcast::new(links), env }
    }

    /// Applies a new value of `notify-keyspace-events`.
    pub fn set_event_classes(&mut self, classes: String, links: &mut Links, env: &Env) {
        self.event_classes = classes;
        let of_patterns = self.topics.all(TopicKind::Pattern).flat_map(|(_, clients)| clients.keys().copied());
        of_patterns.collect::<Vec<_>>().into_iter().for_each(|id| self.of(id, links, env).review_events());
    }

    /// The event classes to deliver, and the prefix that patterns need to receive them.
    fn event_filter(&self) -> (&str, &'static [u8]) {
        match self.event_classes.as_str() {
            "" => (DEFAULT_EVENTS, EVENTS_START),
            classes => (classes, b""),
        }
    }

    pub fn are_allowed(&self, id: ClientId, rights: &Rights) -> bool {
        TopicKind::SUBSCRIBED.into_iter().all(|kind| {
            self.topics.names_of(kind, id).iter().all(|name| rights.allows_channel(name, kind == TopicKind::Pattern))
        })
    }

    /// Whether a batch may have a message or an event for a client.
    pub fn may_receive(&self, batch: &[u8]) -> bool {
        notices(batch).any(|notice| match notice {
            Notice::Message { is_sharded, channel, .. } => self.topics.matching(is_sharded, channel).next().is_some(),
            Notice::Event { .. } | Notice::EventsLost => self.topics.listener_count(TopicKind::Events) > 0,
            _ => false,
        })
    }

    /// Calls `push` for each recipient of a message or event. Its last argument shares the bytes of a large message.
    pub fn deliver(
        &self,
        notice: Notice<'_>,
        published: Moment,
        [scratch, bytes]: &mut [Vec<u8>; 2],
        mut push: impl FnMut(ClientId, &[u8], Option<&Bytes>),
    ) {
        let mut deliver = |is_sharded, channel: &[u8], body: &[u8], patterns_start: &[u8]| {
            for (pattern, clients) in self.topics.matching(is_sharded, channel) {
                let word: &[u8] = match pattern {
                    Some(pattern) if !pattern.starts_with(patterns_start) => continue,
                    Some(_) => b"pmessage",
                    None if is_sharded => b"smessage",
                    None => b"message",
                };
                bytes.clear();
                let mut writer = ReplyWriter::new(bytes, false);
                writer.array(3 + usize::from(pattern.is_some()));
                [word].into_iter().chain(pattern).chain([channel, body]).for_each(|part| writer.bulk(part));
                let is_worth_sharing = bytes.len() > COPY_BYTES_MAX
                    || bytes.len() >= SHARED_BYTES_MIN && bytes.len() * clients.len() > COPIES_BYTES_MAX;
                let shared = is_worth_sharing.then(|| Bytes::from(std::mem::take(bytes)));
                for (id, _) in clients.iter().filter(|(_, since)| **since <= published) {
                    push(*id, shared.as_deref().unwrap_or(bytes), shared.as_ref());
                }
            }
        };
        let (classes, patterns_start) = self.event_filter();
        match notice {
            Notice::Message { is_sharded, channel, body } => deliver(is_sharded, channel, body, b""),
            Notice::Event { class, database, name, key } if class.is_among(classes) => {
                event_messages((database, name, key), scratch, |letter, channel, body| {
                    if classes.contains(letter) {
                        deliver(false, channel, body, patterns_start);
                    }
                });
            }
            _ => {}
        }
    }

    /// The clients that would have received notifications that were lost at this time.
    pub fn affected_by(&self, lost: NoticeKind, at: Moment) -> BTreeSet<ClientId> {
        let kinds: &[TopicKind] = match lost {
            NoticeKind::Messages => &TopicKind::SUBSCRIBED,
            NoticeKind::Events => &[TopicKind::Events],
            NoticeKind::Changes => &[TopicKind::Reads, TopicKind::Prefix],
        };
        let all = kinds.iter().flat_map(|kind| self.topics.all(*kind)).flat_map(|(_, clients)| clients);
        all.filter(|(_, since)| **since <= at).map(|(id, _)| *id).collect()
    }
}
