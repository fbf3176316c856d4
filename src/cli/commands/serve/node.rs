//! `pontoon node`: runs one node until it is stopped or hits a fatal error.

use std::sync::Arc;
use std::time::Duration;

use anyhow::Result;

use crate::cli::announce;
use crate::cli::args::NodeArgs;
use crate::cli::process::logging::Log;
use crate::cli::process::{signals, systemd};
use crate::cluster::reload::config_file;
use crate::net::scheduling::Cpus;
use crate::node::options::{EngineOptions, ReadOptions};
use crate::node::shell::telemetry::metrics::NodeMetrics;
use crate::node::{self, NodeOptions};
use crate::storage::LogOptions;
use crate::storage::disk::BLOCK_BYTES;

/// The polling interval while waiting for the node to catch up.
const START_POLL: Duration = Duration::from_millis(50);

pub async fn run(args: &NodeArgs, log: &Log) -> Result<()> {
    if args.max_memory == Some(0) && args.total_memory.bytes.is_some() {
        anyhow::bail!(
            "--max-memory 0 turns off all limits on memory, so --total-memory would have no effect: remove one of them"
        );
    }
    let config = config_file::load_cluster(&args.files.config)?;
    // The fallback does not matter: a node without an address fails to start.
    let port = args
        .listen
        .map(|it| it.port())
        .or_else(|| Some(node::address_of(&args.name, &config, &args.data)?.port()))
        .unwrap_or(0);
    let defaults = EngineOptions::default();
    let nodes_on_host = config.nodes_on_host_of(&args.name);
    let threads = args.threads.of_node(Cpus::detect(args.total_memory.bytes), nodes_on_host);
    let engine = EngineOptions {
        threads,
        snapshot_entries: args.snapshot_entries.unwrap_or(defaults.snapshot_entries),
        snapshot_bytes: args.snapshot_bytes.unwrap_or(defaults.snapshot_bytes),
        window_bytes_max: args.log_window_bytes.map_or(defaults.window_bytes_max, |bytes| bytes as usize),
        is_window_fixed: args.log_window_bytes.is_some(),
        spool_bytes: args.spool_bytes.unwrap_or(defaults.spool_bytes),
        memory_bytes_max: args.max_memory.unwrap_or(0),
        clock_off_max: Duration::from_millis(args.clock_off_max_ms),
        apply_time_max: args.apply_timeout_ms.map_or(defaults.apply_time_max, Duration::from_millis),
        moves: args.moves.options(),
        reads: ReadOptions {
            max_staleness: Duration::from_millis(args.reads.max_staleness_ms),
            lease: args.reads.read_lease,
            orphan_reads: args.reads.orphan_reads,
        },
        ..defaults
    };
    let mut handle = node::start(NodeOptions {
        idle_sleep: node::IdleSleep::alone(engine.reads),
        name: args.name.clone(),
        data: args.data.clone(),
        listen: args.listen,
        admin_listen: args.admin_listen.map(|it| it.beside(port)).transpose()?,
        shows_key_names: args.metrics_key_names,
        disk_lost: args.disk_lost,
        autopilot_speed: args.autopilot_speed,
        autopilot_work_floor: args.autopilot_work_floor,
        keyring: args.keys.watch(&args.files, &config.clone().into())?,
        config,
        config_path: Some(args.files.config.clone()),
        engine,
        cgroup: node::CgroupLimit::unless_disabled(args.max_memory, args.total_memory.bytes, 1)
            .map(|limit| limit.on_host_with(nodes_on_host)),
        lost_lines: log.lost(),
        log: LogOptions {
            // Direct I/O requires whole blocks.
            segment_bytes: args
                .log_segment_bytes
                .unwrap_or(LogOptions::default().segment_bytes)
                .next_multiple_of(BLOCK_BYTES as u64),
            recovery_threads: threads,
            ..LogOptions::default()
        },
    })
    .map_err(|error| crate::cli::advice::for_node(error, args, port))?;
    let mut text = format!("node {} listens on {}\n", handle.name, handle.address);
    if let Some(address) = handle.admin_address {
        text += &format!("metrics on http://{address}/metrics\n");
    }
    announce(text);
    let start = tokio::spawn(await_start(Arc::clone(&handle.metrics)));
    tokio::select! {
        () = signals::stop() => {
            start.abort();
            systemd::stopping();
            // A second signal skips the leadership transfer.
            tokio::select! {
                () = handle.hand_over_and_stop() => {}
                () = signals::stop() => {}
            }
        }
        ended = handle.ended() => ended?,
    }
    Ok(())
}

/// Notifies systemd of readiness, so that `systemctl restart` returns only when it is safe to restart the next node.
async fn await_start(metrics: Arc<NodeMetrics>) {
    let mut told = None;
    loop {
        let readiness = metrics.readiness().await;
        if readiness.has_started() {
            return systemd::ready();
        }
        if told.as_ref() != Some(&readiness) {
            systemd::starting(readiness.reason().unwrap_or_default());
            told = Some(readiness);
        }
        tokio::time::sleep(START_POLL).await;
    }
}
