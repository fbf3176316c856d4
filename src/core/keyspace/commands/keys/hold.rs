//! Expiry holds: while an import fills a database, nothing in it expires, and expiry times in the past may be set.
//!
//! The import lags behind its source. Without the hold, a session that was extended in time at the source could expire here before the
//! extension arrives. So only the source's `DEL`s determine what has expired.
//!
//! Each slot records which of its databases are held, and that record migrates with it. In a held database, commands see the current time
//! as zero ([`SlotTime`](crate::keyspace::SlotTime)), and there are no timers.
//!
//! A lock or session that an application wrote there would never expire, and the importer may delete it. So only importers may write keys.
//!
//! One slot per database, its *anchor*, also records which import holds it. Two imports of one stream would execute each command twice.

use crate::keyspace::call::{CommandResult, Commands, Read, ReadCall, Write, WriteCall};
use crate::keyspace::store::slot_holds::SlotHolds;
use crate::keyspace::{KeyWriter, Store};
use crate::protocol::errors;
use crate::protocol::numbers::parse_i64;
use crate::protocol::resp::request::Args;
use crate::topology::{Database, Slot};

pub const COMMANDS: Commands = &[
    ("import.hold", Write(|call| set(call, true))),
    ("import.release", Write(|call| set(call, false))),
    ("import.held", Read(held)),
    ("import.holder", Read(holder)),
];

const HELD_BY_ANOTHER: &str = "ERR another import holds this database";

/// The slot that records a database's holder. Each database has a different one.
fn anchor(database: Database) -> Slot {
    database.home().or(Slot::new(database.number().into())).expect("there are more slots than databases")
}

fn set(call: &mut WriteCall<'_>, is_held: bool) -> CommandResult {
    let slots: Vec<Slot> = call.keyspace.owned().iter().filter(|slot| call.keyspace.admits(*slot)).collect();
    call.keyspace.apply_hold(&slots, is_held, call.args)?;
    call.reply.ok();
    Ok(())
}

fn held(call: &mut ReadCall<'_>) -> CommandResult {
    call.reply.integer(call.keyspace.held_slots(call.keyspace.owned().iter(), call.selection.database));
    Ok(())
}

fn holder(call: &mut ReadCall<'_>) -> CommandResult {
    call.reply.integer(call.keyspace.holder(call.keyspace.owned().iter(), call.selection.database).into());
    Ok(())
}

impl Store {
    /// The import that holds a database, if its anchor is among these slots; else zero.
    pub(in crate::keyspace) fn holder(&self, mut slots: impl Iterator<Item = Slot>, database: Database) -> u32 {
        slots
            .find(|slot| *slot == anchor(database))
            .and_then(|slot| self.slot(slot))
            .map_or(0, |data| data.holds.holder)
    }

    /// In how many of these slots a database is held.
    pub(in crate::keyspace) fn held_slots(&self, slots: impl Iterator<Item = Slot>, database: Database) -> i64 {
        slots.filter(|slot| self.slot(*slot).is_some_and(|data| data.holds.has(database))).count() as i64
    }
}

impl KeyWriter<'_> {
    /// Applies `IMPORT.HOLD` or `IMPORT.RELEASE` to these slots.
    pub(in crate::keyspace) fn apply_hold(&mut self, slots: &[Slot], is_held: bool, args: Args<'_>) -> CommandResult {
        let holder = match args.len() {
            1 => 0,
            2 => parse_i64(args.get(1)).and_then(|number| u32::try_from(number).ok()).ok_or(errors::NOT_AN_INTEGER)?,
            _ => return Err(errors::SYNTAX.into()),
        };
        let database = self.selection().database;
        if is_held && ![0, holder].contains(&self.holder(slots.iter().copied(), database)) {
            return Err(HELD_BY_ANOTHER.into());
        }
        self.set_hold(slots, is_held.then_some(holder));
        Ok(())
    }

    /// Starts the hold on the selected database for `holder`, or ends it for `None`, in those `slots` that can contain its keys.
    pub(in crate::keyspace) fn set_hold(&mut self, slots: &[Slot], holder: Option<u32>) {
        let database = self.selection().database;
        let bit = (1_u64 << database.byte()) as u32;
        for &slot in slots.iter().filter(|slot| database.home().is_none_or(|home| home == **slot)) {
            let Some(before) = self.slot(slot).map(|data| data.holds) else { continue };
            let holds = SlotHolds {
                databases: if holder.is_some() { before.databases | bit } else { before.databases & !bit },
                holder: if slot == anchor(database) { holder.unwrap_or(0) } else { before.holder },
            };
            if holds != before {
                self.set_holds(slot, holds);
            }
        }
    }
}

#[cfg(test)]
mod tests {
    use crate::keyspace::tests::{apply, read, whole};
    use crate::keyspace::{Keyspace, Loader};
    use crate::topology::{Level, LogTime};

    fn held() -> Keyspace {
        let mut keyspace = whole();
        keyspace.rise(Level(1));
        assert_eq!(apply(&mut keyspace, 5000, "IMPORT.HOLD"), "+OK\r\n");
        keyspace
    }

    #[test]
    fn held_keys_can_be_extended_late_and_otherwise_expire_on_release() {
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

    #[test]
    fn a_database_is_held_by_one_import_and_by_none_after_a_restore() {
        let mut keyspace = held();
        let replies = ["HOLD 7", "HOLD 7", "HOLD 8", "HOLD", "HOLD -1", "HOLDER", "RELEASE", "HOLDER", "HOLD 8"]
            .map(|line| apply(&mut keyspace, 5000, &format!("IMPORT.{line}")));
        let starts = ["+OK", "+OK", "-ERR another", "-ERR another", "-ERR value", ":7", "+OK", ":0", "+OK"];
        assert!(replies.iter().zip(starts).all(|(reply, start)| reply.starts_with(start)), "{replies:?}");
        let seed = keyspace.seed();
        let slots = keyspace.restored_slots().into_iter().map(|slot| (slot.clone(), slot.epoch())).collect();
        let restored = Keyspace::of_slots(seed, slots, LogTime(5000));
        assert_eq!(["IMPORT.HELD", "IMPORT.HOLDER"].map(|line| read(&restored, 5000, line)), [":0\r\n"; 2]);
    }

    #[test]
    fn from_level_9_other_clients_cannot_write_keys_while_a_database_is_held() {
        let mut keyspace = held();
        apply(&mut keyspace, 5000, "RPUSH list a");
        keyspace.rise(Level(9));
        for line in [
            "SET lock a NX PX 1000",
            "MSET a 1 b 2",
            "DEL list",
            "BLPOP list 1",
            "COPY list other",
            "FLUSHDB",
            "FLUSHALL",
        ] {
            assert!(apply(&mut keyspace, 5000, line).starts_with("-BUSY an import holds"), "{line}");
        }
        assert_eq!(read(&keyspace, 5000, "LLEN list"), ":1\r\n");
        for line in ["IMPORT.RELEASE", "FLUSHDB", "SET lock a"] {
            assert_eq!(apply(&mut keyspace, 5000, line), "+OK\r\n", "{line}");
        }
    }
}
