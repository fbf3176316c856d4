//! Puts new requests into their shards' queues, including the special cases: blocking commands and cursors.

use super::RaftShards;
use crate::frontend::routing::cross_shard::Destination;
use crate::frontend::routing::request::{Answer, RequestKey, State};
use crate::frontend::{ClientId, Frontend, ShardMap, Taken};
use crate::protocol::command::{CommandSpec, blocking_timeout};
use crate::protocol::errors;
use crate::protocol::internal::identity::CancelHow;
use crate::protocol::resp::request::Args;
use crate::topology::Slot;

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
    pub(super) fn take_cursor(&mut self, id: ClientId, spec: &CommandSpec, args: Args<'_>) -> Taken {
        let cursor = std::str::from_utf8(args.get(1)).ok().and_then(|text| text.parse::<u64>().ok());
        let Some(slot) = cursor.and_then(Slot::of_cursor) else {
            return self.reject(id, errors::INVALID_CURSOR);
        };
        let Some(place) = self.backend.place_of(slot) else { return self.refuse_without_owner(id) };
        let request = self.prepare(id, spec, args.bytes(), None);
        self.launch(request, place);
        Taken::Yes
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
