//! One worker's pub/sub (docs/internals/messages.md): its clients' topics (`subscriptions`), the feeds that it follows for them (`feeds`),
//! the messages that they publish (`lanes`), the keys that they cache (`tracking`), and what waits for their invalidations (`fences`).
//!
//! Each part owns its state and cannot reach the frontend. This file connects the parts, and passes their results on to clients.
//! A worker sends no pub/sub frames to nodes until a client first needs them.

mod barriers;
mod broadcast;
mod feeds;
mod fences;
mod fencing;
mod lanes;
mod placeholders;
mod subscriptions;
pub mod tracking;

use std::fmt::Debug;
use std::time::Duration;

use self::barriers::{Barriers, UNSUBSCRIBES, Wait, can_receive_own_messages};
use self::feeds::{BatchSource, Feeds};
use self::fences::{Fences, Held, Questions};
use self::lanes::{MESSAGE_BYTES_MAX, PublishLane};
use self::placeholders::{Placeholders, Recipient, Step};
use self::subscriptions::{Subscriber, Subscriptions};
use self::tracking::{Audience, TrackedKeys};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::access::Rights;
use crate::protocol::command::{CommandId, CommandSpec, command_of};
use crate::protocol::errors;
use crate::protocol::internal::frame::{FrameError, ReplyHead};
use crate::protocol::internal::pubsub::{FromHub, LANES, Notice, NoticeKind, TopicKind, check_channel, notices};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Action, Invalidation, Redirected, RequestKey, Session, State};
use crate::proxy::forward::RaftShards;
use crate::proxy::frontend::Frontend;
use crate::proxy::process::{ClientId, NodeIndex, WorkerStats};
use crate::proxy::routing::{Acceptance, Supported, lane_of, slot_of};
use crate::reclaim::Reclaim;
use crate::topology::Slot;

/// When a client is sent an invalidation.
#[derive(Clone, Copy, Debug)]
enum Timing {
    /// It reports a write, whose client may be about to use its cache, or a key whose writes will no longer be reported.
    AtOnce,
    BehindReplies,
}

#[derive(Debug, Default)]
pub struct PubSubState {
    subscriptions: Subscriptions,
    feeds: Feeds,
    lanes: [PublishLane; LANES],
    placeholders: Placeholders,
    barriers: Barriers,
    tracked: TrackedKeys,
    fences: Fences,
    questions: Questions,
    /// The value of `tracking-table-max-keys`.
    tracked_keys_max: Option<usize>,
    /// The parameters' change count when they were last read.
    parameters_seen: Option<u64>,
}

impl PubSubState {
    pub fn new(started: Moment) -> Self {
        Self { feeds: Feeds::new(started), lanes: PublishLane::all(), ..Self::default() }
    }

    pub const fn has_placeholders(&self) -> bool {
        self.placeholders.are_open()
    }

    /// Whether a fence is running that this worker has begun, or has to answer.
    pub fn is_fencing(&self) -> bool {
        self.fences.holds_any() || self.questions.oldest().is_some()
    }

    pub fn subscribers_of(&self, channel: &[u8]) -> Vec<ClientId> {
        let clients = self.subscriptions.topics().listeners(TopicKind::Channel, channel);
        clients.into_iter().flat_map(|clients| clients.keys().copied()).collect()
    }

    pub fn may_listen(&self, id: ClientId, rights: &Rights) -> bool {
        self.subscriptions.are_allowed(id, rights)
    }

    /// Whether a subscription change in a transaction must wait for the messages of the commands before it.
    fn must_defer_change(&self, session: &Session, spec: &CommandSpec, reply: &[u8]) -> bool {
        // Only inside `EXEC` is the reply non-empty before the command runs.
        let may_have_messages = can_receive_own_messages(session) || self.fences.holds_any();
        let may_lose_messages = !reply.is_empty() && UNSUBSCRIBES.contains(&spec.id) && may_have_messages;
        may_lose_messages || self.placeholders.have_pending_effects()
    }

    pub fn listener_bytes(&self) -> usize {
        self.subscriptions.memory_bytes() + self.tracked.bytes()
    }

    /// Updates the gauges for `INFO` and the metrics.
    fn report(&self, stats: &WorkerStats) {
        let (topics, (keys, items)) = (self.subscriptions.topics(), self.tracked.size());
        let [channels, patterns, sharded, prefixes, ..] = TopicKind::ALL.map(|kind| topics.all(kind).len());
        let trackers = topics.listener_count(TopicKind::Reads) + topics.listener_count(TopicKind::Prefix);
        let counts = [trackers, channels, patterns, sharded, keys, items, prefixes];
        stats.listeners.iter().zip(counts).for_each(|(counter, count)| counter.set(count as u64));
        stats.subscriptions.set((channels + patterns + sharded) as u64);
        stats.tracked_keys.set(keys as u64);
    }
}

impl RaftShards {
    pub(crate) fn admit_prefixes(&self, id: ClientId, prefixes: &[&[u8]], free_bytes: usize) -> Result<(), String> {
        self.pubsub.subscriptions.admit(id, TopicKind::Prefix, prefixes.iter().copied(), &self.links, free_bytes)
    }
}

/// A worker's tracked keys, with the clients that must be told when one is dropped.
struct TrackingTable<'a>(&'a mut Frontend<RaftShards>);

impl Reclaim for TrackingTable<'_> {
    fn bytes(&self) -> usize {
        self.0.backend.pubsub.tracked.bytes()
    }

    fn shrink(&mut self, bytes_max: usize) {
        let PubSubState { subscriptions, tracked, .. } = &mut *self.0.backend.pubsub;
        if let Some(keys_max) = tracked.keys_that_fit(bytes_max) {
            let evicted = tracked.evict(keys_max, Audience { subscriptions, clients: &self.0.clients });
            self.0.send_invalidations(evicted, Timing::AtOnce);
        }
    }
}

impl Frontend<RaftShards> {
    /// Runs the pub/sub part of a connection command. `out` is the reply so far.
    pub(crate) fn execute_pubsub(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        self.join_hubs();
        self.follow_parameters();
        if spec.publishes()
            && let Err(error) = check_channel(args.get(1))
        {
            return ReplyWriter::new(out, false).error(&error);
        }
        let step = if spec.publishes() || spec.id == CommandId::PubSub {
            let is_muted = self.clients[id].session.has_replies_off();
            Step::Relay { slot: slot_of(spec, args), request: args.bytes().to_vec(), is_muted }
        } else {
            match spec.id {
                CommandId::Reset => self.stop_listening(id),
                CommandId::Client => self.follow_tracking(id),
                _ if self.backend.pubsub.must_defer_change(&self.clients[id].session, spec, out) => {
                    self.backend.pubsub.placeholders.leave(out.len(), Step::Sync);
                    self.backend.pubsub.placeholders.leave(out.len(), Step::Change(args.bytes().to_vec()));
                }
                _ => self.change_topics(id, spec, args, out),
            }
            Step::Sync
        };
        self.backend.pubsub.placeholders.leave(out.len(), step);
    }

    fn change_topics(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>, out: &mut Vec<u8>) {
        let free_bytes = self.memory.subscription_room_bytes();
        self.edit_topics(id, |topics, session| topics.change(session, spec, args, free_bytes, out));
    }

    fn edit_topics(&mut self, id: ClientId, edit: impl FnOnce(&mut Subscriber<'_>, &mut Session)) {
        let RaftShards { pubsub, links, .. } = &mut self.backend;
        edit(&mut pubsub.subscriptions.of(id, links, self.env.now()), &mut self.clients[id].session);
        pubsub.report(self.env.stats());
        self.publish_listener_bytes();
    }

    fn follow_tracking(&mut self, id: ClientId) {
        self.edit_topics(id, |topics, session| topics.follow_tracking(session));
        if self.backend.pubsub.subscriptions.topics().listener_count(TopicKind::Reads) == 0 {
            self.backend.pubsub.tracked.clear();
            self.backend.pubsub.report(self.env.stats());
        }
    }

    /// Ends all of a client's subscriptions and tracking.
    pub(crate) fn stop_listening(&mut self, id: ClientId) {
        if self.clients[id].session.listens() {
            self.backend.pubsub.barriers.remove(id);
            self.clients[id].session.listen(|listening| *listening = Default::default());
            self.edit_topics(id, |topics, _| TopicKind::ALL.into_iter().for_each(|kind| topics.end_topics(kind)));
            self.follow_tracking(id);
        }
    }

    /// Makes a subscription change wait for earlier messages. Returns `None` if the command can run now.
    pub(crate) fn await_earlier_messages(&mut self, id: ClientId, spec: &CommandSpec) -> Option<Acceptance> {
        let PubSubState { barriers, fences, .. } = &mut *self.backend.pubsub;
        if barriers.check(id, spec, fences.holds_any(), &mut self.clients, &self.requests)? == Wait::NeedsSync {
            self.sync_hubs(Recipient::Barrier(self.clients.reference(id)));
        }
        Some(Acceptance::Later)
    }

    /// Accepts `PUBLISH` or `SPUBLISH`. It is sent once the client's earlier requests are answered, so that subscribers see their writes.
    pub(crate) fn handle_publish(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        if let Err(error) = check_channel(args.get(1)) {
            return self.reject(id, &error);
        }
        self.handle_published(Supported, id, spec, args)
    }

    pub(crate) fn publish(&mut self, request: RequestKey, command: Vec<u8>) {
        self.join_hubs();
        self.relay(self.requests[request].slot, command, Recipient::Request(self.requests.id(request)));
    }

    fn relay(&mut self, slot: Option<Slot>, request: Vec<u8>, recipient: Recipient) {
        if request.len() > MESSAGE_BYTES_MAX {
            return self.fail(recipient, &errors::too_large("the message", MESSAGE_BYTES_MAX));
        }
        let RaftShards { pubsub, routing, links, .. } = &mut self.backend;
        pubsub.lanes[lane_of(slot)].publish(request, recipient, routing, links, self.env.now());
        self.env.stats().relayed.add(1);
    }

    /// Holds back the reply that was just written, and starts the steps that fill its placeholders.
    pub(crate) fn hold_reply(&mut self, request: RequestKey, bytes: Vec<u8>) {
        self.requests[request].state = State::Scattered;
        let held = self.backend.pubsub.placeholders.hold(self.requests.id(request), bytes);
        self.advance_reply(held);
    }

    /// Starts the steps that are ready, and answers the client if none remain.
    fn advance_reply(&mut self, held: usize) {
        while let Some((step, request, recipient)) = self.backend.pubsub.placeholders.next_step(held) {
            match step {
                Step::Sync => self.sync_hubs(recipient),
                Step::Relay { slot, request, .. } => self.relay(slot, request, recipient),
                Step::Change(command) => {
                    let (mut spans, mut lines) = (Vec::new(), Vec::new());
                    if let Some((key, (spec, args))) = self.requests.find(request).zip(command_of(&command, &mut spans))
                    {
                        let id = self.requests[key].client;
                        self.change_topics(id, spec, args, &mut lines);
                    }
                    self.fill(recipient, &lines);
                }
            }
        }
        if let Some((id, reply)) = self.backend.pubsub.placeholders.take_complete(held, || self.clients.take_buffer())
            && let Some(request) = self.requests.find(id)
        {
            self.answer_later(request, reply);
        }
    }

    /// Delivers a response to its recipient, whose client may have disconnected.
    fn fill(&mut self, recipient: Recipient, bytes: &[u8]) {
        match recipient {
            Recipient::Request(id) => {
                if let Some(key) = self.requests.find(id) {
                    let mut reply = self.clients.take_buffer();
                    reply.extend_from_slice(bytes);
                    self.answer_later(key, reply);
                }
            }
            Recipient::Barrier(client) => {
                self.backend.pubsub.barriers.pass(client);
                self.clients.wake(client);
            }
            Recipient::Placeholder(held, index) => {
                if self.backend.pubsub.placeholders.fill(held, index, bytes) {
                    self.advance_reply(held);
                }
            }
        }
    }

    /// Like [`Self::fill`], but after the messages that have arrived before the response.
    fn fill_in_order(&mut self, recipient: Recipient, bytes: &[u8]) {
        if self.backend.pubsub.fences.holds_any() {
            self.hold_behind_fence(Held::Response(recipient, bytes.to_vec()));
        } else {
            self.fill(recipient, bytes);
        }
    }

    fn fail(&mut self, recipient: Recipient, error: &str) {
        self.fill(recipient, format!("-{error}\r\n").as_bytes());
    }

    fn join_hubs(&mut self) {
        let RaftShards { pubsub, links, .. } = &mut self.backend;
        if !pubsub.feeds.is_joined() {
            pubsub.feeds.join(self.env.settings().session, &pubsub.subscriptions, links);
            self.follow_shards(true);
        }
    }

    /// Restores the pub/sub state on a new node connection.
    pub(crate) fn greet_hub(&mut self, node: NodeIndex) {
        let RaftShards { pubsub, links, .. } = &mut self.backend;
        pubsub.feeds.connected(node, self.env.settings().session, &pubsub.subscriptions, links, self.env.now());
        self.resume_feeds(node);
    }

    fn resume_feeds(&mut self, node: NodeIndex) {
        if self.backend.pubsub.feeds.is_joined() {
            self.follow_shards(false);
            self.backend.pubsub.feeds.repeat_sync(node, &mut self.backend.links);
        }
    }

    fn follow_shards(&mut self, is_first: bool) {
        let RaftShards { pubsub, routing, links, catalog, .. } = &mut self.backend;
        pubsub.feeds.follow_shards(is_first, routing, links);
        if catalog.as_ref().is_some_and(|catalog| pubsub.feeds.give_up_removed(catalog, links, self.env.now())) {
            NoticeKind::ALL.into_iter().for_each(|kind| self.note_gap(None, kind, Duration::ZERO));
        }
    }

    fn sync_hubs(&mut self, recipient: Recipient) {
        self.backend.pubsub.feeds.start_sync(recipient, &mut self.backend.links);
        self.answer_synced();
    }

    fn answer_synced(&mut self) {
        let synced = feeds::synced_by_all(&self.backend.routing, &self.backend.links);
        while let Some(recipient) = self.backend.pubsub.feeds.next_synced(synced) {
            self.fill_in_order(recipient, &[]);
        }
        self.answer_fences();
    }

    /// Reacts to changes of nodes, leaders and parameters, and fails overdue requests.
    pub(crate) fn review_pubsub(&mut self) {
        if self.backend.pubsub.fences.holds_any() {
            self.advance_fences();
        }
        if !self.backend.pubsub.feeds.is_joined() {
            return;
        }
        self.follow_parameters();
        self.follow_shards(false);
        for lane in 0..LANES {
            let RaftShards { pubsub, routing, links, .. } = &mut self.backend;
            if pubsub.lanes[lane].is_used() {
                pubsub.lanes[lane].choose_relay(routing, links, self.env.now());
            }
            while let Some((to, error)) =
                self.backend.pubsub.lanes[lane].next_expired(&self.env.settings().limits, self.env.now())
            {
                self.fail(to, error);
            }
        }
        self.answer_synced();
        let PubSubState { subscriptions, tracked, tracked_keys_max, .. } = &mut *self.backend.pubsub;
        let evicted =
            tracked_keys_max.map(|max| tracked.evict(max, Audience { subscriptions, clients: &self.clients }));
        self.send_invalidations(evicted.into_iter().flatten(), Timing::AtOnce);
        self.shrink_tracking_table();
        if self.memory.is_short() {
            let mut table = TrackingTable(self);
            table.keep_within(table.bytes() / 2);
        }
    }

    fn follow_parameters(&mut self) {
        let (parameters, RaftShards { pubsub, links, .. }) = (&self.env.server_state().parameters, &mut self.backend);
        let changes = parameters.changes();
        if pubsub.parameters_seen.replace(changes) != Some(changes) {
            pubsub.tracked_keys_max = parameters.value("tracking-table-max-keys").parse().ok().filter(|max| *max > 0);
            pubsub.subscriptions.set_event_classes(parameters.value("notify-keyspace-events"), links, self.env.now());
        }
    }

    pub(crate) fn receive_from_hub(&mut self, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        match FromHub::decode(payload)? {
            FromHub::Batch { feed, position, age, notices } => self.receive_batch((node, feed, position), age, notices),
            FromHub::Gap { kind, age } => self.note_gap(Some(node), kind, age),
            FromHub::Allowance { bytes } => self.backend.links[node].hub.allowance_bytes = Some(bytes as usize),
            FromHub::Drained { feed } => self.backend.pubsub.feeds.note_drained(feed),
            FromHub::Synced { .. } if self.backend.links[node].hub.is_registering() => {
                feeds::continue_registration(node, &self.backend.pubsub.subscriptions, &mut self.backend.links);
                self.resume_feeds(node);
            }
            FromHub::Synced { number } => {
                self.backend.links[node].hub.note_synced(number);
                self.answer_synced();
            }
            FromHub::Relayed { lane, sequence, is_settled, reply } => {
                self.receive_relayed(node, (lane, sequence), Some(reply), is_settled);
            }
            FromHub::Settled { lane, sequence } => self.receive_relayed(node, (lane, sequence), None, true),
            FromHub::ReadNothing { request } => self.backend.pubsub.tracked.note_read_nothing(request),
        }
        Ok(())
    }

    fn receive_relayed(
        &mut self,
        node: NodeIndex,
        (lane, sequence): (u8, u64),
        reply: Option<&[u8]>,
        is_settled: bool,
    ) {
        let Some(lane) = self.backend.pubsub.lanes.get_mut(usize::from(lane)) else { return };
        let recipient = lane.acknowledge(node, sequence, reply.is_some(), is_settled, &self.backend.links);
        recipient.zip(reply).into_iter().for_each(|(recipient, reply)| self.fill_in_order(recipient, reply));
    }

    /// Delivers the invalidations of a batch, and then its messages and events.
    fn receive_batch(&mut self, source: BatchSource, age: Duration, batch: &[u8]) {
        if !self.backend.pubsub.feeds.advance(source, batch, &mut self.backend.links, self.env.now())
            || batch.is_empty()
        {
            return;
        }
        self.follow_parameters();
        let PubSubState { subscriptions, tracked, .. } = &mut *self.backend.pubsub;
        let outdated =
            tracked.invalidate(source, batch, Audience { subscriptions, clients: &self.clients }, self.env.now());
        self.send_invalidations(outdated, Timing::AtOnce);
        let (node, published) = (source.0, latest_time(age, self.env.now()));
        if !self.needs_fence() {
            self.deliver_notices(node, published, batch);
        } else if self.backend.pubsub.subscriptions.may_receive(batch) {
            self.hold_behind_fence(Held::Notices(node, published, batch.into()));
        }
    }

    /// Delivers the messages and events of a batch to the clients that had subscribed when it was `published`.
    fn deliver_notices(&mut self, node: NodeIndex, published: Moment, batch: &[u8]) {
        let mut buffers = [self.clients.take_buffer(), self.clients.take_buffer()];
        for notice in notices(batch) {
            match notice {
                Notice::EventsLost => self.note_gap(Some(node), NoticeKind::Events, self.env.now().since(published)),
                Notice::Message { .. } | Notice::Event { .. } => {
                    let subscriptions = std::mem::take(&mut self.backend.pubsub.subscriptions);
                    subscriptions.deliver(notice, published, &mut buffers, |id, message, shared| {
                        self.push_in_order(id, message, shared);
                        self.env.stats().messages.add(1);
                    });
                    self.backend.pubsub.subscriptions = subscriptions;
                }
                _ => {}
            }
        }
        buffers.into_iter().for_each(|buffer| self.clients.recycle(buffer));
    }

    /// Handles lost notifications. Affected subscribers are disconnected, as if a Redis server had gone down, and client caches are
    /// flushed. There is no `node` if the shard has been removed.
    pub(crate) fn note_gap(&mut self, node: Option<NodeIndex>, lost: NoticeKind, age: Duration) {
        let PubSubState { subscriptions, tracked, .. } = &mut *self.backend.pubsub;
        let ids = subscriptions.affected_by(lost, latest_time(age, self.env.now()));
        if ids.is_empty() {
            return;
        }
        let node = node.map(|node| tracing::field::display(&self.backend.routing.node(node).name));
        tracing::warn!(node, ?lost, clients = ids.len(), "subscribers missed more messages than nodes retain");
        self.env.stats().message_gaps.add(1);
        if lost != NoticeKind::Changes {
            return ids.into_iter().for_each(|id| self.clients.dismiss(id, self.env.stats()));
        }
        let outdated = tracked.invalidate_all(true, subscriptions, self.env.now());
        self.send_invalidations(outdated, Timing::AtOnce);
    }

    /// Tracks the keys that a request has read, just before its reply goes to the client.
    #[cold]
    pub(crate) fn track(&mut self, key: RequestKey, node: NodeIndex, head: ReplyHead) {
        // Before this reply's keys are added, because their invalidations must not overtake it.
        self.shrink_tracking_table();
        let request = &self.requests[key];
        let (id, origin) = (request.client, (node, self.backend.routing.shard(request.shard).id));
        let outdated = self.backend.pubsub.tracked.track(request, head, origin, &self.clients);
        self.send_invalidations(outdated.map(|news| (id, news)), Timing::BehindReplies);
    }

    /// Tracks the keys that the scripts of a request have read.
    #[cold]
    pub(crate) fn track_keys_read(&mut self, key: RequestKey, list: &[u8]) {
        let (request, id) = (&self.requests[key], self.requests[key].client);
        let outdated = self.backend.pubsub.tracked.track_listed(self.requests.id(key), request, list, &self.clients);
        self.send_invalidations(outdated.map(|news| (id, news)), Timing::BehindReplies);
    }

    fn shrink_tracking_table(&mut self) {
        let bytes_max = self.memory.limit_tracked(self.backend.pubsub.tracked.bytes());
        TrackingTable(self).keep_within(bytes_max);
    }

    /// Sends the result of a change to the tracking table, and updates the gauges.
    fn send_invalidations(
        &mut self,
        invalidations: impl IntoIterator<Item = (ClientId, Invalidation)>,
        timing: Timing,
    ) {
        for (id, news) in invalidations {
            let client = &self.clients[id];
            self.env.stats().invalidations.add(1);
            match client.session.tracking().and_then(|tracking| tracking.redirect) {
                Some(to) => self.actions.push(Action::Redirect(Redirected { to, from: client.serial, news })),
                None if client.session.resp3() => self.push_invalidation(id, &news, timing),
                None => {}
            }
        }
        self.backend.pubsub.report(self.env.stats());
    }

    /// Handles a redirected invalidation whose target client belongs to this worker.
    pub(crate) fn receive_redirected(&mut self, Redirected { to, from, news }: Redirected) {
        match (self.backend.pubsub.tracked.redirect_target(to, &self.clients), news) {
            (None, Invalidation::Undeliverable) => {}
            (None, _) => {
                let news = Invalidation::Undeliverable;
                self.actions.push(Action::Redirect(Redirected { to: from, from: to, news }));
            }
            (Some(id), news @ Invalidation::Undeliverable) => {
                let session = &mut self.clients[id].session;
                let Some(tracking) = session.tracking_mut().filter(|it| it.redirect == Some(from)) else { return };
                tracking.is_broken = true;
                self.push_invalidation(id, &news, Timing::BehindReplies);
            }
            (Some(id), news) => self.push_invalidation(id, &news, Timing::BehindReplies),
        }
    }

    fn push_invalidation(&mut self, id: ClientId, news: &Invalidation, timing: Timing) {
        let mut bytes = self.clients.take_buffer();
        tracking::write_invalidation(&mut bytes, news, &self.clients[id].session);
        match timing {
            _ if bytes.is_empty() => {}
            Timing::AtOnce if !planted::is(Bug::InvalidationBehindReplies) => self.push_ahead(id, &bytes),
            Timing::AtOnce | Timing::BehindReplies => self.push_in_order(id, &bytes, None),
        }
        self.clients.recycle(bytes);
    }
}

/// The latest time at which an event of this age can have happened. The age comes from another machine's clock, which may run faster.
fn latest_time(age: Duration, now: Moment) -> Moment {
    now - (age - age / 512)
}
