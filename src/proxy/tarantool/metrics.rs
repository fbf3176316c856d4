//! The metrics and the readiness. Their names and labels are those of other proxies, so that the same alert rules apply.

use std::fmt::Error;
use std::sync::Arc;
use std::time::Duration;

use prometheus_client::collector::Collector;
use prometheus_client::encoding::text::encode;
use prometheus_client::encoding::{DescriptorEncoder, NoLabelSet};
use prometheus_client::metrics::MetricType;
use prometheus_client::registry::Registry;
use tokio::sync::watch;
use tokio_util::sync::CancellationToken;

use super::routes::Routes;
use crate::cluster::admin::MetricsSource;
use crate::cluster::reload::follow::Followed;
use crate::cluster::upgrade;
use crate::proxy::process::{BucketCounts, CommandClass, Counter, Latencies, Outcome};
use crate::proxy::server::metrics::{Histograms, add_latencies, family, gauge_family, histogram_family};
use crate::topology::compact::CollectMap;
use crate::topology::config::CallRoute;

/// Keyless calls are left out, because they wait for work.
const TIMED: [(CallRoute, CommandClass); 2] =
    [(CallRoute::Leader, CommandClass::Write), (CallRoute::Replica, CommandClass::Read)];

/// The counters of one worker, which alone writes them.
#[derive(Debug, Default)]
#[repr(align(128))]
pub struct CallStats {
    pub worker: usize,
    pub connections: Counter,
    pub rejected: Counter,
    pub requests: Counter,
    pub logins_failed: Counter,
    pub timeouts: Counter,
    pub unavailable: Counter,
    pub other_errors: Counter,
}

/// By worker, class and outcome.
#[derive(Debug)]
pub struct GroupLatencies(Vec<[[Latencies; Outcome::ALL.len()]; TIMED.len()]>);

impl GroupLatencies {
    pub fn new(workers: usize) -> Self {
        Self((0..workers).map(|_| Default::default()).collect())
    }

    pub fn record(&self, worker: usize, route: CallRoute, outcome: Outcome, span: Duration) {
        if let Some(class) = TIMED.iter().position(|(timed, _)| *timed == route) {
            self.0[worker][class][outcome as usize].record(span);
        }
    }

    fn add_to(&self, histograms: &mut Histograms, shard: &str) {
        for (outcomes, (_, class)) in self.0.iter().flat_map(|classes| classes.iter().zip(TIMED)) {
            for (latencies, outcome) in outcomes.iter().zip(Outcome::ALL) {
                let (buckets, sum_us) = latencies.read();
                if buckets != BucketCounts::default() {
                    let labels = [("class", class.name()), ("shard", shard), ("outcome", outcome.name())];
                    add_latencies(
                        histograms,
                        labels.map(|(name, value)| (name, value.to_owned())).into(),
                        buckets,
                        sum_us,
                    );
                }
            }
        }
    }
}

#[derive(Clone, Debug)]
pub struct TarantoolMetrics {
    pub workers: Vec<Arc<CallStats>>,
    pub routes: watch::Receiver<Arc<Routes>>,
    pub file: watch::Receiver<Followed>,
    pub ending: CancellationToken,
}

impl MetricsSource for TarantoolMetrics {
    fn metrics(&self) -> String {
        let mut registry = Registry::with_prefix("pontoon_proxy");
        upgrade::register_metrics(&mut registry);
        registry.register_collector(Box::new(self.clone()));
        let mut text = String::new();
        encode(&mut text, &registry).expect("a String takes all text");
        text
    }

    fn not_ready(&self) -> Option<String> {
        if self.ending.is_cancelled() {
            return Some("the proxy is shutting down".to_owned());
        }
        self.routes.borrow().problem().map(str::to_owned)
    }
}

impl Collector for TarantoolMetrics {
    fn encode(&self, mut encoder: DescriptorEncoder<'_>) -> Result<(), Error> {
        let routes = Arc::clone(&self.routes.borrow());
        let sum =
            |counter: fn(&CallStats) -> &Counter| self.workers.iter().map(|stats| counter(stats).get()).sum::<u64>();
        let is_refused = self.file.borrow().trouble.is_some();
        for (name, help, value) in [
            ("ready", "Whether every group that has slots has a leader", u64::from(routes.problem().is_none())),
            ("config_refused", "Whether the configuration file differs from the one in use", u64::from(is_refused)),
            ("connections", "Open client connections", sum(|stats| &stats.connections)),
        ] {
            encoder.encode_descriptor(name, help, None, MetricType::Gauge)?.encode_gauge(&value)?;
        }
        for (name, help, value) in [
            ("connections_rejected", "Client connections refused because of a limit", sum(|stats| &stats.rejected)),
            ("logins_failed", "Logins with a wrong name or password", sum(|stats| &stats.logins_failed)),
            (
                "client_requests",
                "Client requests, including those that the proxy answers itself",
                sum(|stats| &stats.requests),
            ),
            ("leader_changes", "Leader changes detected in groups of servers", routes.leader_changes),
        ] {
            let mut metric = encoder.encode_descriptor(name, help, None, MetricType::Counter)?;
            metric.encode_counter::<NoLabelSet, _, u64>(&value, None)?;
        }
        let errors = [
            ("TIMEOUT", sum(|stats| &stats.timeouts)),
            ("UNAVAILABLE", sum(|stats| &stats.unavailable)),
            ("ERR", sum(|stats| &stats.other_errors)),
        ];
        let errors = errors.into_iter().map(|(code, count)| (vec![("code", code.to_owned())], count));
        family(&mut encoder, "error_replies", "Error replies to clients, by code", errors.collect_map())?;
        let usable = routes.servers.values().map(|server| {
            let with_heartbeats = server.heartbeat.info().map_or(0, |_| 1 + server.links.get() as u64);
            (vec![("node", server.address.to_string())], with_heartbeats)
        });
        gauge_family(
            &mut encoder,
            "node_connections",
            "Connections to a server, including the one for heartbeats; 0 while it is silent",
            &usable.collect_map(),
        )?;
        let used = routes.servers.iter().map(|(id, server)| {
            (vec![("node", server.address.to_string())], u64::from(routes.groups[server.group].uses(*id)))
        });
        gauge_family(
            &mut encoder,
            "server_is_used",
            "Whether a server is a leader or a fit replica",
            &used.collect_map(),
        )?;
        let mut histograms = Histograms::new();
        for group in &routes.groups {
            group.latencies.add_to(&mut histograms, &group.name.to_string());
        }
        histogram_family(
            &mut encoder,
            "request_duration_seconds",
            "Time from a call's arrival to its reply, by class, shard and outcome",
            &histograms,
        )
    }
}

#[cfg(test)]
mod tests {
    use super::super::routes::RouteTable;
    use super::*;
    use crate::topology::ShardsFile;

    const FILE: &str = "version = 1
        tarantool = { username = 'u', password = 'p', leader = ['put'], replica = ['peek'], keyless = ['take'] }
        shard = [{ name = 'a', kind = 'tarantool', servers = ['h:1'] }]";

    #[test]
    fn the_generated_page_of_metrics_is_current() {
        let ShardsFile::Groups(config) = ShardsFile::parse(FILE, "f").unwrap() else { panic!("{FILE}") };
        let config = Arc::new(config);
        let table = RouteTable::new(Arc::clone(&config), 1);
        let (_, routes) = watch::channel(Arc::new(table.routes().clone()));
        let (_, file) = watch::channel(Followed { config, remapped: None, trouble: None });
        let metrics = TarantoolMetrics { workers: Vec::new(), routes, file, ending: CancellationToken::new() };
        crate::metrics_page::check_section("In front of Tarantool", &metrics.metrics());
    }
}
