//! What a follower reports about itself: its lag, and a mirror's traffic.

use std::sync::atomic::{AtomicU64, Ordering::Relaxed};
use std::time::Duration;

use prometheus_client::encoding::text::encode;
use prometheus_client::metrics::counter::Counter;
use prometheus_client::metrics::gauge::Gauge;
use prometheus_client::registry::Registry;

use crate::net::Clock;

#[derive(Debug)]
pub struct FollowerMetrics {
    clock: Clock,
    /// The resolved time of the last cut that has reached its reader, or until then the start of the process.
    resolved_ms: AtomicU64,
    registry: Registry,
    lag_seconds: Gauge<f64, AtomicU64>,
    batches: Counter,
    pub(super) reopens: Counter,
    pub(super) replicas: Gauge,
    pub(super) full_syncs: Counter,
    pub(super) sent_bytes: Counter,
    pub(super) module_keys_left_out: Gauge,
}

impl FollowerMetrics {
    pub fn new(clock: Clock, is_mirror: bool) -> Self {
        let (lag_seconds, batches, reopens, replicas, full_syncs, sent_bytes, module_keys_left_out) =
            Default::default();
        let resolved_ms = AtomicU64::new(clock.wall().get());
        let registry = Registry::with_prefix("pontoon_follower");
        let mut it = Self {
            clock,
            resolved_ms,
            registry,
            lag_seconds,
            batches,
            reopens,
            replicas,
            full_syncs,
            sent_bytes,
            module_keys_left_out,
        };
        let registry = &mut it.registry;
        registry.register(
            "lag_seconds",
            "Time since the last batch that was delivered was resolved",
            it.lag_seconds.clone(),
        );
        registry.register("batches", "Batches that were printed, acknowledged or applied", it.batches.clone());
        registry.register("reopens", "Full copies that were loaded after a gap or damage", it.reopens.clone());
        if is_mirror {
            registry.register("replicas", "Whether a replica is connected", it.replicas.clone());
            registry.register("full_syncs", "Full syncs that were started", it.full_syncs.clone());
            registry.register("sent_bytes", "Bytes of commands that were sent to the replica", it.sent_bytes.clone());
            registry.register(
                "module_keys_left_out",
                "JSON documents and Bloom filters that the replica does not get",
                it.module_keys_left_out.clone(),
            );
        }
        it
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
