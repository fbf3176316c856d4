//! The subscriptions of this worker's clients: channels, patterns and sharded channels.
//!
//! A subscriber costs two small entries and no connection, because `feeds` shares one connection per group among all of them. `PUBLISH` can
//! run on any group, including from a script or transaction, so channels and patterns are subscribed to in all groups. A sharded channel
//! is subscribed to only in the group of its slot.
//!
//! Invariant: `SUBSCRIBE` is answered only when every group that can be published to has the subscription, so no later message is missed.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use slab::Slab;

use super::RedisShards;
use super::feeds::Feed;
use crate::cluster_view::routing::ShardIndex;
use crate::frontend::connection::subscription_quota::{Subscription, SubscriptionQuota};
use crate::frontend::connection::subscriptions::write_change;
use crate::frontend::routing::request::{RequestKey, State};
use crate::frontend::{ClientId, Frontend, ShardMap, Taken};
use crate::protocol::command::CommandSpec;
use crate::protocol::errors;
use crate::protocol::internal::transaction::next_request;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::topology::Slot;

/// The kinds of subscription. Each has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    Channel,
    Pattern,
    /// One channel, on a single group.
    Sharded,
}

/// A channel or pattern with current or pending subscribers.
#[derive(Debug)]
pub struct Topic {
    pub kind: SubscriptionKind,
    /// A channel or a pattern.
    pub name: Arc<[u8]>,
    /// The group that has it, or `None` for all groups.
    pub shard: Option<usize>,
    pub clients: BTreeSet<ClientId>,
    /// The number of unanswered subscribe requests.
    wanted: u32,
    /// The error from a server that refused it.
    pub refusal: Option<String>,
}

/// One client's subscriptions.
#[derive(Debug, Default)]
pub struct OwnTopics {
    /// Channels and patterns.
    shared: BTreeSet<u32>,
    /// Sharded channels, which are counted separately.
    sharded: BTreeSet<u32>,
    /// The number of the `PING` on all feeds that its next request waits for.
    barrier: Option<u64>,
}

/// An unanswered subscribe request.
#[derive(Debug)]
struct Waiting {
    request: u64,
    /// The feed commands up to this number must be answered first.
    number: u64,
    topics: Vec<u32>,
}

/// All subscriptions of a worker.
#[derive(Debug, Default)]
pub struct Subscriptions {
    pub(super) topics: Slab<Topic>,
    /// The topic indexes, by kind and name.
    names: [HashMap<Arc<[u8]>, u32>; 3],
    /// The connections that receive messages.
    pub(super) feeds: Vec<Feed>,
    /// The number of the last command sent on the feeds.
    pub(super) number: u64,
    /// Requests that wait for one group, or for all of them, in order.
    waiting: BTreeMap<Option<usize>, VecDeque<Waiting>>,
    quota: SubscriptionQuota,
}

impl SubscriptionKind {
    /// The subscribe and unsubscribe command names.
    pub const fn words(self) -> [&'static str; 2] {
        match self {
            Self::Channel => ["subscribe", "unsubscribe"],
            Self::Pattern => ["psubscribe", "punsubscribe"],
            Self::Sharded => ["ssubscribe", "sunsubscribe"],
        }
    }
}

impl Topic {
    /// Whether it is subscribed to in this group.
    pub fn is_of(&self, shard: usize) -> bool {
        self.shard.is_none_or(|only| only == shard)
    }
}

impl OwnTopics {
    const fn of(&mut self, kind: SubscriptionKind) -> &mut BTreeSet<u32> {
        if matches!(kind, SubscriptionKind::Sharded) { &mut self.sharded } else { &mut self.shared }
    }

    pub fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.sharded.is_empty()
    }
}

impl Subscriptions {
    pub(super) fn find(&self, kind: SubscriptionKind, name: &[u8]) -> Option<u32> {
        self.names[kind as usize].get(name).copied()
    }

    fn set_listener(&mut self, place: u32, id: ClientId, listens: bool) {
        let topic = &mut self.topics[place as usize];
        let is_change = if listens { topic.clients.insert(id) } else { topic.clients.remove(&id) };
        if is_change {
            let (is_pattern, is_shared) =
                (topic.kind == SubscriptionKind::Pattern, topic.clients.len() > listens.into());
            self.quota.count(id, Subscription { name: &topic.name, is_pattern, is_shared }, listens);
        }
    }

    fn admit(&self, id: ClientId, kind: SubscriptionKind, args: Args<'_>) -> Result<(), String> {
        let new = args.from(1).filter_map(|name| {
            let clients = self.find(kind, name).map(|place| &self.topics[place as usize].clients);
            let (is_pattern, is_shared) = (kind == SubscriptionKind::Pattern, clients.is_some());
            clients.is_none_or(|all| !all.contains(&id)).then_some(Subscription { name, is_pattern, is_shared })
        });
        self.quota.admit(id, new)
    }
}

impl Frontend<RedisShards> {
    /// Accepts `SUBSCRIBE` and related commands. Earlier requests are answered first, so that no message precedes the confirmation.
    pub(super) fn take_subscription(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        if self.clients.must_drain(id) {
            return Taken::Later;
        }
        let kind = match spec.name.as_bytes()[0] {
            b'p' => SubscriptionKind::Pattern,
            b's' if spec.name != "subscribe" => SubscriptionKind::Sharded,
            _ => SubscriptionKind::Channel,
        };
        if spec.name == kind.words()[0] {
            return self.subscribe(id, kind, spec, args);
        }
        if let Some(later) = self.await_earlier_messages(id) {
            return later;
        }
        self.unsubscribe(id, kind, args);
        Taken::Yes
    }

    /// Delays an unsubscribe until the messages that the client published have arrived. They come on the feeds, which replies can
    /// overtake. Returns `None` if the request can run now.
    pub(super) fn await_earlier_messages(&mut self, id: ClientId) -> Option<Taken> {
        let client = &self.clients[id];
        let barrier = client.backend.listening.as_ref().filter(|_| client.session.resp3())?.barrier;
        if self.clients.must_drain(id) {
            return Some(Taken::Later);
        }
        let number = barrier.unwrap_or_else(|| self.ping_feeds());
        let is_passed = self.have_feeds_answered(number);
        self.clients[id].backend.listening.as_mut()?.barrier = (!is_passed).then_some(number);
        (!is_passed).then(|| self.clients.postpone(id))
    }

    fn subscribe(&mut self, id: ClientId, kind: SubscriptionKind, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        let Some(any) = self.backend.shards().next() else { return self.refuse_without_owner(id) };
        let mut owners = args.from(1).map(|name| self.backend.owner(Slot::of_key(name)).unwrap_or(any));
        let (first, is_sharded) = (owners.next().unwrap_or(any), kind == SubscriptionKind::Sharded);
        if is_sharded && owners.any(|owner| owner != first) {
            return self.refuse_cross_slot(id);
        }
        if let Err(error) = self.backend.subscriptions.admit(id, kind, args) {
            return self.reject(id, &error);
        }
        let shard = is_sharded.then(|| first.at());
        let topics = args.from(1).map(|name| self.want_topic(kind, name, shard)).collect();
        let request = self.claim_whole(id, spec, args.bytes().len());
        (self.requests[request].state, self.requests[request].shard) = (State::Scattered, first);
        // Later commands may behave differently once the client is a subscriber.
        self.await_answer(request);
        let waiting = Waiting { request: self.requests.id(request), number: self.backend.subscriptions.number, topics };
        self.backend.subscriptions.waiting.entry(shard).or_default().push_back(waiting);
        self.open_feeds();
        self.answer_subscribers();
        Taken::Yes
    }

    fn want_topic(&mut self, kind: SubscriptionKind, name: &[u8], shard: Option<usize>) -> u32 {
        let subscriptions = &mut self.backend.subscriptions;
        let place = subscriptions.find(kind, name).unwrap_or_else(|| {
            let name: Arc<[u8]> = name.into();
            let (clients, refusal) = (BTreeSet::new(), None);
            let topic = Topic { kind, name: name.clone(), shard, clients, wanted: 0, refusal };
            let place = subscriptions.topics.insert(topic) as u32;
            subscriptions.names[kind as usize].insert(name, place);
            place
        });
        let topic = &mut subscriptions.topics[place as usize];
        topic.wanted += 1;
        let is_asked = topic.wanted > 1 || !topic.clients.is_empty();
        // Ask again after a refusal, because the subscription may be allowed by now.
        if topic.refusal.take().is_some() || !is_asked {
            self.tell_feeds(place, true);
        }
        place
    }

    /// Answers the subscribe requests that all reachable groups have confirmed.
    pub(super) fn answer_subscribers(&mut self) {
        for shard in self.backend.subscriptions.waiting.keys().copied().collect::<Vec<_>>() {
            while let Some(waiting) = self.next_subscriber(shard) {
                self.confirm(&waiting);
            }
        }
        self.backend.subscriptions.waiting.retain(|_, waiting| !waiting.is_empty());
    }

    fn next_subscriber(&mut self, shard: Option<usize>) -> Option<Waiting> {
        let first = self.backend.subscriptions.waiting.get(&shard)?.front()?;
        let is_over = match self.requests.find(first.request) {
            Some(request) => self.is_heard(shard, first.number, self.requests[request].born),
            None => true,
        };
        if is_over { self.backend.subscriptions.waiting.get_mut(&shard)?.pop_front() } else { None }
    }

    /// Completes a subscribe request, or fails it if a server refused it.
    fn confirm(&mut self, waiting: &Waiting) {
        let subscriptions = &mut self.backend.subscriptions;
        let refusal = waiting.topics.iter().find_map(|topic| subscriptions.topics[*topic as usize].refusal.clone());
        if let Some(request) = self.requests.find(waiting.request) {
            let id = self.requests[request].client;
            let client = &mut self.clients[id];
            let (mut reply, mut listening) = (Vec::new(), client.backend.listening.take().unwrap_or_default());
            let mut writer = ReplyWriter::new(&mut reply, client.session.resp3());
            for place in waiting.topics.iter().filter(|_| refusal.is_none()) {
                subscriptions.set_listener(*place, id, true);
                let topic = &subscriptions.topics[*place as usize];
                let mine = listening.of(topic.kind);
                mine.insert(*place);
                write_change(&mut writer, topic.kind.words()[0], Some(&topic.name), mine.len());
            }
            if let Some(text) = &refusal {
                writer.error(text);
            }
            client.backend.listening = Some(listening).filter(|listening| !listening.is_empty());
            self.mark_aside(id);
            self.answer_with(request, reply);
        }
        self.release_topics(&waiting.topics);
    }

    /// Releases a subscribe request's references to its topics.
    fn release_topics(&mut self, places: &[u32]) {
        for place in places {
            self.backend.subscriptions.topics[*place as usize].wanted -= 1;
            self.forget_if_unheard(*place);
        }
    }

    fn forget_if_unheard(&mut self, place: u32) {
        let subscriptions = &mut self.backend.subscriptions;
        let topic = &subscriptions.topics[place as usize];
        if topic.clients.is_empty() && topic.wanted == 0 {
            subscriptions.names[topic.kind as usize].remove(&topic.name);
            self.tell_feeds(place, false);
            self.backend.subscriptions.topics.remove(place as usize);
        }
    }

    /// Unsubscribes from the named topics, or from all of this kind, and writes a confirmation for each.
    fn unsubscribe(&mut self, id: ClientId, kind: SubscriptionKind, args: Args<'_>) {
        let client = &mut self.clients[id];
        let (resp3, topics) = (client.session.resp3(), &self.backend.subscriptions.topics);
        let mut listening = client.backend.listening.take().unwrap_or_default();
        let all = listening.of(kind).iter().map(|place| &topics[*place as usize]).filter(|topic| topic.kind == kind);
        let names: Vec<Arc<[u8]>> = if args.len() > 1 {
            args.from(1).map(Arc::from).collect()
        } else {
            all.map(|topic| topic.name.clone()).collect()
        };
        let mut reply = Vec::new();
        let mut writer = ReplyWriter::new(&mut reply, resp3);
        if names.is_empty() {
            write_change(&mut writer, kind.words()[1], None, listening.of(kind).len());
        }
        for name in names {
            let place = self.backend.subscriptions.find(kind, &name).filter(|place| listening.of(kind).remove(place));
            if let Some(place) = place {
                self.backend.subscriptions.set_listener(place, id, false);
                self.forget_if_unheard(place);
            }
            write_change(&mut writer, kind.words()[1], Some(&name), listening.of(kind).len());
        }
        self.clients[id].backend.listening = Some(listening).filter(|listening| !listening.is_empty());
        self.mark_aside(id);
        self.stats.answered_here.add(1);
        self.reply_unless_muted(id, |out| out.extend_from_slice(&reply));
    }

    /// A client's current and pending subscriptions.
    pub(super) fn topics_of(&self, id: ClientId) -> impl Iterator<Item = &Topic> {
        let (subscriptions, listening) = (&self.backend.subscriptions, &self.clients[id].backend.listening);
        let is_own = move |waiting: &&Waiting| {
            self.requests.find(waiting.request).is_some_and(|request| self.requests[request].client == id)
        };
        let asked = subscriptions.waiting.values().flatten().filter(is_own).flat_map(|waiting| &waiting.topics);
        let heard = listening.iter().flat_map(|listening| listening.shared.iter().chain(&listening.sharded));
        heard.chain(asked).map(|place| &subscriptions.topics[*place as usize])
    }

    /// Ends all of a client's subscriptions.
    pub(super) fn stop_listening(&mut self, id: ClientId) {
        let Some(listening) = self.clients[id].backend.listening.take() else { return };
        for place in listening.shared.into_iter().chain(listening.sharded) {
            self.backend.subscriptions.set_listener(place, id, false);
            self.forget_if_unheard(place);
        }
    }

    pub(super) fn expire_subscribers(&mut self) {
        for shard in self.backend.subscriptions.waiting.keys().copied().collect::<Vec<_>>() {
            while let Some(first) = self.backend.subscriptions.waiting.get(&shard).and_then(VecDeque::front)
                && let Some(request) = self.requests.find(first.request)
                && self.now >= self.requests[request].deadline
            {
                let error = format!("-{}\r\n", self.not_sent(request));
                self.answer_with(request, error.into_bytes());
                // This removes the entry, whose request no longer exists.
                self.answer_subscribers();
            }
        }
    }

    /// Disconnects the current and pending subscribers of sharded channels that moved to another group, so that they resubscribe there.
    pub(super) fn end_moved_subscriptions(&mut self) {
        let is_moved = |topic: &Topic| {
            let owner = self.backend.owner(Slot::of_key(&topic.name));
            topic.shard.is_some_and(|shard| owner != Some(ShardIndex(shard as u32)))
        };
        let subscriptions = &self.backend.subscriptions;
        let topics = subscriptions.topics.iter().filter(|(_, topic)| is_moved(topic));
        let moved: BTreeSet<u32> = topics.map(|(place, _)| place as u32).collect();
        let waiting = subscriptions.waiting.values().flatten();
        let waiting = waiting.filter(|waiting| waiting.topics.iter().any(|topic| moved.contains(topic)));
        let waiting = waiting.filter_map(|waiting| self.requests.find(waiting.request));
        let mut clients: BTreeSet<ClientId> = waiting.map(|request| self.requests[request].client).collect();
        clients.extend(moved.iter().flat_map(|topic| &subscriptions.topics[*topic as usize].clients));
        clients.into_iter().for_each(|client| self.close_client(client));
    }

    /// Whether a client is a RESP2 subscriber, which may send only pub/sub commands.
    pub(super) fn only_listens(&self, id: ClientId) -> bool {
        let client = &self.clients[id];
        client.backend.listening.is_some() && !client.session.resp3()
    }

    /// Refuses a data command from a RESP2 subscriber.
    pub(super) fn refuse_listener(&mut self, key: RequestKey) {
        let (mut rest, mut spans) = (self.requests[key].body(), Vec::new());
        let name = next_request(&mut rest, &mut spans).map(|request| Args::new(request, &spans).name());
        let name = String::from_utf8_lossy(name.unwrap_or_default()).to_lowercase();
        let error = format!("-{}\r\n", errors::only_listens(&name));
        self.finish(key, error.as_bytes(), None);
    }

    /// Answers `PING` from a RESP2 subscriber.
    pub(super) fn ping_listener(&mut self, id: ClientId, args: Args<'_>) -> Option<Taken> {
        if !self.only_listens(id) || args.len() > 2 {
            return None;
        }
        self.stats.answered_here.add(1);
        self.reply_unless_muted(id, |out| {
            let mut reply = ReplyWriter::new(out, false);
            reply.array(2);
            reply.bulk(b"pong");
            reply.bulk(if args.len() > 1 { args.get(1) } else { b"" });
        });
        Some(Taken::Yes)
    }
}
