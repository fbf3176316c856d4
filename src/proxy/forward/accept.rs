//! Accepts the requests that need more than one place in a queue: blocking commands, cursors, commands over all keys, and connection
//! commands that wait for nodes.

use super::all_keys::{self, AllKeys, COUNT_DEADLINE, checks_all_keys};
use super::request::PendingKind;
use super::stream_tries::try_as_read;
use super::{RaftShards, Router};
use crate::net::Moment;
use crate::protocol::command::{CommandId, CommandSpec, Merge, Route, blocking_timeout, by_id};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::reply_scan::is_error;
use crate::protocol::resp::request::Args;
use crate::proxy::clients::{Acceptance, Deadline, RequestKey};
use crate::proxy::leaders::{MemoryPoll, Nodes, memory, roster};
use crate::proxy::process::{ClientId, MemoryRequest};
use crate::proxy::routing::{CursorRanges, Destination, KeyLocation, Merged, Scatter, ShardMap, parse_cursor};
use crate::proxy::routing::{calls_for_split, make_parent, resend_in_parts};
use crate::topology::Level;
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
        let owner = self.nodes.routing.owner(first);
        let slots = self.nodes.routing.slots_by_owner().iter().find(|(shard, _)| Some(*shard) == owner);
        let last = slots.and_then(|(_, runs)| runs.end_of_run(first)).unwrap_or(first);
        let mut later = (last.number()..).map_while(Slot::new);
        later.find(|slot| self.owner(*slot) != self.owner(first)).map(Slot::cursor)
    }

    fn resume_at(&self, _: u64, returned: u64) -> Option<u64> {
        Some(returned)
    }
}

/// Sees the reply to an awaited command. If that can be split, and a coordinator could not execute it whole, sends its parts, and
/// returns `true`.
pub fn split_if_refused(router: &mut Router, key: RequestKey, reply: &[u8]) -> bool {
    let request = &router.core.requests[key];
    if request.backend.kind != (PendingKind::CrossShard { is_transaction: false }) {
        return false;
    }
    if is_flush(request.command.id()) {
        router.core.env.server_state().indexes.poll_soon();
    }
    let Some(spec) = by_id(request.command.id()).filter(|spec| is_error(reply) && calls_for_split(spec, reply)) else {
        return false;
    };
    match spec.route {
        Route::Split(merge) => resend_in_parts(router, key, merge),
        Route::EveryShard(merge) => {
            let all_keys = AllKeys::new(spec, request.body(), request.deadline);
            make_parent(router, key, Scatter::new(merge, true));
            router.core.requests[key].backend.all_keys = Some(Box::new(all_keys));
            router.enqueue_round(key);
            true
        }
        _ => false,
    }
}

pub(super) const fn is_flush(command: CommandId) -> bool {
    matches!(command, CommandId::FlushAll | CommandId::FlushDb)
}

/// Blocks a client on a request that is in no queue. `ending` is set for a cross-shard request that must not wait.
pub(super) fn begin_wait(
    router: &mut Router,
    request: RequestKey,
    destination: Destination,
    until: Option<Moment>,
    ending: Option<CancelHow>,
) {
    match destination {
        Destination::Shard(location) => {
            // Without keys the command can only fail, so there is nothing to wait for.
            if location.slot.is_some() {
                router.backend.wait_for(&mut router.core, request, until);
            }
            router.enqueue(request, location);
        }
        Destination::Coordinator(location) => {
            router.core.requests[request].shard = location.shard;
            router.core.block(request);
            router.backend.wait_cross_shard(&mut router.core, request, until, ending);
        }
    }
}

impl Router {
    /// Accepts a blocking command.
    pub fn handle_blocking(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Acceptance {
        // A blocked client's disconnect is handled at once, which needs its deferred messages sent, and its attached tasks known.
        if self.waits_for_deferred(id)
            || self.core.clients[id].expects_tasks() && self.core.clients.wait_for_replies(id)
        {
            return Acceptance::Later;
        }
        let waited =
            self.core.clients[id].waits_since().map(|since| self.core.env.now().since(since)).unwrap_or_default();
        let timeout = match blocking_timeout(spec, args) {
            Ok(timeout) => timeout.map(|timeout| timeout.saturating_sub(waited)),
            Err(text) => return self.reject(id, text),
        };
        let until = timeout.map(|timeout| self.core.env.now() + timeout);
        let destination = match self.find_destination(id, spec, args) {
            Ok(Destination::Shard(location)) if try_as_read(self, id, (spec, args), location, until) => {
                return Acceptance::Accepted;
            }
            Ok(destination) => destination,
            Err(acceptance) => return acceptance,
        };
        let request = self.prepare(id, spec, args.bytes(), None);
        begin_wait(self, request, destination, until, (!spec.may_wait(args)).then_some(CancelHow::Timeout));
        Acceptance::Accepted
    }

    /// Accepts a scan. The cursor's upper bits are the slot at which it continues.
    pub fn handle_cursor(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Acceptance {
        match parse_cursor(args.get(1)).filter(|cursor| Slot::of_cursor(*cursor).is_some()) {
            Some(cursor) if self.backend.page_at(cursor).is_some() => self.handle_scan(id, spec, args, cursor),
            Some(_) => self.refuse_without_owner(id),
            None => self.reject(id, errors::INVALID_CURSOR),
        }
    }

    /// Accepts a command over all keys.
    pub fn handle_all_keys(
        &mut self,
        id: ClientId,
        spec: &'static CommandSpec,
        args: Args<'_>,
        merge: Merge,
    ) -> Acceptance {
        if !self.backend.nodes.routing.has_slot_map() {
            return self.refuse_without_owner(id);
        }
        let is_checked = matches!(spec.id, CommandId::Keys | CommandId::DbSize) && checks_all_keys(self, id);
        if (spec.is_write() || is_checked) && self.core.clients.wait_for_replies(id) {
            return Acceptance::Later;
        }
        if self.backend.has_misplaced_of(&mut self.core, id, Slot::all()) {
            return self.core.clients.postpone(id);
        }
        if is_flush(spec.id) && self.coordinates_all_keys() && self.core.clients[id].session.is_atomic(true) {
            let Some(location) = Slot::all().next().and_then(|slot| self.backend.locate_slot(slot)) else {
                return self.refuse_without_owner(id);
            };
            let request = self.prepare(id, spec, args.bytes(), None);
            self.enqueue_alone(request, Destination::Coordinator(location));
            return Acceptance::Accepted;
        }
        let rng = if merge == Merge::AnyOne { self.backend.rng.next() } else { 0 };
        let scatter = Scatter { rng, ..Scatter::new(merge, spec.is_write()) };
        let parent = self.allocate_parent(id, spec, args.bytes().len(), scatter);
        let mut all_keys = AllKeys::new(spec, args.bytes(), self.core.requests[parent].deadline);
        if is_checked {
            all_keys.check(self.core.env.now());
        }
        self.core.requests[parent].backend.all_keys = Some(Box::new(all_keys));
        self.core.await_answer(parent);
        self.enqueue_round(parent);
        Acceptance::Accepted
    }

    /// Runs a key-counting command on all shards as a part of another request, with a short deadline.
    pub fn count_keys(&mut self, parent: RequestKey, spec: &'static CommandSpec, command: &[u8]) {
        let timeout = COUNT_DEADLINE + self.backend.nodes.links.round_trip() * 3;
        let all_keys = AllKeys::new(spec, command, Deadline::after(self.core.env.now(), timeout));
        self.core.requests[parent].backend.all_keys = Some(Box::new(all_keys));
        self.enqueue_round(parent);
    }

    /// Merges the replies to the parts of a request, without those that only located a slot.
    pub fn finish_parts(&mut self, parent: RequestKey) -> Merged {
        let left = self.core.requests[parent].backend.all_keys.as_ref().map_or(0, |all_keys| all_keys.slots_left());
        if is_flush(self.core.requests[parent].command.id()) {
            self.core.env.server_state().indexes.poll_soon();
        }
        let mut merged = self.merge_parts(parent, |part| !part.backend.probe || is_error(part.body()));
        all_keys::report_uncovered(&mut merged, left);
        merged
    }

    /// Makes a command wait for the first catalog, and until it is known whether the cluster has a feature level,
    /// because a client that is refused does not retry.
    pub fn await_level(&mut self, id: ClientId, level: Level) -> Result<(), Acceptance> {
        if self.backend.nodes.is_enabled(level).is_none() { Err(self.refuse_without_owner(id)) } else { Ok(()) }
    }

    /// Makes `SENTINEL` wait for the roster, or briefly for a proxy that is starting, which would otherwise name no master.
    pub fn await_readiness(&mut self, id: ClientId) -> Result<(), Acceptance> {
        match self.core.env.process().not_ready() {
            None => self.await_roster(id),
            Some(_) => self.core.postpone_while_starting(id),
        }
    }

    /// Makes a `CLUSTER` or `SENTINEL` command wait for the roster. Returns `Ok` if it can be answered now.
    pub fn await_roster(&mut self, id: ClientId) -> Result<(), Acceptance> {
        self.await_level(id, Level::OLDEST)?;
        if roster::refresh(&mut self.backend.nodes.links, &self.backend.nodes.routing, self.core.env.now()) {
            return Ok(());
        }
        self.core.postpone_within(id, roster::TIMEOUT + self.backend.nodes.links.round_trip())
    }

    /// Makes a connection command wait for the nodes if it concerns memory, and any `INFO` for the first catalog.
    /// Returns `Ok` if it can be answered now.
    pub fn await_memory(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Result<(), Acceptance> {
        let poll = self.core.clients[id].backend.memory_poll.take();
        let request = MemoryRequest::of(spec, args, &self.core.env.server_state().parameters);
        let Nodes { catalog, links, .. } = &mut self.backend.nodes;
        if catalog.is_none() && (request.is_some() || spec.id == CommandId::Info) {
            return self.core.postpone_within(id, memory::TIMEOUT + links.round_trip() * 2);
        }
        let database = self.core.clients[id].session.database();
        let is_spared = catalog.as_ref().is_some_and(|catalog| catalog.memory.config.spared().has(database));
        let request = if is_spared { request.and_then(MemoryRequest::without_policy) } else { request };
        let Some(request) = request else { return Ok(()) };
        let now = self.core.env.now();
        let next = match poll.map(|poll| poll.advance(request, catalog.as_deref(), links, now)) {
            None if self.core.clients.wait_for_replies(id) => return Err(Acceptance::Later),
            None => MemoryPoll::send(None, now + self.core.env.settings().limits.request_deadline, links, now),
            Some(Ok(Some(next))) => next,
            Some(Ok(None)) => return Ok(()),
            Some(Err(error)) => return Err(self.refuse_known(id, &error)),
        };
        self.core.clients[id].backend.memory_poll = Some(Box::new(next));
        Err(self.core.clients.postpone(id))
    }
}
