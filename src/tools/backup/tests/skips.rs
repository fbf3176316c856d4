//! Replays of logs with an entry that panics, and what skipping it loses: the rules X5, X7 and X8.

use serde_json::json;

use super::recovery::catalog;
use super::*;
use crate::keyspace::failpoint;
use crate::tools::backup::recovery::lost_shards;
use crate::topology::{Catalog, ReplicaId, ReplicaRecord};

fn skips(target: &str, allows_partial: bool) -> Skips {
    Skips::new(&[target.parse().unwrap()], allows_partial)
}

fn refusal<T>(result: Result<T, BackupError>) -> String {
    match result {
        Err(BackupError::Refused(reason)) => reason,
        other => panic!("not refused: {:?}", other.err()),
    }
}

impl World {
    fn write_with_id(&mut self, shard: ShardId, sequence: u64, line: &str) {
        let id = WriteId { session: SessionId(2), sequence };
        let identity = Some(Identity { id, low: 0, born: LogTime(self.now_ms) });
        let (request, selection) = (&request(line), Selection::DEFAULT);
        self.log(shard, |time| Entry::Write {
            time,
            seed: 0,
            resp3: false,
            identity,
            seen: u64::MAX,
            selection,
            request,
        });
    }
}

#[test]
fn x7_a_restore_names_the_entry_and_a_skip_also_disarms_its_logged_retry() {
    for is_tiered in [false, true] {
        failpoint::arm(None);
        let mut world = World::new([0; 3]);
        world.log(
            A,
            |time| if is_tiered { Entry::Tier { time, working_set_bytes: 64 << 20 } } else { Entry::Tick { time } },
        );
        world.copy(|_| ()).unwrap();
        for (sequence, line) in [(1, "APPEND x a"), (2, "APPEND x bad"), (2, "APPEND x bad"), (3, "APPEND x c")] {
            world.write_with_id(A, sequence, line);
        }
        world.segment().unwrap();
        failpoint::arm(Some("panic:bad"));
        let reason = refusal(world.restored(None));
        assert!(reason.starts_with("entry 1:8.0 (write: APPEND) has caused a panic"), "{reason}");
        assert!(
            reason.ends_with("`--skip 1:8.0`, with which the whole request never takes effect; keys: \"x\""),
            "{reason}"
        );
        assert_eq!(read(&world.restored_with(None, &mut skips("1:8.0", false)).unwrap(), "GET x"), "ac");
        assert_eq!(refusal(with_workspace(|it| check(&world.archive, it, &mut Skips::default()))), reason);
        let checked = with_workspace(|it| check(&world.archive, it, &mut skips("1:8.0", false))).unwrap();
        assert_eq!((checked.keys, checked.skipped.len()), (Some(1), 1));
    }
}

#[test]
fn only_requests_and_commits_can_be_skipped() {
    let mut world = World::new([0; 3]);
    world.copy(|_| ()).unwrap();
    world.move_slot("z", A, B, |_| ());
    world.segment().unwrap();
    let reason = refusal(world.restored_with(None, &mut skips("1:6.0", true)));
    assert_eq!(reason, "entry 1:6.0 (slot move) cannot be skipped, and needs a release that can apply it");
    for malformed in ["a:6.0", "1:6", "1:6.x", "1:-6.0", "6.0", ""] {
        assert!(malformed.parse::<SkipTarget>().is_err(), "{malformed}");
    }
}

#[test]
fn x8_a_restore_needs_consent_to_keep_half_of_a_transaction() {
    // The second transfer has a `DecideGroup`.
    for (transfers, commit, write_set) in [(1, "1:7.0", "2:7.0"), (2, "1:10.0", "2:9.0")] {
        let mut world = World::new([0; 3]);
        world.copy(|_| ()).unwrap();
        (0..transfers).for_each(|_| world.transfer((A, "x"), (B, "y")));
        world.write(A, "INCRBY x 10");
        world.write(B, "INCRBY y 10");
        world.segment().unwrap();
        for (target, expected) in
            [(commit, [11 - transfers, 10 + transfers]), (write_set, [10 - transfers, 9 + transfers])]
        {
            let reason = refusal(world.restored_with(None, &mut skips(target, false)));
            assert!(reason.contains("\"y\". Add --partial"), "{reason}");
            let restored = world.restored_with(None, &mut skips(target, true)).unwrap();
            assert_eq!(["GET x", "GET y"].map(|line| read(&restored, line)), expected.map(|it| it.to_string()));
        }
    }
}

#[test]
fn x8_and_to_keep_half_of_a_round() {
    let mut world = World::new([0; 3]);
    world.copy(|_| ()).unwrap();
    world.transfer_in_round((A, "x"), (B, "y"));
    world.write(A, "INCRBY x 10");
    world.segment().unwrap();
    assert!(refusal(world.restored_with(None, &mut skips("1:7.0", false))).contains("--partial"));
    let restored = world.restored_with(None, &mut skips("1:7.0", true)).unwrap();
    assert_eq!(["GET x", "GET y"].map(|line| read(&restored, line)), ["10", "1"]);
}

#[test]
fn x8_a_skipped_commit_aborts_on_all_shards_unless_a_participant_has_finished() {
    let mut world = World::of_today();
    world.transfer((A, "x"), (B, "y"));
    let mut named = skips("1:7.0", false);
    let salvaged = world.recover_with((B, 1), (A, 1, 2), &mut named).unwrap();
    assert_eq!(["GET x", "GET y"].map(|line| read(&world.serve(&salvaged), line)), ["$-1", "$-1"]);
    assert!(named.lines()[0].contains("(cross-shard commit: DECR, INCR): the transaction is aborted on all shards"));
    assert!(refusal(world.recover_with((B, 2), (A, 1, 2), &mut skips("1:7.0", false))).contains("--partial"));
}

#[test]
fn a_write_set_that_panics_after_the_end_of_the_log_can_be_skipped_too() {
    let mut world = World::of_today();
    world.transfer((A, "x"), (B, "y"));
    failpoint::arm(Some("panic:y"));
    let recover = |skips: &mut Skips| world.recover_with((A, 2), (B, 1, 1), skips);
    assert!(refusal(recover(&mut Skips::default())).contains("`--skip 2:lock.1 --partial`"));
    let salvaged = recover(&mut skips("2:lock.1", true)).unwrap();
    failpoint::arm(None);
    assert_eq!(["GET x", "GET y"].map(|line| read(&world.serve(&salvaged), line)), ["-1", "$-1"]);
}

#[test]
fn a_recovery_skips_later_panics_only_behind_a_named_entry_and_lists_them() {
    let mut world = World::of_today();
    ["a", "bad", "b", "bad", "c"].into_iter().for_each(|value| world.write(B, &format!("APPEND y {value}")));
    failpoint::arm(Some("panic:bad"));
    let recover = |skips: &mut Skips| world.recover_with((A, 0), (B, 0, 5), skips);
    assert!(refusal(recover(&mut skips("2:9.0", false))).contains("--skip 2:7.0"));
    let mut named = Skips::new(&["2:7.0".parse().unwrap(), "2:99.0".parse().unwrap()], false);
    assert_eq!(read(&world.serve(&recover(&mut named).unwrap()), "GET y"), "abc");
    let lines = named.lines();
    assert!(lines[1].starts_with("skipping entry 2:9.0 (write: APPEND), which panics too"), "{lines:?}");
    assert!(lines[2].starts_with("entry 2:99.0 is not skipped"), "{lines:?}");
}

#[test]
fn x5_a_stopped_shard_is_replaced_only_if_every_replica_answers() {
    let judge = |catalog: &Catalog, stage: &str| {
        let replicas = Vec::from_iter(catalog.shards.iter().map(|shard| {
            let entry = json!({"index": 7, "part": 0, "failure": "panic", "was_starting": false, "summary": null});
            let poison = json!({"entry": entry, "stage": stage, "is_sealed": false, "has_state": true});
            json!({
                "shard": shard.id, "name": shard.name, "replica": shard.replicas[0].id, "term": 1, "applied": 6,
                "role": if shard.id == B { "follower" } else { "leader" }, "poison": (shard.id == B).then_some(poison),
                "committed": 7, "keys": 0, "bytes": 0, "slots": 0, "readable": true,
            })
        }));
        let report = json!({"node": "n", "revision": 1, "version": 1, "replicas": replicas});
        lost_shards(catalog, &[serde_json::from_value(report).unwrap()])
    };
    let mut catalog = Catalog { level: Level::NEWEST, ..catalog() };
    assert_eq!(judge(&catalog, "failed"), Ok(vec![B]));
    assert!(refusal(judge(&catalog, "ahead")).contains("may not be lost"));
    let silent = ReplicaRecord { id: ReplicaId(99), ..catalog.shards[1].replicas[0].clone() };
    catalog.shards[2].replicas.push(silent);
    assert!(refusal(judge(&catalog, "failed")).contains("its replica on n does not answer"));
}
