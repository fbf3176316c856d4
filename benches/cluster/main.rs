//! Benchmarks of real processes: `cargo bench --bench cluster -- PART [ARGUMENT...]`.
//!
//! Without a part, it lists them. A part's module describes its options. The defaults are sized for at most five minutes.

#![allow(clippy::disallowed_methods, reason = "a measurement lives in real time and on a real disk")]

mod backup;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/certificates.rs"]
mod certificates;
mod compare;
mod cores;
mod cross_shard;
mod dashboard;
mod eviction;
mod import;
mod load;
mod memcached;
mod messages;
mod pipelines;
mod reshard;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/resp.rs"]
mod resp;
#[path = "../support/mod.rs"]
mod support;
mod tls;

use std::process::{ExitCode, Termination};

use support::parts::{self, Part};

const PARTS: &[Part] = &[
    ("proxy", "the proxy, compared with other proxies", || compare::main(&compare::PROXY)),
    ("store", "writes, reads and failover, compared with etcd and NATS", || compare::main(&compare::STORE)),
    ("large", "restarts and snapshots with a million keys", || compare::main(&compare::LARGE)),
    ("memory", "a node's memory, compared with Redis", || compare::main(&compare::MEMORY)),
    ("disk", "data larger than memory, compared with Kvrocks", compare::disk::main),
    ("cores", "what threads gain and cost", cores::main),
    ("cross-shard", "cross-shard transactions and scripts", cross_shard::main),
    ("pipelines", "mixed reads and writes, compared with another build", || pipelines::main().report()),
    ("reshard", "adding a shard under load", || reshard::main().report()),
    ("messages", "pub/sub and streams", || messages::main().report()),
    ("eviction", "the hit rate of each policy", || eviction::main().report()),
    ("memcached", "the memcached protocol", || memcached::main().report()),
    ("tls", "the CPU time of TLS", || tls::main().report()),
    ("import", "importing from Redis", || import::main().report()),
    ("backup", "backup, check and restore", || backup::main().report()),
    ("dashboard", "polling a cluster", || dashboard::main().report()),
];

fn main() -> ExitCode {
    parts::run(PARTS)
}
