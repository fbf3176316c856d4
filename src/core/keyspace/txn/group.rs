//! What group commit needs from the state: the commit record of several requests, and the checks that decide who may share one.
//!
//! A group's changes have no single writer, so a client with `CLIENT TRACKING NOLOOP` may get invalidations for its own
//! cross-shard writes.

use std::collections::{BTreeMap, BTreeSet};

use super::OwnLocks;
use crate::keyspace::outcome::Applied;
use crate::keyspace::reply_cache::{CacheLookup, CachedAnswer, Reply};
use crate::keyspace::{Apply, Keyspace};
use crate::planted::{self, Bug};
use crate::protocol::command::{WaiterEffect, resolve};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::txn::{DecidedWrite, Directive, Operation};
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::protocol::wire::take_if_present;
use crate::topology::Database;

impl Apply<'_> {
    /// Applies the commit record of a group. Its write sets cannot be separated, so it commits only if every member is new and its record
    /// slot is served here. Returns [`Applied::Reply`] if it did, but appends nothing: the replies are in the entry.
    pub(super) fn decide_group(&mut self, members: &[u8], decisions: &[u8]) -> Applied {
        let own = self.take_own_locks(decisions);
        let applied = self.commit_group(members, &own, decisions);
        self.finish_locks(own.locks, applied);
        applied
    }

    fn commit_group(&mut self, members: &[u8], own: &OwnLocks<'_>, decisions: &[u8]) -> Applied {
        let now = self.log_time();
        let members = || DecidedWrite::all_in(members);
        if !members().all(|member| self.admits(member.slot)) {
            return Applied::Nothing;
        }
        // One member may show that the sender has given up on another.
        members().for_each(|member| self.state.reply_cache.hear(member.identity, now));
        let mut are_new = members().all(|member| self.reply_cache.judge(member.identity, now) == CacheLookup::New);
        if planted::is(Bug::GroupWithoutRecord) {
            are_new = true;
        }
        if !own.are_all_held || !are_new {
            return Applied::Nothing;
        }
        if !self.commit(own, decisions) {
            return Applied::Missed;
        }
        for DecidedWrite { identity, slot, reply } in members() {
            // A full cache may have moved past this write ID to make room for an earlier member.
            if self.reply_cache.judge(identity, now) == CacheLookup::New {
                let answer = CachedAnswer::Reply(Reply::of_write(reply, self.ceiling()));
                self.state.reply_cache.keep(identity.id, Some(slot), answer, now, self.state.store.ceiling());
            }
        }
        Applied::Reply
    }
}

impl Keyspace {
    /// What a decision for this write would return now, if the write is not new. A cached reply is appended to `out`.
    pub fn known_write(&self, identity: Identity, out: &mut Vec<u8>) -> Option<Applied> {
        self.reply_cache.known(identity, self.log_time(), out)
    }
}

/// The keys under one lock that clients are blocked on, and that its operations have written.
///
/// Blocked clients are served after a log entry. Within a group, a later member could therefore take or displace an element that they
/// were due.
#[derive(Debug, Default)]
pub struct AwaitedKeys {
    written: BTreeMap<(Database, Vec<u8>), EarlierWrites>,
    /// The lists that those clients move their elements to.
    destinations: BTreeSet<(Database, Vec<u8>)>,
    is_observed: bool,
}

/// What the operations so far have done to an awaited key.
#[derive(Debug, Default)]
struct EarlierWrites {
    /// Whether there were any.
    exist: bool,
    /// An upper bound on the stream entries that they added.
    entries: u64,
    /// A hash of the last one, if it was a `ZADD`.
    last_zadd: Option<u64>,
    /// For the right and the left end of a list: whether all blocked clients pop there. It is looked up once.
    is_popped_at: [Option<bool>; 2],
}

impl EarlierWrites {
    /// Notes a write. Returns whether it certainly leaves what earlier ones added for a blocked client. `is_only_popped_at` tells
    /// whether all blocked clients pop from the left end (`true`) or the right end (`false`).
    fn note(
        &mut self,
        effect: WaiterEffect,
        args: Args<'_>,
        request: &[u8],
        is_only_popped_at: impl FnOnce(bool) -> bool,
    ) -> bool {
        let (is_first, last_zadd) = (!std::mem::replace(&mut self.exist, true), self.last_zadd.take());
        let is_harmless = match effect {
            WaiterEffect::SetsTimeToLive => number_at(args, 2).is_some_and(|time| time > 0),
            WaiterEffect::TrimsStream => {
                self.entries = self.entries.saturating_add(1);
                keeps_entries(args, self.entries)
            }
            // Job queues wake their workers by adding the same marker again and again.
            WaiterEffect::SetsScores => {
                self.last_zadd = Some(xxhash_rust::xxh3::xxh3_64(request));
                self.last_zadd == last_zadd && !(2..args.len()).any(|at| args.get(at).eq_ignore_ascii_case(b"incr"))
            }
            WaiterEffect::Pushes { is_left } => {
                self.entries = u64::MAX;
                is_first || *self.is_popped_at[usize::from(!is_left)].get_or_insert_with(|| is_only_popped_at(!is_left))
            }
            WaiterEffect::MayTake => {
                self.entries = u64::MAX;
                false
            }
        };
        is_first || is_harmless
    }
}

fn number_at(args: Args<'_>, at: usize) -> Option<u64> {
    let word = (at < args.len()).then(|| args.get(at))?;
    u64::try_from(parse_i64(word)?).ok()
}

/// Whether an `XADD` or `XTRIM` certainly keeps this many of the newest entries.
fn keeps_entries(args: Args<'_>, count: u64) -> bool {
    (2..args.len()).all(|at| {
        if args.get(at).eq_ignore_ascii_case(b"maxlen") {
            // `~` or `=` may precede the length.
            number_at(args, at + 1).or_else(|| number_at(args, at + 2)).is_some_and(|kept| kept >= count)
        } else {
            !args.get(at).eq_ignore_ascii_case(b"minid")
        }
    })
}

impl AwaitedKeys {
    /// Whether an operation could notice that those clients have not been served yet. Another client may see that, because it runs
    /// concurrently with them. A later request of the same pipeline must not.
    pub const fn is_observed(&self) -> bool {
        self.is_observed
    }

    /// Notes an operation on a key. Returns whether it is a write to an awaited one.
    fn note_access(&mut self, database: Database, key: &[u8], is_write: bool, keyspace: &Keyspace) -> bool {
        let is_awaited = keyspace.is_awaited(database, key);
        if is_awaited || !self.destinations.is_empty() {
            let name = (database, key.to_vec());
            let is_written = self.written.contains_key(&name);
            self.is_observed |= is_written && !is_write || self.destinations.contains(&name);
            if is_awaited && is_write && !is_written {
                keyspace.add_destinations(database, key, &mut self.destinations);
            }
        }
        is_awaited && is_write
    }

    /// Notes the next operations. Returns whether one of them may take or displace what an earlier one added for a blocked client.
    pub fn are_taken_by(&mut self, mut operations: &[u8], keyspace: &Keyspace) -> bool {
        if keyspace.waiter_count() == 0 {
            return false;
        }
        let (mut spans, mut is_taken) = (Vec::new(), false);
        loop {
            while take_if_present::<Directive<'_>>(&mut operations).is_some() {}
            let Some(operation) = Operation::take(&mut operations) else { break };
            match operation {
                Operation::Command { selection, request, .. } | Operation::Host { selection, request, .. } => {
                    if parse_array(request, &mut spans).is_err() {
                        continue;
                    }
                    let args = Args::new(request, &spans);
                    let Ok(spec) = resolve(args) else { continue };
                    for (database, key, _) in spec.full_keys(args, selection) {
                        if self.note_access(database, key, spec.is_write(), keyspace) {
                            let earlier = self.written.entry((database, key.to_vec())).or_default();
                            let is_only_popped_at = |is_left| keyspace.is_awaited_only_at(database, key, is_left);
                            is_taken |= !earlier.note(spec.waiter_effect, args, request, is_only_popped_at);
                        }
                    }
                }
                Operation::Put { database, key, .. } | Operation::Remove { database, key }
                    if self.note_access(database, key, true, keyspace) =>
                {
                    let replaced = EarlierWrites { exist: true, entries: u64::MAX, ..EarlierWrites::default() };
                    is_taken |= self.written.insert((database, key.to_vec()), replaced).is_some();
                }
                Operation::Lend { database, key, .. } => {
                    self.note_access(database, key, false, keyspace);
                }
                Operation::Flush { .. } => is_taken |= !self.written.is_empty(),
                Operation::PutDatabase { .. } => is_taken = true,
                _ => {}
            }
        }
        is_taken
    }
}
