//! Requests that lock whole shards or many slots: commands over all keys in transactions and scripts, `SORT` with patterns, and large
//! transactions.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::{Connection, FromRedisValue, cmd};

use crate::support::resp::Client;
use crate::support::{Cluster, Stop};

fn ask<T: FromRedisValue>(connection: &mut Connection, line: &str) -> T {
    let words: Vec<&str> = line.split(' ').collect();
    cmd(words[0]).arg(&words[1..]).query(connection).unwrap_or_else(|error| panic!("{line}: {error}"))
}

fn eval<T: FromRedisValue>(connection: &mut Connection, command: &str, script: &str) -> T {
    cmd(command).arg(script).arg(0).query(connection).unwrap_or_else(|error| panic!("{script}: {error}"))
}

#[test]
fn three_shards_have_one_set_of_keys() {
    let cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let client = &mut cluster.connect();
    ask::<()>(client, "MSET w1 30 w2 20 w3 10 n1 one n2 two n3 three");
    ask::<()>(client, "RPUSH list 1 2 3");
    assert_eq!(ask::<Vec<String>>(client, "SORT_RO list BY w* GET n*"), ["three", "two", "one"]);
    let sort = ["list", "BY", "w*", "STORE", "sorted"];
    assert_eq!(redis::pipe().atomic().cmd("SORT").arg(&sort).query::<(i64,)>(client).unwrap(), (3,));
    assert_eq!(
        eval::<Vec<i64>>(client, "EVAL", "return redis.call('sort', 'sorted', 'by', '_', 'get', 'w*')"),
        [10, 20, 30]
    );
    let ((cursor, keys),): ((u64, Vec<String>),) = redis::pipe().atomic().cmd("SCAN").arg(0).query(client).unwrap();
    assert_eq!((cursor, keys.len()), (0, 8));
    assert_eq!(eval::<i64>(client, "EVAL_RO", "return #redis.call('keys', '[nw]*')"), 6);

    counts_are_atomic(&cluster);

    ask::<()>(client, "SELECT 1");
    let script =
        "redis.call('select', 0) redis.call('flushdb') redis.call('set', 'last', 1) return redis.call('dbsize')";
    assert_eq!(eval::<i64>(client, "EVAL", script), 1);
    ask::<()>(client, "SELECT 0");
    for script in
        ["return redis.call('randomkey')", "return (redis.call('randomkey'))", "return redis.pcall('randomkey')"]
    {
        assert_eq!(eval::<String>(client, "EVAL_RO", script), "last");
    }

    let mut tracker = Client::open(&cluster.proxies[0].address, std::time::Duration::from_secs(60)).unwrap();
    ["HELLO 3", "CLIENT TRACKING on", "GET last", "MULTI", "FLUSHALL"].iter().for_each(|line| drop(tracker.ask(line)));
    assert_eq!([tracker.ask("EXEC"), tracker.reply()], ["*1 +OK", ">2 $10 invalidate _"]);
    assert_eq!(tracker.ask("DBSIZE"), ":0", "one flush is one invalidation");

    let mut large = redis::pipe();
    (0..10_000).for_each(|number| _ = large.atomic().set(number, "v").ignore());
    assert_eq!(large.cmd("DBSIZE").query::<(i64,)>(client).unwrap(), (10_000,));
    cluster.end();
}

/// A key that is renamed from shard to shard is counted exactly once.
fn counts_are_atomic(cluster: &Cluster) {
    let (client, renamer, stopped) = (&mut cluster.connect(), &mut cluster.connect(), AtomicBool::new(false));
    ask::<()>(client, "SET token:0 v");
    std::thread::scope(|scope| {
        let _stop = Stop(&stopped);
        scope.spawn(|| {
            for number in (0..).take_while(|_| !stopped.load(Relaxed)) {
                ask::<()>(renamer, &format!("RENAME token:{number} token:{}", number + 1));
            }
        });
        for _ in 0..10 {
            let (size, tokens): (i64, Vec<String>) =
                redis::pipe().atomic().cmd("DBSIZE").keys("token:*").query(client).unwrap();
            assert_eq!((size, tokens.len()), (9, 1));
        }
    });
}
