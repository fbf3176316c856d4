//! What a follower reports about itself: its lag, whether it can be relied on, and a mirror's traffic.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::{Metric, Registry};

use crate::net::Clock;

#[derive(Clone, Copy, Debug, PartialEq, Eq)]
pub enum FollowerKind {
    Feed,
    Mirror,
    Standby,
}

#[derive(Debug)]
pub struct FollowerMetrics {
    clock: Clock,
    /// The resolved time of the last cut that has reached its reader, or until then the start of the process.
    resolved_ms: AtomicU64,
    registry: Registry,
    lag_seconds: Gauge<f64, AtomicU64>,
    batches: Counter,
    pub(super) reopens: Counter,
    pub(super) other_cluster: Gauge,
    pub standby_ready: Gauge,
    pub(super) replicas: Gauge,
    pub(super) full_syncs: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) module_keys_left_out: Gauge,
    pub(super) libraries_left_out: Gauge,
    pub(super) replica_of_other_cluster: Gauge,
    pub(super) replica_checked: Gauge,
    pub(super) replica_errors: Gauge,
    pub(super) failed_logins: Counter,
}

/// Creates the metrics of one kind of follower.
struct Registrar {
    registry: Registry,
    kind: FollowerKind,
}

impl Registrar {
    fn common<M: Metric + Clone + Default>(&mut self, name: &str, help: &str) -> M {
        self.only(self.kind, name, help)
    }

    /// Followers of other kinds do not serve this metric.
    fn only<M: Metric + Clone + Default>(&mut self, kind: FollowerKind, name: &str, help: &str) -> M {
        let metric = M::default();
        if kind == self.kind {
            self.registry.register(name, help, metric.clone());
        }
        metric
    }
}

impl FollowerMetrics {
    pub fn new(clock: Clock, kind: FollowerKind) -> Self {
        use FollowerKind::{Mirror, Standby};
        let mut add = Registrar { registry: Registry::with_prefix("pontoon_follower"), kind };
        Self {
            lag_seconds: add
                .common("lag_seconds", "Age of the last delivered batch; until the first, the time since the start"),
            batches: add.common("batches", "Batches that were printed, acknowledged or applied"),
            reopens: add.common("reopens", "Full copies that were loaded after a gap or damage"),
            other_cluster: add.common("other_cluster", "Whether the follower refuses another cluster's backup"),
            standby_ready: add.only(Standby, "standby_ready", "Whether the checks of a takeover pass"),
            replicas: add.only(Mirror, "replicas", "Whether a replica is receiving a full sync or batches"),
            full_syncs: add.only(Mirror, "full_syncs", "Full syncs that were started"),
            sent_bytes: add.only(Mirror, "sent_bytes", "Bytes of commands sent to the replica, without full syncs"),
            module_keys_left_out: add.only(
                Mirror,
                "module_keys_left_out",
                "Keys of modules missing from --with-modules, which the replica does not get",
            ),
            libraries_left_out: add.only(Mirror, "libraries_left_out", "Libraries that the replica does not get"),
            replica_of_other_cluster: add.only(
                Mirror,
                "replica_of_other_cluster",
                "Whether a replica was refused because it has another cluster's data",
            ),
            replica_checked: add.only(Mirror, "replica_checked", "Whether the replica's errors can be read"),
            replica_errors: add.only(Mirror, "replica_errors", "Errors of the replica since its full sync"),
            failed_logins: add.only(Mirror, "failed_logins", "Logins with a wrong password"),
            registry: add.registry,
            resolved_ms: AtomicU64::new(clock.wall().get()),
            clock,
        }
    }

    pub(super) fn note_delivered(&self, resolved_ms: u64) {
        self.resolved_ms.store(resolved_ms, Relaxed);
        self.batches.inc();
    }

    pub fn lag(&self) -> Duration {
        Duration::from_millis(self.clock.wall().get().saturating_sub(self.resolved_ms.load(Relaxed)))
    }

    /// All metrics in the OpenMetrics format.
    pub fn text(&self) -> String {
        self.lag_seconds.set(self.lag().as_secs_f64());
        let mut text = String::new();
        encode(&mut text, &self.registry).expect("a String takes all text");
        text
    }
}

#[cfg(test)]
mod tests {
    use super::*;

    #[test]
    fn the_generated_page_of_metrics_is_current() {
        for (heading, kind) in
            [("Feeds", FollowerKind::Feed), ("Mirrors", FollowerKind::Mirror), ("Standbys", FollowerKind::Standby)]
        {
            crate::metrics_page::check_section(heading, &FollowerMetrics::new(Clock::system(), kind).text());
        }
    }
}
