//! The source side of slot migration: a shard's leader starts and drives attempts until its slots are where the catalog assigns them.

mod ahead;
mod attempt;
mod claim;
mod contact;

use std::collections::btree_map::Entry::{Occupied, Vacant};
use std::collections::{BTreeMap, BTreeSet};
use std::time::Duration;

use super::pace::Bucket;
use super::plan::MovePlan;
use super::progress::{Stall, TransferStats};
use super::{MoveAction, MoveOptions, encoded};
use crate::keyspace::{DataSize, Keyspace, Step};
use crate::net::Moment;
use crate::protocol::internal::control::{MoveDirection, MovesReport, StallReport};
use crate::protocol::internal::migration::{MoveBody, MoveMessage};
use crate::protocol::internal::migration::{ReserveKind, RoomAnswer};
use crate::protocol::prose::size;
use crate::topology::catalog::planned_moves::MoveKind;
use crate::topology::compact::CompactSort;
use crate::topology::{Catalog, MoveId, ReplicaId, ShardId, Slot, SlotLocation};
pub use ahead::{ExportPieces, ExportPosition};
use attempt::Attempt;
use claim::{Admission, Inquiry, NO_ROOM, RoomClaim};
use contact::Contact;

/// The most bytes read from the keyspace in one turn, which bounds the delay for requests.
const TURN_BYTES_MAX: usize = 64 * 1024;
/// The batches in flight by default. One takes nine round trips, so distant nodes need more.
const PARALLEL_NEAR: usize = 2;
const PARALLEL_FAR: usize = 8;
/// The most batches frozen at once.
const FROZEN_MAX: usize = 2;
/// The same between zones, where a batch is frozen for most of its round trips, so that this limit sets the rate.
const FROZEN_FAR_MAX: usize = 6;
/// A step that is not applied after this long is proposed again, since it was lost or is not committing.
const LOG_AGAIN: Duration = Duration::from_secs(1);

pub struct SourceContext<'a> {
    /// Its shard, and the replica that leads it.
    pub me: (ShardId, ReplicaId),
    /// The applied state.
    pub keyspace: &'a Keyspace,
    /// Counts the migration steps applied to the keyspace.
    pub steps: u64,
    /// The newest catalog.
    pub catalog: &'a Catalog,
    /// The monotonic clock.
    pub now: Moment,
    pub bucket: &'a Bucket,
}

/// A leader's outgoing slot migrations.
pub struct Source {
    /// The allowance for one round trip to another node.
    pub round_trip: Duration,
    options: MoveOptions,
    plan: MovePlan,
    /// The step count at which `attempts` was last synchronized with the keyspace. Exports change only with a step.
    followed: Option<u64>,
    attempts: BTreeMap<u64, Attempt>,
    contacts: BTreeMap<ShardId, Contact>,
    claims: BTreeMap<ShardId, RoomClaim>,
    /// Batches whose `ExportStart` has been proposed but not applied.
    starting: Vec<(ShardId, Vec<Slot>, Moment)>,
    progress: BTreeMap<ShardId, Progress>,
    idle_since: Moment,
    moved: Moved,
    /// Whether anything has changed since the last search that found no batch to start.
    may_start: bool,
    /// The targets that were stalled at the last check.
    stuck_before: BTreeSet<ShardId>,
}

impl Default for Source {
    fn default() -> Self {
        Self::new(MoveOptions::default())
    }
}

/// Totals of the data moved away from a shard while this replica led it.
#[derive(Clone, Copy, Debug, Default)]
pub struct Moved {
    pub slots: u64,
    /// Keys in those slots.
    pub keys: u64,
    pub bytes: u64,
}

/// The progress of migrations to one shard.
#[derive(Default)]
struct Progress {
    stats: TransferStats,
    stall: Stall,
}

impl Source {
    pub fn new(options: MoveOptions) -> Self {
        Self {
            round_trip: Duration::ZERO,
            options,
            plan: MovePlan::default(),
            followed: None,
            attempts: BTreeMap::new(),
            contacts: BTreeMap::new(),
            claims: BTreeMap::new(),
            starting: Vec::new(),
            progress: BTreeMap::new(),
            idle_since: Moment::default(),
            moved: Moved::default(),
            may_start: true,
            stuck_before: BTreeSet::new(),
        }
    }

    /// Discards all in-memory state except the totals, after a leader change.
    pub fn forget(&mut self) {
        *self = Self { moved: self.moved, round_trip: self.round_trip, ..Self::new(self.options) };
    }

    /// The totals since startup.
    pub const fn moved(&self) -> Moved {
        self.moved
    }

    /// Advances all attempts, and starts new ones.
    pub fn work(&mut self, context: &SourceContext<'_>, actions: &mut Vec<MoveAction>) {
        self.may_start |= self.plan.follow(context.me.0, context.catalog);
        self.follow_state(context);
        self.starting.retain(|(_, _, at)| context.now.since(*at) < LOG_AGAIN);
        let mut bytes = TURN_BYTES_MAX;
        let stuck = self.stuck(context.now);
        let all = self.attempts.values().filter(|attempt| attempt.is_frozen());
        let (left, going): (Vec<_>, Vec<_>) = all.partition(|attempt| stuck.contains(&attempt.to()));
        let (left, mut frozen) = (left.len(), going.len());
        let frozen_max = if self.round_trip.is_zero() { FROZEN_MAX } else { FROZEN_FAR_MAX };
        // Up to `FROZEN_MAX` batches that are stuck because their target is unresponsive do not count.
        let frozen_max = frozen_max.saturating_sub(left.saturating_sub(FROZEN_MAX));
        let mut order: Vec<u64> = self.attempts.keys().copied().collect();
        // Frozen attempts go first, since requests wait for them.
        order.compact_sort_by_key(|number| (!self.attempts[number].is_frozen(), *number));
        for number in order {
            let Some(attempt) = self.attempts.get_mut(&number) else { continue };
            let contact = self.contacts.entry(attempt.to()).or_default();
            contact.round_trip = self.round_trip;
            let may_freeze = !stuck.contains(&attempt.to()) && frozen < frozen_max;
            frozen += usize::from(attempt.work(context, contact, may_freeze, &mut bytes, actions));
        }
        self.start(context, &stuck, actions);
    }

    /// Handles a message from a target's replica.
    pub fn hear(&mut self, message: &MoveMessage<'_>, context: &SourceContext<'_>, actions: &mut Vec<MoveAction>) {
        self.follow_state(context);
        let contact = self.contacts.entry(message.from).or_default();
        match &message.body {
            MoveBody::NotLeader { leader } => contact.not_leader(message.replica, *leader, context.now),
            MoveBody::State { leads, state } => {
                if *leads {
                    contact.leads(message.replica, context.now);
                }
                let attempt = self.attempts.get_mut(&message.id.number);
                if let Some(attempt) = attempt.filter(|a| a.to() == message.from && message.id.source == context.me.0) {
                    attempt.hear(*leads, state, context, contact, actions);
                }
            }
            MoveBody::Room(answer) => {
                if *answer == RoomAnswer::NoRoom && message.id.number == Inquiry::default().number {
                    self.give_up_copies(message.from, context.catalog);
                }
                let Some(claim) = self.claims.get_mut(&message.from) else { return };
                self.may_start |= claim.is_asking(context.now);
                if claim.hear(message.replica, message.id.number, *answer) {
                    self.reserve(message.from, Inquiry::default(), context, actions);
                }
            }
            _ => {}
        }
    }

    /// Takes the result of a [`MoveAction::Read`].
    pub fn take_pieces(&mut self, position: &ExportPosition, pieces: ExportPieces) {
        if let Some(attempt) = self.attempts.get_mut(&position.export.number) {
            attempt.ahead.take(position, pieces);
        }
    }

    /// A slot's new location, if the target has reported owning it but this shard has not applied that yet.
    pub fn taken(&self, slot: Slot) -> Option<SlotLocation> {
        self.attempts.values().find_map(|attempt| attempt.taken(slot))
    }

    /// Whether `taken` would return a location for any slot.
    pub fn has_taken(&self) -> bool {
        self.attempts.values().any(Attempt::is_taken)
    }

    /// Whether a write of this size to a slot may be accepted now. It is throttled if writes outpace the slot's copy.
    pub fn admits(&mut self, slot: Slot, bytes: usize, now: Moment) -> bool {
        let mut slowing = self.attempts.values_mut().filter(|attempt| attempt.slows());
        slowing.find(|attempt| attempt.has(slot)).is_none_or(|attempt| attempt.admit(bytes, now))
    }

    /// Whether any writes are being throttled.
    pub fn slows(&self) -> bool {
        self.attempts.values().any(Attempt::slows)
    }

    /// Whether no migration is running or planned.
    pub fn is_idle(&self) -> bool {
        self.attempts.is_empty() && self.starting.is_empty() && self.progress.values().all(|p| !p.stats.is_running())
    }

    /// Whether it has found that this catalog wants no slot to leave.
    pub fn keeps_all(&self, catalog: &Catalog) -> bool {
        self.plan.is_empty_at(catalog.revision)
    }

    /// The numbers of batches that are being copied, and that are frozen.
    pub fn phases(&self) -> (usize, usize) {
        let frozen = self.attempts.values().filter(|attempt| attempt.is_frozen()).count();
        (self.attempts.len() - frozen, frozen)
    }

    fn follow_state(&mut self, context: &SourceContext<'_>) {
        if self.followed.replace(context.steps) == Some(context.steps) {
            return;
        }
        let has_ended = |number: &u64| context.keyspace.export(*number).is_none();
        let ended: Vec<u64> = self.attempts.keys().copied().filter(has_ended).collect();
        let ended: Vec<Attempt> = ended.iter().filter_map(|number| self.attempts.remove(number)).collect();
        for export in context.keyspace.exports() {
            self.starting.retain(|(_, slots, _)| !slots.iter().any(|slot| export.has(*slot)));
            match self.attempts.entry(export.number) {
                Occupied(mut known) => known.get_mut().follow(export, context),
                Vacant(place) => {
                    place.insert(Attempt::new(export, context));
                }
            }
        }
        for mut ended in ended {
            self.may_start = true;
            let progress = self.progress.entry(ended.to()).or_default();
            let sent = ended.take_sent();
            progress.stats.bytes += sent;
            self.moved.bytes += sent;
            // If a slot is still owned here, the attempt was aborted.
            if !ended.slots().any(|slot| context.keyspace.owns(slot).is_some()) {
                progress.stats.moved(ended.slots().count(), ended.size());
                self.moved.slots += ended.slots().count() as u64;
                self.moved.keys += ended.size().keys;
            }
        }
    }

    /// The stalled targets. They get no new batches, and theirs do not count against the concurrency limit.
    fn stuck(&self, now: Moment) -> BTreeSet<ShardId> {
        self.attempts.values().filter(|attempt| attempt.stands_still(now, self.round_trip)).map(Attempt::to).collect()
    }

    fn start(&mut self, context: &SourceContext<'_>, stuck: &BTreeSet<ShardId>, actions: &mut Vec<MoveAction>) {
        if *stuck != self.stuck_before {
            (self.stuck_before, self.may_start) = (stuck.clone(), true);
        }
        let is_free = |to: &ShardId| !stuck.contains(to);
        let going = self.attempts.values().filter(|attempt| is_free(&attempt.to())).count();
        let parallel =
            self.options.parallel.unwrap_or(if self.round_trip.is_zero() { PARALLEL_NEAR } else { PARALLEL_FAR });
        let mut without_room = BTreeSet::new();
        while self.may_start && going + self.starting.iter().filter(|(to, ..)| is_free(to)).count() < parallel {
            let mut under_way: BTreeMap<ShardId, usize> = BTreeMap::new();
            let targets = self.attempts.values().map(Attempt::to).chain(self.starting.iter().map(|s| s.0));
            targets.for_each(|to| *under_way.entry(to).or_default() += 1);
            let is_busy = |slot| {
                self.attempts.values().any(|attempt| attempt.has(slot))
                    || self.starting.iter().any(|(_, slots, _)| slots.contains(&slot))
            };
            let is_open = |to: &ShardId| is_free(to) && !without_room.contains(to);
            let room_of = |to| self.claims.get(&to).map_or(u64::MAX, |claim| claim.room_bytes(context.now));
            let Some((to, slots)) = self.plan.next_batch(context.keyspace, is_busy, is_open, &under_way, room_of)
            else {
                self.may_start = false;
                return;
            };
            if !self.has_room(to, &slots, context, actions) {
                without_room.insert(to);
                continue;
            }
            actions.push(MoveAction::Log(Step::ExportStart {
                to,
                revision: self.plan.revision(),
                slots: slots.clone(),
            }));
            self.starting.push((to, slots, context.now));
        }
    }

    /// Whether the target's nodes have reserved room for a batch. If not, asks them to.
    fn has_room(
        &mut self,
        to: ShardId,
        slots: &[Slot],
        context: &SourceContext<'_>,
        actions: &mut Vec<MoveAction>,
    ) -> bool {
        let bytes = size_of(context.keyspace, slots.iter().copied()).bytes;
        let kind = self.plan.kind_of(slots[0]);
        if bytes == 0 {
            return true;
        }
        let replicas = Vec::from_iter(contact::replicas(to, context.catalog));
        let admission = self.claims.entry(to).or_default().admit(bytes, &replicas, context.now);
        if let Admission::Ask(inquiry) = admission {
            let kind = match kind {
                Some(MoveKind::Forced) => ReserveKind::Forced,
                Some(MoveKind::Edit) => ReserveKind::Evicting,
                _ => ReserveKind::Ordinary,
            };
            self.reserve(to, Inquiry { kind, ..inquiry }, context, actions);
        }
        admission == Admission::Start
    }

    /// Undoes the batches for a shard whose node no longer has their room, because clients have used it.
    fn give_up_copies(&mut self, to: ShardId, catalog: &Catalog) {
        // A frozen batch may have arrived, and then the node counts it twice.
        let is_arriving = self.attempts.values().any(|attempt| attempt.to() == to && attempt.is_frozen());
        if !is_arriving {
            let copies = self.attempts.values_mut().filter(|attempt| attempt.to() == to && attempt.size().bytes > 0);
            for attempt in copies {
                tracing::info!(to = %catalog.label_of(to), "a batch of slots is given up, because its target no longer has room");
                attempt.lose_room();
            }
        }
    }

    fn reserve(&self, to: ShardId, inquiry: Inquiry, context: &SourceContext<'_>, actions: &mut Vec<MoveAction>) {
        let starting = self.starting.iter().filter(|it| it.0 == to).flat_map(|it| it.1.iter().copied());
        let running: u64 = self.attempts.values().filter(|it| it.to() == to).map(|it| it.size().bytes).sum();
        let held_bytes = running + size_of(context.keyspace, starting).bytes;
        let id = MoveId { source: context.me.0, number: inquiry.number };
        let Inquiry { more_bytes, kind, .. } = inquiry;
        let message = encoded(to, context.me, id, MoveBody::Reserve { held_bytes, more_bytes, kind });
        let replicas = contact::replicas(to, context.catalog);
        actions.extend(replicas.map(|to| MoveAction::Send { to, message: message.clone() }));
    }

    /// Called periodically: renews the room of the batches in flight, and releases that of finished moves.
    pub fn renew_claims(&mut self, context: &SourceContext<'_>, actions: &mut Vec<MoveAction>) {
        // An earlier leader may have started them.
        for attempt in self.attempts.values() {
            self.claims.entry(attempt.to()).or_default();
        }
        for (to, _) in self.claims.iter().filter(|(_, claim)| !claim.is_asking(context.now)) {
            let starting = self.starting.iter().filter(|it| it.0 == *to).flat_map(|it| it.1.iter().copied());
            let mut slots = self.attempts.values().filter(|it| it.to() == *to).flat_map(Attempt::slots).chain(starting);
            let is_forced = slots.any(|slot| self.plan.kind_of(slot) == Some(MoveKind::Forced));
            let kind = if is_forced { ReserveKind::Forced } else { ReserveKind::Ordinary };
            self.reserve(*to, Inquiry { kind, ..Inquiry::default() }, context, actions);
        }
        self.claims.retain(|to, _| self.progress.get(to).is_some_and(|progress| progress.stats.is_running()));
    }

    /// The stall of the move to a shard, with the node that lacks room.
    fn stall_report(&self, to: ShardId, stall: &Stall, context: &SourceContext<'_>) -> Option<StallReport> {
        let mut report = stall.report(context.now)?;
        if report.reason == NO_ROOM
            && let Some((replica, bytes)) = self.claims.get(&to).and_then(RoomClaim::refusal)
            && let Some(record) = context.catalog.shard(to).and_then(|it| it.all_replicas().find(|it| it.id == replica))
        {
            report.reason = format!(
                "node {} has no room for a copy of the next {}: raise its memory limit, or delete keys",
                record.node,
                size(bytes)
            );
        }
        Some(report)
    }

    /// Called periodically: updates statistics, and logs migrations that start, end or stall.
    pub fn look(&mut self, context: &SourceContext<'_>) {
        self.may_start = true;
        let mut left: BTreeMap<ShardId, u32> = BTreeMap::new();
        self.plan.left(context.keyspace).for_each(|wanted| *left.entry(wanted.to).or_default() += 1);
        for attempt in self.attempts.values() {
            left.entry(attempt.to()).or_default();
        }
        for to in left.keys() {
            self.progress.entry(*to).or_default();
        }
        if self.attempts.values().any(|attempt| context.now.since(attempt.moved_at()) < LOG_AGAIN) {
            self.idle_since = context.now;
        }
        let name = |shard: ShardId| context.catalog.label_of(shard);
        for (to, progress) in &mut self.progress {
            let runs = left.contains_key(to);
            let sent: u64 = self.attempts.values_mut().filter(|a| a.to() == *to).map(Attempt::take_sent).sum();
            progress.stats.bytes += sent;
            self.moved.bytes += sent;
            progress.stats.sample(context.now);
            if runs && !progress.stats.is_running() {
                progress.stats.begin(context.now);
                self.idle_since = context.now;
                tracing::info!(shard = %name(context.me.0), to = %name(*to), slots = left[to], "started moving slots");
            } else if !runs && progress.stats.is_running() {
                let TransferStats { slots, keys, bytes, .. } = progress.stats;
                let took = progress.stats.end(context.now).unwrap_or_default();
                tracing::info!(shard = %name(context.me.0), to = %name(*to), slots, keys, bytes, ?took, "finished moving slots");
            }
            let of_attempts = self
                .attempts
                .values()
                .filter(|a| a.to() == *to)
                .filter_map(|a| a.stall(context, self.contacts.get(to)));
            let stall = of_attempts.min_by_key(|(_, since)| *since);
            let obstacle = self.claims.get(to).and_then(RoomClaim::obstacle).filter(|_| runs);
            let stall = stall.or(obstacle.map(|reason| (reason, self.idle_since)));
            let waits = runs && self.attempts.is_empty() && self.starting.is_empty();
            let stall = stall.or_else(|| {
                waits.then_some((
                    "the catalog has not yet recorded under which epochs this shard owns the slots",
                    self.idle_since,
                ))
            });
            if progress.stall.note(stall, context.now) {
                let reason = progress.stall.reason().unwrap_or_default();
                tracing::warn!(shard = %name(context.me.0), to = %name(*to), slots = left.get(to), "slots do not move: {reason}");
            }
        }
        self.progress.retain(|to, progress| left.contains_key(to) || progress.stats.slots > 0);
    }

    /// The progress reports for operators.
    pub fn report(&self, context: &SourceContext<'_>) -> Vec<MovesReport> {
        let of_target = |(to, progress): (&ShardId, &Progress)| {
            let left = self.plan.left(context.keyspace).filter(|wanted| wanted.to == *to).count();
            let attempts = || self.attempts.values().filter(|attempt| attempt.to() == *to);
            let frozen = attempts().filter(|attempt| attempt.is_frozen()).count() as u32;
            let under_way: usize = attempts().filter(|attempt| attempt.is_frozen()).map(|a| a.slots().count()).sum();
            let slots_left = (left + under_way) as u32;
            let stats = &progress.stats;
            MovesReport {
                peer: *to,
                name: context.catalog.shard(*to).map_or_else(|| unnamed(*to), |record| record.name.clone()),
                direction: MoveDirection::Out,
                slots_left,
                slots_done: stats.slots,
                keys_moved: stats.keys,
                bytes_moved: stats.bytes,
                keys_per_second: stats.keys_per_second(),
                bytes_per_second: stats.bytes_per_second(),
                eta_ms: stats.eta(slots_left, context.now).map(|eta| eta.as_millis() as u64),
                copying: attempts().count() as u32 - frozen,
                frozen,
                stall: self.stall_report(*to, &progress.stall, context),
            }
        };
        let runs = |(_, progress): &(&ShardId, &Progress)| progress.stats.is_running();
        self.progress.iter().filter(runs).map(of_target).collect()
    }
}

/// The label of a shard that is not in the catalog any more.
pub(super) fn unnamed(shard: ShardId) -> crate::topology::ShardName {
    crate::topology::ShardName::new(&shard.to_string())
}

fn size_of(keyspace: &Keyspace, slots: impl Iterator<Item = Slot>) -> DataSize {
    slots
        .filter_map(|slot| keyspace.size_of_slot(slot))
        .fold(DataSize::default(), |sum, slot| DataSize { keys: sum.keys + slot.keys, bytes: sum.bytes + slot.bytes })
}
