//! The parameters that clients read and set with `CONFIG`: Redis's own, with their initial values.
//!
//! `slowlog-*` and `commandlog-*` take effect, as do the [`LIMITS`] that the process declares. Other settable Redis
//! parameters are validated as in Redis, stored and reported, so that applications and test suites that set them work,
//! although most have no effect here. A change is refused if it would suggest a protection that does not exist (the
//! other limits, `requirepass`), if it is impossible at run time (`port`, `bind`), or if Redis refuses it too. Changes
//! are local to this process and not persisted, except for [cluster-wide ones](super::MemoryRequest).

use std::collections::HashMap;
use std::sync::Mutex;
use std::sync::atomic::{AtomicI64, AtomicU64, AtomicUsize, Ordering};
use std::time::Duration;

use super::parameter_kind::ParameterKind::{self, *};

const COUNT: ParameterKind = Number(0, i64::MAX);
const INT: ParameterKind = Number(0, i32::MAX as i64);
const PORT: ParameterKind = Number(0, u16::MAX as i64);

/// The parameters, with their initial values.
#[rustfmt::skip]
const TABLE: &[(&str, &str, ParameterKind)] = &[
    ("acl-pubsub-default", "resetchannels", Words(&["allchannels", "resetchannels"])), ("acllog-max-len", "128", COUNT),
    ("active-defrag-cycle-max", "25", Number(1, 99)), ("active-defrag-cycle-min", "1", Number(1, 99)),
    ("active-defrag-ignore-bytes", "104857600", Bytes(1)), ("active-defrag-max-scan-fields", "1000", Number(1, i64::MAX)),
    ("active-defrag-threshold-lower", "10", Number(0, 1000)), ("active-defrag-threshold-upper", "100", Number(0, 1000)),
    ("active-expire-effort", "1", Number(1, 10)), ("activedefrag", "no", Switch), ("activerehashing", "yes", Switch),
    ("aof-load-truncated", "yes", Switch), ("aof-timestamp-enabled", "no", Switch),
    ("aof-use-rdb-preamble", "yes", Switch), ("appendfilename", "appendonly.aof", Fixed),
    ("appendfsync", "always", Words(&["everysec", "always", "no"])), ("appendonly", "yes", Switch),
    ("auto-aof-rewrite-min-size", "67108864", Bytes(0)), ("auto-aof-rewrite-percentage", "100", INT),
    ("bind", "127.0.0.1", Address), ("bind-source-addr", "", Text), ("busy-reply-threshold", "5000", COUNT),
    ("client-output-buffer-limit", "normal 0 0 0 slave 268435456 67108864 60 pubsub 33554432 8388608 60", OutputLimits),
    ("client-query-buffer-limit", "1073741824", Bytes(1 << 20)), ("cluster-announce-bus-port", "0", PORT),
    ("cluster-announce-port", "0", PORT), ("cluster-announce-tls-port", "0", PORT), ("cluster-enabled", "no", Fixed),
    ("cluster-node-timeout", "15000", COUNT), ("crash-log-enabled", "yes", Switch), ("daemonize", "no", Fixed),
    (LARGE_BYTES[0], "1048576", Number(-1, i64::MAX)), (LARGE_BYTES[1], "1048576", Number(-1, i64::MAX)),
    (LARGE_ENTRIES[0], "128", COUNT), (LARGE_ENTRIES[1], "128", COUNT),
    ("databases", "16", Fixed), ("dbfilename", "dump.rdb", Protected), ("dir", "", Protected),
    ("dynamic-hz", "yes", Switch), ("enable-debug-command", "no", Fixed), ("hash-max-listpack-entries", "512", COUNT),
    ("hash-max-listpack-value", "64", Bytes(0)), ("hll-sparse-max-bytes", "3000", Bytes(0)), ("hz", "10", INT),
    ("io-threads", "1", Fixed), ("jemalloc-bg-thread", "yes", Switch),
    ("key-load-delay", "0", Number(i32::MIN as i64, i32::MAX as i64)), ("latency-monitor-threshold", "0", COUNT),
    ("latency-tracking", "yes", Switch), ("latency-tracking-info-percentiles", "50 99 99.9", Percentiles),
    ("lazyfree-lazy-eviction", "no", Switch), ("lazyfree-lazy-expire", "no", Switch),
    ("lazyfree-lazy-server-del", "no", Switch), ("lazyfree-lazy-user-del", "no", Switch),
    ("lazyfree-lazy-user-flush", "no", Switch), ("lfu-decay-time", "1", INT), ("lfu-log-factor", "10", INT),
    ("list-compress-depth", "0", INT), ("list-max-listpack-size", "-2", Number(i32::MIN as i64, i32::MAX as i64)),
    ("logfile", "", Fixed), ("loglevel", "notice", Words(&["debug", "verbose", "notice", "warning", "nothing"])),
    (CLIENTS_MAX, "10000", Number(1, u32::MAX as i64)), (MEMORY_LIMIT, "0", Bytes(0)),
    ("maxmemory-clients", "0", BytesOrPercent), ("maxmemory-eviction-tenacity", "10", Number(0, 100)),
    (EVICTION_POLICY, "noeviction", Words(&["volatile-lru", "volatile-lfu", "volatile-random", "volatile-ttl",
        "allkeys-lru", "allkeys-lfu", "allkeys-random", "noeviction"])),
    ("maxmemory-samples", "5", Number(1, i32::MAX as i64)), ("min-replicas-max-lag", "10", INT),
    ("min-replicas-to-write", "0", INT), ("no-appendfsync-on-rewrite", "no", Switch),
    ("notify-keyspace-events", "", Events), ("port", "6379", Listening),
    ("proto-max-bulk-len", "67108864", Bytes(1 << 20)), ("protected-mode", "no", Switch),
    ("rdb-key-save-delay", "0", Number(i32::MIN as i64, i32::MAX as i64)), ("rdbcompression", "yes", Switch),
    ("repl-backlog-size", "1048576", Bytes(1)), ("repl-backlog-ttl", "3600", COUNT),
    ("repl-diskless-load", "disabled", Words(&["disabled", "on-empty-db", "swapdb"])),
    ("repl-diskless-sync", "yes", Switch), ("repl-diskless-sync-delay", "5", INT),
    ("repl-ping-replica-period", "10", Number(1, i32::MAX as i64)), ("repl-timeout", "60", Number(1, i32::MAX as i64)),
    ("replica-announced", "yes", Switch), ("replica-priority", "100", INT), ("replica-read-only", "yes", Switch),
    ("replica-serve-stale-data", "yes", Switch), ("replicaof", "", Fixed), ("requirepass", "", Fixed), ("save", "", SavePoints),
    ("set-max-intset-entries", "512", COUNT), ("set-max-listpack-entries", "128", COUNT),
    ("set-max-listpack-value", "64", COUNT), ("shutdown-timeout", "10", INT),
    (SLOW_LOG_MICROSECONDS, "10000", Number(-1, i64::MAX)), (SLOW_LOG_ENTRIES, "128", COUNT),
    ("stop-writes-on-bgsave-error", "yes", Switch), ("stream-node-max-bytes", "4096", Bytes(0)),
    ("stream-node-max-entries", "100", COUNT), ("supervised", "no", Fixed), ("tcp-backlog", "511", Fixed),
    (KEEPALIVE_SECONDS, "300", INT), (IDLE_SECONDS, "0", INT), ("tracking-table-max-keys", "1000000", COUNT),
    (CERTIFICATE_USER, "off", Words(&["CN", "off"])),
    ("unixsocket", "", Fixed), ("zset-max-listpack-entries", "128", COUNT), ("zset-max-listpack-value", "64", Bytes(0)),
];

/// Older names and Valkey's, and the parameters that they stand for.
#[rustfmt::skip]
const ALIASES: &[(&str, &str)] = &[
    ("commandlog-execution-slower-than", SLOW_LOG_MICROSECONDS), ("commandlog-slow-execution-max-len", SLOW_LOG_ENTRIES),
    ("hash-max-ziplist-entries", "hash-max-listpack-entries"), ("hash-max-ziplist-value", "hash-max-listpack-value"),
    ("list-max-ziplist-size", "list-max-listpack-size"), ("lua-time-limit", "busy-reply-threshold"),
    ("min-slaves-max-lag", "min-replicas-max-lag"), ("min-slaves-to-write", "min-replicas-to-write"),
    ("repl-ping-slave-period", "repl-ping-replica-period"), ("slave-priority", "replica-priority"),
    ("slave-read-only", "replica-read-only"), ("slave-serve-stale-data", "replica-serve-stale-data"),
    ("slaveof", "replicaof"), ("zset-max-ziplist-entries", "zset-max-listpack-entries"),
    ("zset-max-ziplist-value", "zset-max-listpack-value"),
];

/// Parameters that patterns do not match, as in Redis.
const HIDDEN: &[&str] = &["key-load-delay", "rdb-key-save-delay"];

/// Protective limits, each with the reason for refusing it in a process that does not enforce it. A client that sets one relies on it.
const LIMITS: &[(&str, &str)] = &[
    ("client-output-buffer-limit", "replies that wait for a client have a limit of their own here"),
    ("client-query-buffer-limit", "requests have a limit of their own here"),
    (CLIENTS_MAX, "a node does not count those who connect to it: set it on a proxy"),
    (MEMORY_LIMIT, OF_THE_CLUSTER),
    ("maxmemory-clients", "what waits for clients has a limit of its own here"),
    (EVICTION_POLICY, OF_THE_CLUSTER),
    ("min-replicas-max-lag", "how many replicas have a write is the shards' own rule here"),
    ("min-replicas-to-write", "how many replicas have a write is the shards' own rule here"),
    ("proto-max-bulk-len", "keys and values have limits of their own here"),
    ("protected-mode", "users are kept in shards.toml"),
    (KEEPALIVE_SECONDS, "it is fixed on a node: set it on a proxy"),
    (IDLE_SECONDS, "a node does not disconnect idle clients: set it on a proxy"),
];

/// The parameters that have an effect on one proxy.
#[rustfmt::skip]
const OF_A_PROXY: &[&str] = &[
    "acllog-max-len", LARGE_ENTRIES[1], LARGE_ENTRIES[0], LARGE_BYTES[1], LARGE_BYTES[0], "latency-tracking",
    "latency-tracking-info-percentiles", CLIENTS_MAX, "notify-keyspace-events", SLOW_LOG_MICROSECONDS, SLOW_LOG_ENTRIES,
    KEEPALIVE_SECONDS, IDLE_SECONDS, CERTIFICATE_USER, "tracking-table-max-keys",
];

const KEEPALIVE_SECONDS: &str = "tcp-keepalive";
const CERTIFICATE_USER: &str = "tls-auth-clients-user";
const CLIENTS_MAX: &str = "maxclients";
const IDLE_SECONDS: &str = "timeout";
pub const EVENT_CLASSES: &str = "notify-keyspace-events";
pub const MEMORY_LIMIT: &str = "maxmemory";
pub const EVICTION_POLICY: &str = "maxmemory-policy";
/// The refusal for the two memory parameters when the request cannot be forwarded to the cluster.
pub const OF_THE_CLUSTER: &str = "it is the cluster's: set it under [memory] in shards.toml, or through a proxy outside of MULTI; \
    a node's own limit is its --max-memory";
const SLOW_LOG_MICROSECONDS: &str = "slowlog-log-slower-than";
const SLOW_LOG_ENTRIES: &str = "slowlog-max-len";
/// For the logs of large requests and of large replies.
const LARGE_BYTES: [&str; 2] = ["commandlog-request-larger-than", "commandlog-reply-larger-than"];
const LARGE_ENTRIES: [&str; 2] = ["commandlog-large-request-max-len", "commandlog-large-reply-max-len"];
/// A hard cap on the length of each log.
const SLOW_LOG_ENTRIES_MAX: usize = 10_000;

#[derive(Debug)]
pub struct Parameters {
    changed: Mutex<HashMap<&'static str, String>>,
    changes: AtomicU64,
    slow_log_microseconds: AtomicI64,
    slow_log_entries: AtomicUsize,
    large_bytes: [AtomicUsize; 2],
    large_entries: [AtomicUsize; 2],
    memory_limit_bytes: AtomicU64,
    clients_max: AtomicU64,
    idle_seconds: AtomicU64,
    keepalive_seconds: AtomicU64,
    /// The [`LIMITS`] that this process enforces.
    followed: &'static [&'static str],
    /// The most clients that the process can support.
    clients_possible: u64,
}

impl Default for Parameters {
    fn default() -> Self {
        Self {
            changed: Mutex::default(),
            changes: AtomicU64::new(0),
            slow_log_microseconds: AtomicI64::new(10_000),
            slow_log_entries: AtomicUsize::new(128),
            large_bytes: [1 << 20; 2].map(AtomicUsize::new),
            large_entries: [128; 2].map(AtomicUsize::new),
            memory_limit_bytes: AtomicU64::new(0),
            clients_max: AtomicU64::new(u64::MAX),
            idle_seconds: AtomicU64::new(0),
            keepalive_seconds: AtomicU64::new(300),
            followed: &[],
            clients_possible: u64::MAX,
        }
    }
}

impl Parameters {
    /// Creates the parameters, with `values` overriding defaults such as `port`, `bind`, `dir` and `maxclients`. `followed` names the
    /// limits that the process enforces, which are the only ones that clients may set.
    ///
    /// # Panics
    /// If a name is not a parameter.
    pub fn with(values: &[(&str, String)], followed: &'static [&'static str]) -> Self {
        let mut parameters = Self { followed, ..Self::default() };
        for (name, value) in values {
            let (name, _) = find(name.as_bytes()).unwrap_or_else(|| panic!("`{name}` is not a parameter"));
            parameters.put(name, value.clone());
        }
        parameters.clients_possible = parameters.clients_max();
        parameters
    }

    /// The slow log threshold in microseconds, or `None` if the log is disabled.
    pub fn slow_from_microseconds(&self) -> Option<u64> {
        u64::try_from(self.slow_log_microseconds.load(Ordering::Relaxed)).ok()
    }

    /// Counts the changes, so that a [value](Self::value) need be read only after one.
    pub fn changes(&self) -> u64 {
        self.changes.load(Ordering::Acquire)
    }

    pub fn slow_log_entries(&self) -> usize {
        self.slow_log_entries.load(Ordering::Relaxed)
    }

    /// The sizes from which requests and replies are logged.
    pub fn large_from_bytes(&self) -> [usize; 2] {
        self.large_bytes.each_ref().map(|bytes| bytes.load(Ordering::Relaxed))
    }

    /// The lengths of those two logs.
    pub fn large_log_entries(&self) -> [usize; 2] {
        self.large_entries.each_ref().map(|entries| entries.load(Ordering::Relaxed))
    }

    /// The value of `maxmemory`; zero: no limit.
    pub fn memory_limit_bytes(&self) -> u64 {
        self.memory_limit_bytes.load(Ordering::Relaxed)
    }

    /// The value of `maxclients`, if the process has set one.
    pub fn clients_max(&self) -> u64 {
        self.clients_max.load(Ordering::Relaxed)
    }

    pub fn idle_max(&self) -> Option<Duration> {
        Some(Duration::from_secs(self.idle_seconds.load(Ordering::Relaxed))).filter(|idle| !idle.is_zero())
    }

    /// The value of `tcp-keepalive`; zero: no probes.
    pub fn keepalive(&self) -> Duration {
        Duration::from_secs(self.keepalive_seconds.load(Ordering::Relaxed))
    }

    /// Whether the common name in a client's certificate is its user.
    pub fn logs_in_by_certificate(&self) -> bool {
        self.value(CERTIFICATE_USER) == "CN"
    }

    /// Sets a parameter at a proxy's start, or returns why it cannot have that value.
    pub fn preset(&self, Preset { name, value }: &Preset, has_redis_shards: bool) -> Result<(), String> {
        let refusal = match has_redis_shards && !super::behind::Behind::OWN.contains(name) {
            true => Some("the servers behind this proxy have it: set it there".to_owned()),
            false => self.refusal(name, value),
        };
        if let Some(reason) = refusal {
            return Err(format!("{name}={value}: {reason}"));
        }
        self.put(name, value.clone());
        Ok(())
    }

    /// Whether this process enforces a limit itself.
    pub(crate) fn follows(&self, name: &str) -> bool {
        self.followed.contains(&name)
    }

    /// Why a limit cannot be set to this value, which [`ParameterKind::fit`] has normalized.
    pub(crate) fn refusal(&self, name: &str, value: &str) -> Option<String> {
        if name == EVENT_CLASSES && value.contains('m') {
            return Some("the class `m` is not supported, because reads raise no events".to_owned());
        }
        let (_, reason) = LIMITS.iter().find(|(limit, _)| *limit == name)?;
        if !self.follows(name) {
            // Tools often set a parameter to its current value.
            return (self.value(name) != value).then(|| (*reason).to_owned());
        }
        let is_possible = name != CLIENTS_MAX || value.parse().is_ok_and(|wanted: u64| wanted <= self.clients_possible);
        (!is_possible).then(|| format!("this process can have {} clients at most", self.clients_possible))
    }

    /// The value of each parameter that `wanted` chooses by its name, older names included.
    pub(crate) fn values(&self, wanted: impl Fn(&str) -> bool) -> Vec<(&'static str, String)> {
        let changed = self.changed.lock().expect("no panic while holding the lock");
        let names = TABLE.iter().map(|(name, value, _)| (*name, *name, *value));
        let aliases = ALIASES.iter().filter_map(|(alias, name)| {
            let (_, value, _) = TABLE.iter().find(|(known, ..)| known == name)?;
            Some((*alias, *name, *value))
        });
        let chosen = names.chain(aliases).filter(|(shown, ..)| wanted(shown));
        chosen.map(|(shown, name, value)| (shown, changed.get(name).cloned().unwrap_or_else(|| value.into()))).collect()
    }

    pub fn value(&self, name: &str) -> String {
        self.values(|known| known == name).pop().map(|(_, value)| value).unwrap_or_default()
    }

    /// Stores a value that [`ParameterKind::fit`] has validated and normalized.
    pub(crate) fn put(&self, name: &'static str, value: String) {
        let number = value.parse::<i64>().ok();
        let among = |names: [&str; 2]| names.iter().position(|it| *it == name);
        match (name, number) {
            (_, Some(number)) if let Some(log) = among(LARGE_BYTES) => {
                self.large_bytes[log].store(usize::try_from(number).unwrap_or(usize::MAX), Ordering::Relaxed);
            }
            (_, Some(number)) if let Some(log) = among(LARGE_ENTRIES) => {
                let entries = usize::try_from(number).unwrap_or(0).min(SLOW_LOG_ENTRIES_MAX);
                self.large_entries[log].store(entries, Ordering::Relaxed);
            }
            (SLOW_LOG_MICROSECONDS, Some(number)) => self.slow_log_microseconds.store(number, Ordering::Relaxed),
            (SLOW_LOG_ENTRIES, Some(number)) => {
                let entries = usize::try_from(number).unwrap_or(0).min(SLOW_LOG_ENTRIES_MAX);
                self.slow_log_entries.store(entries, Ordering::Relaxed);
            }
            (CLIENTS_MAX, Some(number)) => self.clients_max.store(number.unsigned_abs(), Ordering::Relaxed),
            (IDLE_SECONDS, Some(number)) => self.idle_seconds.store(number.unsigned_abs(), Ordering::Relaxed),
            (KEEPALIVE_SECONDS, Some(number)) => self.keepalive_seconds.store(number.unsigned_abs(), Ordering::Relaxed),
            (MEMORY_LIMIT, _) => self.memory_limit_bytes.store(value.parse().unwrap_or(0), Ordering::Relaxed),
            _ => {}
        }
        self.changed.lock().expect("no panic while holding the lock").insert(name, value);
        self.changes.fetch_add(1, Ordering::Release);
    }
}

/// A valid value of a parameter that has an effect on a proxy, from `--parameter NAME=VALUE`.
#[derive(Clone, Debug)]
pub struct Preset {
    name: &'static str,
    value: String,
}

impl std::str::FromStr for Preset {
    type Err = String;

    fn from_str(text: &str) -> Result<Self, String> {
        let pair = text.split_once('=').or_else(|| text.trim().split_once(' '));
        let (name, value) = pair.ok_or("expected NAME=VALUE, such as timeout=300")?;
        match find(name.trim().as_bytes()) {
            Some((name, kind)) if OF_A_PROXY.contains(&name) => {
                Ok(Self { name, value: kind.fit(value.trim().as_bytes(), "").map_err(|bad| bad.0)? })
            }
            Some((MEMORY_LIMIT | EVICTION_POLICY, _)) => Err("set it under [memory] in shards.toml".to_owned()),
            _ => Err(format!("`{name}` has no effect on a proxy; use one of {}", OF_A_PROXY.join(", "))),
        }
    }
}

/// Looks up a parameter by name or alias, ignoring case.
pub fn find(name: &[u8]) -> Option<(&'static str, ParameterKind)> {
    let is_asked = |known: &str| known.as_bytes().eq_ignore_ascii_case(name);
    let alias = ALIASES.iter().find(|(alias, _)| is_asked(alias));
    let row = TABLE.iter().find(|(known, ..)| alias.map_or_else(|| is_asked(known), |(_, name)| name == known));
    row.map(|(name, _, kind)| (*name, *kind))
}

/// Whether a parameter is returned only when it is requested by its exact name.
pub fn is_hidden(name: &str) -> bool {
    HIDDEN.contains(&name)
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::generated;

    #[test]
    fn every_parameter_may_be_set_to_what_it_is() {
        for (name, value, kind) in TABLE.iter().filter(|(.., kind)| !matches!(kind, Fixed | Protected)) {
            let fitted = kind.fit(value.as_bytes(), value);
            assert_eq!(fitted.map_err(|unfit| unfit.0), Ok((*value).to_owned()), "{name}");
        }
    }

    /// What the parameters that work do: those [`OF_A_PROXY`], and the two for memory.
    #[rustfmt::skip]
    const EFFECTS: &[(&str, &str)] = &[
        (SLOW_LOG_MICROSECONDS, "the duration in microseconds from which `SLOWLOG` keeps a request"),
        (SLOW_LOG_ENTRIES, "how many requests `SLOWLOG` keeps, up to 10,000"),
        (LARGE_BYTES[0], "the size in bytes from which [`COMMANDLOG`](../operations/load.md#large-requests-and-replies) keeps a request; \
            -1 for none"),
        (LARGE_BYTES[1], "the same for a reply"),
        (LARGE_ENTRIES[0], "how many large requests it keeps, up to 10,000"),
        (LARGE_ENTRIES[1], "the same for replies"),
        ("latency-tracking", "whether `INFO latencystats` reports [percentiles](../operations/load.md#latency-by-command)"),
        ("latency-tracking-info-percentiles", "which percentiles it reports"),
        (CERTIFICATE_USER, "`CN` [logs a client in](../operations/users.md#login-by-certificate) as the user that its certificate names. \
            It applies to new connections"),
        ("acllog-max-len", "how many entries `ACL LOG` keeps, up to 10,000"),
        ("notify-keyspace-events", "which notifications the [subscribers](../guides/pubsub.md) of all proxies receive. An empty value acts as \
            `AKE`, and `CONFIG GET` returns that"),
        ("tracking-table-max-keys", "how many keys this proxy tracks for invalidations"),
        (CLIENTS_MAX, "a proxy refuses clients beyond this number, which starts at what the process supports, and cannot exceed that"),
        (IDLE_SECONDS, "a proxy disconnects a client after this many idle seconds, unless it is blocked, subscribed or monitoring"),
        (KEEPALIVE_SECONDS, "a proxy probes an idle client within this many seconds; 0 for never. It applies to new connections"),
        (MEMORY_LIMIT, "on a proxy, each node's memory limit [for the whole cluster](../guides/eviction.md#config-set). On a node's own \
            port, that node's own limit, like `--max-memory`"),
        (EVICTION_POLICY, "on a proxy, the eviction policy for the whole cluster"),
    ];

    /// A parameter's name, followed by its aliases.
    fn names(name: &str) -> String {
        let mut names = vec![name];
        names.extend(ALIASES.iter().filter(|(_, target)| *target == name).map(|(alias, _)| *alias));
        format!("`{}`", names.join("`, `"))
    }

    #[test]
    fn the_generated_page_of_parameters_is_current() {
        let mut working = String::new();
        for (name, effect) in EFFECTS {
            let value = Parameters::default().value(name);
            let default = if value.is_empty() || *name == CLIENTS_MAX { String::new() } else { format!("`{value}`") };
            working.push_str(&generated::row(&[&names(name), &default, effect]));
        }
        let mut refused = String::new();
        let mut fixed = Vec::new();
        let mut ignored = Vec::new();
        for (name, _, kind) in TABLE {
            if let Some((_, reason)) = LIMITS.iter().find(|(limit, _)| limit == name) {
                refused.push_str(&generated::row(&[&names(name), reason]));
            } else if matches!(kind, Fixed | Protected | Address | Listening) {
                fixed.push(names(name));
            } else if !OF_A_PROXY.contains(name) {
                ignored.push(names(name));
            }
        }
        let fixed = fixed.join(",\n");
        let ignored = ignored.join(",\n");
        let page = format!(
            "# CONFIG GET and CONFIG SET\n\n\
            Pontoon has the Redis and Valkey parameters that this page lists. For any other, `CONFIG GET` returns nothing and `CONFIG SET`\n\
            fails. [Coming from redis.conf](redis-conf.md) says how far a setting reaches, and how to make it permanent.\n\n\
            ## What works\n\n\
            | parameter | default | effect |\n| --- | --- | --- |\n{working}\n\
            ## What is refused\n\n\
            Operators rely on these to protect a server, so `CONFIG SET` returns `OK` only for the current value, unless the table above\n\
            says that the parameter works in that process. Pontoon has its own [limits](limits.md).\n\n\
            | parameter | reason in the error |\n| --- | --- |\n{refused}\n\
            These are fixed at startup:\n{fixed}.\n\n\
            ## What is accepted and has no effect\n\n\
            These have nothing to tune in Pontoon, and persistence cannot be weakened. `CONFIG SET` validates and stores the value, and\n\
            `CONFIG GET` returns it:\n{ignored}."
        );
        generated::check("parameters", &page);
    }

    #[test]
    fn limits_work_or_are_refused() {
        for (name, _) in LIMITS {
            assert_eq!(find(name.as_bytes()).map(|(found, _)| found), Some(*name));
        }
        let proxy = Parameters::with(&[(CLIENTS_MAX, "500".to_owned())], &[CLIENTS_MAX]);
        assert_eq!(proxy.refusal(CLIENTS_MAX, "500"), None);
        assert_eq!(proxy.refusal(CLIENTS_MAX, "501").unwrap(), "this process can have 500 clients at most");
        assert!(proxy.refusal(MEMORY_LIMIT, "1").unwrap().contains("--max-memory"));
        assert_eq!((proxy.refusal(MEMORY_LIMIT, "0"), proxy.refusal("hz", "20")), (None, None));
        proxy.put(CLIENTS_MAX, "7".to_owned());
        assert_eq!((proxy.clients_max(), proxy.refusal(CLIENTS_MAX, "500")), (7, None));
    }

    #[test]
    fn every_older_name_stands_for_a_parameter() {
        for (alias, name) in ALIASES {
            assert_eq!(find(alias.as_bytes()).map(|(found, _)| found), Some(*name));
        }
    }

    #[test]
    fn exactly_the_parameters_with_an_effect_on_a_proxy_can_be_preset() {
        for (name, value, _) in TABLE {
            let works = EFFECTS.iter().any(|(known, _)| known == name);
            let has_effect = works && ![MEMORY_LIMIT, EVICTION_POLICY].contains(name);
            assert_eq!(format!("{name}={value}").parse::<Preset>().is_ok(), has_effect, "{name}");
        }
        let proxy = Parameters::with(&[(CLIENTS_MAX, "500".to_owned())], OF_A_PROXY);
        for name in OF_A_PROXY {
            let preset: Preset =
                ["7", "no", "xE", "CN"].iter().find_map(|it| format!("{name}={it}").parse().ok()).unwrap();
            assert_ne!(proxy.value(name), preset.value, "{name}");
            proxy.preset(&preset, false).unwrap();
            assert_eq!(proxy.value(name), preset.value, "{name}");
        }
        assert!(proxy.preset(&"maxclients=501".parse().unwrap(), false).is_err());
        assert!(proxy.preset(&"notify-keyspace-events=KA".parse().unwrap(), true).is_err());
    }
}
