//! The write path. [`Admission`] proposes a write or rejects it before it reaches the log. The turn's [proposals](super::proposals) are
//! appended as one batch, and [`pending`] answers their writes when they are applied.
//!
//! Whether a write executes is decided at apply (docs/internals/consistency.md: judged at apply, R5). Admission checks only what apply
//! must not depend on, such as memory and migration throttling, and holds the requests for frozen slots.

mod backpressure;
pub mod ceiling;
pub mod pending;
mod prospects;
mod replay_meter;
pub mod scripts;
pub mod subscribers;

use super::blocked::Blocked;
use super::blocked::waking::Alarms;
use super::proposals::EntryWaiter;
use super::{AppliedLog, Context, Incoming, Migration, timing};
use crate::keyspace::{Entry, Keyspace, repeats_once, waiter_bytes_max};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::limits::disk_room::{Room, ShardRoom};
use crate::node::memory::permits::{COPIES, CROSS_SHARD_COPIES, Claim, Lane, Permit};
use crate::node::memory::{self, Delay, Demand, NodeMemory, ShardMemory, Verdict};
use crate::node::parking::ClientKey;
use crate::planted::{self, Bug};
use crate::protocol::errors::SizeLimit;
use crate::protocol::internal::frame::{LONG_REQUEST_BYTES, RefusalReason};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::request_kind::{Named, RequestKind, WriteKind};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::Span;
use crate::protocol::script::Shortage;
use crate::reclaim::Reclaim;
use crate::topology::{Database, DatabaseSet, LogTime, Slot};

/// A shorter blocking command has few keys.
const WIDE_WAITER_BYTES: usize = 128;

/// Admission control for writes, by the memory and disk space that are left.
#[derive(Default)]
pub struct Admission {
    memory: ShardMemory,
    /// Which writes the shard's disks have space for.
    room: ShardRoom,
}

impl Admission {
    pub fn new(memory: NodeMemory) -> Self {
        Self { memory: ShardMemory::new(memory), room: ShardRoom::default() }
    }

    pub const fn memory(&self) -> &NodeMemory {
        self.memory.node()
    }

    pub const fn shard_memory(&self) -> &ShardMemory {
        &self.memory
    }

    pub const fn shard_memory_mut(&mut self) -> &mut ShardMemory {
        &mut self.memory
    }

    pub const fn room(&self) -> ShardRoom {
        self.room
    }

    pub const fn set_room(&mut self, room: ShardRoom) {
        self.room = room;
    }

    /// On a leader: drops the logged script sources if this node needs their memory, or any member is short.
    pub fn reclaim_sources(&self, cx: &mut Context<'_, '_>) {
        if cx.log.accepts_proposals() && self.room.room > Room::Nothing {
            scripts::ReplicatedSources(cx).keep_within(self.memory.source_bytes_max());
        }
    }

    /// The lack of memory or disk space that rejects writes that add data, if any.
    pub fn shortage(&self) -> Option<Shortage> {
        match self.memory.verdict(Demand::GROWTH) {
            Verdict::Reject(Shortage::CriticalMemory) => Some(Shortage::CriticalMemory),
            _ if self.room.of_majority < Room::Enough => Some(Shortage::Disk),
            Verdict::Reject(shortage) => Some(shortage),
            Verdict::Admit | Verdict::Wait(_) => None,
        }
    }

    /// Whether a request needs a permit. A blocked client takes far more memory than its request.
    #[inline]
    pub const fn needs_permit(kind: &RequestKind, length: usize) -> bool {
        length >= WIDE_WAITER_BYTES
            && (length >= LONG_REQUEST_BYTES || matches!(kind, RequestKind::Write(WriteKind::Block(_))))
    }

    /// Admits a long request of any kind before it is copied into any queue (M18).
    #[inline(never)]
    pub fn permit_for(
        &self,
        kind: &RequestKind,
        body: &[u8],
        ticket: &Ticket,
        now: Moment,
    ) -> Result<Permit, RefusalReason> {
        let length = body.len();
        if kind.is_write() && length > self.memory.offer().work.request_bytes() {
            return Err(RefusalReason::TooLong);
        }
        let bytes = match kind {
            RequestKind::Write(WriteKind::Cancel { .. }) | RequestKind::Round => return Ok(Permit::default()),
            RequestKind::Write(WriteKind::Block(_)) => COPIES * length as u64 + waiter_bytes_max(body),
            RequestKind::CrossShard(_) | RequestKind::Stage => CROSS_SHARD_COPIES * length as u64,
            _ => COPIES * length as u64,
        };
        // The node's own port cannot retry, and limits its clients itself.
        if !ticket.is_of_proxy() {
            return Ok(self.memory().permits().force(Lane::Requests, bytes));
        }
        let claim = Claim { lane: Lane::Requests, owner: ClientKey::of(ticket).permit_owner(), bytes };
        self.memory().permits().claim(claim, now).ok_or(RefusalReason::Backpressure)
    }

    /// On a leader: adds a write to the proposals, or answers it.
    pub fn write(
        &self,
        request: &Incoming<'_>,
        kind: &WriteKind,
        migration: &mut Migration,
        blocked: &mut Blocked,
        alarms: &Alarms,
        cx: &mut Context<'_, '_>,
    ) {
        let &Incoming { head, body, ticket, deadline, permit } = request;
        let full_databases = self.memory.full_databases(cx.log.keyspace());
        if !passes_moves(request, kind, migration, cx) || !self.has_room_for(request, kind, full_databases, cx) {
            return;
        }
        let time = cx.clock();
        if alarms.meets_backlog(|| kind.body(body), head.selection, time, cx) {
            return cx.refuse(ticket, RefusalReason::Busy);
        }
        timing::log_offset(time, cx);
        // Apply decides (judged at apply, R5), but the client's later writes would overtake one that apply refuses (in order, R1).
        if !kind.is_blocking() && !kind.is_retried() && is_forgotten(kind, time, cx.log) {
            cx.propose_tick(time);
            return cx.refuse(ticket, RefusalReason::Forgotten);
        }
        let rewritten;
        let has_calls = scripts::may_call(kind, body) || scripts::is_read_by_hash(kind, body, cx.turn.spans);
        let body = if has_calls {
            // Another replica is about to lead.
            if self.room.room < Room::Enough && self.room.is_elsewhere {
                return cx.refuse(ticket, RefusalReason::Busy);
            }
            let shortage = self.shortage().map(of_script);
            let shortage_in =
                |database: Database| shortage.or(full_databases.contains(database).then_some(Shortage::Memory));
            match scripts::prepare_calls(kind, (body, head.selection), time, shortage_in, cx) {
                Ok(other) => rewritten = other,
                Err(reason) => return cx.refuse(ticket, reason),
            }
            rewritten.as_deref().unwrap_or(body)
        } else if matches!(kind, WriteKind::Transaction(_)) {
            rewritten = scripts::with_subscribers(body, true, cx);
            rewritten.as_deref().unwrap_or(body)
        } else {
            body
        };
        let seen = cx.log.keyspace().map_or(0, Keyspace::ownership);
        let mut entry = Entry::of_write(kind, body, time, cx.turn.seed, head.resp3, seen, head.selection);
        if let Entry::Block { link, .. } = &mut entry {
            // Its proxy may have died while it waited for a lock.
            if !cx.turn.answers.is_awaited(ticket, cx.turn.now) {
                return cx.refuse(ticket, RefusalReason::Busy);
            }
            *link = blocked.register_link(ticket);
        }
        if planted::is(Bug::AnsweredBeforeMajority) && body.starts_with(b"*3\r\n$3\r\nSET\r\n") {
            cx.turn.answers.reply(ticket, cx.log.state_index(), b"+OK\r\n");
            return cx.proposals.add(&entry, body.len(), cx.log.entry_level(), |_| None);
        }
        ceiling::make_room(self, body.len(), cx);
        propose_guard(kind, head.slot, time, cx);
        let overhead_bytes = memory::key_overhead_bytes(self.memory(), kind, body, cx.turn.spans);
        let carry = |bytes: usize| self.memory().carry(bytes + overhead_bytes);
        let is_timed = has_calls || matches!(kind, WriteKind::Transaction(_));
        let waiting = |bytes| {
            Some(EntryWaiter { ticket, deadline, is_timed, _in_flight: Some(carry(bytes)), permit: permit.transfer() })
        };
        cx.proposals.add(&entry, body.len(), cx.log.entry_level(), waiting);
    }

    /// Whether the shard has the disk space and the memory for a write. If not, this has answered it.
    #[inline(always)]
    fn has_room_for(
        &self,
        request: &Incoming<'_>,
        kind: &WriteKind,
        full_databases: DatabaseSet,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        if self.room.room < Room::Enough
            && let Some(reason) = self.lacks_room_for(kind, request.body, cx.log, cx.turn.spans)
        {
            cx.refuse(request.ticket, reason);
            return false;
        }
        if let Some(paused) = cx.log.keyspace().filter(|it| it.are_writes_paused())
            && let Some(reason) = refusal_during_pause(kind, paused)
        {
            cx.refuse(request.ticket, reason);
            return false;
        }
        let exceeds_quota = !full_databases.is_empty()
            && memory::adds_to(full_databases, kind.body(request.body), request.head.selection, cx.turn.spans);
        self.memory.is_calm() && !exceeds_quota
            || matches!(kind, WriteKind::Cancel { .. })
            || self.follow_verdict(request, kind, exceeds_quota, cx)
    }

    /// Returns whether the write is admitted, and answers it otherwise.
    #[inline(never)]
    fn follow_verdict(
        &self,
        request: &Incoming<'_>,
        kind: &WriteKind,
        exceeds_quota: bool,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        let (has_scripts, is_rejectable) = (scripts::may_call(kind, request.body), may_reject(request, kind, cx.log));
        let demand = Demand::of(kind, request.body, has_scripts, is_rejectable, cx.turn.spans);
        let (body, selection) = (kind.body(request.body), request.head.selection);
        match self.memory.verdict(Demand { exceeds_quota, ..demand }) {
            Verdict::Admit => return true,
            // Its client must not conclude that it has never run.
            Verdict::Reject(_)
                if cx.log.keyspace().is_some_and(|it| repeats_once(it, body, selection, cx.turn.spans)) =>
            {
                return true;
            }
            Verdict::Reject(_) => reject(request, kind, SizeLimit::Memory, cx),
            // This refusal gives the write more time.
            Verdict::Wait(Delay::FrozenCopy) => cx.refuse(request.ticket, RefusalReason::Backpressure),
            Verdict::Wait(delay) => {
                cx.counts.eviction_waits += u64::from(delay == Delay::Eviction);
                cx.refuse(request.ticket, RefusalReason::Busy);
            }
        }
        false
    }

    /// The reason to refuse a write for lack of disk space on the shard, if any. A write that may already have been executed must not be
    /// told that nothing changed, so it is retried while the disks are completely full.
    pub fn lacks_room_for(
        &self,
        kind: &WriteKind,
        body: &[u8],
        log: &AppliedLog,
        spans: &mut Vec<Span>,
    ) -> Option<RefusalReason> {
        let is_lacking = match self.room.room {
            Room::Enough => false,
            Room::Little => memory::request_adds(kind, body, spans),
            Room::Nothing => true,
        };
        if !is_lacking || !log.is_leading() {
            return None;
        }
        let may_be_taken = kind.is_retried() || kind.is_blocking() || was_taken(kind, log);
        match self.room {
            ShardRoom { is_elsewhere: true, .. } => Some(RefusalReason::Busy),
            _ if !may_be_taken => Some(RefusalReason::DiskFull),
            ShardRoom { room, .. } => (room == Room::Nothing).then_some(RefusalReason::Busy),
        }
    }
}

/// Whether a write's slots are here, and their moves let it pass. If not, this has answered or held it.
#[inline(always)]
fn passes_moves(request: &Incoming<'_>, kind: &WriteKind, migration: &mut Migration, cx: &mut Context<'_, '_>) -> bool {
    let &Incoming { head, body, ticket, deadline, .. } = request;
    let Some(slot) = head.slot else { return true };
    if migration.is_frozen(slot) {
        migration.redirect_or_hold(ticket, slot, deadline, cx);
    } else if let Some(foreign) = foreign_on_arrival(slot, request, kind, migration, cx) {
        migration.turn_away(ticket, foreign, deadline, cx);
    } else if kind.is_blocking() || migration.admits(slot, body.len(), cx.turn.now) {
        // Blocking commands are not throttled: they write little, and may wait for long.
        return true;
    } else {
        cx.refuse(ticket, RefusalReason::Busy);
    }
    false
}

/// A script on a critical member is bound by its grant instead.
const fn of_script(shortage: Shortage) -> Shortage {
    if matches!(shortage, Shortage::CriticalMemory) { Shortage::Memory } else { shortage }
}

/// The reason to refuse a write that apply would refuse during a pause. `Backpressure` gives it more time, because the shard is at work.
#[cold]
fn refusal_during_pause(kind: &WriteKind, keyspace: &Keyspace) -> Option<RefusalReason> {
    let is_repeated = keyspace.repeats_during_pause(kind.named()?.identity.id) && !matches!(kind, WriteKind::Split(_));
    let passes = is_repeated || matches!(kind, WriteKind::Cancel { .. });
    let reason = if keyspace.has_too_many_replies() { RefusalReason::Backpressure } else { RefusalReason::Busy };
    (!passes && !planted::is(Bug::WritesProposedDuringPause)).then_some(reason)
}

/// Whether a write may be rejected for lack of memory. A retry may already have been executed, and must not be told that it was not. If
/// it has one write ID and does not block, its `Reject` entry settles that: apply answers it from the reply cache if it was. Admitting
/// such retries instead would let a whole pipeline past the limit after a failover.
fn may_reject(request: &Incoming<'_>, kind: &WriteKind, log: &AppliedLog) -> bool {
    let is_settled_by_apply =
        matches!(kind, WriteKind::Command(_) | WriteKind::Transaction(_)) && request.head.slot.is_some();
    (!kind.is_retried() || is_settled_by_apply) && !was_taken(kind, log)
}

#[inline]
fn guard_of(kind: &WriteKind) -> Option<(Identity, u64)> {
    kind.named().and_then(|named| Some((named.identity, named.after?)))
}

/// Adds a write's guard, if it has one. The write's own entry must come next.
#[inline]
fn propose_guard(kind: &WriteKind, slot: Option<Slot>, time: LogTime, cx: &mut Context<'_, '_>) {
    if let Some(((identity, after), slot)) = guard_of(kind).zip(slot) {
        cx.proposals.pack(&Entry::Guard { time, after, slot, identity }, cx.log.entry_level(), |_| None);
    }
}

/// Finds a slot of the write that the applied state does not own. Such a write is redirected now, whatever apply would decide.
/// Otherwise apply could refuse it and accept its client's next write, and the retry would execute out of order, here or elsewhere (in
/// order, R1). A multi-slot write that was or may have been executed is left to apply, which looks up its cached reply.
#[inline]
fn foreign_on_arrival(
    first: Slot,
    request: &Incoming<'_>,
    kind: &WriteKind,
    migration: &Migration,
    cx: &mut Context<'_, '_>,
) -> Option<Slot> {
    let log = cx.log;
    let keyspace = log.keyspace()?;
    let is_foreign = |slot: &Slot| !keyspace.owned().contains(*slot);
    if is_foreign(&first) {
        return Some(first);
    }
    let may_have_moved = migration.may_have_moved() || keyspace.imports().next().is_some();
    if !may_have_moved || matches!(kind, WriteKind::Cancel { .. }) {
        return None;
    }
    let is_known = || was_taken(kind, log) || kind.is_retried() && is_forgotten(kind, keyspace.log_time(), log);
    // A retry asks the owner of its first slot whether it was executed, wherever its other slots are. If one of those was never here
    // and is not on its way, "behind" would be the answer for ever. So apply answers.
    let is_unrelated = |slot: Slot| {
        !migration.is_frozen(slot)
            && migration.location(slot, log).is_none()
            && !keyspace.imports().any(|import| import.has(slot))
    };
    let is_turned_away = |slot: &Slot| is_foreign(slot) && !(kind.is_retried() && is_unrelated(*slot));
    kind.body(request.body).find_slot(request.head.selection, cx.turn.spans, is_turned_away).filter(|_| !is_known())
}

/// Whether the keyspace knows the request's write ID. Such a retry gets its cached reply, or keeps waiting.
fn was_taken(kind: &WriteKind, log: &AppliedLog) -> bool {
    kind.named().is_some_and(|named| log.keyspace().is_some_and(|keyspace| keyspace.knows_write(named.identity.id)))
}

/// Whether a write is too old to be executed at `time`.
/// The leader refuses it before proposing it, since the proxy cannot resend it behind accepted later writes.
fn is_forgotten(kind: &WriteKind, time: LogTime, log: &AppliedLog) -> bool {
    kind.named().is_some_and(|named| log.keyspace().is_some_and(|keyspace| keyspace.would_refuse(named.identity, time)))
}

/// Rejects a write for lack of memory, unless it may already have been executed. Returns whether it did.
#[cold]
pub fn reject_if_sure(request: &Incoming<'_>, kind: &WriteKind, limit: SizeLimit, cx: &mut Context<'_, '_>) -> bool {
    let is_sure = !kind.is_retried() && !was_taken(kind, cx.log);
    if is_sure {
        reject(request, kind, limit, cx);
    }
    is_sure
}

/// Rejects a write for lack of memory. If it has a write ID, the rejection goes through the log, in order with its client's other
/// writes. So a retry after memory is freed does not execute behind them.
fn reject(
    &Incoming { head, body, ticket, deadline, .. }: &Incoming<'_>,
    kind: &WriteKind,
    limit: SizeLimit,
    cx: &mut Context<'_, '_>,
) {
    cx.counts.out_of_memory += 1;
    let transaction = matches!(kind, WriteKind::Transaction(_));
    if let Some(&Named { identity, .. }) = kind.named() {
        let parts = memory::rejected_parts(kind, head.slot, head.selection, body, cx.turn.spans);
        if !parts.is_empty() {
            let time = cx.clock();
            propose_guard(kind, head.slot, time, cx);
            let entry = Entry::Reject { time, transaction, limit, identity, parts: &parts };
            return cx.proposals.push_entry(&entry, cx.log.entry_level(), Some(EntryWaiter::new(ticket, deadline)));
        }
    }
    // The error is an ordinary reply, not a refusal, so the client's later requests are still accepted.
    cx.turn.scratch.clear();
    ReplyWriter::new(cx.turn.scratch, false).error(&limit.error(transaction));
    cx.turn.answers.reply(ticket, cx.log.state_index(), cx.turn.scratch);
}
