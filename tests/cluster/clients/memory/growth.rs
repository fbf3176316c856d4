//! The costliest kinds of request, sent to all shards of a node at once, and again and again when it is full.

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE};

const SHARDS: usize = 16;

pub fn node_with(limit: &str) -> Cluster {
    Cluster::start_patient(1, &[&[1][..]; SHARDS], &["--max-memory", limit])
}

fn client_of(cluster: &Cluster) -> Client {
    Client::open(&cluster.proxies[0].address, 4 * PATIENCE).unwrap()
}

/// Sends some lines from each of `clients` at once, with its number for `#`. Returns their last replies.
pub fn from_all(cluster: &Cluster, clients: usize, lines: &[&str]) -> Vec<String> {
    let send = |number: usize, mut client: Client| {
        let mut replies: Vec<_> =
            lines.iter().map(|line| client.ask(&line.replace('#', &number.to_string()))).collect();
        replies.pop().unwrap()
    };
    std::thread::scope(|scope| {
        let connected = (0..clients).map(|number| (number, client_of(cluster)));
        let senders: Vec<_> = connected.map(|(number, client)| scope.spawn(move || send(number, client))).collect();
        senders.into_iter().map(|sender| sender.join().unwrap()).collect()
    })
}

#[test]
fn m7_all_shards_together_overshoot_by_one_request_also_after_a_crash() {
    let mut cluster = node_with("10mb");
    for lines in [
        &["SETRANGE key:# 8000000 x"][..],
        &["MULTI", "SETBIT key:# 64000000 1", "EXEC"],
        &["EVAL return(redis.call('SET',KEYS[1],('x'):rep(8e6))) 1 key:#"],
    ] {
        // `FLUSHALL` returns at its commit point. The memory is free once every shard has applied it, for which a read waits.
        let mut client = client_of(&cluster);
        assert_eq!([client.ask("FLUSHALL"), client.ask("DBSIZE")], ["+OK", ":0"]);
        let replies = from_all(&cluster, 32, lines);
        assert_eq!(replies.iter().filter(|reply| reply.contains("OOM ")).count(), 30, "{lines:?}: {replies:?}");
    }
    cluster.nodes.get_mut("n1").unwrap().kill();
    cluster.start_node("n1");
    cluster.await_health();
    assert_eq!(client_of(&cluster).ask("DBSIZE"), ":2");
    cluster.end();
}

#[test]
fn long_msets_of_short_keys_overshoot_by_one_request() {
    let cluster = node_with("10mb");
    // It has 0.9 MB, and adds 2.9.
    let pairs: String = (0..40_000).map(|number| format!(" {{#}}{number:x} v")).collect();
    let replies = from_all(&cluster, 32, &[&format!("MSET{pairs}")]);
    // Each of two threads may admit the last one.
    assert!((3..=5).contains(&replies.iter().filter(|reply| *reply == "+OK").count()), "{replies:?}");
    cluster.end();
}

#[test]
fn cached_replies_do_not_keep_a_node_full() {
    let cluster = node_with("10mb");
    assert_eq!(from_all(&cluster, 32, &["SETRANGE key:# 99999 x"]), [":100000"; 32]);
    let replies = from_all(&cluster, 32, &["EVAL return(redis.call('GETEX',KEYS[1],'EX',999):rep(20)) 1 key:#"]);
    assert!(replies.iter().all(|reply| reply.len() >= 2_000_000));
    let mut client = client_of(&cluster);
    crate::support::until_true("the idle shards have dropped their replies", || client.ask("SET key 1") == "+OK");
    cluster.end();
}

#[test]
fn a_cache_takes_large_results_in_all_shards() {
    let cluster = node_with("10mb");
    assert_eq!(client_of(&cluster).ask("CONFIG SET maxmemory-policy allkeys-lru"), "+OK");
    assert_eq!(from_all(&cluster, 32, &["SETRANGE key:# 3999999 x"]), [":4000000"; 32]);
    cluster.end();
}

#[test]
fn m8_scripts_that_begin_by_deleting_stop_growing_a_full_node() {
    let cluster = node_with("1mb");
    let mut client = client_of(&cluster);
    assert_eq!(client.ask("SETRANGE large 67108863 x"), ":67108864");
    let script = "redis.call('DEL', KEYS[1]) return redis.call('SETRANGE', KEYS[1], ARGV[1] - 1, 'x')";
    let mut add = |number: usize, bytes| client.ask_words(&["EVAL", script, "1", &number.to_string(), bytes]);
    let stored = (0..200).take_while(|number| add(*number, "50000") == ":50000").count();
    assert!((16..22).contains(&stored), "{stored} values of 56 KiB have fitted in about 1 MiB");
    assert!(add(stored, "1").starts_with("-OOM "));
    assert_eq!(add(0, "45000"), ":45000", "a script may still free memory");
    let across = "redis.call('DEL', KEYS[1]) return redis.call('SET', KEYS[2], 1)";
    crate::support::until_true("scripts across shards are refused too", || {
        client.ask("DEL {d}");
        client.ask_words(&["EVAL", across, "2", "{a}", "{d}"]).starts_with("-OOM ")
    });
    cluster.end();
}
