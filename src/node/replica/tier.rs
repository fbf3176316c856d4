//! A replica's part in keeping [data on disk](crate::node::tier): it parks requests until their keys are in memory, fetches for the
//! backlog, and takes checkpoints between entries.

use std::time::Duration;

use super::{Context, Incoming, REMOVALS_MAX, Replica, Tick, Turn};
use crate::keyspace::{Address, Entry, Keyspace, Needs, contained, unpack};
use crate::net::Moment;
use crate::node::actions::{EngineAction, Job};
use crate::node::answers::Ticket;
use crate::node::forks::parse_read;
use crate::node::limits::disk_room::{Room, ShardRoom};
use crate::node::memory;
use crate::node::options::EngineOptions;
use crate::node::parking::{ClientKey, ClientQueue, ParkedRequest};
use crate::node::tier::{ApplyPosition, ColdKeys, ReplicaStore, Tier, TierDone, TierEvent, TierStats, Waiter};
use crate::planted::{self, Bug};
use crate::protocol::command::resolve;
use crate::protocol::errors::{self, SizeLimit};
use crate::protocol::internal::frame::{RefusalReason, RequestHead};
use crate::protocol::internal::request_kind::{ReadKind, RequestKind, WriteKind};
use crate::protocol::internal::round::Stage;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span};
use crate::protocol::wire::Wire;
use crate::topology::LogIndex;

/// A request with more cold keys fetches their heads first, to learn the size of their values.
const UNSIZED_KEYS_MAX: usize = 16;
/// While apply waits, the keys of this many further parts are fetched.
const LOOKAHEAD_PARTS: usize = 1024;
/// New entries have their keys fetched at once if they are at most this far ahead of apply.
const APPENDED_AHEAD_MAX: u64 = 64;
/// The longest that a read's keys stay pinned, and how long those of a prepared transaction do.
const READ_PIN_MAX: Duration = Duration::from_secs(1);

/// Whether a command may give a checkpoint a value to write.
fn changes_values(args: Args<'_>) -> bool {
    resolve(args).is_ok_and(|spec| !spec.only_removes)
}

/// Works out which keys a request or an entry needs. If that panics, it will do so again when the command runs, and is handled there.
fn needs_by(find: impl FnOnce() -> Needs) -> Needs {
    contained(find).unwrap_or_default()
}

impl Replica {
    #[inline]
    pub fn is_tiered(&self) -> bool {
        self.keyspace().is_some_and(|keyspace| keyspace.is_tiered())
    }

    pub fn tier(&self) -> &Tier {
        &self.tier
    }

    pub fn tier_mut(&mut self) -> &mut Tier {
        &mut self.tier
    }

    /// `None` unless the shard is tiered.
    pub fn tier_stats(&self) -> Option<TierStats> {
        self.keyspace().filter(|keyspace| keyspace.is_tiered()).map(|keyspace| self.tier.stats(keyspace))
    }

    /// Whether a request can continue now. If not, it has been parked or answered.
    #[inline(never)]
    pub(super) fn passes_tier(&mut self, request: &Incoming<'_>, turn: &mut Turn<'_>) -> bool {
        let &Incoming { head, body, ticket, .. } = request;
        if !self.tier.parking.has_queue(&ticket) && !self.waits_for_fork(head, body, turn.spans) {
            let needs = self.needs_of(head, body, turn.spans);
            if needs.missing.is_empty() || self.exceeds_working_set(&needs) {
                self.tier.parking.count(true);
                return self.fits(request, &needs, turn);
            }
            if let Some(needs) = self.fetch_inline(request, needs, turn) {
                self.tier.parking.count(false);
                return self.fits(request, &needs, turn);
            }
        }
        if !self.tier.parking.park(request.to_parked(turn.seed)) {
            context!(self, turn).refuse(ticket, RefusalReason::Busy);
        }
        false
    }

    /// Fetches a request's keys from the page cache. If it then lacks nothing, returns its needs, now with the sizes of its values.
    fn fetch_inline(&mut self, request: &Incoming<'_>, needs: Needs, turn: &mut Turn<'_>) -> Option<Needs> {
        let pins = self.tier.fetch_inline(self.log.keyspace_mut()?, needs)?;
        self.keep_until_run(request.head, pins, turn.now);
        Some(self.needs_of(request.head, request.body, turn.spans)).filter(|needs| needs.missing.is_empty())
    }

    fn keep_until_run(&mut self, head: &RequestHead, pins: Vec<Address>, now: Moment) {
        if head.kind.is_write() {
            self.tier.pins().keep_for_write(pins);
        } else {
            self.tier.pins().keep_for_read(now, pins);
        }
    }

    /// While a write is on a fork, nothing can be fetched, and so the size of a request's values is unknown.
    fn waits_for_fork(&self, head: &RequestHead, body: &[u8], spans: &mut Vec<Span>) -> bool {
        let is_on_fork = self.log.backlog().is_on_fork();
        let Some(keyspace) = self.keyspace().filter(|it| is_on_fork && it.has_cold_keys()) else { return false };
        match head.kind {
            RequestKind::Write(_) | RequestKind::Stage => self.log.is_leading(),
            RequestKind::Read(ReadKind { covers: false, .. }) => {
                let is_cold =
                    |(_, args)| contained(|| keyspace.disk().is_cold_read(args, head.selection)).unwrap_or(false);
                parse_read(body, false, spans).is_some_and(is_cold)
            }
            _ => false,
        }
    }

    fn needs_of(&mut self, head: &RequestHead, body: &[u8], spans: &mut Vec<Span>) -> Needs {
        let (leads, working_set) = (self.log.is_leading(), self.tier.verdict().working_set_bytes);
        let may_lack = |keyspace: &&mut Keyspace| keyspace.has_cold_keys() || keyspace.usage().bytes > working_set;
        let Some(keyspace) = self.log.keyspace_mut().filter(may_lack) else { return Needs::default() };
        let covers = match &head.kind {
            RequestKind::Write(kind) if leads => {
                let entry = Entry::of_write(kind, body, keyspace.log_time(), 0, false, 0, head.selection);
                return needs_by(|| keyspace.disk_mut().needs_ahead(&entry));
            }
            RequestKind::Stage if leads && let Some(stage) = Stage::decoded(body) => {
                return needs_by(|| keyspace.disk_mut().needs_of_items(stage.items));
            }
            RequestKind::Write(_)
            | RequestKind::CrossShard(_)
            | RequestKind::Lull
            | RequestKind::Stage
            | RequestKind::Round => return Needs::default(),
            RequestKind::Read(ReadKind { covers, .. }) => *covers,
            RequestKind::Listen => false,
        };
        parse_read(body, covers, spans).map_or_else(Needs::default, |(_, args)| {
            needs_by(|| keyspace.disk_mut().needs_of_read(args, head.selection))
        })
    }

    fn exceeds_working_set(&self, needs: &Needs) -> bool {
        needs.exceeds_working_set(self.tier.verdict().working_set_bytes)
    }

    /// Enforces the limits on what must be in memory at once. Returns `false` if the request has been answered.
    fn fits(&mut self, request: &Incoming<'_>, needs: &Needs, turn: &mut Turn<'_>) -> bool {
        let (verdict, exceeds) = (self.tier.verdict(), self.exceeds_working_set(needs));
        match &request.head.kind {
            RequestKind::Read(_) if exceeds => {
                turn.scratch.clear();
                ReplyWriter::new(turn.scratch, false).error(errors::WORKING_SET);
                turn.answers.reply(request.ticket, self.log.state_index(), turn.scratch);
                return false;
            }
            // Without the round, each of its items is judged on its own.
            RequestKind::Stage if exceeds || needs.largest_bytes >= verdict.working_set_bytes => {
                self.tier.parking.note_oversized(request.ticket, SizeLimit::Request, request.deadline);
            }
            RequestKind::Write(kind) => {
                let uses_full_value = !exceeds && needs.largest_bytes >= verdict.working_set_bytes;
                let grows = self.keyspace().filter(|_| uses_full_value).map_or(Some(false), |it| {
                    it.disk().grows_full_value(
                        kind.body(request.body),
                        request.head.selection,
                        verdict.working_set_bytes,
                    )
                });
                let limit = if exceeds {
                    SizeLimit::Request
                } else if grows.is_none() {
                    SizeLimit::Unchecked
                } else if grows != Some(false) {
                    SizeLimit::Value
                } else if needs.uses_queue
                    && verdict.are_queues_full
                    && memory::request_adds(kind, request.body, turn.spans)
                {
                    SizeLimit::Queues
                } else {
                    return true;
                };
                self.tier.parking.note_oversized(request.ticket, limit, request.deadline);
            }
            _ => {}
        }
        true
    }

    /// Lets the parked requests continue whose keys have arrived, and starts the fetches of those behind them.
    pub(super) fn release_parked(&mut self, turn: &mut Turn<'_>) {
        while !self.log.backlog().is_on_fork()
            && let Some((client, mut queue)) = self.tier.parking.take_ready()
        {
            while !queue.is_awaiting_fetches() && self.release_first(client, &mut queue, turn) {}
            while let Some((request, pins)) = queue.next_to_prefetch() {
                let needs = self.needs_of(&request.head, &request.body, turn.spans);
                if !needs.missing.is_empty() && !self.exceeds_working_set(&needs) {
                    *pins = self.fetch(needs, Waiter::Nobody);
                }
            }
            self.tier.parking.put_back(client, queue);
        }
    }

    /// Returns `false` if the queue is empty, or its first request has to wait.
    fn release_first(&mut self, client: ClientKey, queue: &mut ClientQueue<ColdKeys>, turn: &mut Turn<'_>) -> bool {
        let Some((request, pins)) = queue.first_to_fetch() else { return false };
        let is_superseded = turn.answers.is_refused(request.ticket);
        let needs =
            if is_superseded { Needs::default() } else { self.needs_of(&request.head, &request.body, turn.spans) };
        let has_failed = self.tier.has_failed(&needs);
        if !needs.missing.is_empty() && !has_failed && !self.exceeds_working_set(&needs) {
            let count = needs.missing.len();
            let earlier = std::mem::replace(pins, self.fetch(needs, Waiter::Client(client)));
            if let Some(keyspace) = self.log.keyspace_mut() {
                earlier.into_iter().for_each(|address| keyspace.disk_mut().unpin(address));
                if planted::is(Bug::ParkedUnpinned) {
                    pins.drain(..).for_each(|address| keyspace.disk_mut().unpin(address));
                }
            }
            queue.await_fetches(count);
            return false;
        }
        let Some((request, pins)) = queue.pop_fetched() else { return false };
        self.tier.parking.count(pins.is_empty());
        let ParkedRequest { head, body, ticket, deadline, seed, permit } = request.renewed(turn.now);
        self.keep_until_run(&head, pins, turn.now);
        let request = Incoming { head: &head, body: &body, ticket, deadline, permit: &permit };
        if let Some(reason) = self.reason_to_refuse_parked(&request, turn) {
            context!(self, turn).refuse(ticket, reason);
        } else if has_failed {
            self.follow_damage(turn.now);
            self.report_unreadable(ticket, !head.kind.is_write(), turn);
        } else if self.fits(&request, &needs, turn) {
            turn.seed = seed;
            self.enter(&request, turn);
        }
        true
    }

    /// Has a request that has not run retried, at another replica if there is one. A read that no other could serve gets an error.
    pub(super) fn report_unreadable(&mut self, ticket: Ticket, is_read: bool, turn: &mut Turn<'_>) {
        if !is_read || !self.log.health().is_last_resort(self.group().members(), turn.now) {
            return context!(self, turn).refuse(ticket, RefusalReason::Busy);
        }
        turn.scratch.clear();
        ReplyWriter::new(turn.scratch, false).error(errors::UNREADABLE);
        turn.answers.reply(ticket, self.log.state_index(), turn.scratch);
    }

    fn fetch(&mut self, mut needs: Needs, waiter: Waiter) -> Vec<Address> {
        let Some(keyspace) = self.log.keyspace_mut() else { return Vec::new() };
        if needs.missing.len() > UNSIZED_KEYS_MAX {
            keyspace.disk().ask_for_heads_first(&mut needs.missing);
        }
        self.tier.fetch(keyspace, needs, waiter)
    }

    /// Refuses the queues whose first request matches.
    pub(super) fn refuse_parked(
        &mut self,
        matches: impl Fn(&ParkedRequest) -> bool,
        reason: RefusalReason,
        turn: &mut Turn<'_>,
    ) {
        for mut queue in self.tier.parking.remove(matches) {
            let mut reason = reason;
            while let Some((request, pins)) = queue.pop() {
                context!(self, turn).refuse(request.ticket, std::mem::replace(&mut reason, RefusalReason::Superseded));
                self.tier.pins().keep_until_applied(LogIndex(0), pins);
            }
        }
    }

    /// Whether a leader has to refuse a write for now. On a nearly full disk, deletions must not wait for checkpoints that need space, and
    /// what adds data is rejected anyway.
    #[inline]
    pub(super) fn tier_refuses(&self, kind: &WriteKind, body: &[u8], spans: &mut Vec<Span>) -> bool {
        let is_exempt = |spans: &mut Vec<Span>| match self.admission.room().room {
            Room::Enough => false,
            Room::Little => {
                memory::request_adds(kind, body, spans) || !kind.body(body).any_command(spans, changes_values)
            }
            Room::Nothing => true,
        };
        self.log.health().is_damaged() || self.tier.is_behind() && !is_exempt(spans)
    }

    /// Whether apply has to wait: for keys, or on a follower for checkpoints or for a repair.
    #[inline(never)]
    pub(super) fn tier_holds_apply(&self) -> bool {
        // A checkpoint needs a known log position.
        let is_behind = self.tier.is_behind() && self.log.state_point().is_some();
        // If all disks are nearly full, the backlog has the deletions that make room for the checkpoint.
        let ShardRoom { room, is_elsewhere, .. } = self.admission.room();
        let is_behind = is_behind && (room == Room::Enough || is_elsewhere);
        self.tier.holds_apply() || !self.group().leads_surely() && (is_behind || self.log.health().is_damaged())
    }

    /// Fetches what the first part of the backlog lacks, and what the parts behind it will.
    #[cold]
    pub(super) fn fetch_for_backlog(&mut self) {
        let parts = self.log.backlog_mut().parts_to_fetch_for(LOOKAHEAD_PARTS);
        let Some(keyspace) = self.log.keyspace_mut() else { return };
        for (number, (index, data)) in parts.iter().enumerate() {
            let Ok(entry) = Entry::decode(data) else { return };
            let (needs, waiter) = if number == 0 {
                (keyspace.disk_mut().needs(&entry), Waiter::Apply)
            } else {
                (needs_by(|| keyspace.disk_mut().needs_ahead(&entry)), Waiter::Nobody)
            };
            self.tier.fetch_for_entry(keyspace, needs, *index, waiter);
        }
    }

    /// Starts to fetch for an entry that has been appended, so that reads from the disk overlap with its replication.
    #[inline(never)]
    pub fn fetch_for_appended(&mut self, index: LogIndex, data: &[u8]) {
        let (leads, is_near) = (self.log.is_leading(), index.0 <= self.applied().0 + APPENDED_AHEAD_MAX);
        let Some(keyspace) = self.log.keyspace_mut().filter(|keyspace| is_near && keyspace.has_cold_keys()) else {
            return;
        };
        for entry in unpack(data).filter_map(|part| part.and_then(Entry::decode).ok()) {
            // A leader has fetched for its clients' writes before it proposed them.
            if !leads || matches!(entry, Entry::CrossShard { .. } | Entry::Evict { .. } | Entry::Expire { .. }) {
                let needs = needs_by(|| keyspace.disk_mut().needs_ahead(&entry));
                self.tier.fetch_for_entry(keyspace, needs, index, Waiter::Nobody);
            }
        }
    }

    /// Fetches for operations that are prepared on a fork, so that neither their commit nor a retry waits for the disk again.
    pub(super) fn fetch_for_prepare(&mut self, operations: &[u8], now: Moment) {
        let Some(keyspace) = self.log.keyspace_mut().filter(|keyspace| keyspace.has_cold_keys()) else { return };
        let needs = needs_by(|| keyspace.disk_mut().needs_of_operations(operations));
        if !needs.missing.is_empty() && !self.exceeds_working_set(&needs) {
            let pins = self.fetch(needs, Waiter::Nobody);
            self.tier.pins().keep_for_read(now + READ_PIN_MAX * 2, pins);
        }
    }

    /// Whether a snapshot is due, or in a tiered shard a checkpoint. `replicas` is the number of the node's replicas per thread.
    #[inline]
    pub fn is_snapshot_due(&self, options: &EngineOptions, replicas: usize) -> bool {
        match self.keyspace().filter(|keyspace| keyspace.is_tiered()) {
            None => {
                let data_bytes = self.share.accounted_bytes();
                self.snapshots.is_due(options, data_bytes, replicas) || self.snapshots.has_shrunk(options, data_bytes)
            }
            Some(keyspace) => {
                let is_due = self.snapshots.is_due(options, keyspace.disk().cache_usage().dirty_bytes, replicas);
                self.is_fit() && (is_due || self.log.backlog().is_pausing() || self.tier.is_checkpoint_due(keyspace))
            }
        }
    }

    /// Called when the state was frozen to be written whole.
    pub(in crate::node) fn begin_snapshot(&mut self) {
        self.snapshots.begin_writing();
        self.snapshots.note_size(self.share.accounted_bytes());
    }

    /// Whether its state is worth writing. One that is receiving a snapshot is about to have a newer one on disk.
    pub fn is_fit(&self) -> bool {
        !self.log.group().is_receiving()
            && !self.snapshots.is_staged()
            && !self.log.has_failed()
            && !self.log.health().needs_snapshot()
    }

    /// Begins a checkpoint, and returns whether it did. In the middle of an entry it makes apply pause after that entry instead (D11).
    pub(in crate::node) fn begin_checkpoint(&mut self) -> bool {
        if !self.is_fit() || self.tier.is_checkpointing() {
            return false;
        }
        let (backlog, mut point) = (self.log.backlog(), self.log.state_point());
        if planted::is(Bug::CheckpointWithinPack) && !backlog.is_on_fork() {
            point = point.or_else(|| Some(self.log.point_before_backlog()));
        } else if backlog.is_within_entry() || backlog.is_on_fork() {
            self.log.backlog_mut().pause_after_entry();
            return false;
        }
        self.log.backlog_mut().resume();
        let begun =
            point.zip(self.log.keyspace_mut()).is_some_and(|(point, state)| self.tier.begin_checkpoint(state, point));
        if begun {
            self.snapshots.begin_writing();
        }
        begun
    }

    /// Handles the result of a job.
    pub(in crate::node) fn tier_done(&mut self, done: TierDone, now: Moment) -> Option<TierEvent> {
        let event = self.tier.finish(done);
        self.apply_tier_results(now);
        self.follow_damage(now);
        for (position, pieces) in self.tier.take_exported() {
            self.migration.take_pieces(&position, pieces);
        }
        event
    }

    fn apply_tier_results(&mut self, now: Moment) {
        self.log.keyspace_mut().into_iter().for_each(|keyspace| self.tier.apply_results(keyspace, now));
    }

    pub(super) fn follow_damage(&mut self, now: Moment) {
        let store = self.keyspace().and_then(ReplicaStore::of).filter(|_| !self.log.health().is_damaged());
        if let Some(damage) = store.and_then(|store| store.damage()) {
            tracing::error!(shard = %self.shard(), replica = %self.id(), "stored data is damaged, so this replica will be rebuilt from the leader; check the disk: {damage}");
            self.log.note_damage(now);
            self.counts.damages += 1;
        }
    }

    /// Ends a turn of a tiered replica.
    pub(in crate::node) fn drive_tier(&mut self, actions: &mut Vec<EngineAction>, turn: &Turn<'_>) {
        if self.proposals.is_empty() {
            self.tier.pins().proposed(self.log.group().last_index());
        }
        if !self.is_fit() {
            self.log.backlog_mut().resume();
        }
        for position in self.migration.take_wanted_pieces().into_iter().filter(|_| !self.log.health().is_damaged()) {
            self.log.keyspace().into_iter().for_each(|keyspace| self.tier.read_export(keyspace, position.clone()));
        }
        self.tend_cache(turn);
        actions.extend(self.tier.take_jobs().map(|job| Job::Tier(Box::new(job)).into()));
        actions.extend(self.tier.take_garbage().map(|garbage| Job::Free(garbage).into()));
    }

    /// Forgets all about a keyspace that was discarded after a panic. A checkpoint of the state before it still runs to its end.
    pub(super) fn abandon_tier(&mut self, actions: &mut Vec<EngineAction>, now: Moment) {
        actions.extend(self.tier.take_jobs().map(|job| Job::Tier(Box::new(job)).into()));
        self.tier.reset();
        self.tier.leave(now);
        actions.extend(self.tier.take_garbage().map(|garbage| Job::Free(garbage).into()));
    }

    /// Does the work that had to wait for a write's fork, before the next write gets one.
    pub(super) fn catch_up_tier(&mut self, turn: &mut Turn<'_>) {
        if self.is_tiered() {
            self.apply_tier_results(turn.now);
            self.release_parked(turn);
            self.tend_cache(turn);
        }
    }

    fn tend_cache(&mut self, turn: &Turn<'_>) {
        let (clock, applied, now) = (self.log.clock_at(turn.now, turn.wall), self.applied(), turn.now);
        let answered = self.reads.answered_until(READ_PIN_MAX, now);
        self.log.keyspace_mut().into_iter().for_each(|keyspace| self.tier.pins().release(keyspace, applied, answered));
        self.report_load(now);
        let apply = ApplyPosition { next: applied.next(), is_within_entry: self.log.backlog().is_within_entry() };
        self.log.keyspace_mut().into_iter().for_each(|keyspace| self.tier.work(keyspace, apply, clock, now));
    }

    fn report_load(&mut self, now: Moment) {
        let (log_bytes, is_fit) = (self.snapshots.since_last().bytes, self.is_fit());
        self.log.keyspace().into_iter().for_each(|keyspace| self.tier.report_load(keyspace, log_bytes, is_fit, now));
    }

    /// Runs the timers, on a node that has a disk setting or in a tiered shard.
    pub(super) fn tick_tier(&mut self, tick: &Tick<'_>, turn: &mut Turn<'_>) {
        let now = turn.now;
        self.report_load(now);
        if !tick.checks {
            return;
        }
        let working_set_bytes = self.tier.verdict().working_set_bytes;
        let is_outdated =
            tick.has_disk && self.keyspace().is_some_and(|it| it.working_set_bytes() != working_set_bytes);
        if is_outdated && self.log.accepts_proposals() && !self.is_full() {
            let cx = context!(self, turn);
            cx.propose(&Entry::Tier { time: cx.clock(), working_set_bytes });
        }
        let Some(keyspace) = self.log.keyspace().filter(|keyspace| keyspace.is_tiered()) else { return };
        self.tier.tick(keyspace, self.admission.room().room < Room::Enough, now);
        // A follower searches only to move its timers past the keys that the leader has removed.
        if tick.probes && !self.log.is_leading() && self.log.has_expired() && !self.log.health().is_damaged() {
            self.tier.expired.want(REMOVALS_MAX);
        }
        self.follow_damage(now);
        self.tier.parking.expire_oversized(now);
        let grace = self.delay.grace(now);
        self.refuse_parked(|first| first.deadline + grace <= now, RefusalReason::DeadlinePassed, turn);
        if self.hangs(now) {
            self.refuse_parked(|_| true, RefusalReason::Busy, turn);
        }
    }

    /// Whether reads from its store do not return.
    pub fn hangs(&self, now: Moment) -> bool {
        // Their results wait while a write is on a fork.
        !self.log.backlog().is_on_fork() && self.tier.hangs(now)
    }
}
