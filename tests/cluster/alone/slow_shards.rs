//! A shard that is busy for a long time neither delays the other shards of its nodes nor causes an election.

use std::collections::BTreeMap;
use std::time::{Duration, Instant};

use serde_json::Value;

use crate::support::resp::Client;
use crate::support::{Alone, Cluster, PATIENCE, until};

const ALL: &[usize] = &[1, 2, 3];

fn client(cluster: &Cluster) -> Client {
    Client::open(&cluster.proxies[0].address, PATIENCE).unwrap()
}

/// A hash tag for each of the cluster's shards, by the shard's name.
fn tags(cluster: &Cluster, shards: usize) -> BTreeMap<String, String> {
    let mut found = BTreeMap::new();
    for tag in (0..1000).map(|number| format!("{{{number}}}")) {
        found.insert(cluster.shard_of(&tag), tag);
        if found.len() == shards {
            return found;
        }
    }
    panic!("some shard has no key: {found:?}");
}

/// Each shard's leader and term, once all replicas are caught up.
fn leaders(cluster: &Cluster) -> Vec<(Value, u64)> {
    cluster.await_health();
    let status = cluster.status();
    let shards = status["shards"].as_array().unwrap().iter();
    shards.map(|shard| (shard["leader"].clone(), shard["term"].as_u64().unwrap())).collect()
}

/// Writes and reads these keys during `work`. Returns how long the work took, and the longest wait for a write and its read.
fn while_using(cluster: &Cluster, keys: &[&String], work: impl FnOnce() + Send) -> (Duration, Duration) {
    let (mut neighbour, mut longest) = (client(cluster), Duration::ZERO);
    std::thread::scope(|scope| {
        let worker = scope.spawn(|| {
            let began = Instant::now();
            work();
            began.elapsed()
        });
        for key in keys.iter().cycle().take_while(|_| !worker.is_finished()) {
            let began = Instant::now();
            let count = neighbour.ask(&format!("INCR {key}"));
            let count = count.strip_prefix(':').unwrap_or_else(|| panic!("{key}: {count}"));
            assert_eq!(neighbour.ask(&format!("GET {key}")), format!("${} {count}", count.len()));
            longest = longest.max(began.elapsed());
        }
        (worker.join().unwrap(), longest)
    })
}

/// Sends `command` with `count` items, 5,000 at a time.
fn fill(client: &mut Client, command: &str, count: usize, item: impl Fn(usize) -> String) {
    for first in (0..count).step_by(5_000) {
        let items: Vec<String> = (first..first + 5_000).map(&item).collect();
        let reply = client.ask(&format!("{command} {}", items.join(" ")));
        assert!(reply.starts_with([':', '+']), "{command}: {reply}");
    }
}

fn slow_commands_delay_no_other_shard(threads: &str) {
    let _alone = Alone::wait();
    let cluster = Cluster::start_patient(3, &[ALL, ALL], &["--threads", threads]);
    let (tags, mut slow) = (tags(&cluster, 2), client(&cluster));
    let (tag, other) = (&tags["a"], &tags["b"]);
    fill(&mut slow, &format!("RPUSH {tag}list"), 200_000, |n| format!("name:{:06}", n * 7919 % 200_000));
    fill(&mut slow, &format!("ZADD {tag}scores"), 40_000, |n| format!("{} member:{n}", n * 7919 % 40_000));
    fill(&mut slow, "MSET", 20_000, |n| format!("{tag}{}{n} v", "a".repeat(200)));
    let before = leaders(&cluster);
    let commands = [
        (format!("SORT_RO {tag}list ALPHA LIMIT 0 1"), "*1 $11 name:000000"),
        (format!("KEYS *{}?b", "a".repeat(30)), "*0"),
        (format!("SORT {tag}list ALPHA STORE {tag}sorted"), ":200000"),
        (format!("ZUNIONSTORE {tag}union 16{}", format!(" {tag}scores").repeat(16)), ":40000"),
    ];
    for (command, expected) in &commands {
        // A busy machine can delay one attempt. A node that stalls fails them all.
        until(command, || {
            let (took, longest) = while_using(&cluster, &[other], || assert_eq!(slow.ask(command), *expected));
            if longest < took / 2 { Ok(()) } else { Err(format!("the other shard waited {longest:?} of {took:?}")) }
        });
    }
    assert_eq!(leaders(&cluster), before);
    assert_eq!(slow.ask(&format!("LINDEX {tag}sorted -1")), "$11 name:199999");
    cluster.end();
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn slow_commands_delay_no_other_shard_with_one_thread() {
    slow_commands_delay_no_other_shard("1");
}

#[test]
#[ignore = "a long run: tests/long-runs slow"]
fn slow_commands_delay_no_other_shard_with_two_threads() {
    slow_commands_delay_no_other_shard("2");
}

/// Only debug builds know `PONTOON_STALL_KEY`.
#[cfg(debug_assertions)]
#[test]
fn a_blocked_engine_and_endless_scripts_leave_the_other_shards_their_leaders() {
    use crate::support::{config_text, free_ports, program};

    const STALL: Duration = Duration::from_secs(3);
    let _alone = Alone::wait();
    let text = config_text(1, &free_ports(3), &[ALL; 10]);
    let mut cluster = Cluster::before_init(program(), 0, &text, &["--threads", "2"]);
    for name in ["n1", "n2", "n3"] {
        let node = cluster.try_start_node_under(&["env", "PONTOON_STALL_KEY=stall-here"], name).unwrap();
        cluster.nodes.insert(name.to_owned(), node);
    }
    cluster.init();
    cluster.start_proxy(&[]);
    let before = leaders(&cluster);
    let tags = tags(&cluster, 10);
    let tags: Vec<&String> = tags.values().collect();

    // Any replica may answer, so the read is not repeated elsewhere if its replica loses the leadership meanwhile.
    let mut stalled = client(&cluster);
    assert_eq!(stalled.ask("CLIENT READS any"), "+OK");
    // A busy machine can delay one attempt. A stall that spreads fails them all.
    until("a stall that delays no other shard", || {
        let (took, longest) =
            while_using(&cluster, &tags[1..], || drop(stalled.ask(&format!("GET {}stall-here", tags[0]))));
        assert!(took >= STALL, "{took:?}");
        if longest < STALL * 2 / 3 { Ok(()) } else { Err(format!("another shard waited {longest:?} of {took:?}")) }
    });

    let scripts: Vec<(Client, &String)> = tags[1..9].iter().map(|tag| (client(&cluster), *tag)).collect();
    while_using(&cluster, &tags[9..], || {
        let replies: Vec<String> = std::thread::scope(|scope| {
            let run = |(mut client, tag): (Client, _)| {
                scope.spawn(move || client.ask_words(&["EVAL_RO", "while true do end", "1", String::as_str(tag)]))
            };
            Vec::from_iter(scripts.into_iter().map(run)).into_iter().map(|script| script.join().unwrap()).collect()
        });
        // Two threads run two scripts at a time, so the last may reach their deadlines before they start.
        let stopped = replies.iter().filter(|reply| reply.starts_with("-ERR Script ran for too long")).count();
        let late = replies.iter().filter(|reply| reply.starts_with("-TIMEOUT")).count();
        assert!(stopped > 0 && stopped + late == replies.len(), "{replies:?}");
    });
    assert_eq!(leaders(&cluster)[1..], before[1..]);
    cluster.end();
}
