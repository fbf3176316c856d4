//! A command with a bug, in real processes: what stops, what keeps serving, and the ways out.

use std::sync::atomic::{AtomicBool, Ordering};

use pontoon::topology::Slot;
use redis::{Commands, Connection};
use serde_json::Value;

use super::{Follower, done, empty_nodes, refused};
use crate::support::{
    Cluster, Stop, TINY_MEMORY, await_text, config_text, free_ports, metrics, printed, program, replica, until,
    until_true,
};

const NODES: [&str; 3] = ["n1", "n2", "n3"];
/// The value that triggers the bug. It must not appear in any log or report.
const BAD: &str = "s3cret";
/// Shard `a` has the first half of the slots.
const A: usize = 0;
const B: usize = 1;

/// A key of a shard. Keys with different names are in different slots.
fn key(shard: usize, name: &str) -> String {
    let mut keys = (0..).map(|number| format!("{name}{number}"));
    keys.find(|key| Slot::of_key(key.as_bytes()).index() / 8192 == shard).unwrap()
}

/// Two shards on the same three nodes, each of which has the failpoint that `failpoint` returns for it.
fn start(settings: &str, flags: &[&str], failpoint: impl Fn(&str) -> String) -> Cluster {
    let text = config_text(1, &free_ports(3), &[&[1, 2, 3], &[1, 2, 3]]) + settings;
    let mut cluster = Cluster::before_init(program(), 0, &text, flags);
    for node in NODES {
        cluster.failpoint = Some(failpoint(node));
        cluster.start_node(node);
    }
    cluster.init();
    cluster.start_proxy(&[]);
    let () = cluster.connect().mset(&[(key(A, "old"), 1), (key(B, "old"), 1)]).unwrap();
    cluster.await_health();
    cluster
}

fn with_bug(settings: &str) -> Cluster {
    start(settings, &[], |_| format!("panic:{BAD}"))
}

/// Runs an action while a client of shard `a` must see no error.
fn beside_a_client(cluster: &mut Cluster, act: impl FnOnce(&mut Cluster)) {
    let (mut client, stop) = (cluster.connect(), AtomicBool::new(false));
    std::thread::scope(|scope| {
        scope.spawn(|| {
            let counter = key(A, "counter");
            let first = client.incr::<_, _, u64>(&counter, 1).unwrap();
            for count in (first + 1..).take_while(|_| !stop.load(Ordering::Relaxed)) {
                crate::support::pace();
                assert_eq!(client.incr(&counter, 1), Ok(count));
                assert_eq!(client.get(&counter), Ok(count));
            }
        });
        let _stop = Stop(&stop);
        act(cluster);
    });
}

/// Sends requests whose replies may never come.
fn send(cluster: &Cluster, requests: &redis::Pipeline) -> Connection {
    let mut client = cluster.connect();
    client.send_packed_command(&requests.get_packed_pipeline()).unwrap();
    client
}

/// Below order limit `all`, a transaction over two shards has a coordinator, and takes part in no round.
fn without_rounds(cluster: &Cluster) -> Connection {
    let mut client = cluster.connect();
    redis::cmd("CLIENT").arg("ORDER").arg(4).exec(&mut client).unwrap();
    client
}

/// Waits until all replicas of a shard have stopped in a way that `is_so` accepts. Returns the value for `--skip`.
fn await_stopped(cluster: &Cluster, shard: &str, is_so: impl Fn(&Value) -> bool) -> String {
    await_stopped_replicas(cluster, (shard, NODES.len()), is_so)
}

fn await_stopped_replicas(cluster: &Cluster, (shard, count): (&str, usize), is_so: impl Fn(&Value) -> bool) -> String {
    until("the replicas have stopped", || {
        let status = cluster.status();
        let stopped = status["stopped"].as_array().unwrap().iter().filter(|it| it["shard"] == shard);
        let stopped = Vec::from_iter(stopped.filter(|it| is_so(&it["poison"])));
        let label = stopped.get(count - 1).and_then(|it| it["reason"].as_str()?.split(' ').nth(1));
        label.map(str::to_owned).ok_or_else(|| status["stopped"].to_string())
    })
}

/// Restarts the nodes one at a time, the last one with `kill -9`.
fn restart_all(cluster: &mut Cluster) {
    for node in NODES {
        let process = cluster.nodes.get_mut(node).unwrap();
        process.signal(if node == "n3" { "KILL" } else { "TERM" });
        process.wait();
        cluster.start_node(node);
        until_true("the node has rejoined", || {
            let status = cluster.status();
            let is_close = |group| replica(group, node)["lag"].as_u64().is_some_and(|lag| lag < 20);
            let is_back = |group| is_close(group) && !group["leader"].is_null();
            status["shards"].as_array().unwrap().iter().any(is_back) && is_back(&status["catalog"])
        });
    }
}

fn has_state(poison: &Value) -> bool {
    poison["has_state"] == true
}

fn skip(cluster: &Cluster, label: &str, flags: &[&str]) -> std::process::Output {
    cluster.run(&[&["recover", "--in-place", "--skip", label], flags].concat())
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_panic_stops_one_shard_and_an_operator_skips_its_entry() {
    for memory in crate::support::one_or_all(1, &["", TINY_MEMORY]) {
        let mut cluster = with_bug(memory);
        let backup = cluster.data("backup");
        let follower = Follower::start(&cluster, &backup, &[]);
        let list = key(B, "list");
        beside_a_client(&mut cluster, |cluster| {
            // One pack. The proxy retries the writes whose replies are missing, so later leaders may log them again.
            let mut client =
                send(cluster, redis::pipe().rpush(&list, "before").rpush(&list, BAD).rpush(&list, "after"));
            let label = await_stopped(cluster, "b", |_| true);
            let advice =
                format!("restart n1, n2, n3 one at a time, and run `pontoon recover --in-place --skip {label}`");
            let named = format!("shard b has stopped on n1, n2, n3: entry {label} (write: RPUSH) caused a panic");
            let status = await_text(&[&advice, &named], || printed(&cluster.run(&["status"])));
            refused(&skip(cluster, &label, &["--yes"]), "needs a restart");

            restart_all(cluster);
            assert_eq!(await_stopped(cluster, "b", has_state), label);
            refused(&cluster.run(&["recover", "--in-place", "--yes"]), &format!("or `--skip {label}`"));
            refused(&skip(cluster, "2:6.0", &["--yes"]), "has been applied");
            let unconfirmed = skip(cluster, &label, &[]);
            refused(&unconfirmed, &format!("never takes effect; keys: \"{list}\"\n  it was never acknowledged"));
            let report = done(&skip(cluster, &label, &["--yes"]));
            assert!(report.contains("shard b serves 8192 slots again") && !report.contains("panics too"), "{report}");
            let texts = NODES.map(|node| cluster.log(node)).into_iter().chain([status, report]);
            texts.for_each(|text| assert!(!text.contains(BAD), "{text}"));
            assert!(cluster.log("n1").contains("caused a panic: panic at src/core/keyspace/poison/failpoint.rs"));

            assert_eq!(client.recv_response(), Ok(redis::Value::Int(1)));
            assert!(
                matches!(client.recv_response(), Ok(redis::Value::ServerError(error)) if error.code() == "TIMEOUT")
            );
        });
        let check = |cluster: &Cluster| {
            let mut client = cluster.connect();
            assert_eq!(client.lrange::<_, Vec<String>>(&list, 0, -1).unwrap(), ["before", "after"]);
            assert_eq!(client.get(key(B, "old")), Ok(1));
        };
        check(&cluster);
        until_true("the records are gone", || NODES.iter().all(|node| !cluster.data(node).join("poison-2").exists()));
        follower.catch_up(&cluster);
        follower.stop();
        let mut restored = empty_nodes(1, &[&[1]]);
        restored.failpoint = cluster.failpoint.clone();
        done(&restored.run(&["restore", backup.to_str().unwrap()]));
        restored.start_proxy(&[]);
        check(&restored);
        restored.end();
        cluster.end();
    }
}

#[test]
fn one_replica_that_panics_is_repaired_without_an_operator() {
    for memory in ["", TINY_MEMORY] {
        let mut cluster = start(memory, &[], |node| format!("panic:bad-{node}"));
        let (mut client, list) = (cluster.connect(), key(B, "list"));
        beside_a_client(&mut cluster, |cluster| {
            let leader = cluster.leader("b");
            let follower = NODES.into_iter().find(|node| *node != leader).unwrap();
            for (length, node) in (1..).zip([follower, &leader]) {
                assert_eq!(client.rpush(&list, format!("bad-{node}")), Ok(length));
                await_text(&["replica stopped: entry 2:", "has got past entry 2:"], || cluster.log(node));
                until_true("it is no longer listed", || cluster.status()["stopped"] == Value::Array(Vec::new()));
            }
        });
        assert_eq!(client.llen(&list), Ok(2));
        cluster.end();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_fixed_release_needs_no_command_and_an_old_backup_can_skip_the_entry() {
    let mut cluster = with_bug("");
    let backup = cluster.data("backup");
    let follower = Follower::start(&cluster, &backup, &[]);
    let script = "redis.call('incr', KEYS[1]) return redis.call('set', KEYS[1], ARGV[1])";
    let _client = send(&cluster, redis::pipe().cmd("EVAL").arg(script).arg(1).arg(key(B, "old")).arg(BAD));
    let label = await_stopped(&cluster, "b", |poison| poison["entry"]["summary"]["commands"][0] == "EVAL");

    let admin = format!("127.0.0.1:{}", free_ports(1)[0]);
    cluster.nodes.get_mut("n1").unwrap().kill();
    refused(&skip(&cluster, &label, &["--yes"]), "its replica on n1 does not answer");
    cluster.start_node_with("n1", &format!("--admin-listen={admin}"));
    let series = format!("pontoon_node_poison_index{{shard=\"b\",entry=\"{label}\",command=\"EVAL\"}}");
    await_text(&[&series, "pontoon_node_store_is_damaged{shard=\"b\"} 0"], || metrics(&admin).unwrap_or_default());

    let bug = cluster.failpoint.take();
    restart_all(&mut cluster);
    assert_eq!(cluster.connect().get(key(B, "old")), Ok(BAD.to_owned()));
    follower.catch_up(&cluster);
    follower.stop();

    let mut restored = empty_nodes(1, &[&[1]]);
    restored.failpoint = bug;
    let restore = ["restore", backup.to_str().unwrap(), "--skip", &label];
    refused(&restored.run(&restore[..2]), &format!("or `--skip {label}`, with which the whole request never"));
    refused(&restored.run(&["backup", restore[1], "--check"]), &format!("--skip {label}"));
    assert!(done(&restored.run(&["backup", restore[1], "--check", "--skip", &label])).contains("skipping entry"));
    done(&restored.run(&restore));
    restored.start_proxy(&[]);
    assert_eq!(restored.connect().get(key(B, "old")), Ok(1));
    restored.end();
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn an_endless_loop_costs_each_node_one_restart() {
    for memory in crate::support::one_or_all(0, &["", TINY_MEMORY]) {
        let mut cluster = start(memory, &["--apply-timeout-ms=3000"], |_| format!("loop:{BAD}"));
        let _client = send(&cluster, redis::pipe().set(key(B, "old"), BAD));
        let mut restarted = Vec::new();
        until_true("all nodes have ended", || {
            for node in NODES {
                if cluster.nodes.get_mut(node).unwrap().ended().is_some() {
                    assert!(!restarted.contains(&node), "{node} has ended twice: {}", cluster.log(node));
                    restarted.push(node);
                    cluster.start_node(node);
                }
            }
            restarted.len() == NODES.len()
        });
        beside_a_client(&mut cluster, |cluster| {
            // The last one to return may never learn that the entry is committed, and then waits before it.
            let label = await_stopped_replicas(cluster, ("b", 2), |it| has_state(it) && it["stage"] == "failed");
            await_text(&["(write: SET) did not finish in time"], || printed(&cluster.run(&["status"])));
            assert!(done(&skip(cluster, &label, &["--yes"])).contains("it may have been acknowledged"));
        });
        assert_eq!(cluster.connect().get(key(B, "old")), Ok(1));
        assert!(cluster.nodes.values_mut().all(|process| process.ended().is_none()));
        cluster.end();
    }
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_commit_is_skipped_whole_and_a_write_set_or_a_round_only_with_consent() {
    let mut cluster = with_bug("");
    let (in_a, in_b) = (key(A, "old"), key(B, "old"));
    let values = |cluster: &Cluster| cluster.connect().mget::<_, (u64, u64)>(&[&in_a, &in_b]).unwrap();

    // The shard of the first key coordinates.
    let mut client = without_rounds(&cluster);
    client.send_packed_command(&redis::pipe().atomic().set(&in_b, BAD).incr(&in_a, 1).get_packed_pipeline()).unwrap();
    let label = await_stopped(&cluster, "b", |poison| poison["entry"]["summary"]["kind"] == "cross-shard commit");
    restart_all(&mut cluster);
    await_stopped(&cluster, "b", has_state);
    assert!(done(&skip(&cluster, &label, &["--yes"])).contains("the transaction is aborted on all shards"));
    assert_eq!(values(&cluster), (1, 1));

    redis::pipe().atomic().incr(&in_a, 1).set(&in_b, BAD).exec(&mut without_rounds(&cluster)).unwrap();
    let label = await_stopped(&cluster, "b", |poison| poison["entry"]["summary"]["kind"] == "cross-shard write set");
    restart_all(&mut cluster);
    await_stopped(&cluster, "b", has_state);
    refused(&skip(&cluster, &label, &["--yes"]), &format!("keys: \"{in_b}\". Add --partial"));
    assert!(done(&skip(&cluster, &label, &["--yes", "--partial"])).contains("may have been acknowledged"));
    assert_eq!(values(&cluster), (2, 1));

    let _client = send(&cluster, redis::pipe().atomic().incr(&in_a, 1).set(&in_b, BAD));
    let label = await_stopped(&cluster, "b", |poison| poison["entry"]["summary"]["kind"] == "part of a round");
    restart_all(&mut cluster);
    await_stopped(&cluster, "b", has_state);
    refused(&skip(&cluster, &label, &["--yes"]), "Add --partial");
    done(&skip(&cluster, &label, &["--yes", "--partial"]));
    assert_eq!(values(&cluster), (3, 1));
    cluster.end();
}

#[test]
fn x6_an_interrupted_recovery_leaves_the_old_replicas_sealed_and_can_be_run_again() {
    let mut cluster = with_bug("");
    let _client = send(&cluster, redis::pipe().set(key(B, "old"), BAD));
    let label = await_stopped(&cluster, "b", |_| true);
    restart_all(&mut cluster);
    await_stopped(&cluster, "b", has_state);
    // The upload of the new shard fails, after the seal.
    let obstacle = cluster.data("n1").join("births");
    std::fs::write(&obstacle, "").unwrap();
    refused(&skip(&cluster, &label, &["--yes"]), "no shard was replaced");
    std::fs::remove_file(obstacle).unwrap();

    cluster.failpoint = None;
    restart_all(&mut cluster);
    await_stopped(&cluster, "b", |poison| poison["is_sealed"] == true);
    await_text(&["run `pontoon recover --in-place` again"], || printed(&cluster.run(&["status"])));
    done(&skip(&cluster, &label, &["--yes"]));
    assert_eq!(cluster.connect().get(key(B, "old")), Ok(1));
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn a_panic_in_a_read_or_a_prepare_fails_only_that_request() {
    for (failpoint, memory) in [("panic", ""), ("panic", TINY_MEMORY), ("panic-in-prepare", "")] {
        let cluster = start(memory, &[], |_| format!("{failpoint}:{BAD}"));
        let (mut client, in_a, in_b) = (without_rounds(&cluster), key(A, "old"), key(B, "old"));
        let (error, command) = if failpoint == "panic" {
            (client.hget::<_, _, ()>(key(B, "hash"), BAD).unwrap_err(), "HGET")
        } else {
            redis::pipe().cmd("MULTI").incr(&in_a, 1).getset(&in_b, BAD).exec(&mut client).unwrap();
            (redis::cmd("EXEC").exec(&mut client).unwrap_err(), "GETSET")
        };
        assert!(error.to_string().contains("internal error"), "{error}");
        assert_eq!(redis::pipe().atomic().incr(&in_a, 1).incr(&in_b, 1).query(&mut client), Ok((2, 2)));
        await_text(&["a bug has failed", &format!("most recently {command}")], || printed(&cluster.run(&["status"])));
        assert_eq!(cluster.status()["stopped"], Value::Array(Vec::new()));
        cluster.end();
    }
}
