//! The statistics that `INFO` and `CLIENT` report. Values that the process does not know stay zero or empty.

use std::net::SocketAddr;
use std::time::Duration;

use super::command_stats::LATENCY_BUCKETS;
use crate::protocol::reports::key_counts::DatabaseKeys;
use crate::protocol::reports::memory::MemoryReport;

/// A client connection's addresses and buffer sizes.
#[derive(Clone, Debug, Default)]
pub struct ConnectionInfo {
    /// `ip:port` of the client.
    pub address: String,
    /// `ip:port` that it connected to.
    pub local_address: String,
    /// The socket's file descriptor.
    pub descriptor: i32,
    /// Received bytes that do not form a complete request yet.
    pub input_bytes: usize,
    /// Bytes of replies that are not sent yet.
    pub output_bytes: usize,
    /// Whether it waits for an answer to a blocking command.
    pub is_blocked: bool,
}

/// A connection as `CLIENT LIST` and `CLIENT KILL` see it; made by [`Session::view`](crate::proxy::clients::session::Session::view).
#[derive(Clone, Debug, Default, serde::Serialize, serde::Deserialize)]
pub struct ClientView {
    pub id: u64,
    pub user: String,
    /// `ip:port` of the client.
    pub address: String,
    /// `ip:port` that it connected to.
    pub local_address: String,
    /// Whether it waits for an answer to a blocking command.
    pub is_blocked: bool,
    /// Whether it has subscriptions.
    pub is_subscriber: bool,
    /// Its line in `CLIENT LIST`.
    pub line: String,
}

#[derive(Clone, Debug, Default)]
pub struct ServerStats {
    /// The product's version.
    pub version: String,
    /// `proxy`, `node` or `dev`.
    pub process: String,
    /// 40 random hexadecimal digits, chosen at startup.
    pub run_id: String,
    pub process_id: u32,
    /// Where clients connect.
    pub port: u16,
    pub uptime: Duration,
    pub executable: String,
    /// The path of `shards.toml`.
    pub config_file: String,
    pub clients: u64,
    pub clients_max: u64,
    /// Connections that track keys, that have a subscription, and that watch keys.
    pub clients_tracking: u64,
    pub clients_subscribed: u64,
    pub clients_watching: u64,
    /// The distinct channels, patterns, sharded channels and tracked prefixes.
    pub topics: [u64; 4],
    /// The tracked keys, counted once per worker, and once per client.
    pub tracked_keys: u64,
    pub tracked_items: u64,
    /// Connections that wait for the end of `CLIENT PAUSE`.
    pub clients_held: u64,
    /// Connections that wait for an answer to a blocking command.
    pub clients_blocked: u64,
    /// Bytes of the data, as far as known.
    pub data_bytes: u64,
    /// Bytes that count against the memory limit. If `None`, resident memory is reported instead.
    pub accounted_bytes: Option<u64>,
    /// The highest value of that which this process has reported.
    pub accounted_bytes_peak: u64,
    /// The limit, the policy, and what was evicted.
    pub memory: MemoryReport,
    /// Resident memory of the process.
    pub resident_bytes: u64,
    pub resident_bytes_peak: u64,
    /// What the process uses of its resident memory, where that is not simply what it has allocated.
    pub own_used_bytes: Option<u64>,
    /// The memory of this process's machine, or zero if it is unknown.
    pub system_bytes: u64,
    /// Connections since the start.
    pub connections_received: u64,
    /// Connections refused since the start.
    pub connections_rejected: u64,
    /// Requests answered since the start.
    pub commands_processed: u64,
    /// Requests in the last second.
    pub commands_per_second: u64,
    /// Bytes from clients since the start.
    pub input_bytes: u64,
    /// Bytes to clients since the start.
    pub output_bytes: u64,
    /// Reads that found their key.
    pub keyspace_hits: u64,
    /// Reads that did not.
    pub keyspace_misses: u64,
    /// System CPU time, in seconds.
    pub system_seconds: f64,
    /// User CPU time, in seconds.
    pub user_seconds: f64,
    /// Keys, as far as known.
    pub keys: DatabaseKeys,
    /// Unix time in seconds of the last snapshot.
    pub last_save: u64,
    /// Calls of each command since the start.
    pub commands: Vec<CommandCount>,
    /// Error replies by their code.
    pub errors: Vec<(String, u64)>,
    /// The lines of the section `pontoon`.
    pub pontoon: Vec<(String, String)>,
}

#[derive(Clone, Debug, Default)]
pub struct CommandCount {
    /// Its name in the table.
    pub name: &'static str,
    /// Calls that were executed.
    pub calls: u64,
    /// Microseconds that these took.
    pub microseconds: u64,
    /// Calls that were refused before execution.
    pub rejected: u64,
    pub failed: u64,
    /// The failed calls that were caused by the cluster rather than the client.
    pub blamed: u64,
    /// A non-cumulative latency histogram, with upper bounds of 1, 2, 4 ... microseconds.
    pub latencies: [u64; LATENCY_BUCKETS],
    /// The latencies of non-blocking calls that went to shards, in the buckets that metrics use.
    pub timed: super::metrics::BucketCounts,
}

pub fn address_text(address: Option<SocketAddr>) -> String {
    address.map_or_else(|| "unknown:0".to_owned(), |address| address.to_string())
}
