//! Commands, transactions, scripts and blocking calls over two shards that share no node, and the locks of an
//! unreachable shard.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use pontoon::protocol::script::registry_slot;
use pontoon::topology::Slot;
use redis::{Connection, FromRedisValue, RedisResult, cmd};

use crate::support::{Cluster, Stop, until};

fn ask<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    cmd(words[0]).arg(&words[1..]).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn keys() -> impl Iterator<Item = String> {
    (0..).map(|number| format!("k{number}"))
}

fn key_of(cluster: &Cluster, shard: &str) -> String {
    keys().find(|key| cluster.shard_of(key) == shard).unwrap()
}

fn transfer(connection: &mut Connection, from: &str, to: &str) -> RedisResult<Option<(i64, i64)>> {
    redis::pipe().atomic().decr(from, 1).incr(to, 1).query(connection)
}

#[test]
fn writes_that_cross_shards_get_both_cures_in_the_log_and_in_status() {
    let cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    let keys = ["a", "b"].map(|shard| key_of(&cluster, shard));
    let client = &mut cluster.connect();
    let hint = || {
        let output = cluster.run(&["status"]);
        assert!(output.status.success());
        let text = String::from_utf8(output.stdout).unwrap();
        text.lines().find(|line| line.starts_with("most writes cross shards")).map(str::to_owned)
    };
    let mut call_often = |source: &str| {
        let mut calls = redis::pipe();
        for _ in 0..150 {
            calls.cmd("EVAL").arg(source).arg(2).arg(&keys);
        }
        calls.exec(client).unwrap();
    };
    call_often("return redis.call('EXISTS', KEYS[1], KEYS[2]) + #redis.call('TIME')");
    assert_eq!(hint(), None, "reads do not count");
    call_often("return redis.call('INCR', KEYS[1]) + redis.call('INCR', KEYS[2])");
    let names_cures = |line: &str| line.contains("whole database") && line.contains("hash tag");
    assert!(hint().is_some_and(|line| line.contains("(150 of ") && names_cures(&line)), "{:?}", hint());
    until("one line for each script", || {
        let log = cluster.log("proxy0");
        let lines = log.lines().filter(|line| line.contains("declares keys in several shards") && names_cures(line));
        if lines.count() == 2 { Ok(()) } else { Err(log) }
    });
    let mut plain = redis::pipe();
    for _ in 0..200 {
        plain.incr(&keys[0], 1);
    }
    plain.exec(client).unwrap();
    assert_eq!(hint(), None);
    cluster.end();
}

#[test]
fn two_shards_are_one_server() {
    let cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    let (a, b) = (key_of(&cluster, "a"), key_of(&cluster, "b"));
    let (client, other) = (&mut cluster.connect(), &mut cluster.connect());
    assert_eq!(transfer(client, &a, &b).unwrap(), Some((-1, 1)));
    ask::<()>(client, &format!("WATCH {a} {b}"));
    assert_eq!(ask::<i64>(other, &format!("INCR {b}")), 2);
    assert_eq!(transfer(client, &a, &b).unwrap(), None);
    let script = "return redis.call('incr', KEYS[1]) + redis.call('incr', ARGV[1])";
    assert_eq!(cmd("EVAL").arg(script).arg(1).arg(&a).arg(&b).query::<i64>(client).unwrap(), 3);
    ask::<()>(client, &format!("EXPIRE {b} 900"));
    ask::<()>(client, &format!("RENAME {b} {a}"));
    assert_eq!(ask::<(Option<i64>, Option<i64>)>(other, &format!("MGET {a} {b}")), (Some(3), None));
    assert!((800..=900).contains(&ask::<i64>(other, &format!("TTL {a}"))));
    ask::<()>(client, &format!("DEL {a}"));

    assert_eq!(ask::<Option<(String, String)>>(client, &format!("BLPOP {a} {b} 0.01")), None);
    let waits = [
        (format!("BLPOP {a} {b} 0"), format!("RPUSH {b} job")),
        (format!("BLMOVE {a} {b} LEFT LEFT 0"), format!("RPUSH {a} job")),
        (format!("XREAD BLOCK 0 STREAMS {{{a}}}s {{{b}}}s $ $"), format!("XADD {{{b}}}s * job 1")),
        // The reader gets every entry that was added while it waited, and not only the last.
        (
            format!("XREAD BLOCK 0 STREAMS {{{a}}}t {{{b}}}t + +"),
            format!("EVAL redis.call('XADD',KEYS[1],1,'job',1)redis.call('XADD',KEYS[1],2,'other',1) 1 {{{b}}}t"),
        ),
    ];
    for (wait, push) in waits {
        std::thread::scope(|scope| {
            let blocked = scope.spawn(|| ask::<redis::Value>(client, &wait));
            until("it listens", || {
                let listeners = |shard| cluster.shard(shard)["clients_blocked"].as_u64();
                (listeners("a") == Some(1)).then_some(()).ok_or_else(String::new)
            });
            ask::<()>(other, &push);
            assert!(format!("{:?}", blocked.join().unwrap()).contains("job"), "{wait}");
        });
        until("nobody listens", || (cluster.shard("a")["clients_blocked"] == 0).then_some(()).ok_or_else(String::new));
    }
    assert_eq!(ask::<Vec<String>>(other, &format!("LRANGE {b} 0 -1")), ["job"]);
    cluster.end();
}

#[test]
fn the_locks_of_a_lost_shard_are_shown_and_ended() {
    let mut cluster = Cluster::start(4, &[&[4], &[1, 2, 3]], &[]);
    let (a, b) = (key_of(&cluster, "a"), key_of(&cluster, "b"));
    let said = |cluster: &Cluster, args: &[&str]| {
        let output = cluster.run(args);
        String::from_utf8([output.stdout, output.stderr].concat()).unwrap()
    };
    assert!(said(&cluster, &["release-locks", "a"]).contains("refused: node n4 leads shard a"));
    assert!(said(&cluster, &["release-locks", "z"]).contains("there is no shard `z`"));
    ask::<()>(&mut cluster.connect(), &format!("SET {b} 0"));
    let stopped = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        for mut client in [cluster.connect(), cluster.connect()] {
            // Without rounds, which have no coordinator.
            ask::<()>(&mut client, "CLIENT ORDER 4");
            let (a, b, stopped) = (&a, &b, &stopped);
            scope.spawn(move || while !stopped.load(Relaxed) && transfer(&mut client, a, b).is_ok() {});
        }
        until("the coordinator stands still with a lock", || {
            cluster.nodes["n4"].signal("STOP");
            // Its silence takes a second to be found.
            cluster.status();
            let status = said(&cluster, &["status"]);
            if status.contains("shard b: 1 slot locked for") {
                assert!(status.contains("by transactions of shard a, which has no leader"), "{status}");
                return Ok(());
            }
            cluster.nodes["n4"].signal("CONT");
            Err(status)
        });
        cluster.nodes.get_mut("n4").unwrap().kill();
        assert!(said(&cluster, &["release-locks", "a", "--yes"]).contains("are down (n4)"));
        assert!(said(&cluster, &["release-locks", "a", "--disks-lost"]).contains("cannot ask for confirmation"));
        let released = said(&cluster, &["release-locks", "a", "--disks-lost", "--yes"]);
        assert!(released.contains("shard b: 1 slot released") && released.contains(&b), "{released}");
        assert!(ask::<i64>(&mut cluster.connect(), &format!("INCR {b}")) > 0);
        cluster.proxies[0].kill();
    });
    ["n1", "n2"].iter().for_each(|node| cluster.nodes.get_mut(*node).unwrap().kill());
    until("a shard that cannot be asked is named", || {
        let released = said(&cluster, &["release-locks", "a", "--disks-lost", "--yes"]);
        released.contains("may still have locks: b").then_some(()).ok_or(released)
    });
    cluster.abandon();
}

#[test]
fn reads_over_several_shards_of_scripts_and_of_waiting_entries_stay_out_of_the_log() {
    let cluster = Cluster::start_patient(3, &[&[1], &[2], &[3]], &[]);
    // The registry's shard is left out, because it logs several entries per second while a script is in use.
    let beside_registry = keys().find(|key| Slot::of_key(key.as_bytes()) == registry_slot()).unwrap();
    let of_registry = cluster.shard_of(&beside_registry);
    let shards: [&str; 2] =
        Vec::from_iter(["a", "b", "c"].into_iter().filter(|it| of_registry != *it)).try_into().unwrap();
    let [a, b] = shards.map(|shard| format!("{{{}}}", key_of(&cluster, shard)));
    let client = &mut cluster.connect();
    for (tag, first) in [(&a, 0), (&b, 10)] {
        for (name, count) in [("short", 20), ("long", 20_000)] {
            cmd("SADD").arg(format!("{tag}{name}")).arg(Vec::from_iter(first..first + count)).exec(client).unwrap();
        }
        cmd("PFADD").arg(format!("{tag}log")).arg(Vec::from_iter(first..first + 20)).exec(client).unwrap();
        ask::<()>(client, &format!("XADD {tag}stream 1-1 f v"));
    }
    let applied = || shards.map(|shard| cluster.shard(shard)["replicas"][0]["applied"].as_u64().unwrap());
    let before = applied();
    const ROUNDS: u64 = 50;
    for _ in 0..ROUNDS {
        assert_eq!(ask::<Vec<u32>>(client, &format!("SINTER {a}short {b}short")).len(), 10);
        for (names, count) in [(["short", "long"], 10), (["long", "short"], 20), (["long", "long"], 19_990)] {
            assert_eq!(ask::<u32>(client, &format!("SINTERCARD 2 {a}{} {b}{}", names[0], names[1])), count);
        }
        assert_eq!(ask::<u32>(client, &format!("PFCOUNT {a}log {b}log")), 30);
        assert_eq!(ask::<Vec<redis::Value>>(client, &format!("XREAD STREAMS {a}stream {b}stream 0 0")).len(), 2);
        assert_eq!(ask::<Vec<redis::Value>>(client, &format!("XREAD BLOCK 0 STREAMS {a}stream 0")).len(), 1);
        for (name, other) in [("EVAL_RO", &b), ("EVAL", &b), ("EVAL", &a)] {
            let source = "return(redis.call('SCARD',KEYS[1])+redis.call('SCARD',KEYS[2]))";
            assert_eq!(ask::<u32>(client, &format!("{name} {source} 2 {a}short {other}long")), 20_020);
        }
    }
    // The shards' clocks take a few entries.
    let logged: u64 = applied().iter().zip(before).map(|(now, before)| now - before).sum();
    assert!(logged < ROUNDS / 2, "{logged} entries");
    for line in [format!("READ.COPY {a}short 100"), format!("READ.HOST x y {a}short")] {
        let words = Vec::from_iter(line.split(' '));
        assert!(cmd(words[0]).arg(&words[1..]).exec(client).unwrap_err().to_string().contains("unknown command"));
    }
    cluster.end();
}
