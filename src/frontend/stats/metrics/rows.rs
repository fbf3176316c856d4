//! A proxy's scalar metrics. A new one needs only a row here, and the code that updates it.

use std::sync::{Arc, Mutex};

use super::super::command_stats::CommandStats;
use super::super::process::Process;
use super::{Counter, NodeStats, ReadStats, Refusals, ShardStats, UserStats};
use crate::cluster_view::admin::LOST_LINES;

/// A metric's name, help text and value function.
pub type Row = (&'static str, &'static str, fn(&Process) -> u64);

/// Each row becomes a field of [`WorkerStats`], and a [`Row`] that sums it over all workers. So every counter is exported as a metric.
macro_rules! worker_stats {
    (
        gauges { $($gauge:ident: $gauge_name:literal, $gauge_meaning:literal;)* }
        counters { $($counter:ident: $counter_name:literal, $counter_meaning:literal;)* }
        others { $($(#[$doc:meta])* $visible:vis $other:ident: $kind:ty,)* }
    ) => {
        /// All counters of one worker.
        #[derive(Debug, Default)]
        pub struct WorkerStats {
            $(#[doc = $gauge_meaning] pub $gauge: Counter,)*
            $(#[doc = $counter_meaning] pub $counter: Counter,)*
            $($(#[$doc])* $visible $other: $kind,)*
        }

        /// The per-worker gauges.
        pub const WORKER_GAUGES: &[Row] =
            &[$(($gauge_name, $gauge_meaning, |process| process.sum(|worker| &worker.$gauge)),)*];
        /// The per-worker monotonic counters.
        pub const WORKER_COUNTERS: &[Row] =
            &[$(($counter_name, $counter_meaning, |process| process.sum(|worker| &worker.$counter)),)*];
    };
}

worker_stats! {
    gauges {
        connections: "connections", "Open client connections";
        in_flight: "requests_in_flight", "Requests that are not answered yet";
        waiting: "requests_parked", "Requests that wait for a node";
        clients_blocked: "clients_blocked", "Clients that wait for an answer to a blocking command";
        stalled: "clients_stalled", "Clients that are not read because of a limit";
        names_open: "write_names_open", "Writes from the oldest unanswered one on";
        transaction_bytes: "transaction_bytes", "Bytes that clients watch and queued";
        subscriptions: "subscriptions", "Channels and patterns that clients listen to, by worker";
        tracked_keys: "tracked_keys", "Keys that clients cache, by worker";
    }
    counters {
        connections_taken: "connections_taken", "Client connections accepted";
        connections_rejected: "connections_rejected", "Client connections refused because of a limit";
        requests: "client_requests", "Requests of clients";
        answered_here: "answered_here", "Requests that needed no shard";
        cross_slot: "cross_slot", "Requests refused because their keys are of several shards";
        straying_calls: "straying_calls", "Calls of scripts that were stopped for keys that they had not declared";
        reroutes: "rerouted_requests", "Requests that followed their slots to another shard";
        logged_reads: "logged_reads", "Reads sent through the log because a write to their key was pipelined behind them";
        moves_learned: "slot_moves_learned", "Refusals that told first where a slot had moved to";
        transactions: "transactions", "Transactions that were to be carried out";
        transactions_aborted: "transactions_aborted",
            "Transactions that did nothing: a watched key changed, or a request could not be queued";
        leader_changes: "leader_changes", "Servers of groups of Redis servers found to lead that did not before";
        repeats: "repeated_requests",
            "Requests sent to a Redis server again that surely were not carried out, or were reads";
        messages: "messages", "Messages of channels passed on to clients";
        relayed: "relayed_requests", "PUBLISH, SPUBLISH and PUBSUB requests for nodes";
        invalidations: "invalidations", "Invalidations for clients that track keys";
        message_gaps: "message_gaps", "Times that listeners missed more than nodes keep";
        listeners_dismissed: "listeners_dismissed", "Listeners disconnected after a gap, or because they did not read";
        memcached_requests: "memcached_requests", "Requests of clients of memcached";
        memcached_bad_requests: "memcached_bad_requests", "Those of them that were malformed, too large or not allowed";
        memcached_hits: "memcached_hits", "Keys that those clients asked for and got";
        memcached_misses: "memcached_misses", "Keys that they asked for in vain";
        beanstalk_requests: "beanstalk_requests", "Requests of clients of beanstalkd";
        beanstalk_bad_requests: "beanstalk_bad_requests", "Those of them that were malformed or too large";
        beanstalk_timeouts: "beanstalk_timeouts", "Jobs that those clients kept for longer than their time to run";
        bytes_in: "received_bytes", "Bytes from clients";
        bytes_out: "sent_bytes", "Bytes to clients";
    }
    others {
        /// The revision of the catalog.
        pub revision: Counter,
        /// The version of the file that it accepted.
        pub config_version: Counter,
        /// One when every shard has a leader that can be reached.
        pub ready: Counter,
        /// Requests by their command, and errors by their code.
        pub command_stats: CommandStats,
        /// The `INFO` counters for pub/sub and key tracking.
        pub listeners: crate::frontend::connection::subscriptions::ListenerCounts,
        /// Sampled keys, for hot key detection.
        pub samples: super::super::load::hot_keys::KeySamples,
        pub(super) retries: Refusals,
        pub(super) shards: Mutex<Vec<Arc<ShardStats>>>,
        pub(super) nodes: Mutex<Vec<Arc<NodeStats>>>,
        pub(super) users: Mutex<Vec<Arc<UserStats>>>,
        pub(super) reads: Mutex<Vec<Arc<ReadStats>>>,
    }
}

/// The process-wide gauges.
#[rustfmt::skip]
pub const PROCESS_GAUGES: &[Row] = &[
    ("catalog_revision", "Revision of the catalog; version of the file where shards are groups of Redis servers",
        |process| process.highest(|worker| &worker.revision)),
    ("config_refused",
        "Whether the file is another one than what is accepted, or followed where shards are groups of Redis servers",
        |process| u64::from(process.is_file_refused())),
    ("open", "Whether somebody gets in without a password, or without the secret", |process| u64::from(process.is_open())),
    ("exposed", "Whether other machines get in without a password", |process| u64::from(process.access.admits_strangers())),
    ("workers", "Threads that serve clients", |process| process.workers.len() as u64),
    ("ready", "Whether every shard has a leader that can be reached", |process| u64::from(process.is_ready())),
];

/// The process-wide monotonic counters.
pub const PROCESS_COUNTERS: &[Row] = &[
    (LOST_LINES.0, LOST_LINES.1, |process| process.lost_lines.get()),
    ("logins_failed", "Logins with a wrong name or password", |process| process.access.log.total("auth")),
];

#[cfg(test)]
mod tests {
    use super::*;

    /// They are told as one value of the process, or not to machines.
    const NOT_SUMMED: [&str; 3] = ["revision", "config_version", "ready"];

    #[test]
    fn each_counter_has_a_row() {
        let stats = format!("{:#?}", WorkerStats::default());
        let counters = stats.lines().filter(|line| line.starts_with("    ") && !line.starts_with("     "));
        let count = counters.filter(|line| line.ends_with(": Counter(")).count();
        assert_eq!(count - NOT_SUMMED.len(), WORKER_GAUGES.len() + WORKER_COUNTERS.len(), "{stats}");
    }
}
