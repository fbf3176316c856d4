//! The program: the command line, with the status report and the dashboard.
//!
//! `.cargo/rustc-wrapper` compiles this target without optimization. That includes the generic, inline and async functions of the library
//! that it instantiates, so work that grows with the data belongs behind an ordinary function of the library.

mod cli;
#[cfg(test)]
#[path = "../tests/support/generated.rs"]
mod generated;

use std::process::ExitCode;

use cli::{Manual, ManualPage};
use pontoon::{cluster, keyspace, net, node, protocol, proxy, storage, tools, topology};

macro_rules! pages {
    ($($name:literal)*) => {
        &[$(ManualPage { name: $name, text: include_str!(concat!("../docs/", $name, ".md")) }),*]
    };
}

/// The pages that the dashboard serves: the runbooks, and those that they link to.
const PAGES: &[ManualPage] = pages! {
    "alerts/README" "alerts/shard-lost" "alerts/shard-without-leader" "alerts/replicas-differ" "alerts/process-gone"
    "alerts/requests-fail" "alerts/one-failure-left" "alerts/disk-fills" "alerts/memory-fills" "alerts/slow-disk"
    "alerts/suspect-node" "alerts/files-gone" "alerts/quota-fills" "guides/sharing"
    "alerts/slow-answers" "alerts/clock-off" "alerts/file-refused" "alerts/moves-stand" "alerts/certificate-ends"
    "alerts/upgrade-open" "alerts/open-to-all" "alerts/backup-fails" "alerts/cpu-limit" "alerts/shard-stalls"
    "alerts/store-damaged" "alerts/store-behind" "alerts/thrashing" "alerts/cache-small" "guides/larger-than-memory"
    "alerts/poison-entry" "alerts/repair-blocked" "alerts/autopilot-paused" "operations/autopilot"
    "alerts/uneven-shards" "alerts/followers" "operations/balance" "alerts/index-incomplete" "guides/search"
    "guarantees" "guides/eviction" "guides/redis-shards" "guides/transactions" "reference/errors" "reference/limits"
    "operations/backup" "operations/dashboard" "operations/load" "operations/recovery" "operations/resharding"
    "operations/restarts" "operations/production" "operations/security" "operations/sizing" "operations/upgrade"
    "operations/users"
};

fn main() -> ExitCode {
    cli::run(std::env::args_os(), Manual(PAGES))
}
