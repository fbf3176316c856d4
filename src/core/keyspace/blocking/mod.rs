//! Blocked clients (waiters). The wait queues are replicated state, and so are the replies that waiters receive.
//!
//! A blocking command is logged as [`Entry::Block`](super::Entry::Block) with its own write ID. At its log position it executes like the
//! non-blocking command, and joins the queues of its keys if it finds nothing. At the end of every entry, [`Apply::serve_waiters`]
//! serves the waiters of the affected keys by re-executing their commands, as Redis 7.2 does: keys in the order in which they became ready,
//! and each key's waiters in FIFO order. A served `BLMOVE` may make another key ready.
//!
//! Stream readers are served group by group. Consumer group readers are also retried when the key is removed, and then get their error. An
//! `XREAD` waits with `$` resolved to the IDs at its arrival, and a proxy that has to reissue it is given those IDs.
//!
//! Each reply is stored under its write ID in the [`reply_cache`](super::reply_cache). So a proxy can retry after losing a
//! connection or a leader, and nothing is popped twice. The proxy tracks timeouts and logs the end of a wait
//! ([`Entry::Cancel`](super::Entry::Cancel)). The replicated state then determines the reply: nil, or whatever was popped before the
//! cancellation.
//!
//! Only waiters held by a live proxy are served: see `attachment`.
//!
//! `waiting` holds the queues, `claims` the timers of `XREADGROUP CLAIM`, `commands` the handlers, `parting` the handling of slot migration, and `codec` the snapshot encoding.

mod attachment;
#[cfg(test)]
mod attachment_tests;
mod claims;
mod codec;
mod commands;
mod parting;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::commands::streams::with_fixed_ids;
use super::cost::memory;
use super::error::EntryError;
use super::store::full_key::{FullKey, OwnedKey};
use super::value::ValueType;
use crate::keyspace::call::WriteCall;
use crate::keyspace::call::scope::Scope;
use crate::keyspace::cost::memory::lacked_memory;
use crate::keyspace::entry::WaiterLink;
use crate::keyspace::outcome::Applied;
use crate::keyspace::reply_cache::{CacheLookup, CachedAnswer, Reply, ReplyCacheUsage};
use crate::keyspace::{Apply, Keyspace};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandGroup, CommandId, CommandSpec, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::random::Random;
use crate::topology::history::CROSS_SHARD_FROM;
use crate::topology::{Database, LogTime, Selection, Slot, WriteId};

use crate::keyspace::call::AwaitedType;
pub use codec::{BlockedLoader, BlockedPieces};
use commands::attempt;
pub use commands::{COMMANDS, execute};
use waiting::{GroupName, WaitQueues};
pub use waiting::{Waiter, waiter_bytes_max};

/// Below feature level 2: the maximum number of task consumers that one entry serves per queue.
const TAKERS_MAX: usize = 256;
/// Below feature level 2: the maximum number of unsuccessful candidates for a worker group that one entry tries.
const REFUSED_MAX: usize = 16;

/// A shard's blocked clients. The queues are copy-on-write: freezing is instant, and the next change copies them.
#[derive(Clone, Debug, Default)]
pub struct BlockedClients {
    waiting: Arc<WaitQueues>,
    /// The distinct awaited keys that became ready in this entry, in order. Empty between entries.
    ready: Vec<OwnedKey>,
    ready_set: BTreeSet<OwnedKey>,
    /// Replies to waiters that the node has yet to deliver. Not replicated.
    served: Vec<Served>,
    /// Waiters that were detached or released without a reply, each with the slot at whose owner to retry. Not replicated.
    parted: Vec<(WriteId, Slot)>,
}

/// The outcome of a blocked request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    pub id: WriteId,
    pub answer: CachedAnswer,
}

impl BlockedClients {
    /// Marks a key as ready, if any client waits for it.
    #[inline]
    pub fn note_ready(&mut self, key: FullKey<'_>) {
        if !self.waiting.is_empty() {
            self.note_if_awaited(key);
        }
    }

    #[inline(never)]
    fn note_if_awaited(&mut self, key: FullKey<'_>) {
        if self.waiting.has_key(key) && self.ready_set.insert(key.into()) {
            self.ready.push(key.into());
        }
    }

    /// Marks a removed key as ready: removal ends the waits of stream consumers, and frees places in a worker group.
    #[inline]
    pub fn note_removed(&mut self, key: FullKey<'_>) {
        if !self.waiting.is_empty() && (self.waiting.groups_for(key).any(Option::is_some) || self.waiting.is_group(key))
        {
            self.note_ready(key);
        }
    }

    /// Calls `note_removed` for each awaited key of a slot in the flushed databases.
    pub fn note_flushed(&mut self, slot: Slot, goes: impl Fn(Database) -> bool) {
        let waiting = Arc::clone(&self.waiting);
        waiting.of_slot(slot).filter(|(key, _)| goes(key.database)).for_each(|(key, _)| self.note_removed(key));
    }

    /// Whether an attached client waits on a key for this type.
    pub fn awaits(&self, key: FullKey<'_>, awaited: AwaitedType) -> bool {
        self.waiting.awaits(key, awaited)
    }

    /// Forgets the keys that an undone attempt has made ready.
    pub fn clear_ready(&mut self) {
        self.ready.clear();
        self.ready_set.clear();
    }

    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }

    /// Each awaited key of a slot, with its waiters in order.
    pub fn waiters_of(&self, slot: Slot) -> impl Iterator<Item = (FullKey<'_>, Vec<WriteId>)> {
        self.waiting.of_slot(slot)
    }
}

impl Keyspace {
    /// Takes the replies to blocked clients produced since the last call.
    pub fn take_served(&mut self) -> Vec<Served> {
        std::mem::take(&mut self.blocking.served)
    }

    /// The write ID and slot of every waiter, in arrival order.
    pub fn waiters(&self) -> impl Iterator<Item = (WriteId, Slot)> {
        self.blocking.waiting.waiters().map(|waiter| (waiter.id, waiter.slot()))
    }

    /// The slot under which a request's reply will be cached, if the request is blocked.
    pub fn waiter_slot(&self, id: WriteId) -> Option<Slot> {
        self.blocking.waiting.find(id).map(Waiter::slot)
    }

    /// Whether this write was already executed or is blocked, so that a retry does not execute it again.
    pub fn knows_write(&self, id: WriteId) -> bool {
        self.blocking.waiting.contains(id) || self.reply_cache.has(id)
    }

    /// Whether this write would be refused now, because it is too old for the reply cache to know its outcome.
    pub fn would_refuse(&self, identity: Identity, now: LogTime) -> bool {
        self.reply_cache.judge(identity, now.max(self.log_time())) == CacheLookup::Forgotten
    }

    pub fn is_awaited(&self, database: Database, key: &[u8]) -> bool {
        self.blocking.waiting.has_key(FullKey::new(database, key))
    }

    /// Whether all clients that are blocked on a key take one element from this end of a list.
    pub fn is_awaited_only_at(&self, database: Database, key: &[u8], is_left: bool) -> bool {
        let (key, mut spans, mut after) = (FullKey::new(database, key), Vec::new(), None);
        while let Some((number, waiter)) = self.blocking.waiting.next_for(key, after) {
            if parse_array(&waiter.request, &mut spans).is_err() {
                return false;
            }
            let args = Args::new(&waiter.request, &spans);
            let pops_left = match resolve(args).ok().map(|spec| spec.name) {
                Some("blpop") => true,
                Some("brpop" | "brpoplpush") => false,
                Some("blmove") => args.get(3).eq_ignore_ascii_case(b"left"),
                _ => return false,
            };
            if pops_left != is_left {
                return false;
            }
            after = Some(number);
        }
        true
    }

    /// Collects the lists to which blocked clients may move an element of this key, directly or through each other.
    pub fn add_destinations(
        &self,
        database: Database,
        key: &[u8],
        found: &mut std::collections::BTreeSet<(Database, Vec<u8>)>,
    ) {
        let (mut sources, mut spans) = (vec![key.to_vec()], Vec::new());
        while let Some(source) = sources.pop() {
            let mut after = None;
            while let Some((number, waiter)) = self.blocking.waiting.next_for(FullKey::new(database, &source), after) {
                after = Some(number);
                let Ok(_) = parse_array(&waiter.request, &mut spans) else { continue };
                let args = Args::new(&waiter.request, &spans);
                let moves = resolve(args).is_ok_and(|spec| spec.may_create_list);
                if moves && found.insert((database, args.get(2).to_vec())) {
                    sources.push(args.get(2).to_vec());
                }
            }
        }
    }

    pub fn waiter_count(&self) -> u64 {
        self.blocking.waiting.len() as u64
    }

    pub const fn reply_cache_usage(&self) -> ReplyCacheUsage {
        self.reply_cache.usage()
    }

    /// Whether advancing log time to `clock` would let the reply cache drop a session.
    pub fn has_old_answers(&self, clock: LogTime) -> bool {
        self.reply_cache.has_old(clock)
    }

    fn remember(&mut self, id: WriteId, slot: Slot, answer: CachedAnswer) {
        self.reply_cache.keep(id, Some(slot), answer, self.store.log_time(), self.store.ceiling());
    }
}

impl Apply<'_> {
    /// Applies a blocking command: either replies or enqueues it.
    pub(super) fn apply_block(
        &mut self,
        (identity, link): (Identity, WaiterLink),
        seed: u64,
        resp3: bool,
        request: &[u8],
        spans: &mut Vec<Span>,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        parse_array(request, spans).map_err(|_| EntryError::Malformed("not one RESP array"))?;
        let args = Args::new(request, spans);
        let spec = match resolve_at(args, self.level()) {
            Ok(spec) if spec.is_blocking() => spec,
            Ok(_) => return Err(EntryError::Malformed("a command that does not block")),
            Err(error) => {
                error.write(args, out);
                return Ok(Applied::Reply);
            }
        };
        let slot = spec.slots(args, self.scope.selection).next().unwrap_or_else(|| Slot::of_key(b""));
        if let Some(foreign) = self.foreign_slot(spec, args) {
            return Ok(self.refuse_waiter(identity, slot, foreign, out));
        }
        self.state.reply_cache.hear(identity, self.log_time());
        if self.blocking.waiting.contains(identity.id) {
            self.reattach(identity.id, link, spans);
            return Ok(Applied::Waits(identity.id));
        }
        if let Some(known) = self.reply_cache.known(identity, self.log_time(), out) {
            return Ok(known);
        }
        let start = out.len();
        let key_bytes_max = self.limits().key_bytes_max as usize;
        if spec.key_positions(args).any(|position| args.get(position).len() > key_bytes_max) {
            ReplyWriter::new(out, resp3).error(&errors::too_large("the key", key_bytes_max));
        } else if !self.try_to_serve(spec, args, seed, resp3, out) {
            let mut fixed = (spec.id == CommandId::XRead).then(|| with_fixed_ids(&self.keys(), args)).flatten();
            if planted::is(Bug::DollarNotFixed) {
                fixed = None;
            }
            let request = fixed.as_deref().unwrap_or(request);
            let waiter = Waiter::new(identity.id, resp3, self.scope.selection.database, spec, args, request);
            if self.blocking.waiting.has_room_for(&waiter) && self.blocking.waiting.fits_below(&waiter, self.ceiling())
            {
                self.watch_queues_of(&waiter);
                Arc::make_mut(&mut self.state.blocking.waiting).add(waiter, Some(link));
                return Ok(Applied::Waits(identity.id));
            }
            ReplyWriter::new(out, resp3).error(errors::TOO_MANY_BLOCKED);
        }
        let answer = self.answer_to_keep(spec, &out[start..]);
        self.state.remember(identity.id, slot, answer);
        Ok(Applied::Reply)
    }

    /// Has the leader set alarms for the queues whose tasks a client waits for, and the streams whose idle entries it claims.
    fn watch_queues_of(&mut self, waiter: &Waiter) {
        if waiter.awaited == AwaitedType::Task || waiter.claim_idle_ms.is_some() {
            waiter.keys.iter().for_each(|key| self.state.queue_news.note(FullKey::new(waiter.database, key)));
        }
    }

    /// Refuses a waiter for a foreign slot. Its proxy continues under a new write ID, so return any cached reply now, and never serve it
    /// later.
    fn refuse_waiter(&mut self, identity: Identity, record: Slot, foreign: Slot, out: &mut Vec<u8>) -> Applied {
        if self.level() < CROSS_SHARD_FROM || !self.has(record) {
            return Applied::NotOwner(foreign);
        }
        self.state.reply_cache.hear(identity, self.log_time());
        if !self.has(foreign) {
            self.state.blocking.release(identity.id, foreign);
        }
        let known = if self.blocking.waiting.contains(identity.id) {
            None
        } else {
            self.reply_cache.known(identity, self.log_time(), out)
        };
        known.unwrap_or(Applied::NotOwner(foreign))
    }

    /// Ends a wait. The cancellation of an unknown request is cached, because the request may still be in flight.
    pub(super) fn apply_cancel(
        &mut self,
        identity: Identity,
        how: CancelHow,
        resp3: bool,
        slot: Slot,
        spans: &mut Vec<Span>,
    ) -> Applied {
        if how == CancelHow::Received {
            // A leader's own entry has no `low`, and is no sign that the session lives.
            if identity.low > 0 {
                self.state.reply_cache.hear(identity, self.log_time());
            }
            self.state.reply_cache.drop_reply(identity.id, self.state.store.ceiling());
            return Applied::Nothing;
        }
        if how == CancelHow::Timeout {
            self.serve_due_tasks(identity.id, spans);
        }
        let waits = self.blocking.waiting.contains(identity.id);
        // A waiter on a frozen slot is moving to another shard, so the cancellation must follow it.
        let slot = self.waiter_slot(identity.id).unwrap_or(slot);
        if !self.has(slot) {
            return Applied::NotOwner(slot);
        }
        self.state.reply_cache.hear(identity, self.log_time());
        if !waits && self.reply_cache.judge(identity, self.log_time()) != CacheLookup::New {
            let mut answer = Vec::new();
            if how == CancelHow::Unread
                && self.reply_cache.known(identity, self.log_time(), &mut answer) == Some(Applied::Repeated)
            {
                self.keys().revoke_unread(slot, &answer);
            }
            return Applied::Nothing;
        }
        let waiter = if waits { Arc::make_mut(&mut self.state.blocking.waiting).remove(identity.id) } else { None };
        let (slot, resp3) = waiter.as_ref().map_or((slot, resp3), |waiter| (waiter.slot(), waiter.resp3));
        let mut reply = Vec::new();
        let answer = match how {
            CancelHow::Gone | CancelHow::Unread | CancelHow::Received => {
                waiter.and_then(|waiter| waiter.retry_reply()).unwrap_or(CachedAnswer::Gone)
            }
            CancelHow::Timeout => {
                ReplyWriter::new(&mut reply, resp3).null_array();
                CachedAnswer::Reply(Reply::new(&reply))
            }
            CancelHow::Unblocked => {
                ReplyWriter::new(&mut reply, resp3).error(errors::UNBLOCKED);
                CachedAnswer::Reply(Reply::new(&reply))
            }
        };
        self.state.remember(identity.id, slot, answer.clone());
        self.state.blocking.served.push(Served { id: identity.id, answer });
        Applied::Nothing
    }

    /// Delivers tasks that became due before a wait times out, even if the leader's alarm for them has not fired yet.
    fn serve_due_tasks(&mut self, id: WriteId, spans: &mut Vec<Span>) {
        let Some(waiter) = self.blocking.waiting.find(id).filter(|it| it.awaited == AwaitedType::Task) else { return };
        let (database, keys) = (waiter.database, waiter.keys.clone());
        for key in keys.iter().map(|key| FullKey::new(database, key)) {
            if self.admits(key.slot()) {
                self.state.blocking.note_ready(key);
            }
        }
        self.serve_waiters(spans);
    }

    /// Serves the waiters of ready keys, repeating for keys that become ready as a result.
    pub(super) fn serve_waiters(&mut self, spans: &mut Vec<Span>) {
        while self.blocking.has_ready() {
            self.state.blocking.ready_set.clear();
            for key in std::mem::take(&mut self.state.blocking.ready) {
                let key = key.as_key();
                let selection = Selection { database: key.database, is_import: false, ..self.scope.selection };
                self.with(Scope { selection, ..self.scope }).serve_key(key, spans);
            }
        }
    }

    fn serve_key(&mut self, key: FullKey<'_>, spans: &mut Vec<Span>) {
        let groups: Vec<GroupName> = self.blocking.waiting.groups_for(key).cloned().collect();
        groups.iter().for_each(|group| self.serve_readers(key, group, spans));
        self.serve_takers(key, spans);
        self.serve_group(key, spans);
        let mut after = None;
        loop {
            self.keys().remove_if_expired(key.bytes);
            let Some(there) = self.record(key).and_then(|record| commands::offered(&record.value)) else { return };
            let Some((number, waiter)) = self.blocking.waiting.next_for(key, after) else { return };
            after = Some(number);
            if waiter.awaited == there {
                self.serve(&waiter, spans);
            }
        }
    }

    /// Serves task consumers until one finds nothing. This includes tasks made ready by their own takes, so the key needs no further pass.
    fn serve_takers(&mut self, key: FullKey<'_>, spans: &mut Vec<Span>) {
        let (mut after, mut served) = (None, 0);
        if self.record(key).is_none_or(|record| record.value.value_type() != ValueType::Queue) {
            return;
        }
        self.state.queue_news.note(key);
        let was_noted = !self.state.blocking.ready_set.insert(key.into());
        while served < self.batch_limit(TAKERS_MAX)
            && self.may_have_task(key)
            && let Some((number, waiter)) = self.blocking.waiting.next_for(key, after)
        {
            after = Some(number);
            if waiter.awaited == AwaitedType::Task {
                self.serve(&waiter, spans);
                if self.blocking.waiting.contains(waiter.id) {
                    break;
                }
                served += 1;
            }
        }
        if !was_noted {
            self.state.blocking.ready_set.remove(&key.into());
        }
    }

    /// Serves a worker group's waiters in order: candidates for a place, and all watchers.
    fn serve_group(&mut self, key: FullKey<'_>, spans: &mut Vec<Span>) {
        let (mut after, mut refused) = (None, 0);
        while self.blocking.waiting.is_group(key)
            && let Some((number, waiter)) = self.blocking.waiting.next_worker(key, self.places_taken(key), after)
        {
            after = Some(number);
            if waiter.awaited == AwaitedType::Round {
                self.serve(&waiter, spans);
            } else if refused < self.batch_limit(REFUSED_MAX) {
                self.serve(&waiter, spans);
                refused += usize::from(self.blocking.waiting.contains(waiter.id));
            }
        }
    }

    /// Serves stream readers. If one reader of a consumer group finds nothing, neither would the rest, unless they claim entries sooner.
    /// Each `XREAD` has its own IDs.
    fn serve_readers(&mut self, key: FullKey<'_>, group: &GroupName, spans: &mut Vec<Span>) {
        let mut after = None;
        let mut unserved_idle_ms = None;
        while let Some((number, waiter)) = self.blocking.waiting.next_reader(key, group, after) {
            self.keys().remove_if_expired(key.bytes);
            if group.is_none() && self.record(key).is_none_or(|record| record.value.value_type() != ValueType::Stream) {
                return;
            }
            after = Some(number);
            let idle_ms = waiter.claim_idle_ms.unwrap_or(u64::MAX);
            if unserved_idle_ms.is_some_and(|unserved| unserved <= idle_ms) {
                continue;
            }
            self.serve(&waiter, spans);
            if group.is_some() && self.blocking.waiting.contains(waiter.id) {
                let is_sooner = |(name, own_ms)| Some(name) == group.as_deref() && own_ms < idle_ms;
                if !self.blocking.waiting.claims_for(key).any(is_sooner) {
                    return;
                }
                unserved_idle_ms = Some(idle_ms);
            }
        }
    }

    /// Re-executes a waiter's command, and unblocks it unless it still finds nothing.
    fn serve(&mut self, waiter: &Waiter, spans: &mut Vec<Span>) {
        if parse_array(&waiter.request, spans).is_err() {
            return;
        }
        let args = Args::new(&waiter.request, spans);
        let Ok(spec) = resolve(args) else { return };
        if let Some(slot) = self.foreign_slot(spec, args) {
            self.state.blocking.release(waiter.id, slot);
            return waiter
                .retry_reply()
                .into_iter()
                .for_each(|answer| self.state.remember(waiter.id, waiter.slot(), answer));
        }
        let mut reply = Vec::new();
        // No blocking command uses randomness, so the seed does not matter.
        if self.try_to_serve(spec, args, 0, waiter.resp3, &mut reply) {
            Arc::make_mut(&mut self.state.blocking.waiting).remove(waiter.id);
            // Earlier readers may have taken the memory of this entry. A repeated request gets an entry of its own.
            let retry = if lacked_memory(&reply) { waiter.retry_reply() } else { None };
            let answer = retry.unwrap_or_else(|| self.answer_to_keep(spec, &reply));
            self.state.remember(waiter.id, waiter.slot(), answer.clone());
            self.state.blocking.served.push(Served { id: waiter.id, answer });
        }
    }

    /// A stream read leaves its entries in place, so any number of clients can fill the cache with copies. Those must not count as data.
    fn answer_to_keep(&self, spec: &CommandSpec, reply: &[u8]) -> CachedAnswer {
        let is_copy = spec.group == CommandGroup::Stream;
        CachedAnswer::Reply(if is_copy { Reply::of_write(reply, self.ceiling()) } else { Reply::new(reply) })
    }

    /// Executes a blocking command against the current state. Returns false, without writing a reply, if no data is available.
    fn try_to_serve(&mut self, spec: &CommandSpec, args: Args<'_>, seed: u64, resp3: bool, out: &mut Vec<u8>) -> bool {
        // At the first feature level, the reply size was unlimited.
        let most = if self.level().is_first() { usize::MAX } else { out.len() + self.written_reply_bytes_max() };
        // One entry may serve any number of readers.
        let work = self.ceiling().work.less_logged_reply(self.entry.served_bytes);
        let database = self.scope.selection.database;
        if work.is_set() && memory::of_blocking_reply(self, database, spec, args) > work.logged_reply_bytes() as u64 {
            ReplyWriter::new(out, resp3).error(errors::WORKING_MEMORY);
            return true;
        }
        let start = out.len();
        let is_served = self.try_to_serve_within(most, spec, args, seed, resp3, out);
        self.entry.served_bytes += out.len() - start;
        is_served
    }

    fn try_to_serve_within(
        &mut self,
        most: usize,
        spec: &CommandSpec,
        args: Args<'_>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> bool {
        spec.key_positions(args).for_each(|position| self.keys().remove_if_expired(args.get(position)));
        let start = out.len();
        let reply = ReplyWriter::within(out, resp3, most);
        // Blocking commands use only the wall-clock time, which is the same in all slots.
        let time = self.time_of(None, self.log_time());
        // Other blocking commands take from one key only.
        let is_stream_read = spec.group == CommandGroup::Stream;
        let database = self.scope.selection.database;
        let checked = match () {
            () if self.has_holds() && self.is_refused_by_hold(spec, args) => Err(errors::HELD_BY_IMPORT.into()),
            () if is_stream_read => self.check_repeated_keys(database, spec, args),
            () => Ok(()),
        };
        let mut call = WriteCall { keyspace: self.keys(), args, reply, random: Random::new(seed), time };
        match checked.and_then(|()| attempt(spec, &mut call)) {
            Ok(served) => {
                call.reply.end(errors::WRITTEN_REPLY_TOO_LONG);
                served
            }
            Err(error) => {
                out.truncate(start);
                error.write(&mut ReplyWriter::new(out, resp3));
                true
            }
        }
    }
}
