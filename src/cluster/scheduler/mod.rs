//! Decides what the cluster does on its own: where replicas, slots and leaders go, and which nodes to avoid.
//!
//! There is no I/O here. The nodes' reports and the time go in, and decisions come out. The catalog's leader carries them out
//! (`node/shell/control/`), and `status` and dry runs call the same code to explain them.

pub mod autopilot;
pub mod balancer;
pub mod caught_up;
pub mod leaders;
pub mod suspects;
