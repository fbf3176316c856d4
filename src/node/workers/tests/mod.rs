//! The tasks of a node, stepped by hand.

mod backpressure;
pub mod cluster;
mod own_port;
mod replies;
mod routing;
mod rules;

use std::sync::Arc;
use std::task::{Context, Waker};

use self::cluster::{A, B, Cluster, Heard, Proxy, WRITE, named};
use super::{Dialect, Engines, Outlet};
use crate::net::Moment;
use crate::node::options::EngineOptions;
use crate::protocol::internal::frame::{Kind, RefusalReason};
use crate::topology::{Level, LogTime, ShardId};

/// One node that leads this many shards.
fn single(shards: usize) -> Cluster {
    Cluster::new(1, shards, EngineOptions::default())
}

/// Whether a connection's task has been woken since it last took output.
fn is_woken(outlet: &Outlet) -> bool {
    outlet.poll(&Context::from_waker(Waker::noop())).is_ready()
}
