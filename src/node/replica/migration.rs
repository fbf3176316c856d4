//! A replica's part in slot migration: it feeds its state to the source and target state machines, proposes their steps, and holds the
//! requests for frozen slots, whose owner the target shard decides.
//!
//! Invariant: a request for a frozen slot is answered once the slot's owner is known, never from a guess.

use std::cell::Cell;
use std::collections::BTreeSet;
use std::time::Duration;

use super::leader_time::counts_elapsed;
use super::{Replica, Turn};
use crate::keyspace::{Entry, Step};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::machine::Machine;
use crate::node::migration::{
    Bucket, MoveAction, MoveOptions, MoveTarget, Moved, PendingRequest, PendingRequests, Source, SourceContext,
    TargetContext, failpoints,
};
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
pub struct Moving {
    source: Source,
    target: MoveTarget,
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
}

/// An outgoing message with its recipient.
pub type MoveEnvelope = (ReplicaId, Vec<u8>);

impl Moving {
    /// Sets the migration options.
    pub fn configure(&mut self, options: MoveOptions) {
        self.source = Source::new(options);
    }

    /// Sets what timeouts allow for one round trip to another node.
    pub const fn set_round_trip(&mut self, round_trip: Duration) {
        self.source.round_trip = round_trip;
    }

    /// Whether the slot is frozen, so that the target decides who owns it.
    pub fn is_frozen(&self, slot: Slot) -> bool {
        !self.frozen.is_empty() && self.frozen.contains(&slot)
    }

    /// Whether slots may have moved since startup, or are about to, so that a proxy's routing may be stale.
    pub fn may_have_moved(&self) -> bool {
        self.steps > 1 || !self.frozen.is_empty()
    }

    /// Whether to accept a write now. Writes are throttled when they outpace the copy of their slot.
    pub fn admits(&mut self, slot: Slot, bytes: usize, now: Moment) -> bool {
        !self.source.slows() || self.source.admits(slot, bytes, now)
    }

    /// The size of the data that is held but not served. It is exact after an ownership change, and reflects pieces and client writes with
    /// a short delay.
    pub fn aside_bytes(&mut self, machine: &Machine) -> u64 {
        let (bytes, as_of, said) = &mut self.aside;
        *said += 1;
        if self.steps - *as_of >= ASIDE_STEPS || *said >= ASIDE_AGAIN {
            (*bytes, *as_of, *said) = (machine.aside_bytes(), self.steps, 0);
        }
        *bytes
    }

    /// Discards the in-memory migration state, which is invalid after a leader change.
    pub fn leadership_changed(&mut self) {
        self.source.forget();
        self.target.forget();
        self.closing = None;
    }

    /// Totals of the data moved away while this replica led.
    pub const fn moved(&self) -> Moved {
        self.source.moved()
    }

    /// The number of requests that wait for a frozen slot.
    pub const fn held(&self) -> usize {
        self.held.len()
    }
}

impl Replica {
    /// Whether the proxy knows a newer epoch of the slot than this replica. If so, a reply from here could be older than what the client
    /// has already seen.
    pub(super) fn is_behind(&self, at: SlotEpoch) -> bool {
        let Some(keyspace) = self.machine.keyspace() else { return false };
        let known = keyspace.owns(at.slot).or_else(|| self.location(at.slot).map(|w| w.epoch));
        // A frozen slot's epoch is not available here, and its requests wait anyway.
        !self.moving.is_frozen(at.slot) && known.is_none_or(|known| known < at.epoch)
    }

    /// The known location of a slot that is not served here.
    pub(in crate::node) fn location(&self, slot: Slot) -> Option<SlotLocation> {
        let keyspace = self.machine.keyspace()?;
        self.moving.source.taken(slot).or_else(|| keyspace.location(slot))
    }

    /// Handles a request that was not executed because one of its slots is not served here. Redirects it, or holds it until the slot's
    /// owner is decided.
    pub(super) fn answer_elsewhere(&mut self, ticket: Ticket, slot: Slot, deadline: Moment, turn: &mut Turn<'_>) {
        let Some(keyspace) = self.machine.keyspace() else {
            return self.refuse(ticket, RefusalReason::Loading, turn);
        };
        if keyspace.ledger().closes(slot) {
            // The retry will wait for the lock at the leader.
            return self.refuse(ticket, RefusalReason::Behind, turn);
        }
        if let Some(epoch) = keyspace.owns(slot) {
            // The slot moved back here after the entry was proposed.
            let here = SlotLocation { slot, owner: self.shard, epoch };
            return self.redirect(ticket, Some(here), turn);
        }
        let went = self.moving.source.taken(slot);
        if went.is_none() && self.moving.is_frozen(slot) {
            if self.leading.is_none() {
                return self.refuse(ticket, RefusalReason::NotLeader, turn);
            }
            if !self.moving.held.hold(PendingRequest { ticket, slot, deadline }) {
                return self.refuse(ticket, RefusalReason::Busy, turn);
            }
            return turn.answers.hold_line(ticket);
        }
        let went = went.or_else(|| keyspace.location(slot));
        self.redirect(ticket, went, turn);
    }

    pub(in crate::node) fn redirect(&mut self, ticket: Ticket, went: Option<SlotLocation>, turn: &mut Turn<'_>) {
        self.counts.refusals += 1;
        turn.answers.redirect(ticket, went);
    }

    /// Refreshes the set of frozen slots. Returns whether the shard has gained slots.
    pub(in crate::node) fn look_at_slots(&mut self) -> bool {
        let Some(keyspace) = self.machine.keyspace() else { return false };
        self.moving.steps += 1;
        let frozen = keyspace.exports().filter(|export| export.is_frozen()).flat_map(|export| &export.slots);
        self.moving.frozen = frozen.map(|known| known.slot).collect();
        let ownership = keyspace.ownership();
        let changed = std::mem::replace(&mut self.moving.ownership, ownership) != ownership;
        if changed {
            // Force a recount: unserved data is now served, or gone.
            self.moving.aside.2 = ASIDE_AGAIN;
        }
        changed
    }

    /// Called when a migration step was applied or a snapshot was installed.
    pub(super) fn step_applied(&mut self, turn: &mut Turn<'_>) {
        if self.look_at_slots() && self.leading.is_some() {
            // Clients that are blocked on keys of the new slots must now be tracked here.
            self.await_blocked(turn.now);
        }
        self.release_decided(turn);
    }

    /// Redirects the held requests whose slot's owner is now known.
    fn release_decided(&mut self, turn: &mut Turn<'_>) {
        if self.moving.held.is_empty() {
            return;
        }
        let Some(keyspace) = self.machine.keyspace() else { return };
        let (shard, source, frozen) = (self.shard, &self.moving.source, &self.moving.frozen);
        let fate = |slot: Slot| {
            if let Some(epoch) = keyspace.owns(slot) {
                return Some(Some(SlotLocation { slot, owner: shard, epoch }));
            }
            let taken = source.taken(slot);
            let is_open = taken.is_none() && frozen.contains(&slot);
            (!is_open).then(|| taken.or_else(|| keyspace.location(slot)))
        };
        for (request, went) in self.moving.held.release(fate) {
            self.redirect(request.ticket, went, turn);
        }
    }

    /// Refuses all held requests, to be retried at the new leader.
    pub(super) fn release_held(&mut self, turn: &mut Turn<'_>) {
        for request in self.moving.held.take() {
            self.refuse(request.ticket, RefusalReason::NotLeader, turn);
        }
    }

    pub(super) fn expire_held(&mut self, turn: &mut Turn<'_>) {
        for request in self.moving.held.expired(turn.now) {
            self.refuse(request.ticket, RefusalReason::SlotMoving, turn);
        }
    }

    /// On a leader: drives this shard's migrations. Returns the messages to send.
    pub fn drive_moves(&mut self, catalog: &Catalog, bucket: &Bucket, turn: &mut Turn<'_>) -> Vec<MoveEnvelope> {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some() && self.group.leads()) else {
            return Vec::new();
        };
        let (me, now, moving) = ((self.shard, self.id), turn.now, &mut self.moving);
        let mut actions = std::mem::take(&mut moving.actions);
        let taken_before = moving.source.has_taken();
        let context = SourceContext { me, keyspace, steps: moving.steps, catalog, now, bucket };
        moving.source.work(&context, &mut actions);
        let context = TargetContext { me, leads: true, leader: Some(self.id), keyspace, now };
        moving.target.work(&context, &mut actions);
        let closes = catalog.shard(self.shard).is_some_and(|record| record.closing) && !keyspace.is_closing();
        if closes && moving.closing.is_none_or(|at| now.since(at) >= LOG_AGAIN) {
            moving.closing = Some(now);
            self.log_step(Step::Closing, turn);
        }
        if taken_before || self.moving.source.has_taken() {
            self.release_decided(turn);
        }
        self.carry_out(actions, turn)
    }

    /// Handles a migration message from another shard. Returns the messages to send.
    pub fn hear_of_move(
        &mut self,
        message: &MoveMessage<'_>,
        catalog: &Catalog,
        bucket: &Bucket,
        turn: &mut Turn<'_>,
    ) -> Vec<MoveEnvelope> {
        let Some(keyspace) = self.machine.keyspace() else { return Vec::new() };
        let (me, now, moving) = ((self.shard, self.id), turn.now, &mut self.moving);
        let mut actions = std::mem::take(&mut moving.actions);
        let leads = self.leading.is_some() && self.group.leads_surely();
        if !message.body.is_for_source() {
            let leader = self.group.leader();
            moving.target.hear(message, &TargetContext { me, leads, leader, keyspace, now }, &mut actions);
        } else if leads {
            failpoints::heard(message);
            moving.source.hear(
                message,
                &SourceContext { me, keyspace, steps: moving.steps, catalog, now, bucket },
                &mut actions,
            );
        }
        self.carry_out(actions, turn)
    }

    /// Called periodically on a leader: updates statistics, and logs migrations that start, end or stall.
    pub fn look_at_moves(&mut self, catalog: &Catalog, bucket: &Bucket, turn: &mut Turn<'_>) -> Vec<MoveEnvelope> {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return Vec::new() };
        let (me, now, moving) = ((self.shard, self.id), turn.now, &mut self.moving);
        let mut actions = std::mem::take(&mut moving.actions);
        moving.source.look(&SourceContext { me, keyspace, steps: moving.steps, catalog, now, bucket });
        let context = TargetContext { me, leads: true, leader: Some(self.id), keyspace, now };
        moving.target.look(&context, catalog, &mut actions);
        self.carry_out(actions, turn)
    }

    /// The migration progress reports for operators.
    pub fn moves(&self, catalog: &Catalog, now: Moment) -> Vec<MovesReport> {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return Vec::new() };
        let (me, bucket) = ((self.shard, self.id), Bucket::new(0));
        let context = SourceContext { me, keyspace, steps: self.moving.steps, catalog, now, bucket: &bucket };
        let mut reports = self.moving.source.report(&context);
        let context = TargetContext { me, leads: true, leader: Some(self.id), keyspace, now };
        reports.extend(self.moving.target.report(&context, catalog));
        reports
    }

    /// On a leader: the number of slots that still have to move away.
    pub fn slots_left(&self, catalog: Option<&Catalog>) -> u64 {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return 0 };
        let wanted = catalog.map(|catalog| catalog.moves_wanted(self.shard)).unwrap_or_default();
        let slots = wanted.iter().flat_map(|range| (range.first..=range.last).filter_map(Slot::new));
        slots.filter(|slot| keyspace.owns(*slot).is_some()).count() as u64
    }

    /// The numbers of outgoing batches being copied, frozen outgoing batches, incoming batches, and held requests.
    pub fn move_phases(&self) -> [u64; 4] {
        let (copying, frozen) = self.moving.source.phases();
        let coming = self.machine.keyspace().map_or(0, |keyspace| keyspace.imports().count());
        [copying, frozen, coming, self.moving.held()].map(|count| count as u64)
    }

    /// The other shards of all migrations in progress.
    pub fn moves_with(&self) -> impl Iterator<Item = ShardId> + '_ {
        let keyspace = self.machine.keyspace().into_iter();
        keyspace.flat_map(|k| k.exports().map(|export| export.to).chain(k.imports().map(|import| import.id.source)))
    }

    /// The slots owned here under epochs that the catalog does not know yet.
    pub fn unreported_slots(&self, catalog: &Catalog) -> Vec<SlotRange> {
        let now = Some((catalog.revision, self.moving.steps));
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.moving.reported.get() != now) else {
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
                    unreported.push(SlotRange { first, last, owner: self.shard, epoch });
                }
            }
        }
        if unreported.is_empty() {
            self.moving.reported.set(now);
        }
        unreported
    }

    /// Whether the shard can be retired: it is closing, has no slots, migrations or commit decisions, and the catalog knows the new owner
    /// of every slot that it gave away (docs/internals/consistency.md: closing shards, R14).
    pub fn may_retire(&self, catalog: &Catalog) -> bool {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return false };
        let is_known = |slot: Slot, epoch: Epoch| catalog.range_of(slot).epoch >= epoch;
        keyspace.is_closing()
            && !self.backups.is_awaited()
            && keyspace.owned().is_empty()
            && keyspace.exports().next().is_none()
            && keyspace.imports().next().is_none()
            && (keyspace.ledger().decisions().is_empty() || planted::is(Bug::RetiredWithDecisions))
            && keyspace.past().all(|(slot, past)| past.gone.is_none_or(|(_, epoch)| is_known(slot, epoch)))
    }

    pub(super) fn log_step(&mut self, step: Step<'_>, turn: &Turn<'_>) {
        let Some(leading) = self.leading else { return };
        let time = leading.at(turn.now, turn.wall, self.machine.log_time());
        self.propose_own(&Entry::Move { time, step });
    }

    fn carry_out(&mut self, mut actions: Vec<MoveAction>, turn: &mut Turn<'_>) -> Vec<MoveEnvelope> {
        let mut letters = Vec::new();
        for action in actions.drain(..) {
            failpoints::decided(&action);
            match action {
                MoveAction::Send { to, mut message } => {
                    if counts_elapsed(self.machine.level()) {
                        set_finish_time(&mut message, self.clock(turn));
                    }
                    letters.push((to, message));
                }
                MoveAction::Log(step) if self.may_log(&step, turn.now) => self.log_step(step, turn),
                MoveAction::Log(_) => {}
            }
        }
        self.moving.actions = actions;
        letters
    }
}
