//! Ends a node whose engine loops in a log entry, because a thread cannot be stopped. The entry is recorded first, so that the next start
//! tries it on a fork, and the node's other shards serve again.
//!
//! The watchdog counts samples instead of reading a clock, so a paused process does not look stuck. Nothing detects a
//! loop outside apply.

use std::time::Duration;

use crate::net::Watchdog;
use crate::node::limits::apply_watch::{ApplyWatches, Applying};
use crate::node::shell::data_dir::PoisonFiles;
use crate::node::shell::runtime::Node;
use crate::protocol::reports::poison::{ApplyFailure, PoisonEntry, PoisonRecord};

/// The process ends this fraction of the limit after the entry was recorded. Meanwhile its log is written, and the other nodes of
/// `pontoon dev` record the same entry.
const GRACE_ONE_IN: u32 = 10;

pub fn start(node: &Node) -> Watchdog {
    let limit = node.supervisor().options().apply_time_max;
    let (watches, files) = (node.supervisor().resources().watches.clone(), node.data().poison_files().clone());
    let sampled = watches.clone();
    Watchdog::start(limit, move || sampled.sample(), move |stuck| end_node(stuck, &watches, &files, limit))
}

fn end_node(stuck: &Applying, watches: &ApplyWatches, files: &PoisonFiles, limit: Duration) {
    let (shard, replica, entry) = (stuck.shard, stuck.replica, stuck.place.label(stuck.shard));
    let problem = format!("entry {entry} has been running for at least {} s", limit.as_secs());
    // Without a record, the next start would only loop again.
    if let Err(reason) = record(stuck, files) {
        return tracing::error!(%shard, %replica, "{problem}, and stalls other shards: {reason}");
    }
    tracing::error!(%shard, %replica, "{problem}: ending the node, whose next start will try it on a copy");
    let before = watches.sample();
    std::thread::sleep(limit / GRACE_ONE_IN);
    let after = watches.sample();
    if !after.contains(stuck) {
        return tracing::warn!(%shard, %replica, "entry {entry} has ended after all, so the node keeps running");
    }
    // Another engine that loops too would otherwise cost a restart of its own.
    for other in after.iter().filter(|other| *other != stuck && before.contains(other)) {
        drop(record(other, files));
    }
    std::process::abort();
}

fn record(stuck: &Applying, files: &PoisonFiles) -> Result<(), String> {
    let (place, was_starting) = (stuck.place, stuck.is_starting);
    let entry = PoisonEntry { place, failure: ApplyFailure::Timeout, was_starting, summary: None };
    let record = PoisonRecord {
        replica: stuck.replica,
        entry: Some(entry),
        earlier: Vec::new(),
        is_sealed: false,
        has_other_history: false,
    };
    files.save(stuck.shard, &record).map_err(|error| format!("it cannot be recorded: {error}"))
}
