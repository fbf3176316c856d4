//! The feeds that a worker follows: each node's relay, and each shard's log at its leader.
//!
//! Invariants: a feed resumes at the position where it stopped, and no notification is delivered twice, whichever nodes it comes from.
//! The feed of a removed shard has a gap unless a node has reported it complete.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::placeholders::Recipient;
use super::subscriptions::Subscriptions;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::pubsub::{FeedPosition, Notice, RELAY, ToHub, notices};
use crate::proxy::leaders::{Link, Links, Registration, RoutingTable, Standing};
use crate::proxy::process::NodeIndex;
use crate::topology::{Catalog, SessionId, ShardId, Term};

/// The time within which all other workers connect to a new or restarted node.
const WARM_UP: Duration = Duration::from_secs(3);
/// A publisher that was idle for this long no longer retries old messages.
const PUBLISHER_KEPT: Duration = Duration::from_secs(600);
/// How long the end of a removed shard's feed is awaited. The catalog may come from another node, and overtake it.
const DRAINED_WITHIN: Duration = Duration::from_secs(1);

/// The origin of a batch: the node, the feed, and the position in the feed.
pub type BatchSource = (NodeIndex, ShardId, FeedPosition);

#[derive(Debug, Default)]
struct ShardFeed {
    position: FeedPosition,
    /// The node, connection number and term with which the feed was requested.
    followed: Option<(NodeIndex, u64, Term)>,
    /// When the catalog was first seen without its shard.
    removed: Option<Moment>,
    /// Whether it has been followed to its end, or its gap has been reported.
    has_ended: bool,
}

/// A worker's positions in all feeds.
#[derive(Debug, Default)]
pub struct Feeds {
    started: Moment,
    is_joined: bool,
    shards: BTreeMap<ShardId, ShardFeed>,
    /// The ID of the next shard to be created, in the last catalog seen.
    next_shard: Option<ShardId>,
    /// The last sequence number of each publisher's lane, and when it arrived.
    publishers: BTreeMap<(SessionId, u8), (u64, Moment)>,
    last_sync: u64,
    syncing: VecDeque<(u64, Recipient)>,
}

impl Feeds {
    pub fn new(started: Moment) -> Self {
        Self { started, ..Self::default() }
    }

    /// Whether any client has used pub/sub.
    pub const fn is_joined(&self) -> bool {
        self.is_joined
    }

    /// Deduplicates relayed messages. This works because all relays forward a lane's messages in order.
    fn is_new(&mut self, lane: (SessionId, u8), sequence: u64, now: Moment) -> bool {
        if planted::is(Bug::RepeatsDelivered) {
            self.publishers.remove(&lane);
        }
        match self.publishers.get(&lane) {
            Some((last, _)) if *last >= sequence => return false,
            Some(_) => {}
            None => self.publishers.retain(|_, (_, arrived)| now.since(*arrived) < PUBLISHER_KEPT),
        }
        self.publishers.insert(lane, (sequence, now));
        true
    }

    /// Registers for pub/sub with all nodes.
    pub fn join(&mut self, session: SessionId, subscriptions: &Subscriptions, links: &mut Links) {
        self.is_joined = true;
        links.nodes().for_each(|node| register(node, None, session, subscriptions, links));
    }

    /// Restores the registration on a new node connection.
    pub fn connected(
        &self,
        node: NodeIndex,
        session: SessionId,
        subscriptions: &Subscriptions,
        links: &mut Links,
        now: Moment,
    ) {
        let hub = &mut links[node].hub;
        // A starting worker connects to the nodes that the other workers already use.
        let is_starting = hub.number == 0 && now.since(self.started) < WARM_UP;
        hub.warm_at = if is_starting { now } else { now + WARM_UP };
        (hub.number, hub.synced, hub.owes_confirmation, hub.confirmed) = (hub.number + 1, 0, false, 0);
        hub.allowance_bytes = None;
        if self.is_joined {
            register(node, Some(hub.position), session, subscriptions, links);
        }
    }

    /// Follows each shard's feed at its current leader. `is_first` means that there were no subscribers before, so no history is needed.
    pub fn follow_shards(&mut self, is_first: bool, routing: &RoutingTable, links: &mut Links) {
        for shard in routing.shards().iter().filter(|shard| shard.standing == Standing::Listed) {
            let (feed, own) = (shard.id, self.shards.entry(shard.id).or_default());
            let leader = shard.leader.and_then(|leader| shard.replica(leader)).map(|replica| replica.node);
            let Some(node) = leader.filter(|node| links[*node].is_open() && !links[*node].hub.is_registering()) else {
                continue;
            };
            let before = own.followed.replace((node, links[node].hub.number, shard.term));
            if before != own.followed {
                let after = (!is_first).then_some(own.position);
                before.into_iter().for_each(|(node, ..)| links.send_to_hub(node, ToHub::Unfollow { feed }));
                links.send_to_hub(node, ToHub::Follow { feed, after });
            }
        }
    }

    /// Called when a node reports that a shard's feed is complete.
    pub fn note_drained(&mut self, feed: ShardId) {
        self.shards.entry(feed).or_default().has_ended = true;
    }

    /// Ends the feeds of removed shards, and returns whether any was incomplete. An intact connection proves nothing: it may be stalled,
    /// or lead to a deposed leader.
    pub fn give_up_removed(&mut self, catalog: &Catalog, links: &Links, now: Moment) -> bool {
        // A shard may have been created and removed between two catalogs.
        let first_new = self.next_shard.replace(catalog.next_shard).unwrap_or(catalog.next_shard);
        (first_new.0..catalog.next_shard.0).for_each(|id| _ = self.shards.entry(ShardId(id)).or_default());
        let is_intact =
            |(node, number, _): (NodeIndex, u64, Term)| links[node].is_open() && links[node].hub.number == number;
        let mut has_gap = false;
        for (_, feed) in self.shards.iter_mut().filter(|(id, feed)| !feed.has_ended && catalog.shard(**id).is_none()) {
            let is_overdue = now.since(*feed.removed.get_or_insert(now)) >= DRAINED_WITHIN;
            feed.has_ended = is_overdue || !feed.followed.is_some_and(is_intact);
            has_gap |= feed.has_ended;
        }
        has_gap
    }

    /// Advances a feed past a batch. Returns whether the batch has not been delivered before.
    pub fn advance(
        &mut self,
        (node, feed, position): BatchSource,
        batch: &[u8],
        links: &mut Links,
        now: Moment,
    ) -> bool {
        if feed != RELAY {
            let known = &mut self.shards.entry(feed).or_default().position;
            return std::mem::replace(known, position.max(*known)) < position;
        }
        let hub = &mut links[node].hub;
        (hub.position, hub.owes_confirmation) = (position, true);
        let Some(Notice::Publisher { session, lane, sequence }) = notices(batch).next() else { return false };
        self.is_new((session, lane), sequence, now)
    }

    /// Makes `recipient` wait until each node knows all topics or is disconnected. After a reconnect, a node replays what was missed.
    pub fn start_sync(&mut self, recipient: Recipient, links: &mut Links) {
        let number = self.send_sync(links);
        self.syncing.push_back((number, recipient));
    }

    /// Sends a new `Sync` to all nodes, and returns its number.
    pub fn send_sync(&mut self, links: &mut Links) -> u64 {
        self.last_sync += 1;
        links.nodes().for_each(|node| self.repeat_sync(node, links));
        self.last_sync
    }

    /// Sends the last `Sync` to a node that has all topics.
    pub fn repeat_sync(&self, node: NodeIndex, links: &mut Links) {
        if !links[node].hub.is_registering() {
            links.send_to_hub(node, ToHub::Sync { number: self.last_sync });
        }
    }

    /// Removes the oldest `Sync` if [`synced_by_all`] covers it.
    pub fn next_synced(&mut self, synced: u64) -> Option<Recipient> {
        let (_, recipient) = self.syncing.front().copied().filter(|(number, _)| *number <= synced)?;
        self.syncing.pop_front();
        Some(recipient)
    }
}

/// The number of the last `Sync` that all nodes have answered.
pub fn synced_by_all(routing: &RoutingTable, links: &Links) -> u64 {
    if planted::is(Bug::SubscribedUnheard) {
        return u64::MAX;
    }
    // Also wait for a starting worker's first connection attempt, or `PUBLISH` would not count the subscriber.
    let counts =
        |link: &Link, is_listed| link.is_open() || is_listed && link.hub.number == 0 && link.health.failures() == 0;
    let links = links.iter().zip(routing.nodes()).filter(|(link, node)| counts(link, node.listed));
    links
        .map(|(link, _)| if has_unknown_leaders(link, routing) { 0 } else { link.hub.synced })
        .min()
        .unwrap_or(u64::MAX)
}

/// Whether a starting worker has yet to learn which shards a node leads. Until then it follows none of their feeds.
fn has_unknown_leaders(link: &Link, routing: &RoutingTable) -> bool {
    let lacks_status = link.hub.number == 1 && link.merged_at.is_none();
    let lacks_catalog = routing.cluster().is_none() && link.revision > routing.revision();
    lacks_status || lacks_catalog
}

/// The number of the last `Sync` that all connected nodes have answered, except those that are late.
pub fn synced_by_punctual(links: &Links) -> u64 {
    let punctual = links.iter().filter(|link| link.is_open() && link.hub.synced >= link.hub.overdue_sync);
    punctual.map(|link| link.hub.synced).min().unwrap_or(u64::MAX)
}

/// Marks the nodes that have not answered this `Sync` as late.
pub fn note_late_nodes(sync: u64, links: &mut Links) {
    for link in links.iter_mut().filter(|link| link.hub.synced < sync) {
        link.hub.overdue_sync = sync;
    }
}

fn register(node: NodeIndex, after: Option<FeedPosition>, session: SessionId, all: &Subscriptions, links: &mut Links) {
    links.send_to_hub(node, ToHub::Join { session, number: links[node].hub.number });
    links[node].hub.registration = Some(Registration::new(after));
    continue_registration(node, all, links);
}

pub fn continue_registration(node: NodeIndex, all: &Subscriptions, links: &mut Links) {
    let registration = links[node].hub.registration.take();
    links[node].hub.registration =
        registration.and_then(|it| it.step(all.topics(), |frame| links.send_to_hub(node, frame)));
}
