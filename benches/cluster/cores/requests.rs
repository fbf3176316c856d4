//! The loads that the parts share.

use std::time::Duration;

use crate::load::speech::{Keys, Op, Resp, Speaker, Work};
use crate::load::{Load, Outcome, Pace, Span, drive};

pub const CLIENTS: usize = 64;
pub const VALUE_BYTES: usize = 100;
/// The keys that `GET` and `SET` choose from.
pub const KEYS: u64 = 10_000;
pub const OPS: [(Op, &str); 2] = [(Op::Get, "GET"), (Op::Set, "SET")];

/// A run without a warm-up, so that counters that are read before and after it cover the same requests.
pub const fn for_ms(ms: u64) -> Span {
    Span::Time { warm: Duration::ZERO, measured: Duration::from_millis(ms) }
}

/// Runs a closed loop, in which no request may fail.
pub fn run(
    port: u16,
    clients: usize,
    depth: usize,
    span: Span,
    speaker: &dyn Fn(usize) -> Box<dyn Speaker>,
) -> Outcome {
    let load = Load { ports: &[port], clients, pace: Pace::Closed { depth }, span, speaker };
    let outcome = drive(&load, &|| Duration::ZERO).expect("the load runs");
    assert_eq!(outcome.first_error, None, "{} requests failed", outcome.failed);
    outcome
}

/// Requests for random keys.
pub fn random(port: u16, op: Op, clients: usize, depth: usize, span: Span) -> Outcome {
    let work = Work { op, value_bytes: VALUE_BYTES, keys: Keys::Any(KEYS) };
    run(port, clients, depth, span, &|client| Box::new(Resp::new(work, client, None)))
}

/// Sets at least the first `count` keys.
pub fn fill(port: u16, count: u64) {
    let work = Work { op: Op::Set, value_bytes: VALUE_BYTES, keys: Keys::Each };
    run(port, 1, 1000, Span::Requests(count), &|client| Box::new(Resp::new(work, client, None)));
}

pub fn per_second(outcome: &Outcome) -> f64 {
    outcome.answered as f64 / outcome.time.as_secs_f64()
}
