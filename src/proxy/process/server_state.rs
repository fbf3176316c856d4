//! What all connections of a process share: parameters, logs, scripts and indexes.

use std::sync::Mutex;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64, AtomicUsize};

use arc_swap::ArcSwapOption;

use super::behind::Behind;
use super::cluster_map::OwnMachine;
use super::masters::ClusterPresence;
use super::parameters::{EVENT_CLASSES, Parameters};
use super::slow_log::SlowLog;
use crate::net::lock;
use crate::topology::{EventsRecord, Revision};

/// The state shared by all connections of a process, across threads.
#[derive(Debug, Default)]
pub struct ServerState {
    /// What `CONFIG` reads and sets.
    pub parameters: Parameters,
    /// The nodes' evicted key count at the last `CONFIG RESETSTAT`.
    pub evicted_before: AtomicU64,
    /// Their expired key count at that time.
    pub expired_before: AtomicU64,
    /// The number of connections in `MONITOR` mode.
    pub monitors: AtomicUsize,
    /// The number of connections that are receiving an RDB file.
    pub exports: AtomicUsize,
    /// What is advertised to Redis Cluster clients.
    pub cluster: ClusterPresence,
    pub own_machine: OwnMachine,
    /// Whether the log has named the flag for cluster mode.
    pub has_refused_cluster: AtomicBool,
    /// Whether `CLIENT LIST`, `KILL` and `PAUSE` cover all proxies.
    pub lists_cluster: bool,
    pub redis_shards: RedisShardOptions,
    /// The catalog revision that set the value of `notify-keyspace-events` in `parameters`, if any did.
    pub events_changed: Mutex<Revision>,
    /// What `SLOWLOG` reads.
    pub slow_log: SlowLog,
    /// What `COMMANDLOG` also reads: the large requests, and those with large replies.
    pub large_logs: [SlowLog; 2],
    /// The master names that `SENTINEL MASTERS` lists.
    pub sentinel_names: Vec<String>,
    /// What `INFO hotkeys` reads.
    pub hot_keys: arc_swap::ArcSwap<Vec<crate::protocol::reports::measures::HotKey>>,
    /// What `EVALSHA` finds without asking a shard.
    pub scripts: crate::proxy::process::scripts::cache::ScriptCache,
    pub indexes: crate::proxy::process::search::cache::IndexCache,
    pub cursors: crate::proxy::process::search::cursors::Cursors,
    /// The properties of the backend's Redis servers, if it has any.
    pub behind: ArcSwapOption<Behind>,
}

/// The safeguards that an operator has given up for Redis shards.
#[derive(Clone, Copy, Debug, Default)]
pub struct RedisShardOptions {
    pub allows_undeclared_keys: bool,
    pub shares_subscriptions: bool,
}

impl ServerState {
    /// Takes the cluster's value of `notify-keyspace-events`, unless it has a later one.
    pub fn adopt_events(&self, events: &EventsRecord) {
        let mut changed = lock(&self.events_changed);
        if events.changed > *changed {
            *changed = events.changed;
            self.parameters.put(EVENT_CLASSES, events.classes.clone());
        }
    }

    #[inline]
    pub(crate) fn is_monitored(&self) -> bool {
        self.monitors.load(Relaxed) > 0
    }

    /// The value that the Redis servers report for one of their parameters. The outer `None` means that the parameter is this process's
    /// own.
    pub(crate) fn parameter_behind(&self, name: &str) -> Option<Option<String>> {
        let behind = self.behind.load();
        behind.as_ref().filter(|_| !Behind::OWN.contains(&name)).map(|behind| behind.parameter(name))
    }
}
