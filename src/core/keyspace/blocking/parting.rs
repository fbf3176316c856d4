//! Blocked clients during a slot migration. The rules are in [`migration`](crate::keyspace::migration).

use std::sync::Arc;

use super::waiting::Waiter;
use super::{BlockedClients, commands};
use crate::keyspace::Keyspace;
use crate::keyspace::call::AwaitedType;
use crate::keyspace::commands::groups::members_max;
use crate::keyspace::entry::WaiterLink;
use crate::keyspace::reply_cache::{CachedAnswer, Reply};
use crate::planted::{self, Bug};
use crate::protocol::command::{ASK_AGAIN, CommandId, CommandSpec, StreamRead, resolve};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::history::DETACHING_FROM;
use crate::topology::{Database, Level, Slot, WriteId};

impl Waiter {
    pub fn new(
        id: WriteId,
        resp3: bool,
        database: Database,
        spec: &CommandSpec,
        args: Args<'_>,
        request: &[u8],
    ) -> Self {
        let (awaited, keys) = (commands::special(spec).awaited, commands::awaited_keys(spec, args));
        let read =
            (spec.id == CommandId::XReadGroup).then(|| StreamRead::parse(args, true, Level::NEWEST).ok()).flatten();
        let claim_idle_ms = read.as_ref().and_then(|read| read.claim_idle_ms);
        let group = read.and_then(|read| read.member(args)).map(|(group, _)| group.into());
        let members_max = if awaited == AwaitedType::Place { members_max(args) } else { u64::MAX };
        Self { id, awaited, group, claim_idle_ms, members_max, resp3, database, keys, request: request.into() }
    }

    /// Rebuilds a waiter from a snapshot or a migration piece. Fails unless the request is a well-formed blocking command.
    pub fn of(id: WriteId, mode: u8, request: &[u8]) -> Result<Self, &'static str> {
        let mut spans = Vec::new();
        parse_array(request, &mut spans).map_err(|_| "a blocked client without a request")?;
        let args = Args::new(request, &spans);
        let spec = resolve(args).ok().filter(|spec| spec.is_blocking()).ok_or("a request that does not block")?;
        Ok(Self::new(id, mode & 1 == 1, (mode >> 1).try_into()?, spec, args, request))
    }

    /// The connection's settings as one byte: the database shifted left by one, with the low bit set for RESP3.
    pub fn mode(&self) -> u8 {
        if planted::is(Bug::WaiterLosesDatabase) {
            return u8::from(self.resp3);
        }
        self.database.byte() << 1 | u8::from(self.resp3)
    }

    /// The reply to an `XREAD` that is released without entries. It tells the proxy to reissue the command with `$` resolved.
    pub(super) fn retry_reply(&self) -> Option<CachedAnswer> {
        if planted::is(Bug::DollarAskedAgain) {
            return None;
        }
        let is_xread = self.awaited == AwaitedType::Stream && self.group.is_none();
        is_xread.then(|| CachedAnswer::Reply(Reply::new(&[ASK_AGAIN, &self.request].concat())))
    }

    /// The first slot of the request, including a destination's, that is not in `slots`.
    fn slot_outside(&self, slots: &[Slot]) -> Option<Slot> {
        let mut spans = Vec::new();
        parse_array(&self.request, &mut spans).ok()?;
        let args = Args::new(&self.request, &spans);
        let mut of_keys =
            resolve(args).ok()?.key_positions(args).map(|position| self.database.slot(args.get(position)));
        of_keys.find(|slot| !slots.contains(slot))
    }

    /// Appends the write ID, the mode and the request, from which [`of`](Self::of) rebuilds the waiter at a migration's target.
    pub fn put(&self, out: &mut Vec<u8>) {
        self.id.put(out);
        out.push(self.mode());
        (&*self.request).put(out);
    }
}

impl BlockedClients {
    /// The waiters after `id` in arrival order, or all of them.
    pub fn waiters_after(&self, id: Option<WriteId>) -> impl Iterator<Item = &Arc<Waiter>> {
        self.waiting.after(id)
    }

    /// Adopts the waiters of imported slots, in order. They stay detached until their proxies retry here.
    pub fn take_over(&mut self, waiters: Vec<Arc<Waiter>>, level: Level) {
        let mut link = (level < DETACHING_FROM).then_some(WaiterLink::UNKNOWN);
        if planted::is(Bug::DetachmentNotStored) {
            link = Some(WaiterLink::UNKNOWN);
        }
        for waiter in waiters {
            if !self.waiting.contains(waiter.id) {
                Arc::make_mut(&mut self.waiting).add(waiter, link);
            }
        }
    }

    /// Releases all waiters on keys of these slots.
    pub fn release_all(&mut self, slots: &[Slot]) {
        self.release_matching(slots, |_| true);
    }

    fn release_matching(&mut self, slots: &[Slot], which: impl Fn(&Waiter) -> bool) -> Vec<Arc<Waiter>> {
        let mut gone = Vec::new();
        if self.waiting.is_empty() {
            return gone;
        }
        for slot in slots {
            for id in self.waiting.names_of_slot(*slot) {
                if self.waiting.find(id).is_some_and(&which) {
                    gone.extend(self.release(id, *slot));
                }
            }
        }
        gone
    }

    pub(super) fn release(&mut self, id: WriteId, slot: Slot) -> Option<Arc<Waiter>> {
        let waiter = Arc::make_mut(&mut self.waiting).remove(id)?;
        self.parted.push((id, slot));
        Some(waiter)
    }
}

impl Keyspace {
    /// Blocked clients that were detached since the last call, or let go because this slot of theirs has left. Their proxies have to send
    /// the request again, with the same write ID.
    pub fn take_parted(&mut self) -> Vec<(WriteId, Slot)> {
        std::mem::take(&mut self.blocking.parted)
    }

    /// Releases the waiters that use both these slots, which are about to move together, and other slots.
    pub(in super::super) fn release_split_waiters(&mut self, slots: &[Slot]) {
        for waiter in self.blocking.release_matching(slots, |waiter| waiter.slot_outside(slots).is_some()) {
            waiter.retry_reply().into_iter().for_each(|answer| self.remember(waiter.id, waiter.slot(), answer));
        }
    }
}
