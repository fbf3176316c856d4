//! What `WATCH` returns for a key, and whether the key is unchanged at `EXEC`.
//!
//! A key that exists is watched by its version. An absent key has no record, so its slot keeps only the version of the last removal. The
//! watcher of an absent key gets a bound instead: the key is unchanged while it is absent and no removal is dated after the bound. The removal
//! of an expired key is dated right after that key's last write. So sweeps abort a transaction only if the swept key was written after `WATCH`.
//! From feature level 3, a slot also lists its [recent removals](crate::keyspace::store::recent_removals).
//!
//! A field that expires changes its hash, but the later removal of that field does not. So from feature level 3, the removal keeps the
//! version, and a hash is watched by a digest of its version and its next field expiry.

use crate::keyspace::call::{CommandResult, ReadCall};
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Removal;
use crate::keyspace::value::{Collection, Hash, ValueType};
use crate::keyspace::{KeyWriter, Store};
use crate::planted::{self, Bug};
use crate::random::Random;
use crate::topology::gates::DATED_REMOVALS_FROM;
use crate::topology::history::{WATCH_BOUNDS_FROM, WATCH_EXACT_FROM};
use crate::topology::{Database, LogTime};

/// Marks a digest in place of a version.
const DIGEST: u64 = 1 << 61;
/// Marks the bound, or the state, of an absent key. No version is this high.
const ABSENT: u64 = 1 << 62;

/// `WATCH` as its shard answers it: a number for each key.
pub fn watch(call: &mut ReadCall<'_>) -> CommandResult {
    let (keys, database) = (call.args.from(1), call.selection.database);
    call.reply.array(keys.len());
    for key in keys {
        let state = call.keyspace.watch_state(database, key).unwrap_or_default();
        let bound = || ABSENT | (call.keyspace.slot_version(database.slot(key)).unwrap_or_default() + 1);
        call.reply.integer(if state & ABSENT == 0 { state } else { bound() } as i64);
    }
    Ok(())
}

/// Compares what `WATCH` returned with a key's [state](Store::watch_state). Either may come from a shard at a lower feature level.
pub const fn is_unchanged(watched: u64, state: u64) -> bool {
    if watched & ABSENT == 0 { watched == state & !ABSENT } else { state & ABSENT != 0 && state <= watched }
}

impl Store {
    /// The version of a key, marked if the key is absent. At `EXEC` the key must have been removed if it is expired. None: the slot is not
    /// owned.
    pub(in crate::keyspace) fn watch_state(&self, database: Database, key: &[u8]) -> Option<u64> {
        if self.level() >= WATCH_EXACT_FROM {
            return self.exact_watch_state(FullKey::new(database, key));
        }
        let is_marked =
            self.level() >= WATCH_BOUNDS_FROM && self.live(FullKey::new(database, key), self.log_time()).is_none();
        Some(self.version_of(database, key)? | if is_marked { ABSENT } else { 0 })
    }

    fn exact_watch_state(&self, key: FullKey<'_>) -> Option<u64> {
        let data = self.slot(key.slot())?;
        let Some(record) = self.live(key, self.log_time()) else {
            return Some(ABSENT | data.removal_date(key.database, self.position(key.bytes)));
        };
        let now_ms = self.time_of(Some(key), self.log_time()).now_ms;
        let next_expiry = match record.value.next_field_expiry() {
            Some(first) if first.get() <= now_ms => Hash::of(&record.value)?.next_expiry_after(now_ms),
            first => first,
        };
        // Every hash has a digest, so that no version from below this level can match once a field has expired.
        if record.value.value_type() != ValueType::Hash || planted::is(Bug::FieldExpiryUnwatched) {
            return Some(record.version);
        }
        let at_ms = next_expiry.map_or(0, |at| at.get());
        Some(DIGEST | (Random::new(Random::new(record.version).next() ^ at_ms).next() % DIGEST))
    }

    /// Whether `EXEC` may remove this watched key, or fields of it. That precedes the undo log, so a script that missed would leave that
    /// trace (D2).
    pub(in crate::keyspace) fn is_watched_key_due(&self, key: FullKey<'_>, time: LogTime) -> bool {
        let now_ms = self.time_of(Some(key), time.max(self.log_time())).now_ms;
        self.resident(key).is_some_and(|record| record.is_due(now_ms))
    }

    pub(in crate::keyspace) fn removal_by_expiry(&self) -> Removal {
        match self.level() {
            level if level >= WATCH_EXACT_FROM => Removal::ExpiryKeepingVersions,
            level if level >= WATCH_BOUNDS_FROM => Removal::Expiry,
            _ => Removal::Write,
        }
    }

    #[inline]
    pub(in crate::keyspace) fn removal_by_write(&self) -> Removal {
        if self.level() >= DATED_REMOVALS_FROM { Removal::DatedWrite } else { Removal::Write }
    }

    /// Whether removing this key makes its slot list its removals.
    #[inline]
    pub(in crate::keyspace) fn tracks_removal_of(&self, key: FullKey<'_>) -> bool {
        let is_tagged = || self.level() >= WATCH_EXACT_FROM && memchr::memchr(b'{', key.bytes).is_some();
        !key.database.is_whole() && (self.level() >= DATED_REMOVALS_FROM || is_tagged())
    }
}

impl KeyWriter<'_> {
    /// Removes what must be gone before the [state](Store::watch_state) of a key is compared. If the comparison then succeeds, a second
    /// call changes nothing, so the entry may still be repeated on a fork (D2).
    pub(in crate::keyspace) fn settle_watched(&mut self, key: &[u8]) {
        if self.level() < WATCH_EXACT_FROM || self.live(self.selected(key), self.log_time()).is_none() {
            self.remove_if_expired(key);
        }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Keyspace;
    use crate::keyspace::tests::{apply, read, tick};
    use crate::topology::{Epoch, Level, Slot};

    fn keyspace(level: Level) -> Keyspace {
        let mut keyspace = Keyspace::new(1);
        keyspace.own(Slot::of_key(b"t"), Epoch(1));
        keyspace.rise(level);
        keyspace
    }

    /// Watches `{t}k` at time 200, and checks it at time 400 as `EXEC` does. Each step is a command or `sweep`.
    fn survives(levels: [u8; 2], before: &[&str], after: &[&str]) -> bool {
        let mut keyspace = keyspace(Level(levels[0]));
        before.iter().for_each(|line| drop(apply(&mut keyspace, 100, line)));
        tick(&mut keyspace, 200);
        let watched: String = read(&keyspace, 200, "WATCH {t}k").rsplit(':').next().unwrap().into();
        keyspace.rise(Level(levels[1]));
        for line in after {
            if *line == "sweep" {
                tick(&mut keyspace, 400);
                keyspace.sweep(Slot::of_key(b"t"), 10);
            } else {
                apply(&mut keyspace, 200, line);
            }
        }
        tick(&mut keyspace, 400);
        let mut loader = crate::keyspace::Loader::new();
        keyspace.freeze().pieces(1 << 20).for_each(|piece| loader.push(&piece).unwrap());
        let mut keyspace = loader.finish().unwrap();
        keyspace.with_keys(Database::FIRST, |keys| keys.settle_watched(b"{t}k"));
        is_unchanged(watched.trim().parse().unwrap(), keyspace.watch_state(Database::FIRST, b"{t}k").unwrap())
    }

    #[test]
    fn removing_keys_that_had_already_expired_aborts_nothing() {
        let expired = ["SET {t}a 1 PX 1", "SET {t}k 1 PX 1", "SET {t}b 1 PX 1"];
        for after in [&["sweep"][..], &[], &["DEL {t}k"], &["FLUSHALL"], &["SET {t}c 1", "sweep"]] {
            assert!(survives([2, 2], &expired, after) && survives([3, 3], &expired, after), "{after:?}");
        }
        assert!(survives([2, 2], &["SET {t}a 1 PX 200"], &["sweep"]), "another key expires");
        assert!(!survives([1, 1], &expired, &["sweep"]), "old logs replay as they were applied");
    }

    #[test]
    fn a_key_that_changes_or_expires_after_the_watch_aborts_it() {
        for levels in [[1, 1], [1, 2], [2, 2], [2, 3], [3, 3], [8, 9], [9, 9]] {
            for (before, after) in [
                (&["SET {t}k 1 PX 200"][..], &[][..]),
                (&["SET {t}k 1 PX 200"], &["sweep"]),
                (&["SET {t}k 1 PX 1"], &["SET {t}k 2"]),
                (&["SET {t}k 1 PX 1"], &["SET {t}k 2 PX 1", "sweep"]),
                (&[], &["SET {t}k 1 PX 1"]),
                (&[], &["SET {t}k 1 PX 1", "sweep"]),
                (&[], &["SET {t}k 1", "DEL {t}k"]),
                (&[], &["SET {t}k 1", "FLUSHALL"]),
                (&["SET {t}k 1"], &["DEL {t}k"]),
                (&["SET {t}a 1"], &["DEL {t}a", "SET {t}k 1", "RENAME {t}k {t}a"]),
                (&["SET {t}a 1 PX 200"], &["SET {t}k 1", "DEL {t}k", "sweep"]),
            ] {
                assert!(!survives(levels, before, after), "{levels:?} {before:?} {after:?}");
            }
            assert!(survives(levels, &[], &[]) && survives(levels, &["SET {t}k 1"], &[]), "{levels:?}");
        }
    }

    #[test]
    fn removing_neighbours_aborts_nothing() {
        let lines = |form: &str, count| (0..count).map(|n: u32| form.replace('N', &n.to_string())).collect::<Vec<_>>();
        let check = |level, before: &[String], after: &[String]| {
            let [before, after] = [before, after].map(|lines| lines.iter().map(String::as_str).collect::<Vec<_>>());
            survives([level, level], &before, &after)
        };
        let churn = |count| [lines("SET {t}N 1", count), lines("DEL {t}N", count)].concat();
        assert!(check(3, &lines("SET {t}N 1", 500), &lines("DEL {t}N", 500)), "any number of older keys");
        assert!(check(3, &churn(500), &[churn(30), churn(30)].concat()), "a few new keys, however often");
        assert!(!check(2, &[], &churn(1)), "old logs replay as they were applied");
        let own = ["SET {t}k 1".to_owned(), "DEL {t}k".to_owned()];
        assert!(!check(3, &[], &[&own[..], &churn(500)].concat()), "its own removal has left the list");
    }

    #[test]
    fn a_field_changes_its_hash_when_it_expires_and_not_when_it_is_removed() {
        let hash = "HSET {t}k a 1 b 2 c 3";
        let [early, soon, late] =
            ["HPEXPIRE {t}k 1 FIELDS 1 a", "HPEXPIRE {t}k 200 FIELDS 1 b", "HPEXPIRE {t}k 9000 FIELDS 1 c"];
        for after in [&[][..], &["sweep"], &["HDEL {t}k none"]] {
            for before in [&[hash, early][..], &[hash, early, late], &[hash, late]] {
                assert!(survives([3, 3], before, after), "{before:?} {after:?}");
            }
            for before in [&[hash, soon][..], &[hash, early, soon], &[hash, early, soon, late]] {
                assert!(!survives([3, 3], before, after) && !survives([2, 3], before, after), "{before:?} {after:?}");
            }
        }
        assert!(!survives([3, 3], &[hash, early, late], &["HSET {t}k b 3"]));
        assert!(!survives([2, 2], &[hash, early], &[]), "old logs replay as they were applied");
    }

    #[test]
    fn removing_keys_without_a_hash_tag_aborts_nothing() {
        let slot = Slot::of_key(b"t");
        let mut names = (0..).map(|number: u32| number.to_string()).filter(|key| Slot::of_key(key.as_bytes()) == slot);
        let [old, new] = [(); 2].map(|()| names.next().unwrap());
        let lines = [format!("SET {old} 1"), format!("DEL {old}"), format!("SET {new} 1"), format!("DEL {new}")];
        let lines = lines.each_ref().map(String::as_str);
        assert!(survives([9, 9], &lines[..1], &lines[1..]));
        assert!(!survives([8, 8], &lines[..1], &lines[1..]), "old logs replay as they were applied");
    }
}
