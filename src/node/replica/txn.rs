//! A replica's part in cross-shard transactions: it feeds its state to [`TwoPhaseCommit`], performs the resulting actions, and queues
//! requests that need a locked slot.

use std::time::Duration;

use super::proposals::EntryWaiter;
use super::writing::ceiling;
use super::writing::scripts::with_subscribers;
use super::writing::subscribers::count_subscribers;
use super::{Context, Incoming, Migration, Replica, SpreadGate, Turn, migration, timing};
use crate::keyspace::{Entry, ExecutionStart, SourcePin};
use crate::net::Moment;
use crate::node::answers::Ticket;
use crate::node::limits::disk_room::Room;
use crate::node::memory::{Demand, Verdict};
use crate::node::parking::ParkedRequest;
use crate::node::txn::{
    Listeners, Openness, RoundArrival, StageArrival, TwoPhaseCommit, TxnAction, TxnContext, TxnRequest,
};
use crate::protocol::command::{Route, resolve};
use crate::protocol::internal::coverage;
use crate::protocol::internal::frame::{ReadLevel, RefusalReason, RequestHead};
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::lull::LullRequest;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::request_kind::{ReadKind, RequestKind, TxnKind, WriteKind};
use crate::protocol::internal::round::{Item, Receipt, Stage};
use crate::protocol::internal::transaction;
use crate::protocol::internal::txn::{NOTHING_CAME, TxnMessage};
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::script::{CallHead, may_have_calls};
use crate::protocol::wire::Wire;
use crate::topology::{Catalog, ReplicaId, ShardId, Slot};

/// A command over all keys skips locked slots. When it retries at most this many slots, it waits for their locks.
const AWAITED_SLOTS_MAX: usize = 256;
/// A larger transaction is grouped only with those that it conflicts with.
const LIGHT_BYTES_MAX: usize = 4 << 10;

impl Replica {
    /// Whether a read or write can proceed now. If not, it has been queued behind a lock, or refused.
    #[inline(never)]
    pub(super) fn passes_locks(&mut self, request: &Incoming<'_>, turn: &mut Turn<'_>) -> bool {
        let &Incoming { head, body, ticket, .. } = request;
        let accesses = accesses_of(head, body, self.txn.has_key_locks(), turn.spans);
        let (Some(keyspace), Some(accesses)) = (self.log.keyspace(), accesses) else { return true };
        let held = || request.to_parked(turn.seed);
        let admitted = self.txn.admit(keyspace, (ticket, !head.kind.is_write()), accesses, held);
        self.perform_txn_actions(None, turn);
        admitted.inspect_err(|reason| context!(self, turn).refuse(ticket, *reason)).unwrap_or(false)
    }

    /// Resets the transaction state after a leader change, or when the replica stops.
    pub(super) fn reset_cross_shard(&mut self, leads: bool, turn: &mut Turn<'_>) {
        let may_have_locks = self.log.keyspace().is_some_and(|keyspace| keyspace.ledger().last_lock() > 0);
        self.txn.reset(leads.then(|| self.log.group().committed()), may_have_locks);
        self.txn.listeners.dismiss(|ticket, reply| turn.answers.reply(ticket, self.log.state_index(), reply));
        self.perform_txn_actions(None, turn);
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

    /// Takes the transaction messages to send, each with its recipient.
    pub fn take_txn_messages(&mut self) -> Vec<(ReplicaId, Vec<u8>)> {
        self.txn.take_messages()
    }

    /// Handles the timers of transactions and listeners.
    pub(super) fn tick_cross_shard(&mut self, catalog: &Catalog, turn: &mut Turn<'_>) {
        if self.log.keyspace().is_some_and(|keyspace| self.txn.needs_tick(keyspace, turn.now)) {
            self.with_cross_shard(catalog, turn, |txn, context| txn.tick(context));
        }
        if self.txn.listeners.count() > 0 {
            self.answer_listeners(Some(turn.now), turn);
        }
    }

    /// Handles a transaction message from a shard's leader.
    pub fn receive_cross_shard(&mut self, message: &TxnMessage<'_>, catalog: &Catalog, turn: &mut Turn<'_>) {
        self.with_cross_shard(catalog, turn, |txn, context| txn.hear(message, context));
    }

    /// Aborts the locks of a lost coordinator. Returns their slots, or `None` if this replica is not a ready leader.
    pub fn release_locks(&mut self, coordinator: ShardId, catalog: &Catalog, turn: &mut Turn<'_>) -> Option<Vec<Slot>> {
        self.with_cross_shard(catalog, turn, |txn, context| txn.release(coordinator, context))?
    }

    fn answer_listeners(&mut self, tick: Option<Moment>, turn: &mut Turn<'_>) {
        let clock = self.log.clock_at(turn.now, turn.wall);
        if let Some(keyspace) = self.log.keyspace() {
            self.txn.listeners.look(keyspace, (tick, clock), |ticket, reply| {
                turn.answers.reply(ticket, self.log.state_index(), reply)
            });
        }
    }

    /// Runs `work` and performs its actions. Does nothing during a leadership transfer, when nothing could be logged.
    fn with_cross_shard<R>(
        &mut self,
        catalog: &Catalog,
        turn: &mut Turn<'_>,
        work: impl FnOnce(&mut TwoPhaseCommit, &TxnContext<'_>) -> R,
    ) -> Option<R> {
        let keyspace = self.log.keyspace().filter(|_| self.log.accepts_proposals())?;
        let (memory, room) = (self.admission.memory(), self.admission.room());
        let context = TxnContext {
            shard: self.log.shard(),
            replica: self.id(),
            term: self.log.group().term(),
            level: self.log.entry_level(),
            keyspace,
            catalog,
            subscribers: &|is_sharded, channel| count_subscribers(turn.answers, is_sharded, channel),
            is_awaited: &|ticket| turn.answers.is_awaited(ticket, turn.now),
            now: turn.now,
            clock: self.log.clock_at(turn.now, turn.wall),
            round_trip: self.reads.round_trip(),
            shortage: self.admission.shortage(),
            full_databases: self.admission.shard_memory().full_databases(Some(keyspace)),
            stopwatch: &|| turn.answers.stopwatch(),
            room_bytes: memory.room_bytes(),
            slack_bytes: self.admission.shard_memory().headroom().map(|headroom| headroom.slack_bytes),
            memory,
            kept_bytes_max: self.admission.shard_memory().prediction_bytes_max(),
            may_lock: room.room > Room::Nothing
                && !self.is_full()
                && self.admission.shard_memory().verdict(Demand::SCRIPT) == Verdict::Admit
                && !self.tier.is_behind(),
            is_disk_full: room.room == Room::Nothing && !room.is_elsewhere,
            may_run_scripts: self.log.backlog().may_run_scripts(),
            slow_steps: self.log.backlog().steps().slow_steps(),
            is_stalled: self.delay.stalls_apply(turn.now),
        };
        let result = work(&mut self.txn, &context);
        self.log.charge_script_steps();
        self.perform_txn_actions(Some(catalog), turn);
        Some(result)
    }

    /// Performs the queued transaction actions. Only callers that pass `catalog` can have messages to send.
    pub(super) fn perform_txn_actions(&mut self, catalog: Option<&Catalog>, turn: &mut Turn<'_>) {
        let mut actions = std::mem::take(&mut self.txn.actions.0);
        for action in actions.drain(..) {
            match action {
                TxnAction::Log(step, waiting) => {
                    self.txn.note_unproposed();
                    ceiling::make_room(&self.admission, step.len(), context!(self, turn));
                    log_step(&step, waiting, context!(self, turn));
                }
                TxnAction::Freeze(step) => {
                    self.txn.note_unproposed();
                    migration::log_step(step, context!(self, turn));
                }
                TxnAction::Send(shard, to, message) => {
                    if let Some(catalog) = catalog {
                        self.txn.send((self.shard(), self.id()), shard, to, message, catalog);
                    }
                }
                TxnAction::Repeat(ticket, reply) => {
                    (self.counts.writes, self.counts.repeated) = (self.counts.writes + 1, self.counts.repeated + 1);
                    turn.answers.reply(ticket, self.log.state_index(), &reply);
                }
                TxnAction::Reply(ticket, reply) => turn.answers.reply(ticket, self.log.state_index(), &reply),
                TxnAction::Charge(ticket, took) => turn.answers.charge(ticket, took),
                TxnAction::Refuse(ticket, reason) => context!(self, turn).refuse(ticket, reason),
                TxnAction::Elsewhere(ticket, slot, deadline) => {
                    self.migration.redirect_or_hold(ticket, slot, deadline, context!(self, turn))
                }
                TxnAction::Resume(requests) => requests.into_iter().for_each(|held| self.resume(held, turn)),
                TxnAction::Fork(fork) => {
                    self.fetch_for_prepare(fork.operations(), turn.now);
                    self.forks.add_txn(fork);
                }
                TxnAction::Delayed => self.delay.note(turn.now),
                TxnAction::Discard(garbage) => self.forks.discard(garbage),
            }
        }
        self.txn.actions.0 = actions;
    }

    /// Processes a request that waited for a lock. A read gets a position in the log, before the next lock.
    fn resume(&mut self, request: ParkedRequest, turn: &mut Turn<'_>) {
        let ParkedRequest { mut head, body, ticket, deadline, permit, .. } = request;
        if turn.answers.is_refused(ticket) {
            return context!(self, turn).refuse(ticket, RefusalReason::Superseded);
        }
        if let RequestKind::Read(kind) = &mut head.kind {
            if !self.reads.resume_after_lock(&ticket) {
                return context!(self, turn).refuse(ticket, RefusalReason::Behind);
            }
            kind.after_writes = true;
        }
        if deadline.since(turn.now) < Duration::from_millis(1) {
            return context!(self, turn).refuse(ticket, RefusalReason::Locked);
        }
        // Derive a new seed: the turn's may be unset, or belong to the previous request.
        turn.seed = xxhash_rust::xxh3::xxh3_64_with_seed(
            &ticket.id.to_le_bytes(),
            turn.seed ^ self.log.clock_at(turn.now, turn.wall).get(),
        );
        self.dispatch(&Incoming { head: &head, body: &body, ticket, deadline, permit: &permit }, turn);
    }
}

/// Accepts a transaction for this shard to coordinate.
pub fn coordinate(txn: &mut TwoPhaseCommit, request: &Incoming<'_>, kind: TxnKind, cx: &mut Context<'_, '_>) {
    let &Incoming { head, body, ticket, deadline, permit } = request;
    if !cx.log.accepts_proposals() {
        return cx.refuse(ticket, RefusalReason::NotLeader);
    }
    let Some(sources) = pin_sources(body, kind, cx) else { return cx.refuse(ticket, RefusalReason::NoSource) };
    let counted = with_subscribers(body, kind.is_transaction, cx);
    let body = counted.as_deref().unwrap_or(body);
    let mut slots = Vec::from_iter(head.slot);
    kind.body(body).put_slots(head.selection, cx.turn.spans, &mut slots);
    let (TxnKind { named, is_transaction }, RequestHead { selection, resp3, .. }) = (kind, *head);
    let start =
        ExecutionStart { body: body.into(), is_transaction, selection, resp3, slots, seed: cx.turn.seed, date_us: 0 };
    let mut request = TxnRequest::new(named.identity, ticket, cx.turn.now, deadline, start);
    (request.sources, request.is_retry) = (sources, named.retried);
    request.permit = permit.transfer();
    request.is_light = !request.is_batch()
        && body.len() <= LIGHT_BYTES_MAX
        && !kind.body(body).any_command(cx.turn.spans, may_take_long);
    if let Some(keyspace) = cx.log.keyspace().filter(|_| request.is_batch() && may_have_calls(body)) {
        // Only the first item that calls a script carries its source.
        kind.body(body).any_command(cx.turn.spans, |args| {
            let given = CallHead::of(args).and_then(|call| Some(keyspace.pin_source(call.sha, call.source?.into())));
            request.sources.extend(given);
            false
        });
    }
    txn.coordinate(request);
}

/// Pins the script sources that a request refers to, before it takes any lock. Returns `None` if the replica lacks one.
fn pin_sources(body: &[u8], kind: TxnKind, cx: &mut Context<'_, '_>) -> Option<Vec<SourcePin>> {
    if !may_have_calls(body) {
        return Some(Vec::new());
    }
    let requests = match kind.is_transaction {
        true => transaction::split(body, cx.turn.spans).map_or(&[][..], |sent| sent.requests()),
        false => body,
    };
    cx.log.keyspace()?.pin_sources_of(requests, cx.turn.spans)
}

/// Whether a command may need several round trips, further locks or whole values from other shards.
fn may_take_long(args: Args<'_>) -> bool {
    resolve(args).is_ok_and(|spec| match spec.route {
        Route::OneShard => spec.key_positions(args).count() > 1 || spec.name.starts_with("sort"),
        Route::Connection | Route::Split(_) => false,
        Route::EveryShard(_) | Route::Cursor | Route::Script | Route::Search => true,
    })
}

/// Registers a listener. A request without a slot or a read removes the client's listeners.
pub fn listen(listeners: &mut Listeners, request: &Incoming<'_>, cx: &mut Context<'_, '_>) {
    let &Incoming { head, body: read, ticket, .. } = request;
    let Some(slot) = head.slot.filter(|_| !read.is_empty()) else {
        listeners.withdraw(ticket);
        return cx.turn.answers.reply(ticket, cx.log.state_index(), NOTHING_CAME);
    };
    if !cx.log.is_leading() {
        cx.refuse(ticket, RefusalReason::NotLeader);
    } else if !listeners.add(head, slot, read, ticket, cx.turn.now) {
        cx.refuse(ticket, RefusalReason::Busy);
    }
}

/// Takes a request about a lull. The leader answers it when it next drives its transactions, or later.
pub fn ask_lull(txn: &mut TwoPhaseCommit, request: &Incoming<'_>, cx: &mut Context<'_, '_>) {
    match LullRequest::decode(request.body, cx.turn.spans) {
        // A refusal would also hit the client's next request.
        Some(LullRequest::End) if !txn.stands_still() => {
            cx.turn.answers.reply(request.ticket, cx.log.state_index(), b":0\r\n");
        }
        Some(lull) if cx.log.is_leading() => txn.ask_lull(lull, request.ticket, cx.turn.now),
        _ => cx.refuse(request.ticket, RefusalReason::NotLeader),
    }
}

/// Takes a worker's request about a round. `is_oversized` says that the values of a stage do not fit the limits of a tiered shard.
pub fn take_round_request(
    txn: &mut TwoPhaseCommit,
    request: &Incoming<'_>,
    is_oversized: bool,
    spread_gate: &SpreadGate,
    migration: &mut Migration,
    cx: &mut Context<'_, '_>,
) {
    let &Incoming { head, body, ticket, deadline, permit } = request;
    if !cx.log.accepts_proposals() {
        return cx.refuse(ticket, RefusalReason::NotLeader);
    }
    let stage = Stage::decoded(body).filter(|_| head.kind == RequestKind::Stage).map(|stage| {
        let refusal = Item::all_in(stage.items).find_map(|item| {
            if is_oversized || !spread_gate.is_open_for(item.selection) {
                return Some(Receipt::Unfit);
            }
            (!migration.admits(item.slot, item.request.len(), cx.turn.now)).then_some(Receipt::Later)
        });
        let openness = refusal.map_or(Openness::All, Openness::Nothing);
        StageArrival { openness, seed: cx.turn.seed, permit: permit.transfer() }
    });
    txn.take_round_request(RoundArrival { ticket, deadline, body: body.to_vec(), stage });
}

fn log_step(step: &[u8], waiting: Option<(Ticket, Moment)>, cx: &mut Context<'_, '_>) {
    let time = cx.clock();
    timing::log_offset(time, cx);
    let waiting = |_| waiting.map(|(ticket, deadline)| EntryWaiter::new(ticket, deadline));
    cx.proposals.add(&Entry::CrossShard { time, step }, step.len(), cx.log.entry_level(), waiting);
}

/// The accesses by which a request may have to wait for locks. `None` for kinds of request that never wait.
fn accesses_of(head: &RequestHead, body: &[u8], has_key_locks: bool, spans: &mut Vec<Span>) -> Option<Vec<KeyLock>> {
    let (mut accesses, writes) = (Vec::from_iter(head.slot.map(KeyLock::of_no_key)), head.kind.is_write());
    let body = match &head.kind {
        // It waits in the read path, on followers too. So do the other reads over all keys, but only for rounds.
        RequestKind::Read(ReadKind { covers: true, is_checked: true, .. }) => return None,
        RequestKind::Read(ReadKind { covers: true, .. }) | RequestKind::Write(WriteKind::Cover(_)) => {
            // A stream of rounds could keep any number of slots from a write.
            let waits = |count| count <= AWAITED_SLOTS_MAX || writes && has_key_locks;
            let access = |slot| if writes { KeyLock::of_slot(slot, true) } else { KeyLock::of_no_key(slot) };
            if let Some((wanted, _)) = coverage::split(body).ok().filter(|(wanted, _)| waits(wanted.len())) {
                accesses.extend(wanted.slots().map(access));
            }
            return Some(accesses);
        }
        RequestKind::Read(_) => RequestBody::Command(body),
        RequestKind::Write(kind) => kind.body(body),
        RequestKind::CrossShard(_)
        | RequestKind::Listen
        | RequestKind::Lull
        | RequestKind::Stage
        | RequestKind::Round => return None,
    };
    body.put_accesses(head.selection, writes, spans, &mut accesses);
    if !writes && head.level != ReadLevel::Strong {
        accesses.iter_mut().for_each(|access| *access = KeyLock::of_no_key(access.slot()));
    }
    Some(accesses)
}
