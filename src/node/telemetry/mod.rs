//! What a node reports about itself: metrics, load, and events.

pub(super) mod measures;
pub mod metrics;
pub(super) mod vitals;
