//! The feeds that a worker follows: each node's relay, and each shard's log at its leader.
//!
//! Invariants: a feed resumes at the position where it stopped, and no notification is delivered twice, whichever nodes it comes from.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::blanks::Recipient;
use crate::cluster_view::routing::{NodeIndex, Standing};
use crate::frontend::Frontend;
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::pubsub::{FeedPosition, Notice, NoticeKind, RELAY, ToHub, TopicKind, notices};
use crate::proxy::raft::RaftShards;
use crate::proxy::raft::nodes::link::{Link, Stage};
use crate::topology::{SessionId, ShardId, Term};

/// The time within which all other workers connect to a new or restarted node.
const SEASONING: Duration = Duration::from_secs(3);
/// A publisher that was idle for this long no longer retries old messages.
const PUBLISHER_KEPT: Duration = Duration::from_secs(600);

/// The origin of a batch: the node, the feed, and the position in the feed.
pub type BatchSource = (NodeIndex, ShardId, FeedPosition);

/// The pub/sub state for one node. It survives reconnects.
#[derive(Debug, Default)]
pub struct HubLink {
    /// The connection number, incremented on each connect.
    pub(super) number: u64,
    /// The time from which the node is fully eligible as a relay.
    pub(super) seasoned_at: Moment,
    /// The position reached in the node's relay feed, and whether it still has to be confirmed.
    position: FeedPosition,
    owes_confirmation: bool,
    synced: u64,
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
    /// Whether any client has used pub/sub.
    pub is_joined: bool,
    shards: BTreeMap<ShardId, ShardFeed>,
    /// The last sequence number of each publisher's lane, and when it arrived.
    publishers: BTreeMap<(SessionId, u8), (u64, Moment)>,
    last_sync: u64,
    syncing: VecDeque<(u64, Recipient)>,
}

impl Feeds {
    /// Deduplicates relayed messages. This works because all relays forward a lane's messages in order.
    fn is_new(&mut self, lane: (SessionId, u8), sequence: u64, now: Moment) -> bool {
        if planted::is(Bug::RepeatsDelivered) {
            self.publishers.remove(&lane);
        }
        match self.publishers.get(&lane) {
            Some((last, _)) if *last >= sequence => return false,
            Some(_) => {}
            None => self.publishers.retain(|_, (_, heard)| now.since(*heard) < PUBLISHER_KEPT),
        }
        self.publishers.insert(lane, (sequence, now));
        true
    }
}

impl Frontend<RaftShards> {
    /// Registers for pub/sub with all nodes, on first use.
    pub(super) fn join_hubs(&mut self) {
        if !std::mem::replace(&mut self.backend.messages.feeds.is_joined, true) {
            (0..self.backend.links.len() as u32).for_each(|node| self.join_hub(NodeIndex(node), None));
            self.follow_shards(true);
        }
    }

    /// Restores the pub/sub state on a new node connection.
    pub(in crate::proxy::raft) fn greet_hub(&mut self, node: NodeIndex) {
        let hub = &mut self.backend.links[node.at()].hub;
        // A starting worker connects to the nodes that the other workers already use.
        let is_starting = hub.number == 0 && self.now.since(self.backend.messages.started) < SEASONING;
        hub.seasoned_at = if is_starting { self.now } else { self.now + SEASONING };
        (hub.number, hub.synced, hub.owes_confirmation) = (hub.number + 1, 0, false);
        if self.backend.messages.feeds.is_joined {
            let position = hub.position;
            self.join_hub(node, Some(position));
            self.follow_shards(false);
            self.tell_hub(node, ToHub::Sync { number: self.backend.messages.feeds.last_sync });
        }
    }

    fn join_hub(&mut self, node: NodeIndex, after: Option<FeedPosition>) {
        let number = self.backend.links[node.at()].hub.number;
        self.tell_hub(node, ToHub::Join { session: self.settings.session, number });
        let topics = std::mem::take(&mut self.backend.messages.topics);
        for kind in TopicKind::ALL {
            for (name, clients) in topics.all(kind) {
                self.tell_hub(node, ToHub::Topic { kind, name, clients: clients.len() as u32 });
            }
        }
        self.backend.messages.topics = topics;
        self.tell_hub(node, ToHub::Follow { feed: RELAY, after });
    }

    /// Sends a frame to a node if it is connected. Otherwise the node gets the full state when it reconnects.
    pub(super) fn tell_hub(&mut self, node: NodeIndex, frame: ToHub<'_>) {
        let link = &mut self.backend.links[node.at()];
        if link.stage == Stage::Open {
            link.outbox.put_with(|out| frame.frame(out));
            self.mark_node(node);
        }
    }

    pub(super) fn tell_hubs(&mut self, frame: ToHub<'_>) {
        (0..self.backend.links.len() as u32).for_each(|node| self.tell_hub(NodeIndex(node), frame));
    }

    /// Follows each shard's feed at its current leader. `is_first` means that there were no subscribers before, so no history is needed.
    pub(super) fn follow_shards(&mut self, is_first: bool) {
        for at in 0..self.backend.routing.shards().len() {
            let RaftShards { routing, links, messages, .. } = &mut self.backend;
            let (shard, feeds) = (&routing.shards()[at], &mut messages.feeds.shards);
            let is_open = |node: NodeIndex| links[node.at()].stage == Stage::Open;
            if shard.standing == Standing::Retired {
                // A retired shard's last notifications are lost, unless its feed was followed to the end.
                let Some(own) = feeds.get_mut(&shard.id) else { continue };
                let broken = own.followed.take().filter(|(node, number, _)| {
                    !is_open(*node) && routing.node(*node).listed || links[node.at()].hub.number != *number
                });
                if let Some(node) = own.unreached.take().or(broken.map(|(node, ..)| node)) {
                    NoticeKind::ALL.into_iter().for_each(|kind| self.take_gap(node, kind, Duration::ZERO));
                }
                continue;
            }
            if shard.id == RELAY {
                continue;
            }
            let (feed, own) = (shard.id, feeds.entry(shard.id).or_default());
            let leader = shard.leader.and_then(|leader| shard.replica(leader)).map(|replica| replica.node);
            let Some(node) = leader.filter(|node| is_open(*node)) else {
                if own.followed.is_none() {
                    let mut nodes = shard.replicas.iter().map(|replica| replica.node);
                    own.unreached = own.unreached.or_else(|| nodes.find(|node| !is_open(*node)));
                }
                continue;
            };
            own.unreached = None;
            let before = own.followed.replace((node, links[node.at()].hub.number, shard.term));
            if before != own.followed {
                let after = (!is_first).then_some(own.position);
                before.into_iter().for_each(|(node, ..)| self.tell_hub(node, ToHub::Unfollow { feed }));
                self.tell_hub(node, ToHub::Follow { feed, after });
            }
        }
    }

    pub(super) fn take_batch(&mut self, source @ (node, feed, position): BatchSource, age: Duration, batch: &[u8]) {
        let feeds = &mut self.backend.messages.feeds;
        let is_new = if feed == RELAY {
            let hub = &mut self.backend.links[node.at()].hub;
            (hub.position, hub.owes_confirmation) = (position, true);
            let Some(Notice::Publisher { session, lane, sequence }) = notices(batch).next() else { return };
            feeds.is_new((session, lane), sequence, self.now)
        } else {
            let known = &mut feeds.shards.entry(feed).or_default().position;
            std::mem::replace(known, position.max(*known)) < position
        };
        if is_new && !batch.is_empty() {
            self.follow_parameters();
            self.deliver_messages(node, batch, age);
            self.invalidate(source, batch);
        }
    }

    /// The latest time at which an event of this age can have happened. The age comes from another machine's clock, which may run faster.
    pub(super) fn latest_moment_of(&self, age: Duration) -> Moment {
        self.now - (age - age / 512)
    }

    /// Confirms the position in a node's relay feed, once for all batches that arrived together.
    #[inline]
    pub(in crate::proxy::raft) fn confirm_to_hub(&mut self, node: NodeIndex) {
        let hub = &mut self.backend.links[node.at()].hub;
        if std::mem::take(&mut hub.owes_confirmation) {
            let index = hub.position.index;
            self.tell_hub(node, ToHub::Confirm { index });
        }
    }

    /// Makes `recipient` wait until each node knows all topics or is disconnected. After a reconnect, a node replays what was missed.
    pub(super) fn sync_hubs(&mut self, recipient: Recipient) {
        let feeds = &mut self.backend.messages.feeds;
        feeds.last_sync += 1;
        let number = feeds.last_sync;
        feeds.syncing.push_back((number, recipient));
        self.tell_hubs(ToHub::Sync { number });
        self.answer_synced();
    }

    pub(super) fn take_synced(&mut self, node: NodeIndex, number: u64) {
        self.backend.links[node.at()].hub.synced = number;
        self.answer_synced();
    }

    pub(super) fn answer_synced(&mut self) {
        // Also wait for a starting worker's first connection attempt, or `PUBLISH` would not count the subscriber.
        let counts = |link: &Link, is_listed| {
            link.stage == Stage::Open || is_listed && link.hub.number == 0 && link.health.failures() == 0
        };
        let links = self.backend.links.iter().zip(self.backend.routing.nodes());
        let mut slowest = links.filter(|(link, node)| counts(link, node.listed)).map(|(link, _)| link.hub.synced).min();
        if planted::is(Bug::SubscribedUnheard) {
            slowest = None;
        }
        while let Some(&(number, recipient)) = self.backend.messages.feeds.syncing.front()
            && slowest.is_none_or(|synced| synced >= number)
        {
            self.backend.messages.feeds.syncing.pop_front();
            self.fill(recipient, &[]);
        }
    }
}
