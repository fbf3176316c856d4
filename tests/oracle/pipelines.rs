//! Random pipelines, sent to Redis and to a running cluster of three shards.
//!
//! A proxy accepts requests long before it sends them, and may split or combine them. These pipelines change the connection's
//! database and protocol in between, which must affect only the later requests.

use rand::prelude::*;
use rand::rngs::StdRng;

use crate::generate::Command;
use crate::support::resp::Client;
use crate::support::{Cluster, LONGEST_DEADLINE, PATIENCE, RedisServer};
use crate::{SERVER_FLAGS, setting, show};

/// `s`, `l`, `h`, `t` and `z` stand for a key of each type, `n` for a number, and `d` for a database.
const READS: &str = "GET s, MGET s s s, EXISTS s s, TYPE s, TTL s, LRANGE l 0 -1, HGETALL h, SINTERCARD 2 t t, ZSCORE z m, \
    ZUNION 2 z z WITHSCORES";
const WRITES: &str = "SET s n, INCR s, MSET s n s n, MSETNX s n s n, DEL s s, RENAME s s, MOVE s d, COPY s s DB d REPLACE, \
    RPUSH l n, LMOVE l l LEFT RIGHT, HSET h f n, SADD t n, ZINCRBY z n m, EVAL return(redis.call('INCR',KEYS[2])) 2 s s, \
    EVAL return(redis.call('INCR',ARGV[1])) 1 s s, SELECT d";
const OTHERS: &str = "SELECT d, SELECT d, SELECT d, SELECT d, HELLO 2, HELLO 3, PING, CLIENT SETNAME n, CLIENT GETNAME, \
    PUBLISH news n, UNWATCH, WATCH unchanged untouched, DBSIZE, SORT l GET s*, SORT l STORE l";
/// The default order limit. Longer pipelines keep their order only at `all`.
const SHORT_REQUESTS_MAX: usize = 4;
/// A connection that has met conflicts avoids rounds and batches for a while, so each is used only briefly.
const PIPELINES_PER_CONNECTION: usize = 20;

fn command(patterns: &str, random: &mut StdRng) -> Command {
    let pattern = patterns.split(", ").choose(random).expect("there are patterns");
    let word = |word| match word {
        "s" | "l" | "h" | "t" | "z" => format!("{word}{}", random.random_range(0..6)),
        "n" => random.random_range(0..10).to_string(),
        "d" => random.random_range(0..3).to_string(),
        literal => literal.to_owned(),
    };
    pattern.split(' ').map(word).map(String::into_bytes).collect()
}

fn transaction(random: &mut StdRng) -> Vec<Command> {
    let only_reads = random.random_bool(0.6);
    let mut commands = vec![command("MULTI", random)];
    for _ in 0..random.random_range(1..=4) {
        let patterns = if only_reads || random.random() { READS } else { WRITES };
        commands.push(command(patterns, random));
    }
    commands.push(command("EXEC", random));
    commands
}

fn pipeline(requests_max: usize, random: &mut StdRng) -> Vec<Command> {
    let mut commands = Vec::new();
    for _ in 0..random.random_range(2..=requests_max) {
        match random.random_range(0..4) {
            0 => commands.extend(transaction(random)),
            1 => commands.push(command(READS, random)),
            2 => commands.push(command(WRITES, random)),
            _ => commands.push(command(OTHERS, random)),
        }
    }
    commands
}

#[test]
fn each_request_of_a_pipeline_keeps_its_database_and_protocol() {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    println!("PONTOON_SEED={seed}");
    let mut random = StdRng::seed_from_u64(seed);
    let server = RedisServer::redis_8(SERVER_FLAGS);
    let mut cluster = Cluster::start(1, &[&[1], &[1], &[1]], &[]);
    cluster.proxies.clear();
    cluster.start_proxy(&[LONGEST_DEADLINE]);
    let mut compared = 0;
    while compared < setting("PONTOON_COMMANDS").unwrap_or(15_000) {
        let mut proxy = Client::open(&cluster.proxies[0].address, PATIENCE).unwrap();
        let mut redis = server.client();
        let mut requests_max = SHORT_REQUESTS_MAX;
        if random.random() {
            assert_eq!(proxy.ask("CLIENT ORDER all"), "+OK");
            requests_max = *[SHORT_REQUESTS_MAX, 20].choose(&mut random).expect("there are sizes");
        }
        for _ in 0..PIPELINES_PER_CONNECTION {
            let commands = pipeline(requests_max, &mut random);
            compare(&commands, &proxy.exchange(&commands), &redis.exchange(&commands));
            compared += commands.len();
        }
    }
    cluster.end();
}

fn compare(commands: &[Command], ours: &[Vec<u8>], theirs: &[Vec<u8>]) {
    for (at, command) in commands.iter().enumerate() {
        // `HELLO` describes the server, so only the type of its reply is the same.
        let is_same = if command[0] == b"HELLO" { ours[at][0] == theirs[at][0] } else { ours[at] == theirs[at] };
        assert!(
            is_same,
            "reply {at} is {} instead of {}, in\n{}",
            ours[at].escape_ascii(),
            theirs[at].escape_ascii(),
            Vec::from_iter(commands.iter().map(|command| show(command))).join("\n")
        );
    }
}
