//! A replicated shard behind a proxy, compared with one `redis-server` that syncs every write, and with the setup that Pontoon replaces: a
//! primary and two replicas, which all sync every write, behind twemproxy (Debian: `nutcracker`).
//!
//! `cargo bench --bench cluster -- one-redis` fails if a ratio misses its floor. The three nodes, or the Redis servers, share the first
//! CPU. The proxy and `redis-benchmark` share the second. The three systems alternate in each of `ROUNDS` (5). `PONTOON_BEFORE` names an older build
//! to compare with too.

use std::path::Path;
use std::process::{Command, ExitCode};

use crate::support::cluster::{Cluster, binary, binary_before};
use crate::support::processes::{Running, free_port, listens, redis_says, wait};
use crate::support::table::{Table, Target, alternate};

pub const CPUS: [&str; 2] = ["0", "1"];
pub const KEYS: &str = "100000";
const CLIENTS: u32 = 64;
const NO_FLOOR: Target = Target { goal: 1.0, floor: 0.0 };

/// Requests per second of 64 clients on the second CPU, with values of 100 bytes and random keys among `keys`.
pub fn rate(port: u16, command: &str, depth: u32, requests: u32, keys: &str) -> f64 {
    rate_on(Some(CPUS[1]), port, command, depth, requests, keys)
}

/// The same on this CPU, or on any.
pub fn rate_on(cpu: Option<&str>, port: u16, command: &str, depth: u32, requests: u32, keys: &str) -> f64 {
    run_benchmark(cpu, port, Load { command, clients: CLIENTS, depth, requests }, keys)
}

#[derive(Clone, Copy)]
struct Load<'a> {
    /// The name of one of `redis-benchmark`'s tests, or the words of a request.
    command: &'a str,
    clients: u32,
    /// The length of each client's pipeline.
    depth: u32,
    requests: u32,
}

fn run_benchmark(cpu: Option<&str>, port: u16, load: Load, keys: &str) -> f64 {
    let numbers = [port.into(), load.clients, load.depth, load.requests];
    let [port, clients, depth, requests] = numbers.map(|number| number.to_string());
    let mut benchmark = Command::new("env");
    if let Some(cpu) = cpu {
        benchmark.args(["taskset", "-c", cpu]);
    }
    benchmark.args(["redis-benchmark", "--csv", "-c", &clients, "-d", "100", "-r", keys]);
    benchmark.args(["-p", &port, "-P", &depth, "-n", &requests]);
    let output = benchmark.args((!load.command.contains(' ')).then_some("-t")).args(load.command.split(' ')).output();
    let text = String::from_utf8(output.expect("env is installed").stdout).expect("it prints text");
    let rate = text.lines().last().and_then(|row| row.rsplit(',').nth(6)?.trim_matches('"').parse().ok());
    rate.unwrap_or_else(|| panic!("redis-benchmark printed no rate: {text}"))
}

/// Processes that serve one port.
struct Service {
    port: u16,
    _processes: Vec<Running>,
}

/// Starts a server that syncs every write, in a directory of its own.
fn start_redis(dir: &Path, port: u16, primary: Option<u16>) -> Running {
    let dir = dir.join(format!("redis-{port}"));
    std::fs::create_dir(&dir).expect("a directory");
    let mut config = format!("port {port}\nbind 127.0.0.1\nsave ''\nappendonly yes\nappendfsync always\n");
    config += "repl-diskless-sync-delay 0\n";
    if let Some(primary) = primary {
        config += &format!("replicaof 127.0.0.1 {primary}\n");
    }
    std::fs::write(dir.join("redis.conf"), config).expect("a file");
    let server = Running::start(CPUS[0], &dir.join("redis.log"), "redis-server", &["redis.conf"]);
    let server = server.expect("redis-server is installed");
    wait("Redis", || redis_says(port, &["ping"]).contains("PONG"));
    server
}

fn single_redis(dir: &Path) -> Service {
    let port = free_port();
    Service { port, _processes: vec![start_redis(dir, port, None)] }
}

fn replicated_redis(dir: &Path) -> Service {
    let [port, primary, statistics] = [(); 3].map(|()| free_port());
    let mut processes = vec![start_redis(dir, primary, None)];
    processes.extend((0..2).map(|_| start_redis(dir, free_port(), Some(primary))));
    wait("two replicas", || redis_says(primary, &["info", "replication"]).matches("state=online").count() == 2);
    let config = format!("alpha:\n  listen: 127.0.0.1:{port}\n  redis: true\n  servers:\n   - 127.0.0.1:{primary}:1\n");
    std::fs::write(dir.join("twemproxy.yml"), config).expect("a file");
    let args = ["-c", "twemproxy.yml", "-a", "127.0.0.1", "-s", &statistics.to_string()];
    let twemproxy = Running::start(CPUS[1], &dir.join("twemproxy.log"), "nutcracker", &args);
    processes.push(twemproxy.expect("nutcracker is installed"));
    wait("twemproxy", || listens(port));
    Service { port, _processes: processes }
}

/// Compares the reads that could take the log with those that cannot.
fn compare_reads(cluster: &Cluster, older: Option<&Cluster>, table: &mut Table) {
    let rate = |cluster: &Cluster, command: &str, requests| {
        run_benchmark(Some(CPUS[1]), cluster.proxy_port, Load { command, clients: 1, depth: 1, requests }, KEYS)
    };
    redis_says(cluster.proxy_port, &["XADD", "stream", "*", "field", "value"]);
    let scripts =
        ["EVAL", "EVAL_RO"].map(|name| format!("{name} return(redis.call('GET',KEYS[1])) 1 key:__rand_int__"));
    let streams = ["XREAD BLOCK 0", "XREAD"].map(|start| format!("{start} STREAMS stream 0"));
    for (name, commands, target) in [
        ("EVALs/s that only read, one client, to EVAL_RO", scripts, Target { goal: 0.95, floor: 0.85 }),
        ("XREAD BLOCKs/s that find entries, one client, to XREAD", streams, Target { goal: 0.9, floor: 0.75 }),
    ] {
        for round in 0..table.rounds() {
            table.add(name, target, alternate(round, &commands, |command| rate(cluster, command, 5_000)));
        }
        table.print_rows();
    }
    let Some(older) = older else { return };
    let per_cpu_second = |cluster: &&Cluster| {
        const WAITS: u32 = 1_000;
        let before = cluster.cpu();
        rate(cluster, "XREAD BLOCK 1 STREAMS idle 0", WAITS);
        f64::from(WAITS) / (cluster.cpu() - before).as_secs_f64()
    };
    for round in 0..table.rounds() {
        let name = "XREAD BLOCKs of an idle stream per CPU second, to the older build";
        table.add(name, Target { goal: 1.0, floor: 0.9 }, alternate(round, &[cluster, older], per_cpu_second));
    }
    table.print_rows();
}

pub fn main() -> ExitCode {
    let dir = tempfile::tempdir().expect("a directory");
    let cluster = Cluster::start(binary(), dir.path(), &["a"], 3, CPUS, &[]);
    cluster.await_health("a");
    let single = single_redis(dir.path());
    let replicated = replicated_redis(dir.path());
    let ports = [cluster.proxy_port, single.port, replicated.port];
    let older_dir = tempfile::tempdir().expect("a directory");
    let older = binary_before().map(|program| Cluster::start(program, older_dir.path(), &["a"], 3, CPUS, &[]));
    if let Some(older) = &older {
        older.await_health("a");
        rate(older.proxy_port, "set", 32, 500_000, KEYS);
    }
    // Nearly every key exists after this.
    alternate(0, &ports, |port| rate(*port, "set", 32, 500_000, KEYS));
    let mut table = Table::new(std::env::var("ROUNDS").map_or(5, |text| text.parse().expect("a number")));
    let mut of_replicated = table.continuation();
    let many = |command, depth, requests| Load { command, clients: CLIENTS, depth, requests };
    let one = |command, requests| Load { command, clients: 1, depth: 1, requests };
    for (name, load, target) in [
        ("strong GETs/s, pipeline 32", many("get", 32, 1_000_000), Target { goal: 1.0, floor: 0.7 }),
        ("durable SETs/s, pipeline 32", many("set", 32, 400_000), Target { goal: 0.8, floor: 0.6 }),
        ("strong GETs/s, pipeline 1", many("get", 1, 80_000), Target { goal: 0.7, floor: 0.55 }),
        ("durable SETs/s, pipeline 1", many("set", 1, 50_000), Target { goal: 0.7, floor: 0.55 }),
        ("strong GETs/s, one client", one("get", 8_000), NO_FLOOR),
        ("durable SETs/s, one client", one("set", 2_000), NO_FLOOR),
    ] {
        let measure = |port: &u16| run_benchmark(Some(CPUS[1]), *port, load, KEYS);
        for round in 0..table.rounds() {
            let [pontoon, single, replicated] = alternate(round, &ports, measure);
            table.add(name, target, [pontoon, single]);
            if let Some(older) = &older {
                let rates = alternate(round, &[cluster.proxy_port, older.proxy_port], measure);
                table.add(&format!("{name}, to the older build"), Target { goal: 1.0, floor: 0.95 }, rates);
            }
            let name = format!("{name}, to replicated Redis behind twemproxy");
            of_replicated.add(&name, NO_FLOOR, [pontoon, replicated]);
        }
        table.print_rows();
    }
    compare_reads(&cluster, older.as_ref(), &mut table);
    of_replicated.print_rows();
    if table.floors_hold() { ExitCode::SUCCESS } else { ExitCode::FAILURE }
}
