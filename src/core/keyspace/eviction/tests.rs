//! Tests of victim selection, and of applying an eviction entry.

use super::super::Entry;
use super::super::tests::{apply, read, whole};
use super::super::value::{Text, Value};
use super::*;
use crate::keyspace::entry::VICTIM_BYTES;
use crate::random::Random;
use crate::topology::EvictionPolicy::*;
use crate::topology::{Level, LogTime, ShardId, Slot};

const NOW_MS: u64 = 1_800_000_000_000;

fn under(policy: EvictionPolicy) -> Keyspace {
    let mut keyspace = whole();
    keyspace.set_policy(policy);
    keyspace
}

fn fill(keyspace: &mut Keyspace, prefix: &str, count: usize, options: &str) {
    (0..count).for_each(|number| drop(apply(keyspace, NOW_MS, &format!("SET {prefix}{number} v{options}"))));
}

fn left(keyspace: &Keyspace, prefix: &str, count: usize) -> usize {
    (0..count).filter(|number| read(keyspace, 0, &format!("EXISTS {prefix}{number}")) == ":1\r\n").count()
}

/// The entry that evicts so many keys at most.
fn choose(keyspace: &Keyspace, keys: u64, random: &mut Random) -> Vec<u8> {
    let (time, mut victims, mut entry) = (LogTime(NOW_MS + 5000), Vec::new(), Vec::new());
    keyspace.choose_victims(u64::MAX, keys, time, random).iter().for_each(|victim| victim.encode(&mut victims));
    Entry::Evict { time, victims: &victims }.encode(Level(1), &mut entry);
    entry
}

fn carry_out(keyspace: &mut Keyspace, entry: &[u8]) -> u64 {
    keyspace.apply(&Entry::decode(entry).unwrap(), &mut Vec::new()).unwrap();
    keyspace.take_evicted().unwrap().keys
}

/// In small rounds, so that each goes by a sample.
fn evict(keyspace: &mut Keyspace, mut keys: u64) {
    let mut random = Random::new(keys);
    while keys > 0 {
        let entry = choose(keyspace, keys.min(5), &mut random);
        keys -= carry_out(keyspace, &entry);
    }
}

#[test]
fn each_policy_evicts_the_expected_keys() {
    for policy in [AllkeysLru, AllkeysLfu, VolatileLru, VolatileLfu, VolatileTtl] {
        let mut keyspace = under(policy);
        fill(&mut keyspace, "often", 200, " EX 900");
        fill(&mut keyspace, "lately", 200, " EX 900");
        fill(&mut keyspace, "soon", 200, " EX 100");
        fill(&mut keyspace, "kept", if policy.is_volatile() { 200 } else { 0 }, "");
        for (prefix, after_ms, times) in [("often", 1000, 60), ("soon", 2000, 60), ("lately", 3000, 1)] {
            (0..200 * times)
                .for_each(|at| drop(read(&keyspace, NOW_MS + after_ms, &format!("GET {prefix}{}", at % 200))));
        }
        evict(&mut keyspace, 50);
        let worst = [("often", policy.is_lru()), ("lately", policy.is_lfu()), ("soon", policy == VolatileTtl)];
        let (worst, _) = worst.into_iter().find(|(_, is)| *is).unwrap();
        assert!(left(&keyspace, worst, 200) <= 153, "{policy:?}: {}", left(&keyspace, worst, 200));
    }
}

#[test]
fn a_key_in_a_crowded_slot_is_as_likely_to_go_as_one_that_is_alone() {
    for (policy, persistent) in [(AllkeysRandom, 0), (VolatileRandom, 500), (VolatileRandom, 20_000)] {
        let mut keyspace = under(policy);
        fill(&mut keyspace, "{crowd}kept", persistent, "");
        fill(&mut keyspace, "{crowd}", 1000, " EX 100");
        fill(&mut keyspace, "alone", 1000, " EX 100");
        evict(&mut keyspace, 1000);
        let crowd = left(&keyspace, "{crowd}", 1000);
        assert!((450..550).contains(&crowd), "{policy:?} beside {persistent}: {crowd}");
        evict(&mut keyspace, 1000);
        assert_eq!((keyspace.evictable(), keyspace.usage().keys), (Holding::default(), persistent as u64));
    }
}

#[test]
fn a_victim_stays_if_it_was_written_since_and_watchers_see_one_go() {
    let mut keyspace = under(VolatileRandom);
    fill(&mut keyspace, "k", 6, " EX 100");
    let (entry, watched) = (choose(&keyspace, 6, &mut Random::new(0)), keyspace.version_of(Database::FIRST, b"k4"));
    for line in ["SET k0 w", "PERSIST k1", "APPEND k2 w", "DEL k3", "SET k3 v EX 100"] {
        apply(&mut keyspace, NOW_MS, line);
    }
    // As when the slot has moved away.
    keyspace.store.take_out(Slot::of_key(b"k5"));
    assert_eq!((carry_out(&mut keyspace, &entry), left(&keyspace, "k", 4)), (1, 4));
    assert_ne!(keyspace.version_of(Database::FIRST, b"k4"), watched);
    assert_eq!(carry_out(&mut keyspace, &entry), 0);
}

#[test]
fn a_spared_database_loses_no_key_and_does_not_distort_the_estimate() {
    let (mut keyspace, queues) = (under(AllkeysLru), crate::topology::Spread::DEFAULT.selection(1).database);
    fill(&mut keyspace, "page", 100, "");
    keyspace.with_keys(queues, |keyspace| keyspace.put(b"queue", Value::String(Text::encode(&[b'j'; 100_000])), None));
    let parts = [Database::FIRST, queues].map(|database| keyspace.counted_bytes_in(database));
    assert!(parts[0] + parts[1] == keyspace.counted_bytes() && parts[1] > 100_000, "{parts:?}");

    choose(&keyspace, 1, &mut Random::new(0));
    let spared = crate::topology::DatabaseSet::EMPTY.with(1);
    keyspace.set_sizing(crate::keyspace::LocalSizing { spared, ..Default::default() });
    let evictable = keyspace.evictable();
    assert!(evictable.keys == 100 && evictable.bytes.abs_diff(parts[0]) < 100, "{evictable:?}");
    evict(&mut keyspace, 100);
    assert_eq!((keyspace.keys_of(queues).all, keyspace.evictable()), (1, Holding::default()));
}

#[test]
fn keys_of_all_databases_are_evicted_except_the_hidden_one() {
    let mut keyspace = under(AllkeysLru);
    for database in Database::all() {
        keyspace.with_keys(database, |keyspace| keyspace.put(b"k", Value::String(Text::encode(b"v")), None));
    }
    let entry = choose(&keyspace, 100, &mut Random::new(0));
    assert_eq!(carry_out(&mut keyspace, &entry), Database::COUNT as u64 - 1);
    assert_eq!((keyspace.keys_of(Database::HIDDEN).all, keyspace.evictable().keys), (1, 0));
}

#[test]
fn an_entry_that_ends_inside_a_victim_is_refused() {
    let mut keyspace = under(AllkeysRandom);
    fill(&mut keyspace, "k", 2, "");
    let entry = choose(&keyspace, 2, &mut Random::new(0));
    for cut in 0..2 * VICTIM_BYTES {
        assert_eq!(Entry::decode(&entry[..entry.len() - cut]).is_ok(), cut % VICTIM_BYTES == 0, "{cut}");
    }
}

#[test]
fn a_hot_key_is_reported_rarely_and_counts_the_same_on_another_replica() {
    let [mut one, mut other] = [AllkeysLfu; 2].map(under);
    [&mut one, &mut other].into_iter().for_each(|keyspace| fill(keyspace, "k", 1, ""));
    assert_eq!(read(&one, NOW_MS, "OBJECT FREQ k0"), ":5\r\n");
    (0..1000).for_each(|_| drop(read(&one, NOW_MS, "GET k0")));
    let reads = one.take_reads().unwrap();
    assert!(reads.len() < 200 && one.take_reads().is_none(), "{}", reads.len());
    other.merge_reads(&reads, LogTime(NOW_MS));
    assert_eq!(read(&other, NOW_MS, "OBJECT FREQ k0"), read(&one, NOW_MS, "OBJECT FREQ k0"));
}

#[test]
fn writes_count_and_no_reply_in_the_log_depends_on_the_policy() {
    let [mut counting, mut other] = [AllkeysLfu, Noeviction].map(under);
    for line in ["SET k 1", "SET k 2", "OBJECT FREQ k", "OBJECT IDLETIME k"] {
        assert_eq!(apply(&mut counting, NOW_MS, line), apply(&mut other, NOW_MS, line));
    }
    assert_eq!(read(&counting, NOW_MS, "OBJECT FREQ k"), ":6\r\n");
    assert!(read(&counting, NOW_MS, "OBJECT IDLETIME k").starts_with("-ERR An LFU maxmemory policy is selected"));
}

#[test]
fn an_idle_time_covers_the_reads_of_other_replicas() {
    let [mut one, mut other] = [Noeviction; 2].map(under);
    for keyspace in [&mut one, &mut other] {
        fill(keyspace, "k", 200, "");
    }
    let idle = |clock, key: &str| read(&other, clock, &format!("OBJECT IDLETIME {key}"));
    let read_keys = |clock, count| {
        for number in 0..count {
            read(&one, clock, &format!("GET k{number}"));
        }
        other.merge_reads(&one.take_reads().unwrap(), LogTime(clock));
    };
    read_keys(NOW_MS + 10_000, 1);
    assert_eq!(["k0", "k150"].map(|key| idle(NOW_MS + 12_500, key)), [":2\r\n", ":12\r\n"]);
    read_keys(NOW_MS + 20_000, 200);
    assert_eq!(idle(NOW_MS + 23_500, "k150"), ":3\r\n", "the report had no room for this key");
    other.join_readers(|| LogTime(NOW_MS + 30_000));
    assert_eq!(idle(NOW_MS + 31_500, "k150"), ":1\r\n", "it may have been read before this replica started");
}

/// Shards with two replicas each, of which the first serves reads.
struct ReportingShards {
    replicas: Vec<[Keyspace; 2]>,
    reports: ReadReports,
}

impl ReportingShards {
    fn new(policy: EvictionPolicy, count: usize) -> Self {
        let filled = |_| {
            let mut keyspace = under(policy);
            fill(&mut keyspace, "k", 200, "");
            keyspace
        };
        Self { replicas: (0..count).map(|_| [0, 1].map(filled)).collect(), reports: ReadReports::default() }
    }

    fn get(&self, shard: usize, clock: u64, keys: std::ops::Range<u64>) {
        for key in keys {
            read(&self.replicas[shard][0], clock, &format!("GET k{key}"));
        }
    }

    fn take_reports(&mut self, clock: u64) -> Vec<(ShardId, Vec<u8>)> {
        let readers = (0..).zip(&self.replicas).map(|(shard, [reader, _])| (ShardId(shard), reader));
        self.reports.take(readers, LogTime(clock))
    }

    /// Returns the number of reads that the other replicas had to merge.
    fn tick(&mut self, clock: u64) -> usize {
        let reports = self.take_reports(clock);
        for (shard, reads) in &reports {
            self.replicas[shard.0 as usize][1].merge_reads(reads, LogTime(clock));
        }
        reports.iter().map(|(_, reads)| reads.len() / (ADDRESS_BYTES + 1)).sum()
    }

    fn idle_seconds(&self, shard: usize, clock: u64, key: u64) -> u64 {
        read(&self.replicas[shard][1], clock, &format!("OBJECT IDLETIME k{key}"))[1..].trim().parse().unwrap()
    }
}

/// The start of an interval of reports, about ten seconds after the keys were written.
const READ_MS: u64 = (NOW_MS + 10_000).next_multiple_of(512);

#[test]
fn many_busy_shards_report_as_few_reads_as_one_unless_the_policy_needs_them() {
    const SHARDS: usize = 50;
    const TICKS: u64 = 40;
    for policy in [Noeviction, AllkeysLru] {
        let mut shards = ReportingShards::new(policy, SHARDS + 1);
        shards.get(SHARDS, READ_MS, 0..1);
        let mut merged = 0;
        for tick in 0..TICKS {
            let clock = READ_MS + tick * 25;
            for shard in 0..SHARDS {
                shards.get(shard, clock, tick * 5..(tick + 1) * 5);
            }
            merged += shards.tick(clock);
        }
        if policy == Noeviction {
            // One marker for each shard in each of two intervals.
            assert!(merged <= 64 * TICKS as usize + 2 * SHARDS, "{merged}");
        } else {
            assert_eq!(merged, 200 * SHARDS + 1);
        }
        let later = READ_MS + 3_400;
        for shard in 0..SHARDS {
            assert_eq!(shards.idle_seconds(shard, later, 199), 2, "shard {shard} under {policy:?}");
        }
        assert_eq!([0, 1].map(|key| shards.idle_seconds(SHARDS, later, key)), [3, 13], "the quiet shard is exact");
    }
}

#[test]
fn a_shard_that_overflowed_reports_again_after_the_interval_or_a_loss() {
    let mut shards = ReportingShards::new(Noeviction, 1);
    shards.get(0, READ_MS, 0..100);
    assert_eq!(shards.take_reports(READ_MS).len(), 1);
    shards.reports.note_lost(ShardId(0), &shards.replicas[0][0]);
    shards.tick(READ_MS + 25);
    assert_eq!(shards.idle_seconds(0, READ_MS + 1_100, 99), 1, "the lost report is made up for");

    shards.get(0, READ_MS + 2_048, 0..100);
    assert_eq!(shards.tick(READ_MS + 2_048), 1);
    shards.get(0, READ_MS + 2_100, 100..101);
    assert_eq!(shards.tick(READ_MS + 2_100), 0);
    shards.get(0, READ_MS + 5_000, 101..102);
    assert_eq!(shards.tick(READ_MS + 5_000), 1);
    assert_eq!([100, 101].map(|key| shards.idle_seconds(0, READ_MS + 6_500, key)), [4, 1]);
}
