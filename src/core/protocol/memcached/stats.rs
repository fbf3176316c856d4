//! `stats`: translates `INFO` and `CLIENT LIST` to memcached's names, so that both protocols report the same data to the same users.

use std::fmt::Display;

use super::{Permissions, lines};

/// The memcached version that Pontoon emulates.
pub(super) const VERSION_LINE: &str = "VERSION 1.6.18";
/// The sections of `INFO` that are asked for.
pub(super) const SECTIONS: [&[u8]; 7] =
    [b"server", b"clients", b"memory", b"stats", b"cpu", b"commandstats", b"keyspace"];

/// Names in `stats`, and those in `INFO`.
const SAME: [(&str, &str); 16] = [
    ("pid", "process_id"),
    ("uptime", "uptime_in_seconds"),
    ("pointer_size", "arch_bits"),
    ("rusage_user", "used_cpu_user"),
    ("rusage_system", "used_cpu_sys"),
    ("max_connections", "maxclients"),
    ("curr_connections", "connected_clients"),
    ("total_connections", "total_connections_received"),
    ("rejected_connections", "rejected_connections"),
    ("get_hits", "keyspace_hits"),
    ("get_misses", "keyspace_misses"),
    ("bytes_read", "total_net_input_bytes"),
    ("bytes_written", "total_net_output_bytes"),
    ("limit_maxbytes", "maxmemory"),
    ("bytes", "used_memory"),
    ("evictions", "evicted_keys"),
];
/// Names in `stats`, and the commands whose calls they count.
const CALLS: [(&str, &[&str]); 3] = [
    ("cmd_set", &["mc.store", "mc.ms"]),
    ("cmd_touch", &["mc.touch", "mc.gat", "mc.gats", "mc.mgt"]),
    ("cmd_flush", &["flushdb", "flushall"]),
];

/// Appends the reply to `stats`.
pub(super) fn of_info(info: &str, out: &mut Vec<u8>) {
    let field = |name: &str| info.lines().find_map(|line| line.strip_prefix(name)?.strip_prefix(':'));
    // Also reads the first number of `calls=3,usec=...` and `keys=3,expires=...`.
    let number = |name: &str| {
        let first = field(name).and_then(|value| value.split(',').next()?.rsplit('=').next());
        first.and_then(|first| first.parse::<u64>().ok()).unwrap_or(0)
    };
    put(out, "version", VERSION_LINE.trim_start_matches("VERSION "));
    put(out, "time", number("server_time_usec") / 1_000_000);
    SAME.iter().for_each(|(name, in_info)| put(out, name, field(in_info).unwrap_or("0")));
    put(out, "cmd_get", number("keyspace_hits") + number("keyspace_misses"));
    for (name, commands) in CALLS {
        put(out, name, commands.iter().map(|command| number(&format!("cmdstat_{command}"))).sum::<u64>());
    }
    put(out, "curr_items", number("db0"));
    lines::put(out, "END");
}

/// Appends the reply to `stats conns`.
pub(super) fn of_clients(list: &str, out: &mut Vec<u8>) {
    for line in list.lines() {
        let field = |name| line.split(' ').find_map(|field| field.strip_prefix(name)).unwrap_or_default();
        let id = field("id=");
        put(out, &format!("{id}:addr"), format_args!("tcp:{}", field("addr=")));
        put(out, &format!("{id}:listen_addr"), format_args!("tcp:{}", field("laddr=")));
        put(out, &format!("{id}:secs_since_last_cmd"), field("idle="));
    }
    lines::put(out, "END");
}

/// Appends the reply to `stats settings`.
pub fn settings(clients_max: u64, workers: usize, permissions: Permissions, needs_login: bool, out: &mut Vec<u8>) {
    let word = |is_so| if is_so { "yes" } else { "no" };
    put(out, "maxconns", clients_max);
    put(out, "num_threads", workers);
    put(out, "item_size_max", permissions.data_bytes_max);
    put(out, "binding_protocol", "ascii");
    put(out, "cas_enabled", "yes");
    put(out, "flush_enabled", word(permissions.may_flush));
    put(out, "auth_enabled_ascii", word(needs_login));
    lines::put(out, "END");
}

fn put(out: &mut Vec<u8>, name: &str, value: impl Display) {
    lines::put(out, &format!("STAT {name} {value}"));
}
