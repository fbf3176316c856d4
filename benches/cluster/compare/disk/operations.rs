//! The parts that measure a node as a whole: startup, catch-up, the operator's commands, and what overwrites cost on disk.

use std::process::Command;
use std::time::{Duration, Instant};

use serde_json::Value;

use super::data::DataSet;
use super::probes::{PAUSE, await_idle, files, io_of_threads, peak_bytes, peak_memory};
use super::servers::Pontoon;
use super::{Bench, MIB, SMALL};
use crate::compare::programs;
use crate::load::Pace;
use crate::load::speech::Op;
use crate::resp::Client;
use crate::support::cluster::binary_of_release;
use crate::support::processes::wait;
use crate::support::table::{Target, alternate};

const OVERWRITES: usize = 3;
/// Longer than a full compaction waits before it asks for its turn again.
const COMPACTION_PAUSE: Duration = Duration::from_secs(11);

/// The files of both programs are in the page cache.
pub fn startup(bench: &mut Bench, pontoon: &mut Pontoon, data: &DataSet) {
    let mut release = Pontoon::start(&binary_of_release(), 8, None);
    data.write(release.proxy_port, 0..data.keys, 0);
    let (keys, span, mut servers) = (data.every(1), bench.span, [pontoon, &mut release]);
    let cases = [("SIGTERM", Target { goal: 0.05, floor: 0.25 }), ("kill -9", Target { goal: 0.5, floor: 1.5 })];
    for (end, target) in cases {
        for round in 0..bench.table.rounds() {
            let [(own, peak), (released, _)] = alternate(round, &[0, 1], |&at| {
                servers.iter().for_each(|server| await_idle(&server.node, PAUSE / 4));
                let server = &mut *servers[at];
                if end == "SIGTERM" {
                    server.terminate();
                } else {
                    // The last pipelines are still in flight when this returns.
                    keys.run(server.proxy_port, Op::Set, 64, Pace::Closed { depth: 16 }, span);
                    server.node.kill();
                }
                (milliseconds_to_serve(server, data), peak_bytes(&server.node))
            });
            let row = format!("ms of startup with {} keys after {end}, to the last release", data.keys);
            bench.table.add(&row, target, [own, released]);
            bench.add_peak(&format!("startup after {end}"), peak);
        }
    }
    bench.done("startup");
}

/// Starts the node, and reads enough keys to reach every shard. The proxy would add its time to reconnect.
fn milliseconds_to_serve(pontoon: &mut Pontoon, data: &DataSet) -> f64 {
    let began = Instant::now();
    pontoon.start_node(&[]);
    let mut client = Client::connect(pontoon.node_ports[0]);
    for number in (0..100).map(|hundredths| data.keys * hundredths / 100) {
        wait("a shard", || client.ask(&format!("EXISTS {}", data.key(number))) == ":1");
    }
    let took = began.elapsed();
    pontoon.await_shards();
    took.as_secs_f64() * 1e3
}

/// A second node, on the same disk, gets a replica of every shard.
pub fn new_replica(bench: &mut Bench, pontoon: &mut Pontoon, data: &DataSet) {
    let mebibytes = pontoon.counted_bytes(data.keys) as f64 / MIB as f64;
    for _ in 0..bench.table.rounds() {
        await_idle(&pontoon.node, PAUSE);
        let disk = sequential_write(pontoon, 4 * bench.limit);
        pontoon.save(2, 1);
        let mut second = pontoon.spawn("n1", &["node", "--name=n1", "--data=n1"]);
        pontoon.await_shape(2, 1);
        pontoon.save(2, 2);
        let began = Instant::now();
        let sender = peak_memory(&pontoon.node, || pontoon.await_shape(2, 2));
        let row = format!("MiB/s to a new replica, {data}, to fio's sequential write");
        bench.table.add(&row, Target { goal: 0.5, floor: 0.15 }, [mebibytes / began.elapsed().as_secs_f64(), disk]);
        bench.add_peak("catch-up", sender.max(peak_bytes(&second)));
        pontoon.save(1, 1);
        pontoon.await_shape(1, 1);
        wait("the removed node to exit", || !second.is_running());
        std::fs::remove_dir_all(pontoon.dir.path().join("n1")).expect("our directory");
    }
}

/// MiB per second, by fio.
fn sequential_write(pontoon: &Pontoon, bytes: u64) -> f64 {
    let mut fio = Command::new(programs::installed("fio", "fio").unwrap_or_else(|why| panic!("{why}")));
    fio.args(["--name=write", "--rw=write", "--bs=1M", "--direct=1", "--ioengine=libaio", "--iodepth=8"]);
    fio.args(["--end_fsync=1", "--unlink=1", "--output-format=json", &format!("--size={bytes}")]);
    let output = fio.current_dir(&pontoon.dir).output().expect("fio starts");
    let report: Value = serde_json::from_slice(&output.stdout).unwrap_or_default();
    let rate = report["jobs"][0]["write"]["bw_bytes"].as_f64().filter(|_| output.status.success());
    rate.unwrap_or_else(|| panic!("fio: {}", String::from_utf8_lossy(&output.stderr))) / MIB as f64
}

/// The peak memory of the operator's commands or of the node, whichever is larger.
pub fn peaks(bench: &mut Bench, pontoon: &Pontoon, data: &DataSet) {
    let mut run = |cluster: &Pontoon, args: &[&str]| {
        let (mut own, began) = (0, Instant::now());
        let node = peak_memory(&cluster.node, || {
            let mut command = cluster.spawn(args[0], args);
            while command.is_running() {
                own = own.max(peak_bytes(&command));
                std::thread::sleep(Duration::from_millis(10));
            }
            assert!(command.succeeds(), "{}: {}", args[0], command.last_words());
        });
        eprintln!("({} took {:.1?}: {} MiB, and {} in the node)", args[0], began.elapsed(), own / MIB, node / MIB);
        bench.add_peak(args[0], own.max(node));
    };
    let [dump, backup] = ["dump.rdb", "backup"].map(|name| pontoon.dir.path().join(name).display().to_string());
    run(pontoon, &["verify"]);
    run(pontoon, &["export", &dump]);
    std::fs::remove_file(dump).expect("our file");
    run(pontoon, &["backup", &backup, "--bytes-per-second=4gb"]);
    let restored = Pontoon::before_init(&pontoon.program, 8, pontoon.limit);
    run(&restored, &["restore", &backup]);
    restored.counted_bytes(data.keys);
    std::fs::remove_dir_all(backup).expect("our directory");
}

pub fn overwrite(bench: &mut Bench, pontoon: &Pontoon, data: &DataSet) {
    await_idle(&pontoon.node, PAUSE);
    // The other threads write only the log and sockets.
    let written = io_of_threads(&pontoon.node, &["checkpoint-", "compact-"], "wchar", || {
        for pass in 1..=OVERWRITES {
            data.write(pontoon.proxy_port, 0..data.keys, pass);
            bench.done(&format!("overwrite {pass} of {OVERWRITES}"));
        }
        await_idle(&pontoon.node, COMPACTION_PAUSE);
    });
    let stored =
        files(&pontoon.subject().files).iter().filter_map(|file| file.metadata().ok()).map(|it| it.len()).sum();
    let [written, stored, counted] =
        [written, stored, pontoon.counted_bytes(data.keys)].map(|bytes: u64| bytes as f64 / MIB as f64);
    let is_small = data.value_bytes == SMALL;
    let target = if is_small { Target { goal: 12.0, floor: 22.0 } } else { Target { goal: 2.0, floor: 3.5 } };
    let row = format!("MiB written besides the log in three overwrites, {data}, to the counted MiB changed");
    bench.table.add(&row, target, [written, OVERWRITES as f64 * counted]);
    let row = format!("MiB of files afterwards, {data}, to the counted MiB");
    bench.table.add(&row, Target { goal: 1.5, floor: 2.2 }, [stored, counted]);
}
