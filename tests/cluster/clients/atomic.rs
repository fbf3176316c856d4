//! With default flags, pipelines keep their order across shards, and commands over several keys are atomic.

use std::sync::atomic::{AtomicBool, Ordering::Relaxed};

use redis::{Commands, Connection};

use crate::support::{Cluster, LONGEST_DEADLINE, Stop, memcached, until_true};

const ROUNDS: usize = 150;

/// Keys of all three shards.
fn keys() -> Vec<String> {
    Vec::from_iter((0..12).map(|number| format!("key{number}")))
}

fn set_all(connection: &mut Connection, value: &str) -> redis::RedisResult<()> {
    connection.mset(&Vec::from_iter(keys().into_iter().map(|key| (key, value))))
}

/// Runs `observe` while each writer repeats its step on its own connection. A step gets a number that is new.
fn beside(cluster: &Cluster, writers: &[fn(&mut Connection, usize)], observe: impl FnOnce()) {
    let stop = AtomicBool::new(false);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for (first, write) in writers.iter().enumerate() {
            let (mut connection, stop) = (cluster.connect(), &stop);
            let numbers = (first..).step_by(writers.len()).take_while(|_| !stop.load(Relaxed));
            scope.spawn(move || numbers.for_each(|number| write(&mut connection, number)));
        }
        observe();
    });
}

#[test]
fn commands_over_several_shards_are_never_seen_in_part() {
    let mut cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let mut of_memcached = memcached::Client::connect(&memcached::start_proxy(&mut cluster, &[LONGEST_DEADLINE]));
    let mut reader = cluster.connect();
    let set = |connection: &mut Connection, number: usize| set_all(connection, &format!("{number:08}")).unwrap();
    let remove = |connection: &mut Connection, number: usize| match number % 4 {
        0 => redis::cmd("FLUSHDB").exec(connection).unwrap(),
        _ => assert_eq!(connection.del::<_, usize>(keys()).unwrap() % keys().len(), 0),
    };
    beside(&cluster, &[set, set, remove], || {
        for _ in 0..ROUNDS {
            let (values, count): (Vec<Option<String>>, usize) =
                redis::pipe().mget(keys()).exists(keys()).query(&mut reader).unwrap();
            assert!(values.iter().all(|value| *value == values[0]), "{values:?}");
            assert_eq!(count % keys().len(), 0);
            let reply = of_memcached.ask(&format!("get {}", keys().join(" ")));
            let values = Vec::from_iter(reply.split('|').skip(1).step_by(2));
            assert!(values.len() % keys().len() == 0 && values.iter().all(|value| *value == values[0]), "{reply}");
        }
    });
    cluster.end();
}

#[test]
fn reads_that_combine_several_shards_show_one_state() {
    let cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let mut reader = cluster.connect();
    let streams = || Vec::from_iter(keys().iter().map(|key| format!("{key}:stream")));
    let replace = |connection: &mut Connection, number: usize| {
        let mut transaction = redis::pipe();
        for key in keys() {
            transaction.del(&key).sadd(&key, number).cmd("XADD").arg(format!("{key}:stream"));
            transaction.arg(&["MAXLEN", "1", "*", "number"]).arg(number);
        }
        transaction.atomic().exec(connection).unwrap();
        // This makes the reads alternate between meeting a transaction and meeting none.
        (0..number % 20).for_each(|_| _ = connection.exists::<_, bool>("other").unwrap());
    };
    replace(&mut reader, 0);
    beside(&cluster, &[replace], || {
        for _ in 0..ROUNDS {
            assert_eq!(reader.sunion::<_, Vec<usize>>(keys()).unwrap().len(), 1);
            let source = "return #redis.call('SUNION', unpack(KEYS))";
            assert_eq!(redis::cmd("EVAL").arg(source).arg(keys().len()).arg(keys()).query(&mut reader), Ok(1));
            type Entries = Vec<(String, Vec<String>)>;
            let mut read = redis::cmd("XREAD");
            read.arg("STREAMS").arg(streams()).arg(vec![0; keys().len()]);
            let found: Vec<(String, Entries)> = read.query(&mut reader).unwrap();
            assert!(found.iter().all(|(_, entries)| entries[0].1 == found[0].1[0].1), "{found:?}");
        }
    });
    cluster.end();
}

#[test]
fn reads_over_all_keys_show_no_half_of_a_transaction_and_none_starves() {
    let cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let mut reader = cluster.connect();
    redis::cmd("FT.CREATE").arg(&["all", "PREFIX", "1", "key", "SCHEMA", "f", "TAG"]).exec(&mut reader).unwrap();
    let pass = |connection: &mut Connection, number: usize| {
        let keys = keys();
        redis::pipe().atomic().del(&keys).hset(&keys[number % keys.len()], "f", "x").exec(connection).unwrap();
    };
    pass(&mut reader, 0);
    beside(&cluster, &[pass, pass], || {
        for _ in 0..ROUNDS {
            let mut reads = redis::pipe();
            reads.keys("key*").cmd("DBSIZE").cmd("FT.SEARCH").arg(&["all", "@f:{x}", "LIMIT", "0", "0"]);
            let (keys, count, (hits,)): (Vec<String>, usize, (usize,)) = reads.query(&mut reader).unwrap();
            assert_eq!([keys.len(), count, hits], [1; 3], "{keys:?}");
        }
    });
    cluster.end();
}

#[test]
fn a_long_pipeline_takes_effect_in_order() {
    let cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let mut reader = cluster.connect();
    let count_up = |connection: &mut Connection, _: usize| {
        let mut pipeline = redis::pipe();
        keys().iter().for_each(|key| _ = pipeline.incr(key, 1));
        pipeline.exec(connection).unwrap();
    };
    beside(&cluster, &[count_up], || {
        for _ in 0..ROUNDS {
            let mut backwards = redis::pipe();
            keys().iter().rev().for_each(|key| _ = backwards.get(key));
            let counts: Vec<Option<u64>> = backwards.query(&mut reader).unwrap();
            assert!(counts.is_sorted(), "a counter is ahead of the one before it: {counts:?}");
        }
    });
    cluster.end();
}

#[test]
fn a_full_cluster_refuses_a_whole_write_and_takes_removals() {
    let cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let mut client = cluster.connect();
    for removal in [redis::cmd("DEL").arg(keys()).clone(), redis::cmd("FLUSHALL")] {
        redis::cmd("CONFIG").arg(&["SET", "maxmemory", "0"]).exec(&mut client).unwrap();
        until_true("room", || set_all(&mut client, &"x".repeat(200_000)).is_ok());
        redis::cmd("CONFIG").arg(&["SET", "maxmemory", "1mb"]).exec(&mut client).unwrap();
        until_true("a full node", || client.append::<_, _, ()>("probe", "x").is_err());
        assert_eq!(set_all(&mut client, "short").unwrap_err().code(), Some("OOM"));
        removal.exec(&mut client).unwrap();
        assert_eq!(client.exists(keys()), Ok(0));
    }
    cluster.end();
}

#[test]
fn a_command_beyond_the_limits_of_a_coordinator_is_split() {
    let cluster = Cluster::start_patient(1, &[&[1], &[1], &[1]], &[]);
    let (mut client, value) = (cluster.connect(), "x".repeat(1_500_000));
    set_all(&mut client, &value).unwrap();
    let values: Vec<String> = client.mget(keys()).unwrap();
    assert!(values == vec![value; keys().len()]);
    cluster.end();
}
