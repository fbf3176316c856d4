//! Checks the reads over all keys that must not show half of a transaction (docs/internals/order.md).
//!
//! Invariant: such a read is executed only after the locks that its replica had at its read index, or later, have been released.
//!
//! Unchecked `strong` reads over all keys, such as `SCAN`, wait here too, but only for the parts of rounds. They skip locked slots.

use super::{ReadPath, ReadRequest, refuse_read};
use crate::keyspace::{ReadAt, shows_no_transaction_since, slots_to_read};
use crate::node::forks::parse_read;
use crate::node::reads::WaitingRead;
use crate::node::replica::{AppliedLog, Context, Migration};
use crate::planted::{self, Bug};
use crate::protocol::internal::coverage::{self, SlotRuns};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::resp::request::{Span, name_and_second_argument};

/// The reads that wait for locks, each with the number of the newest lock that it waits for.
#[derive(Debug, Default)]
pub(super) struct LockWaits(Vec<(u64, WaitingRead)>);

impl LockWaits {
    pub const fn len(&self) -> usize {
        self.0.len()
    }

    #[inline]
    pub const fn is_empty(&self) -> bool {
        self.0.is_empty()
    }

    pub fn remove(&mut self, mut matches: impl FnMut(&WaitingRead) -> bool) -> Vec<WaitingRead> {
        self.0.extract_if(.., |(_, read)| matches(read)).map(|(_, read)| read).collect()
    }

    fn take_ready(&mut self, log: &AppliedLog) -> Vec<WaitingRead> {
        let Some(ledger) = log.keyspace().map(|keyspace| keyspace.ledger()) else { return self.remove(|_| true) };
        let (oldest_lock, oldest_part) = (ledger.oldest_lock(), ledger.rounds().parts().keys().next().copied());
        let is_ready = |(newest, read): &mut (u64, WaitingRead)| {
            if read.since.is_some() { oldest_lock } else { oldest_part }.is_none_or(|oldest| *newest < oldest)
        };
        self.0.extract_if(.., is_ready).map(|(_, read)| read).collect()
    }
}

/// Whether a read has to [wait for locks](ReadPath::await_locks), if there are any that it does not skip.
#[inline]
pub(super) fn awaits_locks(log: &AppliedLog, asked: &ReadRequest<'_>) -> bool {
    let has_parts = || !asked.is_weak && log.keyspace().is_some_and(|keyspace| keyspace.ledger().rounds().has_parts());
    if asked.covers { asked.since.is_some() || has_parts() } else { has_parts() && is_scan(asked) }
}

/// A scan of a whole database names its slot, and waits like any read of keys.
#[inline(never)]
fn is_scan(asked: &ReadRequest<'_>) -> bool {
    !asked.selection.database.is_whole()
        && name_and_second_argument(asked.body).is_some_and(|(name, ..)| name.eq_ignore_ascii_case(b"scan"))
}

/// The slots of a read that are here, and whether it passes its check. `None` if it is malformed.
fn check(log: &AppliedLog, asked: &ReadRequest<'_>, at: ReadAt, spans: &mut Vec<Span>) -> Option<(SlotRuns, bool)> {
    let (keyspace, (wanted, args)) = log.keyspace().zip(parse_read(asked.body, asked.covers, spans))?;
    let covered = slots_to_read(keyspace, wanted.as_ref()?, true);
    let passes = wanted.as_ref() == Some(&covered)
        && shows_no_transaction_since(keyspace, log.state_index(), args, at, asked.since?);
    Some((covered, passes))
}

/// Whether a checked read over all keys has no lock to wait for, and passes its check.
#[cold]
pub(super) fn passes_at_once(log: &AppliedLog, asked: &ReadRequest<'_>, at: ReadAt, spans: &mut Vec<Span>) -> bool {
    log.keyspace().is_some_and(|keyspace| keyspace.ledger().oldest_lock().is_none())
        && check(log, asked, at, spans).is_some_and(|(_, passes)| passes)
}

impl ReadPath {
    /// Continues with a read over all keys whose read index is applied. Returns `false` if it was refused.
    #[cold]
    pub(super) fn await_locks(
        &mut self,
        asked: ReadRequest<'_>,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        let ledger = cx.log.keyspace().map(|keyspace| keyspace.ledger());
        match ledger.filter(|ledger| ledger.oldest_lock().is_some() && !planted::is(Bug::EarlierLockIgnored)) {
            Some(ledger) => self.behind_locks.0.push((ledger.last_lock(), asked.to_waiting(Vec::new(), cx))),
            None => return self.answer_unless_flagged(asked, migration, cx),
        }
        true
    }

    /// Answers the reads whose locks have been released.
    #[cold]
    pub(super) fn answer_unlocked(&mut self, migration: &mut Migration, cx: &mut Context<'_, '_>) {
        for read in self.behind_locks.take_ready(cx.log) {
            self.answer_unless_flagged(ReadRequest::of(&read), migration, cx);
        }
    }

    /// A flagged read is not executed. Its reply only tells its proxy the slots that are here, and the index for its next try.
    fn answer_unless_flagged(
        &mut self,
        asked: ReadRequest<'_>,
        migration: &mut Migration,
        cx: &mut Context<'_, '_>,
    ) -> bool {
        let (ticket, at) = (asked.ticket, asked.read_at(cx.clock()));
        if asked.since.is_none() {
            return self.execute_read(asked, at.clock, migration, cx);
        }
        let Some((covered, passes)) = check(cx.log, &asked, at, cx.turn.spans) else {
            return refuse_read(ticket, RefusalReason::NoReplica, cx);
        };
        if passes {
            return self.execute_read(asked, at.clock, migration, cx);
        }
        cx.turn.scratch.clear();
        coverage::put(cx.turn.scratch, &covered);
        cx.turn.scratch.extend_from_slice(b"$-1\r\n");
        cx.reply(ticket, cx.log.state_index());
        true
    }
}
