//! Renders the proxy's metrics in the Prometheus text format on each scrape. Unlabelled metrics are rows in
//! `proxy/process/stats/metrics/rows.rs`. This module encodes those, and builds the metrics with labels for shard, node, command or reason.

use std::collections::BTreeMap;
use std::fmt::Error;
use std::sync::Arc;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;

use crate::cluster::admin::MetricsSource;
use crate::cluster::{security, upgrade};
use crate::protocol::internal::frame::RefusalReason;
use crate::protocol::reports::measures::BUCKETS_US;
use crate::protocol::reports::users::UserUsage;
use crate::proxy::process::{
    BucketCounts, CommandClass, Outcome, PROCESS_COUNTERS, PROCESS_GAUGES, Process, WORKER_COUNTERS, WORKER_GAUGES,
};
use crate::topology::compact::CollectMap;

/// The source of a proxy's metrics and readiness. It shares the process state with the collector of each scrape.
#[derive(Debug)]
pub struct ProxyMetrics(pub Arc<Process>);

impl MetricsSource for ProxyMetrics {
    fn metrics(&self) -> String {
        text(&self.0)
    }

    fn not_ready(&self) -> Option<String> {
        self.0.not_ready().map(str::to_owned)
    }
}

/// All metrics in the text format.
fn text(process: &Arc<Process>) -> String {
    let mut registry = Registry::with_prefix("pontoon_proxy");
    security::register_metrics(&mut registry, &process.keyring);
    upgrade::register_metrics(&mut registry);
    registry.register_collector(Box::new(ProxyCollector(process.clone())));
    let mut text = String::new();
    // Encoding fails only if the writer does, and a `String` never does.
    encode(&mut text, &registry).expect("a String takes all text");
    text
}

#[derive(Debug)]
struct ProxyCollector(Arc<Process>);

type Labels = Vec<(&'static str, String)>;

impl Collector for ProxyCollector {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        self.gauges(&mut encoder)?;
        self.counters(&mut encoder)?;
        self.nodes(&mut encoder)?;
        self.users(&mut encoder)?;
        self.latencies(&mut encoder)?;
        self.command_latencies(&mut encoder)
    }
}

impl ProxyCollector {
    fn gauges(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
        for (name, meaning, value) in WORKER_GAUGES.iter().chain(PROCESS_GAUGES) {
            encoder.encode_descriptor(name, meaning, None, MetricType::Gauge)?.encode_gauge(&value(&self.0))?;
        }
        Ok(())
    }

    fn counters(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
        for (name, meaning, value) in WORKER_COUNTERS.iter().chain(PROCESS_COUNTERS) {
            let mut metric = encoder.encode_descriptor(name, meaning, None, MetricType::Counter)?;
            metric.encode_counter::<NoLabelSet, _, u64>(&value(&self.0), None)?;
        }
        let retries = RefusalReason::ALL.iter().map(|reason| {
            let count = self.0.workers.iter().map(|w| w.retries(*reason).get()).sum();
            (vec![("reason", reason.name().to_owned())], count)
        });
        family(encoder, "refusals", "Requests that a replica refused", retries.collect_map())?;
        let totals = self.0.command_totals();
        let mut commands: BTreeMap<Labels, u64> = BTreeMap::new();
        for counted in totals.commands() {
            *commands.entry(command_label(counted.name)).or_default() += counted.calls;
        }
        family(encoder, "commands", "Requests by command", commands)?;
        let errors = totals.errors().map(|(code, count)| (vec![("code", code.to_owned())], count));
        family(encoder, "error_replies", "Error replies to clients, by code", errors.collect_map())?;
        let mut reads: BTreeMap<Labels, u64> = BTreeMap::new();
        for stats in self.0.workers.iter().flat_map(|w| w.current_reads()) {
            let labels = vec![("shard", stats.shard.to_string()), ("node", stats.node.to_string())];
            *reads.entry(labels).or_default() += stats.reads.get();
        }
        family(encoder, "replica_reads", "Reads, by the shard and node of the replica that served them", reads)
    }

    fn nodes(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
        let (mut failures, mut up, mut in_flight) = (BTreeMap::new(), BTreeMap::new(), BTreeMap::new());
        let mut round_trips: BTreeMap<Labels, f64> = BTreeMap::new();
        for stats in self.0.workers.iter().flat_map(|w| w.current_nodes()) {
            let labels: Labels = vec![("node", stats.name.to_string())];
            *failures.entry(labels.clone()).or_default() += stats.failures.get();
            *up.entry(labels.clone()).or_insert(0) += stats.up.get();
            *in_flight.entry(labels.clone()).or_insert(0) += stats.in_flight.get();
            let slowest = round_trips.entry(labels).or_default();
            *slowest = slowest.max(stats.round_trip_us.get() as f64 / 1e6);
        }
        family(encoder, "node_connection_failures", "Lost connections and failed attempts, by node", failures)?;
        gauge_family(encoder, "node_connections", "Usable connections, by node", &up)?;
        gauge_family(encoder, "node_requests_in_flight", "Unanswered requests, by node", &in_flight)?;
        gauge_family(encoder, "node_heartbeat_seconds", "Latest round trip of a heartbeat, by node", &round_trips)
    }

    fn users(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
        let users = self.0.access.users();
        let by_user = |count: fn(UserUsage) -> u64| -> BTreeMap<Labels, u64> {
            users.iter().map(|user| (vec![("user", user.config.name.clone())], count(user.usage()))).collect_map()
        };
        gauge_family(encoder, "user_connections", "Connections, by user", &by_user(|it| it.connections))?;
        let help = "Connections that logged in with a password other than the newest, by user";
        gauge_family(encoder, "user_old_password_connections", help, &by_user(|it| it.old_password))?;
        family(encoder, "user_rejected", "Logins refused at the connection limit, by user", by_user(|it| it.rejected))?;
        family(encoder, "user_throttled", "Requests delayed by the rate limit, by user", by_user(|it| it.throttled))?;
        family(encoder, "user_denied", "Requests denied by ACL rules, by user", by_user(|it| it.denied))?;
        let of_each = |totals: BTreeMap<String, u64>| -> BTreeMap<Labels, u64> {
            let names = users.iter().map(|user| &user.config.name);
            names.map(|name| (vec![("user", name.clone())], totals.get(name).copied().unwrap_or(0))).collect_map()
        };
        family(encoder, "user_requests", "Requests, by user", of_each(self.0.sum_by_user(|user| &user.requests)))?;
        let help = "Time that nodes spent on scripts, transactions, searches and slow requests, by user";
        let mut metric = encoder.encode_descriptor("user_node_seconds", help, None, MetricType::Counter)?;
        for (labels, microseconds) in &of_each(self.0.sum_by_user(|user| &user.node_us)) {
            metric.encode_family(labels)?.encode_counter::<NoLabelSet, _, u64>(&(*microseconds as f64 / 1e6), None)?;
        }
        Ok(())
    }

    fn latencies(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
        let mut sums = Histograms::new();
        for shard in self.0.workers.iter().flat_map(|w| w.current_shards()) {
            for (class, outcome) in CommandClass::ALL.into_iter().flat_map(|c| Outcome::ALL.map(|o| (c, o))) {
                let (buckets, sum_us) = shard.latencies(class, outcome).read();
                if buckets.iter().all(|b| *b == 0) {
                    continue;
                }
                let labels = vec![
                    ("class", class.name().to_owned()),
                    ("shard", shard.name.to_string()),
                    ("outcome", outcome.name().to_owned()),
                ];
                add_latencies(&mut sums, labels, buckets, sum_us);
            }
        }
        histogram_family(
            encoder,
            "request_duration_seconds",
            "Time from a request's arrival to its reply, by class, shard and outcome",
            &sums,
        )
    }

    fn command_latencies(&self, encoder: &mut DescriptorEncoder<'_>) -> Result<(), Error> {
        let mut sums = Histograms::new();
        for counted in self.0.command_totals().commands().into_iter().filter(|it| it.timed != BucketCounts::default()) {
            add_latencies(&mut sums, command_label(counted.name), counted.timed, counted.microseconds);
        }
        histogram_family(
            encoder,
            "command_duration_seconds",
            "Time from arrival to reply, by command, without requests that block or need no shard",
            &sums,
        )
    }
}

/// A subcommand is counted under its parent command.
fn command_label(name: &str) -> Labels {
    vec![("command", name.split_once('|').map_or(name, |(container, _)| container).to_owned())]
}

/// For each label set, the bucket counts and the sum in microseconds.
pub(crate) type Histograms = BTreeMap<Labels, (BucketCounts, u64)>;

pub(crate) fn add_latencies(histograms: &mut Histograms, labels: Labels, buckets: BucketCounts, sum_us: u64) {
    let entry = histograms.entry(labels).or_default();
    entry.0.iter_mut().zip(buckets).for_each(|(sum, bucket)| *sum += bucket);
    entry.1 += sum_us;
}

pub(crate) fn histogram_family(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: &Histograms,
) -> Result<(), Error> {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Histogram)?;
    let bounds = BUCKETS_US.iter().map(|us| *us as f64 / 1e6).chain([f64::INFINITY]);
    for (labels, (buckets, sum_us)) in values {
        let buckets: Vec<_> = bounds.clone().zip(buckets.iter().copied()).collect();
        let count = buckets.iter().map(|(_, count)| count).sum();
        let mut metric = metric.encode_family(labels)?;
        metric.encode_histogram::<NoLabelSet>(*sum_us as f64 / 1e6, count, &buckets, None)?;
    }
    Ok(())
}

pub(crate) fn family(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: BTreeMap<Labels, u64>,
) -> Result<(), Error> {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
    for (labels, value) in &values {
        metric.encode_family(labels)?.encode_counter::<NoLabelSet, _, u64>(value, None)?;
    }
    Ok(())
}

pub(crate) fn gauge_family<T: prometheus_client::encoding::EncodeGaugeValue>(
    encoder: &mut DescriptorEncoder<'_>,
    name: &str,
    help: &str,
    values: &BTreeMap<Labels, T>,
) -> Result<(), Error> {
    let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Gauge)?;
    for (labels, value) in values {
        metric.encode_family(labels)?.encode_gauge(value)?;
    }
    Ok(())
}

#[cfg(test)]
mod tests {
    use std::time::Duration;

    use super::*;
    use crate::net::Clock;
    use crate::protocol::command::CommandId;
    use crate::proxy::process::{ServerStats, WorkerStats};
    use crate::topology::ShardName;

    #[test]
    fn workers_are_summed_and_buckets_accumulate() {
        let workers = vec![Arc::new(WorkerStats::default()), Arc::new(WorkerStats::default())];
        for worker in &workers {
            worker.connections.set(3);
            worker.retries(RefusalReason::NotLeader).add(2);
            worker.command_stats.called(CommandId::Get.row());
            worker.command_stats.answered(CommandId::Get.row(), Some(Duration::from_micros(110)), b"+OK\r\n");
            worker.command_stats.note_error(b"-TIMEOUT late\r\n");
            let shard = worker.add_shard(ShardName::new("a"));
            shard.latencies(CommandClass::Read, Outcome::Ok).record(Duration::from_micros(150));
        }
        let text = text(&Arc::new(Process::new(workers, ServerStats::default(), Clock::system())));
        for line in [
            "pontoon_proxy_connections 6",
            "pontoon_proxy_refusals_total{reason=\"not_leader\"} 4",
            "pontoon_proxy_commands_total{command=\"get\"} 2",
            "pontoon_proxy_command_duration_seconds_bucket{le=\"0.0001\",command=\"get\"} 0",
            "pontoon_proxy_command_duration_seconds_bucket{le=\"0.0002\",command=\"get\"} 2",
            "pontoon_proxy_command_duration_seconds_sum{command=\"get\"} 0.00022",
            "pontoon_proxy_error_replies_total{code=\"TIMEOUT\"} 2",
            "pontoon_proxy_request_duration_seconds_bucket{le=\"0.0001\",class=\"read\",shard=\"a\",outcome=\"ok\"} 0",
            "pontoon_proxy_request_duration_seconds_bucket{le=\"0.0002\",class=\"read\",shard=\"a\",outcome=\"ok\"} 2",
            "pontoon_proxy_request_duration_seconds_bucket{le=\"+Inf\",class=\"read\",shard=\"a\",outcome=\"ok\"} 2",
            "pontoon_proxy_request_duration_seconds_sum{class=\"read\",shard=\"a\",outcome=\"ok\"} 0.0003",
            "pontoon_proxy_request_duration_seconds_count{class=\"read\",shard=\"a\",outcome=\"ok\"} 2",
        ] {
            assert!(text.lines().any(|l| l == line), "{line} is not in\n{text}");
        }
    }

    #[test]
    fn the_generated_page_of_metrics_is_current() {
        let process = Process::new(vec![Arc::default()], ServerStats::default(), Clock::system());
        crate::metrics_page::check_section("Proxies", &text(&Arc::new(process)));
    }
}
