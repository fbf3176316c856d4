//! Interleavings that the rules of docs/internals/disk.md forbid, counts of reads, and failures.

use pontoon::keyspace::{BlockingError, Entry, Fetch, Keyspace, Loader, PIECE_BYTES_MIN, ReadAt, ReadError};
use pontoon::protocol::internal::transaction;
use pontoon::protocol::resp::request::{Args, parse_array};
use pontoon::topology::{Epoch, Level, LogIndex, LogTime, Selection, Slot};

use super::disk::{IS_BROKEN, PART_READS, READS};
use super::replica::{Habit, PART_BYTES, Replica};
use super::twins::{eval, request_of, snapshot, words};

const AT: ReadAt = ReadAt::new(LogTime(1), Selection::DEFAULT);

fn write(request: &[u8]) -> Entry<'_> {
    Entry::Write { time: LogTime(1), seed: 0, resp3: false, identity: None, seen: 0, selection: AT.selection, request }
}

fn run(replica: &mut Replica, line: &str) -> String {
    String::from_utf8(replica.apply(&write(&request_of(&words(line)))).1).unwrap().trim_end().replace("\r\n", " ")
}

/// A replica that has run these commands, and whose keys are all cold. It also has `{k}other`, so that its table is never empty.
fn cold(lines: &[&str]) -> Replica {
    let mut replica = Replica::new(Habit::Eager, 0);
    replica.keyspace.own(Slot::of_key(b"k"), Epoch(1));
    lines.iter().chain(&["SET {k}other 1"]).for_each(|line| drop(run(&mut replica, line)));
    replica.cool();
    replica
}

fn start_fetch(replica: &mut Replica) -> Fetch {
    let needs = replica.keyspace.disk_mut().needs(&write(&request_of(&words("GET k"))));
    replica.keyspace.disk_mut().start_fetch(needs.missing[0])
}

fn read_on(fork: &mut Keyspace, line: &str) -> Result<Vec<u8>, ReadError> {
    let (request, mut spans, mut out) = (request_of(&words(line)), Vec::new(), Vec::new());
    parse_array(&request, &mut spans).unwrap();
    fork.read_blocking(Args::new(&request, &spans), AT, &mut out).map(|_| out)
}

fn large() -> String {
    "x".repeat(5000)
}

#[test]
fn d1_a_cold_key_is_not_absent() {
    assert_eq!(run(&mut cold(&["SET k 7"]), "INCR k"), ":8");
}

#[test]
#[should_panic(expected = "was used before it was fetched")]
fn d1_a_command_that_runs_without_its_key_panics() {
    _ = cold(&["SET k 7"]).keyspace.apply(&write(&request_of(&words("INCR k"))), &mut Vec::new());
}

#[test]
fn d3_a_new_expiry_needs_the_value() {
    let mut replica = cold(&[&format!("SET k {}", large())]);
    assert_eq!(run(&mut replica, "EXPIRE k 100"), ":1");
    assert!(replica.keyspace.disk().cache_usage().resident_bytes > 5000);
}

#[test]
fn d4_a_change_stays_in_memory_until_the_view_has_it() {
    let mut replica = cold(&["SET k 1", "SET {k}2 1"]);
    run(&mut replica, "DEL k");
    run(&mut replica, "SET {k}2 2");
    replica.drop_all();
    replica.begin_checkpoint();
    replica.drop_all();
    assert_eq!(run(&mut replica, "MGET k {k}2"), "*2 $-1 $1 2");
}

#[test]
fn d5_a_slow_fetch_does_not_bring_back_an_old_version() {
    for (change, expected) in [("SET k 2", "$1 2"), ("DEL k", "$-1")] {
        let mut replica = cold(&["SET k 1"]);
        let fetched = start_fetch(&mut replica).run();
        run(&mut replica, change);
        replica.cool();
        replica.keyspace.disk_mut().install(fetched).unwrap();
        assert_eq!(run(&mut replica, "GET k"), expected);
        replica.drop_all();
        assert_eq!(replica.keyspace.disk().cached_addresses(), [], "the pin has ended");
    }
}

#[test]
fn d6_a_slow_fetch_does_not_revive_a_flushed_key() {
    let mut replica = cold(&["SET k 1"]);
    let fetched = start_fetch(&mut replica).run();
    run(&mut replica, "FLUSHALL");
    run(&mut replica, "SET {k}other 2");
    replica.cool();
    replica.keyspace.disk_mut().install(fetched).unwrap();
    assert_eq!(run(&mut replica, "GET k"), "$-1");
}

#[test]
fn a_flush_that_may_be_rolled_back_runs_where_it_can_read_cold_keys() {
    let mut replica = cold(&["SET k 1"]);
    replica.keyspace.rise(Level::NEWEST);
    let (mut body, time) = (Vec::new(), LogTime(1));
    transaction::put(&mut body, std::iter::empty(), &request_of(&words("FLUSHDB")));
    let entry =
        Entry::Exec { time, seed: 0, resp3: false, identity: None, seen: 0, selection: AT.selection, body: &body };
    assert!(replica.keyspace.disk_mut().needs(&entry).blocks);
}

#[test]
fn d10_compaction_drops_only_what_a_durable_root_has_retired() {
    let mut replica = cold(&["SET k 1"]);
    run(&mut replica, "FLUSHALL");
    run(&mut replica, "SET k 2");
    replica.begin_checkpoint();
    replica.compact();
    let mut after_crash = Keyspace::open(replica.disk.view()).unwrap().keyspace;
    assert_eq!(read_on(&mut after_crash, "GET k").unwrap(), b"$1\r\n1\r\n");
    // This compacts by the old root, after the new table has been written.
    replica.finish_checkpoint();
    assert_eq!(replica.disk.table_entries(), 3);
    replica.compact();
    assert_eq!(replica.disk.table_entries(), 1);
}

#[test]
fn d12_a_fork_reads_through_the_view_that_it_was_made_with() {
    let mut replica = cold(&["MSET k 1 {k}2 1"]);
    run(&mut replica, "GET k");
    let mut fork = replica.keyspace.fork();
    run(&mut replica, "MSET k 2 {k}2 2");
    replica.cool();
    assert_eq!(read_on(&mut fork, "MGET k {k}2").unwrap(), b"*2\r\n$1\r\n1\r\n$1\r\n1\r\n");
}

#[test]
fn a_pinned_address_stays_until_its_last_pin_ends() {
    let mut replica = cold(&["SET k 1"]);
    let address = replica.keyspace.disk_mut().needs(&write(&request_of(&words("GET k")))).used[0];
    (0..2).for_each(|_| replica.keyspace.disk_mut().pin(address));
    run(&mut replica, "GET k");
    for cached in [1, 1, 0] {
        replica.drop_all();
        assert_eq!(replica.keyspace.disk().cached_addresses().len(), cached);
        replica.keyspace.disk_mut().unpin(address);
    }
}

#[test]
fn replacing_removing_and_inspecting_a_large_value_reads_none_of_it() {
    for line in ["DEL k", "SET k 1", "MSET k 1", "EXISTS k", "TYPE k", "TTL k", "KEYS *"] {
        let mut replica = cold(&[&format!("SET k {}", large())]);
        PART_READS.set(0);
        run(&mut replica, line);
        replica.cool();
        assert_eq!(PART_READS.get(), 0, "{line}");
    }
}

#[test]
fn opening_reads_no_records() {
    let keys: String = (0..1000).map(|number| format!(" {{k}}{number} 1")).collect();
    let replica = cold(&[&format!("MSET{keys}")]);
    READS.set(0);
    let keyspace = Keyspace::open(replica.disk.view()).unwrap().keyspace;
    assert_eq!((READS.get(), keyspace.usage().keys, keyspace.disk().cache_usage().resident_bytes), (2, 1001, 0));
}

#[test]
fn a_sweep_does_nothing_in_a_tiered_shard() {
    let mut replica = cold(&["SET k 1 PX 5"]);
    run(&mut replica, "GET k");
    replica.apply(&Entry::Sweep { time: LogTime(100), slot: Slot::of_key(b"k"), keys_max: 10 });
    assert_eq!(replica.keyspace.usage().keys, 2);
}

#[test]
fn a_failed_read_is_an_error_everywhere_and_changes_nothing() {
    let mut replica = cold(&[&format!("SET k {}", large()), "SET {k}2 1 PX 5"]);
    let before = snapshot(&replica.keyspace);
    IS_BROKEN.set(true);
    let fetched = start_fetch(&mut replica).run();
    assert!(replica.keyspace.disk_mut().install(fetched).is_err());
    assert!(read_on(&mut replica.keyspace.fork(), "KEYS *").is_err());
    assert!(replica.keyspace.disk().find_due(LogTime(100), 10).is_err());
    let script = request_of(&eval("return redis.pcall('GET', 'k')", &["{k}other"]));
    let applied = replica.keyspace.fork().apply_blocking(&write(&script), &mut Vec::new());
    assert!(matches!(applied, Err(BlockingError::Read(_))));
    let (frozen, mut loader) = (replica.keyspace.freeze(), Loader::new());
    frozen.digest(LogIndex(1));
    assert!(frozen.check_reads().is_err());
    let mut pieces = replica.keyspace.freeze().pieces(PIECE_BYTES_MIN);
    pieces.by_ref().for_each(|piece| loader.push(&piece).unwrap());
    assert!(pieces.check_reads().is_err() && loader.finish().is_err());
    IS_BROKEN.set(false);
    assert!(snapshot(&replica.keyspace) == before);
}

#[test]
fn a_missing_part_or_root_is_damage() {
    let replica = cold(&[&format!("SET k {}", large())]);
    let parts = replica.disk.entries.iter().filter(|(key, value)| key[0] == 0xff || value.len() == PART_BYTES);
    let keys: Vec<_> = parts.map(|(key, _)| key).collect();
    assert!(keys.len() > 4);
    for key in keys {
        let mut disk = replica.disk.clone();
        disk.entries.remove(key);
        let read = Keyspace::open(disk.view()).and_then(|mut opened| read_on(&mut opened.keyspace, "GET k"));
        assert!(matches!(read, Err(ReadError::Damaged { .. })), "{key:?}");
    }
}

#[test]
fn a_script_that_uses_too_many_large_values_is_stopped_on_every_replica() {
    let sets: Vec<String> = (0..40).map(|number| format!("SET {{k}}{number} {}", "x".repeat(100_000))).collect();
    let sets: Vec<&str> = sets.iter().map(String::as_str).collect();
    let (mut cold, mut warm) = (cold(&sets), cold(&sets));
    (0..40).for_each(|number| drop(run(&mut warm, &format!("STRLEN {{k}}{number}"))));
    assert_eq!(run(&mut warm, "GET {k}other"), "$1 1");
    assert!(!warm.keyspace.has_cold_keys());
    let one_by_one = "for i = 0, 39 do redis.call('DEL', '{k}' .. i) end";
    let at_once = "local keys = {} for i = 0, 39 do keys[i + 1] = '{k}' .. i end redis.call('DEL', unpack(keys))";
    let the_same_again = "for i = 0, 39 do redis.call('STRLEN', '{k}' .. i % 5) end return 1";
    for (source, reply) in [(at_once, "-OOM Script"), (one_by_one, "-OOM Script"), (the_same_again, ":1")] {
        let request = request_of(&eval(source, &["{k}other"]));
        for replica in [&mut cold, &mut warm] {
            let out = String::from_utf8(replica.apply(&write(&request)).1).unwrap();
            assert!(out.starts_with(reply), "{source}: {out}");
        }
        assert!(cold.keyspace.disk().cache_usage().resident_bytes < 1_500_000);
        assert_eq!((cold.keyspace.usage().keys, snapshot(&cold.keyspace)), (41, snapshot(&warm.keyspace)));
    }
}

#[test]
fn memcached_replaces_and_deletes_without_reading_the_old_value() {
    for (line, reply) in
        [("MC.STORE k S 0 0 new", "+STORED"), ("MC.STORE k E 0 0 new", "+NOT_STORED"), ("MC.DELETE k", "+DELETED")]
    {
        let mut replica = cold(&[&format!("SET k {}", large())]);
        let before = PART_READS.get();
        assert_eq!((run(&mut replica, line).as_str(), PART_READS.get()), (reply, before));
    }
}

#[test]
fn a_huge_value_is_read_only_once_its_size_is_known() {
    let mut replica = cold(&[&format!("SET k {}", "x".repeat(200_000))]);
    for is_known in [false, true] {
        assert!(replica.keyspace.disk().cache_usage().resident_bytes < 5000);
        let fetch = start_fetch(&mut replica);
        assert_eq!(fetch.known_bytes() > 200_000, is_known);
        replica.keyspace.disk_mut().install(fetch.run()).unwrap();
    }
    assert!(replica.keyspace.disk().cache_usage().resident_bytes > 200_000);
}

#[test]
fn sort_keeps_none_of_the_keys_of_its_patterns() {
    let mut replica = cold(&["RPUSH k 1 2", &format!("SET {{k}}1 {}", large()), "SET {k}2 small"]);
    assert_eq!(run(&mut replica, "SORT k DESC LIMIT 0 1 GET {k}*"), "*1 $5 small");
    assert!(replica.keyspace.disk().cache_usage().resident_bytes < 5000);
}
