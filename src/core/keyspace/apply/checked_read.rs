//! Tells whether a read shows the state of an earlier log index too (docs/internals/order.md: checked reads).

use crate::keyspace::search::{is_search, last_transaction_of};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::{Keyspace, ReadAt, Store};
use crate::planted::{self, Bug};
use crate::protocol::command::resolve;
use crate::protocol::resp::request::Args;
use crate::topology::{LogIndex, LogTime, Slot};

/// A key that expires within this time may already be gone by another shard's clock.
const SOON_MS: u64 = 10;

/// Sets the log index of the changes that follow.
#[inline]
pub fn begin_entry(keyspace: &mut Keyspace, index: LogIndex) {
    keyspace.store.changes.begin_entry(index);
    keyspace.last_transactions.begin_entry(index);
}

/// Has the changes after `applied` recorded from now on.
#[inline]
pub fn record_changes(keyspace: &mut Keyspace, applied: LogIndex) {
    let slots = keyspace.store.owned().len();
    keyspace.store.changes.record(applied, slots);
}

/// Whether none of the keys that a read names has changed after `since`, has expired, or is about to.
#[inline]
pub fn is_unchanged_since(store: &Store, args: Args<'_>, at: ReadAt, since: LogIndex) -> bool {
    let soon = LogTime(at.clock.max(store.log_time()).get() + SOON_MS);
    let may_expire = store.is_due(soon) && !planted::is(Bug::ExpiredReadUnflagged);
    if !may_expire && store.changes.has_none_since(since) {
        return true;
    }
    let expires = |key: FullKey<'_>| match store.resident(key) {
        Some(record) => record.is_due(store.time_of(Some(key), soon).now_ms),
        None => {
            let next_expiry = || store.slot(key.slot())?.next_expiry();
            store.has_cold_keys() && next_expiry().is_some_and(|at| at.get() <= soon.get())
        }
    };
    resolve(args).is_ok_and(|spec| {
        spec.key_positions(args).map(|position| FullKey::new(at.selection.database, args.get(position))).all(|key| {
            store.changes.is_unchanged(store.position(key.bytes), || key.slot(), since) && !(may_expire && expires(key))
        })
    })
}

/// Whether a read over all keys of the state at `applied` shows nothing of the transactions after `since`.
pub fn shows_no_transaction_since(
    keyspace: &Keyspace,
    applied: LogIndex,
    args: Args<'_>,
    at: ReadAt,
    since: LogIndex,
) -> bool {
    let last = &keyspace.last_transactions;
    let of_read =
        if is_search(args) { last_transaction_of(keyspace, args) } else { last.of_keys(at.selection.database) };
    // The clock of a locked slot has stopped, so its transaction may still find a key that the read takes for expired.
    let clock = at.clock.max(keyspace.log_time());
    let is_due = |slot: &Slot| {
        keyspace.slot(*slot).and_then(|data| data.next_expiry()).is_some_and(|at| at.get() <= clock.get())
    };
    let has_locked_expiry =
        keyspace.is_due(clock) && keyspace.ledger().locks().values().flat_map(|lock| &lock.slots).any(is_due);
    of_read.max(last.of_everything(applied)) <= since && !has_locked_expiry
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{apply, newest};
    use crate::protocol::resp::request::{parse_array, request_of};
    use crate::topology::Selection;

    const NOW: u64 = 1_000_000;

    fn is_unchanged(keyspace: &Keyspace, line: &str, clock_ms: u64, since: u64) -> bool {
        let (request, mut spans) = (request_of(&Vec::from_iter(line.split(' ').map(str::as_bytes))), Vec::new());
        parse_array(&request, &mut spans).unwrap();
        let at = ReadAt::new(LogTime(clock_ms), Selection::DEFAULT);
        is_unchanged_since(keyspace, Args::new(&request, &spans), at, LogIndex(since))
    }

    fn recording() -> Keyspace {
        let mut keyspace = newest();
        for line in ["HSET k f 1", "SET other 1"] {
            apply(&mut keyspace, NOW, line);
        }
        record_changes(&mut keyspace, LogIndex(10));
        begin_entry(&mut keyspace, LogIndex(11));
        keyspace
    }

    #[test]
    fn every_kind_of_change_flags_the_reads_of_its_key() {
        for line in
            ["SET k v", "HSET k f 2", "HDEL k f", "DEL k", "EXPIRE k 1000", "HEXPIRE k 1000 FIELDS 1 f", "FLUSHALL"]
        {
            let mut keyspace = recording();
            assert!(is_unchanged(&keyspace, "EXISTS other k", NOW, 10));
            apply(&mut keyspace, NOW, line);
            assert_eq!(
                [10, 11].map(|since| is_unchanged(&keyspace, "EXISTS other k", NOW, since)),
                [false, true],
                "{line}"
            );
            assert_eq!(is_unchanged(&keyspace, "GET other", NOW, 10), line != "FLUSHALL", "{line}");
        }
    }

    #[test]
    fn a_key_or_field_that_has_expired_or_is_about_to_is_flagged() {
        for line in ["PEXPIRE k 1000", "HPEXPIRE k 1000 FIELDS 1 f"] {
            let mut keyspace = recording();
            apply(&mut keyspace, NOW, line);
            let found = [900, 995, 2000].map(|ms| is_unchanged(&keyspace, "HGET k f", NOW + ms, 11));
            assert_eq!(found, [true, false, false], "{line}");
            assert!(is_unchanged(&keyspace, "GET other", NOW + 2000, 11));
        }
    }

    #[test]
    fn an_adopted_fork_may_have_changed_any_key() {
        let mut keyspace = recording();
        let mut fork = keyspace.fork();
        apply(&mut fork, NOW, "SET k v");
        keyspace.adopt(&mut fork);
        record_changes(&mut keyspace, LogIndex(11));
        assert_eq!([10, 11].map(|since| is_unchanged(&keyspace, "GET k", NOW, since)), [false, true]);
    }
}
