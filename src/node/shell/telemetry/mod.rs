//! What a node reports about itself: metrics, readiness, load, and events. Whatever needs the engines is collected on demand.

pub(super) mod cpu;
mod measures;
pub mod metrics;
mod on_demand;
pub mod readiness;
mod store;
pub(super) mod survey;
mod vitals;

use std::cell::RefCell;
use std::rc::Rc;
use std::sync::Arc;
use std::time::Duration;

use super::own_port::OwnPort;
use super::runtime::{Node, SharedNode};
use crate::net::Moment;
use crate::node::shell::runtime::idle_sleep::Ticks;
use crate::node::supervisor::Readings;
use crate::node::workers::ConnectionId;
use crate::protocol::internal::frame::split_numbered;
use crate::protocol::reports::store::StoreReport;
use crate::protocol::reports::vitals::VitalsReport;
use metrics::NodeMetrics;
use vitals::Vitals;

/// A node's metrics and its health history.
pub(super) struct Telemetry {
    node: SharedNode,
    own_port: Rc<OwnPort>,
    metrics: Arc<NodeMetrics>,
    vitals: RefCell<Vitals>,
}

impl Telemetry {
    /// `is_exposed` says whether other machines can reach the node's port.
    pub fn new(shared: &SharedNode, own_port: &Rc<OwnPort>, metrics: Arc<NodeMetrics>, is_exposed: bool) -> Self {
        let node = shared.borrow();
        let vitals = RefCell::new(Vitals::new(node.name(), node.supervisor(), is_exposed, node.now()));
        Self { node: Rc::clone(shared), own_port: Rc::clone(own_port), metrics, vitals }
    }

    pub const fn metrics(&self) -> &Arc<NodeMetrics> {
        &self.metrics
    }

    pub fn readings(&self, ticks: &mut Ticks, proxy_heard: Option<Moment>, now: Moment) -> Readings {
        let times = &self.metrics.sync_times;
        Readings {
            syncs: times.totals(),
            sync_under_way: times.under_way(now),
            thread_time: crate::net::usage::thread_time(),
            sleep_time: ticks.sleep_time(),
            has_slept: ticks.take_slept(),
            proxy_heard,
        }
    }

    pub fn own_port(&self) -> &OwnPort {
        &self.own_port
    }

    /// Samples the node's health. The first call starts the tasks that collect its metrics and its readiness.
    pub fn tick(&self, node: &mut Node, now: Moment) {
        self.metrics.start_collecting(&self.node, &self.own_port);
        vitals::sample(&mut self.vitals.borrow_mut(), node, now);
    }

    /// Called when a proxy has described itself on this connection.
    pub fn note_proxy(&self, node: &Node, key: ConnectionId) {
        let report = node.connections().peek(key).and_then(|connection| connection.proxy.as_ref());
        self.vitals.borrow_mut().proxies.hear(report);
    }

    /// Called with the payload of a proxy's load report.
    pub fn note_load(&self, payload: &[u8]) {
        if let Ok((_, json)) = split_numbered(payload) {
            self.vitals.borrow_mut().samples.add_load(json);
        }
    }

    /// The health report for an operator, with at most `events` events and `samples` samples.
    pub fn vitals(&self, node: &mut Node, events: usize, samples: usize) -> VitalsReport {
        let (vitals, now) = (&mut *self.vitals.borrow_mut(), node.now());
        vitals::sample(vitals, node, now);
        vitals::report(vitals, node, events, samples, now)
    }

    /// The state of the node's stores. `None` without `disk`.
    pub fn store_report(&self, node: &Node) -> Option<StoreReport> {
        node.supervisor().store_totals().map(|totals| self.vitals.borrow().stores.complete(totals))
    }

    pub fn uptime(&self, now: Moment) -> Duration {
        now.since(self.vitals.borrow().started)
    }
}
