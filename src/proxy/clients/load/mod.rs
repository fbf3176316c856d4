//! What a worker measures about its clients' requests, for the slow log and for load reports.

pub mod holds;
pub mod sampling;
pub mod slow;
