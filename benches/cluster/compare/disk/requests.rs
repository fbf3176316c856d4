//! The parts that measure requests, for hot and for cold keys.

use std::time::Duration;

use super::data::{DataSet, Selection};
use super::probes::{PAUSE, await_idle, io, uncached};
use super::servers::{Kvrocks, Pontoon, Subject};
use super::{Bench, MIB, SMALL};
use crate::load::speech::Op;
use crate::load::{Pace, Span};
use crate::resp::Client;
use crate::support::callgrind;
use crate::support::cluster::{baseline, binary};
use crate::support::table::{Target, alternate};

const COMMIT_BEFORE: &str = "daa77949";
const CLIENTS: usize = 64;
const ONE_AT_A_TIME: Pace = Pace::Closed { depth: 1 };
const OPS: [(Op, &str); 2] = [(Op::Get, "GET"), (Op::Set, "SET")];
/// The load whose latency is measured while others read cold keys.
const HOT_CLIENTS: usize = 16;
const HOT_PACE: Pace = Pace::Open { per_second: 2000.0 };

fn per_second(keys: &Selection, port: u16, op: Op, span: Span) -> f64 {
    let outcome = keys.run(port, op, CLIENTS, ONE_AT_A_TIME, span);
    outcome.answered as f64 / outcome.time.as_secs_f64()
}

/// One shard, one thread and one client, so that the size of a batch does not depend on timing. With `disk`, half of each table's keys
/// stay cold, because a node skips its checks while all are resident.
pub fn instructions(bench: &mut Bench) {
    const DEPTH: usize = 32;
    let data = DataSet { value_bytes: SMALL, keys: 20_000 };
    let (keys, before) = (data.every(2), baseline("BEFORE", COMMIT_BEFORE));
    let servers = [(before, None), (binary(), None), (binary(), Some(256 * MIB))].map(|(program, limit)| {
        let mut pontoon = Pontoon::start(&program, 1, limit);
        data.write(pontoon.proxy_port, 0..data.keys, 0);
        pontoon.restart(callgrind::WRAPPER);
        keys.make_hot(pontoon.proxy_port);
        callgrind::instrument(&pontoon.node);
        pontoon
    });
    for (op, name) in OPS {
        let count = |pontoon: &Pontoon| {
            let run = |pipelines: u64| {
                let span = Span::Requests(pipelines * DEPTH as u64);
                let outcome = keys.run(pontoon.proxy_port, op, 1, Pace::Closed { depth: DEPTH }, span);
                Client::connect(pontoon.proxy_port).ask(&format!("GET {}", data.key(0)));
                // The last pipeline is sent, and served, without being counted as answered.
                outcome.answered + DEPTH as u64
            };
            run(5);
            callgrind::per_request(&pontoon.node, || run(100))
        };
        for round in 0..bench.table.rounds() {
            let [before, without, with] = alternate(round, &servers, count);
            let row = format!("instructions per {name} without `disk`, to the program before");
            bench.table.add(&row, Target { goal: 1.0, floor: 1.03 }, [without, before]);
            let row = format!("instructions per {name} of a resident key with `disk`, to the program before");
            bench.table.add(&row, Target { goal: 1.1, floor: 1.3 }, [with, before]);
        }
    }
}

/// Compares a rate of Pontoon's with that of Kvrocks.
fn compare(
    bench: &mut Bench,
    row: &str,
    target: Target,
    subjects: &[Subject<'_>; 2],
    rate: impl Fn(&Subject<'_>) -> f64,
) {
    for round in 0..bench.table.rounds() {
        let rates = alternate(round, subjects, |subject| rate(subject));
        bench.table.add(&format!("{row}, to Kvrocks"), target, rates);
    }
}

pub fn cold(bench: &mut Bench, pontoon: &Pontoon, kvrocks: &Kvrocks, keys: &Selection) {
    let (subjects, span) = ([pontoon.subject(), kvrocks.subject()], bench.span);
    subjects.iter().for_each(|subject| await_idle(subject.process, PAUSE));
    let row = format!("cold GETs/s, {}", keys.data);
    compare(bench, &row, Target { goal: 1.0, floor: 0.5 }, &subjects, |subject| {
        let (before, used) = (io(subject.process, "read_bytes"), keys.used());
        let rate = uncached(&subject.files, || per_second(keys, subject.read_port, Op::Get, span));
        let bytes = io(subject.process, "read_bytes") - before;
        eprintln!(
            "({} read {} MiB from disk, {} bytes per GET)",
            subject.name,
            bytes / MIB,
            bytes / (keys.used() - used)
        );
        rate
    });
}

pub fn read_calls(bench: &mut Bench, pontoon: &Pontoon, keys: &Selection) {
    let port = pontoon.subject().read_port;
    let read = || keys.run(port, Op::Get, CLIENTS, ONE_AT_A_TIME, Span::Requests((keys.count / 4).min(100_000)));
    await_idle(&pontoon.node, PAUSE);
    // This fills the cache with filters and indexes.
    read();
    let used = keys.used();
    let calls_before = io(&pontoon.node, "syscr");
    read();
    let calls = io(&pontoon.node, "syscr") - calls_before;
    let is_small = keys.data.value_bytes == SMALL;
    let target = if is_small { Target { goal: 1.05, floor: 1.5 } } else { Target { goal: 2.0, floor: 2.6 } };
    let row = format!("read calls per cold GET, {}", keys.data);
    bench.table.add(&row, target, [calls as f64 / (keys.used() - used) as f64, 1.0]);
}

pub fn hot(bench: &mut Bench, pontoon: &Pontoon, hot: &Selection, cold: &Selection) {
    let (alone, span) = (Pontoon::start(&pontoon.program, 8, Some(bench.limit)), bench.span);
    hot.use_all(alone.proxy_port, Op::Set);
    let subjects = [pontoon.subject(), alone.subject()];
    subjects.iter().for_each(|subject| hot.make_hot(subject.write_port));
    for (op, name) in OPS {
        for round in 0..bench.table.rounds() {
            let rates = alternate(round, &subjects, |subject| {
                per_second(hot, if op == Op::Get { subject.read_port } else { subject.write_port }, op, span)
            });
            let row = format!("{name}s/s of hot keys among cold ones, to the same keys alone");
            bench.table.add(&row, Target { goal: 0.9, floor: 0.6 }, rates);
        }
    }

    let Subject { read_port: port, files, .. } = pontoon.subject();
    await_idle(&pontoon.node, PAUSE);
    let half = Pace::Open { per_second: uncached(&files, || per_second(cold, port, Op::Get, span)) / 2.0 };
    let p99_beside = |others: &&Selection| -> Duration {
        std::thread::scope(|scope| {
            scope.spawn(|| uncached(&files, || others.run(port, Op::Get, CLIENTS, half, span)));
            hot.run(port, Op::Get, HOT_CLIENTS, HOT_PACE, span).waits.at(0.99)
        })
    };
    for round in 0..bench.table.rounds() {
        let micros = alternate(round, &[cold, hot], p99_beside).map(|p99| p99.as_secs_f64() * 1e6);
        let row = "p99 of hot GETs in us while others read cold keys at half their top rate, to all hot";
        bench.table.add(row, Target { goal: 1.5, floor: 5.0 }, micros);
    }
}

pub fn writes(bench: &mut Bench, pontoon: &Pontoon, kvrocks: &Kvrocks, data: &DataSet, cold: &Selection) {
    let (subjects, span, new) = ([pontoon.subject(), kvrocks.subject()], bench.span, data.new_keys());
    subjects.iter().for_each(|subject| await_idle(subject.process, PAUSE));
    let of_cold = if std::env::var_os("WARM").is_some() {
        Target { goal: 2.0, floor: 1.0 }
    } else {
        Target { goal: 0.7, floor: 0.3 }
    };
    let cases = [("new", &new, Target { goal: 1.0, floor: 0.5 }), ("cold", cold, of_cold)];
    for (kind, keys, target) in cases {
        compare(bench, &format!("durable SETs/s of {kind} keys, {data}"), target, &subjects, |subject| {
            let rate = uncached(&subject.files, || per_second(keys, subject.write_port, Op::Set, span));
            // Its compaction must not slow down the other server.
            await_idle(subject.process, PAUSE);
            rate
        });
    }
}
