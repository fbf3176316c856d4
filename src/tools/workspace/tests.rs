//! What a workspace keeps in memory, and what it leaves on disk.

use std::fs;

use super::*;
use crate::keyspace::rdb::file::RdbKey;
use crate::keyspace::{AofError, AofReplay, ReplayedKey};
use crate::protocol::resp::request::{Args, parse_array, request_of, split_words};
use crate::random::Random;
use crate::topology::LogTime;

fn options(parent: &Path, memory_bytes: u64) -> WorkOptions {
    WorkOptions { parent: parent.to_owned(), memory_bytes }
}

fn entries(dir: &Path) -> usize {
    fs::read_dir(dir).unwrap().count()
}

/// Replays lines that begin with their database, and calls `after` for each.
fn replay(lines: &[String], mut after: impl FnMut(&mut AofReplay)) -> Vec<Result<RdbKey, String>> {
    let (mut replay, mut keys) = (AofReplay::new(LogTime(1000)), Vec::new());
    for line in lines {
        let (database, command) = line.split_once(' ').unwrap();
        let (words, mut spans) = (split_words(command.as_bytes()).unwrap(), Vec::new());
        let request = request_of(&Vec::from_iter(words.iter().map(Vec::as_slice)));
        parse_array(&request, &mut spans).unwrap();
        replay.execute(database.parse().unwrap(), Args::new(&request, &spans)).unwrap();
        after(&mut replay);
    }
    let visited = replay.visit_keys(|key| {
        keys.push(match key {
            ReplayedKey::Whole(key) => Ok(key),
            ReplayedKey::Spoiled(database, name, reason) => Err(format!("{database} {name:?} {reason}")),
        });
        Ok::<(), AofError>(())
    });
    visited.unwrap();
    keys
}

#[test]
fn an_aof_gives_the_same_keys_in_the_same_order_if_they_are_cold_at_every_command() {
    let large = "v".repeat(5000);
    let lines = [
        "7 SET gone 1",
        "7 FLUSHDB",
        &format!("0 MSET a 1 b 2 large {large} c 3 d 4"),
        "0 INCR a",
        "0 APPEND large tail",
        "0 HSET h f v g w",
        "0 HPEXPIREAT h 7 FIELDS 1 f",
        "0 COPY large copied DB 1",
        "0 MOVE c 1",
        "0 COPY a d",
        "0 SWAPDB 1 2",
        "2 EVAL \"redis.call('rpush', 'list', redis.call('get', 'c'))\" 0",
        "2 SORT list BY nosort GET copied STORE sorted",
        "0 NEW.ADD d 1",
        "0 RENAME d spoiled",
        "0 SUNIONSTORE derived spoiled",
        "0 MSETEX 1 a new XX",
        "0 CLUSTER FLUSHSLOT 3300",
    ];
    let (lines, dir) = (lines.map(str::to_owned), tempfile::tempdir().unwrap());
    let mut workspace = Workspace::new(&options(dir.path(), 0));
    let cold = replay(&lines, |replay| {
        workspace.spill(replay.keyspaces_mut()).unwrap();
        assert!(replay.keyspaces().all(|keyspace| keyspace.disk().cache_usage().resident_bytes == 0));
    });
    assert_eq!((cold.len(), &cold), (9, &replay(&lines, |_| ())));
    assert_eq!(entries(workspace.directory.open().unwrap()), 2, "the store of the flushed database is gone");
    drop(workspace);
    assert_eq!(entries(dir.path()), 0);
}

#[test]
fn records_stay_within_the_memory_and_small_data_never_touches_the_disk() {
    let lines = Vec::from_iter((0..2000).map(|n| format!("{} APPEND k{} {}", n % 2, n % 700, "v".repeat(500))));
    let expected = replay(&lines, |_| ());
    for (memory_bytes, directories) in [(200_000, 1), (100 << 20, 0)] {
        let dir = tempfile::tempdir().unwrap();
        let mut workspace = Workspace::new(&options(dir.path(), memory_bytes));
        let keys = replay(&lines, |replay| {
            if workspace.is_full(replay.keyspaces()) {
                workspace.spill(replay.keyspaces_mut()).unwrap();
            }
            assert!(
                replay.keyspaces().map(|it| it.disk().cache_usage().resident_bytes).sum::<u64>() <= memory_bytes / 2
            );
        });
        assert!(keys == expected);
        assert_eq!(entries(dir.path()), directories);
    }
}

#[test]
fn only_abandoned_directories_are_removed() {
    let dir = tempfile::tempdir().unwrap();
    let [abandoned, foreign] = ["pontoon-work-0", "other"].map(|name| dir.path().join(name).join("1"));
    let mut running = Workspace::new(&options(dir.path(), 0));
    let _store = running.create_store().unwrap();
    [&abandoned, &foreign].into_iter().for_each(|path| fs::create_dir_all(path).unwrap());
    Workspace::new(&options(dir.path(), 0)).create_store().unwrap();
    assert_eq!([&abandoned, &foreign, &running.created[0].0].map(|path| path.exists()), [false, true, true]);
}

#[test]
fn errors_name_the_directory_and_the_flag() {
    let dir = tempfile::tempdir().unwrap();
    let missing = dir.path().join("missing");
    let error = Workspace::new(&options(&missing, 0)).create_store().map(drop).unwrap_err().to_string();
    assert!(error.contains(missing.to_str().unwrap()) && error.ends_with("--work-dir"), "{error}");
    let full = WorkError::io("write", &missing, std::io::ErrorKind::StorageFull.into()).to_string();
    assert!(full.starts_with("the working directory is full"), "{full}");
}

#[test]
fn a_set_knows_its_hashes_in_memory_and_on_disk() {
    let dir = tempfile::tempdir().unwrap();
    let (mut set, mut random) = (SpillingSet::new(&options(dir.path(), 6400)), Random::new(1));
    let hashes = Vec::from_iter((0..10_000).map(|_| random.next()).chain([0]));
    for &hash in &hashes {
        assert!(!set.contains(hash).unwrap() && set.insert(hash).unwrap());
    }
    assert!(hashes.iter().all(|&hash| set.contains(hash).unwrap() && !set.insert(hash).unwrap()));
    assert_eq!(entries(dir.path()), 0);
}
