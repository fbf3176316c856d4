//! How a replica takes part in moving slots: it shows its state to the movers, logs what they want, and holds the requests for
//! slots that are decided about elsewhere.
//!
//! Invariant: a request for a frozen slot is answered when it is known who serves the slot; by nobody's guess before that.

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

/// How often the node is told how much it holds, until what is not served is summed up anew though no step of a move was applied.
const ASIDE_AGAIN: u32 = 64;
/// After so many steps too: each brings a piece at most, and all slots of all moves are looked at.
const ASIDE_STEPS: u64 = 16;
/// After that long, what was proposed and has not come is proposed again.
const LOG_AGAIN: Duration = Duration::from_secs(1);

/// The moves that a replica takes part in.
#[derive(Default)]
pub struct Moving {
    source: Source,
    target: MoveTarget,
    held: PendingRequests,
    /// The slots that are decided about elsewhere, as of the last step that was applied.
    frozen: BTreeSet<Slot>,
    /// Steps applied since the start, and states installed.
    steps: u64,
    /// How many slots were gained, as of the last of them.
    ownership: u64,
    /// When the end of taking slots was proposed.
    closing: Option<Moment>,
    /// The catalog and the step as of which all that is owned was known.
    reported: Cell<Option<(Revision, u64)>>,
    /// What data takes that is not served, as of which step, and how often it was said since.
    aside: (u64, u64, u32),
    actions: Vec<MoveAction>,
}

/// What is to be sent, and to which replica.
pub type MoveEnvelope = (ReplicaId, Vec<u8>);

impl Moving {
    /// Takes note of how slots are to be moved.
    pub fn configure(&mut self, options: MoveOptions) {
        self.source = Source::new(options);
    }

    /// Sets what timeouts allow for one round trip to another node.
    pub const fn set_round_trip(&mut self, round_trip: Duration) {
        self.source.round_trip = round_trip;
    }

    /// Whether the slot is decided about elsewhere.
    pub fn is_frozen(&self, slot: Slot) -> bool {
        !self.frozen.is_empty() && self.frozen.contains(&slot)
    }

    /// Whether slots may have come or gone since the start, or are about to: a proxy may know less.
    pub fn may_have_moved(&self) -> bool {
        self.steps > 1 || !self.frozen.is_empty()
    }

    /// Whether a write may be taken now, or outruns the copy of its slot.
    pub fn admits(&mut self, slot: Slot, bytes: usize, now: Moment) -> bool {
        !self.source.slows() || self.source.admits(slot, bytes, now)
    }

    /// What data takes that is not served, as of the last slots that came or went; what pieces and clients' writes change is seen somewhat
    /// later.
    pub fn aside_bytes(&mut self, machine: &Machine) -> u64 {
        let (bytes, as_of, said) = &mut self.aside;
        *said += 1;
        if self.steps - *as_of >= ASIDE_STEPS || *said >= ASIDE_AGAIN {
            (*bytes, *as_of, *said) = (machine.aside_bytes(), self.steps, 0);
        }
        *bytes
    }

    /// What was found out as leader, or before, does not count any more.
    pub fn leadership_changed(&mut self) {
        self.source.forget();
        self.target.forget();
        self.closing = None;
    }

    /// What has gone from here while this replica led.
    pub const fn moved(&self) -> Moved {
        self.source.moved()
    }

    /// Requests that wait until it is known who serves their slots.
    pub const fn held(&self) -> usize {
        self.held.len()
    }
}

impl Replica {
    /// Whether what a proxy knows of a slot is newer than this state: an answer from here might be older than what its client
    /// has seen.
    pub(super) fn is_behind(&self, at: SlotEpoch) -> bool {
        let Some(keyspace) = self.machine.keyspace() else { return false };
        let known = keyspace.owns(at.slot).or_else(|| self.location(at.slot).map(|w| w.epoch));
        // While the slot is frozen its epoch here is not told, and requests wait anyway.
        !self.moving.is_frozen(at.slot) && known.is_none_or(|known| known < at.epoch)
    }

    /// Where a slot is that is not served here.
    pub(in crate::node) fn location(&self, slot: Slot) -> Option<SlotLocation> {
        let keyspace = self.machine.keyspace()?;
        self.moving.source.taken(slot).or_else(|| keyspace.location(slot))
    }

    /// Answers a request that was not executed because a slot of it is not served here: says where the slot is, or lets it
    /// wait until that is decided.
    pub(super) fn answer_elsewhere(&mut self, ticket: Ticket, slot: Slot, deadline: Moment, turn: &mut Turn<'_>) {
        let Some(keyspace) = self.machine.keyspace() else {
            return self.refuse(ticket, RefusalReason::Loading, turn);
        };
        if keyspace.ledger().closes(slot) {
            // It will wait for the lock at the leader.
            return self.refuse(ticket, RefusalReason::Behind, turn);
        }
        if let Some(epoch) = keyspace.owns(slot) {
            // It came back after the entry was proposed.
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

    /// Sees which slots are frozen. Returns whether others were gained.
    pub(in crate::node) fn look_at_slots(&mut self) -> bool {
        let Some(keyspace) = self.machine.keyspace() else { return false };
        self.moving.steps += 1;
        let frozen = keyspace.exports().filter(|export| export.is_frozen()).flat_map(|export| &export.slots);
        self.moving.frozen = frozen.map(|known| known.slot).collect();
        let ownership = keyspace.ownership();
        let changed = std::mem::replace(&mut self.moving.ownership, ownership) != ownership;
        if changed {
            // What was not served is, or is not here any more.
            self.moving.aside.2 = ASIDE_AGAIN;
        }
        changed
    }

    /// A step of a move was applied, or a whole state came.
    pub(super) fn step_applied(&mut self, turn: &mut Turn<'_>) {
        if self.look_at_slots() && self.leading.is_some() {
            // Who waits for keys of the slots that came has to be asked for here.
            self.await_blocked(turn.now);
        }
        self.release_decided(turn);
    }

    /// Answers the requests that waited for slots of which it is known by now who serves them.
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

    /// Lets go of all requests that wait: another leader knows more.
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

    /// As leader: drives the moves that this shard takes part in. Returns what is to be sent.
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

    /// Takes what a replica of another shard says about a move. Returns what is to be sent.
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

    /// Once in a while, as leader: counts, and tells of beginnings, ends and stalls.
    pub fn look_at_moves(&mut self, catalog: &Catalog, bucket: &Bucket, turn: &mut Turn<'_>) -> Vec<MoveEnvelope> {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return Vec::new() };
        let (me, now, moving) = ((self.shard, self.id), turn.now, &mut self.moving);
        let mut actions = std::mem::take(&mut moving.actions);
        moving.source.look(&SourceContext { me, keyspace, steps: moving.steps, catalog, now, bucket });
        let context = TargetContext { me, leads: true, leader: Some(self.id), keyspace, now };
        moving.target.look(&context, catalog, &mut actions);
        self.carry_out(actions, turn)
    }

    /// What there is to say of the moves, to people.
    pub fn moves(&self, catalog: &Catalog, now: Moment) -> Vec<MovesReport> {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return Vec::new() };
        let (me, bucket) = ((self.shard, self.id), Bucket::new(0));
        let context = SourceContext { me, keyspace, steps: self.moving.steps, catalog, now, bucket: &bucket };
        let mut reports = self.moving.source.report(&context);
        let context = TargetContext { me, leads: true, leader: Some(self.id), keyspace, now };
        reports.extend(self.moving.target.report(&context, catalog));
        reports
    }

    /// As leader: slots that are to move from here.
    pub fn slots_left(&self, catalog: Option<&Catalog>) -> u64 {
        let Some(keyspace) = self.machine.keyspace().filter(|_| self.leading.is_some()) else { return 0 };
        let wanted = catalog.map(|catalog| catalog.moves_wanted(self.shard)).unwrap_or_default();
        let slots = wanted.iter().flat_map(|range| (range.first..=range.last).filter_map(Slot::new));
        slots.filter(|slot| keyspace.owns(*slot).is_some()).count() as u64
    }

    /// Batches that are copied from here, batches from here whose requests wait, batches that come, requests that wait.
    pub fn move_phases(&self) -> [u64; 4] {
        let (copying, frozen) = self.moving.source.phases();
        let coming = self.machine.keyspace().map_or(0, |keyspace| keyspace.imports().count());
        [copying, frozen, coming, self.moving.held()].map(|count| count as u64)
    }

    /// The shards that slots move to from here, or come from.
    pub fn moves_with(&self) -> impl Iterator<Item = ShardId> + '_ {
        let keyspace = self.machine.keyspace().into_iter();
        keyspace.flat_map(|k| k.exports().map(|export| export.to).chain(k.imports().map(|import| import.id.source)))
    }

    /// The slots that are owned here under epochs of which the catalog does not know yet.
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

    /// Whether nothing of the shard is needed any more: it takes no slots, has none, gives none away, has no decisions, and the catalog knows of
    /// every slot that it gave away who has it since (docs/internals/consistency.md: closing shards, R14).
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
