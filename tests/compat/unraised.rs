//! Data of releases below the oldest feature level that is served: the cluster finishes their work, and raises its level by itself.

use std::io::BufRead;
use std::process::Stdio;

use super::*;
use crate::support::{await_text, one_or_all};

fn busy_sample(format: u8) -> (PathBuf, Json) {
    let sample = samples().join(format!("{format}-busy"));
    let busy = serde_json::from_slice(&std::fs::read(sample.join("busy.json")).unwrap()).unwrap();
    (sample, busy)
}

/// Checks that each cross-shard transfer took effect wholly or not at all.
fn check_sum(connection: &mut redis::Connection, busy: &Json) {
    let accounts = busy["accounts"].as_array().unwrap().iter();
    let balance = |key: &Json| redis::cmd("GET").arg(key.as_str().unwrap()).query::<i64>(connection).unwrap();
    assert_eq!(accounts.map(balance).sum::<i64>(), busy["sum"]);
}

fn count_keys(cluster: &Revived) -> u64 {
    redis::cmd("DBSIZE").query(&mut cluster.connect()).unwrap()
}

#[test]
fn unfinished_work_of_every_release_is_finished() {
    for format in 1..=8 {
        let (sample, busy) = busy_sample(format);
        let (dir, _ports) = (unpack(&sample, &[]), lock_ports());
        let cluster = Revived::start(dir.path());
        answers_are_as_written(&mut cluster.connect(), &answers_of(&sample));
        await_settled(dir.path());
        answers_are_as_written(&mut cluster.connect(), &answers_of(&sample));
        check_sum(&mut cluster.connect(), &busy);
    }
}

/// Waits until the level has risen, the slots have left shard `c`, and all replicas are equal.
fn await_settled(dir: &Path) {
    await_level(dir, 8);
    until_true("the end of the move", || {
        status(&dir.join("shards.toml"))["progress"]["moves"] == Json::Array(Vec::new())
    });
    verify(&dir.join("shards.toml"));
}

#[test]
fn the_raise_survives_a_kill_at_each_step_and_waits_for_a_late_node() {
    for format in one_or_all(3, &[1, 2, 3, 4, 5, 6, 7, 8]) {
        let (sample, busy) = busy_sample(format);
        let (dir, _ports) = (unpack(&sample, &[]), lock_ports());
        // Without a quorum, it gets no further than raising its `identity`.
        drop(Revived::start_only(dir.path(), &["n1"]));

        let between_raises = Revived::start_only(dir.path(), &["n1", "n2"]);
        answers_are_as_written(&mut between_raises.connect(), &answers_of(&sample));
        await_level(dir.path(), 7);
        drop(between_raises);

        let mut cluster = Revived::start_only(dir.path(), &["n1", "n2"]);
        check_sum(&mut cluster.connect(), &busy);
        await_text(&["node `n3` does not answer, so its size is unknown"], || told(dir.path(), &["status"]));
        cluster.start_node("n3");
        await_settled(dir.path());
        answers_are_as_written(&mut cluster.connect(), &answers_of(&sample));
    }
}

#[test]
fn busy_backups_restore_to_their_end_and_to_a_time_during_the_move() {
    for format in one_or_all(0, &[2, 3, 4, 5, 6, 7, 8]) {
        let (sample, busy) = busy_sample(format);
        let at = ["--at", busy["backup"]["at"].as_str().unwrap()];
        for (flags, replies) in [(&at[..], "expected"), (&[], "latest")] {
            let (dir, _ports) = (unpack(&sample, &["shards.toml", "backup"]), lock_ports());
            let empty = Revived::start(dir.path());
            succeed(dir.path(), &[&["restore", "backup"], flags].concat());
            answers_are_as_written(&mut empty.connect(), busy["backup"][replies].as_array().unwrap());
            check_sum(&mut empty.connect(), &busy);
        }
    }
}

#[test]
fn a_backup_is_continued_and_followed_across_the_raise() {
    for format in one_or_all(0, &[2, 3, 4, 5, 6, 7, 8]) {
        let (dir, _ports) = (unpack(&busy_sample(format).0, &[]), lock_ports());
        let first_ms = || {
            let found: Json =
                serde_json::from_str(&succeed(dir.path(), &["backup", "backup", "--check", "--json"])).unwrap();
            found["spans"][0]["from_ms"].as_u64().unwrap()
        };
        let before = first_ms();
        let mut feed = Process::spawn(pontoon().args(["feed", "backup"]).current_dir(&dir).stdout(Stdio::piped()));
        let mut lines = BufReader::new(feed.child.stdout.take().unwrap()).lines().map(Result::unwrap);
        assert!(lines.any(|line| line.contains("string:{0}")));

        let cluster = Revived::start(dir.path());
        await_settled(dir.path());
        redis::cmd("SET").arg("after the raise").arg(1).exec(&mut cluster.connect()).unwrap();
        until("the backup", || attempt(dir.path(), &["backup", "backup", "--keep", "36500d"]));
        assert!(std::fs::read(dir.path().join("backup/manifest")).unwrap().starts_with(b"pontoon backup 2\n"));
        assert_eq!(first_ms(), before);
        assert!(lines.any(|line| line.contains("after the raise")));
    }
}

#[test]
fn a_full_cache_keeps_every_key_until_its_operator_decides() {
    let sample = samples().join("8-full-cache");
    for raises_limit in [true, false] {
        let (dir, _ports) = (unpack(&sample, &[]), lock_ports());
        let mut cluster = Revived::start_only(dir.path(), &["n1", "n2"]);
        let write = |cluster: &Revived| redis::cmd("SET").arg("new").arg(1).exec(&mut cluster.connect());
        let check_paused = |cluster: &Revived, reason: &str| {
            await_text(&["eviction is paused", reason], || told(dir.path(), &["status"]));
            assert_eq!(write(cluster).unwrap_err().code(), Some("OOM"));
            answers_are_as_written(&mut cluster.connect(), &answers_of(&sample));
        };
        check_paused(&cluster, "node `n3` does not answer");
        cluster.start_node("n3");
        check_paused(&cluster, "node `n3` counts");
        check_paused(&cluster, "a limit of 2mb");

        let keys = count_keys(&cluster);
        if raises_limit {
            redis::cmd("CONFIG").arg(&["SET", "maxmemory", "2mb"]).exec(&mut cluster.connect()).unwrap();
            await_level(dir.path(), 8);
            until_true("a write", || write(&cluster).is_ok());
            assert_eq!(count_keys(&cluster), keys + 1);
            redis::cmd("CONFIG").arg(&["SET", "maxmemory", "1mb"]).exec(&mut cluster.connect()).unwrap();
        } else {
            until("the end of the upgrade", || attempt(dir.path(), &["upgrade", "--finish", "--allow-eviction"]));
        }
        until_true("eviction", || count_keys(&cluster) < keys);
        until_true("a write", || write(&cluster).is_ok());
    }
}
