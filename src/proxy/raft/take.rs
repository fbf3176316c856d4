//! Puts new requests into their shards' queues, including the special cases: blocking commands and cursors.

use super::RaftShards;
use crate::frontend::routing::cross_shard::Destination;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::routing::route::Place;
use crate::frontend::routing::scan::{CursorRanges, parse_cursor};
use crate::frontend::{ClientId, Frontend, ShardMap, Taken};
use crate::protocol::command::{CommandSpec, blocking_timeout};
use crate::protocol::errors;
use crate::protocol::internal::frame::ReadLevel;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Args;
use crate::topology::slot::{CURSOR_SLOT_SHIFT, Slot};

/// A range is a run of slots with the same owner.
impl CursorRanges for RaftShards {
    const POSITION_BITS: u32 = CURSOR_SLOT_SHIFT;
    const READ_LEVEL: Option<ReadLevel> = None;

    fn page_at(&self, cursor: u64) -> Option<(Place, u64)> {
        Some((self.place_of(Slot::of_cursor(cursor)?)?, cursor))
    }

    fn next_range(&self, cursor: u64) -> Option<u64> {
        let first = Slot::of_cursor(cursor)?;
        let mut later = (first.number()..).map_while(Slot::new);
        later.find(|slot| self.owner(*slot) != self.owner(first)).map(Slot::cursor)
    }

    fn resume_at(&self, _: u64, returned: u64) -> Option<u64> {
        Some(returned)
    }
}

impl Frontend<RaftShards> {
    /// Accepts a blocking command.
    pub(super) fn take_blocking(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Taken {
        let timeout = match blocking_timeout(spec, args) {
            Ok(timeout) => timeout,
            Err(text) => return self.reject(id, text),
        };
        let place = match self.find_destination(id, spec, args) {
            Ok(Destination::Shard(place)) => place,
            Ok(Destination::Coordinator(place, _)) => {
                let request = self.prepare(id, spec, args.bytes(), None);
                self.requests[request].shard = place.shard;
                self.block(request);
                self.wait_cross_shard(
                    request,
                    timeout.map(|timeout| self.now + timeout),
                    (!spec.may_wait(args)).then_some(CancelHow::Timeout),
                );
                return Taken::Yes;
            }
            Err(taken) => return taken,
        };
        let request = self.prepare(id, spec, args.bytes(), None);
        // Without keys the command can only fail, so there is nothing to wait for.
        if place.slot.is_some() {
            self.wait_for(id, request, timeout);
        }
        self.launch(request, place);
        Taken::Yes
    }

    /// Accepts a scan. The cursor's upper bits are the slot at which it continues.
    pub(super) fn take_cursor(&mut self, id: ClientId, spec: &'static CommandSpec, args: Args<'_>) -> Taken {
        match parse_cursor(args.get(1)).filter(|cursor| Slot::of_cursor(*cursor).is_some()) {
            Some(cursor) if self.backend.page_at(cursor).is_some() => self.take_scan(id, spec, args, cursor),
            Some(_) => self.refuse_without_owner(id),
            None => self.reject(id, errors::INVALID_CURSOR),
        }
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
    pub(super) fn forget_place(&mut self, key: RequestKey) {
        let abandoned = self.given_up_wait(key);
        self.backend.wait_ends.abandoned.extend(abandoned);
        match self.requests[key].state {
            State::Handed => {
                self.came_back(key);
                self.leave_queue(key);
            }
            State::Waiting | State::Refused => self.leave_queue(key),
            State::Scattered | State::Ready | State::Free => {}
        }
        // It will not be retried, whatever its outcome.
        self.release_write_id(key);
    }
}
