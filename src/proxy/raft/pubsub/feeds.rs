//! The feeds that a worker follows: each node's relay, and each shard's log at its leader.
//!
//! Invariants: a feed resumes at the position where it stopped, and no notification is delivered twice, whichever nodes it comes from.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::placeholders::Recipient;
use super::subscriptions::Subscriptions;
use crate::cluster_view::routing::{NodeIndex, RoutingTable, Standing};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::pubsub::{FeedPosition, Notice, RELAY, ToHub, TopicKind, notices};
use crate::proxy::raft::nodes::link::{Link, Links};
use crate::topology::{SessionId, ShardId, Term};

/// The time within which all other workers connect to a new or restarted node.
const WARM_UP: Duration = Duration::from_secs(3);
/// A publisher that was idle for this long no longer retries old messages.
const PUBLISHER_KEPT: Duration = Duration::from_secs(600);

/// The origin of a batch: the node, the feed, and the position in the feed.
pub type BatchSource = (NodeIndex, ShardId, FeedPosition);

/// The pub/sub state for one node. It survives reconnects.
#[derive(Debug, Default)]
pub struct HubLink {
    /// The connection number, incremented on each connect.
    number: u64,
    /// The time from which the node is fully eligible as a relay.
    warm_at: Moment,
    /// The position reached in the node's relay feed, and whether it still has to be confirmed.
    position: FeedPosition,
    owes_confirmation: bool,
    synced: u64,
}

impl HubLink {
    pub const fn number(&self) -> u64 {
        self.number
    }

    pub const fn note_synced(&mut self, number: u64) {
        self.synced = number;
    }

    pub fn is_warm(&self, now: Moment) -> bool {
        self.warm_at <= now
    }
}

impl Links {
    /// Sends a frame to a node if it is connected. Otherwise the node gets the full state when it reconnects.
    pub(super) fn send_to_hub(&mut self, node: NodeIndex, frame: ToHub<'_>) {
        if self[node].is_open() {
            self.send(node, |out| frame.frame(out));
        }
    }

    pub(super) fn send_to_hubs(&mut self, frame: ToHub<'_>) {
        self.broadcast(|out| frame.frame(out));
    }

    /// Confirms the position in a node's relay feed, once for all batches that arrived together.
    #[inline]
    pub(in crate::proxy::raft) fn confirm_to_hub(&mut self, node: NodeIndex) {
        let hub = &mut self[node].hub;
        if std::mem::take(&mut hub.owes_confirmation) {
            let index = hub.position.index;
            self.send_to_hub(node, ToHub::Confirm { index });
        }
    }
}

#[derive(Debug, Default)]
struct ShardFeed {
    position: FeedPosition,
    /// The node, connection number and term with which the feed was requested.
    followed: Option<(NodeIndex, u64, Term)>,
    /// Until the feed is first followed: an unreachable node of the shard, which may have been its leader.
    unreached: Option<NodeIndex>,
}

/// A worker's positions in all feeds.
#[derive(Debug, Default)]
pub struct Feeds {
    started: Moment,
    is_joined: bool,
    shards: BTreeMap<ShardId, ShardFeed>,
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
        (hub.number, hub.synced, hub.owes_confirmation) = (hub.number + 1, 0, false);
        if self.is_joined {
            register(node, Some(hub.position), session, subscriptions, links);
        }
    }

    /// Follows each shard's feed at its current leader. `is_first` means that there were no subscribers before, so no history is needed.
    /// Returns the nodes at which notifications were lost.
    pub fn follow_shards(&mut self, is_first: bool, routing: &RoutingTable, links: &mut Links) -> Vec<NodeIndex> {
        let mut gaps = Vec::new();
        for shard in routing.shards() {
            let is_open = |node: NodeIndex| links[node].is_open();
            if shard.standing == Standing::Retired {
                // A retired shard's last notifications are lost, unless its feed was followed to the end.
                let Some(own) = self.shards.get_mut(&shard.id) else { continue };
                let broken = own.followed.take().filter(|(node, number, _)| {
                    !is_open(*node) && routing.node(*node).listed || links[*node].hub.number != *number
                });
                gaps.extend(own.unreached.take().or(broken.map(|(node, ..)| node)));
                continue;
            }
            if shard.id == RELAY {
                continue;
            }
            let (feed, own) = (shard.id, self.shards.entry(shard.id).or_default());
            let leader = shard.leader.and_then(|leader| shard.replica(leader)).map(|replica| replica.node);
            let Some(node) = leader.filter(|node| is_open(*node)) else {
                if own.followed.is_none() {
                    let mut nodes = shard.replicas.iter().map(|replica| replica.node);
                    own.unreached = own.unreached.or_else(|| nodes.find(|node| !is_open(*node)));
                }
                continue;
            };
            own.unreached = None;
            let before = own.followed.replace((node, links[node].hub.number, shard.term));
            if before != own.followed {
                let after = (!is_first).then_some(own.position);
                before.into_iter().for_each(|(node, ..)| links.send_to_hub(node, ToHub::Unfollow { feed }));
                links.send_to_hub(node, ToHub::Follow { feed, after });
            }
        }
        gaps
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
        self.last_sync += 1;
        self.syncing.push_back((self.last_sync, recipient));
        links.send_to_hubs(ToHub::Sync { number: self.last_sync });
    }

    /// Repeats the last `Sync` on a new node connection.
    pub fn repeat_sync(&self, node: NodeIndex, links: &mut Links) {
        links.send_to_hub(node, ToHub::Sync { number: self.last_sync });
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
    links.map(|(link, _)| link.hub.synced).min().unwrap_or(u64::MAX)
}

fn register(node: NodeIndex, after: Option<FeedPosition>, session: SessionId, all: &Subscriptions, links: &mut Links) {
    links.send_to_hub(node, ToHub::Join { session, number: links[node].hub.number });
    for kind in TopicKind::ALL {
        for (name, clients) in all.topics().all(kind) {
            links.send_to_hub(node, ToHub::Topic { kind, name, clients: clients.len() as u32 });
        }
    }
    links.send_to_hub(node, ToHub::Follow { feed: RELAY, after });
}
