//! One worker's pub/sub (docs/internals/messages.md): its clients' topics (`subscriptions`), the feeds that it follows for them (`feeds`),
//! the messages that they publish (`lanes`), the keys that they cache (`tracking`), and what waits for their invalidations (`fences`).
//!
//! This file connects those parts, and passes their results on to clients. `messages` has the frontend's entry points.
//! A worker sends no pub/sub frames to nodes until a client first needs them.

mod barriers;
mod broadcast;
mod confirmations;
mod feeds;
mod fences;
mod fencing;
mod lanes;
pub mod messages;
mod placeholders;
mod receipts;
mod subscriptions;
mod tracking;

use std::time::Duration;

use self::barriers::{Barriers, UNSUBSCRIBES, Wait, can_receive_own_messages};
use self::confirmations::Confirmations;
use self::feeds::{BatchSource, Feeds};
use self::fences::{Fences, Held, Questions};
use self::lanes::PublishLane;
use self::messages::Messages;
use self::placeholders::{Placeholders, Recipient, Step};
use self::receipts::{RECEIPT_LANE, Receipts};
use self::subscriptions::{Subscriber, Subscriptions};
use self::tracking::{Audience, TrackedKeys};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandSpec, command_of};
use crate::protocol::errors;
use crate::protocol::internal::frame::{FrameError, ReplyHead};
use crate::protocol::internal::pubsub::{
    FromHub, LANES, MESSAGE_BYTES_MAX, Notice, NoticeKind, TopicKind, check_channel, notices,
};
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Action, Invalidation, Redirected, RequestKey, Session};
use crate::proxy::forward::{Core, Router};
use crate::proxy::leaders::Nodes;
use crate::proxy::process::{ClientId, NodeIndex, WorkerStats};
use crate::proxy::routing::lane_of;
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
pub struct PubSub {
    subscriptions: Subscriptions,
    feeds: Feeds,
    lanes: [PublishLane; LANES],
    placeholders: Placeholders,
    barriers: Barriers,
    tracked: TrackedKeys,
    fences: Fences,
    questions: Questions,
    receipts: Receipts,
    confirmations: Confirmations,
    /// The value of `tracking-table-max-keys`.
    tracked_keys_max: Option<usize>,
    /// The parameters' change count when they were last read.
    parameters_seen: Option<u64>,
}

impl PubSub {
    pub fn new(started: Moment) -> Self {
        Self { feeds: Feeds::new(started), lanes: PublishLane::all(), ..Self::default() }
    }

    /// Whether a fence is running that this worker has begun or has to answer, or a receipt is missing.
    pub fn is_fencing(&self) -> bool {
        self.fences.holds_any() || self.questions.oldest().is_some() || self.receipts.is_waiting()
    }

    /// Whether a subscription change in a transaction must wait for the messages of the commands before it.
    fn must_defer_change(&self, session: &Session, spec: &CommandSpec, reply: &[u8]) -> bool {
        // Only inside `EXEC` is the reply non-empty before the command runs.
        let may_have_messages = can_receive_own_messages(session) || self.fences.holds_any();
        let may_lose_messages = !reply.is_empty() && UNSUBSCRIBES.contains(&spec.id) && may_have_messages;
        may_lose_messages || self.placeholders.have_pending_effects()
    }

    /// Updates the gauges for `INFO` and the metrics.
    fn report(&self, stats: &WorkerStats) {
        let (topics, (keys, items)) = (self.subscriptions.topics(), self.tracked.size());
        let [channels, patterns, sharded] = TopicKind::SUBSCRIBED.map(|kind| topics.all(kind).len());
        let trackers = topics.listener_count(TopicKind::Reads) + topics.listener_count(TopicKind::Prefix);
        stats.clients_tracking.set(trackers as u64);
        stats.tracked_items.set(items as u64);
        stats.subscriptions.set((channels + patterns + sharded) as u64);
        stats.tracked_keys.set(keys as u64);
    }

    fn change_topics(
        &mut self,
        router: &mut Router,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
    ) {
        let free_bytes = router.core.memory.subscription_room_bytes();
        self.edit_topics(router, id, |topics, session| topics.change(session, spec, args, free_bytes, out));
    }

    fn edit_topics(&mut self, router: &mut Router, id: ClientId, edit: impl FnOnce(&mut Subscriber<'_>, &mut Session)) {
        let links = &mut router.backend.nodes.links;
        edit(&mut self.subscriptions.of(id, links, &router.core.env), &mut router.core.clients[id].session);
        self.report(router.core.env.stats());
        router.core.memory.set_listener_bytes(self.listener_bytes());
    }

    fn follow_tracking(&mut self, router: &mut Router, id: ClientId) {
        self.edit_topics(router, id, |topics, session| topics.follow_tracking(session));
        if self.subscriptions.topics().listener_count(TopicKind::Reads) == 0 {
            self.tracked.clear();
            self.report(router.core.env.stats());
        }
    }

    /// Ends all of a client's subscriptions and tracking.
    pub fn stop_listening(&mut self, router: &mut Router, id: ClientId) {
        if router.core.clients[id].session.listens() {
            self.barriers.remove(id);
            router.core.clients[id].session.listen(|listening| *listening = Default::default());
            self.edit_topics(router, id, |topics, _| {
                TopicKind::ALL.into_iter().for_each(|kind| topics.end_topics(kind))
            });
            self.follow_tracking(router, id);
        }
    }

    /// Makes a subscription change wait for earlier messages. Returns `Ok` if the command can run now.
    pub fn await_earlier_messages(
        &mut self,
        router: &mut Router,
        id: ClientId,
        spec: &CommandSpec,
    ) -> Result<(), Acceptance> {
        let Self { barriers, fences, .. } = self;
        let Some(wait) = barriers.check(id, spec, fences.holds_any(), &mut router.core.clients, &router.core.requests)
        else {
            return Ok(());
        };
        if wait == Wait::NeedsSync {
            self.sync_hubs(router, Recipient::Barrier(router.core.clients.reference(id)));
        }
        Err(Acceptance::Later)
    }

    /// Accepts `PUBLISH` or `SPUBLISH`. It is sent once the client's earlier requests are answered, so that subscribers see their writes.
    pub fn handle_publish(
        &mut self,
        router: &mut Router,
        id: ClientId,
        spec: &CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        if let Err(error) = check_channel(args.get(1)) {
            return router.reject(id, &error);
        }
        match router.accept_message(id, spec, args) {
            Ok(request) => {
                self.publish(router, request, args.bytes().to_vec());
                Acceptance::Accepted
            }
            Err(acceptance) => acceptance,
        }
    }

    fn relay(&mut self, router: &mut Router, slot: Option<Slot>, request: Vec<u8>, recipient: Recipient) {
        if request.len() > MESSAGE_BYTES_MAX {
            return self.fail(router, recipient, &errors::too_large("the message", MESSAGE_BYTES_MAX));
        }
        let Nodes { routing, links, .. } = &mut router.backend.nodes;
        self.lanes[lane_of(slot)].publish(request, recipient, routing, links, router.core.env.now());
        router.core.env.stats().relayed.add(1);
    }

    /// Starts the steps that are ready, and answers the client if none remain.
    fn advance_reply(&mut self, router: &mut Router, held: usize) {
        while let Some((step, request, recipient)) = self.placeholders.next_step(held) {
            match step {
                Step::Sync => self.sync_hubs(router, recipient),
                Step::Relay { slot, request, .. } => self.relay(router, slot, request, recipient),
                Step::Change(command) => {
                    let (mut spans, mut lines) = (Vec::new(), Vec::new());
                    if let Some((key, (spec, args))) =
                        router.core.requests.find(request).zip(command_of(&command, &mut spans))
                    {
                        let id = router.core.requests[key].client;
                        self.change_topics(router, id, spec, args, &mut lines);
                    }
                    self.fill(router, recipient, &lines);
                }
            }
        }
        if let Some((id, reply)) = self.placeholders.take_complete(held, || router.core.clients.take_buffer())
            && let Some(request) = router.core.requests.find(id)
        {
            router.core.answer_later(request, reply);
        }
    }

    /// Delivers a response to its recipient, whose client may have disconnected.
    fn fill(&mut self, router: &mut Router, recipient: Recipient, bytes: &[u8]) {
        match recipient {
            Recipient::Request(id) => {
                if let Some(key) = router.core.requests.find(id) {
                    let mut reply = router.core.clients.take_buffer();
                    reply.extend_from_slice(bytes);
                    router.core.answer_later(key, reply);
                }
            }
            Recipient::Barrier(client) => {
                self.barriers.pass(client);
                router.core.clients.wake(client);
            }
            Recipient::Placeholder(held, index) => {
                let key = self.placeholders.request_of(held).and_then(|id| router.core.requests.find(id));
                let shown = key.and_then(|key| router.core.hide_key_channels(router.core.requests[key].client, bytes));
                if self.placeholders.fill(held, index, shown.as_deref().unwrap_or(bytes)) {
                    self.advance_reply(router, held);
                }
            }
        }
    }

    /// Like [`Self::fill`], but after the messages that have arrived before the response.
    fn fill_in_order(&mut self, router: &mut Router, recipient: Recipient, bytes: &[u8]) {
        if self.fences.holds_any() {
            self.hold_behind_fence(router, Held::Response(recipient, bytes.to_vec()));
        } else {
            self.fill(router, recipient, bytes);
        }
    }

    fn fail(&mut self, router: &mut Router, recipient: Recipient, error: &str) {
        self.fill(router, recipient, format!("-{error}\r\n").as_bytes());
    }

    fn join_hubs(&mut self, router: &mut Router) {
        let links = &mut router.backend.nodes.links;
        if !self.feeds.is_joined() {
            self.feeds.join(router.core.env.settings().session, &self.subscriptions, links);
            self.follow_shards(router, true);
        }
    }

    /// Restores the pub/sub state on a new node connection.
    pub fn greet_hub(&mut self, router: &mut Router, node: NodeIndex) {
        let links = &mut router.backend.nodes.links;
        self.feeds.connected(
            node,
            router.core.env.settings().session,
            &self.subscriptions,
            links,
            router.core.env.now(),
        );
        self.resume_feeds(router, node);
    }

    fn resume_feeds(&mut self, router: &mut Router, node: NodeIndex) {
        if self.feeds.is_joined() {
            self.follow_shards(router, false);
            self.feeds.repeat_sync(node, &mut router.backend.nodes.links);
        }
    }

    fn follow_shards(&mut self, router: &mut Router, is_first: bool) {
        let Nodes { routing, links, catalog, .. } = &mut router.backend.nodes;
        self.feeds.follow_shards(is_first, routing, links);
        if catalog.as_ref().is_some_and(|catalog| self.feeds.give_up_removed(catalog, links, router.core.env.now())) {
            NoticeKind::ALL.into_iter().for_each(|kind| self.note_gap(router, None, kind, Duration::ZERO));
        }
    }

    fn sync_hubs(&mut self, router: &mut Router, recipient: Recipient) {
        self.feeds.start_sync(recipient, &mut router.backend.nodes.links);
        self.answer_synced(router);
    }

    fn answer_synced(&mut self, router: &mut Router) {
        let synced = feeds::synced_by_all(&router.backend.nodes.routing, &router.backend.nodes.links);
        while let Some(recipient) = self.feeds.next_synced(synced) {
            self.fill_in_order(router, recipient, &[]);
        }
        self.answer_fences(router);
    }

    /// Reacts to changes of nodes, leaders and parameters, and fails overdue requests.
    pub fn review(&mut self, router: &mut Router) {
        if self.fences.holds_any() {
            self.advance_fences(router);
        }
        if !self.feeds.is_joined() {
            return;
        }
        self.confirm(router, None);
        self.follow_parameters(router);
        self.follow_shards(router, false);
        let late = self.receipts.expire(router.backend.nodes.links.round_trip(), router.core.env.now());
        self.answer_published(router, late);
        for lane in 0..LANES {
            let Nodes { routing, links, .. } = &mut router.backend.nodes;
            if self.lanes[lane].is_used() {
                self.lanes[lane].choose_relay(routing, links, router.core.env.now());
            }
            while let Some((to, error)) =
                self.lanes[lane].next_expired(&router.core.env.settings().limits, router.core.env.now())
            {
                self.fail(router, to, error);
            }
        }
        self.answer_synced(router);
        let Self { subscriptions, tracked, tracked_keys_max, .. } = self;
        let core = &mut router.core;
        let evicted =
            tracked_keys_max.map(|max| tracked.evict(max, Audience { subscriptions, clients: &core.clients }));
        self.send_invalidations(core, evicted.into_iter().flatten(), Timing::AtOnce);
        self.shrink_tracking_table(core);
        if core.memory.is_short() {
            let mut table = TrackingTable(self, core);
            table.keep_within(table.bytes() / 2);
        }
    }

    fn follow_parameters(&mut self, router: &mut Router) {
        let parameters = &router.core.env.server_state().parameters;
        let links = &mut router.backend.nodes.links;
        let changes = parameters.changes();
        if self.parameters_seen.replace(changes) != Some(changes) {
            self.tracked_keys_max = parameters.value("tracking-table-max-keys").parse().ok().filter(|max| *max > 0);
            self.subscriptions.set_event_classes(parameters.value("notify-keyspace-events"), links, &router.core.env);
        }
    }

    pub fn receive(&mut self, router: &mut Router, node: NodeIndex, payload: &[u8]) -> Result<(), FrameError> {
        match FromHub::decode(payload)? {
            FromHub::Batch { feed, position, age, notices } => {
                self.receive_batch(router, (node, feed, position), age, notices)
            }
            FromHub::Gap { kind, age } => self.note_gap(router, Some(node), kind, age),
            FromHub::Allowance { bytes } => router.backend.nodes.links[node].hub.allowance_bytes = Some(bytes as usize),
            FromHub::Drained { feed } => self.feeds.note_drained(feed),
            FromHub::Synced { .. } if router.backend.nodes.links[node].hub.is_registering() => {
                feeds::continue_registration(node, &self.subscriptions, &mut router.backend.nodes.links);
                self.resume_feeds(router, node);
            }
            FromHub::Synced { number } => {
                router.backend.nodes.links[node].hub.note_synced(number);
                self.answer_synced(router);
            }
            FromHub::Relayed { lane, sequence, is_settled, reply } => {
                self.receive_relayed(router, node, (lane, sequence), Some(reply), is_settled);
            }
            FromHub::Settled { lane, sequence } => self.receive_relayed(router, node, (lane, sequence), None, true),
            FromHub::ReadNothing { request } => self.tracked.note_read_nothing(request),
        }
        Ok(())
    }

    /// Confirms the messages that have arrived, as far as it may. Call it after each input from a `node`.
    #[inline]
    pub fn confirm(&mut self, router: &mut Router, node: Option<NodeIndex>) {
        self.confirmations.send(node, &router.core, &mut router.backend.nodes.links);
    }

    fn receive_relayed(
        &mut self,
        router: &mut Router,
        node: NodeIndex,
        (lane, sequence): (u8, u64),
        reply: Option<&[u8]>,
        is_settled: bool,
    ) {
        if lane == RECEIPT_LANE {
            let confirmed = self.receipts.confirm(node, sequence);
            return self.answer_published(router, confirmed);
        }
        let Some(lane) = self.lanes.get_mut(usize::from(lane)) else { return };
        let recipient = lane.acknowledge(node, sequence, reply.is_some(), is_settled, &router.backend.nodes.links);
        recipient.zip(reply).into_iter().for_each(|(recipient, reply)| self.fill_in_order(router, recipient, reply));
    }

    fn answer_published(&mut self, router: &mut Router, replies: Vec<(u64, Vec<u8>)>) {
        for (request, reply) in replies {
            self.fill_in_order(router, Recipient::Request(request), &reply);
        }
    }

    /// Delivers the invalidations of a batch, and then its messages and events.
    fn receive_batch(&mut self, router: &mut Router, source: BatchSource, age: Duration, batch: &[u8]) {
        if !self.feeds.advance(source, batch, &mut router.backend.nodes.links, router.core.env.now())
            || batch.is_empty()
        {
            return;
        }
        self.follow_parameters(router);
        let Self { subscriptions, tracked, .. } = self;
        let audience = Audience { subscriptions, clients: &router.core.clients };
        let outdated = tracked.invalidate(source, batch, audience, router.core.env.now());
        self.send_invalidations(&mut router.core, outdated, Timing::AtOnce);
        let (node, published) = (source.0, latest_time(age, router.core.env.now()));
        if !self.needs_fence(&router.core) {
            self.deliver_notices(router, node, published, batch);
        } else if self.subscriptions.may_receive(batch) {
            self.hold_behind_fence(router, Held::Notices(node, published, batch.into()));
        }
    }

    /// Delivers the messages and events of a batch to the clients that had subscribed when it was `published`.
    fn deliver_notices(&mut self, router: &mut Router, node: NodeIndex, published: Moment, batch: &[u8]) {
        let mut buffers = [router.core.clients.take_buffer(), router.core.clients.take_buffer()];
        for notice in notices(batch) {
            match notice {
                Notice::EventsLost => {
                    self.note_gap(router, Some(node), NoticeKind::Events, router.core.env.now().since(published))
                }
                Notice::Message { .. } | Notice::Event { .. } => {
                    let is_message = matches!(notice, Notice::Message { .. });
                    self.subscriptions.deliver(notice, published, &mut buffers, |id, message, shared| {
                        if let Notice::Event { database, key, .. } = notice
                            && !router.core.may_hear_of(id, database, key)
                        {
                            return;
                        }
                        if is_message {
                            self.confirmations.await_replies(node, id, &router.core, &router.backend.nodes.links);
                        }
                        router.core.push_in_order(id, message, shared);
                        router.core.env.stats().messages.add(1);
                    });
                }
                _ => {}
            }
        }
        buffers.into_iter().for_each(|buffer| router.core.clients.recycle(buffer));
    }

    /// Handles lost notifications. Affected subscribers are disconnected, as if a Redis server had gone down, and client caches are
    /// flushed. There is no `node` if the shard has been removed.
    pub fn note_gap(&mut self, router: &mut Router, node: Option<NodeIndex>, lost: NoticeKind, age: Duration) {
        let Self { subscriptions, tracked, .. } = self;
        let core = &mut router.core;
        let ids = subscriptions.affected_by(lost, latest_time(age, core.env.now()));
        if ids.is_empty() {
            return;
        }
        let node = node.map(|node| tracing::field::display(&router.backend.nodes.routing.node(node).name));
        tracing::warn!(node, ?lost, clients = ids.len(), "subscribers missed more messages than nodes retain");
        core.env.stats().message_gaps.add(1);
        if lost != NoticeKind::Changes {
            return ids.into_iter().for_each(|id| core.clients.dismiss(id, core.env.stats()));
        }
        let outdated = tracked.invalidate_all(true, subscriptions, core.env.now());
        self.send_invalidations(core, outdated, Timing::AtOnce);
    }

    /// Tracks the keys that a request has read, just before its reply goes to the client.
    #[cold]
    pub fn track(&mut self, router: &mut Router, key: RequestKey, node: NodeIndex, head: ReplyHead) {
        // Before this reply's keys are added, because their invalidations must not overtake it.
        self.shrink_tracking_table(&mut router.core);
        let request = &router.core.requests[key];
        let (id, origin) = (request.client, (node, router.backend.nodes.routing.shard(request.shard).id));
        let outdated = self.tracked.track(request, head, origin, &router.core.clients);
        self.send_invalidations(&mut router.core, outdated.map(|news| (id, news)), Timing::BehindReplies);
    }

    fn shrink_tracking_table(&mut self, core: &mut Core) {
        let bytes_max = core.memory.limit_tracked(self.tracked.bytes());
        TrackingTable(self, core).keep_within(bytes_max);
    }

    /// Sends the result of a change to the tracking table, and updates the gauges.
    fn send_invalidations(
        &mut self,
        core: &mut Core,
        invalidations: impl IntoIterator<Item = (ClientId, Invalidation)>,
        timing: Timing,
    ) {
        for (id, news) in invalidations {
            let client = &core.clients[id];
            core.env.stats().invalidations.add(1);
            match client.session.tracking().and_then(|tracking| tracking.redirect) {
                Some(to) => core.actions.push(Action::Redirect(Redirected { to, from: client.serial, news })),
                None if client.session.resp3() => push_invalidation(core, id, &news, timing),
                None => {}
            }
        }
        self.report(core.env.stats());
    }
}

/// A worker's tracked keys, with the clients that must be told when one is dropped.
struct TrackingTable<'a>(&'a mut PubSub, &'a mut Core);

impl Reclaim for TrackingTable<'_> {
    fn bytes(&self) -> usize {
        self.0.tracked.bytes()
    }

    fn shrink(&mut self, bytes_max: usize) {
        let PubSub { subscriptions, tracked, .. } = &mut *self.0;
        if let Some(keys_max) = tracked.keys_that_fit(bytes_max) {
            let evicted = tracked.evict(keys_max, Audience { subscriptions, clients: &self.1.clients });
            self.0.send_invalidations(self.1, evicted, Timing::AtOnce);
        }
    }
}

/// The latest time at which an event of this age can have happened. The age comes from another machine's clock, which may run faster.
fn latest_time(age: Duration, now: Moment) -> Moment {
    now - (age - age / 512)
}

fn push_invalidation(core: &mut Core, id: ClientId, news: &Invalidation, timing: Timing) {
    let mut bytes = core.clients.take_buffer();
    tracking::write_invalidation(&mut bytes, news, &core.clients[id].session);
    match timing {
        _ if bytes.is_empty() => {}
        Timing::AtOnce if !planted::is(Bug::InvalidationBehindReplies) => core.push_ahead(id, &bytes),
        Timing::AtOnce | Timing::BehindReplies => core.push_in_order(id, &bytes, None),
    }
    core.clients.recycle(bytes);
}
