//! Keyspace-wide commands, run on a requested set of slots: `FLUSHALL`, `FLUSHDB`, `DBSIZE`, `KEYS`, `RANDOMKEY`
//! (docs/internals/consistency.md: each slot once, R15).
//!
//! A shard answers for exactly those requested slots that it owns at that log position, and reports which slots it covered. The proxy must
//! retry the rest: slots that are frozen, being imported, or owned elsewhere.
//!
//! The reply to a flush is cached under its first slot and moves with that slot. On a retry, the slot's current owner returns the coverage
//! of the first execution. A shard that does not own that slot flushes nothing.

use super::REPLY_BYTES_MAX;
use crate::keyspace::call::scope::Caller;
use crate::keyspace::call::{CommandResult, ErrorReply, NOT_OF_A_SHARD, ReadCall, meter};
use crate::keyspace::commands::keys;
use crate::keyspace::context::ReadAt;
use crate::keyspace::error::EntryError;
use crate::keyspace::outcome::{Applied, Read};
use crate::keyspace::{Apply, Keyspace, Store};
use crate::planted::{self, Bug};
use crate::protocol::command::{CommandId, Route, resolve, resolve_at};
use crate::protocol::errors;
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::identity::Identity;
use crate::protocol::reports::key_counts::KeyCounts;
use crate::protocol::resp::reply::ReplyWriter;
use crate::protocol::resp::request::{Args, Span, parse_array};
use crate::topology::{Database, Slot};

/// Whether a reply may contain figures that differ between replicas.
#[derive(Clone, Copy, PartialEq, Eq)]
enum Estimates {
    Allowed,
    Omitted,
}

impl Store {
    fn key_counts(&self, slots: &SlotRuns, database: Database) -> KeyCounts {
        if slots.len() == self.owned().len() {
            return self.keys_of(database);
        }
        let occupied = slots.slots().filter(|slot| self.occupied().contains(*slot));
        let sums = occupied.filter_map(|slot| self.slot(slot)).map(|data| data.sums(database));
        sums.map(|sums| KeyCounts { all: sums.keys, expiring: sums.expiring, mean_ttl_ms: 0 }).sum()
    }
}

/// The requested slots that a read covers here. Only a checked read covers those that are locked.
pub fn slots_to_read(keyspace: &Keyspace, wanted: &SlotRuns, is_checked: bool) -> SlotRuns {
    let skips_locked = !is_checked && !planted::is(Bug::LockedSlotCovered);
    let mut covered = SlotRuns::default();
    for (first, last) in wanted.runs() {
        let mut from = first.index();
        while let Some(start) = keyspace.owned().next_in(from).filter(|start| start <= last).map(Slot::index) {
            let locked = keyspace.ledger().next_closed(start).filter(|_| skips_locked);
            let gaps = keyspace.owned().next_out(start).into_iter().chain(locked);
            let end = gaps.map(Slot::index).fold(last.index() + 1, usize::min);
            covered.push(start..end);
            from = end + 1;
        }
    }
    covered
}

impl Keyspace {
    /// Runs a read-only command on [these slots](slots_to_read). Appends them, then the reply.
    pub fn read_covering(&self, covered: &SlotRuns, args: Args<'_>, at: ReadAt, out: &mut Vec<u8>) -> Read {
        self.read_covering_within(REPLY_BYTES_MAX, covered, args, at, Estimates::Allowed, out)
    }

    fn read_covering_within(
        &self,
        reply_bytes_max: usize,
        covered: &SlotRuns,
        args: Args<'_>,
        at: ReadAt,
        estimates: Estimates,
        out: &mut Vec<u8>,
    ) -> Read {
        coverage::put(out, covered);
        let most = out.len().saturating_add(reply_bytes_max);
        let mut reply = ReplyWriter::within(out, at.resp3, most);
        let spec = match resolve(args) {
            Ok(spec) => spec,
            Err(error) => {
                error.write(args, out);
                return Read::Answered;
            }
        };
        let clock = at.clock.max(self.log_time());
        let (time, selection, caller) = (self.time_of(None, clock), at.selection, Caller::CURRENT);
        let done = match spec.id {
            _ if spec.route == Route::Search && estimates == Estimates::Allowed => {
                self.searching_at(clock, || self.search(covered, args, at.resp3, out));
                return Read::Answered;
            }
            CommandId::DbSize => {
                reply.integer(self.key_counts(covered, selection.database).all as i64);
                Ok(())
            }
            CommandId::ImportHeld => {
                reply.integer(self.held_slots(covered.slots(), selection.database));
                Ok(())
            }
            CommandId::ImportHolder => {
                reply.integer(self.holder(covered.slots(), selection.database).into());
                Ok(())
            }
            // Only the keyspace section. The proxy produces all others.
            CommandId::Info => {
                let line = |database: Database| {
                    let mut counts = self.key_counts(covered, database);
                    if estimates == Estimates::Allowed {
                        counts.mean_ttl_ms = self.mean_ttl_ms(database, clock);
                    }
                    format!("db{}:{counts}", database.number())
                };
                let told = selection.spread.databases().filter(|it| it.is_first() || self.keys_of(*it).all > 0);
                reply.bulk(told.map(line).collect::<Vec<_>>().join("\r\n").as_bytes());
                Ok(())
            }
            CommandId::Keys => {
                let mut call = ReadCall { keyspace: self, selection, args, reply, clock, time, logged: None, caller };
                let work = if estimates == Estimates::Allowed { self.read_limit } else { self.ceiling().work };
                let done = meter::holding(work, || keys::keys_of(&mut call, covered.slots()));
                write_error(done, &mut call.reply);
                call.reply.end(errors::REPLY_TOO_LONG);
                return Read::Answered;
            }
            CommandId::RandomKey => {
                let total = self.key_counts(covered, selection.database).all;
                let mut call = ReadCall { keyspace: self, selection, args, reply, clock, time, logged: None, caller };
                keys::random_key_of(&mut call, total, |slot| covered.contains(slot));
                return Read::Answered;
            }
            _ => Err(NOT_OF_A_SHARD.into()),
        };
        write_error(done, &mut reply);
        Read::Answered
    }

    /// The requested slots that this shard can serve to a log entry.
    pub(in crate::keyspace) fn covered(&self, wanted: &SlotRuns, caller: Caller) -> SlotRuns {
        let rounds = self.ledger.rounds();
        if caller.seen < self.ownership() || rounds.has_parts() {
            let is_open = |slot: &Slot| self.admits(*slot, caller.seen) && !rounds.has_slot(*slot);
            return SlotRuns::of(wanted.slots().filter(is_open));
        }
        slots_to_read(self, wanted, false)
    }
}

impl Apply<'_> {
    /// Applies a command to the requested slots that are owned here. Appends the covered slots, then the reply.
    pub(super) fn apply_covering(
        &mut self,
        identity: Option<Identity>,
        body: &[u8],
        spans: &mut Vec<Span>,
        resp3: bool,
        out: &mut Vec<u8>,
    ) -> Result<Applied, EntryError> {
        let (wanted, request) = coverage::split(body).map_err(|_| EntryError::Malformed("no slots to be covered"))?;
        parse_array(request, spans).map_err(|_| EntryError::Malformed("not one RESP array"))?;
        let args = Args::new(request, spans);
        let record = wanted.slots().next();
        Ok(self.once(identity, record, out, |apply, out| apply.cover(&wanted, args, resp3, out)))
    }

    fn cover(&mut self, wanted: &SlotRuns, args: Args<'_>, resp3: bool, out: &mut Vec<u8>) -> Applied {
        let command = resolve_at(args, self.level()).map(|spec| spec.id);
        let (covered, selection) = (self.covered(wanted, self.scope.caller), self.scope.selection);
        if let Ok(command @ (CommandId::ImportHold | CommandId::ImportRelease)) = command {
            coverage::put(out, &covered);
            let mut reply = ReplyWriter::new(out, resp3);
            let done = self.keys().apply_hold(&Vec::from_iter(covered.slots()), command == CommandId::ImportHold, args);
            write_error(done.map(|()| reply.ok()), &mut reply);
            return Applied::Reply;
        }
        let Ok(flush @ (CommandId::FlushAll | CommandId::FlushDb)) = command else {
            // A logged read sees the state at this log position.
            let at = ReadAt { clock: self.log_time(), resp3, selection, is_weak: false };
            // At the first feature level, the reply size was unlimited.
            let most = if self.level().is_first() { usize::MAX } else { self.written_reply_bytes_max() };
            self.read_covering_within(most, &covered, args, at, Estimates::Omitted, out);
            return Applied::Reply;
        };
        coverage::put(out, &covered);
        let mut reply = ReplyWriter::new(out, resp3);
        let mut done = keys::check_flush(args);
        if done.is_ok() && self.is_flush_held((flush == CommandId::FlushDb).then_some(selection.database)) {
            done = Err(crate::protocol::errors::HELD_BY_IMPORT.into());
        }
        if done.is_ok() {
            let occupied: Vec<_> = covered.slots().filter(|slot| self.occupied().contains(*slot)).collect();
            self.keys().flush(occupied, flush, selection.database);
            reply.ok();
        }
        write_error(done, &mut reply);
        Applied::Reply
    }
}

fn write_error(done: CommandResult, reply: &mut ReplyWriter<'_>) {
    if let Err(error) = done {
        ErrorReply::write(&error, reply);
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{apply, whole};
    use crate::protocol::command::{Route, all};
    use crate::protocol::resp::request::write_array;
    use crate::topology::{LogTime, Selection};

    #[test]
    fn every_command_on_all_shards_can_cover_slots() {
        for spec in all().filter(|spec| matches!(spec.route, Route::EveryShard(_))) {
            let (mut request, mut spans, mut out) = (Vec::new(), Vec::new(), Vec::new());
            let words = std::iter::once(spec.name).chain(std::iter::repeat("*")).take(spec.arity.unsigned_abs().into());
            write_array(&mut request, words.map(str::as_bytes).collect::<Vec<_>>().into_iter());
            parse_array(&request, &mut spans).unwrap();
            let mut keyspace = whole();
            keyspace.rise(spec.level);
            keyspace
                .with_context(|apply, _| apply.cover(&SlotRuns::all(), Args::new(&request, &spans), false, &mut out));
            let refused = out.ends_with(format!("{NOT_OF_A_SHARD}\r\n").as_bytes());
            assert!(!refused, "{}: `cover` and `read_covering` do not know it", spec.name);
        }
    }

    #[test]
    fn the_reply_to_keys_is_limited_in_size() {
        let mut keyspace = whole();
        (0..10).for_each(|number| drop(apply(&mut keyspace, 1, &format!("SET key:{number} v"))));
        let (mut request, mut spans) = (Vec::new(), Vec::new());
        write_array(&mut request, [&b"KEYS"[..], b"*"].into_iter());
        parse_array(&request, &mut spans).unwrap();
        let (all, at) = (SlotRuns::of(Slot::all()), ReadAt::new(LogTime(1), Selection::DEFAULT));
        let reply_within = |most| {
            let mut out = Vec::new();
            keyspace.read_covering_within(most, &all, Args::new(&request, &spans), at, Estimates::Allowed, &mut out);
            let mut slots = Vec::new();
            coverage::put(&mut slots, &all);
            String::from_utf8(out.split_off(slots.len())).unwrap()
        };
        assert!(reply_within(1000).starts_with("*10\r\n"));
        assert_eq!(reply_within(50), format!("-{}\r\n", errors::REPLY_TOO_LONG));
    }
}
