//! Named writes: each is executed once. If it comes again, it gets the reply that it got the first time
//! (docs/internals/consistency.md: named writes, R9).
//!
//! A write is judged at its place in the log (docs/internals/consistency.md: judged at apply, R5), by these questions in this order:
//! 1. Is the slot of its first key here? The reply is kept under that slot, and moves with it.
//! 2. Is its reply known?
//! 3. Are its other slots here (a number per slot, R10)?
//!
//! Then it is executed, and its reply is kept, also if that is an error. A write that is refused leaves nothing behind.

use super::Applied;
use super::entry::rejected;
use super::reply_cache::{CacheLookup, CachedAnswer, Reply};
use crate::keyspace::error::EntryError;
use crate::keyspace::random::Random;
use crate::keyspace::store::Keyspace;
use crate::protocol::command::resolve;
use crate::protocol::errors;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::split::{self, SplitPart};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span};
use crate::topology::{Selection, Slot, WriteId};

impl Keyspace {
    /// Executes a write whose record belongs to `slot`, unless it was executed before.
    pub(in crate::keyspace) fn once(
        &mut self,
        identity: Option<Identity>,
        slot: Option<Slot>,
        out: &mut Vec<u8>,
        execute: impl FnOnce(&mut Self, &mut Vec<u8>) -> Applied,
    ) -> Applied {
        let Some(identity) = identity else { return execute(self, out) };
        if let Some(slot) = slot.filter(|slot| !self.admits(*slot)) {
            return Applied::NotOwner(slot);
        }
        self.reply_cache.hear(identity, self.log_time);
        if let Some(known) = self.known(identity, out) {
            return known;
        }
        let start = out.len();
        self.recorder.writer = Some(identity.id);
        let applied = execute(self, out);
        self.recorder.writer = None;
        if applied == Applied::Reply {
            let answer = CachedAnswer::Reply(Reply::new(&out[start..]));
            self.reply_cache.keep(identity.id, slot, answer, self.log_time);
        }
        applied
    }

    /// What is known of a write that came before; none: it is new.
    pub(in crate::keyspace) fn known(&self, identity: Identity, out: &mut Vec<u8>) -> Option<Applied> {
        match self.reply_cache.judge(identity, self.log_time) {
            CacheLookup::New => None,
            CacheLookup::Forgotten => Some(Applied::Forgotten),
            CacheLookup::Answered(CachedAnswer::Gone) => Some(Applied::Cancelled),
            CacheLookup::Answered(CachedAnswer::Reply(reply)) => {
                out.extend_from_slice(&reply);
                Some(Applied::Repeated)
            }
        }
    }

    /// Applies the parts of a split command, each under a name of its own, with one reply for each. All of them or none:
    /// a slot that is not here or a part that nobody knows about any more refuses them all.
    pub(super) fn apply_split(
        &mut self,
        identity: Identity,
        body: &[u8],
        spans: &mut Vec<Span>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        split::check(body, spans).map_err(|_| EntryError::Malformed("not a split command"))?;
        let (mut rest, mut too_long, key_bytes_max) = (body, false, self.limits.key_bytes_max as usize);
        while let Some(SplitPart { ordinal, request }) = split::next_part(&mut rest, spans) {
            let args = Args::new(request, spans);
            let Ok(spec) = resolve(args) else { continue };
            if let Some(slot) = self.foreign_slot(spec, args, self.selection) {
                return Ok(Applied::NotOwner(slot));
            }
            if self.reply_cache.judge(part_of(identity, ordinal), self.log_time) == CacheLookup::Forgotten {
                return Ok(Applied::Forgotten);
            }
            too_long |= spec.key_positions(args).any(|position| args.get(position).len() > key_bytes_max);
        }
        let (mut rest, mut seeds, mut all) = (body, Random::new(seed), Applied::Repeated);
        while let Some(SplitPart { ordinal, request }) = split::next_part(&mut rest, spans) {
            let (args, seed) = (Args::new(request, spans), seeds.next());
            let slot = record_slot(args, self.selection);
            let applied = self.once(Some(part_of(identity, ordinal)), slot, out, |keyspace, out| {
                if too_long {
                    // None of the keys is set where one of them cannot be.
                    ReplyWriter::new(out, resp3).error(&errors::too_large("the key", key_bytes_max));
                    return Applied::Reply;
                }
                keyspace.apply_parsed(args, seed, resp3, out)
            });
            if applied == Applied::Reply {
                all = Applied::Reply;
            }
        }
        Ok(all)
    }

    /// Keeps the error for want of memory as the answer to each part, unless it was answered before.
    pub(super) fn apply_reject(
        &mut self,
        identity: Identity,
        transaction: bool,
        parts: &[u8],
        out: &mut Vec<u8>,
    ) -> Applied {
        let parts = || rejected(parts).flatten();
        if let Some((_, slot)) = parts().find(|(_, slot)| !self.has(*slot)) {
            return Applied::NotOwner(slot);
        }
        let forgotten =
            |ordinal| self.reply_cache.judge(part_of(identity, ordinal), self.log_time) == CacheLookup::Forgotten;
        if parts().any(|(ordinal, _)| forgotten(ordinal)) {
            return Applied::Forgotten;
        }
        let text = errors::OUT_OF_MEMORY;
        let text = if transaction { &errors::exec_abort(text) } else { text };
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

/// The slot that a request's record belongs to: that of its first key.
pub fn record_slot(args: Args<'_>, selection: Selection) -> Option<Slot> {
    resolve(args).ok()?.slots(args, selection).next()
}

fn part_of(identity: Identity, ordinal: u32) -> Identity {
    let WriteId { session, sequence } = identity.id;
    Identity { id: WriteId { session, sequence: sequence + u64::from(ordinal) }, ..identity }
}

#[cfg(test)]
mod tests;
