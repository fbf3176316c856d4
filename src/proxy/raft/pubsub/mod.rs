//! One worker's pub/sub (docs/internals/messages.md): its clients' subscriptions (`subscribers`), the feeds that it follows for them
//! (`feeds`), the messages that they publish (`lanes`), and the keys that they cache (`tracking`).
//!
//! A worker sends no pub/sub frames to nodes until a client first needs them.

mod barriers;
mod blanks;
mod feeds;
mod lanes;
mod subscribers;
mod tracking;

use self::blanks::{Blanks, Errand};
pub use self::feeds::HubLink;
use super::RaftShards;
use crate::cluster_view::routing::NodeIndex;
use crate::frontend::connection::subscription_quota::SubscriptionQuota;
use crate::frontend::{ClientId, Frontend};
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec};
use crate::protocol::internal::frame::FrameError;
use crate::protocol::internal::pubsub::{FromHub, LANES, TopicKind, Topics, check_channel};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;

#[derive(Debug, Default)]
pub struct Messages {
    /// The subscriptions, each with its start time.
    topics: Topics<Moment, ClientId>,
    feeds: feeds::Feeds,
    lanes: [lanes::PublishLane; LANES],
    blanks: Blanks,
    barriers: barriers::Barriers,
    quota: SubscriptionQuota,
    tracked: tracking::TrackedKeys,
    /// The value of `notify-keyspace-events`.
    event_letters: String,
    /// The parameters' change count when that value was read.
    parameters_seen: Option<u64>,
    started: Moment,
}

impl Messages {
    pub fn new(started: Moment) -> Self {
        Self { started, ..Self::default() }
    }

    pub const fn has_blanks(&self) -> bool {
        self.blanks.are_open()
    }
}

impl Frontend<RaftShards> {
    /// Runs the pub/sub part of a connection command. `out` is the reply so far.
    pub(super) fn carry_out_messages(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        self.join_hubs();
        self.follow_parameters();
        if spec.publishes()
            && let Err(error) = check_channel(args.get(1))
        {
            return ReplyWriter::new(out, false).error(&error);
        }
        let errand = if spec.publishes() || spec.id == CommandId::PubSub {
            Errand::Relay(lanes::slot_of(spec, args), args.bytes().to_vec())
        } else {
            match spec.id {
                CommandId::Reset => self.stop_listening(id),
                CommandId::Client => self.follow_tracking(id),
                _ if self.must_defer_change(id, spec, out) => {
                    self.backend.messages.blanks.leave(out.len(), Errand::Sync);
                    self.backend.messages.blanks.leave(out.len(), Errand::Change(args.bytes().to_vec()));
                }
                _ => self.change_subscriptions(id, spec, args, out),
            }
            Errand::Sync
        };
        self.backend.messages.blanks.leave(out.len(), errand);
    }

    /// Whether a subscription change in a transaction must wait for the messages of the commands before it.
    fn must_defer_change(&self, id: ClientId, spec: &CommandSpec, reply: &[u8]) -> bool {
        // Only inside `EXEC` is the reply non-empty before the command runs.
        let may_lose_messages =
            !reply.is_empty() && barriers::UNSUBSCRIBES.contains(&spec.id) && self.can_hear_itself(id);
        may_lose_messages || self.backend.messages.blanks.have_pending_effects()
    }

    pub(super) fn take_from_hub(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        match FromHub::decode(payload)? {
            FromHub::Batch { feed, position, age, notices } => self.take_batch((node, feed, position), age, notices),
            FromHub::Gap { kind, age } => self.take_gap(node, kind, age),
            FromHub::Synced { number } => self.take_synced(node, number),
            FromHub::Relayed { lane, sequence, is_settled, reply } => {
                self.take_relayed(node, (lane, sequence), Some(reply), is_settled);
            }
            FromHub::Settled { lane, sequence } => self.take_relayed(node, (lane, sequence), None, true),
            FromHub::ReadNothing { request } => self.backend.messages.tracked.read_nothing = Some(request),
        }
        Ok(())
    }

    /// Reacts to changes of nodes, leaders and parameters.
    pub(super) fn review_messages(&mut self) {
        if self.backend.messages.feeds.is_joined {
            self.follow_parameters();
            self.follow_shards(false);
            self.review_lanes();
            self.answer_synced();
            self.evict_tracked();
        }
    }

    fn follow_parameters(&mut self) {
        let (parameters, messages) = (&self.server_state.parameters, &mut self.backend.messages);
        let changes = parameters.changes();
        if messages.parameters_seen.replace(changes) == Some(changes) {
            return;
        }
        messages.event_letters = parameters.value("notify-keyspace-events");
        messages.tracked.keys_max = parameters.value("tracking-table-max-keys").parse().ok().filter(|most| *most > 0);
        let of_patterns = messages.topics.all(TopicKind::Pattern).flat_map(|(_, clients)| clients.keys().copied());
        of_patterns.collect::<Vec<_>>().into_iter().for_each(|id| self.review_events(id));
    }

    /// Updates the counters for `INFO` and the metrics.
    fn count_listeners(&self) {
        let Messages { topics, tracked, .. } = &*self.backend.messages;
        let [channels, patterns, sharded, prefixes, ..] = TopicKind::ALL.map(|kind| topics.all(kind).len());
        let trackers = topics.listener_count(TopicKind::Reads) + topics.listener_count(TopicKind::Prefix);
        let (keys, items) = tracked.size();
        let counts = [trackers, channels, patterns, sharded, keys, items, prefixes];
        self.stats.listeners.iter().zip(counts).for_each(|(counter, count)| counter.set(count as u64));
        self.stats.subscriptions.set((channels + patterns + sharded) as u64);
        self.stats.tracked_keys.set(keys as u64);
    }
}
