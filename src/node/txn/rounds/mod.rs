//! A leader's side of [rounds](crate::protocol::internal::round) (docs/internals/rounds.md).
//!
//! ```text
//!   proxy's worker                 each shard's leader
//!                --- Stage --->    logs Stage, which stores the items and locks their keys
//!                <-- Staged ---
//!   chooses      -- Verdict -->    logs Run, which executes the chosen items and unlocks
//!                <-- replies --
//! ```
//!
//! If the verdict is overdue, the leader logs a fence and asks the round's other shards. It adopts a verdict that any of them has
//! committed, and drops the part if all have fenced the round.
//!
//! `staging` decides which items to take, `locks` has their locks, `verdicts` drops old verdicts, and `turns` spaces out conflicting rounds.
//!
//! Invariants: `parts` reflects the end of the log, like the participant's locks; a part's lock number is not disclosed before it is applied.

mod locks;
mod staging;
mod turns;
mod verdicts;

use std::collections::BTreeMap;
use std::time::Duration;

pub use self::locks::{Obstacles, StagedLocks};
pub use self::staging::Openness;
use self::staging::Taken;
use self::turns::Turns;
use self::verdicts::VerdictSweep;
use super::participant::Participant;
use super::{Addressee, TxnAction, TxnActions, TxnContext};
use crate::keyspace::{Keyspace, is_fenced, review_part};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::memory::permits::Permit;
use crate::planted::{self, Bug};
use crate::protocol::internal::control::LockReport;
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::round::{Receipt, RoundRequest, Stage, Staged, StagedPart, chosen_in};
use crate::protocol::internal::txn::{TxnBody, TxnMessage, TxnStep};
use crate::protocol::wire::Wire;
use crate::topology::gates::ROUNDS_FROM;
use crate::topology::{ShardId, Slot, WriteId};

/// A part is fenced if it has had no verdict for this long, plus three round trips.
const VERDICT_TIMEOUT: Duration = Duration::from_millis(500);
/// The most parts per shard, and their total size.
const PARTS_MAX: usize = 1024;
const PARTS_BYTES_MAX: usize = 64 << 20;

/// A worker's request that waits for the leader's next turn.
#[derive(Debug)]
pub struct RoundArrival {
    pub ticket: Ticket,
    pub deadline: Moment,
    pub body: Vec<u8>,
    /// `None` for a [`RoundRequest`].
    pub stage: Option<StageArrival>,
}

#[derive(Debug)]
pub struct StageArrival {
    /// What the rest of the replica allows.
    pub openness: Openness,
    pub seed: u64,
    pub permit: Permit,
}

#[derive(Debug)]
enum Progress {
    /// Its `Stage` is not applied yet. `review` is the limit on replies, if the items have to be reviewed.
    Logged { ticket: Ticket, receipts: Vec<Receipt>, review: Option<u64>, _permit: Permit },
    /// It waits for its verdict. The ticket is that of its stage, unless an earlier leader got that.
    Staged { proxy: Option<Ticket> },
    /// These shards have not answered that they have fenced its round too.
    Fenced { silent: Vec<ShardId>, ask_at: Moment },
}

#[derive(Debug)]
struct HeldPart {
    lock: u64,
    identity: Identity,
    others: Vec<ShardId>,
    bytes: usize,
    has_shares: bool,
    /// When it was logged, applied or inherited, whichever was last.
    since: Moment,
    progress: Progress,
}

/// The parts of the leader that rounds use.
pub struct Leader<'a> {
    pub participant: &'a mut Participant,
    pub actions: &'a mut TxnActions,
    pub context: &'a TxnContext<'a>,
}

#[derive(Debug, Default)]
pub struct Rounds {
    arrivals: Vec<RoundArrival>,
    parts: BTreeMap<WriteId, HeldPart>,
    sweep: VerdictSweep,
    turns: Turns,
}

impl Rounds {
    #[inline]
    pub const fn has_arrivals(&self) -> bool {
        !self.arrivals.is_empty()
    }

    /// Whether [`Self::tick`] has something to do, now or later. Parts keep the participant busy.
    pub fn is_busy(&self) -> bool {
        self.turns.has_waiters()
    }

    pub fn is_sweep_due(&self, keyspace: &Keyspace, now: Moment) -> bool {
        !keyspace.ledger().rounds().verdicts().is_empty() && self.sweep.is_due(keyspace.is_closing(), now)
    }

    /// Whether a part is held whose round includes none of the `skipped` shards.
    pub fn has_parts(&self, skipped: &[ShardId]) -> bool {
        self.parts.values().any(|part| !part.others.iter().any(|shard| skipped.contains(shard)))
    }

    /// Whether a part is held that has items of requests with several.
    pub fn has_shares(&self) -> bool {
        self.parts.values().any(|part| part.has_shares)
    }

    pub fn arrive(&mut self, arrival: RoundArrival) {
        self.arrivals.push(arrival);
    }

    /// Forgets everything. Workers send their verdicts to the next leader.
    pub fn reset(&mut self, actions: &mut TxnActions) {
        let Self { arrivals, parts, turns, .. } = std::mem::take(self);
        arrivals.into_iter().for_each(|arrival| actions.refuse(arrival.ticket, RefusalReason::NotLeader));
        for part in parts.into_values() {
            part.refuse_stage(actions);
        }
        turns.refuse_all(actions);
    }

    /// Takes over the parts of earlier leaders.
    pub fn inherit(&mut self, Leader { participant, context, .. }: &mut Leader<'_>) {
        for (lock, part) in context.keyspace.ledger().rounds().parts() {
            if planted::is(Bug::PartsNotInherited) {
                return;
            }
            let (contents, now) = (part.contents(), context.now);
            let others = Vec::from_iter(contents.others());
            let progress = match part.is_fenced {
                true => Progress::Fenced { silent: others.clone(), ask_at: now },
                false => Progress::Staged { proxy: None },
            };
            participant.lock_keys(*lock, now, contents.locks().collect());
            let (lock, identity, bytes) = (*lock, contents.identity, contents.items.len());
            self.parts
                .insert(part.round, HeldPart { lock, identity, others, bytes, has_shares: true, since: now, progress });
        }
    }

    /// Handles the requests that have arrived, in order. `openness` is what pauses and lulls allow.
    pub fn take_arrivals(&mut self, openness: Openness, leader: &mut Leader<'_>) {
        for RoundArrival { ticket, deadline, body, stage } in std::mem::take(&mut self.arrivals) {
            match (stage, RoundRequest::decoded(&body)) {
                (Some(arrival), _) => {
                    // The requests that have waited for the previous round go first.
                    leader.participant.review(leader.context, leader.actions);
                    let stage = Stage::decoded(&body).expect("it was checked on arrival");
                    self.stage(&stage, ticket, (arrival, openness), leader);
                }
                (None, Some(RoundRequest::Verdict { identity, counts, verdict })) => {
                    let chosen = chosen_in(verdict, leader.context.shard);
                    self.run(TxnStep::Run { identity, counts, chosen, verdict }, Some((ticket, deadline)), leader);
                }
                (None, Some(RoundRequest::BeginTurn)) => self.turns.ask(ticket, leader.actions),
                (None, Some(RoundRequest::EndTurn) | None) => {
                    self.turns.end(ticket.sender(), leader.actions);
                    leader.actions.0.push(TxnAction::Reply(ticket, Vec::new()));
                }
            }
        }
        self.turns.review(leader.context, leader.actions);
    }

    fn stage(
        &mut self,
        stage: &Stage<'_>,
        ticket: Ticket,
        (StageArrival { openness, seed, permit }, of_pauses): (StageArrival, Openness),
        Leader { participant, actions, context }: &mut Leader<'_>,
    ) {
        let (identity, keyspace) = (stage.identity, context.keyspace);
        let is_full = self.parts.len() >= PARTS_MAX
            || self.parts.values().map(|part| part.bytes).sum::<usize>() >= PARTS_BYTES_MAX;
        let is_paused = keyspace.are_writes_paused() || keyspace.has_too_many_replies();
        let openness = match openness {
            _ if context.level < ROUNDS_FROM || context.shortage.is_some() || keyspace.has_holds() => {
                Openness::Nothing(Receipt::Unfit)
            }
            Openness::Nothing(_) => openness,
            _ if !context.may_lock || is_full || is_paused || self.parts.contains_key(&identity.id) => {
                Openness::Nothing(Receipt::Later)
            }
            _ => of_pauses,
        };
        let Taken { receipts, items, locks, has_shares, needs_review } =
            Taken::of(stage, openness, participant, context);
        if locks.is_empty() {
            return actions.0.push(TxnAction::Reply(ticket, Staged { lock: None, receipts }.encoded()));
        }
        let others = Vec::from_iter(ShardId::all_in(stage.shards).filter(|shard| *shard != context.shard));
        let (mut encoded_others, mut encoded_locks) = (Vec::new(), Vec::with_capacity(size_of_val(&locks[..])));
        others.iter().for_each(|shard| shard.put(&mut encoded_others));
        locks.iter().for_each(|lock| lock.put(&mut encoded_locks));
        let part = StagedPart { identity, seed, others: &encoded_others, locks: &encoded_locks, items: &items };
        let lock = participant.next_lock();
        actions.log(TxnStep::Stage { lock, settled: stage.settled, part: &part.encoded() }, None);
        participant.lock_keys(lock, context.lock_due(), locks);
        let review = needs_review.then_some(stage.reply_bytes_max.into());
        let progress = Progress::Logged { ticket, receipts, review, _permit: permit };
        let (bytes, since) = (items.len(), context.now);
        self.parts.insert(identity.id, HeldPart { lock, identity, others, bytes, has_shares, since, progress });
    }

    /// Called when a `Stage` entry has been applied. Answers its request.
    pub fn staged(&mut self, lock: u64, Leader { participant, actions, context }: &mut Leader<'_>) {
        let Some((&round, part)) = self.parts.iter_mut().find(|(_, part)| part.lock == lock) else { return };
        let Progress::Logged { ticket, receipts, review, .. } = &mut part.progress else { return };
        let (ticket, mut receipts, review) = (*ticket, std::mem::take(receipts), *review);
        (part.progress, part.since) = (Progress::Staged { proxy: Some(ticket) }, context.now);
        let applied = context.keyspace.ledger().rounds().parts().get(&lock);
        match (applied, review) {
            (Some(applied), Some(reply_bytes_max)) => {
                review_part(context.keyspace, applied.contents(), (context.clock, reply_bytes_max), &mut receipts);
            }
            (Some(_), None) => {}
            (None, _) => {
                self.parts.remove(&round);
                participant.unlock_keys(lock);
                receipts.fill(Receipt::Later);
            }
        }
        actions.0.push(TxnAction::Reply(ticket, Staged { lock: applied.map(|_| lock), receipts }.encoded()));
    }

    /// Logs a `Run`, whatever the limits on memory and disks, or a full node could never release its locks. Apply decides whether it
    /// comes too late, or is a retry.
    fn run(&mut self, step: TxnStep<'_>, waiting: Option<(Ticket, Moment)>, leader: &mut Leader<'_>) {
        let TxnStep::Run { identity, counts, .. } = step else { unreachable!("it runs a part") };
        let ends = |part: &HeldPart| {
            counts || !matches!(part.progress, Progress::Fenced { .. }) || planted::is(Bug::VerdictPassesFence)
        };
        if self.parts.get(&identity.id).is_some_and(ends)
            && let Some(part) = self.parts.remove(&identity.id)
        {
            leader.participant.unlock_keys(part.lock);
            part.refuse_stage(leader.actions);
        }
        leader.actions.log(step, waiting);
    }

    /// Ends a part with a verdict that counts. If that chooses nothing here, the part is dropped.
    fn adopt(&mut self, round: WriteId, chosen: &[u8], verdict: &[u8], leader: &mut Leader<'_>) {
        if let Some(&HeldPart { identity, .. }) = self.parts.get(&round) {
            self.run(TxnStep::Run { identity, counts: true, chosen, verdict }, None, leader);
        }
    }

    /// Handles a message from another shard, and returns whether it is about rounds.
    pub fn hear(&mut self, message: &TxnMessage<'_>, leader: &mut Leader<'_>) -> bool {
        let (shard, to, keyspace) = (message.from, Addressee::Replica(message.replica), leader.context.keyspace);
        let ledger = keyspace.ledger();
        match message.body {
            TxnBody::AskVerdict { round } => match ledger.rounds().verdicts().get(&round) {
                Some(verdict) => leader.actions.send(shard, to, TxnBody::Verdict { round, verdict }),
                None if is_fenced(keyspace, round) => leader.actions.send(shard, to, TxnBody::Fenced { round }),
                // The shard asks again.
                None => self.fence(round, leader),
            },
            TxnBody::Verdict { round, verdict } => {
                self.adopt(round, chosen_in(verdict, leader.context.shard), verdict, leader);
            }
            TxnBody::Fenced { round } => {
                self.stop_asking(
                    |of, asked| of == round && (asked == shard || planted::is(Bug::VoidWithoutAll)),
                    leader,
                );
            }
            TxnBody::AskEnded => {
                let below = ledger.rounds().parts().keys().next().map_or(ledger.last_lock() + 1, |oldest| *oldest);
                leader.actions.send(shard, to, TxnBody::Ended { below });
            }
            TxnBody::Ended { below } => self.sweep.note_ended(shard, below),
            // A recovery passes on what a lost shard had chosen.
            TxnBody::Finish { lock, work } if let Some(part) = ledger.rounds().parts().get(&lock) => {
                self.adopt(part.round, work, &[], leader);
            }
            _ => return false,
        }
        true
    }

    fn fence(&mut self, round: WriteId, leader: &mut Leader<'_>) {
        if let Some(part) = self.parts.get_mut(&round) {
            let fenced = Progress::Fenced { silent: part.others.clone(), ask_at: leader.context.now };
            match &part.progress {
                Progress::Fenced { .. } => return,
                Progress::Logged { ticket, .. } => leader.actions.refuse(*ticket, RefusalReason::Busy),
                Progress::Staged { .. } => {}
            }
            part.progress = fenced;
        }
        leader.actions.log(TxnStep::Fence { round }, None);
    }

    /// Notes which shards have no verdict for which rounds, and drops the fenced parts for which no shard can have one.
    fn stop_asking(&mut self, has_none: impl Fn(WriteId, ShardId) -> bool, leader: &mut Leader<'_>) {
        let mut void = Vec::new();
        for (round, part) in &mut self.parts {
            if let Progress::Fenced { silent, .. } = &mut part.progress {
                silent.retain(|shard| !has_none(*round, *shard));
                void.extend(silent.is_empty().then_some(*round));
            }
        }
        void.into_iter().for_each(|round| self.adopt(round, &[], &[], leader));
    }

    /// Fences the parts whose verdicts are overdue, and asks their other shards.
    pub fn tick(&mut self, leader: &mut Leader<'_>) {
        let context = leader.context;
        let is_overdue = |part: &HeldPart| match part.progress {
            Progress::Staged { proxy } => {
                context.now.since(part.since) >= VERDICT_TIMEOUT + context.round_trip * 3
                    || proxy.is_some_and(|ticket| !(context.is_awaited)(ticket))
            }
            Progress::Logged { .. } | Progress::Fenced { .. } => false,
        };
        for round in Vec::from_iter(self.parts.iter().filter(|(_, part)| is_overdue(part)).map(|(round, _)| *round)) {
            self.fence(round, leader);
        }
        // A shard is retired only when it has no verdicts left.
        self.stop_asking(|_, shard| context.is_retired(shard), leader);
        for (&round, part) in &mut self.parts {
            if let Progress::Fenced { silent, ask_at } = &mut part.progress
                && *ask_at <= context.now
            {
                *ask_at = context.repeat_at();
                silent
                    .iter()
                    .for_each(|shard| leader.actions.send(*shard, Addressee::All, TxnBody::AskVerdict { round }));
            }
        }
        if self.is_sweep_due(context.keyspace, context.now) {
            self.sweep.run(context, leader.actions);
        }
        self.turns.review(context, leader.actions);
    }

    /// Stops waiting for a lost shard. Returns the slots of the parts that have waited for it.
    pub fn release(&mut self, lost: ShardId, leader: &mut Leader<'_>) -> Vec<Slot> {
        let reports = self.reports(leader.context.keyspace, leader.context.now);
        self.stop_asking(|_, shard| shard == lost, leader);
        reports.into_iter().filter(|report| report.coordinator == lost).flat_map(|report| report.slots).collect()
    }

    /// The slots of the fenced parts, by the shard that they wait for.
    pub fn reports(&self, keyspace: &Keyspace, now: Moment) -> Vec<LockReport> {
        let mut reports = BTreeMap::new();
        for part in self.parts.values() {
            let Progress::Fenced { silent, .. } = &part.progress else { continue };
            let Some(applied) = keyspace.ledger().rounds().parts().get(&part.lock) else { continue };
            for &coordinator in silent {
                let report =
                    reports.entry(coordinator).or_insert(LockReport { coordinator, slots: Vec::new(), oldest_ms: 0 });
                report.slots.extend(applied.contents().slots());
                report.oldest_ms = report.oldest_ms.max(now.since(part.since).as_millis() as u64);
            }
        }
        reports.into_values().collect()
    }
}

impl HeldPart {
    /// Answers its stage, if that still waits.
    fn refuse_stage(self, actions: &mut TxnActions) {
        if let Progress::Logged { ticket, .. } = self.progress {
            actions.refuse(ticket, RefusalReason::Unknown);
        }
    }
}
