//! The hold on expiry: while an import fills a database, nothing in it expires, and a time that has passed may be set.
//!
//! The import is behind its source. A session that was extended there in time would be gone here before the extension comes. So the source's
//! `DEL`s alone say what has expired.
//!
//! Each slot knows which of its databases are held, and takes that along when it moves. To commands the present of such a database is the
//! beginning of time ([`SlotTime`](super::super::SlotTime)), and it has no timers.

use std::sync::Arc;

use super::super::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use super::super::store::Keyspace;
use crate::topology::{Database, Slot};

/// The commands here.
pub const COMMANDS: Commands = &[
    ("import.hold", Write(|call| set(call, true))),
    ("import.release", Write(|call| set(call, false))),
    ("import.held", Read(held)),
];

fn set(call: &mut WriteCall<'_>, is_held: bool) -> CommandResult {
    let slots: Vec<Slot> = call.keyspace.owned().iter().filter(|slot| call.keyspace.admits(*slot)).collect();
    call.keyspace.set_hold(slots.into_iter(), is_held);
    call.reply.ok();
    Ok(())
}

fn held(call: &mut ReadCall<'_>) -> CommandResult {
    call.reply.integer(call.keyspace.held_slots(call.keyspace.owned().iter(), call.selection.database));
    Ok(())
}

impl Keyspace {
    /// Begins or ends the hold of the selected database, in those of these slots that it may have keys in.
    pub(in crate::keyspace) fn set_hold(&mut self, slots: impl Iterator<Item = Slot>, is_held: bool) {
        let database = self.selection.database;
        for slot in slots.filter(|slot| database.home().is_none_or(|home| home == *slot)) {
            if self.slot(slot).is_some_and(|data| data.is_held(database) != is_held)
                && let Some(mut data) = self.take_out(slot)
            {
                Arc::make_mut(&mut data).set_held(database, is_held);
                self.install(slot, data);
            }
        }
    }

    /// In how many of these slots a database is held.
    pub(in crate::keyspace) fn held_slots(&self, slots: impl Iterator<Item = Slot>, database: Database) -> i64 {
        slots.filter(|slot| self.slot(*slot).is_some_and(|data| data.is_held(database))).count() as i64
    }
}

#[cfg(test)]
mod tests {
    use super::super::super::tests::{apply, read, whole};
    use super::super::super::{Keyspace, Loader};
    use crate::topology::{Level, LogTime};

    fn held() -> Keyspace {
        let mut keyspace = whole();
        keyspace.rise(Level(1));
        assert_eq!(apply(&mut keyspace, 5000, "IMPORT.HOLD"), "+OK\r\n");
        keyspace
    }

    #[test]
    fn what_is_extended_late_is_still_there_and_the_rest_expires_with_the_release() {
        let mut keyspace = held();
        for line in ["SET session 7 PXAT 1000", "SET over v PX 100", "HSET h f v", "HPEXPIREAT h 1000 FIELDS 1 f"] {
            apply(&mut keyspace, 5000, line);
        }
        assert_eq!(read(&keyspace, 5000, "PTTL over"), ":100\r\n");
        assert_eq!(keyspace.due_sweeps(LogTime(9000), 10), []);
        assert_eq!(apply(&mut keyspace, 9000, "INCR session"), ":8\r\n");
        for (line, answer) in [("PTTL over", ":0\r\n"), ("HLEN h", ":1\r\n"), ("KEYS o*", "*1\r\n$4\r\nover\r\n")] {
            assert_eq!(read(&keyspace, 9000, line), answer, "{line}");
        }
        apply(&mut keyspace, 9000, "PEXPIREAT session 20000");
        apply(&mut keyspace, 9000, "IMPORT.RELEASE");
        assert_eq!(read(&keyspace, 9000, "EXISTS over h"), ":0\r\n");
        assert_eq!(read(&keyspace, 9000, "PTTL session"), ":11000\r\n");
        assert_eq!(keyspace.due_sweeps(LogTime(9000), 10).len(), 2);
    }

    #[test]
    fn a_hold_outlives_a_flush_and_is_in_snapshots_and_digests() {
        let mut keyspace = held();
        for line in ["SET k v", "FLUSHALL", "SET k v PXAT 1"] {
            apply(&mut keyspace, 5000, line);
        }
        let mut loader = Loader::new();
        keyspace.freeze().pieces(1000).for_each(|piece| loader.push(&piece).unwrap());
        let mut loaded = loader.finish().unwrap();
        assert_eq!(read(&loaded, 9000, "GET k"), "$1\r\nv\r\n");
        assert_eq!(read(&loaded, 9000, "IMPORT.HELD"), ":16384\r\n");
        assert!(loaded.databases()[0].is_held);
        apply(&mut loaded, 5000, "IMPORT.RELEASE");
        assert_ne!(loaded.digest(), keyspace.digest());
    }
}
