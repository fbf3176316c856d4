//! The subscriptions of this worker's clients: channels, patterns and sharded channels.
//!
//! Subscribers share the connections of `feeds`, of which each group has as many as the most popular topic has subscribers. `PUBLISH` can
//! run on any group, including from a script or transaction, so channels and patterns are subscribed to in all groups. A sharded channel
//! is subscribed to only in the group of its slot.
//!
//! Invariant: `SUBSCRIBE` is answered only when every group that can be published to has the subscription, so no later message is missed.

use std::collections::{BTreeMap, BTreeSet, HashMap, VecDeque};
use std::sync::Arc;

use slab::Slab;

use super::feeds::{Feeds, TopicName};
use super::group::first_line;
use super::link::Links;
use super::{Client, Requests};
use crate::net::Moment;
use crate::protocol::access::Rights;
use crate::protocol::errors;
use crate::protocol::internal::pubsub::TopicKind;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{RequestKey, Subscription, SubscriptionQuota, SubscriptionRoom, write_change};
use crate::proxy::leaders::LinkError;
use crate::proxy::process::{ClientId, Env, ShardIndex};
use crate::proxy::routing::ShardMap;
use crate::topology::Slot;

/// The kinds of subscription. Each has its own namespace.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum SubscriptionKind {
    Channel,
    Pattern,
    /// One channel, on a single group.
    Sharded,
}

impl From<SubscriptionKind> for TopicKind {
    fn from(kind: SubscriptionKind) -> Self {
        match kind {
            SubscriptionKind::Channel => Self::Channel,
            SubscriptionKind::Pattern => Self::Pattern,
            SubscriptionKind::Sharded => Self::Sharded,
        }
    }
}

/// A channel or pattern with current or pending subscribers.
#[derive(Debug)]
struct Topic {
    name: TopicName,
    /// The group that has it, or `None` for all groups.
    shard: Option<usize>,
    clients: BTreeSet<ClientId>,
    /// The number of unanswered subscribe requests.
    wanted: u32,
    /// How many ranks of feeds it is subscribed to on.
    ranks: usize,
    /// The error from a server that refused it.
    refusal: Option<String>,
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
    /// The ranks of the feeds that must answer.
    ranks: BTreeSet<usize>,
}

/// All subscriptions of a worker.
#[derive(Debug, Default)]
pub struct Subscriptions {
    topics: Slab<Topic>,
    /// The topic indexes, by kind and name.
    names: [HashMap<Arc<[u8]>, u32>; 3],
    /// The topics of each rank of feeds. None of these sets is empty.
    by_rank: Vec<BTreeSet<u32>>,
    pub feeds: Feeds,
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
    fn is_of(&self, shard: usize) -> bool {
        self.shard.is_none_or(|only| only == shard)
    }
}

impl OwnTopics {
    const fn of(&mut self, kind: SubscriptionKind) -> &mut BTreeSet<u32> {
        if matches!(kind, SubscriptionKind::Sharded) { &mut self.sharded } else { &mut self.shared }
    }

    fn is_empty(&self) -> bool {
        self.shared.is_empty() && self.sharded.is_empty()
    }

    /// Whether the feeds have delivered all that was published before the first call. That call sends the `PING` that shows it.
    pub fn pass_barrier(&mut self, feeds: &mut Feeds, links: &mut Links, now: Moment) -> bool {
        let number = self.barrier.unwrap_or_else(|| feeds.ping(links, now));
        self.barrier = Some(number).filter(|number| !feeds.have_answered(*number));
        self.barrier.is_none()
    }
}

impl Subscriptions {
    fn find(&self, kind: SubscriptionKind, name: &[u8]) -> Option<u32> {
        self.names[kind as usize].get(name).copied()
    }

    fn set_subscriber(&mut self, location: u32, id: ClientId, listens: bool, env: &Env) {
        let topic = &mut self.topics[location as usize];
        let is_change = if listens { topic.clients.insert(id) } else { topic.clients.remove(&id) };
        if is_change {
            let (is_pattern, is_shared) =
                (topic.name.0 == SubscriptionKind::Pattern, topic.clients.len() > listens.into());
            let subscription = Subscription { name: &topic.name.1, kind: topic.name.0.into(), is_shared };
            self.quota.count(id, subscription, listens, &env.process().topic_counts);
            if is_shared && !is_pattern && env.server_state().redis_shards.shares_subscriptions {
                let is_sharded = topic.name.0 == SubscriptionKind::Sharded;
                env.process().hidden_subscribers.change(is_sharded, &topic.name.1, listens);
            }
        }
    }

    /// Checks a subscribe request against the quota.
    pub fn admit(&self, id: ClientId, kind: SubscriptionKind, args: Args<'_>, free_bytes: usize) -> Result<(), String> {
        let new = args.from(1).filter_map(|name| {
            let clients = self.subscribers(kind, name);
            let subscription = Subscription { name, kind: kind.into(), is_shared: clients.is_some() };
            clients.is_none_or(|all| !all.contains(&id)).then_some(subscription)
        });
        self.quota.admit(id, new, SubscriptionRoom { free_bytes, node_bytes: usize::MAX })
    }

    pub const fn memory_bytes(&self) -> usize {
        self.quota.memory_bytes()
    }

    /// The number of topics with current or pending subscribers.
    pub fn topic_count(&self) -> usize {
        self.topics.len()
    }

    pub const fn used_ranks(&self) -> usize {
        self.by_rank.len()
    }

    pub fn subscribers(&self, kind: SubscriptionKind, name: &[u8]) -> Option<&BTreeSet<ClientId>> {
        self.find(kind, name).map(|location| &self.topics[location as usize].clients)
    }

    /// The clients that receive messages from this group.
    pub fn subscribers_in(&self, shard: usize) -> BTreeSet<ClientId> {
        let topics = self.topics.iter().filter(|(_, topic)| topic.is_of(shard));
        topics.flat_map(|(_, topic)| &topic.clients).copied().collect()
    }

    /// The current and pending subscribers of sharded channels whose slots now belong to another group.
    pub fn subscribers_of_moved(&self, shards: &impl ShardMap, requests: &Requests) -> BTreeSet<ClientId> {
        let is_moved = |topic: &Topic| {
            let owner = shards.owner(Slot::of_key(&topic.name.1));
            topic.shard.is_some_and(|shard| owner != Some(ShardIndex(shard as u32)))
        };
        let current = self.topics.iter().filter(|(_, topic)| is_moved(topic)).flat_map(|(_, topic)| &topic.clients);
        let pending = self.pending(requests).filter(|(_, location)| is_moved(&self.topics[*location as usize]));
        current.copied().chain(pending.map(|(id, _)| id)).collect()
    }

    /// Whether `rights` allow all of a client's current and pending subscriptions.
    pub fn are_allowed(&self, id: ClientId, client: &Client, requests: &Requests, rights: &Rights) -> bool {
        let current = client.backend.topics.iter().flat_map(|own| own.shared.iter().chain(&own.sharded));
        let pending = self.pending(requests).filter_map(|(other, location)| (other == id).then_some(location));
        let mut names = current.copied().chain(pending).map(|location| &self.topics[location as usize].name);
        names.all(|(kind, name)| rights.allows_channel(name, *kind == SubscriptionKind::Pattern))
    }

    /// The client and topic of each pending subscription.
    fn pending(&self, requests: &Requests) -> impl Iterator<Item = (ClientId, u32)> {
        let client = |waiting: &Waiting| requests.find(waiting.request).map(|request| requests[request].client);
        let live = self.waiting.values().flatten().filter_map(move |waiting| Some((client(waiting)?, waiting)));
        live.flat_map(|(id, waiting)| waiting.topics.iter().map(move |location| (id, *location)))
    }

    /// Queues a subscribe request for one group or for all, and sends its new topics on the feeds.
    pub fn request(
        &mut self,
        request: u64,
        kind: SubscriptionKind,
        args: Args<'_>,
        shard: Option<usize>,
        links: &mut Links,
        env: &Env,
    ) {
        let mut topics = Vec::new();
        let mut ranks = BTreeSet::from([0]);
        for name in args.from(1) {
            let location = self.find(kind, name).unwrap_or_else(|| {
                let (name, clients): (Arc<[u8]>, _) = (name.into(), BTreeSet::new());
                let topic = Topic { name: (kind, name.clone()), shard, clients, wanted: 0, ranks: 0, refusal: None };
                let location = self.topics.insert(topic) as u32;
                self.names[kind as usize].insert(name, location);
                location
            });
            let topic = &mut self.topics[location as usize];
            // Ask again after a refusal, because the subscription may be allowed by now.
            if topic.refusal.take().is_some() {
                self.feeds.change(&topic.name, (topic.shard, 0), true, links, env.now());
            }
            topic.wanted += 1;
            self.adjust_feeds(location, links, env);
            ranks.insert(self.topics[location as usize].ranks - 1);
            topics.push(location);
        }
        let number = self.feeds.last_number();
        self.waiting.entry(shard).or_default().push_back(Waiting { request, number, topics, ranks });
    }

    /// Gives a topic one rank for each current or pending subscriber, and removes it if it has none.
    fn adjust_feeds(&mut self, location: u32, links: &mut Links, env: &Env) {
        let topic = &mut self.topics[location as usize];
        let ranks_max = if env.server_state().redis_shards.shares_subscriptions { 1 } else { usize::MAX };
        let ranks = (topic.clients.len() + topic.wanted as usize).min(ranks_max);
        self.by_rank.resize_with(self.by_rank.len().max(ranks), BTreeSet::new);
        for rank in ranks.min(topic.ranks)..ranks.max(topic.ranks) {
            let subscribes = rank < ranks;
            self.feeds.change(&topic.name, (topic.shard, rank), subscribes, links, env.now());
            let topics = &mut self.by_rank[rank];
            let is_change = if subscribes { topics.insert(location) } else { topics.remove(&location) };
            debug_assert!(is_change, "a topic has exactly its first ranks");
        }
        while self.by_rank.pop_if(|topics| topics.is_empty()).is_some() {}
        topic.ranks = ranks;
        if ranks == 0 {
            let Topic { name, .. } = self.topics.remove(location as usize);
            self.names[name.0 as usize].remove(&name.1);
        }
    }

    /// Fails the pending subscriptions that need a feed of this rank, because a server accepts no more connections.
    pub fn refuse_rank(&mut self, rank: usize) {
        for location in &self.by_rank[rank] {
            let topic = &mut self.topics[*location as usize];
            if topic.clients.len() <= rank {
                topic.refusal = Some(errors::NO_FEED.to_owned());
            }
        }
    }

    /// Sends the topics of a new feed.
    pub fn resubscribe(&mut self, link: usize, links: &mut Links, now: Moment) {
        let Some((shard, rank)) = self.feeds.place_of(link) else { return };
        let topics = self.by_rank.get(rank).into_iter().flatten().map(|location| &self.topics[*location as usize]);
        self.feeds.begin(link, topics.filter(|topic| topic.is_of(shard)).map(|topic| &topic.name), links, now);
    }

    /// Handles the reply to a command on a feed.
    pub fn receive_confirmation(&mut self, link: usize, reply: &[u8]) -> Result<(), LinkError> {
        if let (Some((kind, name)), b'-') = (self.feeds.receive_reply(link)?, reply[0])
            && let Some(location) = self.find(kind, &name)
        {
            self.topics[location as usize].refusal = Some(first_line(reply));
        }
        Ok(())
    }

    /// The queues of subscribe requests: one for each group that is waited for, and `None` for requests that wait for all.
    pub fn awaited_groups(&self) -> Vec<Option<usize>> {
        self.waiting.keys().copied().collect()
    }

    /// A queue's oldest request. The inner `None` means that it was abandoned or has failed.
    pub fn oldest(&self, shard: Option<usize>, requests: &Requests) -> Option<Option<RequestKey>> {
        self.waiting.get(&shard)?.front().map(|waiting| requests.find(waiting.request))
    }

    /// Whether a group has confirmed a queue's oldest request. `None` if it lacks a feed for it.
    pub fn has_confirmed_oldest(&self, queue: Option<usize>, shard: usize) -> Option<bool> {
        let Waiting { number, ranks, topics, .. } = &self.waiting[&queue][0];
        if topics.iter().any(|location| self.topics[*location as usize].refusal.is_some()) {
            return Some(true);
        }
        // Other subscribers may have left since, and a rank that is no longer used gets no feed.
        let mut used = ranks.range(..self.used_ranks());
        used.try_fold(true, |all, rank| Some(self.feeds.has_confirmed(shard, *rank, *number)? && all))
    }

    /// Subscribes the client of a queue's oldest request, unless a server refused one of its topics. Returns the reply.
    pub fn confirm_oldest(&mut self, shard: Option<usize>, id: ClientId, client: &mut Client, env: &Env) -> Vec<u8> {
        let (locations, mut reply) = (self.waiting[&shard][0].topics.clone(), Vec::new());
        let mut writer = ReplyWriter::new(&mut reply, client.session.resp3());
        if let Some(text) = locations.iter().find_map(|location| self.topics[*location as usize].refusal.as_ref()) {
            writer.error(text);
            return reply;
        }
        for location in locations {
            self.set_subscriber(location, id, true, env);
            let (kind, name) = &self.topics[location as usize].name;
            let own = client.backend.topics.get_or_insert_default().of(*kind);
            own.insert(location);
            write_change(&mut writer, kind.words()[0], Some(name), own.len());
        }
        reply
    }

    /// Removes a queue's oldest request, and releases its references to its topics.
    pub fn remove_oldest(&mut self, shard: Option<usize>, links: &mut Links, env: &Env) {
        let Some(waiting) = self.waiting.get_mut(&shard).and_then(VecDeque::pop_front) else { return };
        if self.waiting[&shard].is_empty() {
            self.waiting.remove(&shard);
        }
        for location in waiting.topics {
            self.topics[location as usize].wanted -= 1;
            self.adjust_feeds(location, links, env);
        }
    }

    /// Unsubscribes from the named topics, or from all of this kind. Returns the confirmations.
    pub fn unsubscribe(
        &mut self,
        id: ClientId,
        client: &mut Client,
        kind: SubscriptionKind,
        args: Args<'_>,
        links: &mut Links,
        env: &Env,
    ) -> Vec<u8> {
        let mut topics = client.backend.topics.take().unwrap_or_default();
        let (own, mut reply) = (topics.of(kind), Vec::new());
        let all = own.iter().map(|location| &self.topics[*location as usize].name).filter(|name| name.0 == kind);
        let names: Vec<Arc<[u8]>> = if args.len() > 1 {
            args.from(1).map(Arc::from).collect()
        } else {
            all.map(|name| name.1.clone()).collect()
        };
        let mut writer = ReplyWriter::new(&mut reply, client.session.resp3());
        if names.is_empty() {
            write_change(&mut writer, kind.words()[1], None, own.len());
        }
        for name in names {
            if let Some(location) = self.find(kind, &name).filter(|location| own.remove(location)) {
                self.set_subscriber(location, id, false, env);
                self.adjust_feeds(location, links, env);
            }
            write_change(&mut writer, kind.words()[1], Some(&name), own.len());
        }
        client.backend.topics = Some(topics).filter(|topics| !topics.is_empty());
        reply
    }

    /// Ends all of a client's subscriptions.
    pub fn leave(&mut self, id: ClientId, client: &mut Client, links: &mut Links, env: &Env) {
        let Some(own) = client.backend.topics.take() else { return };
        for location in own.shared.into_iter().chain(own.sharded) {
            self.set_subscriber(location, id, false, env);
            self.adjust_feeds(location, links, env);
        }
    }
}
