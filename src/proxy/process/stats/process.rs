//! A proxy's process-wide state, and the `INFO` statistics summed over its workers.

use std::collections::BTreeMap;
use std::ops::RangeInclusive;
use std::sync::atomic::Ordering::Relaxed;
use std::sync::atomic::{AtomicBool, AtomicU64};
use std::sync::{Arc, Mutex, OnceLock};
use std::time::Duration;

use super::command_stats::CommandTotals;
use super::metrics::rows::WorkerStats;
use super::metrics::{Counter, UserStats};
use super::server_stats::ServerStats;
use crate::cluster::admin::LostLines;
use crate::cluster::reload::follow::Followed;
use crate::cluster::reload::proposal::{FileProblem, FileTrouble};
use crate::net::tls::Keyring;
use crate::net::usage::{processor_seconds, resident_bytes};
use crate::net::{Clock, ExitRequest, Moment, Origin, lock};
use crate::protocol::internal::pubsub::TopicKind;
use crate::protocol::reports::tls::TlsReport;
use crate::proxy::process::access::AccessControl;
use crate::proxy::process::access::visitors::Visitors;
use crate::proxy::process::beanstalk_port::BeanstalkPort;
use crate::proxy::process::limits::memory::ClientMemory;
use crate::proxy::process::memcached_port::MemcachedPort;
use crate::proxy::process::subscriber_counts::HiddenSubscribers;
use crate::proxy::process::topic_counts::TopicCounts;

/// One proxy, as all of its workers see it.
#[derive(Debug)]
pub struct Process {
    pub workers: Vec<Arc<WorkerStats>>,
    /// The `INFO` fields that never change while it runs.
    pub constant: ServerStats,
    pub lost_lines: LostLines,
    pub client_memory: Arc<ClientMemory>,
    /// Its secrets, certificate and access policy.
    pub keyring: Keyring,
    /// The clients that connected without TLS even though it has a certificate.
    pub without_tls: Visitors,
    pub access: AccessControl,
    pub hidden_subscribers: HiddenSubscribers,
    pub topic_counts: TopicCounts,
    pub memcached: MemcachedPort,
    pub beanstalk: BeanstalkPort,
    /// The numbers of those ports, by protocol name.
    pub other_ports: BTreeMap<String, u16>,
    pub is_ending: AtomicBool,
    /// Made when what the proxy remembers does not describe its cluster.
    pub exit: ExitRequest,
    /// The number after which its client IDs begin.
    pub client_id_base: u64,
    issued_ids: AtomicU64,
    ready_since_ms: AtomicU64,
    accounted_peak: AtomicU64,
    clock: Clock,
    started: Moment,
    /// The counter values at the last `CONFIG RESETSTAT`.
    baseline: Mutex<Totals>,
    rate: Mutex<Rate>,
    /// The applied configuration, if the shards are groups of Redis servers.
    followed: Mutex<Option<Followed>>,
    /// Any problem with the config file, if the shards are on Pontoon's own nodes.
    file_trouble: OnceLock<FileTrouble>,
}

#[derive(Clone, Debug, Default)]
struct Totals {
    connections: u64,
    rejected: u64,
    requests: u64,
    bytes_in: u64,
    bytes_out: u64,
    commands: CommandTotals,
}

#[derive(Clone, Copy, Debug, Default)]
struct Rate {
    at: Moment,
    requests: u64,
    per_second: u64,
}

impl Process {
    pub fn new(workers: Vec<Arc<WorkerStats>>, constant: ServerStats, clock: Clock) -> Self {
        let started = clock.now();
        let (lost_lines, baseline, rate, followed, file_trouble) = Default::default();
        let (access, keyring, without_tls) = Default::default();
        Self {
            workers,
            constant,
            lost_lines,
            client_memory: Arc::default(),
            keyring,
            without_tls,
            access,
            hidden_subscribers: HiddenSubscribers::default(),
            topic_counts: TopicCounts::default(),
            ready_since_ms: AtomicU64::new(0),
            memcached: MemcachedPort::default(),
            beanstalk: BeanstalkPort::default(),
            other_ports: BTreeMap::new(),
            is_ending: AtomicBool::new(false),
            exit: ExitRequest::default(),
            client_id_base: 0,
            issued_ids: AtomicU64::new(0),
            accounted_peak: AtomicU64::new(0),
            clock,
            started,
            baseline,
            rate,
            followed,
            file_trouble,
        }
    }

    pub const fn clock(&self) -> &Clock {
        &self.clock
    }

    pub fn uptime(&self) -> Duration {
        self.clock.now().since(self.started)
    }

    /// An ID that is greater than all before it. Its remainder names the worker.
    pub fn next_client_id(&self, worker: usize) -> u64 {
        let earlier = self.issued_ids.fetch_add(1, Relaxed);
        self.client_id_base + earlier * self.workers.len() as u64 + worker as u64 + 1
    }

    /// A range that includes all client IDs that it has issued.
    pub fn client_ids(&self) -> RangeInclusive<u64> {
        // A node's own port numbers its clients itself.
        let clients = self.issued_ids.load(Relaxed).max(self.highest(|worker| &worker.connections_taken));
        let issued = clients * self.workers.len() as u64;
        self.client_id_base + 1..=self.client_id_base + issued
    }

    /// Notes the size of the data that `INFO` reports. Returns the highest so far.
    pub fn note_accounted(&self, bytes: u64) -> u64 {
        self.accounted_peak.fetch_max(bytes, Relaxed).max(bytes)
    }

    pub fn set_followed(&self, followed: Followed) {
        *lock(&self.followed) = Some(followed);
    }

    pub fn set_file_trouble(&self, trouble: FileTrouble) {
        // It is set only once: there is one file, which is watched from startup.
        drop(self.file_trouble.set(trouble));
    }

    /// Why the file is not what the catalog accepted, if it is not.
    pub fn file_trouble(&self) -> Option<String> {
        self.file_trouble.get()?.reason(self.highest(|w| &w.config_version))
    }

    pub fn file_checksum(&self) -> Option<u32> {
        self.file_trouble.get()?.checksum()
    }

    /// Like `file_trouble`, with the kind of the problem.
    pub fn file_problem(&self) -> Option<FileProblem> {
        self.file_trouble.get()?.problem(self.highest(|w| &w.config_version))
    }

    /// Whether the file on disk differs from the accepted or applied configuration.
    pub fn is_file_refused(&self) -> bool {
        if self.file_trouble().is_some() {
            return true;
        }
        let followed = lock(&self.followed);
        followed.as_ref().is_some_and(|followed| followed.trouble.is_some())
    }

    /// The report for operators on its secrets, its certificate, and the clients without TLS.
    pub fn tls_report(&self, now: Moment) -> TlsReport {
        TlsReport { without_tls: self.without_tls.recent(now), ..self.keyring.load().report() }
    }

    /// Whether access is possible without credentials, either as a client here or by impersonating a proxy to the nodes.
    pub fn is_open(&self) -> bool {
        let has_nodes = lock(&self.followed).is_none();
        !self.access.users().needs_login || has_nodes && self.keyring.load().admits_plain(Origin::Local)
    }

    pub fn server_stats(&self) -> ServerStats {
        // Read the baseline before the totals, so that a concurrent reset cannot make the baseline exceed them.
        let base = lock(&self.baseline).clone();
        let totals = self.totals();
        let commands = totals.commands.since(&base.commands);
        let (keyspace_hits, keyspace_misses) = commands.reads();
        let (resident_bytes, resident_bytes_peak) = resident_bytes();
        let (user_seconds, system_seconds) = processor_seconds();
        ServerStats {
            uptime: self.uptime(),
            clients: self.clients(),
            clients_tracking: self.sum(|w| &w.clients_tracking),
            clients_subscribed: self.topic_counts.subscribers(),
            clients_watching: self.sum(|w| &w.clients_watching),
            topics: std::array::from_fn(|at| self.topic_counts.topics(TopicKind::ALL[at])),
            tracked_keys: self.sum(|w| &w.tracked_keys),
            tracked_items: self.sum(|w| &w.tracked_items),
            clients_held: self.sum(|w| &w.paused),
            clients_blocked: self.sum(|w| &w.clients_blocked),
            connections_received: totals.connections - base.connections,
            connections_rejected: totals.rejected - base.rejected,
            commands_processed: totals.requests - base.requests,
            commands_per_second: self.rate(totals.requests),
            input_bytes: totals.bytes_in - base.bytes_in,
            output_bytes: totals.bytes_out - base.bytes_out,
            keyspace_hits,
            keyspace_misses,
            commands: commands.commands(),
            errors: commands.errors().map(|(code, count)| (code.to_owned(), count)).collect(),
            resident_bytes,
            resident_bytes_peak,
            user_seconds,
            system_seconds,
            pontoon: self.lines(),
            ..self.constant.clone()
        }
    }

    /// Resets the counters that `INFO` reports.
    pub fn reset_statistics(&self) {
        *lock(&self.baseline) = self.totals();
    }

    pub fn is_draining(&self) -> bool {
        self.is_ending.load(Relaxed)
    }

    /// Why clients should use another proxy, if they should.
    pub fn not_ready(&self) -> Option<&'static str> {
        if self.is_ending.load(Relaxed) {
            return Some("the proxy is shutting down");
        }
        self.workers.iter().find_map(|worker| worker.readiness.reason())
    }

    /// The Unix time since which all calls have found the workers ready, or zero. A drain does not end it.
    pub fn ready_since_ms(&self) -> u64 {
        if self.workers.iter().any(|worker| worker.readiness.reason().is_some()) {
            self.ready_since_ms.store(0, Relaxed);
        } else if self.ready_since_ms.load(Relaxed) == 0 {
            // Another worker may be first.
            let _ = self.ready_since_ms.compare_exchange(0, self.clock.wall().get(), Relaxed, Relaxed);
        }
        self.ready_since_ms.load(Relaxed)
    }

    /// Whether every worker knows a leader that it can reach for every shard.
    pub fn is_ready(&self) -> bool {
        self.workers.iter().all(|w| w.ready.get() == 1)
    }

    pub fn clients(&self) -> u64 {
        self.sum(|w| &w.connections)
    }

    fn totals(&self) -> Totals {
        Totals {
            connections: self.sum(|w| &w.connections_taken),
            rejected: self.sum(|w| &w.connections_rejected),
            requests: self.sum(|w| &w.requests),
            bytes_in: self.sum(|w| &w.bytes_in),
            bytes_out: self.sum(|w| &w.bytes_out),
            commands: self.command_totals(),
        }
    }

    /// Requests by their command, and errors by their code, of all workers.
    pub fn command_totals(&self) -> CommandTotals {
        CommandTotals::of(self.workers.iter().map(|worker| &worker.command_stats))
    }

    /// One counter of each user that has sent a request, summed over the workers.
    pub fn sum_by_user(&self, counter: fn(&UserStats) -> &Counter) -> BTreeMap<String, u64> {
        let mut totals: BTreeMap<String, u64> = BTreeMap::new();
        for user in self.workers.iter().flat_map(|worker| worker.users()) {
            *totals.entry(user.name.clone()).or_default() += counter(&user).get();
        }
        totals
    }

    pub fn sum(&self, counter: impl Fn(&WorkerStats) -> &Counter) -> u64 {
        self.workers.iter().map(|w| counter(w).get()).sum()
    }

    pub(super) fn highest(&self, counter: impl Fn(&WorkerStats) -> &Counter) -> u64 {
        self.workers.iter().map(|w| counter(w).get()).max().unwrap_or(0)
    }

    fn rate(&self, requests: u64) -> u64 {
        let mut rate = lock(&self.rate);
        let now = self.clock.now();
        let span = now.since(rate.at);
        if span >= Duration::from_secs(1) {
            let came = requests.saturating_sub(rate.requests);
            let per_second = (came as f64 / span.as_secs_f64()) as u64;
            *rate = Rate { at: now, requests, per_second };
        }
        rate.per_second
    }

    fn lines(&self) -> Vec<(String, String)> {
        let revision = self.highest(|w| &w.revision);
        let mut reads: BTreeMap<(String, String), u64> = BTreeMap::new();
        for stats in self.workers.iter().flat_map(|w| w.current_reads()) {
            let key = (stats.shard.to_string(), stats.node.to_string());
            *reads.entry(key).or_default() += stats.reads.get();
        }
        let followed = lock(&self.followed).clone();
        let mut lines = match &followed {
            Some(followed) => lines_of(followed),
            None => vec![("catalog_revision".to_owned(), revision.to_string())],
        };
        lines.extend(self.file_trouble().map(|reason| ("config_refused".to_owned(), reason)));
        lines.extend([
            ("workers".to_owned(), self.workers.len().to_string()),
            ("stalled_clients".to_owned(), self.sum(|w| &w.stalled).to_string()),
        ]);
        lines.extend(self.access.lines(self.clock.now()));
        lines.extend(self.tls_report(self.clock.now()).info_lines());
        lines.extend(reads.into_iter().map(|((shard, node), n)| (format!("reads_{shard}_{node}"), n.to_string())));
        lines
    }
}

/// The `INFO` fields for the configuration of Redis shards.
fn lines_of(followed: &Followed) -> Vec<(String, String)> {
    let config = &followed.config;
    let mut lines = vec![
        ("shards_kind".to_owned(), "redis".to_owned()),
        (
            "shards_promise".to_owned(),
            "replication_is_asynchronous:an_acknowledged_write_can_be_lost_at_failover".to_owned(),
        ),
        ("config_version".to_owned(), config.version.to_string()),
    ];
    lines.extend(config.slots().into_iter().map(|run| {
        let name = &config.shards[run.shard].name;
        (format!("slots_{name}"), format!("{}-{}", run.first, run.last))
    }));
    let told = [("config_remapped", &followed.remapped), ("config_refused", &followed.trouble)];
    lines.extend(told.into_iter().filter_map(|(name, text)| Some((name.to_owned(), text.clone()?))));
    lines
}

/// IDs stay below 2^53, so that JavaScript and Lua can hold them.
const BASES: u64 = 1 << 52;

/// The number after which a process's client IDs begin. It is a multiple of `workers`, because the remainder of an ID names its worker.
pub const fn client_id_base(random: u64, workers: usize) -> u64 {
    random % BASES / workers as u64 * workers as u64
}
