//! Reserves memory for the missing parts of a long reply from several shards (docs/internals/containers.md).
//!
//! Invariant: replies that are each partly here do not block each other. A first part is kept only if the others are likely to fit,
//! and a reply that outgrows that estimate fails if it gets no room in time.

use super::memory::ReplyRoom;
use super::outbox::COPY_BYTES_MAX;
use crate::frontend::limits::memory::{JAM_MAX, Mark};
use crate::frontend::routing::request::{Answer, RequestKey};
use crate::frontend::{Backend, Frontend};
use crate::net::Moment;

/// Expects each missing part to be as long as the first long one.
#[derive(Clone, Copy, Debug)]
pub struct Reservation {
    part_bytes: usize,
    /// Since when no part has found room, although the client is waiting for this reply.
    blocked_since: Option<Moment>,
}

impl<B: Backend> Frontend<B> {
    pub(super) fn reservation_of(&self, whole: RequestKey) -> Option<(Reservation, usize)> {
        let Answer::Scatter(scatter) = &self.requests[whole].answer else { return None };
        Some((scatter.reservation?, scatter.missing as usize))
    }

    pub(super) fn reserved_bytes(&self, whole: RequestKey) -> usize {
        self.reservation_of(whole).map_or(0, |(reservation, missing)| reservation.part_bytes * missing)
    }

    /// Adjusts the `room` that any reply would get, for one of the parts of `whole`.
    pub fn room_for_part(&mut self, whole: RequestKey, bytes: usize, room: ReplyRoom) -> ReplyRoom {
        if room == ReplyRoom::Never || !self.memory.is_limited() || self.requests[whole].scatter_mut().write {
            return room;
        }
        let is_next = self.is_sent_next(whole);
        let can_merge = room == ReplyRoom::Now
            || self.memory.fits(self.received_bytes(whole), if is_next { Mark::Last } else { Mark::Reserve });
        let Some(reservation) = &mut self.requests[whole].scatter_mut().reservation else {
            return if room == ReplyRoom::Now && bytes > COPY_BYTES_MAX {
                self.reserve_for_parts(whole, bytes)
            } else {
                room
            };
        };
        if room == ReplyRoom::Now || can_merge && bytes <= reservation.part_bytes {
            reservation.blocked_since = None;
            return ReplyRoom::Now;
        }
        let is_jammed =
            is_next && self.env.now.since(*reservation.blocked_since.get_or_insert(self.env.now)) >= JAM_MAX;
        if is_jammed { ReplyRoom::Never } else { ReplyRoom::Later }
    }

    fn reserve_for_parts(&mut self, whole: RequestKey, bytes: usize) -> ReplyRoom {
        let missing = self.requests[whole].scatter_mut().missing as usize;
        let part_bytes = bytes.min(self.memory.bytes_at(Mark::Tight) / missing);
        let wanted_bytes = part_bytes * (missing - 1);
        if wanted_bytes == 0 {
            return ReplyRoom::Now;
        }
        // Replies that wait for earlier ones may hold all memory up to `Mark::Full`, so one at a time may exceed it.
        let is_next = self.is_sent_next(whole);
        let mark = if is_next && !self.memory.is_assembling() { Mark::Reserve } else { Mark::Full };
        if !self.memory.fits(wanted_bytes, mark) {
            return if self.precedes_search(whole) { ReplyRoom::Now } else { ReplyRoom::Later };
        }
        self.requests[whole].scatter_mut().reservation = Some(Reservation { part_bytes, blocked_since: None });
        self.memory.add_input(wanted_bytes);
        if is_next {
            self.memory.set_assembling(true);
        }
        ReplyRoom::Now
    }
}
