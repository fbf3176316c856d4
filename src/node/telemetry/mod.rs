//! What a node reports about itself: metrics, readiness, load, and events. Whatever needs the engines is collected on demand.

pub(super) mod cpu;
pub(super) mod measures;
pub mod metrics;
mod on_demand;
pub mod readiness;
pub(super) mod store;
pub(super) mod survey;
pub(super) mod vitals;

use super::server::{Node, SharedNode};
use crate::net::Moment;

/// Samples the node's health. The first call starts the tasks that collect its metrics and its readiness.
pub(super) fn tick(node: &mut Node, shared: &SharedNode, now: Moment) {
    node.metrics.start_collecting(shared);
    vitals::look(node, now);
}
