//! The commands and options that are newer than Redis 7.2, compared with Redis 8.8 and Valkey 9.1. The keys lie in several shards.

use rand::rngs::StdRng;
use rand::seq::IndexedRandom;
use rand::{RngExt, SeedableRng};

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

/// Replaces the idle times of claimed and pending entries, each of which is followed by a count that ends its array.
fn without_idle_times(reply: &str) -> String {
    let lines: Vec<&str> = reply.split(' ').chain([""]).collect();
    let is_idle_time = |at: usize| lines[at].starts_with(':') && lines[at] != ":-1" && lines[at + 1].starts_with(':');
    Vec::from_iter((0..lines.len()).map(|at| if is_idle_time(at) { "idle" } else { lines[at] })).join(" ")
}

#[test]
fn stream_entries_are_released_and_claimed_as_in_redis_8() {
    let (cluster, redis) = (Cluster::start(1, &[&[1]], &[]), RedisServer::redis_8(&[]));
    let (mut ours, mut theirs, mut random) = (client(&cluster), redis.client(), StdRng::seed_from_u64(1));
    let mut compare =
        |line: &str| assert_eq!(without_idle_times(&ours.ask(line)), without_idle_times(&theirs.ask(line)), "{line}");
    ["xread streams x +", "xgroup create x g 0 mkstream", "xread streams x +"].into_iter().for_each(&mut compare);
    for newest in 10..1500 {
        let [one, other] = [(); 2].map(|()| newest - random.random_range(0..10));
        let mode = ["silent", "fail", "fail", "fatal", "never"].choose(&mut random).unwrap();
        let option = ["", "", "", "force", "retrycount 5", "retrycount V", "more"].choose(&mut random).unwrap();
        let templates = [
            format!("xadd x {newest} f v"),
            format!("xadd x {newest} f v"),
            "xreadgroup group g c count 3 streams x >".to_owned(),
            "xreadgroup group g d count 2 claim 3600000 streams x >".to_owned(),
            "xreadgroup group g d claim 3600000 noack streams x >".to_owned(),
            "xreadgroup group g d count 2 claim V streams x 0".to_owned(),
            format!("xnack x g {mode} ids 2 {one} {other} {option}"),
            format!("xnack x g {mode} {option} ids 1 {one}"),
            format!("xnack x G {mode} ids V {one}"),
            format!("xclaim x g e 3600000 {one} {other}"),
            format!("xack x g {one} {other}"),
            format!("xdel x {one}"),
            "xread streams x +".to_owned(),
        ];
        compare(&filled(templates.choose(&mut random).unwrap(), &mut random));
        ["xpending x g - + 1000", "xpending x g"].into_iter().for_each(&mut compare);
    }
    // A dump has no entries without a consumer, and must still load.
    let mut source = cluster.connect();
    let payload: Vec<u8> = redis::cmd("DUMP").arg("x").query(&mut source).unwrap();
    theirs.exchange(&[vec![b"RESTORE".to_vec(), b"copy".to_vec(), b"0".to_vec(), payload]]);
    let count =
        |client: &mut Client, key: &str| client.ask(&format!("xpending {key} g")).split(' ').nth(1).map(str::to_owned);
    assert_eq!(count(&mut theirs, "copy"), count(&mut ours, "x"));
    cluster.end();
}

#[test]
fn idempotent_producers_add_what_they_add_in_redis_8() {
    let (cluster, redis) = (Cluster::start(1, &[&[1]], &[]), RedisServer::redis_8(&[]));
    let (mut ours, mut theirs, mut random) = (client(&cluster), redis.client(), StdRng::seed_from_u64(1));
    // IDs from the far future depend on no clock.
    let mut compare = |line: &str| {
        let [ours, theirs] = [&mut ours, &mut theirs].map(|client| client.ask(line));
        let from = |reply: &str| reply.find("last-generated-id").unwrap_or(0);
        assert_eq!(ours[from(&ours)..], theirs[from(&theirs)..], "{line}");
    };
    ["xcfgset x idmp-maxsize 3", "xadd x 9999999999999-0 f v", "xcfgset x idmp-maxsize 3"]
        .into_iter()
        .for_each(&mut compare);
    let templates = [
        "xadd x idmp G K * f v",
        "xadd x idmp G K * f v",
        "xadd x maxlen 20 idmp G K * f v",
        "xadd x idmpauto G * G 1 G 1",
        "xadd x idmpauto G * f K",
        "xadd x idmp G K V f v",
        "xadd x idmp G K idmpauto G * f v",
        "xidmprecord x G K 9999999999999-3",
        "xcfgset x idmp-maxsize V",
        "xcfgset x idmp-maxsize 3 idmp-duration 100",
        "xcfgset x G 3",
    ];
    for _ in 0..1500 {
        compare(&filled(templates.choose(&mut random).unwrap(), &mut random));
        compare("xinfo stream x");
    }
    cluster.end();
}

#[test]
fn polygons_hold_what_they_hold_in_valkey() {
    let (cluster, valkey) = (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::valkey(&[]));
    let (mut ours, mut theirs, mut random) = (client(&cluster), valkey.client(), StdRng::seed_from_u64(1));
    let mut compare = |line: &str| assert_eq!(ours.ask(line), theirs.ask(line), "{line}");
    let mut point = || format!("{:.3} {:.3}", random.random_range(8.0..14.0), random.random_range(47.0..54.0));
    (0..300).for_each(|number| compare(&format!("geoadd g {} m{number}", point())));
    for count in (3..9).cycle().take(120) {
        let polygon = format!("bypolygon {count} {}", Vec::from_iter((0..count).map(|_| point())).join(" "));
        compare(&format!("geosearch g {polygon} asc withdist"));
        compare(&format!("geosearchstore t g {polygon} count 5"));
        compare("zrange t 0 -1");
    }
    for wrong in ["2 0 0 1 1", "3 0 0 1 1", "x 0 0 1 1", "3 0 0 1 1 400 0", "3 0 0 1 1 2 0 fromlonlat 1 1"] {
        compare(&format!("geosearch g bypolygon {wrong}"));
    }
    cluster.end();
}

#[test]
fn scripts_client_filters_and_command_logs_answer_as_valkey_does() {
    let (cluster, valkey) = (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::valkey(&[]));
    let mut clients = [client(&cluster), valkey.client()];
    let mut compare = |words: &[&str], shown: fn(String) -> String| {
        let [ours, theirs] = clients.each_mut().map(|client| shown(client.ask_words(words)));
        assert_eq!(ours, theirs, "{words:?}");
    };
    let library = "#!lua name=l\nserver.register_function('f', function(keys) return server.call('incr', keys[1]) end)";
    let sha = "e0e1f9fabfc9d4800c877a703b823ac0578ff8db";
    for words in [
        &["eval", "return {tostring(server == redis), server.call('incr', 'a'), server.call('incr', 'b')}", "0"][..],
        &["function", "load", library],
        &["fcall", "f", "1", "a"],
        &["script", "show", sha],
        &["script", "show", "x"],
        &["script", "load", "return 1"],
        &["script", "show", sha],
        &["client", "setname", "me"],
        &["client", "setinfo", "lib-name", "lib"],
    ] {
        compare(words, |reply| reply);
    }
    let filters = "name me, name other, not-name me, name me lib-name lib, name me not-lib-name lib, name me lib-ver 1, \
        name me db 0, name me not-db 0, db 99, name me flags N, name me not-flags N, flags q, name me ip 127.0.0.1, not-ip 127.0.0.1, \
        name me skipme yes, name me type normal, type primary, name me not-type pubsub, maxage 9999, maxage 0, idle 9999, idle x, \
        capa r, name me not-capa r, capa z, name me user default, not-user default, user no, name me not-id 99999, not-maxage 1, name";
    for filter in filters.split(", ") {
        let words = Vec::from_iter(["client", "list"].into_iter().chain(filter.split(' ')));
        compare(&words, |reply| if reply.starts_with('-') { reply } else { reply.contains("name=me").to_string() });
    }
    let large = "x".repeat(3000);
    compare(
        &["config", "set", "commandlog-request-larger-than", "2000", "commandlog-reply-larger-than", "2000"],
        |it| it,
    );
    [&["set", "k", &large][..], &["get", "k"], &["echo", &large]].into_iter().for_each(|words| compare(words, |it| it));
    for line in
        ["len large-request", "len large-reply", "get 1 x", "get -2 slow", "reset large-request", "len large-request"]
    {
        compare(&Vec::from_iter(["commandlog"].into_iter().chain(line.split(' '))), |reply| reply);
    }
    // The entries without their times and addresses.
    compare(&["commandlog", "get", "-1", "large-reply"], |reply| {
        Vec::from_iter(reply.split(' ').filter(|word| !word.starts_with(['$', '1']) && !word.starts_with(":1")))
            .join(" ")
    });
    cluster.end();
}

#[test]
fn scripts_have_the_lua_of_redis_8() {
    let (cluster, redis) = (Cluster::start(1, &[&[1], &[1]], &[]), RedisServer::redis_8(&[]));
    let (mut ours, mut theirs) = (client(&cluster), redis.client());
    let json = [
        "return cjson.encode(cjson.decode('{\"a\":[[],{},[1,[]]]}'))",
        "local a = cjson.decode('[1,2]') a.x = 1 a[100] = 1 return cjson.encode(a)",
        "local a = cjson.decode('[]') setmetatable(a, nil) return cjson.encode(a)",
        "return {pcall(function() getmetatable(cjson.decode('[]')).x = 1 end) and 1 or 0}",
        "return {getmetatable(cjson.decode('[]')).__is_cjson_array, getmetatable(cjson.decode('{}'))}",
        "return cjson.encode(setmetatable({}, {__is_cjson_array = false}))",
        "return cjson.encode(setmetatable({a = 1}, setmetatable({}, {__index = {__is_cjson_array = 1}})))",
        "local own = cjson.new() return {tostring(own.decode_array_with_array_mt()), own.encode(own.decode('[]'))}",
        "cjson.decode_array_with_array_mt('off') return cjson.encode(cjson.decode('[]'))",
        "local start = os.clock() for i = 1, 10000 do end return {type(start), os.clock() > start and 1, os.time}",
    ];
    let mut compare = |words: &[&str]| assert_eq!(ours.ask_words(words), theirs.ask_words(words), "{words:?}");
    json.iter().for_each(|code| compare(&["eval", &format!("cjson.decode_array_with_array_mt(true) {code}"), "0"]));
    let calls = [
        "'blpop', a, b, 0",
        "'brpop', b, a, 0.5",
        "'blpop', a, -1",
        "'blmove', a, b, 'left', 'right', 0",
        "'brpoplpush', b, a, 0",
        "'bzpopmin', a .. 'z', b .. 'z', 0",
        "'bzpopmax', b .. 'z', 0",
        "'xread', 'block', 0, 'streams', a .. 'x', b .. 'x', 0, 0",
        "'xread', 'block', 0, 'streams', b .. 'x', '$'",
        "'xreadgroup', 'group', 'g', 'c', 'block', 0, 'streams', b .. 'x', '>'",
        "'wait', 0, 0",
        "'waitaof', 0, 0, 0",
    ];
    // The second pair of keys is in two shards.
    for [a, b] in [["{t}a", "{t}b"], ["{a}", "{b}"]] {
        for line in ["rpush A 1 2 3", "rpush B 4", "zadd Bz 1 m 2 n", "xadd Bx 1 f v", "xgroup create Bx g 0"] {
            compare(&Vec::from_iter(line.replace('A', a).replace('B', b).split(' ')));
        }
        for call in calls.iter().cycle().take(4 * calls.len()) {
            let code = format!("local a, b = KEYS[1], KEYS[2] local r = redis.pcall({call}) return {{type(r), r}}");
            compare(&["eval", &code, "2", a, b]);
        }
    }
    cluster.end();
}

#[test]
fn options_may_follow_the_fields_of_a_hash() {
    let (cluster, redis) = (Cluster::start(1, &[&[1]], &[]), RedisServer::redis_8(&[]));
    let (mut ours, mut theirs) = (client(&cluster), redis.client());
    for line in [
        "hsetex h fields 3 a 1 b 2 nx 3 fnx",
        "hsetex h fields 1 a 5 fnx exat 4000000000",
        "hsetex h fxx fields 1 a 6 exat 4000000000",
        "hsetex h fields 1 a 7 keepttl",
        "hexpireat h 4100000000 fields 2 a b nx",
        "hexpireat h 4200000000 fields 2 a nx",
        "hpexpireat h 4150000000000 fields 2 a b gt",
        "hgetex h fields 1 a persist",
        "hgetex h fields 2 nx none exat 4300000000",
    ] {
        for line in [line, "hexpiretime h fields 3 a b nx", "hmget h a b nx"] {
            assert_eq!(ours.ask(line), theirs.ask(line), "{line}");
        }
    }
    for wrong in ["hexpire h 9 nx fields 1 a xx", "hgetex h fields 1 a ex", "hsetex h fnx fields 1 a 1 fxx"] {
        assert!(ours.ask(wrong).starts_with("-ERR") && theirs.ask(wrong).starts_with("-ERR"), "{wrong}");
    }
    cluster.end();
}
