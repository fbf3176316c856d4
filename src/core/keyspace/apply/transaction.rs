//! Applies a single-shard `MULTI`/`EXEC` transaction.
//!
//! For atomicity, it first checks the ownership of every slot involved, then the record of [`Once`], then the versions of the watched keys. Only then does it execute
//! the requests, by the same path as standalone ones. As in Redis, an error in one request does not stop the others. All see the same log
//! time.

use super::bounds::TransactionRisk;
use super::watch::{is_unchanged, watch};
use crate::keyspace::call::scope::Scope;
use crate::keyspace::call::{CommandResult, Commands, Read, Write, WriteCall};
use crate::keyspace::commands::changed_bytes::keep_changed_bytes;
use crate::keyspace::context::Undoable;
use crate::keyspace::cost::memory::lacked_memory;
use crate::keyspace::cost::work::{CommandPrices, PricedCommand};
use crate::keyspace::error::EntryError;
use crate::keyspace::fork::Attempt;
use crate::keyspace::outcome::Applied;
use crate::keyspace::scripts::ScriptStop;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::value::Value;
use crate::keyspace::{Apply, Keyspace};
use crate::memory_hook;
use crate::protocol::command::{CommandId, CommandSpec, Route, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::excess::{Excess, TRANSACTION_STEPS_MAX};
use crate::protocol::internal::identity::Identity;
use crate::protocol::internal::key_locks::KeyLock;
use crate::protocol::internal::request_body::RequestBody;
use crate::protocol::internal::transaction::{EncodedTransaction, next_request, split};
use crate::protocol::once::{Once, write_repeat};
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::random::Random;
use crate::topology::history::{CRITICAL_NODES_FROM, PARTS_KEPT_FROM, REQUEST_BOUNDS_FROM};
use crate::topology::{Selection, Slot};

pub const COMMANDS: Commands = &[("watch", Read(watch)), ("once", Write(once))];

/// `ONCE` at its place in a transaction that has no record yet.
fn once(call: &mut WriteCall<'_>) -> CommandResult {
    call.reply.ok();
    Ok(())
}

/// Whether a request is a transaction whose `ONCE` has a record in memory, so that it will only return the stored reply.
pub fn repeats_once(keyspace: &Keyspace, body: RequestBody<'_>, selection: Selection, spans: &mut Vec<Span>) -> bool {
    let has_record = |args: Args<'_>, selection: Selection| {
        let key = Once::of(args).map(|once| FullKey::new(selection.database, once.key));
        key.is_some_and(|key| keyspace.store.live_resident(key, keyspace.log_time()).is_some())
    };
    matches!(body, RequestBody::Transaction(_)) && body.any_selected(selection, spans, has_record)
}

impl Apply<'_> {
    /// Applies a transaction exactly once.
    pub(super) fn apply_transaction(
        &mut self,
        identity: Option<Identity>,
        body: &[u8],
        spans: &mut Vec<Span>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        let transaction = split(body, spans).map_err(|_| EntryError::Malformed("not a transaction"))?;
        let slot = identity.and_then(|_| record_slot_of(&transaction, self.scope.selection, spans));
        Ok(self.once(identity, slot, out, |apply, out| apply.carry_out(&transaction, spans, seed, resp3, out)))
    }

    fn carry_out(
        &mut self,
        transaction: &EncodedTransaction<'_>,
        spans: &mut Vec<Span>,
        seed: u64,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Applied {
        let (mut has_scripts, mut has_once) = (false, false);
        let mut risk = TransactionRisk::default();
        let classify = |spec: &CommandSpec, args: Args<'_>| {
            has_scripts |= spec.route == Route::Script;
            has_once |= spec.id == CommandId::Once;
            risk.add(spec, args);
        };
        if let Some(slot) = self.foreign_slot_of_transaction(transaction, spans, classify) {
            return Applied::NotOwner(slot);
        }
        let mut once_spans = Vec::new();
        let first = has_once.then(|| next_request(&mut transaction.requests(), &mut once_spans)).flatten();
        let once = first.and_then(|first| Once::of(Args::new(first, &once_spans)));
        if once.is_some_and(|once| self.answers_from_record(once, resp3, out)) {
            return Applied::Reply;
        }
        for (database, key, _) in transaction.watched() {
            self.keys().within(database).settle_watched(key);
        }
        let mut reply = ReplyWriter::new(out, resp3);
        let holds = |(database, key, watched)| {
            self.watch_state(database, key).is_some_and(|state| is_unchanged(watched, state))
        };
        if !transaction.watched().all(holds) {
            reply.null_array();
            return Applied::Reply;
        }
        let is_bounded = self.level() >= REQUEST_BOUNDS_FROM && (has_scripts || risk.needs_bounds(self.level()))
            || self.may_exceed_memory(transaction, &risk, spans);
        let mut apply_all = |apply: &mut Apply<'_>, out: &mut Vec<u8>| {
            let mut seeds = Random::new(seed);
            let mut attempt = Attempt::default();
            let (mut prices, start) = (CommandPrices::default(), out.len());
            ReplyWriter::new(out, resp3).array(transaction.count());
            let mut previous_start = out.len();
            transaction.find_map(apply.scope.selection, spans, |args, selection| {
                memory_hook::before_command();
                // The length of the next reply is unknown, so that of the previous one stands in for it. Caching the
                // whole reply will take at least as much.
                memory_hook::before_append(out, out.len().saturating_sub(previous_start));
                previous_start = out.len();
                let work = apply.scope.work.less((out.len() - start + apply.entry.omitted_bytes) as u64);
                let mut apply = apply.with(Scope { selection, work, ..apply.scope });
                let spec = if apply.entry.journal.is_open() { resolve(args).ok() } else { None };
                let seed = seeds.next();
                let run = |apply: &mut Apply<'_>, out: &mut Vec<u8>| _ = apply.apply_parsed(args, seed, resp3, out);
                let Some(spec) = spec else {
                    run(&mut apply, out);
                    return None;
                };
                if apply.level() >= PARTS_KEPT_FROM || !has_scripts && spec.level <= apply.level() {
                    keep_changed_bytes(&mut apply.entry.journal, &apply.state.store, selection.database, spec, args);
                }
                attempt.run(&mut apply, (selection.database, spec, args), |apply| {
                    if is_bounded && spec.route != Route::Script {
                        apply.count_command(&mut prices, spec, args, out, run);
                    } else {
                        run(apply, out);
                    }
                });
                apply.entry.journal.end_command();
                apply.entry.budget.is_stopped().then_some(())
            });
            attempt.end(apply);
            if let Some(once) = once.filter(|_| !apply.entry.budget.is_stopped()) {
                apply.store_record(once, &out[start..], resp3, spans);
            }
        };
        let may_add_nothing = self.ceiling().grant_bytes == 0 && self.level() >= CRITICAL_NODES_FROM;
        let has_grant = self.ceiling().has_grant() && (has_scripts || risk.needs_grant() || may_add_nothing);
        let granted_beyond = has_grant.then(|| transaction.requests().len());
        let request = Undoable { is_transaction: true, has_scripts, granted_beyond };
        if is_bounded {
            // Settling the watched keys cannot be undone, so a fork could not start over.
            let may_fork = transaction.watched().next().is_none();
            return self.within_bounds(request, may_fork, out, apply_all);
        }
        if has_scripts || has_grant || risk.may_be_slow() && self.steps_in_place().is_some() {
            return self.with_undo(request, out, |apply, out| apply_all(apply, out));
        }
        apply_all(self, out);
        Applied::Reply
    }

    /// Whether a transaction's working memory has to be counted.
    fn may_exceed_memory(
        &self,
        transaction: &EncodedTransaction<'_>,
        risk: &TransactionRisk,
        spans: &mut Vec<Span>,
    ) -> bool {
        if !self.scope.work.is_set() {
            return false;
        }
        // A command may return what an earlier one has stored.
        let mut reply_bytes = (risk.costly() * transaction.requests().len()) as u64;
        let exceeds = |args: Args<'_>, selection: Selection| {
            reply_bytes = reply_bytes.saturating_add(self.reply_bound(selection.database, resolve(args).ok()?, args));
            (reply_bytes > self.scope.work.in_place_bytes() as u64).then_some(())
        };
        risk.may_be_slow() || transaction.find_map(self.scope.selection, spans, exceeds).is_some()
    }

    /// Appends the reply to a transaction that must not run, because its key exists or could not be written. Returns whether it did.
    fn answers_from_record(&self, once: Once<'_>, resp3: bool, out: &mut Vec<u8>) -> bool {
        let key_bytes_max = self.limits().key_bytes_max as usize;
        if once.key.len() > key_bytes_max {
            ReplyWriter::new(out, false).error(&errors::exec_abort(&errors::too_large("the key", key_bytes_max)));
            return true;
        }
        let Some(record) = self.live(FullKey::new(self.scope.selection.database, once.key), self.log_time()) else {
            return false;
        };
        match &record.value {
            Value::String(text) => text.with_bytes(|value| write_repeat(Some(value), resp3, out)),
            _ => write_repeat(None, resp3, out),
        }
        true
    }

    fn store_record(&mut self, once: Once<'_>, reply: &[u8], resp3: bool, spans: &mut Vec<Span>) {
        let request = once.store(reply, resp3);
        parse_array(&request, spans).expect("it was written as a request");
        let mut stored = Vec::new();
        self.apply_parsed(Args::new(&request, spans), 0, false, &mut stored);
        self.entry.journal.end_command();
        debug_assert_eq!(stored, b"+OK\r\n", "a record can always be stored");
    }

    /// Runs one command through `run`, and stops the transaction if it has now exceeded a limit.
    fn count_command(
        &mut self,
        prices: &mut CommandPrices,
        spec: &CommandSpec,
        args: Args<'_>,
        out: &mut Vec<u8>,
        run: impl FnOnce(&mut Self, &mut Vec<u8>),
    ) {
        let bytes_before = self.usage().bytes;
        let command = PricedCommand { database: self.scope.selection.database, spec, args };
        // Prices depend on values, and replicas with data on disk differ in which of those they have in memory.
        let prices = (!self.is_tiered()).then_some(prices);
        let start = out.len();
        let steps = self.work_of(prices, command, out, run);
        let growth = if lacked_memory(&out[start..]) {
            Err(Excess::Memory)
        } else {
            self.count_growth(spec, args, bytes_before)
        };
        let work = self.entry.budget.cost.add_work(steps, TRANSACTION_STEPS_MAX);
        if let Err(excess) = growth.and(work) {
            self.entry.budget.halt(ScriptStop::Exceeds(excess));
        }
        self.check_reply(out);
    }

    /// The first slot of the transaction that this shard cannot serve. Passes each command before it to `visit`.
    fn foreign_slot_of_transaction(
        &self,
        transaction: &EncodedTransaction<'_>,
        spans: &mut Vec<Span>,
        mut visit: impl FnMut(&CommandSpec, Args<'_>),
    ) -> Option<Slot> {
        let rounds = self.ledger.rounds();
        for (database, key, _) in transaction.watched() {
            let slot = database.slot(key);
            if !self.admits(slot) || rounds.has_parts() && rounds.blocks(KeyLock::of_key(database, key, false)) {
                return Some(slot);
            }
        }
        transaction.find_map(self.scope.selection, spans, |args, selection| {
            // An unknown command gets an error reply at its position.
            let spec = resolve_at(args, self.level()).ok()?;
            visit(spec, args);
            if spec.is_about_all_slots(selection.database) {
                // Require all slots, or with several shards it would cover only some (docs/internals/consistency.md: each slot once, R15).
                return Slot::all().find(|slot| !self.admits(*slot) || rounds.has_slot(*slot));
            }
            self.state.foreign_slot(spec, args, selection, self.scope.caller.seen, false)
        })
    }
}

/// The slot under which a transaction's reply is cached: that of its first key, or the first slot if it has only keyspace-wide commands.
fn record_slot_of(transaction: &EncodedTransaction<'_>, selection: Selection, spans: &mut Vec<Span>) -> Option<Slot> {
    if let Some((database, key, _)) = transaction.watched().next() {
        return Some(database.slot(key));
    }
    let mut is_about_all = false;
    let first = transaction.find_map(selection, spans, |args, selection| {
        let spec = resolve(args).ok()?;
        is_about_all |= spec.is_about_all_slots(selection.database);
        spec.slots(args, selection).next()
    });
    first.or_else(|| Slot::all().next().filter(|_| is_about_all))
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Entry;
    use crate::protocol::internal::transaction::put;
    use crate::protocol::resp::request::write_array;
    use crate::topology::{Database, Epoch, LogTime};

    fn keyspace() -> Keyspace {
        let mut keyspace = Keyspace::new(7);
        Slot::all().for_each(|slot| keyspace.own(slot, Epoch(1)));
        keyspace
    }

    fn requests(lines: &[&str]) -> Vec<u8> {
        let mut bytes = Vec::new();
        for line in lines {
            let words: Vec<&[u8]> = line.split(' ').map(str::as_bytes).collect();
            write_array(&mut bytes, words.into_iter());
        }
        bytes
    }

    fn exec_at(keyspace: &mut Keyspace, time: u64, watched: &[(&str, u64)], lines: &[&str]) -> (Applied, String) {
        let (mut body, mut out) = (Vec::new(), Vec::new());
        put(
            &mut body,
            watched.iter().map(|(key, version)| (Database::FIRST, key.as_bytes(), *version)),
            &requests(lines),
        );
        let entry = Entry::Exec {
            seen: 0,
            time: LogTime(time),
            seed: 1,
            selection: Selection::DEFAULT,
            resp3: false,
            identity: None,
            body: &body,
        };
        let applied = keyspace.apply(&entry, &mut out).unwrap();
        (applied, String::from_utf8(out).unwrap())
    }

    fn exec(keyspace: &mut Keyspace, watched: &[(&str, u64)], lines: &[&str]) -> String {
        let (applied, reply) = exec_at(keyspace, 1, watched, lines);
        assert_eq!(applied, Applied::Reply);
        reply
    }

    fn set(keyspace: &mut Keyspace, line: &str) {
        let request = requests(&[line]);
        let entry = Entry::Write {
            seen: 0,
            time: LogTime(1),
            seed: 1,
            selection: Selection::DEFAULT,
            resp3: false,
            identity: None,
            request: &request,
        };
        keyspace.apply(&entry, &mut Vec::new()).unwrap();
    }

    #[test]
    fn requests_are_answered_in_order_and_an_error_does_not_stop_the_others() {
        let mut keyspace = keyspace();
        let reply = exec(&mut keyspace, &[], &["SET a x", "INCR a", "NOSUCH", "APPEND a y", "GET a", "GET"]);
        assert_eq!(
            reply,
            "*6\r\n+OK\r\n-ERR value is not an integer or out of range\r\n\
             -ERR unknown command 'NOSUCH', with args beginning with: \r\n:2\r\n$2\r\nxy\r\n\
             -ERR wrong number of arguments for 'get' command\r\n"
        );
        assert_eq!(exec(&mut keyspace, &[], &[]), "*0\r\n");
    }

    #[test]
    fn a_watched_key_that_changed_stops_all_of_it() {
        let mut keyspace = keyspace();
        set(&mut keyspace, "SET a 1");
        let (a, absent) = (
            keyspace.version_of(Database::FIRST, b"a").unwrap(),
            keyspace.version_of(Database::FIRST, b"absent").unwrap(),
        );
        assert_eq!(exec(&mut keyspace, &[("a", a), ("absent", absent)], &["INCR b"]), "*1\r\n:1\r\n");
        set(&mut keyspace, "SET a 1");
        assert_eq!(exec(&mut keyspace, &[("a", a)], &["INCR b"]), "*-1\r\n", "set to the same is set");
        set(&mut keyspace, "SET absent 1");
        assert_eq!(exec(&mut keyspace, &[("absent", absent)], &["INCR b"]), "*-1\r\n");
        set(&mut keyspace, "DEL absent");
        assert_eq!(exec(&mut keyspace, &[("absent", absent)], &["INCR b"]), "*-1\r\n", "it came and went");
        assert_eq!(exec(&mut keyspace, &[], &["GET b"]), "*1\r\n$1\r\n1\r\n");
    }

    #[test]
    fn an_expired_key_is_absent_to_those_who_watch_it() {
        let mut keyspace = keyspace();
        set(&mut keyspace, "SET a 1 PX 100");
        let alive = keyspace.version_of(Database::FIRST, b"a").unwrap();
        assert_eq!(exec_at(&mut keyspace, 99, &[("a", alive)], &["EXISTS a"]).1, "*1\r\n:1\r\n");
        assert_eq!(exec_at(&mut keyspace, 101, &[("a", alive)], &["SET b 1"]).1, "*-1\r\n");
        let gone = keyspace.version_of(Database::FIRST, b"a").unwrap();
        assert_eq!(exec_at(&mut keyspace, 101, &[("a", gone)], &["SET b 1"]).1, "*1\r\n+OK\r\n");
    }

    #[test]
    fn one_foreign_slot_anywhere_changes_nothing() {
        let mut keyspace = Keyspace::new(7);
        let foreign = Slot::of_key(b"foreign");
        keyspace.own(Slot::of_key(b"mine"), Epoch(1));
        for lines in [&["SET mine 1", "SET foreign 1"][..], &["SET mine 1", "NOSUCH", "MGET mine foreign"]] {
            assert_eq!(exec_at(&mut keyspace, 1, &[], lines), (Applied::NotOwner(foreign), String::new()));
        }
        // Ownership comes before the watches: the other shard is to judge those.
        assert_eq!(exec_at(&mut keyspace, 1, &[("mine", 99), ("foreign", 0)], &[]).0, Applied::NotOwner(foreign));
        let first = Applied::NotOwner(Slot::new(0).unwrap());
        for line in ["SCAN 0", "FLUSHALL", "DBSIZE", "KEYS *", "RANDOMKEY"] {
            assert_eq!(exec_at(&mut keyspace, 1, &[], &["SET mine 1", line]).0, first, "{line}");
        }
        assert_eq!(keyspace.usage().keys, 0);
    }

    #[test]
    fn a_malformed_transaction_changes_nothing_and_stops_the_replica() {
        let mut keyspace = keyspace();
        let mut body = Vec::new();
        put(&mut body, std::iter::empty(), &[&requests(&["SET a 1"])[..], b"*1\r\n"].concat());
        let entry = Entry::Exec {
            seen: 0,
            time: LogTime(1),
            seed: 1,
            selection: Selection::DEFAULT,
            resp3: false,
            identity: None,
            body: &body,
        };
        assert!(matches!(keyspace.apply(&entry, &mut Vec::new()), Err(EntryError::Malformed(_))));
        assert_eq!(keyspace.usage().keys, 0);
    }
}
