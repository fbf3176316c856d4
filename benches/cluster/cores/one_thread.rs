//! A node with one thread, compared with the program from before nodes had threads.

use super::deployment::{Deployment, Program, Shape};
use super::requests::{self, CLIENTS, KEYS, OPS, for_ms, per_second};
use crate::load::Span;
use crate::load::speech::Op;
use crate::support::callgrind;
use crate::support::table::{Table, Target, alternate};

const COUNTED_REQUESTS: u64 = 100 * 32;

/// User-space instructions of the whole process. One client waits for each pipeline, so that the size of a batch does not depend on timing.
pub fn instructions(table: &mut Table) {
    let deployments = [Program::with_threads(1), Program::before()].map(|mut program| {
        program.wrapper = callgrind::WRAPPER;
        let deployment = Deployment::start(program, Shape::full(1, 1));
        requests::fill(deployment.proxy_port, KEYS);
        callgrind::instrument(&deployment.nodes[0]);
        deployment
    });
    for (op, name) in OPS {
        for round in 0..table.rounds() {
            let counts = alternate(round, &deployments, |deployment| instructions_per_request(deployment, op));
            let row = format!("1 thread: instructions per {name} at pipeline 32, to the program before");
            table.add(&row, Target { goal: 1.03, floor: 1.10 }, counts);
        }
    }
}

fn instructions_per_request(deployment: &Deployment, op: Op) -> f64 {
    let run = |count| requests::random(deployment.proxy_port, op, 1, 32, Span::Requests(count)).answered;
    // This wakes the node, and finishes what the previous run left.
    run(5 * 32);
    callgrind::per_request(&deployment.nodes[0], || {
        // The last pipeline is sent, and served, without being counted as answered.
        let served = run(COUNTED_REQUESTS) + 32;
        deployment.client().ask("GET barrier");
        served
    })
}

/// One shard on three nodes.
pub fn writes(table: &mut Table) {
    let programs = [Program::with_threads(1), Program::before()];
    let deployments = programs.map(|program| Deployment::start(program, Shape::full(3, 1)));
    deployments.iter().for_each(|deployment| requests::fill(deployment.proxy_port, KEYS));
    for (is_direct, route) in [(false, "through a proxy"), (true, "on the leader's port")] {
        for round in 0..table.rounds() {
            let rates = alternate(round, &deployments, |deployment| {
                let port = if is_direct { deployment.leader_port() } else { deployment.proxy_port };
                per_second(&requests::random(port, Op::Set, CLIENTS, 1, for_ms(1000)))
            });
            let row = format!("1 thread: durable SETs/s {route}, to the program before");
            table.add(&row, Target { goal: 1.0, floor: 0.88 }, rates);
        }
    }
}
