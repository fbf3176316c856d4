//! A node's Prometheus metrics, collected from its engines for each scrape. `rows` defines the scalar metrics.
//! This file renders them, and adds the others.

mod queues;
mod rows;

use std::fmt::Error;
use std::rc::Rc;
use std::sync::Arc;
use std::sync::atomic::{AtomicBool, Ordering};

use crate::node::memory::Purpose;
use arc_swap::ArcSwapOption;
use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::counter::{ConstCounter, Counter};
use prometheus_client::metrics::family::Family;
use prometheus_client::metrics::gauge::{ConstGauge, Gauge};
use prometheus_client::metrics::{MetricType, TypedMetric};
use prometheus_client::registry::Registry;

use super::cpu::ReplicaLoad;
use super::on_demand::OnDemand;
use super::readiness::NodeReadiness;
use super::survey::Survey;
use crate::cluster::admin::{LOST_LINES, LostLines, MetricsSource, Refreshing};
use crate::cluster::scheduler::balancer::BalanceStats;
use crate::cluster::{security, upgrade};
use crate::keyspace::{Holdings, request_panics};
use crate::net::tls::Keyring;
use crate::net::{Origin, spawn_local};
use crate::node::engine::ReplicaSummary;
use crate::node::replica::TransferCounts;
use crate::node::shell::own_port::OwnPort;
use crate::node::shell::runtime::SharedNode;
use crate::node::shell::runtime::log_thread::{SYNC_BUCKETS, SyncTimes};
use crate::node::workers::Scope;
use crate::protocol::internal::control::DatabaseReport;
use crate::protocol::reports::autopilot::RoundReport;
use crate::protocol::reports::backups::BackupSummary;
use crate::protocol::reports::poison::{EntrySummary, PoisonEntry};
use crate::protocol::reports::slots::SlotReport;
use crate::topology::config::ClientPolicy;
use crate::topology::gates::CLOSED_BY_DEFAULT_FROM;
use crate::topology::{Catalog, Database, ShardId};
use rows::{
    AUTOPILOT_GAUGES, BALANCE_GAUGES, LOAD_COUNTERS, LOAD_GAUGES, NODE_GAUGES, OfNode, OfReplica, REPLICA_COUNTERS,
    REPLICA_GAUGES, SLOT_GAUGES,
};

type Labels = Vec<(&'static str, String)>;

/// What the planner publishes for `status` and the metrics.
#[derive(Debug)]
pub struct AutopilotStats {
    pub round: RoundReport,
    pub decided: u64,
    /// The age of the oldest pause.
    pub paused_ms: u64,
}

/// A node's metrics: one writer, any readers.
#[derive(Debug, Default)]
pub struct NodeMetrics {
    /// Updated by the log thread.
    pub(in crate::node::shell) sync_times: Arc<SyncTimes>,
    /// Leader balancing statistics, if this node is the balancer.
    pub balance: ArcSwapOption<BalanceStats>,
    /// Present if this node runs the planner of automatic placement.
    pub autopilot: ArcSwapOption<AutopilotStats>,
    /// Present if this node measures the slots.
    pub slots: ArcSwapOption<SlotReport>,
    /// How many lines of the process's log were lost.
    pub lost_lines: LostLines,
    keyring: Keyring,
    audience: Audience,
    is_collecting: AtomicBool,
    published: OnDemand<Published>,
    readiness: OnDemand<NodeReadiness>,
}

/// Who can reach a node and its metrics.
#[derive(Clone, Copy, Debug, Default)]
pub struct Audience {
    /// Whether other machines can reach the node's port.
    pub is_node_exposed: bool,
    /// The farthest place from which the metrics can be scraped.
    pub scrapers: Origin,
    /// `--metrics-key-names`.
    pub may_see_key_names: bool,
}

/// What the users of one version of `shards.toml` demand.
#[derive(Clone, Copy, Debug)]
struct Logins {
    version: u64,
    is_open: bool,
    guards_anything: bool,
}

impl Logins {
    fn of(catalog: &Catalog) -> Self {
        let users = catalog.users();
        Self {
            version: catalog.version,
            is_open: users.as_ref().is_some_and(|users| users.is_open()),
            guards_anything: users.is_none_or(|users| users.guards_anything()),
        }
    }
}

#[derive(Debug, Default)]
struct Published {
    logins: Option<Logins>,
    key_labels: queues::KeyLabels,
    disk_free_bytes: Option<u64>,
    gauges: Vec<Metric>,
    /// In the order of [`Purpose::ALL`].
    held_bytes: [u64; Purpose::ALL.len()],
    replicas: Vec<PublishedReplica>,
    queues: queues::CountedQueues,
}

#[derive(Clone, Debug, Default)]
struct PublishedReplica {
    id: ShardId,
    shard: String,
    handed_over: TransferCounts,
    gauges: Vec<Metric>,
    counters: Vec<Metric>,
    load: ReplicaLoad,
    held: Holdings,
    databases: Vec<DatabaseReport>,
    /// The most that the shard may hold of each database that has a quota.
    allowances: Vec<(Database, u64)>,
    /// The entry that keeps it from applying its log.
    poison: Option<PoisonEntry>,
}

/// A metric's name, help text and value.
type Metric = (&'static str, &'static str, u64);

fn read<V>(rows: &[(&'static str, &'static str, V)], number: impl Fn(&V) -> u64) -> Vec<Metric> {
    rows.iter().map(|(name, meaning, value)| (*name, *meaning, number(value))).collect()
}

impl NodeMetrics {
    /// Creates empty metrics. Only the count of lost lines carries over.
    pub fn new(lost_lines: LostLines, keyring: Keyring, audience: Audience) -> Self {
        Self { lost_lines, keyring, audience, ..Self::default() }
    }

    /// Whether other machines can reach the node's port.
    pub const fn is_exposed(&self) -> bool {
        self.audience.is_node_exposed
    }

    /// Checks the node's readiness. Never returns if the node has ended.
    pub async fn readiness(&self) -> NodeReadiness {
        self.readiness.refresh().await;
        NodeReadiness::clone(&self.readiness.latest())
    }

    /// Starts the tasks that answer requests for the metrics and the readiness, unless they are running.
    pub(super) fn start_collecting(self: &Arc<Self>, shared: &SharedNode, own_port: &Rc<OwnPort>) {
        if self.is_collecting.swap(true, Ordering::Relaxed) {
            return;
        }
        let (metrics, node) = (Arc::clone(self), Rc::clone(shared));
        let own_port = Rc::clone(own_port);
        spawn_local(async move {
            loop {
                metrics.published.wanted().await;
                metrics.published.provide(metrics.collect(&node, &own_port).await);
            }
        });
        let (metrics, node) = (Arc::clone(self), Rc::clone(shared));
        spawn_local(async move {
            loop {
                metrics.readiness.wanted().await;
                metrics.readiness.provide(NodeReadiness::of(&node).await);
            }
        });
    }

    async fn collect(&self, shared: &SharedNode, own_port: &OwnPort) -> Published {
        let before = self.published.latest();
        let backups = shared.borrow().supervisor().backups(shared.borrow().now());
        let backup_until_ms = BackupSummary::latest_ms(&backups);
        let survey = Survey::of(shared, move |scope| PublishedReplica::of_engine(scope, backup_until_ms));
        let (Survey { answers, silent }, queues) = tokio::join!(survey, before.queues.renewed(shared));
        let node = shared.borrow();
        let (supervisor, catalog) = (node.supervisor(), node.supervisor().catalog());
        let silent = silent.into_iter().filter_map(|(id, summary)| {
            let shard = catalog?.label_of(id);
            let known = before.replicas.iter().find(|replica| replica.id == id).cloned().unwrap_or_default();
            Some(PublishedReplica { id, shard, ..known }.updated_from(&summary?))
        });
        // Parsing the users takes time, so do it once per version.
        let logins = catalog.map(|catalog| {
            before.logins.filter(|known| known.version == catalog.version).unwrap_or_else(|| Logins::of(catalog))
        });
        let credentials = self.keyring.load();
        let is_protected = catalog.is_none_or(|it| it.level >= CLOSED_BY_DEFAULT_FROM) && !credentials.is_open;
        let needs_no_login = |origin| {
            logins.is_some_and(|it| it.is_open)
                && credentials.access.clients != ClientPolicy::Certificate
                && (origin == Origin::Local || !is_protected)
        };
        let is_open = needs_no_login(Origin::Remote) || credentials.admits_plain(Origin::Remote);
        let are_keys_public = needs_no_login(self.audience.scrapers) && logins.is_some_and(|it| !it.guards_anything);
        let key_labels = match self.audience.may_see_key_names || are_keys_public {
            true => queues::KeyLabels::Names,
            false => queues::KeyLabels::Hashes { seed: catalog.map_or(0, |catalog| catalog.seed) },
        };
        let of_node = OfNode {
            supervisor,
            backups: &backups,
            connections: own_port.connection_count(&node),
            config_refused: node.file_trouble().is_some(),
            is_exposed: self.is_exposed() && is_open,
        };
        let with_load = |it: PublishedReplica| PublishedReplica { load: ReplicaLoad::of(supervisor, it.id), ..it };
        Published {
            logins,
            key_labels,
            disk_free_bytes: supervisor.disks().free_bytes(),
            gauges: read(NODE_GAUGES, |value| value(&of_node)),
            held_bytes: Purpose::ALL.map(|purpose| supervisor.memory().held_bytes(purpose)),
            replicas: answers.into_iter().flatten().chain(silent).map(with_load).collect(),
            queues,
        }
    }
}

impl PublishedReplica {
    fn of_engine(Scope { engine, now, .. }: Scope<'_>, backup_until_ms: Option<u64>) -> Vec<Self> {
        let catalog = engine.catalog().map(|catalog| &**catalog);
        let replicas = engine.replicas().map(|replica| {
            let of = OfReplica::new(replica, catalog, backup_until_ms, now);
            Self {
                id: replica.shard(),
                shard: of.record.map_or_else(|| replica.shard().to_string(), |shard| shard.name.to_string()),
                handed_over: replica.counts().transfers.clone(),
                gauges: read(REPLICA_GAUGES, |value| value(&of)),
                counters: read(REPLICA_COUNTERS, |value| value(&of)),
                load: ReplicaLoad::default(),
                held: of.usage.by_type,
                databases: replica.machine().databases(),
                allowances: catalog.filter(|_| replica.keyspace().is_some()).map_or_else(Vec::new, |catalog| {
                    let with_allowance = |database| Some((database, catalog.allowance(replica.shard(), database)?));
                    catalog.spread.databases().filter_map(with_allowance).collect()
                }),
                poison: replica.poison_report().and_then(|report| report.blocking_entry().cloned()),
            }
        });
        replicas.collect()
    }

    fn poison_gauge(&self) -> Option<(Metric, Labels)> {
        let entry = self.poison.as_ref()?;
        let command = entry.summary.as_ref().map(EntrySummary::subject).unwrap_or_default();
        let labels = vec![("shard", self.shard.clone()), ("entry", entry.place.label(self.id)), ("command", command)];
        Some((
            (
                "poison_index",
                "Log index of an entry that the replica cannot apply; absent otherwise",
                entry.place.index.0,
            ),
            labels,
        ))
    }

    /// For a replica whose engine does not answer. What its summary lacks keeps the value of the previous scrape.
    fn updated_from(self, summary: &ReplicaSummary) -> Self {
        let gauges = REPLICA_GAUGES.iter().filter_map(|(name, help, _)| {
            let known = || self.gauges.iter().find(|gauge| gauge.0 == *name).map(|gauge| gauge.2);
            Some((*name, *help, rows::of_summary(name, summary).or_else(known)?))
        });
        let gauges = gauges.collect();
        Self { gauges, ..self }
    }
}

impl MetricsSource for NodeMetrics {
    fn refresh_metrics(&self) -> Refreshing<'_> {
        Box::pin(self.published.refresh())
    }

    fn refresh_readiness(&self) -> Refreshing<'_> {
        Box::pin(self.readiness.refresh())
    }

    fn metrics(&self) -> String {
        let published = self.published.latest();
        let mut root = Registry::default();
        holdings(root.sub_registry_with_prefix("pontoon_shard"), &published.replicas);
        families(
            root.sub_registry_with_prefix("pontoon_queue"),
            published.queues.gauges(published.key_labels),
            set_gauge,
        );
        let registry = root.sub_registry_with_prefix("pontoon_node");
        for (name, help, value) in &published.gauges {
            registry.register(*name, *help, ConstGauge::new(signed(*value)));
        }
        let held = Purpose::ALL.iter().zip(published.held_bytes).map(|(purpose, bytes)| {
            let help =
                "Memory that is set aside for a request, fetch, prepare, scan, snapshot, slots or grant in progress";
            (("memory_held_bytes", help, bytes), vec![("purpose", purpose.name())])
        });
        families(registry, held.collect(), set_gauge);
        security::register_metrics(registry, &self.keyring);
        upgrade::register_metrics(registry);
        // Not every file system reports free space.
        if let Some(free) = published.disk_free_bytes {
            registry.register(
                "disk_free_bytes",
                "Free space on the disk of --data, if its file system reports it",
                ConstGauge::new(signed(free)),
            );
        }
        let balance = self.balance.load();
        for (name, help, value) in BALANCE_GAUGES {
            registry.register(*name, *help, ConstGauge::new(signed(value(balance.as_deref()))));
        }
        let autopilot = self.autopilot.load();
        for (name, help, value) in AUTOPILOT_GAUGES {
            registry.register(*name, *help, ConstGauge::new(signed(autopilot.as_deref().map_or(0, value))));
        }
        let slots = self.slots.load();
        for (name, help, value) in SLOT_GAUGES {
            registry.register(*name, *help, ConstGauge::new(signed(slots.as_deref().map_or(0, value))));
        }
        let mut gauges = Vec::new();
        let mut counters = Vec::new();
        let given = ("leaderships_given", "Leadership transfers away from this replica", 0);
        for replica in &published.replicas {
            counters.extend(replica.handed_over.iter().map(|(why, count)| {
                let labels: Labels = vec![("shard", replica.shard.clone()), ("reason", why.name().to_owned())];
                ((given.0, given.1, *count), labels)
            }));
            let labels: Labels = vec![("shard", replica.shard.clone())];
            gauges.extend(replica.poison_gauge());
            let load = |rows| read(rows, |value: &fn(&ReplicaLoad) -> u64| value(&replica.load));
            gauges.extend(replica.gauges.iter().chain(&load(LOAD_GAUGES)).map(|g| (*g, labels.clone())));
            counters.extend(replica.counters.iter().chain(&load(LOAD_COUNTERS)).map(|c| (*c, labels.clone())));
        }
        families(registry, gauges, set_gauge);
        families(registry, counters, Counter::<u64>::inc_by);
        let panics = ConstCounter::new(request_panics().map_or(0, |panics| panics.count));
        registry.register(
            "request_panics",
            "Requests of this process that a panic outside apply has failed. Above 0, report the bug",
            panics,
        );
        registry.register(LOST_LINES.0, LOST_LINES.1, ConstCounter::new(self.lost_lines.get()));
        registry.register_collector(Box::new(SyncHistogram(self.sync_times.read())));
        let mut text = String::new();
        // Encoding fails only if the writer does, and writing to a `String` cannot fail.
        encode(&mut text, &root).expect("a String takes all text");
        text
    }

    fn not_ready(&self) -> Option<String> {
        self.readiness.latest().reason().map(str::to_owned)
    }
}

/// Registers key and byte counts per shard. Every replica reports them, but the leader's are authoritative.
fn holdings(registry: &mut Registry, replicas: &[PublishedReplica]) {
    let mut gauges = Vec::new();
    for replica in replicas {
        for (kind, held) in replica.held.iter() {
            let labels: Labels = vec![("shard", replica.shard.clone()), ("type", kind.name().to_owned())];
            gauges.push((("keys", "Keys by type in this node's replica", held.keys), labels.clone()));
            gauges.push((("bytes", "Bytes of keys and values by type in this node's replica", held.bytes), labels));
        }
        for held in &replica.databases {
            let labels: Labels =
                vec![("shard", replica.shard.clone()), ("database", held.database.number().to_string())];
            let help = "1 while an import holds the expiry of this database";
            gauges.push((("database_expiry_held", help, u64::from(held.is_held)), labels.clone()));
            let help = "Size of each database in this node's replica, as limits and quotas count it";
            gauges.push((("database_bytes", help, held.bytes.unwrap_or(0)), labels.clone()));
            gauges.push((("database_keys", "Keys by database in this node's replica", held.keys), labels));
        }
        for (database, bytes) in &replica.allowances {
            let labels: Labels = vec![("shard", replica.shard.clone()), ("database", database.number().to_string())];
            gauges.push((("database_allowance_bytes", "The shard's part of a database's quota", *bytes), labels));
        }
    }
    // A database number whose `spread` changed may have keys from before and after, so sum them.
    families(registry, gauges, |gauge: &Gauge, value| gauge.inc_by(signed(value)));
}

fn signed(value: u64) -> i64 {
    i64::try_from(value).unwrap_or(i64::MAX)
}

fn set_gauge(gauge: &Gauge, value: u64) -> i64 {
    gauge.set(signed(value))
}

/// Registers one family for each name, in the order of the names.
fn families<M, R>(registry: &mut Registry, values: Vec<(Metric, Labels)>, set: impl Fn(&M, u64) -> R)
where
    M: prometheus_client::registry::Metric + TypedMetric + Default,
{
    let mut made: std::collections::BTreeMap<&str, Family<Labels, M>> = std::collections::BTreeMap::new();
    for ((name, help, value), labels) in values {
        let family = made.entry(name).or_insert_with(|| {
            let family = Family::<Labels, M>::default();
            registry.register(name, help, family.clone());
            family
        });
        set(&family.get_or_create(&labels), value);
    }
}

/// A snapshot of the histogram of log sync times.
#[derive(Debug)]
struct SyncHistogram((Vec<u64>, f64));

impl Collector for SyncHistogram {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let (buckets, sum) = &self.0;
        let help = "Time until a batch of log entries is on disk; every write waits for it";
        let mut metric = encoder.encode_descriptor("log_sync_seconds", help, None, MetricType::Histogram)?;
        let bounds = SYNC_BUCKETS.iter().map(std::time::Duration::as_secs_f64).chain([f64::INFINITY]);
        let pairs: Vec<_> = bounds.zip(buckets.iter().copied()).collect();
        metric.encode_histogram::<NoLabelSet>(*sum, buckets.iter().sum(), &pairs, None)
    }
}

impl SyncTimes {
    fn read(&self) -> (Vec<u64>, f64) {
        let buckets = self.buckets.iter().map(|b| b.load(Ordering::Relaxed)).collect();
        (buckets, self.sum_us.load(Ordering::Relaxed) as f64 / 1e6)
    }
}

#[cfg(test)]
mod tests {
    use super::*;
    use crate::keyspace::ValueType;
    use crate::node::replica::TransferReason;
    use crate::protocol::reports::poison::{ApplyFailure, EntryPlace};
    use crate::topology::LogIndex;

    /// A node omits a metric that has no value, so this one has a value for each.
    #[test]
    fn the_generated_page_of_metrics_is_current() {
        let place = EntryPlace { index: LogIndex(1), part: 0 };
        let replica = PublishedReplica {
            handed_over: TransferCounts::from([(TransferReason::Balance, 1)]),
            gauges: read(REPLICA_GAUGES, |_| 0),
            counters: read(REPLICA_COUNTERS, |_| 0),
            databases: vec![DatabaseReport { database: Database::FIRST, keys: 1, bytes: None, is_held: false }],
            allowances: vec![(Database::FIRST, 1)],
            poison: Some(PoisonEntry { place, failure: ApplyFailure::Panic, was_starting: false, summary: None }),
            ..PublishedReplica::default()
        };
        let metrics = NodeMetrics::default();
        metrics.published.provide(Published {
            logins: None,
            key_labels: queues::KeyLabels::Names,
            disk_free_bytes: Some(0),
            gauges: read(NODE_GAUGES, |_| 0),
            held_bytes: Default::default(),
            replicas: vec![replica],
            queues: queues::CountedQueues::example(),
        });
        crate::metrics_page::check_section("Nodes", &metrics.metrics());
    }

    #[test]
    fn histograms_end_with_all_that_was_counted() {
        let metrics = NodeMetrics::default();
        for millis in [1, 60_000] {
            metrics.sync_times.add(std::time::Duration::from_millis(millis));
        }
        metrics.lost_lines.add(3);
        let text = metrics.metrics();
        for line in [
            "pontoon_node_log_sync_seconds_bucket{le=\"+Inf\"} 2",
            "pontoon_node_log_sync_seconds_count 2",
            "pontoon_node_log_sync_seconds_sum 60.001",
            "pontoon_node_log_lines_lost_total 3",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }

    #[test]
    fn keys_and_bytes_are_told_by_shard_and_type() {
        let mut held = Holdings::default();
        held.add(ValueType::String, 70);
        held.add(ValueType::Hash, 500);
        held.add(ValueType::Hash, 600);
        let replica = PublishedReplica {
            id: ShardId(1),
            shard: "a".to_owned(),
            handed_over: TransferCounts::default(),
            gauges: vec![("term", "", 1)],
            counters: vec![("reads", "", 1)],
            load: ReplicaLoad::default(),
            held,
            databases: vec![DatabaseReport { database: Database::FIRST, keys: 1, bytes: None, is_held: false }],
            allowances: vec![(Database::FIRST, 1)],
            poison: None,
        };
        let mut root = Registry::default();
        holdings(root.sub_registry_with_prefix("pontoon_shard"), &[replica]);
        let mut text = String::new();
        encode(&mut text, &root).unwrap();
        for line in [
            "pontoon_shard_keys{shard=\"a\",type=\"string\"} 1",
            "pontoon_shard_keys{shard=\"a\",type=\"hash\"} 2",
            "pontoon_shard_bytes{shard=\"a\",type=\"hash\"} 1100",
            "pontoon_shard_bytes{shard=\"a\",type=\"zset\"} 0",
        ] {
            assert!(text.lines().any(|found| found == line), "{line} in\n{text}");
        }
    }
}
