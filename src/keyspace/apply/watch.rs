//! What `WATCH` returns for a key, and whether the key is unchanged at `EXEC`.
//!
//! A key that exists is watched by its version. An absent key has no record, so its slot keeps only the version of the last removal. The
//! watcher of an absent key gets a bound instead: the key is unchanged while it is absent and no removal is dated after the bound. The removal
//! of an expired key is dated right after that key's last write. So sweeps abort a transaction only if the swept key was written after `WATCH`.

use super::call::{CommandResult, ReadCall};
use crate::keyspace::Store;
use crate::keyspace::store::full_key::FullKey;
use crate::keyspace::store::slot_data::Removal;
use crate::topology::{Database, Level};

/// Below this feature level every removal gets a new version, and absent keys are watched by the version of the last one.
const BOUNDS_FROM: Level = Level(2);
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
        let is_marked =
            self.level() >= BOUNDS_FROM && self.live(FullKey::new(database, key), self.log_time()).is_none();
        Some(self.version_of(database, key)? | if is_marked { ABSENT } else { 0 })
    }

    pub(in crate::keyspace) fn removal_by_expiry(&self) -> Removal {
        if self.level() >= BOUNDS_FROM { Removal::Expiry } else { Removal::Write }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Keyspace;
    use crate::keyspace::tests::{apply, read, tick, whole};
    use crate::topology::Slot;

    fn keyspace(level: Level) -> Keyspace {
        let mut keyspace = whole();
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
        keyspace.with_keys(Database::FIRST, |keys| keys.remove_if_expired(b"{t}k"));
        is_unchanged(watched.trim().parse().unwrap(), keyspace.watch_state(Database::FIRST, b"{t}k").unwrap())
    }

    #[test]
    fn removing_keys_that_had_already_expired_aborts_nothing() {
        let expired = ["SET {t}a 1 PX 1", "SET {t}k 1 PX 1", "SET {t}b 1 PX 1"];
        for after in [&["sweep"][..], &[], &["DEL {t}k"], &["FLUSHALL"], &["SET {t}c 1", "sweep"]] {
            assert!(survives([2, 2], &expired, after), "{after:?}");
        }
        assert!(survives([2, 2], &["SET {t}a 1 PX 200"], &["sweep"]), "another key expires");
        assert!(!survives([1, 1], &expired, &["sweep"]), "old logs replay as they were applied");
    }

    #[test]
    fn a_key_that_changes_or_expires_after_the_watch_aborts_it() {
        for levels in [[1, 1], [1, 2], [2, 2]] {
            for (before, after) in [
                (&["SET {t}k 1 PX 200"][..], &[][..]),
                (&["SET {t}k 1 PX 200"], &["sweep"]),
                (&["SET {t}k 1 PX 1"], &["SET {t}k 2"]),
                (&["SET {t}k 1 PX 1"], &["SET {t}k 2 PX 1", "sweep"]),
                (&[], &["SET {t}k 1 PX 1"]),
                (&[], &["SET {t}k 1 PX 1", "sweep"]),
                (&[], &["SET {t}k 1", "DEL {t}k"]),
                (&[], &["SET {t}k 1", "FLUSHALL"]),
                (&["SET {t}a 1 PX 200"], &["SET {t}k 1", "DEL {t}k", "sweep"]),
            ] {
                assert!(!survives(levels, before, after), "{levels:?} {before:?} {after:?}");
            }
            assert!(survives(levels, &[], &[]) && survives(levels, &["SET {t}k 1"], &[]), "{levels:?}");
        }
    }
}
