//! Measures cross-shard transactions against their targets, on three nodes that host three shards, and one proxy.
//!
//! `cargo bench --bench cluster -- cross-shard` takes about 140 s, and fails if a figure is beyond its floor. The two sides of each ratio alternate in each
//! of `ROUNDS` (3), on the same CPUs as the load, which comes from one thread.

use std::collections::BTreeSet;
use std::io::{ErrorKind, Read, Write};
use std::net::TcpStream;
use std::os::fd::AsRawFd;
use std::process::ExitCode;
use std::time::{Duration, Instant};

use mio::unix::SourceFd;
use mio::{Events, Interest, Poll, Token};
use pontoon::net::descriptors;
use pontoon::protocol::resp::request::write_array;
use pontoon::protocol::script::Sha;
use pontoon::topology::Slot;

use crate::support::cluster::{Cluster, binary};

const SHARDS: [&str; 3] = ["a", "b", "c"];
const FEW: usize = 64;
const CROWD: usize = 8000;
/// How long a load is measured, after a third of that to warm up.
const TURN: Duration = Duration::from_secs(1);
const CROWD_TURN: Duration = Duration::from_secs(2);

const TWO_INCREMENTS: &str = "return {redis.call('INCR', KEYS[1]), redis.call('INCR', KEYS[2])}";
/// Increments undeclared keys of all shards, and uses every reply.
const MANY_CALLS: &str =
    "local sum = 0 for i = 1, tonumber(ARGV[1]) do sum = sum + redis.call('INCR', 'many:' .. i) end return sum";

/// What a client sends again and again.
#[derive(Clone)]
struct Exchange {
    request: Vec<u8>,
    /// The lines of a successful reply. An error is always the last line.
    lines: usize,
}

fn command(words: &[&str]) -> Vec<u8> {
    let mut out = Vec::new();
    write_array(&mut out, words.iter().map(|word| word.as_bytes()));
    out
}

impl Exchange {
    fn set(key: &str) -> Self {
        Self { request: command(&["SET", key, "1"]), lines: 1 }
    }

    fn multi(name: &[&str], keys: [&str; 2]) -> Self {
        let [first, second] = keys.map(|key| command(&[&name[..1], &[key], &name[1..]].concat()));
        Self { request: [command(&["MULTI"]), first, second, command(&["EXEC"])].concat(), lines: 6 }
    }

    fn script(source: &str, args: &[&str], lines: usize) -> Self {
        let sha = Sha::of(source.as_bytes()).hex();
        Self { request: command(&[&["EVALSHA", &*String::from_utf8_lossy(&sha)][..], args].concat()), lines }
    }
}

/// Connections to the proxy, each with one request in flight during a run.
struct Clients {
    poll: Poll,
    sockets: Vec<TcpStream>,
}

#[derive(Default)]
struct Outcome {
    per_second: f64,
    errors: u64,
}

impl Clients {
    fn connect(port: u16, count: usize) -> Self {
        let poll = Poll::new().expect("a poller");
        let connect = |number| {
            let socket = TcpStream::connect(("127.0.0.1", port)).expect("the proxy listens");
            socket.set_nodelay(true).and_then(|()| socket.set_nonblocking(true)).expect("socket options");
            let source = &mut SourceFd(&socket.as_raw_fd());
            poll.registry().register(source, Token(number), Interest::READABLE).expect("a new socket");
            socket
        };
        let sockets = (0..count).map(connect).collect();
        Self { poll, sockets }
    }

    /// Repeats one exchange on each of the first connections for `turn`, and waits for the last replies.
    fn run(&mut self, exchanges: &[Exchange], turn: Duration) -> Outcome {
        let (mut events, mut buffer) = (Events::with_capacity(1024), [0; 4096]);
        let (mut inputs, mut in_flight) = (vec![Vec::new(); exchanges.len()], exchanges.len());
        for (mut socket, exchange) in self.sockets.iter().zip(exchanges) {
            socket.write_all(&exchange.request).expect("a short request fits");
        }
        let from = Instant::now() + turn / 3;
        let (measured, mut outcome) = (from..from + turn, Outcome::default());
        while in_flight > 0 {
            self.poll.poll(&mut events, Some(Duration::from_secs(60))).expect("the poller works");
            assert!(!events.is_empty(), "{in_flight} requests are never answered");
            let now = Instant::now();
            for Token(at) in events.iter().map(mio::event::Event::token) {
                let (mut socket, input) = (&self.sockets[at], &mut inputs[at]);
                match socket.read(&mut buffer) {
                    Ok(bytes @ 1..) => input.extend_from_slice(&buffer[..bytes]),
                    Err(error) if error.kind() == ErrorKind::WouldBlock => continue,
                    other => panic!("the proxy closed a connection: {other:?}"),
                }
                let lines = || input.split_inclusive(|byte| *byte == b'\n');
                let is_error = lines().any(|line| line.starts_with(b"-"));
                if !input.ends_with(b"\n") || !is_error && lines().count() < exchanges[at].lines {
                    continue;
                }
                input.clear();
                outcome.errors += u64::from(is_error);
                if !is_error && measured.contains(&now) {
                    outcome.per_second += 1.0 / turn.as_secs_f64();
                }
                if now < measured.end {
                    socket.write_all(&exchanges[at].request).expect("a short request fits");
                } else {
                    in_flight -= 1;
                }
            }
        }
        outcome
    }

    /// Thousands of exchanges a second, none of which may fail.
    fn rate(&mut self, exchanges: &[Exchange]) -> f64 {
        let outcome = self.run(exchanges, TURN);
        assert_eq!(outcome.errors, 0, "requests failed without overload");
        outcome.per_second / 1e3
    }
}

/// The bounds of a ratio. If the goal is below the floor, less is better.
#[derive(Clone, Copy)]
struct Target {
    goal: f64,
    floor: f64,
}

#[derive(Default)]
struct Table {
    misses: Vec<String>,
}

impl Table {
    /// Prints the medians of two figures and of their ratio.
    fn row(&mut self, what: &str, rounds: &[[f64; 2]], target: Option<Target>) {
        let sorted = |figure: fn(&[f64; 2]) -> f64| {
            let mut figures: Vec<f64> = rounds.iter().map(figure).collect();
            figures.sort_by(f64::total_cmp);
            figures
        };
        let (middle, ratios) = (rounds.len() / 2, sorted(|[first, second]| first / second));
        let (first, second, ratio) = (sorted(|it| it[0])[middle], sorted(|it| it[1])[middle], ratios[middle]);
        let bounds = target.map_or_else(|| " | ".to_owned(), |it| format!("{} | {}", it.goal, it.floor));
        let (least, most) = (ratios[0], ratios[rounds.len() - 1]);
        println!("| {what} | {first:.2} | {second:.2} | {ratio:.2} ({least:.2} to {most:.2}) | {bounds} |");
        let is_met = |Target { goal, floor }| if goal < floor { ratio <= floor } else { ratio >= floor };
        if !target.is_none_or(is_met) {
            self.misses.push(what.to_owned());
        }
    }
}

fn rounds<R>(round: impl FnMut() -> R) -> Vec<R> {
    let count = std::env::var("ROUNDS").map_or(3, |text| text.parse().expect("a number"));
    std::iter::repeat_with(round).take(count).collect()
}

/// Keys in the first or the last shard, which own the ends of the slot range. The first `FEW` share no slot.
fn keys(is_in_first: bool) -> Vec<String> {
    let mut used = BTreeSet::new();
    let fits = |key: &String| {
        let slot = Slot::of_key(key.as_bytes()).number();
        let is_there = if is_in_first { slot < 5000 } else { slot > 11_500 };
        is_there && (used.len() > FEW || used.insert(slot))
    };
    (0..).map(|number| format!("key{number}")).filter(fits).take(CROWD + 1).collect()
}

fn terms(cluster: &Cluster) -> u64 {
    SHARDS.iter().map(|name| cluster.shard(name).and_then(|shard| shard["term"].as_u64()).expect("a term")).sum()
}

/// Sends a request whose reply is short, and must not be an error.
fn ask(mut socket: &TcpStream, request: &[u8]) {
    let mut reply = [0; 512];
    let bytes = socket.write_all(request).and_then(|()| socket.read(&mut reply)).expect("a reply");
    assert!(bytes > 0 && reply[0] != b'-', "{}", String::from_utf8_lossy(&reply[..bytes]));
}

/// Repeats a request of so many calls for a while. Returns the cluster's CPU time per call in microseconds, and the time per request in
/// milliseconds.
fn cost_of(cluster: &Cluster, socket: &TcpStream, request: &[u8], calls: u32) -> [f64; 2] {
    let (before, began, mut runs) = (cluster.cpu(), Instant::now(), 0);
    while began.elapsed() < TURN * 3 / 2 {
        ask(socket, request);
        runs += 1;
    }
    [
        (cluster.cpu() - before).as_secs_f64() * 1e6 / f64::from(runs * calls),
        began.elapsed().as_secs_f64() * 1e3 / f64::from(runs),
    ]
}

/// Compares one client's reads of two shards with the same reads under one hash tag.
fn compare_reads(cluster: &Cluster, socket: &TcpStream, [first, last]: [&str; 2], table: &mut Table) {
    let members = Vec::from_iter((0..30).map(|number| number.to_string())).join(" ");
    let fill = |line: String| ask(socket, &command(&Vec::from_iter(line.split(' '))));
    for (key, skipped) in [(format!("{{{first}}}a"), 0), (format!("{{{first}}}b"), 10), (format!("{{{last}}}b"), 10)] {
        let members = Vec::from_iter(members.split(' ').skip(skipped).take(20)).join(" ");
        fill(format!("SADD {key}:set {members}"));
        fill(format!("PFADD {key}:log {members}"));
        fill(format!("XADD {key}:stream * field value"));
    }
    for line in [
        "SINTER @a:set @b:set",
        "PFCOUNT @a:log @b:log",
        "XREAD STREAMS @a:stream @b:stream 0 0",
        "EVAL_RO return(redis.call('SCARD',KEYS[1])+redis.call('SCARD',KEYS[2])) 2 @a:set @b:set",
    ] {
        let [apart, tagged] = [last, first].map(|tag| {
            let line = line.replace("@a", &format!("{{{first}}}a")).replace("@b", &format!("{{{tag}}}b"));
            command(&Vec::from_iter(line.split(' ')))
        });
        let costs = rounds(|| [&apart, &tagged].map(|request| cost_of(cluster, socket, request, 1)[0]));
        let name = line.split(' ').next().unwrap_or(line);
        let what = format!("one client's `{name}` of two shards: CPU microseconds, to one hash tag");
        table.row(&what, &costs, Some(Target { goal: 3.0, floor: 4.5 }));
    }
}

pub fn main() -> ExitCode {
    descriptors::raise_limit();
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &SHARDS, 3, ["", ""], &[]);
    SHARDS.iter().for_each(|shard| cluster.await_health(shard));
    let socket = TcpStream::connect(("127.0.0.1", cluster.proxy_port)).expect("the proxy listens");
    [TWO_INCREMENTS, MANY_CALLS].iter().for_each(|source| ask(&socket, &command(&["SCRIPT", "LOAD", source])));
    let (mut few, mut table) = (Clients::connect(cluster.proxy_port, FEW), Table::default());
    let (of_first, of_last) = (keys(true), keys(false));
    println!("| medians | measured | compared with | ratio (least to most) | goal | floor |");
    println!("| --- | --- | --- | --- | --- | --- |");

    // Each of two shards coordinates half of them.
    let pairs =
        (0..FEW).map(|at| if at % 2 == 0 { [&*of_first[at], &of_last[at]] } else { [&*of_last[at], &of_first[at]] });
    let (apart, sets): (Vec<Exchange>, Vec<Exchange>) =
        pairs.map(|keys| (Exchange::multi(&["SET", "1"], keys), Exchange::set(keys[0]))).unzip();
    let latencies = rounds(|| [&apart, &sets].map(|exchanges| 1.0 / few.rate(&exchanges[..1])));
    table.row("one client: milliseconds per transaction, to a `SET`", &latencies, None);
    let rates = rounds(|| [few.rate(&apart), few.rate(&sets)]);
    table.row(
        "64 clients that share no key: thousand a second, to `SET`s",
        &rates,
        Some(Target { goal: 0.5, floor: 0.28 }),
    );

    compare_reads(&cluster, &socket, [&of_first[0], &of_last[0]], &mut table);

    let script = |calls: u32| Exchange::script(MANY_CALLS, &["0", &calls.to_string()], 1).request;
    let costs = rounds(|| [10_000, 100].map(|calls| cost_of(&cluster, &socket, &script(calls), calls)));
    let [cpu, times] = [0, 1].map(|at| Vec::from_iter(costs.iter().map(|[long, short]| [long[at], short[at]])));
    table.row(
        "script of 10,000 calls: CPU microseconds per call, to one of 100",
        &cpu,
        Some(Target { goal: 1.0, floor: 2.0 }),
    );
    table.row("the same: milliseconds per script", &times, None);

    let (mut crowd, terms_before, mut errors) = (Clients::connect(cluster.proxy_port, CROWD), terms(&cluster), 0);
    for (is_script, is_first) in [(false, true), (false, false), (true, true), (true, false)] {
        let hot = &*of_first[CROWD];
        let exchanges = Vec::from_iter(of_last[..CROWD].iter().map(String::as_str).map(|own| {
            let keys = if is_first { [hot, own] } else { [own, hot] };
            match is_script {
                true => Exchange::script(TWO_INCREMENTS, &["2", keys[0], keys[1]], 3),
                false => Exchange::multi(&["INCR"], keys),
            }
        }));
        let how = format!(
            "hot key {}, by {}",
            if is_first { "first" } else { "last" },
            if is_script { "script" } else { "`MULTI`" }
        );
        let rates = rounds(|| [few.rate(&exchanges[..FEW]), few.rate(&sets)]);
        table.row(
            &format!("{how}: 64 clients, thousand a second, to `SET`s"),
            &rates,
            Some(Target { goal: 0.25, floor: 0.08 }),
        );
        let usual = rates.iter().map(|[rate, _]| rate).sum::<f64>() / rates.len() as f64;
        let crowded = rounds(|| {
            let outcome = crowd.run(&exchanges, CROWD_TURN);
            errors += outcome.errors;
            [outcome.per_second / 1e3, usual]
        });
        table.row(&format!("{how}: 8,000 clients, to 64"), &crowded, Some(Target { goal: 0.9, floor: 0.5 }));
    }
    let elections = terms(&cluster) - terms_before;
    println!("| elections under 8,000 clients, which got {errors} errors | {elections} | | | 0 | 0 |");
    table.misses.extend((elections > 0).then(|| "elections".to_owned()));
    table.misses.iter().for_each(|what| eprintln!("beyond its floor: {what}"));
    ExitCode::from(u8::from(!table.misses.is_empty()))
}
