//! CPU time of a `get` and a `set` at pipeline depth 1: the memcached protocol compared with RESP, and with twemproxy.
//!
//! `cargo bench --bench cluster -- memcached` (Debian: `memcached`, `nutcracker`). `REQUESTS` (100,000) and `ROUNDS` (5) set the
//! length. The proxy has CPU 0, and the load and the backend share the others.

use std::process::Command;
use std::time::Duration;

use crate::load::speech::{Heard, Keys, Op, Picker, Resp, Speaker, Template, Work, blank_key};
use crate::load::{Load, Pace, Span, drive};
use crate::support::cluster::{Cluster, binary};
use crate::support::processes::{Running, free_port, listens, wait};

const CLIENTS: usize = 50;
const KEYS: u64 = 10_000;
const VALUE_BYTES: usize = 100;

/// A client of memcached.
struct Memcached {
    template: Template,
    picker: Picker,
    /// How long its replies are, and how they end.
    reply: (usize, &'static [u8]),
}

impl Memcached {
    fn new(work: Work, client: usize) -> Self {
        let (key, value) = (blank_key(work.value_bytes), "x".repeat(work.value_bytes));
        let item = format!("{}\r\n{value}\r\n", value.len());
        let (request, reply) = match work.op {
            Op::Set => (format!("set {key} 0 0 {item}"), (8, &b"STORED\r\n"[..])),
            _ => (format!("get {key}\r\n"), (format!("VALUE {key} 0 {item}END\r\n").len(), &b"END\r\n"[..])),
        };
        Self { template: Template::new(request.into(), key.as_bytes()), picker: Picker::new(work.keys, client), reply }
    }
}

impl Speaker for Memcached {
    fn greeting(&self) -> (Vec<u8>, usize) {
        (Vec::new(), 0)
    }

    fn request(&mut self, out: &mut Vec<u8>) {
        self.template.write(out, &mut self.picker);
    }

    fn hear(&mut self, bytes: &[u8], _out: &mut Vec<u8>) -> Result<Heard, String> {
        let (length, end) = self.reply;
        match bytes.get(..length) {
            Some(reply) if reply.ends_with(end) => Ok(Heard::Answer { length, error: None }),
            None if !bytes.starts_with(b"END") && !bytes.starts_with(b"SERVER_ERROR") => Ok(Heard::Part),
            _ => Err(String::from_utf8_lossy(bytes).into_owned()),
        }
    }
}

/// Where requests go, and in which protocol.
#[derive(Clone, Copy)]
enum Port {
    Resp(u16),
    Memcached(u16),
}

/// Microseconds of these processes for each request.
fn cost(port: Port, op: Op, keys: Keys, requests: u64, processes: &[&Running]) -> f64 {
    let work = Work { op, value_bytes: VALUE_BYTES, keys };
    let speaker = |client| -> Box<dyn Speaker> {
        match port {
            Port::Resp(_) => Box::new(Resp::new(work, client, None)),
            Port::Memcached(_) => Box::new(Memcached::new(work, client)),
        }
    };
    let (Port::Resp(number) | Port::Memcached(number)) = port;
    let (clients, pace) =
        if keys == Keys::Each { (1, Pace::Closed { depth: 100 }) } else { (CLIENTS, Pace::Closed { depth: 1 }) };
    let load = Load { ports: &[number], clients, pace, span: Span::Requests(requests), speaker: &speaker };
    let time = || processes.iter().map(|process| process.cpu()).sum::<Duration>();
    let outcome = drive(&load, &time).expect("answers");
    assert_eq!(outcome.first_error, None);
    outcome.cpu.as_secs_f64() * 1e6 / outcome.answered as f64
}

pub fn main() {
    let requests = std::env::var("REQUESTS").map_or(100_000, |text| text.parse().expect("a number"));
    let others = format!("1-{}", std::thread::available_parallelism().map_or(1, |count| count.get() - 1));
    Command::new("taskset")
        .args(["-cp", &others, &std::process::id().to_string()])
        .output()
        .expect("taskset is needed");
    let dir = tempfile::tempdir().expect("a directory");
    let start = |cores: &str, program: &str, line: String, port: u16| {
        let (log, args) = (dir.path().join(format!("{port}.log")), line.split(' ').collect::<Vec<_>>());
        let process = Running::start(cores, &log, program, &args).unwrap_or_else(|error| panic!("{program}: {error}"));
        wait(program, || listens(port));
        process
    };
    let cluster = Cluster::start(binary(), dir.path(), &["a", "b"], 3, [&others, &others], &[]);
    let [resp, text, twem, first, second, statistics] = [(); 6].map(|()| free_port());
    let line = format!("proxy --workers 1 --listen 127.0.0.1:{resp} --memcached-listen 127.0.0.1:{text}");
    let proxy = start("0", &binary(), line, text);
    let _servers =
        [first, second].map(|port| start(&others, "memcached", format!("-l 127.0.0.1 -p {port} -u nobody -t 1"), port));
    let servers = format!("  servers:\n   - 127.0.0.1:{first}:1\n   - 127.0.0.1:{second}:1\n");
    let config = format!("alpha:\n  listen: 127.0.0.1:{twem}\n  hash: crc32a\n  distribution: ketama\n{servers}");
    std::fs::write(dir.path().join("twemproxy.yml"), config).expect("a file");
    let twemproxy = start("0", "nutcracker", format!("-c twemproxy.yml -a 127.0.0.1 -s {statistics}"), twem);

    let (resp, text, twem) = (Port::Resp(resp), Port::Memcached(text), Port::Memcached(twem));
    [text, twem].into_iter().for_each(|port| _ = cost(port, Op::Set, Keys::Each, KEYS, &[]));
    let all: Vec<&Running> = cluster.nodes.iter().chain([&proxy]).collect();
    println!("| microseconds for a request: median (least to most) | memcached's protocol | the other | ratio |");
    println!("| --- | --- | --- | --- |");
    for (name, op) in [("get", Op::Get), ("set", Op::Set)] {
        let of = |port, processes: &[&Running]| cost(port, op, Keys::Any(KEYS), requests, processes);
        crate::support::compare(&format!("`{name}`, proxy, beside RESP"), || {
            [of(text, &[&proxy]), of(resp, &[&proxy])]
        });
        crate::support::compare(&format!("`{name}`, proxy and three nodes, beside RESP"), || {
            [of(text, &all), of(resp, &all)]
        });
        crate::support::compare(&format!("`{name}`, proxy, beside twemproxy"), || {
            [of(text, &[&proxy]), of(twem, &[&twemproxy])]
        });
    }
}
