//! The node's pub/sub hub, which routes messages and notifications to subscribers (docs/internals/messages.md). It uses no sockets or
//! clocks.
//!
//! Proxy workers join, register their clients' subscriptions, and follow feeds: one per local shard, with the notifications from its log,
//! and one with the messages that this node relays (`relay`). None of this is replicated or persisted.
//!
//! Invariant: a worker that follows a feed receives all notifications for its topics in feed order, or is told that there is a gap.

mod allowances;
mod feed;
mod relay;
#[cfg(test)]
mod tests;

use std::collections::BTreeMap;
use std::time::Duration;

use self::allowances::Allowances;
use self::feed::{KeptBatch, NodeFeed};
use self::relay::{Relay, Unconfirmed};
use crate::keyspace::Recording;
use crate::net::Moment;
use crate::node::memory::reclaiming::Reclaiming;
use crate::planted::{self, Bug};
use crate::protocol::internal::frame::FrameError;
use crate::protocol::internal::pubsub::{
    FeedPosition, FromHub, Notice, NoticeKind, RELAY, ToHub, TopicKind, Topics, event_messages, notices, topic_bytes,
};
use crate::reclaim::Reclaim;
use crate::topology::{LogIndex, LogTime, SessionId, ShardId};

/// How long after its last heartbeat a disconnected worker is still expected to reconnect.
const AWAY_MAX: Duration = Duration::from_secs(30);
/// The interval for discarding expired data.
const TRIM_EVERY: Duration = Duration::from_secs(1);
/// How many subscriptions of departed workers are freed in one turn.
const FREED_AT_ONCE: usize = 2000;

/// The workers' connections, addressed by their IDs.
pub trait Outlets {
    /// Appends a frame.
    fn send(&mut self, key: u32, frame: FromHub<'_>);
    /// Whether the connection's send queue is too full for large frames (backpressure).
    fn is_clogged(&self, key: u32) -> bool;
}

/// How far a replica has applied its log.
#[derive(Clone, Copy, Debug)]
pub struct LogProgress {
    pub shard: ShardId,
    /// The last fully applied entry.
    pub applied: LogIndex,
    /// Whether the shard cannot have produced any notification up to there.
    pub is_unused: bool,
    /// Whether the shard has given up all its slots for good, so that no notification follows.
    pub is_drained: bool,
}

/// A proxy worker that has joined the hub.
struct Listener {
    session: SessionId,
    /// The sequence number of the worker's connection. A higher one replaces a lower one.
    number: u64,
    heard: Moment,
    unconfirmed: Option<Unconfirmed>,
    /// Whether a batch was dropped because the worker was not reading.
    has_missed: bool,
    /// Whether it was sent logged messages that no receipt covers yet.
    has_logged_messages: bool,
}

/// A node's pub/sub state.
#[derive(Default)]
pub struct Hub {
    /// The connected workers, by connection key.
    listeners: BTreeMap<u32, Listener>,
    /// Disconnected workers, each with the kinds of notification still recorded for it.
    away: Vec<(Listener, Recording)>,
    /// Each worker's subscriptions, with the number of its subscribed clients.
    topics: Topics<u32>,
    feeds: BTreeMap<ShardId, NodeFeed>,
    relay: Relay,
    allowances: Allowances,
    recording: Recording,
    trimmed: Moment,
    reclaiming: Reclaiming,
    audience: Audience,
}

/// The workers that subscribe to a batch. Kept to reuse its allocations.
#[derive(Default)]
struct Audience {
    keys: Vec<u32>,
    channel: Vec<u8>,
}

impl LogProgress {
    const fn end(self) -> FeedPosition {
        FeedPosition { index: self.applied.0, part: u32::MAX }
    }
}

impl Audience {
    /// Finds the workers that subscribe to anything in a batch. Returns how many clients receive its messages.
    fn find(&mut self, topics: &Topics<u32>, batch: &[u8]) -> u64 {
        let (keys, mut clients) = (&mut self.keys, 0);
        keys.clear();
        let mut add = |key: &u32| {
            if let Err(at) = keys.binary_search(key) {
                keys.insert(at, *key);
            }
        };
        for notice in notices(batch) {
            match notice {
                Notice::Message { is_sharded, channel, .. } => {
                    for (_, workers) in topics.matching(is_sharded, channel) {
                        workers.keys().for_each(&mut add);
                        clients += u64::from(topics.clients(workers));
                    }
                }
                Notice::Event { database, name, key, .. } => {
                    event_messages((database, name, key), &mut self.channel, |_, channel, _| {
                        let all = topics.matching(false, channel).flat_map(|(_, all)| all.keys());
                        all.filter(|key| topics.has(TopicKind::Events, b"", **key)).for_each(&mut add);
                    });
                }
                Notice::EventsLost => topics.all(TopicKind::Events).flat_map(|(_, all)| all.keys()).for_each(&mut add),
                Notice::Changed { .. } | Notice::Flushed => {
                    let fits = |prefix| !matches!(notice, Notice::Changed { key, .. } if !key.starts_with(prefix));
                    let all = topics.all(TopicKind::Reads).chain(topics.all(TopicKind::Prefix));
                    all.filter(|(prefix, _)| fits(prefix)).flat_map(|(_, all)| all.keys()).for_each(&mut add);
                }
                Notice::Writer { .. } | Notice::Publisher { .. } => {}
            }
        }
        clients
    }
}

impl Hub {
    /// Handles a frame from the connection with this key. Fails if the frame is malformed.
    pub fn take(&mut self, key: u32, frame: ToHub<'_>, now: Moment, out: &mut dyn Outlets) -> Result<(), FrameError> {
        match frame {
            ToHub::Join { session, number } => self.join(key, session, number, now),
            // The worker has since opened a newer connection.
            _ if !self.listeners.contains_key(&key) => {}
            ToHub::Topic { kind, name, clients } => {
                // Workers that keep reconnecting must not add subscriptions faster than their old ones are freed.
                self.topics.free_departed(1);
                if kind.has_names() && self.topics.has(kind, name, key) != (clients > 0) {
                    self.allowances.count(key, topic_bytes(name), clients > 0);
                }
                match clients {
                    0 => self.topics.remove(kind, name, key),
                    _ => self.topics.insert(kind, name, key, clients),
                }
                self.review_recording();
            }
            ToHub::Follow { feed, after } => self.follow(key, feed, after, now, out),
            ToHub::Unfollow { feed } => _ = self.feeds.get_mut(&feed).map(|feed| feed.followers.remove(&key)),
            ToHub::Sync { number } => {
                self.heartbeat(key, now, out);
                out.send(key, FromHub::Synced { number });
            }
            ToHub::Relay { lane, sequence, age, request } => {
                self.relay((key, lane, sequence), request, age, now, out)?
            }
            ToHub::Confirm { index } => self.confirm(key, index, now),
        }
        Ok(())
    }

    /// Handles a worker's heartbeat. Sends it the positions of its feeds, from which it can resume on another node.
    pub fn heartbeat(&mut self, key: u32, now: Moment, out: &mut dyn Outlets) {
        self.allowances.send(key, self.topics.bytes(), out);
        let Some(listener) = self.listeners.get_mut(&key) else { return };
        listener.heard = now;
        listener.admit_gap(key, out);
        self.feeds.iter_mut().for_each(|(id, feed)| tell_end(*id, feed, key, out));
    }

    /// Called when a worker's connection has closed.
    pub fn leave(&mut self, key: u32) {
        self.allowances.forget(key);
        let Some(listener) = self.listeners.remove(&key) else { return };
        self.away.push((listener, recording_for(|kind| self.topics.count_of(kind, key) > 0)));
        self.topics.depart(key);
        self.topics.free_departed(FREED_AT_ONCE);
        self.feeds.values_mut().for_each(|feed| _ = feed.followers.remove(&key));
        self.relay.forget_sender(key);
    }

    /// Shrinks the replay buffers that are larger than the node's memory allows, and keeps them so.
    pub fn reclaim(&mut self, reclaiming: Reclaiming) {
        self.reclaiming = reclaiming;
        self.feeds.values_mut().for_each(|feed| feed.keep_within(reclaiming.kept_bytes_max()));
    }

    /// Called at each tick and after a worker's frames: answers publishers, and discards expired data.
    pub fn turn(&mut self, now: Moment, wall: LogTime, out: &mut dyn Outlets) {
        self.start_relay(now, wall);
        self.topics.free_departed(FREED_AT_ONCE);
        if now.since(self.trimmed) >= TRIM_EVERY {
            self.trimmed = now;
            self.feeds.values_mut().for_each(|feed| feed.trim(now));
            self.away.retain(|(listener, _)| now.since(listener.heard) < AWAY_MAX);
            self.review_recording();
        }
        self.answer_publishers(now, out);
    }

    /// Sets how much memory the subscriptions of all workers may take.
    pub const fn limit_topics(&mut self, bytes: Option<usize>) {
        self.allowances.limit(bytes);
    }

    pub const fn topics(&self) -> &Topics<u32> {
        &self.topics
    }

    /// Which notifications replicas must record.
    pub const fn recording(&self) -> Recording {
        self.recording
    }

    /// Called with the position from which a replica applies entries.
    pub fn resume(&mut self, progress: LogProgress, now: Moment) {
        let feed = self.feeds.entry(progress.shard).or_default();
        if feed.end != progress.end() {
            // The state came from a snapshot. The feed's followers resume at another leader, or report a gap if the shard is removed first.
            *feed = NodeFeed::default();
            feed.end = progress.end();
            let kinds = NoticeKind::ALL.into_iter().filter(|_| !progress.is_unused);
            kinds.for_each(|kind| feed.lose(kind, progress.end(), now));
        }
    }

    /// Advances a shard's feed after its replica has applied entries and published the notifications that it `recorded`.
    pub fn advance(&mut self, progress: LogProgress, mut recorded: Recording, now: Moment, out: &mut dyn Outlets) {
        if planted::is(Bug::FeedAdvancedAsRecorded) {
            recorded = self.recording;
        }
        let feed = self.feeds.entry(progress.shard).or_default();
        feed.end = progress.end();
        if progress.is_drained && !std::mem::replace(&mut feed.is_drained, true) {
            for (key, listener) in self.listeners.iter_mut().filter(|(key, _)| feed.followers.contains_key(key)) {
                listener.admit_gap(*key, out);
                out.send(*key, FromHub::Drained { feed: progress.shard });
            }
        }
        if progress.is_unused {
            return;
        }
        for (kind, is_recorded) in [(NoticeKind::Events, recorded.events), (NoticeKind::Changes, recorded.changes)] {
            if !is_recorded {
                feed.lose(kind, progress.end(), now);
            }
        }
        // Workers began to track keys while the entries were being applied, and their clients may have cached the old values (C5). Events
        // need no gap, because the writes were committed before the subscription.
        if self.recording.changes && !recorded.changes {
            let gap = || FromHub::Gap { kind: NoticeKind::Changes, age: Duration::ZERO };
            feed.followers.keys().for_each(|key| out.send(*key, gap()));
        }
    }

    /// Publishes the notifications of a log entry.
    pub fn tell(&mut self, shard: ShardId, position: FeedPosition, batch: &[u8], now: Moment, out: &mut dyn Outlets) {
        self.spread(shard, KeptBatch { position, came: now, age_then: Duration::ZERO, notices: batch.into() }, out);
    }

    /// Whether the worker on this connection tracks the keys that its clients read, for client-side caching.
    pub fn tracks_reads(&self, key: u32) -> bool {
        self.topics.count_of(TopicKind::Reads, key) > 0
    }

    /// Sends a batch to its subscribed followers, and retains it. Returns the number of subscribed clients; their workers are in
    /// `audience`.
    fn spread(&mut self, id: ShardId, batch: KeptBatch, out: &mut dyn Outlets) -> u64 {
        let feed = self.feeds.entry(id).or_default();
        let clients = self.audience.find(&self.topics, if feed.followers.is_empty() { &[] } else { &batch.notices });
        for key in &self.audience.keys {
            let (Some(told), Some(listener)) = (feed.followers.get_mut(key), self.listeners.get_mut(key)) else {
                continue;
            };
            if out.is_clogged(*key) {
                listener.has_missed = true;
                continue;
            }
            listener.admit_gap(*key, out);
            listener.has_logged_messages |= id != RELAY && clients > 0;
            *told = batch.position;
            out.send(*key, frame_of(id, &batch, batch.came));
        }
        feed.keep(batch, self.reclaiming);
        clients
    }

    fn join(&mut self, key: u32, session: SessionId, number: u64, now: Moment) {
        match self.listeners.iter().find(|(_, listener)| listener.session == session) {
            Some((_, known)) if known.number >= number => return,
            Some((older, _)) => self.leave(*older),
            None => {}
        }
        if self.topics.has_departed(key) {
            self.topics.free_departed(usize::MAX);
        }
        // Keep its entry in `away`, since its subscriptions may arrive in a later turn.
        let before = self.away.iter_mut().filter(|(listener, _)| listener.session == session);
        let unconfirmed = before.filter_map(|(listener, _)| listener.unconfirmed.take()).min();
        self.listeners.insert(
            key,
            Listener { session, number, heard: now, unconfirmed, has_missed: false, has_logged_messages: false },
        );
    }

    fn follow(&mut self, key: u32, id: ShardId, after: Option<FeedPosition>, now: Moment, out: &mut dyn Outlets) {
        if id == RELAY {
            // The worker has sent all its subscriptions by now.
            let listener = self.listeners.get_mut(&key).expect("it has joined");
            let session = listener.session;
            self.away
                .extract_if(.., |(earlier, _)| earlier.session == session)
                .for_each(|(earlier, _)| listener.inherit(&earlier));
        }
        let Some(feed) = self.feeds.get_mut(&id) else { return };
        let after = match after {
            Some(of_earlier_run) if id == RELAY && of_earlier_run.part != feed.end.part => FeedPosition::default(),
            after => after.unwrap_or(feed.end),
        };
        feed.gaps(after, now).for_each(|gap| out.send(key, gap));
        for batch in feed.after(after) {
            self.audience.find(&self.topics, &batch.notices);
            if self.audience.keys.contains(&key) {
                out.send(key, frame_of(id, batch, now));
            }
        }
        feed.followers.insert(key, FeedPosition::default());
        tell_end(id, feed, key, out);
        if feed.is_drained {
            out.send(key, FromHub::Drained { feed: id });
        }
    }

    fn review_recording(&mut self) {
        self.recording = recording_for(|kind| self.topics.listener_count(kind) > 0);
        for (_, wanted) in &self.away {
            self.recording.events |= wanted.events;
            self.recording.changes |= wanted.changes;
        }
    }
}

impl Listener {
    fn admit_gap(&mut self, key: u32, out: &mut dyn Outlets) {
        if std::mem::take(&mut self.has_missed) {
            NoticeKind::ALL.into_iter().for_each(|kind| out.send(key, FromHub::Gap { kind, age: Duration::ZERO }));
        }
    }
}

fn recording_for(is_wanted: impl Fn(TopicKind) -> bool) -> Recording {
    Recording {
        events: is_wanted(TopicKind::Events),
        changes: is_wanted(TopicKind::Reads) || is_wanted(TopicKind::Prefix),
    }
}

fn frame_of(feed: ShardId, batch: &KeptBatch, now: Moment) -> FromHub<'_> {
    FromHub::Batch {
        feed,
        position: batch.position,
        age: batch.age_then + now.since(batch.came),
        notices: &batch.notices,
    }
}

/// Sends a follower the feed's current position, unless it already has it.
fn tell_end(id: ShardId, feed: &mut NodeFeed, key: u32, out: &mut dyn Outlets) {
    if let Some(told) = feed.followers.get_mut(&key).filter(|told| **told < feed.end) {
        *told = feed.end;
        out.send(key, FromHub::Batch { feed: id, position: feed.end, age: Duration::ZERO, notices: &[] });
    }
}
