//! Applies the steps of [rounds](crate::protocol::internal::round) (docs/internals/rounds.md).
//!
//! The reply cache holds a round's outcome under its write ID: the replies to the items that have run, or `Gone` as the fence of a round
//! without a part. So a late stage or verdict is recognized like any other late write.
//!
//! Invariant: a chosen item always runs. Whatever could refuse it has been checked before its proxy learned that it was staged.

use super::bounds::may_repeat_values;
use super::bounds::memory::may_return_values;
use super::prefetch::PREFETCHED_ENTRIES;
use crate::keyspace::call::scope::{Caller, Scope};
use crate::keyspace::error::EntryError;
use crate::keyspace::outcome::Applied;
use crate::keyspace::reply_cache::{CacheLookup, CachedAnswer, Reply};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::txn::Part;
use crate::keyspace::{Apply, Keyspace};
use crate::memory_hook;
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, CommandSpec, Cost, command_of};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::key_locks::{ByTarget, KeyLock};
use crate::protocol::internal::round::{FENCED, Item, RAN, Receipt, Settled, StagedPart};
use crate::protocol::resp::request::{Args, likely_key, parse_array};
use crate::random::Random;
use crate::topology::{LogTime, Selection, Slot, WriteId};

/// An item is unfit if it may return more, or if a transaction would work on more without a limit.
const ITEM_BYTES_MAX: u64 = 64 << 10;
/// A request over several shards is unfit if one of its keys expires within this time, since its shards run it at different times.
const EXPIRY_MARGIN_MS: u64 = 2000;

impl Apply<'_> {
    pub(in crate::keyspace) fn stage(&mut self, lock: u64, settled: Settled, part: &[u8]) -> Result<(), EntryError> {
        let part = Part::new(part, self.log_time()).ok_or(EntryError::Malformed("no part of a round"))?;
        let (identity, now) = (part.contents().identity, self.log_time());
        self.state.ledger.rounds.forget_verdicts(identity.id.session, settled);
        let rounds = self.ledger.rounds();
        let is_new = self.reply_cache.judge(identity, now) == CacheLookup::New || planted::is(Bug::StagePassesFence);
        let is_free = |lock: KeyLock| self.admits(lock.slot()) && !(rounds.has_parts() && rounds.blocks(lock));
        if is_new
            && lock > self.ledger.last_lock()
            && rounds.part_of(part.round).is_none()
            && part.contents().locks().all(is_free)
        {
            if self.recording().changes && !planted::is(Bug::InvalidatedOnlyAtRun) {
                self.state.recorder.staged_changes(part.contents());
            }
            self.state.ledger.add_part(lock, part);
        }
        Ok(())
    }

    pub(in crate::keyspace) fn fence(&mut self, round: WriteId) {
        if !self.state.ledger.rounds.fence(round) && !self.reply_cache.has_seen(round) {
            // Its stage was first sent before now, so it stays refused if the session is forgotten.
            self.state.reply_cache.hear(Identity { id: round, low: 0, born: self.log_time() }, self.log_time());
            self.cache_outcome(round, CachedAnswer::Gone);
        }
    }

    /// Runs the chosen items of a round's part, and releases its locks.
    pub(in crate::keyspace) fn run_part(
        &mut self,
        (identity, counts): (Identity, bool),
        chosen: &[u8],
        verdict: &[u8],
        out: &mut Vec<u8>,
    ) -> Applied {
        let (round, now, start) = (identity.id, self.log_time(), out.len());
        self.state.reply_cache.hear(identity, now);
        let lock = self.ledger.rounds().ended_by(round, counts).map(|(lock, _)| lock);
        let Some(part) = lock.and_then(|lock| self.state.ledger.rounds.take_part(lock)) else {
            return repeat_outcome(self, identity, out);
        };
        if chosen.is_empty() {
            self.cache_outcome(round, CachedAnswer::Gone);
            out.extend_from_slice(FENCED);
            return Applied::Reply;
        }
        out.push(RAN);
        run_items(self, part.contents(), chosen, out);
        memory_hook::before_copy(&out[start..]);
        self.cache_outcome(round, CachedAnswer::Reply(Reply::of_write(&out[start..], self.ceiling())));
        // A recovery tells each shard only its own items. Another shard would take that for a verdict without any of its items.
        if !verdict.is_empty() && part.contents().others().next().is_some() && !planted::is(Bug::VerdictForgottenEarly)
        {
            self.state.ledger.rounds.add_verdict(round, verdict);
        }
        Applied::Reply
    }

    fn cache_outcome(&mut self, round: WriteId, answer: CachedAnswer) {
        if !self.reply_cache.is_acknowledged(round) {
            self.state.reply_cache.keep(round, None, answer, self.log_time(), self.ceiling());
        }
    }
}

/// Answers a verdict that ends no part.
fn repeat_outcome(keyspace: &Keyspace, identity: Identity, out: &mut Vec<u8>) -> Applied {
    let cache = &keyspace.reply_cache;
    match cache.answer(identity.id) {
        _ if keyspace.ledger.rounds().part_of(identity.id).is_some() => out.extend_from_slice(FENCED),
        Some(CachedAnswer::Reply(reply)) => out.extend_from_slice(reply),
        // The fence of an old round may have been logged after the round had run and was forgotten.
        Some(CachedAnswer::Gone) if !cache.is_too_old(identity, keyspace.log_time()) => out.extend_from_slice(FENCED),
        Some(CachedAnswer::Gone) | None => return Applied::Forgotten,
    }
    Applied::Repeated
}

fn run_items(apply: &mut Apply<'_>, part: StagedPart<'_>, chosen: &[u8], out: &mut Vec<u8>) {
    let (mut seeds, mut spans) = (Random::new(part.seed), Vec::new());
    let (mut items, mut ahead) = (part.chosen(chosen), Vec::with_capacity(PREFETCHED_ENTRIES));
    let mut scope = Scope { caller: Caller::CURRENT, is_memory_full: false, ..apply.scope };
    loop {
        ahead.extend(items.by_ref().take(PREFETCHED_ENTRIES));
        let Some(first) = ahead.first() else { break };
        let keys = ahead.iter().map(|item| likely_key(item.request).unwrap_or_default());
        apply.prefetch_many(first.selection.database, keys);
        for item in ahead.drain(..) {
            if !item.has(Item::CONTINUES) && apply.blocking.has_ready() {
                apply.with(scope).serve_waiters(&mut spans);
            }
            // Only an importer's writes pass a hold, and one may have begun since the stage.
            scope.selection = Selection { is_import: !planted::is(Bug::RunRefused), ..item.selection };
            let work = if item.has(Item::SHARE) { scope.work.lifted() } else { scope.work };
            let start = out.len();
            out.extend_from_slice(&[0; size_of::<u32>()]);
            if parse_array(item.request, &mut spans).is_ok() {
                let args = Args::new(item.request, &spans);
                run_item(&mut apply.with(Scope { work, ..scope }), item, args, seeds.next(), out);
            }
            let (length, reply) = out[start..].split_first_chunk_mut().expect("it was just written");
            *length = (reply.len() as u32).to_le_bytes();
        }
    }
    if apply.blocking.has_ready() {
        apply.with(scope).serve_waiters(&mut spans);
    }
}

#[inline]
fn run_item(apply: &mut Apply<'_>, item: Item<'_>, args: Args<'_>, seed: u64, out: &mut Vec<u8>) {
    memory_hook::before_command();
    apply.entry.request_bytes = item.request.len();
    let is_marked = item.has(Item::SHARE) && !planted::is(Bug::SharesUnmarked);
    if is_marked {
        let index = apply.state.last_transactions.begin_write_set();
        apply.state.indexes.set_transaction(Some(index));
    }
    let applied = apply.apply_parsed(args, seed, item.has(Item::RESP3), out);
    debug_assert!(!matches!(applied, Applied::NotOwner(_)), "the slots of a staged item stay open");
    if is_marked {
        apply.state.last_transactions.end_write_set();
        apply.state.indexes.set_transaction(None);
    }
}

/// Whether the shard would refuse a round's stage, and its verdict unless that counts already.
pub fn is_fenced(keyspace: &Keyspace, round: WriteId) -> bool {
    match keyspace.ledger.rounds().part_of(round) {
        Some((_, part)) => part.is_fenced,
        None => keyspace.reply_cache.has_seen(round) || planted::is(Bug::UnknownRoundUnfenced),
    }
}

/// Whether the state of a command's keys can make it unfit, which [`review_part`] has to find out.
#[inline]
pub fn needs_review(spec: &CommandSpec, args: Args<'_>, is_share: bool) -> bool {
    const MSET: CommandId = CommandId::named("mset");
    let is_blind = spec.id == MSET || spec.id == CommandId::Set && args.len() == 3;
    !is_blind && (is_share || may_return_values(spec, args))
}

/// Withdraws the receipts of the items that must not be chosen in view of their keys, which are now locked. `clock` is the leader's.
pub fn review_part(
    keyspace: &Keyspace,
    part: StagedPart<'_>,
    (clock, reply_bytes_max): (LogTime, u64),
    receipts: &mut [Receipt],
) {
    let soon = LogTime(clock.get() + EXPIRY_MARGIN_MS);
    let (mut spans, mut locks, mut reply_bytes) = (Vec::new(), part.locks(), 0);
    // A command may return what an earlier one has stored.
    let (mut written, mut own_locks) = (ByTarget::<u64>::default(), Vec::new());
    for item in part.items() {
        let (spec, args) = command_of(item.request, &mut spans).expect("the leader has checked it");
        let (database, mut added_bytes) = (item.selection.database, 0);
        own_locks.clear();
        own_locks.extend(locks.by_ref().take(spec.key_positions(args).count()));
        for lock in &own_locks {
            added_bytes += written.get(&lock.target()).copied().unwrap_or(0);
            if lock.writes() {
                *written.entry(lock.target()).or_default() += item.request.len() as u64;
            }
        }
        let (receipt, is_share) = (&mut receipts[usize::from(item.number)], item.has(Item::SHARE));
        if !needs_review(spec, args, is_share) {
            continue;
        }
        if keyspace.disk().is_cold_read(args, item.selection) {
            *receipt = Receipt::Later;
            continue;
        }
        let keys = || spec.key_positions(args).map(|at| FullKey::new(database, args.get(at)));
        let held_bytes = || keys().filter_map(|key| keyspace.resident(key)).map(|it| it.bytes()).sum::<u64>();
        let repeats = if may_repeat_values(spec, args) && keys().nth(1).is_none() { args.len() as u64 } else { 1 };
        let bytes = if may_return_values(spec, args) { (held_bytes() + added_bytes) * repeats } else { 0 };
        let expires = |key: FullKey<'_>| {
            let (now_ms, soon_ms) =
                (keyspace.time_of(Some(key), clock).now_ms, keyspace.time_of(Some(key), soon).now_ms);
            keyspace.resident(key).is_some_and(|record| record.expires_between(now_ms, soon_ms))
        };
        let is_unfit_share = is_share
            && (spec.cost() != Cost::Constant && held_bytes() > ITEM_BYTES_MAX
                || keyspace.is_due(soon) && keys().any(expires) && !planted::is(Bug::ExpiryStraddled));
        if bytes > ITEM_BYTES_MAX || is_unfit_share {
            *receipt = Receipt::Unfit;
        } else if reply_bytes + bytes > reply_bytes_max {
            *receipt = Receipt::Later;
        } else {
            reply_bytes += bytes;
            // A command such as `LMOVE` stores what it returns under another key.
            for lock in own_locks.iter().skip(1).filter(|lock| lock.writes()) {
                *written.entry(lock.target()).or_default() += bytes;
            }
        }
    }
}

/// The first slot in which a key lock delays a command.
#[inline(never)]
pub(super) fn locked_slot_of(
    keyspace: &Keyspace,
    spec: &CommandSpec,
    args: Args<'_>,
    selection: Selection,
) -> Option<Slot> {
    let is_blocked = |access: &KeyLock| keyspace.ledger.rounds().blocks(*access);
    if planted::is(Bug::LockedKeyUsed) {
        return None;
    }
    KeyLock::find((spec, args), selection, spec.is_write(), is_blocked).map(KeyLock::slot)
}
