//! `PUBLISH` and `PUBSUB` at the node that relays them.
//!
//! A publisher is *answered* once the subscribed workers have its message, so that it cannot outrun them (backpressure). A hung worker is
//! not waited for. A message is *settled* once no worker can still miss it. Until then its sender keeps it, so this node may crash at any
//! time.
//!
//! An empty request asks for a *receipt*. It is answered once the workers have all messages so far, including those from shards' logs.

use std::collections::VecDeque;
use std::time::Duration;

use super::feed::KeptBatch;
use super::{Hub, Listener, Outlets};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, resolve};
use crate::protocol::glob;
use crate::protocol::internal::frame::FrameError;
use crate::protocol::internal::pubsub::KEPT;
use crate::protocol::internal::pubsub::{FeedPosition, FromHub, Notice, RELAY, TopicKind, Topics};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::LogTime;

/// How long publishers wait for a worker that acknowledges nothing.
const ACK_TIMEOUT: Duration = Duration::from_millis(100);
/// A worker that is silent for longer than a heartbeat interval may have subscriptions that this node does not know yet.
const QUIET: Duration = Duration::from_millis(800);
/// After startup a node cannot know which workers are missing, so it settles nothing for as long as it would wait for a disconnected one.
const YOUNG: Duration = KEPT;

/// The range of messages that a worker has not acknowledged.
#[derive(Clone, Copy, PartialEq, Eq, PartialOrd, Ord)]
pub struct Unconfirmed {
    first: u64,
    last: u64,
    /// Since when the worker has acknowledged nothing.
    since: Moment,
}

/// A request's origin: connection, lane and sequence number.
type Origin = (u32, u8, u64);

/// The relay's pending requests, each with the index of the last message that it waits for.
#[derive(Default)]
pub struct Relay {
    started: Option<Moment>,
    unanswered: VecDeque<(u64, Origin, RelayReply)>,
    unsettled: VecDeque<(u64, Origin)>,
    spans: Vec<Span>,
    scratch: Vec<u8>,
}

enum RelayReply {
    Clients(u64),
    Bytes(Vec<u8>),
}

impl Relay {
    pub fn forget_sender(&mut self, key: u32) {
        self.unanswered.retain(|(_, origin, _)| origin.0 != key);
        self.unsettled.retain(|(_, origin)| origin.0 != key);
    }
}

impl Listener {
    /// Takes over the messages that were relayed while this worker was sending its subscriptions.
    pub(super) fn inherit(&mut self, earlier: &Self) {
        if let Some(owed) = earlier.unconfirmed {
            let own = self.unconfirmed.unwrap_or(owed);
            self.unconfirmed = Some(Unconfirmed { last: own.last.max(owed.last), ..own.min(owed) });
        }
    }

    fn owe(&mut self, index: u64, since: Moment) {
        self.unconfirmed.get_or_insert(Unconfirmed { first: index, last: index, since }).last = index;
    }
}

impl Hub {
    /// Opens the relay's feed, unless it is open. The wall clock distinguishes this run of the node from others.
    pub fn start_relay(&mut self, now: Moment, wall: LogTime) {
        if self.relay.started.is_none() {
            self.relay.started = Some(now);
            self.feeds.entry(RELAY).or_default().end.part = (wall.get() as u32).max(1);
        }
    }

    pub(super) fn relay(
        &mut self,
        origin: Origin,
        request: &[u8],
        age: Duration,
        now: Moment,
        out: &mut dyn Outlets,
    ) -> Result<(), FrameError> {
        const MALFORMED: FrameError = FrameError::Malformed("relay");
        if request.is_empty() {
            self.ask_for_confirmations(now, out);
            let last = self.feeds[&RELAY].end.index;
            self.relay.unanswered.push_back((last, origin, RelayReply::Clients(0)));
            return Ok(());
        }
        parse_array(request, &mut self.relay.spans).map_err(|_| MALFORMED)?;
        let args = Args::new(request, &self.relay.spans);
        let spec = resolve(args).map_err(|_| MALFORMED)?;
        if !spec.publishes() {
            let reply = describe(&self.topics, spec.name, args).ok_or(MALFORMED)?;
            self.relay.unanswered.push_back((0, origin, RelayReply::Bytes(reply)));
            return Ok(());
        }
        let ((key, lane, sequence), mut notices) = (origin, Vec::with_capacity(request.len() + 32));
        Notice::Publisher { session: self.listeners[&key].session, lane, sequence }.append(&mut notices);
        let is_sharded = spec.id == CommandId::SPublish;
        Notice::Message { is_sharded, channel: args.get(1), body: args.get(2) }.append(&mut notices);
        let end = &mut self.feeds.entry(RELAY).or_default().end;
        end.index += 1;
        let position = *end;
        let clients = self.spread(RELAY, KeptBatch { position, came: now, age_then: age, notices }, out);
        for (key, listener) in &mut self.listeners {
            if now.since(listener.heard) > QUIET {
                listener.owe(position.index, listener.heard);
            } else if self.audience.keys.binary_search(key).is_ok() {
                listener.owe(position.index, now);
            }
        }
        self.away.iter_mut().for_each(|(listener, _)| listener.owe(position.index, listener.heard));
        self.relay.unanswered.push_back((position.index, origin, RelayReply::Clients(clients)));
        Ok(())
    }

    /// Workers confirm only the relay's feed. So those that were sent logged messages get an empty batch of it behind them.
    fn ask_for_confirmations(&mut self, now: Moment, out: &mut dyn Outlets) {
        let feed = self.feeds.entry(RELAY).or_default();
        let position = FeedPosition { index: feed.end.index + 1, ..feed.end };
        for (key, listener) in &mut self.listeners {
            if std::mem::take(&mut listener.has_logged_messages) && feed.followers.contains_key(key) {
                feed.end = position;
                listener.owe(position.index, now);
                out.send(*key, FromHub::Batch { feed: RELAY, position, age: Duration::ZERO, notices: &[] });
            }
        }
    }

    pub(super) fn confirm(&mut self, key: u32, index: u64, now: Moment) {
        let Some(listener) = self.listeners.get_mut(&key) else { return };
        let left = listener.unconfirmed.filter(|it| it.last > index);
        listener.unconfirmed = left.map(|it| Unconfirmed { first: it.first.max(index + 1), since: now, ..it });
    }

    pub(super) fn answer_publishers(&mut self, now: Moment, out: &mut dyn Outlets) {
        if self.relay.unanswered.is_empty() && self.relay.unsettled.is_empty() {
            return;
        }
        let connected = || self.listeners.values().filter_map(|listener| listener.unconfirmed);
        let awaited = connected().filter(|it| now.since(it.since) < ACK_TIMEOUT).map(|it| it.first).min();
        let lacking = connected().chain(self.away.iter().filter_map(|(listener, _)| listener.unconfirmed));
        let is_young = self.relay.started.is_none_or(|started| now.since(started) < YOUNG);
        let mut lacked = if is_young { Some(0) } else { lacking.map(|it| it.first).min() };
        if planted::is(Bug::SettledUnconfirmed) {
            lacked = None;
        }
        let dropped = self.feeds[&RELAY].dropped_index();
        let settles = |index: u64| index <= dropped || lacked.is_none_or(|first| index < first);
        let Relay { unanswered, unsettled, scratch, .. } = &mut self.relay;
        let due = unsettled.iter().take_while(|(index, _)| settles(*index)).count();
        for (_, (key, lane, sequence)) in unsettled.drain(..due) {
            out.send(key, FromHub::Settled { lane, sequence });
        }
        let due = unanswered.iter().take_while(|(index, ..)| awaited.is_none_or(|first| *index < first)).count();
        for (index, origin @ (key, lane, sequence), reply) in unanswered.drain(..due) {
            let is_settled = unsettled.is_empty() && settles(index);
            unsettled.extend((!is_settled).then_some((index, origin)));
            let reply = match &reply {
                RelayReply::Bytes(bytes) => bytes,
                RelayReply::Clients(count) => {
                    scratch.clear();
                    ReplyWriter::new(scratch, false).integer(*count as i64);
                    &*scratch
                }
            };
            out.send(key, FromHub::Relayed { lane, sequence, is_settled, reply });
        }
    }
}

/// The reply to a subcommand of `PUBSUB`, which is the same in both versions of RESP.
fn describe(topics: &Topics<u32>, name: &str, args: Args<'_>) -> Option<Vec<u8>> {
    let name = name.strip_prefix("pubsub|")?;
    let (kind, name) = name.strip_prefix("shard").map_or((TopicKind::Channel, name), |rest| (TopicKind::Sharded, rest));
    let in_use = |kind| topics.all(kind).filter(|(_, workers)| topics.clients(workers) > 0);
    let mut bytes = Vec::new();
    let mut reply = ReplyWriter::new(&mut bytes, false);
    match name {
        "channels" => {
            let matcher = args.from(2).next().map(glob::Matcher::new);
            let fits = |channel: &&[u8]| matcher.as_ref().is_none_or(|matcher| matcher.matches(channel));
            let channels: Vec<&[u8]> = in_use(kind).map(|(channel, _)| channel).filter(fits).collect();
            if let Some(Err(error)) = matcher.as_ref().map(glob::Matcher::finish) {
                reply.error(error);
                return Some(bytes);
            }
            reply.array(channels.len());
            channels.into_iter().for_each(|channel| reply.bulk(channel));
        }
        "numsub" => {
            reply.array(2 * (args.len() - 2));
            for channel in args.from(2) {
                reply.bulk(channel);
                reply.integer(topics.listeners(kind, channel).map_or(0, |workers| topics.clients(workers).into()));
            }
        }
        "numpat" => reply.integer(in_use(TopicKind::Pattern).count() as i64),
        _ => return None,
    }
    Some(bytes)
}
