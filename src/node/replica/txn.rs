//! A replica's part in cross-shard transactions: it feeds its state to [`TwoPhaseCommit`], performs the resulting actions, and queues
//! requests that need a locked slot.

use std::time::Duration;

use super::proposals::{EntryWaiter, PACKED_BYTES_MAX};
use super::reading::line_of;
use super::{Replica, Turn};
use crate::keyspace::{Entry, ExecutionStart, Step};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::engine::Room;
use crate::node::txn::{Addressee, HeldRequest, TwoPhaseCommit, TxnAction, TxnContext, TxnRequest};
use crate::protocol::internal::coverage;
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::{ReadKind, RequestKind, TxnKind, WriteKind};
use crate::protocol::internal::txn::{ACROSS_FROM, NOTHING_CAME, TxnBody, TxnMessage};
use crate::protocol::resp::request::Span;
use crate::protocol::script::Shortage;
use crate::protocol::wire::Wire;
use crate::topology::{Catalog, ShardId, Slot};

/// A command over all keys skips locked slots. When it retries at most this many slots, it waits for their locks.
const AWAITED_SLOTS_MAX: usize = 256;

impl Replica {
    /// Accepts a transaction for this shard to coordinate.
    pub(super) fn coordinate(
        &mut self,
        head: &RequestHead,
        kind: TxnKind,
        body: &[u8],
        (ticket, deadline): (Ticket, Moment),
        turn: &mut Turn<'_>,
    ) {
        if self.leading.is_none() || !self.group.leads() {
            return self.refuse(ticket, RefusalReason::NotLeader, turn);
        }
        if self.entry_level() < ACROSS_FROM {
            return self.refuse(ticket, RefusalReason::Busy, turn);
        }
        let mut slots = Vec::from_iter(head.slot);
        kind.body(body).put_slots(head.selection, turn.spans, &mut slots);
        let (TxnKind { named, is_transaction }, RequestHead { selection, resp3, .. }) = (kind, *head);
        let start =
            ExecutionStart { body: body.into(), is_transaction, selection, resp3, slots, seed: turn.seed, date_us: 0 };
        self.txn.coordinate(TxnRequest { identity: named.identity, ticket, came: turn.now, deadline, start });
    }

    /// Registers a listener. A request without a slot or a read removes the client's listeners.
    pub(super) fn listen(&mut self, head: &RequestHead, read: &[u8], ticket: Ticket, turn: &mut Turn<'_>) {
        let Some(slot) = head.slot.filter(|_| !read.is_empty()) else {
            self.txn.listeners.withdraw(ticket);
            return turn.answers.reply(ticket, self.state_index, NOTHING_CAME);
        };
        if self.leading.is_none() {
            self.refuse(ticket, RefusalReason::NotLeader, turn);
        } else if !self.txn.listeners.add(head, slot, read, ticket, turn.now) {
            self.refuse(ticket, RefusalReason::Busy, turn);
        }
    }

    /// Whether a read or write can proceed now. If not, it has been queued behind a lock, or refused.
    #[inline(never)]
    pub(super) fn passes_locks(
        &mut self,
        head: &RequestHead,
        body: &[u8],
        (ticket, deadline): (Ticket, Moment),
        turn: &mut Turn<'_>,
    ) -> bool {
        let (Some(keyspace), Some(slots)) = (self.machine.keyspace(), slots_of(head, body, turn.spans)) else {
            return true;
        };
        let held = |slots| HeldRequest { head: *head, body: body.into(), ticket, deadline, slots };
        let admitted = self.txn.admit(keyspace, (ticket, !head.kind.is_write()), slots, held);
        self.carry_out_cross_shard(None, turn);
        admitted.inspect_err(|reason| self.refuse(ticket, *reason, turn)).unwrap_or(false)
    }

    /// Whether a migration step may be proposed now. A `Freeze` waits for the locks on its slots.
    pub(super) fn may_log(&mut self, step: &Step<'static>, now: Moment) -> bool {
        let (Step::Freeze { number, .. }, Some(keyspace)) = (step, self.machine.keyspace()) else { return true };
        let slots = keyspace.export(*number).into_iter().flat_map(|export| &export.slots).map(|it| it.slot);
        let may = self.txn.admit_freeze(step, slots.collect(), now, self.round_trip());
        if may {
            self.txn.note_unproposed();
        }
        may
    }

    /// Resets the transaction state after a leader change, or when the replica stops.
    pub(super) fn reset_cross_shard(&mut self, leads: bool, turn: &mut Turn<'_>) {
        let may_have_locks = self.machine.keyspace().is_some_and(|keyspace| keyspace.ledger().last_lock() > 0);
        self.txn.reset(leads.then(|| self.group.committed()), may_have_locks);
        self.txn.listeners.dismiss(|ticket, reply| turn.answers.reply(ticket, self.state_index, reply));
        self.carry_out_cross_shard(None, turn);
    }

    /// Advances transactions and wakes listeners, once per turn.
    #[inline]
    pub fn drive_cross_shard(&mut self, catalog: &Catalog, turn: &mut Turn<'_>) {
        if self.txn.has_work() {
            let applied = self.applied();
            self.with_cross_shard(catalog, turn, |txn, context| txn.work(applied, context));
        }
        if self.txn.listeners.count() > 0 {
            self.answer_listeners(None, turn);
        }
    }

    /// Handles the timers of transactions and listeners.
    pub fn tick_cross_shard(&mut self, catalog: &Catalog, turn: &mut Turn<'_>) {
        if self.txn.is_busy() {
            self.with_cross_shard(catalog, turn, |txn, context| txn.tick(context));
        }
        self.answer_listeners(Some(turn.now), turn);
    }

    /// Handles a transaction message from a shard's leader.
    pub fn hear_cross_shard(&mut self, message: &TxnMessage<'_>, catalog: &Catalog, turn: &mut Turn<'_>) {
        if self.entry_level() >= ACROSS_FROM {
            self.with_cross_shard(catalog, turn, |txn, context| txn.hear(message, context));
        }
    }

    /// Aborts the locks of a lost coordinator. Returns their slots, or `None` if this replica is not a ready leader.
    pub fn release_locks(&mut self, coordinator: ShardId, catalog: &Catalog, turn: &mut Turn<'_>) -> Option<Vec<Slot>> {
        self.with_cross_shard(catalog, turn, |txn, context| txn.release(coordinator, context))?
    }

    fn answer_listeners(&mut self, tick: Option<Moment>, turn: &mut Turn<'_>) {
        let clock = self.clock(turn);
        if let Some(keyspace) = self.machine.keyspace() {
            self.txn
                .listeners
                .look(keyspace, (tick, clock), |ticket, reply| turn.answers.reply(ticket, self.state_index, reply));
        }
    }

    /// Runs `work` and performs its actions. Does nothing during a leadership transfer, when nothing could be logged.
    fn with_cross_shard<R>(
        &mut self,
        catalog: &Catalog,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut TwoPhaseCommit, &TxnContext<'_>) -> R,
    ) -> Option<R> {
        let keyspace = self.machine.keyspace().filter(|_| self.leading.is_some() && self.group.leads())?;
        let shortage = match self.room.room {
            Room::Enough => self.memory.is_full().then_some(Shortage::Memory),
            Room::Little | Room::Nothing => Some(Shortage::Disk),
        };
        let context = TxnContext {
            shard: self.shard,
            term: self.group.term(),
            keyspace,
            catalog,
            now: turn.now,
            round_trip: self.round_trip(),
            date_ms: self.clock(turn).get().saturating_add_signed(keyspace.wall_distance_ms()),
            shortage,
            room_bytes: self.memory.room_bytes(),
            may_lock: self.room.room > Room::Nothing && !self.is_full() && !self.memory.is_eviction_behind(),
            is_disk_full: self.room.room == Room::Nothing && !self.room.is_elsewhere,
            may_run_scripts: self.backlog.pace.has_room(),
        };
        let result = work(&mut self.txn, &context);
        self.tell_steps();
        self.carry_out_cross_shard(Some(catalog), turn);
        Some(result)
    }

    /// Performs the queued transaction actions. Only callers that pass `catalog` can have messages to send.
    pub(super) fn carry_out_cross_shard(&mut self, catalog: Option<&Catalog>, turn: &mut Turn<'_>) {
        let mut actions = std::mem::take(&mut self.txn.actions.0);
        for action in actions.drain(..) {
            match action {
                TxnAction::Log(step, waiting) => self.log_cross_shard(&step, waiting, turn),
                TxnAction::Freeze(step) => {
                    self.txn.note_unproposed();
                    self.log_step(step, turn);
                }
                TxnAction::Send(shard, to, body) => catalog.into_iter().for_each(|it| self.send(shard, to, &body, it)),
                TxnAction::Refuse(ticket, reason) => self.refuse(ticket, reason, turn),
                TxnAction::Elsewhere(ticket, slot, deadline) => self.answer_elsewhere(ticket, slot, deadline, turn),
                TxnAction::Resume(line) => line.into_iter().for_each(|held| self.resume(held, turn)),
            }
        }
        self.txn.actions.0 = actions;
    }

    fn log_cross_shard(&mut self, step: &[u8], waiting: Option<(Ticket, Moment)>, turn: &Turn<'_>) {
        let time = self.clock(turn);
        self.log_distance(time, turn);
        self.txn.note_unproposed();
        let (entry, level) = (Entry::CrossShard { time, step }, self.entry_level());
        let waiting = waiting.map(|(ticket, deadline)| EntryWaiter { ticket, deadline, _in_flight: None });
        if step.len() > PACKED_BYTES_MAX {
            let mut data = Vec::with_capacity(step.len() + 16);
            entry.encode(level, &mut data);
            self.proposals.push(data, waiting);
        } else {
            self.proposals.pack(&entry, level, |_| waiting);
        }
    }

    fn send(&mut self, shard: ShardId, to: Addressee, body: &[u8], catalog: &Catalog) {
        let Some(body) = TxnBody::decoded(body) else { return };
        let message = TxnMessage { to: shard, from: self.shard, replica: self.id, body }.encoded();
        let one = match to {
            _ if shard == self.shard => Some(self.id),
            Addressee::Replica(replica) => Some(replica),
            Addressee::Leader => self.txn.leader_of(shard),
            Addressee::All => None,
        };
        let all = catalog.shard(shard).into_iter().flat_map(|record| record.all_replicas());
        match one {
            Some(replica) => self.txn.letters.push((replica, message)),
            None => self.txn.letters.extend(all.map(|replica| (replica.id, message.clone()))),
        }
    }

    /// Processes a request that waited for a lock. A read gets a position in the log, before the next lock.
    fn resume(&mut self, HeldRequest { mut head, body, ticket, deadline, .. }: HeldRequest, turn: &mut Turn<'_>) {
        if turn.answers.is_refused(ticket) {
            return self.refuse(ticket, RefusalReason::Superseded, turn);
        }
        if let RequestKind::Read(kind) = &mut head.kind {
            let line = line_of(&ticket);
            // It would overtake its client's waiting read (docs/internals/consistency.md: in order, R1).
            if self.reads.any(|read| !read.after_writes && line_of(&read.ticket) == line) {
                return self.refuse(ticket, RefusalReason::Behind, turn);
            }
            kind.after_writes = true;
            self.deferred.insert(line);
        }
        if deadline.since(turn.now) < Duration::from_millis(1) {
            return self.refuse(ticket, RefusalReason::Locked, turn);
        }
        // Derive a new seed: the turn's may be unset, or belong to the previous request.
        turn.seed = xxhash_rust::xxh3::xxh3_64_with_seed(&ticket.id.to_le_bytes(), turn.seed ^ self.clock(turn).get());
        self.take(&head, &body, ticket, deadline, turn);
    }
}

/// The slots whose locks a request must wait for. `None` for kinds of request that never wait.
fn slots_of(head: &RequestHead, body: &[u8], spans: &mut Vec<Span>) -> Option<Vec<Slot>> {
    let mut slots = Vec::from_iter(head.slot);
    match &head.kind {
        RequestKind::Read(ReadKind { covers: true, .. }) | RequestKind::Write(WriteKind::Cover(_)) => {
            let wanted = coverage::split(body).ok().filter(|(wanted, _)| wanted.len() <= AWAITED_SLOTS_MAX);
            wanted.into_iter().for_each(|(wanted, _)| slots.extend(wanted.slots()));
        }
        RequestKind::Read(_) => RequestBody::Command(body).put_slots(head.selection, spans, &mut slots),
        RequestKind::Write(kind) => kind.body(body).put_slots(head.selection, spans, &mut slots),
        RequestKind::CrossShard(_) | RequestKind::Listen => return None,
    }
    Some(slots)
}
