//! A replica's write path: admission control, which proposes a write or rejects it before it reaches the log.
//!
//! Whether a write executes is decided at apply (docs/internals/consistency.md: judged at apply, R5). This module checks only what apply
//! must not depend on, such as memory and migration throttling, and holds the requests for frozen slots.

use super::leader_time::LeaderTime;
use super::proposals::{EntryWaiter, PACKED_BYTES_MAX};
use super::{Replica, Turn};
use crate::keyspace::{Entry, Keyspace};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::engine::{Room, ShardRoom, memory};
use crate::planted::{self, Bug};
use crate::protocol::errors;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::{Named, WriteKind};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Span;
use crate::topology::{Selection, Slot};

impl Replica {
    pub(super) fn write(
        &mut self,
        head: &RequestHead,
        kind: &WriteKind,
        body: &[u8],
        ticket: Ticket,
        deadline: Moment,
        turn: &mut Turn<'_>,
    ) {
        let Some(leading) = self.leading.filter(|_| self.group.leads()) else {
            return self.refuse(ticket, RefusalReason::NotLeader, turn);
        };
        if self.is_full() {
            return self.refuse(ticket, RefusalReason::Busy, turn);
        }
        match kind {
            WriteKind::Block(named) if self.gather_returning(named.identity.id, head, body, ticket, turn) => return,
            WriteKind::Cancel { named, .. } => self.release_before_cancel(named.identity.id, turn),
            _ => {}
        }
        if let Some(slot) = head.slot {
            if self.moving.is_frozen(slot) {
                return self.answer_elsewhere(ticket, slot, deadline, turn);
            }
            if let Some(foreign) = self.foreign_on_arrival(slot, kind, head.selection, body, turn.spans) {
                return self.turn_away(ticket, foreign, deadline, turn);
            }
            // Blocking commands are not throttled: they write little, and may wait for long.
            if !kind.is_blocking() && !self.moving.admits(slot, body.len(), turn.now) {
                return self.refuse(ticket, RefusalReason::Busy, turn);
            }
        }
        if self.room.room < Room::Enough
            && let Some(reason) = self.lacks_room_for(kind, body, turn.spans)
        {
            return self.refuse(ticket, reason, turn);
        }
        let keyspace = self.machine.keyspace();
        let growth =
            keyspace.map(|keyspace| memory::growth(&self.memory, keyspace, kind, head.selection, body, turn.spans));
        let growth = growth.unwrap_or_default();
        // A retry may already have been executed, so it must not be told that it was not.
        let is_sure = !kind.is_retried() && !self.was_taken(kind);
        if self.memory.is_full_for(&growth) && is_sure && memory::request_adds(kind, body, turn.spans) {
            let waiting = EntryWaiter { ticket, deadline, _in_flight: None };
            return self.reject(kind, head, body, waiting, leading, turn);
        }
        if self.memory.is_eviction_behind()
            && (memory::request_adds(kind, body, turn.spans) || super::scripts::may_call(kind, body))
        {
            self.counts.eviction_waits += 1;
            return self.refuse(ticket, RefusalReason::Busy, turn);
        }
        let time = leading.at(turn.now, turn.wall, self.machine.log_time());
        if self.blocked.alarms.may_have_backlog(time) && self.meets_backlog(kind.body(body), head.selection, time, turn)
        {
            return self.refuse(ticket, RefusalReason::Busy, turn);
        }
        self.log_distance(time, turn);
        // Apply decides (judged at apply, R5), but the client's later writes would overtake one that apply refuses (in order, R1).
        if !kind.is_blocking() && !kind.is_retried() && self.is_forgotten(kind, time) {
            self.propose_tick(time);
            return self.refuse(ticket, RefusalReason::Forgotten, turn);
        }
        let rewritten;
        let body = if super::scripts::may_call(kind, body) {
            match self.prepare_calls(kind, body, time, turn.spans) {
                Ok(other) => rewritten = other,
                Err(reason) => return self.refuse(ticket, reason, turn),
            }
            rewritten.as_deref().unwrap_or(body)
        } else {
            body
        };
        let seen = self.machine.keyspace().map_or(0, Keyspace::ownership);
        let mut entry = Entry::of_write(kind, body, time, turn.seed, head.resp3, seen, head.selection);
        if let Entry::Block { link, .. } = &mut entry {
            // Its proxy may have died while it waited for a lock.
            if !turn.answers.is_awaited(ticket, turn.now) {
                return self.refuse(ticket, RefusalReason::Busy, turn);
            }
            *link = self.blocked.links.register(ticket);
        }
        let mut ticket = Some(ticket);
        if planted::is(Bug::AnsweredBeforeMajority) && body.starts_with(b"*3\r\n$3\r\nSET\r\n") {
            ticket.take().into_iter().for_each(|ticket| turn.answers.reply(ticket, self.state_index, b"+OK\r\n"));
        }
        let waiting = |bytes| {
            ticket.map(|ticket| EntryWaiter { ticket, deadline, _in_flight: Some(self.memory.carry(bytes, growth)) })
        };
        if body.len() > PACKED_BYTES_MAX {
            let mut data = Vec::with_capacity(body.len() + 64);
            entry.encode(self.entry_level(), &mut data);
            let waiting = waiting(data.len());
            self.proposals.push(data, waiting);
        } else {
            self.proposals.pack(&entry, self.entry_level(), waiting);
        }
    }

    /// Proposes an encoded entry, if there is one, without a waiting request.
    pub(in crate::node) fn propose_encoded(&mut self, entry: Option<Vec<u8>>) {
        entry.into_iter().for_each(|entry| self.proposals.push(entry, None));
    }

    /// How many requests are about to be proposed.
    pub(in crate::node) fn waiting_proposals(&self) -> usize {
        self.proposals.waiting()
    }

    /// The reason to refuse a write for lack of disk space on the shard, if any. A write that may already have been executed must not be
    /// told that nothing changed, so it is retried while the disks are completely full.
    pub fn lacks_room_for(&self, kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> Option<RefusalReason> {
        let is_lacking = match self.room.room {
            Room::Enough => false,
            Room::Little => memory::request_adds(kind, body, spans),
            Room::Nothing => true,
        };
        if !is_lacking || self.leading.is_none() {
            return None;
        }
        let may_be_taken = kind.is_retried() || kind.is_blocking() || self.was_taken(kind);
        match self.room {
            ShardRoom { is_elsewhere: true, .. } => Some(RefusalReason::Busy),
            _ if !may_be_taken => Some(RefusalReason::DiskFull),
            ShardRoom { room, .. } => (room == Room::Nothing).then_some(RefusalReason::Busy),
        }
    }

    /// Finds a slot of the write that the applied state does not own. Such a write is redirected now, whatever apply would decide.
    /// Otherwise apply could refuse it and accept its client's next write, and the retry would execute out of order, here or elsewhere (in
    /// order, R1). A multi-slot write that was or may have been executed is left to apply, which looks up its cached reply.
    fn foreign_on_arrival(
        &self,
        first: Slot,
        kind: &WriteKind,
        selection: Selection,
        body: &[u8],
        spans: &mut Vec<Span>,
    ) -> Option<Slot> {
        let keyspace = self.machine.keyspace()?;
        let is_foreign = |slot: &Slot| keyspace.owns(*slot).is_none();
        if is_foreign(&first) {
            return Some(first);
        }
        let may_have_moved = self.moving.may_have_moved() || keyspace.imports().next().is_some();
        if !may_have_moved || matches!(kind, WriteKind::Cancel { .. }) {
            return None;
        }
        let is_known = || self.was_taken(kind) || kind.is_retried() && self.is_forgotten(kind, keyspace.log_time());
        kind.body(body).find_slot(selection, spans, is_foreign).filter(|_| !is_known())
    }

    fn turn_away(&mut self, ticket: Ticket, slot: Slot, deadline: Moment, turn: &mut Turn<'_>) {
        if !self.moving.is_frozen(slot) && self.location(slot).is_none() {
            // The slot was never here, and its import is not applied yet.
            return self.refuse(ticket, RefusalReason::Behind, turn);
        }
        self.answer_elsewhere(ticket, slot, deadline, turn);
    }

    /// Rejects a write for lack of memory. If it has a write ID, the rejection goes through the log, in order with its client's other
    /// writes. So a retry after memory is freed does not execute behind them.
    fn reject(
        &mut self,
        kind: &WriteKind,
        head: &RequestHead,
        body: &[u8],
        waiting: EntryWaiter,
        leading: LeaderTime,
        turn: &mut Turn<'_>,
    ) {
        self.counts.out_of_memory += 1;
        let transaction = matches!(kind, WriteKind::Transaction(_));
        if let Some(&Named { identity, .. }) = kind.named() {
            let parts = memory::rejected_parts(kind, head.slot, head.selection, body, turn.spans);
            if !parts.is_empty() {
                let time = leading.at(turn.now, turn.wall, self.machine.log_time());
                let mut data = Vec::with_capacity(64 + parts.len());
                Entry::Reject { time, transaction, identity, parts: &parts }.encode(self.entry_level(), &mut data);
                self.proposals.push(data, Some(waiting));
                return;
            }
        }
        self.answer_out_of_memory(transaction, waiting.ticket, turn);
    }

    /// Sends the error as an ordinary reply, not a refusal, so the client's later requests are still accepted.
    fn answer_out_of_memory(&mut self, transaction: bool, ticket: Ticket, turn: &mut Turn<'_>) {
        turn.scratch.clear();
        let text = errors::OUT_OF_MEMORY;
        let text = if transaction { &errors::exec_abort(text) } else { text };
        ReplyWriter::new(turn.scratch, false).error(text);
        turn.answers.reply(ticket, self.state_index, turn.scratch);
    }
}
