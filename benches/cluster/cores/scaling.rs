//! What a second thread gains on two CPUs.

use std::process::Command;
use std::time::{Duration, Instant};

use pontoon::protocol::resp::request::write_array;

use super::deployment::{Deployment, Program, Shape};
use super::requests::{self, CLIENTS, KEYS, for_ms, per_second};
use crate::load::speech::{Heard, Keys, Op, Picker, Resp, Speaker, Template, Work, blank_key};
use crate::resp::Client;
use crate::support::processes::{listens, wait};
use crate::support::table::{Table, Target, alternate};

const SHARDS: usize = 8;
/// So long that the proxy and the clients need under a tenth of the CPU time.
const SCRIPT_TIME: Duration = Duration::from_micros(300);
const SCRIPT: &str = "local sum = 0 for i = 1, tonumber(ARGV[1]) do sum = sum + #tostring(i) end return redis.call('INCRBY', KEYS[1], sum)";
/// If two nodes gain less than this over one, the machine did not deliver two CPUs, and the round is void.
const CONTROL_GAIN_MIN: f64 = 1.7;
const STARTUP_KEYS: u64 = 1_500_000;

/// A client that calls `SCRIPT` on random keys.
struct ScriptClient {
    template: Template,
    picker: Picker,
    replies: Resp,
}

impl Speaker for ScriptClient {
    fn greeting(&self) -> (Vec<u8>, usize) {
        (Vec::new(), 0)
    }

    fn request(&mut self, out: &mut Vec<u8>) {
        self.template.write(out, &mut self.picker);
    }

    fn hear(&mut self, bytes: &[u8], out: &mut Vec<u8>) -> Result<Heard, String> {
        self.replies.hear(bytes, out)
    }
}

/// Returns the calls per second, and the nodes' CPU time per call.
fn call_scripts(deployment: &Deployment, loops: u64, ms: u64) -> (f64, Duration) {
    let (key, loops, mut request) = (blank_key(0), loops.to_string(), Vec::new());
    write_array(&mut request, ["EVAL", SCRIPT, "1", &key, &loops].into_iter().map(str::as_bytes));
    let work = Work { op: Op::Set, value_bytes: 0, keys: Keys::Any(KEYS) };
    let before = deployment.cpu();
    let outcome = requests::run(deployment.proxy_port, 2 * CLIENTS, 1, for_ms(ms), &|client| {
        let (template, picker) = (Template::new(request.clone(), key.as_bytes()), Picker::new(work.keys, client));
        Box::new(ScriptClient { template, picker, replies: Resp::new(work, client, None) })
    });
    let cpu = deployment.cpu() - before;
    // The calls that are still queued must not take CPU time from the next run.
    deployment.client().ask("FLUSHALL");
    (per_second(&outcome), cpu.div_f64(outcome.answered as f64))
}

pub fn scripts(table: &mut Table) {
    let start = |(threads, nodes)| {
        Deployment::start(Program::with_threads(threads), Shape { nodes, shards: SHARDS, replicas: 1 })
    };
    let deployments = [(1, 1), (2, 1), (1, 2)].map(start);
    let mut loops = 1000;
    for _ in 0..3 {
        let (_, time) = call_scripts(&deployments[0], loops, 500);
        loops = (loops as f64 * SCRIPT_TIME.div_duration_f64(time)).ceil() as u64;
    }
    let mut valid = 0;
    for round in 0..2 * table.rounds() {
        let [one, two, control] = alternate(round, &deployments, |deployment| call_scripts(deployment, loops, 1000).0);
        if control < CONTROL_GAIN_MIN * one {
            eprintln!("(a void round: two nodes gained {:.2} times, two threads {:.2})", control / one, two / one);
            continue;
        }
        table.add("2 threads: scripts/s, to 1 thread", Target { goal: 1.8, floor: 1.4 }, [two, one]);
        table.add("2 threads: scripts/s, to two nodes", Target { goal: 1.0, floor: 0.75 }, [two, control]);
        valid += 1;
        if valid == table.rounds() {
            break;
        }
    }
    if valid == 0 {
        table.void("2 threads: scripts/s");
    }
}

/// The time until every shard serves its last write, after a kill under default settings. Part of the data is in snapshots, and the rest
/// in the log. Each start gets a fresh copy of the directory, which is in the page cache.
pub fn startup(table: &mut Table) {
    let mut deployment = Deployment::start(Program::with_threads(1), Shape::full(1, SHARDS));
    requests::fill(deployment.proxy_port, STARTUP_KEYS);
    let last_keys: Vec<String> = (0..SHARDS).map(|shard| deployment.key_of(shard)).collect();
    last_keys.iter().for_each(|key| assert_eq!(deployment.client().ask(&format!("SET {key} last")), "+OK"));
    deployment.proxy = None;
    deployment.nodes.clear();
    let port = deployment.node_ports[0];
    let milliseconds = |program: &Program| {
        let copy = Command::new("sh")
            .args(["-c", "rm -rf copy && cp -a n0 copy && sync"])
            .current_dir(deployment.dir())
            .status();
        assert!(copy.is_ok_and(|status| status.success()), "the data directory cannot be copied");
        let began = Instant::now();
        let mut node = deployment.start_node(program, 0, "copy");
        wait("the node", || {
            assert!(node.is_running(), "the node has exited: {}", node.last_words());
            listens(port)
        });
        let mut client = Client::connect(port);
        last_keys.iter().for_each(|key| wait("a shard", || client.ask(&format!("GET {key}")) == "$4 last"));
        began.elapsed().as_secs_f64() * 1e3
    };
    for round in 0..table.rounds() {
        let times = alternate(round, &[2, 1].map(Program::with_threads), milliseconds);
        table.add("2 threads: ms of startup with 8 shards, to 1 thread", Target { goal: 0.55, floor: 0.85 }, times);
    }
}
