//! Imports under a random load, in which processes are killed. In the end both sides are equal, so no `INCR` or `RPUSH` was executed twice.
//!
//! `PONTOON_IMPORT_RUNS=20` sets the number of runs, starting at the seed `PONTOON_IMPORT_SEED`. The seed chooses the
//! load and the victims, but not the timing.

use std::sync::atomic::{AtomicBool, AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use rand::rngs::StdRng;
use rand::seq::SliceRandom;
use rand::{RngExt, SeedableRng};

use super::fixture::{Importer, assert_equal, await_answer, command, contents, hosted, say, shifted};
use crate::support::{Cluster, Process, RedisServer, Stop, free_ports, until};

#[derive(Clone, Copy, Debug)]
enum Victim {
    Node,
    Proxy,
    Importer,
    RedisServer,
    /// Only the source's connection to the importer.
    Link,
}

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
enum SourceKind {
    OneServer,
    SeveralServers,
    WithoutReplication,
}

/// The source's databases 0 to 2 go to the cluster's 1 to 3, beside another application in database 0.
const MAPPING: &str = "--db 0=1 --db 1=2 --db 2=3";

#[test]
fn whoever_is_killed_both_sides_end_equal() {
    run_seeds(SourceKind::OneServer);
}

#[test]
fn whoever_is_killed_several_servers_arrive_together() {
    run_seeds(SourceKind::SeveralServers);
}

#[test]
fn whoever_is_killed_a_source_without_replication_arrives() {
    run_seeds(SourceKind::WithoutReplication);
}

fn run_seeds(kind: SourceKind) {
    let number = |name, default| std::env::var(name).map_or(default, |text| text.parse::<u64>().unwrap());
    let first = number("PONTOON_IMPORT_SEED", 1);
    (first..first + number("PONTOON_IMPORT_RUNS", 1)).for_each(|seed| run(kind, seed));
}

fn start_sources(kind: SourceKind, random: &mut StdRng) -> Vec<RedisServer> {
    let settings = format!("appendonly yes\nrepl-diskless-sync {}", if random.random() { "yes" } else { "no" });
    let sources = match kind {
        SourceKind::OneServer => vec![RedisServer::configured(&settings)],
        SourceKind::SeveralServers => Vec::from([(); 2].map(|()| RedisServer::configured(&settings))),
        SourceKind::WithoutReplication => vec![hosted(&format!("{settings}\nnotify-keyspace-events EA"))],
    };
    for (prefix, source) in sources.iter().enumerate() {
        let mut theirs = source.connect();
        (0..1000).for_each(|number| say(&mut theirs, &format!("SET {prefix}:old{number} {number}")));
    }
    sources
}

fn run(kind: SourceKind, seed: u64) {
    let mut random = StdRng::seed_from_u64(seed);
    let mut victims =
        [Victim::Node, Victim::Proxy, Victim::Importer, Victim::Importer, Victim::RedisServer, Victim::Link];
    victims.shuffle(&mut random);
    println!("PONTOON_IMPORT_SEED={seed}: {kind:?}, {victims:?}");
    let mut cluster = Cluster::start(3, &[&[1, 2, 3], &[1, 2, 3]], &[]);
    let mut sources = start_sources(kind, &mut random);
    let (address, config, log) =
        (format!("127.0.0.1:{}", free_ports(1)[0]), cluster.config(), cluster.dir.path().join("to.log"));
    let proxy_args =
        ["proxy", "--config", config.to_str().unwrap(), "--listen", &address, "--deadline-ms", "700", "--workers", "1"];
    let mut proxy = Process::start(&proxy_args, &log).unwrap();
    let urls = Vec::from_iter(sources.iter().map(RedisServer::url));
    let line = format!("{} --to {address} {MAPPING} --settle-ms 1500 --json", urls.join(" "));
    let (mut importer, mut ours) = (Importer::start(&cluster, &line), cluster.connect());
    say(&mut ours, "SET neighbor 1; SELECT 3");
    let (stop, rounds, is_fenced) = (AtomicBool::new(false), AtomicU64::new(0), kind != SourceKind::WithoutReplication);
    std::thread::scope(|scope| {
        let _stop = Stop(&stop);
        for (prefix, url) in urls.iter().enumerate() {
            let (rounds, stop) = (&rounds, &stop);
            scope.spawn(move || load(url, (kind, prefix), seed, rounds, stop));
        }
        let flush_at = random.random_range(0..victims.len());
        for (number, victim) in victims.into_iter().enumerate() {
            // Usually wait for the import to recover, so that the fault hits commands in flight.
            if random.random_ratio(2, 3) {
                say(&mut sources[0].connect(), &format!("SELECT 2; SET mark {number}"));
                await_answer(&mut ours, "GET mark", &number.to_string(), &importer);
            }
            let enough = rounds.load(Relaxed) + random.random_range(1..20);
            until("some load", || if rounds.load(Relaxed) >= enough { Ok(()) } else { Err(String::new()) });
            if matches!(victim, Victim::Proxy | Victim::RedisServer | Victim::Link) {
                await_first_contact(&importer);
            }
            assert!(importer.is_running(), "{}", importer.said());
            let source = &mut sources[random.random_range(0..urls.len())];
            if number == flush_at {
                say(&mut source.connect(), "SELECT 1; FLUSHDB");
            }
            match victim {
                Victim::Node => {
                    let name = cluster.leader(["a", "b"][random.random_range(0..2)]);
                    cluster.nodes.remove(&name).unwrap().kill();
                    cluster.start_node(&name);
                }
                Victim::Proxy => {
                    proxy.kill();
                    proxy = Process::start(&proxy_args, &log).unwrap();
                }
                Victim::Importer => {
                    importer.kill();
                    importer = Importer::start(&cluster, &line);
                }
                Victim::RedisServer => source.restart(),
                Victim::Link => {
                    say(
                        &mut source.connect(),
                        "CLIENT KILL TYPE slave; CLIENT KILL TYPE pubsub; CLIENT KILL TYPE normal",
                    );
                }
            }
        }
        importer.kill();
        if is_fenced {
            Importer::start(&cluster, &format!("{line} --switch --compare")).ends(0, "\"switched\"");
        }
    });
    if is_fenced {
        // `SORT` counts as a write.
        sources.iter().for_each(|source| say(&mut source.connect(), "CONFIG SET min-slaves-to-write 0"));
    } else {
        Importer::start(&cluster, &format!("{line} --switch --writers-stopped")).ends(0, "\"source_accepts_writes\"");
    }
    let theirs = sources.iter().flat_map(|source| contents(&mut source.connect(), 0..3)).collect();
    assert_equal(&shifted(theirs, 1), &contents(&mut ours, 1..4));
    assert_eq!(Vec::from_iter(contents(&mut ours, 0..1).into_keys()), [(0, "neighbor".to_owned())]);
    cluster.end();
}

/// An importer does not retry its first requests to the proxy and the sources, so that a wrong address fails immediately.
fn await_first_contact(importer: &Importer) {
    until("a phase after connecting", || {
        let said = importer.said();
        let mut readings = said.lines().filter_map(|line| serde_json::from_str::<serde_json::Value>(line).ok());
        let is_connected = readings.any(|reading| reading["phase"].as_str().is_some_and(|phase| phase != "connecting"));
        if is_connected { Ok(()) } else { Err(said) }
    });
}

/// Writes keys with a prefix until it is told to stop, whether the source is there or not.
fn load(url: &str, (kind, prefix): (SourceKind, usize), seed: u64, rounds: &AtomicU64, stop: &AtomicBool) {
    let (mut random, client, mut connection) = (StdRng::seed_from_u64(!seed), redis::Client::open(url).unwrap(), None);
    while !stop.load(Relaxed) {
        let mut pipe = redis::pipe();
        for _ in 0..10 {
            for line in write(&mut random).replace('@', &format!("{prefix}:")).split("; ") {
                // Each flush makes all of several servers be copied again, so a stream of them would never let the import end.
                if line != "FLUSHDB" || kind != SourceKind::SeveralServers {
                    pipe.add_command(command(line));
                }
            }
        }
        connection = connection.or_else(|| client.get_connection().ok());
        if connection.as_mut().is_some_and(|it| pipe.exec(it).is_err_and(|error| error.is_io_error())) {
            connection = None;
        }
        rounds.fetch_add(1, Relaxed);
        // The pace that a debug build follows on a busy machine.
        std::thread::sleep(Duration::from_millis(20));
    }
}

/// Commands in which `@` stands for the prefix of a key.
fn write(random: &mut StdRng) -> String {
    let (a, b, value) = (random.random_range(0..20), random.random_range(0..20), random.random_range(0..1000));
    match random.random_range(0..100) {
        0..30 => format!("INCR @count{a}"),
        30..45 => format!("RPUSH @list{a} {value}"),
        45..50 => format!("RPOPLPUSH @list{a} @list{b}"),
        50..55 => format!("RPUSH @{{t}}{a} {value}; RPOPLPUSH @{{t}}{a} @{{t}}{b}"),
        55..60 => format!("SADD @set{a} {value}; SPOP @set{b}; SADD @set{a} {b}"),
        60..62 => format!("SUNIONSTORE @union{a} @set{a} @set{b}"),
        62..68 => format!("HINCRBY @hash{a} f{} 1", b % 3),
        68..74 => format!("ZINCRBY @zset{a} 1 {b}"),
        74..78 => format!("XADD @stream{a} * f {value}"),
        78..82 => format!("MULTI; APPEND @text{a} {b}; INCR @count{b}; EXEC"),
        82..86 => format!("MULTI; SET @session{a} 1 PX 200; INCR @session{a}; EXPIRE @session{a} 100000; EXEC"),
        86..89 => format!("MSET @old{value} {a} @old{b} {a}; DEL @old{a} @text{b}"),
        89..91 => format!("RENAME @old{value} @new{a}"),
        91..93 => format!("MOVE @old{value} 1"),
        93..99 => format!("SELECT 1; INCR @count{a}; RPUSH @list{a} {b}; RPOPLPUSH @list{a} @list{b}; SELECT 0"),
        _ if a < 4 => "SELECT 1; FLUSHDB; SELECT 0".to_owned(),
        _ => format!("EVAL return(redis.call('incr',KEYS[1])) 1 @count{a}"),
    }
}
