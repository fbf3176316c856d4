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
mod one_redis;
mod order;
mod pipelines;
mod reshard;
#[allow(dead_code, reason = "shared with the tests")]
#[path = "../../tests/support/resp.rs"]
mod resp;
mod shards;
mod sizes;
#[path = "../support/mod.rs"]
mod support;
mod tls;

use std::process::ExitCode;

use support::parts::{self, Part};

const PARTS: &[Part] = &[
    ("proxy", "the proxy, compared with other proxies", || compare::main(&compare::PROXY)),
    ("store", "writes, reads and failover, compared with etcd and NATS", || compare::main(&compare::STORE)),
    (
        "one-redis",
        "a replicated shard, compared with Redis that syncs every write, alone and replicated",
        one_redis::main,
    ),
    ("shards", "64 and 512 shards, compared with one", shards::main),
    ("sizes", "what many keys and a huge value cost other writes", sizes::main),
    ("large", "restarts and snapshots with a million keys", || compare::main(&compare::LARGE)),
    ("memory", "a node's memory, compared with Redis", || compare::main(&compare::MEMORY)),
    ("disk", "data larger than memory, compared with Kvrocks", compare::disk::main),
    ("cores", "what threads gain and cost", cores::main),
    ("cross-shard", "cross-shard transactions and scripts", cross_shard::main),
    ("pipelines", "mixed reads and writes, compared with another build", || parts::measure(pipelines::main)),
    ("order", "the cost of order and atomicity across shards, and the gain of batches", order::main),
    ("reshard", "adding a shard under load", || parts::measure(reshard::main)),
    ("messages", "pub/sub and streams", || parts::measure(messages::main)),
    ("eviction", "the hit rate of each policy", || parts::measure(eviction::main)),
    ("memcached", "the memcached protocol", || parts::measure(memcached::main)),
    ("tls", "the CPU time of TLS", || parts::measure(tls::main)),
    ("import", "importing from Redis", || parts::measure(import::main)),
    ("backup", "backup, check and restore", || parts::measure(backup::main)),
    ("dashboard", "polling a cluster", || parts::measure(dashboard::main)),
];

fn main() -> ExitCode {
    parts::run(PARTS)
}
