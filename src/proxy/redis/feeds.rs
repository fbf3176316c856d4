//! Feeds: the connections that receive pub/sub messages. A worker has them for each group while there are subscribers.
//!
//! A server counts connections, so a topic with n subscribers is subscribed to on the feeds of the first n *ranks*. Only the feed of rank 0
//! delivers messages, which keeps them in order. With `--share-subscriptions`, there are no others.
//!
//! Feeds use RESP2, which all servers support, and connect to the leader, because `PUBLISH` goes there. Each message is copied to its
//! subscribers without being re-encoded for RESP3.
//!
//! Missed messages cannot be fetched again. So when a feed resumes after an outage, its existing subscribers are disconnected, as they
//! would be if a plain server failed. Client libraries resubscribe, and applications that care about the gap find out about it.

use std::collections::{BTreeMap, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use super::group::Server;
use super::link::Links;
use super::subscriptions::SubscriptionKind;
use crate::net::Moment;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::write_array;
use crate::proxy::leaders::LinkError;
use crate::proxy::process::Env;

/// A feed that is idle for this long is sent a `PING`, and is closed if no reply arrives within the same time.
const QUIET_MAX: Duration = Duration::from_secs(10);
/// A feed without subscribers is closed after this time.
const UNUSED_MAX: Duration = Duration::from_secs(60);

/// A channel or pattern, and its namespace.
pub type TopicName = (SubscriptionKind, Arc<[u8]>);

/// A worker's feeds. Their commands are numbered, so that a request can wait until the servers have answered all commands up to its own.
#[derive(Debug, Default)]
pub struct Feeds {
    by_link: BTreeMap<usize, Feed>,
    /// The links of each group, by rank.
    links: BTreeMap<usize, Vec<Option<usize>>>,
    /// The number of the last command.
    number: u64,
}

#[derive(Debug)]
struct Feed {
    shard: usize,
    rank: usize,
    link: usize,
    /// Whether the subscriptions have been sent to its server.
    is_open: bool,
    /// The numbers of its unanswered commands, in order, with the topic of each subscribe command.
    due: VecDeque<(u64, Option<TopicName>)>,
    /// When it was last sent a command, or used.
    asked: Moment,
}

impl Feed {
    fn send(&mut self, words: &[&[u8]], due: (u64, Option<TopicName>), links: &mut Links, now: Moment) {
        if self.due.is_empty() {
            self.asked = now;
        }
        self.due.push_back(due);
        links.writer(self.link).outbox.put_with(|out| write_array(out, words.iter().copied()));
    }

    fn has_answered(&self, number: u64) -> bool {
        self.due.front().is_none_or(|(oldest, _)| *oldest > number)
    }
}

impl Feeds {
    pub fn add(&mut self, shard: usize, rank: usize, link: usize, now: Moment) {
        let links = self.links.entry(shard).or_default();
        links.resize(links.len().max(rank + 1), None);
        assert!(links[rank].replace(link).is_none(), "a group has one feed of each rank");
        self.by_link.insert(link, Feed { shard, rank, link, is_open: false, due: VecDeque::new(), asked: now });
    }

    /// Removes a feed whose connection was lost.
    pub fn remove(&mut self, link: usize) {
        if let Some(feed) = self.by_link.remove(&link) {
            self.links.entry(feed.shard).or_default()[feed.rank] = None;
        }
    }

    /// The ranks below `ranks` at which a group has no feed.
    pub fn missing(&self, shard: usize, ranks: usize) -> Vec<usize> {
        let links = self.links.get(&shard).map_or(&[][..], Vec::as_slice);
        (0..ranks).filter(|rank| links.get(*rank).is_none_or(Option::is_none)).collect()
    }

    /// The group and the rank of a feed.
    pub fn place_of(&self, link: usize) -> Option<(usize, usize)> {
        self.by_link.get(&link).map(|feed| (feed.shard, feed.rank))
    }

    pub const fn last_number(&self) -> u64 {
        self.number
    }

    /// Whether a feed is open and has answered its commands up to `number`. `None` if there is no such feed.
    pub fn has_confirmed(&self, shard: usize, rank: usize, number: u64) -> Option<bool> {
        let link = self.links.get(&shard)?.get(rank)?.as_ref()?;
        self.by_link.get(link).map(|feed| feed.is_open && feed.has_answered(number))
    }

    /// Whether the remaining feeds that deliver messages have answered all commands up to `number`.
    pub fn have_answered(&self, number: u64) -> bool {
        self.links.values().filter_map(|links| links[0]).all(|link| self.by_link[&link].has_answered(number))
    }

    /// Starts a newly connected feed with these subscriptions.
    pub fn begin<'a>(
        &mut self,
        link: usize,
        topics: impl Iterator<Item = &'a TopicName>,
        links: &mut Links,
        now: Moment,
    ) {
        let Some(feed) = self.by_link.get_mut(&link) else { return };
        feed.is_open = true;
        for topic @ (kind, name) in topics {
            // Number 0 makes every pending subscribe request wait for this.
            feed.send(&[kind.words()[0].as_bytes(), name], (0, Some(topic.clone())), links, now);
        }
    }

    /// Subscribes to or unsubscribes from a topic at one rank, in `only` one group or in all.
    pub fn change(
        &mut self,
        topic: &TopicName,
        place: (Option<usize>, usize),
        subscribe: bool,
        links: &mut Links,
        now: Moment,
    ) {
        let words = [topic.0.words()[usize::from(!subscribe)].as_bytes(), &topic.1];
        self.send(&words, subscribe.then_some(topic), place, links, now);
    }

    /// Sends a `PING` on each open feed that delivers messages. Returns its number.
    pub fn ping(&mut self, links: &mut Links, now: Moment) -> u64 {
        self.send(&[b"PING"], None, (None, 0), links, now);
        self.number
    }

    fn send(
        &mut self,
        words: &[&[u8]],
        topic: Option<&TopicName>,
        (only, rank): (Option<usize>, usize),
        links: &mut Links,
        now: Moment,
    ) {
        self.number += 1;
        let groups = self.links.iter().filter(|(shard, _)| only.is_none_or(|only| only == **shard));
        for link in groups.filter_map(|(_, by_rank)| *by_rank.get(rank)?) {
            if let Some(feed) = self.by_link.get_mut(&link).filter(|feed| feed.is_open) {
                feed.send(words, (self.number, topic.cloned()), links, now);
            }
        }
    }

    /// Handles the reply to a feed's oldest command. Returns the topic, if that was a subscribe command.
    pub fn receive_reply(&mut self, link: usize) -> Result<Option<TopicName>, LinkError> {
        let Some(feed) = self.by_link.get_mut(&link) else { return Ok(None) };
        let unsolicited = || LinkError::Socket("it sent an unsolicited reply".to_owned());
        feed.due.pop_front().map(|(_, topic)| topic).ok_or_else(unsolicited)
    }

    /// Pings idle feeds. Returns the connections to close: those that hang, and after a while those of unused ranks.
    pub fn tick(
        &mut self,
        used_ranks: usize,
        links: &mut Links,
        servers: &[Server],
        env: &Env,
    ) -> Vec<(usize, LinkError)> {
        let mut ended = Vec::new();
        for feed in self.by_link.values_mut() {
            let is_unused = feed.rank >= used_ranks;
            let link = &links[feed.link];
            let (is_hung, quiet) = (servers[link.server].silent, env.now().since(link.heard.max(feed.asked)));
            // A hung server delays subscribe requests. They proceed once its feed is dropped, and are disconnected when it resumes.
            let is_overdue = quiet >= QUIET_MAX || is_hung && quiet >= env.settings().health.connect_max;
            match (feed.is_open, feed.due.is_empty()) {
                (false, _) if is_hung => ended.push((feed.link, LinkError::Silent)),
                (true, true) if is_unused && quiet >= UNUSED_MAX => ended.push((feed.link, LinkError::Moved)),
                (true, true) if !is_unused && quiet >= QUIET_MAX => feed.send(&[b"PING"], (0, None), links, env.now()),
                (true, false) if is_overdue => ended.push((feed.link, LinkError::Silent)),
                _ => {}
            }
        }
        ended
    }
}

/// The kind and name of the subscription that a message belongs to. `None` if it is the reply to a command.
pub fn parse_message(message: &[u8]) -> Option<(SubscriptionKind, &[u8])> {
    let mut rest = message.strip_prefix(b"*")?;
    rest = &rest[memchr::memchr(b'\n', rest)? + 1..];
    let kind = match string(&mut rest)? {
        b"message" => SubscriptionKind::Channel,
        b"pmessage" => SubscriptionKind::Pattern,
        b"smessage" => SubscriptionKind::Sharded,
        _ => return None,
    };
    Some((kind, string(&mut rest)?))
}

/// The channel and the body of a message.
pub fn message_parts(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = &message[memchr::memchr(b'\n', message)? + 1..];
    if string(&mut rest)? == b"pmessage" {
        string(&mut rest)?;
    }
    Some((string(&mut rest)?, string(&mut rest)?))
}

fn string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let bytes = rest.strip_prefix(b"$")?;
    let line_end = memchr::memchr(b'\r', bytes)?;
    let length = usize::try_from(parse_i64(&bytes[..line_end])?).ok()?;
    let (text, after) = bytes.get(line_end + 2..)?.split_at_checked(length)?;
    *rest = after.get(2..)?;
    Some(text)
}
