//! Scripts and functions: in order, once, and known to every proxy whatever happens to the nodes.

use std::io::{BufRead, BufReader, Write};
use std::net::TcpStream;
use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};

use pontoon::protocol::script::Sha;
use pontoon::random::Random;
use redis::cmd;

use crate::support::{Cluster, PATIENCE, Stop, config_text, connect, free_ports, until};

const ALL: &[usize] = &[1, 2, 3];
const INCR: &str = "return redis.call('incr', KEYS[1])";
const GET: &str = "return tonumber(redis.call('get', KEYS[1]))";

/// A script that is too long to be sent with each call, and its SHA.
fn long(source: &str) -> (String, String) {
    let source = format!("{source} --{}", "x".repeat(1000));
    let sha = String::from_utf8(Sha::of(source.as_bytes()).hex().into()).unwrap();
    (source, sha)
}

fn library(body: &str) -> String {
    long(&format!("#!lua name=lib\nredis.register_function('f', function(KEYS) {body} end)")).0
}

/// Sends all requests in one packet. Beside each is how the lines of its reply begin, with `|` between them.
#[track_caller]
fn talk(address: &str, conversation: &[(&[&str], &str)]) {
    let mut socket = TcpStream::connect(address).unwrap();
    socket.set_read_timeout(Some(PATIENCE)).unwrap();
    let packed = conversation.iter().flat_map(|(words, _)| cmd(words[0]).arg(&words[1..]).get_packed_command());
    socket.write_all(&packed.collect::<Vec<u8>>()).unwrap();
    let mut lines = BufReader::new(socket).lines();
    for (at, (words, reply)) in conversation.iter().enumerate() {
        for expected in reply.split('|') {
            let line = lines.next().unwrap().unwrap();
            assert!(line.starts_with(expected), "request {at}, {:.80}: {line}, not {expected}", words.join(" "));
        }
    }
}

#[test]
fn a_conversation_in_one_packet_takes_effect_in_its_order() {
    let cluster = Cluster::start(3, &[ALL], &[]);
    let node = &cluster.nodes[&cluster.leader("a")].address;
    for address in [&cluster.proxies[0].address, node] {
        let [(incr, incr_sha), (get, get_sha), (queued, queued_sha)] =
            [INCR, GET, "return redis.call('incrby', KEYS[1], 10)"]
                .map(|source| long(&format!("{source} --{address}")));
        talk(
            address,
            &[
                (&["SET", "k", "0"], "+OK"),
                (&["EVALSHA", &incr_sha, "1", "k"], "-NOSCRIPT"),
                (&["SCRIPT", "LOAD", &incr], "$40|"),
                (&["SCRIPT", "LOAD", &get], "$40|"),
                (&["EVALSHA", &incr_sha, "1", "k"], ":1"),
                (&["INCR", "k"], ":2"),
                (&["EVALSHA_RO", &get_sha, "1", "k"], ":2"),
                (&["INCR", "k"], ":3"),
                (&["FUNCTION", "LOAD", &library(INCR)], "$3|lib"),
                (&["FCALL", "F", "1", "k"], ":4"),
                (&["MULTI"], "+OK"),
                (&["SCRIPT", "LOAD", &queued], "+QUEUED"),
                (&["EVALSHA", &queued_sha, "1", "k"], "+QUEUED"),
                (&["EVAL", "syntax error", "0"], "+QUEUED"),
                (&["EVALSHA", &queued_sha, "1", "k"], "+QUEUED"),
                (&["FCALL", "f", "1", "k"], "+QUEUED"),
                (&["FUNCTION", "FLUSH"], "+QUEUED"),
                (&["EXEC"], "*6|$40||:14|-ERR Error compiling|:24|:25|+OK"),
                (&["FCALL", "f", "1", "k"], "-ERR Function not found"),
                (&["SCRIPT", "FLUSH"], "+OK"),
                (&["EVAL", &get, "1", "k"], ":25"),
                (&["SCRIPT", "EXISTS", &incr_sha, &get_sha], "*2|:0|:1"),
            ],
        );
    }
    talk(node, &[(&["CONFIG", "SET", "maxmemory", "1"], "+OK")]);
    talk(&cluster.proxies[0].address, &[(&["EVAL", INCR, "1", "k"], "-OOM"), (&["EVAL", GET, "1", "k"], ":25")]);
    cluster.end();
}

#[test]
fn scripts_find_their_shard_and_do_without_the_other() {
    let mut cluster = Cluster::start(2, &[&[1], &[2]], &[]);
    cluster.start_proxy(&[]);
    let [first, second] = [0, 1].map(|at| cluster.proxies[at].address.clone());
    let keys: Vec<String> = (0..16).map(|number| format!("k{number}")).collect();
    let (keyless, of_all) = ("return redis.call('incr', ARGV[1])", "for i = 0, 15 do redis.call('incr', 'k' .. i) end");
    for key in &keys {
        talk(
            &first,
            &[
                (&["SET", key, "1"], "+OK"),
                (&["EVAL", keyless, "0", key], ":2"),
                (&["EVAL", of_all, "1", key], "$-1"),
                (&["GET", key], "$1|3"),
            ],
        );
    }
    keys.iter().for_each(|key| talk(&first, &[(&["SET", key, "3"], "+OK")]));
    // The reply waits for the registry, and that must not keep the script from being run again under locks.
    for key in &keys {
        let source = format!("return redis.call('get', ARGV[1] .. '{}')", &key[1..]);
        talk(&first, &[(&["EVAL_RO", &source, "1", "k0", "k"], "$1|3")]);
    }
    talk(&first, &[(&["SELECT", "1"], "+OK"), (&["EVAL", of_all, "0"], "$-1"), (&["DBSIZE"], ":16")]);

    // What one proxy changes, another one hears of.
    let ((get, sha), mut other) = (long(GET), connect(&second));
    talk(&first, &[(&["SCRIPT", "LOAD", &get], "$40|"), (&["FUNCTION", "LOAD", &library("return 1")], "$3|lib")]);
    talk(&second, &[(&["EVALSHA_RO", &sha, "1", "k0"], ":3"), (&["FCALL", "f", "0"], ":1")]);
    let dump: Vec<u8> = cmd("FUNCTION").arg("DUMP").query(&mut other).unwrap();
    talk(&first, &[(&["SCRIPT", "FLUSH"], "+OK"), (&["FUNCTION", "LOAD", "REPLACE", &library("return 2")], "$3|lib")]);
    until("the new library", || match cmd("FCALL").arg("f").arg(0).query(&mut other) {
        Ok(2) => Ok(()),
        seen => Err(format!("{seen:?}")),
    });
    cmd("FUNCTION").arg("RESTORE").arg(dump).arg("REPLACE").exec(&mut other).unwrap();
    talk(&second, &[(&["EVALSHA", &sha, "1", "k0"], "-NOSCRIPT"), (&["FCALL", "f", "0"], ":1")]);

    // The first proxy has not heard from the registry since its flush, and cannot now.
    let is_of_a = |key: &str| cluster.shard_of(key) == "a";
    let has_registry = is_of_a("db16");
    let key = keys.iter().find(|key| is_of_a(key) != has_registry).unwrap();
    cluster.nodes.get_mut(if has_registry { "n1" } else { "n2" }).unwrap().kill();
    talk(&first, &[(&["EVAL", &get, "1", key], ":3"), (&["EVALSHA", &sha, "1", key], ":3")]);
    // It shares the script when the registry is back.
    cluster.start_node(if has_registry { "n1" } else { "n2" });
    until("the shared script", || {
        cmd("EVALSHA").arg(&sha).arg(1).arg(key).exec(&mut other).map_err(|it| it.to_string())
    });
    cluster.end();
}

#[test]
fn a_shard_gets_the_sources_that_it_lacks_on_every_path() {
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let keys = ["a", "b", "c", "d", "e", "f", "g", "h"];
    for (address, key_count) in [(&cluster.proxies[0].address, "8"), (&cluster.nodes["n1"].address, "1")] {
        let [queued, other, across, queued_across, read, logged] =
            [(0, INCR), (1, INCR), (2, INCR), (3, INCR), (4, GET), (5, GET)].map(|(number, source)| {
                let (source, sha) = long(&format!("{source} --{number} {address}"));
                talk(address, &[(&["SCRIPT", "LOAD", &source], "$40|")]);
                sha
            });
        let [across, queued_across] =
            [&across, &queued_across].map(|sha| [&["EVALSHA", sha, key_count][..], &keys].concat());
        // The first round finds no source on the shard, and the second finds all.
        for _ in 0..2 {
            talk(
                address,
                &[
                    (&["SET", "a", "0"], "+OK"),
                    (&["WATCH", "a"], "+OK"),
                    (&["MULTI"], "+OK"),
                    (&["INCR", "a"], "+QUEUED"),
                    (&["EVALSHA", &queued, "1", "a"], "+QUEUED"),
                    (&["EVALSHA", &other, "1", "a"], "+QUEUED"),
                    (&["EVALSHA", &queued, "1", "a"], "+QUEUED"),
                    (&["EXEC"], "*4|:1|:2|:3|:4"),
                    (&["INCR", "a"], ":5"),
                    (&across, ":6"),
                    (&["MULTI"], "+OK"),
                    (&["INCR", "a"], "+QUEUED"),
                    (&queued_across, "+QUEUED"),
                    (&queued_across, "+QUEUED"),
                    (&["EXEC"], "*3|:7|:8|:9"),
                    (&["INCR", "a"], ":10"),
                    (&["EVALSHA_RO", &logged, "1", "a"], ":10"),
                    (&["INCR", "a"], ":11"),
                ],
            );
            talk(address, &[(&["INCR", "a"], ":12"), (&["EVALSHA_RO", &read, "1", "a"], ":12")]);
        }
    }
    cluster.end();
}

/// The clients share their slots, so calls also meet the locks of each other's reruns on their own shard.
#[test]
fn pipelines_keep_their_order_whichever_calls_stray() {
    const COUNT: &str = "return redis.call('incr', ARGV[1])";
    const LOOK: &str = "return tonumber(redis.call('get', ARGV[1]) or 0)";
    let cluster = Cluster::start(1, &[&[1], &[1]], &[]);
    let address = &cluster.proxies[0].address;
    let (count, sha) = long(COUNT);
    let functions = format!(
        "#!lua name=lib\nredis.register_function('count', function(_, ARGV) {COUNT} end) \
         redis.register_function{{function_name = 'look', callback = function(_, ARGV) {LOOK} end, flags = {{'no-writes'}}}}"
    );
    talk(address, &[(&["SCRIPT", "LOAD", &count], "$40|"), (&["FUNCTION", "LOAD", &functions], "$3|lib")]);
    let converse = |seed: u64| {
        let keys: Vec<String> = (0..8).map(|tag| format!("{{{tag}}}{seed}")).collect();
        let (mut random, mut counts, mut conversation) = (Random::new(seed), [0; 8], Vec::new());
        for turn in 0..200 {
            let own = turn / 25;
            let (used, form) = (if random.below(4) == 0 { random.below(8) } else { own }, random.below(8));
            let [own, key] = [own, used].map(|at| keys[at].as_str());
            counts[used] += u32::from(form < 6);
            let (request, mut reply) = match form {
                0 | 1 => (vec!["EVALSHA", &sha, "1", own, key], String::new()),
                2 => (vec!["FCALL", "count", "1", own, key], String::new()),
                3 => (vec!["EVAL", INCR, "1", key], String::new()),
                4 => (vec!["INCR", key], String::new()),
                5 => {
                    conversation.push((vec!["MULTI"], "+OK".to_owned()));
                    conversation.push((vec!["EVAL", COUNT, "1", own, key], "+QUEUED".to_owned()));
                    (vec!["EXEC"], "*1|".to_owned())
                }
                6 => (vec!["EVAL_RO", LOOK, "1", own, key], String::new()),
                _ => (vec!["FCALL_RO", "look", "1", own, key], String::new()),
            };
            reply += &format!(":{}", counts[used]);
            conversation.push((request, reply));
        }
        talk(address, &Vec::from_iter(conversation.iter().map(|(words, reply)| (&words[..], &reply[..]))));
    };
    std::thread::scope(|scope| (0..4).for_each(|seed| drop(scope.spawn(move || converse(seed)))));
    cluster.end();
}

#[test]
fn a_script_given_to_one_proxy_is_known_at_another_at_once() {
    let mut cluster = Cluster::start(3, &[ALL, ALL], &[]);
    cluster.start_proxy(&[]);
    let [first, second] = [0, 1].map(|at| cluster.proxies[at].address.clone());
    let scripts: Vec<(String, String)> = (0..20).map(|number| long(&format!("return {number}"))).collect();
    for (number, (source, sha)) in scripts.iter().enumerate() {
        let reply = format!(":{number}");
        match number % 3 {
            0 => talk(&first, &[(&["EVAL", source, "1", "k"], &reply)]),
            1 => talk(&first, &[(&["EVAL_RO", source, "0"], &reply)]),
            _ => talk(&first, &[(&["MULTI"], "+OK"), (&["EVAL", source, "0"], "+QUEUED"), (&["EXEC"], "*1|:")]),
        }
        talk(&second, &[(&["SCRIPT", "EXISTS", sha], "*1|:1"), (&["EVALSHA", sha, "1", "k"], &reply)]);
    }
    let ((source, sha), (last, last_sha)) = (&scripts[0], long("return 20"));
    talk(&first, &[(&["EVAL", &last, "0"], ":20"), (&["SCRIPT", "FLUSH"], "+OK")]);
    talk(&second, &[(&["EVALSHA", &last_sha, "0"], "-NOSCRIPT"), (&["EVALSHA", sha, "0"], "-NOSCRIPT")]);
    talk(&second, &[(&["EVAL", source, "0"], ":0")]);
    talk(&first, &[(&["EVALSHA", sha, "0"], ":0")]);
    cluster.end();
}

#[test]
fn what_was_loaded_runs_once_through_failovers_moves_and_restarts() {
    // Shard b has few slots, so that they move quickly. That of the registry and of `{db16}` is among them.
    let text = config_text(1, &free_ports(3), &[ALL; 3])
        .replace("\"a\"", "\"a\"\nweight = 78")
        .replace("\"c\"", "\"c\"\nweight = 21");
    let mut cluster = Cluster::start_with(3, &text, &["--snapshot-entries", "20"]);
    let ((incr, sha), address) = (long(INCR), cluster.proxies[0].address.clone());
    talk(&address, &[(&["SCRIPT", "LOAD", &incr], "$40|"), (&["FUNCTION", "LOAD", &library(INCR)], "$3|lib")]);
    assert_eq!(cluster.shard("b")["scripts"]["loaded"], 1);
    let (stop, rounds) = (AtomicBool::new(false), AtomicU64::new(0));
    let round = |connection: &mut redis::Connection| {
        let mut pipeline = redis::pipe();
        for key in ["{db16}1", "{db16}2", "one", "two"] {
            pipeline.cmd("EVALSHA").arg(&[&sha, "1", key]).cmd("INCR").arg(key).cmd("FCALL").arg(&["f", "1", key]);
        }
        let counts: Vec<u64> = pipeline.query(connection).unwrap();
        let before = rounds.fetch_add(1, Relaxed) * 3;
        assert_eq!(counts, [before + 1, before + 2, before + 3].repeat(4));
    };
    let await_rounds = || {
        let wanted = rounds.load(Relaxed) + 10;
        until("more calls", || (rounds.load(Relaxed) >= wanted).then_some(()).ok_or_else(String::new));
    };
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        scope.spawn(|| {
            let mut connection = connect(&address);
            while !stop.load(Relaxed) {
                round(&mut connection);
            }
        });
        await_rounds();
        let leader = cluster.leader("b");
        cluster.nodes.get_mut(&leader).unwrap().kill();
        await_rounds();
        cluster.start_node(&leader);
        for edit in [&["add-shard", "d", "--nodes", "n1,n2,n3"][..], &["remove-shard", "b"]] {
            let output = cluster.run(&[&["reshard"], edit, &["--yes", "--watch"]].concat());
            assert!(output.status.success(), "{}", String::from_utf8_lossy(&output.stderr));
            await_rounds();
        }
    });
    cluster.nodes.values_mut().for_each(|node| node.kill());
    ["n1", "n2", "n3"].iter().for_each(|name| cluster.start_node(name));
    cluster.start_proxy(&[]);
    round(&mut cluster.connect_to(1));
    let status = cluster.status();
    let scripts =
        status["shards"].as_array().unwrap().iter().map(|it| &it["scripts"]).find(|it| it["loaded"] == 1).unwrap();
    assert!(scripts["libraries"] == 1 && scripts["runs"].as_u64() >= Some(4), "{scripts}");
    cluster.end();
}
