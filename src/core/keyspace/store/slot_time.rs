//! Per-slot clocks, against which expiries are checked.
//!
//! Log time measures elapsed time, and the log records how far the wall clock is ahead of it (`Entry::Clock`). Expiries are stored in slot
//! time. At apply, a relative expiry is added to the slot's current time, and an absolute one is converted using the wall-clock offset.
//!
//! Two shards may have different log times. A migrated slot keeps its own clock, which is its new shard's log time plus a shift, so its
//! stored expiries need no rewriting. Most slots have no shift.
//!
//! Invariants: no shift is positive, and a slot's clock never goes backward.

use super::Store;
use super::full_key::FullKey;
use super::slot_data::SlotData;
use crate::keyspace::value::ExpireAt;
use crate::topology::{Database, LogTime};

/// A log time jump up to this size is not compensated, so the shard's keys expire that much earlier. Clocks are no more precise than this.
pub const RAISED_MS: u64 = 100;

/// Log times closer than this count as equal, since another shard's time arrives with a delay. A real difference skews durations by as
/// much.
pub(in crate::keyspace) const AGREEING_MS: u64 = 500;

/// A shard's log time, and how far the wall clock is ahead of it.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct ShardClock {
    pub time: LogTime,
    pub distance_ms: i64,
}

/// The current time in a slot.
#[derive(Clone, Copy, Debug, Default, PartialEq, Eq)]
pub struct SlotTime {
    /// The expiry cutoff in slot time: everything up to it has expired. Zero in a database whose expiry is suspended.
    pub now_ms: u64,
    /// How far the current time is ahead of `now_ms`. Zero unless expiry is suspended.
    pub held_ms: u64,
    /// How far the wall clock is ahead of the slot's time.
    pub distance_ms: i64,
}

impl SlotTime {
    /// The current slot time, even while expiry is suspended.
    pub const fn present_ms(self) -> u64 {
        self.now_ms + self.held_ms
    }

    /// The time remaining until `at`.
    pub const fn left_ms(self, at: ExpireAt) -> u64 {
        at.get().saturating_sub(self.present_ms())
    }

    /// The slot time to which a client's time argument is added: the Unix epoch if it is absolute, otherwise now.
    pub const fn origin_ms(self, is_date: bool) -> i64 {
        if is_date { self.distance_ms.saturating_neg() } else { self.present_ms().cast_signed() }
    }

    /// The current wall-clock time.
    pub const fn date_ms(self) -> u64 {
        self.present_ms().saturating_add_signed(self.distance_ms)
    }

    /// Converts an expiry to wall-clock time.
    pub const fn date_of(self, at: ExpireAt) -> u64 {
        at.get().saturating_add_signed(self.distance_ms)
    }
}

impl SlotData {
    /// The time in one of the slot's databases, given log time and the wall clock's offset from it.
    pub fn time(&self, database: Database, clock: LogTime, wall_distance_ms: i64) -> SlotTime {
        let now_ms = self.expired_until_ms(database, clock);
        SlotTime { now_ms, held_ms: self.now_ms(clock) - now_ms, distance_ms: wall_distance_ms - self.shift_ms }
    }
}

impl Store {
    pub(in crate::keyspace) const fn clock(&self) -> ShardClock {
        self.header.clock
    }

    pub(in crate::keyspace) const fn set_clock(&mut self, clock: ShardClock) {
        self.header.clock = clock;
    }

    /// Advances log time to `time`, unless it is already later.
    #[inline]
    pub(in crate::keyspace) fn advance_time(&mut self, time: LogTime) {
        self.header.clock.time = self.log_time().max(time);
    }

    /// Whether the time in any slot may differ from log time.
    #[inline]
    pub(in crate::keyspace) const fn has_slot_times(&self) -> bool {
        self.has_shifts() || self.has_holds()
    }

    /// The time in a key's slot when log time is `clock`. Without a key, this is log time.
    #[inline(always)]
    pub(in crate::keyspace) fn time_of(&self, key: Option<FullKey<'_>>, clock: LogTime) -> SlotTime {
        let key = key.filter(|_| self.has_slot_times());
        let Some((database, data)) = key.and_then(|key| Some((key.database, self.slot(key.slot())?))) else {
            return SlotTime { now_ms: clock.get(), held_ms: 0, distance_ms: self.header.clock.distance_ms };
        };
        data.time(database, clock, self.header.clock.distance_ms)
    }

    /// The shift to add to slots that arrive from a shard whose log time is `other`.
    pub(in crate::keyspace) fn shift_from(&self, other: LogTime) -> i64 {
        let ahead_ms = self.log_time().get().cast_signed() - other.get().cast_signed();
        if ahead_ms.unsigned_abs() < AGREEING_MS { 0 } else { -ahead_ms }
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::tests::{apply, read, whole};
    use crate::keyspace::{Entry, Keyspace};
    use crate::topology::{Level, Selection};

    /// All slots, and a wall clock that was set back by five minutes.
    fn set_back() -> Keyspace {
        let mut keyspace = whole();
        keyspace.rise(Level(1));
        keyspace.apply(&Entry::Clock { time: LogTime(400_000), distance_ms: -300_000 }, &mut Vec::new()).unwrap();
        keyspace
    }

    #[test]
    fn dates_use_the_wall_clock_and_durations_use_elapsed_time() {
        let mut keyspace = set_back();
        for line in ["SET ex v PX 2000", "SET at v PXAT 150000", "SET old v PXAT 99999", "SET ancient v PXAT 1"] {
            assert_eq!(apply(&mut keyspace, 400_000, line), "+OK\r\n");
        }
        apply(&mut keyspace, 400_000, "SET set v");
        apply(&mut keyspace, 400_000, "PEXPIREAT set 101000");
        apply(&mut keyspace, 400_000, "HSET h f v");
        assert_eq!(apply(&mut keyspace, 400_000, "HPEXPIREAT h 150000 FIELDS 1 f"), "*1\r\n:1\r\n");
        for (line, answer) in [
            ("PTTL ex", ":2000\r\n"),
            ("PEXPIRETIME ex", ":102000\r\n"),
            ("PTTL at", ":50000\r\n"),
            ("PEXPIRETIME at", ":150000\r\n"),
            ("PTTL set", ":1000\r\n"),
            ("HPTTL h FIELDS 1 f", "*1\r\n:50000\r\n"),
            ("HPEXPIRETIME h FIELDS 1 f", "*1\r\n:150000\r\n"),
            ("EXISTS old ancient", ":0\r\n"),
        ] {
            assert_eq!(read(&keyspace, 400_000, line), answer, "{line}");
        }
    }

    #[test]
    fn a_value_that_is_dumped_has_the_dates_of_its_fields() {
        let mut keyspace = set_back();
        apply(&mut keyspace, 400_000, "HSET h f v");
        apply(&mut keyspace, 400_000, "HPEXPIREAT h 150000 FIELDS 1 f");
        let time = keyspace.time_of(None, LogTime(400_000));
        let dumped = crate::keyspace::rdb::dump(&keyspace.peek(b"h").unwrap().value, time);
        assert!(dumped.windows(8).any(|bytes| bytes == 150_000_u64.to_le_bytes()));
        let mut request = Vec::new();
        crate::protocol::resp::request::write_array(
            &mut request,
            [&b"RESTORE"[..], b"copy", b"160000", &dumped, b"ABSTTL"].into_iter(),
        );
        let entry = Entry::Write {
            seen: 0,
            time: LogTime(400_000),
            seed: 0,
            selection: Selection::DEFAULT,
            resp3: false,
            identity: None,
            request: &request,
        };
        keyspace.apply(&entry, &mut Vec::new()).unwrap();
        assert_eq!(read(&keyspace, 400_000, "HPTTL copy FIELDS 1 f"), "*1\r\n:50000\r\n");
        assert_eq!(read(&keyspace, 400_000, "PTTL copy"), ":60000\r\n");
    }

    #[test]
    fn a_clock_offset_proposed_before_a_log_time_jump_is_adjusted() {
        let mut keyspace = set_back();
        keyspace.catch_up_with(LogTime(900_000));
        keyspace.apply(&Entry::Clock { time: LogTime(400_500), distance_ms: -300_500 }, &mut Vec::new()).unwrap();
        apply(&mut keyspace, 900_000, "SET k v PXAT 101000");
        assert_eq!(read(&keyspace, 900_000, "PTTL k"), ":1000\r\n");
    }

    #[test]
    fn a_shard_that_catches_up_with_another_lets_nothing_expire_earlier() {
        let mut keyspace = set_back();
        apply(&mut keyspace, 400_000, "SET k v PX 2000");
        apply(&mut keyspace, 400_000, "HSET h f v");
        apply(&mut keyspace, 400_000, "HPEXPIRE h 3000 FIELDS 1 f");
        keyspace.catch_up_with(LogTime(900_000));
        assert_eq!((keyspace.log_time(), keyspace.next_expiry()), (LogTime(900_000), Some(LogTime(902_000))));
        assert_eq!(read(&keyspace, 900_500, "PTTL k"), ":1500\r\n");
        assert_eq!(read(&keyspace, 900_000, "PEXPIRETIME k"), ":102000\r\n");
        apply(&mut keyspace, 902_000, "SET other v PXAT 103000");
        assert_eq!(read(&keyspace, 902_000, "MGET k other"), "*2\r\n$-1\r\n$1\r\nv\r\n");
        assert_eq!(read(&keyspace, 902_000, "HPTTL h FIELDS 1 f"), "*1\r\n:1000\r\n");
        assert_eq!(read(&keyspace, 902_000, "KEYS o*"), "*1\r\n$5\r\nother\r\n");
        let mut loader = crate::keyspace::Loader::new();
        keyspace.freeze().pieces(1000).for_each(|piece| loader.push(&piece).unwrap());
        let loaded = loader.finish().unwrap();
        assert_eq!(read(&loaded, 902_500, "PEXPIRETIME other"), ":103000\r\n");
        assert_eq!(loaded.next_expiry(), keyspace.next_expiry());
    }
}
