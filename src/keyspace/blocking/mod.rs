//! Blocked clients. Which client waits for which key is replicated state, and so is the answer that it got.
//!
//! A blocking command comes as [`Entry::Block`](super::Entry::Block) under a name of its own. It is executed at its
//! position of the log like the plain command; finding nothing, it joins the queues of its keys. Whatever an entry does
//! to keys, the clients that wait for them are served at its end ([`Keyspace::serve_waiters`]): keys in the order in
//! which they became ready, the clients of a key in the order in which they came, each by executing its command again,
//! as Redis 7.2 does. A served BLMOVE may make another key ready.
//!
//! Readers of streams are served group by group. Those of a group are also tried when the key is removed, and get their error then. An XREAD
//! waits with the ids that its `$` stood for when it came, and a proxy that has to ask anew is told these.
//!
//! Each answer is kept under its name in the [`reply_cache`](super::apply::reply_cache). So a proxy that lost a connection or a leader can ask
//! again, and nothing is popped twice. Time is the proxy's: it logs the end of the wait ([`Entry::Cancel`](super::Entry::Cancel)),
//! and the answer is what this state says, the nil or what was popped before.
//!
//! Only waiters that a live proxy holds are served: see `attachment`.
//!
//! From the ground up: `waiting` (plain data) < this < `commands`; `codec` beside, for snapshots.

mod attachment;
#[cfg(test)]
mod attachment_tests;
mod codec;
mod commands;
mod parting;
#[cfg(test)]
mod tests;
mod waiting;

use std::collections::BTreeSet;
use std::sync::Arc;

use super::apply::Applied;
use super::apply::call::WriteCall;
use super::apply::reply_cache::{CacheLookup, CachedAnswer, Reply, ReplyCacheUsage};
use super::commands::streams::with_fixed_ids;
use super::commands::tasks::QueueNews;
use super::error::EntryError;
use super::random::Random;
use super::store::Keyspace;
use super::store::full_key::{FullKey, OwnedKey};
use super::value::ValueType;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::identity::{CancelHow, Identity};
use crate::protocol::internal::txn::ACROSS_FROM;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::{Database, LogTime, Slot, WriteId};

pub use attachment::{DETACHING_FROM, WaiterLink};
pub use codec::{BlockedLoader, BlockedPieces};
use commands::attempt;
pub use commands::{COMMANDS, execute};
pub use waiting::{AwaitedType, Waiter};
use waiting::{GroupName, WaitQueues};

/// Below feature level 2: the takers of tasks that one entry serves for a queue.
const TAKERS_MAX: usize = 256;
/// Below feature level 2: the candidates for a group that one entry tries in vain.
const REFUSED_MAX: usize = 16;

/// What a shard knows of blocked clients. Frozen in no time; the first change after that copies it.
#[derive(Clone, Debug, Default)]
pub struct BlockedClients {
    waiting: Arc<WaitQueues>,
    /// Keys that somebody waits for and that got a value in this entry, in order, each once. Empty between entries.
    ready: Vec<OwnedKey>,
    ready_set: BTreeSet<OwnedKey>,
    /// Answers of this entry to whom they are for. Not replicated.
    served: Vec<Served>,
    /// Who was detached or let go unanswered, and the slot whose owner they are to ask. Not replicated.
    parted: Vec<(WriteId, Slot)>,
    /// The queues that a leader has to look at. Not replicated.
    pub(super) queue_news: QueueNews,
    /// Set while the write set of a cross-shard transaction is applied. It was prepared without waiters, and has to do the same now.
    pub(super) are_hidden: bool,
}

/// What became of a blocked client's request.
#[derive(Clone, Debug, PartialEq, Eq)]
pub struct Served {
    /// The request.
    pub id: WriteId,
    /// What became of it.
    pub answer: CachedAnswer,
}

impl BlockedClients {
    /// Notes that a key got a value that somebody may wait for.
    #[inline]
    pub fn note_ready(&mut self, key: FullKey<'_>) {
        if !self.waiting.is_empty() && self.waiting.has_key(key) && self.ready_set.insert(key.into()) {
            self.ready.push(key.into());
        }
    }

    /// Notes that a key is removed, which ends the waits of consumers, and makes room in a group of workers.
    #[inline]
    pub fn note_removed(&mut self, key: FullKey<'_>) {
        if !self.waiting.is_empty() && (self.waiting.groups_for(key).any(Option::is_some) || self.waiting.is_group(key))
        {
            self.note_ready(key);
        }
    }

    /// The same of all keys that a slot has of some databases.
    pub fn note_flushed(&mut self, slot: Slot, goes: impl Fn(Database) -> bool) {
        let waiting = Arc::clone(&self.waiting);
        waiting.of_slot(slot).filter(|(key, _)| goes(key.database)).for_each(|(key, _)| self.note_removed(key));
    }

    /// Whether somebody waits for this from a key.
    pub fn awaits(&self, key: FullKey<'_>, awaited: AwaitedType) -> bool {
        self.waiting.awaits(key, awaited)
    }

    /// Whether keys became ready.
    pub fn has_ready(&self) -> bool {
        !self.ready.is_empty()
    }
}

impl Keyspace {
    /// The answers that the last entries gave to blocked clients.
    pub fn take_served(&mut self) -> Vec<Served> {
        std::mem::take(&mut self.blocking.served)
    }

    /// All who wait, the first come first: name and slot.
    pub fn waiters(&self) -> impl Iterator<Item = (WriteId, Slot)> {
        self.blocking.waiting.waiters().map(|waiter| (waiter.id, waiter.slot()))
    }

    /// Whether the request of this name waits, and the slot that its answer belongs to.
    pub fn waiter_slot(&self, id: WriteId) -> Option<Slot> {
        self.blocking.waiting.find(id).map(Waiter::slot)
    }

    /// Whether the request of this name was executed or waits, so that asking again changes nothing.
    pub fn knows_write(&self, id: WriteId) -> bool {
        self.blocking.waiting.contains(id) || self.reply_cache.has(id)
    }

    /// Whether a write that comes now would be refused because nobody could tell what became of it.
    pub fn would_refuse(&self, identity: Identity, now: LogTime) -> bool {
        self.reply_cache.judge(identity, now.max(self.log_time)) == CacheLookup::Forgotten
    }

    /// Those who wait for keys of a slot: each key, and who waits for it in order.
    pub(super) fn waiters_of(&self, slot: Slot) -> impl Iterator<Item = (FullKey<'_>, Vec<WriteId>)> {
        self.blocking.waiting.of_slot(slot)
    }

    /// Whether somebody waits for a key.
    pub fn is_awaited(&self, database: Database, key: &[u8]) -> bool {
        self.blocking.waiting.has_key(FullKey::new(database, key))
    }

    /// How many clients wait.
    pub fn waiter_count(&self) -> u64 {
        self.blocking.waiting.len() as u64
    }

    /// How much is remembered of writes that may come again.
    pub const fn reply_cache_usage(&self) -> ReplyCacheUsage {
        self.reply_cache.usage()
    }

    /// Whether a new log time would let something be forgotten.
    pub fn has_old_answers(&self, clock: LogTime) -> bool {
        self.reply_cache.has_old(clock)
    }

    /// Drops what is remembered and too old by now.
    pub(super) fn drop_old_answers(&mut self) {
        if self.reply_cache.has_old(self.log_time) {
            self.reply_cache.drop_old(self.log_time);
        }
    }

    /// Applies a blocking command: answers it, or lets it wait.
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
        let slot = spec.slots(args, self.selection).next().unwrap_or_else(|| Slot::of_key(b""));
        if let Some(foreign) = self.foreign_slot(spec, args, self.selection) {
            return Ok(self.turn_waiter_away(identity, slot, foreign, out));
        }
        self.reply_cache.hear(identity, self.log_time);
        if self.blocking.waiting.contains(identity.id) {
            self.reattach(identity.id, link, spans);
            return Ok(Applied::Waits(identity.id));
        }
        if let Some(known) = self.known(identity, out) {
            return Ok(known);
        }
        let start = out.len();
        let key_bytes_max = self.limits.key_bytes_max as usize;
        if spec.key_positions(args).any(|position| args.get(position).len() > key_bytes_max) {
            ReplyWriter::new(out, resp3).error(&errors::too_large("the key", key_bytes_max));
        } else if !self.try_to_serve(spec, args, seed, resp3, out) {
            let is_fixed = spec.id == CommandId::XRead && !planted::is(Bug::DollarNotFixed);
            let fixed = is_fixed.then(|| with_fixed_ids(self, args)).flatten();
            let request = fixed.as_deref().unwrap_or(request);
            let waiter = Waiter::new(identity.id, resp3, self.selection.database, spec, args, request);
            if self.blocking.waiting.has_room_for(&waiter) {
                self.watch_queues_of(&waiter);
                Arc::make_mut(&mut self.blocking.waiting).add(waiter, Some(link));
                return Ok(Applied::Waits(identity.id));
            }
            ReplyWriter::new(out, resp3).error(errors::TOO_MANY_BLOCKED);
        }
        self.remember(identity.id, slot, CachedAnswer::Reply(Reply::new(&out[start..])));
        Ok(Applied::Reply)
    }

    /// Has the leader set alarms for the queues whose tasks a client waits for.
    fn watch_queues_of(&mut self, waiter: &Waiter) {
        if waiter.awaited == AwaitedType::Task {
            waiter.keys.iter().for_each(|key| self.blocking.queue_news.note(FullKey::new(waiter.database, key)));
        }
    }

    /// Its proxy will go on waiting under another name. So it has to hear now if it was served before, and must not be served after.
    fn turn_waiter_away(&mut self, identity: Identity, record: Slot, foreign: Slot, out: &mut Vec<u8>) -> Applied {
        if self.level() < ACROSS_FROM || !self.has(record) {
            return Applied::NotOwner(foreign);
        }
        self.reply_cache.hear(identity, self.log_time);
        if !self.has(foreign) {
            self.let_go(identity.id, foreign);
        }
        let known = if self.blocking.waiting.contains(identity.id) { None } else { self.known(identity, out) };
        known.unwrap_or(Applied::NotOwner(foreign))
    }

    /// Applies the end of a wait. Where the request is not known, its end is remembered: it may be on its way.
    pub(super) fn apply_cancel(&mut self, identity: Identity, how: CancelHow, resp3: bool, slot: Slot) -> Applied {
        if how == CancelHow::Timeout {
            self.serve_due_tasks(identity.id);
        }
        let waits = self.blocking.waiting.contains(identity.id);
        // Whoever waits for a frozen slot is on the way to another shard, and so must the end of the wait be.
        let slot = self.waiter_slot(identity.id).unwrap_or(slot);
        if !self.has(slot) {
            return Applied::NotOwner(slot);
        }
        self.reply_cache.hear(identity, self.log_time);
        if !waits && self.reply_cache.judge(identity, self.log_time) != CacheLookup::New {
            let mut answer = Vec::new();
            if how == CancelHow::Unread && self.known(identity, &mut answer) == Some(Applied::Repeated) {
                self.give_back_unread(slot, &answer);
            }
            return Applied::Nothing;
        }
        let waiter = if waits { Arc::make_mut(&mut self.blocking.waiting).remove(identity.id) } else { None };
        let (slot, resp3) = waiter.as_ref().map_or((slot, resp3), |waiter| (waiter.slot(), waiter.resp3));
        let mut reply = Vec::new();
        let answer = match how {
            CancelHow::Gone | CancelHow::Unread => {
                waiter.and_then(|waiter| waiter.asks_again()).unwrap_or(CachedAnswer::Gone)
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
        self.remember(identity.id, slot, answer.clone());
        self.blocking.served.push(Served { id: identity.id, answer });
        Applied::Nothing
    }

    /// A task that came due before a wait ends is handed out, although the leader's alarm for it may not have rung yet.
    fn serve_due_tasks(&mut self, id: WriteId) {
        let Some(waiter) = self.blocking.waiting.find(id).filter(|it| it.awaited == AwaitedType::Task) else { return };
        let (database, keys) = (waiter.database, waiter.keys.clone());
        for key in keys.iter().map(|key| FullKey::new(database, key)) {
            if self.admits(key.slot()) {
                self.blocking.note_ready(key);
            }
        }
        self.serve_waiters();
    }

    /// Serves the clients that wait for the keys that became ready, and for those that become ready by that.
    pub(super) fn serve_waiters(&mut self) {
        let mut spans = std::mem::take(&mut self.spans);
        while self.blocking.has_ready() {
            self.blocking.ready_set.clear();
            for key in std::mem::take(&mut self.blocking.ready) {
                let key = key.as_key();
                self.within(key.database, |keyspace| keyspace.serve_key(key.bytes, &mut spans));
            }
        }
        self.spans = spans;
    }

    fn serve_key(&mut self, key: &[u8], spans: &mut Vec<Span>) {
        let groups: Vec<GroupName> = self.blocking.waiting.groups_for(self.selected(key)).cloned().collect();
        groups.iter().for_each(|group| self.serve_readers(key, group, spans));
        self.serve_takers(key, spans);
        self.serve_group(key, spans);
        let mut after = None;
        loop {
            self.remove_if_expired(key);
            let Some(there) = self.peek(key).and_then(|record| commands::offered(&record.value)) else { return };
            let Some((number, waiter)) = self.blocking.waiting.next_for(self.selected(key), after) else { return };
            after = Some(number);
            if waiter.awaited == there {
                self.serve(&waiter, spans);
            }
        }
    }

    /// Up to the first for whom there is nothing. What their own takes make ready is among that, so the key needs no further round.
    fn serve_takers(&mut self, key: &[u8], spans: &mut Vec<Span>) {
        let (key, mut after, mut served) = (self.selected(key), None, 0);
        if self.record(key).is_none_or(|record| record.value.value_type() != ValueType::Queue) {
            return;
        }
        self.blocking.queue_news.note(key);
        let was_noted = !self.blocking.ready_set.insert(key.into());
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
            self.blocking.ready_set.remove(&key.into());
        }
    }

    /// Those who want a place, in their order, and all who watch.
    fn serve_group(&mut self, key: &[u8], spans: &mut Vec<Span>) {
        let (key, mut after, mut refused) = (self.selected(key), None, 0);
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

    /// Where one of a group finds nothing, the others would not either. Each XREAD has its own ids.
    fn serve_readers(&mut self, key: &[u8], group: &GroupName, spans: &mut Vec<Span>) {
        let mut after = None;
        while let Some((number, waiter)) = self.blocking.waiting.next_reader(self.selected(key), group, after) {
            self.remove_if_expired(key);
            if group.is_none() && self.peek(key).is_none_or(|record| record.value.value_type() != ValueType::Stream) {
                return;
            }
            after = Some(number);
            self.serve(&waiter, spans);
            if group.is_some() && self.blocking.waiting.contains(waiter.id) {
                return;
            }
        }
    }

    /// Executes a waiting command again, and lets its client go unless it still finds nothing.
    fn serve(&mut self, waiter: &Waiter, spans: &mut Vec<Span>) {
        if parse_array(&waiter.request, spans).is_err() {
            return;
        }
        let args = Args::new(&waiter.request, spans);
        let Ok(spec) = resolve(args) else { return };
        if let Some(slot) = self.foreign_slot(spec, args, self.selection) {
            self.let_go(waiter.id, slot);
            return waiter.asks_again().into_iter().for_each(|answer| self.remember(waiter.id, waiter.slot(), answer));
        }
        let mut reply = Vec::new();
        // No blocking command chooses at random.
        if self.try_to_serve(spec, args, 0, waiter.resp3, &mut reply) {
            Arc::make_mut(&mut self.blocking.waiting).remove(waiter.id);
            let answer = CachedAnswer::Reply(Reply::new(&reply));
            self.remember(waiter.id, waiter.slot(), answer.clone());
            self.blocking.served.push(Served { id: waiter.id, answer });
        }
    }

    /// Executes a blocking command as it is now; `false`: there is nothing for it, and nothing was written.
    fn try_to_serve(&mut self, spec: &CommandSpec, args: Args<'_>, seed: u64, resp3: bool, out: &mut Vec<u8>) -> bool {
        // At the first level replies had no end.
        let most = if self.level().is_first() { usize::MAX } else { out.len() + self.written_reply_bytes_max() };
        self.try_to_serve_within(most, spec, args, seed, resp3, out)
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
        spec.key_positions(args).for_each(|position| self.remove_if_expired(args.get(position)));
        let start = out.len();
        let reply = ReplyWriter::within(out, resp3, most);
        // Blocking commands ask only for the date, which is the same in all slots.
        let time = self.time_of(None, self.log_time);
        let mut call = WriteCall { keyspace: self, args, reply, random: Random::new(seed), time };
        match attempt(spec, &mut call) {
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

    fn remember(&mut self, id: WriteId, slot: Slot, answer: CachedAnswer) {
        self.reply_cache.keep(id, Some(slot), answer, self.log_time);
    }
}
