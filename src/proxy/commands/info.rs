//! `INFO`: the process's statistics, with Redis's section and field names, plus Pontoon's own sections.
//!
//! It has all fields that Redis has had since 2.6, and later ones that tools read. A field about something that Pontoon
//! lacks has the value that Redis gives with that feature off.

use std::fmt::{Display, Write};
use std::sync::Arc;
use std::sync::atomic::Ordering::Relaxed;

use super::Call;
use super::server::{MODULE_VERSION, built_in_modules};
use crate::net::Allocator;
use crate::protocol::command::lookup;
use crate::protocol::reports::measures::HotKey;
use crate::protocol::reports::room::NodeRoom;
use crate::proxy::clients::PortRole;
use crate::proxy::process::{Behind, ClusterPresence, REASONS, ServerStats};
use crate::topology::Level;

struct Section {
    name: &'static str,
    heading: &'static str,
    shown: Shown,
    write: fn(&mut Lines, &ServerStats),
}

/// When a section is included without being requested by name.
#[derive(PartialEq, Eq)]
enum Shown {
    Always,
    WithAll,
    /// It contains key names or may be very long, so tools that collect all sections must not receive it.
    Never,
}

#[rustfmt::skip]
const SECTIONS: &[Section] = &[
    Section { name: "server", heading: "Server", shown: Shown::Always, write: server },
    Section { name: "clients", heading: "Clients", shown: Shown::Always, write: clients },
    Section { name: "memory", heading: "Memory", shown: Shown::Always, write: memory },
    Section { name: "persistence", heading: "Persistence", shown: Shown::Always, write: persistence },
    Section { name: "stats", heading: "Stats", shown: Shown::Always, write: stats },
    Section { name: "replication", heading: "Replication", shown: Shown::Always, write: replication },
    Section { name: "cpu", heading: "CPU", shown: Shown::Always, write: cpu },
    Section { name: "modules", heading: "Modules", shown: Shown::Always, write: module_list },
    Section { name: "commandstats", heading: "Commandstats", shown: Shown::WithAll, write: command_stats },
    Section { name: "errorstats", heading: "Errorstats", shown: Shown::Always, write: error_stats },
    Section { name: "latencystats", heading: "Latencystats", shown: Shown::WithAll, write: latency_stats },
    Section { name: "cluster", heading: "Cluster", shown: Shown::Always, write: cluster },
    Section { name: "keyspace", heading: "Keyspace", shown: Shown::Always, write: keyspace },
    Section { name: "pontoon", heading: "Pontoon", shown: Shown::Always, write: pontoon },
    Section { name: "hotkeys", heading: "Hotkeys", shown: Shown::Never, write: hot_keys },
    Section { name: "room", heading: "Room", shown: Shown::Never, write: room },
];

/// The reply being built, and the data that its sections need.
struct Lines {
    text: String,
    /// The properties of the backend's Redis servers, if it has any.
    behind: Option<Arc<Behind>>,
    level: Level,
    /// The ACL denial counts, by field name.
    denied: [(&'static str, u64); REASONS.len()],
    scripts: (usize, usize),
    cluster: ClusterPresence,
    /// On the replica port, the address of the data port.
    master: Option<(String, u16)>,
    /// On the data port, the address of the replica port.
    replica: Option<(String, u16)>,
    /// The latency percentiles to report, separated by spaces.
    percentiles: String,
    /// `None` if the client is not allowed to see all key names.
    hot_keys: Option<Arc<Vec<HotKey>>>,
    rooms: Vec<NodeRoom>,
}

impl Lines {
    fn put(&mut self, name: &str, value: impl Display) {
        write!(self.text, "{name}:{value}\r\n").expect("a String takes all text");
    }

    /// Writes a byte count, and its `_human` variant.
    fn put_bytes(&mut self, name: &str, bytes: u64) {
        self.put(name, bytes);
        self.put(&format!("{name}_human"), human(bytes));
    }
}

impl Call<'_, '_> {
    pub(super) fn info(&mut self) {
        let args = self.args;
        let asked = |word: &str| args.from(1).any(|section| section.eq_ignore_ascii_case(word.as_bytes()));
        let all = asked("all") || asked("everything");
        let unasked = args.len() == 1 || asked("default");
        let mut server_stats = self.context.process_info.server_stats();
        // A restarted node counts from zero again, so a total may fall below that of the last reset.
        let since_reset = |total: &mut u64, before: &std::sync::atomic::AtomicU64| {
            *total = total.saturating_sub(before.fetch_min(*total, Relaxed));
        };
        if all || unasked || asked("stats") {
            since_reset(&mut server_stats.memory.evicted_keys, &self.context.server_state.evicted_before);
            since_reset(&mut server_stats.memory.expired_keys, &self.context.server_state.expired_before);
        }
        server_stats.memory.config.policy = server_stats.memory.config.policy_of(self.session.database());
        server_stats.last_save = self.last_save_of(&server_stats);
        server_stats.clients_max = server_stats.clients_max.min(self.context.server_state.parameters.clients_max());
        server_stats.pontoon.push(("reads_of_this_connection".into(), self.session.reads().name().into()));
        let denied = REASONS.map(|(reason, field)| (field, self.context.access.log.total(reason)));
        let state = self.context.server_state;
        server_stats.pontoon.push(("monitors".into(), state.monitors.load(Relaxed).to_string()));
        let mut lines = Lines {
            text: String::new(),
            denied,
            behind: state.behind.load_full(),
            level: self.context.process_info.level(),
            scripts: state.scripts.size(),
            cluster: state.cluster.clone(),
            master: (self.session.role() == PortRole::Replica).then(|| self.own_master()),
            // Redisson's locks fail if `WAIT` confirms fewer replicas than `INFO` counts.
            replica: self.own_replica().filter(|_| self.context.process_info.replicas_acknowledging() > 0),
            percentiles: if all || asked("latencystats") { self.percentiles() } else { String::new() },
            hot_keys: (asked("hotkeys") && self.may_know_keys()).then(|| state.hot_keys.load_full()),
            rooms: if asked("room") { self.context.process_info.rooms() } else { Vec::new() },
        };
        for section in SECTIONS {
            let shown = all && section.shown != Shown::Never
                || unasked && section.shown == Shown::Always
                || asked(section.name);
            if shown {
                let separator = if lines.text.is_empty() { "" } else { "\r\n" };
                write!(lines.text, "{separator}# {}\r\n", section.heading).expect("a String takes all text");
                (section.write)(&mut lines, &server_stats);
                if section.name == "server" {
                    lines.put("server_time_usec", self.context.wall.get() * 1000);
                    lines.put("lru_clock", self.context.wall.get() / 1000 % (1 << 24));
                }
            }
        }
        self.reply.verbatim("txt", lines.text.as_bytes());
    }

    fn percentiles(&self) -> String {
        let parameters = &self.context.server_state.parameters;
        let is_on = parameters.value("latency-tracking") == "yes";
        if is_on { parameters.value("latency-tracking-info-percentiles") } else { String::new() }
    }

    /// Whether the user may see all key names. A user who may run `MONITOR` sees them there anyway.
    fn may_know_keys(&self) -> bool {
        let monitor = lookup(b"monitor").expect("MONITOR is a command");
        let rights = self.session.seat().map(|seat| &seat.user.rights);
        rights.is_some_and(|rights| {
            rights.allows_prefix(b"") || rights.check(monitor, self.args, self.session.database()).is_ok()
        })
    }
}

fn server(lines: &mut Lines, server_stats: &ServerStats) {
    let uptime = server_stats.uptime.as_secs();
    lines.put("redis_version", Behind::version_of(lines.behind.clone().as_deref(), lines.level));
    lines.put("redis_git_sha1", "00000000");
    lines.put("redis_git_dirty", 0);
    lines.put("redis_mode", lines.cluster.mode());
    lines.put("os", std::env::consts::OS);
    lines.put("arch_bits", usize::BITS);
    lines.put("multiplexing_api", crate::net::readiness::API_NAME);
    lines.put("gcc_version", "0.0.0");
    lines.put("process_id", server_stats.process_id);
    lines.put("run_id", &server_stats.run_id);
    lines.put("tcp_port", server_stats.port);
    lines.put("uptime_in_seconds", uptime);
    lines.put("uptime_in_days", uptime / 86400);
    lines.put("hz", 10);
    lines.put("configured_hz", 10);
    lines.put("executable", &server_stats.executable);
    lines.put("config_file", &server_stats.config_file);
}

fn clients(lines: &mut Lines, server_stats: &ServerStats) {
    lines.put("connected_clients", server_stats.clients);
    lines.put("cluster_connections", 0);
    lines.put("maxclients", server_stats.clients_max);
    lines.put("blocked_clients", server_stats.clients_held + server_stats.clients_blocked);
    lines.put("tracking_clients", server_stats.clients_tracking);
    lines.put("pubsub_clients", server_stats.clients_subscribed);
    lines.put("watching_clients", server_stats.clients_watching);
}

/// `total_system_memory` on a system that does not tell its memory.
const UNKNOWN_SYSTEM_BYTES: u64 = 1 << 40;

fn memory(lines: &mut Lines, server_stats: &ServerStats) {
    let (used_behind, system_behind) =
        lines.behind.as_ref().map_or((None, None), |it| (it.used_bytes, it.system_bytes));
    let used_bytes = used_behind.or(server_stats.accounted_bytes).unwrap_or(server_stats.resident_bytes);
    let is_resident = used_behind.or(server_stats.accounted_bytes).is_none();
    let peak_bytes = if is_resident { server_stats.resident_bytes_peak } else { server_stats.accounted_bytes_peak };
    // Applications divide by this, so it is never zero.
    let totals = [system_behind.unwrap_or(0), server_stats.memory.system_bytes(), server_stats.system_bytes];
    let system_bytes = totals.into_iter().find(|bytes| *bytes > 0).unwrap_or(UNKNOWN_SYSTEM_BYTES);
    lines.put_bytes("used_memory", used_bytes);
    // At a proxy, this is the node that `used_memory` describes.
    let node = server_stats.memory.process;
    lines.put_bytes("used_memory_rss", node.map_or(server_stats.resident_bytes, |node| node.resident_bytes));
    lines.put_bytes("used_memory_peak", peak_bytes.max(used_bytes));
    let peak_percent = 100.0 * used_bytes as f64 / peak_bytes.max(used_bytes).max(1) as f64;
    lines.put("used_memory_peak_perc", format_args!("{peak_percent:.2}%"));
    lines.put("used_memory_dataset", server_stats.data_bytes);
    lines.put_bytes("total_system_memory", system_bytes);
    // No Lua state outlives a script run.
    lines.put_bytes("used_memory_lua", 0);
    if lines.behind.is_none() {
        lines.put_bytes("used_memory_scripts", lines.scripts.1 as u64);
        lines.put("number_of_cached_scripts", lines.scripts.0);
    }
    let behind = lines.behind.clone();
    let behind = behind.as_deref();
    let limit =
        behind.map(|behind| behind.memory_limit_bytes.as_ref().and_then(|limit| limit.parse().ok()).unwrap_or(0));
    lines.put_bytes("maxmemory", limit.unwrap_or(server_stats.memory.limit_bytes()));
    let policy = server_stats.memory.config.policy.name();
    lines.put("maxmemory_policy", behind.map_or(policy, |behind| behind.eviction.as_deref().unwrap_or("unknown")));
    let own_bytes = || server_stats.own_used_bytes.unwrap_or_else(Allocator::allocated_bytes).max(1);
    let own_ratio = || server_stats.resident_bytes as f64 / own_bytes() as f64;
    let ratio = node.map_or_else(own_ratio, |node| node.fragmentation_ratio());
    lines.put("mem_fragmentation_ratio", format_args!("{ratio:.2}"));
    lines.put("mem_allocator", Allocator::name());
    lines.put("lazyfree_pending_objects", 0);
    if let Some(store) = server_stats.memory.store {
        lines.put_bytes("data_size", store.data_bytes);
        lines.put_bytes("data_limit", store.data_limit_bytes);
        lines.put("data_resident_perc", format_args!("{}%", store.resident_percent()));
        lines.put_bytes("store_file_size", store.file_bytes);
        lines.put("store_runs", store.runs);
        lines.put("store_hits", store.counts.hits);
        lines.put("store_misses", store.counts.misses);
        lines.put("store_fetches", store.counts.fetches);
        lines.put("store_fetch_usec", store.counts.fetch_us);
    }
}

/// Nothing is ever pending, because every acknowledged write is already in a majority's logs. Redis servers report their own AOF state.
fn persistence(lines: &mut Lines, server_stats: &ServerStats) {
    lines.put("loading", 0);
    lines.put("async_loading", 0);
    lines.put("rdb_changes_since_last_save", 0);
    lines.put("rdb_bgsave_in_progress", 0);
    lines.put("rdb_last_save_time", server_stats.last_save);
    lines.put("rdb_last_bgsave_status", "ok");
    lines.put("rdb_last_bgsave_time_sec", -1);
    lines.put("rdb_current_bgsave_time_sec", -1);
    let is_logging = lines.behind.as_ref().is_none_or(|behind| behind.is_logging);
    lines.put("aof_enabled", u8::from(is_logging));
    lines.put("aof_rewrite_in_progress", 0);
    lines.put("aof_rewrite_scheduled", 0);
    lines.put("aof_last_rewrite_time_sec", -1);
    lines.put("aof_current_rewrite_time_sec", -1);
    lines.put("aof_last_bgrewrite_status", "ok");
    lines.put("aof_last_write_status", "ok");
    if is_logging {
        for field in
            ["current_size", "base_size", "pending_rewrite", "buffer_length", "pending_bio_fsync", "delayed_fsync"]
        {
            lines.put(&format!("aof_{field}"), 0);
        }
    }
}

fn stats(lines: &mut Lines, server_stats: &ServerStats) {
    lines.put("total_connections_received", server_stats.connections_received);
    lines.put("total_commands_processed", server_stats.commands_processed);
    lines.put("instantaneous_ops_per_sec", server_stats.commands_per_second);
    lines.put("total_net_input_bytes", server_stats.input_bytes);
    lines.put("total_net_output_bytes", server_stats.output_bytes);
    lines.put("rejected_connections", server_stats.connections_rejected);
    lines.put("expired_keys", server_stats.memory.expired_keys);
    lines.put("evicted_keys", server_stats.memory.evicted_keys);
    lines.put("keyspace_hits", server_stats.keyspace_hits);
    lines.put("keyspace_misses", server_stats.keyspace_misses);
    let [channels, patterns, sharded_channels, prefixes] = server_stats.topics;
    lines.put("pubsub_channels", channels);
    lines.put("pubsub_patterns", patterns);
    lines.put("pubsubshard_channels", sharded_channels);
    lines.put("tracking_total_keys", server_stats.tracked_keys);
    lines.put("tracking_total_items", server_stats.tracked_items);
    lines.put("tracking_total_prefixes", prefixes);
    lines.put("latest_fork_usec", 0);
    lines.put("migrate_cached_sockets", 0);
    lines.put("total_error_replies", server_stats.errors.iter().map(|(_, count)| count).sum::<u64>());
    lines.denied.into_iter().for_each(|(field, count)| lines.put(field, count));
}

fn replication(lines: &mut Lines, server_stats: &ServerStats) {
    let is_replica = lines.master.is_some();
    lines.put("role", if is_replica { "slave" } else { "master" });
    if let Some((host, port)) = lines.master.take() {
        lines.put("master_host", host);
        lines.put("master_port", port);
        lines.put("master_link_status", "up");
        lines.put("master_last_io_seconds_ago", 0);
        lines.put("master_sync_in_progress", 0);
        lines.put("slave_repl_offset", 0);
        lines.put("slave_priority", 100);
        lines.put("slave_read_only", 1);
    }
    lines.put("connected_slaves", u8::from(lines.replica.is_some()));
    if let Some((host, port)) = lines.replica.take() {
        lines.put("slave0", format_args!("ip={host},port={port},state=online,offset=0,lag=0"));
    }
    lines.put("master_failover_state", "no-failover");
    lines.put("master_replid", &server_stats.run_id);
    lines.put("master_replid2", "0".repeat(40));
    // In cluster mode, Lettuce takes a replica at offset 0 for empty, and does not read from it.
    lines.put("master_repl_offset", u8::from(is_replica));
    lines.put("second_repl_offset", -1);
    lines.put("repl_backlog_active", 0);
    lines.put("repl_backlog_size", 1 << 20);
    lines.put("repl_backlog_first_byte_offset", 0);
    lines.put("repl_backlog_histlen", 0);
}

fn cpu(lines: &mut Lines, server_stats: &ServerStats) {
    lines.put("used_cpu_sys", format_args!("{:.6}", server_stats.system_seconds));
    lines.put("used_cpu_user", format_args!("{:.6}", server_stats.user_seconds));
    lines.put("used_cpu_sys_children", "0.000000");
    lines.put("used_cpu_user_children", "0.000000");
}

fn module_list(lines: &mut Lines, _: &ServerStats) {
    for (name, _) in built_in_modules(lines.behind.as_deref(), lines.level) {
        lines.put(
            "module",
            format_args!("name={name},ver={MODULE_VERSION},api=1,filters=0,usedby=[],using=[],options=[]"),
        );
    }
}

fn command_stats(lines: &mut Lines, server_stats: &ServerStats) {
    for command in &server_stats.commands {
        let per_call = if command.calls == 0 { 0.0 } else { command.microseconds as f64 / command.calls as f64 };
        lines.put(
            &format!("cmdstat_{}", command.name),
            format_args!(
                "calls={},usec={},usec_per_call={per_call:.2},rejected_calls={},failed_calls={}",
                command.calls, command.microseconds, command.rejected, command.failed
            ),
        );
    }
}

fn latency_stats(lines: &mut Lines, server_stats: &ServerStats) {
    let wanted: Vec<f64> = lines.percentiles.split(' ').filter_map(|text| text.parse().ok()).collect();
    for command in server_stats.commands.iter().filter(|it| !wanted.is_empty() && it.latencies.iter().any(|n| *n > 0)) {
        let fields = wanted.iter().map(|percent| format!("p{percent}={:.3}", percentile(&command.latencies, *percent)));
        lines.put(&format!("latency_percentiles_usec_{}", command.name), fields.collect::<Vec<_>>().join(","));
    }
}

/// A percentile in microseconds, from power-of-two buckets, with linear interpolation inside a bucket.
fn percentile(classes: &[u64], percent: f64) -> f64 {
    let mut rank = classes.iter().sum::<u64>() as f64 * percent / 100.0;
    let mut upper = 0.0;
    for (class, count) in classes.iter().enumerate().filter(|(_, count)| **count > 0) {
        let lower = ((1_u64 << class) / 2) as f64;
        upper = (1_u64 << class) as f64;
        if rank <= *count as f64 {
            return lower + (upper - lower) * rank / *count as f64;
        }
        rank -= *count as f64;
    }
    upper
}

fn hot_keys(lines: &mut Lines, _: &ServerStats) {
    for (rank, hot) in lines.hot_keys.take().unwrap_or_default().iter().enumerate() {
        // Clients split these lines at commas and equals signs.
        let key = hot.key.replace(',', "\\x2c").replace('=', "\\x3d");
        let (reads, writes) = (hot.reads_per_second, hot.writes_per_second);
        lines.put(
            &format!("hotkey_{rank}"),
            format_args!("reads_per_second={reads},writes_per_second={writes},db={},key={key}", hot.database),
        );
    }
}

fn room(lines: &mut Lines, server_stats: &ServerStats) {
    for (number, bytes) in server_stats.memory.config.quotas.iter() {
        lines.put(&format!("quota_{number}"), bytes);
    }
    for (number, room) in std::mem::take(&mut lines.rooms).iter().enumerate() {
        lines.put(&format!("node_{number}"), room);
    }
}

fn error_stats(lines: &mut Lines, server_stats: &ServerStats) {
    for (code, count) in &server_stats.errors {
        lines.put(&format!("errorstat_{code}"), format_args!("count={count}"));
    }
}

fn cluster(lines: &mut Lines, _: &ServerStats) {
    lines.put("cluster_enabled", u8::from(lines.cluster.is_enabled()));
}

fn keyspace(lines: &mut Lines, server_stats: &ServerStats) {
    server_stats.keys.0.iter().for_each(|(number, counts)| lines.put(&format!("db{number}"), counts));
}

fn pontoon(lines: &mut Lines, server_stats: &ServerStats) {
    lines.put("pontoon_version", &server_stats.version);
    lines.put("pontoon_process", &server_stats.process);
    server_stats.pontoon.iter().for_each(|(name, value)| lines.put(name, value));
}

/// Formats a byte count in Redis's human-readable form.
fn human(bytes: u64) -> String {
    const UNITS: [(u64, char); 4] = [(1 << 40, 'T'), (1 << 30, 'G'), (1 << 20, 'M'), (1 << 10, 'K')];
    match UNITS.iter().find(|(size, _)| bytes >= *size) {
        Some((size, unit)) => format!("{:.2}{unit}", bytes as f64 / *size as f64),
        None => format!("{bytes}B"),
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn percentiles_lie_within_their_class() {
        let classes = [0, 0, 0, 90, 0, 10];
        assert_eq!([0.0, 45.0, 90.0, 95.0, 100.0].map(|it| percentile(&classes, it)), [4.0, 6.0, 8.0, 24.0, 32.0]);
    }

    #[test]
    fn bytes_for_people() {
        let shown = [0, 1023, 1024, 1_269_544, 25_276_502_016].map(human);
        assert_eq!(shown, ["0B", "1023B", "1.00K", "1.21M", "23.54G"]);
    }
}
