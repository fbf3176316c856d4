//! What group commit needs from the state: the commit record of several requests, and the checks that decide who may share one.

use std::collections::BTreeSet;

use super::scratch::take_if_present;
use crate::keyspace::apply::Applied;
use crate::keyspace::apply::reply_cache::{CacheLookup, CachedAnswer, Reply};
use crate::keyspace::{Apply, Keyspace};
use crate::planted::{self, Bug};
use crate::protocol::command::resolve;
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::txn::{DecidedWrite, Directive, Operation};
use crate::protocol::resp::request::{Args, parse_array};
use crate::protocol::wire::Wire;
use crate::topology::Database;

/// The writes that take nothing away from a client that is blocked on their key.
const ONLY_ADDING: [&str; 10] =
    ["lpush", "rpush", "lpushx", "rpushx", "linsert", "zadd", "zincrby", "xadd", "expire", "pexpire"];

impl Apply<'_> {
    /// Applies the commit record of a group. Its write sets cannot be separated, so it commits only if every member is new and its record
    /// slot is served here. Returns [`Applied::Reply`] if it did, but appends nothing: the replies are in the entry.
    pub(super) fn decide_group(&mut self, members: &[u8], decisions: &[u8]) -> Applied {
        let (own, now) = (self.take_own_locks(decisions), self.log_time());
        let members = || DecidedWrite::all_in(members);
        if !members().all(|member| self.admits(member.slot)) {
            return Applied::Nothing;
        }
        // One member may show that the sender has given up on another.
        members().for_each(|member| self.state.reply_cache.hear(member.identity, now));
        let mut are_new = members().all(|member| self.reply_cache.judge(member.identity, now) == CacheLookup::New);
        if planted::is(Bug::GroupDecidedWithoutRecord) {
            are_new = true;
        }
        let Some(own) = own.filter(|_| are_new) else { return Applied::Nothing };
        self.commit(own, decisions);
        for DecidedWrite { identity, slot, reply } in members() {
            // A full cache may have moved past this write ID to make room for an earlier member.
            if self.reply_cache.judge(identity, now) == CacheLookup::New {
                self.state.reply_cache.keep(identity.id, Some(slot), CachedAnswer::Reply(Reply::new(reply)), now);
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

/// The keys under one lock that clients are blocked on, and that its operations have added to.
///
/// Blocked clients are served after a log entry. Within a group, a later member could therefore take an element that they were due.
#[derive(Debug, Default)]
pub struct AwaitedKeys(BTreeSet<(Database, Vec<u8>)>);

impl AwaitedKeys {
    /// Notes the next operations. Returns whether one of them may take what an earlier one added for a blocked client.
    pub fn are_taken_by(&mut self, mut operations: &[u8], keyspace: &Keyspace) -> bool {
        if keyspace.waiter_count() == 0 {
            return false;
        }
        let (mut spans, mut is_taken) = (Vec::new(), false);
        let mut note = |database, key: &[u8], adds: bool, takes: bool| {
            if keyspace.is_awaited(database, key) {
                let key = (database, key.to_vec());
                is_taken |= takes && self.0.contains(&key);
                self.0.extend(adds.then_some(key));
            }
        };
        loop {
            while take_if_present::<Directive<'_>>(&mut operations).is_some() {}
            let Some(operation) = Operation::take(&mut operations) else { break };
            match operation {
                Operation::Command { selection, request, .. } | Operation::Host { selection, request, .. } => {
                    if parse_array(request, &mut spans).is_err() {
                        continue;
                    }
                    let args = Args::new(request, &spans);
                    let Some(spec) = resolve(args).ok().filter(|spec| spec.is_write()) else { continue };
                    let (keys, only_adds) = (spec.full_keys(args, selection), ONLY_ADDING.contains(&spec.name));
                    // A command with several keys may move an element to any of them.
                    let adds = only_adds || keys.len() > 1;
                    keys.into_iter().for_each(|(database, key, _)| note(database, key, adds, !only_adds));
                }
                Operation::Put { database, key, .. } => note(database, key, true, true),
                Operation::Remove { database, key } => note(database, key, false, true),
                _ => {}
            }
        }
        is_taken
    }
}
