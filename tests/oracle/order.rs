//! Collections that always stay small, so that their order in Redis is defined and every reply is compared byte for
//! byte.
//!
//! In Redis 7.0 only an `intset` has a defined order, so against that version all members are numbers.

use rand::prelude::*;
use rand::rngs::StdRng;

use crate::compare::Comparison;
use crate::replay::Replay;
use crate::support::RedisServer;
use crate::{BATCH_COMMANDS, describe, setting};

/// `h`, `s` and `z` stand for a key of each type, `f` for a field, `m` for a member of a set, `n` for a number; `+`: one or several.
const COMMANDS: &str = "HSET h f n f n f n, HMSET h f f, HSETNX h f n, HINCRBY h f n, HINCRBYFLOAT h f n, HDEL h f+, COPY h h REPLACE, \
    HGETALL h, HKEYS h, HVALS h, HSCAN h 0, HRANDFIELD h 99, HRANDFIELD h 99 WITHVALUES, \
    SADD s m+, SADD s m+ m+, SADD s m+ m+ m+, SADD s n+, SREM s m+ m+, SMOVE s s m, SPOP s 99, COPY s s REPLACE, \
    SMEMBERS s, SSCAN s 0, SRANDMEMBER s 99, SORT s BY nosort, SORT s BY nosort LIMIT 2 5 DESC, OBJECT ENCODING s, \
    SINTER s+, SUNION s+, SDIFF s+, SINTERSTORE s s+, SUNIONSTORE s s+, SDIFFSTORE s s+, \
    ZADD z n f n f, ZREM z f, ZSCAN z 0, ZUNIONSTORE z 2 s s, ZINTER 2 s z, ZDIFF 2 s z";

fn command(pattern: &str, numbers_only: bool, random: &mut StdRng) -> Vec<Vec<u8>> {
    let mut words = Vec::new();
    for word in pattern.split(' ') {
        for _ in 0..if word.ends_with('+') { random.random_range(1..6) } else { 1 } {
            let word = match word.trim_end_matches('+') {
                kind @ ("h" | "s" | "z") => format!("{kind}{}", random.random_range(0..5)),
                "m" if !numbers_only && random.random_bool(0.3) => format!("m{}", random.random_range(0..6)),
                "m" | "n" => random.random_range(-3..15).to_string(),
                "f" => format!("{:060}", random.random_range(0..80)),
                literal => literal.to_owned(),
            };
            words.push(word.into_bytes());
        }
    }
    words
}

#[test]
fn small_collections_answer_in_the_order_of_redis() {
    let seed = setting("PONTOON_SEED").unwrap_or_else(rand::random);
    let (mut random, patterns) = (StdRng::seed_from_u64(seed), COMMANDS.split(", ").collect::<Vec<_>>());
    let server = RedisServer::start(crate::SERVER_FLAGS);
    let (mut connection, mut replay, mut history) = (server.client_of(2), Replay::new(), Vec::new());
    let numbers_only = Comparison::with(&mut connection).is_7_0;
    while history.len() < setting("PONTOON_COMMANDS").unwrap_or(20_000) {
        let next = |_| command(patterns.choose(&mut random).expect("there are commands"), numbers_only, &mut random);
        let batch: Vec<_> = (0..BATCH_COMMANDS).map(next).collect();
        for (theirs, command) in connection.exchange(&batch).into_iter().zip(batch) {
            let ours = replay.run(&command, false, random.random());
            history.push(command);
            assert!(ours == theirs, "PONTOON_SEED={seed}: {}", describe(&history, &ours, &theirs, false));
        }
    }
}
