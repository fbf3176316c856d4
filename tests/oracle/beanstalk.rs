//! The same random requests of three connections go to a proxy and to `beanstalkd`. Replies are equal, but for the fields named here.
//!
//! No timer expires during a run. `PONTOON_SEED` and `PONTOON_COMMANDS` set the seed and the length.

use std::collections::BTreeSet;
use std::process::Command;

use pontoon::random::Random;

use crate::support::beanstalk::{Client, start_proxy};
use crate::support::{Cluster, Process, free_ports, setting};

/// What depends on the clock or the process.
const UNCOMPARED: [&str; 12] =
    ["age", "time-left", "pause", "pid", "version", "rusage", "uptime", "binlog", "id:", "hostname", "os", "platform"];
const TUBES: [&str; 4] = ["default", "a", "7", "$(b)"];
const MALFORMED: [&str; 16] = [
    "",
    "put",
    "put 1 0 100",
    "put 1 0 100 x",
    "put 4294967296 0 100 1",
    "kick-job",
    "put 1 0 100 21|123456789012345678901",
    "reserve 1",
    "peek 1x",
    "peek-ready ",
    "delete -1",
    "release 1 1",
    "use -a",
    "watch a b",
    "stats-tube",
    "pause-tube a",
];

/// `newest`: the last id that was given. `own`: that which this connection has reserved last.
fn request(random: &mut Random, step: u64, newest: u64, own: u64) -> String {
    let mut below = |end: u64| random.next() % end;
    let id = if below(3) > 0 { own } else { (newest + 1).saturating_sub(below(12)) };
    let (tube, priority) = (TUBES[below(4) as usize], [0, 5, 1023, 1024, u32::MAX][below(5) as usize]);
    // Far apart, so that they end in the same order on both sides.
    let delay = if below(4) == 0 { 100_000 + 100 * (step * 7919 % 1_000_003) } else { 0 };
    match below(40) {
        0..6 => format!("put {priority} {delay} {} {}|{step}", 10_000 + below(9), step.to_string().len()),
        6..12 => "reserve-with-timeout 0".to_owned(),
        12..14 => format!("reserve-job {id}"),
        14..19 => format!("delete {id}"),
        19..22 => format!("release {id} {priority} {delay}"),
        22..24 => format!("bury {id}  {priority}"),
        24..29 => format!("{} {id}", ["touch", "kick-job", "peek", "stats-job", "stats-job"][below(5) as usize]),
        29 => format!("kick {}", below(3)),
        30..32 => format!("peek-{}", ["ready", "delayed", "buried"][below(3) as usize]),
        32..36 => format!("{} {tube}", ["use", "watch", "ignore", "stats-tube"][below(4) as usize]),
        36 => format!("pause-tube {tube} {}", if below(4) == 0 { 10_000 } else { 0 }),
        37 => ["stats", "list-tubes", "list-tube-used", "list-tubes-watched"][below(4) as usize].to_owned(),
        38 => MALFORMED[below(16) as usize].to_owned(),
        _ => format!("stats-tube {tube}"),
    }
}

/// beanstalkd quotes names since 1.13, and lists tubes in an order of its own.
fn comparable(request: &str, reply: &str) -> Vec<String> {
    let Some((_, yaml)) = reply.split_once('|').filter(|_| reply.starts_with("OK ")) else { return vec![reply.into()] };
    let is_compared = |line: &&str| !UNCOMPARED.iter().any(|name| line.starts_with(name));
    let mut lines: Vec<_> = yaml.lines().filter(is_compared).map(|line| line.replace('"', "")).collect();
    if request == "list-tubes" {
        lines.sort();
    }
    lines
}

#[test]
fn random_requests_get_the_replies_of_beanstalkd() {
    let (seed, steps) =
        (setting::<u64>("PONTOON_SEED").unwrap_or(1), setting::<u64>("PONTOON_COMMANDS").unwrap_or(600));
    let (mut cluster, port) = (Cluster::start(1, &[&[1]], &[]), free_ports(1)[0].to_string());
    let _theirs = Process::spawn(Command::new("beanstalkd").args(["-l", "127.0.0.1", "-p", &port, "-z", "20"]));
    let flags = ["--beanstalk-job-bytes-max", "20", "--workers", "2"];
    let addresses = [format!("127.0.0.1:{port}"), start_proxy(&mut cluster, &flags)];
    let mut pairs = [(); 4].map(|()| addresses.each_ref().map(|address| Client::connect(address)));
    let compare = |pair: &mut [Client; 2], request: &str, step: u64| {
        let [theirs, ours] = pair.each_mut().map(|client| client.ask(request));
        assert_eq!(comparable(request, &ours), comparable(request, &theirs), "seed {seed}, step {step}: {request}");
        ours
    };
    // The last connection keeps all tubes open, and so what they have counted.
    for pair in &mut pairs {
        compare(pair, "put 1 0 10000 0|", 0);
    }
    for request in TUBES.map(|tube| format!("watch {tube}")).into_iter().chain(["x".repeat(300)]) {
        compare(&mut pairs[3], &request, 0);
    }
    // Random requests soon make every connection a worker.
    for request in ["reserve-job 99", "stats", "reserve-job 1", "stats", "release 1 1 0"] {
        compare(&mut pairs[3], request, 0);
    }
    let (mut random, mut newest, mut own, mut seen) = (Random::new(seed), 0, [0; 3], BTreeSet::new());
    for step in 0..steps {
        let who = random.next() as usize % 3;
        let request = request(&mut random, step, newest, own[who]);
        let reply = compare(&mut pairs[who], &request, step);
        match reply.split(' ').collect::<Vec<_>>()[..] {
            ["INSERTED", id] => newest = id.parse().unwrap(),
            ["RESERVED", id, ..] => own[who] = id.parse().unwrap(),
            _ => {}
        }
        seen.extend(reply.split(' ').next().map(str::to_owned));
    }
    // Last, since beanstalkd uses an id up for it.
    assert_eq!(compare(&mut pairs[0], "put 1 0 100 1|abc", steps), "EXPECTED_CRLF");
    assert!(seen.len() >= 16, "only {seen:?}");
    cluster.end();
}
