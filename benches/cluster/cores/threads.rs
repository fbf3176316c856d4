//! What threads cost in CPU time, system calls, latency and memory, and how well shards are isolated from each other.

use std::sync::atomic::{AtomicBool, Ordering};
use std::time::{Duration, Instant};

use super::counters::{log_syncs, main_thread_cpu, socket_writes};
use super::deployment::{Deployment, Program, Shape};
use super::requests::{self, CLIENTS, KEYS, OPS, for_ms};
use super::setting;
use crate::load::speech::Op;
use crate::load::waits::Waits;
use crate::support::table::{Table, Target, alternate};

const SHARDS: usize = 16;
const MEMORY_KEYS: u64 = 400_000;
const SLOW_TIME: Duration = Duration::from_millis(300);
/// The interval between the reads that run concurrently with a slow command.
const READ_INTERVAL: Duration = Duration::from_millis(1);
/// The time that a new cluster takes to balance its leaders and fall asleep.
const SETTLING: Duration = Duration::from_secs(15);
const IDLE_ROUND: Duration = Duration::from_secs(2);

fn filled(threads: usize) -> Deployment {
    let deployment = Deployment::start(Program::with_threads(threads), Shape::full(setting("REPLICAS", 1), SHARDS));
    requests::fill(deployment.proxy_port, KEYS);
    deployment
}

/// The nodes' costs for one request.
struct Costs {
    cpu_us: f64,
    main_thread_us: f64,
    syncs: f64,
    socket_writes: f64,
}

fn costs(deployment: &Deployment, op: Op, depth: usize) -> Costs {
    let totals = || {
        [
            deployment.cpu().as_secs_f64() * 1e6,
            deployment.nodes.iter().map(main_thread_cpu).sum::<Duration>().as_secs_f64() * 1e6,
        ]
    };
    // Serving the metrics takes CPU time, so they are read outside the timed part.
    let counts =
        || [deployment.admin_ports.iter().copied().map(log_syncs).sum::<u64>(), socket_writes(&deployment.nodes)];
    let (counts_before, before) = (counts(), totals());
    let answered = requests::random(deployment.proxy_port, op, CLIENTS, depth, for_ms(900)).answered as f64;
    let (after, counts_after) = (totals(), counts());
    let [cpu_us, main_thread_us] = [0, 1].map(|at| (after[at] - before[at]) / answered);
    let [syncs, socket_writes] = [0, 1].map(|at| (counts_after[at] - counts_before[at]) as f64 / answered);
    Costs { cpu_us, main_thread_us, syncs, socket_writes }
}

pub fn overhead(table: &mut Table) {
    let deployments = [1, 2, 8].map(filled);
    let pipelined = [Target { goal: 1.3, floor: 2.0 }; 2];
    let unpipelined = [Target { goal: 1.15, floor: 1.4 }, Target { goal: 1.6, floor: 3.0 }];
    for (depth, [for_two, for_eight]) in [(32, pipelined), (1, unpipelined)] {
        for (op, name) in OPS {
            let for_two = if (op, depth) == (Op::Set, 1) { Target { goal: 1.2, floor: 1.5 } } else { for_two };
            let load = format!("per {name} at pipeline {depth}");
            for round in 0..table.rounds() {
                let [one, two, eight] = alternate(round, &deployments, |deployment| costs(deployment, op, depth));
                table.add(&format!("2 threads: CPU us {load}, to 1 thread"), for_two, [two.cpu_us, one.cpu_us]);
                table.add(&format!("8 threads: CPU us {load}, to 1 thread"), for_eight, [eight.cpu_us, one.cpu_us]);
                let row = format!("8 threads: socket writes {load}, to 1 thread");
                table.add(&row, Target { goal: 1.5, floor: 3.5 }, [eight.socket_writes, one.socket_writes]);
                if op == Op::Set {
                    let row = format!("8 threads: fsyncs {load}, to 1 thread");
                    table.add(&row, Target { goal: 1.2, floor: 3.0 }, [eight.syncs, one.syncs]);
                }
                if depth > 1 {
                    let row = format!("8 threads: main thread's CPU us {load}, to the node's");
                    table.add(&row, Target { goal: 0.02, floor: 0.08 }, [eight.main_thread_us, eight.cpu_us]);
                }
            }
        }
    }
}

pub fn latency(table: &mut Table) {
    let deployments = [8, 1].map(filled);
    for (op, name) in OPS {
        for round in 0..table.rounds() {
            let medians = alternate(round, &deployments, |deployment| {
                requests::random(deployment.proxy_port, op, 1, 1, for_ms(500)).waits.at(0.5).as_secs_f64() * 1e6
            });
            let row = format!("8 threads: one client's median us per {name}, to 1 thread");
            table.add(&row, Target { goal: 1.1, floor: 1.6 }, medians);
        }
    }
}

pub fn memory(table: &mut Table) {
    let deployments = [8, 1].map(|threads| Deployment::start(Program::with_threads(threads), Shape::full(1, SHARDS)));
    deployments.iter().for_each(|deployment| requests::fill(deployment.proxy_port, MEMORY_KEYS));
    for round in 0..table.rounds() {
        let megabytes = alternate(round, &deployments, |deployment| {
            requests::fill(deployment.proxy_port, MEMORY_KEYS);
            deployment.nodes[0].memory_bytes() as f64 / 1e6
        });
        let row = "8 threads: resident MB after overwriting everything, to 1 thread";
        table.add(row, Target { goal: 1.05, floor: 1.4 }, megabytes);
    }
}

pub fn slow_commands(table: &mut Table) {
    for (threads, label) in [(1, "1 thread"), (2, "2 threads")] {
        let deployment = Deployment::start(Program::with_threads(threads), Shape::full(1, 2));
        let (list, other) = (deployment.key_of(0), deployment.key_of(1));
        let (read, write) =
            (format!("SORT_RO {list} ALPHA LIMIT 0 1"), format!("SORT {list} ALPHA STORE {list}sorted"));
        let (mut client, mut numbers) = (deployment.client(), (0_u64..).map(|number| number * 7919 % 10_000_019));
        while read_during(&deployment, &other, &read).1 < SLOW_TIME {
            for _ in 0..10 {
                let names: Vec<String> = numbers.by_ref().take(10_000).map(|number| format!("name:{number}")).collect();
                let reply = client.ask(&format!("RPUSH {list} {}", names.join(" ")));
                assert!(reply.starts_with(':'), "{reply}");
            }
        }
        for _ in 0..table.rounds() {
            for (command, kind) in [(&read, "read"), (&write, "write")] {
                let (p99, took) = read_during(&deployment, &other, command);
                let row = format!("{label}: p99 ms of GET on another shard, to a concurrent slow {kind}'s time");
                table.add(&row, Target { goal: 0.02, floor: 0.25 }, [p99, took].map(|time| time.as_secs_f64() * 1e3));
            }
        }
    }
}

/// Returns the p99 of reads of `key` while `command` runs, and the command's time. Each read's latency counts from when it was due.
fn read_during(deployment: &Deployment, key: &str, command: &str) -> (Duration, Duration) {
    let (mut slow, mut reader, request) = (deployment.client(), deployment.client(), format!("GET {key}"));
    let (is_done, began, mut waits) = (AtomicBool::new(false), Instant::now(), Waits::default());
    let (reply, took) = std::thread::scope(|scope| {
        let runner = scope.spawn(|| {
            let reply = slow.write(&[command.split(' ').collect::<Vec<_>>()]).and_then(|()| slow.read());
            is_done.store(true, Ordering::Relaxed);
            (reply, began.elapsed())
        });
        let mut due = began;
        while !is_done.load(Ordering::Relaxed) {
            std::thread::sleep(due.saturating_duration_since(Instant::now()));
            assert_eq!(reader.ask(&request), "$-1");
            // The reads that came due meanwhile would have been answered now at the earliest.
            let now = Instant::now();
            while due <= now {
                waits.add(now - due);
                due += READ_INTERVAL;
            }
        }
        runner.join().expect("it does not panic")
    });
    let reply = reply.expect("a reply");
    assert!(!reply.starts_with(b"-"), "{command}: {}", String::from_utf8_lossy(&reply));
    (waits.at(0.99), took)
}

/// Three nodes with 1,000 replicas each. The clusters are measured during the same seconds.
pub fn idle(table: &mut Table) {
    const NODES: usize = 3;
    let programs = [Program::with_threads(1), Program::with_threads(8), Program::release()];
    let deployments = programs.map(|program| Deployment::start(program, Shape::full(NODES, 1000)));
    std::thread::sleep(SETTLING);
    for _ in 0..table.rounds() {
        let (before, began) = (deployments.each_ref().map(Deployment::cpu), Instant::now());
        std::thread::sleep(IDLE_ROUND);
        let percent = |at: usize| (deployments[at].cpu() - before[at]).div_duration_f64(began.elapsed()) * 100.0;
        let [one, eight, release] = [0, 1, 2].map(|at| percent(at) / NODES as f64);
        let row = |label| format!("{label}: % of a CPU with 1,000 idle replicas, to the last release");
        table.add(&row("1 thread"), Target { goal: 0.5, floor: 0.85 }, [one, release]);
        table.add(&row("8 threads"), Target { goal: 0.7, floor: 1.5 }, [eight, release]);
    }
}
