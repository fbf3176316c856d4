//! Connects the frontend to Pontoon's own nodes: the frames that they send, and the features that only they support.

use std::borrow::Cow;
use std::sync::Arc;
use std::time::Duration;

use bytes::Bytes;

use super::Frontend;
use super::backend_features::{BackendFeatures, FeatureSet};
use super::sync::handle_sync;
use crate::keyspace::is_search;
use crate::net::Moment;
use crate::protocol::command::{CommandError, CommandId, CommandSpec, Route, resolve};
use crate::protocol::internal::frame::{Kind, RawFrame, Refusal, ReplyHead, split_numbered};
use crate::protocol::resp::request::Args;
use crate::protocol::{errors, search};
use crate::proxy::clients::{Acceptance, Recourse, RequestKey, charge_user};
use crate::proxy::features::{Discovery, Messages, OtherProxies, Peers, PubSub, Searches, receive_index_list};
use crate::proxy::forward::{LARGE_REPLY_BYTES, PendingKind, RaftShards, block_if_empty, rounds, split_if_refused};
use crate::proxy::leaders::{Assembled, InputCursor, LinkError, NodeContext, Nodes, RoutingTable, Stage};
use crate::proxy::process::{COPY_BYTES_MAX, ClientId, ClientView, Departure, NodeIndex, PortUsage, ReplyRoom};
use crate::proxy::routing::{Merged, Router, ShardMap, TickRate, continue_read};
use crate::topology::Level;
use crate::topology::{Catalog, NodeName};

/// One worker's frontend, with Pontoon's own nodes as its backend.
pub type RaftFrontend = Frontend<RaftShards>;

#[derive(Debug)]
pub struct RaftFeatures {
    pubsub: Box<PubSub>,
    searches: Searches,
    discovery: Discovery,
    other_proxies: OtherProxies,
}

impl BackendFeatures for RaftShards {
    type Features = RaftFeatures;
}

impl FeatureSet<RaftShards> for RaftFeatures {
    fn new(now: Moment) -> Self {
        Self {
            pubsub: Box::new(PubSub::new(now)),
            searches: Searches::default(),
            discovery: Discovery::default(),
            other_proxies: OtherProxies::default(),
        }
    }

    fn handle(
        &mut self,
        router: &mut Router<RaftShards>,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Acceptance {
        match spec.route {
            Route::EveryShard(merge) => router.handle_all_keys(id, spec, args, merge),
            Route::Search => self.searches.handle(router, id, spec, args),
            Route::Cursor => router.handle_cursor(id, spec, args),
            _ => router.handle_blocking(id, spec, args),
        }
    }

    /// A command that the cluster might support waits until the feature level is known.
    fn handle_unresolved(
        &mut self,
        router: &mut Router<RaftShards>,
        id: ClientId,
        args: Args<'_>,
        error: CommandError,
    ) -> Result<&'static CommandSpec, Acceptance> {
        if matches!(error, CommandError::UnknownCommand) && is_search(args) && resolve(args).is_err() {
            return Err(router.refuse_known(id, &crate::protocol::search::errors::unsupported(args.name())));
        }
        let Some(spec) = resolve(args).ok().filter(|spec| router.backend.nodes.is_enabled(spec.level).is_none()) else {
            return Err(router.refuse_unresolved(id, args, error));
        };
        router.core.clients[id].session.note(spec, router.core.env.now());
        Err(match router.wait_for_owner(id) {
            Acceptance::Later => Acceptance::Later,
            Acceptance::Accepted => router.refuse_known(id, errors::NO_OWNER),
        })
    }

    fn admit_connection(
        &mut self,
        router: &mut Router<RaftShards>,
        peers: &mut Peers,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
    ) -> Result<(), Acceptance> {
        match spec.id {
            CommandId::Publish | CommandId::SPublish => Err(self.pubsub.handle_publish(router, id, spec, args)),
            CommandId::Client if args.is(1, "tracking") && args.is(2, "on") => router.await_level(id, Level::OLDEST),
            CommandId::Client if args.is(1, "maint_notifications") => {
                self.discovery.configure(id, args);
                Ok(())
            }
            CommandId::Client => self.other_proxies.handle(router, peers, id, spec, args),
            CommandId::Sync => router.await_level(id, Level::OLDEST).and_then(|()| handle_sync(router, id, spec)),
            // Before the first catalog, these resolve to their forms for a proxy without Pontoon's shards.
            CommandId::SwapDb | CommandId::Function => router.await_level(id, Level::OLDEST),
            CommandId::Cluster if router.core.env.server_state().cluster.is_enabled() => router.await_roster(id),
            CommandId::Sentinel => router.await_readiness(id),
            CommandId::Config => {
                router.await_memory(id, spec, args)?;
                self.other_proxies.share_events(router, id, spec, args)
            }
            CommandId::Info => router.await_memory(id, spec, args),
            _ => self.pubsub.await_earlier_messages(router, id, spec),
        }
    }

    fn takes_back(&mut self, router: &mut Router<RaftShards>, key: RequestKey, reply: &[u8]) -> bool {
        block_if_empty(router, key, reply) || split_if_refused(router, key, reply)
    }

    fn gather(&mut self, router: &mut Router<RaftShards>, parent: RequestKey) -> Option<Merged> {
        // A checked read keeps the parts of one try at most.
        if router.core.requests[parent].backend.all_keys.as_ref().is_some_and(|it| it.is_checked()) {
            self.searches.free_parts(parent);
        }
        let goes_on = router.continue_scan(parent)
            || continue_read(router, parent)
            || router.continue_all_keys(parent)
            || self.searches.continue_search(router, parent);
        (!goes_on).then(|| router.finish_parts(parent))
    }

    fn count_keys(
        &mut self,
        router: &mut Router<RaftShards>,
        parent: RequestKey,
        spec: &'static CommandSpec,
        command: &[u8],
    ) {
        router.count_keys(parent, spec, command);
    }

    #[inline]
    fn messages(&mut self) -> Option<&mut dyn Messages<RaftShards>> {
        Some(&mut *self.pubsub)
    }

    fn departed_proxies(&mut self, router: &mut Router<RaftShards>, is_wanted: bool) -> Vec<Departure> {
        self.discovery.departed_proxies(router, is_wanted)
    }

    fn ask_other_proxies(
        &mut self,
        router: &mut Router<RaftShards>,
        peers: &mut Peers,
        id: ClientId,
    ) -> Result<(), Acceptance> {
        self.other_proxies.before_exec(router, peers, id)
    }

    fn tell_other_proxies(&mut self, router: &mut Router<RaftShards>, spec: &CommandSpec, args: Args<'_>) {
        self.other_proxies.tell(router, spec, args);
    }

    fn announce_registry(&mut self, router: &mut Router<RaftShards>, key: RequestKey, reply: &[u8]) -> bool {
        self.other_proxies.announce_registry(router, key, reply)
    }

    fn ask_tubes(
        &mut self,
        router: &mut Router<RaftShards>,
        id: ClientId,
    ) -> Result<Option<Vec<PortUsage>>, Acceptance> {
        self.other_proxies.ask_tubes(router, id)
    }

    fn views_collected(&mut self, router: &mut Router<RaftShards>, views: &[ClientView]) {
        self.other_proxies.answer_forwarded(router, views);
    }

    fn client_leaves(&mut self, router: &mut Router<RaftShards>, id: ClientId) {
        self.pubsub.stop_listening(router, id);
        self.searches.forget(id);
        self.other_proxies.forget(id);
        self.discovery.forget(id);
    }

    #[inline]
    fn run_deferred(&mut self, router: &mut Router<RaftShards>) {
        if router.backend.has_news() {
            self.pubsub.review(router);
        }
        rounds::advance_if_due(router);
    }

    fn tick(&mut self, router: &mut Router<RaftShards>) {
        rounds::advance(router);
        self.pubsub.review(router);
        self.discovery.tick(router);
        self.other_proxies.tick(router);
    }

    fn expire(&mut self, router: &mut Router<RaftShards>) {
        for kind in router.backend.nodes.review_isolation(router.core.env.now()) {
            self.pubsub.note_gap(router, None, *kind, Duration::ZERO);
        }
        self.searches.tick(router);
    }

    fn tick_rate(&self) -> TickRate {
        match (self.other_proxies.is_unblocking(), self.pubsub.is_fencing() || self.other_proxies.holds_replies()) {
            (true, _) => TickRate::Fast,
            (false, true) => TickRate::Normal,
            (false, false) => TickRate::Idle,
        }
    }
}

/// The shell's entry points.
impl Frontend<RaftShards> {
    pub const fn routing(&self) -> &RoutingTable {
        &self.router.backend.nodes.routing
    }

    pub const fn catalog(&self) -> Option<&Arc<Catalog>> {
        self.router.backend.nodes.catalog.as_ref()
    }

    /// Adopts a catalog if it is newer. It need not come from a node.
    pub fn learn_catalog(&mut self, catalog: &Arc<Catalog>) {
        let old_order = self.router.backend.default_order();
        let respread = self.catalog().map(|old| old.spread.difference(catalog.spread)).unwrap_or_default();
        if self.with_nodes(|nodes, cx| nodes.adopt_catalog(cx, catalog)) {
            self.router.core.clients.close_active_in(respread);
            let (order, core) = (self.router.backend.default_order(), &mut self.router.core);
            if order != old_order && core.env.settings().order.is_none() {
                for id in core.clients.select(|_| true) {
                    core.clients[id].session.set_default_order(order);
                }
            }
            self.router.core.env.server_state().adopt_events(&catalog.events);
            self.follow_users(catalog.version, catalog.level, || catalog.users());
            self.router.core.clients.wake_postponed();
        }
    }

    /// See [`Nodes::seed_nodes`].
    pub fn seed_nodes(&mut self, seeds: impl IntoIterator<Item = (NodeName, String, Option<String>)>) {
        self.with_nodes(|nodes, cx| nodes.seed_nodes(cx, seeds));
    }

    /// See [`Nodes::node_answers`].
    pub fn node_answers(&mut self, node: NodeIndex, addr: &str) {
        self.with_nodes(|nodes, cx| nodes.node_answers(cx, node, addr));
    }

    /// Passes an event to the nodes' state, and delivers the answers that it leads to.
    pub(in crate::proxy) fn with_nodes<T>(&mut self, event: impl FnOnce(&mut Nodes, &mut NodeContext<'_>) -> T) -> T {
        self.with_backend(|backend, core| backend.with_nodes(core, event))
    }

    /// Tells all nodes and cluster clients that this proxy is shutting down on request.
    pub fn tell_end(&mut self) {
        self.router.backend.nodes.announce_shutdown(&self.router.core.env);
        self.features.discovery.announce_drain(&mut self.router);
    }
}

/// Frames.
impl Frontend<RaftShards> {
    /// Handles bytes from a node. After an error the connection is closed, and the proxy already treats it as lost.
    pub fn node_data(&mut self, node: NodeIndex, bytes: &[u8]) {
        let now = self.router.core.env.now();
        let link = &mut self.router.backend.nodes.links[node];
        if link.stage == Stage::Closed {
            return;
        }
        let input = link.begin_input(bytes, now);
        match self.receive_frames(node, &input) {
            Ok(end) => {
                self.features.pubsub.confirm(&mut self.router, Some(node));
                self.router.backend.nodes.links[node].end_input(input, &end, now);
            }
            Err(reason) => self.with_nodes(|nodes, cx| nodes.give_up_link(cx, node, &reason)),
        }
    }

    fn receive_frames(&mut self, node: NodeIndex, input: &[u8]) -> Result<InputCursor, LinkError> {
        let mut at = InputCursor::default();
        loop {
            let link = &mut self.router.backend.nodes.links[node];
            let Some(frame) = link.next_frame(input, &mut at)? else { return Ok(at) };
            if link.is_whole(&frame) {
                self.receive_message(node, frame.kind, frame.payload, None)?;
            } else {
                self.receive_fragment(node, frame)?;
            }
            self.deliver_answers();
        }
    }

    fn receive_fragment(&mut self, node: NodeIndex, frame: RawFrame<'_>) -> Result<(), LinkError> {
        let core = &mut self.router.core;
        let bytes_max = core.env.settings().limits.reply_bytes_max;
        let assembled = self.router.backend.nodes.links[node].assemble(frame, bytes_max, core.env.now())?;
        self.router.backend.review_arriving_reply(core, node);
        match assembled {
            Assembled::Nothing => {}
            Assembled::Message(message) => self.receive_message(node, frame.kind, &message, Some(&message))?,
            Assembled::SkippedReply(head, bytes) => self.receive_skipped_reply(node, head, bytes),
        }
        Ok(())
    }

    #[inline(always)]
    fn receive_message(
        &mut self,
        node: NodeIndex,
        kind: Kind,
        payload: &[u8],
        assembled: Option<&Bytes>,
    ) -> Result<(), LinkError> {
        let open = self.router.backend.nodes.links[node].is_open();
        match kind {
            Kind::Reply if open => {
                let (head, body) = ReplyHead::decode(payload)?;
                let large = match assembled {
                    Some(assembled) => Some(assembled.slice(payload.len() - body.len()..)),
                    None if body.len() > COPY_BYTES_MAX => Some(Bytes::copy_from_slice(body)),
                    None => None,
                };
                self.receive_reply(node, head, body, large);
            }
            Kind::Refusal if open => {
                self.router.backend.receive_refusal(&mut self.router.core, node, Refusal::decode(payload)?)
            }
            Kind::Cost if open => {
                let (id, rest) = split_numbered(payload)?;
                charge_user(&mut self.router.core, id, split_numbered(rest)?.0);
            }
            Kind::Orphan if open => self.router.backend.receive_orphan_answer(&mut self.router.core, payload)?,
            Kind::Messages if open => self.features.pubsub.receive(&mut self.router, node, payload)?,
            Kind::Clients if open => self.features.other_proxies.receive(&mut self.router, node, payload)?,
            Kind::Indexes if open => receive_index_list(&mut self.router, payload)?,
            Kind::Catalog if open => {
                if let Some(catalog) = self.router.backend.nodes.receive_catalog(node, payload)? {
                    self.learn_catalog(&Arc::new(catalog));
                }
            }
            Kind::Welcome => {
                if self.with_nodes(|nodes, cx| nodes.receive_welcome(cx, node, payload))? {
                    self.features.pubsub.greet_hub(&mut self.router, node);
                    self.with_nodes(|nodes, cx| nodes.tick_node(cx, node));
                }
            }
            _ => {
                if self.with_nodes(|nodes, cx| nodes.receive_control(cx, node, kind, payload))? {
                    self.router.core.clients.wake_postponed();
                }
            }
        }
        Ok(())
    }

    /// Takes a shard's reply from its node to its client.
    fn receive_reply(&mut self, node: NodeIndex, mut head: ReplyHead, body: &[u8], large: Option<Bytes>) {
        let Some(key) = self.router.backend.find_in_flight(&mut self.router.core, node, head.id, body.len()) else {
            return rounds::receive_reply(&mut self.router, node, head, body);
        };
        if body.len() >= LARGE_REPLY_BYTES {
            let room = self.router.core.room_for_reply(key, body.len(), Recourse::Retry);
            if room != ReplyRoom::Now {
                return self.drop_reply(key, head, body.len(), room);
            }
        }
        if !self.router.backend.accept_reply(&mut self.router.core, key, node, body) {
            return;
        }
        let request = &mut self.router.core.requests[key];
        request.delivery.is_unchanged = head.take_mark();
        let (client, shard) = (request.client, request.shard);
        let is_too_large = request.backend.kind == PendingKind::AllKeys
            && !self.features.searches.admit_part(&request.answer, body.len());
        let listens = self.router.core.clients[client].session.listens();
        if listens {
            self.features.pubsub.track(&mut self.router, key, node, head);
        }
        let reply = if is_too_large {
            Cow::Owned(format!("-{}\r\n", search::errors::TOO_LARGE).into())
        } else {
            self.router.backend.unwrap_reply(&mut self.router.core, key, body)
        };
        let large =
            large.filter(|_| matches!(reply, Cow::Borrowed(_))).map(|large| large.slice(body.len() - reply.len()..));
        let may_send = self.router.backend.complete_request(&mut self.router.core, key, node, head.index, &reply);
        if self.router.backend.finish(&mut self.router.core, key, &reply)
            && !(listens && self.features.pubsub.holds_for_cache(&mut self.router, key, node, &reply))
        {
            self.answer(key, &reply, large);
        }
        if may_send {
            self.router.backend.reopen_queue(&mut self.router.core, client, shard);
        }
    }

    /// Handles a reply for which there was no memory. Its request is sent again, or gets an error.
    #[cold]
    fn drop_reply(&mut self, key: RequestKey, head: ReplyHead, bytes: usize, room: ReplyRoom) {
        let node = self.router.core.requests[key].backend.node;
        if let Some(error) = self.router.backend.miss_reply(&mut self.router.core, key, bytes, room) {
            self.receive_reply(node, head, format!("-{error}\r\n").as_bytes(), None);
        }
    }

    /// Handles the end of a reply that was not kept.
    fn receive_skipped_reply(&mut self, node: NodeIndex, head: ReplyHead, bytes: usize) {
        if let Some(key) = self.router.backend.find_in_flight(&mut self.router.core, node, head.id, bytes) {
            let room = self.router.core.room_for_reply(key, bytes, Recourse::Lost);
            self.drop_reply(key, head, bytes, room);
        }
    }
}

#[cfg(test)]
impl Frontend<RaftShards> {
    pub fn messages(&self) -> &dyn Messages<RaftShards> {
        &*self.features.pubsub
    }

    pub fn stop_listening(&mut self, id: ClientId) {
        self.features.pubsub.stop_listening(&mut self.router, id);
    }
}
