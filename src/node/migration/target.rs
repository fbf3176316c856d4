//! The target side of slot migration: the leader logs the pieces that it receives, and any replica reports the state of an import.

use std::collections::{BTreeMap, VecDeque};
use std::time::Duration;

use super::pace::{Quickest, in_log_bytes_max};
use super::progress::{Stall, TransferStats};
use super::source::unnamed;
use super::transit::transit_time;
use super::{MoveAction, encoded};
use crate::keyspace::{DataSize, Keyspace, RAISED_MS, Step};
use crate::net::Moment;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::{MoveDirection, MovesReport, StallReport};
use crate::protocol::internal::migration::{ImportState, MoveBody, MoveMessage};
use crate::topology::{Catalog, LogTime, MoveId, ReplicaId, ShardId, Slot, SlotEpoch};

/// The most bytes of pieces queued for proposing. More are dropped, and the source resends them.
const WAITING_BYTES_MAX: usize = 16 << 20;
/// A proposed step that is not applied after this long is presumed lost.
const LOST_AFTER: Duration = Duration::from_secs(2);
/// An import is aborted after this long without a message from its source. If the source returns, it is refused and starts over.
const ABANDONED_AFTER: Duration = Duration::from_secs(300);
/// After this long without a message from a source, its migration is reported as finished.
const QUIET: Duration = Duration::from_secs(3);
/// After this long without a message from its source, a move's in-memory record is dropped. Its replicated state stays.
const FORGET_AFTER: Duration = Duration::from_secs(30);
/// The age of an uncommitted [`Jump`] during which other imports wait for it. An earlier one raises log time too little to shift any
/// slot. After this, the jump is presumed lost.
const JUMP_AWAITED: std::ops::Range<Duration> = Duration::from_millis(RAISED_MS / 2)..Duration::from_secs(10);

pub struct TargetContext<'a> {
    /// Its shard, and this replica of it.
    pub me: (ShardId, ReplicaId),
    /// Whether this replica is the confirmed leader.
    pub leads: bool,
    /// The leader, as far as it is known.
    pub leader: Option<ReplicaId>,
    /// The applied state.
    pub keyspace: &'a Keyspace,
    /// The monotonic clock.
    pub now: Moment,
}

/// A replica's in-memory state for incoming slot migrations.
#[derive(Default)]
pub struct MoveTarget {
    incoming: BTreeMap<MoveId, Incoming>,
    /// Pieces that are not proposed yet. Those of frozen slots come first, since requests wait for them.
    waiting: VecDeque<(MoveId, Proposal)>,
    waiting_bytes: usize,
    /// When each running import was first seen, or its source was last heard from.
    found: BTreeMap<MoveId, Moment>,
    /// Progress statistics by source.
    stats: BTreeMap<ShardId, TransferStats>,
    /// The minimum time from proposing a piece to applying it.
    quickest: Quickest,
    jump: Option<Jump>,
}

/// A proposed import that will raise log time, as a shard's first one does. Until it is applied, the leader stamps entries with the old
/// clock. A later import would then look like a second jump, and extend all expiries by the time between the two.
#[derive(Clone, Copy)]
struct Jump {
    id: MoveId,
    proposed: Moment,
}

impl Jump {
    fn delays(self, step: &Step<'_>, now: Moment) -> bool {
        matches!(step, Step::ImportFinish { id, .. } if *id != self.id)
            && JUMP_AWAITED.contains(&now.since(self.proposed))
            && !planted::is(Bug::JumpOvertaken)
    }
}

struct Incoming {
    slots: Vec<SlotEpoch>,
    /// The source's shard and the replica that last sent a message.
    source: (ShardId, ReplicaId),
    heard: Moment,
    told: Option<ImportState>,
    /// The sequence number after the highest queued or proposed piece.
    taken: u64,
    /// Pieces that were proposed and not applied: sequence, bytes, and when.
    proposed: VecDeque<(u64, usize, Moment)>,
    /// When its start was proposed, and when its refusal was.
    decided: [Option<Moment>; 2],
}

struct Proposal {
    urgent: bool,
    sequence: u64,
    bytes: usize,
    step: Step<'static>,
    arrived: Moment,
    transit: Duration,
}

impl MoveTarget {
    /// Discards all in-memory state after a leader change, in which proposals may have been lost.
    pub fn forget(&mut self) {
        *self = Self::default();
    }

    /// Whether there are no incoming migrations.
    pub fn is_idle(&self) -> bool {
        self.incoming.is_empty()
    }

    /// Handles a message from a source's leader.
    pub fn hear(
        &mut self,
        message: &MoveMessage<'_>,
        wall: LogTime,
        context: &TargetContext<'_>,
        actions: &mut Vec<MoveAction>,
    ) {
        let (id, from) = (message.id, (message.from, message.replica));
        // A move's ID contains its source, which must be the sender.
        if id.source != message.from {
            return;
        }
        if !context.leads && !matches!(message.body, MoveBody::Ask { .. }) {
            let body = MoveBody::NotLeader { leader: context.leader };
            actions.push(MoveAction::Send { to: from.1, message: encoded(from.0, context.me, id, body) });
            return;
        }
        match &message.body {
            MoveBody::Ask { slots } => {
                self.note(id, from, slots, context.now);
                self.tell(id, context, true, actions);
            }
            MoveBody::Start { slots } | MoveBody::Refuse { slots } => {
                self.note(id, from, slots, context.now);
                self.decide(message, context, actions);
            }
            MoveBody::Piece { urgent, sequence, body, .. } => {
                self.take(message, (*urgent, *sequence, body.len()), Duration::ZERO, context, actions);
            }
            MoveBody::Finish { sequence, body, .. } => {
                // The source resends a piece that is dropped here.
                if let Some(transit) = transit_time(message.stamps, context.now, wall) {
                    self.take(message, (true, *sequence, body.len()), transit, context, actions);
                }
            }
            MoveBody::State { .. } | MoveBody::NotLeader { .. } | MoveBody::Reserve { .. } | MoveBody::Room(_) => {}
        }
    }

    fn note(&mut self, id: MoveId, source: (ShardId, ReplicaId), slots: &[SlotEpoch], now: Moment) {
        let incoming = self.incoming.entry(id).or_insert_with(|| Incoming {
            slots: slots.to_vec(),
            source,
            heard: now,
            told: None,
            taken: 0,
            proposed: VecDeque::new(),
            decided: [None; 2],
        });
        (incoming.source, incoming.heard) = (source, now);
    }

    /// Proposes to start or refuse an import, unless that is already decided.
    fn decide(&mut self, message: &MoveMessage<'_>, context: &TargetContext<'_>, actions: &mut Vec<MoveAction>) {
        let (id, refuses) = (message.id, matches!(message.body, MoveBody::Refuse { .. }));
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        let is_open = match context.keyspace.import_state(id, &incoming.slots) {
            ImportState::Unknown => true,
            ImportState::Importing { .. } => refuses,
            ImportState::Taken | ImportState::Refused => false,
        };
        if !is_open {
            return self.tell(id, context, true, actions);
        }
        let decided = &mut incoming.decided[usize::from(refuses)];
        if decided.is_none_or(|at| context.now.since(at) >= LOST_AFTER) {
            *decided = Some(context.now);
            actions.extend(step_of(message).map(MoveAction::Log));
        }
    }

    /// Queues a piece if it is the next in sequence.
    fn take(
        &mut self,
        message: &MoveMessage<'_>,
        (urgent, sequence, bytes): (bool, u64, usize),
        transit: Duration,
        context: &TargetContext<'_>,
        actions: &mut Vec<MoveAction>,
    ) {
        let id = message.id;
        // Without its slots, the import's state cannot be looked up. The source will send a query soon.
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        (incoming.source, incoming.heard) = ((message.from, message.replica), context.now);
        let ImportState::Importing { next, .. } = context.keyspace.import_state(id, &incoming.slots) else {
            return self.tell(id, context, true, actions);
        };
        let is_lost = incoming.proposed.front().is_some_and(|(_, _, at)| context.now.since(*at) >= LOST_AFTER);
        if is_lost || incoming.taken < next {
            incoming.proposed.clear();
            self.waiting.retain(|(other, _)| *other != id);
            incoming.taken = next;
        }
        if sequence < incoming.taken {
            // A duplicate. If it is not applied yet, the source gets a report once it is.
            return if sequence < next {
                self.tell(id, context, true, actions)
            };
        }
        // One piece may exceed the limit, or a piece that never fits would be resent forever.
        if sequence > incoming.taken || self.waiting_bytes > WAITING_BYTES_MAX {
            return;
        }
        let Some(step) = step_of(message) else { return };
        incoming.taken += 1;
        let proposal = Proposal { urgent, sequence, bytes, step, arrived: context.now, transit };
        // Pieces of one move keep their order, since a non-urgent piece never follows an urgent one.
        let place =
            if urgent { self.waiting.partition_point(|(_, waiting)| waiting.urgent) } else { self.waiting.len() };
        self.waiting.insert(place, (id, proposal));
        self.waiting_bytes += bytes;
    }

    /// Proposes queued pieces as the window allows, and reports changes to the sources. `clock` gives the timestamp of a new entry.
    pub fn work(&mut self, context: &TargetContext<'_>, clock: impl Fn() -> LogTime, actions: &mut Vec<MoveAction>) {
        if self.incoming.is_empty() {
            return;
        }
        let is_open = |incoming: &Incoming| !matches!(incoming.told, Some(ImportState::Taken | ImportState::Refused));
        let open: Vec<MoveId> = self.incoming.iter().filter(|(_, i)| is_open(i)).map(|(id, _)| *id).collect();
        for id in &open {
            self.tell(*id, context, false, actions);
        }
        self.waiting_bytes = self.waiting.iter().map(|(_, proposal)| proposal.bytes).sum();
        // Lost proposals do not count against the window, since their source may never resend them.
        let in_log = self.incoming.values().flat_map(|incoming| &incoming.proposed);
        let in_log = in_log.filter(|(_, _, at)| context.now.since(*at) < LOST_AFTER);
        let mut proposed: usize = in_log.map(|(_, bytes, _)| bytes).sum();
        let bytes_max = in_log_bytes_max(self.quickest.least());
        let has_room = |proposal: &Proposal, proposed: usize| proposal.urgent || proposed < bytes_max;
        self.jump.take_if(|jump| context.keyspace.imports().all(|import| import.id != jump.id));
        while let Some(place) =
            self.next_waiting(context.now).filter(|place| has_room(&self.waiting[*place].1, proposed))
        {
            let (id, mut proposal) = self.waiting.remove(place).expect("it was just found");
            proposed += proposal.bytes;
            self.waiting_bytes -= proposal.bytes;
            let Some(incoming) = self.incoming.get_mut(&id) else { continue };
            incoming.proposed.push_back((proposal.sequence, proposal.bytes, context.now));
            let stats = self.stats.entry(id.source).or_default();
            stats.begin(context.now);
            stats.bytes += proposal.bytes as u64;
            if let Step::ImportFinish { log_time, .. } = &mut proposal.step {
                // The source's clock has advanced since it was read.
                let age = proposal.transit + context.now.since(proposal.arrived);
                log_time.0 = log_time.0.saturating_add(age.as_millis() as u64);
                if log_time.0 > clock().0 + RAISED_MS {
                    self.jump.get_or_insert(Jump { id, proposed: context.now });
                }
            }
            actions.push(MoveAction::Log(proposal.step));
        }
        let is_old = |incoming: &Incoming| context.now.since(incoming.heard) >= FORGET_AFTER;
        self.incoming.retain(|_, incoming| !is_old(incoming));
    }

    /// The place of the next piece to propose. Only the last piece of a move is ever skipped, so each move keeps its order.
    fn next_waiting(&self, now: Moment) -> Option<usize> {
        self.waiting.iter().position(|(_, proposal)| !self.jump.is_some_and(|jump| jump.delays(&proposal.step, now)))
    }

    /// Called periodically: updates statistics, and aborts abandoned imports.
    pub fn look(&mut self, context: &TargetContext<'_>, catalog: &Catalog, actions: &mut Vec<MoveAction>) {
        self.found.retain(|id, _| context.keyspace.imports().any(|import| import.id == *id));
        for import in context.keyspace.imports() {
            // Keep the time of the last message even after the `incoming` record is dropped.
            let heard = self.found.entry(import.id).or_insert(context.now);
            *heard = self.incoming.get(&import.id).map_or(*heard, |incoming| incoming.heard.max(*heard));
            // A slot's epoch only rises, so a higher epoch in the catalog supersedes this attempt.
            let is_over = import.slots().any(|s| catalog.range_of(s.slot).epoch > s.epoch);
            if is_over || context.now.since(*heard) >= ABANDONED_AFTER {
                actions.push(MoveAction::Log(Step::ImportRefuse { slots: import.slots().collect() }));
            }
        }
        let name = |shard: ShardId| catalog.label_of(shard);
        for (source, stats) in &mut self.stats {
            stats.sample(context.now);
            let comes = |incoming: &Incoming| incoming.source.0 == *source && context.now.since(incoming.heard) < QUIET;
            if stats.is_running() && !self.incoming.values().any(comes) {
                let (slots, keys, bytes) = (stats.slots, stats.keys, stats.bytes);
                stats.end(context.now);
                tracing::info!(shard = %name(context.me.0), from = %name(*source), slots, keys, bytes, "slots received");
            }
        }
    }

    /// The progress reports for operators.
    pub fn report(&self, context: &TargetContext<'_>, catalog: &Catalog) -> Vec<MovesReport> {
        let mut left: BTreeMap<ShardId, u32> = BTreeMap::new();
        for target in catalog.targets.iter().filter(|target| target.shard == context.me.0) {
            for slot in (target.first..=target.last).filter_map(Slot::new) {
                if context.keyspace.owns(slot).is_none() {
                    *left.entry(catalog.range_of(slot).owner).or_default() += 1;
                }
            }
        }
        let running = self.stats.iter().filter(|(_, stats)| stats.is_running());
        let of_source = |(source, stats): (&ShardId, &TransferStats)| {
            let slots_left = left.get(source).copied().unwrap_or_default();
            MovesReport {
                peer: *source,
                name: catalog.shard(*source).map_or_else(|| unnamed(*source), |record| record.name.clone()),
                direction: MoveDirection::In,
                slots_left,
                slots_done: stats.slots,
                keys_moved: stats.keys,
                bytes_moved: stats.bytes,
                keys_per_second: stats.keys_per_second(),
                bytes_per_second: stats.bytes_per_second(),
                eta_ms: stats.eta(slots_left, context.now).map(|eta| eta.as_millis() as u64),
                copying: context.keyspace.imports().filter(|import| import.id.source == *source).count() as u32,
                frozen: 0,
                stall: self.stall(*source, context.now),
            }
        };
        running.map(of_source).collect()
    }

    /// Why the migration from `source` is stalled, and since when.
    fn stall(&self, source: ShardId, now: Moment) -> Option<StallReport> {
        let moves = || self.incoming.values().filter(|incoming| incoming.source.0 == source);
        let proposed = moves().filter_map(|incoming| incoming.proposed.front().map(|(_, _, at)| *at)).min();
        let begun = moves().filter_map(|incoming| incoming.decided[0].filter(|_| incoming.told.is_none())).min();
        let heard = moves().map(|incoming| incoming.heard).max();
        let mut stall = Stall::default();
        let uncommitted = proposed.into_iter().chain(begun).min().filter(|at| now.since(*at) >= LOST_AFTER / 2);
        let reason = match (uncommitted, heard) {
            (Some(since), _) => Some(("this shard does not commit what it is sent: it has no majority", since)),
            (None, Some(heard)) => Some(("no data arrives from the other shard", heard)),
            (None, None) => None,
        };
        stall.note(reason, now);
        stall.report(now)
    }

    /// Reports an import's state to its source, if it has changed or the source asked.
    fn tell(&mut self, id: MoveId, context: &TargetContext<'_>, asked: bool, actions: &mut Vec<MoveAction>) {
        let Some(incoming) = self.incoming.get_mut(&id) else { return };
        let state = context.keyspace.import_state(id, &incoming.slots);
        if let ImportState::Importing { next, .. } = &state {
            while let Some((_, _, at)) = incoming.proposed.front().filter(|(sequence, ..)| sequence < next) {
                self.quickest.note(context.now.since(*at), context.now);
                incoming.proposed.pop_front();
            }
        } else if state != ImportState::Unknown {
            incoming.proposed.clear();
        }
        let is_news = incoming.told.as_ref() != Some(&state);
        let tells = asked || is_news && context.leads && state != ImportState::Unknown;
        if !tells {
            return;
        }
        if is_news && state == ImportState::Taken {
            let (slots, stats) = (&incoming.slots, self.stats.entry(id.source).or_default());
            let keys = slots.iter().filter_map(|s| context.keyspace.size_of_slot(s.slot)).map(|size| size.keys).sum();
            stats.moved(slots.len(), DataSize { keys, bytes: 0 });
        }
        incoming.told = Some(state.clone());
        let (to, leads) = (incoming.source, context.leads);
        let message = encoded(to.0, context.me, id, MoveBody::State { leads, state });
        actions.push(MoveAction::Send { to: to.1, message });
    }
}

/// The step to log for a message. `None` for queries and reports.
fn step_of(message: &MoveMessage<'_>) -> Option<Step<'static>> {
    let id = message.id;
    Some(match &message.body {
        MoveBody::Start { slots } => Step::ImportStart { id, slots: slots.clone() },
        MoveBody::Refuse { slots } => Step::ImportRefuse { slots: slots.clone() },
        MoveBody::Piece { sequence, cursor, body, .. } => {
            Step::ImportPiece { id, sequence: *sequence, cursor: cursor.to_vec().into(), body: body.to_vec().into() }
        }
        MoveBody::Finish { sequence, log_time, seals, body } => Step::ImportFinish {
            id,
            sequence: *sequence,
            log_time: *log_time,
            seals: seals.clone(),
            body: body.to_vec().into(),
        },
        MoveBody::Ask { .. }
        | MoveBody::State { .. }
        | MoveBody::NotLeader { .. }
        | MoveBody::Reserve { .. }
        | MoveBody::Room(_) => return None,
    })
}
