//! A long run with a fault every minute, to find leaks: `disk`, two threads, automatic repair and a continuous backup, under a mixed
//! workload on a fixed set of keys. `PONTOON_SOAK_MINUTES` (30) sets its length.
//!
//! The mean use of memory, descriptors and disk in the last third must be within 20% of that in the middle third. The first node, the proxy
//! and the backup are never restarted, so nothing resets their use.

use std::fs;
use std::path::Path;
use std::sync::atomic::{AtomicBool, Ordering::Relaxed};
use std::thread::sleep;
use std::time::{Duration, Instant};

use pontoon::random::Random;

use crate::support::resp::Client;
use crate::support::{Cluster, PATIENCE, Process, Stop, free_ports, pontoon, printed, setting, wipe};

const KEYS: usize = 20_000;
const CLIENTS: u64 = 4;
const PIPELINE: usize = 16;
/// Paces each client, so that the cluster has CPU time left for repairs.
const CLIENT_PAUSE: Duration = Duration::from_millis(40);
const FAULT_INTERVAL: Duration = Duration::from_secs(60);
const SAMPLE_INTERVAL: Duration = Duration::from_secs(2);
const GROWTH_MAX: f64 = 1.2;
const MEASURES: [&str; 7] = [
    "memory of the nodes",
    "descriptors of the nodes",
    "disk use of the nodes",
    "memory of the first node",
    "descriptors of the first node",
    "memory of the proxy and the backup",
    "descriptors of the proxy and the backup",
];

/// Four nodes with about 40 MB of data, five times what each may keep in memory.
fn start() -> Cluster {
    let mut text = "version = 1\n[placement]\nshards = 4\nreplicas = 3\nrepair_after = '2m'\n[memory]\nlimit = '6mb'\ndisk = '1gb'\n".to_owned();
    for (number, port) in (1..).zip(free_ports(4)) {
        text += &format!("[[node]]\nname = 'n{number}'\naddr = '127.0.0.1:{port}'\n");
    }
    // At this speed, a node is repaired after ten seconds of silence.
    Cluster::start_with(4, &text, &["--threads", "2", "--autopilot-speed", "12", "--log-segment-bytes", "4194304"])
}

fn value(number: usize) -> String {
    "v".repeat(if number.is_multiple_of(4) { 7000 } else { 200 })
}

/// One request. None lets a key grow without bound.
fn request(random: &mut Random) -> Vec<String> {
    let (key, few, other) = (random.below(KEYS), random.below(50), random.below(50));
    let line = match random.below(16) {
        0..4 => format!("GET k{key}"),
        4..7 => format!("SET k{key} {}", value(key)),
        7 => format!("SET expiring{few} v PX 500"),
        8 => format!("HSET hash{few} field{other} {key}"),
        9 => format!("ZADD zset{few} {key} member{other}"),
        10 => format!("XADD stream{few} MAXLEN 50 * f {key}"),
        11 => format!("MGET k{key} k{few} k{other}"),
        12 => format!("MSET pair{few} {key} other{other} {key}"),
        13 => format!("EVAL redis.call('LPUSH',KEYS[1],1)redis.call('LTRIM',KEYS[1],0,49) 1 list{few}"),
        14 => format!("PUBLISH channel {key}"),
        _ => format!("TASK.PUT queue data ID task{few}"),
    };
    line.split(' ').map(str::to_owned).collect()
}

/// Sends requests until told to stop. None may fail, and the client's counter must count each increment once. Returns how many it sent.
fn work(address: &str, seed: u64, is_over: &AtomicBool) -> usize {
    let (mut client, mut random) = (Client::open(address, PATIENCE).unwrap(), Random::new(seed));
    let mut rounds = 0;
    while !is_over.load(Relaxed) {
        let requests = Vec::from_iter((1..PIPELINE).map(|_| request(&mut random)));
        client.write(&requests).unwrap();
        for request in &requests {
            let reply = client.read().unwrap();
            assert!(!reply.starts_with(b"-"), "{} {}: {}", request[0], request[1], reply.escape_ascii());
        }
        rounds += 1;
        assert_eq!(client.ask(&format!("INCR counter{seed}")), format!(":{rounds}"));
        sleep(CLIENT_PAUSE);
    }
    rounds * PIPELINE
}

fn resident_bytes(process: &Process) -> f64 {
    let status = fs::read_to_string(format!("/proc/{}/status", process.id())).unwrap();
    let line = status.lines().find_map(|line| line.strip_prefix("VmRSS:")).expect("the process is running");
    line.trim().trim_end_matches(" kB").parse::<f64>().unwrap() * 1024.0
}

fn descriptors(process: &Process) -> f64 {
    fs::read_dir(format!("/proc/{}/fd", process.id())).unwrap().count() as f64
}

/// Files may vanish during the count.
fn disk_bytes(path: &Path) -> f64 {
    match fs::read_dir(path) {
        Ok(entries) => entries.flatten().map(|entry| disk_bytes(&entry.path())).sum(),
        Err(_) => path.metadata().map_or(0.0, |file| file.len() as f64),
    }
}

fn sample(cluster: &Cluster, backup: &Process) -> [f64; MEASURES.len()] {
    let (first, others) = (&cluster.nodes["n1"], [&cluster.proxies[0], backup]);
    [
        cluster.nodes.values().map(resident_bytes).sum(),
        cluster.nodes.values().map(descriptors).sum(),
        cluster.nodes.keys().map(|name| disk_bytes(&cluster.data(name))).sum(),
        resident_bytes(first),
        descriptors(first),
        others.map(resident_bytes).iter().sum(),
        others.map(descriptors).iter().sum(),
    ]
}

/// Inflicts a fault, and ends it.
fn inflict(cluster: &mut Cluster, minute: u32) {
    let name = format!("n{}", 2 + minute % 3);
    let node = cluster.nodes.get_mut(&name).unwrap();
    match minute % 5 {
        0 => node.kill(),
        1 => {
            // Long enough for its replicas to be rebuilt elsewhere.
            node.kill();
            sleep(Duration::from_secs(25));
        }
        2 => wipe(cluster, &name),
        hangs => {
            let node = &cluster.nodes[if hangs == 3 { &name } else { "n1" }];
            node.signal("STOP");
            sleep(Duration::from_secs(3));
            return node.signal("CONT");
        }
    }
    cluster.start_node(&name);
}

#[test]
#[ignore = "takes half an hour; run it with `tests/long-runs soak`"]
fn nothing_grows_under_a_steady_load_with_a_fault_every_minute() {
    let minutes: u32 = setting("PONTOON_SOAK_MINUTES").unwrap_or(30);
    assert!(minutes >= 3, "each third needs a minute");
    let mut cluster = start();
    let (address, directory) = (cluster.proxies[0].address.clone(), cluster.data("backup"));
    for keys in Vec::from_iter(0..KEYS).chunks(100) {
        let mut sets = redis::pipe();
        keys.iter().for_each(|key| _ = sets.set(format!("k{key}"), value(*key)));
        sets.exec(&mut cluster.connect()).unwrap();
    }
    let mut backup =
        Process::spawn(pontoon().arg("backup").arg(&directory).args(["--follow", "--config"]).arg(cluster.config()));
    let (is_over, began, mut thirds) = (AtomicBool::new(false), Instant::now(), [const { Vec::new() }; 3]);
    let requests: usize = std::thread::scope(|scope| {
        let stop = Stop(&is_over);
        let (address, is_over) = (&address, &is_over);
        let clients = Vec::from_iter((0..CLIENTS).map(|seed| scope.spawn(move || work(address, seed, is_over))));
        for minute in 0..minutes {
            inflict(&mut cluster, minute);
            while began.elapsed() < FAULT_INTERVAL * (minute + 1) && !clients.iter().any(|client| client.is_finished())
            {
                thirds[(minute * 3 / minutes) as usize].push(sample(&cluster, &backup));
                sleep(SAMPLE_INTERVAL);
            }
            assert!(!clients.iter().any(|client| client.is_finished()), "a client has failed in minute {minute}");
        }
        drop(stop);
        clients.into_iter().map(|client| client.join().unwrap()).sum()
    });
    let repairs = printed(&cluster.run(&["autopilot", "log"])).matches("repair").count();
    println!("{minutes} minutes, {requests} requests without an error, {repairs} repairs");
    let mut grown: Vec<&str> = Vec::new();
    for (at, measure) in MEASURES.iter().enumerate() {
        let [first, middle, last] =
            thirds.each_ref().map(|all| all.iter().map(|sample| sample[at]).sum::<f64>() / all.len() as f64);
        println!("{measure}: {first:.0}, {middle:.0}, {last:.0}; last to middle: {:.2}", last / middle);
        grown.extend((last > middle * GROWTH_MAX).then_some(*measure));
    }
    assert!(grown.is_empty() && repairs > 0, "these have grown: {grown:?}; repairs: {repairs}");
    backup.signal("TERM");
    assert_eq!(backup.wait(), Some(0));
    let check = cluster.run(&["backup", directory.to_str().unwrap(), "--check"]);
    assert!(check.status.success(), "{}", printed(&check));
    cluster.end();
}
