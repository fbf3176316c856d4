//! Feeds: the connections that receive pub/sub messages. There is one per worker and group, while there are subscribers.
//!
//! Feeds use RESP2, which all servers support, and connect to the leader, because `PUBLISH` goes there. Each message is copied to its
//! subscribers without being re-encoded for RESP3.
//!
//! Missed messages cannot be fetched again. So when a feed resumes after an outage, its existing subscribers are disconnected, as they
//! would be if a plain server failed. Client libraries resubscribe, and applications that care about the gap find out about it.

use std::collections::{BTreeSet, VecDeque};
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::RedisShards;
use super::group::first_line;
use super::link::Use;
use super::subscriptions::SubscriptionKind;
use crate::frontend::connection::pushes::UNREAD_BYTES_MAX;
use crate::frontend::{ClientId, Frontend};
use crate::net::Moment;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::write_array;
use crate::proxy::raft::LinkError;

/// A feed that is idle for this long is sent a `PING`, and is closed if no reply arrives within the same time.
const QUIET_MAX: Duration = Duration::from_secs(10);
/// A feed without subscribers is closed after this time.
const UNUSED_MAX: Duration = Duration::from_secs(60);

#[derive(Debug)]
pub struct Feed {
    shard: usize,
    link: usize,
    /// Whether the subscriptions have been sent to its server.
    is_open: bool,
    /// Its unanswered commands, in order.
    due: VecDeque<Asked>,
    /// When it was last sent a command, or used.
    asked: Moment,
}

/// A command that was sent on a feed.
#[derive(Debug)]
struct Asked {
    number: u64,
    /// The topic, if it is a subscribe command.
    topic: Option<(SubscriptionKind, Arc<[u8]>)>,
}

impl Frontend<RedisShards> {
    /// Opens the missing feeds. Returns the groups that currently refuse connections.
    pub(super) fn open_feeds(&mut self) -> Vec<usize> {
        let mut refused = Vec::new();
        for shard in self.backend.order.clone() {
            let leader = self.reachable_leader(shard);
            let Some(leader) =
                leader.filter(|_| self.backend.subscriptions.feeds.iter().all(|feed| feed.shard != shard))
            else {
                continue;
            };
            if self.may_open(leader, false) {
                let link = self.open_link(leader, Use::Feed, false);
                let (is_open, due, asked) = (false, VecDeque::new(), self.now);
                self.backend.subscriptions.feeds.push(Feed { shard, link, is_open, due, asked });
            } else {
                refused.push(shard);
            }
        }
        refused
    }

    /// The leader of a group, unless it cannot be reached or hangs.
    fn reachable_leader(&self, shard: usize) -> Option<usize> {
        let is_reachable =
            |leader: &usize| !self.backend.servers[*leader].silent && self.lane_of(*leader, false).is_some();
        self.backend.shards[shard].leader.filter(is_reachable)
    }

    /// Whether one group, or every group that can be published to, has answered its commands up to `number`. A group without a leader is
    /// waited for only briefly.
    pub(super) fn is_heard(&self, shard: Option<usize>, number: u64, since: Moment) -> bool {
        let (mut is_heard, only) = (false, shard);
        for shard in self.backend.order.iter().filter(|shard| only.is_none_or(|only| only == **shard)) {
            match self.backend.subscriptions.feeds.iter().find(|feed| feed.shard == *shard) {
                Some(feed) if feed.is_open && feed.due.front().is_none_or(|asked| asked.number > number) => {
                    is_heard = true
                }
                Some(_) => return false,
                None if self.reachable_leader(*shard).is_some() => return false,
                None if self.is_beginning() || self.now.since(since) < self.settings.health.connect_max => {
                    return false;
                }
                None => {}
            }
        }
        is_heard
    }

    /// Subscribes to or unsubscribes from a topic in the groups that have it.
    pub(super) fn tell_feeds(&mut self, place: u32, listen: bool) {
        self.backend.subscriptions.number += 1;
        let subscriptions = &mut self.backend.subscriptions;
        let (topic, number) = (&subscriptions.topics[place as usize], subscriptions.number);
        let [begin, end] = topic.kind.words();
        let (word, name) = (if listen { begin } else { end }, topic.name.clone());
        let asked = listen.then(|| (topic.kind, name.clone()));
        let feeds = subscriptions.feeds.iter().enumerate().filter(|(_, feed)| feed.is_open && topic.is_of(feed.shard));
        for feed in feeds.map(|(feed, _)| feed).collect::<Vec<_>>() {
            self.ask_feed(feed, &[word.as_bytes(), &name], Asked { number, topic: asked.clone() });
        }
    }

    /// Sends a `PING` on each open feed. Returns its number.
    pub(super) fn ping_feeds(&mut self) -> u64 {
        self.backend.subscriptions.number += 1;
        let number = self.backend.subscriptions.number;
        for at in 0..self.backend.subscriptions.feeds.len() {
            if self.backend.subscriptions.feeds[at].is_open {
                self.ask_feed(at, &[b"PING"], Asked { number, topic: None });
            }
        }
        number
    }

    /// Whether the remaining feeds have answered all commands up to `number`.
    pub(super) fn have_feeds_answered(&self, number: u64) -> bool {
        self.backend.subscriptions.feeds.iter().all(|feed| feed.due.front().is_none_or(|asked| asked.number > number))
    }

    fn ask_feed(&mut self, feed: usize, words: &[&[u8]], asked: Asked) {
        let feed = &mut self.backend.subscriptions.feeds[feed];
        if feed.due.is_empty() {
            feed.asked = self.now;
        }
        feed.due.push_back(asked);
        let link = feed.link;
        self.backend.links[link].outbox.put_with(|out| write_array(out, words.iter().copied()));
        self.mark_link(link);
    }

    /// Sends all subscriptions on a newly opened feed.
    pub(super) fn begin_feed(&mut self, link: usize) {
        let Some(at) = self.backend.subscriptions.feeds.iter().position(|feed| feed.link == link) else { return };
        let shard = self.backend.subscriptions.feeds[at].shard;
        self.end_gaps(shard);
        self.backend.subscriptions.feeds[at].is_open = true;
        let topics =
            self.backend.subscriptions.topics.iter().map(|(_, topic)| topic).filter(|topic| topic.is_of(shard));
        let wanted: Vec<(SubscriptionKind, Arc<[u8]>)> = topics.map(|topic| (topic.kind, topic.name.clone())).collect();
        for (kind, name) in wanted {
            // Number 0 makes every pending subscribe request wait for this.
            let asked = Asked { number: 0, topic: Some((kind, name.clone())) };
            self.ask_feed(at, &[kind.words()[0].as_bytes(), &name], asked);
        }
        self.answer_subscribers();
    }

    /// Disconnects the subscribers of a group whose feed was down, because they may have missed messages.
    fn end_gaps(&mut self, shard: usize) {
        let topics = self.backend.subscriptions.topics.iter().filter(|(_, topic)| topic.is_of(shard));
        let listeners: BTreeSet<ClientId> = topics.flat_map(|(_, topic)| &topic.clients).copied().collect();
        if !listeners.is_empty() {
            let (shard, clients) = (&self.backend.shards[shard].config.name, listeners.len());
            tracing::warn!(%shard, clients, "messages may have been missed: disconnecting subscribers so that they resubscribe");
        }
        self.stats.listeners_dismissed.add(listeners.len() as u64);
        listeners.into_iter().for_each(|client| self.close_client(client));
    }

    /// Removes a feed whose connection was lost.
    pub(super) fn lose_feed(&mut self, link: usize) {
        self.backend.subscriptions.feeds.retain(|feed| feed.link != link);
    }

    /// Handles input that is not the reply to a request.
    pub(super) fn take_message(&mut self, link: usize, body: &[u8], shared: Option<&Bytes>) -> Result<(), LinkError> {
        if self.backend.links[link].usage != Use::Feed {
            // An unsolicited error is the server's reason for closing the connection.
            let reason = if is_error(body) { first_line(body) } else { "it answered what nobody asked".to_owned() };
            return Err(LinkError::Socket(reason));
        }
        let Some((word, name)) = head(body) else { return self.take_confirmation(link, body) };
        let kind = match word {
            b"message" => SubscriptionKind::Channel,
            b"pmessage" => SubscriptionKind::Pattern,
            b"smessage" => SubscriptionKind::Sharded,
            _ => return self.take_confirmation(link, body),
        };
        // Messages may still be in flight after the last unsubscribe.
        let Some(topic) = self.backend.subscriptions.find(kind, name) else { return Ok(()) };
        let clients = std::mem::take(&mut self.backend.subscriptions.topics[topic as usize].clients);
        self.stats.messages.add(clients.len() as u64);
        let mut slow = Vec::new();
        for client in &clients {
            if self.clients.push(*client, body, shared, self.now) > UNREAD_BYTES_MAX {
                slow.push(*client);
            }
        }
        self.backend.subscriptions.topics[topic as usize].clients = clients;
        for client in slow {
            tracing::warn!(client = self.clients[client].serial, "client disconnected: it does not read its messages");
            self.stats.listeners_dismissed.add(1);
            self.close_client(client);
        }
        Ok(())
    }

    /// Handles the reply to a command on a feed.
    fn take_confirmation(&mut self, link: usize, body: &[u8]) -> Result<(), LinkError> {
        let subscriptions = &mut self.backend.subscriptions;
        let Some(feed) = subscriptions.feeds.iter_mut().find(|feed| feed.link == link) else { return Ok(()) };
        let Some(asked) = feed.due.pop_front() else {
            return Err(LinkError::Socket("it answered what nobody asked".to_owned()));
        };
        if let (b'-', Some((kind, name))) = (body[0], asked.topic)
            && let Some(topic) = subscriptions.find(kind, &name)
        {
            subscriptions.topics[topic as usize].refusal = Some(first_line(body));
        }
        self.answer_subscribers();
        Ok(())
    }

    /// Whether a hung server delays subscribe requests. They proceed once its feed is dropped, and are disconnected when the feed resumes.
    fn holds_up(&self, feed: &Feed, quiet: Duration) -> bool {
        quiet >= self.settings.health.connect_max && self.is_hung(feed)
    }

    fn is_hung(&self, feed: &Feed) -> bool {
        self.backend.servers[self.backend.links[feed.link].server].silent
    }

    /// Periodic work: opens, pings and closes feeds, and times out subscribe requests.
    pub(super) fn tend_feeds(&mut self) {
        let subscriptions = &self.backend.subscriptions;
        self.stats.subscriptions.set(subscriptions.topics.len() as u64);
        if subscriptions.topics.is_empty() && subscriptions.feeds.is_empty() {
            return;
        }
        if !subscriptions.topics.is_empty() {
            let refused = self.open_feeds();
            refused.into_iter().for_each(|shard| self.end_gaps(shard));
            self.answer_subscribers();
            self.expire_subscribers();
        }
        let is_unused = self.backend.subscriptions.topics.is_empty();
        let mut ended = Vec::new();
        for at in 0..self.backend.subscriptions.feeds.len() {
            let feed = &self.backend.subscriptions.feeds[at];
            let heard = self.backend.links[feed.link].heard.max(feed.asked);
            match (feed.due.is_empty(), self.now.since(heard)) {
                _ if !feed.is_open && self.is_hung(feed) => ended.push((feed.link, LinkError::Silent)),
                _ if !feed.is_open => {}
                (true, quiet) if is_unused && quiet >= UNUSED_MAX => ended.push((feed.link, LinkError::Moved)),
                (true, quiet) if !is_unused && quiet >= QUIET_MAX => {
                    self.ask_feed(at, &[b"PING"], Asked { number: 0, topic: None });
                }
                (false, quiet) if quiet >= QUIET_MAX || self.holds_up(feed, quiet) => {
                    ended.push((feed.link, LinkError::Silent));
                }
                _ => {}
            }
        }
        ended.into_iter().for_each(|(link, reason)| self.give_up_link(link, &reason));
    }
}

/// The first two strings of an array: the message type, and the channel or pattern.
fn head(message: &[u8]) -> Option<(&[u8], &[u8])> {
    let mut rest = message.strip_prefix(b"*")?;
    rest = &rest[memchr::memchr(b'\n', rest)? + 1..];
    let word = string(&mut rest)?;
    Some((word, string(&mut rest)?))
}

fn string<'a>(rest: &mut &'a [u8]) -> Option<&'a [u8]> {
    let bytes = rest.strip_prefix(b"$")?;
    let line_end = memchr::memchr(b'\r', bytes)?;
    let length = usize::try_from(parse_i64(&bytes[..line_end])?).ok()?;
    let (text, after) = bytes.get(line_end + 2..)?.split_at_checked(length)?;
    *rest = after.get(2..)?;
    Some(text)
}
