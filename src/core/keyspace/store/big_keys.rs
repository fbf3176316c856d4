//! Finds a shard's biggest keys without a scan.
//!
//! Each table indexes its keys of 1 MiB or more, and the totals index the biggest key of each table. Both indexes are derived from the
//! records, so they are not in snapshots or digests. They use size classes ("grades") of 16 KiB, so most writes to a big key update
//! neither.

use std::cmp::{Ordering, Reverse};

use super::Store;
use super::record::Record;
use crate::protocol::reports::measures::{BIG_KEY_BYTES_MIN, BigKey, key_text};
use crate::protocol::reports::slots::KeySample;
use crate::topology::compact::CompactSort;
use crate::topology::{Database, ShardId, Slot};

/// The width of a size class.
const GRADE_BYTES: u64 = 16 * 1024;

/// The size class of a big key. Larger classes sort first.
#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub struct Grade(std::num::NonZeroU32);

impl Grade {
    /// The grade for a size, or `None` if such a key is not big.
    #[inline]
    pub fn of(bytes: u64) -> Option<Self> {
        let grade = u32::try_from(bytes / GRADE_BYTES).unwrap_or(u32::MAX);
        std::num::NonZeroU32::new(grade).filter(|_| bytes >= BIG_KEY_BYTES_MIN).map(Self)
    }
}

impl Ord for Grade {
    fn cmp(&self, other: &Self) -> Ordering {
        other.0.cmp(&self.0)
    }
}

impl PartialOrd for Grade {
    fn partial_cmp(&self, other: &Self) -> Option<Ordering> {
        Some(self.cmp(other))
    }
}

impl Store {
    /// The bytes of the biggest key, to within a grade; 0 if none is big.
    pub fn biggest_key_bytes(&self) -> u64 {
        self.big_records(1).first().map_or(0, |(_, record)| record.bytes())
    }

    /// Up to `most` big keys, in descending order of size.
    pub fn big_keys(&self, shard: ShardId, most: usize) -> Vec<BigKey> {
        let told = |(database, record): (Database, &Record)| BigKey {
            key: key_text(record.key()),
            database: database.number(),
            shard,
            kind: record.value.type_name().to_owned(),
            bytes: record.bytes(),
        };
        self.big_records(most).into_iter().map(told).collect()
    }

    /// Keys that stand for most of a slot's data: its biggest, if that has over half, or else some of those in memory.
    pub fn sample_by_size(&self, slot: Slot) -> Vec<KeySample> {
        const SAMPLES_MAX: usize = 32;
        let Some(data) = self.slot(slot) else { return Vec::new() };
        let sample = |(database, record): (Database, &Record)| KeySample::new(database, record.key());
        let mut biggest = data
            .tables()
            .filter_map(|(database, table)| Some((database, table.big_records_at(table.big_places().next()?).next()?)));
        if let Some(dominant) = biggest.find(|(_, record)| 2 * record.bytes() > data.bytes()) {
            return vec![sample(dominant)];
        }
        let Some((database, table)) = data.tables().max_by_key(|(_, table)| table.sums().held.bytes()) else {
            return Vec::new();
        };
        table.records().iter().take(SAMPLES_MAX).map(|record| sample((database, record))).collect()
    }

    fn big_records(&self, most: usize) -> Vec<(Database, &Record)> {
        let mut places = Vec::new();
        for &(_, slot, database) in
            self.totals.big_tables.iter().filter(|(.., database)| *database != Database::HIDDEN).take(most)
        {
            let Some(table) = self.slot(slot).and_then(|data| data.table(database)) else { continue };
            places.extend(table.big_places().take(most).map(|place| (place, database, table)));
        }
        places.compact_sort_by_key(|((grade, _), ..)| *grade);
        let mut records = Vec::new();
        for (place, database, table) in places.into_iter().take(most) {
            records.extend(table.big_records_at(place).map(|record| (database, record)));
        }
        records.compact_sort_by_key(|(_, record)| Reverse(record.bytes()));
        records.truncate(most);
        records
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::Keyspace;

    use crate::keyspace::Loader;
    use crate::keyspace::tests::{apply, tick, whole};
    use crate::keyspace::value::{Text, Value};
    use crate::random::Random;
    use crate::topology::{Epoch, Level, Slot};

    fn text(bytes: usize) -> Value {
        Value::String(Text::raw(vec![0; bytes]))
    }

    /// The sizes of the big keys, found by a full scan.
    fn scanned(keyspace: &Keyspace) -> Vec<u64> {
        let records = keyspace.occupied().iter().flat_map(|slot| keyspace.slot(slot).unwrap().records());
        let mut all: Vec<u64> = records.map(|(_, it)| it.bytes()).filter(|it| *it >= BIG_KEY_BYTES_MIN).collect();
        all.sort_by_key(|bytes| Reverse(*bytes));
        all
    }

    #[test]
    fn keys_of_all_types_are_known_in_a_loaded_state_and_go_when_they_expire() {
        let (mut keyspace, big) = (whole(), "x".repeat(1 << 20));
        keyspace.rise(Level(1));
        for write in ["SET string", "RPUSH list", "SADD set", "HSET hash f", "ZADD zset 1", "XADD stream * f"] {
            assert!(!apply(&mut keyspace, 1, &format!("{write} {big}")).starts_with('-'), "{write}");
        }
        apply(&mut keyspace, 1, "SET small 1");
        apply(&mut keyspace, 1, "PEXPIRE list 5");
        let told = keyspace.big_keys(ShardId(1), 64);
        assert!(told.len() == 6 && told.iter().all(|it| it.key == it.kind), "{told:?}");
        let mut loader = Loader::new();
        keyspace.freeze().pieces(1 << 20).for_each(|piece| loader.push(&piece).unwrap());
        let mut loaded = loader.finish().unwrap();
        assert_eq!(loaded.big_keys(ShardId(1), 64), told);
        tick(&mut loaded, 10);
        loaded.sweep(Slot::of_key(b"list"), 1);
        assert_eq!(loaded.big_keys(ShardId(1), 64).len(), 5);
    }

    #[test]
    fn the_index_of_big_keys_always_matches_a_scan() {
        let (mut keyspace, mut random) = (Keyspace::new(1), Random::new(5));
        let keys: Vec<String> = (0..12).map(|number| format!("{{{}}}{number}", number % 3)).collect();
        keys.iter().for_each(|key| keyspace.own(Slot::of_key(key.as_bytes()), Epoch(1)));
        let mut most_seen = 0;
        for _ in 0..400 {
            let key = keys[random.below(keys.len())].as_bytes();
            let database = Database::from_byte(random.below(2) as u8).unwrap();
            let (slot, bytes) = (Slot::of_key(key), (1 << 20) - 100_000 + 20_000 * random.below(20));
            match random.below(20) {
                0..10 => keyspace.with_keys(database, |keys| keys.put(key, text(bytes), None)),
                10..14 => drop(
                    keyspace.with_keys(database, |keys| keys.edit_text(key, |old| *old = Text::raw(vec![0; bytes]))),
                ),
                14..17 => drop(keyspace.with_keys(database, |keys| keys.remove(key))),
                17 => keyspace.with_keys(database, |keys| keys.clear([slot], |it| it == database)),
                _ => {
                    let data = keyspace.store.take_out(slot).unwrap();
                    assert_eq!(keyspace.big_keys(ShardId(1), 64).len(), scanned(&keyspace).len());
                    keyspace.store.put_back(slot, data, Epoch(2));
                }
            }
            keyspace.take_garbage();
            let all = scanned(&keyspace);
            for most in [1, 3, 64] {
                let found: Vec<u64> = keyspace.big_keys(ShardId(1), most).iter().map(|key| key.bytes).collect();
                assert_eq!(found, all[..most.min(all.len())]);
            }
            assert_eq!(keyspace.biggest_key_bytes(), all.first().copied().unwrap_or(0));
            most_seen = most_seen.max(all.len());
        }
        assert!(most_seen > 6);
    }
}
