//! The two entry points of the state machine: [`Keyspace::apply`] for log entries, and [`Keyspace::read`] for read-only commands.
//!
//! Apply reads only the entry and the state (docs/internals/consistency.md: pure apply, R6). It advances log time, looks up the command,
//! checks the ownership of every key (judged at apply, R5), removes those of its keys that have expired (log time, R8), and executes it. A
//! command refused for ownership changes nothing except log time.

pub(super) mod bounds;
mod ceiling;
pub(super) mod checked_read;
pub(super) mod covering;
pub(super) mod dispatch;
pub(super) mod exactly_once;
mod held;
pub(super) mod prefetch;
pub(super) mod queue_duties;
pub(super) mod reach;
pub(super) mod rounds;
pub(super) mod transaction;
pub(super) mod watch;

use self::bounds::memory::{excess_of_reply, needs_memory, read_holding, write_holding};
use super::commands::changed_bytes::keep_changed_bytes;
use super::commands::keys::scan_slot;
use super::cost::memory::is_too_large_for_fork;
use super::error::EntryError;
use super::fork::Attempt;
use super::poison::failpoint::{self, Site};
use super::store::full_key::FullKey;
use super::store::slot_time::ShardClock;
use crate::keyspace::call::scope::{Caller, Scope};
use crate::keyspace::call::{ReadCall, WriteCall};
use crate::keyspace::context::{ReadAt, ReadBounds, Undoable};
use crate::keyspace::entry::Entry;
use crate::keyspace::outcome::{Applied, Read};
use crate::keyspace::store::cold::Depth;
use crate::keyspace::{Apply, Keyspace, Store};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Route, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::pubsub::LoggedMessage;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::protocol::work_limit::WorkLimit;
use crate::random::Random;
use crate::topology::gates::LOGGED_MESSAGES_FROM;
use crate::topology::history::{DATABASES_FROM, REQUEST_BOUNDS_FROM, TIERED_FROM};
use crate::topology::{Selection, Slot, Spread};
use bounds::{UNMEASURED_REPLY_BYTES_MAX, may_repeat_values};
use ceiling::needs_grant;

/// The maximum reply size for one request or transaction, below a node's message size limit. Without it, a short request could exhaust
/// memory: if logged, on every replica and again at every restart.
pub(super) const REPLY_BYTES_MAX: usize = 960 << 20;
/// The maximum reply size for a logged request. Its reply is cached, and must fit in one message between nodes when its slot moves.
const WRITTEN_REPLY_BYTES_MAX: usize = 512 << 20;

impl Undoable {
    fn command(spec: &CommandSpec, args: Args<'_>) -> Self {
        Self { granted_beyond: needs_grant(spec, args).then_some(args.bytes().len()), ..Self::default() }
    }
}

impl Store {
    /// The maximum reply size for an entry at the current feature level.
    pub(super) const fn written_reply_bytes_max(&self) -> usize {
        if self.level().is_first() { REPLY_BYTES_MAX } else { WRITTEN_REPLY_BYTES_MAX }
    }
}

impl Keyspace {
    /// Applies one entry and appends the reply to `out`. An error stops the replica. It must have all that it [needs](Self::needs).
    pub fn apply(&mut self, entry: &Entry<'_>, out: &mut Vec<u8>) -> Result<Applied, EntryError> {
        if let Entry::Queue { time, step } = entry {
            self.store.pause_leases_until(step, *time, &mut self.ledger);
        }
        self.store.advance_time(entry.time());
        self.reply_cache.begin_entry(self.store.log_time());
        let is_paused_by_bug = planted::is(Bug::ApplyCountsIndexes)
            && self.usage().bytes + self.indexes.bytes() > self.ceiling().pause_bytes;
        if self.pauses(entry) || is_paused_by_bug {
            self.store.gate_mut().pause();
            return Ok(Applied::Paused);
        }
        self.with_context(|apply, spans| {
            let is_memory_full = apply.is_memory_full();
            if is_memory_full && ceiling::reject_unretriable(entry, spans, out) {
                return Ok(Applied::Reply);
            }
            apply.entry.request_bytes = entry.request_bytes();
            let scope = Scope {
                selection: entry.selection(),
                caller: Caller { seen: entry.seen(), is_script: false },
                reply_end: out.len() + apply.written_reply_bytes_max(),
                work: apply.ceiling().work,
                is_memory_full,
                ..Scope::INTERNAL
            };
            let result = apply.with(scope).apply_one(entry, spans, out);
            if matches!(result, Ok(Applied::Missed)) {
                apply.state.reply_cache.expect_repeat();
            }
            if apply.blocking.has_ready() {
                apply.serve_waiters(spans);
            }
            result
        })
    }

    /// Executes a read-only command.
    pub fn read(&self, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Read {
        let spec = match resolve(args) {
            Ok(spec) => spec,
            Err(error) => {
                error.write(args, out);
                return Read::Answered;
            }
        };
        self.read_or_measure(spec, args, at, self.client_read(), out).unwrap_or_else(|measured_bytes| {
            memory_hook::reserve_reply(out, measured_bytes);
            self.read_long_reply(spec, args, at, out)
        })
    }

    #[inline]
    pub(super) fn client_read(&self) -> ReadBounds {
        let work = self.read_limit;
        let reply_bytes_max = work.read_reply_bytes().min(REPLY_BYTES_MAX);
        ReadBounds { is_script: false, reply_bytes_max, unmeasured_bytes_max: work.in_place_bytes(), work }
    }

    /// Repeats a read whose reply has been measured, and fits.
    #[cold]
    fn read_long_reply(&self, spec: &CommandSpec, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Read {
        let at = ReadAt { clock: at.clock.max(self.log_time()), ..at };
        let most = out.len() + REPLY_BYTES_MAX;
        self.answer(spec, args, at, (Caller::CURRENT, self.read_limit), None, ReplyWriter::within(out, at.resp3, most));
        Read::Answered
    }

    /// Returns [`Read::Missed`] for a reply that is within the limit, but so long that it has only been measured.
    #[inline]
    pub(super) fn read_command(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        at: ReadAt,
        bounds: ReadBounds,
        out: &mut Vec<u8>,
    ) -> Read {
        self.read_or_measure(spec, args, at, bounds, out).unwrap_or(Read::Missed)
    }

    /// The error is the length of a reply that has only been measured.
    #[inline(always)]
    fn read_or_measure(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        at: ReadAt,
        ReadBounds { is_script, reply_bytes_max, unmeasured_bytes_max, work }: ReadBounds,
        out: &mut Vec<u8>,
    ) -> Result<Read, usize> {
        let at = ReadAt { clock: at.clock.max(self.log_time()), ..at };
        let caller = Caller { is_script, ..Caller::CURRENT };
        if let Some(slot) = self.foreign_slot(spec, args, at.selection, caller.seen, at.is_weak) {
            return Ok(Read::NotOwner(slot));
        }
        let key_at = |position| FullKey::new(at.selection.database, args.get(position));
        for position in spec.key_positions(args) {
            if self.is_unsettled(key_at(position), at.clock) && !planted::is(Bug::ExpiryByOwnClock) {
                return Ok(Read::Unsettled);
            }
        }
        if spec.route == Route::Script {
            return Ok(self.read_scripting(spec, args, at, out));
        }
        let start = out.len();
        let written = reply_bytes_max.min(unmeasured_bytes_max).min(UNMEASURED_REPLY_BYTES_MAX);
        let spare = reply_bytes_max - written;
        let reply = ReplyWriter::counting(out, at.resp3, start + written, spare);
        let omitted = self.answer(spec, args, at, (caller, work), None, reply);
        failpoint::pass_command(Site::Execute, args);
        if omitted > 0 && omitted <= spare {
            let measured_bytes = out.len() - start + omitted;
            out.truncate(start);
            return Err(measured_bytes);
        }
        Ok(Read::Answered)
    }

    /// The first slot of a request that this shard cannot serve, or in which a round has locked a key that the request needs.
    #[inline(always)]
    pub(super) fn foreign_slot(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        selection: Selection,
        seen: u64,
        ignores_key_locks: bool,
    ) -> Option<Slot> {
        if self.ledger.rounds().has_parts()
            && !ignores_key_locks
            && let Some(slot) = rounds::locked_slot_of(self, spec, args, selection)
        {
            return Some(slot);
        }
        match spec.single_slot(args, selection.database) {
            Some(slot) => (!self.admits(slot, seen)).then_some(slot),
            None => self.foreign_slot_of_several(spec, args, selection, seen),
        }
    }

    #[inline(never)]
    fn foreign_slot_of_several(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        mut selection: Selection,
        seen: u64,
    ) -> Option<Slot> {
        if spec.id == CommandId::Scan && !selection.database.is_whole() {
            return scan_slot(args).filter(|&slot| !self.admits(slot, seen));
        }
        if self.level() < DATABASES_FROM {
            // At earlier feature levels, the target of `COPY` was checked by its hash tag, regardless of its database.
            selection.spread = Spread::ALL;
        }
        spec.slots(args, selection).find(|&slot| !self.admits(slot, seen))
    }

    /// Returns how many bytes were left out of the reply.
    #[inline(always)]
    fn answer(
        &self,
        spec: &CommandSpec,
        args: Args<'_>,
        ReadAt { clock, selection, .. }: ReadAt,
        (caller, work): (Caller, WorkLimit),
        logged: Option<u64>,
        reply: ReplyWriter<'_>,
    ) -> usize {
        let first =
            spec.key_positions(args).next().map(|position| FullKey::new(selection.database, args.get(position)));
        let time = self.time_of(first, clock);
        let mut call = ReadCall { keyspace: self, selection, args, reply, clock, time, logged, caller };
        let checked = self.check_repeated_keys(selection.database, spec, args);
        if let Err(error) = checked.and_then(|()| {
            if needs_memory(work, spec) { read_holding(work, spec, &mut call) } else { dispatch::read(spec, &mut call) }
        }) {
            error.write(&mut call.reply);
        }
        if call.reply.is_too_long() {
            call.reply.end(excess_of_reply(work).error());
        }
        call.reply.omitted_bytes()
    }
}

impl Apply<'_> {
    #[inline(always)]
    fn apply_one(
        &mut self,
        entry: &Entry<'_>,
        spans: &mut Vec<Span>,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        match *entry {
            Entry::Tick { .. } | Entry::ScriptSum { .. } => Ok(Applied::Nothing),
            Entry::Clock { time, distance_ms } => {
                // Log time may have jumped forward since the entry was proposed.
                let by_ms = self.log_time().get().saturating_sub(time.get());
                let clock =
                    ShardClock { time: self.log_time(), distance_ms: distance_ms.saturating_sub_unsigned(by_ms) };
                self.state.store.set_clock(clock);
                Ok(Applied::Nothing)
            }
            Entry::Source { replaces_all, source, .. } => {
                self.state.scripts.add_source(replaces_all, source);
                Ok(Applied::Nothing)
            }
            Entry::Mark { id, .. } => Ok(Applied::Mark(id)),
            Entry::Evict { victims, .. } => {
                self.apply_evict(victims);
                Ok(Applied::Nothing)
            }
            Entry::Sweep { slot, keys_max, .. } => {
                if !self.is_tiered() {
                    self.keys().sweep(slot, keys_max);
                }
                Ok(Applied::Nothing)
            }
            Entry::Tier { working_set_bytes, .. } => {
                self.state.rise(TIERED_FROM);
                self.state.store.set_tiered(working_set_bytes);
                Ok(Applied::Nothing)
            }
            Entry::Ceiling { ceiling, .. } => {
                self.state.apply_ceiling(ceiling);
                Ok(Applied::Nothing)
            }
            Entry::Resume { .. } => {
                self.state.store.gate_mut().resume();
                Ok(Applied::Nothing)
            }
            Entry::Expire { addresses, .. } => {
                self.apply_expire(addresses);
                Ok(Applied::Nothing)
            }
            Entry::Write { seed, resp3, identity, request, .. } => {
                self.apply_request(identity, request, spans, seed, resp3, out)
            }
            Entry::Split { seed, resp3, identity, body, .. } => {
                self.apply_split(identity, body, spans, seed, resp3, out)
            }
            Entry::Reject { transaction, limit, identity, parts, .. } => {
                Ok(self.apply_reject(identity, &limit.error(transaction), parts, out))
            }
            Entry::Guard { after, slot, identity, .. } => {
                self.apply_guard(identity, after, slot);
                Ok(Applied::Nothing)
            }
            Entry::Block { seed, resp3, identity, link, request, .. } => {
                self.apply_block((identity, link), seed, resp3, request, spans, out)
            }
            Entry::Detach { link, .. } => {
                self.state.blocking.detach(link);
                Ok(Applied::Nothing)
            }
            Entry::Exec { seed, resp3, identity, body, .. } => {
                self.apply_transaction(identity, body, spans, seed, resp3, out)
            }
            Entry::Cover { resp3, identity, body, .. } => self.apply_covering(identity, body, spans, resp3, out),
            Entry::Move { ref step, .. } => {
                self.state.apply_step(step);
                Ok(Applied::Nothing)
            }
            Entry::Queue { step, .. } => self.keys().apply_queue_step(step).map(|()| Applied::Nothing),
            Entry::CrossShard { step, .. } => self.apply_cross_shard(step, out),
            Entry::Cancel { how, resp3, slot, identity, .. } => {
                Ok(self.apply_cancel(identity, how, resp3, slot, spans))
            }
        }
    }

    fn apply_request(
        &mut self,
        identity: Option<Identity>,
        request: &[u8],
        spans: &mut Vec<Span>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        parse_array(request, spans).map_err(|_| EntryError::Malformed("not one RESP array"))?;
        let args = Args::new(request, spans);
        let spec = resolve(args).ok();
        let slot = identity.and(spec).and_then(|spec| spec.slots(args, self.scope.selection).next());
        Ok(self.once(identity, slot, out, |apply, out| match spec {
            Some(spec)
                if may_repeat_values(spec, args) && apply.level() >= REQUEST_BOUNDS_FROM
                    || apply.may_reply_at_length(spec, args) =>
            {
                let may_fork = true;
                apply.apply_bounded(spec, args, seed, resp3, may_fork, out)
            }
            // It is the cure for a full node, so it must not lack working memory (M22).
            Some(spec) if is_too_large_for_fork(apply, apply.scope.selection.database, spec, args) => {
                let in_place = Scope { work: WorkLimit::NONE, ..apply.scope };
                apply.with(in_place).apply_command(spec, args, seed, resp3, out)
            }
            Some(spec) if apply.wants_attempt() || apply.ceiling().has_grant() && needs_grant(spec, args) => {
                apply.attempt_command(spec, args, seed, resp3, out)
            }
            Some(spec) if spec.level <= apply.level() => apply.apply_command(spec, args, seed, resp3, out),
            _ => apply.apply_parsed(args, seed, resp3, out),
        }))
    }

    /// Applies a command that may be slower than its estimate, or exceed its grant.
    #[inline(never)]
    fn attempt_command(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Applied {
        let database = self.scope.selection.database;
        if spec.level > self.level() || self.foreign_slot(spec, args).is_some() {
            return self.apply_parsed(args, seed, resp3, out);
        }
        self.with_undo(Undoable::command(spec, args), out, |apply, out| {
            keep_changed_bytes(&mut apply.entry.journal, &apply.state.store, database, spec, args);
            apply.apply_undoably(spec, args, seed, resp3, out);
            apply.entry.journal.end_command();
        })
    }

    /// Applies a command whose reply may be too long. If it is, the command has no effect.
    #[cold]
    pub(super) fn apply_bounded(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        resp3: bool,
        may_fork: bool,
        out: &mut Vec<u8>,
    ) -> Applied {
        if let Some(slot) = self.foreign_slot(spec, args) {
            return Applied::NotOwner(slot);
        }
        self.within_bounds(Undoable::command(spec, args), may_fork, out, |apply, out| {
            apply.apply_undoably(spec, args, seed, resp3, out);
        })
    }

    /// Applies a standalone command while the undo log is open, as an attempt if its estimate asks for one.
    fn apply_undoably(&mut self, spec: &CommandSpec, args: Args<'_>, seed: u64, resp3: bool, out: &mut Vec<u8>) {
        let mut run = |apply: &mut Apply<'_>| _ = apply.apply_parsed(args, seed, resp3, out);
        if !self.wants_attempt() {
            return run(self);
        }
        let mut attempt = Attempt::default();
        attempt.run(self, (self.scope.selection.database, spec, args), run);
        attempt.end(self);
    }

    /// Applies one request, either standalone or within a transaction.
    pub(super) fn apply_parsed(&mut self, args: Args<'_>, seed: u64, resp3: bool, out: &mut Vec<u8>) -> Applied {
        // A leader of the first release logs commands that it does not know, and its followers must also treat them as unknown.
        let spec = match resolve_at(args, self.level()) {
            Ok(spec) => spec,
            Err(error) => {
                error.write(args, out);
                return Applied::Reply;
            }
        };
        // The keys of a pattern depend on the commands before this one. If a read fails, the whole fork is discarded.
        if self.reader().may_block() && !self.state.fetch_for(args, self.scope.selection, Depth::Head) {
            return Applied::Missed;
        }
        self.apply_command(spec, args, seed, resp3, out)
    }

    #[inline]
    pub(super) fn apply_command(
        &mut self,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Applied {
        let (Scope { selection, caller, reply_end, reply_spare, .. }, now) = (self.scope, self.log_time());
        if let Some(slot) = self.foreign_slot(spec, args) {
            return Applied::NotOwner(slot);
        }
        if spec.route == Route::Script {
            return self.apply_scripting(spec, args, seed, resp3, out);
        }
        let mut reply =
            ReplyWriter::counting(out, resp3, reply_end, reply_spare).omitting_framing(self.scope.is_scratch);
        if !spec.is_write() {
            if spec.publishes()
                && self.level() >= LOGGED_MESSAGES_FROM
                && let Some(message) = LoggedMessage::of(args)
            {
                self.state.recorder.publish(message.is_sharded, message.channel, message.body);
                reply.integer(message.subscribers.into());
                return Applied::Reply;
            }
            // A logged read sees exactly the state at its log position, so its clock is log time.
            let at = ReadAt { clock: now, resp3, selection, is_weak: false };
            self.entry.omitted_bytes +=
                self.state.answer(spec, args, at, (caller, self.work_left()), Some(seed), reply);
            self.pass_failpoint(args);
            return Applied::Reply;
        }
        let keys = || spec.key_positions(args).map(|position| FullKey::new(selection.database, args.get(position)));
        let key_bytes_max = self.limits().key_bytes_max as usize;
        if args.bytes().len() > key_bytes_max && keys().any(|key| key.bytes.len() > key_bytes_max) {
            reply.error(&errors::too_large("the key", key_bytes_max));
            return Applied::Reply;
        }
        if self.has_holds() && self.is_refused_by_hold(spec, args) {
            reply.error(errors::HELD_BY_IMPORT);
            return Applied::Reply;
        }
        if self.is_due(now) {
            keys().for_each(|key| self.keys().remove_if_expired(key.bytes));
        }
        if self.eviction.policy().is_lfu() {
            keys().for_each(|key| self.eviction.count_write(&self.store, key));
        }
        let first = if self.has_slot_times() { keys().next() } else { None };
        let time = self.time_of(first, now);
        let checked = self.check_repeated_keys(selection.database, spec, args);
        let work = needs_memory(self.scope.work, spec).then(|| self.work_left());
        let mut call = WriteCall { keyspace: self.keys(), args, reply, random: Random::new(seed), time };
        if let Err(error) = checked.and_then(|()| match work {
            Some(work) => write_holding(work, spec, &mut call),
            None => dispatch::write(spec, &mut call),
        }) {
            error.write(&mut call.reply);
        }
        call.reply.end(errors::WRITTEN_REPLY_TOO_LONG);
        let omitted_bytes = call.reply.omitted_bytes();
        self.entry.omitted_bytes += omitted_bytes;
        self.pass_failpoint(args);
        Applied::Reply
    }

    #[inline(always)]
    fn pass_failpoint(&self, args: Args<'_>) {
        failpoint::pass_command(if self.scope.is_scratch { Site::Prepare } else { Site::Execute }, args);
    }

    /// The first slot of a request that the entry may not use, if any.
    #[inline(always)]
    pub(super) fn foreign_slot(&self, spec: &CommandSpec, args: Args<'_>) -> Option<Slot> {
        self.state.foreign_slot(spec, args, self.scope.selection, self.scope.caller.seen, false)
    }
}
