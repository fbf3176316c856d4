//! Queues of tasks through proxies: waiting, schedules, failovers, moves, and what operators see.

use std::collections::BTreeSet;
use std::io::{Read, Write};
use std::time::{Duration, Instant};

use redis::{Connection, FromRedisValue, cmd};

use crate::support::{Cluster, config_text, free_ports, until, until_bulk};

/// Queue, id, token, data, tries, due.
type Taken = Vec<(String, String, u64, String, u64, u64)>;

fn ask<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    cmd(words[0]).arg(&words[1..]).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn workers_wait_for_what_comes_due_and_keep_their_leases() {
    let ports = free_ports(4);
    let mut cluster = Cluster::start_with(3, &config_text(1, &ports[..3], &[&[1, 2, 3]]), &[]);
    let (worker, other) = (&mut cluster.connect(), &mut cluster.connect());
    assert_eq!(ask::<redis::Value>(worker, "TASK.TAKE mail BLOCK 10"), redis::Value::Array(Vec::new()));
    let began = Instant::now();
    ask::<String>(other, "TASK.PUT mail later DELAY 300");
    let (_, id, token, data, ..) = ask::<Taken>(worker, "TASK.TAKE mail LEASE 600000 BLOCK 0").remove(0);
    assert!(data == "later" && began.elapsed() >= Duration::from_millis(290));

    let mut put = cmd("TASK.PUT");
    put.arg(&["nightly", "x", "ID", "report", "CRON", "0 2 * * *", "TZ"]);
    assert!(put.clone().arg("Europe/Nowhere").exec(other).unwrap_err().to_string().contains("unknown time zone"));
    put.arg("Asia/Kolkata").exec(other).unwrap();
    let due = until("it is planned", || {
        let (_, listed): (String, Vec<(String, u64)>) = ask(other, "TASK.LIST nightly later 0");
        listed.first().map(|(_, due)| *due).ok_or_else(String::new)
    });
    assert_eq!(due % 86_400_000, 20 * 3_600_000 + 30 * 60_000);

    let script = "redis.call('task.put', KEYS[1], 'x') return #redis.call('task.take', KEYS[1], 'BLOCK', 0)";
    assert_eq!(cmd("EVAL").arg(script).arg(1).arg("a \"queue\"").query::<u64>(other).unwrap(), 1);

    // The lease and its token outlive the leader, and moves of the slot.
    let leader = cluster.leader("a");
    cluster.nodes.get_mut(&leader).unwrap().kill();
    assert_eq!(ask::<Taken>(other, "TASK.TAKE mail"), []);
    cluster.nodes.remove(&leader);
    cluster.start_node_with(&leader, &format!("--admin-listen=127.0.0.1:{}", ports[3]));
    let moved = config_text(2, &ports[..3], &[&[1, 2, 3]]).replace("name = \"a\"\n", "name = \"a\"\nweight = 0\n");
    std::fs::write(cluster.config(), format!("{moved}[[shard]]\nname = \"b\"\nnodes = [\"{leader}\"]\n")).unwrap();
    ask::<String>(other, "TASK.PUT mail next");
    until_bulk("all slots have moved", || {
        let status = cluster.status();
        (status["shards"][1]["slots"] == 16384).then_some(()).ok_or_else(|| status.to_string())
    });
    let mail = &cluster.status()["queues"][0];
    assert_eq!((mail["name"].as_str(), &mail["waiting"], &mail["taken"]), (Some("mail"), &1.into(), &1.into()));
    until("the metrics have it", || {
        let (mut admin, mut text) = (std::net::TcpStream::connect(("127.0.0.1", ports[3])).unwrap(), String::new());
        admin.write_all(b"GET /metrics HTTP/1.0\r\n\r\n").and_then(|()| admin.read_to_string(&mut text)).unwrap();
        let line = r#"pontoon_queue_tasks_taken{queue="a \\\"queue\\\"",database="0"} 1"#;
        text.contains(line).then_some(()).ok_or(text)
    });
    assert_eq!(ask::<Taken>(other, "TASK.TAKE mail COUNT 9").len(), 1);
    assert_eq!(ask::<u64>(worker, &format!("TASK.ACK mail {id} {token}")), 1);
    cluster.end();
}

#[test]
fn attached_tasks_are_freed_when_their_connection_closes() {
    let mut cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    cluster.start_proxy(&[]);
    let connect = |proxy: usize, database: u8| {
        let mut connection = cluster.connect_to(proxy);
        ask::<()>(&mut connection, &format!("SELECT {database}"));
        connection
    };
    for (database, queue, block) in [(0, "q#8", ""), (0, "q#8", " BLOCK 0"), (1, "q", " BLOCK 0"), (0, "q", "")] {
        let other = &mut connect(1, database);
        for number in 0..12 {
            ask::<()>(other, &format!("TASK.PUT {queue} x ID n{number}"));
        }
        let mut worker = connect(0, database);
        let mut take = |attached: &str| {
            ask::<Taken>(&mut worker, &format!("TASK.TAKE {queue} LEASE 3600000 ATTACHED {attached}{block}")).remove(0)
        };
        let loose = take("no");
        let mut attached = Vec::from_iter((1..12).map(|_| take("yes")));
        let (_, done, token, ..) = attached.remove(0);
        assert_eq!(ask::<u64>(&mut worker, &format!("TASK.ACK {queue} {done} {token}")), 1);
        // The proxy does not see this report, and its command at the disconnect must not end the next worker's lease.
        let (_, passed, token, ..) = attached.remove(0);
        assert_eq!(ask::<u64>(other, &format!("TASK.RELEASE {queue} {passed} {token}")), 1);
        assert_eq!(ask::<Taken>(other, &format!("TASK.TAKE {queue} LEASE 3600000"))[0].1, passed);

        drop(worker);
        let line = format!("TASK.TAKE {queue} LEASE 3600000 BLOCK 0");
        let freed = Vec::from_iter(attached.iter().map(|_| ask::<Taken>(other, &line).remove(0)));
        assert!(freed.iter().all(|(.., tries, _)| *tries == 2), "a disconnect uses up a try: {freed:?}");
        let ids = |tasks: &Taken| BTreeSet::from_iter(tasks.iter().map(|task| task.1.clone()));
        assert_eq!(ids(&freed), ids(&attached));
        assert_eq!(ask::<Taken>(other, &format!("TASK.TAKE {queue} BLOCK 100")), [], "{loose:?} and {passed} stay");
        ask::<()>(other, "FLUSHDB");
    }

    // A report that is refused leaves its task attached.
    let other = &mut connect(1, 0);
    let mut worker = connect(0, 0);
    ask::<()>(other, "TASK.PUT q x ID n");
    let token = ask::<Taken>(&mut worker, "TASK.TAKE q LEASE 3600000 ATTACHED yes")[0].2;
    cmd("TASK.FAIL").arg(&["q", "n", &token.to_string(), "DELAY", "soon"]).exec(&mut worker).unwrap_err();
    cmd("TASK.ACK").arg(&["q", "n", &token.to_string(), "extra"]).exec(&mut worker).unwrap_err();
    drop(worker);
    let token = ask::<Taken>(other, "TASK.TAKE q LEASE 3600000 BLOCK 0")[0].2;
    ask::<()>(other, &format!("TASK.RELEASE q n {token}"));

    // A connection is reset, because of an unread reply, while its take is in flight.
    for (tries, behind) in [(1, ""), (2, "BLPOP list 0\r\n")] {
        let mut socket = std::net::TcpStream::connect(&cluster.proxies[0].address).unwrap();
        for node in cluster.nodes.values() {
            node.signal("STOP");
        }
        socket.write_all(format!("PING\r\nTASK.TAKE q LEASE 3600000 ATTACHED yes\r\n{behind}").as_bytes()).unwrap();
        socket.peek(&mut [0]).unwrap();
        drop(socket);
        for node in cluster.nodes.values() {
            node.signal("CONT");
        }
        until("the task has been taken and freed", || {
            let info: redis::Value = ask(other, "TASK.INFO q n");
            let info: std::collections::BTreeMap<String, redis::Value> = redis::from_redis_value(info).unwrap();
            let is_freed = info["tries"] == redis::Value::Int(tries) && ask::<u64>(other, "TASK.READY q") == 1;
            if is_freed { Ok(()) } else { Err(format!("{info:?}")) }
        });
    }
    ask::<()>(other, "DEL q");

    // The lease covers a dead proxy.
    let mut worker = connect(0, 0);
    ask::<()>(other, "TASK.PUT q x");
    assert_eq!(ask::<Taken>(&mut worker, "TASK.TAKE q LEASE 500 ATTACHED yes").len(), 1);
    cluster.proxies.remove(0).kill();
    assert_eq!(ask::<Taken>(other, "TASK.TAKE q BLOCK 0").len(), 1);

    let error = cmd("TASK.TAKE").arg(&["q", "ATTACHED"]).exec(other).unwrap_err();
    assert!(error.to_string().contains("yes or no"), "{error}");
    ask::<()>(other, "MULTI");
    let error = cmd("TASK.TAKE").arg(&["q", "ATTACHED", "yes"]).exec(other).unwrap_err();
    assert!(error.to_string().contains("outside MULTI"), "{error}");
    cluster.end();
}

#[test]
fn a_queue_with_parts_lies_in_all_shards_and_is_one_to_its_clients() {
    let cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    let (worker, other) = (&mut cluster.connect(), &mut cluster.connect());
    ask::<()>(other, "TASK.SET q#8 TRIES 1");
    let mut ids: Vec<String> = (0..40)
        .map(|it| {
            ask(other, &format!("TASK.PUT q#8 {it}{}", if it % 2 == 0 { format!(" ID n{it}") } else { String::new() }))
        })
        .collect();
    assert!(["a", "b"].iter().all(|shard| cluster.shard(shard)["types"]["queue"]["keys"].as_u64() > Some(0)));
    assert_eq!(ask::<Vec<u64>>(other, &format!("TASK.GET q#8 {}", ids.join(" "))), Vec::from_iter(0..40));
    let info: std::collections::BTreeMap<String, u64> = ask(other, "TASK.INFO q#8");
    assert_eq!(
        (info["tasks"], info["ready"], info["tries"], &cluster.status()["queues"][0]["waiting"]),
        (40, 40, 1, &40.into())
    );
    let (mut cursor, mut listed) = (String::new(), 0);
    while cursor != "0" {
        let page: (String, Vec<(String, u64)>) = ask(other, &format!("TASK.LIST q#8 ready {cursor:0>1} COUNT 3"));
        (cursor, listed) = (page.0, listed + page.1.len());
    }
    let (first,): (Taken,) = redis::pipe().atomic().cmd("TASK.TAKE").arg("q#8").query(worker).unwrap();
    let rest = std::iter::from_fn(|| Some(ask::<Taken>(worker, "TASK.TAKE q#8 COUNT 4")).filter(|it| !it.is_empty()));
    let taken: Taken = first.into_iter().chain(rest.flatten()).collect();
    assert!(listed == 40 && taken.len() == 40 && taken.iter().all(|task| task.0 == "q#8"));
    ids.retain(|id| taken.iter().all(|task| task.1 != *id));
    let claims: Vec<String> = taken.iter().map(|task| format!("{} {}", task.1, task.2)).collect();
    let with_bad_token = format!("{} other x", claims.join(" "));
    let refused = cmd("TASK.ACK").arg("q#8").arg(Vec::from_iter(with_bad_token.split(' '))).exec(worker).unwrap_err();
    assert_eq!(refused.detail(), Some("value is not an integer or out of range"), "and no part has changed");
    assert_eq!((ids.len(), ask::<u64>(worker, &format!("TASK.ACK q#8 {}", claims.join(" ")))), (0, 40));

    cmd("EVAL").arg("return redis.call('task.put', 'q#8', 'later', 'DELAY', 300)").arg(0).exec(other).unwrap();
    assert_eq!(ask::<Taken>(worker, "TASK.TAKE q#8 BLOCK 0")[0].3, "later");
    assert_eq!(ask::<Taken>(worker, "TASK.TAKE q#8 BLOCK 20"), []);

    // A lock goes on to who waits when its holder is silent.
    let first: u64 = ask(other, "GROUP.JOIN lock one 300 MAX 1");
    assert!(ask::<u64>(worker, "GROUP.JOIN lock two 60000 MAX 1 BLOCK 0") > first);
    assert_eq!(ask::<Option<u64>>(other, "GROUP.JOIN lock one 300 MAX 1 BLOCK 10"), None);
    assert!(ask::<u64>(other, &format!("GROUP.WAIT lock {first} 0")) > first);
    cluster.end();
}

#[test]
fn a_replica_that_is_cut_off_hands_out_what_runs_out_and_its_results_are_merged() {
    let mut cluster = Cluster::start(3, &[&[1, 2, 3]], &[]);
    let worker = &mut cluster.connect();
    ask::<()>(worker, "TASK.SET tokens ORPHAN yes");
    ask::<()>(worker, "TASK.PUT tokens old ID alice DEADLINE 5");
    ask::<()>(worker, "TASK.PUT tokens old ID bob DEADLINE 6");
    cluster.await_health();
    ["n2", "n3"].iter().for_each(|node| cluster.nodes.get_mut(*node).unwrap().kill());
    let taken: Taken = ask(worker, "TASK.TAKE tokens COUNT 9 BLOCK 0");
    assert_eq!(Vec::from_iter(taken.iter().map(|task| &task.1)), ["alice", "bob"]);
    assert_eq!(ask::<Taken>(worker, "TASK.TAKE tokens"), []);
    let release = |task: usize| {
        format!("TASK.RELEASE tokens {} {} DEADLINE 9999999999999 DATA new", taken[task].1, taken[task].2)
    };
    assert_eq!(ask::<u64>(worker, &release(0)), 1);
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node("n1");
    assert_eq!(ask::<Vec<String>>(worker, "TASK.GET tokens alice bob"), ["new", "old"]);

    ["n2", "n3"].iter().for_each(|node| cluster.start_node(node));
    until("the node has nothing left to offer", || {
        let left = std::fs::read_dir(cluster.data("n1").join("orphans")).unwrap().count();
        (left == 0).then_some(()).ok_or_else(String::new)
    });
    assert_eq!(ask::<u64>(worker, &release(1)), 1, "a worker that comes late");
    cluster.nodes.get_mut("n1").unwrap().kill();
    assert_eq!(ask::<Vec<String>>(worker, "TASK.GET tokens alice bob"), ["new", "new"]);
    cluster.end();
}
