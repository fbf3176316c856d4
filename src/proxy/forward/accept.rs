//! Puts new requests into their shards' queues, including the special cases: blocking commands, cursors, commands over all keys, and
//! connection commands that wait for nodes.

use super::RaftShards;
use super::all_keys::{AllKeys, COUNT_DEADLINE};
use crate::protocol::command::{CommandId, CommandSpec, Merge, blocking_timeout};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Answer, Deadline, RequestKey, State};
use crate::proxy::commands::MemoryRequest;
use crate::proxy::frontend::Frontend;
use crate::proxy::leaders::{MemoryPoll, memory, roster};
use crate::proxy::process::ClientId;
use crate::proxy::routing::{Acceptance, CursorRanges, Destination, KeyLocation, Scatter, ShardMap, parse_cursor};
use crate::topology::gates::{REDIS_8_FROM, ROSTER_FROM};
use crate::topology::slot::{CURSOR_SLOT_SHIFT, Slot};

/// A range is a run of slots with the same owner.
impl CursorRanges for RaftShards {
    const POSITION_BITS: u32 = CURSOR_SLOT_SHIFT;
    const READ_LEVEL: Option<ReadLevel> = None;

    fn page_at(&self, cursor: u64) -> Option<(KeyLocation, u64)> {
        Some((self.locate_slot(Slot::of_cursor(cursor)?)?, cursor))
    }

    fn next_range(&self, cursor: u64) -> Option<u64> {
        let first = Slot::of_cursor(cursor)?;
        let owner = self.routing.owner(first);
        let slots = self.routing.slots_by_owner().iter().find(|(shard, _)| Some(*shard) == owner);
        let last = slots.and_then(|(_, runs)| runs.end_of_run(first)).unwrap_or(first);
        let mut later = (last.number()..).map_while(Slot::new);
        later.find(|slot| self.owner(*slot) != self.owner(first)).map(Slot::cursor)
    }

    fn resume_at(&self, _: u64, returned: u64) -> Option<u64> {
        Some(returned)
    }
}

impl Frontend<RaftShards> {
    /// Accepts a blocking command.
    pub(super) fn handle_blocking(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        // A blocked client's disconnect is handled at once, which needs its deferred messages sent, and its attached tasks known.
        if self.waits_for_deferred(id) || self.clients[id].expects_tasks() && self.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        let waited = self.clients[id].waits_since().map(|since| self.env.now().since(since)).unwrap_or_default();
        let timeout = match blocking_timeout(spec, args) {
            Ok(timeout) => timeout.map(|timeout| timeout.saturating_sub(waited)),
            Err(text) => return self.reject(id, text),
        };
        let location = match self.find_destination(id, spec, args) {
            Ok(Destination::Shard(location)) => location,
            Ok(Destination::Coordinator(location, _)) => {
                let request = self.prepare(id, spec, args.bytes(), None);
                self.requests[request].shard = location.shard;
                self.block(request);
                self.wait_cross_shard(
                    request,
                    timeout.map(|timeout| self.env.now() + timeout),
                    (!spec.may_wait(args)).then_some(CancelHow::Timeout),
                );
                return Acceptance::Accepted;
            }
            Err(acceptance) => return acceptance,
        };
        let request = self.prepare(id, spec, args.bytes(), None);
        // Without keys the command can only fail, so there is nothing to wait for.
        if location.slot.is_some() {
            self.wait_for(id, request, timeout);
        }
        self.enqueue(request, location);
        Acceptance::Accepted
    }

    /// Accepts a scan. The cursor's upper bits are the slot at which it continues.
    pub(super) fn handle_cursor(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        match parse_cursor(args.get(1)).filter(|cursor| Slot::of_cursor(*cursor).is_some()) {
            Some(cursor) if self.backend.page_at(cursor).is_some() => self.handle_scan(id, spec, args, cursor),
            Some(_) => self.refuse_without_owner(id),
            None => self.reject(id, errors::INVALID_CURSOR),
        }
    }

    /// Accepts a command over all keys.
    pub(super) fn handle_all_keys(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        merge: Merge,
    ) -> Acceptance {
        if !self.backend.routing.has_slot_map() {
            return self.refuse_without_owner(id);
        }
        if spec.is_write() && self.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        if self.has_misplaced_of(id, Slot::all()) {
            return self.clients.postpone(id);
        }
        let rng = if merge == Merge::AnyOne { self.backend.rng.next() } else { 0 };
        let scatter = Scatter { rng, ..Scatter::new(merge, spec.is_write()) };
        let parent = self.allocate_parent(id, spec, args.bytes().len(), scatter);
        let all_keys = AllKeys::new(spec, args.bytes(), self.requests[parent].deadline);
        self.requests[parent].backend.all_keys = Some(Box::new(all_keys));
        self.await_answer(parent);
        self.enqueue_round(parent);
        Acceptance::Accepted
    }

    /// Runs a key-counting command on all shards as a part of another request, with a short deadline.
    pub(super) fn count_keys(&mut self, parent: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        let timeout = COUNT_DEADLINE + self.backend.links.round_trip() * 3;
        let all_keys = AllKeys::new(spec, command, Deadline::after(self.env.now(), timeout));
        self.requests[parent].backend.all_keys = Some(Box::new(all_keys));
        self.enqueue_round(parent);
    }

    /// Launches the parts of the next round of a command over all keys.
    pub(crate) fn enqueue_round(&mut self, parent: RequestKey) {
        let Some(all_keys) = &mut self.requests[parent].backend.all_keys else { return };
        let (round, parts) = all_keys.next_round(&self.backend.routing);
        let mut allocated = Vec::with_capacity(parts.len());
        for (location, body) in parts {
            let part = self.allocate_part(parent, round.spec);
            round.prepare(&mut self.requests[part], body);
            allocated.push((part, location));
        }
        allocated.into_iter().for_each(|(part, location)| self.enqueue(part, location));
    }

    /// Makes a command that reports the Redis version wait briefly for the feature level, as just after the proxy starts.
    pub(super) fn await_version(&mut self, id: ClientId) -> Option<Acceptance> {
        if self.backend.is_enabled(REDIS_8_FROM).is_some() {
            return None;
        }
        self.postpone_within(id, roster::TIMEOUT + self.backend.links.round_trip())
    }

    /// Makes `SENTINEL` wait for the roster, or briefly for a proxy that is starting, which would otherwise name no master.
    pub(super) fn await_readiness(&mut self, id: ClientId) -> Option<Acceptance> {
        match self.env.process().not_ready() {
            None => self.await_roster(id),
            Some(_) => self.postpone_while_starting(id),
        }
    }

    /// Makes a `CLUSTER` or `SENTINEL` command wait for the roster. Returns `None` if it can be answered now.
    pub(super) fn await_roster(&mut self, id: ClientId) -> Option<Acceptance> {
        // Wait until the feature level is known, because a client that is refused does not retry.
        let Some(is_enabled) = self.backend.is_enabled(ROSTER_FROM) else { return Some(self.refuse_without_owner(id)) };
        let shares = is_enabled && self.env.server_state().cluster.shared_endpoint().is_some();
        if !shares || roster::refresh(&mut self.backend.links, &self.backend.routing, self.env.now()) {
            return None;
        }
        self.postpone_within(id, roster::TIMEOUT + self.backend.links.round_trip())
    }

    /// Makes a connection command wait for the nodes if it concerns memory. Returns `None` if it can be answered now.
    pub(super) fn await_memory(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Option<Acceptance> {
        let poll = self.clients[id].backend.memory_poll.take();
        let request = MemoryRequest::of(spec, args, &self.env.server_state().parameters)?;
        let (level, RaftShards { catalog, routing, links, .. }) = (self.backend.level(), &mut self.backend);
        if level.is_first() {
            // A catalog with a higher feature level may be about to arrive, such as just after the proxy starts.
            let is_behind = catalog.is_none() || links.iter().any(|link| link.revision > routing.revision());
            let timeout = memory::TIMEOUT + links.round_trip() * 2;
            return if spec.id == CommandId::Config && is_behind { self.postpone_within(id, timeout) } else { None };
        }
        let next = match poll.map(|poll| poll.advance(request, catalog.as_deref(), links, self.env.now())) {
            None if self.clients.wait_for_replies(id) => return Some(Acceptance::Later),
            None => MemoryPoll::send(
                None,
                self.env.now() + self.env.settings().limits.request_deadline,
                links,
                self.env.now(),
            ),
            Some(Ok(next)) => next?,
            Some(Err(error)) => return Some(self.refuse_known(id, &error)),
        };
        self.clients[id].backend.memory_poll = Some(Box::new(next));
        Some(self.clients.postpone(id))
    }

    /// Appends a request to its queue, and dispatches it if possible.
    #[inline]
    pub(super) fn enter_queue(&mut self, request_key: RequestKey) {
        let client_id = self.requests[request_key].client;
        if self.may_be_misplaced(client_id)
            && let Some(slot) = self.requests[request_key].slot
            && let Some(shard) = self.queue_of_slot(client_id, slot)
        {
            self.requests[request_key].shard = shard;
        }
        let request = &mut self.requests[request_key];
        if matches!(request.answer, Answer::Part(_)) {
            request.cost_bytes = request.body().len();
        }
        let (shard, cost_bytes) = (request.shard, request.cost_bytes);
        let client = &mut self.clients[client_id];
        self.backpressure.add(&mut client.backlog, 1, cost_bytes);
        let at = client.backend.queue_at(shard);
        client.backend.queues[at].append(&mut self.requests, request_key);
        self.dispatch(client_id, at);
    }

    /// Removes an abandoned request from its queue.
    pub(super) fn withdraw_request(&mut self, key: RequestKey) {
        let abandoned = self.given_up_wait(key);
        self.backend.wait_ends.abandoned.extend(abandoned);
        match self.requests[key].state {
            State::InFlight => {
                self.end_in_flight(key);
                self.leave_queue(key);
            }
            State::Waiting | State::Refused => self.leave_queue(key),
            State::Scattered => _ = self.backend.searches.remove(key),
            State::Answered | State::Ready | State::Free => {}
        }
        self.backend.large_replies.note_abandoned(&self.requests[key]);
        // It will not be retried, whatever its outcome.
        self.release_write_id(key);
    }
}
