//! A replica's part in slot migration: it feeds its state to the source and target state machines, proposes their steps, and holds the
//! requests for frozen slots, whose owner the target shard decides.
//!
//! Invariant: a request for a frozen slot is answered once the slot's owner is known, never from a guess.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use super::leader_time::counts_elapsed;
use super::{AppliedLog, Context};
use crate::keyspace::{Entry, Keyspace, Step};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::machine::Machine;
use crate::node::migration::{
    Bucket, Echoes, ExportPieces, ExportPosition, MoveAction, MoveOptions, MoveTarget, Moved, PendingRequest,
    PendingRequests, Source, SourceContext, TargetContext, failpoints,
};
use crate::node::txn::TwoPhaseCommit;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::MovesReport;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::migration::{MoveMessage, set_finish_time};
use crate::topology::{Catalog, Epoch, ReplicaId, Revision, ShardId, Slot, SlotEpoch, SlotLocation, SlotRange};

/// The size of unserved data is recomputed after this many queries, even if no migration step was applied.
const ASIDE_AGAIN: u32 = 64;
/// It is also recomputed after this many steps. Each adds at most one piece, and recomputing visits every migrating slot.
const ASIDE_STEPS: u64 = 16;
/// A proposed step that has not been applied after this long is proposed again.
const LOG_AGAIN: Duration = Duration::from_secs(1);

/// A replica's slot migration state, as source and as target.
#[derive(Default)]
pub struct Migration {
    source: Source,
    target: MoveTarget,
    echoes: Echoes,
    held: PendingRequests,
    /// The frozen slots, as of the last applied step.
    frozen: BTreeSet<Slot>,
    /// The number of steps applied and snapshots installed since startup.
    steps: u64,
    /// The number of slots gained, as of the last step or snapshot.
    ownership: u64,
    /// When the `Closing` step was proposed.
    closing: Option<Moment>,
    /// The catalog revision and step count at which the catalog last reflected all owned slots.
    reported: Cell<Option<(Revision, u64)>>,
    /// The cached size of unserved data, the step count when it was computed, and the number of queries since.
    aside: (u64, u64, u32),
    actions: Vec<MoveAction>,
    /// Where pieces have to be read from disk.
    wanted_pieces: Vec<ExportPosition>,
}

/// An outgoing message with its recipient.
pub type MoveEnvelope = (ReplicaId, Vec<u8>);

impl Migration {
    pub(super) fn configure(&mut self, options: MoveOptions) {
        self.source = Source::new(options);
    }

    /// Sets the round-trip time that timeouts allow for.
    pub(super) const fn set_round_trip(&mut self, round_trip: Duration) {
        self.source.round_trip = round_trip;
    }

    /// Whether the slot is frozen, so that the target decides who owns it.
    pub fn is_frozen(&self, slot: Slot) -> bool {
        !self.frozen.is_empty() && self.frozen.contains(&slot)
    }

    /// Whether slots may have moved since startup, or are about to, so that a proxy's routing may be stale.
    pub(super) fn may_have_moved(&self) -> bool {
        self.steps > 1 || !self.frozen.is_empty()
    }

    /// Whether to accept a write now. Writes are throttled when they outpace the copy of their slot.
    pub(super) fn admits(&mut self, slot: Slot, bytes: usize, now: Moment) -> bool {
        !self.source.slows() || self.source.admits(slot, bytes, now)
    }

    /// The size of the data that is held but not served. It is exact after an ownership change, and reflects pieces and client writes with
    /// a short delay.
    pub(super) fn aside_bytes(&mut self, machine: &Machine) -> u64 {
        let (bytes, as_of, queries) = &mut self.aside;
        *queries += 1;
        if self.steps - *as_of >= ASIDE_STEPS || *queries >= ASIDE_AGAIN {
            (*bytes, *as_of, *queries) = (machine.aside_bytes(), self.steps, 0);
        }
        *bytes
    }

    /// Discards the in-memory migration state, which is invalid after a leader change.
    pub(super) fn leadership_changed(&mut self) {
        self.source.forget();
        self.target.forget();
        self.closing = None;
    }

    pub(super) fn take_wanted_pieces(&mut self) -> Vec<ExportPosition> {
        std::mem::take(&mut self.wanted_pieces)
    }

    pub(super) fn take_pieces(&mut self, position: &ExportPosition, pieces: ExportPieces) {
        self.source.take_pieces(position, pieces);
    }

    /// Totals of the data moved away while this replica led.
    pub const fn moved(&self) -> Moved {
        self.source.moved()
    }

    /// Whether the proxy knows a newer epoch of the slot than this replica. If so, a reply from here could be older than what the client
    /// has already seen.
    #[inline]
    pub(super) fn is_behind(&self, at: SlotEpoch, log: &AppliedLog) -> bool {
        let Some(keyspace) = log.keyspace() else { return false };
        let known = keyspace.owns(at.slot).or_else(|| self.location(at.slot, log).map(|w| w.epoch));
        // A frozen slot's epoch is not available here, and its requests wait anyway.
        !self.is_frozen(at.slot) && known.is_none_or(|known| known < at.epoch)
    }

    /// The known location of a slot that is not served here.
    pub(super) fn location(&self, slot: Slot, log: &AppliedLog) -> Option<SlotLocation> {
        let keyspace = log.keyspace()?;
        self.source.taken(slot).or_else(|| keyspace.location(slot))
    }

    /// Handles a request that was not executed because one of its slots is not served here. Redirects it, or holds it until the slot's
    /// owner is decided.
    pub(super) fn redirect_or_hold(&mut self, ticket: Ticket, slot: Slot, deadline: Moment, cx: &mut Context<'_, '_>) {
        let Some(keyspace) = cx.log.keyspace() else {
            return cx.refuse(ticket, RefusalReason::Loading);
        };
        if keyspace.ledger().has_any_lock_in(slot) {
            // The retry will wait for the lock at the leader.
            return cx.refuse(ticket, RefusalReason::Behind);
        }
        if let Some(epoch) = keyspace.owns(slot) {
            // The slot moved back here after the entry was proposed.
            let here = SlotLocation { slot, owner: cx.log.shard(), epoch };
            return cx.redirect(ticket, Some(here));
        }
        let location = self.source.taken(slot);
        if location.is_none() && self.is_frozen(slot) {
            if !cx.log.is_leading() {
                return cx.refuse(ticket, RefusalReason::NotLeader);
            }
            if !self.held.hold(PendingRequest { ticket, slot, deadline }) {
                return cx.refuse(ticket, RefusalReason::Busy);
            }
            return cx.turn.answers.hold_line(ticket);
        }
        let location = location.or_else(|| keyspace.location(slot));
        cx.redirect(ticket, location);
    }

    /// Like [`Self::redirect_or_hold`], for a write that has not been proposed.
    pub(super) fn turn_away(&mut self, ticket: Ticket, slot: Slot, deadline: Moment, cx: &mut Context<'_, '_>) {
        if !self.is_frozen(slot) && self.location(slot, cx.log).is_none() {
            // The slot was never here, and its import is not applied yet.
            return cx.refuse(ticket, RefusalReason::Behind);
        }
        self.redirect_or_hold(ticket, slot, deadline, cx);
    }

    /// Refreshes the set of frozen slots. Returns whether the shard has gained slots.
    pub(super) fn refresh(&mut self, log: &AppliedLog) -> bool {
        let Some(keyspace) = log.keyspace() else { return false };
        self.steps += 1;
        let frozen = keyspace.exports().filter(|export| export.is_frozen()).flat_map(|export| &export.slots);
        self.frozen = frozen.map(|known| known.slot).collect();
        let ownership = keyspace.ownership();
        let changed = std::mem::replace(&mut self.ownership, ownership) != ownership;
        if changed {
            // Force a recount: unserved data is now served, or gone.
            self.aside.2 = ASIDE_AGAIN;
        }
        changed
    }

    /// Redirects the held requests whose slot's owner is now known.
    pub(super) fn release_decided(&mut self, cx: &mut Context<'_, '_>) {
        if self.held.is_empty() {
            return;
        }
        let Some(keyspace) = cx.log.keyspace() else { return };
        let (shard, source, frozen) = (cx.log.shard(), &self.source, &self.frozen);
        let fate = |slot: Slot| {
            if let Some(epoch) = keyspace.owns(slot) {
                return Some(Some(SlotLocation { slot, owner: shard, epoch }));
            }
            let taken = source.taken(slot);
            let is_open = taken.is_none() && frozen.contains(&slot);
            (!is_open).then(|| taken.or_else(|| keyspace.location(slot)))
        };
        for (request, location) in self.held.release(fate) {
            cx.redirect(request.ticket, location);
        }
    }

    /// Refuses all held requests, to be retried at the new leader.
    pub(super) fn refuse_held(&mut self, cx: &mut Context<'_, '_>) {
        cx.refuse_all(self.held.take().into_iter().map(|request| request.ticket), RefusalReason::NotLeader);
    }

    pub(super) fn expire_held(&mut self, cx: &mut Context<'_, '_>) {
        if self.held.is_empty() {
            return;
        }
        let expired = self.held.expired(cx.turn.now);
        cx.refuse_all(expired.into_iter().map(|request| request.ticket), RefusalReason::SlotMoving);
    }

    /// The inputs of the source and target state machines. `None` if there is no keyspace.
    #[inline]
    fn contexts<'a>(
        &self,
        log: &'a AppliedLog,
        catalog: &'a Catalog,
        bucket: &'a Bucket,
        now: Moment,
    ) -> Option<(SourceContext<'a>, TargetContext<'a>)> {
        let (me, keyspace) = ((log.shard(), log.id()), log.keyspace()?);
        let source = SourceContext { me, keyspace, steps: self.steps, catalog, now, bucket };
        Some((source, TargetContext { me, leads: true, leader: Some(log.id()), keyspace, now }))
    }

    /// Whether no slot is moving, and [`Self::drive`] has nothing to do under this catalog.
    pub(super) fn is_idle(&self, log: &AppliedLog, catalog: &Catalog) -> bool {
        let drives_nothing =
            || self.keeps_all(catalog) && self.source.is_idle() && self.target.is_idle() && self.closing.is_none();
        let is_counted = self.aside.1 == self.steps;
        is_counted && partners(log).next().is_none() && (log.led_keyspace().is_none() || drives_nothing())
    }

    /// On a leader: whether this catalog is known to want no slot to leave.
    pub(super) fn keeps_all(&self, catalog: &Catalog) -> bool {
        self.source.keeps_all(catalog)
    }

    /// On a leader: drives this shard's migrations. Returns the messages to send.
    pub(super) fn drive(
        &mut self,
        catalog: &Catalog,
        bucket: &Bucket,
        txn: &mut TwoPhaseCommit,
        cx: &mut Context<'_, '_>,
    ) -> Vec<MoveEnvelope> {
        let (log, now) = (cx.log, cx.turn.now);
        let Some((source, target)) = self.contexts(log, catalog, bucket, now).filter(|_| log.accepts_proposals())
        else {
            return Vec::new();
        };
        let taken_before = self.source.has_taken();
        self.source.work(&source, &mut self.actions);
        self.target.work(&target, || cx.clock(), &mut self.actions);
        let closes = catalog.shard(log.shard()).is_some_and(|record| record.closing) && !source.keyspace.is_closing();
        if closes && self.closing.is_none_or(|at| now.since(at) >= LOG_AGAIN) {
            self.closing = Some(now);
            log_step(Step::Closing, cx);
        }
        if taken_before || self.source.has_taken() {
            self.release_decided(cx);
        }
        self.perform_actions(txn, cx)
    }

    /// Handles a migration message from another shard. Returns the messages to send.
    pub(super) fn receive(
        &mut self,
        message: &MoveMessage<'_>,
        catalog: &Catalog,
        bucket: &Bucket,
        txn: &mut TwoPhaseCommit,
        cx: &mut Context<'_, '_>,
    ) -> Vec<MoveEnvelope> {
        let Some((source, target)) = self.contexts(cx.log, catalog, bucket, cx.turn.now) else { return Vec::new() };
        let (leads, leader) = (cx.log.is_leading() && cx.log.group().leads_surely(), cx.log.group().leader());
        if !message.body.is_for_source() {
            self.target.hear(message, cx.turn.wall, &TargetContext { leads, leader, ..target }, &mut self.actions);
        } else if leads {
            failpoints::heard(message);
            if let Some(stamps) = message.stamps {
                self.echoes.receive(message.replica, stamps, cx.turn.now);
            }
            self.source.hear(message, &source, &mut self.actions);
        }
        self.perform_actions(txn, cx)
    }

    /// Called periodically on a leader: updates statistics, and logs migrations that start, end or stall.
    pub(super) fn review(
        &mut self,
        catalog: &Catalog,
        bucket: &Bucket,
        txn: &mut TwoPhaseCommit,
        cx: &mut Context<'_, '_>,
    ) -> Vec<MoveEnvelope> {
        let contexts = self.contexts(cx.log, catalog, bucket, cx.turn.now).filter(|_| cx.log.is_leading());
        let Some((source, target)) = contexts else { return Vec::new() };
        self.source.look(&source);
        self.source.renew_claims(&source, &mut self.actions);
        self.target.look(&target, catalog, &mut self.actions);
        self.perform_actions(txn, cx)
    }

    pub(super) fn reports(&self, log: &AppliedLog, catalog: &Catalog, now: Moment) -> Vec<MovesReport> {
        let bucket = Bucket::new(0);
        let contexts = self.contexts(log, catalog, &bucket, now).filter(|_| log.is_leading());
        let Some((source, target)) = contexts else { return Vec::new() };
        let mut reports = self.source.report(&source);
        reports.extend(self.target.report(&target, catalog));
        reports
    }

    pub(super) fn phases(&self, log: &AppliedLog) -> [u64; 4] {
        let (copying, frozen) = self.source.phases();
        let coming = log.keyspace().map_or(0, |keyspace| keyspace.imports().count());
        [copying, frozen, coming, self.held.len()].map(|count| count as u64)
    }

    pub(super) fn unreported_slots(&self, log: &AppliedLog, catalog: &Catalog) -> Vec<SlotRange> {
        let now = Some((catalog.revision, self.steps));
        let Some(keyspace) = log.keyspace().filter(|_| self.reported.get() != now) else {
            return Vec::new();
        };
        let mut unreported: Vec<SlotRange> = Vec::new();
        for slot in keyspace.owned().iter() {
            let Some(epoch) = keyspace.owns(slot).filter(|epoch| *epoch > catalog.range_of(slot).epoch) else {
                continue;
            };
            match unreported.last_mut() {
                Some(range) if range.epoch == epoch && range.last + 1 == slot.number() => range.last = slot.number(),
                _ => {
                    let (first, last) = (slot.number(), slot.number());
                    unreported.push(SlotRange { first, last, owner: log.shard(), epoch });
                }
            }
        }
        if unreported.is_empty() {
            self.reported.set(now);
        }
        unreported
    }

    fn perform_actions(&mut self, txn: &mut TwoPhaseCommit, cx: &mut Context<'_, '_>) -> Vec<MoveEnvelope> {
        let mut messages = Vec::new();
        for action in self.actions.drain(..) {
            failpoints::decided(&action);
            match action {
                MoveAction::Send { to, mut message } => {
                    if counts_elapsed(cx.log.machine().level()) {
                        set_finish_time(&mut message, cx.clock());
                    }
                    self.echoes.stamps_for(to, cx.turn.now, cx.turn.wall).attach(&mut message);
                    messages.push((to, message));
                }
                MoveAction::Log(step)
                    if may_log(&step, cx.log.keyspace(), txn, cx.turn.now, self.source.round_trip) =>
                {
                    log_step(step, cx)
                }
                MoveAction::Log(_) => {}
                MoveAction::Read(position) => self.wanted_pieces.push(*position),
            }
        }
        messages
    }
}

/// Whether a migration step may be proposed now. A `Freeze` waits for the locks on its slots.
fn may_log(
    step: &Step<'static>,
    keyspace: Option<&Keyspace>,
    txn: &mut TwoPhaseCommit,
    now: Moment,
    round_trip: Duration,
) -> bool {
    let (Step::Freeze { number, .. }, Some(keyspace)) = (step, keyspace) else { return true };
    let slots = keyspace.export(*number).into_iter().flat_map(|export| &export.slots).map(|it| it.slot);
    let may = txn.admit_freeze(step, slots.collect(), now, round_trip);
    if may {
        txn.note_unproposed();
    }
    may
}

/// On a leader: proposes a migration step.
pub fn log_step(step: Step<'_>, cx: &mut Context<'_, '_>) {
    if cx.log.is_leading() {
        cx.propose(&Entry::Move { time: cx.clock(), step });
    }
}

/// On a leader: the number of slots that still have to move away.
pub fn slots_left(log: &AppliedLog, catalog: Option<&Catalog>) -> u64 {
    let Some(keyspace) = log.led_keyspace() else { return 0 };
    let wanted = catalog.map(|catalog| catalog.moves_wanted(log.shard())).unwrap_or_default();
    let slots = wanted.iter().flat_map(|range| (range.first..=range.last).filter_map(Slot::new));
    slots.filter(|slot| keyspace.owns(*slot).is_some()).count() as u64
}

/// The other shards of all migrations in progress.
pub fn partners(log: &AppliedLog) -> impl Iterator<Item = ShardId> {
    let keyspace = log.keyspace().into_iter();
    keyspace.flat_map(|k| k.exports().map(|export| export.to).chain(k.imports().map(|import| import.id.source)))
}

/// Whether the shard can be retired: it is closing, has no slots, migrations, commit decisions or verdicts, and the catalog knows the new owner
/// of every slot that it gave away (docs/internals/consistency.md: closing shards, R14).
pub fn may_retire(log: &AppliedLog, catalog: &Catalog) -> bool {
    let Some(keyspace) = log.led_keyspace() else { return false };
    let is_known = |slot: Slot, epoch: Epoch| catalog.range_of(slot).epoch >= epoch;
    let mut has_decisions = !keyspace.ledger().decisions().is_empty();
    if planted::is(Bug::RetiredWithDecisions) {
        has_decisions = false;
    }
    keyspace.is_closing()
        && keyspace.owned().is_empty()
        && keyspace.exports().next().is_none()
        && keyspace.imports().next().is_none()
        && !has_decisions
        && (keyspace.ledger().rounds().verdicts().is_empty() || planted::is(Bug::RetiredWithVerdicts))
        && keyspace.past().all(|(slot, past)| past.gone.is_none_or(|(_, epoch)| is_known(slot, epoch)))
}
