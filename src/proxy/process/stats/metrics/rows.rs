//! A proxy's scalar metrics. A new one needs only a row here, and the code that updates it.

use std::fmt::Debug;
use std::sync::{Arc, Mutex};

use super::{Counter, NodeStats, ReadStats, Refusals, ShardStats, UserStats};
use crate::cluster::admin::LOST_LINES;
use crate::proxy::process::stats::command_stats::CommandStats;
use crate::proxy::process::stats::process::Process;

/// A metric's name, help text and value function.
pub type Row = (&'static str, &'static str, fn(&Process) -> u64);

/// Each row becomes a field of [`WorkerStats`], and a [`Row`] that sums it over all workers. So every counter is exported as a metric.
macro_rules! worker_stats {
    (
        gauges { $($gauge:ident: $gauge_name:literal, $gauge_meaning:literal;)* }
        counters { $($counter:ident: $counter_name:literal, $counter_meaning:literal;)* }
        others { $($(#[$doc:meta])* $visible:vis $other:ident: $kind:ty,)* }
    ) => {
        #[derive(Debug, Default)]
        pub struct WorkerStats {
            $(#[doc = $gauge_meaning] pub $gauge: Counter,)*
            $(#[doc = $counter_meaning] pub $counter: Counter,)*
            $($(#[$doc])* $visible $other: $kind,)*
        }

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
        in_flight: "requests_in_flight", "Requests not yet answered";
        waiting: "requests_parked", "Requests that wait for a node";
        clients_blocked: "clients_blocked", "Clients waiting in a blocking command";
        stalled: "clients_stalled", "Clients from which reading is paused because of a limit";
        paused: "clients_paused", "Clients that wait for the end of CLIENT PAUSE";
        avoided_followers: "avoided_followers", "Followers that get no reads for 10 s because they were slow, summed over workers";
        names_open: "write_names_open", "Write IDs in use, from the oldest unanswered write to the newest";
        transaction_bytes: "transaction_bytes", "Size of clients' watched keys and queued commands";
        search_bytes: "search_bytes", "Size of open cursors, and of the shards' parts of running searches";
        clients_watching: "clients_watching", "Clients that watch keys";
        clients_tracking: "clients_tracking", "Clients that track keys for client-side caching";
        tracked_items: "tracked_items", "Keys tracked for client-side caching, counted once per client";
        subscriptions: "subscriptions", "Channels and patterns with subscribers, counted once per worker";
        tracked_keys: "tracked_keys", "Keys tracked for client-side caching, counted once per worker";
    }
    counters {
        memory_refusals: "memory_refusals", "Requests that got an error because they or their replies did not fit the proxy's memory";
        memory_disconnects: "memory_disconnects", "Clients closed because other clients needed their memory, or the proxy's memory was critical";
        connections_taken: "connections_taken", "Client connections accepted";
        connections_rejected: "connections_rejected", "Client connections refused because of a limit";
        requests: "client_requests", "Client requests";
        answered_locally: "answered_here", "Requests that needed no shard";
        cross_slot: "cross_slot", "Requests refused because their keys span shards";
        straying_calls: "straying_calls", "Script calls stopped for accessing undeclared keys, to be rerun under locks";
        unproven_calls: "unproven_calls", "Script calls and transactions that might access undeclared keys, which limits pipelining";
        repeated_behind_strays: "requests_repeated_behind_scripts", "Pipelined requests sent again because an earlier script call had no effect";
        reroutes: "rerouted_requests", "Requests rerouted because their slots moved to another shard";
        unordered_pipelines: "unordered_pipelines", "Times that a pipeline changed slots without waiting, because it exceeded its order limit; limit 1 is not counted";
        batches: "batches", "Batches of pipelined requests sent to a coordinator";
        batched_requests: "batched_requests", "Requests that committed in a batch";
        rounds: "rounds", "Rounds, in which several shards lock keys and then execute requests in order";
        round_requests: "round_requests", "Requests that ran in a round";
        round_omissions: "round_omissions", "Times that a round left out a request, and the later ones of its connection";
        round_turns: "round_turns", "Rounds that waited for their turn, because those of other workers kept locking the same keys";
        read_rounds: "read_rounds", "Tries in which the checked reads of a pipeline or transaction were sent together";
        validated_reads: "validated_reads", "Checked reads that were answered";
        lulls: "lulls", "Times that a read over all keys held back new transactions, because they kept changing its result";
        outage_disconnects: "outage_disconnects", "Connections closed because an outage failed one of their requests";
        early_failures: "early_failures", "Requests for a shard that is down that failed before their deadline, because others waited behind them";
        deferred_messages: "deferred_messages", "Publishing requests that waited for earlier ones while their pipeline continued";
        logged_reads: "logged_reads", "Reads sent through the log because a conflicting write was pipelined behind them";
        moves_learned: "slot_moves_learned", "Refusals that first revealed a slot's new owner";
        transactions: "transactions", "Transactions submitted for execution";
        once_transactions: "once_transactions", "Transactions that began with ONCE, including repeats";
        sentinel_requests: "sentinel_requests", "Requests on the Sentinel port";
        arrival_notifications: "arrival_notifications", "SMIGRATED pushes that told a cluster client of a new proxy";
        drain_notifications: "drain_notifications", "SMIGRATED pushes that told a cluster client to leave this draining proxy";
        replica_redirects: "replica_redirects", "Writes on the replica port that were redirected with MOVED";
        certificate_logins: "certificate_logins", "Connections that their client certificate logged in";
        fallback_reads: "fallback_reads", "Reads after READONLY whose read level was lowered because their shard had no reachable leader";
        sentinel_announcements: "sentinel_announcements", "Messages sent on +switch-master, one per subscription and master name";
        transactions_aborted: "transactions_aborted",
            "Transactions aborted because a watched key changed or a command could not be queued";
        leader_changes: "leader_changes", "Leader changes detected in groups of Redis servers";
        repeats: "repeated_requests",
            "Requests resent to a Redis server: reads, and writes that were definitely not executed";
        messages: "messages", "Pub/sub messages delivered to clients";
        relayed: "relayed_requests", "PUBLISH, SPUBLISH and PUBSUB requests relayed to nodes";
        invalidations: "invalidations", "Invalidations for clients that track keys";
        fences: "fences", "Times that messages or blocking replies waited for earlier invalidations";
        late_fences: "late_fences", "Times that a wait for earlier invalidations ended without the answer of a node or a worker";
        client_queries: "client_queries", "CLIENT requests forwarded to the other proxies";
        late_client_queries: "late_client_queries", "Forwarded CLIENT requests that some proxy did not answer";
        message_gaps: "message_gaps", "Times that subscribers missed more messages than nodes retain";
        listeners_dismissed: "listeners_dismissed",
            "Subscribers disconnected after a gap, because they stopped reading, or, for +switch-master, because the proxy is not ready";
        memcached_requests: "memcached_requests", "Requests from memcached clients";
        memcached_bad_requests: "memcached_bad_requests",
            "Memcached requests that were malformed, too large, unauthenticated, or a forbidden flush_all";
        memcached_hits: "memcached_hits", "Keys that memcached clients requested and found";
        memcached_misses: "memcached_misses", "Keys that memcached clients requested and did not find";
        beanstalk_requests: "beanstalk_requests", "Requests from beanstalkd clients";
        beanstalk_bad_requests: "beanstalk_bad_requests", "Beanstalkd requests that were malformed or too large";
        attached_tasks_freed: "attached_tasks_freed", "Attached tasks that were unreported when their connection closed";
        beanstalk_timeouts: "beanstalk_timeouts", "Jobs that beanstalkd clients held beyond their time to run";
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
        /// Its answer to load balancers.
        pub readiness: crate::cluster::readiness::ProxyReadiness,
        /// Requests by their command, and errors by their code.
        pub command_stats: CommandStats,
        /// Sampled keys, for hot key detection.
        pub samples: super::super::load::hot_keys::KeySamples,
        pub(super) retries: Refusals,
        pub(super) shards: Mutex<Vec<Arc<ShardStats>>>,
        pub(super) nodes: Mutex<Vec<Arc<NodeStats>>>,
        pub(super) users: Mutex<Vec<Arc<UserStats>>>,
        pub(super) reads: Mutex<Vec<Arc<ReadStats>>>,
    }
}

#[rustfmt::skip]
pub const PROCESS_GAUGES: &[Row] = &[
    ("client_memory_bytes", "Memory that clients' requests, replies, subscriptions and tracked keys hold; measured only in a container",
        |process| process.client_memory.used_bytes() as u64),
    ("memory_kernel_bytes", "Socket buffers and other kernel memory that count against the proxy's container",
        |_| crate::net::kernel_memory::bytes()),
    ("client_memory_limit_bytes", "Memory of the proxy's container that is left for clients; 0 means no limit",
        |process| process.client_memory.capacity_bytes().unwrap_or(0) as u64),
    ("catalog_revision", "Catalog revision; with Redis shards, the version of the configuration file",
        |process| process.highest(|worker| &worker.revision)),
    ("config_refused", "Whether the configuration file is invalid, refused or outdated",
        |process| u64::from(process.is_file_refused())),
    ("open", "Whether connections are accepted without a password or without the secret",
        |process| u64::from(process.is_open())),
    ("exposed", "Whether remote hosts can connect without a password",
        |process| u64::from(process.access.admits_strangers())),
    ("workers", "Threads that serve clients", |process| process.workers.len() as u64),
    ("ready", "Whether every shard has a reachable leader", |process| u64::from(process.is_ready())),
];

/// The process-wide monotonic counters.
pub const PROCESS_COUNTERS: &[Row] = &[
    (LOST_LINES.0, LOST_LINES.1, |process| process.lost_lines.get()),
    ("logins_failed", "Logins with a wrong name or password", |process| process.access.log.total("auth")),
    ("certificate_logins_failed", "Client certificates that named an unknown or disabled user", |process| {
        process.access.log.total("tls-cert")
    }),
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
