//! The commands and options that are newer than Redis 7.2, compared with Redis 8.8 and Valkey 9.1. The keys lie in several shards.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{Rng, SeedableRng};

use crate::support::resp::Client;
use crate::support::{Cluster, RedisServer, config_text, free_ports};

/// What each capital letter in a template may stand for.
const CHOICES: [(&str, &[&str]); 11] = [
    ("K", &["a", "b", "c", "d", "list"]),
    ("Z", &["y", "z", "zz", "none"]),
    ("V", &["1", "-7", "12", "2.5", "text", "9223372036854775807", "-9223372036854775808", "inf"]),
    // The first two digests are those of `12`.
    (
        "C",
        &[
            "ifeq V",
            "ifne V",
            "ifdeq 7ECD2E572C949F74",
            "ifdne 7ecd2e572c949f74",
            "ifdeq 0000000000000000",
            "ifeq",
            "if V",
        ],
    ),
    ("E", &["", "", "ex 1000", "px 5000000", "exat 4000000000", "pxat 1", "ex 0", "ex x", "keepttl", "persist"]),
    ("F", &["", "", "", "nx", "xx"]),
    ("B", &["", "byint V", "byint 3", "byfloat V", "byfloat -0.25"]),
    ("L", &["", "", "", "lbound V", "ubound V", "lbound -5", "ubound 10", "saturate", "saturate", "enx"]),
    ("R", &["", "keepref", "delref", "acked", "acked", "acked delref"]),
    ("G", &["g", "h", "h", "nobody"]),
    ("O", &["diff", "diff1", "andor", "one", "and", "or", "xor"]),
];
const TEMPLATES: [&str; 20] = [
    "set K V",
    "set K V C E",
    "set K V F C",
    "set K V C F get",
    "set K V C C",
    "delex K",
    "delex K C",
    "delex K ifdne short",
    "digest K",
    "increx K B L E",
    "increx K L L B L",
    "increx K L B L L E",
    "msetex 2 K V K V F E",
    "msetex 1 K V E F",
    "msetex V K V K",
    "bitop O K K",
    "bitop O K K K K",
    "rpush list x",
    "zunion 3 Z Z Z aggregate count withscores",
    "zinter 2 Z Z weights V 2 aggregate count withscores",
];

fn filled(template: &str, random: &mut StdRng) -> String {
    let word = |word: &str| match CHOICES.iter().find(|(letter, _)| *letter == word) {
        Some((_, choices)) => filled(choices.choose(random).unwrap(), random),
        None => word.to_owned(),
    };
    Vec::from_iter(template.split_whitespace().map(word).filter(|word| !word.is_empty())).join(" ")
}

fn client(cluster: &Cluster) -> Client {
    Client::open(&cluster.proxies[0].address, crate::support::PATIENCE).unwrap()
}

#[test]
fn strings_bits_and_sorted_sets_answer_as_redis_8_does() {
    for (seed, memory) in [(1, ""), (2, "[memory]\nlimit = '1mb'\ndisk = '1gb'\n")] {
        let cluster = Cluster::start_with(1, &(config_text(1, &free_ports(1), &[&[1], &[1], &[1]]) + memory), &[]);
        let (redis, mut random) = (RedisServer::redis_8(&[]), StdRng::seed_from_u64(seed));
        let (mut ours, mut theirs) = (client(&cluster), redis.client());
        let mut compare = |line: &str| assert_eq!(ours.ask(line), theirs.ask(line), "{line}");
        ["zadd y 1 m 2 n", "zadd z 5 n 6 o", "sadd zz m n"].into_iter().for_each(&mut compare);
        for _ in 0..2500 {
            let line = filled(TEMPLATES.choose(&mut random).unwrap(), &mut random);
            compare(&line);
            let key = filled("K", &mut random);
            compare(&format!("get {key}"));
            if random.random_ratio(1, 4) {
                compare(&format!("persist {key}"));
            }
        }
        cluster.end();
    }
}

#[test]
fn stream_entries_are_deleted_as_in_redis_8() {
    let (cluster, redis) = (Cluster::start(1, &[&[1]], &[]), RedisServer::redis_8(&[]));
    let (mut ours, mut theirs, mut random) = (client(&cluster), redis.client(), StdRng::seed_from_u64(1));
    let mut compare = |line: &str| assert_eq!(ours.ask(line), theirs.ask(line), "{line}");
    ["xgroup create x g 0 mkstream", "xgroup create x h 0"].into_iter().for_each(&mut compare);
    for newest in 10..1500 {
        let [one, other] = [(); 2].map(|()| newest - random.random_range(0..10));
        let templates = [
            format!("xadd x R maxlen 8 {newest} f v"),
            format!("xadd x {newest} f v"),
            format!("xadd x {newest} f v"),
            "xreadgroup group G c count 3 streams x >".to_owned(),
            "xreadgroup group G c count 3 streams x >".to_owned(),
            format!("xackdel x G R ids 2 {one} {other}"),
            format!("xack x G {one} {other}"),
            format!("xdelex x ids 2 {one} {other} R"),
            format!("xdelex x R ids V {one}"),
            format!("xtrim x minid {one} R"),
        ];
        compare(&filled(templates.choose(&mut random).unwrap(), &mut random));
        ["xrange x - +", "xpending x g", "xpending x h"].into_iter().for_each(&mut compare);
    }
    cluster.end();
}

#[test]
fn zscan_leaves_out_scores_as_valkey_does() {
    let (cluster, valkey) = (Cluster::start(1, &[&[1]], &[]), RedisServer::valkey(&[]));
    let (mut ours, mut theirs) = (client(&cluster), valkey.client());
    for line in ["zadd z 1 a 2 b", "zscan z 0 noscores", "zscan z 0 match a noscores count 5", "zscan none 0 noscores"]
    {
        assert_eq!(ours.ask(line), theirs.ask(line), "{line}");
    }
    cluster.end();
}
