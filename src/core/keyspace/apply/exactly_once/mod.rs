//! Exactly-once execution: a write with a write ID runs once, and a retry gets the cached reply of that run
//! (docs/internals/consistency.md: named writes, R9).
//!
//! At its log position (docs/internals/consistency.md: judged at apply, R5), a write goes through these checks in order:
//! 1. Is the slot of its first key owned? The reply is cached under that slot and moves with it.
//! 2. Is its reply already cached?
//! 3. Are its other slots owned (a number per slot, R10)?
//!
//! Then it is executed and its reply is cached, even if that is an error. A refused write leaves no cached reply.

use super::bounds::may_repeat_values;
use super::prefetch::{PREFETCHED_ENTRIES, PREFETCHED_KEYS_MAX};
use crate::keyspace::Apply;
use crate::keyspace::call::scope::Scope;
use crate::keyspace::entry::rejected;
use crate::keyspace::error::EntryError;
use crate::keyspace::outcome::Applied;
use crate::keyspace::reply_cache::{CacheLookup, CachedAnswer, Reply, ReplyCache};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::command::resolve;
use crate::protocol::errors;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::split::{self, SplitPart};
use crate::protocol::internal::txn::{SKIPPED, had_no_effect};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span};
use crate::random::Random;
use crate::topology::history::REQUEST_BOUNDS_FROM;
use crate::topology::{LogTime, Selection, Slot, WriteId};

impl ReplyCache {
    /// The outcome for a duplicate or stale write, or `None` if the write is new.
    pub(in crate::keyspace) fn known(&self, identity: Identity, now: LogTime, out: &mut Vec<u8>) -> Option<Applied> {
        match self.judge(identity, now) {
            CacheLookup::New => None,
            CacheLookup::Forgotten => Some(Applied::Forgotten),
            CacheLookup::Answered(CachedAnswer::Gone) => Some(Applied::Cancelled),
            CacheLookup::Answered(CachedAnswer::Reply(reply)) => {
                out.extend_from_slice(&reply);
                Some(Applied::Repeated)
            }
        }
    }
}

impl Apply<'_> {
    /// Executes a write and caches its reply under `slot`, unless it was executed before.
    pub(in crate::keyspace) fn once(
        &mut self,
        identity: Option<Identity>,
        slot: Option<Slot>,
        out: &mut Vec<u8>,
        execute: impl FnOnce(&mut Apply<'_>, &mut Vec<u8>) -> Applied,
    ) -> Applied {
        let Some(identity) = identity else { return execute(self, out) };
        if let Some(slot) = slot.filter(|slot| !self.admits(*slot)) {
            return Applied::NotOwner(slot);
        }
        self.state.reply_cache.hear(identity, self.log_time());
        if let Some(known) = self.reply_cache.known(identity, self.log_time(), out) {
            return known;
        }
        let start = out.len();
        let applied = execute(&mut self.with(Scope { writer: Some(&identity.id), ..self.scope }), out);
        if applied == Applied::Reply {
            memory_hook::before_copy(&out[start..]);
            let answer = CachedAnswer::Reply(Reply::of_write(&out[start..], self.ceiling()));
            self.state.reply_cache.keep(identity.id, slot, answer, self.log_time(), self.ceiling());
        }
        applied
    }

    /// Applies the parts of a split command, each with its own write ID and reply. This is atomic: if any part's slot is not owned, or any
    /// part is too old for the reply cache, all parts are refused.
    pub(super) fn apply_split(
        &mut self,
        identity: Identity,
        body: &[u8],
        spans: &mut Vec<Span>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        let key_bytes_max = self.limits().key_bytes_max as usize;
        let (mut refusal, mut too_long) = (None, false);
        let mut keys = Vec::with_capacity(PREFETCHED_ENTRIES);
        let checked = split::check_each(body, spans, |SplitPart { ordinal, request }, spans| {
            let args = Args::new(request, spans);
            let Some(spec) = resolve(args).ok().filter(|_| refusal.is_none()) else { return };
            if let Some(slot) = self.foreign_slot(spec, args) {
                refusal = Some(Applied::NotOwner(slot));
            } else if self.reply_cache.judge(part_of(identity, ordinal), self.log_time()) == CacheLookup::Forgotten {
                refusal = Some(Applied::Forgotten);
            }
            for span in spec.key_positions(args).map(|position| spans[position]) {
                let key = &request[span.start as usize..span.end as usize];
                too_long |= key.len() > key_bytes_max;
                if keys.len() < PREFETCHED_KEYS_MAX {
                    keys.push(key);
                }
            }
        });
        checked.map_err(|_| EntryError::Malformed("not a split command"))?;
        if let Some(refusal) = refusal {
            return Ok(refusal);
        }
        self.prefetch_many(self.scope.selection.database, keys.into_iter());
        let (mut rest, mut seeds, mut all) = (body, Random::new(seed), Applied::Repeated);
        while let Some(SplitPart { ordinal, request }) = split::next_part(&mut rest, spans) {
            let (args, seed) = (Args::new(request, spans), seeds.next());
            let slot = record_slot(args, self.scope.selection);
            let applied = self.once(Some(part_of(identity, ordinal)), slot, out, |apply, out| {
                if too_long {
                    // If one key is too long, no key is set.
                    ReplyWriter::new(out, resp3).error(&errors::too_large("the key", key_bytes_max));
                    return Applied::Reply;
                }
                let spec = resolve(args)
                    .ok()
                    .filter(|spec| may_repeat_values(spec, args) || apply.may_reply_at_length(spec, args));
                if let Some(spec) = spec.filter(|_| apply.level() >= REQUEST_BOUNDS_FROM) {
                    // The earlier parts have taken effect, so a fork could not start over.
                    let may_fork = false;
                    return apply.apply_bounded(spec, args, seed, resp3, may_fork, out);
                }
                apply.apply_parsed(args, seed, resp3, out)
            });
            if applied == Applied::Reply {
                all = Applied::Reply;
            }
        }
        Ok(all)
    }

    /// Skips a new write unless the write before it has taken effect. Without a cached reply, that one was refused, or its slot has moved.
    pub(super) fn apply_guard(&mut self, identity: Identity, after: u64, slot: Slot) {
        let earlier = self.reply_cache.answer(WriteId { sequence: after, ..identity.id });
        if planted::is(Bug::GuardIgnored) {
            return;
        }
        if matches!(earlier, Some(CachedAnswer::Reply(reply)) if !had_no_effect(reply)) {
            return;
        }
        self.once(Some(identity), Some(slot), &mut Vec::new(), |_, out| {
            out.extend_from_slice(SKIPPED);
            Applied::Reply
        });
    }

    /// Caches an out-of-memory error as the reply to each part that has no reply yet.
    pub(super) fn apply_reject(&mut self, identity: Identity, text: &str, parts: &[u8], out: &mut Vec<u8>) -> Applied {
        let parts = || rejected(parts).flatten();
        if let Some((_, slot)) = parts().find(|(_, slot)| !self.has(*slot)) {
            return Applied::NotOwner(slot);
        }
        let forgotten =
            |ordinal| self.reply_cache.judge(part_of(identity, ordinal), self.log_time()) == CacheLookup::Forgotten;
        if parts().any(|(ordinal, _)| forgotten(ordinal)) {
            return Applied::Forgotten;
        }
        let mut all = Applied::Repeated;
        for (ordinal, slot) in parts() {
            let applied = self.once(Some(part_of(identity, ordinal)), Some(slot), out, |_, out| {
                ReplyWriter::new(out, false).error(text);
                Applied::Reply
            });
            match applied {
                Applied::Repeated => {}
                Applied::Reply => all = Applied::Reply,
                other => return other,
            }
        }
        all
    }
}

/// The slot under which a request's reply is cached: that of its first key.
pub fn record_slot(args: Args<'_>, selection: Selection) -> Option<Slot> {
    resolve(args).ok()?.slots(args, selection).next()
}

pub(in crate::keyspace) fn part_of(identity: Identity, ordinal: u32) -> Identity {
    let WriteId { session, sequence } = identity.id;
    Identity { id: WriteId { session, sequence: sequence + u64::from(ordinal) }, ..identity }
}

#[cfg(test)]
mod tests;
